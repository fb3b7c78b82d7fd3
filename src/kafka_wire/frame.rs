//! Kafka protocol framing. A frame is a 4-byte length followed by a request or a response.

use bytes::{Buf, Bytes, BytesMut};

use crate::base::disk::FileRange;
use crate::base::read_origin::ReadOrigin;

const LENGTH_BYTES: usize = 4;

/// An outgoing frame: a length-prefixed buffer, plus records that are stored separately to avoid copying them.
#[derive(Clone, Debug)]
pub struct Frame {
    buffer: Bytes,
    /// The records to insert into `buffer` when the frame is sent, each with its position. Sorted by position.
    splices: Vec<(usize, Records)>,
}

impl Frame {
    pub(super) fn new(buffer: Bytes, splices: Vec<(usize, Records)>) -> Self {
        Self { buffer, splices }
    }

    /// Returns the size in bytes, including the length prefix.
    pub fn size(&self) -> usize {
        self.buffer.len() + self.splices.iter().map(|(_, records)| records.len()).sum::<usize>()
    }

    /// Returns the number of bytes held in memory, which excludes records that are sent from files.
    pub fn memory_bytes(&self) -> usize {
        let stored = |(_, records): &(usize, Records)| matches!(records, Records::Stored(..)).then(|| records.len());
        self.size() - self.splices.iter().filter_map(stored).sum::<usize>()
    }

    /// Returns the frame's only segment, or `None` if it has records that are stored separately. Most frames have none,
    /// and this is far cheaper than [`Self::segments`].
    pub(crate) fn only_segment(&self) -> Option<Records> {
        self.splices.is_empty().then(|| Records::Memory(self.buffer.clone()))
    }

    /// Returns the number of file ranges, each of which keeps its file open.
    pub(crate) fn file_count(&self) -> usize {
        self.splices.iter().filter(|(_, records)| matches!(records, Records::Stored(..))).count()
    }

    /// Returns the segments to write to the socket, in order.
    pub fn segments(&self) -> impl Iterator<Item = Records> {
        let starts = std::iter::once(0).chain(self.splices.iter().map(|(at, _)| *at));
        let ends = self.splices.iter().map(|(at, _)| *at).chain([self.buffer.len()]);
        let spliced = self.splices.iter().map(|(_, records)| records.clone()).chain([Records::default()]);
        let buffered = starts.zip(ends).map(|(start, end)| self.buffer.slice(start..end).into());
        buffered.zip(spliced).flat_map(|(buffered, spliced)| [buffered, spliced]).filter(|segment| !segment.is_empty())
    }

    /// Returns the frame as one buffer, without the length prefix. Copies only if records are stored separately.
    pub fn body(&self) -> Bytes {
        if self.splices.is_empty() {
            return self.buffer.slice(LENGTH_BYTES..);
        }
        let mut body = BytesMut::with_capacity(self.size());
        for segment in self.segments() {
            body.extend_from_slice(segment.bytes());
        }
        body.advance(LENGTH_BYTES);
        body.freeze()
    }

    /// Like `body`, but consumes the frame to avoid incrementing the buffer's reference count.
    pub(super) fn into_body(mut self) -> Bytes {
        if !self.splices.is_empty() {
            return self.body();
        }
        self.buffer.advance(LENGTH_BYTES);
        self.buffer
    }
}

/// Parses the length prefix at the start of `received`. Returns `None` if the prefix is incomplete.
pub fn peek_length(received: &[u8], max_bytes: usize) -> Result<Option<usize>, FrameError> {
    let Some(prefix) = received.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    match usize::try_from(i32::from_be_bytes(*prefix)) {
        Ok(bytes) if bytes <= max_bytes => Ok(Some(bytes)),
        _ => Err(FrameError::from_prefix(*prefix, max_bytes)),
    }
}

/// Removes the first frame from `received` and returns it without its length prefix, or `None` if it is incomplete.
pub fn next_frame(received: &mut BytesMut, max_bytes: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(bytes) = peek_length(received, max_bytes)?.filter(|bytes| received.len() - LENGTH_BYTES >= *bytes) else {
        return Ok(None);
    };
    received.advance(LENGTH_BYTES);
    Ok(Some(received.split_to(bytes).freeze()))
}

/// An invalid length prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("received a TLS handshake on a plaintext listener")]
    Tls,
    #[error("received an HTTP request on a Kafka listener")]
    Http,
    #[error("invalid frame length {length}")]
    Negative { length: i32 },
    #[error("the frame length {length} exceeds the limit of {max_bytes} bytes (socket.request.max.bytes)")]
    TooLong { length: i32, max_bytes: usize },
}

impl FrameError {
    /// Classifies an invalid length prefix. Detects TLS and HTTP traffic, whose first bytes look like a huge length.
    fn from_prefix(prefix: [u8; LENGTH_BYTES], max_bytes: usize) -> Self {
        const TLS_HANDSHAKE: [u8; 2] = [22, 3];
        let length = i32::from_be_bytes(prefix);
        match &prefix {
            b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI" | b"PRI " => Self::Http,
            [first, second, ..] if [*first, *second] == TLS_HANDSHAKE => Self::Tls,
            _ if length < 0 => Self::Negative { length },
            _ => Self::TooLong { length, max_bytes },
        }
    }
}

/// A sequence of record batches. Received batches are in memory; outgoing batches may be in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Records {
    Memory(Bytes),
    Stored(FileRange, ReadOrigin),
}

impl Records {
    /// Returns the size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::Stored(range, _) => range.length,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the in-memory bytes. Panics for a file range, which only occurs in outgoing Fetch responses.
    pub fn bytes(&self) -> &Bytes {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Stored(range, _) => unreachable!("expected in-memory bytes, found the file range {range:?}"),
        }
    }
}

impl Default for Records {
    fn default() -> Self {
        Self::Memory(Bytes::new())
    }
}

impl<B: Into<Bytes>> From<B> for Records {
    fn from(bytes: B) -> Self {
        Self::Memory(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: usize = 1000;

    #[test]
    fn frames_are_returned_once_complete() {
        let mut received = BytesMut::from(&b"\0\0\0\x02hi\0\0\0\0\0\0\0\x03yo"[..]);
        assert_eq!(next_frame(&mut received, MAX_BYTES), Ok(Some(Bytes::from_static(b"hi"))));
        assert_eq!(next_frame(&mut received, MAX_BYTES), Ok(Some(Bytes::new())));
        assert_eq!(next_frame(&mut received, MAX_BYTES), Ok(None));
        received.extend_from_slice(b"u");
        assert_eq!(next_frame(&mut received, MAX_BYTES), Ok(Some(Bytes::from_static(b"you"))));
        assert_eq!(next_frame(&mut received, MAX_BYTES), Ok(None));
    }

    #[test]
    fn invalid_prefixes_are_classified() {
        let error = |first: &[u8]| next_frame(&mut BytesMut::from(first), MAX_BYTES).unwrap_err();
        assert_eq!(error(b"GET / HTTP/1.1"), FrameError::Http);
        assert_eq!(error(&[22, 3, 1, 2, 0, 1]), FrameError::Tls);
        assert_eq!(error(&[0xff, 0xff, 0xff, 0xfe]), FrameError::Negative { length: -2 });
        assert_eq!(error(&[0, 0, 3, 0xe9]), FrameError::TooLong { length: 1001, max_bytes: MAX_BYTES });
    }
}
