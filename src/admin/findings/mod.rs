//! Decides what is wrong with the cluster. `dohle status`, `dohle explain`, the console and the metric `dohle_findings`
//! all show the result, so they cannot disagree.
//!
//! ```text
//!   each node's report ──► survey.rs ──► ClusterState ──► diagnose ──► findings
//!     image and quorum ──────┘
//! ```
//!
//! - `report.rs` describes what only one node knows, such as the state of its disks.
//! - `local.rs` completes that report, and requests those of other nodes.
//! - `survey.rs` collects those reports when someone needs them, and shares them between callers.
//! - [`diagnose`] is a pure function. Each of its rules is in the file of its area, such as `nodes.rs`.
//!
//! To add a finding, give it a row in `ids.rs`, a rule, a case in `tests.rs`, and a row in `docs/findings.md`.

mod balance;
mod causes;
mod disks;
mod elections;
mod finding;
mod groups;
mod ids;
mod local;
mod mirrors;
mod nodes;
mod partitions;
mod phrases;
mod quorum;
mod remote;
mod report;
mod state;
mod survey;
mod transactions;

#[cfg(test)]
mod tests;

pub(super) use elections::RecentElections;
pub(super) use finding::{Finding, Resource};
pub(super) use groups::diagnose_group;
pub(super) use ids::{Id, Severity};
pub(crate) use local::StartingNode;
pub(super) use partitions::{IMPAIRMENT, is_under_min_isr};
pub(super) use phrases::{count, list_nodes};
pub(super) use quorum::describe_outdated_state;
pub(super) use state::ClusterState;
pub(super) use survey::Surveyor;

use super::limits::MAX_EXPLAINED_CAUSES;
use crate::grpc::admin as proto;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::server::http_auth::Caller;
use crate::telemetry::Exposition;

/// Returns everything that is wrong with the cluster, the most severe first. It visits every partition, so call it on a
/// worker.
pub(super) fn diagnose(state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    quorum::check(state, &mut findings);
    disks::check(state, &mut findings);
    partitions::check(state, &mut findings);
    nodes::check(state, &mut findings);
    transactions::check(state, &mut findings);
    groups::check(state, &mut findings);
    mirrors::check(state, &mut findings);
    remote::check(state, &mut findings);
    causes::link(state, &mut findings);

    // Advice about the layout assumes that every node can take replicas, so it waits until all failures are repaired.
    if !findings.iter().any(|finding| finding.id.blocks_wait()) {
        balance::check(state, &mut findings);
    }

    // The sort is stable, so findings with the same id keep the order that their rule chose.
    findings.sort_by_key(|finding| (finding.id.severity(), finding.id));
    findings
}

/// Returns as much of a finding as the caller may see.
pub(super) fn to_visible(finding: Finding, caller: &Caller, image: &Image) -> Option<Finding> {
    finding.restrict(&|kind: ResourceType, name: &str| caller.may(image, Operation::Describe, kind, name))
}

/// Converts sorted findings into messages. Those beyond the limit for one id are summed up in one message, because
/// tenants choose how many topics and groups there are.
pub(super) fn to_messages(findings: &[Finding]) -> Vec<proto::Finding> {
    let mut messages = Vec::new();
    for same_id in findings.chunk_by(|one, other| one.id == other.id) {
        let (listed, omitted) = same_id.split_at(same_id.len().min(MAX_EXPLAINED_CAUSES));
        messages.extend(listed.iter().map(Finding::to_message));
        if let Some(first) = omitted.first() {
            let sentence = format!("This list omits {} more of this kind.", omitted.len());
            let summary = Finding::new(first.id, Resource::Cluster, sentence).with_evidence("omitted", omitted.len());
            messages.push(summary.to_message());
        }
    }
    messages
}

/// Writes a series for every id, because Prometheus cannot tell a missing series from a node that is down.
pub(super) fn write_metric(findings: &[Finding], out: &mut Exposition) {
    let mut metric = out.gauge("dohle_findings", "Current findings in the whole cluster, as this node sees them.");
    for id in Id::ALL {
        let number = findings.iter().filter(|finding| finding.id == *id).count();
        metric.sample(&[("id", &id.name()), ("severity", &id.severity().name())], number);
    }
}
