//! Restores a lost cluster from its remote store into the cluster that this broker belongs to.
//!
//! ```text
//!   check ─► copy all records ─► settings, quotas and ACLs ─► schemas ─► topics ─► group offsets
//! ```
//!
//! Nothing is visible until every record has been copied. The later steps take seconds, and each comes before what
//! depends on it. Every step only adds what this cluster lacks, so a restore can stop anywhere and be repeated.
//!
//! - `source.rs` finds the backup, and follows a source that is still running.
//! - `segments.rs` selects the records, and `copy.rs` copies them.
//! - `plan.rs` decides about topics, settings and schemas, `access.rs` about ACLs, and `positions.rs` about offsets.
//! - `retention.rs` keeps the input that those offsets point at from expiring.
//! - `apply.rs` changes the cluster, `audit.rs` records that, and `report.rs` describes the result.

mod access;
mod apply;
mod audit;
mod copy;
mod plan;
mod positions;
mod report;
mod retention;
mod segments;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::info;

use self::apply::Target;
pub(crate) use self::audit::RestoreAudit;
use self::copy::{CopiedLogs, Copier};
use self::plan::Plan;
use self::positions::Ranges;
use self::source::Source;
use super::backup::contents::{Cleanup, Offsets, Protection};
use super::backup::earlier_lists::list_needs;
use super::error::OperationError;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, TopicId};
use crate::broker::Broker;
use crate::config::key;
use crate::grpc::admin::{RestoreClusterRequest, RestoreProgress, RestoreReport};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::record::RecordOrigin;
use crate::remote::Bucket;
use crate::server::audit::Outcome;
use crate::server::lazy_reactor::LazyReactor;

/// How long a restore waits for this cluster's own directory, which a new cluster creates just after it has started.
const DIRECTORY_WAIT: Duration = Duration::from_secs(30);
const DIRECTORY_RETRY: Duration = Duration::from_millis(250);

const MOVED_ON_HINT: &str = "the source has deleted it during the copy; run the command again to use its newer offsets";

/// Restores the newest backup at the request's URL. The caller must have checked that the sender is a super user.
///
/// The work runs on a thread of its own, and stops if the returned future is dropped.
pub async fn restore_cluster(
    broker: &Broker,
    request: RestoreClusterRequest,
    origin: RecordOrigin,
    progress: watch::Sender<RestoreProgress>,
) -> Result<RestoreReport, OperationError> {
    restore_audited(broker, request, origin, progress, RestoreAudit::default()).await
}

/// Like [`restore_cluster`], and records the changes and the result in `audit`.
pub(crate) async fn restore_audited(
    broker: &Broker,
    request: RestoreClusterRequest,
    origin: RecordOrigin,
    progress: watch::Sender<RestoreProgress>,
    audit: RestoreAudit,
) -> Result<RestoreReport, OperationError> {
    let end = if request.validate_only { "end of the dry run" } else { "end of the restore" };
    let attempt = audit.begin(vec![audit::on_cluster(end)]).await;

    let reactor = LazyReactor::background(broker.world(), "remote-restore");
    let broker = broker.clone();
    let audit = audit.clone();
    let restore = move || async move {
        let target = Target::new(&broker, &origin, &audit);
        Ok(Box::pin(run(target, &request, &progress)).await)
    };
    let result = reactor.call(restore).await.map_err(|status| HintedError::new(status.message()))?;
    attempt.finish(if result.is_ok() { Outcome::Ok } else { Outcome::Failed });
    result
}

async fn run(
    mut target: Target<'_>,
    request: &RestoreClusterRequest,
    progress: &watch::Sender<RestoreProgress>,
) -> Result<RestoreReport, OperationError> {
    let begin = |step: &str| progress.send_modify(|progress| step.clone_into(&mut progress.step));
    begin("reading the backup");
    let broker = target.broker;
    let bucket = Box::pin(open_own_directory(broker)).await?;
    let world = broker.world();
    let source = Box::pin(Source::open(&*world.object_stores, &request.url, bucket.directory())).await?;
    let signs_of_copies = Box::pin(source.list_signs_of_copies()).await?;
    let backup = Arc::clone(&source.first.backup);
    let catalog = &backup.catalog;

    // Whatever can be refused is checked before the copy, which can take hours.
    let image = target.current_image().await?;
    let protection = Protection::resolve(broker, &image);
    access::check_protection(catalog.protection, protection)?;
    let plan = Plan::new(catalog, &image, &request.skip_topics)?;
    let mut acls = access::plan_access(catalog, &plan, &image, protection)?;
    let restores_schemas = Box::pin(target.check_schemas(&backup.schemas, &plan)).await?;
    Box::pin(restore_topics(&target, &source, &plan, None, &BTreeSet::new())).await?;
    let mut offsets = Box::pin(source.choose_offsets(&bucket, plan.is_resumed, false)).await?;
    let accepts_loss = request.accept_loss;
    report::check_offsets_known(catalog, &plan, offsets.as_deref(), accepts_loss)?;
    let mut ranges = Box::pin(find_ranges(&source, &image, &plan, offsets.as_deref(), accepts_loss)).await?;
    report::check_gaps(catalog, offsets.as_deref(), &ranges, accepts_loss).map_err(OperationError::Unsafe)?;

    if !request.validate_only {
        begin("copying records");
        let needs = list_needs(offsets.as_deref());
        let index = image.applied();
        let copier = Copier { source: &source, target: &bucket, index, needs: &needs, accepts_loss, progress };
        let logs = Box::pin(copier.copy_topics(&plan.list_new_tiered(), world.entropy.next_u64())).await?;
        Box::pin(open_own_directory(broker)).await?; // T7: the copies must be where the brokers will look

        // A running source may have advanced its offsets during the copy, and deleted what only the older ones need.
        for (key, range) in &mut ranges {
            if let Some(log) = logs.get(key) {
                *range = log.start..log.end();
            }
        }
        let checked = report::check_gaps(catalog, offsets.as_deref(), &ranges, accepts_loss);
        checked.map_err(|error| OperationError::Unsafe(error.with_hint(MOVED_ON_HINT)))?;

        // The cluster may have been locked during the copy.
        let image = target.current_image().await?;
        acls = access::plan_access(catalog, &plan, &image, Protection::resolve(broker, &image))?;

        // These come before the first topic, so a repeated restore must not bring back what was removed here since.
        if !plan.is_resumed {
            begin("restoring settings, quotas and ACLs");
            Box::pin(target.restore_settings(catalog)).await?;
            Box::pin(target.restore_access(catalog, &acls.acls)).await?;
            Box::pin(target.skip_schema_ids()).await?;
        }
        if restores_schemas {
            // A running source may have supplied later records than those of the first backup, which need its schemas.
            begin("restoring schemas");
            Box::pin(target.restore_schemas(&source.latest().backup.schemas)).await?;
        }

        begin("creating topics");
        Box::pin(source.choose_offsets(&bucket, plan.is_resumed, true)).await?;
        let lifted = retention::list_lifted(catalog, &image, offsets.as_deref(), &ranges, world.clock.now());
        Box::pin(restore_topics(&target, &source, &plan, Some(&logs), &lifted)).await?;
        Box::pin(target.create_empty_topics(catalog, &plan)).await?;

        // A restore on another broker may have created some of the topics from an older backup.
        offsets = Box::pin(source.choose_offsets(&bucket, true, false)).await?;
        let image = target.current_image().await?;
        ranges = Box::pin(find_ranges(&source, &image, &plan, offsets.as_deref(), accepts_loss)).await?;
        let context = "the topics were created, but no offsets were restored";
        let checked = report::check_offsets_known(catalog, &plan, offsets.as_deref(), accepts_loss);
        checked.map_err(|error| error.with_context(context))?;
        let checked = report::check_gaps(catalog, offsets.as_deref(), &ranges, accepts_loss);
        checked.map_err(|error| OperationError::Unsafe(error.with_context(context)))?;

        begin("restoring offsets");
        for position in positions::list_positions(catalog, offsets.as_deref(), &ranges) {
            Box::pin(target.restore_offsets(&position.group)).await?;
        }
        info!(event = "remote.restored", source = source.directory(), "restored a cluster from its store");
    }

    let mut report = report::describe(&backup, &plan, offsets.as_deref(), &ranges, world.clock.now());
    source.directory().clone_into(&mut report.directory);
    report.acls -= acls.omitted;
    report.warnings.extend(acls.warning.into_iter().chain(source.first.warning.clone()).chain(signs_of_copies));
    report.missing.extend(acls.missing.into_iter().chain(target.missing));
    let lifted = retention::list_lifted(catalog, &broker.image(), offsets.as_deref(), &ranges, world.clock.now());
    report::add_lifted(&mut report, catalog, &lifted);
    Ok(report)
}

/// Returns the offsets that the partitions have here, or would have after a restore.
async fn find_ranges(
    source: &Source,
    image: &Image,
    plan: &Plan,
    offsets: Option<&Offsets>,
    accepts_loss: bool,
) -> Result<Ranges, HintedError> {
    let mut ranges = Ranges::new();
    let Some(offsets) = offsets else { return Ok(ranges) };
    let needs = list_needs([offsets]);
    for key in positions::list_partitions(&source.first.backup.catalog, plan, offsets) {
        let range = if image.topics().get(key.0).is_some() {
            image.remote().live_log(key.0, key.1).map_or(Offset(0)..Offset(0), |log| log.start..log.end())
        } else {
            Box::pin(source.predict_range(key, needs.get(&key).copied(), accepts_loss)).await?
        };
        ranges.insert(key, range);
    }
    Ok(ranges)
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
                Ok(_) => return Ok(bucket),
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
    lifted: &BTreeSet<TopicId>,
) -> Result<(), HintedError> {
    let image = target.current_image().await?;
    let defaults = Cleanup::resolve(target.broker, &image, TopicId::default());
    let no_logs = BTreeMap::new();
    for id in plan.list_new_tiered() {
        let topic = &source.first.backup.catalog.topics[&id];
        let mut configs = plan::choose_settings(topic, defaults);
        if lifted.contains(&id) {
            configs.extend(retention::lift(topic, resolve_local_defaults(target.broker, &image)));
        }
        let command = plan::build_restore(id, topic, configs, logs.unwrap_or(&no_logs));
        if let Some(rejection) = target.submit(&command.dry_run_if(logs.is_none())).await? {
            let error = HintedError::new(format!("cannot create topic {}: {}", topic.name, rejection.message));
            return Err(error.with_hint(plan::skip_hint(&topic.name)));
        }
    }
    Ok(())
}

/// Returns the `local.retention.ms` and `local.retention.bytes` that a topic inherits here.
fn resolve_local_defaults(broker: &Broker, image: &Image) -> [i64; 2] {
    let dynamic = |name: &str| image.configs().value(&ConfigScope::Cluster, name)?.trim().parse::<i64>().ok();
    let ms = broker.settings().number(key!("log.local.retention.ms"));
    let bytes = broker.settings().number(key!("log.local.retention.bytes"));
    [dynamic("log.local.retention.ms").unwrap_or(ms), dynamic("log.local.retention.bytes").unwrap_or(bytes)]
}
