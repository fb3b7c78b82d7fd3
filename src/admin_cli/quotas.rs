//! `dohle quota set|unset|list`.

use std::collections::BTreeMap;
use std::slice;

use clap::{ArgGroup, Args, Subcommand};

use super::dry_run::DryRun;
use super::listing::print_stream;
use super::target::AdminClient;
use super::{configs, render, users};
use crate::base::error::HintedError;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::config::Quantity;
use crate::grpc::admin::quotas_client::QuotasClient;
use crate::grpc::admin::{AlterQuotaRequest, ListQuotasRequest, Quota, QuotaEntity};

/// The only quota of IP addresses. Users and client ids cannot have it.
const ADDRESS_QUOTA: &str = "connection_creation_rate";

#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Limit what a user, client id or IP address may use on each broker
    #[command(after_help = "\
The quotas are producer_byte_rate, consumer_byte_rate, request_percentage and controller_mutation_rate.
An IP address has only connection_creation_rate.

Examples:
  dohle quota set --user alice producer_byte_rate=1MiB/s consumer_byte_rate=2MiB/s
  dohle quota set --default-user request_percentage=50  # Limit each user who has no quota of their own
  dohle quota set --ip 10.0.0.7 connection_creation_rate=20")]
    Set {
        #[command(flatten)]
        entity: EntityArgs,
        /// Quotas to set
        #[arg(required = true, value_name = "QUOTA=LIMIT", value_parser = parse_limit)]
        limits: Vec<(String, f64)>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove quotas
    #[command(after_help = "Examples:\n  dohle quota unset --user alice producer_byte_rate")]
    Unset {
        #[command(flatten)]
        entity: EntityArgs,
        /// Quotas to remove
        #[arg(required = true, value_name = "QUOTA")]
        quotas: Vec<String>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// List all quotas
    #[command(after_help = "Examples:\n  dohle quota list")]
    List,
}

/// The clients that a quota applies to.
#[derive(Args)]
#[command(group = ArgGroup::new("entity").required(true).multiple(true))]
pub(crate) struct EntityArgs {
    /// Select a user
    #[arg(long, group = "entity", value_name = "NAME", value_parser = users::parse_user_name)]
    user: Option<String>,
    /// Select each user who has no quota of their own
    #[arg(long, group = "entity", conflicts_with = "user")]
    default_user: bool,
    /// Select a client id
    #[arg(long, group = "entity", value_name = "ID")]
    client_id: Option<String>,
    /// Select each client id that has no quota of its own
    #[arg(long, group = "entity", conflicts_with = "client_id")]
    default_client_id: bool,
    /// Select an IP address
    #[arg(long, group = "entity", value_name = "ADDRESS")]
    ip: Option<String>,
    /// Select each IP address that has no quota of its own
    #[arg(long, group = "entity", conflicts_with = "ip")]
    default_ip: bool,
}

pub(super) fn parse_limit(text: &str) -> Result<(String, f64), HintedError> {
    let (key, value) = parse_key_value(text)?;
    let limit = match (value.parse::<f64>(), Quantity::of(&key)) {
        (Ok(plain), _) => plain,
        (Err(_), Some(quantity)) => quantity.parse(&value).map_err(|error| error.to_string())? as f64,
        (Err(_), None) => return Err(format!("{value:?} is not a number").into()),
    };
    Ok((key, limit))
}

pub(super) async fn run(
    command: QuotaCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = QuotasClient::new(admin.channel());
    let (entity, set, unset, dry_run) = match command {
        QuotaCommand::List => {
            print_stream(client.list(ListQuotasRequest {}), format_quotas, admin, output, console).await?;
            return Ok(String::new());
        }
        QuotaCommand::Set { entity, limits, dry_run } => (entity, configs::to_unique_map(limits)?, Vec::new(), dry_run),
        QuotaCommand::Unset { entity, quotas, dry_run } => (entity, BTreeMap::new(), quotas, dry_run),
    };
    if entity.ip.is_none() && !entity.default_ip && set.keys().chain(&unset).any(|key| key == ADDRESS_QUOTA) {
        let error = CliError::usage(format!("{ADDRESS_QUOTA} applies only to IP addresses"));
        return Err(error.with_hint("select the clients with `--ip ADDRESS` or `--default-ip`"));
    }
    let entity = Some(QuotaEntity {
        user: entity.user,
        is_default_user: entity.default_user,
        client_id: entity.client_id,
        is_default_client_id: entity.default_client_id,
        ip: entity.ip,
        is_default_ip: entity.default_ip,
    });
    let validate_only = dry_run.is_set();
    let quota = admin.call(client.alter(AlterQuotaRequest { entity, set, unset, validate_only })).await?;
    let table = format_quotas(slice::from_ref(&quota)).render();
    Ok(render(&quota, output, |quota| match (quota.limits.is_empty(), validate_only) {
        (true, false) => "these clients have no quota of their own now\n".to_owned(),
        (true, true) => "these clients would have no quota of their own\n".to_owned(),
        (false, false) => table,
        (false, true) => format!("these clients would have these quotas:\n{table}"),
    }))
}

fn format_quotas(quotas: &[Quota]) -> TextTable {
    let cell = |name: &Option<String>, is_default| match name {
        None if is_default => "<default>".to_owned(),
        _ => printable(name.as_deref().unwrap_or_default()),
    };
    let mut table = TextTable::new(["USER", "CLIENT-ID", "IP", "QUOTA", "LIMIT"]);
    for Quota { entity, limits } in quotas {
        let entity = entity.clone().unwrap_or_default();
        let user = cell(&entity.user, entity.is_default_user);
        let client_id = cell(&entity.client_id, entity.is_default_client_id);
        let ip = cell(&entity.ip, entity.is_default_ip);
        for (key, limit) in limits {
            table.push([user.clone(), client_id.clone(), ip.clone(), key.clone(), limit.to_string()]);
        }
    }
    table
}
