//! Sends the steps of a plan to the admin API: first all of them as dry runs, and then in earnest.

use super::declaration::{Declaration, Rule};
use super::schema_check::SchemaChecker;
use super::state::to_credentials;
use super::steps::{Change, Step};
use crate::admin_cli::rebalance::Progress;
use crate::admin_cli::target::AdminClient;
use crate::admin_cli::topic_views;
use crate::base::World;
use crate::cli_core::console::Exit;
use crate::cli_core::error::CliError;
use crate::grpc::admin::acls_client::AclsClient;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::quotas_client::QuotasClient;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::users_client::UsersClient;
use crate::grpc::admin::{
    self as proto, AclList, AddPartitionsRequest, AlterCompatibilityRequest, AlterConfigRequest, AlterQuotaRequest,
    CreateTopicRequest, DeleteSchemaRequest, DeleteTopicRequest, DeleteUserRequest, NewSchema, UserCredentials,
};

pub(super) struct Executor<'a> {
    /// The source of the passwords, which the steps do not contain.
    pub declaration: &'a Declaration,
    pub admin: &'a AdminClient,
    pub world: &'a World,
}

impl Executor<'_> {
    /// Fails if the cluster would reject one of the steps. Changes nothing.
    pub(super) async fn validate(&self, steps: &[Step]) -> Result<(), CliError> {
        let mut schemas = SchemaChecker::default();
        for step in steps {
            let result = match &step.change {
                Change::RegisterSchema(registration) => Box::pin(schemas.check(registration, self.admin)).await,
                change => Box::pin(self.send(change, true)).await,
            };
            let Err(error) = result else { continue };

            // The registry still sees the references of the subjects that earlier steps are going to delete.
            let awaits_referrers = matches!(step.change, Change::DeleteSubject { awaits_referrers: true, .. });
            if !awaits_referrers || error.exit != Exit::Unsafe {
                let message = format!("cannot {}, so nothing was changed: {}", step.title(), error.message);
                return Err(CliError { message, ..error });
            }
        }
        Ok(())
    }

    /// Takes the steps in order, and records their status. Stops at the first one that fails.
    pub(super) async fn execute(&self, steps: &mut [Step], progress: &mut Progress<'_>) -> Result<(), CliError> {
        let total = steps.len();
        for (applied, step) in steps.iter_mut().enumerate() {
            progress.report(&format!("[{}/{total}] {}", applied + 1, step.title()));
            let result = Box::pin(self.send(&step.change, false)).await;
            step.status = if result.is_ok() { "applied" } else { "failed" };
            let Err(error) = result else { continue };

            // The other exit codes would tell a script that nothing was changed.
            let exit = if error.exit == Exit::CannotConnect { Exit::CannotConnect } else { Exit::Failed };
            let title = step.title();
            let message = format!("applied {applied} of {total} changes, but failed to {title}: {}", error.message);
            return Err(CliError { exit, message, ..error }.with_hint("run the command again to apply the rest"));
        }
        Ok(())
    }

    async fn send(&self, change: &Change, validate_only: bool) -> Result<(), CliError> {
        let admin = self.admin;
        match change {
            Change::SetLevel { subject, level } => {
                let request =
                    AlterCompatibilityRequest { subject: subject.clone(), compatibility: level.clone(), validate_only };
                admin.call(SchemasClient::new(admin.channel()).alter_compatibility(request)).await.map(drop)
            }
            Change::RegisterSchema(registration) => {
                let request = NewSchema { validate_only, ..registration.schema.clone() };
                admin.call(SchemasClient::new(admin.channel()).register(request)).await.map(drop)
            }
            Change::AlterSettings { topic, set, unset } => {
                let request = AlterConfigRequest {
                    topic: topic.clone(),
                    set: set.clone(),
                    unset: unset.clone(),
                    validate_only,
                    ..Default::default()
                };
                admin.call(ConfigsClient::new(admin.channel()).alter(request)).await.map(drop)
            }
            Change::CreateTopic(request) => {
                let request = CreateTopicRequest { validate_only, ..request.clone() };
                admin.call(topic_views::new_client(admin).create(request)).await.map(drop)
            }
            Change::AddPartitions { topic, total } => {
                let request = AddPartitionsRequest { name: topic.clone(), total: *total, validate_only };
                admin.call(topic_views::new_client(admin).add_partitions(request)).await.map(drop)
            }
            Change::AlterQuota { entity, set, unset } => {
                let entity = Some(proto::QuotaEntity::from(entity));
                let request = AlterQuotaRequest { entity, set: set.clone(), unset: unset.clone(), validate_only };
                admin.call(QuotasClient::new(admin.channel()).alter(request)).await.map(drop)
            }
            Change::CreateAcls(rules) => {
                let request = AclList { acls: rules.iter().map(Rule::to_message).collect(), validate_only };
                admin.call(AclsClient::new(admin.channel()).create(request)).await.map(drop)
            }
            Change::CreateUser(name) => {
                let request = self.derive_credentials(name, validate_only);
                admin.call(UsersClient::new(admin.channel()).create(request)).await.map(drop)
            }
            Change::SetPassword(name) => {
                let request = self.derive_credentials(name, validate_only);
                admin.call(UsersClient::new(admin.channel()).set_password(request)).await.map(drop)
            }
            Change::DeleteUser(name) => {
                let request = DeleteUserRequest { name: name.clone(), validate_only };
                admin.call(UsersClient::new(admin.channel()).delete(request)).await.map(drop)
            }
            Change::DeleteTopic { name, id } => {
                // The id protects a topic that someone has created under this name since the plan was shown.
                let request = DeleteTopicRequest { name: name.clone(), topic_id: Some(id.clone()), validate_only };
                admin.call(topic_views::new_client(admin).delete(request)).await.map(drop)
            }
            Change::DeleteSubject { name, .. } => {
                let request =
                    DeleteSchemaRequest { subject: name.clone(), version: None, permanent: false, validate_only };
                admin.call(SchemasClient::new(admin.channel()).delete(request)).await.map(drop)
            }
            Change::DeleteAcls(rules) => {
                let request = AclList { acls: rules.iter().map(Rule::to_message).collect(), validate_only };
                admin.call(AclsClient::new(admin.channel()).delete(request)).await.map(drop)
            }
        }
    }

    fn derive_credentials(&self, name: &str, validate_only: bool) -> UserCredentials {
        let password = self.declaration.users[name].as_deref();
        let password = password.expect("a plan should set only the passwords that the file declares");
        to_credentials(name, password, validate_only, self.world)
    }
}
