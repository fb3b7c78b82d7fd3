//! `dohle mirror promote --reverse`, which swaps the roles of two Dohle clusters without copying anything again (M9).
//!
//! | Step | Cluster | Change | Writable afterwards |
//! |---|---|---|---|
//! | 1 | Old primary | Create a mirror of the standby. It is paused, so it takes over no topic yet. | Old primary |
//! | 2 | Old primary | Demote the topics, and wait for their final ends. | Neither |
//! | 3 | Standby | Promote the mirror. The node refuses unless its partitions and ends are those. | Standby |
//! | 4 | Old primary | Let the demoted topics follow the standby, if the final ends of both are equal. | Standby |
//! | 5 | Standby | Delete the mirror, which would take the records that step 6 copies for late writes. | Standby |
//! | 6 | Old primary | Resume the mirror. | Standby |
//!
//! The command keeps no state. It finds the next step from the two mirrors, so it can be repeated after any failure.
//! Until step 3, the way back is to pause the standby's mirror, and to promote the demoted topics on the old primary.
//! Step 3 names the revision that the standby's mirror had before step 2, so it fails once that pause has happened.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use serde::Serialize;

use super::calls::{Progress, fetch_metadata, fetch_status, new_client, wait_for_partitions};
use super::promotion::{self, Demotion, PromoteArgs, format_offsets, print_warnings};
use super::source::read_login;
use super::status::check_mark_can_end;
use crate::admin_cli::target::{AdminAddress, AdminClient, render};
use crate::admin_cli::topic_views;
use crate::base::World;
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{
    CreateMirrorRequest, DeleteMirrorRequest, DemoteTopicsRequest, DemotedEnd, ListMirrorsRequest, ListTopicsRequest,
    MirrorList, MirrorSettings, MirrorStatus, MirrorTopicStatus, SelectMirror, TopicPair,
};
use crate::grpc::limits::MIRROR_SURVEY_TIMEOUT;
use crate::host;

/// The point from which a reversal continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Create,
    Demote,
    /// The standby's promotion has begun, so there is no way back.
    AwaitPromotion,
    Resume,
}

#[derive(Serialize)]
struct ReversalView<'a> {
    name: &'a str,
    /// The cluster that is now the standby.
    standby_cluster_id: &'a str,
    /// The topics that this run has promoted, with their final ends.
    topics: Vec<MirrorTopicStatus>,
    warnings: Vec<String>,
}

struct Reversal<'a> {
    args: &'a PromoteArgs,
    /// The cluster of `--admin`, which is promoted.
    standby: &'a AdminClient,
    /// The cluster of `--source-admin`, which is demoted.
    primary: AdminClient,
    output: Output,
}

pub(super) async fn run(
    args: &PromoteArgs,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let name = &args.name;
    let address = args.reversal.source_admin.clone().unwrap_or_default();
    let address = AdminAddress::of_other_cluster(address, args.reversal.source_command_config.clone());
    let primary = Box::pin(AdminClient::connect(address, world)).await.map_err(blame_source_admin)?;
    let reversal = Reversal { args, standby: admin, primary, output };

    let here = list_mirrors(admin).await?;
    let there = list_mirrors(&reversal.primary).await.map_err(blame_source_admin)?;
    let step = find_step(name, &here, &there)?;
    let mut view = ReversalView { name, standby_cluster_id: &there.cluster_id, topics: Vec::new(), warnings: vec![] };
    let mut pairs = Vec::new();
    let mut creation = None;
    let mut revision = 0;
    if matches!(step, Step::Create | Step::Demote) {
        let status = fetch_status(admin, name, false).await?;
        revision = status.revision;
        let checked = Box::pin(reversal.check_topics(&status, &mut view.warnings)).await;
        pairs = checked.map_err(|error| if step == Step::Demote { explain_way_back(error, name) } else { error })?;
        if step == Step::Create {
            creation = Some(Box::pin(reversal.check_link(&status, &here.cluster_id, world)).await?);
        }
    }
    print_warnings(&view.warnings, output, console);
    if args.dry_run.is_set() {
        let text = format!("would promote mirror {name}, and make cluster {} mirror this one\n", there.cluster_id);
        return Ok(render(&view, output, |_| text));
    }
    let warning = format!("the topics of mirror {name} will become read-only in cluster {}", there.cluster_id);
    console.confirm_always(&warning, args.yes)?;

    // From here on, a signal must not end the command silently, because both clusters may be left read-only.
    let mut stop = pin!(host::wait_for_stop_signal());
    let mut client = new_client(&reversal.primary);
    if let Some(request) = creation {
        let creating = Box::pin(reversal.primary.call_slow(MIRROR_SURVEY_TIMEOUT, client.create(request)));
        let created = run_until(&mut stop, creating).await;
        created.map_err(|error| error.with_hint("no topic has changed; run the command again"))?;
    }
    if matches!(step, Step::Create | Step::Demote) {
        let promoted = run_until(&mut stop, Box::pin(reversal.demote_and_promote(pairs, revision, console))).await;
        let mut warnings = promoted.map_err(|error| explain_way_back(error, name))?;
        warnings.retain(|warning| !view.warnings.contains(warning));
        print_warnings(&warnings, output, console);
        view.warnings.extend(warnings);
    }
    if step != Step::Resume {
        let finishing = Box::pin(reversal.finish_promotion(console));
        view.topics = run_until(&mut stop, finishing).await.map_err(explain_way_on)?;
    }
    let request = SelectMirror { name: name.clone(), validate_only: false };
    let resuming = Box::pin(reversal.primary.call(client.resume(request)));
    run_until(&mut stop, resuming).await.map_err(explain_way_on)?;

    Ok(render(&view, output, |view| {
        let offsets = format_offsets(&view.topics);
        format!("{offsets}promoted mirror {name}; cluster {} now mirrors this one\n", view.standby_cluster_id)
    }))
}

/// Runs a step, and fails if the signal `stop` arrives first. The step may then have taken effect or not.
async fn run_until<T>(stop: impl Future, step: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    tokio::select! {
        biased;
        _ = stop => Err(CliError::failed("the swap was interrupted before it had finished")),
        result = step => result,
    }
}

/// Replaces the advice to change `--admin`, which does not select the source.
fn blame_source_admin(mut error: CliError) -> CliError {
    if matches!(error.exit, Exit::CannotConnect) {
        error.hints = vec!["check that --source-admin is the admin port of a running node of the source".to_owned()];
    }
    error
}

async fn list_mirrors(admin: &AdminClient) -> Result<MirrorList, CliError> {
    let list = admin.call(new_client(admin).list(ListMirrorsRequest { only_metadata: true })).await?;
    admin.reject_stale()?;
    Ok(list)
}

/// Returns the next step, given the mirrors of the standby (`here`) and of the old primary (`there`).
fn find_step(name: &str, here: &MirrorList, there: &MirrorList) -> Result<Step, CliError> {
    let own = here.mirrors.iter().find(|mirror| mirror.name == name);
    let reverse = there.mirrors.iter().find(|mirror| mirror.name == name);
    if let Some(own) = own.filter(|own| own.source_cluster_id != there.cluster_id) {
        return Err(CliError::refused(format!(
            "--source-admin leads to cluster {}, but mirror {name} copies cluster {}",
            printable(&there.cluster_id),
            printable(&own.source_cluster_id)
        )));
    }
    let is_unusable = |it: &MirrorStatus| it.source_cluster_id != here.cluster_id || it.is_promoted;
    let is_following = |it: &MirrorStatus| it.state != "demoting" && it.copying_partitions > 0;
    match (own, reverse) {
        (None, None) => Err(CliError::not_found(format!("mirror {name} does not exist"))),
        (_, Some(reverse)) if is_unusable(reverse) || (own.is_some() && !reverse.is_paused) => {
            let message = format!("the source already has another mirror with the name {name}");
            Err(CliError::refused(message).with_hint("check it there with `dohle mirror status`"))
        }
        (None, Some(reverse)) if is_following(reverse) => Ok(Step::Resume),
        (None, Some(_)) => {
            let message =
                format!("mirror {name} is deleted here, so its final ends cannot be compared with the source's");
            let hint = "to make the source a standby, delete its topics, and resume its mirror. If this cluster was \
                        not promoted, run `dohle mirror promote --force` there instead";
            Err(CliError::refused(message).with_hint(hint))
        }
        (Some(own), _) if own.state == "demoting" => {
            let message = format!("mirror {name} belongs to a reversal in the other direction");
            Err(CliError::refused(message).with_hint("swap the addresses of --admin and --source-admin"))
        }
        (Some(own), None) if !own.is_promoted => Ok(Step::Create),
        (Some(own), Some(_)) if !own.is_promoted => Ok(Step::Demote),
        (Some(_), Some(reverse)) if reverse.state == "demoting" || is_following(reverse) => Ok(Step::AwaitPromotion),
        (Some(_), _) => {
            let message = format!("mirror {name} is already promoted, so the two clusters may have diverged");
            let hint = "to make the source a standby, delete its topics, and create a mirror there";
            Err(CliError::refused(message).with_hint(hint))
        }
    }
}

impl Reversal<'_> {
    /// Returns the topics to demote. Fails if their promotion is likely to be refused, because no cluster accepts
    /// writes between the two.
    async fn check_topics(
        &self,
        status: &MirrorStatus,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<TopicPair>, CliError> {
        let name = &status.name;
        let hint = format!("run `dohle mirror status {name}`");
        if status.is_paused || status.stopped_partitions > 0 || status.copying_partitions == 0 {
            let message = format!("mirror {name} is paused, has stopped a partition, or has no topic to promote");
            return Err(CliError::refused(message).with_hint(hint));
        }
        if status.lacks_topics {
            let listed = status.not_copied.iter().find(|item| item.is_serious && item.name.starts_with("topic "));
            let listed = listed.map(|item| format!("{} is not copied: {}", item.name, item.reason));
            let example = listed.or_else(|| status.local_loss.as_ref()?.missing.clone());
            let example = example.map(|text| format!("; {}", printable(&text))).unwrap_or_default();
            let message = format!("mirror {name} cannot copy all of its topics{example}");
            return Err(CliError::refused(message).with_hint(hint));
        }
        if let Some(error) = &status.error {
            let message = format!("mirror {name} cannot copy from its source: {}", printable(error));
            return Err(CliError::refused(message).with_hint(hint));
        }
        check_mark_can_end(status).map_err(|error| CliError { exit: Exit::Unsafe, ..error })?;
        warnings.extend(status.unseen_topics.clone());

        let mut client = topic_views::new_client(&self.primary);
        let listed = self.primary.call_stream(client.list(ListTopicsRequest { include_internal: true })).await?;
        let source_ids: BTreeSet<String> = listed.into_iter().map(|topic| topic.topic_id).collect();
        let mut pairs = Vec::new();
        for topic in &status.topics {
            if topic.phase != "copying" {
                warnings.push(format!(
                    "topic {} was promoted earlier, so it will not be mirrored back. The new standby's mirror stays \
                     marked until you delete or exclude the topic there",
                    topic.name
                ));
            } else if source_ids.contains(&topic.source_topic_id) {
                let source_topic_id = topic.topic_id.clone();
                pairs.push(TopicPair { topic_id: topic.source_topic_id.clone(), source_topic_id });
            } else {
                let message = format!("topic {} no longer exists at the source", topic.name);
                return Err(CliError::refused(message).with_hint("delete it here too, or promote it on its own"));
            }
        }
        Ok(pairs)
    }

    /// Checks that the old primary can survey the standby, and returns the request that creates its mirror.
    async fn check_link(
        &self,
        status: &MirrorStatus,
        standby_id: &str,
        world: &World,
    ) -> Result<CreateMirrorRequest, CliError> {
        let bootstrap = self.args.reversal.advertise.clone();
        let request = CreateMirrorRequest {
            name: status.name.clone(),
            settings: Some(MirrorSettings { bootstrap, ..status.settings.clone().unwrap_or_default() }),
            login: read_login(self.args.reversal.reverse_config.as_deref(), &self.primary, world)?,
            is_paused: true,
            source_cluster_id: Some(standby_id.to_owned()),
            validate_only: false,
        };
        let dry_run = CreateMirrorRequest { validate_only: true, ..request.clone() };
        let survey = self.primary.call_slow(MIRROR_SURVEY_TIMEOUT, new_client(&self.primary).create(dry_run)).await;
        survey.map_err(|error| {
            let message = format!("the source cannot mirror this cluster: {}", error.message);
            CliError { message, ..error }.with_hint("nothing has changed; check --advertise and --reverse-config")
        })?;
        Ok(request)
    }

    /// Runs step 2, and starts step 3. Returns the warnings of the promotion.
    async fn demote_and_promote(
        &self,
        topics: Vec<TopicPair>,
        revision: u64,
        console: &mut Console,
    ) -> Result<Vec<String>, CliError> {
        let name = &self.args.name;
        let request = DemoteTopicsRequest { name: name.clone(), topics, validate_only: false };
        let demoted = self.primary.call(new_client(&self.primary).demote(request)).await?.topics;
        let progress = Progress::new(console, self.output);
        let limit = self.args.time_limit();
        let topics = wait_for_partitions(&self.primary, name, &demoted, "demoted", limit, progress).await?;

        // Without any ends, the standby would not compare them.
        let ends = list_ends(&topics);
        if ends.is_empty() || topics.iter().any(|topic| topic.phase != "demoting") {
            return Err(CliError::failed("the source's topics are no longer demoted"));
        }
        Ok(promotion::start(self.args, Some(Demotion { ends, revision }), self.standby).await?.warnings)
    }

    /// Waits for the end of step 3, and runs steps 4 and 5. Returns the promoted topics.
    async fn finish_promotion(&self, console: &mut Console) -> Result<Vec<MirrorTopicStatus>, CliError> {
        let name = &self.args.name;
        let status = fetch_metadata(self.standby, name).await?;
        if !status.is_promoted {
            return Err(CliError::failed("this node has not applied the promotion yet"));
        }
        let names: Vec<String> = status.topics.into_iter().map(|topic| topic.name).collect();
        let progress = Progress::new(console, self.output);
        let limit = self.args.time_limit();
        let promoted = wait_for_partitions(self.standby, name, &names, "promoted", limit, progress).await?;

        // Someone may have forced the promotion after an earlier run had failed.
        check_same_ends(&fetch_metadata(&self.primary, name).await?.topics, &promoted)?;
        let request = SelectMirror { name: name.clone(), validate_only: false };
        self.primary.call(new_client(&self.primary).follow(request)).await?;

        let request = DeleteMirrorRequest { name: name.clone(), delete_topics: false, validate_only: false };
        self.standby.call(new_client(self.standby).delete(request)).await?;
        Ok(promoted)
    }
}

fn list_ends(demoted: &[MirrorTopicStatus]) -> Vec<DemotedEnd> {
    let mut ends = Vec::new();
    for topic in demoted {
        for row in &topic.partitions {
            let Some(offset) = row.final_end else { continue };
            ends.push(DemotedEnd { source_topic_id: topic.topic_id.clone(), partition: row.partition, offset });
        }
    }
    ends
}

/// Fails unless each demoted topic ends where its copy was promoted. It could otherwise not follow that copy.
fn check_same_ends(demoted: &[MirrorTopicStatus], promoted: &[MirrorTopicStatus]) -> Result<(), CliError> {
    let ends = |topic: &MirrorTopicStatus| topic.partitions.iter().map(|row| row.final_end).collect::<Vec<_>>();
    let copies: BTreeMap<&String, &MirrorTopicStatus> = promoted.iter().map(|it| (&it.topic_id, it)).collect();
    for topic in demoted.iter().filter(|topic| topic.phase == "demoting") {
        // A copy that has been deleted since its promotion has no records that could differ.
        if copies.get(&topic.source_topic_id).is_some_and(|copy| ends(copy) != ends(topic)) {
            let message = format!("topic {} was promoted here before it had all of the source's records", topic.name);
            let hint = "save those records if you need them, and delete the topic at the source to copy it again";
            return Err(CliError::refused(message).with_hint(hint));
        }
    }
    Ok(())
}

/// Adds the next steps to an error from before the promotion is known to have begun.
///
/// The promotion may have succeeded without a response, or may still be on its way. A pause fails in the first case,
/// and makes the promotion fail in the second.
fn explain_way_back(error: CliError, name: &str) -> CliError {
    let way_back = format!(
        "to go back instead, run `dohle mirror pause {name}` here. Only if that succeeds, run `dohle mirror promote \
         {name} --force` and `dohle mirror delete {name}` against the source, and resume the mirror here"
    );
    error.with_hint("the source's topics may now be read-only; run this command again to continue").with_hint(way_back)
}

/// Adds the next steps to an error from after the promotion has begun.
fn explain_way_on(error: CliError) -> CliError {
    error.with_hint("this cluster is promoted, so keep the source read-only; run this command again to finish")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::MirrorPartitionStatus;

    /// Returns the mirrors of `cluster`. It has none, or one with this state and source. The state "following" stands
    /// for a paused mirror after step 4.
    fn mirrors(cluster: &str, mirror: Option<(&str, &str)>) -> MirrorList {
        let status = mirror.map(|(state, source)| MirrorStatus {
            name: "m".into(),
            state: state.replace("following", "paused"),
            source_cluster_id: source.into(),
            is_paused: matches!(state, "paused" | "demoting" | "following"),
            copying_partitions: u64::from(matches!(state, "copying" | "following")),
            is_promoted: state.starts_with("promot"),
            ..MirrorStatus::default()
        });
        MirrorList { cluster_id: cluster.into(), mirrors: status.into_iter().collect() }
    }

    #[test]
    fn a_reversal_continues_after_each_step_and_from_no_other_state() {
        for (here, there, expected) in [
            (Some(("copying", "a")), None, Some(Step::Create)),
            (Some(("copying", "a")), Some(("paused", "b")), Some(Step::Demote)),
            (Some(("copying", "a")), Some(("demoting", "b")), Some(Step::Demote)),
            (Some(("promoting", "a")), Some(("demoting", "b")), Some(Step::AwaitPromotion)),
            (Some(("promoted", "a")), Some(("demoting", "b")), Some(Step::AwaitPromotion)),
            (Some(("promoted", "a")), Some(("following", "b")), Some(Step::AwaitPromotion)),
            (None, Some(("following", "b")), Some(Step::Resume)),
            (None, Some(("copying", "b")), Some(Step::Resume)),
            (None, Some(("demoting", "b")), None),
            (None, Some(("paused", "b")), None),
            (None, None, None),
            (None, Some(("demoting", "c")), None),
            (Some(("copying", "c")), None, None),
            (Some(("copying", "a")), Some(("copying", "b")), None),
            (Some(("copying", "a")), Some(("promoted", "b")), None),
            (Some(("promoted", "a")), None, None),
            (Some(("promoted", "a")), Some(("paused", "b")), None),
            (Some(("demoting", "a")), Some(("paused", "b")), None),
        ] {
            let step = find_step("m", &mirrors("b", here), &mirrors("a", there));
            assert_eq!(step.ok(), expected, "{here:?} here and {there:?} there");
        }
    }

    #[test]
    fn a_topic_cannot_follow_a_copy_that_was_promoted_too_early() {
        let topic = |id: &str, source_id: &str, phase: &str, end: i64| MirrorTopicStatus {
            topic_id: id.into(),
            source_topic_id: source_id.into(),
            phase: phase.into(),
            partitions: vec![MirrorPartitionStatus { final_end: Some(end), ..MirrorPartitionStatus::default() }],
            ..MirrorTopicStatus::default()
        };
        let demoted = [topic("a", "b", "demoting", 100)];
        assert!(check_same_ends(&demoted, &[topic("b", "a", "promoted", 100)]).is_ok());
        assert!(check_same_ends(&demoted, &[topic("b", "a", "promoted", 99)]).is_err());
    }
}
