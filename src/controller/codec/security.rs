//! Converts the commands and replies for ACLs, users, quotas and the security stage.

use super::{Kind, Request, decode_outcome, encode_outcome, encode_rejection};
use crate::controller::{
    AlterQuotas, AlterUsers, Command, CreateAcls, DeleteAcls, QuotaAlteration, Rejection, Reply, SetSecurityStage,
    UserAlteration,
};
use crate::grpc::controller as proto;
use crate::metadata::acls::{Acl, AclFilter, Effect, Operation, PatternFilter, ResourceType};
use crate::metadata::codec::MalformedRecord;
use crate::metadata::security_codec::{
    decode_acl, decode_code, decode_credential, decode_entity, decode_quota, decode_stage, encode_acl,
    encode_credential, encode_entity, encode_quota,
};

type Decoded<T> = Result<T, MalformedRecord>;

fn decode_all<M, T>(messages: Vec<M>, decode: impl Fn(M) -> Decoded<T>) -> Decoded<Vec<T>> {
    messages.into_iter().map(decode).collect()
}

pub(super) fn encode_create_acls(it: &CreateAcls) -> Request {
    Request::CreateAcls(proto::CreateAcls { acls: it.acls.iter().map(encode_acl).collect() })
}

pub(super) fn decode_create_acls(it: proto::CreateAcls) -> Decoded<Command> {
    Ok(Command::CreateAcls(CreateAcls { acls: decode_all(it.acls, decode_acl)? }))
}

pub(super) fn encode_delete_acls(it: &DeleteAcls) -> Request {
    let encode = |filter: &AclFilter| proto::AclFilter {
        resource_type: filter.resource_type.map(|it| it.code().into()),
        pattern_type: filter.pattern.code().into(),
        name: filter.name.clone(),
        principal: filter.principal.clone(),
        host: filter.host.clone(),
        operation: filter.operation.map(|it| it.code().into()),
        effect: filter.effect.map(|it| it.code().into()),
    };
    Request::DeleteAcls(proto::DeleteAcls { filters: it.filters.iter().map(encode).collect() })
}

pub(super) fn decode_delete_acls(it: proto::DeleteAcls) -> Decoded<Command> {
    let decode = |filter: proto::AclFilter| {
        let resource_type = filter.resource_type.map(|it| decode_code(it, ResourceType::from_code, "resource_type"));
        Ok(AclFilter {
            resource_type: resource_type.transpose()?,
            pattern: decode_code(filter.pattern_type, PatternFilter::from_code, "pattern_type")?,
            name: filter.name,
            principal: filter.principal,
            host: filter.host,
            operation: filter.operation.map(|it| decode_code(it, Operation::from_code, "operation")).transpose()?,
            effect: filter.effect.map(|it| decode_code(it, Effect::from_code, "effect")).transpose()?,
        })
    };
    Ok(Command::DeleteAcls(DeleteAcls { filters: decode_all(it.filters, decode)? }))
}

pub(super) fn encode_alter_users(it: &AlterUsers) -> Request {
    let encode = |user: &UserAlteration| proto::UserAlteration {
        name: user.name.clone(),
        changes: user.credentials.iter().map(|(mechanism, it)| encode_credential(*mechanism, it.as_ref())).collect(),
    };
    Request::AlterUsers(proto::AlterUsers { users: it.users.iter().map(encode).collect() })
}

pub(super) fn decode_alter_users(it: proto::AlterUsers) -> Decoded<Command> {
    let decode = |user: proto::UserAlteration| {
        Ok(UserAlteration { name: user.name, credentials: decode_all(user.changes, decode_credential)? })
    };
    Ok(Command::AlterUsers(AlterUsers { users: decode_all(it.users, decode)? }))
}

pub(super) fn encode_alter_quotas(it: &AlterQuotas) -> Request {
    let encode = |it: &QuotaAlteration| proto::QuotaAlteration {
        entity: Some(encode_entity(&it.entity)),
        changes: it.values.iter().map(|(kind, value)| encode_quota(*kind, *value)).collect(),
    };
    let entities = it.entities.iter().map(encode).collect();
    Request::AlterQuotas(proto::AlterQuotas { entities })
}

pub(super) fn decode_alter_quotas(it: proto::AlterQuotas) -> Decoded<Command> {
    let decode = |it: proto::QuotaAlteration| {
        Ok(QuotaAlteration { entity: decode_entity(it.entity)?, values: decode_all(it.changes, decode_quota)? })
    };
    let entities = decode_all(it.entities, decode)?;
    Ok(Command::AlterQuotas(AlterQuotas { entities }))
}

pub(super) fn encode_set_stage(it: &SetSecurityStage) -> Request {
    let credentials = it.admin_credentials.iter().map(|(mechanism, it)| encode_credential(*mechanism, Some(it)));
    let admin_credentials = credentials.collect();
    Request::SetSecurityStage(proto::SetSecurityStage { stage: it.stage.code(), admin_credentials })
}

pub(super) fn decode_set_stage(it: proto::SetSecurityStage) -> Decoded<Command> {
    let admin_credentials = decode_all(it.admin_credentials, |change| {
        let (mechanism, credential) = decode_credential(change)?;
        Ok((mechanism, credential.ok_or(MalformedRecord::Missing("credential"))?))
    })?;
    Ok(Command::SetSecurityStage(SetSecurityStage { stage: decode_stage(it.stage)?, admin_credentials }))
}

pub(super) fn encode_outcomes(outcomes: &[Result<(), Rejection>]) -> Kind {
    let outcomes = outcomes.iter().map(|outcome| proto::Outcome { rejection: encode_outcome(outcome) });
    Kind::Outcomes(proto::Outcomes { outcomes: outcomes.collect() })
}

pub(super) fn decode_outcomes(it: proto::Outcomes) -> Decoded<Reply> {
    decode_all(it.outcomes, |outcome| decode_outcome(outcome.rejection)).map(Reply::Outcomes)
}

pub(super) fn encode_deleted_acls(filters: &[Result<Vec<Acl>, Rejection>]) -> Kind {
    let filters = filters.iter().map(|deleted| proto::FilterResult {
        rejection: deleted.as_ref().err().map(encode_rejection),
        acls: deleted.iter().flatten().map(encode_acl).collect(),
    });
    Kind::DeletedAcls(proto::DeletedAcls { filters: filters.collect() })
}

pub(super) fn decode_deleted_acls(it: proto::DeletedAcls) -> Decoded<Reply> {
    let decode = |filter: proto::FilterResult| {
        let acls = decode_all(filter.acls, decode_acl)?;
        Ok(decode_outcome(filter.rejection)?.map(|()| acls))
    };
    decode_all(it.filters, decode).map(Reply::DeletedAcls)
}
