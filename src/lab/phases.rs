//! Reads from the nodes' logs how long it took to detect a failure, elect a controller and elect partition leaders.
//!
//! All lab nodes run on one machine, so their timestamps are comparable.

use std::time::Duration;

use serde::Serialize;

use crate::base::clock::WallMillis;
use crate::base::ids::NodeId;

/// The milliseconds from a node's failure to each step of the failover, such as fencing. `None` if not observed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub(super) struct FailoverPhases {
    /// The time until a controller decided to fence the node.
    pub(super) detected_ms: Option<u64>,
    /// The time until a new controller became active, if the failed node was the active controller.
    pub(super) new_controller_ms: Option<u64>,
    /// The time until the first broker took over a partition from the failed node.
    pub(super) new_leader_ms: Option<u64>,
    /// The time until the new leaders acknowledged writes from a newly created client, if the scenario measures this.
    pub(super) fresh_write_ms: Option<u64>,
    /// The time until a CreateTopics request succeeded, which requires an active controller. `None` if not measured.
    pub(super) create_topic_ms: Option<u64>,
}

impl FailoverPhases {
    /// Reads from the logs how long after `fault_time` the failed `node` was fenced and replaced as leader.
    pub(super) fn from_logs(node: NodeId, fault_time: WallMillis, logs: &[String]) -> Self {
        let fencing = format!("event=\"node.fencing\" node={node} ");
        let first = |pattern: &str| {
            let lines = logs.iter().flat_map(|log| log.lines()).filter(|line| line.contains(pattern));
            lines.filter_map(|line| millis_since(line, fault_time)).min()
        };
        Self {
            detected_ms: first(&fencing),
            new_controller_ms: first("event=\"controller.activated\""),
            new_leader_ms: first("event=\"broker.leadership_acquired\""),
            fresh_write_ms: None,
            create_topic_ms: None,
        }
    }

    pub(super) fn describe(&self) -> String {
        let step = |label: &str, after: Option<u64>| after.map(|ms| format!("{label} after {ms} ms"));
        let steps = [
            step("failure detected", self.detected_ms),
            step("new controller", self.new_controller_ms),
            step("first new leader", self.new_leader_ms),
            step("fresh client's writes acknowledged", self.fresh_write_ms),
            step("topic created", self.create_topic_ms),
        ];
        let steps: Vec<String> = steps.into_iter().flatten().collect();
        if steps.is_empty() { "no failover events found in the node logs".to_owned() } else { steps.join(", ") }
    }
}

/// Returns the milliseconds from `fault_time` to the timestamp of a log line. Returns `None` if the line was logged
/// before the fault, or at least `MAX_FAILOVER_MS` after the fault.
pub(super) fn millis_since(line: &str, fault_time: WallMillis) -> Option<u64> {
    let time = line.split_once('T')?.1;
    let clock = time.get(..8)?;
    let fraction = time.get(9..12)?;
    let mut parts = clock.split(':').map(str::parse::<i64>);
    let hours = parts.next()?.ok()?;
    let minutes = parts.next()?.ok()?;
    let seconds = parts.next()?.ok()?;
    let logged_ms = ((hours * 60 + minutes) * 60 + seconds) * 1000 + fraction.parse::<i64>().ok()?;
    let after = (logged_ms - fault_time.0).rem_euclid(DAY_MS);
    u64::try_from(after).ok().filter(|after| *after < MAX_FAILOVER_MS)
}

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// An upper bound on the duration of a failover. Later log lines are ignored.
const MAX_FAILOVER_MS: u64 = Duration::from_secs(60).as_millis() as u64;

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
2026-11-21T23:59:59.100000Z  INFO a node is to be fenced event=\"node.fencing\" node=2 epoch=4 why=silence
2026-11-21T23:59:59.950000Z  INFO a node is to be fenced event=\"node.fencing\" node=1 epoch=4 why=refused
2026-11-22T00:00:00.020000Z  INFO this controller is active event=\"controller.activated\" term=2 epoch=9
2026-11-22T00:00:00.050000Z  INFO this broker leads more partitions event=\"broker.leadership_acquired\" partitions=4
";

    #[test]
    fn each_phase_is_its_first_event_after_the_fault_even_across_midnight() {
        let fault_time = WallMillis(DAY_MS - 80); // 23:59:59.920
        let phases = FailoverPhases::from_logs(NodeId(1), fault_time, &[LOG.to_owned(), String::new()]);
        let expected = FailoverPhases {
            detected_ms: Some(30),
            new_controller_ms: Some(100),
            new_leader_ms: Some(130),
            ..FailoverPhases::default()
        };
        assert_eq!(phases, expected);
        let description = "failure detected after 30 ms, new controller after 100 ms, first new leader after 130 ms";
        assert_eq!(phases.describe(), description);
    }

    #[test]
    fn phases_that_were_not_logged_are_none() {
        let phases =
            FailoverPhases::from_logs(NodeId(3), WallMillis(1_000), &[LOG.to_owned(), "no time in it".to_owned()]);
        assert_eq!(phases, FailoverPhases::default());
    }
}
