// Reads, searches and exports the records of a topic.

import { useEffect, useMemo, useState } from 'preact/hooks';
import { open } from '../lib/api.js';
import {
  decodeUtf8,
  encodeText,
  formatBytes,
  formatCount,
  formatDateTime,
  hexDump,
  pluralize,
  toBase64,
  toHex,
  tokenizeJson,
} from '../lib/format.js';
import { linkTo, setParams, useRedraw } from '../lib/hooks.js';
import { Badge, Card, Empty, ErrorNotice, Field, Loading, Notice, html, withValues } from '../lib/ui.js';

/** The most records and bytes that the page keeps. */
const MAX_RECORDS = 500;
const MAX_BYTES = 32 << 20;
/** To show the newest records, up to this many are read from the ends of all partitions together. */
const NEWEST_RECORDS = 1_200;
const MAX_PREVIEW_BYTES = 300;
const MAX_DISPLAYED_BYTES = 100_000;
const MAX_DISPLAYED_HEADERS = 50;
const MAX_DISPLAYED_REASONS = 5;
const MAX_HEADER_BYTES = 2_000;
const REDRAW_INTERVAL_MS = 200;

const STARTS = [
  ['newest', 'Newest'],
  ['oldest', 'Oldest'],
  ['offset', 'Offset'],
  ['time', 'Time'],
  ['tail', 'Live tail'],
];
const SCOPES = [
  ['', 'Everywhere'],
  ['inKeys', 'Keys'],
  ['inValues', 'Values'],
  ['inHeaders', 'Headers'],
];
const DECODERS = [
  ['', 'Automatic'],
  ['text', 'Text'],
  ['hex', 'Hex'],
  ['int64', '64-bit integer'],
];

/** Estimates the bytes that a record occupies. */
const sizeOf = ({ key, value, decodedKey, decodedValue, headers }) =>
  [key, value, decodedKey?.json, decodedValue?.json, ...headers.flatMap((it) => [it.key, it.value])].reduce(
    (total, part) => total + 100 + (part?.length ?? 0),
    0,
  );

/** Notifies the open list that a record was produced. */
export const produced = new EventTarget();

function buildRequest(topic, partitionCount, { from, at, partition, search, scope, isolation }) {
  const perPartition = Math.ceil(NEWEST_RECORDS / (partition ? 1 : partitionCount));
  if (['offset', 'time'].includes(from) && !/^\d+$/.test(at)) throw new Error(`enter the ${from} at which to start`);
  const start = {
    newest: { beforeEnd: Math.min(MAX_RECORDS, perPartition) },
    offset: { offset: at },
    time: { timestampMs: at },
    tail: { beforeEnd: 0, follow: true },
  }[from];
  return {
    topic,
    ...start,
    partitions: partition ? [partition] : [],
    decode: true,
    readCommitted: isolation === 'committed',
    search: search ? { text: encodeText(search), ...(scope && { [scope]: true }) } : undefined,
  };
}

/** Reads records until the stream ends or the page is full. A list of the newest records drops its oldest instead. */
async function read(result, request, signal) {
  const keepsNewest = request.beforeEnd !== undefined;
  const newestFirst = (a, b) => Number((b.timestampMs ?? 0n) - (a.timestampMs ?? 0n) || b.offset - a.offset);
  let bytes = 0;
  for await (const { records, progress, unreadable } of await open('Records/Consume', request, { signal })) {
    // A tail is ordered by arrival, because producers choose the timestamps.
    const kept = request.follow ? records.toReversed().concat(result.records) : result.records.concat(records);
    records.forEach((record) => (bytes += sizeOf(record)));
    if (keepsNewest && !request.follow) kept.sort(newestFirst);
    while (kept.length > MAX_RECORDS || (bytes > MAX_BYTES && kept.length > 1)) {
      bytes -= sizeOf(kept.pop());
      result.isFull = true;
    }
    Object.assign(result, { records: kept, progress: progress ?? result.progress });
    if (unreadable) result.unreadable = unreadable.partitions;
    if (result.isFull && !keepsNewest) break;
  }
}

function useRecords(topic, partitionCount, selection) {
  const [redraw, [run, setRun]] = [useRedraw(), useState(0)];
  const keys = [topic, JSON.stringify(selection), run];
  const result = useMemo(() => ({ records: [], isRunning: true, controller: new AbortController() }), keys);
  const restart = () => setRun((run) => run + 1);
  useEffect(() => {
    const { controller } = result;
    const timer = setInterval(redraw, REDRAW_INTERVAL_MS);
    (async () => read(result, buildRequest(topic, partitionCount, selection), controller.signal))()
      .catch((error) => Object.assign(result, controller.signal.aborted ? { isStopped: true } : { error }))
      .finally(() => {
        result.isRunning = false;
        clearInterval(timer);
        redraw();
      });
    if (selection.from === 'newest') produced.addEventListener('record', restart);
    // A tail never ends by itself, and would keep one of the browser's few connections.
    const stopIfHidden = () => document.hidden && selection.from === 'tail' && controller.abort();
    document.addEventListener('visibilitychange', stopIfHidden, { signal: controller.signal });
    return () => {
      controller.abort();
      produced.removeEventListener('record', restart);
    };
  }, [result]);
  return { ...result, restart };
}

export function Records({ name, partitions, params }) {
  const { from = 'newest', at, partition, search, scope, isolation, keys, values } = params;
  const selection = { from, at, partition, search, scope, isolation };
  const result = useRecords(name, partitions.length, selection);
  const { records, error, isRunning, controller, restart } = result;
  const decoder = (label, name) => html`
    <${Field} label=${label} options=${DECODERS} value=${params[name] ?? ''}
      onChange=${(it) => setParams({ [name]: it.target.value })} />`;
  const rows = useMemo(
    () =>
      records.map(
        (record) => html`
    <${RecordRow} key=${`${record.partition}/${record.offset}`} record=${record} keys=${keys} values=${values} />`,
      ),
    [records, keys, values],
  );
  const empty =
    from === 'tail' && isRunning
      ? html`<${Empty} title="Waiting for records">New records appear here as they are produced.<//>`
      : isRunning
        ? html`<${Loading} />`
        : !error && html`<${Empty} title="No records found">Change the selection, or produce a record.<//>`;
  return html`
    <${Card}>
      <${Selection} key=${JSON.stringify(selection)} ...${selection} partitionCount=${partitions.length}
        onSame=${restart} />
      <div class="summary">
        <p class="muted">${describeResult(result, from)}</p>
        ${decoder('Keys as', 'keys')}${decoder('Values as', 'values')}
        ${isRunning && html`<button class="small" onClick=${() => controller.abort()}>Stop</button>`}
        <button class="small" disabled=${!records.length} onClick=${() => download(name, records)}>Export</button>
      </div>
      <${Unreadable} partitions=${result.unreadable} isRunning=${isRunning} />
      <${ErrorNotice} error=${error} />
      ${
        records.length
          ? html`
        <div class="records">
          <div class="heading" aria-hidden="true"><span>Time</span><span>Partition</span><span>Offset</span>
            <span>Key</span><span>Value</span></div>
          ${rows}
        </div>`
          : empty
      }
    <//>`;
}

/** Names the partitions whose records are missing, so that a partial list does not look complete. */
function Unreadable({ partitions = [], isRunning }) {
  if (!partitions.length) return null;
  const describe = ({ partition, offset, reason, isFinal }) => html`
    <p>
      Partition ${partition}${offset !== undefined && `, from offset ${offset}`}: ${reason}.
      ${isRunning && !isFinal && ' The node keeps trying.'}
    </p>`;
  const omitted = partitions.slice(MAX_DISPLAYED_REASONS).map((it) => it.partition);
  return html`
    <${Notice} tone="warning" title="${pluralize(partitions.length, 'partition')} cannot be read">
      ${partitions.slice(0, MAX_DISPLAYED_REASONS).map(describe)}
      ${omitted.length > 0 && html`<p>The others are ${omitted.join(', ')}.</p>`}
    <//>`;
}

function describeResult({ records, progress, isRunning, isStopped, isFull }, from) {
  const keepsNewest = ['newest', 'tail'].includes(from);
  return [
    `${isFull && keepsNewest ? 'The newest ' : ''}${pluralize(records.length, 'record')}`,
    isFull && !keepsNewest && 'there are more; choose a partition or a later start',
    progress && `searched ${formatCount(progress.scannedRecords)} (${formatBytes(progress.scannedBytes)})`,
    progress?.isLimitReached &&
      html`<b class="warning">the search reached its limit; start later or choose a partition</b>`,
    isRunning && (from === 'tail' ? 'following' : 'reading'),
    isStopped && 'stopped; press Show to start again',
  ]
    .filter(Boolean)
    .flatMap((part) => [' · ', part])
    .slice(1);
}

function Selection({ partitionCount, onSame, ...initial }) {
  const [from, setFrom] = useState(initial.from);
  const start = from === initial.from ? initial.at : undefined;
  const apply = ({ offset, time, ...values }) => {
    // A search among only the newest records would miss most of the topic.
    const from = values.search && values.from === 'newest' ? 'oldest' : values.from;
    const changed = { ...values, from, at: offset ?? (time && String(new Date(time).getTime())) };
    if (Object.keys(initial).every((name) => (initial[name] ?? '') === (changed[name] ?? ''))) onSame();
    else setParams(changed);
  };
  const time = formatDateTime(start ?? Date.now() - 600_000).slice(0, 19);
  return html`
    <form class="toolbar" onSubmit=${withValues(apply)}>
      <${Field} label="Start at" name="from" options=${STARTS} value=${from}
        onChange=${(event) => setFrom(event.target.value)} />
      ${
        from === 'offset' &&
        html`
        <${Field} label="Offset" name="offset" inputmode="numeric" pattern="[0-9]+" required defaultValue=${start} />`
      }
      ${
        from === 'time' &&
        html`
        <${Field} label="Time" name="time" type="datetime-local" step="1" required defaultValue=${time} />`
      }
      <${Field} label="Partition" name="partition" type="number" min="0" max=${partitionCount - 1} placeholder="All"
        defaultValue=${initial.partition} />
      <${Field} label="Transactions" name="isolation" options=${[
        ['', 'All records'],
        ['committed', 'Committed only'],
      ]}
        defaultValue=${initial.isolation} />
      <${Field} label="Search for" name="search" type="search" placeholder="Exact text, also in decoded JSON"
        defaultValue=${initial.search} />
      <${Field} label="Search in" name="scope" options=${SCOPES} defaultValue=${initial.scope} />
      <button class="primary">Show</button>
    </form>`;
}

/** Returns `{kind, text}`, where the kind is "null", "text" or "hex". `decoded` is the node's conversion to JSON. */
function interpret(bytes, decoded, decoder, maxBytes) {
  if (!bytes) return { kind: 'null', text: 'null' };
  if (decoded && !decoder) return { kind: 'text', text: decoded.json.slice(0, maxBytes) };
  if (decoder === 'int64' && bytes.length === 8)
    return { kind: 'text', text: String(new DataView(bytes.buffer).getBigInt64(0)) };
  const text = decoder === 'text' ? new TextDecoder().decode(bytes) : !decoder ? decodeUtf8(bytes) : undefined;
  const isBinary = text === undefined || (!decoder && /[\0-\b\x0e-\x1f]/.test(text));
  return isBinary
    ? { kind: 'hex', text: toHex(bytes.subarray(0, maxBytes)) }
    : { kind: 'text', text: text.slice(0, maxBytes) };
}

function RecordRow({ record, keys, values }) {
  const [isOpen, setOpen] = useState(false);
  const preview = (bytes, decoded, decoder) => {
    const { kind, text } = interpret(bytes, decoded, decoder, MAX_PREVIEW_BYTES);
    return html`<code class=${kind}>${text}</code>`;
  };
  const summary = useMemo(
    () => html`
    <summary>
      <time>${formatDateTime(record.timestampMs)}</time><span>${record.partition}</span><span>${String(record.offset)}
        </span>
      ${preview(record.key, record.decodedKey, keys)}${preview(record.value, record.decodedValue, values)}
    </summary>`,
    [record, keys, values],
  );
  const content = useMemo(
    () =>
      isOpen &&
      html`
    <div class="content">
      <${Payload} title="Key" bytes=${record.key} decoded=${record.decodedKey} decoder=${keys} />
      <${Payload} title="Value" bytes=${record.value} decoded=${record.decodedValue} decoder=${values} />
      ${record.headers.slice(0, MAX_DISPLAYED_HEADERS).map(
        ({ key, value }) => html`
        <${Payload} title="Header ${key.slice(0, MAX_PREVIEW_BYTES)}" bytes=${value} maxBytes=${MAX_HEADER_BYTES} />`,
      )}
      ${
        record.headers.length > MAX_DISPLAYED_HEADERS &&
        html`
        <p>Export to see all ${formatCount(record.headers.length)} headers.</p>`
      }
    </div>`,
    [summary, isOpen],
  );
  return html`<details onToggle=${(event) => setOpen(event.target.open)}>${summary}${content}</details>`;
}

function Payload({ title, bytes, decoded, decoder, maxBytes = MAX_DISPLAYED_BYTES }) {
  const { kind, text } = interpret(bytes, decoded, decoder, maxBytes);
  const isShortened = (decoded && !decoder ? decoded.json : bytes)?.length > maxBytes;
  const tokens = kind === 'text' && !decoder && tokenizeJson(text);
  const content =
    kind === 'hex'
      ? hexDump(bytes.subarray(0, maxBytes))
      : tokens
        ? tokens.map(([kind, text]) => html`<span class=${kind}>${text}</span>`)
        : text;
  return html`
    <div class="row">
      <b>${title}</b>
      ${bytes && html`<span class="muted">${formatBytes(bytes.length)}</span>`}
      ${(tokens || kind === 'hex') && html`<${Badge}>${tokens ? 'JSON' : 'Binary'}<//>`}
      ${decoded && html`<a href=${linkTo(['schemas'], { id: decoded.schemaId })}>Schema ${decoded.schemaId}</a>`}
      ${isShortened && html`<${Badge} tone="warning">Shortened; export to see all<//>`}
    </div>
    <pre class=${kind} tabindex="0">${content}</pre>`;
}

/** Saves records as JSON lines, in the format of `dohle topic consume -o json`. */
function download(topic, records) {
  const field = (name, bytes) => {
    const text = bytes && decodeUtf8(bytes);
    return bytes && (text === undefined ? { [`${name}_base64`]: toBase64(bytes) } : { [name]: text });
  };
  const json = (name, it) => (it ? `,"decoded_${name}":{"schema_id":${it.schemaId},"json":${it.json}}` : '');
  const lines = records.map(({ partition, offset, timestampMs, key, value, decodedKey, decodedValue, headers }) => {
    const list = headers.length ? headers.map((it) => ({ key: it.key, ...field('value', it.value) })) : undefined;
    const rest = JSON.stringify({ partition, ...field('key', key), ...field('value', value), headers: list });
    const decoded = json('key', decodedKey) + json('value', decodedValue);
    // JSON.stringify cannot write BigInts.
    return `{"offset":${offset},"timestamp_ms":${timestampMs ?? null},${rest.slice(1, -1)}${decoded}}\n`;
  });
  const href = URL.createObjectURL(new Blob(lines, { type: 'application/jsonl' }));
  Object.assign(document.createElement('a'), { href, download: `${topic}.jsonl` }).click();
  URL.revokeObjectURL(href);
}
