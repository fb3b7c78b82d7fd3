//! The TLS configuration of a listener, which follows changes to its key store and trust store.
//!
//! The files are reread and compared periodically, because file notifications miss the symlink swaps of Kubernetes. The
//! old configuration stays in use until the new files are stable and valid. Open connections are never affected.
//! An operator can also ask for a reload, which does not wait for the files to be stable.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::chain::BoundedVerifier;
use super::provider::{TlsError, provider};
use super::stores::{StoreFiles, TlsSettings};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::executor::{Task, Worker};
use crate::config::listener::Protocol;
use crate::config::{ResolvedConfig, Value};
use crate::security::Principal;
use crate::security::certificate::PrincipalMapper;

/// How often key stores and trust stores are reread, and how long a changed file must stay the same to be used.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
const TLS_RELOAD_SETTLE_TIME: Duration = Duration::from_secs(1);

/// The certificate that a node issues to itself, once it has the cluster's CA.
type GeneratedCertificate = watch::Receiver<Option<Arc<CertifiedKey>>>;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The numbers of days before a certificate expires at which the broker logs a message about it.
const WARNING_DAYS: [i64; 4] = [0, 1, 7, 30];

/// A handle to a listener's current TLS configuration. Reloading stops when the last clone is dropped.
#[derive(Clone)]
pub struct ServerTls {
    source: Arc<Source>,
    reloader: Reloader,
    _watcher: Option<Arc<Task>>,
    current: watch::Receiver<Loaded>,
}

/// Replaces a listener's configuration. Each reload reads the files and publishes the result in one job of the worker,
/// so that an earlier reload cannot overwrite a later one.
#[derive(Clone)]
struct Reloader {
    source: Arc<Source>,
    worker: Arc<dyn Worker>,
    current: watch::Sender<Loaded>,
}

/// The inputs for building a listener's TLS configuration, except the contents of its key store and trust store.
struct Source {
    world: World,
    listener: String,
    settings: TlsSettings,
    mapper: PrincipalMapper,
    generated: GeneratedCertificate,
    failed_reloads: AtomicU64,
}

struct Loaded {
    files: StoreFiles,
    config: Arc<ServerConfig>,
    /// The start and end of the validity of the key store's certificate, or `None` if the listener has no key store.
    validity: Option<(WallMillis, WallMillis)>,
}

impl ServerTls {
    /// Loads the `ssl.*` settings of a listener, and starts watching its key store and trust store for changes. Without
    /// a key store, the listener presents `generated`, the certificate that the node issues to itself.
    ///
    /// If one of `others` has the same settings, the listener shares it, so that the stores are decrypted and watched
    /// only once. Events then name only the first listener.
    ///
    /// As in Kafka (KIP-684), `ssl.client.auth` without a listener prefix applies only if the protocol is `SSL`.
    pub(crate) fn new(
        world: &World,
        config: &ResolvedConfig,
        listener: &str,
        protocol: Protocol,
        generated: GeneratedCertificate,
        others: &[Self],
    ) -> Result<Self, TlsError> {
        let in_listener =
            |error: TlsError| TlsError::new(format!("listener {listener}: {}", error.problem), error.hint);
        let settings = listener_settings(config, listener, protocol);
        if let Some(other) = others.iter().find(|other| other.source.settings.0 == settings.0) {
            return Ok(other.clone());
        }
        let rules = settings.get("ssl.principal.mapping.rules").unwrap_or_default();
        let mapper = PrincipalMapper::parse(rules).map_err(|problem| {
            let hint = "write each rule as RULE:pattern/replacement/[LU] or DEFAULT, without look-around";
            in_listener(TlsError::new(format!("ssl.principal.mapping.rules is invalid: {problem}"), hint))
        })?;
        let world = world.clone();
        let listener = listener.to_owned();
        let failed_reloads = AtomicU64::new(0);
        let source = Arc::new(Source { world, listener, settings, mapper, generated, failed_reloads });
        let files = source.settings.read_files(&*source.world.disk);
        let loaded = files.and_then(|files| source.load(files)).map_err(in_listener)?;
        let has_stores = loaded.validity.is_some() || loaded.files.trust_store.is_some();
        let (sender, current) = watch::channel(loaded);
        let executor = &source.world.executor;
        let reloader = Reloader { source: source.clone(), worker: executor.worker("tls-reload"), current: sender };
        let spawn_watcher = || executor.spawn_essential("tls.reload", Box::pin(reloader.clone().watch_files()));
        let watcher = has_stores.then(spawn_watcher).map(Arc::new);
        Ok(Self { source, reloader, _watcher: watcher, current })
    }

    /// Checks that a reload of the key store and trust store would succeed, without changing the configuration.
    pub(crate) async fn check_stores(&self) -> Result<(), TlsError> {
        let source = self.source.clone();
        let previous = self.current.borrow().files.clone();
        let check = move || -> Result<(), TlsError> {
            let files = source.settings.read_files(&*source.world.disk)?;
            if files == previous { Ok(()) } else { source.load_replacement(files, &previous).map(drop) }
        };
        self.reloader.worker.compute(check).await
    }

    /// Reloads the key store and trust store now. If this fails, the previous configuration stays in use.
    pub(crate) async fn reload_stores(&self) -> Result<(), TlsError> {
        self.reloader.reload(None).await
    }

    /// Returns the configuration for a new connection.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        self.current.borrow().config.clone()
    }

    /// Returns whether the listener's certificate comes from a configured key store. Otherwise, the node issues the
    /// certificate to itself with the cluster's CA.
    pub(crate) fn has_key_store(&self) -> bool {
        self.current.borrow().validity.is_some()
    }

    /// Returns the principal of a verified client certificate. Fails if no mapping rule matches its subject.
    pub(crate) fn principal(&self, certificate: &CertificateDer<'_>) -> io::Result<Principal> {
        self.source.mapper.principal(certificate).map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
    }

    /// Returns when the certificate in use expires, or `None` if there is none yet.
    pub(crate) fn expiry(&self) -> Option<WallMillis> {
        let configured = self.current.borrow().validity;
        configured.or_else(|| validity(self.source.generated.borrow().as_ref()?)).map(|(_, end)| end)
    }

    /// Returns the number of failed attempts to reload the key store or trust store.
    pub(crate) fn failed_reloads(&self) -> u64 {
        self.source.failed_reloads.load(Ordering::Relaxed)
    }
}

fn listener_settings(config: &ResolvedConfig, listener: &str, protocol: Protocol) -> TlsSettings {
    let names = config.iter().map(|(name, _)| name).filter(|name| name.starts_with("ssl."));
    let values = names.filter_map(|name| {
        let inherits = name != "ssl.client.auth" || protocol == Protocol::Ssl;
        let setting = config.listener_setting(listener, name).or(config.setting(name).filter(|_| inherits))?;
        (setting.value != Value::Unset).then(|| (name.to_owned(), setting.value.to_string()))
    });
    let mut settings = TlsSettings(values.collect());
    if settings.get("ssl.client.auth").is_none_or(|mode| mode.eq_ignore_ascii_case("none")) {
        settings.0.retain(|name, _| !name.starts_with("ssl.truststore.") && name != "ssl.client.auth");
    }
    settings
}

impl Source {
    /// Builds a TLS server configuration from the contents of the key store and trust store. Configurations never share
    /// a session cache, because a resumed session skips certificate checks.
    fn load(&self, files: StoreFiles) -> Result<Loaded, TlsError> {
        let builder = self.settings.algorithms()?.server_builder(&self.world);
        let client_auth = self.settings.get("ssl.client.auth");
        let builder = if let Some(mode) = client_auth {
            let hint = "set ssl.truststore.location to the CA certificates that sign your clients' certificates";
            let no_roots = || TlsError::new(format!("ssl.client.auth is {mode}, but there is no trust store"), hint);
            let roots = self.settings.roots(&files)?.ok_or_else(no_roots)?;
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
            let verifier =
                if mode.eq_ignore_ascii_case("requested") { verifier.allow_unauthenticated() } else { verifier };
            builder.with_client_cert_verifier(Arc::new(BoundedVerifier(verifier.build().map_err(|_| no_roots())?)))
        } else {
            builder.with_no_client_auth()
        };
        let key = self.settings.certified_key(&files)?;
        let validity = key.as_deref().and_then(validity);
        let mut config = builder.with_cert_resolver(match key {
            Some(key) => Arc::new(SingleCertAndKey::from(key)),
            None => Arc::new(GeneratedResolver(self.generated.clone())),
        });
        if client_auth.is_some() {
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(Loaded { files, config: Arc::new(config), validity })
    }

    /// Builds a TLS configuration after the key store or trust store has changed. Rejects a new key store whose
    /// certificate has expired or is not valid yet, so that the listener keeps its current certificate.
    fn load_replacement(&self, files: StoreFiles, previous: &StoreFiles) -> Result<Loaded, TlsError> {
        let is_new_key = files.key_store != previous.key_store;
        let loaded = self.load(files)?;
        let now = self.world.clock.now();
        if is_new_key && loaded.validity.is_some_and(|(start, end)| now < start || end < now) {
            return Err(TlsError::new("the new certificate has expired or is not valid yet", "check its dates"));
        }
        Ok(loaded)
    }

    /// Logs that the listener's certificate expires soon or has expired, once for each threshold in `WARNING_DAYS`.
    fn warn_about_expiry(&self, expiry: WallMillis, last_warning: &mut Option<(WallMillis, i64)>) {
        let listener = &self.listener;
        let remaining_ms = expiry.0.saturating_sub(self.world.clock.now().0);
        let Some(days) = WARNING_DAYS.into_iter().find(|days| remaining_ms <= days * DAY_MS) else { return };
        if last_warning.replace((expiry, days)) == Some((expiry, days)) {
            return;
        }
        if days == 0 {
            error!(event = "tls.certificate_expired", listener, "the listener's certificate has expired");
        } else {
            let days_left = remaining_ms / DAY_MS;
            warn!(event = "tls.certificate_expiring", listener, days_left, "the listener's certificate expires soon");
        }
    }
}

impl Reloader {
    /// Reloads the files whenever they have changed, and warns about a certificate that expires.
    async fn watch_files(self) {
        let listener = &self.source.listener;
        let mut last_warning = None;
        let mut last_error = None;
        loop {
            let validity = self.current.borrow().validity;
            if let Some((_, expiry)) = validity {
                self.source.warn_about_expiry(expiry, &mut last_warning);
            }
            sleep(TLS_RELOAD_INTERVAL).await;
            let source = self.source.clone();
            let files = self.worker.call(move || source.settings.read_files(&*source.world.disk)).await;
            if files.as_ref().is_ok_and(|files| *files == self.current.borrow().files) {
                last_error = None;
                continue;
            }

            // A file that is still being written can look valid, for example if it lacks only its last certificate.
            sleep(TLS_RELOAD_SETTLE_TIME).await;
            let Err(error) = self.reload(Some(files)).await else {
                last_error = None;
                continue;
            };
            if last_error.replace(error.clone()).as_ref() != Some(&error) {
                let TlsError { problem, hint } = error;
                warn!(event = "tls.reload_failed", listener, problem, hint, "kept the previous certificates");
            }
        }
    }

    /// Reads the files, and uses them if they have changed. If `expected` is the result of an earlier read, does
    /// nothing unless this read has the same result.
    async fn reload(&self, expected: Option<Result<StoreFiles, TlsError>>) -> Result<(), TlsError> {
        let source = self.source.clone();
        let current = self.current.clone();
        let replace = move || -> Result<bool, TlsError> {
            let files = source.settings.read_files(&*source.world.disk);
            let previous = current.borrow().files.clone();
            if expected.is_some_and(|expected| expected != files) || files.as_ref() == Ok(&previous) {
                return Ok(false);
            }
            current.send_replace(source.load_replacement(files?, &previous)?);
            Ok(true)
        };
        let outcome = self.worker.call(replace).await;
        let listener = &self.source.listener;
        match outcome {
            Ok(true) => info!(event = "tls.reloaded", listener, "reloaded the listener's certificates"),
            Ok(false) => {}
            Err(error) => {
                self.source.failed_reloads.fetch_add(1, Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    }
}

fn validity(key: &CertifiedKey) -> Option<(WallMillis, WallMillis)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(key.cert.first()?).ok()?;
    let validity = certificate.validity();
    Some((WallMillis(validity.not_before.timestamp() * 1000), WallMillis(validity.not_after.timestamp() * 1000)))
}

/// Presents the latest certificate that the node has issued to itself. Handshakes fail until it has issued one.
#[derive(Debug)]
struct GeneratedResolver(GeneratedCertificate);

impl ResolvesServerCert for GeneratedResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().clone()
    }
}
