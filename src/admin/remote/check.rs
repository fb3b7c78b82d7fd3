//! Runs `dohle remote check` on a few partitions at a time, and reports its progress.
//!
//! `server/remote/check.rs` checks one partition. Apart from the queue and the bounded report, memory is needed only
//! for the partitions that are being checked: each has its listing, its segment list, one summary and a few blocks.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Status;

use crate::base::executor::BoxFuture;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::grpc::admin::{CheckRemoteReply, CheckRemoteRequest, RemoteCheckProgress, RemoteCheckReport, RemoteProblem};
use crate::grpc::{ResponseStream, node_unavailable};
use crate::metadata::Image;
use crate::remote::{Bucket, MARKER_KEY, PartitionKey, RemoteAccess, RemoteError, TOPICS_PREFIX};
use crate::server::remote::{PartitionCheck, check_with_progress, find_unknown};

/// The partitions that are checked at once. A mounted store runs eight calls, and readers must still get their turn.
const CONCURRENT_PARTITIONS: usize = 4;

/// How often a partition is checked if it has problems, and its remote log changes each time.
const MAX_ATTEMPTS: usize = 3;

/// The most problems, and the most unknown objects, in a report.
const MAX_LISTED: usize = 1_000;

/// The time between two messages. They also show the caller that the node is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

struct Check {
    broker: Broker,
    bucket: Bucket,
    request: CheckRemoteRequest,
    read_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The partitions that have not been started, with the names of their topics.
    queue: VecDeque<(Arc<str>, PartitionKey)>,
    total_partitions: u64,
    total_bytes: u64,
    report: RemoteCheckReport,
}

/// Starts a check, which holds `permit` until it ends. Dropping the stream stops it.
pub(super) fn start(
    broker: Broker,
    access: &RemoteAccess,
    request: CheckRemoteRequest,
    permit: OwnedSemaphorePermit,
) -> Result<ResponseStream<CheckRemoteReply>, Status> {
    let bucket = access.bucket().map_err(|error| Status::failed_precondition(error.to_string()))?;
    let check = Arc::new(Check { broker, bucket, request, read_bytes: AtomicU64::new(0), state: Mutex::default() });
    let shared = Arc::clone(&check);
    let work = async move {
        let _permit = permit;
        Box::pin(shared.run()).await
    };
    let outcome: BoxFuture<'static, Option<Result<RemoteCheckReport, RemoteError>>> = Box::pin(access.run(work));

    let replies = stream::unfold(Some((outcome, check)), |running| async move {
        let (mut outcome, check) = running?;
        let waited = timeout(PROGRESS_INTERVAL, &mut outcome).await;
        let reply = CheckRemoteReply { progress: Some(check.progress()), report: None };
        Some(match waited {
            Err(_) => (Ok(reply), Some((outcome, check))),
            Ok(Some(Ok(report))) => (Ok(CheckRemoteReply { report: Some(report), ..reply }), None),
            Ok(Some(Err(error))) => (Err(Status::unknown(error.to_string())), None),
            Ok(None) => (Err(node_unavailable("this node is stopping")), None),
        })
    });
    Ok(Box::pin(replies))
}

impl Check {
    fn progress(&self) -> RemoteCheckProgress {
        let state = self.state.lock();
        RemoteCheckProgress {
            checked_partitions: state.report.partitions,
            total_partitions: state.total_partitions,
            // Later uploads and repeated attempts are read too.
            read_bytes: self.read_bytes.load(Ordering::Relaxed).min(state.total_bytes),
            total_bytes: state.total_bytes,
            problems: state.report.problems.len() as u64 + state.report.omitted_problems,
        }
    }

    async fn run(&self) -> Result<RemoteCheckReport, RemoteError> {
        let planned = State::plan(&self.broker.image(), &self.request);
        *self.state.lock() = planned;

        // If the store is down, this request ends the check. Otherwise, every partition would wait for its deadline.
        if !self.bucket.read_owner().await?.has_marker {
            self.state.lock().add_directory_problem(MARKER_KEY, "missing".to_owned());
        }
        let mut workers = Vec::new();
        for _ in 0..CONCURRENT_PARTITIONS {
            workers.push(Box::pin(self.work_through_queue()));
        }
        join_all(workers).await;

        if self.request.topics.is_empty() {
            let image = self.broker.image();
            let found = Box::pin(find_unknown(&self.bucket, &image)).await;
            let mut state = self.state.lock();
            match found {
                Ok(directories) => state.add_unknown(directories),
                Err(error) => state.add_directory_problem(TOPICS_PREFIX, error.to_string()),
            }
        }
        let mut report = self.state.lock().report.clone();
        report.problems.sort_by(|a, b| (&a.topic, a.partition, &a.key).cmp(&(&b.topic, b.partition, &b.key)));
        report.unknown.sort();
        Ok(report)
    }

    async fn work_through_queue(&self) {
        loop {
            let next = self.state.lock().queue.pop_front();
            let Some((name, key)) = next else { return };
            let result = self.check_partition(key).await;
            self.state.lock().add_partition(&name, key, result);
        }
    }

    /// The keeper may delete what a newer version of the remote log has dropped, so only the problems of the current
    /// version are certain.
    async fn check_partition(&self, key: PartitionKey) -> PartitionCheck {
        let mut result = PartitionCheck::default();
        let mut checked_version = None;
        for _ in 0..MAX_ATTEMPTS {
            let current = self.broker.image().remote().live_log(key.0, key.1);
            let Some(log) = current else { return PartitionCheck::default() };
            if checked_version.replace(log.version) == Some(log.version) {
                break;
            }
            let reads_data = self.request.read_data;
            result = Box::pin(check_with_progress(&self.bucket, key, log, reads_data, &self.read_bytes)).await;
            if result.problems.is_empty() {
                break;
            }
        }
        result
    }
}

impl State {
    fn plan(image: &Image, request: &CheckRemoteRequest) -> Self {
        let selected: BTreeSet<&str> = request.topics.iter().map(String::as_str).collect();
        let mut state = Self::default();
        for (id, index, log) in image.remote().logs().filter(|(_, _, log)| !log.is_removed) {
            let topic = if selected.is_empty() {
                image.topic_or_restorable(id)
            } else {
                image.topics().get(id).filter(|topic| selected.contains(&*topic.name))
            };
            let Some(topic) = topic else { continue };
            state.queue.push_back((Arc::clone(&topic.name), (id, index)));
            state.total_partitions += 1;
            if request.read_data {
                state.total_bytes = state.total_bytes.saturating_add(log.bytes());
            }
        }
        let queued: BTreeSet<&str> = state.queue.iter().map(|(name, _)| &**name).collect();
        state.report.topics_without_records = selected.difference(&queued).copied().map(str::to_owned).collect();
        state
    }

    fn add_partition(&mut self, name: &str, (_, index): PartitionKey, result: PartitionCheck) {
        self.report.partitions += 1;
        self.report.objects += result.objects;
        self.report.bytes = self.report.bytes.saturating_add(result.bytes);
        for found in result.problems {
            self.add_problem(RemoteProblem {
                topic: Some(name.to_owned()),
                partition: Some(index.0),
                key: found.key,
                problem: found.problem,
                end_offset: found.end.map(|end| end.0),
            });
        }
        self.add_unknown(result.unknown);
    }

    fn add_directory_problem(&mut self, key: &str, problem: String) {
        self.add_problem(RemoteProblem { key: key.to_owned(), problem, ..RemoteProblem::default() });
    }

    fn add_problem(&mut self, problem: RemoteProblem) {
        if self.report.problems.len() < MAX_LISTED {
            self.report.problems.push(problem);
        } else {
            self.report.omitted_problems += 1;
        }
    }

    fn add_unknown(&mut self, keys: Vec<String>) {
        let room = MAX_LISTED - self.report.unknown.len();
        self.report.unknown.extend(keys.into_iter().take(room));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{PartitionIndex, TopicId, Uuid};
    use crate::server::remote::Problem;

    #[test]
    fn a_report_is_bounded_and_counts_what_it_omits() {
        let problem = Problem { key: "key".to_owned(), problem: "missing".to_owned(), end: None };
        let result =
            PartitionCheck { objects: 2, bytes: 5, problems: vec![problem; 100], unknown: vec![String::new(); 90] };
        let mut state = State::default();
        for index in 0..12 {
            state.add_partition("orders", (TopicId(Uuid([1; 16])), PartitionIndex(index)), result.clone());
        }
        let report = state.report;
        assert_eq!((report.partitions, report.objects, report.bytes), (12, 24, 60));
        assert_eq!((report.problems.len(), report.omitted_problems), (MAX_LISTED, 200));
        assert_eq!(report.unknown.len(), MAX_LISTED);
    }
}
