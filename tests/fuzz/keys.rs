//! Fuzzes the parsers of key material: PEM and PKCS#12 stores, the secret file, and certificates with principal mapping
//! rules.
//!
//! The first byte of the input selects a parser, and the rest is a list of fields. Base64, lengths and MACs would stop
//! most mutations early, so the target also wraps a mutated key and certificate in intact stores.

#![no_main]

#[path = "../it/allocations.rs"]
mod allocations;
mod common;

use base64::prelude::{BASE64_STANDARD, Engine};
use dohle::security::certificate::PrincipalMapper;
use dohle::security::secret::ClusterSecret;
use dohle::tls::authority::parse_secret;
use dohle::tls::{StoreFiles, TlsSettings};
use libfuzzer_sys::fuzz_target;
use p12_keystore::{Certificate, EncryptionAlgorithm, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use pkcs8::der::{Encode, Length};
use pkcs8::pkcs5::pbes2::{EncryptionScheme, Parameters};
use pkcs8::pkcs5::scrypt;
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef};
use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

use common::{fields, join_fields};

const PASSWORD: &str = "never-in-an-error";

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let [selector, rest @ ..] = input else { return };
    let [first, second, third] = fields(rest);
    match selector % 5 {
        0 => drop(load(rest)),
        1 => drop(wrap(first, second, third).map(|store| load(&store))),
        2 => check_secret(rest),
        3 => check_secret(secret_file(first, second).as_bytes()),
        _ => check_principal(first, second),
    }
}

/// Loads a file as a key store and as a trust store, and returns whether both succeeded.
fn load(file: &[u8]) -> bool {
    let passwords = ["ssl.key.password", "ssl.truststore.password"].map(|key| (key.to_owned(), PASSWORD.to_owned()));
    let settings = TlsSettings(passwords.into());
    let files = StoreFiles { key_store: Some(file.to_vec()), trust_store: Some(file.to_vec()) };
    let (errors, allocated) =
        allocations::allocated_by(|| [settings.certified_key(&files).err(), settings.roots(&files).err()]);
    assert!(allocated <= 256 * 1024 + 512 * file.len(), "loading {} bytes allocated {allocated} bytes", file.len());
    assert!(!format!("{errors:?}").contains(PASSWORD), "an error contains the password");
    errors == [None, None]
}

/// Returns a PEM store and a PKCS#12 store that contain a key and a certificate. `label` is the key's PEM label.
fn wrap(label: &[u8], key: &[u8], certificate: &[u8]) -> [Vec<u8>; 2] {
    let pem = |label: &str, der| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", encode(der));
    let pem = pem(&String::from_utf8_lossy(label), key) + &pem("CERTIFICATE", certificate);

    let oid = |suffix| ObjectIdentifier::new(&format!("1.2.840.113549.1.{suffix}")).unwrap().to_der().unwrap();
    let typed = |suffix, value: &[u8], attributes: &[u8]| der(0x30, &[&oid(suffix), &der(0xa0, &[value]), attributes]);
    let key_id = der(0x31, &[&der(0x30, &[&oid("9.21"), &der(0x31, &[&der(4, &[b"id"])])])]);
    let key = typed(if label.starts_with(b"ENCRYPTED") { "12.10.1.2" } else { "12.10.1.1" }, key, &key_id);
    let certificate = typed("12.10.1.3", &typed("9.22.1", &der(4, &[certificate]), &[]), &key_id);
    let data = |items: &[&[u8]]| typed("7.1", &der(4, &[&der(0x30, items)]), &[]);
    [pem.into_bytes(), der(0x30, &[&[2, 1, 3], &data(&[&data(&[&key, &certificate])])])]
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [vec![tag], Length::try_from(content.len()).unwrap().to_der().unwrap(), content].concat()
}

fn encode(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn secret_file(key: &[u8], certificate: &[u8]) -> String {
    let [secret, key, certificate] = [&[1; 32], key, certificate].map(encode);
    format!("# A comment.\npeer.secret={secret}\nca.certificate={certificate}\nca.key={key}\nadmin.password=a1\nend\n")
}

fn check_secret(file: &[u8]) {
    drop(parse_secret(file));
    let Ok(secret) = ClusterSecret::parse(file) else { return };
    assert_eq!(secret.client_properties().lines().count(), 6, "the secret file added a line to client.properties");
    assert!(ClusterSecret::parse(secret.encode().as_bytes()) == Ok(secret), "the round trip changed the secret");
}

fn check_principal(rules: &[u8], certificate: &[u8]) {
    let Ok(mapper) = PrincipalMapper::parse(&String::from_utf8_lossy(rules)) else { return };
    let Ok(principal) = mapper.principal(certificate) else { return };
    assert!(!principal.name().is_empty(), "the user name is empty");
    assert!(!principal.to_string().contains(char::is_control), "a certificate can forge log lines");
}

fn seeds() -> Vec<Vec<u8>> {
    let (pair, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(["host".to_owned()]).unwrap());
    params.distinguished_name.push(DnType::CommonName, "alice, jr");
    params.distinguished_name.push(DnType::LocalityName, DnValue::BmpString("Köln".try_into().unwrap()));
    params.distinguished_name.push(DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]), "a@b");
    let (key, certificate) = (pair.serialize_der(), params.self_signed(&pair).unwrap().der().to_vec());
    assert!(parse_secret(secret_file(&key, &certificate).as_bytes()).is_ok(), "the seed secret should be valid");
    let mut seeds = vec![
        join_fields(2, &[secret_file(&key, &certificate).as_bytes()]),
        join_fields(3, &[&key, &certificate]),
        join_fields(4, &[b"DEFAULT", &certificate]),
        join_fields(4, &[br"RULE:CN=a/x/U, RULE:.*L=(.*),CN=(?<user>\w+).*/${user}\/$1/L, DEFAULT", &certificate]),
    ];

    let aes = Parameters::generate_pbkdf2_sha256_aes256cbc(1, &[1; 8], [2; 16]).unwrap();
    let des = Parameters { encryption: EncryptionScheme::DesEde3Cbc { iv: [2; 8] }, ..aes.clone() };
    let scrypt = Parameters::generate_scrypt_aes256cbc(scrypt::Params::new(1, 1, 1).unwrap(), &[1; 8], [2; 16]);
    let encrypt = |with| PrivateKeyInfoRef::try_from(&key[..]).unwrap().encrypt_with_params(with, PASSWORD).unwrap();
    seeds.push(join_fields(1, &[b"ENCRYPTED PRIVATE KEY", encrypt(scrypt.unwrap()).as_bytes(), &certificate]));
    let [aes, des] = [aes, des].map(encrypt);
    let mut stores = Vec::new();
    for (prefix, key) in [("", &key[..]), ("ENCRYPTED ", aes.as_bytes()), ("ENCRYPTED ", des.as_bytes())] {
        let label = format!("{prefix}PRIVATE KEY");
        seeds.push(join_fields(1, &[label.as_bytes(), key, &certificate]));
        stores.extend(wrap(label.as_bytes(), key, &certificate));
    }

    let (mut store, chain) = (KeyStore::new(), [Certificate::from_der(&certificate).unwrap()]);
    let entry = PrivateKeyChain::new("id", PrivateKey::from_der(&key).unwrap(), chain);
    store.add_entry("broker", KeyStoreEntry::PrivateKeyChain(entry));
    for cipher in [EncryptionAlgorithm::PbeWithHmacSha256AndAes256, EncryptionAlgorithm::PbeWithShaAnd3KeyTripleDesCbc]
    {
        let writer = store.writer(PASSWORD).encryption_algorithm(cipher).encryption_iterations(1).mac_iterations(1);
        let file = writer.write().unwrap();
        // The MAC follows the version and the contents, whose length is in bytes 9 and 10.
        let without_mac = der(0x30, &[&file[4..11 + usize::from(u16::from_be_bytes([file[9], file[10]]))]]);
        stores.extend([file, without_mac]);
    }
    assert!(stores.iter().all(|store| load(store)), "the seed stores should be valid");
    seeds.extend(stores.iter().map(|store| join_fields(0, &[store])));
    seeds
}
