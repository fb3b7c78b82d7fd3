//! The `Acls` service, which lists, changes and explains ACLs.

use std::fmt::Display;

use tonic::{Request, Response, Status};

use super::convert::{self, spell};
use super::handle::NodeHandle;
use super::rejections::to_status;
use super::security::SecurityService;
use super::topics::{check_outcomes, origin, unexpected_reply};
use crate::controller::{Command, CreateAcls, DeleteAcls, Reply};
use crate::grpc::ResponseStream;
use crate::grpc::admin::acls_server::Acls;
use crate::grpc::admin::{
    self as proto, Access, AccessDecision, AclList, ListAclsRequest, MissingAcls, MissingAclsRequest,
};
use crate::metadata::Image;
use crate::metadata::acls::{Acl, AclFilter, Effect, Operation, PatternType, ResourceType};
use crate::security::Principal;
use crate::security::authorizer::Decision;
use crate::server::authorizer::MissingAccess;
use crate::server::http_auth::Caller;

pub(super) struct AclsService {
    pub node: NodeHandle,
    pub security: SecurityService,
}

impl Acls for AclsService {
    async fn list(&self, request: Request<ListAclsRequest>) -> Result<Response<ResponseStream<proto::Acl>>, Status> {
        let ListAclsRequest { principal, only_mirrored } = request.into_inner();
        let filter = AclFilter { principal, ..AclFilter::default() };
        let select = move |image: &Image| {
            let is_selected = |acl: &&Acl| !only_mirrored || image.mirrors().owner_of(acl).is_some();
            Vec::from_iter(image.acls().matching(&filter).filter(is_selected).map(convert::acl))
        };
        let acls = self.node.read_on_worker(&self.node.image()?, select).await?;
        self.node.stream_from_worker(acls.into_iter()).map(Response::new)
    }

    async fn create(&self, request: Request<AclList>) -> Result<Response<AclList>, Status> {
        let acls = request.get_ref().acls.iter().map(parse_acl).collect::<Result<_, _>>()?;
        let command = Command::CreateAcls(CreateAcls { acls });
        let origin = origin(&request, "Acls/Create");
        let validate_only = request.get_ref().validate_only;
        let reply = self.node.submit_or_validate(command, &origin, validate_only).await?;

        // The valid ACLs are created even if the request fails because of another one.
        if let Reply::Outcomes(outcomes) = &reply {
            Caller::of(&request)?.results.set_entries(outcomes);
        }
        check_outcomes(reply)?;
        Ok(Response::new(request.into_inner()))
    }

    async fn delete(&self, request: Request<AclList>) -> Result<Response<AclList>, Status> {
        let filters = request.get_ref().acls.iter().map(|acl| Ok(AclFilter::from(&parse_acl(acl)?)));
        let command = Command::DeleteAcls(DeleteAcls { filters: filters.collect::<Result<_, Status>>()? });
        let origin = origin(&request, "Acls/Delete");
        let validate_only = request.get_ref().validate_only;
        let reply = self.node.submit_or_validate(command, &origin, validate_only).await?;
        let Reply::DeletedAcls(outcomes) = reply else { return Err(unexpected_reply()) };
        Caller::of(&request)?.results.set_entries(&outcomes);
        let deleted: Vec<_> = outcomes.into_iter().collect::<Result<_, _>>().map_err(|it| to_status(&it))?;
        Ok(Response::new(AclList { acls: deleted.iter().flatten().map(convert::acl).collect(), validate_only }))
    }

    async fn check(&self, request: Request<Access>) -> Result<Response<AccessDecision>, Status> {
        let Access { principal, host, operation, resource_type, name } = request.into_inner();
        let user = Principal::name_of(&principal);
        let user = user.ok_or_else(|| Status::invalid_argument("the principal must start with `User:`"))?;
        let address = host.parse().map_err(|_| Status::invalid_argument("the host must be an IP address"))?;
        let operation = parse(Operation::VALUES, &operation)?;
        let kind = parse(ResourceType::VALUES, &resource_type)?;
        let authorizer = &self.node.security()?.authorizer;
        let decision =
            authorizer.explain(&*self.node.image()?, &Principal::user(user), address, operation, kind, &name);
        let (reason, rule) = match &decision {
            Decision::Acl(acl) => ("this ACL matches".to_owned(), Some(convert::acl(acl))),
            other => (other.to_string(), None),
        };
        let is_allowed = decision.is_allowed();
        let is_enforced = authorizer.is_enforced();
        Ok(Response::new(AccessDecision { is_allowed, reason, rule, is_enforced }))
    }

    async fn missing(&self, _: Request<MissingAclsRequest>) -> Result<Response<MissingAcls>, Status> {
        let mut missing = MissingAcls::default();
        for (node, report) in self.security.survey_security().await? {
            match report {
                Ok(status) => {
                    missing.accesses.extend(status.missing_acls);
                    missing.has_unlisted_accesses |= status.has_unlisted_accesses;
                }
                Err(_) => missing.unreachable.push(node.0),
            }
        }
        let key = |it: &Access| [&it.principal, &it.resource_type, &it.name, &it.operation, &it.host].map(Clone::clone);
        missing.accesses.sort_by_cached_key(key);
        missing.accesses.dedup();
        Ok(Response::new(missing))
    }
}

fn parse<T: Display + Copy>(values: &[T], text: &str) -> Result<T, Status> {
    values.iter().copied().find(|value| spell(value) == text).ok_or_else(|| {
        let known: Vec<_> = values.iter().map(spell).collect();
        Status::invalid_argument(format!("{text:?} is not one of {}", known.join(", ")))
    })
}

fn parse_acl(acl: &proto::Acl) -> Result<Acl, Status> {
    Ok(Acl {
        resource_type: parse(ResourceType::VALUES, &acl.resource_type)?,
        pattern_type: parse(PatternType::VALUES, &acl.pattern_type)?,
        name: acl.name.as_str().into(),
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: parse(Operation::VALUES, &acl.operation)?,
        effect: parse(Effect::VALUES, &acl.effect)?,
    })
}

pub(super) fn describe_missing(MissingAccess { access, address, .. }: &MissingAccess) -> Access {
    Access {
        principal: access.principal.as_str().to_owned(),
        host: address.to_string(),
        operation: spell(access.operation),
        resource_type: spell(access.resource_type),
        name: access.name.clone(),
    }
}
