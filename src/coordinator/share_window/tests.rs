//! Tests of the delivery window, with examples and against a model that keeps the state of each record.

use super::*;
use crate::base::rng::Rng;

const LIMITS: DeliveryLimits =
    DeliveryLimits { max_deliveries: 5, max_locks: 100, has_dead_letters: false, room: i64::MAX };
const ALL: Demand = Demand { records: 500, is_strict: false };

fn lock(session: u64) -> Lock {
    Lock { session, expires_at: Millis(0), is_pending: false }
}

fn batch(first: i64, end: i64) -> BatchSpan {
    BatchSpan { first, end, is_deliverable: true }
}

fn acknowledgement(first_offset: i64, last_offset: i64, types: &[i8]) -> AcknowledgementBatch {
    AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types.to_vec(), ..Default::default() }
}

/// Acquires from `log` as a fetch would. Returns the first offset, last offset and delivery count of each range.
fn fetch(window: &mut ShareWindow, session: u64, log: &[BatchSpan], demand: Demand) -> Vec<(i64, i64, i16)> {
    let Some(from) = window.next_offset(LIMITS) else { return Vec::new() };
    let read = &log[log.partition_point(|batch| batch.end <= from)..];
    let acquired = window.acquire(lock(session), from, read, demand, LIMITS);
    acquired.iter().map(|range| (range.first_offset, range.last_offset, range.delivery_count)).collect()
}

#[test]
fn only_a_strict_limit_splits_a_batch() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 10), batch(10, 20), batch(20, 30)]);
    assert_eq!(fetch(&mut window, 1, &log, Demand { records: 3, is_strict: true }), [(0, 2, 1)]);
    assert_eq!(fetch(&mut window, 2, &log, Demand { records: 8, is_strict: false }), [(3, 19, 1)]);
}

#[test]
fn a_full_window_opens_when_its_first_record_is_finished() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 1), batch(1, 100), batch(100, 101)]);
    assert_eq!(fetch(&mut window, 1, &log, ALL), [(0, 99, 1)]);
    window.acknowledge(lock(1), &[acknowledgement(1, 99, &[ACCEPT])], LIMITS).unwrap();
    assert_eq!(window.next_offset(LIMITS), None);
    window.acknowledge(lock(1), &[acknowledgement(0, 0, &[REJECT])], LIMITS).unwrap();
    assert_eq!(fetch(&mut window, 1, &log, ALL), [(100, 100, 1)]);
}

#[test]
fn a_huge_batch_is_delivered_in_parts() {
    let mut window = ShareWindow::restore(0, &[], LIMITS);
    assert_eq!(fetch(&mut window, 1, &[batch(0, 1 << 30)], ALL), [(0, MAX_SHARE_WINDOW_RECORDS - 1, 1)]);
}

#[test]
fn gaps_and_aborted_records_do_not_hold_the_window_back() {
    let aborted = BatchSpan { is_deliverable: false, ..batch(1_000_002, 1_000_003) };
    let mut window = ShareWindow::restore(0, &[], LIMITS);
    assert_eq!(fetch(&mut window, 1, &[batch(1_000_000, 1_000_002), aborted], ALL), [(1_000_000, 1_000_001, 1)]);
    window.acknowledge(lock(1), &[acknowledgement(1_000_000, 1_000_001, &[ACCEPT])], LIMITS).unwrap();
    assert_eq!(window.snapshot(), (1_000_003, Vec::new()));
}

#[test]
fn a_record_that_crashes_its_consumers_is_isolated_and_archived() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 40)]);
    for expected in [(0, 39, 1), (0, 39, 2), (0, 39, 3), (0, 19, 4), (0, 0, 5), (1, 1, 5)] {
        assert_eq!(fetch(&mut window, 1, &log, ALL), [expected]);
        assert!(window.release(|_| true, LIMITS));
    }
    assert_eq!((window.start(), window.events[DeliveryEvent::Exhausted as usize]), (2, 2));
}

#[test]
fn acknowledgements_apply_completely_or_not_at_all() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 2), batch(2, 4)]);
    (1..=2).for_each(|session| drop(fetch(&mut window, session, &log, Demand { records: 1, is_strict: false })));
    for foreign in [acknowledgement(2, 2, &[ACCEPT]), acknowledgement(4, i64::MAX, &[ACCEPT])] {
        let result = window.acknowledge(lock(1), &[acknowledgement(0, 1, &[ACCEPT]), foreign], LIMITS);
        assert_eq!((result, window.start()), (Err(ErrorCode::InvalidRecordState), 0));
    }
}

#[test]
fn a_renewal_postpones_expiry_and_a_cancelled_delivery_does_not_count() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 2)]);
    let acquired = window.acquire(Lock { is_pending: true, ..lock(1) }, 0, &log, ALL, LIMITS);
    window.cancel(1, &acquired);
    assert_eq!(fetch(&mut window, 1, &log, ALL), [(0, 1, 1)]);
    let renewed = Lock { expires_at: Millis(10), ..lock(1) };
    window.acknowledge(renewed, &[acknowledgement(0, 0, &[RENEW])], LIMITS).unwrap();
    window.release(|lock| lock.expires_at <= Millis(5), LIMITS);
    assert_eq!(fetch(&mut window, 2, &log, ALL), [(1, 1, 2)]);
}

#[test]
fn malformed_acknowledgements_are_detected() {
    assert!(are_well_formed(&[acknowledgement(0, 1, &[ACCEPT, RENEW]), acknowledgement(2, 9, &[0])], true));
    for batches in [
        vec![acknowledgement(1, 0, &[ACCEPT])],
        vec![acknowledgement(i64::MIN, i64::MAX, &[ACCEPT, ACCEPT])],
        vec![acknowledgement(0, 0, &[])],
        vec![acknowledgement(0, 2, &[ACCEPT, ACCEPT])],
        vec![acknowledgement(0, 0, &[RENEW])],
        vec![acknowledgement(0, 1, &[ACCEPT]), acknowledgement(1, 2, &[ACCEPT])],
    ] {
        assert!(!are_well_formed(&batches, false), "{batches:?}");
    }
}

/// The model's state of one record.
#[derive(Clone, Copy, Default)]
struct ModelRecord {
    holder: Option<u64>,
    count: i16,
    is_done: bool,
}

impl ModelRecord {
    fn release(&mut self) {
        self.is_done |= self.holder.take().is_some() && self.count >= LIMITS.max_deliveries;
    }
}

#[test]
fn random_operations_agree_with_a_model_and_finish_every_record() {
    for seed in 0..100 {
        let (mut rng, mut log, mut model) = (Rng::new(seed), Vec::new(), Vec::new());
        while model.len() < 300 {
            let gap = if rng.one_in(8) { rng.below(150) } else { 0 };
            model.resize(model.len() + gap, ModelRecord { is_done: true, ..Default::default() });
            let (first, is_deliverable) = (model.len() as i64, !rng.one_in(5));
            model.resize(
                model.len() + 1 + rng.below(12),
                ModelRecord { is_done: !is_deliverable, ..Default::default() },
            );
            log.push(BatchSpan { first, end: model.len() as i64, is_deliverable });
        }
        let mut window = ShareWindow::restore(0, &[], LIMITS);
        for step in 0.. {
            assert!(step < 20_000, "seed {seed} is stuck at {window:?}");
            run_random_operation(&mut rng, &mut window, &log, &mut model);
            assert!(model[..window.start() as usize].iter().all(|record| record.is_done), "seed {seed}");
            if window.start() == model.len() as i64 {
                break;
            }
        }
    }
}

fn run_random_operation(rng: &mut Rng, window: &mut ShareWindow, log: &[BatchSpan], model: &mut [ModelRecord]) {
    let session = rng.below(3) as u64;
    match rng.below(20) {
        0 => {
            let (start, batches) = window.snapshot();
            *window = ShareWindow::restore(start, &batches, LIMITS);
            model.iter_mut().for_each(|record| record.count -= i16::from(record.holder.take().is_some()));
        }
        1 => {
            window.release(|lock| lock.session == session, LIMITS);
            model.iter_mut().filter(|record| record.holder == Some(session)).for_each(ModelRecord::release);
        }
        2..10 => {
            let demand = Demand { records: 1 + rng.below(30) as i64, is_strict: rng.one_in(2) };
            for (first, last, count) in fetch(window, session, log, demand) {
                for record in &mut model[first as usize..=last as usize] {
                    assert!(!record.is_done && record.holder.is_none() && count == record.count + 1);
                    (record.holder, record.count) = (Some(session), count);
                }
            }
        }
        _ => {
            let is_held = |record: &ModelRecord| record.holder == Some(session);
            let from = window.start() as usize + rng.below(2) * rng.below(20);
            let Some(first) = (from..model.len()).find(|at| is_held(&model[*at])) else { return };
            let mut types = Vec::new();
            for record in model[first..].iter_mut().take(1 + rng.below(20)).take_while(|record| is_held(record)) {
                types.push([ACCEPT, RELEASE, RELEASE, REJECT][rng.below(4)]);
                record.release();
                record.is_done |= types.last() != Some(&RELEASE);
            }
            let batch = acknowledgement(first as i64, (first + types.len() - 1) as i64, &types);
            window.acknowledge(lock(session), &[batch], LIMITS).unwrap();
        }
    }
}

#[test]
fn records_that_were_never_sent_use_no_attempt_and_cannot_be_sent_late() {
    let (mut window, log) = (ShareWindow::restore(0, &[], LIMITS), [batch(0, 2)]);
    let pending = Lock { is_pending: true, ..lock(1) };
    let late = window.acquire(pending, 0, &log, ALL, LIMITS);
    assert!(window.acknowledge(lock(1), &[acknowledgement(0, 0, &[ACCEPT])], LIMITS).is_err());
    window.cancel(1, &late);
    for _ in 0..2 * LIMITS.max_deliveries {
        assert_eq!(window.acquire(pending, 0, &log, ALL, LIMITS), late);
        window.release(|_| true, LIMITS);
    }
    assert_eq!(fetch(&mut window, 2, &log, ALL), [(0, 1, 1)]);
    assert!(!window.deliver(lock(1), &late));
    window.acknowledge(lock(2), &[acknowledgement(0, 1, &[ACCEPT])], LIMITS).unwrap();
    assert!(!window.deliver(lock(1), &late));
}

#[test]
fn a_record_that_is_given_up_holds_the_window_until_its_dead_letter_is_written() {
    let limits = DeliveryLimits { max_deliveries: 2, has_dead_letters: true, ..LIMITS };
    let (mut window, log) = (ShareWindow::restore(0, &[], limits), [batch(0, 4)]);
    fetch(&mut window, 1, &log, ALL);
    window.acknowledge(lock(1), &[acknowledgement(0, 3, &[0, REJECT, RELEASE, ACCEPT])], limits).unwrap();
    assert_eq!(fetch(&mut window, 1, &log, ALL), [(2, 2, 2)]);
    window.release(|_| true, limits);
    let letter = |offset, delivery_count, is_rejected| DeadLetter { offset, delivery_count, is_rejected };
    let expected = [letter(1, 1, true), letter(2, 2, false)];
    assert_eq!((window.start(), Vec::from_iter(window.dead_letters())), (1, expected.to_vec()));

    let (start, batches) = window.snapshot();
    let mut restored = ShareWindow::restore(start, &batches, limits);
    assert_eq!(fetch(&mut restored, 2, &log, ALL), []);
    assert_eq!(Vec::from_iter(restored.dead_letters()), expected);
    restored.archive(&expected, DeliveryEvent::DeadLettered);
    assert_eq!((restored.start(), restored.dead_letters().count()), (4, 0));
}

#[test]
fn a_window_is_charged_for_its_acknowledgements_before_they_arrive() {
    let mut window = ShareWindow::restore(0, &[], LIMITS);
    let acquired = window.acquire(lock(1), 0, &[batch(0, 10_000)], ALL, DeliveryLimits { room: 1_000, ..LIMITS });
    assert_eq!(acquired[0].last_offset, 999);
    assert_eq!(window.estimate_bytes(), 1_000 * RANGE_BYTES);

    window.acknowledge(lock(1), &[acknowledgement(0, 999, &[RELEASE, ACCEPT].repeat(500))], LIMITS).unwrap();
    assert_eq!((window.ranges.len(), window.estimate_bytes()), (1_000, 1_000 * RANGE_BYTES));
}

#[test]
fn without_memory_only_the_first_records_are_delivered_until_the_window_is_empty() {
    let mut window = ShareWindow::restore(0, &[], LIMITS);
    let log = [batch(0, 1_024)];
    fetch(&mut window, 1, &log, ALL);
    window.acknowledge(lock(1), &[acknowledgement(0, 1_023, &[RELEASE, ACCEPT].repeat(512))], LIMITS).unwrap();

    let limits = DeliveryLimits { room: 0, ..LIMITS };
    while window.estimate_bytes() > 0 {
        let from = window.next_offset(limits).unwrap();
        let acquired = window.acquire(lock(1), from, &log, ALL, limits);
        assert!(acquired.last().unwrap().last_offset < from + RESERVED_RECORDS);
        assert_eq!(window.next_offset(limits), None);
        for range in acquired {
            let accepted = acknowledgement(range.first_offset, range.last_offset, &[ACCEPT]);
            window.acknowledge(lock(1), &[accepted], limits).unwrap();
        }
    }
    assert_eq!(window.start(), 1_024);
}

#[test]
fn skipped_offsets_between_undelivered_records_are_not_stored() {
    let log: Vec<_> = (0..50).map(|at| BatchSpan { is_deliverable: at % 2 == 0, ..batch(at, at + 1) }).collect();
    let mut window = ShareWindow::restore(0, &[], LIMITS);
    assert_eq!(fetch(&mut window, 1, &log, ALL).len(), 25);
    assert_eq!(window.snapshot(), (0, Vec::new()));
}
