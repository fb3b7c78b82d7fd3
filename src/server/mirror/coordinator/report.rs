//! The findings of a mirror's coordinator, for `dohle mirror status`. Performs no I/O.
//!
//! The lists are cut off, so that a reply stays below the default limit of 4 MiB for a gRPC message.

use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::TopicId;
use crate::grpc::peer::{DescribeMirrorReply, LateWrite, SourceTopicSize, UncopiedItem};
use crate::metadata::mirror_codec::encode_id;
use crate::server::mirror::survey::hidden_topics::HiddenTopics;
use crate::server::mirror::survey::not_copied::{NotCopied, make_printable};

/// The most entries in a list of texts. An entry has up to 1 KB.
const MAX_LISTED_ITEMS: usize = 500;

/// The most partitions with late writes that are listed. An entry has up to 280 bytes.
const MAX_LATE_WRITES: usize = 4_000;

const NOT_SEARCHED: &str = "the mirror's coordinator has not searched the source since it started";

/// The findings of a coordinator's last rounds. Each part stays until a round replaces it.
#[derive(Default)]
pub(super) struct Report {
    pub error: Option<HintedError>,
    /// The time at which the last applied checkpoint began.
    pub checkpoint_at: Option<WallMillis>,
    pub held_back_by: Option<String>,
    pub copied_groups: u32,
    pub skipped_groups: Vec<NotCopied>,
    /// The reason why the source may omit groups from its list.
    pub hidden_groups: Option<&'static str>,
    /// The reason why the last applied checkpoint could clear no mark, and the mirror's revision in it.
    pub unstored: Option<String>,
    pub checkpoint_revision: u64,
    /// The time at which the last complete comparison of topics and settings began.
    pub synced_at: Option<WallMillis>,
    pub synced_revision: u64,
    /// The source's ids of the selected topics, apart from those in `not_copied`.
    pub source_topics: Vec<TopicId>,
    pub not_copied: Vec<NotCopied>,
    /// The copied topics that the source has deleted, according to the checkpoints.
    pub deletions: Vec<NotCopied>,
    /// The result of the last search for hidden topics.
    pub hidden: Option<HiddenTopics>,
    pub sizes: Vec<SourceTopicSize>,
    pub late_checked_at: Option<WallMillis>,
    pub late_writes: Vec<LateWrite>,
}

impl Report {
    pub(super) fn to_reply(&self, now: WallMillis) -> DescribeMirrorReply {
        let age = |time: WallMillis| now.ms_since(time);
        let unseen_topics = match &self.hidden {
            Some(hidden) => hidden.describe(),
            None => HiddenTopics::unknown(NOT_SEARCHED).describe(),
        };
        DescribeMirrorReply {
            error: self.error.as_ref().map(HintedError::to_string).unwrap_or_default(),
            checkpoint_age_ms: self.checkpoint_at.map(age),
            held_back_by: self.held_back_by.as_deref().map(make_printable).unwrap_or_default(),
            copied_groups: self.copied_groups,
            skipped_groups: self.skipped_groups.iter().map(to_item).collect(),
            hidden_groups: self.hidden_groups.map(str::to_owned),
            not_copied: self.not_copied.iter().chain(&self.deletions).map(to_item).collect(),
            sizes: self.sizes.clone(),
            late_writes: self.late_writes.iter().take(MAX_LATE_WRITES).cloned().collect(),
            sync_age_ms: self.synced_at.map(age),
            late_check_age_ms: self.late_checked_at.map(age),
            source_topic_ids: self.source_topics.iter().map(|id| encode_id(id.0)).collect(),
            synced_revision: self.synced_revision,
            unstored: self.unstored.as_deref().map(make_printable),
            checkpoint_revision: self.checkpoint_revision,
            unseen_topics: unseen_topics.as_deref().map(make_printable),
        }
    }
}

fn to_item(item: &NotCopied) -> UncopiedItem {
    UncopiedItem { name: item.name.clone(), reason: item.reason.clone(), is_serious: item.is_serious }
}

/// Keeps the start of a list, and ends it with an entry that counts the rest.
pub(super) fn limit_items(mut items: Vec<NotCopied>) -> Vec<NotCopied> {
    if items.len() > MAX_LISTED_ITEMS {
        let rest = items.split_off(MAX_LISTED_ITEMS);
        let is_serious = rest.iter().any(|item| item.is_serious);
        items
            .push(NotCopied { is_serious, ..NotCopied::note(&format!("{} more", rest.len()), "the list is too long") });
    }
    items
}

/// Does the same for the obstacles or the warnings of a promotion.
pub(super) fn limit_lines(lines: &[String]) -> Vec<String> {
    let mut kept: Vec<String> = lines.iter().take(MAX_LISTED_ITEMS).map(|line| make_printable(line)).collect();
    if lines.len() > kept.len() {
        kept.push(format!("and {} more", lines.len() - kept.len()));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_grow_between_rounds_and_are_never_negative() {
        let report = Report { checkpoint_at: Some(WallMillis(1_000)), ..Report::default() };
        let ages = [500, 1_000, 4_000].map(|now| report.to_reply(WallMillis(now)).checkpoint_age_ms);
        assert_eq!(ages, [Some(0), Some(0), Some(3_000)]);
        assert_eq!(report.to_reply(WallMillis(0)).sync_age_ms, None);
    }

    #[test]
    fn hidden_topics_are_ruled_out_only_by_a_search() {
        let describe = |hidden| Report { hidden, ..Report::default() }.to_reply(WallMillis(0)).unseen_topics;
        assert!(describe(None).is_some_and(|reason| reason.contains("cannot be ruled out")));
        assert_eq!(describe(Some(HiddenTopics::default())), None);
    }

    #[test]
    fn a_long_list_shows_how_much_is_missing() {
        let items = limit_items(vec![NotCopied::topic("t", "no room"); MAX_LISTED_ITEMS + 2]);
        assert_eq!(items[MAX_LISTED_ITEMS..], [NotCopied::serious("2 more", "the list is too long")]);

        let lines = limit_lines(&vec!["a\u{1b}[2J".to_owned(); MAX_LISTED_ITEMS + 3]);
        assert_eq!((lines[0].as_str(), lines[MAX_LISTED_ITEMS].as_str()), ("a [2J", "and 3 more"));
    }
}
