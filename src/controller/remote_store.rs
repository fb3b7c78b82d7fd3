//! Handles the commands that change the cluster's directory in the store: its name, its claims and its readers.
//!
//! The rules for claims (T8) are methods of [`RemoteStore`]. This file adds what depends on the rest of the metadata,
//! above all the proof of *continuity*, which shows that the cluster is not a clone of itself:
//!
//! - The brokers that run when the directory is created, or when an operator claims it, are *known*.
//! - A broker that restarts is no longer known. Nothing on its machine could show that it is the original, because a
//!   virtual machine that is resumed from a snapshot even has the same boot and the same mounts.
//! - If a broker reports that the cluster has *stood still*, no broker is known any more. The processes themselves may
//!   have been resumed from a snapshot.
//! - A known broker *vouches* for each registration that it sees, which makes that broker known.
//! - If an unknown broker makes a claim, the cluster has *inherited* all objects, and the running brokers become the
//!   only known ones. A later clone of this cluster therefore inherits what this one uploads.
//!
//! A process deletes objects only after a claim that was made since its registration, so the decision always comes
//! first. A session proves nothing, because a snapshot of a running controller has the sessions of brokers that have
//! just stopped. It only makes the claim of an unknown broker wait, in case a known one is about to vouch for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::draft::Draft;
use super::{Rejection, RejectionCode, remote_recovery};
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use crate::metadata::MetadataRecord;
use crate::metadata::nodes::{Node, Registration};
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
        let known_brokers = find_running(draft, node);
        let store = RemoteStore { known_brokers, ..RemoteStore::created(node, directory, token, draft.env.index) };
        draft.record(MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    }
    Ok(())
}

pub(super) fn renew_claim(draft: &mut Draft<'_>, node: NodeId, previous: Claim, token: u64) {
    if !has_url(draft, node) {
        return;
    }
    let index = draft.env.index;
    let running = find_running(draft, node);
    let vouchers: BTreeSet<NodeId> = draft.image().remote_brokers().filter(|it| running.contains(it)).collect();
    let nodes = draft.image().nodes().clone();
    change_store(draft, |store| {
        let mut next = store.renewed(node, previous, token, index)?;
        next.known_brokers.retain(|known| nodes.get(*known).is_some());
        if !next.known_brokers.contains(&node) {
            if !next.known_brokers.is_disjoint(&vouchers) {
                return None;
            }
            next.inherited_before = Some(next.claim);
            next.known_brokers = running;
        }
        Some(next)
    });
}

/// Makes `other` known if `sender` is. The sender names the epoch of `other`, so it was still running after that
/// process had registered, however long the command was delayed.
pub(super) fn vouch(draft: &mut Draft<'_>, sender: (NodeId, BrokerEpoch), other: (NodeId, BrokerEpoch)) {
    if draft.node(sender.0, sender.1).is_err() || draft.node(other.0, other.1).is_err() {
        return;
    }
    change_store(draft, |store| {
        let mut next = store.clone();
        let has_changed = store.known_brokers.contains(&sender.0) && next.known_brokers.insert(other.0);
        has_changed.then_some(next)
    });
}

pub(super) fn report_claim(
    draft: &mut Draft<'_>,
    claim: Claim,
    ownership: Ownership,
    newest: u64,
    has_stood_still: bool,
) {
    change_store(draft, |store| {
        let mut next = store.reported(claim, ownership, newest)?;

        // This report moves `verified_index` only to a claim from before the standstill. The next claim inherits, and
        // so no metadata from after the standstill decides about an older object.
        if has_stood_still {
            next.known_brokers.clear();
        }
        Some(next)
    });
}

pub(super) fn report_reader(draft: &mut Draft<'_>, node: NodeId, claim: Claim, is_reader: bool) {
    if has_url(draft, node) {
        change_store(draft, |store| store.with_reader(node, claim, is_reader));
    }
}

pub(super) fn take(
    draft: &mut Draft<'_>,
    node: NodeId,
    number: u64,
    token: u64,
    has_takeover: bool,
    adopts_uploads: bool,
) {
    let index = draft.env.index;
    if has_url(draft, node) {
        let known_brokers = find_running(draft, node);
        change_store(draft, |store| {
            let next = store.taken(node, number, token, index)?;
            let taken_over_at = if has_takeover { number } else { next.taken_over_at };
            let accepted_before = if adopts_uploads { number } else { next.accepted_before };
            Some(RemoteStore { known_brokers, taken_over_at, accepted_before, ..next })
        });
    }
}

/// Makes the process that has just registered as `node` unknown, and notices if it has started from copied files.
pub(super) fn note_registration(draft: &mut Draft<'_>, node: NodeId, earlier: Option<&Registration>) {
    let image = draft.image();
    let Some(registered) = image.nodes().get(node).filter(|_| image.remote().store().is_some()) else { return };
    let is_copy = earlier.is_some_and(|earlier| registered.registration.is_copy_of(earlier));
    let running = find_running(draft, node);
    change_store(draft, |store| {
        let mut next = store.clone();
        next.known_brokers.remove(&node);
        let has_known_broker = !next.known_brokers.is_disjoint(&running);

        // No restart explains copied files. Such a cluster does not compete, so the original's uploads never stop.
        if is_copy && !has_known_broker {
            next.is_forked |= next.ownership != Ownership::Foreign;
            next = next.surrendered();
        }
        (next != *store).then_some(next)
    });
}

/// Makes the first leaders after a recovery look for remote records, if `node` has just registered with a store. The
/// recovered metadata may be older than that store.
pub(super) fn expect_lost_store(draft: &mut Draft<'_>, node: NodeId) {
    if !draft.env.recovery.has_happened() || !has_url(draft, node) {
        return;
    }
    let image = draft.image().clone();
    for topic in image.topics().iter() {
        let mut logs = image.unknown_remote_logs(topic.id, PartitionIndex(0));
        logs.retain(|(index, _)| topic.partition(*index).is_some_and(|it| it.state.awaits_recovery));
        draft.record_remote_logs(topic.id, logs);
    }
    remote_recovery::record_awaited_starts(draft);
}

/// Returns the sender of the command, and the brokers that have a session. Some of those may have just stopped.
fn find_running(draft: &Draft<'_>, sender: NodeId) -> BTreeSet<NodeId> {
    let is_running = |node: &&Node| node.id == sender || (draft.env.is_connected)(node);
    draft.image().nodes().iter().filter(is_running).map(|node| node.id).collect()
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
/// Makes new searches wait for an operator again. An earlier acceptance was meant for the leaders that waited then.
pub(super) fn withdraw_acceptance(draft: &mut Draft<'_>) {
    change_store(draft, |store| {
        (store.accepted_before > 0).then(|| RemoteStore { accepted_before: 0, ..store.clone() })
    });
}

fn change_store(draft: &mut Draft<'_>, change: impl FnOnce(&RemoteStore) -> Option<RemoteStore>) {
    if let Some(store) = draft.image().remote().store().and_then(change) {
        draft.record(MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    }
}
