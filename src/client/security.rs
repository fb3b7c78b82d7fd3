//! TLS and SASL for broker connections, configured by the keys of a Java `client.properties` file.
//!
//! The login finishes before a connection carries other requests. The client does not re-authenticate (KIP-368).
//! Instead, it replaces a connection shortly before its login expires.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::ClientError;
use crate::base::World;
use crate::base::entropy::Entropy;
use crate::base::error::HintedError;
use crate::base::network::{Connection, Network};
use crate::kafka_wire::frame::next_frame;
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use crate::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use crate::kafka_wire::{Frame, Message, Request, RequestHeader, Text, Writer};
use crate::metadata::users::ScramMechanism;
use crate::security::jaas;
use crate::security::scram::ScramClient;
use crate::tls;

/// The size of a SASL response that the client accepts. SCRAM messages have a few hundred bytes.
const MAX_CLIENT_LOGIN_RESPONSE_BYTES: usize = 64 * 1024;

/// The version of SaslHandshake and SaslAuthenticate to send. Every broker since Kafka 2.2 supports it.
const SASL_API_VERSION: i16 = 1;

/// How a client secures its connections. The default is plaintext without a login.
#[derive(Clone, Default)]
pub struct ClientSecurity {
    tls: Option<Arc<ClientConfig>>,
    login: Option<Arc<Login>>,
}

/// A user name and password. It does not implement `Debug`, so that the password cannot be printed.
struct Login {
    mechanism: Text,
    /// `None` for the PLAIN mechanism.
    scram: Option<ScramMechanism>,
    user: String,
    password: String,
    entropy: Arc<dyn Entropy>,
}

/// A connection that is ready for requests.
pub(crate) struct SecuredStream {
    pub stream: Connection,
    /// When to stop sending requests, because the login is about to expire.
    pub replace_at: Option<Instant>,
}

impl ClientSecurity {
    /// Reads `security.protocol` and the `ssl.*` and `sasl.*` keys. An error names the key that is wrong.
    pub fn from_properties(world: &World, properties: &BTreeMap<String, String>) -> Result<Self, HintedError> {
        let protocol = properties.get("security.protocol").map(|it| it.trim().to_ascii_uppercase());
        let (has_tls, has_login) = match protocol.as_deref() {
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (true, false),
            Some("SASL_PLAINTEXT") => (false, true),
            Some("SASL_SSL") => (true, true),
            Some(_) => return Err("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".into()),
        };
        let tls = has_tls.then(|| tls::client_config(world, properties)).transpose()?;
        let login = has_login.then(|| Login::from_properties(world, properties)).transpose()?;
        Ok(Self { tls, login: login.map(Arc::new) })
    }

    /// Returns Kafka's name for the security protocol.
    pub(crate) fn protocol(&self) -> &'static str {
        match (self.login.is_some(), self.tls.is_some()) {
            (false, false) => "PLAINTEXT",
            (false, true) => "SSL",
            (true, false) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
        }
    }

    pub(crate) fn tls(&self) -> Option<&Arc<ClientConfig>> {
        self.tls.as_ref()
    }

    pub(crate) fn user_and_password(&self) -> Option<(&str, &str)> {
        self.login.as_ref().map(|login| (login.user.as_str(), login.password.as_str()))
    }

    /// Connects to a broker, verifies its certificate and logs in. The caller must apply a timeout.
    pub(crate) async fn connect(&self, network: &dyn Network, address: &str) -> Result<SecuredStream, ClientError> {
        let unreachable =
            |error: io::Error| ClientError::Unreachable { address: address.to_owned(), cause: error.to_string() };
        let mut stream = network.connect(address).await.map_err(unreachable)?;
        if let Some(config) = &self.tls {
            stream = start_tls(stream, Arc::clone(config), address).await.map_err(|error| match error.kind() {
                // A TLS alert or an untrusted certificate. Any other error may come from a broker that is restarting.
                io::ErrorKind::InvalidData => failed(address, format!("the TLS handshake failed: {error}")),
                _ => unreachable(io::Error::other(format!("the TLS handshake was interrupted: {error}"))),
            })?;
        }
        let Some(login) = &self.login else { return Ok(SecuredStream { stream, replace_at: None }) };
        if login.scram.is_none() && self.tls.is_none() && !is_loopback(&stream) {
            return Err(ClientError::Authentication {
                address: address.to_owned(),
                cause: "PLAIN would send the password unencrypted".to_owned(),
                hint: Some("set security.protocol=SASL_SSL, or use a SCRAM mechanism"),
            });
        }
        let start = Instant::now();
        let lifetime = login.run(&mut Exchange { stream: &mut stream, address }).await?;
        // The last fifth of the lifetime is left for requests that are still on their way.
        Ok(SecuredStream { stream, replace_at: lifetime.and_then(|lifetime| start.checked_add(lifetime / 5 * 4)) })
    }
}

/// Performs a TLS handshake, and verifies that the certificate is valid for the host in `address`.
pub(crate) async fn start_tls(stream: Connection, config: Arc<ClientConfig>, address: &str) -> io::Result<Connection> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(|it| io::Error::new(io::ErrorKind::InvalidData, it))?;
    tls::connect(stream, config, name).await
}

/// Returns whether the other end of a connection is a loopback address.
pub(crate) fn is_loopback(stream: &Connection) -> bool {
    stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

fn failed(address: &str, cause: impl Display) -> ClientError {
    ClientError::Authentication { address: address.to_owned(), cause: cause.to_string(), hint: None }
}

impl Login {
    fn from_properties(world: &World, properties: &BTreeMap<String, String>) -> Result<Self, HintedError> {
        let mechanism = properties.get("sasl.mechanism").map_or("", |it| it.trim());
        let scram = match mechanism {
            "SCRAM-SHA-256" => Some(ScramMechanism::Sha256),
            "SCRAM-SHA-512" => Some(ScramMechanism::Sha512),
            "PLAIN" => None,
            _ => return Err("sasl.mechanism must be SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN".into()),
        };
        let config = properties.get("sasl.jaas.config").ok_or("sasl.jaas.config is missing")?;
        let mut options = jaas::parse(config).map_err(|error| format!("sasl.jaas.config is invalid: {error}"))?.options;
        let mut option = |name: &str| options.remove(name).ok_or_else(|| format!("sasl.jaas.config has no {name}"));
        let user = option("username")?;
        let password = option("password")?;
        Ok(Self { mechanism: Text::from(mechanism), scram, user, password, entropy: Arc::clone(&world.entropy) })
    }

    /// Logs in. Returns how long the login lasts, or `None` if it never expires.
    async fn run(&self, exchange: &mut Exchange<'_>) -> Result<Option<Duration>, ClientError> {
        let address = exchange.address;
        let handshake = SaslHandshakeRequest { mechanism: self.mechanism.clone() };
        let response = exchange.call(&handshake).await?;
        if response.error_code.is_error() {
            let offered: Vec<&str> = response.mechanisms.iter().map(Text::as_str).collect();
            let offered = if offered.is_empty() { "no SASL mechanism".to_owned() } else { offered.join(", ") };
            return Err(failed(address, format!("the listener offers {offered}, not {}", self.mechanism)));
        }
        let last = match self.scram {
            None => exchange.authenticate(format!("\0{}\0{}", self.user, self.password).into_bytes()).await?,
            Some(mechanism) => {
                let mut random = [0; 24];
                self.entropy.fill(&mut random);
                let mut client = ScramClient::new(mechanism, &self.user, &self.password, &random);
                let challenge = exchange.authenticate(client.first_message()).await?;
                let proof = client.final_message(&challenge.auth_bytes).map_err(|error| failed(address, error))?;
                let last = exchange.authenticate(proof).await?;
                client.verify(&last.auth_bytes).map_err(|error| failed(address, error))?;
                last
            }
        };
        Ok(u64::try_from(last.session_lifetime_ms).ok().filter(|millis| *millis > 0).map(Duration::from_millis))
    }
}

/// The SASL requests of one connection, which are sent one at a time.
struct Exchange<'a> {
    stream: &'a mut Connection,
    address: &'a str,
}

impl Exchange<'_> {
    async fn authenticate(&mut self, message: Vec<u8>) -> Result<SaslAuthenticateResponse, ClientError> {
        let response = self.call(&SaslAuthenticateRequest { auth_bytes: message.into(), ..Default::default() }).await?;
        if response.error_code.is_error() {
            let message = response.error_message.as_ref().map_or(response.error_code.message(), Text::as_str);
            return Err(failed(self.address, message));
        }
        Ok(response)
    }

    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let api = R::API;
        let version = SASL_API_VERSION;
        let client_id = Some(Text::from_static("dohle"));
        let header = RequestHeader { api, version, correlation_id: 0, client_id, tagged_fields: Default::default() };
        let frame = Frame::request(&mut Writer::new(), &header, request);
        let frame = frame.map_err(|error| ClientError::Encode(error.to_string()))?;
        let address = || self.address.to_owned();
        let response = round_trip(self.stream, frame).await;
        let response =
            response.map_err(|it| ClientError::Disconnected { address: address(), cause: it.to_string() })?;
        let decoded = ResponseHeader::decode(api, version, response);
        let decoded = decoded.and_then(|(_, body)| R::Response::decode(version, body));
        decoded.map_err(|error| ClientError::Malformed { address: address(), cause: error.to_string() })
    }
}

async fn round_trip(stream: &mut Connection, request: Frame) -> io::Result<Bytes> {
    for segment in request.segments() {
        stream.write_all(segment.bytes()).await?;
    }
    stream.flush().await?;
    let mut received = BytesMut::with_capacity(1024);
    loop {
        if let Some(frame) = next_frame(&mut received, MAX_CLIENT_LOGIN_RESPONSE_BYTES).map_err(io::Error::other)? {
            return Ok(frame);
        }
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::Error::other("closed by the broker during the login"));
        }
    }
}
