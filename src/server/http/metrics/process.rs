//! Process metrics, named as in the official Prometheus client libraries.

use std::path::Path;

use crate::base::disk::{Disk, OpenMode};
use crate::telemetry::Exposition;

const PAGE_BYTES: u64 = 4096;
/// The rate of the kernel clock ticks in which `/proc` reports CPU time.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the process metrics. Omits any that cannot be read, for example on a system without `/proc`.
pub fn write(disk: &dyn Disk, out: &mut Exposition) {
    let mut version = out.gauge("dohle_build_info", "The Dohle version, as a label.");
    version.sample(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
    if let Ok(descriptors) = disk.list(Path::new("/proc/self/fd")) {
        out.gauge("process_open_fds", "Open file descriptors.").value(descriptors.len());
    }
    if let Some(pages) = read_numbers(disk, "/proc/self/statm").and_then(|pages| pages.get(1).copied()) {
        out.gauge("process_resident_memory_bytes", "Resident memory in bytes.").value(pages * PAGE_BYTES);
    }
    // Fields 14 and 15 of `/proc/self/stat` are the user and system CPU time. Only numbers after the name are indexed.
    if let Some([user, system]) = read_numbers(disk, "/proc/self/stat").as_ref().and_then(|all| all.get(10..12)) {
        let seconds = (user + system) as f64 / TICKS_PER_SECOND;
        out.counter("process_cpu_seconds_total", "User and system CPU time in seconds.").value(seconds);
    }
}

/// Parses the numbers in a short `/proc` file. Reads into a fixed buffer, because such files report no length.
fn read_numbers(disk: &dyn Disk, path: &str) -> Option<Vec<u64>> {
    let mut text = [0; 1024];
    let read = disk.open(Path::new(path), OpenMode::Read).ok()?.read_at(&mut text, 0).ok()?;
    let text = std::str::from_utf8(&text[..read]).ok()?;
    let after_name = text.rsplit(')').next()?;
    Some(after_name.split_whitespace().filter_map(|word| word.parse::<i64>().ok()).map(|it| it as u64).collect())
}
