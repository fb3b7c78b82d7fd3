//! Reconciles a starting broker's values of cluster-wide settings (`config/cluster_settings.rs`) with the cluster's
//! values.

use std::time::Duration;

use tracing::warn;

use crate::base::limits::COMMAND_TIMEOUT_MS;
use crate::broker::Broker;
use crate::broker::controller_client::link::{SubmitError, broker_origin};
use crate::config::cluster_settings;
use crate::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget};
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, UNCLEAN_LEADER_ELECTION};

/// Submits the settings that the cluster has no value for, and warns about those that the cluster overrides.
/// A configuration file cannot enable unclean elections this way, because an operator may have disabled them since.
pub(crate) async fn sync_cluster_settings(broker: &Broker, image: &Image) -> Result<(), SubmitError> {
    let mut operations = Vec::new();
    for (key, value) in cluster_settings(broker.settings()) {
        let cluster_value = image.configs().value(&ConfigScope::Cluster, &key);
        match cluster_value.or((key == UNCLEAN_LEADER_ELECTION).then_some("false")) {
            None => operations.push((key, ConfigOperation::Set(value))),
            Some(effective) if effective == value => {}
            Some(effective) => warn!(
                event = "config.overridden_by_cluster",
                key,
                value,
                effective,
                "ignored a local setting that differs from the cluster's value. Change it with kafka-configs \
                 --entity-type brokers --entity-default"
            ),
        }
    }
    if operations.is_empty() {
        return Ok(());
    }
    let request = Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Cluster, operations));
    broker.submit(&request, &broker_origin("AlterConfigs"), Duration::from_millis(COMMAND_TIMEOUT_MS)).await.map(drop)
}
