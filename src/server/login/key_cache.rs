//! Fetches and caches the key set (JWKS) that verifies OAuth tokens.
//!
//! A task reloads the keys periodically, and early if a token names an unknown key. If a reload fails, the previous
//! keys stay in use. Downloads are limited in size and time, and redirects are not followed.

use std::error::Error;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use http::header::{ACCEPT, HOST};
use http::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::disk::{Disk, OpenMode};
use crate::base::error::HintedError;
use crate::base::executor::{Task, Worker};
use crate::base::sync::Mutex;
use crate::config::sasl::{KeyLocation, KeySource, TokenRules};
use crate::security::oauth::{KeySet, TokenError, VerifiedToken};
use crate::tls;

/// The size and the download time of an OAuth key set. A real one has a few KiB.
const MAX_KEY_SET_BYTES: usize = 1 << 20;
pub(crate) const KEY_SET_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest wait between two scheduled loads of a key set, so that a setting of 0 does not cause a busy loop.
const MIN_KEY_SET_INTERVAL: Duration = Duration::from_millis(50);

/// How often a token with an unknown key id may cause a reload, so that clients cannot flood the token issuer.
const UNKNOWN_KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(60);

type LoadError = Box<dyn Error + Send + Sync>;
type KeyReceiver = watch::Receiver<Option<Arc<KeySet>>>;

/// The current keys of one token issuer.
pub(super) struct KeyCache {
    /// The keys, once they have been loaded. Receivers are notified after every attempt, even a failed one.
    keys: KeyReceiver,
    early_reloads: EarlyReloads,
    clock: Arc<dyn WallClock>,
    _task: Task,
}

impl KeyCache {
    pub fn start(world: &World, source: KeySource) -> Self {
        let (sender, keys) = watch::channel(None);
        let reload = Arc::new(Notify::new());
        let loader = KeyLoader { world: world.clone(), worker: world.executor.worker("oauth-keys"), source };
        let task = world.executor.spawn_essential("sasl.keys", Box::pin(loader.run(sender, Arc::clone(&reload))));
        let early_reloads = EarlyReloads { reload, last: Mutex::default() };
        Self { keys, early_reloads, clock: Arc::clone(&world.clock), _task: task }
    }

    /// Checks a token. Waits until the keys have been loaded once, because clients do not retry a rejected login.
    pub async fn verify(&self, token: &str, rules: &TokenRules) -> Result<VerifiedToken, TokenError> {
        let mut receiver = self.keys.clone();
        drop(receiver.wait_for(Option::is_some).await);
        let verify = || {
            let keys = self.keys.borrow().clone().ok_or(TokenError::UnknownKey)?;
            keys.verify(token, rules, self.clock.now())
        };
        match verify() {
            Err(TokenError::UnknownKey) => {}
            result => return result,
        }
        self.early_reloads.wait(&self.keys).await;
        verify()
    }
}

/// The reloads that tokens with an unknown key cause.
struct EarlyReloads {
    /// Wakes the task that loads the keys.
    reload: Arc<Notify>,
    /// When the last one was requested, and a receiver whose first change is the end of that reload.
    last: Mutex<Option<(Instant, KeyReceiver)>>,
}

impl EarlyReloads {
    /// Requests a reload unless there was a recent one, and waits until the last one has ended.
    ///
    /// Each login waits on its own receiver, and holds no lock, because it may be polled late.
    async fn wait(&self, keys: &KeyReceiver) {
        let mut reloaded = {
            let mut last = self.last.lock();
            last.take_if(|(requested_at, _)| requested_at.elapsed() >= UNKNOWN_KEY_RELOAD_INTERVAL);
            let (_, reloaded) = last.get_or_insert_with(|| {
                let mut reloaded = keys.clone();
                reloaded.mark_unchanged();
                self.reload.notify_one();
                (Instant::now(), reloaded)
            });
            reloaded.clone()
        };
        drop(reloaded.changed().await);
    }
}

struct KeyLoader {
    world: World,
    /// The worker that reads files and parses documents.
    worker: Arc<dyn Worker>,
    source: KeySource,
}

impl KeyLoader {
    async fn run(self, keys: watch::Sender<Option<Arc<KeySet>>>, reload: Arc<Notify>) {
        let min_backoff = self.source.min_backoff.max(MIN_KEY_SET_INTERVAL);
        let mut backoff = min_backoff;
        loop {
            let loaded = timeout(KEY_SET_TIMEOUT, self.load()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let wait = match loaded {
                Ok(loaded) => {
                    debug!(event = "sasl.keys_loaded", keys = loaded.len(), "loaded the OAuth key set");
                    keys.send_replace(Some(Arc::new(loaded)));
                    backoff = min_backoff;
                    self.source.refresh
                }
                Err(error) => {
                    warn!(
                        event = "sasl.keys_load_failed",
                        %error,
                        "failed to load the OAuth key set from sasl.oauthbearer.jwks.endpoint.url, retrying"
                    );
                    keys.send_modify(|_| {});
                    let wait = backoff;
                    backoff = backoff.saturating_mul(2).min(self.source.max_backoff);
                    wait
                }
            };
            drop(timeout(wait.max(MIN_KEY_SET_INTERVAL), reload.notified()).await);
        }
    }

    async fn load(&self) -> Result<KeySet, LoadError> {
        let document = match &self.source.location {
            KeyLocation::Https(uri) => self.download(uri).await?,
            KeyLocation::File(path) => {
                let disk = Arc::clone(&self.world.disk);
                let path = path.clone();
                self.worker.call(move || read_file(&*disk, &path)).await?
            }
        };
        Ok(self.worker.call(move || KeySet::parse(&document)).await.ok_or("the document is not a JSON Web Key Set")?)
    }

    async fn download(&self, uri: &Uri) -> Result<Vec<u8>, LoadError> {
        let authority = uri.authority().ok_or("the URL has no host")?;
        let server_name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned())?;
        let world = self.world.clone();
        let options = self.source.tls_options.clone();
        let config = self.worker.call(move || tls::client_config(&world, &options)).await.map_err(HintedError::from)?;
        let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443));
        let stream = tls::connect(self.world.network.connect(&address).await?, config, server_name).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, authority.as_str())
            .header(ACCEPT, "application/json")
            .body(Body::empty())?;
        let mut exchange = pin!(async move {
            let response = sender.send_request(request).await?;
            if response.status() != StatusCode::OK {
                return Err(format!("the server responded with {}", response.status()).into());
            }
            Ok::<_, LoadError>(to_bytes(Body::new(response.into_body()), MAX_KEY_SET_BYTES).await?.to_vec())
        });
        tokio::select! {
            biased;
            document = &mut exchange => document,
            // The exchange then ends too, with the data already received or with the connection's error.
            _ = connection => exchange.await,
        }
    }
}

fn read_file(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, LoadError> {
    let file = disk.open(path, OpenMode::Read)?;
    let length = usize::try_from(file.len()?).ok().filter(|length| *length <= MAX_KEY_SET_BYTES);
    let mut document = vec![0; length.ok_or("the file is too large")?];
    let read = file.read_at(&mut document, 0)?;
    document.truncate(read);
    Ok(document)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn logins_share_a_reload_and_one_that_is_not_polled_delays_no_other() {
        let (loader, keys) = watch::channel(None);
        let reloads = EarlyReloads { reload: Arc::default(), last: Mutex::default() };
        let mut logins = [(); 2].map(|()| Box::pin(reloads.wait(&keys)));
        assert!(logins.iter_mut().all(|login| login.now_or_never().is_none()));
        assert!(reloads.reload.notified().now_or_never().is_some());

        loader.send_modify(|_| {});
        let [_parked, other] = logins;
        assert!(other.now_or_never().is_some());

        assert!(reloads.wait(&keys).now_or_never().is_some());
        assert!(reloads.reload.notified().now_or_never().is_none(), "a second reload should not follow at once");
    }
}
