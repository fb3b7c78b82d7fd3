//! TLS between a node's admin port and a CLI command that has read the node's `admin.token` file.
//!
//! A loopback address does not prove who is listening: it may be a tunnel, or another user's process. Both sides
//! therefore derive the same certificate from the token. Only the node has its key, so the command can verify the node
//! before it sends the token. A special first byte tells the admin port to use this certificate.

use std::io;
use std::sync::Arc;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::AsyncWriteExt;

use crate::base::World;
use crate::base::network::Connection;
use crate::tls;

/// The name of the file in the data directory that holds the token for the node's admin port.
pub(crate) const TOKEN_FILE: &str = "admin.token";

/// The byte that a CLI command sends before the TLS handshake, to ask for the certificate derived from the admin token.
/// No HTTP, TLS or node-to-node connection starts with this byte.
pub(crate) const FIRST_BYTE: u8 = 0xdf;

const SERVER_NAME: &str = "admin-token.invalid";

/// Returns a TLS server configuration whose certificate is derived from `token`. The handshake thus proves to a client
/// that the server knows the token.
pub(crate) fn server_config(world: &World, token: &str) -> io::Result<Arc<ServerConfig>> {
    let (certificate, key) = derive(token).map_err(io::Error::other)?;
    let config = tls::server_builder(world).with_no_client_auth().with_single_cert(vec![certificate], key.into());
    config.map(Arc::new).map_err(io::Error::other)
}

/// Starts TLS on a new connection to an admin port. Fails unless the server knows `token`.
pub(crate) async fn connect(world: &World, mut connection: Connection, token: &str) -> io::Result<Connection> {
    let mut roots = RootCertStore::empty();
    roots.add(derive(token).map_err(io::Error::other)?.0).map_err(io::Error::other)?;
    let config = tls::client_builder(world).with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    connection.write_u8(FIRST_BYTE).await?;
    tls::connect(connection, Arc::new(config), name).await
}

/// Derives a self-signed Ed25519 certificate and its key from the admin token. The certificate is valid from 1975 to
/// 4096, which is rcgen's default.
fn derive(token: &str) -> Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>), rcgen::Error> {
    let failed = |_| rcgen::Error::RingUnspecified;
    let mut seed = [0; 32];
    let secret = Salt::new(HKDF_SHA256, b"dohle admin token").extract(token.as_bytes());
    secret.expand(&[b"certificate key"], HKDF_SHA256).and_then(|key| key.fill(&mut seed)).map_err(failed)?;
    let key = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
    let key = PrivatePkcs8KeyDer::from(key.to_pkcs8v1().map_err(failed)?.as_ref().to_vec());
    let certificate = CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&KeyPair::try_from(&key)?)?;
    Ok((certificate.der().clone(), key))
}
