//! Upgrades a classic group to a consumer group, and downgrades a consumer group to a classic group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ConsumerGroup;
use super::access::TopicAccess;
use super::change::Change;
use super::classic::{encode_assignment, resolve_partitions};
use super::member::{ClassicMetadata, CurrentAssignment, MemberInfo, Subscription};
use super::topics::MAX_SUBSCRIBED_TOPICS;
use crate::base::error::HintedError;
use crate::base::ledger::Owner;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::classic::{ClassicGroup, ClassicMember, GROUP_DECODING_BUDGET_BYTES};
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch, MemberState};
use crate::coordinator::group::records::{
    GroupMetadataKey, GroupMetadataValue, MemberMetadata, OffsetsRecord, has_owners,
};
use crate::coordinator::group::{Env, MigrationPolicy, TopicFilter};
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::Text;
use crate::kafka_wire::consumer_protocol::{ConsumerAssignment, ConsumerSubscription, NamedPartitions, PROTOCOL_TYPE};
use crate::metadata::Image;

impl ConsumerGroup {
    /// Returns the log records that convert a classic group to a consumer group. Members keep their partitions.
    ///
    /// Nothing has authorized the topics that the members of a classic group name. They are therefore checked with
    /// `topic_filter`, the permissions of the upgrading client, and with a member's own when that member rejoins.
    ///
    /// # Errors
    /// Returns Kafka's explanation of why the group cannot be upgraded.
    pub(crate) fn upgrade_records(
        group: &Text,
        classic: &ClassicGroup,
        image: &Image,
        topic_filter: Option<&TopicFilter>,
    ) -> Result<Vec<OffsetsRecord>, HintedError> {
        let epoch = classic.generation();
        let members = upgrade_members(classic, image, topic_filter)?;
        let mut claimed: BTreeSet<TopicIdPartition> =
            members.iter().flat_map(|(_, it)| &it.assigned).copied().collect();
        let with_epoch = |partition| (partition, epoch);
        let mut changes = Vec::new();
        for (id, UpgradedMember { info, assigned, owned }) in members {
            // During a cooperative rebalance, a member may still consume partitions that the leader has revoked.
            let revoking: BTreeMap<_, _> = owned.into_iter().filter(|it| claimed.insert(*it)).map(with_epoch).collect();
            let is_stable = revoking.is_empty();
            let current = CurrentAssignment {
                epoch,
                previous_epoch: epoch,
                state: if is_stable { MemberState::Stable } else { MemberState::UnrevokedPartitions },
                assigned: assigned.iter().copied().map(with_epoch).collect(),
                revoking,
            };
            changes.push(Change::Member(id.clone(), Some(info)));
            changes.push(Change::Target(id.clone(), Some(assigned)));
            changes.push(Change::Current(id.clone(), Some(current)));
        }
        let timestamp = classic.empty_since().unwrap_or_default();
        changes.push(Change::Group(Some(GroupEpoch { epoch, topics_hash: 0 })));
        changes.push(Change::Assignment(Some(AssignmentEpoch { epoch, timestamp })));
        Ok(changes.iter().map(|change| change.to_record(group)).collect())
    }

    /// Returns the records that downgrade the group to a classic group, or `None` if it cannot be downgraded. A
    /// downgrade requires that only classic members remain.
    pub(crate) fn downgrade(&self, env: &Env<'_>) -> Option<Vec<OffsetsRecord>> {
        let is_allowed =
            matches!(env.settings.consumer.migration, MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade);
        let members = &self.state.members;
        let is_classic = members.values().all(|member| member.info.classic.is_some());
        if !is_allowed || !is_classic || members.is_empty() || members.len() > env.settings.max_size {
            return None;
        }
        let protocol = self.common_protocol()?.clone();
        let members = members.iter().filter_map(|(id, member)| {
            let classic = member.info.classic.as_ref()?;
            // Include the partitions pending revocation, because the member may still be consuming them.
            let owned: BTreeSet<TopicIdPartition> = member.current.owned().copied().collect();
            Some(MemberMetadata {
                member_id: id.clone(),
                group_instance_id: member.info.instance_id.clone(),
                client_id: member.info.client_id.clone(),
                client_host: member.info.client_host.clone(),
                rebalance_timeout: member.info.rebalance_timeout_ms,
                session_timeout: classic.session_timeout_ms,
                subscription: classic.metadata(&protocol)?.clone(),
                assignment: encode_assignment(owned.iter(), Some(classic), env.image),
                owner: member.info.owner.as_str().into(),
                assignment_owner: member.info.owner.as_str().into(),
                ..MemberMetadata::default()
            })
        });
        let members: Vec<MemberMetadata> = members.collect();

        // The assignments move to the total for members. If they do not fit, this group keeps serving its members.
        let mut assignments = Amounts::default();
        for member in &members {
            assignments.add(&Owner::new(&member.assignment_owner), member.assignment.len());
        }
        env.totals.members.admit_replacement(&Amounts::default(), &assignments).ok()?;

        Some(self.to_classic_records(GroupMetadataValue {
            current_state_timestamp: env.wall.0,
            members,
            protocol: Some(protocol),
            ..GroupMetadataValue::default()
        }))
    }

    /// Returns the records that downgrade an empty group to a classic group.
    pub(crate) fn downgrade_empty(&self) -> Vec<OffsetsRecord> {
        let since = Some(self.state.assignment.timestamp.0).filter(|since| *since > 0).unwrap_or(-1);
        self.to_classic_records(GroupMetadataValue { current_state_timestamp: since, ..Default::default() })
    }

    fn to_classic_records(&self, classic: GroupMetadataValue) -> Vec<OffsetsRecord> {
        let value = GroupMetadataValue {
            protocol_type: Text::from_static(PROTOCOL_TYPE),
            // Use the assignment epoch as the generation, so that reconciled members are not fenced. They get
            // `REBALANCE_IN_PROGRESS` instead, because the classic group starts leaderless and must rebalance.
            generation: self.state.assignment.epoch,
            has_owners: has_owners(&classic.members),
            ..classic
        };
        let key = GroupMetadataKey { group: self.id.clone() };
        self.tombstones().into_iter().chain([OffsetsRecord::GroupMetadata(key, Some(value))]).collect()
    }
}

/// Converts all members of a classic group, and stops as soon as they exceed a limit of the group.
fn upgrade_members<'a>(
    classic: &'a ClassicGroup,
    image: &Image,
    topic_filter: Option<&TopicFilter>,
) -> Result<Vec<(&'a Text, UpgradedMember)>, HintedError> {
    let mut access = TopicAccess::new(image, topic_filter);
    let mut budget_bytes = GROUP_DECODING_BUDGET_BYTES;
    let mut subscriptions = BTreeSet::new();
    let mut topic_count = 0;
    let mut members = Vec::new();
    for (id, member) in classic.members() {
        let member = UpgradedMember::from_classic(member, image, &mut budget_bytes, &mut access)?;
        if subscriptions.insert(Arc::clone(&member.info.subscription)) {
            topic_count += member.info.subscription.names.len();
        }
        if topic_count > MAX_SUBSCRIBED_TOPICS {
            let reason = format!("its different subscriptions name more than {MAX_SUBSCRIBED_TOPICS} topics in total");
            return Err(HintedError::new(reason));
        }
        members.push((id, member));
    }
    Ok(members)
}

/// A classic group member, converted for use in a consumer group.
struct UpgradedMember {
    info: MemberInfo,
    /// The partitions that the classic group's leader assigned to the member.
    assigned: BTreeSet<TopicIdPartition>,
    /// The partitions that the member owned when it last joined.
    owned: Vec<TopicIdPartition>,
}

impl UpgradedMember {
    fn from_classic(
        member: &ClassicMember,
        image: &Image,
        budget_bytes: &mut usize,
        access: &mut TopicAccess<'_>,
    ) -> Result<Self, HintedError> {
        let malformed = "the embedded consumer protocol is malformed or has too many entries";
        // A consumer sends the same subscription with each of its protocols, so read the first one.
        let metadata = member.protocols.first().map(|protocol| protocol.metadata.clone()).unwrap_or_default();
        let mut subscription = ConsumerSubscription::decode_within(metadata, budget_bytes).map_err(|_| malformed)?;
        let assignment =
            ConsumerAssignment::decode_within(member.assignment.clone(), budget_bytes).map_err(|_| malformed)?;
        if !assignment.user_data.is_empty() {
            return Err(HintedError::new(
                "an unsupported custom assignor is in use. Please refer to the documentation or switch \
                 to a default assignor before re-attempting the upgrade",
            ));
        }

        // A partition that a member may be consuming cannot be left out, because it could then get a second owner. The
        // check uses only names, so that its result does not reveal whether a topic exists.
        for (topic, _) in assignment.partitions.iter().chain(&subscription.owned) {
            if !access.may_describe(topic)? {
                return Err(HintedError::new("a member is assigned a topic that this client may not describe"));
            }
        }
        subscription.topics = access.select_allowed(subscription.topics)?;

        let partitions = |named: &NamedPartitions| {
            let partitions = named.iter().flat_map(|(topic, indexes)| resolve_partitions(image, topic, indexes));
            partitions.collect::<Vec<_>>()
        };
        let protocols = member.protocols.iter().map(|protocol| (protocol.name.clone(), protocol.metadata.clone()));
        let classic = ClassicMetadata { session_timeout_ms: member.session_timeout_ms, protocols: protocols.collect() };
        let info = MemberInfo {
            instance_id: member.instance_id.clone(),
            rack_id: subscription.rack_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            subscription: Arc::new(Subscription::new(&subscription.topics, None)),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            assignor: None,
            classic: Some(classic),
            owner: member.owner.clone(),
        };
        let assigned = partitions(&assignment.partitions).into_iter().collect();
        Ok(Self { info, assigned, owned: partitions(&subscription.owned) })
    }
}
