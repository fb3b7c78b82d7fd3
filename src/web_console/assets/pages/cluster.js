// The overview: the findings, the live map, traffic charts, failovers and recent changes. In the lab, it also has the
// fault buttons.

import { useMemo } from 'preact/hooks';
import { TrafficCharts, useTraffic } from '../lib/charts.js';
import { Failovers, loadActivity } from '../lib/failovers.js';
import { Findings, HealthBadge } from '../lib/findings.js';
import { capitalize, formatCount, formatDuration, formatTime } from '../lib/format.js';
import { linkTo, useLive, usePartitions, useQuery } from '../lib/hooks.js';
import { allPartitions, countUnhealthy, live, runLabAction } from '../lib/live.js';
import { ClusterMap } from '../lib/map.js';
import { Card, Empty, Page, Result, Stats, html, toast } from '../lib/ui.js';
import { NodePage } from './node.js';

const ACTIVITY_INTERVAL_MS = 500;

/** The lab's buttons for a node in each state, as `[action, label]`. */
const LAB_ACTIONS = {
  running: [
    ['kill', 'Kill'],
    ['pause', 'Pause'],
    ['cut', 'Cut off'],
  ],
  starting: [['kill', 'Kill']],
  killed: [['restart', 'Restart']],
  paused: [
    ['resume', 'Resume'],
    ['kill', 'Kill'],
  ],
  cut_off: [
    ['reconnect', 'Reconnect'],
    ['kill', 'Kill'],
  ],
};

export function ClusterPage({ path: [id, tab], params }) {
  return id ? html`<${NodePage} id=${id} tab=${tab} params=${params} />` : html`<${Overview} />`;
}

function Overview() {
  const { status, nodes, controllerId, topics, changeCount, connection, lab } = useLive();
  const partitions = usePartitions();
  const unhealthy = useMemo(() => countUnhealthy(partitions), [partitions]);
  const activity = useQuery(loadActivity, [], { intervalMs: ACTIVITY_INTERVAL_MS, version: changeCount });
  const traffic = useTraffic(Boolean(status), readUnderReplicated);
  const disks = new Map(traffic.data?.brokers.map((broker) => [broker.nodeId, broker.disks]));
  const faults = new Map(lab?.nodes.filter((it) => it.state !== 'running').map((it) => [it.node_id, it.state]));
  const upCount = nodes.filter((node) => node.state === 'active' && !faults.has(node.nodeId)).length;
  // Without a controller, the metadata does not reflect failures, so its counts would look healthy.
  const isStale = ['lost', 'no-quorum'].includes(connection);
  // In the lab, findings above the map would move the fault buttons away from under the pointer.
  const findings = html`<${Findings} findings=${status?.findings} />`;
  const hasController = !isStale && controllerId !== undefined && !faults.has(controllerId);
  const missingController = connection === 'lost' ? 'Unknown' : 'None';
  return html`
    <${Page} title="Cluster" badge=${html`<${HealthBadge} findings=${status?.findings} />`}
      subtitle=${status?.clusterId} actions=${lab && labButton('add', 'Add a node')}>
      ${!lab && findings}
      <${Stats} items=${[
        ['Nodes up', `${upCount} of ${nodes.length}`, upCount < nodes.length && 'warning'],
        status && [
          'Active controller',
          hasController ? `Node ${controllerId}` : missingController,
          !hasController && 'bad',
        ],
        // As in `dohle status`, all counts include internal topics, because clients fail if those do.
        ['Topics', formatCount(topics.size)],
        ['Partitions', formatCount(partitions.length)],
        lab && ['Acknowledged', formatCount(lab.acknowledged)],
        lab && [
          'Lost · duplicated',
          `${formatCount(lab.lost)} · ${formatCount(lab.duplicated)}`,
          lab.lost ? 'bad' : 'good',
        ],
        lab?.failures > 0 && ['Longest pause', formatDuration(lab.longest_pause_ms)],
        !lab && [
          'Under-replicated',
          formatCount(isStale ? undefined : unhealthy.underReplicated),
          unhealthy.underReplicated > 0 && 'warning',
        ],
        !lab && ['Offline', formatCount(isStale ? undefined : unhealthy.offline), unhealthy.offline > 0 && 'bad'],
      ]} />
      <section aria-label="Cluster map">
        <h2 class="hidden">Nodes</h2>
        <${ClusterMap} nodes=${nodes} partitions=${partitions} controllerId=${hasController ? controllerId : undefined}
          states=${faults} disks=${disks} findings=${status?.findings} controls=${lab && labControls} />
      </section>
      ${lab && findings}
      ${status && html`<${TrafficCharts} query=${traffic} readUnderReplicated=${readUnderReplicated} />`}
      <div class="columns">
        ${
          status &&
          html`
          <${Card} title="Failovers"><${Result} query=${activity}>${(it) => html`
            <${Failovers} ...${it} quorum=${status.quorum} />`}<//><//>`
        }
        <${Card} title="Recent changes" actions=${html`<a href=${linkTo(['history'])}>All history</a>`}>
          <${Result} query=${activity}>${({ entries }) => html`<${RecentChanges} entries=${entries} />`}<//>
        <//>
      </div>
    <//>`;
}

function readUnderReplicated() {
  return live.connection === 'live' ? countUnhealthy(allPartitions(live.topics)).underReplicated : undefined;
}

function RecentChanges({ entries }) {
  if (!entries.length) return html`<${Empty} title="No changes in the last hour">The metadata has been stable.<//>`;
  const item = (entry) =>
    html`<li><time>${formatTime(entry.timestampMs)}</time><span>${capitalize(entry.summary)}</span></li>`;
  return html`<ol class="timeline short">${entries.map(item)}</ol>`;
}

/** The lab's buttons without the map, for when no node is left to describe the cluster. */
export function LabNodes() {
  return useLive().lab?.nodes.map(
    ({ node_id: nodeId }) => html`
      <${Card} title="Node ${nodeId}"><div class="padded">${labControls({ nodeId })}</div><//>`,
  );
}

function labButton(action, label, nodeId) {
  const onClick = () =>
    runLabAction(action, nodeId)
      .catch((error) => error.message)
      .then((it) => toast(capitalize(it)));
  return html`<button class=${nodeId !== undefined && 'small'} onClick=${onClick}>${label}</button>`;
}

function labControls({ nodeId }) {
  const node = live.lab.nodes.find((it) => it.node_id === nodeId);
  const drain = node?.state === 'running' ? [node.is_draining ? ['undrain', 'Undrain'] : ['drain', 'Drain']] : [];
  const buttons = [...(LAB_ACTIONS[node?.state] ?? []), ...drain].map(([action, label]) =>
    labButton(action, label, nodeId),
  );
  return html`<div class="row controls" role="group" aria-label="Faults of node ${nodeId}">${buttons}</div>`;
}
