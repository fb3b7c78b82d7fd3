//! Runs the scripts in `tests/scripts/replica/*.txt`. Each line has a command, then `->` and the expected output.
//!
//! `UPDATE=1 cargo test scripts` rewrites the expected output. Review the diff afterwards.

#![allow(clippy::disallowed_methods, reason = "the scripts are repository files, not node data")]

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use crate::base::ids::*;
use crate::base::time::Millis;
use crate::record::{AbortedTransaction, EndTxnMarker, TransactionMarker, TxnOutcome};
use crate::replication_rules::effect::*;
use crate::replication_rules::follower::{DataAction, DataHeader, Follower, Leadership, Watermarks};
use crate::replication_rules::isr::{BrokerStatus, IsrPolicy, IsrProposal, ProposalOutcome, ReplicaInfo};
use crate::replication_rules::leader::{Acks, Leader, LeaderAssignment};
use crate::replication_rules::producers::{
    BatchCheck, BatchInfo, ProducerRow, ProducerStamp, Producers, Rollback, Sequence,
};
use crate::replication_rules::waiters::ProduceWaiters;
use crate::replication_rules::{Durability, EpochEnd, EpochLookup, LogOffsets, StreamId};

/// The column at which `->` is aligned, unless the command is longer.
const ARROW_COLUMN: usize = 62;

#[test]
fn scripts_produce_expected_output() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/replica");
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    scripts.sort();
    assert!(scripts.len() >= 20, "only {} scripts were found", scripts.len());
    let mut differing = Vec::new();
    for script in scripts {
        let expected = std::fs::read_to_string(&script).unwrap();
        let actual = run(&expected);
        if actual == expected {
            continue;
        }
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&script, &actual).unwrap();
        } else {
            differing.push(format!("{}\n{}", script.display(), diff(&expected, &actual)));
        }
    }
    assert!(differing.is_empty(), "script output differs; rerun with UPDATE=1 to accept it\n{}", differing.join("\n"));
}

fn run(script: &str) -> String {
    let mut harness = Harness::new();
    script.lines().map(|line| harness.run_line(line) + "\n").collect()
}

fn diff(expected: &str, actual: &str) -> String {
    let pairs = expected.lines().zip(actual.lines()).enumerate().filter(|(_, (old, new))| old != new);
    pairs.map(|(at, (old, new))| format!("line {}\n  - {old}\n  + {new}\n", at + 1)).collect()
}

/// The words of one script line, split into positional and `key=value` arguments.
struct Args<'a> {
    positional: Vec<&'a str>,
    named: BTreeMap<&'a str, &'a str>,
}

impl<'a> Args<'a> {
    fn parse(line: &'a str) -> Self {
        let (named, positional): (Vec<&str>, Vec<&str>) = line.split_whitespace().partition(|word| word.contains('='));
        Self { positional, named: named.into_iter().map(|word| word.split_once('=').unwrap()).collect() }
    }

    fn position(&self, position: usize) -> i64 {
        number(
            self.positional.get(position).unwrap_or_else(|| panic!("a number is missing after {:?}", self.positional)),
        )
    }

    fn has(&self, word: &str) -> bool {
        self.positional.contains(&word)
    }

    fn value(&self, key: &str) -> Option<i64> {
        self.named.get(key).map(|text| number(text))
    }

    fn value_or(&self, key: &str, default: i64) -> i64 {
        self.value(key).unwrap_or(default)
    }

    fn nodes(&self, key: &str) -> Option<Vec<NodeId>> {
        let text = self.named.get(key)?;
        Some(text.split(',').filter(|id| !id.is_empty()).map(|id| NodeId(number(id) as i32)).collect())
    }
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or_else(|_| panic!("{text:?} should be a number"))
}

/// A log's leader epochs as given in a script, as `(epoch, start offset)` pairs.
#[derive(Default)]
struct Epochs {
    starts: Vec<(LeaderEpoch, Offset)>,
    log_end: Offset,
    compacted_to: Offset,
    expired_to: Offset,
}

impl EpochLookup for Epochs {
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let index = self.starts.iter().rposition(|(known, _)| *known <= epoch)?;
        let end = self.starts.get(index + 1).map_or(self.log_end, |(_, start)| *start);
        Some(EpochEnd { epoch: self.starts[index].0, end })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.starts.iter().rev().find(|(_, start)| *start < self.log_end).map(|(epoch, _)| *epoch)
    }

    fn compacted_to(&self) -> Offset {
        self.compacted_to
    }

    fn expired_to(&self) -> Offset {
        self.expired_to
    }
}

/// The state that a script runs against: one replica, its producers, its waiters and a clock.
struct Harness {
    now: Millis,
    leader: Option<Leader>,
    follower: Option<Follower>,
    assignment: LeaderAssignment,
    policy: IsrPolicy,
    epochs: Epochs,
    producers: Producers,
    log_end: Offset,
    high_watermark: Offset,
    produce_waiters: ProduceWaiters<String>,
    output: Vec<String>,
}

impl Harness {
    fn new() -> Self {
        let assignment = LeaderAssignment {
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            unclean_epoch: None,
            replicas: Vec::new(),
            awaits_flush: false,
        };
        Self {
            now: Millis(0),
            leader: None,
            follower: None,
            assignment,
            policy: policy(&Args::parse("")),
            epochs: Epochs::default(),
            producers: Producers::new(usize::MAX),
            log_end: Offset(0),
            high_watermark: Offset(0),
            produce_waiters: ProduceWaiters::default(),
            output: Vec::new(),
        }
    }

    fn run_line(&mut self, line: &str) -> String {
        if line.trim().is_empty() || line.starts_with('#') {
            return line.to_owned();
        }
        let (command, rest) = line.split_once("->").unwrap_or((line, ""));
        let comment = rest.find("# ").map_or("", |at| &rest[at..]);
        let args = Args::parse(command);
        self.output.clear();
        if let Some(at) = args.value("at") {
            self.now = Millis(at as u64);
        }
        self.dispatch(&args);
        let output = if self.output.is_empty() { "-".to_owned() } else { self.output.join(", ") };
        let gap = if comment.is_empty() { "" } else { "  " };
        format!("{:ARROW_COLUMN$} -> {output}{gap}{comment}", command.trim_end())
    }

    fn dispatch(&mut self, args: &Args<'_>) {
        match args.positional[0] {
            "replica" => self.replica(args),
            "lead" => self.lead(args),
            "append" | "flush" | "open" | "ack" | "close" | "tick" | "metadata" | "broker" | "policy" | "outcome"
            | "log_start" | "clean" => self.leader_event(args),
            "may_append" | "latest" | "low_watermark" | "isr" | "isolated" | "may_throttle" | "resign" => {
                self.leader_query(args)
            }
            "follow" | "detach" | "connect" | "opened" | "data" | "flushed" | "watermarks" | "moved_start"
            | "closed" | "truncated" | "restarted" | "rebuild" | "cleaned" | "all_cleaned" | "saved_expiry" => {
                self.follower_event(args)
            }
            "producers" | "produce" | "replicate" | "marker" | "offsets" | "truncate" | "expire" | "restart"
            | "snapshot" | "committed" | "stable" => self.producer_event(args),
            _ => self.waiter_event(args),
        }
    }

    fn emit(&mut self, text: impl Display) {
        self.output.push(text.to_string());
    }

    fn set_epochs(&mut self, args: &Args<'_>) {
        if let Some(text) = args.named.get("epochs") {
            let start = |pair: &str| pair.split_once('@').map(|(epoch, start)| (number(epoch), number(start))).unwrap();
            let pairs = text.split(',').map(start);
            self.epochs.starts = pairs.map(|(epoch, start)| (LeaderEpoch(epoch as i32), Offset(start))).collect();
        }
    }

    /// `replica end=20 [start=0] [flushed=20] [hw=0] [epochs=1@0,2@10] [compacted=0] [expired=0]`
    fn replica(&mut self, args: &Args<'_>) {
        self.set_epochs(args);
        let end = args.value_or("end", 0);
        self.epochs.log_end = Offset(end);
        self.epochs.compacted_to = Offset(args.value_or("compacted", 0));
        self.epochs.expired_to = Offset(args.value_or("expired", 0));
        let flushed_end = Offset(args.value_or("flushed", end));
        let log = LogOffsets::new(Offset(args.value_or("start", 0)), Offset(end), flushed_end);
        self.leader = None;
        self.follower = Some(Follower::new(log, Offset(args.value_or("hw", 0))));
    }

    /// `lead <me> epoch=5 [replicas=1,2,3] [isr=1,2,3] [adding=] [min=2] [lag=10000] [fsync]`
    fn lead(&mut self, args: &Args<'_>) {
        let leader_epoch = LeaderEpoch(args.value_or("epoch", 1) as i32);
        self.assignment.leader_epoch = leader_epoch;
        self.assignment.partition_epoch = PartitionEpoch(args.value_or("partition_epoch", 1) as i32);
        self.assignment.replicas.clear();
        self.assign(args, &[NodeId(1), NodeId(2), NodeId(3)]);
        let follower = self.follower.take().expect("`replica` or `resign` must come before `lead`");
        self.epochs.starts.push((leader_epoch, follower.log().end));
        let mut effects = Vec::new();
        let me = NodeId(args.position(1) as i32);
        self.policy = policy(args);
        self.leader = Some(follower.lead(me, &self.assignment, self.policy, self.now, &mut effects));
        self.emit_leader_effects(effects);
    }

    /// Updates the partition's replica assignment from a script command. Each broker's epoch is 100 plus its id.
    fn assign(&mut self, args: &Args<'_>, replicas: &[NodeId]) {
        let ids = args.nodes("replicas").unwrap_or_else(|| replicas.to_vec());
        let isr = args.nodes("isr");
        let adding = args.nodes("adding");
        let old = std::mem::take(&mut self.assignment.replicas);
        for id in ids {
            let initial =
                BrokerStatus { broker_epoch: BrokerEpoch(100 + i64::from(id.0)), active: true, disk_full: false };
            let old = old.iter().find(|replica| replica.id == id);
            self.assignment.replicas.push(ReplicaInfo {
                id,
                in_isr: isr.as_ref().map_or_else(|| old.is_none_or(|old| old.in_isr), |isr| isr.contains(&id)),
                adding: adding
                    .as_ref()
                    .map_or_else(|| old.is_some_and(|old| old.adding), |adding| adding.contains(&id)),
                status: old.map_or(initial, |old| old.status),
            });
        }
    }

    fn leader_event(&mut self, args: &Args<'_>) {
        let mut effects = Vec::new();
        let now = self.now;
        let leader = self.leader.as_mut().expect("`lead` must come before this command");
        match args.positional[0] {
            "append" => {
                self.epochs.log_end = Offset(args.position(1));
                leader.on_appended(Offset(args.position(1)), now, &mut effects);
            }
            "flush" => leader.on_flushed(Offset(args.position(1)), now, &mut effects),
            "log_start" => leader.on_log_start(Offset(args.position(1))),
            "clean" => leader.on_cleaned(Offset(args.position(1)), &mut effects),
            "tick" => leader.tick(now, &mut effects),
            "close" => leader.on_stream_closed(StreamId(args.position(1) as u64), now, &mut effects),
            "ack" => leader.on_ack(NodeId((args.position(1) / 10) as i32), &ack(args), now, &mut effects),
            "policy" => {
                self.policy = policy(args);
                leader.on_partition_changed(&self.assignment, self.policy, now, &mut effects);
            }
            "open" => {
                let (follower, open) = parse_open(args, leader.leader_epoch());
                let opened = leader.on_open(follower, &open, &self.epochs, now, &mut effects);
                self.output.push(opened_text(&opened));
            }
            "outcome" => {
                let attempt = args.value_or("attempt", 1) as u32;
                let leader_epoch = LeaderEpoch(args.value_or("epoch", i64::from(leader.leader_epoch().0)) as i32);
                let partition_epoch = leader.partition_epoch();
                let flushed = args.has("flushed");
                let (isr, lagging) = Default::default();
                let proposal = IsrProposal { attempt, leader_epoch, partition_epoch, isr, lagging, flushed };
                leader.on_proposal_outcome(&proposal, outcome(args), now, &mut effects);
            }
            "metadata" => {
                let next = i64::from(self.assignment.partition_epoch.0) + 1;
                self.assignment.partition_epoch = PartitionEpoch(args.value_or("partition_epoch", next) as i32);
                let ids: Vec<_> = self.assignment.replicas.iter().map(|replica| replica.id).collect();
                self.assign(args, &ids);
                self.assignment.awaits_flush = args.has("awaits_flush");
                if args.named.contains_key("min") {
                    self.policy = policy(args);
                }
                let leader = self.leader.as_mut().unwrap();
                leader.on_partition_changed(&self.assignment, self.policy, now, &mut effects);
            }
            "broker" => {
                let id = NodeId(args.position(1) as i32);
                let broker_epoch = BrokerEpoch(args.value_or("epoch", 100 + i64::from(id.0)));
                let active = !args.has("fenced") && !args.has("shutting_down");
                let status = BrokerStatus { broker_epoch, active, disk_full: args.has("full") };
                for replica in self.assignment.replicas.iter_mut().filter(|replica| replica.id == id) {
                    replica.status = status;
                }
                leader.on_broker_changed(id, status, now, &mut effects);
            }
            other => panic!("unknown command: {other}"),
        }
        self.emit_leader_effects(effects);
    }

    fn leader_query(&mut self, args: &Args<'_>) {
        let leader = self.leader.as_ref().expect("`lead` must come before this command");
        let result = match args.positional[0] {
            "may_append" if args.has("all") => leader.may_append(Acks::All).map_or_else(|e| e.to_string(), |()| yes()),
            "may_append" => leader.may_append(Acks::Leader).map_or_else(|e| e.to_string(), |()| yes()),
            "latest" => leader.latest_offset().map_or_else(|e| e.to_string(), |offset| offset.to_string()),
            "low_watermark" => leader.low_watermark().to_string(),
            "isr" => format!("{} under min isr: {}", list(&leader.isr()), leader.is_under_min_isr()),
            "isolated" => leader.is_isolated().to_string(),
            "may_throttle" => leader.may_throttle(StreamId(args.position(1) as u64), self.now).to_string(),
            _ => {
                let follower = self.leader.take().unwrap().resign();
                let text = format!("replica end={} hw={}", follower.log().end, follower.high_watermark());
                self.follower = Some(follower);
                text
            }
        };
        self.emit(result);
    }

    fn emit_leader_effects(&mut self, effects: Vec<LeaderEffect>) {
        for effect in effects {
            let text = match effect {
                LeaderEffect::HighWatermark(offset) => format!("high watermark {offset}"),
                LeaderEffect::AllCleanedTo(offset) => format!("all cleaned to {offset}"),
                LeaderEffect::WakeAt(at) => format!("wake at {}", at.0),
                LeaderEffect::RejectStream(stream) => format!("reject stream {}", stream.0),
                LeaderEffect::ProposeIsr(proposal) => {
                    let isr: Vec<_> = proposal.isr.iter().map(|(id, epoch)| format!("{id}@{epoch}")).collect();
                    let (attempt, leader_epoch) = (proposal.attempt, proposal.leader_epoch);
                    let epochs = format!("epoch {leader_epoch}/{}", proposal.partition_epoch);
                    let flushed = if proposal.flushed { " flushed" } else { "" };
                    format!("propose #{attempt} {} {epochs}{flushed}", isr.join(" "))
                }
            };
            self.output.push(text);
        }
    }

    fn follower_event(&mut self, args: &Args<'_>) {
        let mut effects = Vec::new();
        let follower = self.follower.as_mut().expect("`replica` must come before this command");
        let stream = || StreamId(args.position(1) as u64);
        match args.positional[0] {
            "follow" => {
                let leader_epoch = LeaderEpoch(args.value_or("epoch", 1) as i32);
                let leader = NodeId(args.position(1) as i32);
                let unclean_epoch = args.value("unclean").map(|epoch| LeaderEpoch(epoch as i32));
                let leadership = Leadership {
                    leader,
                    leader_epoch,
                    unclean_epoch,
                    is_being_added: false,
                    is_in_isr: args.has("in_isr"),
                };
                follower.follow(leadership, &mut effects);
            }
            "detach" => follower.detach(),
            "rebuild" => follower.mark_rebuilding(),
            "connect" => {
                let text = follower.open(stream(), &self.epochs).map_or_else(
                    || "nothing to open".to_owned(),
                    |open| {
                        let last = open.last_epoch.map_or(-1, |epoch| epoch.0);
                        let (epoch, start, end) = (open.leader_epoch, open.log_start, open.log_end);
                        let rebuilding = if open.is_rebuilding { " rebuilding" } else { "" };
                        let doubtful = if open.is_start_in_doubt { " doubtful" } else { "" };
                        let stream = open.stream.0;
                        format!("open {stream} epoch={epoch} start={start} end={end} last={last}{rebuilding}{doubtful}")
                    },
                );
                self.output.push(text);
            }
            "opened" => follower.on_opened(stream(), parse_open_response(args), &self.epochs, &mut effects),
            "data" => {
                let leader_epoch = LeaderEpoch(args.value_or("epoch", 1) as i32);
                let base_offset = Offset(args.value_or("base", 0));
                let data = DataHeader::new(stream(), leader_epoch, base_offset);
                if follower.on_data(&data, &mut effects) == DataAction::Append {
                    let end = Offset(args.value_or("to", base_offset.0));
                    self.epochs.log_end = end;
                    self.output.push(format!("append {base_offset}..{end}"));
                    follower.on_appended(end, watermarks(args), &mut effects);
                } else {
                    self.output.push("drop".to_owned());
                }
            }
            "saved_expiry" => self.epochs.expired_to = Offset(args.position(1)),
            "flushed" => follower.on_flushed(Offset(args.position(1)), &mut effects),
            "cleaned" => follower.on_cleaned(Offset(args.position(1)), &mut effects),
            "all_cleaned" => self.output.push(follower.all_cleaned_to().to_string()),
            "watermarks" => follower.on_watermarks(stream(), watermarks(args), &mut effects),
            "moved_start" => follower.on_log_start(Offset(args.position(1)), &mut effects),
            "closed" => follower.on_stream_closed(stream(), &mut effects),
            "truncated" => {
                let to = Offset(args.position(1));
                self.epochs.starts.retain(|(_, start)| *start < to);
                self.epochs.log_end = to;
                follower.on_truncated(to, &mut effects);
            }
            _ => {
                self.epochs = Epochs { log_end: Offset(args.position(1)), ..Epochs::default() };
                follower.on_restarted(Offset(args.position(1)), &mut effects);
            }
        }
        self.output.extend(effects.iter().map(follower_text));
    }

    fn producer_event(&mut self, args: &Args<'_>) {
        match args.positional[0] {
            "producers" => self.producers = Producers::new(args.value_or("max", i64::MAX) as usize),
            "committed" => {
                self.high_watermark = Offset(args.position(1));
                if self.producers.on_high_watermark(self.high_watermark) {
                    self.emit("a transaction is settled");
                }
            }
            "stable" => {
                let log_start = Offset(args.value_or("start", 0));
                let stable = self.producers.last_stable_offset(self.high_watermark, log_start);
                self.emit(stable);
            }
            "produce" => {
                let batches = batches(args, self.log_end);
                let result = self.producers.check(&batches, self.high_watermark);
                if result == BatchCheck::Append {
                    self.record(&batches);
                } else {
                    self.emit(check_text(&result));
                }
            }
            "replicate" => {
                let batches = batches(args, self.log_end);
                self.record(&batches);
            }
            "marker" => self.marker(args),
            "offsets" => {
                let offsets = BatchInfo { is_transactional: true, ..unsequenced(args, self.log_end) };
                self.record(&[offsets]);
            }
            "truncate" => {
                self.log_end = Offset(args.position(1));
                let rollback = self.producers.truncate_to(self.log_end);
                self.emit(if rollback == Rollback::Done { "done" } else { "rebuild needed" });
            }
            "expire" => {
                self.producers.expire(self.now, args.value_or("idle", 0) as u64, self.high_watermark);
                let left = self.producers.len();
                self.emit(format!("{left} left"));
            }
            "restart" => {
                let rows = self.producers.export();
                self.producers = Producers::new(usize::MAX);
                self.producers.begin_import(self.log_end);
                rows.iter().for_each(|row| self.producers.import(row, self.now));
                let known = self.producers.len();
                self.emit(format!("{known} known"));
            }
            _ => {
                let rows = self.producers.export();
                self.output.extend(rows.iter().map(row_text));
            }
        }
    }

    /// `marker <id> [epoch=0] [coordinator=0] [version=1] [abort]`
    fn marker(&mut self, args: &Args<'_>) {
        let is_commit = !args.has("abort");
        let batch = unsequenced(args, self.log_end);
        let stamp = batch.stamp.unwrap();
        let (coordinator_epoch, version) = (args.value_or("coordinator", 0) as i32, args.value_or("version", 1) as i16);
        let (producer, epoch) = (stamp.id, stamp.epoch);
        let marker = TransactionMarker { producer, epoch, coordinator_epoch, is_commit, version };
        if let Err(fenced) = self.producers.check_marker(&marker) {
            return self.emit(fenced);
        }
        let outcome = if is_commit { TxnOutcome::Commit } else { TxnOutcome::Abort };
        let marker = Some(EndTxnMarker { outcome, coordinator_epoch });
        self.record(&[BatchInfo { is_control: true, marker, ..batch }]);
    }

    fn record(&mut self, batches: &[BatchInfo]) {
        let mut aborted = Vec::new();
        for batch in batches {
            aborted.extend(self.producers.record(batch, self.high_watermark, self.now));
            self.log_end = batch.base_offset.plus(i64::from(batch.last_offset_delta) + 1);
        }
        let text = format!("appended {}..{}", batches[0].base_offset, self.log_end);
        self.emit(text);
        for AbortedTransaction { producer, first, last, last_stable } in aborted {
            self.emit(format!("aborted {producer} from {first} to {last}, stable to {last_stable}"));
        }
    }

    fn waiter_event(&mut self, args: &Args<'_>) {
        let mut done = Vec::new();
        match args.positional[0] {
            "produced" => {
                let token = args.positional[2].to_owned();
                self.produce_waiters.wait(Offset(args.position(1)), token);
            }
            "high_watermark" => {
                self.produce_waiters.on_high_watermark(Offset(args.position(1)), |token| done.push(token));
            }
            "truncate_waiters" => self.produce_waiters.on_truncated(Offset(args.position(1)), |token| done.push(token)),
            "drain_waiters" => self.produce_waiters.drain(|token| done.push(token)),
            other => panic!("unknown command: {other}"),
        }
        self.output.extend(done);
    }
}

fn yes() -> String {
    "yes".to_owned()
}

fn list(ids: &[NodeId]) -> String {
    ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

fn policy(args: &Args<'_>) -> IsrPolicy {
    IsrPolicy {
        min_insync_replicas: Some(args.value_or("min", 2) as usize),
        durability: if args.has("fsync") { Durability::Fsync } else { Durability::Replicated },
        replica_lag_time_max_ms: args.value_or("lag", 10_000) as u64,
    }
}

fn watermarks(args: &Args<'_>) -> Watermarks {
    let marks = Watermarks::new(Offset(args.value_or("hw", 0)), Offset(args.value_or("start", 0)));
    Watermarks { all_cleaned_to: Offset(args.value_or("all_cleaned", 0)), ..marks }
}

/// Parses `ack <stream> <end> [flushed=<end>] [start=0] [cleaned=0]`. Stream 21 belongs to broker 2.
fn ack(args: &Args<'_>) -> Ack {
    let end = args.position(2);
    let log_start = Offset(args.value_or("start", 0));
    let flushed_end = Offset(args.value_or("flushed", end));
    let offsets =
        LogOffsets { log_start, end: Offset(end), flushed_end, cleaned_to: Offset(args.value_or("cleaned", 0)) };
    Ack { stream: StreamId(args.position(1) as u64), offsets }
}

/// `open <broker> stream=21 end=10 [last=1] [epoch=the leader's] [broker=100 + id] [start=0] [rebuilding] [unverified]
/// [doubtful]`
fn parse_open(args: &Args<'_>, leader_epoch: LeaderEpoch) -> (FollowerId, OpenRequest) {
    let id = args.position(1);
    let follower = FollowerId { id: NodeId(id as i32), broker_epoch: BrokerEpoch(args.value_or("broker", 100 + id)) };
    let open = OpenRequest {
        stream: StreamId(args.value_or("stream", id * 10) as u64),
        leader_epoch: LeaderEpoch(args.value_or("epoch", i64::from(leader_epoch.0)) as i32),
        log_start: Offset(args.value_or("start", 0)),
        log_end: Offset(args.value_or("end", 0)),
        last_epoch: args.value("last").map(|epoch| LeaderEpoch(epoch as i32)),
        is_start_in_doubt: args.has("doubtful"),
        is_rebuilding: args.has("rebuilding"),
        remote_end: Offset(0),
        needs_comparison: args.has("unverified"),
    };
    (follower, open)
}

/// `opened <stream> ok | diverged | out_of_range | …`
fn parse_open_response(args: &Args<'_>) -> OpenResponse {
    let log_start = Offset(args.value_or("start", 0));
    match args.positional[2] {
        "ok" => OpenResponse::Ok {
            high_watermark: Offset(args.value_or("hw", 0)),
            log_start,
            expired_to: Offset(args.value_or("expired", 0)),
            is_damaged: args.has("damaged"),
        },
        "diverged" => OpenResponse::Diverged(EpochEnd {
            epoch: LeaderEpoch(args.value_or("epoch", -1) as i32),
            end: Offset(args.value_or("end", 0)),
        }),
        "out_of_range" => OpenResponse::OutOfRange { log_start },
        "fenced" => OpenResponse::FencedLeaderEpoch,
        "unknown_epoch" => OpenResponse::UnknownLeaderEpoch,
        "not_leader" => OpenResponse::NotLeader,
        "not_ready" => OpenResponse::NotReady,
        "not_replica" => OpenResponse::NotReplica,
        _ => OpenResponse::StaleBrokerEpoch,
    }
}

fn opened_text(opened: &OpenResponse) -> String {
    match opened {
        OpenResponse::Ok { high_watermark, log_start, expired_to: Offset(0), .. } => {
            format!("ok hw={high_watermark} start={log_start}")
        }
        OpenResponse::Ok { high_watermark, log_start, expired_to, .. } => {
            format!("ok hw={high_watermark} start={log_start} expired={expired_to}")
        }
        OpenResponse::Diverged(end) => format!("diverged epoch={} end={}", end.epoch, end.end),
        OpenResponse::OutOfRange { log_start } => format!("out of range start={log_start}"),
        other => format!("{other:?}"),
    }
}

fn outcome(args: &Args<'_>) -> ProposalOutcome {
    match args.positional[1] {
        "accepted" => ProposalOutcome::Accepted {
            partition_epoch: PartitionEpoch(args.value_or("partition_epoch", 0) as i32),
            isr: args.nodes("isr").unwrap_or_default(),
        },
        "rejected" => ProposalOutcome::Rejected,
        "outdated" => ProposalOutcome::Outdated,
        _ => ProposalOutcome::Unknown,
    }
}

fn follower_text(effect: &FollowerEffect) -> String {
    match effect {
        FollowerEffect::OpenAfter { ms } => format!("open after {ms} ms"),
        FollowerEffect::Truncate { to } => format!("truncate to {to}"),
        FollowerEffect::WarnCommittedTruncated { from, high_watermark, .. } => {
            format!("warn of {} committed records", high_watermark.0 - from.0)
        }
        FollowerEffect::WarnOutdatedLogKept => "warn of kept log".to_owned(),
        FollowerEffect::WarnOutdated { .. } => "warn of outdated log".to_owned(),
        FollowerEffect::SaveExpiry(offset) => format!("save expiry {offset}"),
        FollowerEffect::RestartAt { log_start } => format!("restart at {log_start}"),
        FollowerEffect::HighWatermark(offset) => format!("high watermark {offset}"),
        FollowerEffect::LogStart(offset) => format!("log start {offset}"),
        FollowerEffect::AllCleanedTo(offset) => format!("all cleaned to {offset}"),
        FollowerEffect::SaveStart(start) => format!("save start {}", start.offset),
        FollowerEffect::Fault(fault) => format!("fault: {fault}"),
        FollowerEffect::Ack(ack) => {
            let LogOffsets { log_start, end, flushed_end, cleaned_to } = ack.offsets;
            let cleaned = if cleaned_to > Offset(0) { format!(" cleaned={cleaned_to}") } else { String::new() };
            format!("ack {} end={end} flushed={flushed_end} start={log_start}{cleaned}", ack.stream.0)
        }
    }
}

/// `produce <id> [epoch=0] seq=0..4 [then=5..9 [by=<id>]] [transactional]`
fn batches(args: &Args<'_>, mut base_offset: Offset) -> Vec<BatchInfo> {
    let mut batches = Vec::new();
    let first = args.named.get("seq").map(|range| (range, args.position(1)));
    let second = args.named.get("then").map(|range| (range, args.value_or("by", args.position(1))));
    for (range, id) in [first, second].into_iter().flatten() {
        let (first, last) = range.split_once("..").unwrap();
        let first_sequence = Sequence(number(first) as i32);
        let last_offset_delta = (number(last) as i32).wrapping_sub(first_sequence.0) & i32::MAX;
        let (id, epoch) = (ProducerId(id), ProducerEpoch(args.value_or("epoch", 0) as i16));
        batches.push(BatchInfo {
            base_offset,
            last_offset_delta,
            stamp: Some(ProducerStamp { id, epoch, first_sequence: Some(first_sequence) }),
            max_timestamp: args.value_or("timestamp", 0),
            is_control: false,
            marker: None,
            is_transactional: args.has("transactional"),
        });
        base_offset = base_offset.plus(i64::from(last_offset_delta) + 1);
    }
    batches
}

/// Parses `<command> <id> [epoch=0]` into a one-record batch without a sequence.
fn unsequenced(args: &Args<'_>, base_offset: Offset) -> BatchInfo {
    let (id, epoch) = (ProducerId(args.position(1)), ProducerEpoch(args.value_or("epoch", 0) as i16));
    BatchInfo {
        base_offset,
        last_offset_delta: 0,
        stamp: Some(ProducerStamp { id, epoch, first_sequence: None }),
        max_timestamp: args.value_or("timestamp", 0),
        is_control: false,
        marker: None,
        is_transactional: false,
    }
}

fn check_text(result: &BatchCheck) -> String {
    match result {
        BatchCheck::Append => "append".to_owned(),
        BatchCheck::Duplicate { base_offset, last_offset, timestamp } => {
            format!("duplicate of {base_offset}..{last_offset} timestamp {timestamp}")
        }
        BatchCheck::OutOfOrderSequence { expected } => format!("out of order, expected {}", expected.0),
        BatchCheck::InvalidProducerEpoch { current } => format!("invalid producer epoch, current {current}"),
        BatchCheck::TooManyProducers => "too many producers".to_owned(),
    }
}

fn row_text(row: &ProducerRow) -> String {
    let ProducerRow { producer_id, producer_epoch, last_sequence, last_offset, offset_delta, .. } = row;
    let (txn, by) = (row.current_txn_first_offset, row.coordinator_epoch);
    let by = if by >= 0 { format!(" by={by}") } else { String::new() };
    format!(
        "[{producer_id}/{producer_epoch} seq={last_sequence} offset={last_offset} delta={offset_delta} txn={txn}{by}]"
    )
}
