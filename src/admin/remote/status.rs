//! Builds `dohle remote status` from the metadata, the reports of the nodes, and the figures of the leaders.

use std::collections::BTreeMap;

use futures_util::future::join;
use tonic::Status;

use crate::admin::findings::{ClusterState, Surveyor};
use crate::admin::handle::NodeHandle;
use crate::admin::logs::{collect_logs, group_by_leader};
use crate::admin::topics::visible_topics;
use crate::base::ids::{NodeId, TopicId};
use crate::grpc::admin::{RemoteBroker, RemoteStatus, RemoteTopic, TopicLogs};
use crate::grpc::controller::RemoteReport;
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType, WILDCARD};
use crate::server::http_auth::Caller;

pub(super) async fn collect(node: &NodeHandle, surveyor: &Surveyor, caller: Caller) -> Result<RemoteStatus, Status> {
    let joined = node.state()?;
    let image = node.image()?;
    if image.remote().store().is_none() && image.remote_brokers().next().is_none() {
        let hint = "set dohle.remote.url on every broker; see docs/tiered-storage.md";
        return Err(Status::failed_precondition(join_hints("the cluster has no remote store", [hint])));
    }

    let may_describe_all = |kind| caller.may(&image, Operation::Describe, kind, WILDCARD);
    let sees_all_names = may_describe_all(ResourceType::Topic) && may_describe_all(ResourceType::Group);
    let select = move |image: &Image| {
        // After a recovery, any topic can wait for the store, because the lost metadata may have tiered it.
        let is_searched = |id| image.remote().logs_of(id).any(|(_, log)| log.is_recovered() && !log.is_removed);
        let tiered = visible_topics(image, &caller).filter(|topic| image.is_tiered(topic.id) || is_searched(topic.id));
        let ids: Vec<TopicId> = tiered.map(|topic| topic.id).collect();
        (group_by_leader(image, &ids), ids)
    };
    let (by_leader, ids) = node.read_on_worker(&image, select).await?;
    let (logs, state) = join(Box::pin(collect_logs(joined, image, by_leader, ids)), Box::pin(surveyor.gather())).await;
    let state = state?;
    let mut status = joined.worker.call(move || describe(&state, &logs)).await;

    // These texts can name any topic or group.
    if !sees_all_names {
        status.offsets_held_back_by = None;
        status.backup_error = status.backup_error.map(|_| "hidden, because it may name a topic".to_owned());
    }
    Ok(status)
}

fn describe(state: &ClusterState, logs: &[TopicLogs]) -> RemoteStatus {
    let store = state.image.remote().store();
    let keeper = store.and_then(|store| state.remote_report_of(store.keeper));
    let nodes = state.image.nodes().iter().filter(|node| node.is_broker());
    let brokers: Vec<RemoteBroker> = nodes
        .map(|node| describe_broker(node.id, node.registration.has_remote_store, state.remote_report_of(node.id)))
        .collect();
    let obstacles = list_obstacles(state);
    let keeps_inherited = store.is_some_and(|store| store.inherited_before.is_some());
    RemoteStatus {
        url: brokers.iter().find_map(|broker| broker.url.clone()),
        directory: store.map(|store| store.directory.to_string()),
        ownership: store.map(|store| store.ownership.name().to_owned()),
        keeper: store.map(|store| store.keeper.0),
        backup_age_ms: keeper.and_then(|report| report.backup_age_ms),
        offsets_age_ms: keeper.and_then(|report| report.offsets_age_ms),
        offsets_held_back_by: keeper.and_then(|report| report.offsets_held_back_by.clone()),
        backup_error: keeper.and_then(|report| report.backup_error.clone()),
        sweep_error: keeper.and_then(|report| report.sweep_error.clone()),
        keeps_inherited,
        kept_bytes: keeper.filter(|_| keeps_inherited).map(|report| report.kept_bytes),
        brokers,
        topics: logs.iter().map(|topic| describe_topic(&state.image, topic, &obstacles)).collect(),
    }
}

fn describe_broker(node: NodeId, has_store: bool, report: Option<&RemoteReport>) -> RemoteBroker {
    let broker = RemoteBroker { node: node.0, has_store, ..RemoteBroker::default() };
    let Some(report) = report.filter(|_| has_store) else { return broker };
    let is_past_error = report.check_error.is_none() && report.request_error.is_some();
    RemoteBroker {
        url: Some(report.url.clone()),
        sees_marker: Some(report.sees_marker),
        last_error: report.check_error.clone().or_else(|| report.request_error.clone()),
        last_error_age_ms: is_past_error.then_some(report.request_error_age_ms),
        ..broker
    }
}

/// Returns one reason for each topic that cannot upload. A partition that cannot even be led comes first.
fn list_obstacles(state: &ClusterState) -> BTreeMap<&str, String> {
    let leaders = state.remote_reports().flat_map(|(_, report)| &report.waiting_leaders);
    let uploads = state.remote_reports().flat_map(|(_, report)| &report.uploads);
    let mut obstacles = BTreeMap::new();
    for delayed in leaders.chain(uploads) {
        if let Some(reason) = &delayed.reason {
            let describe = || format!("partition {}: {reason}", delayed.example);
            obstacles.entry(delayed.topic.as_str()).or_insert_with(describe);
        }
    }
    obstacles
}

fn describe_topic(image: &Image, topic: &TopicLogs, obstacles: &BTreeMap<&str, String>) -> RemoteTopic {
    // The metadata has the remote sizes even while a leader is down.
    let id = image.topics().named(&topic.name).map(|topic| topic.id);
    let remote_logs = id.into_iter().flat_map(|id| image.remote().logs_of(id));
    let is_complete = topic.logs.len() == topic.partition_count as usize;
    let remote_parts = || topic.logs.iter().filter_map(|log| log.remote);
    RemoteTopic {
        name: topic.name.clone(),
        local_bytes: is_complete.then(|| topic.logs.iter().map(|log| log.size_bytes).sum()),
        remote_bytes: remote_logs.map(|(_, log)| log.bytes()).fold(0, u64::saturating_add),
        pending_bytes: is_complete.then(|| remote_parts().map(|remote| remote.pending_bytes).sum()),
        pending_ms: remote_parts().filter_map(|remote| remote.pending_ms).max(),
        blocked_by: obstacles.get(topic.name.as_str()).cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{LogStats, RemoteLogStats};

    #[test]
    fn the_sums_of_a_topic_are_unknown_while_a_leader_is_missing() {
        let remote = Some(RemoteLogStats { pending_bytes: 3, pending_ms: Some(9), ..RemoteLogStats::default() });
        let log = LogStats { size_bytes: 10, remote, ..LogStats::default() };
        let describe = |partition_count| {
            let topic = TopicLogs { partition_count, logs: vec![log; 2], ..TopicLogs::default() };
            let status = describe_topic(&Image::default(), &topic, &BTreeMap::new());
            (status.local_bytes, status.pending_bytes, status.pending_ms)
        };
        assert_eq!(describe(2), (Some(20), Some(6), Some(9)));
        assert_eq!(describe(3), (None, None, Some(9)));
    }
}
