//! Swaps the roles of the two clusters, with the commands that `dohle mirror promote --reverse` causes (I35).
//!
//! The steps are numbered as in `src/admin_cli/mirrors/reversal.rs`. Step 3 is the operator's usual planned promotion.
//! The sites keep their names, so `source` is the old primary, and `mirror` is the new one.

use std::time::Duration;

use dohle::base::ids::{MirrorId, TopicId};
use dohle::controller::Command;
use dohle::metadata::Image;
use dohle::metadata::mirrors::MirrorPhase;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::checks::{self, PromotedPartition};
use super::clients::{self, Clients, STAGES};
use super::operator::{self, NAME};
use super::{INITIAL_TOPICS, INPUT, Mirroring, PARTITIONS, RETRY_BACKOFF, acls, partitions, run_with_background};
use crate::world::rng::SharedRng;

/// The longest pause before a step. The pauses let faults and clients meet each state between two steps.
const MAX_PAUSE_MS: u64 = 1_500;

/// Runs steps 1 and 2. The source's clients should still be running, as if the operator had overlooked them.
pub async fn demote(mirroring: &Mirroring) {
    let source = &mirroring.source;
    mirroring.announce("the old primary to create its mirror");
    let creation = operator::build_creation(mirroring, &mirroring.mirror, true);
    source.reconcile(|image| image.mirrors().named(NAME).is_none().then(|| creation.clone())).await;

    mirroring.announce("the old primary to demote its topics");
    let standby = mirroring.mirror.image();
    let topics: Vec<(TopicId, TopicId)> = standby.mirrors().topics().map(|(id, link)| (link.source_id, id)).collect();
    let demotion = Command::DemoteTopics { mirror: mirror_id(&source.image()), topics };
    source.reconcile(|image| (!has_phase(image, MirrorPhase::Demoting)).then(|| demotion.clone())).await;

    let is_drained = || {
        let image = source.image();
        image.mirrors().topics().all(|(_, link)| partitions().all(|index| link.progress(index).final_end.is_some()))
    };
    mirroring.wait_for("the final ends of the demoted partitions", is_drained).await;
}

/// Runs steps 4 to 6, and checks that the old primary stays read-only. The new primary's clients should be running.
pub async fn follow(mirroring: &Mirroring, promoted: &[PromotedPartition], rng: &SharedRng) {
    mirroring.check(check_same_ends(mirroring, promoted));

    // The final checks fail if the old primary acknowledges any of this writer's records.
    let overlooked = Clients::on_source(mirroring, rng).write(INPUT, PARTITIONS).boxed_local();
    run_with_background(vec![overlooked], start_copying(mirroring, rng).boxed_local()).await;
    for topic in INITIAL_TOPICS {
        for index in partitions() {
            Box::pin(clients::expect_rejection(mirroring, &mirroring.source, topic, index)).await;
        }
    }
}

async fn start_copying(mirroring: &Mirroring, rng: &SharedRng) {
    let (old, new) = (&mirroring.source, &mirroring.mirror);
    let pause = || sleep(Duration::from_millis(rng.below(MAX_PAUSE_MS)));
    let mirror = mirror_id(&old.image());

    pause().await;
    mirroring.announce("the demoted topics to follow the new primary");
    let topics: Vec<TopicId> = INITIAL_TOPICS.iter().filter_map(|name| old.topic_id(name)).collect();
    let following = Command::FollowSource { mirror, topics };
    old.reconcile(|image| has_phase(image, MirrorPhase::Demoting).then(|| following.clone())).await;

    pause().await;
    mirroring.announce("the new primary to delete its mirror");
    let deletion = Command::DeleteMirror { mirror: mirror_id(&new.image()), delete_topics: false };
    new.reconcile(|image| image.mirrors().named(NAME).map(|_| deletion.clone())).await;
    if mirroring.scenario.has_acls {
        Box::pin(acls::change_after_swap(mirroring)).await;
    }

    pause().await;
    mirroring.announce("the old primary to resume its mirror");
    let is_paused = |image: &Image| image.mirrors().iter().any(|it| it.is_paused);
    old.reconcile(|image| is_paused(image).then_some(Command::ResumeMirror { mirror })).await;
}

/// Checks that the old primary catches up with the new one. The clients must have stopped.
pub async fn check_standby(mirroring: &Mirroring, promoted: &[PromotedPartition]) {
    let (old, new) = (&mirroring.source, &mirroring.mirror);
    for partition in promoted {
        let PromotedPartition { topic, index, .. } = partition;
        let is_copied = || {
            let copied = old.log(topic, *index).next;
            copied == new.log(topic, *index).next && new.ends_by(topic, *index, copied)
        };
        mirroring.wait_for(&format!("the old primary to copy all of {topic}-{index}"), is_copied).await;
        mirroring.check(checks::check_copies_after_swap(mirroring, partition));
    }

    for stage in STAGES {
        for index in partitions() {
            mirroring.announce(format_args!("the old primary to copy the offset of {} in {index}", stage.group));
            let committed = Box::pin(clients::fetch_offset(new, stage, index)).await;
            while Box::pin(clients::fetch_offset(old, stage, index)).await != committed {
                sleep(RETRY_BACKOFF).await;
            }
        }
    }

    if mirroring.scenario.has_acls {
        mirroring.wait_until_ok("the old primary to copy the ACLs", || acls::check_copied_back(mirroring)).await;
        mirroring.count("mirror reversals with ACLs", 1);
    }
    mirroring.count("mirror reversals", 1);
}

/// Checks that the new primary has taken over each partition exactly where the old one has stopped.
fn check_same_ends(mirroring: &Mirroring, promoted: &[PromotedPartition]) -> Result<(), String> {
    let image = mirroring.source.image();
    for PromotedPartition { topic, index, final_end, .. } in promoted {
        let link = image.topics().named(topic).and_then(|found| image.mirrors().topic(found.id));
        let demoted_at = link.and_then(|link| link.progress(*index).final_end);
        if demoted_at != Some(*final_end) {
            return Err(format!("{topic}-{index} was demoted at {demoted_at:?}, but promoted at {final_end}"));
        }
    }
    Ok(())
}

fn mirror_id(image: &Image) -> MirrorId {
    image.mirrors().named(NAME).expect("both clusters have a mirror during a reversal").id
}

/// Returns whether any topic is in `phase`. Each command of a reversal changes all topics at once.
fn has_phase(image: &Image, phase: MirrorPhase) -> bool {
    image.mirrors().topics().any(|(_, link)| link.phase == phase)
}
