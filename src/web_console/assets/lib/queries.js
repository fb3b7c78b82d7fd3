// The polled queries that several pages share.

import { list } from './api.js';
import { sum } from './format.js';
import { useQuery } from './hooks.js';

const LOGS_INTERVAL_MS = 2_000;
const GROUPS_INTERVAL_MS = 5_000;

/**
 * Polls the sizes and offsets of one topic, or of all. The data's `topics` maps each name to `{bytes, records, rate,
 * logs}`, and a tiered topic also has `remoteBytes` and `pendingBytes`. The totals are undefined unless every
 * partition's leader has responded.
 */
export function useLogs(topic) {
  return useQuery(
    async (signal, previous) => {
      const replies = await list('Logs/Describe', { topic, includeInternal: true }, { signal });
      const time = performance.now();
      const topics = new Map(
        replies.map(({ name, topicId, partitionCount, logs }) => {
          const before = previous?.topics.get(name)?.logs;
          for (const log of logs) {
            const old = before?.get(log.partition);
            const isComparable = old?.leaderEpoch === log.leaderEpoch && old.recordsIn <= log.recordsIn;
            if (isComparable) log.rate = (Number(log.recordsIn - old.recordsIn) * 1_000) / (time - previous.time);
          }
          const totals = logs.length === partitionCount && {
            bytes: sum(logs.map((log) => log.sizeBytes)),
            remoteBytes: logs[0]?.remote && sum(logs.map((log) => log.remote?.sizeBytes)),
            pendingBytes: logs[0]?.remote && sum(logs.map((log) => log.remote?.pendingBytes)),
            records: sum(logs.map((log) => log.endOffset - log.startOffset)),
            rate: logs.every((log) => log.rate !== undefined)
              ? logs.reduce((total, log) => total + log.rate, 0)
              : undefined,
          };
          return [name, { ...totals, topicId, logs: new Map(logs.map((log) => [log.partition, log])) }];
        }),
      );
      return { time, topics };
    },
    [topic],
    { intervalMs: LOGS_INTERVAL_MS },
  );
}

/** Polls the consumer groups. A value in a group's `topicLags` is undefined while a leader is unavailable. */
export function useGroups() {
  return useQuery(
    async (signal) => {
      const groups = await list('Groups/List', {}, { signal });
      groups.forEach(({ topicLags }) => topicLags.forEach((lag, topic) => lag < 0 && topicLags.set(topic, undefined)));
      return groups;
    },
    [],
    { intervalMs: GROUPS_INTERVAL_MS },
  );
}
