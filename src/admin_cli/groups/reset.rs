//! `dohle group reset`: previews or changes the committed offsets of a group that has no members.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::lag::number;
use crate::base::clock::WallMillis;
use crate::base::error::{HintedError, format_hint};
use crate::cli_core::calendar;
use crate::cli_core::console::{TextTable, printable};
use crate::grpc::admin::reset_group_request::Target;
use crate::grpc::admin::{GroupReset, OffsetChange, PartitionSelector, ResetGroupRequest};

#[derive(Args, Clone, PartialEq, Debug)]
#[command(after_help = "\
This is a dry run unless you pass --execute. The group must have no members. Offsets outside a partition's range are
clamped to its start or end. A group that does not exist is created, so you can choose where new consumers start.

Examples:
  dohle group reset billing --topic orders --to-earliest                    # Preview a reset
  dohle group reset billing --topic orders --to-earliest --execute          # Replay all records
  dohle group reset billing --topic orders:0,3 --shift-by -100 --execute    # Rewind two partitions by 100
  dohle group reset billing --all-topics --to-datetime 2024-03-01T12:30:00  # Preview a reset to a UTC time
  dohle group reset billing --all-topics --by-duration 1d12h                # Preview a reset to 36 hours ago")]
pub(crate) struct ResetArgs {
    /// Id of the group; a missing group is created as a consumer group
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) group: String,
    #[command(flatten)]
    pub(super) scope: ResetScope,
    #[command(flatten)]
    pub(super) to: ResetTarget,
    /// Commit the new offsets instead of previewing them
    #[arg(long)]
    pub(super) execute: bool,
    /// Preview the new offsets, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long, short)]
    pub(super) yes: bool,
}

#[derive(Args, Clone, PartialEq, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct ResetScope {
    /// Topic to reset, optionally limited to some partitions (repeatable)
    #[arg(long, value_name = "TOPIC[:PARTITION,…]", value_parser = parse_selector)]
    pub(super) topic: Vec<PartitionSelector>,
    /// Reset all partitions for which the group has committed offsets
    #[arg(long)]
    pub(super) all_topics: bool,
}

fn parse_selector(text: &str) -> Result<PartitionSelector, HintedError> {
    let (topic, partitions) = text.split_once(':').map_or((text, None), |(topic, rest)| (topic, Some(rest)));
    let index = |text: &str| text.parse().ok().filter(|index: &i32| *index >= 0);
    let partitions = partitions.into_iter().flat_map(|list| list.split(',')).map(index).collect::<Option<_>>();
    let partitions = partitions.ok_or("expected TOPIC or TOPIC:PARTITION,… such as orders:0,3")?;
    Ok(PartitionSelector { topic: topic.to_owned(), partitions })
}

/// The mutually exclusive flags that choose the new offsets.
#[derive(Args, Clone, PartialEq, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct ResetTarget {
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

impl ResetArgs {
    /// Returns the kind of resource that can be missing. A reset of named topics creates the group if needed.
    pub(crate) fn resource(&self) -> &'static str {
        if self.scope.all_topics { "group" } else { "topic" }
    }

    pub(super) fn into_request(self, now: WallMillis) -> ResetGroupRequest {
        let Self { group, scope, to, execute, dry_run, .. } = self;
        let time = to.to_datetime.or(to.by_duration.map(|ago| now.0.saturating_sub(ago)));
        let targets = [
            to.to_earliest.then_some(Target::ToEarliest(true)),
            to.to_latest.then_some(Target::ToLatest(true)),
            to.to_offset.map(Target::ToOffset),
            to.shift_by.map(Target::ShiftBy),
            time.map(Target::ToTimestampMs),
        ];
        let target = targets.into_iter().flatten().next();
        ResetGroupRequest {
            offsets: Vec::new(),
            group,
            topics: scope.topic,
            all_topics: scope.all_topics,
            validate_only: dry_run || !execute,
            target,
        }
    }
}

pub(super) fn format_reset(reset: &GroupReset) -> String {
    let GroupReset { group, executed, is_new_group, partitions } = reset;
    let mut table = TextTable::new(["TOPIC", "PARTITION", "OLD-OFFSET", "NEW-OFFSET", "LAG"]);
    for OffsetChange { topic, partition, before, after, lag } in partitions {
        table.push([topic.clone(), partition.to_string(), number(*before), after.to_string(), lag.to_string()]);
    }
    let group = printable(group);
    let outcome = match (executed, is_new_group) {
        (true, false) => format!("reset the offsets of group {group}"),
        (true, true) => format!("created group {group} with these offsets"),
        (false, false) => {
            let hint = format_hint("add --execute to apply the reset");
            format!("dry run: no offsets were changed{hint}")
        }
        (false, true) => {
            let hint = format_hint("add --execute to create it with these offsets");
            format!("dry run: group {group} does not exist{hint}")
        }
    };
    format!("{}\n{outcome}\n", table.render())
}
