//! Limits the length of the ids and names that coordinators store (`dohle.coordinator.max.id.bytes`).
//!
//! A coordinator compares a stored id, or repeats it in a record, for each of many partitions or members, under its
//! shard's lock. Kafka's limit of 32,767 bytes would make such a step hundreds of times as slow as usual.
//!
//! A member's strings are checked only in the requests that store them. In any other request, a long string just
//! matches nothing.

use super::request::context::RequestContext;
use crate::kafka_wire::{ErrorCode, Text};

/// How much longer a member id may be. The coordinator builds one by adding a UUID to the client id or the instance id.
const MEMBER_ID_SUFFIX_BYTES: usize = 37;

impl RequestContext {
    pub(crate) fn check_group_id_length(&self, id: &str) -> Result<(), ErrorCode> {
        if id.len() <= self.listener_context().max_id_bytes { Ok(()) } else { Err(ErrorCode::InvalidGroupId) }
    }

    /// Fails with INVALID_REQUEST, which Kafka also returns for an empty transactional id.
    pub(crate) fn check_transactional_id_length(&self, id: &str) -> Result<(), ErrorCode> {
        if id.len() <= self.listener_context().max_id_bytes { Ok(()) } else { Err(ErrorCode::InvalidRequest) }
    }

    /// Checks a member's id, the request's client id, and the other `names` that a group stores for that member.
    pub(crate) fn check_member_lengths<'a>(
        &self,
        member_id: &str,
        mut names: impl Iterator<Item = &'a Text>,
    ) -> Result<(), ErrorCode> {
        let max_bytes = self.listener_context().max_id_bytes;
        let is_too_long = member_id.len() > max_bytes + MEMBER_ID_SUFFIX_BYTES
            || self.client_id().len() > max_bytes
            || names.any(|name| name.len() > max_bytes);
        if is_too_long { Err(ErrorCode::InvalidRequest) } else { Ok(()) }
    }
}
