//! Promotes one topic ahead of the others, while the application keeps running on the source. That topic must become
//! writable, and the others must stay read-only and keep following the source (I34).

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::PartitionIndex;
use dohle::client::{ClientError, KafkaCluster};
use dohle::controller::Command;
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::metadata::mirrors::MirrorPhase;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::clients::{self, Clients, STAGES, TXN_TIMEOUT_MS};
use super::operator::{self, NAME};
use super::{INPUT, Mirroring, PARTITIONS, RETRY_BACKOFF, STATE, partitions, run_with_background};
use crate::cluster::transactions::{TxnProducer, VERSION_2};
use crate::world::rng::SharedRng;

/// The topic that is promoted first. The application does not use it.
const EARLY: &str = "m-early";
/// A topic in which the source always has an open transaction while the promotion of `EARLY` is checked.
const BUSY: &str = "m-busy";

/// The time between the start of one transaction in `BUSY` and the end of the one before it.
const OVERLAP: Duration = Duration::from_millis(200);
/// The number of records that the mirror must acknowledge in `EARLY` before the other topics are promoted.
const MIN_NEW_RECORDS: usize = 5;

/// Creates the two topics at the source. Call this before the faults begin.
pub async fn create_topics(mirroring: &Mirroring) {
    Box::pin(operator::create_topic(mirroring, EARLY, PARTITIONS)).await;
    Box::pin(operator::create_topic(mirroring, BUSY, 1)).await;
}

/// Writes to `EARLY` until the promotion is due, promotes that topic, and checks both it and the others.
pub async fn run(mirroring: &Mirroring, rng: &SharedRng) {
    let write = || Clients::on_source(mirroring, rng).write(EARLY, PARTITIONS).boxed_local();
    let is_due = || mirroring.is_promotion_due.get() && mirroring.mirror.topic_id(EARLY).is_some();
    run_with_background(vec![write()], mirroring.wait_for("the time to promote one topic", is_due).boxed_local()).await;

    // A forced promotion leaves the source's writer running, and none of its later records may be copied.
    let background = if mirroring.is_forced() { write() } else { keep_busy(mirroring).boxed_local() };
    let steps = async {
        Box::pin(promote(mirroring)).await;
        Box::pin(write_on_mirror(mirroring, rng)).await;
        Box::pin(check_others(mirroring)).await;
    };
    run_with_background(vec![background], steps.boxed_local()).await;
    mirroring.count("promotions of single topics", 1);
}

async fn promote(mirroring: &Mirroring) {
    let topic = mirroring.mirror.topic_id(EARLY).expect("the mirror has created the topic");
    if !mirroring.is_forced() {
        Box::pin(operator::wait_until_promotable(mirroring, &[topic])).await;
    }

    mirroring.announce(format_args!("the controller to accept the promotion of {EARLY}"));
    let phase = |image: &Image| image.mirrors().topic(topic).map(|link| link.phase);
    let find_missing = |image: &Image| {
        let mirror = image.mirrors().named(NAME).expect("the mirror has created the topic").id;
        let accepts_loss = operator::has_local_loss(image);
        let command = Command::PromoteMirror {
            mirror,
            topics: vec![topic],
            is_whole: false,
            checked_revision: None,
            accepts_loss,
        };
        (phase(image) == Some(MirrorPhase::Copying)).then_some(command)
    };
    mirroring.mirror.reconcile(find_missing).await;

    let is_promoted = || phase(&mirroring.mirror.image()) == Some(MirrorPhase::Promoted);
    mirroring.wait_for("all partitions of the topic to be promoted", is_promoted).await;
}

async fn write_on_mirror(mirroring: &Mirroring, rng: &SharedRng) {
    let writer = Clients::on_mirror(mirroring, rng).write(EARLY, PARTITIONS).boxed_local();
    let has_written = || mirroring.history.borrow().new_records(EARLY) >= MIN_NEW_RECORDS;
    let written = mirroring.wait_for("the promoted topic to take new records", has_written);
    run_with_background(vec![writer], written.boxed_local()).await;
}

/// Checks that the other topics refuse writes, and that records and offsets from after the promotion are still copied.
async fn check_others(mirroring: &Mirroring) {
    for index in partitions() {
        // A delayed request can arrive after the next promotion. In this topic, no check minds the extra record.
        Box::pin(clients::expect_rejection(mirroring, &mirroring.mirror, STATE, index)).await;
    }
    mirroring.check(check_phases(&mirroring.mirror.image()));

    let stage = STAGES[0];
    for index in partitions() {
        let end = mirroring.source.log(INPUT, index).end;
        let awaited = format!("the copy of {INPUT}-{index} to pass offset {end}");
        mirroring.wait_for(&awaited, || mirroring.mirror.log(INPUT, index).next > end).await;

        mirroring.announce(format_args!("the copied offset of {} in {INPUT}-{index} to pass {end}", stage.group));
        while Box::pin(clients::fetch_offset(&mirroring.mirror, stage, index)).await <= end {
            sleep(RETRY_BACKOFF).await;
        }
    }
}

fn check_phases(image: &Image) -> Result<(), String> {
    let mut others = image.mirrors().topics().map(|(_, link)| link).filter(|link| *link.source_name != *EARLY);
    match others.find(|link| link.phase != MirrorPhase::Copying) {
        Some(link) => Err(format!("only {EARLY} was promoted, but {} is {:?}", link.source_name, link.phase)),
        None => Ok(()),
    }
}

/// Acts like a large exactly-once application. Because of it, no checkpoint is reached at the time when it is taken.
async fn keep_busy(mirroring: &Mirroring) {
    loop {
        let client = mirroring.source.client();
        let Err(error) = Box::pin(overlap_transactions(&client)).await;
        mirroring.trace.event(format_args!("a transaction in {BUSY} failed: {error}"));
        sleep(RETRY_BACKOFF).await;
    }
}

async fn overlap_transactions(client: &KafkaCluster) -> Result<Infallible, ClientError> {
    let mut older = TxnProducer::init(client, Text::from_static("busy-1"), VERSION_2, TXN_TIMEOUT_MS).await?;
    let mut newer = TxnProducer::init(client, Text::from_static("busy-2"), VERSION_2, TXN_TIMEOUT_MS).await?;
    let records = [(Bytes::from_static(b"key"), Bytes::from_static(b"value"))];
    older.produce(BUSY, PartitionIndex(0), &records).await?;
    loop {
        newer.produce(BUSY, PartitionIndex(0), &records).await?;
        sleep(OVERLAP).await;
        older.end(true).await?;
        std::mem::swap(&mut older, &mut newer);
    }
}
