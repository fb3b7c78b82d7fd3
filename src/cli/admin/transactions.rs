//! `dohle transaction list|describe|abort`. These commands query transaction coordinators over the Kafka protocol.

use clap::Subcommand;
use serde::Serialize;

use super::calendar::format_utc;
use super::render;
use super::target::{AdminClient, CliError, RETRY_TIMEOUT, connect_kafka, not_found};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::cli::Output;
use crate::cli::console::TextTable;
use crate::client::{ClientError, Coordinator, KafkaCluster, TransactionView, TxnStartOffsets};
use crate::wire::Text;

#[derive(Subcommand)]
pub(in crate::cli) enum TransactionCommand {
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
        #[arg(value_name = "TRANSACTIONAL_ID")]
        id: String,
    },
    /// Abort a transaction and fence its producer
    #[command(after_help = "\
A producer that still uses the transactional id is fenced, as if a new producer had replaced it. Consumers with
isolation.level=read_committed skip the aborted records.

Examples:
  dohle transaction abort payments-1")]
    Abort {
        /// Transactional id of the producer, as shown by `dohle transaction list`
        #[arg(value_name = "TRANSACTIONAL_ID")]
        id: String,
    },
}

/// One row of `dohle transaction list`.
#[derive(Serialize)]
struct TxnSummary {
    transactional_id: String,
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    /// How long the current transaction has been open, or `None` if there is no open transaction.
    duration_ms: Option<i64>,
    partitions: usize,
}

#[derive(Serialize)]
struct TxnDetails {
    #[serde(flatten)]
    summary: TxnSummary,
    start_time: Option<String>,
    timeout_ms: i32,
    /// The address of the transaction's coordinator.
    coordinator: String,
    /// A description of what must happen before the transaction can complete.
    waiting_for: String,
    topic_partitions: Vec<TxnPartition>,
}

/// A partition that is part of a transaction.
#[derive(Serialize)]
struct TxnPartition {
    topic: String,
    partition: i32,
    /// The transaction's first offset in this partition, or `None` if the transaction is not open there.
    start_offset: Option<i64>,
    /// The error that prevented looking up the start offset, if any.
    problem: Option<String>,
}

pub(super) async fn run(
    command: TransactionCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
) -> Result<String, CliError> {
    let (cluster, now) = (connect_kafka(admin, world, "dohle-transaction").await?, world.clock.now());
    match command {
        TransactionCommand::List => {
            let mut all = cluster.with_all_coordinators(RETRY_TIMEOUT, Coordinator::transactions).await?;
            all.sort_by(|a, b| a.id.cmp(&b.id));
            let all: Vec<_> = all.iter().map(|transaction| TxnSummary::new(transaction, now)).collect();
            Ok(render(&all, output, |all| format_list(all)))
        }
        TransactionCommand::Describe { id } => {
            let transaction = require_transaction(&cluster, &id).await?;
            let open = cluster.txn_start_offsets(transaction.producer, &transaction.partitions).await?;
            Ok(render(&TxnDetails::new(&transaction, &open, now), output, format_details))
        }
        TransactionCommand::Abort { id } => {
            let before = require_transaction(&cluster, &id).await?;
            let fence = async |coordinator: &Coordinator| coordinator.fence(&before.id).await;
            cluster.with_txn_coordinator(&before.id, RETRY_TIMEOUT, fence).await?;
            Ok(render(&TxnSummary::new(&before, now), output, format_aborted))
        }
    }
}

async fn require_transaction(cluster: &KafkaCluster, id: &str) -> Result<TransactionView, CliError> {
    let id = Text::from(id);
    let describe = async |coordinator: &Coordinator| coordinator.describe_transactions(vec![id.clone()]).await;
    match cluster.with_txn_coordinator(&id, RETRY_TIMEOUT, describe).await?.pop() {
        Some(transaction) => Ok(transaction),
        None => {
            let known_ids = cluster.with_all_coordinators(RETRY_TIMEOUT, Coordinator::transactional_ids).await?;
            Err(not_found("transactional id", &id, &known_ids))
        }
    }
}

impl TxnSummary {
    fn new(transaction: &TransactionView, now: WallMillis) -> Self {
        Self {
            transactional_id: transaction.id.to_string(),
            state: transaction.state.to_string(),
            producer_id: transaction.producer.0,
            producer_epoch: transaction.epoch,
            duration_ms: open_duration_ms(transaction, now),
            partitions: transaction.partitions.len(),
        }
    }
}

fn open_duration_ms(transaction: &TransactionView, now: WallMillis) -> Option<i64> {
    let is_open = matches!(transaction.state.as_str(), "Ongoing" | "PrepareCommit" | "PrepareAbort");
    transaction.started.filter(|_| is_open).map(|started| now.0.saturating_sub(started).max(0))
}

impl TxnDetails {
    fn new(transaction: &TransactionView, open: &TxnStartOffsets, now: WallMillis) -> Self {
        let partition = |key| {
            let result = open.get(key).cloned().unwrap_or(Err(ClientError::NoResponse));
            TxnPartition {
                topic: key.topic.to_string(),
                partition: key.index.0,
                start_offset: result.as_ref().ok().and_then(|from| from.map(|offset| offset.0)),
                problem: result.err().map(|error| error.to_string()),
            }
        };
        let topic_partitions: Vec<TxnPartition> = transaction.partitions.iter().map(partition).collect();
        Self {
            summary: TxnSummary::new(transaction, now),
            start_time: transaction.started.map(format_utc),
            timeout_ms: transaction.timeout_ms,
            coordinator: transaction.coordinator.clone(),
            waiting_for: describe_wait(transaction, &topic_partitions, now),
            topic_partitions,
        }
    }
}

fn describe_wait(transaction: &TransactionView, partitions: &[TxnPartition], now: WallMillis) -> String {
    let left_ms = i64::from(transaction.timeout_ms) - open_duration_ms(transaction, now).unwrap_or(0);
    match transaction.state.as_str() {
        "Ongoing" => format!("the producer to commit or abort (times out in {}s)", left_ms.max(0) / 1_000),
        "PrepareCommit" | "PrepareAbort" => {
            let open = partitions.iter().filter(|p| p.start_offset.is_some() || p.problem.is_some());
            let open: Vec<_> = open.map(|p| format!("{}-{}", p.topic, p.partition)).collect();
            format!("partition leaders to write transaction markers: {}", open.join(", "))
        }
        _ => "nothing".to_owned(),
    }
}

fn format_list(all: &[TxnSummary]) -> String {
    let mut table = TextTable::new(["TRANSACTIONAL-ID", "STATE", "PRODUCER-ID", "EPOCH", "DURATION", "PARTITIONS"]);
    for TxnSummary { transactional_id, state, producer_id, producer_epoch, duration_ms, partitions } in all {
        let [producer, epoch] = [producer_id.to_string(), producer_epoch.to_string()];
        let duration = format_seconds(*duration_ms);
        table.push([transactional_id.clone(), state.clone(), producer, epoch, duration, partitions.to_string()]);
    }
    table.render()
}

fn format_seconds(ms: Option<i64>) -> String {
    ms.map(|ms| format!("{}s", ms / 1_000)).unwrap_or_default()
}

fn format_details(transaction: &TxnDetails) -> String {
    let TxnDetails { summary, start_time, timeout_ms, coordinator, waiting_for, topic_partitions } = transaction;
    let mut info = TextTable::default();
    info.push(["transactional id".into(), summary.transactional_id.clone()]);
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
    for TxnPartition { topic, partition, start_offset, problem } in topic_partitions {
        let start_offset = start_offset.map(|offset| offset.to_string()).unwrap_or_default();
        table.push([topic.clone(), partition.to_string(), start_offset, problem.clone().unwrap_or_default()]);
    }
    format!("{}\n{}", info.render(), table.render())
}

fn format_aborted(before: &TxnSummary) -> String {
    let TxnSummary { transactional_id, producer_id, duration_ms, .. } = before;
    match duration_ms {
        Some(_) => format!("aborted the transaction of {transactional_id} and fenced producer {producer_id}\n"),
        None => format!("{transactional_id} had no open transaction; fenced producer {producer_id}\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::ids::{Offset, PartitionIndex, ProducerId};
    use crate::client::TopicPartition;

    const NOW: WallMillis = WallMillis(100_000);

    fn payments(state: &'static str) -> TransactionView {
        let partition = |index| TopicPartition::new(&Text::from_static("orders"), PartitionIndex(index));
        TransactionView {
            id: "payments-1".into(),
            state: Text::from_static(state),
            producer: ProducerId(4000),
            epoch: 3,
            timeout_ms: 60_000,
            started: Some(88_000),
            partitions: vec![partition(0), partition(1)],
            coordinator: "node-2:9092".into(),
        }
    }

    #[test]
    fn formats_transaction_list() {
        let all = [payments("Ongoing"), payments("CompleteCommit")];
        let expected = "\
TRANSACTIONAL-ID  STATE           PRODUCER-ID  EPOCH  DURATION  PARTITIONS
payments-1        Ongoing         4000         3      12s       2
payments-1        CompleteCommit  4000         3      -         2
";
        assert_eq!(format_list(&all.map(|transaction| TxnSummary::new(&transaction, NOW))), expected);
    }

    #[test]
    fn hanging_transaction_shows_the_blocking_partitions() {
        let transaction = payments("PrepareCommit");
        let no_leader = ClientError::NoLeader("orders-1".to_owned());
        let partitions = transaction.partitions.iter().cloned();
        let open: TxnStartOffsets = BTreeMap::from_iter(partitions.zip([Ok(None), Err(no_leader)]));
        let details = format_details(&TxnDetails::new(&transaction, &open, NOW));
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

    #[test]
    fn open_transaction_shows_its_start_offsets() {
        let transaction = payments("Ongoing");
        let open: TxnStartOffsets =
            transaction.partitions.iter().cloned().map(|key| (key, Ok(Some(Offset(7))))).collect();
        let details = TxnDetails::new(&transaction, &open, NOW);
        assert_eq!(details.waiting_for, "the producer to commit or abort (times out in 48s)");
        assert_eq!(details.topic_partitions.iter().map(|p| p.start_offset).collect::<Vec<_>>(), [Some(7), Some(7)]);
    }
}
