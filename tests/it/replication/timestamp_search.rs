//! Checks on which workers a timestamp search runs.

use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::ids::Offset;
use dohle::base::ledger::Owner;
use dohle::partition::Isolation;
use dohle::record::Codec;
use dohle::record::compression::Compression;
use dohle::replication_rules::leader::Acks;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::cluster::{Cluster, TIMEOUT, batch, block_on};

#[test]
fn a_search_decompresses_on_the_pool_and_leaves_the_read_worker_free() {
    let cluster = Cluster::new(3);
    let broker = cluster.broker(1);
    for (index, codec) in [(0, Codec::Zstd), (1, Codec::None)] {
        cluster.create(index);
        cluster.elect(index, 1, 0);
        let stored = batch(index, 1, 100).recompress(Compression::new(codec), 1 << 20).unwrap();
        if let Some(committed) = broker.partition(index).produce(vec![stored], Acks::All).unwrap().committed {
            broker.wait_for(committed);
        }
    }
    let search = |index: i32, user: &str| {
        let partition = broker.partition(index);
        let owner = Owner::new(user);
        async move {
            let found = partition.find_timestamp(WallMillis(0), Isolation::ReadUncommitted, &owner).await;
            found.unwrap().map(|found| found.offset)
        }
    };

    block_on(async {
        // Each of these jobs occupies a decompression thread until its sender is dropped.
        let pool = broker.parts().context.decompression();
        let mut senders = Vec::new();
        for _ in 0..8 {
            let (sender, receiver) = mpsc::sync_channel::<()>(1);
            assert!(pool.call(&Owner::CLUSTER, move || receiver.recv()).now_or_never().is_none());
            senders.push(sender);
        }

        let mut compressed = pin!(search(0, "User:eve"));
        let early = timeout(Duration::from_millis(200), &mut compressed).await;
        assert!(early.is_err(), "the batch was decompressed outside the pool");
        assert_eq!(timeout(TIMEOUT, search(1, "User:bob")).await.unwrap(), Some(Offset(0)));

        drop(senders);
        assert_eq!(timeout(TIMEOUT, compressed).await.unwrap(), Some(Offset(0)));
    });
}

/// A search that has opened its files sees only the records that they had then. One that finds a later record has
/// therefore held no files while it waited.
#[test]
fn a_search_opens_its_files_only_when_it_has_a_turn() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let partition = cluster.broker(1).partition(0);
    let eve = Owner::new("User:eve");

    // A search keeps its turn until it is polled again, so these take all four turns of their principal.
    let search = || Box::pin(partition.find_timestamp(WallMillis(0), Isolation::ReadUncommitted, &eve));
    let mut running = Vec::new();
    while running.len() < 4 {
        let mut started = search();
        if started.as_mut().now_or_never().is_none() {
            running.push(started);
        }
    }
    let mut waiting = search();
    assert!(waiting.as_mut().now_or_never().is_none());

    cluster.broker(1).produce_committed(0, 1, 10);
    drop(running);
    assert_eq!(block_on(waiting).unwrap().map(|found| found.offset), Some(Offset(0)));
}
