//! Server keys for a node's identity, listeners, directories, connections and security.

use crate::base::ids::ClusterId;
use crate::base::limits::MAX_INITIAL_VOTERS;

use super::key::{Constraint, DAY, HOUR, INT_MAX, KIB, Key, MIB, MINUTE, SECOND, Scope, ValueType};
use super::key::{boolean, class, int, list, long, scoped, text, unset};
use super::listener::{Address, PEER_PORT};
use super::startup_topics;

const ADDRESS: Constraint =
    Constraint::Format("HOST:PORT, :PORT or HOST", |text| Address::parse(text, PEER_PORT).is_some());
const CONNECTABLE: Constraint = Constraint::Format("HOST:PORT or HOST", is_connectable);
const HOST: Constraint = Constraint::Format("a host name or an IP address, without a port", |text| {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte));
    is_name || text.parse::<std::net::IpAddr>().is_ok()
});
const SERVER: Constraint = Constraint::Format("HOST:PORT", is_connectable);
const VOTER: Constraint =
    Constraint::Format("ID@HOST:PORT", |text| text.split_once('@').is_some_and(|(_, address)| is_connectable(address)));
const CLUSTER_ID: Constraint =
    Constraint::Format("22 characters from A-Z a-z 0-9 - _, ending in A, Q, g or w", |text| {
        text.parse::<ClusterId>().is_ok()
    });
const OVERRIDES: Constraint = Constraint::Format("comma-separated ADDRESS:COUNT pairs", |text| {
    let is_pair = |(host, count): (&str, &str)| !host.is_empty() && count.parse::<u32>().is_ok();
    text.is_empty() || text.split(',').all(|item| item.trim().rsplit_once(':').is_some_and(is_pair))
});
const TOPICS: Constraint = Constraint::Format("comma-separated NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]", |text| {
    startup_topics::parse(text).is_some()
});

fn is_connectable(text: &str) -> bool {
    Address::parse(text, PEER_PORT).is_some_and(|address| !address.is_wildcard())
}

pub(super) const STATIC: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        // Identity and cluster membership.
        list("process.roles", "broker,controller")
            .one_of(&["broker", "controller"])
            .flag("--roles")
            .doc("Roles of this node: broker, controller or both. Unlike in Kafka, this key is optional."),
        unset("node.id", ValueType::Int).at_least(0).alias(&["broker.id"]).flag("--node-id").doc(
            "Unique id of this node. If not set, the first node is 1, a seed uses its position in dohle.seeds, and a \
             node that joins later is assigned an id.",
        ),
        unset("dohle.cluster.id", ValueType::Text).allow(CLUSTER_ID).doc(
            "Id of a new cluster, which must be the same on all nodes that bootstrap it. If not set, a random id is \
             used. Ignored on a node that already belongs to a cluster.",
        ),
        text("dohle.create.topics", "").allow(TOPICS).alias(&["create.topics"]).doc(
            "Topics that this broker creates at each start if they do not exist, such as orders:6:3,users:1:3:compact. \
             KAFKA_CREATE_TOPICS also sets this key. An existing topic is never changed.",
        ),
        unset("broker.rack", ValueType::Text)
            .doc("Rack of this broker. The replicas of a partition are spread across racks."),
        list("dohle.seeds", "").allow(CONNECTABLE).flag("--seeds").doc(
            "Peer addresses of the nodes that bootstrap the cluster, in the same order on every node. The first seed \
             creates the cluster once all seeds are up. To join an existing cluster, list any of its nodes. If empty, \
             controller.quorum.voters or controller.quorum.bootstrap.servers is used. If those are empty too, the node \
             creates a single-node cluster.",
        ),
        list("controller.quorum.voters", "")
            .allow(VOTER)
            .doc("Nodes that bootstrap the cluster, in Kafka's ID@HOST:PORT format. Overridden by dohle.seeds."),
        list("controller.quorum.bootstrap.servers", "")
            .allow(SERVER)
            .doc("Controller addresses to contact at startup. Overridden by dohle.seeds and controller.quorum.voters."),
        // Listeners and the controller quorum.
        list("listeners", "PLAINTEXT://:9092").flag("--listen").doc(
            "Addresses to listen on for Kafka clients, as NAME://HOST:PORT. An empty host binds all interfaces. A bare \
             HOST:PORT defines a listener named PLAINTEXT.",
        ),
        list("advertised.listeners", "").flag("--advertise").doc(
            "Addresses that clients should connect to, as NAME://HOST:PORT. A bare HOST:PORT applies to the first \
             listener. If empty, the addresses in listeners are advertised.",
        ),
        text(
            "listener.security.protocol.map",
            "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        )
        .doc("Security protocol of each listener, as comma-separated NAME:PROTOCOL pairs."),
        list("controller.listener.names", "").kafka_default("(required)").doc(
            "Names of the controller listeners. The first provides the default for dohle.peer.listen. The others are \
             not opened.",
        ),
        unset("inter.broker.listener.name", ValueType::Text).doc(
            "Name of the inter-broker listener. Dohle does not replicate over it, but uses its advertised host as the \
             peer host if dohle.peer.advertised does not determine one.",
        ),
        boolean("dohle.test.feature.level.enable", false).doc(
            "Whether this node supports a feature level that exists only for Dohle's own tests of upgrades. Never set \
             this in production: a cluster that reaches that level cannot leave it.",
        ),
        list("dohle.lost.log.dir.ids", "").doc(
            "Ids of log directories whose disks are permanently lost. A broker formats an empty log directory only if \
             each one that it last used is present or listed here, so an unmounted volume is not taken for a new disk.",
        ),
        int("dohle.quorum.election.timeout.ms", 600).at_least(300).doc(
            "Minimum time without a leader before a controller starts an election. The timeout grows automatically \
             with disk and network latency.",
        ),
        int("dohle.quorum.request.timeout.ms", 1_000).at_least(100).doc(
            "Minimum timeout of a request between controllers. The timeout grows automatically with disk and network \
             latency.",
        ),
        int("dohle.quorum.snapshot.entries", 10_000).at_least(1).doc(
            "Number of metadata log entries between two snapshots. The log retains 20 times this number of entries.",
        ),
        long("dohle.metadata.history.retention.ms", 7 * DAY)
            .at_least(1)
            .doc("How long a controller keeps the history of metadata changes."),
        long("dohle.metadata.history.retention.bytes", 1024 * MIB)
            .at_least(0)
            .doc("Maximum size of the metadata history on a controller, or 0 to turn the history off."),
        long("dohle.quorum.lost.after.ms", 5 * MINUTE)
            .at_least(1)
            .doc("How long a quorum voter may be unreachable before another controller node replaces it."),
        unset("dohle.peer.listen", ValueType::Text).allow(ADDRESS).flag("--peer-listen").doc(
            "Address to listen on for other nodes (Raft, metadata, sessions and replication). Defaults to the \
             controller listener, or else to port 9093 on the host of the first listener (on all interfaces if any \
             listener binds all interfaces).",
        ),
        unset("dohle.peer.advertised", ValueType::Text).allow(CONNECTABLE).doc(
            "Address that other nodes should connect to. Defaults to the controller listener in advertised.listeners, \
             or else to dohle.peer.listen. If that binds all interfaces, the node uses its own entry in dohle.seeds, \
             the host advertised to clients, or the machine's network address.",
        ),
        unset("dohle.admin.listen", ValueType::Text).allow(ADDRESS).flag("--admin-listen").doc(
            "Address for the admin gRPC API and health probes. Defaults to port 9094, or the next free port, on the \
             host of the first listener (on all interfaces if any listener binds all interfaces).",
        ),
        unset("dohle.schema.registry.listen", ValueType::Text).allow(ADDRESS).flag("--schema-registry-listen").doc(
            "Address on which a broker serves the schema registry's REST API. The port defaults to 8081. The registry \
             is off unless at least one broker sets this key.",
        ),
        boolean("dohle.console.enable", true).doc("Whether the admin port serves the web console and gRPC-Web."),
        list("dohle.console.allowed.hosts", "").doc(
            "Host names under which browsers may open the web console. IP addresses, localhost, the machine's host \
             name and the node's advertised names are always allowed.",
        ),
        // Directories.
        unset("dohle.data.dir", ValueType::Text).allow(Constraint::NotEmpty).flag("--data-dir").doc(
            "Directory for the node's identity and the cluster metadata. Defaults to metadata.log.dir, then to the \
             first entry of log.dirs, then to ./dohle-data.",
        ),
        unset("metadata.log.dir", ValueType::Text)
            .allow(Constraint::NotEmpty)
            .doc("Directory for the cluster metadata. Overridden by dohle.data.dir."),
        list("log.dirs", "")
            .alias(&["log.dir"])
            .kafka_default("/tmp/kafka-logs")
            .doc("Directories that store partitions. If empty, the log subdirectory of dohle.data.dir is used."),
        // Tiered storage. The URL has no constraint here, because that error would repeat a password in it.
        unset("dohle.remote.url", ValueType::Text).doc(
            "Object store for tiered storage, as s3://BUCKET/PREFIX or file:///DIRECTORY, identical on every broker. \
             The AWS_ variables, a profile or a role provide the credentials. If not set, no topic can be tiered.",
        ),
        int("dohle.remote.check.interval.ms", MINUTE).at_least(1).doc(
            "Interval at which the cluster confirms that it alone uses its directory in the object store, backs up \
             its metadata there, and deletes unused objects. Uploaded segments stay local for at least one interval.",
        ),
        long("dohle.remote.cache.bytes", 256 * MIB)
            .at_least(MIB)
            .doc("Memory in which a broker caches the records that it has read from the object store."),
        // Connections.
        int("socket.request.max.bytes", 100 * MIB).at_least(1).doc("Maximum size of a client request."),
        long("connections.max.idle.ms", 10 * MINUTE).doc("Time after which an idle connection is closed."),
        int("quota.window.num", 11)
            .at_least(1)
            .doc("Number of windows of unused byte or request quota that a client can save up for a burst."),
        int("quota.window.size.seconds", 1).at_least(1).doc(
            "Length of a client quota window. A new client starts with one window of quota, and a fetch returns at \
             most that much.",
        ),
        int("controller.quota.window.num", 11)
            .at_least(1)
            .doc("Number of windows of controller_mutation_rate that a client can use in one burst."),
        int("controller.quota.window.size.seconds", 1).at_least(1).doc("Length of a controller mutation quota window."),
        int("connection.failed.authentication.delay.ms", 100)
            .at_least(0)
            .doc("Delay before responding to a failed authentication, to slow down password guessing."),
        // Authentication and authorization.
        boolean("dohle.secure", false).flag("--secure").doc(
            "Whether to lock a new or single-node cluster: PLAINTEXT listeners become SASL_SSL, ACLs are enforced, and \
             an admin user is created. If not set, this is true when dohle.secret.file is set, unless an authorizer or \
             a listener that is not PLAINTEXT is configured.",
        ),
        unset("dohle.secret.file", ValueType::Text).allow(Constraint::NotEmpty).flag("--secret-file").doc(
            "Path of the cluster's secret file. If set, other nodes must have the same secret, and the admin port \
             requires a login. If not set, cluster.secret in the data directory is used if it exists.",
        ),
        boolean("dohle.audit.enable", true)
            .doc("Whether the node records logins, denials and changes in its audit log."),
        unset("dohle.audit.dir", ValueType::Text)
            .allow(Constraint::NotEmpty)
            .doc("Directory of the audit log, which no other node may use. Defaults to audit in the data directory."),
        long("dohle.audit.segment.bytes", 8 * MIB).at_least(4 * KIB).doc(
            "Size at which the audit log starts a new file. At most an eighth of dohle.audit.retention.bytes is used.",
        ),
        long("dohle.audit.retention.bytes", 256 * MIB).at_least(64 * KIB).doc(
            "Maximum size of the audit log. Above it, the principals that occupy the most space lose their oldest \
             events.",
        ),
        long("dohle.audit.retention.ms", 90 * DAY)
            .at_least(1)
            .doc("How long a node keeps the events of its audit log."),
        list("dohle.certificate.hosts", "").allow(HOST).doc(
            "Additional host names and IP addresses for the node's generated certificate, such as those of a load \
             balancer that clients bootstrap from.",
        ),
        list("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512")
            .one_of(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"])
            .kafka_default("GSSAPI")
            .doc("SASL mechanisms that clients may use. Kerberos (GSSAPI) is not supported."),
        unset("sasl.jaas.config", ValueType::Password)
            .doc("SASL login configuration in JAAS syntax. For SASL/PLAIN, it defines the users of a listener."),
        long("connections.max.reauth.ms", 0).doc("Time after which a SASL client must reauthenticate, or 0 for never."),
        int("sasl.server.max.receive.size", 512 * KIB).doc(
            "Maximum size of a message before a login. Dohle never allows more than 4 KiB, or 32 KiB for a token.",
        ),
        list("sasl.oauthbearer.expected.audience", "")
            .doc("Accepted audiences of OAuth tokens. If empty, only tokens without an audience are accepted."),
        unset("sasl.oauthbearer.expected.issuer", ValueType::Text).doc("Required issuer of OAuth tokens."),
        unset("sasl.oauthbearer.jwks.endpoint.url", ValueType::Text)
            .doc("URL of the key set (JWKS) that verifies the signatures of OAuth tokens. It must use https or file."),
        long("sasl.oauthbearer.jwks.endpoint.refresh.ms", HOUR).doc("Interval between refreshes of the OAuth key set."),
        long("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", 100)
            .doc("Initial backoff after a failure to fetch the OAuth key set."),
        long("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 10 * SECOND)
            .doc("Maximum backoff between attempts to fetch the OAuth key set."),
        int("sasl.oauthbearer.clock.skew.seconds", 30)
            .doc("Tolerated clock difference between the OAuth token issuer and the broker."),
        class(
            "sasl.oauthbearer.jwt.validator.class",
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
        )
        .doc("Java class that validates OAuth tokens."),
        unset("sasl.server.callback.handler.class", ValueType::Class)
            .doc("Java class that handles SASL callbacks when the broker authenticates a client."),
        text("sasl.oauthbearer.sub.claim.name", "sub").doc("OAuth token claim that holds the user name."),
        text("ssl.principal.mapping.rules", "DEFAULT")
            .doc("Rules, in Kafka's syntax, that map the name in a client certificate to a user name."),
        text("security.inter.broker.protocol", "PLAINTEXT").doc(
            "Any value other than PLAINTEXT requires dohle.secret.file, with which nodes authenticate each other and \
             encrypt their traffic.",
        ),
        text("authorizer.class.name", "").doc(
            "Set to org.apache.kafka.metadata.authorizer.StandardAuthorizer to enforce ACLs. If empty, every client \
             has full access unless the cluster is secured.",
        ),
        text("super.users", "").doc("Users with full access, as semicolon-separated User:NAME entries."),
        unset("create.topic.policy.class.name", ValueType::Class).doc("Java class that can reject new topics."),
        unset("alter.config.policy.class.name", ValueType::Class).doc("Java class that can reject config changes."),
        boolean("allow.everyone.if.no.acl.found", false)
            .doc("Whether the authorizer lets every user access a resource that has no ACLs."),
        unset("delegation.token.secret.key", ValueType::Password)
            .doc("Secret for delegation tokens, identical on every node. If not set, the tokens are disabled."),
        long("delegation.token.max.lifetime.ms", 7 * DAY)
            .at_least(1)
            .doc("Maximum lifetime of a delegation token, including renewals."),
        long("delegation.token.expiry.time.ms", DAY)
            .at_least(1)
            .doc("Time after which a delegation token expires unless it is renewed."),
        long("delegation.token.expiry.check.interval.ms", HOUR)
            .at_least(1)
            .doc("Interval between checks for expired delegation tokens."),
    ],
);

pub(super) const PER_BROKER: &[Key] = &scoped(
    Scope::PerBroker,
    [
        text("dohle.quorum.member", "auto").one_of(&["auto", "always", "never"]).doc(
            "Whether this controller is a quorum voter: always, never, or auto (if the quorum needs more voters).",
        ),
        class("principal.builder.class", "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder")
            .doc("Java class that derives the principal of a client."),
        text("ssl.client.auth", "none")
            .one_of(&["none", "requested", "required"])
            .doc("Whether clients must present a TLS certificate."),
        list("ssl.enabled.protocols", "TLSv1.2,TLSv1.3")
            .one_of(&["TLSv1.2", "TLSv1.3"])
            .doc("TLS versions that clients may use."),
        list("ssl.cipher.suites", "").doc("Cipher suites that clients may use. If empty, any secure suite is allowed."),
        unset("ssl.keystore.location", ValueType::Text)
            .doc("PEM or PKCS12 file with the broker's private key and certificates. It is reloaded when it changes."),
        unset("ssl.keystore.password", ValueType::Password).doc("Password of a PKCS12 key store and of its key."),
        unset("ssl.keystore.key", ValueType::Password).doc("Private key of the broker, as inline PEM."),
        unset("ssl.keystore.certificate.chain", ValueType::Password).doc("Broker's certificate chain, as inline PEM."),
        unset("ssl.key.password", ValueType::Password).doc("Password of the private key, if it is encrypted."),
        unset("ssl.truststore.location", ValueType::Text)
            .doc("PEM or PKCS12 file with the CAs that sign client certificates. It is reloaded when it changes."),
        unset("ssl.truststore.password", ValueType::Password).doc("Password of a PKCS12 trust store."),
        unset("ssl.truststore.certificates", ValueType::Password).doc("Trusted CA certificates, as inline PEM."),
    ],
);

pub(super) const CLUSTER_WIDE: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        boolean("dohle.auto.rebalance.enable", false)
            .doc("Whether partitions move to a new broker automatically, without running `dohle rebalance apply`."),
        long("dohle.metadata.max.bytes", 128 * MIB).at_least(1).doc(
            "Size of the cluster's metadata beyond which new topics, partitions, settings, users and grants are \
             refused. Failovers, deletions and revocations are never refused.",
        ),
        long("dohle.tenant.max.partitions", 200_000).at_least(1).doc(
            "Number of partitions that all users together may own. Those that were created with admin.token, or \
             while the cluster was open, do not count.",
        ),
        long("dohle.topic.delete.grace.ms", 3_600_000).at_least(0).doc(
            "How long a deleted topic's files are kept, so that `dohle topic restore` can bring it back. A nearly \
             full disk drops its copies early. With 0, files are deleted at once. A change affects only later \
             deletions.",
        ),
        int("dohle.quorum.voters", 3).allow(Constraint::Within(1, MAX_INITIAL_VOTERS as i64)).doc(
            "Number of voters in the controller quorum. Nodes with the controller role fill free slots automatically, \
             two at a time, because an even number of voters does not tolerate more failures.",
        ),
        int("max.connections", INT_MAX)
            .at_least(0)
            .doc("Connection limit per broker. Extra clients wait. Lowering the limit closes the idlest connections."),
        int("max.connections.per.ip", INT_MAX)
            .at_least(0)
            .doc("Maximum connections from one IP address. Further connections are closed."),
        text("max.connections.per.ip.overrides", "")
            .allow(OVERRIDES)
            .doc("Connection limits for specific addresses, as comma-separated ADDRESS:COUNT pairs."),
        int("max.connection.creation.rate", INT_MAX)
            .at_least(0)
            .doc("Maximum new connections per second on a broker. Further connections are delayed."),
    ],
);
