// The deleted topics that can still be restored, and the dialog that restores one.

import { useState } from 'preact/hooks';
import { call } from '../lib/api.js';
import { formatCount, formatTime, pluralize } from '../lib/format.js';
import { linkTo, useLive, useQuery } from '../lib/hooks.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Card,
  Checkbox,
  Dialog,
  Empty,
  ErrorNotice,
  Field,
  Filter,
  Notice,
  Page,
  Result,
  html,
  matches,
  toast,
} from '../lib/ui.js';

const POLL_INTERVAL_MS = 2_000;

const timeColumn = (title, field, options) => ({
  title,
  width: 11,
  sortBy: (it) => it[field],
  cell: (it) => formatTime(it[field]),
  ...options,
});

export function DeletedTopicsPage({ filter }) {
  const query = useQuery((signal) => call('DeletedTopics/List', {}, { signal }), [], { intervalMs: POLL_INTERVAL_MS });
  // The dialog belongs to the page, because the rows move when another topic is deleted.
  const [selected, setSelected] = useState();
  const columns = [
    textColumn('Name', (it) => it.name, { link: (it) => linkTo(['history'], { topic: it.name, since: 'all' }) }),
    textColumn('Id', (it) => it.topicId, { width: 15, isMinor: true }),
    numberColumn('Partitions', (it) => it.partitions, formatCount, { isMinor: true }),
    textColumn('Lost partitions', (it) => it.lostPartitions.join(', '), { width: 9 }),
    timeColumn('Deleted', 'deletedMs'),
    timeColumn('Restorable until', 'restorableUntilMs', { isMinor: true }),
    {
      title: 'Action',
      width: 7,
      cell: (it) => html`<button class="small" onClick=${() => setSelected(it)}>Restore</button>`,
    },
  ];
  const empty = html`
    <${Empty} title="No deleted topics found">A deleted topic is listed here until its grace period ends.<//>`;
  const table = ({ topics }) => html`
    <${Table} label="Deleted topics" columns=${columns} empty=${empty}
      rows=${topics.filter((it) => matches(filter, it.name)).reverse()} />`;
  // A partition can be lost while the dialog is open.
  const current = query.data?.topics.find((it) => it.topicId === selected?.topicId) ?? selected;
  return html`
    <${Page} title="Deleted topics" parent="topics" subtitle="A disk that is low on space drops its own copies.">
      <${Card} actions=${html`<${Filter} label="Filter deleted topics" value=${filter} />`}>
        <${Result} query=${query}>${table}<//>
      <//>
      ${selected && html`<${RestoreTopic} ...${current} onClose=${() => setSelected()} />`}
    <//>`;
}

function RestoreTopic({ name, topicId, partitions, lostPartitions, deletedMs, onClose }) {
  const [newName, setNewName] = useState(name);
  // The consent names a topic, so it does not carry over to another name that is typed afterwards.
  const [replacedName, setReplacedName] = useState();
  const isTaken = useLive().topics.has(newName);
  const replace = isTaken && replacedName === newName;
  // This consent names the partitions, so it does not cover one that is lost afterwards.
  const [acceptedLoss, setAcceptedLoss] = useState();
  const lost = lostPartitions.join(', ');
  const acceptLoss = acceptedLoss === lost;
  // This consent covers one name, and does not extend to a topic that takes that name afterwards.
  const [forcedTarget, setForcedTarget] = useState();
  const target = JSON.stringify([newName, isTaken]);
  const force = forcedTarget === target;
  const request = { name, topicId, newName, replace, acceptLoss, force };
  const isComplete = newName !== '' && (!isTaken || replace) && (lost === '' || acceptLoss);
  const preview = useQuery(
    async (signal) => isComplete && call('DeletedTopics/Restore', { ...request, validateOnly: true }, { signal }),
    [request, isComplete],
  );
  const restore = async () => {
    const { waiting } = await call('DeletedTopics/Restore', request);
    const note = waiting.length ? `, but it lacks a leader in ${pluralize(waiting.length, 'partition')}` : '';
    toast(`Restored topic ${newName}${note}`);
    location.hash = linkTo(['topics', newName]);
  };
  const waiting = preview.data?.waiting ?? [];
  const offersForce = force || Boolean(preview.error?.hint?.includes('--force'));
  return html`
    <${Dialog} title="Restore ${name}" submit=${replace ? 'Replace' : 'Restore'} isDangerous=${replace}
      isDisabled=${!preview.data} onSubmit=${restore} onClose=${onClose}>
      <p>This topic had ${pluralize(partitions, 'partition')} when it was deleted at ${formatTime(deletedMs)}.</p>
      <${Field} label="Restore as" required maxlength="249" value=${newName}
        onInput=${(event) => setNewName(event.target.value)} />
      ${
        isTaken &&
        html`
        <${Notice} tone="warning" title="Another topic is named ${newName}">
          Choose another name, or replace that topic. Replacing deletes it, and lists it among the deleted topics.
        <//>
        <${Checkbox} label="Replace the existing topic" checked=${replace}
          onChange=${(event) => setReplacedName(event.target.checked ? newName : undefined)} />`
      }
      ${
        lost !== '' &&
        html`
        <${Notice} tone="warning" title="No complete copy is left of ${pluralize(lostPartitions.length, 'partition')}">
          Lost: ${lost}. A lost partition stays offline until an unclean election. It then uses its offsets again, so
          reset the offsets of its groups before you produce to it.
        <//>
        <${Checkbox} label="Accept the loss of these records" checked=${acceptLoss}
          onChange=${(event) => setAcceptedLoss(event.target.checked ? lost : undefined)} />`
      }
      <${ErrorNotice} error=${preview.error} />
      ${
        offersForce &&
        html`
        <${Checkbox} label="I have stopped all consumers of ${newName}" checked=${force}
          onChange=${(event) => setForcedTarget(event.target.checked ? target : undefined)} />`
      }
      ${
        waiting.length > 0 &&
        html`
        <${Notice} tone="warning" title="${pluralize(waiting.length, 'partition')} will have no leader at first">
          Partition ${waiting[0].partition}: ${waiting[0].reason}
        <//>`
      }
    <//>`;
}
