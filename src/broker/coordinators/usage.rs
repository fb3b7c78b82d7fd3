//! Reports the use of the coordinators' memory and of each transaction protocol, for `dohle top` and the metrics.

use crate::base::ledger::Usage;
use crate::broker::Broker;
use crate::broker::transactions::VersionCounts;

impl Broker {
    /// Lists how much each principal uses of the totals of this broker's active coordinators.
    pub fn coordinator_usage(&self) -> Vec<Usage> {
        self.coordinators().set.groups.shared.totals.usage()
    }

    /// Counts the transactions of this broker's coordinators by the version of their protocol.
    pub(crate) fn transaction_versions(&self) -> VersionCounts {
        self.coordinators().set.transactions.shared.versions.counts()
    }
}
