//! Reads the cluster's state through the admin API.
//!
//! Only the kinds of resources that a file declares are read, so its user needs no permissions for the others.

use std::collections::{BTreeMap, BTreeSet};

use super::declaration::{Declaration, DeclaredSchema, LATEST, Limits, Rule, Settings, format_value};
use super::retention::RETENTION_KEYS;
use crate::admin_cli::target::AdminClient;
use crate::admin_cli::topic_views;
use crate::admin_cli::users::{derive, derive_with_salt};
use crate::base::World;
use crate::cli_core::console::{Exit, printable};
use crate::cli_core::error::CliError;
use crate::config::{Key, table};
use crate::grpc::admin::acls_client::AclsClient;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::quotas_client::QuotasClient;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::users_client::UsersClient;
use crate::grpc::admin::{
    Access, Capabilities, ConfigEntry, ConfigValue, DescribeCapabilitiesRequest, DescribeCompatibilityRequest,
    DescribeConfigRequest, DescribeSchemaRequest, ListAclsRequest, ListQuotasRequest, ListSubjectsRequest,
    ListTopicsRequest, ListUsersRequest, ListVersionsRequest, NewSchema, RegisteredSchema, SchemaVersion, ScramSalt,
    UserCredentials,
};
use crate::metadata::acls::CLUSTER_NAME;
use crate::metadata::limits::SCRAM_ITERATIONS_RANGE;
use crate::metadata::quotas::{QuotaEntity, QuotaName};
use crate::metadata::users::ScramMechanism::{Sha256, Sha512};
use crate::security::authorizer::Decision;

/// The parts of the cluster that concern a file.
#[derive(Default)]
pub(super) struct State {
    /// The principal who runs the command, such as `User:alice`.
    pub caller: String,
    /// Whether the caller's access depends on ACLs.
    pub is_caller_restricted: bool,
    /// The settings that were made for the whole cluster.
    pub settings: Settings,
    /// The retention that topics inherit from a broker's startup configuration, by topic key.
    pub startup: Settings,
    pub topics: BTreeMap<String, Topic>,
    /// Whether ACLs may have hidden some topics from the caller.
    pub may_lack_topics: bool,
    pub users: BTreeSet<String>,
    /// The users who have their declared password already.
    pub unchanged_passwords: BTreeSet<String>,
    pub acls: BTreeSet<Rule>,
    /// The ACLs that only the source of a mirror may delete. They are read only for pruning.
    pub mirrored_acls: BTreeSet<Rule>,
    pub quotas: BTreeMap<QuotaEntity, Limits>,
    /// The registry's default compatibility level.
    pub default_level: String,
    /// The compatibility level that is in effect for each subject, which may have no versions yet.
    pub levels: BTreeMap<String, String>,
    pub subjects: BTreeMap<String, Subject>,
    /// The version at which each subject has its declared schema, if it does.
    pub registered: BTreeMap<String, i32>,
}

#[derive(Default)]
pub(super) struct Topic {
    pub id: String,
    pub partitions: i32,
    pub replication_factor: i32,
    pub is_internal: bool,
    /// The mirror that owns the topic. The source then decides the topic's partitions and settings.
    pub mirror: Option<String>,
    /// The topic's own settings, or `None` if they were not needed.
    pub settings: Option<Settings>,
}

#[derive(Default)]
pub(super) struct Subject {
    pub latest_version: i32,
    /// The subjects that any version refers to. They are read only for `--prune`.
    pub references: BTreeSet<String>,
}

impl State {
    /// Reads what is needed to plan the changes for `declaration`.
    pub(super) async fn read(
        declaration: &Declaration,
        prune: bool,
        admin: &AdminClient,
        world: &World,
    ) -> Result<Self, CliError> {
        let mut state = Self::default();
        let caller = fetch_caller(admin).await?;
        let mut may_change_retention = false;
        if !declaration.settings.is_empty() {
            state.read_settings(admin).await?;
            may_change_retention = RETENTION_KEYS.iter().any(|(_, key)| match declaration.settings.get(*key) {
                Some(value) => state.settings.get(*key) != Some(value),
                None => prune && state.settings.contains_key(*key),
            });
        }
        if may_change_retention || !declaration.topics.is_empty() {
            let needs_settings = |name: &str| may_change_retention || declaration.topics.contains_key(name);
            state.read_topics(&needs_settings, &caller, admin).await?;
        }
        if !declaration.users.is_empty() || !declaration.acls.is_empty() {
            state.read_caller(caller, admin).await?;
        }
        if !declaration.users.is_empty() {
            state.read_users(admin).await?;
            state.compare_passwords(declaration, admin, world).await?;
        }
        if !declaration.acls.is_empty() {
            state.read_acls(admin).await?;
            if prune {
                state.read_mirrored_acls(admin).await?;
            }
        }
        if !declaration.quotas.is_empty() {
            state.read_quotas(admin).await?;
        }
        if declaration.default_level.is_some() {
            state.default_level = fetch_level(None, admin).await?;
        }
        if !declaration.schemas.is_empty() {
            state.read_subjects(admin).await?;
            state.look_up_schemas(declaration, admin).await?;
            if prune {
                state.read_references(admin).await?;
            }
        }
        Ok(state)
    }

    pub(super) async fn read_settings(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        self.settings = select_level(&fetch_settings(None, admin).await?, "cluster", table::server_key);
        Ok(())
    }

    pub(super) async fn read_topics(
        &mut self,
        needs_settings: &dyn Fn(&str) -> bool,
        caller: &Capabilities,
        admin: &AdminClient,
    ) -> Result<(), CliError> {
        self.may_lack_topics = caller.is_locked && !caller.is_super_user;

        let mut client = topic_views::new_client(admin);
        let summaries = admin.call_stream(client.list(ListTopicsRequest { include_internal: true })).await?;
        for summary in summaries {
            let mut topic = Topic {
                id: summary.topic_id,
                partitions: summary.partitions.unwrap_or_default().total as i32,
                replication_factor: summary.replication_factor as i32,
                is_internal: summary.is_internal,
                mirror: summary.mirror,
                settings: None,
            };
            if !topic.is_internal && needs_settings(&summary.name) {
                // `Topics.Describe` would silently omit the settings that the caller may not read.
                let entries = match fetch_settings(Some(summary.name.clone()), admin).await {
                    Err(error) if error.exit == Exit::NotFound => continue,
                    result => result?,
                };
                self.add_inherited_retention(&entries);
                topic.settings = Some(select_level(&entries, "topic", table::topic_key));
            }
            self.topics.insert(summary.name, topic);
        }
        Ok(())
    }

    /// Takes the inherited retention from a topic's settings, which needs no permission on the cluster.
    fn add_inherited_retention(&mut self, entries: &[ConfigEntry]) {
        for (key, cluster_key) in RETENTION_KEYS {
            let Some(entry) = entries.iter().find(|entry| entry.name == key) else { continue };
            let in_effect = ConfigValue { value: entry.value.clone(), level: entry.level.clone(), key: String::new() };
            // The values are visited from the weakest to the strongest, so that the strongest of each level remains.
            for ConfigValue { value, level, .. } in entry.overridden.iter().rev().chain([&in_effect]) {
                let value = normalize(table::topic_key(key), value.as_deref().unwrap_or_default());
                if level == "cluster" {
                    self.settings.insert(cluster_key.to_owned(), value);
                } else if level == "startup" {
                    self.startup.insert(key.to_owned(), value);
                }
            }
        }
    }

    async fn read_caller(&mut self, caller: Capabilities, admin: &AdminClient) -> Result<(), CliError> {
        if caller.is_locked && !caller.is_super_user {
            let access = Access {
                principal: caller.principal.clone(),
                host: "0.0.0.0".to_owned(),
                operation: "alter".to_owned(),
                resource_type: "cluster".to_owned(),
                name: CLUSTER_NAME.to_owned(),
            };
            let decision = admin.call(AclsClient::new(admin.channel()).check(access)).await?;
            self.is_caller_restricted = decision.reason != Decision::NoAuthorizer.to_string();
        }
        self.caller = caller.principal;
        Ok(())
    }

    pub(super) async fn read_users(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        let users = admin.call_stream(UsersClient::new(admin.channel()).list(ListUsersRequest {})).await?;
        self.users = users.into_iter().map(|user| user.name).collect();
        Ok(())
    }

    /// Finds the users who have their declared password, without sending it or receiving their keys.
    ///
    /// A first dry run returns the salts of the stored keys. A second one sends the keys that the password has with
    /// those salts, and the node reports whether they are equal.
    async fn compare_passwords(
        &mut self,
        declaration: &Declaration,
        admin: &AdminClient,
        world: &World,
    ) -> Result<(), CliError> {
        let mut client = UsersClient::new(admin.channel());
        for (name, password) in &declaration.users {
            let Some(password) = password.as_deref().filter(|_| self.users.contains(name)) else { continue };
            let stored = admin.call(client.set_password(to_credentials(name, password, true, world))).await?;

            // A node must not be able to request keys that are cheap to crack, or that take hours to derive.
            let is_usable = |salt: &ScramSalt| SCRAM_ITERATIONS_RANGE.contains(&salt.iterations);
            let salts = stored.sha256_salt.filter(is_usable).zip(stored.sha512_salt.filter(is_usable));
            let Some((sha256, sha512)) = salts else { continue };
            let guess = UserCredentials {
                name: name.clone(),
                sha256: Some(derive_with_salt(Sha256, password, &sha256.salt, sha256.iterations)),
                sha512: Some(derive_with_salt(Sha512, password, &sha512.salt, sha512.iterations)),
                validate_only: true,
            };
            if admin.call(client.set_password(guess)).await?.is_unchanged {
                self.unchanged_passwords.insert(name.clone());
            }
        }
        Ok(())
    }

    async fn read_mirrored_acls(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        let mut client = AclsClient::new(admin.channel());
        let acls = admin.call_stream(client.list(ListAclsRequest { principal: None, only_mirrored: true })).await?;
        self.mirrored_acls = acls.into_iter().map(Rule::from_message).collect();
        Ok(())
    }

    pub(super) async fn read_acls(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        let mut client = AclsClient::new(admin.channel());
        let acls = admin.call_stream(client.list(ListAclsRequest::default())).await?;
        self.acls = acls.into_iter().map(Rule::from_message).collect();
        Ok(())
    }

    pub(super) async fn read_quotas(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        let to_name = |name: Option<String>, is_default: bool| {
            (name.is_some() || is_default).then(|| QuotaName::new(name.as_deref()))
        };
        let quotas = admin.call_stream(QuotasClient::new(admin.channel()).list(ListQuotasRequest {})).await?;
        for quota in quotas {
            let entity = quota.entity.unwrap_or_default();
            let user = to_name(entity.user, entity.is_default_user);
            let client_id = to_name(entity.client_id, entity.is_default_client_id);
            let ip = to_name(entity.ip, entity.is_default_ip);
            self.quotas.insert(QuotaEntity { user, client_id, ip }, quota.limits);
        }
        Ok(())
    }

    pub(super) async fn read_subjects(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        let summaries = admin.call_stream(SchemasClient::new(admin.channel()).list(ListSubjectsRequest {})).await?;
        for summary in summaries {
            let SchemaVersion { subject, version, .. } = summary.latest.unwrap_or_default();
            self.levels.insert(subject.clone(), summary.compatibility);
            self.subjects.insert(subject, Subject { latest_version: version, references: BTreeSet::new() });
        }
        Ok(())
    }

    /// Finds the declared schemas that are registered already. The registry decides which texts are equivalent.
    async fn look_up_schemas(&mut self, declaration: &Declaration, admin: &AdminClient) -> Result<(), CliError> {
        let mut client = SchemasClient::new(admin.channel());
        for declared in &declaration.schemas {
            let subject = &declared.schema.subject;
            if !self.subjects.contains_key(subject) {
                let level = fetch_level(Some(subject.clone()), admin).await?;
                self.levels.insert(subject.clone(), level);
                continue;
            }
            let (schema, awaits_references) = self.resolve_references(declared, declaration);
            if awaits_references {
                continue;
            }
            match admin.call(client.register(NewSchema { validate_only: true, ..schema })).await {
                Ok(found) if found.version > 0 => {
                    self.registered.insert(subject.clone(), found.version);
                }
                Ok(_) => {}
                // The schema is new. Whether it is compatible depends on the level that the subject is going to have.
                Err(error) if error.exit == Exit::Unsafe => {}
                Err(error) => {
                    let message = format!("cannot look up the schema of {}: {}", printable(subject), error.message);
                    return Err(CliError { message, ..error });
                }
            }
        }
        Ok(())
    }

    /// Returns a schema whose references name the versions that the file declares, and whether any of those has yet to
    /// be registered. Such a reference stays `LATEST`, which is what that version is going to be.
    pub(super) fn resolve_references(&self, declared: &DeclaredSchema, declaration: &Declaration) -> (NewSchema, bool) {
        let mut schema = declared.schema.clone();
        let mut awaits_references = false;
        for reference in schema.references.iter_mut().filter(|reference| reference.version == LATEST) {
            match self.registered.get(&reference.subject) {
                Some(version) => reference.version = *version,
                None => {
                    awaits_references |= declaration.schemas.iter().any(|it| it.schema.subject == reference.subject);
                }
            }
        }
        (schema, awaits_references)
    }

    async fn read_references(&mut self, admin: &AdminClient) -> Result<(), CliError> {
        for (name, subject) in &mut self.subjects {
            for version in fetch_versions(name, admin).await? {
                let schema = fetch_schema(name, version, false, admin).await?;
                subject.references.extend(schema.references.into_iter().map(|reference| reference.subject));
            }
        }
        Ok(())
    }
}

/// Derives the credentials for a password, with new salts.
pub(super) fn to_credentials(name: &str, password: &str, validate_only: bool, world: &World) -> UserCredentials {
    let [sha256, sha512] = [Sha256, Sha512].map(|mechanism| Some(derive(mechanism, password, world)));
    UserCredentials { name: name.to_owned(), sha256, sha512, validate_only }
}

/// Returns who runs the command, and whether the admin port is locked.
pub(super) async fn fetch_caller(admin: &AdminClient) -> Result<Capabilities, CliError> {
    admin.call(admin.cluster_client().describe_capabilities(DescribeCapabilitiesRequest {})).await
}

async fn fetch_settings(topic: Option<String>, admin: &AdminClient) -> Result<Vec<ConfigEntry>, CliError> {
    let request = DescribeConfigRequest { topic, ..Default::default() };
    let configuration = admin.call(ConfigsClient::new(admin.channel()).describe(request)).await?;
    Ok(configuration.entries)
}

/// Returns the settings that are made at `level`, without passwords.
fn select_level(entries: &[ConfigEntry], level: &str, find_key: fn(&str) -> Option<&'static Key>) -> Settings {
    let own = entries.iter().filter(|entry| entry.level == level && entry.key == entry.name && !entry.is_sensitive);
    own.map(|it| (it.name.clone(), normalize(find_key(&it.name), it.value.as_deref().unwrap_or_default()))).collect()
}

fn normalize(key: Option<&Key>, stored: &str) -> String {
    key.and_then(|key| key.parse_stored(stored)).map_or_else(|| stored.to_owned(), format_value)
}

async fn fetch_level(subject: Option<String>, admin: &AdminClient) -> Result<String, CliError> {
    let mut client = SchemasClient::new(admin.channel());
    let level = admin.call(client.describe_compatibility(DescribeCompatibilityRequest { subject })).await?;
    Ok(level.compatibility)
}

/// Returns the numbers of a subject's versions, oldest first. A subject that does not exist has none.
pub(super) async fn fetch_versions(subject: &str, admin: &AdminClient) -> Result<Vec<i32>, CliError> {
    let mut client = SchemasClient::new(admin.channel());
    let listed = admin.call_stream(client.list_versions(ListVersionsRequest { subject: subject.to_owned() })).await;
    match listed {
        Ok(versions) => Ok(versions.iter().map(|it| it.version).collect()),
        Err(error) if error.exit == Exit::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

pub(super) async fn fetch_schema(
    subject: &str,
    version: i32,
    include_dependencies: bool,
    admin: &AdminClient,
) -> Result<RegisteredSchema, CliError> {
    let version = Some(version).filter(|version| *version != LATEST);
    let request = DescribeSchemaRequest { subject: subject.to_owned(), version, id: None, include_dependencies };
    admin.call(SchemasClient::new(admin.channel()).describe(request)).await
}
