//! Deletes share groups that have been unused for `offsets.retention.minutes`, together with their state.
//!
//! A group and its state have different coordinators, so the group's coordinator takes these steps:
//! 1. It reads the version of the state.
//! 2. It confirms that the group has expired.
//! 3. It deletes the state. This fails if a member has used the state since step 1, or if dead letters are pending.
//! 4. It deletes the group, unless that was used since step 2.
//!
//! The group is deleted last, so the next check finds it again after any failure.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::pending;
use tokio::task::yield_now;
use tokio::time::sleep;
use tracing::info;

use crate::base::ids::{MirrorId, TopicId};
use crate::base::ledger::Owner;
use crate::base::quote::excerpt;
use crate::broker::Broker;
use crate::broker::coordinators::Shard;
use crate::config::{ResolvedConfig, key};
use crate::coordinator::Reply;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::kafka_wire::Text;

/// Checks regularly for expired share groups, for as long as the broker runs.
pub(in crate::broker) fn expire_groups(broker: Broker, node: &ResolvedConfig) -> impl Future<Output = ()> + use<> {
    let interval = Duration::from_millis(node.number(key!("offsets.retention.check.interval.ms")).unsigned_abs());
    let handle = broker.clone();
    let check = async move {
        loop {
            sleep(interval).await;
            for shard in handle.coordinators().led_shards::<GroupCoordinatorShard>() {
                expire_groups_of_shard(&handle, &shard).await;
            }
        }
    };
    async move {
        broker.run_on_reactor(Box::pin(check)).await;
        pending().await
    }
}

/// Deletes the expired groups of one shard, which it lists one page at a time.
async fn expire_groups_of_shard(broker: &Broker, shard: &Arc<Shard<GroupCoordinatorShard>>) {
    let mut first: Option<Text> = None;
    loop {
        let listed = shard.submit(move |groups, env| Reply::now(groups.expired_share_groups(env, first.as_ref())));
        let Ok(page) = listed.await else { return };
        for id in page.items {
            if expire_group(broker, shard, &id).await == Some(true) {
                info!(event = "share.group_expired", group = %excerpt(&id), "deleted an unused share group");
            }
        }
        first = page.next;
        if first.is_none() {
            return;
        }
        yield_now().await;
    }
}

/// Deletes a group if it has expired. Returns whether it did, or `None` if a coordinator is unavailable.
async fn expire_group(broker: &Broker, shard: &Arc<Shard<GroupCoordinatorShard>>, id: &Text) -> Option<bool> {
    let owner = Owner::CLUSTER;
    let (states, version) = broker.share_groups().summarize_state(id, &owner).await?;

    // A mirror's source may still have the group (`coordinator/group/offsets/retention.rs`).
    let image = broker.image();
    let links = states.iter().filter_map(|((topic, _), _)| image.mirrors().unpromoted(TopicId(*topic)));
    let mut mirrors: Vec<MirrorId> = links.map(|link| link.mirror).collect();
    mirrors.dedup();
    let group = id.clone();
    let is_kept = shard.submit(move |groups, env| groups.keep_mirrored_share_group(env, &group, &mirrors));
    if is_kept.await.ok()? {
        return Some(false);
    }
    let group = id.clone();
    let is_expired = shard.submit(move |groups, env| groups.confirm_share_group_expiry(env, &group)).await.ok()?;
    if !is_expired {
        return Some(false);
    }
    if !states.is_empty() && broker.share_groups().delete_state(id, &owner, None, version).await?.is_err() {
        return Some(false);
    }
    let group = id.clone();
    shard.submit(move |groups, env| groups.delete_expired_share_group(env, &group)).await.ok()
}
