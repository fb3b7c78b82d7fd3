//! Tests of the starts that replicas report after a loss of the metadata (T6).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{DISABLE, FIRST, Site, segments};
use crate::base::ids::{LeaderEpoch, LogEnd, LogState, NodeId, Offset, PartitionIndex, TopicId};
use crate::controller::tests::world::World;
use crate::controller::{AdoptStrays, Command, RejectionCode, RemoteAction};
use crate::metadata::nodes::{LogReport, StrayTopic};
use crate::metadata::remote::RemoteLog;
use crate::metadata::saved_start::SavedStart;

const END: LogEnd = LogEnd { epoch: LeaderEpoch(0), offset: Offset(60) };

fn tiered(leader_epoch: i32, offset: i64) -> SavedStart {
    SavedStart { leader_epoch: LeaderEpoch(leader_epoch), offset: Offset(offset), is_tiered: true }
}

/// Reports both partitions of each topic.
fn report(site: &mut Site, node: i32, starts: &[(TopicId, SavedStart)]) {
    let mut log_reports = BTreeMap::new();
    for (topic, saved_start) in starts.iter().copied() {
        let leader_epoch = site.state(topic).leader_epoch;
        let report = LogReport { leader_epoch, state: LogState::Intact, end: Some(END), saved_start };
        log_reports.extend([FIRST, PartitionIndex(1)].map(|index| ((topic, index), report)));
    }
    let node = NodeId(node);
    site.apply(&Command::ReportLogs { node, epoch: site.world.epoch(node), log_reports: Arc::new(log_reports) });
}

#[test]
fn the_latest_saved_start_counts_whichever_replica_has_it() {
    for (first, second, expected) in [
        (tiered(0, 10), tiered(0, 30), tiered(0, 30)),
        (tiered(0, 30), SavedStart::NONE, tiered(0, 30)),
        // The offsets from 20 to 30 were assigned again while the first replica was away.
        (tiered(0, 30), tiered(4, 20), tiered(4, 20)),
        (tiered(4, 20), tiered(0, 30), tiered(4, 20)),
    ] {
        let mut site = Site::new();
        let orders = site.create_uploaded("orders");
        let log = site.log(orders).unwrap();
        site.world.recover(&[]);
        site.start(1);
        site.start(2);
        report(&mut site, 1, &[(orders, first)]);
        report(&mut site, 2, &[(orders, second)]);
        assert_eq!(site.log(orders).unwrap().saved_start, expected, "{first:?} and {second:?}");

        // Only the leader can check whether the start applies to its records.
        site.apply(&site.change(orders, RemoteAction::Confirm));
        assert_eq!(site.log(orders), Some(log));
    }
}

#[test]
fn only_a_start_that_rests_on_the_saved_one_can_fall_to_that_of_an_adopted_list() {
    for (start, expected) in [(50, 40), (45, 40), (55, 55)] {
        let mut site = Site::new();
        let orders = site.create("orders", &[]);
        site.world.recover(&[]);
        for node in [1, 2] {
            site.start(node);
            report(&mut site, node, &[(orders, tiered(3, 50))]);
        }
        site.apply(&site.change(orders, RemoteAction::AdvanceStart(Offset(start))));

        let segments = Some(segments(70));
        let adoption = RemoteAction::Commit { previous: None, version: site.new_id(), start: Offset(40), segments };
        site.apply(&site.change(orders, adoption));
        assert_eq!(site.log(orders).unwrap().start, Offset(expected));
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
    report(&mut site, 1, &[(orders, saved_start), (plain, SavedStart { is_tiered: false, ..saved_start })]);
    assert_eq!((site.log(orders), site.log(plain)), (Some(RemoteLog { saved_start, ..RemoteLog::UNKNOWN }), None));
}

#[test]
fn only_a_new_order_to_give_up_remote_records_ends_the_search_and_only_after_the_election() {
    let mut site = Site::new();
    let plain = site.create("plain", &[]);
    let earlier = site.create("earlier", &DISABLE);
    let orders = site.create_uploaded("orders");
    let log = site.log(orders);
    site.world.recover(&[]);
    assert_eq!(site.set_topic("orders", &DISABLE), Err(RejectionCode::PolicyViolation));
    assert!(site.world.image.configs().is_tiering_enabled(orders));

    for node in [1, 2] {
        site.start(node);
        report(&mut site, node, &[plain, earlier, orders].map(|topic| (topic, SavedStart::NONE)));
    }
    assert_eq!(site.set_topic("earlier", &[("retention.ms", "5")]), Ok(()));
    assert_eq!(site.log(earlier), Some(RemoteLog::UNKNOWN));
    assert_eq!(site.set_topic("plain", &DISABLE), Ok(()));
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
    assert_eq!((site.log(plain), site.log(orders)), (None, log));
}

#[test]
fn a_partition_without_brokers_does_not_prevent_giving_up_remote_records() {
    let mut site = Site::new();
    let orders = site.create_uploaded("orders");
    site.world.recover(&[NodeId(1), NodeId(2)]);
    assert_eq!(site.set_topic("orders", &DISABLE), Ok(()));
    assert!(site.log(orders).is_some_and(|log| !log.is_recovered));
}

#[test]
fn an_adopted_partition_gets_the_latest_start_of_its_strays() {
    let mut site = Site::new();
    let topic = site.create("orders", &[]);
    let index = PartitionIndex(2);
    for (node, offset) in [(NodeId(1), 10), (NodeId(2), 30)] {
        let stray = StrayTopic {
            name: "orders".to_owned(),
            partitions: BTreeMap::from([(index, END)]),
            saved_starts: BTreeMap::from([(index, tiered(7, offset))]),
            ..StrayTopic::default()
        };
        let strays = Arc::new(BTreeMap::from([(topic, stray)]));
        site.apply(&Command::ReportStrays { node, epoch: site.world.epoch(node), strays });
    }

    let adoption =
        AdoptStrays { topic, name: None, configs: Vec::new(), allow_deleted_records: false, partitions: Some(3) };
    site.world.run_ok(Command::AdoptStrays(adoption));
    let expected = RemoteLog { saved_start: tiered(7, 30), ..RemoteLog::UNKNOWN };
    assert_eq!(site.world.image.remote().log(topic, index), Some(expected));

    let state = site.world.image.topics().get(topic).unwrap().partition(index).unwrap().state;
    assert_eq!(state.unclean_epoch, Some(LeaderEpoch(8)));
}
