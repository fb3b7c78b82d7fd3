//! The commands that manage a cluster through the admin port of any node. Each command group has its own module.
//!
//! JSON output mirrors the messages and field names of `proto/admin.proto`, and streams print one object per line.

mod confirm;
mod deleted_topics;
mod disk_commands;
mod disk_moves;
mod disk_planner;
mod disks;
mod dry_run;
mod failover;
mod findings;
mod listing;
mod login;
mod target;
mod throttle;
mod tiering_off;

mod acls;
mod apply;
mod audit;
mod can_stop;
mod cluster;
mod configs;
mod dead_letters;
mod debug;
mod events;
mod explain;
mod groups;
mod health;
mod mirrors;
mod nodes;
mod operator;
mod partitions;
mod quorum;
mod quotas;
mod readiness;
mod rebalance;
mod record_format;
mod records;
mod recovery;
mod remote;
mod remote_restore;
mod replay;
mod resize;
mod restart;
mod schemas;
mod secure;
mod strays;
mod top;
mod topic_changes;
mod topic_views;
mod topics;
mod transactions;
mod tree;
mod usage;
mod users;

#[cfg(test)]
mod tests;

use clap::{Args, Subcommand};

pub(crate) use self::apply::DevelopmentFile;
pub(crate) use self::configs::{ClusterAccess, Owner, SettingCommand};
pub(crate) use self::operator::Operator;
pub(crate) use self::restart::RestartArgs;
use crate::cli_core::error::CliError;

use crate::base::World;
use crate::cli_core::console::{Console, Exit};
use crate::host;
use quorum::QuorumCommand;
use recovery::MetadataCommand;
use target::{AdminClient, Target, id_or_none, join_ids, render, to_json};

#[derive(Subcommand)]
pub(crate) enum AdminCommand {
    /// Show the cluster's nodes, active controller and partition health
    Status(cluster::StatusCommand),
    /// Runs `dohle lab restart`, which is parsed as a subcommand of `dohle lab`.
    #[command(skip)]
    RestartLab(RestartArgs),
    /// Check, resize, restore, upgrade and secure the cluster
    Cluster(WithTarget<cluster::ClusterCommand>),
    /// Manage the controller quorum that replicates the cluster metadata
    Quorum(WithTarget<QuorumCommand>),
    /// Browse the cluster metadata and its history, back it up or restore it
    Metadata(WithTarget<MetadataCommand>),
    /// List, drain and remove nodes
    Node(WithTarget<nodes::NodeCommand>),
    /// Balance partition replicas across brokers
    Rebalance(WithTarget<rebalance::RebalanceCommand>),
    /// Move a partition, or elect partition leaders
    Partition(WithTarget<partitions::PartitionCommand>),
    /// Create, list, describe, alter and delete topics
    Topic(WithTarget<topics::TopicCommand>),
    /// List, register, check and delete the schemas in the built-in schema registry
    Schema(WithTarget<schemas::SchemaCommand>),
    /// Show the busiest topics, partitions and clients, live
    Top(top::TopArgs),
    /// List, adopt or purge replicas whose topic is missing from the metadata
    Stray(WithTarget<strays::StrayCommand>),
    /// Copy topics from another cluster at the same offsets, and promote the copies
    Mirror(WithTarget<mirrors::MirrorCommand>),
    /// Show, check and claim the object store of tiered topics
    Remote(WithTarget<remote::RemoteCommand>),
    /// List, describe, reset and delete consumer, share and streams groups
    Group(WithTarget<groups::GroupCommand>),
    /// List, describe, abort and commit transactions
    Transaction(WithTarget<transactions::TransactionCommand>),
    /// Create, list and delete users, and change their passwords
    User(WithTarget<users::UserCommand>),
    /// Grant, deny, list and explain access to topics and other resources
    Acl(WithTarget<acls::AclCommand>),
    /// Limit the throughput and request rate of clients
    Quota(WithTarget<quotas::QuotaCommand>),
    /// Make topics, settings, users, ACLs, quotas and schemas match a file
    Apply(apply::ApplyArgs),
    /// Print the topics, settings, users, ACLs, quotas and schemas as a file for `dohle apply`
    Export(apply::ExportArgs),
    /// Find out why the cluster, a node, a topic, a partition or a group is in its current state
    Explain(WithTarget<explain::ExplainCommand>),
    /// Print changes to leaders, ISRs, nodes, topics and the active controller
    Events(events::EventsArgs),
    /// Print the logins, denials and changes in the audit log
    Audit(audit::AuditArgs),
    /// Collect what is needed to investigate a problem
    Debug(WithTarget<debug::DebugCommand>),
    /// Check whether a node is ready; exit with status 1 if it is not
    Health(health::HealthArgs),
}

/// A subcommand together with the shared `--admin` and `--output` flags.
#[derive(Args)]
pub(crate) struct WithTarget<Command: Subcommand> {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(command: AdminCommand, world: &World, console: &mut Console) -> Exit {
    let output = command.target().output;
    let runtime = match host::control_runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            console.print_error(format!("failed to start the async runtime: {error}"), output);
            return Exit::Failed;
        }
    };
    let resource = command.resource();
    let is_status = matches!(
        command,
        AdminCommand::Status(_) | AdminCommand::Cluster(WithTarget { command: cluster::ClusterCommand::Status(_), .. })
    );
    match runtime.block_on(dispatch(command, world, console)) {
        Ok(()) => Exit::Success,
        Err(mut error) => {
            let exit = error.exit;
            if let Some(resource) = resource.filter(|_| exit == Exit::NotFound) {
                error = error.or_hint(format!("run `dohle {resource} list`"));
            }
            console.print_error(if is_status { error } else { error.or_outage_hint() }, output);
            exit
        }
    }
}

async fn dispatch(command: AdminCommand, world: &World, console: &mut Console) -> Result<(), CliError> {
    let output = command.target().output;
    // These commands either work offline or open their own connections.
    match command {
        AdminCommand::Status(cluster::StatusCommand { args, target }) => {
            return cluster::print_status(&args, &target, world, console).await;
        }
        AdminCommand::RestartLab(args) => return restart::run(&args, world, console).await,
        AdminCommand::Apply(args) => return Box::pin(apply::run(&args, world, console)).await,
        AdminCommand::Cluster(WithTarget { command, target }) => {
            return cluster::run(command, &target, world, console).await;
        }
        AdminCommand::Node(WithTarget { command: nodes::NodeCommand::CanStop(args), target }) => {
            return Box::pin(can_stop::run(&args, &target, world, console)).await;
        }
        AdminCommand::Quorum(WithTarget { command: QuorumCommand::Recover(args), .. }) => {
            return recovery::recover(&args, world, output, console).await;
        }
        AdminCommand::Metadata(WithTarget { command: MetadataCommand::Restore(args), .. }) => {
            return recovery::restore(&args, world, output, console).await;
        }
        _ => {}
    }
    let address = command.target().address(host::environment());
    // A health check must not report the readiness of another node.
    let address = if matches!(command, AdminCommand::Health(_)) { address.first() } else { address };
    let admin = AdminClient::connect(address, world).await?;
    let text = match command {
        AdminCommand::Metadata(WithTarget { command: MetadataCommand::Backup { file }, .. }) => {
            recovery::backup(&file, &admin, world, output).await?
        }
        AdminCommand::Metadata(WithTarget { command: MetadataCommand::History(command), .. }) => {
            return events::run_history(command, &admin, world, output, console).await;
        }
        AdminCommand::Metadata(WithTarget { command: MetadataCommand::Tree(command), .. }) => {
            tree::run(&command, &admin, output, console).await?
        }
        AdminCommand::Status(_)
        | AdminCommand::RestartLab(_)
        | AdminCommand::Apply(_)
        | AdminCommand::Cluster(_)
        | AdminCommand::Metadata(_) => {
            unreachable!("this command should have been handled earlier in `dispatch`")
        }
        AdminCommand::Quorum(args) => quorum::run(args.command, &admin, output, console).await?,
        AdminCommand::Node(args) => nodes::run(args.command, &admin, output, console).await?,
        AdminCommand::Rebalance(args) => rebalance::run(args.command, &admin, output, console).await?,
        AdminCommand::Partition(args) => partitions::run(args.command, &admin, output, console).await?,
        AdminCommand::Topic(args) => topics::run(args.command, &admin, world, output, console).await?,
        AdminCommand::Schema(args) => schemas::run(args.command, &admin, world, output, console).await?,
        AdminCommand::Top(args) => return top::run(&args, &admin, world, console).await,
        AdminCommand::Stray(args) => strays::run(args.command, &admin, output, console).await?,
        AdminCommand::Mirror(args) => Box::pin(mirrors::run(args.command, &admin, world, output, console)).await?,
        AdminCommand::Remote(args) => Box::pin(remote::run(args.command, &admin, output, console)).await?,
        AdminCommand::Group(args) => groups::run(args.command, &admin, world, output, console).await?,
        AdminCommand::Transaction(args) => transactions::run(args.command, &admin, output, console).await?,
        AdminCommand::User(args) => {
            admin.reject_downgrade()?; // the request may contain a new user's credentials
            users::run(args.command, &admin, world, output, console).await?
        }
        AdminCommand::Acl(args) => acls::run(args.command, &admin, output, console).await?,
        AdminCommand::Quota(args) => quotas::run(args.command, &admin, output, console).await?,
        AdminCommand::Export(_) => return Box::pin(apply::export(&admin, output, console)).await,
        AdminCommand::Explain(args) => explain::run(args.command, &admin, output).await?,
        AdminCommand::Events(args) => return events::run(&args, &admin, world, console).await,
        AdminCommand::Audit(args) => return audit::run(&args, admin, world, console).await,
        AdminCommand::Debug(args) => return Box::pin(debug::run(args.command, &admin, world, output, console)).await,
        AdminCommand::Health(args) => health::run(&args, &admin).await?,
    };
    console.print_report(&text);
    admin.warn_if_stale(console);
    Ok(())
}

impl AdminCommand {
    /// Returns the kind of resource that this command looks up. "Not found" errors suggest `dohle <resource> list`.
    fn resource(&self) -> Option<&'static str> {
        match self {
            Self::Quorum(WithTarget { command: QuorumCommand::Recover(_), .. }) => None,
            Self::Quorum(_) | Self::Node(_) | Self::Audit(_) => Some("node"),
            Self::Topic(_) => Some("topic"),
            Self::Group(WithTarget { command: groups::GroupCommand::Reset(args), .. }) => Some(args.resource()),
            Self::Group(_) => Some("group"),
            Self::Explain(args) => Some(args.command.resource()),
            Self::Schema(_) => Some("schema"),
            Self::Top(_) | Self::Partition(_) | Self::Remote(_) => Some("topic"),
            Self::Stray(_) => Some("stray"),
            Self::Mirror(_) => Some("mirror"),
            Self::Transaction(_) => Some("transaction"),
            Self::User(_) => Some("user"),
            Self::Acl(_) => Some("acl"),
            Self::Quota(_) => Some("quota"),
            Self::Status(_) | Self::RestartLab(_) | Self::Debug(_) | Self::Apply(_) | Self::Export(_) => None,
            Self::Cluster(_) | Self::Metadata(_) | Self::Rebalance(_) | Self::Events(_) | Self::Health(_) => None,
        }
    }

    fn target(&self) -> &Target {
        match self {
            Self::Status(args) => &args.target,
            Self::RestartLab(args) => &args.target,
            Self::Cluster(args) => &args.target,
            Self::Quorum(args) => &args.target,
            Self::Metadata(args) => &args.target,
            Self::Node(args) => &args.target,
            Self::Rebalance(args) => &args.target,
            Self::Partition(args) => &args.target,
            Self::Topic(args) => &args.target,
            Self::Schema(args) => &args.target,
            Self::Top(args) => &args.target,
            Self::Stray(args) => &args.target,
            Self::Mirror(args) => &args.target,
            Self::Remote(args) => &args.target,
            Self::Group(args) => &args.target,
            Self::Transaction(args) => &args.target,
            Self::User(args) => &args.target,
            Self::Acl(args) => &args.target,
            Self::Quota(args) => &args.target,
            Self::Apply(args) => &args.target,
            Self::Export(args) => &args.target,
            Self::Explain(args) => &args.target,
            Self::Events(args) => &args.target,
            Self::Audit(args) => &args.target,
            Self::Debug(args) => &args.target,
            Self::Health(args) => &args.target,
        }
    }
}
