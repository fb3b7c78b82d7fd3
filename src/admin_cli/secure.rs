//! `dohle cluster secure`, which locks a running cluster.
//!
//! The server decides whether a step is safe, so this command only repeats its request until the cluster has reached
//! the stage. It keeps no state, and can be interrupted and run again at any time.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use super::dry_run::DryRun;
use super::target::{AdminClient, Target};
use super::{acls, join_ids, render};
use crate::base::World;
use crate::base::error::{HintedError, format_hint};
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::acls_client::AclsClient;
use crate::grpc::admin::mirrors_client::MirrorsClient;
use crate::grpc::admin::users_client::UsersClient;
use crate::grpc::admin::{
    AwaitedNode, DescribeCapabilitiesRequest, DescribeSecurityRequest, ListAclsRequest, ListMirrorsRequest,
    ListUsersRequest, SecureRequest, SecurityStatus, SecuritySummary,
};
use crate::host;
use crate::metadata::security::{ADMIN_USER, SecurityStage};
use crate::security::Principal;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a request may be rejected in a row. A request fails if the admin port locks while it is on its way.
const MAX_REJECTIONS: usize = 5;

#[derive(Args)]
pub(crate) struct SecureArgs {
    /// Show each node's progress and the remaining plaintext or anonymous clients, without changing anything
    #[arg(long, conflicts_with_all = ["require_tls", "enforce_acls", "force", "dry_run"])]
    status: bool,
    /// Reject plaintext Kafka clients, and anonymous callers of the registry and /metrics; this cannot be undone
    #[arg(long)]
    require_tls: bool,
    /// Reject the requests that no ACL allows; this cannot be undone
    #[arg(long)]
    enforce_acls: bool,
    /// Continue even if clients would be cut off
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    dry_run: DryRun,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Maximum time to wait for the nodes, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
}

impl SecureArgs {
    fn goal(&self) -> SecurityStage {
        match self {
            Self { enforce_acls: true, .. } => SecurityStage::Locked,
            Self { require_tls: true, .. } => SecurityStage::ClientTlsRequired,
            _ => SecurityStage::Audit,
        }
    }
}

pub(super) async fn run(
    args: &SecureArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let admin = connect(target, world).await?;
    let before = describe(&admin).await?;
    if args.status {
        console.print(&render(&before, target.output, format_status));
        return Ok(());
    }
    let was_open = !has_reached(&before, SecurityStage::Audit);
    if was_open {
        check_later_access(&admin, &before).await?;
    }
    if args.dry_run.is_set() {
        return preview(args, &admin, target.output).await.map(|text| console.print(&text));
    }
    let effects = describe_effects(&before, args.goal());
    if !effects.is_empty() {
        console.confirm(&format!("{effects}This cannot be undone. Continue?"), args.yes)?;
    }

    let had_admin = was_open && has_admin_user(&connect(target, world).await?).await?;
    let result = advance(args, target, world, console).await;

    // A later step does not repeat the warning, because it would name the users that the operator has created since.
    // A run that fails after the `audit` stage must therefore print it too.
    if was_open || args.goal() == SecurityStage::Audit {
        let warned = warn_about_existing_access(target, world, was_open, had_admin, console).await;
        if result.is_ok() {
            warned?;
        }
    }
    console.print(&render(&result?, target.output, format_status));
    Ok(())
}

async fn describe(admin: &AdminClient) -> Result<SecurityStatus, CliError> {
    admin.call(admin.cluster_client().describe_security(DescribeSecurityRequest {})).await
}

fn has_reached(status: &SecurityStatus, stage: SecurityStage) -> bool {
    SecurityStage::from_name(&status.stage) >= Some(stage)
}

/// Fails unless the caller can still administer the cluster after the `audit` stage, which cannot be undone.
async fn check_later_access(admin: &AdminClient, status: &SecurityStatus) -> Result<(), CliError> {
    let caller = admin.call(admin.cluster_client().describe_capabilities(DescribeCapabilitiesRequest {})).await?;
    // The stage replaces the password of `admin`, so a login under that name proves nothing.
    if caller.is_super_user && Principal::name_of(&caller.principal) != Some(ADMIN_USER) {
        return Ok(());
    }

    // A node whose port is open has no --secret-file, so it looks for the secret in its data directory.
    let node_id = caller.node_id;
    let node = status.nodes.iter().find(|node| node.node_id == node_id && !caller.is_locked);
    let data_dir = node.and_then(|node| Path::new(&node.secret_file).parent()).and_then(Path::to_str);
    let data_dir = data_dir.map_or_else(|| "its data directory".to_owned(), printable);
    let message = format!(
        "this command has not found the admin.token of node {node_id}, so it could not log in once the admin port is \
         locked; nothing was changed"
    );
    let hint = format!(
        "run `dohle cluster secure` on the machine of node {node_id}, as the node's user, without --command-config, \
         and with DOHLE_DATA_DIR set to {data_dir}"
    );
    Err(CliError::refused(message).with_hint(hint))
}

/// Describes whom each remaining stage up to `goal` affects.
fn describe_effects(status: &SecurityStatus, goal: SecurityStage) -> String {
    let is_ahead = |stage: SecurityStage| stage <= goal && !has_reached(status, stage);
    let mut text = String::new();
    if is_ahead(SecurityStage::Audit) {
        text += "The peer port will accept only nodes, and the admin port will require a login.\n";
    }
    if is_ahead(SecurityStage::Audit) && goal == SecurityStage::Audit {
        text += "Kafka clients, schema registry clients and Prometheus keep their access until --require-tls.\n";
        let strict = status.nodes.iter().filter(|node| node.locks_metrics_at_audit);
        let strict: Vec<i32> = strict.map(|node| node.node_id).collect();
        if !strict.is_empty() {
            text += &format!("As an exception, /metrics will require a login on these nodes: {}.\n", join_ids(&strict));
        }
    }
    if is_ahead(SecurityStage::ClientTlsRequired) {
        text += "Kafka clients, schema registry clients and Prometheus will need TLS and a login.\n";
    }
    if is_ahead(SecurityStage::Locked) {
        text += "Kafka clients, schema registry clients and Prometheus will be denied what no ACL allows.\n";
    }
    text
}

/// Connects without failover, because the node that receives the first request may create the cluster secret.
async fn connect(target: &Target, world: &World) -> Result<AdminClient, CliError> {
    AdminClient::connect(target.address(host::environment()).first(), world).await
}

/// Validates the next step, and describes what the command would do. Later steps depend on the effects of that one.
async fn preview(args: &SecureArgs, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let goal = args.goal();
    let validate_only = args.dry_run.is_set();
    let request = SecureRequest { stage: goal.name().to_owned(), force: args.force, validate_only };
    let status = admin.call(admin.cluster_client().secure(request)).await?;
    let effects = describe_effects(&status, goal);
    Ok(render(&status, output, |SecurityStatus { stage, nodes, waiting_for, .. }| {
        if has_reached(&status, goal) {
            return format!("the cluster is already at stage {stage}\n");
        }
        let is_new = nodes.iter().all(|node| node.secret_fingerprint.is_none());
        let secret = if is_new { "would create a cluster secret on this node, which every node needs\n" } else { "" };
        let awaited = waiting_for.iter().filter(|node| !is_new || node.hint.is_some());
        let awaited: String = awaited.map(|node| format!("{}\n", format_awaited(node))).collect();
        format!("{secret}would advance the cluster from stage {stage} to stage {}\n{effects}{awaited}", goal.name())
    }))
}

/// Repeats the request until every node has confirmed the stage that `args` selects.
async fn advance(
    args: &SecureArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<SecurityStatus, CliError> {
    let goal = args.goal();
    let start = Instant::now();
    let mut rejections = 0;
    let mut reported = Vec::<String>::new();
    loop {
        // Each attempt connects again, because the admin port starts to require credentials at the `audit` stage.
        let attempt = async {
            let admin = connect(target, world).await?;
            let request = SecureRequest { stage: goal.name().to_owned(), force: args.force, validate_only: false };
            admin.call(admin.cluster_client().secure(request)).await
        };
        let obstacle = match attempt.await {
            Ok(status) => {
                rejections = 0;
                report_progress(&status, &mut reported, target.output, console);
                if status.waiting_for.is_empty() && SecurityStage::from_name(&status.stage) >= Some(goal) {
                    return Ok(status);
                }
                timeout_error(&status)
            }
            Err(error) => {
                rejections += usize::from(error.exit != Exit::CannotConnect);
                if reported.is_empty() || error.exit == Exit::Unsafe {
                    return Err(error);
                }
                if rejections > MAX_REJECTIONS {
                    return Err(error.with_hint("then run this command again to continue"));
                }
                error
            }
        };
        if start.elapsed() >= Duration::from_secs(args.timeout) {
            return Err(obstacle);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints the stage and each problem that needs the operator, unless it is in `reported` already.
fn report_progress(status: &SecurityStatus, reported: &mut Vec<String>, output: Output, console: &mut Console) {
    let problems = status.waiting_for.iter().filter(|node| node.hint.is_some()).map(format_awaited);
    for line in [format!("stage: {}", status.stage)].into_iter().chain(problems) {
        if !reported.contains(&line) {
            if output == Output::Table {
                console.eprintln(&line);
            }
            reported.push(line);
        }
    }
}

fn describe_awaited(AwaitedNode { node_id, reason, hint }: &AwaitedNode) -> HintedError {
    HintedError { message: format!("waiting for node {node_id}: {reason}"), hints: Vec::from_iter(hint.clone()) }
}

fn format_awaited(node: &AwaitedNode) -> String {
    describe_awaited(node).to_string()
}

fn timeout_error(status: &SecurityStatus) -> CliError {
    let mut error = HintedError::new(format!("timed out at stage {}", status.stage));
    for node in &status.waiting_for {
        error = error.followed_by(HintedError::new("\n")).followed_by(describe_awaited(node));
    }
    CliError::failed(error).with_hint("run this command again to continue")
}

/// Returns whether someone has created the user `admin` in the open cluster. The `audit` stage replaces that user with
/// the built-in one, so this must be called before.
async fn has_admin_user(admin: &AdminClient) -> Result<bool, CliError> {
    let users = admin.call_stream(UsersClient::new(admin.channel()).list(ListUsersRequest {})).await?;
    Ok(users.iter().any(|user| user.name == ADMIN_USER))
}

/// Lists the users and ACLs. From the `audit` stage on only administrators can add any, so the lists are complete.
///
/// If the cluster `was_open` when the command started, nothing in the lists is newer than that stage. Otherwise the
/// command may be resuming a run that was interrupted before it could print them.
async fn warn_about_existing_access(
    target: &Target,
    world: &World,
    was_open: bool,
    had_admin: bool,
    console: &mut Console,
) -> Result<(), CliError> {
    const WARNING: &str = "warning: anyone could create users and ACLs while the cluster was open; check these";
    let admin = connect(target, world).await?;
    let status = describe(&admin).await?;
    let is_due =
        if was_open { has_reached(&status, SecurityStage::Audit) } else { status.stage == SecurityStage::Audit.name() };
    if !is_due {
        return Ok(());
    }

    let users = admin.call_stream(UsersClient::new(admin.channel()).list(ListUsersRequest {})).await?;
    let others = users.iter().filter(|user| user.name != ADMIN_USER).map(|user| printable(&user.name));
    let replaced = had_admin.then(|| format!("{ADMIN_USER} (its password was replaced, and its sessions were ended)"));
    let users: Vec<_> = others.chain(replaced).collect();
    if !users.is_empty() {
        console.eprintln(&format!("\n{WARNING} users:\n{}\n", users.join("\n")));
    }
    let acls = admin.call_stream(AclsClient::new(admin.channel()).list(ListAclsRequest::default())).await?;
    if !acls.is_empty() {
        console.eprintln(&format!("\n{WARNING} ACLs:\n{}", acls::format_acls(&acls)));
    }
    let request = ListMirrorsRequest { only_metadata: true };
    let mirrors = admin.call(MirrorsClient::new(admin.channel()).list(request)).await?.mirrors;
    for mirror in mirrors.iter().filter(|mirror| mirror.is_paused) {
        let name = &mirror.name;
        let hint = format_hint(&format!("check `dohle mirror status {name}`, and then resume or delete the mirror"));
        console.eprintln(&format!("warning: mirror {name} is paused, because anyone could have changed it{hint}\n"));
    }
    if !was_open && (!users.is_empty() || !acls.is_empty()) {
        console.eprintln("note: this includes what you have created since the stage audit\n");
    }
    Ok(())
}

fn format_status(status: &SecurityStatus) -> String {
    let mut nodes = TextTable::new(["NODE", "STAGE", "SECRET", "PLAINTEXT-CLIENTS", "MISSING-ACLS"]);
    let mut clients = TextTable::new(["PLAINTEXT-CLIENT", "SERVICE", "HOST", "NODE"]);
    for node in &status.nodes {
        let id = node.node_id.to_string();
        let secret = node.secret_fingerprint.clone().unwrap_or_default();
        let [plaintext, missing] = [node.plaintext_clients.len(), node.missing_acls.len()].map(|it| it.to_string());
        nodes.push([id.clone(), node.stage.clone(), secret, plaintext, missing]);
        for client in &node.plaintext_clients {
            clients.push([printable(&client.client_id), client.service.clone(), client.host.clone(), id.clone()]);
        }
    }
    let mut sections = vec![nodes.render()];
    if status.nodes.iter().any(|node| !node.plaintext_clients.is_empty()) {
        sections.push(clients.render());
    }
    let awaited: String = status.waiting_for.iter().map(|node| format!("{}\n", format_awaited(node))).collect();
    sections.push(format!("{awaited}{}\n", next_step(status)));
    sections.join("\n")
}

fn next_step(status: &SecurityStatus) -> String {
    let text = match SecurityStage::from_name(&status.stage) {
        _ if status.is_locked => "the cluster is locked",
        Some(SecurityStage::Locked) => "not every node has confirmed the last stage, so some may still be open",
        Some(SecurityStage::ClientTlsRequired) => {
            "clients must log in, but ACLs are not enforced yet. Next:
  1. Review and run the commands that `dohle acl missing` prints.
  2. Run `dohle cluster secure --enforce-acls`."
        }
        Some(SecurityStage::Audit) => {
            "clients can now log in with SASL_SSL, but plaintext clients still have access. Next:
  1. Create a user for each client: `dohle user create NAME --client-properties FILE`.
  2. Restart each client with its file. Give schema registry clients and Prometheus a user and HTTPS too.
  3. Check that `dohle cluster secure --status` lists no client.
  4. Run `dohle cluster secure --require-tls`."
        }
        _ => return format!("the cluster is not locked{}", format_hint("run `dohle cluster secure`")),
    };
    text.to_owned()
}

/// Formats the security line of `dohle cluster status`.
pub(super) fn format_summary(summary: &SecuritySummary) -> String {
    let SecuritySummary { stage, is_locked, unconfirmed, has_authorizer } = summary;
    let is_open = stage == SecurityStage::Open.name();
    if *is_locked {
        "locked".to_owned()
    } else if is_open && *has_authorizer {
        "as configured, with ACLs".to_owned()
    } else if is_open {
        "open".to_owned()
    } else if unconfirmed.is_empty() {
        format!("converting, at stage {stage} (run `dohle cluster secure --status`)")
    } else {
        format!("unconfirmed by nodes {} (run `dohle cluster secure --status`)", join_ids(unconfirmed))
    }
}
