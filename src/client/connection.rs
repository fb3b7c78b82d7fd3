//! A pipelined connection to one broker. Requests are sent without waiting, and responses arrive in the same order.
//!
//! Each response must carry the correlation id of the oldest in-flight request. A response that is mismatched,
//! malformed or late closes the connection, which fails all its requests. The connection has no timer of its own. If
//! the caller has stopped waiting for a late response, the connection therefore only stops counting as open.

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::limits::MAX_CLIENT_RESPONSE_BYTES;
use super::{ClientError, ClientRuntime, SecuredStream};
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::network;
use crate::base::sync::Mutex;
use crate::kafka_wire::api::Versions;
use crate::kafka_wire::frame::{FrameError, next_frame, peek_length};
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use crate::kafka_wire::{ApiKey, Frame, Message, Request, RequestHeader, Text, Writer};

/// Requests that the built-in client may queue for sending on one connection.
const MAX_CLIENT_QUEUED_REQUESTS: usize = 64;

/// The version of the ApiVersions request to send. Version 3 works with every broker since Kafka 2.4. A newer version
/// could be unsupported, and the broker would then respond in a different format.
const API_VERSIONS_VERSION: i16 = 3;

const RECEIVE_BYTES: usize = 64 * 1024;

/// The buffer for a response of more than this size is allocated at once, because growing it would copy it many times.
const LARGE_RESPONSE_BYTES: usize = 1024 * 1024;

/// A cloneable handle to a broker connection. The connection closes on failure or when the last clone is dropped.
#[derive(Clone)]
pub struct BrokerConnection(Arc<ConnectionInner>);

struct ConnectionInner {
    address: String,
    client_id: Text,
    /// When the login is about to expire.
    replace_at: Option<Instant>,
    /// The API versions that both sides support. Set when the ApiVersions response arrives.
    versions: OnceLock<BTreeMap<ApiKey, Versions>>,
    next_correlation_id: AtomicI32,
    received_bytes: Arc<AtomicU64>,
    writer: Mutex<Writer>,
    queue: mpsc::Sender<UnsentRequest>,
    /// The task owns these requests, so that they fail when it ends.
    in_flight: Weak<Mutex<VecDeque<SentRequest>>>,
    task: Mutex<Option<Task>>,
}

/// A request that has not been written to the socket yet.
struct UnsentRequest {
    frame: Frame,
    in_flight: SentRequest,
}

/// A request that is waiting for its response.
struct SentRequest {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    deadline: Instant,
    sender: oneshot::Sender<Result<Bytes, ClientError>>,
}

impl BrokerConnection {
    /// Connects to a broker, logs in, and negotiates API versions.
    pub async fn open(
        runtime: &ClientRuntime,
        address: &str,
        client_id: &Text,
        time_limit: Duration,
    ) -> Result<Self, ClientError> {
        let timed_out = || ClientError::TimedOut { address: address.to_owned(), after: time_limit };
        let deadline = Instant::now() + time_limit;
        let connect = Box::pin(runtime.security.connect(&*runtime.network, address));
        let stream = timeout(time_limit, connect).await.map_err(|_| timed_out())??;
        let connection = Self::spawn(runtime, stream, address, client_id);
        connection.negotiate_versions(deadline).await?;
        Ok(connection)
    }

    fn spawn(runtime: &ClientRuntime, stream: SecuredStream, address: &str, client_id: &Text) -> Self {
        let SecuredStream { stream, replace_at } = stream;
        let (queue, requests) = mpsc::channel(MAX_CLIENT_QUEUED_REQUESTS);
        let received_bytes = Arc::new(AtomicU64::new(0));
        let sent_requests = Arc::new(Mutex::new(VecDeque::new()));
        let in_flight = Arc::downgrade(&sent_requests);
        let memory = runtime.response_memory.clone();
        let driver = run(stream, requests, sent_requests, address.to_owned(), Arc::clone(&received_bytes), memory);
        let task = runtime.executor.spawn("client.connection", Box::pin(driver));
        Self(Arc::new(ConnectionInner {
            address: address.to_owned(),
            client_id: client_id.clone(),
            replace_at,
            versions: OnceLock::new(),
            next_correlation_id: AtomicI32::new(0),
            received_bytes,
            writer: Mutex::new(Writer::for_client()),
            queue,
            in_flight,
            task: Mutex::new(Some(task)),
        }))
    }

    async fn negotiate_versions(&self, deadline: Instant) -> Result<(), ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: Text::from_static("dohle"),
            client_software_version: Text::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        let response = self.send_version(&request, API_VERSIONS_VERSION, deadline)?.recv().await?;
        if response.error_code.is_error() {
            return Err(ClientError::rejected("ApiVersions", response.error_code, None));
        }
        // `set` cannot fail, because versions are negotiated only once, before `open` returns the connection.
        let _ = self.0.versions.set(common_versions(&response));
        Ok(())
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// Returns whether both sides support `version` of an API, or a later one.
    pub(crate) fn supports(&self, api: ApiKey, version: i16) -> bool {
        self.0.versions.get().and_then(|versions| versions.get(&api)).is_some_and(|common| common.last >= version)
    }

    /// Returns the bytes that have arrived so far, which distinguish a slow response from a dead connection.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether both handles refer to the same connection.
    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns whether the connection can take new requests. It cannot once its login is about to expire.
    pub fn is_open(&self) -> bool {
        let is_logged_in = self.0.replace_at.is_none_or(|replace_at| Instant::now() < replace_at);
        !self.0.queue.is_closed() && is_logged_in && !self.has_missed_deadline()
    }

    /// Returns whether the response to an abandoned request is late. Without this check, callers that are always
    /// cancelled before their deadlines would keep a dead connection for ever.
    fn has_missed_deadline(&self) -> bool {
        let Some(in_flight) = self.0.in_flight.upgrade() else { return false };
        let requests = in_flight.lock();
        requests.front().is_some_and(|oldest| oldest.sender.is_closed() && oldest.deadline <= Instant::now())
    }

    /// Closes the connection, which fails all in-flight requests.
    pub fn close(&self) {
        *self.0.task.lock() = None;
    }

    /// Queues a request, using the highest API version that both sides support.
    pub(crate) fn send<R: Request>(&self, request: &R, deadline: Instant) -> Result<ResponseHandle<R>, ClientError> {
        self.send_up_to(i16::MAX, request, deadline)
    }

    /// Like `send`, but caps the API version, because newer versions of some APIs drop fields that the caller needs.
    pub fn send_up_to<R: Request>(
        &self,
        max_version: i16,
        request: &R,
        deadline: Instant,
    ) -> Result<ResponseHandle<R>, ClientError> {
        let supported = self.0.versions.get().and_then(|versions| versions.get(&R::API));
        let Some(supported) = supported.filter(|supported| supported.first <= max_version) else {
            return Err(ClientError::UnsupportedVersion { address: self.0.address.clone(), api: R::API });
        };
        self.send_version(request, supported.last.min(max_version), deadline)
    }

    /// Sends a request and waits for its response.
    pub async fn call<R: Request>(&self, request: &R, timeout: Duration) -> Result<R::Response, ClientError> {
        self.send(request, Instant::now() + timeout)?.recv().await
    }

    fn send_version<R: Request>(
        &self,
        request: &R,
        version: i16,
        deadline: Instant,
    ) -> Result<ResponseHandle<R>, ClientError> {
        let header = RequestHeader {
            api: R::API,
            version,
            correlation_id: self.0.next_correlation_id.fetch_add(1, Ordering::Relaxed),
            client_id: Some(self.0.client_id.clone()),
            tagged_fields: Default::default(),
        };
        let mut writer = self.0.writer.lock();
        let frame = Frame::request(&mut writer, &header, request);
        drop(writer);
        let frame = frame.map_err(|error| ClientError::Encode(error.to_string()))?;
        let (sender, receiver) = oneshot::channel();
        let in_flight = SentRequest { api: R::API, version, correlation_id: header.correlation_id, deadline, sender };
        self.0.queue.try_send(UnsentRequest { frame, in_flight }).map_err(|error| match error {
            TrySendError::Full(_) => ClientError::Busy { address: self.0.address.clone() },
            TrySendError::Closed(_) => self.closed_error(),
        })?;
        let timeout = deadline.saturating_duration_since(Instant::now());
        Ok(ResponseHandle { connection: self.clone(), version, deadline, timeout, receiver, request: PhantomData })
    }

    fn closed_error(&self) -> ClientError {
        let cause = "the connection is already closed".to_owned();
        ClientError::Disconnected { address: self.0.address.clone(), cause }
    }
}

/// Returns the API versions that both the broker and this client support.
fn common_versions(response: &ApiVersionsResponse) -> BTreeMap<ApiKey, Versions> {
    let common = response.api_keys.iter().filter_map(|theirs| {
        let api = ApiKey::from_number(theirs.api_key)?;
        let ours = api.entry().versions;
        let both = Versions { first: ours.first.max(theirs.min_version), last: ours.last.min(theirs.max_version) };
        (both.first <= both.last).then_some((api, both))
    });
    common.collect()
}

/// A handle for awaiting the response to a sent request.
#[must_use = "await the response to learn whether the request succeeded"]
pub struct ResponseHandle<R: Request> {
    connection: BrokerConnection,
    version: i16,
    deadline: Instant,
    timeout: Duration,
    receiver: oneshot::Receiver<Result<Bytes, ClientError>>,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> ResponseHandle<R> {
    /// Waits for the response. Closes the connection on timeout, so that a late response cannot reach another request.
    pub async fn recv(self) -> Result<R::Response, ClientError> {
        let address = || self.connection.0.address.clone();
        let Ok(received) = timeout_at(self.deadline, self.receiver).await else {
            self.connection.close();
            return Err(ClientError::TimedOut { address: address(), after: self.timeout });
        };
        let body = received.unwrap_or_else(|_| Err(self.connection.closed_error()))?;
        R::Response::decode(self.version, body).map_err(|error| {
            self.connection.close();
            ClientError::Malformed { address: address(), cause: error.to_string() }
        })
    }
}

/// Drives a connection until it breaks, then fails all in-flight requests.
async fn run(
    stream: network::Connection,
    queue: mpsc::Receiver<UnsentRequest>,
    in_flight: Arc<Mutex<VecDeque<SentRequest>>>,
    address: String,
    received_bytes: Arc<AtomicU64>,
    memory: Option<Arc<Semaphore>>,
) {
    let (reader, writer) = split(stream);
    let error = tokio::select! {
        biased;
        error = receive(reader, &in_flight, &address, &received_bytes, memory.as_deref()) => error,
        cause = transmit(writer, queue, &in_flight) => ClientError::Disconnected { address: address.clone(), cause },
    };
    let unanswered = std::mem::take(&mut *in_flight.lock());
    for request in unanswered {
        let _ = request.sender.send(Err(error.clone())); // the caller may have stopped waiting
    }
}

/// Reads and dispatches responses until the connection fails. Returns the reason.
async fn receive(
    mut reader: impl AsyncRead + Unpin,
    in_flight: &Mutex<VecDeque<SentRequest>>,
    address: &str,
    received_bytes: &AtomicU64,
    memory: Option<&Semaphore>,
) -> ClientError {
    let disconnected = |cause: String| ClientError::Disconnected { address: address.to_owned(), cause };
    let mut received = BytesMut::with_capacity(RECEIVE_BYTES);
    let mut reservation = None;
    loop {
        loop {
            match take_response(&mut received) {
                Ok(Some(frame)) => {
                    reservation = None;
                    if let Err(cause) = dispatch(frame, in_flight) {
                        return disconnected(cause.to_string());
                    }
                }
                Ok(None) => break,
                // Only records can be that large. Any other such length is garbage, such as the start of a TLS alert.
                Err(FrameError::TooLong { length, .. }) if awaits_fetch(in_flight) => {
                    return ClientError::ResponseTooLarge { address: address.to_owned(), bytes: length };
                }
                Err(FrameError::TooLong { length, .. }) if length.to_be_bytes() == *b"HTTP" => {
                    return disconnected("it speaks HTTP, so this is not a Kafka port".to_owned());
                }
                Err(error) => return disconnected(error.to_string()),
            }
        }
        let missing = match peek_length(&received, MAX_CLIENT_RESPONSE_BYTES) {
            Ok(Some(length)) if length > LARGE_RESPONSE_BYTES => {
                if let Some(memory) = memory.filter(|_| reservation.is_none()) {
                    reservation = Some(memory.acquire_many(length as u32).await);
                }
                size_of::<i32>() + length - received.len()
            }
            _ => RECEIVE_BYTES,
        };
        received.reserve(missing);
        match reader.read_buf(&mut received).await {
            Ok(0) => return disconnected("closed by the broker".to_owned()),
            Ok(count) => {
                received_bytes.fetch_add(count as u64, Ordering::Relaxed);
            }
            Err(error) => return disconnected(error.to_string()),
        }
    }
}

/// Takes the next complete response out of `received`. A large one takes the buffer with it. The connection would
/// otherwise keep that buffer for good if the caller has stopped waiting, and a client can have many connections.
fn take_response(received: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    let frame = next_frame(received, MAX_CLIENT_RESPONSE_BYTES)?;
    if frame.as_ref().is_some_and(|frame| frame.len() > LARGE_RESPONSE_BYTES) {
        *received = BytesMut::from(&received[..]);
    }
    Ok(frame)
}

fn awaits_fetch(in_flight: &Mutex<VecDeque<SentRequest>>) -> bool {
    in_flight.lock().front().is_some_and(|oldest| oldest.api == ApiKey::Fetch)
}

/// Passes a response to the oldest in-flight request.
fn dispatch(frame: Bytes, in_flight: &Mutex<VecDeque<SentRequest>>) -> Result<(), HintedError> {
    let oldest = in_flight.lock().pop_front();
    let request = oldest.ok_or("received a response with no request in flight")?;
    let decoded = ResponseHeader::decode(request.api, request.version, frame);
    let result = match decoded {
        Ok((header, body)) if header.correlation_id == request.correlation_id => Ok(body),
        Ok((header, _)) => {
            let actual = header.correlation_id;
            let expected = request.correlation_id;
            Err(format!("received correlation id {actual}, expected {expected}"))
        }
        Err(error) => Err(error.to_string()),
    };
    match result {
        Ok(body) => {
            let _ = request.sender.send(Ok(body)); // the caller may have stopped waiting
            Ok(())
        }
        Err(cause) => {
            // Requeue the request, so that `run` fails it with the same error as the other in-flight requests.
            in_flight.lock().push_front(request);
            Err(HintedError::new(cause))
        }
    }
}

/// Writes requests until a write fails or the last `Connection` handle is dropped. Returns the reason.
async fn transmit(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<UnsentRequest>,
    in_flight: &Mutex<VecDeque<SentRequest>>,
) -> String {
    while let Some(UnsentRequest { frame, in_flight: request }) = queue.recv().await {
        in_flight.lock().push_back(request);
        for segment in frame.segments() {
            if let Err(error) = writer.write_all(segment.bytes()).await {
                return error.to_string();
            }
        }
        if queue.is_empty()
            && let Err(error) = writer.flush().await
        {
            return error.to_string();
        }
    }
    "all connection handles were dropped".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::tests::broker::{MockBrokers, Pipe};

    /// Receives `bytes` while one request is in flight. Returns the connection's error, and the request's response.
    async fn receive_for(api: ApiKey, bytes: &[u8]) -> (ClientError, Option<Bytes>) {
        let (sender, mut response) = oneshot::channel();
        let request = SentRequest { api, version: 4, correlation_id: 0, deadline: Instant::now(), sender };
        let in_flight = Mutex::new(VecDeque::from([request]));
        let received_bytes = AtomicU64::new(0);
        let error = receive(bytes, &in_flight, "broker", &received_bytes, None).await;
        assert_eq!(received_bytes.into_inner(), bytes.len() as u64);
        (error, response.try_recv().ok().and_then(Result::ok))
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_connection_is_not_reused_after_the_deadline_of_a_cancelled_request() {
        let (stream, _silent_broker) = tokio::io::duplex(1024);
        let stream = SecuredStream { stream: Box::new(Pipe(stream)), replace_at: None };
        let runtime = MockBrokers::new().runtime();
        let connection = BrokerConnection::spawn(&runtime, stream, "broker", &Text::from_static("test"));

        let call = connection.negotiate_versions(Instant::now() + Duration::from_secs(5));
        assert!(timeout(Duration::from_secs(3), call).await.is_err());
        assert!(connection.is_open(), "the response may still arrive in time");

        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!connection.is_open());
    }

    #[tokio::test]
    async fn an_http_response_shows_that_the_port_is_wrong() {
        let (error, _) = receive_for(ApiKey::Metadata, b"HTTP/1.1 400 Bad Request").await;
        assert!(error.to_string().ends_with("not a Kafka port"), "{error}");
    }

    #[tokio::test]
    async fn only_a_fetch_has_a_response_that_is_too_large() {
        let length = (MAX_CLIENT_RESPONSE_BYTES as i32 + 1).to_be_bytes();
        assert!(matches!(receive_for(ApiKey::Fetch, &length).await, (ClientError::ResponseTooLarge { .. }, None)));
        assert!(matches!(receive_for(ApiKey::Metadata, &length).await, (ClientError::Disconnected { .. }, None)));
    }

    #[tokio::test]
    async fn a_large_response_arrives_whole() {
        let length = 2 * LARGE_RESPONSE_BYTES;
        let frame = [(length as i32).to_be_bytes().to_vec(), vec![0; length]].concat();
        let (_, body) = receive_for(ApiKey::Fetch, &frame).await;
        assert_eq!(body.map(|body| body.len()), Some(length - size_of::<i32>()));
    }

    #[test]
    fn a_connection_does_not_keep_the_buffer_of_a_large_response() {
        let length = 2 * LARGE_RESPONSE_BYTES;
        let bytes = [(length as i32).to_be_bytes().to_vec(), vec![0; length], vec![1, 2]].concat();
        let mut received = BytesMut::from(&bytes[..]);
        drop(take_response(&mut received).unwrap());
        received.reserve(RECEIVE_BYTES);
        assert_eq!(received[..], [1, 2]);
        assert!(received.capacity() < LARGE_RESPONSE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_response_waits_for_memory() {
        let length = 2 * LARGE_RESPONSE_BYTES;
        let frame = [(length as i32).to_be_bytes().to_vec(), vec![0; length]].concat();
        let in_flight = Mutex::new(VecDeque::new());
        let received_bytes = AtomicU64::new(0);
        let memory = Semaphore::new(length - 1);
        let mut receiving = Box::pin(receive(&frame[..], &in_flight, "broker", &received_bytes, Some(&memory)));
        assert!(timeout(Duration::from_secs(1), &mut receiving).await.is_err());
        assert!(received_bytes.load(Ordering::Relaxed) < LARGE_RESPONSE_BYTES as u64);

        memory.add_permits(1);
        receiving.await;
        assert_eq!((received_bytes.load(Ordering::Relaxed), memory.available_permits()), (frame.len() as u64, length));
    }
}
