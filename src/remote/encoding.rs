//! The checksums of objects, and the frame around the Protobuf messages of `proto/remote.proto`.

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::error::Defect;
use crate::metadata::remote::Checksum;

/// The largest segment list, summary or producer snapshot. Each is held in memory as a whole.
pub(super) const MAX_OBJECT_BYTES: u64 = 64 << 20;

/// The most items in the lists of one message. An empty item takes two bytes in an object but up to a hundred in
/// memory, so the size of the object is no useful bound.
const MAX_ITEMS: usize = 1 << 20;

/// The first bytes of an object, which name its kind and the version of its format.
pub(super) type Magic = [u8; 4];

pub fn checksum_of(bytes: &[u8]) -> Checksum {
    Checksum { size: u32::try_from(bytes.len()).unwrap_or(u32::MAX), crc: crc32c::crc32c(bytes) }
}

/// Fails if an object of this size must not be held in memory.
pub(super) fn check_size(size: u64) -> Result<(), Defect> {
    if size > MAX_OBJECT_BYTES {
        return Err(Defect::new(format!("it has {size} bytes, and the limit is {MAX_OBJECT_BYTES}")));
    }
    Ok(())
}

/// Compares a whole object, or a block, with the checksum that the previous link of the chain has for it (T1).
pub(super) fn verify(bytes: &[u8], expected: Checksum) -> Result<(), Defect> {
    let found = checksum_of(bytes);
    if found.size < expected.size {
        return Err(Defect::new(format!("it is truncated, with {} of {} bytes", found.size, expected.size)));
    }
    Defect::unless(found.size == expected.size, "it is longer than when it was written")?;
    if found.crc != expected.crc {
        return Err(Defect::new(format!("its CRC is {:#010x} instead of {:#010x}", found.crc, expected.crc)));
    }
    Ok(())
}

/// Encodes a message. Fails if `decode` would refuse the result.
pub(super) fn encode(magic: Magic, message: &impl Message) -> Result<Bytes, Defect> {
    let body = message.encode_to_vec();
    check_items(&body)?;

    // The CRC comes first. Bytes that end with their own CRC can all have the same CRC, which would break the chain.
    let mut object = Vec::with_capacity(magic.len() + size_of::<u32>() + body.len());
    object.put_slice(&magic);
    object.put_u32(crc32c::crc32c(&body));
    object.put_slice(&body);
    check_size(object.len() as u64)?;
    Ok(object.into())
}

pub(super) fn decode<M: Message + Default>(magic: Magic, object: &[u8]) -> Result<M, Defect> {
    let rest = object.strip_prefix(&magic).ok_or_else(|| Defect::new("it has an unknown format"))?;
    let (crc, body) = rest.split_first_chunk::<4>().ok_or_else(|| Defect::new("it is truncated"))?;
    Defect::unless(u32::from_be_bytes(*crc) == crc32c::crc32c(body), "it does not match its own CRC")?;
    check_items(body)?;
    M::decode(body).map_err(Defect::new)
}

/// Counts the fields of a message without decoding them. Only the outermost messages have lists.
fn check_items(mut body: &[u8]) -> Result<(), Defect> {
    for _ in 0..=MAX_ITEMS {
        if body.is_empty() {
            return Ok(());
        }
        let (number, wire_type) = decode_key(&mut body).map_err(Defect::new)?;
        skip_field(wire_type, number, &mut body, DecodeContext::default()).map_err(Defect::new)?;
    }
    Err(Defect::new(format!("it has more than {MAX_ITEMS} entries")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::remote as proto;

    #[test]
    fn a_small_object_cannot_expand_to_many_entries() {
        // These two bytes are an empty block.
        let body = [0x0a_u8, 0].repeat(MAX_ITEMS + 1);
        let object = [&b"TEST"[..], &crc32c::crc32c(&body).to_be_bytes(), &body].concat();
        let defect = decode::<proto::Summary>(*b"TEST", &object).unwrap_err();
        assert!(defect.to_string().contains("entries"), "{defect}");
    }
}
