//! `dohle topic restore|purge` and `dohle topic list --deleted`.

use clap::Args;

use super::confirm::will_prompt;
use super::dry_run::DryRun;
use super::target::{AdminClient, render};
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::deleted_topics_client::DeletedTopicsClient;
use crate::grpc::admin::{DeletedTopic, ListDeletedTopicsRequest, RestorableTopic, RestoredTopic, SelectDeletedTopics};

#[derive(Args)]
pub(crate) struct DeletedTopicArgs {
    /// Name of the deleted topic
    topic: String,
    /// Choose one of several deleted topics with this name, as shown by `dohle topic list --deleted`
    #[arg(long, value_name = "TOPIC_ID")]
    id: Option<String>,
    #[command(flatten)]
    dry_run: DryRun,
}

impl DeletedTopicArgs {
    fn into_request(self) -> SelectDeletedTopics {
        SelectDeletedTopics { name: self.topic, topic_id: self.id, validate_only: self.dry_run.is_set() }
    }
}

pub(super) async fn list(admin: &AdminClient, output: Output) -> Result<String, CliError> {
    Ok(render(&fetch_all(admin).await?, output, |topics| format_list(topics)))
}

async fn fetch_all(admin: &AdminClient) -> Result<Vec<RestorableTopic>, CliError> {
    Ok(admin.call(DeletedTopicsClient::new(admin.channel()).list(ListDeletedTopicsRequest {})).await?.topics)
}

fn format_list(topics: &[RestorableTopic]) -> String {
    let mut table = TextTable::new(["NAME", "PARTITIONS", "DELETED", "RESTORABLE-UNTIL", "ID"]);
    for RestorableTopic { name, topic_id, partitions, deleted_ms, restorable_until_ms } in topics {
        let deleted = format_utc(*deleted_ms);
        let until = format_utc(*restorable_until_ms);
        table.push([printable(name), partitions.to_string(), deleted, until, topic_id.clone()]);
    }
    table.render()
}

pub(super) async fn restore(args: DeletedTopicArgs, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let request = args.into_request();
    let verb = if request.validate_only { "would restore" } else { "restored" };
    let restored = admin.call(DeletedTopicsClient::new(admin.channel()).restore(request)).await?;
    Ok(render(&restored, output, |restored| format_restored(verb, restored)))
}

fn format_restored(verb: &str, restored: &RestoredTopic) -> String {
    let RestorableTopic { name, topic_id, partitions, .. } = restored.topic.clone().unwrap_or_default();
    let mut text = format!(
        "{verb} topic {name} (partitions {partitions}, id {topic_id})\n\
         note: committed group offsets are not restored; set them with `dohle group reset`\n"
    );
    if !restored.waiting.is_empty() {
        let mut table = TextTable::new(["PARTITION", "REASON"]);
        for it in &restored.waiting {
            table.push([it.partition.to_string(), it.reason.clone()]);
        }
        text += "\nThese partitions have no leader yet:\n";
        text += &table.render();
        if let Some(hint) = restored.waiting.iter().find_map(|it| it.hint.as_ref()) {
            text += &format!("hint: {hint}\n");
        }
    }
    text
}

pub(super) async fn purge(
    args: DeletedTopicArgs,
    yes: bool,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let request = args.into_request();
    if will_prompt(yes || request.validate_only) {
        let mut selected = fetch_all(admin).await?;
        selected.retain(|it| it.name == request.name && request.topic_id.as_ref().is_none_or(|id| *id == it.topic_id));
        let table = format_list(&selected);
        let name = printable(&request.name);
        console.confirm(&format!("{table}Permanently erase the records of deleted topic {name}?"), false)?;
    }
    let verb = if request.validate_only { "would purge" } else { "purged" };
    let purged = admin.call(DeletedTopicsClient::new(admin.channel()).purge(request)).await?;
    let line = |RestorableTopic { name, topic_id, partitions, .. }: &RestorableTopic| {
        format!("{verb} deleted topic {name} (partitions {partitions}, id {topic_id})\n")
    };
    Ok(render(&purged.topics, output, |topics| topics.iter().map(line).collect()))
}

/// Purges a topic that was just deleted. Succeeds if the topic had no grace period.
pub(super) async fn purge_deleted(deleted: &DeletedTopic, admin: &AdminClient) -> Result<(), CliError> {
    let name = deleted.name.clone();
    let id = deleted.topic_id.clone();
    let request = SelectDeletedTopics { name: name.clone(), topic_id: Some(id.clone()), validate_only: false };
    let mut client = DeletedTopicsClient::new(admin.channel());
    let purged = admin.call(async {
        match client.purge(request).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(().into()),
            result => result.map(|response| response.map(drop)),
        }
    });
    purged.await.map_err(|error| {
        let message = format!("topic {name} was deleted but not purged: {}", error.message);
        CliError { message, ..error }.with_hint(format!("run `dohle topic purge {name} --id {id}`"))
    })?;
    Ok(())
}

/// Returns the line that explains how to undo a deletion, or nothing if it cannot be undone.
pub(super) fn format_undo(deleted: &DeletedTopic, is_dry_run: bool) -> String {
    let undo = |until| {
        let name = &deleted.name;
        let until = format_utc(until);
        if is_dry_run {
            return format!("it could be restored until {until}, unless disk space is low\n");
        }
        format!("to undo this, run `dohle topic restore {name}` before {until}, or sooner if disk space is low\n")
    };
    deleted.restorable_until_ms.map(undo).unwrap_or_default()
}
