//! Validates the new schemas of a plan.
//!
//! The registry's dry run sees only the present. If a schema depends on earlier steps, which register its references or
//! set its compatibility level, it is parsed and compared here instead, with the code that the registry uses.

use std::collections::{BTreeMap, BTreeSet};

use super::declaration::LATEST;
use super::state::{fetch_schema, fetch_versions};
use super::steps::Registration;
use crate::admin_cli::target::AdminClient;
use crate::cli_core::console::{Exit, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::{NewSchema, SchemaDependency};
use crate::schema::{Budget, Dependency, Schema, SchemaError, SchemaType};

/// The text and the dependencies of each subject's schema that has been checked, but is not registered yet.
#[derive(Default)]
pub(super) struct SchemaChecker(BTreeMap<String, (String, Vec<SchemaDependency>)>);

impl SchemaChecker {
    /// Checks a schema. The schemas that it refers to must have been checked before.
    pub(super) async fn check(&mut self, registration: &Registration, admin: &AdminClient) -> Result<(), CliError> {
        let Registration { schema, level, awaits_level, awaits_references } = registration;
        let depends_on_plan = *awaits_level || *awaits_references;

        // Even then, the dry run checks the caller's permission.
        let request = NewSchema { validate_only: true, ..schema.clone() };
        if let Err(error) = admin.call(SchemasClient::new(admin.channel()).register(request)).await {
            let may_be_outdated = match error.exit {
                Exit::Usage => *awaits_references,
                Exit::Unsafe => depends_on_plan,
                _ => false,
            };
            if !may_be_outdated {
                return Err(error);
            }
        }

        let dependencies = self.resolve(schema, admin).await?;
        if depends_on_plan {
            let parsed = parse(&schema.schema_type, &schema.text, &dependencies)?;
            check_compatibility(&schema.subject, &parsed, level, admin).await?;
        }
        self.0.insert(schema.subject.clone(), (schema.text.clone(), dependencies));
        Ok(())
    }

    /// Lists the direct and indirect references of a schema, each after those that it needs.
    async fn resolve(&self, schema: &NewSchema, admin: &AdminClient) -> Result<Vec<SchemaDependency>, CliError> {
        let mut all = Vec::new();
        let mut names = BTreeSet::new();
        for reference in &schema.references {
            let (text, mut needed) = match self.0.get(&reference.subject).filter(|_| reference.version == LATEST) {
                Some(planned) => planned.clone(),
                None => {
                    let found = fetch_schema(&reference.subject, reference.version, true, admin).await?;
                    (found.text, found.dependencies)
                }
            };
            needed.push(SchemaDependency { name: reference.name.clone(), text });
            all.extend(needed.into_iter().filter(|dependency| names.insert(dependency.name.clone())));
        }
        Ok(all)
    }
}

/// Compares a schema with the subject's latest version, or with all of them if `level` is transitive.
async fn check_compatibility(subject: &str, new: &Schema, level: &str, admin: &AdminClient) -> Result<(), CliError> {
    let (direction, count) = match level.strip_suffix("_TRANSITIVE") {
        Some(direction) => (direction, usize::MAX),
        None => (level, usize::from(level != "NONE")),
    };
    let versions = fetch_versions(subject, admin).await?;
    for version in versions.into_iter().rev().take(count) {
        let found = fetch_schema(subject, version, true, admin).await?;
        let old = parse(&found.summary.unwrap_or_default().schema_type, &found.text, &found.dependencies)?;
        for (name, reader, writer) in [("BACKWARD", new, &old), ("FORWARD", &old, new)] {
            if direction != name && direction != "FULL" {
                continue;
            }
            let reasons = reader.check_reads(writer, &mut Budget::default()).map_err(invalid_schema)?;
            if let Some(reason) = reasons.first() {
                let reason = printable(&reason.to_string());
                let message = format!("the schema is not {name} compatible with version {version}: {reason}");
                return Err(CliError::refused(message).with_hint("change the schema, or the subject's compatibility"));
            }
        }
    }
    Ok(())
}

fn parse(schema_type: &str, text: &str, dependencies: &[SchemaDependency]) -> Result<Schema, CliError> {
    let schema_type = match schema_type {
        "JSON" => SchemaType::Json,
        "PROTOBUF" => SchemaType::Protobuf,
        _ => SchemaType::Avro,
    };
    let dependencies: Vec<_> = dependencies.iter().map(|it| Dependency { name: &it.name, text: &it.text }).collect();
    Schema::parse(schema_type, text, &dependencies, &mut Budget::default()).map_err(invalid_schema)
}

fn invalid_schema(error: SchemaError) -> CliError {
    CliError::usage(format!("the schema is invalid: {}", printable(&error.0)))
}
