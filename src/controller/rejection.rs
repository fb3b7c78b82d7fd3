//! Defines the errors with which the controller rejects commands: a Kafka error code and a message.

use std::fmt;

use crate::base::ids::PartitionIndex;
use crate::kafka_wire::ErrorCode;
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;

/// The error for a rejected command, or for one rejected item of a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Rejection {
    pub code: RejectionCode,
    /// The message for the client. Where it mirrors a Kafka error, it starts with Kafka's wording, which scripts match.
    pub message: String,
}

/// The result of a request for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionOutcome {
    pub topic: String,
    pub partition: PartitionIndex,
    pub outcome: Result<(), Rejection>,
}

/// Declares [`RejectionCode`] from a list of Kafka error numbers and names.
macro_rules! rejection_codes {
    ($($variant:ident = $code:literal $name:literal,)*) => {
        /// The Kafka error codes that the controller can return.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(i16)]
        pub enum RejectionCode { $($variant = $code,)* }

        impl RejectionCode {
            /// Returns the error's name in Kafka's documentation.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the error with this number, or `None` if the controller does not use it.
            pub fn from_code(code: i32) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

rejection_codes! {
    UnknownTopicOrPartition = 3 "UNKNOWN_TOPIC_OR_PARTITION",
    // Kafka has no such error. A client sees it only after the broker has given up authorizing the request again.
    StaleAcls = 7 "REQUEST_TIMED_OUT",
    BrokerNotAvailable = 8 "BROKER_NOT_AVAILABLE",
    InvalidTopic = 17 "INVALID_TOPIC_EXCEPTION",
    UnsupportedVersion = 35 "UNSUPPORTED_VERSION",
    TopicAlreadyExists = 36 "TOPIC_ALREADY_EXISTS",
    InvalidPartitions = 37 "INVALID_PARTITIONS",
    InvalidReplicationFactor = 38 "INVALID_REPLICATION_FACTOR",
    InvalidReplicaAssignment = 39 "INVALID_REPLICA_ASSIGNMENT",
    InvalidConfig = 40 "INVALID_CONFIG",
    NotController = 41 "NOT_CONTROLLER",
    InvalidRequest = 42 "INVALID_REQUEST",
    PolicyViolation = 44 "POLICY_VIOLATION",
    FencedLeaderEpoch = 74 "FENCED_LEADER_EPOCH",
    StaleBrokerEpoch = 77 "STALE_BROKER_EPOCH",
    PreferredLeaderNotAvailable = 80 "PREFERRED_LEADER_NOT_AVAILABLE",
    EligibleLeadersNotAvailable = 83 "ELIGIBLE_LEADERS_NOT_AVAILABLE",
    ElectionNotNeeded = 84 "ELECTION_NOT_NEEDED",
    NoReassignmentInProgress = 85 "NO_REASSIGNMENT_IN_PROGRESS",
    // Only a broker uses this code, for a command that it never sent.
    ThrottlingQuotaExceeded = 89 "THROTTLING_QUOTA_EXCEEDED",
    ResourceNotFound = 91 "RESOURCE_NOT_FOUND",
    DuplicateResource = 92 "DUPLICATE_RESOURCE",
    UnacceptableCredential = 93 "UNACCEPTABLE_CREDENTIAL",
    InvalidUpdateVersion = 95 "INVALID_UPDATE_VERSION",
    UnknownTopicId = 100 "UNKNOWN_TOPIC_ID",
    DuplicateBrokerRegistration = 101 "DUPLICATE_BROKER_REGISTRATION",
    BrokerIdNotRegistered = 102 "BROKER_ID_NOT_REGISTERED",
    // Kafka has no such error. Only a restore fails with it, and the admin API leaves out the name.
    ReplacedTopicChanged = 103 "INCONSISTENT_TOPIC_ID",
    InconsistentClusterId = 104 "INCONSISTENT_CLUSTER_ID",
    IneligibleReplica = 107 "INELIGIBLE_REPLICA",
    NewLeaderElected = 108 "NEW_LEADER_ELECTED",
    InvalidRegistration = 119 "INVALID_REGISTRATION",
}

impl RejectionCode {
    /// Returns whether the error is temporary, so that retrying the same command should soon succeed.
    pub(crate) fn is_transient(self) -> bool {
        self == Self::BrokerNotAvailable
    }

    /// Returns the error's number in the Kafka protocol.
    pub fn number(self) -> i16 {
        self as i16
    }

    /// Creates a rejection with Kafka's default message followed by `detail`. The first letter of `detail` is
    /// capitalized, so it must not start with an identifier.
    pub(super) fn with_detail(self, detail: impl fmt::Display) -> Rejection {
        self.because(ErrorCode::from_number(self.number()).explained(detail))
    }

    /// Creates the rejection for a request that names a topic that does not exist.
    pub(crate) fn unknown_topic(name: &str) -> Rejection {
        Self::UnknownTopicOrPartition.with_detail(format!("there is no topic {name}"))
    }

    /// Creates the rejection for a request that would create too many partitions at once.
    pub(super) fn too_many_partitions(requested: usize) -> Rejection {
        Self::PolicyViolation.because(format!(
            "Excessively large number of partitions per request. Requested {requested}, but the limit is \
             {MAX_PARTITIONS_PER_REQUEST}"
        ))
    }

    pub(super) fn because(self, message: impl Into<String>) -> Rejection {
        Rejection { code: self, message: message.into() }
    }
}

impl fmt::Display for RejectionCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
