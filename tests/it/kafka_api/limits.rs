//! Tests with abusive clients against a real server process, whose memory use is read from `/proc`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::rng::Rng;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest};
use dohle::record::{BatchBuilder, Codec, compression};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::admin::{SET, TOPIC, alter, change};
use super::wire::{WireClient, batch, now, produce_request};
use crate::cluster::Cluster;
use crate::process::{eventually, poll_until};
use crate::wire_frames::{mutate, recorded_requests};

const MIB: usize = 1024 * 1024;

/// Codec ids in the batch attributes.
const GZIP: i16 = 1;
const SNAPPY: i16 = 2;
const LZ4: i16 = 3;
const ZSTD: i16 = 4;

/// Returns the resident memory of a process, in bytes.
fn resident(process: u32) -> usize {
    memory(process, "VmRSS:")
}

/// Returns a memory field of `/proc/<pid>/status`, in bytes.
pub fn memory(process: u32, field: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
}

/// Lets the server catch up on earlier input, by completing a request on each of its network threads.
fn settle(cluster: &Cluster) {
    drop(connect_to_all(cluster));
}

/// Opens enough connections to reach every network thread of the server, and completes a request on each.
fn connect_to_all(cluster: &Cluster) -> Vec<WireClient> {
    const MAX_REACTORS: usize = 64;
    let mut wires: Vec<_> = (0..MAX_REACTORS).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    wires.iter_mut().for_each(ping);
    wires
}

pub fn ping(wire: &mut WireClient) {
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    assert!(!wire.call_latest(&request).error_code.is_error());
}

#[test]
fn declared_frame_length_allocates_no_memory() {
    const ATTACKERS: usize = 500;
    const DECLARED: i32 = 50 * MIB as i32;
    let cluster = Cluster::start(1, &[]);
    settle(&cluster);
    let before = resident(cluster.pid(1));
    let mut attackers: Vec<WireClient> = (0..ATTACKERS).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    for attacker in &mut attackers {
        attacker.send_bytes(&DECLARED.to_be_bytes()).unwrap();
        attacker.send_bytes(&[0; 1_000]).unwrap();
    }
    settle(&cluster);
    let grown = resident(cluster.pid(1)).saturating_sub(before);
    println!("{ATTACKERS} connections that declare {DECLARED} bytes each cost {} KiB", grown / 1024);
    assert!(grown <= 64 * MIB, "{} MiB", grown / MIB);
    // A well-behaved client is still served.
    ping(&mut attackers.pop().map(|_| WireClient::connect(&cluster.bootstrap())).unwrap());
}

/// The newest connections stay open, because glibc's allocator returns only the memory above its last allocation.
#[test]
fn memory_of_closed_connections_returns_to_the_operating_system() {
    let cluster = Cluster::start(1, &[]);
    settle(&cluster);
    let before = resident(cluster.pid(1));
    let growth_mib = || resident(cluster.pid(1)).saturating_sub(before) / MIB;
    let mut wires: Vec<_> = (0..500).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    for wire in &mut wires {
        wire.send_bytes(&[&61_000_i32.to_be_bytes()[..], &vec![0; 60_000]].concat()).unwrap();
    }
    poll_until("the server has read the partial requests", growth_mib, |mib| *mib >= 25);
    settle(&cluster);
    wires.drain(..470);
    poll_until("the memory is returned", growth_mib, |mib| *mib < 15);
}

#[test]
fn idle_partition_closes_its_files() {
    let cluster = Cluster::start(1, &["dohle.durability=fsync"]); // an unflushed log would stay open for longer
    create(&cluster, "idle", 1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("idle");
    wire.produce(topic_id, 0, b"value");
    let open_files = || {
        let descriptors = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).unwrap();
        let paths = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        Vec::from_iter(paths.filter(|path| path.parent().is_some_and(|dir| dir.ends_with("idle-0"))))
    };
    assert!(!open_files().is_empty());
    poll_until("the partition has closed its files", open_files, Vec::is_empty);
}

#[test]
fn oversized_frame_closes_the_connection_immediately() {
    let cluster = Cluster::start(1, &["socket.request.max.bytes=1000"]);
    for first in [1_001_i32.to_be_bytes(), (-1_i32).to_be_bytes(), *b"GET ", [22, 3, 1, 2]] {
        let mut wire = WireClient::connect(&cluster.bootstrap());
        wire.send_bytes(&first).unwrap();
        assert_eq!(wire.receive(), None, "{first:?}");
    }
    ping(&mut WireClient::connect(&cluster.bootstrap()));
}

#[test]
fn idle_connection_is_closed() {
    let cluster = Cluster::start(1, &["connections.max.idle.ms=1000"]);

    // If the test is slow, the server closes a connection before its first request.
    let mut idle = eventually("a request is served", || {
        let mut wire = WireClient::connect(&cluster.bootstrap());
        let response = wire.try_call(0, &ApiVersionsRequest::default());
        response.map(|_| wire).ok_or("the connection was closed")
    });
    assert_eq!(idle.receive(), None, "the server should close an idle connection");
    let mut unused = WireClient::connect(&cluster.bootstrap());
    assert_eq!(unused.receive(), None);
}

/// Sends randomly corrupted copies of requests that were recorded from real clients. The server must not crash or leak
/// memory.
#[test]
fn mutated_frames_do_not_crash_the_server_or_leak_memory() {
    const FRAMES: usize = 20_000;
    const MAX_PEAK_BYTES: usize = 50;
    let seed = 20_261_121;
    println!("seed {seed}");
    let cluster = Cluster::start(1, &["auto.create.topics.enable=false"]);
    create(&cluster, "a", 5);
    // Skip CreateTopics and CreatePartitions, because new partitions legitimately use memory.
    let creates_no_partitions = |frame: &Bytes| ![19, 37].contains(&i16::from_be_bytes([frame[0], frame[1]]));
    let originals: Vec<_> = recorded_requests().into_iter().filter(creates_no_partitions).collect();
    let mut random = Rng::new(seed);
    let mut flood = |count: usize| {
        let mut open: Vec<TcpStream> = Vec::new();
        for _ in 0..count {
            let frame = mutate(&originals[random.below(originals.len())], &mut random);
            let mut wire = WireClient::connect(&cluster.bootstrap());
            drop(wire.send_frame(&frame)); // the server may disconnect after the first bytes
            let stream = wire.into_stream();
            drop(stream.shutdown(Shutdown::Write));
            open.push(stream);
            if open.len() == MAX_PEAK_BYTES {
                open.drain(..).for_each(read_to_the_end);
            }
        }
        open.into_iter().for_each(read_to_the_end);
        settle(&cluster);
        resident(cluster.pid(1))
    };
    let warm = flood(FRAMES / 10);
    let end = flood(FRAMES);
    println!("{FRAMES} mutated frames: {} MiB before, {} MiB after", warm / MIB, end / MIB);
    assert!(end <= warm + 32 * MIB, "the server grew from {} to {} MiB", warm / MIB, end / MIB);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = wire.topic_id("a");
    wire.produce(topic, 0, b"all is well");
}

/// Reads until the server disconnects. Gives up after 50 ms, because the request may be a long poll.
fn read_to_the_end(mut stream: TcpStream) {
    stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).is_ok_and(|read| read > 0) {}
}

fn create(cluster: &Cluster, name: &str, num_partitions: i32) {
    let topic = CreatableTopic { name: name.into(), num_partitions, replication_factor: 1, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let created = WireClient::connect(&cluster.bootstrap()).call_latest(&request);
    assert!(!created.topics[0].error_code.is_error(), "{created:?}");
}

/// A batch that fails to decompress would block consumers, so the broker rejects it unless validation is disabled.
#[test]
fn garbage_in_a_compressed_batch_is_rejected() {
    let mut cluster = Cluster::start(1, &[]);
    create(&cluster, "checked", 1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("checked");
    let mut produced = |codec| {
        let response = wire.call_latest(&produce_request(topic_id, 0, compressed(codec, 1, b"no codec made this")));
        response.responses[0].partition_responses[0].error_code
    };
    for codec in [GZIP, SNAPPY, LZ4, ZSTD] {
        assert_eq!(produced(codec), ErrorCode::InvalidRecord, "codec {codec}");
    }
    let unvalidated = change(TOPIC, "checked", &[("compression.validation.enable", SET, Some("false"))]);
    assert_eq!(alter(&mut WireClient::connect(&cluster.bootstrap()), vec![unvalidated]), [ErrorCode::None]);
    cluster.wait_until("the broker applies the topic setting", || produced(LZ4) == ErrorCode::None);
}

/// When the broker converts a batch to the topic's codec, it must limit how much data it decompresses.
#[test]
fn recompressing_a_decompression_bomb_is_rejected() {
    const DECOMPRESSED: usize = 256 * MIB;
    const MAX_PEAK_BYTES: usize = 300 * MIB;
    let cluster = Cluster::start(1, &["compression.type=zstd"]);
    create(&cluster, "opened", 1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("opened");
    wire.produce(topic_id, 0, b"as a rule");
    let before = memory(cluster.pid(1), "VmRSS:");
    let bomb = gzip_bomb(DECOMPRESSED);
    assert!(bomb.len() < MIB, "{} bytes on the wire", bomb.len());
    for _ in 0..5 {
        let response = wire.call_latest(&produce_request(topic_id, 0, bomb.clone()));
        let result = &response.responses[0].partition_responses[0];
        assert!(result.error_code.is_error() && result.base_offset == -1, "{result:?}");
    }
    let [peak, end] = ["VmHWM:", "VmRSS:"].map(|field| memory(cluster.pid(1), field).saturating_sub(before));
    println!(
        "{} MiB compressed to {} bytes cost {} MiB at peak and {} MiB afterwards",
        DECOMPRESSED / MIB,
        bomb.len(),
        peak / MIB,
        end / MIB
    );
    assert!(peak <= MAX_PEAK_BYTES && end <= 64 * MIB, "{} MiB at peak, {} MiB afterwards", peak / MIB, end / MIB);
    wire.produce(topic_id, 0, b"and goes on");
}

/// The batches together grow by more than the 256 MiB of `batch_growth_bytes`, so they cannot all be held at once.
#[test]
fn a_request_that_grows_beyond_the_memory_limit_is_appended_in_order() {
    const GROWING_BATCHES: usize = 280;
    let cluster = Cluster::start(1, &["compression.type=uncompressed"]);
    create(&cluster, "grown", 1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("grown");
    wire.produce(topic_id, 0, b"offset 0");

    let value = vec![0; 1_000_000];
    let plain = BatchBuilder::new().record(now(), None, Some(&value), &[]).build();
    let growing = plain.recompress(compression::Compression::new(Codec::Zstd), MIB).unwrap();
    let growing: Bytes = growing.parts().map(|part| &part[..]).concat().into();

    // The small batches need no worker, but must not overtake the batches that wait for memory.
    let pair = [growing, batch(b"small")].map(|records| PartitionProduceData {
        index: 0,
        records: Some(records.into()),
        ..Default::default()
    });
    let mut request = produce_request(topic_id, 0, Bytes::new());
    request.topic_data[0].partition_data = pair.iter().cycle().take(2 * GROWING_BATCHES).cloned().collect();

    let response = wire.call_latest(&request);
    let results = &response.responses[0].partition_responses;
    assert_eq!(results.len(), 2 * GROWING_BATCHES);
    for (offset, result) in (1_i64..).zip(results) {
        assert_eq!((result.error_code, result.base_offset), (ErrorCode::None, offset));
    }
}

#[test]
fn large_batch_is_decompressed_completely() {
    let value = Vec::from_iter((0..9 * MIB).map(|index| (index % 251) as u8));
    let plain = BatchBuilder::new().record(WallMillis(0), None, Some(&value), &[]).build();
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let compressed = plain.recompress(compression::Compression::new(codec), 10 * MIB).unwrap();
        let record = compressed.decode_records(10 * MIB).unwrap().next().unwrap().unwrap();
        assert!(record.value.is_some_and(|found| found == value), "{codec:?}");
    }
}

/// A batch that expands to gigabytes must be decompressed incrementally on a worker thread, up to a size limit.
#[test]
fn decompression_bombs_use_little_memory_and_block_no_other_client() {
    const BOMBS: i32 = 24;
    let cluster = Cluster::start(1, &[]);
    create(&cluster, "bombed", BOMBS);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("bombed");
    (0..BOMBS).for_each(|partition| wire.produce(topic_id, partition, b"as a rule"));
    settle(&cluster);
    let before = resident(cluster.pid(1));
    let mut request = produce_request(topic_id, 0, zstd_bomb(4 << 30));
    let bombs = &mut request.topic_data[0].partition_data;
    *bombs = (0..BOMBS).map(|index| PartitionProduceData { index, ..bombs[0].clone() }).collect();
    let mut others = connect_to_all(&cluster);
    let is_overtaken = || {
        wire.send(13, &request);
        (0..2).for_each(|_| others.iter_mut().for_each(ping)); // the first pings may overtake the Produce request
        let is_overtaken = !wire.has_response();
        for result in &wire.read_response::<ProduceRequest>(13).responses[0].partition_responses {
            assert_eq!(result.error_code, ErrorCode::MessageTooLarge, "{result:?}");
        }
        is_overtaken
    };
    poll_until("every reactor serves other clients before the bombs are rejected", is_overtaken, |is_overtaken| {
        *is_overtaken
    });
    let peak = memory(cluster.pid(1), "VmHWM:").saturating_sub(before) / MIB;
    println!("{BOMBS} batches that expand to 4 GiB each cost {peak} MiB");
    assert!(peak <= 64, "{peak} MiB");
    wire.produce(topic_id, 0, b"and goes on");
}

/// Returns a zstd batch that expands to about `bytes` bytes: 130 MiB of valid records, followed by zeros.
fn zstd_bomb(bytes: usize) -> Bytes {
    const RECORDS: usize = 130;
    const FRAME: usize = 64 * MIB;
    let (mut valid, value) = (BatchBuilder::new(), vec![0; MIB]);
    (0..RECORDS).for_each(|_| valid.push(WallMillis(0), None, Some(&value), &[]));
    let valid = zstd::encode_all(&valid.build().parts()[1][..], 1).unwrap();
    let zeros = zstd::encode_all(&vec![0; FRAME][..], 1).unwrap();
    compressed(ZSTD, 1_000_000, &[valid, zeros.repeat(bytes / FRAME)].concat())
}

/// Returns a gzip batch with a valid checksum that holds `zeros` zero bytes instead of records.
fn gzip_bomb(zeros: usize) -> Bytes {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
    let chunk = vec![0; MIB];
    (0..zeros / MIB).for_each(|_| gzip.write_all(&chunk).unwrap());
    compressed(GZIP, 1, &gzip.finish().unwrap())
}

/// Returns a batch with the given codec, record count and body, and a valid checksum.
fn compressed(codec: i16, count: i32, body: &[u8]) -> Bytes {
    const HEADER_LEN: usize = 61;
    let mut bytes = [&batch(b"x")[..HEADER_LEN], body].concat();
    let mut put = |at: usize, number: &[u8]| bytes[at..at + number.len()].copy_from_slice(number);
    put(8, &(HEADER_LEN as i32 - 12 + body.len() as i32).to_be_bytes());
    put(21, &codec.to_be_bytes());
    put(23, &(count - 1).to_be_bytes());
    put(57, &count.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

/// The broker must limit the memory it uses for clients that send large fetches and never read the responses.
#[test]
fn unread_responses_use_bounded_memory() {
    use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
    const READERS: usize = 60;
    const REQUESTS: usize = 20;
    let cluster = Cluster::start(1, &[]);
    create(&cluster, "long", 1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic_id = wire.topic_id("long");
    let value = vec![b'x'; MIB - 1000];
    assert!(batch(&value).len() > MIB / 2);
    (0..50).for_each(|_| wire.produce(topic_id, 0, &value));
    let partition = FetchPartition { partition_max_bytes: i32::MAX, ..Default::default() };
    let topics = vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }];
    let request = FetchRequest { topics, max_bytes: i32::MAX, min_bytes: 1, ..Default::default() };
    settle(&cluster);
    let before = resident(cluster.pid(1));
    let mut readers: Vec<WireClient> = (0..READERS).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    for reader in &mut readers {
        (0..REQUESTS).for_each(|_| reader.send(18, &request));
    }
    settle(&cluster);
    let [peak, end] = ["VmHWM:", "VmRSS:"].map(|field| memory(cluster.pid(1), field).saturating_sub(before) / MIB);
    let before = before / MIB;
    println!("{READERS} stalled readers cost {peak} MiB at peak and {end} MiB afterwards, on top of {before} MiB");
    assert!(peak <= 900, "{peak} MiB"); // without a limit, the readers would need at least 3000 MiB
    ping(&mut WireClient::connect(&cluster.bootstrap()));
}
