//! `dohle group delete`.

use serde::Serialize;

use super::lookup::{ensure_inactive, require_group};
use crate::cli::admin::kafka::RETRY_TIMEOUT;
use crate::cli::admin::target::CliError;
use crate::client::{Cluster, GroupView};

/// A deleted group, as printed by `dohle group delete`.
#[derive(Serialize)]
pub(super) struct DeletedGroup {
    pub(super) group: String,
    /// The offsets that the group had committed.
    pub(super) offsets: Vec<CommittedOffset>,
}

#[derive(Serialize)]
pub(super) struct CommittedOffset {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

/// Deletes the groups, after checking that all of them exist and have no members.
pub(super) async fn run(cluster: &Cluster, ids: &[String]) -> Result<Vec<DeletedGroup>, CliError> {
    let mut groups = Vec::new();
    for id in ids {
        let group = require_group(cluster, id).await?;
        ensure_inactive(&group)?;
        groups.push(group);
    }
    for GroupView { id, .. } in &groups {
        cluster.with_coordinator(id, RETRY_TIMEOUT, async |coordinator| coordinator.delete(id).await).await?;
    }
    Ok(groups.iter().map(DeletedGroup::new).collect())
}

impl DeletedGroup {
    pub(super) fn new(group: &GroupView) -> Self {
        let offsets = group.committed.iter().map(|(partition, offset)| CommittedOffset {
            topic: partition.topic.to_string(),
            partition: partition.index.0,
            offset: offset.0,
        });
        Self { group: group.id.to_string(), offsets: offsets.collect() }
    }
}

pub(super) fn format_deleted(groups: &[DeletedGroup]) -> String {
    let line = |DeletedGroup { group, offsets }: &DeletedGroup| {
        format!("deleted group {group} and its {} committed offset(s)\n", offsets.len())
    };
    groups.iter().map(line).collect()
}
