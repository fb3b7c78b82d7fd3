// Consumer groups: the list, one group with its lag and explanation, and offset resets.

import { useState } from 'preact/hooks';
import { call, list } from '../lib/api.js';
import { Findings, ProblemBadge, findingsAbout, useFindings } from '../lib/findings.js';
import { UNKNOWN, capitalize, formatCount, formatDuration, formatState, formatTime, pluralize } from '../lib/format.js';
import { linkTo, useQuery } from '../lib/hooks.js';
import { useGroups } from '../lib/queries.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Dialog,
  DialogButton,
  Empty,
  Field,
  Filter,
  Notice,
  Page,
  Result,
  Stats,
  html,
  matches,
  toast,
  withCode,
} from '../lib/ui.js';

const POLL_INTERVAL_MS = 2_000;
/** A preview cannot be confirmed for this long, so that a double click does not skip it. */
const DOUBLE_CLICK_MS = 500;

const TARGETS = [
  ['toEarliest', 'Earliest offset'],
  ['toLatest', 'Latest offset'],
  ['toOffset', 'Exact offset'],
  ['shiftBy', 'Shift by'],
  ['toTimestampMs', 'Time'],
];

const partitionColumn = {
  ...textColumn('Partition', (it) => `${it.topic}-${it.partition}`, { link: (it) => linkTo(['topics', it.topic]) }),
  sortBy: (it) => `${it.topic} ${String(it.partition).padStart(10)}`,
};

/**
 * Shows a group's most severe problem, or else its state. No state is green, because a stable group can be stuck, and
 * its findings may be hidden from the user or left out of a long list.
 */
export function GroupStateBadge({ group, state, findings: own }) {
  const all = useFindings();
  const findings = own ?? findingsAbout(all, 'group', group);
  const tone = ['Stable', 'Empty', 'Dead'].includes(state) ? '' : 'accent';
  return html`<${ProblemBadge} findings=${findings}><${Badge} tone=${tone}>${formatState(state)}<//><//>`;
}

export function GroupsPage({ path: [group], params }) {
  return group ? html`<${GroupPage} group=${group} />` : html`<${GroupList} ...${params} />`;
}

function GroupList({ filter }) {
  const query = useGroups();
  const columns = [
    textColumn('Group', (it) => it.group, { link: (it) => linkTo(['groups', it.group]) }),
    {
      title: 'State',
      width: 13,
      sortBy: (it) => it.state,
      cell: (it) => html`<${GroupStateBadge} ...${it} />`,
    },
    textColumn('Topics', (it) => [...it.topicLags.keys()].join(', '), { isMinor: true }),
    textColumn('Protocol', (it) => it.type, { width: 7, isMinor: true }),
    numberColumn('Members', (it) => it.members, formatCount, { isMinor: true }),
    numberColumn('Lag', (it) => it.lag, formatCount),
  ];
  const empty = filter
    ? html`<${Empty} title="No group matches the filter">Try a shorter part of its id.<//>`
    : html`<${Empty} title="No consumer groups yet">A group appears here when a consumer joins it.<//>`;
  const table = (groups) => html`
    <${Table} label="Groups" columns=${columns} rows=${groups.filter((it) => matches(filter, it.group))}
      empty=${empty} />`;
  return html`
    <${Page} title="Consumer groups" subtitle=${query.data && pluralize(query.data.length, 'group')}>
      <${Card} actions=${html`
        <${Filter} label="Filter groups" value=${filter} />`}><${Result} query=${query}>${table}<//><//>
    <//>`;
}

function GroupPage({ group }) {
  const useMethod = (name) =>
    useQuery((signal) => call(name, { group }, { signal }), [group], { intervalMs: POLL_INTERVAL_MS });
  const [details, explanation] = [useMethod('Groups/Describe'), useMethod('Explain/Group')];
  const summary = details.data?.summary;
  // Unlike the cluster's findings, these need no permission on the cluster, and are never left out of a long list.
  const findings = explanation.data?.findings;
  const problem = explanation.data?.deadLetterProblem;
  const denial = explanation.data?.deadLetterDenial;
  const actions =
    summary &&
    html`
    <${DialogButton} label="Delete" dialog=${DeleteGroup} group=${group} />
    <${DialogButton} label="Reset offsets" kind="primary" dialog=${ResetOffsets} group=${group}
      partitions=${details.data.partitions} members=${summary.members} onChanged=${details.reload} />`;
  return html`
    <${Page} title=${group} parent="groups" actions=${actions} badge=${
      summary &&
      html`
      <${GroupStateBadge} ...${summary} findings=${findings} />`
    }>
      <${Findings} findings=${findings} />
      ${explanation.data && html`<${explanation.data.notReady ? NotReady : Rebalance} ...${explanation.data} />`}
      ${denial && html`<${Notice} tone="warning" title="The dead letters wait, because ${denial}" />`}
      ${problem && html`<${Notice} tone="warning" title="The group drops its dead letters, because ${problem}" />`}
      <${Result} query=${details}>${(data) => html`<${GroupDetails} ...${data} />`}<//>
      ${
        summary &&
        html`
        <${Card} title="Recent events" note="The coordinator keeps these in memory.">
          <${Result} query=${explanation}>${(data) => html`<${GroupEvents} events=${data.events} />`}<//>
        <//>`
      }
    <//>`;
}

function GroupDetails({ summary, assignor, coordinator, partitions, idleMembers, streamsMembers }) {
  const lagMs = (it) => (it.lagSeconds === undefined ? undefined : Number(it.lagSeconds) * 1_000);
  const formatAge = (ms) => (ms === 0 ? '0 s' : formatDuration(ms));
  const ages = partitions.filter((it) => it.committed !== undefined).map(lagMs);
  const oldest = ages.length && !ages.includes(undefined) ? ages.reduce((a, b) => Math.max(a, b)) : undefined;
  const members = new Map(idleMembers.map((member) => [member.memberId, { ...member, assigned: [] }]));
  const owners = (it) => (it.member ? [it.member, ...it.otherMembers] : []);
  for (const it of partitions) {
    for (const member of owners(it)) {
      if (!members.has(member.memberId)) members.set(member.memberId, { ...member, assigned: [] });
      members.get(member.memberId).assigned.push(`${it.topic}-${it.partition}`);
    }
  }
  const memberColumns = [
    textColumn('Client', (it) => it.clientId),
    textColumn('Member', (it) => it.instanceId ?? it.memberId, { isMinor: true }),
    textColumn('Host', (it) => it.host, { width: 10, isMinor: true }),
    textColumn('Assignment', (it) => it.assigned.join(', ') || 'None'),
  ];
  const taskColumn = (title, role) =>
    textColumn(title, ({ tasks, target }) =>
      [...new Set([tasks, target ?? tasks].map((it) => it[role].join(', ') || 'None'))].join(' → '),
    );
  if (streamsMembers.length) {
    for (const it of streamsMembers) members.set(it.member.memberId, { ...it.member, ...it });
    const process = textColumn('Process', (it) => it.endpoint || it.processId, { isMinor: true });
    memberColumns.splice(2, 2, process, taskColumn('Active tasks', 'active'), taskColumn('Standby tasks', 'standby'));
  }
  const lagColumns = [
    partitionColumn,
    textColumn(
      'Client',
      (it) =>
        owners(it)
          .map((member) => member.clientId)
          .join(', ') || UNKNOWN,
      { isMinor: true },
    ),
    numberColumn('Committed', (it) => it.committed, formatCount, { width: 11, isMinor: true }),
    numberColumn('End offset', (it) => it.endOffset, formatCount, { width: 11, isMinor: true }),
    numberColumn('Lag', (it) => it.lag, formatCount),
    numberColumn('Behind by', lagMs, formatAge),
  ];
  return html`
    <${Stats} items=${[
      ['Members', formatCount(summary.members)],
      ['State', formatState(summary.state), 'text'],
      ['Lag in records', formatCount(summary.lag)],
      ['Behind by', formatAge(oldest)],
      ['Protocol', [summary.type, assignor].filter(Boolean).join(' · '), 'text'],
      ['Coordinator', coordinator, 'text'],
    ]} />
    <${Card} title="Members">
      <${Table} label="Members" columns=${memberColumns} rows=${[...members.values()]}
        empty=${html`<${Empty} title="No members">The group's offsets can be reset while no consumer runs.<//>`} />
    <//>
    <${Card} title="Offsets">
      <${Table} label="Offsets" columns=${lagColumns} rows=${partitions}
        empty=${html`<${Empty} title="No offsets">The group has no assignment, and has committed nothing.<//>`} />
    <//>`;
}

const describeMember = ({ clientId, instanceId, host }) => `${instanceId ?? clientId} (${host.replace(/^\//, '')})`;

function describeCause({ member, reasonText, clientReason }) {
  const text = [
    member && `member ${describeMember(member)}`,
    reasonText,
    clientReason && `(client's reason: "${clientReason}")`,
  ];
  return text.filter(Boolean).join(' ');
}

function describeWait({ member, actionText, silentMs, sessionExpiresInMs, actionDueInMs }) {
  return [
    `It is waiting for ${describeMember(member)} to ${actionText}.`,
    silentMs !== undefined && `That member was last heard from ${formatDuration(silentMs)} ago.`,
    sessionExpiresInMs !== undefined &&
      !(sessionExpiresInMs >= actionDueInMs) &&
      `It will be removed in ${formatDuration(sessionExpiresInMs)} if it stays silent.`,
    actionDueInMs !== undefined && `It must comply within ${formatDuration(actionDueInMs)}.`,
  ]
    .filter(Boolean)
    .join(' ');
}

const NotReady = ({ notReady: { reasonText, detail, hint } }) => html`
  <${Notice} tone="warning" title="The group is not ready, because ${reasonText}">
    <p>${detail}</p><p>${withCode(capitalize(hint))}.</p>
  <//>`;

/** Explains what a rebalancing group is waiting for. Every sentence restates a field that the coordinator reported. */
function Rebalance({ rebalancingMs, rebalanceCause, initialDelayEndsInMs, awaited, awaitedCount, isCommitted }) {
  if (rebalancingMs === undefined) return null;
  const isResumed = rebalanceCause?.reason === 'resumed';
  const lines = [
    rebalanceCause && !isResumed && `The rebalance started because ${describeCause(rebalanceCause)}.`,
    initialDelayEndsInMs !== undefined &&
      `It waits at least ${formatDuration(initialDelayEndsInMs)} longer for more members.`,
    ...awaited.map(describeWait),
    awaitedCount > awaited.length &&
      `It is also waiting for ${pluralize(awaitedCount - awaited.length, 'other member')}.`,
    !isCommitted && 'Its latest change is not committed to __consumer_offsets yet.',
  ];
  return html`
    <${Notice} tone="warning"
      title="The group has been rebalancing for ${isResumed ? 'at least ' : ''}${formatDuration(rebalancingMs)}">
      ${lines.filter(Boolean).map((line) => html`<p>${line}</p>`)}
    <//>`;
}

function GroupEvents({ events }) {
  if (!events.length) return html`<${Empty} title="No recent events">Joins, departures and rebalances appear here.<//>`;
  const item = ({ timestampMs, event, cause, durationMs }) => html`
    <li>
      <time>${formatTime(timestampMs)}</time>
      <span>
        <b>${capitalize(event.replace('_', ' '))}${durationMs !== undefined && ` after ${formatDuration(durationMs)}`}
          </b>
        ${cause && ` · ${describeCause(cause)}`}
      </span>
    </li>`;
  return html`<ol class="timeline">${events.toReversed().map(item)}</ol>`;
}

/** Commits exactly the offsets that the preview shows. */
function ResetOffsets({ group, partitions, members, onChanged, onClose }) {
  const [[target, setTarget], [preview, setPreview]] = [useState('toEarliest'), useState()];
  const [isArmed, setArmed] = useState(true);
  const submit = async (values) => {
    const { topic, partition, number, time } = values;
    if (partition && !topic) throw new Error('choose a topic to reset a single partition');
    const selection = topic ? { topics: [{ topic, partitions: partition ? [partition] : [] }] } : { allTopics: true };
    const request = { group, ...selection, [target]: time ? new Date(time).getTime() : (number ?? true) };
    const key = JSON.stringify(values);
    if (preview?.key !== key) {
      setPreview({ ...(await call('Groups/Reset', { ...request, validateOnly: true })), key });
      setArmed(false);
      setTimeout(() => setArmed(true), DOUBLE_CLICK_MS);
      return false;
    }
    const offsets = preview.partitions.map(({ topic, partition, after }) => ({ topic, partition, offset: after }));
    const reply = await call('Groups/Reset', { group, offsets });
    toast(`Reset ${pluralize(reply.partitions.length, 'offset')} of ${group}`);
    onChanged();
  };
  const topics = [['', 'All topics'], ...[...new Set(partitions.map((it) => it.topic))].map((name) => [name, name])];
  const columns = [
    partitionColumn,
    numberColumn('Now', (it) => it.before, formatCount),
    numberColumn('New', (it) => it.after, formatCount),
    numberColumn('New lag', (it) => it.lag, formatCount, { isMinor: true }),
  ];
  return html`
    <${Dialog} title="Reset the offsets of ${group}" submit=${preview ? 'Reset' : 'Preview'} isDangerous=${preview}
      isDisabled=${!isArmed} onSubmit=${submit} onInput=${() => setPreview()} onClose=${onClose}>
      ${members > 0 && html`<${Notice} tone="warning" title="Stop the group's consumers first" />`}
      <div class="fields">
        <${Field} label="Topic" name="topic" options=${topics} />
        <${Field} label="Partition" name="partition" type="number" min="0" placeholder="All" />
        <${Field} label="Reset to" name="target" options=${TARGETS}
          onInput=${(event) => setTarget(event.target.value)} />
        ${
          target === 'toTimestampMs' &&
          html`
          <${Field} label="Time" name="time" type="datetime-local" step="1" required />`
        }
        ${
          ['toOffset', 'shiftBy'].includes(target) &&
          html`
          <${Field} label=${target === 'shiftBy' ? 'Records' : 'Offset'} name="number" pattern="-?[0-9]+" required />`
        }
      </div>
      ${preview && html`<${Table} label="New offsets" columns=${columns} rows=${preview.partitions} />`}
    <//>`;
}

function DeleteGroup({ group, onClose }) {
  const preview = useQuery(
    (signal) => list('Groups/Delete', { groups: [group], validateOnly: true }, { signal }),
    [group],
  );
  const remove = async () => {
    await list('Groups/Delete', { groups: [group] });
    toast(`Deleted group ${group}`);
    location.hash = linkTo(['groups']);
  };
  const consequence = ([{ offsets }]) => html`
    <${Notice} tone="warning"
      title="This deletes ${pluralize(offsets.length, 'committed offset')}">It cannot be undone.<//>`;
  return html`
    <${Dialog} title="Delete ${group}" submit="Delete" isDangerous isDisabled=${!preview.data} onSubmit=${remove}
      onClose=${onClose}>
      <${Result} query=${preview}>${consequence}<//>
    <//>`;
}
