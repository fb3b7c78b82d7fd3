//! Routes admin calls, from the web console and from the lab itself, to a node that can serve them.
//!
//! The gateway has a link to each node that is not killed, paused or cut off. It stays with one node while that node is
//! ready. Closing a link ends its calls at once, because a paused or cut-off node would never end them.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Fuse;
use http::header::{COOKIE, HOST};
use http::{Request, Response, Uri, Version};
use hyper::body::{Body as HttpBody, Frame};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt, service_fn};

use super::processes::unready_reason;
use crate::base::World;
use crate::base::executor::{BoxFuture, Task};
use crate::base::ids::NodeId;
use crate::base::sync::Mutex;

/// The interval between the readiness probes of a linked node.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// A handle to the lab's links. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Gateway(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    links: BTreeMap<NodeId, Link>,
    current: Option<NodeId>,
}

struct Link {
    channel: Channel,
    is_ready: Arc<AtomicBool>,
    /// Never sends. Its receivers notice when the link is dropped.
    open: watch::Sender<()>,
    _prober: Task,
}

impl Gateway {
    fn lock(&self) -> MutexGuard<'_, Links> {
        self.0.lock()
    }

    /// Opens a link to the admin port of a node.
    pub(super) fn open(&self, node: NodeId, admin: &str, world: &World) {
        let network = Arc::clone(&world.network);
        let address = admin.to_owned();
        let connector = service_fn(move |_: Uri| {
            let network = Arc::clone(&network);
            let address = address.clone();
            async move { network.connect(&address).await.map(TokioIo::new) }
        });
        let endpoint =
            Endpoint::from_shared(format!("http://{admin}")).expect("a socket address should be a valid URI");
        let is_ready = Arc::new(AtomicBool::new(false));
        let prober = probe_forever(world.clone(), admin.to_owned(), Arc::clone(&is_ready));
        let link = Link {
            channel: endpoint.connect_with_connector_lazy(connector),
            is_ready,
            open: watch::Sender::new(()),
            _prober: world.executor.spawn("lab.probe", Box::pin(prober)),
        };
        self.lock().links.insert(node, link);
    }

    /// Closes the link to a node and ends its calls.
    pub(super) fn close(&self, node: NodeId) {
        self.lock().links.remove(&node);
    }

    pub(super) fn is_ready(&self, node: NodeId) -> bool {
        self.lock().links.get(&node).is_some_and(|link| link.is_ready.load(Ordering::Relaxed))
    }

    /// Returns a channel to a node, and a future that completes when the link to that node is closed. It prefers a
    /// ready node. Without a quorum none is ready, but the remaining nodes can still report that.
    pub(super) fn route(&self) -> Option<(Channel, BoxFuture<'static, ()>)> {
        let mut guard = self.lock();
        let Links { links, current } = &mut *guard;
        let is_ready = |link: &Link| link.is_ready.load(Ordering::Relaxed);
        let (node, link) = links.iter().min_by_key(|(node, link)| (!is_ready(link), Some(**node) != *current))?;
        *current = Some(*node);
        let mut open = link.open.subscribe();
        Some((link.channel.clone(), Box::pin(async move { while open.changed().await.is_ok() {} })))
    }

    /// Forwards a gRPC request, and streams the response back.
    pub(super) async fn forward(&self, request: Request<Body>) -> Response<Body> {
        let Some((channel, mut closed)) = self.route() else {
            return Status::unavailable("no node of the lab is running").into_http();
        };
        let mut request = request.map(tonic::body::Body::new);
        *request.version_mut() = Version::HTTP_2;
        for header in [HOST, COOKIE] {
            request.headers_mut().remove(header);
        }
        let response = tokio::select! {
            biased;
            () = &mut closed => None,
            response = channel.oneshot(request) => response.ok(),
        };
        match response {
            Some(response) => response.map(|inner| Body::new(ForwardedBody { inner, closed: closed.fuse() })),
            None => node_failed().into_http(),
        }
    }
}

async fn probe_forever(world: World, admin: String, is_ready: Arc<AtomicBool>) {
    loop {
        let reason = unready_reason(&world, &admin).await;
        is_ready.store(reason.is_none(), Ordering::Relaxed);
        sleep(PROBE_INTERVAL).await;
    }
}

fn node_failed() -> Status {
    Status::unavailable("the node that served this call has failed")
}

/// A response body that fails when its link is closed. It cannot send a status instead, because a gRPC-Web client would
/// read trailers in the middle of a message as a part of that message.
struct ForwardedBody {
    inner: tonic::body::Body,
    closed: Fuse<BoxFuture<'static, ()>>,
}

impl HttpBody for ForwardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.closed.poll_unpin(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(node_failed()))),
            Poll::Pending => Pin::new(&mut self.inner).poll_frame(cx),
        }
    }
}
