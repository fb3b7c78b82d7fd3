//! `dohle events`: prints recent cluster events, and streams new ones with `--follow`.

use clap::Args;

use super::calendar::format_utc;
use super::target::{AdminClient, CliError, Target};
use super::{id_or_none, join_ids, to_json};
use crate::cli::{Console, Output};
use crate::rpc::admin::event::Kind;
use crate::rpc::admin::events_client::EventsClient;
use crate::rpc::admin::{Acl, Event, WatchRequest};
use crate::rpc::words;

#[derive(Args)]
#[command(after_help = "\
Each node keeps the last few thousand events since it started. Timestamps are in UTC, from the queried node's clock.

Examples:
  dohle events                                                  # Print recent events
  dohle events --follow                                         # Stream new events until Ctrl-C
  dohle events --follow -o json | jq 'select(.leader_changed)'  # Stream only leader changes")]
pub(in crate::cli) struct EventsArgs {
    /// Keep running and print new events as they occur
    #[arg(short, long)]
    pub(super) follow: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

pub(super) async fn run(args: &EventsArgs, admin: &AdminClient, console: &mut Console) -> Result<(), CliError> {
    let mut client = EventsClient::new(admin.channel());
    let mut events = admin.call(client.watch(WatchRequest { follow: args.follow })).await?;
    let mut last_sequence = 0;
    while let Some(event) = events.message().await.map_err(|status| admin.status_error(&status))? {
        let missed = event.sequence.saturating_sub(last_sequence + 1);
        let line = match args.target.output {
            Output::Json => to_json(&event, serde_json::to_string),
            Output::Table if missed > 0 => {
                format!("({missed} events are no longer available)\n{}", format_event(&event))
            }
            Output::Table => format_event(&event),
        };
        if console.println(&line).is_err() {
            return Ok(()); // stdout was closed, for example by `head`
        }
        last_sequence = event.sequence;
    }
    Ok(())
}

pub(super) fn format_event(event: &Event) -> String {
    format!(
        "{}  {}",
        format_utc(event.timestamp_ms),
        event.kind.as_ref().map_or_else(|| "unknown event".to_owned(), describe)
    )
}

fn describe(kind: &Kind) -> String {
    match kind {
        Kind::LeaderChanged(e) => {
            let change = format_change(&id_or_none(e.before), &id_or_none(e.after), e.leader_epoch);
            format!("partition {topic}-{partition}: leader {change}", topic = e.topic, partition = e.partition)
        }
        Kind::IsrChanged(e) => {
            let (before, after, elr) = (format_ids(&e.before), format_ids(&e.after), format_ids(&e.elr));
            format!("partition {topic}-{id}: ISR {before} -> {after}, ELR {elr}", topic = e.topic, id = e.partition)
        }
        Kind::NodeChanged(e) => {
            let [before, after] = [e.before, e.after].map(words::node_state).map(|state| match state.as_str() {
                "unspecified" => "unregistered".to_owned(),
                _ => state,
            });
            let change = if before != after { format!("{before} -> {after}") } else { "updated".to_owned() };
            let draining = if e.draining { ", draining" } else { "" };
            let full: String = e.full_log_dirs.iter().map(|dir| format!(", {dir} is full")).collect();
            format!("node {node}: {change}{draining}{full}, epoch {epoch}", node = e.node_id, epoch = e.broker_epoch)
        }
        Kind::ControllerChanged(e) => {
            format!("controller: {}", format_change(&id_or_none(e.before), &e.after.to_string(), e.epoch))
        }
        Kind::TopicChanged(e) => {
            let (change, count) = (words::change(e.change), e.partitions);
            format!("topic {topic}: {change}, partitions {count}, id {id}", topic = e.topic, id = e.topic_id)
        }
        Kind::AclChanged(e) => {
            let Acl { resource_type, pattern_type, name, principal, host, operation, effect } =
                e.acl.clone().unwrap_or_default();
            let [name, principal, host] = [&name, &principal, &host].map(|text| text.escape_debug());
            let change = if e.is_deleted { "deleted" } else { "created" };
            format!(
                "acl {change}: {effect} {principal} from {host} to {operation} {pattern_type} {resource_type} {name}"
            )
        }
        Kind::UserChanged(e) if e.mechanisms.is_empty() => format!("user {}: deleted", e.name.escape_debug()),
        Kind::UserChanged(e) => {
            let change = if e.is_new { "created" } else { "credentials changed" };
            format!("user {}: {change}, mechanisms {}", e.name.escape_debug(), e.mechanisms.join(","))
        }
        Kind::QuotaChanged(e) => {
            format!("quota {}: {} {}", e.entity, e.key, if e.is_removed { "removed" } else { "set" })
        }
        Kind::SecurityStageChanged(e) => format!("security stage: {} -> {}", e.before, e.after),
    }
}

/// Describes a new epoch of a leader or controller. The old and the new node are shown only if they differ.
fn format_change(before: &str, after: &str, epoch: impl std::fmt::Display) -> String {
    if before == after { format!("epoch {epoch}") } else { format!("{before} -> {after}, epoch {epoch}") }
}

fn format_ids(nodes: &[i32]) -> String {
    format!("[{}]", join_ids(nodes))
}
