//! Records the Kafka requests that change something in the audit log, with one event for each resource.
//!
//! `dispatch.rs` routes such a request through [`run_recorded`], and does not compile unless the request's type is
//! [`Audited`]. `audit/requests.rs` describes each type. A request that an admin port has relayed is recorded by that
//! port (`server/http_auth/audit.rs`), and not here.

mod requests;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use super::request::context::RequestContext;
use crate::base::ids::{TopicId, Uuid};
use crate::base::quote::excerpt;
use crate::broker::PendingCreation;
use crate::controller::{CreatedTopic, NewTopic};
use crate::kafka_wire::{ErrorCode, Request};
use crate::metadata::Image;
use crate::metadata::acls::ResourceType;
use crate::security::delegation::Delegation;
use crate::server::audit::{
    Actor, Admission, AuditLog, Category, Outcome, PartResult, Port, RequestEvents, resource_name,
};

/// The action of a topic that is created because a client needs it, without a request to create it.
const AUTO_CREATE_ACTION: &str = "AutoCreateTopics";

/// A request that can change something other than records, commits and group membership.
pub(crate) trait Audited: Request {
    /// Returns whether this request is an administrative change. A dry run is not.
    fn is_change(&self, _context: &RequestContext) -> bool {
        true
    }

    /// Adds each resource of the request to `changes`. `response` is empty if the client has left.
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>);
}

/// Records the resources of one request.
pub(crate) struct Changes<'a> {
    context: &'a RequestContext,
    events: RequestEvents,
    /// The metadata from before the request, which still has the topics that it deletes.
    image: Arc<Image>,
    has_response: bool,
}

impl<'a> Changes<'a> {
    fn new(context: &'a RequestContext, action: &str, image: Arc<Image>, has_response: bool) -> Self {
        let client = &context.client;
        let actor = Actor::client(client.principal(), client.address.ip(), Port::Kafka);
        let events = RequestEvents::new(&context.listener_context().security.audit, actor, Category::Change, action);
        Self { context, events, image, has_response }
    }

    /// Records one resource. `code` is `None` if the response has no result for it.
    fn add(&self, resource: &str, detail: &str, code: Option<ErrorCode>) {
        self.events.add(resource, detail, &self.to_result(code));
    }

    /// Like `add`, for a resource with any number of details.
    fn add_list(&self, resource: &str, details: impl Iterator<Item = String>, code: Option<ErrorCode>) {
        self.events.add_list(resource, details, &self.to_result(code));
    }

    fn to_result(&self, code: Option<ErrorCode>) -> PartResult {
        to_part_result(code.filter(|_| self.has_response))
    }

    /// Returns the name of a topic that existed when the request began, or that exists now.
    fn find_topic_name(&self, id: Uuid) -> Option<String> {
        let find = |image: &Image| image.topics().get(TopicId(id)).map(|topic| topic.name.to_string());
        find(&self.image).or_else(|| find(&current_image(self.context)))
    }
}

fn current_image(context: &RequestContext) -> Arc<Image> {
    context.listener_context().raw_broker().image()
}

fn to_part_result(code: Option<ErrorCode>) -> PartResult {
    let error = code.filter(|code| code.is_error()).map(|code| code.to_string());
    PartResult { outcome: code.map_or(Outcome::Unknown, to_outcome), error: error.unwrap_or_default() }
}

fn to_outcome(code: ErrorCode) -> Outcome {
    match code {
        ErrorCode::None => Outcome::Ok,
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed => Outcome::Denied,
        // These can follow a write that has taken effect, or that is committed later.
        ErrorCode::RequestTimedOut
        | ErrorCode::KafkaStorageError
        | ErrorCode::UnknownServerError
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotLeaderOrFollower => Outcome::Unknown,
        _ => Outcome::Failed,
    }
}

/// The error codes in a response, by resource.
struct Results<K> {
    codes: BTreeMap<K, ErrorCode>,
    /// The error of the whole request, if the response has such a field.
    overall: ErrorCode,
}

impl<K: Ord> Results<K> {
    fn new(results: impl Iterator<Item = (K, ErrorCode)>) -> Self {
        let mut codes = BTreeMap::new();
        for (key, code) in results {
            // A client must not hide a possible success by naming the resource again in a way that fails.
            let known = codes.entry(key).or_insert(code);
            let may_have_succeeded = matches!(to_outcome(code), Outcome::Ok | Outcome::Unknown);
            if may_have_succeeded && known.is_error() {
                *known = code;
            }
        }
        Self { codes, overall: ErrorCode::None }
    }

    fn or(self, overall: ErrorCode) -> Self {
        Self { overall, ..self }
    }

    fn get(&self, key: &K) -> Option<ErrorCode> {
        if self.overall.is_error() { Some(self.overall) } else { self.codes.get(key).copied() }
    }
}

/// The topics that a Metadata request or a heartbeat is creating. They are recorded when this value is dropped.
pub(super) struct AutoCreation<'a> {
    changes: Changes<'a>,
    results: BTreeMap<String, Option<ErrorCode>>,
    _admission: Admission,
}

impl<'a> AutoCreation<'a> {
    /// Returns `None` if the topics must not be created yet. The request does not wait, as clients repeat it.
    pub fn admit(context: &RequestContext, topics: &[NewTopic]) -> Option<Admission> {
        let request_bytes = topics.iter().map(|topic| topic.name.len() as u64 + 1).sum();
        context.listener_context().security.audit.try_admit(context.client.principal(), request_bytes)
    }

    pub fn begin(context: &'a RequestContext, topics: &[NewTopic], admission: Admission) -> Self {
        let results = topics.iter().map(|topic| (topic.name.clone(), None)).collect();
        Self {
            changes: Changes::new(context, AUTO_CREATE_ACTION, current_image(context), true),
            results,
            _admission: admission,
        }
    }

    pub fn finish(mut self, created: &[CreatedTopic]) {
        for topic in created {
            let rejection = topic.outcome.as_ref().err();
            let code = rejection.map_or(ErrorCode::None, |it| ErrorCode::from_number(it.code.number()));
            self.results.insert(topic.name.clone(), Some(code));
        }
    }

    pub fn fail(mut self, code: ErrorCode) {
        self.results.values_mut().for_each(|result| *result = Some(code));
    }
}

impl Drop for AutoCreation<'_> {
    fn drop(&mut self) {
        for (name, code) in &self.results {
            self.changes.add(&resource_name(ResourceType::Topic, name), "", *code);
        }
    }
}

/// A dead-letter topic that the broker is creating for a client. It is recorded when this value is dropped.
pub(super) struct DeadLetterCreation {
    events: RequestEvents,
    resource: String,
    detail: String,
    code: Option<ErrorCode>,
    _admission: Admission,
}

impl DeadLetterCreation {
    /// Returns `None` if the topic must not be created yet. This does not wait, as the broker retries its dead letters.
    pub fn begin(log: &AuditLog, writer: &Delegation, group: &str, topic: &str) -> Option<Self> {
        let admission = log.try_admit(&writer.principal, topic.len() as u64)?;

        // No request causes the creation. The address is the one from which the client chose the topic.
        let actor = Actor::client(&writer.principal, writer.address, Port::Local);
        Some(Self {
            events: RequestEvents::new(log, actor, Category::Change, AUTO_CREATE_ACTION),
            resource: resource_name(ResourceType::Topic, topic),
            detail: format!("dead letters of group {}", excerpt(group)),
            code: None,
            _admission: admission,
        })
    }
}

impl PendingCreation for DeadLetterCreation {
    fn finish(mut self: Box<Self>, code: ErrorCode) {
        self.code = Some(code);
    }
}

impl Drop for DeadLetterCreation {
    fn drop(&mut self) {
        self.events.add(&self.resource, &self.detail, &to_part_result(self.code));
    }
}

pub(super) fn is_recorded(context: &RequestContext, request: &impl Audited) -> bool {
    let listener = context.listener_context();
    listener.security.audit.is_enabled() && !listener.is_relayed && request.is_change(context)
}

/// Runs a change once the audit log has admitted it, and records it. The box keeps the future of a commit small.
///
/// The change seeks admission only when it is polled, which is after all earlier requests of its connection have ended.
/// Otherwise it could hold its admission behind a fetch that waits for days, and block its principal's other changes.
pub(super) fn run_recorded<R: Audited, F: Future<Output = R::Response> + 'static>(
    context: Rc<RequestContext>,
    request: R,
    request_bytes: u64,
    handle: impl FnOnce(Rc<RequestContext>, R) -> F + 'static,
) -> LocalBoxFuture<'static, R::Response> {
    context.client.has_unstarted_request.set(true);
    Box::pin(async move {
        let log = context.listener_context().security.audit.clone();
        let principal = context.client.principal().clone();
        let admission = log.admit(&principal, request_bytes).await;
        context.client.has_unstarted_request.set(false);

        // Some handlers start their change before they are polled, so the record must begin first.
        let mut pending = PendingChange {
            context: Rc::clone(&context),
            image: current_image(&context),
            request: Some(request.clone()),
            _admission: admission,
        };
        let response = handle(context, request).await;
        pending.finish(&response);
        response
    })
}

/// A change whose handler is running. If it is dropped before it has finished, it is recorded with an unknown result.
struct PendingChange<R: Audited> {
    context: Rc<RequestContext>,
    image: Arc<Image>,
    request: Option<R>,
    _admission: Admission,
}

impl<R: Audited> PendingChange<R> {
    fn finish(&mut self, response: &R::Response) {
        self.record(response, true);
    }

    fn record(&mut self, response: &R::Response, has_response: bool) {
        if let Some(request) = self.request.take() {
            let action = self.context.header.api.name();
            request.describe(response, &Changes::new(&self.context, action, Arc::clone(&self.image), has_response));
        }
    }
}

impl<R: Audited> Drop for PendingChange<R> {
    fn drop(&mut self) {
        self.record(&R::Response::default(), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_resource_gets_the_result_that_most_likely_changed_it() {
        for (winner, loser) in [
            (ErrorCode::None, ErrorCode::InvalidConfig),
            (ErrorCode::None, ErrorCode::RequestTimedOut),
            (ErrorCode::RequestTimedOut, ErrorCode::InvalidConfig),
            (ErrorCode::KafkaStorageError, ErrorCode::TopicAuthorizationFailed),
        ] {
            for codes in [[winner, loser], [loser, winner]] {
                let results = Results::new(codes.into_iter().map(|code| ("orders", code)));
                assert_eq!(results.get(&"orders"), Some(winner));
            }
        }
    }
}
