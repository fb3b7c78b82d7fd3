//! Tests that load configuration text and check the resulting settings and messages.

use std::collections::BTreeSet;

use super::key::{DefaultValue, Scope, Value, ValueType};
use super::load::{ConfigFile, RawSetting, ResolvedConfig, load};
use super::node_config::NodeConfig;
use super::problem::Problem;
use super::report::{Format, check, explain, list};
use super::{ignore_reason, key, table};

mod images;
mod remote;

/// Kafka's sample configuration files, reduced to their settings.
const KAFKA_FILES: [ConfigFile<'static>; 3] = [
    ConfigFile { name: "server.properties", text: include_str!("tests/server.properties") },
    ConfigFile { name: "broker.properties", text: include_str!("tests/broker.properties") },
    ConfigFile { name: "controller.properties", text: include_str!("tests/controller.properties") },
];

fn properties(text: &str) -> ConfigFile<'_> {
    ConfigFile { name: "server.properties", text }
}

fn check_text(text: &str) -> String {
    check(properties(text), Format::Text).output
}

fn environment(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn lines(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("{problem}\n")).collect()
}

/// Loads `text` as a configuration file, and returns its problems and the resulting node configuration as text.
fn describe_node(text: &str) -> String {
    let (node, problems) = NodeConfig::load(Some(properties(text)), [], &[]);
    let listeners: Vec<String> = node.listeners.iter().map(|listener| listener.to_string()).collect();
    format!(
        "{}node {:?}, controller {}, broker {}, {:?}\n{}\npeer {}, admin {}\n{} {:?}\n",
        lines(&problems),
        node.node_id.map(|id| id.0),
        node.roles.controller,
        node.roles.broker,
        node.seeds,
        listeners.join("; "),
        node.peer_listen,
        node.admin_listen,
        node.data_dir.display(),
        node.log_dirs
    )
}

// Key tables.

#[test]
fn key_names_are_unique_and_valid_as_variables() {
    for namespace in
        [table::server().collect::<Vec<_>>(), table::topic().iter().collect(), table::group().iter().collect()]
    {
        let mut seen = BTreeSet::new();
        for name in namespace.iter().flat_map(|key| key.aliases.iter().chain([&key.name])) {
            assert!(seen.insert(name), "{name} is declared twice");
            let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'.';
            assert!(name.bytes().all(plain), "{name} cannot be written as an environment variable");
        }
    }
}

#[test]
fn every_default_is_valid() {
    for key in table::all().filter(|key| !matches!(key.default_value, DefaultValue::Unset)) {
        let default = key.default();
        assert_eq!(key.parse(&default.to_string()), Ok(default), "{}", key.name);
    }
}

#[test]
fn every_key_has_a_well_formed_description() {
    for key in table::all() {
        assert!(key.doc.ends_with('.') && key.doc.starts_with(|c: char| c.is_uppercase()), "{}: {}", key.name, key.doc);
        assert!(!key.doc.contains("  "), "{}: {}", key.name, key.doc);
    }
}

#[test]
fn synonyms_exist_and_have_matching_defaults() {
    let nothing_set = ResolvedConfig::default();
    for key in table::topic().iter().chain(table::group()) {
        for synonym in key.synonyms {
            let server = table::server_key(synonym.name).unwrap_or_else(|| panic!("{} is undeclared", synonym.name));
            let scaled = match server.default() {
                Value::Integer(number) if number > 0 => Value::Integer(number.saturating_mul(synonym.factor)),
                other => other,
            };
            assert!(scaled == Value::Unset || scaled == key.default(), "{} and {}", key.name, synonym.name);
        }
        assert_eq!(nothing_set.inherited(key).0, key.default());
    }
}

#[test]
fn keys_have_the_scope_of_their_table() {
    assert!(table::topic().iter().all(|key| key.scope == Scope::Topic));
    assert!(table::group().iter().all(|key| key.scope == Scope::Group));
    assert!(table::server().all(|key| !matches!(key.scope, Scope::Topic | Scope::Group)));
    let mut passwords = table::all().filter(|key| key.kind == ValueType::Password);
    assert!(passwords.all(|key| matches!(key.default_value, DefaultValue::Unset)));
}

#[test]
fn only_ignored_keys_have_an_ignore_reason() {
    let declared: Vec<&str> = table::ignored_keys().map(|key| key.name).collect();
    let ignored = table::server().map(|key| key.name).filter(|name| ignore_reason(name).is_some());
    assert_eq!(ignored.collect::<Vec<_>>(), declared);
}

#[test]
fn topic_key_is_ignored_if_its_server_key_is() {
    assert!(ignore_reason("preallocate").is_some());
    assert_eq!(ignore_reason("preallocate"), ignore_reason("log.preallocate"));
    assert_eq!(ignore_reason("segment.bytes"), None);
}

#[test]
fn warns_if_min_isr_exceeds_the_default_replication_factor() {
    let report = check_text("default.replication.factor=1\nmin.insync.replicas=2");
    assert!(report.contains(":2: warning: min.insync.replicas=2 exceeds default.replication.factor=1"), "{report}");
    assert!(!check_text("min.insync.replicas=3").contains("exceeds"));
}

// Supported, ignored and unknown keys.

#[test]
fn accepts_kafka_sample_files() {
    assert_eq!(
        check(KAFKA_FILES[0], Format::Text).output,
        "server.properties:9: note: num.network.threads is ignored: Dohle runs one reactor per core instead of this \
         thread pool\nserver.properties:10: note: num.io.threads is ignored: Dohle runs one reactor per core instead \
         of this thread pool\nserver.properties:11: note: socket.send.buffer.bytes is ignored: Dohle uses the default \
         socket settings\nserver.properties:12: note: socket.receive.buffer.bytes is ignored: Dohle uses the default \
         socket settings\nserver.properties:14: warning: log.dirs: /tmp/kraft-combined-logs may be lost, because many \
         systems clear /tmp at boot\nserver.properties:16: note: num.recovery.threads.per.data.dir is ignored: Dohle \
         runs one reactor per core instead of this thread pool\nserver.properties: valid (0 errors, 1 warning, 5 \
         notes)\n"
    );
    for file in KAFKA_FILES {
        let report = check(file, Format::Text);
        assert!(!report.has_errors, "{}", report.output);
    }
}

#[test]
fn all_problems_of_a_file_are_reported_with_their_lines() {
    assert_eq!(
        check_text(
            "# a file with everything wrong\n\
             num.partitions=0\n\
             log.retension.hours=24\n\
             zookeeper.connect=localhost:2181\n\
             retention.ms=1000\n\
             compression.type=brotli\n\
             auto.create.topics.enable=yes\n\
             num.partitions=3\n\
             num.partitions=4\n\
             log.segment.bytes=2 GiB\n\
             broken=\\u00\n\
             frobnicate=1\n\
             client.quota.callback.class=com.example.Quota\n\
             log.cleaner.min.cleanable.ratio=1.5\n\
             log.cleanup.policy=compact,forget\n\
             compression.gzip.level=0\n"
        ),
        "server.properties:2: num.partitions = \"0\": expected a whole number, at least 1\nserver.properties:3: \
         unknown key \"log.retension.hours\": did you mean log.retention.hours?\nserver.properties:4: warning: \
         zookeeper.connect is ignored: nodes discover each other through dohle.seeds\nserver.properties:5: \
         \"retention.ms\" is a topic key: use log.retention.ms in the server configuration\nserver.properties:6: \
         compression.type = \"brotli\": expected uncompressed, zstd, lz4, snappy, gzip or \
         producer\nserver.properties:7: auto.create.topics.enable = \"yes\": expected true or \
         false\nserver.properties:9: warning: num.partitions overrides the value set at \
         server.properties:8\nserver.properties:10: log.segment.bytes = \"2 GiB\": that is 2147483648, but the \
         maximum is 2147483647\nserver.properties:11: invalid escape \\u00: expected four hexadecimal digits after \
         \\u\nserver.properties:12: unknown key \"frobnicate\"; run `dohle config list` to see all \
         keys\nserver.properties:13: warning: client.quota.callback.class is ignored: Dohle cannot load Java \
         classes\nserver.properties:14: log.cleaner.min.cleanable.ratio = \"1.5\": expected a number from 0 to \
         1\nserver.properties:15: log.cleanup.policy = \"compact,forget\": expected a comma-separated list of delete \
         or compact\nserver.properties:16: compression.gzip.level = \"0\": expected a whole number from 1 to 9, or \
         -1\nserver.properties: invalid (11 errors, 3 warnings, 0 notes)\n"
    );
}

#[test]
fn ignored_kafka_key_is_validated_and_stored() {
    let (settings, problems) = load(Some(properties("num.io.threads=16\nzookeeper.connect=here\n")), [], &[]);
    assert_eq!(lines(&problems).matches(" is ignored: ").count(), 2);
    assert_eq!(settings.number(key!("num.io.threads")), 16);
    assert!(settings.setting("zookeeper.connect").is_none());
    let output = check_text("num.io.threads=many\n");
    assert!(output.contains("num.io.threads = \"many\": expected a whole number"), "{output}");
}

#[test]
fn misspelled_key_is_not_treated_as_ignored() {
    for key in ["socket.receive.max.bytes", "socket.send.bufer.bytes", "log.local.retention.hours"] {
        let output = check_text(&format!("{key}=1\n"));
        assert!(output.contains("unknown key"), "{output}");
    }
}

#[test]
fn private_key_without_line_continuations_is_not_quoted() {
    let pem = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMG\nAQQg==\n-----END PRIVATE KEY-----";
    for separator in ["", "\n"] {
        let output = check_text(&format!("ssl.keystore.key={separator}{pem}\nfrobnicate=1\n"));
        assert!(!output.contains("MIGH") && !output.contains("AQQg"), "{output}");
        assert!(output.contains("PEM text is incomplete") && output.contains("frobnicate"), "{output}");
    }
    let output = check_text(&format!("ssl.keystore.key={}\n", pem.replace('\n', " \\\n")));
    assert!(!output.contains("incomplete"), "{output}");
}

#[test]
fn accepts_per_listener_security_keys() {
    assert_eq!(
        check_text(
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=secret\n\
             listener.name.external.ssl.client.auth=maybe\n\
             listener.name.external.ssl.keystore.password=secret\n\
             listener.name.external.num.partitions=3\n"
        ),
        "server.properties:2: ssl.client.auth = \"maybe\": expected none, \
         requested or required\nserver.properties:4: unknown key \
         \"listener.name.external.num.partitions\"; run `dohle config list` to see all keys\nserver.properties: \
         invalid (2 errors, 0 warnings, 0 notes)\n"
    );
}

#[test]
fn check_outputs_json() {
    assert_eq!(
        check(properties("broker.idd=1\n"), Format::Json).output,
        r#"{
  "file": "server.properties",
  "errors": 1,
  "warnings": 0,
  "notes": 0,
  "problems": [
    {
      "level": "error",
      "origin": "server.properties:1",
      "text": "unknown key \"broker.idd\": did you mean broker.id?"
    }
  ]
}
"#
    );
}

#[test]
fn a_rate_that_would_stop_compaction_is_refused() {
    let rate = table::server_key("log.cleaner.io.max.bytes.per.second").unwrap();
    for text in ["0", "-1", "0.5"] {
        let error = rate.parse(text).unwrap_err();
        assert!(error.to_string().ends_with("expected a number, at least 1"), "{error}");
        assert!(error.to_kafka_message().ends_with("Value must be at least 1"), "{error:?}");
    }
    assert_eq!(rate.parse("1"), Ok(Value::Double(1.0)));
}

// TOML.

#[test]
fn toml_tables_map_to_dotted_keys() {
    let text = "\
num.partitions = 6
\"log.retention.hours\" = 24
process.roles = [\"broker\", \"controller\"]
[log.cleaner]
min.cleanable.ratio = 0.25
[dohle]
seeds = [\"a\", \"b:9193\"]
[auto.create.topics]
enable = false
[log.segment]
bytes = 0x100_000
";
    let (settings, problems) = load(Some(ConfigFile { name: "node.toml", text }), [], &[]);
    assert_eq!(lines(&problems), "");
    assert_eq!(settings.number(key!("num.partitions")), 6);
    assert_eq!(settings.number(key!("log.retention.hours")), 24);
    assert_eq!(settings.list(key!("process.roles")), ["broker", "controller"]);
    assert_eq!(settings.double(key!("log.cleaner.min.cleanable.ratio")), 0.25);
    assert_eq!(settings.list(key!("dohle.seeds")), ["a", "b:9193"]);
    assert!(!settings.boolean(key!("auto.create.topics.enable")));
    assert_eq!(settings.number(key!("log.segment.bytes")), 1 << 20);
    assert_eq!(settings.origin::<i64>(key!("log.segment.bytes")).to_string(), "node.toml:11");
}

#[test]
fn toml_problems_have_line_numbers() {
    let text = "num.partitions = 0\nbroker.rack = 2020-01-01\n[log]\nretension.hours = 3\n[listeners]\na = 1\n";
    assert_eq!(
        check(ConfigFile { name: "node.toml", text }, Format::Text).output,
        "node.toml:1: num.partitions = \"0\": expected a whole number, at least 1\nnode.toml:2: broker.rack is a \
         datetime: expected a string, number, boolean or list of these\nnode.toml:4: unknown key \
         \"log.retension.hours\": did you mean log.retention.hours?\nnode.toml:6: unknown key \"listeners.a\": did you \
         mean listeners?\nnode.toml: invalid (4 errors, 0 warnings, 0 notes)\n"
    );
    let report = check(ConfigFile { name: "node.TOML", text: "a = = 1\nnum.partitions = 3\n" }, Format::Text);
    assert!(report.has_errors && report.output.starts_with("node.TOML:1: "), "{}", report.output);
}

// Precedence.

#[test]
fn precedence_is_flag_variable_file_default() {
    let file = properties("num.partitions=2\nlog.retention.hours=24\nbroker.id=7\n");
    let variables = environment(&[
        ("KAFKA_NUM_PARTITIONS", "3"),
        ("DOHLE_NUM_PARTITIONS", "4"),
        ("KAFKA_CFG_LOG_RETENTION_HOURS", "48"),
        ("DOHLE_SEEDS", "a,b"),
        ("DOHLE_DOHLE_DURABILITY", "fsync"),
    ]);
    let assignment = RawSetting::from_set_arg("num.partitions=5").expect("the argument is key=value");
    let flags = [RawSetting::flag("--node-id", "9"), assignment];
    let (settings, problems) = load(Some(file), variables, &flags);

    let warning = "DOHLE_NUM_PARTITIONS: warning: num.partitions overrides the value set at KAFKA_NUM_PARTITIONS\n";
    assert_eq!(lines(&problems), warning);
    let partitions = settings.setting("num.partitions").expect("the key is declared");
    let history: Vec<String> = partitions.overridden.iter().map(|(value, at)| format!("{value} at {at}")).collect();
    assert_eq!(format!("{} at {}", partitions.value, partitions.origin), "5 at --set num.partitions");
    assert_eq!(history, ["4 at DOHLE_NUM_PARTITIONS", "3 at KAFKA_NUM_PARTITIONS", "2 at server.properties:1"]);
    assert_eq!(settings.number(key!("log.retention.hours")), 48);
    assert_eq!(settings.optional_number(key!("node.id")), Some(9));
    assert_eq!(settings.list(key!("dohle.seeds")), ["a", "b"]);
    assert_eq!(settings.text(key!("dohle.durability")), "fsync");
    assert_eq!(settings.number(key!("offsets.topic.num.partitions")), 50);
}

#[test]
fn unknown_variables_are_errors_only_with_the_dohle_prefix() {
    let variables = environment(&[
        ("DOHLE_ADMIN", "localhost:9094"),
        ("DOHLE_NODE_ID", "three"),
        ("DOHLE_NUM_PARTITION", "3"),
        ("HOME", "/root"),
        ("KAFKA_HEAP_OPTS", "-Xmx1G"),
        ("KAFKA_KAFKA_METRICS_REPORTERS", "com.example.Reporter"),
        ("KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___512_SASL_JAAS_CONFIG", "secret"),
        ("KAFKA_MANAGER_COLOUR", "blue"),
        ("KAFKA_ZOOKEEPER_CONNECT", "zk:2181"),
    ]);
    let (settings, problems) = load(None, variables, &[]);
    assert_eq!(
        lines(&problems),
        "DOHLE_NODE_ID: node.id = \"three\": expected a whole number, at least 0\nDOHLE_NUM_PARTITION: unknown key \
         \"num.partition\": did you mean num.partitions?\nKAFKA_HEAP_OPTS: note: KAFKA_HEAP_OPTS is ignored: Dohle \
         does not run on a JVM\nKAFKA_KAFKA_METRICS_REPORTERS: warning: kafka.metrics.reporters is ignored: Dohle \
         cannot load Java classes; scrape /metrics on the admin port with \
         Prometheus\nKAFKA_MANAGER_COLOUR: warning: unknown key \"manager.colour\"; run `dohle config list` to see \
         all keys\nKAFKA_ZOOKEEPER_CONNECT: warning: zookeeper.connect is ignored: nodes discover each other through \
         dohle.seeds\n"
    );
    let own = settings.setting("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config");
    assert_eq!(own.map(|setting| setting.value.clone()), Some(Value::Text("secret".to_owned())));
}

#[test]
fn set_needs_an_equals_sign() {
    let problem = RawSetting::from_set_arg("num.partitions").expect_err("the value is missing");
    assert_eq!(problem.to_string(), "--set num.partitions: expected key=value");
    let (_, problems) =
        load(None, [], &[RawSetting::from_set_arg("num.partition = 3").expect("the argument is key=value")]);
    assert_eq!(lines(&problems), "--set num.partition: unknown key \"num.partition\": did you mean num.partitions?\n");
}

#[test]
fn max_batch_size_is_capped_at_the_replication_limit() {
    for key in [table::topic_key("max.message.bytes"), table::server_key("message.max.bytes")] {
        let key = key.expect("the key is declared");
        assert_eq!(key.parse("33554432"), Ok(Value::Integer(32 << 20)));
        let error = key.parse("67108864").expect_err("64 MiB is above the limit").to_string();
        assert_eq!(error, format!("{} = \"67108864\": expected a whole number from 0 to 33554432", key.name));
        assert_eq!(key.parse_stored("67108864"), Some(Value::Integer(32 << 20)), "a stored value is clamped");
    }
}

#[test]
fn topic_inherits_retention_from_the_finest_unit_set() {
    let retention = table::topic_key("retention.ms").expect("the key is declared");
    let inherited = |text: &str| {
        let (settings, _) = load(Some(properties(text)), [], &[]);
        let (value, origin) = settings.inherited(retention);
        format!("{value} from {origin}")
    };
    assert_eq!(inherited(""), "604800000 from default");
    assert_eq!(inherited("log.retention.hours=2\n"), "7200000 from server.properties:1");
    assert_eq!(inherited("log.retention.hours=2\nlog.retention.minutes=3\n"), "180000 from server.properties:2");
    assert_eq!(inherited("log.retention.ms=4\nlog.retention.minutes=3\n"), "4 from server.properties:1");
    assert_eq!(inherited("log.retention.hours=-1\n"), "-1 from server.properties:1");
}

// Node configuration.

#[test]
fn empty_config_is_a_single_node_cluster() {
    assert_eq!(
        describe_node(""),
        "node None, controller true, broker true, Alone\n\
         PLAINTEXT://:9092 (PLAINTEXT)\n\
         peer :9093, admin :9094\n\
         ./dohle-data [\"./dohle-data/log\"]\n"
    );
}

#[test]
fn loads_kafka_combined_mode_file() {
    assert_eq!(
        describe_node(KAFKA_FILES[0].text).lines().skip(6).collect::<Vec<_>>().join("\n"),
        "node Some(1), controller true, broker true, Alone\n\
         PLAINTEXT://:9092 (PLAINTEXT), advertised as localhost:9092\n\
         peer :9093, admin :9094\n\
         /tmp/kraft-combined-logs [\"/tmp/kraft-combined-logs\"]"
    );
}

#[test]
fn peer_address_defaults_to_advertised_controller_listener() {
    let peer_address = |advertised: &str| {
        let text = format!(
            "listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n\
             advertised.listeners=PLAINTEXT://outside:9092,{advertised}\n"
        );
        let (node, problems) = NodeConfig::load(Some(properties(&text)), [], &[]);
        assert_eq!(lines(&problems), "");
        node.peer_advertised.map(|address| address.to_string())
    };
    assert_eq!(peer_address("CONTROLLER://myhost:9093").as_deref(), Some("myhost:9093"));
    assert_eq!(peer_address("CONTROLLER://localhost:9093"), None, "Kafka's sample file advertises localhost");
}

#[test]
fn warns_about_a_seed_with_a_client_port() {
    let text = "listeners=:9092\ndohle.seeds=a:9093,b:9092\n";
    let (_, problems) = NodeConfig::load(Some(properties(text)), [], &[]);
    let output = lines(&problems);
    let expected = "seed b:9092 has this node's client port 9092; use the port of dohle.peer.listen, as in b:9093";
    assert!(output.contains(expected), "{output}");
}

#[test]
fn listeners_have_names_protocols_and_advertised_addresses() {
    let output = describe_node(
        "node.id=2\n\
         dohle.seeds=a:9093, b, c:9193\n\
         listeners=internal://10.0.0.2:9092,EXTERNAL://0.0.0.0:9192,SASL_SSL://[::]:9292\n\
         listener.security.protocol.map=INTERNAL:PLAINTEXT,EXTERNAL:SSL\n\
         advertised.listeners=EXTERNAL://kafka.example.com:443,10.0.0.3:9092\n",
    );
    let (rejected, node) = output.split_at(output.find("node Some").expect("the output describes the node"));
    assert_eq!(rejected.matches(" is rejected: ").count(), 0, "{rejected}");
    assert_eq!(
        node,
        "node Some(2), controller true, broker true, \
         Peers([Address { host: \"a\", port: 9093 }, Address { host: \"b\", port: 9093 }, Address { host: \"c\", \
         port: 9193 }])\n\
         INTERNAL://10.0.0.2:9092 (PLAINTEXT), advertised as 10.0.0.3:9092; \
         EXTERNAL://0.0.0.0:9192 (SSL), advertised as kafka.example.com:443; \
         SASL_SSL://[::]:9292 (SASL_SSL)\n\
         peer :9093, admin :9094\n\
         ./dohle-data [\"./dohle-data/log\"]\n"
    );
}

#[test]
fn rejects_conflicting_settings() {
    assert_eq!(
        check_text(
            "listeners=PLAINTEXT://:9093,PLAINTEXT://:9095,EXTERNAL://:9096,OTHER://:9097,two words\n\
             advertised.listeners=OUTSIDE://host:9092,PLAINTEXT://0.0.0.0:9092\n\
             listener.security.protocol.map=OTHER:QUIC\n\
             dohle.seeds=a,b,a:9093\n\
             dohle.admin.listen=:9093\n"
        ),
        "server.properties:1: listeners = \"two words\": expected NAME://HOST:PORT or HOST:PORT\nserver.properties:1: \
         listeners contains PLAINTEXT twice: listener names must be unique\nserver.properties:1: listener EXTERNAL has \
         no protocol: add EXTERNAL:PLAINTEXT to listener.security.protocol.map\nserver.properties:1: PLAINTEXT (:9093) \
         and dohle.peer.listen (:9093) cannot share a port\nserver.properties:1: PLAINTEXT (:9093) and \
         dohle.admin.listen (:9093) cannot share a port\nserver.properties:2: advertised.listeners contains OUTSIDE, \
         which is not in listeners (PLAINTEXT)\nserver.properties:2: advertised.listeners = PLAINTEXT://0.0.0.0:9092: \
         clients cannot connect to this address; set a host and a port\nserver.properties:3: OTHER is mapped to \
         \"QUIC\": expected one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL\nserver.properties:4: dohle.seeds contains \
         a:9093 twice: a seed's position in the list is its node id\nserver.properties:5: dohle.admin.listen (:9093) \
         and dohle.peer.listen (:9093) cannot share a port\nserver.properties: invalid (10 errors, 0 warnings, 0 \
         notes)\n"
    );
    assert_eq!(
        check_text("process.roles=\nlisteners=\n"),
        "server.properties:1: process.roles is empty: expected broker, controller or both\nserver.properties: invalid \
         (1 error, 0 warnings, 0 notes)\n"
    );
    assert_eq!(
        check_text("process.roles=broker\nlisteners=CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n"),
        "server.properties:2: listeners has no client listener: add one, such as PLAINTEXT://:9092\nserver.properties: \
         invalid (1 error, 0 warnings, 0 notes)\n"
    );
    let separate = "listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n";
    assert_eq!(
        check_text(&format!("{separate}dohle.peer.listen=:9193\n")),
        "server.properties:1: warning: CONTROLLER://:9093 is not opened: controllers use dohle.peer.listen \
         (:9193)\nserver.properties: valid (0 errors, 1 warning, 0 notes)\n"
    );
}

#[test]
fn controller_only_node_has_no_client_listeners() {
    assert_eq!(
        check_text("process.roles=controller\nlisteners=PLAINTEXT://:9092\n"),
        "server.properties:2: warning: listeners is ignored: a controller-only node does not serve \
         clients\nserver.properties: valid (0 errors, 1 warning, 0 notes)\n"
    );
    assert!(describe_node("process.roles=controller\n").contains("broker false, Alone\n\npeer"));
}

// Security and safe defaults.

#[test]
fn rejects_unsupported_security_unless_disabled() {
    let rejected = [
        (
            "process.roles=controller\ncontroller.listener.names=OURS\nlistener.security.protocol.map=OURS:SASL_SSL\n",
            ":3: listener OURS is rejected: ",
        ),
        ("controller.listener.names=SSL\n", ":1: listener SSL is rejected: "),
        ("security.inter.broker.protocol=SSL\n", ":1: security.inter.broker.protocol is rejected: "),
        ("authorizer.class.name=com.example.Doorman\n", ":1: authorizer.class.name is rejected: "),
        ("super.users=User:root;admin\n", ":1: super.users is rejected: "),
        ("create.topic.policy.class.name=com.example.Policy\n", ":1: create.topic.policy.class.name is rejected: "),
        ("alter.config.policy.class.name=com.example.Policy\n", ":1: alter.config.policy.class.name is rejected: "),
    ];
    for (text, expected) in rejected {
        let output = check_text(text);
        assert!(output.starts_with(&format!("server.properties{expected}")), "{text}{output}");
        assert!(output.contains(": invalid (1 error, 0 warnings"), "{text}{output}");
    }
    let off = "authorizer.class.name=\nsuper.users=\nssl.client.auth=none\nsecurity.inter.broker.protocol=PLAINTEXT\n\
               sasl.enabled.mechanisms=PLAIN\nssl.keystore.location=/key.pem\ncreate.topic.policy.class.name=\n";
    let output = check_text(off);
    assert!(output.contains(": valid (0 errors, 0 warnings"), "{output}");
}

#[test]
fn peer_and_admin_ports_default_to_the_listener_host() {
    let ports = |text: &str| {
        let (node, problems) = NodeConfig::load(Some(properties(text)), [], &[]);
        format!("{}{} {}", lines(&problems), node.peer_listen, node.admin_listen)
    };
    let cases = [
        ("", ":9093 :9094"),
        ("listeners=PLAINTEXT://127.0.0.1:9092", "127.0.0.1:9093 127.0.0.1:9094"),
        (
            "listeners=localhost:9092,OTHER://10.0.0.1:9095\nlistener.security.protocol.map=OTHER:PLAINTEXT",
            "localhost:9093 localhost:9094",
        ),
        ("listeners=[::1]:9092", "[::1]:9093 [::1]:9094"),
        ("listeners=PLAINTEXT://0.0.0.0:9092", ":9093 :9094"),
        (
            "listeners=INSIDE://broker:29092,PLAINTEXT://:9092\nlistener.security.protocol.map=INSIDE:PLAINTEXT",
            ":9093 :9094",
        ),
        ("listeners=127.0.0.1:9092\ndohle.admin.listen=:9094\ndohle.peer.listen=10.0.0.1:1", "10.0.0.1:1 :9094"),
        ("process.roles=controller\nlisteners=127.0.0.1:9092\n", "127.0.0.1:9093 127.0.0.1:9094"),
        ("listeners=127.0.0.1:9092\ndohle.seeds=localhost:9093,[::1]:9193", "127.0.0.1:9093 127.0.0.1:9094"),
    ];
    for (text, expected) in cases {
        assert!(ports(text).ends_with(expected), "{text}\n{}", ports(text));
    }
    assert_eq!(
        check_text("listeners=127.0.0.1:9092\ndohle.seeds=localhost:9093,node-2:9093\n"),
        "server.properties:2: seed node-2:9093 is on another machine and cannot reach this node at 127.0.0.1:9093, an \
         address derived from listeners; set dohle.peer.listen to a reachable address\nserver.properties: invalid (1 \
         error, 0 warnings, 0 notes)\n"
    );
}

#[test]
fn schema_registry_is_off_by_default_and_needs_a_port_of_its_own() {
    let listen = |value: &str| {
        let (node, problems) = NodeConfig::load(None, [], &[RawSetting::flag("--schema-registry-listen", value)]);
        (node.schema_registry_listen.map(|address| address.to_string()), lines(&problems))
    };
    assert_eq!(NodeConfig::load(None, [], &[]).0.schema_registry_listen, None);
    assert_eq!(listen("localhost"), (Some("localhost:8081".to_owned()), String::new()));
    let (_, problems) = listen(":9094");
    assert!(problems.contains("dohle.schema.registry.listen (:9094) and dohle.admin.listen"), "{problems}");
}

#[test]
fn data_dir_defaults_to_the_first_log_dir() {
    let dirs = |text: &str| {
        let (node, _) = NodeConfig::load(Some(properties(text)), [], &[]);
        format!("{} {:?}", node.data_dir.display(), node.log_dirs)
    };
    let cases = [
        ("", "./dohle-data [\"./dohle-data/log\"]"),
        ("log.dirs=/a,/b", "/a [\"/a\", \"/b\"]"),
        ("metadata.log.dir=/m\nlog.dirs=/a,/b", "/m [\"/a\", \"/b\"]"),
        ("metadata.log.dir=/m", "/m [\"/m/log\"]"),
        ("dohle.data.dir=/d\nlog.dir=/a", "/d [\"/a\"]"),
        ("dohle.data.dir=/d\nmetadata.log.dir=/m", "/d [\"/d/log\"]"),
    ];
    for (text, expected) in cases {
        assert_eq!(dirs(text), expected, "{text}");
    }
    assert_eq!(
        check_text("dohle.data.dir=/d\nmetadata.log.dir=/m\n").lines().next(),
        Some("server.properties:2: warning: metadata.log.dir is ignored: metadata is stored in dohle.data.dir (/d)")
    );
}

// The `explain` and `list` commands.

#[test]
fn explain_shows_description_value_and_origin() {
    let file = properties("broker.session.timeout.ms=9000\nlog.retention.hours=48\nsasl.jaas.config=secret\n");
    let (settings, _) = load(Some(file), environment(&[("KAFKA_BROKER_SESSION_TIMEOUT_MS", "6000")]), &[]);
    let describe = |name| explain(name, &settings, Format::Text).output;

    assert_eq!(
        describe("broker.session.timeout.ms"),
        "broker.session.timeout.ms\n  Time without contact after which a broker is fenced and its partitions get new \
         leaders. Kafka's\n  default is 9000. A crashed or unreachable broker is detected much sooner. \
         If you raise the\n  value, a paused broker has at least a fifth of it to respond.\n\n  value      \
         6000 (6 s), set by KAFKA_BROKER_SESSION_TIMEOUT_MS\n  overrides  9000 (9 s), set by server.properties:1\n  \
         default    3000 (3 s)\n  in Kafka   9000 (9 s)\n  expected   a whole number, at least 1 (int)\n  units      \
         as in 30s, 15m, 12h or 7d\n  scope      \
         read-only: read at startup\n  aliases    DOHLE_BROKER_SESSION_TIMEOUT_MS, KAFKA_BROKER_SESSION_TIMEOUT_MS\n"
    );
    assert_eq!(
        describe("retention.ms"),
        "retention.ms\n  Time that records are kept before their segment may be deleted, or -1 for no limit.\n\n  \
         value       172800000 (2 days), set by server.properties:2\n  default     604800000 (7 days)\n  expected    a \
         whole number, at least -1 (long)\n  units       as in 30s, 15m, 12h or 7d\n  scope       \
         topic: can be changed at runtime\n  falls back  \
         log.retention.ms, log.retention.minutes, log.retention.hours\n"
    );
    let aliases = "aliases   --node-id, DOHLE_NODE_ID, KAFKA_NODE_ID, broker.id\n";
    assert!(describe("node.id").contains(aliases), "{}", describe("node.id"));
    assert!(!describe("authorizer.class.name").contains("unsupported"), "{}", describe("authorizer.class.name"));
    let hidden = "value     [hidden], set by server.properties:3\n";
    assert!(describe("sasl.jaas.config").contains(hidden), "{}", describe("sasl.jaas.config"));
    let no_effect = describe("delegation.token.max.lifetime.ms");
    assert!(no_effect.contains("unsupported  delegation tokens"), "{no_effect}");
    let second_entry = "\n\nmin.insync.replicas\n";
    assert!(describe("min.insync.replicas").contains(second_entry), "expected a server entry and a topic entry");
    let ignored = "zookeeper.connect is ignored: nodes discover each other through dohle.seeds\n";
    assert_eq!(describe("zookeeper.connect"), ignored);

    let unknown = explain("retention.m", &settings, Format::Text);
    assert!(unknown.has_errors, "{}", unknown.output);
}

#[test]
fn explain_shows_the_rule_of_a_default_that_depends_on_the_topic() {
    let unset = explain("min.insync.replicas", &ResolvedConfig::default(), Format::Text).output;
    assert_eq!(unset.matches("varies, the default\n").count(), 2, "{unset}");
    assert_eq!(unset.matches("  2 for a topic with three or more replicas, and 1").count(), 2, "{unset}");
    let (settings, _) = load(Some(properties("min.insync.replicas=1\n")), [], &[]);
    let set = explain("min.insync.replicas", &settings, Format::Text).output;
    assert_eq!(set.matches("  1, set by server.properties:1").count(), 2, "{set}");
}

#[test]
fn the_topic_keys_of_tiered_storage_are_supported() {
    let key = table::topic_key("remote.storage.enable").expect("the key should be declared");
    assert_eq!(key.parse("TRUE"), Ok(Value::Boolean(true)));
    for name in ["remote.storage.enable", "remote.log.copy.disable", "local.retention.ms", "log.local.retention.ms"] {
        assert_eq!(ignore_reason(name), None, "{name}");
    }
}

#[test]
fn round_numbers_are_shown_in_larger_units() {
    let humanize = |name: &str, number| table::server_key(name).and_then(|key| key.humanize(&Value::Integer(number)));
    assert_eq!(humanize("log.retention.hours", 168).as_deref(), Some("7 days"));
    assert_eq!(humanize("log.retention.ms", 3_600_000).as_deref(), Some("1 hour"));
    assert_eq!(humanize("log.retention.ms", 90_000).as_deref(), Some("90 s"));
    assert_eq!(humanize("log.retention.ms", 1_001), None);
    assert_eq!(humanize("log.retention.ms", -1), None);
    assert_eq!(humanize("fetch.max.bytes", 57_671_680).as_deref(), Some("55 MiB"));
    assert_eq!(humanize("log.flush.interval.messages", i64::MAX).as_deref(), Some("no limit"));
}

#[test]
fn explain_outputs_json() {
    let report = explain("num.partitions", &ResolvedConfig::default(), Format::Json);
    assert_eq!(
        report.output,
        r#"[
  {
    "name": "num.partitions",
    "type": "int",
    "default": "1",
    "scope": "read-only",
    "dynamic": false,
    "doc": "Default number of partitions for a new topic.",
    "value": "1",
    "set_by": "default",
    "overrides": [],
    "expected": "a whole number, at least 1",
    "aliases": [],
    "flag": null,
    "variables": [
      "DOHLE_NUM_PARTITIONS",
      "KAFKA_NUM_PARTITIONS"
    ],
    "falls_back_to": [],
    "default_of": []
  }
]
"#
    );
}

#[test]
fn list_shows_every_key_with_an_effect_in_aligned_columns() {
    let report = list(Some(Scope::PerBroker), Format::Text);
    assert_eq!(
        report.output.lines().take(2).collect::<Vec<_>>().join("\n"),
        "\
NAME                                            TYPE      SCOPE       DYNAMIC  DEFAULT
cordoned.log.dirs                               list      per-broker  yes      -"
    );
    let with_effect = table::all().count() - table::ignored_keys().count();
    assert_eq!(list(None, Format::Text).output.lines().count(), with_effect + 1);
    let topics: serde_json::Value = serde_json::from_str(&list(Some(Scope::Topic), Format::Json).output).expect("JSON");
    assert_eq!(topics.as_array().map(Vec::len), Some(table::topic().len()));
    assert_eq!(topics[0]["name"], "cleanup.policy");
}
