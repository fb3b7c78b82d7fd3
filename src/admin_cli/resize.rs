//! `dohle cluster resize`, which changes a cluster to the nodes 1 to N in two steps, around their stop or start.
//!
//! The first step retires the nodes above N, and then empties them as `dohle node decommission` does. The controller
//! gives a retired node no replica and no vote, so it stays empty however long the second step takes to follow. That
//! state also differs from an operator's drain, so a resize to the previous size undoes only what the first step did.
//!
//! The controller can readmit a removed node only once it has started again. Both steps therefore readmit the nodes
//! that have, and the second one waits for the others.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::sleep;

use super::dry_run::DryRun;
use super::rebalance::{MoveLimit, Progress, list_partitions, reassign};
use super::target::{AdminAddress, AdminClient, Target};
use super::{can_stop, join_ids, nodes, quorum, render};
use crate::base::World;
use crate::base::error::format_hint;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::quorum_client::QuorumClient;
use crate::grpc::admin::{
    ChangeQuorumRequest, Condition, DescribeConfigRequest, DrainNodeRequest, Node, NodeState, QuorumStatusRequest,
};
use crate::host;
use crate::metadata::configs::QUORUM_VOTERS;

/// The fewest nodes, and the fewest voters, that tolerate a failure.
const MIN_SIZE: usize = 3;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often an action is repeated after a lost connection. The node that the command uses may stop or restart as part
/// of the same change.
const MAX_RECONNECTS: u32 = 60;

#[derive(Args)]
pub(crate) struct ResizeArgs {
    /// The new number of nodes, which is also the highest id that stays
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..=1000))]
    to: i32,
    /// Wait until the nodes above N have stopped and the removed nodes up to N have started, and complete the change
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    pace: MoveLimit,
    #[command(flatten)]
    dry_run: DryRun,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

/// The state of the cluster from which a resize is planned.
#[derive(Default)]
struct Survey {
    nodes: Vec<Node>,
    voters: Vec<i32>,
    /// The value of `dohle.quorum.voters`, or 0 if no node is to leave.
    configured_voters: usize,
    /// The removed nodes up to the new size that had not registered again when `nodes` was read.
    absent: Vec<i32>,
    /// The highest replication factor, and a topic that has it. Only known if nodes are to be drained.
    widest: Option<(usize, String)>,
}

impl Survey {
    /// Returns the number of voters below which a resize must not take the quorum. An interrupted resize may have
    /// left it smaller than the configuration and the nodes that stay allow.
    fn required_voters(&self, size: i32) -> usize {
        let kept = self.voters.iter().filter(|id| **id <= size).count();
        let others = self.nodes.iter().filter(|node| node.node_id <= size && !self.voters.contains(&node.node_id));
        let possible = kept + others.filter(|node| may_vote(node)).count();
        // The controller does not grow a quorum from one voter to two.
        if self.configured_voters.min(possible) >= MIN_SIZE { MIN_SIZE } else { self.voters.len().min(MIN_SIZE) }
    }
}

/// The changes that one step makes, which are also its output.
#[derive(Default, PartialEq, Eq, Debug, Serialize)]
struct Plan {
    readmitted: Vec<i32>,
    /// The removed nodes that `--finish` will readmit.
    not_started: Vec<i32>,
    drained: Vec<i32>,
    removed: Vec<i32>,
}

/// A part of a plan that is safe to repeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action<'a> {
    Readmit(i32),
    Retire(i32),
    Empty(&'a [i32]),
    RemoveVoter(i32),
    /// Waits until the quorum has at least this many voters.
    AwaitVoters(usize),
    /// Checks that the nodes above the new size can stop. A restore, a readmission or a new disk can have put one of
    /// them to use again since it was emptied.
    Verify,
    Unregister(i32),
}

pub(super) async fn run(
    args: &ResizeArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let address = target.address(host::environment());
    let admin = AdminClient::connect(address.clone(), world).await?;
    let survey = Box::pin(fetch_survey(&admin, args)).await?;
    let plan = make_plan(&survey, args.to, args.finish)?;
    if !args.dry_run.is_set() {
        if !plan.drained.is_empty() || !plan.removed.is_empty() {
            console.confirm(&format!("Take the nodes above {} out of the cluster?", args.to), args.yes)?;
        }
        let mut progress = Progress::new(console, target.output);
        let actions = list_actions(&plan, survey.voters.len(), survey.required_voters(args.to));
        let result = Box::pin(execute(&actions, args, admin, &address, world, &mut progress)).await;
        result.map_err(|error| match survey.nodes.last().filter(|_| !plan.drained.is_empty()) {
            Some(Node { node_id, .. }) => {
                error.with_hint(format!("run the command again to resume, or `dohle cluster resize --to {node_id}`"))
            }
            None => error,
        })?;
    }
    console.print_report(&render(&plan, target.output, |plan| format_plan(plan, args)));
    Ok(())
}

async fn fetch_survey(admin: &AdminClient, args: &ResizeArgs) -> Result<Survey, CliError> {
    // The previous step may have used another node. This check waits until the metadata is as new as the controller's.
    // A node that is cut off may not know that a node has replicas, and would report that there is nothing to do.
    if !can_stop::fetch_impact(admin, None).await?.has_controller {
        let error =
            CliError::cannot_connect("the node cannot reach an active controller, so its metadata may be stale");
        return Err(error.with_hint("run `dohle status`, or use --admin to connect to another node"));
    }

    let mut survey = Survey { nodes: nodes::list(admin).await?, ..Survey::default() };
    let status = admin.call(QuorumClient::new(admin.channel()).status(QuorumStatusRequest {})).await?;
    survey.voters = status.voters.iter().map(|voter| voter.node_id).collect();
    for node_id in 1..=args.to {
        if survey.nodes.iter().any(|node| node.node_id == node_id) {
            continue;
        }
        // A dry run of a readmission distinguishes a removed node from one that was never registered.
        match nodes::submit_readmission(admin, node_id, true).await {
            Ok(node) => survey.absent.extend(node.awaits_readmission.then_some(node_id)),
            Err(error) if error.exit == Exit::Unsafe => survey.absent.push(node_id),
            Err(error) if error.exit == Exit::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    if survey.nodes.iter().all(|node| node.node_id <= args.to) {
        return Ok(survey);
    }

    let request = DescribeConfigRequest { keys: vec![QUORUM_VOTERS.to_owned()], ..DescribeConfigRequest::default() };
    let entries = admin.call(ConfigsClient::new(admin.channel()).describe(request)).await?.entries;
    survey.configured_voters = entries.into_iter().find_map(|it| it.value?.trim().parse().ok()).unwrap_or(MIN_SIZE);
    if !args.finish {
        let partitions = list_partitions(admin, None, Condition::Any).await?;
        survey.widest = partitions.into_iter().map(|it| (it.replicas.len() - it.removing.len(), it.topic)).max();
    }
    Ok(survey)
}

fn make_plan(survey: &Survey, size: i32, finish: bool) -> Result<Plan, CliError> {
    let (staying, leaving): (Vec<&Node>, Vec<&Node>) = survey.nodes.iter().partition(|node| node.node_id <= size);
    let is_registered = |id: i32| survey.nodes.iter().any(|node| node.node_id == id);
    if let Some(id) = survey.voters.iter().find(|id| **id > size && !is_registered(**id)) {
        let message = format!("node {id} is a voter, but not a registered broker, so this command cannot remove it");
        return Err(CliError::refused(message).with_hint(format!("if it is to leave, run `dohle quorum remove {id}`")));
    }
    if !leaving.is_empty() && staying.len() < MIN_SIZE {
        let count = staying.len();
        let message =
            format!("only {count} node(s) would remain, but at least {MIN_SIZE} are needed to survive a failure");
        return Err(CliError::refused(message).with_hint("to shrink the cluster anyway, use `dohle node decommission`"));
    }

    let readmitted = staying.iter().filter(|node| node.awaits_readmission).map(|node| node.node_id).collect();
    let mut plan = Plan { readmitted, ..Plan::default() };
    let is_ready =
        |node: &Node| node.awaits_readmission && node.replicas == 0 && !survey.voters.contains(&node.node_id);
    let unready: Vec<i32> = leaving.iter().filter(|node| !is_ready(node)).map(|node| node.node_id).collect();
    leaving.iter().copied().try_for_each(nodes::ensure_no_last_copy)?;
    if finish {
        if let Some(id) = unready.first() {
            let message = format!("node {id} is not ready to be removed: it has, or may get, a replica or a vote");
            return Err(CliError::refused(message).with_hint(format!("run `dohle cluster resize --to {size}` first")));
        }
        plan.readmitted.extend(&survey.absent);
        plan.removed = leaving.iter().map(|node| node.node_id).collect();
    } else {
        if !unready.is_empty() {
            check_capacity(survey, &staying, size)?;
        }
        plan.not_started.clone_from(&survey.absent);
        plan.drained = unready;
    }
    Ok(plan)
}

/// Fails if the nodes that stay cannot take over all replicas and votes.
fn check_capacity(survey: &Survey, staying: &[&Node], size: i32) -> Result<(), CliError> {
    // A node that awaits readmission is draining now, but is readmitted before any move.
    let brokers = staying.iter().filter(|node| node.is_broker && (!node.draining || node.awaits_readmission)).count();
    if let Some((factor, topic)) = survey.widest.as_ref().filter(|(factor, _)| *factor > brokers) {
        let message = format!("topic {topic} has {factor} replicas, but only {brokers} broker(s) could take replicas");
        let hint = format!("keep or undrain more nodes, or run `dohle topic set-replication-factor {topic} {brokers}`");
        return Err(CliError::refused(message).with_hint(hint));
    }

    let kept_voters = survey.voters.iter().filter(|id| **id <= size).count();
    let standbys =
        staying.iter().filter(|node| can_become_voter(node) && !survey.voters.contains(&node.node_id)).count();
    let controllers = kept_voters + standbys;
    if controllers < survey.required_voters(size) {
        let message = format!("only {controllers} node(s) that can vote would remain for the quorum");
        let hint = "start more of the nodes that stay with the controller role, or add them with `dohle quorum add`";
        return Err(CliError::refused(message).with_hint(hint));
    }
    Ok(())
}

fn may_vote(node: &Node) -> bool {
    // A readmission also lifts the bar.
    node.is_controller && (!node.is_barred_from_quorum || node.awaits_readmission)
}

fn can_become_voter(node: &Node) -> bool {
    may_vote(node) && node.state() == NodeState::Active
}

fn list_actions(plan: &Plan, voters: usize, required_voters: usize) -> Vec<Action<'_>> {
    // All nodes are retired before the first move, so that no replica moves to another node that is leaving.
    let mut actions: Vec<Action<'_>> = plan.drained.iter().copied().map(Action::Retire).collect();
    actions.extend(plan.removed.iter().copied().map(Action::Unregister));
    actions.extend(plan.readmitted.iter().copied().map(Action::Readmit));
    if voters < required_voters {
        actions.push(Action::AwaitVoters(required_voters));
    }
    if plan.drained.is_empty() {
        return actions;
    }
    actions.push(Action::Empty(&plan.drained));

    // A voter leaves after a few seconds even if its replacement is late. The next one must not follow it.
    for node_id in &plan.drained {
        actions.extend([Action::RemoveVoter(*node_id), Action::AwaitVoters(required_voters)]);
    }
    actions.push(Action::Verify);
    actions
}

async fn execute(
    actions: &[Action<'_>],
    args: &ResizeArgs,
    mut admin: AdminClient,
    address: &AdminAddress,
    world: &World,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    for action in actions {
        let mut reconnects = 0;
        while let Err(error) = Box::pin(perform(*action, args, &admin, progress)).await {
            if error.exit != Exit::CannotConnect || reconnects == MAX_RECONNECTS {
                return Err(error);
            }
            reconnects += 1;
            progress.report(&format!("trying again: {}", error.message));
            sleep(POLL_INTERVAL).await;
            if let Ok(reconnected) = AdminClient::connect(address.clone(), world).await {
                admin = reconnected;
            }
        }
    }
    Ok(())
}

async fn perform(
    action: Action<'_>,
    args: &ResizeArgs,
    admin: &AdminClient,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    match action {
        Action::Readmit(node_id) => {
            while nodes::list(admin).await?.iter().all(|node| node.node_id != node_id) {
                progress.report(&format!("waiting for node {node_id} to start, so that it can be readmitted"));
                sleep(POLL_INTERVAL).await;
            }
            nodes::submit_readmission(admin, node_id, false).await.map(drop)
        }
        Action::Retire(node_id) => {
            let request = DrainNodeRequest { node_id, draining: true, retire: true, validate_only: false };
            admin.call(NodesClient::new(admin.channel()).drain(request)).await.map(drop)
        }
        Action::Empty(node_ids) => Box::pin(empty(admin, node_ids, args.pace, progress)).await,
        Action::RemoveVoter(node_id) => nodes::remove_voter(admin, node_id, progress).await,
        Action::AwaitVoters(count) => loop {
            let status = quorum::wait_for_change(admin, &ChangeQuorumRequest::default(), progress).await?;
            if status.voters.len() >= count && !status.is_reconfiguring {
                return Ok(());
            }
            progress.report(&format!("waiting until the quorum has settled with at least {count} voters"));
            sleep(POLL_INTERVAL).await;
        },
        Action::Verify => make_plan(&Box::pin(fetch_survey(admin, args)).await?, args.to, true).map(drop),
        Action::Unregister(node_id) => match Box::pin(unregister(admin, node_id, progress)).await {
            // An earlier attempt has succeeded, and its response was lost.
            Err(error) if error.exit == Exit::NotFound => Ok(()),
            result => result,
        },
    }
}

async fn empty(
    admin: &AdminClient,
    node_ids: &[i32],
    pace: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    // Copies that are spread over several of these nodes count as the last ones only now that all of them are retired.
    for node_id in node_ids {
        nodes::ensure_no_last_copy(&nodes::describe(admin, *node_id).await?)?;
    }
    let moved = reassign(admin, node_ids, Vec::new(), pace, progress).await;
    for node_id in node_ids {
        let node = nodes::describe(admin, *node_id).await?;
        // An automatic rebalance resumes once the nodes are empty, and may replace the last moves. That is no failure.
        if let Err(stuck) = nodes::ensure_emptied(&node) {
            return Err(moved.err().unwrap_or(stuck));
        }
    }
    Ok(())
}

async fn unregister(admin: &AdminClient, node_id: i32, progress: &mut Progress<'_>) -> Result<(), CliError> {
    nodes::wait_until_fenced(admin, node_id, progress).await?;

    // The controller checks the node's replicas itself, but not its vote. The plan may be days old by now.
    let status = quorum::wait_for_change(admin, &ChangeQuorumRequest::default(), progress).await?;
    if status.voters.iter().any(|voter| voter.node_id == node_id) {
        let message = format!("node {node_id} is a voter, so it was not removed");
        return Err(CliError::refused(message).with_hint("run the command without --finish first"));
    }
    nodes::unregister(admin, node_id, progress).await.map(drop)
}

fn format_plan(plan: &Plan, args: &ResizeArgs) -> String {
    let size = args.to;
    if *plan == Plan::default() {
        return format!("nothing to do for a size of {size}\n");
    }
    let is_dry_run = args.dry_run.is_set();
    let changes = [
        (&plan.readmitted, "would readmit", "readmitted"),
        (&plan.drained, "would drain", "drained"),
        (&plan.removed, "would remove", "removed"),
        (&plan.not_started, "cannot yet readmit", "cannot yet readmit"),
    ];
    let mut lines = Vec::new();
    for (ids, planned, done) in changes.into_iter().filter(|(ids, ..)| !ids.is_empty()) {
        lines.push(format!("{} node(s) {}", if is_dry_run { planned } else { done }, join_ids(ids)));
    }

    let mut text = lines.join("\n");
    let finish = format!("run `dohle cluster resize --to {size} --finish`");
    if !is_dry_run && !plan.drained.is_empty() {
        text += &format_hint(&format!("stop the nodes above {size}, and {finish}"));
    }
    if !is_dry_run && !plan.not_started.is_empty() {
        text += &format_hint(&format!("start node(s) {}, and {finish}", join_ids(&plan.not_started)));
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster of `size` nodes with replicas, of which the first three are voters.
    fn survey(size: i32) -> Survey {
        let state = i32::from(NodeState::Active);
        let node =
            |node_id| Node { node_id, state, is_broker: true, is_controller: true, replicas: 4, ..Node::default() };
        Survey {
            nodes: (1..=size).map(node).collect(),
            voters: (1..=size.min(3)).collect(),
            configured_voters: 3,
            absent: Vec::new(),
            widest: Some((3, "orders".to_owned())),
        }
    }

    /// Returns a cluster of five nodes after the first step of a resize to three.
    fn prepared() -> Survey {
        let mut prepared = survey(5);
        for node in &mut prepared.nodes[3..] {
            node.draining = true;
            node.awaits_readmission = true;
            node.replicas = 0;
        }
        prepared
    }

    #[track_caller]
    fn assert_refused(survey: &Survey, size: i32, finish: bool, reason: &str) {
        let error = make_plan(survey, size, finish).unwrap_err();
        assert!(error.exit == Exit::Unsafe && error.message.contains(reason), "{error:?}");
    }

    #[test]
    fn a_small_cluster_may_keep_its_size_but_not_shrink() {
        for size in [1, 2, 3] {
            assert_eq!(make_plan(&survey(1), size, false), Ok(Plan::default()));
        }
        assert_refused(&survey(2), 1, false, "at least 3");
        assert_refused(&survey(5), 2, false, "at least 3");
    }

    #[test]
    fn the_nodes_that_stay_must_be_able_to_take_all_replicas_and_votes() {
        assert_eq!(make_plan(&survey(5), 3, false), Ok(Plan { drained: vec![4, 5], ..Plan::default() }));
        assert_refused(&Survey { widest: Some((4, "wide".to_owned())), ..survey(5) }, 3, false, "topic wide has 4");
        assert_refused(&Survey { voters: vec![1, 2, 9], ..survey(5) }, 3, false, "node 9 is a voter");

        let mut drained = survey(5);
        drained.nodes[1].draining = true;
        assert_refused(&drained, 3, false, "only 2 broker(s)");

        let with_standby = || Survey { voters: vec![1, 2, 5], ..survey(5) };
        assert!(make_plan(&with_standby(), 3, false).is_ok());
        let obstacles: [fn(&mut Node); 3] = [
            |node| node.is_controller = false,
            |node| node.is_barred_from_quorum = true,
            |node| node.state = NodeState::Fenced.into(),
        ];
        for obstacle in obstacles {
            let mut cluster = with_standby();
            obstacle(&mut cluster.nodes[2]);
            assert_refused(&cluster, 3, false, "only 2 node(s) that can vote");
        }

        let mut strays = survey(5);
        strays.nodes[3].unclaimed_strays = 1;
        assert_refused(&strays, 3, false, "stray replica");
        strays.nodes[3].state = NodeState::Fenced.into();
        assert!(format!("{:?}", make_plan(&strays, 3, false)).contains("dohle node remove 4 --yes"));

        let mut sole_copy = survey(5);
        sole_copy.nodes[4].sole_deleted_replicas = 1;
        assert_refused(&sole_copy, 3, false, "deleted topics");
    }

    #[test]
    fn only_retired_nodes_without_a_replica_or_a_vote_are_removed() {
        assert_eq!(make_plan(&prepared(), 3, false), Ok(Plan::default()));
        assert_eq!(make_plan(&prepared(), 3, true), Ok(Plan { removed: vec![4, 5], ..Plan::default() }));
        let changes: [fn(&mut Survey); 3] =
            [|it| it.nodes[4].replicas = 1, |it| it.nodes[4].awaits_readmission = false, |it| it.voters.push(5)];
        for change in changes {
            let mut changed = prepared();
            change(&mut changed);
            assert_refused(&changed, 3, true, "node 5 is not ready");
            assert_eq!(make_plan(&changed, 3, false), Ok(Plan { drained: vec![5], ..Plan::default() }));
        }
    }

    #[test]
    fn each_voter_is_replaced_before_the_next_one_leaves_and_the_result_is_verified() {
        let plan = Plan { drained: vec![4, 5], ..Plan::default() };
        let wait = Action::AwaitVoters(3);
        let ending = [Action::RemoveVoter(4), wait, Action::RemoveVoter(5), wait, Action::Verify];
        assert!(list_actions(&plan, 3, 3).ends_with(&ending));
    }

    #[test]
    fn a_rerun_waits_for_the_voter_that_an_interrupted_resize_left_missing() {
        let mut interrupted = Survey { voters: vec![1, 2], ..prepared() };
        interrupted.nodes[2].state = NodeState::Fenced.into();
        assert_eq!(interrupted.required_voters(3), 3);
        assert_eq!(list_actions(&Plan::default(), 2, 3), [Action::AwaitVoters(3)]);

        interrupted.nodes[2].is_controller = false;
        assert_eq!(interrupted.required_voters(3), 2);
        assert_eq!(Survey { voters: vec![1], configured_voters: 1, ..survey(5) }.required_voters(3), 1);
    }

    #[test]
    fn growing_readmits_retired_and_removed_nodes_but_keeps_an_ordinary_drain() {
        let mut cluster = Survey { absent: vec![6], ..prepared() };
        cluster.nodes[1].draining = true;
        let first = Plan { readmitted: vec![4, 5], not_started: vec![6], ..Plan::default() };
        assert_eq!(make_plan(&cluster, 6, false), Ok(first));
        assert_eq!(make_plan(&cluster, 6, true), Ok(Plan { readmitted: vec![4, 5, 6], ..Plan::default() }));
    }
}
