//! The `--dry-run` flag of the commands whose requests an older release knows without `validate_only`.
//!
//! Such a release would ignore the field and make the change. The command therefore first requests the node's
//! capabilities. An `AdminClient` never reconnects, so the request that follows reaches the same process.

use clap::Args;

use super::target::{AdminClient, CliError};
use crate::cli::Exit;
use crate::rpc::admin::DescribeCapabilitiesRequest;
use crate::rpc::admin::cluster_client::ClusterClient;

#[derive(Args, Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(in crate::cli) struct DryRun {
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl DryRun {
    pub(super) fn is_set(self) -> bool {
        self.dry_run
    }

    /// Returns the value of `validate_only` for requests to `admin`. Fails if the node would ignore that field.
    pub(super) async fn validate_only(self, admin: &AdminClient) -> Result<bool, CliError> {
        if !self.dry_run {
            return Ok(false);
        }
        let mut client = ClusterClient::new(admin.channel());
        if admin.call(client.describe_capabilities(DescribeCapabilitiesRequest {})).await?.has_dry_runs {
            return Ok(true);
        }
        let message = "the node does not support --dry-run\nhint: use --admin to connect to another node".to_owned();
        Err(CliError { exit: Exit::Failed, message })
    }
}
