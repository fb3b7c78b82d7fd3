//! `dohle topic replay`, which appends the records that dead letters name to their source topic again.
//!
//! ```text
//!   read a dead letter ─► read its record in the source topic ─► write the record ─► commit the dead letter
//! ```
//!
//! Any writer of a dead-letter topic can forge a letter, and the operator may have far more permissions than that
//! writer. The operator therefore names the source topic, and a letter only selects one of its existing records. The
//! copy in a letter is written only with `--trust-copies`. All steps are ordinary calls with the operator's ACLs.
//!
//! An offset can hold another record after a truncation, or in a new topic with the same name. A letter therefore also
//! has the topic's id and the record's leader epoch, and a record is replayed only if both match.
//!
//! A consumer group remembers the progress. A letter is committed after its record is written, so a crash can repeat a
//! record but cannot lose it. Records are written one at a time, so that a failure commits exactly those before it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures_util::FutureExt;
use serde::Serialize;
use tokio::time::Instant;

use super::dry_run::DryRun;
use super::login::AdminChannel;
use super::render;
use super::target::AdminClient;
use super::topic_views::{count_partitions, fetch_topic, parse_topic_name};
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::consume_records_request::{Start, Until};
use crate::grpc::admin::groups_client::GroupsClient;
use crate::grpc::admin::records_client::RecordsClient;
use crate::grpc::admin::{
    CommitRecordsRequest, ConsumeRecordsRequest, DescribeConfigRequest, DescribeGroupRequest, ProduceRecordsRequest,
    RecordHeader, Topic, TopicRecord,
};
use crate::host;

/// The header that counts how often a record has been replayed.
const REPLAY_COUNT_HEADER: &str = "dohle.replay.count";

/// The header with which a dead letter names its source topic.
const SOURCE_TOPIC_HEADER: &str = "__dlq.errors.topic";

/// The number of records that are read to find out whether a topic has dead letters.
const SAMPLE_RECORDS: u64 = 100;

/// How many offsets of the source topic one call reads. Neighbouring letters usually refer to neighbouring records.
const READ_AHEAD_OFFSETS: i64 = 500;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args)]
#[command(after_help = "\
Each dead letter names a record of the source topic. The command reads that record, and appends it to the same
partition with its key, value and headers. Every group that reads the source topic sees the record again, not only the
share group that gave it up. A compacted topic needs --allow-compacted, because the record replaces newer ones with its
key.

A consumer group remembers which dead letters have been handled, so the next run continues after them. The command stops
at the current end of the dead-letter topic, or at the first record that it cannot replay.

Examples:
  dohle topic replay dlq.jobs --to jobs --dry-run
  dohle topic replay dlq.jobs --to jobs
  dohle topic replay dlq.jobs --to jobs --skip-missing  # Pass over the records that retention has deleted")]
pub(crate) struct ReplayArgs {
    /// Name of the dead-letter topic
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// The source topic; the dead letters of other topics are left for their own replay
    #[arg(long, value_name = "TOPIC", value_parser = parse_topic_name)]
    to: String,
    /// The consumer group that remembers the progress [default: replay:DEAD_LETTER_TOPIC:SOURCE_TOPIC]
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Skip a record that has already been replayed this often
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    max_replays: u32,
    /// Write a dead letter's copy if its record is gone; any writer of the dead-letter topic can forge a copy
    #[arg(long)]
    trust_copies: bool,
    /// Skip a dead letter whose record is gone, instead of stopping
    #[arg(long)]
    skip_missing: bool,
    /// Replay even if the source topic is compacted, where each record replaces the newer ones with its key
    #[arg(long)]
    allow_compacted: bool,
    /// Replay even if the dead-letter topic starts with records that are not dead letters
    #[arg(long)]
    allow_other_records: bool,
    #[command(flatten)]
    dry_run: DryRun,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

/// The number of dead letters with each outcome.
#[derive(Default, Serialize)]
struct Summary {
    replayed: u64,
    /// Further letters for a record that this run has handled.
    duplicates: u64,
    missing: u64,
    over_limit: u64,
    /// Letters of other topics, and records that are not dead letters.
    unrelated: u64,
}

/// The record that a dead letter names. The letters of other brokers have no topic id and no leader epoch.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    partition: i32,
    offset: i64,
    topic_id: Option<String>,
    leader_epoch: Option<i32>,
}

struct Replay<'a> {
    args: &'a ReplayArgs,
    admin: &'a AdminClient,
    client: RecordsClient<AdminChannel>,
    group: String,
    source_id: String,
    source_partitions: u64,
    /// The partition and the offsets of the source topic that were read last, and the records among them.
    window: Option<(i32, RangeInclusive<i64>)>,
    window_records: BTreeMap<i64, TopicRecord>,
    /// The records that this run has replayed.
    replayed: BTreeSet<Source>,
    summary: Summary,
    progress_at: Instant,
}

pub(super) async fn run(
    args: &ReplayArgs,
    admin: &AdminClient,
    client: RecordsClient<AdminChannel>,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let ReplayArgs { topic, to, .. } = args;
    if topic == to {
        let error = CliError::usage("the source topic cannot be the dead-letter topic");
        return Err(error.with_hint(format!("run `dohle topic consume {topic} --print headers` to see the sources")));
    }
    let source = fetch_topic(admin, to).await?;
    if !args.allow_compacted {
        Box::pin(refuse_compacted(admin, to)).await?;
    }
    if !args.allow_other_records {
        Box::pin(refuse_ordinary_topic(args, admin, client.clone())).await?;
    }
    let mut replay = Replay {
        args,
        admin,
        client,
        group: args.group.clone().unwrap_or_else(|| format!("replay:{topic}:{to}")),
        source_id: topic_id(&source).to_owned(),
        source_partitions: count_partitions(&source),
        window: None,
        window_records: BTreeMap::new(),
        replayed: BTreeSet::new(),
        summary: Summary::default(),
        progress_at: Instant::now() + PROGRESS_INTERVAL,
    };
    let is_dry_run = args.dry_run.is_set();
    console.eprintln(&format!("note: every group that reads {to} will see the replayed records again"));
    console.confirm(&format!("Replay the dead letters in {topic} to {to}?"), args.yes || is_dry_run)?;

    let result = Box::pin(replay.run(console)).await;
    if result.is_ok() || replay.summary.replayed > 0 {
        console.print(&render(&replay.summary, output, |summary| format_summary(summary, args)));
    }
    result
}

fn topic_id(topic: &Topic) -> &str {
    topic.summary.as_ref().map_or("", |summary| summary.topic_id.as_str())
}

/// Fails if the topic starts with records, none of which is a dead letter. The two topics are then probably swapped.
async fn refuse_ordinary_topic(
    ReplayArgs { topic, to, .. }: &ReplayArgs,
    admin: &AdminClient,
    mut client: RecordsClient<AdminChannel>,
) -> Result<(), CliError> {
    let max_records = Some(SAMPLE_RECORDS);
    let request =
        ConsumeRecordsRequest { topic: topic.clone(), max_records, read_committed: true, ..Default::default() };
    let mut chunks = admin.call(client.consume(request)).await?;
    let mut count = 0;
    loop {
        // The replay itself reports a partition that cannot be read.
        let Ok(chunk) = chunks.message().await else { return Ok(()) };
        let Some(chunk) = chunk else { break };
        if chunk.records.iter().flat_map(|record| &record.headers).any(|header| header.key == SOURCE_TOPIC_HEADER) {
            return Ok(());
        }
        count += chunk.records.len();
    }
    if count == 0 {
        return Ok(());
    }
    Err(CliError::refused(format!("the first {count} record(s) of {topic} are not dead letters"))
        .with_hint(format!("the dead-letter topic comes first, as in `dohle topic replay {to} --to {topic}`"))
        .with_hint("add --allow-other-records to look for dead letters among the later records"))
}

/// Fails if the topic is compacted. An old record would undo the later updates of its key, which compaction deletes.
async fn refuse_compacted(admin: &AdminClient, topic: &str) -> Result<(), CliError> {
    let keys = vec!["cleanup.policy".to_owned()];
    let request = DescribeConfigRequest { topic: Some(topic.to_owned()), keys, ..Default::default() };
    let entries = admin.call(ConfigsClient::new(admin.channel()).describe(request)).await?.entries;
    if entries.into_iter().filter_map(|entry| entry.value).any(|value| value.to_lowercase().contains("compact")) {
        let message = format!("topic {topic} is compacted, so each record would replace the newer ones with its key");
        return Err(CliError::refused(message).with_hint("add --allow-compacted to replay the records anyway"));
    }
    Ok(())
}

fn format_summary(summary: &Summary, args: &ReplayArgs) -> String {
    let (replay, skip) = if args.dry_run.is_set() { ("would replay", "would skip") } else { ("replayed", "skipped") };
    let mut text = format!("{replay} {} record(s) from {} to {}\n", summary.replayed, args.topic, args.to);
    for (count, reason) in [
        (summary.duplicates, "dead letter(s) that repeat an earlier one"),
        (summary.missing, "dead letter(s) whose record is gone"),
        (summary.over_limit, "dead letter(s) whose record has reached --max-replays"),
        (summary.unrelated, "record(s) that are not dead letters of this topic"),
    ] {
        if count > 0 {
            text += &format!("{skip} {count} {reason}\n");
        }
    }
    text
}

impl Replay<'_> {
    async fn run(&mut self, console: &mut Console) -> Result<(), CliError> {
        let topic = self.args.topic.clone();
        let request = ConsumeRecordsRequest { topic, read_committed: true, ..Default::default() };
        if !self.args.dry_run.is_set() {
            let request = ConsumeRecordsRequest { group: self.group.clone(), ..request };
            return Box::pin(self.handle_letters(request, console)).await;
        }

        // Joining the group would change it, so a dry run reads each partition from the group's offset.
        let committed = self.fetch_committed().await?;
        let partitions = count_partitions(&fetch_topic(self.admin, &self.args.topic).await?);
        for partition in 0..partitions as i32 {
            let start = committed.get(&partition).copied().map(Start::Offset);
            let request = ConsumeRecordsRequest { partitions: vec![partition], start, ..request.clone() };
            Box::pin(self.handle_letters(request, console)).await?;
        }
        Ok(())
    }

    /// Returns the group's committed offset in each partition of the dead-letter topic that has one.
    async fn fetch_committed(&self) -> Result<BTreeMap<i32, i64>, CliError> {
        let request = DescribeGroupRequest { group: self.group.clone() };
        let partitions = match self.admin.call(GroupsClient::new(self.admin.channel()).describe(request)).await {
            Err(error) if error.exit == Exit::NotFound => Vec::new(),
            result => result?.partitions,
        };
        let own = partitions.into_iter().filter(|it| it.topic == self.args.topic);
        Ok(own.filter_map(|it| Some((it.partition, it.committed?))).collect())
    }

    /// Replays the dead letters that `request` returns, and commits them if it has a group.
    async fn handle_letters(&mut self, request: ConsumeRecordsRequest, console: &mut Console) -> Result<(), CliError> {
        let admin = self.admin;
        let mut chunks = admin.call(self.client.consume(request)).await?;

        // A signal must not end the process between writing and committing.
        let mut stop = pin!(host::wait_for_stop_signal());
        let interrupted = || CliError::failed("the replay was interrupted").with_hint("run it again to continue");
        loop {
            let chunk = tokio::select! {
                biased;
                _ = &mut stop => return Err(interrupted()),
                chunk = chunks.message() => chunk.map_err(|status| admin.status_error(&status))?,
            };
            let Some(chunk) = chunk else { return Ok(()) };
            for letter in &chunk.records {
                let is_stopped = stop.as_mut().now_or_never().is_some();
                let result = if is_stopped { Err(interrupted()) } else { Box::pin(self.handle(letter, console)).await };
                if let Err(error) = result {
                    // The first error says why the replay stopped, so a failed commit is only a warning.
                    if self.commit(&chunk.commit_token, Some(letter.offset), console).await.is_err() {
                        warn_of_repeats(console);
                    }
                    return Err(error);
                }
            }
            self.commit(&chunk.commit_token, None, console).await.inspect_err(|_| warn_of_repeats(console))?;
        }
    }

    async fn commit(&mut self, token: &str, before_offset: Option<i64>, console: &mut Console) -> Result<(), CliError> {
        if token.is_empty() {
            return Ok(());
        }
        let request = CommitRecordsRequest { commit_token: token.to_owned(), before_offset, validate_only: false };
        if !self.admin.call(self.client.commit(request)).await?.is_committed {
            warn_of_repeats(console);
        }
        Ok(())
    }

    /// Replays or skips one dead letter.
    async fn handle(&mut self, letter: &TopicRecord, console: &mut Console) -> Result<(), CliError> {
        if Instant::now() >= self.progress_at {
            console.eprintln(&format!("{} record(s) so far", self.summary.replayed));
            self.progress_at = Instant::now() + PROGRESS_INTERVAL;
        }
        let Some(source) = self.find_source(letter) else {
            self.summary.unrelated += 1;
            return Ok(());
        };
        if self.replayed.contains(&source) {
            self.summary.duplicates += 1;
            return Ok(());
        }

        let Source { partition, offset, .. } = source;
        let name = format!("offset {offset} of {}-{partition}", self.args.to);
        let original = Box::pin(self.find_original(&source)).await?;
        let original = original.filter(|record| letter.value.is_none() || record.value == letter.value);

        // A letter without a value may stand for a tombstone or have no copy. Writing it could delete its key.
        let has_copy = letter.value.is_some();
        let record = match original {
            Some(record) => record,
            None if has_copy && self.args.trust_copies => self.take_copy(letter, &source),
            None if self.args.skip_missing => {
                console.eprintln(&format!("warning: the record at {name} is gone"));
                self.summary.missing += 1;
                return Ok(());
            }
            None => return Err(missing_record(&name, has_copy)),
        };

        let count = parse_header(&record, REPLAY_COUNT_HEADER).unwrap_or(0_u32);
        if count >= self.args.max_replays {
            console.eprintln(&format!("warning: the record at {name} has already been replayed {count} time(s)"));
            self.summary.over_limit += 1;
            return Ok(());
        }
        let result = Box::pin(self.write(to_replayed(record, count + 1))).await;
        result.map_err(|error| self.explain_failed_write(error, &name, letter))?;
        self.replayed.insert(source);
        self.summary.replayed += 1;
        Ok(())
    }

    /// Returns the record that a letter names, if it belongs to a topic with the source's name.
    fn find_source(&self, letter: &TopicRecord) -> Option<Source> {
        let topic: String = parse_header(letter, SOURCE_TOPIC_HEADER)?;
        let partition: i32 = parse_header(letter, "__dlq.errors.partition")?;
        let offset: i64 = parse_header(letter, "__dlq.errors.offset")?;
        let topic_id = parse_header(letter, "dohle.source.topic.id");
        let leader_epoch = parse_header(letter, "dohle.source.leader.epoch");
        let is_related = topic == self.args.to && partition >= 0 && offset >= 0;
        is_related.then_some(Source { partition, offset, topic_id, leader_epoch })
    }

    fn has_partition(&self, partition: i32) -> bool {
        u64::try_from(partition).is_ok_and(|index| index < self.source_partitions)
    }

    /// Returns the record that was given up, if the source topic still has it.
    async fn find_original(&mut self, source: &Source) -> Result<Option<TopicRecord>, CliError> {
        if source.topic_id.as_ref() != Some(&self.source_id) || !self.has_partition(source.partition) {
            return Ok(None);
        }
        let record = Box::pin(self.read_source(source.partition, source.offset)).await?;
        Ok(record.filter(|record| Some(record.leader_epoch) == source.leader_epoch))
    }

    /// Returns the copy in a letter as a record of the source topic.
    fn take_copy(&self, letter: &TopicRecord, source: &Source) -> TopicRecord {
        // A compacted dead-letter topic gives this key to a record that had none.
        let generated_key = format!("{}-{}-{}", self.args.to, source.partition, source.offset);
        let key = letter.key.clone().filter(|key| key[..] != *generated_key.as_bytes());
        let partition = self.has_partition(source.partition).then_some(source.partition);
        TopicRecord { partition, key, value: letter.value.clone(), ..Default::default() }
    }

    /// Reads one record of the source topic. It must be committed, or the replay would commit an aborted record.
    async fn read_source(&mut self, partition: i32, offset: i64) -> Result<Option<TopicRecord>, CliError> {
        if !self.window.as_ref().is_some_and(|(index, offsets)| *index == partition && offsets.contains(&offset)) {
            let request = ConsumeRecordsRequest {
                topic: self.args.to.clone(),
                partitions: vec![partition],
                read_committed: true,
                start: Some(Start::Offset(offset)),
                until: Some(Until::UntilOffset(offset.saturating_add(READ_AHEAD_OFFSETS))),
                ..Default::default()
            };
            let admin = self.admin;
            let mut chunks = admin.call(self.client.consume(request)).await?;

            // The first records are enough, which bounds the memory. An unreadable partition ends with an error.
            let mut records = Vec::new();
            while records.is_empty()
                && let Some(chunk) = chunks.message().await.map_err(|status| admin.status_error(&status))?
            {
                records = chunk.records;
            }

            // The records were read by the topic's name.
            if topic_id(&fetch_topic(admin, &self.args.to).await?) != self.source_id {
                let error = CliError::failed(format!("topic {} was replaced during the replay", self.args.to));
                return Err(error.with_hint("run `dohle topic list --deleted`"));
            }
            let last = records.last().map_or(offset, |record| record.offset);
            self.window = Some((partition, offset..=last));
            self.window_records = records.into_iter().map(|record| (record.offset, record)).collect();
        }
        Ok(self.window_records.get(&offset).cloned())
    }

    async fn write(&mut self, record: TopicRecord) -> Result<(), CliError> {
        let request = ProduceRecordsRequest {
            topic: self.args.to.clone(),
            records: vec![record],
            validate_only: self.args.dry_run.is_set(),
            ..Default::default()
        };
        let results = self.admin.call(self.client.produce(request)).await?.records;
        match results.into_iter().find_map(|result| result.error) {
            Some(error) => Err(CliError::failed(error)),
            None => Ok(()),
        }
    }

    fn explain_failed_write(&self, error: CliError, name: &str, letter: &TopicRecord) -> CliError {
        let place = format!("--topic {}:{}", self.args.topic, letter.partition.unwrap_or_default());
        let group = printable(&self.group);
        let skip = format!("dohle group reset {group} {place} --to-offset {} --execute", letter.offset + 1);
        let message = format!("failed to replay the record at {name}: {}", error.message);
        CliError { message, ..error }.with_hint(format!("run the command again, or skip this record with `{skip}`"))
    }
}

fn warn_of_repeats(console: &mut Console) {
    console.eprintln("warning: the progress was not saved, so the next run may replay some records again");
}

fn missing_record(name: &str, has_copy: bool) -> CliError {
    let message = format!("the record at {name} was deleted or replaced, or its transaction is not committed");
    let hint = match has_copy {
        true => "add --trust-copies to write the dead letter's copy, or --skip-missing to pass over it",
        false => "its dead letter has no copy; add --skip-missing to pass over it",
    };
    CliError::failed(message).with_hint(hint)
}

fn parse_header<T: std::str::FromStr>(record: &TopicRecord, name: &str) -> Option<T> {
    let value = record.headers.iter().rfind(|header| header.key == name)?.value.as_ref()?;
    str::from_utf8(value).ok()?.parse().ok()
}

/// Returns the record to write. It has no timestamp, because retention might delete one with the old time at once.
fn to_replayed(record: TopicRecord, count: u32) -> TopicRecord {
    let TopicRecord { partition, key, value, mut headers, .. } = record;
    headers.retain(|header| header.key != REPLAY_COUNT_HEADER);
    headers.push(RecordHeader { key: REPLAY_COUNT_HEADER.to_owned(), value: Some(Bytes::from(count.to_string())) });
    TopicRecord { partition, key, value, headers, ..Default::default() }
}
