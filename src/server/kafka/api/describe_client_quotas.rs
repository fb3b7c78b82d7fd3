//! DescribeClientQuotas (48), versions 0-1. Lists the quotas whose entities match a filter.
//!
//! Errors: INVALID_REQUEST, with a message; UNSUPPORTED_VERSION for an unknown entity type.

use std::collections::BTreeMap;

use crate::kafka_wire::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::Operation;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName};
use crate::server::kafka::auth::{Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::security::{invalid_request, shorten};

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::DescribeConfigs);

/// The entity types that an entity must have, each with the required name, or `None` if any name matches.
type Filter<'a> = BTreeMap<&'a str, Option<QuotaName>>;

pub(crate) fn handle(context: &RequestContext, request: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    match describe(context, &request) {
        Ok(entries) => DescribeClientQuotasResponse { entries: Some(entries), ..Default::default() },
        Err(ApiError { code, message }) => {
            DescribeClientQuotasResponse { error_code: code, error_message: Some(message), ..Default::default() }
        }
    }
}

fn describe(context: &RequestContext, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, ApiError> {
    let quotas = context.quotas(&context.authorize_one(Resource::Cluster)?);
    let filter = parse_filter(&request.components)?;
    let is_selected = |entity: &QuotaEntity| {
        let matches = |(entity_type, name): &(&str, &QuotaName)| {
            filter.get(entity_type).is_some_and(|wanted| wanted.as_ref().is_none_or(|wanted| wanted == *name))
        };
        entity.parts().filter(matches).count() == filter.len()
            && (!request.strict || entity.parts().count() == filter.len())
    };
    let selected: Vec<_> = quotas.iter().filter(|(entity, ..)| is_selected(entity)).collect();
    Ok(selected.chunk_by(|a, b| a.0 == b.0).map(to_entry).collect())
}

fn parse_filter(components: &[ComponentData]) -> Result<Filter<'_>, ApiError> {
    let mut filter = Filter::new();
    for component in components {
        let entity_type = component.entity_type.as_str();
        if entity_type.is_empty() {
            return Err(invalid_request("Invalid empty entity type."));
        }
        if filter.contains_key(entity_type) {
            let message = format!("Entity type {entity_type} cannot appear more than once in the filter.");
            return Err(invalid_request(message));
        }
        if ![QuotaEntity::USER, QuotaEntity::CLIENT_ID, QuotaEntity::IP].contains(&entity_type) {
            let message = format!("Unsupported entity type {}", shorten(entity_type));
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
        }
        filter.insert(entity_type, parse_match(component)?);
    }
    if filter.contains_key(QuotaEntity::IP) && filter.len() > 1 {
        return Err(invalid_request(
            "Invalid entity filter component combination. IP filter component should not be used with user or \
             clientId filter component.",
        ));
    }
    Ok(filter)
}

fn parse_match(component: &ComponentData) -> Result<Option<QuotaName>, ApiError> {
    let message = match (component.match_type, component.r#match.as_deref()) {
        (MATCH_EXACT, name @ Some(_)) | (MATCH_DEFAULT, name @ None) => return Ok(Some(QuotaName::new(name))),
        (MATCH_ANY, None) => return Ok(None),
        (MATCH_EXACT, None) => "Request specified MATCH_TYPE_EXACT, but set match string to null.",
        (MATCH_DEFAULT, Some(_)) => "Request specified MATCH_TYPE_DEFAULT, but also specified a match string.",
        (MATCH_ANY, Some(_)) => "Request specified MATCH_TYPE_SPECIFIED, but also specified a match string.",
        (other, _) => return Err(invalid_request(format!("Unknown match type {other}"))),
    };
    Err(invalid_request(message))
}

/// Converts the quotas of one entity.
fn to_entry(quotas: &[(&QuotaEntity, QuotaKind, f64)]) -> EntryData {
    let entity = quotas[0].0.parts().map(|(entity_type, name)| EntityData {
        entity_type: Text::from_static(entity_type),
        entity_name: name.name().map(Text::from),
        ..Default::default()
    });
    let values = quotas.iter().map(|(_, kind, value)| ValueData {
        key: Text::from_static(kind.name()),
        value: *value,
        ..Default::default()
    });
    EntryData { entity: entity.collect(), values: values.collect(), ..Default::default() }
}
