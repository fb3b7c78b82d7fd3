//! Metrics for partitions, replicas and controllers, mostly derived from the metadata image.

use super::change_counts::ChangeCounts;
use crate::admin::NodeServices;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::broker::Broker;
use crate::config::key;
use crate::controller::liveness::FenceReason;
use crate::controller::max_metadata_bytes;
use crate::log::SYNC_BOUNDS_SECONDS;
use crate::metadata::Image;
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::quorum::Controller;
use crate::telemetry::Exposition;

pub fn write(services: &NodeServices, image: &Image, changes: &ChangeCounts, out: &mut Exposition) {
    out.gauge("dohle_metadata_bytes", "Approximate size of the cluster's metadata.").value(image.size());
    if let Some(broker) = &services.broker {
        let default = broker.settings().number(key!("dohle.metadata.max.bytes")).try_into().unwrap_or(usize::MAX);
        out.gauge("dohle_metadata_max_bytes", "Size beyond which users cannot grow the cluster's metadata.")
            .value(max_metadata_bytes(image, default));
        write_replicas(image, broker.node(), out);
        write_state(image, broker.node(), out);
        let strays = image.nodes().get(broker.node()).into_iter().flat_map(|node| node.strays.values());
        out.gauge("dohle_stray_replicas", "Replicas on this broker whose topic is not in the metadata.")
            .value(strays.map(|topic| topic.partitions.len()).sum::<usize>());
        let offline = broker.offline_replicas().len();
        out.gauge("kafka_server_replicamanager_offlinereplicacount", "Offline replicas on this broker.").value(offline);
        out.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Failed log directories on this broker.")
            .value(broker.failed_log_dirs());
        write_disks(broker, out);
        out.gauge("dohle_deleted_topic_bytes", "Bytes that this broker keeps for deleted topics that can be restored.")
            .value(broker.deleted_topic_bytes());
        out.counter("kafka_server_replicamanager_isrshrinks_total", "Replicas removed from this leader's ISRs.")
            .value(changes.isr_shrinks);
        out.counter("kafka_server_replicamanager_isrexpands_total", "Replicas added to this leader's ISRs.")
            .value(changes.isr_expands);
    }
    if let Ok(controller) = services.controller.get() {
        write_controller(image, controller, out);
        write_history(controller, out);
        write_raft(controller, out);
        write_failovers(controller, out);
        out.counter(
            "kafka_controller_controllerstats_uncleanleaderelections_total",
            "Unclean leader elections performed by this controller.",
        )
        .value(changes.unclean_elections);
    }
}

fn write_disks(broker: &Broker, out: &mut Exposition) {
    let disks = broker.disk_statuses();
    out.gauge("dohle_stalled_log_dirs", "Log directories on this broker with a call that is past its deadline.")
        .value(disks.iter().filter(|disk| disk.is_stalled).count());
    out.gauge("dohle_damaged_replicas", "Replicas on this broker whose log is damaged.")
        .value(broker.damaged_replicas());
    out.gauge("dohle_opening_logs", "Logs that this broker has yet to create, import or recover.")
        .value(broker.count_opening_logs());
    let mut open_files = out.gauge("dohle_log_dir_open_files", "Files that are open in a log directory.");
    for disk in &disks {
        open_files.sample(&[("dir", &disk.path.display())], disk.stats.open_files);
    }

    let measured: Vec<_> = disks.iter().filter_map(|disk| Some((disk.path.display(), disk.space?))).collect();
    let mut free = out.gauge("dohle_log_dir_free_bytes", "Free space on a log directory's disk, unless it has failed.");
    for (dir, space) in &measured {
        free.sample(&[("dir", dir)], space.free);
    }
    let mut size = out.gauge("dohle_log_dir_size_bytes", "Size of a log directory's disk, unless it has failed.");
    for (dir, space) in &measured {
        size.sample(&[("dir", dir)], space.total);
    }

    let mut syncs =
        out.histogram("dohle_log_dir_sync_duration_seconds", "Time of each sync to disk.", &SYNC_BOUNDS_SECONDS);
    for disk in &disks {
        syncs.sample(&[("dir", &disk.path.display())], &disk.stats.sync_counts, disk.stats.syncs.time.as_secs_f64());
    }

    let mut rows = Vec::new();
    for disk in &disks {
        let stats = &disk.stats;
        let operations =
            [("read", &stats.reads), ("write", &stats.writes), ("sync", &stats.syncs), ("other", &stats.others)];
        rows.extend(operations.map(|(operation, totals)| (disk.path.display(), operation, totals)));
    }
    let mut calls = out.counter("dohle_log_dir_calls_total", "Calls to a log directory.");
    for (dir, operation, totals) in &rows {
        calls.sample(&[("dir", dir), ("operation", operation)], totals.calls);
    }
    let mut errors = out.counter("dohle_log_dir_errors_total", "Calls to a log directory that failed.");
    for (dir, operation, totals) in &rows {
        errors.sample(&[("dir", dir), ("operation", operation)], totals.errors);
    }
    let mut seconds = out.counter("dohle_log_dir_call_seconds_total", "Time spent in calls to a log directory.");
    for (dir, operation, totals) in &rows {
        seconds.sample(&[("dir", dir), ("operation", operation)], totals.time.as_secs_f64());
    }
}

fn write_history(controller: &Controller, out: &mut Exposition) {
    let Ok(history) = controller.history() else { return };
    let (bytes, oldest_ms, errors) = history.stats();
    out.gauge("dohle_metadata_history_bytes", "Size of this controller's metadata history.").value(bytes);
    out.gauge("dohle_metadata_history_oldest_timestamp_seconds", "Start of this controller's metadata history, or 0.")
        .value(oldest_ms.unwrap_or(0) / 1000);
    out.counter("dohle_metadata_history_write_errors_total", "Failures to write the metadata history.").value(errors);
}

/// A partition that this broker leads, with its effective minimum ISR size.
struct LedPartition<'a> {
    topic: &'a Topic,
    index: PartitionIndex,
    partition: &'a Partition,
    min_isr: usize,
}

impl LedPartition<'_> {
    fn isr_len(&self) -> usize {
        self.partition.state.isr.len()
    }

    fn is_under_replicated(&self) -> bool {
        self.partition.is_under_replicated()
    }

    fn is_under_min_isr(&self) -> bool {
        self.isr_len() < self.min_isr
    }

    fn is_at_min_isr(&self) -> bool {
        self.isr_len() == self.min_isr
    }
}

fn write_replicas<'a>(image: &'a Image, node_id: NodeId, out: &mut Exposition) {
    let configs = image.configs();
    let led = |(topic, index, partition): (&'a Topic, _, &'a Partition)| {
        let min_isr = partition.effective_min_isr(configs.min_insync_replicas(topic.id));
        (partition.state.leader == Some(node_id)).then_some(LedPartition { topic, index, partition, min_isr })
    };
    let led: Vec<LedPartition<'_>> = image.topics().hosted_by(node_id).filter_map(led).collect();
    out.gauge("kafka_server_replicamanager_partitioncount", "Replicas on this broker.")
        .value(image.topics().hosted_by(node_id).count());
    out.gauge("kafka_server_replicamanager_leadercount", "Partitions that this broker leads.").value(led.len());
    let mut gauge = |name, help, filter: fn(&LedPartition<'_>) -> bool| {
        out.gauge(name, help).value(led.iter().filter(|it| filter(it)).count());
    };
    gauge(
        "kafka_server_replicamanager_underreplicatedpartitions",
        "Partitions led by this broker that have an out-of-sync replica.",
        |it| it.is_under_replicated(),
    );
    gauge(
        "kafka_server_replicamanager_underminisrpartitioncount",
        "Partitions led by this broker whose ISR is smaller than min.insync.replicas.",
        |it| it.is_under_min_isr(),
    );
    gauge(
        "kafka_server_replicamanager_atminisrpartitioncount",
        "Partitions led by this broker whose ISR size equals min.insync.replicas.",
        |it| it.is_at_min_isr(),
    );
    gauge("kafka_server_replicamanager_reassigningpartitions", "Led partitions being reassigned.", |it| {
        it.partition.is_reassigning()
    });
    write_partitions(&led, out);
}

fn write_partitions(led: &[LedPartition<'_>], out: &mut Exposition) {
    let mut gauge = |name, help, value: fn(&LedPartition<'_>) -> usize| {
        let mut metric = out.gauge(name, help);
        led.iter().for_each(|it| metric.sample(&[("topic", &it.topic.name), ("partition", &it.index)], value(it)));
    };
    gauge("kafka_cluster_partition_underreplicated", "1 if the partition has an out-of-sync replica.", |it| {
        it.is_under_replicated().into()
    });
    gauge("kafka_cluster_partition_underminisr", "1 if the ISR is smaller than min.insync.replicas.", |it| {
        it.is_under_min_isr().into()
    });
    gauge("kafka_cluster_partition_atminisr", "1 if the ISR size equals min.insync.replicas.", |it| {
        it.is_at_min_isr().into()
    });
    gauge("kafka_cluster_partition_replicascount", "Replicas of the partition.", |it| it.partition.replicas.len());
    gauge("kafka_cluster_partition_insyncreplicascount", "Size of the partition's ISR.", |it| it.isr_len());
}

/// Writes the broker state, using the numeric values of Kafka's `BrokerState`.
fn write_state(image: &Image, node_id: NodeId, out: &mut Exposition) {
    let state = match image.nodes().get(node_id).map(|node| node.state) {
        None | Some(NodeState::Fenced) => 1,
        Some(NodeState::Active) => 3,
        Some(NodeState::ShuttingDown) => 6,
    };
    out.gauge("kafka_server_kafkaserver_brokerstate", "Broker state: 1 starting, 3 running, 6 stopping.").value(state);
}

/// Writes the controller metrics. Standby controllers report the same metadata counts as the active controller.
fn write_controller(image: &Image, controller: &Controller, out: &mut Exposition) {
    let partitions = || image.topics().iter().flat_map(Topic::partitions).map(|(_, partition)| partition);
    let leaderless = partitions().filter(|partition| partition.state.leader.is_none()).count();
    let is_imbalanced =
        |partition: &&Partition| partition.state.leader.is_some_and(|leader| leader != partition.preferred_leader());
    let brokers = |filter: fn(&Node) -> bool| image.nodes().iter().filter(|it| it.is_broker() && filter(it)).count();
    let mut gauge = |name, help, value: usize| out.gauge(name, help).value(value);
    gauge(
        "kafka_controller_kafkacontroller_activecontrollercount",
        "1 if this node is the active controller, otherwise 0.",
        controller.is_active().into(),
    );
    gauge("kafka_controller_kafkacontroller_offlinepartitionscount", "Partitions without a leader.", leaderless);
    gauge(
        "kafka_controller_kafkacontroller_preferredreplicaimbalancecount",
        "Partitions that are not led by their preferred replica.",
        partitions().filter(is_imbalanced).count(),
    );
    gauge(
        "dohle_partitions_awaiting_recovery",
        "Partitions that have had no leader since the metadata was recovered.",
        image.awaiting_recovery().count(),
    );
    gauge("kafka_controller_kafkacontroller_globaltopiccount", "Topics in the cluster.", image.topics().count());
    gauge("kafka_controller_kafkacontroller_globalpartitioncount", "Total partitions.", partitions().count());
    gauge("kafka_controller_kafkacontroller_activebrokercount", "Active brokers.", brokers(Node::is_active));
    gauge("kafka_controller_kafkacontroller_fencedbrokercount", "Fenced brokers.", brokers(Node::is_fenced));
}

/// Writes the count and total duration of the leader failovers that this controller performed, labelled by reason.
fn write_failovers(controller: &Controller, out: &mut Exposition) {
    // Report every reason from the start, because Prometheus misses the first increase of a series that appears late.
    let totals = controller.failovers().times();
    let by_reason = FenceReason::ALL.map(|reason| (reason, totals.get(&reason).copied().unwrap_or_default()));
    let mut count = out.counter("dohle_failovers_total", "Leader failovers after a node failed or disappeared.");
    by_reason.iter().for_each(|(reason, times)| count.sample(&[("reason", &reason.name())], times.count));
    let mut seconds = out.counter(
        "dohle_failover_seconds_total",
        "Total failover time, from the last contact with a node until its partitions had new leaders.",
    );
    by_reason
        .iter()
        .for_each(|(reason, times)| seconds.sample(&[("reason", &reason.name())], times.total.as_secs_f64()));
}

fn write_raft(controller: &Controller, out: &mut Exposition) {
    let leader_term = controller.leader_term();
    let state = if leader_term.is_leader { "leader" } else { "follower" };
    out.gauge("kafka_server_raftmetrics_current_state", "This controller's Raft role.")
        .sample(&[("current_state", &state)], 1);
    let leader = leader_term.leader.map_or(-1, |leader| leader.node().0);
    out.gauge("kafka_server_raftmetrics_current_leader", "Raft leader's node id, or -1 if none.").value(leader);
    out.gauge("kafka_server_raftmetrics_current_epoch", "Current Raft term.").value(leader_term.term);
    out.gauge("kafka_server_raftmetrics_high_watermark", "Last metadata log index applied on this node.")
        .value(controller.image().applied().0);
    out.gauge("kafka_server_raftmetrics_log_end_offset", "Index of the next metadata log entry on this node.")
        .value(controller.raft_log_end().0);
    out.gauge("kafka_server_raftmetrics_current_vote", "Node that this controller voted for or follows, or -1.")
        .value(controller.voted_for().map_or(-1, |member| member.node().0));
    let counts = controller.raft_counts();
    out.counter("dohle_controller_repeated_decisions_total", "Batches of users' commands that were decided again.")
        .value(counts.discarded_entries);
    out.counter("kafka_server_raftchannelmetrics_request_total", "Raft requests sent to other controllers.")
        .value(counts.requests);
    out.counter("kafka_server_raftchannelmetrics_outgoing_byte_total", "Bytes of Raft requests sent, without framing.")
        .value(counts.request_bytes);
    out.counter("kafka_server_raftchannelmetrics_response_total", "Raft responses received from other controllers.")
        .value(counts.responses);
    out.counter("kafka_server_raftchannelmetrics_incoming_byte_total", "Bytes of Raft responses, without framing.")
        .value(counts.response_bytes);
}
