//! The checks, session lookup and acknowledgements that the handlers of share group requests have in common.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::auth::{Authorized, Operation, Permission, Resource, TopicRef};
use super::request::context::RequestContext;
use super::request::partitions;
use crate::broker::{Confirmation, SessionGuard, ShareSession};
use crate::coordinator::share::{PartitionKey, StateVersion};
use crate::coordinator::share_window::are_well_formed;
use crate::kafka_wire::messages::share_fetch::AcknowledgementBatch;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::{ConfigScope, DEAD_LETTER_TOPIC};
use crate::partition::PartitionError;

/// The session epochs with which a request opens or closes its session.
pub(crate) const OPEN_EPOCH: i32 = 0;
pub(crate) const CLOSE_EPOCH: i32 = -1;

/// The permission that a share consumer needs on its topics, in addition to that on its group.
pub(crate) const READ_TOPIC: Permission = Permission::topic(Operation::Read);

/// The length of a UUID as text, which is Kafka's limit for the member id of a share consumer.
const MAX_MEMBER_ID_BYTES: usize = 36;

/// Acknowledgements that have been applied or rejected. A partition without any needs no confirmation.
pub(crate) struct Acknowledged(Vec<(PartitionKey, Result<Option<Confirmation>, PartitionError>)>);

pub(crate) fn check_member_id(id: Option<&Text>) -> Result<&Text, ErrorCode> {
    id.filter(|id| (1..=MAX_MEMBER_ID_BYTES).contains(&id.len())).ok_or(ErrorCode::InvalidRequest)
}

impl RequestContext {
    /// Checks that share groups are enabled, and that the client has the API's permission on the group.
    pub(crate) fn authorize_share_group(&self, group: &str) -> Result<Authorized, ErrorCode> {
        if !self.view().cluster().has_share_groups() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let authorized = self.authorize_one(Resource::Group(group)).map_err(|error| error.code)?;
        self.check_group_id_length(group)?;
        Ok(authorized)
    }

    /// Checks that the client may acquire and acknowledge the group's records.
    ///
    /// A member causes a dead letter when it rejects a record or lets it run out of deliveries. It needs no grant on
    /// the dead-letter topic, because the broker writes as the user who chose it, but an explicit DENY must still win.
    pub(crate) fn authorize_share_member(&self, group: &str) -> Result<Authorized, ErrorCode> {
        let authorized = self.authorize_share_group(group)?;
        if !self.access().is_enabled() {
            return Ok(authorized);
        }
        let view = self.view();
        let topic = view.configs().value(&ConfigScope::Group(group.into()), DEAD_LETTER_TOPIC);
        match topic.map(str::trim).filter(|topic| !topic.is_empty()) {
            Some(topic) if !self.access().check_not_denied(Operation::Write, Resource::Topic(topic)) => {
                Err(ErrorCode::GroupAuthorizationFailed)
            }
            _ => Ok(authorized),
        }
    }

    /// Fails unless this broker coordinates the group, and it is a share group without members.
    ///
    /// Returns the version that the group's state had before this check. A change that names this version fails if a
    /// member has used the state since, however long the change is delayed.
    pub(crate) async fn require_empty_share_group(
        &self,
        group: &Text,
        create: bool,
    ) -> Result<StateVersion, ErrorCode> {
        let broker = self.broker(&self.authorize_share_group(group)?);
        let summary = broker.share_groups().summarize_state(group, self.client.owner()).await;
        let (_, version) = summary.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let id = group.clone();
        self.call_group(group, move |groups, env| groups.require_empty_share_group(env, &id, create)).await??;
        Ok(version)
    }

    /// Opens or continues a member's session. If `rejection` is set, an authorized request fails with that code.
    pub(crate) fn share_session(
        &self,
        group: Option<&Text>,
        member: Option<&Text>,
        epoch: i32,
        rejection: Option<ErrorCode>,
    ) -> Result<ShareSession, ErrorCode> {
        let group = group.ok_or(ErrorCode::InvalidRequest)?;
        let broker = self.broker(&self.authorize_share_member(group)?);
        let member = check_member_id(member)?;
        let owner = self.client.principal();
        rejection.map_or(Ok(()), Err)?;
        if epoch != OPEN_EPOCH {
            let epoch = Some(epoch).filter(|it| *it != CLOSE_EPOCH);
            return broker.share_groups().continue_session(group, member, owner, epoch);
        }
        let session = broker.share_groups().open_session(group, member, owner, self.client.owner())?;
        let mut guards = self.client.share_sessions.borrow_mut();
        guards.retain(|guard| guard.0.is_open());
        guards.push(SessionGuard(session.clone()));
        Ok(session)
    }

    /// Applies the acknowledgements of each partition.
    pub(crate) fn acknowledge<'a>(
        &self,
        session: &ShareSession,
        partitions: impl Iterator<Item = (PartitionKey, &'a [AcknowledgementBatch])>,
        may_renew: bool,
    ) -> Acknowledged {
        let view = self.view_with(READ_TOPIC);
        let mut seen = BTreeSet::new();
        let mut apply = |(topic, index): PartitionKey, batches: &[AcknowledgementBatch]| {
            let replica = partitions::partition(self, view.topic(TopicRef::Id(topic))?, index)?;
            match batches {
                [] => Ok(None),
                _ if !seen.insert((topic, index)) || !are_well_formed(batches, may_renew) => {
                    Err(PartitionError::Coordinator { code: ErrorCode::InvalidRequest })
                }
                _ => session.acknowledge(&replica, batches).map(Some),
            }
        };
        Acknowledged(partitions.map(|(key, batches)| (key, apply(key, batches))).collect())
    }
}

impl Acknowledged {
    /// Waits until the acknowledgements are committed, and returns the result for each partition.
    pub async fn wait(self, deadline: Instant) -> Vec<(PartitionKey, Result<(), PartitionError>)> {
        let mut results = Vec::with_capacity(self.0.len());
        for (key, applied) in self.0 {
            let result = match applied {
                Ok(Some(confirmation)) => confirmation.wait(deadline).await,
                other => other.map(drop),
            };
            results.push((key, result));
        }
        results
    }
}
