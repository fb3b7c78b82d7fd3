//! A proxy between a mirror and a source with one broker. A test can cut it, slow it down, or make it alter or
//! withhold batches.
//!
//! The proxy replaces the broker's address with its own in every response. A mirror that starts at the proxy therefore
//! never bypasses it, while the test's clients still reach the broker directly.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, Uuid};
use dohle::kafka_wire::header::ResponseHeader;
use dohle::kafka_wire::messages::fetch::FetchResponse;
use dohle::kafka_wire::{ApiKey, Frame, Message, RequestHeader, Writer};
use dohle::record::{Batch, BatchBuilder};

use crate::cluster::free_address;

/// The base offset of the batch that a fault alters.
pub(super) const FAULTY_OFFSET: i64 = 1;

/// A slow link sends each response in pieces of this size, and waits before each piece.
const SLOW_PIECE_BYTES: usize = 4 * 1024;
const SLOW_PIECE_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// One bit of the records differs, so the checksum is wrong.
    Corrupt,
    /// The batch is valid, but larger than the 32 MiB that Dohle can store.
    Oversized,
    /// The batch has the magic byte of Kafka's message format 1.
    OldFormat,
}

impl Fault {
    /// Returns the bytes that are sent in place of `batch`.
    fn apply(self, batch: &Batch) -> Vec<u8> {
        const MAGIC_POSITION: usize = 16;
        let mut bytes = encode(batch);
        match self {
            Self::Corrupt => *bytes.last_mut().unwrap() ^= 1,
            Self::OldFormat => bytes[MAGIC_POSITION] = 1,
            Self::Oversized => {
                let header = batch.header();
                let value = vec![0; 33 << 20];
                let mut large = BatchBuilder::new().record(header.max_timestamp, None, Some(&value), &[]).build();
                large.assign(header.base_offset, header.leader_epoch);
                bytes = encode(&large);
            }
        }
        bytes
    }
}

fn encode(batch: &Batch) -> Vec<u8> {
    batch.parts().map(|part| &part[..]).concat()
}

/// A running proxy. It stops when it is dropped.
pub(super) struct Link(Arc<Proxy>);

struct Proxy {
    address: String,
    source: String,
    is_cut: AtomicBool,
    is_slow: AtomicBool,
    is_stopped: AtomicBool,
    /// The fault of each topic, by its id at the source.
    faults: Mutex<BTreeMap<Uuid, Fault>>,
    /// The topic whose records are removed from all responses.
    withheld: Mutex<Option<Uuid>>,
    /// Each open connection that has carried a Fetch request holds a clone.
    fetchers: Arc<()>,
}

impl Link {
    /// Starts a proxy for the broker that listens on, and advertises, the address `source`.
    pub fn start(source: &str) -> Self {
        let address = free_address();
        let listener = TcpListener::bind(&address).unwrap();
        let proxy = Arc::new(Proxy {
            address,
            source: source.to_owned(),
            is_cut: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            faults: Mutex::default(),
            withheld: Mutex::default(),
            fetchers: Arc::default(),
        });

        let shared = Arc::clone(&proxy);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.is_stopped.load(Ordering::SeqCst) {
                    return;
                }
                let proxy = Arc::clone(&shared);
                std::thread::spawn(move || proxy.relay(client));
            }
        });
        Self(proxy)
    }

    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Returns the number of open connections that have carried a Fetch request.
    pub fn count_fetchers(&self) -> usize {
        Arc::strong_count(&self.0.fetchers) - 1
    }

    /// Makes every connection close at its next request or response, until the link is restored.
    pub fn cut(&self) {
        self.0.is_cut.store(true, Ordering::SeqCst);
    }

    pub fn restore(&self) {
        self.0.is_cut.store(false, Ordering::SeqCst);
    }

    /// Delays every response from now on, and limits each connection to 40 KiB per second.
    pub fn slow_down(&self) {
        self.0.is_slow.store(true, Ordering::SeqCst);
    }

    /// Passes on no more records of a topic, so that its copy falls behind the others.
    pub fn withhold(&self, topic: Uuid) {
        *self.0.withheld.lock().unwrap() = Some(topic);
    }

    /// Alters a topic's batch at [`FAULTY_OFFSET`] in all responses from now on.
    pub fn add_fault(&self, topic: Uuid, fault: Fault) {
        self.0.faults.lock().unwrap().insert(topic, fault);
    }

    pub fn remove_faults(&self) {
        self.0.faults.lock().unwrap().clear();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.cut();
        self.0.is_stopped.store(true, Ordering::SeqCst);
        // The listening thread reads the flag only after it has accepted a connection.
        drop(TcpStream::connect(self.address()));
    }
}

impl Proxy {
    /// Passes on one request and its response at a time. Returns when either side closes, or the link is cut.
    fn relay(&self, mut client: TcpStream) -> Option<()> {
        let mut source = TcpStream::connect(&self.source).ok()?;
        client.set_nodelay(true).ok()?;
        source.set_nodelay(true).ok()?;
        let mut fetcher = None;
        loop {
            let request = Bytes::from(read_frame(&mut client)?);
            let header = RequestHeader::decode(request.clone()).ok().map(|(header, _)| header);
            let fetch = header.filter(|header| header.api == ApiKey::Fetch);
            if fetch.is_some() && fetcher.is_none() {
                fetcher = Some(Arc::clone(&self.fetchers));
            }
            self.write_frame(&mut source, &request)?;

            let mut response = read_frame(&mut source)?;
            self.replace_address(&mut response);
            let mut response = Bytes::from(response);
            if let Some(header) = &fetch {
                response = self.apply_faults(header, response);
            }
            if self.is_slow.load(Ordering::SeqCst) {
                self.write_frame_slowly(&mut client, &response)?;
            } else {
                self.write_frame(&mut client, &response)?;
            }
        }
    }

    fn write_frame(&self, stream: &mut TcpStream, frame: &[u8]) -> Option<()> {
        self.write(stream, &u32::try_from(frame.len()).unwrap().to_be_bytes())?;
        self.write(stream, frame)
    }

    fn write_frame_slowly(&self, stream: &mut TcpStream, frame: &[u8]) -> Option<()> {
        self.write(stream, &u32::try_from(frame.len()).unwrap().to_be_bytes())?;
        for piece in frame.chunks(SLOW_PIECE_BYTES) {
            std::thread::sleep(SLOW_PIECE_DELAY);
            self.write(stream, piece)?;
        }
        Some(())
    }

    fn write(&self, stream: &mut TcpStream, bytes: &[u8]) -> Option<()> {
        if self.is_cut.load(Ordering::SeqCst) {
            return None;
        }
        stream.write_all(bytes).ok()
    }

    /// Replaces the source's endpoint with the proxy's. They have the same host, so the frame keeps its length.
    fn replace_address(&self, frame: &mut [u8]) {
        let [source, own] = [&self.source, &self.address].map(|address| encode_endpoint(address));
        while let Some(position) = frame.windows(source.len()).position(|window| window == source.as_slice()) {
            frame[position..position + source.len()].copy_from_slice(&own);
        }
    }

    fn apply_faults(&self, request: &RequestHeader, frame: Bytes) -> Bytes {
        let faults = self.faults.lock().unwrap().clone();
        let withheld = *self.withheld.lock().unwrap();
        if faults.is_empty() && withheld.is_none() {
            return frame;
        }
        let (_, body) = ResponseHeader::decode(ApiKey::Fetch, request.version, frame).unwrap();
        let mut response = FetchResponse::decode(request.version, body).unwrap();
        for topic in &mut response.responses {
            for records in topic.partitions.iter_mut().filter_map(|partition| partition.records.as_mut()) {
                if withheld == Some(topic.topic_id) {
                    *records = Bytes::new().into();
                } else if let Some(fault) = faults.get(&topic.topic_id) {
                    *records = alter_batches(records.bytes().clone(), *fault).into();
                }
            }
        }
        Frame::response(&mut Writer::new(), request, &response).unwrap().body()
    }
}

fn alter_batches(mut records: Bytes, fault: Fault) -> Bytes {
    let mut altered = Vec::new();
    while let Ok(batch) = Batch::split_from(&mut records) {
        let is_faulty = batch.header().base_offset == Offset(FAULTY_OFFSET);
        altered.append(&mut if is_faulty { fault.apply(&batch) } else { encode(&batch) });
    }
    altered.into()
}

/// Returns a host followed by its port, as they appear in every response that names a broker.
fn encode_endpoint(address: &str) -> Vec<u8> {
    let (host, port) = address.rsplit_once(':').unwrap();
    let mut bytes = host.as_bytes().to_vec();
    bytes.extend(port.parse::<i32>().unwrap().to_be_bytes());
    bytes
}

fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}
