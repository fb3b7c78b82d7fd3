//! Reads key stores and trust stores in the PEM and PKCS#12 formats, as Kafka's `ssl.*` settings describe them.
//!
//! A file's format is detected from its contents, because many configurations rely on Java to do the same.

use std::collections::BTreeMap;
use std::panic::{UnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use p12_keystore::{KeyStore, Pkcs12Archive, Pkcs12ImportPolicy};
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::pkcs5::pbes2::SCRYPT_OID;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::provider::{Algorithms, TlsError, provider};
use crate::base::disk::{Disk, OpenMode};

/// Maximum size of a key store or trust store. A bundle of all public CAs has about 250 KiB.
const MAX_KEY_STORE_BYTES: usize = 4 << 20;

/// Maximum PBKDF2 iterations of an encrypted private key, which take about a second. OpenSSL uses 2,048.
pub(super) const MAX_KEY_DERIVATION_ITERATIONS: u32 = 2_000_000;

const KEY_STORE: &str = "ssl.keystore.location";
const TRUST_STORE: &str = "ssl.truststore.location";
const INLINE_KEY: &str = "ssl.keystore.key";
const INLINE_CHAIN: &str = "ssl.keystore.certificate.chain";
const INLINE_TRUST: &str = "ssl.truststore.certificates";

/// The first bytes of JKS and JCEKS files.
const JAVA_MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];

/// The `ssl.*` settings of a listener or a client. It does not implement `Debug`, because it holds passwords.
pub struct TlsSettings(pub BTreeMap<String, String>);

/// The contents of the key store file and the trust store file, if they are configured.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreFiles {
    pub key_store: Option<Vec<u8>>,
    pub trust_store: Option<Vec<u8>>,
}

impl TlsSettings {
    /// Returns a setting's value, unless it is missing or empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn algorithms(&self) -> Result<Algorithms, TlsError> {
        let list = |key| -> Vec<&str> { self.get(key).iter().flat_map(|it| it.split(',')).map(str::trim).collect() };
        Algorithms::parse(&list("ssl.enabled.protocols"), &list("ssl.cipher.suites"))
    }

    pub fn read_files(&self, disk: &dyn Disk) -> Result<StoreFiles, TlsError> {
        let read = |key| self.get(key).map(|path| read_store(disk, key, path)).transpose();
        Ok(StoreFiles { key_store: read(KEY_STORE)?, trust_store: read(TRUST_STORE)? })
    }

    /// Returns the private key and its certificate chain, or `None` if no key store is configured.
    pub fn certified_key(&self, files: &StoreFiles) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let Some((key, pair)) = self.key_pair(files)? else { return Ok(None) };
        certify(pair).map(Some).map_err(|error| self.locate(key, error))
    }

    /// Returns the contents of the key store, and the name of the setting that has them.
    fn key_pair(&self, files: &StoreFiles) -> Result<Option<(&'static str, KeyPair)>, TlsError> {
        let key_password = self.get("ssl.key.password");
        let (key, parts) = match (&files.key_store, self.get(INLINE_KEY), self.get(INLINE_CHAIN)) {
            (None, None, None) => return Ok(None),
            (None, Some(key), Some(chain)) => (INLINE_KEY, pem_key_pair(key, chain, key_password)),
            (Some(file), None, None) => match as_pem(file) {
                Some(text) => (KEY_STORE, pem_key_pair(&text, &text, key_password)),
                None => (KEY_STORE, pkcs12_key_pair(file, self.get("ssl.keystore.password").or(key_password))),
            },
            _ => {
                let hint = format!("set either {KEY_STORE}, or both {INLINE_KEY} and {INLINE_CHAIN}");
                return Err(TlsError::new("the key store settings are incomplete or conflict", hint));
            }
        };
        parts.map(|pair| Some((key, pair))).map_err(|error| self.locate(key, error))
    }

    /// Returns the trusted certificates, or `None` if no trust store is configured.
    pub fn roots(&self, files: &StoreFiles) -> Result<Option<Arc<RootCertStore>>, TlsError> {
        let Some((key, certificates)) = self.trusted_certificates(files)? else { return Ok(None) };
        trust(certificates).map(Some).map_err(|error| self.locate(key, error))
    }

    /// Returns the contents of the trust store, and the name of the setting that has them.
    fn trusted_certificates(&self, files: &StoreFiles) -> Result<Option<(&'static str, Certificates)>, TlsError> {
        let (key, certificates) = match (&files.trust_store, self.get(INLINE_TRUST)) {
            (None, None) => return Ok(None),
            (None, Some(text)) => (INLINE_TRUST, pem_certificates(text)),
            (Some(file), None) => match as_pem(file) {
                Some(text) => (TRUST_STORE, pem_certificates(&text)),
                None => (TRUST_STORE, pkcs12_certificates(file, self.get("ssl.truststore.password"))),
            },
            (Some(_), Some(_)) => {
                return Err(TlsError::new(format!("{TRUST_STORE} and {INLINE_TRUST} are both set"), "remove one"));
            }
        };
        certificates.map(|certificates| Some((key, certificates))).map_err(|error| self.locate(key, error))
    }

    /// Returns settings that contain both stores as PEM text, for a client on another machine. They need neither files
    /// nor passwords, so the private key is not encrypted.
    pub fn inline_stores(&self, files: &StoreFiles) -> Result<BTreeMap<String, String>, TlsError> {
        // An empty trust store would otherwise become an empty setting, which means the operating system's CAs.
        self.roots(files)?;

        let mut inline = BTreeMap::new();
        if let Some((_, certificates)) = self.trusted_certificates(files)? {
            inline.insert(INLINE_TRUST.to_owned(), encode_certificates(&certificates));
        }
        if let Some((_, (key, chain))) = self.key_pair(files)? {
            let label = match &key {
                PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
                PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
                _ => "PRIVATE KEY",
            };
            inline.insert(INLINE_KEY.to_owned(), encode_pem(label, key.secret_der()));
            inline.insert(INLINE_CHAIN.to_owned(), encode_certificates(&chain));
        }
        Ok(inline)
    }

    /// Prefixes `error` with the name of the setting `key`. If the setting is a store's location, adds the path too.
    fn locate(&self, key: &str, error: TlsError) -> TlsError {
        let path = self.get(key).filter(|_| [KEY_STORE, TRUST_STORE].contains(&key));
        let path = path.map(|path| format!(" ({path})")).unwrap_or_default();
        TlsError::new(format!("failed to load {key}{path}: {}", error.problem), error.hint)
    }
}

fn read_store(disk: &dyn Disk, key: &str, path: &str) -> Result<Vec<u8>, TlsError> {
    let read = disk.open(Path::new(path), OpenMode::Read).and_then(|file| {
        let length = usize::try_from(file.len()?).ok().filter(|length| *length <= MAX_KEY_STORE_BYTES);
        let mut bytes = vec![0; length.ok_or(std::io::ErrorKind::FileTooLarge)?];
        let read = file.read_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(bytes)
    });
    let failed = |cause| TlsError::new(format!("failed to read {key} ({path}): {cause}"), "check the path and mode");
    let bytes = read.map_err(failed)?;
    if JAVA_MAGICS.iter().any(|magic| bytes.starts_with(magic)) {
        let converted = Path::new(path).with_extension("p12");
        let hint = format!(
            "convert it with `keytool -importkeystore -srckeystore {path} -destkeystore {converted} -deststoretype \
             PKCS12`, and set {key}={converted}",
            converted = converted.display()
        );
        return Err(TlsError::new(format!("{key} ({path}) is a JKS store, which is not supported"), hint));
    }
    Ok(bytes)
}

type Certificates = Vec<CertificateDer<'static>>;
type KeyPair = (PrivateKeyDer<'static>, Certificates);

/// Checks that a private key belongs to the first certificate of its chain. rustls has such a check, but it rejects
/// X.509 version 1 certificates.
fn certify((key, chain): KeyPair) -> Result<Arc<CertifiedKey>, TlsError> {
    let key = provider().key_provider.load_private_key(key).map_err(|_| {
        TlsError::new("the private key is invalid or unsupported", "use RSA with 2048 bits or more, ECDSA or Ed25519")
    })?;
    let parsed: Result<Vec<_>, _> = chain.iter().map(|der| x509_parser::parse_x509_certificate(der)).collect();
    let parsed = parsed.map_err(|_| malformed("a certificate is malformed"))?;
    let matches =
        parsed.first().zip(key.public_key()).is_some_and(|((_, leaf), public)| leaf.public_key().raw == &*public);
    if !matches {
        let hint = "provide the key's certificate first, followed by any intermediate certificates";
        return Err(TlsError::new("the private key does not belong to the first certificate", hint));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

fn trust(certificates: Vec<CertificateDer<'static>>) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(TlsError::new("it contains no valid certificate", "add the certificate of a CA"));
    }
    Ok(Arc::new(roots))
}

fn malformed(problem: &str) -> TlsError {
    TlsError::new(problem, "check that the store is complete, and in the PEM or PKCS#12 format")
}

const PEM_BEGIN: &str = "-----BEGIN ";

fn encode_pem(label: &str, der: &[u8]) -> String {
    format!("{PEM_BEGIN}{label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|certificate| encode_pem("CERTIFICATE", certificate)).collect()
}

fn as_pem(file: &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(file).into_owned()).filter(|text| text.contains(PEM_BEGIN))
}

/// Returns the label and contents of each PEM section. The parser of rustls cannot be used: it skips encrypted keys,
/// and needs line breaks, which a value in a properties file loses.
fn pem_sections(text: &str) -> Result<Vec<(&str, Vec<u8>)>, TlsError> {
    if text.contains("Proc-Type:") {
        let hint = "convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD.pem -out NEW.pem`";
        return Err(TlsError::new("the private key uses OpenSSL's legacy encryption", hint));
    }
    let sections = text.split(PEM_BEGIN).skip(1).map(|section| {
        let (label, rest) = section.split_once("-----")?;
        let (body, _) = rest.split_once(&format!("-----END {label}-----"))?;
        Some((label, BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?))
    });
    sections.collect::<Option<_>>().ok_or_else(|| malformed("a PEM section is incomplete or malformed"))
}

fn pem_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let sections = pem_sections(text)?.into_iter();
    Ok(sections.filter(|(label, _)| *label == "CERTIFICATE").map(|(_, der)| der.into()).collect())
}

fn pem_key_pair(key: &str, chain: &str, password: Option<&str>) -> Result<KeyPair, TlsError> {
    let key = match pem_sections(key)?.into_iter().find(|(label, _)| label.ends_with("PRIVATE KEY")) {
        Some(("ENCRYPTED PRIVATE KEY", der)) => PrivateKeyDer::Pkcs8(decrypt_key(&der, password)?.into()),
        Some(("RSA PRIVATE KEY", der)) => PrivateKeyDer::Pkcs1(der.into()),
        Some(("EC PRIVATE KEY", der)) => PrivateKeyDer::Sec1(der.into()),
        Some((_, der)) => PrivateKeyDer::Pkcs8(der.into()),
        None => {
            return Err(TlsError::new("it contains no private key", "put the key and its certificates in one file"));
        }
    };
    Ok((key, pem_certificates(chain)?))
}

fn decrypt_key(der: &[u8], password: Option<&str>) -> Result<Vec<u8>, TlsError> {
    let password = password.ok_or_else(|| TlsError::new("the private key is encrypted", "set ssl.key.password"))?;
    // The file chooses the cost of deriving the key, so a damaged one could otherwise occupy a thread for hours.
    let is_affordable = |info: &EncryptedPrivateKeyInfoRef<'_>| {
        let derivation = info.encryption_algorithm.pbes2().and_then(|scheme| scheme.kdf.pbkdf2());
        derivation.is_some_and(|derivation| derivation.iteration_count <= MAX_KEY_DERIVATION_ITERATIONS)
    };
    let info = EncryptedPrivateKeyInfoRef::try_from(der).ok().filter(is_affordable).ok_or_else(|| {
        let hint = "convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD.pem -out NEW.pem`";
        TlsError::new("the private key uses an unsupported encryption, or too many PBKDF2 iterations", hint)
    })?;
    let key = info.decrypt(password);
    let key = key.map_err(|_| TlsError::new("failed to decrypt the private key", "check ssl.key.password"))?;
    Ok(key.as_bytes().to_vec())
}

fn pkcs12_key_pair(file: &[u8], password: Option<&str>) -> Result<KeyPair, TlsError> {
    let decode = || KeyStore::from_pkcs12(file, password.unwrap_or_default(), Pkcs12ImportPolicy::Strict).ok();
    let store = decode_pkcs12(file, "ssl.keystore.password, which must also be the key's password", decode)?;
    let missing = || TlsError::new("it contains no private key with a certificate", "check that it is the key store");
    let (_, entry) = store.private_key_chain().ok_or_else(missing)?;
    let chain = entry.certs().iter().map(|certificate| certificate.as_der().to_vec().into()).collect();
    Ok((PrivateKeyDer::Pkcs8(entry.key().as_der().to_vec().into()), chain))
}

/// Returns the certificates in a PKCS#12 file that Java would trust: those marked as trusted, and those that belong to
/// the file's private keys.
fn pkcs12_certificates(file: &[u8], password: Option<&str>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let decode = || Pkcs12Archive::from_pkcs12(file, password.unwrap_or_default()).ok();
    let bags = decode_pkcs12(file, "ssl.truststore.password", decode)?.certs;
    // OpenSSL does not mark certificates, so a store that contains nothing else is trusted as a whole.
    let has_marks = bags.iter().any(|bag| bag.trusted || bag.local_key_id.is_some());
    let trusted = bags.iter().filter(|bag| !has_marks || bag.trusted || bag.local_key_id.is_some());
    Ok(trusted.map(|bag| bag.cert.as_der().to_vec().into()).collect())
}

/// Runs `decode` on a PKCS#12 file, unless the file uses scrypt, which neither OpenSSL nor Java writes there. The
/// parameters of scrypt can make the decoder allocate 1 GiB, or panic.
fn decode_pkcs12<T>(
    file: &[u8],
    password_key: &str,
    decode: impl FnOnce() -> Option<T> + UnwindSafe,
) -> Result<T, TlsError> {
    let scrypt = SCRYPT_OID.as_bytes();
    if file.windows(scrypt.len()).any(|bytes| bytes == scrypt) {
        return Err(TlsError::new("it uses scrypt, which is not supported", "export it again with `openssl pkcs12`"));
    }
    // The search cannot see into the encrypted parts of the file. A panic during a reload would stop the node.
    catch_unwind(decode).ok().flatten().ok_or_else(|| {
        TlsError::new("it is not a PEM or PKCS#12 store, or the password is wrong", format!("check {password_key}"))
    })
}
