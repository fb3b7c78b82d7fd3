//! The Raft state machine, which applies committed entries in order and stores the latest snapshot.
//!
//! The state is kept in memory. At startup, it is rebuilt from the snapshot and the log entries that follow it. At most
//! one snapshot is stored, and it is fully synced before it is reported to Raft or sent to a peer.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use prost::Message;

use super::codec;
use super::types::{EncodedRecords, Types};
use crate::base::error::HintedError;
use crate::base::executor::Worker;
use crate::base::ids::MetadataIndex;
use crate::base::mutants::Mutant;
use crate::base::store::{Store, StoreBatch, Table};
use crate::base::sync::Mutex;
use crate::grpc::raft as proto;

pub(crate) const SNAPSHOT_KEY: &[u8] = b"snapshot";

/// The application state that Raft replicates.
pub trait ReplicatedState: Send + Sync + 'static {
    /// Applies one committed entry. Every controller calls this in log order, without gaps. An error stops the node,
    /// because an entry must never be skipped.
    fn apply(&mut self, index: MetadataIndex, records: &EncodedRecords) -> io::Result<()>;

    /// Captures the current state, and returns a closure that encodes it later.
    fn snapshot(&self) -> SnapshotEncoder;

    /// Replaces the state with the contents of an encoded snapshot.
    fn restore(&mut self, snapshot: &Bytes) -> io::Result<()>;
}

/// A closure that encodes a previously captured state.
pub type SnapshotEncoder = Box<dyn FnOnce() -> Bytes + Send + Sync>;

/// The hints for an entry that could not be applied. They are kept here because openraft reduces an error to text.
///
/// Such an entry stops Raft, so the hints apply to every error that Raft returns afterwards.
#[derive(Clone, Default)]
pub(super) struct FatalHints(Arc<Mutex<Vec<String>>>);

impl FatalHints {
    /// Keeps the hints of an error that goes to openraft. Returns the error without them, so that none is shown twice.
    fn detach(&self, error: io::Error) -> io::Error {
        let HintedError { message, hints } = HintedError::from_io(&error);
        if hints.is_empty() {
            return error;
        }
        *self.0.lock() = hints;
        io::Error::new(error.kind(), message)
    }

    /// Adds the hints, if there are any, to an error that openraft has returned.
    pub(super) fn attach(&self, error: impl Display) -> HintedError {
        let hints = self.0.lock().clone();
        HintedError { message: error.to_string(), hints }
    }
}

/// The adapter between openraft's state machine interface and a `ReplicatedState`.
pub struct StateMachine {
    state: Box<dyn ReplicatedState>,
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    snapshots: SnapshotStore,
    pub(super) fatal_hints: FatalHints,
}

impl StateMachine {
    pub fn new(store: Arc<dyn Store>, worker: Arc<dyn Worker>, state: impl ReplicatedState) -> Self {
        let membership = StoredMembershipOf::<Types>::default();
        let snapshots = SnapshotStore { store, worker, last_index: Arc::default() };
        Self { state: Box::new(state), applied: None, membership, snapshots, fatal_hints: FatalHints::default() }
    }

    fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(records) => {
                    let index = MetadataIndex(entry.log_id.index());
                    self.state.apply(index, &records).map_err(|error| self.fatal_hints.detach(error))?;
                }
                EntryPayload::Membership(members) => {
                    self.membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { meta: self.meta(), encode: Some(self.state.snapshot()), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, state: Bytes) -> Result<(), io::Error> {
        self.snapshots.save(SnapshotOf::<Types, Bytes> { meta: meta.clone(), snapshot: state.clone() }).await?;
        self.state.restore(&state)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Bytes>>, io::Error> {
        self.snapshots.load().await
    }
}

/// Builds a snapshot from a captured state, while the state machine continues to apply entries.
pub struct SnapshotBuilder {
    meta: SnapshotMetaOf<Types>,
    encode: Option<SnapshotEncoder>,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Bytes>, io::Error> {
        let encode = self.encode.take().ok_or_else(|| io::Error::other("a snapshot builder can only be used once"))?;
        let built = SnapshotOf::<Types, Bytes> { meta: self.meta.clone(), snapshot: encode() };
        self.snapshots.save(built.clone()).await?;
        Ok(built)
    }
}

/// Storage for the latest Raft snapshot.
#[derive(Clone)]
struct SnapshotStore {
    store: Arc<dyn Store>,
    worker: Arc<dyn Worker>,
    /// The last log index in the newest snapshot that this process has saved.
    last_index: Arc<AtomicU64>,
}

impl SnapshotStore {
    async fn save(&self, snapshot: SnapshotOf<Types, Bytes>) -> io::Result<()> {
        if Mutant::HalfSnapshotKept.is_enabled() {
            let half = snapshot.snapshot.slice(..snapshot.snapshot.len() / 2);
            self.write(SnapshotOf::<Types, Bytes> { meta: snapshot.meta.clone(), snapshot: half }).await?;
        }
        self.write(snapshot).await
    }

    async fn write(&self, snapshot: SnapshotOf<Types, Bytes>) -> io::Result<()> {
        let store = Arc::clone(&self.store);
        let last_index = Arc::clone(&self.last_index);
        let save = move || {
            let last = snapshot.meta.last_log_id.map_or(0, |id| id.index());
            if last_index.fetch_max(last, Ordering::Relaxed) > last {
                return Ok(()); // the leader sent a newer snapshot while this one was being built
            }
            let mut batch = StoreBatch::default();
            batch.put(Table::Image, SNAPSHOT_KEY, codec::encode_snapshot(snapshot).encode_to_vec());
            store.write(batch)?;
            store.sync()
        };
        self.worker.call(save).await
    }

    async fn load(&self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        let store = Arc::clone(&self.store);
        let Some(bytes) = self.worker.call(move || store.read(Table::Image, SNAPSHOT_KEY)).await? else {
            return Ok(None);
        };
        codec::decode_snapshot(proto::Snapshot::decode(Bytes::from(bytes))?).map(Some)
    }
}
