//! Keys that Kafka knows and Dohle accepts without doing anything, each with the reason that people are told.
//!
//! A name that ends in `*` stands for all that begin so. *Loud* ones are warnings: where one is set, something is
//! expected that will not happen. The others only tune machinery that Dohle does not have.

use super::table;

pub(super) struct Ignored {
    pub names: &'static [&'static str],
    pub loud: bool,
    pub reason: &'static str,
}

/// The row that a key of a file, a variable or a flag falls under.
pub(super) fn key(name: &str) -> Option<&'static Ignored> {
    let covers = |name: &str| KEYS.iter().find(|row| row.covers(name));
    covers(name).or_else(|| table::for_listener(name).find_map(covers))
}

/// Why a key that Kafka knows does nothing here.
pub fn reason_to_ignore(name: &str) -> Option<&'static str> {
    key(name).map(|row| row.reason)
}

/// The row of an environment variable that Kafka's scripts or images read and that is no key at all.
pub(super) fn variable(name: &str) -> Option<&'static Ignored> {
    VARIABLES.iter().find(|row| row.covers(name))
}

impl Ignored {
    fn covers(&self, name: &str) -> bool {
        self.names.iter().any(|known| match known.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *known,
        })
    }
}

pub(super) const fn quiet(names: &'static [&'static str], reason: &'static str) -> Ignored {
    Ignored { names, loud: false, reason }
}

const fn loud(names: &'static [&'static str], reason: &'static str) -> Ignored {
    Ignored { names, loud: true, reason }
}

const VARIABLES: &[Ignored] = &[
    quiet(
        &["KAFKA_HEAP_OPTS", "KAFKA_OPTS", "KAFKA_JVM_*", "KAFKA_GC_*", "KAFKA_JMX_*", "KAFKA_DEBUG"],
        "there is no JVM to tune",
    ),
    loud(
        &["KAFKA_ADVERTISED_HOST_NAME", "KAFKA_ADVERTISED_PORT"],
        "KAFKA_ADVERTISED_LISTENERS says what clients are told",
    ),
    quiet(&["KAFKA_LOG4J_*", "KAFKA_TOOLS_LOG4J_*", "BITNAMI_DEBUG"], "DOHLE_LOG_LEVEL says how much is logged"),
    quiet(
        &["KAFKA_HOME", "KAFKA_VERSION", "KAFKA_BOOTSTRAP_SERVERS", "KAFKA_REST_*"],
        "it does not configure a server",
    ),
    quiet(&["ALLOW_PLAINTEXT_LISTENER"], "a listener in plain text needs no permission"),
    quiet(
        &[
            "KAFKA_ENABLE_KRAFT",
            "KAFKA_INITIAL_CONTROLLERS",
            "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS",
            "KAFKA_SKIP_KRAFT_STORAGE_INIT",
            "STORAGE_FORMAT_ARGS",
        ],
        "there is no storage to format: nodes found their cluster by themselves",
    ),
    loud(
        &["KAFKA_CREATE_TOPICS"],
        "a topic comes with its first record (auto.create.topics.enable) or by `dohle topic create`",
    ),
    loud(
        &[
            "KAFKA_CLIENT_PASSWORDS",
            "KAFKA_CLIENT_USERS",
            "KAFKA_CONTROLLER_PASSWORD",
            "KAFKA_CONTROLLER_USER",
            "KAFKA_INTER_BROKER_PASSWORD",
            "KAFKA_INTER_BROKER_USER",
        ],
        "nobody is asked for a password yet",
    ),
    loud(
        &[
            "KAFKA_CERTIFICATE_PASSWORD",
            "KAFKA_SSL_KEYSTORE_CREDENTIALS",
            "KAFKA_SSL_KEYSTORE_FILENAME",
            "KAFKA_SSL_KEY_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
            "KAFKA_SSL_TRUSTSTORE_FILENAME",
            "KAFKA_TLS_*",
        ],
        "TLS is not served yet",
    ),
];

const KEYS: &[Ignored] = &[
    loud(&["zookeeper.connect"], "nodes find each other by dohle.seeds instead"),
    quiet(&["zookeeper.*"], "Dohle needs no ZooKeeper; remove the line"),
    quiet(&["controller.quorum.auto.join.enable"], "the nodes that found a cluster are its controllers"),
    quiet(
        &[
            "controller.quorum.append.*",
            "controller.quorum.election.*",
            "controller.quorum.fetch.*",
            "controller.quorum.request.*",
            "controller.quorum.retry.*",
            "controller.socket.timeout.ms",
        ],
        "Dohle sets the timing of its own Raft",
    ),
    quiet(&["early.start.listeners"], "nodes talk to each other over dohle.peer.listen, not over a Kafka listener"),
    quiet(
        &[
            "sasl.mechanism.inter.broker.protocol",
            "sasl.mechanism.controller.protocol",
            "sasl.client.*",
            "sasl.login.*",
        ],
        "nodes talk to each other over dohle.peer.listen, without SASL",
    ),
    quiet(
        &["metadata.log.max.*", "metadata.log.segment.*", "metadata.max.*", "internal.metadata.*"],
        "the cluster's metadata is kept small by itself",
    ),
    quiet(&["broker.heartbeat.interval.ms"], "brokers hold a session stream open; see broker.session.timeout.ms"),
    quiet(
        &[
            "num.network.threads",
            "num.io.threads",
            "num.recovery.threads.per.data.dir",
            "num.replica.alter.log.dirs.threads",
            "background.threads",
            "group.coordinator.threads",
            "group.coordinator.background.threads",
        ],
        "Dohle runs one reactor per core and has no such thread pool",
    ),
    quiet(
        &["socket.listen.backlog.size", "socket.receive.buffer.bytes", "socket.send.buffer.bytes"],
        "Dohle does not tune its sockets",
    ),
    quiet(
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
        "Dohle has its own timing for this",
    ),
    quiet(&["group.share.*", "share.coordinator.*"], "share groups are not served yet"),
    quiet(&["group.streams.*"], "streams groups are not served yet; Kafka Streams runs on classic groups"),
    quiet(&["log.cleaner.threads"], "one thread compacts, unless log.cleaner.enable is false"),
    quiet(&["telemetry.max.bytes"], "clients cannot push their metrics"),
    loud(&["transaction.two.phase.commit.enable"], "transactions cannot be prepared for another coordinator"),
    loud(&["cordoned.log.dirs"], "no log dir is kept from getting new partitions"),
    quiet(
        &["replica.alter.log.dirs.io.max.bytes.per.second"],
        "partitions do not move between the log dirs of a broker",
    ),
    quiet(&["queued.max.requests", "queued.max.request.bytes"], "Dohle has no request queue"),
    quiet(
        &["producer.purgatory.*", "fetch.purgatory.*", "delete.records.purgatory.*", "share.fetch.purgatory.*"],
        "Dohle has no purgatory",
    ),
    quiet(
        &["num.replica.fetchers", "replica.fetch.*", "replica.socket.*"],
        "followers do not fetch: the leader pushes to them over long-lived streams",
    ),
    quiet(
        &["offsets.load.buffer.size", "transaction.state.log.load.buffer.size"],
        "buffers for loading internal topics size themselves",
    ),
    quiet(&["offsets.topic.compression.codec"], "internal topics are written uncompressed"),
    quiet(
        &[
            "group.coordinator.append.linger.ms",
            "group.coordinator.cached.buffer.max.bytes",
            "add.partitions.to.txn.retry.*",
        ],
        "coordinators batch and retry by themselves",
    ),
    quiet(
        &["log.cleaner.io.buffer.*", "log.initial.task.delay.ms", "log.preallocate", "server.max.startup.time.ms"],
        "it tunes machinery that Dohle does not have",
    ),
    quiet(
        &["quota.window.*", "controller.quota.window.*", "replication.quota.window.*", "alter.log.dirs.replication.*"],
        "quotas are token buckets, without windows",
    ),
    loud(
        &["metric.reporters", "kafka.metrics.reporters"],
        "Dohle runs no Java classes; Prometheus finds its metrics at /metrics on the admin port",
    ),
    quiet(
        &["metrics.*", "kafka.metrics.polling.*", "auto.include.jmx.reporter"],
        "metrics are at /metrics on the admin port",
    ),
    quiet(&["log4j*", "controller.performance.*"], "Dohle does not log through log4j"),
    quiet(&["socket.connection.setup.*"], "nodes connect to each other over dohle.peer.listen, with its own timing"),
    quiet(
        &["ssl.keystore.password", "ssl.truststore.password"],
        "TLS is not served yet, and will not read Java's stores",
    ),
    quiet(
        &[
            "ssl.protocol",
            "ssl.provider",
            "ssl.keymanager.algorithm",
            "ssl.trustmanager.algorithm",
            "ssl.secure.random.implementation",
            "ssl.endpoint.identification.algorithm",
            "ssl.allow.*",
        ],
        "TLS is not served yet, and will not be Java's",
    ),
    quiet(
        &["log.message.format.version", "inter.broker.protocol.version", "log.message.downconversion.enable"],
        "Kafka itself has given this key up",
    ),
    quiet(&["unstable.*"], "Dohle has no unstable versions to switch on"),
    quiet(&["broker.id.generation.enable", "reserved.broker.max.id"], "the controller gives out node ids by itself"),
    loud(&["replica.selector.class"], "consumers read from leaders only, in whichever rack those are"),
    loud(&["sasl.kerberos.*"], "Dohle does not speak Kerberos"),
    loud(
        &[
            "sasl.oauthbearer.assertion.*",
            "sasl.oauthbearer.client.*",
            "sasl.oauthbearer.jwt.*",
            "sasl.oauthbearer.scope",
            "sasl.oauthbearer.token.*",
        ],
        "nodes do not log in anywhere, and so ask for no OAuth token",
    ),
    loud(
        &[
            "client.quota.callback.class",
            "principal.builder.class",
            "sasl.server.callback.handler.class",
            "ssl.engine.factory.class",
            "security.providers",
        ],
        "Dohle runs no Java classes",
    ),
    loud(&["config.providers*"], "values such as ${file:…} are not looked up but taken as they are written"),
    loud(
        &[
            "remote.*",
            "log.local.retention.bytes",
            "log.local.retention.ms",
            "rlmm.config.*",
            "rsm.config.*",
            "follower.fetch.last.tiered.offset.enable",
        ],
        "Dohle has no tiered storage: records stay on the brokers' disks",
    ),
    loud(&["confluent.*"], "it belongs to Confluent's own server"),
];
