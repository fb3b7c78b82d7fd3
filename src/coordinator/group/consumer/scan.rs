//! Matches subscription patterns against topics, outside the coordinator's lock.
//!
//! Compiling one long pattern takes many milliseconds, during which the lock would stall every group of the shard.
//! Before a heartbeat, the coordinator therefore hands out a [`PatternScan`] if one is needed. The caller runs each
//! of its steps as a job on a worker, and passes the [`PatternMatches`] back with the heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ConsumerGroup;
use super::validation::JOIN_EPOCH;
use crate::base::error::HintedError;
use crate::coordinator::group::{ClientInfo, Env, PatternMatches, TopicFilter};
use crate::coordinator::pattern::{Search, compile};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::metadata::Image;

/// The number of topics whose ACLs one step checks.
const TOPICS_CHECKED_PER_STEP: usize = 4_096;

/// The patterns that a heartbeat needs, and the metadata to match them against.
pub(crate) struct PatternScan {
    /// The patterns that have not been compiled yet.
    patterns: BTreeSet<Text>,
    image: Box<Image>,
    topic_filter: Option<TopicFilter>,
    stage: Stage,
    /// The topics that `topic_filter` allows, once all have been checked.
    topics: Arc<[Text]>,
    by_pattern: BTreeMap<Text, Result<Vec<Text>, HintedError>>,
}

/// The work that the next step of a scan does.
enum Stage {
    ListTopics,
    CheckAcls { unchecked: std::vec::IntoIter<Text>, allowed: Vec<Text> },
    Compile,
    Match { pattern: Text, search: Search },
}

impl PatternScan {
    /// Returns the scan that must precede `request`, if any. `group` is `None` if the consumer group does not exist.
    pub(crate) fn plan(
        group: Option<&ConsumerGroup>,
        env: &Env<'_>,
        client: ClientInfo<'_>,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Option<Self> {
        if request.member_epoch < JOIN_EPOCH {
            return None;
        }
        let requested = request.subscribed_topic_regex.as_ref().filter(|pattern| !pattern.is_empty());
        let group = group.filter(|group| requested.is_some() || group.will_refresh(env, client, &request.member_id));
        let subscriptions = group.into_iter().flat_map(|group| group.state.index.subscriptions().keys());
        let patterns: BTreeSet<Text> =
            subscriptions.filter_map(|it| it.pattern.as_ref()).chain(requested).cloned().collect();
        if patterns.is_empty() {
            return None;
        }

        // A member with a pattern is about to give the group its permissions. Any other member leaves them unchanged.
        let member = group.and_then(|group| group.state.members.get(&request.member_id));
        let had_pattern = member.is_some_and(|member| member.info.subscription.pattern.is_some());
        let keeps_pattern = had_pattern && request.subscribed_topic_regex.is_none();
        let topic_filter = match requested.is_some() || keeps_pattern {
            true => client.topic_filter,
            false => group.and_then(|group| group.topic_filter.as_ref()).map(|(filter, _)| filter),
        };
        Some(Self {
            patterns,
            image: Box::new(env.image.clone()),
            topic_filter: topic_filter.cloned(),
            stage: Stage::ListTopics,
            topics: Vec::new().into(),
            by_pattern: BTreeMap::new(),
        })
    }

    /// Does a bounded part of the scan, and returns the result after the last part. It must not run on a reactor.
    pub(crate) fn step(&mut self) -> Option<PatternMatches> {
        match &mut self.stage {
            Stage::ListTopics => {
                let names: Vec<Text> = self.image.topics().iter_by_name().map(|it| Text::from(&*it.name)).collect();
                self.stage = Stage::CheckAcls { unchecked: names.into_iter(), allowed: Vec::new() };
            }
            Stage::CheckAcls { unchecked, allowed } => {
                let image: &Image = &self.image;
                let filter = self.topic_filter.as_ref();
                let names = unchecked.by_ref().take(TOPICS_CHECKED_PER_STEP);
                allowed.extend(names.filter(|name| filter.is_none_or(|allows| allows(image, name.as_str()))));
                if unchecked.as_slice().is_empty() {
                    self.topics = std::mem::take(allowed).into();
                    self.stage = Stage::Compile;
                }
            }
            Stage::Compile => {
                let Some(pattern) = self.patterns.pop_first() else { return Some(self.take_matches()) };
                self.start_search(pattern);
            }
            Stage::Match { pattern, search } => {
                let results = search.step()?;
                let matching = self.topics.iter().zip(results).filter(|(_, is_match)| *is_match);
                self.by_pattern.insert(pattern.clone(), Ok(matching.map(|(name, _)| name.clone()).collect()));
                self.stage = Stage::Compile;
            }
        }
        None
    }

    /// Compiles a pattern and prepares to match it. An invalid pattern is recorded, and does not fail the scan.
    fn start_search(&mut self, pattern: Text) {
        let search = compile(&pattern).and_then(|compiled| {
            let search = Search::new(compiled, Arc::clone(&self.topics));
            search.map_err(|_| HintedError::new("the regular expression is too expensive to match"))
        });
        match search {
            Ok(search) => self.stage = Stage::Match { pattern, search },
            Err(error) => drop(self.by_pattern.insert(pattern, Err(error))),
        }
    }

    fn take_matches(&mut self) -> PatternMatches {
        PatternMatches {
            version: self.image.applied(),
            topic_filter: self.topic_filter.take(),
            by_pattern: std::mem::take(&mut self.by_pattern),
        }
    }
}
