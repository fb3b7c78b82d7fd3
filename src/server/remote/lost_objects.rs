//! Looks in the store for the objects that only lost metadata has known, so that their records are never hidden.

use std::sync::Arc;

use super::sweep::MAX_DIRECTORIES;
use crate::base::error::HintedError;
use crate::base::ids::TopicId;
use crate::broker::Broker;
use crate::remote::{Bucket, RemoteError, topic_prefix};

/// Fails unless the cluster's directory has objects of a stray topic that is about to be adopted as tiered.
///
/// A new cluster has another directory than the one that wrote the logs. Its leaders would find no remote records, and
/// would take them for deleted.
pub(crate) async fn check_stray_objects(broker: &Broker, topic: TopicId) -> Result<(), HintedError> {
    let no_url = || HintedError::new("this node has no object store").with_hint("set dohle.remote.url on every broker");
    let access = Arc::clone(broker.remote().ok_or_else(no_url)?);
    let bucket = access.bucket()?;
    let search = async move { has_objects(&bucket, topic).await };
    let is_found = access.run(search).await.ok_or_else(|| HintedError::new("the node is stopping"))??;
    if is_found {
        return Ok(());
    }
    Err(HintedError::new("the cluster's directory in the store has no objects of the records before these logs")
        .with_hint("if another cluster has uploaded them, restore its metadata, or run `dohle cluster restore`")
        .with_hint("to go on without them, adopt with --config remote.storage.enable=false, and switch it on later"))
}

async fn has_objects(bucket: &Bucket, topic: TopicId) -> Result<bool, RemoteError> {
    let partitions = bucket.list_directories(&topic_prefix(topic), MAX_DIRECTORIES).await?;

    // A directory that is not mounted looks like an empty one (T7).
    if !bucket.read_owner().await?.has_marker {
        return Err(RemoteError::Unavailable("this broker does not see the cluster's marker object".to_owned()));
    }
    Ok(!partitions.is_empty())
}
