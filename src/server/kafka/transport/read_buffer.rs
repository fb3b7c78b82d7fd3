//! Splits the bytes received from a client into request frames.
//!
//! Each request gets its own buffer of exactly its size, so that holding a slice of it keeps no other request in
//! memory. Memory is never allocated based on the size that a frame declares.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::kafka_wire::frame::{FrameError, peek_length};

const LENGTH_BYTES: usize = 4;

/// The maximum growth factor of a large frame's buffer. A higher value means less copying but more unused memory.
const GROWTH_FACTOR: usize = 4;

/// The complete requests in arrival order, followed by at most one partial request.
#[derive(Default)]
pub(crate) struct ReadBuffer {
    frames: VecDeque<Bytes>,
    frame_bytes: usize,
    /// The bytes received so far of an incomplete frame, including its length prefix.
    partial: BytesMut,
}

impl ReadBuffer {
    /// Removes and returns the next complete request, without its length prefix.
    pub fn next(&mut self) -> Option<Bytes> {
        let next = self.frames.pop_front()?;
        self.frame_bytes -= next.len();
        if self.frames.is_empty() {
            self.frames = VecDeque::new();
        }
        Some(next)
    }

    /// Returns the request that `next` would remove.
    pub fn peek(&self) -> Option<&Bytes> {
        self.frames.front()
    }

    pub fn has_next(&self) -> bool {
        !self.frames.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.partial.is_empty()
    }

    /// Returns the number of bytes received of the incomplete request.
    pub fn partial_len(&self) -> usize {
        self.partial.len()
    }

    /// Returns the number of bytes of memory in use.
    pub fn memory_bytes(&self) -> usize {
        self.frame_bytes + self.frames.len() * size_of::<Bytes>() + self.partial.capacity()
    }

    /// Returns how many bytes of a partly received request to read directly into its buffer, or `None` if that is at
    /// most `threshold`. The size is capped in proportion to the bytes received so far, which limits unused memory.
    pub fn direct_read_size(&mut self, threshold: usize) -> Option<usize> {
        let size = self.missing().min(self.partial.len() * (GROWTH_FACTOR - 1));
        (size > threshold).then_some(size)
    }

    /// Returns the buffer to read into after `direct_read_size` has returned a size.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.partial
    }

    /// Queues the partial frame as a request if all its bytes have arrived.
    pub fn finish_frame(&mut self) {
        if self.partial.len() >= LENGTH_BYTES && self.missing() == 0 {
            let frame = std::mem::take(&mut self.partial).freeze().slice(LENGTH_BYTES..);
            self.push(frame);
        }
    }

    /// Appends received bytes, which need not be aligned to frame boundaries.
    pub fn extend(&mut self, mut chunk: &[u8], max_bytes: usize) -> Result<(), FrameError> {
        while !chunk.is_empty() {
            if self.partial.is_empty()
                && let Some(length) = peek_length(chunk, max_bytes)?
                && let Some(frame) = chunk.get(LENGTH_BYTES..LENGTH_BYTES + length)
            {
                self.push(Bytes::copy_from_slice(frame));
                chunk = &chunk[LENGTH_BYTES + length..];
                continue;
            }
            let needed = match self.partial.len() {
                known @ 0..LENGTH_BYTES => LENGTH_BYTES - known,
                _ => self.missing(),
            };
            let (head, rest) = chunk.split_at(needed.min(chunk.len()));
            self.partial.extend_from_slice(head);
            peek_length(&self.partial, max_bytes)?;
            self.finish_frame();
            chunk = rest;
        }
        Ok(())
    }

    /// Returns how many bytes are missing from the request, or from its length prefix if that is incomplete.
    fn missing(&self) -> usize {
        let length = self.partial.first_chunk::<LENGTH_BYTES>().map_or(0, |prefix| i32::from_be_bytes(*prefix));
        (usize::try_from(length).unwrap_or(0) + LENGTH_BYTES).saturating_sub(self.partial.len())
    }

    fn push(&mut self, frame: Bytes) {
        self.frame_bytes += frame.len();
        self.frames.push_back(frame);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: usize = 1000;

    fn encode(frames: &[Vec<u8>]) -> Vec<u8> {
        frames.iter().flat_map(|frame| (frame.len() as i32).to_be_bytes().into_iter().chain(frame.clone())).collect()
    }

    #[test]
    fn reassembles_requests_from_chunks_of_any_size() {
        let frames: Vec<Vec<u8>> = [3, 0, 700, 1, 20, 0, 0, 999].map(|size| vec![size as u8; size]).into();
        let sent = encode(&frames);
        for chunk in 1..sent.len() {
            let (mut buffer, mut requests) = (ReadBuffer::default(), Vec::new());
            for chunk in sent.chunks(chunk) {
                buffer.extend(chunk, MAX_BYTES).unwrap();
                requests.extend(std::iter::from_fn(|| buffer.next()));
            }
            assert_eq!(requests, frames, "in chunks of {chunk}");
            assert!(buffer.is_empty() && buffer.memory_bytes() == 0, "in chunks of {chunk}");
        }
    }

    #[test]
    fn direct_read_size_grows_with_the_bytes_received() {
        let frame = vec![7; 900];
        let sent = encode(std::slice::from_ref(&frame));
        let mut buffer = ReadBuffer::default();
        buffer.extend(&sent[..20], MAX_BYTES).unwrap();
        assert_eq!((buffer.direct_read_size(100), buffer.direct_read_size(50)), (None, Some(60)));
        buffer.extend(&sent[20..300], MAX_BYTES).unwrap();
        assert_eq!(buffer.direct_read_size(100), Some(604));
        buffer.buffer().extend_from_slice(&sent[300..]);
        buffer.finish_frame();
        assert_eq!(buffer.next().unwrap(), frame);
        assert!(buffer.is_empty());
    }

    #[test]
    fn rejects_an_invalid_length_immediately() {
        let error = |chunks: &[&[u8]]| {
            let mut buffer = ReadBuffer::default();
            chunks.iter().try_for_each(|chunk| buffer.extend(chunk, MAX_BYTES)).unwrap_err()
        };
        assert_eq!(error(&[b"GET / HTTP/1.1"]), FrameError::Http);
        assert_eq!(error(&[b"GE", b"T "]), FrameError::Http);
        assert_eq!(error(&[&[0, 0, 0, 1, 9, 0, 0, 3, 0xe9]]), FrameError::TooLong { length: 1001, max_bytes: 1000 });
    }
}
