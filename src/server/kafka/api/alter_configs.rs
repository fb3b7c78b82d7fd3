//! AlterConfigs (33), versions 0-2. Replaces a resource's entire configuration, deleting the keys that are omitted.
//!
//! Java clients use IncrementalAlterConfigs instead, but librdkafka and other clients still send this request.
//!
//! Errors (per resource): INVALID_REQUEST for a key without a value, and the errors listed in `alterations.rs`.

use std::rc::Rc;

use crate::controller::ConfigOperation;
use crate::server::kafka::auth::access::{Operation, Permission};
use crate::server::kafka::configs::alterations::{Alteration, alter, null_value_error};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse, AlterableConfig,
};

/// The permission for topics. Groups need the same operation on the group, and brokers need it on the cluster.
pub const NEEDS: Permission = Permission::topic(Operation::AlterConfigs);

pub async fn handle(context: Rc<RequestContext>, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let alterations = request.resources.into_iter().map(to_alteration).collect();
    let responses =
        alter(&context, alterations, request.validate_only).await.map(|altered| AlterConfigsResourceResponse {
            error_code: altered.error_code,
            error_message: altered.error_message,
            resource_type: altered.resource_type,
            resource_name: altered.resource_name,
            ..Default::default()
        });
    AlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

fn to_alteration(resource: AlterConfigsResource) -> Alteration {
    Alteration {
        operations: resource.configs.iter().map(to_operation).collect(),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        replaces: true,
    }
}

fn to_operation(config: &AlterableConfig) -> Result<(String, ConfigOperation), ApiError> {
    let value = config.value.as_ref().ok_or_else(|| null_value_error(&config.name))?;
    Ok((config.name.to_string(), ConfigOperation::Set(value.to_string())))
}
