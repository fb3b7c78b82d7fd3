//! Reads a schema and its imports, and resolves the names of their types.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message as _;
use prost_reflect::{DescriptorPool, FileDescriptor};

use super::descriptor::{File, Node};
use super::{Budget, Dependency, Result, bounds, builtin, ensure, invalid, options};
use crate::schema::limits::MAX_PROTOBUF_NAME_BYTES;

/// The file name of the schema itself, which appears in errors.
const ROOT: &str = "<schema>";

/// Returns the schema as it was written, and its linked form.
pub(super) fn link(text: &str, dependencies: &[Dependency<'_>], budget: &mut Budget) -> Result<(File, FileDescriptor)> {
    let mut linker = Linker { dependencies, pool: DescriptorPool::new(), exports: BTreeMap::new(), budget };
    let source = linker.read(ROOT, text)?;
    linker.add(ROOT, source.clone())?;
    Ok((source, linker.pool.get_file_by_name(ROOT).ok_or_else(|| invalid("the schema was not linked"))?))
}

/// Returns whether a schema is a descriptor. Text with any definition contains a character that base64 does not.
pub(super) fn is_base64(text: &str) -> bool {
    text.trim().bytes().all(|it| it.is_ascii_alphanumeric() || b"+/=".contains(&it))
}

struct Linker<'a> {
    dependencies: &'a [Dependency<'a>],
    pool: DescriptorPool,
    /// The files that an import of each file makes visible. The value is `None` while the file's imports are added.
    exports: BTreeMap<String, Option<BTreeSet<String>>>,
    budget: &'a mut Budget,
}

impl Linker<'_> {
    fn read(&mut self, name: &str, text: &str) -> Result<File> {
        ensure(!text.trim().is_empty(), || format!("{name} is empty"))?;
        let encoded = if is_base64(text) {
            let encoded = STANDARD_NO_PAD.decode(text.trim().trim_end_matches('='));
            let encoded = encoded.map_err(|_| invalid(format!("{name} is neither .proto text nor base64")))?;

            // Two bytes of a descriptor can become a definition of hundreds of bytes.
            let definition = DescriptorPool::global().get_message_by_name("google.protobuf.FileDescriptorProto");
            let checked = bounds::check_encoded(definition.as_ref(), &mut encoded.as_slice(), 0, false, self.budget);
            self.budget.check()?;
            checked.map_err(|error| invalid(format!("{name} is not a file descriptor: {error}")))?;
            encoded
        } else {
            let parsed = protox::file::File::from_source(name, &bounds::sanitize_text(text, self.budget)?);
            // Only the debug form of the error contains the line and the column.
            let mut file = prost_reflect::prost_types::FileDescriptorProto::from(
                parsed.map_err(|error| invalid(format!("{error:?}")))?,
            );
            file.source_code_info = None;
            file.encode_to_vec()
        };
        File::decode(encoded.as_slice()).map_err(|error| invalid(format!("{name} is not a file descriptor: {error}")))
    }

    fn import(&mut self, name: &str) -> Result<BTreeSet<String>> {
        ensure(name.len() <= MAX_PROTOBUF_NAME_BYTES, || "the path of an import is too long".to_owned())?;
        if !self.exports.contains_key(name) {
            // Google's files take precedence over references, because their messages have special JSON forms.
            let file = if let Some(file) = DescriptorPool::global().get_file_by_name(name) {
                File::decode(file.encode_to_vec().as_slice()).map_err(invalid)?
            } else {
                let text = self.dependencies.iter().find(|it| it.name == name).map(|it| it.text.to_owned());
                let text = text.or_else(|| builtin::source(name));
                self.read(name, &text.ok_or_else(|| invalid(format!("the import {name:?} has no reference")))?)?
            };
            self.add(name, file)?;
        }
        self.exports.get(name).cloned().flatten().ok_or_else(|| invalid(format!("{name:?} imports itself")))
    }

    /// Adds a file to the pool, after its imports. The number of references bounds the recursion.
    fn add(&mut self, name: &str, mut file: File) -> Result<()> {
        ensure(file.syntax() != "editions", bounds::editions_unsupported)?;
        ensure(matches!(file.syntax(), "" | "proto2" | "proto3"), || format!("{name} has an unknown syntax"))?;
        file.walk(&mut |name, mut node| {
            bounds::check_node(name, &node, self.budget)?;
            strip(&mut node);
            Ok(())
        })?;
        let mut indexes = file.public_dependencies.iter().chain(&file.weak_dependencies);
        let is_valid = indexes.all(|it| usize::try_from(*it).is_ok_and(|it| it < file.dependencies.len()));
        ensure(is_valid, || format!("{name} has an invalid import index"))?;

        // `prost-reflect` can take exponential time to follow public imports, so it gets only direct ones.
        self.exports.insert(name.to_owned(), None);
        let public: BTreeSet<_> = file.public_dependencies.drain(..).collect();
        let mut visible = BTreeSet::new();
        let mut exported = BTreeSet::from([name.to_owned()]);
        let mut seen = BTreeSet::new();
        for (index, import) in (0..).zip(&file.dependencies) {
            ensure(seen.insert(import), || format!("{name} imports {import:?} twice"))?;
            let files = self.import(import)?;
            self.budget.spend(4 * files.len())?;
            if public.contains(&index) {
                exported.extend(files.iter().cloned());
            }
            visible.extend(files);
        }
        self.budget.spend(visible.len() * visible.len() / 64)?;
        self.exports.insert(name.to_owned(), Some(exported));
        file.dependencies = visible.into_iter().collect();
        file.weak_dependencies.clear();
        file.name = Some(name.to_owned());
        file.syntax.take_if(|it| it.is_empty());
        self.pool.decode_file_descriptor_proto(file.encode_to_vec().as_slice()).map_err(invalid)
    }
}

/// Removes defaults, and the options that do not affect the encoding. `prost-reflect` processes them without bounds.
fn strip(node: &mut Node<'_>) {
    let kept = match node {
        Node::Message(message) => message.as_map_entry().map(|_| options::encode_flag("map_entry", true)),
        Node::Enum(it) => options::flag(&it.options, "allow_alias").map(|it| options::encode_flag("allow_alias", it)),
        Node::Field(field) => {
            field.default_value = None;
            options::flag(&field.options, "packed").map(|it| options::encode_flag("packed", it))
        }
        _ => None,
    };
    *node.options().1 = kept;
}
