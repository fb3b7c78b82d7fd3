//! How nodes become one cluster: founders die at every stage of it, others join later, and some by mistake.
//!
//! Every seed is a story. The first ones are all deaths while three nodes found a cluster: as soon as one of them has
//! got so far, one of them is killed, loses its power or its disk, and comes back. The others are told one by one.
//! Hosts have addresses of their own, so that who tells others to find it on their own machine is found out.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::NodeId;
use dohle::metadata::Image;

use crate::hosts::{Host, Hosts, NAMES, serve};
use crate::runner::{Report, Worth};
use crate::world::dice::Dice;
use crate::world::logs;
use crate::world::trace::Trace;

const FOUNDER_COUNT: usize = 3;
const FOUNDERS: &str = "--seeds n1:9093,n2:9093,n3:9093";
/// How long a founder is away.
const AWAY: Duration = Duration::from_millis(300);

pub const WORTH: Worth = Worth { each: &[("nodes that serve", 1)], somewhere: &[] };

/// How far a founder is, by what its directory says.
const STAGES: [&str; 3] = ["empty", "founding", "formatted"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Harm {
    Kill,
    /// With the loss of what was not synced.
    CrashMachine,
    ReplaceDisk,
}

const HARMS: [Harm; 3] = [Harm::Kill, Harm::CrashMachine, Harm::ReplaceDisk];

/// As soon as the founder `seen` is at a stage, `victim` is harmed.
#[derive(Clone, Copy, Debug)]
struct Death {
    seen: usize,
    stage: &'static str,
    victim: usize,
    harm: Harm,
}

type Story = fn(&mut Hosts<'_>) -> Result<(), String>;

const STORIES: [(&str, Story); 8] = [
    ("a founder is gone for good once all know the plan", a_founder_is_gone),
    ("a cluster of one grows", a_cluster_of_one_grows),
    ("a newcomer names itself first among its seeds", a_newcomer_names_itself_first),
    ("two nodes are started with one id", two_nodes_have_one_id),
    ("a node of one cluster is given seeds of another", seeds_are_of_another_cluster),
    ("a founder is started anew with other seeds", a_founder_changes_its_mind),
    ("most brokers of controllers that are far apart fall silent", most_brokers_fall_silent),
    ("a single node starts without waiting for a timeout", a_single_node_starts_at_once),
];

const DEATHS: u64 = (FOUNDER_COUNT * STAGES.len() * FOUNDER_COUNT * HARMS.len()) as u64;

/// How many seeds have a story of their own.
pub const COUNT: u64 = DEATHS + STORIES.len() as u64;

pub fn run(seed: u64, trace: Trace) -> Report {
    let dice = Dice::new(seed);
    let alarms = logs::listen(&trace);
    let mut hosts = Hosts::new(&dice, &trace);
    let number = (seed - 1) % COUNT;
    let told = match usize::try_from(number.wrapping_sub(DEATHS)).ok().and_then(|other| STORIES.get(other)) {
        Some((name, story)) => story(&mut hosts).map_err(|why| format!("{name}: {why}")),
        None => {
            let death = death(number as usize);
            a_founder_dies(&mut hosts, death).map_err(|why| format!("{death:?}: {why}"))
        }
    };
    let mut violations: Vec<_> = told.err().into_iter().collect();
    violations.extend(alarms.take().into_iter().map(|(who, what)| format!("{who} said: {what}")));
    let serving = hosts.all.iter().filter(|host| host.broker().is_some()).count();
    Report { figures: [("nodes that serve".to_owned(), serving as u64)].into(), violations }
}

fn death(number: usize) -> Death {
    let (harm, rest) = (HARMS[number % HARMS.len()], number / HARMS.len());
    let (victim, rest) = (rest % FOUNDER_COUNT, rest / FOUNDER_COUNT);
    Death { seen: rest % FOUNDER_COUNT, stage: STAGES[rest / FOUNDER_COUNT], victim, harm }
}

fn a_founder_dies(hosts: &mut Hosts<'_>, death: Death) -> Result<(), String> {
    let Death { seen, stage, victim, harm } = death;
    (0..FOUNDER_COUNT).for_each(|at| hosts.start(at, FOUNDERS));
    hosts.until("that stage", |all| all[seen].stage().as_deref() == Some(stage))?;
    hosts.kill(victim);
    match harm {
        Harm::Kill => {}
        Harm::CrashMachine => hosts.all[victim].machine.disk.crash_machine(),
        Harm::ReplaceDisk => hosts.all[victim].machine.disk.wipe(),
    }
    hosts.pass(AWAY)?;
    hosts.start(victim, FOUNDERS);
    hosts.until("all three serve in one cluster", |all| serve(all, &[(0, 1), (1, 2), (2, 3)]))
}

fn a_founder_is_gone(hosts: &mut Hosts<'_>) -> Result<(), String> {
    (0..FOUNDER_COUNT).for_each(|at| hosts.start(at, FOUNDERS));
    let keeps_plan = |host: &Arc<Host>| host.stage().is_some_and(|stage| stage != STAGES[0]);
    hosts.until("all know the plan", |all| all[..FOUNDER_COUNT].iter().all(keeps_plan))?;
    hosts.kill(0);
    hosts.until("the others serve", |all| serve(all, &[(1, 2), (2, 3)]))
}

/// Simulated time advances only while the node waits, so the result does not depend on the speed of the machine.
fn a_single_node_starts_at_once(hosts: &mut Hosts<'_>) -> Result<(), String> {
    const MAX_STARTUP: Duration = Duration::from_millis(100);
    hosts.start(0, "");
    hosts.until("the node serves clients", |all| serve(all, &[(0, 1)]))?;
    match hosts.sim.elapsed() {
        elapsed if elapsed < MAX_STARTUP => Ok(()),
        elapsed => Err(format!("the node needed {elapsed:?} of simulated time to start")),
    }
}

fn a_cluster_of_one_grows(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.until("the first one serves", |all| serve(all, &[(0, 1)]))?;
    hosts.start(1, "--seeds n1:9093 --topic t");
    hosts.until("the second one serves", |all| serve(all, &[(0, 1), (1, 2)]))?;
    let in_sync = |image: &Image| {
        let topic = image.topics().iter_by_name().next();
        topic.is_some_and(|topic| topic.partitions().all(|(_, partition)| partition.state.isr.len() == 2))
    };
    hosts.until("there is a topic", |all| all.iter().take(2).all(|host| in_sync(&host.image())))?;
    let second = |image: &Image| image.nodes().get(NodeId(2)).expect("it serves").registration.clone();
    let told = second(&hosts.all[0].image());
    if !told.admin_address.starts_with("192.") {
        return Err(format!("it says of itself: {told:?}"));
    }
    // Who cannot reach its leader is taken out of the ISR within this time.
    hosts.pass(Duration::from_secs(5))?;
    if !in_sync(&hosts.all[0].image()) {
        return Err("the two do not replicate".to_owned());
    }
    // The second one is a learner: two voters would survive no failure.
    hosts.kill(1);
    hosts.until("the first one decides alone", |all| !all[0].image().nodes().is_active(NodeId(2)))
}

fn a_newcomer_names_itself_first(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.until("the first one serves", |all| serve(all, &[(0, 1)]))?;
    hosts.kill(0);
    hosts.start(1, "--seeds n2:9093,n1:9093");
    hosts.pass(AWAY)?;
    hosts.start(0, "");
    hosts.until("both serve under their own ids", |all| serve(all, &[(0, 1), (1, 2)]))
}

fn two_nodes_have_one_id(hosts: &mut Hosts<'_>) -> Result<(), String> {
    hosts.start(0, "");
    hosts.until("the first one serves", |all| serve(all, &[(0, 1)]))?;
    [1, 2].into_iter().for_each(|at| hosts.start(at, "--seeds n1:9093 --node-id 7"));
    hosts.until("one of them ends", |all| all[1..].iter().any(|host| host.ended().is_some()))?;
    hosts.until("the other serves", |all| serve(all, &[(0, 1), (1, 7)]) || serve(all, &[(0, 1), (2, 7)]))?;
    let (ended, stays) = if hosts.all[1].ended().is_some() { (1, 2) } else { (2, 1) };
    let why = hosts.all[ended].ended().unwrap_or_default();
    match why.contains("node 7") && why.contains(&hosts.address(stays)) {
        true => Ok(()),
        false => Err(format!("it ended without naming the other: {why}")),
    }
}

fn seeds_are_of_another_cluster(hosts: &mut Hosts<'_>) -> Result<(), String> {
    [0, 1].into_iter().for_each(|at| hosts.start(at, ""));
    hosts.until("two clusters are there", |all| serve(all, &[(0, 1)]) && serve(all, &[(1, 1)]))?;
    let clusters = [0, 1].map(|at| hosts.all[at].cluster().expect("it serves").to_string());
    hosts.start(1, "--seeds n1:9093");
    hosts.until("it refuses to start", |all| all[1].ended().is_some())?;
    let why = hosts.all[1].ended().unwrap_or_default();
    match clusters.iter().all(|cluster| why.contains(cluster)) {
        true => Ok(()),
        false => Err(format!("it does not name both clusters: {why}")),
    }
}

/// The node bootstraps its own cluster while the others still count it as a voter. It must stop, and leave them alone.
fn a_founder_changes_its_mind(hosts: &mut Hosts<'_>) -> Result<(), String> {
    (0..FOUNDER_COUNT).for_each(|at| hosts.start(at, &format!("{FOUNDERS} --node-id {}", at + 1)));
    hosts.until("there is a plan", |all| all[0].stage().as_deref() == Some(STAGES[1]))?;
    hosts.start(2, "--node-id 3");
    let has_stopped = |all: &[Arc<Host>]| all[2].ended().is_some_and(|why| why.contains("an older cluster"));
    hosts.until("the second cluster stops", has_stopped)?;
    hosts.pass(Duration::from_secs(5))?;
    hosts.until("the first cluster serves", |all| serve(all, &[(0, 1), (1, 2)]))
}

/// The active controller suspects its own network first. That it is heard takes longer to learn than one of its ticks.
fn most_brokers_fall_silent(hosts: &mut Hosts<'_>) -> Result<(), String> {
    for at in 0..NAMES.len() {
        let role = if at < FOUNDER_COUNT { "controller" } else { "broker" };
        hosts.start(at, &format!("{FOUNDERS} --roles {role} --node-id {}", at + 1));
    }
    hosts.until("the brokers serve", |all| serve(all, &[(3, 4), (4, 5), (5, 6)]))?;
    for (one, other) in [("n1", "n2"), ("n1", "n3"), ("n2", "n3")] {
        hosts.sim.set_link_latency(one, other, Duration::from_millis(35));
    }
    hosts.pass(Duration::from_secs(1))?;
    let (heard, silent) = NAMES.split_at(4);
    heard.iter().for_each(|one| silent.iter().for_each(|other| hosts.sim.hold(*one, *other)));
    hosts.until("both are fenced", |all| [5, 6].into_iter().all(|id| !all[3].image().nodes().is_active(NodeId(id))))
}
