//! Simulates the formation of a new cluster while its voters crash, and while nodes join late or are misconfigured.
//!
//! Each seed selects one scenario. The first seeds cover all crashes during a three-node bootstrap: when one voter
//! reaches a given stage, a voter is killed, loses power or loses its disk, and then restarts. The remaining seeds run
//! the named scenarios. Each host has its own address, so a node that advertises a loopback address is detected.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::NodeId;
use dohle::metadata::Image;

use crate::hosts::{Host, Hosts, NAMES, are_serving};
use crate::runner::{Coverage, Report};
use crate::world::logs;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const VOTER_COUNT: usize = 3;
const SEEDS_FLAG: &str = "--seeds n1:9093,n2:9093,n3:9093";
/// How long a stopped node stays down before it restarts.
const DOWNTIME: Duration = Duration::from_millis(300);

pub const COVERAGE: Coverage = Coverage { min_per_run: &[("serving nodes", 1)], required_in_set: &[] };

/// The bootstrap stages of an initial voter, as recorded in its `node.toml`.
const STAGES: [&str; 3] = ["empty", "founding", "formatted"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Kill,
    /// A power loss, which may discard unsynced writes.
    CrashMachine,
    ReplaceDisk,
}

const FAULTS: [Fault; 3] = [Fault::Kill, Fault::CrashMachine, Fault::ReplaceDisk];

/// A crash to inject during cluster bootstrap. The node `victim` suffers `fault` as soon as the node `watched` reaches
/// the bootstrap stage `stage`.
#[derive(Clone, Copy, Debug)]
struct Crash {
    watched: usize,
    stage: &'static str,
    victim: usize,
    fault: Fault,
}

type Scenario = fn(&mut Hosts<'_>) -> Result<(), String>;

const SCENARIOS: [(&str, Scenario); 8] = [
    ("an initial voter never returns after all voters have stored the bootstrap plan", voter_never_returns),
    ("a single-node cluster grows", single_node_cluster_grows),
    ("a joining node lists itself as its first seed", joining_node_is_its_own_first_seed),
    ("two nodes start with the same id", two_nodes_share_an_id),
    ("a node is given the seeds of another cluster", seeds_belong_to_another_cluster),
    ("an initial voter restarts with different seeds", voter_restarts_with_other_seeds),
    ("most brokers become unreachable while the links between controllers are slow", most_brokers_become_unreachable),
    ("a single node starts without waiting for a timeout", single_node_starts_immediately),
];

const CRASH_COUNT: u64 = (VOTER_COUNT * STAGES.len() * VOTER_COUNT * FAULTS.len()) as u64;

/// The number of distinct scenarios. Consecutive seeds cycle through them.
pub const COUNT: u64 = CRASH_COUNT + SCENARIOS.len() as u64;

pub fn run(seed: u64, trace: Trace) -> Report {
    let rng = SharedRng::new(seed);
    let errors = logs::capture(&trace);
    let mut hosts = Hosts::new(&rng, &trace);
    let number = (seed - 1) % COUNT;
    let outcome = match usize::try_from(number.wrapping_sub(CRASH_COUNT)).ok().and_then(|other| SCENARIOS.get(other)) {
        Some((name, scenario)) => scenario(&mut hosts).map_err(|reason| format!("{name}: {reason}")),
        None => {
            let crash = nth_crash(number as usize);
            voter_crashes(&mut hosts, crash).map_err(|reason| format!("{crash:?}: {reason}"))
        }
    };
    let mut violations: Vec<_> = outcome.err().into_iter().collect();
    violations.extend(errors.take().into_iter().map(|(source, message)| format!("{source} logged: {message}")));
    let serving = hosts.all.iter().filter(|host| host.broker().is_some()).count();
    Report { stats: [("serving nodes".to_owned(), serving as u64)].into(), violations }
}

fn nth_crash(number: usize) -> Crash {
    let (fault, rest) = (FAULTS[number % FAULTS.len()], number / FAULTS.len());
    let (victim, rest) = (rest % VOTER_COUNT, rest / VOTER_COUNT);
    Crash { watched: rest % VOTER_COUNT, stage: STAGES[rest / VOTER_COUNT], victim, fault }
}

fn voter_crashes(hosts: &mut Hosts<'_>, crash: Crash) -> Result<(), String> {
    let Crash { watched, stage, victim, fault } = crash;
    (0..VOTER_COUNT).for_each(|index| hosts.start(index, SEEDS_FLAG));
    hosts.wait_until("the watched voter reaches the stage", |all| all[watched].stage().as_deref() == Some(stage))?;
    hosts.kill(victim);
    match fault {
        Fault::Kill => {}
        Fault::CrashMachine => hosts.all[victim].machine.disk.crash_machine(),
        Fault::ReplaceDisk => hosts.all[victim].machine.disk.wipe(),
    }
    hosts.advance(DOWNTIME)?;
    hosts.start(victim, SEEDS_FLAG);
    hosts.wait_until("all three nodes serve in the same cluster", |all| are_serving(all, &[(0, 1), (1, 2), (2, 3)]))
}

fn voter_never_returns(hosts: &mut Hosts<'_>) -> Result<(), String> {
    (0..VOTER_COUNT).for_each(|index| hosts.start(index, SEEDS_FLAG));
    let has_plan = |host: &Arc<Host>| host.stage().is_some_and(|stage| stage != STAGES[0]);
    hosts.wait_until("all voters have stored the bootstrap plan", |all| all[..VOTER_COUNT].iter().all(has_plan))?;
    hosts.kill(0);
    hosts.wait_until("the remaining voters serve", |all| are_serving(all, &[(1, 2), (2, 3)]))
}

/// Checks that a single node starts within 100 ms of simulated time, which counts only the time spent waiting.
fn single_node_starts_immediately(hosts: &mut Hosts<'_>) -> Result<(), String> {
    const MAX_STARTUP: Duration = Duration::from_millis(100);
    hosts.start(0, "");
    hosts.wait_until("the node serves clients", |all| are_serving(all, &[(0, 1)]))?;
    match hosts.sim.elapsed() {
        elapsed if elapsed < MAX_STARTUP => Ok(()),
        elapsed => Err(format!("the node needed {elapsed:?} of simulated time to start")),
    }
}

fn single_node_cluster_grows(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.wait_until("the first node serves", |all| are_serving(all, &[(0, 1)]))?;
    hosts.start(1, "--seeds n1:9093 --topic t");
    hosts.wait_until("the second node serves", |all| are_serving(all, &[(0, 1), (1, 2)]))?;
    let in_sync = |image: &Image| {
        let topic = image.topics().iter_by_name().next();
        topic.is_some_and(|topic| topic.partitions().all(|(_, partition)| partition.state.isr.len() == 2))
    };
    hosts.wait_until("the topic is fully replicated", |all| all.iter().take(2).all(|host| in_sync(&host.image())))?;
    let second_registration =
        |image: &Image| image.nodes().get(NodeId(2)).expect("node 2 is registered").registration.clone();
    let registration = second_registration(&hosts.all[0].image());
    if !registration.admin_address.starts_with("192.") {
        return Err(format!("node 2 registered the wrong admin address: {registration:?}"));
    }
    // Wait long enough that a follower that cannot reach its leader would be removed from the ISR.
    hosts.advance(Duration::from_secs(5))?;
    if !in_sync(&hosts.all[0].image()) {
        return Err("the follower dropped out of the ISR".to_owned());
    }
    // The second node is a learner, because a quorum of two voters could not survive any failure.
    hosts.kill(1);
    hosts.wait_until("the first node fences the second without its vote", |all| {
        !all[0].image().nodes().is_active(NodeId(2))
    })
}

fn joining_node_is_its_own_first_seed(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.wait_until("the first node serves", |all| are_serving(all, &[(0, 1)]))?;
    hosts.kill(0);
    hosts.start(1, "--seeds n2:9093,n1:9093");
    hosts.advance(DOWNTIME)?;
    hosts.start(0, "");
    hosts.wait_until("both nodes serve with their own ids", |all| are_serving(all, &[(0, 1), (1, 2)]))
}

fn two_nodes_share_an_id(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.wait_until("the first node serves", |all| are_serving(all, &[(0, 1)]))?;
    [1, 2].into_iter().for_each(|index| hosts.start(index, "--seeds n1:9093 --node-id 7"));
    hosts.wait_until("one of the duplicate nodes exits", |all| {
        all[1..].iter().any(|host| host.exit_error().is_some())
    })?;
    hosts.wait_until("the other duplicate node serves", |all| {
        are_serving(all, &[(0, 1), (1, 7)]) || are_serving(all, &[(0, 1), (2, 7)])
    })?;
    let (exited, survivor) = if hosts.all[1].exit_error().is_some() { (1, 2) } else { (2, 1) };
    let reason = hosts.all[exited].exit_error().unwrap_or_default();
    match reason.contains(&format!("node 7 is running at {}:9093; give this node", hosts.address(survivor))) {
        true => Ok(()),
        false => Err(format!("the exit error does not name the conflicting node: {reason}")),
    }
}

fn seeds_belong_to_another_cluster(hosts: &mut Hosts<'_>) -> Result<(), String> {
    [0, 1].into_iter().for_each(|index| hosts.start(index, ""));
    hosts.wait_until("both clusters serve", |all| are_serving(all, &[(0, 1)]) && are_serving(all, &[(1, 1)]))?;
    let clusters = [0, 1].map(|index| hosts.all[index].cluster().expect("the node is serving").to_string());
    hosts.start(1, "--seeds n1:9093");
    hosts.wait_until("the misconfigured node exits", |all| all[1].exit_error().is_some())?;
    let reason = hosts.all[1].exit_error().unwrap_or_default();
    match clusters.iter().all(|cluster| reason.contains(cluster)) {
        true => Ok(()),
        false => Err(format!("the exit error does not name both clusters: {reason}")),
    }
}

/// A voter restarts without `--seeds` during bootstrap, and forms a second cluster on its own. It must stop without
/// disrupting the original cluster, which still counts it as a voter.
fn voter_restarts_with_other_seeds(hosts: &mut Hosts<'_>) -> Result<(), String> {
    (0..VOTER_COUNT).for_each(|index| hosts.start(index, &format!("{SEEDS_FLAG} --node-id {}", index + 1)));
    hosts.wait_until("node 1 has stored the bootstrap plan", |all| all[0].stage().as_deref() == Some(STAGES[1]))?;
    hosts.start(2, "--node-id 3");
    let has_stopped = |all: &[Arc<Host>]| all[2].exit_error().is_some_and(|reason| reason.contains("an older cluster"));
    hosts.wait_until("the second cluster stops", has_stopped)?;
    hosts.advance(Duration::from_secs(5))?;
    hosts.wait_until("the first cluster serves", |all| are_serving(all, &[(0, 1), (1, 2)]))
}

/// When most brokers stop responding, the active controller checks that it is not cut off itself before it fences them.
/// It must still fence them when slow links between the controllers delay that check.
fn most_brokers_become_unreachable(hosts: &mut Hosts<'_>) -> Result<(), String> {
    for index in 0..NAMES.len() {
        let role = if index < VOTER_COUNT { "controller" } else { "broker" };
        hosts.start(index, &format!("{SEEDS_FLAG} --roles {role} --node-id {}", index + 1));
    }
    hosts.wait_until("the brokers serve", |all| are_serving(all, &[(3, 4), (4, 5), (5, 6)]))?;
    for (one, other) in [("n1", "n2"), ("n1", "n3"), ("n2", "n3")] {
        hosts.sim.set_link_latency(one, other, Duration::from_millis(35));
    }
    hosts.advance(Duration::from_secs(1))?;
    let (reachable, unreachable) = NAMES.split_at(4);
    reachable.iter().for_each(|one| unreachable.iter().for_each(|other| hosts.sim.hold(*one, *other)));
    hosts.wait_until("both unreachable brokers are fenced", |all| {
        [5, 6].into_iter().all(|id| !all[3].image().nodes().is_active(NodeId(id)))
    })
}
