//! ListConfigResources (74), versions 0-1. What can have configuration of its own: topics and brokers, and
//! the groups that have some.
//!
//! Version 0 asks for client metrics subscriptions only, of which there are none; from 1 on an empty list means all.
//! Answers: UNSUPPORTED_VERSION to an unknown resource type.

use crate::metadata::configs::ConfigScope;
use crate::server::kafka::access::{Needs, Operation, Resource, View};
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use crate::wire::{ErrorCode, Text};

const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub const NEEDS: Needs = Needs::cluster(Operation::DescribeConfigs);

pub fn answer(context: &RequestContext, request: ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    if let Err(declined) = context.authorize_one(Resource::Cluster) {
        return ListConfigResourcesResponse { error_code: declined.code, ..Default::default() };
    }
    let types = match &request.resource_types[..] {
        _ if context.version() == 0 => &[CLIENT_METRICS][..],
        [] => &TYPES,
        some => some,
    };
    if !types.iter().all(|wanted| TYPES.contains(wanted)) {
        return ListConfigResourcesResponse { error_code: ErrorCode::UnsupportedVersion, ..Default::default() };
    }
    let view = context.view();
    let resources = once(types.to_vec(), |it| *it).flat_map(|resource_type| {
        let resource = move |name| ConfigResource { resource_name: name, resource_type, ..Default::default() };
        names(&view, resource_type).into_iter().map(resource)
    });
    ListConfigResourcesResponse { config_resources: resources.collect(), ..Default::default() }
}

fn names(view: &View, resource_type: i8) -> Vec<Text> {
    match resource_type {
        TOPIC => view.topics().map(|topic| Text::from(&*topic.name)).collect(),
        BROKER | BROKER_LOGGER => {
            view.nodes().iter().filter(|node| node.is_broker()).map(|node| node.id.to_string().into()).collect()
        }
        GROUP => view.configs().scopes().filter_map(|scope| group(&scope)).collect(),
        _ => Vec::new(),
    }
}

fn group(scope: &ConfigScope) -> Option<Text> {
    if let ConfigScope::Group(name) = scope { Some(Text::from(&**name)) } else { None }
}
