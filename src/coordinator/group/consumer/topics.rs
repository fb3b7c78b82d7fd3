//! Which topics a group is subscribed to, and when a change of them calls for a new assignment.
//!
//! Absent on purpose: who may see which topic. Patterns match all of them, and the API hides some from a member.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::change::{Change, GroupEpoch, Matches};
use super::member::Subscription;
use super::refused::Refused;
use crate::base::ids::TopicId;
use crate::base::limits::{GROUP_PATTERN_BYTES_MAX, GROUP_PATTERNS_MAX};
use crate::coordinator::AppendError;
use crate::coordinator::group::Env;
use crate::coordinator::pattern::compile;
use crate::metadata::Image;
use crate::wire::{ErrorCode, Text};

/// Patterns are matched again once a millisecond has passed for so many topics: that takes a hundredth of a core.
const TOPICS_MATCHED_PER_MS: usize = 10;

impl ConsumerGroup {
    /// The next group epoch, after some subscriptions have gone and one has come. It belongs into the same batch as
    /// what brought it about, or a failure in between would leave a member without an assignment for good.
    pub(super) fn next_epoch(
        &self,
        env: &Env<'_>,
        gone: &[Arc<Subscription>],
        come: Option<&Arc<Subscription>>,
    ) -> Vec<Change> {
        let subscriptions = self.subscriptions_after(gone, come);
        let known = self.state.index.subscriptions();
        let mut changes = Vec::new();
        let mut topics_hash = self.state.group.topics_hash;
        if subscriptions.len() != known.len() || !subscriptions.iter().all(|it| known.contains_key(*it)) {
            let patterns: BTreeSet<&Text> = subscriptions.iter().filter_map(|it| it.pattern.as_ref()).collect();
            let unused = self.state.patterns.keys().filter(|pattern| !patterns.contains(pattern));
            changes.extend(unused.map(|pattern| Change::Pattern(pattern.clone(), None)));
            let names: BTreeSet<&Text> = subscriptions.iter().flat_map(|it| self.subscribed_names(it)).collect();
            topics_hash = hash(names, env.image);
        }
        changes.push(Change::Group(Some(GroupEpoch { epoch: self.state.group.next(), topics_hash })));
        changes
    }

    fn subscriptions_after<'a>(
        &'a self,
        gone: &[Arc<Subscription>],
        come: Option<&'a Arc<Subscription>>,
    ) -> BTreeSet<&'a Arc<Subscription>> {
        let leave = |subscription: &Arc<Subscription>| gone.iter().filter(|it| *it == subscription).count();
        let stay = self.state.index.subscriptions().iter().filter(|(it, count)| **count > leave(it));
        stay.map(|(subscription, _)| subscription).chain(come).collect()
    }

    /// Begins a new group epoch if the subscribed topics have changed.
    pub(super) fn refresh_topics(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        if !self.topics_are_due(env) {
            return Ok(());
        }
        let mut changes = Vec::new();
        let topics_hash = self.match_patterns(env, &mut changes);
        if !changes.is_empty() || topics_hash != self.state.group.topics_hash {
            changes.push(Change::Group(Some(GroupEpoch { epoch: self.state.group.next(), topics_hash })));
        }
        self.write(env, changes)?;
        self.topics_changed = false;
        self.has_new_pattern = false;
        self.topics_seen_at = Some(env.now);
        Ok(())
    }

    fn topics_are_due(&self, env: &Env<'_>) -> bool {
        let Some(seen_at) = self.topics_seen_at else { return true };
        let has_pattern = || self.state.index.subscriptions().keys().any(|it| it.pattern.is_some());
        let pause_ms = match self.topics_changed || self.has_new_pattern {
            true if has_pattern() => (env.image.topics().count() / TOPICS_MATCHED_PER_MS) as u64,
            true => 0,
            false if self.state.patterns.is_empty() => return false,
            false => env.settings.consumer.regex_refresh_interval_ms,
        };
        env.now.ms_since(seen_at) >= pause_ms
    }

    /// Says which patterns match other topics than before, and returns the hash of all subscribed topics.
    fn match_patterns(&self, env: &Env<'_>, changes: &mut Vec<Change>) -> i64 {
        let subscriptions = self.state.index.subscriptions().keys();
        let patterns: BTreeSet<&Text> = subscriptions.clone().filter_map(|it| it.pattern.as_ref()).collect();
        let mut names: BTreeSet<Text> = subscriptions.flat_map(|it| it.names.iter().cloned()).collect();
        let only_new = self.has_new_pattern && !self.topics_changed && self.topics_seen_at.is_some();
        for pattern in patterns {
            if only_new && let Some(known) = self.state.patterns.get(pattern) {
                names.extend(known.topics.iter().cloned());
                continue;
            }
            let matches = matches(pattern, env);
            names.extend(matches.topics.iter().cloned());
            if self.state.patterns.get(pattern).is_none_or(|known| known.topics != matches.topics) {
                changes.push(Change::Pattern(pattern.clone(), Some(matches)));
            }
        }
        hash(&names, env.image)
    }

    /// Checks that the group stays within its limits on patterns if a member replaces subscription `old` with `new`.
    pub(super) fn check_pattern_limits(&self, old: &Arc<Subscription>, new: &Arc<Subscription>) -> Result<(), Refused> {
        let mut known = self.state.index.subscriptions().keys();
        if new.pattern.is_none() || new.pattern == old.pattern || known.any(|it| it.pattern == new.pattern) {
            return Ok(());
        }
        let subscriptions = self.subscriptions_after(std::slice::from_ref(old), Some(new));
        let patterns: BTreeSet<&Text> = subscriptions.iter().filter_map(|it| it.pattern.as_ref()).collect();
        let bytes: usize = patterns.iter().map(|pattern| pattern.as_bytes().len()).sum();
        if patterns.len() <= GROUP_PATTERNS_MAX && bytes <= GROUP_PATTERN_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "The members of a group can use at most {GROUP_PATTERNS_MAX} different regular expressions with a total \
             length of {GROUP_PATTERN_BYTES_MAX} bytes."
        );
        Err(Refused::new(ErrorCode::InvalidRegularExpression, message))
    }

    /// Whether it is not known yet what some member is subscribed to.
    pub(super) fn has_unmatched_pattern(&self) -> bool {
        let mut patterns = self.state.index.subscriptions().keys().filter_map(|it| it.pattern.as_ref());
        patterns.any(|pattern| !self.state.patterns.contains_key(pattern))
    }

    /// The names of a subscription, and those that its pattern is known to match.
    pub(super) fn subscribed_names<'a>(&'a self, subscription: &'a Subscription) -> impl Iterator<Item = &'a Text> {
        let matches = subscription.pattern.as_ref().and_then(|pattern| self.state.patterns.get(pattern));
        subscription.names.iter().chain(matches.into_iter().flat_map(|matches| &matches.topics))
    }

    /// The topics of a subscription that exist.
    pub(super) fn topics_of(&self, subscription: &Subscription, image: &Image) -> BTreeSet<TopicId> {
        let names = self.subscribed_names(subscription);
        names.filter_map(|name| image.topics().named(name)).map(|topic| topic.id).collect()
    }

    /// Whether a subscription has a topic, or may have: a member gives up nothing before its pattern was matched.
    pub(super) fn is_subscribed(&self, subscription: &Subscription, topic: &str) -> bool {
        let may_match = |pattern| self.state.patterns.get(pattern).is_none_or(|matches| matches.topics.contains(topic));
        subscription.names.contains(topic) || subscription.pattern.as_ref().is_some_and(may_match)
    }
}

/// Nothing matches a pattern that is none: the members' were checked, but the log may be from another program.
fn matches(pattern: &Text, env: &Env<'_>) -> Matches {
    let regex = compile(pattern);
    let is_match = |name: &str| regex.as_ref().is_ok_and(|regex| regex.is_match(name.as_bytes()));
    let topics = env.image.topics().iter_by_name().filter(|topic| is_match(&topic.name));
    let topics = topics.map(|topic| Text::from(&*topic.name)).collect();
    Matches { topics, version: env.image.applied().0 as i64, at: env.wall }
}

/// Tells apart topics that have come, gone, grown or been made anew: FNV-1a with 64 bits. Kafka uses another one; each
/// only compares its own.
fn hash<'a>(names: impl IntoIterator<Item = &'a Text>, image: &Image) -> i64 {
    let topics = names.into_iter().filter_map(|name| image.topics().named(name));
    let bytes = topics.flat_map(|topic| topic.id.0.0.into_iter().chain((topic.partition_count() as u32).to_be_bytes()));
    let hash =
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    hash as i64
}
