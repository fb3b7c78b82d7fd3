//! Reads the files of a debug bundle from the admin API. Every read has a time limit and a size limit.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::archive::{BundleFile, NodeFiles};
use crate::admin_cli::target::{AdminClient, to_json};
use crate::cli_core::error::CliError;
use crate::grpc::admin::debug_files_client::DebugFilesClient;
use crate::grpc::admin::metadata_client::MetadataClient;
use crate::grpc::admin::{MetadataLogRequest, ReadDebugFileRequest};

/// The file that shows whether a node responds. It is small, and building it waits for nothing.
pub(super) const HEALTH_FILE: &str = "health.json";

/// The other files of each node. The metrics are last, because they are the most likely to be slow.
const NODE_FILES: [&str; 4] = ["log.jsonl", "debug-log.jsonl", "startup-settings.jsonl", "metrics.txt"];

/// How long one file may take, including its transfer. The relaying node gives up on a frozen node earlier.
const FILE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the history may take. A node replays it from a snapshot, which is slow if there are many partitions.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the history in a bundle. It is held in memory, and its oldest changes are dropped beyond this size.
const MAX_HISTORY_BYTES: usize = 64 * 1024 * 1024;

/// Reads all files of a node. Without an id, it is the node that the command is connected to.
pub(super) async fn read_node(admin: &AdminClient, node_id: Option<i32>) -> NodeFiles {
    // If the first file fails, the others are skipped, so that a frozen node costs only one timeout.
    let mut files = match Box::pin(read_file(admin, node_id, HEALTH_FILE)).await {
        Ok(health) => vec![health],
        Err(error) => return NodeFiles { node_id, problem: Some(error.message), files: Vec::new() },
    };
    for name in NODE_FILES {
        let file = Box::pin(read_file(admin, node_id, name)).await;
        files.push(file.unwrap_or_else(|error| BundleFile::missing(name, error)));
    }
    NodeFiles { node_id, problem: None, files }
}

pub(super) async fn read_file(admin: &AdminClient, node_id: Option<i32>, name: &str) -> Result<BundleFile, CliError> {
    let receive = Box::pin(receive_file(admin, node_id, name));
    let result = timeout(FILE_TIMEOUT, receive).await.map_err(|_| timeout_error(FILE_TIMEOUT))?;
    result.map_err(|status| admin.status_error(&status))
}

async fn receive_file(admin: &AdminClient, node_id: Option<i32>, name: &str) -> Result<BundleFile, Status> {
    let request = ReadDebugFileRequest { node_id, file: name.to_owned() };
    let mut chunks = DebugFilesClient::new(admin.channel()).read(request).await?.into_inner();
    let mut text = String::new();
    let mut is_truncated = false;
    while let Some(chunk) = chunks.message().await? {
        text.push_str(&chunk.text);
        is_truncated |= chunk.is_truncated;
    }
    let problem = is_truncated.then(|| "the file is too large, so its end was left out".to_owned());
    Ok(BundleFile { problem, ..BundleFile::complete(name, text) })
}

/// Reads the metadata history. After a failure, the file has the changes that arrived before it.
pub(super) async fn read_history(admin: &AdminClient, since_ms: i64) -> BundleFile {
    let mut lines = LatestLines { max_bytes: MAX_HISTORY_BYTES, ..LatestLines::default() };
    let result = timeout(HISTORY_TIMEOUT, Box::pin(receive_history(admin, since_ms, &mut lines))).await;
    let problem = match result.unwrap_or_else(|_| Err(timeout_error(HISTORY_TIMEOUT))) {
        Err(error) => Some(error.message),
        Ok(()) if lines.has_dropped => Some("the history is too large, so its oldest changes were left out".to_owned()),
        Ok(()) => None,
    };
    let text: String = lines.lines.into_iter().collect();
    BundleFile { problem, ..BundleFile::complete("history.jsonl", text) }
}

async fn receive_history(admin: &AdminClient, since_ms: i64, lines: &mut LatestLines) -> Result<(), CliError> {
    let request = MetadataLogRequest { since_ms: Some(since_ms), expand: true, ..Default::default() };
    let mut replies = admin.call(MetadataClient::new(admin.channel()).log(request)).await?;

    // A node sends nothing while it replays the changes before the start, so only the whole call has a time limit.
    while let Some(reply) = replies.message().await.map_err(|status| admin.status_error(&status))? {
        lines.push(to_json(&reply, serde_json::to_string) + "\n");
    }
    Ok(())
}

fn timeout_error(limit: Duration) -> CliError {
    let hint = "run `dohle debug bundle --admin HOST:PORT` with the address of another node";
    CliError::cannot_connect(format!("timed out after {}s", limit.as_secs())).with_hint(hint)
}

/// The last lines of a text, up to a total size.
#[derive(Default)]
struct LatestLines {
    max_bytes: usize,
    lines: VecDeque<String>,
    bytes: usize,
    has_dropped: bool,
}

impl LatestLines {
    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > self.max_bytes
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
            self.has_dropped = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_that_is_too_large_loses_its_oldest_lines() {
        let mut history = LatestLines { max_bytes: 6, ..LatestLines::default() };
        history.push("one".to_owned());
        history.push("two".to_owned());
        assert!(!history.has_dropped, "both lines should fit");

        history.push("ten".to_owned());
        assert!(history.has_dropped, "three lines should not fit");
        assert_eq!(history.lines, ["two", "ten"]);
    }
}
