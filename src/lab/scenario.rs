//! Runs the scripted scenarios of `dohle lab --headless` and prints their report.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::chaos::{ChaosAction, ChaosStep, build_schedule};
use super::faults::{apply_fault, find_controller, inject_fault, restart, saturate_cpus};
use super::fresh_client::FreshClient;
use super::load::{Load, MIN_ISR, PARTITIONS, REPLICAS, read_back, topic_spec};
use super::phases::FailoverPhases;
use super::processes::LabNodes;
use super::report::{FaultReport, LabEvent, LabReport, ScenarioPlan, Verdict};
use super::scale::ScaleScenario;
use super::summary::Summary;
use super::{LabArguments, LabError, Scenario, TOPIC_TIMEOUT, fresh_client};
use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::rng::Rng;
use crate::cli_core::console::{Console, Exit, Output};
use crate::client::KafkaCluster;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};

/// The timeout for a failover, and for all replicas to catch up afterwards.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait after a failover completes before restoring the failed node.
const DOWNTIME: Duration = Duration::from_secs(1);

/// The interval between attempts to create a topic.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The interval between checks while waiting for the cluster to recover.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a scenario under load, reads the topic back, prints the report and returns the exit code.
pub(super) async fn run_headless(
    scenario: Scenario,
    arguments: &LabArguments,
    world: &World,
    mut nodes: LabNodes,
    cluster: &KafkaCluster,
    console: &mut Console,
) -> Result<Exit, LabError> {
    let plan = build_plan(scenario, arguments, world);
    if scenario == Scenario::PauseLeader {
        cluster.create_topic(&topic_spec(fresh_client::TOPIC), TOPIC_TIMEOUT).await?;
    }
    let load = Load::start(world, cluster, plan.producers, plan.rate_per_second);
    let mut runner = ScenarioRunner { scenario, world, cluster, nodes: &mut nodes, load: &load };
    let error = match scenario {
        Scenario::Chaos => runner.run_chaos(&plan).await?,
        Scenario::Saturated => runner.run_saturated(&plan, arguments.load_command.as_deref()).await?,
        Scenario::Scale => {
            let outcome = ScaleScenario::new(world, cluster, runner.nodes, &load, &plan).run().await;
            outcome.err().map(|error| error.to_string())
        }
        _ => runner.run(&plan).await?,
    };
    let recorder = load.finish().await;
    let end = recorder.now();
    let (checker, timeline, live_error) = {
        let state = recorder.lock();
        (
            state.checker.clone(),
            state.timeline.clone(),
            state.read_error.as_ref().map(|cause| format!("the live consumer failed: {cause}")),
        )
    };
    let (reads, read_error) = read_back(world, nodes.bootstrap(), &checker.writes).await;
    let findings = reads.compare(&checker.writes, &checker.reads);
    let error = first_panic(&nodes.read_logs()).or(error).or(live_error).or(read_error);
    let summary = Summary::new(nodes.ids().len(), &timeline, end, &checker, &reads);
    let report = LabReport { plan, timeline, findings, error };
    console.print(&match arguments.output {
        Output::Table if arguments.headless.is_none() => format!("{}{summary}", report.to_text()),
        Output::Table => report.to_text(),
        Output::Json => report.to_json(),
    });
    let exit = match report.verdict() {
        Verdict::Valid => return Ok(Exit::Success),
        Verdict::Invalid => Exit::Failed,
        Verdict::Unknown => Exit::Inconclusive,
    };
    nodes.keep_dir();
    console.eprintln(&format!("kept the data and logs of the nodes in {}", nodes.dir().display()));
    Ok(exit)
}

/// Returns the first panic in the nodes' logs. Without this check, restarting a node could hide that it crashed.
pub(super) fn first_panic(logs: &[String]) -> Option<String> {
    let line = logs.iter().flat_map(|log| log.lines()).find(|line| line.contains(" panicked at "))?;
    Some(format!("a node crashed: {line}"))
}

/// The minimum number of injected faults. A `chaos` run with fewer faults is reported as inconclusive.
const MIN_CHAOS_FAULTS: u32 = 3;

fn build_plan(scenario: Scenario, arguments: &LabArguments, world: &World) -> ScenarioPlan {
    ScenarioPlan {
        scenario: scenario.name(),
        seed: arguments.seed.unwrap_or_else(|| world.entropy.next_u64() >> 32), // a short seed is easier to retype
        rate_per_second: arguments.rate,
        seconds: arguments.seconds,
        producers: if scenario == Scenario::Chaos { 3 } else { 1 },
        min_faults: match scenario {
            Scenario::Chaos => MIN_CHAOS_FAULTS,
            Scenario::Saturated | Scenario::Scale => 0,
            _ => arguments.kills,
        },
        partitions: PARTITIONS,
        replicas: REPLICAS,
        min_insync_replicas: MIN_ISR,
    }
}

/// A running scenario.
struct ScenarioRunner<'a> {
    scenario: Scenario,
    world: &'a World,
    cluster: &'a KafkaCluster,
    nodes: &'a mut LabNodes,
    load: &'a Load,
}

impl ScenarioRunner<'_> {
    /// Injects faults one at a time, spread evenly over the run. Returns the reason if the scenario ends early.
    async fn run(&mut self, plan: &ScenarioPlan) -> Result<Option<String>, LabError> {
        let started = Instant::now();
        let end = started + Duration::from_secs(plan.seconds);
        let interval = Duration::from_secs(plan.seconds) / (plan.min_faults + 1);
        let mut rng = Rng::new(plan.seed);
        for round in 1..=plan.min_faults {
            sleep_until(started + interval * round).await;
            let Some(node) = self.pick_target(round, &mut rng).await else {
                return Ok(Some(
                    "cannot inject a fault: a partition has no leader, or no controller is active".to_owned(),
                ));
            };
            if let Some(error) = self.run_failover(node).await? {
                return Ok(Some(error));
            }
        }
        sleep_until(end).await;
        Ok(None)
    }

    /// Overloads the CPUs, then counts the log events for fenced nodes, unresponsive nodes and new controllers.
    async fn run_saturated(
        &mut self,
        plan: &ScenarioPlan,
        extra_command: Option<&str>,
    ) -> Result<Option<String>, LabError> {
        let before = self.nodes.read_logs();
        saturate_cpus(Instant::now() + Duration::from_secs(plan.seconds), extra_command, self.nodes.dir()).await?;
        let appended = |(log, before): (String, String)| log[before.len()..].to_owned();
        let new_logs: Vec<String> = self.nodes.read_logs().into_iter().zip(before).map(appended).collect();
        let count =
            |pattern: &str| new_logs.iter().flat_map(|log| log.lines()).filter(|line| line.contains(pattern)).count();
        let fenced = count("event=\"node.fencing\"");
        let suspected = count("event=\"node.unresponsive\"");
        let activations = count("event=\"controller.activated\"");
        self.load.recorder().record(LabEvent::SaturationEnded { fenced, suspected, activations });
        Ok((fenced > 0).then(|| format!("running nodes were fenced {fenced} times because of CPU load")))
    }

    /// Picks the node to fail. Depending on the scenario, this is the controller, the next in turn or a random leader.
    async fn pick_target(&self, round: u32, rng: &mut Rng) -> Option<NodeId> {
        match self.scenario {
            Scenario::ControllerKill => find_controller(self.cluster).await,
            Scenario::RollingRestart => {
                let nodes = self.nodes.ids();
                nodes.iter().nth((round as usize - 1) % nodes.len()).copied()
            }
            _ => random_leader(self.load, rng),
        }
    }

    /// Injects a fault, waits for the failover, restores the node and waits until all replicas are in sync.
    async fn run_failover(&mut self, node: NodeId) -> Result<Option<String>, LabError> {
        let fault = self.scenario.fault();
        let client = match fault {
            FaultReport::Paused => Some(FreshClient::new(node, self.cluster, self.nodes, self.world).await),
            _ => None,
        };
        let fault_time = self.world.clock.now();
        let since = Instant::now();
        inject_fault(node, fault, self.cluster, self.nodes, self.load).await?;
        let create_topic_ms = match self.scenario {
            Scenario::ControllerKill => self.time_create_topic(since).await,
            _ => None,
        };
        let fresh_write_ms = match client {
            Some(client) => client.time_write(since, RECOVERY_TIMEOUT).await,
            None => None,
        };
        let load = self.load;
        if !wait_until(self.nodes, || !load.recorder().lock().timeline.is_in_outage()).await? {
            let seconds = RECOVERY_TIMEOUT.as_secs();
            return Ok(Some(format!(
                "the partitions led by node {node} did not accept writes again within {seconds} s"
            )));
        }
        let phases = FailoverPhases {
            fresh_write_ms,
            create_topic_ms,
            ..FailoverPhases::from_logs(node, fault_time, &self.nodes.read_logs())
        };
        load.recorder().record(LabEvent::Failover { node, phases });
        sleep(DOWNTIME).await;
        self.restore(node, fault)?;
        self.wait_in_sync().await
    }

    fn restore(&mut self, node: NodeId, fault: FaultReport) -> Result<(), LabError> {
        if fault == FaultReport::Paused {
            self.nodes.pause(node, false)?;
            self.load.recorder().record(LabEvent::Restored { node });
            Ok(())
        } else {
            restart(node, self.nodes, self.load)
        }
    }

    /// Waits until all replicas are in sync. Returns an error message on timeout.
    async fn wait_in_sync(&mut self) -> Result<Option<String>, LabError> {
        let load = self.load;
        self.nodes.wait_ready(RECOVERY_TIMEOUT).await?;
        if !wait_until(self.nodes, || load.is_healthy()).await? {
            return Ok(Some(format!("the replicas did not catch up within {} s", RECOVERY_TIMEOUT.as_secs())));
        }
        load.recorder().record(LabEvent::InSync);
        Ok(None)
    }

    /// Runs the `chaos` scenario, which injects faults on a random schedule generated from `plan.seed`.
    async fn run_chaos(&mut self, plan: &ScenarioPlan) -> Result<Option<String>, LabError> {
        let started = Instant::now();
        let nodes: Vec<NodeId> = self.nodes.ids().into_iter().collect();
        for ChaosStep { at, node, action } in build_schedule(plan.seed, Duration::from_secs(plan.seconds), &nodes) {
            sleep_until(started + at).await;
            match action {
                ChaosAction::Inject(fault) => {
                    let led_partitions = self.load.led_by(node).len();
                    let event = LabEvent::FaultInjected { node, fault, led_partitions, was_controller: None };
                    self.load.recorder().record(event);
                    apply_fault(node, fault, self.nodes).await?;
                }
                ChaosAction::Restore(fault) => self.restore(node, fault)?,
            }
        }
        self.wait_in_sync().await
    }

    /// Retries creating a topic. Returns the milliseconds from `since` until success, or `None` on timeout.
    async fn time_create_topic(&self, since: Instant) -> Option<u64> {
        let name = Text::from(format!("accepted-{:016x}", self.world.entropy.next_u64()));
        let topic = CreatableTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() };
        let timeout_ms = i32::try_from(RECOVERY_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms, ..Default::default() };
        while since.elapsed() < RECOVERY_TIMEOUT {
            // Retry on errors, because the request may have been sent to the failed node.
            if let Ok(response) = self.cluster.call(&request, RECOVERY_TIMEOUT).await
                && response.topics.iter().all(|topic| !topic.error_code.is_error())
            {
                return u64::try_from(since.elapsed().as_millis()).ok();
            }
            sleep(RETRY_INTERVAL).await;
        }
        None
    }
}

/// Waits for a condition, and returns whether it was met before the timeout. Fails if a node exits.
async fn wait_until(nodes: &mut LabNodes, condition: impl Fn() -> bool) -> Result<bool, LabError> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while !condition() {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        for node in nodes.ids() {
            nodes.check_alive(node)?;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Returns the leader of a random partition, or `None` if any partition has no leader.
fn random_leader(load: &Load, rng: &mut Rng) -> Option<NodeId> {
    let leaders: Vec<NodeId> =
        load.view()?.partitions.into_values().map(|partition| partition.leader).collect::<Option<_>>()?;
    leaders.get(rng.below(leaders.len())).copied()
}
