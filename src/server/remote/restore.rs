//! Restores a lost cluster from its remote store into the cluster that this broker belongs to.
//!
//! ```text
//!   check ─► copy all records ─► settings, quotas and ACLs ─► schemas ─► topics ─► group offsets
//! ```
//!
//! Nothing is visible until every record has been copied. The later steps take seconds, and each comes before what
//! depends on it. Every step only adds what this cluster lacks, so a restore can stop anywhere and be repeated.
//!
//! - `source.rs` finds the backup, and follows a source that is still running. `copy.rs` copies the records.
//! - `plan.rs` makes the decisions, `apply.rs` changes the cluster, and `report.rs` tells the operator.

mod apply;
mod copy;
mod plan;
mod report;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::info;

use self::apply::Target;
use self::copy::{CopiedLogs, Copier};
use self::plan::Plan;
use self::source::Source;
use super::backup::contents::Cleanup;
use crate::base::error::HintedError;
use crate::base::ids::TopicId;
use crate::broker::Broker;
use crate::grpc::admin::{RestoreClusterRequest, RestoreProgress, RestoreReport};
use crate::metadata::record::RecordOrigin;
use crate::remote::Bucket;
use crate::server::lazy_reactor::LazyReactor;

/// How long a restore waits for this cluster's own directory, which a new cluster creates just after it has started.
const DIRECTORY_WAIT: Duration = Duration::from_secs(30);
const DIRECTORY_RETRY: Duration = Duration::from_millis(250);

/// Restores the newest backup at the request's URL. The caller must have checked that the sender is a super user.
///
/// The work runs on a thread of its own, and stops if the returned future is dropped.
pub async fn restore_cluster(
    broker: &Broker,
    request: RestoreClusterRequest,
    origin: RecordOrigin,
    progress: watch::Sender<RestoreProgress>,
) -> Result<RestoreReport, HintedError> {
    let reactor = LazyReactor::background(broker.world(), "remote-restore");
    let broker = broker.clone();
    let restore = move || async move { Ok(Box::pin(run(&broker, &request, &origin, &progress)).await) };
    reactor.call(restore).await.map_err(|status| HintedError::new(status.message()))?
}

async fn run(
    broker: &Broker,
    request: &RestoreClusterRequest,
    origin: &RecordOrigin,
    progress: &watch::Sender<RestoreProgress>,
) -> Result<RestoreReport, HintedError> {
    let begin = |step: &str| progress.send_modify(|progress| step.clone_into(&mut progress.step));
    begin("reading the backup");
    let bucket = Box::pin(open_own_directory(broker)).await?;
    let world = broker.world();
    let source = Box::pin(Source::open(&*world.object_stores, &request.url, bucket.directory())).await?;
    let backup = Arc::clone(&source.first.backup);

    // Whatever can be refused is checked before the copy, which can take hours.
    let mut target = Target::new(broker, origin);
    let image = target.current_image().await?;
    let plan = Plan::new(&backup.catalog, &image, &request.skip_topics)?;
    let restores_schemas = Box::pin(target.check_schemas(&backup.schemas, &plan)).await?;
    Box::pin(restore_topics(&target, &source, &plan, None)).await?;

    let offsets;
    if request.validate_only {
        offsets = Box::pin(source.choose_offsets(&bucket, plan.is_resumed, false)).await?;
    } else {
        begin("copying records");
        let copier = Copier { source: &source, target: &bucket, index: image.applied(), progress };
        let logs = Box::pin(copier.copy_topics(&plan.list_new_tiered(), world.entropy.next_u64())).await?;
        Box::pin(open_own_directory(broker)).await?; // T7: the copies must be where the brokers will look

        // These come before the first topic, so a repeated restore must not bring back what was removed here since.
        if !plan.is_resumed {
            begin("restoring settings, quotas and ACLs");
            Box::pin(target.restore_settings(&backup.catalog)).await?;
            Box::pin(target.restore_access(&backup.catalog)).await?;
        }
        if restores_schemas {
            // A running source may have supplied later records than those of the first backup, which need its schemas.
            begin("restoring schemas");
            Box::pin(target.restore_schemas(&source.latest().backup.schemas)).await?;
        }

        begin("creating topics");
        offsets = Box::pin(source.choose_offsets(&bucket, plan.is_resumed, true)).await?;
        Box::pin(restore_topics(&target, &source, &plan, Some(&logs))).await?;
        Box::pin(target.create_empty_topics(&backup.catalog, &plan)).await?;

        begin("restoring offsets");
        for (group, committed) in plan.list_offsets(&backup.catalog, offsets.as_deref()) {
            Box::pin(target.restore_offsets(&group, &committed)).await?;
        }
        info!(event = "remote.restored", source = source.directory(), "restored a cluster from its store");
    }

    let mut report = report::describe(&backup, &plan, offsets.as_deref(), world.clock.now());
    source.directory().clone_into(&mut report.directory);
    report.warnings.extend(source.first.warning.clone());
    report.missing.extend(target.missing);
    Ok(report)
}

/// Returns this cluster's directory, once this node may write to it.
async fn open_own_directory(broker: &Broker) -> Result<Bucket, HintedError> {
    let Some(access) = broker.remote() else {
        let error = HintedError::new("this cluster has no store to copy the records to");
        return Err(error.with_hint("start its brokers with dohle.remote.url, which may be the same as the source's"));
    };
    let deadline = Instant::now() + DIRECTORY_WAIT;
    loop {
        let error = match access.bucket().ok().zip(access.store_state()) {
            Some((bucket, store)) => match bucket.check_writable(&store).await {
                Ok(()) => return Ok(bucket),
                Err(error) => HintedError::from(error),
            },
            None => HintedError::new("this cluster has not created its directory in the store yet"),
        };
        if Instant::now() >= deadline {
            return Err(error.or_hint("run `dohle remote status`"));
        }
        sleep(DIRECTORY_RETRY).await;
    }
}

/// Creates the tiered topics that this cluster lacks. Without `logs`, the controller only checks that it could.
async fn restore_topics(
    target: &Target<'_>,
    source: &Source,
    plan: &Plan,
    logs: Option<&CopiedLogs>,
) -> Result<(), HintedError> {
    let image = target.current_image().await?;
    let defaults = Cleanup::resolve(target.broker, &image, TopicId::default());
    let no_logs = BTreeMap::new();
    for id in plan.list_new_tiered() {
        let topic = &source.first.backup.catalog.topics[&id];
        let command = plan::build_restore(id, topic, defaults, logs.unwrap_or(&no_logs));
        if let Err(rejection) = target.submit(&command.dry_run_if(logs.is_none())).await? {
            let error = HintedError::new(format!("cannot create topic {}: {}", topic.name, rejection.message));
            return Err(error.with_hint(plan::skip_hint(&topic.name)));
        }
    }
    Ok(())
}
