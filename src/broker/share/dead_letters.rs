//! Copies the records that a share group gives up to its dead-letter topic (KIP-1191).
//!
//! ```text
//!   commit the state Archiving ─► append to the dead-letter topic with acks=all ─► store the state Archived
//! ```
//!
//! A new leader repeats the steps for every record that is still in the state Archiving, so a dead letter can be
//! duplicated but not lost. Temporary failures are retried for ever. As in Kafka, a record is archived without a dead
//! letter if the topic's settings do not allow one. `reminders.rs` starts these steps if the group has no members.
//!
//! The broker writes for the client that chose the topic, never with permissions of its own. While that client lacks
//! a permission or has exceeded its quota, the dead letters wait. They also wait while the client that turned on the
//! copying of records may not write to the topic. The Kafka port keeps members that an ACL denies the topic from
//! acquiring records, so they cannot cause dead letters.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use super::config::DeadLetterConfig;
use super::groups::{ShareGroup, SharePartition};
use super::policy::DeadLetterPolicy;
use super::session::MAX_SHARE_READ_BYTES;
use super::{ShareGroups, task};
use crate::base::clock::WallMillis;
use crate::base::cooldown::Cooldown;
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use crate::base::ledger::Owner;
use crate::base::quote::excerpt;
use crate::broker::controller_client::link::broker_origin;
use crate::broker::limits::{
    COORDINATOR_COMMIT_TIMEOUT, INTERNAL_TOPIC_TIMEOUT, SHARE_LOAD_BACKOFF, SHARE_WRITE_TIMEOUT,
};
use crate::broker::peers::requests::{NoResponse, PeerRequest};
use crate::broker::{Broker, Confirmation, SubmitError};
use crate::config::key;
use crate::controller::{Command, CreateTopics, NewTopic, RejectionCode, Reply};
use crate::coordinator::share::PartitionKey;
use crate::coordinator::share_window::{DeadLetter, DeliveryEvent};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::kafka_wire::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::log::LogSlice;
use crate::metadata::Image;
use crate::metadata::acls::Operation;
use crate::metadata::configs::{ConfigScope, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DEAD_LETTERS_ENABLED};
use crate::metadata::quotas::QuotaKind;
use crate::metadata::record::RecordOrigin;
use crate::partition::{Partition, PartitionError, TopicSettings};
use crate::record::check::{self, BatchRules, MAX_STORED_EXPANDED_BYTES, Validation};
use crate::record::{Batch, BatchBuilder, Codec, Record};
use crate::replication_rules::leader::Acks;
use crate::security::delegation::Delegation;

/// The most dead letters in one batch. A group's partitions take turns, so a backlog in one cannot delay the others for
/// long.
const MAX_DEAD_LETTER_BATCH_RECORDS: usize = 1_000;

/// The largest batch of dead letters, which must fit in a request to another broker. A record that does not fit gets a
/// dead letter without its key and value.
const MAX_DEAD_LETTER_BATCH_BYTES: usize = MAX_PEER_MESSAGE_BYTES / 2;

/// The minimum interval between two log messages about the dead letters of one group. A failed write is retried several
/// times a second.
const SHARE_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The header `__dlq.errors.message` of a record that a client has rejected. The text is the same as in Kafka.
const REJECTED: &str = "Offset rejected by client.";

/// The header `__dlq.errors.message` of a record that was delivered too often. The text is the same as in Kafka.
const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";

/// An upper bound for the size of a dead letter without its key, its value and the names of its topic and group.
const OVERHEAD_BYTES: usize = 430;

/// How often dead letters that wait for a permission or a quota look for a change of either.
const DEAD_LETTER_PERMISSION_RETRY: Duration = Duration::from_secs(1);

/// The pause between two attempts while the dead-letter topic belongs to a mirror, which can last for months. Each
/// attempt appends the group's state, and so finds out whether the mirror has reset it.
const DEAD_LETTER_PROMOTION_RETRY: Duration = Duration::from_secs(5);

/// A group's dead-letter topic, and what keeps dead letters from reaching it.
pub(crate) struct DeadLetterStatus {
    pub topic: String,
    /// Why the dead letters are dropped.
    pub problem: Option<String>,
    /// The permission or the promotion that the dead letters wait for, and the remedy.
    pub denial: Option<String>,
}

enum Failure {
    Temporary(String),
    /// The topic will not accept the dead letters until an operator changes its settings.
    Permanent(String),
}

/// The partition that receives the dead letters of one source partition.
struct Destination {
    topic: TopicId,
    index: PartitionIndex,
    leader: NodeId,
    max_bytes: usize,
    is_compacted: bool,
}

impl ShareGroups<'_> {
    /// Supplies the rules for dead letters. If the broker has several Kafka ports, the first one's rules apply.
    pub(crate) fn set_dead_letter_policy(self, policy: Box<dyn DeadLetterPolicy>) {
        self.set.dead_letter_policy.get_or_init(|| policy);
    }

    /// Returns a group's dead-letter topic, if it has one, and the reasons why that topic cannot be used.
    pub(crate) fn check_dead_letter_topic(self, group: &str) -> Option<DeadLetterStatus> {
        let image = self.broker.image();
        let config = resolve_config(self.broker, group, &image)?;
        let problem = match find_destination(self.broker, &config, PartitionIndex(0)) {
            Err(Failure::Permanent(reason)) if !config.would_create_topic(&image) => Some(reason),
            _ => None,
        };
        let denial = self.set.dead_letter_policy.get().and_then(|policy| {
            let denial_of = |operation| {
                find_denial(&config, operation, |client| policy.allows(&image, client, operation, &config.topic))
            };
            denial_of(Operation::Write)
                .or_else(|| denial_of(Operation::Create).filter(|_| config.would_create_topic(&image)))
        });
        let awaits_promotion = problem.is_none() && image.is_mirrored(&config.topic);
        let denial = denial.or_else(|| awaits_promotion.then(|| describe_mirrored(&config.topic)));
        Some(DeadLetterStatus { topic: config.topic, problem, denial })
    }
}

/// Runs for as long as the group's task.
pub(super) async fn forward_all(broker: &Broker, group: &ShareGroup) {
    let mut log_cooldown = Cooldown::default();
    loop {
        let key_if_due = |(key, it): (&PartitionKey, &SharePartition)| it.has_dead_letters().then_some(*key);
        let keys: Vec<PartitionKey> = group.lock().partitions.iter().filter_map(key_if_due).collect();
        if keys.is_empty() {
            group.has_dead_letters.notified().await;
        }
        let mut must_retry = false;
        for key in keys {
            // Waiting here keeps the partition's turn, and avoids storing its state again for each attempt.
            while let Some((failure, delay)) = find_obstacle(broker, group) {
                log_failure(group, &failure, &mut log_cooldown);
                sleep(delay.min(DEAD_LETTER_PERMISSION_RETRY)).await;
            }
            let Err(failure) = Box::pin(forward(broker, group, key)).await else { continue };
            must_retry |= matches!(failure, Failure::Temporary(_));
            log_failure(group, &failure, &mut log_cooldown);
        }
        if must_retry {
            sleep(choose_backoff(broker, group)).await;
        }
    }
}

fn choose_backoff(broker: &Broker, group: &ShareGroup) -> Duration {
    let image = broker.image();
    let is_mirrored = resolve_config(broker, &group.id, &image).is_some_and(|config| image.is_mirrored(&config.topic));
    if is_mirrored { DEAD_LETTER_PROMOTION_RETRY } else { SHARE_LOAD_BACKOFF }
}

fn describe_mirrored(topic: &str) -> String {
    format!("topic {topic} belongs to a mirror; promote it, or choose another dead-letter topic")
}

fn resolve_config(broker: &Broker, group: &str, image: &Image) -> Option<DeadLetterConfig> {
    let policy = broker.share_groups().set.dead_letter_policy.get().map(|policy| &**policy as &dyn DeadLetterPolicy);
    DeadLetterConfig::resolve(group, image, broker.node(), broker.settings(), policy)
}

/// Returns why the ACLs or a quota hold back a group's dead letters, if they do, and for how long.
fn find_obstacle(broker: &Broker, group: &ShareGroup) -> Option<(Failure, Duration)> {
    let config = resolve_config(broker, &group.id, &broker.image())?;
    let delay = match authorize(broker, &config, Operation::Write) {
        Ok(policy) => policy.charge(&config.writer, &group.id, QuotaKind::ProducerByteRate, 0),
        Err(failure) => return Some((failure, DEAD_LETTER_PERMISSION_RETRY)),
    };
    if delay.is_zero() {
        return None;
    }
    let reason = format!("{} has exceeded its producer_byte_rate quota", config.writer.principal);
    Some((Failure::Temporary(reason), delay))
}

/// Checks that the clients that configured the dead letters may perform `operation` on their topic. A denial is
/// temporary, because the dead letters must not be lost while an operator corrects the ACLs.
fn authorize<'a>(
    broker: &'a Broker,
    config: &DeadLetterConfig,
    operation: Operation,
) -> Result<&'a dyn DeadLetterPolicy, Failure> {
    let image = broker.image();
    let policy = broker.share_groups().set.dead_letter_policy.get().filter(|policy| policy.is_current(&image));
    let policy =
        policy.ok_or_else(|| Failure::Temporary("the broker does not apply the current ACLs yet".to_owned()))?;
    match find_denial(config, operation, |client| policy.authorize(&image, client, operation, &config.topic)) {
        Some(reason) => Err(Failure::Temporary(reason)),
        None => Ok(&**policy),
    }
}

/// Returns the reason and the remedy, if a client that needs the permission for `operation` does not have it.
fn find_denial(
    config: &DeadLetterConfig,
    operation: Operation,
    is_allowed: impl Fn(&Delegation) -> bool,
) -> Option<String> {
    let copier = config.copier.as_ref().filter(|_| operation == Operation::Write);
    let mut clients =
        std::iter::once((&config.writer, DEAD_LETTER_TOPIC)).chain(copier.map(|it| (it, DEAD_LETTER_COPIES)));
    let (Delegation { principal, .. }, key) = clients.find(|(client, _)| !is_allowed(client))?;
    let topic = excerpt(&config.topic);
    Some(format!(
        "{principal} lacks the {operation:?} permission on topic {topic}; grant it, or set the group's {key} again \
         as a user who has it"
    ))
}

fn log_failure(group: &ShareGroup, failure: &Failure, cooldown: &mut Cooldown<Instant>) {
    if !cooldown.try_start(Instant::now(), SHARE_WARNING_INTERVAL) {
        return;
    }
    let group = group.id.escape_debug();
    match failure {
        Failure::Temporary(reason) => {
            warn!(event = "share.dead_letters_delayed", %group, reason, "failed to write dead letters, retrying");
        }
        Failure::Permanent(reason) => error!(event = "share.dead_letters_dropped", %group, reason,
            "archived records without dead letters; correct the settings of the group or its dead-letter topic"),
    }
}

/// Writes one batch of a partition's dead letters, and archives their records.
async fn forward(broker: &Broker, group: &ShareGroup, key: PartitionKey) -> Result<(), Failure> {
    let (source, epochs, mut letters, confirmation) = {
        let mut state = group.lock();
        let Some(SharePartition { replica, leader_epoch, state_epoch, window: Some(window), .. }) =
            state.partitions.get(&key)
        else {
            return Ok(());
        };
        let letters: Vec<_> = window.dead_letters().take(MAX_DEAD_LETTER_BATCH_RECORDS).collect();
        (Arc::clone(replica), (*leader_epoch, *state_epoch), letters, Confirmation::request(group, &mut state, key))
    };
    let temporary = |error: PartitionError| Failure::Temporary(format!("the state was not stored: {}", error.code()));
    confirmation.wait(Instant::now() + SHARE_WRITE_TIMEOUT).await.map_err(temporary)?;
    let result = match resolve_config(broker, &group.id, &broker.image()) {
        Some(config) if !letters.is_empty() => send(broker, &group.id, &config, source, epochs.0, &mut letters).await,
        _ => Err(Failure::Permanent("the group no longer has a dead-letter topic".to_owned())),
    };
    let event = match &result {
        Ok(()) => DeliveryEvent::DeadLettered,
        Err(Failure::Permanent(_)) => DeliveryEvent::DeadLetterDropped,
        Err(Failure::Temporary(_)) => return result,
    };
    let mut state = group.lock();
    if state.partitions.get(&key).is_some_and(|it| (it.leader_epoch, it.state_epoch) == epochs) {
        group.change_window(&mut state, key, |window, _| window.archive(&letters, event));
        group.schedule_write(&mut state, key, None);
    }
    result
}

/// Appends as many of `letters` as fit in one batch, and removes the others from the list. Their offsets are valid for
/// as long as this broker leads `source` in `leader_epoch`.
async fn send(
    broker: &Broker,
    group: &Text,
    config: &DeadLetterConfig,
    source: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    letters: &mut Vec<DeadLetter>,
) -> Result<(), Failure> {
    let destination = match find_destination(broker, config, source.index) {
        Err(Failure::Permanent(_)) => repair_destination(broker, group, config, source.index).await?,
        found => found?,
    };
    let Destination { topic, index, leader, max_bytes, is_compacted } = destination;

    // No quota limits a failed attempt, so one that cannot succeed must not read and send the records.
    if broker.image().is_mirrored(&config.topic) {
        return Err(Failure::Temporary(describe_mirrored(&config.topic)));
    }

    let replica = Arc::clone(&source);
    let writer = BatchWriter {
        source,
        group: group.clone(),
        now: broker.world().clock.now(),
        max_bytes,
        is_compacted,
        letters: letters.iter().cloned().collect(),
        epochs: BTreeMap::new(),
        batches: VecDeque::new(),
        builder: BatchBuilder::new(),
    };

    // The work counts against the client that chose the topic, like the dead letters themselves.
    let policy = broker.share_groups().set.dead_letter_policy.get();
    let owner = policy.map_or(Owner::CLUSTER, |policy| policy.owner(&config.writer));
    let build = Box::pin(writer.build(broker, &owner, config.copier.is_some()));
    let batch = task::read_unless_stalled(broker, &replica, build).await;
    let batch = batch.map_err(|error| Failure::Temporary(format!("failed to read the records: {error}")))?;

    // A replica that lost its leadership while the letters waited may have been truncated, so the batch could have the
    // epochs and copies of other records. The next leader checks the letters against its own log.
    if replica.epoch_if_leader() != Some(leader_epoch) {
        return Err(Failure::Temporary("the leader of the source partition has changed".to_owned()));
    }
    letters.truncate(batch.header().count.unsigned_abs() as usize);
    let bytes = bytes::Bytes::from(batch.parts().map(|part| &part[..]).concat());

    // Storing the state and reading the records took time, in which the ACLs or the topic may have changed.
    let policy = authorize(broker, config, Operation::Write)?;
    let size = bytes.len();

    let records = Some(bytes.into());
    let partition_data = vec![PartitionProduceData { index: index.0, records, ..Default::default() }];
    let topic_data = vec![TopicProduceData { topic_id: topic.0, partition_data, ..Default::default() }];
    let response = broker.peers().try_send(leader, &owner, ProduceRequest { topic_data, ..Default::default() }).await;
    let was_sent = !matches!(response, Err(NoResponse::NotSent));
    let code = response.ok().and_then(|it| Some(it.responses.first()?.partition_responses.first()?.error_code));
    let code = code.unwrap_or(ErrorCode::RequestTimedOut);

    // A failed attempt is repeated several times a second, so it is free unless the leader may have appended the batch.
    if was_sent
        && matches!(code, ErrorCode::None | ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend)
    {
        policy.charge(&config.writer, group, QuotaKind::ProducerByteRate, size);
    }
    check_append(code, &config.topic, index)
}

/// Interprets the response of a partition to a batch of dead letters.
fn check_append(code: ErrorCode, topic: &str, index: PartitionIndex) -> Result<(), Failure> {
    let describe = || format!("partition {index} of topic {topic} returned {code}");
    match code {
        ErrorCode::None => Ok(()),
        // A promotion ends this rejection, and may already have happened without the leader's knowledge.
        ErrorCode::PolicyViolation => Err(Failure::Temporary(describe_mirrored(topic))),
        code if code.is_retriable() => Err(Failure::Temporary(describe())),
        _ => Err(Failure::Permanent(describe())),
    }
}

fn find_destination(
    broker: &Broker,
    DeadLetterConfig { topic: name, prefix, .. }: &DeadLetterConfig,
    source: PartitionIndex,
) -> Result<Destination, Failure> {
    let permanent = |problem: &str| Failure::Permanent(format!("topic {} {problem}", name.escape_debug()));
    if !name.starts_with(prefix) {
        return Err(permanent(&format!("does not start with errors.deadletterqueue.topic.name.prefix, {prefix:?}")));
    }
    let image = broker.image();
    let topic = image.topics().named(name).ok_or_else(|| permanent("does not exist"))?;
    let is_enabled = image.configs().value(&ConfigScope::Topic(topic.id), DEAD_LETTERS_ENABLED);
    if !is_enabled.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) || image.is_internal_topic(name) {
        return Err(permanent(&format!("does not have {DEAD_LETTERS_ENABLED}=true")));
    }
    let index = PartitionIndex(source.0 % topic.partition_count().max(1) as i32);
    let leader = topic.partition(index).and_then(|partition| partition.state.leader);
    let leader =
        leader.ok_or_else(|| Failure::Temporary(format!("partition {index} of topic {name} has no leader")))?;
    let settings = TopicSettings::resolve(topic.id, &image, leader, broker.settings());
    let max_bytes = settings.max_message_bytes.min(MAX_DEAD_LETTER_BATCH_BYTES);
    Ok(Destination { topic: topic.id, index, leader, max_bytes, is_compacted: settings.cleanup.compact.is_some() })
}

/// Looks for the destination again with current metadata, and creates its topic if that is allowed.
async fn repair_destination(
    broker: &Broker,
    group: &str,
    config: &DeadLetterConfig,
    source: PartitionIndex,
) -> Result<Destination, Failure> {
    if !broker.sync_metadata().await {
        return Err(Failure::Temporary("no controller confirmed that the metadata is current".to_owned()));
    }
    let name = &config.topic;
    if config.would_create_topic(&broker.image()) {
        let policy = authorize(broker, config, Operation::Create)?;
        let charge = |partitions| policy.charge(&config.writer, group, QuotaKind::ControllerMutationRate, partitions);
        if !charge(0).is_zero() {
            let principal = &config.writer.principal;
            return Err(Failure::Temporary(format!("{principal} has exceeded its controller_mutation_rate quota")));
        }
        let configs = [(DEAD_LETTERS_ENABLED, "true"), ("message.timestamp.type", "CreateTime")];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let new = NewTopic { name: name.clone(), partitions: -1, replication_factor: -1, configs, assignments: vec![] };
        let command = Command::CreateTopics(CreateTopics { topics: vec![new] });
        let partitions = command.count_mutations(&broker.image(), broker.settings().number(key!("num.partitions")));
        let describe =
            |error: &dyn std::fmt::Display| format!("failed to create topic {}: {error}", name.escape_debug());
        let origin = RecordOrigin { owner: policy.owner(&config.writer), ..broker_origin("CreateDeadLetterTopic") };
        let Some(audit) = policy.begin_creation(&config.writer, group, name) else {
            let principal = &config.writer.principal;
            return Err(Failure::Temporary(format!("{principal} has too many unwritten audit events")));
        };
        let reply = broker.submit(&command, &origin, INTERNAL_TOPIC_TIMEOUT).await;
        audit.finish(to_creation_code(&reply));

        let Reply::CreatedTopics(created) = reply.map_err(|error| Failure::Temporary(describe(&error)))? else {
            unreachable!("CreateTopics should return the created topics")
        };
        match &created[0].outcome {
            Ok(_) => info!(event = "share.dead_letter_topic_created", topic = name, "created a dead-letter topic"),
            Err(it) if it.code == RejectionCode::InvalidTopic => return Err(Failure::Permanent(describe(it))),
            Err(rejection) => return Err(Failure::Temporary(describe(rejection))),
        }
        charge(partitions);

        // The new topic may not be in this broker's metadata yet, so it must not count as missing.
        let to_temporary = |(Failure::Permanent(reason) | Failure::Temporary(reason))| Failure::Temporary(reason);
        return find_destination(broker, config, source).map_err(to_temporary);
    }
    find_destination(broker, config, source)
}

/// Returns the code that a client would get for this reply to the creation of one topic.
fn to_creation_code(reply: &Result<Reply, SubmitError>) -> ErrorCode {
    let rejection = match reply {
        Ok(Reply::CreatedTopics(created)) => created[0].outcome.as_ref().err(),
        Ok(_) => return ErrorCode::UnknownServerError,
        Err(SubmitError::Rejected(rejection)) => Some(rejection),
        Err(SubmitError::Unknown(_) | SubmitError::NotReady(_)) => return ErrorCode::RequestTimedOut,
    };
    rejection.map_or(ErrorCode::None, |it| ErrorCode::from_number(it.code.number()))
}

/// Builds the dead letters of one source partition.
struct BatchWriter {
    source: Arc<Partition>,
    group: Text,
    now: WallMillis,
    max_bytes: usize,
    is_compacted: bool,
    /// The dead letters that have yet to be added, in the order of their offsets.
    letters: VecDeque<DeadLetter>,
    /// The leader epoch of each offset of `letters` that the log still has.
    epochs: BTreeMap<i64, LeaderEpoch>,
    /// The stored batches that have the records of `letters`.
    batches: VecDeque<Batch>,
    builder: BatchBuilder,
}

impl BatchWriter {
    /// Builds a batch for a non-empty prefix of the dead letters.
    async fn build(self, broker: &Broker, owner: &Owner, copies_records: bool) -> Result<Batch, PartitionError> {
        let source = Arc::clone(&self.source);
        let _turn = source.decoding_turns().wait_for_turn(owner).await;
        let mut remote = None;
        if source.has_remote_only_records() {
            let from = Offset(self.letters[0].offset).max(source.start());
            remote = Box::pin(source.read_remote(from, MAX_SHARE_READ_BYTES, owner)).await?;
        }
        let mut writer = match remote {
            Some((slice, _)) => self.use_remote_batches(slice, copies_records)?,
            None => source.reader().compute(move || self.read(copies_records)).await?,
        };
        while !writer.letters.is_empty() {
            writer = broker.decompression().compute(owner, move || writer.step()).await;
        }
        Ok(writer.builder.build())
    }

    /// Reads the batches that are needed, and drops the dead letters beyond that read. Blocks on disk I/O.
    fn read(mut self, copies_records: bool) -> Result<Self, PartitionError> {
        // The epochs are looked up here, because the shared workers must not wait for the lock of a stalled partition.
        let find_epoch = |letter: &DeadLetter| Some((letter.offset, self.source.epoch_at(Offset(letter.offset))?));
        self.epochs = self.letters.iter().filter_map(find_epoch).collect();

        let log = self.source.log_ends();
        let from = Offset(self.letters[0].offset).max(self.source.start());
        if from < log.log_start {
            return Err(PartitionError::RemotePending); // the records have just left the disk, but still exist
        }
        if !copies_records || from >= log.end {
            return Ok(self.step()); // without batches, there is nothing to decompress
        }
        let chunk = self.source.read_for_replay(from, log.end, MAX_SHARE_READ_BYTES)?;
        self.keep_needed(chunk.batches, chunk.next);
        Ok(self)
    }

    /// Like [`Self::read`], for batches from the store. The local log does not know their epochs, but their headers do.
    fn use_remote_batches(mut self, slice: LogSlice, copies_records: bool) -> Result<Self, PartitionError> {
        let mut batches = Vec::new();
        for mut part in slice.parts {
            while !part.is_empty() {
                batches.push(Batch::split_from(&mut part)?);
            }
        }
        for letter in &self.letters {
            let offset = Offset(letter.offset);
            let batch = batches.get(batches.partition_point(|batch| batch.header().next_offset() <= offset));
            if let Some(header) = batch.map(Batch::header).filter(|header| header.base_offset <= offset) {
                self.epochs.insert(letter.offset, header.leader_epoch);
            }
        }
        self.keep_needed(if copies_records { batches } else { Vec::new() }, slice.next);
        Ok(self)
    }

    /// Keeps the batches of a read that have dead letters, and drops the dead letters from the read's `end` on.
    fn keep_needed(&mut self, batches: Vec<Batch>, end: Offset) {
        self.letters.retain(|letter| letter.offset < end.0);
        let letters = &self.letters;
        let is_needed = |batch: &Batch| {
            let header = batch.header();
            let next = letters.get(letters.partition_point(|letter| letter.offset < header.base_offset.0));
            !header.attributes.is_control() && next.is_some_and(|letter| letter.offset < header.next_offset().0)
        };
        self.batches = batches.into_iter().filter(is_needed).collect();
    }

    /// Adds dead letters until none is left or one batch has been decompressed.
    fn step(mut self) -> Self {
        while !self.letters.is_empty() {
            let Some(batch) = self.batches.pop_front() else {
                self.fill(i64::MAX, std::iter::empty());
                break;
            };
            // A record may have been rejected because it cannot be decoded. Its dead letter then has only headers.
            let records = batch.decode_records(MAX_STORED_EXPANDED_BYTES).into_iter().flatten().flatten();
            self.fill(batch.header().last_offset().0, records);
            if !matches!(batch.header().attributes.codec(), Ok(Codec::None)) {
                break;
            }
        }
        self
    }

    /// Adds the dead letters up to `last_offset`. If one does not fit, drops it and all later ones.
    fn fill(&mut self, last_offset: i64, records: impl Iterator<Item = Record>) {
        let mut records = records.peekable();
        let partition = self.source.index.to_string();
        let topic_id = self.source.topic.to_string();
        let overhead = OVERHEAD_BYTES + 2 * self.source.name.len() + self.group.len();
        let count = self.letters.partition_point(|letter| letter.offset <= last_offset);
        let letters: Vec<DeadLetter> = self.letters.drain(..count).collect();
        for letter in letters {
            while records.next_if(|record| record.offset.0 < letter.offset).is_some() {}
            let record = records.next_if(|record| record.offset.0 == letter.offset);
            let (mut key, mut value) = record.map_or((None, None), |record| (record.key, record.value));
            let bytes: usize = key.iter().chain(&value).map(|bytes| bytes.len()).sum();
            if self.builder.size() + overhead + bytes > self.max_bytes {
                if self.builder.count() > 0 {
                    self.letters.clear();
                    return;
                }
                (key, value) = (None, None); // the record is too large for the dead-letter topic
            }
            let offset = letter.offset.to_string();
            let count = letter.delivery_count.to_string();
            let epoch = self.epochs.get(&letter.offset).map_or(-1, |epoch| epoch.0).to_string();
            // A compacted topic would reject the whole batch if one record had no key.
            let key =
                key.or_else(|| self.is_compacted.then(|| format!("{}-{partition}-{offset}", self.source.name).into()));
            let headers = [
                ("__dlq.errors.topic", &*self.source.name),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &offset),
                ("__dlq.errors.group", &self.group),
                ("__dlq.errors.delivery.count", &count),
                ("__dlq.errors.message", if letter.is_rejected { REJECTED } else { EXHAUSTED }),
                // Offsets are reused after a truncation, and names after a deletion. The id and the epoch never are.
                ("dohle.source.topic.id", &topic_id),
                ("dohle.source.leader.epoch", &epoch),
            ];
            let headers = headers.map(|(name, text)| (name, Some(text.as_bytes())));
            self.builder.push(self.now, key.as_deref(), value.as_deref(), &headers);
        }
    }
}

/// Brokers send Produce to each other only for dead letters, with one batch in each request.
impl PeerRequest for ProduceRequest {
    const VERSION: i16 = 13;

    async fn handle(mut self, _version: i16, owner: &Owner, broker: &Broker) -> ProduceResponse {
        let Some(mut topic) = self.topic_data.pop() else { return ProduceResponse::default() };
        let Some(data) = topic.partition_data.pop() else { return ProduceResponse::default() };
        let error_code = append(broker, owner, TopicId(topic.topic_id), data)
            .await
            .map_or_else(|it| it.code(), |()| ErrorCode::None);
        let partition_responses = vec![PartitionProduceResponse { error_code, ..Default::default() }];
        let responses = vec![TopicProduceResponse { partition_responses, ..Default::default() }];
        ProduceResponse { responses, ..Default::default() }
    }
}

async fn append(
    broker: &Broker,
    owner: &Owner,
    topic: TopicId,
    data: PartitionProduceData,
) -> Result<(), PartitionError> {
    let partition = broker.partition(topic, PartitionIndex(data.index))?;
    let bytes = data.records.map(|records| records.bytes().clone()).unwrap_or_default();
    // The timestamps come from the sender's clock, which must not make the batch invalid.
    let now = Batch::split_from(&mut bytes.clone())?.header().max_timestamp;

    // The topic's owner could choose a compression that takes many seconds, and all groups share this worker.
    let rules = BatchRules { schema_fields: &[], compression: None, ..partition.settings().rules(now) };
    let validate = move || match check::from_client(bytes, &rules, &mut check::InlineBudget::default())? {
        Validation::Done(batch, _) => Ok(batch),
        Validation::Deferred(batch) => batch.validate().map(|(batch, _)| batch),
    };
    let batch = broker.share_groups().worker().call(owner, validate).await?;
    let Some(committed) = partition.produce(vec![batch], Acks::All)?.committed else { return Ok(()) };
    let result = timeout(COORDINATOR_COMMIT_TIMEOUT, committed).await.ok().and_then(Result::ok);
    result.unwrap_or(Err(PartitionError::RequestTimedOut))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_wait_for_the_promotion_of_their_topic() {
        let check = |code| check_append(code, "letters", PartitionIndex(0));
        let rejection = PartitionError::Mirrored { mirror: "old".into() };
        assert!(matches!(check(rejection.code()), Err(Failure::Temporary(_))));
        assert!(matches!(check(ErrorCode::MessageTooLarge), Err(Failure::Permanent(_))));
    }
}
