// Small charts of the cluster's traffic. The browser keeps the samples, so the nodes do no work between visits.

import { call } from './api.js';
import { formatBytes, formatCount, formatDuration, formatRate } from './format.js';
import { useQuery } from './hooks.js';
import { html } from './ui.js';

const SAMPLE_INTERVAL_MS = 1_000;
/** A longer interval between two samples is drawn as a gap. */
const MAX_SAMPLE_GAP_MS = 5_000;
const [MIN_SPAN_MS, MAX_SPAN_MS] = [20_000, 300_000];
const [WIDTH, HEIGHT] = [300, 60];

let samples = [];

/** Converts two readings of the brokers' counters into rates and a latency percentile. */
function toSample(before, after) {
  const pairs = after.brokers.flatMap((broker) => {
    const old = before.brokers.find((it) => it.nodeId === broker.nodeId && it.brokerEpoch === broker.brokerEpoch);
    // A counter falls when the broker removes a replica.
    return ['uptimeMs', 'recordsIn', 'bytesIn', 'bytesOut'].every((name) => broker[name] >= old?.[name])
      ? [[old, broker]]
      : [];
  });
  if (!pairs.length) return {};
  const total = (value) => pairs.reduce((total, [old, now]) => total + value(old, now), 0);
  const rate = (name) =>
    total((old, now) => (Number(now[name] - old[name]) * 1_000) / Number(now.uptimeMs - old.uptimeMs));
  const counts = pairs[0][1].produceLatencyCounts.map((_, bucket) =>
    total((old, now) => Number(now.produceLatencyCounts[bucket] - old.produceLatencyCounts[bucket])),
  );
  let rank = 0.99 * counts.reduce((a, b) => a + b, 0);
  const bucket = rank > 0 ? counts.findIndex((count) => (rank -= count) <= 0) : -1;
  const bounds = after.latencyBoundsSeconds;
  const latencyMs = bucket < 0 ? undefined : 1_000 * (bounds[bucket] ?? bounds.at(-1));
  return {
    records: rate('recordsIn'),
    bytesIn: rate('bytesIn'),
    bytesOut: rate('bytesOut'),
    latencyMs,
    isLatencyAboveBounds: bucket === bounds.length,
  };
}

/** `readUnderReplicated` returns the current number of under-replicated partitions. */
export function TrafficCharts({ readUnderReplicated }) {
  const { data, error } = useQuery(
    async (signal, previous) => {
      const traffic = { ...(await call('Cluster/DescribeTraffic', {}, { signal })), time: Date.now() };
      const rates = traffic.time - previous?.time < MAX_SAMPLE_GAP_MS ? toSample(previous, traffic) : {};
      samples = samples.filter((sample) => sample.time > traffic.time - MAX_SPAN_MS);
      samples.push({ ...rates, underReplicated: readUnderReplicated(), time: traffic.time });
      return traffic;
    },
    [],
    { intervalMs: SAMPLE_INTERVAL_MS },
  );
  const now = (data && !error && samples.at(-1)) || {};
  const missing = data?.missingBrokers.length > 0 && `Without node ${data.missingBrokers.join(', ')}`;
  const bytes = now.bytesIn !== undefined && `${formatBytes(now.bytesIn)}/s in · ${formatBytes(now.bytesOut)}/s out`;
  const latency = `${now.latencyMs ? (now.isLatencyAboveBounds ? '> ' : '≤ ') : ''}${formatDuration(now.latencyMs)}`;
  return html`
    <div class="charts">
      <${Chart} title="Records per second" field="records" format=${formatRate} value=${formatRate(now.records)}
        note=${missing || bytes} />
      <${Chart} title="Produce latency" field="latencyMs" format=${formatDuration} value=${latency}
        note=${now.records === 0 && !now.latencyMs ? 'No requests' : '99th percentile'} />
      <${Chart} title="Under-replicated partitions" field="underReplicated" format=${formatCount} tone="warning"
        value=${formatCount(data && !error ? readUnderReplicated() : undefined)} />
    </div>`;
}

function Chart({ title, field, format, value, note, tone = '' }) {
  const points = samples.filter((sample) => sample[field] !== undefined);
  const end = samples.at(-1)?.time ?? 0;
  const span = Math.max(MIN_SPAN_MS, end - (points[0]?.time ?? end));
  const peak = Math.max(0, ...points.map((point) => point[field]));
  const x = (point) => (WIDTH * (1 - (end - point.time) / span)).toFixed(1);
  const y = (point) => (HEIGHT - 1 - (0.85 * HEIGHT * point[field]) / (peak || 1)).toFixed(1);
  const runs = [];
  points.forEach((point, index) => {
    if (!(point.time - points[index - 1]?.time < MAX_SAMPLE_GAP_MS)) runs.push([]);
    runs.at(-1).push(point);
  });
  const line = (run) => `M${run.map((point) => `${x(point)} ${y(point)}`).join('L')}`;
  return html`
    <figure class="card chart ${tone}">
      <figcaption>${title}</figcaption>
      <div class="row spread"><strong>${value}</strong><span class="muted">${note}</span></div>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
        <path class="area" d=${runs.map((run) => `${line(run)}V${HEIGHT}H${x(run[0])}z`).join('')} />
        <path class="line" d=${runs.map(line).join('')} />
      </svg>
      <div class="row spread muted axis">
        <span>Last ${formatDuration(span)}</span><span>${points.length > 0 && `Peak ${format(peak)}`}</span>
      </div>
    </figure>`;
}
