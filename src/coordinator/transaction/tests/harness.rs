//! A test harness that runs the transaction coordinator with an in-memory log, a manual clock and simulated clients.

use std::collections::BTreeMap;

use crate::base::clock::WallMillis;
use crate::base::ids::{
    LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid,
};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::RequestId;
use crate::coordinator::tests::fixtures::{LogEntry, TestLog};
use crate::coordinator::totals::Totals;
use crate::coordinator::transaction::metadata::ProducerIdAndEpoch;
use crate::coordinator::transaction::*;
use crate::kafka_wire::messages::add_offsets_to_txn::*;
use crate::kafka_wire::messages::add_partitions_to_txn::*;
use crate::kafka_wire::messages::end_txn::*;
use crate::kafka_wire::messages::init_producer_id::*;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::deleted::Deletion;
use crate::metadata::partitions::{Partition, PartitionState};
use crate::metadata::record::PartitionChange;
use crate::metadata::{Image, MetadataRecord};

pub(crate) const ID: &str = "copier";
pub(crate) const TIMEOUT_MS: i32 = 60_000;
pub(crate) const ORDERS: TopicId = TopicId(Uuid([1; 16]));
pub(crate) const OFFSETS: TopicId = TopicId(Uuid([2; 16]));
pub(crate) const DAY: u64 = 24 * 60 * 60 * 1000;

/// The wall-clock time at which each test starts.
const START_TIME_MS: i64 = 1_700_000_000_000;

pub(crate) struct TestShard {
    pub transactions: TxnCoordinatorShard,
    pub log: TestLog,
    /// The high watermark of the log, or `None` if appends are committed immediately.
    pub committed: Option<Offset>,
    pub now: u64,
    pub coordinator_epoch: i32,
    /// The number of producer IDs that can still be allocated.
    pub ids_left: i64,
    /// The markers that the coordinator has requested and the test has not yet written.
    pub markers: Vec<MarkerRequest>,
    pub events: Vec<TxnEvent>,
    pub totals: Totals,
    /// The principal that sends the requests.
    pub owner: Owner,
    last_id: i64,
    pub image: Image,
    settings: TransactionSettings,
    last_request: u64,
    replies: BTreeMap<RequestId, DelayedTxnReply>,
}

/// The result of a request, with the producer ID and epoch if the response contains them.
pub type TxnResult = Result<Option<ProducerIdAndEpoch>, ErrorCode>;

pub fn producer(id: i64, epoch: i16) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

impl TestShard {
    pub fn new() -> Self {
        let settings = TransactionSettings {
            max_timeout_ms: 900_000,
            id_expiration_ms: 7 * DAY as i64,
            id_expiration_check_ms: 3_600_000,
            producer_expiration_ms: DAY as i64,
        };
        let mut shard = Self {
            transactions: TxnCoordinatorShard::default(),
            log: TestLog::default(),
            committed: None,
            now: 0,
            coordinator_epoch: 0,
            ids_left: i64::MAX,
            markers: Vec::new(),
            events: Vec::new(),
            totals: Totals::unlimited(),
            owner: Owner::CLUSTER,
            last_id: 999,
            image: image(),
            settings,
            last_request: 0,
            replies: BTreeMap::new(),
        };
        shard.with(|transactions, env| transactions.activate(env));
        shard
    }

    /// Replaces the coordinator with a new one that has replayed the log.
    pub fn fail_over(&mut self) {
        self.transactions = replay_log(&self.log.records);
        self.coordinator_epoch += 1;
        self.replies.clear();
        self.markers.clear();
        self.with(|transactions, env| transactions.activate(env));
        while self.transactions.is_activating() {
            self.with(|transactions, env| transactions.activate(env));
        }
    }

    /// Fails over to a coordinator that was elected uncleanly, and that has only the first `kept` records.
    pub fn lose_records_after(&mut self, kept: usize) {
        self.log.records.truncate(kept);
        self.log.unclean_epoch = Some(LeaderEpoch(self.coordinator_epoch + 1));
        self.fail_over();
    }

    pub fn with<T>(&mut self, step: impl FnOnce(&mut TxnCoordinatorShard, &mut Env<'_>) -> T) -> T {
        let (ids_left, last_id, mut replies) = (&mut self.ids_left, &mut self.last_id, Vec::new());
        let mut new_producer_id = || {
            *ids_left = ids_left.checked_sub(1).filter(|left| *left >= 0)?;
            *last_id += 1;
            Some(ProducerId(*last_id))
        };
        let result = step(
            &mut self.transactions,
            &mut Env {
                now: Millis(self.now),
                wall: WallMillis(START_TIME_MS + self.now as i64),
                image: &self.image,
                settings: &self.settings,
                totals: &self.totals,
                owner: self.owner.clone(),
                log: &mut self.log,
                coordinator_epoch: self.coordinator_epoch,
                new_producer_id: &mut new_producer_id,
                replies: &mut replies,
                markers: &mut self.markers,
                events: &mut self.events,
            },
        );
        for reply in replies {
            let previous = self.replies.insert(reply.request_id, reply);
            assert_eq!(previous, None, "a request got two responses");
        }
        result
    }

    /// Advances the clock by `ms`, running every timer that expires on the way.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while let Some(due) = self.transactions.next_deadline().filter(|due| due.0 <= end) {
            self.now = self.now.max(due.0);
            self.with(|transactions, env| transactions.tick(env));
            let next = self.transactions.next_deadline();
            assert!(next > Some(Millis(self.now)), "a tick left an expired deadline behind");
        }
        self.now = end;
    }

    pub fn wall(&self) -> WallMillis {
        WallMillis(START_TIME_MS + self.now as i64)
    }

    fn is_committed(&self, after: Option<Offset>) -> bool {
        after.is_none_or(|after| self.committed.is_none_or(|committed| after < committed))
    }

    /// Takes the requested transaction markers whose PrepareCommit or PrepareAbort record is committed in the log.
    pub fn ready_markers(&mut self) -> Vec<MarkerRequest> {
        let (ready, pending) =
            std::mem::take(&mut self.markers).into_iter().partition(|it| self.is_committed(it.after));
        self.markers = pending;
        ready
    }

    /// Tells the coordinator that the markers of all durably decided transactions were written, and returns them.
    /// The partitions of deleted topics are reported as absent.
    pub fn write_markers(&mut self) -> Vec<MarkerRequest> {
        let ready = self.ready_markers();
        for MarkerRequest { transactional_id, marker, partitions, .. } in &ready {
            let is_present = |(topic, _): &PartitionId| self.image.topics().get(*topic).is_some();
            let (written, absent): (Vec<_>, Vec<_>) = partitions.iter().copied().partition(is_present);
            self.with(|transactions, env| {
                transactions.on_markers_sent(env, transactional_id, marker, &written, &absent)
            });
        }
        ready
    }

    /// Applies a metadata record, and notifies the coordinator that the topics have changed.
    pub fn change_topics(&mut self, record: &MetadataRecord) {
        self.image.apply(MetadataIndex(2), record);
        self.with(TxnCoordinatorShard::update_all_deferred);
    }

    pub fn delete(&mut self, topic: TopicId) {
        let deletion = Deletion {
            sequence: 1,
            deleted_at: WallMillis(0),
            expires_at: WallMillis(i64::MAX),
            deleter: Owner::CLUSTER,
            predates_restore: false,
        };
        self.change_topics(&MetadataRecord::TopicSoftDeleted { topic, deletion });
    }

    pub fn restore(&mut self, topic: TopicId) {
        let mut changes = Vec::new();
        for (partition, old) in self.image.restorable().get(topic).unwrap().topic.partitions() {
            let (leader_epoch, partition_epoch) = (old.state.leader_epoch.next(), old.state.partition_epoch.next());
            let state = PartitionState { leader: None, leader_epoch, partition_epoch, ..old.state };
            changes.push(PartitionChange { partition, state });
        }
        self.change_topics(&MetadataRecord::TopicRestored { topic, changes });
    }

    pub fn create_orders(&mut self, topic: TopicId) {
        create_topic(&mut self.image, topic, "orders", 3);
        self.with(TxnCoordinatorShard::update_all_deferred);
    }

    pub fn send(&mut self, act: impl FnOnce(&mut TxnCoordinatorShard, &mut Env<'_>, RequestId)) -> RequestId {
        self.last_request += 1;
        let request_id = RequestId(self.last_request);
        self.with(|transactions, env| act(transactions, env, request_id));
        request_id
    }

    pub fn send_init(&mut self, version: i16, id: &str, expected: Option<ProducerIdAndEpoch>) -> RequestId {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id: expected.map_or(-1, |producer| producer.id.0),
            producer_epoch: expected.map_or(-1, |producer| producer.epoch.0),
            ..Default::default()
        };
        self.send(|transactions, env, request_id| transactions.init_producer_id(env, version, &request, request_id))
    }

    /// Sends the InitProducerId request with which an operator aborts the transaction that began at a given time.
    pub fn send_fence(&mut self, if_start_time_ms: i64) -> RequestId {
        let request = InitProducerIdRequest {
            transactional_id: Some(ID.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            if_start_time_ms,
            ..Default::default()
        };
        self.send(|transactions, env, request_id| transactions.init_producer_id(env, 5, &request, request_id))
    }

    /// Sends AddPartitionsToTxn for partitions of topic `orders`. With `verify`, the request is verify-only.
    pub fn send_add(
        &mut self,
        version: i16,
        id: &str,
        sender: ProducerIdAndEpoch,
        indexes: &[i32],
        verify: bool,
    ) -> RequestId {
        let request = build_add_request(id, sender, indexes, verify);
        self.send(|transactions, env, request_id| transactions.add_partitions(env, version, &request, request_id))
    }

    pub fn send_add_offsets(&mut self, version: i16, id: &str, sender: ProducerIdAndEpoch, group: &str) -> RequestId {
        let request = AddOffsetsToTxnRequest {
            transactional_id: id.into(),
            producer_id: sender.id.0,
            producer_epoch: sender.epoch.0,
            group_id: group.into(),
            ..Default::default()
        };
        self.send(|transactions, env, request_id| transactions.add_offsets(env, version, &request, request_id))
    }

    pub fn send_end(&mut self, version: i16, id: &str, sender: ProducerIdAndEpoch, is_commit: bool) -> RequestId {
        let request = build_end_request(id, sender, is_commit);
        self.send(|transactions, env, request_id| transactions.end_txn(env, version, &request, request_id))
    }

    /// Takes a request's result if its log records are committed. An error in any partition fails the whole result.
    pub fn result(&mut self, request_id: RequestId) -> Option<TxnResult> {
        let after = self.replies.get(&request_id)?.after;
        if !self.is_committed(after) {
            return None;
        }
        let convert = |code: ErrorCode, id: i64, epoch: i16| {
            if code.is_error() { Err(code) } else { Ok(Some(producer(id, epoch)).filter(|it| it.id.0 >= 0)) }
        };
        Some(match self.replies.remove(&request_id)?.response {
            TxnResponse::InitProducerId(it) => convert(it.error_code, it.producer_id, it.producer_epoch),
            TxnResponse::EndTxn(it) => convert(it.error_code, it.producer_id, it.producer_epoch),
            TxnResponse::PossiblyLate => Err(ErrorCode::CoordinatorLoadInProgress),
            TxnResponse::AddOffsets(it) => convert(it.error_code, -1, -1),
            TxnResponse::AddPartitions(it) => {
                let partitions = it.topic_results.iter().flat_map(|topic| &topic.results_by_partition);
                let codes = partitions.map(|partition| partition.partition_error_code);
                convert(codes.max_by_key(|code| code.is_error()).expect("the request has a partition"), -1, -1)
            }
        })
    }

    pub fn result_now(&mut self, request_id: RequestId) -> TxnResult {
        self.result(request_id).expect("the request should complete immediately")
    }

    pub fn init(&mut self, expected: Option<ProducerIdAndEpoch>) -> TxnResult {
        let request_id = self.send_init(5, ID, expected);
        self.result_now(request_id)
    }

    /// Initializes a new producer and returns its ID and epoch.
    pub fn new_producer(&mut self) -> ProducerIdAndEpoch {
        self.init(None).unwrap().expect("the response should contain a producer ID")
    }

    /// Adds partitions to the transaction, using version 2 of the transaction protocol (KIP-890).
    pub fn add(&mut self, sender: ProducerIdAndEpoch, indexes: &[i32]) -> TxnResult {
        let request_id = self.send_add(5, ID, sender, indexes, false);
        self.result_now(request_id)
    }

    /// Ends the transaction, using version 2 of the transaction protocol (KIP-890).
    pub fn end(&mut self, sender: ProducerIdAndEpoch, is_commit: bool) -> TxnResult {
        let request_id = self.send_end(5, ID, sender, is_commit);
        self.result_now(request_id)
    }

    pub fn state(&self) -> String {
        self.transactions.describe(&Text::from(ID)).response.transaction_state.to_string()
    }
}

/// Builds a coordinator shard by replaying a log from the start.
pub(crate) fn replay_log(records: &[LogEntry]) -> TxnCoordinatorShard {
    let mut transactions = TxnCoordinatorShard::default();
    for LogEntry { offset, record, .. } in records {
        transactions.replay(*offset, &record.key, record.value.as_deref()).expect("valid record");
    }
    transactions
}

fn image() -> Image {
    let mut image = Image::default();
    create_topic(&mut image, ORDERS, "orders", 3);
    create_topic(&mut image, OFFSETS, "__consumer_offsets", 50);
    image
}

pub(crate) fn create_topic(image: &mut Image, topic: TopicId, name: &str, partitions: usize) {
    let partition = Partition { replicas: [NodeId(1)].into(), state: Default::default() };
    let (first, partitions) = (PartitionIndex(0), vec![partition; partitions]);
    image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.to_owned() });
    image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
}

/// Builds the request that [`TestShard::send_add`] sends.
pub fn build_add_request(
    id: &str,
    sender: ProducerIdAndEpoch,
    indexes: &[i32],
    verify: bool,
) -> AddPartitionsToTxnTransaction {
    let topic = AddPartitionsToTxnTopic { name: "orders".into(), partitions: indexes.to_vec(), ..Default::default() };
    AddPartitionsToTxnTransaction {
        transactional_id: id.into(),
        producer_id: sender.id.0,
        producer_epoch: sender.epoch.0,
        verify_only: verify,
        topics: vec![topic],
        ..Default::default()
    }
}

pub fn build_end_request(id: &str, sender: ProducerIdAndEpoch, is_commit: bool) -> EndTxnRequest {
    EndTxnRequest {
        transactional_id: id.into(),
        producer_id: sender.id.0,
        producer_epoch: sender.epoch.0,
        committed: is_commit,
        ..Default::default()
    }
}
