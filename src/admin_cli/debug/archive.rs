//! Builds the `.tar.gz` file of a debug bundle, and the manifest that lists what it has and what it lacks.
//!
//! Each file is compressed when it arrives, so the command never holds the plain text of all nodes.

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use tar::{Builder, Header};

use crate::admin_cli::target::to_json;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::error::CliError;

const IN_MEMORY: &str = "writing an archive to memory should not fail";

/// A file for the archive. Its name is always chosen by this command, so a node cannot make `tar` write elsewhere.
pub(super) struct BundleFile {
    pub name: String,
    pub text: String,
    /// Why the text is missing or incomplete.
    pub problem: Option<String>,
}

impl BundleFile {
    pub fn complete(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), text, problem: None }
    }

    pub fn missing(name: &str, error: CliError) -> Self {
        Self { name: name.to_owned(), text: String::new(), problem: Some(error.message) }
    }
}

/// The files that one node has returned.
pub(super) struct NodeFiles {
    /// `None` stands for the contacted node, if the cluster's status is unknown.
    pub node_id: Option<i32>,
    /// Why the node has returned no files.
    pub problem: Option<String>,
    pub files: Vec<BundleFile>,
}

/// The contents of `manifest.json`.
#[derive(Serialize)]
pub(super) struct Manifest {
    created_at: String,
    /// The version of the command. Each node's version is in its own files.
    version: &'static str,
    pub is_complete: bool,
    pub nodes: Vec<ListedNode>,
    pub files: Vec<ListedFile>,
}

#[derive(Serialize)]
pub(super) struct ListedNode {
    pub node_id: Option<i32>,
    pub problem: Option<String>,
}

#[derive(Serialize)]
pub(super) struct ListedFile {
    pub path: String,
    bytes: usize,
    pub problem: Option<String>,
}

pub(super) struct Archive {
    builder: Builder<GzEncoder<Vec<u8>>>,
    /// The directory that contains all files, so that two bundles can be unpacked side by side.
    root: String,
    time_ms: i64,
    nodes: Vec<ListedNode>,
    files: Vec<ListedFile>,
}

impl Archive {
    pub fn new(root: String, time_ms: i64) -> Self {
        let builder = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        Self { builder, root, time_ms, nodes: Vec::new(), files: Vec::new() }
    }

    /// Lists a file in the manifest, and stores it unless all of it is missing.
    pub fn add_file(&mut self, file: BundleFile) {
        if file.problem.is_none() || !file.text.is_empty() {
            self.append(&file.name, &file.text);
        }
        self.files.push(ListedFile { path: file.name, bytes: file.text.len(), problem: file.problem });
    }

    pub fn add_node(&mut self, node: NodeFiles) {
        let directory = node.node_id.map_or_else(|| "contacted".to_owned(), |id| id.to_string());
        for file in node.files {
            self.add_file(BundleFile { name: format!("nodes/{directory}/{}", file.name), ..file });
        }
        self.nodes.push(ListedNode { node_id: node.node_id, problem: node.problem });
    }

    /// Adds the manifest, and returns it with the bytes of the archive.
    pub fn finish(mut self) -> (Vec<u8>, Manifest) {
        let mut nodes = std::mem::take(&mut self.nodes);
        nodes.sort_by_key(|node| node.node_id);
        let mut files = std::mem::take(&mut self.files);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        let has_all_nodes = nodes.iter().all(|node| node.problem.is_none());
        let has_all_files = files.iter().all(|file| file.problem.is_none());
        let manifest = Manifest {
            created_at: format_utc(self.time_ms),
            version: env!("CARGO_PKG_VERSION"),
            is_complete: has_all_nodes && has_all_files,
            nodes,
            files,
        };
        self.append("manifest.json", &(to_json(&manifest, serde_json::to_string_pretty) + "\n"));
        let bytes = self.builder.into_inner().and_then(GzEncoder::finish).expect(IN_MEMORY);
        (bytes, manifest)
    }

    fn append(&mut self, path: &str, text: &str) {
        let mut header = Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(u64::try_from(self.time_ms / 1000).unwrap_or(0));
        let path = format!("{}/{path}", self.root);
        self.builder.append_data(&mut header, path, text.as_bytes()).expect(IN_MEMORY);
    }
}
