//! The consumer group of the interactive lab. It shows how a group gets through a failover, and checks no records.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::load::{Recorder, TOPIC};
use crate::base::ids::Offset;
use crate::client::{ClientError, KafkaCluster, ReadOptions, StartPosition, TopicReader};
use crate::kafka_wire::Text;

pub(super) const GROUP: &str = "lab-readers";
const MEMBERS: usize = 2;

/// The time that a member spends on each chunk of records. It limits the rate of offset commits.
const PROCESSING_TIME: Duration = Duration::from_millis(25);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs the members of the group, and reports their committed offsets to `recorder`.
pub(super) async fn run_group(cluster: &KafkaCluster, recorder: &Recorder) -> Infallible {
    join_all((0..MEMBERS).map(|member| Box::pin(run_member(member, cluster, recorder)))).await[0]
}

async fn run_member(member: usize, cluster: &KafkaCluster, recorder: &Recorder) -> Infallible {
    let mut reader = loop {
        match TopicReader::open(cluster, read_options()).await {
            Ok(reader) => break reader,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    loop {
        // The reader gives up during a long outage. Reusing it keeps its member id, so that no rebalance has to wait
        // for an abandoned member.
        if consume_chunk(member, &mut reader, recorder).await.is_err() {
            recorder.lock().group_members.remove(&member);
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn consume_chunk(member: usize, reader: &mut TopicReader, recorder: &Recorder) -> Result<(), ClientError> {
    let chunk = reader.next().await?.ok_or(ClientError::Closed)?;
    if reader.commit().await?
        && let Some(last) = chunk.records.last()
    {
        let mut observed = recorder.lock();
        observed.group_members.insert(member);
        observed.committed.insert(chunk.partition, last.record.offset.plus(1));
    }
    sleep(PROCESSING_TIME).await;
    Ok(())
}

fn read_options() -> ReadOptions {
    ReadOptions {
        topic: TOPIC,
        partitions: Vec::new(),
        start: StartPosition::Offset(Offset(0)),
        group: Some(Text::from_static(GROUP)),
        commits_start: false,
        follow: true,
        is_read_committed: false,
        max_records: None,
        auto_create: false,
    }
}
