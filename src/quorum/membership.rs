//! Who should vote in the quorum: what its leader makes of the members it has and the nodes that ask.
//!
//! Every node that runs Raft is a member, at least a learner, so that it knows its place. Learners take the places that
//! are free; that of a voter whose disk was replaced, or that was not heard for long, is free, too.
//!
//! Voters are spread over racks. When all voters are healthy, a learner replaces one from a more crowded rack.
//!
//! Invariants: whatever is proposed can be committed: a majority of it is heard and has the log. A quorum that grows by
//! itself has an odd number of voters, since an even one survives no more failures and needs one more vote.
//! Absent on purpose: time and Raft (`active` asks, `members` has the changes committed).

use std::collections::BTreeSet;
use std::time::Duration;

use super::types::RaftId;
use crate::base::ids::NodeId;

/// A member of the quorum, as its leader knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Standing {
    pub id: RaftId,
    pub is_voter: bool,
    /// It has about all of the log.
    pub is_caught_up: bool,
    /// For how long it has not been heard.
    pub silence: Duration,
}

/// A learner is forgotten when it was not heard for so many times as long as a member takes to be missed.
const LEARNER_MISSED: u32 = 10;

/// Whether a node is to vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Vote {
    /// If there is a place.
    Auto,
    Always,
    Never,
}

/// What is wanted of the quorum.
pub(super) struct Wanted<'a> {
    pub voters: usize,
    /// A voter that was not heard for so long gives its place to a learner.
    pub lost_after: Duration,
    /// Another node may still take the place of a voter that is not to vote any more.
    pub awaits_heirs: bool,
    /// A member that was not heard for so long is not counted on.
    pub missed_after: Duration,
    pub vote: &'a dyn Fn(NodeId) -> Vote,
    /// Returns the rack of a node, if it is known.
    pub rack: &'a dyn Fn(NodeId) -> Option<&'a str>,
}

impl Wanted<'_> {
    fn is_heard(&self, member: &Standing) -> bool {
        member.silence < self.missed_after
    }

    fn is_lost(&self, member: &Standing) -> bool {
        member.silence >= self.lost_after
    }

    /// The voters that there should be next. They are the present ones if nothing can be made better now.
    pub fn voters(&self, members: &[Standing]) -> BTreeSet<RaftId> {
        let present: BTreeSet<RaftId> = voters(members).map(|voter| voter.id).collect();
        let is_ready = |member: &&Standing| !member.is_voter && member.is_caught_up && self.is_heard(member);
        let learners = members.iter().filter(is_ready).map(|learner| learner.id);
        let mut learners: Vec<RaftId> = learners.filter(|id| (self.vote)(id.node()) != Vote::Never).collect();
        // Who is to vote in any case goes first.
        learners.sort_by_key(|id| ((self.vote)(id.node()) != Vote::Always, *id));
        let mut next = present.clone();
        for voter in voters(members) {
            let is_unwanted = (self.vote)(voter.id.node()) == Vote::Never;
            let is_free = is_unwanted || self.is_lost(voter);
            let itself = learners.iter().position(|id| id.node() == voter.id.node() && !self.is_heard(voter));
            // A node on a new disk replaces only its former self, or it would hold two of the votes.
            let other = || learners.iter().position(|id| is_free && next.iter().all(|it| it.node() != id.node()));
            let heir = itself.or_else(other);
            if heir.is_some() || is_unwanted && !self.awaits_heirs && next.len() > 1 {
                next.remove(&voter.id);
                next.extend(heir.map(|heir| learners.remove(heir)));
            }
        }
        // A node that returns with a new disk waits until its former vote is free, even if an operator added it.
        let mut nodes: BTreeSet<NodeId> = next.iter().map(|id| id.node()).collect();
        learners.retain(|id| nodes.insert(id.node()));
        let is_invited = |id: &RaftId| (self.vote)(id.node()) == Vote::Always;
        let places = self.voters.saturating_sub(next.len());
        let invited = learners.iter().filter(|id| is_invited(id)).count();
        let joining = invited.max(places.min(learners.len()));
        let makes_it_even = joining > invited && (next.len() + joining).is_multiple_of(2);
        next.extend(&learners[..joining - usize::from(makes_it_even)]);
        let swap =
            || learners.iter().find_map(|learner| Some((self.crowded_voter(learner.node(), members)?, *learner)));
        if next == present
            && let Some((leaving, joining)) = swap()
        {
            next.remove(&leaving);
            next.insert(joining);
        }
        if next != present && self.can_commit(&next, members) { next } else { present }
    }

    /// Returns the voter that `candidate` should replace to improve the spread over racks, if any.
    fn crowded_voter(&self, candidate: NodeId, members: &[Standing]) -> Option<RaftId> {
        if !voters(members).all(|voter| self.is_heard(voter) && voter.id.node() != candidate) {
            return None;
        }
        let voters_in_rack_of = |node| {
            let rack = (self.rack)(node)?;
            Some(voters(members).filter(|voter| (self.rack)(voter.id.node()) == Some(rack)).count())
        };
        let movable = voters(members).filter(|voter| (self.vote)(voter.id.node()) == Vote::Auto);
        let (count, voter) = movable.filter_map(|voter| Some((voters_in_rack_of(voter.id.node())?, voter.id))).max()?;
        (count > voters_in_rack_of(candidate)? + 1).then_some(voter)
    }

    /// Whether a majority of these voters is heard, and has the log.
    fn can_commit(&self, next: &BTreeSet<RaftId>, members: &[Standing]) -> bool {
        let counts = |member: &&Standing| next.contains(&member.id) && member.is_caught_up && self.is_heard(member);
        members.iter().filter(counts).count() > next.len() / 2
    }

    /// Whether a node that does not run Raft yet should, because there is a place for it or will be one.
    pub fn has_place_for(&self, newcomer: NodeId, members: &[Standing]) -> bool {
        let returns = || voters(members).any(|voter| voter.id.node() == newcomer && !self.is_heard(voter));
        let kept = voters(members).filter(|voter| !self.is_lost(voter) && (self.vote)(voter.id.node()) != Vote::Never);
        let places = self.voters.max(voters(members).count());
        let waiting = members.iter().filter(|member| !member.is_voter && self.is_heard(member));
        let waiting = waiting.filter(|learner| (self.vote)(learner.id.node()) != Vote::Never);
        match (self.vote)(newcomer) {
            Vote::Never => false,
            Vote::Always => true,
            Vote::Auto => {
                returns() || kept.count() + waiting.count() < places || self.crowded_voter(newcomer, members).is_some()
            }
        }
    }

    /// Learners that have gone. One that comes back asks to be let in again.
    pub fn gone(&self, members: &[Standing]) -> BTreeSet<RaftId> {
        let is_gone = |it: &&Standing| it.silence >= LEARNER_MISSED * self.missed_after;
        members.iter().filter(|member| !member.is_voter).filter(is_gone).map(|member| member.id).collect()
    }
}

fn voters(members: &[Standing]) -> impl Iterator<Item = &Standing> {
    members.iter().filter(|member| member.is_voter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{DirectoryId, Uuid};

    const MISSED: Duration = Duration::from_secs(1);
    const LOST: Duration = Duration::from_secs(300);

    fn id(node: i32, disk: u8) -> RaftId {
        RaftId::of(NodeId(node), DirectoryId(Uuid(std::array::from_fn(|place| if place == 0 { disk } else { 0 }))))
    }

    fn member(node: i32, is_voter: bool, silence: Duration) -> Standing {
        Standing { id: id(node, 1), is_voter, is_caught_up: true, silence }
    }

    fn voter(node: i32) -> Standing {
        member(node, true, Duration::ZERO)
    }

    fn learner(node: i32) -> Standing {
        member(node, false, Duration::ZERO)
    }

    fn wanted(voters: usize, vote: &dyn Fn(NodeId) -> Vote) -> Wanted<'_> {
        Wanted { voters, lost_after: LOST, awaits_heirs: false, missed_after: MISSED, vote, rack: &|_| None }
    }

    /// The nodes that should vote, where nobody has said anything about any of them.
    fn next(members: &[Standing]) -> Vec<i32> {
        next_with(members, &|_| Vote::Auto)
    }

    fn next_with(members: &[Standing], vote: &dyn Fn(NodeId) -> Vote) -> Vec<i32> {
        wanted(3, vote).voters(members).into_iter().map(|id| id.node().0).collect()
    }

    #[test]
    fn one_becomes_three_without_ever_being_two() {
        assert_eq!(next(&[voter(1)]), [1]);
        assert_eq!(next(&[voter(1), learner(2)]), [1]);
        assert_eq!(next(&[voter(1), learner(2), learner(3)]), [1, 2, 3]);
        let behind = Standing { is_caught_up: false, ..learner(3) };
        assert_eq!(next(&[voter(1), learner(2), behind]), [1]);
        assert_eq!(next(&[voter(1), voter(2), learner(3)]), [1, 2, 3], "two are worse than three");
        assert_eq!(next(&[voter(1), voter(2), voter(3), learner(4), learner(5)]), [1, 2, 3]);
    }

    #[test]
    fn a_node_on_a_new_disk_takes_the_place_that_it_had() {
        let returned = Standing { id: id(3, 2), ..learner(3) };
        let dead = member(3, true, 2 * MISSED);
        let voters = wanted(3, &|_| Vote::Auto).voters(&[voter(1), voter(2), dead, returned]);
        assert_eq!(voters, [id(1, 1), id(2, 1), id(3, 2)].into());
        let twin = wanted(3, &|_| Vote::Auto).voters(&[voter(1), voter(2), voter(3), returned]);
        assert_eq!(twin, [id(1, 1), id(2, 1), id(3, 1)].into(), "who is alive is not replaced by a twin");
    }

    #[test]
    fn a_node_on_a_new_disk_does_not_take_the_place_of_another() {
        let members = [voter(1), voter(2), member(3, true, 2 * MISSED), Standing { id: id(3, 2), ..learner(3) }];
        let vote = |node| if node == NodeId(2) { Vote::Never } else { Vote::Auto };
        assert_eq!(wanted(3, &vote).voters(&members), [id(1, 1), id(3, 2)].into());
    }

    #[test]
    fn a_node_never_gets_two_votes() {
        let on_disk = |disk| Standing { id: id(3, disk), ..learner(3) };
        for vote in [Vote::Always, Vote::Auto] {
            assert_eq!(next_with(&[voter(1), voter(2), voter(3), on_disk(2)], &|_| vote), [1, 2, 3]);
            assert_eq!(next_with(&[voter(1), voter(2), on_disk(2), on_disk(3)], &|_| vote), [1, 2, 3]);
            assert_eq!(next_with(&[voter(1), voter(3), on_disk(2)], &|_| vote), [1, 3]);
        }
    }

    #[test]
    fn a_lost_voter_is_replaced_and_a_missed_one_waited_for() {
        assert_eq!(next(&[voter(1), voter(2), member(3, true, 2 * MISSED), learner(4)]), [1, 2, 3]);
        assert_eq!(next(&[voter(1), voter(2), member(3, true, LOST), learner(4)]), [1, 2, 4]);
        assert_eq!(next(&[voter(1), voter(2), member(3, true, LOST)]), [1, 2, 3]);
    }

    #[test]
    fn voters_return_to_an_even_spread_over_racks() {
        let racks = |node: NodeId| ["a", "b", "c", "a"].get(node.0 as usize - 1).copied();
        let wanted = Wanted { rack: &racks, ..wanted(3, &|_| Vote::Auto) };
        let next = |members: &[Standing]| -> Vec<i32> { wanted.voters(members).iter().map(|id| id.node().0).collect() };
        assert!(wanted.has_place_for(NodeId(3), &[voter(1), voter(2), voter(4)]));
        assert_eq!(next(&[voter(1), voter(2), voter(4), learner(3)]), [1, 2, 3]);
        assert_eq!(next(&[voter(1), voter(2), voter(3), learner(4)]), [1, 2, 3]);
        assert!(!wanted.has_place_for(NodeId(4), &[voter(1), voter(2), voter(3)]));
        let silent = member(2, true, 2 * MISSED);
        assert_eq!(next(&[voter(1), silent, voter(4), learner(3)]), [1, 2, 4], "a degraded quorum is left alone");
        assert_eq!(next(&[voter(1), voter(2), voter(4), learner(5)]), [1, 2, 4], "the rack of node 5 is unknown");
    }

    #[test]
    fn operators_have_their_way_unless_that_would_end_the_quorum() {
        let never = |unwanted: i32| move |node: NodeId| if node.0 == unwanted { Vote::Never } else { Vote::Auto };
        let always = |invited: i32| move |node: NodeId| if node.0 == invited { Vote::Always } else { Vote::Auto };
        let three = [voter(1), voter(2), voter(3)];
        assert_eq!(next_with(&three, &never(1)), [2, 3]);
        assert_eq!(next_with(&[voter(1), voter(2), voter(3), learner(4)], &never(1)), [2, 3, 4]);
        assert_eq!(next_with(&[voter(1), voter(2), voter(3), learner(4)], &always(4)), [1, 2, 3, 4]);
        assert_eq!(next_with(&[voter(1)], &never(1)), [1], "the last one stays");
        let without_first = never(1);
        let patient = Wanted { awaits_heirs: true, ..wanted(3, &without_first) };
        assert_eq!(patient.voters(&three).len(), 3, "another one may still come");
        let without = [voter(1), voter(2), member(3, true, 2 * MISSED)];
        assert_eq!(next_with(&without, &never(2)), [1, 2, 3], "one of two would be left, and that is no majority");
        assert_eq!(next_with(&without, &never(3)), [1, 2]);
    }

    #[test]
    fn learners_are_forgotten_when_they_have_gone() {
        let gone = |members: &[Standing]| wanted(3, &|_| Vote::Auto).gone(members);
        let silent = member(2, false, 2 * MISSED);
        assert_eq!(gone(&[voter(1), silent, learner(3)]), BTreeSet::new());
        assert_eq!(gone(&[voter(1), member(2, false, 10 * MISSED), member(3, true, LOST)]), [id(2, 1)].into());
    }

    #[test]
    fn nodes_run_raft_where_there_is_a_place_for_them() {
        let auto = wanted(3, &|_| Vote::Auto);
        let has_place = |node, members: &[Standing]| auto.has_place_for(NodeId(node), members);
        assert!(has_place(2, &[voter(1)]));
        assert!(has_place(3, &[voter(1), learner(2)]));
        assert!(!has_place(4, &[voter(1), learner(2), learner(3)]));
        assert!(!has_place(4, &[voter(1), voter(2), voter(3)]));
        assert!(!has_place(4, &[voter(1), voter(2), member(3, true, 2 * MISSED)]));
        assert!(has_place(3, &[voter(1), voter(2), member(3, true, 2 * MISSED)]), "its disk was replaced");
        assert!(has_place(4, &[voter(1), voter(2), member(3, true, LOST)]));
        assert!(wanted(3, &|_| Vote::Always).has_place_for(NodeId(4), &[voter(1), voter(2), voter(3)]));
    }

    /// Everything that four nodes can be to a quorum, with everything that can be wanted of them.
    fn every_quorum(mut check: impl FnMut(&[Standing], &[Vote; 4])) {
        let missed = |node| member(node, true, 2 * MISSED);
        let lost = |node| member(node, true, LOST);
        let kinds: [Option<&dyn Fn(i32) -> Standing>; 5] =
            [None, Some(&voter), Some(&missed), Some(&lost), Some(&learner)];
        let votes = [Vote::Auto, Vote::Always, Vote::Never];
        let choices = kinds.len() * votes.len();
        for number in 0..choices.pow(4) {
            let choice = |place: usize| number / choices.pow(place as u32) % choices;
            let members = (0..4).filter_map(|place| Some(kinds[choice(place) % kinds.len()]?(place as i32)));
            let votes = std::array::from_fn(|place| votes[choice(place) / kinds.len()]);
            check(&members.collect::<Vec<_>>(), &votes);
        }
    }

    #[test]
    fn whatever_is_proposed_can_be_committed_and_is_settled_then() {
        let mut changes = 0;
        every_quorum(|members, votes| {
            let vote = |node: NodeId| votes[node.0 as usize];
            for count in [1, 3] {
                let wanted = wanted(count, &vote);
                let before: BTreeSet<_> = voters(members).map(|voter| voter.id).collect();
                let next = wanted.voters(members);
                if next == before || before.is_empty() {
                    continue;
                }
                changes += 1;
                assert!(wanted.can_commit(&next, members), "{members:?} {votes:?}: {next:?}");
                let changed = |member: &Standing| Standing { is_voter: next.contains(&member.id), ..*member };
                let members: Vec<_> = members.iter().map(changed).collect();
                assert_eq!(wanted.voters(&members), next, "{members:?} {votes:?}");
            }
        });
        assert!(changes > 10_000, "{changes}");
    }
}
