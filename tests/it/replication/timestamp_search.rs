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
        let (search, _) = partition.search_timestamp(WallMillis(0), Isolation::ReadUncommitted).unwrap();
        async move { partition.run_search(search, &owner).await.unwrap().map(|found| found.offset) }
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
