//! A minimal blocking Kafka client that sends requests exactly as given, without validation. Only `produce` retries.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::SystemTime;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::Uuid;
use dohle::kafka_wire::header::ResponseHeader;
use dohle::kafka_wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponsePartition, MetadataResponseTopic,
};
use dohle::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use dohle::kafka_wire::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use dohle::kafka_wire::{ApiKey, ErrorCode, Frame, Message, Request, RequestHeader, Writer};
use dohle::record::BatchBuilder;

use crate::process::{TIMEOUT, poll_until};

pub struct WireClient {
    stream: TcpStream,
    correlation_id: i32,
}

impl WireClient {
    pub fn connect(address: &str) -> Self {
        Self::try_connect(address).unwrap()
    }

    pub fn try_connect(address: &str) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Ok(Self { stream, correlation_id: 0 })
    }

    /// Sends a request in the given version and waits for the response.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request);
        self.read_response::<R>(version)
    }

    /// Raises the finalized level of a feature, and returns the error code.
    pub fn upgrade_feature(&mut self, feature: &str, level: i16) -> ErrorCode {
        self.update_feature(feature, level, 1)
    }

    /// Lowers the finalized level of a feature, and returns the error code.
    pub fn downgrade_feature(&mut self, feature: &str, level: i16) -> ErrorCode {
        self.update_feature(feature, level, 2)
    }

    fn update_feature(&mut self, feature: &str, max_version_level: i16, upgrade_type: i8) -> ErrorCode {
        let update =
            FeatureUpdateKey { feature: feature.into(), max_version_level, upgrade_type, ..Default::default() };
        self.call_latest(&UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() }).error_code
    }

    /// Sends a request and waits for the response. Returns `None` if the connection closes first.
    pub fn try_call<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        self.correlation_id += 1;
        self.stream.write_all(&framed(version, self.correlation_id, request)).ok()?;
        let (_, body) = ResponseHeader::decode(R::API, version, self.receive()?).unwrap();
        Some(R::Response::decode(version, body).unwrap())
    }

    /// Sends a request in the latest supported version and waits for the response.
    pub fn call_latest<R: Request>(&mut self, request: &R) -> R::Response {
        self.call(R::API.entry().versions.last, request)
    }

    pub fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.correlation_id += 1;
        self.stream.write_all(&framed(version, self.correlation_id, request)).unwrap();
    }

    /// Reads the next response, which must belong to the last request sent.
    pub fn read_response<R: Request>(&mut self, version: i16) -> R::Response {
        self.read_response_to::<R>(version, self.correlation_id)
    }

    /// Reads the next response, which must have the given correlation id.
    pub fn read_response_to<R: Request>(&mut self, version: i16, correlation_id: i32) -> R::Response {
        let frame = self.receive().expect("the connection was closed");
        let (header, body) = ResponseHeader::decode(R::API, version, frame).unwrap();
        assert_eq!(header.correlation_id, correlation_id, "responses should arrive in request order");
        let (response, rest) = R::Response::decode_with_rest(version, body).unwrap();
        assert!(rest.is_empty(), "{} trailing bytes after {response:?}", rest.len());
        response
    }

    /// Sends a frame unchanged, prefixed with its length.
    pub fn send_frame(&mut self, frame: &[u8]) -> std::io::Result<()> {
        self.send_bytes(&i32::try_from(frame.len()).unwrap().to_be_bytes())?;
        self.send_bytes(frame)
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Reads the next frame, or returns `None` if the connection was closed.
    pub fn receive(&mut self) -> Option<Bytes> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).ok()?;
        let mut frame = vec![0; usize::try_from(i32::from_be_bytes(length)).unwrap()];
        self.stream.read_exact(&mut frame).ok()?;
        Some(frame.into())
    }

    /// Returns whether any unread response bytes have arrived.
    pub fn has_response(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let has_data = self.stream.peek(&mut [0]).is_ok();
        self.stream.set_nonblocking(false).unwrap();
        has_data
    }

    /// Returns the client's IP address, as the server sees it.
    pub fn local_ip(&self) -> IpAddr {
        self.stream.local_addr().unwrap().ip()
    }

    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    pub fn topic_id(&mut self, name: &str) -> Uuid {
        self.topic(name).topic_id
    }

    /// Returns the metadata of a topic's first partition.
    pub fn partition(&mut self, topic: &str) -> MetadataResponsePartition {
        self.topic(topic).partitions.remove(0)
    }

    fn topic(&mut self, name: &str) -> MetadataResponseTopic {
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
        let metadata = self.call_latest(&MetadataRequest { topics, ..Default::default() });
        let [topic] = &metadata.topics[..] else { panic!("expected exactly one topic: {metadata:?}") };
        assert_eq!(topic.error_code, ErrorCode::None);
        topic.clone()
    }

    /// Produces a batch to a topic's first partition and returns the error code.
    pub fn try_produce(&mut self, topic: &str, batch: Bytes) -> ErrorCode {
        let request = produce_request(self.topic_id(topic), 0, batch);
        self.call_latest(&request).responses[0].partition_responses[0].error_code
    }

    /// Appends a record to a partition. Waits until this broker leads it, because the creation of a topic waits only
    /// briefly for its logs to open.
    pub fn produce(&mut self, topic_id: Uuid, index: i32, value: &[u8]) {
        let request = produce_request(topic_id, index, batch(value));
        let send = || self.call_latest(&request);
        let response = poll_until("the broker leads the partition", send, |response| {
            response.responses[0].partition_responses[0].error_code != ErrorCode::NotLeaderOrFollower
        });
        assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::None, "{response:?}");
    }

    /// Appends `count` batches of one record to the first partition, with several requests in flight.
    pub fn produce_many(&mut self, topic_id: Uuid, count: usize, value: &[u8]) {
        const IN_FLIGHT: usize = 50;
        let (version, request) = (ApiKey::Produce.entry().versions.last, produce_request(topic_id, 0, batch(value)));
        for sent in (0..count).step_by(IN_FLIGHT) {
            let first_id = self.correlation_id + 1;
            (sent..count.min(sent + IN_FLIGHT)).for_each(|_| self.send(version, &request));
            for id in first_id..=self.correlation_id {
                let response = self.read_response_to::<ProduceRequest>(version, id);
                assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::None, "{response:?}");
            }
        }
    }
}

pub fn header(api: ApiKey, version: i16, correlation_id: i32) -> RequestHeader {
    let client_id = Some("test".into());
    RequestHeader { api, version, correlation_id, client_id, tagged_fields: Default::default() }
}

/// Encodes a request with its header and length prefix.
pub fn framed<R: Request>(version: i16, correlation_id: i32, request: &R) -> Vec<u8> {
    let header = header(R::API, version, correlation_id);
    let frame = Frame::request(&mut Writer::new(), &header, request).unwrap();
    frame.segments().flat_map(|segment| segment.bytes().to_vec()).collect()
}

/// Builds a Produce request for one batch with `acks=all`.
pub fn produce_request(topic_id: Uuid, index: i32, batch: Bytes) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index, records: Some(batch.into()), ..Default::default() }];
    let topic_data = vec![TopicProduceData { topic_id, partition_data, ..Default::default() }];
    ProduceRequest { acks: -1, timeout_ms: 10_000, topic_data, ..Default::default() }
}

/// Builds a single-record batch with the current timestamp, so that retention cannot delete it during a test.
pub fn batch(value: &[u8]) -> Bytes {
    let batch = BatchBuilder::new().record(now(), None, Some(value), &[]).build();
    batch.parts().map(|part| &part[..]).concat().into()
}

pub fn now() -> WallMillis {
    WallMillis(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64)
}
