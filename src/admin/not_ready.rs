//! Describes why a streams group is not ready and what to do about it, for `dohle explain group` and for the findings.

use crate::coordinator::group::StreamsStatus;
use crate::grpc::admin::NotReady;

/// Returns a description that names no topic, so that anyone who may describe the group can see it.
pub(super) fn describe(status: StreamsStatus) -> NotReady {
    let (reason, reason_text, hint) = match status {
        StreamsStatus::MissingSourceTopics => (
            "missing_source_topics",
            "a source topic does not exist",
            "create the missing topics with `dohle topic create`, or correct their names in the application",
        ),
        StreamsStatus::IncorrectlyPartitionedTopics => (
            "incorrectly_partitioned_topics",
            "a topic has the wrong number of partitions",
            "give joined topics the same number of partitions; if an internal topic has the wrong number, stop the \
             application and reset it with `kafka-streams-application-reset`, which discards its state",
        ),
        StreamsStatus::MissingInternalTopics => (
            "missing_internal_topics",
            "an internal topic has not been created yet",
            "if this lasts, the application's log has the cause; check that its user may create the topics, and that \
             there are enough brokers for their replication factor",
        ),
        StreamsStatus::StaleTopology => (
            "stale_topology",
            "a member has an older topology than the group",
            "upgrade or stop the instances that run the older version of the application",
        ),
        StreamsStatus::ShutdownApplication => (
            "shutdown_application",
            "a member has requested a shutdown of the whole application",
            "find the error in that member's log, and stop all instances before you start any of them again",
        ),
        StreamsStatus::AssignmentDelayed => (
            "assignment_delayed",
            "its assignment is delayed so that more members can join",
            "wait, or lower the group's streams.initial.rebalance.delay.ms or streams.assignment.interval.ms",
        ),
    };
    NotReady {
        reason: reason.to_owned(),
        reason_text: reason_text.to_owned(),
        hint: hint.to_owned(),
        ..Default::default()
    }
}

/// Removes the coordinator's message and the names of the topics, unless the caller may describe all of them.
pub(super) fn restrict(not_ready: NotReady, may_describe: impl Fn(&str) -> bool) -> NotReady {
    // Without the topology, it is unknown which topics the message names.
    if !not_ready.topics.is_empty() && not_ready.topics.iter().all(|topic| may_describe(topic)) {
        return not_ready;
    }
    NotReady { detail: String::new(), topics: Vec::new(), ..not_ready }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_detail_needs_permission_for_every_topic_of_the_topology() {
        let general = describe(StreamsStatus::MissingSourceTopics);
        let detail = "Source topics secret are missing.".to_owned();
        let full = NotReady { detail, topics: vec!["orders".into(), "secret".into()], ..general.clone() };
        assert_eq!(restrict(full.clone(), |_| true), full);
        assert_eq!(restrict(full.clone(), |topic| topic == "orders"), general);
        assert_eq!(restrict(NotReady { topics: Vec::new(), ..full }, |_| true), general);
    }
}
