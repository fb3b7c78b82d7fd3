//! The `Events` service, which streams single changes.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::history::queries::HistoryQueries;
use crate::grpc::ResponseStream;
use crate::grpc::admin::events_server::Events;
use crate::grpc::admin::{Event, MetadataLogRequest, WatchRequest};
use crate::grpc::limits::DEFAULT_EVENTS_AGE;
use crate::server::http_auth::Caller;

pub(super) struct EventsService {
    pub node: NodeHandle,
    pub queries: Arc<HistoryQueries>,
}

impl Events for EventsService {
    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<ResponseStream<Event>>, Status> {
        let caller = Caller::of(&request)?;
        let follow = request.get_ref().follow;
        let since_ms = Some(self.node.state()?.world.clock.now().0 - DEFAULT_EVENTS_AGE.as_millis() as i64);
        let request = MetadataLogRequest { since_ms, follow, only_new: follow, expand: true, ..Default::default() };
        let replies = self.queries.list_history(caller, request).await?;
        let events = replies.map_ok(|reply| stream::iter(reply.entry.unwrap_or_default().changes).map(Ok::<_, Status>));
        let mut sequence = 0;
        let number = move |event: Event| {
            sequence += 1;
            Event { sequence, ..event }
        };
        Ok(Response::new(events.try_flatten().map_ok(number).boxed()))
    }
}
