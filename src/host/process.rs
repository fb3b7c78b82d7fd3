//! Process utilities: arguments, environment, signals, terminal input, resource usage and systemd's `sd_notify`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit, test_kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::base::proc_status::parse_resident_bytes;

/// Returns the command-line arguments, starting with the program name.
pub(crate) fn arguments() -> impl Iterator<Item = String> {
    std::env::args_os().map(|argument| argument.to_string_lossy().into_owned())
}

/// Returns the environment variables. Invalid UTF-8 is replaced with U+FFFD, which no valid setting contains.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    let text = |part: std::ffi::OsString| part.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// Resolves `path` against the working directory. Returns it unchanged if that directory is unknown.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns whether both standard input and standard output are terminals.
pub(crate) fn is_interactive() -> bool {
    io::stdout().is_terminal() && io::stdin().is_terminal()
}

/// Returns the number of available CPUs.
pub(crate) fn cpu_count() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the host name, if one is set.
pub(crate) fn hostname() -> Option<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    Some(name).filter(|name| !name.is_empty() && name != "(none)")
}

/// Returns the id of this process.
pub fn id() -> u32 {
    std::process::id()
}

/// Ends the process without running the exit handlers of the C library.
///
/// Those handlers destroy RocksDB's global objects. A worker may still be using or closing the metadata store, and
/// would then abort the process. The process cannot wait for its workers, because a disk may hang.
pub(crate) fn exit(code: u8) -> ! {
    // The command has already decided its exit code, and a closed pipe does not change it.
    let _ = io::stdout().flush();
    signal_hook::low_level::exit(code.into())
}

/// Raises the soft limit on open files to the hard limit. The default soft limit is often low only for the sake of
/// programs that cannot handle large file descriptor numbers.
pub(crate) fn raise_open_files_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?)
}

/// Returns whether a local process with this id exists.
pub(crate) fn is_running(pid: u32) -> bool {
    Pid::from_raw(pid.cast_signed()).is_some_and(|id| test_kill_process(id).is_ok())
}

/// Returns whether `path` belongs to the user who runs this process. It does not follow a symbolic link.
pub(crate) fn is_owned_by_user(path: &Path) -> bool {
    rustix::fs::lstat(path).is_ok_and(|status| status.st_uid == rustix::process::geteuid().as_raw())
}

/// Sends SIGTERM to a local process.
pub(crate) fn terminate(pid: u32) -> io::Result<()> {
    let id = Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::NotFound)?;
    Ok(kill_process(id, Signal::TERM)?)
}

/// Returns the CPU time that a local process has used in user and kernel mode.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let stat = ProcStat::parse(&stat)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "failed to parse process stats"))?;
    Ok(stat.cpu_time)
}

/// Returns the CPU time of each kernel thread that does writeback or memory reclaim. This time is not counted in any
/// process's CPU time. It is system-wide, so it includes work done for other programs.
pub(crate) fn write_back_times() -> io::Result<BTreeMap<u32, Duration>> {
    const PARENT_OF_KERNEL_THREADS: u32 = 2;
    const NAMES: [&str; 3] = ["kworker", "jbd2", "kswapd"];
    let mut times = BTreeMap::new();
    for entry in std::fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        // The process may have exited since the directory was listed.
        let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        let Some(stat) = ProcStat::parse(&stat).filter(|stat| stat.parent == PARENT_OF_KERNEL_THREADS) else {
            continue;
        };
        if NAMES.iter().any(|name| stat.name.starts_with(name)) {
            times.insert(pid, stat.cpu_time);
        }
    }
    Ok(times)
}

/// The fields of `/proc/<pid>/stat` that this module uses.
struct ProcStat<'a> {
    name: &'a str,
    parent: u32,
    cpu_time: Duration,
}

impl<'a> ProcStat<'a> {
    /// Parses `<pid> (<name>) <state> <parent> …`.
    fn parse(text: &'a str) -> Option<Self> {
        /// Linux's `USER_HZ`, which is independent of the kernel's internal tick rate.
        const TICKS_PER_SECOND: u64 = 100;
        // The name is in parentheses and may contain any character.
        let (front, fields) = text.rsplit_once(')')?;
        let (_, name) = front.split_once('(')?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        let cpu_time = Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND);
        Some(Self { name, parent: fields.get(1)?.parse().ok()?, cpu_time })
    }
}

/// Returns the resident memory of a local process, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    parse_resident_bytes(&status).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "VmRSS is missing"))
}

/// Returns the system's directory for temporary files.
pub(crate) fn temp_dir() -> PathBuf {
    std::env::temp_dir()
}

/// Waits for SIGTERM or SIGINT, and returns the name of the signal.
pub(crate) async fn wait_for_stop_signal() -> io::Result<&'static str> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok("SIGTERM"),
        _ = interrupt.recv() => Ok("SIGINT"),
    }
}

/// Waits for SIGHUP, and returns the name of the signal.
pub(crate) async fn wait_for_sighup() -> io::Result<&'static str> {
    signal(SignalKind::hangup())?.recv().await;
    Ok("SIGHUP")
}

/// Calls `on_signal` on each SIGHUP instead of exiting. Returns only if the signal handler cannot be installed.
pub(crate) async fn handle_sighup(on_signal: impl Fn()) -> io::Error {
    let mut hangup = match signal(SignalKind::hangup()) {
        Ok(hangup) => hangup,
        Err(error) => return error,
    };
    while hangup.recv().await.is_some() {
        on_signal();
    }
    std::future::pending().await
}

/// Sends a state such as `READY=1` to the service manager, if `NOTIFY_SOCKET` is set.
pub(crate) fn notify_supervisor(state: &str) -> io::Result<()> {
    match std::env::var_os("NOTIFY_SOCKET") {
        Some(socket) => send_notification(&socket, state),
        None => Ok(()),
    }
}

/// Sends `state` to a Unix socket. A name that starts with `@` is in the abstract namespace.
fn send_notification(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_limit_is_raised_to_hard_limit() {
        let limit = getrlimit(Resource::Nofile);
        let lower = limit.maximum.map(|max| max - 1);
        setrlimit(Resource::Nofile, Rlimit { current: lower, ..limit }).unwrap();
        raise_open_files_limit().unwrap();
        assert_eq!(getrlimit(Resource::Nofile).current, limit.maximum);
    }

    #[test]
    fn parses_stat_with_parentheses_in_name() {
        let text = "17 (a) b (c) S 2 0 0 0 -1 69238880 0 0 0 0 150 25 0 0 20 0 1 0 30 0 0";
        let stat = ProcStat::parse(text).unwrap();
        assert_eq!((stat.name, stat.parent, stat.cpu_time), ("a) b (c", 2, Duration::from_millis(1750)));
        assert!(ProcStat::parse("17 (a) S 2").is_none());
    }

    #[test]
    fn a_state_is_sent_to_a_file_or_to_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("dohle-test-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name).unwrap();
        let sockets = [
            (path.as_os_str().to_owned(), UnixDatagram::bind(&path).unwrap()),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&abstract_address).unwrap()),
        ];
        for (socket, receiver) in sockets {
            send_notification(&socket, "READY=1").unwrap();
            let mut buffer = [0; 64];
            let length = receiver.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
        assert!(send_notification(dir.path().join("nobody").as_os_str(), "READY=1").is_err());
    }
}
