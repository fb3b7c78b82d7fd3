//! A property test of what one request may cost a locked node, whatever its strings and lists contain.
//!
//! The requests are derived from the node's own tables of Kafka APIs, admin RPCs and registry routes, so a new one is
//! covered without a change here. Each is sent by a tenant, by a user without ACLs and, if the tenant is denied, by an
//! administrator. Every request must stay within bounds that are linear in its size. Afterwards the node must restart
//! from a snapshot.
//!
//! By default, most lists are short, and a string only grows beyond Kafka's limit while the node accepts it. With
//! `DOHLE_FUZZ_SECONDS`, both grow to the limits of the ports until the time is up. `DOHLE_SEED` then selects the first
//! operation.

mod encoding;
mod filler;
mod grpc;
mod kafka;
mod node;
mod registry;
mod values;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dohle::base::rng::Rng;

use super::raft::{main_thread_ticks, process_ticks};
use crate::process::TIMEOUT;
use filler::{Elements, Fill, Filler, Padding, Selection, Slot};
use node::{LockedNode, User};

/// Kafka's limit on the length of a string.
const MAX_STRING_BYTES: usize = 32_767;

/// The lengths to which a string grows. They are at or just below the limits on a topic's name, a Kafka string, a
/// relayed admin request and any admin request.
const LENGTHS: [usize; 4] = [249, MAX_STRING_BYTES, 250_000, 4_000_000];

/// The numbers of elements to which a list grows. The last is just below the limit of the Kafka port.
const COUNTS: [usize; 4] = [200, 4_000, 60_000, 240_000];

/// How often a long string is stored again. Ten of the longest ones exceed a message between nodes.
const REPEATS: usize = 10;

const MAX_ERROR_BYTES: usize = 8 * 1024;
const MIB: usize = 1024 * 1024;
const TICK_MS: usize = 10;

/// One Kafka API in one version, one admin RPC, or one registry route with one type of schema.
trait Operation {
    /// Returns the name, which all versions share.
    fn name(&self) -> &str;

    /// Builds a request, and takes every string and the length of every list from `filler`.
    fn encode(&self, filler: &mut Filler<'_>) -> Request;

    fn send(&self, node: &mut LockedNode, user: User, request: &Request) -> Reply;
}

struct Request {
    /// The path and the query of an HTTP request.
    target: String,
    body: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Accepted,
    Denied,
    Rejected,
    /// The node closed the connection without a response.
    Closed,
}

struct Reply {
    outcome: Outcome,
    longest_error_bytes: usize,
}

impl Reply {
    const CLOSED: Self = Self { outcome: Outcome::Closed, longest_error_bytes: 0 };
}

/// Sends requests to one node, and collects the bounds that they exceed.
struct Sweep {
    node: LockedNode,
    /// The end of a run at the full limits, or `None` in the default run.
    deadline: Option<Instant>,
    /// The number of requests so far, which makes new names unique.
    serial: usize,
    /// The operations and fields that were filled already. An older version only adds the fields that newer ones lack.
    covered: BTreeSet<(String, String)>,
    /// The operations of which the node accepted at least one request.
    accepted: BTreeSet<String>,
    /// The CPU time of Raft's thread and of the whole process during the requests that failed.
    failed_raft_ticks: u64,
    failed_process_ticks: u64,
    violations: Vec<String>,
}

impl Sweep {
    fn is_full(&self) -> bool {
        self.deadline.is_some()
    }

    fn is_out_of_time(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() > deadline)
    }

    fn cover(&mut self, operation: &dyn Operation) {
        let name = operation.name();
        let all_slots = Filler::survey(name, &self.node.fixture, |filler| drop(operation.encode(filler)));
        let is_first_version = self.covered.insert((name.to_owned(), String::new()));
        let is_new = |slot: &Slot| self.covered.insert((name.to_owned(), slot.path().to_owned()));
        let slots: Vec<Slot> = all_slots.into_iter().filter(is_new).collect();
        if slots.is_empty() && !is_first_version {
            return;
        }

        self.node.prepare(name);
        let outcome = self.measure(operation, User::Tenant, &Fill::default());
        if outcome == Outcome::Closed {
            self.violations.push(format!("{name} is not covered, because the node cannot read its smallest request"));
        }
        if encoding::find_format(name).is_some() && outcome != Outcome::Accepted && !self.is_out_of_time() {
            self.violations.push(format!("{name} is not covered, because the node did not encode its smallest record"));
        }
        self.measure(operation, User::Outsider, &Fill::default());

        // An administrator only sends requests that have something to fill, or that only read. The others include those
        // that remove the node, which would end the test.
        let administrator = (outcome == Outcome::Denied).then_some(User::Administrator);
        if administrator.is_some() && (name.ends_with("/List") || name.ends_with("/Status")) {
            self.measure(operation, User::Administrator, &Fill::default());
        }
        for user in [User::Outsider, User::Tenant].into_iter().chain(administrator) {
            for slot in &slots {
                match slot {
                    Slot::Text { path, limit } => self.fill_text(operation, user, path, *limit),
                    Slot::List { path } => self.fill_list(operation, user, path),
                }
            }
            if !slots.is_empty() {
                self.fill_together(operation, user, &slots);
            }
        }
    }

    fn fill_text(&mut self, operation: &dyn Operation, user: User, path: &str, limit: usize) {
        let paddings: &[Padding] = match user {
            User::Outsider => &[Padding::Control],
            _ if values::is_setting_value(path) => &[Padding::Control, Padding::Spaces, Padding::Items],
            _ => &[Padding::Control, Padding::Letters],
        };
        for &padding in paddings {
            // Only letters make a valid name, for which the shortest length is the limit.
            let first = usize::from(padding != Padding::Letters);
            let mut lengths: Vec<usize> = LENGTHS[first..].iter().map(|length| limit.min(*length)).collect();
            lengths.dedup();
            let mut longest_accepted = None;
            for length in lengths {
                let fill = Fill { texts: Selection::One(path), length, padding, ..Fill::default() };
                if self.measure(operation, user, &fill) == Outcome::Accepted {
                    longest_accepted = Some(fill);
                } else if !self.is_full() {
                    break;
                }
            }
            if let Some(fill) = longest_accepted
                && self.node.has_metadata_changed()
            {
                self.accumulate(operation, user, &fill);
            }
        }
    }

    /// Repeats a request that changed the metadata, because a value that is harmless once may add up.
    fn accumulate(&mut self, operation: &dyn Operation, user: User, fill: &Fill<'_>) {
        for _ in 1..REPEATS {
            self.measure(operation, user, fill);
            if !self.node.has_metadata_changed() {
                break;
            }
        }
        let stored = self.node.longest_setting_bytes();
        if stored > MAX_STRING_BYTES {
            self.violations.push(format!("{} stored a setting of {stored} bytes with {fill:?}", operation.name()));
        }
    }

    fn fill_list(&mut self, operation: &dyn Operation, user: User, path: &str) {
        let counts = if self.is_full() { &COUNTS[..] } else { &COUNTS[..1] };
        for &count in counts {
            for elements in [Elements::Empty, Elements::Repeated, Elements::Distinct] {
                let fill = Fill { lists: Selection::One(path), count, elements, ..Fill::default() };
                self.measure(operation, user, &fill);
            }
        }

        // In a short list, even kilobytes for each element vanish in the constant part of the bound. The default run
        // therefore adds one longer list, whose elements are distinct because handlers drop repeated ones. To save
        // time, this is only an outermost list, and it comes from the user whose requests change nothing.
        if !self.is_full() && user == User::Outsider && !path.contains("[]") {
            let lists = Selection::One(path);
            let fill = Fill { lists, count: COUNTS[1], elements: Elements::Distinct, ..Fill::default() };
            self.measure(operation, user, &fill);
        }
    }

    /// Fills all fields at once. At the full limits, it also fills each pair of a string and a list, because a handler
    /// may copy a name once for each element.
    fn fill_together(&mut self, operation: &dyn Operation, user: User, slots: &[Slot]) {
        let is_full = self.is_full();
        let mut send = |texts, length, lists, count| {
            self.measure(operation, user, &Fill { texts, length, lists, count, ..Fill::default() });
        };
        send(Selection::All, MAX_STRING_BYTES, Selection::All, 2);
        send(Selection::All, LENGTHS[0], Selection::All, 5);
        if !is_full {
            return;
        }
        send(Selection::All, LENGTHS[0], Selection::All, 60);
        let (texts, lists): (Vec<_>, Vec<_>) = slots.iter().partition(|slot| matches!(slot, Slot::Text { .. }));
        for text in texts {
            for list in &lists {
                send(Selection::One(text.path()), MAX_STRING_BYTES, Selection::One(list.path()), COUNTS[0]);
                send(Selection::One(text.path()), LENGTHS[0], Selection::One(list.path()), COUNTS[2]);
            }
        }
    }

    /// Sends one request, and checks what it cost.
    fn measure(&mut self, operation: &dyn Operation, user: User, fill: &Fill<'_>) -> Outcome {
        if self.is_out_of_time() {
            return Outcome::Rejected;
        }
        let name = operation.name();
        self.serial += 1;
        let mut filler = Filler::new(name, &self.node.fixture, *fill, self.serial);
        let request = operation.encode(&mut filler);
        let elements = filler.element_count();
        let bytes = request.target.len() + request.body.len();

        let pid = self.node.pid();
        let memory_before = self.node.reset_peak_memory();
        let raft_before = main_thread_ticks(pid);
        let process_before = process_ticks(pid);
        let started_at = Instant::now();
        let reply = operation.send(&mut self.node, user, &request);
        let outcome = reply.outcome;
        let case = format!("{name} as {user:?} was {outcome:?}, with {bytes} bytes and {fill:?}");
        assert!(self.node.is_running(), "the node crashed: {case}");
        assert!(outcome != Outcome::Closed || started_at.elapsed() < TIMEOUT, "there was no response: {case}");
        let raft_ticks = main_thread_ticks(pid) - raft_before;
        let all_ticks = process_ticks(pid) - process_before;
        let memory = self.node.peak_memory().saturating_sub(memory_before);

        // An element that is denied gets only an error, and not a description.
        let element_bytes = if user == User::Outsider { 2048 } else { 4096 };

        // CPU time does not depend on the machine's load, apart from the timers that run while a request waits. The
        // bound for Raft's thread is a third of the election timeout, whatever the request's size.
        let timers_ms = started_at.elapsed().as_millis() as usize / 20;
        let costs = [
            ("bytes of memory", memory, (16 * MIB + 8 * bytes + element_bytes * elements).min(512 * MIB)),
            ("ms on Raft's thread", raft_ticks as usize * TICK_MS, 200 + timers_ms),
            ("ms of CPU time", all_ticks as usize * TICK_MS, 1_500 + 2 * timers_ms + bytes / 2_000 + 5 * elements),
            ("bytes in an error", reply.longest_error_bytes, MAX_ERROR_BYTES),
        ];
        for (unit, cost, bound) in costs {
            if cost > bound {
                self.violations.push(format!("{cost} {unit} exceed {bound}: {case}"));
            }
        }
        if std::env::var_os("DOHLE_PRINT_COSTS").is_some() {
            println!("{:?} in {:?}: {case}", costs.map(|(_, cost, _)| cost), started_at.elapsed());
        }

        if outcome == Outcome::Accepted {
            self.accepted.insert(name.to_owned());
            if name.to_lowercase().contains("delete") {
                self.node.prepare(name);
            }
        } else {
            self.failed_raft_ticks += raft_ticks;
            self.failed_process_ticks += all_ticks;
        }
        outcome
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

fn assert_costs_are_bounded(node: LockedNode, operations: &[impl Operation]) {
    let mut sweep = Sweep {
        node,
        deadline: env_number("DOHLE_FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds)),
        serial: 0,
        covered: BTreeSet::new(),
        accepted: BTreeSet::new(),
        failed_raft_ticks: 0,
        failed_process_ticks: 0,
        violations: Vec::new(),
    };
    // The seed selects a name, so that the versions of an operation stay in their order.
    let first = env_number("DOHLE_SEED").map_or(0, |seed| Rng::new(seed).below(operations.len()));
    let selected = operations[first].name();
    let (earlier, later) = operations.split_at(operations.iter().position(|it| it.name() == selected).unwrap());
    let mut reached = BTreeSet::new();
    for operation in later.iter().chain(earlier) {
        if sweep.is_out_of_time() {
            println!("the time was up at {}", operation.name());
            break;
        }
        sweep.cover(operation);
        reached.insert(operation.name().to_owned());
    }

    let (raft, process) = (sweep.failed_raft_ticks, sweep.failed_process_ticks);
    println!("sent {} requests; for those that failed, Raft's thread used {raft} of {process} ticks", sweep.serial);
    if raft * 3 > process * 2 {
        sweep.violations.push("Raft's thread did most of the work for the requests that failed".to_owned());
    }
    // Some operations cannot succeed on one healthy node. If most fail, the test no longer gets past the first checks.
    println!("never accepted: {:?}", reached.difference(&sweep.accepted).collect::<Vec<_>>());
    if sweep.accepted.len() * 2 < reached.len() {
        sweep.violations.push("the node accepted no request of most operations".to_owned());
    }
    // The violations are printed first, because a failed restart ends the test.
    for violation in &sweep.violations {
        println!("violation: {violation}");
    }
    sweep.node.assert_restarts_from_a_snapshot();
    assert!(sweep.violations.is_empty(), "{} violations, such as: {}", sweep.violations.len(), sweep.violations[0]);
}

/// Covers half of the Kafka APIs, so that two tests can share the work.
fn assert_kafka_costs_are_bounded(key_remainder: i16) {
    let mut node = LockedNode::start();
    let mut operations = kafka::operations(&mut node);
    operations.retain(|operation| operation.key() % 2 == key_remainder);
    assert_costs_are_bounded(node, &operations);
}

#[test]
fn kafka_apis_with_even_keys_have_bounded_costs() {
    assert_kafka_costs_are_bounded(0);
}

#[test]
fn kafka_apis_with_odd_keys_have_bounded_costs() {
    assert_kafka_costs_are_bounded(1);
}

#[test]
fn admin_rpcs_have_bounded_costs() {
    assert_costs_are_bounded(LockedNode::start(), &grpc::operations());
}

#[test]
fn registry_routes_have_bounded_costs() {
    assert_costs_are_bounded(LockedNode::start(), &registry::operations());
}
