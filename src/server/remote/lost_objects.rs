//! Looks in the store for the objects that only lost metadata has known, so that their records are never hidden.

use std::sync::Arc;

use super::round::find_access;
use super::sweep::MAX_DIRECTORIES;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterId, TopicId};
use crate::base::object_store::ObjectStore;
use crate::broker::Broker;
use crate::remote::{Bucket, RemoteError, TOPICS_PREFIX, topic_prefix};

/// Returns the directory to which `cluster` has uploaded records, if there is one. Recovered metadata that is older
/// than that directory must use it, because a new one would hide those records.
pub(super) async fn find_lost_directory(
    store: Arc<dyn ObjectStore>,
    cluster: ClusterId,
) -> Result<Option<String>, HintedError> {
    let listed = store.list_directories("", MAX_DIRECTORIES).await;
    let mut names = listed.map_err(|error| HintedError::new(format!("failed to list the store: {error}")))?;
    let prefix = format!("{cluster}.");
    names.retain(|name| name.starts_with(&prefix));

    let mut found = Vec::new();
    for name in names {
        let bucket = Bucket::new(Arc::clone(&store), &name, Arc::default());
        if !bucket.list_directories(TOPICS_PREFIX, MAX_DIRECTORIES).await?.is_empty() {
            found.push(name);
        }
    }
    if found.len() > 1 {
        let message = format!("{} directories in the store have records of cluster {cluster}", found.len());
        return Err(HintedError::new(message).with_hint("move all but the one that it has used last out of the store"));
    }
    Ok(found.pop())
}

/// Fails unless the cluster's directory has objects of a stray topic that is about to be adopted as tiered.
///
/// A new cluster has another directory than the one that wrote the logs. Its leaders would find no remote records, and
/// would take them for deleted.
pub(crate) async fn check_stray_objects(broker: &Broker, topic: TopicId) -> Result<(), HintedError> {
    let access = Arc::clone(find_access(broker)?);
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
    bucket.read_mounted_owner().await?;
    Ok(!partitions.is_empty())
}
