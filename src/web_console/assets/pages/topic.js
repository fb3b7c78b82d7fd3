// One topic: its records, partitions, consumers, settings and history, and the dialogs that change it.

import { useRef, useState } from 'preact/hooks';
import { call } from '../lib/api.js';
import { UNKNOWN, capitalize, formatBytes, formatCount, formatRate, formatTime, pluralize } from '../lib/format.js';
import { linkTo, useLive, useQuery } from '../lib/hooks.js';
import { countUnhealthy } from '../lib/live.js';
import { useGroups, useLogs } from '../lib/queries.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Checkbox,
  Dialog,
  DialogButton,
  Empty,
  Field,
  Filter,
  HealthBadge,
  Loading,
  NodeIds,
  Notice,
  Page,
  Result,
  Stats,
  Tabs,
  html,
  matches,
  toast,
  withCode,
} from '../lib/ui.js';
import { GroupStateBadge } from './groups.js';
import { HistoryLog, useHistory } from './history.js';
import { ProduceRecord, Records } from './records.js';

const TABS = new Map([
  ['records', Records],
  ['partitions', Partitions],
  ['consumers', Consumers],
  ['settings', Settings],
  ['history', History],
]);

const RELOAD_INTERVAL_MS = 1_000;

export function TopicPage({ name, tab, params }) {
  const partitions = useLive().topics.get(name);
  const query = useLogs(name);
  const recreations = useRecreations(query.data?.topics.get(name)?.topicId);
  if (!partitions) {
    // A new topic reaches the live state a moment after its creation.
    return html`
      <${Page} title=${name} parent="topics">
        ${query.error ? html`<${MissingTopic} name=${name} />` : html`<${Loading} />`}
      <//>`;
  }
  const current = TABS.has(tab) ? tab : 'records';
  const [logs = {}, unhealthy] = [query.data?.topics.get(name), countUnhealthy(partitions)];
  const topic = { name, partitions, logs };
  const actions = html`
    <${DialogButton} label="Add partitions" dialog=${AddPartitions} ...${topic} />
    <${DialogButton} label="Delete" dialog=${DeleteTopic} ...${topic} />
    <${DialogButton} label="Produce" kind="primary" dialog=${ProduceRecord} ...${topic} />`;
  return html`
    <${Page} title=${name} parent="topics" badge=${html`<${HealthBadge} ...${unhealthy} />`} actions=${actions}>
      ${unhealthy.offline + unhealthy.underReplicated > 0 && html`<${Explanation} name=${name} />`}
      <${Stats} items=${[
        ['Partitions', formatCount(partitions.length)],
        ['Replicas', partitions[0].replicas.length],
        ['Size', formatBytes(logs.bytes)],
        ['Records (at most)', formatCount(logs.records)],
        ['Records per second', formatRate(logs.rate)],
      ]} />
      <${Tabs} base=${['topics', name]} names=${[...TABS.keys()]} current=${current} />
      <${TABS.get(current)} key=${recreations} ...${topic} params=${params} />
    <//>`;
}

/** Counts how often the topic's id has changed, so that the records of a deleted topic do not stay on the page. */
function useRecreations(topicId) {
  const ids = useRef(new Set()).current;
  if (topicId) ids.add(topicId);
  return Math.max(0, ids.size - 1);
}

function MissingTopic({ name }) {
  return html`
    <${Card}>
      <${Empty} title="This topic does not exist, or you may not see it">
        If it was deleted, <a href=${linkTo(['history'], { topic: name, since: 'all' })}>its history</a> shows by whom.
      <//>
    <//>`;
}

function Explanation({ name }) {
  const options = { intervalMs: RELOAD_INTERVAL_MS, version: useLive().changeCount };
  const { data } = useQuery((signal) => call('Explain/Topic', { name }, { signal }), [name], options);
  return data?.findings
    .filter((finding) => finding.severity !== 'info')
    .map(
      ({ severity, sentence, hint }) => html`
    <${Notice} tone=${severity === 'critical' ? 'bad' : 'warning'} title=${sentence}>
      ${hint && withCode(capitalize(hint))}<//>`,
    );
}

function Partitions({ name, partitions, logs: { logs } }) {
  const figure = (field) => (it) => logs?.get(it.partition)?.[field];
  const link = (it) => linkTo(['topics', name, 'records'], { partition: it.partition });
  const leader = (it) =>
    it.leader === undefined ? html`<${Badge} tone="bad">None<//>` : html`<${NodeIds} ids=${[it.leader]} />`;
  const replicas = (it) => html`
    <${NodeIds} ids=${it.replicas} inSync=${it.isr} />
    ${it.adding.length + it.removing.length > 0 && html` <${Badge} tone="accent">Moving<//>`}`;
  const columns = [
    textColumn('Partition', (it) => it.partition, { link, width: 6.5 }),
    { title: 'Leader', width: 6, sortBy: (it) => it.leader, cell: leader },
    { title: 'Replicas', sortBy: (it) => it.isr.length - it.replicas.length, cell: replicas },
    numberColumn('Epoch', (it) => it.leaderEpoch, formatCount, { isMinor: true }),
    numberColumn('Start offset', figure('startOffset'), formatCount, { width: 11, isMinor: true }),
    numberColumn('End offset', figure('endOffset'), formatCount, { width: 11, isMinor: true }),
    numberColumn('Records/s', figure('rate'), formatRate, { isMinor: true }),
    numberColumn('Size', figure('sizeBytes'), formatBytes),
  ];
  return html`<${Card}><${Table} label="Partitions" columns=${columns} rows=${[...partitions]} /><//>`;
}

function Consumers({ name }) {
  const columns = [
    textColumn('Group', (it) => it.group, { link: (it) => linkTo(['groups', it.group]) }),
    { title: 'State', width: 12, cell: (it) => html`<${GroupStateBadge} state=${it.state} />` },
    numberColumn('Members', (it) => it.members, formatCount, { isMinor: true }),
    numberColumn('Lag', (it) => it.topicLags.get(name), formatCount),
  ];
  const empty = html`<${Empty} title="No consumer groups">A group appears here once it has committed an offset.<//>`;
  const table = (groups) => html`
    <${Table} label="Consumer groups" columns=${columns} rows=${groups.filter((it) => it.topicLags.has(name))}
      empty=${empty} />`;
  return html`<${Card}><${Result} query=${useGroups()}>${table}<//><//>`;
}

function History({ name }) {
  return html`<${Card}><${HistoryLog} query=${useHistory({ topic: name })} topic=${name} /><//>`;
}

function Settings({ name, params: { filter } }) {
  const options = { intervalMs: RELOAD_INTERVAL_MS, version: useLive().changeCount };
  const query = useQuery((signal) => call('Configs/Describe', { topic: name }, { signal }), [name], options);
  const isOwn = (entry) => entry.level === 'topic';
  const edit = (entry) => html`
    <${DialogButton} label="Edit" kind="small" dialog=${EditSetting} topic=${name} entry=${entry}
      onChanged=${query.reload} />`;
  const columns = [
    textColumn('Key', (entry) => entry.name),
    textColumn('Value', (entry) => entry.value ?? UNKNOWN),
    {
      title: 'Set at',
      width: 8,
      isMinor: true,
      cell: (it) => html`<${Badge} tone=${isOwn(it) ? 'accent' : ''}>${capitalize(it.level)}<//>`,
    },
    { title: 'Action', width: 5.5, cell: edit },
  ];
  const table = ({ entries }) => html`
    <${Table} label="Settings" columns=${columns} empty=${html`<${Empty} title="No setting matches the filter" />`}
      rows=${entries.filter((entry) => matches(filter, entry.name)).sort((a, b) => isOwn(b) - isOwn(a))} />`;
  return html`
    <${Card} actions=${html`
      <${Filter} label="Filter settings" value=${filter} />`}><${Result} query=${query}>${table}<//><//>`;
}

function EditSetting({ topic, entry, onChanged, onClose }) {
  // The table may be reordered while the dialog is open, and this row would then belong to another key.
  const [{ name, value, level, overridden }] = useState(entry);
  const save = async ({ value, unset }) => {
    const change = unset ? { unset: [name] } : { set: new Map([[name, value]]) };
    const { cappedMinIsr } = await call('Configs/Alter', { topic, ...change });
    toast(`Changed ${name}${cappedMinIsr ? '. It exceeds the replication factor, which applies instead.' : ''}`);
    onChanged();
  };
  return html`
    <${Dialog} title="Edit ${name}" submit="Save" onSubmit=${save} onClose=${onClose}>
      <${Field} label="Value" name="value" defaultValue=${value} />
      ${
        level === 'topic' &&
        html`
        <${Checkbox} name="unset" label="Use the inherited value (${overridden[0]?.value ?? 'none'})" />`
      }
      ${
        /^(retention\.|cleanup\.policy)/.test(name) &&
        html`
        <${Notice} tone="warning"
          title="This setting can delete records">Records that it deletes cannot be restored.<//>`
      }
    <//>`;
}

function AddPartitions({ name, partitions, onClose }) {
  const add = async ({ total }) => {
    const { after } = await call('Topics/AddPartitions', { name, total });
    toast(`${name} now has ${after} partitions`);
  };
  return html`
    <${Dialog} title="Add partitions to ${name}" submit="Add" onSubmit=${add} onClose=${onClose}>
      <${Field} label="New total" name="total" type="number" min=${partitions.length + 1} required
        help="The topic has ${partitions.length} now." />
      <${Notice} tone="warning" title="This cannot be undone">New records of a key may go to a different partition.<//>
    <//>`;
}

function DeleteTopic({ name, partitions, logs, onClose }) {
  const preview = useQuery((signal) => call('Topics/Delete', { name, validateOnly: true }, { signal }), [name]);
  const remove = async ({ confirmation }) => {
    if (confirmation !== name) throw new Error('the name does not match');
    await call('Topics/Delete', { name, topicId: preview.data.topicId });
    toast(`Deleted topic ${name}`);
    location.hash = linkTo(['topics']);
  };
  const consequence = ({ restorableUntilMs }) => html`
    <${Notice} tone="warning"
      title="This deletes ${pluralize(partitions.length, 'partition')} (${formatBytes(logs.bytes)})">
      ${withCode(
        restorableUntilMs === undefined
          ? 'The topic cannot be restored.'
          : `\`dohle topic restore\` can undo this until ${formatTime(restorableUntilMs)}, unless disk space runs low.`,
      )}
    <//>`;
  return html`
    <${Dialog} title="Delete ${name}" submit="Delete" isDangerous isDisabled=${!preview.data} onSubmit=${remove}
      onClose=${onClose}>
      <${Result} query=${preview}>${consequence}<//>
      <${Field} label="Type the topic's name to confirm" name="confirmation" required />
    <//>`;
}
