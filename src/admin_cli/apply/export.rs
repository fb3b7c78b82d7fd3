//! `dohle export`, which writes the cluster's state as a file for `dohle apply`. The file contains no secrets.

use tonic::{Code, Response};

use super::declaration::{END_MARKER, RESOURCE_KEYS, Rule, Settings, is_throttle};
use super::state::{State, fetch_caller, fetch_schema};
use crate::admin_cli::target::AdminClient;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::{DescribeCompatibilityRequest, RegisteredSchema};
use crate::metadata::acls::WILDCARD;
use crate::metadata::security::ADMIN_USER;

pub(in crate::admin_cli) async fn export(
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let mut state = State::default();
    state.read_settings(admin).await?;
    let caller = fetch_caller(admin).await?;
    state.read_topics(&|_| true, &caller, admin).await?;
    state.read_users(admin).await?;
    state.read_acls(admin).await?;
    state.read_quotas(admin).await?;
    admin.warn_if_stale(console);

    let mut schemas = Vec::new();
    if let Some(level) = fetch_default_level(admin).await? {
        state.default_level = level;
        state.read_subjects(admin).await?;
        for (name, subject) in &state.subjects {
            schemas.push(fetch_schema(name, subject.latest_version, false, admin).await?);
        }
    }

    // Nothing is printed until everything has been read, because `--prune` would delete what a partial file lacks.
    let text = format_state(&state, &schemas);
    match output {
        Output::Table => console.print(&text),
        Output::Json => {
            let document: serde_json::Value = toml::from_str(&text).expect("an export should be valid TOML");
            console.print(&format!("{document:#}\n"));
        }
    }
    Ok(())
}

/// Returns the registry's default compatibility level, or `None` if the registry is not enabled.
async fn fetch_default_level(admin: &AdminClient) -> Result<Option<String>, CliError> {
    let mut client = SchemasClient::new(admin.channel());
    let level = admin.call(async {
        match client.describe_compatibility(DescribeCompatibilityRequest { subject: None }).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
            result => result.map(|response| response.map(|level| Some(level.compatibility))),
        }
    });
    level.await
}

/// Formats a cluster's state, with the latest version of each subject in `schemas`.
pub(super) fn format_state(state: &State, schemas: &[RegisteredSchema]) -> String {
    let mut tables = Vec::new();
    let settings = format_settings(&state.settings, "");
    if !settings.is_empty() {
        tables.push(format!("[settings]\n{settings}"));
    }

    for (name, topic) in &state.topics {
        // The settings of internal topics are not read.
        let Some(settings) = &topic.settings else { continue };
        let mut text = format!("[topics.{}]\n", format_key(name));
        text += &format!("partitions = {}\nreplication_factor = {}\n", topic.partitions, topic.replication_factor);
        text += &format_settings(settings, "config.");
        tables.push(text);
    }

    // Every secure cluster creates its own `admin`, which is never pruned.
    let users = state.users.iter().filter(|name| *name != ADMIN_USER);
    tables.extend(users.map(|name| format!("[users.{}]\n", format_key(name))));

    let rules: Vec<Rule> = state.acls.iter().cloned().collect();
    let is_same_table = |a: &Rule, b: &Rule| Rule { operation: b.operation.clone(), ..a.clone() } == *b;
    tables.extend(rules.chunk_by(is_same_table).map(format_rules));

    for (entity, limits) in &state.quotas {
        let mut text = "[[quotas]]\n".to_owned();
        for (entity_type, name) in entity.parts() {
            let key = entity_type.replace('-', "_");
            text += &match name.name() {
                Some(name) => format!("{key} = {}\n", quote(name)),
                None => format!("default_{key} = true\n"),
            };
        }
        for (key, limit) in limits {
            // A TOML integer has only 64 bits, so a huge limit is written with an exponent.
            text += &if *limit < 1e18 { format!("{key} = {limit}\n") } else { format!("{key} = {limit:e}\n") };
        }
        tables.push(text);
    }

    if !state.default_level.is_empty() {
        tables.push(format!("[registry]\ncompatibility = {}\n", quote(&state.default_level)));
    }
    tables.extend(schemas.iter().map(|schema| format_schema(schema, state)));

    let last_line =
        if state.may_lack_topics { "# ACLs may have hidden some topics from this export." } else { END_MARKER };
    tables.push(format!("{last_line}\n"));
    tables.join("\n")
}

fn format_settings(settings: &Settings, prefix: &str) -> String {
    let mut text = String::new();
    for (key, value) in settings.iter().filter(|(key, _)| !is_throttle(key)) {
        let is_number = value.parse::<i64>().is_ok_and(|number| number.to_string() == *value);
        let value = if is_number || value == "true" || value == "false" { value.clone() } else { quote(value) };
        text += &format!("{prefix}{} = {value}\n", format_key(key));
    }
    text
}

/// Formats one or more rules that differ only in their operations.
fn format_rules(rules: &[Rule]) -> String {
    let rule = &rules[0];
    let operations: Vec<String> = rules.iter().map(|rule| quote(&rule.operation)).collect();
    let mut text = format!("[[acls]]\nprincipal = {}\n", quote(&rule.principal));
    if rule.is_deny {
        text += "effect = \"deny\"\n";
    }
    text += &format!("operations = [{}]\n", operations.join(", "));
    if rule.is_prefix {
        text += "prefix = true\n";
    }
    if rule.host != WILDCARD {
        text += &format!("host = {}\n", quote(&rule.host));
    }

    // The resource is last, so that a table which is cut short is invalid instead of granting other access.
    match RESOURCE_KEYS.iter().find(|(_, resource_type)| *resource_type == rule.resource_type) {
        Some((key, _)) => text += &format!("{key} = [{}]\n", quote(&rule.name)),
        None => text += "cluster = true\n",
    }
    text
}

fn format_schema(schema: &RegisteredSchema, state: &State) -> String {
    let summary = schema.summary.clone().unwrap_or_default();
    let mut text = format!("[schemas.{}]\n", format_key(&summary.subject));
    text += &format!("type = {}\n", quote(&summary.schema_type.to_lowercase()));
    if let Some(level) = state.levels.get(&summary.subject).filter(|level| **level != state.default_level) {
        text += &format!("compatibility = {}\n", quote(level));
    }

    let mut references = Vec::new();
    for reference in &schema.references {
        // Another cluster numbers its versions differently, so a version is named only if it is not the exported one.
        let exported = state.subjects.get(&reference.subject).map(|subject| subject.latest_version);
        let version = if exported == Some(reference.version) {
            String::new()
        } else {
            format!(", version = {}", reference.version)
        };
        let name = quote(&reference.name);
        references.push(format!("{{ name = {name}, subject = {}{version} }}", quote(&reference.subject)));
    }
    if !references.is_empty() {
        text += &format!("references = [{}]\n", references.join(", "));
    }

    // TOML's own formatting keeps the quotes and the lines of a schema readable.
    text += &format!("text = {}\n", toml::Value::String(schema.text.clone()));
    text
}

fn format_key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { name.to_owned() } else { quote(name) }
}

/// Formats a TOML string on one line, as a key needs it. Clients choose names, so these may contain anything.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            _ if character.is_control() => quoted += &format!("\\u{:04X}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}
