// The cluster map: one card for each node, with one square for each of its replicas.
//
// A replica keeps its position, so a failover shows as squares that light up on the remaining nodes. All squares of one
// kind form a single SVG path, which keeps the map fast with tens of thousands of replicas.

import { useMemo, useState } from 'preact/hooks';
import { DiskMeter } from './disks.js';
import { ProblemBadge, findingsOfNode } from './findings.js';
import { capitalize, formatCount, pluralize } from './format.js';
import { linkTo, useRoute } from './hooks.js';
import { isInternal } from './live.js';
import { Badge, InternalTopicsSwitch, html, nodeColour } from './ui.js';

const MIN_COLUMNS = 12;
/** The width of a grid of squares divided by its height, once it has more than `MIN_COLUMNS` columns. */
const ASPECT_RATIO = 3;
/** Above this many columns, the squares are too small for round corners. */
const MAX_ROUNDED_COLUMNS = 40;
/** How long a new leader stays highlighted. */
const HIGHLIGHT_MS = 2_000;

const KINDS = { leader: 'Leader', follower: 'In-sync follower', lagging: 'Out of sync', offline: 'No leader' };
const STATE_TONES = { active: 'good', shutting_down: 'warning', starting: 'warning' };

export function NodeStateBadge({ state }) {
  return html`<${Badge} tone=${STATE_TONES[state] ?? 'bad'}>${capitalize(state.replace('_', ' '))}<//>`;
}

/** Shows a node's state, and why it takes no replicas. `findings` adds its most severe problem. */
export function NodeStateBadges({ node, state, findings }) {
  const restriction = node.awaitsReadmission ? 'Awaits readmission' : node.draining && 'Draining';
  const stateBadge = html`<${NodeStateBadge} state=${state} />`;
  return html`
    <span class="row">
      ${restriction && html`<${Badge} tone="warning">${restriction}<//>`}
      ${state === 'active' ? html`<${ProblemBadge} findings=${findings}>${stateBadge}<//>` : stateBadge}
    </span>`;
}

/**
 * `states` overrides the states of nodes by id, and `disks` has their disks by id. `controls(node)` returns extra
 * content for a node's card.
 */
export function ClusterMap({ nodes, controllerId, partitions, states, disks, findings, controls }) {
  const { internal } = useRoute().params;
  const stateOf = (node) => states?.get(node.nodeId) ?? node.state;
  // Without a quorum, the metadata still names a dead node as a leader.
  const upIds = nodes.filter((node) => ['active', 'shutting_down'].includes(stateOf(node))).map((node) => node.nodeId);
  const replicas = useMemo(
    () => replicasByNode(internal ? partitions : partitions.filter((it) => !isInternal(it.topic)), upIds),
    [partitions, internal, upIds.join()],
  );
  const hiddenCount = internal ? 0 : partitions.filter((it) => isInternal(it.topic)).length;
  const most = Math.max(0, ...[...replicas.values()].map((list) => list.length));
  const columns = Math.max(MIN_COLUMNS, Math.ceil(Math.sqrt(most * ASPECT_RATIO)));
  const card = (node) => {
    const [id, isUp] = [node.nodeId, upIds.includes(node.nodeId)];
    const [own, listener] = [replicas.get(id) ?? [], node.listeners[0]];
    const count = (kind) => formatCount(own.filter((replica) => replica.kind === kind).length);
    const isActiveController = id === controllerId && isUp;
    return html`
      <li key=${id} class="node ${isUp ? nodeColour(id) : 'down'}" data-node=${id}>
        <div class="row spread">
          <h3><i class="swatch" /><a href=${linkTo(['cluster', id])}>Node ${id}</a></h3>
          <${NodeStateBadges} node=${node} state=${stateOf(node)} findings=${findingsOfNode(findings, id)} />
        </div>
        <div class="row spread">
          <span class="muted address">${listener ? `${listener.host}:${listener.port}` : node.peerAddress}</span>
          ${
            isActiveController
              ? html`<${Badge} tone="accent">★ Active controller<//>`
              : node.peerAddress && html`<${Badge}>${node.isController ? 'Controller' : 'Broker'}<//>`
          }
        </div>
        <${ReplicaGrid} replicas=${own} columns=${columns} rows=${Math.ceil(most / columns)}>
          Leads <b>${count('leader')}</b> · follows <b>${count('follower')}</b> · out of sync <b>${count('lagging')}</b>
        <//>
        ${disks?.get(id)?.map((disk) => html`<${DiskMeter} ...${disk} />`)}
        ${controls?.(node)}
      </li>`;
  };
  return html`
    <ul class="map">${nodes.filter((node) => node.state !== 'unspecified').map(card)}</ul>
    <p class="legend">
      <${InternalTopicsSwitch} />
      ${hiddenCount > 0 && html`<span>The cards leave out ${pluralize(hiddenCount, 'internal partition')}</span>`}
      ${Object.entries(KINDS).map(([kind, label]) => html`<span><i class=${kind} />${label}</span>`)}
    </p>`;
}

function replicasByNode(partitions, upIds) {
  const replicas = new Map();
  for (const partition of partitions) {
    for (const id of partition.replicas) {
      let kind = partition.isr.includes(id) && upIds.includes(id) ? 'follower' : 'lagging';
      if (!upIds.includes(partition.leader)) kind = 'offline';
      else if (partition.leader === id) kind = 'leader';
      if (!replicas.has(id)) replicas.set(id, []);
      replicas.get(id).push({ partition, kind });
    }
  }
  return replicas;
}

function ReplicaGrid({ replicas, columns, rows, children }) {
  const [hovered, setHovered] = useState();
  const isRounded = columns <= MAX_ROUNDED_COLUMNS;
  const paths = useMemo(() => {
    const [inset, size] = isRounded ? [2, 6] : [0, 9];
    const outline = (isIncluded) =>
      replicas
        .map((replica, index) =>
          isIncluded(replica)
            ? `M${(index % columns) * 10 + inset} ${Math.floor(index / columns) * 10 + inset}h${size}v${size}h-${size}z`
            : '',
        )
        .join('');
    const recent = Date.now() - HIGHLIGHT_MS;
    const moved = outline(({ kind, partition }) => kind === 'leader' && partition.movedAt > recent);
    return html`
      ${Object.keys(KINDS).map((kind) => html`<path class=${kind} d=${outline((replica) => replica.kind === kind)} />`)}
      ${moved && html`<path key=${moved} class="moved" d=${moved} />`}`;
  }, [replicas, columns]);
  const indexAt = ({ currentTarget, clientX, clientY }) => {
    const { left, top, width } = currentTarget.getBoundingClientRect();
    const [column, row] = [clientX - left, clientY - top].map((pixels) => Math.floor((pixels * columns) / width));
    return row * columns + column;
  };
  const onClick = (event) => {
    const replica = replicas[indexAt(event)];
    if (replica) location.hash = linkTo(['topics', replica.partition.topic, 'partitions']);
  };
  const { partition, kind } = replicas[hovered] ?? {};
  return html`
    <svg class="replicas ${isRounded ? 'rounded' : ''}" viewBox="0 0 ${columns * 10} ${Math.max(1, rows) * 10}"
      aria-hidden="true" onClick=${onClick} onPointerMove=${(event) => setHovered(indexAt(event))}
      onPointerLeave=${() => setHovered()}>${paths}</svg>
    <p class="muted caption">
      ${partition ? html`<b>${partition.topic}-${partition.partition}</b> · ${KINDS[kind].toLowerCase()}` : children}
    </p>`;
}
