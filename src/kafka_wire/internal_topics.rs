//! The records that coordinators store in internal topics, in Apache Kafka's format. `build.rs` generates one module
//! per topic from the subdirectories of `proto/kafka/`.
//!
//! A record without a value is a tombstone, which deletes its key.
//!
//! ```text
//! key, value  --OffsetsRecord::decode-->  OffsetsRecord::GroupMetadata(GroupMetadataKey, Some(GroupMetadataValue))
//! ```

/// Defines an enum with one variant for each record type of a topic.
macro_rules! record_types {
    ($record:ident: $(
        $(#[$doc:meta])*
        $name:ident = $first:literal..=$last:literal, $key:path, $value:path;
    )*) => {
        /// A record of this topic: its key, and its value unless it is a tombstone.
        #[derive(Clone, PartialEq, Debug)]
        pub enum $record {
            $($(#[$doc])* $name($key, Option<$value>),)*
        }

        impl $record {
            /// Decodes a record. Returns `None` for an unsupported record type, which the caller should skip.
            pub fn decode(key: Bytes, value: Option<Bytes>) -> Result<Option<Self>, DecodeError> {
                let (record_type, _) = split_version(key.clone())?;
                Ok(Some(match record_type {
                    $($first..=$last => {
                        Self::$name(Versioned::decode(key)?, value.map(Versioned::decode).transpose()?)
                    })*
                    _ => return Ok(None),
                }))
            }

            pub fn encode(&self, w: &mut Writer) -> Result<(Bytes, Option<Bytes>), EncodeError> {
                match self {
                    $(Self::$name(key, value) => {
                        Ok((key.encode(w)?, value.as_ref().map(|value| value.encode(w)).transpose()?))
                    })*
                }
            }
        }
    };
}

/// The records of `__consumer_offsets`: groups and their offsets.
pub mod consumer_offsets {
    use crate::kafka_wire::messages::words::{self, *};

    include!(concat!(env!("OUT_DIR"), "/kafka/consumer_offsets.rs"));
}

/// The records of `__share_group_state`: which records of a partition a share group has finished with.
pub mod share_group_state {
    use crate::kafka_wire::messages::words::{self, *};

    include!(concat!(env!("OUT_DIR"), "/kafka/share_group_state.rs"));

    /// The stored states of a record: it may be delivered, it was accepted, it awaits its dead letter, or it was
    /// given up.
    pub const AVAILABLE: i8 = 0;
    pub const ACKNOWLEDGED: i8 = 2;
    pub const ARCHIVING: i8 = 3;
    pub const ARCHIVED: i8 = 4;
}

/// The records of `__transaction_state`: the producer and transaction state of each transactional id.
pub mod transaction_state {
    use crate::kafka_wire::messages::words::{self, *};

    include!(concat!(env!("OUT_DIR"), "/kafka/transaction_state.rs"));
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::consumer_offsets::OffsetsRecord;
    use super::consumer_offsets::consumer_group_member_metadata::ClassicMemberMetadata;
    use super::consumer_offsets::group_metadata::{GroupMetadataValue, MemberMetadata};
    use super::consumer_offsets::offset_commit::{OffsetCommitKey, OffsetCommitValue};
    use crate::kafka_wire::{Versioned, Writer};

    const RECORDED: &str =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/records/consumer_offsets.txt"));

    fn hex(text: &str) -> Bytes {
        let digits = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(digits).collect()
    }

    fn recorded() -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        let lines = RECORDED.lines().filter_map(|line| line.split_once(' ').filter(|(key, _)| *key != "#"));
        lines.map(|(key, value)| (hex(key), (value != "-").then(|| hex(value))))
    }

    fn read((key, value): (Bytes, Option<Bytes>)) -> OffsetsRecord {
        OffsetsRecord::decode(key, value).unwrap().unwrap()
    }

    #[test]
    fn recorded_records_round_trip() {
        let mut w = Writer::new();
        for record in recorded() {
            assert_eq!(read(record.clone()).encode(&mut w), Ok(record));
        }
        assert_eq!(recorded().count(), 18);
    }

    #[test]
    fn recorded_offset_has_its_fields() {
        let Some(OffsetsRecord::OffsetCommit(key, Some(value))) = recorded().map(read).nth(2) else { panic!() };
        assert_eq!(key, OffsetCommitKey { group: "classic".into(), topic: "crows".into(), partition: 0 });
        assert_eq!((value.offset, value.leader_epoch, &*value.metadata), (7, 3, "läuft"));
        assert_eq!(value.topic_id.0[..4], [0x4a, 0x77, 0x38, 0x16]);
    }

    #[test]
    fn recorded_members_have_their_fields() {
        let (mut sessions, mut epochs) = (Vec::new(), Vec::new());
        for record in recorded().map(read) {
            match record {
                OffsetsRecord::ConsumerGroupMemberMetadata(_, Some(member)) => {
                    let session = |classic: ClassicMemberMetadata| classic.session_timeout_ms;
                    sessions.push((member.client_id.to_string(), member.classic_member_metadata.map(session)));
                }
                OffsetsRecord::ConsumerGroupCurrentMemberAssignment(_, Some(member)) => {
                    epochs
                        .extend(member.partitions_pending_revocation.into_iter().map(|topic| topic.assignment_epochs));
                }
                _ => {}
            }
        }
        let expected = [("jay", None), ("magpie", None), ("rook", Some(45_000))];
        assert_eq!(sessions, expected.map(|(client, session)| (client.to_owned(), session)));
        assert_eq!(epochs, [vec![2], vec![2], vec![2]].map(Some));
    }

    /// The test data is one offset commit, encoded by Kafka's own classes in each version.
    #[test]
    fn offsets_are_read_in_every_version() {
        let offset = OffsetCommitValue { offset: 5, metadata: "m".into(), commit_timestamp: 6, ..Default::default() };
        let with_epoch = OffsetCommitValue { leader_epoch: 2, ..offset.clone() };
        let expiring = OffsetCommitValue { expire_timestamp: 99, ..offset.clone() };
        for (bytes, value) in [
            ("0000000000000000000500016d0000000000000006", &offset),
            ("0001000000000000000500016d00000000000000060000000000000063", &expiring),
            ("0002000000000000000500016d0000000000000006", &offset),
            ("000300000000000000050000000200016d0000000000000006", &with_epoch),
            ("0004000000000000000500000002026d000000000000000600", &with_epoch),
        ] {
            assert_eq!(OffsetCommitValue::decode(hex(bytes)).as_ref(), Ok(value));
        }
        let before_0_9 = OffsetsRecord::decode(hex("000000016700017400000001"), None);
        let key = OffsetCommitKey { group: "g".into(), topic: "t".into(), partition: 1 };
        assert_eq!(before_0_9, Ok(Some(OffsetsRecord::OffsetCommit(key, None))));
    }

    #[test]
    fn offset_with_expiry_is_written_as_v1() {
        let value = OffsetCommitValue { offset: 5, leader_epoch: 2, expire_timestamp: 99, ..Default::default() };
        let written = value.encode(&mut Writer::new()).unwrap();
        assert_eq!(written, hex("00010000000000000005000000000000000000000000000000000063")[..]);
    }

    /// The test data is one group, encoded by Kafka's own classes in each version.
    #[test]
    fn classic_groups_are_read_in_every_version() {
        let (intro, member) = ("0008636f6e73756d657200000002000572616e6765000161", "00000001000161");
        let bytes = "0000000101000000020203";
        let flexible = concat!(
            "000409636f6e73756d6572000000020672616e676502610000000000000007020261000263026800000014",
            "0000000a02010302030000"
        );
        for (version, text) in [
            (0, format!("0000{intro}{member}0001630001680000000a{bytes}")),
            (1, format!("0001{intro}{member}000163000168000000140000000a{bytes}")),
            (2, format!("0002{intro}0000000000000007{member}000163000168000000140000000a{bytes}")),
            (3, format!("0003{intro}0000000000000007{member}ffff000163000168000000140000000a{bytes}")),
            (4, flexible.to_owned()),
        ] {
            let member = MemberMetadata {
                member_id: "a".into(),
                client_id: "c".into(),
                client_host: "h".into(),
                rebalance_timeout: if version >= 1 { 20 } else { -1 },
                session_timeout: 10,
                subscription: Bytes::from_static(&[1]),
                assignment: Bytes::from_static(&[2, 3]),
                ..Default::default()
            };
            let group = GroupMetadataValue {
                protocol_type: "consumer".into(),
                generation: 2,
                protocol: Some("range".into()),
                leader: Some("a".into()),
                current_state_timestamp: if version >= 2 { 7 } else { -1 },
                members: vec![member],
                ..Default::default()
            };
            assert_eq!(GroupMetadataValue::decode(hex(&text)), Ok(group), "version {version}");
        }
    }

    #[test]
    fn records_of_other_types_are_skipped() {
        for unknown in [&[0, 12][..], &[0, 18, 0, 1, b'g'], &[0x7f, 0xff]] {
            let key = Bytes::copy_from_slice(unknown);
            assert_eq!(OffsetsRecord::decode(key, Some(Bytes::from_static(b"\0\0?"))), Ok(None));
        }
    }

    #[test]
    fn malformed_records_are_errors() {
        for (key, value) in recorded() {
            for end in 0..key.len() {
                assert!(OffsetsRecord::decode(key.slice(..end), None).is_err(), "a truncated key should not decode");
            }
            for end in 0..value.as_ref().map_or(0, Bytes::len) {
                let truncated = value.as_ref().map(|value| value.slice(..end));
                let decoded = OffsetsRecord::decode(key.clone(), truncated);
                assert!(decoded.is_err(), "a value truncated to {end} bytes should fail to decode");
            }
        }
        let error = OffsetCommitValue::decode(hex("0005")).unwrap_err();
        assert_eq!(error.to_string(), "OffsetCommitValue v5: unsupported version (at byte 0)");
    }
}
