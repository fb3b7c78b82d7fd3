//! Every bound of the system, with its reason: what is not listed here is not bounded, and that is a bug.

/// How many of its last bytes a log without followers keeps in memory: consumers there want the last few records, and
/// the page cache has the rest at no cost. Keeping more would make every append write to memory that is cold.
pub const TAIL_BYTES_ALONE_MAX: usize = 64 * 1024;

/// What the ends of all logs take of a node's memory together. A follower that needs more finds it in the page cache.
pub const TAIL_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Jobs that may wait for one worker. More would only hide that the disk cannot keep up.
pub const WORKER_QUEUE_JOBS_MAX: usize = 1024;

/// How long a new connection to the peer port may take to say which lane it is for.
pub const LANE_GREETING_MS_MAX: u64 = 1_000;

/// Accepted connections that may wait for their server; further ones wait in the kernel.
pub const ACCEPTED_CONNECTIONS_QUEUE_MAX: usize = 64;

/// Bytes of recent Raft entries kept in memory, where replication reads them without a disk.
pub const RAFT_TAIL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Entries that one read of the Raft log fetches from the store.
pub const RAFT_READ_ENTRIES_MAX: usize = 1024;

/// Bytes of entries that one append to another controller, or one frame of the metadata feed, carries; a single entry
/// may be larger. Little enough to get over a slow link in time, and enough that a fast one is not idle.
pub const RAFT_APPEND_BYTES_MAX: usize = 256 * 1024;

/// Bytes from which on an append takes a connection of its own, so that heartbeats do not wait behind it.
pub const RAFT_BULK_BYTES_MIN: usize = 32 * 1024;

/// For how long after its last answer a connection whose calls time out counts as slow, and not as dead.
pub const PEER_SLOW_MS_MAX: u64 = 500;

/// ... and how fast its bytes must get there.
pub const RAFT_BYTES_PER_SECOND_MIN: u64 = 128 * 1024;

/// Bytes of a snapshot for another controller that are sent at once.
pub const RAFT_SNAPSHOT_PART_BYTES: usize = 128 * 1024;

/// How long a snapshot may stand still on its way to another controller.
pub const RAFT_SNAPSHOT_STALL_MS_MAX: u64 = 3_000;

/// How fast another controller must install a snapshot, once that time is over.
pub const RAFT_INSTALLED_BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

/// Bytes of one message between nodes; metadata entries are far below, and what is above is not from one of us.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bytes of one batch of records, and so the most that `max.message.bytes` can be: a follower gets it in one message,
/// which all other partitions on its way have to wait for.
pub const BATCH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bytes of one message from a leader to its follower. A log may hold larger batches, from before they were bounded,
/// and one that did not pass would end the connection between the two brokers again and again.
pub const REPLICATION_MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Connections to the peer port that may not have said yet which lane they are for.
pub const PEER_GREETINGS_MAX: usize = 64;

/// Pause after a connection could not be accepted: with no file descriptors left, trying at once only burns a core.
pub const ACCEPT_RETRY_MS: u64 = 50;

/// Commands that may wait for the active controller; senders of further ones wait until there is room.
pub const COMMANDS_QUEUE_MAX: usize = 1024;

/// Commands that one entry of the metadata log answers.
pub const COMMANDS_PER_ENTRY_MAX: usize = 512;

/// Bytes of facts after which an entry of the metadata log takes no further command. One command may exceed it ...
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// ... up to this: an entry that no message between nodes can carry would stop the quorum for ever.
pub const COMMAND_BYTES_MAX: usize = PEER_MESSAGE_BYTES_MAX / 2;

/// Pause after a Raft leader failed to become the active controller, or to write an entry as such, before it tries
/// again.
pub const ACTIVATION_RETRY_MS: u64 = 20;

/// How long a voter waits for each one before it to be elected in a dead leader's place: some round trips.
pub const ELECTION_STAGGER_MS: u64 = 25;

/// Pause before a connection to another voter that broke off, or could not be made, is made again.
pub const FELLOW_REDIAL_MS: u64 = 20;

/// How long a connection to another voter may take.
pub const FELLOW_DIAL_MS_MAX: u64 = 1_000;

/// A voter that has said nothing to its leader for so long is not handed the leadership.
pub const HEIR_SILENCE_MS_MAX: u64 = 500;

/// How long ago a quorum may have confirmed a Raft leader that still tells brokers that it leads.
pub const RULE_CONFIRMED_MS_MAX: u64 = 1_000;

/// A voter that its leader has not heard for so long, or that has not heard a leader, does not take part in the quorum.
pub const VOTER_SILENCE_MS_MAX: u64 = 1_000;

/// How old what a controller has applied may be before it tells brokers that others may know more.
pub const FRESH_MS_MAX: u64 = 1_000;

/// How many entries a learner may lack and still become a voter: it gets them before its vote is needed.
pub const LEARNER_LAG_MAX: u64 = 1_000;

/// How often the active controller looks whether other nodes should vote.
pub const VOTERS_REVIEW_MS: u64 = 200;

/// How often a node with the controller role asks for a place among the controllers.
pub const PLACE_ASKED_MS: u64 = 1_000;

/// How long a controller that is not to vote any more waits for another node to take its place: long enough for one to
/// ask and to get the metadata log.
pub const HEIR_AWAITED_MS: u64 = 5_000;

/// How long a leader that stops waits for another to take over.
pub const HAND_OVER_MS_MAX: u64 = 500;

/// How long a broker that stops goes on telling clients who leads now: a connection that closes says nothing, and they
/// would have to find out.
pub const FAREWELL_MS: u64 = 300;

/// How long a broker that stops waits for answers that are under way to its clients. Who waits for new records has a
/// request open all the time.
pub const LAST_ANSWERS_MS_MAX: u64 = 300;

/// How long a broker that stops waits for the controllers to hear its goodbye.
pub const GOODBYE_MS_MAX: u64 = 300;

/// Entries that a subscriber of the metadata feed is sent at once.
pub const FEED_ENTRIES_MAX: u64 = 64;

/// Facts of a snapshot in one frame; a fact holds some 50 kB at most.
pub const FEED_SNAPSHOT_FACTS_MAX: usize = 64;

/// How long a feed may be quiet before it says that there is no news.
pub const FEED_QUIET_MS_MAX: u64 = 1_000;

/// How long a broker stays at least with the feed of a controller that may lack news: while there is no active
/// controller, all of them do.
pub const FEED_STAY_MS_MIN: u64 = 1_000;

/// Events of sessions that may wait to be counted. Every open session keeps one place, so that its end is never lost.
pub const SESSION_EVENTS_QUEUE_MAX: usize = 16 * 1024;

/// How long a probe of a node that may be dead waits for its port.
pub const PROBE_MS_MAX: u64 = 500;

/// Pause between two probes: a process that is being replaced refuses for a moment.
pub const PROBE_PAUSE_MS: u64 = 10;

/// Pause before a node is probed again whose stream broke off, but whose port did not refuse: the system closes what a
/// dead process had open one after the other, and its port may be the last.
pub const PROBE_AGAIN_MS: u64 = 10;

/// How long one node waits for another to prove that its process runs: so many of its own ticks, because a node that
/// gets no CPU time itself has not really waited.
pub const INQUIRY_TICKS: u32 = 20;
pub const INQUIRY_TICK_MS: u64 = 20;

/// Silent nodes that are inquired after at the same time; with more, it is the asking node's own network that has
/// failed.
pub const INQUIRIES_MAX: usize = 16;

/// How long a seed may take to answer while a cluster is being founded.
pub const SEED_ANSWER_MS_MAX: u64 = 500;

/// How long a sole seed listens for its former cluster before it bootstraps. Raft retries at least every 500 ms.
pub const SOLE_SEED_WAIT_MS: u64 = 1_000;

/// How many ids of deleted topics the metadata keeps: 1.6 MB in a snapshot. A replica whose tombstone was evicted is
/// set aside instead of deleted.
pub const TOPIC_TOMBSTONES_MAX: usize = 100_000;

/// A broker that is more entries behind than this gets a snapshot of the metadata instead of the log.
pub const FEED_REPLAY_ENTRIES_MAX: u64 = 10_000;

/// Partitions that one line of the log names; of more it says how many there are.
pub const PARTITIONS_NAMED_MAX: usize = 10;

/// Refused partitions of one request that are logged, and characters of a name that a client has chosen.
pub const REFUSALS_LOGGED_MAX: u8 = 10;
pub const NAME_LOGGED_CHARS_MAX: usize = 255;

/// Pause between two rounds of asking all seeds.
pub const SEED_ROUND_MS: u64 = 50;

/// Pause between two rounds of asking the seeds where the controllers are, while none of them is heard to lead: longer
/// than an election takes when everybody is where they were.
pub const SEEDS_ASKED_AGAIN_MS: u64 = 500;

/// How long each founder leaves founding to the ones before it: longer than they take, if they are there.
pub const FOUNDER_TURN_MS: u64 = 2_000;

/// How long clients that come while a node starts are held; after that they are sent away to ask other nodes.
pub const CLIENTS_HELD_MS_MAX: u64 = 5_000;

/// How often it is said what a node still waits for.
pub const STILL_WAITING_MS: u64 = 5_000;

/// Members of a cluster that is being founded; a Raft quorum of more would be slower and no safer.
pub const FOUNDERS_MAX: usize = 15;

/// Partitions that one request may create; Kafka's bound. More would make one log entry that delays all others.
pub const PARTITIONS_PER_REQUEST_MAX: usize = 10_000;

/// For how long others lead rather than a broker that has returned. Clients leave a broker that refused them alone for
/// a while: librdkafka up to 10 s, which it forgets when it has not tried for as long.
pub const RETURNED_LATELY_MS: u64 = 15_000;

/// Partitions that change leader in one decision when many go back where they belong: brokers and clients follow in
/// steps instead of all at once.
pub const ELECTIONS_PER_DECISION_MAX: usize = 2_000;

/// How often the active controller looks for partitions that their preferred replica should lead again, unless an
/// operator has set `leader.imbalance.check.interval.seconds`.
pub const REBALANCE_MS: u64 = 5_000;

/// For how long a stream that copies too fast is left alone at most.
pub const REPLICATION_POSTPONED_MS: u64 = 100;

/// Partitions of an internal topic that get more replicas at the same time.
pub const REASSIGNED_AT_ONCE: usize = 50;

/// Pause between the steps in which leadership goes back.
pub const REBALANCE_PAUSE_MS: u64 = 1_000;

/// Producers that one partition remembers, because clients choose their producer ids freely. Beyond this, those that
/// have been idle the longest are evicted, but never one with an open transaction or an uncommitted batch.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 10_000;

/// How long after a batch its producer may still repeat it: `delivery.timeout.ms` of Kafka's clients.
pub const PRODUCER_RETRIES_MS: u64 = 120_000;

/// Of how many partitions a connection remembers a refused batch, so that the next one does not overtake it.
pub const SEQUENCE_GAPS_MAX: usize = 4_096;

/// How long one attempt at a command to a controller may take before another controller is asked.
pub const COMMAND_ATTEMPT_MS_MAX: u64 = 2_000;

/// How long a broker waits for an active controller before it says so.
pub const COMMAND_PATIENCE_MS: u64 = 5_000;

/// Pause before a controller is asked again.
pub const CONTROLLER_RETRY_MS: u64 = 20;

/// A controller that says nothing for so long on a feed or session is asked elsewhere, or anew.
pub const FEED_SILENCE_MS_MAX: u64 = 2_000;

/// A controller that has left heartbeats unanswered for so long is passed over as long as there is another.
pub const CONTROLLER_DOUBT_MS: u64 = 600;

/// How often a broker says that it is alive.
pub const HEARTBEAT_MS: u64 = 200;

/// Messages of a session that may wait to be sent.
pub const SESSION_MESSAGES_QUEUE_MAX: usize = 8;

/// How long a broker is suspected of having died after a connection with it broke off, unless there is news of it.
pub const SUSPICION_MS: u64 = 1_000;

/// How long clients are still told of a broker that was fenced: until those that were connected to it have been told
/// who leads and coordinates now. Kafka takes as long to notice a death, and clients have come to rely on it.
pub const DEPARTED_TOLD_MS: u64 = 9_000;

/// How long a replica that may soon lead holds what clients ask of it, instead of sending them to a dead leader.
pub const PARKED_MS_MAX: u64 = 300;

/// Bytes of batches that one partition holds so; further ones are refused at once.
pub const PARKED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long Metadata waits for news of a leader that may have died: for longer than an election takes on a busy
/// machine.
pub const METADATA_HELD_MS_MAX: u64 = 500;

/// How long Metadata waits for a first sign that a leader has died. A client may hear of it a moment before this broker
/// does, and ask at once.
pub const METADATA_SIGN_MS_MAX: u64 = 10;

/// How long Metadata waits while no broker serves clients: as after a start, when the port is open and the broker still
/// fenced. An answer without brokers is of no use to clients, but one that asks several nodes must not wait too long
/// for one of them.
pub const METADATA_UNSERVED_MS_MAX: u64 = 5_000;

/// How long ListOffsets relies on one check that the broker's metadata is current. It bounds the load that clients can
/// put on the controller, and is shorter than it takes to replace a frozen leader.
pub const METADATA_REFRESH_INTERVAL_MS: u64 = 500;

/// How long ListOffsets waits for that check. It is the added latency while no controller is active.
pub const METADATA_REFRESH_MS_MAX: u64 = 1_000;

/// How often high watermarks and recovery points are written down; what comes after is found again in the logs.
pub const CHECKPOINT_MS: u64 = 5_000;

/// A log dir that was full has room again when so much of its disk is free: the smaller of the two.
pub const ROOM_PERCENT_MIN: u64 = 5;
pub const ROOM_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Disk space that is held back so that the metadata store can open on a full disk. RocksDB then flushes up to 24 MiB
/// of recovered writes and preallocates 4 MiB for its manifest; later it preallocates 18 MiB for a new write-ahead log.
pub const STORE_RESERVE_BYTES: u64 = 32 * 1024 * 1024;

/// Pause between attempts to restore that reserve while the disk is too full.
pub const STORE_RESERVE_RETRY_MS: u64 = 1_000;

/// How long a record may wait to be flushed where durability=interval and flush.ms says nothing.
pub const FLUSH_INTERVAL_MS: u64 = 1_000;

/// Threads that open logs, and recover them after a crash: one log waits for the disk while another's records are
/// checked.
pub const LOG_OPENERS: usize = 4;
/// How long a broker delays new metadata so that the partitions which it creates are ready when clients learn of them.
pub const DIRECTORY_WAIT_MS_MAX: u64 = 250;

/// Threads that flush logs. A file system writes its journal once for all that ask at the same time.
pub const FLUSHERS: usize = 4;

/// Pause between two rounds of upkeep: what came in one moment is looked at in one round.
pub const UPKEEP_PAUSE_MS: u64 = 100;

/// How long a partition goes unused before it gives back its memory and descriptors.
pub const UPKEEP_IDLE_MS: u64 = 60_000;

/// After how long a partition with records is looked at again whatever its next time says: clocks are changed.
pub const UPKEEP_MS_MAX: u64 = 3_600_000;

/// How long a broker waits for its registration, and then for a new block of producer ids.
pub const PRODUCER_IDS_PATIENCE_MS: u64 = 5_000;

/// Tasks that may wait to be started on one reactor.
pub const REACTOR_QUEUE_TASKS_MAX: usize = 64;

/// Requests of one Kafka connection that may wait for their answers; then reading stops.
pub const KAFKA_REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// Bytes of one Kafka connection's requests and answers that may be on their way; then reading stops. One request or
/// answer alone may be larger.
pub const KAFKA_BYTES_IN_FLIGHT_MAX: usize = 32 * 1024 * 1024;

/// Length of a string in a request, as in Kafka. Older protocol versions and coordinator records store the length in 16
/// bits, so a longer string could not be returned to other clients or written to a log.
pub const KAFKA_STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Estimated memory that one array element of a request needs while it is handled, although it may take one byte on the
/// wire.
pub const KAFKA_REQUEST_ENTRY_BYTES: usize = 256;

/// Estimated memory of all array elements of one request (see `wire/reader.rs`): about 250,000 topics and partitions.
pub const KAFKA_REQUEST_EXPANDED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size of an encoded message without its record batches, which `fetch.max.bytes` limits. This is Kafka's default limit
/// on requests, and holds the metadata of more than a million partitions.
pub const KAFKA_MESSAGE_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Groups in one DescribeConfigs request. Any name is a valid group, and each adds kilobytes to the response.
pub const KAFKA_DESCRIBED_GROUP_CONFIGS_MAX: usize = 2_000;

/// Rejected records that one Produce response explains. A compressed record takes a byte or two, its error hundreds.
pub const KAFKA_RECORD_ERRORS_MAX: usize = 50_000;

/// Appends to one partition that are made together, under its lock: what clients have on their way at once, and more.
pub const APPENDS_TOGETHER_MAX: usize = 64;

/// Threads that open large compressed batches. Each may hold what one of them expands to.
pub const BATCH_OPENERS: usize = 4;

/// Bytes of requests that each Kafka connection may always hold: what is read at once, and some that wait.
pub const KAFKA_CONNECTION_BYTES_FREE: usize = 192 * 1024;

/// Bytes of requests that all Kafka connections together may hold beyond that; connections that need more wait.
pub const KAFKA_REQUEST_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of answers to all Kafka connections together after which none gets a second one at a time, and reads are
/// small.
pub const KAFKA_ANSWER_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The unsent response bytes that a connection may hold even when that budget is far exceeded.
pub const KAFKA_UNREAD_BYTES_FREE: usize = 1 << 20;

/// How long a Kafka connection may wait for a part of those bytes in the middle of a request. It holds some itself, so
/// if all waited longer, none could go on.
pub const KAFKA_MEMORY_WAIT_MS_MAX: u64 = 10_000;

/// How long a request may take to arrive, however small it is ...
pub const KAFKA_FRAME_PATIENCE_MS: u64 = 30_000;
/// ... and how fast the bytes of a large one must come.
pub const KAFKA_FRAME_BYTES_PER_SECOND_MIN: usize = 1024;

/// How often it is checked whether a Kafka connection is idle or slow.
pub const KAFKA_WATCH_MS: u64 = 5_000;

/// Kafka connections of one broker, whatever `max.connections` says.
pub const KAFKA_CONNECTIONS_MAX: usize = 1_000_000;

/// How long a client may have us wait for an active controller.
pub const KAFKA_COMMAND_PATIENCE_MS_MAX: u64 = 5 * 60_000;

/// A fetch session that was used within this time is not driven out by others; Kafka's number.
pub const KAFKA_FETCH_SESSION_SAFE_MS: u64 = 120_000;

/// Partitions of all fetch sessions together; each takes some 500 bytes. Beyond that, clients are served without a
/// session.
pub const KAFKA_FETCH_SESSION_PARTITIONS_MAX: usize = 1_000_000;

/// How long a change of configuration waits for an active controller: its requests do not say.
pub const KAFKA_ALTER_PATIENCE_MS: i32 = 30_000;

/// Protocols that a member of a classic group may offer: finding one in common takes their number squared.
pub const GROUP_PROTOCOLS_MAX: usize = 64;

/// Bytes that a member of a classic group may say of itself; they are kept until it leaves. Much more could not be
/// written to the log anyway.
pub const GROUP_MEMBER_BYTES_MAX: usize = 1024 * 1024;

/// Bytes that a request may add to a group and still use the part of `dohle.group.member.memory.bytes` that is reserved
/// for ordinary consumers. This is enough to subscribe to several hundred topics.
pub const GROUP_MEMBER_SMALL_BYTES_MAX: usize = 64 * 1024;

/// Minimum time between two warnings that the memory for group members is exhausted. Rejected clients retry quickly.
pub const GROUP_MEMORY_WARNING_INTERVAL_MS: u64 = 60_000;

/// Distinct subscription patterns in one consumer group, and their total length. All of them are compiled and matched
/// under the coordinator's lock when topics change. Members normally share one pattern, or two during a rollout.
pub const GROUP_PATTERNS_MAX: usize = 16;
pub const GROUP_PATTERN_BYTES_MAX: usize = 64 * 1024;

/// Members ids of one group that were given out and not joined with yet.
pub const GROUP_PENDING_MEMBERS_MAX: usize = 10_000;

/// How long a coordinator's answer waits for its records to be committed; Kafka's `offsets.commit.timeout.ms`.
pub const COORDINATOR_COMMIT_MS_MAX: u64 = 5_000;

/// How long the question who coordinates a group waits for a leader that is alive.
pub const COORDINATOR_FOUND_MS_MAX: u64 = 1_000;

/// How long a request waits for a coordinator that is being loaded.
pub const COORDINATOR_LOAD_MS_MAX: u64 = 1_000;

/// Bytes that a coordinator replays at a time; it holds its lock while it takes them in.
pub const COORDINATOR_REPLAY_BYTES: usize = 1024 * 1024;

/// Records of a coordinator that may wait to be committed; beyond that, it refuses what has to be written.
pub const COORDINATOR_UNCOMMITTED_RECORDS_MAX: i64 = 100_000;

/// Threads that load coordinators.
pub const COORDINATOR_LOADERS: usize = 2;

/// Pause between two looks at what standbys may replay.
pub const COORDINATOR_STANDBY_MS: u64 = 50;

/// How long a broker waits for another one's answer to what clients could have asked: longer than a coordinator may
/// take to load and to commit.
pub const PEER_ANSWER_MS_MAX: u64 = 2 * COORDINATOR_LOAD_MS_MAX + COORDINATOR_COMMIT_MS_MAX;

/// Transactions whose markers are under way at the same time; others wait for their turn.
pub const TRANSACTIONS_ENDED_TOGETHER_MAX: usize = 256;

/// Partitions for which one request brings markers.
pub const MARKERS_TOGETHER_MAX: usize = 1_000;

/// Pause before markers that could not be written are tried again; it doubles up to the second value.
pub const MARKERS_PAUSE_MS_MIN: u64 = 20;
pub const MARKERS_PAUSE_MS_MAX: u64 = 500;

/// How long who needs an internal topic first waits for an active controller to create it.
pub const INTERNAL_TOPIC_PATIENCE_MS: u64 = 5_000;

/// How long that waits for the brokers of a young cluster, to put replicas on them.
pub const INTERNAL_TOPIC_BROKERS_MS_MAX: u64 = 5_000;

/// How long a question about the quorum waits for an active controller: its requests do not say either.
pub const KAFKA_QUORUM_PATIENCE_MS: u64 = 5_000;

/// How long a client that asks for a topic which is not there waits for its creation.
pub const KAFKA_AUTO_CREATE_PATIENCE_MS: i32 = 2_000;
/// Requests that may wait in one of our client's connections to be written.
pub const CLIENT_PIPELINE_REQUESTS_MAX: usize = 64;

/// Produce requests without an answer that one connection of our producer has: as many batches as a broker remembers
/// per producer and partition. With more, it could no longer tell a repeated batch from a new one.
pub const PRODUCE_REQUESTS_IN_FLIGHT_MAX: usize = 5;

/// Answers our client takes; a fetch asks for far less, but its first batch comes whole.
pub const CLIENT_ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Records that may be on their way from callers into our producer.
pub const PRODUCER_INBOX_RECORDS_MAX: usize = 64 * 1024;

/// Bytes of keys and values our producer holds until they are delivered.
pub const PRODUCER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes our consumer asks of one broker, and of one partition, at a time.
pub const CONSUMER_FETCH_BYTES_MAX: i32 = 4 * 1024 * 1024;
pub const CONSUMER_PARTITION_BYTES_MAX: i32 = 1024 * 1024;

/// Pieces of partitions that were fetched and wait for the caller; while they do, nothing more is fetched.
pub const CONSUMER_FETCHED_MAX: usize = 64;
/// Bytes of records that a leader may have sent on one replication lane and its follower not dealt with.
pub const REPLICATION_CREDIT_BYTES: u32 = 16 * 1024 * 1024;

/// Bytes of records in one frame of replication, unless one batch is larger: enough that the cost of a frame does not
/// count, and little enough that many partitions share a lane fairly.
pub const REPLICATION_FRAME_BYTES: usize = 1024 * 1024;
/// The same of throttled copies: many short bursts of work delay clients less than a few long ones.
pub const REPLICATION_THROTTLED_FRAME_BYTES: usize = 128 * 1024;

/// HTTP/2's windows on a replication lane: at least the credit, so that the credit alone throttles.
pub const REPLICATION_STREAM_WINDOW_BYTES: u32 = REPLICATION_CREDIT_BYTES;
pub const REPLICATION_CONNECTION_WINDOW_BYTES: u32 = 2 * REPLICATION_STREAM_WINDOW_BYTES;

/// HTTP/2's frames on a replication lane; its default of 16 KiB costs a quarter more CPU.
pub const REPLICATION_HTTP2_FRAME_BYTES: u32 = 1024 * 1024;

/// A connection between brokers that says nothing for this long is asked whether it is alive ...
pub const REPLICATION_KEEPALIVE_MS: u64 = 1_000;
/// ... and given up when it does not answer for this long.
pub const REPLICATION_KEEPALIVE_PATIENCE_MS: u64 = 3_000;

/// How long two brokers may take to connect and greet each other.
pub const REPLICATION_HELLO_MS_MAX: u64 = 3_000;

/// How long a follower waits before it dials a leader again; doubled from the first to the last.
pub const REPLICATION_REDIAL_MS: u64 = 20;
pub const REPLICATION_REDIAL_MS_MAX: u64 = 1_000;

/// How long a follower keeps a connection on which nothing is open.
pub const REPLICATION_LINGER_MS: u64 = 10_000;

/// Partitions that one lane may be about to open.
pub const REPLICATION_OPENS_MAX: usize = 1024;

/// Partitions in one frame of acknowledgements or marks.
pub const REPLICATION_ROWS_MAX: usize = 4096;

/// How long news of the high watermark may wait for others, or for records to travel with.
pub const REPLICATION_MARKS_DELAY_MS: u64 = 10;

/// Reads from the disk that one lane may wait for at a time.
pub const REPLICATION_COLD_READS_MAX: usize = 4;
/// Events of the cluster that a node remembers for those who ask later; some 200 bytes each.
pub const EVENTS_KEPT_MAX: usize = 4_096;

/// Events that are told at once before others get their turn: a broker's end may be a hundred thousand of them.
pub const EVENTS_AT_ONCE: usize = 256;

/// Readers that may watch a node's events at the same time.
pub const EVENT_READERS_MAX: usize = 64;

/// How long a node asks for the active controller to tell how the quorum stands: longer than an election takes.
pub const QUORUM_STATUS_MS_MAX: u64 = 1_000;

/// For how long no controller must be active before a node warns: elections are no news.
pub const NO_CONTROLLER_WARNED_MS: u64 = 3_000;

/// How often the health that a reader watches is looked at.
pub const HEALTH_WATCH_MS: u64 = 1_000;

/// How often it is looked whether a controller is active, while none is.
pub const HEALTH_MISSED_WATCH_MS: u64 = 50;

/// How long the command line waits for a node to accept its connection, and then for an answer: longer than a node
/// waits for an active controller.
pub const ADMIN_CONNECT_MS_MAX: u64 = 5_000;
pub const ADMIN_ANSWER_MS_MAX: u64 = 15_000;

/// How many committed offsets a scrape tells, and of groups with how long an id: clients decide on both.
pub const METRIC_OFFSETS_MAX: usize = 100_000;
pub const METRIC_LABEL_BYTES_MAX: usize = 255;

/// The number of partitions whose sizes a rebalance considers. The largest ones are taken.
pub const REBALANCE_SIZES_MAX: usize = 10_000;
/// The number of exchanges of replicas in one rebalance. Each one takes a pass over all sizes.
pub const REBALANCE_EXCHANGES_MAX: usize = 200;
/// Replicas are not exchanged for a smaller gain than this.
pub const REBALANCE_GAIN_BYTES_MIN: u64 = 64 << 20;
