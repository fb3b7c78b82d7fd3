// The metadata history: a filtered list of changes, and the cluster map at the time of any of them.

import { useState } from 'preact/hooks';
import { list, open, sleep } from '../lib/api.js';
import { capitalize, formatCount, formatDateTime, formatTime, pluralize } from '../lib/format.js';
import { linkTo, setParams, useLive, usePartitions, useQuery } from '../lib/hooks.js';
import { ClusterMap } from '../lib/map.js';
import { Card, Empty, Field, Notice, Page, Result, html } from '../lib/ui.js';

const MAX_ENTRIES = 500;
const MAX_CHANGES = 200;
const RELOAD_INTERVAL_MS = 2_000;
/** The slider must rest for this long before a past state is loaded, because each one is a replay on the node. */
const SLIDER_DELAY_MS = 120;

const PERIODS = [
  ['1', 'Last hour'],
  ['24', 'Last 24 hours'],
  ['all', 'Everything'],
];

/** Loads the newest entries that match, newest first, and reloads them when the metadata changes. */
export function useHistory({ topic, node, since = 'all' }) {
  return useQuery(
    async (signal) => {
      const sinceMs = Number(since) ? Math.round(Date.now() - since * 3_600_000) : undefined;
      const request = { topic, nodeId: node, sinceMs, mergeIsrExpansions: true };
      const history = { entries: [], gaps: [], count: 0 };
      for await (const { range, gap, entry } of await open('Metadata/Log', request, { signal })) {
        if (range) Object.assign(history, { range, isIncomplete: !range.isComplete });
        if (gap) history.gaps.push(gap);
        if (entry) history.entries.unshift({ ...entry, key: history.count++ });
        history.entries.splice(MAX_ENTRIES);
      }
      return history;
    },
    [topic, node, since],
    { intervalMs: RELOAD_INTERVAL_MS, version: useLive().changeCount },
  );
}

export function HistoryPage({ params: { topic, node, since = '24', at } }) {
  const query = useHistory({ topic, node, since });
  const filter = (name) => ({ name, onChange: (event) => setParams({ [name]: event.target.value.trim() }) });
  return html`
    <${Page} title="History" subtitle=${query.data?.range && `Recorded since ${formatTime(query.data.range.startMs)}`}>
      <${TimeTravel} at=${/^\d+$/.test(at) ? Number(at) : undefined} entries=${query.data?.entries ?? []} />
      <${Card}>
        <div class="toolbar">
          <${Field} label="Topic" type="search" placeholder="Exact name" defaultValue=${topic} ...${filter('topic')} />
          <${Field} label="Node" type="number" min="0" placeholder="All" defaultValue=${node} ...${filter('node')} />
          <${Field} label="Period" options=${PERIODS} value=${since} ...${filter('since')} />
        </div>
        <${HistoryLog} query=${query} topic=${topic} node=${node} since=${since} at=${at} />
      <//>
    <//>`;
}

/** The slider has one step for each listed change, and ends at the present. */
function TimeTravel({ at, entries }) {
  const { nodes, controllerId } = useLive();
  const partitions = usePartitions();
  const past = useQuery(
    async (signal) => {
      if (at === undefined) return undefined;
      await sleep(SLIDER_DELAY_MS, signal);
      const parts = await list('Metadata/At', { timestampMs: at, includePartitions: true }, { signal });
      return {
        nodes: parts[0].nodes,
        controllerId: parts[0].controller?.nodeId,
        partitions: parts.flatMap((it) => it.partitions),
      };
    },
    [at],
    { keepsData: true },
  );
  const times = [...new Set(entries.map((entry) => Number(entry.timestampMs)))].sort((a, b) => a - b);
  const position = at === undefined ? times.length : times.findLastIndex((time) => time <= at);
  const label = at === undefined ? 'Now' : formatDateTime(at);
  const summary = entries.find((entry) => Number(entry.timestampMs) === at)?.summary;
  const note = summary
    ? `After: ${summary}`
    : 'Move the slider to see the cluster after each change in the list below.';
  const onInput = (event) => setParams({ at: times[event.target.value] });
  return html`
    <${Card} title=${at === undefined ? 'The cluster now' : `The cluster at ${label}`} note=${note}
      actions=${html`<button class="small" disabled=${at === undefined}
        onClick=${() => setParams({ at: '' })}>Back to now</button>`}>
      <div class="time-travel" aria-busy=${past.isLoading}>
        <input type="range" aria-label="Time" aria-valuetext=${label} min="0" max=${times.length} value=${position}
          onInput=${onInput} />
        <div class="row spread muted axis"><span>${times.length > 0 && formatTime(times[0])}</span>
          <span>Now</span></div>
        <${Result} query=${at === undefined ? { data: { nodes, controllerId, partitions } } : past}>
          ${(state) => html`<${ClusterMap} ...${state} />`}
        <//>
      </div>
    <//>`;
}

export function HistoryLog({ query, ...filters }) {
  const content = ({ entries, gaps, count, range }) => html`
    ${range?.isComplete === false && html`<${Notice} tone="warning" title="The latest changes may be missing" />`}
    ${gaps.map(
      (gap) => html`
      <${Notice} tone="warning"
        title="The history has a gap from ${formatTime(gap.fromMs)} to ${formatTime(gap.toMs)}" />`,
    )}
    ${!count && html`<${Empty} title="No changes found">Nothing in the history matches these filters.<//>`}
    <div class="entries">${entries.map(
      (entry) => html`
      <${Entry} key=${entry.key} entry=${entry} ...${filters} />`,
    )}</div>
    ${
      count > entries.length &&
      html`
      <p class="summary muted">These are the newest ${entries.length} of ${formatCount(count)} entries. Use a filter to see others.</p>`
    }`;
  return html`<${Result} query=${query}>${content}<//>`;
}

function Entry({ entry, at, ...filters }) {
  const [isOpen, setOpen] = useState(false);
  const { timestampMs, summary, origin } = entry;
  const sender = origin?.isHidden ? 'Another user' : origin?.principal || 'Controller';
  const source = [
    origin?.api,
    origin?.clientId && `client ${origin.clientId}`,
    origin?.address && `from ${origin.address}`,
  ];
  return html`
    <details class=${String(timestampMs) === at && 'selected'} onToggle=${(event) => setOpen(event.target.open)}>
      <summary><time>${formatTime(timestampMs)}</time><span>${capitalize(summary)}</span><span class="muted">${sender}
        </span></summary>
      ${
        isOpen &&
        html`
        <div class="content">
          <div class="row spread">
            <span class="muted">${[formatDateTime(timestampMs), ...source].filter(Boolean).join(' · ')}</span>
            <a href=${linkTo(['history'], { since: 'all', ...filters, at: timestampMs })}
              onClick=${() => scrollTo(0, 0)}>Show on the map</a>
          </div>
          <${Changes} entry=${entry} ...${filters} />
        </div>`
      }
    </details>`;
}

function Changes({ entry: { index, lastIndex }, topic, node }) {
  const query = useQuery(
    async (signal) => {
      const request = { topic, nodeId: node, firstIndex: index, lastIndex, expand: true };
      const result = { lines: [], omitted: 0 };
      for await (const { entry } of await open('Metadata/Log', request, { signal })) {
        result.lines.push(...(entry?.changes.map((change) => capitalize(change.sentence)) ?? []));
        result.omitted += result.lines.splice(MAX_CHANGES).length;
      }
      return result;
    },
    [String(index), String(lastIndex)],
  );
  return html`
    <${Result} query=${query}>
      ${({ lines, omitted }) => html`
        <pre tabindex="0">${lines.join('\n')}${omitted > 0 && `\n… and ${pluralize(omitted, 'other change')}`}</pre>`}
    <//>`;
}
