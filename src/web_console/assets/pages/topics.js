// The list of topics, and the dialog that creates one.

import { useMemo } from 'preact/hooks';
import { call } from '../lib/api.js';
import { ProblemBadge, findingsAbout } from '../lib/findings.js';
import { formatBytes, formatCount, formatRate, pluralize } from '../lib/format.js';
import { linkTo, useLive } from '../lib/hooks.js';
import { countUnhealthy, isInternal } from '../lib/live.js';
import { useGroups, useLogs } from '../lib/queries.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Card,
  Dialog,
  DialogButton,
  Empty,
  ErrorNotice,
  Field,
  Filter,
  InternalTopicsSwitch,
  Page,
  ReplicationBadge,
  html,
  matches,
  parsePairs,
  toast,
} from '../lib/ui.js';
import { DeletedTopicsPage } from './deleted.js';
import { TopicPage } from './topic.js';

const COLUMNS = [
  textColumn('Name', (topic) => topic.name, { link: (topic) => linkTo(['topics', topic.name]) }),
  {
    title: 'State',
    width: 11,
    sortBy: ({ unhealthy }) => -unhealthy.offline * 1e9 - unhealthy.underReplicated,
    cell: (topic) =>
      html`<${ProblemBadge} findings=${topic.findings}><${ReplicationBadge} ...${topic.unhealthy} /><//>`,
  },
  numberColumn('Partitions', (topic) => topic.partitions, formatCount, { isMinor: true }),
  numberColumn('Replicas', (topic) => topic.replicas, formatCount, { isMinor: true }),
  numberColumn('Size', (topic) => topic.bytes, formatBytes),
  numberColumn('Records/s', (topic) => topic.rate, formatRate, { isMinor: true }),
  numberColumn('Largest lag', (topic) => topic.lag, formatCount, { width: 8, isMinor: true }),
];

export function TopicsPage({ path: [name, tab], params }) {
  if (name) return html`<${TopicPage} name=${name} tab=${tab} params=${params} />`;
  // A path would not do for the deleted topics, because any word can be the name of a topic.
  return html`<${params.show === 'deleted' ? DeletedTopicsPage : TopicList} ...${params} />`;
}

function TopicList({ filter, internal }) {
  const { topics, changeCount, status } = useLive();
  const [logs, groups] = [useLogs(), useGroups()];
  const rows = useMemo(() => {
    const lags = new Map();
    for (const [topic, lag] of groups.data?.flatMap((group) => [...group.topicLags]) ?? []) {
      if (!lags.has(topic) || lag === undefined || lag > lags.get(topic)) lags.set(topic, lag);
    }
    const names = [...topics.keys()].filter((name) => matches(filter, name) && (internal || !isInternal(name)));
    return names.sort().map((name) => {
      const [partitions, { bytes, rate } = {}] = [topics.get(name), logs.data?.topics.get(name)];
      const [unhealthy, replicas] = [countUnhealthy(partitions), partitions[0].replicas.length];
      const findings = findingsAbout(status?.findings, 'topic', name);
      return { name, unhealthy, findings, partitions: partitions.length, replicas, bytes, rate, lag: lags.get(name) };
    });
  }, [topics, changeCount, status, logs.data, groups.data, filter, internal]);
  const empty = filter
    ? html`<${Empty} title="No topic matches the filter">Try a shorter part of the name.<//>`
    : html`<${Empty} title="No topics yet">Create a topic here, or produce to it with any Kafka client.<//>`;
  const actions = html`
    <a class="action" href=${linkTo(['topics'], { show: 'deleted' })}>Deleted topics</a>
    <${DialogButton} label="Create topic" kind="primary" dialog=${CreateTopic} />`;
  return html`
    <${Page} title="Topics" subtitle=${pluralize(rows.length, 'topic')} actions=${actions}>
      <${ErrorNotice} error=${logs.error ?? groups.error} note="Sizes, rates or lags may be out of date." />
      <${Card} actions=${html`
        <${Filter} label="Filter topics" value=${filter} />
        <${InternalTopicsSwitch} />`}>
        <${Table} label="Topics" columns=${COLUMNS} rows=${rows} empty=${empty} />
      <//>
    <//>`;
}

function CreateTopic({ onClose }) {
  const create = async ({ name, partitions, replicas, configs }) => {
    const request = { name, partitions: partitions || undefined, replicationFactor: replicas || undefined };
    await call('Topics/Create', { ...request, configs: new Map(parsePairs(configs)) });
    toast(`Created topic ${name}`);
    location.hash = linkTo(['topics', name]);
  };
  return html`
    <${Dialog} title="Create a topic" submit="Create" onSubmit=${create} onClose=${onClose}>
      <${Field} label="Name" name="name" required maxlength="249" />
      <div class="fields">
        <${Field} label="Partitions" name="partitions" type="number" min="1" placeholder="Default" />
        <${Field} label="Replication factor" name="replicas" type="number" min="1" placeholder="Default" />
      </div>
      <${Field} label="Settings" name="configs" rows="3" placeholder="retention.ms=86400000"
        help="One key=value per line." />
    <//>`;
}
