//! Reads the credentials of an admin request from its headers or TLS certificate.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, ORIGIN, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use tokio::sync::{Semaphore, SetOnce};

use super::unread::UnwrittenFrames;
use crate::base::ledger::{Charge, Owner};
use crate::base::sync::Mutex;
use crate::security::Principal;
use crate::server::audit::Port;

/// Requests on one admin connection that wait for a password or token check. The checks run one after another.
const MAX_WAITING_ADMIN_LOGINS: usize = 8;

/// One of the ports whose callers the gate authenticates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortKind {
    Admin,
    Registry,
}

impl From<PortKind> for Port {
    fn from(port: PortKind) -> Self {
        match port {
            PortKind::Admin => Self::Admin,
            PortKind::Registry => Self::Registry,
        }
    }
}

/// The state of one connection to the admin port or the registry port.
pub(super) struct ConnectionInfo {
    pub port: PortKind,
    pub address: SocketAddr,
    /// Whether the connection uses plaintext or TLS. Set when the handshake has finished.
    pub transport: SetOnce<Transport>,
    /// The first principal who authenticated, in whose turns the connection runs.
    pub owner: SetOnce<Owner>,
    /// The principal of the last login that the audit log has recorded.
    pub last_login: Mutex<Option<Principal>>,
    /// The connection's place in the limit on connections. It belongs to the first user who authenticated.
    pub permit: OnceLock<Charge>,
    /// Set whenever a locked port admits a request without a login. It renews the connection's time to log in.
    pub was_admitted_anonymously: AtomicBool,
    pub unwritten: UnwrittenFrames,
    /// Limits how many requests may wait for a credential check while the connection is still unauthenticated.
    pub waiting_logins: Semaphore,
    /// Held while a password or token is checked, so that one connection cannot delay the others by much.
    pub login_turn: tokio::sync::Mutex<()>,
}

pub(super) enum Transport {
    Plaintext,
    /// TLS, with the principal of the client's certificate if it sent one.
    Tls(Option<Principal>),
    /// TLS with the certificate that is derived from `admin.token`. Anyone can complete that handshake, and none of the
    /// port's `ssl.*` settings apply to it, so it must carry no other credentials than that token.
    TokenTls,
}

impl ConnectionInfo {
    pub fn new(port: PortKind, address: SocketAddr) -> Self {
        Self {
            port,
            address: SocketAddr::new(address.ip().to_canonical(), address.port()),
            transport: SetOnce::new(),
            owner: SetOnce::new(),
            last_login: Mutex::new(None),
            permit: OnceLock::new(),
            was_admitted_anonymously: AtomicBool::new(false),
            unwritten: UnwrittenFrames::default(),
            waiting_logins: Semaphore::new(MAX_WAITING_ADMIN_LOGINS),
            login_turn: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns whether any request on this connection had valid credentials. If so, the limits on unauthenticated
    /// connections no longer apply, but each later request is still checked.
    pub fn has_authenticated(&self) -> bool {
        self.owner.initialized()
    }

    pub fn set_authenticated(&self, principal: &Principal) {
        let _ = self.owner.set(Owner::new(principal.as_str())); // a later login changes nothing
    }
}

/// The unverified credentials of a request. It does not implement `Debug`, so that they cannot be printed.
pub(super) enum Credentials {
    Password {
        user: String,
        password: String,
    },
    Token(String),
    Certificate(Principal),
    Missing,
    /// Whatever credentials the request has are not read, for the given reason. It counts as anonymous.
    Ignored(&'static str),
    /// Credentials that are rejected without a check, for the given reason.
    Unusable(&'static str),
}

impl Credentials {
    /// Returns the kind of the credentials, for the audit log.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Password { .. } => "password",
            Self::Token(_) => "token",
            Self::Certificate(_) => "certificate",
            Self::Missing | Self::Ignored(_) | Self::Unusable(_) => "none",
        }
    }
}

/// A request's connection and credentials.
pub(super) struct Claim {
    pub connection: Arc<ConnectionInfo>,
    pub credentials: Credentials,
    /// The name under which the sender is listed if it is anonymous.
    pub user_agent: Option<HeaderValue>,
}

impl Claim {
    pub fn new(connection: Arc<ConnectionInfo>, headers: &HeaderMap) -> Self {
        let transport = connection.transport.get();
        let is_private =
            matches!(transport, Some(Transport::Tls(_) | Transport::TokenTls)) || connection.address.ip().is_loopback();
        // The console sends `None` before a login, so that the browser does not add a password that it remembers.
        let header = headers.get(AUTHORIZATION).filter(|value| *value != "None");
        let credentials = match (header, transport) {
            // A browser adds the credentials that it remembers even to a request from a hostile web page. The
            // console's own requests arrive without the header, because `web_console` has verified and removed it.
            _ if headers.contains_key(ORIGIN) => Credentials::Ignored("requests from web pages are not accepted"),
            (Some(_), _) if !is_private => Credentials::Ignored("credentials from another machine require TLS"),
            (Some(header), _) => header.to_str().ok().and_then(parse).unwrap_or(Credentials::Unusable(
                "the Authorization header is neither valid Basic nor valid Bearer credentials",
            )),
            (None, Some(Transport::Tls(Some(principal)))) => Credentials::Certificate(principal.clone()),
            (None, _) => Credentials::Missing,
        };
        Self { connection, credentials, user_agent: headers.get(USER_AGENT).cloned() }
    }

    /// Returns whether the request makes no attempt to log in that the port would check.
    pub fn is_anonymous(&self) -> bool {
        matches!(self.credentials, Credentials::Missing | Credentials::Ignored(_))
    }
}

fn parse(header: &str) -> Option<Credentials> {
    let (scheme, value) = header.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credentials::Token(value.trim().to_owned()));
    }
    let decoded = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a description of the credentials that a request with these headers presents.
    fn presented(address: &str, transport: Transport, headers: &[(&'static str, &str)]) -> String {
        let connection = ConnectionInfo::new(PortKind::Admin, address.parse().unwrap());
        assert!(connection.transport.set(transport).is_ok());
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        match Claim::new(Arc::new(connection), &headers).credentials {
            Credentials::Password { user, password } => format!("password {user} {password}"),
            Credentials::Token(token) => format!("token {token}"),
            Credentials::Certificate(principal) => format!("certificate {principal}"),
            Credentials::Missing => "missing".to_owned(),
            Credentials::Ignored(_) => "ignored".to_owned(),
            Credentials::Unusable(_) => "unusable".to_owned(),
        }
    }

    #[test]
    fn plaintext_credentials_count_only_from_loopback() {
        let token = [("authorization", "bearer abc")];
        for address in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(presented(address, Transport::Plaintext, &token), "token abc");
        }
        assert_eq!(presented("10.0.0.1:1", Transport::Plaintext, &token), "ignored");
        assert_eq!(presented("10.0.0.1:1", Transport::Tls(None), &token), "token abc");
    }

    #[test]
    fn header_takes_precedence_over_the_certificate() {
        let with = |headers| presented("10.0.0.1:1", Transport::Tls(Some(Principal::user("bob"))), headers);
        assert_eq!(with(&[]), "certificate User:bob");
        assert_eq!(with(&[("authorization", "Basic YTpiOmM=")]), "password a b:c");
        assert_eq!(with(&[("authorization", "Digest YTpiOmM=")]), "unusable");
        assert_eq!(with(&[("authorization", "None")]), "certificate User:bob");
        assert_eq!(with(&[("authorization", "Basic !")]), "unusable");
        assert_eq!(with(&[("origin", "https://example.com")]), "ignored");
    }
}
