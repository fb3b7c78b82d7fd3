//! Tests of `dohle cluster restore`.

use serde_json::Value;

use super::store::Store;
use super::topic::{EARLIEST, JOBS, LATEST_TIERED, SEGMENT_SETTINGS, TIERED, Topic};
use super::{wait_for_problems, wait_for_status};
use crate::clients::create_topic;
use crate::clients::findings::run;
use crate::clients::mirroring::topics::{commit, read_commit, set_setting, topic_id, trim, wait_for_setting};
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_output};
use crate::process::poll_until;
use crate::security::commands::shell;

const GROUP: &str = "billing";
const COMPACTED: &str = "balances";
const RESULTS: &str = "results";
const REGISTRY: &str = "dohle.schema.registry.listen=127.0.0.1:0";

/// Gives the source one of everything that a backup has. Its topic has the offsets 5 to 29, all in the store.
fn fill(source: &Cluster) -> Topic {
    let topic = Topic::create_tiered(source, 3);
    trim(source, JOBS, 5);
    create_topic(&source.client(), COMPACTED, (2, 1), &[("cleanup.policy", "compact")]);
    run(source, 1, "acl grant alice --producer --topic jobs");
    let register = || shell(source, 1, r#"echo '"string"' | dohle schema register jobs-value --type avro"#);
    poll_until("the registry accepts a schema", register, |outcome| outcome.code == Some(0));
    commit(source, GROUP, JOBS, 25);
    upload_tail(source, &topic);
    topic
}

/// An idle partition uploads its active segment too, once that is old enough.
fn upload_tail(source: &Cluster, topic: &Topic) {
    set_setting(source, JOBS, "dohle.remote.roll.ms", "100");
    topic.wait_for_offset(LATEST_TIERED, topic.end() - 1);
    set_setting(source, JOBS, "dohle.remote.roll.ms", "86400000");
}

/// Returns a topic with the offsets 0 to 29, all in the store. The group's offset in every later backup is 5, because
/// the application's next result is not uploaded.
fn hold_offsets_back(source: &Cluster, source_store: &Store, target: &Cluster) -> Topic {
    let topic = Topic::create_tiered(source, 3);
    commit(source, GROUP, JOBS, 5);
    upload_tail(source, &topic);
    let dry_run = format!("cluster restore --from {} --dry-run", source_store.url());
    poll_until("the backup has the offset", || json_at(target.admin(1), &dry_run), |report| report["groups"] == 1);

    create_topic(&source.client(), RESULTS, (1, 1), &[&SEGMENT_SETTINGS[..], &[TIERED]].concat());
    Topic::new(source, RESULTS).append(1);
    topic
}

/// Repeats a restore until it succeeds, and returns its report.
#[track_caller]
fn restore(target: &Cluster, source_store: &Store) -> Value {
    let attempt = || shell(target, 1, &format!("dohle cluster restore --from {} --yes -o json", source_store.url()));
    poll_until("the restore succeeds", attempt, |outcome| outcome.code == Some(0)).json()
}

fn check_report(report: &Value) {
    let outcome = |name: &str| {
        let mut topics = report["topics"].as_array().unwrap().iter();
        topics.find(|topic| topic["name"] == name).and_then(|topic| topic["outcome"].as_str())
    };
    assert_eq!([JOBS, COMPACTED].map(outcome), [Some("restored"), Some("empty")], "{report}");
    assert!(report["newest_record_age_ms"].is_u64(), "{report}");
    assert!(report["missing"].to_string().contains(COMPACTED), "{report}");
    assert!(report["warnings"].to_string().to_lowercase().contains("transaction"), "{report}");
    for part in [COMPACTED, "dohle group reset"] {
        assert!(report["warnings"].to_string().contains(part), "{report}");
    }
}

#[test]
fn a_new_cluster_restores_what_a_lost_one_had_uploaded() {
    let [source_store, target_store] = [Store::new(), Store::new()];
    let mut source = source_store.start_node(&[REGISTRY]);
    let target = target_store.start_node(&[REGISTRY]);
    let uploaded = fill(&source);
    let source_id = topic_id(&source, JOBS);

    let dry_run = format!("cluster restore --from {} --dry-run", source_store.url());
    let is_complete =
        |report: &Value| ["groups", "acls", "schema_records"].iter().all(|it| report[it].as_u64() > Some(0));
    let plan = poll_until("the backup has everything", || json_at(target.admin(1), &dry_run), is_complete);
    check_report(&plan);
    assert!(target_store.list_with("log").is_empty(), "a dry run should copy nothing");

    // This commit comes after records that are never uploaded, so no backup may have it.
    uploaded.clone().append(1);
    commit(&source, GROUP, JOBS, 28);
    source_store.wait_until_settled();
    source.kill(1);

    let source_objects = source_store.read_all();
    restore(&target, &source_store);
    restore(&target, &source_store);
    assert!(source_store.read_all() == source_objects, "the restore should not write to its source");
    source_store.take_away();
    let audit = || shell(&target, 1, "dohle audit --action ClusterRestore/Run -o json").out;
    let is_end = |line: &str| line.contains("end of the restore") && line.contains(r#""ok""#);
    poll_until("the end of the restore is audited", audit, |events| events.lines().any(is_end));

    let mut topic = uploaded.copy_in(&target);
    topic.wait_for_start(5);
    assert_eq!(topic_id(&target, JOBS), source_id);
    assert_eq!(read_commit(&target, GROUP, JOBS, 0), 25);
    wait_for_setting(&target, JOBS, "local.retention.ms", "1");
    wait_for_setting(&target, COMPACTED, "cleanup.policy", "compact");
    wait_for_output(&target, 1, "schema get 1", 0, "string");
    wait_for_output(&target, 1, "acl list", 0, "alice");

    // The last backup may be from the moment in which the source rolled its segments early.
    set_setting(&target, JOBS, "dohle.remote.roll.ms", "86400000");

    // The new producers may get the ids of the source's, whose state would make their batches look like duplicates.
    topic.append(2);
    topic.wait_until_tiered();
    assert_eq!(topic.look_up(EARLIEST), 5);
    topic.assert_readable(5..topic.end());
    wait_for_problems(&target, "--data", &[]);
}

#[test]
fn deleted_input_stays_restorable_until_the_offsets_have_passed_it() {
    let [source_store, target_store] = [Store::new(), Store::new()];
    let source = source_store.start_node(&[]);
    let target = target_store.start_node(&[]);
    let topic = hold_offsets_back(&source, &source_store, &target);
    commit(&source, GROUP, JOBS, 25);
    trim(&source, JOBS, 25);
    topic.wait_for_start(25);
    wait_for_status(&source, "the status explains the space", |status| {
        status["offsets_held_back_by"].to_string().contains("keeps deleted records of 1 partition")
    });
    source_store.wait_until_settled();

    let report = restore(&target, &source_store);
    assert!(report["warnings"].to_string().contains("jobs-0 before offset 25"), "{report}");
    assert!(report["missing"].to_string().contains("the retention of jobs"), "{report}");
    topic.copy_in(&target).wait_for_start(5);
    assert_eq!(read_commit(&target, GROUP, JOBS, 0), 5);
    wait_for_setting(&target, JOBS, "retention.ms", "-1");

    // Each topic then has one segment with records that clients see.
    set_setting(&source, RESULTS, "dohle.remote.roll.ms", "100");
    let count_objects = || ["log", "list"].map(|extension| source_store.list_with(extension).len());
    poll_until("the deleted input leaves the store", count_objects, |counts| *counts == [2, 2]);
}

#[test]
fn a_restore_refuses_to_skip_input_that_was_never_uploaded() {
    let [source_store, target_store] = [Store::new(), Store::new()];
    let mut source = source_store.start_node(&[]);
    let target = target_store.start_node(&[]);
    let mut topic = hold_offsets_back(&source, &source_store, &target);
    topic.append(1);
    trim(&source, JOBS, 40);
    topic.append(2);
    topic.wait_until_tiered();

    let gap = "jobs-0 from offset 5 to 39";
    let rejection = format!("group {GROUP} in {gap}");
    let url = source_store.url();
    let attempt = |options: &str| shell(&target, 1, &format!("dohle cluster restore --from {url} {options}"));
    poll_until("the dry run names the gap", || attempt("--dry-run"), |outcome| outcome.err.contains(&rejection));
    source.kill(1);

    let refused = poll_until("the restore names it", || attempt("--yes"), |outcome| outcome.err.contains(&rejection));
    assert!(refused.code == Some(5) && refused.err.contains("--accept-loss"), "{refused:?}");
    assert!(target_store.list_with("log").is_empty(), "a refused restore should copy nothing");

    for options in ["--dry-run --accept-loss", "--yes --accept-loss"] {
        let accepted = poll_until("the loss is accepted", || attempt(options), |outcome| outcome.code == Some(0));
        assert!(accepted.out.contains(gap), "{accepted:?}");
    }
    assert_eq!(read_commit(&target, GROUP, JOBS, 0), 40);
    topic.copy_in(&target).assert_readable(40..50);
}
