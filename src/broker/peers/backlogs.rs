//! Lets a coordinator query partition leaders for the records that groups have not read (`admin/group_lag/`).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};

use super::Peers;
use super::connections::parse_topic_id;
use crate::base::ids::{NodeId, Offset, PartitionIndex};
use crate::grpc::peer::{Backlog, BacklogQuery, BacklogsReply, BacklogsRequest, Blocker, RecordSearch};
use crate::partition::{LogBounds, NextRecord, Partition, PartitionError};

/// How long a coordinator waits for a leader. Prometheus abandons a scrape after 10 s by default.
const BACKLOGS_TIMEOUT: Duration = Duration::from_secs(1);

/// The reads of one request, and the time after which it waits for none. The next request continues each search where
/// it has stopped, so neither a long log nor a slow disk delays the offsets of the other partitions.
const MAX_READS: usize = 2_000;
const MAX_READ_TIME: Duration = Duration::from_millis(300);

/// The reads of one search, so that a long run of aborted records leaves reads for the other searches.
const MAX_READS_PER_SEARCH: usize = 32;

/// The reading that a request may still do.
struct ReadBudget {
    reads: usize,
    deadline: Instant,
    /// Whether a search waits for a remote record, instead of only starting to load it.
    waits_for_store: bool,
}

impl Peers<'_> {
    /// Queries `leader`, which may be this broker. Returns `None` if it does not respond in time.
    pub(crate) async fn fetch_backlogs(self, leader: NodeId, partitions: Vec<BacklogQuery>) -> Option<BacklogsReply> {
        let request = BacklogsRequest { cluster_id: self.cluster_id_bytes(), partitions };
        if leader == self.broker.node() {
            return Some(self.describe_backlogs(request).await);
        }
        let call = self.call(leader, |mut client| async move { client.describe_backlogs(request).await });
        timeout(BACKLOGS_TIMEOUT, call).await.ok()?
    }

    /// Handles the queries, and omits the partitions that this broker does not lead.
    pub(crate) async fn describe_backlogs(self, request: BacklogsRequest) -> BacklogsReply {
        let mut partitions = Vec::new();
        let mut logs = Vec::new();
        let mut unfinished = Vec::new();
        for query in request.partitions {
            // A request may list very many partitions, so let the other tasks of this thread run in between.
            consume_budget().await;
            let Ok(topic) = parse_topic_id(&query.topic_id) else { continue };
            let Ok(partition) = self.broker.partition(topic, PartitionIndex(query.partition)) else { continue };
            let oldest_position =
                Offset(query.offsets.iter().copied().chain(query.remote_offset).min().unwrap_or(i64::MAX));
            let Ok(bounds) = partition.bounds(oldest_position) else { continue };

            let mut searches = Vec::with_capacity(query.offsets.len());
            for (from, owner) in query.offsets.iter().zip(&query.owners) {
                let start = Offset(*from).max(bounds.start).min(bounds.high_watermark);
                if start < bounds.high_watermark {
                    unfinished.push((*owner, (partitions.len(), searches.len())));
                }
                searches.push(RecordSearch { offset: start.0, timestamp_ms: None });
            }
            partitions.push(to_backlog(query, &bounds, searches));
            logs.push((partition, bounds));
        }

        // Searches that need the store wait only in a second round. Their loads thus overlap, and delay no local read.
        let deadline = Instant::now() + MAX_READ_TIME;
        let mut budget = ReadBudget { reads: MAX_READS, deadline, waits_for_store: false };
        let mut due = order_by_turns(unfinished);
        for waits_for_store in [false, true] {
            budget.waits_for_store = waits_for_store;
            for (partition_index, search_index) in std::mem::take(&mut due).into_iter().take(MAX_READS) {
                let (partition, bounds) = &logs[partition_index];
                let result = &mut partitions[partition_index].searches[search_index];
                if search(partition, bounds, result, &mut budget).await == Err(PartitionError::RemotePending) {
                    due.push((partition_index, search_index));
                }
            }
        }
        BacklogsReply { partitions }
    }
}

/// Puts the first search of each owner first, then the second of each, and so on. Otherwise, one tenant's positions
/// could use up the reads of every request.
fn order_by_turns<T>(searches: Vec<(u32, T)>) -> Vec<T> {
    let mut turns_taken = BTreeMap::<u32, usize>::new();
    let mut by_turn = Vec::with_capacity(searches.len());
    for (owner, search) in searches {
        let turn = turns_taken.entry(owner).or_default();
        by_turn.push((*turn, search));
        *turn += 1;
    }
    by_turn.sort_by_key(|(turn, _)| *turn);
    by_turn.into_iter().map(|(_, search)| search).collect()
}

/// Looks for the first record at or after `result.offset`, as far as the budget allows, and updates `result`.
async fn search(
    partition: &Partition,
    bounds: &LogBounds,
    result: &mut RecordSearch,
    budget: &mut ReadBudget,
) -> Result<(), PartitionError> {
    for _ in 0..MAX_READS_PER_SEARCH {
        let next = Offset(result.offset);
        if next >= bounds.high_watermark || budget.reads == 0 || Instant::now() >= budget.deadline {
            break;
        }
        budget.reads -= 1;
        consume_budget().await;
        let read = Box::pin(partition.find_next_record(next, bounds.last_stable, budget.waits_for_store));
        match timeout_at(budget.deadline, read).await {
            Ok(Ok(NextRecord::Found(offset, timestamp))) => {
                *result = RecordSearch { offset: offset.0, timestamp_ms: Some(timestamp.0) };
                break;
            }
            Ok(Ok(NextRecord::NotBefore(offset))) if offset > next => result.offset = offset.0,
            Ok(Err(error)) => return Err(error),
            _ => break,
        }
    }
    Ok(())
}

fn to_backlog(query: BacklogQuery, bounds: &LogBounds, searches: Vec<RecordSearch>) -> Backlog {
    Backlog {
        topic_id: query.topic_id,
        partition: query.partition,
        start_offset: bounds.start.0,
        end_offset: bounds.high_watermark.0,
        last_stable_offset: bounds.last_stable.0,
        blocker: bounds.blocker.map(|(producer, idle_ms)| Blocker {
            producer_id: producer.0,
            idle_ms,
            has_unknown_outcome: bounds.has_unknown_outcome,
        }),
        retention_ms: bounds.retention.ms.unwrap_or(-1),
        retention_bytes: bounds.retention.bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1),
        expiring_by_time: bounds.expiring_by_time.0,
        expiring_by_size: bounds.expiring_by_size.0,
        searches,
        remote_only_end: bounds.remote_only_end.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_take_turns_at_searching() {
        let searches = vec![(7, 'a'), (7, 'b'), (7, 'c'), (1, 'x'), (1, 'y')];
        assert_eq!(order_by_turns(searches), ['a', 'x', 'b', 'y', 'c']);
    }
}
