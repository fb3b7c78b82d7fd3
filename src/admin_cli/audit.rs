//! `dohle audit`: prints the audit events of all nodes.
//!
//! The command holds the cursor of each node, so it can continue without gaps or duplicates after any node restarts,
//! including the one that it is connected to.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use super::events::{Moment, parse_moment};
use super::target::{AdminClient, Target};
use super::{join_ids, to_json};
use crate::base::World;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::audit_client::AuditClient;
use crate::grpc::admin::{AuditCursor, AuditEvent, AuditFilter, AuditSource, ListAuditReply, ListAuditRequest};
use crate::grpc::limits::DEFAULT_EVENTS_AGE;
use crate::host;

/// How often `--follow` checks for new events, or tries to connect again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long `--follow` skips a node that could not be read. Each attempt on a frozen node delays the others' events.
const NODE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A column does not grow beyond this width. One long name would otherwise widen all the rows that follow it.
const MAX_COLUMN_WIDTH: usize = 40;

const HEADER: [&str; 11] =
    ["TIME", "NODE", "PRINCIPAL", "ADDRESS", "PORT", "CATEGORY", "ACTION", "RESOURCE", "RESULT", "COUNT", "DETAIL"];

#[derive(Args)]
#[command(after_help = "\
Prints the last hour by default. Times are in UTC. Exits with status 6 if events may be missing.
The log does not record what Kafka clients produce or consume.

Examples:
  dohle audit                               # Print recent events
  dohle audit --since 7d --resource orders  # Find out who did what to a topic
  dohle audit --principal alice --result denied
  dohle audit --follow -o json              # Stream events until Ctrl-C, one on each line")]
pub(crate) struct AuditArgs {
    /// Start a duration ago, such as 10m, or at a UTC time, such as 2024-03-01T12:30:00
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Moment>,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_moment, conflicts_with = "follow")]
    until: Option<Moment>,
    /// Print only the events of this principal, such as alice or User:alice
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Print only the events of clients with this IP address
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Print only the events of this category
    #[arg(long, value_parser = ["login", "denial", "change", "read", "audit"])]
    category: Option<String>,
    /// Print only the events whose action contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    action: Option<String>,
    /// Print only the events whose resource contains this text (case-sensitive)
    #[arg(long, value_name = "TEXT")]
    resource: Option<String>,
    /// Print only the events with this result
    #[arg(long, value_parser = ["ok", "denied", "failed", "unknown"])]
    result: Option<String>,
    /// Print only the events that this node recorded
    #[arg(long, value_name = "N")]
    node: Option<i32>,
    /// Keep running and print new events as they occur
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

impl AuditArgs {
    fn to_filter(&self, world: &World) -> AuditFilter {
        let now_ms = world.clock.now().0;
        // The start is resolved first, so that two equal durations never form a reversed period.
        let since_ms = self.since.map(|since| since.resolve(world).unwrap_or(now_ms));
        let until_ms = self.until.and_then(|until| until.resolve(world));
        let default_since_ms = until_ms.unwrap_or(now_ms).saturating_sub(DEFAULT_EVENTS_AGE.as_millis() as i64);
        AuditFilter {
            since_ms: Some(since_ms.unwrap_or(default_since_ms)),
            until_ms,
            principal: self.principal.clone().unwrap_or_default(),
            address: self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            category: self.category.clone().unwrap_or_default(),
            action: self.action.clone().unwrap_or_default(),
            resource: self.resource.clone().unwrap_or_default(),
            result: self.result.clone().unwrap_or_default(),
        }
    }
}

pub(super) async fn run(
    args: &AuditArgs,
    mut admin: AdminClient,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let filter = args.to_filter(world);
    // `--until now` sets no end in the filter, but it can also precede `--since`.
    let until_ms = args.until.map(|_| filter.until_ms.unwrap_or_else(|| world.clock.now().0));
    if until_ms.zip(filter.since_ms).is_some_and(|(until_ms, since_ms)| until_ms < since_ms) {
        let error = CliError::usage("--until is earlier than --since");
        return Err(error.with_hint("a duration counts back from now, as in `--since 2h --until 1h`"));
    }
    let mut progress = Progress::default();
    let mut printer = Printer { output: args.target.output, widths: Vec::new(), has_printed: false };
    loop {
        let request = ListAuditRequest {
            filter: Some(filter.clone()),
            node_id: args.node,
            cursors: progress.cursors(),
            skipped_nodes: progress.skipped_nodes(args.follow),
        };
        let reply = match list(&admin, request.clone()).await {
            Ok(reply) => reply,
            Err(error) if args.follow && !progress.sources.is_empty() => {
                console.eprintln(&format!("warning: connecting again after an error: {}", error.message));
                let (reconnected, reply) = reconnect(&args.target, &request, world).await?;
                admin = reconnected;
                reply
            }
            Err(error) => return Err(error),
        };
        reply.sources.into_iter().for_each(|source| progress.update(source, console));
        if printer.print(&reply.events, console).is_err() {
            return Ok(()); // stdout was closed, for example by `head`
        }
        match (reply.has_more, args.follow) {
            (true, _) => {}
            (false, true) => sleep(POLL_INTERVAL).await,
            (false, false) => break,
        }
    }
    if !printer.has_printed {
        let since = format_utc(filter.since_ms.unwrap_or_default());
        console.eprintln(&format!("note: no events were found since {since}"));
    }
    admin.warn_if_stale(console);
    progress.check_complete()
}

async fn list(admin: &AdminClient, request: ListAuditRequest) -> Result<ListAuditReply, CliError> {
    admin.call(AuditClient::new(admin.channel()).list(request)).await
}

/// Repeats a request on a new connection until a node responds. Logging in again picks up the new `admin.token` of a
/// node that has restarted.
async fn reconnect(
    target: &Target,
    request: &ListAuditRequest,
    world: &World,
) -> Result<(AdminClient, ListAuditReply), CliError> {
    loop {
        sleep(POLL_INTERVAL).await;
        let result = match AdminClient::connect(target.address(host::environment()), world).await {
            Ok(admin) => list(&admin, request.clone()).await.map(|reply| (admin, reply)),
            Err(error) => Err(error),
        };
        if !result.as_ref().is_err_and(|error| error.exit == Exit::CannotConnect) {
            return result;
        }
    }
}

/// How far the command has read each node's log, and which problems it has reported.
#[derive(Default)]
struct Progress {
    sources: BTreeMap<i32, AuditSource>,
    /// When each unreadable node last failed.
    failures: BTreeMap<i32, Instant>,
}

impl Progress {
    fn cursors(&self) -> Vec<AuditCursor> {
        self.sources.values().map(|it| AuditCursor { node_id: it.node_id, sequence: it.sequence }).collect()
    }

    /// Returns the nodes to leave out of the next request, so that a frozen node does not delay every page.
    fn skipped_nodes(&self, follow: bool) -> Vec<i32> {
        let skipped = self.failures.iter().filter(|(_, failed)| !follow || failed.elapsed() < NODE_RETRY_INTERVAL);
        skipped.map(|(node, _)| *node).collect()
    }

    /// Records a node's new cursor, and prints the problems that are new.
    fn update(&mut self, source: AuditSource, console: &mut Console) {
        let node = source.node_id;
        let before = self.sources.remove(&node).unwrap_or_default();
        if let Some(error) = &source.read_error {
            if self.failures.insert(node, Instant::now()).is_none() {
                console.eprintln(&format!("warning: the events of node {node} are missing: {}", printable(error)));
            }
        } else if self.failures.remove(&node).is_some() {
            console.eprintln(&format!("note: node {node} is readable again, and its events follow"));
        }
        if let Some(error) = source.write_error.as_ref().filter(|_| before.write_error.is_none()) {
            console.eprintln(&format!("warning: node {node} cannot write its audit log: {}", printable(error)));
        }
        if source.lost_events > before.lost_events {
            let count = source.lost_events;
            console.eprintln(&format!("warning: node {node} has lost {count} audit events since it started"));
        }
        if source.was_reset {
            console.eprintln(&format!("warning: node {node} lost its audit log, and has started a new one"));
        }
        if source.records_losses && !before.records_losses {
            console.eprintln(&format!("warning: node {node} lost events in this period; see `--category audit`"));
        }
        if source.records_removals && !before.records_removals {
            console.eprintln(&format!("note: node {node} removed old events from a full log; see `--category audit`"));
        }

        // These fields describe one page, and must be remembered for the whole listing.
        let was_reset = source.was_reset || before.was_reset;
        let records_losses = source.records_losses || before.records_losses;
        let records_removals = source.records_removals || before.records_removals;
        self.sources.insert(node, AuditSource { was_reset, records_losses, records_removals, ..source });
    }

    fn check_complete(&self) -> Result<(), CliError> {
        let has_problem = |it: &&AuditSource| {
            it.read_error.is_some() || it.write_error.is_some() || it.records_losses || it.was_reset
        };
        let nodes: Vec<i32> = self.sources.values().filter(has_problem).map(|it| it.node_id).collect();
        if nodes.is_empty() {
            return Ok(());
        }
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let message = format!("the result may lack events of {noun} {}", join_ids(&nodes));
        Err(CliError::new(Exit::Inconclusive, message).with_hint("run `dohle status`"))
    }
}

/// Prints events as they arrive, and keeps the table's columns aligned from one page to the next.
struct Printer {
    output: Output,
    widths: Vec<usize>,
    has_printed: bool,
}

impl Printer {
    /// Fails if the reader has closed stdout.
    fn print(&mut self, events: &[AuditEvent], console: &mut Console) -> std::io::Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        let lines: Vec<String> = match self.output {
            Output::Json => events.iter().map(|event| to_json(event, serde_json::to_string)).collect(),
            Output::Table => self.format_rows(events),
        };
        self.has_printed = true;
        console.println(&lines.join("\n"))
    }

    fn format_rows(&mut self, events: &[AuditEvent]) -> Vec<String> {
        let header = (!self.has_printed).then(|| HEADER.map(str::to_owned));
        let rows: Vec<_> = header.into_iter().chain(events.iter().map(to_cells)).collect();
        self.widths.resize(HEADER.len(), 0);
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().clamp(*width, MAX_COLUMN_WIDTH);
            }
        }
        let format = |row: [String; HEADER.len()]| {
            let mut table = TextTable::default();
            table.push(row);
            table.render_aligned(&mut self.widths.clone()).trim_end().to_owned()
        };
        rows.into_iter().map(format).collect()
    }
}

/// Clients choose most of these texts, even without logging in, so none may reach a terminal unescaped.
fn to_cells(event: &AuditEvent) -> [String; HEADER.len()] {
    [
        format_utc(event.time_ms),
        event.node.to_string(),
        printable(&event.principal),
        printable(&event.address),
        printable(&event.port),
        printable(&event.category),
        printable(&event.action),
        printable(&event.resource),
        printable(&event.result),
        event.count.to_string(),
        printable(&event.detail),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli_core::console::tests::capture;

    #[test]
    fn a_hostile_name_cannot_forge_a_row_or_widen_the_others() {
        let principal = format!("User:a\n\x1b[2J{}", "x".repeat(500));
        let events = [AuditEvent { principal, ..Default::default() }, AuditEvent::default()];
        let mut printer = Printer { output: Output::Table, widths: Vec::new(), has_printed: false };
        let text = capture(|console| (0..2).for_each(|_| printer.print(&events, console).unwrap()));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 5, "{text}");
        assert!(lines[1].contains("User:a\\n\\u{1b}[2J") && lines[2].len() < 200, "{text}");
    }

    #[test]
    fn each_problem_is_reported_once_and_makes_the_result_incomplete() {
        let healthy = AuditSource { node_id: 2, ..Default::default() };
        for (source, warning) in [
            (AuditSource { read_error: Some("frozen".into()), ..healthy.clone() }, "are missing: frozen"),
            (AuditSource { write_error: Some("disk full".into()), ..healthy.clone() }, "audit log: disk full"),
            (AuditSource { records_losses: true, ..healthy.clone() }, "lost events in this period"),
        ] {
            let mut progress = Progress::default();
            assert_eq!(capture(|console| progress.update(healthy.clone(), console)), "");
            assert_eq!(progress.check_complete(), Ok(()));
            let text = capture(|console| (0..2).for_each(|_| progress.update(source.clone(), console)));
            assert!(text.lines().count() == 1 && text.contains(warning), "{text}");
            assert_eq!(progress.check_complete().unwrap_err().exit, Exit::Inconclusive);
        }
    }
}
