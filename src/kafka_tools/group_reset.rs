//! `kafka-consumer-groups --reset-offsets`: previews or changes the offsets of groups that have no members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;

use super::connection::read_text;
use super::groups::GroupClient;
use super::java_format::{DEFAULT_CAPACITY, partition_hash, sort_like_hash_map, string_hash, table};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex};
use crate::cli_core::calendar;
use crate::cli_core::console::{Console, printable};
use crate::cli_core::error::CliError;
use crate::client::{Coordinator, ResetTarget, TopicPartition};
use crate::kafka_wire::Text;

type Offsets = BTreeMap<TopicPartition, Offset>;

#[derive(Args)]
pub(super) struct ResetFlags {
    /// Reset all partitions for which the group has committed offsets
    #[arg(long, conflicts_with = "from_file")]
    all_topics: bool,
    /// Reset to the earliest available offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the log end offset
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Keep the committed offset, or use the log end offset if there is none
    #[arg(long, group = "target")]
    to_current: bool,
    /// Reset to this offset
    #[arg(long, group = "target", value_name = "OFFSET", allow_negative_numbers = true)]
    to_offset: Option<i64>,
    /// Shift the committed offset by N records; a negative N rewinds
    #[arg(long, group = "target", value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to the first record at or after this time, such as 2024-03-01T12:30:00.000 (UTC unless a zone is given)
    #[arg(long, group = "target", value_name = "TIME", value_parser = calendar::parse_time)]
    to_datetime: Option<i64>,
    /// Reset to the first record that is at most this old, such as PT1H30M
    #[arg(long, group = "target", value_name = "DURATION", value_parser = calendar::parse_duration)]
    by_duration: Option<i64>,
    /// Reset to the offsets in a file that --export wrote
    #[arg(long, group = "target", value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Only show the new offsets, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Print the new offsets as CSV
    #[arg(long)]
    export: bool,
}

/// Resets each group that has no members. No offset is committed until the offsets of all groups have been computed.
pub(super) async fn run(
    client: &GroupClient,
    ids: &[Text],
    topics: &[String],
    flags: &ResetFlags,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    flags.validate(topics)?;
    if !flags.execute && !flags.dry_run {
        console.eprintln("note: this is a dry run; add --execute to change the offsets");
    }
    let selected = client.select_partitions(topics).await?;
    let file = flags.from_file.as_deref().map(|path| read_plan(path, ids, world)).transpose()?;
    let time = flags.to_datetime.or(flags.by_duration.map(|ago| world.clock.now().0.saturating_sub(ago)));
    let mut plans = Vec::new();
    let mut result = Ok(());
    for id in ids {
        let group = client.find(id).await?;
        if let Some(group) = group.as_ref().filter(|group| !group.members.is_empty()) {
            let id = printable(id);
            let state = &group.state;
            console.print(&format!(
                "\nError: Assignments can only be reset if the group '{id}' is inactive, but the current state is \
                 {state}.\n"
            ));
            let message = format!("group {id} has members");
            result = Err(CliError::failed(message).with_hint("stop its consumers, then try again"));
            continue;
        }
        // The offsets to start from are those in the file if there is one, and otherwise the committed ones.
        let base = match &file {
            Some(file) => file.get(id).cloned().unwrap_or_default(),
            None => group.map(|group| group.committed).unwrap_or_default(),
        };
        let partitions = if topics.is_empty() { base.keys().cloned().collect() } else { selected.clone() };
        plans.push((id, Box::pin(flags.plan(client, &partitions, &base, time, console)).await?));
    }
    for (id, offsets) in plans.iter().filter(|(_, offsets)| flags.execute && !offsets.is_empty()) {
        let commit = async |coordinator: &Coordinator| coordinator.commit(id, offsets.clone()).await;
        client.cluster.with_coordinator(id, client.timeout, commit).await?;
    }
    console.print(&format_plans(plans, flags.export, ids.len() == 1));
    result
}

impl ResetFlags {
    fn validate(&self, topics: &[String]) -> Result<(), CliError> {
        let has_value = self.to_offset.or(self.shift_by).or(self.to_datetime).or(self.by_duration).is_some();
        if self.from_file.is_some() {
            Ok(())
        } else if !(has_value || self.to_earliest || self.to_latest || self.to_current) {
            Err(CliError::usage("--reset-offsets requires a target, such as --to-earliest or --shift-by N"))
        } else if topics.is_empty() && !self.all_topics {
            Err(CliError::usage("--reset-offsets requires --topic or --all-topics"))
        } else {
            Ok(())
        }
    }

    /// Computes the new offset of each partition.
    async fn plan(
        &self,
        client: &GroupClient,
        partitions: &[TopicPartition],
        base: &Offsets,
        time: Option<i64>,
        console: &mut Console,
    ) -> Result<Offsets, CliError> {
        let topics: BTreeSet<Text> = partitions.iter().map(|partition| partition.topic.clone()).collect();
        client.cluster.refresh(&topics.into_iter().collect::<Vec<_>>()).await?;
        if let Some(partition) = partitions.iter().find(|partition| client.cluster.leader(partition).is_none()) {
            return Err(CliError::failed(format!("partition {partition} does not exist or has no leader")));
        }
        let target = match (self, time) {
            (_, Some(time)) => ResetTarget::Time(WallMillis(time)),
            (Self { to_earliest: true, .. }, _) => ResetTarget::Earliest,
            (Self { to_latest: true, .. }, _) => ResetTarget::Latest,
            (Self { to_current: true, .. }, _) => ResetTarget::Current,
            (Self { to_offset: Some(offset), .. }, _) => ResetTarget::Offset(*offset),
            _ => ResetTarget::Shift(self.shift_by.unwrap_or(0)),
        };
        let mut plan = Offsets::new();
        for (partition, log) in client.cluster.fetch_ranges(partitions, target, client.timeout).await? {
            if time.is_some() && log.offset_at_time.is_none() {
                let warning = format!("Partition {} from topic {} is empty.", partition.index, partition.topic);
                console.print(&format!("\nWarn: {warning} Falling back to latest known offset.\n"));
            }
            let offset = target.new_offset(log, base.get(&partition).map(|offset| offset.0));
            let offset =
                offset.ok_or_else(|| CliError::failed(format!("{partition} has no committed offset to shift")))?;
            plan.insert(partition, Offset(offset));
        }
        Ok(plan)
    }
}

/// Reads lines of the form `GROUP,TOPIC,PARTITION,OFFSET`. The group may be left out if only one is selected.
fn read_plan(path: &Path, ids: &[Text], world: &World) -> Result<BTreeMap<Text, Offsets>, CliError> {
    let parse = |line: &str| {
        let mut fields = line.rsplitn(4, ',').map(str::trim);
        let offset = fields.next()?.parse().ok()?;
        let index = fields.next()?.parse().ok()?;
        let partition = TopicPartition::new(&Text::from(unquote(fields.next()?)), PartitionIndex(index));
        let group = match (fields.next(), ids) {
            (Some(group), _) => Text::from(unquote(group)),
            (None, [only]) => only.clone(),
            (None, _) => return None,
        };
        Some((group, partition, Offset(offset)))
    };
    let mut plans: BTreeMap<Text, Offsets> = BTreeMap::new();
    for (number, line) in (1..).zip(read_text(path, world)?.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let invalid =
            || CliError::usage(format!("line {number} of {} is not GROUP,TOPIC,PARTITION,OFFSET", path.display()));
        let (group, partition, offset) = parse(line).ok_or_else(invalid)?;
        plans.entry(group).or_default().insert(partition, offset);
    }
    if !ids.iter().any(|id| plans.contains_key(id)) {
        return Err(CliError::usage(format!("{} has no offsets for the selected groups", path.display())));
    }
    Ok(plans)
}

fn unquote(field: &str) -> String {
    let quoted = field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    quoted.map_or_else(|| field.to_owned(), |text| text.replace("\"\"", "\""))
}

fn format_plans(plans: Vec<(&Text, Offsets)>, is_csv: bool, is_single_group: bool) -> String {
    let mut rows = Vec::new();
    for (id, offsets) in plans {
        // The Java tool takes the topics from one hash map, and inserts their partitions into another.
        let mut topics: Vec<Text> = offsets.keys().map(|partition| partition.topic.clone()).collect();
        topics.dedup();
        let capacity = topics.len();
        sort_like_hash_map(&mut topics, capacity, |topic| string_hash(topic));
        let ranks: BTreeMap<Text, usize> = topics.into_iter().zip(0..).collect();
        let mut offsets: Vec<_> = offsets.into_iter().collect();
        offsets.sort_by_key(|(partition, _)| ranks.get(&partition.topic).copied());
        sort_like_hash_map(&mut offsets, DEFAULT_CAPACITY, |(partition, _)| partition_hash(partition));
        for (TopicPartition { topic, index }, offset) in offsets {
            rows.push([id.to_string(), topic.to_string(), index.to_string(), offset.0.to_string()]);
        }
    }
    if !is_csv {
        let columns = [("GROUP", 15), ("TOPIC", 15), ("PARTITION", 10), ("NEW-OFFSET", 0)];
        return format!("\n{}", table(columns, &rows, &[]));
    }
    let quote = |field: &String| match field.contains([',', '"', ' ']) {
        true => format!("\"{}\"", printable(field).replace('"', "\"\"")),
        false => printable(field),
    };
    let line = |row: &[String; 4]| row[usize::from(is_single_group)..].iter().map(quote).collect::<Vec<_>>().join(",");
    rows.iter().map(|row| line(row) + "\n").collect::<String>() + "\n"
}
