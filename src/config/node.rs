//! Who a node is, where it listens, where its data lies and who may talk to it: read when it starts.

use crate::base::ids::ClusterId;
use crate::base::limits::FOUNDERS_MAX;

use super::key::{Allowed, DAY, HOUR, INT_MAX, KIB, Key, Kind, MIB, MINUTE, SECOND, Scope};
use super::key::{boolean, int, list, long, scoped, text, unset};
use super::listener::{Address, PEER_PORT};

const ADDRESS: Allowed = Allowed::Form("HOST:PORT, :PORT or HOST", |text| Address::parse(text, PEER_PORT).is_some());
const DIALABLE: Allowed = Allowed::Form("HOST:PORT or HOST", is_dialable);
const SERVER: Allowed = Allowed::Form("HOST:PORT", is_dialable);
const VOTER: Allowed =
    Allowed::Form("ID@HOST:PORT", |text| text.split_once('@').is_some_and(|(_, address)| is_dialable(address)));
const CLUSTER_ID: Allowed = Allowed::Form("22 characters of A-Z a-z 0-9 - _, the last one A, Q, g or w", |text| {
    text.parse::<ClusterId>().is_ok()
});
const OVERRIDES: Allowed = Allowed::Form("ADDRESS:COUNT with commas between them", |text| {
    let is_pair = |(host, count): (&str, &str)| !host.is_empty() && count.parse::<u32>().is_ok();
    text.is_empty() || text.split(',').all(|item| item.trim().rsplit_once(':').is_some_and(is_pair))
});

fn is_dialable(text: &str) -> bool {
    Address::parse(text, PEER_PORT).is_some_and(|address| !address.is_wildcard())
}

pub(super) const STATIC: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        // Who it is.
        list("process.roles", "broker,controller")
            .one_of(&["broker", "controller"])
            .flag("--roles")
            .doc("What the node does: broker, controller or both. Kafka asks for this line; here both is the default."),
        unset("node.id", Kind::Int).at_least(0).alias(&["broker.id"]).flag("--node-id").doc(
            "The node's number in its cluster. Without it the first node is 1, a seed takes its place in \
            dohle.seeds, and a later node is given one.",
        ),
        unset("dohle.cluster.id", Kind::Text).allow(CLUSTER_ID).doc(
            "The id that a new cluster gets, the same on all nodes that found it; without it that is a random one. A \
            node that has a cluster keeps it, whatever this says.",
        ),
        unset("broker.rack", Kind::Text)
            .doc("Where the broker stands; replicas are spread over racks, and consumers may read from their own."),
        list("dohle.seeds", "").allow(DIALABLE).flag("--seeds").doc(
            "Peer addresses of the nodes that found the cluster together, in the same order everywhere: the first \
             founds it, once all are there. To join a cluster that exists, the address of any node of it is enough. \
             Empty is what controller.quorum.voters or controller.quorum.bootstrap.servers says, and without these it \
             founds a cluster of one node.",
        ),
        list("controller.quorum.voters", "").allow(VOTER).doc(
            "Kafka's way to name the nodes that found the cluster together, as ID@HOST:PORT; dohle.seeds beats it.",
        ),
        list("controller.quorum.bootstrap.servers", "").allow(SERVER).doc(
            "Kafka's way to say where controllers are found at first. dohle.seeds and controller.quorum.voters beat \
             it.",
        ),
        // Where it listens.
        list("listeners", "PLAINTEXT://:9092").flag("--listen").doc(
            "Where Kafka clients connect, as NAME://HOST:PORT; an empty host is every address. A bare HOST:PORT \
            is the listener PLAINTEXT.",
        ),
        list("advertised.listeners", "").flag("--advertise").doc(
            "What clients are told to connect to, as NAME://HOST:PORT; a bare HOST:PORT speaks for the first \
            listener. Empty is what listeners says.",
        ),
        text(
            "listener.security.protocol.map",
            "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        )
        .doc("Which security protocol each listener speaks, as NAME:PROTOCOL with commas between them."),
        list("controller.listener.names", "").unlike_kafka("(required)").doc(
            "Names of listeners that Kafka keeps for controllers. The first of them is where dohle.peer.listen is, if \
            nobody has said; no other is opened.",
        ),
        unset("inter.broker.listener.name", Kind::Text).doc(
            "The listener by which Kafka's brokers reach each other. Here they do not use one, but take its advertised \
            host for each other's, where dohle.peer.advertised leaves that open.",
        ),
        int("dohle.feature.level.max", INT_MAX).at_least(1).doc(
            "The highest feature level that this node says it understands. A cluster is neither founded above it nor \
            upgraded, so that the release of that level can still take this one's place.",
        ),
        list("dohle.lost.log.dir.ids", "").doc(
            "The ids of log dirs whose disks are lost for good. A broker formats an empty log dir only if each log dir \
             of its last run is present or is listed here, so that an unmounted volume is not taken for a new disk.",
        ),
        int("dohle.quorum.election.timeout.ms", 600).at_least(300).doc(
            "The minimum time without a leader after which a controller stands for election. The timeout grows \
             automatically with the latency of disks and links.",
        ),
        int("dohle.quorum.request.timeout.ms", 1_000).at_least(100).doc(
            "The minimum timeout of a request from one controller to another. The timeout grows automatically with \
             the latency of disks and links.",
        ),
        int("dohle.quorum.snapshot.entries", 10_000).at_least(1).doc(
            "The number of metadata log entries between two snapshots. A controller keeps twenty times as many \
             entries in its log.",
        ),
        long("dohle.quorum.lost.after.ms", 5 * MINUTE)
            .at_least(1)
            .doc("After how long without a word a controller gives its vote to another node that is there."),
        unset("dohle.peer.listen", Kind::Text).allow(ADDRESS).flag("--peer-listen").doc(
            "Where the other nodes of the cluster connect: Raft, metadata, sessions and replication. Without it \
            that is the listener that Kafka keeps for controllers or, without one, port 9093 where the first of \
            listeners is, or at every address if one of them is.",
        ),
        unset("dohle.peer.advertised", Kind::Text).allow(DIALABLE).doc(
            "What the other nodes are told to connect to. Without it that is what advertised.listeners says of the \
            listener that Kafka keeps for controllers, else dohle.peer.listen or, where that is every address, the \
            node's own entry in dohle.seeds, the host that clients are told, or the machine's \
            address in its network.",
        ),
        unset("dohle.admin.listen", Kind::Text).allow(ADDRESS).flag("--admin-listen").doc(
            "Where administrators and probes connect: gRPC and health. Without it that is port 9094, or the next one \
            that is free, where the first of listeners is, or at every address if one of them is.",
        ),
        // Where its data lies.
        unset("dohle.data.dir", Kind::Text).allow(Allowed::NotEmpty).flag("--data-dir").doc(
            "The folder of the node's identity and the cluster's metadata. Without it that is metadata.log.dir, the \
            first of log.dirs or, where neither is set, ./dohle-data.",
        ),
        unset("metadata.log.dir", Kind::Text)
            .allow(Allowed::NotEmpty)
            .doc("Kafka's name for the folder of the cluster's metadata; dohle.data.dir beats it."),
        list("log.dirs", "")
            .alias(&["log.dir"])
            .unlike_kafka("/tmp/kafka-logs")
            .doc("Folders of partitions. Empty is the folder log under dohle.data.dir."),
        // Connections.
        int("socket.request.max.bytes", 100 * MIB).at_least(1).doc("The largest request that is read from a client."),
        long("connections.max.idle.ms", 10 * MINUTE).doc("After how long without a request a connection is closed."),
        int("connection.failed.authentication.delay.ms", 100)
            .at_least(0)
            .doc("How long the answer to a failed authentication is held back, to slow guessing down."),
        // Who may talk to it.
        long("connections.max.reauth.ms", 0).doc("After how long a SASL client must authenticate again; 0 is never."),
        int("sasl.server.max.receive.size", 512 * KIB)
            .doc("The largest message that is read from a client before it has authenticated."),
        list("sasl.oauthbearer.expected.audience", "")
            .doc("Audiences of which an OAuth token must name one; empty accepts every audience."),
        unset("sasl.oauthbearer.expected.issuer", Kind::Text).doc("The issuer an OAuth token must name."),
        unset("sasl.oauthbearer.jwks.endpoint.url", Kind::Text)
            .doc("Where the keys are found that OAuth tokens are signed with."),
        long("sasl.oauthbearer.jwks.endpoint.refresh.ms", HOUR).doc(
            "How often the keys of OAuth tokens are read \
            again.",
        ),
        long("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", 100)
            .doc("How long to wait after the first failure to read the keys of OAuth tokens."),
        long("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 10 * SECOND)
            .doc("How long to wait at most between attempts to read the keys of OAuth tokens."),
        int("sasl.oauthbearer.clock.skew.seconds", 30)
            .doc("By how much the clocks of the token's issuer and the broker may differ."),
        text("sasl.oauthbearer.scope.claim.name", "scope").doc("The claim of an OAuth token that lists its scopes."),
        text("sasl.oauthbearer.sub.claim.name", "sub").doc("The claim of an OAuth token that names the user."),
        text("ssl.principal.mapping.rules", "DEFAULT")
            .doc("How the name in a client's certificate becomes a user's name, in Kafka's rule language."),
        text("security.inter.broker.protocol", "PLAINTEXT")
            .doc("The security protocol by which nodes reach each other."),
        text("authorizer.class.name", "")
            .doc("The class that checks access, as Kafka names it; empty leaves everything open to everyone."),
        text("super.users", "").doc("Users that may do everything, as User:NAME with semicolons between them."),
        unset("create.topic.policy.class.name", Kind::Class).doc("A class that may refuse new topics."),
        unset("alter.config.policy.class.name", Kind::Class).doc("A class that may refuse changes of configuration."),
        boolean("allow.everyone.if.no.acl.found", false)
            .doc("Whether a resource without any ACL is open to everyone when access is checked."),
        unset("delegation.token.secret.key", Kind::Password)
            .doc("The secret that delegation tokens are made with, the same on every node; without it there are none."),
        long("delegation.token.max.lifetime.ms", 7 * DAY)
            .at_least(1)
            .doc("How long a delegation token may be renewed."),
        long("delegation.token.expiry.time.ms", DAY)
            .at_least(1)
            .doc("How long a delegation token is valid without being renewed."),
        long("delegation.token.expiry.check.interval.ms", HOUR)
            .at_least(1)
            .doc("How often expired delegation tokens are removed."),
    ],
);

pub(super) const PER_BROKER: &[Key] = &scoped(
    Scope::PerBroker,
    [
        text("dohle.quorum.member", "auto").one_of(&["auto", "always", "never"]).doc(
            "Whether a node with the controller role votes in the quorum: if there is a place for it, always or never.",
        ),
        list("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512")
            .one_of(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"])
            .unlike_kafka("GSSAPI")
            .doc("The SASL mechanisms that clients may use. Kerberos (GSSAPI) is not among them."),
        unset("sasl.jaas.config", Kind::Password)
            .doc("A login module in Kafka's JAAS syntax. Per listener and mechanism, it lists the users of PLAIN."),
        text("ssl.client.auth", "none")
            .one_of(&["none", "requested", "required"])
            .doc("Whether clients show a certificate."),
        list("ssl.enabled.protocols", "TLSv1.2,TLSv1.3")
            .one_of(&["TLSv1.2", "TLSv1.3"])
            .doc("The versions of TLS that clients may use."),
        list("ssl.cipher.suites", "").doc("The cipher suites that clients may use; empty is every safe one."),
        text("ssl.keystore.type", "PEM").one_of(&["PEM"]).unlike_kafka("JKS").doc(
            "The format of the key and its certificates. Java's key stores are not read; openssl turns a \
            PKCS12 file into PEM.",
        ),
        unset("ssl.keystore.location", Kind::Text).doc("The PEM file with the broker's private key and certificates."),
        unset("ssl.keystore.key", Kind::Password).doc("The broker's private key itself, as PEM."),
        unset("ssl.keystore.certificate.chain", Kind::Password).doc("The broker's certificates themselves, as PEM."),
        unset("ssl.key.password", Kind::Password).doc("What the private key is encrypted with, if it is."),
        text("ssl.truststore.type", "PEM")
            .one_of(&["PEM"])
            .unlike_kafka("JKS")
            .doc("The format of the trusted certificates. Java's trust stores are not read."),
        unset("ssl.truststore.location", Kind::Text)
            .doc("The PEM file with the certificates that clients' certificates must descend from."),
        unset("ssl.truststore.certificates", Kind::Password).doc("The trusted certificates themselves, as PEM."),
    ],
);

pub(super) const CLUSTER_WIDE: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        boolean("dohle.auto.rebalance.enable", false)
            .doc("Whether a broker that joins gets its share of partitions by itself, as by `dohle rebalance apply`."),
        int("dohle.quorum.voters", 3).allow(Allowed::Within(1, FOUNDERS_MAX as i64)).doc(
            "How many controllers vote. Nodes with the controller role take free places by themselves, two at a time, \
            because an even number survives no more failures.",
        ),
        int("max.connections", INT_MAX)
            .at_least(0)
            .doc("How many connections a broker holds; more wait until one closes. Lowered, it ends the idlest."),
        int("max.connections.per.ip", INT_MAX)
            .at_least(0)
            .doc("How many connections one address may hold; more are closed."),
        text("max.connections.per.ip.overrides", "")
            .allow(OVERRIDES)
            .doc("Other limits for some addresses, as ADDRESS:COUNT with commas between them."),
        int("max.connection.creation.rate", INT_MAX)
            .at_least(0)
            .doc("How many connections a broker accepts per second; more have to wait."),
    ],
);
