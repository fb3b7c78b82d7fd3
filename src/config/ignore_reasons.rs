//! The reasons shown to an operator who sets a Kafka key or environment variable that Dohle ignores.
//!
//! A key in `ignored_keys.rs` names its own reason. Names that Dohle does not declare are matched against patterns.

/// Why a setting has no effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct IgnoreReason {
    pub text: &'static str,
    /// Whether the setting causes a warning instead of a note.
    pub warns: bool,
}

/// Creates the reason for a setting that only tunes Kafka's internals.
pub(super) const fn note(text: &'static str) -> IgnoreReason {
    IgnoreReason { text, warns: false }
}

/// Creates the reason for a setting from which the operator probably expects behaviour that Dohle lacks.
const fn warning(text: &'static str) -> IgnoreReason {
    IgnoreReason { text, warns: true }
}

pub(super) const AUTOMATIC_COORDINATOR_TUNING: IgnoreReason =
    note("coordinators tune their batching and retries automatically");
pub(super) const AUTOMATIC_LOAD_BUFFERS: IgnoreReason =
    note("buffers for loading internal topics are sized automatically");
pub(super) const AUTOMATIC_METADATA_LOG_SIZE: IgnoreReason =
    note("Dohle limits the size of the metadata log automatically");
pub(super) const AUTOMATIC_VOTERS: IgnoreReason = note("the nodes that bootstrap the cluster are its controllers");
pub(super) const BUILT_IN_SHARE_ASSIGNOR: IgnoreReason =
    note("Dohle reassigns the partitions of a share group at once, with one built-in assignor");
pub(super) const BUILT_IN_TIERED_STORAGE: IgnoreReason =
    warning("Dohle has its own tiered storage, which needs no plugin and is turned on by dohle.remote.url");
pub(super) const DEFAULT_SOCKET_SETTINGS: IgnoreReason = note("Dohle uses the default socket settings");
pub(super) const DETECTED_STORE_TYPE: IgnoreReason = note("Dohle detects PEM and PKCS12 from the contents of the file");
pub(super) const FIXED_PEER_TIMEOUTS: IgnoreReason =
    note("the timeouts of connections to dohle.peer.listen are not configurable");
pub(super) const FIXED_TIMEOUT: IgnoreReason = note("this timeout or interval is not configurable in Dohle");
pub(super) const LIVENESS_FROM_CONNECTIONS: IgnoreReason =
    note("the controller detects live brokers by their open connections");
pub(super) const METRICS_ON_ADMIN_PORT: IgnoreReason = note("metrics are exposed at /metrics on the admin port");
pub(super) const NO_CLIENT_TELEMETRY: IgnoreReason = note("client telemetry is not supported");
pub(super) const NO_FOLLOWER_FETCHES: IgnoreReason =
    note("the leader pushes records over long-lived streams, so followers do not fetch");
pub(super) const NO_JAVA_CLASSES: IgnoreReason = warning("Dohle cannot load Java classes");
pub(super) const NO_JAVA_TLS: IgnoreReason = note("this key configures Java's TLS library, which Dohle does not use");
pub(super) const NO_KERBEROS: IgnoreReason = warning("Kerberos is not supported");
pub(super) const NO_METRIC_REPORTERS: IgnoreReason =
    warning("Dohle cannot load Java classes; scrape /metrics on the admin port with Prometheus");
pub(super) const NO_PLACEHOLDERS: IgnoreReason =
    warning("placeholders such as ${file:…} are not resolved, so values are used literally");
pub(super) const NO_PURGATORY: IgnoreReason = note("Dohle has no purgatory");
pub(super) const NO_QUOTA_WINDOWS: IgnoreReason =
    note("Dohle enforces quotas with token buckets instead of sampling windows");
pub(super) const NO_REQUEST_QUEUE: IgnoreReason = note("Dohle has no request queue");
pub(super) const NO_SASL_BETWEEN_NODES: IgnoreReason = note("nodes communicate over dohle.peer.listen, without SASL");
pub(super) const NO_SHARE_TUNING: IgnoreReason = note("share coordinators need no tuning in Dohle");
pub(super) const NO_SUCH_COMPONENT: IgnoreReason = note("this key tunes a part of Kafka that does not exist in Dohle");
pub(super) const NO_THREAD_POOLS: IgnoreReason = note("Dohle runs one reactor per core instead of this thread pool");
pub(super) const NO_TIERING_TUNING: IgnoreReason =
    note("Dohle chooses the threads, queues and timeouts of tiered storage itself");
pub(super) const NO_TOKEN_REQUESTS: IgnoreReason =
    warning("nodes do not authenticate as clients, so they never request OAuth tokens");
pub(super) const NO_TOKEN_SCOPES: IgnoreReason = note("permissions come from ACLs, not from the scopes of a token");
pub(super) const NO_TWO_PHASE_COMMIT: IgnoreReason = warning("two-phase commit is not supported");
pub(super) const ONE_COMPACTION_THREAD: IgnoreReason = note("Dohle compacts logs on a single thread");
pub(super) const ONLY_LOCAL_LOG_COPIED: IgnoreReason = note("a new replica always copies only its leader's local log");
pub(super) const OWN_RAFT_TIMEOUTS: IgnoreReason = note("Dohle's Raft implementation uses its own timeouts and limits");
pub(super) const PEER_PORT_NOT_LISTENER: IgnoreReason =
    note("nodes communicate over dohle.peer.listen, not over a Kafka listener");
pub(super) const UNCOMPRESSED_INTERNAL_TOPICS: IgnoreReason = note("internal topics are not compressed");

/// A list of name patterns, and the reason for the names that match. A trailing `*` matches any suffix.
type Rule = (&'static [&'static str], IgnoreReason);

/// Finds the reason why Dohle ignores a key that it does not declare.
pub(super) fn find_for_undeclared_key(name: &str) -> Option<IgnoreReason> {
    find(UNDECLARED_KEYS, name)
}

/// Finds the reason why Dohle ignores an environment variable of Kafka's scripts or container images.
pub(super) fn find_for_variable(name: &str) -> Option<IgnoreReason> {
    find(VARIABLES, name)
}

/// Returns the reason of the first rule that matches.
fn find(rules: &[Rule], name: &str) -> Option<IgnoreReason> {
    let is_match = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    let (_, reason) = rules.iter().find(|(patterns, _)| patterns.iter().copied().any(is_match))?;
    Some(*reason)
}

/// Keys that are accepted with any value, such as those of other Kafka versions and of plugins.
const UNDECLARED_KEYS: &[Rule] = &[
    (&["zookeeper.connect"], warning("nodes discover each other through dohle.seeds")),
    (&["zookeeper.*"], note("Dohle does not use ZooKeeper, so this setting can be removed")),
    (
        &[
            "controller.quorum.append.*",
            "controller.quorum.election.*",
            "controller.quorum.fetch.*",
            "controller.quorum.request.*",
            "controller.quorum.retry.*",
        ],
        OWN_RAFT_TIMEOUTS,
    ),
    (&["sasl.client.*", "sasl.login.*"], NO_SASL_BETWEEN_NODES),
    (
        &["metadata.log.max.*", "metadata.log.segment.*", "metadata.max.*", "internal.metadata.*"],
        AUTOMATIC_METADATA_LOG_SIZE,
    ),
    (&["group.share.assign*"], BUILT_IN_SHARE_ASSIGNOR),
    (&["share.coordinator.snapshot.*"], NO_SHARE_TUNING),
    (
        &["producer.purgatory.*", "fetch.purgatory.*", "delete.records.purgatory.*", "share.fetch.purgatory.*"],
        NO_PURGATORY,
    ),
    (&["replica.fetch.*", "replica.socket.*"], NO_FOLLOWER_FETCHES),
    (&["add.partitions.to.txn.retry.*"], AUTOMATIC_COORDINATOR_TUNING),
    (&["log.cleaner.io.buffer.*", "log.initial.task.delay.ms", "server.max.startup.time.ms"], NO_SUCH_COMPONENT),
    (&["replication.quota.window.*", "alter.log.dirs.replication.*"], NO_QUOTA_WINDOWS),
    (&["metrics.*", "kafka.metrics.polling.*", "auto.include.jmx.reporter"], METRICS_ON_ADMIN_PORT),
    (&["log4j*", "controller.performance.*"], note("Dohle does not use log4j")),
    (&["socket.connection.setup.*"], FIXED_PEER_TIMEOUTS),
    (&["ssl.allow.*"], NO_JAVA_TLS),
    (
        &["log.message.format.version", "inter.broker.protocol.version", "log.message.downconversion.enable"],
        note("this key is obsolete in Kafka too"),
    ),
    (&["unstable.*"], note("Dohle has no unstable API or feature versions to enable")),
    (&["broker.id.generation.enable", "reserved.broker.max.id"], note("the controller assigns node ids automatically")),
    (&["sasl.kerberos.*"], NO_KERBEROS),
    (&["sasl.oauthbearer.assertion.*", "sasl.oauthbearer.client.*", "sasl.oauthbearer.token.*"], NO_TOKEN_REQUESTS),
    (&["config.providers*"], NO_PLACEHOLDERS),
    (&["remote.*", "rlmm.config.*", "rsm.config.*"], BUILT_IN_TIERED_STORAGE),
    (&["confluent.*"], warning("this key is specific to Confluent Server")),
];

const VARIABLES: &[Rule] = &[
    (
        &["KAFKA_HEAP_OPTS", "KAFKA_OPTS", "KAFKA_JVM_*", "KAFKA_GC_*", "KAFKA_JMX_*", "KAFKA_DEBUG"],
        note("Dohle does not run on a JVM"),
    ),
    (
        &["KAFKA_ADVERTISED_HOST_NAME", "KAFKA_ADVERTISED_PORT"],
        warning("use KAFKA_ADVERTISED_LISTENERS to set the advertised address"),
    ),
    (&["KAFKA_LOG4J_*", "KAFKA_TOOLS_LOG4J_*", "BITNAMI_DEBUG"], note("use DOHLE_LOG_LEVEL to set the log level")),
    (
        &["KAFKA_HOME", "KAFKA_VERSION", "KAFKA_BOOTSTRAP_SERVERS", "KAFKA_REST_*"],
        note("this variable does not configure the server"),
    ),
    (&["ALLOW_PLAINTEXT_LISTENER"], note("plaintext listeners are always allowed")),
    (
        &[
            "KAFKA_ENABLE_KRAFT",
            "KAFKA_INITIAL_CONTROLLERS",
            "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS",
            "KAFKA_SKIP_KRAFT_STORAGE_INIT",
            "STORAGE_FORMAT_ARGS",
        ],
        note("nodes bootstrap the cluster automatically, so storage needs no formatting"),
    ),
    (&["KAFKA_CREATE_TOPICS_SEPARATOR"], note("every character that an entry cannot contain separates topics")),
    (
        &[
            "KAFKA_CLIENT_PASSWORDS",
            "KAFKA_CLIENT_USERS",
            "KAFKA_CONTROLLER_PASSWORD",
            "KAFKA_CONTROLLER_USER",
            "KAFKA_INTER_BROKER_PASSWORD",
            "KAFKA_INTER_BROKER_USER",
        ],
        warning("create users with `dohle user create`"),
    ),
    (
        &[
            "KAFKA_CERTIFICATE_PASSWORD",
            "KAFKA_SSL_KEYSTORE_CREDENTIALS",
            "KAFKA_SSL_KEYSTORE_FILENAME",
            "KAFKA_SSL_KEY_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_FILENAME",
            "KAFKA_TLS_*",
        ],
        warning("configure TLS with the ssl.keystore.* and ssl.truststore.* keys"),
    ),
];
