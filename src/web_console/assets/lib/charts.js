// Small charts of the cluster's traffic. The brokers keep a sample for every ten seconds of the last hour. While the
// charts are visible, the browser adds one for every second.

import { call } from './api.js';
import { formatBytes, formatCount, formatDuration, formatRate } from './format.js';
import { setParams, useQuery, useRoute } from './hooks.js';
import { html } from './ui.js';

const SAMPLE_INTERVAL_MS = 1_000;
/** The interval of the same samples in src/server/kafka/traffic_history.rs. */
const HISTORY_INTERVAL_MS = 10_000;
/** After a longer pause, such as that of a hidden tab, the brokers' samples fill the gap. */
const MAX_POLL_GAP_MS = 5_000;
/** A longer interval between two points is drawn as a gap. */
const MAX_POINT_GAP_MS = 25_000;
/** How long the browser keeps its own samples. It reloads those of the brokers before these expire. */
const [LIVE_SPAN_MS, HISTORY_RELOAD_MS] = [300_000, 240_000];
const [MIN_SPAN_MS, MAX_SPAN_MS] = [20_000, 3_600_000];
const [WIDTH, HEIGHT] = [300, 60];

/** Returns the upper bound of the bucket that holds the 99th percentile. */
function toLatency(counts, bounds) {
  let rank = 0.99 * counts.reduce((a, b) => a + b, 0);
  const bucket = rank > 0 ? counts.findIndex((count) => (rank -= count) <= 0) : -1;
  const latencyMs = bucket < 0 ? undefined : 1_000 * (bounds[bucket] ?? bounds.at(-1));
  return { latencyMs, isLatencyAboveBounds: bucket === bounds.length };
}

/**
 * Adds up the brokers' histories, and returns the points oldest first. Each broker takes its samples at other moments,
 * so a point uses the sample of each broker that covers its time.
 */
export function mergeHistories({ brokers, latencyBoundsSeconds: bounds, time }) {
  // Points start where all brokers have a sample. A newer one would show a dip that did not happen.
  const newestMs = Math.max(0, ...brokers.map(({ history }) => Number(history.at(-1)?.ageMs ?? 0)));
  const toIndex = (ageMs) => Math.ceil((Math.min(Number(ageMs), MAX_SPAN_MS) - newestMs) / HISTORY_INTERVAL_MS);
  const covering = [];
  for (const sample of brokers.flatMap((broker) => broker.history)) {
    const end = toIndex(sample.ageMs + sample.durationMs);
    for (let index = Math.max(0, toIndex(sample.ageMs)); index < end; index++) (covering[index] ??= []).push(sample);
  }
  const points = covering.flatMap((samples, index) => {
    const total = (value) => samples.reduce((total, sample) => total + Number(value(sample) ?? 0), 0);
    const counts = Array.from({ length: bounds.length + 1 }, (_, bucket) =>
      total((it) => it.produceLatencyCounts[bucket]),
    );
    return {
      time: time - newestMs - index * HISTORY_INTERVAL_MS,
      records: total((it) => (Number(it.recordsIn) * 1_000) / Number(it.durationMs)),
      underReplicated: total((it) => it.underReplicatedPartitions),
      latencyMs: toLatency(counts, bounds).latencyMs,
    };
  });
  return points.reverse();
}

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
  const latency = toLatency(counts, after.latencyBoundsSeconds);
  return { records: rate('recordsIn'), bytesIn: rate('bytesIn'), bytesOut: rate('bytesOut'), ...latency };
}

/**
 * Polls the brokers' counters and disks, if `isAllowed`. The data also has the points of the charts.
 * `readUnderReplicated` returns the current number of under-replicated partitions.
 */
export function useTraffic(isAllowed, readUnderReplicated) {
  const load = async (signal, previous) => {
    if (!isAllowed) return undefined;
    const isContinuous = Date.now() - previous?.time < MAX_POLL_GAP_MS;
    // A broker that was slow to respond would otherwise be missing from the history until the next reload.
    const hasBrokerReturned = previous?.brokers.some((it) => previous.history.missingBrokers.includes(it.nodeId));
    const includeHistory =
      !isContinuous || hasBrokerReturned || previous.time - previous.history.time > HISTORY_RELOAD_MS;
    const traffic = { ...(await call('Cluster/DescribeTraffic', { includeHistory }, { signal })), time: Date.now() };

    const { time, missingBrokers } = traffic;
    const history = includeHistory ? { time, missingBrokers, points: mergeHistories(traffic) } : previous.history;
    const recent = isContinuous ? previous.recent.filter((point) => point.time > time - LIVE_SPAN_MS) : [];
    recent.push({ ...(isContinuous && toSample(previous, traffic)), underReplicated: readUnderReplicated(), time });
    const points = [...history.points.filter((point) => point.time < recent[0].time), ...recent];
    return { ...traffic, history, recent, points };
  };
  return useQuery(load, [isAllowed], { intervalMs: SAMPLE_INTERVAL_MS });
}

/** `query` is the result of `useTraffic`. */
export function TrafficCharts({ query: { data, error }, readUnderReplicated }) {
  const isShort = useRoute().params.charts === '5m';
  const samples = data?.points.filter((point) => point.time > data.time - (isShort ? LIVE_SPAN_MS : MAX_SPAN_MS)) ?? [];
  const now = (!error && samples.at(-1)) || {};
  const missing = data?.missingBrokers.length > 0 && `Without node ${data.missingBrokers.join(', ')}`;
  const bytes = now.bytesIn !== undefined && `${formatBytes(now.bytesIn)}/s in · ${formatBytes(now.bytesOut)}/s out`;
  const latency = `${now.latencyMs ? (now.isLatencyAboveBounds ? '> ' : '≤ ') : ''}${formatDuration(now.latencyMs)}`;
  const period = (label, charts, isPressed) =>
    html`<button class="small plain" aria-pressed=${isPressed}
      onClick=${() => setParams({ charts })}>${label}</button>`;
  return html`
    <div class="charts">
      <${Chart} samples=${samples} title="Records per second" field="records" format=${formatRate}
        value=${formatRate(now.records)} note=${missing || bytes} />
      <${Chart} samples=${samples} title="Produce latency" field="latencyMs" format=${formatDuration} value=${latency}
        note=${now.records === 0 && !now.latencyMs ? 'No requests' : '99th percentile'} />
      <${Chart} samples=${samples} title="Under-replicated partitions" field="underReplicated" format=${formatCount}
        tone="warning" value=${formatCount(data && !error ? readUnderReplicated() : undefined)} />
    </div>
    <div class="row periods" role="group" aria-label="Period of the charts">
      ${period('5 minutes', '5m', isShort)}${period('1 hour', '', !isShort)}
    </div>`;
}

function Chart({ samples, title, field, format, value, note, tone = '' }) {
  const points = samples.filter((sample) => sample[field] !== undefined);
  const end = samples.at(-1)?.time ?? 0;
  const span = Math.max(MIN_SPAN_MS, end - (points[0]?.time ?? end));
  const peak = Math.max(0, ...points.map((point) => point[field]));
  const x = (point) => (WIDTH * (1 - (end - point.time) / span)).toFixed(1);
  const y = (point) => (HEIGHT - 1 - (0.85 * HEIGHT * point[field]) / (peak || 1)).toFixed(1);
  const runs = [];
  points.forEach((point, index) => {
    if (!(point.time - points[index - 1]?.time < MAX_POINT_GAP_MS)) runs.push([]);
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
