//! Table tests of the decisions about checkpoints. The mirror copies the topics `input` and `output`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::groups::GroupReader;
use super::reading::{Checkpoint, Copies, Layout, Leader, ListedTopic, Scope, SourceGroup, SourceGroups};
use super::rules::{self, Outcomes, Verdict};
use super::{brokers, delivery, groups, messages, promotion, store};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, MirrorId, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::client::TopicPartition;
use crate::coordinator::group::{CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
use crate::coordinator::share::StoredState;
use crate::kafka_wire::messages::describe_cluster::DescribeClusterResponse;
use crate::kafka_wire::messages::list_groups::{ListGroupsResponse, ListedGroup};
use crate::kafka_wire::messages::metadata::{MetadataResponse, MetadataResponsePartition, MetadataResponseTopic};
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::mirrors::{
    LocalLoss, Mirror, MirrorPhase, MirrorProgress, MirrorRecord, MirrorStop, NameFilter, PartitionWriter, StopReason,
};
use crate::metadata::partitions::Partition;
use crate::metadata::{Image, MetadataRecord};
use crate::partition::MirrorPosition;
use crate::server::mirror::survey::NameMatcher;

const MIRROR: MirrorId = MirrorId(Uuid([9; 16]));
const INPUT: TopicId = TopicId(Uuid([1; 16]));
const OUTPUT: TopicId = TopicId(Uuid([2; 16]));
const OTHER: TopicId = TopicId(Uuid([3; 16]));
const FIRST: PartitionIndex = PartitionIndex(0);
const LEADER: Leader = Leader { epoch: LeaderEpoch(5), node: Some(NodeId(1)) };

/// A name, a change to the fixture, and a part of the expected sentence.
type Case = (&'static str, fn(&mut Fixture), Option<&'static str>);

/// A mirror that has caught up. Each topic has one partition with the offsets 10 to 99, and group `app` is at 40.
struct Fixture {
    image: Image,
    mirror: Mirror,
    checkpoint: Checkpoint,
    /// A later reading of the source.
    second: Checkpoint,
    copies: Copies,
    outcomes: Outcomes,
}

fn partition(name: &str) -> TopicPartition {
    TopicPartition::new(&Text::from(name), FIRST)
}

fn listed(id: TopicId) -> ListedTopic {
    ListedTopic { id, leaders: [(FIRST, LEADER)].into() }
}

fn create_topic(image: &mut Image, topic: TopicId, name: &str) {
    image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.to_owned() });
    add_partition(image, topic, FIRST);
}

fn add_partition(image: &mut Image, topic: TopicId, first: PartitionIndex) {
    let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: Default::default() }];
    image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
}

fn link(topic: TopicId, name: &str, phase: MirrorPhase) -> MirrorRecord {
    MirrorRecord::TopicLinked { topic, mirror: MIRROR, source_name: name.into(), source_id: topic, phase }
}

impl Fixture {
    fn new() -> Self {
        let mirror = Mirror {
            id: MIRROR,
            name: "old".into(),
            source_cluster: "source".to_owned(),
            spec: Default::default(),
            is_paused: false,
            is_promoted: false,
            is_recovered: false,
            is_unchecked: false,
            revision: 0,
        };
        let position = MirrorPosition {
            leader_epoch: LeaderEpoch(0),
            writer: PartitionWriter::Mirror,
            start: Offset(10),
            end: Offset(100),
            high_watermark: Offset(100),
            last_stable: Offset(100),
            open_transactions: 0,
            is_empty: false,
            is_compacted: false,
            delete_retention_ms: 0,
        };
        let mut image = Image::default();
        image.apply(MetadataIndex(1), &MetadataRecord::Mirror(MirrorRecord::Set(Arc::new(mirror.clone()))));
        let mut layout = Layout::default();
        let mut copies = Copies::new();
        for (id, name) in [(INPUT, "input"), (OUTPUT, "output")] {
            create_topic(&mut image, id, name);
            image.apply(MetadataIndex(1), &MetadataRecord::Mirror(link(id, name, MirrorPhase::Copying)));
            layout.topics.insert(name.into(), listed(id));
            copies.insert((id, FIRST), (position, Offset(10)));
        }
        let offsets = [(partition("input"), (Offset(40), Text::from("time")))].into();
        let group = SourceGroup { offsets, ..Default::default() };
        let checkpoint = Checkpoint {
            began_at: WallMillis(0),
            loss_index: None,
            scope: Scope::of(&image, &mirror),
            layout,
            starts: [(partition("input"), Offset(10)), (partition("output"), Offset(10))].into(),
            ends: [(partition("input"), Offset(100)), (partition("output"), Offset(100))].into(),
            groups: SourceGroups { by_id: [(Text::from("app"), group)].into(), ..Default::default() },
        };
        let outcomes = [(Text::from("app"), CopyOutcome::Stored)].into();
        Self { image, mirror, second: checkpoint.clone(), checkpoint, copies, outcomes }
    }

    fn apply(&mut self, record: MirrorRecord) {
        self.image.apply(MetadataIndex(1), &MetadataRecord::Mirror(record));
    }

    fn report(&mut self, index: i32, progress: MirrorProgress) {
        self.apply(MirrorRecord::ProgressChanged {
            topic: OUTPUT,
            partitions: vec![(PartitionIndex(index), progress)],
        });
    }

    fn report_epoch(&mut self, index: i32, epoch: i32) {
        self.report(index, MirrorProgress { source_epoch: Some(LeaderEpoch(epoch)), ..Default::default() });
    }

    fn stop_output(&mut self) {
        let stop = Some(MirrorStop { reason: StopReason::Diverged, offset: Offset(80) });
        self.report(0, MirrorProgress { stop, ..Default::default() });
    }

    fn output(&mut self) -> &mut (MirrorPosition, Offset) {
        self.copies.get_mut(&(OUTPUT, FIRST)).unwrap()
    }

    fn later_group(&mut self) -> &mut SourceGroup {
        self.second.groups.by_id.get_mut("app").unwrap()
    }

    /// Changes what the source lists under a name in the later reading.
    fn list_later(&mut self, name: &str, topic: Option<ListedTopic>) {
        self.second.layout.topics.remove(name);
        self.second.layout.topics.extend(topic.map(|topic| (Text::from(name), topic)));
    }

    fn delete_output_at_source(&mut self) {
        for reading in [&mut self.checkpoint, &mut self.second] {
            reading.layout.topics.remove("output");
            reading.ends.remove(&partition("output"));
        }
    }

    fn set_outcome(&mut self, outcome: CopyOutcome) {
        self.outcomes.insert("app".into(), outcome);
    }

    fn compare(&self, chosen: &[TopicId]) -> promotion::PromotionCheck {
        promotion::compare(&self.checkpoint, &self.second, &self.copies, &self.outcomes, chosen)
    }
}

fn run_cases(cases: &[Case], evaluate: fn(&Fixture) -> Option<String>) {
    for (name, change, expected) in cases {
        let mut fixture = Fixture::new();
        change(&mut fixture);
        match (evaluate(&fixture), expected) {
            (None, None) => {}
            (Some(sentence), Some(part)) if sentence.contains(part) => {}
            (actual, _) => panic!("{name}: expected {expected:?}, got {actual:?}"),
        }
    }
}

#[test]
fn a_checkpoint_needs_every_partition_that_may_have_output() {
    let cases: &[Case] = &[
        ("nothing is missing", |_| {}, None),
        ("a new topic", |it| it.list_later("new", Some(listed(OTHER))), Some("sync: topic new has yet to be created")),
        (
            "a new topic whose name is in use here",
            |it| {
                create_topic(&mut it.image, OTHER, "new");
                it.list_later("new", Some(listed(OTHER)));
            },
            None,
        ),
        (
            "a new topic whose name only collides with one here",
            |it| {
                create_topic(&mut it.image, OTHER, "new_1");
                it.list_later("new.1", Some(listed(OTHER)));
            },
            Some("sync: topic new.1 has yet to be created"),
        ),
        (
            "a topic that was promoted and deleted here",
            |it| {
                it.apply(MirrorRecord::NamePromoted { mirror: MIRROR, source_name: "new".into() });
                it.list_later("new", Some(listed(OTHER)));
            },
            None,
        ),
        (
            "a topic that is being demoted",
            |it| {
                create_topic(&mut it.image, OTHER, "new");
                it.apply(link(OTHER, "new", MirrorPhase::Demoting));
            },
            Some("being demoted"),
        ),
        (
            "a new partition",
            |it| {
                let leaders = [(FIRST, LEADER), (PartitionIndex(1), LEADER)].into();
                it.list_later("output", Some(ListedTopic { id: OUTPUT, leaders }));
            },
            Some("sync: topic output has more partitions"),
        ),
        ("a partition that only exists here", |it| add_partition(&mut it.image, OUTPUT, PartitionIndex(1)), None),
        (
            "a copied partition that the source does not list",
            |it| {
                add_partition(&mut it.image, OUTPUT, PartitionIndex(1));
                it.report_epoch(1, 0);
            },
            Some("outdated metadata of output-1"),
        ),
        ("the listed epoch was copied", |it| it.report_epoch(0, 5), None),
        ("a newer epoch was copied", |it| it.report_epoch(0, 6), Some("outdated metadata of output-0")),
        ("a deleted topic", Fixture::delete_output_at_source, None),
        (
            "a hidden topic",
            |it| {
                it.delete_output_at_source();
                it.checkpoint.layout.hidden.insert("output".into());
            },
            Some("hides topic output"),
        ),
        ("a topic that vanishes during the reading", |it| it.list_later("output", None), Some("deleted or replaced")),
        (
            "a topic that was created again",
            |it| {
                it.list_later("output", Some(listed(OTHER)));
                it.checkpoint.layout = it.second.layout.clone();
            },
            Some("sync: topic output was created again"),
        ),
        ("all coordinators are up", |it| it.list_later("__consumer_offsets", Some(listed(OTHER))), None),
        (
            "a coordinator is down",
            |it| {
                let leaders = [(FIRST, Leader { node: None, ..LEADER })].into();
                it.list_later("__consumer_offsets", Some(ListedTopic { id: OTHER, leaders }));
            },
            Some("has no leader"),
        ),
    ];
    run_cases(cases, |it| {
        let Checkpoint { scope, layout, .. } = &it.checkpoint;
        let hold = rules::find_hold(&it.image, &it.mirror, scope, layout, &it.second.layout)?;
        Some(if hold.needs_sync { format!("sync: {}", hold.reason) } else { hold.reason })
    });
}

#[test]
fn only_a_checkpoint_that_was_read_after_a_loss_repairs_it() {
    for (seen, is_repaired) in [(Some(7), true), (None, false), (Some(6), false)] {
        let mut it = Fixture::new();
        let loss = Some(LocalLoss::extend(None, MetadataIndex(7), [Arc::<str>::from("output")]));
        it.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss });
        it.checkpoint.loss_index = seen.map(MetadataIndex);
        let repaired = rules::find_repaired_loss(&it.checkpoint, &it.image, &it.mirror);
        assert_eq!(repaired, is_repaired.then_some(MetadataIndex(7)), "{seen:?}");
    }
}

#[test]
fn a_topic_without_a_copy_either_holds_the_checkpoint_back_or_is_listed_for_the_mark() {
    // Each row has a local topic, its phase in this mirror, and whether the source's `new.1` is listed.
    for (local, phase, is_listed) in [
        ("other", None, false),
        ("new_1", None, false),
        ("new.1", None, true),
        ("new.1", Some(MirrorPhase::Demoting), false),
    ] {
        let mut it = Fixture::new();
        create_topic(&mut it.image, OTHER, local);
        if let Some(phase) = phase {
            it.apply(link(OTHER, local, phase));
        }
        it.list_later("new.1", Some(listed(OTHER)));

        let Checkpoint { scope, layout, .. } = &it.checkpoint;
        let hold = rules::find_hold(&it.image, &it.mirror, scope, layout, &it.second.layout);
        let taken = rules::list_taken(&it.image, &it.mirror, scope, &it.second.layout);
        assert_eq!(taken.len(), usize::from(is_listed), "{local}, {phase:?}");
        assert_eq!(hold.is_none(), is_listed, "{local}, {phase:?}");
    }
}

#[test]
fn a_mark_stays_while_it_names_a_missing_topic() {
    let mut it = Fixture::new();
    let loss = LocalLoss { missing_topics: [Arc::<str>::from("payroll")].into(), ..LocalLoss::default() };
    it.checkpoint.loss_index = Some(loss.index);
    it.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(loss) });
    assert_eq!(rules::find_repaired_loss(&it.checkpoint, &it.image, &it.mirror), None);
}

#[test]
fn a_checkpoint_that_was_read_with_an_outdated_filter_clears_no_mark() {
    // The coordinator's task learns of the new filter later than its broker's image does.
    let mut it = Fixture::new();
    let mut altered = it.mirror.clone();
    altered.spec.topics.include.push("new".to_owned());
    it.apply(MirrorRecord::Set(Arc::new(altered)));
    it.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(LocalLoss::default()) });
    it.checkpoint.loss_index = Some(LocalLoss::default().index);
    assert_eq!(rules::find_repaired_loss(&it.checkpoint, &it.image, &it.mirror), None);
}

#[test]
fn only_a_group_whose_offsets_were_not_stored_keeps_a_mark() {
    // Each row shows whether the outcome keeps the mark for a consumer group, and for a share group.
    for (outcome, expected) in [
        (CopyOutcome::Stored, [false, false]),
        (CopyOutcome::InUse, [false, true]),
        (CopyOutcome::Ahead, [false, true]),
        (CopyOutcome::JustCommitted, [true, true]),
        (CopyOutcome::OtherKind, [true, true]),
        (CopyOutcome::NoRoom, [true, true]),
    ] {
        let keeps_mark = [false, true].map(|is_share_group| {
            let mut groups = Fixture::new().checkpoint.groups;
            groups.by_id.get_mut("app").unwrap().is_share_group = is_share_group;
            rules::describe_unstored(&groups, &Outcomes::from([(Text::from("app"), outcome)])).is_some()
        });
        assert_eq!(keeps_mark, expected, "{outcome:?}");
    }

    let mut it = Fixture::new();
    it.checkpoint.groups.unreadable.extend(["a", "b"].map(|id| (Text::from(id), "it is hidden")));
    let expected = "the mirror cannot store the offsets of group a (and 1 other group), because it is hidden";
    assert_eq!(rules::describe_unstored(&it.checkpoint.groups, &it.outcomes).as_deref(), Some(expected));
}

#[test]
fn a_list_of_groups_is_complete_only_if_every_response_allows_describing_the_cluster() {
    const DESCRIBE: i32 = 1 << 8;
    const NOT_REPORTED: i32 = i32::MIN;
    let topics = BTreeSet::new();

    // Each row has the authorized operations before and after the listing.
    for (reported, is_complete) in [
        ([DESCRIBE, i32::MAX], true),
        ([0, DESCRIBE], false),
        ([DESCRIBE, 0], false),
        ([NOT_REPORTED, NOT_REPORTED], false),
    ] {
        let mut reader = GroupReader::new(&topics);
        for cluster_authorized_operations in reported {
            let response = DescribeClusterResponse { cluster_authorized_operations, ..Default::default() };
            reader.add_permission(Some(&response)).unwrap();
        }
        let mut it = Fixture::new();
        it.second.groups.hidden = reader.finish().unwrap().hidden;

        let unstored = rules::describe_unstored(&it.second.groups, &it.outcomes);
        for reason in [unstored, it.compare(&[]).obstacles.pop()] {
            let names_remedy = reason.map(|reason| reason.contains("Describe on the cluster"));
            assert_eq!(names_remedy, (!is_complete).then_some(true), "{reported:?}");
        }
        assert_eq!(rules::needs_mark(&it.second.groups, &it.outcomes), !is_complete, "{reported:?}");
    }
}

#[test]
fn a_source_without_describe_cluster_sets_a_mark_and_does_not_fail_the_reading() {
    let topics = BTreeSet::new();
    let mut reader = GroupReader::new(&topics);
    reader.add_permission(None).unwrap();
    assert!(rules::needs_mark(&reader.finish().unwrap(), &Outcomes::new()), "its list of groups may be incomplete");
}

#[test]
fn a_hidden_topic_is_not_reported_as_deleted() {
    let Checkpoint { scope, mut layout, .. } = Fixture::new().checkpoint;
    assert!(rules::list_deleted(&scope, &layout).is_empty(), "the source has both topics");
    layout.topics.clear();
    layout.hidden.insert(Text::from("input"));
    assert_eq!(rules::list_deleted(&scope, &layout), [Text::from("output")]);
}

#[test]
fn a_group_without_room_sets_a_mark_and_a_trial_does_not() {
    let sets_mark = [CopyOutcome::NoRoom, CopyOutcome::InUse]
        .map(|outcome| rules::needs_mark(&SourceGroups::default(), &Outcomes::from([(Text::from("app"), outcome)])));
    assert_eq!(sets_mark, [true, false]);
}

#[test]
fn only_a_complete_reading_lets_offsets_expire() {
    let cases: &[Case] = &[
        ("all groups are stored", |_| {}, None),
        ("hidden groups", |it| it.checkpoint.groups.hidden = Some("no"), Some("incomplete")),
        ("a denial", |it| it.checkpoint.groups.unreadable.extend([(Text::from("x"), "no")]), Some("incomplete")),
        ("a mark", |it| it.checkpoint.loss_index = Some(MetadataIndex(7)), Some("incomplete")),
        ("no room", |it| it.set_outcome(CopyOutcome::NoRoom), Some("incomplete")),
        ("a skipped offset", |it| it.set_outcome(CopyOutcome::JustCommitted), Some("incomplete")),
    ];
    run_cases(cases, |it| (!rules::is_complete_reading(&it.checkpoint, &it.outcomes)).then(|| "incomplete".to_owned()));
}

#[test]
fn a_mark_makes_a_planned_promotion_wait() {
    let mut it = Fixture::new();
    assert_eq!(promotion::find_mark(&it.image, &it.mirror, Some("a group")), None);
    it.apply(MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(LocalLoss::default()) });
    assert!(promotion::find_mark(&it.image, &it.mirror, None).is_some(), "the mark should be an obstacle");
    let obstacles = promotion::find_mark(&it.image, &it.mirror, Some("a group")).unwrap().obstacles.concat();
    assert!(obstacles.contains("a group") && !obstacles.contains("wait"), "{obstacles}");
    assert_eq!(promotion::find_lasting_obstacles(&it.image, &it.mirror, &[]), None);
}

#[test]
fn a_checkpoint_is_reached_only_by_copied_records_and_markers() {
    let cases: &[Case] = &[
        ("caught up", |_| {}, None),
        ("uncommitted records", |it| it.output().0.high_watermark = Offset(99), Some("wait: partition output-0")),
        ("an open transaction", |it| it.output().0.last_stable = Offset(99), Some("wait: a transaction is open")),
        ("a silent leader", |it| it.copies.clear(), Some("wait: no leader")),
        ("aborts by a promotion", |it| it.output().0.writer = PartitionWriter::Promotion, Some("wait: no leader")),
        ("records of clients", |it| it.output().0.writer = PartitionWriter::Clients, Some("wait: no leader")),
        ("a stop beyond the end", Fixture::stop_output, Some("wait: partition output-0 has stopped")),
        (
            "a stop in a deleted topic",
            |it| {
                it.stop_output();
                it.delete_output_at_source();
            },
            None,
        ),
        ("a partition that only exists here", |it| add_partition(&mut it.image, OUTPUT, PartitionIndex(1)), None),
        ("a skip that the leader reports", |it| it.output().1 = Offset(11), Some("void: the source has deleted")),
        (
            "a skip in the metadata, while another partition is behind",
            |it| {
                it.copies.clear();
                it.report(0, MirrorProgress { skipped_to: Offset(11), ..Default::default() });
            },
            Some("void: the source has deleted"),
        ),
        (
            "a promotion that the leader has not seen",
            |it| it.apply(MirrorRecord::PhaseChanged { topics: vec![OUTPUT], phase: MirrorPhase::Promoting }),
            Some("void: the mirror's topics"),
        ),
        (
            "a topic that was deleted here",
            |it| {
                it.image.apply(MetadataIndex(1), &MetadataRecord::TopicDeleted { topic: OUTPUT });
            },
            Some("void: the mirror's topics"),
        ),
        (
            "a newer topic",
            |it| {
                create_topic(&mut it.image, OTHER, "new");
                it.apply(link(OTHER, "new", MirrorPhase::Copying));
            },
            None,
        ),
        (
            "a start that has moved back since a skip",
            |it| {
                it.report(0, MirrorProgress { skipped_to: Offset(11), ..Default::default() });
                rules::raise_starts(&mut it.checkpoint.starts, &it.image, &it.checkpoint.scope);
            },
            None,
        ),
        ("another filter", |it| it.mirror.spec.groups.exclude.push("app".to_owned()), Some("void: the mirror's")),
    ];
    run_cases(cases, |it| match rules::evaluate(&it.checkpoint, &it.image, &it.mirror, &it.copies) {
        Verdict::Reached => None,
        Verdict::Waiting(reason) => Some(format!("wait: {reason}")),
        Verdict::Void(reason) => Some(format!("void: {reason}")),
    });
}

#[test]
fn the_source_must_confirm_the_epochs_of_the_reading_and_of_the_copy() {
    let mut fixture = Fixture::new();
    fixture.report_epoch(0, 3);
    let read = rules::list_read_prefixes(&fixture.checkpoint);
    assert_eq!(read.iter().map(|it| (it.epoch.0, it.end.0)).collect::<Vec<_>>(), [(5, 100), (5, 100)]);
    let copied = rules::list_copied_prefixes(&fixture.checkpoint, &fixture.image);
    assert_eq!(copied.iter().map(|it| (it.epoch.0, it.end.0)).collect::<Vec<_>>(), [(3, 100)]);

    // The source has deleted everything, so the copy need not match anything.
    fixture.checkpoint.starts.insert(partition("output"), Offset(100));
    assert_eq!(rules::list_copied_prefixes(&fixture.checkpoint, &fixture.image), []);
    assert_eq!(rules::list_starts(&fixture.checkpoint, &fixture.copies), [(OUTPUT, FIRST, Offset(100))]);
}

#[test]
fn no_offset_is_stored_beyond_the_end() {
    let mut fixture = Fixture::new();
    fixture.later_group().offsets.insert(partition("output"), (Offset(500), Text::default()));
    fixture.later_group().offsets.insert(partition("deleted"), (Offset(1), Text::default()));
    let groups = rules::list_offsets(&fixture.second);
    let offsets: Vec<_> = groups[0].offsets.iter().map(|it| (it.topic, it.offset.0, it.metadata.as_str())).collect();
    assert_eq!(offsets, [(INPUT, 40, "time"), (OUTPUT, 100, "")]);
}

#[test]
fn an_unreached_offset_names_its_partition_but_no_position() {
    let mut fixture = Fixture::new();
    let missing = TopicPartition::new(&Text::from("input"), PartitionIndex(1));
    fixture.later_group().offsets.insert(missing, (Offset(1), Text::default()));
    let groups = rules::list_unreached(&fixture.image, &fixture.second.scope, &fixture.second.groups);
    let expected = OffsetCopy { topic: INPUT, index: FIRST, offset: OffsetCopy::UNREACHED, metadata: Text::default() };
    assert_eq!(groups[0].offsets, [expected]);
}

#[test]
fn a_planned_promotion_needs_two_equal_readings() {
    let cases: &[Case] = &[
        ("a quiet source", |_| {}, None),
        ("a late record", |it| it.second.ends.extend([(partition("output"), Offset(101))]), Some("stop its producers")),
        ("more records here", |it| it.output().0.end = Offset(101), Some("beyond the source's end")),
        (
            "a late commit",
            |it| it.later_group().offsets.extend([(partition("input"), (Offset(41), Text::from("time")))]),
            Some("group app still commits"),
        ),
        ("a late group", |it| it.checkpoint.groups.by_id.clear(), Some("group app still commits")),
        ("a pending offset", |it| it.later_group().unstable.extend([partition("output")]), Some("open transaction")),
        ("a replaced topic", |it| it.list_later("output", Some(listed(OTHER))), Some("deleted or replaced")),
        ("a hidden group", |it| it.second.groups.unreadable.extend([(Text::from("x"), "no")]), Some("not copied")),
        ("no room", |it| it.set_outcome(CopyOutcome::NoRoom), Some("no room")),
        ("members at the source", |it| it.later_group().has_members = true, Some("warning: group app still has")),
        ("a consumer here", |it| it.set_outcome(CopyOutcome::InUse), Some("obstacle: group app")),
        ("offsets from here", |it| it.set_outcome(CopyOutcome::Ahead), Some("obstacle: group app")),
        ("a deleted topic", Fixture::delete_output_at_source, Some("warning: topic output was deleted")),
    ];
    run_cases(cases, |it| {
        let check = it.compare(&[]);
        let obstacle = check.obstacles.first().map(|sentence| format!("obstacle: {sentence}"));
        obstacle.or(check.warnings.first().map(|sentence| format!("warning: {sentence}")))
    });
}

#[test]
fn only_the_chosen_topics_must_be_quiet() {
    let mut fixture = Fixture::new();
    fixture.second.ends.insert(partition("input"), Offset(200));
    fixture.later_group().offsets.insert(partition("input"), (Offset(150), Text::default()));
    let check = fixture.compare(&[OUTPUT]);
    assert_eq!((check.obstacles.len(), check.ends), (0, vec![(OUTPUT, FIRST, Offset(100))]));
    assert_eq!(fixture.compare(&[INPUT]).obstacles.len(), 2);
}

#[test]
fn obstacles_are_bounded() {
    let mut fixture = Fixture::new();
    fixture.second.groups.unreadable.extend((0..25).map(|number| (Text::from(number.to_string()), "no")));
    let obstacles = fixture.compare(&[]).obstacles;
    assert_eq!((obstacles.len(), obstacles[10].as_str()), (11, "and 15 more"));
}

#[test]
fn a_pause_or_a_stop_refuses_a_promotion_at_once() {
    let cases: &[Case] = &[
        ("copying", |_| {}, None),
        ("stopped", Fixture::stop_output, Some("output-0 has stopped")),
        (
            "paused",
            |it| {
                let paused = Mirror { is_paused: true, ..it.mirror.clone() };
                it.apply(MirrorRecord::Set(Arc::new(paused)));
            },
            Some("dohle mirror resume old"),
        ),
    ];
    run_cases(cases, |it| promotion::find_lasting_obstacles(&it.image, &it.mirror, &[])?.obstacles.pop());
}

#[test]
fn a_stale_broker_hides_neither_a_leader_nor_a_partition() {
    let response = |id: TopicId, error_code, leaders: &[(i32, i32)]| {
        let partitions = (0..).zip(leaders).map(|(partition_index, leader)| MetadataResponsePartition {
            partition_index,
            leader_id: leader.0,
            leader_epoch: leader.1,
            ..Default::default()
        });
        let name = Some(Text::from("output"));
        let partitions = partitions.collect();
        let topic = MetadataResponseTopic { name, topic_id: id.0, error_code, partitions, ..Default::default() };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    };
    let current = response(OUTPUT, ErrorCode::None, &[(1, 5), (1, 5)]);
    let stale = response(OUTPUT, ErrorCode::None, &[(2, 4)]);
    let unknown = response(OUTPUT, ErrorCode::UnknownTopicOrPartition, &[]);
    for order in [[&current, &stale, &unknown], [&unknown, &stale, &current]] {
        let mut layout = Layout::default();
        for response in order {
            brokers::merge(&mut layout, response, &|_| true).unwrap();
        }
        assert_eq!(layout.topics["output"].leaders.values().collect::<Vec<_>>(), [&LEADER, &LEADER]);
        let replaced = response(OTHER, ErrorCode::None, &[(1, 0)]);
        assert!(brokers::merge(&mut layout, &replaced, &|_| true).is_err(), "two ids for one name should fail");
    }
}

#[test]
fn a_reading_of_groups_fails_unless_one_coordinator_responds_for_each() {
    let topics = BTreeSet::from([Text::from("input")]);
    let filter = NameMatcher::new(&NameFilter::default()).unwrap();
    let group = ListedGroup { group_id: "app".into(), group_state: "Stable".into(), ..Default::default() };
    let listing = ListGroupsResponse { groups: vec![group], ..Default::default() };
    let start = || {
        let mut reader = GroupReader::new(&topics);
        reader.add_listed(NodeId(1), &listing, &filter).unwrap();
        reader
    };
    let fetched = |error_code| {
        let partitions = vec![OffsetFetchResponsePartitions { committed_offset: 7, ..Default::default() }];
        let to_topic = |name: &str| OffsetFetchResponseTopics {
            name: name.into(),
            partitions: partitions.clone(),
            ..Default::default()
        };
        let topics = vec![to_topic("input"), to_topic("unmirrored")];
        let group = OffsetFetchResponseGroup { group_id: "app".into(), topics, error_code, ..Default::default() };
        OffsetFetchResponse { groups: vec![group], ..Default::default() }
    };
    assert!(start().add_listed(NodeId(2), &listing, &filter).is_err(), "one of the two coordinators is stale");
    assert!(start().add_committed(&fetched(ErrorCode::NotCoordinator)).is_err(), "the coordinator has moved");
    assert!(start().finish().is_err(), "the response has left out the group");

    let mut reader = start();
    reader.add_committed(&fetched(ErrorCode::GroupAuthorizationFailed)).unwrap();
    assert_eq!(reader.finish().unwrap().unreadable.len(), 1);

    let mut reader = start();
    let mut pending = fetched(ErrorCode::None);
    pending.groups[0].topics[0].partitions[0].error_code = ErrorCode::UnstableOffsetCommit;
    reader.add_unstable(&pending).unwrap();
    reader.add_committed(&fetched(ErrorCode::None)).unwrap();
    let groups = reader.finish().unwrap();
    let group = &groups.by_id["app"];
    assert_eq!((group.has_members, group.offsets.keys().collect::<Vec<_>>()), (true, vec![&partition("input")]));
    assert_eq!(group.unstable, BTreeSet::from([partition("input")]));
}

#[test]
fn a_streams_group_is_read_like_a_consumer_group() {
    let topics = BTreeSet::from([Text::from("input")]);
    let filter = NameMatcher::new(&NameFilter::default()).unwrap();
    let partitions = vec![OffsetFetchResponsePartitions { committed_offset: 7, ..Default::default() }];
    let topic = OffsetFetchResponseTopics { name: "input".into(), partitions, ..Default::default() };
    let offsets = OffsetFetchResponseGroup { group_id: "app".into(), topics: vec![topic], ..Default::default() };
    let fetched = OffsetFetchResponse { groups: vec![offsets], ..Default::default() };
    for (state, has_members) in [("NotReady", true), ("Stable", true), ("Empty", false)] {
        let listed = ListedGroup {
            group_id: "app".into(),
            group_type: "streams".into(),
            protocol_type: "streams".into(),
            group_state: state.into(),
            ..Default::default()
        };
        let listing = ListGroupsResponse { groups: vec![listed], ..Default::default() };
        let mut reader = GroupReader::new(&topics);
        reader.add_listed(NodeId(1), &listing, &filter).unwrap();
        reader.add_committed(&fetched).unwrap();
        let groups = reader.finish().unwrap();
        let group = &groups.by_id["app"];
        assert_eq!((group.is_share_group, group.has_members, group.offsets.len()), (false, has_members, 1), "{state}");
    }
}

#[test]
fn every_partition_is_checked_for_open_transactions_however_many_there_are() {
    let topics =
        [("a", 25_000), ("b", 15_000), ("c", 1)].map(|(name, count)| (Text::from(name), Vec::from_iter(0..count)));
    let mut sizes = Vec::new();
    for part in groups::divide_partitions(&topics) {
        sizes.push(part.iter().map(|topic| topic.partition_indexes.len()).sum::<usize>());
    }
    assert_eq!(sizes, [20_000, 20_000, 1]);
}

fn group_with(count: i32, offset: i64) -> GroupCopy {
    let to_copy =
        |index| OffsetCopy { topic: INPUT, index: PartitionIndex(index), offset: Offset(offset), metadata: "m".into() };
    GroupCopy { id: "app".into(), is_share_group: false, offsets: (0..count).map(to_copy).collect() }
}

#[test]
fn a_large_group_is_divided_among_requests() {
    let small = group_with(1, 0);
    let large = group_with(5_000, 0);
    let batches = delivery::split(&[&small, &large, &small]);
    assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 2]);
    let sent: Vec<OffsetCopy> = batches.into_iter().flatten().flat_map(|group| group.offsets).collect();
    assert_eq!(sent, [small.offsets.clone(), large.offsets, small.offsets].concat());
}

#[test]
fn messages_round_trip() {
    let ticket = Ticket { id: Uuid([4; 16]), last_commit: Offset(7) };
    let request = CopyRequest { mirror: MIRROR, epoch: LeaderEpoch(3), ticket, groups: vec![group_with(2, 8)] };
    assert_eq!(messages::decode_request(messages::encode_request(Bytes::new(), &request)), Some(request));
    for outcomes in [None, Some(CopyOutcome::ALL.to_vec())] {
        let response = CopyResponse { ticket, outcomes };
        assert_eq!(messages::decode_response(&messages::encode_response(&response)), response);
    }
}

#[test]
fn a_share_group_follows_the_source_once_its_offset_is_reached() {
    // A leader epoch shows that members have consumed here.
    for (state, offset, is_written, outcome) in [
        (None, 10, true, CopyOutcome::Stored),
        (Some((10, -1)), 10, false, CopyOutcome::Stored),
        (Some((20, -1)), 10, true, CopyOutcome::Stored),
        (Some((10, 0)), 10, true, CopyOutcome::Stored),
        (Some((20, 0)), 10, true, CopyOutcome::Stored),
        (None, -1, false, CopyOutcome::Stored),
        (Some((10, -1)), -1, false, CopyOutcome::Stored),
        (Some((20, 0)), -1, false, CopyOutcome::Ahead),
    ] {
        let group = GroupCopy { is_share_group: true, ..group_with(1, offset) };
        let stored = state.map(|(start_offset, leader_epoch)| {
            ((INPUT.0, 0), StoredState { start_offset, leader_epoch, ..Default::default() })
        });
        let (starts, actual) = store::choose_starts(&group, Vec::from_iter(stored));
        assert_eq!((!starts.is_empty(), actual), (is_written, outcome), "{state:?}, {offset}");
    }
}
