//! Tests the status of a mirror that has caught up, changed in one way at a time.

use std::sync::Arc;

use super::{LeaderReport, Observation, describe, restrict};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, MirrorId, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::grpc::admin::MirrorStatus;
use crate::grpc::peer::{DescribeMirrorReply, LateWrite, UncopiedItem};
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::mirrors::{
    ClientProperties, LocalLoss, Mirror, MirrorPhase, MirrorProgress, MirrorRecord, MirrorSpec, MirrorStop, StopReason,
};
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::{Image, MetadataRecord};

pub(crate) const MIRROR: MirrorId = MirrorId(Uuid([1; 16]));
pub(crate) const ORDERS: TopicId = TopicId(Uuid([2; 16]));
pub(crate) const SOURCE_ORDERS: TopicId = TopicId(Uuid([3; 16]));

/// The mirror `old`, which has copied both partitions of the topic `orders` up to offset 100.
pub(crate) struct Fixture {
    pub image: Image,
    pub observation: Observation,
}

impl Fixture {
    pub fn new() -> Self {
        let mut fixture = Self { image: Image::default(), observation: Observation::default() };
        let client = ClientProperties(Some([("sasl.jaas.config".to_owned(), "hunter2".to_owned())].into()));
        let mirror = Mirror {
            id: MIRROR,
            name: "old".into(),
            source_cluster: "source".to_owned(),
            spec: MirrorSpec { bootstrap: vec!["kafka:9092".to_owned()], client, ..MirrorSpec::default() },
            is_paused: false,
            is_promoted: false,
            is_recovered: false,
            is_unchecked: false,
            revision: 0,
        };
        fixture.apply(MirrorRecord::Set(Arc::new(mirror)));

        let state = PartitionState { leader: Some(NodeId(1)), isr: ReplicaSet::first(1), ..Default::default() };
        let partitions = vec![Partition { replicas: [NodeId(1)].into_iter().collect(), state }; 2];
        fixture.image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic: ORDERS, name: "orders".into() });
        let created = MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(0), partitions };
        fixture.image.apply(MetadataIndex(1), &created);
        fixture.link(MirrorPhase::Copying);

        let report = LeaderReport { high_watermark: 100, source_end: Some(100), lag_ms: Some(0), ..Default::default() };
        for index in 0..2 {
            fixture.observation.leaders.insert((ORDERS, PartitionIndex(index), LeaderEpoch(0)), report.clone());
        }
        let reply = DescribeMirrorReply { sync_age_ms: Some(0), checkpoint_age_ms: Some(0), ..Default::default() };
        fixture.observation.coordinator = Some(reply);
        fixture
    }

    pub fn apply(&mut self, record: MirrorRecord) {
        self.image.apply(MetadataIndex(1), &MetadataRecord::Mirror(record));
    }

    pub fn link(&mut self, phase: MirrorPhase) {
        let source_name = "orders".into();
        let source_id = SOURCE_ORDERS;
        self.apply(MirrorRecord::TopicLinked { topic: ORDERS, mirror: MIRROR, source_name, source_id, phase });
    }

    pub fn mirror(&self) -> &Mirror {
        self.image.mirrors().get(MIRROR).unwrap()
    }

    pub fn pause(&mut self) {
        let paused = Mirror { is_paused: true, ..self.mirror().clone() };
        self.apply(MirrorRecord::Set(Arc::new(paused)));
    }

    pub fn promote(&mut self) {
        let promoted = Mirror { is_promoted: true, ..self.mirror().clone() };
        self.apply(MirrorRecord::Set(Arc::new(promoted)));
        self.link(MirrorPhase::Promoted);
    }

    pub fn stop(&mut self) {
        let stop = Some(MirrorStop { reason: StopReason::Diverged, offset: Offset(100) });
        let partitions = vec![(PartitionIndex(1), MirrorProgress { stop, ..MirrorProgress::default() })];
        self.apply(MirrorRecord::ProgressChanged { topic: ORDERS, partitions });
    }

    /// Records that the source deleted offsets of one partition before they were copied.
    pub fn skip(&mut self, lost_at: Option<WallMillis>) {
        let progress = MirrorProgress { skipped_to: Offset(50), lost_at, ..MirrorProgress::default() };
        self.apply(MirrorRecord::ProgressChanged { topic: ORDERS, partitions: vec![(PartitionIndex(0), progress)] });
    }

    /// Marks the mirror, as if this cluster had lost records of `orders`.
    pub fn lose_records(&mut self) {
        let loss = Some(LocalLoss::extend(None, MetadataIndex(1), [Arc::<str>::from("orders")]));
        self.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss });
    }

    /// Marks the mirror, as if a topic had joined it.
    pub fn gain_topic(&mut self) {
        self.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(LocalLoss::default()) });
    }

    pub fn leave_group_unstored(&mut self) {
        self.coordinator().unstored = Some("no room for group orders-app".to_owned());
    }

    pub fn lack_topic(&mut self) {
        let item = UncopiedItem { name: "topic bills".to_owned(), reason: "no room".to_owned(), is_serious: true };
        self.coordinator().not_copied.push(item);
    }

    pub fn write_late(&mut self) {
        let late = LateWrite { topic: "orders".to_owned(), partition: 0, final_end: 100, source_end: 107 };
        self.coordinator().late_writes.push(late);
    }

    pub fn leader(&mut self) -> &mut LeaderReport {
        self.observation.leaders.values_mut().next().unwrap()
    }

    pub fn coordinator(&mut self) -> &mut DescribeMirrorReply {
        self.observation.coordinator.as_mut().unwrap()
    }

    fn status(&self) -> MirrorStatus {
        describe(&self.image, self.mirror(), Some(&self.observation), true)
    }
}

pub(crate) type Change = fn(&mut Fixture);

fn report_from_another_epoch(fixture: &mut Fixture) {
    let ((topic, index, _), report) = fixture.observation.leaders.pop_first().unwrap();
    fixture.observation.leaders.insert((topic, index, LeaderEpoch(1)), report);
}

/// Lets the coordinator list a topic of the source.
fn expect_topic(fixture: &mut Fixture, source_id: TopicId) {
    fixture.coordinator().source_topic_ids.push(encode_id(source_id.0));
}

fn alter(fixture: &mut Fixture) {
    let altered = Mirror { revision: 1, ..fixture.mirror().clone() };
    fixture.apply(MirrorRecord::Set(Arc::new(altered)));
}

#[test]
fn a_mirror_is_caught_up_only_if_everything_is_known_to_be() {
    let rows: [(Change, &str, bool, Option<u64>); 17] = [
        (|_| {}, "copying", true, Some(0)),
        (|it| it.leader().source_end = Some(130), "copying", false, Some(30)),
        (|it| it.leader().source_end = None, "copying", false, None),
        (|it| it.leader().lag_ms = Some(60_000), "copying", false, None),
        (|it| it.leader().error = Some("refused".to_owned()), "copying", false, None),
        (|it| it.observation.leaders.clear(), "copying", false, None),
        (report_from_another_epoch, "copying", false, None),
        (|it| it.observation.coordinator = None, "copying", false, None),
        (|it| it.coordinator().sync_age_ms = None, "copying", false, None),
        (|it| it.coordinator().sync_age_ms = Some(3_600_000), "copying", false, None),
        (|it| expect_topic(it, SOURCE_ORDERS), "copying", true, Some(0)),
        (|it| expect_topic(it, TopicId(Uuid([4; 16]))), "copying", false, None),
        (alter, "copying", false, Some(0)),
        (Fixture::lack_topic, "copying", false, Some(0)),
        (Fixture::stop, "copying", false, None),
        (Fixture::pause, "paused", false, None),
        (Fixture::promote, "promoted", false, Some(0)),
    ];
    for (row, (change, state, is_caught_up, lag_records)) in rows.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        change(&mut fixture);
        let status = fixture.status();
        let actual = (status.state.as_str(), status.is_caught_up, status.lag_records);
        assert_eq!(actual, (state, is_caught_up, lag_records), "row {row}");
    }
}

#[test]
fn a_short_lag_in_time_is_shown_only_if_every_partition_knows_its_own() {
    let restart = |lag_ms| LeaderReport { lag_ms: Some(lag_ms), ..LeaderReport::default() };
    let mut fixture = Fixture::new();
    assert_eq!(fixture.status().lag_ms, Some(0));
    *fixture.leader() = restart(2_000);
    assert_eq!((fixture.status().lag_ms, fixture.status().topics[0].lag_ms), (None, None));
    *fixture.leader() = restart(90_000);
    assert_eq!(fixture.status().lag_ms, Some(90_000));
    report_from_another_epoch(&mut fixture);
    assert_eq!(fixture.status().lag_ms, None);
}

#[test]
fn the_first_copy_of_a_trimmed_topic_is_not_listed_as_a_loss() {
    for (lost_at, expected) in [(None, 0), (Some(WallMillis(0)), 1)] {
        let mut fixture = Fixture::new();
        fixture.skip(lost_at);
        assert_eq!(fixture.status().skipped.len(), expected);
    }
}

#[test]
fn the_status_names_the_group_that_keeps_the_mark_until_the_mirror_is_altered() {
    let mut fixture = Fixture::new();
    fixture.lose_records();
    fixture.leave_group_unstored();
    assert!(fixture.status().local_loss.unwrap().kept_by.is_some(), "the status should name the group");
    alter(&mut fixture);
    assert_eq!(fixture.status().local_loss.unwrap().kept_by, None);
}

#[test]
fn the_mark_names_a_missing_topic_without_the_coordinator() {
    let mut fixture = Fixture::new();
    let loss = LocalLoss { missing_topics: [Arc::<str>::from("payroll")].into(), ..LocalLoss::default() };
    fixture.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(loss) });
    fixture.observation.coordinator = None;
    let status = fixture.status();
    assert!(status.lacks_topics, "{status:?}");
    let loss = status.local_loss.unwrap();
    assert_eq!(loss.describe(), "topic payroll has no copy here");
    assert!(loss.describe_with_remedy().starts_with("topic payroll has no copy here; remove the cause"), "{loss:?}");
}

#[test]
fn late_writes_are_not_zero_while_a_topic_may_be_hidden() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.coordinator().late_check_age_ms = Some(0);
    assert_eq!(fixture.status().late_records, Some(0));
    fixture.coordinator().unseen_topics = Some("a broker is down".to_owned());
    assert_eq!(fixture.status().late_records, None);
}

#[test]
fn a_status_has_no_credentials_and_no_hidden_names() {
    let mut fixture = Fixture::new();
    fixture.stop();
    fixture.write_late();
    fixture.lose_records();
    fixture.leave_group_unstored();
    let item = |name: &str| UncopiedItem { name: name.to_owned(), ..UncopiedItem::default() };
    let reply = fixture.coordinator();
    reply.error = "cannot read orders".to_owned();
    reply.held_back_by = "orders-1".to_owned();
    reply.unseen_topics = Some("the source hides topic orders-eu".to_owned());
    reply.not_copied = vec![item("setting segment.ms of topic orders"), item("topic open")];
    reply.skipped_groups = vec![item("orders-app")];

    let complete = fixture.status();
    assert!(!format!("{complete:?}").contains("hunter2"));
    let mut status = complete.clone();
    restrict(&mut status, &|_, _| true);
    assert_eq!(status, complete);

    restrict(&mut status, &|_, name| name == "open");
    assert!(!format!("{status:?}").contains("orders"), "{status:?}");
    assert_eq!((status.not_copied.len(), status.stopped_partitions, status.late_records), (1, 1, Some(7)));
    assert!(status.local_loss.is_some_and(|loss| loss.has_more_topics), "the loss should still be shown");
}
