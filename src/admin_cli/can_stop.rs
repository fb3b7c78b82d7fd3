//! `dohle node can-stop`, which checks whether a node can be stopped safely, or waits until it can.
//!
//! As a hook that delays a stop, the command must not wait for something that will not happen. It therefore fails early
//! if the cluster would need the node even in full health, or if the node does not serve clients anyway.
//!
//! The check reserves nothing. Two nodes that ask at the same moment can both count on the other one.

use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use super::health::{Readiness, format_not_ready, get_readiness};
use super::rebalance::Progress;
use super::target::{AdminAddress, AdminClient, Target};
use super::{nodes, render};
use crate::base::World;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{CanStopReply, CanStopRequest, DescribeCapabilitiesRequest};
use crate::host;
use crate::telemetry::Condition;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node must not have served clients before the wait ends. This is longer than an election of a controller.
const NOT_SERVING_LIMIT: Duration = Duration::from_secs(10);

/// How long a node that had to wait lets each node with a lower id go first. One event, such as the return of a third
/// node, would otherwise release all waiting nodes at once. A node that goes first needs this time to begin its stop.
const TURN: Duration = Duration::from_secs(3);

#[derive(Args)]
pub(crate) struct CanStopArgs {
    /// Id of the node to check
    #[arg(required_unless_present = "is_self")]
    node: Option<i32>,
    /// Check the node that the command connects to
    #[arg(long = "self", conflicts_with = "node")]
    is_self: bool,
    /// Wait until the node can be stopped safely, unless waiting would not help
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600, requires = "wait")]
    timeout: u32,
}

/// The prospect of a further wait, according to one check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Situation {
    /// The stop is as safe as it will get. `rank` is the number of nodes with a lower id.
    Settled { rank: u32 },
    /// The stop will be safer once another node has returned or caught up.
    Blocked,
    /// The node is down, is starting or stopping, or cannot reach a controller.
    NotServing,
}

/// The result of the command if it ends after this check.
type Outcome = Result<CanStopReply, CliError>;

/// The results of the checks so far.
#[derive(Default)]
struct History {
    /// The latest situation, and the time after the start of the command at which it began.
    latest: Option<(Situation, Duration)>,
    has_waited: bool,
}

impl History {
    /// Records the result of a check, and returns whether the wait is over.
    fn record(&mut self, situation: Situation, now: Duration) -> bool {
        let since = self.latest.filter(|(latest, _)| *latest == situation).map_or(now, |(_, since)| since);
        self.latest = Some((situation, since));
        self.has_waited |= !matches!(situation, Situation::Settled { .. });
        match situation {
            Situation::Settled { rank } => !self.has_waited || now - since >= TURN * rank,
            Situation::Blocked => false,
            Situation::NotServing => now - since >= NOT_SERVING_LIMIT,
        }
    }
}

pub(super) async fn run(
    args: &CanStopArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let address = target.address(host::environment());
    // `--self` must not fail over to another node.
    let address = if args.is_self { address.first() } else { address };
    let impact = if args.wait {
        Box::pin(wait(args, &address, world, &mut Progress::new(console, target.output))).await?
    } else {
        let admin = AdminClient::connect(address, world).await?;
        require_safe(fetch_impact(&admin, args.node).await?)?
    };
    console.print_report(&render(&impact, target.output, format_can_stop));
    Ok(())
}

async fn wait(args: &CanStopArgs, address: &AdminAddress, world: &World, progress: &mut Progress<'_>) -> Outcome {
    let start = Instant::now();
    let mut history = History::default();
    let mut connection = None;
    loop {
        let (situation, outcome) = match check(args, &mut connection, address, world).await {
            (_, Err(error)) if ![Exit::Unsafe, Exit::CannotConnect].contains(&error.exit) => return Err(error),
            checked => checked,
        };
        if outcome.as_ref().is_err_and(|error| error.exit == Exit::CannotConnect) {
            connection = None;
        }
        let is_over = history.record(situation, start.elapsed());
        if is_over || start.elapsed() >= Duration::from_secs(args.timeout.into()) {
            let ending = match situation {
                Situation::Settled { .. } => "waiting would not help".to_owned(),
                Situation::NotServing if is_over => "stopped waiting for a node that does not serve clients".to_owned(),
                Situation::NotServing | Situation::Blocked => format!("gave up after {}s", args.timeout),
            };
            return outcome.map_err(|error| CliError { message: format!("{ending}: {}", error.message), ..error });
        }
        match (situation, outcome) {
            (Situation::Blocked | Situation::NotServing, Err(error)) => {
                progress.report(&format!("waiting: {}", error.message));
            }
            _ => progress.report("waiting in case a node with a lower id is about to stop"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks once whether the node can stop. Opens `connection` first if necessary.
async fn check(
    args: &CanStopArgs,
    connection: &mut Option<AdminClient>,
    address: &AdminAddress,
    world: &World,
) -> (Situation, Outcome) {
    // Without `--self`, a failed connection may concern another node than the one that is to stop.
    let unavailable = if args.is_self { Situation::NotServing } else { Situation::Blocked };
    let admin = match connection.take() {
        Some(admin) => admin,
        None => match AdminClient::connect(address.clone(), world).await {
            Ok(admin) => admin,
            Err(error) => return (unavailable, Err(error)),
        },
    };
    let admin = &*connection.insert(admin);
    if let Err(error) = admin.call(get_readiness(admin)).await.and_then(|readiness| require_serving(&readiness)) {
        return (unavailable, Err(error));
    }
    assess(admin, args.node).await.unwrap_or_else(|error| (Situation::Blocked, Err(error)))
}

async fn assess(admin: &AdminClient, node: Option<i32>) -> Result<(Situation, Outcome), CliError> {
    let nodes = nodes::list(admin).await?;
    let impact = fetch_impact(admin, node).await?;
    let rank = nodes.iter().filter(|other| other.node_id < impact.node_id).count() as u32;
    let situation = if impact.is_worth_waiting { Situation::Blocked } else { Situation::Settled { rank } };
    Ok((situation, require_safe(impact)))
}

/// Fails if the node has not started, or cannot reach a controller. A fenced broker passes, because it may be a voter.
fn require_serving(readiness: &Readiness) -> Result<(), CliError> {
    let is_missing = |condition: Condition| readiness.missing.iter().any(|name| name == condition.name());
    if is_missing(Condition::Started) || is_missing(Condition::QuorumLeader) {
        return Err(CliError::refused(format_not_ready(readiness)).with_hint("run `dohle status`"));
    }
    Ok(())
}

/// Fetches the impact of stopping `node`, or else of stopping the node that `admin` is connected to.
pub(super) async fn fetch_impact(admin: &AdminClient, node: Option<i32>) -> Result<CanStopReply, CliError> {
    let node_id = match node {
        Some(node_id) => node_id,
        None => admin.call(admin.cluster_client().describe_capabilities(DescribeCapabilitiesRequest {})).await?.node_id,
    };
    admin.call(NodesClient::new(admin.channel()).can_stop(CanStopRequest { node_id })).await
}

fn require_safe(impact: CanStopReply) -> Outcome {
    let CanStopReply { node_id, under_min_isr, offline, keeps_quorum, .. } = impact;
    let reason = if !keeps_quorum {
        "the remaining controllers would not form a majority".to_owned()
    } else if under_min_isr > 0 || offline > 0 {
        format!("{under_min_isr} partition(s) would fall below min.insync.replicas and {offline} would have no leader")
    } else {
        return Ok(impact);
    };
    let hint = if impact.is_worth_waiting {
        "run `dohle explain cluster` to see which nodes and replicas are unavailable"
    } else {
        "the cluster has too few replicas or voters to spare this node; add some, or accept the outage"
    };
    Err(CliError::refused(format!("node {node_id} cannot be stopped safely: {reason}")).with_hint(hint))
}

fn format_can_stop(impact: &CanStopReply) -> String {
    let CanStopReply { node_id, failure_tolerance, .. } = impact;
    format!("node {node_id} can be stopped safely; the quorum would tolerate {failure_tolerance} more failure(s)\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin_cli::tests::{parse, parse_error};

    /// Returns the second at which the wait ends, given the situation in each second.
    fn find_end(situation_at: impl Fn(u64) -> Situation) -> Option<u64> {
        let mut history = History::default();
        (0..100).find(|second| history.record(situation_at(*second), Duration::from_secs(*second)))
    }

    #[test]
    fn nodes_that_had_to_wait_are_released_one_after_another() {
        assert_eq!(find_end(|_| Situation::Settled { rank: 2 }), Some(0));
        let released =
            |rank| find_end(|second| if second < 5 { Situation::Blocked } else { Situation::Settled { rank } });
        assert_eq!([0, 1, 2].map(released), [Some(5), Some(8), Some(11)]);

        // Another node goes first, and has caught up again in second 20.
        let overtaken = |second: u64| match second {
            0..=4 | 6..=19 => Situation::Blocked,
            _ => Situation::Settled { rank: 1 },
        };
        assert_eq!(find_end(overtaken), Some(23));
    }

    #[test]
    fn the_wait_ends_for_a_broken_node_but_not_for_an_election() {
        assert_eq!(find_end(|_| Situation::NotServing), Some(10));
        assert_eq!(find_end(|second| if second % 10 < 8 { Situation::NotServing } else { Situation::Blocked }), None);
    }

    #[test]
    fn a_fenced_broker_with_a_controller_is_still_checked() {
        let passes = |missing: Condition| {
            let body = serde_json::json!({ "status": "not ready", "missing": [missing.name()] });
            require_serving(&serde_json::from_value::<Readiness>(body).unwrap()).is_ok()
        };
        assert_eq!([Condition::Broker, Condition::QuorumLeader, Condition::Started].map(passes), [true, false, false]);
    }

    #[test]
    fn the_command_needs_either_a_node_or_self() {
        assert!(parse("dohle node can-stop --self --wait --timeout 5").is_ok());
        assert!(parse_error("dohle node can-stop 3 --self").contains("cannot be used with"));
        assert!(parse_error("dohle node can-stop --wait").contains("required"));
    }
}
