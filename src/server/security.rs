//! The security state of a node, which its Kafka, admin and peer ports share.
//!
//! The ports only read this state. The task in `node/security.rs` updates it from the secret file and the metadata.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use super::audit::AuditLog;
use super::authorizer::NodeAuthorizer;
use super::login::Logins;
use super::plaintext::PlaintextClients;
use crate::base::World;
use crate::config::ResolvedConfig;
use crate::metadata::Image;
use crate::metadata::security::SecurityStage;
use crate::peer_transport::{PeerFailure, PeerTls};
use crate::security::Principal;
use crate::security::login::{Login, UnusableName};
use crate::security::secret::ClusterSecret;
use crate::telemetry::Exposition;
use crate::tls::ServerTls;

/// A node's security state. Clones share it.
#[derive(Clone)]
pub struct NodeSecurity {
    /// The security stage that this node applies to clients. It never decreases, and is saved to disk before it appears
    /// here.
    pub stage: watch::Receiver<SecurityStage>,
    /// The certificate that the node issued to itself. `None` until the node has a secret file.
    pub certificate: watch::Receiver<Option<Arc<CertifiedKey>>>,
    /// The last valid contents of the secret file. It has the fingerprints of the peer secrets, the certificate
    /// authority and the initial credentials of the `admin` user.
    pub(crate) secret: watch::Receiver<Option<Arc<ClusterSecret>>>,
    /// The path at which the node looks for its secret file.
    pub secret_file: PathBuf,
    /// The TLS keys for connections between nodes, and whether those connections must use TLS.
    pub peers: PeerTls,
    /// The listener name and the TLS configuration of the admin port, so that a Kafka request can reload its stores.
    pub(crate) admin_tls: Arc<OnceLock<(String, ServerTls)>>,
    pub authorizer: NodeAuthorizer,
    pub logins: Logins,
    pub audit: AuditLog,
    /// The callers of the schema registry's port that have recently sent a request without a login.
    pub(crate) anonymous_registry_clients: PlaintextClients,
    /// The callers of `/metrics` that have recently sent a request without a login.
    pub(crate) anonymous_scrapers: PlaintextClients,
    updates: Arc<SecurityUpdates>,
}

/// The sending ends of the state in [`NodeSecurity`].
#[derive(Default)]
pub struct SecurityUpdates {
    pub stage: watch::Sender<SecurityStage>,
    pub certificate: watch::Sender<Option<Arc<CertifiedKey>>>,
    pub(crate) secret: watch::Sender<Option<Arc<ClusterSecret>>>,
    pub is_admin_locked: watch::Sender<bool>,
    /// Whether the node knows that its cluster does not require TLS of clients yet, and was not started locked.
    pub admits_anonymous_clients: watch::Sender<bool>,
    /// Whether the node has applied all metadata that was committed before it started, and its broker has applied
    /// every stage that the node has taken from its controller.
    pub is_caught_up: watch::Sender<bool>,
}

impl NodeSecurity {
    /// Creates the security state of an unsecured node, which has no secret file and is at stage `Open`.
    pub fn open(world: &World, settings: &ResolvedConfig) -> Self {
        let updates = Arc::new(SecurityUpdates::default());
        let audit = AuditLog::new(world, settings);
        Self {
            stage: updates.stage.subscribe(),
            certificate: updates.certificate.subscribe(),
            secret: updates.secret.subscribe(),
            secret_file: PathBuf::new(),
            peers: PeerTls::default(),
            admin_tls: Arc::default(),
            authorizer: NodeAuthorizer::new(settings, updates.stage.subscribe(), audit.clone()),
            logins: Logins::new(world, settings),
            audit,
            anonymous_registry_clients: PlaintextClients::default(),
            anonymous_scrapers: PlaintextClients::default(),
            updates,
        }
    }

    /// Returns whether requests on the admin port need credentials. This can become true while the node runs.
    pub fn is_admin_locked(&self) -> bool {
        *self.updates.is_admin_locked.borrow()
    }

    /// Returns whether the security stage lets callers of the schema registry and of `/metrics` stay anonymous, even if
    /// the admin port is locked. `known` is the stage in the node's metadata, which the applied stage can lag behind.
    pub(crate) fn admits_anonymous_clients(&self, known: SecurityStage) -> bool {
        known < SecurityStage::ClientTlsRequired && *self.updates.admits_anonymous_clients.borrow()
    }

    /// Returns a receiver for the value of [`Self::is_admin_locked`].
    pub(crate) fn watch_admin_lock(&self) -> watch::Receiver<bool> {
        self.updates.is_admin_locked.subscribe()
    }

    /// Returns the security stage that this node has saved in its data directory and applied to its peer port.
    pub(crate) fn applied_stage(&self) -> SecurityStage {
        *self.stage.borrow()
    }

    /// Returns whether `image` has a lower security stage than this secured node, as after restoring an old backup.
    /// Anyone may have created the users in such metadata, so they must not log in.
    pub(crate) fn is_rolled_back(&self, image: &Image) -> bool {
        let stage = self.applied_stage();
        stage >= SecurityStage::Audit && image.security_stage() < stage
    }

    /// Waits until `is_caught_up` is set. Before that, [`Self::is_rolled_back`] can also mean that the broker lags.
    pub(crate) async fn wait_until_caught_up(&self) {
        let mut caught_up = self.updates.is_caught_up.subscribe();
        // This cannot fail, because `self` holds the sender.
        drop(caught_up.wait_for(|is_caught_up| *is_caught_up).await);
    }

    /// Turns the name in a token, a certificate or a JAAS configuration into a login. Every port must use this function
    /// for such names. `known` is the security stage in the node's metadata, which the applied stage can lag behind.
    pub(crate) fn accept_external(&self, principal: Principal, known: SecurityStage) -> Result<Login, UnusableName> {
        let stage = self.applied_stage().max(known);
        Login::external(principal, stage, self.authorizer.configured_policy())
    }

    /// Returns whether `principal`, who may alter the cluster, may also change the credentials of `user`. A locked
    /// admin port gives metadata backups only to super users, so no other user may take over a super user's account.
    pub(crate) fn may_alter_user(&self, principal: &Principal, user: &str) -> bool {
        let is_protected = self.is_admin_locked() && self.authorizer.is_super_user(&Principal::user(user));
        !is_protected || !self.authorizer.is_enabled() || self.authorizer.is_super_user(principal)
    }

    /// Returns the last valid contents of the secret file, if the node has one.
    pub(crate) fn cluster_secret(&self) -> Option<Arc<ClusterSecret>> {
        self.secret.borrow().clone()
    }

    /// Returns the secret that signs and verifies delegations, or `None` while anyone could get this node to sign one.
    pub(crate) fn delegation_secret(&self) -> Option<Arc<ClusterSecret>> {
        self.cluster_secret().filter(|_| self.peers.is_required() && self.is_admin_locked())
    }

    /// Writes the metrics for this node's security stage, its audit log and its connections to other nodes.
    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        self.audit.write_metrics(out);
        out.gauge("dohle_security_stage", "The security stage that this node applies, from 0 (open) to 5 (locked).")
            .value(self.applied_stage().code());
        let mut connections = out.gauge(
            "dohle_peer_connections",
            "Open connections to and from other nodes, for each loaded secret and for plaintext (`none`).",
        );
        connections.sample(&[("secret", &"none")], self.peers.count_connections(None));
        for secret in self.cluster_secret().iter().flat_map(|secret| secret.fingerprints()) {
            connections.sample(&[("secret", &secret)], self.peers.count_connections(Some(secret)));
        }
        let mut failures = out.counter(
            "dohle_peer_authentication_failures_total",
            "Connections to and from other nodes that failed to authenticate.",
        );
        for reason in PeerFailure::ALL {
            failures.sample(&[("reason", &reason.label())], self.peers.count_failures(reason));
        }
    }

    /// Returns the senders that change this state. Only the task in `node/security.rs` and tests may use them.
    pub fn updates(&self) -> &SecurityUpdates {
        &self.updates
    }
}
