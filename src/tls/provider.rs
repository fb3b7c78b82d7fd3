//! Creates rustls builders that use Dohle's cryptography provider and clock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use rustls::{WantsVerifier, version};

use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::error::HintedError;

/// An unusable TLS setting, key store or trust store. The message never contains a key or a password.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem}")]
pub struct TlsError {
    pub(crate) problem: String,
    pub(crate) hint: String,
}

impl TlsError {
    pub(crate) fn new(problem: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { problem: problem.into(), hint: hint.into() }
    }
}

impl From<TlsError> for HintedError {
    fn from(error: TlsError) -> Self {
        Self::new(error.problem).with_hint(error.hint)
    }
}

/// Returns the cryptography provider, with all its cipher suites.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Returns a builder for a server that accepts TLS 1.2 and 1.3.
pub(crate) fn server_builder(world: &World) -> ConfigBuilder<ServerConfig, WantsVerifier> {
    Algorithms::default().server_builder(world)
}

/// Returns a builder for a client that offers TLS 1.2 and 1.3.
pub(crate) fn client_builder(world: &World) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    Algorithms::default().client_builder(world)
}

/// The enabled protocol versions and cipher suites. Each version has at least one suite.
pub(super) struct Algorithms {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Default for Algorithms {
    fn default() -> Self {
        Self { provider: provider(), versions: rustls::ALL_VERSIONS.to_vec() }
    }
}

impl Algorithms {
    /// Parses the values of `ssl.enabled.protocols` and `ssl.cipher.suites`. An empty list enables everything.
    pub fn parse(protocols: &[&str], suites: &[&str]) -> Result<Self, TlsError> {
        let mut provider = aws_lc_rs::default_provider();
        let supported: Vec<String> = provider.cipher_suites.iter().map(standard_name).collect();
        if let Some(unknown) = suites.iter().find(|name| !supported.iter().any(|known| known == *name)) {
            let problem = format!("ssl.cipher.suites contains the unsupported suite {unknown}");
            return Err(TlsError::new(problem, format!("choose from {}", supported.join(", "))));
        }
        provider.cipher_suites.retain(|suite| suites.is_empty() || suites.contains(&standard_name(suite).as_str()));
        let versions: Vec<_> = [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)]
            .into_iter()
            .filter(|(name, _)| protocols.is_empty() || protocols.contains(name))
            .map(|(_, version)| version)
            .filter(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version))
            .collect();
        if versions.is_empty() {
            let problem = "no suite in ssl.cipher.suites belongs to a supported version in ssl.enabled.protocols";
            return Err(TlsError::new(problem, "remove both settings to use TLSv1.2 and TLSv1.3"));
        }
        Ok(Self { provider: Arc::new(provider), versions })
    }

    pub fn server_builder(&self, world: &World) -> ConfigBuilder<ServerConfig, WantsVerifier> {
        ServerConfig::builder_with_details(self.provider.clone(), Arc::new(Clock(world.clock.clone())))
            .with_protocol_versions(&self.versions)
            .expect("every enabled version should have a cipher suite")
    }

    pub fn client_builder(&self, world: &World) -> ConfigBuilder<ClientConfig, WantsVerifier> {
        ClientConfig::builder_with_details(self.provider.clone(), Arc::new(Clock(world.clock.clone())))
            .with_protocol_versions(&self.versions)
            .expect("every enabled version should have a cipher suite")
    }
}

/// Returns the IANA name of a cipher suite, which Java uses too.
fn standard_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// The clock against which rustls checks the validity of certificates.
struct Clock(Arc<dyn WallClock>);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.0.now().0.try_into().ok()?)))
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}
