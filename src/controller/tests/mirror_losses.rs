//! Tests of the mark that a mirror gets when this cluster may have lost copied records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::mirrors::{Site, create, ended_at, restore, source, spec};
use super::security::credential;
use super::world::{registration, text_id};
use crate::base::ids::{
    IncarnationId, LeaderEpoch, LogEnd, LogState, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId,
};
use crate::controller::{AdoptStrays, Command, RejectionCode, SetSecurityStage, is_promoted_by_restore};
use crate::metadata::mirrors::{LocalLoss, MirrorPhase, MirrorSpec, NameFilter};
use crate::metadata::nodes::{LogReport, Registration, StrayTopic};
use crate::metadata::security::SecurityStage;
use crate::metadata::users::ScramMechanism;

const FIRST: PartitionIndex = PartitionIndex(0);
const END: LogEnd = LogEnd { epoch: LeaderEpoch(0), offset: Offset(7) };

fn find_loss(site: &Site) -> Option<LocalLoss> {
    site.world.image.mirrors().local_loss(site.mirror).cloned()
}

/// Returns the command of a coordinator that has seen the current mark.
fn clear(site: &Site) -> Command {
    let index = find_loss(site).map_or(MetadataIndex(0), |loss| loss.index);
    Command::ClearMirrorLoss { mirror: site.mirror, index }
}

/// Deletes the copy of `orders`, lets the mirror create it again, and returns the id of the deleted one.
fn copy_again(site: &mut Site) -> TopicId {
    let deleted = site.orders;
    site.delete(deleted);
    assert_eq!(site.sync(vec![source("orders", 2)], None), []);
    site.orders = site.id("orders");
    deleted
}

/// Restarts the only replica of a topic's first partition, which then leads again with a log in `state`.
fn restart(site: &mut Site, topic: TopicId, state: LogState) {
    let read_state = |site: &Site| site.world.image.topics().get(topic).unwrap().partition(FIRST).unwrap().state;
    let node = read_state(site).leader.unwrap();
    let previous = site.world.epoch(node);
    site.world.fence(node.0);
    let incarnation = IncarnationId(text_id(&format!("again-{}", site.world.index)));
    site.world.join(Registration { incarnation, ..registration(node.0) }, Some(previous));

    let report = LogReport { leader_epoch: read_state(site).leader_epoch, state, end: Some(END) };
    let log_reports = Arc::new(BTreeMap::from([((topic, FIRST), report)]));
    site.world.run_ok(Command::ReportLogs { node, epoch: site.world.epoch(node), log_reports });
    assert_eq!(read_state(site).leader, Some(node));
}

fn restart_copy(site: &mut Site, state: LogState) {
    let orders = site.orders;
    restart(site, orders, state);
}

fn delete_without_grace(site: &mut Site) {
    site.world.defaults.delete_grace_ms = 0;
    copy_again(site);
}

fn restore_older_copy(site: &mut Site) {
    let older = copy_again(site);
    site.repeat(&clear(site));
    site.repeat(&restore(older, None, Some(site.orders)));
    site.orders = older;
}

fn restore_after_checkpoint(site: &mut Site) {
    site.delete(site.orders);
    site.repeat(&clear(site));
    site.repeat(&restore(site.orders, None, None));
}

fn adopt_partition(site: &mut Site) {
    let partitions = BTreeMap::from([(PartitionIndex(2), END)]);
    let stray = StrayTopic { name: "orders".to_owned(), partitions, ..StrayTopic::default() };
    let strays = Arc::new(BTreeMap::from([(site.orders, stray)]));
    let node = NodeId(1);
    site.world.run_ok(Command::ReportStrays { node, epoch: site.world.epoch(node), strays });
    let adoption = AdoptStrays {
        topic: site.orders,
        name: None,
        configs: Vec::new(),
        allow_deleted_records: false,
        partitions: Some(3),
    };
    site.world.run_ok(Command::AdoptStrays(adoption));
}

type Event = fn(&mut Site);

#[test]
fn each_way_to_lose_copied_records_prevents_a_promotion_until_the_loss_is_accepted() {
    let events: [Event; 8] = [
        |site| _ = copy_again(site),
        delete_without_grace,
        restore_older_copy,
        restore_after_checkpoint,
        |site| restart_copy(site, LogState::Truncated),
        |site| restart_copy(site, LogState::MaybeTruncated),
        adopt_partition,
        |site| site.world.recover(&[]),
    ];
    for (row, event) in events.into_iter().enumerate() {
        for is_whole in [false, true] {
            let mut site = Site::new();
            event(&mut site);
            let forced = site.force(&[site.orders], is_whole);
            for command in [forced.clone(), forced.clone().dry_run_if(true)] {
                let message = site.world.run(&command).1.unwrap_err().message;
                assert!(message.contains("records of topic orders"), "row {row}: {message}");
                assert_eq!(message.contains("--wait"), !site.world.recovery.has_happened(), "row {row}: {message}");
            }
            assert_eq!(site.run(&site.promote(&[site.orders], is_whole)), Err(RejectionCode::PolicyViolation));

            site.repeat(&site.accept(&[site.orders], is_whole));
            assert_eq!(site.phase(site.orders), MirrorPhase::Promoting, "row {row}");
            site.repeat(&forced);
        }
    }
}

#[test]
fn an_event_that_loses_no_copied_record_sets_no_mark() {
    let events: [Event; 5] = [
        |site| restart_copy(site, LogState::Intact),
        |site| assert_eq!(site.sync(vec![source("orders", 3)], None), []),
        |site| {
            let local = site.create_local("local");
            restart(site, local, LogState::Truncated);
            site.delete(local);
        },
        |site| {
            site.repeat(&site.force(&[site.orders], false));
            site.delete(site.orders);
        },
        |site| {
            let older = copy_again(site);
            site.repeat(&clear(site));
            site.repeat(&restore(older, Some("saved"), None));
        },
    ];
    for (row, event) in events.into_iter().enumerate() {
        let mut site = Site::new();
        event(&mut site);
        assert_eq!(find_loss(&site), None, "row {row}");
    }
}

#[test]
fn each_election_without_an_intact_log_sets_a_new_mark() {
    let mut site = Site::new();
    restart_copy(&mut site, LogState::MaybeTruncated);
    let late = clear(&site);
    restart_copy(&mut site, LogState::MaybeTruncated);
    site.repeat(&late);
    let message = site.world.run(&site.force(&[site.orders], true)).1.unwrap_err().message;
    assert!(message.contains("may have lost") && message.contains("all replicas"), "{message}");

    // The partition keeps its unclean epoch, which must not mark the mirror again.
    site.repeat(&clear(&site));
    restart_copy(&mut site, LogState::Intact);
    assert_eq!(find_loss(&site), None);
}

#[test]
fn a_loss_of_copied_offsets_marks_the_mirror_until_its_copies_are_promoted() {
    for name in ["__consumer_offsets", "__share_group_state"] {
        let mut site = Site::new();
        let offsets = site.create_local(name);
        restart(&mut site, offsets, LogState::Intact);
        assert_eq!(find_loss(&site), None, "{name}");

        restart(&mut site, offsets, LogState::MaybeTruncated);
        let message = site.world.run(&site.force(&[site.orders], true)).1.unwrap_err().message;
        assert!(message.contains(&format!("records of topic {name}")), "{message}");

        site.repeat(&clear(&site));
        site.repeat(&site.force(&[site.orders], false));
        restart(&mut site, offsets, LogState::Truncated);
        assert_eq!(find_loss(&site), None, "{name}");
    }
}

#[test]
fn a_filter_that_may_select_more_topics_or_groups_marks_the_mirror() {
    let select = |site: &mut Site, is_for_groups: bool, [include, exclude]: [&str; 2]| {
        let split = |patterns: &str| patterns.split_whitespace().map(str::to_owned).collect::<Vec<String>>();
        let filter = NameFilter { include: split(include), exclude: split(exclude) };
        let altered = if is_for_groups {
            MirrorSpec { groups: filter, ..spec() }
        } else {
            MirrorSpec { topics: filter, ..spec() }
        };
        site.repeat(&site.alter(altered));
    };

    // Each row has the included and the excluded patterns, before and after the change.
    for (old, new, is_wider) in [
        (["a", ""], ["a b", ""], true),
        (["a", ""], ["", ""], true),
        (["", "a b"], ["", "a"], true),
        (["a b", ""], ["b", "c"], false),
        (["", "a"], ["b", "a"], false),
        (["", "a"], ["", ".*"], false),
        (["", ".*"], ["", "a"], true),
    ] {
        for is_for_groups in [false, true] {
            let mut site = Site::new();
            select(&mut site, is_for_groups, old);
            site.repeat(&clear(&site));
            select(&mut site, is_for_groups, new);
            let is_refused = site.run(&site.force(&[site.orders], true)).is_err();
            assert_eq!(is_refused, is_wider, "{old:?} to {new:?}, for groups: {is_for_groups}");
        }
    }
}

#[test]
fn a_group_without_offsets_marks_the_mirror() {
    let mut site = Site::new();
    let mark = Command::MarkMirror { mirror: site.mirror, missing_topics: Vec::new() };
    site.repeat(&mark);
    assert!(site.run(&site.force(&[site.orders], true)).is_err(), "the mark should prevent a forced promotion");

    site.repeat(&clear(&site));
    assert!(site.run(&site.force(&[site.orders], true)).is_ok(), "the mark should have ended");
    site.repeat(&mark);
    assert_eq!(find_loss(&site), None, "nothing could clear the mark of a promoted mirror");
}

#[test]
fn a_missing_topic_replaces_the_mark_and_is_named_by_the_error() {
    let mut site = Site::new();
    site.repeat(&Command::MarkMirror { mirror: site.mirror, missing_topics: Vec::new() });
    let late = clear(&site);
    site.repeat(&Command::MarkMirror { mirror: site.mirror, missing_topics: vec!["payroll".to_owned()] });
    site.repeat(&late);

    let forced = site.force(&[site.orders], false);
    let message = site.world.run(&forced).1.unwrap_err().message;
    assert!(message.contains("topic payroll has no copy here") && message.contains("--exclude-topics"), "{message}");

    site.repeat(&Command::MarkMirror { mirror: site.mirror, missing_topics: Vec::new() });
    assert!(find_loss(&site).is_some_and(|loss| loss.missing_topics.is_empty()), "only a checkpoint ends the mark");
}

#[test]
fn a_topic_that_joins_other_topics_marks_the_mirror() {
    let mut site = Site::new();
    assert_eq!(site.sync(vec![source("bills", 1)], None), []);
    let late = clear(&site);
    assert_eq!(site.sync(vec![source("refunds", 1)], None), []);
    site.repeat(&late);

    let forced = site.force(&[site.orders], false);
    let message = site.world.run(&forced).1.unwrap_err().message;
    assert!(message.contains("has joined the mirror") && message.contains("Unless the topic is new"), "{message}");
    site.catch_up();
    site.repeat(&forced);
}

/// Adds a mirror without topics, for which the site's commands are from now on.
fn switch_to_new_mirror(site: &mut Site) {
    site.world.run_ok(create("new", spec()));
    site.mirror = site.world.image.mirrors().named("new").unwrap().id;
}

#[test]
fn only_the_topics_of_the_first_command_set_no_mark() {
    let mut site = Site::new();
    switch_to_new_mirror(&mut site);
    let sources = |numbers: Range<usize>| numbers.map(|number| source(&format!("t{number}"), 1)).collect::<Vec<_>>();
    assert_eq!(site.sync(sources(0..3), None), []);
    assert_eq!(find_loss(&site), None);

    // One checkpoint is enough, however many commands have linked the other topics.
    assert_eq!(site.sync(sources(3..15), None), []);
    assert_eq!(site.sync(sources(15..20), None), []);
    assert!(find_loss(&site).is_some_and(|loss| loss.topics.is_empty() && !loss.has_more_topics));
    site.catch_up();
    let topics: Vec<TopicId> = site.world.image.mirrors().topics_of(site.mirror).map(|(topic, _)| topic).collect();
    site.repeat(&site.promote(&topics, true));
}

#[test]
fn a_reversal_sets_no_mark() {
    let mut site = Site::new();
    switch_to_new_mirror(&mut site);
    let mirror = site.mirror;
    site.repeat(&Command::PauseMirror { mirror });

    // A reversal that is repeated may demote another topic.
    let topics = ["a", "b"].map(|name| site.create_local(name));
    for topic in topics {
        site.repeat(&Command::DemoteTopics { mirror, topics: vec![(topic, TopicId(text_id("x")))] });
        site.orders = topic;
        (0..2).for_each(|index| site.report(index, MirrorPhase::Demoting, ended_at(0, false)));
    }
    site.repeat(&Command::FollowSource { mirror, topics: topics.to_vec() });
    assert_eq!(find_loss(&site), None);
}

#[test]
fn the_mark_of_a_recovery_is_a_loss_even_if_the_mirror_has_no_copies() {
    let mut site = Site::new();
    switch_to_new_mirror(&mut site);
    site.world.recover(&[]);
    assert_eq!(find_loss(&site).unwrap().to_string(), "this cluster may have lost copied records of some topics");
}

#[test]
fn only_a_coordinator_that_has_seen_the_latest_loss_clears_the_mark() {
    let mut site = Site::new();
    site.sync(vec![source("bills", 1)], None);
    copy_again(&mut site);
    let late = clear(&site);
    site.delete(site.id("bills"));
    site.repeat(&late);
    site.repeat(&Command::PauseMirror { mirror: site.mirror });
    let loss = find_loss(&site).unwrap();
    assert_eq!(loss.to_string(), "this cluster may have lost copied records of topics bills, orders");

    site.repeat(&clear(&site));
    site.repeat(&site.force(&[site.orders], true));
}

#[test]
fn the_loss_of_one_topic_prevents_the_promotion_of_each_other_one() {
    let mut site = Site::new();
    site.sync(vec![source("bills", 1), source("refunds", 1)], None);
    site.catch_up();
    site.delete(site.id("bills"));
    assert_eq!(site.run(&site.force(&[site.orders], false)), Err(RejectionCode::PolicyViolation));
    site.repeat(&site.accept(&[site.orders], false));
    assert_eq!(site.run(&site.force(&[site.id("refunds")], false)), Err(RejectionCode::PolicyViolation));
}

#[test]
fn a_mark_names_a_bounded_number_of_topics() {
    let mut site = Site::new();
    let names: Vec<String> = (0..=LocalLoss::MAX_TOPICS).map(|number| format!("t{number}")).collect();
    site.sync(names.iter().map(|name| source(name, 1)).collect(), None);
    for name in &names {
        assert!(find_loss(&site).is_none_or(|loss| !loss.has_more_topics), "all topics before {name} should be listed");
        site.delete(site.id(name));
    }
    let loss = find_loss(&site).unwrap();
    assert_eq!(loss.topics.len(), LocalLoss::MAX_TOPICS);
    assert!(loss.has_more_topics && loss.to_string().ends_with("and others"), "{loss}");

    // A status has no names for a caller who may see none of the topics.
    assert_eq!(LocalLoss::describe(&[], true, None), "this cluster may have lost copied records of some topics");

    // The harness compares the hash with that of a snapshot, which has no trace of the mark.
    site.repeat(&Command::DeleteMirror { mirror: site.mirror, delete_topics: true });
}

#[test]
fn a_restore_counts_as_a_promotion_if_the_copy_cannot_return_to_its_mirror() {
    let mut site = Site::new();
    let local = site.create_local("local");
    site.delete(local);
    site.delete(site.orders);
    let is_promoted = |site: &Site| {
        let restores = [(site.orders, "orders"), (site.orders, "saved"), (local, "saved")];
        restores.map(|(topic, name)| is_promoted_by_restore(&site.world.image, topic, name))
    };
    assert_eq!(is_promoted(&site), [false, true, false]);
    site.repeat(&Command::DeleteMirror { mirror: site.mirror, delete_topics: false });
    assert_eq!(is_promoted(&site), [true, true, false]);
}

#[test]
fn a_restore_that_was_checked_before_its_mirror_was_deleted_is_refused() {
    let mut site = Site::new();
    site.delete(site.orders);
    let checked = Command::RestoreTopic {
        topic: site.orders,
        name: None,
        replaced: None,
        accepted_losses: Vec::new(),
        may_promote: false,
        condition: None,
    };
    site.world.run_ok(checked.clone().dry_run_if(true));
    site.repeat(&Command::DeleteMirror { mirror: site.mirror, delete_topics: false });
    assert_eq!(site.run(&checked), Err(RejectionCode::PolicyViolation));
    site.repeat(&restore(site.orders, None, None));
}

#[test]
fn only_the_promotion_of_the_whole_mirror_ends_an_operators_pause() {
    let mut site = Site::new();
    site.repeat(&Command::PauseMirror { mirror: site.mirror });
    site.repeat(&site.accept(&[site.orders], false));
    assert!(site.world.image.mirrors().get(site.mirror).unwrap().is_paused, "other topics should stay paused");
    site.repeat(&site.accept(&[site.orders], true));
    assert!(!site.world.image.mirrors().get(site.mirror).unwrap().is_paused, "late writes should be looked for");
}

#[test]
fn a_promoted_mirror_that_was_recovered_or_is_unchecked_waits_to_be_resumed() {
    for is_recovered in [true, false] {
        let mut site = Site::new();
        if is_recovered {
            site.world.recover(&[]);
        } else {
            let admin_credentials = vec![(ScramMechanism::Sha256, credential(ScramMechanism::Sha256, "secret", 4096))];
            let request = SetSecurityStage { stage: SecurityStage::Audit, admin_credentials };
            site.world.run_ok(Command::SetSecurityStage(request));
        }
        site.repeat(&site.accept(&[site.orders], true));
        assert!(site.world.image.mirrors().get(site.mirror).unwrap().is_paused, "recovered: {is_recovered}");
        site.repeat(&Command::ResumeMirror { mirror: site.mirror });
        assert!(!site.world.image.mirrors().get(site.mirror).unwrap().is_paused, "recovered: {is_recovered}");
    }
}
