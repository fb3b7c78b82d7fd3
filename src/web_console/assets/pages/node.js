// One node: its findings, disks, replicas, settings and history.

import { useMemo } from 'preact/hooks';
import { call } from '../lib/api.js';
import { DiskMeter } from '../lib/disks.js';
import { Findings, findingsOfNode, useFindings } from '../lib/findings.js';
import { UNKNOWN, formatBytes, formatCount, sum } from '../lib/format.js';
import { linkTo, useLive, usePartitions, useQuery } from '../lib/hooks.js';
import { isInternal } from '../lib/live.js';
import { NodeStateBadges } from '../lib/map.js';
import { Settings } from '../lib/settings.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Empty,
  ErrorNotice,
  Filter,
  InternalTopicsSwitch,
  NodeIds,
  Page,
  Result,
  Stats,
  Tabs,
  html,
  matches,
} from '../lib/ui.js';
import { HistoryLog, useHistory } from './history.js';

/** The reply lists every replica of the node, so it is not polled as often as the charts. */
const DISKS_INTERVAL_MS = 5_000;

const BROKER_TABS = new Map([
  ['disks', Disks],
  ['replicas', Replicas],
  ['settings', NodeSettings],
  ['history', History],
]);
const CONTROLLER_TABS = new Map([['history', History]]);

const nameOf = ({ topic, partition }) => `${topic}-${partition}`;

function describeRoles({ isBroker, isController }) {
  if (isBroker && isController) return 'Broker and controller';
  return isController ? 'Controller' : 'Broker';
}

export function NodePage({ id, tab, params }) {
  const { nodes, status, controllerId } = useLive();
  const allFindings = useFindings();
  const partitions = usePartitions();
  const node = nodes.find((it) => String(it.nodeId) === id);
  const own = useMemo(() => partitions.filter((it) => it.replicas.includes(node?.nodeId)), [partitions, node?.nodeId]);
  if (!node) {
    return html`
      <${Page} title="Node ${id}" parent="cluster">
        <${Card}><${Empty} title="This node is not registered">It may have been removed from the cluster.<//><//>
      <//>`;
  }
  const { nodeId, listeners, peerAddress, adminAddress, rack, version } = node;
  // A user without Describe on the cluster does not receive the roles, and sees only brokers.
  const tabs = node.isBroker || !status ? BROKER_TABS : CONTROLLER_TABS;
  const current = tabs.has(tab) ? tab : [...tabs.keys()][0];
  const isVoter = status?.quorum?.voters.some((voter) => voter.nodeId === nodeId);
  const quorumRole = nodeId === controllerId ? 'Active controller' : isVoter ? 'Voter' : 'Not a voter';
  const findings = findingsOfNode(allFindings, nodeId);
  const badge = html`<${NodeStateBadges} node=${node} state=${node.state} findings=${findings} />`;
  const addresses = [
    ...listeners.map(({ name, host, port }) => `${name} ${host}:${port}`),
    peerAddress && `peer ${peerAddress}`,
    adminAddress && `admin ${adminAddress}`,
  ];
  return html`
    <${Page} title="Node ${id}" parent="cluster" badge=${badge}
      subtitle=${addresses.filter(Boolean).join(' · ')}>
      <${Findings} findings=${findings} />
      <${Stats} items=${[
        ['Replicas', formatCount(own.length)],
        ['Leaders', formatCount(own.filter((it) => it.leader === nodeId).length)],
        status && ['Roles', describeRoles(node), 'text'],
        status && ['Quorum', quorumRole, 'text'],
        rack !== undefined && ['Rack', rack, 'text'],
        version && ['Version', version, 'text'],
      ]} />
      <${Tabs} base=${['cluster', id]} names=${[...tabs.keys()]} current=${current} />
      <${tabs.get(current)} nodeId=${nodeId} partitions=${own} params=${params} />
    <//>`;
}

function useDisks(nodeId) {
  const load = (signal) => call('Nodes/DescribeDisks', { nodeId }, { signal });
  return useQuery(load, [nodeId], { intervalMs: DISKS_INTERVAL_MS });
}

function Disks({ nodeId }) {
  // A failed directory cannot be read, so its figures are unknown and not zero.
  const figure = (read) => (disk) => (disk.isFailed ? undefined : read(disk));
  const count = (isIncoming) => figure((disk) => disk.replicas.filter((it) => it.isIncoming === isIncoming).length);
  const space = (disk) => html`
    <div class="row nowrap"><${DiskMeter} ...${disk} />${disk.isCordoned && html`<${Badge}>Cordoned<//>`}</div>`;
  const columns = [
    textColumn('Directory', (disk) => disk.path),
    { title: 'Space', width: 24, cell: space },
    numberColumn('Replicas', count(false), formatCount),
    numberColumn('Incoming', count(true), formatCount, { isMinor: true }),
    numberColumn(
      'Logs',
      figure((disk) => sum(disk.replicas.map((it) => it.sizeBytes))),
      formatBytes,
      { isMinor: true },
    ),
    numberColumn(
      'Disk size',
      figure((disk) => disk.totalBytes),
      formatBytes,
      { isMinor: true },
    ),
  ];
  const table = ({ disks }) => html`<${Table} label="Disks" columns=${columns} rows=${disks} />`;
  return html`<${Card}><${Result} query=${useDisks(nodeId)}>${table}<//><//>`;
}

function describeReplica({ leader, isr, offline, adding }, nodeId) {
  if (leader === nodeId) return 'Leader';
  if (offline.includes(nodeId)) return 'Offline';
  if (isr.includes(nodeId)) return 'In sync';
  return adding.includes(nodeId) ? 'Being added' : 'Out of sync';
}

/** The replicas come from the metadata, so they are listed even while the node is down. */
function Replicas({ nodeId, partitions, params: { filter, internal } }) {
  const { data, error } = useDisks(nodeId);
  const rows = useMemo(() => {
    const logs = new Map();
    for (const { path, replicas } of data?.disks ?? []) {
      replicas.filter((it) => !it.isIncoming).forEach((it) => logs.set(nameOf(it), { path, sizeBytes: it.sizeBytes }));
    }
    const listed = partitions.filter((it) => matches(filter, nameOf(it)) && (internal || !isInternal(it.topic)));
    return listed.map((it) => ({ ...it, ...logs.get(nameOf(it)) }));
  }, [partitions, data, filter, internal]);
  const columns = [
    {
      ...textColumn('Partition', nameOf, { link: (it) => linkTo(['topics', it.topic, 'partitions']) }),
      sortBy: (it) => `${it.topic} ${String(it.partition).padStart(10)}`,
    },
    textColumn('Role', (it) => describeReplica(it, nodeId), { width: 8 }),
    {
      title: 'Replicas',
      width: 9,
      isMinor: true,
      cell: (it) => html`<${NodeIds} ids=${it.replicas} inSync=${it.isr} />`,
    },
    textColumn('Directory', (it) => it.path ?? UNKNOWN, { isMinor: true }),
    numberColumn('Size', (it) => it.sizeBytes, formatBytes),
  ];
  return html`
    <${Card} actions=${html`<${Filter} label="Filter replicas" value=${filter} /><${InternalTopicsSwitch} />`}>
      <${ErrorNotice} error=${error} note="Directories and sizes may be missing or out of date." />
      <${Table} label="Replicas" columns=${columns} rows=${rows}
        empty=${html`<${Empty} title="No replicas found" />`} />
    <//>`;
}

function NodeSettings({ nodeId, params }) {
  return html`<${Settings} resource=${{ nodeId }} level="node" filter=${params.filter} />`;
}

function History({ nodeId }) {
  return html`<${Card}><${HistoryLog} query=${useHistory({ node: nodeId })} node=${nodeId} /><//>`;
}
