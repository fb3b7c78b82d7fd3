//! Builds a TLS client configuration from the settings of a Java client.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::provider::{TlsError, provider};
use super::stores::TlsSettings;
use crate::base::World;
use crate::base::disk::OpenMode;

/// The files in which Linux distributions keep the certificates of public CAs.
const SYSTEM_TRUST_STORES: &[&str] =
    &["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Builds a configuration from the `ssl.*` keys of a `client.properties` file. Without a trust store, the client trusts
/// the operating system's CAs. This function reads files, so it may block.
pub fn client_config(world: &World, properties: &BTreeMap<String, String>) -> Result<Arc<ClientConfig>, TlsError> {
    let mut settings = TlsSettings(properties.clone());
    if settings.get("ssl.truststore.location").or(settings.get("ssl.truststore.certificates")).is_none() {
        let system = SYSTEM_TRUST_STORES.iter().find(|path| world.disk.open(Path::new(path), OpenMode::Read).is_ok());
        settings.0.extend(system.map(|path| ("ssl.truststore.location".to_owned(), (*path).to_owned())));
    }
    let files = settings.read_files(&*world.disk)?;
    let no_roots = || TlsError::new("no CA certificates were found", "set ssl.truststore.location");
    let roots = settings.roots(&files)?.ok_or_else(no_roots)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider()).build().map_err(|_| no_roots())?;
    let builder = settings.algorithms()?.client_builder(world);
    let builder = match properties.get("ssl.endpoint.identification.algorithm") {
        Some(name) if name.is_empty() => {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyHostName(verifier)))
        }
        _ => builder.with_webpki_verifier(verifier),
    };
    Ok(Arc::new(match settings.certified_key(&files)? {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    }))
}

/// A verifier that requires a trusted certificate, but accepts it for any host name.
#[derive(Debug)]
struct AnyHostName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyHostName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.0.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            // rustls checks the name last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
