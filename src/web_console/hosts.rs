//! Decides whether a browser's request comes from the console's own page.
//!
//! Any web page that an operator visits can send requests to the admin port. The `Origin` header reveals such a page.
//! The page can also point its own DNS name at the node (DNS rebinding), which the `Host` header reveals.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::Request;
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use tracing::warn;

use crate::base::error::HintedError;
use crate::config::{NodeConfig, key};
use crate::telemetry::Exposition;

/// The host names under which browsers may open the console. `localhost` and IP addresses are always allowed, because
/// an attacker cannot rebind them. Clones share the count of rejected requests.
#[derive(Clone)]
pub(crate) struct AllowedHosts {
    /// `None` if the console is disabled.
    names: Option<Arc<[String]>>,
    rejections: Arc<AtomicU64>,
}

impl AllowedHosts {
    /// Allows no names except `localhost`.
    pub fn loopback() -> Self {
        Self { names: Some(Arc::default()), rejections: Arc::default() }
    }

    /// Allows the configured names, and those that the node uses for itself.
    pub fn from_config(config: &NodeConfig) -> Self {
        let advertised = config.listeners.iter().filter_map(|listener| listener.advertised.as_ref());
        let addresses = advertised.chain(&config.peer_advertised).chain([&config.admin_listen]);
        let own = addresses.map(|address| &address.host).chain(&config.hostname);
        let names = own.chain(config.settings.list(key!("dohle.console.allowed.hosts"))).cloned().collect();
        Self { names: config.settings.boolean(key!("dohle.console.enable")).then_some(names), ..Self::loopback() }
    }

    /// Returns the reason if the request must be rejected.
    pub fn check<B>(&self, request: &Request<B>) -> Result<(), HintedError> {
        let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let host = request.uri().authority().map(Authority::as_str).or(header(HOST)).unwrap_or_default();
        let origin = header(ORIGIN);
        self.check_headers(host, origin).inspect_err(|reason| {
            // Logging only at powers of two keeps a hostile page from filling the log.
            let total = self.rejections.fetch_add(1, Ordering::Relaxed) + 1;
            if total.is_power_of_two() {
                let reason = reason.message.as_str();
                warn!(
                    event = "console.request_rejected",
                    ?host,
                    ?origin,
                    reason,
                    total,
                    "rejected a browser's request"
                );
            }
        })
    }

    fn check_headers(&self, host: &str, origin: Option<&str>) -> Result<(), HintedError> {
        let disabled = || HintedError::new("the console is disabled").with_hint("set dohle.console.enable=true");
        let names = self.names.as_ref().ok_or_else(disabled)?;
        let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
        let is_allowed = |name: &str| {
            name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || names.iter().map(String::as_str).chain(["localhost"]).any(|it| it.eq_ignore_ascii_case(name))
        };
        if !authority.is_some_and(|authority| is_allowed(authority.host())) {
            let hint = "add it to dohle.console.allowed.hosts";
            return Err(HintedError::new("this host name is not allowed").with_hint(hint));
        }
        // Both schemes are accepted, because a reverse proxy may terminate TLS.
        let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(host));
        if origin.is_none_or(is_own) {
            return Ok(());
        }
        let hint = "a reverse proxy must preserve the Host header";
        Err(HintedError::new("the request comes from another site").with_hint(hint))
    }

    pub fn write_metrics(&self, out: &mut Exposition) {
        out.counter("dohle_console_rejected_requests_total", "Console requests rejected for their Host or Origin.")
            .value(self.rejections.load(Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_must_be_listed_or_impossible_to_rebind() {
        let hosts = AllowedHosts { names: Some(["kafka.example".to_owned()].into()), ..AllowedHosts::loopback() };
        for host in ["localhost", "localhost:9094", "10.0.0.1:9094", "[::1]:9094", "Kafka.Example:443"] {
            assert_eq!(hosts.check_headers(host, None), Ok(()), "{host}");
        }
        for host in ["", "evil.example", "localhost.evil.example", "10.0.0.1.evil.example", "evil@localhost"] {
            assert!(hosts.check_headers(host, None).is_err(), "{host}");
        }
    }

    #[test]
    fn origin_must_have_the_same_host_and_port() {
        let check = |origin| AllowedHosts::loopback().check_headers("localhost:9094", Some(origin));
        assert_eq!([check("http://localhost:9094"), check("https://localhost:9094")], [Ok(()), Ok(())]);
        for origin in ["", "null", "http://localhost", "http://localhost:3000", "http://evil.example:9094"] {
            assert!(check(origin).is_err(), "{origin}");
        }
    }
}
