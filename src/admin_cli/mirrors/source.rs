//! `dohle mirror create|alter`.
//!
//! The brokers connect to the source, and refuse settings that name files, because a caller could otherwise make them
//! read any file. The command therefore reads the key store and the trust store, and sends their contents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;

use super::calls::new_client;
use crate::admin_cli::dry_run::DryRun;
use crate::admin_cli::target::{AdminClient, render};
use crate::admin_cli::throttle::parse_rate;
use crate::admin_cli::usage::format_bytes;
use crate::base::World;
use crate::base::counts::count_of;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::config::parse_properties;
use crate::grpc::admin::{AlterMirrorRequest, CreateMirrorRequest, MirrorSettings, MirrorSurvey, SourceLogin};
use crate::grpc::limits::MIRROR_SURVEY_TIMEOUT;
use crate::tls::TlsSettings;

/// The keys that the client reads, apart from those of the stores. A file may have others, such as passwords for a
/// schema registry, and those are not sent.
const PROTOCOL_KEY: &str = "security.protocol";
const SASL_KEYS: [&str; 2] = ["sasl.mechanism", "sasl.jaas.config"];
const TLS_KEYS: [&str; 3] = ["ssl.enabled.protocols", "ssl.cipher.suites", "ssl.endpoint.identification.algorithm"];

#[derive(Args)]
pub(crate) struct CreateArgs {
    /// Name of the mirror
    name: String,
    /// Kafka addresses of the source's brokers, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    from: Vec<String>,
    #[command(flatten)]
    options: MirrorOptions,
    #[command(flatten)]
    dry_run: DryRun,
}

#[derive(Args)]
pub(crate) struct AlterArgs {
    /// Name of the mirror
    name: String,
    /// New Kafka addresses of the same source cluster, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    from: Vec<String>,
    #[command(flatten)]
    options: MirrorOptions,
    /// Stop copying ACLs
    #[arg(long, conflicts_with = "acls")]
    no_acls: bool,
    #[command(flatten)]
    dry_run: DryRun,
}

#[derive(Args)]
struct MirrorOptions {
    /// Java client.properties file with the TLS and SASL settings for the source
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Copy the topics that match (repeatable); a new mirror copies all by default
    #[arg(long, value_name = "PATTERN")]
    topics: Vec<String>,
    /// Leave out the topics that match (repeatable)
    #[arg(long, value_name = "PATTERN")]
    exclude_topics: Vec<String>,
    /// Copy the offsets of the groups that match (repeatable); a new mirror copies all by default
    #[arg(long, value_name = "PATTERN")]
    groups: Vec<String>,
    /// Leave out the groups that match (repeatable)
    #[arg(long, value_name = "PATTERN")]
    exclude_groups: Vec<String>,
    /// Copy all of the source's ACLs, which lets its operators grant any permission on this cluster
    #[arg(long)]
    acls: bool,
    /// Limit how fast the mirror copies, such as 50MB/s, or `unlimited`
    #[arg(long, value_name = "RATE", value_parser = parse_limit)]
    max_rate: Option<u64>,
}

impl MirrorOptions {
    fn into_settings(self, bootstrap: Vec<String>) -> MirrorSettings {
        MirrorSettings {
            bootstrap,
            topics: self.topics,
            exclude_topics: self.exclude_topics,
            groups: self.groups,
            exclude_groups: self.exclude_groups,
            copies_acls: self.acls.then_some(true),
            max_bytes_per_second: self.max_rate,
        }
    }
}

/// Parses a rate in bytes per second, where zero stands for no limit.
fn parse_limit(text: &str) -> Result<u64, HintedError> {
    if text == "unlimited" { Ok(0) } else { Ok(parse_rate(text)?.get()) }
}

pub(super) async fn create(
    args: CreateArgs,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let validate_only = args.dry_run.is_set();
    let login = read_login(args.options.source_config.as_deref(), admin, world)?;
    let settings = Some(args.options.into_settings(args.from));
    let request = CreateMirrorRequest { name: args.name, settings, login, validate_only, ..Default::default() };
    let survey = admin.call_slow(MIRROR_SURVEY_TIMEOUT, new_client(admin).create(request)).await?;
    if output == Output::Table {
        for warning in list_warnings(&survey) {
            console.eprintln(&format!("warning: {warning}"));
        }
    }
    Ok(render(&survey, output, |survey| format_survey(survey, validate_only)))
}

pub(super) async fn alter(
    args: AlterArgs,
    admin: &AdminClient,
    world: &World,
    output: Output,
) -> Result<String, CliError> {
    let login = read_login(args.options.source_config.as_deref(), admin, world)?;
    let mut settings = args.options.into_settings(args.from);
    if args.no_acls {
        settings.copies_acls = Some(false);
    }
    if login.is_none() && settings == MirrorSettings::default() {
        return Err(CliError::usage("there is nothing to change").with_hint("add a flag, such as --topics"));
    }
    let validate_only = args.dry_run.is_set();
    let request = AlterMirrorRequest { name: args.name.clone(), settings: Some(settings), login, validate_only };
    let settings = admin.call_slow(MIRROR_SURVEY_TIMEOUT, new_client(admin).alter(request)).await?;
    Ok(render(&settings, output, |settings| {
        let mut table = TextTable::default();
        add_settings(&mut table, settings);
        let verb = if validate_only { "would change" } else { "changed" };
        format!("{verb} mirror {}\n\n{}", args.name, table.render())
    }))
}

/// Reads the credentials that are about to be sent to `admin`.
pub(super) fn read_login(
    path: Option<&Path>,
    admin: &AdminClient,
    world: &World,
) -> Result<Option<SourceLogin>, CliError> {
    let Some(path) = path else { return Ok(None) };
    admin.reject_downgrade()?;
    let unusable = |error: HintedError| CliError::usage(error.with_context(format!("cannot use {}", path.display())));
    Ok(Some(SourceLogin { properties: read_properties(path, world).map_err(unusable)? }))
}

fn read_properties(path: &Path, world: &World) -> Result<BTreeMap<String, String>, HintedError> {
    let bytes = world.disk.read(path).map_err(|error| error.to_string())?.ok_or("the file does not exist")?;
    let invalid = |line: usize| format!("line {line} has an invalid escape sequence");
    let all = parse_properties(&String::from_utf8_lossy(&bytes)).map_err(invalid)?;
    let (mut used, has_tls) = select_properties(&all);
    if has_tls {
        let settings = TlsSettings(all);
        let files = settings.read_files(&*world.disk)?;
        used.extend(settings.inline_stores(&files)?);
    }
    Ok(used)
}

/// Returns the properties that the security protocol uses, without the stores, and whether it uses TLS.
fn select_properties(all: &BTreeMap<String, String>) -> (BTreeMap<String, String>, bool) {
    let protocol = all.get(PROTOCOL_KEY).map(|protocol| protocol.trim().to_ascii_uppercase()).unwrap_or_default();
    let has_tls = protocol.ends_with("SSL");
    let has_sasl = protocol.starts_with("SASL");
    let mut used = all.clone();
    used.retain(|key, _| {
        let key = key.as_str();
        key == PROTOCOL_KEY || (has_sasl && SASL_KEYS.contains(&key)) || (has_tls && TLS_KEYS.contains(&key))
    });
    (used, has_tls)
}

pub(super) fn add_settings(table: &mut TextTable, settings: &MirrorSettings) {
    let describe = |include: &[String], exclude: &[String]| match exclude {
        [] => printable(&include.join(" ")),
        _ => printable(&format!("{} except {}", include.join(" "), exclude.join(" "))),
    };
    table.push(["source".into(), printable(&settings.bootstrap.join(","))]);
    table.push(["topics".into(), describe(&settings.topics, &settings.exclude_topics)]);
    table.push(["groups".into(), describe(&settings.groups, &settings.exclude_groups)]);
    table.push(["acls".into(), String::from(if settings.copies_acls() { "copied" } else { "not copied" })]);
    if let Some(rate) = settings.max_bytes_per_second {
        table.push(["max rate".into(), format!("{}/s", format_bytes(rate as f64))]);
    }
}

fn list_warnings(survey: &MirrorSurvey) -> Vec<String> {
    let serious = survey.not_copied.iter().filter(|item| item.is_serious);
    let mut warnings: Vec<_> =
        serious.map(|item| printable(&format!("{} is not copied: {}", item.name, item.reason))).collect();
    if survey.topics.is_empty() && !survey.not_copied.iter().any(|item| item.name.starts_with("topic ")) {
        warnings.push("the source has no topic to copy yet; check the patterns and its ACLs".to_owned());
    }
    if survey.fits == Some(false) {
        warnings.push("the copy does not fit the disks of this cluster".to_owned());
    }
    warnings
}

fn format_survey(survey: &MirrorSurvey, is_dry_run: bool) -> String {
    let format_size = |bytes: Option<u64>| bytes.map_or_else(|| "?".to_owned(), |bytes| format_bytes(bytes as f64));
    let mut text = String::new();
    if is_dry_run && !survey.topics.is_empty() {
        let mut topics = TextTable::new(["TOPIC", "PARTITIONS", "RECORDS", "LOCAL-SIZE"]);
        for topic in &survey.topics {
            let size = format_size(topic.size_bytes);
            topics.push([printable(&topic.name), topic.partitions.to_string(), topic.records.to_string(), size]);
        }
        text += &(topics.render() + "\n");
    }
    if is_dry_run && !survey.groups.is_empty() {
        let mut groups = TextTable::new(["GROUP"]);
        survey.groups.iter().for_each(|group| groups.push([printable(group)]));
        text += &(groups.render() + "\n");
    }
    if is_dry_run && !survey.not_copied.is_empty() {
        let mut items = TextTable::new(["NOT-COPIED", "REASON"]);
        survey.not_copied.iter().for_each(|item| items.push([printable(&item.name), printable(&item.reason)]));
        text += &(items.render() + "\n");
    }

    text += &format!(
        "{} mirror {} of cluster {}, with {}, {} and {}\n",
        if is_dry_run { "would create" } else { "created" },
        survey.name,
        printable(&survey.source_cluster_id),
        count_of(survey.topics.len() as u64, "topic"),
        count_of(survey.groups.len() as u64, "group"),
        count_of(survey.acl_count.into(), "ACL")
    );
    let needed = survey.size_bytes.map(|bytes| bytes.saturating_mul(survey.replication_factor.into()));
    text += &format!(
        "the topics have {} on the source's disks, need {} with {}, and the disks here have {} free\n",
        format_size(survey.size_bytes),
        format_size(needed),
        count_of(survey.replication_factor.into(), "replica"),
        format_size(survey.free_bytes)
    );
    if !is_dry_run {
        text += &format!("hint: follow the copy with `dohle mirror status {} --wait`\n", survey.name);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{SurveyedTopic, UncopiedResource};

    #[test]
    fn only_the_keys_that_the_protocol_uses_are_sent() {
        let select = |protocol: &str| {
            let keys = ["sasl.jaas.config", "ssl.cipher.suites", "ssl.keystore.location", "basic.auth.user.info"];
            let mut all: BTreeMap<_, _> = keys.map(|key| (key.to_owned(), "x".to_owned())).into();
            all.insert(PROTOCOL_KEY.to_owned(), protocol.to_owned());
            select_properties(&all).0.into_keys().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(select("PLAINTEXT"), "security.protocol");
        assert_eq!(select("SSL"), "security.protocol ssl.cipher.suites");
        assert_eq!(select("sasl_ssl "), "sasl.jaas.config security.protocol ssl.cipher.suites");
    }

    #[test]
    fn a_dry_run_shows_the_size_and_what_cannot_be_copied() {
        let survey = MirrorSurvey {
            name: "old".into(),
            source_cluster_id: "abc".into(),
            topics: vec![SurveyedTopic { name: "orders".into(), partitions: 2, records: 7, size_bytes: Some(2048) }],
            not_copied: vec![UncopiedResource { name: "topic a".into(), reason: "in use".into(), is_serious: true }],
            size_bytes: Some(2048),
            replication_factor: 3,
            free_bytes: Some(4096),
            fits: Some(false),
            ..MirrorSurvey::default()
        };
        let expected = "\
TOPIC   PARTITIONS  RECORDS  LOCAL-SIZE
orders  2           7        2.0KiB

NOT-COPIED  REASON
topic a     in use

would create mirror old of cluster abc, with 1 topic, 0 groups and 0 ACLs
the topics have 2.0KiB on the source's disks, need 6.0KiB with 3 replicas, and the disks here have 4.0KiB free
";
        assert_eq!(format_survey(&survey, true), expected);
        let warnings = ["topic a is not copied: in use", "the copy does not fit the disks of this cluster"];
        assert_eq!(list_warnings(&survey), warnings);

        // The patterns and the ACLs are not to blame if every name is in use.
        assert_eq!(list_warnings(&MirrorSurvey { topics: Vec::new(), ..survey }), warnings);
    }
}
