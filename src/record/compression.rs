//! Compresses and decompresses records with Kafka's four codecs, in the framings that its clients use.
//!
//! | codec | framing |
//! |---|---|
//! | gzip | gzip |
//! | snappy | blocks after a magic header (Java and Dohle), or a single raw block (librdkafka) |
//! | lz4 | one LZ4 frame with independent blocks |
//! | zstd | zstd frames |
//!
//! The caller limits the decompressed size. A size declared in the input is never trusted for an allocation.
//!
//! LZ4 compression levels are not supported. The library only has the fast level, which matches Kafka's default.

use std::cell::Cell;
use std::io::{self, Read, Write};

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use zstd::zstd_safe::{CParameter, DCtx};

use super::batch::Codec;
use super::error::RecordError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compression {
    pub codec: Codec,
    /// The compression level. Only gzip and zstd use it.
    pub level: i32,
}

impl Compression {
    /// Returns the settings for `codec` at its default level.
    pub fn new(codec: Codec) -> Self {
        let level = match codec {
            Codec::Gzip => GZIP_LEVEL,
            Codec::Zstd => zstd::DEFAULT_COMPRESSION_LEVEL,
            Codec::None | Codec::Snappy | Codec::Lz4 => 0,
        };
        Self { codec, level }
    }

    /// Returns whether the level is above the codec's default. Such a level can be hundreds of times slower.
    pub fn has_high_level(self) -> bool {
        matches!(self.codec, Codec::Gzip | Codec::Zstd) && self.level > Self::new(self.codec).level
    }
}

/// The default level of gzip, which Kafka configures as -1.
const GZIP_LEVEL: i32 = 6;

/// The magic bytes of Java's snappy framing. Two version numbers follow, and then length-prefixed blocks.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];
const SNAPPY_BLOCK_BYTES: usize = 32 << 10;
/// The maximum expansion ratio of a snappy block. The densest instruction turns 3 input bytes into 64 output bytes.
const MAX_SNAPPY_EXPANSION: usize = 22;

/// The magic bytes of an LZ4 frame. A byte of flags follows, and then a byte that holds the block size.
const LZ4_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
/// The flag of an LZ4 frame whose blocks do not refer to earlier ones.
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;

/// The size of each decompressed chunk. For snappy, a chunk is one block, whose size the producer chose.
const CHUNK_BYTES: usize = 64 << 10;
/// The largest decompressed size for which one pass is enough.
const MAX_GROWING_BUFFER_BYTES: usize = 7 << 20;
/// The largest zstd decompression context to keep for reuse. Its size depends on the producer's zstd settings.
const MAX_ZSTD_CONTEXT_BYTES: usize = 4 << 20;
/// The base-2 logarithm of the longest window that zstd decoders accept by default, which is 128 MiB.
const MAX_ZSTD_WINDOW_LOG: u32 = 27;

thread_local! {
    /// A cached zstd context. Creating one takes longer than decompressing a small batch.
    static ZSTD_CONTEXT: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// Estimates the work of setting up a decoder for `bytes`, as the number of bytes that take as long to validate.
pub(super) fn setup_cost(codec: Codec, bytes: &[u8]) -> usize {
    const MIN_COST: usize = 4 << 10;
    /// How much faster it is to fill memory with zeros than to validate it.
    const ZEROING_SPEEDUP: usize = 64;

    // The LZ4 decoder zeroes a buffer of the block size that the frame declares, however little data follows.
    let zeroed_bytes: usize = match (codec, bytes.strip_prefix(LZ4_MAGIC)) {
        (Codec::Lz4, Some([_flags, descriptor, ..])) => {
            let size_id = (*descriptor >> 4) & 7;
            256 << (2 * size_id)
        }
        _ => 0,
    };
    MIN_COST.max(zeroed_bytes / ZEROING_SPEEDUP)
}

/// Estimates the work of compressing `bytes` bytes at up to the default level, in the same unit as `setup_cost`.
///
/// Validation handles about 1 GB/s. The weights assume 500 MB/s for snappy and LZ4, 250 MB/s for zstd and 30 MB/s for
/// gzip. Each batch also needs a new encoder, whose tables take from tens of kilobytes to hundreds for gzip.
pub(super) fn compression_cost(codec: Codec, bytes: usize) -> usize {
    let (setup, weight) = match codec {
        Codec::None => (0, 0),
        Codec::Snappy | Codec::Lz4 => (8 << 10, 2),
        Codec::Zstd => (16 << 10, 4),
        Codec::Gzip => (32 << 10, 32),
    };
    setup + weight * bytes
}

/// Decompresses the records of a batch. Fails if they expand beyond `max_bytes`.
///
/// Unusually large records are decompressed twice: once to find their size, and once into a buffer of that size. A
/// growing buffer would use twice the memory, because the allocator keeps the smaller buffers for some seconds.
pub(super) fn decompress(codec: Codec, bytes: &[u8], max_bytes: usize) -> Result<Vec<u8>, RecordError> {
    let mut discarded = 0;
    let rest = decompress_in_chunks(codec, bytes, max_bytes, &mut |buffer| {
        if buffer.len() > MAX_GROWING_BUFFER_BYTES {
            discarded += buffer.len();
            buffer.clear();
        }
        Ok(())
    })?;
    if discarded == 0 {
        return Ok(rest);
    }
    let size = discarded + rest.len();
    drop(rest); // a single snappy block leaves it with the capacity for all records
    decompress_in_chunks(codec, bytes, size, &mut |buffer| {
        buffer.reserve_exact(size - buffer.len());
        Ok(())
    })
}

/// Decompresses records into a buffer and calls `on_chunk` after each chunk. The callback may remove the bytes that it
/// has processed from the buffer. Returns the bytes that remain.
pub(super) fn decompress_in_chunks(
    codec: Codec,
    bytes: &[u8],
    max_bytes: usize,
    on_chunk: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), RecordError>,
) -> Result<Vec<u8>, RecordError> {
    let mut decompressor = Decompressor { buffer: Vec::new(), max_bytes, left: max_bytes, on_chunk };
    match codec {
        Codec::None => decompressor.read(&mut &*bytes),
        Codec::Gzip => decompressor.read(&mut MultiGzDecoder::new(bytes)),
        Codec::Snappy => decompressor.read_snappy(bytes),
        Codec::Lz4 => decompressor.read_lz4(bytes),
        Codec::Zstd => decompressor.read_zstd(bytes),
    }?;
    Ok(decompressor.buffer)
}

pub(super) fn compress(compression: Compression, bytes: &[u8]) -> Vec<u8> {
    let result = match compression.codec {
        Codec::None => Ok(bytes.to_vec()),
        Codec::Gzip => gzip(compression.level, bytes),
        Codec::Snappy => Ok(snappy(bytes)),
        Codec::Lz4 => lz4(bytes),
        Codec::Zstd => zstd::bulk::compress(bytes, compression.level),
    };
    result.expect("in-memory compression with a validated level should not fail")
}

/// Compresses with zstd, and finds repetitions at any distance that a producer can have used. The window is never
/// longer than `bytes`, so a consumer needs at most as much memory again as for the records.
pub(super) fn compress_with_long_window(bytes: &[u8]) -> Vec<u8> {
    let run = || -> io::Result<Vec<u8>> {
        let mut compressor = zstd::bulk::Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?;
        compressor.set_parameter(CParameter::WindowLog(MAX_ZSTD_WINDOW_LOG))?;
        compressor.set_parameter(CParameter::EnableLongDistanceMatching(true))?;
        compressor.compress(bytes)
    };
    run().expect("in-memory compression with constant settings should not fail")
}

fn decode_error(error: &io::Error) -> RecordError {
    RecordError::Decompression(error.to_string())
}

fn gzip(level: i32, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let level = u32::try_from(level).unwrap_or(GZIP_LEVEL.unsigned_abs());
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::new(level));
    encoder.write_all(bytes)?;
    encoder.finish()
}

fn lz4(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(bytes)?;
    encoder.finish().map_err(io::Error::other)
}

fn snappy(bytes: &[u8]) -> Vec<u8> {
    let mut out = [SNAPPY_MAGIC, &SNAPPY_VERSIONS].concat();
    let mut encoder = snap::raw::Encoder::new();
    for block in bytes.chunks(SNAPPY_BLOCK_BYTES) {
        let block = encoder.compress_vec(block).expect("a block should be within snappy's size limit");
        out.extend((block.len() as u32).to_be_bytes());
        out.extend(block);
    }
    out
}

/// Decompresses a record batch one chunk at a time, and enforces a limit on the total decompressed size.
struct Decompressor<'a> {
    /// The decompressed output. The `on_chunk` callback may remove bytes that it has processed, to save memory.
    buffer: Vec<u8>,
    max_bytes: usize,
    /// The number of bytes that may still be decompressed.
    left: usize,
    on_chunk: &'a mut dyn FnMut(&mut Vec<u8>) -> Result<(), RecordError>,
}

impl Decompressor<'_> {
    fn read(&mut self, reader: &mut dyn Read) -> Result<(), RecordError> {
        loop {
            let limit = CHUNK_BYTES.min(self.left + 1);
            let read = (&mut *reader).take(limit as u64).read_to_end(&mut self.buffer);
            let read = read.map_err(|error| decode_error(&error))?;
            self.charge(read)?;
            (self.on_chunk)(&mut self.buffer)?;
            if read < limit {
                return Ok(());
            }
        }
    }

    fn charge(&mut self, bytes: usize) -> Result<(), RecordError> {
        self.left = self.left.checked_sub(bytes).ok_or(RecordError::Expansion { limit: self.max_bytes })?;
        Ok(())
    }

    fn read_lz4(&mut self, bytes: &[u8]) -> Result<(), RecordError> {
        // The library also decodes linked blocks and the legacy format. Java's consumer does not, so it would stop at
        // such a batch.
        let flags = bytes.strip_prefix(LZ4_MAGIC).and_then(<[u8]>::first);
        if flags.is_none_or(|flags| flags & LZ4_INDEPENDENT_BLOCKS == 0) {
            return Err(RecordError::Decompression("expected an LZ4 frame with independent blocks".to_owned()));
        }
        self.read(&mut FrameDecoder::new(bytes))
    }

    fn read_zstd(&mut self, bytes: &[u8]) -> Result<(), RecordError> {
        let mut context = ZSTD_CONTEXT.take().unwrap_or_else(DCtx::create);
        let read = self.read(&mut zstd::Decoder::with_context(bytes, &mut context));
        ZSTD_CONTEXT.set(Some(context).filter(|context| context.sizeof() <= MAX_ZSTD_CONTEXT_BYTES));
        read
    }

    fn read_snappy(&mut self, bytes: &[u8]) -> Result<(), RecordError> {
        let Some(blocks) = bytes.strip_prefix(SNAPPY_MAGIC) else { return self.read_snappy_block(bytes) };
        let truncated = || RecordError::Decompression("truncated snappy block".to_owned());
        let mut rest = blocks.get(SNAPPY_VERSIONS.len()..).ok_or_else(truncated)?;
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            // The input may be several concatenated streams, each with its own header.
            if let Some(next) = rest.strip_prefix(SNAPPY_MAGIC) {
                rest = next.get(SNAPPY_VERSIONS.len()..).ok_or_else(truncated)?;
                continue;
            }
            let length = u32::from_be_bytes(*length) as usize;
            let (block, after) = after.split_at_checked(length).ok_or_else(truncated)?;
            self.read_snappy_block(block)?;
            rest = after;
        }
        if rest.is_empty() { Ok(()) } else { Err(truncated()) }
    }

    fn read_snappy_block(&mut self, block: &[u8]) -> Result<(), RecordError> {
        let decode_error = |error: snap::Error| RecordError::Decompression(error.to_string());
        let declared = snap::raw::decompress_len(block).map_err(decode_error)?;
        self.charge(declared)?;
        if declared > block.len().saturating_mul(MAX_SNAPPY_EXPANSION) {
            return Err(RecordError::Decompression("a snappy block declares an impossible size".to_owned()));
        }
        let start = self.buffer.len();
        self.buffer.resize(start + declared, 0);
        let out = self.buffer.get_mut(start..).expect("the resized buffer should have room for the block");
        snap::raw::Decoder::new().decompress(block, out).map_err(decode_error)?;
        (self.on_chunk)(&mut self.buffer)
    }
}

#[cfg(test)]
mod tests;
