//! `dohle schema list|get|register|check|delete|config`.

use std::io;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::confirm::will_prompt;
use super::target::AdminClient;
use super::{join_ids, listing, render};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::{
    AlterCompatibilityRequest, CompatibilityLevel, DeleteSchemaRequest, DeletedSchema, DescribeCompatibilityRequest,
    DescribeSchemaRequest, ListSubjectsRequest, ListVersionsRequest, NewSchema, RegisteredSchema, SchemaReference,
    SchemaVersion, SubjectSummary,
};
use crate::host;
use crate::schema::limits::MAX_SCHEMA_BYTES;

pub(super) const COMPATIBILITY_LEVELS: [&str; 7] =
    ["BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"];

#[derive(Subcommand)]
pub(crate) enum SchemaCommand {
    /// List all subjects with their latest version, or all versions of one subject
    #[command(visible_alias = "ls", after_help = "Examples:\n  dohle schema list\n  dohle schema list orders-value")]
    List {
        /// Subject whose versions to list
        subject: Option<String>,
    },
    /// Show a schema
    #[command(after_help = "Examples:
  dohle schema get orders-value                         # Show the latest version
  dohle schema get orders-value:2
  dohle schema get 17                                   # Show the schema with id 17
  dohle schema get orders-value -o json | jq -r .text   # Print only the schema's text")]
    Get {
        /// Subject with an optional version, or schema id
        #[arg(value_name = "SUBJECT[:VERSION]|ID", value_parser = parse_selector)]
        schema: DescribeSchemaRequest,
    },
    /// Add a schema to a subject as its next version, unless the subject has it already
    #[command(after_help = "Examples:
  dohle schema register orders-value order.avsc
  dohle schema register orders-value order.proto --reference money.proto=money:1
  dohle schema register orders-key --type avro <<< '\"string\"'")]
    Register {
        #[command(flatten)]
        schema: SchemaArgs,
        /// Run the checks and show what would happen, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Check whether a schema is compatible with a subject; exit with status 1 if it is not
    #[command(after_help = "Examples:\n  dohle schema check orders-value order.avsc")]
    Check(SchemaArgs),
    /// Delete a subject or one of its versions
    Delete(DeleteArgs),
    /// Show or change the compatibility level of a subject, or the default for all subjects
    #[command(after_help = "Examples:
  dohle schema config
  dohle schema config orders-value --compatibility FULL_TRANSITIVE")]
    Config {
        /// Name of the subject
        subject: Option<String>,
        /// Level that new versions must satisfy
        #[arg(long, value_name = "LEVEL", ignore_case = true, value_parser = COMPATIBILITY_LEVELS)]
        compatibility: Option<String>,
        /// Run the checks and show what would happen, without changing anything
        #[arg(long, requires = "compatibility")]
        dry_run: bool,
    },
}

#[derive(Args)]
pub(crate) struct SchemaArgs {
    /// Name of the subject; clients use TOPIC-key and TOPIC-value by default
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// File with the schema, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Type of the schema [default: from the file's extension, which is .avsc, .json or .proto]
    #[arg(short = 't', long = "type", value_name = "TYPE", ignore_case = true)]
    #[arg(value_parser = ["avro", "json", "protobuf"])]
    schema_type: Option<String>,
    /// Resolve an Avro type name, a Protobuf import or a JSON Schema $ref with a registered schema (repeatable)
    #[arg(short, long, value_name = "NAME=SUBJECT:VERSION", value_parser = parse_reference)]
    reference: Vec<SchemaReference>,
    /// Ignore differences without meaning, such as the order of properties
    #[arg(long)]
    normalize: bool,
}

#[derive(Args)]
#[command(after_help = "\
Consumers can still look up a deleted schema by its id, until you delete it a second time with --permanent.

Examples:
  dohle schema delete orders-value --version 1
  dohle schema delete orders-value
  dohle schema delete orders-value --permanent")]
pub(crate) struct DeleteArgs {
    /// Name of the subject
    subject: String,
    /// Delete only this version
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Erase versions that are already deleted; records that use them may become unreadable
    #[arg(long)]
    permanent: bool,
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

/// Parses `ID`, `SUBJECT` or `SUBJECT:VERSION`. A subject that looks like one of the others needs `:latest`.
pub(super) fn parse_selector(text: &str) -> Result<DescribeSchemaRequest, HintedError> {
    if let Ok(id) = text.parse() {
        return Ok(DescribeSchemaRequest { id: Some(id), ..Default::default() });
    }
    let (subject, version) = match text.rsplit_once(':') {
        Some((subject, version)) if version == "latest" || version.parse::<i32>().is_ok() => (subject, version),
        _ => (text, "latest"),
    };
    if subject.is_empty() {
        return Err(HintedError::new("expected a subject or a schema id"));
    }
    Ok(DescribeSchemaRequest { subject: subject.to_owned(), version: version.parse().ok(), ..Default::default() })
}

fn parse_reference(text: &str) -> Result<SchemaReference, &'static str> {
    let parts = text.split_once('=').and_then(|(name, rest)| Some((name, parse_selector(rest).ok()?)));
    match parts {
        Some((name, DescribeSchemaRequest { subject, version: Some(version), .. })) => {
            Ok(SchemaReference { name: name.to_owned(), subject, version })
        }
        _ => Err("expected NAME=SUBJECT:VERSION, such as money.proto=money:1"),
    }
}

pub(super) async fn run(
    command: SchemaCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = SchemasClient::new(admin.channel());
    match command {
        SchemaCommand::List { subject: None } => {
            listing::print_stream(client.list(ListSubjectsRequest {}), subject_table, admin, output, console).await?;
            Ok(String::new())
        }
        SchemaCommand::List { subject: Some(subject) } => {
            let versions = client.list_versions(ListVersionsRequest { subject });
            listing::print_stream(versions, version_table, admin, output, console).await?;
            Ok(String::new())
        }
        SchemaCommand::Get { schema } => Ok(render(&admin.call(client.describe(schema)).await?, output, format_schema)),
        SchemaCommand::Register { schema, dry_run } => {
            let request = NewSchema { validate_only: dry_run, ..schema.read(world).await? };
            let registered = admin.call(client.register(request)).await?;
            Ok(render(&registered, output, |SchemaVersion { subject, version, id, .. }| {
                let verb = if dry_run { "would register" } else { "registered" };
                let version = if *version == 0 { String::new() } else { format!(" as version {version}") };
                format!("{verb} schema {id} in {}{version}\n", printable(subject))
            }))
        }
        SchemaCommand::Check(schema) => {
            let name = schema.subject.clone();
            let subject = printable(&schema.subject);
            let check = admin.call(client.check(schema.read(world).await?)).await?;
            if check.is_compatible {
                warn_if_empty(&name, "nothing was compared", admin, console).await;
                return Ok(render(&check, output, |_| format!("the schema is compatible with {subject}\n")));
            }
            console.print(&render(&check, output, |it| it.reasons.iter().map(|it| printable(it) + "\n").collect()));
            let hint = format!("change the schema, or run `dohle schema config {subject} --compatibility LEVEL`");
            let message = format!("the schema is not compatible with {subject}");
            Err(CliError::failed(message).with_hint(hint))
        }
        SchemaCommand::Delete(args) => delete(args, admin, output, console).await,
        SchemaCommand::Config { subject, compatibility, dry_run } => {
            let level = match compatibility.map(|level| level.to_uppercase()) {
                None => admin.call(client.describe_compatibility(DescribeCompatibilityRequest { subject })).await?,
                Some(compatibility) => {
                    let request = AlterCompatibilityRequest { subject, compatibility, validate_only: dry_run };
                    admin.call(client.alter_compatibility(request)).await?
                }
            };
            if let Some(subject) = &level.subject {
                warn_if_empty(subject, "the level applies only to future ones", admin, console).await;
            }
            Ok(render(&level, output, |CompatibilityLevel { subject, compatibility }| {
                let verb = if dry_run { "would be" } else { "is" };
                match subject {
                    Some(name) => format!("the compatibility level of {} {verb} {compatibility}\n", printable(name)),
                    None => format!("the default compatibility level {verb} {compatibility}\n"),
                }
            }))
        }
    }
}

/// Warns if a subject has no versions. The registry accepts any name, so a misspelled one would go unnoticed.
async fn warn_if_empty(subject: &str, consequence: &str, admin: &AdminClient, console: &mut Console) {
    let latest = DescribeSchemaRequest { subject: subject.to_owned(), ..Default::default() };
    if let Err(CliError { exit: Exit::NotFound, .. }) =
        admin.call(SchemasClient::new(admin.channel()).describe(latest)).await
    {
        console.eprintln(&format!("warning: subject {} has no versions, so {consequence}", printable(subject)));
    }
}

async fn delete(
    DeleteArgs { subject, version, permanent, dry_run, yes }: DeleteArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = SchemasClient::new(admin.channel());
    let request = |validate_only| DeleteSchemaRequest { subject: subject.clone(), version, permanent, validate_only };
    let describe = |DeletedSchema { subject, versions }: &DeletedSchema| {
        let noun = if versions.len() == 1 { "version" } else { "versions" };
        let suffix = if permanent { " permanently" } else { "" };
        format!("{noun} {} of {}{suffix}", join_ids(versions), printable(subject))
    };
    if !dry_run && will_prompt(yes) {
        let planned = admin.call(client.delete(request(true))).await?;
        console.confirm(&format!("Delete {}?", describe(&planned)), yes)?;
    }
    let deleted = admin.call(client.delete(request(dry_run))).await?;
    let verb = if dry_run { "would delete" } else { "deleted" };
    Ok(render(&deleted, output, |deleted| format!("{verb} {}\n", describe(deleted))))
}

impl SchemaArgs {
    async fn read(self, world: &World) -> Result<NewSchema, CliError> {
        let Self { subject, file, schema_type, reference: references, normalize } = self;
        let schema_type = match (schema_type, file.extension().and_then(|it| it.to_str())) {
            (Some(name), _) => name.to_uppercase(),
            (None, Some("avsc")) => "AVRO".to_owned(),
            (None, Some("json")) => "JSON".to_owned(),
            (None, Some("proto")) => "PROTOBUF".to_owned(),
            _ => {
                let hint = "add --type avro, json or protobuf, or name a .avsc, .json or .proto file after the subject";
                return Err(CliError::usage("the schema's type is unknown").with_hint(hint));
            }
        };
        let text = read_text(&file, world).await;
        let text =
            text.map_err(|error| CliError::usage(format!("cannot read the schema from {}: {error}", file.display())))?;
        Ok(NewSchema { subject, schema_type, text, references, normalize, validate_only: false })
    }
}

async fn read_text(file: &Path, world: &World) -> io::Result<String> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        let mut input = host::stdin_line_batches(MAX_SCHEMA_BYTES)?;
        while let Some(lines) = input.recv().await.filter(|_| bytes.len() <= MAX_SCHEMA_BYTES) {
            bytes.extend(lines?.into_iter().flat_map(|line| line.into_iter().chain(*b"\n")));
        }
    } else {
        bytes = world.disk.read(file)?.ok_or_else(|| io::Error::other("the file does not exist"))?;
    }
    if bytes.len() > MAX_SCHEMA_BYTES {
        return Err(io::Error::other(format!("a schema can have at most {MAX_SCHEMA_BYTES} bytes")));
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}

fn subject_table(subjects: &[SubjectSummary]) -> TextTable {
    let mut table = TextTable::new(["SUBJECT", "VERSION", "ID", "TYPE", "COMPATIBILITY"]);
    for SubjectSummary { latest, compatibility } in subjects {
        table.push_cells(latest.iter().flat_map(version_cells).chain([compatibility.clone()]));
    }
    table
}

fn version_table(versions: &[SchemaVersion]) -> TextTable {
    let mut table = TextTable::new(["SUBJECT", "VERSION", "ID", "TYPE"]);
    versions.iter().for_each(|version| table.push(version_cells(version)));
    table
}

fn version_cells(SchemaVersion { subject, version, id, schema_type }: &SchemaVersion) -> [String; 4] {
    let version = if subject.is_empty() { String::new() } else { version.to_string() };
    [printable(subject), version, id.to_string(), schema_type.clone()]
}

fn format_schema(RegisteredSchema { summary, text, references, .. }: &RegisteredSchema) -> String {
    let mut sections = vec![version_table(summary.as_slice()).render()];
    if !references.is_empty() {
        let mut table = TextTable::new(["REFERENCE", "SUBJECT", "VERSION"]);
        for SchemaReference { name, subject, version } in references {
            table.push([printable(name), printable(subject), version.to_string()]);
        }
        sections.push(table.render());
    }
    sections.push(text.lines().map(|line| printable(line) + "\n").collect());
    sections.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_an_id_or_a_subject_that_may_contain_colons() {
        for (text, subject, version, id) in [
            ("17", "", None, Some(17)),
            ("17:latest", "17", None, None),
            ("orders:2", "orders", Some(2), None),
            ("urn:orders", "urn:orders", None, None),
            ("urn:orders:2", "urn:orders", Some(2), None),
        ] {
            let selector = parse_selector(text).unwrap();
            assert_eq!((selector.subject.as_str(), selector.version, selector.id), (subject, version, id), "{text}");
        }
        assert!(parse_selector(":1").is_err() && parse_reference("a=money").is_err());
    }
}
