//! The reasons shown to an operator who sets a Kafka key or environment variable that Dohle ignores.
//!
//! Each rule lists name patterns, where a trailing `*` matches any suffix. A rule prints a warning if the operator
//! probably expects behaviour that Dohle lacks, and a note if the key only tunes Kafka internals. The types and
//! defaults of ignored keys are in `ignored_keys.rs`.

use super::table;

pub(super) struct IgnoreRule {
    pub patterns: &'static [&'static str],
    pub warns: bool,
    pub reason: &'static str,
}

/// Finds the rule that explains why Dohle ignores a Kafka key. `name` may start with `listener.name.<listener>.`.
pub(super) fn rule_for_key(name: &str) -> Option<&'static IgnoreRule> {
    let find_rule = |name: &str| KEYS.iter().find(|rule| rule.matches(name));
    find_rule(name).or_else(|| table::strip_listener_prefix(name).find_map(find_rule))
}

/// Returns the reason why Dohle ignores a Kafka key, or `None` if no ignore rule matches. A topic key that inherits
/// from an ignored server key is also ignored.
pub fn ignore_reason(name: &str) -> Option<&'static str> {
    let inherited = || rule_for_key(table::topic_key(name)?.synonyms.first()?.name);
    rule_for_key(name).or_else(inherited).map(|rule| rule.reason)
}

/// Finds the rule that explains why Dohle ignores an environment variable of Kafka's scripts or container images.
pub(super) fn rule_for_variable(name: &str) -> Option<&'static IgnoreRule> {
    VARIABLES.iter().find(|rule| rule.matches(name))
}

impl IgnoreRule {
    fn matches(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *pattern,
        })
    }
}

pub(super) const fn note(patterns: &'static [&'static str], reason: &'static str) -> IgnoreRule {
    IgnoreRule { patterns, warns: false, reason }
}

const fn warning(patterns: &'static [&'static str], reason: &'static str) -> IgnoreRule {
    IgnoreRule { patterns, warns: true, reason }
}

const VARIABLES: &[IgnoreRule] = &[
    note(
        &["KAFKA_HEAP_OPTS", "KAFKA_OPTS", "KAFKA_JVM_*", "KAFKA_GC_*", "KAFKA_JMX_*", "KAFKA_DEBUG"],
        "Dohle does not run on a JVM",
    ),
    warning(
        &["KAFKA_ADVERTISED_HOST_NAME", "KAFKA_ADVERTISED_PORT"],
        "use KAFKA_ADVERTISED_LISTENERS to set the advertised address",
    ),
    note(&["KAFKA_LOG4J_*", "KAFKA_TOOLS_LOG4J_*", "BITNAMI_DEBUG"], "use DOHLE_LOG_LEVEL to set the log level"),
    note(
        &["KAFKA_HOME", "KAFKA_VERSION", "KAFKA_BOOTSTRAP_SERVERS", "KAFKA_REST_*"],
        "this variable does not configure the server",
    ),
    note(&["ALLOW_PLAINTEXT_LISTENER"], "plaintext listeners are always allowed"),
    note(
        &[
            "KAFKA_ENABLE_KRAFT",
            "KAFKA_INITIAL_CONTROLLERS",
            "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS",
            "KAFKA_SKIP_KRAFT_STORAGE_INIT",
            "STORAGE_FORMAT_ARGS",
        ],
        "nodes bootstrap the cluster automatically, so storage needs no formatting",
    ),
    warning(&["KAFKA_CREATE_TOPICS"], "create topics with `dohle topic create`, or rely on auto.create.topics.enable"),
    warning(
        &[
            "KAFKA_CLIENT_PASSWORDS",
            "KAFKA_CLIENT_USERS",
            "KAFKA_CONTROLLER_PASSWORD",
            "KAFKA_CONTROLLER_USER",
            "KAFKA_INTER_BROKER_PASSWORD",
            "KAFKA_INTER_BROKER_USER",
        ],
        "create users with `dohle user create`",
    ),
    warning(
        &[
            "KAFKA_CERTIFICATE_PASSWORD",
            "KAFKA_SSL_KEYSTORE_CREDENTIALS",
            "KAFKA_SSL_KEYSTORE_FILENAME",
            "KAFKA_SSL_KEY_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_FILENAME",
            "KAFKA_TLS_*",
        ],
        "configure TLS with the ssl.keystore.* and ssl.truststore.* keys",
    ),
];

const KEYS: &[IgnoreRule] = &[
    warning(&["zookeeper.connect"], "nodes discover each other through dohle.seeds"),
    note(&["zookeeper.*"], "Dohle does not use ZooKeeper, so this setting can be removed"),
    note(&["controller.quorum.auto.join.enable"], "the nodes that bootstrap the cluster are its controllers"),
    note(
        &[
            "controller.quorum.append.*",
            "controller.quorum.election.*",
            "controller.quorum.fetch.*",
            "controller.quorum.request.*",
            "controller.quorum.retry.*",
            "controller.socket.timeout.ms",
        ],
        "Dohle's Raft implementation uses its own timeouts and limits",
    ),
    note(&["early.start.listeners"], "nodes communicate over dohle.peer.listen, not over a Kafka listener"),
    note(
        &[
            "sasl.mechanism.inter.broker.protocol",
            "sasl.mechanism.controller.protocol",
            "sasl.client.*",
            "sasl.login.*",
        ],
        "nodes communicate over dohle.peer.listen, without SASL",
    ),
    note(
        &["metadata.log.max.*", "metadata.log.segment.*", "metadata.max.*", "internal.metadata.*"],
        "Dohle limits the size of the metadata log automatically",
    ),
    note(&["broker.heartbeat.interval.ms"], "the controller detects live brokers by their open connections"),
    note(
        &[
            "num.network.threads",
            "num.io.threads",
            "num.recovery.threads.per.data.dir",
            "num.replica.alter.log.dirs.threads",
            "background.threads",
            "group.coordinator.threads",
            "group.coordinator.background.threads",
        ],
        "Dohle runs one reactor per core instead of this thread pool",
    ),
    note(
        &["socket.listen.backlog.size", "socket.receive.buffer.bytes", "socket.send.buffer.bytes"],
        "Dohle uses the default socket settings",
    ),
    note(
        &[
            "initial.broker.registration.timeout.ms",
            "log.dir.failure.timeout.ms",
            "log.flush.offset.checkpoint.interval.ms",
            "log.flush.start.offset.checkpoint.interval.ms",
            "offsets.commit.timeout.ms",
            "producer.id.expiration.check.interval.ms",
            "replica.high.watermark.checkpoint.interval.ms",
            "request.timeout.ms",
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
            "unclean.leader.election.interval.ms",
        ],
        "this timeout or interval is not configurable in Dohle",
    ),
    note(
        &["group.share.assign*", "group.share.max.assignment.interval.ms", "group.share.min.assignment.interval.ms"],
        "Dohle reassigns the partitions of a share group at once, with one built-in assignor",
    ),
    note(
        &[
            "share.coordinator.append.linger.ms",
            "share.coordinator.cached.buffer.max.bytes",
            "share.coordinator.load.buffer.size",
            "share.coordinator.snapshot.*",
            "share.coordinator.state.topic.compression.codec",
            "share.coordinator.threads",
            "share.coordinator.write.timeout.ms",
        ],
        "share coordinators need no tuning in Dohle",
    ),
    note(&["group.streams.*"], "streams groups are not supported yet, so Kafka Streams uses classic groups"),
    note(&["log.cleaner.threads"], "Dohle compacts logs on a single thread"),
    note(&["telemetry.max.bytes"], "client telemetry is not supported"),
    warning(&["transaction.two.phase.commit.enable"], "two-phase commit is not supported"),
    warning(&["cordoned.log.dirs"], "Dohle cannot exclude a log directory from receiving new partitions"),
    note(&["queued.max.requests", "queued.max.request.bytes"], "Dohle has no request queue"),
    note(
        &["producer.purgatory.*", "fetch.purgatory.*", "delete.records.purgatory.*", "share.fetch.purgatory.*"],
        "Dohle has no purgatory",
    ),
    note(
        &["num.replica.fetchers", "replica.fetch.*", "replica.socket.*"],
        "the leader pushes records over long-lived streams, so followers do not fetch",
    ),
    note(
        &["offsets.load.buffer.size", "transaction.state.log.load.buffer.size"],
        "buffers for loading internal topics are sized automatically",
    ),
    note(&["offsets.topic.compression.codec"], "internal topics are not compressed"),
    note(
        &[
            "group.coordinator.append.linger.ms",
            "group.coordinator.cached.buffer.max.bytes",
            "add.partitions.to.txn.retry.*",
        ],
        "coordinators tune their batching and retries automatically",
    ),
    note(
        &["log.cleaner.io.buffer.*", "log.initial.task.delay.ms", "log.preallocate", "server.max.startup.time.ms"],
        "this key tunes a part of Kafka that does not exist in Dohle",
    ),
    note(
        &["replication.quota.window.*", "alter.log.dirs.replication.*"],
        "Dohle enforces quotas with token buckets instead of sampling windows",
    ),
    warning(
        &["metric.reporters", "kafka.metrics.reporters"],
        "Dohle cannot load Java classes; scrape /metrics on the admin port with Prometheus",
    ),
    note(
        &["metrics.*", "kafka.metrics.polling.*", "auto.include.jmx.reporter"],
        "metrics are exposed at /metrics on the admin port",
    ),
    note(&["log4j*", "controller.performance.*"], "Dohle does not use log4j"),
    note(&["ssl.keystore.type", "ssl.truststore.type"], "Dohle detects PEM and PKCS12 from the contents of the file"),
    note(&["socket.connection.setup.*"], "the timeouts of connections to dohle.peer.listen are not configurable"),
    note(
        &[
            "ssl.protocol",
            "ssl.provider",
            "ssl.keymanager.algorithm",
            "ssl.trustmanager.algorithm",
            "ssl.secure.random.implementation",
            "ssl.endpoint.identification.algorithm",
            "ssl.allow.*",
        ],
        "this key configures Java's TLS library, which Dohle does not use",
    ),
    note(
        &["log.message.format.version", "inter.broker.protocol.version", "log.message.downconversion.enable"],
        "this key is obsolete in Kafka too",
    ),
    note(&["unstable.*"], "Dohle has no unstable API or feature versions to enable"),
    note(&["broker.id.generation.enable", "reserved.broker.max.id"], "the controller assigns node ids automatically"),
    note(&["sasl.oauthbearer.scope.claim.name"], "permissions come from ACLs, not from the scopes of a token"),
    warning(&["sasl.kerberos.*"], "Kerberos is not supported"),
    warning(
        &[
            "sasl.oauthbearer.assertion.*",
            "sasl.oauthbearer.client.*",
            "sasl.oauthbearer.jwt.retriever.class",
            "sasl.oauthbearer.scope",
            "sasl.oauthbearer.token.*",
        ],
        "nodes do not authenticate as clients, so they never request OAuth tokens",
    ),
    warning(
        &["client.quota.callback.class", "ssl.engine.factory.class", "security.providers"],
        "Dohle cannot load Java classes",
    ),
    warning(&["config.providers*"], "placeholders such as ${file:…} are not resolved, so values are used literally"),
    warning(
        &[
            "remote.*",
            "log.local.retention.bytes",
            "log.local.retention.ms",
            "rlmm.config.*",
            "rsm.config.*",
            "follower.fetch.last.tiered.offset.enable",
        ],
        "tiered storage is not supported, so records stay on the brokers' disks",
    ),
    warning(&["confluent.*"], "this key is specific to Confluent Server"),
];
