//! The `--dry-run` flag, which sets `validate_only` in a command's requests.

use clap::Args;

#[derive(Args, Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct DryRun {
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl DryRun {
    pub(super) fn is_set(self) -> bool {
        self.dry_run
    }
}
