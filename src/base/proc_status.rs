//! Parses `/proc/PID/status`. The caller reads the file, because a node may reach it only through its `Disk`.

/// Returns the resident memory. The other files in `/proc` count it in pages, whose size differs between ARM kernels.
pub(crate) fn parse_resident_bytes(status: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024)
}
