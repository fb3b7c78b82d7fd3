//! The summary that the lab prints when it exits.
//!
//! A record counts as safe only if a new consumer has read it at the end. It counts as lost if a consumer has passed
//! its offset without finding it. All other acknowledged records are unverified.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::timeout;

use super::check::{LiveChecker, ReadHistory};
use super::load::read_from_start;
use super::report::Timeline;
use crate::base::counts::{count_of, format_count};
use crate::client::KafkaCluster;

/// How long a quitting lab waits for its records to be read back. The wait is short, because the cluster may be unable
/// to respond.
const LAB_READ_BACK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Summary {
    nodes: usize,
    failures: usize,
    longest_pause: Duration,
    /// Whether writes were still paused at the end.
    is_paused: bool,
    acknowledged: u64,
    lost: u64,
    unverified: u64,
    duplicated: u64,
    reordered: u64,
}

impl Summary {
    /// Summarises a run that ended at `end`. `reads` holds the records that were read back afterwards.
    pub(super) fn new(
        nodes: usize,
        timeline: &Timeline,
        end: Duration,
        live: &LiveChecker,
        reads: &ReadHistory,
    ) -> Self {
        let (lost, unverified) = live.count_missing(reads);
        Self {
            nodes,
            failures: timeline.fault_count(),
            longest_pause: timeline.longest_pause(end),
            is_paused: timeline.is_in_outage(),
            acknowledged: live.writes.acked(),
            lost,
            unverified,
            duplicated: reads.duplicated().max(live.reads.duplicated()),
            reordered: reads.reordered().max(live.reads.reordered()),
        }
    }

    pub(super) fn has_anomalies(&self) -> bool {
        self.lost + self.duplicated + self.reordered > 0
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} nodes, {}, ", self.nodes, count_of(self.failures as u64, "failure"))?;
        if self.failures > 0 {
            let bound = if self.is_paused { "at least " } else { "" };
            write!(f, "longest pause {bound}{}, ", format_pause(self.longest_pause))?;
        }
        write!(f, "{} of {} records lost", format_count(self.lost), format_count(self.acknowledged))?;
        let others = [(self.duplicated, "duplicated"), (self.reordered, "reordered"), (self.unverified, "unverified")];
        for (count, label) in others.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, ", {} {label}", format_count(count))?;
        }
        writeln!(f, ".")?;
        if self.unverified > 0 {
            let seconds = LAB_READ_BACK_TIMEOUT.as_secs();
            writeln!(
                f,
                "The unverified records could not be read back within {seconds} s, for example because nodes were down."
            )?;
        }
        Ok(())
    }
}

/// Reads the topic from the start until all acknowledged offsets are reached, or `LAB_READ_BACK_TIMEOUT` has passed.
pub(super) async fn read_back_briefly(cluster: &KafkaCluster, live: &LiveChecker) -> ReadHistory {
    let mut reads = ReadHistory::new(live.writes.run());
    // The cluster may be unable to report its end offsets, so only the acknowledged offsets set the goal.
    let ends = BTreeMap::new();
    let read = read_from_start(cluster, &live.writes, &ends, &mut reads);
    let _ = timeout(LAB_READ_BACK_TIMEOUT, read).await; // the records that remain unread are reported as unverified
    reads
}

pub(super) fn format_pause(pause: Duration) -> String {
    format!("{:.2} s", pause.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{NodeId, Offset, PartitionIndex};
    use crate::lab::check::{ProducerPartition, RecordStamp, RunId, SeqNo};
    use crate::lab::report::{FaultReport, LabEvent};

    const LANE: ProducerPartition = ProducerPartition { partition: PartitionIndex(0), producer: 0 };

    /// Summarises a run with 1,200 acknowledged records, of which only those at `offsets` are read back.
    fn summarise(timeline: &Timeline, offsets: impl Iterator<Item = u64>) -> Summary {
        let value =
            |seq| RecordStamp { run: RunId(1), lane: LANE, seq: SeqNo(seq), sent_at: WallMillis(0) }.to_string();
        let (mut live, mut reads) = (LiveChecker::new(RunId(1)), ReadHistory::new(RunId(1)));
        (0..1200).for_each(|seq| live.on_acked(LANE, SeqNo(seq), Offset(seq as i64)));
        for seq in offsets {
            reads.on_record(LANE.partition, Offset(seq as i64), value(seq).as_bytes());
        }
        Summary::new(3, timeline, Duration::from_secs(9), &live, &reads)
    }

    fn kill(timeline: &mut Timeline, at_ms: u64) {
        let (node, fault, at) = (NodeId(1), FaultReport::Killed, Duration::from_millis(at_ms));
        let event = LabEvent::FaultInjected { node, fault, led_partitions: 1, was_controller: None };
        timeline.on_fault(at, event, [LANE.partition]);
        timeline.on_node_down(at);
    }

    #[test]
    fn a_second_fault_during_a_failover_extends_its_pause() {
        let mut timeline = Timeline::default();
        kill(&mut timeline, 1000);
        kill(&mut timeline, 1050);
        timeline.on_acked(LANE.partition, Duration::from_millis(1060), Duration::from_millis(1110));
        let text = summarise(&timeline, 0..1200).to_string();
        assert_eq!(text, "3 nodes, 2 failures, longest pause 0.11 s, 0 of 1,200 records lost.\n");
    }

    #[test]
    fn unread_records_are_unverified_and_skipped_ones_are_lost() {
        let mut timeline = Timeline::default();
        kill(&mut timeline, 1000);
        let unread = summarise(&timeline, 0..150);
        let first_line =
            "3 nodes, 1 failure, longest pause at least 8.00 s, 0 of 1,200 records lost, 1,050 unverified.";
        assert_eq!((unread.to_string().lines().next(), unread.has_anomalies()), (Some(first_line), false));
        let skipped = summarise(&timeline, (0..1199).filter(|offset| *offset != 7));
        assert_eq!((skipped.lost, skipped.unverified, skipped.has_anomalies()), (1, 1, true));
    }
}
