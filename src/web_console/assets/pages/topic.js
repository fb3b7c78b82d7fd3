// One topic: its records, partitions, consumers, settings and history, and the dialogs that change it.

import { useRef } from 'preact/hooks';
import { call } from '../lib/api.js';
import { Findings, HealthBadge } from '../lib/findings.js';
import { formatBytes, formatCount, formatDuration, formatRate, formatTime, pluralize } from '../lib/format.js';
import { linkTo, useLive, useQuery } from '../lib/hooks.js';
import { useGroups, useLogs } from '../lib/queries.js';
import { Settings } from '../lib/settings.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Dialog,
  DialogButton,
  Empty,
  Field,
  Loading,
  NodeIds,
  Notice,
  Page,
  Result,
  Stats,
  Tabs,
  html,
  toast,
} from '../lib/ui.js';
import { GroupStateBadge } from './groups.js';
import { HistoryLog, useHistory } from './history.js';
import { ProduceRecord } from './produce.js';
import { Records } from './records.js';

const TABS = new Map([
  ['records', Records],
  ['partitions', Partitions],
  ['consumers', Consumers],
  ['settings', TopicSettings],
  ['history', History],
]);

const RELOAD_INTERVAL_MS = 1_000;
const FINDINGS_INTERVAL_MS = 10_000;

export function TopicPage({ name, tab, params }) {
  const partitions = useLive().topics.get(name);
  const query = useLogs(name);
  const recreations = useRecreations(query.data?.topics.get(name)?.topicId);
  const findings = useTopicFindings(name, Boolean(partitions));
  if (!partitions) {
    // A new topic reaches the live state a moment after its creation.
    return html`
      <${Page} title=${name} parent="topics">
        ${query.error ? html`<${MissingTopic} name=${name} />` : html`<${Loading} />`}
      <//>`;
  }
  const current = TABS.has(tab) ? tab : 'records';
  const logs = query.data?.topics.get(name) ?? {};
  const topic = { name, partitions, logs };
  const isTiered = logs.remoteBytes !== undefined;
  const actions = html`
    <${DialogButton} label="Add partitions" dialog=${AddPartitions} ...${topic} />
    <${DialogButton} label="Delete" dialog=${DeleteTopic} ...${topic} />
    <${DialogButton} label="Produce" kind="primary" dialog=${ProduceRecord} ...${topic} />`;
  return html`
    <${Page} title=${name} parent="topics" badge=${html`<${HealthBadge} findings=${findings} />`} actions=${actions}>
      <${Findings} findings=${findings} />
      <${Stats} items=${[
        ['Partitions', formatCount(partitions.length)],
        ['Replicas', partitions[0].replicas.length],
        [isTiered ? 'Local size' : 'Size', formatBytes(logs.bytes)],
        isTiered && ['Remote size', formatBytes(logs.remoteBytes)],
        isTiered && ['Not uploaded', formatBytes(logs.pendingBytes)],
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
        If it was deleted, <a href=${linkTo(['history'], { topic: name, since: 'all' })}>its history</a> shows by whom,
        ${' '}and you may be able to <a href=${linkTo(['topics'], { show: 'deleted', filter: name })}>restore it</a>.
      <//>
    <//>`;
}

/** Loads the findings of one topic, which also works for a user who may not describe the cluster. */
function useTopicFindings(name, exists) {
  // Some findings end without a change of the metadata.
  const version = `${useLive().changeCount} ${Math.floor(Date.now() / FINDINGS_INTERVAL_MS)}`;
  const load = async (signal) => (exists ? call('Explain/Topic', { name }, { signal }) : undefined);
  const { data, error } = useQuery(load, [name, exists], { intervalMs: RELOAD_INTERVAL_MS, version });
  return error ? undefined : data?.findings;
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
  if ([...(logs?.values() ?? [])].some((log) => log.remote)) {
    const remote = figure('remote');
    columns.push(
      numberColumn('Remote', (it) => remote(it)?.sizeBytes, formatBytes),
      numberColumn('Upload lag', (it) => remote(it) && (remote(it).pendingMs ?? 0n), formatDuration, { isMinor: true }),
    );
  }
  return html`<${Card}><${Table} label="Partitions" columns=${columns} rows=${[...partitions]} /><//>`;
}

function Consumers({ name }) {
  const columns = [
    textColumn('Group', (it) => it.group, { link: (it) => linkTo(['groups', it.group]) }),
    { title: 'State', width: 13, cell: (it) => html`<${GroupStateBadge} ...${it} />` },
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

function TopicSettings({ name, params }) {
  return html`<${Settings} resource=${{ topic: name }} level="topic" filter=${params.filter} />`;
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
  const remote = logs.remoteBytes ? `, and ${formatBytes(logs.remoteBytes)} in the remote store` : '';
  const consequence = ({ restorableUntilMs }) => html`
    <${Notice} tone="warning"
      title="This deletes ${pluralize(partitions.length, 'partition')} (${formatBytes(logs.bytes)}${remote})">
      ${
        restorableUntilMs === undefined
          ? 'The topic cannot be restored.'
          : `You can restore it until ${formatTime(restorableUntilMs)}, unless disk space runs low.`
      }
    <//>`;
  return html`
    <${Dialog} title="Delete ${name}" submit="Delete" isDangerous isDisabled=${!preview.data} onSubmit=${remove}
      onClose=${onClose}>
      <${Result} query=${preview}>${consequence}<//>
      <${Field} label="Type the topic's name to confirm" name="confirmation" required />
    <//>`;
}
