//! Writes the first metadata records of a new cluster, and the first record of each new active controller.

use super::draft::Draft;
use super::{Rejection, RejectionCode, SetSecurityStage, configs, features, users};
use crate::base::ids::{BootstrapId, BrokerEpoch, ClusterIdentity, ControllerEpoch, DirectoryId, NodeId, ProducerId};
use crate::metadata::MetadataRecord;
use crate::metadata::configs::ConfigScope;
use crate::metadata::record::Activation;

/// A request to bootstrap the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateCluster {
    pub cluster: ClusterIdentity,
    /// The initial members of the controller quorum. Their node ids are never assigned to other nodes.
    pub initial_voters: Vec<(NodeId, DirectoryId)>,
    /// Cluster-wide settings that override each node's configuration file. They ensure, for example, that partition
    /// leaders and the controller use the same `min.insync.replicas`. See replication rule R7.
    pub configs: Vec<(String, String)>,
    /// The stage and the `admin` user of a cluster that is secure from its first record, and so is never open.
    pub security: Option<SetSecurityStage>,
}

pub(super) fn create_cluster(draft: &mut Draft<'_>, request: &CreateCluster) -> Result<(), Rejection> {
    if let Some(cluster) = draft.image().cluster().id {
        return Err(RejectionCode::DuplicateResource.because(format!("cluster {cluster} already exists")));
    }
    let ClusterIdentity { id, bootstrap, .. } = request.cluster;
    draft.record(MetadataRecord::ClusterCreated { cluster: id });
    draft.record(MetadataRecord::FeatureLevelSet { level: features::initial_level(draft) });
    let next = first_producer_id(bootstrap);
    draft.record(MetadataRecord::ProducerIdsAllocated { node: NodeId(0), epoch: BrokerEpoch(0), next });
    request.security.iter().try_for_each(|security| users::set_stage(draft, security))?;
    for (node, directory) in &request.initial_voters {
        draft.record(MetadataRecord::NodeIdAllocated { node: *node, directory: *directory });
    }
    for (key, value) in &request.configs {
        let scope = ConfigScope::Cluster;
        let key = configs::to_name(key)?;
        let value = configs::to_value(value)?;
        draft
            .check_config(&scope, &key, &value)
            .map_err(|error| RejectionCode::InvalidConfig.because(error.message))?;
        draft.record(MetadataRecord::ConfigSet { scope, key, value });
    }
    Ok(())
}

/// Picks the cluster's first producer id at random. It leaves 2^32 ids below it for Kafka, and as many above it before
/// the transactional bit. All ids are therefore below 2^53, so JSON tools can read them without rounding.
///
/// Adopted logs contain another cluster's producer ids. If this cluster reused them, a new batch could be mistaken for
/// a duplicate and dropped. Rule M7 takes the ids that are already allocated here for this cluster's own, so the low
/// bits are random too.
pub fn first_producer_id(bootstrap: BootstrapId) -> ProducerId {
    let random = u128::from_be_bytes(bootstrap.0.0);
    let high = 1 + (random & 0xf_ffff) as i64 % 0xf_fffe;
    let low = i64::from((random >> 20) as u32);
    ProducerId((high << 32) + low)
}

pub(super) fn activate(draft: &mut Draft<'_>, node: NodeId) {
    let activation = draft.image().cluster().controller.map_or(Activation(1), |previous| previous.activation.next());
    let epoch = ControllerEpoch(draft.env.index.0 as i64);
    draft.record(MetadataRecord::ControllerActivated { node, epoch, activation });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn first_id(bits: u128) -> ProducerId {
        first_producer_id(BootstrapId(Uuid(bits.to_be_bytes())))
    }

    #[test]
    fn the_first_producer_id_depends_on_52_random_bits() {
        for bit in 0..52 {
            assert_ne!(first_id(1 << bit), first_id(0), "bit {bit}");
        }
    }

    #[test]
    fn a_cluster_recognizes_the_ids_of_its_transactional_producers() {
        // The second range includes ids that have the transactional bit before they are marked.
        for first in [first_id(0), ProducerId((1 << 52) - 10)] {
            let next = ProducerId(first.0 + 1_000);
            let id = |distance: i64| ProducerId(first.0 + distance).with_transactional_bit(true);
            let is_own = [-1, 0, 999, 1_000].map(|distance| id(distance).is_transactional_among(first, next));
            assert_eq!(is_own, [false, true, true, false], "{first}");
            assert!(!ProducerId(7).is_transactional_among(first, next), "Kafka's ids are never this cluster's");
        }
    }

    #[test]
    fn producer_ids_stay_clear_of_those_of_kafka_and_of_the_transactional_bit() {
        for bits in (0..4).flat_map(|step| [step, u128::MAX - step]) {
            let first = first_id(bits);
            assert!(first.0 >= 1 << 32 && first.0 + (1 << 32) < 1 << 52, "{first}");
        }
    }
}
