//! DescribeClientQuotas (48), versions 0-1. Returns an empty result, because Dohle has no client quotas.

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::DescribeConfigs);

pub(crate) fn handle(context: &RequestContext, _: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    if let Err(ApiError { code, message }) = context.authorize_one(Resource::Cluster) {
        return DescribeClientQuotasResponse { error_code: code, error_message: Some(message), ..Default::default() };
    }
    DescribeClientQuotasResponse::default()
}
