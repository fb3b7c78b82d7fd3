//! The handlers of `Metadata/Log`, `Metadata/Diff` and `Metadata/At`. They run on a thread of their own.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tonic::Status;

use super::listing::Listing;
use super::log::{LogQuery, range};
use super::moves::MoveTracker;
use super::past::image_at;
use super::replay::{History, Reader};
use super::view::View;
use crate::admin::convert;
use crate::admin::handle::NodeHandle;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::grpc::admin::{
    self as proto, MetadataAtRequest, MetadataDiffRequest, MetadataLogReply, MetadataLogRequest, MetadataState,
};
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::topics::Topic;
use crate::server::http_auth::{Caller, Limiter, has_loaded_metadata};
use crate::server::lazy_reactor::LazyReactor;

/// Listings of the history that a node serves concurrently. Each holds an image.
const MAX_EVENT_READERS: usize = 64;

/// Followers on one node that read the history. Each holds an image of its own. Further followers get changes without
/// their origins.
const MAX_HISTORY_FOLLOWERS: usize = 16;

/// The topics or partitions in one message of a past state. Each takes at most a few hundred bytes.
const MAX_STATE_ITEMS: usize = 1_000;

/// How far the time of a past state may be in the future, because the caller's clock may be ahead.
const MAX_FUTURE_QUERY: Duration = Duration::from_secs(5);

type Replies<T> = BoxStream<'static, Result<T, Status>>;

/// Answers queries for the `Metadata` and `Events` services, which share its threads and its limits.
pub(in crate::admin) struct HistoryQueries {
    node: NodeHandle,
    history: History,
    /// The thread that describes metadata changes.
    listing_thread: LazyReactor,
    /// The thread for listings of only new changes. It has a normal priority, so that a failover is visible at once.
    live_thread: LazyReactor,
    listings: Limiter,
    /// The replays of followers. They never end, so they must not count against the limit on queries.
    followers: Limiter,
}

impl HistoryQueries {
    pub fn new(world: &World, node: NodeHandle, history: History) -> Self {
        Self {
            node,
            history,
            listing_thread: LazyReactor::background(world, "admin-events"),
            live_thread: LazyReactor::background(world, "admin-live"),
            listings: Limiter::new("event_readers", MAX_EVENT_READERS),
            followers: Limiter::new("history_followers", MAX_HISTORY_FOLLOWERS),
        }
    }

    /// Lists the history. A follower's first state is taken before this returns, so it misses no later change.
    pub async fn list_history(
        &self,
        caller: Caller,
        request: MetadataLogRequest,
    ) -> Result<Replies<MetadataLogReply>, Status> {
        if request.follow && (request.until_ms.is_some() || request.last_index.is_some()) {
            return Err(Status::invalid_argument("a listing that follows new changes cannot have an end"));
        }
        if request.only_new && !request.follow {
            return Err(Status::invalid_argument("a listing that skips the past must follow new changes"));
        }
        if request.since_ms.zip(request.until_ms).is_some_and(|(since, until)| since > until) {
            let message = "the start is later than the end";
            return Err(Status::invalid_argument(join_hints(message, ["swap --since and --until"])));
        }
        let state = self.node.state()?;
        let base = self.node.image()?;
        if !has_loaded_metadata(&base, state.services.broker.as_ref()) {
            let message = "this node has not loaded the metadata yet";
            return Err(node_unavailable(join_hints(message, ["use another node with --admin"])));
        }
        let view = self.view(caller, request.topic.clone())?;
        let view = View { node: request.node_id, include_routine: request.include_routine, ..view };
        let permit = self.listings.try_acquire(&view.caller.principal)?;
        let history = self.history.clone();
        let followers = self.followers.clone();
        let committed = if request.only_new { None } else { history.commit_index().await };
        let (sender, mut receiver) = mpsc::channel(2);
        let listing = Listing {
            view,
            sender: sender.clone(),
            includes_changes: request.expand,
            merges_expansions: request.merge_isr_expansions,
            pending_expansions: None,
            moves: MoveTracker::default(),
        };
        let clock = Arc::clone(&state.world.clock);
        let position = base.applied();
        let thread = if request.only_new { &self.live_thread } else { &self.listing_thread };
        let task = move || async move {
            let _permit = permit;
            let is_redacted = false;
            let query =
                LogQuery { listing, request, history, followers, committed, clock, base, position, is_redacted };
            let result = tokio::select! {
                biased;
                () = sender.closed() => return,
                result = Box::pin(query.run()) => result,
            };
            if let Err(status) = result {
                drop(sender.send(Err(status)).await); // the caller may have closed the stream
            }
        };
        thread.spawn(task).await;
        Ok(stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
    }

    pub fn diff_history(
        &self,
        caller: Caller,
        request: MetadataDiffRequest,
    ) -> Result<Replies<MetadataLogReply>, Status> {
        let from = self.past_time(request.from_ms)?;
        let to = self.past_time(request.to_ms)?;
        if to.is_some_and(|to| from.is_none_or(|from| from > to)) {
            return Err(Status::invalid_argument(join_hints("the first time is later than the second", ["swap them"])));
        }
        let principal = caller.principal.clone();
        let now = self.node.state()?.world.clock.now();
        let view = self.view(caller, request.topic)?;
        let query = move |reader: Reader, sender| async move {
            reader.wait_for_acls(&view.caller).await?;
            let start = WallMillis(range(&reader).start_ms);
            let from = from.map(|from| from.max(start));
            let old = image_at(&reader, from).await?;
            let new = image_at(&reader, to).await?;
            let mut listing = Listing {
                view,
                sender,
                includes_changes: true,
                merges_expansions: false,
                pending_expansions: None,
                moves: MoveTracker::default(),
            };
            listing.send(MetadataLogReply { range: Some(range(&reader)), ..Default::default() }).await?;
            listing.add_difference(&old, &new, to.unwrap_or(now).0, true).await
        };
        Ok(self.history.stream(&principal, query)?.map(|item| item.and_then(|reply| reply)).boxed())
    }

    pub fn past_state(&self, caller: Caller, request: MetadataAtRequest) -> Result<Replies<MetadataState>, Status> {
        let time = self.past_time(request.timestamp_ms)?;
        let principal = caller.principal.clone();
        let view = self.view(caller, request.topic)?;
        let query = move |reader: Reader, sender: mpsc::Sender<MetadataState>| async move {
            reader.wait_for_acls(&view.caller).await?;
            let image = image_at(&reader, time).await?;
            let first = MetadataState { range: Some(range(&reader)), ..cluster_state(&view, &image) };
            let topic = topic_states(&view, &image).into_iter().flatten();
            let summaries = view.topic.is_none().then(|| summary_states(&view, &image)).into_iter().flatten();
            let has_partitions = request.include_partitions && view.topic.is_none();
            let partitions = has_partitions.then(|| partition_states(&view, &image)).into_iter().flatten();
            for part in std::iter::once(first).chain(topic).chain(summaries).chain(partitions) {
                sender.send(part).await.map_err(|_| Status::cancelled("the caller closed the stream"))?;
            }
            Ok::<(), Status>(())
        };
        self.history.stream(&principal, query)
    }

    fn view(&self, caller: Caller, topic: Option<String>) -> Result<View, Status> {
        if let Some(name) = &topic {
            caller.require(&*self.node.image()?, Operation::Describe, ResourceType::Topic, name)?;
        }
        Ok(View {
            caller,
            images: self.node.state()?.services.images.clone(),
            topic,
            node: None,
            include_routine: false,
        })
    }

    fn past_time(&self, time_ms: Option<i64>) -> Result<Option<WallMillis>, Status> {
        if time_ms > Some(self.node.state()?.world.clock.now().0 + MAX_FUTURE_QUERY.as_millis() as i64) {
            let message = "the time is in the future";
            return Err(Status::invalid_argument(join_hints(message, ["times are in UTC by default"])));
        }
        Ok(time_ms.map(WallMillis))
    }
}

fn cluster_state(view: &View, image: &Image) -> MetadataState {
    let index = image.applied().0;
    let nodes = convert::nodes(image);
    let cluster = image.cluster();
    if !view.caller.may_on_cluster(&view.current(), Operation::Describe) {
        let nodes = nodes.into_iter().filter(|node| node.is_broker && node.state() != proto::NodeState::Fenced);
        return MetadataState { index, nodes: nodes.map(convert::public_node).collect(), ..Default::default() };
    }
    let controller = cluster.controller.map(|it| proto::Controller { node_id: it.node.0, epoch: it.epoch.0 });
    let cluster_id = cluster.id.unwrap_or_default().to_string();
    MetadataState { index, nodes, cluster_id, controller, ..Default::default() }
}

/// Returns the topics that the caller may describe.
fn visible_topics<'a>(view: &'a View, image: &'a Image) -> impl Iterator<Item = &'a Topic> + 'a {
    let current = view.current();
    let topics = image.topics().iter_by_name();
    topics.filter(move |it| view.caller.may(&current, Operation::Describe, ResourceType::Topic, &it.name))
}

/// Splits `items` into the lists of single messages. Each list is built when it is needed, so that a caller who does
/// not read makes the node hold only a few of them.
fn split_into_parts<T>(mut items: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let part: Vec<T> = items.by_ref().take(MAX_STATE_ITEMS).collect();
        (!part.is_empty()).then_some(part)
    })
}

/// Returns the summaries of all visible topics.
fn summary_states<'a>(view: &'a View, image: &'a Image) -> impl Iterator<Item = MetadataState> + 'a {
    let summaries = visible_topics(view, image).map(move |topic| convert::summary(image, topic));
    split_into_parts(summaries).map(|topics| MetadataState { topics, ..Default::default() })
}

/// Returns the partitions of all visible topics.
fn partition_states<'a>(view: &'a View, image: &'a Arc<Image>) -> impl Iterator<Item = MetadataState> + 'a {
    let all = visible_topics(view, image)
        .flat_map(move |topic| convert::iterate_partitions(Arc::clone(image), topic.id, proto::Condition::Any));
    split_into_parts(all).map(|partitions| MetadataState { partitions, ..Default::default() })
}

/// Returns the requested topic, and then its partitions. Returns `None` if there is no such topic for this caller.
fn topic_states(view: &View, image: &Arc<Image>) -> Option<impl Iterator<Item = MetadataState> + use<>> {
    let name = view.topic.as_deref()?;
    let current = view.current();
    let may = |operation| view.caller.may(&current, operation, ResourceType::Topic, name);
    let topic = image.topics().named(name).filter(|_| may(Operation::Describe))?;
    let mut first = convert::topic_without_partitions(image, topic);
    if !may(Operation::DescribeConfigs) {
        first.configs.clear();
    }

    let all = convert::iterate_partitions(Arc::clone(image), topic.id, proto::Condition::Any);
    let rest = split_into_parts(all).map(|partitions| proto::Topic { partitions, ..Default::default() });
    Some(std::iter::once(first).chain(rest).map(|it| MetadataState { topic: Some(it), ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_part_is_built_only_when_it_is_needed() {
        let built = Cell::new(0);
        let mut parts = split_into_parts((0..=2 * MAX_STATE_ITEMS).inspect(|_| built.set(built.get() + 1)));
        assert_eq!(parts.next().map(|part| part.len()), Some(MAX_STATE_ITEMS));
        assert_eq!(built.get(), MAX_STATE_ITEMS);
        let lengths: Vec<usize> = parts.map(|part| part.len()).collect();
        assert_eq!(lengths, [MAX_STATE_ITEMS, 1]);
    }
}
