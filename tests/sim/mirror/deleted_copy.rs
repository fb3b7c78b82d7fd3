//! A script that deletes the copy of the application's output, and forces a promotion while the new copy is empty. The
//! controller must refuse that until the mirror has caught up again. Otherwise the final checks find the inputs that
//! the application has skipped (I31). The script runs without other faults, but the clients keep running.

use std::rc::Rc;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::controller::{Command, DeleteTopics, SourceTopic, TopicNameOrId};
use dohle::metadata::Image;
use dohle::metadata::configs::ConfigScope;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::clients::{STAGES, fetch_offset};
use super::operator::{NAME, build_promotion, has_local_loss};
use super::suite::Run;
use super::{Mirroring, OUTPUT, PARTITIONS, RETRY_BACKOFF};
use crate::accidents::test_cluster::Outcome;

pub fn cause(run: &mut Run<'_>) -> Outcome {
    run.wait_for("both clusters to heal", |it| it.source.is_healthy() && it.mirror.is_healthy())?;
    let mirroring = Rc::clone(&run.mirroring);
    let task = async move {
        while Box::pin(fetch_offset(&mirroring.mirror, STAGES[1], PartitionIndex(0))).await <= Offset(0) {
            sleep(RETRY_BACKOFF).await;
        }
    };
    run.complete("an offset that stands for output to be copied", task.boxed_local())?;

    let links = run.mirroring.links();
    links.iter().for_each(|(from, to)| run.hosts.sim.partition(*from, *to));
    run.mirroring.lacks_output.set(true);
    let mirroring = Rc::clone(&run.mirroring);
    let task = async move {
        Box::pin(replace_output(&mirroring)).await;
        let promotion = build_promotion(&mirroring.mirror.image(), false);
        while !Box::pin(mirroring.mirror.submit(&promotion)).await {
            sleep(RETRY_BACKOFF).await;
        }
    };
    run.complete("the controller to decide on the promotion", task.boxed_local())?;
    links.iter().for_each(|(from, to)| run.hosts.sim.repair(*from, *to));

    // The operator would accept the loss, so its own promotion must not be due before this.
    let is_promoted = |it: &Mirroring| it.mirror.image().mirrors().iter().any(|mirror| mirror.is_promoted);
    run.wait_for("the mirror to catch up again", |it| !has_local_loss(&it.mirror.image()) || is_promoted(it))?;
    run.mirroring.lacks_output.set(false);
    run.mirroring.count("deleted copies", 1);
    Ok(())
}

/// Deletes the copy, and creates an empty one. The mirror's coordinator would do the latter if it reached the source.
async fn replace_output(mirroring: &Mirroring) {
    let site = &mirroring.mirror;
    let copy = site.topic_id(OUTPUT).expect("the mirror has the initial topics");
    let deletion = Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(copy)] });
    site.reconcile(|image| image.topics().get(copy).map(|_| deletion.clone())).await;

    let source = mirroring.source.image();
    let id = source.topics().named(OUTPUT).expect("the source has the initial topics").id;
    let settings = source.configs().entries(&ConfigScope::Topic(id));
    let configs = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let topic = SourceTopic { name: OUTPUT.to_owned(), id, partition_count: PARTITIONS as u32, configs };
    let mirror = site.image().mirrors().named(NAME).expect("the mirror has copied its topics").id;
    let creation = Command::SyncMirror { mirror, topics: vec![topic], acls: Vec::new() };
    site.reconcile(|image: &Image| image.topics().named(OUTPUT).is_none().then(|| creation.clone())).await;
}
