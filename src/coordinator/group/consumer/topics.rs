//! Resolves a consumer group's subscriptions to topics, and bumps the group epoch when those topics change.
//!
//! A pattern matches only topics that its subscriber may describe. As in Kafka, all patterns of a group are matched
//! with the permissions of one member, here the last one with a pattern to send a heartbeat. The API layer hides the
//! topics that another member may not see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ConsumerGroup;
use super::change::{Change, ResolvedRegex};
use super::group::PatternRejection;
use super::member::{MemberInfo, Subscription};
use crate::base::ids::TopicId;
use crate::coordinator::AppendError;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::Reason;
use crate::coordinator::group::reconcile::{GroupEpoch, hash_topics};
use crate::coordinator::group::{ClientInfo, Env, PatternMatches, TopicFilter};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// Maximum number and total length of a consumer group's distinct subscription patterns. When topics change, a
/// worker compiles and matches every pattern. Most groups have at most two.
pub(super) const MAX_GROUP_PATTERNS: usize = 16;
pub(super) const MAX_GROUP_PATTERN_BYTES: usize = 64 * 1024;

/// The most topics that a group's distinct subscriptions may name or match, where a topic counts once for each of them.
/// A rebalance visits all of these under the shard's lock, which takes one or two microseconds each.
pub(super) const MAX_SUBSCRIBED_TOPICS: usize = 250_000;

/// Throttles regex matching to about 1% of a core: between scans, a group waits 1 ms per this many topics.
const TOPICS_MATCHED_PER_MS: usize = 10;

impl ConsumerGroup {
    /// Returns the changes that bump the group epoch when the `removed` subscriptions are replaced by `added`.
    ///
    /// Write them in the same batch as the member change, or a failure could leave a member permanently unassigned.
    ///
    /// Without an `image`, the hash of the subscribed topics stays as it is. That saves visiting all of them, and only
    /// makes the next refresh bump the epoch once more.
    pub(super) fn bump_epoch(
        &self,
        image: Option<&Image>,
        removed: &[Arc<Subscription>],
        added: Option<&Arc<Subscription>>,
    ) -> Vec<Change> {
        let subscriptions = self.subscriptions_after(removed, added);
        let known = self.state.index.subscriptions();
        let mut changes = Vec::new();
        let mut topics_hash = self.state.group.topics_hash;
        if subscriptions.len() != known.len() || !subscriptions.iter().all(|it| known.contains_key(*it)) {
            let patterns: BTreeSet<&Text> = subscriptions.iter().filter_map(|it| it.pattern.as_ref()).collect();
            let unused = self.state.patterns.keys().filter(|pattern| !patterns.contains(pattern));
            changes.extend(unused.map(|pattern| Change::Regex(pattern.clone(), None)));
            if let Some(image) = image {
                let names: BTreeSet<&Text> = subscriptions.iter().flat_map(|it| self.subscribed_names(it)).collect();
                topics_hash = hash_topics(names, image);
            }
        }
        changes.push(Change::Group(Some(GroupEpoch { epoch: self.state.group.next(), topics_hash })));
        changes
    }

    fn subscriptions_after<'a>(
        &'a self,
        removed: &[Arc<Subscription>],
        added: Option<&'a Arc<Subscription>>,
    ) -> BTreeSet<&'a Arc<Subscription>> {
        let mut removed_counts: BTreeMap<Arc<Subscription>, usize> = BTreeMap::new();
        for subscription in removed {
            *removed_counts.entry(Arc::clone(subscription)).or_default() += 1;
        }
        let removed_count = |subscription: &Arc<Subscription>| removed_counts.get(subscription).copied().unwrap_or(0);
        let remaining = self.state.index.subscriptions().iter().filter(|(it, count)| **count > removed_count(it));
        remaining.map(|(subscription, _)| subscription).chain(added).collect()
    }

    /// Sets the permissions with which patterns are matched. If the ACLs have changed, the patterns are matched again.
    pub(super) fn set_topic_filter(&mut self, env: &Env<'_>, filter: Option<&TopicFilter>) {
        self.topics_changed |= self.have_acls_changed(env, filter);
        self.topic_filter = filter.map(|filter| (Arc::clone(filter), Arc::downgrade(env.image.acls())));
    }

    fn have_acls_changed(&self, env: &Env<'_>, filter: Option<&TopicFilter>) -> bool {
        self.topic_filter.as_ref().map(|(_, acls)| acls.as_ptr()) != filter.map(|_| Arc::as_ptr(env.image.acls()))
    }

    /// Bumps the group epoch if the subscribed topics have changed. If `matches` lacks a pattern that must be matched,
    /// the refresh remains due for the next heartbeat.
    pub(super) fn refresh_topics(
        &mut self,
        env: &mut Env<'_>,
        matches: Option<&PatternMatches>,
    ) -> Result<(), AppendError> {
        if !self.is_refresh_due(env) {
            return Ok(());
        }
        let mut changes = Vec::new();
        let mut rejection = None;
        let Some(topics_hash) = self.resolve_patterns(env, matches, &mut changes, &mut rejection) else {
            return Ok(());
        };
        if !changes.is_empty() || topics_hash != self.state.group.topics_hash {
            changes.push(Change::Group(Some(GroupEpoch { epoch: self.state.group.next(), topics_hash })));
        }
        // A group that was just upgraded from the classic protocol has no hash yet.
        let reason = if self.state.group.topics_hash == 0 { Reason::ProtocolChanged } else { Reason::TopicsChanged };
        let is_bumped = !changes.is_empty();
        self.write(env, changes)?;
        if is_bumped {
            self.report_rebalance_start(env, reason.into());
        }
        // A topic may have been created during the scan, and the topics that did not fit may fit later.
        let is_outdated = matches.is_some_and(|matches| matches.version != env.image.applied());
        self.topics_changed = is_outdated || rejection.is_some();
        self.pattern_rejection = rejection.map(Box::new);
        self.has_new_pattern = false;
        self.resolved_at = Some(env.now);
        Ok(())
    }

    /// Returns whether a heartbeat that does not change the member's subscription may refresh the topics.
    pub(super) fn will_refresh(&self, env: &Env<'_>, client: ClientInfo<'_>, member_id: &Text) -> bool {
        let has_pattern = || self.state.members.get(member_id).is_some_and(|it| it.info.subscription.pattern.is_some());
        self.is_refresh_due(env) || self.have_acls_changed(env, client.topic_filter) && has_pattern()
    }

    fn is_refresh_due(&self, env: &Env<'_>) -> bool {
        let Some(resolved_at) = self.resolved_at else { return true };
        let has_pattern = || self.state.index.subscriptions().keys().any(|it| it.pattern.is_some());
        let interval_ms = match self.topics_changed || self.has_new_pattern {
            true if has_pattern() => (env.image.topics().count() / TOPICS_MATCHED_PER_MS) as u64,
            true => 0,
            false if self.state.patterns.is_empty() => return false,
            false => env.settings.consumer.regex_refresh_interval_ms,
        };
        env.now.ms_since(resolved_at) >= interval_ms
    }

    /// Adds each subscribed regex's matching topics to `changes` as needed. Returns a hash of all subscribed topics,
    /// or `None` if `matches` lacks a pattern. If a pattern's new topics exceed the memory or `MAX_SUBSCRIBED_TOPICS`,
    /// leaves them out and sets `rejection`.
    fn resolve_patterns(
        &self,
        env: &Env<'_>,
        matches: Option<&PatternMatches>,
        changes: &mut Vec<Change>,
        rejection: &mut Option<PatternRejection>,
    ) -> Option<i64> {
        let subscriptions = self.state.index.subscriptions().keys();
        let mut patterns: BTreeMap<&Text, usize> = BTreeMap::new();
        for pattern in subscriptions.clone().filter_map(|it| it.pattern.as_ref()) {
            *patterns.entry(pattern).or_default() += 1;
        }
        let mut topic_count = self.count_topics(subscriptions.clone());
        let mut names: BTreeSet<Text> = subscriptions.flat_map(|it| it.names.iter().cloned()).collect();
        let only_new = self.has_new_pattern && !self.topics_changed && self.resolved_at.is_some();
        let mut admitted_bytes = 0;
        for (pattern, subscription_count) in patterns {
            if only_new && let Some(known) = self.state.patterns.get(pattern) {
                names.extend(known.topics.iter().cloned());
                continue;
            }
            let mut resolved = self.resolve_pattern(env, pattern, matches?)?;
            let old_count = subscription_count * self.match_count(pattern);
            let new_count = subscription_count * resolved.topics.len();
            topic_count -= old_count;
            let admitted = if new_count > old_count && topic_count + new_count > MAX_SUBSCRIBED_TOPICS {
                Err(PatternRejection::TooManyTopics)
            } else {
                self.admit_matches(env, pattern, &resolved, admitted_bytes).map_err(PatternRejection::Memory)
            };
            match admitted {
                Ok(growth) => admitted_bytes += growth,
                Err(exceeded) => {
                    // The old topics must not simply be kept, because the group may have lost its access to some.
                    let known = self.state.patterns.get(pattern);
                    resolved.topics.retain(|name| known.is_some_and(|known| known.topics.contains(name)));
                    *rejection = Some(exceeded);
                }
            }
            topic_count += subscription_count * resolved.topics.len();
            names.extend(resolved.topics.iter().cloned());
            if self.state.patterns.get(pattern).is_none_or(|known| known.topics != resolved.topics) {
                changes.push(Change::Regex(pattern.clone(), Some(resolved)));
            }
        }
        Some(hash_topics(&names, env.image))
    }

    /// Selects the matches of `pattern` that still exist and that the group may describe. An invalid pattern matches
    /// nothing. It can only come from a log written by another Kafka implementation, because requests are validated.
    fn resolve_pattern(&self, env: &Env<'_>, pattern: &Text, matches: &PatternMatches) -> Option<ResolvedRegex> {
        let scanned = matches.by_pattern.get(pattern)?.as_deref().unwrap_or_default();
        // An outdated scan must not remove a topic that a later scan has already added.
        let known = self.state.patterns.get(pattern).filter(|_| matches.version != env.image.applied());
        let names = scanned.iter().chain(known.into_iter().flat_map(|known| &known.topics));
        let names = names.filter(|name| env.image.topics().named(name).is_some());
        // Another member may have sent a heartbeat during the scan. Applying its permissions as well would leave only
        // the topics that both members may describe.
        let latest_filter = self.topic_filter.as_ref().map(|(filter, _)| filter);
        let filter = matches.topic_filter.as_ref().or(latest_filter);
        let topics =
            names.filter(|name| filter.is_none_or(|allows| allows(env.image, name.as_str()))).cloned().collect();
        Some(ResolvedRegex { topics, version: matches.version.0 as i64, timestamp: env.wall })
    }

    /// Checks the group's limits on regex subscriptions before a member changes its subscription from `old` to `new`.
    pub(super) fn check_pattern_limits(
        &self,
        old: &Arc<Subscription>,
        new: &Arc<Subscription>,
    ) -> Result<(), GroupError> {
        let mut known = self.state.index.subscriptions().keys();
        if new.pattern.is_none() || new.pattern == old.pattern || known.any(|it| it.pattern == new.pattern) {
            return Ok(());
        }
        let subscriptions = self.subscriptions_after(std::slice::from_ref(old), Some(new));
        let patterns: BTreeSet<&Text> = subscriptions.iter().filter_map(|it| it.pattern.as_ref()).collect();
        let bytes: usize = patterns.iter().map(|pattern| pattern.as_bytes().len()).sum();
        if patterns.len() <= MAX_GROUP_PATTERNS && bytes <= MAX_GROUP_PATTERN_BYTES {
            return Ok(());
        }
        let message = format!(
            "The members of a group can use at most {MAX_GROUP_PATTERNS} different regular expressions with a total \
             length of {MAX_GROUP_PATTERN_BYTES} bytes."
        );
        Err(GroupError::new(ErrorCode::InvalidRegularExpression, message))
    }

    /// Checks `MAX_SUBSCRIBED_TOPICS` before member `id` gets the metadata `new`. A change that does not raise the
    /// group's count is always allowed.
    pub(super) fn check_topic_limit(&self, id: &Text, new: &MemberInfo) -> Result<(), GroupError> {
        let id = self.static_member(new.instance_id.as_ref()).unwrap_or(id);
        let old = self.state.members.get(id).map(|member| Arc::clone(&member.info.subscription));
        if old.as_ref() == Some(&new.subscription) {
            return Ok(());
        }
        let before = self.count_topics(self.state.index.subscriptions().keys());
        let after = self.count_topics(self.subscriptions_after(old.as_slice(), Some(&new.subscription)));
        if after <= MAX_SUBSCRIBED_TOPICS.max(before) {
            return Ok(());
        }
        Err(GroupError::new(ErrorCode::GroupMaxSizeReached, topic_limit_message()))
    }

    /// Adds up the topics that each of the `subscriptions` names or matches, without visiting those topics.
    fn count_topics<'a>(&self, subscriptions: impl IntoIterator<Item = &'a Arc<Subscription>>) -> usize {
        let mut count = 0;
        for subscription in subscriptions {
            count += subscription.names.len();
            count += subscription.pattern.as_ref().map_or(0, |pattern| self.match_count(pattern));
        }
        count
    }

    fn match_count(&self, pattern: &Text) -> usize {
        self.state.patterns.get(pattern).map_or(0, |resolved| resolved.topics.len())
    }

    /// Returns whether any member subscribes to a pattern that has not been resolved yet.
    pub(super) fn has_unresolved_pattern(&self) -> bool {
        let mut patterns = self.state.index.subscriptions().keys().filter_map(|it| it.pattern.as_ref());
        patterns.any(|pattern| !self.state.patterns.contains_key(pattern))
    }

    /// Returns the topics that a subscription lists by name or matches by regular expression.
    pub(super) fn subscribed_names<'a>(&'a self, subscription: &'a Subscription) -> impl Iterator<Item = &'a Text> {
        let resolved = subscription.pattern.as_ref().and_then(|pattern| self.state.patterns.get(pattern));
        subscription.names.iter().chain(resolved.into_iter().flat_map(|resolved| &resolved.topics))
    }

    /// Returns the ids of the subscription's topics that exist.
    pub(super) fn topic_ids(&self, subscription: &Subscription, image: &Image) -> BTreeSet<TopicId> {
        let names = self.subscribed_names(subscription);
        names.filter_map(|name| image.topics().named(name)).map(|topic| topic.id).collect()
    }

    /// Returns whether the subscription includes `topic`. A regex that has not been matched against the topic list yet
    /// counts as including every topic, so that the member does not revoke partitions prematurely.
    pub(super) fn is_subscribed(&self, subscription: &Subscription, topic: &str) -> bool {
        let may_match =
            |pattern| self.state.patterns.get(pattern).is_none_or(|resolved| resolved.topics.contains(topic));
        subscription.names.contains(topic) || subscription.pattern.as_ref().is_some_and(may_match)
    }
}

pub(super) fn topic_limit_message() -> String {
    format!(
        "The different subscriptions of a group can name or match at most {MAX_SUBSCRIBED_TOPICS} topics in total. \
         Subscribe to fewer topics, or give more members the same subscription."
    )
}
