//! Records each change of a restore, and its end, in the audit log. The admin port records only its start.

use std::net::IpAddr;

use crate::base::quote::excerpt;
use crate::controller::{Command, ConfigOperation, ConfigTarget, RemoteCommand};
use crate::metadata::acls::{Acl, CLUSTER_NAME, ResourceType};
use crate::security::Principal;
use crate::server::audit::{
    Actor, AuditLog, Category, Outcome, PartResult, Port, RequestEvents, describe_setting, resource_name,
};

const ACTION: &str = "ClusterRestore/Run";

/// A resource, and what happens to it.
pub(super) type Change = (String, String);

/// The log, and the caller to whom it attributes the events. The default records nothing.
#[derive(Clone, Default)]
pub(crate) struct RestoreAudit(Option<(AuditLog, Principal, IpAddr)>);

/// Changes that are being made. They are recorded when this is dropped, so those of a cancelled restore are too.
pub(super) struct Attempt<'a> {
    audit: &'a RestoreAudit,
    changes: Vec<Change>,
    outcome: Outcome,
}

impl RestoreAudit {
    pub(crate) fn new(log: &AuditLog, principal: &Principal, address: IpAddr) -> Self {
        Self(log.is_enabled().then(|| (log.clone(), principal.clone(), address)))
    }

    /// Waits until the log has room, because a restore can make thousands of changes.
    pub(super) async fn begin(&self, changes: Vec<Change>) -> Attempt<'_> {
        if let Some((log, principal, _)) = &self.0 {
            drop(log.admit(principal, 0).await);
        }
        Attempt { audit: self, changes, outcome: Outcome::Unknown }
    }
}

impl Attempt<'_> {
    pub(super) fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
        drop(self);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some((log, principal, address)) = &self.audit.0 else { return };
        let actor = Actor::client(principal, *address, Port::Admin);
        let events = RequestEvents::new(log, actor, Category::Change, ACTION);
        let result = PartResult { outcome: self.outcome, error: String::new() };
        for (resource, detail) in &self.changes {
            events.add(resource, detail, &result);
        }
    }
}

pub(super) fn on_cluster(detail: &str) -> Change {
    (resource_name(ResourceType::Cluster, CLUSTER_NAME), detail.to_owned())
}

/// Lists what a command of a restore changes. A dry run changes nothing.
pub(super) fn list_changes(command: &Command) -> Vec<Change> {
    let on_topic = |name: &str, detail: &str| (resource_name(ResourceType::Topic, name), detail.to_owned());
    let mut changes = Vec::new();
    match command {
        Command::Remote(RemoteCommand::RestoreRemoteTopic { name, .. }) => {
            changes.push(on_topic(name, "create with its records"))
        }
        Command::CreateTopics(request) => {
            changes.extend(request.topics.iter().map(|topic| on_topic(&topic.name, "create without records")));
        }
        Command::CreateAcls(request) => changes.extend(request.acls.iter().map(describe_acl)),
        Command::AlterQuotas(request) => {
            for quota in &request.entities {
                let resource = resource_name("QUOTA", &quota.entity.to_string());
                let values = quota.values.iter().filter_map(|(kind, value)| Some(format!("{kind}={}", (*value)?.0)));
                changes.extend(values.map(|detail| (resource.clone(), detail)));
            }
        }
        Command::AlterConfigs(request) => {
            for alteration in &request.resources {
                let resource = match &alteration.target {
                    ConfigTarget::Group(group) => resource_name(ResourceType::Group, group),
                    _ => resource_name(ResourceType::Cluster, CLUSTER_NAME),
                };
                for (key, operation) in &alteration.operations {
                    if let ConfigOperation::Set(value) = operation {
                        changes.push((resource.clone(), describe_setting(key, value)));
                    }
                }
            }
        }
        Command::Remote(RemoteCommand::SkipSchemaIds { .. }) => changes.push(on_cluster("skip schema ids")),
        _ => {}
    }
    changes
}

/// Uses the format of the events of `Acls/Create`, so that one search finds both.
fn describe_acl(acl: &Acl) -> Change {
    let Acl { resource_type, pattern_type, name, principal, host, operation, effect } = acl;
    let detail = format!("{effect} {} {operation} from {} ({pattern_type})", excerpt(principal), excerpt(host));
    (resource_name(resource_type, name), detail)
}
