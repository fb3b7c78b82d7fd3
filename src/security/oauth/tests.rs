//! Tests of token validation, with the example of RFC 7515, with forged tokens and with randomly damaged ones.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair as RsaKeyPair, KeySize};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256};
use serde_json::json;

use super::*;
use crate::base::rng::Rng;
use crate::base::tests::{mutate, seeds};

const NOW: WallMillis = WallMillis(1_000_000);

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn key_pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn document() -> Vec<u8> {
    let public =
        |id, seed| json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": encode(key_pair(seed).public_key())});
    let shared = json!({"kty": "oct", "kid": "shared", "k": encode("secret")});
    json!({"keys": [public("one", 1), public("two", 2), shared, {"kty": "future"}]}).to_string().into_bytes()
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    format!("{signed}.{}", encode(sign(signed.as_bytes())))
}

fn signed(header: &Value, claims: &Value) -> String {
    token(header, claims, |message| key_pair(1).sign(message).as_ref().to_vec())
}

fn header() -> Value {
    json!({"alg": "EdDSA", "kid": "one"})
}

fn claims() -> Value {
    json!({"sub": "alice", "iss": "issuer", "aud": "kafka", "exp": 2_000})
}

fn rules() -> TokenRules {
    let (issuer, audiences) = (Some("issuer".to_owned()), vec!["kafka".to_owned()]);
    TokenRules { issuer, audiences, user_claim: "sub".to_owned(), clock_skew_ms: 30_000 }
}

fn verify(token: &str) -> Result<VerifiedToken, TokenError> {
    KeySet::parse(&document()).unwrap().verify(token, &rules(), NOW)
}

#[test]
fn verifies_the_es256_example_of_rfc_7515() {
    let (x, y) = ("f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0");
    let document = json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y}]}).to_string();
    let token = "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb\
                 290Ijp0cnVlfQ.DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
    let rules = TokenRules { issuer: None, audiences: Vec::new(), user_claim: "iss".to_owned(), clock_skew_ms: 0 };
    let expected = VerifiedToken { principal: Principal::user("joe"), expires_at: WallMillis(1_300_819_380_000) };
    assert_eq!(KeySet::parse(document.as_bytes()).unwrap().verify(token, &rules, NOW), Ok(expected));
}

#[test]
fn an_rsa_key_is_used_only_as_its_issuer_declares() {
    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let token = token(&json!({"alg": "RS256"}), &claims(), |message| {
        let mut signature = vec![0; pair.public_modulus_len()];
        pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature).unwrap();
        signature
    });
    let modulus = encode(pair.public_key().modulus().big_endian_without_leading_zero());
    let error = |field: &str, value: &str| {
        let document = json!({"keys": [{"kty": "RSA", "n": modulus, "e": "AQAB", field: value}]}).to_string();
        KeySet::parse(document.as_bytes()).unwrap().verify(&token, &rules(), NOW).err()
    };
    assert_eq!([error("alg", "RS256"), error("use", "sig")], [None; 2]);
    assert_eq!([error("alg", "PS256"), error("use", "enc")], [Some(TokenError::UnknownKey); 2]);
}

#[test]
fn forged_tokens_are_rejected() {
    assert_eq!(verify(&signed(&header(), &claims())).unwrap().principal, Principal::user("alice"));
    let unsigned = |algorithm: &str| token(&json!({"alg": algorithm, "kid": "one"}), &claims(), |_| Vec::new());
    let with_secret = |id: &str, secret: &[u8]| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        token(&json!({"alg": "HS256", "kid": id}), &claims(), |message| hmac::sign(&key, message).as_ref().to_vec())
    };
    for (token, expected) in [
        (unsigned("none"), TokenError::Malformed),
        (unsigned("EdDSA"), TokenError::Signature),
        (with_secret("one", key_pair(1).public_key().as_ref()), TokenError::UnknownKey),
        (with_secret("shared", b"secret"), TokenError::UnknownKey),
        (signed(&json!({"alg": "EdDSA", "kid": "two"}), &claims()), TokenError::Signature),
        (signed(&json!({"alg": "EdDSA"}), &claims()), TokenError::UnknownKey),
        (signed(&json!({"alg": "EdDSA", "kid": "one", "crit": ["b64"]}), &claims()), TokenError::Malformed),
    ] {
        assert_eq!(verify(&token), Err(expected), "{token}");
    }
}

#[test]
fn claims_are_checked() {
    for (claim, value, expected) in [
        ("exp", json!(970.5), None),
        ("exp", json!(970), Some(TokenError::Expired)),
        ("exp", json!(null), Some(TokenError::Expired)),
        ("nbf", json!(1_030), None),
        ("nbf", json!(1_031), Some(TokenError::NotYetValid)),
        ("nbf", json!("later"), Some(TokenError::NotYetValid)),
        ("iss", json!("other"), Some(TokenError::Issuer)),
        ("iss", json!(null), Some(TokenError::Issuer)),
        ("aud", json!(["mail", "kafka"]), None),
        ("aud", json!(["mail"]), Some(TokenError::Audience)),
        ("aud", json!(null), Some(TokenError::Audience)),
        ("sub", json!(" "), Some(TokenError::Subject)),
    ] {
        let mut claims = claims();
        claims[claim] = value;
        assert_eq!(verify(&signed(&header(), &claims)).err(), expected, "{claims}");
    }
    let no_audience = TokenRules { audiences: Vec::new(), ..rules() };
    assert_eq!(check_claims(&claims(), &no_audience, NOW), Err(TokenError::Audience));
}

#[test]
fn parses_the_example_of_rfc_7628() {
    let message = b"n,a=user@example.com,\x01host=server.example.com\x01port=143\x01auth=Bearer vF9dft4qmTc2\x01\x01";
    assert_eq!(parse_message(message), Some((Some("user@example.com".to_owned()), "vF9dft4qmTc2")));
    assert_eq!(parse_message(b"n,,\x01auth=Bearer a.b.c\x01extension=1\x01\x01"), Some((None, "a.b.c")));
    for message in [&b"\x01"[..], b"n,,\x01auth=Basic a\x01\x01", b"n,,\x01auth=Bearer a\x01", b"n,,\x01\x01"] {
        assert_eq!(parse_message(message), None, "{message:?}");
    }
}

/// Fuzzes token validation with randomly damaged tokens. To fuzz for longer, run
/// `DOHLE_FUZZ_SECONDS=600 cargo test --lib mutated_tokens`.
#[test]
fn mutated_tokens_and_key_sets_never_panic_or_log_in() {
    let (document, valid) = (document(), signed(&header(), &claims()));
    let (keys, message) = (KeySet::parse(&document).unwrap(), format!("n,a=alice,\x01auth=Bearer {valid}\x01\x01"));
    for seed in seeds(3_000) {
        let rng = &mut Rng::new(seed);
        if let Some((_, token)) = parse_message(&mutate(rng, message.as_bytes())) {
            assert_eq!(keys.verify(token, &rules(), NOW).is_ok(), token == valid, "seed {seed}");
        }
        if let Some(keys) = KeySet::parse(&mutate(rng, &document)) {
            drop(keys.verify(&valid, &rules(), NOW));
        }
        if let Ok(claims) = serde_json::from_slice(&mutate(rng, claims().to_string().as_bytes())) {
            drop(check_claims(&claims, &rules(), NOW));
        }
    }
}
