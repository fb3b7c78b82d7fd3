//! Reports who uses the coordinators' totals of memory, for `dohle top` and the metrics.

use crate::base::ledger::Usage;
use crate::broker::Broker;

impl Broker {
    /// Lists how much each principal uses of the totals of this broker's active coordinators.
    pub fn coordinator_usage(&self) -> Vec<Usage> {
        self.coordinators().set.groups.shared.totals.usage()
    }
}
