//! Tests that the example environment variables for Kafka's container images produce the intended configuration.

use super::{environment, lines};
use crate::config::NodeConfig;
use crate::config::problem::Level;

/// Loads settings from environment variables, and returns the warnings, errors and node configuration as text.
fn describe_node(variables: &[(&str, &str)]) -> String {
    let (node, mut problems) = NodeConfig::load(None, environment(variables), &[]);
    problems.retain(|problem| problem.level > Level::Note);
    let listeners: Vec<String> = node.listeners.iter().map(|listener| listener.to_string()).collect();
    let cluster = node.cluster_id().map_or_else(|| "any".to_owned(), |id| id.to_string());
    format!(
        "{}node {:?} of {cluster}, {:?}\n{}\npeer {} ({:?}), admin {}\n",
        lines(&problems),
        node.node_id.map(|id| id.0),
        node.seeds,
        listeners.join("; "),
        node.peer_listen,
        node.advertised_host(),
        node.admin_listen,
    )
}

#[test]
fn apache_image_variables_form_a_cluster() {
    let variables = [
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT_HOST://localhost:39092,PLAINTEXT://kafka-2:19092"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@kafka-1:9093,2@kafka-2:9093"),
        ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "PLAINTEXT"),
        ("KAFKA_LISTENERS", "PLAINTEXT://:19092,CONTROLLER://:9093,PLAINTEXT_HOST://:9092"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT"),
        ("KAFKA_NODE_ID", "2"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR", "1"),
        ("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1"),
    ];
    let expected = "\
node Some(2) of 4L6g3nShT-eMCtK--X86sw, \
Peers([Address { host: \"kafka-1\", port: 9093 }, Address { host: \"kafka-2\", port: 9093 }])
PLAINTEXT://:19092 (PLAINTEXT), advertised as kafka-2:19092; \
PLAINTEXT_HOST://:9092 (PLAINTEXT), advertised as localhost:39092
peer :9093 (Some(\"kafka-2\")), admin :9094
";
    assert_eq!(describe_node(&variables), expected);

    let servers = ("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "kafka-1:9093,kafka-2:9093");
    let dynamic = variables.map(|it| if it.0 == "KAFKA_CONTROLLER_QUORUM_VOTERS" { servers } else { it });
    assert_eq!(describe_node(&dynamic), expected);
}

#[test]
fn broker_only_node_uses_the_voters_as_seeds() {
    let variables = [
        ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka-1:19092"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@controller-1:9093"),
        ("KAFKA_NODE_ID", "4"),
        ("KAFKA_PROCESS_ROLES", "broker"),
    ];
    let expected = "\
node Some(4) of any, Peers([Address { host: \"controller-1\", port: 9093 }])
PLAINTEXT://:19092 (PLAINTEXT), advertised as kafka-1:19092
peer :9093 (Some(\"kafka-1\")), admin :9094
";
    assert_eq!(describe_node(&variables), expected);
}

#[test]
fn confluent_image_listens_on_advertised_ports() {
    let variables = [
        ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://broker:29092,PLAINTEXT_HOST://localhost:9092"),
        ("KAFKA_BROKER_ID", "1"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT"),
        ("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181"),
    ];
    let expected = "KAFKA_ZOOKEEPER_CONNECT: warning: zookeeper.connect is ignored: nodes discover each other through \
         dohle.seeds\nnode Some(1) of any, Alone\nPLAINTEXT://:29092 (PLAINTEXT), advertised as broker:29092; \
         PLAINTEXT_HOST://:9092 (PLAINTEXT), advertised as localhost:9092\npeer :9093 (Some(\"broker\")), admin \
         :9094\n";
    assert_eq!(describe_node(&variables), expected);
}

#[test]
fn bitnami_listener_on_9094_moves_the_admin_port() {
    let variables = [
        ("ALLOW_PLAINTEXT_LISTENER", "yes"),
        ("KAFKA_CFG_ADVERTISED_LISTENERS", "PLAINTEXT://:9092,EXTERNAL://localhost:9094"),
        ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CFG_CONTROLLER_QUORUM_VOTERS", "0@kafka:9093"),
        ("KAFKA_CFG_LISTENERS", "PLAINTEXT://:9092,CONTROLLER://:9093,EXTERNAL://:9094"),
        ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT,PLAINTEXT:PLAINTEXT"),
        ("KAFKA_CFG_NODE_ID", "0"),
        ("KAFKA_CFG_PROCESS_ROLES", "controller,broker"),
        ("KAFKA_ENABLE_KRAFT", "yes"),
        ("KAFKA_KRAFT_CLUSTER_ID", "abcdefghijklmnopqrstuv"),
    ];
    let expected = "KAFKA_CFG_LISTENERS: warning: listeners uses port 9094, so dohle.admin.listen was moved to \
         :9095\nKAFKA_KRAFT_CLUSTER_ID: warning: this variable is ignored: dohle.cluster.id = \
         \"abcdefghijklmnopqrstuv\": expected 22 characters from A-Z a-z 0-9 - _, ending in A, Q, g or w\nnode Some(0) \
         of any, Alone\nPLAINTEXT://:9092 (PLAINTEXT); EXTERNAL://:9094 (PLAINTEXT), advertised as \
         localhost:9094\npeer :9093 (None), admin :9095\n";
    assert_eq!(describe_node(&variables), expected);
}

#[test]
fn multi_broker_zookeeper_config_requires_seeds() {
    let is_rejected = |variables: &[(&str, &str)]| {
        describe_node(&[variables, &[("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181")]].concat()).contains("DOHLE_SEEDS)")
    };
    assert!(is_rejected(&[("KAFKA_BROKER_ID", "2")]));
    assert!(is_rejected(&[("KAFKA_BROKER_ID", "1"), ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "3")]));
    assert!(is_rejected(&[("KAFKA_MIN_INSYNC_REPLICAS", "2")]));
    assert!(is_rejected(&[("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "3")]));
    assert!(!is_rejected(&[("KAFKA_BROKER_ID", "1")]));
    assert!(!is_rejected(&[("KAFKA_BROKER_ID", "2"), ("DOHLE_SEEDS", "kafka-1,kafka-2")]));
}

#[test]
fn reports_variables_of_older_images() {
    let output = describe_node(&[
        ("KAFKA_ADVERTISED_HOST_NAME", "kafka"),
        ("KAFKA_BROKER_ID", "-1"),
        ("KAFKA_LISTENERS", "PLAINTEXT://:9093"),
    ]);
    let expected = "KAFKA_ADVERTISED_HOST_NAME: warning: KAFKA_ADVERTISED_HOST_NAME is ignored: use \
         KAFKA_ADVERTISED_LISTENERS to set the advertised address\nKAFKA_BROKER_ID: node.id = \"-1\": expected a whole \
         number, at least 0; omit node.id to have an id assigned\nKAFKA_LISTENERS: warning: dohle.peer.listen uses \
         port 9094, so dohle.admin.listen was moved to :9095\nnode None of any, Alone\n";
    assert!(output.starts_with(expected), "{output}");
}

#[test]
fn testcontainers_variables_cause_no_port_conflicts() {
    let variables = [
        ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:32768,BROKER://4f1c:9093"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@localhost:9094"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "BROKER"),
        ("KAFKA_LISTENERS", "PLAINTEXT://:9092,BROKER://:9093,CONTROLLER://:9094"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
        ("KAFKA_NODE_ID", "1"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
    ];
    let expected = "KAFKA_LISTENERS: warning: listeners uses port 9094, so dohle.admin.listen was moved to :9095\nnode \
         Some(1) of any, Alone\nPLAINTEXT://:9092 (PLAINTEXT), advertised as localhost:32768; BROKER://:9093 \
         (PLAINTEXT), advertised as 4f1c:9093\npeer :9094 (Some(\"4f1c\")), admin :9095\n";
    assert_eq!(describe_node(&variables), expected);
}

#[test]
fn reports_image_variables_and_skips_kubernetes_variables() {
    let variables = [
        ("CLUSTER_ID", "production"), // an invalid id, which may be meant for another program
        ("DOHLE_PORT", "tcp://10.0.0.1:9092"),
        ("DOHLE_PORT_9092_TCP_ADDR", "10.0.0.1"),
        ("DOHLE_SERVICE_HOST", "10.0.0.1"),
        ("DOHLE_SERVICE_PORT_KAFKA", "9092"),
        ("KAFKA_CLIENT_USERS", "user"),
        ("KAFKA_CREATE_TOPICS", "orders:6:1"),
        ("KAFKA_ENABLE_KRAFT", "yes"),
        ("KAFKA_HEAP_OPTS", "-Xmx1G"),
        ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
    ];
    let (config, problems) = NodeConfig::load(None, environment(&variables), &[]);
    assert_eq!(config.settings.setting("dohle.create.topics").unwrap().value.to_string(), "orders:6:1");
    assert_eq!(
        lines(&problems),
        "CLUSTER_ID: warning: this variable is ignored: dohle.cluster.id = \"production\": expected 22 characters from \
         A-Z a-z 0-9 - _, ending in A, Q, g or w\nKAFKA_CLIENT_USERS: warning: KAFKA_CLIENT_USERS is ignored: \
         create users with `dohle user create`\nKAFKA_ENABLE_KRAFT: note: \
         KAFKA_ENABLE_KRAFT is ignored: nodes bootstrap the cluster automatically, so storage needs no \
         formatting\nKAFKA_HEAP_OPTS: note: KAFKA_HEAP_OPTS is ignored: Dohle does not run on a JVM\n"
    );
}
