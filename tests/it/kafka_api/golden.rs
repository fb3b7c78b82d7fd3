//! Replays requests recorded against Apache Kafka 4.3.1 and compares our responses with Kafka's. The order of the
//! requests recreates the cluster state at the time of recording.
//!
//! The comparison ignores cluster-specific values (ids, addresses, metadata log offsets), topic configs that Kafka
//! lacks, and the wording of error messages. A message must still be present wherever Kafka sends one.

use dohle::kafka_wire::RequestHeader;
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::wire::WireClient;
use crate::cluster::Cluster;
use crate::process::poll_until;
use crate::wire_frames::{format_response, recorded_frame};

/// The names of the files that hold requests and responses recorded against Apache Kafka, in replay order. Each group
/// of files has a label for failure messages.
const RECORDINGS: &[(&str, &[&str])] = &[
    ("cluster metadata", &["03-v13-1", "03-v4-2", "03-v5-1", "60-v2-1"]),
    ("topic creation", &["19-v7-1", "19-v7-2", "03-v13-2", "75-v0-1", "32-v4-1", "32-v4-4"]),
    ("invalid names, other topics, older versions", &["19-v7-4", "19-v7-3", "19-v3-1", "19-v4-1", "03-v6-2"]),
    ("topic auto-creation", &["03-v4-1", "03-v5-2", "03-v5-4"]),
    ("adding partitions", &["37-v3-1", "37-v3-2"]),
    ("configuration changes", &["44-v1-1", "32-v4-2", "44-v1-2", "44-v1-3", "44-v1-4"]),
    ("producers", &["22-v0-1", "22-v1-1", "22-v4-1", "22-v5-2", "22-v5-5"]),
    ("records", &["00-v10-1", "00-v10-2", "00-v10-3", "00-v10-4", "00-v7-1", "01-v18-1", "02-v3-2", "02-v2-1"]),
    ("transactions", &["10-v6-2", "22-v4-2"]),
    ("unknown groups", &["10-v6-4", "15-v6-2", "69-v1-3", "16-v5-1", "16-v5-4", "09-v10-3"]),
    ("missing offsets", &["09-v3-1", "09-v4-1", "09-v8-1", "09-v9-1", "09-v9-3", "09-v9-5", "09-v9-6"]),
    ("members join", &["11-v5-1", "11-v5-3", "11-v5-5", "11-v7-1", "11-v9-2", "11-v9-4", "68-v1-4"]),
    ("other transactions, and a marker", &["27-v2-1", "22-v5-4", "22-v5-6"]),
    (
        "unsupported or empty resources",
        &["29-v3-1", "46-v0-1", "46-v0-2", "48-v1-1", "48-v1-2", "64-v0-1", "74-v1-1", "75-v0-6"],
    ),
];

/// Topic configs that the recorded release of Kafka does not have.
const DOHLE_CONFIGS: [&str; 6] = [
    "compression.validation.enable",
    "dohle.key.schema.validation",
    "dohle.remote.roll.ms",
    "dohle.value.schema.validation",
    "durability",
    "errors.deadletterqueue.group.enable",
];

/// Fields whose values differ between clusters.
const INCOMPARABLE: &[&str] =
    &["host", "port", "cluster_id", "topic_id", "producer_id", "member_id", "session_id", "finalized_features_epoch"];

/// The errors of a request that a slow coordinator has not run, because it took too long to start or to load.
const LOADING_ERRORS: [&str; 3] = ["CoordinatorNotAvailable", "CoordinatorLoadInProgress", "NotCoordinator"];

#[test]
fn responses_match_those_recorded_from_kafka() {
    // Use Kafka's default heartbeat interval, because ours is shorter.
    let cluster = Cluster::start(1, &["group.consumer.heartbeat.interval.ms=5000"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    // Kafka sets `min.insync.replicas` automatically when it enables eligible leader replicas.
    set_for_all_brokers(&mut wire, "min.insync.replicas", "1");
    let mut differences = Vec::new();
    for (label, name) in RECORDINGS.iter().flat_map(|(label, names)| names.iter().map(move |name| (label, name))) {
        if *label == "records" {
            // The recorded batches have old timestamps, so retention could delete them between two requests.
            set_for_all_brokers(&mut wire, "log.retention.ms", "-1");
        }
        let [request, theirs] = ["request", "response"].map(|direction| recorded_frame(name, direction));
        let (header, _) = RequestHeader::decode(request.clone()).unwrap();
        let theirs = normalize(&format_response(&header, theirs));
        let call = || {
            wire.send_frame(&request).unwrap();
            let ours = wire.receive().unwrap_or_else(|| panic!("{name}: the connection was closed"));
            normalize(&format_response(&header, ours))
        };
        let has_loaded = |ours: &String| LOADING_ERRORS.iter().all(|it| theirs.contains(it) || !ours.contains(it));
        let ours = poll_until(&format!("the coordinator of {name} has loaded"), call, has_loaded);
        if ours != theirs {
            differences.push(format!("{label}: {name} ({}): {}", header.api, difference(&ours, &theirs)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

pub(super) fn set_for_all_brokers(wire: &mut WireClient, name: &'static str, value: &'static str) {
    let configs = vec![AlterableConfig { name: name.into(), value: Some(value.into()), ..Default::default() }];
    let resource = AlterConfigsResource { resource_type: 4, configs, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = wire.call_latest(&request);
    assert!(!response.responses[0].error_code.is_error(), "{response:?}");
}

/// Returns excerpts of `ours` and `theirs` around the first position where they differ.
fn difference(ours: &str, theirs: &str) -> String {
    let same = ours.bytes().zip(theirs.bytes()).take_while(|(one, other)| one == other).count();
    let from = ours[..same].rfind(['{', '[']).unwrap_or(0).saturating_sub(40);
    let part = |text: &str| text.get(from..).unwrap_or_default().chars().take(400).collect::<String>();
    format!("\n  here:  {}\n  Kafka: {}", part(ours), part(theirs))
}

/// Normalizes a formatted response by masking cluster-specific values and sorting its configs.
fn normalize(text: &str) -> String {
    let text = text.replace(", tagged_fields: TaggedFields([])", "");
    let text = INCOMPARABLE.iter().fold(text, |text, field| mask_field(&text, field, |_| "…"));
    let text = mask_field(&text, "error_message", |message| match message {
        "None" | "Some(\"\")" | "Some(\"NONE\")" => "nothing",
        _ => "something",
    });
    sort_configs(&text)
}

/// Replaces each value of `field` in a formatted response with the result of `replacement`.
fn mask_field(text: &str, field: &str, replacement: impl Fn(&str) -> &'static str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    let name = format!("{field}: ");
    while let Some(at) = rest.find(&name) {
        let value = &rest[at + name.len()..];
        let is_whole_name = rest[..at].ends_with([' ', '{']);
        let end = if is_whole_name { value_len(value) } else { 0 };
        masked.push_str(&rest[..at + name.len()]);
        masked.push_str(if is_whole_name { replacement(&value[..end]) } else { "" });
        rest = &value[end..];
    }
    masked + rest
}

/// Returns the length of the value at the start of `text`.
fn value_len(text: &str) -> usize {
    let (mut depth, mut is_quoted, mut is_escaped) = (0, false, false);
    for (at, character) in text.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '{' | '[' | '(' => depth += 1,
            ',' if depth == 0 => return at,
            '}' | ']' | ')' if depth == 0 => return at,
            '}' | ']' | ')' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}

/// Sorts the configs in a response, because Kafka returns them in hash order, and removes those that Kafka lacks.
fn sort_configs(text: &str) -> String {
    const UNORDERED: [&str; 2] = ["configs: Some([", "configs: ["];
    let Some(at) = UNORDERED.iter().find_map(|list| text.find(list).map(|at| at + list.len())) else {
        return text.to_owned();
    };
    let mut rest = &text[at..];
    let mut members = Vec::new();
    while !rest.starts_with(']') {
        let len = value_len(rest);
        if !DOHLE_CONFIGS.iter().any(|name| rest[..len].contains(&format!("name: {name:?}"))) {
            members.push(&rest[..len]);
        }
        rest = rest[len..].trim_start_matches(", ");
    }
    members.sort_unstable();
    format!("{}{}{rest}", &text[..at], members.join(", "))
}
