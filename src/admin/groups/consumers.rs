//! Checks that no group consumes a topic name that a restore is about to give to another topic.
//!
//! A consumer remembers its position by name. If the position has a leader epoch, the consumer starts over in the
//! restored topic (`metadata/foreign_epochs.rs`), and not at its group's restored offset. Otherwise it continues at its
//! old offset and commits it. Share groups are safe, because their requests and their state have topic ids.
//!
//! The check fails whenever it is in doubt, because the operator can override it but cannot undo a commit.

use std::cell::Cell;
use std::slice;

use tonic::Status;

use crate::admin::coordinator_lists::{self, CoordinatorList};
use crate::admin::session::RelaySession;
use crate::base::quote::excerpt;
use crate::broker::CONSUMER_OFFSETS;
use crate::client::{ClientError, Coordinator, GroupView};
use crate::kafka_wire::Text;
use crate::metadata::acls::{Operation, ResourceType};

/// A few groups are enough to find the applications, and an error must fit in an HTTP header.
const MAX_LISTED_GROUPS: usize = 5;

/// Returns `None` if it is certain that no group has a position in the topic `name`. Otherwise returns a sentence
/// that names the groups, or explains why they are unknown.
pub(in crate::admin) async fn search_groups(session: RelaySession, name: String) -> Result<Option<String>, Status> {
    if session.image.topics().named(CONSUMER_OFFSETS.name).is_none() {
        return Ok(None);
    }
    let undecided = |reason: &str| format!("cannot check whether topic {name} has consumers: {reason}");

    // Without `Describe` on the cluster, the brokers leave out the groups that the caller may not describe.
    let has_hidden = Cell::new(!session.caller.may_on_cluster(&session.image, Operation::Describe));
    let may_describe = |id: &Text| {
        let is_allowed = session.caller.may(&session.image, Operation::Describe, ResourceType::Group, id);
        has_hidden.set(has_hidden.get() || !is_allowed);
        is_allowed
    };
    let is_deleted = session.image.topics().named(&name).is_none();
    let search = async |coordinator: &Coordinator| find_consumers(coordinator, &name, is_deleted, &may_describe).await;
    let searched = coordinator_lists::collect(&session, CONSUMER_OFFSETS.name, search).await;
    let CoordinatorList { items: found, is_complete } = match searched {
        Ok(list) => list,
        Err(error) => return Ok(Some(undecided(&error.to_string()))),
    };

    if !found.is_empty() {
        let listed = found[..found.len().min(MAX_LISTED_GROUPS)].join(", ");
        let rest = if found.len() > MAX_LISTED_GROUPS { " and others" } else { "" };
        return Ok(Some(format!("topic {name} may be consumed by the groups {listed}{rest}")));
    }

    // No broker lists the groups of a partition without a leader, but their members keep running.
    if !is_complete {
        return Ok(Some(undecided("some groups have no coordinator")));
    }
    Ok(has_hidden.get().then(|| undecided("you may not describe all groups")))
}

/// Returns the id and state of each of a coordinator's groups that passes `filter` and may consume the topic `name`.
async fn find_consumers(
    coordinator: &Coordinator,
    name: &str,
    is_deleted: bool,
    filter: &impl Fn(&Text) -> bool,
) -> Result<Vec<String>, ClientError> {
    let mut found = Vec::new();
    for mut group in coordinator.groups_where(filter).await? {
        // The list leaves out the assignments of classic groups.
        if group.group_type == "classic" && !group.members.is_empty() {
            let Some(described) = coordinator.describe(slice::from_ref(&group.id)).await?.pop() else { continue };
            group = described;
        }
        if may_consume(&group, name, is_deleted) {
            found.push(format!("{} ({})", excerpt(&group.id), group.state));
        }
    }
    Ok(found)
}

/// If `is_deleted` is set, no topic has the name now, and the check concerns the one that had it last.
fn may_consume(group: &GroupView, name: &str, is_deleted: bool) -> bool {
    if group.is_share_group() {
        return false;
    }

    // A consumer that assigns its own partitions takes its position from the group's offset, without being a member.
    if group.committed.iter().any(|(partition, offset)| partition.topic.as_str() == name && offset.0 > 0) {
        return true;
    }

    // The members of a streams group may have a position in any topic of the topology, whatever their tasks are now.
    if let Some(topology) = &group.topology {
        return !group.members.is_empty() && (topology.sources.contains(name) || topology.changelogs.contains(name));
    }

    if group.members.iter().any(|member| member.has_unread_assignment) {
        return true;
    }

    // The assignments of a KIP-848 group leave out deleted topics, although its members keep their positions until a
    // later heartbeat. Only the subscriptions still show who may have one.
    for member in &group.members {
        if member.subscribed.iter().any(|topic| topic.as_str() == name) || (is_deleted && member.has_pattern) {
            return true;
        }
    }

    // A classic group shows no assignments during a rebalance, although its members may keep their partitions.
    let shows_assignments = group.group_type == "consumer" || matches!(group.state.as_str(), "Stable" | "Empty");
    let mut assigned = group.members.iter().flat_map(|member| &member.assigned);
    !shows_assignments || assigned.any(|partition| partition.topic.as_str() == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::ids::{Offset, PartitionIndex};
    use crate::client::{MemberView, TopicPartition, TopologyView};

    /// Returns a group whose member is assigned a partition of `topic`.
    fn group_on(group_type: &'static str, state: &str, topic: &str) -> GroupView {
        let member = MemberView {
            id: "m".into(),
            instance_id: None,
            client_id: "c".into(),
            host: "h".into(),
            assigned: vec![TopicPartition::new(&Text::from(topic), PartitionIndex(0))],
            has_unread_assignment: false,
            subscribed: Vec::new(),
            has_pattern: false,
            streams: None,
        };
        GroupView {
            id: "g".into(),
            group_type,
            state: Text::from(state),
            assignor: Text::default(),
            coordinator: String::new(),
            members: vec![member],
            committed: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            topology: None,
        }
    }

    /// Returns whether such a group counts as a consumer of the existing topic `orders`.
    fn counts(group_type: &'static str, state: &str, topic: &str) -> bool {
        may_consume(&group_on(group_type, state, topic), "orders", false)
    }

    #[test]
    fn subscriptions_reveal_the_consumers_of_a_deleted_topic() {
        let mut group = group_on("consumer", "Stable", "other");
        group.members[0].subscribed = vec![Text::from("other"), Text::from("orders")];
        assert!(may_consume(&group, "orders", true));
        assert!(!may_consume(&group, "bills", true));

        group.members[0].has_pattern = true;
        assert!(may_consume(&group, "bills", true));
        assert!(!may_consume(&group, "bills", false));
    }

    #[test]
    fn an_empty_group_counts_if_it_has_an_offset_above_zero() {
        let partition = TopicPartition::new(&Text::from("orders"), PartitionIndex(0));
        let mut group = group_on("classic", "Empty", "other");
        group.members.clear();
        group.committed.insert(partition.clone(), Offset(0));
        assert!(!may_consume(&group, "orders", false));

        group.committed.insert(partition, Offset(1));
        assert!(may_consume(&group, "orders", false));
        assert!(!may_consume(&group, "bills", false));
    }

    #[test]
    fn a_group_counts_unless_its_assignments_are_known_to_be_safe() {
        assert!(counts("classic", "Stable", "orders"));
        assert!(counts("consumer", "Reconciling", "orders"));
        assert!(counts("classic", "PreparingRebalance", "other"));
        assert!(counts("unknown", "TooLargeToDescribe", "other"));
        assert!(!counts("classic", "Stable", "other"));
        assert!(!counts("consumer", "Reconciling", "other"));
        assert!(!counts("share", "Stable", "orders"));

        let mut unread = group_on("classic", "Stable", "other");
        unread.members[0].has_unread_assignment = true;
        assert!(may_consume(&unread, "orders", false));
    }

    #[test]
    fn a_streams_group_with_members_counts_for_all_topics_that_it_reads() {
        let mut group = group_on("streams", "NotReady", "other");
        group.topology = Some(TopologyView { sources: ["orders".into()].into(), changelogs: ["totals".into()].into() });
        assert_eq!(["orders", "totals", "bills"].map(|name| may_consume(&group, name, true)), [true, true, false]);

        group.members.clear();
        assert!(!may_consume(&group, "orders", true));
    }
}
