//! `dohle group reset`: previews or changes the committed offsets of a group that has no members.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;

use super::lag::{list_partitions, number};
use super::lookup::{ensure_inactive, find, require_group};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex};
use crate::cli::Exit;
use crate::cli::admin::calendar;
use crate::cli::admin::target::{CliError, RETRY_TIMEOUT};
use crate::cli::console::TextTable;
use crate::client::{Coordinator, KafkaCluster, OffsetSpec, TopicPartition};
use crate::wire::Text;

#[derive(Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "\
This is a dry run unless you pass --execute. The group must have no members. Offsets outside a partition's range are
clamped to its start or end. A group that does not exist is created, so you can choose where new consumers start.

Examples:
  dohle group reset billing --topic orders --to-earliest                    # Preview a reset
  dohle group reset billing --topic orders --to-earliest --execute          # Replay all records
  dohle group reset billing --topic orders:0,3 --shift-by -100 --execute    # Rewind two partitions by 100
  dohle group reset billing --all-topics --to-datetime 2024-03-01T12:30:00  # Preview a reset to a UTC time
  dohle group reset billing --all-topics --by-duration 1d12h                # Preview a reset to 36 hours ago")]
pub(in crate::cli) struct ResetArgs {
    /// Id of the consumer group
    pub(super) group: String,
    #[command(flatten)]
    pub(super) scope: ResetScope,
    #[command(flatten)]
    pub(super) to: ResetTarget,
    /// Commit the new offsets instead of previewing them
    #[arg(long)]
    pub(super) execute: bool,
}

#[derive(Args, Clone, PartialEq, Eq, Debug)]
#[group(required = true, multiple = false)]
pub(in crate::cli) struct ResetScope {
    /// Topic to reset, optionally limited to some partitions (repeatable)
    #[arg(long, value_name = "TOPIC[:PARTITION,…]", value_parser = parse_selector)]
    pub(super) topic: Vec<TopicSelector>,
    /// Reset all partitions for which the group has committed offsets
    #[arg(long)]
    pub(super) all_topics: bool,
}

/// A parsed `--topic` argument. An empty `partitions` list selects all partitions of the topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::cli) struct TopicSelector {
    pub(super) topic: String,
    pub(super) partitions: Vec<PartitionIndex>,
}

fn parse_selector(text: &str) -> Result<TopicSelector, String> {
    let (topic, partitions) = text.split_once(':').map_or((text, None), |(topic, rest)| (topic, Some(rest)));
    let index = |text: &str| text.parse().ok().filter(|index| *index >= 0).map(PartitionIndex);
    let partitions = partitions.into_iter().flat_map(|list| list.split(',')).map(index).collect::<Option<_>>();
    let partitions = partitions.ok_or("expected TOPIC or TOPIC:PARTITION,… such as orders:0,3")?;
    Ok(TopicSelector { topic: topic.to_owned(), partitions })
}

/// The mutually exclusive flags that choose the new offsets.
#[derive(Args, Clone, PartialEq, Eq, Debug)]
#[group(required = true, multiple = false)]
pub(in crate::cli) struct ResetTarget {
    /// Reset to the earliest available offset
    #[arg(long)]
    pub(super) to_earliest: bool,
    /// Reset to the log end offset, skipping all existing records
    #[arg(long)]
    pub(super) to_latest: bool,
    /// Reset to this offset
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    pub(super) to_offset: Option<i64>,
    /// Shift the committed offset by N records; a negative N rewinds
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(super) shift_by: Option<i64>,
    /// Reset to the first record at or after this time (UTC unless a zone is given)
    #[arg(long, value_name = "TIME", value_parser = calendar::parse_time)]
    pub(super) to_datetime: Option<i64>,
    /// Reset to the first record that is at most this old, such as 90m or 1d12h
    #[arg(long, value_name = "DURATION", value_parser = calendar::parse_duration)]
    pub(super) by_duration: Option<i64>,
}

/// The result of an offset reset or of its dry run.
#[derive(Serialize)]
pub(super) struct ResetResult {
    pub(super) group: String,
    pub(super) executed: bool,
    /// True if the group did not exist before the reset.
    pub(super) is_new_group: bool,
    pub(super) partitions: Vec<OffsetChange>,
}

#[derive(Serialize)]
pub(super) struct OffsetChange {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) before: Option<i64>,
    pub(super) after: i64,
    /// The group's lag at the new offset.
    pub(super) lag: i64,
}

/// The start and end offsets of a partition's log, as reported by the partition's leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogRange {
    pub(super) start: i64,
    pub(super) end: i64,
    /// The first offset at or after the requested timestamp. `None` if no time was requested or no record matches.
    pub(super) offset_at_time: Option<i64>,
}

pub(super) async fn run(cluster: &KafkaCluster, args: &ResetArgs, now: WallMillis) -> Result<ResetResult, CliError> {
    let group = match args.scope.all_topics {
        true => Some(require_group(cluster, &args.group).await?),
        false => find(cluster, &args.group).await?,
    };
    group.as_ref().map_or(Ok(()), ensure_inactive)?;
    let is_new_group = group.is_none();
    let committed = group.map(|group| group.committed).unwrap_or_default();
    let ranges = fetch_ranges(cluster, &args.scope.partitions(cluster, &committed).await?, args.to.time(now)).await?;
    let changes = ranges.into_iter().map(|(partition, log)| args.to.plan(&partition, &committed, log));
    let partitions = changes.collect::<Result<Vec<OffsetChange>, CliError>>()?;
    if args.execute {
        execute(cluster, &args.group, &partitions).await?;
    }
    Ok(ResetResult { group: args.group.clone(), executed: args.execute, is_new_group, partitions })
}

async fn fetch_ranges(
    cluster: &KafkaCluster,
    partitions: &[TopicPartition],
    timestamp: Option<WallMillis>,
) -> Result<BTreeMap<TopicPartition, LogRange>, CliError> {
    let offsets = async |spec| cluster.offsets(partitions, spec, RETRY_TIMEOUT).await;
    let (starts, mut ends) = (offsets(OffsetSpec::Earliest).await?, offsets(OffsetSpec::Latest).await?);
    let found = match timestamp {
        Some(time) => offsets(OffsetSpec::Timestamp(time)).await?,
        None => BTreeMap::new(),
    };
    let log = |(partition, start): (TopicPartition, Offset)| {
        let offset_at_time = found.get(&partition).map(|offset| offset.0).filter(|offset| *offset >= 0);
        let end = ends.remove(&partition).unwrap_or(start).max(start);
        (partition, LogRange { start: start.0, end: end.0, offset_at_time })
    };
    Ok(starts.into_iter().map(log).collect())
}

async fn execute(cluster: &KafkaCluster, group: &str, changes: &[OffsetChange]) -> Result<(), CliError> {
    let offset = |change: &OffsetChange| {
        let partition = TopicPartition::new(&Text::from(change.topic.as_str()), PartitionIndex(change.partition));
        (partition, Offset(change.after))
    };
    let (group, offsets): (_, BTreeMap<_, _>) = (Text::from(group), changes.iter().map(offset).collect());
    let commit = async |coordinator: &Coordinator| coordinator.commit(&group, offsets.clone()).await;
    Ok(cluster.with_coordinator(&group, RETRY_TIMEOUT, commit).await?)
}

impl ResetScope {
    async fn partitions(
        &self,
        cluster: &KafkaCluster,
        committed: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<Vec<TopicPartition>, CliError> {
        if self.all_topics && committed.is_empty() {
            let message = "the group has no committed offsets\nhint: select topics with --topic".to_owned();
            return Err(CliError { exit: Exit::Failed, message });
        }
        if self.all_topics {
            return Ok(committed.keys().cloned().collect());
        }
        let topics = self.topic.iter().map(|selector| Text::from(selector.topic.as_str())).collect();
        let existing = list_partitions(cluster, topics).await?;
        let mut partitions = Vec::new();
        for selector in &self.topic {
            partitions.extend(selector.select(&existing)?);
        }
        Ok(partitions)
    }
}

impl TopicSelector {
    /// Returns the `existing` partitions that this `--topic` argument selects. Fails on an unknown topic or partition.
    pub(super) fn select(&self, existing: &[TopicPartition]) -> Result<Vec<TopicPartition>, CliError> {
        let not_found = |message| CliError { exit: Exit::NotFound, message };
        let mut partitions: Vec<_> = existing.iter().filter(|p| p.topic == self.topic.as_str()).cloned().collect();
        if partitions.is_empty() {
            return Err(not_found(format!("topic {} does not exist", self.topic)));
        }
        if let Some(index) = self.partitions.iter().find(|index| partitions.iter().all(|p| p.index != **index)) {
            return Err(not_found(format!("topic {} has no partition {index}", self.topic)));
        }
        partitions.retain(|p| self.partitions.is_empty() || self.partitions.contains(&p.index));
        Ok(partitions)
    }
}

impl ResetTarget {
    fn time(&self, now: WallMillis) -> Option<WallMillis> {
        self.to_datetime.or(self.by_duration.map(|ago| now.0 - ago)).map(WallMillis)
    }

    /// Computes the offset change for one partition.
    fn plan(
        &self,
        partition: &TopicPartition,
        committed: &BTreeMap<TopicPartition, Offset>,
        log: LogRange,
    ) -> Result<OffsetChange, CliError> {
        let before = committed.get(partition).map(|offset| offset.0);
        let Some(after) = self.new_offset(log, before) else {
            let message = format!(
                "cannot shift {partition}: the group has no committed offset for it\nhint: use --to-earliest, \
                 --to-latest or --to-offset instead"
            );
            return Err(CliError { exit: Exit::Failed, message });
        };
        let (topic, partition) = (partition.topic.to_string(), partition.index.0);
        Ok(OffsetChange { topic, partition, before, after, lag: log.end - after })
    }

    /// Returns the new offset, clamped to the log's range, or `None` for `--shift-by` without a committed offset.
    pub(super) fn new_offset(&self, log: LogRange, committed: Option<i64>) -> Option<i64> {
        let wanted = match self {
            Self { to_earliest: true, .. } => log.start,
            Self { to_latest: true, .. } => log.end,
            Self { to_offset: Some(offset), .. } => *offset,
            Self { shift_by: Some(by), .. } => committed?.saturating_add(*by),
            _ => log.offset_at_time.unwrap_or(log.end),
        };
        Some(wanted.clamp(log.start, log.end))
    }
}

pub(super) fn format_reset(reset: &ResetResult) -> String {
    let ResetResult { group, executed, is_new_group, partitions } = reset;
    let mut table = TextTable::new(["TOPIC", "PARTITION", "OLD-OFFSET", "NEW-OFFSET", "LAG"]);
    for OffsetChange { topic, partition, before, after, lag } in partitions {
        table.push([topic.clone(), partition.to_string(), number(*before), after.to_string(), lag.to_string()]);
    }
    let outcome = match (executed, is_new_group) {
        (true, false) => format!("reset the offsets of group {group}"),
        (true, true) => format!("created group {group} with these offsets"),
        (false, false) => "dry run: no offsets were changed\nhint: add --execute to apply the reset".to_owned(),
        (false, true) => {
            format!("dry run: group {group} does not exist\nhint: add --execute to create it with these offsets")
        }
    };
    format!("{}\n{outcome}\n", table.render())
}
