//! ListConfigResources (74), versions 0-1. Lists topics, brokers and configured groups. v0 covers only client metrics
//! subscriptions, which Dohle does not have. In v1+ an empty type list means all types.
//!
//! Errors: UNSUPPORTED_VERSION for an unknown resource type.

use crate::kafka_wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::ConfigScope;
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource};
use crate::server::kafka::configs::lookup::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::DescribeConfigs);

pub(crate) fn handle(context: &RequestContext, request: ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    if let Err(error) = context.authorize_one(Resource::Cluster) {
        return ListConfigResourcesResponse { error_code: error.code, ..Default::default() };
    }
    let types = match &request.resource_types[..] {
        _ if context.version() == 0 => &[CLIENT_METRICS][..],
        [] => &TYPES,
        listed => listed,
    };
    if !types.iter().all(|kind| TYPES.contains(kind)) {
        return ListConfigResourcesResponse { error_code: ErrorCode::UnsupportedVersion, ..Default::default() };
    }
    let view = context.view();
    let resources = dedup(types.to_vec(), |it| *it).flat_map(|resource_type| {
        let resource = move |name| ConfigResource { resource_name: name, resource_type, ..Default::default() };
        list_names(&view, resource_type).into_iter().map(resource)
    });
    ListConfigResourcesResponse { config_resources: resources.collect(), ..Default::default() }
}

fn list_names(view: &MetadataView, resource_type: i8) -> Vec<Text> {
    match resource_type {
        TOPIC => view.topics().map(|topic| Text::from(&*topic.name)).collect(),
        BROKER | BROKER_LOGGER => {
            view.nodes().iter().filter(|node| node.is_broker()).map(|node| node.id.to_string().into()).collect()
        }
        GROUP => view.configs().scopes().filter_map(|scope| group_name(&scope)).collect(),
        _ => Vec::new(),
    }
}

fn group_name(scope: &ConfigScope) -> Option<Text> {
    if let ConfigScope::Group(name) = scope { Some(Text::from(&**name)) } else { None }
}
