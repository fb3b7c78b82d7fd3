//! The interface through which dead letters are authorized, charged and audited. The broker itself applies no ACLs or
//! quotas.

use std::time::Duration;

use crate::base::ledger::Owner;
use crate::kafka_wire::ErrorCode;
use crate::metadata::Image;
use crate::metadata::acls::Operation;
use crate::metadata::quotas::QuotaKind;
use crate::security::delegation::Delegation;

/// The ACLs, quotas and audit log of a node, which belong to its Kafka port.
pub(crate) trait DeadLetterPolicy: Send + Sync {
    /// Returns whether the node applies the security stage of `image`. If not, its decisions could be too generous.
    fn is_current(&self, image: &Image) -> bool;

    /// Returns the client that a group's stored record names, or the anonymous one if the record is not trustworthy.
    fn decode(&self, image: &Image, group: &str, record: Option<&str>) -> Delegation;

    /// Returns whether `writer` may perform `operation` on the topic, without reporting or counting a denial.
    fn allows(&self, image: &Image, writer: &Delegation, operation: Operation, topic: &str) -> bool;

    /// Returns whether `writer` may perform `operation` on the topic, and reports a denial to the operator.
    fn authorize(&self, image: &Image, writer: &Delegation, operation: Operation, topic: &str) -> bool;

    /// Returns the owner of a topic that the broker creates for `writer`.
    fn owner(&self, writer: &Delegation) -> Owner;

    /// Begins the audit record of a topic that the broker creates for `writer`. Returns `None` if the topic must not be
    /// created yet, because the log must first catch up with that client's earlier changes.
    fn begin_creation(&self, writer: &Delegation, group: &str, topic: &str) -> Option<Box<dyn PendingCreation>>;

    /// Charges bytes or partitions to a quota of `writer`, and returns how long it must then wait. The group takes the
    /// place of the client id.
    fn charge(&self, writer: &Delegation, group: &str, kind: QuotaKind, amount: usize) -> Duration;
}

/// A dead-letter topic that is being created. If this is dropped before `finish`, the result is recorded as unknown.
pub(crate) trait PendingCreation: Send {
    fn finish(self: Box<Self>, code: ErrorCode);
}
