//! Tests a follower that receives many small frames.

use std::sync::Arc;

use dohle::base::executor::LocalFuture;
use dohle::base::ledger::Owner;
use dohle::partition::Partition;
use dohle::replication_rules::leader::Acks;
use tokio::task::yield_now;

use super::cluster::{Cluster, batch};
use super::costs::run_on_reactor;

#[test]
fn other_tasks_of_a_follower_run_between_the_frames_of_one_read() {
    const PARTITIONS: i32 = 100;
    let cluster = Cluster::new(2);
    for index in 0..=PARTITIONS {
        cluster.create(index);
        cluster.elect(index, 1, 0);
    }
    // Streams open in order, so a commit in the last partition shows that all are open.
    cluster.broker(1).produce_committed(PARTITIONS, 1, 10);
    let list_replicas = |id| (0..PARTITIONS).map(|index| cluster.broker(id).partition(index)).collect();
    let leaders: Vec<Arc<Partition>> = list_replicas(1);
    let followers: Vec<Arc<Partition>> = list_replicas(2);

    // The leader appends in one poll of its reactor, so it sends all frames together. Each of them creates files.
    let append_all = move || -> LocalFuture {
        Box::pin(async move {
            for partition in leaders {
                partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
            }
        })
    };
    let leader_reactor = Arc::clone(&cluster.broker(1).parts().reactor);
    let observe = async move {
        leader_reactor.run(Box::new(append_all)).await;
        let mut has_seen_part = false;
        loop {
            let appended = followers.iter().filter(|partition| partition.log_ends().end.0 > 0).count();
            if appended == followers.len() {
                return has_seen_part;
            }
            has_seen_part |= appended > 0;
            yield_now().await;
        }
    };
    assert!(run_on_reactor(cluster.broker(2), observe), "the follower has handled all frames in one poll");
}

#[test]
fn a_follower_returns_the_extra_credit_of_small_frames() {
    let cluster = Cluster::new(2);
    for (index, owner) in [(0, "User:eve"), (1, "User:bob")] {
        cluster.create(index);
        cluster.broker(1).partition(index).set_topic_owner(&Owner::new(owner));
        cluster.elect(index, 1, 0);
    }
    // Each commit needs a frame, and the initial credit covers only 512 of them.
    for round in 0..600 {
        cluster.broker(1).produce_committed(round % 2, 1, 10);
    }
}
