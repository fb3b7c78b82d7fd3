//! Finds the topics to which a configuration change gives a `min.insync.replicas` above their replication factor.
//!
//! The result is computed from the request rather than from the changed metadata, so that a dry run reports it too.

use super::convert;
use crate::grpc::admin::CappedMinIsr;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::configs::{ConfigScope, MIN_INSYNC_REPLICAS};
use crate::metadata::topics::Topic;
use crate::server::http_auth::Caller;

/// Parses a valid value of `min.insync.replicas`.
pub(super) fn parse(value: Option<&str>) -> Option<u32> {
    value?.trim().parse().ok()
}

/// Returns the topics that are capped once the key has `value` for `topic` or, without one, for the cluster.
pub(super) fn find_capped(
    image: &Image,
    caller: &Caller,
    topic: Option<&str>,
    value: Option<&str>,
) -> Option<CappedMinIsr> {
    let stored = |scope| image.configs().value(&scope, MIN_INSYNC_REPLICAS);
    let is_readable = |it: &&Topic| caller.may(image, Operation::DescribeConfigs, ResourceType::Topic, &it.name);
    let (topics, configured): (Vec<&Topic>, _) = match topic {
        Some(name) => {
            let topic = image.topics().named(name).filter(|it| value.is_some() || is_readable(it));
            (Vec::from_iter(topic), parse(value.or_else(|| stored(ConfigScope::Cluster))))
        }
        None => {
            let inheriting = image.topics().iter_by_name().filter(|it| stored(ConfigScope::Topic(it.id)).is_none());
            (inheriting.filter(is_readable).collect(), parse(value))
        }
    };
    // The default follows the replication factor, so it is never capped.
    let min_insync_replicas = configured?;
    let mut capped = topics.into_iter().filter(|it| convert::replication_factor(it) < min_insync_replicas);
    let first = capped.next()?;
    Some(CappedMinIsr {
        topics: 1 + capped.count() as u32,
        topic: first.name.to_string(),
        min_insync_replicas,
        replication_factor: convert::replication_factor(first),
    })
}
