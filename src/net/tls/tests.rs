//! Tests of key stores and trust stores. The tests in `tests/it/security/tls.rs` cover streams and reloading.

use base64::prelude::{BASE64_STANDARD, Engine};
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use pkcs8::pkcs5::pbes2::Parameters;

use super::provider::Algorithms;
use super::stores::{StoreFiles, TlsSettings};
use crate::base::rng::Rng;

const PASSWORD: &str = "hunter2";

/// Returns a private key and its certificate.
fn key_pair() -> (Vec<u8>, Vec<u8>) {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    (generated.signing_key.serialize_der(), generated.cert.der().to_vec())
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

fn encrypt(key: &[u8], iterations: u32) -> Vec<u8> {
    let parameters = Parameters::generate_pbkdf2_sha256_aes256cbc(iterations, &[1; 16], [2; 16]).unwrap();
    let key = pkcs8::PrivateKeyInfoRef::try_from(key).unwrap();
    key.encrypt_with_params(parameters, PASSWORD).unwrap().as_bytes().to_vec()
}

fn pkcs12(key: &[u8], certificate: &[u8]) -> Vec<u8> {
    let chain = [Certificate::from_der(certificate).unwrap()];
    let entry = PrivateKeyChain::new("id", PrivateKey::from_der(key).unwrap(), chain);
    let mut store = KeyStore::new();
    store.add_entry("broker", KeyStoreEntry::PrivateKeyChain(entry));
    store.writer(PASSWORD).encryption_iterations(2).mac_iterations(2).write().unwrap()
}

fn settings(pairs: &[(&str, &str)]) -> TlsSettings {
    TlsSettings(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
}

/// Loads `file` as a key store and as a trust store. Returns the first certificate of the key store's chain.
fn load(file: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let settings = settings(&["ssl.key.password", "ssl.truststore.password"].map(|key| (key, password)));
    let files = StoreFiles { key_store: Some(file.to_vec()), trust_store: Some(file.to_vec()) };
    let (key, roots) = (settings.certified_key(&files), settings.roots(&files));
    let key = roots.and(key).map_err(|error| error.to_string())?;
    Ok(key.unwrap().cert[0].to_vec())
}

/// Returns the same key and certificate as plain PEM, as PEM with an encrypted key, and as PKCS#12.
fn stores(key: &[u8], certificate: &[u8]) -> [Vec<u8>; 3] {
    let with_key = |label, key: &[u8]| (pem(label, key) + &pem("CERTIFICATE", certificate)).into_bytes();
    [with_key("PRIVATE KEY", key), with_key("ENCRYPTED PRIVATE KEY", &encrypt(key, 2)), pkcs12(key, certificate)]
}

#[test]
fn every_format_loads_and_needs_the_right_password() {
    let (key, certificate) = key_pair();
    let stores = stores(&key, &certificate);
    stores.iter().for_each(|store| assert_eq!(load(store, PASSWORD), Ok(certificate.clone())));
    for store in &stores[1..] {
        let error = load(store, "hunter3").unwrap_err();
        assert!(error.contains("password") && !error.contains("hunter"), "{error}");
    }
}

#[test]
fn inline_pem_needs_no_line_breaks_and_is_never_quoted_in_errors() {
    let (key, certificate) = key_pair();
    let [key, chain] = [pem("PRIVATE KEY", &key), pem("CERTIFICATE", &certificate)].map(|it| it.replace('\n', " "));
    let other_chain = pem("CERTIFICATE", &key_pair().1);
    let files = StoreFiles { key_store: None, trust_store: None };
    let load = |chain| {
        settings(&[("ssl.keystore.key", &key), ("ssl.keystore.certificate.chain", chain)]).certified_key(&files)
    };
    assert_eq!(load(&chain).unwrap().unwrap().cert[0].to_vec(), certificate);
    let mismatch = "failed to load ssl.keystore.key: the private key does not belong to the first certificate";
    assert_eq!(load(&other_chain).unwrap_err().problem, mismatch);
    assert!(load("").unwrap_err().problem.contains("incomplete"));
}

#[test]
fn truncated_stores_are_rejected() {
    let (key, certificate) = key_pair();
    for store in stores(&key, &certificate) {
        // A PEM file is complete without its last byte, a line break.
        (0..store.len() - 1).for_each(|length| assert!(load(&store[..length], PASSWORD).is_err(), "{length}"));
    }
}

#[test]
fn mutated_stores_never_panic() {
    let (key, certificate) = key_pair();
    let (encrypted, whole) = (encrypt(&key, 2), stores(&key, &certificate));
    let mut rng = Rng::new(1);
    let mut mutate = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        for _ in 0..=rng.below(3) {
            let index = rng.below(bytes.len());
            match rng.below(4) {
                0 => drop(bytes.remove(index)),
                1 => bytes.insert(index, rng.below(256) as u8),
                _ => bytes[index] = rng.below(256) as u8,
            }
        }
        bytes
    };
    let mut rejected = 0;
    for _ in 0..500 {
        let inner = [
            pem("PRIVATE KEY", &mutate(&key)) + &pem("CERTIFICATE", &certificate),
            pem("PRIVATE KEY", &key) + &pem("CERTIFICATE", &mutate(&certificate)),
            pem("ENCRYPTED PRIVATE KEY", &mutate(&encrypted)) + &pem("CERTIFICATE", &certificate),
        ];
        let stores = whole.iter().map(|store| mutate(store)).chain(inner.map(String::into_bytes));
        rejected += stores.filter(|store| load(store, PASSWORD).is_err()).count();
    }
    assert!(rejected > 2000, "only {rejected} of 3000 damaged stores were rejected");
}

#[test]
fn cipher_suites_use_java_names_and_must_fit_a_version() {
    let error = |protocols: &[&str], suites: &[&str]| Algorithms::parse(protocols, suites).err().map(|it| it.problem);
    assert_eq!(error(&[], &["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]), None);
    assert!(error(&[], &["TLS_RSA_WITH_AES_128_CBC_SHA"]).unwrap().contains("unsupported suite"));
    assert!(error(&["TLSv1.2"], &["TLS_AES_128_GCM_SHA256"]).unwrap().contains("no suite"));
}
