//! Table tests of the planner. A partition has segments of 100 offsets and 1,000 bytes, and a segment's newest
//! timestamp equals its end offset, as does the index in the id of a remote segment.

use std::ops::Range;

use super::MetadataChange::{AdvanceStart, DropList, Remove};
use super::Transfer::{LoadList, ShortenList, Upload};
use super::*;
use crate::base::ids::LeaderEpoch;
use crate::metadata::remote::{Checksum, Claim};

const NOW: i64 = 10_000;
const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A limit under which exactly the segments that end at or before `end` have expired.
fn expiring(end: i64) -> Retention {
    Retention { ms: Some(NOW - end - 1), bytes: None }
}

fn keeping(bytes: u64) -> Retention {
    Retention { ms: None, bytes: Some(bytes) }
}

fn id(index: i64) -> UploadId {
    UploadId { index: MetadataIndex(index.unsigned_abs()), nonce: 0 }
}

#[derive(Clone)]
struct Case {
    is_check_due: bool,
    is_enabled: bool,
    is_copy_disabled: bool,
    retention: Retention,
    local_retention: Retention,
    local_start: i64,
    segments: Vec<SegmentExtent>,
    high_watermark: i64,
    last_stable: i64,
    requested_start: i64,
    remote: Option<RemoteLog>,
    list: Vec<RemoteSegment>,
    has_list: bool,
    excerpt: Option<ListExcerpt>,
    store: Option<RemoteStore>,
}

impl Case {
    /// Returns a partition that has uploaded the offsets in `remote`, and has local segments between the `local` ones.
    fn new(remote: Range<i64>, local: &[i64]) -> Self {
        let remote_segment = |base| RemoteSegment {
            id: id(base + 100),
            base: Offset(base),
            end: Offset(base + 100),
            bytes: 1_000,
            data_objects: 1,
            max_timestamp: None,
            retention_timestamp: WallMillis(base + 100),
            summary: Checksum::default(),
            snapshot: Checksum::default(),
        };
        let list: Vec<RemoteSegment> = remote.clone().step_by(100).map(remote_segment).collect();
        let totals = RemoteSegments {
            list: Checksum::default(),
            first_end: Offset(remote.start + 100),
            end: Offset(remote.end),
            last_epoch: LeaderEpoch(0),
            bytes: 1_000 * list.len() as u64,
            count: list.len() as u32,
            first_timestamp: WallMillis(remote.start + 100),
            newest_timestamp: WallMillis(remote.end),
        };
        let log = RemoteLog {
            start: Offset(remote.start),
            version: Some(id(remote.end)),
            segments: Some(totals),
            ..RemoteLog::default()
        };
        let local_segment = |ends: &[i64]| SegmentExtent {
            base: Offset(ends[0]),
            end: Offset(ends[1]),
            bytes: 10 * (ends[1] - ends[0]).unsigned_abs(),
            newest: WallMillis(ends[1]),
        };
        let store = RemoteStore {
            directory: "cluster".into(),
            claim: Claim { number: 3, token: 0, index: MetadataIndex(6_000) },
            previous_claim: None,
            keeper: NodeId(1),
            is_claim_verified: true,
            verified_index: MetadataIndex(5_000),
            ownership: Ownership::Sole,
            readers: REPLICAS.into(),
            known_brokers: REPLICAS.into(),
            inherited_before: None,
            taken_over_at: 0,
            accepted_before: 0,
            is_forked: false,
        };
        let end = local[local.len() - 1];
        Self {
            is_check_due: true,
            is_enabled: true,
            is_copy_disabled: false,
            retention: Retention::default(),
            local_retention: Retention::default(),
            local_start: local[0],
            segments: local.windows(2).map(local_segment).collect(),
            high_watermark: end,
            last_stable: end,
            requested_start: 0,
            remote: (!list.is_empty()).then_some(log),
            list,
            has_list: false,
            excerpt: None,
            store: Some(store),
        }
    }

    /// The store has 0 to 500, and the disk has 300 to 550. Nothing waits for an upload.
    fn steady() -> Self {
        Self::new(0..500, &[300, 400, 500, 550])
    }

    /// Like `steady`, but the closed segments from 500 to 700 wait for their uploads.
    fn behind() -> Self {
        Self::new(0..500, &[300, 400, 500, 600, 700, 750])
    }

    /// Nothing has been uploaded yet.
    fn fresh() -> Self {
        Self::new(0..0, &[300, 400, 500, 550])
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn listed(self) -> Self {
        Self { has_list: true, ..self }
    }

    fn starting_at(self, start: i64) -> Self {
        Self { remote: Some(RemoteLog { start: Offset(start), ..self.remote.unwrap_or_default() }), ..self }
    }

    fn committed_to(self, offset: i64) -> Self {
        Self { high_watermark: offset, last_stable: offset, ..self }
    }

    fn retaining(self, retention: Retention) -> Self {
        Self { retention, ..self }
    }

    fn retaining_locally(self, local_retention: Retention) -> Self {
        Self { local_retention, ..self }
    }

    fn with_store(self, change: impl FnOnce(&mut RemoteStore)) -> Self {
        self.with(|case| change(case.store.as_mut().unwrap()))
    }

    fn verified_below(self, index: u64) -> Self {
        self.with_store(|store| store.verified_index = MetadataIndex(index))
    }

    fn foreign(self) -> Self {
        self.with_store(|store| store.ownership = Ownership::Foreign)
    }

    fn switched_off(self) -> Self {
        Self { is_enabled: false, ..self }
    }

    fn without_copying(self) -> Self {
        Self { is_copy_disabled: true, ..self }
    }

    fn without_store(self) -> Self {
        Self { store: None, ..self }
    }

    fn between_checks(self) -> Self {
        Self { is_check_due: false, ..self }
    }

    fn requesting(self, requested_start: i64) -> Self {
        Self { requested_start, ..self }
    }

    /// Returns the partition after a run that had the segment list, once its decisions have taken effect.
    fn after_run_with_list(self) -> Self {
        let plan = self.clone().listed().plan();
        let local_start = plan.local_start.max(plan.start).0;
        Self { excerpt: plan.excerpt, local_start, ..self }.starting_at(plan.start.0)
    }

    fn plan(&self) -> Plan {
        let situation = Situation {
            now: WallMillis(NOW),
            is_check_due: self.is_check_due,
            is_enabled: self.is_enabled,
            is_copy_disabled: self.is_copy_disabled,
            retention: self.retention,
            local_retention: self.local_retention,
            local_start: Offset(self.local_start),
            segments: &self.segments,
            high_watermark: Offset(self.high_watermark),
            last_stable: Offset(self.last_stable),
            requested_start: Offset(self.requested_start),
            remote: self.remote,
            list: self.has_list.then_some(self.list.as_slice()),
            excerpt: self.excerpt,
            store: self.store.as_ref(),
            replicas: &REPLICAS,
        };
        situation.plan()
    }
}

#[test]
fn retention_moves_the_start_as_far_as_it_knows_to_be_right() {
    // The columns are the start without the list, whether the list is then wanted, and the start with it.
    let straddling = || Case::new(0..500, &[300, 450, 560, 600]);
    let cases = [
        ("no limits", Case::steady(), 0, false, 0),
        ("nothing has expired", Case::steady().retaining(expiring(99)), 0, false, 0),
        ("the first segment has expired", Case::steady().retaining(expiring(100)), 100, true, 100),
        ("three segments have expired", Case::steady().retaining(expiring(300)), 100, true, 300),
        ("all remote segments have expired", Case::steady().retaining(expiring(500)), 500, false, 500),
        ("the active segment has expired", Case::steady().retaining(expiring(550)), 550, false, 550),
        ("records expire before their upload", Case::behind().retaining(expiring(600)), 600, false, 600),
        ("uncommitted records stay", Case::behind().retaining(expiring(750)).committed_to(650), 600, false, 600),
        ("no check is due", Case::steady().retaining(expiring(550)).between_checks(), 0, false, 0),
        ("copying is disabled", Case::behind().retaining(expiring(600)).without_copying(), 600, false, 600),
        ("the store is foreign", Case::behind().retaining(expiring(600)).foreign(), 600, false, 600),
        ("the broker has no store", Case::steady().retaining(expiring(100)).without_store(), 100, false, 100),
        ("nothing was uploaded", Case::fresh().retaining(expiring(400)), 400, false, 400),
        ("a stale list", Case::steady().starting_at(150).retaining(expiring(300)), 150, true, 300),
        ("bytes on both tiers count once", Case::steady().retaining(keeping(5_500)), 0, false, 0),
        ("less than a segment too much", Case::steady().retaining(keeping(4_501)), 0, true, 0),
        ("exactly a segment too much", Case::steady().retaining(keeping(4_500)), 0, true, 100),
        ("local bytes fill the limit", Case::behind().retaining(keeping(2_500)), 500, false, 500),
        ("local bytes exceed the limit", Case::behind().retaining(keeping(1_500)), 600, false, 600),
        ("a limit of nothing", Case::steady().retaining(keeping(0)), 550, false, 550),
        ("a half uploaded segment", straddling().retaining(keeping(1_401)), 0, true, 300),
        ("deleted bytes do not count", Case::steady().starting_at(300).retaining(keeping(2_000)), 300, true, 300),
    ];
    for (name, case, start, wants_list, start_with_list) in cases {
        let plan = case.plan();
        assert_eq!((plan.start.0, plan.transfer == Some(LoadList)), (start, wants_list), "{name}");
        let committed = case.remote.map_or(case.local_start, |remote| remote.start.0);
        assert_eq!(plan.change, (start > committed).then_some(AdvanceStart(Offset(start))), "{name}");
        assert_eq!(plan.local_start.0, case.local_start, "{name}: the local start must wait for the metadata");

        let plan = case.listed().plan();
        assert_eq!((plan.start.0, plan.transfer == Some(LoadList)), (start_with_list, false), "{name}, with the list");
    }
}

#[test]
fn one_recent_segment_keeps_all_later_ones() {
    let case = Case::steady().retaining(expiring(550)).with(|case| {
        case.list[2].retention_timestamp = WallMillis(NOW);
        case.remote.as_mut().unwrap().segments.as_mut().unwrap().newest_timestamp = WallMillis(NOW);
    });
    assert_eq!(case.plan().start, Offset(100));
    assert_eq!(case.listed().plan().start, Offset(200));
}

#[test]
fn local_retention_stops_at_the_end_of_a_verified_remote_segment() {
    // The columns are the local start without the list, whether the list is then wanted, and the local start with it.
    let old = || Case::behind().retaining_locally(expiring(750));
    let shifted = || Case::new(0..500, &[100, 250, 350, 520, 550]);
    let cases = [
        ("no limits", Case::steady(), 300, false, 300),
        ("only uploaded records go", old(), 500, false, 500),
        ("some have expired", Case::steady().retaining_locally(expiring(400)), 300, true, 400),
        ("some are too large", Case::steady().retaining_locally(keeping(1_500)), 300, true, 400),
        ("the size is within one segment", Case::steady().retaining_locally(keeping(1_501)), 300, false, 300),
        ("the last upload is not verified", old().verified_below(500), 300, true, 400),
        ("no local segment is verified", old().verified_below(400), 300, true, 300),
        ("other boundaries", shifted().retaining_locally(expiring(550)), 100, true, 300),
        ("the high watermark is behind", old().committed_to(450), 300, true, 400),
        ("no check is due", old().between_checks(), 300, false, 300),
        ("a replica is no reader", old().with_store(|it| it.readers.retain(|id| id.0 != 3)), 300, false, 300),
        ("the store is foreign", old().foreign(), 300, false, 300),
        ("the store is contested", old().with_store(|it| it.ownership = Ownership::Contested), 500, false, 500),
        ("the broker has no store", old().without_store(), 300, false, 300),
        ("copying is disabled", old().without_copying(), 300, false, 300),
        ("tiering is switched off", old().switched_off(), 300, false, 300),
        ("nothing was uploaded", Case::fresh().retaining_locally(expiring(550)), 300, false, 300),
        ("the start has passed it", Case::steady().starting_at(420).between_checks(), 420, false, 420),
        ("the start is beyond the remote end", Case::behind().starting_at(620), 620, false, 620),
        ("the start is uncommitted here", Case::behind().starting_at(620).committed_to(610), 610, false, 610),
        ("the start is only requested", Case::steady().requesting(420), 300, false, 300),
    ];
    for (name, case, local_start, wants_list, with_list) in cases {
        let plan = case.plan();
        assert_eq!((plan.local_start.0, plan.transfer == Some(LoadList)), (local_start, wants_list), "{name}");
        let plan = case.listed().plan();
        assert_eq!((plan.local_start.0, plan.transfer == Some(LoadList)), (with_list, false), "{name}, with the list");
    }
}

#[test]
fn closed_segments_are_uploaded_unless_something_is_in_the_way() {
    let upload = |bytes| Some(Upload { bytes });
    let in_transaction = |offset| Case::behind().with(|case| case.last_stable = offset);
    let gap = Obstacle::Gap { from: Offset(200), to: Offset(300) };
    let cases = [
        ("only the active segment is new", Case::steady(), None, None),
        ("the first upload", Case::fresh(), upload(1_000), None),
        ("a backlog", Case::behind(), upload(1_000), None),
        ("another leader's boundary", Case::new(0..500, &[300, 520, 550]), upload(2_200), None),
        ("the first segment is stable", in_transaction(600), upload(1_000), None),
        ("a transaction", in_transaction(599), None, Some(Obstacle::OpenTransaction(Offset(599)))),
        ("slow followers", Case::behind().committed_to(599), None, Some(Obstacle::Uncommitted)),
        ("copying is disabled", Case::behind().without_copying(), None, Some(Obstacle::CopyDisabled)),
        ("no store", Case::behind().without_store(), None, Some(Obstacle::NoStore)),
        ("a foreign store", Case::behind().foreign(), None, Some(Obstacle::ForeignStore)),
        ("tiering is switched off", Case::behind().switched_off(), None, None),
        ("a gap", Case::new(0..200, &[300, 400, 450]), None, Some(gap)),
        ("a start beyond the remote end", Case::behind().starting_at(620), upload(1_000), None),
        ("a start in the active segment", Case::behind().starting_at(720), None, None),
        ("remote records are being deleted", Case::behind().requesting(200), upload(1_000), None),
        ("waiting records are being deleted", Case::behind().requesting(650), None, None),
        ("the start has passed a segment", Case::steady().starting_at(100), Some(ShortenList), None),
        ("the start is in the first segment", Case::steady().starting_at(99), None, None),
        ("an upload shortens the list too", Case::behind().starting_at(100), upload(1_000), None),
        ("a foreign list is not shortened", Case::steady().starting_at(100).foreign(), None, None),
        (
            "a list is shortened without copying",
            Case::behind().starting_at(100).without_copying(),
            Some(ShortenList),
            Some(Obstacle::CopyDisabled),
        ),
    ];
    for (name, case, transfer, obstacle) in cases {
        let plan = case.plan();
        assert_eq!((plan.transfer, plan.obstacle), (transfer, obstacle), "{name}");
    }
}

#[test]
fn the_metadata_changes_only_when_that_loses_nothing_by_accident() {
    let advance = |start| Some(AdvanceStart(Offset(start)));
    let cases = [
        ("nothing to do", Case::steady(), None),
        ("a deletion", Case::steady().requesting(120).between_checks(), advance(120)),
        ("a deletion without a store", Case::steady().requesting(520).without_store(), advance(520)),
        ("a deletion before the first upload", Case::fresh().requesting(320), advance(320)),
        ("a deletion that has taken effect", Case::steady().starting_at(50).requesting(50), None),
        ("a late commit undid a local deletion", Case::steady().requesting(300), advance(300)),
        ("a local deletion before the topic was tiered", Case::fresh().starting_at(200), advance(300)),
        ("a gap after remote records", Case::new(0..200, &[300, 400, 450]), None),
        ("a gap after deleted records", Case::new(0..200, &[300, 400, 450]).starting_at(200), advance(300)),
        ("the start has passed the list", Case::steady().starting_at(500), Some(DropList(Offset(500)))),
        ("that needs no store", Case::behind().starting_at(520).without_store(), Some(DropList(Offset(520)))),
        ("an upload replaces the list", Case::behind().starting_at(520), None),
        ("a foreign list stays", Case::steady().starting_at(500).foreign(), None),
        ("there is no list to drop", Case::fresh().starting_at(520), None),
        ("switched off", Case::steady().switched_off(), Some(Remove)),
        ("switched off without a store", Case::steady().switched_off().without_store(), Some(Remove)),
        ("switched off during a deletion", Case::steady().switched_off().requesting(420), advance(420)),
        ("switched off after a deletion", Case::steady().switched_off().starting_at(420), Some(Remove)),
        ("the local start is behind", Case::steady().switched_off().starting_at(420).committed_to(410), None),
    ];
    for (name, case, change) in cases {
        assert_eq!(case.plan().change, change, "{name}");
    }
}

#[test]
fn a_recovered_remote_log_is_left_alone() {
    let case = Case::behind().retaining(expiring(600)).retaining_locally(expiring(600));
    let plan = case.with(|case| case.remote = case.remote.map(|log| log.recovered(LeaderEpoch(0)))).plan();
    assert_eq!((plan.start.0, plan.local_start.0, plan.change, plan.transfer), (0, 300, None, None));
}

#[test]
fn a_check_is_scheduled_only_for_when_it_can_find_something() {
    let local = |end| Case::behind().retaining_locally(expiring(end));
    let cases = [
        ("no limits", Case::steady(), None),
        ("below the size limit", Case::steady().retaining(keeping(9_000)), None),
        ("the oldest segment expires later", Case::steady().retaining(expiring(90)), Some(NOW + 10)),
        ("a local segment expires later", local(370), Some(NOW + 30)),
        ("the earlier of both", local(370).retaining(expiring(50)), Some(NOW + 30)),
        ("retention is overdue", Case::steady().retaining(expiring(100)).between_checks(), Some(NOW)),
        ("local retention is overdue", local(400).between_checks(), Some(NOW)),
        ("it waits for a verification", local(400).verified_below(0).listed(), Some(NOW)),
        ("it waits for an upload", Case::new(0..500, &[500, 600, 650]).retaining_locally(expiring(650)), None),
        ("a list waits for the store", Case::steady().starting_at(100).foreign(), Some(NOW)),
        ("everything is deleted", Case::new(0..0, &[550, 550]).starting_at(550).retaining(expiring(550)), None),
    ];
    for (name, case, check_at) in cases {
        assert_eq!(case.plan().check_at.map(|at| at.0), check_at, "{name}");
    }
}

#[test]
fn a_partition_that_has_not_changed_does_not_load_its_list_again() {
    let cases = [
        ("near its size limit", Case::steady().retaining(keeping(4_501))),
        ("with a list that cannot be shortened", Case::steady().retaining(expiring(300)).foreign()),
        ("with an unverified segment", Case::steady().retaining_locally(expiring(500)).verified_below(500)),
        ("with other boundaries", Case::new(0..500, &[100, 250, 550]).retaining_locally(expiring(550))),
    ];
    for (name, case) in cases {
        assert_eq!(case.plan().transfer, Some(LoadList), "{name}");
        let settled = case.after_run_with_list();
        let plan = settled.plan();
        assert_eq!((plan.transfer, plan.change, plan.local_start.0), (None, None, settled.local_start), "{name}");

        let changed = settled.with(|case| case.remote.as_mut().unwrap().version = Some(id(501)));
        assert_eq!(changed.plan().transfer, Some(LoadList), "{name}: an excerpt describes only one version");
    }
}

#[test]
fn an_excerpt_lets_size_retention_take_a_step_without_the_store() {
    let settled = Case::steady().retaining(keeping(4_501)).after_run_with_list();
    assert_eq!(settled.retaining(keeping(4_500)).without_store().plan().start, Offset(100));
}

#[test]
fn the_totals_and_an_excerpt_never_delete_more_than_the_list_or_hide_that_it_would() {
    let limits = (0..=7_i64).flat_map(|step| [expiring(100 * step), keeping(1_000 * step.unsigned_abs() + 1)]);
    let limits: Vec<Retention> = limits.collect();
    let layouts: [&[i64]; 3] = [&[300, 400, 500, 550], &[100, 250, 350, 520, 700, 750], &[500, 500]];
    for local in layouts {
        for (earlier, limit) in limits.iter().flat_map(|earlier| limits.iter().map(move |limit| (*earlier, *limit))) {
            let case = Case::new(0..500, local).verified_below(401);
            let excerpts = [case.clone().retaining(earlier), case.clone().retaining_locally(earlier)];
            for case in excerpts.map(Case::after_run_with_list).into_iter().chain([case]) {
                let case = case.retaining(limit).retaining_locally(limit);
                let context = format!("{local:?} under {limit:?} after {earlier:?}");
                let blind = case.plan();
                let informed = case.listed().plan();
                assert!(blind.start <= informed.start && blind.local_start <= informed.local_start, "{context}");
                let is_complete = (blind.start, blind.local_start) == (informed.start, informed.local_start);
                assert!(is_complete || blind.transfer == Some(LoadList), "{context}");
            }
        }
    }
}
