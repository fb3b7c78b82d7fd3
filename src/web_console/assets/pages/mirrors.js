// Mirrors: the list, and one mirror with its lag and its problems. Only the command line changes a mirror.

import { call } from '../lib/api.js';
import { Findings, useFindings } from '../lib/findings.js';
import { capitalize, formatBytes, formatCount, formatDuration } from '../lib/format.js';
import { linkTo, useQuery } from '../lib/hooks.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import { Badge, Card, Empty, Notice, Page, Result, Stats, html, withCode } from '../lib/ui.js';

const INTERVAL_MS = 2_000;

function stateBadge(it) {
  if (it.stoppedPartitions > 0) return html`<${Badge} tone="bad">${formatCount(it.stoppedPartitions)} stopped<//>`;
  if (it.isCaughtUp) return html`<${Badge} tone="good">Caught up<//>`;
  return html`<${Badge} tone=${it.isPaused && !it.isPromoted ? 'warning' : ''}>${capitalize(it.state)}<//>`;
}

const partitionColumn = textColumn('Partition', (it) => `${it.topic}-${it.partition}`, { width: 18 });

const LAG_COLUMNS = [
  numberColumn('Lag', (it) => it.lagRecords, formatCount, { width: 10 }),
  numberColumn('Lag in time', (it) => it.lagMs, formatDuration, { width: 10 }),
];

const COLUMNS = [
  textColumn('Mirror', (it) => it.name, { link: (it) => linkTo(['mirrors', it.name]) }),
  { title: 'State', width: 10, sortBy: (it) => it.state, cell: stateBadge },
  textColumn('Source', (it) => it.settings.bootstrap.join(', '), { isMinor: true }),
  ...LAG_COLUMNS,
];

const TOPIC_COLUMNS = [
  textColumn('Topic', (it) => it.name, { link: (it) => linkTo(['topics', it.name]) }),
  textColumn('Phase', (it) => capitalize(it.phase), { width: 8 }),
  numberColumn('Partitions', (it) => it.partitionCount, formatCount, { isMinor: true }),
  ...LAG_COLUMNS,
];

const STOP_COLUMNS = [
  partitionColumn,
  textColumn('Reason', (it) => capitalize(it.message)),
  textColumn('What to do', (it) => capitalize(it.hint), { isMinor: true }),
];

const SKIP_COLUMNS = [partitionColumn, numberColumn('Continued at', (it) => it.skippedTo, formatCount, { width: 12 })];

const LATE_COLUMNS = [
  partitionColumn,
  numberColumn('Promoted at', (it) => it.finalEnd, formatCount, { width: 12 }),
  numberColumn('End at the source', (it) => it.sourceEnd, formatCount, { width: 12 }),
];

const UNCOPIED_COLUMNS = [textColumn('Name', (it) => it.name), textColumn('Reason', (it) => capitalize(it.reason))];

export function MirrorsPage({ path: [name] }) {
  return name ? html`<${MirrorPage} name=${name} />` : html`<${MirrorList} />`;
}

function MirrorList() {
  const query = useQuery((signal) => call('Mirrors/List', {}, { signal }), [], { intervalMs: INTERVAL_MS });
  const advice = withCode('Copy the topics of another cluster with `dohle mirror create`.');
  const empty = html`<${Empty} title="No mirrors">${advice}<//>`;
  const table = ({ mirrors }) => html`<${Table} label="Mirrors" columns=${COLUMNS} rows=${mirrors} empty=${empty} />`;
  return html`
    <${Page} title="Mirrors">
      <${Card}><${Result} query=${query}>${table}<//><//>
    <//>`;
}

function MirrorPage({ name }) {
  const load = (signal) => call('Mirrors/Describe', { name }, { signal });
  const query = useQuery(load, [name], { intervalMs: INTERVAL_MS });
  const namesMirror = (evidence) => evidence.name === 'mirror' && evidence.value === name;
  const findings = useFindings()?.filter((finding) => finding.evidence.some(namesMirror));
  const subtitle = query.data && `From ${query.data.settings.bootstrap.join(', ')}`;
  return html`
    <${Page} title=${name} parent="mirrors" badge=${query.data && stateBadge(query.data)} subtitle=${subtitle}>
      <${Findings} findings=${findings} />
      <${Result} query=${query}>${(status) => html`<${MirrorDetails} status=${status} />`}<//>
    <//>`;
}

function MirrorDetails({ status }) {
  const section = (title, note, columns, rows) =>
    rows.length > 0 &&
    html`<${Card} title=${title} note=${note}><${Table} label=${title} columns=${columns} rows=${rows} /><//>`;
  const groups = status.skippedGroups.map((group) => ({ ...group, name: `group ${group.name}` }));
  const heldBack = status.offsetsHeldBackBy;
  return html`
    ${
      !status.isPromoted &&
      html`<${Stats} items=${[
        ['Lag', formatCount(status.lagRecords)],
        ['Lag in time', formatDuration(status.lagMs)],
        ['Copied', formatBytes(status.sizeBytes)],
        ["On the source's disks", formatBytes(status.sourceSizeBytes)],
        ['Age of group offsets', formatDuration(status.offsetsAgeMs)],
      ]} />`
    }
    ${heldBack && html`<${Notice} title="The next group offsets are waiting">${withCode(capitalize(heldBack))}<//>`}
    ${section('Stopped partitions', 'They hold back all group offsets.', STOP_COLUMNS, status.stopped)}
    ${section('Late writes', 'The source has records that were not copied.', LATE_COLUMNS, status.lateWrites)}
    ${section('Topics', 'Clients can only read a topic until it is promoted.', TOPIC_COLUMNS, status.topics)}
    ${section('Skipped offsets', 'The source deleted them before they were copied.', SKIP_COLUMNS, status.skipped)}
    ${section('Not copied', undefined, UNCOPIED_COLUMNS, [...status.notCopied, ...groups])}`;
}
