// Transactions: the list of transactional ids, one transaction with its partitions, and the dialog that aborts it.

import { useState } from 'preact/hooks';
import { call, list } from '../lib/api.js';
import { Findings, useFindings } from '../lib/findings.js';
import { UNKNOWN, capitalize, formatCount, formatDuration, formatState, formatTime, pluralize } from '../lib/format.js';
import { linkTo, setParams, useQuery } from '../lib/hooks.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import {
  Badge,
  Card,
  Checkbox,
  Dialog,
  DialogButton,
  Empty,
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

/** A listing queries every coordinator, so it is polled less often than one transaction. */
const [LIST_INTERVAL_MS, DETAILS_INTERVAL_MS] = [5_000, 2_000];

const isOpen = (transaction) => transaction.durationMs !== undefined;

const stateBadge = (it) => html`<${Badge} tone=${isOpen(it) ? 'accent' : ''}>${formatState(it.state)}<//>`;

const COLUMNS = [
  textColumn('Transactional id', (it) => it.transactionalId, {
    link: (it) => linkTo(['transactions', it.transactionalId]),
  }),
  { title: 'State', width: 12, sortBy: (it) => it.state, cell: stateBadge },
  numberColumn('Producer id', (it) => it.producerId, String, { width: 12, isMinor: true }),
  numberColumn('Partitions', (it) => it.partitions, formatCount, { isMinor: true }),
  numberColumn('Open for', (it) => it.durationMs, formatDuration),
];

const linkToRecords = ({ topic, partition, startOffset }) =>
  linkTo(['topics', topic, 'records'], {
    partition,
    ...(startOffset !== undefined && { from: 'offset', at: startOffset }),
  });

const PARTITION_COLUMNS = [
  textColumn('Partition', (it) => `${it.topic}-${it.partition}`, { link: linkToRecords }),
  textColumn('Problem', (it) => it.problem ?? UNKNOWN),
  numberColumn('First offset', (it) => it.startOffset, formatCount, { width: 11 }),
];

export function TransactionsPage({ path: [id], params }) {
  return id ? html`<${TransactionPage} transactionalId=${id} />` : html`<${TransactionList} ...${params} />`;
}

function TransactionList({ filter, open }) {
  const query = useQuery((signal) => list('Transactions/List', {}, { signal }), [], { intervalMs: LIST_INTERVAL_MS });
  const empty =
    filter || open
      ? html`<${Empty} title="No transaction matches the filter" />`
      : html`<${Empty} title="No transactions yet">A producer appears here once it uses a transactional id.<//>`;
  const table = (all) => {
    // The transaction that has been open for longest is the one that holds consumers back.
    const rows = all.filter((it) => matches(filter, it.transactionalId) && (!open || isOpen(it)));
    rows.sort((a, b) => Number((b.durationMs ?? -1n) - (a.durationMs ?? -1n)));
    return html`<${Table} label="Transactions" columns=${COLUMNS} rows=${rows} empty=${empty} />`;
  };
  const subtitle =
    query.data &&
    `${pluralize(query.data.length, 'transactional id')} · ${formatCount(query.data.filter(isOpen).length)} open`;
  return html`
    <${Page} title="Transactions" subtitle=${subtitle}>
      <${Card} actions=${html`
        <${Filter} label="Filter transactions" value=${filter} />
        <${Checkbox} label="Only open transactions" checked=${Boolean(open)}
          onChange=${(event) => setParams({ open: event.target.checked ? 1 : '' })} />`}>
        <${Result} query=${query}>${table}<//>
      <//>
    <//>`;
}

function TransactionPage({ transactionalId }) {
  const load = (signal) => call('Transactions/Describe', { transactionalId }, { signal });
  const query = useQuery(load, [transactionalId], { intervalMs: DETAILS_INTERVAL_MS });
  const summary = query.data?.summary;
  const isCause = ({ name, value }) => name === 'producer_id' && value === String(summary?.producerId);
  const findings = useFindings()?.filter((finding) => finding.evidence.some(isCause));
  const abort = html`
    <${DialogButton} label="Abort" disabled=${summary?.state !== 'Ongoing'} dialog=${AbortTransaction}
      transactionalId=${transactionalId} startTimeMs=${summary?.startTimeMs} onChanged=${query.reload} />`;
  return html`
    <${Page} title=${transactionalId} parent="transactions" badge=${summary && stateBadge(summary)} actions=${abort}>
      <${Findings} findings=${findings} />
      <${Result} query=${query}>${(data) => html`<${TransactionDetails} ...${data} />`}<//>
    <//>`;
}

function TransactionDetails({ summary, startTime, timeoutMs, coordinator, waitingFor, topicPartitions }) {
  return html`
    <${Stats} items=${[
      ['Open for', formatDuration(summary.durationMs)],
      ['Timeout', formatDuration(timeoutMs)],
      ['Started', formatTime(startTime && Date.parse(startTime)), 'text'],
      ['Producer', `${summary.producerId} · epoch ${summary.producerEpoch}`, 'text'],
      ['Coordinator', coordinator, 'text'],
    ]} />
    ${isOpen(summary) && html`<${Notice} title="Waiting for">${withCode(capitalize(waitingFor))}<//>`}
    <${Card} title="Partitions" note="Consumers of committed records stop at an open transaction's first offset.">
      <${Table} label="Partitions" columns=${PARTITION_COLUMNS} rows=${topicPartitions}
        empty=${html`<${Empty} title="No partitions">No transaction is open.<//>`} />
    <//>`;
}

function AbortTransaction({ transactionalId, startTimeMs, onChanged, onClose }) {
  // The page keeps refreshing behind the dialog, which must still name the transaction that it was opened for.
  const [request] = useState({ transactionalId, ifStartTimeMs: startTimeMs ?? 0 });
  const check = (signal) => call('Transactions/Abort', { ...request, validateOnly: true }, { signal });
  const preview = useQuery(check, [transactionalId]);
  const abort = async () => {
    await call('Transactions/Abort', request);
    toast(`Aborted the transaction of ${transactionalId}`);
    onChanged();
  };
  const consequence = ({ partitions }) => html`
    <${Notice} tone="warning" title="This discards the transaction's records in ${pluralize(partitions, 'partition')}">
      It cannot be undone. The producer is fenced, so its application must create a new one.
    <//>`;
  return html`
    <${Dialog} title="Abort ${transactionalId}" submit="Abort" isDangerous isDisabled=${!preview.data} onSubmit=${abort}
      onClose=${onClose}>
      <${Result} query=${preview}>${consequence}<//>
    <//>`;
}
