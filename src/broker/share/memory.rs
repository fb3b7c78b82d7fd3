//! Charges the delivery windows on a partition's leader, and slows down the deliveries that their owner has no memory
//! for.
//!
//! A member can split its locked records into as many ranges as it likes, both here and in the share coordinator. An
//! acknowledgement must never be refused, so the memory is admitted when the records are acquired.
//!
//! Rules:
//! - An acquisition locks only as many records as the window's owner has room for on this broker.
//! - Records are sent only if the write that precedes each delivery has found room in the coordinator too.
//! - The first [`RESERVED_RECORDS`] offsets of a window need no room, so every loaded window can be finished.
//! - Acquisitions stop at the total, but stored windows are loaded until twice the total is used. Busy windows
//!   therefore cannot keep the others from being loaded.

use crate::base::ledger::{Charge, Owner};
use crate::coordinator::share::{StoredState, may_grow};
use crate::coordinator::share_window::{MAX_ACQUISITION_BYTES, RANGE_BYTES, RESERVED_RECORDS, ShareWindow};
use crate::coordinator::totals::{Total, Totals};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::share_fetch::AcquiredRecords;
use crate::kafka_wire::messages::write_share_group_state::PartitionResult;

/// The coordinator's confirmation that it has committed a partition's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stored {
    /// Whether the state's owner has no memory left in the coordinator for more ranges.
    pub is_full: bool,
}

/// The result of writing one partition's state. After an error, nothing was stored.
pub(super) type WriteResult = Result<Stored, ErrorCode>;

/// Builds the coordinator's response to the write of one partition's state.
pub(super) fn encode_write_result(totals: &Totals, written: Result<StoredState, ErrorCode>) -> PartitionResult {
    match written {
        Ok(state) => PartitionResult { is_full: !may_grow(totals, &state), ..Default::default() },
        Err(error_code) => PartitionResult { error_code, ..Default::default() },
    }
}

pub(super) fn decode_write_result(result: &PartitionResult) -> WriteResult {
    if result.error_code.is_error() { Err(result.error_code) } else { Ok(Stored { is_full: result.is_full }) }
}

/// The memory of one partition's window.
pub(super) struct WindowMemory {
    charge: Charge,
    /// Whether the last write of the state found that its owner has no room left in the coordinator.
    pub is_coordinator_full: bool,
    /// Whether a fetch or the loading of the window waits for memory. Nothing announces that some has been released, so
    /// the group's task wakes them regularly.
    pub is_awaited: bool,
}

impl WindowMemory {
    pub fn new(total: &Total, owner: &Owner) -> Self {
        Self { charge: total.start_charge(owner), is_coordinator_full: false, is_awaited: false }
    }

    pub fn update(&mut self, window: &ShareWindow) {
        self.charge.resize(window.estimate_bytes() as u64);
    }

    /// Returns the number of offsets that the next acquisition may span.
    pub fn find_room(&mut self, total: &Total) -> i64 {
        let bytes = match self.is_coordinator_full {
            true => 0,
            false => total.available(self.charge.owner(), MAX_ACQUISITION_BYTES),
        };
        let room = if bytes == MAX_ACQUISITION_BYTES { i64::MAX } else { (bytes / RANGE_BYTES) as i64 };
        self.is_awaited |= room == 0;
        room
    }

    /// Returns whether acquired records may be sent, once the write that followed their acquisition has succeeded.
    pub fn may_deliver(&self, window: &ShareWindow, acquired: &[AcquiredRecords]) -> bool {
        !self.is_coordinator_full || acquired.iter().all(|range| range.last_offset < window.reserved_end())
    }

    /// Returns whether the stored state is worth reading, which it is not if it would be refused again.
    pub fn should_load(&self, total: &Total) -> bool {
        !self.is_awaited || self.has_room_to_load(total)
    }

    /// Charges a window that has been restored. Returns false if there is no room, and the caller must then drop it.
    pub fn try_load(&mut self, total: &Total, window: &ShareWindow) -> bool {
        let is_small = window.estimate_bytes() <= RESERVED_RECORDS as usize * RANGE_BYTES;
        let is_admitted = is_small || self.has_room_to_load(total);
        self.is_awaited = !is_admitted;
        if is_admitted {
            self.update(window);
        }
        is_admitted
    }

    /// Any room is enough, or a window that is larger than its owner's share could never be finished.
    fn has_room_to_load(&self, total: &Total) -> bool {
        total.admit_growth(self.charge.owner(), RANGE_BYTES).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::share_window::DeliveryLimits;
    use crate::kafka_wire::internal_topics::share_group_state::ACKNOWLEDGED;
    use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::StateBatch;

    /// Returns a window in which every second record is acknowledged.
    fn fragmented(acknowledged: i64) -> ShareWindow {
        let to_batch = |number: i64| StateBatch {
            first_offset: 2 * number + 1,
            last_offset: 2 * number + 1,
            delivery_state: ACKNOWLEDGED,
            delivery_count: 1,
            ..Default::default()
        };
        let batches: Vec<StateBatch> = (0..acknowledged).map(to_batch).collect();
        ShareWindow::restore(0, &batches, DeliveryLimits::default())
    }

    #[test]
    fn a_large_window_is_loaded_only_while_its_owner_has_room() {
        let totals = Totals::new(0, 100_000, 0);
        let total = &totals.windows;
        let [mut first, mut second, mut small] =
            ["User:eve"; 3].map(|name| WindowMemory::new(total, &Owner::new(name)));
        assert!(first.try_load(total, &fragmented(1_000)));
        assert_eq!(first.find_room(total), 0);
        assert!(!second.try_load(total, &fragmented(1_000)));
        assert!(!second.should_load(total));
        assert!(small.try_load(total, &fragmented(2)));
        assert!(WindowMemory::new(total, &Owner::new("User:bob")).find_room(total) > 0);

        drop(first);
        assert!(second.should_load(total));
    }

    #[test]
    fn a_write_that_is_stored_beyond_the_share_is_not_an_error() {
        let full = Totals::new(0, 0, 0);
        let result = encode_write_result(&full, Ok(StoredState::default()));
        assert_eq!(result.error_code, ErrorCode::None);
        assert_eq!(decode_write_result(&result), Ok(Stored { is_full: true }));

        let result = encode_write_result(&Totals::unlimited(), Ok(StoredState::default()));
        assert_eq!(decode_write_result(&result), Ok(Stored { is_full: false }));

        let result = encode_write_result(&full, Err(ErrorCode::FencedStateEpoch));
        assert_eq!(decode_write_result(&result), Err(ErrorCode::FencedStateEpoch));
    }

    #[test]
    fn a_full_coordinator_stops_an_acquisition_that_was_made_before_the_leader_knew() {
        let mut memory = WindowMemory::new(&Totals::unlimited().windows, &Owner::CLUSTER);
        let up_to = |last_offset| [AcquiredRecords { last_offset, ..Default::default() }];
        assert!(memory.may_deliver(&fragmented(0), &up_to(RESERVED_RECORDS)));
        memory.is_coordinator_full = true;
        assert!(!memory.may_deliver(&fragmented(0), &up_to(RESERVED_RECORDS)));
        assert!(memory.may_deliver(&fragmented(0), &up_to(RESERVED_RECORDS - 1)));
    }
}
