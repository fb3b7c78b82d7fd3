//! Parses a file for `dohle apply`, and checks everything that can be checked without a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use toml::de::DeTable;

use super::declaration::{
    Declaration, DeclaredSchema, DeclaredTopic, END_MARKER, LATEST, Limits, RESOURCE_KEYS, Rule, Settings, format_value,
};
use super::fields::{Field, Problem, Table, list_fields};
use crate::admin_cli::acls::{explain_suspect_name, shortcut_operations};
use crate::admin_cli::quotas::parse_limit;
use crate::admin_cli::schemas::COMPATIBILITY_LEVELS;
use crate::admin_cli::users::parse_user_name;
use crate::base::quote::excerpt;
use crate::cli_core::error::CliError;
use crate::config::{Key, ValueType, table};
use crate::grpc::admin::{NewSchema, SchemaReference};
use crate::metadata::acls::{CLUSTER_NAME, Operation, WILDCARD};
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName};
use crate::metadata::topics::{INTERNAL_TOPICS, check_name};
use crate::schema::limits::MAX_SCHEMA_BYTES;
use crate::security::Principal;

/// The size limit of the file, and of all the schemas that it names together. They are held in memory.
pub(super) const MAX_FILE_BYTES: usize = 16 * 1024 * 1024;

const MAX_PASSWORD_FILE_BYTES: usize = 4096;

/// The most problems that an error lists. Later ones are often consequences of the first.
const MAX_LISTED_PROBLEMS: usize = 20;

const SECTIONS: [&str; 7] = ["settings", "topics", "users", "acls", "quotas", "registry", "schemas"];

/// The files and variables that a file can refer to.
pub(super) struct Sources<'a> {
    /// Reads the file with a name, which may have at most a number of bytes.
    pub read: &'a dyn Fn(&str, usize) -> io::Result<String>,
    pub variables: &'a BTreeMap<String, String>,
}

/// Parses `text`. The error lists the problems as `NAME:LINE: PROBLEM`.
pub(super) fn parse(name: &str, text: &str, sources: &Sources<'_>) -> Result<Declaration, CliError> {
    let mut parser = Parser {
        sources,
        declaration: Declaration::default(),
        problems: Vec::new(),
        colliding_names: BTreeSet::new(),
        schema_bytes: 0,
    };
    match DeTable::parse(text) {
        Ok(document) => {
            for section in list_fields(document.get_ref()) {
                if let Err(problem) = parser.add_section(section) {
                    parser.problems.push(problem);
                }
            }
        }
        // Only the message is used, because the whole error would quote the line.
        Err(error) => {
            let offset = error.span().map_or(0, |span| span.start);
            parser.problems.push(Problem { offset, message: error.message().to_owned() });
        }
    }

    let Parser { declaration, mut problems, .. } = parser;
    if problems.is_empty() {
        let is_complete = text.trim_end().lines().next_back() == Some(END_MARKER);
        return Ok(Declaration { is_complete, ..declaration });
    }
    problems.sort_by_key(|problem| problem.offset);
    let mut message = format!("{name} is invalid, so nothing was changed");
    for problem in problems.iter().take(MAX_LISTED_PROBLEMS) {
        let line = text.bytes().take(problem.offset).filter(|byte| *byte == b'\n').count() + 1;
        message += &format!("\n  {name}:{line}: {}", problem.message);
    }
    Err(CliError::usage(message))
}

struct Parser<'a> {
    sources: &'a Sources<'a>,
    declaration: Declaration,
    problems: Vec<Problem>,
    /// The names of the topics with underscores for dots. Kafka lets only one topic have each of these.
    colliding_names: BTreeSet<String>,
    schema_bytes: usize,
}

impl Parser<'_> {
    fn add_section(&mut self, section: Field<'_>) -> Result<(), Problem> {
        match section.name {
            "settings" => self.declaration.settings = self.read_settings(section, find_cluster_key)?,
            "topics" => self.add_each(section.entries()?, Self::add_topic),
            "users" => self.add_each(section.entries()?, Self::add_user),
            name @ ("acls" | "quotas") if section.is_table() => {
                return Err(section.problem(format!("{name} must be a list; start each entry with [[{name}]]")));
            }
            "acls" => self.add_each(section.items()?, Self::add_acls),
            "quotas" => self.add_each(section.items()?, Self::add_quota),
            "registry" => {
                let registry = section.table(&["compatibility"])?;
                self.declaration.default_level = registry.choice("compatibility", &COMPATIBILITY_LEVELS)?;
            }
            "schemas" => {
                self.add_each(section.entries()?, Self::add_schema);
                self.sort_schemas(section)?;
            }
            _ => return Err(section.unknown(&SECTIONS)),
        }
        Ok(())
    }

    /// Continues after an invalid entry, so that one run reports the problems of all entries.
    fn add_each(&mut self, entries: Vec<Field<'_>>, add: fn(&mut Self, Field<'_>) -> Result<(), Problem>) {
        for entry in entries {
            if let Err(problem) = add(self, entry) {
                self.problems.push(problem);
            }
        }
    }

    fn read_settings(&mut self, settings: Field<'_>, find_key: FindKey) -> Result<Settings, Problem> {
        let mut leaves = Vec::new();
        flatten("", settings, &mut leaves)?;
        let mut values = Settings::new();
        for (name, field) in leaves {
            let key = find_key(&name, field)?;
            let written = field.setting()?;
            let plain = key.convert_unit(&written).map_err(|error| field.problem(error.message))?;
            let value = key.parse(&plain).map_err(|error| field.problem(error.to_string()))?;
            self.declaration.warnings.extend(key.check_retention(&written));

            // A name that is not an alias may have a listener's prefix, which must stay.
            let name = if key.aliases.contains(&name.as_str()) { key.name.to_owned() } else { name };
            if values.insert(name, format_value(value)).is_some() {
                return Err(field.problem(format!("{} is set twice", key.name)));
            }
        }
        Ok(values)
    }

    fn add_topic(&mut self, entry: Field<'_>) -> Result<(), Problem> {
        let name = entry.name;
        check_name(name).map_err(|error| entry.problem(excerpt(&error.message).to_string()))?;
        if INTERNAL_TOPICS.contains(&name) {
            return Err(entry.problem(format!("{name} is an internal topic, which the cluster manages")));
        }
        if !self.colliding_names.insert(name.replace('.', "_")) {
            return Err(entry.problem(format!("{name} differs from another topic only in dots and underscores")));
        }
        reject_misplaced_setting(entry)?;
        let fields = entry.table(&["partitions", "replication_factor", "config"])?;
        let partitions = fields.count("partitions")?;
        let replication_factor = fields.count("replication_factor")?;
        let settings = match fields.get("config") {
            Some(config) => self.read_settings(config, find_topic_key)?,
            None => Settings::new(),
        };
        self.declaration.topics.insert(name.to_owned(), DeclaredTopic { partitions, replication_factor, settings });
        Ok(())
    }

    fn add_user(&mut self, entry: Field<'_>) -> Result<(), Problem> {
        let fields = entry.table(&["password_file", "password_env"])?;
        let password = match (fields.get("password_file"), fields.get("password_env")) {
            (None, None) => None,
            (Some(file), None) => {
                let text = (self.sources.read)(file.text()?, MAX_PASSWORD_FILE_BYTES);
                // The message omits the path, because a user may have put the password itself there.
                let text = text.map_err(|error| file.problem(format!("cannot read the password_file: {error}")))?;
                Some(text.lines().next().unwrap_or_default().to_owned())
            }
            (None, Some(variable)) => {
                let value = self.sources.variables.get(variable.text()?);
                Some(value.ok_or_else(|| variable.problem("the variable in password_env is not set"))?.clone())
            }
            (Some(_), Some(_)) => return Err(entry.problem("password_file and password_env exclude each other")),
        };
        if password.as_deref() == Some("") {
            return Err(entry.problem(format!("the password of user {} is empty", excerpt(entry.name))));
        }
        self.declaration.users.insert(entry.name.to_owned(), password);
        Ok(())
    }

    /// Adds one rule for each operation on each resource of an `[[acls]]` table.
    fn add_acls(&mut self, entry: Field<'_>) -> Result<(), Problem> {
        let mut known = vec!["user", "principal", "operations", "producer", "consumer"];
        known.extend(RESOURCE_KEYS.map(|(key, _)| key));
        known.extend(["cluster", "prefix", "host", "effect"]);
        let fields = entry.table(&known)?;
        let principal = match (fields.text("user")?, fields.text("principal")?) {
            (Some(user), None) => {
                let name = parse_user_name(user).map_err(|error| entry.problem(error))?;
                Principal::user(&name).as_str().to_owned()
            }
            (None, Some(principal)) if principal.contains(':') => principal.to_owned(),
            _ => return Err(entry.problem("an ACL needs either a user, or a principal such as User:alice")),
        };
        let is_deny = fields.choice("effect", &["allow", "deny"])?.as_deref() == Some("deny");
        let is_prefix = fields.flag("prefix")?;
        let host = fields.text("host")?.unwrap_or(WILDCARD);

        let mut resources = Vec::new();
        for (key, resource_type) in RESOURCE_KEYS {
            for name in fields.items(key)? {
                resources.push((resource_type, name.text()?));
            }
        }
        resources.extend(fields.flag("cluster")?.then_some(("cluster", CLUSTER_NAME)));
        if resources.is_empty() {
            return Err(entry.problem("an ACL needs topics, groups, transactional_ids or cluster = true"));
        }

        if fields.flag("consumer")? && !is_deny && fields.items("groups")?.is_empty() {
            let consumer = excerpt(&principal);
            let warning = format!("the consumer {consumer} gets no group, so it can join one only with another ACL");
            self.declaration.warnings.push(warning);
        }

        for (resource_type, name) in resources {
            // A Kafka client can create an ACL with any name, and an export that contains one must remain valid.
            self.declaration.warnings.extend(explain_suspect_name(resource_type, name, is_prefix, "prefix = true"));
            let operations = read_operations(&fields, resource_type)?;
            if operations.is_empty() {
                return Err(entry.problem(format!("no operation applies to the {resource_type}; add operations")));
            }
            self.declaration.acls.extend(operations.into_iter().map(|operation| Rule {
                principal: principal.clone(),
                is_deny,
                host: host.to_owned(),
                resource_type: resource_type.to_owned(),
                is_prefix,
                name: name.to_owned(),
                operation,
            }));
        }
        Ok(())
    }

    fn add_quota(&mut self, entry: Field<'_>) -> Result<(), Problem> {
        let mut known = vec!["user", "default_user", "client_id", "default_client_id", "ip", "default_ip"];
        known.extend(QuotaKind::VALUES.iter().map(|kind| kind.name()));
        let fields = entry.table(&known)?;
        let read_name = |key: &str| -> Result<Option<QuotaName>, Problem> {
            match (fields.text(key)?, fields.flag(&format!("default_{key}"))?) {
                (None, false) => Ok(None),
                (Some(_), true) => Err(entry.problem(format!("{key} and default_{key} exclude each other"))),
                (name, _) => Ok(Some(QuotaName::new(name))),
            }
        };
        let entity = QuotaEntity { user: read_name("user")?, client_id: read_name("client_id")?, ip: read_name("ip")? };

        let mut limits = Limits::new();
        for field in QuotaKind::VALUES.iter().filter_map(|kind| fields.get(kind.name())) {
            let limit = parse_limit(&format!("{}={}", field.name, field.setting()?));
            let (key, limit) = limit.map_err(|error| field.problem(format!("{}: {}", field.name, error.message)))?;
            limits.insert(key, limit);
        }
        if entity == QuotaEntity::default() || limits.is_empty() {
            return Err(entry.problem("a quota needs a user, a client_id or an ip, and at least one limit"));
        }
        if self.declaration.quotas.contains_key(&entity) {
            return Err(entry.problem(format!("the quotas of {entity} are declared twice")));
        }
        self.declaration.quotas.insert(entity, limits);
        Ok(())
    }

    fn add_schema(&mut self, entry: Field<'_>) -> Result<(), Problem> {
        let fields = entry.table(&["file", "text", "type", "compatibility", "references"])?;
        let text = match (fields.get("file"), fields.text("text")?) {
            (None, Some(text)) => text.to_owned(),
            (Some(file), None) => {
                let name = file.text()?;
                let text = (self.sources.read)(name, MAX_SCHEMA_BYTES);
                text.map_err(|error| file.problem(format!("cannot read {}: {error}", excerpt(name))))?
            }
            _ => return Err(entry.problem("a schema needs either a file or a text")),
        };
        self.schema_bytes += text.len();
        if self.schema_bytes > MAX_FILE_BYTES {
            return Err(entry.problem(format!("the schemas have more than {MAX_FILE_BYTES} bytes together")));
        }

        let extension = fields.text("file")?.and_then(|name| Path::new(name).extension()?.to_str());
        let schema_type = match (fields.choice("type", &["avro", "json", "protobuf"])?, extension) {
            (Some(name), _) => name.to_uppercase(),
            (None, Some("avsc")) => "AVRO".to_owned(),
            (None, Some("json")) => "JSON".to_owned(),
            (None, Some("proto")) => "PROTOBUF".to_owned(),
            _ => return Err(entry.problem("the schema needs a type, which is avro, json or protobuf")),
        };
        let mut references = Vec::new();
        for item in fields.items("references")? {
            let reference = item.table(&["name", "subject", "version"])?;
            let (Some(name), Some(subject)) = (reference.text("name")?, reference.text("subject")?) else {
                return Err(item.problem("a reference needs a name and a subject"));
            };
            let version = reference.count("version")?.unwrap_or(LATEST);
            references.push(SchemaReference { name: name.to_owned(), subject: subject.to_owned(), version });
        }
        let schema = NewSchema { subject: entry.name.to_owned(), schema_type, text, references, ..Default::default() };
        let level = fields.choice("compatibility", &COMPATIBILITY_LEVELS)?;
        self.declaration.schemas.push(DeclaredSchema { schema, level });
        Ok(())
    }

    /// Puts each schema after those that it refers to. A reference with a version needs nothing from this file.
    fn sort_schemas(&mut self, section: Field<'_>) -> Result<(), Problem> {
        let mut waiting = std::mem::take(&mut self.declaration.schemas);
        while !waiting.is_empty() {
            let subjects: BTreeSet<String> = waiting.iter().map(|it| it.schema.subject.clone()).collect();
            let is_missing = |it: &SchemaReference| it.version == LATEST && subjects.contains(&it.subject);
            let (blocked, ready): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(|it| it.schema.references.iter().any(is_missing));
            if ready.is_empty() {
                let subject = excerpt(&blocked[0].schema.subject);
                return Err(section.problem(format!("the references of {subject} lead to a cycle")));
            }
            self.declaration.schemas.extend(ready);
            waiting = blocked;
        }
        Ok(())
    }
}

/// Lists the values in `settings` by their dotted names, because TOML reads an unquoted `retention.ms` as two tables.
fn flatten<'a>(prefix: &str, settings: Field<'a>, leaves: &mut Vec<(String, Field<'a>)>) -> Result<(), Problem> {
    for field in settings.entries()? {
        let name = format!("{prefix}{}", field.name);
        if field.is_table() {
            flatten(&format!("{name}."), field, leaves)?;
        } else {
            leaves.push((name, field));
        }
    }
    Ok(())
}

/// Fails if a topic has a setting outside its `config` table.
fn reject_misplaced_setting(topic: Field<'_>) -> Result<(), Problem> {
    let mut leaves = Vec::new();
    flatten("", topic, &mut leaves)?;
    for (name, field) in leaves {
        if table::topic_key(&name).is_some() {
            return Err(field.problem(format!("{name} belongs in the config table; write config.{name}")));
        }
    }
    Ok(())
}

/// Looks up the key with a name. The field gives the error its position.
type FindKey = fn(&str, Field<'_>) -> Result<&'static Key, Problem>;

fn find_topic_key(name: &str, field: Field<'_>) -> Result<&'static Key, Problem> {
    table::topic_key(name).ok_or_else(|| unknown_setting(name, table::nearest(name, table::topic().iter()), field))
}

fn find_cluster_key(name: &str, field: Field<'_>) -> Result<&'static Key, Problem> {
    let Some(key) = table::server_key(name) else {
        let inherited = table::topic_key(name).and_then(|key| key.synonyms.first()).map(|synonym| synonym.name);
        return Err(unknown_setting(name, inherited.or_else(|| table::nearest(name, table::server())), field));
    };
    if key.kind == ValueType::Password {
        Err(field.problem(format!("{} is a secret, which must not be in this file", key.name)))
    } else if key.is_dynamic() {
        Ok(key)
    } else {
        Err(field.problem(format!("{} is read at startup, so set it in each node's configuration", key.name)))
    }
}

fn unknown_setting(name: &str, similar: Option<&str>, field: Field<'_>) -> Problem {
    let advice = similar.map_or_else(|| "run `dohle config list`".to_owned(), |key| format!("did you mean {key}?"));
    field.problem(format!("unknown setting {}; {advice}", excerpt(name)))
}

/// Returns the operations that an `[[acls]]` table selects for one type of resource.
fn read_operations(fields: &Table<'_>, resource_type: &str) -> Result<Vec<String>, Problem> {
    let names: Vec<String> = Operation::VALUES.iter().map(|it| it.name().to_lowercase().replace('_', "-")).collect();
    let choices: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut operations = Vec::new();
    for item in fields.items("operations")? {
        operations.push(item.choice(&choices)?);
    }
    let (producer, consumer) = shortcut_operations(resource_type);
    for (role, needed) in [("producer", producer), ("consumer", consumer)] {
        if fields.flag(role)? {
            operations.extend(needed.iter().map(|operation| (*operation).to_owned()));
        }
    }
    Ok(operations)
}
