//! Keeps a node's [`NodeSecurity`] up to date with its settings, its secret file and the cluster's security stage.
//!
//! The stage comes only from the metadata. A node saves it before applying it, and never lowers it. `--secure` gets the
//! `Locked` stage into the metadata in one of two ways: a new cluster is created with it, and a single existing node
//! submits it. It stops a node of any other open cluster, because the other nodes and their clients are not prepared.
//! A single node that has users or ACLs does not start with `--secure`, because an attacker may have created them.
//!
//! A node that has a secret may be about to learn that its cluster was locked in its absence. It therefore serves no
//! Kafka or registry client, and locks its admin port, until it has caught up with the metadata. We then call it
//! *settled*.

mod files;
mod gate;

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::error::{SecurityError, StartError};
use super::identity::NodeIdentity;
use crate::admin::limits::SECRET_RELOAD_INTERVAL;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::executor::{Task, Worker};
use crate::base::ids::MetadataIndex;
use crate::base::mutants::Mutant;
use crate::base::quote::excerpt;
use crate::broker::{Broker, SubmitError};
use crate::config::listener::{Address, ListenerConfig, Protocol};
use crate::config::{NodeConfig, key};
use crate::controller::{Command, SetSecurityStage};
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;
use crate::metadata::security::SecurityStage;
use crate::quorum::{Controller, DecisionError, ImageReceiver, SetOnce};
use crate::security::secret::{ClusterSecret, SECRET_FILE};
use crate::server::security::NodeSecurity;
use crate::tls::authority::{generate_secret, issue_certificate};
pub(super) use files::SavedState;
use files::{read_secret, write_client_files};
use gate::Gate;

/// The age at which a node replaces its own certificate. It is early enough not to trigger expiry alerts.
const CERTIFICATE_RENEWAL_AGE: Duration = Duration::from_hours(30 * 24);

/// How often a node without a broker checks whether its controller has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The users and ACLs that the error of `--secure` names. An intruder may have created very many.
const MAX_LISTED_ACCESS: usize = 100;

/// The only writer of a node's security state.
pub(super) struct SecurityManager {
    world: World,
    data_dir: PathBuf,
    security: NodeSecurity,
    /// The security stage and settings in effect. A setting that was not given at startup may come from
    /// `security.toml`.
    state: SavedState,
    /// The contents of `security.toml`.
    saved: SavedState,
    settled: SetOnce<()>,
    worker: Arc<dyn Worker>,
    /// The names and addresses that the node's certificate is valid for.
    hosts: Vec<String>,
    issued_at: WallMillis,
    /// The last problem with the secret file, so that it is logged only once.
    last_problem: Option<String>,
}

impl SecurityManager {
    /// Loads or creates the cluster secret, and applies the security stage saved in `security.toml`. Call this before
    /// any port is served.
    pub fn load(world: &World, config: &NodeConfig, known: Option<&NodeIdentity>) -> Result<Self, StartError> {
        let disk = &*world.disk;
        let data_dir = &config.data_dir;
        let failed = |cause| StartError::DataDirectory { path: data_dir.clone(), cause };
        let saved = SavedState::read(disk, data_dir).map_err(failed)?;
        // Settings bind a node only once it belongs to a cluster. Until then, the operator may change their mind.
        let earlier = if known.is_some() { saved.clone() } else { SavedState::default() };
        let state = SavedState {
            stage: saved.stage,
            is_secure: config.is_secure.unwrap_or(earlier.is_secure),
            secret_file: config.secret_file.clone().or(earlier.secret_file),
        };
        let mut security = NodeSecurity::open(world, &config.settings);
        security.secret_file = state.secret_file.clone().unwrap_or_else(|| data_dir.join(SECRET_FILE));
        let mut manager = Self {
            world: world.clone(),
            data_dir: data_dir.clone(),
            security,
            state,
            saved,
            settled: SetOnce::default(),
            worker: world.executor.worker("security"),
            hosts: configured_hosts(config),
            issued_at: WallMillis::default(),
            last_problem: None,
        };
        let secret = manager.load_secret(known)?;
        if let Some(secret) = &secret {
            manager.install(secret.clone()).map_err(failed)?;
        }
        if secret.is_none() || manager.state.stage == SecurityStage::Locked {
            manager.settled.set(());
        }
        // A member of an open cluster saves its new settings only once it is settled, because they may be a mistake.
        let is_accepted = known.is_none() || manager.state.stage > SecurityStage::Open;
        if is_accepted && manager.state != manager.saved {
            manager.state.write(disk, data_dir).map_err(failed)?;
            manager.saved = manager.state.clone();
        }
        let has_admin = manager.state.stage >= SecurityStage::Audit || manager.state.is_secure && known.is_none();
        if let Some(secret) = secret.filter(|_| has_admin) {
            write_client_files(disk, data_dir, &secret, manager.state.stage).map_err(failed)?;
        }
        manager.publish();
        Ok(manager)
    }

    /// Reads the secret file at startup, and creates it for the first node of a secure cluster.
    fn load_secret(&self, known: Option<&NodeIdentity>) -> Result<Option<ClusterSecret>, StartError> {
        let path = self.secret_path();
        let invalid = |cause| SecurityError::InvalidSecret { path: path.clone(), cause };
        let secret = read_secret(&*self.world.disk, &path).map_err(invalid)?;
        let was_locked = self.state.stage >= SecurityStage::PeerTlsRequired || known.is_some() && self.saved.is_secure;
        if secret.is_none() && (was_locked || self.state.secret_file.is_some()) {
            return Err(SecurityError::MissingSecret { path }.into());
        }
        if secret.is_some() || !self.state.is_secure {
            return Ok(secret);
        }
        if known.is_some_and(|known| !known.is_controller() || known.roster.controllers.len() > 1) {
            return Err(SecurityError::OpenCluster.into());
        }
        let secret = generate_secret(&self.world).map_err(invalid)?;
        self.world.disk.replace_private(&path, secret.encode().as_bytes()).map_err(invalid)?;
        info!(
            event = "security.secret_created",
            path = %path.display(),
            "created the cluster's secret file. Start other nodes with --secret-file and a copy of it"
        );
        Ok(Some(secret))
    }

    pub fn security(&self) -> &NodeSecurity {
        &self.security
    }

    /// Returns the command that makes a new cluster start fully secured, with an `admin` user. Returns `None` unless
    /// this node runs with `--secure`.
    pub fn initial_stage(&self) -> Option<SetSecurityStage> {
        self.stage_request(SecurityStage::Locked).filter(|_| self.state.is_secure)
    }

    /// Warns if the admin or peer port is reachable from the network without authentication. Fails instead if
    /// `authorizer.class.name` is set, because such a port would bypass the ACLs.
    pub fn check_exposure(&self, config: &NodeConfig, admin: SocketAddr, peer: SocketAddr) -> Result<(), StartError> {
        self.warn_about_gaps(config);
        let ports = [("admin", admin, self.needs_admin_lock()), ("peer", peer, self.security.peers.is_required())];
        let exposed = ports.iter().filter(|(_, bound, is_locked)| !is_locked && !bound.ip().is_loopback());
        let ports = exposed.map(|(name, bound, _)| format!("the {name} port ({bound})")).collect::<Vec<_>>();
        let ports = ports.join(" and ");
        if ports.is_empty() {
            return Ok(());
        }
        if !config.settings.text(key!("authorizer.class.name")).is_empty() {
            return Err(SecurityError::ExposedPorts { ports }.into());
        }
        warn!(
            event = "security.ports_open",
            ports,
            "anyone who can reach these ports can control the cluster. Use --secure for a new cluster, or run \
             `dohle cluster secure`"
        );
        Ok(())
    }

    /// Warns about settings that protect less than they appear to.
    fn warn_about_gaps(&self, config: &NodeConfig) {
        let settings = &config.settings;
        let is_secured = self.state.is_secure || self.state.stage >= SecurityStage::Audit;
        if self.state.locks_ports() && !is_secured && settings.text(key!("authorizer.class.name")).is_empty() {
            warn!(
                event = "security.authorizer_missing",
                "this node has a secret file but no authorizer, so it ignores ACLs. Set authorizer.class.name to \
                 enforce them"
            );
        }
        let requires_certificates = !settings.text(key!("ssl.client.auth")).eq_ignore_ascii_case("none");
        for ListenerConfig { name, protocol, .. } in config.listeners.iter().filter(|_| requires_certificates) {
            let is_sasl_ssl = *protocol == Protocol::SaslSsl || *protocol == Protocol::Plaintext && is_secured;
            if is_sasl_ssl && settings.listener_setting(name, "ssl.client.auth").is_none() {
                warn!(
                    event = "security.client_auth_ignored",
                    key = format!("listener.name.{}.ssl.client.auth", name.to_lowercase()),
                    "ssl.client.auth does not apply to a SASL_SSL listener. Set this key to require certificates on it"
                );
            }
        }
    }

    /// Returns a gate that holds back Kafka and registry clients until the node knows the cluster's security stage.
    pub fn gate(&self) -> Gate {
        Gate(self.settled.clone())
    }

    /// Spawns the task that applies changes to the secret file and to the cluster's security stage. Once the node has
    /// joined its cluster, the caller must set `started` to the node's broker, if it has one.
    pub fn spawn(
        mut self,
        peer_address: &str,
        controller: SetOnce<Controller>,
        started: SetOnce<Option<Broker>>,
    ) -> Task {
        self.hosts.extend(Address::parse(peer_address, 0).map(|address| address.host));
        let executor = Arc::clone(&self.world.executor);
        let run = async move {
            let Err(error) = self.run(&controller, &started).await;
            self.world.executor.failure().report(error);
            pending().await
        };
        executor.spawn_essential("node.security", Box::pin(run))
    }

    async fn run(
        &mut self,
        controller: &SetOnce<Controller>,
        started: &SetOnce<Option<Broker>>,
    ) -> Result<std::convert::Infallible, StartError> {
        let mut caught_up = std::pin::pin!(wait_until_caught_up(controller, started, MetadataIndex::default()));
        let mut images = None;
        let mut is_caught_up = false;
        loop {
            self.renew_certificate();
            tokio::select! {
                biased;
                current = &mut caught_up, if !is_caught_up => (images, is_caught_up) = (Some(current), true),
                // A controller has metadata on its disk, which counts even if it cannot reach the other nodes.
                controller = controller.wait(), if images.is_none() => images = Some(controller.watch_image()),
                () = wait_for_stage_above(images.as_mut(), self.state.stage) => {}
                () = sleep(SECRET_RELOAD_INTERVAL) => self.reload_secret().await,
            }
            let Some(image) = images.as_ref().map(|images| Arc::clone(&images.borrow())) else { continue };
            if image.security_stage() > self.state.stage {
                self.raise_stage(image.security_stage()).await?;

                // A stage from the controller can be newer than the broker's registration. Until the broker has it too,
                // its metadata would seem to be rolled back, and it would reject every password.
                if !is_caught_up && !Mutant::StageAheadOfBroker.is_enabled() {
                    caught_up.set(wait_until_caught_up(controller, started, image.applied()));
                }
            }
            if is_caught_up {
                self.security.updates().is_caught_up.send_replace(true);
                self.reconcile(controller.get().ok(), started.get().ok().and_then(Option::as_ref)).await?;
            }
        }
    }

    /// Saves a higher security stage to `security.toml`, and then applies it to the node's ports.
    async fn raise_stage(&mut self, stage: SecurityStage) -> Result<(), StartError> {
        self.state.stage = stage;
        if stage >= SecurityStage::PeerTlsRequired && self.security.cluster_secret().is_none() {
            // The node cannot go on, and must not serve anyone while it writes the file.
            self.publish();
            self.save().await?;
            return Err(SecurityError::MissingSecret { path: self.secret_path() }.into());
        }
        self.save().await?;
        self.update_client_files().await;
        self.publish();
        info!(event = "security.stage_applied", %stage, "applied the cluster's security stage");
        Ok(())
    }

    /// Lets the node start serving clients, and asks the controller to raise the security stage if the metadata is
    /// below the stage that this node needs. Call this only once the node has caught up with the metadata.
    async fn reconcile(&mut self, controller: Option<&Controller>, broker: Option<&Broker>) -> Result<(), StartError> {
        if self.state.is_secure && self.state.stage == SecurityStage::Open {
            if let Some(controller) = controller.filter(|controller| is_only_node(controller)) {
                let image = controller.image();
                if has_unverified_access(&image) {
                    return Err(SecurityError::UnverifiedAccess { listing: list_access(&image) }.into());
                }
                return match self.submit_stage(SecurityStage::Locked, Some(controller), None).await {
                    Some(SubmitError::Rejected(rejection)) => Err(SecurityError::Rejected(rejection).into()),
                    _ => Ok(()),
                };
            }
            // Forget the settings, so that the node can return to its cluster without them.
            self.state = SavedState::default();
            self.save().await?;
            return Err(SecurityError::OpenCluster.into());
        }
        self.save().await?;
        if !self.is_settled() {
            // The clients that have been waiting must find the ports in their new state.
            self.publish_as(true);
            self.settled.set(());
        }
        // A restore or `dohle quorum recover` can bring back metadata from before the cluster was locked.
        let stage = self.state.stage;
        let controller = controller.filter(|it| it.is_active() && it.image().security_stage() < stage);
        let broker = broker.filter(|it| self.security.is_rolled_back(&it.image()));
        if controller.is_some() || broker.is_some() {
            let error = self.submit_stage(stage, controller, broker).await.map(|error| error.to_string());
            warn!(
                event = "security.stage_rolled_back",
                %stage,
                error,
                "the metadata had lost the security stage, so this node submitted it again. Check all users and ACLs"
            );
        }
        Ok(())
    }

    /// Submits a higher security stage to `controller`, or else to the active controller through `broker`.
    /// Returns the error, if there is one. `run` retries periodically until the metadata has the stage.
    async fn submit_stage(
        &self,
        stage: SecurityStage,
        controller: Option<&Controller>,
        broker: Option<&Broker>,
    ) -> Option<SubmitError> {
        let command = Command::SetSecurityStage(self.stage_request(stage)?);
        let origin = RecordOrigin { principal: "node".to_owned(), api: "Secure".to_owned(), ..Default::default() };
        match controller {
            Some(controller) => controller.submit(command, origin).await.err().map(|error| match error {
                DecisionError::Rejected { rejection, .. } => SubmitError::Rejected(rejection),
                error => SubmitError::Unknown(error.to_string()),
            }),
            None => broker?.submit(&command, &origin, SECRET_RELOAD_INTERVAL).await.err(),
        }
    }

    fn stage_request(&self, stage: SecurityStage) -> Option<SetSecurityStage> {
        let admin_credentials = self.security.cluster_secret()?.admin_credentials(&*self.world.entropy);
        Some(SetSecurityStage { stage, admin_credentials })
    }

    fn publish(&self) {
        self.publish_as(self.is_settled());
    }

    /// Applies the security settings and stage to the peer, admin and Kafka ports. The stage is published last, because
    /// `dohle cluster secure` takes it as confirmation that this node is done.
    fn publish_as(&self, is_settled: bool) {
        let updates = self.security.updates();
        let stage = self.state.stage;
        if self.state.locks_ports() || stage >= SecurityStage::PeerTlsRequired {
            self.security.peers.require();
        }

        // This comes before the lock, so that there is no moment at which a registry client is wrongly turned away.
        let admits_anonymous = is_settled && !self.state.locks_ports() && stage < SecurityStage::ClientTlsRequired;
        updates.admits_anonymous_clients.send_replace(admits_anonymous);

        let is_locked = self.needs_admin_lock() || !is_settled;
        updates.is_admin_locked.send_if_modified(|current| std::mem::replace(current, is_locked) != is_locked);
        updates.stage.send_if_modified(|current| std::mem::replace(current, stage) != stage);
    }

    /// Loads the secret file if it has changed. If it is invalid or gone, the node keeps the secret that it has.
    async fn reload_secret(&mut self) {
        let path = self.secret_path();
        let current = self.security.cluster_secret();
        let file = path.clone();
        let result = match self.on_worker(move |disk, _| read_secret(disk, &file)).await {
            Ok(secret) if secret.as_ref() == current.as_deref() => Ok(()),
            Ok(Some(secret)) => match self.install(secret) {
                Ok(()) => {
                    self.update_client_files().await;
                    Ok(())
                }
                Err(error) => Err(error),
            },
            Ok(None) => Err(io::ErrorKind::NotFound.into()),
            Err(error) => Err(error),
        };
        let problem = result.err().map(|error: io::Error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != self.last_problem) {
            warn!(
                event = "security.secret_reload_failed",
                path = %path.display(),
                error,
                "failed to read the secret file. The node keeps any secret that it has already loaded"
            );
        }
        self.last_problem = problem;
    }

    /// Starts using a secret file's contents.
    fn install(&mut self, secret: ClusterSecret) -> io::Result<()> {
        self.security.peers.set_secrets(&secret.peer_secrets)?;
        let fingerprints: Vec<_> = secret.fingerprints().iter().map(ToString::to_string).collect();
        let certificate = secret.ca_certificate.clone();
        let previous = self.security.updates().secret.send_replace(Some(Arc::new(secret)));
        if previous.as_ref().is_none_or(|previous| previous.ca_certificate != certificate) {
            self.issued_at = WallMillis::default();
        }
        // The metadata in the data directory will hold credentials. Only the directory's owner can restrict it.
        if previous.is_none()
            && let Err(error) = self.world.disk.make_dir_private(&self.data_dir)
        {
            warn!(event = "security.data_dir_shared", %error, "failed to make the data directory private");
        }
        info!(event = "security.secret_loaded", fingerprints = fingerprints.join(","), "loaded the secret file");
        Ok(())
    }

    /// Issues a TLS certificate for this node if it has none from the current certificate authority, or if the last one
    /// has reached `CERTIFICATE_RENEWAL_AGE`.
    fn renew_certificate(&mut self) {
        let now = self.world.clock.now();
        let is_due = now < self.issued_at || now.abs_diff(self.issued_at) >= CERTIFICATE_RENEWAL_AGE;
        let Some(secret) = self.security.cluster_secret().filter(|_| is_due) else { return };
        // With a wildcard listener, clients are told the address that they dialled, which is probably this one.
        self.hosts.extend(self.world.network.own_address().map(|address| address.to_string()));
        self.hosts.sort();
        self.hosts.dedup();
        match issue_certificate(&self.world, &secret, &self.hosts) {
            Ok(certificate) => {
                self.issued_at = now;
                self.security.updates().certificate.send_replace(Some(Arc::new(certificate)));
                let hosts = self.hosts.join(",");
                info!(event = "security.certificate_issued", hosts, "issued a certificate for this node");
            }
            Err(error) => warn!(event = "security.certificate_failed", %error, "failed to issue a certificate"),
        }
    }

    /// Writes `ca.pem` and `client.properties` for clients, once the cluster has an `admin` user. A failure is only
    /// logged, because the node can run without them.
    async fn update_client_files(&self) {
        let stage = self.state.stage;
        let has_admin = stage >= SecurityStage::Audit || self.state.is_secure && stage == SecurityStage::Open;
        let Some(secret) = self.security.cluster_secret().filter(|_| has_admin) else { return };
        if let Err(error) = self.on_worker(move |disk, dir| write_client_files(disk, dir, &secret, stage)).await {
            warn!(event = "security.client_files_failed", %error, "failed to write ca.pem and client.properties");
        }
    }

    /// Writes `security.toml` if it is out of date.
    async fn save(&mut self) -> Result<(), StartError> {
        if self.state != self.saved {
            let state = self.state.clone();
            let written = self.on_worker(move |disk, dir| state.write(disk, dir)).await;
            written.map_err(|cause| StartError::DataDirectory { path: self.data_dir.clone(), cause })?;
            self.saved = self.state.clone();
        }
        Ok(())
    }

    /// Runs `job` on a worker thread, passing it the disk and the data directory. Blocking on I/O here would stall
    /// Raft, which shares this task's thread.
    async fn on_worker<T: Send + 'static>(&self, job: impl FnOnce(&dyn Disk, &Path) -> T + Send + 'static) -> T {
        let disk = Arc::clone(&self.world.disk);
        let data_dir = self.data_dir.clone();
        self.worker.call(move || job(&*disk, &data_dir)).await
    }

    fn secret_path(&self) -> PathBuf {
        self.security.secret_file.clone()
    }

    fn needs_admin_lock(&self) -> bool {
        self.state.locks_ports() || self.state.stage >= SecurityStage::Audit
    }

    fn is_settled(&self) -> bool {
        self.settled.get().is_ok()
    }
}

/// Returns whether `image` is of an open cluster and has users or ACLs. Anyone could have created them.
fn has_unverified_access(image: &Image) -> bool {
    image.security_stage() == SecurityStage::Open && !(image.users().is_empty() && image.acls().is_empty())
}

/// Lists the users and ACLs for the operator to check. The user `admin` is included, because it is not built in yet.
fn list_access(image: &Image) -> String {
    let users = image.users().names().map(|name| format!("user {name}"));
    let acls = image.acls().iter().map(|acl| format!("ACL {acl}"));
    let mut entries = users.chain(acls);
    let listed = entries.by_ref().take(MAX_LISTED_ACCESS);
    let mut lines: Vec<String> = listed.map(|entry| excerpt(&entry).to_string()).collect();
    let omitted = entries.count();
    if omitted > 0 {
        lines.push(format!("and {omitted} more"));
    }
    format!(":\n  {}", lines.join("\n  "))
}

/// Waits until the node has all metadata that was committed before it started, and returns the source of that metadata.
/// A broker must also have reached `index`, which the node's controller has applied.
async fn wait_until_caught_up(
    controller: &SetOnce<Controller>,
    started: &SetOnce<Option<Broker>>,
    index: MetadataIndex,
) -> ImageReceiver {
    match started.wait().await {
        Some(broker) => {
            broker.wait_until_caught_up().await;
            broker.wait_for_index(index).await;
            broker.images()
        }
        None => {
            let controller = controller.wait().await;
            while !(controller.is_fresh() && controller.is_current()) {
                sleep(CATCH_UP_POLL_INTERVAL).await;
            }
            controller.watch_image()
        }
    }
}

async fn wait_for_stage_above(images: Option<&mut ImageReceiver>, stage: SecurityStage) {
    let Some(images) = images else { return pending().await };
    if images.wait_for(|image| image.security_stage() > stage).await.is_err() {
        pending().await // the node is stopping
    }
}

/// Returns whether the cluster has no controller and no broker other than this node.
fn is_only_node(controller: &Controller) -> bool {
    let [voter] = &controller.voters()[..] else { return false };
    controller.is_voter() && controller.image().nodes().iter().all(|node| node.id == voter.node)
}

/// Returns the hosts by which clients may reach this node, as far as the configuration shows them.
fn configured_hosts(config: &NodeConfig) -> Vec<String> {
    let listeners = config.listeners.iter().flat_map(|listener| listener.advertised.iter().chain([&listener.bind]));
    let addresses = listeners.chain([&config.admin_listen]).chain(&config.schema_registry_listen);
    let addresses = addresses.filter(|address| !address.is_wildcard());
    let local = ["localhost", "127.0.0.1", "::1"].into_iter().chain(config.hostname.as_deref());
    let additional = config.settings.list(key!("dohle.certificate.hosts")).iter().map(String::as_str);
    let hosts = addresses.map(|address| address.host.as_str()).chain(local).chain(additional);
    hosts.filter(|host| host.is_ascii() && !host.is_empty()).map(str::to_owned).collect()
}
