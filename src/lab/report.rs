//! The timeline of a lab run, and the text and JSON reports built from it.
//!
//! A "gap" is a period in which a partition acknowledges no writes. A failover's gap is the longest one among the
//! partitions that the failed node led. After a kill or pause, it lasts from the fault to the first acknowledgement of
//! a record sent while the node was down. After a graceful stop, it is the longest interval between acknowledgements.
//! The producers send at a fixed rate, so a blocked client cannot hide a gap.
//!
//! The gap of a membership change is the longest one on any partition during that change.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::check::Findings;
use super::phases::FailoverPhases;
use crate::base::error::format_hint;
use crate::base::ids::{NodeId, PartitionIndex};

/// The events of a lab run, each with its time since the load started.
#[derive(Clone, Default, Debug)]
pub(super) struct Timeline {
    events: Vec<(Duration, LabEvent)>,
    outage: Option<Outage>,
    /// The time of each partition's latest acknowledgement.
    last_ack: BTreeMap<PartitionIndex, Duration>,
    change: Option<PendingChange>,
}

/// A fault that the lab injects into a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultReport {
    /// An abrupt kill with SIGKILL.
    Killed,
    /// A graceful shutdown with SIGTERM.
    Stopped,
    /// A pause with SIGSTOP, which leaves the node's sockets open.
    Paused,
    /// A network partition, in which all traffic to and from the node stalls.
    CutOff,
}

/// A membership change that is made while the cluster is under load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub(super) enum ClusterChange {
    /// A new node joins, and partitions are rebalanced onto it.
    Join {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
    },
    /// A node is drained, stopped and removed from the cluster.
    Leave {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
    },
    /// A controller is killed and restarted with an empty disk.
    LoseDisk {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
    },
    /// A controller is stopped and restarted at a new address.
    Move {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
    },
}

/// A period in which a partition acknowledged no writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize)]
pub(super) struct WriteGap {
    #[serde(rename = "gap_ms", serialize_with = "serialize_ms")]
    duration: Duration,
    /// When the partition resumed acknowledging writes, measured from the start of the lab's workload.
    #[serde(rename = "gap_until_ms", serialize_with = "serialize_ms")]
    until: Duration,
    #[serde(rename = "gap_partition", serialize_with = "serialize_partition")]
    partition: PartitionIndex,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum LabEvent {
    LoadStarted,
    FaultInjected {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
        fault: FaultReport,
        led_partitions: usize,
        /// Whether the failed node was the active controller, or `None` if the scenario did not check.
        #[serde(skip_serializing_if = "Option::is_none")]
        was_controller: Option<bool>,
    },
    /// Every partition that the failed node led accepts writes again.
    Recovered {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
        #[serde(rename = "gap_ms", serialize_with = "serialize_ms")]
        gap: Duration,
        /// The time until the first of the failed node's partitions acknowledged a write again.
        #[serde(rename = "first_ack_ms", serialize_with = "serialize_ms")]
        first: Duration,
    },
    /// How long the steps of a failover took, such as fencing the node and electing leaders, according to the logs.
    Failover {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
        #[serde(flatten)]
        phases: FailoverPhases,
    },
    Restored {
        #[serde(serialize_with = "serialize_node")]
        node: NodeId,
    },
    /// All replicas of all partitions are in sync.
    InSync,
    /// A membership change has completed.
    ChangeCompleted {
        #[serde(flatten)]
        change: ClusterChange,
        #[serde(rename = "took_ms", serialize_with = "serialize_ms")]
        took: Duration,
        #[serde(flatten)]
        gap: WriteGap,
    },
    /// The final voters of the controller quorum, all of them online.
    Voters {
        nodes: Vec<i32>,
    },
    /// The CPU stress test ended. Counts how often nodes were fenced or unresponsive, and controllers were elected.
    SaturationEnded {
        fenced: usize,
        suspected: usize,
        activations: usize,
    },
    LoadEnded,
}

/// A failover in progress. Tracks the partitions that the failed node led until they accept writes again.
#[derive(Clone, Debug)]
struct Outage {
    node: NodeId,
    fault: FaultReport,
    since: Duration,
    /// When the node was confirmed down. A partition has recovered once it acknowledges a write sent after this time.
    down_at: Option<Duration>,
    /// The partitions that have not recovered yet, each with the time of its latest acknowledgement.
    waiting: BTreeMap<PartitionIndex, Duration>,
    first: Option<Duration>,
    longest_gap: Duration,
}

/// A membership change in progress.
#[derive(Clone, Copy, Debug)]
struct PendingChange {
    change: ClusterChange,
    since: Duration,
    longest: WriteGap,
}

impl Timeline {
    pub(super) fn add(&mut self, at: Duration, event: LabEvent) {
        self.events.push((at, event));
    }

    /// Records a fault, and starts timing the outage of `led`, the partitions that the failed node was leading. If
    /// the previous outage has not ended, the new one continues it.
    pub(super) fn on_fault(&mut self, at: Duration, event: LabEvent, led: impl IntoIterator<Item = PartitionIndex>) {
        let LabEvent::FaultInjected { node, fault, .. } = event else { unreachable!("expected a FaultInjected event") };
        self.add(at, event);
        let waiting: BTreeMap<_, _> = led.into_iter().map(|partition| (partition, at)).collect();
        let since = self.outage_start().unwrap_or(at);
        let outage = Outage { node, fault, since, down_at: None, waiting, first: None, longest_gap: Duration::ZERO };
        self.outage = (!outage.waiting.is_empty()).then_some(outage);
    }

    /// Records that the failed node can no longer respond to requests.
    pub(super) fn on_node_down(&mut self, at: Duration) {
        if let Some(outage) = &mut self.outage {
            outage.down_at = Some(at);
        }
    }

    pub(super) fn on_change_started(&mut self, at: Duration, change: ClusterChange) {
        self.change = Some(PendingChange { change, since: at, longest: WriteGap::default() });
    }

    /// Records that the current membership change has completed.
    pub(super) fn on_change_completed(&mut self, at: Duration) {
        // Count the time since each partition's last acknowledgement as a gap too, in case it is still blocked.
        self.last_ack.clone().into_iter().for_each(|(partition, last)| self.record_gap(partition, last, at));
        if let Some(PendingChange { change, since, longest }) = self.change.take() {
            self.add(at, LabEvent::ChangeCompleted { change, took: at.saturating_sub(since), gap: longest });
        }
    }

    fn record_gap(&mut self, partition: PartitionIndex, since: Duration, until: Duration) {
        if let Some(pending) = &mut self.change {
            let gap = WriteGap { duration: until.saturating_sub(since), until, partition };
            pending.longest = pending.longest.max(gap);
        }
    }

    /// Records an acknowledged write. Ends the failover once every partition that the failed node led has had one.
    pub(super) fn on_acked(&mut self, partition: PartitionIndex, sent: Duration, acked: Duration) {
        let last = self.last_ack.insert(partition, acked).unwrap_or_default(); // the first gap is measured from time 0
        self.record_gap(partition, last, acked);
        let Some(outage) = &mut self.outage else { return };
        let Some(last) = outage.waiting.get_mut(&partition) else { return };
        outage.longest_gap = outage.longest_gap.max(acked.saturating_sub(*last));
        *last = acked;
        if outage.down_at.is_none_or(|down_at| sent < down_at) {
            return;
        }
        outage.waiting.remove(&partition);
        let first = *outage.first.get_or_insert(acked.saturating_sub(outage.since));
        if outage.waiting.is_empty() {
            let gap = match outage.fault {
                FaultReport::Stopped => outage.longest_gap,
                _ => acked.saturating_sub(outage.since),
            };
            let recovered = LabEvent::Recovered { node: outage.node, gap, first };
            self.outage = None;
            self.add(acked, recovered);
        }
    }

    /// Returns whether any partition has yet to recover from the last fault.
    pub(super) fn is_in_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns when the current outage began.
    pub(super) fn outage_start(&self) -> Option<Duration> {
        self.outage.as_ref().map(|outage| outage.since)
    }

    /// Returns the end time and the gap of each completed failover.
    pub(super) fn recoveries(&self) -> impl Iterator<Item = (Duration, Duration)> {
        self.events.iter().filter_map(|(at, event)| match event {
            LabEvent::Recovered { gap, .. } => Some((*at, *gap)),
            _ => None,
        })
    }

    /// Returns how long writes were interrupted in each completed failover.
    pub(super) fn gaps(&self) -> Vec<Duration> {
        self.recoveries().map(|(_, gap)| gap).collect()
    }

    /// Returns the longest gap of a failover, including one that has not ended at `now`.
    pub(super) fn longest_pause(&self, now: Duration) -> Duration {
        let current = self.outage_start().map(|since| now.saturating_sub(since));
        self.gaps().into_iter().chain(current).max().unwrap_or_default()
    }
}

impl Timeline {
    /// Returns the number of injected faults.
    pub(super) fn fault_count(&self) -> usize {
        self.events.iter().filter(|(_, event)| matches!(event, LabEvent::FaultInjected { .. })).count()
    }

    /// Returns the time to one failover step, such as fencing, for each failover that measured it. `phase` selects it.
    fn phase(&self, phase: impl Fn(&FailoverPhases) -> Option<u64>) -> Vec<Duration> {
        let duration = |(_, event): &(Duration, LabEvent)| match event {
            LabEvent::Failover { phases, .. } => phase(phases).map(Duration::from_millis),
            _ => None,
        };
        self.events.iter().filter_map(duration).collect()
    }
}

impl fmt::Display for FaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Killed => "killed",
            Self::Stopped => "stopped",
            Self::Paused => "paused",
            Self::CutOff => "cut off",
        })
    }
}

impl fmt::Display for ClusterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Join { node } => write!(f, "add node {node} and rebalance"),
            Self::Leave { node } => write!(f, "drain and remove node {node}"),
            Self::LoseDisk { node } => write!(f, "replace the disk of node {node}"),
            Self::Move { node } => write!(f, "move node {node} to a new address"),
        }
    }
}

impl LabEvent {
    fn describe(&self) -> String {
        match self {
            Self::LoadStarted => "load started".to_owned(),
            Self::FaultInjected { node, fault, led_partitions, was_controller } => {
                let active = if *was_controller == Some(true) { ", active controller" } else { "" };
                format!("{fault} node {node} (leader of {led_partitions} partitions{active})")
            }
            Self::Recovered { node, gap, .. } => {
                format!("all partitions led by node {node} accept writes again after {}", format_seconds(*gap))
            }
            Self::Failover { phases, .. } => phases.describe(),
            Self::Restored { node } => format!("restored node {node}"),
            Self::InSync => "all replicas are in sync".to_owned(),
            Self::ChangeCompleted { change, took, gap: WriteGap { duration, until, partition } } => format!(
                "{change}: done in {took}; longest write gap {gap} (partition {partition}, ended at {end})",
                took = format_seconds(*took),
                gap = format_seconds(*duration),
                end = format_seconds(*until)
            ),
            Self::Voters { nodes } => {
                let nodes: Vec<String> = nodes.iter().map(i32::to_string).collect();
                format!("controller quorum is healthy, with voters {}", nodes.join(", "))
            }
            Self::SaturationEnded { fenced, suspected, activations } => format!(
                "under CPU load: nodes fenced {fenced} times, suspected {suspected} times; {activations} controller \
                 changes"
            ),
            Self::LoadEnded => "load stopped; every record was acknowledged or has failed".to_owned(),
        }
    }
}

fn serialize_node<S: Serializer>(node: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_i32(node.0)
}

fn serialize_partition<S: Serializer>(partition: &PartitionIndex, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_i32(partition.0)
}

fn serialize_ms<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(millis(*duration))
}

/// The settings of a scripted (`--headless`) lab run. They are included in the run's report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct ScenarioPlan {
    pub(super) scenario: &'static str,
    pub(super) seed: u64,
    pub(super) rate_per_second: u32,
    pub(super) seconds: u64,
    pub(super) producers: u32,
    /// The minimum number of injected faults. A run with fewer faults is reported as inconclusive.
    pub(super) min_faults: u32,
    pub(super) partitions: i32,
    pub(super) replicas: i16,
    pub(super) min_insync_replicas: u32,
}

/// The report of a scripted (`--headless`) lab run.
pub(super) struct LabReport {
    pub(super) plan: ScenarioPlan,
    pub(super) timeline: Timeline,
    pub(super) findings: Findings,
    /// The error, if any, that interrupted the scenario or the reading back of the topic afterwards.
    pub(super) error: Option<String>,
}

/// The overall result of a scripted (`--headless`) lab run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    /// All checks passed.
    Valid,
    /// A check failed, or the run ended with an error.
    Invalid,
    /// The run had too few faults or acknowledged records to be conclusive.
    Unknown,
}

/// The minimum number of acknowledged records. A run with fewer records is reported as inconclusive.
const MIN_ACKED: u64 = 500;

impl LabReport {
    pub(super) fn verdict(&self) -> Verdict {
        if !self.findings.is_clean() || self.error.is_some() {
            Verdict::Invalid
        } else if self.findings.acked < MIN_ACKED || self.timeline.fault_count() < self.plan.min_faults as usize {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }

    pub(super) fn to_text(&self) -> String {
        let ScenarioPlan { scenario, seed, rate_per_second, seconds: length, .. } = &self.plan;
        let ScenarioPlan { producers, partitions, replicas, min_insync_replicas, .. } = &self.plan;
        let by = if *producers == 1 { String::new() } else { format!(" from {producers} producers") };
        let mut text = format!(
            "scenario {scenario}, seed {seed}: {rate_per_second} records/s{by} for {length} s\n{partitions} \
             partitions, replication factor {replicas}, min.insync.replicas={min_insync_replicas}\n\n"
        );
        for (at, event) in &self.timeline.events {
            text += &format!("{:>9}  {}\n", format_seconds(*at), event.describe());
        }
        let Findings { sent, acked, failed, found, lost, duplicated, reordered, wrong_offset, .. } = &self.findings;
        let Findings { inconsistent, unexpected, first_lost, .. } = &self.findings;
        text += &format!("\nsent {sent}, acknowledged {acked}, failed {failed}\n");
        text += &format!("read back {found} records from offset 0 with a new consumer\n");
        text += &format!("lost {lost}, duplicated {duplicated}, reordered {reordered}, ");
        text += &format!("wrong offset {wrong_offset}, inconsistent {inconsistent}, unexpected {unexpected}\n");
        for lost in first_lost {
            text += &format!(
                "  lost: partition {}, sequence {}, acknowledged at offset {}\n",
                lost.partition, lost.sequence, lost.offset
            );
        }
        text += &format_spread("write gap per failover", self.timeline.gaps());
        text += &format_spread("time to first new leader", self.timeline.phase(|phases| phases.new_leader_ms));
        text += &format_spread("time until a new client writes", self.timeline.phase(|phases| phases.fresh_write_ms));
        text += &format_spread("time to create a topic", self.timeline.phase(|phases| phases.create_topic_ms));
        if let Some(error) = &self.error {
            text += &format!("error: {error}\n");
        }
        let verdict = match self.verdict() {
            Verdict::Valid => "VALID: every acknowledged record was read back exactly once and in order",
            Verdict::Invalid => "INVALID: a check failed; see the counts and errors above",
            Verdict::Unknown => "UNKNOWN: too few faults or acknowledged records for a verdict",
        };
        text += &format!("\n{verdict}");
        if matches!(self.verdict(), Verdict::Unknown) {
            text += &format_hint("increase --seconds, --rate or --kills");
        }
        text + "\n"
    }

    pub(super) fn to_json(&self) -> String {
        #[derive(Serialize)]
        struct JsonReport<'a> {
            verdict: Verdict,
            plan: &'a ScenarioPlan,
            timeline: Vec<JsonEvent<'a>>,
            gaps_ms: Vec<u64>,
            new_leader_ms: Vec<u64>,
            fresh_write_ms: Vec<u64>,
            create_topic_ms: Vec<u64>,
            findings: &'a Findings,
            error: &'a Option<String>,
        }
        #[derive(Serialize)]
        struct JsonEvent<'a> {
            at_ms: u64,
            #[serde(flatten)]
            event: &'a LabEvent,
        }
        let timeline = self.timeline.events.iter().map(|(at, event)| JsonEvent { at_ms: millis(*at), event });
        let report = JsonReport {
            verdict: self.verdict(),
            plan: &self.plan,
            timeline: timeline.collect(),
            gaps_ms: self.timeline.gaps().into_iter().map(millis).collect(),
            new_leader_ms: self.timeline.phase(|phases| phases.new_leader_ms).into_iter().map(millis).collect(),
            fresh_write_ms: self.timeline.phase(|phases| phases.fresh_write_ms).into_iter().map(millis).collect(),
            create_topic_ms: self.timeline.phase(|phases| phases.create_topic_ms).into_iter().map(millis).collect(),
            findings: &self.findings,
            error: &self.error,
        };
        serde_json::to_string_pretty(&report).expect("the report should serialize to JSON") + "\n"
    }
}

/// Formats the median, 99th percentile and maximum of `durations` as one line. Returns "" if there are none.
fn format_spread(label: &str, mut durations: Vec<Duration>) -> String {
    durations.sort_unstable();
    let Some(longest) = durations.last() else { return String::new() };
    let at = |percent: usize| format_seconds(durations[(durations.len() * percent / 100).min(durations.len() - 1)]);
    let median = at(50);
    let p99 = at(99);
    let count = durations.len();
    format!("{label}: median {median}, p99 {p99}, max {max} (n={count})\n", max = format_seconds(*longest))
}

pub(super) fn format_seconds(duration: Duration) -> String {
    let mut text = String::new();
    let _ = write!(text, "{:.3} s", duration.as_secs_f64()); // writing to a `String` cannot fail
    text
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn with_fault(fault: FaultReport, led: &[i32]) -> Timeline {
        let mut timeline = Timeline::default();
        let event =
            LabEvent::FaultInjected { node: NodeId(2), fault, led_partitions: led.len(), was_controller: Some(false) };
        timeline.on_fault(at(1000), event, led.iter().copied().map(PartitionIndex));
        timeline
    }

    fn killed(led: &[i32]) -> Timeline {
        let mut timeline = with_fault(FaultReport::Killed, led);
        timeline.on_node_down(at(1050));
        timeline
    }

    #[test]
    fn gap_lasts_until_the_last_partition_accepts_writes() {
        let mut timeline = killed(&[1, 4]);
        timeline.on_acked(PartitionIndex(0), at(1100), at(1101)); // the killed node did not lead partition 0
        timeline.on_acked(PartitionIndex(1), at(1200), at(2500));
        assert!(timeline.is_in_outage());
        timeline.on_acked(PartitionIndex(4), at(1300), at(2700));
        assert!(!timeline.is_in_outage());
        assert_eq!(timeline.gaps(), [at(1700)]);
    }

    #[test]
    fn record_sent_before_the_node_went_down_does_not_end_the_gap() {
        let mut timeline = killed(&[1]);
        timeline.on_acked(PartitionIndex(1), at(1049), at(1051));
        assert!(timeline.is_in_outage());
    }

    #[test]
    fn graceful_stop_gap_is_the_longest_interval_between_acks() {
        let mut timeline = with_fault(FaultReport::Stopped, &[1]);
        timeline.on_acked(PartitionIndex(1), at(1010), at(1020)); // acknowledged by the stopping node
        timeline.on_acked(PartitionIndex(1), at(1030), at(1080)); // acknowledged by the new leader
        timeline.on_node_down(at(1400));
        timeline.on_acked(PartitionIndex(1), at(1090), at(1110)); // sent while the old leader was still up
        assert!(timeline.is_in_outage());
        timeline.on_acked(PartitionIndex(1), at(1401), at(1130));
        assert_eq!(timeline.gaps(), [at(60)]);
    }

    #[test]
    fn change_gap_is_the_longest_gap_of_any_partition() {
        let mut timeline = Timeline::default();
        let acked = |timeline: &mut Timeline, partition, ms| {
            timeline.on_acked(PartitionIndex(partition), at(ms), at(ms));
        };
        acked(&mut timeline, 0, 900);
        acked(&mut timeline, 1, 990);
        timeline.on_change_started(at(1000), ClusterChange::Join { node: NodeId(4) });
        acked(&mut timeline, 0, 1010);
        acked(&mut timeline, 1, 1020);
        acked(&mut timeline, 1, 1070);
        let mut stalled = timeline.clone();
        timeline.on_change_completed(at(1100));
        stalled.on_change_completed(at(1200));
        let last_gap = |timeline: &Timeline| match timeline.events.last() {
            Some((_, LabEvent::ChangeCompleted { took, gap, .. })) => (*took, gap.duration, gap.partition.0),
            other => panic!("{other:?}"),
        };
        let gap = last_gap(&timeline);
        assert_eq!(
            gap,
            (at(100), at(110), 0),
            "a write gap that began before the membership change should count in full"
        );
        assert_eq!(
            last_gap(&stalled),
            (at(200), at(190), 0),
            "a write gap that is still open when the membership change ends should be counted"
        );
    }

    #[test]
    fn json_report_lists_timeline_events() {
        let mut timeline = killed(&[1]);
        timeline.on_acked(PartitionIndex(1), at(1200), at(1300));
        let report = LabReport { plan: plan(), timeline, findings: Findings::default(), error: None };
        let json: serde_json::Value = serde_json::from_str(&report.to_json()).unwrap();
        let event = &json["timeline"][0];
        let fields = (&event["event"], &event["node"], &event["fault"]);
        assert_eq!(fields, (&"fault_injected".into(), &2.into(), &"killed".into()));
        assert_eq!(json["timeline"][1]["gap_ms"], 300);
    }

    #[test]
    fn killing_a_node_without_leaders_causes_no_outage() {
        assert!(!killed(&[]).is_in_outage());
    }

    fn plan() -> ScenarioPlan {
        ScenarioPlan {
            scenario: "leader-kill",
            seed: 1,
            rate_per_second: 500,
            seconds: 30,
            producers: 1,
            min_faults: 1,
            partitions: 12,
            replicas: 3,
            min_insync_replicas: 2,
        }
    }

    #[test]
    fn run_is_valid_only_with_enough_activity_and_no_anomalies() {
        let findings = Findings { acked: 1_000, sent: 1_000, found: 1_000, ..Findings::default() };
        let valid = LabReport { plan: plan(), timeline: killed(&[1]), findings, error: None };
        assert_eq!(valid.verdict(), Verdict::Valid);
        assert!(valid.to_text().ends_with("once and in order\n") && valid.to_json().contains("\"verdict\": \"valid\""));

        let few = Findings { acked: 10, ..valid.findings.clone() };
        let lost = Findings { lost: 1, ..valid.findings.clone() };
        for (findings, timeline, error, verdict) in [
            (few.clone(), killed(&[1]), None, Verdict::Unknown),
            (valid.findings.clone(), Timeline::default(), None, Verdict::Unknown),
            (lost, Timeline::default(), None, Verdict::Invalid),
            (few, killed(&[1]), Some("no new leader was elected".to_owned()), Verdict::Invalid),
        ] {
            let report = LabReport { plan: plan(), timeline, findings, error };
            assert_eq!(report.verdict(), verdict, "{}", report.to_text());
        }
    }
}
