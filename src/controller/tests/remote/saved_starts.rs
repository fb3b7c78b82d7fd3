//! Tests of the starts that brokers report after a loss of the metadata (T6).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{CONFIRM, DISABLE, FIRST, Site, segments};
use crate::base::ids::{LeaderEpoch, LogEnd, LogState, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::controller::tests::world::World;
use crate::controller::{AdoptStrays, Command, CreatePartitions, NewPartitions, RejectionCode, RemoteAction};
use crate::metadata::nodes::{LogReport, StrayTopic};
use crate::metadata::remote::{LogRecovery, RemoteLog};
use crate::metadata::saved_start::{SavedStart, SavedStarts, TieringPhase};

const END: LogEnd = LogEnd { epoch: LeaderEpoch(0), offset: Offset(60) };

fn tiered(leader_epoch: i32, offset: i64) -> SavedStart {
    let deletion = SavedStart::after_tiering(LeaderEpoch(leader_epoch), Offset(offset));
    SavedStart { tiering: TieringPhase::Active, ..deletion }
}

fn placeholder(saved_start: SavedStart) -> RemoteLog {
    RemoteLog { recovery: Some(LogRecovery { saved_start, ..LogRecovery::default() }), ..RemoteLog::default() }
}

fn report_starts(site: &mut Site, node: i32, saved_starts: SavedStarts) {
    let node = NodeId(node);
    let epoch = site.world.epoch(node);
    site.world.run_ok(Command::ReportSavedStarts { node, epoch, saved_starts: Arc::new(saved_starts) });
}

/// Reports the start and then the log of both partitions of each topic, as a broker does.
fn report(site: &mut Site, node: i32, starts: &[(TopicId, SavedStart)]) {
    let mut saved_starts = SavedStarts::new();
    let mut log_reports = BTreeMap::new();
    for (topic, saved_start) in starts.iter().copied() {
        let leader_epoch = site.state(topic).leader_epoch;
        for key in [(topic, FIRST), (topic, PartitionIndex(1))] {
            saved_starts.insert(key, saved_start);
            log_reports.insert(key, LogReport { leader_epoch, state: LogState::Intact, end: Some(END) });
        }
    }
    saved_starts.retain(|_, start| *start != SavedStart::NONE);
    report_starts(site, node, saved_starts);

    let node = NodeId(node);
    site.apply(&Command::ReportLogs { node, epoch: site.world.epoch(node), log_reports: Arc::new(log_reports) });
}

#[test]
fn the_latest_saved_start_counts_whichever_replica_has_it() {
    let compacted = |start: SavedStart| start.outdating(MetadataIndex(9));
    for (first, second, expected) in [
        (tiered(0, 10), tiered(0, 30), tiered(0, 30)),
        (tiered(0, 30), SavedStart::NONE, tiered(0, 30)),
        // The offsets from 20 to 30 were assigned again while the first replica was away.
        (tiered(0, 30), tiered(4, 20), tiered(4, 20)),
        (tiered(4, 20), tiered(0, 30), tiered(4, 20)),
        (compacted(tiered(0, 30)), tiered(4, 20), compacted(tiered(4, 20))),
    ] {
        let mut site = Site::new();
        let orders = site.create_uploaded("orders");
        let log = site.log(orders).unwrap();
        site.world.recover(&[]);
        site.start(1);
        site.start(2);
        report(&mut site, 1, &[(orders, first)]);
        report(&mut site, 2, &[(orders, second)]);
        assert_eq!(site.log(orders).unwrap().recovery.unwrap().saved_start, expected, "{first:?} and {second:?}");

        // Only the leader can check whether the start applies to its records.
        site.apply(&site.change(orders, CONFIRM));
        assert_eq!(site.log(orders), Some(log));
    }
}

#[test]
fn a_replica_that_was_tiered_begins_a_search_even_if_no_broker_has_a_store() {
    let mut site = Site { world: World::with_nodes(2) };
    let orders = site.create("orders", &[]);
    let plain = site.create("plain", &[]);
    site.world.recover(&[]);
    site.start_with(1, |registration| registration.has_remote_store = false);

    let saved_start = tiered(0, 10);
    let ended = SavedStart { tiering: TieringPhase::Ended, ..saved_start };
    report(&mut site, 1, &[(orders, saved_start), (plain, ended)]);
    assert_eq!(site.log(orders), Some(placeholder(saved_start)));
    assert_eq!(site.log(plain), Some(RemoteLog::removed(None)));

    // A search that begins after the report must respect it too.
    site.start(2);
    assert_eq!(site.log(plain), Some(placeholder(ended)));
}

#[test]
fn a_search_that_a_stale_report_begins_gets_the_latest_start() {
    let mut site = Site { world: World::with_nodes(2) };
    let orders = site.create("orders", &[]);
    site.world.recover(&[]);
    let latest = SavedStart::after_tiering(LeaderEpoch(0), Offset(25));
    for (node, start) in [(1, latest), (2, tiered(0, 0))] {
        site.start_with(node, |registration| registration.has_remote_store = false);
        report_starts(&mut site, node, SavedStarts::from([((orders, FIRST), start)]));
    }
    assert_eq!(site.log(orders), Some(placeholder(latest)));
}

#[test]
fn reports_add_up_until_an_empty_one_or_a_recovery() {
    let mut site = Site::new();
    let orders = site.create("orders", &[]);
    let count = |site: &Site| site.world.image.nodes().get(NodeId(1)).unwrap().saved_starts.len();
    let starts = |index| SavedStarts::from([((orders, PartitionIndex(index)), tiered(0, 10))]);
    for (report, expected) in [(starts(2), 1), (starts(3), 2), (starts(2), 2), (SavedStarts::new(), 0), (starts(2), 1)]
    {
        report_starts(&mut site, 1, report);
        assert_eq!(count(&site), expected);
    }
    site.world.recover(&[]);
    assert_eq!(count(&site), 0);
}

#[test]
fn a_partition_that_is_added_again_begins_after_the_epoch_of_its_saved_start() {
    let mut site = Site::new();
    let orders = site.create("orders", &[]);
    let index = PartitionIndex(2);
    report_starts(&mut site, 1, SavedStarts::from([((orders, index), tiered(5, 1000))]));

    let topics = vec![NewPartitions { name: "orders".to_owned(), count: 3, assignments: None }];
    site.world.run_ok(Command::CreatePartitions(CreatePartitions { topics }));
    let state = site.world.image.topics().get(orders).unwrap().partition(index).unwrap().state;
    assert_eq!(state.leader_epoch, LeaderEpoch(6));
}

#[test]
fn a_tiered_topic_gets_no_further_partitions_until_every_broker_has_reported() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    site.world.recover(&[]);
    let expand = |site: &mut Site| {
        let topics = vec![NewPartitions { name: "orders".to_owned(), count: 3, assignments: None }];
        site.world.run_ok(Command::CreatePartitions(CreatePartitions { topics }));
        site.world.image.topics().get(orders).unwrap().partition_count()
    };
    site.start(1);
    assert_eq!(expand(&mut site), 2);

    let key = (orders, PartitionIndex(2));
    site.start(2);
    report_starts(&mut site, 2, SavedStarts::from([(key, tiered(0, 30))]));
    assert_eq!(expand(&mut site), 3);
    assert_eq!(site.world.image.remote().log(key.0, key.1), Some(placeholder(tiered(0, 30))));
}

#[test]
fn giving_up_remote_records_keeps_a_start_that_was_reported_before() {
    let mut site = Site { world: World::with_nodes(2) };
    let orders = site.create("orders", &[]);
    site.world.recover(&[]);
    site.start_with(1, |registration| registration.has_remote_store = false);
    let ended = SavedStart::after_tiering(LeaderEpoch(0), Offset(25));
    report_starts(&mut site, 1, SavedStarts::from([((orders, FIRST), ended)]));

    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
    assert_eq!(site.log(orders).unwrap().recovery.unwrap().saved_start, ended);
}

#[test]
fn a_start_that_is_reported_after_the_election_changes_no_log() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    site.world.recover(&[]);
    for node in [1, 2] {
        site.start(node);
        report(&mut site, node, &[(orders, tiered(0, 10))]);
    }
    let log = site.log(orders);
    report_starts(&mut site, 1, SavedStarts::from([((orders, FIRST), tiered(0, 30))]));
    assert_eq!(site.log(orders), log);

    // The brokers keep their starts until the leader has saved the latest one.
    assert!(site.world.image.may_lack_start((orders, FIRST)));
    site.apply(&site.change(orders, CONFIRM));
    assert!(!site.world.image.may_lack_start((orders, FIRST)));
}

#[test]
fn only_a_new_order_to_give_up_remote_records_skips_the_search() {
    let mut site = Site::new();
    let plain = site.create("plain", &[]);
    let earlier = site.create("earlier", &DISABLE);
    site.world.recover(&[]);
    assert_eq!(site.set_topic("earlier", &[("retention.ms", "5")]), Ok(()));
    assert_eq!(site.set_topic("plain", &DISABLE), Ok(()));
    assert_eq!([earlier, plain].map(|topic| site.log(topic).unwrap().skips_store()), [false, true]);

    site.world.recover(&[]);
    assert_eq!(site.log(plain), Some(RemoteLog::UNKNOWN));
}

#[test]
fn giving_up_remote_records_leaves_the_saved_start_for_the_leader_to_apply() {
    for is_elected in [false, true] {
        let mut site = Site::new();
        let orders = site.create_uploaded("orders");
        site.world.recover(&[]);
        if !is_elected {
            assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
        }
        for node in [1, 2] {
            site.start(node);
            report(&mut site, node, &[(orders, tiered(0, 30))]);
        }
        assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
        let log = site.log(orders).unwrap();
        assert_eq!(log.recovery.map(|it| (it.saved_start, it.skips_store)), Some((tiered(0, 30), true)));

        // A search that had begun before the order must not switch tiering on again.
        let (previous, segments) = (log.version, Some(segments(700)));
        let adoption = RemoteAction::Commit { previous, version: site.new_id(), start: Offset(0), segments };
        site.ignore(&site.change(orders, adoption));

        site.apply(&site.change(orders, RemoteAction::AdvanceStart(Offset(30))));
        site.apply(&site.change(orders, CONFIRM));
        assert_eq!(site.log(orders), Some(RemoteLog { start: Offset(30), ..log.confirmed() }));
    }
}

#[test]
fn a_placeholder_leaves_a_removed_log_if_the_store_may_have_records() {
    let mut site = Site::new();
    let [plain, skipped, known] = ["plain", "skipped", "known"].map(|name| site.create(name, &[]));
    site.world.recover(&[]);
    assert_eq!(site.set_topic("skipped", &DISABLE), Ok(()));
    for node in [1, 2] {
        site.start(node);
        report(&mut site, node, &[(plain, SavedStart::NONE), (skipped, SavedStart::NONE), (known, tiered(0, 0))]);
    }

    assert_eq!(site.set_topic("skipped", &[("remote.storage.enable", "true")]), Err(RejectionCode::InvalidConfig));

    // Only an operator's order gives the log a version, which lets the keeper delete the earlier objects.
    for (topic, expected) in [(plain, None), (skipped, Some((true, true))), (known, Some((true, false)))] {
        site.apply(&site.change(topic, CONFIRM));
        assert_eq!(site.log(topic).map(|log| (log.is_removed, log.version.is_some())), expected);
    }
}

#[test]
fn an_order_to_give_up_remote_records_also_covers_a_search_that_a_later_report_begins() {
    let mut site = Site { world: World::with_nodes(2) };
    let orders = site.create("orders", &[]);
    site.world.recover(&[]);
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));

    site.start_with(1, |registration| registration.has_remote_store = false);
    report(&mut site, 1, &[(orders, tiered(0, 10))]);
    let recovery = site.log(orders).unwrap().recovery.unwrap();
    assert_eq!((recovery.saved_start, recovery.skips_store), (tiered(0, 10), true));
}

#[test]
fn an_adopted_partition_gets_the_latest_start_even_of_a_broker_without_a_stray() {
    [Site::new(), Site { world: World::with_nodes(2) }].into_iter().for_each(check_adoption);
}

fn check_adoption(mut site: Site) {
    let topic = site.create("orders", &[]);
    let index = PartitionIndex(2);
    let node = NodeId(1);
    let stray = StrayTopic { name: "orders".to_owned(), partitions: [(index, END)].into(), ..StrayTopic::default() };
    let strays = Arc::new(BTreeMap::from([(topic, stray)]));
    site.apply(&Command::ReportStrays { node, epoch: site.world.epoch(node), strays });

    // The second node has lost its logs, including the only one of a further partition.
    let lost = PartitionIndex(3);
    report_starts(&mut site, 1, SavedStarts::from([((topic, index), tiered(6, 10))]));
    report_starts(&mut site, 2, SavedStarts::from([index, lost].map(|index| ((topic, index), tiered(7000, 30)))));

    let adoption =
        AdoptStrays { topic, name: None, configs: Vec::new(), allow_deleted_records: false, partitions: Some(3) };
    site.world.run_ok(Command::AdoptStrays(adoption));
    let expected = placeholder(tiered(7000, 30));
    assert_eq!(site.world.image.remote().log(topic, index), Some(expected));
    assert_eq!(site.world.image.remote().log(topic, lost), None);

    let state = site.world.image.topics().get(topic).unwrap().partition(index).unwrap().state;
    assert_eq!(state.unclean_epoch, Some(LeaderEpoch(7001)));
}
