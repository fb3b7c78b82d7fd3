//! Child processes of tests, and functions that wait for a condition.
//!
//! A process is killed when its [`Server`] is dropped. A test fails if one of its nodes crashed, whether or not the
//! test noticed. Every wait has a timeout.

use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{self, ProcessLog};

pub const DOHLE: &str = env!("CARGO_BIN_EXE_dohle");

/// How long a test waits for a single step, such as an election or the next record, before it reports a stall. Use
/// [`wait_for_count`] for work that takes many steps.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// The delay between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Retries `attempt` until it succeeds, for errors that are temporary, such as stale metadata or a leader change.
/// Panics with the last error after [`TIMEOUT`].
#[track_caller]
pub fn eventually<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out waiting until {what}: {error:?}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `poll` until its result satisfies `is_done`, and returns that result.
#[track_caller]
pub fn poll_until<T: Debug>(what: &str, mut poll: impl FnMut() -> T, is_done: impl Fn(&T) -> bool) -> T {
    eventually(what, || {
        let value = poll();
        if is_done(&value) { Ok(value) } else { Err(value) }
    })
}

/// Waits until `count` reaches `target`. Fails only if the count stops rising, so a slow machine does not cause a
/// failure.
#[track_caller]
pub fn wait_for_count(what: &str, target: usize, count: impl FnMut() -> usize) {
    if let Err(reached) = wait_while_rising(target, TIMEOUT, count) {
        panic!("no progress for {TIMEOUT:?} while waiting until {what}: reached {reached} of {target}");
    }
}

/// Waits until `count` reaches `target`. If the count stalls for `stall_timeout`, returns its peak as an error.
fn wait_while_rising(target: usize, stall_timeout: Duration, mut count: impl FnMut() -> usize) -> Result<(), usize> {
    let (mut highest, mut last_progress) = (0, Instant::now());
    loop {
        // The clock is read first, so that a pause of this thread is not mistaken for a stall.
        let is_overdue = last_progress.elapsed() >= stall_timeout;
        match count() {
            current if current >= target => return Ok(()),
            current if current > highest => (highest, last_progress) = (current, Instant::now()),
            _ if is_overdue => return Err(highest),
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[test]
fn a_wait_outlasts_its_timeout_only_while_the_count_reaches_new_highs() {
    let wait = |counts: &[usize]| {
        let mut counts = counts.iter().copied();
        wait_while_rising(4, Duration::ZERO, || counts.next().unwrap())
    };
    assert_eq!(wait(&[1, 2, 3, 4]), Ok(()));
    assert_eq!(wait(&[1, 2, 2, 4]), Err(2));
    assert_eq!(wait(&[1, 3, 2, 4]), Err(3));
}

/// Returns a command that runs `program` with a ten-minute timeout, so that a hang cannot block the test suite.
///
/// Cargo's library path is removed. It would give kcat the librdkafka that is built for these tests, which supports
/// neither TLS nor SCRAM.
pub fn with_timeout(program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--verbose", "--kill-after=5", "600", program]).env_remove("LD_LIBRARY_PATH");
    command
}

/// Sends a signal to a process that the test started.
pub fn send_signal(process_id: u32, signal: Signal) {
    let process = Pid::from_raw(process_id.try_into().unwrap()).unwrap();
    kill_process(process, signal).unwrap();
}

/// Stops a process that the test started, and waits until none of its threads runs.
///
/// Sending SIGSTOP is not enough. One thread receives the signal, and the others run until that thread is scheduled.
pub fn freeze(process_id: u32) {
    send_signal(process_id, Signal::STOP);
    let is_running = |thread: &std::fs::DirEntry| {
        // The state follows the thread's name, which is in parentheses. A thread that has exited has no file.
        let status = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        status.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['T', 't', 'Z', 'X']))
    };
    let threads = || std::fs::read_dir(format!("/proc/{process_id}/task")).into_iter().flatten().flatten();
    poll_until("all threads have stopped", || threads().filter(is_running).count(), |running| *running == 0);
}

/// A server process, which may have exited, and its log.
pub struct Server {
    name: String,
    process: Child,
    log: Arc<Log>,
    /// How many lines of the log the test has already read while waiting for log events.
    lines_read: usize,
    /// Whether the test has checked the exit code. If so, a non-zero exit code is not reported as a crash.
    is_exit_checked: bool,
}

impl Server {
    pub fn start(name: &str, command: &mut Command) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let log = Log::capture(name, command.get_program() == DOHLE, process.stderr.take().unwrap());
        Self { name: name.to_owned(), process, log, lines_read: 0, is_exit_checked: false }
    }

    /// Waits for the next log event called `name`, and returns it.
    pub fn wait_for_event(&mut self, name: &str) -> Value {
        self.events_until(name).pop().expect("the list ends with the event")
    }

    /// Returns the unread log events, up to and including the next one called `name`.
    pub fn events_until(&mut self, name: &str) -> Vec<Value> {
        let deadline = Instant::now() + TIMEOUT;
        let mut events = Vec::<Value>::new();
        while events.last().is_none_or(|event| event["event"] != name) {
            let Some(line) = self.log.line(self.lines_read, deadline) else {
                panic!("{name} was not logged by {}", self.name)
            };
            self.lines_read += 1;
            events.push(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}")));
        }
        events
    }

    /// Returns all lines that the process has logged, including those that the test has read already.
    pub fn log(&self) -> Vec<String> {
        self.log.lines()
    }

    /// Waits until `condition` returns true. Fails if the server exits first.
    pub fn wait_until(&mut self, what: &str, mut condition: impl FnMut() -> bool) {
        eventually(what, || {
            if condition() {
                return Ok(());
            }
            if let Some(status) = self.exit_status() {
                self.collect_log();
                panic!("{} exited with {status} while the test waited until {what}", self.name);
            }
            Err("not yet")
        });
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().unwrap()
    }

    /// Waits for the process to exit by itself, and returns its exit code.
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        self.is_exit_checked = true;
        poll_until("the process exits", || self.exit_status(), Option::is_some)?.code()
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        harness::record_fault();
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Sends `signal` to the process, and waits until it has exited.
    pub fn stop(&mut self, signal: Signal) -> ExitStatus {
        harness::record_fault();
        send_signal(self.id(), signal);
        assert!(self.log.wait_for_end(Instant::now() + TIMEOUT), "{} did not stop in time", self.name);
        self.process.wait().unwrap()
    }

    /// Records the exit status of a process that has ended, and waits for the rest of its log.
    fn collect_log(&mut self) {
        self.log.state.lock().unwrap().status = self.process.wait().ok().filter(|_| !self.is_exit_checked);
        if self.log.is_node {
            self.log.wait_for_end(Instant::now() + TIMEOUT);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        self.collect_log();
        match self.log.crash() {
            Some(evidence) if std::thread::panicking() => eprintln!("{} crashed: {evidence}", self.name),
            Some(evidence) => panic!("{} crashed: {evidence}", self.name),
            None => {}
        }
    }
}

/// The lines that a process has written to standard error.
#[derive(Default)]
pub struct Log {
    is_node: bool,
    state: Mutex<LogState>,
    changed: Condvar,
}

#[derive(Default)]
struct LogState {
    lines: Vec<String>,
    ended: bool,
    status: Option<ExitStatus>,
}

impl ProcessLog for Log {
    fn lines(&self) -> Vec<String> {
        self.state.lock().unwrap().lines.clone()
    }

    fn crash(&self) -> Option<String> {
        let LogState { lines, status, .. } = &*self.state.lock().unwrap();
        let panic = lines.iter().position(|line| line.contains(" panicked at "));
        let panic = panic.map(|at| lines[at..lines.len().min(at + 2)].join(" "));
        let sent_by_tests = [Signal::KILL, Signal::TERM, Signal::INT].map(Signal::as_raw);
        let is_abnormal = |status: &ExitStatus| match status.signal() {
            Some(signal) => !sent_by_tests.contains(&signal),
            // A running node exits with an error when it detects a violated invariant.
            None => !status.success() && lines.iter().any(|line| line.contains(r#""node.started""#)),
        };
        panic.or(status.filter(is_abnormal).map(|status| status.to_string())).filter(|_| self.is_node)
    }
}

impl Log {
    /// Reads a log in the background, and registers it so that it is shown if the test fails.
    pub fn capture(name: &str, is_node: bool, source: impl Read + Send + 'static) -> Arc<Self> {
        let log = Arc::new(Self { is_node, ..Self::default() });
        harness::register_log(name, log.clone());
        let writer = Arc::clone(&log);
        std::thread::spawn(move || writer.read_from(source));
        log
    }

    /// Appends lines from `pipe` until the process closes it by exiting.
    fn read_from(&self, pipe: impl Read) {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            self.state.lock().unwrap().lines.push(line);
            self.changed.notify_all();
        }
        self.state.lock().unwrap().ended = true;
        self.changed.notify_all();
    }

    /// Waits for the line at index `number`. Returns `None` if the log ends or the deadline passes first.
    fn line(&self, number: usize, deadline: Instant) -> Option<String> {
        let state = self.state.lock().unwrap();
        let remaining = deadline.saturating_duration_since(Instant::now());
        let is_pending = |state: &mut LogState| state.lines.len() <= number && !state.ended;
        let (state, _) = self.changed.wait_timeout_while(state, remaining, is_pending).unwrap();
        state.lines.get(number).cloned()
    }

    fn wait_for_end(&self, deadline: Instant) -> bool {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let is_pending = |state: &mut LogState| !state.ended;
        self.changed.wait_timeout_while(self.state.lock().unwrap(), remaining, is_pending).unwrap().0.ended
    }
}

#[test]
fn a_panic_or_an_error_exit_of_a_running_node_is_a_crash() {
    const STARTED: &str = r#"{"event":"node.started"}"#;
    let is_crash = |line: &str, status: ExitStatus| {
        let state = LogState { lines: vec![line.to_owned()], ended: true, status: Some(status) };
        Log { is_node: true, state: Mutex::new(state), changed: Condvar::new() }.crash().is_some()
    };
    let [success, error, killed] = [0, 1 << 8, Signal::KILL.as_raw()].map(ExitStatus::from_raw);
    assert!(is_crash("thread 'reactor' panicked at src/lib.rs:1:1:", killed));
    assert!(is_crash(STARTED, error));
    assert!(!is_crash(STARTED, success) && !is_crash(STARTED, killed));
    assert!(!is_crash("failed to bind the admin port", error));
}

/// Sends a GET request to an admin port, and returns the status code and the JSON body.
pub fn http_get(address: &str, path: &str) -> std::io::Result<(u16, Value)> {
    let (status, body) = http_text(address, path)?;
    Ok((status, serde_json::from_str(&body)?))
}

/// Sends a GET request to an admin port, and returns the status code and the body as text.
pub fn http_text(address: &str, path: &str) -> std::io::Result<(u16, String)> {
    http(address, &format!("GET {path}"), "")
}

/// Sends a PUT request with a JSON body, and returns the status code.
pub fn http_put(address: &str, path: &str, body: &Value) -> std::io::Result<u16> {
    http(address, &format!("PUT {path}"), &body.to_string()).map(|(status, _)| status)
}

/// Sends a request such as `POST /path` with a JSON body, and returns the status code and the body as text.
pub fn http(address: &str, request_line: &str, body: &str) -> std::io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    write!(stream, "{request_line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n\r\n{body}")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok((head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned()))
}
