//! Partitions, replicas and controllers, as metadata has them.

use crate::base::ids::{NodeId, PartitionIndex};
use crate::controller::liveness::Why;
use crate::metadata::Image;
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::quorum::Controller;
use crate::server::grpc::admin::{ChangeCounts, NodeServices};
use crate::telemetry::Exposition;

pub fn tell(services: &NodeServices, image: &Image, changes: &ChangeCounts, to: &mut Exposition) {
    if let Some(broker) = &services.broker {
        replicas(image, broker.node(), to);
        state(image, broker.node(), to);
        let strays = image.nodes().get(broker.node()).into_iter().flat_map(|node| node.strays.values());
        to.gauge("dohle_stray_replicas", "Replicas that this broker has set aside.")
            .value(strays.map(|topic| topic.partitions.len()).sum::<usize>());
        let offline = broker.offline().len();
        to.gauge("kafka_server_replicamanager_offlinereplicacount", "Replicas here that cannot be used.")
            .value(offline);
        to.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories here that failed.")
            .value(broker.failed_log_dirs());
        to.counter("kafka_server_replicamanager_isrshrinks_total", "Replicas that fell out of an ISR led here.")
            .value(changes.isr_shrinks);
        to.counter("kafka_server_replicamanager_isrexpands_total", "Replicas that joined an ISR led here.")
            .value(changes.isr_expands);
    }
    if let Ok(of_quorum) = services.controller.get() {
        controller(image, of_quorum, to);
        raft(of_quorum, to);
        failovers(of_quorum, to);
        to.counter(
            "kafka_controller_controllerstats_uncleanleaderelections_total",
            "Leaders that this controller had elected although they may lack records.",
        )
        .value(changes.unclean_elections);
    }
}

/// A partition that this broker leads, and how many replicas should be in sync for it.
struct Led<'a> {
    topic: &'a Topic,
    index: PartitionIndex,
    partition: &'a Partition,
    min_isr: usize,
}

impl Led<'_> {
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

fn replicas(image: &Image, me: NodeId, to: &mut Exposition) {
    let configs = image.configs();
    let led = |(topic, index, partition): (_, _, _)| {
        let (topic, partition): (&Topic, &Partition) = (topic, partition);
        let min_isr = partition.effective_min_isr(configs.min_insync_replicas(topic.id));
        (partition.state.leader == Some(me)).then_some(Led { topic, index, partition, min_isr })
    };
    let led: Vec<Led<'_>> = image.topics().hosted_by(me).filter_map(led).collect();
    to.gauge("kafka_server_replicamanager_partitioncount", "Replicas on this broker.")
        .value(image.topics().hosted_by(me).count());
    to.gauge("kafka_server_replicamanager_leadercount", "Partitions that this broker leads.").value(led.len());
    let mut tell = |name, help, is_meant: fn(&Led<'_>) -> bool| {
        to.gauge(name, help).value(led.iter().filter(|it| is_meant(it)).count());
    };
    tell(
        "kafka_server_replicamanager_underreplicatedpartitions",
        "Partitions led here of which a replica is not in sync.",
        |it| it.is_under_replicated(),
    );
    tell(
        "kafka_server_replicamanager_underminisrpartitioncount",
        "Partitions led here with fewer replicas in sync than records need.",
        |it| it.is_under_min_isr(),
    );
    tell(
        "kafka_server_replicamanager_atminisrpartitioncount",
        "Partitions led here with just as many replicas in sync as records need.",
        |it| it.is_at_min_isr(),
    );
    tell("kafka_server_replicamanager_reassigningpartitions", "Partitions led here that move.", |it| {
        it.partition.is_reassigned()
    });
    by_partition(&led, to);
}

fn by_partition(led: &[Led<'_>], to: &mut Exposition) {
    let mut tell = |name, help, value: fn(&Led<'_>) -> usize| {
        let mut metric = to.gauge(name, help);
        led.iter().for_each(|it| metric.sample(&[("topic", &it.topic.name), ("partition", &it.index)], value(it)));
    };
    tell("kafka_cluster_partition_underreplicated", "1 if a replica is not in sync.", |it| {
        it.is_under_replicated().into()
    });
    tell("kafka_cluster_partition_underminisr", "1 if fewer replicas are in sync than records need.", |it| {
        it.is_under_min_isr().into()
    });
    tell("kafka_cluster_partition_atminisr", "1 if just as many replicas are in sync as records need.", |it| {
        it.is_at_min_isr().into()
    });
    tell("kafka_cluster_partition_replicascount", "Replicas.", |it| it.partition.replicas.len());
    tell("kafka_cluster_partition_insyncreplicascount", "Replicas that are in sync.", |it| it.isr_len());
}

/// The broker's state, in Kafka's numbers.
fn state(image: &Image, me: NodeId, to: &mut Exposition) {
    let state = match image.nodes().get(me).map(|node| node.state) {
        None | Some(NodeState::Fenced) => 1,
        Some(NodeState::Active) => 3,
        Some(NodeState::ShuttingDown) => 6,
    };
    to.gauge("kafka_server_kafkaserver_brokerstate", "1: starting, 3: running, 6: stopping.").value(state);
}

/// The controller's metrics. Every controller reports the same metadata, but only the active one that it is active.
fn controller(image: &Image, of_quorum: &Controller, to: &mut Exposition) {
    let partitions = || image.topics().iter().flat_map(Topic::partitions).map(|(_, partition)| partition);
    let leaderless = partitions().filter(|partition| partition.state.leader.is_none()).count();
    let elsewhere =
        |partition: &&Partition| partition.state.leader.is_some_and(|leader| leader != partition.preferred_leader());
    let brokers =
        |is_meant: fn(&Node) -> bool| image.nodes().iter().filter(|it| it.is_broker() && is_meant(it)).count();
    let mut tell = |name, help, value: usize| to.gauge(name, help).value(value);
    tell(
        "kafka_controller_kafkacontroller_activecontrollercount",
        "1 on the active controller.",
        of_quorum.rules().into(),
    );
    tell("kafka_controller_kafkacontroller_offlinepartitionscount", "Partitions that nobody leads.", leaderless);
    tell(
        "kafka_controller_kafkacontroller_preferredreplicaimbalancecount",
        "Partitions that are not led by the first of their replicas.",
        partitions().filter(elsewhere).count(),
    );
    tell(
        "dohle_partitions_awaiting_recovery",
        "Partitions that have had no leader since the metadata was recovered.",
        partitions().filter(|partition| partition.awaits_recovery()).count(),
    );
    tell("kafka_controller_kafkacontroller_globaltopiccount", "Topics.", image.topics().count());
    tell("kafka_controller_kafkacontroller_globalpartitioncount", "Partitions.", partitions().count());
    tell("kafka_controller_kafkacontroller_activebrokercount", "Brokers that serve.", brokers(Node::is_active));
    tell("kafka_controller_kafkacontroller_fencedbrokercount", "Brokers that do not.", brokers(Node::is_fenced));
}

/// Deaths that this controller answered, by the evidence: the quotient of the two is the mean time of a failover.
fn failovers(of_quorum: &Controller, to: &mut Exposition) {
    // All are there from the start: Prometheus sees no increase in a series that appears with its first count.
    let seen = of_quorum.failovers().times();
    let by_reason = Why::ALL.map(|why| (why, seen.get(&why).copied().unwrap_or_default()));
    let mut count = to.counter("dohle_failovers_total", "Nodes that were found dead or gone and replaced as leaders.");
    by_reason.iter().for_each(|(why, times)| count.sample(&[("reason", &why.name())], times.count));
    let mut seconds = to.counter(
        "dohle_failover_seconds_total",
        "How long that took from a node's last sign of life until others led, all together.",
    );
    by_reason.iter().for_each(|(why, times)| seconds.sample(&[("reason", &why.name())], times.total.as_secs_f64()));
}

fn raft(of_quorum: &Controller, to: &mut Exposition) {
    let leader_term = of_quorum.leader_term();
    let state = if leader_term.is_ours { "leader" } else { "follower" };
    to.gauge("kafka_server_raftmetrics_current_state", "What this controller is in its quorum.")
        .sample(&[("current_state", &state)], 1);
    let leader = leader_term.leader.map_or(-1, |leader| leader.node().0);
    to.gauge("kafka_server_raftmetrics_current_leader", "Who leads the quorum; -1 is nobody.").value(leader);
    to.gauge("kafka_server_raftmetrics_current_epoch", "The quorum's term.").value(leader_term.term);
    to.gauge("kafka_server_raftmetrics_high_watermark", "Up to where metadata was applied here.")
        .value(of_quorum.image().applied().0);
}
