//! Counts the network traffic of an idle cluster and of a failover, for several cluster sizes.
//!
//! Every broker leads the same number of partitions, so that only the number of brokers differs between the runs. The
//! results are summarised in `docs/performance.md`.

use std::time::Duration;

use crate::accidents::test_cluster::{Outcome, TestCluster, partitions};
use crate::hosts::Hosts;
use crate::hosts::node_at;
use crate::runner::{Coverage, Report, Stats};
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

/// The numbers of brokers. Consecutive seeds cycle through them.
const SIZES: [usize; 4] = [3, 6, 12, 30];
const LEADERS_PER_BROKER: i32 = 10;
const IDLE_SECONDS: u64 = 5;

pub const COVERAGE: Coverage = Coverage { min_per_run: &[], required_in_set: &[] };

pub fn run(seed: u64, trace: &Trace) -> Report {
    let (rng, size) = (SharedRng::new(seed), SIZES[(seed - 1) as usize % SIZES.len()]);
    let mut cluster = TestCluster::new(rng.fork(), trace);
    (cluster.hosts, cluster.size, cluster.snapshot_entries) = (Hosts::with_count(size, &rng, trace), size, 10_000);
    let mut stats = Stats::new();
    let outcome = measure(&mut cluster, |name, count| _ = stats.insert(format!("({size:02} brokers: {name})"), count));
    Report { stats, violations: Vec::from_iter(outcome.err()) }
}

fn measure(cluster: &mut TestCluster<'_>, mut report: impl FnMut(&str, u64)) -> Outcome {
    (0..cluster.size).for_each(|index| cluster.start(index));
    cluster.wait_until_healthy()?;
    cluster.create_topic("orders", cluster.size as i32 * LEADERS_PER_BROKER, 3)?;
    cluster.hosts.advance(Duration::from_secs(2))?;
    let take_sent = |hosts: &Hosts<'_>| Vec::from_iter(hosts.all.iter().map(|host| host.machine.sent.take()));
    take_sent(&cluster.hosts);
    cluster.hosts.advance(Duration::from_secs(IDLE_SECONDS))?;
    let idle = take_sent(&cluster.hosts);

    let active = cluster.image().cluster().controller.map(|controller| controller.node);
    let victim = (0..cluster.size).rfind(|index| Some(node_at(*index)) != active).ok_or("there is only one node")?;
    let killed_at = cluster.hosts.sim.elapsed();
    cluster.hosts.kill(victim);
    cluster.wait_for("other brokers lead all partitions", |image| {
        partitions(image).all(|partition| partition.state.leader.is_some_and(|leader| leader != node_at(victim)))
    })?;
    let failover_time = cluster.hosts.sim.elapsed() - killed_at;
    cluster.hosts.advance(Duration::from_secs(1).saturating_sub(failover_time))?;
    let failover = take_sent(&cluster.hosts);

    report("ms until every broker knows the new leaders", failover_time.as_millis() as u64);
    for (column, unit) in ["writes", "bytes"].into_iter().enumerate() {
        for (period, counts, seconds) in [("idle", &idle, IDLE_SECONDS), ("failover", &failover, 1)] {
            let mut rates = Vec::from_iter(counts.iter().map(|sent| sent[column] / seconds));
            rates.sort_unstable();
            report(&format!("{period} {unit}/s of all nodes"), rates.iter().sum());
            report(&format!("{period} {unit}/s of the median node"), rates[rates.len() / 2]);
            report(&format!("{period} {unit}/s of the busiest node"), rates[rates.len() - 1]);
        }
    }
    cluster.verify()
}
