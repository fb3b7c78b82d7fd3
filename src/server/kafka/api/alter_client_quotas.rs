//! AlterClientQuotas (49), versions 0-1. Sets or removes the quotas of users, client ids and IP addresses.
//!
//! Errors (per entity): INVALID_REQUEST, with a message; POLICY_VIOLATION if a limit is reached; REQUEST_TIMED_OUT if
//! no controller is active.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::controller::{AlterQuotas, Command, QuotaAlteration};
use crate::kafka_wire::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, EntryData, EntryResult,
};
use crate::metadata::acls::Operation;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use crate::server::kafka::auth::{Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::security::{invalid_request, shorten};

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::AlterConfigs);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let AlterClientQuotasRequest { entries, validate_only, .. } = request;
    let mut alterations: Vec<_> = entries.iter().map(to_alteration).collect();
    reject_duplicates(&mut alterations);
    let to_command = |entities| Command::AlterQuotas(AlterQuotas { entities }).dry_run_if(validate_only);
    let outcomes = context.submit_items(context.authorize_strictly(Resource::Cluster), alterations, to_command).await;
    let results = entries.into_iter().zip(outcomes).map(|(entry, outcome)| {
        let (error_code, error_message) = error_fields(outcome);
        EntryResult { error_code, error_message, entity: entry.entity, ..Default::default() }
    });
    AlterClientQuotasResponse { entries: results.collect(), ..Default::default() }
}

fn to_alteration(entry: &EntryData) -> Result<QuotaAlteration, ApiError> {
    let entity = to_entity(&entry.entity)?;
    let mut values = Vec::new();
    for op in &entry.ops {
        match QuotaKind::from_name(&op.key) {
            Some(kind) => values.push((kind, (!op.remove).then_some(QuotaValue(op.value)))),
            None if op.remove => {} // as in Kafka, it is not an error to remove a key that cannot be set
            None => return Err(invalid_request(format!("Invalid configuration key {}", shorten(&op.key)))),
        }
    }
    Ok(QuotaAlteration { entity, values })
}

fn to_entity(parts: &[EntityData]) -> Result<QuotaEntity, ApiError> {
    let mut entity = QuotaEntity::default();
    for EntityData { entity_type, entity_name, .. } in parts {
        let part = match entity_type.as_str() {
            QuotaEntity::USER => &mut entity.user,
            QuotaEntity::CLIENT_ID => &mut entity.client_id,
            QuotaEntity::IP => &mut entity.ip,
            other => return Err(invalid_request(format!("Unhandled client quota entity type: {}", shorten(other)))),
        };
        if part.replace(QuotaName::new(entity_name.as_deref())).is_some() {
            return Err(invalid_request(format!("Invalid client quota entity, duplicate entity entry {entity_type}")));
        }
    }
    Ok(entity)
}

/// Rejects every alteration of an entity that appears more than once, because a client sees one result per entity.
fn reject_duplicates(alterations: &mut [Result<QuotaAlteration, ApiError>]) {
    let mut counts: BTreeMap<QuotaEntity, usize> = BTreeMap::new();
    for alteration in alterations.iter().flatten() {
        *counts.entry(alteration.entity.clone()).or_default() += 1;
    }
    for alteration in alterations {
        if alteration.as_ref().is_ok_and(|it| counts[&it.entity] > 1) {
            *alteration = Err(invalid_request("Ignoring duplicate entity"));
        }
    }
}
