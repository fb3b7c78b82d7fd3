//! The calls and the progress report that several mirror commands share.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::admin_cli::login::AdminChannel;
use crate::admin_cli::target::AdminClient;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::grpc::admin::mirrors_client::MirrorsClient;
use crate::grpc::admin::{DescribeMirrorRequest, MirrorStatus, MirrorTopicStatus};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a command that waits reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn new_client(admin: &AdminClient) -> MirrorsClient<AdminChannel> {
    MirrorsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

/// Fetches a status for which the node queries the brokers.
pub(super) async fn fetch_status(
    admin: &AdminClient,
    name: &str,
    include_partitions: bool,
) -> Result<MirrorStatus, CliError> {
    let request = DescribeMirrorRequest { name: name.to_owned(), include_partitions, only_metadata: false };
    admin.call(new_client(admin).describe(request)).await
}

/// Fetches the phases and final ends. No broker that is down delays this call.
pub(super) async fn fetch_metadata(admin: &AdminClient, name: &str) -> Result<MirrorStatus, CliError> {
    let request = DescribeMirrorRequest { name: name.to_owned(), include_partitions: true, only_metadata: true };
    admin.call(new_client(admin).describe(request)).await
}

/// Reports the progress of a wait on stderr. A short wait prints nothing.
pub(super) struct Progress<'a> {
    console: &'a mut Console,
    output: Output,
    printed_at: Instant,
}

impl<'a> Progress<'a> {
    pub fn new(console: &'a mut Console, output: Output) -> Self {
        Self { console, output, printed_at: Instant::now() }
    }

    pub fn report(&mut self, line: &str) {
        if self.output == Output::Table && self.printed_at.elapsed() >= PROGRESS_INTERVAL {
            self.console.eprintln(line);
            self.printed_at = Instant::now();
        }
    }
}

/// Waits until every partition of `topics` has reached `goal`, which is "promoted" or "demoted". Returns those topics.
pub(super) async fn wait_for_partitions(
    admin: &AdminClient,
    name: &str,
    topics: &[String],
    goal: &str,
    limit: Duration,
    mut progress: Progress<'_>,
) -> Result<Vec<MirrorTopicStatus>, CliError> {
    let mut names: Vec<&String> = topics.iter().collect();
    names.sort();
    let deadline = Instant::now() + limit;
    loop {
        let mut found = fetch_metadata(admin, name).await?.topics;
        found.retain(|topic| names.binary_search(&&topic.name).is_ok());
        let total: u64 = found.iter().map(|topic| u64::from(topic.partition_count)).sum();
        let finished: u64 = found.iter().map(|topic| u64::from(topic.finished_partitions)).sum();
        if finished == total {
            return Ok(found);
        }
        let line = format!("{finished} of {total} partitions are {goal}");
        if Instant::now() >= deadline {
            let hint = "the others follow once they have a leader and enough in-sync replicas, and their transactions \
                        have ended; run `dohle status`, and repeat this command to keep waiting";
            return Err(CliError::failed(format!("only {line} after {}s", limit.as_secs())).with_hint(hint));
        }
        progress.report(&line);
        sleep(POLL_INTERVAL).await;
    }
}
