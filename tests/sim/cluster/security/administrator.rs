//! The administrator, who keeps adding and removing ACLs and changing passwords, through randomly chosen brokers.

use std::time::Duration;

use dohle::base::World;
use dohle::client::{BrokerConnection, ClientError, ClientRuntime};
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use dohle::kafka_wire::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use dohle::kafka_wire::{ErrorCode, Request, Text};
use dohle::metadata::acls::{Acl, CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};
use dohle::security::scram::{DEFAULT_ITERATIONS, salt_password};
use tokio::time::sleep;

use super::credentials::{MECHANISM, admin_runtime, password};
use super::model::{Claim, OTHER_HOST};
use super::{POLL_INTERVAL, TIMEOUT, USERS, is_running};
use crate::cluster::node::{KAFKA_PORT, NAMES};
use crate::cluster::{CLIENTS, Cluster, TOPIC};
use crate::world::rng::SharedRng;

/// The most ACLs that the administrator keeps. With many more, some DENY would nearly always match.
const MAX_ACLS: usize = 8;

struct Administrator<'a> {
    cluster: &'a Cluster,
    runtime: ClientRuntime,
    rng: SharedRng,
    connections: [Option<BrokerConnection>; NAMES.len()],
}

pub async fn run(cluster: &Cluster, world: &World, rng: SharedRng) {
    let (runtime, connections) = (admin_runtime(world), Default::default());
    let mut administrator = Administrator { cluster, runtime, rng: rng.fork(), connections };
    for user in USERS {
        administrator.change_password(user).await;
    }
    let mut acls = Vec::new();
    while is_running(cluster) {
        if rng.chance(5) {
            // A new password ends a user's logins. The other user keeps its password, so that its logins can expire.
            administrator.change_password(USERS[0]).await;
        } else if acls.len() > rng.between(2, MAX_ACLS as u64 - 1) as usize {
            administrator.delete_acl(acls.swap_remove(rng.below(acls.len() as u64) as usize)).await;
        } else {
            let acl = random_acl(&rng);
            acls.push(acl.clone());
            administrator.create_acl(acl).await;
        }
        sleep(Duration::from_millis(rng.between(0, 150))).await;
    }
}

/// Returns an ACL that probably affects a restricted user. Some narrowly miss, by name, operation or host.
fn random_acl(rng: &SharedRng) -> Acl {
    use Operation::{All, Alter, AlterConfigs, Describe, Read, Write};
    use PatternType::{Literal, Prefixed};
    let (resource_type, patterns, operations): (_, &[_], &[_]) = match rng.below(10) {
        0 => (ResourceType::Cluster, &[(Literal, CLUSTER_NAME)], &[Alter, All]),
        1 | 2 => (ResourceType::Group, &[(Literal, "*"), (Prefixed, USERS[0])], &[AlterConfigs, All]),
        _ => (
            ResourceType::Topic,
            &[(Literal, TOPIC), (Literal, TOPIC), (Literal, "*"), (Prefixed, TOPIC), (Prefixed, "tt")],
            &[Read, Read, Write, Write, All, All, Describe],
        ),
    };
    let ((pattern_type, name), own_host) = (*rng.pick(patterns), turmoil::lookup(CLIENTS[2]).to_string());
    Acl {
        resource_type,
        pattern_type,
        name: name.into(),
        principal: format!("User:{}", rng.pick(&[USERS[0], USERS[1], "*"])).into(),
        host: (*rng.pick(&["*", "*", "*", "*", &own_host, &own_host, OTHER_HOST])).into(),
        operation: *rng.pick(operations),
        effect: if rng.chance(25) { Effect::Deny } else { Effect::Allow },
    }
}

pub fn create_acl_request(acl: &Acl) -> CreateAclsRequest {
    let creation = AclCreation {
        resource_type: acl.resource_type.code(),
        resource_name: Text::from(&*acl.name),
        resource_pattern_type: acl.pattern_type.code(),
        principal: Text::from(&*acl.principal),
        host: Text::from(&*acl.host),
        operation: acl.operation.code(),
        permission_type: acl.effect.code(),
        ..Default::default()
    };
    CreateAclsRequest { creations: vec![creation], ..Default::default() }
}

impl Administrator<'_> {
    async fn create_acl(&mut self, acl: Acl) {
        let request = create_acl_request(&acl);
        self.change(&request, |response| response.results[0].error_code, Claim::AclExists(acl), true).await;
    }

    async fn delete_acl(&mut self, acl: Acl) {
        let filter = DeleteAclsFilter {
            resource_type_filter: acl.resource_type.code(),
            resource_name_filter: Some(Text::from(&*acl.name)),
            pattern_type_filter: acl.pattern_type.code(),
            principal_filter: Some(Text::from(&*acl.principal)),
            host_filter: Some(Text::from(&*acl.host)),
            operation: acl.operation.code(),
            permission_type: acl.effect.code(),
            ..Default::default()
        };
        let request = DeleteAclsRequest { filters: vec![filter], ..Default::default() };
        self.change(&request, |response| response.filter_results[0].error_code, Claim::AclExists(acl), false).await;
    }

    async fn change_password(&mut self, user: &'static str) {
        let changes =
            *self.cluster.security.model().password_changes.entry(user).and_modify(|it| *it += 1).or_insert(1);
        let password = password(user, changes);
        let upsertion = ScramCredentialUpsertion {
            name: user.into(),
            mechanism: MECHANISM.code(),
            iterations: DEFAULT_ITERATIONS as i32,
            salt: password.clone().into(),
            salted_password: salt_password(MECHANISM, &password, password.as_bytes(), DEFAULT_ITERATIONS).into(),
            ..Default::default()
        };
        let request = AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
        let claim = Claim::HasPassword(user, password);
        self.change(&request, |response| response.results[0].error_code, claim, true).await;
    }

    /// Repeats a request until it is acknowledged. Then records in the model that `claim` must have become `is_true`.
    async fn change<R: Request>(
        &mut self,
        request: &R,
        code: impl Fn(&R::Response) -> ErrorCode,
        claim: Claim,
        is_true: bool,
    ) {
        let cluster = self.cluster;
        while is_running(cluster) {
            let host = self.rng.below(NAMES.len() as u64) as usize;
            let sent = cluster.security.model().on_send(cluster, host);
            match self.call(host, request).await.map(|response| code(&response)) {
                Ok(ErrorCode::None) => return cluster.security.model().on_response(cluster, sent, claim, is_true),
                Ok(code) if code.is_retriable() => {}
                Err(error) if error.is_retriable() => {}
                failure => return cluster.report_violation(format!("{} rejected `admin`: {failure:?}", NAMES[host])),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn call<R: Request>(&mut self, host: usize, request: &R) -> Result<R::Response, ClientError> {
        let address = format!("{}:{KAFKA_PORT}", NAMES[host]);
        let connection = match self.connections[host].take().filter(BrokerConnection::is_open) {
            Some(connection) => connection,
            None => BrokerConnection::open(&self.runtime, &address, &Text::from_static("admin"), TIMEOUT / 2).await?,
        };
        self.connections[host].insert(connection).call(request, TIMEOUT).await
    }
}
