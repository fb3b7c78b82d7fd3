//! State kept for each test: the logs of its child processes, its permits for running in parallel with other tests, and
//! whether it has killed or stopped a process.
//!
//! The test framework runs each test on a thread of its own, so this state is thread-local and is released when the
//! test ends. `tests/runner.sh` parses the log lines and the setup marker that this module prints.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Condvar, LazyLock, Mutex, Once};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of log lines that are printed for each process when a test fails.
const LOG_TAIL_LINES: usize = 60;

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// Limits how many multi-process tests run at the same time. There are two permits for each core, because these
/// tests spend much of their time waiting for timers and syncs.
static PROCESS_TESTS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2 * *CORES));

/// Limits how many JVM tests run at the same time. A starting JVM keeps a core busy.
static JVM_TESTS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*CORES));

/// Limits how many labs run at the same time. A lab's nodes and clients keep two cores busy, so several labs would make
/// the commands of other tests time out.
static LAB_TESTS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(CORES.div_ceil(2)));

thread_local! {
    static TEST: RefCell<TestState> = RefCell::default();
}

#[derive(Default)]
struct TestState {
    /// The logs of the test's processes, by process name. A restarted process has one log per start.
    logs: BTreeMap<String, Vec<Arc<dyn ProcessLog>>>,
    process_permit: Option<Permit>,
    /// The permit for a JVM or a lab.
    heavy_permit: Option<Permit>,
    /// Whether the test has killed or stopped a process. The runner reruns a test that fails while starting a node or
    /// client (see [`setup`]), but only if this is false.
    has_injected_fault: bool,
}

/// The log of a process that a test started.
pub trait ProcessLog {
    fn lines(&self) -> Vec<String>;

    /// Describes the crash if the process is a Dohle node that panicked, exited with an error after it had started, or
    /// died from a signal that no test sends.
    fn crash(&self) -> Option<String>;
}

/// Registers a log, whose last lines are printed if the test fails.
pub fn register_log(name: &str, log: Arc<dyn ProcessLog>) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        // Every test that opens connections has started a process first.
        raise_open_files_limit();
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            previous(info);
            print_logs();
        }));
        log::set_logger(&LibrdkafkaLogger).expect("another logger is already installed");
        log::set_max_level(log::LevelFilter::Warn);
    });
    TEST.with_borrow_mut(|test| test.logs.entry(name.to_owned()).or_default().push(log));
}

fn print_logs() {
    let logs = TEST.try_with(|test| test.borrow().logs.clone()).unwrap_or_default();
    for (name, logs) in logs {
        let mut lines: Vec<_> = logs.iter().flat_map(|log| log.lines()).collect();
        lines.dedup();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].iter().for_each(|line| print_log_line(&name, line));
    }
}

/// Adds a log line to the output of the test, which is shown only if the test fails.
pub fn print_log_line(name: &str, line: &str) {
    eprintln!("log of {name} | {line}");
}

/// Captures the warnings of the librdkafka clients that run inside the test process.
struct LibrdkafkaLogger;

impl log::Log for LibrdkafkaLogger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        print_log_line("librdkafka", &record.args().to_string());
    }

    fn flush(&self) {}
}

/// Runs a setup step, which either installs a client or starts a node, a client or Kafka for the first time.
///
/// If the step fails, the test is marked so that the runner repeats it once. The test is not marked if a node crashed,
/// or if the test has already injected a fault. The step must not contain checks of data or responses.
pub fn setup<T>(what: &str, step: impl FnOnce() -> T) -> T {
    panic::catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|payload| {
        let has_crashed = |test: &TestState| test.logs.values().flatten().any(|log| log.crash().is_some());
        if !TEST.with_borrow(|test| test.has_injected_fault || has_crashed(test)) {
            eprintln!("setup failed: {what}");
        }
        panic::resume_unwind(payload)
    })
}

/// Records that the test has killed or stopped a process.
pub fn record_fault() {
    TEST.with_borrow_mut(|test| test.has_injected_fault = true);
}

/// Waits for one of the permits that limit how many multi-process tests run at once. The test keeps the permit until it
/// ends.
pub fn acquire_process_permit() {
    TEST.with_borrow_mut(|test| {
        test.process_permit.get_or_insert_with(|| PROCESS_TESTS.acquire());
    });
}

/// All tests share this process's limit, which is 1,024 for most users. Several tests open hundreds of connections.
fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

/// Waits for a permit to run a JVM and for a permit to run several processes.
pub fn acquire_jvm_permit() {
    acquire_heavy_permit(&JVM_TESTS);
}

/// Waits for a permit to run a lab and for a permit to run several processes.
pub fn acquire_lab_permit() {
    acquire_heavy_permit(&LAB_TESTS);
}

fn acquire_heavy_permit(semaphore: &'static Semaphore) {
    TEST.with_borrow_mut(|test| {
        if test.heavy_permit.is_none() {
            // This permit is always acquired first. Otherwise two tests could wait for each other.
            test.process_permit = None;
            test.heavy_permit = Some(semaphore.acquire());
        }
    });
    acquire_process_permit();
}

struct Semaphore {
    available: Mutex<usize>,
    released: Condvar,
}

struct Permit(&'static Semaphore);

impl Semaphore {
    fn new(permits: usize) -> Self {
        Self { available: Mutex::new(permits), released: Condvar::new() }
    }

    fn acquire(&'static self) -> Permit {
        *self.released.wait_while(self.available.lock().unwrap(), |available| *available == 0).unwrap() -= 1;
        Permit(self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *self.0.available.lock().unwrap() += 1;
        self.0.released.notify_one();
    }
}
