//! Lists the transactions that hang with an unknown outcome in the partitions that this broker leads.

use super::fair_shares::truncate_fairly;
use crate::base::ledger::Owner;
use crate::broker::Broker;
use crate::grpc::controller::HangingTransaction;

/// The most transactions in a report. One power loss can leave a transaction open in every partition.
const MAX_REPORTED: usize = 500;

/// The transactions, each with the owner of its topic.
pub(crate) struct HangingTransactions(Vec<(Owner, HangingTransaction)>);

impl HangingTransactions {
    pub fn list(&self) -> impl Iterator<Item = &HangingTransaction> {
        self.0.iter().map(|(_, transaction)| transaction)
    }

    /// Visits every replica, so call it on a worker.
    pub(super) fn find(broker: &Broker, previous: Option<&Self>) -> Self {
        let mut found: Vec<(Owner, HangingTransaction)> = Vec::new();
        for replica in broker.partitions() {
            let Some(unknown) = replica.try_list_unknown_outcomes() else {
                // A busy replica keeps its previous transactions, so that their findings do not come and go.
                let earlier = previous.into_iter().flat_map(|previous| &previous.0);
                let own = earlier.filter(|(_, it)| it.partition == replica.index.0 && *it.topic == *replica.name);
                found.extend(own.cloned());
                continue;
            };
            for open in unknown {
                let transaction = HangingTransaction {
                    topic: replica.name.to_string(),
                    partition: replica.index.0,
                    producer_id: open.producer.0,
                    first_offset: open.first_offset.0,
                };
                found.push((replica.owner(), transaction));
            }
        }
        truncate_fairly(&mut found, MAX_REPORTED, |entry| &entry.0);
        Self(found)
    }
}
