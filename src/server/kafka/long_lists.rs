//! Recognizes the requests that are handled in steps (`base/steps.rs`), without decoding them.
//!
//! Such a request keeps its decoded entries and partial results while others run, and they can take a hundred times its
//! size. It therefore moves to the background reactor, however few bytes it has, and waits there for a turn before it
//! is decoded (`background.rs`). The move also keeps later requests of its connection from overtaking its later steps.
//!
//! A list that fits in one step needs no turn, so the requests of applications never wait behind a long one.
//!
//! The table in `dispatch.rs` names the lists. It omits those of two handlers that work in steps. Only operators can
//! send WriteTxnMarkers. Produce verifies its transactions while it blocks its connection, and keeps only an error code
//! for each batch.

use bytes::Bytes;

use crate::base::steps::ENTRIES_PER_STEP;
use crate::kafka_wire::RequestHeader;
use crate::kafka_wire::reader::Reader;

/// The place in a request of the list that its handler works through in steps.
#[derive(Clone, Copy)]
pub(super) struct SteppedList {
    /// The first version that has the list.
    min_version: i16,
    /// The size of the fields that precede the list in the request's body.
    offset: usize,
}

impl SteppedList {
    /// Describes a list that starts the body of a request in `min_version` and later.
    pub(super) fn since(min_version: i16) -> Self {
        Self { min_version, offset: 0 }
    }

    /// Places the list after other fields, which take `offset` bytes.
    pub(super) fn after_bytes(self, offset: usize) -> Self {
        Self { offset, ..self }
    }

    /// Returns whether the list needs more than one step. If its length is malformed, decoding rejects it later.
    pub(super) fn is_long(self, header: &RequestHeader, body: &Bytes) -> bool {
        if header.version < self.min_version || body.len() < self.offset {
            return false;
        }
        let mut reader = Reader::new(body.slice(self.offset..), header.api.is_flexible(header.version));
        reader.array_length("list").is_ok_and(|length| length > ENTRIES_PER_STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
    use crate::kafka_wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
    use crate::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
    use crate::kafka_wire::messages::describe_configs::DescribeConfigsRequest;
    use crate::kafka_wire::messages::describe_groups::DescribeGroupsRequest;
    use crate::kafka_wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsRequest;
    use crate::kafka_wire::messages::describe_transactions::DescribeTransactionsRequest;
    use crate::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
    use crate::kafka_wire::messages::offset_fetch::OffsetFetchRequest;
    use crate::kafka_wire::messages::share_group_describe::ShareGroupDescribeRequest;
    use crate::kafka_wire::messages::streams_group_describe::StreamsGroupDescribeRequest;
    use crate::kafka_wire::{Frame, Request, Writer};
    use crate::server::kafka::dispatch::find_stepped_list;

    fn has_long_list<R: Request>(version: i16, request: &R) -> bool {
        let header = RequestHeader {
            api: R::API,
            version,
            correlation_id: 0,
            client_id: None,
            tagged_fields: Default::default(),
        };
        let frame = Frame::request(&mut Writer::new(), &header, request).unwrap();
        let (header, body) = RequestHeader::decode(frame.body()).unwrap();
        find_stepped_list(R::API).unwrap().is_long(&header, &body)
    }

    /// Checks both sides of the limit, in every version that has the list which `select` returns.
    fn assert_finds_list<R: Request, E: Clone + Default>(select: fn(&mut R) -> &mut Vec<E>) {
        let versions = R::API.entry().versions;
        let first = versions.first.max(find_stepped_list(R::API).unwrap().min_version);
        for version in first..=versions.last {
            for count in [0, ENTRIES_PER_STEP, ENTRIES_PER_STEP + 1, 1_000] {
                let mut request = R::default();
                select(&mut request).resize(count, E::default());
                let is_long = has_long_list(version, &request);
                assert_eq!(is_long, count > ENTRIES_PER_STEP, "{} v{version} with {count} entries", R::API);
            }
        }
    }

    #[test]
    fn a_list_is_long_if_it_exceeds_one_step() {
        assert_finds_list::<AddPartitionsToTxnRequest, _>(|request| &mut request.transactions);
        assert_finds_list::<ConsumerGroupDescribeRequest, _>(|request| &mut request.group_ids);
        assert_finds_list::<DeleteGroupsRequest, _>(|request| &mut request.groups_names);
        assert_finds_list::<DescribeConfigsRequest, _>(|request| &mut request.resources);
        assert_finds_list::<DescribeGroupsRequest, _>(|request| &mut request.groups);
        assert_finds_list::<DescribeShareGroupOffsetsRequest, _>(|request| &mut request.groups);
        assert_finds_list::<DescribeTransactionsRequest, _>(|request| &mut request.transactional_ids);
        assert_finds_list::<FindCoordinatorRequest, _>(|request| &mut request.coordinator_keys);
        assert_finds_list::<OffsetFetchRequest, _>(|request| &mut request.groups);
        assert_finds_list::<ShareGroupDescribeRequest, _>(|request| &mut request.group_ids);
        assert_finds_list::<StreamsGroupDescribeRequest, _>(|request| &mut request.group_ids);
    }

    #[test]
    fn the_long_id_of_an_older_version_is_not_mistaken_for_a_list() {
        let id = "x".repeat(100);
        assert!(!has_long_list(3, &FindCoordinatorRequest { key: id.as_str().into(), ..Default::default() }));
        assert!(!has_long_list(7, &OffsetFetchRequest { group_id: id.as_str().into(), ..Default::default() }));
        let request = AddPartitionsToTxnRequest { v3_and_below_transactional_id: id.into(), ..Default::default() };
        assert!(!has_long_list(3, &request));
    }
}
