//! The password and token checks that the Kafka port and the admin port share.
//!
//! Hashing a password takes milliseconds, so it runs on a worker. A check does the same work whether or not the user
//! exists. The keys that verify tokens are kept up to date by `login/key_cache.rs`.
//!
//! Password checks take turns at two levels. Each address belongs to a group: that of a user who has logged in from it,
//! or that of all unknown addresses. Groups take turns at the worker, and addresses take turns within their group. A
//! flood therefore gets one group's share of the worker, however many unknown addresses it comes from.

mod key_cache;
mod known_addresses;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use tokio::time::timeout;

use self::key_cache::KeyCache;
use self::known_addresses::KnownAddresses;
use super::login::key_cache::KEY_SET_TIMEOUT;
use crate::base::World;
use crate::base::executor::{Executor, Worker};
use crate::base::fair_queue::FairQueue;
use crate::base::network::client_network;
use crate::base::sync::Mutex;
use crate::config::ResolvedConfig;
use crate::config::sasl::{KeySource, SaslConfig, listener_names};
use crate::metadata::Image;
use crate::metadata::users::{ScramMechanism, Users};
use crate::security::login::Login;
use crate::security::oauth::{TokenError, VerifiedToken};
use crate::security::{Principal, scram};

/// The listener name under which the admin port looks up its OAuth settings.
const ADMIN_LISTENER: &str = "ADMIN";

/// The most password checks that may be queued or running on the worker at the same time. The limit is low because a
/// queued check runs even if its client has disconnected.
const MAX_QUEUED_PASSWORD_CHECKS: usize = 4;

/// Password checks of one client address that may be ahead of another address's check. Two keep the worker busy.
const MAX_PASSWORD_CHECKS_PER_ADDRESS: usize = 2;

/// Password checks of one group of addresses that may be ahead of another group's check. Two keep the worker busy.
const MAX_PASSWORD_CHECKS_PER_GROUP: usize = 2;

/// A node's password and token checks. Clones share them.
#[derive(Clone)]
pub struct Logins(Arc<Shared>);

struct Shared {
    executor: Arc<dyn Executor>,
    /// The worker that hashes passwords. It starts with the first check.
    worker: OnceLock<Arc<dyn Worker>>,
    /// Limits how many password checks of one address wait in `group_queue`. It has no limit on their total,
    /// because a flood could reach that limit.
    address_queue: FairQueue<IpAddr>,
    /// Limits how many password checks are queued on the hashing thread. Further checks wait for a permit, and can
    /// still be cancelled while they do. The key is the group's user, or `None` for the unknown addresses.
    group_queue: FairQueue<Option<Arc<str>>>,
    known_addresses: Mutex<KnownAddresses>,
    listeners: BTreeMap<String, Arc<ListenerLogins>>,
}

/// The SASL settings and the token keys of one listener. The default lets nobody log in.
#[derive(Default)]
pub(crate) struct ListenerLogins {
    pub config: SaslConfig,
    keys: Option<Arc<KeyCache>>,
    /// Why the listener's settings are invalid. This stops a node only if the listener needs SASL at startup.
    problem: Option<String>,
}

impl Logins {
    /// Reads the settings of all listeners. Must run on a runtime if OAUTHBEARER is enabled.
    pub fn new(world: &World, settings: &ResolvedConfig) -> Self {
        // Listeners with the same key source share one cache.
        let mut caches: Vec<(KeySource, Arc<KeyCache>)> = Vec::new();
        let mut cache_for = |source: &KeySource| {
            let position = caches.iter().position(|(known, _)| known == source).unwrap_or_else(|| {
                caches.push((source.clone(), Arc::new(KeyCache::start(world, source.clone()))));
                caches.len() - 1
            });
            Arc::clone(&caches[position].1)
        };
        let listeners = listener_names(settings).chain([ADMIN_LISTENER.to_owned()]).map(|name| {
            let logins = match SaslConfig::for_listener(settings, &name) {
                Ok(config) => {
                    let keys = config.oauth.as_ref().map(|(source, _)| cache_for(source));
                    ListenerLogins { config, keys, problem: None }
                }
                Err(problem) => ListenerLogins { problem: Some(problem.to_string()), ..Default::default() },
            };
            (name, Arc::new(logins))
        });
        Self(Arc::new(Shared {
            executor: Arc::clone(&world.executor),
            worker: OnceLock::new(),
            address_queue: FairQueue::without_total_limit(MAX_PASSWORD_CHECKS_PER_ADDRESS),
            group_queue: FairQueue::with_share(MAX_QUEUED_PASSWORD_CHECKS, MAX_PASSWORD_CHECKS_PER_GROUP),
            known_addresses: Mutex::default(),
            listeners: listeners.collect(),
        }))
    }

    pub(crate) fn for_listener(&self, name: &str) -> Arc<ListenerLogins> {
        self.0.listeners.get(name).cloned().unwrap_or_default()
    }

    /// Checks a password against the user's SCRAM credentials. Either mechanism's credential may match.
    pub(crate) async fn verify_password(
        &self,
        image: &Image,
        from: IpAddr,
        user: &str,
        password: &str,
    ) -> Option<Login> {
        // A connection that logs in again runs in its principal's turns, so it must not wait for permits that others
        // need (`base/turns.rs`). A separate task does that, and is cancelled with this future.
        let address = client_network(from);
        let users = Arc::clone(image.users());
        let check = self.clone().check_password(users, address, user.to_owned(), password.to_owned());
        let mechanism = self.0.executor.run_in_task("login.password", Box::pin(check)).await.flatten()?;
        let login = Login::with_password(image, user, mechanism)?;
        self.0.known_addresses.lock().record_login(image.users(), user, address);
        Some(login)
    }

    /// Waits for a turn at the worker, and returns the mechanism whose credential matches the password.
    async fn check_password(
        self,
        users: Arc<Users>,
        address: IpAddr,
        user: String,
        password: String,
    ) -> Option<ScramMechanism> {
        let credentials = [ScramMechanism::Sha256, ScramMechanism::Sha512].map(|mechanism| {
            let credential = users.credential(&user, mechanism).cloned();
            // The client never sees this salt, so the decoy needs no secret.
            (mechanism, credential.unwrap_or_else(|| scram::decoy_credential(&users, mechanism, &[], &user)))
        });

        // The group depends only on the address, so the time in the queue reveals nothing about `user`.
        let address_turn = self.0.address_queue.wait_for_turn(&address).await;
        let group = self.0.known_addresses.lock().find_user(&users, address);
        let group_turn = self.0.group_queue.wait_for_turn(&group).await;

        // The job owns the permits, because it runs even if this future is dropped. Otherwise a client could fill the
        // worker's queue by disconnecting after each attempt.
        let check = move || {
            let _turns = (group_turn, address_turn);
            credentials.iter().find_map(|(mechanism, credential)| {
                scram::verify_password(credential, *mechanism, &password).then_some(*mechanism)
            })
        };

        let worker = self.0.worker.get_or_init(|| self.0.executor.worker("password"));
        worker.call(check).await
    }

    /// Checks an OAuth token for the admin port. Settings that apply to only one Kafka listener are not used.
    pub async fn verify_token(&self, token: &str) -> Option<Principal> {
        let logins = self.for_listener(ADMIN_LISTENER);
        let verified = timeout(KEY_SET_TIMEOUT, logins.verify_token(token)).await.ok()?;
        verified.ok().map(|token| token.principal)
    }
}

impl ListenerLogins {
    /// Checks an OAuth token. If the issuer's signing keys have never been loaded, waits for them without a timeout.
    pub async fn verify_token(&self, token: &str) -> Result<VerifiedToken, TokenError> {
        let (Some(keys), Some((_, rules))) = (&self.keys, &self.config.oauth) else {
            return Err(TokenError::UnknownKey);
        };
        keys.verify(token, rules).await
    }

    /// Returns the reason why nobody can log in, if the listener's settings are invalid.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::task::yield_now;

    use super::*;
    use crate::base::executor::tests::TestExecutor;

    #[tokio::test]
    async fn logins_that_are_not_polled_do_not_block_another_from_the_same_address() {
        let executor = TestExecutor::default();
        let jobs = Arc::clone(&executor.jobs);
        let logins = Logins(Arc::new(Shared {
            executor: Arc::new(executor),
            worker: OnceLock::new(),
            address_queue: FairQueue::without_total_limit(1),
            group_queue: FairQueue::new(1),
            known_addresses: Mutex::default(),
            listeners: BTreeMap::new(),
        }));
        let image = Image::default();
        let from = IpAddr::from([10, 0, 0, 1]);
        let mut parked = [(); 2].map(|()| Box::pin(logins.verify_password(&image, from, "eve", "wrong")));
        assert!(parked.iter_mut().all(|login| login.now_or_never().is_none()));

        let mut other = Box::pin(logins.verify_password(&image, from, "bob", "wrong"));
        let run_jobs = async {
            while other.as_mut().now_or_never().is_none() {
                let queued = std::mem::take(&mut *jobs.0.lock());
                for job in queued {
                    job();
                }
                yield_now().await;
            }
        };
        timeout(Duration::from_secs(20), run_jobs).await.expect("the password should have been checked");
    }
}
