//! Has the next coordinator answer what a client still asks of the one before.
//!
//! ```text
//!   client ─► this broker: NOT_COORDINATOR, but a moment ago it was ─► the next coordinator (`forwarded.rs`)
//!      ◄───────────────────────────── its answer ─────────────────────────────┘
//! ```
//!
//! A client that is told of the move loses time until it has found the next coordinator, and some applications hear an
//! error. So a rolling restart would be felt. Here it finds out by a heartbeat, or when the connection ends.
//!
//! Invariants: a request is forwarded once, so two brokers that stop do not send it to and fro; only after this broker
//! has refused it; in the order of its connection.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use tracing::debug;

use super::answers::Answer;
use super::disconnect::DisconnectReason;
use super::request_context::RequestContext;
use crate::base::ids::NodeId;
use crate::broker::{Hosted, Shard};
use crate::wire::{ErrorCode, Frame, Request, Writer};

/// Whether another broker answers a request instead of this one.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Forwarding {
    #[default]
    Never,
    /// Another one does if the coordinator has moved.
    IfMoved,
    /// The coordinator has moved to this one.
    To(NodeId),
}

/// Answers a request to a coordinator, or has the next one do so.
pub fn coordinated<R: Request, F: Future<Output = R::Response> + 'static>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(Rc<RequestContext>, R) -> F,
) -> Result<Answer, DisconnectReason> {
    let request = R::decode(context.version(), body.clone())?;
    if !context.client.is_forwarded() {
        context.forwarding.set(Forwarding::IfMoved);
    }
    let context = Rc::new(context);
    let coming = handle(Rc::clone(&context), request);
    Ok(Answer::Later(Box::pin(async move {
        let response = coming.await;
        match context.forwarded(&body).await {
            Some(answer) => Ok(answer),
            None => context.encode(&response),
        }
    })))
}

impl RequestContext {
    /// Has a coordinator answer, if there is one here: it acts before this returns. If it has moved, notes where to.
    pub fn ask<C, T, F, A>(
        self: &Rc<Self>,
        shard: Result<Arc<Shard<C>>, ErrorCode>,
        ask: F,
    ) -> impl Future<Output = Result<T, ErrorCode>> + use<C, T, F, A>
    where
        C: Hosted,
        F: FnOnce(&Arc<Shard<C>>) -> A,
        A: Future<Output = Result<T, ErrorCode>>,
    {
        let asked = shard.map(|shard| (ask(&shard), shard, Rc::clone(self)));
        async move {
            let (asked, shard, context) = asked?;
            let told = asked.await;
            if matches!(told, Err(ErrorCode::NotCoordinator))
                && context.forwarding.get() == Forwarding::IfMoved
                && let Some(next) = shard.successor().await
            {
                context.forwarding.set(Forwarding::To(next));
            }
            told
        }
    }

    /// The answer of the next coordinator, if there is one and it answers in time.
    async fn forwarded(&self, body: &Bytes) -> Option<Frame> {
        let Forwarding::To(next) = self.forwarding.get() else { return None };
        let frame = Frame::request_with(&mut Writer::new(), &self.header, body).ok()?.body();
        let answer = self.listener_context().unjudged_broker().forward(next, frame, self.client.address).await;
        let (api, is_answered) = (self.header.api, answer.is_some());
        debug!(event = "coordinator.forwarded", %api, to = %next, is_answered, "another broker coordinates now");
        answer.map(Frame::of_body)
    }
}
