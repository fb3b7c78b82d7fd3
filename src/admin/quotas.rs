//! The `Quotas` service, which lists and changes client quotas.

use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::topics::{check_outcomes, origin};
use crate::controller::{AlterQuotas, Command, QuotaAlteration};
use crate::grpc::ResponseStream;
use crate::grpc::admin::quotas_server::Quotas;
use crate::grpc::admin::{self as proto, AlterQuotaRequest, ListQuotasRequest, Quota};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};

pub(super) struct QuotasService {
    pub node: NodeHandle,
}

impl Quotas for QuotasService {
    async fn list(&self, _: Request<ListQuotasRequest>) -> Result<Response<ResponseStream<Quota>>, Status> {
        let image = self.node.image()?;
        let select = |image: &Image| Vec::from_iter(image.quotas().iter().map(|(entity, ..)| entity.clone()));
        let mut entities = self.node.read_on_worker(&image, select).await?;
        entities.dedup();
        self.node
            .stream_from_worker(entities.into_iter().map(move |entity| describe(&image, &entity)))
            .map(Response::new)
    }

    async fn alter(&self, request: Request<AlterQuotaRequest>) -> Result<Response<Quota>, Status> {
        let origin = origin(&request, "Quotas/Alter");
        let AlterQuotaRequest { entity, set, unset, validate_only } = request.into_inner();
        let proto::QuotaEntity { user, is_default_user, client_id, is_default_client_id, ip, is_default_ip } =
            entity.unwrap_or_default();
        let entity = QuotaEntity {
            user: parse_name(user, is_default_user)?,
            client_id: parse_name(client_id, is_default_client_id)?,
            ip: parse_name(ip, is_default_ip)?,
        };
        let changes = set.iter().map(|(key, value)| (key, Some(QuotaValue(*value))));
        let changes = changes.chain(unset.iter().map(|key| (key, None)));
        let values = changes.map(|(key, value)| Ok((parse_kind(key)?, value))).collect::<Result<_, Status>>()?;
        let entities = vec![QuotaAlteration { entity: entity.clone(), values }];
        let command = Command::AlterQuotas(AlterQuotas { entities });
        check_outcomes(self.node.submit_or_validate(command, &origin, validate_only).await?)?;
        let mut quota = describe(&*self.node.image()?, &entity);
        if validate_only {
            quota.limits.retain(|key, _| !unset.contains(key));
            quota.limits.extend(set);
        }
        Ok(Response::new(quota))
    }
}

fn parse_name(name: Option<String>, is_default: bool) -> Result<Option<QuotaName>, Status> {
    match (name, is_default) {
        (Some(_), true) => Err(Status::invalid_argument("a quota applies to a name or to the default, not to both")),
        (None, false) => Ok(None),
        (name, _) => Ok(Some(QuotaName::new(name.as_deref()))),
    }
}

fn parse_kind(key: &str) -> Result<QuotaKind, Status> {
    QuotaKind::from_name(key).ok_or_else(|| {
        let known: Vec<_> = QuotaKind::VALUES.iter().map(|kind| kind.name()).collect();
        let message = format!("unknown quota {key:?}");
        Status::invalid_argument(join_hints(message, [format!("use one of {}", known.join(", "))]))
    })
}

impl From<&QuotaEntity> for proto::QuotaEntity {
    fn from(entity: &QuotaEntity) -> Self {
        let name = |part: &Option<QuotaName>| part.as_ref().and_then(QuotaName::name).map(str::to_owned);
        Self {
            user: name(&entity.user),
            is_default_user: entity.user == Some(QuotaName::Default),
            client_id: name(&entity.client_id),
            is_default_client_id: entity.client_id == Some(QuotaName::Default),
            ip: name(&entity.ip),
            is_default_ip: entity.ip == Some(QuotaName::Default),
        }
    }
}

fn describe(image: &Image, entity: &QuotaEntity) -> Quota {
    let limit = |kind: &QuotaKind| Some((kind.to_string(), image.quotas().get(entity, *kind)?));
    Quota { entity: Some(entity.into()), limits: QuotaKind::VALUES.iter().filter_map(limit).collect() }
}
