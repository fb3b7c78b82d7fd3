//! What becomes of settings that all nodes must read alike (`config/agreed.rs`), when a broker starts with them.

use std::time::Duration;

use tracing::warn;

use super::Broker;
use super::link::{SubmitError, itself};
use crate::base::limits::COMMAND_PATIENCE_MS;
use crate::config::agreed_settings;
use crate::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget};
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, UNCLEAN_LEADER_ELECTION};

/// Has the cluster take those that it has none of, and warns of those that it overrules. No file can allow unclean
/// elections in this way: an operator may have taken that away since.
pub(super) async fn tell_of_settings(broker: &Broker, image: &Image) -> Result<(), SubmitError> {
    let mut operations = Vec::new();
    for (key, value) in agreed_settings(broker.settings()) {
        let of_cluster = image.configs().value(&ConfigScope::Cluster, &key);
        match of_cluster.or((key == UNCLEAN_LEADER_ELECTION).then_some("false")) {
            None => operations.push((key, ConfigOperation::Set(value))),
            Some(in_force) if in_force == value => {}
            Some(in_force) => warn!(
                event = "config.overruled",
                key,
                value,
                in_force,
                "the cluster's value counts: change it with kafka-configs --entity-type brokers --entity-default"
            ),
        }
    }
    if operations.is_empty() {
        return Ok(());
    }
    let request = Command::AlterConfigs(AlterConfigs::of(ConfigTarget::Cluster, operations));
    broker.submit(&request, &itself("AlterConfigs"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}
