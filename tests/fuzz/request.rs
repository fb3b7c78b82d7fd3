//! Fuzzes the request decoder. The input is a request frame without its length prefix.
//!
//! Decoding must allocate no more than a small multiple of the input. A decoded request must survive a round trip
//! through the encoder, and must fail to decode when its last byte is missing.

#![no_main]

#[path = "../it/allocations.rs"]
mod allocations;
mod common;
mod schemas;
#[allow(dead_code, reason = "shared with the integration tests")]
#[path = "../it/wire_filler.rs"]
mod wire_filler;

use bytes::Bytes;
use dohle::base::rng::Rng;
use dohle::kafka_wire::{ApiKey, Frame, Request, RequestHeader, Writer, messages};
use libfuzzer_sys::fuzz_target;

use allocations::allocated_by;
use schemas as wire_language; // where `wire_filler` looks for the schema compiler
use wire_filler::Filler;

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let frame = Bytes::copy_from_slice(input);
    let Ok((header, body)) = with_memory_limit(input.len(), || RequestHeader::decode(frame)) else { return };
    include!(concat!(env!("OUT_DIR"), "/dispatch.rs"))
}

fn check<R: Request>(header: &RequestHeader, body: Bytes) {
    let (request, rest) = match with_memory_limit(body.len(), || R::decode_with_rest(header.version, body.clone())) {
        Ok(decoded) => decoded,
        Err(error) => return assert!(error.to_string().contains(R::NAME), "the error does not name the request"),
    };
    let consumed = body.len() - rest.len();
    if consumed > 0 {
        assert!(R::decode(header.version, body.slice(..consumed - 1)).is_err(), "a truncated request was accepted");
    }

    let frame = Frame::request(&mut Writer::new(), header, &request).expect("a decoded request can be encoded");
    let (new_header, new_body) = RequestHeader::decode(frame.body()).expect("an encoded header can be decoded");
    assert_eq!(new_header, *header, "the round trip changed the header");
    assert!(new_body.len() <= consumed, "the encoder's output is longer than its input");
    let (new_request, rest) = R::decode_with_rest(header.version, new_body).expect("an encoded body can be decoded");
    assert!(rest.is_empty(), "the decoder did not consume all of the encoder's output");
    if new_request != request {
        // A request that contains NaN is not equal to itself, but it prints the same.
        assert_eq!(format!("{new_request:?}"), format!("{request:?}"), "the round trip changed the request");
    }
}

/// Runs `decode` and asserts that it allocates at most 128 bytes per input byte, plus 1 KiB.
fn with_memory_limit<T>(input_bytes: usize, decode: impl FnOnce() -> T) -> T {
    let (result, allocated) = allocated_by(decode);
    assert!(allocated <= 1024 + 128 * input_bytes, "decoding {input_bytes} bytes allocated {allocated} bytes");
    result
}

/// Returns the initial fuzz inputs: requests recorded from real clients, and random requests for every API version.
fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = common::read_fixtures("frames", "request");
    let mut random = Rng::new(1);
    for schema in schemas::load() {
        let api = ApiKey::from_number(schema.key).unwrap();
        for version in schema.scope.versions.each() {
            let tagged_fields = Default::default();
            let header = RequestHeader { api, version, correlation_id: 1, client_id: None, tagged_fields };
            for _ in 0..4 {
                let body = Filler::new(&schema.scope, version, &mut random).message(&schema.request);
                seeds.push(Frame::request_with(&mut Writer::new(), &header, &body.into()).unwrap().body().to_vec());
            }
        }
    }
    seeds
}
