//! The cluster's own certificate authority (CA).
//!
//! The CA's key is in the secret file. Every node can therefore issue and renew its own certificate, and clients need
//! to trust only one certificate for the whole cluster.

use std::io;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::base::World;
use crate::security::secret::{ClusterSecret, PeerSecret, generate_password};
use crate::tls;

/// The lifetime of the generated certificate authority. It is long, because every client must be told of a new one.
const CA_LIFETIME: Duration = Duration::from_hours(20 * 365 * 24);

/// The lifetime of the certificate that a node issues to itself.
const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(90 * 24);

/// How long before its creation a generated certificate becomes valid, for clients whose clocks are slow.
const CERTIFICATE_BACKDATING: Duration = Duration::from_hours(24);

/// The subject of every cluster's CA. Certificates name their issuer, so changing this would invalidate existing files.
const CA_NAME: &str = "Dohle cluster CA";

/// Generates the contents of a new cluster secret file, including the key and certificate of a new CA.
pub(crate) fn generate_secret(world: &World) -> io::Result<ClusterSecret> {
    // Java clients and older OpenSSL versions all support P-256, but not Ed25519.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let certificate = ca_params(world).self_signed(&key).map_err(io::Error::other)?;
    Ok(ClusterSecret {
        peer_secrets: vec![PeerSecret::generate(&*world.entropy)],
        ca_certificate: certificate.der().to_vec(),
        ca_key: key.serialize_der(),
        admin_password: generate_password(&*world.entropy),
    })
}

/// Parses a secret file, and checks that its CA key belongs to its CA certificate.
pub fn parse_secret(bytes: &[u8]) -> io::Result<ClusterSecret> {
    let secret = ClusterSecret::parse(bytes).map_err(io::Error::other)?;
    certified_key(secret.ca_certificate.clone(), secret.ca_key.clone())
        .map_err(|_| io::Error::other("its ca.key does not belong to its ca.certificate"))?;
    Ok(secret)
}

/// Issues a server certificate with a new key. `hosts` are DNS names or IP addresses.
pub(crate) fn issue_certificate(world: &World, secret: &ClusterSecret, hosts: &[String]) -> io::Result<CertifiedKey> {
    let issue = || {
        let issuer = Issuer::new(ca_params(world), KeyPair::try_from(secret.ca_key.as_slice())?);
        let mut params = params(world, "Dohle node", CERTIFICATE_LIFETIME);
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok::<_, rcgen::Error>((params.signed_by(&key, &issuer)?.der().to_vec(), key.serialize_der()))
    };
    let (certificate, key) = issue().map_err(io::Error::other)?;
    certified_key(certificate, key).map_err(io::Error::other)
}

fn certified_key(certificate: Vec<u8>, key: Vec<u8>) -> Result<CertifiedKey, rustls::Error> {
    CertifiedKey::from_der(vec![certificate.into()], PrivateKeyDer::Pkcs8(key.into()), &tls::provider())
}

fn ca_params(world: &World) -> CertificateParams {
    let mut params = params(world, CA_NAME, CA_LIFETIME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(world: &World, name: &str, lifetime: Duration) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(world.clock.now().0.unsigned_abs() / 1000);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - CERTIFICATE_BACKDATING, now + lifetime);
    params
}
