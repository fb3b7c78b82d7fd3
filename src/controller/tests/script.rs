//! Runs the controller scripts in `tests/scripts/controller`, which list commands and their expected output.
//!
//! An unindented line is a command. The indented lines below it are its metadata records and, after `=`, its reply.
//! Comments (`#`) and blank lines are ignored. Set `UPDATE=1` to rewrite the expected output, then review the diff.
//!
//! `log-ends NODE orders-0=REPORT` reports a node's logs. `REPORT` is `EPOCH/OFFSET` for an intact log, a state and an
//! end such as `truncated:3/900`, or only a state such as `missing` if no log is open.
//!
//! `as PRINCIPAL` sets the sender of the following commands. Without a principal, the sender is the cluster.

use super::security;
use super::world::{CLUSTER, World, registration, text_id};
use crate::base::ids::{
    BrokerEpoch, ClusterId, ClusterIdentity, DirectoryId, IncarnationId, LeaderEpoch, LogEnd, LogState, MetadataIndex,
    NodeId, Offset, PartitionEpoch, PartitionIndex, TopicId,
};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::controller::liveness::{FailureDetectorConfig, Liveness};
use crate::controller::*;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{BootKind, LogReport, Strays};
use crate::metadata::partitions::{LeaderRecovery, Partition};
use crate::metadata::record::FeatureLevel;
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;

#[test]
#[expect(clippy::disallowed_methods, reason = "scripts are read from the repository")]
fn scripts_match_expected_output() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/controller");
    let mut count = 0;
    for entry in fs::read_dir(&dir).expect("failed to open the script directory") {
        let path = entry.expect("failed to list the script directory").path();
        let expected = fs::read_to_string(&path).expect("failed to read the script");
        let name = path.file_stem().and_then(|name| name.to_str()).expect("script names should be UTF-8");
        let actual = run_script(name, &expected);
        count += 1;
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, actual).expect("failed to update the script");
        } else {
            assert_eq!(actual, expected, "{name}: run with UPDATE=1 and review the diff");
        }
    }
    assert!(count > 0, "no scripts in {}", dir.display());
}

/// Runs a script and returns its text with the actual output under each command.
fn run_script(name: &str, expected: &str) -> String {
    let mut runner =
        ScriptRunner { world: World::new(), liveness: Liveness::new(FailureDetectorConfig::default()), now: Millis(0) };
    let mut out = String::new();
    for line in expected.lines().filter(|line| !line.starts_with("    ")) {
        let _ = writeln!(out, "{line}");
        let tokens: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
        if let Some((verb, rest)) = tokens.split_first() {
            let args = Args::parse(rest);
            for line in runner.execute(verb, &args).unwrap_or_else(|| panic!("{name}: unknown command {line:?}")) {
                let _ = writeln!(out, "    {line}");
            }
        }
    }
    out
}

struct ScriptRunner {
    world: World,
    liveness: Liveness,
    now: Millis,
}

/// The arguments of a script command: positional words and `key=value` pairs.
pub(super) struct Args<'a> {
    pub plain: Vec<&'a str>,
    pub named: BTreeMap<&'a str, &'a str>,
}

impl<'a> Args<'a> {
    pub(super) fn parse(tokens: &[&'a str]) -> Self {
        let plain = tokens.iter().filter(|word| !word.contains('=')).copied().collect();
        Self { plain, named: tokens.iter().filter_map(|word| word.split_once('=')).collect() }
    }

    fn number<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.named.get(key)?.parse().ok()
    }

    fn has(&self, word: &str) -> bool {
        self.plain.contains(&word)
    }

    fn node(&self) -> NodeId {
        NodeId(self.plain[0].parse().expect("the first argument should be a node id"))
    }
}

fn nodes(text: &str) -> Vec<NodeId> {
    text.split(',').filter(|it| !it.is_empty()).map(|it| NodeId(it.parse().expect("invalid node id"))).collect()
}

fn parse_log_end(text: &str) -> LogEnd {
    let (epoch, offset) = text.split_once('/').expect("expected EPOCH/OFFSET");
    let epoch = LeaderEpoch(epoch.parse().expect("invalid leader epoch"));
    LogEnd { epoch, offset: Offset(offset.parse().expect("invalid offset")) }
}

fn parse_log_report(text: &str, leader_epoch: LeaderEpoch) -> LogReport {
    let (state, end) = match text.split_once(':') {
        Some((state, end)) => (state, Some(end)),
        None if text.contains('/') => (LogState::Intact.name(), Some(text)),
        None => (text, None),
    };
    LogReport { leader_epoch, state: LogState::named(state).expect("invalid log state"), end: end.map(parse_log_end) }
}

impl ScriptRunner {
    fn execute(&mut self, verb: &str, args: &Args<'_>) -> Option<Vec<String>> {
        if let Some(command) = self.command(verb, args) {
            return Some(self.decide(&command));
        }
        match verb {
            "nodes" => {
                let before = self.world.image.clone();
                nodes(args.plain[0]).into_iter().for_each(|node| self.world.join(registration(node.0), None));
                assert!(before != self.world.image, "no node joined");
                Some(Vec::new())
            }
            "recover" => {
                self.world.recover(&nodes(args.named.get("lost").unwrap_or(&"")));
                Some(Vec::new())
            }
            "unset-default-factor" => {
                (self.world.defaults.replication_factor, self.world.defaults.is_factor_capped) = (3, true);
                Some(Vec::new())
            }
            "connected" => {
                self.world.connected = nodes(args.plain.first().unwrap_or(&""));
                Some(Vec::new())
            }
            "disconnected" => {
                self.world.disconnected = nodes(args.plain.first().unwrap_or(&""));
                Some(Vec::new())
            }
            "controllers" => {
                let parse_level =
                    |(node, level): (&&str, &&str)| (nodes(node)[0], level.parse().ok().map(FeatureLevel));
                self.world.controllers = args.named.iter().map(parse_level).collect();
                Some(Vec::new())
            }
            "clock-step" => {
                self.world.step_ms = args.plain[0].parse().expect("the step should be in milliseconds");
                Some(Vec::new())
            }
            "as" => {
                self.world.caller = Owner::new(args.plain.first().unwrap_or(&""));
                Some(Vec::new())
            }
            "max-bytes" => {
                self.world.defaults.max_metadata_bytes = args.plain[0].parse().expect("the limit should be a number");
                Some(Vec::new())
            }
            "usage" => {
                let usage = metadata_usage(&self.world.image, self.world.defaults.max_metadata_bytes);
                Some(usage.iter().map(|it| format!("{} {} {}/{}", it.resource, it.owner, it.used, it.total)).collect())
            }
            "plan" => Some(self.plan(args)),
            "show" => Some(self.show(args.plain[0])),
            _ => self.run_liveness(verb, args),
        }
    }

    fn decide(&mut self, command: &Command) -> Vec<String> {
        let before = self.world.image.clone();
        let (records, reply) = self.world.run(command);
        let printer = Printer { before: &before, after: &self.world.image };
        let mut lines: Vec<String> = records.iter().flat_map(|record| printer.record(record)).collect();
        lines.extend(printer.reply(&reply).into_iter().map(|line| format!("= {line}")));
        lines
    }

    fn topic(&self, name: &str) -> TopicId {
        self.world.image.topics().named(name).map_or_else(|| TopicId(text_id("no-such-topic")), |topic| topic.id)
    }

    /// Returns the newest deleted topic with this name.
    fn deleted_topic(&self, name: &str) -> TopicId {
        let newest = self.world.image.restorable().oldest_first().into_iter().rfind(|it| &*it.topic.name == name);
        newest.map_or_else(|| self.topic(name), |it| it.topic.id)
    }

    fn restore(&self, args: &Args<'_>) -> Command {
        let name = args.named.get("as").copied();
        let replaced = args.has("replace").then(|| self.topic(name.unwrap_or(args.plain[0])));
        let topic = self.deleted_topic(args.plain[0]);
        let accepted_losses = if args.has("accept-loss") { vec![PartitionIndex(0)] } else { Vec::new() };
        let condition = if args.has("no-other-holder") {
            Some(RestoreCondition::NoOtherHolder)
        } else {
            args.number("unread").map(|partitions| RestoreCondition::StillUnread { partitions })
        };
        Command::RestoreTopic {
            topic,
            name: name.map(str::to_owned),
            replaced,
            accepted_losses,
            may_promote: false,
            condition,
        }
        .dry_run_if(args.has("validate-only"))
    }

    fn partition(&self, text: &str) -> (String, PartitionIndex) {
        let (topic, index) = text.rsplit_once('-').expect("expected TOPIC-INDEX");
        (topic.to_owned(), PartitionIndex(index.parse().expect("invalid partition index")))
    }

    /// Parses the script commands `log-ends` and `strays` (both take `NODE orders-0=EPOCH/OFFSET`), and `adopt` and
    /// `purge` (both take a topic name). A stray's end may be followed by `@START`, by `@?` if its start is unknown,
    /// or by `@!` if it is an incomplete copy from Kafka.
    fn log_command(&self, verb: &str, args: &Args<'_>) -> Command {
        let existing =
            |name: &str| self.world.image.topics().named(name).filter(|_| self.world.recovery.has_happened());
        let stray_id = |name: &str| existing(name).map_or_else(|| TopicId(text_id(name)), |topic| topic.id);
        let logs = args.named.iter().map(|(partition, text)| (self.partition(partition), *text));
        match verb {
            "log-ends" => {
                let report = |((name, index), text): ((String, PartitionIndex), &str)| {
                    let topic = self.world.image.topics().named(&name).unwrap();
                    let leader_epoch = topic.partition(index).unwrap().state.leader_epoch;
                    ((topic.id, index), parse_log_report(text, leader_epoch))
                };
                let log_reports = Arc::new(logs.map(report).collect());
                Command::ReportLogs { node: args.node(), epoch: self.world.epoch(args.node()), log_reports }
            }
            "strays" => {
                let mut strays = Strays::new();
                for ((name, index), end) in logs {
                    let topic = strays.entry(stray_id(&name)).or_default();
                    topic.name = name;
                    let (end, start) = end.split_once('@').unwrap_or((end, "0"));
                    topic.partitions.insert(index, parse_log_end(end));
                    match start {
                        "0" => {}
                        "?" => topic.has_unknown_start = true,
                        "!" => topic.copy_error = Some(format!("{}-{index} (a segment is missing)", topic.name)),
                        _ => {
                            topic.starts.insert(index, Offset(start.parse().expect("invalid start offset")));
                        }
                    }
                }
                let (node, strays) = (args.node(), Arc::new(strays));
                Command::ReportStrays { node, epoch: self.world.epoch(node), strays }
            }
            "adopt" => {
                let name = args.named.get("name").map(|name| (*name).to_owned());
                let topic = stray_id(args.plain[0]);
                let allow_deleted_records = args.plain.contains(&"allow-deleted-records");
                let untiered = ("remote.storage.enable".to_owned(), "false".to_owned());
                let configs = if args.plain.contains(&"untiered") { vec![untiered] } else { Vec::new() };
                let partitions = args.number("partitions");
                Command::AdoptStrays(AdoptStrays { topic, name, configs, allow_deleted_records, partitions })
            }
            _ => Command::PurgeStrays { topic: stray_id(args.plain[0]) },
        }
    }

    fn command(&self, verb: &str, args: &Args<'_>) -> Option<Command> {
        let epoch_of = |node| args.number("epoch").map_or_else(|| self.world.epoch(node), BrokerEpoch);
        Some(match verb {
            "bootstrap" => Command::CreateCluster(CreateCluster {
                security: None,
                cluster: ClusterIdentity { id: CLUSTER, ..Default::default() },
                initial_voters: (1..)
                    .map(NodeId)
                    .zip(args.plain.iter().map(|disk| DirectoryId(text_id(disk))))
                    .collect(),
                configs: args.named.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            }),
            "activate" => Command::Activate { node: args.node() },
            "allocate" => Command::AllocateNodeId { directory: DirectoryId(text_id(args.named["disk"])) },
            "register" => Command::Register(self.registration(args)),
            "unfence" => {
                let (node, applied) = (args.node(), args.number("applied").unwrap_or(self.world.index.0));
                Command::Unfence(Unfence { node, epoch: epoch_of(node), applied: MetadataIndex(applied) })
            }
            "fence" => Command::Fence(Fence { node: args.node(), epoch: epoch_of(args.node()) }),
            "shutdown" => Command::ShutDown { node: args.node(), epoch: epoch_of(args.node()) },
            "drain" | "undrain" => Command::Drain { node: args.node(), draining: verb == "drain" },
            "full" => {
                let (node, full) = (args.node(), args.plain[1..].iter().map(|dir| (*dir).to_owned()).collect());
                Command::ReportLogDirs(ReportLogDirs { node, epoch: epoch_of(node), full, failed: Vec::new() })
            }
            "disks" => {
                let node = args.node();
                Command::ReportDiskSize { node, epoch: epoch_of(node), bytes: args.number("bytes")? }
            }
            "cordon" | "uncordon" => {
                let node = args.node();
                Command::ReportCordoned { node, epoch: epoch_of(node), is_cordoned: verb == "cordon" }
            }
            "registry" => {
                let node = args.node();
                Command::ReportSchemaRegistry { node, epoch: epoch_of(node), is_enabled: args.plain[1] == "on" }
            }
            "log-ends" | "strays" | "adopt" | "purge" => self.log_command(verb, args),
            "remove" => Command::Remove { node: args.node(), must_be_empty: args.has("empty") },
            "retire" => Command::Retire { node: args.node() },
            "readmit" => Command::Readmit { node: args.node() },
            "online" => self.report_health(args, ReplicaHealth::Online),
            "impaired" => self.report_health(args, ReplicaHealth::Impaired),
            "offline" => self.report_health(args, ReplicaHealth::Offline),
            "create" => self.create(args),
            "delete" => {
                Command::DeleteTopics(DeleteTopics { topics: self.names(args) }).dry_run_if(args.has("validate-only"))
            }
            "restore" => self.restore(args),
            "cancel-replacement" => Command::CancelReplacement { topic: self.topic(args.plain[0]) },
            "drop" => {
                let topics = vec![(self.deleted_topic(args.plain[1]), vec![PartitionIndex(0)])];
                Command::DropDeletedCopies { node: args.node(), topics }
            }
            "expire" => Command::PurgeExpiredTopics,
            "grow" => self.grow(args),
            "isr" => self.alter(args),
            "elect" => self.elect(args),
            "reassign" => {
                let (topic, partition) = self.partition(args.plain[0]);
                let replicas = args.named.get("to").map(|list| nodes(list));
                let partitions = vec![Reassignment { topic, partition, replicas }];
                let keeps_replication_factor = args.has("same-factor");
                let throttle = args.number("throttle");
                Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor, throttle })
            }
            "rebalance" => {
                let partitions = Some(find_imbalanced(&self.world.image, self.world.now));
                Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions })
            }
            "config" => self.configure(args),
            "features" => Self::update_features(args),
            "producer-ids" => Command::AllocateProducerIds { node: args.node(), epoch: epoch_of(args.node()) },
            _ => return security::command(verb, args),
        })
    }

    fn registration(&self, args: &Args<'_>) -> Register {
        let node = args.node();
        let mut it = registration(node.0);
        if let Some(incarnation) = args.named.get("incarnation") {
            it.incarnation = IncarnationId(text_id(incarnation));
        }
        if let Some(disks) = args.named.get("disk") {
            it.directories = disks.split(',').map(|disk| DirectoryId(text_id(disk))).collect();
        }
        it.boot = match args.named.get("boot") {
            Some(&"process-crash") => BootKind::ProcessCrash,
            Some(&"machine-crash") => BootKind::MachineCrash,
            _ => BootKind::Clean,
        };
        it.rack = args.named.get("rack").map(|rack| (*rack).to_owned());
        it.max_feature_level = args.number("level").map_or(FeatureLevel::MAX, FeatureLevel);
        let before = self.world.image.nodes().last_registration(node).map(|node| node.epoch);
        let previous_epoch = args.number("previous").map(BrokerEpoch).or(before);
        let cluster = args.named.get("cluster").map_or(CLUSTER, |cluster| ClusterId(text_id(cluster)));
        Register { cluster, node, previous_epoch, registration: it }
    }

    fn report_health(&self, args: &Args<'_>, health: ReplicaHealth) -> Command {
        let node = args.node();
        let replicas = args.plain[1..].iter().map(|text| self.partition(text));
        let replicas = replicas.map(|(topic, index)| (self.topic(&topic), index)).collect();
        let epoch = args.number("epoch").map_or_else(|| self.world.epoch(node), BrokerEpoch);
        Command::ReportHealth(ReportHealth { node, epoch, health, replicas })
    }

    fn create(&self, args: &Args<'_>) -> Command {
        let reserved = ["partitions", "replicas", "assign"];
        let configs = args.named.iter().filter(|(key, _)| !reserved.contains(key));
        let assigned = args.named.get("assign").map_or(Vec::new(), |text| text.split('/').collect());
        let topic = NewTopic {
            name: String::new(),
            partitions: args.number("partitions").unwrap_or(-1),
            replication_factor: args.number("replicas").unwrap_or(-1),
            assignments: (0..).map(PartitionIndex).zip(assigned.into_iter().map(nodes)).collect(),
            configs: configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        };
        let names = args.plain.iter().filter(|word| **word != "validate-only");
        let expand_name = |name: &str| match name.split_once('*') {
            Some((letter, times)) => letter.repeat(times.parse().expect("invalid repeat count")),
            None => name.trim_matches('"').to_owned(),
        };
        let named = |name: &&str| NewTopic { name: expand_name(name), ..topic.clone() };
        let topics = names.map(named).collect();
        Command::CreateTopics(CreateTopics { topics }).dry_run_if(args.has("validate-only"))
    }

    fn names(&self, args: &Args<'_>) -> Vec<TopicNameOrId> {
        let names = args.plain.iter().filter(|word| **word != "validate-only");
        let names = names.map(|name| TopicNameOrId::Name((*name).to_owned()));
        names.chain(args.named.get("id").map(|name| TopicNameOrId::Id(self.topic(name)))).collect()
    }

    fn grow(&self, args: &Args<'_>) -> Command {
        let topic = |name: &str| NewPartitions {
            name: name.to_owned(),
            count: args.number("to").expect("grow needs to="),
            assignments: args.named.get("assign").map(|text| text.split('/').map(nodes).collect()),
        };
        let topics = args.plain[0].split(',').map(topic).collect();
        Command::CreatePartitions(CreatePartitions { topics }).dry_run_if(args.has("validate-only"))
    }

    /// Builds an ISR change. The sender and the epochs default to the partition's current leader and epochs.
    fn alter(&self, args: &Args<'_>) -> Command {
        let (name, index) = self.partition(args.plain[0]);
        let topic = self.topic(args.named.get("id").unwrap_or(&name.as_str()));
        let now = self.world.image.topics().get(topic).and_then(|topic| topic.partition(index));
        let state = now.map(|partition| partition.state).unwrap_or_default();
        let leader = args.number("by").map(NodeId).or(state.leader).unwrap_or_default();
        let member = |node| IsrMember {
            node,
            epoch: args.number(&format!("epoch-of-{node}")).map_or_else(|| self.world.epoch(node), BrokerEpoch),
        };
        let recovery = if args.has("recovering") { LeaderRecovery::Recovering } else { LeaderRecovery::Recovered };
        let change = AlterPartition {
            topic,
            partition: index,
            leader_epoch: args.number("leader-epoch").map_or(state.leader_epoch, LeaderEpoch),
            partition_epoch: args.number("partition-epoch").map_or(state.partition_epoch, PartitionEpoch),
            isr: nodes(args.named["isr"]).into_iter().map(member).collect(),
            recovery,
            flushed: args.has("flushed"),
        };
        let epoch = args.number("epoch").map_or_else(|| self.world.epoch(leader), BrokerEpoch);
        Command::AlterPartitions(AlterPartitions { leader, epoch, partitions: vec![change] })
    }

    fn elect(&self, args: &Args<'_>) -> Command {
        let kind = if args.has("unclean") { ElectionKind::Unclean } else { ElectionKind::Preferred };
        let named = || args.plain[1..].iter().map(|text| self.partition(text)).collect();
        Command::ElectLeaders(ElectLeaders { kind, partitions: (!args.has("all")).then(named) })
    }

    fn configure(&self, args: &Args<'_>) -> Command {
        let target = match args.plain[0] {
            "cluster" => ConfigTarget::Cluster,
            text => match text.strip_prefix("node:") {
                Some(node) => ConfigTarget::Node(nodes(node)[0]),
                None => match text.strip_prefix("group:") {
                    Some(group) => ConfigTarget::Group(group.to_owned()),
                    None => ConfigTarget::Topic(text.to_owned()),
                },
            },
        };
        let operation = |(key, value): (&&str, &&str)| match key.split_at(key.len() - 1) {
            (key, "+") => (key.to_owned(), ConfigOperation::Append((*value).to_owned())),
            (key, "-") => (key.to_owned(), ConfigOperation::Subtract((*value).to_owned())),
            _ if value.is_empty() => ((*key).to_owned(), ConfigOperation::Delete),
            _ => ((*key).to_owned(), ConfigOperation::Set((*value).to_owned())),
        };
        let operations = args.named.iter().map(operation).collect();
        let resources = vec![ConfigAlteration { target, operations, replace_all: args.has("replace") }];
        Command::AlterConfigs(AlterConfigs { resources }).dry_run_if(args.has("validate-only"))
    }

    fn update_features(args: &Args<'_>) -> Command {
        let is_downgrade = args.has("downgrade");
        let update = |(feature, level): (&&str, &&str)| FeatureUpdate {
            feature: (*feature).to_owned(),
            level: level.parse().expect("invalid feature level"),
            is_downgrade,
        };
        let updates = args.named.iter().map(update).collect();
        Command::UpdateFeatures(UpdateFeatures { updates }).dry_run_if(args.has("validate-only"))
    }

    /// Returns the planned reassignments, one per line.
    fn plan(&self, args: &Args<'_>) -> Vec<String> {
        let evacuated = nodes(args.named.get("evacuate").unwrap_or(&"")).into_iter().collect();
        let planned = plan(&self.world.image, &evacuated);
        let list = |nodes: &[NodeId]| nodes.iter().map(|it| it.to_string()).collect::<Vec<_>>().join(",");
        let format_move = |it: &Reassignment| {
            format!("{}-{} to={}", it.topic, it.partition, list(it.replicas.as_deref().unwrap_or_default()))
        };
        planned.iter().map(format_move).collect()
    }

    fn show(&self, name: &str) -> Vec<String> {
        let topic = self.world.image.topics().named(name).expect("the topic should exist");
        topic.partitions().map(|(index, it)| format!("{name}-{index} {}", describe(it))).collect()
    }

    /// Runs a failure detector command, such as `at 120 broken 1` or `until 900 heartbeats=2,3`.
    fn run_liveness(&mut self, verb: &str, args: &Args<'_>) -> Option<Vec<String>> {
        let time = Millis(args.plain.first()?.parse().ok()?);
        match verb {
            "at" => {
                self.now = time;
                let reporter = args.number("by").map_or(NodeId(0), NodeId);
                for node in nodes(args.plain.get(2)?) {
                    match *args.plain.get(1)? {
                        "track" => self.liveness.track(node, time),
                        "heartbeat" => self.liveness.on_heartbeat(node, time),
                        "closed" => self.liveness.on_stream_closed(node, true, time),
                        "broken" => self.liveness.on_stream_closed(node, false, time),
                        "probe-refused" => self.liveness.on_probe_refused(node),
                        "probe-accepted" => self.liveness.on_probe_accepted(node),
                        "probe-response" => self.liveness.on_probe_response(node, time),
                        "probe-failed" => self.liveness.on_probe_failed(node, time),
                        "unreachable" => self.liveness.on_peer_report(reporter, node, time),
                        _ => return None,
                    }
                }
                Some(Vec::new())
            }
            "until" => Some(self.tick_until(time, args)),
            "suspects" => {
                let suspects = self.liveness.suspects(time).into_iter().map(|node| node.to_string());
                Some(vec![format!("suspects: {}", suspects.collect::<Vec<_>>().join(","))])
            }
            _ => None,
        }
    }

    /// Advances time while only the nodes in the script's `heartbeats=` argument send heartbeats. Lists fenced nodes.
    fn tick_until(&mut self, until: Millis, args: &Args<'_>) -> Vec<String> {
        let alive = nodes(args.named.get("heartbeats").unwrap_or(&""));
        let mut lines = Vec::new();
        let step = args.number("stall").unwrap_or(50);
        while self.now.0 + step <= until.0 {
            self.now = Millis(self.now.0 + step);
            alive.iter().for_each(|node| self.liveness.on_heartbeat(*node, self.now));
            for verdict in self.liveness.tick(self.now, !args.has("unconfirmed")) {
                lines.push(format!("{}: fence {}, {}", self.now, verdict.node, verdict.reason));
                self.liveness.forget(verdict.node);
            }
        }
        lines
    }
}

/// A formatter that turns metadata records and replies into script output.
struct Printer<'a> {
    before: &'a Image,
    after: &'a Image,
}

impl Printer<'_> {
    fn name(&self, topic: TopicId) -> String {
        let topics = [self.after, self.before].map(Image::topics);
        let topic = topics.into_iter().find_map(|topics| topics.get(topic));
        topic.map_or_else(|| "?".to_owned(), |topic| topic.name.to_string())
    }

    fn record(&self, record: &MetadataRecord) -> Vec<String> {
        vec![match record {
            MetadataRecord::ClusterCreated { .. } => "ClusterCreated".to_owned(),
            MetadataRecord::FeatureLevelSet { level } => format!("FeatureLevelSet {level}"),
            MetadataRecord::FeatureSet { feature, level } => format!("FeatureSet {feature}={level}"),
            MetadataRecord::ControllerActivated { node, epoch, activation } => {
                format!("ControllerActivated {node} epoch={epoch} activation={}", activation.0)
            }
            MetadataRecord::NodeIdAllocated { node, .. } => format!("NodeIdAllocated {node}"),
            MetadataRecord::NodeRegistered { node, epoch, registration, .. } => {
                format!("NodeRegistered {node} epoch={epoch} boot={:?}", registration.boot)
            }
            MetadataRecord::NodeFenced { node, .. } => format!("NodeFenced {node}"),
            MetadataRecord::NodeUnfenced { node, .. } => format!("NodeUnfenced {node}"),
            MetadataRecord::NodeShuttingDown { node, .. } => format!("NodeShuttingDown {node}"),
            MetadataRecord::NodeDraining { node, draining } => format!("NodeDraining {node} {draining}"),
            MetadataRecord::NodeReadmission { node, is_awaited } => format!("NodeReadmission {node} {is_awaited}"),
            MetadataRecord::NodeDiskSize { node, bytes } => format!("NodeDiskSize {node} {bytes}"),
            MetadataRecord::NodeCordoned { node, is_cordoned } => format!("NodeCordoned {node} {is_cordoned}"),
            MetadataRecord::NodeSchemaRegistry { node, is_enabled } => {
                format!("NodeSchemaRegistry {node} {is_enabled}")
            }
            MetadataRecord::NodeLogDirs { node, full, .. } => format!("NodeLogDirs {node} {}", full.join(" ")),
            MetadataRecord::NodeStrays { node, strays } => format!("NodeStrays {node} topics={}", strays.len()),
            MetadataRecord::NodeSavedStarts { node, saved_starts } => {
                format!("NodeSavedStarts {node} partitions={}", saved_starts.len())
            }
            MetadataRecord::NodeLogReports { node, log_reports } => {
                format!("NodeLogReports {node} partitions={}", log_reports.len())
            }
            MetadataRecord::TopicTombstones { topics } => format!("TopicTombstones count={}", topics.len()),
            MetadataRecord::NodeRemoved { node } => format!("NodeRemoved {node}"),
            MetadataRecord::TopicCreated { name, .. } => format!("TopicCreated {name}"),
            MetadataRecord::TopicDeleted { topic } => format!("TopicDeleted {}", self.name(*topic)),
            MetadataRecord::TopicSoftDeleted { topic, .. } => format!("TopicSoftDeleted {}", self.name(*topic)),
            MetadataRecord::TopicRestored { topic, .. } => format!("TopicRestored {}", self.name(*topic)),
            MetadataRecord::ForeignEpochsSet { topic, epochs } => {
                let ranges: Vec<String> = epochs.0.iter().map(|it| format!("{}..{}", it.start, it.end)).collect();
                format!("ForeignEpochsSet {} {}", self.name(*topic), ranges.join(","))
            }
            MetadataRecord::TopicPurged { .. } => "TopicPurged".to_owned(),
            MetadataRecord::DeletedTopicRenamed { name, .. } => format!("DeletedTopicRenamed {name}"),
            MetadataRecord::DeletedCopiesDropped { node, .. } => format!("DeletedCopiesDropped {node}"),
            MetadataRecord::PartitionsCreated { topic, first, partitions } => {
                let name = self.name(*topic);
                let indexed = (first.0..).zip(partitions);
                return indexed.map(|(index, it)| format!("Partition {name}-{index} {}", describe(it))).collect();
            }
            MetadataRecord::PartitionsReassigned { topic, partitions } => {
                let name = self.name(*topic);
                let lines = partitions.iter().map(|(index, it)| format!("Partition {name}-{index} {}", describe(it)));
                return lines.collect();
            }
            MetadataRecord::PartitionsChanged { topic, changes } => {
                let name = self.name(*topic);
                let image = if self.after.topics().get(*topic).is_some() { self.after } else { self.before };
                let partition = |index| image.topics().get(*topic).and_then(|topic| topic.partition(index));
                let now = changes.iter().map(|change| {
                    let replicas = partition(change.partition).expect("the partition should exist").replicas.clone();
                    let changed = Partition { replicas, state: change.state };
                    format!("Partition {name}-{} {}", change.partition, describe(&changed))
                });
                return now.collect();
            }
            MetadataRecord::ConfigSet { scope, key, value } => format!("ConfigSet {} {key}={value}", self.scope(scope)),
            MetadataRecord::ConfigUnset { scope, key } => format!("ConfigUnset {} {key}", self.scope(scope)),
            MetadataRecord::OwnerSet { scope, owner } => format!("OwnerSet {} {owner}", self.scope(scope)),
            MetadataRecord::ProducerIdsAllocated { node, next, .. } => {
                format!("ProducerIdsAllocated {node} next={next}")
            }
            other => security::format_record(other),
        }]
    }

    fn scope(&self, scope: &ConfigScope) -> String {
        match scope {
            ConfigScope::Cluster => "cluster".to_owned(),
            ConfigScope::Node(node) => format!("node:{node}"),
            ConfigScope::Topic(topic) => self.name(*topic),
            ConfigScope::Group(group) => format!("group:{group}"),
        }
    }

    fn reply(&self, reply: &Result<Reply, Rejection>) -> Vec<String> {
        let altered = |it: &AlteredPartition| format!("{}-{}", self.name(it.topic), it.partition);
        match reply {
            Err(error) => vec![error.to_string()],
            Ok(Reply::Done) => vec!["done".to_owned()],
            Ok(Reply::NodeId(node)) => vec![format!("node {node}")],
            Ok(Reply::Registered { epoch }) => vec![format!("epoch {epoch}")],
            Ok(Reply::Unfenced(active)) => vec![if *active { "active" } else { "not yet" }.to_owned()],
            Ok(Reply::ShuttingDown { still_leads }) => vec![format!("still leads {still_leads}")],
            Ok(Reply::CreatedTopics(topics)) => topics.iter().map(format_created).collect(),
            Ok(Reply::DeletedTopics(topics)) => topics.iter().map(format_deleted).collect(),
            Ok(Reply::ExpandedTopics(topics)) => {
                topics.iter().map(|it| format_outcome(&it.name, &it.outcome)).collect()
            }
            Ok(Reply::AlteredPartitions(all)) => {
                all.iter().map(|it| format_outcome(&altered(it), &it.outcome)).collect()
            }
            Ok(Reply::PartitionOutcomes(all)) if all.is_empty() => vec!["no partitions".to_owned()],
            Ok(Reply::PartitionOutcomes(all)) => {
                all.iter().map(|it| format_outcome(&format!("{}-{}", it.topic, it.partition), &it.outcome)).collect()
            }
            Ok(Reply::AlteredConfigs(all)) => {
                all.iter().map(|it| format_outcome(&format_target(&it.target), &it.outcome)).collect()
            }
            Ok(Reply::ProducerIds(block)) => vec![format!("{} ids from {}", block.len, block.first)],
            Ok(Reply::Outcomes(all)) => {
                all.iter().enumerate().map(|(index, it)| format_outcome(&index.to_string(), it)).collect()
            }
            Ok(Reply::MirrorSynced(all)) => all.iter().map(|(name, error)| format!("{name}: {error}")).collect(),
            Ok(Reply::DeletedAcls(all)) => {
                let count = |it: &Result<Vec<_>, _>| format!("{} deleted", it.as_ref().map_or(0, Vec::len));
                all.iter().map(|it| format_outcome(&count(it), it)).collect()
            }
        }
    }
}

/// Formats the success or rejection of one item in a controller request, for the script's output.
fn format_outcome<T>(label: &str, outcome: &Result<T, Rejection>) -> String {
    match outcome {
        Ok(_) => format!("{label}: done"),
        Err(error) => format!("{label}: {error}"),
    }
}

fn format_created(it: &CreatedTopic) -> String {
    match &it.outcome {
        Ok(shape) => format!("{}: {} x {}", it.name, shape.partitions, shape.replication_factor),
        error => format_outcome(&it.name, error),
    }
}

fn format_deleted(it: &DeletedTopic) -> String {
    format_outcome(it.name.as_deref().unwrap_or("?"), &it.outcome)
}

fn format_target(format_target: &ConfigTarget) -> String {
    match format_target {
        ConfigTarget::Cluster => "cluster".to_owned(),
        ConfigTarget::Node(node) => format!("node:{node}"),
        ConfigTarget::Topic(name) => name.clone(),
        ConfigTarget::Group(name) => format!("group:{name}"),
    }
}

/// Formats a partition's replicas and state as one line.
fn describe(partition: &Partition) -> String {
    let list = |nodes: &mut dyn Iterator<Item = NodeId>| nodes.map(|it| it.to_string()).collect::<Vec<_>>().join(",");
    let state = &partition.state;
    let mut line = format!("replicas={}", list(&mut partition.replicas.iter().copied()));
    let leader = state.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
    let _ = write!(line, " leader={leader} isr={}", list(&mut partition.isr()));
    if !state.elr.is_empty() {
        let _ = write!(line, " elr={}", list(&mut partition.elr()));
    }
    if !state.flushed.is_empty() {
        let _ = write!(line, " flushed={}", list(&mut partition.members(state.flushed)));
    }
    if !state.offline.is_empty() {
        let _ = write!(line, " offline={}", list(&mut partition.members(state.offline)));
    }
    if !state.impaired.is_empty() {
        let _ = write!(line, " impaired={}", list(&mut partition.members(state.impaired)));
    }
    if !state.adding.is_empty() {
        let _ = write!(line, " adding={}", list(&mut partition.members(state.adding)));
    }
    if !state.removing.is_empty() {
        let _ = write!(line, " removing={}", list(&mut partition.members(state.removing)));
    }
    if let Some(rate) = state.throttle {
        let _ = write!(line, " throttle={rate}");
    }
    if let Some(last) = state.last_known_leader {
        let _ = write!(line, " last={last}");
    }
    let _ = write!(line, " epochs={}/{}", state.leader_epoch, state.partition_epoch);
    if state.recovery == LeaderRecovery::Recovering {
        line.push_str(" RECOVERING");
    }
    if state.awaits_recovery {
        line.push_str(" AWAITS-RECOVERY");
    }
    if let Some(epoch) = state.unclean_epoch {
        let _ = write!(line, " unclean={epoch}");
    }
    line
}
