//! Tests of key stores and trust stores. The tests in `tests/it/security/tls.rs` cover streams and reloading.

use base64::prelude::{BASE64_STANDARD, Engine};
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use pkcs8::ObjectIdentifier;
use pkcs8::der::{Encode, Length};
use pkcs8::pkcs5::pbes2::{EncryptionScheme, Kdf, Parameters, ScryptParams};

use super::provider::Algorithms;
use super::stores::{MAX_KEY_DERIVATION_ITERATIONS, StoreFiles, TlsSettings};
use crate::base::error::HintedError;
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

fn pbkdf2(iterations: u32) -> Parameters {
    Parameters::generate_pbkdf2_sha256_aes256cbc(iterations, &[1; 16], [2; 16]).unwrap()
}

fn encrypt(key: &[u8], iterations: u32) -> Vec<u8> {
    let key = pkcs8::PrivateKeyInfoRef::try_from(key).unwrap();
    key.encrypt_with_params(pbkdf2(iterations), PASSWORD).unwrap().as_bytes().to_vec()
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
    let key = roots.and(key).map_err(|error| HintedError::from(error).to_string())?;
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

/// In OpenSSL 3.0, `openssl req` encrypts keys with 3DES.
#[test]
fn a_pem_key_that_is_encrypted_with_3des_loads() {
    let (key, certificate) = key_pair();
    let parameters = Parameters { encryption: EncryptionScheme::DesEde3Cbc { iv: [2; 8] }, ..pbkdf2(2) };
    let key = pkcs8::PrivateKeyInfoRef::try_from(&key[..]).unwrap().encrypt_with_params(parameters, PASSWORD).unwrap();
    let store = pem("ENCRYPTED PRIVATE KEY", key.as_bytes()) + &pem("CERTIFICATE", &certificate);
    assert_eq!(load(store.as_bytes(), PASSWORD), Ok(certificate));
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
fn every_format_can_be_inlined_without_its_file_and_password() {
    let (key, certificate) = key_pair();
    let with_passwords = settings(&["ssl.key.password", "ssl.truststore.password"].map(|key| (key, PASSWORD)));
    let no_files = StoreFiles { key_store: None, trust_store: None };
    for store in stores(&key, &certificate) {
        let files = StoreFiles { key_store: Some(store.clone()), trust_store: Some(store) };
        let inline = TlsSettings(with_passwords.inline_stores(&files).unwrap());
        assert!(inline.0.values().all(|value| !value.contains(PASSWORD)));
        assert_eq!(inline.certified_key(&no_files).unwrap().unwrap().cert[0].to_vec(), certificate);
        assert_eq!(inline.roots(&no_files).unwrap().unwrap().len(), 1);
    }
    let only_key = StoreFiles { key_store: None, trust_store: Some(pem("PRIVATE KEY", &key).into_bytes()) };
    assert!(with_passwords.inline_stores(&only_key).is_err());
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

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [vec![tag], Length::try_from(content.len()).unwrap().to_der().unwrap(), content].concat()
}

/// Returns a PKCS#12 file without a MAC, whose only key claims to be encrypted with scrypt. If `is_hidden`, the key
/// and its parameters are encrypted once more.
fn pkcs12_with_scrypt(cost_parameter: u64, is_hidden: bool) -> Vec<u8> {
    let oid = |suffix| ObjectIdentifier::new(&format!("1.2.840.113549.1.{suffix}")).unwrap().to_der().unwrap();
    let typed = |suffix, value: &[u8]| der(0x30, &[&oid(suffix), &der(0xa0, &[value])]);
    let algorithm = |parameters: Parameters| der(0x30, &[&oid("5.13"), &parameters.to_der().unwrap()]);
    let salt = [1; 8][..].try_into().unwrap();
    let kdf = Kdf::Scrypt(ScryptParams { salt, cost_parameter, block_size: 8, parallelization: 1, key_length: None });
    let key = der(0x30, &[&algorithm(Parameters { kdf, ..pbkdf2(2) }), &der(4, &[&[0; 16]])]);
    let bags = der(0x30, &[&typed("12.10.1.2", &key)]);
    let safe = if is_hidden {
        let ciphertext = der(0x80, &[&pbkdf2(2).encrypt(PASSWORD, &bags).unwrap()]);
        typed("7.6", &der(0x30, &[&[2, 1, 0], &der(0x30, &[&oid("7.1"), &algorithm(pbkdf2(2)), &ciphertext])]))
    } else {
        typed("7.1", &der(4, &[&bags]))
    };
    der(0x30, &[&[2, 1, 3], &typed("7.1", &der(4, &[&der(0x30, &[&safe])]))])
}

#[test]
fn stores_cannot_choose_an_expensive_or_invalid_key_derivation() {
    // A cost of 2^20 needs 1 GiB of memory, and a cost of 0 makes the decoder panic.
    for cost in [1 << 20, 0] {
        let error = load(&pkcs12_with_scrypt(cost, false), PASSWORD).unwrap_err();
        assert!(error.contains("uses scrypt"), "{error}");
    }
    assert!(load(&pkcs12_with_scrypt(0, true), PASSWORD).unwrap_err().contains("not a PEM or PKCS#12 store"));

    let mut parameters = pbkdf2(2);
    let Kdf::Pbkdf2(derivation) = &mut parameters.kdf else { unreachable!() };
    derivation.iteration_count = MAX_KEY_DERIVATION_ITERATIONS + 1;
    let algorithm = pkcs8::pkcs5::EncryptionScheme::from(parameters).to_der().unwrap();
    let key = pem("ENCRYPTED PRIVATE KEY", &der(0x30, &[&algorithm, &der(4, &[&[0; 16]])]));
    let error = load((key + &pem("CERTIFICATE", &key_pair().1)).as_bytes(), PASSWORD).unwrap_err();
    assert!(error.contains("too many PBKDF2 iterations"), "{error}");
}

#[test]
fn cipher_suites_use_java_names_and_must_fit_a_version() {
    let error = |protocols: &[&str], suites: &[&str]| Algorithms::parse(protocols, suites).err().map(|it| it.problem);
    assert_eq!(error(&[], &["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]), None);
    assert!(error(&[], &["TLS_RSA_WITH_AES_128_CBC_SHA"]).unwrap().contains("unsupported suite"));
    assert!(error(&["TLSv1.2"], &["TLS_AES_128_GCM_SHA256"]).unwrap().contains("no suite"));
}
