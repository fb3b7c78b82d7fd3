//! Tests that `--max-rate` holds a first copy back, and what the commands and the metrics show in the meantime.

use serde_json::Value;

use super::topics::{ORDERS, append, read_logs, wait_for_copy};
use super::{MIRROR, SETTINGS, run_mirror, wait_for_status, wait_until_caught_up};
use crate::clients::create_topic;
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_output, wait_for_sample};
use crate::process::poll_until;

/// Each record is in a batch of its own.
const RECORDS: u64 = 10;
const RECORD_BYTES: u64 = 10_000;

#[test]
fn a_rate_limit_holds_the_first_copy_back_until_it_is_lifted() {
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    create_topic(&source.client(), ORDERS, (1, 1), &[]);
    for _ in 0..RECORDS {
        append(&source, ORDERS, &"x".repeat(RECORD_BYTES as usize));
    }

    // A batch that was sent twice makes the topic larger.
    let dry_run = format!("mirror create {MIRROR} --from {} --dry-run", source.bootstrap());
    let is_measured = |plan: &Value| {
        let topic = &plan["topics"][0];
        topic["records"].as_u64() >= Some(RECORDS) && topic["size_bytes"].as_u64() > Some(RECORDS * RECORD_BYTES)
    };
    poll_until("the dry run measures the topic", || json_at(target.admin(1), &dry_run), is_measured);

    // The first batch is charged after it has arrived, and the second must then wait for a quarter of an hour.
    run_mirror(&target, "create", &format!("--from {} --max-rate 10B/s", source.bootstrap())).ok();
    let is_behind =
        |status: &Value| status["lag_records"].as_u64() > Some(0) && status["lag_ms"].as_u64() > Some(1_000);
    wait_for_status(&target, 1, "the mirror is behind", is_behind);
    wait_for_output(&target, 1, &format!("mirror status {MIRROR}"), 0, "% of the records");
    wait_for_sample(&target, "dohle_mirror_lag_records{", |records| records > 0.0);
    wait_for_sample(&target, "dohle_mirror_lag_seconds{", |seconds| seconds > 1.0);
    assert!(read_logs(&target, ORDERS)[0].end < RECORDS as i64, "the limit should hold the last batches back");

    run_mirror(&target, "alter", "--max-rate unlimited").ok();
    wait_until_caught_up(&target);
    wait_for_copy(&source, &target, ORDERS);
    wait_for_sample(&target, "dohle_mirror_lag_records{", |records| records == 0.0);
    wait_for_sample(&target, "dohle_mirror_copied_bytes_total{", |bytes| bytes > (RECORDS * RECORD_BYTES) as f64);
}
