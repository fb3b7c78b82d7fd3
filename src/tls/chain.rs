//! Bounds the work of verifying a client's certificates.
//!
//! The verifier tries every path through the certificates that a client sends, and parses all of them again at each
//! step. Paths are linked by names alone, so a client needs no trusted key to offer 200,000 of them. Trying those would
//! block the thread of all handshakes for a long time. The paths are therefore counted first.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer};

/// The most paths that may lead from a client's certificate to the others that it sends. An ordinary chain has one path
/// to each of them, and cross-signing adds a few.
const MAX_CERTIFICATE_PATHS: usize = 16;

/// A verifier that rejects chains with too many paths, and leaves all other decisions to the one that it wraps.
#[derive(Debug)]
pub(super) struct BoundedVerifier(pub Arc<dyn ClientCertVerifier>);

/// The encoded names by which a certificate is linked to others.
struct Link {
    subject: Vec<u8>,
    issuer: Vec<u8>,
}

impl Link {
    /// Finds the names in a certificate of version 3, the only one that the verifier accepts. The certificate is not
    /// trusted yet, so the contents of its fields are not parsed.
    fn parse(certificate: &[u8]) -> Option<Self> {
        let [whole] = split_fields(certificate)?;
        let [signed] = split_fields(whole)?;
        let [_version, _serial, _algorithm, issuer, _validity, subject] = split_fields(signed)?;
        Some(Self { subject: subject.to_vec(), issuer: issuer.to_vec() })
    }
}

/// Returns the contents of the first `N` DER values in `bytes`.
fn split_fields<const N: usize>(mut bytes: &[u8]) -> Option<[&[u8]; N]> {
    let mut fields: [&[u8]; N] = [&[]; N];
    for field in &mut fields {
        let (rest, value) = Any::from_der(bytes).ok()?;
        *field = value.data;
        bytes = rest;
    }
    Some(fields)
}

/// Returns whether more than `MAX_CERTIFICATE_PATHS` paths start at `first`. No path contains a certificate twice.
fn has_too_many_paths(first: &Link, links: &[Link]) -> bool {
    let mut count = 0;
    let mut pending: Vec<Vec<usize>> = vec![Vec::new()];
    while let Some(path) = pending.pop() {
        let last = path.last().map_or(first, |index| &links[*index]);
        for (index, link) in links.iter().enumerate() {
            if link.subject == last.issuer && !path.contains(&index) {
                count += 1;
                pending.push(path.iter().copied().chain([index]).collect());
            }
        }
        if count > MAX_CERTIFICATE_PATHS {
            return true;
        }
    }
    false
}

type Verdict = Result<HandshakeSignatureValid, Error>;

impl ClientCertVerifier for BoundedVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let first = Link::parse(end_entity).ok_or(CertificateError::BadEncoding)?;

        // The verifier gets only what has been counted. A repeated certificate would multiply the paths for nothing.
        let mut counted: Vec<CertificateDer<'_>> = Vec::new();
        let mut links = Vec::new();
        for certificate in intermediates {
            if !counted.contains(certificate)
                && let Some(link) = Link::parse(certificate)
            {
                counted.push(certificate.clone());
                links.push(link);
            }
        }
        if has_too_many_paths(&first, &links) {
            return Err(Error::General(format!("the client's chain has more than {MAX_CERTIFICATE_PATHS} paths")));
        }
        self.0.verify_client_cert(end_entity, &counted, now)
    }

    fn verify_tls12_signature(&self, message: &[u8], own: &CertificateDer<'_>, dss: &DigitallySignedStruct) -> Verdict {
        self.0.verify_tls12_signature(message, own, dss)
    }

    fn verify_tls13_signature(&self, message: &[u8], own: &CertificateDer<'_>, dss: &DigitallySignedStruct) -> Verdict {
        self.0.verify_tls13_signature(message, own, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a chain, given as subjects and issuers, for a client whose certificate has the issuer 0.
    fn is_refused(names: impl IntoIterator<Item = (u8, u8)>) -> bool {
        let link = |(subject, issuer): (u8, u8)| Link { subject: vec![subject], issuer: vec![issuer] };
        let links: Vec<Link> = names.into_iter().map(link).collect();
        has_too_many_paths(&link((u8::MAX, 0)), &links)
    }

    #[test]
    fn long_and_cross_signed_chains_are_within_the_limit() {
        assert!(!is_refused((0..16).map(|level| (level, level + 1))));
        assert!(!is_refused([(0, 1), (1, 2), (2, 2), (2, 3), (3, 3)]));
    }

    #[test]
    fn chains_that_multiply_their_paths_are_refused() {
        assert!(is_refused((0..17).map(|level| (level, level + 1))));
        assert!(is_refused([(0, 0); 4]));
        assert!(is_refused((0..4).flat_map(|level| [(level, level + 1); 2])));
    }
}
