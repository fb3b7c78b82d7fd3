//! Dohle: a Kafka-compatible broker cluster in one binary. This page is the map of its modules.
//!
//! # Overview
//!
//! A cluster is a handful of processes of one program. Some are *controllers*: they agree, by Raft, on one log of facts
//! about the cluster. Some are *brokers*: they follow that log, keep partitions as Kafka's files, copy them from leader
//! to follower over gRPC, and talk Kafka's protocol to clients. Most are both.
//!
//! # Layers
//!
//! A module imports only modules of lower layers. `tests/tidy.rs` checks it by the table in `tests/tidy/rules.rs`. Read
//! from the bottom up, everything a page mentions has been met before.
//!
//! | layer | modules | what is there |
//! |---|---|---|
//! | 0 base | `base` | ids, limits, and the traits behind which the operating system lies |
//! | 1 formats | `config` `record` `rpc` `telemetry` `wire` | bytes and texts to values and back; logs, metrics |
//! | 2 metadata | `metadata` | everything that can become so in a cluster, and the image it makes |
//! | 3 cores | `controller` `coordinator` `replica` | pure state machines: no IO, no clock, no randomness |
//! | 4 storage and network | `host` `log` `net` | the real machine; partitions' files; connections between nodes |
//! | 5 services | `partition` `quorum` `client` | one replica behind its lock; Raft and the active controller |
//! | 6 | `replication` | leaders and followers exchange records over gRPC |
//! | 7 | `broker` | its registration, the metadata it follows, its log dirs and partitions, coordinators |
//! | 8 API | `server` | Kafka, gRPC and HTTP: decode, authorize, ask one service, encode |
//! | 9 assembly | `node` `cli` | a node put together; the command line |
//!
//! The control plane is `controller` (core) and `quorum` (service); the data plane is `replica` (core), `partition`,
//! `replication`, `broker` (services) and `log` (storage). They meet only through `rpc`, also inside one process.
//!
//! # What happens when
//!
//! - **A node starts**: `cli` reads the settings (`config`), makes the world (`host`) and starts a `node`: directory,
//!   ports, quorum, broker, APIs, from the lowest layer up. `node` stops them in the reverse order.
//! - **Produce, acks=all**: `server/kafka/transport/connection.rs` reads frames → `dispatch.rs` → `api/produce.rs`
//!   checks their batches (`record/check.rs`) → `append.rs` puts those to one partition together →
//!   `partition/write/produce.rs`: under
//!   one short lock the core judges (`replica`), the log appends (`log`) → followers are told
//!   (`replication/leader.rs`) ⇢ they append and acknowledge (`replication/follower.rs`) → the high watermark moves,
//!   whoever waited is answered.
//! - **Fetch**: `api/fetch.rs` takes the reader's session out of its cache (`fetch/cache.rs`); it looks only at the
//!   partitions that have news (`fetch/session.rs` → `partition/read/fetch.rs`); the others are watched
//!   (`partition/read/watch.rs`) and say so when their high watermark moves.
//! - **Consumers share a topic in a group**: `api/find_coordinator.rs` names the broker that leads the group's
//!   partition of `__consumer_offsets` (`broker/coordinators/internal_topics.rs` makes it). There, `api/join_group.rs`,
//!   `offset_commit.rs` and the others reach the group through `server/kafka/coordinator/groups.rs` and
//!   `broker/coordinators/requests.rs`; what it decides (`coordinator/group/`) is appended to that partition, and told
//!   when it is committed. The brokers that follow the partition replay it all the time, so that one of them can take
//!   over at once (`broker/coordinators/shard.rs`).
//! - **A producer commits a transaction**: `api/init_producer_id.rs` gives it an id and an epoch, which the coordinator
//!   of its transactional id keeps (`coordinator/transaction/`, run like that of groups). The first batch for a
//!   partition waits until that coordinator knows of it (`broker/transactions/verification.rs` ⇢ `voter_policy.rs`).
//!   `api/end_txn.rs` has the outcome decided; then the leaders of all its partitions append a marker
//!   (`broker/transactions/completion.rs` ⇢ `markers.rs`), which lets `read_committed` consumers go on.
//! - **CreateTopics**: `api/create_topics.rs` → `broker/controller_client/link.rs` ⇢ `server/grpc/controller.rs` →
//!   `quorum/active/decision_loop.rs` decides on a draft (`controller/topics.rs`) → facts become one Raft entry
//!   (`quorum/raft/log.rs`, `quorum/raft/network.rs`) →
//!   committed → `quorum/feed.rs` ⇢ every broker's `metadata_feed.rs` → its `partitions.rs` open logs, lead, follow.
//! - **A broker dies**: its session breaks and its port refuses, or nobody gets an answer from its process
//!   (`quorum/liveness/sessions.rs`, `broker/controller_client/indirect_probe.rs`, judged by `controller/liveness.rs`)
//!   → it is fenced, new leaders are elected (`controller/elections.rs`) in one entry → the feed tells every broker.
//!   Meanwhile clients are held rather
//!   than sent astray (`partition/write/parking.rs`). Was it the active controller, then the same evidence elects
//!   another one first (`quorum/raft/crash_election.rs`).
//! - **A follower lags**: the leader judges it (`in_sync` in `replica/isr.rs`) and proposes to shrink the ISR
//!   (`maybe_change_isr` in `replica/leader.rs` → `broker/controller_client/isr_proposals.rs`); the controller decides
//!   (`controller/isr.rs`), and the leader logs `isr.shrunk`. A follower that is fenced, stops or loses its disk is
//!   taken out by the
//!   controller
//!   itself (`controller/nodes.rs`, `controller/offline.rs`).
//! - **A client is refused a partition**: `partition/error.rs` has all reasons that partitions have (those for
//!   NOT_LEADER_OR_FOLLOWER: `NotLeaderReason`); the event `partition.request_rejected`, at `--log-level debug`, says
//!   which it was, for the first ten of a request. For what else a request is refused, its handler says.
//! - **The log level is changed**: `server/kafka/configs/loggers.rs` → `telemetry/logging.rs`, while the node runs.
//! - **Partitions move**: `controller/planner.rs` plans, for `cli/admin/rebalance.rs` or
//!   `quorum/active/partition_balancer.rs`; the change of the ISR that brings the last new replica in completes a move
//!   (`controller/reassignments.rs`).
//!   Until then it copies on a lane of its own (`replication/follower.rs`), as fast as
//!   `partition/replication/throttle.rs` allows.
//! - **A setting is changed**: `controller/configs.rs` decides, `partition/settings.rs` takes it up. The few that all
//!   nodes must read alike count only in the metadata (`config/cluster_settings.rs`,
//!   `broker/lifecycle/cluster_settings.rs`). A key that nothing reads is declared in `config/ignored_keys.rs`, with
//!   its reason in `config/ignore_reasons.rs`; a new feature takes it from both.
//! - **Controllers come and go**: `quorum/membership/voter_policy.rs` says who should vote,
//!   `quorum/membership/reconciler.rs` has it become so.
//! - **A controller loses its data**: peers check the bootstrap id (`base/ids.rs`), so a wiped seed rejoins
//!   (`quorum/bootstrap/discovery.rs`) or stops (`node/second_cluster.rs`). Brokers set aside replicas that the
//!   metadata does not know (`broker/storage/log_dirs/strays.rs`) until an operator adopts or purges them
//!   (`controller/strays.rs`).
//! - **A release writes something new**: it gets a `FeatureLevel` (`metadata/record.rs`), which is put in force once
//!   every node understands it (`controller/upgrades.rs`).
//! - **A broker stops**: it asks the controller to move its leaderships (`broker/handle.rs`) and redirects clients to
//!   the new leaders for a moment. Then the quorum's leader hands over, and the node stops from the top down.
//! - **A disk fails**: its log dir is given up (`broker/storage/log_dirs.rs`), the replicas in it go offline
//!   (`broker/partitions.rs`), the controller is told (`broker/controller_client/session.rs`) and has others lead them
//!   (`controller/offline.rs`); the node goes on with its other dirs.
//! - **A disk is full**: `partition/maintenance/full_log_dirs.rs` notes it, the controller has others lead what they
//!   can (`controller/nodes.rs`), and leaders wait less for a follower there (`replica/isr.rs`); with room again, it
//!   goes
//!   on where it was.
//! - **A record grows old**: `broker/storage/maintenance.rs` looks at its partition when the time has come; whole
//!   segments go (`log/retention.rs`), or of each key the last record stays (`broker/storage/compaction.rs`,
//!   `log/compaction/`).
//! - **A client may do something**: each handler in `server/kafka/api/` declares in `NEEDS` what it does to what, and
//!   has the request judge by that (`server/kafka/auth/access.rs`). The authorizer is what `node/data.rs` gives to the
//!   Kafka port: one that allows everything yet, and `config/unsupported_security.rs` refuses settings that promise
//!   otherwise.
//! - **A client says who it is**: not yet. An authentication mechanism (SASL PLAIN, SCRAM, OAUTHBEARER; mTLS) belongs
//!   - in the settings: `check_supported` (`config/node_config.rs`) refuses its listeners,
//!     `config/unsupported_security.rs` says that its keys do nothing, `config/node.rs` declares them, and
//!     `config/ignore_reasons.rs` drops an image's first SCRAM users;
//!   - in a new fact for credentials (`metadata/mod.rs` says how), which a new handler of AlterUserScramCredentials
//!     sets and `api/describe_user_scram_credentials.rs` shows;
//!   - in `Bound` (`server/kafka/listener.rs`) and `ListenerContext`, which must carry the protocol of their listener
//!     from `node/data.rs`;
//!   - in two new handlers, of SaslHandshake and SaslAuthenticate, with `Permission::Nothing`, and in `NEVER_REJECTED`
//!     (`tests/it/kafka_api/access.rs`);
//!   - in `Dispatcher::take` (`server/kafka/dispatch.rs`), for a gate ahead of the branch that takes produce requests;
//!   - in `Client` and `origin` (`server/kafka/request/context.rs`), for the principal, and in `ClientAccess`
//!     (`server/kafka/auth/access.rs`), which tells the `Authorizer` of it;
//!   - and on the peer port and the admin port (`server/grpc/admin/topics.rs`), where nobody is authenticated yet.
//! - **Another API is to be served**: `server/kafka/api/mod.rs` lists the files to edit.
//! - **Prometheus asks**: `server/http/metrics.rs` gathers what partitions, connections and metadata count.
//! - **A test of all that**: `tests/it` with real processes and clients; `tests/sim` on a simulated machine, by seed.
//!
//! # Absent on purpose
//!
//! No global state: whatever a module needs is passed to it (but for the log level, and for which bug is planted in
//! builds for the tests that look for those: `base/mutants.rs`). No way around the traits of `base`: only `host`
//! touches files, sockets, threads, clocks and randomness. No lease reads. No unbounded queues. No memory maps.

// Layer 0: knows nothing of the others.
pub mod base;

// Layer 1, formats: bytes <-> values, no state.
pub mod config;
pub mod record;
pub mod rpc;
pub mod telemetry;
pub mod wire;

// Layer 2, what can be so in a cluster: pure.
pub mod metadata;

// Layer 3, cores: pure state machines.
pub mod controller;
pub mod coordinator;
pub mod replica;

// Layer 4, storage and network: IO, no judgement.
pub mod host;
pub mod log;
mod net;

// Layers 5 to 7, services: tasks and locks around the cores.
pub mod broker;
pub mod client;
pub mod partition;
pub mod quorum;
pub mod replication;

// Layer 8, APIs: decode, authorize, ask one service, encode.
pub mod server;

// Layer 9: everything put together.
pub mod cli;
pub mod node;
