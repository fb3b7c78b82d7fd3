//! The Kafka server keys that Dohle validates and displays, but otherwise ignores.
//!
//! Each key names the reason that an operator sees. Some of these keys provide defaults and bounds for topic and group
//! keys (`topic.rs`, `group.rs`) that have no effect either.

use super::ignore_reasons as reason;
use super::key::{Constraint, KIB, Key, MIB, MINUTE, SECOND, Scope, ValueType};
use super::key::{boolean, class, double, int, list, long, scoped, short, text, unset};

pub(super) const STATIC: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        int("add.partitions.to.txn.retry.backoff.max.ms", 100)
            .doc("Maximum backoff between attempts to add a partition to a transaction.")
            .ignored(reason::AUTOMATIC_COORDINATOR_TUNING),
        int("add.partitions.to.txn.retry.backoff.ms", 20)
            .doc("Initial backoff between attempts to add a partition to a transaction.")
            .ignored(reason::AUTOMATIC_COORDINATOR_TUNING),
        int("alter.log.dirs.replication.quota.window.num", 11)
            .doc("Number of sampling windows for the quota on moving replicas between log directories.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("alter.log.dirs.replication.quota.window.size.seconds", 1)
            .doc("Length of a sampling window for the quota on moving replicas between log directories.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("broker.heartbeat.interval.ms", 2000)
            .doc("Interval between a broker's heartbeats to the controller.")
            .ignored(reason::LIVENESS_FROM_CONNECTIONS),
        unset("client.quota.callback.class", ValueType::Class)
            .doc("Java class that computes client quotas.")
            .ignored(reason::NO_JAVA_CLASSES),
        int("controller.quorum.append.linger.ms", 25)
            .doc("How long the controller collects writes into a batch before appending them.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        boolean("controller.quorum.auto.join.enable", false)
            .doc("Whether a new controller becomes a voter automatically.")
            .ignored(reason::AUTOMATIC_VOTERS),
        int("controller.quorum.election.backoff.max.ms", 1000)
            .doc("Maximum backoff before a controller starts another election.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.election.timeout.ms", 1000)
            .doc("Time without a leader after which a controller starts an election.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.fetch.max.bytes", 1_048_576)
            .doc("Maximum size of a fetch between controllers.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.fetch.snapshot.max.bytes", 1_048_576)
            .doc("Maximum size of a snapshot chunk fetched by a controller.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.fetch.timeout.ms", 2000)
            .doc("Time without a response from the quorum leader before a controller looks for a new one.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.request.timeout.ms", 2000)
            .doc("Timeout of a request between controllers.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.quorum.retry.backoff.ms", 20)
            .doc("Backoff before a controller retries a request.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("controller.socket.timeout.ms", 30_000)
            .doc("Timeout of a controller's request to a broker.")
            .ignored(reason::OWN_RAFT_TIMEOUTS),
        int("delete.records.purgatory.purge.interval.requests", 1)
            .doc("Number of requests between purges of completed DeleteRecords requests.")
            .ignored(reason::NO_PURGATORY),
        unset("early.start.listeners", ValueType::List)
            .doc("Listeners that open before the broker has joined the cluster.")
            .ignored(reason::PEER_PORT_NOT_LISTENER),
        int("fetch.purgatory.purge.interval.requests", 1000)
            .doc("Number of requests between purges of completed Fetch requests.")
            .ignored(reason::NO_PURGATORY),
        int("group.coordinator.append.linger.ms", -1)
            .doc("How long a group coordinator waits to batch writes, or -1 to batch only while it is busy.")
            .ignored(reason::AUTOMATIC_COORDINATOR_TUNING),
        int("group.coordinator.background.threads", 2)
            .doc("Number of background threads for group coordinators.")
            .ignored(reason::NO_THREAD_POOLS),
        int("group.coordinator.threads", 4)
            .doc("Number of threads for group coordinators.")
            .ignored(reason::NO_THREAD_POOLS),
        list("group.share.assignors", "simple")
            .one_of(&["simple"])
            .doc("Assignors that share groups may use.")
            .ignored(reason::BUILT_IN_SHARE_ASSIGNOR),
        int("group.share.max.assignment.interval.ms", 15 * SECOND)
            .at_least(0)
            .doc("Upper bound for a group's share.assignment.interval.ms.")
            .ignored(reason::BUILT_IN_SHARE_ASSIGNOR),
        int("group.share.min.assignment.interval.ms", 0)
            .at_least(0)
            .doc("Lower bound for a group's share.assignment.interval.ms.")
            .ignored(reason::BUILT_IN_SHARE_ASSIGNOR),
        int("initial.broker.registration.timeout.ms", MINUTE)
            .doc("Maximum time that a broker may take to register with the controller at startup.")
            .ignored(reason::FIXED_TIMEOUT),
        int("kafka.metrics.polling.interval.secs", 10)
            .doc("Interval at which metrics are passed to kafka.metrics.reporters.")
            .ignored(reason::METRICS_ON_ADMIN_PORT),
        list("kafka.metrics.reporters", "")
            .doc("Java classes that report Kafka's legacy metrics.")
            .ignored(reason::NO_METRIC_REPORTERS),
        long("log.dir.failure.timeout.ms", 30 * SECOND)
            .at_least(1)
            .doc("Time after which a broker stops if it cannot report a failed log directory to the controller.")
            .ignored(reason::FIXED_TIMEOUT),
        int("log.flush.offset.checkpoint.interval.ms", MINUTE)
            .at_least(0)
            .doc("Interval between checkpoints of each log's flushed offset.")
            .ignored(reason::FIXED_TIMEOUT),
        int("log.flush.start.offset.checkpoint.interval.ms", MINUTE)
            .at_least(0)
            .doc("Interval between checkpoints of each log's start offset.")
            .ignored(reason::FIXED_TIMEOUT),
        long("metadata.log.max.record.bytes.between.snapshots", 20_971_520)
            .doc("Maximum bytes of metadata records written between two metadata snapshots.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        long("metadata.log.max.snapshot.interval.ms", 3_600_000)
            .doc("Maximum time between two metadata snapshots.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        int("metadata.log.segment.bytes", 1_073_741_824)
            .doc("Segment size of the metadata log.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        long("metadata.log.segment.ms", 604_800_000)
            .doc("Age at which a metadata log segment is rolled.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        int("metadata.max.idle.interval.ms", 500)
            .doc("Interval between no-op records while the metadata log is idle.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        long("metadata.max.retention.bytes", 104_857_600)
            .doc("Retention size of the metadata log.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        long("metadata.max.retention.ms", 604_800_000)
            .doc("Retention time of the metadata log.")
            .ignored(reason::AUTOMATIC_METADATA_LOG_SIZE),
        int("metrics.num.samples", 2)
            .doc("Number of samples that a metric is computed from.")
            .ignored(reason::METRICS_ON_ADMIN_PORT),
        text("metrics.recording.level", "INFO")
            .doc("Level of detail of the recorded metrics.")
            .ignored(reason::METRICS_ON_ADMIN_PORT),
        long("metrics.sample.window.ms", 30_000)
            .doc("Time span of one metric sample.")
            .ignored(reason::METRICS_ON_ADMIN_PORT),
        unset("num.replica.alter.log.dirs.threads", ValueType::Int)
            .doc("Number of threads that move replicas between log directories.")
            .ignored(reason::NO_THREAD_POOLS),
        int("offsets.commit.timeout.ms", 5 * SECOND)
            .at_least(1)
            .doc("Timeout for replicating an offset commit.")
            .ignored(reason::FIXED_TIMEOUT),
        int("offsets.load.buffer.size", 5_242_880)
            .doc("Buffer size for loading committed offsets.")
            .ignored(reason::AUTOMATIC_LOAD_BUFFERS),
        int("offsets.topic.compression.codec", 0)
            .doc("Numeric id of the compression codec of __consumer_offsets.")
            .ignored(reason::UNCOMPRESSED_INTERNAL_TOPICS),
        int("producer.id.expiration.check.interval.ms", 10 * MINUTE)
            .at_least(1)
            .doc("Interval between checks for expired producer ids.")
            .ignored(reason::FIXED_TIMEOUT),
        int("producer.purgatory.purge.interval.requests", 1000)
            .doc("Number of requests between purges of completed Produce requests.")
            .ignored(reason::NO_PURGATORY),
        long("queued.max.request.bytes", -1)
            .doc("Maximum total size of the requests in the request queue, or -1 for no limit.")
            .ignored(reason::NO_REQUEST_QUEUE),
        int("queued.max.requests", 500)
            .doc("Maximum number of requests in the request queue.")
            .ignored(reason::NO_REQUEST_QUEUE),
        int("remote.log.manager.copy.quota.window.num", 11)
            .doc("Number of quota windows for tiered storage uploads.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("remote.log.manager.copy.quota.window.size.seconds", 1)
            .doc("Length of a remote write quota window.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("remote.log.manager.fetch.quota.window.num", 11)
            .doc("Number of quota windows for tiered storage reads.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("remote.log.manager.fetch.quota.window.size.seconds", 1)
            .doc("Length of a remote read quota window.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        long("remote.log.manager.task.interval.ms", 30_000)
            .doc("Interval between tiered storage tasks.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.manager.thread.pool.size", 2)
            .doc("Number of threads for tiered storage tasks.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.metadata.custom.metadata.max.bytes", 128)
            .doc("Maximum size of the metadata that a tiered storage plugin may attach to a segment.")
            .ignored(reason::NO_TIERING_TUNING),
        text(
            "remote.log.metadata.manager.class.name",
            "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager",
        )
        .doc("Java class that stores the metadata of tiered storage.")
        .ignored(reason::BUILT_IN_TIERED_STORAGE),
        unset("remote.log.metadata.manager.class.path", ValueType::Text)
            .doc("Remote metadata manager's class path.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        text("remote.log.metadata.manager.impl.prefix", "rlmm.config.")
            .doc("Prefix of the keys that are passed to the remote log metadata manager.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        unset("remote.log.metadata.manager.listener.name", ValueType::Text)
            .doc("Listener through which the remote log metadata manager connects to brokers.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        int("remote.log.reader.max.pending.tasks", 100)
            .doc("Maximum number of queued reads from tiered storage.")
            .ignored(reason::NO_TIERING_TUNING),
        unset("remote.log.storage.manager.class.name", ValueType::Text)
            .doc("Java class that implements tiered storage.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        unset("remote.log.storage.manager.class.path", ValueType::Text)
            .doc("Class path of the remote storage manager.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        text("remote.log.storage.manager.impl.prefix", "rsm.config.")
            .doc("Prefix of the keys that are passed to the remote storage manager.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        boolean("remote.log.storage.system.enable", false)
            .doc("Whether tiered storage is enabled.")
            .ignored(reason::BUILT_IN_TIERED_STORAGE),
        int("replica.fetch.backoff.ms", 1000)
            .doc("Backoff before a follower retries a failed fetch.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replica.fetch.max.bytes", 1_048_576)
            .doc("Maximum bytes per partition in a follower's fetch.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replica.fetch.min.bytes", 1)
            .doc("Minimum bytes that a follower's fetch waits for.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replica.fetch.response.max.bytes", 10_485_760)
            .doc("Maximum total size of a follower's fetch.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replica.fetch.wait.max.ms", 500)
            .doc("Maximum time that a follower's fetch waits for new records.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        long("replica.high.watermark.checkpoint.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Interval between checkpoints of the high watermarks.")
            .ignored(reason::FIXED_TIMEOUT),
        int("replica.socket.receive.buffer.bytes", 65_536)
            .doc("Receive buffer size of a follower's socket.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replica.socket.timeout.ms", 30_000)
            .doc("Timeout of a follower's request to the leader.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("replication.quota.window.num", 11)
            .doc("Number of quota windows for throttled replication.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("replication.quota.window.size.seconds", 1)
            .doc("Length of a replication quota window.")
            .ignored(reason::NO_QUOTA_WINDOWS),
        int("request.timeout.ms", 30 * SECOND)
            .doc("Timeout of a broker's request to another node.")
            .ignored(reason::FIXED_TIMEOUT),
        unset("sasl.client.callback.handler.class", ValueType::Class)
            .doc("Java class that handles SASL callbacks when the broker is the client.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        unset("sasl.login.callback.handler.class", ValueType::Class)
            .doc("Java class that handles SASL login callbacks.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        unset("sasl.login.class", ValueType::Class)
            .doc("Java class that performs the SASL login.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        unset("sasl.login.connect.timeout.ms", ValueType::Int)
            .doc("Timeout for connecting to the token provider during a SASL login.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        unset("sasl.login.read.timeout.ms", ValueType::Int)
            .doc("Timeout for the token provider's response during a SASL login.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        long("sasl.login.retry.backoff.max.ms", 10_000)
            .doc("Maximum backoff between SASL login attempts.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        long("sasl.login.retry.backoff.ms", 100)
            .doc("Initial backoff between SASL login attempts.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        text("sasl.mechanism.controller.protocol", "GSSAPI")
            .doc("SASL mechanism for connections from brokers to controllers.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        text("sasl.oauthbearer.assertion.algorithm", "RS256")
            .doc("Algorithm that signs OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.claim.aud", ValueType::Text)
            .doc("Audience of OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        int("sasl.oauthbearer.assertion.claim.exp.seconds", 300)
            .doc("Lifetime of an OAuth assertion.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.claim.iss", ValueType::Text)
            .doc("Issuer of OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        boolean("sasl.oauthbearer.assertion.claim.jti.include", false)
            .doc("Whether each OAuth assertion includes a unique id.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        int("sasl.oauthbearer.assertion.claim.nbf.seconds", 60)
            .doc("Seconds by which the not-before time (nbf claim) of an OAuth assertion is backdated.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.claim.sub", ValueType::Text)
            .doc("Subject of OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.file", ValueType::Text)
            .doc("File with a prebuilt OAuth assertion.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.private.key.file", ValueType::Text)
            .doc("File with the private key that signs OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.private.key.passphrase", ValueType::Password)
            .doc("Passphrase of the private key that signs OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.assertion.template.file", ValueType::Text)
            .doc("Template file for OAuth assertions.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.client.credentials.client.id", ValueType::Text)
            .doc("Client id for OAuth token requests.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.client.credentials.client.secret", ValueType::Password)
            .doc("Client secret for OAuth token requests.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        class(
            "sasl.oauthbearer.jwt.retriever.class",
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
        )
        .doc("Java class that retrieves OAuth tokens.")
        .ignored(reason::NO_TOKEN_REQUESTS),
        unset("sasl.oauthbearer.scope", ValueType::Text)
            .doc("Scope to request for an OAuth token.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        text("sasl.oauthbearer.scope.claim.name", "scope")
            .doc("OAuth token claim that lists the scopes.")
            .ignored(reason::NO_TOKEN_SCOPES),
        unset("sasl.oauthbearer.token.endpoint.url", ValueType::Text)
            .doc("URL from which OAuth tokens are requested.")
            .ignored(reason::NO_TOKEN_REQUESTS),
        unset("security.providers", ValueType::Text)
            .doc("Java classes that provide cryptographic algorithms.")
            .ignored(reason::NO_JAVA_CLASSES),
        int("share.coordinator.append.linger.ms", -1)
            .doc("How long a share coordinator waits to batch writes, or -1 to batch only while it is busy.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.coordinator.load.buffer.size", 5_242_880)
            .doc("Buffer size for loading the state of share groups.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.coordinator.snapshot.update.records.per.snapshot", 500)
            .allow(Constraint::Within(0, 500))
            .doc("Number of updates between two snapshots of a share group's state.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.coordinator.state.topic.compression.codec", 0)
            .doc("Numeric id of the compression codec of __share_group_state.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.coordinator.threads", 1)
            .doc("Number of threads for share coordinators.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.coordinator.write.timeout.ms", 5 * SECOND)
            .at_least(1)
            .doc("Timeout for replicating a change to a share group's state.")
            .ignored(reason::NO_SHARE_TUNING),
        int("share.fetch.purgatory.purge.interval.requests", 1000)
            .doc("Number of requests between purges of completed ShareFetch requests.")
            .ignored(reason::NO_PURGATORY),
        long("socket.connection.setup.timeout.max.ms", 30_000)
            .doc("Maximum timeout for connecting to another node. The timeout grows after each failure.")
            .ignored(reason::FIXED_PEER_TIMEOUTS),
        long("socket.connection.setup.timeout.ms", 10_000)
            .doc("Initial timeout for connecting to another node.")
            .ignored(reason::FIXED_PEER_TIMEOUTS),
        int("socket.listen.backlog.size", 50)
            .at_least(1)
            .doc("Maximum number of connections waiting to be accepted on a listener.")
            .ignored(reason::DEFAULT_SOCKET_SETTINGS),
        int("socket.receive.buffer.bytes", 100 * KIB)
            .at_least(-1)
            .doc("Receive buffer size of client sockets, or -1 for the operating system's default.")
            .ignored(reason::DEFAULT_SOCKET_SETTINGS),
        int("socket.send.buffer.bytes", 100 * KIB)
            .at_least(-1)
            .doc("Send buffer size of client sockets, or -1 for the operating system's default.")
            .ignored(reason::DEFAULT_SOCKET_SETTINGS),
        boolean("ssl.allow.dn.changes", false)
            .doc("Whether a certificate update may change the subject name.")
            .ignored(reason::NO_JAVA_TLS),
        boolean("ssl.allow.san.changes", false)
            .doc("Whether a certificate update may change the host names (SANs).")
            .ignored(reason::NO_JAVA_TLS),
        int("telemetry.max.bytes", MIB)
            .at_least(1)
            .doc("Maximum size of the metrics that a client pushes at once.")
            .ignored(reason::NO_CLIENT_TELEMETRY),
        int("transaction.abort.timed.out.transaction.cleanup.interval.ms", 10 * SECOND)
            .at_least(1)
            .doc("Interval between checks for timed-out transactions.")
            .ignored(reason::FIXED_TIMEOUT),
        int("transaction.state.log.load.buffer.size", 5_242_880)
            .doc("Buffer size for loading the state of transactions.")
            .ignored(reason::AUTOMATIC_LOAD_BUFFERS),
        boolean("transaction.two.phase.commit.enable", false)
            .doc("Whether producers may keep a prepared transaction open indefinitely (two-phase commit).")
            .ignored(reason::NO_TWO_PHASE_COMMIT),
        long("unclean.leader.election.interval.ms", 5 * MINUTE)
            .at_least(1)
            .doc(
                "Interval between attempts to elect an unclean leader, for leaderless partitions that allow unclean \
                 elections.",
            )
            .ignored(reason::FIXED_TIMEOUT),
    ],
);

pub(super) const PER_BROKER: &[Key] = &scoped(
    Scope::PerBroker,
    [
        text("sasl.kerberos.kinit.cmd", "/usr/bin/kinit")
            .doc("Command that obtains a Kerberos ticket.")
            .ignored(reason::NO_KERBEROS),
        long("sasl.kerberos.min.time.before.relogin", 60_000)
            .doc("Minimum time between two Kerberos login attempts.")
            .ignored(reason::NO_KERBEROS),
        list("sasl.kerberos.principal.to.local.rules", "DEFAULT")
            .doc("Rules that map Kerberos principals to users.")
            .ignored(reason::NO_KERBEROS),
        unset("sasl.kerberos.service.name", ValueType::Text)
            .doc("Kerberos service name of the brokers.")
            .ignored(reason::NO_KERBEROS),
        double("sasl.kerberos.ticket.renew.jitter", 0.05)
            .doc("Fraction of random jitter that is added to the renewal time of a Kerberos ticket.")
            .ignored(reason::NO_KERBEROS),
        double("sasl.kerberos.ticket.renew.window.factor", 0.8)
            .doc("Fraction of a Kerberos ticket's lifetime after which it is renewed.")
            .ignored(reason::NO_KERBEROS),
        short("sasl.login.refresh.buffer.seconds", 300)
            .doc("A SASL login token is refreshed at least this many seconds before it expires.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        short("sasl.login.refresh.min.period.seconds", 60)
            .doc("Minimum number of seconds to wait before refreshing a SASL login token.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        double("sasl.login.refresh.window.factor", 0.8)
            .doc("Fraction of a SASL login token's lifetime after which it is refreshed.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        double("sasl.login.refresh.window.jitter", 0.05)
            .doc("Random jitter in a login token's refresh time.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        text("sasl.mechanism.inter.broker.protocol", "GSSAPI")
            .doc("SASL mechanism for connections between brokers.")
            .ignored(reason::NO_SASL_BETWEEN_NODES),
        text("ssl.endpoint.identification.algorithm", "https")
            .doc("Method for verifying a server's host name against its certificate.")
            .ignored(reason::NO_JAVA_TLS),
        unset("ssl.engine.factory.class", ValueType::Class)
            .doc("Java class that creates TLS connections.")
            .ignored(reason::NO_JAVA_CLASSES),
        text("ssl.keymanager.algorithm", "SunX509")
            .doc("Algorithm of Java's TLS key manager.")
            .ignored(reason::NO_JAVA_TLS),
        text("ssl.keystore.type", "PEM")
            .one_of(&["PEM", "PKCS12", "JKS"])
            .kafka_default("JKS")
            .doc("Format of the key store.")
            .ignored(reason::DETECTED_STORE_TYPE),
        text("ssl.truststore.type", "PEM")
            .one_of(&["PEM", "PKCS12", "JKS"])
            .kafka_default("JKS")
            .doc("Format of the trust store.")
            .ignored(reason::DETECTED_STORE_TYPE),
        text("ssl.protocol", "TLSv1.3").doc("TLS version that a connection offers first.").ignored(reason::NO_JAVA_TLS),
        unset("ssl.provider", ValueType::Text)
            .doc("Name of the Java security provider for TLS.")
            .ignored(reason::NO_JAVA_TLS),
        unset("ssl.secure.random.implementation", ValueType::Text)
            .doc("Java random number generator for TLS.")
            .ignored(reason::NO_JAVA_TLS),
        text("ssl.trustmanager.algorithm", "PKIX")
            .doc("Algorithm of Java's TLS trust manager.")
            .ignored(reason::NO_JAVA_TLS),
    ],
);

pub(super) const CLUSTER_WIDE: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        int("background.threads", 10).doc("Number of threads for background tasks.").ignored(reason::NO_THREAD_POOLS),
        list("config.providers", "")
            .doc("Names of the providers that resolve placeholders in config values.")
            .ignored(reason::NO_PLACEHOLDERS),
        boolean("follower.fetch.last.tiered.offset.enable", false)
            .doc("Whether a new replica starts fetching after the last offset in tiered storage.")
            .ignored(reason::ONLY_LOCAL_LOG_COPIED),
        int("group.coordinator.cached.buffer.max.bytes", 1_048_588)
            .doc("Maximum size of the write buffer that a group coordinator reuses.")
            .ignored(reason::AUTOMATIC_COORDINATOR_TUNING),
        int("group.share.assignment.interval.ms", SECOND)
            .at_least(0)
            .doc("Minimum time between two computations of a share group's partition assignment.")
            .ignored(reason::BUILT_IN_SHARE_ASSIGNOR),
        double("log.cleaner.io.buffer.load.factor", 0.9)
            .doc("Maximum load factor of the log cleaner's hash table.")
            .ignored(reason::NO_SUCH_COMPONENT),
        int("log.cleaner.io.buffer.size", 524_288)
            .doc("Size of the log cleaner's read and write buffers.")
            .ignored(reason::NO_SUCH_COMPONENT),
        int("log.cleaner.threads", 1)
            .at_least(0)
            .doc("Number of logs that are compacted concurrently.")
            .ignored(reason::ONE_COMPACTION_THREAD),
        boolean("log.preallocate", false)
            .doc("Whether disk space for a whole segment is reserved when it is created.")
            .ignored(reason::NO_SUCH_COMPONENT),
        list("metric.reporters", "org.apache.kafka.common.metrics.JmxReporter")
            .doc("Java classes that report metrics.")
            .ignored(reason::NO_METRIC_REPORTERS),
        int("num.io.threads", 8).doc("Number of threads that handle requests.").ignored(reason::NO_THREAD_POOLS),
        int("num.network.threads", 3).doc("Number of network threads per listener.").ignored(reason::NO_THREAD_POOLS),
        int("num.recovery.threads.per.data.dir", 2)
            .doc("Number of log recovery threads per log directory.")
            .ignored(reason::NO_THREAD_POOLS),
        int("num.replica.fetchers", 1)
            .doc("Number of fetcher threads per source broker.")
            .ignored(reason::NO_FOLLOWER_FETCHES),
        int("remote.fetch.max.wait.ms", 500)
            .doc("Maximum time that a fetch waits for tiered storage.")
            .ignored(reason::NO_TIERING_TUNING),
        long("remote.list.offsets.request.timeout.ms", 30_000)
            .doc("Maximum time that a ListOffsets request waits for tiered storage.")
            .ignored(reason::NO_TIERING_TUNING),
        long("remote.log.index.file.cache.total.size.bytes", 1_073_741_824)
            .doc("Space that a broker uses to cache the indexes of tiered segments.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.manager.copier.thread.pool.size", 10)
            .doc("Number of threads for tiered storage uploads.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.manager.expiration.thread.pool.size", 10)
            .doc("Number of threads that delete expired segments from tiered storage.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.manager.follower.thread.pool.size", 2)
            .doc("Number of threads with which followers read tiered storage metadata.")
            .ignored(reason::NO_TIERING_TUNING),
        int("remote.log.reader.threads", 10)
            .doc("Number of threads that read from tiered storage.")
            .ignored(reason::NO_TIERING_TUNING),
        int("share.coordinator.cached.buffer.max.bytes", 1_048_588)
            .doc("Maximum size of the write buffer that a share coordinator reuses.")
            .ignored(reason::NO_SHARE_TUNING),
    ],
);
