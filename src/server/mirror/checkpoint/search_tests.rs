//! Tests how often the checkpoints search a large source for hidden topics.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{Checkpoints, HiddenTopics, MAX_PROMOTION_RETRY_PAUSE, PROMOTION_RETRY_PAUSE, Search};
use crate::base::ids::MetadataIndex;

const MARK: Option<MetadataIndex> = Some(MetadataIndex(7));

fn search_at(now: Instant) -> Search {
    let due_at = now + Duration::from_secs(30);
    Search {
        found: HiddenTopics::default(),
        taken: BTreeSet::new(),
        ended_at: now,
        due_at,
        revision: 1,
        loss_index: MARK,
    }
}

#[test]
fn a_new_mark_or_revision_ends_the_pause_after_a_search() {
    let now = Instant::now();
    let search = search_at(now);
    assert!(search.defers_reading(now, 1, MARK), "a mark that stays should not cause more searches");
    assert!(search.defers_reading(now, 1, None), "a cleared mark needs no reading");
    assert!(!search.defers_reading(now, 1, Some(MetadataIndex(8))), "a new mark prevents a failover");
    assert!(!search.defers_reading(now, 2, MARK), "the hidden topic may have been excluded");
    assert!(!search.defers_reading(search.due_at, 1, MARK), "the pause is over");
}

#[test]
fn a_refused_promotion_searches_a_large_source_less_often() {
    let now = Instant::now();
    assert_eq!(Checkpoints::default().choose_retry_pause(now), PROMOTION_RETRY_PAUSE);
    let checkpoints = Checkpoints { search: Some(search_at(now)), ..Checkpoints::default() };
    assert_eq!(checkpoints.choose_retry_pause(now), MAX_PROMOTION_RETRY_PAUSE);
}
