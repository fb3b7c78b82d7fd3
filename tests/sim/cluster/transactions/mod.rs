//! Read, process, write, and count every input exactly once.
//!
//! ```text
//!   topic `t`, written to as ever          a processor for each partition          topic `out`
//!   0: ──────────────────────────────────► processor-0 ─┬─ results ──────────────► 0: ─► readers of committed records
//!   1: ──────────────────────────────────► processor-1 ─┤                          1: ─►
//!   2: ──────────────────────────────────► processor-2 ─┴─ offsets of the group
//! ```
//!
//! By seed, the processors are members of a consumer group instead, who share the input (`members`).
//!
//! Processors (`processor`) go and come back, stand still in the middle of a transaction, and are replaced while they
//! believe that they are alone. Others begin a transaction and are never seen again. What they are told, and what
//! readers see (`reader`), is judged by `outcomes`.
//! `commit_order` checks the brokers' side of the protocol.

mod calls;
mod commit_order;
mod outcomes;
mod processor;
mod producer;
mod reader;
mod rest;
mod work;

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::client::{ClientError, Cluster as Client};
use dohle::wire::Text;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{AFTERWARDS, FOLLOWING, client};
use super::{Cluster, PARTITIONS, Phase, members};
use crate::world::Machine;
use crate::world::dice::Dice;
pub use calls::{OF_GROUPS, find_coordinator};
pub use commit_order::CommitOrder;
pub use outcomes::{Outcomes, Span};
use processor::Processor;
pub use producer::Seat;
use producer::{Transactional, VERSION_1, VERSION_2};
pub use rest::{ends, unsettled};
pub use work::Work;

pub const OUTPUT: &str = "out";
pub const OUTPUTS: i32 = 2;

/// How long transactions may take; some of them are soon given up.
const TIMEOUTS_MS: [i32; 3] = [1_000, 4_000, 60_000];
/// The same for those that nobody ends.
const STRAY_TIMEOUT_MS: i32 = 3_000;

/// Has everything processed.
pub async fn process(cluster: Arc<Cluster>, machine: Machine, dice: Dice) -> turmoil::Result {
    let client = client(&machine, "group");
    while cluster.phase() < Phase::Storm {
        sleep(Duration::from_millis(50)).await;
    }
    let processed = async {
        if cluster.plan.is_shared {
            return members::take_seats(&cluster, &client, &dice).await;
        }
        let inputs = (0..PARTITIONS).map(PartitionIndex);
        join_all(inputs.map(|input| one_after_another(&cluster, &client, input, dice.fork()))).await;
    };
    tokio::join!(processed, leave_open(&cluster, &client, dice.fork()));
    Ok(())
}

/// There is always a processor; some are replaced before they have ended.
async fn one_after_another(cluster: &Cluster, client: &Client, input: PartitionIndex, dice: Dice) {
    let mut processors = FuturesUnordered::new();
    let mut replaced_at = Instant::now();
    while cluster.phase() <= Phase::Draining {
        if processors.is_empty() || cluster.phase() <= Phase::Storm && replaced_at <= Instant::now() {
            processors.push(Processor::new(cluster, client, dice.fork(), input).live());
            replaced_at = Instant::now() + Duration::from_millis(dice.between(500, 15_000));
        }
        tokio::select! {
            biased;
            _ = processors.next() => {}
            () = sleep_until(replaced_at), if cluster.phase() <= Phase::Storm => {}
        }
    }
}

/// Begins transactions that nobody goes on with: only their time-out ends them.
async fn leave_open(cluster: &Cluster, client: &Client, dice: Dice) {
    for number in 0.. {
        sleep(Duration::from_millis(dice.between(1_000, 8_000))).await;
        if cluster.phase() > Phase::Calm {
            return;
        }
        let (processor, id) = (cluster.outcomes().on_processor(), format!("stray-{number}").as_str().into());
        let begun = begin_and_go(client, id, &dice).await;
        cluster.outcomes().on_idle(processor);
        cluster.trace.of("txn").event(format_args!("stray {number} is gone: {begun:?}"));
    }
}

async fn begin_and_go(client: &Client, id: Text, dice: &Dice) -> Result<(), ClientError> {
    let style = *dice.pick(&[VERSION_1, VERSION_2]);
    let mut producer = Transactional::begin(client, id, style, STRAY_TIMEOUT_MS).await?;
    for output in (0..OUTPUTS).map(PartitionIndex) {
        // The key of the first result there, which compaction must not give up for this.
        producer.produce(output, &[(format!("{output}:0").into(), "stray".into())]).await?;
    }
    Ok(())
}

/// Reads the output along, then, when all is calm, reads everything anew.
pub async fn read(cluster: &Cluster, client: &Client) {
    for reader in [FOLLOWING, AFTERWARDS] {
        let outputs = (0..OUTPUTS).map(PartitionIndex);
        join_all(outputs.map(|output| reader::read_as(cluster, client, reader, output))).await;
    }
}
