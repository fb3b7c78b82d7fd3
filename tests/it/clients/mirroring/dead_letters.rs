//! Tests a share group whose dead-letter topic is a mirror's copy.

use super::topics::append;
use super::{SETTINGS, promote, run, run_mirror, wait_until_caught_up};
use crate::cluster::Cluster;
use crate::health::wait_for_output;
use crate::kafka_api::start_offset_and_lag;
use crate::process::poll_until;

#[test]
fn waiting_dead_letters_prevent_the_reset_of_an_operator_but_not_that_of_the_mirror() {
    let settings = [SETTINGS.as_slice(), &["share.coordinator.state.topic.num.partitions=1"]].concat();
    let source = Cluster::start(1, &settings);
    let target = Cluster::start(1, &settings);
    run(&source, "topic create jobs --partitions 1").ok();
    run(&source, "topic create dlq.jobs -c errors.deadletterqueue.group.enable=true").ok();
    for job in ["first", "second", "third"] {
        append(&source, "jobs", job);
    }
    for cluster in [&source, &target] {
        run(cluster, "config set --group workers share.auto.offset.reset=earliest").ok();
    }
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    // A swap leaves the old primary in the same state, if a record is rejected there while its topics are demoted.
    run(&target, "config set --group workers errors.deadletterqueue.topic.name=dlq.jobs").ok();
    run(&target, "topic consume jobs --share-group workers --follow --reject --limit 1").ok();
    let reset = || run(&target, "group reset workers --to-latest --topic jobs --execute --yes");
    poll_until("the reset is refused", reset, |outcome| outcome.err.contains("its dead letters are still waiting"));
    let explanation = wait_for_output(&target, 1, "explain group workers", 0, "Its dead letters go to");

    // The letter waits for the promotion, so the promotion must not wait for the letter.
    run(&source, "topic consume jobs --share-group workers --follow --limit 2").ok();
    let start = || start_offset_and_lag(target.kafka(1), "workers", "jobs").0;
    poll_until("the group follows the source", start, |start| *start == 2);
    promote(&target, 1);
    assert!(explanation.contains("wait, because topic dlq.jobs belongs to a mirror"), "{explanation}");
}
