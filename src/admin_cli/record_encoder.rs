//! Encodes the JSON input of `dohle topic produce` with a registered schema.

use bytes::Bytes;

use super::target::AdminClient;
use crate::base::error::HintedError;
use crate::cli_core::console::{Exit, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::schemas_client::SchemasClient;
use crate::grpc::admin::{DescribeSchemaRequest, SchemaDependency, SchemaVersion};
use crate::schema::{Budget, Dependency, Schema};

/// The schema for either the keys or the values.
pub(super) struct RecordEncoder {
    id: i32,
    schema: Schema,
    /// The name of a Protobuf message.
    message: Option<String>,
}

impl RecordEncoder {
    /// Fetches and parses the selected schema, if there is one.
    pub(super) async fn load(
        selector: Option<&DescribeSchemaRequest>,
        message: Option<String>,
        admin: &AdminClient,
    ) -> Result<Option<Self>, CliError> {
        let Some(selector) = selector else { return Ok(None) };
        let request = DescribeSchemaRequest { include_dependencies: true, ..selector.clone() };
        let found = admin.call(SchemasClient::new(admin.channel()).describe(request)).await.map_err(add_hint)?;
        let SchemaVersion { id, schema_type, .. } = found.summary.unwrap_or_default();
        let failed = |problem: String| {
            let message = format!("cannot use schema {id}: {}", printable(&problem));
            CliError::failed(message).with_hint(format!("run `dohle schema get {id}`"))
        };
        if message.is_some() && schema_type != "PROTOBUF" {
            return Err(failed("only a Protobuf schema has messages".to_owned()));
        }
        let schema_type = serde_json::from_value(schema_type.into()).map_err(|error| failed(error.to_string()))?;
        let dependencies = found.dependencies.iter().map(|SchemaDependency { name, text }| Dependency { name, text });
        let schema = Schema::parse(schema_type, &found.text, &dependencies.collect::<Vec<_>>(), &mut Budget::default());
        Ok(Some(Self { id, schema: schema.map_err(|error| failed(error.0))?, message }))
    }

    /// Replaces the JSON in `data`, which is the record's `part`, with its encoding. A null stays null.
    pub(super) fn encode(&self, part: &str, data: &mut Option<Bytes>) -> Result<(), HintedError> {
        let Some(data) = data else { return Ok(()) };
        let json = str::from_utf8(data).map_err(|_| format!("the {part} is not UTF-8"))?;
        let encoded = self.schema.encode(self.id, json, self.message.as_deref());
        let invalid = |problem: &str| format!("the {part} does not match schema {}: {}", self.id, printable(problem));
        *data = encoded.map_err(|error| invalid(&error.0))?.into();
        Ok(())
    }
}

/// Prevents the default hint of `dohle topic`, which is to list the topics.
fn add_hint(error: CliError) -> CliError {
    if error.exit == Exit::NotFound { error.or_hint("run `dohle schema list`") } else { error }
}
