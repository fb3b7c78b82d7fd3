//! Handles AlterQuotas. The command is safe to resend, because it states the new values.

use std::net::IpAddr;

use super::draft::Draft;
use super::security::{check_capacity, check_length, check_request};
use super::{Rejection, RejectionCode};
use crate::base::quote::excerpt;
use crate::metadata::MetadataRecord;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};

/// Maximum number of quota values in a cluster. Every node keeps all of them in memory, at about 200 bytes each.
const MAX_QUOTAS: usize = 100_000;

/// A request to change client quotas. The reply is `Reply::Outcomes`, with one entry for each alteration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterQuotas {
    pub entities: Vec<QuotaAlteration>,
}

/// The changes to the quotas of one entity, which are applied completely or not at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuotaAlteration {
    pub entity: QuotaEntity,
    /// The new value for each kind, or `None` to remove the quota.
    pub values: Vec<(QuotaKind, Option<QuotaValue>)>,
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterQuotas) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    check_request(request.entities.len())?;
    Ok(request.entities.iter().map(|alteration| alter_one(draft, alteration)).collect())
}

fn alter_one(draft: &mut Draft<'_>, alteration: &QuotaAlteration) -> Result<(), Rejection> {
    let QuotaAlteration { entity, values } = alteration;
    validate_entity(entity)?;
    for (index, (kind, value)) in values.iter().enumerate() {
        if values[..index].iter().any(|(earlier, _)| earlier == kind) {
            return Err(invalid(format!("Duplicate quota key {kind}")));
        }
        // As in Kafka, it is not an error to remove a key that the entity cannot have.
        if value.is_some() && entity.ip.is_some() != (*kind == QuotaKind::ConnectionCreationRate) {
            return Err(invalid(format!("Invalid configuration key {kind}")));
        }
        value.map_or(Ok(()), |value| validate_value(*kind, value.0))?;
    }
    let quotas = draft.image().quotas();
    let changed = values.iter().filter(|(kind, value)| quotas.get(entity, *kind).map(QuotaValue) != *value);
    let changed: Vec<_> = changed.copied().collect();
    let added = changed.iter().filter(|(kind, _)| quotas.get(entity, *kind).is_none()).count();
    check_capacity("quotas", quotas.len() + added, MAX_QUOTAS)?;
    for (kind, value) in changed {
        draft.record(MetadataRecord::QuotaChanged { entity: entity.clone(), kind, value });
    }
    Ok(())
}

fn validate_entity(entity: &QuotaEntity) -> Result<(), Rejection> {
    if entity.parts().next().is_none() {
        return Err(invalid("Invalid empty client quota entity".to_owned()));
    }
    if entity.ip.is_some() && entity.parts().count() > 1 {
        let message = "Invalid quota entity combination, IP entity should not be combined with User or ClientId";
        return Err(invalid(message.to_owned()));
    }
    // Kafka also resolves host names. A quota must not depend on what a name server returns to each broker.
    if let Some(name) = entity.ip.as_ref().and_then(QuotaName::name)
        && name.parse::<IpAddr>().is_err()
    {
        return Err(invalid(format!("{} is not a valid IP address.", excerpt(name))));
    }
    entity.parts().try_for_each(|(entity_type, name)| match name.name() {
        Some("") => Err(invalid(format!("Empty {entity_type} not supported"))),
        name => check_length(RejectionCode::InvalidRequest, entity_type, name.unwrap_or_default()),
    })
}

fn validate_value(kind: QuotaKind, value: f64) -> Result<(), Rejection> {
    let is_byte_rate = matches!(kind, QuotaKind::ProducerByteRate | QuotaKind::ConsumerByteRate);
    let is_connection_rate = kind == QuotaKind::ConnectionCreationRate;
    // Kafka stores these rates as integers, and tolerates a rounding error.
    let is_fractional = (value - value.round()).abs() > 1e-6;
    if !value.is_finite() {
        Err(invalid(format!("Quota {kind} must be a finite number")))
    } else if value <= 0.0 {
        Err(invalid(format!("Quota {kind} must be greater than 0")))
    } else if is_byte_rate && value > i64::MAX as f64 {
        Err(invalid(format!("Proposed value for {kind} is too large for a LONG.")))
    } else if is_connection_rate && value > f64::from(i32::MAX) {
        Err(invalid(format!("Proposed value for {kind} is too large for an INT.")))
    } else if (is_byte_rate || is_connection_rate) && (is_fractional || value < 0.5) {
        Err(invalid(format!("{kind} cannot be a fractional value.")))
    } else {
        Ok(())
    }
}

fn invalid(message: String) -> Rejection {
    RejectionCode::InvalidRequest.because(message)
}
