//! An object store in memory, the checks that every store must pass, and the tests of store URLs.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;

use super::{InvalidStoreUrl, ObjectInfo, ObjectStore, ObjectStoreFactory, StoreUrl};
use crate::base::clock::WallMillis;
use crate::base::executor::BoxFuture;
use crate::base::sync::Mutex;

/// An object store whose calls complete at once. Clones share their objects, and so does the store for every URL.
#[derive(Clone, Default)]
pub(crate) struct MemoryStore {
    objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
    is_down: Arc<AtomicBool>,
}

impl MemoryStore {
    pub(crate) fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.objects.lock()
    }

    /// Makes every call fail without an effect, or work again.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    fn call<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut BTreeMap<String, Bytes>) -> io::Result<T>,
    ) -> BoxFuture<'static, io::Result<T>> {
        let result = if self.is_down.load(Ordering::Relaxed) {
            Err(io::Error::new(ErrorKind::ConnectionRefused, "the store is down"))
        } else {
            operation(&mut self.objects())
        };
        Box::pin(ready(result))
    }
}

impl ObjectStoreFactory for MemoryStore {
    fn open(&self, _url: &str) -> io::Result<Arc<dyn ObjectStore>> {
        Ok(Arc::new(self.clone()))
    }
}

impl ObjectStore for MemoryStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        self.call(|objects| {
            objects.insert(key.to_owned(), data);
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        self.call(|objects| {
            let data = objects.get(key).ok_or(ErrorKind::NotFound)?;
            let end = range.end.min(data.len() as u64);
            Ok(data.slice(range.start.min(end) as usize..end as usize))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        self.call(|objects| {
            let below = objects.iter().filter(|(key, _)| key.starts_with(prefix));
            let modified = WallMillis(0);
            let listed = below.map(|(key, data)| ObjectInfo { key: key.clone(), size: data.len() as u64, modified });
            limit_listing(listed.collect(), limit)
        })
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.call(|objects| {
            let nested = objects.keys().filter_map(|key| key.strip_prefix(prefix)?.split_once('/'));
            let names: BTreeSet<String> = nested.map(|(name, _)| name.to_owned()).collect();
            limit_listing(names.into_iter().collect(), limit)
        })
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        self.call(|objects| {
            for key in keys {
                objects.remove(key);
            }
            Ok(())
        })
    }
}

fn limit_listing<T>(entries: Vec<T>, limit: usize) -> io::Result<Vec<T>> {
    if entries.len() > limit { Err(ErrorKind::FileTooLarge.into()) } else { Ok(entries) }
}

/// Checks that an empty store behaves as [`ObjectStore`] describes, and leaves it empty.
pub(crate) async fn check_behaviour(store: &dyn ObjectStore) {
    assert_eq!(store.list("", 0).await.unwrap(), []);
    // A dash sorts before a slash, so the order of whole keys differs from that of a walk through the directories.
    let keys = ["a-b/x", "a/b/y", "a/empty", "a/z", "top"].map(str::to_owned);
    for key in keys.iter().rev() {
        let data = if key == "a/empty" { "" } else { "0123456789" };
        store.put(key, Bytes::from(data)).await.unwrap();
    }

    let reads = [(0..10, "0123456789"), (2..5, "234"), (7..u64::MAX, "789"), (10..20, ""), (30..40, ""), (3..3, "")];
    for (range, expected) in reads {
        assert_eq!(store.get("a/z", range.clone()).await.unwrap(), expected, "{range:?}");
    }
    assert_eq!(store.get("a/empty", 0..10).await.unwrap(), "");
    for missing in ["a/missing", "missing/x", "a/b", "top/x"] {
        assert_eq!(store.get(missing, 0..1).await.unwrap_err().kind(), ErrorKind::NotFound, "{missing}");
    }

    let all = store.list("", 5).await.unwrap();
    assert_eq!(all.into_iter().map(|object| object.key).collect::<Vec<_>>(), keys);
    let nested = store.list("a/b/", 1).await.unwrap();
    assert_eq!(nested, [ObjectInfo { key: "a/b/y".to_owned(), size: 10, modified: nested[0].modified }]);
    assert_eq!(store.list("missing/", 0).await.unwrap(), []);
    assert_eq!(store.list("a/", 2).await.unwrap_err().kind(), ErrorKind::FileTooLarge);
    assert_eq!(store.list_directories("", 2).await.unwrap(), ["a", "a-b"]);
    assert_eq!(store.list_directories("a/", 1).await.unwrap(), ["b"]);
    assert!(store.list_directories("missing/", 0).await.unwrap().is_empty());
    assert_eq!(store.list_directories("", 1).await.unwrap_err().kind(), ErrorKind::FileTooLarge);

    store.delete(&keys[..2]).await.unwrap();
    assert_eq!(store.list_directories("", 2).await.unwrap(), ["a"]);
    store.delete(&keys).await.unwrap();
    assert_eq!(store.list("", 0).await.unwrap(), []);
}

#[tokio::test]
async fn the_memory_store_behaves_like_an_object_store() {
    let memory = MemoryStore::default();
    let store = memory.open("s3://bucket").unwrap();
    check_behaviour(&*store).await;

    memory.set_down(true);
    store.put("key", Bytes::new()).await.unwrap_err();
    assert!(memory.objects().is_empty());
}

#[test]
fn store_urls_are_parsed() {
    let s3 = |bucket: &str, prefix: &str| Ok(StoreUrl::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() });
    let cases = [
        ("s3://logs", s3("logs", "")),
        ("s3://logs/", s3("logs", "")),
        ("s3://logs/eu/prod", s3("logs", "eu/prod/")),
        ("s3://logs/eu/prod/", s3("logs", "eu/prod/")),
        ("file:///mnt/a b%20@c", Ok(StoreUrl::Directory("/mnt/a b%20@c".into()))),
        ("s3://key:se/cret@logs/eu", Err(InvalidStoreUrl::Credentials)),
        ("s3://minio:9000/logs", Err(InvalidStoreUrl::Options)),
        ("s3://logs?secret=x", Err(InvalidStoreUrl::Options)),
        ("s3://", Err(InvalidStoreUrl::Name)),
        ("s3://logs//eu", Err(InvalidStoreUrl::Name)),
        ("s3://logs/../other", Err(InvalidStoreUrl::Name)),
        ("s3://logs/a b", Err(InvalidStoreUrl::Name)),
        ("file://mnt/dohle", Err(InvalidStoreUrl::RelativePath)),
        ("file://user:secret@host/dohle", Err(InvalidStoreUrl::RelativePath)),
        ("gs://logs", Err(InvalidStoreUrl::Scheme)),
        ("/mnt/dohle", Err(InvalidStoreUrl::Scheme)),
    ];
    for (url, expected) in cases {
        assert_eq!(StoreUrl::parse(url), expected, "{url}");
    }
}
