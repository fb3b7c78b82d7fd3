//! EndTxn (26), versions 0-5. Commits or aborts a transaction. The coordinator responds once the outcome is decided,
//! and then writes the markers. v5+ responses include the epoch for the next transaction (KIP-890).
//!
//! Before v5, a request does not name its transaction, so a delayed one could end the next. A request is therefore
//! refused if its connection is older than the ongoing transaction and has had no part in it. Any number of delayed
//! requests can follow on that connection, so it is then closed. A client that still waits for the outcome retries on a
//! new connection, which is younger than the transaction, and is refused again only if the coordinator changes.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the coordinator's errors in
//! `coordinator/transaction/end.rs`.

use std::future::Future;
use std::rc::Rc;

use crate::coordinator::transaction::TxnResponse;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use crate::server::kafka::auth::Permission;
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = TXN_WRITE;

pub(crate) fn handle(context: Rc<RequestContext>, request: EndTxnRequest) -> impl Future<Output = EndTxnResponse> {
    let id = request.transactional_id.clone();
    let version = context.version();
    let sent_after = context.client.txn_response_at.get();
    let ended = context.call_txn_coordinator(&id, move |transactions, env, reply_to| {
        transactions.end_txn_unless_late(env, version, &request, sent_after, reply_to);
    });
    async move {
        match ended.await {
            Ok(TxnResponse::EndTxn(response)) => response,
            Ok(TxnResponse::PossiblyLate) => {
                // The response precedes the close, because franz-go does not retry if a connection ends before its
                // first response.
                context.client.has_late_request.set(true);
                EndTxnResponse { error_code: ErrorCode::CoordinatorLoadInProgress, ..Default::default() }
            }
            Ok(other) => unreachable!("unexpected response to EndTxn: {other:?}"),
            Err(error_code) => EndTxnResponse { error_code, ..Default::default() },
        }
    }
}
