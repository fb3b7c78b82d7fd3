//! Settings that decide what is committed and who may lead. Controller, leaders and followers must read them alike, so
//! only the cluster's metadata counts. What a node is started with goes there if the cluster has nothing yet.

use super::load::Resolved;
use super::problem::Origin;

const DURABILITY: &str = "dohle.durability";

/// Their names as keys of a server.
pub const AGREED: [&str; 3] = ["min.insync.replicas", "unclean.leader.election.enable", DURABILITY];

/// Those that a node was started with, and their values.
pub fn agreed_settings(settings: &Resolved) -> Vec<(String, String)> {
    let value = |key| match key {
        // Kafka's way to say it.
        DURABILITY if settings.number("log.flush.interval.messages") == 1 => Some("fsync".to_owned()),
        _ => settings.setting(key).filter(|it| it.origin != Origin::Default).map(|it| it.value.to_string()),
    };
    AGREED.into_iter().filter_map(|key| Some((key.to_owned(), value(key)?))).collect()
}
