//! Compares what Dohle permits with what Apache Kafka's `StandardAuthorizer` permits.
//!
//! `kafka.txt` holds the recorded results of Kafka, and `differences.txt` holds Dohle's results for the cases in which
//! it deliberately differs. To record `kafka.txt` again, run this test against Kafka:
//!
//! ```text
//! DOHLE_TEST_SERVER=tests/clients/kafka-server.sh cargo test --test it authorization::parity
//! ```

use std::collections::{BTreeMap, BTreeSet};

use dohle::kafka_wire::ApiKey;
use serde_json::{Value, json};

use super::{Case, NOBODY, OBSERVER, ROOT, Requests, Response, TENANT, TestNode, path};

const DOHLE_SETTINGS: &[&str] = &["super.users=User:root", "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT"];

/// Kafka's broker logs in to itself as `root`, and is anonymous on its controller's listener.
const KAFKA_SETTINGS: &[&str] = &[
    "super.users=User:root;User:ANONYMOUS",
    "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "inter.broker.listener.name=PLAINTEXT",
    "sasl.mechanism.inter.broker.protocol=PLAIN",
    "transaction.state.log.min.isr=1",
];

/// The users who send the last version of every case, in addition to the case's own users.
const OTHER_USERS: &str = "
    topic.read topic.write topic.create topic.delete topic.alter topic.describe topic.describe_configs
    topic.alter_configs group.read group.delete group.describe group.describe_configs group.alter_configs txn.write
    txn.describe cluster.create cluster.delete cluster.alter cluster.describe cluster.cluster_action
    cluster.describe_configs cluster.alter_configs cluster.idempotent_write cluster.all
    topic.all-group.all-txn.all-cluster.all-no.topic.describe-no.group.describe-no.txn.describe-no.cluster.describe
";

/// The fields that name an item of a response.
const NAME_FIELDS: &[&str] =
    &["name", "topic", "topic_name", "group_id", "key", "transactional_id", "resource_name", "user"];

/// The fields that list details of the server, or whose contents depend on timing in Kafka.
const IGNORED_FIELDS: &[&str] = &["nodes", "supported_features", "finalized_features", "assignment"];

const HEADER: &str = "\
# The results of Apache Kafka for the cases in requests.toml. This file is written by parity.rs.
#
# Each result follows the users and versions that got it. A user who is not listed got the same result as `nobody`.
# Results have error codes, authorized operations, the names of items, and whether an item has data. `#` precedes a
# topic that is given by id, `+` follows a name that comes with its id, and `|` separates the responses of one case.
";

#[test]
fn every_api_permits_the_same_as_kafka() {
    let is_kafka = std::env::var_os("DOHLE_TEST_SERVER").is_some();
    let Requests { setup, cases, .. } = Requests::read();
    let users = cases.iter().flat_map(|case| users_of(case, case.last_version())).collect();
    let mut node = TestNode::start(&users, if is_kafka { KAFKA_SETTINGS } else { DOHLE_SETTINGS });
    setup.iter().for_each(|step| _ = node.set_up(step));
    let setup: Vec<&Case> = setup.iter().collect();
    let results: Vec<(&str, String)> = cases.iter().map(|it| (it.name.as_str(), run(&mut node, &setup, it))).collect();
    if is_kafka {
        let sections: Vec<String> = results.iter().map(|(name, text)| format!("\n{name}\n{text}")).collect();
        return std::fs::write(path("kafka.txt"), HEADER.to_owned() + &sections.concat()).unwrap();
    }
    assert_covers_every_version(&mut node, &cases);
    let (mut kafka, mut differences) = (read_results("kafka.txt"), read_results("differences.txt"));
    let mut failures = String::new();
    for (name, actual) in results {
        let (recorded, difference) = (kafka.remove(name).unwrap_or_default(), differences.remove(name));
        assert_ne!(difference.as_ref(), Some(&recorded), "{name} no longer differs from Kafka");
        let expected = difference.unwrap_or(recorded);
        if actual != expected {
            failures += &format!("\n{name}, expected:\n{expected}{name}, actual:\n{actual}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
    assert!(kafka.is_empty() && differences.is_empty(), "these cases do not exist: {kafka:?} {differences:?}");
}

fn assert_covers_every_version(node: &mut TestNode, cases: &[Case]) {
    for served in node.send(ROOT, ApiKey::ApiVersions, 0, &json!({})).fields["api_keys"].as_array().unwrap() {
        let api = ApiKey::from_number(served["api_key"].as_i64().unwrap() as i16).unwrap();
        for version in api.entry().versions.iter() {
            // The recorded release of Kafka lacks this version. Like the earlier ones, it needs no permission.
            if api == ApiKey::ApiVersions && version == 5 {
                continue;
            }
            let has_case = cases.iter().any(|case| case.api == api && case.versions.contains(&version));
            assert!(has_case, "requests.toml has no case for version {version} of {api}");
        }
    }
}

/// Returns the users who send a version of a case. They include one who has exactly the permissions that the case
/// needs, and one who lacks each of them.
fn users_of(case: &Case, version: i16) -> Vec<String> {
    let mut users = vec![NOBODY.to_owned(), OBSERVER.to_owned()];
    for missing in 0..=case.needs.len() {
        let kept = case.needs.iter().enumerate().filter(|(index, _)| *index != missing);
        users.push(kept.map(|(_, permission)| permission.as_str()).collect::<Vec<_>>().join("-"));
    }
    if version == case.last_version() {
        users.extend(OTHER_USERS.split_whitespace().chain([TENANT]).map(str::to_owned));
    }
    let mut seen = BTreeSet::new();
    users.retain(|user| !user.is_empty() && seen.insert(user.clone()));
    users
}

/// Runs a case for all of its versions and users, and returns its section of `kafka.txt`.
fn run(node: &mut TestNode, setup: &[&Case], case: &Case) -> String {
    let mut results = BTreeMap::<String, BTreeMap<String, Vec<i16>>>::new();
    for &version in &case.versions {
        let mut result_of_nobody = None;
        for user in users_of(case, version) {
            let responses = node.run(setup, case, &user, version);
            let summarize = |response: &Response| match response.frame.is_empty() {
                true => "disconnected".to_owned(),
                false => summarize_item(node, &response.fields),
            };
            let result = responses.iter().map(summarize).collect::<Vec<_>>().join(" | ");
            if result_of_nobody.as_ref() != Some(&result) {
                result_of_nobody.get_or_insert_with(|| result.clone());
                results.entry(result).or_default().entry(user).or_default().push(version);
            }
        }
    }
    let mut text = String::new();
    for (result, users) in results {
        let users: Vec<_> = users.iter().map(|(user, versions)| format!("{user} {}", ranges(versions))).collect();
        text += &format!("  {}\n    {}\n", users.join(", "), if result.is_empty() { "empty" } else { &result });
    }
    text
}

/// Formats ascending versions as in `v0-3,7`.
fn ranges(versions: &[i16]) -> String {
    let runs = versions.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    format!("v{}", runs.collect::<Vec<_>>().join(","))
}

/// Returns those parts of a response, or of an item in it, that authorization decides.
fn summarize_item(node: &TestNode, item: &Value) -> String {
    let (mut parts, mut children) = (Vec::new(), Vec::new());
    for (field, value) in item.as_object().into_iter().flatten() {
        match (field.as_str(), value) {
            (field, _) if IGNORED_FIELDS.contains(&field) => {}
            (field, Value::String(code)) if field.ends_with("error_code") => parts.push(code.clone()),
            (field, Value::Number(bits)) if field.ends_with("authorized_operations") && *value != i32::MIN => {
                parts.push(format!("operations={:#x}", bits.as_i64().unwrap()));
            }
            ("configs", Value::Array(configs)) => parts.extend(configs.first().map(|_| "configs".to_owned())),
            ("records", Value::String(records)) if !records.is_empty() => parts.push("records".to_owned()),
            ("committed_offset", _) if *value != -1 => parts.push("offset".to_owned()),
            (_, Value::Array(items)) => children.extend(items),
            (_, Value::Object(_)) => children.push(value),
            _ => {}
        }
    }
    // The order of items is ignored, and items with the same result are merged.
    let mut names = BTreeMap::<String, BTreeSet<String>>::new();
    for child in children {
        names.entry(summarize_item(node, child)).or_default().extend(name_of(node, child));
    }
    for (result, names) in names {
        let names = Vec::from_iter(names).join(",");
        parts.push(if result.is_empty() { names } else { format!("{names}({result})") });
    }
    parts.retain(|part| !part.is_empty());
    parts.join(" ")
}

fn name_of(node: &TestNode, item: &Value) -> Option<String> {
    let name = NAME_FIELDS.iter().find_map(|field| item[*field].as_str().filter(|name| !name.is_empty()));
    // The numbers in unique names depend on the cases that ran earlier.
    let name = name.map(|name| if name.starts_with("own_") { name.trim_end_matches(char::is_numeric) } else { name });
    let id = item.get("topic_id").filter(|id| **id != "0");
    match (name, id) {
        (Some(name), id) => Some(format!("{name}{}", if id.is_some() { "+" } else { "" })),
        (None, id) => node.topic_ids.iter().find(|(_, it)| Some(*it) == id).map(|(name, _)| format!("#{name}")),
    }
}

/// Reads the sections of a file of results, by case name.
fn read_results(file: &str) -> BTreeMap<String, String> {
    let (mut sections, mut name) = (BTreeMap::<String, String>::new(), String::new());
    let text = std::fs::read_to_string(path(file)).unwrap();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with(' ') {
            *sections.entry(name.clone()).or_default() += &format!("{line}\n");
        } else {
            name = line.to_owned();
        }
    }
    sections
}
