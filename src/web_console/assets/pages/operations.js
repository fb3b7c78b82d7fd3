// Drains nodes and rebalances partitions. Each operation shows its plan first, and then executes exactly that plan.
//
// The browser submits the moves in batches, as the command line does. If the tab is closed, the cluster finishes the
// moves in progress, and no new ones start.

import { useMemo, useState } from 'preact/hooks';
import { call, list, sleep } from '../lib/api.js';
import { formatBytes, formatCount, pluralize, sum } from '../lib/format.js';
import { useLive, usePartitions, useQuery } from '../lib/hooks.js';
import { live, update } from '../lib/live.js';
import { NodeStateBadge } from '../lib/map.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Checkbox,
  Dialog,
  DialogButton,
  Empty,
  ErrorNotice,
  NodeIds,
  Notice,
  Page,
  Result,
  html,
  toast,
} from '../lib/ui.js';

const MAX_CONCURRENT_MOVES = 50;
const POLL_INTERVAL_MS = 500;
/** The number of partition sizes that the planner considers. */
const MAX_SIZES = 10_000;

const nameOf = ({ topic, partition }) => `${topic}-${partition}`;

const isApplied = (move) => String(live.topics?.get(move.topic)?.[move.partition]?.replicas) === String(move.replicas);

/** The latest operation of this tab. It continues while the user looks at other pages. */
let job;

addEventListener('beforeunload', (event) => job?.isRunning && job.waiting.length > 0 && event.preventDefault());

export function OperationsPage() {
  const { nodes, status } = useLive();
  const partitions = usePartitions();
  const counts = useMemo(
    () =>
      new Map(
        nodes.map(({ nodeId }) => [
          nodeId,
          {
            leaders: partitions.filter((it) => it.leader === nodeId).length,
            replicas: partitions.filter((it) => it.replicas.includes(nodeId)).length,
          },
        ]),
      ),
    [partitions, nodes],
  );
  if (!status) {
    return html`
      <${Page} title="Operations">
        <${Card}><${Empty} title="You do not have access">This page needs the Describe permission on the cluster.<//><//>
      <//>`;
  }
  const state = (node) =>
    node.draining && node.state === 'active'
      ? html`<${Badge} tone="warning">Draining<//>`
      : html`<${NodeStateBadge} state=${node.state} />`;
  const action = (node) =>
    node.isBroker &&
    html`
    <${DialogButton} key=${node.nodeId} label=${node.draining ? 'Manage' : 'Drain'} kind="small" dialog=${DrainNode}
      disabled=${job?.isRunning} node=${node} leaders=${counts.get(node.nodeId).leaders} />`;
  const nodeColumns = [
    { title: 'Node', width: 4.5, cell: (node) => html`<${NodeIds} ids=${[node.nodeId]} />` },
    { title: 'State', cell: state },
    textColumn('Peer address', (node) => node.peerAddress, { isMinor: true }),
    textColumn('Rack', (node) => node.rack ?? 'None', { isMinor: true }),
    textColumn('Version', (node) => node.version, { isMinor: true }),
    numberColumn('Leaders', (node) => counts.get(node.nodeId).leaders, formatCount, { isMinor: true }),
    numberColumn('Replicas', (node) => counts.get(node.nodeId).replicas, formatCount),
    { title: 'Action', width: 6.5, cell: action },
  ];
  const movingColumns = [
    textColumn('Partition', nameOf),
    { title: 'Adding', cell: (it) => html`<${NodeIds} ids=${it.adding} />` },
    { title: 'Removing', cell: (it) => html`<${NodeIds} ids=${it.removing} />` },
  ];
  const rebalance = html`
    <${DialogButton} label="Plan a rebalance" kind="primary" dialog=${Rebalance} disabled=${job?.isRunning} />`;
  return html`
    <${Page} title="Operations" subtitle="Partitions stay available while they move." actions=${rebalance}>
      ${job && html`<${Progress} />`}
      <${Card} title="Nodes"><${Table} label="Nodes" columns=${nodeColumns} rows=${nodes} /><//>
      <${Card} title="Reassignments in progress">
        <${Table} label="Reassignments" columns=${movingColumns}
          rows=${partitions.filter((it) => it.adding.length + it.removing.length)}
          empty=${html`<${Empty} title="No partitions are moving">Plan a rebalance after you add a node.<//>`} />
      <//>
    <//>`;
}

function Progress() {
  const { title, total, done, moving, waiting, isRunning, error } = job;
  const state = isRunning ? `${moving.length} in progress` : done === total ? 'finished' : 'stopped';
  const stop = html`<button class="small" disabled=${!waiting.length}
    onClick=${() => waiting.splice(0)}>Stop after these moves</button>`;
  return html`
    <${Card} title=${title} note="${formatCount(done)} of ${pluralize(total, 'partition')} moved · ${state}"
      actions=${isRunning && stop}>
      <div class="padded"><progress aria-label=${title} max=${total} value=${done} /></div>
      <${ErrorNotice} error=${error} note="Moves in progress continue. Make a new plan to do the rest." />
    <//>`;
}

async function execute(title, moves) {
  if (!moves.length) return;
  job = { title, total: moves.length, done: 0, moving: [], waiting: [...moves], isRunning: true };
  try {
    while (job.waiting.length + job.moving.length > 0) {
      const next = job.waiting.splice(0, MAX_CONCURRENT_MOVES - job.moving.length);
      // The node rejects a move if the partition's replicas are no longer those of the preview.
      const partitions = next.map(({ bytes, ...move }) => move);
      const {
        rejected: [rejected],
      } = next.length ? await call('Partitions/Reassign', { partitions }) : { rejected: [] };
      if (rejected) throw new Error(`failed to move ${nameOf(rejected)}: ${rejected.reason}`);
      job.moving.push(...next);
      update({});
      await sleep(POLL_INTERVAL_MS);
      const unfinished = new Set((await list('Partitions/List', { condition: 'reassigned' })).map(nameOf));
      const moving = job.moving.filter((move) => unfinished.has(nameOf(move)));
      // Someone else may have cancelled or replaced a move. The live state can be a moment behind the listing.
      const ended = job.moving.filter((move) => !unfinished.has(nameOf(move)));
      if (!ended.every(isApplied)) await sleep(POLL_INTERVAL_MS);
      Object.assign(job, { moving, done: job.done + ended.filter(isApplied).length });
    }
  } catch (error) {
    job.error = error;
  }
  job.isRunning = false;
  update({});
}

/** Returns the planned moves, each with the `bytes` that it copies. */
async function loadPlan(brokersToEmpty, signal) {
  const topics = await list('Logs/Describe', { includeInternal: true }, { signal });
  const sizes = topics.flatMap(({ name, logs }) =>
    logs.map((log) => ({ topic: name, partition: log.partition, bytes: log.sizeBytes })),
  );
  const largest = brokersToEmpty.length ? [] : sizes.sort((a, b) => Number(b.bytes - a.bytes)).slice(0, MAX_SIZES);
  const bytes = new Map(sizes.map((size) => [nameOf(size), size.bytes]));
  return (await list('Partitions/Plan', { brokersToEmpty, sizes: largest }, { signal })).map((move) => {
    const copies = BigInt(move.replicas.filter((id) => !move.before.includes(id)).length);
    return { ...move, bytes: bytes.has(nameOf(move)) ? bytes.get(nameOf(move)) * copies : undefined };
  });
}

function Plan({ query, empty }) {
  const columns = [
    textColumn('Partition', nameOf),
    { title: 'From', width: 7, cell: (move) => html`<${NodeIds} ids=${move.before} />` },
    { title: 'To', width: 7, cell: (move) => html`<${NodeIds} ids=${move.replicas} />` },
    numberColumn('To copy', (move) => move.bytes, formatBytes, { isMinor: true }),
  ];
  const content = (moves) =>
    !moves.length
      ? html`<${Notice} title=${empty} />`
      : html`
    <${Notice} title="${pluralize(moves.length, 'partition')} to move, ${formatBytes(sum(moves.map((it) => it.bytes)))} to copy">
      Keep this tab open until all moves have started.
    <//>
    <${Table} label="Planned moves" columns=${columns} rows=${moves} />`;
  return html`<${Result} query=${query}>${content}<//>`;
}

function Rebalance({ onClose }) {
  const plan = useQuery((signal) => loadPlan([], signal), []);
  return html`
    <${Dialog} title="Rebalance partitions" submit="Apply" isDisabled=${!plan.data?.length} onClose=${onClose}
      onSubmit=${() => void execute('Rebalance', plan.data)}>
      <${Plan} query=${plan} empty="The cluster is balanced" />
    <//>`;
}

function DrainNode({ node, leaders, onClose }) {
  // The button must not change its meaning if someone else drains the node meanwhile.
  const [{ nodeId, draining }] = useState({ ...node });
  const [movesReplicas, setMovesReplicas] = useState(false);
  const plan = useQuery(async (signal) => (movesReplicas ? loadPlan([nodeId], signal) : []), [movesReplicas]);
  const isUndoing = draining && !movesReplicas;
  const submit = async () => {
    await call('Nodes/Drain', { nodeId, draining: !isUndoing });
    toast(`Node ${nodeId} is ${isUndoing ? 'no longer ' : ''}draining`);
    execute(`Drain node ${nodeId}`, plan.data);
  };
  return html`
    <${Dialog} title="Drain node ${nodeId}" submit=${isUndoing ? 'Stop draining' : 'Drain'} isDisabled=${!plan.data}
      onSubmit=${submit} onClose=${onClose}>
      <p>
        Node ${nodeId} leads ${pluralize(leaders, 'partition')}. A draining node gets no new replicas, and leads only the
        ${' '}partitions that no other node can lead. It keeps draining after a restart.
      </p>
      <${Checkbox} label="Also move its replicas to other nodes"
        onChange=${(event) => setMovesReplicas(event.target.checked)} />
      ${movesReplicas && html`<${Plan} query=${plan} empty="The node has no replicas to move" />`}
    <//>`;
}
