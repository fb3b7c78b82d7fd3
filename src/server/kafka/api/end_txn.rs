//! EndTxn (26), versions 0-5. Commits or aborts a transaction. The coordinator responds once the outcome is decided,
//! and then writes the markers. v5+ responses include the epoch for the next transaction (KIP-890).
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the coordinator's errors in
//! `coordinator/transaction/end.rs`.

use std::future::Future;
use std::rc::Rc;

use crate::coordinator::transaction::TxnResponse;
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
        let ended = ended.await;
        context.record_txn_response();
        match ended {
            Ok(TxnResponse::EndTxn(response)) => response,
            Ok(other) => unreachable!("unexpected response to EndTxn: {other:?}"),
            Err(error_code) => EndTxnResponse { error_code, ..Default::default() },
        }
    }
}
