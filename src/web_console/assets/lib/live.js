// The live state of the cluster: a snapshot of the nodes and partitions, plus the changes that the node streams.
//
// The stream is opened before the snapshot is read, so no change is missed. Epochs tell whether the snapshot already
// includes a change. A poll detects a frozen node and a lost quorum, which the stream alone cannot reveal.

import { Code, call, credentials, list, open, sleep } from './api.js';

const POLL_MS = 2_000;
const RETRY_MS = 500;
const POLL_TIMEOUT_MS = 4_000;
/** A user without Describe on the cluster is not sent changes of ACLs, so the visible topics are listed again. */
const RESTRICTED_RELOAD_MS = 30_000;
/** Above this many changed topics, one listing of all partitions is faster than one for each topic. */
const MAX_TOPIC_RELOADS = 3;

export const live = {
  /** One of "connecting", "live", "no-quorum", "lost" and "login". */
  connection: 'connecting',
  error: undefined,
  /** The last time at which the state was known to be current. */
  confirmedAt: undefined,
  identity: undefined,
  /** The reply of Cluster/Status. It is undefined if the user may not describe the cluster. */
  status: undefined,
  nodes: [],
  controllerId: undefined,
  /** Each topic's partitions, by topic name and then by index. It is undefined until it has been loaded. */
  topics: undefined,
  /** The number of changes that have arrived. Views depend on it to reload their own data. */
  changeCount: 0,
  /** The state of the lab's nodes and load, if `dohle lab` serves this page. */
  lab: undefined,
};

const listeners = new Set();
let session;
let isLab = false;
/** Whether a node has changed since the last poll, so that the findings probably have too. */
let hasNodeChanged = false;
/** `_schemas` is internal only while the built-in schema registry is enabled. */
const internalTopics = new Set(['__consumer_offsets', '__share_group_state', '__transaction_state']);

export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Changes the live state, and renders the components that use it again. */
export function update(changes) {
  Object.assign(live, changes);
  listeners.forEach((listener) => listener());
}

/** Starts following the cluster. A hidden tab stops, to save the node's CPU and the browser's few connections. */
export async function connect() {
  session?.abort();
  if (document.hidden) return;
  const { signal } = (session = new AbortController());
  if (live.connection === 'live') update({ connection: 'connecting' });
  for (let failures = 0; !signal.aborted;) {
    const [attempt, startedAt] = [new AbortController(), Date.now()];
    const error = await follow(AbortSignal.any([signal, attempt.signal])).catch((error) => error);
    attempt.abort();
    if (signal.aborted) return;
    if (error.code === Code.unauthenticated) return requireLogin(credentials.get() ? error : undefined);
    failures = live.confirmedAt >= startedAt && Date.now() - startedAt > RETRY_MS ? 0 : failures + 1;
    // The first retry is immediate, because a proxy such as the lab may have switched to another node.
    update(failures > 0 ? { connection: 'lost', error } : { connection: 'connecting' });
    refreshLab();
    if (failures > 0) await sleep(RETRY_MS);
  }
}

export function requireLogin(error) {
  session?.abort();
  credentials.clear();
  update({ connection: 'login', error, topics: undefined });
  // A reload removes everything that the previous user has loaded.
  if (live.identity) location.reload();
}

async function follow(signal) {
  const onHeaders = (headers) => (isLab = headers.has('dohle-lab'));
  const [identity, changes] = await Promise.all([
    call('Cluster/DescribeCapabilities', {}, { signal, onHeaders, timeoutMs: POLL_TIMEOUT_MS }),
    open('Metadata/Log', { follow: true, onlyNew: true, expand: true }, { signal, onHeaders }),
  ]);
  const [status, topics] = await Promise.all([fetchStatus(signal), fetchPartitions(undefined, signal)]);
  update({ ...status, identity, topics, error: undefined, changeCount: live.changeCount + 1 });
  await Promise.race([applyChanges(changes, signal), poll(signal)]);
  throw new Error('the node ended the stream of changes');
}

async function poll(signal) {
  for (let loadedAt = Date.now(); ;) {
    refreshLab();
    const dueAt = performance.now() + POLL_MS;
    do await sleep(RETRY_MS, signal);
    while (live.connection === 'live' && !hasNodeChanged && performance.now() < dueAt);
    hasNodeChanged = false;
    const changeCount = live.changeCount;
    const { nodes, controllerId, ...status } = await fetchStatus(signal, !live.status);
    // A change that arrived during the call may be newer than the reply.
    update(changeCount === live.changeCount ? { ...status, nodes, controllerId } : status);
    if (!live.status && Date.now() - loadedAt > RESTRICTED_RELOAD_MS) {
      const topics = await fetchPartitions(undefined, signal);
      if (changeCount === live.changeCount) update({ topics });
      loadedAt = Date.now();
    }
  }
}

async function fetchStatus(signal, isRestricted = false) {
  let isStale;
  const options = { signal, timeoutMs: POLL_TIMEOUT_MS, onHeaders: (it) => (isStale = it.has('dohle-stale')) };
  const status = isRestricted
    ? undefined
    : await call('Cluster/Status', {}, options).catch(ignore(Code.permissionDenied));
  const { nodes } = status ?? (await call('Nodes/List', {}, options));
  const freshness =
    isStale || (status && !status.controller)
      ? { connection: 'no-quorum' }
      : { connection: 'live', confirmedAt: Date.now() };
  return { status, nodes, controllerId: status?.controller?.nodeId, ...freshness };
}

/** Returns a handler that turns errors with one of these codes into undefined. */
function ignore(...codes) {
  return (error) => (codes.includes(error.code) ? undefined : Promise.reject(error));
}

function groupByTopic(partitions) {
  const topics = new Map();
  for (const partition of partitions) {
    if (!topics.has(partition.topic)) topics.set(partition.topic, []);
    topics.get(partition.topic)[partition.partition] = partition;
  }
  return topics;
}

async function fetchPartitions(topic, signal) {
  const topics = groupByTopic(await list('Partitions/List', { topic }, { signal }));
  if (topics.has('_schemas')) {
    const found = await call('Topics/Describe', { name: '_schemas' }, { signal }).catch(ignore(Code.notFound));
    if (found?.summary.isInternal) internalTopics.add('_schemas');
    else internalTopics.delete('_schemas');
  }
  return topics;
}

async function applyChanges(replies, signal) {
  for await (const { entry } of replies) {
    if (!entry) continue;
    entry.changes.forEach(applyChange);
    update({ changeCount: live.changeCount + 1 });
    const names = new Set(entry.changes.map((change) => change.topicChanged?.topic).filter(Boolean));
    if (names.size > MAX_TOPIC_RELOADS || entry.changes.some((change) => change.aclChanged)) {
      update({ topics: await fetchPartitions(undefined, signal), changeCount: live.changeCount + 1 });
      continue;
    }
    for (const name of names) {
      const found = await fetchPartitions(name, signal).catch(ignore(Code.notFound, Code.permissionDenied));
      if (found) live.topics.set(name, found.get(name));
      else live.topics.delete(name);
      update({ changeCount: live.changeCount + 1 });
    }
  }
}

function applyChange({ leaderChanged, isrChanged, replicasChanged, nodeChanged, controllerChanged, propertyChanged }) {
  const change = leaderChanged ?? isrChanged ?? replicasChanged ?? nodeChanged ?? propertyChanged;
  const partition = live.topics.get(change?.topic)?.[change.partition];
  const node = live.nodes.find((node) => node.nodeId === change?.nodeId);
  if (partition && leaderChanged?.leaderEpoch > partition.leaderEpoch) {
    const movedAt = change.after === partition.leader ? partition.movedAt : Date.now();
    Object.assign(partition, { leader: change.after, leaderEpoch: change.leaderEpoch, movedAt });
  } else if (partition && isrChanged?.partitionEpoch > partition.partitionEpoch) {
    Object.assign(partition, { isr: change.after, elr: change.elr, partitionEpoch: change.partitionEpoch });
  } else if (partition && replicasChanged) {
    Object.assign(partition, { replicas: change.after, adding: change.adding, removing: change.removing });
  } else if (node && nodeChanged) {
    node.state = change.after;
    hasNodeChanged = true;
  } else if (node && propertyChanged?.name === 'draining') {
    node.draining = change.after === 'true';
  } else if (controllerChanged) {
    live.controllerId = controllerChanged.after;
  }
}

async function refreshLab() {
  if (!isLab) return;
  const lab = await fetch('lab/state', { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) })
    .then((response) => response.json())
    .catch(() => undefined);
  update({ lab });
}

/** Injects or ends a fault in the lab, and returns the lab's message. */
export async function runLabAction(action, nodeId) {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' } };
  const response = await fetch('lab/action', { ...request, body: JSON.stringify({ action, node_id: nodeId }) });
  const { message } = await response.json();
  await refreshLab();
  if (!response.ok) throw new Error(message);
  return message;
}

export const isInternal = (topic) => internalTopics.has(topic);

/** Returns all partitions of `topics`, sorted by topic name and index. */
export function allPartitions(topics) {
  return [...topics.keys()].sort().flatMap((name) => topics.get(name));
}

/** A replica that is being added is not expected to be in sync. */
function isUnderReplicated({ isr, replicas, adding }) {
  return replicas.some((id) => !isr.includes(id) && !adding.includes(id));
}

/** Counts by the same rules as `dohle status`, so a partition can be both offline and under-replicated. */
export function countUnhealthy(partitions) {
  return {
    offline: partitions.filter((partition) => partition.leader === undefined).length,
    underReplicated: partitions.filter(isUnderReplicated).length,
  };
}
