//! Defines [`RemoteAccess`], through which all parts of a broker use the store.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

use super::bucket::Bucket;
use super::error::RemoteError;
use super::keys::PartitionKey;
use super::list_cache::{ListCache, ListName, LoadResult};
use super::rate_limiter::RateLimiter;
use super::segment_list::SegmentList;
use super::shared_write::SharedWrite;
use super::stats::RemoteStats;
use super::transfers::Transfers;
use crate::base::executor::Executor;
use crate::base::ids::{LogEnd, MetadataIndex, NodeId};
use crate::base::object_store::ObjectStore;
use crate::base::sync::Mutex;
use crate::config::{KeyName, ResolvedConfig, key};
use crate::metadata::Image;
use crate::metadata::remote::{Checksum, RemoteLog, RemoteStore, UploadId};

/// How many segment lists are read at once. A failover makes a broker need those of many partitions.
const MAX_LIST_LOADS: usize = 16;

/// How long a caller waits for a segment list, including the wait for other loads. The load itself continues.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// A broker's access to the store. It has no thread or timer until it is first used.
pub struct RemoteAccess {
    /// Limits the uploads of records.
    pub copy_rate: RateLimiter,
    /// Limits the reads of records.
    pub fetch_rate: RateLimiter,
    url: String,
    store: Arc<dyn ObjectStore>,
    stats: Arc<RemoteStats>,
    read_state: Box<dyn Fn() -> Option<RemoteStore> + Send + Sync>,
    /// `None` only in unit tests.
    images: Option<watch::Receiver<Arc<Image>>>,
    transfers: Transfers,
    lists: Arc<Mutex<ListCache>>,
    list_loads: Arc<Semaphore>,
    clock_write: SharedWrite,
}

impl RemoteAccess {
    /// `images` has the broker's latest metadata, and `settings` are those that it was started with.
    pub fn new(
        executor: Arc<dyn Executor>,
        (url, store): (&str, Arc<dyn ObjectStore>),
        images: watch::Receiver<Arc<Image>>,
        (node, settings): (NodeId, &ResolvedConfig),
    ) -> Self {
        let limiter = |name: KeyName<i64>| {
            let images = images.clone();
            let at_start = settings.number(name).unsigned_abs();
            RateLimiter::new(move || images.borrow().configs().node_value(node, name.name()).unwrap_or(at_start))
        };
        let copy_rate = limiter(key!("remote.log.manager.copy.max.bytes.per.second"));
        let fetch_rate = limiter(key!("remote.log.manager.fetch.max.bytes.per.second"));
        Self {
            copy_rate,
            fetch_rate,
            url: url.to_owned(),
            store,
            stats: Arc::default(),
            images: Some(images.clone()),
            read_state: Box::new(move || images.borrow().remote().store().cloned()),
            transfers: Transfers::new(executor),
            lists: Arc::default(),
            list_loads: Arc::new(Semaphore::new(MAX_LIST_LOADS)),
            clock_write: SharedWrite::default(),
        }
    }

    /// Returns an access to the directory `cluster` of `store`, whose transfers run on the test's runtime.
    #[cfg(test)]
    pub(crate) fn for_tests(store: Arc<dyn ObjectStore>) -> Self {
        let state = RemoteStore::created(NodeId(1), "cluster", 1, MetadataIndex(1));
        Self {
            copy_rate: RateLimiter::new(|| u64::MAX),
            fetch_rate: RateLimiter::new(|| u64::MAX),
            url: "file:///store".to_owned(),
            store,
            stats: Arc::default(),
            read_state: Box::new(move || Some(state.clone())),
            images: None,
            transfers: Transfers::on_test_runtime(),
            lists: Arc::default(),
            list_loads: Arc::new(Semaphore::new(MAX_LIST_LOADS)),
            clock_write: SharedWrite::default(),
        }
    }

    /// Returns the value of `dohle.remote.url`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the whole store, which may hold the directories of several clusters.
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    pub fn stats(&self) -> &Arc<RemoteStats> {
        &self.stats
    }

    /// Returns what this broker's latest metadata records about the cluster's directory.
    pub fn store_state(&self) -> Option<RemoteStore> {
        (self.read_state)()
    }

    /// Returns the cluster's directory. Fails until the metadata names it.
    pub fn bucket(&self) -> Result<Bucket, RemoteError> {
        let Some(state) = self.store_state() else {
            return Err(RemoteError::Unavailable("the cluster has not chosen its directory yet".to_owned()));
        };
        let mut bucket = Bucket::new(Arc::clone(&self.store), &state.directory, Arc::clone(&self.stats));
        bucket.images.clone_from(&self.images);
        Ok(bucket)
    }

    /// Makes later listings show a time of the store from after this call began. `node` must be this broker.
    pub async fn write_clock(&self, node: NodeId) -> Result<(), RemoteError> {
        let bucket = self.bucket()?;
        self.clock_write.run(bucket.write_clock(node)).await
    }

    /// Starts a task on the thread of the transfers. This never waits, and works on any thread.
    ///
    /// Nothing cancels the task, so it must end by itself. All disks share the thread, so it must lock no partition.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.transfers.spawn(Box::pin(future));
    }

    /// Like `spawn`, but returns the task's result, or `None` if the node stops. Dropping the returned future cancels
    /// the task.
    pub fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        future: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let future = Box::pin(future);
        let (mut sender, result) = oneshot::channel();
        self.spawn(async move {
            let value = tokio::select! {
                biased;
                () = sender.closed() => return,
                value = future => value,
            };
            let _ = sender.send(value); // the caller may have been cancelled
        });
        async move { result.await.ok() }
    }

    /// Returns the segment list that `log` names, from the cache or else from the store.
    pub async fn list(&self, key: PartitionKey, log: &RemoteLog) -> Result<Arc<SegmentList>, RemoteError> {
        let Some((version, segments)) = log.version.zip(log.segments) else { return Ok(empty_list(log)) };
        if let Some(list) = self.cached_list(key, log) {
            return Ok(list);
        }

        let mut load = self.join_load((key, version), segments.list)?;
        let loaded = async { load.wait_for(Option::is_some).await.ok().and_then(|result| (*result).clone()) };
        let result = timeout(LIST_TIMEOUT, loaded).await.ok().flatten();
        result.unwrap_or_else(|| Err(RemoteError::Unavailable("a segment list did not arrive in time".to_owned())))
    }

    /// Returns the segment list that `log` names, if that needs no request. It is empty if `log` has no segments.
    pub fn cached_list(&self, key: PartitionKey, log: &RemoteLog) -> Option<Arc<SegmentList>> {
        match log.version.filter(|_| log.segments.is_some()) {
            Some(version) => self.lists.lock().get((key, version)),
            None => Some(empty_list(log)),
        }
    }

    /// Caches a list that this broker has written, so that the next upload need not read it.
    pub fn remember_list(&self, key: PartitionKey, list: Arc<SegmentList>) {
        self.lists.lock().insert(key, list);
    }

    /// Returns the running load of a list, and starts one if there is none. A load has a task of its own, so that a
    /// caller that gives up early still finds the list when it tries again.
    fn join_load(&self, name: ListName, expected: Checksum) -> Result<watch::Receiver<LoadResult>, RemoteError> {
        let bucket = self.bucket()?;
        let (sender, load) = watch::channel(None);
        {
            let mut lists = self.lists.lock();
            if let Some(running) = lists.loads.get(&name) {
                return Ok(running.clone());
            }
            lists.loads.insert(name, load.clone());
        }

        let lists = Arc::clone(&self.lists);
        let list_loads = Arc::clone(&self.list_loads);
        self.spawn(async move {
            let _permit = list_loads.acquire().await;
            let (key, version) = name;
            let result = bucket.read_list(key, version, expected).await.map(Arc::new);

            let mut cache = lists.lock();
            cache.loads.remove(&name);
            if let Ok(list) = &result {
                cache.insert(key, Arc::clone(list));
            }
            sender.send_replace(Some(result));
        });
        Ok(load)
    }
}

fn empty_list(log: &RemoteLog) -> Arc<SegmentList> {
    let version = log.version.unwrap_or(UploadId { index: MetadataIndex(0), nonce: 0 });
    Arc::new(SegmentList::next(None, version, LogEnd::EMPTY.epoch, log.start, None))
}
