//! Limits the work that a leader and a follower do to replicate one batch.
//!
//! The test counts operations instead of measuring time. Timers, such as those for keep-alive pings, only add work, so
//! it checks the lowest count of many batches. A change that costs something for every batch raises that count.

use std::fs::File;
use std::io::Read;
use std::sync::mpsc;

use dohle::replication_rules::leader::Acks;
use futures_util::FutureExt;

use super::cluster::{Broker, Cluster, TIMEOUT, batch};
use crate::allocations::thread_totals;

/// The counters of a thread. A write is a system call that writes to a file or a socket, or that wakes another event
/// loop. A copy to a new buffer shows up as allocated bytes, but a copy to a reused buffer is not counted.
const COUNTERS: [&str; 3] = ["allocations", "allocated bytes", "writes"];

type Counts = [usize; COUNTERS.len()];

#[test]
fn replicating_a_batch_stays_within_its_budget() {
    // The leader writes to its log and to two followers. A follower writes to its log and to the leader.
    // Only the leader copies the batch to a new buffer, for its cache.
    let budgets = [(100, [[30, 3_000, 3], [13, 2_000, 2]]), (16_000, [[30, 19_000, 3], [13, 2_000, 2]])];
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let mut excesses = Vec::new();
    for (bytes, budgets) in budgets {
        let rounds = Vec::from_iter((0..200).map(|_| replicate_one_batch(&cluster, bytes)));
        for (role, name) in ["leader", "follower"].into_iter().enumerate() {
            for (counter, budget) in budgets[role].into_iter().enumerate() {
                let lowest = rounds.iter().map(|counts| counts[role][counter]).min().unwrap();
                if lowest > budget {
                    excesses.push(format!("{name}, {bytes} B record: {lowest} {} > {budget}", COUNTERS[counter]));
                }
            }
        }
    }
    assert!(excesses.is_empty(), "replication exceeds its budget: {excesses:#?}");
}

/// Commits one batch, and returns the counts of the leader and of one follower. They include the test's own tasks.
fn replicate_one_batch(cluster: &Cluster, bytes: usize) -> [Counts; 2] {
    let read_counters = || [1, 2].map(|id| run_on_reactor(cluster.broker(id), async { thread_counts() }));
    let (partition, batches) = (cluster.broker(1).partition(0), vec![batch(0, 1, bytes)]);
    let before = read_counters();
    // The reactor itself waits for the commit. Waking an event loop of the test would count as a write of the leader.
    let produce = async move { partition.produce(batches, Acks::All).unwrap().committed.unwrap().await };
    run_on_reactor(cluster.broker(1), produce).unwrap().unwrap();
    let after = read_counters();
    [0, 1].map(|role| std::array::from_fn(|counter| after[role][counter] - before[role][counter]))
}

pub fn run_on_reactor<T: Send + 'static>(broker: &Broker, work: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, receiver) = mpsc::sync_channel(1);
    let task = broker.parts().reactor.run(Box::new(move || Box::pin(async move { drop(sender.send(work.await)) })));
    task.now_or_never().expect("the reactor's queue has room");
    receiver.recv_timeout(TIMEOUT).expect("the reactor did not finish the task")
}

fn thread_counts() -> Counts {
    let mut text = [0; 512];
    let length = File::open("/proc/thread-self/io").unwrap().read(&mut text).unwrap();
    let writes = str::from_utf8(&text[..length]).unwrap().lines().find_map(|line| line.strip_prefix("syscw: "));
    let (allocations, bytes) = thread_totals();
    [allocations, bytes, writes.unwrap().parse().unwrap()]
}
