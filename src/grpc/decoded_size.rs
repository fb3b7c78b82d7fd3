//! Bounds the memory of an admin request before it is decoded.
//!
//! An empty item of a list takes two bytes on the wire, but a whole struct once it is decoded. The limit on the size of
//! a message therefore does not bound its memory. This module walks the encoded fields with the message's descriptor,
//! and adds up what the decoder would allocate. New methods and fields are covered without a change here.

use std::sync::LazyLock;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::ADMIN_DESCRIPTORS;

/// The memory that a decoded admin request may take. A plan for 200,000 partitions fits.
const MAX_DECODED_BYTES: usize = 32 << 20;

/// A request of up to this size cannot reach the limit. It is not measured, so most nodes never parse the descriptors.
const MAX_UNMEASURED_BYTES: usize = 4 * 1024;

/// The memory of a number, and of a string, a byte array or a list without its contents.
const NUMBER_BYTES: usize = 8;
const CONTAINER_BYTES: usize = size_of::<bytes::Bytes>();

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(ADMIN_DESCRIPTORS).expect("the build should write valid descriptors"));

/// Fails if the admin message with the full name `message_type` is malformed, or would take too much memory.
pub(super) fn check(message_type: &str, encoded: &[u8]) -> Result<(), Status> {
    if encoded.len() <= MAX_UNMEASURED_BYTES {
        return Ok(());
    }
    let message = DESCRIPTORS.get_message_by_name(message_type).expect("each admin message should have a descriptor");
    let mut budget = MAX_DECODED_BYTES;
    charge_fields(&message, encoded, &mut budget)
}

/// Subtracts from `budget` what the fields of a message allocate. No request contains its own type, so the recursion
/// is only as deep as the schema.
fn charge_fields(message: &MessageDescriptor, mut encoded: &[u8], budget: &mut usize) -> Result<(), Status> {
    // The gRPC specification assigns INTERNAL to a message that cannot be parsed.
    let malformed = || Status::internal(format!("failed to decode a {} message", message.name()));
    while !encoded.is_empty() {
        let (number, wire_type) = decode_key(&mut encoded).map_err(|_| malformed())?;
        let mut contents: &[u8] = &[];
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut encoded).ok().and_then(|length| usize::try_from(length).ok());
            (contents, encoded) = length.and_then(|length| encoded.split_at_checked(length)).ok_or_else(malformed)?;
        } else {
            skip_field(wire_type, number, &mut encoded, DecodeContext::default()).map_err(|_| malformed())?;
        }

        // The decoder drops unknown fields.
        let Some(field) = message.get_field(number) else { continue };
        let kind = field.kind();
        let item_bytes = if is_repeated(&field) { inline_size(&kind) } else { 0 };
        let content_bytes = match &kind {
            Kind::Message(nested) => {
                charge_fields(nested, contents, budget)?;
                0
            }
            Kind::String | Kind::Bytes => contents.len(),
            // Each byte of a packed list can be a number.
            _ => contents.len() * NUMBER_BYTES,
        };
        *budget = budget.checked_sub(item_bytes + content_bytes).ok_or_else(too_large)?;
    }
    Ok(())
}

/// Estimates the size of the Rust type that holds one value.
fn inline_size(kind: &Kind) -> usize {
    let field_size =
        |field: FieldDescriptor| if is_repeated(&field) { CONTAINER_BYTES } else { inline_size(&field.kind()) };
    match kind {
        Kind::Message(message) => message.fields().map(field_size).sum(),
        Kind::String | Kind::Bytes => CONTAINER_BYTES,
        _ => NUMBER_BYTES,
    }
}

fn is_repeated(field: &FieldDescriptor) -> bool {
    field.is_list() || field.is_map()
}

fn too_large() -> Status {
    let limit = MAX_DECODED_BYTES >> 20;
    Status::resource_exhausted(format!("the request has too many items, which would take more than {limit} MiB"))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tonic::Code;

    use super::*;
    use crate::grpc::admin::{PartitionSize, PlanRequest, ProduceRecordsRequest, RecordHeader, TopicRecord};
    use crate::grpc::limits::{MAX_ADMIN_PRODUCE_BYTES, MAX_ADMIN_PRODUCE_HEADERS, MAX_ADMIN_PRODUCE_RECORDS};

    const PRODUCE: &str = "dohle.admin.v1.ProduceRecordsRequest";

    fn check_records(records: Vec<TopicRecord>) -> Result<(), Code> {
        let request = ProduceRecordsRequest { records, ..Default::default() };
        check(PRODUCE, &request.encode_to_vec()).map_err(|status| status.code())
    }

    fn with_headers(count: usize) -> TopicRecord {
        TopicRecord { headers: vec![RecordHeader::default(); count], ..Default::default() }
    }

    #[test]
    fn empty_items_count_at_every_depth() {
        assert_eq!(check_records(vec![TopicRecord::default(); 200_000]), Err(Code::ResourceExhausted));
        assert_eq!(check_records(vec![with_headers(1_000); 600]), Err(Code::ResourceExhausted));
    }

    #[test]
    fn the_largest_useful_requests_fit() {
        let mut records = vec![TopicRecord::default(); MAX_ADMIN_PRODUCE_RECORDS];
        records[0] = with_headers(MAX_ADMIN_PRODUCE_HEADERS);
        records[1].value = Some(vec![0; MAX_ADMIN_PRODUCE_BYTES].into());
        assert_eq!(check_records(records), Ok(()));

        let plan = PlanRequest { sizes: vec![PartitionSize::default(); 200_000], ..Default::default() };
        check("dohle.admin.v1.PlanRequest", &plan.encode_to_vec()).unwrap();
    }

    #[test]
    fn a_truncated_request_is_rejected() {
        let encoded =
            ProduceRecordsRequest { records: vec![with_headers(5_000)], ..Default::default() }.encode_to_vec();
        assert_eq!(check(PRODUCE, &encoded[..encoded.len() - 1]).unwrap_err().code(), Code::Internal);
    }

    #[test]
    fn every_request_is_a_single_message_of_small_types_without_cycles() {
        fn visit(message: &MessageDescriptor, depth: usize) {
            assert!(depth < 8, "{} contains itself", message.name());
            for field in message.fields() {
                if let Kind::Message(nested) = field.kind() {
                    visit(&nested, depth + 1);
                }
            }
            assert!(inline_size(&Kind::Message(message.clone())) * MAX_UNMEASURED_BYTES < MAX_DECODED_BYTES);
        }
        for service in DESCRIPTORS.services() {
            for method in service.methods() {
                assert!(!method.is_client_streaming(), "the messages of {} are not measured", method.name());
                visit(&method.input(), 0);
            }
        }
    }
}
