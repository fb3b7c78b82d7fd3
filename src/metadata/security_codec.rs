//! Converts ACLs, credentials and quotas to and from protobuf, for both metadata records and controller commands.

use std::fmt;

use bytes::Bytes;

use super::MetadataRecord;
use super::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use super::malformed::MalformedRecord;
use super::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use super::security::SecurityStage;
use super::users::{ScramCredential, ScramMechanism};
use crate::grpc::metadata as proto;
use proto::metadata_record::MetadataRecord as Kind;

/// Decodes a number with the `from_code` function of its enum.
pub(crate) fn decode_code<T>(
    code: i32,
    from_code: fn(i8) -> Option<T>,
    field: &'static str,
) -> Result<T, MalformedRecord> {
    i8::try_from(code).ok().and_then(from_code).ok_or(MalformedRecord::UnknownValue(field))
}

pub(crate) fn encode_acl(acl: &Acl) -> proto::Acl {
    proto::Acl {
        resource_type: acl.resource_type.code().into(),
        pattern_type: acl.pattern_type.code().into(),
        name: acl.name.to_string(),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation.code().into(),
        effect: acl.effect.code().into(),
    }
}

pub(crate) fn decode_acl(acl: proto::Acl) -> Result<Acl, MalformedRecord> {
    Ok(Acl {
        resource_type: decode_code(acl.resource_type, ResourceType::from_code, "resource_type")?,
        pattern_type: decode_code(acl.pattern_type, PatternType::from_code, "pattern_type")?,
        name: acl.name.into(),
        principal: acl.principal.into(),
        host: acl.host.into(),
        operation: decode_code(acl.operation, Operation::from_code, "operation")?,
        effect: decode_code(acl.effect, Effect::from_code, "effect")?,
    })
}

pub(crate) fn encode_credential(
    mechanism: ScramMechanism,
    credential: Option<&ScramCredential>,
) -> proto::CredentialChange {
    let credential = credential.map(|it| proto::ScramCredential {
        salt: Bytes::copy_from_slice(&it.salt),
        iterations: it.iterations,
        stored_key: Bytes::copy_from_slice(&it.stored_key),
        server_key: Bytes::copy_from_slice(&it.server_key),
    });
    proto::CredentialChange { mechanism: mechanism.code().into(), credential }
}

pub(crate) fn decode_credential(
    change: proto::CredentialChange,
) -> Result<(ScramMechanism, Option<ScramCredential>), MalformedRecord> {
    // The bytes are copied, so that a credential does not keep the whole log entry in memory.
    let credential = change.credential.map(|it| ScramCredential {
        salt: it.salt.to_vec(),
        iterations: it.iterations,
        stored_key: it.stored_key.to_vec(),
        server_key: it.server_key.to_vec(),
    });
    Ok((decode_code(change.mechanism, ScramMechanism::from_code, "mechanism")?, credential))
}

/// Hides the keys. `build.rs` omits the generated implementation.
impl fmt::Debug for proto::ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").finish_non_exhaustive()
    }
}

pub(crate) fn encode_entity(entity: &QuotaEntity) -> proto::QuotaEntity {
    let encode = |name: &QuotaName| proto::QuotaName { name: name.name().map(str::to_owned) };
    proto::QuotaEntity {
        user: entity.user.as_ref().map(encode),
        client_id: entity.client_id.as_ref().map(encode),
        ip: entity.ip.as_ref().map(encode),
    }
}

pub(crate) fn decode_entity(entity: Option<proto::QuotaEntity>) -> Result<QuotaEntity, MalformedRecord> {
    let entity = entity.ok_or(MalformedRecord::Missing("entity"))?;
    let decode = |name: proto::QuotaName| QuotaName::new(name.name.as_deref());
    Ok(QuotaEntity {
        user: entity.user.map(decode),
        client_id: entity.client_id.map(decode),
        ip: entity.ip.map(decode),
    })
}

pub(crate) fn encode_quota(kind: QuotaKind, value: Option<QuotaValue>) -> proto::QuotaChange {
    proto::QuotaChange { kind: kind.code().into(), value: value.map(|value| value.0) }
}

pub(crate) fn decode_quota(change: proto::QuotaChange) -> Result<(QuotaKind, Option<QuotaValue>), MalformedRecord> {
    Ok((decode_code(change.kind, QuotaKind::from_code, "kind")?, change.value.map(QuotaValue)))
}

pub(crate) fn decode_stage(stage: u32) -> Result<SecurityStage, MalformedRecord> {
    SecurityStage::from_code(stage).ok_or(MalformedRecord::UnknownValue("stage"))
}

pub(super) fn credential_record(user: &str, mechanism: ScramMechanism, credential: Option<&ScramCredential>) -> Kind {
    let change = Some(encode_credential(mechanism, credential));
    Kind::CredentialChanged(proto::CredentialChanged { user: user.to_owned(), change })
}

pub(super) fn decode_credential_record(it: proto::CredentialChanged) -> Result<MetadataRecord, MalformedRecord> {
    let (mechanism, credential) = decode_credential(it.change.ok_or(MalformedRecord::Missing("change"))?)?;
    Ok(MetadataRecord::CredentialChanged { user: it.user, mechanism, credential })
}

pub(super) fn quota_record(entity: &QuotaEntity, kind: QuotaKind, value: Option<QuotaValue>) -> Kind {
    let entity = Some(encode_entity(entity));
    let change = Some(encode_quota(kind, value));
    Kind::QuotaChanged(proto::QuotaChanged { entity, change })
}

pub(super) fn decode_quota_record(it: proto::QuotaChanged) -> Result<MetadataRecord, MalformedRecord> {
    let (kind, value) = decode_quota(it.change.ok_or(MalformedRecord::Missing("change"))?)?;
    Ok(MetadataRecord::QuotaChanged { entity: decode_entity(it.entity)?, kind, value })
}
