//! Records the commands that change the data directory of a stopped node.
//!
//! Such a command does not know the node's settings, and so cannot find its audit log. It leaves its event in the data
//! directory, and the node moves the event to the log when it next starts.

use std::io;
use std::path::Path;

use super::files::{AuditFiles, split_lines};
use super::{Actor, AuditEvent, Category, Outcome};
use crate::base::World;
use crate::base::disk::Disk;
use crate::metadata::acls::{CLUSTER_NAME, ResourceType};

const PENDING_FILE: &str = "audit.pending";

/// Runs `change`, and records it with its result. The caller must hold the lock on `data_dir`.
pub(crate) fn record_offline(
    world: &World,
    data_dir: &Path,
    action: &str,
    detail: &str,
    change: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let path = data_dir.join(PENDING_FILE);
    let earlier = world.disk.read(&path)?.unwrap_or_default();
    let resource = super::resource_name(ResourceType::Cluster, CLUSTER_NAME);
    let save = |outcome| {
        let event = Actor::offline_operator().event(Category::Change, action, &resource, outcome, detail);
        let mut lines = earlier.clone();
        AuditEvent { time_ms: world.clock.now().0, ..event }.write_line(&mut lines);
        world.disk.replace_private(&path, &lines)
    };

    // The event is saved first, so that a command which is killed leaves a record too.
    save(Outcome::Unknown)?;
    let result = change();

    // A change that has been made must not be reported as a failure. If this write fails, its result stays unknown.
    drop(save(if result.is_ok() { Outcome::Ok } else { Outcome::Failed }));
    result
}

/// Moves the events that offline commands have left in `data_dir` to the log.
pub(super) fn import(disk: &dyn Disk, data_dir: &Path, files: &mut AuditFiles, now_ms: i64) -> io::Result<()> {
    let path = data_dir.join(PENDING_FILE);
    let Some(contents) = disk.read(&path)? else { return Ok(()) };
    let events: Vec<_> = split_lines(&contents).filter_map(AuditEvent::parse_line).collect();
    files.append_all(&events, now_ms)?;
    disk.remove_file(&path)?;
    disk.sync_dir(data_dir)
}
