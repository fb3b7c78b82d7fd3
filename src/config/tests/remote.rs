//! Tests of the server keys of tiered storage.

use super::{NodeConfig, check_text, properties};

#[test]
fn an_invalid_store_url_is_refused_without_being_repeated() {
    for url in ["s3://key:hunter2@logs/eu", "https://key:hunter2@example.com/logs", "s3://logs?secret=hunter2"] {
        let output = check_text(&format!("dohle.remote.url={url}\n"));
        assert!(output.starts_with("server.properties:1: dohle.remote.url is invalid: "), "{output}");
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test]
fn only_a_broker_with_a_valid_url_has_a_store() {
    let cases = [
        ("dohle.remote.url=s3://logs/eu", Some("s3://logs/eu")),
        ("dohle.remote.url=s3://key:hunter2@logs", None),
        ("dohle.remote.url=s3://logs/eu\nprocess.roles=controller", None),
        ("dohle.remote.url=", None),
        ("", None),
    ];
    for (text, expected) in cases {
        let (config, _) = NodeConfig::load(Some(properties(text)), [], &[]);
        assert_eq!(config.remote_url(), expected, "{text}");
    }
    assert!(check_text("dohle.remote.url=\n").starts_with("server.properties: valid"));
}

#[test]
fn the_keys_of_kafkas_plugins_point_to_the_store_url() {
    for line in ["remote.log.storage.system.enable=true", "rsm.config.storage.s3.bucket.name=logs"] {
        let output = check_text(line);
        assert!(output.contains(": warning: ") && output.contains("dohle.remote.url"), "{output}");
    }
}
