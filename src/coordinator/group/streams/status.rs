//! The conditions that a successful StreamsGroupHeartbeat response can report.

use crate::kafka_wire::messages::streams_group_heartbeat::Status;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StreamsStatus {
    /// The member runs an older topology than the group.
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    /// A member has requested that all members stop.
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
}

impl StreamsStatus {
    /// Returns the number that stands for the status in a response.
    pub fn code(self) -> i8 {
        self as i8
    }

    pub(super) fn with_detail(self, detail: &str) -> Status {
        Status { status_code: self.code(), status_detail: detail.into(), ..Status::default() }
    }
}
