//! A store in a temporary directory, whose files a test can inspect, damage or take away.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use super::SETTINGS;
use crate::cluster::Cluster;
use crate::process::poll_until;

/// The number of the keeper's rounds after which it has deleted an unused object, and leaders an uploaded segment.
const SETTLING_ROUNDS: u64 = 5;

/// A test must create its store before its cluster, so that the nodes are killed before the directory is removed.
pub(super) struct Store(TempDir);

impl Store {
    pub fn new() -> Self {
        let store = Self(TempDir::new().unwrap());
        fs::create_dir(store.root()).unwrap();
        store
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("store")
    }

    pub fn url(&self) -> String {
        format!("file://{}", self.root().display())
    }

    pub fn url_setting(&self) -> String {
        format!("dohle.remote.url={}", self.url())
    }

    /// Starts a single node that uses this store.
    pub fn start_node(&self, settings: &[&str]) -> Cluster {
        let url = self.url_setting();
        Cluster::start(1, &[&SETTINGS[..], &[url.as_str()], settings].concat())
    }

    /// Makes every request fail, as it does when the store's file system is not mounted.
    pub fn take_away(&self) {
        fs::rename(self.root(), self.0.path().join("away")).unwrap();
    }

    pub fn bring_back(&self) {
        fs::rename(self.0.path().join("away"), self.root()).unwrap();
    }

    /// Returns the paths of all objects in order. The objects of one partition are thus ordered by their age.
    pub fn list(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        collect_files(&self.root(), &mut paths);
        paths.sort();
        paths
    }

    /// Returns the objects whose names end with this extension, such as `log` for those with records.
    pub fn list_with(&self, extension: &str) -> Vec<PathBuf> {
        let mut paths = self.list();
        paths.retain(|path| path.extension().is_some_and(|found| found == extension));
        paths
    }

    /// Returns the contents of all objects. No running cluster may use the store.
    pub fn read_all(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        self.list().into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    /// Waits until the store has exactly the objects of a single partition with `count` small segments. The keeper has
    /// then deleted the older segment lists, and whatever a failed upload has left.
    #[track_caller]
    pub fn wait_for_segments(&self, count: usize) {
        let count_objects = || ["log", "summary", "snapshot", "list"].map(|extension| self.list_with(extension).len());
        let expected = [count, count, count, count.min(1)];
        poll_until(&format!("the store has {count} segments"), count_objects, |counts| *counts == expected);
    }

    /// Gives a cluster the time to do what a test forbids. That time is counted in the claims of its keeper.
    #[track_caller]
    pub fn wait_until_settled(&self) {
        let first = poll_until("the store has a claim", || self.find_newest_claim(), Option::is_some).unwrap();
        let is_settled = |claim: &Option<u64>| *claim >= Some(first + SETTLING_ROUNDS);
        poll_until("the keeper has made further claims", || self.find_newest_claim(), is_settled);
    }

    /// Makes it seem that `time` has passed since the claims were written. No cluster may be writing to the store.
    pub fn age_claims(&self, time: Duration) {
        for path in self.list().iter().filter(|path| file_name(path).starts_with("claim-")) {
            let file = fs::File::open(path).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - time).unwrap();
        }
    }

    fn find_newest_claim(&self) -> Option<u64> {
        let paths = self.list();
        paths.iter().filter_map(|path| file_name(path).strip_prefix("claim-")?.split('-').next()?.parse().ok()).max()
    }
}

pub(super) fn file_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Adds the files below `directory`. A directory disappears with its last object, so a failure to read one is no error.
fn collect_files(directory: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect_files(&entry.path(), paths);
        } else {
            paths.push(entry.path());
        }
    }
}
