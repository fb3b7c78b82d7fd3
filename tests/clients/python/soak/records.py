"""The workloads that write to the permanent topics, and the checks of every record in them.

A consumer of the source must read exactly the acknowledged records, in their order and at their offsets. A consumer of
the standby must read exactly what the first one has read. Both use read_committed, and the records of an aborted
transaction never count as acknowledged, so reading one is a difference too. A record is forgotten once it has been
compared, and the producers wait for the consumers, so the checks need a bounded amount of memory.
"""

import collections
import contextlib
import hashlib
import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from .clusters import RETENTION_MS, TIMEOUT_SECONDS
from .run import without_errors

PARTITIONS = 3
VALUE_BYTES = 1000
MAX_UNCOMPARED_RECORDS = 5000
MAX_TEMPORARY_KEYS = 50

TIERING = {"remote.storage.enable": "true", "dohle.remote.roll.ms": 2000, "local.retention.ms": 1}
TOPICS = {
    "plain": {"retention.ms": RETENTION_MS},
    "tiered": {"retention.ms": RETENTION_MS} | TIERING,
    "transactions": {"retention.ms": RETENTION_MS},
    "compacted": {"cleanup.policy": "compact", "min.compaction.lag.ms": RETENTION_MS},
}


def value_of(topic, partition, offset):
    return hashlib.shake_128(f"{topic} {partition} {offset}".encode()).digest(VALUE_BYTES)


def check_value(record):
    place = (record.topic(), record.partition(), record.offset())
    assert record.value() == value_of(*place), f"the record at {place} has another value"


def open_producer(cluster, settings=None):
    defaults = {"enable.idempotence": True, "message.timeout.ms": 0}
    return Producer(cluster.client_settings() | defaults | (settings or {}))


def open_reader(cluster, topics, offset, partitions=PARTITIONS, reset="error"):
    settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": reset}
    consumer = Consumer(cluster.client_settings() | settings | {"isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, index, offset) for topic in topics for index in range(partitions)])
    return contextlib.closing(consumer)


def send(producer, topic, records):
    """Sends (partition, key, value) records, and returns them as they were acknowledged."""
    reports = []
    for partition, key, value in records:
        producer.produce(topic, value, key, partition, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(TIMEOUT_SECONDS) == 0, f"records for {topic} were not acknowledged in time"
    for error, _ in reports:
        if error:
            raise KafkaException(error)
    return [record for _, record in reports]


class Comparison:
    """Checks that two sides see the same records in each partition. Either side may be ahead."""

    def __init__(self, first_side, second_side):
        self.sides = (first_side, second_side)
        self.queues = collections.defaultdict(lambda: (collections.deque(), collections.deque()))
        self.uncompared = 0
        self.lock = threading.Lock()

    def add(self, side, records):
        with self.lock:
            for record in records:
                partition = f"{record.topic()}-{record.partition()}"
                queues = self.queues[partition]
                queues[self.sides.index(side)].append((record.offset(), record.key(), record.value()))
                self.uncompared += 1
                if all(queues):
                    self.compare(partition, *(queue.popleft() for queue in queues))
                    self.uncompared -= 2

    def compare(self, partition, first, second):
        # A producer does not learn the offset of a batch that was acknowledged only by the success of a later one.
        is_same_offset = first[0] in (second[0], None)
        difference = f"{self.sides[0]} has {first!s:.100}, but {self.sides[1]} has {second!s:.100}"
        assert is_same_offset and first[1:] == second[1:], f"in {partition}, {difference}"


class Records:
    def __init__(self, run):
        self.run = run
        self.delivery = Comparison("the producer", "the source")
        self.mirroring = Comparison("the source", "the standby")
        self.end_offsets = collections.Counter()  # by topic, and the same in each of its partitions
        self.start_offsets = [0] * PARTITIONS  # of the tiered topic
        self.last_values = {}
        self.temporary_keys = collections.deque()
        self.compacted_records = 0
        self.permanent_producer = open_producer(run.source)

    def start(self):
        """Returns the threads that end when the writing stops. The two consumers continue."""
        run = self.run
        run.expect_progress("records read", "records mirrored", "commits", "aborts", "retention", "compaction")
        run.start_thread("source consumer", self.follow_source)
        run.start_thread("standby consumer", self.follow_standby)
        workloads = [
            ("permanent producer", 0.2, lambda *_: self.append(self.permanent_producer, "plain")),
            ("producer ids", 0.5, lambda *_: self.append(open_producer(run.source), "tiered")),
            ("transactional ids", 1, self.run_transactions),
            ("keys", 2, self.update_keys),
            ("replays", 3, self.replay_tiered_topic),
        ]
        return [run.repeat(*workload, until=run.stops_writing) for workload in workloads]

    @property
    def uncompared(self):
        return self.delivery.uncompared + self.mirroring.uncompared

    def follow_source(self):
        with open_reader(self.run.source, TOPICS, 0) as reader:
            while not self.run.is_over.is_set():
                records = without_errors(reader.consume(500, 0.2))
                self.mirroring.add("the source", records)
                self.delivery.add("the source", records)
                self.run.count("records read", len(records))

    def follow_standby(self):
        with open_reader(self.run.standby, TOPICS, 0) as reader:
            while not self.run.is_over.is_set():
                records = without_errors(reader.consume(500, 0.2))
                self.mirroring.add("the standby", records)
                self.run.count("records mirrored", len(records))

    def acknowledge(self, records):
        self.delivery.add("the producer", records)
        for _ in self.run.attempts("the consumers catch up"):
            if self.uncompared < MAX_UNCOMPARED_RECORDS:
                return

    def append(self, producer, topic):
        start = self.end_offsets[topic]
        places = [(partition, offset) for offset in range(start, start + 5) for partition in range(PARTITIONS)]
        records = [(partition, None, value_of(topic, partition, offset)) for partition, offset in places]
        self.acknowledge(send(producer, topic, records))
        self.end_offsets[topic] += 5

    def run_transactions(self, name, rng):
        producer = open_producer(self.run.source, {"transactional.id": name, "message.timeout.ms": 60000})
        self.run.retry("a producer has its id", lambda: producer.init_transactions(30))
        for number, commits in enumerate(rng.sample([True, False, rng.random() < 0.5], 3)):
            value = f"{name} {number} {'commit' if commits else 'abort'}"
            producer.begin_transaction()
            try:
                records = send(producer, "transactions", [(index, None, value) for index in range(PARTITIONS)] * 2)
                if commits:
                    self.run.retry("a transaction is committed", lambda: producer.commit_transaction(30))
            except KafkaException as exception:
                if not exception.args[0].txn_requires_abort():
                    raise
                commits = False

            if commits:
                self.acknowledge(records)
            else:
                self.run.retry("a transaction is aborted", lambda: producer.abort_transaction(30))
            self.run.count("commits" if commits else "aborts")

    def update_keys(self, name, rng):
        """Overwrites some keys, adds a new one and deletes an old one, and then reads the whole topic.

        Keys with low numbers are seldom written, so their last values have to survive many compactions.
        """
        self.temporary_keys.append(name)
        changes = {f"key-{int(rng.random() ** 0.2 * 100)}": name for _ in range(10)} | {name: name}
        if len(self.temporary_keys) > MAX_TEMPORARY_KEYS:
            changes[self.temporary_keys.popleft()] = None
        records = [(partition, key, value) for key, value in changes.items() for partition in range(PARTITIONS)]
        self.acknowledge(send(open_producer(self.run.source), "compacted", records))
        self.end_offsets["compacted"] += len(changes)
        self.last_values = {key: value for key, value in (self.last_values | changes).items() if value}

        self.check_last_values(self.run.standby)
        removed = self.end_offsets["compacted"] * PARTITIONS - self.check_last_values(self.run.source)
        if removed > self.compacted_records:
            self.run.count("compaction", removed - self.compacted_records)
            self.compacted_records = removed

    def check_last_values(self, cluster):
        """Returns the number of records that the compacted topic still has."""
        tables = [{} for _ in range(PARTITIONS)]
        positions = [0] * PARTITIONS
        count = 0
        with open_reader(cluster, ["compacted"], OFFSET_BEGINNING) as reader:
            for _ in self.run.attempts(f"the {cluster.name}'s compacted topic is read", pause=0):
                for record in without_errors(reader.consume(500, 0.1)):
                    tables[record.partition()][record.key().decode()] = record.value()
                    positions[record.partition()] = record.offset() + 1
                    count += 1
                if min(positions) >= self.end_offsets["compacted"]:
                    break

        for partition, table in enumerate(tables):
            values = {key: value.decode() for key, value in table.items() if value}
            difference = values.items() ^ self.last_values.items()
            assert not difference, f"the last values of the {cluster.name}'s compacted-{partition} differ: {difference}"
        return count

    def replay_tiered_topic(self, _name, _rng):
        """Reads all that retention has left of the tiered topic, most of which only the store has."""
        end = self.end_offsets["tiered"]
        positions = [0] * PARTITIONS
        with open_reader(self.run.source, ["tiered"], OFFSET_BEGINNING, reset="earliest") as reader:
            for _ in self.run.attempts("the tiered topic is read", pause=0):
                for record in without_errors(reader.consume(500, 0.1)):
                    check_value(record)
                    partition, offset = record.partition(), record.offset()
                    assert offset >= positions[partition], f"tiered-{partition} returned offset {offset} again"
                    if offset > positions[partition]:
                        self.check_deleted_before(reader, partition, offset)
                    positions[partition] = offset + 1
                if min(positions) >= end:
                    return

    def check_deleted_before(self, reader, partition, offset):
        """Checks that retention explains why a consumer has skipped to this offset."""
        place = TopicPartition("tiered", partition)
        get_offsets = lambda: reader.get_watermark_offsets(place, 10)
        start, _ = self.run.retry("a start offset is known", get_offsets, [KafkaError._UNKNOWN_PARTITION])
        assert start >= offset, f"tiered-{partition} starts at {start}, but a consumer skipped to {offset}"
        if start > self.start_offsets[partition]:
            self.run.count("retention", start - self.start_offsets[partition])
            self.start_offsets[partition] = start
