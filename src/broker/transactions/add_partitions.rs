//! Handles AddPartitionsToTxn at the transaction coordinator, for both clients and other brokers.

use std::future::Future;
use std::sync::Arc;

use futures_util::future::join_all;

use super::peer_requests::PeerRequest;
use crate::broker::{Broker, Shard};
use crate::coordinator::transaction::{Response, TxnCoordinatorShard, build_result};
use crate::wire::ErrorCode;
use crate::wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTransaction,
};

impl PeerRequest for AddPartitionsToTxnRequest {
    const VERSION: i16 = 5;

    async fn handle(self, version: i16, broker: &Broker) -> AddPartitionsToTxnResponse {
        let results = join_all(self.transactions.into_iter().map(async |request| {
            let added = async {
                let shard = broker.coordinator::<TxnCoordinatorShard>(&request.transactional_id)?;
                shard.add_partitions(version, request.clone()).await
            };
            added.await.unwrap_or_else(|code| build_result(&request, |_, _| code))
        }));
        AddPartitionsToTxnResponse { results_by_transaction: results.await, ..Default::default() }
    }
}

impl Shard<TxnCoordinatorShard> {
    /// Adds partitions to a transaction, or verifies that they are in it. The request runs before this function
    /// returns, unless the shard is loading.
    pub fn add_partitions(
        self: &Arc<Self>,
        version: i16,
        request: AddPartitionsToTxnTransaction,
    ) -> impl Future<Output = Result<AddPartitionsToTxnResult, ErrorCode>> + use<> {
        let response = self.submit_deferred(move |transactions, env, to| {
            transactions.add_partitions(env, version, &request, to);
        });
        async move {
            match response.await? {
                Response::AddPartitions(result) => Ok(result),
                other => unreachable!("unexpected response to AddPartitionsToTxn: {other:?}"),
            }
        }
    }
}
