//! A consumer group member: its metadata, its target assignment and its current assignment.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::digest::{self, SHA256, SHA256_OUTPUT_LEN};
use bytes::Bytes;

use crate::base::ledger::Owner;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::events::MemberLabel;
use crate::coordinator::group::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use crate::coordinator::group::reconcile::{self, RECORDS_PER_MEMBER};
use crate::coordinator::totals::RECORD_OVERHEAD_BYTES;
use crate::kafka_wire::Text;

/// A member's epoch and partitions as it converges on its target assignment.
pub type CurrentAssignment = reconcile::CurrentAssignment<TopicIdPartition>;

/// The epoch of a static member that has left and may return.
pub(crate) const STATIC_LEAVE_EPOCH: i32 = -2;

/// A member of a consumer group. Each field is stored in a separate log record, and these can be replayed in any order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ConsumerMember {
    pub info: MemberInfo,
    pub target: BTreeSet<TopicIdPartition>,
    pub current: CurrentAssignment,
    /// The number of partitions that are in `target`, in `current` or in both.
    pub partition_count: usize,
}

impl ConsumerMember {
    /// Updates `partition_count` after a change to either assignment.
    pub fn count_partitions(&mut self) {
        let outside_target = self.current.owned().filter(|partition| !self.target.contains(*partition)).count();
        self.partition_count = self.target.len() + outside_target;
    }
}

/// The metadata that a member supplies about itself, including its subscription.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MemberInfo {
    pub instance_id: Option<Text>,
    pub rack_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    /// The subscription, shared between members whose subscriptions are equal.
    pub subscription: Arc<Subscription>,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<Text>,
    /// Set only if the member uses the classic protocol.
    pub classic: Option<ClassicMetadata>,
    /// The principal that last supplied this metadata.
    pub owner: Owner,
}

/// The topics that a member wants to consume. It must not be changed after [`Subscription::new`].
///
/// Thousands of members can share one subscription with thousands of names. Comparing or measuring it therefore takes
/// constant time, so that a step which visits every member does not visit every name for each of them.
#[derive(Clone, Debug)]
pub struct Subscription {
    pub names: BTreeSet<Text>,
    /// A regular expression. The member also subscribes to every topic that matches it.
    pub pattern: Option<Text>,
    /// A hash of the names and the pattern. It is cryptographic, so that a client cannot choose two that collide.
    fingerprint: [u8; SHA256_OUTPUT_LEN],
    /// The total length of the names and the pattern.
    text_bytes: usize,
}

impl MemberInfo {
    pub fn rebalance_timeout_ms(&self) -> u64 {
        self.rebalance_timeout_ms.max(0) as u64
    }

    pub(crate) fn label(&self, id: &Text) -> MemberLabel {
        MemberLabel::new(id, self.instance_id.as_deref(), &self.client_id, &self.client_host)
    }

    /// Estimates the memory used by the member and its `id`. Excludes the subscription, which members may share.
    pub fn bytes(&self, id: &Text) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.assignor].into_iter().flatten();
        let strings = optional.chain([id, &self.client_id, &self.client_host]).map(|text| text.as_bytes().len());
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|(name, metadata)| ENTRY_OVERHEAD_BYTES + name.as_bytes().len() + metadata.len());
        MEMBER_OVERHEAD_BYTES + strings.chain(protocols).sum::<usize>()
    }

    /// Estimates the size of the member's records, without the group's id, the subscription and the assignments.
    pub(super) fn log_bytes(&self, id: &Text) -> usize {
        let strings = self.bytes(id) - MEMBER_OVERHEAD_BYTES;
        let repeated_ids = (RECORDS_PER_MEMBER - 1) * id.as_bytes().len();
        RECORDS_PER_MEMBER * RECORD_OVERHEAD_BYTES + strings + repeated_ids
    }
}

impl Subscription {
    /// Creates a subscription. An empty `pattern` is treated as `None`, so a member can use it to clear its regex.
    pub fn new(names: &[Text], pattern: Option<&Text>) -> Self {
        let names: BTreeSet<Text> = names.iter().map(Text::detached).collect();
        let pattern = pattern.filter(|pattern| !pattern.is_empty()).map(Text::detached);
        let text_bytes: usize = names.iter().chain(&pattern).map(|text| text.len()).sum();

        // Each name ends with a byte that UTF-8 never contains, so different subscriptions have different inputs.
        let mut input = Vec::with_capacity(text_bytes + names.len());
        for name in &names {
            input.extend_from_slice(name.as_bytes());
            input.push(0xff);
        }
        input.extend_from_slice(pattern.as_deref().unwrap_or_default().as_bytes());

        let mut fingerprint = [0; SHA256_OUTPUT_LEN];
        fingerprint.copy_from_slice(digest::digest(&SHA256, &input).as_ref());
        Self { names, pattern, fingerprint, text_bytes }
    }

    /// Estimates the memory of this subscription.
    pub fn bytes(&self) -> usize {
        self.text_count() * ENTRY_OVERHEAD_BYTES + self.text_bytes
    }

    /// Estimates the size of this subscription in the record of one member.
    pub(super) fn log_bytes(&self) -> usize {
        self.text_count() + self.text_bytes
    }

    fn text_count(&self) -> usize {
        self.names.len() + usize::from(self.pattern.is_some())
    }
}

impl Default for Subscription {
    fn default() -> Self {
        Self::new(&[], None)
    }
}

impl PartialEq for Subscription {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Subscription {}

impl PartialOrd for Subscription {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Subscription {
    fn cmp(&self, other: &Self) -> Ordering {
        self.fingerprint.cmp(&other.fingerprint)
    }
}

/// The additional metadata of a member that uses the classic protocol.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClassicMetadata {
    pub session_timeout_ms: i32,
    /// The client-side assignors in order of preference, each with its encoded subscription.
    pub protocols: Vec<(Text, Bytes)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscription(names: &[&str], pattern: &str) -> Subscription {
        let names: Vec<Text> = names.iter().copied().map(Text::from).collect();
        Subscription::new(&names, Some(&pattern.into()))
    }

    #[test]
    fn subscriptions_are_equal_only_if_their_names_and_patterns_are() {
        assert_eq!(subscription(&["a", "b", "a"], "c"), subscription(&["b", "a"], "c"));
        assert_eq!(subscription(&[], ""), Subscription::default());

        let different = BTreeSet::from([
            subscription(&[], ""),
            subscription(&[""], ""),
            subscription(&[], "ab"),
            subscription(&["a"], "b"),
            subscription(&["a", "b"], ""),
            subscription(&["ab"], ""),
        ]);
        assert_eq!(different.len(), 6);
    }

    /// This test would run for an hour if each call visited the names.
    #[test]
    fn comparing_and_measuring_do_not_depend_on_the_number_of_names() {
        let names: Vec<Text> = (0..100_000).map(|number| format!("{number:06}").into()).collect();
        let first = Subscription::new(&names, None);
        let second = Subscription::new(&names, None);
        for _ in 0..200_000 {
            assert_eq!(first.cmp(&second), Ordering::Equal);
            assert_eq!(first.bytes(), names.len() * (ENTRY_OVERHEAD_BYTES + 6));
            assert_eq!(first.log_bytes(), names.len() * 7);
        }
    }
}
