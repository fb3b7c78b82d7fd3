//! Decides when the cluster has converged after the faults, and starts the final read.
//!
//! A host with a lasting fault is left out of all these checks.

use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::metadata::partitions::Partition;
use turmoil::Sim;

use super::groups::Positions;
use super::monitor::{ReplicaState, host_of};
use super::node::{NAMES, NodeHost};
use super::{
    Driver, Phase, Processing, TOPIC, UNCLEAN, clients, faults, metadata_history, recreated_topic, replicas,
    transactions,
};

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// After an outage of the store, an upload may back off for 30 seconds, and so may a backup that precedes a sweep.
const TIERED_CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between two searches for garbage. Searching at every step would slow the simulation down.
const TIERED_CHECK_INTERVAL_MS: u128 = 50;

impl Driver {
    /// Starts the final read once the cluster has converged. Fails the run if that takes too long.
    pub(super) fn await_convergence(&mut self, sim: &Sim<'_>, elapsed: Duration) {
        if self.restore_replicas(elapsed) || self.restore_voters(elapsed) {
            return;
        }
        let is_tiered = self.cluster.workload.is_tiered;
        if is_tiered && !elapsed.as_millis().is_multiple_of(TIERED_CHECK_INTERVAL_MS) {
            return;
        }
        let timeout = if is_tiered { TIERED_CONVERGENCE_TIMEOUT } else { CONVERGENCE_TIMEOUT };
        let blocker = match self.convergence_blocker() {
            None => metadata_history::check(&self.cluster.healthy_hosts()),
            blocker => Ok(blocker),
        };
        match blocker {
            Ok(None) => self.start_final_read(sim),
            Ok(Some(_)) if elapsed <= timeout => {}
            Ok(Some(reason)) => self.abort(sim, &format!("the cluster did not converge: {reason}")),
            Err(reason) => self.abort(sim, &reason),
        }
    }

    /// Reassigns partitions with too few replicas to all nodes. Returns whether to keep waiting for the reassignments.
    ///
    /// Retries every second, because a request may find no controller. Ongoing reassignments must finish by themselves.
    fn restore_replicas(&self, elapsed: Duration) -> bool {
        let is_moved = |partition: &Partition| partition.replicas.len() < NAMES.len() && !partition.is_reassigning();
        let moved: Vec<_> =
            self.monitor.partitions().filter(|(_, partition)| is_moved(partition)).map(|(index, _)| index).collect();
        if elapsed.as_millis().is_multiple_of(1_000) {
            for index in &moved {
                faults::reassign(&self.cluster, &self.monitor, TOPIC, index.0 as usize, None);
            }
        }
        !moved.is_empty() && elapsed <= CONVERGENCE_TIMEOUT
    }

    /// Once per second, asks to add every node to the Raft voters. Returns true until all are voters or time is up.
    fn restore_voters(&self, elapsed: Duration) -> bool {
        let all_vote = faults::all_nodes_vote(&self.cluster, &self.monitor);
        if !all_vote && elapsed.as_millis().is_multiple_of(1_000) {
            (0..NAMES.len()).for_each(|host| faults::add_voter(&self.cluster, &self.monitor, host));
        }
        !all_vote && elapsed <= CONVERGENCE_TIMEOUT
    }

    /// Returns why the cluster has not converged yet, or `None` if it has.
    fn convergence_blocker(&self) -> Option<String> {
        self.client_blocker()
            .or_else(|| self.node_blocker())
            .or_else(|| self.main_topic_blocker())
            .or_else(|| self.unclean_topic_blocker())
            .or_else(|| self.mirror.as_ref()?.convergence_blocker())
            .or_else(|| self.transaction_blocker())
            .or_else(|| self.queue_blocker())
            .or_else(|| self.group_blocker())
            .or_else(|| self.task_blocker())
            .or_else(|| self.stray_blocker())
            .or_else(|| self.tiering.as_ref()?.convergence_blocker(&self.monitor, &self.ends()))
    }

    fn client_blocker(&self) -> Option<String> {
        let outstanding = self.cluster.history().in_flight;
        if outstanding > 0 {
            return Some(format!("{outstanding} records are still in flight"));
        }
        if !self.cluster.recreated().is_done {
            return Some("a topic is still being created or deleted".to_owned());
        }
        if self.cluster.restores().is_running {
            let partition = self.monitor.restored().next();
            return Some(format!("the records of the restored topic have not been read: {partition:?}"));
        }
        self.cluster.schemas().is_running.then(|| "the schema registry's clients have not finished".to_owned())
    }

    fn node_blocker(&self) -> Option<String> {
        if !faults::all_nodes_vote(&self.cluster, &self.monitor) {
            return Some("not every node is a quorum voter".to_owned());
        }
        let newest = self.monitor.newest().applied();
        self.cluster.healthy_hosts().into_iter().find_map(|host| match host.node() {
            None => Some(format!("{} is not running", host.name)),
            Some(node) => (node.broker.image().applied() < newest).then(|| format!("{} has stale metadata", host.name)),
        })
    }

    /// Returns whether a partition has a leader, and every healthy host is in its ISR.
    fn is_in_sync(&self, partition: &Partition) -> bool {
        let is_member = |host: &&NodeHost| partition.isr().any(|node| host_of(node) == host.index);
        partition.state.leader.is_some() && self.cluster.healthy_hosts().iter().all(is_member)
    }

    fn main_topic_blocker(&self) -> Option<String> {
        let hosts = self.cluster.healthy_hosts();
        for (index, partition) in self.monitor.partitions() {
            let replicas: Vec<_> = hosts.iter().map(|host| self.monitor.replica(host.index, index)).collect();
            if !self.is_in_sync(partition) || partition.is_reassigning() {
                return Some(format!("partition {index} is not healthy: {:?}, {replicas:?}", partition.state));
            }
            let end = replicas[0].map(|replica| replica.end);
            let is_caught_up = |replica: &Option<ReplicaState>| {
                replica.is_some_and(|replica| Some(replica.end) == end && Some(replica.high_watermark) == end)
            };
            if !replicas.iter().all(is_caught_up) {
                return Some(format!("the replicas of partition {index} have not caught up: {replicas:?}"));
            }
        }
        None
    }

    fn unclean_topic_blocker(&self) -> Option<String> {
        let topic = self.monitor.newest().topics().named(UNCLEAN)?;
        let partition = topic.partition(PartitionIndex(0))?;
        let ends = |host: &NodeHost| {
            let replica = host.node()?.broker.partition(topic.id, PartitionIndex(0)).ok()?;
            Some((replica.log_ends().end, replica.checkpoint()[0]))
        };
        let ends: Vec<_> = self.cluster.healthy_hosts().into_iter().map(ends).collect();
        let end = ends[0].map(|(end, _)| end);
        let is_caught_up =
            ends.iter().all(|it| it.is_some_and(|(log_end, committed)| Some(log_end.min(committed)) == end));
        let is_blocked = !self.is_in_sync(partition) || !is_caught_up;
        is_blocked.then(|| format!("topic {UNCLEAN} has state {:?} and end offsets {ends:?}", partition.state))
    }

    fn transaction_blocker(&self) -> Option<String> {
        if !self.cluster.workload.has_transactions() {
            return None;
        }
        let (hosts, healthy) = (&self.cluster.hosts, self.cluster.healthy_hosts());
        let unprocessed = || self.cluster.outcomes().convergence_blocker(&self.ends());
        let open = || transactions::convergence_blocker(hosts, &healthy, self.monitor.newest());
        self.commit_order.incomplete().or_else(unprocessed).or_else(open)
    }

    /// Returns why the share group has not finished every record yet. Call this only after all transactions have ended.
    fn queue_blocker(&self) -> Option<String> {
        if !self.cluster.workload.has_queues() {
            return None;
        }
        let (outcomes, ends) = (self.cluster.outcomes(), self.output_ends());
        if ends.iter().any(|(index, end)| outcomes.next(clients::LIVE_READER, *index) < *end) {
            return Some("the output of the transactions has not been read".to_owned());
        }
        self.cluster.deliveries().convergence_blocker([&self.ends(), &ends], &outcomes.results)
    }

    fn group_blocker(&self) -> Option<String> {
        let has_group = match self.cluster.workload.processing {
            Processing::None => false,
            Processing::Group => true,
            Processing::Transactions | Processing::Queues => self.cluster.plan.uses_group,
        };
        self.cluster.group().convergence_blocker(&self.ends()).filter(|_| has_group)
    }

    fn task_blocker(&self) -> Option<String> {
        if !self.cluster.workload.has_streams {
            return None;
        }
        self.cluster.group().tasks.convergence_blocker()
    }

    /// Returns a directory of a deleted topic that the brokers have yet to remove. They do so in the background.
    fn stray_blocker(&self) -> Option<String> {
        // Logs that recovered metadata does not know are kept on purpose.
        if self.cluster.replaced_metadata().is_some() {
            return None;
        }
        recreated_topic::find_strays(&self.cluster.healthy_hosts(), &self.monitor).pop()
    }

    /// Returns the end offset of each partition. Call this only after all replicas have caught up.
    fn ends(&self) -> Positions {
        let host = self.cluster.healthy_hosts()[0].index;
        let end = |index| self.monitor.replica(host, index).expect("all replicas have caught up").end;
        self.monitor.partitions().map(|(index, _)| (index, end(index))).collect()
    }

    fn output_ends(&self) -> Positions {
        transactions::ends(&self.cluster.healthy_hosts(), self.monitor.newest())
    }

    fn start_final_read(&mut self, sim: &Sim<'_>) {
        if let Err(reason) = replicas::check_identical(&self.cluster.healthy_hosts(), self.cluster.workload.is_tiered) {
            self.report_violation(sim, reason);
        }
        *self.cluster.ends.lock().expect("lock poisoned") = self.ends();
        if self.cluster.workload.has_transactions() {
            *self.cluster.output_ends.lock().expect("lock poisoned") = self.output_ends();
        }
        self.cluster.enter_at(Phase::FinalRead, sim.elapsed());
    }
}
