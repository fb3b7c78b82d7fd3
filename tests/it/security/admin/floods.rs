//! Tests that a flood on the admin port or the registry port does not stall their other callers.
//!
//! The tests measure a delay in the node's CPU time, so the load of the machine does not matter.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{JoinSet, yield_now};

use super::{SECURE, TestNode, get};
use crate::cluster::free_address;
use crate::process::{poll_until, wait_for_count};
use crate::security::raft::process_ticks;

/// The connections of a flood. They stay below the limit on connections without a login.
const CONNECTIONS: usize = 100;

/// The CPU time that the node may spend while it serves one request on a new connection, in ticks of 10 ms. Without
/// turns, these floods delay such a request by several seconds.
const MAX_DELAY_TICKS: u64 = 50;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// The types of HTTP/2 frames, from RFC 9113.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xfe;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The bytes that each connection of a flood sends over and over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Traffic {
    UnknownFrames,
    ControlFrames,
    Requests,
    ResetRequests,
    PipelinedHttp1,
}

#[derive(Clone)]
struct Flood {
    from: SocketAddr,
    to: SocketAddr,
    path: &'static str,
    /// The value of the Authorization header with which each connection first logs in.
    login: Option<String>,
    traffic: Traffic,
}

fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

impl Flood {
    /// Encodes a GET request, whose headers end in an empty CONTINUATION frame.
    fn encode_request(&self, stream: u32) -> Vec<u8> {
        let mut headers = vec![(":method", "GET"), (":scheme", "http"), (":authority", "node"), (":path", self.path)];
        headers.extend(self.login.as_deref().map(|login| ("authorization", login)));
        let mut block: Vec<u8> = Vec::new();
        for (name, value) in headers {
            // This is a literal that is not indexed. A length below 127 takes one byte.
            block.extend([0, name.len() as u8]);
            block.extend(name.bytes());
            block.push(value.len() as u8);
            block.extend(value.bytes());
        }
        [encode_frame(HEADERS, END_STREAM, stream, &block), encode_frame(CONTINUATION, END_HEADERS, stream, &[])]
            .concat()
    }

    /// Encodes the bytes of one write. Each round uses new stream ids.
    fn encode_round(&self, round: u32) -> Vec<u8> {
        let streams = (0..100).map(|number| 3 + 2 * (100 * round + number));
        let widen_window = encode_frame(WINDOW_UPDATE, 0, 0, &2_000_u32.to_be_bytes());
        match self.traffic {
            Traffic::UnknownFrames => encode_frame(UNKNOWN, 0, 0, &[]).repeat(5_000),
            Traffic::ControlFrames => {
                let window_update = encode_frame(WINDOW_UPDATE, 0, 0, &1_u32.to_be_bytes());
                [encode_frame(PING, 0, 0, &[0; 8]), encode_frame(SETTINGS, 0, 0, &[]), window_update]
                    .concat()
                    .repeat(1_000)
            }
            Traffic::Requests => streams.flat_map(|stream| self.encode_request(stream)).chain(widen_window).collect(),
            Traffic::ResetRequests => {
                let reset = |stream| encode_frame(RST_STREAM, 0, stream, &[0; 4]);
                let requests = streams.clone().flat_map(|stream| self.encode_request(stream));
                requests.chain(streams.flat_map(reset)).chain(widen_window).collect()
            }
            Traffic::PipelinedHttp1 => format!("GET {} HTTP/1.1\r\n\r\n", self.path).repeat(1_000).into_bytes(),
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(self.from)?;
        // A large buffer would take much memory, and keep the node busy after the flood has ended.
        socket.set_send_buffer_size(64 * 1024)?;
        let mut connection = socket.connect(self.to).await?;
        connection.set_zero_linger()?;
        if self.traffic != Traffic::PipelinedHttp1 {
            connection.write_all(PREFACE).await?;
            connection.write_all(&encode_frame(SETTINGS, 0, 0, &[])).await?;
        }
        if self.login.is_some() {
            connection.write_all(&self.encode_request(1)).await?;
            skip_to_response(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Sends the traffic and discards the responses, until the node closes the connection.
    async fn send(&self, mut connection: TcpStream) {
        let (mut reader, mut writer) = connection.split();
        let write = async {
            let mut round = 0;
            while writer.write_all(&self.encode_round(round)).await.is_ok() {
                round += 1;
            }
        };
        let mut discarded = sink();
        tokio::select! {
            biased;
            _ = copy(&mut reader, &mut discarded) => {}
            () = write => {}
        }
    }

    /// Keeps one connection busy, and replaces it whenever the node closes it. Counts its first one in `started`.
    async fn run(self, started: Arc<AtomicUsize>) {
        let first = self.connect().await.unwrap();
        started.fetch_add(1, Ordering::Relaxed);
        self.send(first).await;
        loop {
            match self.connect().await {
                Ok(connection) => self.send(connection).await,
                Err(_) => yield_now().await,
            }
        }
    }

    /// Floods `node`, and checks that each of `requests` is served promptly. A request is a path, an Authorization
    /// header and the expected status.
    async fn assert_harmless(&self, node: &TestNode, requests: &[(&str, &str, u16)]) {
        let address = self.to.to_string();
        let ticks = || process_ticks(node.server.id());
        // The first login with a password is slow, whether or not there is a flood.
        for &(path, authorization, status) in requests {
            poll_until("the port serves the request", || get(&address, path, authorization), |it| it.0 == status);
        }

        let started = Arc::new(AtomicUsize::new(0));
        let mut connections = JoinSet::new();
        for _ in 0..CONNECTIONS {
            connections.spawn(self.clone().run(Arc::clone(&started)));
        }
        wait_for_count("the flood has connected", CONNECTIONS, || started.load(Ordering::Relaxed));
        let connected_at = ticks();
        wait_for_count("the flood keeps the node busy", 20, || (ticks() - connected_at).min(20) as usize);

        for &(path, authorization, status) in requests {
            let mut delays = [0_u64; 5];
            for delay in &mut delays {
                let sent_at = ticks();
                assert_eq!(get(&address, path, authorization).0, status, "{path}");
                *delay = ticks() - sent_at;
            }
            // The median ignores a request during which this thread was not scheduled.
            delays.sort_unstable();
            assert!(delays[2] <= MAX_DELAY_TICKS, "{:?} delayed {path} by {delays:?} ticks", self.traffic);
        }
        connections.shutdown().await;
    }
}

/// Reads HTTP/2 frames up to the headers of the first response.
async fn skip_to_response(connection: &mut TcpStream) -> io::Result<()> {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut payload).await?;
        if head[3] == HEADERS {
            return Ok(());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_without_credentials_does_not_stall_health_probes_or_logins() {
    use Traffic::{ControlFrames, PipelinedHttp1, Requests, ResetRequests, UnknownFrames};

    let node = TestNode::start(&[SECURE]);
    let bob = node.create_user("bob");
    let from = "127.0.0.9:0".parse().unwrap();
    let to = node.admin.parse().unwrap();
    for traffic in [UnknownFrames, ControlFrames, Requests, ResetRequests, PipelinedHttp1] {
        let flood = Flood { from, to, path: "/livez", login: None, traffic };
        // The denial proves that the login has succeeded, and costs less than a scrape.
        flood.assert_harmless(&node, &[("/livez", "None", 200), ("/metrics", bob.as_str(), 403)]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_one_user_does_not_stall_another_user_of_the_registry_at_the_same_address() {
    let registry = free_address();
    let node = TestNode::start(&[SECURE, &format!("dohle.schema.registry.listen={registry}")]);
    let eve = node.create_user("eve");
    let bob = node.create_user("bob");
    let from = "127.0.0.1:0".parse().unwrap();
    let to = registry.parse().unwrap();
    for traffic in [Traffic::UnknownFrames, Traffic::Requests] {
        let flood = Flood { from, to, path: "/schemas/types", login: Some(eve.clone()), traffic };
        flood.assert_harmless(&node, &[("/schemas/types", bob.as_str(), 200)]).await;
    }
}
