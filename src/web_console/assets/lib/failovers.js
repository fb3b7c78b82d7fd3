// Finds the failovers in the metadata history, and shows the phases of each.
//
// The controller measures detection and election. Recovery lasts until every partition that lost an in-sync replica has
// as many as before, so it includes the time for which the node stays down.

import { open } from './api.js';
import { formatDuration, formatTime, pluralize } from './format.js';
import { linkTo } from './hooks.js';
import { Empty, html } from './ui.js';

const SEARCHED_MS = 3_600_000;
const MAX_FAILOVERS = 5;
const MAX_ENTRIES = 6;
/** A node that is fenced this soon after it lost the controller role has failed only once. */
const SAME_FAILURE_MS = 30_000;

/** Reads the history after the part that `previous` covers. Returns the latest failovers and entries, newest first. */
export async function loadActivity(signal, previous = { failovers: [], entries: [] }) {
  const activity = structuredClone(previous);
  const start = activity.index ? { firstIndex: activity.index + 1n } : { sinceMs: Date.now() - SEARCHED_MS };
  for await (const { range, entry } of await open('Metadata/Log', { ...start, expand: true }, { signal })) {
    if (range) activity.isIncomplete = !range.isComplete;
    if (!entry) continue;
    entry.changes.forEach((change) => addChange(activity.failovers, entry, change));
    activity.index = entry.lastIndex;
    const isOnlyIsrs = entry.changes.every((change) => change.isrChanged);
    if (!entry.isContinuation && !isOnlyIsrs) activity.entries.unshift({ ...entry, changes: [] });
    activity.entries.splice(MAX_ENTRIES);
    activity.failovers.splice(MAX_FAILOVERS);
  }
  return activity;
}

function addChange(failovers, entry, { controllerChanged, nodeChanged, leaderChanged, isrChanged, topicChanged }) {
  const [time, { reason, detectionMs, electionMs } = {}] = [Number(entry.timestampMs), entry.origin];
  const start = (nodeId, details) => {
    failovers.unshift({ nodeId, time, detectionMs, electionMs, movedLeaders: 0, shrunk: new Map(), ...details });
  };
  if (controllerChanged?.before !== undefined && controllerChanged.before !== controllerChanged.after) {
    start(controllerChanged.before, { newController: controllerChanged.after });
  } else if (nodeChanged?.before === 'active' && nodeChanged.after !== 'active') {
    const isSameFailure = (it) => it.nodeId === nodeChanged.nodeId && !it.index && time - it.time < SAME_FAILURE_MS;
    const details = { reason, index: entry.index, fencedAt: time, isPlanned: nodeChanged.after === 'shutting_down' };
    const earlier = failovers.find(isSameFailure);
    if (!earlier) return start(nodeChanged.nodeId, details);
    // The partitions' leaders are elected only after the new controller has fenced the old one.
    Object.assign(earlier, details);
    if (earlier.electionMs !== undefined) earlier.electionMs += time - earlier.time;
  }
  for (const failover of failovers) {
    const { shrunk, nodeId } = failover;
    const hadShrunk = shrunk.size > 0;
    if (leaderChanged?.before === nodeId && leaderChanged.after !== undefined && failover.index === entry.index) {
      failover.movedLeaders += Number(leaderChanged.after !== nodeId);
    } else if (isrChanged) {
      const { topic, partition, before, after } = isrChanged;
      const name = `${topic}/${partition}`;
      if (failover.index === entry.index && before.includes(nodeId) && !after.includes(nodeId))
        shrunk.set(name, before.length);
      else if (after.includes(nodeId) || after.length >= shrunk.get(name)) shrunk.delete(name);
    } else if (topicChanged?.change === 'deleted') {
      [...shrunk.keys()]
        .filter((name) => name.startsWith(`${topicChanged.topic}/`))
        .forEach((name) => shrunk.delete(name));
    }
    if (hadShrunk && !shrunk.size) failover.recoveryMs = time - failover.fencedAt;
  }
}

/** The commit times that all controllers so far have reported, in microseconds by log index. */
const commitMicros = new Map();

export function Failovers({ failovers, quorum }) {
  quorum?.electionMicros.forEach((micros, index) => commitMicros.set(index, micros));
  if (!failovers.length) {
    return html`<${Empty} title="No failovers in the last hour">When a node fails, its timeline appears here.<//>`;
  }
  return html`<ol class="failovers">${failovers.map((failover) => html`<${Failover} ...${failover} />`)}</ol>`;
}

function Failover({ nodeId, time, index, reason, isPlanned, newController, movedLeaders, shrunk, ...times }) {
  const title = !index
    ? `Node ${nodeId} lost the controller role`
    : `Node ${nodeId} ${isPlanned ? 'shut down' : 'failed'}`;
  const commitMs = commitMicros.has(index) ? Number(commitMicros.get(index)) / 1_000 : undefined;
  // The time of a controller's election lacks only the last commit if that was not reported.
  const electionMs = newController === undefined ? commitMs : times.electionMs && times.electionMs + (commitMs ?? 0);
  const details = [
    reason,
    newController !== undefined && `node ${newController} became the controller`,
    movedLeaders > 0 && `${pluralize(movedLeaders, 'leader')} moved`,
  ];
  // The widths grow with the logarithm of the durations, because these range from milliseconds to hours.
  const phase = (name, ms, text = ms === undefined ? 'not recorded' : formatDuration(ms)) => html`
    <div class=${ms === undefined ? 'unknown' : name.toLowerCase()} style=${{ flexGrow: Math.log2(2 + (ms ?? 0)) }}>
      <span>${name}</span><b>${text}</b>
    </div>`;
  return html`
    <li>
      <div class="row spread">
        <h3>${title}</h3>
        <a href=${linkTo(['history'], { node: nodeId, at: times.fencedAt ?? time })}>${formatTime(time)}</a>
      </div>
      <p class="muted">${details.filter(Boolean).join(' · ')}</p>
      <div class="phases">
        ${!isPlanned && phase('Detection', times.detectionMs, times.detectionMs ? `≤ ${formatDuration(times.detectionMs)}` : undefined)}
        ${phase('Election', electionMs)}
        ${shrunk.size > 0 && phase('Recovering', Math.max(0, Date.now() - time), `${pluralize(shrunk.size, 'partition')} left`)}
        ${!shrunk.size && times.recoveryMs !== undefined && phase('Recovery', times.recoveryMs)}
      </div>
    </li>`;
}
