//! Authorizes the topics that classic members name, which the API layer passes on without decoding them.

use std::collections::BTreeMap;

use crate::base::error::HintedError;
use crate::coordinator::group::TopicFilter;
use crate::kafka_wire::Text;
use crate::metadata::Image;

/// The most distinct names that one request may have authorized. Each takes several searches of the ACLs under the
/// shard's lock, and denied names count towards no other limit of the group.
const MAX_AUTHORIZED_TOPICS: usize = 50_000;

/// Decides which topics the client of one request may describe. Members usually name the same topics, so each decision
/// is made only once.
pub(super) struct TopicAccess<'a> {
    image: &'a Image,
    filter: Option<&'a TopicFilter>,
    decisions: BTreeMap<Text, bool>,
}

impl<'a> TopicAccess<'a> {
    pub(super) fn new(image: &'a Image, filter: Option<&'a TopicFilter>) -> Self {
        Self { image, filter, decisions: BTreeMap::new() }
    }

    /// Returns whether the client may describe `topic`. Fails beyond `MAX_AUTHORIZED_TOPICS`.
    pub(super) fn may_describe(&mut self, topic: &Text) -> Result<bool, HintedError> {
        let Some(allows) = self.filter else { return Ok(true) };
        if let Some(is_allowed) = self.decisions.get(topic) {
            return Ok(*is_allowed);
        }
        if self.decisions.len() >= MAX_AUTHORIZED_TOPICS {
            let reason = format!("more than {MAX_AUTHORIZED_TOPICS} different topics would have to be authorized");
            return Err(HintedError::new(reason));
        }
        let is_allowed = allows(self.image, topic.as_str());
        self.decisions.insert(topic.clone(), is_allowed);
        Ok(is_allowed)
    }

    /// Returns those of the `topics` that the client may describe.
    pub(super) fn select_allowed(&mut self, topics: Vec<Text>) -> Result<Vec<Text>, HintedError> {
        let mut allowed = Vec::new();
        for topic in topics {
            if self.may_describe(&topic)? {
                allowed.push(topic);
            }
        }
        Ok(allowed)
    }
}
