//! Generates Rust code from `proto/`: the protobuf services and messages (without `protoc`), and Kafka's messages from
//! Dohle's own schemas.

#![allow(clippy::disallowed_methods, reason = "the build script uses the real file system")]

#[path = "proto/kafka/compiler/mod.rs"]
mod compiler;
#[path = "proto/services.rs"]
mod services;

use std::env;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use compiler::{Output, Source};
use prost_build::Config;
use protox::prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

// Cargo compares only modification times, so a checkout could run the code of another one that shares its target
// directory. Reading the checkout's path makes Cargo rebuild this script, and with it the crate, when the path changes.
const _: Option<&str> = option_env!("CHECKOUT_PATH");

/// Kafka's internal topics: the directory of their record schemas, and the name of the generated enum.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("consumer_offsets", "OffsetsRecord"),
    ("share_group_state", "ShareStateRecord"),
    ("transaction_state", "TransactionRecord"),
];

fn main() -> Result<(), Box<dyn Error>> {
    detect_unoptimised_build()?;
    select_rocksdb()?;
    compile_protobuf()?;
    let out = PathBuf::from(env::var("OUT_DIR")?).join("kafka");
    fs::create_dir_all(&out)?;
    for output in compile_kafka_messages()?.into_iter().chain(compile_internal_topics()?) {
        fs::write(out.join(output.name), output.text)?;
    }
    Ok(())
}

/// Sets `cfg(unoptimised)` at opt-level 0, so that the binary can warn about its own speed.
fn detect_unoptimised_build() -> Result<(), Box<dyn Error>> {
    println!("cargo:rustc-check-cfg=cfg(unoptimised)");
    if env::var("OPT_LEVEL")? == "0" {
        println!("cargo:rustc-cfg=unoptimised");
    }
    Ok(())
}

/// Links the debug or release RocksDB library built by `deploy/rocksdb.sh`, and checks its version against
/// `Cargo.lock`. Does nothing unless `ROCKSDB_LIB_DIR` points to that script's output.
fn select_rocksdb() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=Cargo.lock\ncargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let root = env::var("ROCKSDB_LIB_DIR").unwrap_or_default();
    let built = root.rsplit_once("/rocksdb/librocksdb-sys-").and_then(|(_, rest)| rest.rsplit_once('-'));
    let Some((version, _)) = built else { return Ok(()) };
    if !fs::read_to_string("Cargo.lock")?.contains(&format!("\"librocksdb-sys\"\nversion = \"{version}\"")) {
        return Err(format!("Cargo.lock needs a different RocksDB version than {root}; run deploy/setup.sh").into());
    }
    println!("cargo:rustc-link-search=native={root}/release");
    if env::var("PROFILE")? == "debug" {
        println!("cargo:rustc-link-search=native={root}/debug");
    } else if !Path::new(&root).join("release").exists() {
        return Err("a release build needs an optimised RocksDB; run `cargo_profile=release deploy/setup.sh`".into());
    }
    Ok(())
}

/// Compiles every `proto/*.proto`. Byte fields become `Bytes` to avoid copies, and maps become `BTreeMap`s.
fn compile_protobuf() -> Result<(), Box<dyn Error>> {
    let files = files_with_extension(Path::new("proto"), "proto")?;
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(&files, ["proto"])?;
    write_admin_descriptors(&descriptors)?;
    let mut config = Config::new();
    let secrets =
        [".dohle.admin.v1.SourceLogin", ".dohle.metadata.v1.ClientProperties", ".dohle.metadata.v1.ScramCredential"];
    config.bytes(["."]).btree_map(["."]).skip_debug(secrets);
    add_admin_json(&mut config);
    config.service_generator(Box::new(services::Generator)).compile_fds(descriptors)?;
    Ok(())
}

/// Makes admin messages serializable for `-o json`, with protobuf's field names and enum values as strings.
fn add_admin_json(config: &mut Config) {
    const NODE_STATE: &str = "#[serde(serialize_with = \"crate::grpc::words::write_node_state\")]";
    const SKIP_IF_NONE: &str = "#[serde(skip_serializing_if = \"Option::is_none\")]";
    const CHANGE: &str = "#[serde(serialize_with = \"crate::grpc::words::write_change\")]";
    config
        .type_attribute(".dohle.admin.v1", "#[derive(serde::Serialize)]")
        .type_attribute(".dohle.admin.v1.Event.kind", "#[serde(rename_all = \"snake_case\")]")
        .field_attribute(".dohle.admin.v1.BackupChunk.data", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.TopicRecord", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.RecordHeader", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.RecordSearch", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.ConsumeRecordsRequest.key", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.ScramKeys", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.ScramSalt.salt", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.SourceLogin.properties", "#[serde(skip)]")
        .field_attribute(".dohle.admin.v1.TopicSummary.mirror", SKIP_IF_NONE)
        // Without a leading dot, prost applies the attribute only to the `kind` field, not to its oneof variants.
        .field_attribute("dohle.admin.v1.Event.kind", "#[serde(flatten)]")
        .field_attribute("other_members", "#[serde(skip_serializing_if = \"Vec::is_empty\")]")
        .field_attribute("streams_members", "#[serde(skip_serializing_if = \"Vec::is_empty\")]")
        .field_attribute(".dohle.admin.v1.StreamsMember.member", "#[serde(flatten)]")
        .field_attribute(".dohle.admin.v1.GroupExplanation.not_ready", SKIP_IF_NONE)
        .field_attribute("dead_letter_topic", SKIP_IF_NONE)
        .field_attribute("dead_letter_problem", SKIP_IF_NONE)
        .field_attribute("dead_letter_denial", SKIP_IF_NONE)
        .field_attribute(".dohle.admin.v1.AuditEvent.first_time_ms", SKIP_IF_NONE)
        .field_attribute(".dohle.admin.v1.GroupDetails.summary", "#[serde(flatten)]")
        .field_attribute(".dohle.admin.v1.TransactionDetails.summary", "#[serde(flatten)]")
        .field_attribute(".dohle.admin.v1.Node.state", NODE_STATE)
        .field_attribute(".dohle.admin.v1.NodeChanged.before", NODE_STATE)
        .field_attribute(".dohle.admin.v1.NodeChanged.after", NODE_STATE)
        .field_attribute(".dohle.admin.v1.TopicChanged.change", CHANGE);
}

/// Writes the descriptors of the admin services: with comments for gRPC reflection, and without for the web console.
fn write_admin_descriptors(all: &FileDescriptorSet) -> Result<(), Box<dyn Error>> {
    let file = all.file.iter().filter(|file| file.name().starts_with("admin")).cloned().collect();
    let (mut admin, out) = (FileDescriptorSet { file }, PathBuf::from(env::var("OUT_DIR")?));
    fs::write(out.join("admin.descriptors"), admin.encode_to_vec())?;

    // The other files have the services that the console does not call.
    admin.file.retain(|file| file.name() == "admin.proto");
    for file in &mut admin.file {
        file.source_code_info = None;

        // The console derives the JSON names from the field names, so it need not download both.
        let fields = file.message_type.iter_mut().flat_map(|message| &mut message.field);
        fields.for_each(|field| field.json_name = None);
    }
    fs::write(out.join("admin.schema"), admin.encode_to_vec())?;
    Ok(())
}

/// Compiles every `proto/kafka/*.wire`, each into a module that `src/kafka_wire/messages.rs` includes.
fn compile_kafka_messages() -> Result<Vec<Output>, Box<dyn Error>> {
    Ok(compiler::write(&compiler::read(&read_wire_files(Path::new("proto/kafka"))?)?))
}

/// Compiles the schemas of internal topics, each topic into a file that `src/kafka_wire/internal_topics.rs` includes.
fn compile_internal_topics() -> Result<Vec<Output>, Box<dyn Error>> {
    let mut outputs = Vec::new();
    for (topic, name) in INTERNAL_TOPICS {
        let types = compiler::read_record_types(&read_wire_files(&Path::new("proto/kafka").join(topic))?)?;
        outputs.push(compiler::write_record_types(topic, name, &types));
    }
    Ok(outputs)
}

fn read_wire_files(dir: &Path) -> Result<Vec<Source>, Box<dyn Error>> {
    let mut sources = Vec::new();
    for path in files_with_extension(dir, "wire")? {
        sources.push(Source { text: fs::read_to_string(&path)?, path: path.display().to_string() });
    }
    Ok(sources)
}

/// Returns the files in a directory that have the given extension, sorted by name.
fn files_with_extension(dir: &Path, extension: &str) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
