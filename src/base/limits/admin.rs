//! The limits and timeouts of the admin port and the command line.

use std::ops::RangeInclusive;
use std::time::Duration;

/// `Records/Consume` calls on one node. Each holds a decompressed batch, and a fetch response from each broker.
pub(crate) const MAX_RECORD_READERS: usize = 16;
pub(crate) const MAX_RECORD_READERS_PER_USER: usize = 4;

/// The length of the text that a search looks for.
pub(crate) const MAX_SEARCH_TEXT_BYTES: usize = 1024;

/// A search that does not follow stops at either of these, so that one request cannot read a whole disk.
pub(crate) const MAX_SEARCH_BYTES: u64 = 1024 * 1024 * 1024;
pub(crate) const MAX_SEARCH_TIME: Duration = Duration::from_secs(60);

/// How often a search reports its progress.
pub(crate) const SEARCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The size of one `Records/Produce` call. It leaves room for a record of twice the default `max.message.bytes`.
pub(crate) const MAX_ADMIN_PRODUCE_BYTES: usize = 2 * 1024 * 1024;
pub(crate) const MAX_ADMIN_PRODUCE_RECORDS: usize = 4_000;

/// Record headers in one such call. An empty header has 2 bytes in the request, but takes 56 bytes of memory.
pub(crate) const MAX_ADMIN_PRODUCE_HEADERS: usize = 64 * 1024;

/// `Records/Produce` calls in progress on one node, and producers that the node keeps for further calls.
pub(crate) const MAX_ADMIN_PRODUCE_CALLS: usize = 16;
pub(crate) const MAX_ADMIN_PRODUCE_CALLS_PER_USER: usize = 8;

/// The delivery timeout of such a call. With one request that is still in flight, it fits in `ADMIN_REQUEST_TIMEOUT`.
pub(crate) const ADMIN_PRODUCE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a node reuses a caller's producer, so that frequent calls do not each use up a producer id.
pub(crate) const ADMIN_PRODUCER_LIFETIME: Duration = Duration::from_secs(60);

/// A message of a history listing ends at this size. One broker failure may change 100,000 partitions.
pub(crate) const MAX_LOG_MESSAGE_BYTES: usize = 128 * 1024;

/// The topics or partitions in one message of a past state. Each takes at most a few hundred bytes.
pub(crate) const MAX_STATE_ITEMS: usize = 1_000;

/// The changes that a summary spells out, and the length of each, so that it stays one line.
pub(crate) const MAX_SUMMARY_ITEMS: usize = 3;
pub(crate) const MAX_SUMMARY_ITEM_CHARS: usize = 200;

/// The longest period whose ISR expansions are merged into one entry, and how long a follower waits for more of them.
pub(crate) const MAX_MERGED_EXPANSIONS_MS: i64 = 5 * 60 * 1_000;
pub(crate) const EXPANSION_MERGE_DELAY: Duration = Duration::from_secs(1);

/// How long `dohle metadata log` and `dohle events` wait for the history before they show a change without its origin.
pub(crate) const MAX_LOG_FOLLOW_DELAY: Duration = Duration::from_secs(5);
pub(crate) const EVENTS_FOLLOW_DELAY: Duration = Duration::from_millis(250);

/// Followers on one node that read the history, in total and for one user. Each holds an image of its own. Further
/// followers get changes without their origins.
pub(crate) const MAX_HISTORY_FOLLOWERS: usize = 16;
pub(crate) const MAX_HISTORY_FOLLOWERS_PER_USER: usize = 4;

/// A follower's pause after it has lost the history, and after further failures.
pub(crate) const LOG_FOLLOW_RECONNECT: Duration = Duration::from_millis(100);
pub(crate) const LOG_FOLLOW_RETRY: Duration = Duration::from_secs(5);

/// How far the time of a past state may be in the future, because the caller's clock may be ahead.
pub(crate) const MAX_FUTURE_QUERY_MS: i64 = 5_000;

/// The period that `dohle events` shows by default.
pub(crate) const DEFAULT_EVENTS_AGE_MS: i64 = 60 * 60 * 1_000;

/// One user's share of `MAX_EVENT_READERS`.
pub(crate) const MAX_EVENT_READERS_PER_USER: usize = 16;

/// Maximum number of clients that watch a node's events at the same time.
pub(crate) const MAX_EVENT_READERS: usize = 64;

/// How long a node tries to get the quorum status from the active controller. It is longer than an election.
pub(crate) const QUORUM_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node waits for another node's security state. Two such waits and a controller command fit in
/// `ADMIN_REQUEST_TIMEOUT`.
pub(crate) const SECURITY_SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long there must be no active controller before a node warns, so that normal elections cause no warning.
pub(crate) const NO_CONTROLLER_WARNING: Duration = Duration::from_secs(3);

/// How often cluster health is checked for clients that watch it.
pub(crate) const HEALTH_POLL: Duration = Duration::from_secs(1);

/// How often cluster health is checked while no controller is active.
pub(crate) const NO_CONTROLLER_POLL: Duration = Duration::from_millis(50);

/// Connect and response timeouts of admin commands. They allow for a node that waits for an active controller.
pub(crate) const ADMIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a node waits for a leader's log sizes. A frozen broker delays `dohle topic list` by this much.
pub(crate) const LOG_STATS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Partitions that a leader measures before it lets other tasks run, which takes about a millisecond.
pub(crate) const LOG_STATS_PARTITIONS_PER_YIELD: usize = 1_024;

/// Requests for log sizes that an admin port serves at once. Each holds about 200 bytes for each partition.
pub(crate) const MAX_LOG_STATS_READERS: usize = 16;
pub(crate) const MAX_LOG_STATS_READERS_PER_USER: usize = 4;

/// Messages of a listing that a worker builds at once. Raft's thread encodes them without yielding.
pub(crate) const LISTING_CHUNK_MESSAGES: usize = 1_024;

/// Clients whose traffic a broker counts separately, and the part of a client id that it keeps.
pub(crate) const MAX_TRACKED_CLIENTS: usize = 10_000;
pub(crate) const MAX_TRACKED_CLIENT_ID_BYTES: usize = 255;

/// The durations for which brokers measure their clients. The longest fits in `ADMIN_REQUEST_TIMEOUT`.
pub(crate) const CLIENT_MEASUREMENT_TIME: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(10);

/// How long a broker keeps the counters of a client without connections. It exceeds the longest measurement.
pub(crate) const CLOSED_CLIENT_RETENTION: Duration = Duration::from_secs(15);

/// The clients in one report, from a broker or an admin port. Reports are merged on the thread that also runs Raft.
pub(crate) const MAX_REPORTED_CLIENTS: usize = 200;

/// Measurements that an admin port runs at once, in total and for one user. Each holds a connection to every broker,
/// and about 50 bytes there for each client.
pub(crate) const MAX_CLIENT_MEASUREMENTS: usize = 16;
pub(crate) const MAX_CLIENT_MEASUREMENTS_PER_USER: usize = 4;

/// How long a node waits for a broker's traffic counters. It is shorter than the interval at which charts poll them.
pub(crate) const BROKER_TRAFFIC_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests for traffic counters that an admin port serves at once. Each holds a connection to every broker.
pub(crate) const MAX_TRAFFIC_READERS: usize = 16;
pub(crate) const MAX_TRAFFIC_READERS_PER_USER: usize = 8;

/// The upper bounds of the buckets in which brokers report produce latencies. All releases must use the same ones.
pub(crate) const PRODUCE_LATENCY_BOUNDS_SECONDS: [f64; 31] = [
    0.0001, 0.00015, 0.0002, 0.0003, 0.0005, 0.0007, 0.001, 0.0015, 0.002, 0.003, 0.005, 0.007, 0.01, 0.015, 0.02,
    0.03, 0.05, 0.07, 0.1, 0.15, 0.2, 0.3, 0.5, 0.7, 1.0, 1.5, 2.0, 3.0, 5.0, 7.0, 10.0,
];

/// The time for each of the two steps of trimming a topic, planning and deleting. Both fit in one relayed operation.
pub(crate) const TRIM_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a topic restore waits for partition leaders. The caller must get its result within `ADMIN_REQUEST_TIMEOUT`.
pub(crate) const RESTORE_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keys in one request of the `Configs` service. Each is looked up on the thread that also runs Raft.
pub(crate) const MAX_ADMIN_CONFIG_KEYS: usize = 100;

/// Rows of a listing that a command holds before it prints them. A table of up to this many rows is fully aligned.
pub(crate) const PRINTED_ROWS_PER_BATCH: usize = 1_000;

/// How long a command waits for settings that it can do without. `dohle config explain` must work without a cluster.
pub(crate) const CONFIG_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an admin command waits for one node in `--admin` before it also tries the next. A frozen node delays the
/// command by this much, and a node that is only slow can still be selected.
pub(crate) const ADMIN_FAILOVER_DELAY: Duration = Duration::from_millis(500);

/// Admin connections that are in their handshake, or have not authenticated to a locked port. Each holds less than
/// 1 MiB. A further connection closes the oldest one from the address that has the most.
pub(crate) const MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS: usize = 128;

/// How long such a connection may stay open. A health probe needs a few milliseconds.
pub(crate) const ADMIN_LOGIN_TIMEOUT: Duration = Duration::from_secs(9);

/// The size of an admin request's headers. It leaves room for a large OAuth token.
pub(crate) const MAX_ADMIN_HEADER_BYTES: u32 = 16 * 1024;

/// Request bytes that an admin connection may send before a handler reads them, for example during a login.
pub(crate) const ADMIN_CONNECTION_WINDOW_BYTES: u32 = 128 * 1024;

/// Concurrent requests on one admin connection. It exceeds `MAX_EVENT_READERS`, whose error is clearer than a wait.
pub(crate) const MAX_ADMIN_STREAMS: u32 = 100;

/// Authenticated connections to a locked admin port, in total and for one user. Those with `admin.token` do not count.
pub(crate) const MAX_ADMIN_CONNECTIONS: usize = 1_024;
pub(crate) const MAX_ADMIN_CONNECTIONS_PER_USER: usize = 64;

/// Response bytes that an admin port has not written yet, in total and for one user. A share fits two large records.
pub(crate) const MAX_UNREAD_ADMIN_BYTES: usize = 256 * 1024 * 1024;
pub(crate) const MAX_UNREAD_ADMIN_BYTES_PER_USER: usize = 64 * 1024 * 1024;

/// The memory that an unwritten frame takes in addition to its data, so that tiny frames cannot evade that limit.
pub(crate) const ADMIN_FRAME_OVERHEAD_BYTES: usize = 512;

/// The size up to which a response's first frame is exempt from that limit, so that a caller learns the result of a
/// change. The limits on connections and streams bound the number of such frames.
pub(crate) const SMALL_ADMIN_RESPONSE_BYTES: usize = 4 * 1024;

/// The size from which a frame may be the start of a long list. tonic ends a frame of streamed items at this size.
pub(crate) const LARGE_ADMIN_FRAME_BYTES: usize = 32 * 1024;

/// Responses with such a frame that is not written yet, in total and for one user. Each may hold the rest of its list.
pub(crate) const MAX_UNREAD_LARGE_RESPONSES: usize = 128;
pub(crate) const MAX_UNREAD_LARGE_RESPONSES_PER_USER: usize = 16;

/// How long an admin caller may leave a response unread, a ping unanswered, or records uncommitted. It allows for a
/// person who reads in a pager, and is the default of a Kafka consumer's `max.poll.interval.ms`.
pub(crate) const ADMIN_STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Requests on one admin connection that wait for a password or token check. The checks run one after another.
pub(crate) const MAX_WAITING_ADMIN_LOGINS: usize = 8;

/// Token checks of the admin port that run at once, so that Kafka clients can still log in.
pub(crate) const MAX_CONCURRENT_ADMIN_TOKEN_CHECKS: usize = 2;

/// How long the admin port remembers a correct password, so that it need not hash it for every request.
pub(crate) const ADMIN_PASSWORD_CACHE_TIME: Duration = Duration::from_secs(60);

/// Passwords in that cache. Only correct ones are stored, so an attacker cannot fill it.
pub(crate) const MAX_CACHED_ADMIN_PASSWORDS: usize = 1_024;

/// How often an open admin stream is authenticated again, which ends it once its token has expired. A change to the
/// metadata triggers a check immediately.
pub(crate) const ADMIN_STREAM_RECHECK: Duration = Duration::from_secs(1);

/// How long the admin port keeps authorizing a request again because the ACLs change before the controller receives it.
/// It is well below `ADMIN_REQUEST_TIMEOUT`, so that the caller learns the reason for a failure.
pub(crate) const ADMIN_REAUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The size of an admin request that is kept in memory for such a retry. tonic has the same limit for each message.
pub(crate) const MAX_ADMIN_REQUEST_BYTES: usize = 4 << 20;

/// The size of an admin request about groups, transactions or settings. Decoding one can take 25 times as much memory.
pub(crate) const MAX_RELAYED_REQUEST_BYTES: usize = 256 * 1024;

/// Request bodies that one user may send to a locked admin port at once. Further ones wait.
pub(crate) const MAX_ADMIN_BODIES_PER_USER: usize = 4;

/// The size of a gRPC health or reflection request, which names one service or symbol. Health checks need no login.
pub(crate) const MAX_ADMIN_LOOKUP_BYTES: usize = 1024;

/// Kafka connections that a broker serves for admin callers, in total and for one caller address. A request uses a few
/// per broker. They do not count against `max.connections`, so an operator can still inspect a broker that is full.
pub(crate) const MAX_RELAYED_CONNECTIONS: usize = 1_024;
pub(crate) const MAX_RELAYED_CONNECTIONS_PER_ADDRESS: usize = 256;

/// The size of the header that opens such a connection, and of the reply. It fits the longest principal.
pub(crate) const MAX_RELAY_HEADER_BYTES: usize = 4 * super::MAX_SECURITY_NAME_BYTES;

/// Requests about groups, transactions or settings that an admin port runs at once, because each holds the brokers'
/// responses in memory. Further ones wait.
pub(crate) const MAX_RELAYED_OPERATIONS: usize = 16;

/// Such requests that run or wait, in total and for one user. Each holds its decoded message. Further ones fail.
pub(crate) const MAX_RELAYED_REQUESTS: usize = 64;
pub(crate) const MAX_RELAYED_REQUESTS_PER_USER: usize = 8;

/// How long such a request may wait and run. It is below `ADMIN_REQUEST_TIMEOUT`, so that the caller gets the error.
pub(crate) const RELAYED_OPERATION_TIMEOUT: Duration = Duration::from_secs(14);

/// The groups or topics that one such request may name, and the length of an id for which it suggests a similar one.
pub(crate) const MAX_RELAYED_NAMES: usize = 1_000;
pub(crate) const MAX_SUGGESTED_ID_BYTES: usize = 256;

/// The groups or partitions that an error message or a log event about such a request lists. The rest are counted.
pub(crate) const MAX_LISTED_CHANGES: usize = 20;

/// The budget for decoding the assignments or the subscriptions of one group, whose bytes its members choose. An entry
/// costs `KAFKA_REQUEST_ENTRY_BYTES`, so this allows about 250,000 partitions or topics, which take about 10 MB.
pub(crate) const MAX_DECODED_GROUP_BYTES: usize = 64 * 1024 * 1024;

/// How long such a request spends on each lookup for a group's lag. What it has not found by then is shown as unknown.
pub(crate) const LAG_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long it retries a step while coordinators or partition leaders are changing.
pub(crate) const RELAY_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum time between two log lines about failed admin logins, so that an attacker cannot flood the log.
pub(crate) const ADMIN_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Explanations that an admin port computes at once, in total and for one user. Each may visit every partition.
pub(crate) const MAX_EXPLANATIONS: usize = 8;
pub(crate) const MAX_EXPLANATIONS_PER_USER: usize = 4;

/// How long an explanation searches the metadata history, when after the request the search ends at the latest, and how
/// long the request waits for it. Nodes may be frozen, so a partial result must arrive within seconds.
pub(crate) const EXPLAIN_SEARCH_TIME: Duration = Duration::from_secs(3);
pub(crate) const EXPLAIN_SEARCH_DEADLINE: Duration = Duration::from_millis(4_500);
pub(crate) const EXPLAIN_HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// How far back an explanation looks for restarts and changes of settings, and how many of them it lists.
pub(crate) const EXPLAIN_RECENT_MS: i64 = 24 * 60 * 60 * 1000;
pub(crate) const MAX_EXPLAINED_CHANGES: usize = 5;

/// The causes of unhealthy partitions, and the unhealthy nodes, that an explanation lists.
pub(crate) const MAX_EXPLAINED_CAUSES: usize = 20;

/// The number of recent failovers whose election time the active controller reports. The console shows fewer.
pub(crate) const MAX_ELECTION_TIMES: usize = 16;
