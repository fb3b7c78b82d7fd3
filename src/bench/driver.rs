//! Drives one benchmark connection: keeps a fixed number of requests in flight, and times and checks each response.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::base::ids::PartitionIndex;
use crate::base::network::Connection;
use crate::client::{ClientError, ClientRuntime, SecuredStream};
use crate::kafka_wire::frame::{FrameError, next_frame};
use crate::kafka_wire::{ApiKey, DecodeError, ErrorCode, RequestHeader, Text};
use crate::record::RecordError;
use crate::telemetry::Latencies;

/// The maximum size of a response. The benchmark's Fetch requests ask for fewer bytes than this limit.
const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;
const RECEIVE_BYTES: usize = 1024 * 1024;

/// A source of benchmark requests that also validates their responses.
pub(super) trait Workload {
    /// Returns the next request as a complete frame.
    fn next_request(&mut self, correlation_id: i32) -> &[u8];

    /// Validates the response to the oldest in-flight request. `response` is a frame without its length prefix.
    fn check_response(&mut self, response: Bytes) -> Result<ResponseStats, DriverError>;
}

pub(super) fn request_header(api: ApiKey, version: i16, correlation_id: i32) -> RequestHeader {
    let client_id = Some(Text::from_static("dohle-bench"));
    RequestHeader { api, version, correlation_id, client_id, tagged_fields: Default::default() }
}

/// The amount of data that one request produced, fetched or committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ResponseStats {
    pub(super) records: u64,
    /// The total size of the record batches, as stored in the log.
    pub(super) bytes: u64,
}

/// The settings of a benchmark phase: how many requests to keep in flight, and when to measure.
#[derive(Clone, Copy)]
pub(super) struct PhaseConfig {
    pub(super) in_flight: usize,
    /// Whether to busy-poll for responses instead of sleeping until one arrives.
    pub(super) spin: bool,
    pub(super) start: Instant,
    pub(super) end: Instant,
}

/// The counts and latencies recorded during the measurement window.
#[derive(Clone, Default)]
pub(super) struct PhaseStats {
    pub(super) requests: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) latencies: Latencies,
}

impl PhaseStats {
    pub(super) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.records += other.records;
        self.bytes += other.bytes;
        self.latencies.merge(&other.latencies);
    }
}

/// An error that aborts the benchmark. Any unexpected response is fatal.
#[derive(Debug, thiserror::Error)]
pub(super) enum DriverError {
    #[error("connection to {address} failed: {cause}")]
    Connection { address: String, cause: io::Error },
    #[error("{0}")]
    Connect(#[from] ClientError),
    #[error("broker {0} closed the connection")]
    Closed(String),
    #[error("received an invalid response frame: {0}")]
    Frame(#[from] FrameError),
    #[error("failed to decode a response: {0}")]
    Decode(#[from] DecodeError),
    #[error("received a response with no request in flight")]
    UnexpectedResponse,
    #[error("received a response that is too short to contain a correlation id")]
    TruncatedResponse,
    #[error("expected correlation id {expected}, but the response has {actual}")]
    OutOfOrder { actual: i32, expected: i32 },
    #[error("the response does not include partition {0}")]
    MissingPartition(PartitionIndex),
    #[error("request for partition {partition} was rejected: {}", .code.message())]
    Rejected { partition: PartitionIndex, code: ErrorCode },
    #[error("partition {partition} has a batch at offset {actual}, expected offset {expected}")]
    WrongOffset { partition: PartitionIndex, actual: i64, expected: i64 },
    #[error("partition {partition} returned a corrupt batch: {cause}")]
    CorruptBatch { partition: PartitionIndex, cause: RecordError },
    #[error("a connection task exited without a result")]
    TaskExited,
}

/// Sends requests on one connection until the phase ends, then waits for the outstanding responses.
pub(super) async fn drive(
    runtime: ClientRuntime,
    address: String,
    mut workload: impl Workload,
    config: PhaseConfig,
) -> Result<PhaseStats, DriverError> {
    let failed = |cause| DriverError::Connection { address: address.clone(), cause };
    let mut pipeline = Pipeline::open(&runtime, &address).await?;
    let mut stats = PhaseStats::default();
    loop {
        let end = pipeline.replace_at.map_or(config.end, |replace_at| replace_at.min(config.end));
        while pipeline.pending.len() < config.in_flight && Instant::now() < end {
            pipeline.send(&mut workload).await.map_err(failed)?;
        }
        pipeline.connection.flush().await.map_err(failed)?;
        if pipeline.pending.is_empty() {
            if Instant::now() >= config.end {
                return Ok(stats);
            }
            pipeline = Pipeline::open(&runtime, &address).await?;
            continue;
        }
        if !pipeline.receive(config.spin).await.map_err(failed)? {
            return Err(DriverError::Closed(address));
        }
        while let Some(response) = next_frame(&mut pipeline.received, MAX_RESPONSE_BYTES)? {
            pipeline.on_response(response, &mut workload, config, &mut stats)?;
        }
    }
}

/// A connection and its in-flight requests.
struct Pipeline {
    connection: Connection,
    received: BytesMut,
    /// The correlation id and send time of each in-flight request.
    pending: VecDeque<(i32, Instant)>,
    next_id: i32,
    /// When the login is about to expire. The driver then waits for the outstanding responses and reconnects.
    replace_at: Option<Instant>,
}

impl Pipeline {
    async fn open(runtime: &ClientRuntime, address: &str) -> Result<Self, ClientError> {
        let timed_out = |_| ClientError::TimedOut { address: address.to_owned(), after: SETUP_TIMEOUT };
        let connect = Box::pin(runtime.security.connect(&*runtime.network, address));
        let SecuredStream { stream, replace_at } = timeout(SETUP_TIMEOUT, connect).await.map_err(timed_out)??;
        Ok(Self { connection: stream, received: BytesMut::new(), pending: VecDeque::new(), next_id: 0, replace_at })
    }

    async fn send(&mut self, workload: &mut impl Workload) -> io::Result<()> {
        self.pending.push_back((self.next_id, Instant::now()));
        self.connection.write_all(workload.next_request(self.next_id)).await?;
        self.next_id = self.next_id.wrapping_add(1);
        Ok(())
    }

    /// Reads more bytes from the connection. Returns false if the broker has closed it.
    async fn receive(&mut self, spin: bool) -> io::Result<bool> {
        self.received.reserve(RECEIVE_BYTES);
        let mut reading = pin!(self.connection.read_buf(&mut self.received));
        let received = poll_fn(|cx| {
            let read = reading.as_mut().poll(cx);
            if spin && read.is_pending() {
                cx.waker().wake_by_ref();
            }
            read
        });
        Ok(received.await? > 0)
    }

    fn on_response(
        &mut self,
        response: Bytes,
        workload: &mut impl Workload,
        config: PhaseConfig,
        stats: &mut PhaseStats,
    ) -> Result<(), DriverError> {
        let actual = response.first_chunk().map(|id| i32::from_be_bytes(*id)).ok_or(DriverError::TruncatedResponse)?;
        let (expected, sent_at) = self.pending.pop_front().ok_or(DriverError::UnexpectedResponse)?;
        if actual != expected {
            return Err(DriverError::OutOfOrder { actual, expected });
        }
        let done = workload.check_response(response)?;
        let now = Instant::now();
        if now >= config.start && now < config.end {
            stats.requests += 1;
            stats.records += done.records;
            stats.bytes += done.bytes;
            stats.latencies.record(now - sent_at);
        }
        Ok(())
    }
}

/// The timeout for each setup and cleanup request, such as creating the topic.
pub(super) const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
