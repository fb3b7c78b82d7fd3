//! Tests every codec with round trips, batches from real clients, and corrupt or malicious input.

use bytes::Bytes;

use super::*;
use crate::base::clock::WallMillis;
use crate::base::rng::Rng;
use crate::record::{Batch, BatchBuilder};

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
const LIMIT: usize = 1 << 20;

macro_rules! recorded {
    ($name:literal) => {
        &include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/batches/", $name, ".batch"))[..]
    };
}

/// Returns a mix of repetitive text and random bytes that spans several blocks of every codec.
fn records() -> Vec<u8> {
    let mut bytes = b"the jackdaw is the bird on the sign ".repeat(5_000);
    let mut rng = Rng::new(7);
    bytes.extend((0..50_000).map(|_| rng.next_u64() as u8));
    bytes
}

#[test]
fn all_codecs_round_trip() {
    for codec in CODECS {
        for bytes in [records(), b"x".to_vec(), Vec::new()] {
            let data = compress(Compression::new(codec), &bytes);
            assert_eq!(decompress(codec, &data, LIMIT).as_ref(), Ok(&bytes), "{codec:?}");
            if codec != Codec::None && bytes.len() > 1_000 {
                assert!(data.len() < bytes.len() / 2, "{codec:?}: {} bytes from {}", data.len(), bytes.len());
            }
        }
    }
}

#[test]
fn decompresses_batches_from_real_clients() {
    for (name, recorded, codec) in [
        ("librdkafka", recorded!("librdkafka-gzip"), Codec::Gzip),
        ("Java", recorded!("java-snappy"), Codec::Snappy),
        ("a broker", recorded!("stored-lz4"), Codec::Lz4),
        ("a broker", recorded!("stored-zstd"), Codec::Zstd),
    ] {
        let batch = Batch::split_from(&mut Bytes::from_static(recorded)).expect("recorded");
        assert_eq!(batch.header().attributes.codec(), Ok(codec), "{name}");
        let records: Vec<_> = batch.decode_records(LIMIT).expect("valid compressed data").collect();
        assert_eq!(records.len(), batch.header().count as usize, "{name}");
        for (at, record) in records.into_iter().enumerate() {
            let record = record.expect("valid record");
            assert_eq!(record.offset, batch.header().base_offset.plus(at as i64), "{name}");
        }
    }
}

/// librdkafka sends a single raw snappy block without framing.
#[test]
fn decompresses_a_raw_snappy_block() {
    let block = snap::raw::Encoder::new().compress_vec(&records()).expect("small input");
    assert_eq!(decompress(Codec::Snappy, &block, LIMIT), Ok(records()));
}

/// Kafka 4.3.1 decodes only the first of these frames.
#[test]
fn lz4_frames_that_java_cannot_read_are_rejected() {
    let frame_with = |mode: BlockMode| {
        let info = FrameInfo::new().block_mode(mode).block_size(BlockSize::Max64KB);
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&records()).expect("write failed");
        encoder.finish().expect("finish failed")
    };
    let valid = frame_with(BlockMode::Independent);
    assert_eq!(decompress(Codec::Lz4, &valid, LIMIT), Ok(records()));

    let linked = frame_with(BlockMode::Linked);
    let legacy = b"\x02\x21\x4c\x18\x02\0\0\0\x10x";
    let without_end_mark = &valid[..valid.len() - 4];
    for (name, frame) in [("linked", &linked[..]), ("legacy", legacy), ("without an end mark", without_end_mark)] {
        let size = decompress(Codec::Lz4, frame, LIMIT).map(|bytes| bytes.len());
        assert!(matches!(size, Err(RecordError::Decompression(_))), "{name}: {size:?}");
    }
}

#[test]
fn decompression_bombs_are_rejected() {
    let bomb = vec![0; LIMIT + 1];
    for codec in CODECS {
        let data = compress(Compression::new(codec), &bomb);
        assert_eq!(decompress(codec, &data, LIMIT), Err(RecordError::Expansion { limit: LIMIT }), "{codec:?}");
        assert_eq!(decompress(codec, &data, LIMIT + 1).map(|bytes| bytes.len()), Ok(LIMIT + 1), "{codec:?}");
    }
    // A snappy block that declares 1 MiB of output but has no data.
    let block = [0x80, 0x80, 0x40, 0];
    assert!(matches!(decompress(Codec::Snappy, &block, LIMIT), Err(RecordError::Decompression(_))));
}

#[test]
fn corrupt_input_stays_within_the_size_limit() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let data = compress(Compression::new(codec), &records());
        let truncated = decompress(codec, &data[..data.len() / 2], LIMIT);
        assert!(!matches!(&truncated, Ok(output) if *output == records()), "{codec:?}");
        for at in (0..data.len()).step_by(97) {
            let mut damaged = data.clone();
            damaged[at] ^= 0x10;
            // The codec may miss corruption (the batch CRC detects it), but must terminate within the size limit.
            if let Ok(output) = decompress(codec, &damaged, LIMIT) {
                assert!(output.len() <= LIMIT, "{codec:?}");
            }
        }
    }
}

#[test]
fn recompression_preserves_records() {
    let mut plain = BatchBuilder::new();
    for number in 0..100 {
        let value = format!("value {number}").repeat(10);
        plain.push(WallMillis(1_000 + number), Some(b"key"), Some(value.as_bytes()), &[("h", Some(b"x"))]);
    }
    let plain = plain.build();
    let decode =
        |batch: &Batch| batch.decode_records(LIMIT).expect("valid").collect::<Result<Vec<_>, _>>().expect("valid");
    for codec in CODECS {
        let data = plain.recompress(Compression::new(codec), LIMIT).expect("valid batch");
        data.verify().expect("valid CRC");
        assert_eq!(data.header().attributes.codec(), Ok(codec));
        assert_eq!(decode(&data), decode(&plain), "{codec:?}");
        assert_eq!(data.recompress(Compression::new(Codec::None), LIMIT), Ok(plain.clone()), "{codec:?}");
    }
}
