//! The delivery state of one partition for one share group (KIP-932), as the partition's leader keeps it.
//!
//! ```text
//!                  acquire                  accept
//!   Available ───────────────► Acquired ───────────────► Acknowledged
//!       ▲                        │  │       reject, or too many deliveries
//!       └────────────────────────┘  └──────────────────► Archiving ──► Archived
//!     release, lock expiry, or end of the session
//! ```
//!
//! A record is in the state Archiving until its dead letter is written. A group without a dead-letter topic skips it.
//!
//! The *window* covers the offsets from the oldest unfinished record to the last one that was delivered. All later
//! records are available. Offsets that hold no deliverable record are archived when a read passes them, so aborted
//! records and gaps from compaction never hold the window back.

use std::collections::BTreeMap;

use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::StateBatch;
use crate::kafka_wire::internal_topics::share_group_state::{ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE};
use crate::kafka_wire::messages::share_fetch::{AcknowledgementBatch, AcquiredRecords};

#[cfg(test)]
mod tests;

/// Maximum distance between the oldest unfinished record of a partition and a delivered one. Whole batches are
/// delivered even beyond `share.partition.max.record.locks`, and a batch can hold millions of records.
const MAX_SHARE_WINDOW_RECORDS: i64 = 20_000;

/// The number of offsets at the start of a window that are delivered even if its owner has no memory left. A window
/// shrinks only when its first records are finished, so the owner could otherwise never release any.
pub(crate) const RESERVED_RECORDS: i64 = 16;

/// The memory of one range of a window, in a B-tree whose nodes are half full.
pub(crate) const RANGE_BYTES: usize = 128;

/// The most that one acquisition can add to the memory of a window.
pub(crate) const MAX_ACQUISITION_BYTES: usize = MAX_SHARE_WINDOW_RECORDS as usize * RANGE_BYTES;

/// The acknowledgement types of the protocol. Type 0 reports an offset without a record.
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

/// A session's exclusive right to acknowledge some records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lock {
    pub session: u64,
    pub expires_at: Millis,
    /// Whether the records have yet to be sent. If such a lock ends, the delivery does not count.
    pub is_pending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum RecordState {
    #[default]
    Available,
    Acquired(Lock),
    Acknowledged,
    Archiving {
        is_rejected: bool,
    },
    Archived,
}

/// A record that was given up, and that has no dead letter yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DeadLetter {
    pub offset: i64,
    pub delivery_count: i16,
    /// Whether a member rejected the record. Otherwise it reached the delivery limit.
    pub is_rejected: bool,
}

/// The state that all records of a range have in common.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Delivery {
    state: RecordState,
    count: i16,
    /// The number of records that were first delivered together. Late deliveries get a fraction of it.
    first_size: i64,
}

/// The offsets of one batch in the log. `end` is exclusive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSpan {
    pub first: i64,
    pub end: i64,
    /// False for empty batches, and for aborted records that the group must not see.
    pub is_deliverable: bool,
}

/// The limits that a group's settings and the free memory put on deliveries.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DeliveryLimits {
    pub max_deliveries: i16,
    pub max_locks: i64,
    pub has_dead_letters: bool,
    /// The number of offsets that one acquisition has the memory to span. [`RESERVED_RECORDS`] need none.
    pub room: i64,
}

impl DeliveryLimits {
    /// Returns the next state of a record that is given up.
    fn give_up(self, is_rejected: bool) -> RecordState {
        if self.has_dead_letters { RecordState::Archiving { is_rejected } } else { RecordState::Archived }
    }
}

/// The number of records that a fetch requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub records: i64,
    /// Whether `records` is a strict limit. Otherwise the last batch is delivered completely.
    pub is_strict: bool,
}

/// The events that metrics count, in records.
#[derive(Clone, Copy)]
pub(crate) enum DeliveryEvent {
    Acquired,
    Accepted,
    Rejected,
    Released,
    /// The record was given up because it had reached the delivery limit.
    Exhausted,
    DeadLettered,
    /// The record was archived without a dead letter, because the dead-letter topic cannot be used.
    DeadLetterDropped,
}

/// The label of each [`DeliveryEvent`].
pub(crate) const DELIVERY_EVENTS: [&str; 7] =
    ["acquired", "accepted", "rejected", "released", "exhausted", "dead_lettered", "dead_letter_dropped"];

/// The state of the records that a share group is working on.
#[derive(Debug)]
pub(crate) struct ShareWindow {
    start: i64,
    end: i64,
    /// Ranges that cover `start..end` without gaps. The key is a range's first offset, and the value has its end.
    ranges: BTreeMap<i64, (i64, Delivery)>,
    /// The number of records for each [`DeliveryEvent`], since the caller last reset the counts.
    pub events: [u64; DELIVERY_EVENTS.len()],
}

impl ShareWindow {
    /// Restores a window from its stored state. `batches` must be in order and must not overlap.
    pub fn restore(start: i64, batches: &[StateBatch], limits: DeliveryLimits) -> Self {
        let mut window = Self { start, end: start, ranges: BTreeMap::new(), events: Default::default() };
        for batch in batches.iter().filter(|_| !Mutant::ShareBatchesForgotten.is_enabled()) {
            let state = match batch.delivery_state {
                ARCHIVING if Mutant::DeadLettersForgotten.is_enabled() => RecordState::Archived,
                // Kafka's format does not store why a record was given up.
                ARCHIVING => RecordState::Archiving { is_rejected: batch.delivery_count < limits.max_deliveries },
                ACKNOWLEDGED => RecordState::Acknowledged,
                ARCHIVED => RecordState::Archived,
                _ => RecordState::Available,
            };

            // The stored state omits available records that have no counted delivery. Fill the gap before this batch
            // with such records, because the ranges must be contiguous.
            let first = batch.first_offset;
            let end = batch.last_offset + 1;
            window.update(window.end, first, |delivery| delivery);
            window.update(first, end, |_| Delivery { state, count: batch.delivery_count, first_size: end - first });
        }
        window.advance();
        window
    }

    /// Returns the state to store. Locks are not stored, and a delivery counts only once its lock has ended.
    pub fn snapshot(&self) -> (i64, Vec<StateBatch>) {
        let mut follows_unfinished = false;
        let batches = self.ranges.iter().filter_map(|(first, (end, delivery))| {
            // The offsets that a read has skipped between unfinished records are omitted, because the next leader finds
            // them again. An acquisition that is cancelled for lack of memory then leaves no stored ranges behind.
            let is_skipped = delivery.state == RecordState::Archived && delivery.count == 0;
            if is_skipped && follows_unfinished {
                return None;
            }
            follows_unfinished = matches!(delivery.state, RecordState::Available | RecordState::Acquired(_));

            let (delivery_state, delivery_count) = match delivery.state {
                RecordState::Available => (AVAILABLE, delivery.count),
                RecordState::Acquired(_) if Mutant::ShareLocksStoredAsDone.is_enabled() => (ARCHIVED, delivery.count),
                RecordState::Archiving { .. } => (ARCHIVING, delivery.count),
                RecordState::Acquired(_) => (AVAILABLE, delivery.count - 1),
                RecordState::Acknowledged => (ACKNOWLEDGED, delivery.count),
                RecordState::Archived => (ARCHIVED, delivery.count),
            };
            let batch = StateBatch {
                first_offset: *first,
                last_offset: end - 1,
                delivery_state,
                delivery_count,
                ..Default::default()
            };
            (delivery_state != AVAILABLE || delivery_count > 0).then_some(batch)
        });
        (self.start, batches.collect())
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    /// Estimates the memory of the window. Each locked record counts as a range, because its acknowledgement can make
    /// it one and must never be refused.
    pub fn estimate_bytes(&self) -> usize {
        let ranges = self.ranges.iter().map(|(first, (end, delivery))| match delivery.state {
            RecordState::Acquired(_) => (end - first) as usize,
            _ => 1,
        });
        ranges.sum::<usize>() * RANGE_BYTES
    }

    /// Returns the end of the offsets that are delivered even without free memory.
    pub fn reserved_end(&self) -> i64 {
        self.start.saturating_add(RESERVED_RECORDS)
    }

    /// Returns the first offset that can be acquired, or `None` if the window is full and has no available record, or
    /// if there is no memory for that offset.
    pub fn next_offset(&self, limits: DeliveryLimits) -> Option<i64> {
        let available = self.ranges.iter().find(|(_, (_, delivery))| delivery.state == RecordState::Available);
        let next = available.map(|(first, _)| *first).or((!self.is_full(limits)).then_some(self.end));
        next.filter(|next| limits.room > 0 || *next < self.reserved_end())
    }

    pub fn has_locks(&self) -> bool {
        self.ranges.values().any(|(_, delivery)| matches!(delivery.state, RecordState::Acquired(_)))
    }

    /// Returns the records that are in the state Archiving, in order.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetter> {
        let ranges = self.ranges.iter().filter_map(|(first, &(end, Delivery { state, count, .. }))| {
            let RecordState::Archiving { is_rejected } = state else { return None };
            Some((*first..end).map(move |offset| DeadLetter { offset, delivery_count: count, is_rejected }))
        });
        ranges.flatten()
    }

    /// Archives records that [`Self::dead_letters`] has returned, and counts them as `event`.
    pub fn archive(&mut self, letters: &[DeadLetter], event: DeliveryEvent) {
        for letter in letters {
            self.update(letter.offset, letter.offset + 1, |it| Delivery { state: RecordState::Archived, ..it });
        }
        self.count(event, letters.len() as i64);
        self.advance();
    }

    fn is_full(&self, limits: DeliveryLimits) -> bool {
        self.end - self.start >= limits.max_locks
    }

    /// Locks available records of `batches`, which must be the result of reading the log from offset `from`.
    pub fn acquire(
        &mut self,
        lock: Lock,
        from: i64,
        batches: &[BatchSpan],
        demand: Demand,
        limits: DeliveryLimits,
    ) -> Vec<AcquiredRecords> {
        let limit = if demand.is_strict { demand.records } else { i64::MAX };
        let room_end = from.saturating_add(limits.room);
        let mut acquisition = Acquisition { limit, room_end, ..Acquisition::default() };
        let mut position = from;
        for batch in batches {
            // The window must have no gaps, so a read that starts beyond its end is of no use. A full window still
            // redelivers its own records, but takes no further batch.
            if position > self.end || position == self.end && self.is_full(limits) {
                break;
            }

            // The read has shown that the offsets from `position` to this batch hold no records. No member would ever
            // acknowledge them, or the records of a batch that cannot be delivered, so they must be archived here.
            let first = batch.first.max(position);
            self.skip(position, if batch.is_deliverable { first } else { batch.end });

            if batch.is_deliverable
                && (acquisition.taken >= demand.records
                    || !self.acquire_range(lock, first, batch.end, &mut acquisition, limits))
            {
                break;
            }
            position = batch.end;
        }

        // The size of a first delivery is known only now. `allowance` needs it to make later deliveries smaller.
        for range in acquisition.ranges.iter().filter(|range| range.delivery_count == 1) {
            let first_size = acquisition.taken;
            self.update(range.first_offset, range.last_offset + 1, |delivery| Delivery { first_size, ..delivery });
        }
        self.count(DeliveryEvent::Acquired, acquisition.taken);
        acquisition.ranges
    }

    /// Locks the available records in `first..end`. Returns false if a limit stopped it before `end`.
    fn acquire_range(
        &mut self,
        lock: Lock,
        first: i64,
        end: i64,
        acquisition: &mut Acquisition,
        limits: DeliveryLimits,
    ) -> bool {
        let mut at = first.max(self.start);
        // A gap can take the window past its maximum size, and records inside the window must stay deliverable.
        let last_end = end.min(self.end.max(self.start.saturating_add(MAX_SHARE_WINDOW_RECORDS)));
        let last_end = last_end.min(acquisition.room_end.max(self.reserved_end()));
        while at < last_end {
            let (range_end, delivery) = self.range_at(at);
            let mut until = range_end.min(last_end);
            let is_stolen =
                Mutant::ShareLocksIgnored.is_enabled() && matches!(delivery.state, RecordState::Acquired(_));
            if delivery.state == RecordState::Available || is_stolen {
                until = until.min(at.saturating_add(acquisition.allowance(delivery, limits.max_deliveries)));
                if until == at {
                    return false;
                }
                let count = delivery.count.saturating_add(1);
                self.set(at, until, Delivery { state: RecordState::Acquired(lock), count, ..delivery });
                acquisition.add(at, until, count);
            }
            at = until;
        }
        last_end == end
    }

    /// Archives the available offsets in `first..end`, which hold no deliverable records.
    pub fn skip(&mut self, first: i64, end: i64) {
        if first < end && first <= self.end {
            self.update(first, end, |delivery| match delivery.state {
                RecordState::Available => Delivery { state: RecordState::Archived, ..Delivery::default() },
                _ => delivery,
            });
            self.advance();
        }
    }

    /// Applies a session's acknowledgements, either all or none. They must have passed [`are_well_formed`]. A renewal
    /// replaces a record's lock with `lock`. As in Kafka, offsets before the window are ignored.
    pub fn acknowledge(
        &mut self,
        lock: Lock,
        batches: &[AcknowledgementBatch],
        limits: DeliveryLimits,
    ) -> Result<(), ErrorCode> {
        // Check every batch before changing anything. Records whose lock has ended may now belong to another session,
        // and records with a pending lock have not been sent to this one.
        let is_holder = |held: Lock| held.session == lock.session && !held.is_pending;
        if !batches.iter().all(|batch| self.is_locked_by(is_holder, batch.first_offset, batch.last_offset)) {
            return Err(ErrorCode::InvalidRecordState);
        }

        // A batch has either one type for each offset, or a single type for all of them.
        for batch in batches {
            let mut at = batch.first_offset;
            for run in batch.acknowledge_types.chunk_by(PartialEq::eq) {
                let is_whole = run.len() == batch.acknowledge_types.len();
                let end = if is_whole { batch.last_offset + 1 } else { at + run.len() as i64 };
                let records = (end - at.max(self.start)).max(0);
                let mut set_state = |state| self.update(at, end, |delivery| Delivery { state, ..delivery });
                match run[0] {
                    ACCEPT => set_state(RecordState::Acknowledged),
                    RENEW => set_state(RecordState::Acquired(lock)),
                    RELEASE => self.release_range(at, end, limits),
                    REJECT => set_state(limits.give_up(true)),
                    _ => set_state(RecordState::Archived),
                }
                match run[0] {
                    ACCEPT => self.count(DeliveryEvent::Accepted, records),
                    REJECT => self.count(DeliveryEvent::Rejected, records),
                    _ => {}
                }
                at = end;
            }
        }
        self.advance();
        Ok(())
    }

    fn is_locked_by(&self, is_holder: impl Fn(Lock) -> bool, first: i64, last: i64) -> bool {
        let mut at = first.max(self.start);
        while at <= last {
            match self.range_at(at) {
                (end, Delivery { state: RecordState::Acquired(lock), .. }) if is_holder(lock) => at = end,
                _ => return false,
            }
        }
        true
    }

    /// Ends the locks that match `has_ended`, and returns whether there were any. Their deliveries count, so a record
    /// that crashes its consumers is not delivered for ever.
    pub fn release(&mut self, has_ended: impl Fn(Lock) -> bool, limits: DeliveryLimits) -> bool {
        let is_ended = |delivery: &Delivery| matches!(delivery.state, RecordState::Acquired(lock) if has_ended(lock));
        let ended = self.ranges.iter().filter(|(_, (_, delivery))| is_ended(delivery));
        let ended: Vec<_> = ended.map(|(first, (end, _))| (*first, *end)).collect();
        ended.iter().for_each(|(first, end)| self.release_range(*first, *end, limits));
        self.advance();
        !ended.is_empty()
    }

    fn release_range(&mut self, first: i64, end: i64, limits: DeliveryLimits) {
        let mut at = first.max(self.start);
        while at < end {
            let (until, delivery) = self.range_at(at);

            // Records that were never sent cannot have made a consumer fail. Their delivery does not count, and is
            // never a reason to give them up.
            let is_pending = matches!(delivery.state, RecordState::Acquired(lock) if lock.is_pending);
            let count = delivery.count - i16::from(is_pending);
            let (state, event) = match !is_pending && count >= limits.max_deliveries {
                true => (limits.give_up(false), DeliveryEvent::Exhausted),
                false => (RecordState::Available, DeliveryEvent::Released),
            };
            self.set(at, until.min(end), Delivery { state, count, ..delivery });
            self.count(event, until.min(end) - at);
            at = until;
        }
    }

    /// Replaces the pending locks of an acquisition with `lock`. Returns false and changes nothing if any has ended.
    pub fn deliver(&mut self, lock: Lock, acquired: &[AcquiredRecords]) -> bool {
        // A lock can end while its fetch waits, and the records can then be acquired again. Sending them anyway could
        // give two members the same records at the same time.
        let is_holder = |held: Lock| held.session == lock.session && held.is_pending;
        let is_held = acquired.iter().all(|range| {
            range.first_offset >= self.start
                && self.range_at(range.first_offset).1.count == range.delivery_count
                && self.is_locked_by(is_holder, range.first_offset, range.last_offset)
        });

        for range in acquired.iter().filter(|_| is_held) {
            let state = RecordState::Acquired(lock);
            self.update(range.first_offset, range.last_offset + 1, |delivery| Delivery { state, ..delivery });
        }
        is_held
    }

    /// Undoes an acquisition whose records were never sent, so that it does not count as a delivery.
    pub fn cancel(&mut self, session: u64, acquired: &[AcquiredRecords]) {
        for range in acquired {
            self.update(range.first_offset, self.end.min(range.last_offset + 1), |delivery| match delivery.state {
                RecordState::Acquired(lock) if lock.session == session && lock.is_pending => {
                    Delivery { state: RecordState::Available, count: delivery.count - 1, ..delivery }
                }
                _ => delivery,
            });
        }
    }

    fn count(&mut self, event: DeliveryEvent, records: i64) {
        self.events[event as usize] += records.unsigned_abs();
    }

    /// Moves the start of the window past the records that are finished.
    fn advance(&mut self) {
        // A record in the state Archiving is not finished. Nothing before the start is stored, so moving past that
        // record would lose its dead letter.
        while let Some(entry) = self.ranges.first_entry()
            && matches!(entry.get().1.state, RecordState::Acknowledged | RecordState::Archived)
        {
            self.start = entry.remove().0;
        }
    }

    /// Returns the end and the state of the range that contains `offset`, which must not be before the window.
    fn range_at(&self, offset: i64) -> (i64, Delivery) {
        let range = self.ranges.range(..=offset).next_back().map(|(_, range)| *range);
        range.filter(|(end, _)| offset < *end).unwrap_or((i64::MAX, Delivery::default()))
    }

    /// Changes the state of all records in `first..end` that are not before the window.
    fn update(&mut self, first: i64, end: i64, change: impl Fn(Delivery) -> Delivery) {
        let mut at = first.max(self.start);
        while at < end {
            let (until, delivery) = self.range_at(at);
            self.set(at, until.min(end), change(delivery));
            at = until;
        }
    }

    /// Sets the state of `first..end`, which must be within one range or begin at the end of the window.
    fn set(&mut self, first: i64, end: i64, delivery: Delivery) {
        let (old_end, old) = self.range_at(first);
        if end < old_end && end < self.end {
            self.ranges.insert(end, (old_end, old));
        }
        self.end = self.end.max(end);
        match self.ranges.range_mut(..first).next_back() {
            Some((_, (previous_end, previous))) if *previous == delivery => {
                *previous_end = end;
                self.ranges.remove(&first);
            }
            previous => {
                previous.into_iter().for_each(|(_, (previous_end, _))| *previous_end = first);
                self.ranges.insert(first, (end, delivery));
            }
        }
    }
}

/// The records that one call of [`ShareWindow::acquire`] has locked so far.
#[derive(Default)]
struct Acquisition {
    ranges: Vec<AcquiredRecords>,
    taken: i64,
    limit: i64,
    /// The end of the offsets for which there is memory.
    room_end: i64,
    is_throttled: bool,
}

impl Acquisition {
    /// Returns how many more records with this history may be delivered.
    ///
    /// One record that crashes its consumers would otherwise use up the attempts of all records around it. As in Kafka,
    /// deliveries halve in size after half of the attempts, and the last attempt has a single record.
    fn allowance(&mut self, delivery: Delivery, max_deliveries: i16) -> i64 {
        let threshold = ((max_deliveries + 1) / 2).max(2);
        if delivery.count >= threshold {
            let is_last_attempt = delivery.count >= max_deliveries - 1;
            if self.taken > 0 && (is_last_attempt || !self.is_throttled) {
                return 0;
            }
            if !std::mem::replace(&mut self.is_throttled, true) {
                let size = if is_last_attempt { 1 } else { delivery.first_size >> (delivery.count - threshold + 1) };
                self.limit = self.limit.min(size.max(1));
            }
        }
        self.limit - self.taken
    }

    fn add(&mut self, first_offset: i64, end: i64, delivery_count: i16) {
        self.taken += end - first_offset;
        match self.ranges.last_mut() {
            Some(last) if last.last_offset + 1 == first_offset && last.delivery_count == delivery_count => {
                last.last_offset = end - 1;
            }
            _ => self.ranges.push(AcquiredRecords {
                first_offset,
                last_offset: end - 1,
                delivery_count,
                ..Default::default()
            }),
        }
    }
}

/// Returns whether acknowledgements are in order, do not overlap, and have one valid type in total or per offset.
pub(crate) fn are_well_formed(batches: &[AcknowledgementBatch], may_renew: bool) -> bool {
    let valid_types = 0..=if may_renew { RENEW } else { REJECT };
    let is_valid = |batch: &AcknowledgementBatch| {
        let types = &batch.acknowledge_types;
        (0..=batch.last_offset).contains(&batch.first_offset)
            && (types.len() == 1 || types.len() as i64 - 1 == batch.last_offset - batch.first_offset)
            && types.iter().all(|kind| valid_types.contains(kind))
    };
    batches.iter().all(is_valid) && batches.is_sorted_by(|a, b| a.last_offset < b.first_offset)
}
