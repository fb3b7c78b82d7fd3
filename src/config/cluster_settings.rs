//! Settings that must be the same on all nodes, because they decide which guarantees the cluster gives.
//!
//! They are read only from the cluster metadata. A node's startup value is stored there if the cluster has none yet.

use super::key_name::key;
use super::load::ResolvedConfig;
use super::problem::Origin;

const DURABILITY: &str = "dohle.durability";

/// The config keys that must be the same on all nodes, and are therefore read only from the cluster metadata.
pub(crate) const CLUSTER_SETTING_KEYS: [&str; 4] =
    ["min.insync.replicas", "unclean.leader.election.enable", DURABILITY, "dohle.transaction.min.version"];

/// Returns the cluster-wide settings (`CLUSTER_SETTING_KEYS`) that are set in this node's startup configuration.
pub(crate) fn cluster_settings(settings: &ResolvedConfig) -> Vec<(String, String)> {
    let flushes_every_record = settings.number(key!("log.flush.interval.messages")) == 1;
    let value = |key| match key {
        // Kafka users get fsync durability by setting log.flush.interval.messages=1, so treat that as `fsync`.
        DURABILITY if flushes_every_record => Some("fsync".to_owned()),
        _ => settings.setting(key).filter(|it| it.origin != Origin::Default).map(|it| it.value.to_string()),
    };
    CLUSTER_SETTING_KEYS.into_iter().filter_map(|key| Some((key.to_owned(), value(key)?))).collect()
}
