//! Converts numeric request fields to typed values.

use crate::base::ids::LeaderEpoch;
use crate::partition::Isolation;

/// Parses a consumer's isolation level.
pub fn parse_isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

/// Parses a client's leader epoch. Returns `None` for -1, which means that the epoch should not be checked.
pub fn parse_epoch(parse_epoch: i32) -> Option<LeaderEpoch> {
    (parse_epoch >= 0).then_some(LeaderEpoch(parse_epoch))
}
