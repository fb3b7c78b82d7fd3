//! A certificate authority for tests.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};

/// A self-signed CA that issues certificates for `localhost` and `127.0.0.1`, usable by both servers and clients.
pub struct TestCa(CertifiedIssuer<'static, KeyPair>);

/// A private key and its certificate.
pub struct TestCertificate {
    pub key_pem: String,
    pub certificate_pem: String,
    pub certificate_der: Vec<u8>,
}

impl TestCa {
    pub fn new(name: &str) -> Self {
        let mut params = params(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn pem(&self) -> String {
        pem("CERTIFICATE", self.0.der())
    }

    /// Writes the CA's certificate as a PEM trust store, and returns the path.
    pub fn write(&self, path: &Path) -> String {
        std::fs::write(path, self.pem()).unwrap();
        path.display().to_string()
    }

    /// Issues a certificate with the subject `CN=<common_name>`.
    pub fn issue(&self, common_name: &str) -> TestCertificate {
        self.issue_with(common_name, |_| {})
    }

    /// Issues a certificate whose parameters, such as its dates, are changed by `adjust`.
    pub fn issue_with(&self, common_name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> TestCertificate {
        let (mut params, key) = (params(common_name), KeyPair::generate().unwrap());
        adjust(&mut params);
        let certificate_der = params.signed_by(&key, &self.0).unwrap().der().to_vec();
        let (key_pem, certificate_pem) =
            (pem("PRIVATE KEY", &key.serialize_der()), pem("CERTIFICATE", &certificate_der));
        TestCertificate { key_pem, certificate_pem, certificate_der }
    }
}

impl TestCertificate {
    /// Writes the key and the certificate as a PEM key store, and returns the path.
    pub fn write(&self, path: &Path) -> String {
        std::fs::write(path, format!("{}{}", self.key_pem, self.certificate_pem)).unwrap();
        path.display().to_string()
    }
}

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}
