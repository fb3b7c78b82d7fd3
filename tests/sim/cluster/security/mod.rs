//! Simulates a secured cluster, and checks that its clients achieve only what the ACLs and passwords allow.
//!
//! ```text
//!   administrator.rs ── changes ACLs and passwords ──► nodes ── metadata log ──► model.rs
//!   users.rs ────────── log in, produce, fetch, … ───► nodes                        ▲
//!      └─────────────── what each broker accepted or rejected ──────────────────────┘
//! ```
//!
//! The cluster is either locked from the start, or starts open and is locked stage by stage (`conversion.rs`). In both
//! cases, `probes.rs` tries to use every port without credentials. The usual producers, consumers, faults and checks
//! run too, so no acknowledged record may be lost.

mod administrator;
mod conversion;
mod credentials;
mod model;
mod probes;
mod users;

use std::collections::BTreeSet;
use std::future::pending;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dohle::base::World;
use dohle::node::RunningNode;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use super::node::{DATA_DIR, NAMES};
use super::{Cluster, Phase, Protection, Workload};
use crate::runner::Coverage;
use crate::world::Machine;
use crate::world::rng::SharedRng;
pub use credentials::{admin_runtime, prepare_node, write_secret};
use model::Model;

/// The restricted users.
const USERS: [&str; 2] = ["alice", "bob"];
/// The value of `connections.max.reauth.ms`.
const LOGIN_LIFETIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[
        ("acknowledged", 100),
        ("leader changes", 1),
        ("granted requests", 50),
        ("denied requests", 20),
        ("attributed changes", 20),
        ("expired logins", 2),
        ("fetch session attacks", 3),
        ("refused probes", 9),
    ],
    required_in_set: &[
        "denials by a DENY",
        "denials after a revocation",
        "rejected passwords",
        "renewed logins",
        "revoked logins",
        "forwarded changes",
        "stage crashes",
        "served Kafka probes",
        "served Admin probes",
        "served Peer probes",
    ],
};

/// The security state that the cluster has reported to its operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Progress {
    Open,
    /// All nodes accept logins, but may not enforce ACLs yet.
    LoginsOffered,
    Locked,
}

/// The security state that the simulated clients and the checks share.
pub struct Security {
    progress: watch::Sender<Progress>,
    model: Mutex<Model>,
    /// The nodes to which the operator has copied the secret file during a conversion.
    secret_holders: Mutex<BTreeSet<&'static str>>,
}

impl Security {
    pub fn new(workload: Workload) -> Self {
        let progress = if workload.protection == Protection::Locked { Progress::Locked } else { Progress::Open };
        Self { progress: watch::Sender::new(progress), model: Mutex::default(), secret_holders: Mutex::default() }
    }

    pub fn offers_logins(&self) -> bool {
        *self.progress.borrow() >= Progress::LoginsOffered
    }

    pub fn is_locked(&self) -> bool {
        *self.progress.borrow() == Progress::Locked
    }

    pub fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().expect("lock poisoned")
    }

    fn secret_holders(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.secret_holders.lock().expect("lock poisoned")
    }
}

/// Runs the administrator, the restricted users, the probes and, in an open cluster, the conversion.
pub async fn run(cluster: &Cluster, machine: &Machine, rng: SharedRng) {
    let world = &machine.boot_process();
    while cluster.phase() < Phase::Faults {
        sleep(POLL_INTERVAL).await;
    }
    let clients = async {
        while !cluster.security.offers_logins() && is_running(cluster) {
            sleep(POLL_INTERVAL).await;
        }
        let pairs = USERS.into_iter().flat_map(|user| (0..NAMES.len()).map(move |host| (user, host)));
        let users = join_all(pairs.map(|(user, host)| users::run(cluster, world, user, host, rng.fork())));
        tokio::join!(Box::pin(administrator::run(cluster, world, rng.fork())), users);
    };
    let renewal = Box::pin(conversion::renew_dead_letter_topic(cluster));
    let conversion = Box::pin(conversion::run(cluster, world, rng.fork()));
    tokio::join!(clients, conversion, renewal, probes::run(cluster, world, rng.fork()));
    check_audit_logs(cluster);
}

/// Checks that no node has written a password to its audit log.
fn check_audit_logs(cluster: &Cluster) {
    let mut text = String::new();
    for host in &cluster.hosts {
        let dir = Path::new(DATA_DIR).join("audit");
        host.machine.disk.visit_files(&dir, |_, bytes| text.push_str(&String::from_utf8_lossy(bytes)));
    }
    if let Some(line) = text.lines().find(|line| credentials::contains_password(line)) {
        cluster.report_violation(format!("an audit log contains a password: {line}"));
    }
}

/// Runs next to a node for as long as its process lives. Passes the node's metadata log to the model, and copies the
/// secret file to a node that has to be converted.
pub async fn accompany(cluster: &Cluster, host: usize, world: &World, node: &RunningNode) {
    if cluster.workload.is_secured() {
        tokio::join!(model::follow_log(cluster, node.controller()), conversion::copy_secret(cluster, host, world));
    }
    pending().await
}

/// Returns whether the clients should keep sending requests.
fn is_running(cluster: &Cluster) -> bool {
    cluster.phase() <= Phase::Recovery
}
