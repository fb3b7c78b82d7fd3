//! A [`World`] for unit tests of synchronous code. Its clock stands still, and it has no network and no threads.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::memory_disk::MemoryDisk;
use crate::base::World;
use crate::base::clock::{WallClock, WallMillis};
use crate::base::entropy::Entropy;
use crate::base::executor::{BoxFuture, Executor, FailureSignal, Reactor, Task, Worker};
use crate::base::network::{Connection, Listener, Network};
use crate::base::object_store::tests::MemoryStore;
use crate::base::store::{Store, StoreFactory};

pub(crate) fn inert_world() -> World {
    World {
        network: Arc::new(Inert::default()),
        disk: Arc::new(MemoryDisk::default()),
        stores: Arc::new(Inert::default()),
        object_stores: Arc::new(MemoryStore::default()),
        executor: Arc::new(Inert::default()),
        clock: Arc::new(Inert::default()),
        entropy: Arc::new(Inert::default()),
    }
}

#[derive(Default)]
struct Inert {
    failure: FailureSignal,
}

impl Network for Inert {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        panic!("this test has no network on which to listen at {address}")
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        panic!("this test has no network on which to connect to {address}")
    }
}

impl StoreFactory for Inert {
    fn open(&self, _dir: &Path) -> io::Result<Arc<dyn Store>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Executor for Inert {
    fn spawn(&self, name: &'static str, _future: BoxFuture<'static, ()>) -> Task {
        panic!("this test cannot run the task {name}")
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        panic!("this test cannot run the worker {name}")
    }

    fn cores(&self) -> usize {
        1
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        panic!("this test cannot run the reactor {name}")
    }

    fn failure(&self) -> &FailureSignal {
        &self.failure
    }
}

impl WallClock for Inert {
    fn now(&self) -> WallMillis {
        WallMillis(0)
    }
}

impl Entropy for Inert {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(1);
    }
}
