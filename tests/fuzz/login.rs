//! Fuzzes the parsers of a login: SASL messages, tokens, key sets and JAAS configurations.
//!
//! The first byte of the input selects a parser, and the rest is a list of fields. No parser may allocate more than a
//! small multiple of its input, and no changed proof or token may be accepted.

#![no_main]

#[path = "../it/allocations.rs"]
mod allocations;
mod common;

use std::sync::LazyLock;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use dohle::base::clock::WallMillis;
use dohle::config::sasl::TokenRules;
use dohle::metadata::users::{ScramCredential, ScramMechanism};
use dohle::security::oauth::{self, KeySet, VerifiedToken};
use dohle::security::scram::{self, ScramClient, ScramServer};
use dohle::security::{jaas, plain};
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

use common::{fields, join_fields};

const CHECKS: [fn([&[u8]; 3]); 8] = [
    check_scram_server,
    check_scram_client,
    check_scram_user,
    check_plain,
    check_bearer_message,
    check_claims,
    check_key_set,
    check_jaas,
];

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
const NOW_SECONDS: i64 = 1_000;
const HEADER: &[u8] = br#"{"alg":"EdDSA","kid":"ed"}"#;
const CLAIMS: &[u8] = br#"{"sub":"alice","iss":"issuer","aud":["kafka"],"nbf":900,"exp":2000}"#;

static CREDENTIAL: LazyLock<ScramCredential> = LazyLock::new(|| {
    let salted_password = scram::salt_password(MECHANISM, "pencil", b"salt", scram::DEFAULT_ITERATIONS);
    scram::credential(MECHANISM, &salted_password, b"salt", scram::DEFAULT_ITERATIONS)
});

/// The four messages of a successful SCRAM exchange, in order.
static EXCHANGE: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| {
    let mut client = scram_client("a=b,c");
    let (server, server_first) = start_scram_server(&client.first_message()).unwrap();
    let client_final = client.final_message(&server_first).unwrap();
    let server_final = server.finish(&client_final, &CREDENTIAL).unwrap();
    client.verify(&server_final).unwrap();
    [client.first_message(), server_first, client_final, server_final]
});

static SIGNING_KEY: LazyLock<Ed25519KeyPair> = LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static KEY_SET: LazyLock<KeySet> = LazyLock::new(|| KeySet::parse(&key_set_document()).unwrap());
static TOKEN: LazyLock<String> = LazyLock::new(|| sign(HEADER, CLAIMS));

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let [selector, rest @ ..] = input else { return };
    let ((), allocated) = allocations::allocated_by(|| CHECKS[usize::from(*selector) % CHECKS.len()](fields(rest)));
    assert!(allocated <= 64 * 1024 + 512 * input.len(), "parsing {} bytes allocated {allocated} bytes", input.len());
}

fn scram_client(user: &str) -> ScramClient {
    ScramClient::new(MECHANISM, user, "pencil", &[1; 4])
}

fn start_scram_server(message: &[u8]) -> Option<(ScramServer, Vec<u8>)> {
    ScramServer::start(MECHANISM, message, &[2; 4], |_| CREDENTIAL.clone()).ok()
}

fn check_scram_server([first, last, _]: [&[u8]; 3]) {
    let is_accepted = start_scram_server(first).is_some_and(|(server, _)| server.finish(last, &CREDENTIAL).is_ok());
    assert_eq!(is_accepted, first == EXCHANGE[0] && last == EXCHANGE[2], "only the real proof is valid");
}

/// Plays a malicious server. If the client accepted any iteration count, the fuzzer would report a timeout.
fn check_scram_client([first, last, _]: [&[u8]; 3]) {
    let mut client = scram_client("a=b,c");
    drop(client.final_message(first));
    let is_genuine = first == EXCHANGE[1] && last.split(|byte| *byte == b',').next() == Some(&EXCHANGE[3]);
    assert_eq!(client.verify(last).is_ok(), is_genuine, "only the real signature is valid");
}

fn check_scram_user([user, ..]: [&[u8]; 3]) {
    let user = String::from_utf8_lossy(user);
    let server = start_scram_server(&scram_client(&user).first_message());
    let expected = (!user.is_empty() && !user.contains('\0')).then_some(&*user);
    assert_eq!(server.as_ref().map(|(server, _)| server.user()), expected, "the server read another user name");
}

fn check_plain([message, ..]: [&[u8]; 3]) {
    let Some((user, password)) = plain::parse(message) else { return };
    let forms = ["", user].map(|authorization_id| format!("{authorization_id}\0{user}\0{password}"));
    assert!(forms.iter().any(|form| form.as_bytes() == message), "a part of the message was ignored");
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn sign(header: &[u8], claims: &[u8]) -> String {
    let signed = format!("{}.{}", encode(header), encode(claims));
    format!("{signed}.{}", encode(SIGNING_KEY.sign(signed.as_bytes())))
}

fn verify(keys: &KeySet, token: &str) -> Option<VerifiedToken> {
    let (issuer, audiences) = (Some("issuer".to_owned()), vec!["kafka".to_owned()]);
    let rules = TokenRules { issuer, audiences, user_claim: "sub".to_owned(), clock_skew_ms: 30_000 };
    keys.verify(token, &rules, WallMillis(NOW_SECONDS * 1000)).ok()
}

fn check_bearer_message([message, ..]: [&[u8]; 3]) {
    let Some((_, token)) = oauth::parse_message(message) else { return };
    assert_eq!(verify(&KEY_SET, token).is_some(), token == *TOKEN, "only the real token is valid");
}

/// Signs the input, so that the fuzzer reaches the checks that follow the signature.
fn check_claims([header, claims, _]: [&[u8]; 3]) {
    let Some(token) = verify(&KEY_SET, &sign(header, claims)) else { return };
    let [header, claims] = [header, claims].map(|json| serde_json::from_slice::<Value>(json).unwrap());
    assert!(header["alg"] == "EdDSA" && header["kid"] == "ed", "another key or algorithm was accepted");
    assert!(claims["sub"] == token.principal.name() && claims["iss"] == "issuer", "the identity is wrong");
    let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
    assert!(audiences.contains(&json!("kafka")), "a token for another service was accepted");
    assert!(claims["exp"].as_f64().unwrap() > (NOW_SECONDS - 30) as f64, "an expired token was accepted");
    assert!(claims["nbf"].as_f64().unwrap_or(0.0) < (NOW_SECONDS + 31) as f64, "a future token was accepted");
}

/// Checks a signature with damaged keys. The result is not checked, because a weak key can accept any signature.
fn check_key_set([document, header, signature]: [&[u8]; 3]) {
    let Some(keys) = KeySet::parse(document) else { return };
    verify(&keys, &[header, CLAIMS, signature].map(encode).join("."));
}

fn check_jaas([text, ..]: [&[u8]; 3]) {
    let Ok(config) = jaas::parse(&String::from_utf8_lossy(text)) else { return };
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let options: String =
        config.options.iter().map(|(name, value)| format!(" {}={}", quote(name), quote(value))).collect();
    let printed = format!("{} required{options};", quote(&config.module));
    assert!(jaas::parse(&printed) == Ok(config), "the round trip changed the configuration");
}

fn public_keys() -> [Value; 3] {
    // The point is the example of RFC 7515.
    let (x, y) = ("f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0");
    [
        json!({"kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": encode(SIGNING_KEY.public_key())}),
        json!({"kty": "EC", "crv": "P-256", "kid": "ec", "alg": "ES256", "x": x, "y": y}),
        json!({"kty": "RSA", "kid": "rsa", "use": "sig", "n": encode([0xab; 256]), "e": "AQAB"}),
    ]
}

fn key_set_document() -> Vec<u8> {
    json!({"keys": public_keys()}).to_string().into_bytes()
}

fn seeds() -> Vec<Vec<u8>> {
    assert!(verify(&KEY_SET, &TOKEN).is_some(), "the seed token should be valid");
    let mut seeds = vec![
        join_fields(0, &[&EXCHANGE[0], &EXCHANGE[2]]),
        join_fields(0, &[b"n,a=bob,n=bob,r=1,tokenauth=false", b"c=bixhPWJvYiw=,r=102020202,p=AAAA"]),
        join_fields(1, &[&EXCHANGE[1], &EXCHANGE[3]]),
        join_fields(1, &[b"r=01010101,s=c2FsdA==,i=4294967295", b"e=other-error"]),
        join_fields(2, &[b"a=2C,=3D"]),
        join_fields(3, &[b"tim\0tim\0word"]),
        join_fields(4, &[format!("n,a=alice,\x01host=h\x01auth=Bearer {}\x01\x01", *TOKEN).as_bytes()]),
        join_fields(5, &[HEADER, CLAIMS]),
        join_fields(5, &[HEADER, br#"{"sub":"a","iss":"issuer","aud":"kafka","exp":1.5e300,"crit":{}}"#]),
        join_fields(7, &[b"a.Module required /* note */ user_a=\"x\\\"\\n\\101\" b='y' c=z; // end"]),
    ];
    for (key, (algorithm, length)) in public_keys().iter().zip([("EdDSA", 64), ("ES256", 64), ("PS256", 256)]) {
        let [document, header] = [json!({"keys": [key]}), json!({"alg": algorithm})].map(|json| json.to_string());
        seeds.push(join_fields(6, &[document.as_bytes(), header.as_bytes(), &vec![1; length]]));
    }
    seeds
}
