"""Produces until SIGTERM, and then checks every record: `confluent_kafka_checked_load.py BOOTSTRAP DIRECTORY`.

The directory has `client.properties` and `ca.pem`. Each acknowledged record is appended to its file `acknowledged`,
with its partition and offset, so a run also checks that the records of earlier runs are still where they were written.
"""

import re
import signal
import sys
import threading
import time
import uuid
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

TOPIC = "load"
PARTITIONS = 6
TIMEOUT_SECONDS = 120

directory = Path(sys.argv[2])
ledger = directory / "acknowledged"
settings = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": str(directory / "ca.pem"),
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "admin",
    "sasl.password": re.search(r'password="(.*)";', (directory / "client.properties").read_text())[1],
    "reconnect.backoff.max.ms": 1000,
    "socket.connection.setup.timeout.ms": 5000,
}


def produce():
    """Returns the longest time that a record waited for its acknowledgement."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    producer = Producer({**settings, "enable.idempotence": True, "message.timeout.ms": 0})
    latencies = [0]

    with ledger.open("a", buffering=1) as file:

        def on_delivery(error, record):
            assert error is None, f"a record was rejected: {error}"
            latencies.append(record.latency())
            print(record.partition(), record.offset(), record.value().decode(), file=file)

        while not stop.is_set():
            for partition in range(PARTITIONS):
                producer.produce(TOPIC, uuid.uuid4().hex, partition=partition, on_delivery=on_delivery)
            producer.poll(0)
            time.sleep(0.25)
        waiting = producer.flush(TIMEOUT_SECONDS)
    assert waiting == 0, f"{waiting} records were never acknowledged"
    return max(latencies)


def consume():
    """Returns all records of the topic, as lines like those of the ledger."""
    consumer = Consumer({**settings, "group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    unfinished = set(range(PARTITIONS))
    deadline = time.monotonic() + TIMEOUT_SECONDS
    found = set()
    while unfinished:
        assert time.monotonic() < deadline, f"failed to read the partitions {unfinished} to their ends"
        record = consumer.poll(1)
        if record is None:
            continue
        if record.error() is None:
            found.add(f"{record.partition()} {record.offset()} {record.value().decode()}")
        elif record.error().code() == KafkaError._PARTITION_EOF:
            unfinished.discard(record.partition())
    consumer.close()
    return found


slowest = produce()
acknowledged = set(ledger.read_text().splitlines())
found = consume()
lost = sorted(acknowledged - found)
assert not lost, f"{len(lost)} acknowledged records are lost or have moved, such as {lost[:5]}"
extra = sorted(found - acknowledged)
assert not extra, f"{len(extra)} records are duplicates or were never acknowledged, such as {extra[:5]}"
print(f"Read back all {len(acknowledged)} acknowledged records. The slowest write took {slowest:.1f} s.")
