//! Decides which quorum members should be voters. `reconciler.rs` applies these decisions through Raft.
//!
//! Every node that runs Raft is at least a learner, so that it knows its role. Learners fill free voter slots. A slot
//! also becomes free when its voter's disk is replaced or the voter is unreachable for a long time.
//!
//! Voters are spread over racks. When all voters are healthy, a learner replaces one from a more crowded rack.
//!
//! A voter set is proposed only if a majority of it is responsive and caught up, so it can always be committed.
//! Automatic growth keeps the count odd: an even count needs one more vote without tolerating more failures.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::ids::NodeId;
use crate::quorum::raft::types::RaftId;

/// The role and health of a quorum member, as seen by the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberStatus {
    pub id: RaftId,
    pub is_voter: bool,
    /// Whether the member has nearly all of the log.
    pub is_caught_up: bool,
    /// The time since the member last responded.
    pub silence: Duration,
}

/// How long a learner must be unreachable before it is removed, as a multiple of `unresponsive_after`.
const LEARNER_EXPIRY_FACTOR: u32 = 10;

/// The per-node setting that controls whether the node should be a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VoterMode {
    /// The node becomes a voter if the quorum has fewer voters than it should.
    Auto,
    Always,
    Never,
}

/// The rules for choosing the voters of the quorum.
pub(crate) struct VoterPolicy<'a> {
    pub voter_count: usize,
    /// How long a voter must be unreachable before a learner may replace it.
    pub lost_after: Duration,
    /// Whether a voter that is marked for removal should stay for now, to give a replacement time to join.
    pub awaits_replacement: bool,
    /// How long a member may go without responding before it counts as unresponsive.
    pub unresponsive_after: Duration,
    pub mode: &'a dyn Fn(NodeId) -> VoterMode,
    /// Returns the rack of a node, if it is known.
    pub rack: &'a dyn Fn(NodeId) -> Option<&'a str>,
}

impl VoterPolicy<'_> {
    fn is_responsive(&self, member: &MemberStatus) -> bool {
        member.silence < self.unresponsive_after
    }

    fn is_lost(&self, member: &MemberStatus) -> bool {
        member.silence >= self.lost_after
    }

    /// Returns the next voter set, which is the current one if no improvement is possible now.
    pub fn next_voters(&self, members: &[MemberStatus]) -> BTreeSet<RaftId> {
        let current: BTreeSet<RaftId> = voters(members).map(|voter| voter.id).collect();
        let is_ready = |member: &&MemberStatus| !member.is_voter && member.is_caught_up && self.is_responsive(member);
        let learners = members.iter().filter(is_ready).map(|learner| learner.id);
        let mut learners: Vec<RaftId> = learners.filter(|id| (self.mode)(id.node()) != VoterMode::Never).collect();
        // Learners that are set to `Always` are promoted first.
        learners.sort_by_key(|id| ((self.mode)(id.node()) != VoterMode::Always, *id));
        let mut next = current.clone();
        for voter in voters(members) {
            let is_unwanted = (self.mode)(voter.id.node()) == VoterMode::Never;
            let is_free = is_unwanted || self.is_lost(voter);
            let same_node = learners.iter().position(|id| id.node() == voter.id.node() && !self.is_responsive(voter));
            // A node that returns with a new disk may replace only its own old voter, or it would hold two votes.
            let other = || learners.iter().position(|id| is_free && next.iter().all(|it| it.node() != id.node()));
            let replacement = same_node.or_else(other);
            if replacement.is_some() || is_unwanted && !self.awaits_replacement && next.len() > 1 {
                next.remove(&voter.id);
                next.extend(replacement.map(|replacement| learners.remove(replacement)));
            }
        }
        // Do not promote a node whose old disk is still a voter, even if an operator set the node to `Always`.
        let mut nodes: BTreeSet<NodeId> = next.iter().map(|id| id.node()).collect();
        learners.retain(|id| nodes.insert(id.node()));
        let is_forced = |id: &RaftId| (self.mode)(id.node()) == VoterMode::Always;
        let slots = self.voter_count.saturating_sub(next.len());
        let forced = learners.iter().filter(|id| is_forced(id)).count();
        let joining = forced.max(slots.min(learners.len()));
        let makes_it_even = joining > forced && (next.len() + joining).is_multiple_of(2);
        next.extend(&learners[..joining - usize::from(makes_it_even)]);
        let swap =
            || learners.iter().find_map(|learner| Some((self.crowded_voter(learner.node(), members)?, *learner)));
        if next == current
            && let Some((leaving, joining)) = swap()
        {
            next.remove(&leaving);
            next.insert(joining);
        }
        if next != current && self.can_commit(&next, members) { next } else { current }
    }

    /// Returns a voter that `candidate` should replace to spread the voters more evenly across racks, if any.
    fn crowded_voter(&self, candidate: NodeId, members: &[MemberStatus]) -> Option<RaftId> {
        if !voters(members).all(|voter| self.is_responsive(voter) && voter.id.node() != candidate) {
            return None;
        }
        let voters_in_rack_of = |node| {
            let rack = (self.rack)(node)?;
            Some(voters(members).filter(|voter| (self.rack)(voter.id.node()) == Some(rack)).count())
        };
        let movable = voters(members).filter(|voter| (self.mode)(voter.id.node()) == VoterMode::Auto);
        let (count, voter) = movable.filter_map(|voter| Some((voters_in_rack_of(voter.id.node())?, voter.id))).max()?;
        (count > voters_in_rack_of(candidate)? + 1).then_some(voter)
    }

    /// Returns whether a majority of `next` is responsive and caught up.
    fn can_commit(&self, next: &BTreeSet<RaftId>, members: &[MemberStatus]) -> bool {
        let counts =
            |member: &&MemberStatus| next.contains(&member.id) && member.is_caught_up && self.is_responsive(member);
        members.iter().filter(counts).count() > next.len() / 2
    }

    /// Returns whether there is or will be room for `candidate` as a voter. If so, the candidate should start Raft.
    pub fn has_slot_for(&self, candidate: NodeId, members: &[MemberStatus]) -> bool {
        let is_returning = || voters(members).any(|voter| voter.id.node() == candidate && !self.is_responsive(voter));
        let kept =
            voters(members).filter(|voter| !self.is_lost(voter) && (self.mode)(voter.id.node()) != VoterMode::Never);
        let slots = self.voter_count.max(voters(members).count());
        let waiting = members.iter().filter(|member| !member.is_voter && self.is_responsive(member));
        let waiting = waiting.filter(|learner| (self.mode)(learner.id.node()) != VoterMode::Never);
        match (self.mode)(candidate) {
            VoterMode::Never => false,
            VoterMode::Always => true,
            VoterMode::Auto => {
                is_returning()
                    || kept.count() + waiting.count() < slots
                    || self.crowded_voter(candidate, members).is_some()
            }
        }
    }

    /// Returns the learners that have been unreachable long enough to be removed. They can rejoin later.
    pub fn expired_learners(&self, members: &[MemberStatus]) -> BTreeSet<RaftId> {
        let is_expired = |it: &&MemberStatus| it.silence >= LEARNER_EXPIRY_FACTOR * self.unresponsive_after;
        members.iter().filter(|member| !member.is_voter).filter(is_expired).map(|member| member.id).collect()
    }
}

fn voters(members: &[MemberStatus]) -> impl Iterator<Item = &MemberStatus> {
    members.iter().filter(|member| member.is_voter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{DirectoryId, Uuid};

    const UNRESPONSIVE: Duration = Duration::from_secs(1);
    const LOST: Duration = Duration::from_secs(300);

    fn id(node: i32, disk: u8) -> RaftId {
        let bytes = std::array::from_fn(|position| if position == 0 { disk } else { 0 });
        RaftId::new(NodeId(node), DirectoryId(Uuid(bytes)))
    }

    fn member(node: i32, is_voter: bool, silence: Duration) -> MemberStatus {
        MemberStatus { id: id(node, 1), is_voter, is_caught_up: true, silence }
    }

    fn voter(node: i32) -> MemberStatus {
        member(node, true, Duration::ZERO)
    }

    fn learner(node: i32) -> MemberStatus {
        member(node, false, Duration::ZERO)
    }

    fn policy(voter_count: usize, mode: &dyn Fn(NodeId) -> VoterMode) -> VoterPolicy<'_> {
        VoterPolicy {
            voter_count,
            lost_after: LOST,
            awaits_replacement: false,
            unresponsive_after: UNRESPONSIVE,
            mode,
            rack: &|_| None,
        }
    }

    /// Returns the node ids of the voters that the policy chooses when every node has `VoterMode::Auto`.
    fn next(members: &[MemberStatus]) -> Vec<i32> {
        next_with(members, &|_| VoterMode::Auto)
    }

    fn next_with(members: &[MemberStatus], mode: &dyn Fn(NodeId) -> VoterMode) -> Vec<i32> {
        policy(3, mode).next_voters(members).into_iter().map(|id| id.node().0).collect()
    }

    #[test]
    fn quorum_grows_from_one_voter_directly_to_three() {
        assert_eq!(next(&[voter(1)]), [1]);
        assert_eq!(next(&[voter(1), learner(2)]), [1]);
        assert_eq!(next(&[voter(1), learner(2), learner(3)]), [1, 2, 3]);
        let behind = MemberStatus { is_caught_up: false, ..learner(3) };
        assert_eq!(next(&[voter(1), learner(2), behind]), [1]);
        assert_eq!(next(&[voter(1), voter(2), learner(3)]), [1, 2, 3], "a quorum of two voters should grow to three");
        assert_eq!(next(&[voter(1), voter(2), voter(3), learner(4), learner(5)]), [1, 2, 3]);
    }

    #[test]
    fn a_node_on_a_new_disk_replaces_its_old_voter() {
        let returned = MemberStatus { id: id(3, 2), ..learner(3) };
        let dead = member(3, true, 2 * UNRESPONSIVE);
        let voters = policy(3, &|_| VoterMode::Auto).next_voters(&[voter(1), voter(2), dead, returned]);
        assert_eq!(voters, [id(1, 1), id(2, 1), id(3, 2)].into());
        let duplicate = policy(3, &|_| VoterMode::Auto).next_voters(&[voter(1), voter(2), voter(3), returned]);
        let unchanged = [id(1, 1), id(2, 1), id(3, 1)];
        assert_eq!(duplicate, unchanged.into(), "a learner with the same node id should not replace a live voter");
    }

    #[test]
    fn a_node_on_a_new_disk_does_not_replace_another_node() {
        let members =
            [voter(1), voter(2), member(3, true, 2 * UNRESPONSIVE), MemberStatus { id: id(3, 2), ..learner(3) }];
        let mode = |node| if node == NodeId(2) { VoterMode::Never } else { VoterMode::Auto };
        assert_eq!(policy(3, &mode).next_voters(&members), [id(1, 1), id(3, 2)].into());
    }

    #[test]
    fn a_node_never_gets_two_votes() {
        let on_disk = |disk| MemberStatus { id: id(3, disk), ..learner(3) };
        for mode in [VoterMode::Always, VoterMode::Auto] {
            assert_eq!(next_with(&[voter(1), voter(2), voter(3), on_disk(2)], &|_| mode), [1, 2, 3]);
            assert_eq!(next_with(&[voter(1), voter(2), on_disk(2), on_disk(3)], &|_| mode), [1, 2, 3]);
            assert_eq!(next_with(&[voter(1), voter(3), on_disk(2)], &|_| mode), [1, 3]);
        }
    }

    #[test]
    fn a_voter_is_replaced_only_after_a_long_silence() {
        assert_eq!(next(&[voter(1), voter(2), member(3, true, 2 * UNRESPONSIVE), learner(4)]), [1, 2, 3]);
        assert_eq!(next(&[voter(1), voter(2), member(3, true, LOST), learner(4)]), [1, 2, 4]);
        assert_eq!(next(&[voter(1), voter(2), member(3, true, LOST)]), [1, 2, 3]);
    }

    #[test]
    fn voters_return_to_an_even_spread_over_racks() {
        let racks = |node: NodeId| ["a", "b", "c", "a"].get(node.0 as usize - 1).copied();
        let policy = VoterPolicy { rack: &racks, ..policy(3, &|_| VoterMode::Auto) };
        let next = |members: &[MemberStatus]| -> Vec<i32> {
            policy.next_voters(members).iter().map(|id| id.node().0).collect()
        };
        assert!(policy.has_slot_for(NodeId(3), &[voter(1), voter(2), voter(4)]));
        assert_eq!(next(&[voter(1), voter(2), voter(4), learner(3)]), [1, 2, 3]);
        assert_eq!(next(&[voter(1), voter(2), voter(3), learner(4)]), [1, 2, 3]);
        assert!(!policy.has_slot_for(NodeId(4), &[voter(1), voter(2), voter(3)]));
        let silent = member(2, true, 2 * UNRESPONSIVE);
        let voters = next(&[voter(1), silent, voter(4), learner(3)]);
        assert_eq!(voters, [1, 2, 4], "rack balancing should wait while a voter is unresponsive");
        let voters = next(&[voter(1), voter(2), voter(4), learner(5)]);
        assert_eq!(voters, [1, 2, 4], "a learner with an unknown rack should not replace a voter");
    }

    #[test]
    fn voter_modes_apply_unless_the_quorum_would_be_lost() {
        let never =
            |unwanted: i32| move |node: NodeId| if node.0 == unwanted { VoterMode::Never } else { VoterMode::Auto };
        let always =
            |forced: i32| move |node: NodeId| if node.0 == forced { VoterMode::Always } else { VoterMode::Auto };
        let three = [voter(1), voter(2), voter(3)];
        assert_eq!(next_with(&three, &never(1)), [2, 3]);
        assert_eq!(next_with(&[voter(1), voter(2), voter(3), learner(4)], &never(1)), [2, 3, 4]);
        assert_eq!(next_with(&[voter(1), voter(2), voter(3), learner(4)], &always(4)), [1, 2, 3, 4]);
        assert_eq!(next_with(&[voter(1)], &never(1)), [1], "the last voter should never be removed");
        let without_first = never(1);
        let waiting = VoterPolicy { awaits_replacement: true, ..policy(3, &without_first) };
        assert_eq!(waiting.next_voters(&three).len(), 3, "a voter should be kept while its replacement may still join");
        let without = [voter(1), voter(2), member(3, true, 2 * UNRESPONSIVE)];
        let voters = next_with(&without, &never(2));
        assert_eq!(voters, [1, 2, 3], "a voter should be kept if the rest would have no live majority");
        assert_eq!(next_with(&without, &never(3)), [1, 2]);
    }

    #[test]
    fn learners_expire_after_a_long_silence() {
        let expired = |members: &[MemberStatus]| policy(3, &|_| VoterMode::Auto).expired_learners(members);
        let silent = member(2, false, 2 * UNRESPONSIVE);
        assert_eq!(expired(&[voter(1), silent, learner(3)]), BTreeSet::new());
        assert_eq!(expired(&[voter(1), member(2, false, 10 * UNRESPONSIVE), member(3, true, LOST)]), [id(2, 1)].into());
    }

    #[test]
    fn a_node_is_offered_a_slot_only_if_one_is_available() {
        let auto = policy(3, &|_| VoterMode::Auto);
        let has_slot = |node, members: &[MemberStatus]| auto.has_slot_for(NodeId(node), members);
        assert!(has_slot(2, &[voter(1)]));
        assert!(has_slot(3, &[voter(1), learner(2)]));
        assert!(!has_slot(4, &[voter(1), learner(2), learner(3)]));
        assert!(!has_slot(4, &[voter(1), voter(2), voter(3)]));
        assert!(!has_slot(4, &[voter(1), voter(2), member(3, true, 2 * UNRESPONSIVE)]));
        assert!(has_slot(3, &[voter(1), voter(2), member(3, true, 2 * UNRESPONSIVE)]), "its disk was replaced");
        assert!(has_slot(4, &[voter(1), voter(2), member(3, true, LOST)]));
        assert!(policy(3, &|_| VoterMode::Always).has_slot_for(NodeId(4), &[voter(1), voter(2), voter(3)]));
    }

    /// Calls `check` with every combination of member state and voter mode for four nodes.
    fn for_each_quorum(mut check: impl FnMut(&[MemberStatus], &[VoterMode; 4])) {
        let unresponsive = |node| member(node, true, 2 * UNRESPONSIVE);
        let lost = |node| member(node, true, LOST);
        let kinds: [Option<&dyn Fn(i32) -> MemberStatus>; 5] =
            [None, Some(&voter), Some(&unresponsive), Some(&lost), Some(&learner)];
        let modes = [VoterMode::Auto, VoterMode::Always, VoterMode::Never];
        let choices = kinds.len() * modes.len();
        for number in 0..choices.pow(4) {
            let choice = |position: usize| number / choices.pow(position as u32) % choices;
            let members = (0..4).filter_map(|position| Some(kinds[choice(position) % kinds.len()]?(position as i32)));
            let modes = std::array::from_fn(|position| modes[choice(position) / kinds.len()]);
            check(&members.collect::<Vec<_>>(), &modes);
        }
    }

    #[test]
    fn every_proposed_voter_set_is_committable_and_stable() {
        let mut changes = 0;
        for_each_quorum(|members, modes| {
            let mode = |node: NodeId| modes[node.0 as usize];
            for count in [1, 3] {
                let policy = policy(count, &mode);
                let before: BTreeSet<_> = voters(members).map(|voter| voter.id).collect();
                let next = policy.next_voters(members);
                if next == before || before.is_empty() {
                    continue;
                }
                changes += 1;
                assert!(policy.can_commit(&next, members), "{members:?} {modes:?}: {next:?}");
                let changed = |member: &MemberStatus| MemberStatus { is_voter: next.contains(&member.id), ..*member };
                let members: Vec<_> = members.iter().map(changed).collect();
                assert_eq!(policy.next_voters(&members), next, "{members:?} {modes:?}");
            }
        });
        assert!(changes > 10_000, "{changes}");
    }
}
