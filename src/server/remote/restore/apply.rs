//! Makes the changes of a restore in this cluster. Each of them is safe to repeat.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::audit::{RestoreAudit, list_changes};
use super::plan::{self, Action, Plan};
use super::report::not_restored;
use crate::base::error::HintedError;
use crate::base::ids::TopicId;
use crate::base::quote::excerpt;
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::broker::{Broker, SubmitError};
use crate::client::KafkaCluster;
use crate::config::internal_topics::SCHEMAS;
use crate::controller::{
    AlterConfigs, AlterQuotas, Command, ConfigTarget, CreateAcls, CreateTopics, NewTopic, QuotaAlteration, Rejection,
    RejectionCode, RemoteCommand, Reply,
};
use crate::coordinator::LogRecord;
use crate::coordinator::group::{CopyOutcome, GroupCopy};
use crate::grpc::admin::NotRestored;
use crate::metadata::Image;
use crate::metadata::acls::{Acl, ResourceType};
use crate::metadata::record::RecordOrigin;
use crate::server::audit::{Outcome, resource_name};
use crate::server::mirror::send_restored;
use crate::server::registry::SchemaRegistry;
use crate::server::remote::backup::contents::{Catalog, Cleanup};
use crate::server::remote::backup::local_client::connect_locally;
use crate::server::remote::backup::schemas::{Schemas, read_schemas};

/// The attempts of a step that fails while this cluster elects a leader, and the pause between them.
const MAX_ATTEMPTS: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The ACLs or quotas in one command. With the longest names, that is a quarter of the limit for its size.
const MAX_CHANGES_PER_COMMAND: usize = 500;

/// The records that the registry appends at once, while its other requests wait. A larger record is sent alone.
const MAX_SCHEMA_BYTES_PER_REQUEST: usize = 512 * 1024;

/// How long a group's coordinator may be unavailable. That of the first group has to create its topic.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(60);
const COORDINATOR_RETRY: Duration = Duration::from_millis(200);

const AGAIN_HINT: &str = "run `dohle status`, and then run the command again";

/// The cluster into which a backup is restored.
pub(super) struct Target<'a> {
    pub broker: &'a Broker,
    origin: &'a RecordOrigin,
    audit: &'a RestoreAudit,
    cluster: KafkaCluster,
    /// The things that this cluster has refused. The rest of the restore is safe without them.
    pub missing: Vec<NotRestored>,
}

impl<'a> Target<'a> {
    pub(super) fn new(broker: &'a Broker, origin: &'a RecordOrigin, audit: &'a RestoreAudit) -> Self {
        Self { broker, origin, audit, cluster: connect_locally(broker), missing: Vec::new() }
    }

    /// Returns an image that has every committed change.
    pub(super) async fn current_image(&self) -> Result<Arc<Image>, HintedError> {
        for _ in 0..MAX_ATTEMPTS {
            if Box::pin(self.broker.sync_metadata()).await {
                return Ok(self.broker.image());
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(HintedError::new("this node cannot reach the active controller").with_hint(AGAIN_HINT))
    }

    /// Submits a command, and returns the first rejection of it or of any of its items.
    pub(super) async fn submit(&self, command: &Command) -> Result<Option<Rejection>, HintedError> {
        let changes = list_changes(command);
        let is_single = changes.len() == 1;
        let attempt = self.audit.begin(changes).await;
        let rejection = match self.submit_until_decided(command).await? {
            Err(rejection) => Some(rejection),
            Ok(Reply::Outcomes(outcomes)) => outcomes.into_iter().find_map(Result::err),
            Ok(Reply::AlteredConfigs(altered)) => altered.into_iter().find_map(|it| it.outcome.err()),
            Ok(Reply::CreatedTopics(created)) => created.into_iter().find_map(|it| it.outcome.err()),
            Ok(_) => None,
        };
        attempt.finish(match rejection {
            None => Outcome::Ok,
            Some(_) if is_single => Outcome::Failed,
            Some(_) => Outcome::Unknown, // the other items may have been accepted
        });
        Ok(rejection)
    }

    async fn submit_until_decided(&self, command: &Command) -> Result<Result<Reply, Rejection>, HintedError> {
        let mut attempts = 1;
        loop {
            match Box::pin(self.broker.submit(command, self.origin, COMMAND_TIMEOUT)).await {
                Ok(reply) => return Ok(Ok(reply)),
                Err(SubmitError::Rejected(rejection)) => return Ok(Err(rejection)),
                Err(error) if attempts == MAX_ATTEMPTS => {
                    return Err(HintedError::new(error.to_string()).with_hint(AGAIN_HINT));
                }
                Err(_) => attempts += 1,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn restore_settings(&mut self, catalog: &Catalog) -> Result<(), HintedError> {
        let image = self.current_image().await?;
        let (alterations, differing) = plan::list_settings(catalog, &image);
        for key in differing {
            self.missing.push(not_restored(format!("setting {}", excerpt(&key)), "this cluster has its own value"));
        }
        for alteration in alterations {
            let name = match &alteration.target {
                ConfigTarget::Group(group) => format!("the settings of group {}", excerpt(group)),
                _ => "the settings of the cluster".to_owned(),
            };
            let command = Command::AlterConfigs(AlterConfigs { resources: vec![alteration] });
            if let Some(rejection) = self.submit(&command).await? {
                self.missing.push(not_restored(name, &rejection.message));
            }
        }
        Ok(())
    }

    /// Restores the quotas and the ACLs. Fails unless all are accepted, so that no topic appears without its ACLs.
    pub(super) async fn restore_access(&self, catalog: &Catalog, acls: &[Acl]) -> Result<(), HintedError> {
        let image = self.current_image().await?;
        let mut quotas = Vec::new();
        for (entity, kind, value) in &catalog.quotas {
            if image.quotas().get(entity, *kind).is_none() {
                quotas.push(QuotaAlteration { entity: entity.clone(), values: vec![(*kind, Some(*value))] });
            }
        }

        let quotas = quotas.chunks(MAX_CHANGES_PER_COMMAND);
        let quotas = quotas.map(|chunk| Command::AlterQuotas(AlterQuotas { entities: chunk.to_vec() }));
        let acls = acls.chunks(MAX_CHANGES_PER_COMMAND);
        let acls = acls.map(|chunk| Command::CreateAcls(CreateAcls { acls: chunk.to_vec() }));
        for command in quotas.chain(acls) {
            if let Some(rejection) = self.submit(&command).await? {
                return Err(HintedError::new(format!("cannot restore the quotas and ACLs: {}", rejection.message)));
            }
        }
        Ok(())
    }

    /// Returns whether the schemas are to be restored. Fails if records would be restored without their schemas.
    pub(super) async fn check_schemas(&mut self, records: &[LogRecord], plan: &Plan) -> Result<bool, HintedError> {
        if plan.skips_schemas {
            return Ok(false);
        }
        if records.is_empty() {
            return Ok(true);
        }
        let obstacle = if !self.broker.image().has_schema_registry() {
            let error = HintedError::new("this cluster has no schema registry");
            error.with_hint("start its brokers with `--schema-registry-listen :8081`")
        } else if plan::list_missing_schemas(records, &self.read_schemas().await?.records).is_none() {
            has_own_schemas()
        } else {
            return Ok(true);
        };
        if plan.is_resumed && plan.list_new_tiered().is_empty() {
            self.missing.push(not_restored("some schemas".to_owned(), &obstacle.message));
            return Ok(false);
        }
        Err(obstacle.with_context("cannot restore the schemas").with_hint(plan::skip_hint(SCHEMAS.name)))
    }

    async fn read_schemas(&self) -> Result<Schemas, HintedError> {
        let mut attempts = 1;
        loop {
            let image = self.current_image().await?;
            let nothing = Schemas::default();
            match Box::pin(read_schemas(&self.cluster, &image, &nothing)).await {
                Err(_) if attempts < MAX_ATTEMPTS => attempts += 1,
                result => return result.map_err(|error| error.or_hint(AGAIN_HINT)),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Keeps the registry from assigning an id that the source assigned after its last backup. Producers that are still
    /// running have cached such ids. The registry obeys before its next change, and so after the restored schemas.
    pub(super) async fn skip_schema_ids(&self) -> Result<(), HintedError> {
        let token = self.broker.world().entropy.next_u64();
        match self.submit(&Command::Remote(RemoteCommand::SkipSchemaIds { token })).await? {
            Some(rejection) => Err(HintedError::new(format!("cannot skip schema ids: {}", rejection.message))),
            None => Ok(()),
        }
    }

    /// Appends the records that the registry lacks, on the condition that no client writes to it concurrently.
    pub(super) async fn restore_schemas(&self, records: &[LogRecord]) -> Result<(), HintedError> {
        if records.is_empty() {
            return Ok(());
        }

        // This handle reaches the leader through its peer port, even if that is this broker.
        let broker = self.broker;
        let registry = SchemaRegistry::without_broker(broker.world(), broker.cluster_identity(), broker.images());
        let mut failure = HintedError::default();
        'attempt: for _ in 0..MAX_ATTEMPTS {
            let here = self.read_schemas().await?;
            let missing = plan::list_missing_schemas(records, &here.records).ok_or_else(has_own_schemas)?;
            let mut end = here.end;
            for chunk in split_records(missing) {
                let detail = format!("append {} record(s)", chunk.len());
                let attempt = self.audit.begin(vec![(resource_name(ResourceType::Topic, SCHEMAS.name), detail)]).await;
                match Box::pin(registry.append_restored(end, chunk)).await {
                    Ok(next) => {
                        attempt.finish(Outcome::Ok);
                        end = next;
                    }
                    Err(error) => {
                        failure = error;
                        sleep(RETRY_PAUSE).await;
                        continue 'attempt;
                    }
                }
            }
            return Ok(());
        }
        Err(failure
            .with_context("failed to restore the schemas")
            .with_hint("stop the clients, and run the command again"))
    }

    /// Creates the topics that were not tiered. They get new ids, because they do not continue the old logs.
    pub(super) async fn create_empty_topics(&mut self, catalog: &Catalog, plan: &Plan) -> Result<(), HintedError> {
        let image = self.current_image().await?;
        let defaults = Cleanup::resolve(self.broker, &image, TopicId::default());
        for id in plan.list(Action::CreateEmpty) {
            let topic = &catalog.topics[&id];
            let new = NewTopic {
                name: topic.name.clone(),
                partitions: topic.partitions as i32,
                replication_factor: -1,
                assignments: Vec::new(),
                configs: plan::choose_settings(topic, defaults).into_iter().collect(),
            };
            let rejection = self.submit(&Command::CreateTopics(CreateTopics { topics: vec![new] })).await?;
            if let Some(rejection) = rejection.filter(|it| it.code != RejectionCode::TopicAlreadyExists) {
                self.missing.push(not_restored(format!("topic {}", topic.name), &rejection.message));
            }
        }
        Ok(())
    }

    /// Commits a group's offsets in the partitions in which it has none here.
    pub(super) async fn restore_offsets(&mut self, group: &GroupCopy) -> Result<(), HintedError> {
        let name = format!("the offsets of group {}", excerpt(&group.id));
        let detail = format!("store the missing offsets of {} partition(s)", group.offsets.len());
        let attempt = self.audit.begin(vec![(resource_name(ResourceType::Group, &group.id), detail)]).await;

        let deadline = Instant::now() + COORDINATOR_TIMEOUT;
        let outcome = loop {
            if let Some(outcome) = Box::pin(send_restored(self.broker, group)).await {
                break outcome;
            }
            if Instant::now() >= deadline {
                let message = format!("failed to restore {name}: its coordinator is unavailable");
                return Err(HintedError::new(message).with_hint(AGAIN_HINT));
            }
            sleep(COORDINATOR_RETRY).await;
        };

        // Some of the offsets may have been stored, whatever the outcome.
        attempt.finish(if outcome == CopyOutcome::Stored { Outcome::Ok } else { Outcome::Unknown });
        let reason = match outcome {
            CopyOutcome::Stored => return Ok(()),
            CopyOutcome::InUse | CopyOutcome::JustCommitted => "it is in use; stop its consumers, and try again",
            CopyOutcome::Ahead => "it has later ones here; if it has skipped records, run `dohle group reset`",
            CopyOutcome::OtherKind => "it is a share group here",
            CopyOutcome::NoRoom => "this cluster has no room for them; delete unused groups, and try again",
        };
        self.missing.push(not_restored(name, reason));
        Ok(())
    }
}

fn has_own_schemas() -> HintedError {
    let error = HintedError::new("this cluster's schema registry has other records than the backup");
    error.with_hint("restore into a cluster whose registry has not been changed, so that no id has two meanings")
}

/// Divides records into the parts of single requests.
fn split_records(records: Vec<LogRecord>) -> Vec<Vec<LogRecord>> {
    let mut parts: Vec<Vec<LogRecord>> = Vec::new();
    let mut bytes = 0;
    for record in records {
        let size = record.key.len() + record.value.as_ref().map_or(0, |value| value.len());
        bytes += size;
        match parts.last_mut() {
            Some(part) if bytes <= MAX_SCHEMA_BYTES_PER_REQUEST => part.push(record),
            _ => {
                parts.push(vec![record]);
                bytes = size;
            }
        }
    }
    parts
}
