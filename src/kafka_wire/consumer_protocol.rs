//! The payloads of the classic `consumer` protocol: the JoinGroup subscription and the SyncGroup assignment.
//!
//! The coordinator normally passes them through. It interprets them when it computes the assignment itself, for a group
//! with both classic and KIP-848 members.

use bytes::{BufMut, Bytes, BytesMut};

use super::reader::Reader;
use super::{DecodeError, Text};

/// The protocol type of Kafka's consumers.
pub const PROTOCOL_TYPE: &str = "consumer";

/// The latest known payload version. Newer versions only append fields, so they are decoded as this version.
const LATEST_VERSION: i16 = 3;

/// Partition indexes, grouped by topic name.
pub type NamedPartitions = Vec<(Text, Vec<i32>)>;

/// The subscription that a consumer sends in JoinGroup.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ConsumerSubscription {
    pub version: i16,
    pub topics: Vec<Text>,
    /// The partitions that the consumer still owns. Empty if it revokes all partitions before it joins.
    pub owned: NamedPartitions,
    pub rack_id: Option<Text>,
}

/// The partitions that the group leader assigned to a consumer.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ConsumerAssignment {
    pub partitions: NamedPartitions,
    /// Opaque data that only the assignor can interpret.
    pub user_data: Bytes,
}

impl ConsumerSubscription {
    pub fn decode(metadata: Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(metadata, &mut { usize::MAX })
    }

    /// Decodes only the version, which takes the same time however many topics follow it.
    pub(crate) fn decode_version(metadata: Bytes) -> Result<i16, DecodeError> {
        Ok(Reader::new(metadata, false).int16("version")?.min(LATEST_VERSION))
    }

    /// Decodes a subscription and deducts its memory from `budget_bytes`. Fails if the budget is too small.
    pub(crate) fn decode_within(metadata: Bytes, budget_bytes: &mut usize) -> Result<Self, DecodeError> {
        let mut r = Reader::new(metadata, false).with_budget(*budget_bytes);
        let version = r.int16("version")?.min(LATEST_VERSION);
        let topics = r.array("topics", 2, |r| r.text("topic"))?;
        r.nullable_bytes("user_data")?;
        let owned = if version >= 1 { r.array("owned_partitions", 6, read_partitions)? } else { Vec::new() };
        if version >= 2 {
            r.int32("generation_id")?;
        }
        let rack_id = if version >= 3 { r.nullable_text("rack_id")? } else { None };
        *budget_bytes = r.remaining_budget();
        Ok(Self { version, topics, owned, rack_id })
    }
}

impl ConsumerAssignment {
    pub fn decode(assignment: Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(assignment, &mut { usize::MAX })
    }

    /// Decodes an assignment and deducts its memory from `budget_bytes`. Fails if the budget is too small.
    pub(crate) fn decode_within(assignment: Bytes, budget_bytes: &mut usize) -> Result<Self, DecodeError> {
        if assignment.is_empty() {
            return Ok(Self::default()); // the member has not received an assignment from SyncGroup yet
        }
        let mut r = Reader::new(assignment, false).with_budget(*budget_bytes);
        r.int16("version")?;
        let partitions = r.array("assigned_partitions", 6, read_partitions)?;
        *budget_bytes = r.remaining_budget();
        Ok(Self { partitions, user_data: r.nullable_bytes("user_data")?.unwrap_or_default() })
    }

    /// Encodes the assignment. `version` is the version of the member's subscription.
    pub fn encode(&self, version: i16) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_i16(version);
        bytes.put_i32(self.partitions.len() as i32);
        for (topic, partitions) in &self.partitions {
            bytes.put_i16(topic.as_bytes().len() as i16); // topic names are at most 249 bytes long
            bytes.put_slice(topic.as_bytes());
            bytes.put_i32(partitions.len() as i32);
            partitions.iter().for_each(|partition| bytes.put_i32(*partition));
        }
        bytes.put_i32(self.user_data.len() as i32);
        bytes.put_slice(&self.user_data);
        bytes.freeze()
    }
}

fn read_partitions(r: &mut Reader) -> Result<(Text, Vec<i32>), DecodeError> {
    Ok((r.text("topic")?, r.array("partitions", 4, |r| r.int32("partition"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriptions_are_read_in_every_version() {
        let v0 = b"\0\0\0\0\0\x01\0\x05crows\xff\xff\xff\xff";
        let v1 = [&b"\0\x01"[..], &v0[2..], b"\0\0\0\x01\0\x05crows\0\0\0\x01\0\0\0\x07"].concat();
        let v3 = [&b"\0\x03"[..], &v1[2..], b"\0\0\0\x05\0\x01r"].concat();
        let v9 = [&b"\0\x09"[..], &v3[2..], b"what is to come"].concat();
        let read = |bytes: &[u8]| ConsumerSubscription::decode(Bytes::copy_from_slice(bytes)).unwrap();
        let mut expected = ConsumerSubscription { topics: vec!["crows".into()], ..Default::default() };
        assert_eq!(read(v0), expected);
        expected = ConsumerSubscription { version: 1, owned: vec![("crows".into(), vec![7])], ..expected };
        assert_eq!(read(&v1), expected);
        expected = ConsumerSubscription { version: 3, rack_id: Some("r".into()), ..expected };
        assert_eq!((read(&v3), read(&v9)), (expected.clone(), expected));
        assert!(ConsumerSubscription::decode(Bytes::from_static(&v0[..9])).is_err());
        assert_eq!(ConsumerSubscription::decode_version(Bytes::copy_from_slice(&v9[..2])), Ok(3));
    }

    #[test]
    fn assignment_round_trips() {
        let partitions = vec![("crows".into(), vec![0, 2]), ("jays".into(), vec![1])];
        let assignment = ConsumerAssignment { partitions, user_data: Bytes::new() };
        assert_eq!(ConsumerAssignment::decode(assignment.encode(3)).as_ref(), Ok(&assignment));
        assert_eq!(ConsumerAssignment::decode(Bytes::new()), Ok(ConsumerAssignment::default()));
    }
}
