//! Runs a transactional client that pauses at chosen points, so that a scenario can cause a fault at each of them.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex, TopicId};
use dohle::client::{ClientError, KafkaCluster};
use tokio::sync::watch;

use super::test_cluster::{Outcome, TestCluster};
use crate::cluster::transactions::{Requester, fetch_committed};

/// The topic that the transactions write to. It has one partition.
pub const PAYMENTS: &str = "payments";

/// The transaction timeout. It is longer than any pause.
pub const TIMEOUT_MS: i32 = 60_000;

/// The values that a `read_committed` consumer has received.
type Values = Vec<Bytes>;

/// A running client. Its result is what it has read, which must not include the value `aborted`.
pub struct Script {
    pause: Pause,
    result: Rc<RefCell<Option<Result<Values, ClientError>>>>,
}

/// Holds whether the client is waiting for the scenario.
#[derive(Clone)]
pub struct Pause(watch::Sender<bool>);

impl Pause {
    /// Waits until the scenario lets the client continue.
    pub async fn wait(&self) {
        self.0.send_replace(true);
        self.0.subscribe().wait_for(|is_paused| !is_paused).await.expect("this pause holds a sender");
    }
}

impl Script {
    pub fn start(
        cluster: &mut TestCluster<'_>,
        steps: impl AsyncFnOnce(&KafkaCluster, Pause) -> Result<Values, ClientError> + 'static,
    ) -> Self {
        let client = cluster.client();
        let pause = Pause(watch::Sender::new(false));
        let shared = pause.clone();
        let result = cluster.hosts.spawn(async move { steps(&client, shared).await });
        Self { pause, result }
    }

    /// Lets the client run until its next pause.
    pub fn run_until_paused(&self, cluster: &mut TestCluster<'_>) -> Outcome {
        match self.resume(cluster)? {
            None => Ok(()),
            Some(_) => Err("the transactional client finished before its last pause".to_owned()),
        }
    }

    /// Lets the client run to its end, and checks what it has read.
    pub fn finish(self, cluster: &mut TestCluster<'_>) -> Outcome {
        let values = self.resume(cluster)?.ok_or("the transactional client paused again")?;
        if values.iter().any(|value| value == "aborted") {
            return Err("a read_committed consumer received an aborted record".to_owned());
        }
        Ok(())
    }

    /// Runs the client until it pauses or finishes. Returns its values if it has finished.
    fn resume(&self, cluster: &mut TestCluster<'_>) -> Outcome<Option<Values>> {
        self.pause.0.send_replace(false);
        let has_stopped = || *self.pause.0.borrow() || self.result.borrow().is_some();
        cluster.hosts.wait_until("the transactional client has paused or finished", |_| has_stopped())?;
        self.result.take().transpose().map_err(|error| format!("the transactional client failed: {error}"))
    }
}

pub fn record(value: &'static str) -> [(Bytes, Bytes); 1] {
    [(Bytes::new(), Bytes::from(value))]
}

/// Reads `PAYMENTS` from its beginning, until the value `committed` has appeared `count` times.
pub async fn read_commits(client: &KafkaCluster, topic: TopicId, count: usize) -> Result<Values, ClientError> {
    let mut requester = Requester::new(client);
    let mut values = Values::new();
    let mut from = Offset(0);
    while values.iter().filter(|value| *value == "committed").count() < count {
        let (records, next) = fetch_committed(&mut requester, PAYMENTS, topic, PartitionIndex(0), from).await?;
        values.extend(records.into_iter().filter_map(|record| record.value));
        from = next;
    }
    Ok(values)
}
