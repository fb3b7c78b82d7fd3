//! Tests of the pure parts of streams groups: the topology and the assignor.

use std::collections::BTreeSet;

use super::assignor::{MemberSpec, MemberTasks, TaskSpec, assign};
use super::status::StreamsStatus;
use super::topology::{Layout, Topology, resolve};
use super::validation::read_topology;
use crate::base::ids::{MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::rng::Rng;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::tests::fixtures::for_seeds;
use crate::kafka_wire::messages::streams_group_heartbeat::{self as wire, CopartitionGroup, Subtopology, TopicInfo};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::partitions::Partition;
use crate::metadata::{Image, MetadataRecord};

fn image(topics: &[(&str, usize)]) -> Image {
    let mut image = Image::default();
    for (index, (name, count)) in topics.iter().enumerate() {
        let topic = TopicId(Uuid([index as u8 + 1; 16]));
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: Default::default() }; *count];
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: (*name).to_owned() });
        let created = MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions };
        image.apply(MetadataIndex(1), &created);
    }
    image
}

fn internal(name: &str) -> TopicInfo {
    TopicInfo { name: name.into(), ..TopicInfo::default() }
}

/// Builds a subtopology from its source topics, and the repartition topics that it reads and writes.
fn subtopology(id: usize, sources: &[&str], reads: &[&str], writes: &[&str]) -> Subtopology {
    Subtopology {
        subtopology_id: id.to_string().into(),
        source_topics: sources.iter().copied().map(Text::from).collect(),
        repartition_source_topics: reads.iter().copied().map(internal).collect(),
        repartition_sink_topics: writes.iter().copied().map(Text::from).collect(),
        ..Subtopology::default()
    }
}

fn joined(sources: &[i16], repartitioned: &[i16]) -> CopartitionGroup {
    let source_topics = sources.to_vec();
    CopartitionGroup { source_topics, repartition_source_topics: repartitioned.to_vec(), ..Default::default() }
}

fn read(subtopologies: Vec<Subtopology>) -> Result<Topology, GroupError> {
    read_topology(&wire::Topology { subtopologies, ..Default::default() }, &Owner::CLUSTER)
}

fn missing(layout: &Layout) -> Vec<(&str, i32)> {
    layout.missing_topics.iter().map(|topic| (topic.name.as_str(), topic.num_partitions)).collect()
}

fn reason(layout: &Layout) -> (StreamsStatus, &str) {
    let (status, detail) = layout.not_ready.as_ref().unwrap();
    (*status, detail.as_str())
}

#[test]
fn a_topology_waits_for_its_source_topics_and_then_for_its_internal_topics() {
    let mut second = subtopology(1, &["users"], &["by-user"], &[]);
    second.state_changelog_topics.push(internal("store"));
    second.copartition_groups.push(joined(&[0], &[0]));
    let topology = read(vec![second, subtopology(0, &["clicks"], &[], &["by-user"])]).unwrap();

    let layout = resolve(&topology, &image(&[]), 0);
    assert_eq!(reason(&layout), (StreamsStatus::MissingSourceTopics, "Source topics clicks, users are missing."));

    let layout = resolve(&topology, &image(&[("clicks", 8), ("users", 3)]), 0);
    assert_eq!(reason(&layout), (StreamsStatus::MissingInternalTopics, "Internal topics are missing: by-user, store"));
    assert_eq!(missing(&layout), [("by-user", 3), ("store", 3)]);
    assert_eq!(layout.missing_topics[0].replication_factor, -1);

    let layout = resolve(&topology, &image(&[("clicks", 8), ("users", 3), ("by-user", 3), ("store", 2)]), 0);
    let detail = "Existing topic store has different number of partitions: expected 3, found 2";
    assert_eq!(reason(&layout), (StreamsStatus::IncorrectlyPartitionedTopics, detail));

    let layout = resolve(&topology, &image(&[("clicks", 8), ("users", 3), ("by-user", 3), ("store", 3)]), 0);
    assert_eq!(layout.not_ready, None);
    assert_eq!(layout.task_counts, [8, 3]);
}

#[test]
fn joined_topics_must_have_the_same_number_of_partitions() {
    let image = image(&[("a", 2), ("b", 3)]);
    let mut join = subtopology(0, &["a", "b"], &["r"], &["r"]);
    let unequal = "Following topics do not have the same number of partitions: [{a=2, b=3}]";
    join.copartition_groups = vec![joined(&[0, 1], &[])];
    assert_eq!(reason(&resolve(&read(vec![join.clone()]).unwrap(), &image, 0)).1, unequal);

    let undone = "Following topics do not have the same number of partitions: [{a=2, r=3}]";
    join.copartition_groups = vec![joined(&[0], &[0]), joined(&[1], &[0])];
    assert_eq!(reason(&resolve(&read(vec![join.clone()]).unwrap(), &image, 0)).1, undone);

    join.repartition_source_topics[0].partitions = 5;
    let layout = resolve(&read(vec![join]).unwrap(), &image, 0);
    assert!(reason(&layout).1.starts_with("Number of partitions [5] of repartition topic [r] doesn't match"));
}

#[test]
fn the_cycle_of_a_foreign_key_join_is_resolved() {
    let left = subtopology(0, &["left"], &["responses"], &["subscriptions"]);
    let right = subtopology(1, &["right"], &["subscriptions"], &["responses"]);
    let layout = resolve(&read(vec![left, right]).unwrap(), &image(&[("left", 2), ("right", 4)]), 0);
    assert_eq!(missing(&layout), [("responses", 4), ("subscriptions", 2)]);
}

#[test]
fn the_longest_chain_is_resolved_against_the_order_of_its_ids() {
    let name = |index: usize| format!("r{index}");
    let link = |index: usize| subtopology(index, &[], &[name(index + 1).as_str()], &[name(index).as_str()]);
    let mut chain: Vec<Subtopology> = (0..999).map(link).collect();
    chain.push(subtopology(999, &["in"], &[], &["r999"]));
    let layout = resolve(&read(chain).unwrap(), &image(&[("in", 20)]), 0);
    assert_eq!(layout.missing_topics.len(), 500, "one request creates at most 10,000 partitions");
    assert!(layout.missing_topics.iter().all(|topic| topic.num_partitions == 20));
}

#[test]
fn invalid_topologies_are_explained() {
    let plain = || subtopology(0, &["a"], &[], &[]);
    let with_partitions = |partitions: i32| vec![TopicInfo { partitions, ..internal("r") }];
    let cases: Vec<(Vec<Subtopology>, &str)> = vec![
        (vec![subtopology(0, &[], &["x"], &["y"]), subtopology(1, &[], &["y"], &["x"])], "depends on a cycle"),
        (vec![subtopology(0, &["a"], &["x"], &[])], "No subtopology writes to x"),
        (vec![subtopology(0, &[], &[], &[])], "No source topics"),
        (vec![plain(), plain()], "more than one subtopology"),
        (vec![Subtopology { copartition_groups: vec![joined(&[1], &[])], ..plain() }], "out of range"),
        (vec![Subtopology { copartition_groups: vec![joined(&[-1], &[])], ..plain() }], "out of range"),
        (vec![Subtopology { repartition_source_topics: with_partitions(i32::MAX), ..plain() }], "asks for"),
        (vec![Subtopology { state_changelog_topics: with_partitions(1), ..plain() }], "undefined partition count"),
        (vec![Subtopology { subtopology_id: "x".repeat(65).into(), ..plain() }], "65 bytes in the id"),
        (vec![plain(); 1_001], "1001 subtopologies"),
        (vec![Subtopology { source_topics: vec![Text::from("a"); 10_001], ..plain() }], "10001 topics"),
        (vec![Subtopology { source_topics: vec![Text::from("a".repeat(200)); 5_000], ..plain() }], "1000001 bytes"),
    ];
    for (subtopologies, expected) in cases {
        let error = read(subtopologies).unwrap_err();
        assert_eq!(error.code, ErrorCode::StreamsInvalidTopology);
        assert!(error.message.contains(expected), "{}", error.message);
    }
}

#[test]
fn standbys_count_towards_the_limit_on_tasks() {
    let mut stateful = subtopology(0, &["a"], &[], &[]);
    stateful.state_changelog_topics.push(internal("store"));
    let topology = read(vec![stateful]).unwrap();
    let image = image(&[("a", 100)]);
    assert!(!resolve(&topology, &image, 499).is_too_large);

    let layout = resolve(&topology, &image, 500);
    assert!(layout.is_too_large);
    assert!(layout.missing_topics.is_empty());
}

/// Runs the assignor, checks its guarantees, and makes the result the previous assignment of the `members`.
fn rebalance(tasks: &[TaskSpec], members: &mut [MemberSpec], standby_replicas: usize) {
    let assigned = assign(tasks, members, standby_replicas);
    let mut owners = vec![0; tasks.len()];
    let mut holders: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); tasks.len()];
    let fair_share = tasks.len() / members.len();
    for (member, own) in members.iter_mut().zip(assigned) {
        assert!((fair_share..=fair_share + 1).contains(&own.active.len()), "the active tasks are not balanced");
        let kept = own.active.iter().filter(|task| member.previous.active.contains(task)).count();
        assert!(kept >= member.previous.active.len().min(fair_share), "a task moved without need");
        for task in &own.active {
            owners[*task] += 1;
        }
        for task in own.active.iter().chain(&own.standby) {
            assert!(holders[*task].insert(member.process), "a process has a task twice");
        }
        member.previous = own;
    }
    assert!(owners.iter().all(|count| *count == 1), "a task is not active exactly once");

    let processes: BTreeSet<usize> = members.iter().map(|member| member.process).collect();
    let copies = processes.len().min(1 + standby_replicas);
    for (task, holders) in tasks.iter().zip(holders) {
        assert_eq!(holders.len(), if task.is_stateful { copies } else { 1 });
    }
}

fn new_member(process: usize) -> MemberSpec {
    MemberSpec { process, previous: MemberTasks::default() }
}

fn stateful_tasks(count: i32) -> Vec<TaskSpec> {
    (0..count).map(|partition| TaskSpec { partition, is_stateful: true }).collect()
}

#[test]
fn random_assignments_are_complete_balanced_and_sticky() {
    for_seeds("GROUP", 100, |seed| {
        let mut rng = Rng::new(seed);
        let count = rng.below(40) as i32;
        let tasks: Vec<TaskSpec> =
            (0..count).map(|index| TaskSpec { partition: index % 7, is_stateful: rng.one_in(2) }).collect();
        let processes = 1 + rng.below(4);
        let mut members: Vec<MemberSpec> = (0..processes).map(new_member).collect();
        for _ in 0..10 {
            // The first members stay, so that every process keeps one.
            if members.len() > processes && rng.one_in(3) {
                members.remove(processes + rng.below(members.len() - processes));
            } else {
                members.push(new_member(rng.below(processes)));
            }
            rebalance(&tasks, &mut members, rng.below(3));
        }
        0
    });
}

#[test]
fn the_tasks_of_a_lost_member_go_to_the_processes_that_have_their_standbys() {
    let member = |process: usize, active: usize, standby: usize| MemberSpec {
        process,
        previous: MemberTasks { active: vec![active], standby: vec![standby] },
    };
    let assigned = assign(&stateful_tasks(4), &[member(0, 0, 3), member(1, 1, 2)], 1);
    assert_eq!(assigned[0], MemberTasks { active: vec![0, 3], standby: vec![1, 2] });
    assert_eq!(assigned[1], MemberTasks { active: vec![1, 2], standby: vec![0, 3] });
}

#[test]
fn a_large_group_is_assigned() {
    let tasks = stateful_tasks(10_000);
    let mut members: Vec<MemberSpec> = (0..1_000).map(|index| new_member(index / 4)).collect();
    rebalance(&tasks, &mut members, 2);
    members.truncate(900);
    rebalance(&tasks, &mut members, 2);
}
