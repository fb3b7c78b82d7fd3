//! Tests of the Kafka message codecs.
//!
//! - Every frame recorded between real clients and Apache Kafka decodes completely and encodes to the same bytes.
//! - So does every random message that the schemas allow, in every version.
//! - The `kafka-protocol` crate round-trips the same messages, in the versions that it supports.
//! - No mutated message makes the decoder panic, or allocate more than a small multiple of its input.

#![allow(clippy::disallowed_methods, reason = "reads recorded frames from the repository")]
#![allow(clippy::print_stdout, reason = "seeds are printed so that a failure can be reproduced")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use dohle::base::rng::Rng;
use dohle::kafka_wire::header::{HeaderError, ResponseHeader};
use dohle::kafka_wire::{ApiKey, Frame, Message, Request, RequestHeader, Writer, messages};
use kafka_protocol::messages::{RequestKind, ResponseKind};

use crate::allocations::allocated_by;
use crate::wire_filler::{Filler, schemas};

/// The type-erased decoders and encoders of one API.
struct Codec {
    api: ApiKey,
    request: fn(Bytes) -> Result<Bytes, String>,
    response: fn(&RequestHeader, Bytes) -> Result<Bytes, String>,
    /// Decodes a response frame, and formats it with `Debug`.
    format_response: fn(&RequestHeader, Bytes) -> String,
    /// Decodes a body as both a request and a response, and discards the results.
    decode_both: fn(i16, &Bytes),
}

macro_rules! apis {
    ($(
        $(#[$_doc:meta])*
        $name:ident = $_key:literal, $_versions:expr, $_advertised:expr, $_flexible:expr, $_by:ident,
        $module:ident::$request:ident;
    )*) => {
        const CODECS: &[Codec] = &[$(Codec {
            api: ApiKey::$name,
            request: round_trip_request::<messages::$module::$request>,
            response: round_trip_response::<messages::$module::$request>,
            format_response: debug_response::<messages::$module::$request>,
            decode_both: decode_both::<messages::$module::$request>,
        },)*];
    };
}
include!(concat!(env!("OUT_DIR"), "/kafka/apis.rs"));

/// Decodes a request frame and encodes it again.
fn round_trip_request<R: Request>(frame: Bytes) -> Result<Bytes, String> {
    let (header, body) = RequestHeader::decode(frame).map_err(|error| error.to_string())?;
    let (request, rest) = R::decode_with_rest(header.version, body).map_err(|error| error.to_string())?;
    if !rest.is_empty() {
        return Err(format!("{} bytes left of {request:?}", rest.len()));
    }
    Ok(Frame::request(&mut Writer::new(), &header, &request).map_err(|error| error.to_string())?.body())
}

/// Decodes a response frame and encodes it again.
fn round_trip_response<R: Request>(to: &RequestHeader, frame: Bytes) -> Result<Bytes, String> {
    let (header, body) = ResponseHeader::decode(to.api, to.version, frame).map_err(|error| error.to_string())?;
    let (response, rest) = R::Response::decode_with_rest(to.version, body).map_err(|error| error.to_string())?;
    if !rest.is_empty() {
        return Err(format!("{} bytes left of {response:?}", rest.len()));
    }
    let to = RequestHeader { correlation_id: header.correlation_id, ..to.clone() };
    Ok(Frame::response(&mut Writer::new(), &to, &response).map_err(|error| error.to_string())?.body())
}

fn debug_response<R: Request>(to: &RequestHeader, frame: Bytes) -> String {
    let (_, body) = ResponseHeader::decode(to.api, to.version, frame).unwrap();
    format!("{:?}", R::Response::decode(to.version, body).unwrap())
}

/// Decodes a response frame, and formats it with `Debug`.
pub fn format_response(to: &RequestHeader, frame: Bytes) -> String {
    (codec(to.api).format_response)(to, frame)
}

fn decode_both<R: Request>(version: i16, body: &Bytes) {
    let _ = R::decode(version, body.clone());
    let _ = R::Response::decode(version, body.clone());
}

fn codec(api: ApiKey) -> &'static Codec {
    CODECS.iter().find(|codec| codec.api == api).unwrap()
}

fn header(api: ApiKey, version: i16) -> RequestHeader {
    let client_id = Some("test".into());
    RequestHeader { api, version, correlation_id: 7, client_id, tagged_fields: Default::default() }
}

/// A request or response that was recorded between a real client and Apache Kafka. Its API, version and direction come
/// from its file name.
struct RecordedFrame {
    name: String,
    api: ApiKey,
    version: i16,
    is_request: bool,
    bytes: Bytes,
}

fn recorded() -> Vec<RecordedFrame> {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames");
    let mut frames = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let Some((stem, direction)) = name.split_once('.').filter(|(_, direction)| *direction != "md") else {
            continue;
        };
        let [key, version, _] = stem.split('-').collect::<Vec<_>>()[..] else {
            panic!("invalid frame file name: {name}")
        };
        let api = ApiKey::from_number(key.parse().unwrap()).unwrap_or_else(|| panic!("{name}: no schema"));
        let version = version.strip_prefix('v').unwrap().parse().unwrap();
        let (bytes, is_request) = (std::fs::read(&path).unwrap().into(), direction == "request");
        // The recorded release of Kafka does not support this version, so it has responded in version 0.
        let version = if api == ApiKey::ApiVersions && version == 5 && !is_request { 0 } else { version };
        frames.push(RecordedFrame { name, api, version, is_request, bytes });
    }
    frames.sort_by(|one, other| one.name.cmp(&other.name));
    frames
}

/// Returns all request frames that were recorded between real clients and Apache Kafka.
pub fn recorded_requests() -> Vec<Bytes> {
    recorded().into_iter().filter(|frame| frame.is_request).map(|frame| frame.bytes).collect()
}

/// Returns the frame called `name` from the recorded Apache Kafka traffic. `direction` is `request` or `response`.
pub fn recorded_frame(name: &str, direction: &str) -> Bytes {
    let path = format!("{}/tests/frames/{name}.{direction}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read(&path).unwrap_or_else(|error| panic!("{path}: {error}")).into()
}

#[test]
fn recorded_frames_decode_completely_and_encode_to_the_same_bytes() {
    let mut differ = BTreeSet::new();
    let mut same = 0;
    for RecordedFrame { name, api, version, is_request, bytes } in recorded() {
        let codec = codec(api);
        let encoded = if is_request {
            (codec.request)(bytes.clone())
        } else {
            (codec.response)(&header(api, version), bytes.clone())
        };
        match encoded {
            Ok(encoded) if encoded == bytes => same += 1,
            Ok(encoded) => drop(differ.insert(format!("{name}: {bytes:?}\n  became {encoded:?}"))),
            Err(error) => drop(differ.insert(format!("{name}: {error}"))),
        }
    }
    assert!(differ.is_empty(), "{} frames differ:\n{}", differ.len(), Vec::from_iter(differ).join("\n"));
    assert!(same > 600, "only {same} frames were checked");
}

/// KIP-511: an unsupported ApiVersions request gets a version 0 response, whose header has no tagged fields.
#[test]
fn an_unsupported_api_versions_request_gets_a_version_0_response() {
    let [request, response] = ["request", "response"].map(|direction| recorded_frame("18-v5-1", direction));
    let mut request = request.to_vec();
    request[2..4].copy_from_slice(&i16::MAX.to_be_bytes());
    let error = RequestHeader::decode(Bytes::from(request)).unwrap_err();
    let HeaderError::UnsupportedVersion { api, version, correlation_id } = error else { panic!("{error}") };
    assert_eq!((api, version), (ApiKey::ApiVersions, i16::MAX));

    let encoded = (codec(api).response)(&RequestHeader { correlation_id, ..header(api, 0) }, response.clone());
    assert_eq!(encoded, Ok(response));
}

/// Calls `check` with random bodies for every API, version and direction.
fn each_random_body(seed: u64, rounds: usize, mut check: impl FnMut(ApiKey, i16, bool, Bytes)) {
    println!("seed {seed}");
    let mut random = Rng::new(seed);
    for schema in schemas() {
        let api = ApiKey::from_number(schema.key).unwrap();
        for version in schema.scope.versions.each() {
            for _ in 0..rounds {
                for (is_request, fields) in [(true, &schema.request), (false, &schema.response)] {
                    let body = Filler::new(&schema.scope, version, &mut random).message(fields);
                    check(api, version, is_request, body.into());
                }
            }
        }
    }
}

/// Prepends a request or response header to `body`.
fn framed(api: ApiKey, version: i16, is_request: bool, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    if is_request {
        frame.extend_from_slice(&api.number().to_be_bytes());
        frame.extend_from_slice(&version.to_be_bytes());
    }
    frame.extend_from_slice(&7_i32.to_be_bytes());
    if is_request {
        frame.extend_from_slice(b"\x00\x04test");
    }
    if api.is_flexible(version) && (is_request || api != ApiKey::ApiVersions) {
        frame.extend_from_slice(&[0]);
    }
    frame.extend_from_slice(body);
    frame.freeze()
}

#[test]
fn random_messages_of_every_version_encode_to_the_same_bytes() {
    each_random_body(20_260_901, 40, |api, version, is_request, body| {
        let frame = framed(api, version, is_request, &body);
        let codec = codec(api);
        let encoded = match is_request {
            true => (codec.request)(frame.clone()),
            false => (codec.response)(&header(api, version), frame.clone()),
        };
        assert_eq!(encoded, Ok(frame), "{api} v{version}, request: {is_request}");
    });
}

/// Returns whether the `kafka-protocol` crate, which implements Kafka 4.4, supports this version.
fn oracle_supports(api: ApiKey, version: i16) -> bool {
    let Ok(theirs) = kafka_protocol::messages::ApiKey::try_from(api.number()) else { return false };
    let versions = theirs.valid_versions();
    (versions.min..=versions.max).contains(&version)
}

#[test]
fn the_kafka_protocol_crate_produces_the_same_bytes() {
    let mut compared = BTreeSet::new();
    let mut disagree = BTreeSet::new();
    let mut compare = |api, version, is_request, body: Bytes| {
        if !oracle_supports(api, version) {
            return;
        }
        match oracle_round_trip(api, version, is_request, &body) {
            Ok(theirs) if theirs == body => drop(compared.insert((api, version, is_request))),
            Ok(_) => drop(disagree.insert(format!("{api} v{version} request: {is_request}: the bytes differ"))),
            Err(error) => drop(disagree.insert(format!("{api} v{version} request: {is_request}: {error}"))),
        }
    };
    for frame in recorded() {
        let is_request = frame.is_request;
        if let Some((api, version, body)) = body(frame) {
            compare(api, version, is_request, body);
        }
    }
    each_random_body(20_260_902, 10, compare);
    assert!(disagree.is_empty(), "{}", Vec::from_iter(disagree).join("\n"));
    assert!(compared.len() > 400, "only {} messages compared", compared.len());
}

fn oracle_round_trip(api: ApiKey, version: i16, is_request: bool, body: &Bytes) -> Result<Bytes, String> {
    let theirs = kafka_protocol::messages::ApiKey::try_from(api.number()).unwrap();
    let mut rest = body.clone();
    let mut encoded = BytesMut::new();
    if is_request {
        let read = RequestKind::decode(theirs, &mut rest, version).map_err(|error| error.to_string())?;
        read.encode(&mut encoded, version).map_err(|error| error.to_string())?;
    } else {
        let read = ResponseKind::decode(theirs, &mut rest, version).map_err(|error| error.to_string())?;
        read.encode(&mut encoded, version).map_err(|error| error.to_string())?;
    }
    if rest.is_empty() { Ok(encoded.freeze()) } else { Err(format!("{} bytes left", rest.len())) }
}

/// How many bytes the decoder may allocate per input byte, including reallocations. Decoded values can be much larger
/// than their encoding: an empty string takes 1 byte on the wire and 32 in memory.
const MEMORY_PER_BYTE: usize = 128;

/// Checks that corrupted Kafka messages never make the decoder panic. To fuzz for longer, run
/// `DOHLE_FUZZ_SECONDS=600 cargo test --test it decoder_never_panics`. `DOHLE_SEED` sets the seed.
#[test]
fn decoder_never_panics_or_overallocates() {
    let env_number = |name| std::env::var(name).ok().map(|value: String| value.parse::<u64>().unwrap());
    let seed = env_number("DOHLE_SEED").unwrap_or(20_260_903);
    let end = env_number("DOHLE_FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    println!("seed {seed}");
    let mut random = Rng::new(seed);
    let mut bodies: Vec<(ApiKey, i16, Bytes)> = recorded().into_iter().filter_map(body).collect();
    each_random_body(seed, 2, |api, version, _, body| bodies.push((api, version, body)));

    loop {
        for (api, version, body) in &bodies {
            (0..50).for_each(|_| mutate_and_decode(*api, *version, body, &mut random));
        }
        if end.is_none_or(|end| Instant::now() >= end) {
            return;
        }
    }
}

fn mutate_and_decode(api: ApiKey, version: i16, body: &Bytes, random: &mut Rng) {
    let mutated = mutate(body, random);
    let decode_both = || (codec(api).decode_both)(version, &mutated);
    let (result, allocated) = allocated_by(|| catch_unwind(AssertUnwindSafe(decode_both)));
    assert!(result.is_ok(), "{api} v{version} panics at {mutated:?}");
    let bound = 1024 + MEMORY_PER_BYTE * mutated.len();
    assert!(allocated <= bound, "{api} v{version} allocates {allocated} bytes for {mutated:?}");
}

/// Returns the body of a recorded frame, if its version is supported.
fn body(frame: RecordedFrame) -> Option<(ApiKey, i16, Bytes)> {
    let RecordedFrame { api, version, is_request, bytes, .. } = frame;
    let body = match is_request {
        true => RequestHeader::decode(bytes).ok()?.1,
        false => ResponseHeader::decode(api, version, bytes).ok()?.1,
    };
    Some((api, version, body))
}

/// Applies one to three random mutations to `body`.
pub fn mutate(body: &Bytes, random: &mut Rng) -> Bytes {
    let mut bytes = body.to_vec();
    for _ in 0..=random.below(3) {
        let at = random.below(bytes.len().max(1));
        match random.below(4) {
            0 => bytes.truncate(at),
            1 if at < bytes.len() => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][random.below(5)],
            2 if at + 4 <= bytes.len() => bytes[at..at + 4].copy_from_slice(&[0x7f, 0xff, 0xff, 0xff]),
            _ => bytes.insert(at.min(bytes.len()), random.next_u64() as u8),
        }
    }
    bytes.into()
}
