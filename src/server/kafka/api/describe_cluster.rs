//! DescribeCluster (60), versions 0-2. Returns the cluster id and the brokers from this broker's metadata image.
//!
//! As in Metadata, each broker's endpoint is for the listener that the client connected to. Fenced brokers are listed
//! only on request (v2+). As in Kafka, any client may list brokers; permissions affect only the authorized operations.
//!
//! Errors:
//! - MISMATCHED_ENDPOINT_TYPE if the client requests controllers, which this port does not serve.
//! - UNSUPPORTED_ENDPOINT_TYPE for an unknown endpoint type.

use crate::kafka_wire::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::nodes::Node;
use crate::server::kafka::auth::{NOT_REQUESTED, Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(context: &RequestContext, request: DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse {
            error_code: match request.endpoint_type {
                CONTROLLERS => ErrorCode::MismatchedEndpointType,
                _ => ErrorCode::UnsupportedEndpointType,
            },
            error_message: Some(Text::from_static("this listener supports only endpoint type 1 (brokers)")),
            endpoint_type: request.endpoint_type,
            ..Default::default()
        };
    }
    let view = context.view();
    let nodes = view.nodes().iter().filter(|node| node.is_broker());
    let visible = nodes.filter(|node| request.include_fenced_brokers || !node.is_fenced());
    DescribeClusterResponse {
        cluster_id: view.cluster().id.map(|id| id.to_string().into()).unwrap_or_default(),
        controller_id: context.controller_id(&view, &context.endpoints(view.nodes())),
        brokers: visible.filter_map(|node| to_broker(context, node)).collect(),
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => view.authorized_operations(Resource::Cluster),
            false => NOT_REQUESTED,
        },
        ..Default::default()
    }
}

fn to_broker(context: &RequestContext, node: &Node) -> Option<DescribeClusterBroker> {
    let endpoint = context.endpoint(node)?;
    let broker_id = endpoint.node.0;
    let host = endpoint.host;
    let port = endpoint.port;
    let rack = endpoint.rack;
    Some(DescribeClusterBroker { broker_id, host, port, rack, is_fenced: node.is_fenced(), ..Default::default() })
}
