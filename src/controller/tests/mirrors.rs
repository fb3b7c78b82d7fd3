//! Tests of the commands of mirrors. `World` passes every record through its codec, and every image through a snapshot.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use super::security::{acl, credential};
use super::world::{World, registration, text_id};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, MirrorId, NodeId, Offset, PartitionIndex, TopicId};
use crate::controller::codec::{decode_command, decode_reply, encode_command, encode_reply};
use crate::controller::mirror_sync::{MAX_ACL_CHANGES, find_acl_changes};
use crate::controller::mirrors::{MAX_MIRRORS, MAX_SPEC_BYTES};
use crate::controller::{
    AlterConfigs, Command, ConfigOperation, ConfigTarget, CreateAcls, CreatePartitions, CreateTopics, DeleteAcls,
    DeleteTopics, NewPartitions, NewTopic, ProgressReport, RejectionCode, Reply, SetSecurityStage, SourceTopic,
    TopicNameOrId,
};
use crate::metadata::acls::{Acl, AclFilter};
use crate::metadata::configs::ConfigScope;
use crate::metadata::mirrors::{
    ClientProperties, MirrorPhase, MirrorProgress, MirrorSpec, MirrorStop, NameFilter, PartitionWriter, StopReason,
};
use crate::metadata::nodes::Registration;
use crate::metadata::security::SecurityStage;
use crate::metadata::users::ScramMechanism;
use crate::metadata::{Delta, MetadataRecord, snapshot};

const PASSWORD: &str = "correct-horse";

/// A cluster with one mirror, which copies the topic `orders` with its two partitions.
pub(super) struct Site {
    pub world: World,
    pub mirror: MirrorId,
    pub orders: TopicId,
}

impl Site {
    pub fn new() -> Self {
        let mut world = World::with_nodes(2);
        world.defaults.delete_grace_ms = i64::MAX;
        world.run_ok(create("old", spec()));
        let mirror = world.image.mirrors().named("old").unwrap().id;
        let mut site = Self { world, mirror, orders: TopicId::default() };
        assert_eq!(site.sync(vec![source("orders", 2)], None), []);
        site.orders = site.id("orders");
        site
    }

    /// Runs a command as if a broker had sent it. Checks that both kinds of delta report a change of writers.
    pub fn run(&mut self, command: &Command) -> Result<Reply, RejectionCode> {
        assert_eq!(decode_command(encode_command(command)).as_ref(), Ok(command));
        let before = self.world.image.clone();
        let (records, reply) = self.world.run(command);
        let after = &self.world.image;
        for topic in after.topics().iter() {
            let [old, new] = [before.mirrors(), after.mirrors()];
            if topic.partitions().any(|(index, _)| old.writer(topic.id, index) != new.writer(topic.id, index)) {
                for delta in [Delta::of(&records), Delta::between(&before, after)] {
                    assert!(delta.configs.contains(&ConfigScope::Topic(topic.id)), "{command:?} gave {delta:?}");
                }
            }
        }
        let reply = reply.map_err(|rejection| rejection.code)?;
        assert_eq!(decode_reply(Some(encode_reply(&reply))), Ok(Ok(reply.clone())));
        Ok(reply)
    }

    /// Runs a command twice, and checks that the repetition succeeds without a change.
    pub fn repeat(&mut self, command: &Command) {
        assert_eq!(self.run(command), Ok(Reply::Done));
        assert_eq!(self.world.run(command), (Vec::new(), Ok(Reply::Done)));
    }

    pub fn sync(&mut self, topics: Vec<SourceTopic>, acls: Option<Vec<Acl>>) -> Vec<(String, RejectionCode)> {
        let acls = acls.map(|acls| find_acl_changes(&self.world.image, self.mirror, &acls.into_iter().collect()));
        let acls = acls.unwrap_or_default();
        match self.run(&Command::SyncMirror { mirror: self.mirror, topics, acls }) {
            Ok(Reply::MirrorSynced(failures)) => failures.into_iter().map(|(name, it)| (name, it.code)).collect(),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    /// Clears the mirror's mark, as its coordinator does after a checkpoint. Fails if there is none.
    pub fn catch_up(&mut self) {
        let index = self.world.image.mirrors().local_loss(self.mirror).unwrap().index;
        self.repeat(&Command::ClearMirrorLoss { mirror: self.mirror, index });
    }

    /// Returns the command with which the current leader of a partition of `orders` reports `progress`.
    fn report_command(&self, index: i32, phase: MirrorPhase, progress: MirrorProgress) -> Command {
        let index = PartitionIndex(index);
        let state = self.world.image.topics().get(self.orders).unwrap().partition(index).unwrap().state;
        let report = ProgressReport { topic: self.orders, index, leader_epoch: state.leader_epoch, phase, progress };
        Command::ReportMirrorProgress { node: state.leader.unwrap(), partitions: vec![report] }
    }

    pub fn report(&mut self, index: i32, phase: MirrorPhase, progress: MirrorProgress) {
        self.repeat(&self.report_command(index, phase, progress));
    }

    fn revision(&self) -> u64 {
        self.world.image.mirrors().get(self.mirror).unwrap().revision
    }

    /// Returns the command for a planned promotion that has just been checked.
    pub fn promote(&self, topics: &[TopicId], is_whole: bool) -> Command {
        let checked_revision = Some(self.revision());
        let topics = topics.to_vec();
        Command::PromoteMirror { mirror: self.mirror, topics, is_whole, checked_revision, accepts_loss: false }
    }

    pub fn force(&self, topics: &[TopicId], is_whole: bool) -> Command {
        let topics = topics.to_vec();
        Command::PromoteMirror { mirror: self.mirror, topics, is_whole, checked_revision: None, accepts_loss: false }
    }

    /// Returns the command for a forced promotion with `--accept-loss`.
    pub fn accept(&self, topics: &[TopicId], is_whole: bool) -> Command {
        let topics = topics.to_vec();
        Command::PromoteMirror { mirror: self.mirror, topics, is_whole, checked_revision: None, accepts_loss: true }
    }

    pub fn alter(&self, spec: MirrorSpec) -> Command {
        Command::AlterMirror { mirror: self.mirror, spec, revision: self.revision() }
    }

    pub fn create_local(&mut self, name: &str) -> TopicId {
        let topic = NewTopic { name: name.to_owned(), partitions: 2, replication_factor: 1, ..NewTopic::default() };
        self.world.run_ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
        self.id(name)
    }

    pub fn delete(&mut self, topic: TopicId) {
        self.world.run_ok(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(topic)] }));
    }

    pub fn id(&self, name: &str) -> TopicId {
        self.world.image.topics().named(name).unwrap().id
    }

    fn has_topic(&self, name: &str) -> bool {
        self.world.image.topics().named(name).is_some()
    }

    fn setting(&self, key: &str) -> Option<&str> {
        self.world.image.configs().value(&ConfigScope::Topic(self.orders), key)
    }

    pub fn phase(&self, topic: TopicId) -> MirrorPhase {
        self.world.image.mirrors().topic(topic).unwrap().phase
    }

    fn progress(&self, index: i32) -> MirrorProgress {
        self.world.image.mirrors().topic(self.orders).unwrap().progress(PartitionIndex(index))
    }

    fn writers(&self, topic: TopicId) -> [PartitionWriter; 2] {
        [0, 1].map(|index| self.world.image.mirrors().writer(topic, PartitionIndex(index)))
    }

    fn has_acl(&self, acl: &Acl) -> bool {
        self.world.image.acls().contains(acl)
    }
}

pub(super) fn spec() -> MirrorSpec {
    let filter =
        |include: &str, exclude: &str| NameFilter { include: vec![include.into()], exclude: vec![exclude.into()] };
    MirrorSpec {
        bootstrap: vec!["kafka:9092".to_owned()],
        client: ClientProperties(Some(BTreeMap::from([("sasl.password".to_owned(), PASSWORD.to_owned())]))),
        topics: filter(".*", "tmp.*"),
        groups: filter("app.*", "app-test"),
        copies_acls: true,
        max_bytes_per_second: NonZeroU64::new(1000),
    }
}

pub(super) fn create(name: &str, spec: MirrorSpec) -> Command {
    Command::CreateMirror { name: name.to_owned(), source_cluster: "source".to_owned(), spec, is_paused: false }
}

pub(super) fn source(name: &str, partition_count: u32) -> SourceTopic {
    let topic = SourceTopic { name: name.to_owned(), id: TopicId(text_id(name)), partition_count, configs: [].into() };
    with_settings(topic, &[("retention.ms", "5"), ("min.insync.replicas", "3")])
}

fn with_settings(topic: SourceTopic, settings: &[(&str, &str)]) -> SourceTopic {
    let configs = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    SourceTopic { configs, ..topic }
}

pub(super) fn restore(topic: TopicId, name: Option<&str>, replaced: Option<TopicId>) -> Command {
    let name = name.map(str::to_owned);
    Command::RestoreTopic { topic, name, replaced, accepted_losses: Vec::new(), may_promote: true, condition: None }
}

pub(super) fn ended_at(end: i64, is_promoted: bool) -> MirrorProgress {
    MirrorProgress { final_end: Some(Offset(end)), is_promoted, ..MirrorProgress::default() }
}

fn topic_acl(effect: &str, name: &str) -> Acl {
    acl(&format!("{effect},User:ada,*,READ,TOPIC,LITERAL,{name}"))
}

#[test]
fn a_mirror_needs_a_free_name_and_a_bounded_specification() {
    let mut site = Site::new();
    site.repeat(&create("old", spec()));
    let other = MirrorSpec { copies_acls: false, ..spec() };
    assert_eq!(site.run(&create("old", other)), Err(RejectionCode::DuplicateResource));

    let huge = ClientProperties(Some([("key".to_owned(), "x".repeat(MAX_SPEC_BYTES))].into()));
    let invalid = [
        create("-x", spec()),
        create("a b", spec()),
        create("new", MirrorSpec { bootstrap: Vec::new(), ..spec() }),
        create("new", MirrorSpec { bootstrap: vec!["ada:secret@kafka:9092".to_owned()], ..spec() }),
        create("new", MirrorSpec { client: huge, ..spec() }),
        create("new", MirrorSpec { client: ClientProperties(None), ..spec() }),
    ];
    for command in invalid {
        assert_eq!(site.run(&command), Err(RejectionCode::InvalidRequest), "{command:?}");
    }

    (1..MAX_MIRRORS).for_each(|number| site.repeat(&create(&format!("m{number}"), spec())));
    assert_eq!(site.run(&create("new", spec())), Err(RejectionCode::PolicyViolation));
}

#[test]
fn topics_follow_the_source_and_one_failure_does_not_stop_the_others() {
    let mut site = Site::new();
    assert_eq!(site.writers(site.orders), [PartitionWriter::Mirror; 2]);
    assert_eq!([site.setting("retention.ms"), site.setting("min.insync.replicas")], [Some("5"), None]);

    let local = site.create_local("local");
    let topics = vec![
        source("local", 1),
        source("huge", u32::MAX),
        source("__consumer_offsets", 1),
        with_settings(source("unsafe", 1), &[("retention.ms", "never")]),
        with_settings(source("partial", 1), &[("segment.ms", "1")]),
        with_settings(source("orders", 3), &[("cleanup.policy", "compact")]),
    ];
    let expected = [
        ("local", RejectionCode::TopicAlreadyExists),
        ("huge", RejectionCode::PolicyViolation),
        ("unsafe", RejectionCode::InvalidConfig),
        ("partial", RejectionCode::InvalidConfig),
    ];
    assert_eq!(site.sync(topics, None), expected.map(|(name, code)| (name.to_owned(), code)));
    let names = ["huge", "__consumer_offsets", "unsafe", "partial"];
    assert_eq!(names.map(|name| site.has_topic(name)), [false, false, false, true]);
    assert_eq!(site.writers(local), [PartitionWriter::Clients; 2]);
    assert_eq!([site.setting("retention.ms"), site.setting("cleanup.policy")], [None, Some("compact")]);
    assert_eq!(site.world.image.topics().get(site.orders).unwrap().partition_count(), 3);

    site.repeat(&Command::PauseMirror { mirror: site.mirror });
    site.sync(vec![source("later", 1)], None);
    assert!(!site.has_topic("later"), "a paused mirror should create nothing");
}

#[test]
fn full_metadata_refuses_a_topic_but_not_a_setting_or_a_deny() {
    let mut site = Site::new();
    site.world.defaults.max_metadata_bytes = site.world.image.size();
    let acls = [topic_acl("DENY", "a"), topic_acl("ALLOW", "b")];
    let topics = vec![source("new", 1), with_settings(source("orders", 2), &[("retention.ms", "5000000")])];
    assert_eq!(site.sync(topics, Some(acls.to_vec())).len(), 2);
    assert!(!site.has_topic("new"), "the topic should have been discarded");
    assert_eq!(acls.each_ref().map(|acl| site.has_acl(acl)), [true, false]);
    assert_eq!(site.setting("retention.ms"), Some("5000000"));
}

#[test]
fn a_recreated_source_stops_the_copy_until_it_is_deleted() {
    let mut site = Site::new();
    let recreated = SourceTopic { id: TopicId(text_id("again")), ..source("orders", 5) };
    site.sync(vec![recreated.clone()], None);
    assert_eq!(site.progress(1).stop.map(|stop| stop.reason), Some(StopReason::TopicRecreated));
    assert_eq!(site.world.image.topics().get(site.orders).unwrap().partition_count(), 2);
    site.repeat(&Command::ResumeMirror { mirror: site.mirror });
    assert_eq!(site.progress(1), MirrorProgress::default());

    site.delete(site.orders);
    site.sync(vec![recreated.clone()], None);
    assert_eq!(site.world.image.mirrors().topic(site.id("orders")).unwrap().source_id, recreated.id);
}

#[test]
fn acls_follow_the_source_and_local_ones_stay() {
    let mut site = Site::new();
    let acls = ["local", "kept", "revoked"].map(|name| topic_acl("ALLOW", name));
    site.world.run_ok(Command::CreateAcls(CreateAcls { acls: acls[..1].to_vec() }));
    site.sync(Vec::new(), Some(acls[1..].to_vec()));
    site.sync(Vec::new(), None);
    assert_eq!(acls.each_ref().map(|acl| site.has_acl(acl)), [true; 3]);
    site.sync(Vec::new(), Some(acls[1..2].to_vec()));
    assert_eq!(acls.each_ref().map(|acl| site.has_acl(acl)), [true, true, false]);
}

#[test]
fn a_copied_acl_cannot_be_deleted_here_while_the_mirror_follows_it() {
    let mut site = Site::new();
    let deny = topic_acl("DENY", "a");
    let delete = Command::DeleteAcls(DeleteAcls { filters: vec![AclFilter::default()] });
    site.sync(Vec::new(), Some(vec![deny.clone()]));
    let (records, reply) = site.world.run(&delete);
    assert!(records.is_empty() && format!("{reply:?}").contains("--no-acls"), "{reply:?}");

    site.repeat(&site.alter(MirrorSpec { copies_acls: false, ..spec() }));
    site.world.run_ok(delete);
    assert!(!site.has_acl(&deny), "the ACL should have been deleted");
    site.repeat(&site.alter(spec()));
    site.sync(Vec::new(), Some(vec![deny.clone()]));
    assert!(site.has_acl(&deny), "the ACL should have been copied again");
}

#[test]
fn a_mirror_that_anyone_could_have_created_grants_nothing_once_the_cluster_is_secured() {
    let mut site = Site::new();
    let admin_credentials = vec![(ScramMechanism::Sha256, credential(ScramMechanism::Sha256, "secret", 4096))];
    let secure = |stage: SecurityStage| {
        Command::SetSecurityStage(SetSecurityStage { stage, admin_credentials: admin_credentials.clone() })
    };
    let grant = topic_acl("ALLOW", "a");
    let revision = site.revision();
    site.world.run_ok(secure(SecurityStage::Audit));
    assert!(site.revision() > revision, "the pause should void every earlier check");
    site.sync(Vec::new(), Some(vec![grant.clone()]));
    assert!(!site.has_acl(&grant), "the mirror should wait for a super user");

    site.repeat(&Command::ResumeMirror { mirror: site.mirror });
    site.world.run_ok(secure(SecurityStage::Locked));
    site.sync(Vec::new(), Some(vec![grant.clone()]));
    assert!(site.has_acl(&grant), "a later stage should not pause the mirror");
}

#[test]
fn an_allow_waits_for_every_deny() {
    let mut site = Site::new();
    let allow = topic_acl("ALLOW", "a");
    let invalid = Acl { principal: "ada".into(), ..topic_acl("DENY", "a") };
    assert_eq!(site.sync(Vec::new(), Some(vec![allow.clone(), invalid])).len(), 1);
    assert!(!site.has_acl(&allow), "the ALLOW should wait for the invalid DENY");

    let mut acls: Vec<Acl> = (0..=MAX_ACL_CHANGES).map(|number| topic_acl("DENY", &format!("z{number}"))).collect();
    acls.push(allow.clone());
    site.sync(Vec::new(), Some(acls.clone()));
    assert!(!site.has_acl(&allow), "the ALLOW should wait for the last DENY");
    site.sync(Vec::new(), Some(acls.clone()));
    assert_eq!(site.world.image.acls().len(), acls.len());
}

#[test]
fn only_the_current_leader_moves_the_progress_and_only_forwards() {
    let mut site = Site::new();
    let at = |number: i32| MirrorProgress {
        source_epoch: Some(LeaderEpoch(number)),
        skipped_to: Offset(number.into()),
        complete_at: Some(WallMillis(number.into())),
        ..MirrorProgress::default()
    };
    let before = site.world.image.clone();
    site.report(0, MirrorPhase::Copying, at(7));
    assert_eq!(Delta::between(&before, &site.world.image), Delta::default());
    site.report(0, MirrorPhase::Copying, at(3));
    site.report(0, MirrorPhase::Copying, ended_at(9, true));
    site.report(0, MirrorPhase::Promoting, at(8));

    let Command::ReportMirrorProgress { node, partitions } = site.report_command(0, MirrorPhase::Copying, at(8)) else {
        unreachable!("the command is a report");
    };
    let stale = ProgressReport { leader_epoch: LeaderEpoch(-1), ..partitions[0].clone() };
    site.repeat(&Command::ReportMirrorProgress { node, partitions: vec![stale] });
    site.repeat(&Command::ReportMirrorProgress { node: NodeId(9), partitions });
    assert_eq!(site.progress(0), at(7));

    for reason in StopReason::ALL {
        let stop = Some(MirrorStop { reason, offset: Offset(4) });
        site.report(0, MirrorPhase::Copying, MirrorProgress { stop, ..at(7) });
        site.report(0, MirrorPhase::Copying, at(7));
        assert_eq!(site.progress(0).stop, stop);
        site.repeat(&Command::ResumeMirror { mirror: site.mirror });
    }
}

#[test]
fn a_skip_is_a_loss_only_after_the_copy_has_begun() {
    let mut site = Site::new();
    let skip = |offset| MirrorProgress { skipped_to: Offset(offset), ..MirrorProgress::default() };
    site.report(0, MirrorPhase::Copying, skip(10));
    site.report(0, MirrorPhase::Copying, MirrorProgress { complete_at: Some(WallMillis(1)), ..skip(10) });
    assert_eq!(site.progress(0).lost_at, None);
    site.report(0, MirrorPhase::Copying, skip(20));
    site.report(0, MirrorPhase::Copying, skip(10));
    assert!(site.progress(0).lost_at.is_some(), "the loss should be recorded");
}

#[test]
fn each_partition_is_promoted_once_its_leader_has_finished() {
    let mut site = Site::new();
    let orders = site.orders;
    site.repeat(&site.promote(&[orders], false));
    assert_eq!(site.writers(orders), [PartitionWriter::Promotion; 2]);

    site.report(0, MirrorPhase::Promoting, ended_at(10, false));
    site.report(0, MirrorPhase::Promoting, ended_at(12, true));
    site.report(0, MirrorPhase::Promoting, ended_at(10, false));
    assert_eq!(site.progress(0), ended_at(10, true));
    assert_eq!(site.writers(orders), [PartitionWriter::Clients, PartitionWriter::Promotion]);
    let delete = Command::DeleteMirror { mirror: site.mirror, delete_topics: true };
    assert_eq!(site.run(&delete), Err(RejectionCode::PolicyViolation));

    site.report(1, MirrorPhase::Promoting, ended_at(0, true));
    assert_eq!(site.phase(orders), MirrorPhase::Promoted);
    site.delete(orders);
    site.world.run_ok(Command::PurgeTopics { topics: vec![orders] });
    site.sync(vec![source("orders", 2)], None);
    assert!(!site.has_topic("orders"), "a promoted name should never be copied again");
    site.repeat(&delete);
    assert!(site.world.image.mirrors().is_empty(), "nothing should be left");
}

#[test]
fn a_whole_promotion_must_list_every_topic() {
    let mut site = Site::new();
    site.sync(vec![source("bills", 2)], None);
    site.catch_up();
    let local = site.create_local("local");
    let all = [site.orders, site.id("bills")];
    assert_eq!(site.run(&site.promote(&all[..1], true)), Err(RejectionCode::PolicyViolation));
    assert_eq!(site.run(&site.promote(&[local], false)), Err(RejectionCode::InvalidRequest));
    site.repeat(&site.promote(&all, true));
    assert_eq!(all.map(|topic| site.phase(topic)), [MirrorPhase::Promoting; 2]);
    site.sync(vec![source("later", 1)], None);
    assert!(!site.has_topic("later"), "a promoted mirror should create nothing");
}

#[test]
fn a_planned_promotion_commits_only_if_the_mirror_is_unchanged_since_its_check() {
    type Change = fn(&mut Site);
    let pause: Change = |site| site.repeat(&Command::PauseMirror { mirror: site.mirror });
    let resume: Change = |site| site.repeat(&Command::ResumeMirror { mirror: site.mirror });
    let alter: Change = |site| site.repeat(&site.alter(MirrorSpec { copies_acls: false, ..spec() }));
    let stop: Change = |site| {
        let stop = Some(MirrorStop { reason: StopReason::Diverged, offset: Offset(4) });
        site.report(1, MirrorPhase::Copying, MirrorProgress { stop, ..MirrorProgress::default() });
    };
    let rows = [vec![pause], vec![pause, resume], vec![alter], vec![stop], vec![stop, resume]];
    for (row, changes) in rows.iter().enumerate() {
        for is_whole in [false, true] {
            let mut site = Site::new();
            let checked = site.promote(&[site.orders], is_whole);
            for change in changes {
                change(&mut site);
            }
            assert_eq!(site.run(&checked), Err(RejectionCode::PolicyViolation), "row {row}");
            site.repeat(&site.force(&[site.orders], is_whole));
            assert_eq!(site.phase(site.orders), MirrorPhase::Promoting, "row {row}");
        }
    }
}

#[test]
fn a_pause_that_comes_too_late_to_prevent_a_promotion_fails() {
    let mut site = Site::new();
    site.repeat(&site.promote(&[site.orders], true));
    assert_eq!(site.run(&Command::PauseMirror { mirror: site.mirror }), Err(RejectionCode::PolicyViolation));
}

#[test]
fn a_slow_change_does_not_undo_another_one() {
    let mut site = Site::new();
    let slow = site.alter(MirrorSpec { max_bytes_per_second: None, ..spec() });
    site.repeat(&site.alter(MirrorSpec { copies_acls: false, ..spec() }));
    assert_eq!(site.run(&slow), Err(RejectionCode::PolicyViolation));
}

#[test]
fn a_grant_that_the_new_primary_revokes_during_a_reversal_is_revoked_here() {
    let mut site = Site::new();
    let mirror = site.mirror;
    let acls = ["kept", "revoked"].map(|name| topic_acl("ALLOW", name));
    site.world.run_ok(Command::CreateAcls(CreateAcls { acls: acls.to_vec() }));
    site.repeat(&Command::PauseMirror { mirror });
    site.repeat(&Command::DemoteTopics { mirror, topics: Vec::new() });
    site.repeat(&Command::ResumeMirror { mirror });
    site.sync(Vec::new(), Some(acls[..1].to_vec()));
    assert_eq!(acls.each_ref().map(|acl| site.has_acl(acl)), [true, false]);
}

#[test]
fn a_reversal_hands_over_every_grant_or_is_refused() {
    let mut site = Site::new();
    let mirror = site.mirror;
    let grant = |site: &mut Site, numbers: std::ops::Range<usize>| {
        let acls = numbers.map(|number| topic_acl("ALLOW", &format!("t{number}"))).collect();
        site.world.run_ok(Command::CreateAcls(CreateAcls { acls }));
    };
    site.orders = site.create_local("a");
    let demote = Command::DemoteTopics { mirror, topics: vec![(site.orders, TopicId(text_id("x")))] };
    site.repeat(&Command::PauseMirror { mirror });
    site.repeat(&demote);

    grant(&mut site, 0..1);
    (0..2).for_each(|index| site.report(index, MirrorPhase::Demoting, ended_at(0, false)));
    site.repeat(&Command::FollowSource { mirror, topics: vec![site.orders] });
    assert!(site.world.image.mirrors().has_seen(mirror, &topic_acl("ALLOW", "t0")), "a late grant was left out");

    grant(&mut site, 1..10_001);
    grant(&mut site, 10_001..10_002);
    assert_eq!(site.run(&demote), Err(RejectionCode::PolicyViolation));
}

#[test]
fn a_demoted_topic_follows_the_source_once_all_partitions_have_ended() {
    let mut site = Site::new();
    let mirror = site.mirror;
    let topics = ["a", "b"].map(|name| site.create_local(name));
    let demote = Command::DemoteTopics { mirror, topics: topics.map(|topic| (topic, TopicId(text_id("x")))).into() };
    assert_eq!(site.run(&demote), Err(RejectionCode::PolicyViolation));
    site.repeat(&Command::PauseMirror { mirror });
    site.repeat(&demote);
    assert_eq!(site.run(&Command::ResumeMirror { mirror }), Err(RejectionCode::PolicyViolation));
    assert_eq!(site.writers(topics[0]), [PartitionWriter::Demotion; 2]);

    site.orders = topics[0];
    let follow = Command::FollowSource { mirror, topics: vec![topics[0]] };
    site.report(0, MirrorPhase::Demoting, ended_at(4, false));
    assert_eq!(site.run(&follow), Err(RejectionCode::PolicyViolation));
    site.report(1, MirrorPhase::Demoting, ended_at(0, false));
    site.repeat(&follow);
    site.catch_up();
    site.repeat(&demote);
    assert_eq!(site.writers(topics[0]), [PartitionWriter::Mirror; 2]);
    assert_eq!(site.progress(0), MirrorProgress::default());

    // A cancelled demotion must not abort the transactions of this cluster's own producers.
    assert_eq!(site.run(&site.promote(&topics[1..], false)), Err(RejectionCode::PolicyViolation));
    site.repeat(&site.force(&topics[1..], false));
    assert_eq!(site.writers(topics[1]), [PartitionWriter::Clients; 2]);
}

#[test]
fn the_end_of_the_copied_batches_outlasts_its_mirror_and_a_cancelled_demotion() {
    let mut site = Site::new();
    let promoted_end = Some(LogEnd { epoch: LeaderEpoch(3), offset: Offset(6) });
    site.repeat(&site.promote(&[site.orders], true));
    for index in 0..2 {
        site.report(index, MirrorPhase::Promoting, MirrorProgress { promoted_end, ..ended_at(4, true) });
    }
    site.world.run_ok(Command::DeleteMirror { mirror: site.mirror, delete_topics: false });
    assert_eq!(site.progress(0).promoted_end, promoted_end);

    site.world.run_ok(create("back", spec()));
    let mirror = site.world.image.mirrors().named("back").unwrap().id;
    site.mirror = mirror;
    site.repeat(&Command::PauseMirror { mirror });
    site.repeat(&Command::DemoteTopics { mirror, topics: vec![(site.orders, TopicId(text_id("x")))] });
    site.report(0, MirrorPhase::Demoting, ended_at(9, false));
    site.repeat(&site.force(&[site.orders], false));
    assert_eq!(site.writers(site.orders), [PartitionWriter::Clients; 2]);
    assert_eq!(site.progress(0), MirrorProgress { promoted_end, ..MirrorProgress::default() });
}

#[test]
fn users_cannot_change_what_follows_the_source() {
    let mut site = Site::new();
    let is_accepted = |site: &mut Site, command: &Command| !site.world.run(command).0.is_empty();
    let set = |key: &str| {
        let operations = vec![(key.to_owned(), ConfigOperation::Set("1".to_owned()))];
        Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Topic("orders".to_owned()), operations))
    };
    let topics = vec![NewPartitions { name: "orders".to_owned(), count: 3, assignments: None }];
    let commands = [set("retention.ms"), Command::CreatePartitions(CreatePartitions { topics })];
    assert_eq!(commands.each_ref().map(|command| is_accepted(&mut site, command)), [false; 2]);
    assert!(is_accepted(&mut site, &set("min.insync.replicas")), "a local setting should be accepted");

    site.repeat(&site.promote(&[site.orders], false));
    assert_eq!(commands.each_ref().map(|command| is_accepted(&mut site, command)), [false; 2]);
    (0..2).for_each(|index| site.report(index, MirrorPhase::Promoting, ended_at(0, true)));
    assert_eq!(commands.each_ref().map(|command| is_accepted(&mut site, command)), [true; 2]);
}

#[test]
fn a_restored_topic_is_mirrored_only_under_the_name_of_its_source() {
    let mut site = Site::new();
    let first = site.orders;
    site.delete(first);
    site.sync(vec![source("orders", 2)], None);
    let second = site.id("orders");

    let local = site.create_local("local");
    site.delete(local);
    assert_eq!(site.run(&restore(local, Some("orders"), Some(second))), Err(RejectionCode::PolicyViolation));

    site.repeat(&restore(first, None, Some(second)));
    assert_eq!(site.writers(first), [PartitionWriter::Mirror; 2]);
    site.repeat(&restore(second, Some("saved"), None));
    assert_eq!(site.writers(second), [PartitionWriter::Promotion; 2]);
    assert_eq!(site.world.image.mirrors().topics_of(site.mirror).count(), 1);
}

#[test]
fn a_topic_that_was_deleted_with_its_mirror_is_promoted_when_it_is_restored() {
    let mut site = Site::new();
    let mirror = site.mirror;
    assert_eq!(site.run(&Command::DeleteMirror { mirror, delete_topics: false }), Err(RejectionCode::PolicyViolation));
    site.repeat(&Command::DeleteMirror { mirror, delete_topics: true });
    assert!(!site.has_topic("orders"), "the topic should have been deleted");
    site.repeat(&restore(site.orders, None, None));
    assert_eq!(site.writers(site.orders), [PartitionWriter::Promotion; 2]);
    assert!(!site.world.image.mirrors().is_empty(), "the leaders still have to finish the promotion");
}

#[test]
fn a_copied_registry_is_deleted_with_its_mirror_unless_another_topic_may_need_it() {
    let mut site = Site::new();
    let node = NodeId(1);
    site.world.run_ok(Command::ReportSchemaRegistry { node, epoch: site.world.epoch(node), is_enabled: true });
    let schemas = with_settings(source("_schemas", 1), &[("cleanup.policy", "compact")]);
    assert_eq!(site.sync(vec![schemas.clone()], None), []);
    let first_copy = site.id("_schemas");

    let delete = Command::DeleteMirror { mirror: site.mirror, delete_topics: true };
    let local = site.create_local("local");
    assert_eq!(site.run(&delete), Err(RejectionCode::PolicyViolation));
    site.delete(local);
    assert_eq!(site.run(&delete), Err(RejectionCode::PolicyViolation), "the topic can still be restored");
    site.world.run_ok(Command::PurgeTopics { topics: vec![local] });
    site.repeat(&delete);

    // The deleted copy keeps the registry from starting afresh, until the operator purges it.
    site.repeat(&create("old", spec()));
    site.mirror = site.world.image.mirrors().named("old").unwrap().id;
    assert_eq!(site.sync(vec![schemas.clone()], None), [("_schemas".to_owned(), RejectionCode::PolicyViolation)]);
    site.world.run_ok(Command::PurgeTopics { topics: vec![first_copy, site.orders] });
    assert_eq!(site.sync(vec![schemas], None), []);
    assert_ne!(site.id("_schemas"), first_copy);
}

#[test]
fn a_deleted_topic_never_comes_back_without_its_schemas() {
    let mut site = Site::new();
    let node = NodeId(1);
    site.world.run_ok(Command::ReportSchemaRegistry { node, epoch: site.world.epoch(node), is_enabled: true });
    assert_eq!(site.sync(vec![with_settings(source("_schemas", 1), &[("cleanup.policy", "compact")])], None), []);
    let schemas = site.id("_schemas");
    site.repeat(&Command::DeleteMirror { mirror: site.mirror, delete_topics: true });

    for command in [Command::PurgeTopics { topics: vec![schemas] }, restore(site.orders, Some("saved"), None)] {
        assert_eq!(site.run(&command), Err(RejectionCode::PolicyViolation), "{command:?}");
    }

    // A later topic cannot have used the schemas.
    let later = site.create_local("later");
    site.delete(later);
    site.repeat(&restore(later, None, None));

    site.repeat(&restore(schemas, None, None));
    site.repeat(&restore(site.orders, Some("saved"), None));
}

#[test]
fn schema_ids_are_skipped_unless_the_copy_of_the_registry_is_complete_or_continues() {
    type Ending = fn(&Site, TopicId) -> Vec<Command>;
    let rows: [(Ending, bool); 6] = [
        (|site, schemas| vec![site.promote(&[site.orders, schemas], true)], false),
        (|site, schemas| vec![site.force(&[site.orders, schemas], true)], true),
        (|site, schemas| vec![site.promote(&[schemas], false)], true),
        (|site, _| vec![site.force(&[site.orders], false)], false),
        (
            |site, schemas| {
                let delete = Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(schemas)] });
                vec![delete, site.accept(&[site.orders], true)]
            },
            true,
        ),
        (
            |site, schemas| {
                vec![Command::DeleteMirror { mirror: site.mirror, delete_topics: true }, restore(schemas, None, None)]
            },
            true,
        ),
    ];
    for (row, (ending, is_skipped)) in rows.into_iter().enumerate() {
        let mut site = Site::new();
        assert_eq!(site.sync(vec![source("_schemas", 1)], None), []);
        site.catch_up();
        for command in ending(&site, site.id("_schemas")) {
            site.world.run_ok(command);
        }
        assert_eq!(site.world.image.cluster().schema_id_skip.is_some(), is_skipped, "row {row}");
    }
}

#[test]
fn deleted_schemas_expire_only_after_the_topics_that_may_use_them() {
    let mut site = Site::new();
    assert_eq!(site.sync(vec![source("_schemas", 1)], None), []);
    let schemas = site.id("_schemas");
    site.delete(site.orders);
    site.world.defaults.delete_grace_ms = 1;
    site.delete(schemas);
    let node = NodeId(1);
    site.world.run_ok(Command::ReportSchemaRegistry { node, epoch: site.world.epoch(node), is_enabled: true });

    site.world.now.0 += 1;
    site.world.run_ok(Command::PurgeExpiredTopics);
    assert!(site.world.image.restorable().get(schemas).is_some(), "orders can still be restored");
    site.world.run_ok(Command::PurgeTopics { topics: vec![site.orders] });
    site.world.run_ok(Command::PurgeExpiredTopics);
    assert!(site.world.image.restorable().get(schemas).is_none(), "no topic needs the schemas any more");
}

#[test]
fn other_changes_leave_the_mirrors_the_same() {
    let mut site = Site::new();
    let before = site.world.image.mirrors().clone();
    let local = site.create_local("local");
    site.delete(local);
    site.world.run_ok(Command::PurgeTopics { topics: vec![local] });
    site.sync(vec![source("orders", 2)], Some(Vec::new()));
    assert!(site.world.image.mirrors().is_same(&before), "the mirrors should not have been copied");
}

#[test]
fn a_mirror_from_a_backup_stays_paused() {
    let mut site = Site::new();
    let mirror = site.mirror;
    let command = create("old", spec());
    let printed = format!("{command:?} {:?} {:?}", encode_command(&command), site.world.image);
    assert!(!printed.contains(PASSWORD), "the password should not be printed");

    site.sync(vec![source("bills", 1)], None);
    site.delete(site.id("bills"));
    let image = &site.world.image;
    let records: Vec<MetadataRecord> = snapshot::records_without_source_credentials(image).collect();
    site.world.image = snapshot::rebuild(image.applied(), image.hash(), records).unwrap();
    let revision = site.revision();
    site.world.recover(&[]);
    assert!(site.revision() > revision, "the recovery should void every earlier check");
    assert!(site.world.image.mirrors().get(mirror).unwrap().is_paused, "the recovery should pause the mirror");
    assert_eq!(site.world.image.mirrors().topics().count(), 1);
    assert_eq!(site.run(&Command::ResumeMirror { mirror }), Err(RejectionCode::PolicyViolation));

    site.repeat(&site.alter(spec()));
    site.repeat(&site.alter(MirrorSpec { client: ClientProperties(None), ..spec() }));
    assert_eq!(site.world.image.mirrors().get(mirror).unwrap().spec, spec());
    for command in [
        Command::ResumeMirror { mirror },
        Command::DemoteTopics { mirror, topics: Vec::new() },
        Command::FollowSource { mirror, topics: Vec::new() },
    ] {
        assert_eq!(site.run(&command), Err(RejectionCode::PolicyViolation), "{command:?}");
    }
    site.repeat(&site.accept(&[site.orders], true));
}

#[test]
fn tiering_is_not_copied_and_keeps_the_compaction_of_the_source_away() {
    let mut site = Site::new();
    site.world.join(Registration { has_remote_store: true, ..registration(3) }, None);
    let sync = |site: &mut Site, policy| {
        let settings = [("cleanup.policy", policy), ("remote.storage.enable", "true")];
        site.sync(vec![with_settings(source("orders", 2), &settings)], None)
    };
    assert_eq!(sync(&mut site, "delete"), []);
    assert_eq!(site.setting("remote.storage.enable"), None);

    let enable = vec![("remote.storage.enable".to_owned(), ConfigOperation::Set("true".to_owned()))];
    site.world.run_ok(Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Topic("orders".to_owned()), enable)));

    // Retention must not go on deleting the records that the source now keeps.
    for (policy, expected) in [("compact", ""), ("compact,delete", "delete")] {
        assert_eq!(sync(&mut site, policy), [("orders".to_owned(), RejectionCode::InvalidConfig)]);
        assert_eq!(site.setting("cleanup.policy"), Some(expected));
    }
}
