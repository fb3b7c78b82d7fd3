//! Tests of the commands of tiered storage, and of what the other commands do to tiered topics. `World` passes every
//! record through its codec, and every image through a snapshot.

mod saved_starts;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::world::{World, registration, text_id};
use crate::base::clock::WallMillis;
use crate::base::ids::{IncarnationId, LeaderEpoch, LogEnd, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::controller::codec::{decode_command, encode_command};
use crate::controller::{
    AdoptStrays, AlterConfigs, Command, ConfigOperation, ConfigTarget, CreatePartitions, CreateTopics, DeleteTopics,
    NewPartitions, NewTopic, RejectionCode, RemoteAction, RemoteCommand, RemoteLogChange, Reply, TopicNameOrId,
};
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{Registration, StrayTopic};
use crate::metadata::partitions::PartitionState;
use crate::metadata::remote::{Checksum, Claim, Ownership, RemoteLog, RemoteSegments, RemoteStore, UploadId};
use crate::metadata::{Delta, snapshot};

const ENABLE: (&str, &str) = ("remote.storage.enable", "true");
const CONFIRM: RemoteAction = RemoteAction::Confirm { has_ignored_list: false };
const DISABLE: [(&str, &str); 2] = [("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")];
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const REFUSED: Result<(), RejectionCode> = Err(RejectionCode::InvalidConfig);
const FIRST: PartitionIndex = PartitionIndex(0);

/// A cluster of two brokers that have a store.
struct Site {
    world: World,
}

impl Site {
    fn new() -> Self {
        let mut site = Self { world: World::with_nodes(0) };
        site.world.defaults.delete_grace_ms = i64::MAX;
        site.world.defaults.replication_factor = 2;
        site.start(1);
        site.start(2);
        site.apply(&create_store(1, "home.1"));
        site
    }

    /// Starts a new process of a broker.
    fn start(&mut self, node: i32) {
        self.start_from(node, Some(WallMillis(1)));
    }

    fn start_from(&mut self, node: i32, directory_created_at: Option<WallMillis>) {
        self.start_with(node, |registration| registration.directory_created_at = directory_created_at);
    }

    /// Starts a new process of a broker, whose registration differs by `change` from that of its first one.
    fn start_with(&mut self, node: i32, change: impl FnOnce(&mut Registration)) {
        let previous = self.world.image.nodes().get(NodeId(node)).map(|it| it.epoch);
        let mut registration = Registration {
            incarnation: IncarnationId(text_id(&format!("run-{}", self.world.index))),
            has_remote_store: true,
            directory_created_at: Some(WallMillis(1)),
            ..registration(node)
        };
        change(&mut registration);
        self.world.join(registration, previous);
        self.world.disconnected.retain(|other| *other != NodeId(node));

        let unfenced = self.world.image.nodes().iter().filter(|other| !other.is_fenced()).map(|other| other.id);
        let running: Vec<NodeId> = unfenced.filter(|other| !self.world.disconnected.contains(other)).collect();
        for other in running {
            let command = self.vouch(other.0, node);
            self.world.run_ok(command);
        }
    }

    /// Returns the command with which the current process of `node` vouches for that of `other`.
    fn vouch(&self, node: i32, other: i32) -> Command {
        let (node, other) = (NodeId(node), NodeId(other));
        let (epoch, other_epoch) = (self.world.epoch(node), self.world.epoch(other));
        Command::Remote(RemoteCommand::VouchForBroker { node, epoch, other, other_epoch })
    }

    /// Ends all sessions. The registrations stay in the metadata, and are not even fenced, as in a new clone.
    fn stop_all(&mut self) {
        self.world.disconnected = self.world.image.nodes().iter().map(|node| node.id).collect();
    }

    /// Lets a broker finish the current round and begin the next. Returns whether that claim has proved continuity.
    fn renew(&mut self, node: i32) -> bool {
        let previous = self.store().claim;
        self.world.run_ok(report_sole(previous, false));
        self.apply(&Command::Remote(RemoteCommand::RenewRemoteClaim {
            node: NodeId(node),
            previous,
            token: previous.token + 1,
        }));
        let store = self.store();
        store.inherited_before != Some(store.claim)
    }

    /// Runs a command as if a broker had sent it, and returns whether it has changed anything. Checks that both kinds
    /// of delta name each partition whose remote log has changed, and each topic that has ceased to be tiered.
    fn run(&mut self, command: &Command) -> Result<bool, RejectionCode> {
        assert_eq!(decode_command(encode_command(command)).as_ref(), Ok(command));
        let before = self.world.image.clone();
        let (records, reply) = self.world.run(command);
        let after = &self.world.image;
        for delta in [Delta::of(&records), Delta::between(&before, after)] {
            for topic in after.topics().iter() {
                for (index, _) in topic.partitions() {
                    let is_named = delta.topics.get(&topic.id).is_some_and(|it| it.partitions.contains(&index));
                    let is_same = before.remote().log(topic.id, index) == after.remote().log(topic.id, index);
                    assert!(is_same || is_named, "{command:?} gave {delta:?}");
                }
                let has_ceased = before.is_tiered(topic.id) && !after.is_tiered(topic.id);
                assert!(!has_ceased || delta.configs.contains(&ConfigScope::Topic(topic.id)), "{delta:?}");
            }
        }
        assert_eq!(records.is_empty(), before.hash() == after.hash(), "{command:?}");
        let outcome = match reply {
            Ok(Reply::CreatedTopics(mut topics)) => topics.remove(0).outcome.map(drop),
            Ok(Reply::AlteredConfigs(mut resources)) => resources.remove(0).outcome,
            other => other.map(drop),
        };
        outcome.map(|()| !records.is_empty()).map_err(|rejection| rejection.code)
    }

    /// Runs a command that must take effect, and whose duplicate must not.
    fn apply(&mut self, command: &Command) {
        assert_eq!(self.run(command), Ok(true), "{command:?}");
        self.ignore(command);
    }

    fn ignore(&mut self, command: &Command) {
        assert_eq!(self.run(command), Ok(false), "{command:?}");
    }

    fn try_create(&mut self, name: &str, settings: &[(&str, &str)]) -> Result<(), RejectionCode> {
        let configs = to_owned(settings);
        let topic =
            NewTopic { name: name.to_owned(), partitions: 2, replication_factor: 2, configs, ..Default::default() };
        self.run(&Command::CreateTopics(CreateTopics { topics: vec![topic] })).map(drop)
    }

    fn create(&mut self, name: &str, settings: &[(&str, &str)]) -> TopicId {
        assert_eq!(self.try_create(name, settings), Ok(()));
        self.world.image.topics().named(name).unwrap().id
    }

    /// Creates a tiered topic whose first partition has uploaded 50 records.
    fn create_uploaded(&mut self, name: &str) -> TopicId {
        let topic = self.create(name, &[ENABLE]);
        self.apply(&self.upload(topic, 50));
        topic
    }

    fn set(&mut self, target: ConfigTarget, settings: &[(&str, &str)]) -> Result<(), RejectionCode> {
        let operations = to_owned(settings).into_iter().map(|(key, value)| (key, ConfigOperation::Set(value)));
        self.run(&Command::AlterConfigs(AlterConfigs::new(target, operations.collect()))).map(drop)
    }

    fn set_topic(&mut self, name: &str, settings: &[(&str, &str)]) -> Result<(), RejectionCode> {
        self.set(ConfigTarget::Topic(name.to_owned()), settings)
    }

    fn delete(&mut self, topic: TopicId) {
        self.world.run_ok(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(topic)] }));
    }

    fn report_stray(&mut self, topic: TopicId) {
        self.report_stray_with_starts(topic, BTreeMap::new());
    }

    fn report_stray_with_starts(&mut self, topic: TopicId, starts: BTreeMap<PartitionIndex, Offset>) {
        let partitions = BTreeMap::from([(FIRST, LogEnd { epoch: LeaderEpoch(0), offset: Offset(60) })]);
        let stray = StrayTopic { name: topic.to_string(), bytes: 1, partitions, starts, ..StrayTopic::default() };
        let strays = Arc::new(BTreeMap::from([(topic, stray)]));
        let node = NodeId(1);
        self.world.run_ok(Command::ReportStrays { node, epoch: self.world.epoch(node), strays });
    }

    /// Returns the command with which the current leader of the topic's first partition requests `action`.
    fn change(&self, topic: TopicId, action: RemoteAction) -> Command {
        let state = self.state(topic);
        let change = RemoteLogChange { topic, index: FIRST, leader_epoch: state.leader_epoch, action };
        Command::Remote(RemoteCommand::ChangeRemoteLogs { node: state.leader.unwrap(), changes: vec![change] })
    }

    fn upload(&self, topic: TopicId, end: i64) -> Command {
        let previous = self.log(topic).and_then(|log| log.version);
        let segments = Some(segments(end));
        self.change(topic, RemoteAction::Commit { previous, version: self.new_id(), start: Offset(0), segments })
    }

    fn new_id(&self) -> UploadId {
        UploadId { index: self.world.index, nonce: u64::MAX }
    }

    fn state(&self, topic: TopicId) -> PartitionState {
        self.world.image.topics().get(topic).unwrap().partition(FIRST).unwrap().state
    }

    fn log(&self, topic: TopicId) -> Option<RemoteLog> {
        self.world.image.remote().log(topic, FIRST)
    }

    fn store(&self) -> RemoteStore {
        self.world.image.remote().store().unwrap().clone()
    }

    fn purged(&self) -> Vec<TopicId> {
        self.world.image.remote().purged_topics().collect()
    }
}

fn to_owned(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn report_sole(claim: Claim, has_stood_still: bool) -> Command {
    Command::Remote(RemoteCommand::ReportRemoteClaim { claim, ownership: Ownership::Sole, newest: 0, has_stood_still })
}

fn create_store(node: i32, directory: &str) -> Command {
    Command::Remote(RemoteCommand::CreateRemoteStore { node: NodeId(node), directory: directory.to_owned(), token: 7 })
}

/// Gives every field another value, so that a codec cannot mix them up unnoticed.
fn segments(end: i64) -> RemoteSegments {
    RemoteSegments {
        list: Checksum { size: 1, crc: 2 },
        first_end: Offset(3),
        end: Offset(end),
        last_epoch: LeaderEpoch(4),
        bytes: 5,
        count: 6,
        first_timestamp: WallMillis(7),
        newest_timestamp: WallMillis(8),
    }
}

fn restore_from_backup(name: &str, id: TopicId, log: RemoteLog) -> Command {
    let configs = to_owned(&[ENABLE]).into_iter().collect();
    Command::Remote(RemoteCommand::RestoreRemoteTopic {
        name: name.to_owned(),
        id,
        configs,
        partitions: vec![Some(log), None],
    })
}

#[test]
fn only_the_current_leader_changes_a_remote_log() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    assert_eq!(site.log(orders).unwrap().segments, Some(segments(50)));

    let late = site.upload(orders, 60);
    let Command::Remote(RemoteCommand::ChangeRemoteLogs { node: old_leader, changes }) = late.clone() else {
        unreachable!()
    };
    let successor = NodeId(3 - old_leader.0);
    site.ignore(&Command::Remote(RemoteCommand::ChangeRemoteLogs { node: successor, changes: changes.clone() }));
    site.world.fence(old_leader.0);
    site.ignore(&late);
    site.ignore(&Command::Remote(RemoteCommand::ChangeRemoteLogs { node: successor, changes }));

    // Of two attempts on one version, the first wins. A change that is ignored does not affect the others.
    let Command::Remote(RemoteCommand::ChangeRemoteLogs { mut changes, .. }) = site.upload(orders, 70) else {
        unreachable!()
    };
    let winner = changes[0];
    let Command::Remote(RemoteCommand::ChangeRemoteLogs { changes: loser, .. }) = site.upload(orders, 80) else {
        unreachable!()
    };
    changes.extend(loser);
    changes.push(RemoteLogChange { index: PartitionIndex(9), ..winner });
    changes.push(RemoteLogChange { action: RemoteAction::AdvanceStart(Offset(20)), ..winner });
    site.apply(&Command::Remote(RemoteCommand::ChangeRemoteLogs { node: successor, changes }));
    assert_eq!(site.log(orders).map(|log| (log.start, log.end())), Some((Offset(20), Offset(70))));
}

#[test]
fn claims_and_readers_ignore_late_and_repeated_commands() {
    let mut site = Site::new();
    site.world.join(registration(3), None);
    site.ignore(&create_store(2, "home.2"));
    for directory in ["", "..", "a/b"] {
        assert_eq!(site.run(&create_store(1, directory)), Err(RejectionCode::InvalidRequest));
    }

    let first = site.store().claim;
    let renew =
        |node| Command::Remote(RemoteCommand::RenewRemoteClaim { node: NodeId(node), previous: first, token: 8 });
    let report = |claim, ownership| {
        Command::Remote(RemoteCommand::ReportRemoteClaim { claim, ownership, newest: 5, has_stood_still: false })
    };
    site.ignore(&renew(2));
    site.apply(&report(first, Ownership::Sole));
    site.ignore(&renew(3));
    site.apply(&renew(2));
    site.ignore(&report(first, Ownership::Foreign));
    let second = site.store().claim;
    site.apply(&report(second, Ownership::Contested));
    assert_eq!((site.store().keeper, site.store().verified_index), (NodeId(2), first.index));

    // A broker without the URL is no reader, and neither is a new process or a removed node.
    let reader = |node| {
        Command::Remote(RemoteCommand::ReportRemoteReader { node: NodeId(node), claim: second, is_reader: true })
    };
    site.ignore(&reader(3));
    site.apply(&reader(1));
    site.apply(&reader(2));
    site.world.fence(2);
    assert_eq!(site.store().readers.len(), 2);
    site.start(1);
    site.world.run_ok(Command::Remove { node: NodeId(2), must_be_empty: false });
    assert_eq!(site.store().readers.len(), 0);

    let take = |node, number| {
        Command::Remote(RemoteCommand::TakeRemoteStore {
            node: NodeId(node),
            number,
            token: 9,
            has_takeover: false,
            adopts_uploads: false,
        })
    };
    site.ignore(&take(1, second.number));
    site.ignore(&take(3, 6));
    site.apply(&take(1, 6));
    site.ignore(&reader(1));
    site.apply(&report(site.store().claim, Ownership::Sole));
    assert_eq!(site.store().ownership, Ownership::Sole);
}

#[test]
fn a_cluster_that_starts_from_copied_files_leaves_the_directory_to_the_original() {
    let copied = Some(WallMillis(2));
    let cases = [
        ("restarted", Some(WallMillis(1)), vec![1, 2], Ownership::Sole),
        ("has no creation time", None, vec![1, 2], Ownership::Sole),
        ("moved one node", copied, vec![1], Ownership::Sole),
        ("was copied", copied, vec![1, 2], Ownership::Foreign),
    ];
    for (case, created_at, stopped, expected) in cases {
        let mut site = Site::new();
        site.world.disconnected = stopped.into_iter().map(NodeId).collect();

        // A broker that is new in the copy does not show that the cluster has kept running.
        site.start(3);
        site.start_from(1, created_at);
        assert_eq!(site.store().ownership, expected, "the cluster {case}");
    }
}

#[test]
fn brokers_can_move_one_after_the_other_between_two_claims() {
    let mut site = Site::new();
    site.create_uploaded("orders");
    for node in [1, 2] {
        site.start_from(node, Some(WallMillis(2)));
        assert_eq!(site.store().ownership, Ownership::Sole, "node {node} has moved");
    }
}

#[test]
fn no_broker_proves_continuity_after_a_full_restart() {
    let mut site = Site::new();
    let mut unproven = Vec::new();
    for _ in 0..3 {
        site.stop_all();
        site.start(1);

        // Node 2 is still registered and unfenced, but its process may belong to the original.
        assert!(!site.renew(1));
        assert_eq!(site.store().ownership, Ownership::Sole);
        unproven.push(site.store().claim);
        site.start(2);
        assert!(site.renew(2));
    }

    // The fork markers of these claims make no leader wait after a recovery of this metadata.
    let recovered = site.store().surrendered();
    assert!(unproven.iter().all(|claim| recovered.has_made_claim(claim.number, claim.token)));
}

#[test]
fn no_broker_proves_continuity_after_a_standstill() {
    let mut site = Site::new();
    let first = site.store().claim;
    assert!(site.renew(1));

    // A single broker that was frozen reports about a claim that the others have left behind.
    site.ignore(&report_sole(first, true));

    site.apply(&report_sole(site.store().claim, true));
    assert_eq!(site.store().verified_index, first.index);
    site.ignore(&site.vouch(2, 1));
    assert!(!site.renew(1));
    assert!(site.renew(2));
}

#[test]
fn the_session_of_a_stopped_broker_proves_nothing() {
    let mut site = Site::new();
    let delayed = site.vouch(2, 1);

    // The controller was resumed from a snapshot, so it still has a session with node 2, which no longer runs.
    let incarnation = IncarnationId(text_id("clone"));
    let previous_epoch = site.world.epoch(NodeId(1));
    site.world.join(Registration { incarnation, has_remote_store: true, ..registration(1) }, Some(previous_epoch));
    site.ignore(&delayed);
    site.ignore(&site.vouch(1, 1));

    // The claim waits for node 2 to vouch, until that session has ended.
    let previous = site.store().claim;
    site.apply(&report_sole(previous, false));
    site.ignore(&Command::Remote(RemoteCommand::RenewRemoteClaim { node: NodeId(1), previous, token: 8 }));
    site.world.fence(2);
    assert!(!site.renew(1));
}

#[test]
fn the_proof_passes_on_without_a_claim() {
    let mut site = Site::new();
    site.start(1);
    site.start(2);

    // A new broker outlives both of them.
    site.start(3);
    site.world.fence(1);
    site.world.fence(2);
    assert!(site.renew(3));
    assert_eq!(site.store().inherited_before, None);
}

#[test]
fn a_clone_keeps_what_it_has_inherited_until_an_operator_claims() {
    let mut site = Site::new();
    site.stop_all();
    site.start(1);
    site.start(3);
    assert!(!site.renew(3));
    let first = site.store().inherited_before;

    // Neither further rounds nor rolling restarts move the point, or end the state.
    site.start(1);
    assert!(site.renew(1) && site.renew(1));
    assert_eq!(site.store().inherited_before, first);

    // A clone of the clone inherits that one's uploads too.
    site.stop_all();
    site.start(2);
    assert!(!site.renew(2));

    // An operator's claim also counts if it comes before the first round after a restart.
    site.stop_all();
    site.start(1);
    site.apply(&Command::Remote(RemoteCommand::TakeRemoteStore {
        node: NodeId(1),
        number: 100,
        token: 9,
        has_takeover: true,
        adopts_uploads: false,
    }));
    assert_eq!(site.store().taken_over_at, 100, "the directory was not foreign, but a takeover was written");
    assert!(site.renew(1));
    assert_eq!(site.store().inherited_before, None);
}

#[test]
fn tiering_needs_a_store_and_an_ordinary_topic() {
    let mut plain = Site { world: World::with_nodes(2) };
    assert_eq!(plain.try_create("orders", &[ENABLE]), REFUSED);
    plain.create("orders", &[]);
    assert_eq!(plain.set_topic("orders", &[ENABLE]), REFUSED);

    let mut site = Site::new();
    assert_eq!(site.try_create("orders", &[ENABLE, ("cleanup.policy", "delete, Compact")]), REFUSED);
    assert_eq!(site.try_create("__transaction_state", &[ENABLE, ("cleanup.policy", "delete")]), REFUSED);
    assert_eq!(site.try_create("_schemas", &[ENABLE]), REFUSED);
    site.create("orders", &[COMPACT]);
    assert_eq!(site.set_topic("orders", &[ENABLE]), REFUSED);
    assert_eq!(site.set_topic("orders", &[ENABLE, ("cleanup.policy", "delete")]), Ok(()));
}

#[test]
fn compaction_waits_until_the_remote_logs_are_removed() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    let previous = site.log(orders).unwrap().version;
    let remove = site.change(orders, RemoteAction::Remove { previous, version: site.new_id() });
    site.ignore(&remove);
    assert_eq!(site.set_topic("orders", &[COMPACT]), REFUSED);
    assert_eq!(site.set_topic("orders", &DISABLE[..1]), REFUSED);
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));

    let default = [("log.cleanup.policy", "compact")];
    assert_eq!(site.set_topic("orders", &[COMPACT]), REFUSED);
    assert_eq!(site.set(ConfigTarget::Cluster, &default), REFUSED);
    assert_eq!(site.set(ConfigTarget::Node(NodeId(1)), &default), REFUSED);

    let late = site.upload(orders, 60);
    site.apply(&remove);
    site.ignore(&late);
    assert_eq!(site.set(ConfigTarget::Node(NodeId(1)), &default), Ok(()));
    assert_eq!(site.set_topic("orders", &[ENABLE]), REFUSED);

    assert_eq!(site.set_topic("orders", &[ENABLE, ("cleanup.policy", "delete")]), Ok(()));
    assert_eq!(site.set(ConfigTarget::Cluster, &default), Ok(()));
    site.ignore(&late);
    site.apply(&site.upload(orders, 10));
}

#[test]
fn tiering_stays_off_until_the_remote_logs_are_removed() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
    assert_eq!(site.set_topic("orders", &[ENABLE]), REFUSED);

    let previous = site.log(orders).unwrap().version;
    site.apply(&site.change(orders, RemoteAction::Remove { previous, version: site.new_id() }));
    assert_eq!(site.set_topic("orders", &[ENABLE]), Ok(()));
}

#[test]
fn a_deleted_topic_keeps_its_objects_until_it_is_purged() {
    let mut site = Site::new();
    let original = site.create_uploaded("orders");
    let log = site.log(original);
    let late = site.upload(original, 60);
    site.delete(original);
    site.ignore(&late);

    // The restore replaces a topic that has taken the name, and each keeps its own records.
    let accidental = site.create_uploaded("orders");
    let replaced = Some(accidental);
    site.apply(&Command::RestoreTopic {
        topic: original,
        name: None,
        replaced,
        accepted_losses: vec![],
        may_promote: false,
        condition: None,
    });
    site.ignore(&late);
    assert_eq!((site.log(original), site.log(accidental).is_some(), site.purged()), (log, true, vec![]));

    site.ignore(&Command::Remote(RemoteCommand::ForgetRemoteTopics { topics: vec![accidental] }));
    site.apply(&Command::PurgeTopics { topics: vec![accidental] });
    assert_eq!((site.log(original), site.log(accidental), site.purged()), (log, None, vec![accidental]));
    site.apply(&Command::Remote(RemoteCommand::ForgetRemoteTopics { topics: vec![accidental, accidental, original] }));

    // A topic that was never tiered costs no request to the store. One without a commit may still have objects.
    site.world.defaults.delete_grace_ms = 0;
    let plain = site.create("plain", &[]);
    let idle = site.create("idle", &[ENABLE]);
    site.delete(plain);
    site.delete(idle);
    assert_eq!(site.purged(), [idle]);
}

#[test]
fn a_recovery_doubts_every_remote_log_and_deletes_nothing() {
    let mut site = Site::new();
    let plain = site.create("plain", &[]);
    let orders = site.create_uploaded("orders");
    let deleted = site.create_uploaded("deleted");
    site.delete(deleted);
    let log = site.log(orders).unwrap();
    let store = RemoteStore { ownership: Ownership::Foreign, is_claim_verified: true, ..site.store() };
    let leader_epoch = site.world.image.topics().get(orders).unwrap().partition(FIRST).unwrap().state.leader_epoch;

    site.world.recover(&[]);
    let image = site.world.image.clone();
    let logs: Vec<RemoteLog> = image.remote().logs_of(orders).map(|(_, log)| log).collect();
    assert_eq!(logs, [log.recovered(leader_epoch), RemoteLog::UNKNOWN]);
    assert_eq!((site.log(plain), image.is_tiered(plain)), (Some(RemoteLog::UNKNOWN), false));
    assert_eq!((site.log(deleted), site.purged(), site.store()), (None, vec![], store));
    assert_eq!(snapshot::rebuild(image.applied(), image.hash(), snapshot::records(&image)).ok().as_ref(), Some(&image));

    // The lost metadata may have added the same partition.
    site.start(1);
    site.start(2);
    let topics = vec![NewPartitions { name: "orders".to_owned(), count: 3, assignments: None }];
    site.apply(&Command::CreatePartitions(CreatePartitions { topics }));
    assert_eq!(site.world.image.remote().log(orders, PartitionIndex(2)), Some(RemoteLog::UNKNOWN));
}

#[test]
fn a_recovery_doubts_that_tiering_has_stayed_off() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
    let previous = site.log(orders).unwrap().version;
    let version = site.new_id();
    site.apply(&site.change(orders, RemoteAction::Remove { previous, version }));

    site.world.recover(&[]);
    assert_eq!(site.log(orders), Some(RemoteLog { version: Some(version), ..RemoteLog::UNKNOWN }));
}

#[test]
fn a_recovery_doubts_that_the_cluster_had_no_store_once_a_broker_has_one() {
    let mut site = Site { world: World::with_nodes(2) };
    let plain = site.create("plain", &[]);
    site.world.recover(&[]);
    site.start_with(1, |registration| registration.has_remote_store = false);
    assert_eq!(site.log(plain), None);
    site.start(2);
    assert_eq!(site.log(plain), Some(RemoteLog::UNKNOWN));
}

#[test]
fn remote_records_that_a_leader_has_found_switch_tiering_on_and_do_not_expire() {
    let mut site = Site::new();
    let topic = site.create("orders", &[("retention.ms", "5")]);

    // The leader of a partition that only lost metadata has added looks for its remote records.
    let index = PartitionIndex(2);
    let partitions = BTreeMap::from([(index, LogEnd { epoch: LeaderEpoch(0), offset: Offset(60) })]);
    let stray = StrayTopic { name: "orders".to_owned(), partitions, ..StrayTopic::default() };
    let strays = Arc::new(BTreeMap::from([(topic, stray)]));
    let node = NodeId(1);
    site.world.run_ok(Command::ReportStrays { node, epoch: site.world.epoch(node), strays });
    let adoption =
        AdoptStrays { topic, name: None, configs: Vec::new(), allow_deleted_records: false, partitions: Some(3) };
    site.world.run_ok(Command::AdoptStrays(adoption));

    let leader_epoch = site.world.image.topics().get(topic).unwrap().partition(index).unwrap().state.leader_epoch;
    let segments = Some(segments(50));
    let action = RemoteAction::Commit { previous: None, version: site.new_id(), start: Offset(0), segments };
    let changes = vec![RemoteLogChange { topic, index, leader_epoch, action }];
    site.apply(&Command::Remote(RemoteCommand::ChangeRemoteLogs { node, changes }));
    let configs = site.world.image.configs();
    assert!(configs.is_tiering_enabled(topic));
    assert_eq!(configs.value(&ConfigScope::Topic(topic), "retention.ms"), Some("-1"));
}

#[test]
fn added_partitions_have_no_remote_log() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    let topics = vec![NewPartitions { name: "orders".to_owned(), count: 3, assignments: None }];
    site.apply(&Command::CreatePartitions(CreatePartitions { topics }));
    assert_eq!(site.world.image.remote().logs_of(orders).count(), 1);
}

#[test]
fn an_adopted_stray_looks_for_its_objects_and_a_purged_one_loses_them() {
    let mut site = Site::new();
    let adopted = TopicId(text_id("adopted"));
    let adopt = |settings: &[(&str, &str)]| {
        let configs = to_owned(settings);
        Command::AdoptStrays(AdoptStrays {
            topic: adopted,
            name: None,
            configs,
            allow_deleted_records: false,
            partitions: Some(1),
        })
    };
    site.apply(&Command::Remote(RemoteCommand::TakeRemoteStore {
        node: NodeId(1),
        number: 100,
        token: 9,
        has_takeover: false,
        adopts_uploads: true,
    }));
    assert_eq!(site.store().accepted_before, 100);
    site.report_stray(adopted);
    assert_eq!(site.run(&adopt(&[ENABLE, COMPACT])).map(drop), REFUSED);
    assert_eq!(site.run(&adopt(&[ENABLE])), Ok(true));
    assert_eq!(site.log(adopted), Some(RemoteLog::UNKNOWN));
    assert_eq!(site.store().accepted_before, 0, "the operator has not accepted what this search finds");
    site.apply(&site.change(adopted, CONFIRM));
    assert_eq!(site.log(adopted), None);

    let purged = TopicId(text_id("purged"));
    site.report_stray(purged);
    site.apply(&Command::PurgeStrays { topic: purged });
    assert_eq!(site.purged(), [purged]);
}

#[test]
fn a_stray_that_may_have_remote_records_is_not_adopted_without_a_decision_about_them() {
    let topic = TopicId(text_id("adopted"));
    for (name, settings, expected) in [
        ("orders", vec![], Err(RejectionCode::PolicyViolation)),
        ("orders", vec![ENABLE], Ok(Some(RemoteLog::UNKNOWN))),
        ("orders", vec![DISABLE[0]], Ok(Some(RemoteLog::removed(None)))),
        ("orders", vec![COMPACT], Ok(Some(RemoteLog::removed(None)))),
        ("__consumer_offsets", vec![], Ok(None)),
    ] {
        let mut site = Site::new();
        site.report_stray_with_starts(topic, BTreeMap::from([(FIRST, Offset(50))]));
        let configs = to_owned(&settings);
        let adoption = AdoptStrays {
            topic,
            name: Some(name.to_owned()),
            configs,
            allow_deleted_records: true,
            partitions: Some(1),
        };
        let result = site.run(&Command::AdoptStrays(adoption));
        assert_eq!(result.map(|_| site.log(topic)), expected, "{name} with {settings:?}");
    }
}

#[test]
fn a_topic_from_a_backup_continues_above_its_remote_epochs() {
    let mut site = Site::new();
    let id = TopicId(text_id("orders"));
    let version = Some(site.new_id());
    let log = RemoteLog { start: Offset(2), version, segments: Some(segments(50)), ..Default::default() };
    site.apply(&restore_from_backup("orders", id, log.recovered(LeaderEpoch(0))));
    assert_eq!((site.log(id), site.state(id).leader_epoch, site.state(id).isr.len()), (Some(log), LeaderEpoch(5), 2));

    // A late duplicate does not undo an upload.
    site.apply(&site.upload(id, 60));
    site.ignore(&restore_from_backup("orders", id, log));

    let other = TopicId(text_id("other"));
    let stray = TopicId(text_id("stray"));
    site.report_stray(stray);
    let future = Some(UploadId { index: MetadataIndex(1 << 40), nonce: 0 });
    let exhausted = Some(RemoteSegments { last_epoch: LeaderEpoch(i32::MAX), ..segments(50) });
    let cases = [
        ("renamed", id, log, RejectionCode::TopicAlreadyExists),
        ("orders", other, log, RejectionCode::TopicAlreadyExists),
        ("other", stray, log, RejectionCode::TopicAlreadyExists),
        ("other", TopicId::default(), log, RejectionCode::InvalidRequest),
        ("other", other, RemoteLog { version: future, ..log }, RejectionCode::InvalidRequest),
        ("other", other, RemoteLog { version: None, ..log }, RejectionCode::InvalidRequest),
        ("other", other, RemoteLog { start: Offset(-1), ..log }, RejectionCode::InvalidRequest),
        ("other", other, RemoteLog { segments: exhausted, ..log }, RejectionCode::PolicyViolation),
    ];
    for (name, id, log, code) in cases {
        assert_eq!(site.run(&restore_from_backup(name, id, log)), Err(code), "{name} with {log:?}");
    }

    // The keeper would delete the objects of a topic with this id.
    site.delete(id);
    assert_eq!(site.run(&restore_from_backup("orders", id, log)), Err(RejectionCode::TopicAlreadyExists));
    site.apply(&Command::PurgeTopics { topics: vec![id] });
    site.apply(&Command::Remote(RemoteCommand::ForgetRemoteTopics { topics: vec![id] }));
    assert_eq!(site.run(&restore_from_backup("orders", id, log)), Err(RejectionCode::TopicAlreadyExists));
}

#[test]
fn a_restore_can_order_the_registry_to_skip_ids() {
    let mut site = Site::new();
    site.apply(&Command::Remote(RemoteCommand::SkipSchemaIds { token: 7 }));
    assert_eq!(site.world.image.cluster().schema_id_skip, Some(7));
}

#[test]
fn full_metadata_stops_restores_but_no_uploads() {
    let mut site = Site::new();
    let orders = site.create("orders", &[ENABLE]);
    let size = site.world.image.size();
    site.world.defaults.max_metadata_bytes = 1;
    site.world.defaults.max_tenant_partitions = 0;
    site.apply(&site.upload(orders, 50));
    assert_eq!(site.world.image.size(), size);

    let restore = restore_from_backup("other", TopicId(text_id("other")), RemoteLog::default());
    assert_eq!(site.run(&restore), Err(RejectionCode::PolicyViolation));
}
