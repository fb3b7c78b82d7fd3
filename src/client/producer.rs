//! An idempotent producer with `acks=all`. Writes each record at most once, in send order within its partition.
//!
//! [`Producer::send`] never blocks. Records are sent immediately while their broker has fewer than five requests in
//! flight, and accumulate into batches otherwise. A failed batch is retried with the same sequence numbers until its
//! delivery timeout expires.

mod queue;
mod sender;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::{ClientError, KafkaCluster, TopicPartition};
use crate::base::clock::WallMillis;
use crate::base::executor::Task;
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::Text;
use crate::record::Codec;

/// Capacity of the built-in producer's input queue, in records.
const MAX_PRODUCER_QUEUED_RECORDS: usize = 64 * 1024;

/// Bytes of undelivered keys and values that the built-in producer buffers.
const MAX_PRODUCER_BUFFER_BYTES: usize = 64 * 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct ProducerOptions {
    /// The maximum time from `send` to the acknowledgement, after which the record fails.
    pub delivery_timeout: Duration,
    /// The timeout of a single request.
    pub request_timeout: Duration,
    /// The maximum size of a batch. A larger record gets a batch of its own.
    pub batch_bytes: usize,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            delivery_timeout: Duration::from_secs(120),
            request_timeout: Duration::from_secs(10),
            batch_bytes: 64 * 1024,
        }
    }
}

/// The producer settings that only the console commands change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteSettings {
    /// Whether to use `acks=all` instead of `acks=1`. With `acks=1`, a failover can lose acknowledged records.
    pub waits_for_isr: bool,
    pub codec: Codec,
}

impl Default for WriteSettings {
    fn default() -> Self {
        Self { waits_for_isr: true, codec: Codec::None }
    }
}

/// A record to send.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct NewRecord {
    /// The record's timestamp, or `None` for the current time.
    pub timestamp: Option<WallMillis>,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl NewRecord {
    /// Returns the size of the key, the value and the headers.
    pub(super) fn size(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(key, value)| key.len() + length(value));
        length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// An idempotent producer. Dropping it fails all undelivered records.
pub struct Producer {
    cluster: KafkaCluster,
    options: ProducerOptions,
    inbox: mpsc::Sender<(TopicPartition, PendingRecord)>,
    capacity: Arc<Semaphore>,
    _sender: Task,
}

impl Producer {
    pub fn new(cluster: &KafkaCluster, options: ProducerOptions) -> Self {
        Self::with_settings(cluster, options, WriteSettings::default())
    }

    pub(super) fn with_settings(cluster: &KafkaCluster, options: ProducerOptions, settings: WriteSettings) -> Self {
        let (inbox, records) = mpsc::channel(MAX_PRODUCER_QUEUED_RECORDS);
        let sender = sender::Sender::new(cluster.clone(), options, settings, records);
        Self {
            cluster: cluster.clone(),
            options,
            inbox,
            capacity: Arc::new(Semaphore::new(MAX_PRODUCER_BUFFER_BYTES)),
            _sender: cluster.runtime().executor.spawn("client.producer", Box::pin(sender.run())),
        }
    }

    /// Queues a record and returns a future for its offset.
    pub fn send(&self, topic: &Text, partition: PartitionIndex, key: Option<Bytes>, value: Option<Bytes>) -> Delivery {
        self.send_record(topic, partition, NewRecord { key, value, ..NewRecord::default() })
    }

    /// Like `send`, for a record that may have headers or a timestamp.
    pub(super) fn send_record(&self, topic: &Text, partition: PartitionIndex, record: NewRecord) -> Delivery {
        let (sender, delivery) = oneshot::channel();
        let size = record.size();
        let permit = u32::try_from(size).ok().and_then(|size| self.capacity.clone().try_acquire_many_owned(size).ok());
        let Some(permit) = permit else { return Delivery::failed(ClientError::BufferFull) };
        let record = PendingRecord {
            timestamp: record.timestamp.unwrap_or_else(|| self.cluster.runtime().clock.now()),
            content: record,
            deadline: Instant::now() + self.options.delivery_timeout,
            completion: Completion { sender, _permit: permit },
        };
        match self.inbox.try_send((TopicPartition::new(topic, partition), record)) {
            Ok(()) => {}
            Err(TrySendError::Full((_, record))) => record.completion.complete(Err(ClientError::BufferFull)),
            Err(TrySendError::Closed((_, record))) => record.completion.complete(Err(ClientError::Closed)),
        }
        Delivery(delivery)
    }
}

/// A record that has not been added to a batch yet.
struct PendingRecord {
    timestamp: WallMillis,
    content: NewRecord,
    deadline: Instant,
    completion: Completion,
}

/// The sender for one record's result. Also reserves the record's space in the producer's buffer until dropped.
struct Completion {
    sender: oneshot::Sender<Result<Offset, ClientError>>,
    _permit: OwnedSemaphorePermit,
}

impl Completion {
    fn complete(self, result: Result<Offset, ClientError>) {
        let _ = self.sender.send(result); // the caller may have dropped the `Delivery`
    }
}

/// A future for a sent record's offset. After an error, the record may still be written unless a broker rejected it.
#[must_use = "await the delivery to learn whether the record was written"]
pub struct Delivery(oneshot::Receiver<Result<Offset, ClientError>>);

impl Delivery {
    fn failed(error: ClientError) -> Self {
        let (sender, delivery) = oneshot::channel();
        let _ = sender.send(Err(error)); // cannot fail: the receiver is still in scope
        Self(delivery)
    }
}

impl Future for Delivery {
    type Output = Result<Offset, ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(result.unwrap_or(Err(ClientError::Closed)))
    }
}
