// The audit log: the newest events of all nodes that match a filter.

import { call } from '../lib/api.js';
import { capitalize, formatCount, formatDateTime } from '../lib/format.js';
import { setParams, useQuery } from '../lib/hooks.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import { Badge, Card, Empty, Field, Notice, Page, Result, html } from '../lib/ui.js';

const MAX_EVENTS = 500;
const RELOAD_INTERVAL_MS = 2_000;

const PERIODS = [
  ['1', 'Last hour'],
  ['24', 'Last 24 hours'],
  ['all', 'Everything'],
];
const toChoices = (values) => [['', 'All'], ...values.map((value) => [value, capitalize(value)])];
const CATEGORIES = toChoices(['login', 'denial', 'change', 'read', 'audit']);
const RESULTS = toChoices(['ok', 'denied', 'failed', 'unknown']);
const TONES = { ok: 'good', denied: 'bad', failed: 'bad', unknown: 'warning' };

const COLUMNS = [
  textColumn('Time', (event) => formatDateTime(event.timeMs), { width: 12, sortBy: (event) => event.timeMs }),
  numberColumn('Node', (event) => event.node, String, { width: 4, isMinor: true }),
  textColumn('Principal', (event) => event.principal),
  textColumn('Address', (event) => `${event.address} (${event.port})`, { isMinor: true }),
  textColumn('Action', (event) => event.action),
  textColumn('Resource', (event) => event.resource),
  {
    title: 'Result',
    width: 7,
    sortBy: (event) => event.result,
    cell: (event) => html`<${Badge} tone=${TONES[event.result]}>${capitalize(event.result)}<//>`,
  },
  numberColumn('Count', (event) => event.count, formatCount, { width: 5, isMinor: true }),
  textColumn('Detail', (event) => event.detail, { isMinor: true }),
];

/** Adds the events after the cursors of `previous`, and keeps the newest ones. */
async function loadEvents({ since, node, ...texts }, signal, previous) {
  const filter = { ...texts, sinceMs: Number(since) ? Math.round(Date.now() - since * 3_600_000) : undefined };
  const sources = new Map(previous?.sources);
  const skippedNodes = [];
  let events = previous?.events ?? [];
  for (let hasMore = true; hasMore;) {
    const cursors = [...sources.values()].map(({ nodeId, sequence }) => ({ nodeId, sequence }));
    const reply = await call('Audit/List', { filter, nodeId: node, cursors, skippedNodes }, { signal });
    for (const source of reply.sources) {
      const before = sources.get(source.nodeId);
      source.wasReset ||= before?.wasReset;
      source.recordsLosses ||= before?.recordsLosses;
      sources.set(source.nodeId, source);
      // A frozen node would delay every page, so it is tried again only at the next reload.
      if (source.readError !== undefined) skippedNodes.push(source.nodeId);
    }
    // A node that was unreadable delivers its events late, so they must be sorted into the others.
    events = [...reply.events.toReversed(), ...events].sort((a, b) => Number(b.timeMs - a.timeMs)).slice(0, MAX_EVENTS);
    hasMore = reply.hasMore;
  }
  return { events, sources };
}

function describeProblem({ readError, writeError, recordsLosses, wasReset }) {
  if (readError !== undefined) return `Its audit log cannot be read: ${readError}`;
  if (writeError !== undefined) return `It cannot write its audit log: ${writeError}`;
  if (recordsLosses) return 'It lost events in this period. The category Audit shows how many.';
  return wasReset && 'It lost its audit log, and has started a new one.';
}

function Events({ events, sources }) {
  const problems = [...sources.values()].filter(describeProblem);
  return html`
    ${problems.map(
      (it) => html`
      <${Notice} tone="warning" title="Events of node ${it.nodeId} are missing">${describeProblem(it)}<//>`,
    )}
    <div class="wide">
      <${Table} label="Audit events" columns=${COLUMNS} rows=${events}
        empty=${html`<${Empty} title="No events match">Choose a longer period, or remove a filter.<//>`} />
    </div>
    ${
      events.length === MAX_EVENTS &&
      html`<p class="muted">These are the newest ${MAX_EVENTS} events. <code>dohle audit</code> prints all.</p>`
    }`;
}

export function AuditPage({ params: { principal, address, category, action, resource, result, node, since = '1' } }) {
  const wanted = { principal, address, category, action, resource, result, node, since };
  const load = (signal, previous) => loadEvents(wanted, signal, previous);
  const query = useQuery(load, [wanted], { intervalMs: RELOAD_INTERVAL_MS });
  const filter = (name) => ({ name, onChange: (event) => setParams({ [name]: event.target.value.trim() }) });
  const search = (name, placeholder) => html`
    <${Field} label=${capitalize(name)} type="search" placeholder=${placeholder} defaultValue=${wanted[name]}
      ...${filter(name)} />`;
  return html`
    <${Page} title="Audit" subtitle="Logins, denials and changes on all nodes">
      <${Card}>
        <div class="toolbar">
          ${search('principal', 'Exact name')}
          ${search('address', 'IP address')}
          ${search('action', 'Any part')}
          ${search('resource', 'Any part')}
          <${Field} label="Category" options=${CATEGORIES} value=${category ?? ''} ...${filter('category')} />
          <${Field} label="Result" options=${RESULTS} value=${result ?? ''} ...${filter('result')} />
          <${Field} label="Node" type="number" min="0" placeholder="All" defaultValue=${node} ...${filter('node')} />
          <${Field} label="Period" options=${PERIODS} value=${since} ...${filter('since')} />
        </div>
        <${Result} query=${query}>${(data) => html`<${Events} ...${data} />`}<//>
      <//>
    <//>`;
}
