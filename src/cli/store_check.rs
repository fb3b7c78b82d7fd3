//! The part of `dohle config check` that tries the object store of `dohle.remote.url`.

use std::io;
use std::slice;

use bytes::Bytes;

use crate::base::World;
use crate::base::error::HintedError;
use crate::base::object_store::ObjectStore;
use crate::config::{NodeConfig, Problem, key};
use crate::host;

const CONTENT: &[u8] = b"`dohle config check` wrote this object. You can delete it.\n";

/// Returns an error or a note about the store, or `None` if the node has no store.
pub(super) fn check_store(config: &NodeConfig, world: &World) -> Option<Problem> {
    let url = config.remote_url()?;
    let origin = config.settings.origin::<String>(key!("dohle.remote.url")).clone();
    Some(match open_and_try(url, world) {
        Ok(()) => Problem::note(origin, format!("a test object was written, read, listed and deleted in {url}")),
        Err(error) => Problem::error(origin, format!("cannot use {url}: {}", error.message)),
    })
}

fn open_and_try(url: &str, world: &World) -> Result<(), HintedError> {
    let store = world.object_stores.open(url).map_err(failed_to("open the store"))?;
    let runtime = host::control_runtime().map_err(failed_to("start the async runtime"))?;
    // The directory is new, so that the check neither lists nor changes what clusters have stored.
    let directory = format!("config-check-{:016x}/", world.entropy.next_u64());
    runtime.block_on(try_store(&*store, &directory))
}

/// Uses each permission that a broker needs, and removes what it wrote.
async fn try_store(store: &dyn ObjectStore, directory: &str) -> Result<(), HintedError> {
    let key = format!("{directory}object");
    store.put(&key, Bytes::from_static(CONTENT)).await.map_err(failed_to("write an object"))?;
    let found = read_and_list(store, directory, &key).await;
    let deleted = store.delete(slice::from_ref(&key)).await.map_err(failed_to(&format!("delete {key}")));
    found.and(deleted)?;

    if !store.list(directory, 1).await.map_err(failed_to("list objects"))?.is_empty() {
        return Err(HintedError::new(format!("{key} is still listed after it was deleted")));
    }
    Ok(())
}

async fn read_and_list(store: &dyn ObjectStore, directory: &str, key: &str) -> Result<(), HintedError> {
    // Brokers read parts of objects, so a store that ignores ranges must not pass.
    let size = CONTENT.len() as u64;
    let part = store.get(key, 1..size).await.map_err(failed_to("read an object"))?;
    if part[..] != CONTENT[1..] {
        return Err(HintedError::new("a read returned other bytes than were written"));
    }

    let listed = store.list(directory, 1).await.map_err(failed_to("list objects"))?;
    if !matches!(listed.as_slice(), [object] if object.key == key && object.size == size) {
        return Err(HintedError::new("a listing lacks an object that was just written"));
    }
    Ok(())
}

fn failed_to(action: &str) -> impl FnOnce(io::Error) -> HintedError {
    move |cause| HintedError::new(format!("failed to {action}: {cause}"))
}
