//! All size limits and timeouts, each with its reason. An unbounded resource that is missing here is a bug.

mod admin;
mod history;
mod lab;
mod schemas;
mod share;

use std::time::Duration;

pub(crate) use admin::*;
pub(crate) use history::*;
pub(crate) use lab::*;
pub(crate) use schemas::*;
pub(crate) use share::*;

/// The size to which a leader's cache of recent records shrinks once they are committed. It is small so that appends
/// keep reusing memory that is in the CPU cache. Consumers read older records from the page cache.
pub(crate) const MAX_COMMITTED_TAIL_BYTES: usize = 64 * 1024;

/// Total memory that a node uses to cache the newest records of its logs. Older records are read from the files.
pub(crate) const MAX_TAIL_BYTES: usize = 256 * 1024 * 1024;

/// Capacity of a worker's job queue. A longer queue would only hide that the disk cannot keep up.
pub(crate) const MAX_QUEUED_JOBS: usize = 1024;

/// How long a node waits for the first byte of a connection from another node. That byte names the traffic type.
/// An overloaded node can pause for over a second between connecting and writing. A long wait is safe, because
/// `MAX_PEER_HANDSHAKES` bounds the waiting connections.
pub(crate) const LANE_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of accepted connections queued for a server. Further ones wait in the kernel's backlog.
pub(crate) const MAX_QUEUED_CONNECTIONS: usize = 64;

/// Bytes of recent Raft entries cached in memory, so that replication does not read them from disk.
pub(crate) const MAX_RAFT_TAIL_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of entries that one read of the Raft log fetches from the store.
pub(crate) const MAX_RAFT_READ_ENTRIES: usize = 1024;

/// Maximum bytes of entries per Raft append or per metadata frame sent to a broker, unless one entry is larger. This is
/// small enough to cross a slow link in time, and large enough to keep a fast link busy.
pub(crate) const MAX_RAFT_APPEND_BYTES: usize = 256 * 1024;

/// Raft appends of at least this size use a separate connection, so that they do not delay heartbeats.
pub(crate) const MIN_RAFT_BULK_BYTES: usize = 32 * 1024;

/// After a call times out, a peer that responded within this period is considered slow rather than dead.
pub(crate) const SLOW_PEER_GRACE: Duration = Duration::from_millis(500);

/// The lowest expected transfer rate between controllers, used to extend the timeout of large Raft requests.
pub(crate) const MIN_RAFT_BYTES_PER_SECOND: u64 = 128 * 1024;

/// Chunk size for sending a snapshot to another controller.
pub(crate) const RAFT_SNAPSHOT_CHUNK_BYTES: usize = 128 * 1024;

/// How long a snapshot transfer to another controller may make no progress before it times out.
pub(crate) const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The lowest expected rate at which a controller installs a snapshot, used to extend `SNAPSHOT_STALL_TIMEOUT`.
pub(crate) const MIN_INSTALL_BYTES_PER_SECOND: u64 = 1024 * 1024;

/// Maximum size of a message between nodes. Metadata entries are far smaller, so no valid peer exceeds it.
pub(crate) const MAX_PEER_MESSAGE_BYTES: usize = 32 * 1024 * 1024;

/// Maximum size of a record batch, and so the upper bound of `max.message.bytes`. A batch is replicated in one message,
/// which delays all other partitions on the same connection.
pub const MAX_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// Maximum size of a message from a leader to a follower. Old logs may hold batches above `MAX_BATCH_BYTES`, and
/// rejecting such a batch would break the connection between the two brokers repeatedly.
pub(crate) const MAX_REPLICATION_MESSAGE_BYTES: usize = i32::MAX as usize;

/// Maximum number of connections to the peer port in each phase of the handshake: the greeting, and TLS. Older ones are
/// dropped to make room, so this must exceed the number that the nodes of a large cluster open at the same moment.
pub(crate) const MAX_PEER_HANDSHAKES: usize = 512;

/// Timeout of the TLS handshake on the peer port.
pub(crate) const PEER_TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum time between two log lines about the same kind of failure to authenticate another node.
pub(crate) const PEER_REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of peer secrets in a secret file. A rotation needs two, and the rest allow for unfinished rotations.
pub(crate) const MAX_PEER_SECRETS: usize = 4;

/// How often a node rereads its secret file. File notifications would miss the symlink swaps of Kubernetes.
pub(crate) const SECRET_RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The lifetime of the generated certificate authority. It is long, because every client must be told of a new one.
pub(crate) const CA_LIFETIME: Duration = Duration::from_hours(20 * 365 * 24);

/// The lifetime of the certificate that a node issues to itself.
pub(crate) const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(90 * 24);

/// The age at which a node replaces its own certificate. It is early enough not to trigger expiry alerts.
pub(crate) const CERTIFICATE_RENEWAL_AGE: Duration = Duration::from_hours(30 * 24);

/// How long before its creation a generated certificate becomes valid, for clients whose clocks are slow.
pub(crate) const CERTIFICATE_BACKDATING: Duration = Duration::from_hours(24);

/// Backoff after `accept` fails. Without free file descriptors, an immediate retry would only waste CPU.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Capacity of the active controller's command queue. Senders wait while the queue is full.
pub(crate) const MAX_QUEUED_COMMANDS: usize = 1024;

/// Maximum number of commands batched into one entry of the metadata log.
pub(crate) const MAX_COMMANDS_PER_ENTRY: usize = 512;

/// Once a metadata log entry has this size, no more commands are added to it. A single command may be larger.
pub(crate) const MAX_ENTRY_BYTES: usize = 1024 * 1024;
/// Maximum size of one command's records. An entry too large for a peer message would block the quorum forever.
pub const MAX_COMMAND_BYTES: usize = MAX_PEER_MESSAGE_BYTES / 2;

/// Backoff after a Raft leader fails to become the active controller, or fails to write an entry.
pub(crate) const ACTIVATION_RETRY: Duration = Duration::from_millis(20);

/// When the Raft leader dies, voters start elections one after another, this far apart (a few round trips).
pub(crate) const ELECTION_STAGGER: Duration = Duration::from_millis(25);

/// Backoff before reconnecting to another voter.
pub(crate) const VOTER_RECONNECT: Duration = Duration::from_millis(20);

/// Timeout for connecting to another voter.
pub(crate) const VOTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Leadership is not transferred to a voter that has not responded to the leader for this long.
pub(crate) const MAX_TRANSFER_TARGET_SILENCE: Duration = Duration::from_millis(500);

/// A Raft leader stops telling brokers that it is the leader if no quorum has responded for this long.
pub(crate) const MAX_QUORUM_ACK_AGE: Duration = Duration::from_secs(1);

/// A voter that has had no contact with the leader for this long counts as absent from the quorum.
pub(crate) const MAX_VOTER_SILENCE: Duration = Duration::from_secs(1);

/// A controller warns brokers that its metadata may be stale after this long without proof that it is current.
pub(crate) const MAX_STALENESS: Duration = Duration::from_secs(1);

/// A learner may become a voter if it lags by at most this many Raft entries, which it can copy quickly.
pub(crate) const MAX_LEARNER_LAG: u64 = 1_000;

/// How often the active controller checks whether the voter set should change.
pub(crate) const VOTER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node with the controller role asks to join the quorum.
pub(crate) const QUORUM_JOIN_INTERVAL: Duration = Duration::from_secs(1);

/// How long a voter that is leaving the quorum waits for a replacement to join and copy the metadata log.
pub const VOTER_REPLACEMENT_WAIT: Duration = Duration::from_secs(5);

/// How long a stopping leader waits for the leadership transfer to complete.
pub const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stopping broker keeps redirecting clients to the new leaders. If it only closed their connections, the
/// clients would have to discover the new leaders themselves.
pub(crate) const SHUTDOWN_LINGER: Duration = Duration::from_millis(300);

/// How long a stopping broker waits for in-flight responses. Long-polling consumers always have a request open.
pub(crate) const SHUTDOWN_DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a stopping broker waits for the controllers to receive its shutdown notice.
pub(crate) const SHUTDOWN_NOTICE_TIMEOUT: Duration = Duration::from_millis(300);

/// Maximum number of metadata log entries that a controller streams to a broker at once.
pub(crate) const MAX_FEED_ENTRIES: u64 = 64;

/// Maximum number of metadata records in one snapshot frame. A record is at most about 50 kB.
pub(crate) const MAX_SNAPSHOT_FRAME_RECORDS: usize = 64;

/// How long a controller's metadata stream to a broker may be idle before the controller sends a keepalive.
pub(crate) const FEED_KEEPALIVE: Duration = Duration::from_secs(1);

/// How long a broker keeps reading metadata from a possibly stale controller before switching to another. Switching
/// sooner may not help, because all controllers may be stale while none is active.
pub(crate) const MIN_SUBSCRIPTION: Duration = Duration::from_secs(1);

/// Capacity of the controller's queue of broker session events. Each session reserves a slot for its close event.
pub(crate) const MAX_QUEUED_SESSION_EVENTS: usize = 16 * 1024;

/// Timeout for connecting to the port of a node that may be dead.
pub(crate) const PORT_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two probes of a node's port, because a restarting process refuses connections for a moment.
pub(crate) const PORT_PROBE_PAUSE: Duration = Duration::from_millis(10);

/// Delay before probing a node's port again, if the connection to the node broke but the port was still open. The node
/// may have died anyway: the kernel can close a dead process's listening socket after its other sockets.
pub(crate) const PORT_PROBE_RETRY: Duration = Duration::from_millis(10);

/// Timeout for checking whether another node is alive, in timer ticks. Ticks are counted instead of elapsed time, so
/// that the other node does not appear dead just because this process was paused.
pub(crate) const PROBE_TICKS: u32 = 20;
pub(crate) const PROBE_TICK: Duration = Duration::from_millis(20);

/// Maximum number of concurrent liveness probes. Needing more suggests that this node's own network has failed.
pub(crate) const MAX_PROBES: usize = 16;

/// Timeout for a seed node's response during cluster bootstrap.
pub(crate) const SEED_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a cluster's only seed node waits before bootstrapping a new cluster. The node may be a wiped member of an
/// existing cluster. If so, that cluster contacts it during the wait, as Raft retries at least every 500 ms.
pub(crate) const SOLE_SEED_WAIT: Duration = Duration::from_secs(1);

/// How many ids of deleted topics the metadata remembers (1.6 MB in a snapshot). Once an id is forgotten, brokers
/// cannot tell that the topic was deleted, so they move its leftover replicas aside instead of deleting them.
pub(crate) const MAX_TOPIC_TOMBSTONES: usize = 100_000;

/// How many deleted topics can be restored, and how many partitions they may have in total. They stay in the metadata,
/// and a broker needs several syncs to set each replica aside. Beyond these limits, the oldest are purged.
pub(crate) const MAX_RESTORABLE_TOPICS: usize = 1_000;
pub(crate) const MAX_RESTORABLE_PARTITIONS: usize = 10_000;

/// How often the active controller looks for expired deleted topics, and a broker that keeps some checks its disks.
pub(crate) const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A broker has deleted topics purged when less than this percentage of a disk and less than `PURGE_FREE_BYTES` are
/// free, or if the disk would fill within `PURGE_LEAD_CHECKS` checks. The margin lasts until their files are deleted.
pub(crate) const PURGE_FREE_PERCENT: u64 = 10;
pub(crate) const PURGE_FREE_BYTES: u64 = 5 * 1024 * 1024 * 1024;
pub(crate) const PURGE_LEAD_CHECKS: u64 = 10;

/// A broker that lags by more entries than this receives a metadata snapshot instead of the log.
pub(crate) const MAX_FEED_REPLAY_ENTRIES: u64 = 10_000;

/// Maximum number of partitions listed in one log message. The rest are only counted.
pub(crate) const MAX_LOGGED_PARTITIONS: usize = 10;

/// Limits on logging: the number of rejected partitions per request, and the length of a client-supplied name.
pub(crate) const MAX_LOGGED_REJECTIONS: u8 = 10;
pub(crate) const MAX_LOGGED_NAME_CHARS: usize = 255;

/// Pause between two rounds of querying all seed nodes.
pub(crate) const SEED_RETRY: Duration = Duration::from_millis(50);

/// How often a node queries the seed nodes for the controllers' addresses while no Raft leader is known. A normal
/// election finishes within this interval.
pub(crate) const REDISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// Delay between successive voters' attempts to bootstrap the cluster, so that the attempts do not compete.
pub(crate) const BOOTSTRAP_STAGGER: Duration = Duration::from_secs(2);

/// How long a starting node keeps client connections waiting before closing them, so that clients try other nodes.
pub(crate) const MAX_STARTUP_HOLD: Duration = Duration::from_secs(5);

/// How often a node logs what it is still waiting for.
pub(crate) const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of initial voters. A larger Raft quorum would be slower and no safer.
pub(crate) const MAX_INITIAL_VOTERS: usize = 15;

/// Maximum number of partitions created per request, as in Kafka. Huge metadata entries delay all other entries.
pub(crate) const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;

/// How long leader elections avoid a broker that has just restarted. Clients that failed to connect while it was down
/// may still be backing off. librdkafka waits up to 10 s, and resets its backoff after 10 s without a retry.
pub(crate) const RESTART_COOLDOWN: Duration = Duration::from_secs(15);

/// Maximum leader changes per step of a preferred leader election, so that brokers and clients can keep up.
pub(crate) const MAX_ELECTIONS_PER_DECISION: usize = 2_000;

/// How often the active controller checks for partitions to return to their preferred leader, unless
/// `leader.imbalance.check.interval.seconds` is set.
pub(crate) const REBALANCE_INTERVAL: Duration = Duration::from_secs(5);

/// The longest time for which a throttled replication stream is postponed.
pub(crate) const MAX_THROTTLE_DELAY: Duration = Duration::from_millis(100);

/// Number of partitions of an internal topic whose replication factor is raised at the same time.
pub(crate) const REASSIGNMENT_BATCH_SIZE: usize = 50;

/// Pause between the steps of a preferred leader election.
pub(crate) const REBALANCE_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of producers tracked per partition, as clients can choose any producer id. Above this limit, the
/// longest-idle producers are evicted, unless they have an open transaction or an uncommitted batch.
pub(crate) const MAX_PRODUCERS_PER_PARTITION: usize = 10_000;

/// How long a producer may keep retrying a batch: the `delivery.timeout.ms` of Kafka's clients.
pub(crate) const PRODUCER_RETRY_WINDOW_MS: u64 = 120_000;

/// Maximum number of rejected batches that a connection remembers in order to stop later batches overtaking them.
pub(crate) const MAX_SEQUENCE_GAPS: usize = 4_096;

/// Timeout for one attempt to send a command to a controller that is not known to be the active one.
pub(crate) const COMMAND_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a broker waits for an active controller before it reports that there is none.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Backoff before retrying a request to a controller.
pub(crate) const CONTROLLER_RETRY: Duration = Duration::from_millis(20);

/// A broker reconnects, possibly to another controller, if its metadata stream or session is silent for this long.
pub(crate) const FEED_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker prefers other controllers if one has not responded to heartbeats for this long.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(600);

/// Interval between a broker's heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Capacity of the queue of outgoing messages in a heartbeat session between a broker and a controller.
pub(crate) const MAX_QUEUED_SESSION_MESSAGES: usize = 8;

/// How long a broker is suspected to be dead after a connection to it broke, unless newer information arrives.
pub(crate) const SUSPICION_MS: u64 = 1_000;

/// How long a fenced broker is still advertised, so that its clients can learn the new leaders and coordinators. Kafka
/// takes this long to detect a dead broker, and clients rely on that.
pub(crate) const FENCED_ADVERTISE_MS: u64 = 9_000;

/// How long a follower holds client requests after the leader dies, in case the follower becomes the new leader.
pub(crate) const MAX_PARKED: Duration = Duration::from_millis(300);

/// Bytes of batches that one partition holds while it waits for a leader. Further batches are rejected.
pub(crate) const MAX_PARKED_BYTES: usize = 4 * 1024 * 1024;

/// How long a Metadata request waits if a leader may be dead. This allows for an election on a busy machine.
pub(crate) const METADATA_ELECTION_WAIT: Duration = Duration::from_millis(500);

/// How long a Metadata request is delayed in case a partition leader has just died. A client may notice the failure
/// slightly earlier than this broker does.
pub(crate) const METADATA_SUSPICION_WAIT: Duration = Duration::from_millis(10);

/// How long a Metadata request waits for an unfenced broker, for example after startup. A response without brokers is
/// useless, but a long wait would keep the client from trying other nodes.
pub(crate) const METADATA_BROKER_WAIT: Duration = Duration::from_secs(5);

/// How long ListOffsets assumes that this broker's metadata is current after the controller has confirmed it. This
/// reduces controller load. Replacing an unresponsive partition leader takes longer than this interval.
pub(crate) const METADATA_REFRESH_INTERVAL_MS: u64 = 500;

/// How long ListOffsets waits for the active controller to confirm that this broker's metadata is current.
pub(crate) const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// A full log directory becomes usable again once this percentage of its disk, or `MIN_FREE_BYTES`, is free.
pub(crate) const MIN_FREE_PERCENT: u64 = 5;
pub(crate) const MIN_FREE_BYTES: u64 = 64 * 1024 * 1024;

/// A replica that moves to another log directory is copied and synced in steps of this size. The last step, during
/// which the partition waits, is at most twice as large.
pub(crate) const MAX_LOG_MOVE_STEP_BYTES: u64 = 4 << 20;
/// A small file counts as this many bytes of a step, because each file needs a sync.
pub(crate) const LOG_MOVE_FILE_COST: u64 = 256 << 10;
/// A move is abandoned after this many of its steps have failed.
pub(crate) const LOG_MOVE_ATTEMPTS: u32 = 5;

/// Disk space reserved so that the metadata store can open on a full disk. On opening, RocksDB flushes up to 24 MiB of
/// recovered writes and preallocates a 4 MiB manifest. Later it preallocates an 18 MiB write-ahead log.
pub const STORE_RESERVE_BYTES: u64 = 32 * 1024 * 1024;

/// Pause between attempts to reserve disk space for the metadata store while the disk is too full.
pub(crate) const STORE_RESERVE_RETRY: Duration = Duration::from_secs(1);

/// The flush interval for `durability=interval` if `flush.ms` is not set.
pub(crate) const FLUSH_INTERVAL_MS: u64 = 1_000;

/// Threads that open and recover logs, so that one log's disk reads overlap with the validation of another.
pub(crate) const LOG_RECOVERY_THREADS: usize = 4;
/// How long a broker waits for the directories of new partitions to be created before it publishes new metadata.
pub(crate) const MAX_DIRECTORY_WAIT: Duration = Duration::from_millis(250);

/// Pause between two rounds of partition maintenance, so that work which arrives together is batched.
pub(crate) const MAINTENANCE_PAUSE: Duration = Duration::from_millis(100);

/// How long a partition must be idle before it releases its memory and closes its flushed files. Noticing that can take
/// twice as long, and the allocator needs another 10 s, so a node's memory shrinks within a minute after a load.
pub(crate) const PARTITION_IDLE: Duration = Duration::from_secs(20);

/// The periods of `PARTITION_IDLE` before an idle log is flushed, so that an occasional write does not cost an fsync.
pub(crate) const IDLE_PERIODS_PER_FLUSH: u8 = 3;

/// The longest interval between maintenance checks of a non-empty partition, in case the wall clock jumps.
pub(crate) const MAX_MAINTENANCE_INTERVAL_MS: u64 = 3_600_000;

/// How long a broker waits for its registration, and then for a new block of producer ids.
pub(crate) const PRODUCER_IDS_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of tasks waiting to be started on one reactor.
pub const MAX_QUEUED_REACTOR_TASKS: usize = 64;

/// How much a background thread's nice value is raised. It then gets about a tenth of a busy core, so it still makes
/// progress, and soon releases any lock that it shares with other threads.
pub(crate) const BACKGROUND_NICE_INCREMENT: i32 = 10;

/// In-flight requests per Kafka connection. The broker stops reading from a connection at this limit.
pub(crate) const MAX_IN_FLIGHT_REQUESTS: usize = 64;

/// Bytes of in-flight requests and responses per Kafka connection. The broker stops reading at this limit, but a single
/// request or response may exceed it.
pub(crate) const MAX_IN_FLIGHT_BYTES: usize = 32 * 1024 * 1024;

/// Maximum length of a string in a request, as in Kafka. Older protocol versions and coordinator records store the
/// length in 16 bits, so a longer string could not be returned to other clients or written to a log.
pub(crate) const MAX_KAFKA_STRING_BYTES: usize = i16::MAX as usize;

/// Estimated bytes of memory needed to handle one array element of a request. The encoded element may be as small as
/// one byte.
pub(crate) const KAFKA_REQUEST_ENTRY_BYTES: usize = 256;

/// Limit on the estimated memory of a request's arrays (see `kafka_wire/reader.rs`): about 250,000 topics and
/// partitions.
pub(crate) const MAX_DECODED_REQUEST_BYTES: usize = 64 * 1024 * 1024;

/// Maximum size of an encoded message, not counting record batches (`fetch.max.bytes` limits those). This is Kafka's
/// default limit on requests, and holds the metadata of more than a million partitions.
pub(crate) const MAX_KAFKA_MESSAGE_BYTES: usize = 100 * 1024 * 1024;

/// Maximum number of groups per DescribeConfigs request. Even an unknown group adds kilobytes to the response.
pub const MAX_DESCRIBED_GROUP_CONFIGS: usize = 2_000;

/// Maximum number of per-record errors in a Produce response. A compressed record may take only a byte or two, but its
/// error takes hundreds.
pub(crate) const MAX_KAFKA_RECORD_ERRORS: usize = 50_000;

/// Maximum number of appends batched under one partition lock. This exceeds what clients usually have in flight.
pub(crate) const MAX_BATCHED_APPENDS: usize = 64;

/// Threads that decompress large batches. Each thread may hold one decompressed batch in memory.
pub(crate) const DECOMPRESSION_THREADS: usize = 4;

/// Bytes of requests that each Kafka connection may always buffer: one socket read plus a few queued requests.
pub(crate) const REQUEST_ALLOWANCE_BYTES: usize = 192 * 1024;

/// Size of the memory pool for requests. A Kafka connection draws on it once the connection buffers more than
/// `REQUEST_ALLOWANCE_BYTES`, and waits if the pool is empty.
pub(crate) const MAX_REQUEST_MEMORY_BYTES: usize = 256 * 1024 * 1024;

/// Response memory shared by all Kafka connections. When it is used up, each connection gets one response at a time and
/// reads are kept small.
pub(crate) const MAX_RESPONSE_MEMORY_BYTES: usize = 512 * 1024 * 1024;
/// Bytes of unsent responses that each Kafka connection may hold even if shared response memory is exhausted.
pub(crate) const RESPONSE_ALLOWANCE_BYTES: usize = 1 << 20;

/// How long a Kafka connection may wait for memory in the middle of a request. Waiting connections already hold memory,
/// so they could deadlock without this timeout.
pub(crate) const REQUEST_MEMORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The base timeout for receiving a request, regardless of its size.
pub(crate) const KAFKA_FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest rate at which a large request must arrive.
pub(crate) const MIN_REQUEST_BYTES_PER_SECOND: usize = 1024;

/// How often the broker checks whether a Kafka connection is idle or slow.
pub(crate) const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Hard limit on Kafka connections per broker, regardless of `max.connections`.
pub(crate) const MAX_KAFKA_CONNECTIONS: usize = 1_000_000;

/// Upper bound on the timeout that a client may request for an operation that needs the active controller.
pub(crate) const MAX_COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// A fetch session that was used within this time is not evicted. Kafka uses the same value.
pub(crate) const FETCH_SESSION_EVICTION: Duration = Duration::from_secs(120);

/// Total partitions in all fetch sessions, at about 500 bytes each. Further clients are served without a session.
pub(crate) const MAX_FETCH_SESSION_PARTITIONS: usize = 1_000_000;

/// Number of client quota buckets, of up to 500 bytes each, above which new client ids share their user's bucket.
pub(crate) const MAX_QUOTA_BUCKETS: usize = 20_000;
/// Client ids that agree in this many bytes share the bucket of a default quota. An id can be 32 KiB long.
pub(crate) const MAX_QUOTA_CLIENT_ID_BYTES: usize = 255;
/// Minimum time between two searches for unused quota buckets, each of which visits all buckets.
pub(crate) const QUOTA_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection's first request may be held in memory because of a quota. Most clients give up after 30 s.
pub(crate) const MAX_QUOTA_HOLD: Duration = Duration::from_secs(30);
/// Minimum time between two log lines about the same kind of quota. The metrics count every throttled request.
pub(crate) const THROTTLE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long a configuration change waits for an active controller. These requests carry no timeout.
pub(crate) const ALTER_CONFIGS_TIMEOUT_MS: i32 = 30_000;

/// Maximum number of protocols that a classic group member may offer. Selecting a common one takes quadratic time.
pub(crate) const MAX_GROUP_PROTOCOLS: usize = 64;

/// Maximum size of a classic group member's metadata, which is kept until the member leaves. Much larger metadata would
/// not fit in a record of the coordinator's log.
pub(crate) const MAX_GROUP_MEMBER_BYTES: usize = 1024 * 1024;

/// A request that adds at most this many bytes to a group counts as small. This fits a subscription to hundreds of
/// topics. Part of the `dohle.group.member.memory.bytes` budget is reserved for small requests.
pub(crate) const MAX_SMALL_MEMBER_BYTES: usize = 64 * 1024;

/// Minimum time between two warnings that the memory for group members is exhausted. Rejected clients retry quickly.
pub(crate) const GROUP_MEMORY_WARNING_INTERVAL_MS: u64 = 60_000;

/// Maximum number and total length of a consumer group's distinct subscription patterns. When topics change, the
/// coordinator compiles and matches every pattern while holding its lock. Most groups have at most two.
pub(crate) const MAX_GROUP_PATTERNS: usize = 16;
pub(crate) const MAX_GROUP_PATTERN_BYTES: usize = 64 * 1024;

/// Maximum length of each string in a group event, such as a client's reason for leaving. Java clients truncate their
/// reasons to about the same length.
pub(crate) const MAX_GROUP_EVENT_TEXT_BYTES: usize = 255;

/// The number of recent events that a broker keeps of each group. This covers a few rebalances and fits on a screen.
pub(crate) const MAX_EVENTS_PER_GROUP: usize = 20;

/// Maximum memory for the recent events of all groups on a broker. Clients can create any number of groups.
pub(crate) const MAX_GROUP_HISTORY_BYTES: usize = 16 * 1024 * 1024;

/// A broker logs at most this many group events per interval, so that clients cannot flood its log.
pub(crate) const MAX_LOGGED_GROUP_EVENTS: usize = 200;
pub(crate) const GROUP_EVENT_LOG_INTERVAL_MS: u64 = 10_000;

/// Maximum number of members that `dohle explain group` lists. A large group may be waiting for thousands.
pub(crate) const MAX_EXPLAINED_MEMBERS: usize = 10;

/// Maximum number of member ids per group that have been assigned but not yet used to join.
pub(crate) const MAX_PENDING_GROUP_MEMBERS: usize = 10_000;

/// How long a coordinator waits for its records to commit before responding: Kafka's `offsets.commit.timeout.ms`.
pub(crate) const COORDINATOR_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a FindCoordinator request waits for a live leader.
pub(crate) const FIND_COORDINATOR_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for a coordinator that is being loaded.
pub(crate) const COORDINATOR_LOAD_TIMEOUT_MS: u64 = 1_000;

/// Bytes of log that a coordinator replays per acquisition of its lock.
pub(crate) const COORDINATOR_REPLAY_BYTES: usize = 1024 * 1024;

/// Maximum number of uncommitted records per coordinator. Further writes are rejected.
pub(crate) const MAX_UNCOMMITTED_RECORDS: i64 = 100_000;

/// How often a follower of a coordinator's partition replays new records, to be ready to take over.
pub(crate) const STANDBY_REPLAY_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a Kafka request between brokers. It is longer than a coordinator may take to load and commit.
pub(crate) const PEER_REQUEST_TIMEOUT: Duration =
    Duration::from_millis(2 * COORDINATOR_LOAD_TIMEOUT_MS).saturating_add(COORDINATOR_COMMIT_TIMEOUT);

/// Maximum number of transactions whose markers are written concurrently. Further transactions are queued.
pub(crate) const MAX_COMPLETING_TRANSACTIONS: usize = 256;

/// Maximum number of partitions in one request to write transaction markers.
pub(crate) const MAX_MARKERS_PER_REQUEST: usize = 1_000;

/// Backoff before retrying failed transaction markers. It doubles from the minimum to the maximum.
pub(crate) const MIN_MARKER_BACKOFF: Duration = Duration::from_millis(20);
pub(crate) const MAX_MARKER_BACKOFF: Duration = Duration::from_millis(500);

/// How long the first request that needs an internal topic waits for an active controller to create it.
pub(crate) const INTERNAL_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for more brokers to join a new cluster before placing the replicas of an internal topic.
pub(crate) const INTERNAL_TOPIC_BROKER_WAIT: Duration = Duration::from_secs(5);

/// How long a request about the quorum waits for an active controller. These requests carry no timeout.
pub(crate) const KAFKA_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request waits for a missing topic to be created automatically.
pub(crate) const KAFKA_AUTO_CREATE_TIMEOUT_MS: i32 = 2_000;
/// Requests that the built-in client may queue for sending on one connection.
pub(crate) const MAX_CLIENT_QUEUED_REQUESTS: usize = 64;

/// Maximum in-flight Produce requests per connection of the built-in producer. A broker remembers only this many
/// batches per producer and partition, so more requests could cause undetected duplicates.
pub(crate) const MAX_IN_FLIGHT_PRODUCE_REQUESTS: usize = 5;

/// The largest response that the built-in client accepts. One large batch can exceed the requested fetch size.
pub(crate) const MAX_CLIENT_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

/// Capacity of the built-in producer's input queue, in records.
pub(crate) const MAX_PRODUCER_QUEUED_RECORDS: usize = 64 * 1024;

/// Bytes of undelivered keys and values that the built-in producer buffers.
pub(crate) const MAX_PRODUCER_BUFFER_BYTES: usize = 64 * 1024 * 1024;

/// The built-in consumer's fetch size limits, in bytes: one per broker and one per partition.
pub(crate) const MAX_CONSUMER_FETCH_BYTES: i32 = 4 * 1024 * 1024;
pub(crate) const MAX_CONSUMER_PARTITION_BYTES: i32 = 1024 * 1024;

/// The size of one batch after a console command has decompressed it. A reader holds one such batch at a time.
pub(crate) const MAX_READER_BATCH_BYTES: usize = 32 * 1024 * 1024;
/// The records that a console command prints and commits at once. A chunk ends with the record that reaches a limit.
/// The limits keep the encoding of a gRPC message short, because it happens on Raft's thread.
pub(crate) const MAX_READER_CHUNK_RECORDS: usize = 2_000;
pub(crate) const MAX_READER_CHUNK_BYTES: usize = 256 * 1024;

/// Fetched chunks that the built-in consumer buffers for its caller. Fetching pauses at this limit.
pub(crate) const MAX_CONSUMER_CHUNKS: usize = 64;
/// Maximum bytes of records per replication connection that are sent but not yet processed by the follower.
pub(crate) const REPLICATION_CREDIT_BYTES: u32 = 16 * 1024 * 1024;

/// Maximum bytes of records in one replication frame, unless a single batch is larger. This is large enough to make the
/// overhead per frame negligible, and small enough for many partitions to share a connection fairly.
pub(crate) const REPLICATION_FRAME_BYTES: usize = 1024 * 1024;
/// Maximum bytes per message in throttled replication. Smaller messages hold up client requests for less time.
pub(crate) const REPLICATION_THROTTLED_FRAME_BYTES: usize = 128 * 1024;

/// HTTP/2 window sizes for replication, large enough that `REPLICATION_CREDIT_BYTES` is the only flow limit.
pub(crate) const REPLICATION_STREAM_WINDOW_BYTES: u32 = REPLICATION_CREDIT_BYTES;
pub(crate) const REPLICATION_CONNECTION_WINDOW_BYTES: u32 = 2 * REPLICATION_STREAM_WINDOW_BYTES;

/// HTTP/2 frame size on a replication connection. A follower must copy records that span several frames, so one frame
/// holds a batch of the default `message.max.bytes`, which is slightly more than 1 MiB.
pub(crate) const REPLICATION_HTTP2_FRAME_BYTES: u32 = (1024 + 64) * 1024;

/// A replication connection is pinged after being idle for this long.
pub(crate) const REPLICATION_KEEPALIVE: Duration = Duration::from_secs(1);
/// A replication connection is closed if a ping gets no response for this long.
pub(crate) const REPLICATION_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for two brokers to connect and complete the replication handshake.
pub(crate) const REPLICATION_HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Backoff before a follower reconnects to a leader. It doubles from the minimum to the maximum.
pub(crate) const MIN_REPLICATION_BACKOFF_MS: u64 = 20;
pub(crate) const MAX_REPLICATION_BACKOFF_MS: u64 = 1_000;

/// How long a follower keeps a connection that has no open streams.
pub(crate) const REPLICATION_LINGER: Duration = Duration::from_secs(10);

/// Maximum number of partitions that may wait to start replicating on one connection.
pub(crate) const MAX_PENDING_STREAM_OPENS: usize = 1024;

/// Maximum number of partitions in one frame of acknowledgements or high watermarks.
pub(crate) const MAX_PARTITIONS_PER_FRAME: usize = 4096;

/// How long a high watermark update may be delayed to batch it with other updates or with records.
pub(crate) const WATERMARK_UPDATE_DELAY: Duration = Duration::from_millis(10);
/// The size of a SASL response that the client accepts. SCRAM messages have a few hundred bytes.
pub(crate) const MAX_CLIENT_LOGIN_RESPONSE_BYTES: usize = 64 * 1024;

/// How long a connection stays open after a rejected login, unless the client closes it first.
pub(crate) const FAILED_LOGIN_LINGER: Duration = Duration::from_millis(100);
/// The size of a frame from a client that has not logged in. SCRAM and PLAIN messages have a few hundred bytes.
pub(crate) const MAX_SASL_FRAME_BYTES: usize = 4 * 1024;
/// The size of such a frame once the client has chosen OAUTHBEARER. Tokens that list many groups reach 16 KiB.
pub(crate) const MAX_SASL_TOKEN_FRAME_BYTES: usize = 32 * 1024;
/// ApiVersions requests before a login. A client needs a second one if its first version is not supported.
pub(crate) const MAX_API_VERSIONS_BEFORE_LOGIN: usize = 4;
/// The minimum time between two re-authentications of a connection, as in Kafka. It bounds the work that they cause.
pub(crate) const MIN_REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);
/// Password checks that are handed to the worker at once. A queued check runs even if its client has gone.
pub(crate) const MAX_QUEUED_PASSWORD_CHECKS: usize = 4;
/// Password checks of one client address that may be ahead of another address's check. Two keep the worker busy.
pub(crate) const MAX_PASSWORD_CHECKS_PER_ADDRESS: usize = 2;
/// Failed logins that are logged per second, so that an attacker cannot flood the log. The metrics count all of them.
pub(crate) const MAX_LOGIN_FAILURE_LOGS_PER_SECOND: u64 = 10;
/// The size and the download time of an OAuth key set. A real one has a few KiB.
pub(crate) const MAX_KEY_SET_BYTES: usize = 1 << 20;
pub(crate) const KEY_SET_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest wait between two scheduled loads of a key set, so that a setting of 0 does not cause a busy loop.
pub(crate) const MIN_KEY_SET_INTERVAL: Duration = Duration::from_millis(50);
/// How often a token with an unknown key id may cause a reload, so that clients cannot flood the token issuer.
pub(crate) const UNKNOWN_KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// Limits on client-controlled data in a metrics scrape: the number of committed offsets and the group id length.
pub(crate) const MAX_METRIC_OFFSETS: usize = 100_000;
pub(crate) const MAX_METRIC_LABEL_BYTES: usize = 255;
/// How long a scrape waits for the end offsets of other brokers. Prometheus abandons a scrape after 10 s by default.
pub(crate) const METRIC_END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long later scrapes reuse those end offsets, so that frequent scrapes put little load on other brokers.
pub(crate) const METRIC_END_OFFSETS_MAX_AGE: Duration = Duration::from_secs(2);
/// The minimum period of a metric that is a rate or an average. A shorter one would mostly measure the scrape itself.
pub(crate) const MIN_METRIC_WINDOW: Duration = Duration::from_secs(10);

/// A rebalance plan considers the sizes of only the largest partitions, up to this many.
pub(crate) const MAX_REBALANCE_SIZES: usize = 10_000;
/// Maximum number of replica swaps in a rebalance plan. Each swap requires a scan of all partition sizes.
pub(crate) const MAX_REBALANCE_EXCHANGES: usize = 200;
/// A rebalance swaps two replicas only if that evens out their brokers' disk usage by at least this many bytes.
pub(crate) const MIN_REBALANCE_GAIN_BYTES: u64 = 64 << 20;

/// Maximum size of one connection's cache of authorization decisions, which holds about 200 topics. A decision that is
/// not cached takes a few microseconds.
pub(crate) const MAX_DECISION_CACHE_BYTES: usize = 16 << 10;
/// A node logs at most this many denials per interval, and each access at most once, because denied clients retry.
pub(crate) const MAX_LOGGED_DENIALS: usize = 100;
pub(crate) const DENIAL_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Limits on the denied accesses that a node lists: their number, and the length of each one's principal and resource
/// name. Clients choose the names, so these keep the list below 5 MiB.
pub(crate) const MAX_MISSING_ACCESSES: usize = 4_096;
pub(crate) const MAX_MISSING_ACCESS_BYTES: usize = 1_024;

/// How long a Kafka client has to finish TLS and SASL. It leaves a margin, so that connections close within 10 s.
pub(crate) const CLIENT_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(9_500);
/// Kafka clients that may be in a TLS or SASL handshake at once. Each can occupy about 50 KiB, so 100 MiB in total.
pub(crate) const MAX_CLIENT_HANDSHAKES: usize = 2048;
/// The open-file limit below which the handshake slots of all three ports shrink in proportion. Connections without
/// credentials can then hold about 40 % of the file descriptors, which leaves the rest for logs and real clients.
pub(crate) const OPEN_FILES_FOR_ALL_HANDSHAKES: usize = 8192;
/// Bytes that a client may send during a TLS handshake. Java has the same limit for one handshake message.
pub(crate) const MAX_TLS_HANDSHAKE_BYTES: usize = 32 * 1024;
/// Ciphertext that a busy TLS connection buffers in each direction. Four full records share one system call.
pub(crate) const TLS_BUFFER_BYTES: usize = 64 * 1024;
/// How often key stores and trust stores are reread, and how long a changed file must stay the same to be used.
pub(crate) const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const TLS_RELOAD_SETTLE_TIME: Duration = Duration::from_secs(1);
/// Maximum size of a key store or trust store. A bundle of all public CAs has about 250 KiB.
pub(crate) const MAX_KEY_STORE_BYTES: usize = 4 << 20;
/// Maximum PBKDF2 iterations of an encrypted private key, which take about a second. OpenSSL uses 2,048.
pub(crate) const MAX_KEY_DERIVATION_ITERATIONS: u32 = 2_000_000;
/// Combinations of client id and address that a broker remembers for plaintext clients, and the length of each id.
pub(crate) const MAX_PLAINTEXT_CLIENTS: usize = 1000;
pub(crate) const MAX_PLAINTEXT_CLIENT_ID_CHARS: usize = 100;

/// Maximum numbers of ACLs, SCRAM users and quota values in a cluster. Every node keeps all of them in memory. A
/// typical entry takes about 200 bytes.
pub(crate) const MAX_ACLS: usize = 100_000;
pub(crate) const MAX_USERS: usize = 100_000;
pub(crate) const MAX_QUOTAS: usize = 100_000;

/// Maximum length of a stored principal, resource name, host, client id or salt. It fits long certificate subjects.
pub(crate) const MAX_SECURITY_NAME_BYTES: usize = 1024;

/// Maximum number of ACLs, users or quota entities that one request may change. Kafka has the same limit.
pub(crate) const MAX_SECURITY_CHANGES: usize = 10_000;

/// Maximum number of times that one request may compare an ACL with a filter. The controller is blocked meanwhile.
pub(crate) const MAX_ACL_COMPARISONS: usize = 5_000_000;

/// The permitted iteration counts of a SCRAM credential, as in Kafka. The maximum bounds the cost of a password check.
pub(crate) const SCRAM_ITERATIONS_RANGE: std::ops::RangeInclusive<u32> = 4096..=16_384;

/// How long a node keeps authorizing a request again because the ACLs change before the controller receives it.
pub(crate) const REAUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections that the kernel queues for a listener. If the queue overflows, a client waits a second and tries again.
pub(crate) const LISTEN_BACKLOG: u32 = 4096;
