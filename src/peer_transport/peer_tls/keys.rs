//! The TLS client and server configurations for connections between nodes that share a secret. Both nodes derive the
//! same key from the secret, and accept no other key.

use std::io;
use std::sync::Arc;

use aws_lc_rs::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::aws_lc_rs::sign;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};

use crate::security::secret::{Fingerprint, PeerSecret};
use crate::tls;

pub(super) struct PeerKey {
    pub fingerprint: Fingerprint,
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

impl PeerKey {
    pub fn derive(secret: &PeerSecret) -> io::Result<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&secret.key_seed()).map_err(io::Error::other)?;
        let encoded = pair.to_pkcs8v1().map_err(io::Error::other)?;
        let key = sign::any_eddsa_type(&encoded.as_ref().into()).map_err(io::Error::other)?;
        let public_key = key.public_key().ok_or_else(|| io::Error::other("the key has no public part"))?.to_vec();
        let key = Arc::new(CertifiedKey::new(vec![public_key.clone().into()], key));
        let algorithms = tls::provider().signature_verification_algorithms;
        let verifier = Arc::new(KeyVerifier { public_key: public_key.into(), algorithms });

        let mut server = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key))));
        // Connections between nodes last long, so resuming sessions would save nothing.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let mut client = ClientConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
        client.resumption = Resumption::disabled();
        Ok(Self { fingerprint: secret.fingerprint(), server: Arc::new(server), client: Arc::new(client) })
    }
}

/// Accepts a handshake only if it is signed with one particular key.
#[derive(Debug)]
struct KeyVerifier {
    public_key: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

type Verdict = Result<HandshakeSignatureValid, Error>;

impl KeyVerifier {
    fn check_key(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        if presented[..] == self.public_key[..] { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(presented).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verdict {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(&self, message: &[u8], _: &CertificateDer<'_>, dss: &DigitallySignedStruct) -> Verdict {
        verify_tls13_signature_with_raw_key(message, &self.public_key, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for KeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(presented).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verdict {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(&self, message: &[u8], _: &CertificateDer<'_>, dss: &DigitallySignedStruct) -> Verdict {
        verify_tls13_signature_with_raw_key(message, &self.public_key, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;
    use crate::base::entropy::Entropy;

    struct Constant(u8);

    impl Entropy for Constant {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    fn handshake(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Result<(), Error> {
        let mut sender = Connection::from(ClientConnection::new(client, "peer".try_into().unwrap())?);
        let mut receiver = Connection::from(ServerConnection::new(server)?);
        while sender.is_handshaking() || receiver.is_handshaking() {
            let mut bytes = Vec::new();
            while sender.wants_write() {
                sender.write_tls(&mut bytes).unwrap();
            }
            receiver.read_tls(&mut bytes.as_slice()).unwrap();
            receiver.process_new_packets()?;
            std::mem::swap(&mut sender, &mut receiver);
        }
        Ok(())
    }

    #[test]
    fn each_side_must_hold_the_private_key() {
        let [ours, theirs] = [1, 2].map(|byte| PeerKey::derive(&PeerSecret::generate(&Constant(byte))).unwrap());
        assert_eq!(handshake(ours.client.clone(), ours.server.clone()), Ok(()));

        // An attacker can learn the public key. It presents either that key or its own, and accepts any other side.
        let key_of = |key: &PeerKey| key.client.client_auth_cert_resolver.resolve(&[], &[]).unwrap();
        let stolen = Arc::new(CertifiedKey::new(key_of(&ours).cert.clone(), key_of(&theirs).key.clone()));
        for key in [stolen, key_of(&theirs)] {
            let mut client = ClientConfig::clone(&ours.client);
            client.client_auth_cert_resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(key.clone()));
            let as_client = handshake(Arc::new(client), ours.server.clone());
            assert!(matches!(as_client, Err(Error::InvalidCertificate(_))), "{as_client:?}");

            let mut server = ServerConfig::clone(&ours.server);
            server.cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(key));
            let as_server = handshake(ours.client.clone(), Arc::new(server));
            assert!(matches!(as_server, Err(Error::InvalidCertificate(_))), "{as_server:?}");
        }
    }
}
