//! The random faults of the mirror suite.
//!
//! The source, the mirror and the link between them each have at most one fault at a time, independently of the others.
//! No fault loses a committed record, so the source stays healthy and no partition may stop.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use super::Mirroring;
use crate::hosts::{Hosts, NAMES};
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

/// The positions of each cluster's hosts in `NAMES`.
pub const SOURCE_HOSTS: Range<usize> = 0..3;
pub const MIRROR_HOSTS: Range<usize> = 3..6;

const LOG_DIR: &str = "/data/log";

#[derive(Clone, Debug)]
enum Fault {
    Kill(usize),
    PowerLoss(Range<usize>),
    Freeze(usize),
    HungDisk(usize),
    /// Cuts these links between the two clusters.
    CutLinks(Vec<(&'static str, &'static str)>),
    /// Gives all links between the two clusters this latency in milliseconds.
    SlowLinks(u64),
    Pause,
}

/// A sequence of faults that do not overlap.
struct Lane {
    /// The hosts that the faults affect, or `None` for the link between the clusters.
    hosts: Option<Range<usize>>,
    active: Option<Fault>,
    /// The time at which the active fault ends, or else the next one starts.
    changes_at: Duration,
}

pub struct Faults {
    /// The command-line flags of each host.
    flags: Vec<String>,
    /// Whether the clusters survive any loss of power.
    is_fsync: bool,
    lanes: Vec<Lane>,
    rng: SharedRng,
    trace: Trace,
}

impl Faults {
    pub fn new(flags: Vec<String>, is_fsync: bool, rng: SharedRng, trace: &Trace) -> Self {
        Self { flags, is_fsync, lanes: Vec::new(), rng, trace: trace.with_source("faults") }
    }

    pub fn start_node(&self, hosts: &mut Hosts<'_>, index: usize) {
        hosts.start(index, &self.flags[index]);
    }

    /// Starts to inject faults, unless that has begun.
    pub fn begin(&mut self, now: Duration) {
        if !self.lanes.is_empty() {
            return;
        }
        for hosts in [Some(SOURCE_HOSTS), Some(MIRROR_HOSTS), None] {
            let changes_at = now + Duration::from_millis(self.rng.below(3_000));
            self.lanes.push(Lane { hosts, active: None, changes_at });
        }
    }

    /// Repairs all faults, and injects no more.
    pub fn end(&mut self, hosts: &mut Hosts<'_>, mirroring: &Mirroring) {
        for fault in std::mem::take(&mut self.lanes).into_iter().filter_map(|lane| lane.active) {
            self.repair(hosts, mirroring, fault);
        }
    }

    /// Starts and repairs the faults that are due.
    pub fn step(&mut self, hosts: &mut Hosts<'_>, mirroring: &Mirroring) {
        let now = hosts.sim.elapsed();
        let mut lanes = std::mem::take(&mut self.lanes);
        for lane in lanes.iter_mut().filter(|lane| lane.changes_at <= now) {
            let delay_ms = if let Some(fault) = lane.active.take() {
                self.repair(hosts, mirroring, fault);
                self.rng.between(500, 6_000)
            } else {
                let fault = match lane.hosts.clone() {
                    Some(cluster) => self.choose_node_fault(cluster),
                    None => self.choose_link_fault(mirroring),
                };
                self.inject(hosts, mirroring, &fault);
                lane.active = Some(fault);
                *self.rng.pick(&[self.rng.between(100, 1_000), self.rng.between(1_000, 5_000)])
            };
            lane.changes_at = now + Duration::from_millis(delay_ms);
        }
        self.lanes = lanes;
    }

    fn choose_node_fault(&self, cluster: Range<usize>) -> Fault {
        let host = cluster.start + self.rng.below(cluster.len() as u64) as usize;
        match self.rng.below(10) {
            0..2 => Fault::Freeze(host),
            2..4 => Fault::HungDisk(host),
            4..6 if self.is_fsync => Fault::PowerLoss(host..host + 1),
            6 if self.is_fsync => Fault::PowerLoss(cluster),
            _ => Fault::Kill(host),
        }
    }

    fn choose_link_fault(&self, mirroring: &Mirroring) -> Fault {
        match self.rng.below(4) {
            0 => Fault::CutLinks(mirroring.links()),
            // Some partitions then fall behind the others.
            1 => Fault::CutLinks(mirroring.links().into_iter().filter(|_| self.rng.chance(30)).collect()),
            2 => Fault::SlowLinks(self.rng.between(30, 400)),
            _ => Fault::Pause,
        }
    }

    fn inject(&self, hosts: &mut Hosts<'_>, mirroring: &Mirroring, fault: &Fault) {
        self.trace.event_at(hosts.sim.elapsed().as_micros(), format_args!("starting {}", fault.describe()));
        mirroring.count(fault.counter(), 1);
        match fault {
            Fault::Kill(host) => hosts.kill(*host),
            Fault::PowerLoss(range) => {
                for host in range.clone() {
                    hosts.kill(host);
                    hosts.all[host].machine.disk.crash_machine();
                }
            }
            Fault::Freeze(host) => hosts.all[*host].machine.gate.close(),
            Fault::HungDisk(host) => hosts.all[*host].machine.disk_gates.get(Path::new(LOG_DIR)).close(),
            Fault::CutLinks(links) => links.iter().for_each(|(from, to)| hosts.sim.partition(*from, *to)),
            Fault::SlowLinks(ms) => {
                for (from, to) in mirroring.links() {
                    hosts.sim.set_link_latency(from, to, Duration::from_millis(*ms));
                }
            }
            Fault::Pause => mirroring.wants_pause.set(true),
        }
    }

    fn repair(&self, hosts: &mut Hosts<'_>, mirroring: &Mirroring, fault: Fault) {
        self.trace.event_at(hosts.sim.elapsed().as_micros(), format_args!("ending {}", fault.describe()));
        match fault {
            Fault::Kill(host) => self.start_node(hosts, host),
            Fault::PowerLoss(range) => range.for_each(|host| self.start_node(hosts, host)),
            Fault::Freeze(host) => hosts.all[host].machine.gate.open(),
            Fault::HungDisk(host) => hosts.all[host].machine.disk_gates.get(Path::new(LOG_DIR)).open(),
            Fault::CutLinks(_) if mirroring.is_source_cut_off.get() => {}
            Fault::CutLinks(links) => links.into_iter().for_each(|(from, to)| hosts.sim.repair(from, to)),
            Fault::SlowLinks(_) => {
                for (from, to) in mirroring.links() {
                    hosts.sim.set_link_latency(from, to, Duration::from_millis(1));
                    hosts.sim.set_link_max_message_latency(from, to, Duration::from_millis(5));
                }
            }
            Fault::Pause => mirroring.wants_pause.set(false),
        }
    }
}

impl Fault {
    fn counter(&self) -> &'static str {
        match self {
            Self::Kill(_) => "killed nodes",
            Self::PowerLoss(_) => "machine crashes",
            Self::Freeze(_) => "frozen nodes",
            Self::HungDisk(_) => "hung disks",
            Self::CutLinks(_) => "cut links",
            Self::SlowLinks(_) => "slow links",
            Self::Pause => "mirror pauses",
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Kill(host) => format!("an outage of {}", NAMES[*host]),
            Self::PowerLoss(range) => format!("a power loss of {:?}", &NAMES[range.clone()]),
            Self::Freeze(host) => format!("a freeze of {}", NAMES[*host]),
            Self::HungDisk(host) => format!("a hang of the disk of {}", NAMES[*host]),
            Self::CutLinks(links) => format!("a cut of {links:?}"),
            Self::SlowLinks(ms) => format!("a latency of {ms} ms between the clusters"),
            Self::Pause => "a pause of the mirror".to_owned(),
        }
    }
}
