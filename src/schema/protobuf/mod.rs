//! Protobuf schemas, as `.proto` text or as a file descriptor in base64.
//!
//! `protox` parses the text, and `prost-reflect` resolves names and converts records. Both trust their input, so
//! [`bounds`] checks everything before they see it. Like Confluent's registry, this module accepts options that it
//! cannot resolve, and keeps them in the text.

mod bounds;
mod builtin;
mod compatibility;
mod descriptor;
mod linker;
mod options;
mod printer;
mod records;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::FileDescriptor;

use super::common::{Result, ensure, invalid};
use super::{Budget, Dependency, Incompatibility};
use descriptor::{File, Node};
use options::Interpreter;

/// A valid Protobuf schema. Its printed forms are computed during parsing, because printing can exceed a limit.
pub(super) struct ProtobufSchema {
    /// The linked file, without the options and defaults that do not affect the encoding.
    file: FileDescriptor,
    text: String,
    normalized: String,
    descriptor: Vec<u8>,
}

impl ProtobufSchema {
    pub(super) fn parse(text: &str, dependencies: &[Dependency<'_>], budget: &mut Budget) -> Result<Self> {
        if !linker::is_base64(text) {
            return Self::parse_text(text, dependencies, budget);
        }
        // The registry stores text, so a descriptor is only valid if its text is.
        let (source, file) = linker::link(text, dependencies, budget)?;
        let text = printer::print(&source, file.parent_pool(), false, budget)?;
        drop((source, file));
        budget.start_operation();
        Self::parse_text(&text, dependencies, budget)
    }

    fn parse_text(text: &str, dependencies: &[Dependency<'_>], budget: &mut Budget) -> Result<Self> {
        let (mut source, file) = linker::link(text, dependencies, budget)?;
        let pool = file.parent_pool();
        let text = printer::print(&source, pool, false, budget)?;
        qualify_types(&mut source, &file)?;

        let mut interpreter = Interpreter::new(pool, budget);
        let mut resolved_options = Vec::new();
        source.walk(&mut |name, mut node| {
            let (kind, options) = node.options();
            resolved_options.push(options.as_mut().map(|it| interpreter.resolve(kind, name, it)).transpose()?);
            Ok(())
        })?;
        let normalized = printer::print(&source, pool, true, budget)?;

        // Clients fail to load a descriptor that contains unresolved options.
        let mut resolved_options = resolved_options.into_iter();
        source.walk(&mut |_, mut node| {
            *node.options().1 = resolved_options.next().flatten().filter(|it| !it.is_empty());
            Ok(())
        })?;
        source.name = Some("default".to_owned());
        Ok(Self { text, normalized, descriptor: source.encode_to_vec(), file })
    }

    pub(super) fn print(&self, normalize: bool) -> String {
        if normalize { self.normalized.clone() } else { self.text.clone() }
    }

    pub(super) fn serialized(&self) -> String {
        STANDARD.encode(&self.descriptor)
    }

    pub(super) fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>> {
        compatibility::check_reads(&self.file, &writer.file, budget)
    }

    pub(super) fn decode(&self, payload: &[u8], budget: &mut Budget) -> Result<String> {
        records::decode(&self.file, payload, budget)
    }

    pub(super) fn encode(
        &self,
        json: &str,
        message: Option<&str>,
        output: &mut Vec<u8>,
        budget: &mut Budget,
    ) -> Result<()> {
        records::encode(&self.file, json, message, output, budget)
    }
}

/// Replaces the type names in `source` with the fully qualified names that linking found, and checks enum defaults.
fn qualify_types(source: &mut File, linked: &FileDescriptor) -> Result<()> {
    let mut types = Vec::new();
    File::decode(linked.encode_to_vec().as_slice()).map_err(invalid)?.walk(&mut |_, node| {
        types.push(match node {
            Node::Field(field) => (field.kind, field.type_name.take(), field.extendee.take()),
            Node::Method(method) => (None, method.input_type.take(), method.output_type.take()),
            _ => (None, None, None),
        });
        Ok(())
    })?;
    let mut types = types.into_iter();
    source.walk(&mut |name, node| {
        match (node, types.next().unwrap_or_default()) {
            (Node::Field(field), types) => {
                (field.kind, field.type_name, field.extendee) = types;
                if let (Some(type_name), Some(default)) = (&field.type_name, &field.default_value) {
                    let value = linked.parent_pool().get_enum_by_name(type_name.trim_start_matches('.'));
                    let value = value.and_then(|it| it.get_value_by_name(default));
                    ensure(value.is_some(), || format!("the default of field '{name}' is not a value of its type"))?;
                }
            }
            (Node::Method(method), (_, input, output)) => (method.input_type, method.output_type) = (input, output),
            _ => {}
        }
        Ok(())
    })
}
