//! Tests the audit log's summaries, backlog, files and reader.

use std::io::IoSlice;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use super::backlog::Backlog;
use super::files::{AuditFiles, FileLimits, SegmentName};
use super::floods::MAX_DISTINCT_EVENTS;
use super::reader::{self, Query};
use super::{Actor, AuditEvent, Category, Outcome, Port, describe_setting};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::NodeId;
use crate::base::ledger::Owner;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::security::Principal;

const DIR: &str = "/audit";
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

fn actor(user: &str) -> Actor {
    Actor::client(&Principal::user(user), IpAddr::from([10, 0, 0, 1]), Port::Kafka)
}

fn change(user: &str, resource: &str) -> AuditEvent {
    actor(user).event(Category::Change, "DeleteTopics", resource, Outcome::Ok, "")
}

fn denial(user: &str, resource: &str) -> AuditEvent {
    actor(user).event(Category::Denial, "READ", resource, Outcome::Denied, "")
}

fn drain(backlog: &mut Backlog) -> Vec<AuditEvent> {
    backlog.take(0).into_iter().map(|queued| queued.event).collect()
}

fn open(disk: &MemoryDisk, retention_bytes: u64) -> AuditFiles {
    let limits = FileLimits::new(1 << 20, retention_bytes, 7 * DAY_MS);
    AuditFiles::new(Arc::new(disk.clone()), DIR.into(), NodeId(1), limits)
}

/// Reads the log in small pages.
fn read_all(disk: &MemoryDisk, mut after_sequence: u64, since_ms: i64) -> Vec<AuditEvent> {
    let mut events = Vec::new();
    loop {
        let query = Query { after_sequence, last_sequence: u64::MAX, since_ms, max_bytes: 50_000 };
        let page = reader::read(disk, Path::new(DIR), &query).unwrap();
        events.extend(page.events);
        after_sequence = page.next_sequence;
        if page.is_at_end {
            return events;
        }
    }
}

fn sequences(events: &[AuditEvent]) -> Vec<u64> {
    events.iter().map(|event| event.sequence).collect()
}

#[test]
fn denials_are_summarised_for_each_principal_and_changes_never_are() {
    let mut backlog = Backlog::new(1 << 20);
    for number in 0..500 {
        backlog.record(denial("mallory", &number.to_string()));
        backlog.record(change("mallory", "same"));
        backlog.record(denial("eve", "payroll"));
    }
    backlog.summarise();
    let events = drain(&mut backlog);
    let counts = |principal: &str, category: &str| -> Vec<u64> {
        events.iter().filter(|it| it.principal == principal && it.category == category).map(|it| it.count).collect()
    };
    assert_eq!(counts("User:mallory", "change"), [1; 500]);
    assert_eq!(counts("User:eve", "denial"), [1, 499]);
    assert_eq!(counts("User:mallory", "denial").len(), MAX_DISTINCT_EVENTS + 1);
    assert_eq!(counts("User:mallory", "denial").iter().sum::<u64>(), 500);
}

#[test]
fn a_summary_stores_the_time_span_of_the_events_that_it_counts() {
    let summarise = |events: Vec<AuditEvent>| {
        let mut backlog = Backlog::new(1 << 20);
        for event in events {
            backlog.record(event);
        }
        backlog.summarise();
        let disk = MemoryDisk::default();
        open(&disk, 1 << 30).append_all(&drain(&mut backlog), 1_000).unwrap();
        let summary = read_all(&disk, 0, 0).pop().unwrap();
        (summary.count, summary.first_time_ms, summary.time_ms)
    };
    let denied_at = |time_ms: i64, resource: &str| AuditEvent { time_ms, ..denial("eve", resource) };
    let repetitions = |times: &[i64]| times.iter().map(|time_ms| denied_at(*time_ms, "payroll")).collect::<Vec<_>>();

    // The first event is written in full, so it is not part of the span.
    assert_eq!(summarise(repetitions(&[10, 20])), (1, None, 20));
    assert_eq!(summarise(repetitions(&[10, 20, 30, 40])), (3, Some(20), 40));
    assert_eq!(summarise(repetitions(&[10, 30, 40, 5, 20])), (4, Some(5), 40), "the clock was set back");

    let limit = MAX_DISTINCT_EVENTS as i64;
    let different = (0..limit + 3).map(|time_ms| denied_at(time_ms, &time_ms.to_string()));
    assert_eq!(summarise(different.collect()), (3, Some(limit), limit + 2));
}

#[test]
fn failed_logins_from_any_number_of_addresses_make_few_events() {
    let mut backlog = Backlog::new(1 << 20);
    for number in 0..10_000_u32 {
        let actor = Actor { address: Some(IpAddr::from(number.to_be_bytes())), ..actor("ada") };
        backlog.record(actor.login(Outcome::Failed, "wrong password"));
    }
    backlog.summarise();
    let events = drain(&mut backlog);
    assert!(events.len() < 300, "{} events", events.len());
    assert_eq!(events.iter().map(|event| event.count).sum::<u64>(), 10_000);
    assert_ne!(events[0].owner(), change("ada", "t").owner(), "the victim must not be charged");
}

#[test]
fn a_full_backlog_loses_only_the_events_of_the_flood_and_reports_them() {
    let mut backlog = Backlog::new(100_000);
    for _ in 0..1_000 {
        backlog.record(change("mallory", "junk"));
    }
    backlog.record(change("eve", "payroll"));
    let events = drain(&mut backlog);
    let [kept @ .., eve, gap] = events.as_slice() else { panic!("{events:?}") };
    assert_eq!(eve.resource, "payroll");
    assert_eq!((&*gap.category, &*gap.principal), ("audit", "User:mallory"));
    assert_eq!(gap.count, 1_000 - kept.len() as u64);
    assert_eq!((backlog.lost_events(), backlog.bytes()), (gap.count, 0));
}

#[test]
fn a_working_log_drops_no_change_and_delays_only_the_principal_that_floods_it() {
    let [mallory, eve] = ["User:mallory", "User:eve"].map(Owner::new);
    let mut backlog = Backlog::new(100_000);
    backlog.is_draining = true;
    let running = backlog.try_admit(&mallory, 1 << 20).unwrap();
    assert!(backlog.try_admit(&mallory, 1).is_none(), "a large request should count before it has events");
    for _ in 0..50_000 {
        backlog.record(change("mallory", "junk"));
    }
    drop(running);
    backlog.record(denial("eve", "payroll"));
    assert!(backlog.try_admit(&mallory, 1).is_none());
    assert!(backlog.try_admit(&eve, 1).is_some());

    backlog.is_draining = false;
    assert!(backlog.try_admit(&mallory, 1).is_some(), "a failing log should block no request");
    backlog.is_draining = true;
    assert_eq!((drain(&mut backlog).len(), backlog.lost_events()), (50_001, 0));
    assert!(backlog.try_admit(&mallory, 1).is_some());
}

#[test]
fn a_flood_of_changes_does_not_rotate_other_events_away() {
    let disk = MemoryDisk::default();
    let mut files = open(&disk, 64_000);
    for round in 0..40 {
        files.append_all(&[change("eve", &round.to_string())], 0).unwrap();
        files.append_all(&vec![change("mallory", "junk"); 50], 0).unwrap();
        files.apply_retention(0).unwrap();
    }
    let events = read_all(&disk, 0, 0);
    assert!(sequences(&events).is_sorted());
    assert_eq!(events.iter().filter(|event| event.principal == "User:eve").count(), 40);
    let of_mallory = events.iter().filter(|event| event.principal == "User:mallory");
    assert_eq!(of_mallory.map(|event| event.count).sum::<u64>(), 2_000, "every removal should be reported");

    let names = SegmentName::list(&disk, Path::new(DIR)).unwrap();
    let size = |name: &SegmentName| disk.open(&name.path(Path::new(DIR)), OpenMode::Read).unwrap().len().unwrap();
    assert!(names.iter().map(size).sum::<u64>() <= 65_000);
    assert!(names.len() <= 17, "{} segments", names.len());
}

#[test]
fn a_log_stops_growing_on_a_nearly_full_disk_and_keeps_other_events() {
    let disk = MemoryDisk::default();
    let limits = FileLimits::new(8_000, 1 << 30, DAY_MS);
    let mut files = AuditFiles::new(Arc::new(disk.clone()), DIR.into(), NodeId(1), limits);
    files.append_all(&vec![change("eve", "payroll"); 10], 0).unwrap();
    disk.set_free_bytes(Some(10 << 20));
    for _ in 0..40 {
        files.append_all(&vec![change("mallory", "junk"); 50], 0).unwrap();
        files.apply_retention(0).unwrap();
    }
    let events = read_all(&disk, 0, 0);
    assert!(events.len() < 200, "{} events", events.len());
    assert_eq!(events.iter().filter(|event| event.principal == "User:eve").count(), 10);
}

#[test]
fn sequence_numbers_continue_after_a_torn_line_and_a_full_disk() {
    let disk = MemoryDisk::default();
    open(&disk, 1 << 30).append_all(&[change("ada", "a"), change("ada", "b")], 0).unwrap();
    let name = SegmentName::list(&disk, Path::new(DIR)).unwrap()[0];
    let file = disk.open(&name.path(Path::new(DIR)), OpenMode::Write).unwrap();
    file.write_at(&[IoSlice::new(b"{\"sequence\":3,\"ti")], file.len().unwrap()).unwrap();
    assert_eq!(sequences(&read_all(&disk, 0, 0)), [1, 2]);

    let mut files = open(&disk, 1 << 30);
    disk.set_free_bytes(Some(10));
    assert!(files.append_all(&[change("ada", "c")], 0).is_err());
    disk.set_free_bytes(None);
    files.append_all(&[change("ada", "c")], 0).unwrap();
    assert_eq!(sequences(&read_all(&disk, 0, 0)), [1, 2, 3]);
}

#[test]
fn a_file_that_is_only_named_like_a_segment_does_not_stop_the_log() {
    let disk = MemoryDisk::default();
    disk.create_dir(Path::new(DIR)).unwrap();
    disk.open(&Path::new(DIR).join("2027-01.jsonl"), OpenMode::Create).unwrap();

    open(&disk, 1 << 30).append_all(&[change("ada", "a")], 0).unwrap();
    assert_eq!(sequences(&read_all(&disk, 0, 0)), [1]);
}

#[test]
fn a_reader_starts_at_any_sequence_number_or_time_and_old_segments_expire() {
    let disk = MemoryDisk::default();
    let mut files = open(&disk, 1 << 30);
    for day in 0..3 {
        let event = AuditEvent { time_ms: day * DAY_MS, ..change("ada", "t") };
        files.append_all(&vec![event; 1_000], day * DAY_MS).unwrap();
    }
    for after in [0, 1, 777, 1_000, 2_999, 3_000] {
        assert_eq!(sequences(&read_all(&disk, after, 0)), Vec::from_iter(after + 1..=3_000));
    }
    assert_eq!(read_all(&disk, 0, DAY_MS + 1)[0].sequence, 2_001);

    files.apply_retention(8 * DAY_MS + 1).unwrap();
    assert_eq!(read_all(&disk, 0, 0)[0].sequence, 1_001);
}

#[test]
fn fields_are_bounded_and_hide_secrets() {
    let event = change(&"\u{1b}".repeat(9_000), &"\"".repeat(9_000));
    assert!(event.principal.len() <= 512 && event.resource.len() <= 1_024 && !event.principal.contains('\u{1b}'));
    assert_eq!(describe_setting("retention.ms", "5"), "retention.ms=5");
    for name in ["ssl.key.password", "listener.name.a.plain.sasl.jaas.config", "ssl.key.pasword"] {
        assert_eq!(describe_setting(name, "secret"), format!("{name}=[hidden]"));
    }
}
