//! A thread for work that must not delay the other connections of a port.

use std::io;
use std::sync::{Arc, OnceLock};

use tonic::Status;

use crate::base::World;
use crate::base::executor::{Executor, Reactor};
use crate::base::network::Connection;
use crate::grpc::node_unavailable;

/// A reactor that starts with its first task, so that a node has no threads for features that nobody uses.
pub(crate) struct LazyReactor {
    name: &'static str,
    is_background: bool,
    executor: Arc<dyn Executor>,
    reactor: OnceLock<Arc<dyn Reactor>>,
}

impl LazyReactor {
    pub fn new(world: &World, name: &'static str) -> Self {
        Self { name, is_background: false, executor: Arc::clone(&world.executor), reactor: OnceLock::new() }
    }

    /// Like `new`, but the thread has a low priority.
    pub fn background(world: &World, name: &'static str) -> Self {
        Self { is_background: true, ..Self::new(world, name) }
    }

    /// Returns the reactor, which the first call starts.
    fn reactor(&self) -> &Arc<dyn Reactor> {
        self.reactor.get_or_init(|| match self.is_background {
            true => self.executor.background_reactor(self.name),
            false => self.executor.reactor(self.name),
        })
    }

    /// Starts the future that `make` returns as a detached task. The future need not be `Send`.
    pub async fn spawn<F: Future<Output = ()> + 'static>(&self, make: impl FnOnce() -> F + Send + 'static) {
        self.reactor().run(Box::new(|| Box::pin(make()))).await;
    }

    /// Runs the future that `make` returns, and returns its result. Dropping the returned future cancels the task.
    pub async fn call<T: Send + 'static, F: Future<Output = Result<T, Status>> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T, Status> {
        let receiver = self.reactor().start_cancellable(make).await;
        receiver.await.map_err(|_| node_unavailable("this node is stopping"))?
    }

    /// Runs a handshake, and moves the connection that it returns to the calling thread. The handshake returns `None`
    /// if it has closed the connection. Dropping the returned future closes the connection too.
    pub async fn run_handshake<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<Option<(T, Connection)>>> + Send + 'static,
    ) -> io::Result<Option<(T, Connection)>> {
        let detach = async move {
            let Some((outcome, connection)) = handshake.await? else { return Ok(None) };
            io::Result::Ok(Some((outcome, connection.detach()?)))
        };
        let result = self.call(move || async move { Ok(detach.await) }).await;
        let Some((outcome, detached)) = result.map_err(io::Error::other)?? else { return Ok(None) };
        Ok(Some((outcome, detached.attach()?)))
    }
}
