//! Tests that the handshake for `admin.token` is no way around the TLS settings of the admin port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

use super::{SECURE, TestNode};
use crate::process::TIMEOUT;
use crate::security::tls::trusting;

/// The byte with which a command requests the certificate that is derived from the token.
const TOKEN_HANDSHAKE: u8 = 0xdf;

/// Accepts any server, as an attacker who does not have the token would.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

#[test]
fn the_handshake_that_needs_no_client_certificate_admits_only_the_token() {
    let node = TestNode::start(&[SECURE]);
    let password = node.create_user("alice");
    node.as_operator("acl grant alice --operation describe --cluster");
    let mut config = ClientConfig::clone(&trusting(&node.read("data/ca.pem")));
    config.dangerous().set_certificate_verifier(Arc::new(AnyServer));
    let config = Arc::new(config);

    let get_metrics = |authorization: &str| {
        let mut socket = TcpStream::connect(&node.admin).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.write_all(&[TOKEN_HANDSHAKE]).unwrap();
        let session = ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap()).unwrap();
        let mut stream = StreamOwned::new(session, socket);
        write!(stream, "GET /metrics HTTP/1.1\r\nAuthorization: {authorization}\r\n\r\n").unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        String::from_utf8_lossy(&status).into_owned()
    };
    assert_eq!(get_metrics(&format!("Bearer {}", node.read("data/admin.token"))), "HTTP/1.1 200");
    assert_eq!(get_metrics(&password), "HTTP/1.1 401");
    assert_eq!(node.get("/metrics", &password).0, 200);
}
