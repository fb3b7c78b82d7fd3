//! Reloads a key store or trust store when a client sets its path to the value that it already has.
//!
//! ```text
//! kafka-configs --bootstrap-server localhost:9092 --entity-type brokers --entity-name 1 \
//!     --alter --add-config listener.name.ssl.ssl.keystore.location=/etc/dohle/broker.pem
//! ```
//!
//! Scripts that renew certificates do this, because Kafka does not watch the files. Clients send such a change to the
//! broker that it names. That broker removes the path from the change, so the path never reaches the metadata. Every
//! other `ssl.*` value goes to the controller, which rejects it if the broker uses TLS.

use tokio::time::timeout;

use crate::config::{ResolvedConfig, Value};
use crate::controller::ConfigOperation;
use crate::kafka_wire::ErrorCode;
use crate::server::kafka::limits::ALTER_CONFIGS_TIMEOUT;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::request::api_error::ApiError;
use crate::tls::{ServerTls, TlsError};

const PATH_KEYS: [&str; 2] = ["ssl.keystore.location", "ssl.truststore.location"];

/// The listeners whose stores a request reloads, with their names.
#[derive(Default)]
pub(crate) struct StoreReload {
    listeners: Vec<(String, ServerTls)>,
}

impl StoreReload {
    /// Removes the operations that set a store's path to its current value, and returns the reload that they ask for.
    pub(crate) fn extract(context: &ListenerContext, operations: &mut Vec<(String, ConfigOperation)>) -> Self {
        let mut listeners = Vec::new();
        let mut all_paths = Vec::new();
        for (name, tls) in context.metrics.tls.iter().chain(context.security.admin_tls.get()) {
            let paths = current_paths(context.settings(), name);
            if operations.iter().any(|operation| sets_one_of(operation, &paths)) {
                listeners.push((name.clone(), tls.clone()));
            }
            all_paths.extend(paths);
        }
        operations.retain(|operation| !sets_one_of(operation, &all_paths));
        Self { listeners }
    }

    /// Checks that every listener could load its stores, and changes nothing.
    pub(crate) async fn check(&self) -> Result<(), ApiError> {
        for (name, tls) in &self.listeners {
            wait_for_stores(name, tls.check_stores()).await?;
        }
        Ok(())
    }

    /// Reloads the stores. When this succeeds, new connections get the new certificates.
    pub(crate) async fn apply(&self) -> Result<(), ApiError> {
        for (name, tls) in &self.listeners {
            wait_for_stores(name, tls.reload_stores()).await?;
        }
        Ok(())
    }
}

/// Returns the keys that name a store of `listener`, each with its current value. A key without a prefix is included
/// only if the listener uses that path.
fn current_paths(settings: &ResolvedConfig, listener: &str) -> Vec<(String, String)> {
    let mut paths = Vec::new();
    for key in PATH_KEYS {
        let shared = settings.setting(key).map(|setting| &setting.value);
        let own = settings.listener_setting(listener, key).map(|setting| &setting.value);
        let Some(path) = own.or(shared).filter(|path| **path != Value::Unset) else { continue };
        paths.push((format!("listener.name.{listener}.{key}"), path.to_string()));
        if shared == Some(path) {
            paths.push((key.to_owned(), path.to_string()));
        }
    }
    paths
}

fn sets_one_of((key, operation): &(String, ConfigOperation), paths: &[(String, String)]) -> bool {
    let ConfigOperation::Set(value) = operation else { return false };
    paths.iter().any(|(name, path)| name.eq_ignore_ascii_case(key) && path == value)
}

/// Waits until `loading` has read a listener's stores, which may be on a disk that hangs.
async fn wait_for_stores(listener: &str, loading: impl Future<Output = Result<(), TlsError>>) -> Result<(), ApiError> {
    let Ok(outcome) = timeout(ALTER_CONFIGS_TIMEOUT, loading).await else {
        let message = format!("Timed out while loading the certificates of listener {listener}.");
        return Err(ApiError::new(ErrorCode::RequestTimedOut, message));
    };
    outcome.map_err(|TlsError { problem, hint }| {
        let message = format!("Listener {listener} keeps its previous certificates: {problem}; {hint}");
        ApiError::new(ErrorCode::InvalidConfig, message)
    })
}
