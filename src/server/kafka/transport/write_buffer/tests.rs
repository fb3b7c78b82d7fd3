//! Tests of sending responses from cached, uncached and truncated files.

use std::future::poll_fn;
use std::io::IoSlice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, DuplexStream, duplex};

use super::*;
use crate::base::disk::File;
use crate::base::executor::{BoxFuture, Job, Worker};
use crate::base::fair_queue::FairQueue;
use crate::base::ledger;
use crate::base::read_origin::FileOwner;
use crate::kafka_wire::messages::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use crate::kafka_wire::{ApiKey, RequestHeader, Writer};
use crate::server::kafka::transport::connection::tests::Pipe;

/// A fake file with generated contents. It can simulate a page cache miss, or an unknown cache status.
struct TestFile {
    bytes: Mutex<Vec<u8>>,
    is_cold: AtomicBool,
    reports_cached: AtomicBool,
}

impl TestFile {
    fn new(length: usize) -> Arc<Self> {
        let bytes = Mutex::new((0..length).map(|at| (at / 7) as u8).collect());
        Arc::new(Self { bytes, is_cold: AtomicBool::new(false), reports_cached: AtomicBool::new(true) })
    }
}

impl File for TestFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.is_cold.store(false, Ordering::Relaxed);
        let bytes = self.bytes.lock().unwrap();
        let rest = bytes.get(position as usize..).unwrap_or_default();
        let read = rest.len().min(buffer.len());
        buffer[..read].copy_from_slice(&rest[..read]);
        Ok(read)
    }

    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if self.is_cold.load(Ordering::Relaxed) || !self.reports_cached.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.read_at(buffer, position)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.bytes.lock().unwrap().truncate(length as usize);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.lock().unwrap().len() as u64)
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A worker that runs its jobs immediately, and counts them.
#[derive(Default)]
struct Loader(Mutex<usize>);

impl Worker for Loader {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        *self.0.lock().unwrap() += 1;
        job();
        Box::pin(std::future::ready(()))
    }

    fn try_submit(&self, job: Job) -> bool {
        job();
        true
    }
}

/// A file owner that records whether it was notified of a read error.
struct Owner {
    loader: Arc<Loader>,
    turns: Arc<FairQueue<ledger::Owner>>,
    has_read_error: AtomicBool,
}

impl Default for Owner {
    fn default() -> Self {
        let turns = Arc::new(FairQueue::without_total_limit(1));
        Self { loader: Arc::default(), turns, has_read_error: AtomicBool::default() }
    }
}

fn principal() -> ledger::Owner {
    ledger::Owner::new("User:ada")
}

impl FileOwner for Owner {
    fn loader(&self) -> Arc<dyn Worker> {
        self.loader.clone()
    }

    fn loader_turns(&self) -> Arc<FairQueue<ledger::Owner>> {
        Arc::clone(&self.turns)
    }

    fn on_read_error(&self, _version: u64, _error: &io::Error) {
        self.has_read_error.store(true, Ordering::Relaxed);
    }
}

/// Returns a fetch response with one partition for each element of `records`.
fn fetch_response(records: Vec<Records>) -> Frame {
    let partition = |records| PartitionData { records: Some(records), ..Default::default() };
    let topic =
        FetchableTopicResponse { partitions: records.into_iter().map(partition).collect(), ..Default::default() };
    let header = RequestHeader {
        api: ApiKey::Fetch,
        version: 12,
        correlation_id: 1,
        client_id: None,
        tagged_fields: Default::default(),
    };
    let response = FetchResponse { responses: vec![topic], ..Default::default() };
    Frame::response(&mut Writer::new(), &header, &response).unwrap()
}

fn stored_records(file: &Arc<TestFile>, owner: &Arc<Owner>, position: usize, length: usize) -> Records {
    let range = FileRange { file: file.clone(), position: position as u64, length };
    Records::Stored(range, ReadOrigin { owner: owner.clone(), version: 0, principal: principal() })
}

/// Writes all buffered responses to the server's end of an in-memory connection.
async fn send(buffer: &mut WriteBuffer, server: DuplexStream) -> io::Result<()> {
    let mut stream: Connection = Box::new(Pipe(server));
    poll_fn(|cx| match buffer.poll_write(&mut stream, cx) {
        Ok(_) if buffer.bytes > 0 => Poll::Pending,
        done => Poll::Ready(done.map(drop)),
    })
    .await
}

async fn send_and_receive(buffer: &mut WriteBuffer) -> (io::Result<()>, Vec<u8>) {
    let (mut client, server) = duplex(1000);
    let mut received = Vec::new();
    let (result, read) = tokio::join!(send(buffer, server), client.read_to_end(&mut received));
    read.unwrap();
    (result, received)
}

#[tokio::test]
async fn file_ranges_are_sent_in_order_without_buffering() {
    let file = TestFile::new(700_000);
    let owner = Arc::new(Owner::default());
    let bytes = Bytes::from(file.bytes.lock().unwrap().clone());
    let mut buffer = WriteBuffer::default();
    let ranges = [(0, 300_000), (5, 40_000), (650_000, 50_000)];
    let stored = fetch_response(ranges.map(|(from, length)| stored_records(&file, &owner, from, length)).into());
    buffer.push(&stored);
    buffer.push(&fetch_response(vec![bytes.slice(..10_000).into()]));
    assert!(stored.memory_bytes() < 500 && buffer.memory < 11_000, "{} bytes in memory", buffer.memory);

    let (result, received) = send_and_receive(&mut buffer).await;
    result.unwrap();
    let in_memory = fetch_response(ranges.map(|(from, length)| bytes.slice(from..from + length).into()).into());
    let flatten = |frame: &Frame| frame.segments().flat_map(|segment| segment.bytes().clone()).collect::<Vec<u8>>();
    assert_eq!(received, [flatten(&in_memory), flatten(&fetch_response(vec![bytes.slice(..10_000).into()]))].concat());
    assert_eq!((buffer.bytes, buffer.memory), (0, 0));
}

#[tokio::test]
async fn uncached_data_is_loaded_by_a_worker() {
    let file = TestFile::new(MAX_CHUNK_BYTES / 2);
    let owner = Arc::new(Owner::default());
    file.is_cold.store(true, Ordering::Relaxed);
    let mut buffer = WriteBuffer::default();
    let stored = fetch_response(vec![stored_records(&file, &owner, 0, MAX_CHUNK_BYTES / 2)]);
    buffer.push(&stored);
    let (result, received) = send_and_receive(&mut buffer).await;
    result.unwrap();
    assert_eq!((received.len(), *owner.loader.0.lock().unwrap()), (stored.size(), 1));
}

#[tokio::test]
async fn a_load_waits_for_a_turn_of_its_principal() {
    let file = TestFile::new(100_000);
    let owner = Arc::new(Owner::default());
    file.is_cold.store(true, Ordering::Relaxed);
    let mut buffer = WriteBuffer::default();
    buffer.push(&fetch_response(vec![stored_records(&file, &owner, 0, 100_000)]));
    let turn = owner.turns.wait_for_turn(&principal()).await;

    let mut sending = Box::pin(send_and_receive(&mut buffer));
    assert!(sending.as_mut().now_or_never().is_none());
    assert_eq!(*owner.loader.0.lock().unwrap(), 0);

    drop(turn);
    sending.await.0.unwrap();
    assert_eq!(*owner.loader.0.lock().unwrap(), 1);
}

#[tokio::test]
async fn data_with_unknown_cache_state_is_loaded_once() {
    const CHUNKS: usize = 3;
    let file = TestFile::new(CHUNKS * MAX_CHUNK_BYTES);
    let owner = Arc::new(Owner::default());
    file.reports_cached.store(false, Ordering::Relaxed);
    let mut buffer = WriteBuffer::default();
    let stored = fetch_response(vec![stored_records(&file, &owner, 0, CHUNKS * MAX_CHUNK_BYTES)]);
    buffer.push(&stored);
    let (result, received) = send_and_receive(&mut buffer).await;
    result.unwrap();
    assert_eq!((received.len(), *owner.loader.0.lock().unwrap()), (stored.size(), CHUNKS));
}

#[tokio::test]
async fn truncated_file_closes_the_connection() {
    let file = TestFile::new(100_000);
    let owner = Arc::new(Owner::default());
    let mut buffer = WriteBuffer::default();
    let stored = fetch_response(vec![stored_records(&file, &owner, 0, 100_000)]);
    buffer.push(&stored);
    file.set_len(90_000).unwrap();
    let (result, received) = send_and_receive(&mut buffer).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(received.len() < stored.size(), "the missing bytes are not padded");
    assert!(owner.has_read_error.load(Ordering::Relaxed));
}

#[tokio::test]
async fn network_error_is_not_reported_to_the_owner() {
    let file = TestFile::new(100_000);
    let owner = Arc::new(Owner::default());
    let mut buffer = WriteBuffer::default();
    buffer.push(&fetch_response(vec![stored_records(&file, &owner, 0, 100_000)]));

    // The client disconnects in the middle of the file range.
    let (mut client, server) = duplex(1000);
    let disconnect = async move {
        let mut start = vec![0; 5000];
        client.read_exact(&mut start).await.unwrap();
    };
    let (result, ()) = tokio::join!(send(&mut buffer, server), disconnect);
    assert!(result.is_err());
    assert!(!owner.has_read_error.load(Ordering::Relaxed));
}

#[test]
fn a_response_counts_in_full_until_its_last_byte_is_written() {
    let frame = fetch_response(vec![Bytes::from(vec![7_u8; 10_000]).into()]);
    let size = frame.size();
    let mut buffer = WriteBuffer::default();
    buffer.push(&frame);
    buffer.push(&frame);
    for (written, held) in [(size - 1, 2 * size), (2, size), (size - 1, 0)] {
        buffer.advance(written);
        assert_eq!(buffer.memory, held);
    }
}

#[test]
fn a_response_counts_its_files_until_it_is_written() {
    let file = TestFile::new(100_000);
    let owner = Arc::new(Owner::default());
    let stored = || stored_records(&file, &owner, 0, 50_000);
    let frame = fetch_response(vec![stored(), Bytes::from(vec![7_u8; 10_000]).into(), stored()]);
    let mut buffer = WriteBuffer::default();
    buffer.push(&frame);
    assert_eq!(buffer.files, 2);
    buffer.advance(frame.size());
    assert_eq!(buffer.files, 0);
}

#[test]
fn a_queued_load_does_not_keep_its_file_open() {
    let file = TestFile::new(100);
    let chunk = FileRange { file: file.clone(), position: 0, length: 100 };
    let job = load_job(&chunk, &ReadOrigin { owner: Arc::new(Owner::default()), version: 0, principal: principal() });
    drop(chunk);
    assert_eq!(Arc::strong_count(&file), 1);
    drop(file);
    job().unwrap();
}
