//! Records the admin requests that change something, read records or debug files, or take a backup in the audit log.
//!
//! Every authorized request passes through [`run_recorded`]. A method that this file does not know is recorded as a
//! change, so a new one cannot be forgotten. A test then fails until `find_recorded` or `is_unrecorded` lists it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use serde_json::Value;
use tonic::{Code, Status};

use super::caller::Caller;
use crate::base::object_store::StoreUrl;
use crate::base::quote::excerpt;
use crate::base::sync::Mutex;
use crate::grpc::admin::reset_group_request::Target;
use crate::grpc::methods::{admin_method, only_describes, reads_data};
use crate::grpc::{ReceivedMessage, admin as proto};
use crate::metadata::acls::{CLUSTER_NAME, ResourceType};
use crate::server::audit::{
    Actor, Admission, AuditLog, Category, Outcome, PartResult, Port, RequestEvents, describe_setting,
    describe_throttle, resource_name,
};

/// The size above which a rejected request is recorded without its resources, so that it is not decoded at great cost.
const MAX_DESCRIBED_REJECTION_BYTES: usize = 16 * 1024;

/// The most items of one value, such as the replicas of a partition, that an event names.
const MAX_LISTED_ITEMS: usize = 64;

/// The results of single resources, which a handler reports if they can differ from the status of its request.
#[derive(Clone, Default)]
pub(crate) struct ResourceResults(Arc<Mutex<Reported>>);

#[derive(Default)]
struct Reported {
    by_key: BTreeMap<String, Outcome>,
    is_in_doubt: bool,
    step: Option<String>,
    compared_user: Option<String>,
}

impl ResourceResults {
    pub fn set_group(&self, group: &str, outcome: Outcome) {
        self.set(group.to_owned(), outcome);
    }

    pub fn set_partition(&self, topic: &str, partition: i32, outcome: Outcome) {
        self.set(partition_key(topic, partition), outcome);
    }

    /// Reports the result of each entry of the request's list, in the order of that list.
    pub fn set_entries<T, E>(&self, results: &[Result<T, E>]) {
        for (position, result) in results.iter().enumerate() {
            self.set(position.to_string(), if result.is_ok() { Outcome::Ok } else { Outcome::Failed });
        }
    }

    /// Reports that the request may have changed something, whichever error it returns.
    pub fn set_in_doubt(&self) {
        self.0.lock().is_in_doubt = true;
    }

    /// Reports the step that a request is about to take, if the request only names a goal.
    pub fn set_step(&self, step: String) {
        self.0.lock().step = Some(step);
    }

    /// Reports that a dry run compares a password with that of `user`. Unlike other dry runs, it is recorded.
    pub fn set_compared_user(&self, user: &str) {
        self.0.lock().compared_user = Some(user.to_owned());
    }

    fn set(&self, key: String, outcome: Outcome) {
        // A client must not hide a success by naming the resource again in a way that fails.
        let mut reported = self.0.lock();
        let known = reported.by_key.entry(key).or_insert(outcome);
        if *known != Outcome::Ok {
            *known = outcome;
        }
    }
}

fn partition_key(topic: &str, partition: i32) -> String {
    format!("{}-{partition}", excerpt(topic))
}

/// Returns the method of the request for `path`, if it is recorded.
fn find_method<'a>(log: &AuditLog, path: &'a str) -> Option<&'a str> {
    admin_method(path).filter(|method| log.is_enabled() && !is_unrecorded(method))
}

/// Waits until the log admits a request, if it is recorded. The result must be held until `run_recorded` has ended.
pub(super) async fn admit(log: &AuditLog, caller: &Caller, path: &str, request_bytes: u64) -> Option<Admission> {
    find_method(log, path)?;
    Some(log.admit(&caller.principal, request_bytes).await)
}

/// Runs the handler of a request from `caller`, and records the request if its method requires that.
pub(super) async fn run_recorded(log: &AuditLog, mut caller: Caller, mut request: Request, next: Next) -> Response {
    let Some(method) = find_method(log, request.uri().path()).map(str::to_owned) else {
        request.extensions_mut().insert(caller);
        return next.run(request).await;
    };

    caller.results = ResourceResults::default();
    let actor = Actor::client(&caller.principal, caller.address.ip(), Port::Admin);
    let category = if reads_data(&method) { Category::Read } else { Category::Change };
    let mut call = Call {
        events: RequestEvents::new(log, actor, category, &method),
        method,
        message: ReceivedMessage::default(),
        results: caller.results.clone(),
        code: None,
    };
    request.extensions_mut().insert(call.message.clone());
    request.extensions_mut().insert(caller);
    let response = next.run(request).await;

    // A handler's error is in the headers. The status of a success follows its messages.
    call.code = Some(Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code()));
    response
}

/// A running request. It is recorded when it is dropped, so a caller that disconnects is recorded too.
struct Call {
    events: RequestEvents,
    method: String,
    message: ReceivedMessage,
    results: ResourceResults,
    /// `None` until the handler has returned.
    code: Option<Code>,
}

impl Drop for Call {
    fn drop(&mut self) {
        // The event omits whether the password was right. Its caller may read the log, and could otherwise cancel
        // each request and guess faster than the handler responds.
        let compared_user = self.results.0.lock().compared_user.take();
        if let Some(user) = compared_user {
            self.events.set_category(Category::Read);
            self.add(&resource_name("USER", &user), "a dry run compared a password with the stored one");
            return;
        }

        // No handler runs without a message. `Aborted` means that nothing has changed, and the port runs it again.
        let Some(message) = self.message.get().filter(|_| self.code != Some(Code::Aborted)) else { return };
        let is_rejected = matches!(self.outcome(), Outcome::Denied | Outcome::Failed);
        let has_changed_nothing = is_rejected && self.results.0.lock().by_key.is_empty();
        let is_too_large = has_changed_nothing && message.len() > MAX_DESCRIBED_REJECTION_BYTES;
        let describe = find_recorded(&self.method).filter(|_| !is_too_large);
        if describe.and_then(|describe| describe(self, message)).is_none() {
            self.add("", "");
        }
    }
}

impl Call {
    fn outcome(&self) -> Outcome {
        match self.code {
            Some(Code::Ok) => Outcome::Ok,
            Some(_) if self.results.0.lock().is_in_doubt => Outcome::Unknown,
            Some(Code::PermissionDenied | Code::Unauthenticated) => Outcome::Denied,
            None | Some(Code::Unknown | Code::DeadlineExceeded | Code::Cancelled | Code::Unavailable) => {
                Outcome::Unknown
            }
            // A handler returns this if it cannot use the reply to a change that it has already sent.
            Some(Code::Internal) => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        }
    }

    /// Records a resource with the result of the whole request.
    fn add(&self, resource: &str, detail: &str) {
        self.events.add(resource, detail, &self.to_result(self.outcome()));
    }

    /// Like `add`, for a resource with any number of details.
    fn add_list(&self, resource: &str, details: impl Iterator<Item = String>) {
        self.events.add_list(resource, details, &self.to_result(self.outcome()));
    }

    /// Records a resource with the result that the handler has reported for `key`, if there is one.
    fn add_part(&self, key: &str, resource: &str, detail: &str) {
        let reported = self.results.0.lock().by_key.get(key).copied();
        self.events.add(resource, detail, &self.to_result(reported.unwrap_or_else(|| self.outcome())));
    }

    fn to_result(&self, outcome: Outcome) -> PartResult {
        let code = self.code.filter(|code| *code != Code::Ok && outcome != Outcome::Ok);
        PartResult { outcome, error: code.map(|code| format!("{code:?}")).unwrap_or_default() }
    }
}

/// Returns whether a method, such as `Topics/List`, is known to need no record.
pub(super) fn is_unrecorded(method: &str) -> bool {
    // These are the admin port's forms of ordinary produce and commit requests.
    only_describes(method) || ["Records/Produce", "Records/Commit"].contains(&method)
}

/// Records the resources of an encoded request. Returns `None` if the request is malformed.
type Describe = fn(&Call, &Bytes) -> Option<()>;

/// Declares how each method is recorded. A request with `validate_only` changes nothing, and is not recorded.
macro_rules! recorded {
    ($call:ident, $request:ident; $($method:pat => $message:ident $describe:expr;)*) => {
        fn find_change(method: &str) -> Option<Describe> {
            match method {
                $($method => Some(|$call, bytes| {
                    let $request = proto::$message::decode(bytes.clone()).ok()?;
                    if !$request.validate_only {
                        $describe;
                    }
                    Some(())
                }),)*
                _ => None,
            }
        }
    };
}

// `json` shows a whole message, so use it only for messages that can contain no secret.
recorded! {
    call, request;
    "Cluster/FinalizeUpgrade" => FinalizeUpgradeRequest call.add(&cluster(), "");
    "Cluster/Secure" => SecureRequest describe_security_step(call, &request);
    "Nodes/Remove" => RemoveNodeRequest call.add(&node(request.node_id), "");
    "Nodes/Readmit" => ReadmitNodeRequest call.add(&node(request.node_id), "");
    "Nodes/Drain" => DrainNodeRequest call.add(&node(request.node_id), &describe_drain(&request));
    "Nodes/MoveReplica" => MoveReplicaRequest call.add(&topic(&request.topic), &json(&request));
    "Quorum/Change" => ChangeQuorumRequest call.add(&cluster(), &json(&request));
    "Topics/Create" => CreateTopicRequest describe_creation(call, &request);
    "Topics/Delete" => DeleteTopicRequest call.add(&topic(&request.name), "");
    "Topics/AddPartitions" => AddPartitionsRequest call.add(&topic(&request.name), &json(&request));
    "DeletedTopics/Restore" => RestoreTopicRequest call.add(&topic(&request.name), &json(&request));
    "DeletedTopics/Purge" => SelectDeletedTopics
        call.add(&topic(&request.name), request.topic_id.as_deref().unwrap_or_default());
    "Logs/Trim" => TrimTopicRequest describe_trim(call, &request);
    "Configs/Alter" => AlterConfigRequest describe_config(call, &request);
    "Configs/SetLogLevel" => SetLogLevelRequest
        call.add(&resource_name("LOGGER", &request.node_id.to_string()), &format!("root={}", excerpt(&request.level)));
    "Partitions/Reassign" => ReassignRequest describe_reassignments(call, &request);
    "Partitions/Elect" => ElectRequest describe_elections(call, &request);
    "Groups/Reset" => ResetGroupRequest describe_reset(call, &request);
    "Groups/Delete" => DeleteGroupsRequest describe_group_deletions(call, &request);
    "Transactions/Abort" => AbortTransactionRequest describe_abort(call, &request);
    "Schemas/Register" => NewSchema call.add(&subject(Some(&request.subject)), &request.schema_type);
    "Schemas/Delete" => DeleteSchemaRequest call.add(&subject(Some(&request.subject)), &json(&request));
    "Schemas/AlterCompatibility" => AlterCompatibilityRequest
        call.add(&subject(request.subject.as_ref()), &request.compatibility);
    "Strays/Adopt" => AdoptStraysRequest
        call.add(&topic(request.name.as_ref().unwrap_or(&request.topic_id)), &request.topic_id);
    "Strays/Purge" => PurgeStraysRequest call.add(&topic(&request.topic_id), "");
    "Mirrors/Pause" | "Mirrors/Resume" | "Mirrors/Follow" => SelectMirror call.add(&mirror(&request.name), "");
    "Mirrors/Delete" => DeleteMirrorRequest
        call.add(&mirror(&request.name), if request.delete_topics { "with its topics" } else { "" });
    "Mirrors/Promote" => PromoteMirrorRequest describe_promotion(call, &request);
    "Mirrors/Demote" => DemoteTopicsRequest
        call.add_list(&mirror(&request.name), request.topics.iter().map(|it| excerpt(&it.topic_id).to_string()));
    "RemoteStorage/Claim" => ClaimRemoteRequest call.add(&cluster(), &json(&request));
    "Users/Create" | "Users/SetPassword" => UserCredentials call.add(&resource_name("USER", &request.name), "");
    "Users/Delete" => DeleteUserRequest call.add(&resource_name("USER", &request.name), "");
    "Acls/Create" | "Acls/Delete" => AclList describe_acls(call, &request);
    "Quotas/Alter" => AlterQuotaRequest describe_quota(call, &request);
}

/// Returns the function that records a method's requests, if this file knows the method.
fn find_recorded(method: &str) -> Option<Describe> {
    match method {
        "Records/Consume" => Some(describe_consume),
        "DebugFiles/Read" => Some(describe_debug_read),
        "ClusterRestore/Run" => Some(describe_cluster_restore),
        "Mirrors/Create" => Some(|call, bytes| {
            let request = proto::CreateMirrorRequest::decode(bytes.clone()).ok()?;
            let details = list_mirror_settings(request.settings, request.login.is_some(), request.validate_only);
            call.add_list(&mirror(&request.name), details);
            Some(())
        }),
        "Mirrors/Alter" => Some(|call, bytes| {
            let request = proto::AlterMirrorRequest::decode(bytes.clone()).ok()?;
            let details = list_mirror_settings(request.settings, request.login.is_some(), request.validate_only);
            call.add_list(&mirror(&request.name), details);
            Some(())
        }),
        "Metadata/Backup" => Some(|call, _| {
            call.add(&cluster(), "");
            Some(())
        }),
        _ => find_change(method),
    }
}

#[cfg(test)]
pub(super) fn is_described(method: &str) -> bool {
    find_recorded(method).is_some()
}

/// Records the start of a restore. Even a dry run is recorded, because it makes the node read the URL.
fn describe_cluster_restore(call: &Call, bytes: &Bytes) -> Option<()> {
    let request = proto::RestoreClusterRequest::decode(bytes.clone()).ok()?;
    // An invalid URL may contain a password.
    let url = StoreUrl::parse(&request.url).ok().map(|_| format!("from={}", excerpt(&request.url)));
    let dry_run = request.validate_only.then(|| "dry run".to_owned());
    let skipped = request.skip_topics.iter().map(|name| format!("skip-topic={}", excerpt(name)));
    let accept_loss = request.accept_loss.then(|| "accept-loss".to_owned());
    call.add(&cluster(), &join(dry_run.into_iter().chain(url).chain(accept_loss).chain(skipped)));
    Some(())
}

/// Records a read. The text and the key of a search are left out, because they reveal the content of records.
fn describe_consume(call: &Call, bytes: &Bytes) -> Option<()> {
    let request = proto::ConsumeRecordsRequest::decode(bytes.clone()).ok()?;
    let mut detail =
        if request.group.is_empty() { String::new() } else { format!("group {}", excerpt(&request.group)) };
    if request.share_outcome() == proto::ShareOutcome::Reject {
        detail.push_str(", rejecting its records");
    }
    call.add(&topic(&request.topic), &detail);
    Some(())
}

fn describe_debug_read(call: &Call, bytes: &Bytes) -> Option<()> {
    let request = proto::ReadDebugFileRequest::decode(bytes.clone()).ok()?;
    call.add(&request.node_id.map_or_else(cluster, node), &excerpt(&request.file).to_string());
    Some(())
}

/// Records the step that was taken. The command repeats its request while it waits for nodes, which changes nothing.
fn describe_security_step(call: &Call, request: &proto::SecureRequest) {
    let reported = call.results.0.lock().step.clone();
    let step = match reported {
        Some(step) => step,
        None if call.outcome() == Outcome::Ok => return,
        None => format!("advance to stage {}", excerpt(&request.stage)),
    };
    let forced = if request.force { " (forced)" } else { "" };
    call.add(&cluster(), &format!("{step}{forced}"));
}

fn describe_drain(request: &proto::DrainNodeRequest) -> String {
    let retire = if request.retire { " retire=true" } else { "" };
    format!("draining={}{retire}", request.draining)
}

fn describe_creation(call: &Call, request: &proto::CreateTopicRequest) {
    let partitions = request.partitions.map(|count| format!("partitions={count}"));
    let replicas = request.replication_factor.map(|count| format!("replicas={count}"));
    let settings = request.configs.iter().map(|(name, value)| describe_setting(name, value));
    call.add_list(&topic(&request.name), partitions.into_iter().chain(replicas).chain(settings));
}

fn describe_config(call: &Call, request: &proto::AlterConfigRequest) {
    let resource = match (&request.topic, &request.group, request.node_id) {
        (Some(name), _, _) => topic(name),
        (_, Some(name), _) => group(name),
        (_, _, Some(id)) => node(id),
        _ => cluster(),
    };
    let set = request.set.iter().map(|(name, value)| describe_setting(name, value));
    let unset = request.unset.iter().map(|name| format!("unset {}", excerpt(name)));
    let append = request.append.iter().map(|(name, items)| format!("append {}", describe_setting(name, items)));
    let subtract = request.subtract.iter().map(|(name, items)| format!("subtract {}", describe_setting(name, items)));
    call.add_list(&resource, set.chain(unset).chain(append).chain(subtract));
}

fn describe_trim(call: &Call, request: &proto::TrimTopicRequest) {
    let resource = topic(&request.name);
    for (partition, offset) in &request.offsets {
        let position = match request.timestamp_ms {
            _ if *offset >= 0 => format!("offset {offset}"),
            Some(time_ms) => format!("time {time_ms}"),
            None => "its end".to_owned(),
        };
        let detail = format!("partition {partition} before {position}");
        call.add_part(&partition_key(&request.name, *partition), &resource, &detail);
    }
}

fn describe_reassignments(call: &Call, request: &proto::ReassignRequest) {
    let throttle = describe_throttle(request.throttle);
    for it in &request.partitions {
        let detail = if request.cancel {
            format!("cancel the move of partition {}", it.partition)
        } else {
            format!("partition {} to nodes {}{throttle}", it.partition, join(it.replicas.iter().map(i32::to_string)))
        };
        call.add_part(&partition_key(&it.topic, it.partition), &topic(&it.topic), &detail);
    }
}

fn describe_elections(call: &Call, request: &proto::ElectRequest) {
    let kind = if request.unclean { "unclean" } else { "preferred" };
    for it in &request.partitions {
        let detail = format!("{kind} election for partition {}", it.partition);
        call.add_part(&partition_key(&it.topic, it.partition), &topic(&it.topic), &detail);
    }
}

fn describe_reset(call: &Call, request: &proto::ResetGroupRequest) {
    let target = match &request.target {
        Some(Target::ToEarliest(_)) => "to the earliest offset".to_owned(),
        Some(Target::ToLatest(_)) => "to the latest offset".to_owned(),
        Some(Target::ToOffset(offset)) => format!("to offset {offset}"),
        Some(Target::ShiftBy(count)) => format!("shifted by {count}"),
        Some(Target::ToTimestampMs(time_ms)) => format!("to time {time_ms}"),
        None => "without a target".to_owned(),
    };
    let all_topics = request.all_topics.then(|| format!("all topics {target}"));
    let topics = request.topics.iter().map(|selector| {
        let name = excerpt(&selector.topic);
        if selector.partitions.is_empty() {
            return format!("{name} {target}");
        }
        format!("{name} (partitions {}) {target}", join(selector.partitions.iter().map(i32::to_string)))
    });
    let offsets = request.offsets.iter();
    let offsets = offsets.map(|it| format!("{} to offset {}", partition_key(&it.topic, it.partition), it.offset));
    call.add_list(&group(&request.group), all_topics.into_iter().chain(topics).chain(offsets));
}

fn describe_group_deletions(call: &Call, request: &proto::DeleteGroupsRequest) {
    for id in &request.groups {
        call.add_part(id, &group(id), "");
    }
}

fn describe_abort(call: &Call, request: &proto::AbortTransactionRequest) {
    match &request.unknown {
        Some(unknown) => {
            let outcome = if unknown.commit { ", commit" } else { "" };
            let loss = if unknown.accept_loss { ", accepting loss" } else { "" };
            call.add(&topic(&unknown.topic), &format!("producer {}{outcome}{loss}", unknown.producer_id));
        }
        None => call.add(&resource_name(ResourceType::TransactionalId, &request.transactional_id), ""),
    }
}

fn describe_acls(call: &Call, request: &proto::AclList) {
    for (position, acl) in request.acls.iter().enumerate() {
        let [kind, effect, operation, pattern_type] =
            [&acl.resource_type, &acl.effect, &acl.operation, &acl.pattern_type]
                .map(|word| excerpt(word).to_string().to_uppercase());
        let detail =
            format!("{effect} {} {operation} from {} ({pattern_type})", excerpt(&acl.principal), excerpt(&acl.host));
        call.add_part(&position.to_string(), &resource_name(kind, &acl.name), &detail);
    }
}

fn describe_quota(call: &Call, request: &proto::AlterQuotaRequest) {
    let set = request.set.iter().map(|(name, value)| format!("{}={value}", excerpt(name)));
    let unset = request.unset.iter().map(|name| format!("unset {}", excerpt(name)));
    let entity = request.entity.iter().flat_map(|it| {
        [
            ("user", it.user.as_deref(), it.is_default_user),
            ("client-id", it.client_id.as_deref(), it.is_default_client_id),
            ("ip", it.ip.as_deref(), it.is_default_ip),
        ]
    });
    let entity = entity.filter_map(|(kind, name, is_default)| {
        name.or(is_default.then_some("<default>")).map(|name| format!("{kind}={}", excerpt(name)))
    });
    call.add_list(&resource_name("QUOTA", &join(entity)), set.chain(unset));
}

/// Lists a mirror's settings, and only whether it has a login. Even a dry run is recorded, because it makes the node
/// connect to the source.
fn list_mirror_settings(
    settings: Option<proto::MirrorSettings>,
    has_login: bool,
    validate_only: bool,
) -> impl Iterator<Item = String> {
    let settings = settings.unwrap_or_default();
    let mut details = Vec::new();
    details.extend(validate_only.then(|| "dry run".to_owned()));
    for (name, values) in [
        ("from", &settings.bootstrap),
        ("topics", &settings.topics),
        ("exclude-topics", &settings.exclude_topics),
        ("groups", &settings.groups),
        ("exclude-groups", &settings.exclude_groups),
    ] {
        if !values.is_empty() {
            details.push(format!("{name}={}", join(values.iter().map(|value| excerpt(value).to_string()))));
        }
    }
    details.extend(settings.copies_acls.map(|copies_acls| format!("acls={copies_acls}")));
    details.extend(settings.max_bytes_per_second.map(|rate| format!("max-rate={rate}")));
    details.extend(has_login.then(|| "with client settings".to_owned()));
    details.into_iter()
}

fn describe_promotion(call: &Call, request: &proto::PromoteMirrorRequest) {
    let kind = if request.force { "forced" } else { "planned" };
    let whole = request.topics.is_empty().then(|| "all topics".to_owned());
    let loss = request.accept_loss.then(|| "accepting loss".to_owned());
    let topics = request.topics.iter().map(|name| excerpt(name).to_string());
    call.add_list(&mirror(&request.name), [kind.to_owned()].into_iter().chain(loss).chain(whole).chain(topics));
}

fn mirror(name: &str) -> String {
    resource_name("MIRROR", name)
}

fn cluster() -> String {
    resource_name(ResourceType::Cluster, CLUSTER_NAME)
}

fn node(id: i32) -> String {
    resource_name("NODE", &id.to_string())
}

fn topic(name: &str) -> String {
    resource_name(ResourceType::Topic, name)
}

fn group(name: &str) -> String {
    resource_name(ResourceType::Group, name)
}

fn subject(name: Option<&String>) -> String {
    name.map_or_else(cluster, |name| resource_name("SUBJECT", name))
}

fn join(mut items: impl Iterator<Item = String>) -> String {
    let mut listed: Vec<String> = items.by_ref().take(MAX_LISTED_ITEMS).collect();
    listed.extend(items.next().map(|_| "...".to_owned()));
    listed.join(", ")
}

/// Formats a message without its fields that are unset, false or empty.
fn json(message: &impl Serialize) -> String {
    let mut value = serde_json::to_value(message).unwrap_or_default();
    if let Some(fields) = value.as_object_mut() {
        let is_empty = |field: &Value| field.as_str() == Some("") || field.as_array().is_some_and(Vec::is_empty);
        fields.retain(|_, field| !field.is_null() && field.as_bool() != Some(false) && !is_empty(field));
    }
    value.to_string()
}
