//! `dohle topic restore|purge` and `dohle topic list --deleted`.

use clap::Args;

use super::confirm::will_prompt;
use super::dry_run::DryRun;
use super::target::{AdminClient, render};
use super::topic_views::parse_topic_name;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::deleted_topics_client::DeletedTopicsClient;
use crate::grpc::admin::{
    DeletedTopic, ListDeletedTopicsRequest, RestorableTopic, RestoreTopicRequest, RestoredTopic, SelectDeletedTopics,
};
use crate::grpc::sentences::{list_partitions, name_partitions};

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

#[derive(Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    deleted: DeletedTopicArgs,
    /// Restore the topic under another name
    #[arg(long = "as", value_name = "NAME", value_parser = parse_topic_name)]
    new_name: Option<String>,
    /// Delete the topic that now has the name, in the same step; that topic can then be restored too
    #[arg(long)]
    replace: bool,
    /// Restore even if another topic with the name may have been read; running consumers can skip or repeat records
    #[arg(long)]
    force: bool,
    /// Restore even if partitions have lost their last complete copy, or a copy cannot return to its mirror
    #[arg(long)]
    accept_loss: bool,
    /// Skip the confirmation prompt of --replace
    #[arg(short, long)]
    yes: bool,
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
    let mut table = TextTable::new(["NAME", "PARTITIONS", "DELETED", "RESTORABLE-UNTIL", "ID", "LOST-PARTITIONS"]);
    for RestorableTopic { name, topic_id, partitions, deleted_ms, restorable_until_ms, lost_partitions } in topics {
        let deleted = format_utc(*deleted_ms);
        let until = format_utc(*restorable_until_ms);
        let lost = if lost_partitions.is_empty() { "-".to_owned() } else { list_partitions(lost_partitions) };
        table.push([printable(name), partitions.to_string(), deleted, until, topic_id.clone(), lost]);
    }
    table.render()
}

pub(super) async fn restore(
    args: RestoreArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let RestoreArgs { deleted, new_name, replace, force, accept_loss, yes } = args;
    let SelectDeletedTopics { name, topic_id, validate_only } = deleted.into_request();
    let mut request = RestoreTopicRequest { name, topic_id, new_name, replace, force, accept_loss, validate_only };
    let mut client = DeletedTopicsClient::new(admin.channel());
    if replace && will_prompt(yes || validate_only) {
        let preview =
            admin.call(client.restore(RestoreTopicRequest { validate_only: true, ..request.clone() })).await?;
        console.confirm(&format!("{}Continue?", format_restored(&preview, true)), false)?;
        request.topic_id = preview.topic.map(|topic| topic.topic_id);
        request.replace = preview.replaced_topic_id.is_some();
    }

    let restored = admin.call(client.restore(request)).await?;
    Ok(render(&restored, output, |restored| format_restored(restored, validate_only)))
}

fn format_restored(restored: &RestoredTopic, is_dry_run: bool) -> String {
    let RestorableTopic { name: old_name, topic_id, partitions, lost_partitions, .. } =
        restored.topic.clone().unwrap_or_default();
    let name = &restored.name;
    let verb = if is_dry_run { "would restore" } else { "restored" };
    let renaming = if *name == old_name { String::new() } else { format!(" as {name}") };
    let mut text = format!("{verb} topic {old_name}{renaming} (partitions {partitions}, id {topic_id})\n");
    if let Some(replaced) = &restored.replaced_topic_id {
        let verb = if is_dry_run { "would delete" } else { "deleted" };
        text += &format!(
            "{verb} the other topic {name} (id {replaced})\n\
             to get its records back, run `dohle topic restore {name} --id {replaced} --as NAME`\n"
        );
    }
    for node in &restored.nodes_with_dropped_copies {
        text += &format!("note: node {node} dropped copies of the topic to free disk space, and needs room for them\n");
    }
    if let Some(first) = lost_partitions.first() {
        text += &format!(
            "warning: the last complete copy of {} is lost\n\
             note: a lost partition stays offline until `dohle partition elect {name}-{first} --unclean`, unless the \
             topic allows unclean elections\n\
             note: it then uses its offsets again, so reset each group before you produce to it, with \
             `dohle group reset GROUP --topic {name}:{first} --to-earliest --execute`\n",
            name_partitions(&lost_partitions)
        );
    }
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

/// Points to `dohle topic purge` if `dohle topic delete --purge` has failed because the topic is already deleted.
pub(super) async fn suggest_purge(error: CliError, name: &str, admin: &AdminClient) -> CliError {
    if error.exit != Exit::NotFound || !fetch_all(admin).await.is_ok_and(|all| all.iter().any(|it| it.name == name)) {
        return error;
    }
    CliError::not_found(format!("topic {name} is already deleted, but its records are still kept"))
        .with_hint(format!("to erase them now, run `dohle topic purge {name}`"))
}

/// Returns the line that explains how to undo a deletion, or nothing if it cannot be undone.
pub(super) fn format_undo(deleted: &DeletedTopic, is_dry_run: bool) -> String {
    let undo = |until| {
        let name = &deleted.name;
        let until = format_utc(until);
        if is_dry_run {
            return format!("it could be restored until {until}, unless disk space is low\n");
        }
        // The id keeps the command right even if the name is used and deleted again.
        let restore = format!("dohle topic restore {name} --id {}", deleted.topic_id);
        format!("to undo this, run `{restore}` before {until}, or sooner if disk space is low\n")
    };
    deleted.restorable_until_ms.map(undo).unwrap_or_default()
}
