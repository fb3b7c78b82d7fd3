//! IncrementalAlterConfigs (44), versions 0-1. Sets or deletes individual keys, and appends to or subtracts from lists.
//!
//! Errors (per resource, which is then left unchanged; see also `alterations.rs`):
//! - INVALID_REQUEST for an unknown operation or a missing value.
//! - INVALID_CONFIG for an append to a key that is not a list.

use std::rc::Rc;

use crate::controller::ConfigOperation;
use crate::server::kafka::auth::access::{Operation, Permission};
use crate::server::kafka::configs::alterations::{Alteration, alter, invalid, null_value_error};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The permission for topics. Groups need the same operation on the group, and brokers need it on the cluster.
pub const NEEDS: Permission = Permission::topic(Operation::AlterConfigs);

pub async fn handle(
    context: Rc<RequestContext>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let alterations = request.resources.into_iter().map(to_alteration).collect();
    let responses =
        alter(&context, alterations, request.validate_only).await.map(|altered| AlterConfigsResourceResponse {
            error_code: altered.error_code,
            error_message: altered.error_message,
            resource_type: altered.resource_type,
            resource_name: altered.resource_name,
            ..Default::default()
        });
    IncrementalAlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

fn to_alteration(resource: AlterConfigsResource) -> Alteration {
    Alteration {
        operations: resource.configs.iter().map(to_operation).collect(),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        replaces: false,
    }
}

fn to_operation(config: &AlterableConfig) -> Result<(String, ConfigOperation), ApiError> {
    let value = || config.value.as_deref().map(str::to_owned).ok_or_else(|| null_value_error(&config.name));
    let operation = match config.config_operation {
        SET => ConfigOperation::Set(value()?),
        DELETE => ConfigOperation::Delete,
        APPEND => ConfigOperation::Append(value()?),
        SUBTRACT => ConfigOperation::Subtract(value()?),
        other => return Err(invalid(format!("unknown configuration operation {other}"))),
    };
    Ok((config.name.to_string(), operation))
}
