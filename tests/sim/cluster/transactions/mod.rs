//! The transactional workload: a consume-transform-produce loop that must process every input record exactly once.
//!
//! ```text
//!   input topic `t`           one processor per partition            topic `out`
//!   0: ─────────────────────► processor-0 ─┬─ results ─────────────► 0: ─► read_committed readers
//!   1: ─────────────────────► processor-1 ─┤                         1: ─►
//!   2: ─────────────────────► processor-2 ─┴─ group offsets
//! ```
//!
//! In some seeds, the processors are instead members of a consumer group that share the input (`members.rs`).
//!
//! Processors (`processor.rs`) exit and restart, pause in the middle of a transaction, and are replaced while still
//! running. Other producers begin a transaction and abandon it. `outcomes.rs` checks the responses to the processors
//! and the records that readers see (`reader.rs`). `commit_order.rs` checks the brokers' side of the protocol.

mod commit_order;
mod convergence;
mod operator;
mod outcomes;
mod processor;
mod producer;
mod reader;
mod requests;
mod writer;

use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::client::{ClientError, KafkaCluster as Client};
use dohle::kafka_wire::Text;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{FINAL_READER, LIVE_READER};
use super::{Cluster, PARTITIONS, Phase, members, queues};
use crate::world::rng::SharedRng;
pub use commit_order::CommitOrder;
pub use convergence::{convergence_blocker, ends};
pub use operator::{HangingTransaction, end_hanging};
pub use outcomes::{InputRange, STATE_PREFIX, TxnChecker};
use processor::Processor;
pub use producer::{GroupIdentity, TxnProducer, TxnVersions, VERSION_1, VERSION_2};
pub use reader::fetch_committed;
pub use requests::{GROUP_KEY_TYPE, Requester, TXN_KEY_TYPE, Target, find_coordinator};
pub use writer::TxnWriter;

pub const OUTPUT: &str = "out";
pub const OUTPUT_PARTITIONS: i32 = 2;

/// The values of `transaction.timeout.ms` that the simulated producers choose from. The short ones often expire.
const TIMEOUTS_MS: [i32; 3] = [1_000, 4_000, 60_000];
/// The timeout of transactions that are deliberately abandoned.
const ABANDONED_TIMEOUT_MS: i32 = 3_000;

/// Runs the consume-transform-produce clients until they have processed every record of the input topic.
pub async fn process(cluster: &Cluster, client: &Client, rng: &SharedRng) {
    let processed = async {
        if cluster.plan.uses_group {
            return members::run_group(cluster, client, rng).await;
        }
        let inputs = (0..PARTITIONS).map(PartitionIndex);
        join_all(inputs.map(|input| run_processors(cluster, client, input, rng.fork()))).await;
    };
    let queued = async {
        if cluster.workload.has_queues() {
            Box::pin(queues::run(cluster, client, rng.fork())).await;
        }
    };
    tokio::join!(processed, abandon_transactions(cluster, client, rng.fork()), queued);
}

/// Keeps a consume-transform-produce client running for one input partition. Sometimes starts a second one with the
/// same transactional id while the first still runs, to test fencing.
async fn run_processors(cluster: &Cluster, client: &Client, input: PartitionIndex, rng: SharedRng) {
    let mut processors = FuturesUnordered::new();
    let mut replaced_at = Instant::now();
    while cluster.phase() <= Phase::Draining {
        if processors.is_empty() || cluster.phase() <= Phase::Faults && replaced_at <= Instant::now() {
            processors.push(Processor::new(cluster, client, rng.fork(), input).run());
            replaced_at = Instant::now() + Duration::from_millis(rng.between(500, 15_000));
        }
        tokio::select! {
            biased;
            _ = processors.next() => {}
            () = sleep_until(replaced_at), if cluster.phase() <= Phase::Faults => {}
        }
    }
}

/// Periodically begins a transaction and abandons it, so that only its timeout can end it.
async fn abandon_transactions(cluster: &Cluster, client: &Client, rng: SharedRng) {
    for number in 0.. {
        sleep(Duration::from_millis(rng.between(1_000, 8_000))).await;
        if cluster.phase() > Phase::Recovery {
            return;
        }
        let (processor, id) = (cluster.outcomes().register_processor(), format!("stray-{number}").as_str().into());
        let result = begin_and_abandon(client, id, &rng).await;
        cluster.outcomes().on_idle(processor);
        cluster.trace.with_source("txn").event(format_args!("abandoned transaction {number}: {result:?}"));
    }
}

async fn begin_and_abandon(client: &Client, id: Text, rng: &SharedRng) -> Result<(), ClientError> {
    // No check needs these transactions to begin, so they also try the older protocol where the cluster refuses it.
    let versions = *rng.pick(&[VERSION_1, VERSION_2]);
    let mut producer = TxnProducer::init(client, id, versions, ABANDONED_TIMEOUT_MS).await?;
    for output in (0..OUTPUT_PARTITIONS).map(PartitionIndex) {
        // Reuse the key of the partition's first result, to check that compaction never lets an aborted record replace
        // it.
        producer.produce(OUTPUT, output, &[(format!("{output}:0").into(), "stray".into())]).await?;
    }
    Ok(())
}

/// Consumes the topic that transactions write to, with `read_committed`. Rereads all of it at the end of the run.
pub async fn read(cluster: &Cluster, client: &Client) {
    for reader in [LIVE_READER, FINAL_READER] {
        let outputs = (0..OUTPUT_PARTITIONS).map(PartitionIndex);
        join_all(outputs.map(|output| reader::run_reader(cluster, client, reader, output))).await;
    }
}
