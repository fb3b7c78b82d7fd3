//! `dohle transaction list|describe|abort|commit`, which call the `Transactions` service.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use super::confirm::will_prompt;
use super::listing::print_stream;
use super::render;
use super::target::AdminClient;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::transactions_client::TransactionsClient;
use crate::grpc::admin::{
    AbortTransactionRequest, DescribeTransactionRequest, ListTransactionsRequest, TransactionDetails,
    TransactionPartition, TransactionSummary, UnknownTransaction,
};

#[derive(Subcommand)]
pub(crate) enum TransactionCommand {
    /// List transactional ids with their producer, state and open duration
    #[command(
        visible_alias = "ls",
        after_help = "\
STATE is Ongoing while the producer is writing, and PrepareCommit or PrepareAbort while the coordinator is writing
transaction markers to the partitions.

Examples:
  dohle transaction list
  dohle transaction list -o json | jq -r '.[] | select(.duration_ms > 60000).transactional_id'"
    )]
    List,
    /// Show a transaction's producer and partitions, and what it is waiting for
    #[command(after_help = "\
START-OFFSET is the transaction's first offset in the partition. Consumers with isolation.level=read_committed
cannot read past it until the transaction ends.

Examples:
  dohle transaction describe payments-1")]
    Describe {
        /// Transactional id of the producer, as shown by `dohle transaction list`
        #[arg(value_name = "TRANSACTIONAL_ID", value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
    /// Abort a transaction and fence its producer
    #[command(after_help = "\
A producer that still uses the transactional id is fenced, as if a new producer had replaced it. Consumers with
isolation.level=read_committed skip the aborted records. The command fails if the producer ends or begins a transaction
while the prompt waits. With --yes, which a script must pass, it aborts whichever transaction is open.

If a transaction hangs and its outcome is unknown, its partition's leader logs transaction.outcome_unknown. Abort such
a transaction with the producer id and the topic from that event. If the leader logs transaction.commit_unproven
instead, commit the transaction, or add --accept-loss if a clone of this cluster wrote the adopted log.

Examples:
  dohle transaction abort payments-1
  dohle transaction abort --producer-id 4503599627370496 --topic orders")]
    Abort {
        /// Transactional id of the producer, as shown by `dohle transaction list`
        #[arg(value_name = "TRANSACTIONAL_ID", value_parser = NonEmptyStringValueParser::new())]
        #[arg(required_unless_present = "producer_id", conflicts_with_all = ["producer_id", "topic"])]
        id: Option<String>,
        /// Abort the hanging transaction of this producer
        #[arg(long, value_name = "ID", requires = "topic")]
        producer_id: Option<i64>,
        /// Topic in which that producer's transaction is open
        #[arg(long, requires = "producer_id")]
        topic: Option<String>,
        /// Abort an adopted transaction even if its coordinator has recorded a commit which fits it
        #[arg(long, requires = "producer_id", conflicts_with = "id")]
        accept_loss: bool,
        /// Run the checks without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(long, short)]
        yes: bool,
    },
    /// Commit a hanging transaction whose outcome is unknown
    #[command(after_help = "\
Take the producer id and the topic from the event transaction.outcome_unknown or transaction.commit_unproven. Commit
only if the producer committed all of the transaction's records, because consumers with isolation.level=read_committed
then receive them. A script must pass --yes.

Examples:
  dohle transaction commit --producer-id 4503599627370496 --topic orders")]
    Commit {
        /// Commit the hanging transaction of this producer
        #[arg(long, value_name = "ID")]
        producer_id: i64,
        /// Topic in which that producer's transaction is open
        #[arg(long)]
        topic: String,
        /// Run the checks without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) async fn run(
    command: TransactionCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = TransactionsClient::new(admin.channel());
    match command {
        TransactionCommand::List => {
            print_stream(client.list(ListTransactionsRequest {}), format_list, admin, output, console).await?;
            Ok(String::new())
        }
        TransactionCommand::Describe { id } => {
            let transaction = admin.call(client.describe(DescribeTransactionRequest { transactional_id: id })).await?;
            Ok(render(&transaction, output, format_details))
        }
        TransactionCommand::Abort {
            producer_id: Some(producer_id),
            topic: Some(topic),
            accept_loss,
            dry_run,
            yes,
            ..
        } => {
            let transaction = format!("the transaction of producer {producer_id} in topic {}", printable(&topic));
            let warning = format!("an abort discards {transaction}, which may have been committed elsewhere");
            console.confirm_always(&warning, yes || dry_run)?;
            let unknown = Some(UnknownTransaction { producer_id, topic, commit: false, accept_loss });
            let request = AbortTransactionRequest { unknown, validate_only: dry_run, ..Default::default() };
            let before = admin.call(client.abort(request)).await?;
            let verb = if dry_run { "dry run: would abort" } else { "aborted" };
            Ok(render(&before, output, |_| format!("{verb} {transaction}\n")))
        }
        TransactionCommand::Commit { producer_id, topic, dry_run, yes } => {
            let transaction = format!("the transaction of producer {producer_id} in topic {}", printable(&topic));
            let warning = format!("a commit lets consumers read {transaction}, which may have been aborted elsewhere");
            console.confirm_always(&warning, yes || dry_run)?;
            let unknown = Some(UnknownTransaction { producer_id, topic, commit: true, accept_loss: false });
            let request = AbortTransactionRequest { unknown, validate_only: dry_run, ..Default::default() };
            let before = admin.call(client.abort(request)).await?;
            let verb = if dry_run { "dry run: would commit" } else { "committed" };
            Ok(render(&before, output, |_| format!("{verb} {transaction}\n")))
        }
        TransactionCommand::Abort { id, dry_run, yes, .. } => {
            let id = id.unwrap_or_default(); // clap requires it unless a producer id is given
            let mut request =
                AbortTransactionRequest { transactional_id: id, validate_only: dry_run, ..Default::default() };

            // The producer may begin another transaction while the prompt waits, which the user has not seen.
            if will_prompt(yes || dry_run) {
                let preview = AbortTransactionRequest { validate_only: true, ..request.clone() };
                let shown = admin.call(client.abort(preview)).await?;
                console.confirm(&format_question(&shown), false)?;
                request.if_start_time_ms = Some(shown.start_time_ms.unwrap_or(0));
            } else {
                let id = printable(&request.transactional_id);
                let warning = format!("an abort discards the open transaction of {id}, and fences its producer");
                console.confirm_always(&warning, yes || dry_run)?;
            }
            let before = admin.call(client.abort(request)).await?;
            Ok(render(&before, output, |before| format_aborted(before, dry_run)))
        }
    }
}

fn format_list(all: &[TransactionSummary]) -> TextTable {
    let mut table = TextTable::new(["TRANSACTIONAL-ID", "STATE", "PRODUCER-ID", "EPOCH", "DURATION", "PARTITIONS"]);
    for TransactionSummary { transactional_id, state, producer_id, producer_epoch, duration_ms, partitions, .. } in all
    {
        let [producer, epoch] = [producer_id.to_string(), producer_epoch.to_string()];
        let duration = format_seconds(*duration_ms);
        table.push([printable(transactional_id), state.clone(), producer, epoch, duration, partitions.to_string()]);
    }
    table
}

fn format_seconds(ms: Option<i64>) -> String {
    ms.map(|ms| format!("{}s", ms / 1_000)).unwrap_or_default()
}

fn format_details(transaction: &TransactionDetails) -> String {
    let TransactionDetails { summary, start_time, timeout_ms, coordinator, waiting_for, topic_partitions } =
        transaction;
    let summary = summary.clone().unwrap_or_default();
    let mut info = TextTable::default();
    info.push(["transactional id".into(), printable(&summary.transactional_id)]);
    info.push(["state".into(), summary.state.clone()]);
    info.push(["producer".into(), format!("{}, epoch {}", summary.producer_id, summary.producer_epoch)]);
    info.push(["coordinator".into(), coordinator.clone()]);
    info.push(["start time".into(), start_time.clone().unwrap_or_default()]);
    info.push(["timeout".into(), format_seconds(Some((*timeout_ms).into()))]);
    info.push(["waiting for".into(), waiting_for.clone()]);
    if topic_partitions.is_empty() {
        return info.render();
    }
    let mut table = TextTable::new(["TOPIC", "PARTITION", "START-OFFSET", "PROBLEM"]);
    for TransactionPartition { topic, partition, start_offset, problem } in topic_partitions {
        let start_offset = start_offset.map(|offset| offset.to_string()).unwrap_or_default();
        table.push([topic.clone(), partition.to_string(), start_offset, problem.clone().unwrap_or_default()]);
    }
    format!("{}\n{}", info.render(), table.render())
}

fn format_question(shown: &TransactionSummary) -> String {
    let id = printable(&shown.transactional_id);
    if shown.start_time_ms.is_none() {
        return format!("{id} has no ongoing transaction. Fence its producer?");
    }
    format!("Abort the transaction of {id}, open for {}, and fence its producer?", format_seconds(shown.duration_ms))
}

fn format_aborted(before: &TransactionSummary, is_dry_run: bool) -> String {
    let id = printable(&before.transactional_id);
    let producer = before.producer_id;
    match (before.start_time_ms, is_dry_run) {
        (Some(_), false) => format!("aborted the transaction of {id} and fenced producer {producer}\n"),
        (None, false) => format!("{id} had no open transaction; fenced producer {producer}\n"),
        (Some(_), true) => format!("dry run: would abort the transaction of {id} and fence producer {producer}\n"),
        (None, true) => format!("dry run: {id} has no open transaction; would fence producer {producer}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payments(state: &str, duration_ms: Option<i64>) -> TransactionSummary {
        TransactionSummary {
            transactional_id: "payments-1".into(),
            state: state.into(),
            producer_id: 4000,
            producer_epoch: 3,
            duration_ms,
            partitions: 2,
            start_time_ms: (state == "Ongoing").then_some(88_000),
        }
    }

    #[test]
    fn only_an_ongoing_transaction_is_reported_as_aborted() {
        let ongoing = payments("Ongoing", Some(12_000));
        let question = "Abort the transaction of payments-1, open for 12s, and fence its producer?";
        assert_eq!(format_question(&ongoing), question);

        let committing = payments("PrepareCommit", Some(12_000));
        assert_eq!(format_question(&committing), "payments-1 has no ongoing transaction. Fence its producer?");
        assert_eq!(format_aborted(&committing, false), "payments-1 had no open transaction; fenced producer 4000\n");
    }

    #[test]
    fn formats_transaction_list() {
        let all = [payments("Ongoing", Some(12_000)), payments("CompleteCommit", None)];
        let expected = "\
TRANSACTIONAL-ID  STATE           PRODUCER-ID  EPOCH  DURATION  PARTITIONS
payments-1        Ongoing         4000         3      12s       2
payments-1        CompleteCommit  4000         3      -         2
";
        assert_eq!(format_list(&all).render(), expected);
    }

    #[test]
    fn hanging_transaction_shows_the_blocking_partitions() {
        let partition = |partition, problem: Option<&str>| TransactionPartition {
            topic: "orders".into(),
            partition,
            start_offset: None,
            problem: problem.map(str::to_owned),
        };
        let details = format_details(&TransactionDetails {
            summary: Some(payments("PrepareCommit", Some(12_000))),
            start_time: Some("1970-01-01T00:01:28.000Z".into()),
            timeout_ms: 60_000,
            coordinator: "node-2:9092".into(),
            waiting_for: "partition leaders to write transaction markers: orders-1".into(),
            topic_partitions: vec![partition(0, None), partition(1, Some("the leader of orders-1 is not known"))],
        });
        let expected = "\
transactional id  payments-1
state             PrepareCommit
producer          4000, epoch 3
coordinator       node-2:9092
start time        1970-01-01T00:01:28.000Z
timeout           60s
waiting for       partition leaders to write transaction markers: orders-1

TOPIC   PARTITION  START-OFFSET  PROBLEM
orders  0          -             -
orders  1          -             the leader of orders-1 is not known
";
        assert_eq!(details, expected);
    }
}
