//! An operator who creates a mirror, promotes it at the time that the suite chooses, and moves the clients.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::TopicId;
use dohle::client::TopicSpec;
use dohle::config::internal_topics::SCHEMAS;
use dohle::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget, CreatePartitions, NewPartitions};
use dohle::grpc::peer::CheckPromotionRequest;
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::mirrors::{MirrorPhase, MirrorSpec, NameFilter};
use dohle::server::mirror::{call_peer, cluster_id_bytes};
use futures_util::FutureExt;
use tokio::time::sleep;

use super::checks::{self, PromotedPartition};
use super::clients::{self, Clients, STAGES};
use super::site::TOPIC_PREFIX;
use super::{
    Handover, INITIAL_TOPICS, INPUT, LATE, MIDDLE, Mirroring, OUTPUT, PARTITIONS, RETRY_BACKOFF, STATE, Site,
    TIERED_TOPICS, acls, doubtful, has_initial_topics, is_tiered, partitions, poll_until, reversal,
    run_with_background, schemas, single_topic,
};
use crate::hosts::node_at;
use crate::world::rng::SharedRng;

pub const NAME: &str = "old";
/// The setting of `INPUT` that is changed at the source, and its new value.
const CHANGED_SETTING: (&str, &str) = ("max.message.bytes", "2000000");
/// The number of inputs that the clients must write after the promotion.
const MIN_NEW_INPUTS: usize = 10;

const CREATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the mirror's coordinator may wait for the copy to catch up. The check of single topics takes longer,
/// because the clients of the others are still running.
const CHECK_TIMEOUT_MS: u64 = 3_000;
const TOPIC_CHECK_TIMEOUT_MS: u64 = 6_000;
/// How much longer than that the coordinator's reply may take.
const CHECK_REPLY_MARGIN: Duration = Duration::from_secs(5);

/// Runs the operator and all clients, up to the final checks.
pub async fn operate(mirroring: Rc<Mirroring>, rng: SharedRng) {
    let mirroring = &*mirroring;
    mirroring
        .wait_for("both clusters to start", || mirroring.source.is_healthy() && mirroring.mirror.is_healthy())
        .await;
    mirroring.announce("the source to create its topics");
    for name in INITIAL_TOPICS {
        Box::pin(create_topic(mirroring, name, PARTITIONS)).await;
    }
    mirroring.wait_for("the source to have its topics", || has_initial_topics(&mirroring.source.image())).await;
    if mirroring.scenario.handover == Handover::OneTopicFirst {
        Box::pin(single_topic::create_topics(mirroring)).await;
    }
    if mirroring.scenario.has_acls {
        Box::pin(acls::create_initial(mirroring)).await;
    }

    let mut background = vec![doubtful::abort_all(mirroring).boxed_local()];
    for topic in [MIDDLE, OUTPUT] {
        background.extend(partitions().map(|index| clients::read(mirroring, topic, index).boxed_local()));
    }
    run_with_background(background, migrate(mirroring, &rng).boxed_local()).await;
    mirroring.awaited.take();
}

async fn migrate(mirroring: &Mirroring, rng: &SharedRng) {
    let mut watchers = vec![keep_mirror(mirroring, rng).boxed_local(), clients::try_writes(mirroring).boxed_local()];
    watchers.extend(STAGES.map(|stage| clients::watch_offsets(mirroring, stage).boxed_local()));
    if mirroring.scenario.has_schemas {
        watchers.push(schemas::probe_mirror(mirroring, rng.fork()).boxed_local());
    }
    run_with_background(watchers, copy_and_promote(mirroring, rng).boxed_local()).await;

    let promoted = checks::promoted_partitions(&mirroring.mirror.image());
    mirroring.check(checks::check_nothing_open(mirroring, &promoted));
    if mirroring.scenario.has_acls {
        mirroring.check(acls::check_copied(mirroring).map_err(|reason| format!("after a planned promotion, {reason}")));
        mirroring.count("mirror promotions with ACLs", 1);
    }

    let clients = Clients::on_mirror(mirroring, rng);
    let is_reversal = mirroring.scenario.handover == Handover::Reversal;
    let has_worked = || mirroring.is_calm.get() && mirroring.history.borrow().new_records(INPUT) >= MIN_NEW_INPUTS;
    let work = async {
        if is_reversal {
            Box::pin(reversal::follow(mirroring, &promoted, rng)).await;
        }
        mirroring.wait_for("the faults to end, and the mirror to take new inputs", has_worked).await;
    };
    run_with_background(clients.tasks(), work.boxed_local()).await;

    let processed = clients.drain(STAGES[0]).await;
    clients.drain(STAGES[1]).await;
    Box::pin(wait_until_all_is_read(mirroring, &promoted)).await;
    checks::check_all(mirroring, &promoted, &processed);
    if mirroring.scenario.has_schemas {
        Box::pin(schemas::check_promoted(mirroring)).await;
    }
    if is_reversal {
        Box::pin(reversal::check_standby(mirroring, &promoted)).await;
    }
}

/// Runs the clients on the source, and returns once all partitions of the mirror are promoted.
async fn copy_and_promote(mirroring: &Mirroring, rng: &SharedRng) {
    let mut source_tasks = Clients::on_source(mirroring, rng).tasks();
    if mirroring.plan.has_topic_changes {
        source_tasks.push(change_topics(mirroring, rng).boxed_local());
    }
    if mirroring.scenario.has_schemas {
        source_tasks.push(schemas::register_at_source(mirroring, rng.fork()).boxed_local());
    }

    if mirroring.plan.is_forced {
        // The operator cannot stop the clients of a source that seems to be lost.
        let promotion = async {
            wait_until_due(mirroring, rng, "the time of the forced promotion").await;
            promote(mirroring).await;
        };
        run_with_background(source_tasks, promotion.boxed_local()).await;
    } else {
        let due = wait_until_due(mirroring, rng, "the time of the planned promotion");
        run_with_background(source_tasks, due.boxed_local()).await;
        let has_setting = || {
            let is_changed = has_changed_setting(&mirroring.source.image());
            !is_changed || has_changed_setting(&mirroring.mirror.image()) || mirroring.is_forced()
        };
        mirroring.wait_for("the changed setting to be copied", has_setting).await;
        if mirroring.scenario.has_schemas {
            Box::pin(schemas::promote_as_checked(mirroring)).await;
        } else {
            Box::pin(wait_until_promotable(mirroring, &[])).await;
        }
        promote(mirroring).await;
    }
    mirroring.count("mirror promotions", 1);
    mirroring.count("forced mirror promotions", usize::from(mirroring.is_forced()));
    mirroring.count("planned mirror promotions", usize::from(!mirroring.is_forced()));
}

/// Waits until the promotion is due, and takes the scenario's steps that precede it. The source's clients are running.
async fn wait_until_due(mirroring: &Mirroring, rng: &SharedRng, awaited: &str) {
    if mirroring.scenario.has_acls {
        Box::pin(acls::change_until_due(mirroring, rng)).await;
    }
    if mirroring.scenario.handover == Handover::OneTopicFirst {
        Box::pin(single_topic::run(mirroring, rng)).await;
    }
    if mirroring.scenario.has_schemas && !mirroring.is_forced() {
        schemas::wait_for_copy(mirroring).await;
    }
    mirroring.wait_for(awaited, || mirroring.is_promotion_due.get()).await;
    if mirroring.scenario.handover == Handover::Reversal {
        Box::pin(reversal::demote(mirroring)).await;
    }
}

pub async fn create_topic(mirroring: &Mirroring, name: &'static str, partitions: i32) {
    // Clocks jump in the mixed suite. Nothing may expire because of that, and no record may be refused.
    let mut configs = BTreeMap::from([
        ("retention.ms", "-1".to_owned()),
        ("delete.retention.ms", "1000000000000".to_owned()),
        ("message.timestamp.after.max.ms", i64::MAX.to_string()),
    ]);
    if name == STATE {
        configs.insert("cleanup.policy", "compact".to_owned());
        configs.insert("min.cleanable.dirty.ratio", "0".to_owned());
    }
    if name == STATE || name == MIDDLE {
        configs.insert("segment.ms", "1000".to_owned());
    }
    let replication_factor = mirroring.source.hosts.len() as i16;
    let topic = TopicSpec { name: Text::from_static(name), partitions, replication_factor, configs };
    while let Err(error) = mirroring.source.client().create_topic(&topic, CREATION_TIMEOUT).await {
        mirroring.trace.event(format_args!("failed to create {name}: {error}"));
        sleep(RETRY_BACKOFF).await;
    }
}

/// Switches tiering on for the existing topics of both clusters. A mirror does not copy these settings.
pub async fn tier_topics(mirroring: Rc<Mirroring>, settings: Vec<(&'static str, &'static str)>) {
    let set = |(key, value): &(&str, &str)| ((*key).to_owned(), ConfigOperation::Set((*value).to_owned()));
    for site in [&mirroring.source, &mirroring.mirror] {
        poll_until(|| has_initial_topics(&site.image())).await;
        for name in TIERED_TOPICS {
            let change = AlterConfigs::new(ConfigTarget::Topic(name.to_owned()), settings.iter().map(set).collect());
            site.reconcile(|image| (!is_tiered(image, name)).then(|| Command::AlterConfigs(change.clone()))).await;
        }
    }
}

/// Changes a setting at the source, creates a topic there and later expands it. The promotion can interrupt each step.
async fn change_topics(mirroring: &Mirroring, rng: &SharedRng) {
    let source = &mirroring.source;
    let pause = || sleep(Duration::from_millis(rng.between(1_000, 7_000)));
    let clients = Clients::on_source(mirroring, rng);

    pause().await;
    let (key, value) = CHANGED_SETTING;
    let operations = vec![(key.to_owned(), ConfigOperation::Set(value.to_owned()))];
    let change = Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Topic(INPUT.to_owned()), operations));
    source.reconcile(|image| (!has_changed_setting(image)).then(|| change.clone())).await;

    pause().await;
    Box::pin(create_topic(mirroring, LATE, 1)).await;
    mirroring.count("new topics at mirror sources", 1);
    run_with_background(vec![clients.write(LATE, 1).boxed_local()], pause().boxed_local()).await;

    let topics = vec![NewPartitions { name: LATE.to_owned(), count: PARTITIONS, assignments: None }];
    let expansion = Command::CreatePartitions(CreatePartitions { topics });
    let is_expanded = |image: &Image| image.topics().named(LATE).is_some_and(|topic| topic.partitions().count() > 1);
    source.reconcile(|image| (!is_expanded(image)).then(|| expansion.clone())).await;
    mirroring.count("new partitions at mirror sources", 1);
    clients.write(LATE, PARTITIONS).await;
}

fn has_changed_setting(image: &Image) -> bool {
    let (key, value) = CHANGED_SETTING;
    let topic = image.topics().named(INPUT);
    topic.is_some_and(|topic| image.configs().value(&ConfigScope::Topic(topic.id), key) == Some(value))
}

/// Returns the command that makes the other cluster a mirror of `source`.
pub fn build_creation(mirroring: &Mirroring, source: &Site, is_paused: bool) -> Command {
    let source_cluster = source.image().cluster().id.expect("the source has started").to_string();
    let mut include = vec![format!("{TOPIC_PREFIX}.*")];
    if mirroring.scenario.has_schemas {
        include.push(SCHEMAS.name.to_owned());
    }
    let spec = MirrorSpec {
        bootstrap: source.bootstrap(),
        topics: NameFilter { include, exclude: Vec::new() },
        groups: NameFilter { include: vec![".*".to_owned()], exclude: Vec::new() },
        copies_acls: mirroring.scenario.has_acls,
        ..MirrorSpec::default()
    };
    Command::CreateMirror { name: NAME.to_owned(), source_cluster, spec, is_paused }
}

/// Creates the mirror, and then keeps it paused or running, as the suite wants. A delayed command can change that at
/// any time. A recovery of the metadata pauses it for good, so that only a forced promotion is left.
async fn keep_mirror(mirroring: &Mirroring, rng: &SharedRng) {
    // After a head start, the source has deleted and compacted some records before the first copy.
    sleep(Duration::from_millis(*rng.pick(&[0, 3_000]))).await;

    let creation = build_creation(mirroring, &mirroring.source, false);
    let find_missing = |image: &Image| match image.mirrors().named(NAME) {
        None => Some(creation.clone()),
        Some(mirror) if mirror.is_promoted || mirror.is_recovered => None,
        Some(mirror) if mirror.is_paused == mirroring.wants_pause.get() => None,
        Some(mirror) if mirror.is_paused => Some(Command::ResumeMirror { mirror: mirror.id }),
        Some(mirror) => Some(Command::PauseMirror { mirror: mirror.id }),
    };
    loop {
        mirroring.mirror.reconcile(find_missing).await;
        sleep(RETRY_BACKOFF).await;
    }
}

/// Repeats the check of a planned promotion until it finds no obstacle, or the promotion must be forced. No
/// topics means the whole mirror.
pub async fn wait_until_promotable(mirroring: &Mirroring, topics: &[TopicId]) {
    let site = &mirroring.mirror;
    let timeout_ms = if topics.is_empty() { CHECK_TIMEOUT_MS } else { TOPIC_CHECK_TIMEOUT_MS };
    let reply_timeout = Duration::from_millis(timeout_ms) + CHECK_REPLY_MARGIN;
    mirroring.announce("a reply to the check of the planned promotion");
    // All active nodes get the request in turn, and only the mirror's coordinator handles it.
    for node in (0..site.hosts.len()).cycle().map(node_at) {
        sleep(RETRY_BACKOFF).await;
        if mirroring.is_forced() {
            return;
        }
        let image = site.image();
        if !image.nodes().is_active(node) {
            continue;
        }
        let mirror = image.mirrors().named(NAME).expect("the mirror exists before its promotion is due");
        let request = CheckPromotionRequest {
            cluster_id: cluster_id_bytes(&image),
            mirror_id: Bytes::copy_from_slice(&mirror.id.0.0),
            topic_ids: topics.iter().map(|topic| Bytes::copy_from_slice(&topic.0.0)).collect(),
            timeout_ms,
            revision: mirror.revision,
        };
        let call = call_peer(&site.world, &image, node, reply_timeout, |mut client| async move {
            client.check_promotion(request).await
        });
        match Box::pin(call).await {
            Ok(reply) if reply.obstacles.is_empty() => return,
            Ok(reply) => mirroring.announce(format_args!("the end of these obstacles: {:?}", reply.obstacles)),
            Err(status) => mirroring.trace.event(format_args!("node {node} did not check the promotion: {status}")),
        }
    }
}

/// Returns whether the mirror is marked. New topics, crashes of all replicas and recoveries mark it, although they lose
/// no copied record. The operator therefore accepts the loss, and the checks still apply.
pub fn has_local_loss(image: &Image) -> bool {
    image.mirrors().iter().any(|mirror| image.mirrors().local_loss(mirror.id).is_some())
}

/// Returns the command that promotes the whole mirror.
pub fn build_promotion(image: &Image, accepts_loss: bool) -> Command {
    let mirror = image.mirrors().named(NAME).expect("the mirror exists before its promotion is due").id;
    let linked = image.mirrors().topics_of(mirror).map(|(topic, _)| topic);
    let topics = linked.filter(|topic| image.topics().get(*topic).is_some()).collect();
    Command::PromoteMirror { mirror, topics, is_whole: true, checked_revision: None, accepts_loss }
}

async fn promote(mirroring: &Mirroring) {
    mirroring.announce("the controller to accept the promotion");
    let was_marked = Cell::new(false);
    let find_missing = |image: &Image| {
        let mirror = image.mirrors().named(NAME).expect("the mirror exists before its promotion is due");
        let is_marked = has_local_loss(image);
        was_marked.set(was_marked.get() || is_marked);
        (!mirror.is_promoted).then(|| build_promotion(image, is_marked))
    };
    mirroring.mirror.reconcile(find_missing).await;
    let is_forced_without_loss = mirroring.is_forced() && !was_marked.get();
    mirroring.count("forced promotions without accepted loss", usize::from(is_forced_without_loss));

    // A deleted copy keeps its link while it can be restored.
    let is_promoted = || {
        let image = mirroring.mirror.image();
        let is_deleted = |topic: TopicId| image.topics().get(topic).is_none();
        image.mirrors().topics().all(|(topic, link)| link.phase == MirrorPhase::Promoted || is_deleted(topic))
    };
    mirroring.wait_for("all partitions to be promoted", is_promoted).await;
}

/// Waits until the consumers and the observed logs have everything that the final checks need.
async fn wait_until_all_is_read(mirroring: &Mirroring, promoted: &[PromotedPartition]) {
    let (source, mirror) = (&mirroring.source, &mirroring.mirror);
    for PromotedPartition { topic, index, final_end, .. } in promoted {
        let awaited = format!("the source to commit {topic}-{index} up to its final end {final_end}");
        mirroring.wait_for(&awaited, || source.log(topic, *index).next >= *final_end).await;
        let awaited = format!("the mirror to commit all of {topic}-{index}");
        mirroring.wait_for(&awaited, || mirror.ends_by(topic, *index, mirror.log(topic, *index).next)).await;
    }
    for topic in [MIDDLE, OUTPUT] {
        for index in partitions() {
            let read_to = || mirroring.history.borrow().read_to.get(&(topic, index)).copied().unwrap_or_default();
            let awaited = format!("a read_committed consumer to reach the end of {topic}-{index}");
            mirroring.wait_for(&awaited, || mirror.ends_by(topic, index, read_to())).await;
        }
    }
}
