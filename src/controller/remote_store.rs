//! Handles the commands that change the cluster's directory in the store: its name, its claims and its readers.
//!
//! The rules for claims (T8) are methods of [`RemoteStore`]. This file adds what depends on the rest of the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::draft::Draft;
use super::{Rejection, RejectionCode};
use crate::base::ids::{NodeId, TopicId};
use crate::metadata::MetadataRecord;
use crate::metadata::nodes::{BootKind, Node};
use crate::metadata::remote::{Claim, Ownership, RemoteRecord, RemoteStore};

/// Maximum length of the name of the cluster's directory, which is a cluster id and a token.
const MAX_DIRECTORY_BYTES: usize = 128;

pub(super) fn create(draft: &mut Draft<'_>, node: NodeId, directory: &str, token: u64) -> Result<(), Rejection> {
    // Brokers delete objects below this name, so it must not lead out of their URL.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let has_valid_length = (1..=MAX_DIRECTORY_BYTES).contains(&directory.len());
    if !has_valid_length || directory.starts_with('.') || !directory.bytes().all(is_allowed) {
        return Err(RejectionCode::InvalidRequest.because("the name of the directory in the store is invalid"));
    }
    if draft.image().remote().store().is_none() && has_url(draft, node) {
        let store = RemoteStore::created(node, directory, token, draft.env.index);
        draft.record(MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    }
    Ok(())
}

pub(super) fn renew_claim(draft: &mut Draft<'_>, node: NodeId, previous: Claim, token: u64) {
    let index = draft.env.index;
    if has_url(draft, node) {
        change_store(draft, |store| store.renewed(node, previous, token, index));
    }
}

pub(super) fn report_claim(draft: &mut Draft<'_>, claim: Claim, ownership: Ownership, newest: u64) {
    change_store(draft, |store| store.reported(claim, ownership, newest));
}

pub(super) fn report_reader(draft: &mut Draft<'_>, node: NodeId, claim: Claim, is_reader: bool) {
    if has_url(draft, node) {
        change_store(draft, |store| store.with_reader(node, claim, is_reader));
    }
}

pub(super) fn take(draft: &mut Draft<'_>, node: NodeId, number: u64, token: u64) {
    let index = draft.env.index;
    if has_url(draft, node) {
        change_store(draft, |store| store.taken(node, number, token, index));
    }
}

/// Gives up the directory if the whole cluster may be a copy, because `node` has started from a copy of its files. The
/// claims alone would let a copy win while the original is stopped.
pub(super) fn note_copied_node(draft: &mut Draft<'_>, node: NodeId) {
    let Some(store) = draft.image().remote().store() else { return };

    // A copy of a cluster has no process that is older than its last claim. With one, only this node has moved.
    let is_original = |other: &Node| {
        let has_kept_running = other.epoch.0 <= store.claim.index.0 as i64;
        other.id != node && (draft.env.is_connected)(other) && (has_kept_running || has_passed_check(draft, other))
    };
    if !draft.image().nodes().iter().any(is_original) {
        change_store(draft, |store| Some(store.surrendered()));
    }
}

/// Returns whether a node's own registration would have shown a copy. That of a new or wiped broker would not. This
/// lets brokers move one after the other without waiting for claims, which stop while the store is down.
fn has_passed_check(draft: &Draft<'_>, node: &Node) -> bool {
    let image = draft.image();
    let is_replica = |topic: TopicId, index| {
        let partition = image.topics().get(topic).and_then(|topic| topic.partition(index));
        partition.is_some_and(|partition| partition.replicas.contains(&node.id))
    };
    node.registration.directory_created_at.is_some()
        && node.registration.boot != BootKind::Outdated
        && image.remote().logs().any(|(topic, index, log)| log.segments.is_some() && is_replica(topic, index))
}

pub(super) fn forget_topics(draft: &mut Draft<'_>, topics: &[TopicId]) {
    let remote = draft.image().remote();
    let known: BTreeSet<TopicId> = topics.iter().copied().filter(|topic| remote.is_purged(*topic)).collect();
    if !known.is_empty() {
        draft.record(MetadataRecord::Remote(RemoteRecord::TopicsForgotten { topics: known.into_iter().collect() }));
    }
}

fn has_url(draft: &Draft<'_>, node: NodeId) -> bool {
    draft.image().remote_brokers().any(|broker| broker == node)
}

/// Records what `change` returns, unless that is `None` because the command is outdated.
fn change_store(draft: &mut Draft<'_>, change: impl FnOnce(&RemoteStore) -> Option<RemoteStore>) {
    if let Some(store) = draft.image().remote().store().and_then(change) {
        draft.record(MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    }
}
