//! Remembers the names of the most recently deleted topics, even after they have been purged or renamed.
//!
//! A consumer keeps its position by name until it notices that its topic is gone. Such consumers cannot all be
//! found, so a restore must be forced if another topic had the name last (`admin/deleted_topics.rs`).
//! The restored topic also skips the leader epochs of such topics (`foreign_epochs.rs`).
//!
//! The state hash omits this list. No node needs it to apply a record, because records contain only results.

use aws_lc_rs::digest::{SHA256, digest};
use imbl::Vector;

use super::foreign_epochs::OwnEpochs;
use crate::base::ids::{LeaderEpoch, TopicId};

/// How many deletions are remembered. They take 600 kB, or twice that with the most foreign epochs. Consumers notice a
/// deletion within minutes, so the oldest entries no longer matter.
const MAX_PAST_NAMES: usize = 10_000;

/// A topic and the name that it had when it was deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastName {
    pub topic: TopicId,
    /// A digest of the name. It keeps the entries small.
    pub name_digest: u64,
    pub epochs: OwnEpochs,
}

/// The most recent deletions, oldest first.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PastNames(pub(super) Vector<PastName>);

impl PastNames {
    /// Returns whether a topic other than the deleted `topic` may have had this name last.
    pub(crate) fn may_follow_another(&self, topic: TopicId, name: &str) -> bool {
        match self.last_holder(name) {
            Some(last) => last != topic,
            // Any user's deletions push entries out. If that of `topic` is gone, later ones may be gone too.
            None => self.0.iter().all(|past| past.topic != topic),
        }
    }

    /// Returns the topic that was last deleted under this name, or `None` if there was none recently.
    pub(super) fn last_holder(&self, name: &str) -> Option<TopicId> {
        let name_digest = digest_name(name);
        self.0.iter().rev().find(|past| past.name_digest == name_digest).map(|past| past.topic)
    }

    /// Returns the other topics that have had this name since the deleted `topic` last had it, newest first.
    pub(crate) fn holders_since(&self, topic: TopicId, name: &str) -> Vec<&PastName> {
        let name_digest = digest_name(name);
        let holders = self.0.iter().rev().filter(|past| past.name_digest == name_digest);
        holders.take_while(|past| past.topic != topic).collect()
    }

    /// Returns the highest leader epoch of the topics that `holders_since` returns, if there are any.
    pub(crate) fn highest_epoch_since(&self, topic: TopicId, name: &str) -> Option<LeaderEpoch> {
        self.holders_since(topic, name).iter().map(|past| past.epochs.highest).max()
    }

    pub(super) fn push(&mut self, topic: TopicId, name: &str, epochs: OwnEpochs) {
        self.0.push_back(PastName { topic, name_digest: digest_name(name), epochs });
        if self.0.len() > MAX_PAST_NAMES {
            self.0.pop_front();
        }
    }
}

/// The digest is cryptographic, because a user who could match another's name would pass leader epochs on to it.
fn digest_name(name: &str) -> u64 {
    let hash = digest(&SHA256, name.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_ref()[index]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::base::ledger::Owner;
    use crate::metadata::deleted::Deletion;
    use crate::metadata::{Image, MetadataRecord, codec, snapshot};

    fn id(number: u8) -> TopicId {
        TopicId(Uuid([number; 16]))
    }

    #[test]
    fn the_last_holder_of_a_name_outlasts_a_purge_a_rename_and_a_snapshot() {
        let mut image = Image::default();
        let index = MetadataIndex(1);
        for (number, name) in [(2, "orders"), (1, "orders"), (3, "bills"), (4, "bills"), (5, "jobs")] {
            let topic = id(number);
            let at = WallMillis(0);
            let deletion = Deletion {
                sequence: 1,
                deleted_at: at,
                expires_at: at,
                deleter: Owner::CLUSTER,
                predates_restore: false,
            };
            image.apply(index, &MetadataRecord::TopicCreated { topic, name: name.into() });
            image.apply(index, &MetadataRecord::TopicSoftDeleted { topic, deletion });
        }
        image.apply(index, &MetadataRecord::TopicPurged { topic: id(4) });
        image.apply(index, &MetadataRecord::DeletedTopicRenamed { topic: id(5), name: "tasks".into() });
        image.apply(index, &MetadataRecord::TopicCreated { topic: id(6), name: "erased".into() });
        image.apply(index, &MetadataRecord::TopicDeleted { topic: id(6) });

        let holders = ["orders", "bills", "jobs", "erased", "unused"].map(|name| image.past_names().last_holder(name));
        assert_eq!(holders, [Some(id(1)), Some(id(4)), Some(id(5)), Some(id(6)), None]);

        let records: Vec<MetadataRecord> = snapshot::records(&image).collect();
        let decoded = codec::decode_chunk(index, codec::encode_chunk(&records)).unwrap();
        let rebuilt = snapshot::rebuild(index, image.hash(), decoded).unwrap();
        assert_eq!(rebuilt.past_names(), image.past_names());
    }

    #[test]
    fn only_later_holders_of_the_name_have_epochs_to_skip() {
        let mut names = PastNames::default();
        for (number, name, highest) in [(1, "orders", 9), (2, "orders", 0), (3, "orders", 4), (4, "bills", 7)] {
            names.push(id(number), name, OwnEpochs { highest: LeaderEpoch(highest), ..OwnEpochs::default() });
        }
        assert_eq!(names.highest_epoch_since(id(2), "orders"), Some(LeaderEpoch(4)));
        assert_eq!(names.highest_epoch_since(id(3), "orders"), None);
        assert_eq!(names.highest_epoch_since(id(4), "orders"), Some(LeaderEpoch(9)));
    }

    #[test]
    fn a_crafted_name_does_not_pass_its_epochs_to_another() {
        // The digest of the state hash is the same for this name as for `orders`.
        let mut names = PastNames::default();
        names.push(id(1), "orders", OwnEpochs::default());
        names.push(id(2), "mallory-00080392_nv1F_6P", OwnEpochs::default());
        assert_eq!(names.highest_epoch_since(id(1), "orders"), None);
    }

    #[test]
    fn the_oldest_name_is_forgotten_when_the_list_is_full() {
        let mut names = PastNames::default();
        names.push(id(1), "oldest", OwnEpochs::default());
        names.push(id(2), "second", OwnEpochs::default());
        for _ in 1..MAX_PAST_NAMES {
            names.push(id(3), "later", OwnEpochs::default());
        }
        assert_eq!(names.last_holder("oldest"), None);
        assert_eq!(names.last_holder("second"), Some(id(2)));

        assert!(names.may_follow_another(id(1), "oldest"), "the list no longer shows who had the name since");
        assert!(names.may_follow_another(id(2), "later"));
        assert!(!names.may_follow_another(id(2), "second"));
        assert!(!names.may_follow_another(id(2), "unused"));
    }
}
