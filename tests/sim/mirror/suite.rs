//! The mirror suite: a source on the hosts `n1` to `n3`, and a mirror on `n4` to `n6`. Each numbers its nodes from 1.
//!
//! Odd seeds plan the promotion, and even seeds force it. Most even seeds first have an incident at the source, and
//! one deletes a copy. [`choose_scenario`] lists the seeds that promote one topic first, swap the roles, or copy ACLs
//! or schemas.

use std::rc::Rc;
use std::time::Duration;

use dohle::metadata::mirrors::MirrorPhase;
use futures_util::future::LocalBoxFuture;

use super::faults::{Faults, MIRROR_HOSTS, SOURCE_HOSTS};
use super::incidents::{self, Incident};
use super::{
    FRAGILE, Handover, INPUT, Mirroring, Plan, STEP_INTERVAL, Scenario, Site, acls, deleted_copy, has_initial_topics,
    node_flags, operate, partitions,
};
use crate::accidents::test_cluster::Outcome;
use crate::cluster::REGISTRY_PORT;
use crate::hosts::Hosts;
use crate::runner::{Coverage, Report};
use crate::world::logs::{self, CapturedErrors};
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const SOURCE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
const MIRROR_NAMES: [&str; 3] = ["n4", "n5", "n6"];

/// The longest wait for anything that must happen without faults.
const TIMEOUT: Duration = Duration::from_secs(60);

pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[("mirrored batches", 1), ("mirror promotions", 1), ("mirror inputs", 10)],
    required_in_set: &[
        "planned mirror promotions",
        "forced mirror promotions",
        "forced promotions without accepted loss",
        "promotions of single topics",
        "mirror promotions with ACLs",
        "planned mirror promotions with schemas",
        "forced mirror promotions with schemas",
        "mirrored schemas",
        "schemas rejected by mirrors",
        "mirror reversals",
        "mirror reversals with ACLs",
        "batches mirrored after reversals",
        "aborts by mirror promotions",
        "repeated mirror inputs",
        "mirror application aborts",
        "writes rejected by mirrors",
        "mirrored offsets",
        "mirrored start offsets",
        "mirrored deletion gaps",
        "mirrored compaction gaps",
        "new topics at mirror sources",
        "new partitions at mirror sources",
        "truncated sources",
        "recreated source topics",
        "missed tombstones",
        "corrupt source batches",
        "oversized source batches",
        "old-format source batches",
        "deleted copies",
        "killed nodes",
        "machine crashes",
        "frozen nodes",
        "hung disks",
        "cut links",
        "slow links",
        "mirror pauses",
    ],
};

pub fn run(seed: u64, trace: Trace) -> Report {
    let incident = match seed % 24 {
        2 | 14 => Some(Incident::Truncation),
        6 | 18 => Some(Incident::Recreation),
        10 | 22 => Some(Incident::MissedTombstone),
        8 => Some(Incident::CorruptBatch),
        12 => Some(Incident::OversizedBatch),
        16 => Some(Incident::OldFormat),
        _ => None,
    };
    let mut run = Run::new(seed, &trace);
    let outcome = run.simulate(incident, seed % 24 == 4);
    let violations = Vec::from_iter(outcome.err());
    for violation in &violations {
        trace.with_source("CHECK").event_at(run.hosts.sim.elapsed().as_micros(), violation);
    }
    run.mirroring.count("simulated seconds", run.hosts.sim.elapsed().as_secs() as usize);
    let stats = run.mirroring.counts().into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
    Report { stats, violations }
}

/// Returns a seed's scenario. The listed seeds have no incident, because a stopped partition holds back checkpoints.
fn choose_scenario(seed: u64) -> Scenario {
    let (handover, has_acls) = match seed % 24 {
        11 => (Handover::Reversal, false),
        17 | 23 => (Handover::Reversal, true),
        13 | 19 | 20 => (Handover::OneTopicFirst, false),
        21 => (Handover::Whole, true),
        _ => (Handover::Whole, false),
    };
    // In every second round of 24 seeds, those without another scenario copy schemas.
    let has_schemas = seed % 48 > 24 && handover == Handover::Whole && !has_acls;
    Scenario { handover, has_acls, has_schemas }
}

/// The simulation of one seed.
pub struct Run<'a> {
    pub hosts: Hosts<'a>,
    pub mirroring: Rc<Mirroring>,
    pub faults: Faults,
    pub rng: SharedRng,
    errors: CapturedErrors,
}

impl Run<'_> {
    fn new(seed: u64, trace: &Trace) -> Self {
        let errors = logs::capture(trace);
        let rng = SharedRng::new(seed);
        let hosts = Hosts::new(&rng, trace);

        let scenario = choose_scenario(seed);
        let is_fsync = rng.chance(70);
        let durability = if is_fsync { "fsync" } else { "replicated" };
        let mut flags: Vec<String> = Vec::new();
        for names in [SOURCE_NAMES, MIRROR_NAMES] {
            flags.extend((0..names.len()).map(|index| node_flags(&names, index, durability)));
        }
        if scenario.has_acls {
            flags = flags.iter().map(|own| format!("{own} {}", acls::NODE_FLAGS)).collect();
        }
        if scenario.has_schemas {
            flags = flags.iter().map(|own| format!("{own} --schema-registry-listen :{REGISTRY_PORT}")).collect();
        }
        let faults = Faults::new(flags, is_fsync, rng.fork(), trace);

        let source = Site::new("source", &SOURCE_NAMES, Site::nodes_on(&hosts.all[SOURCE_HOSTS]), &rng, trace);
        let mirror = Site::new("mirror", &MIRROR_NAMES, Site::nodes_on(&hosts.all[MIRROR_HOSTS]), &rng, trace);
        let mut plan = Plan::new(&rng, seed.is_multiple_of(2), scenario.handover != Handover::Reversal);
        plan.loses_source &= scenario.handover == Handover::Whole;
        let mut mirroring = Mirroring::new(source, mirror, plan, trace);
        mirroring.scenario = scenario;
        Self { hosts, mirroring: Rc::new(mirroring), faults, rng, errors }
    }

    fn simulate(&mut self, incident: Option<Incident>, deletes_copy: bool) -> Outcome {
        for index in SOURCE_HOSTS.chain(MIRROR_HOSTS) {
            self.faults.start_node(&mut self.hosts, index);
        }
        self.hosts.spawn(Box::pin(operate(Rc::clone(&self.mirroring), self.rng.fork())));
        self.wait_for("the first copy", |it| {
            let has_batch = partitions().any(|index| !it.mirror.log(INPUT, index).batches.is_empty());
            has_initial_topics(&it.mirror.image()) && has_batch
        })?;

        self.faults.begin(self.hosts.sim.elapsed());
        self.advance(Duration::from_millis(self.rng.between(2_000, 18_000)))?;
        if let Some(incident) = incident {
            self.faults.end(&mut self.hosts, &self.mirroring);
            incidents::cause(self, incident).map_err(|reason| format!("{incident:?}: {reason}"))?;
        }
        if deletes_copy {
            self.faults.end(&mut self.hosts, &self.mirroring);
            deleted_copy::cause(self).map_err(|reason| format!("a deleted copy: {reason}"))?;
        }

        // The faults continue for a while, so that they also meet the promotion and the clients after it.
        self.faults.begin(self.hosts.sim.elapsed());
        self.mirroring.is_promotion_due.set(true);
        self.advance(Duration::from_millis(self.rng.between(1_000, 6_000)))?;
        self.faults.end(&mut self.hosts, &self.mirroring);

        // The check of a planned promotion seldom passes during faults, so the steps after it get faults of their own.
        if self.mirroring.scenario.handover != Handover::Whole {
            self.wait_for("the first promotion", |it| {
                let image = it.mirror.image();
                image.mirrors().topics().any(|(_, link)| link.phase != MirrorPhase::Copying)
            })?;
            self.faults.begin(self.hosts.sim.elapsed());
            self.advance(Duration::from_millis(self.rng.between(5_000, 12_000)))?;
            self.faults.end(&mut self.hosts, &self.mirroring);
        }
        self.mirroring.is_calm.set(true);
        self.wait_for("the end of the run", Mirroring::is_done)
    }

    fn step(&mut self) -> Outcome {
        self.hosts.advance(STEP_INTERVAL)?;
        let mut violations = self.mirroring.step(&self.hosts.sim);
        for (host, message) in self.errors.take() {
            if !message.contains(FRAGILE) {
                violations.push(format!("{host} logged an unexpected error: {message}"));
            }
        }
        for host in &self.hosts.all {
            violations.extend(host.exit_error().map(|error| format!("{} exited: {error}", host.name())));
        }
        if !violations.is_empty() {
            return Err(violations.join("\n"));
        }
        self.faults.step(&mut self.hosts, &self.mirroring);
        Ok(())
    }

    pub fn advance(&mut self, duration: Duration) -> Outcome {
        let end = self.hosts.sim.elapsed() + duration;
        while self.hosts.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    pub fn wait_for(&mut self, awaited: &str, condition: impl Fn(&Mirroring) -> bool) -> Outcome {
        let deadline = self.hosts.sim.elapsed() + TIMEOUT;
        while !condition(&self.mirroring) {
            if self.hosts.sim.elapsed() >= deadline {
                return Err(format!("timed out waiting for {awaited}; {}", self.mirroring.describe()));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Runs `task` on a new host until it has finished.
    pub fn complete(&mut self, awaited: &str, task: LocalBoxFuture<'static, ()>) -> Outcome {
        let result = self.hosts.spawn(task);
        self.wait_for(awaited, |_| result.borrow().is_some())
    }
}
