"""Tests typical use of kafka-python: the admin client, an idempotent producer, manual assignment and a consumer group.

Usage: kafka_python_story.py BOOTSTRAP
"""

import sys

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic
from kafka.errors import TopicAlreadyExistsError

RECORDS = 1_000
TOPIC = "from-kafka-python"


def read_in_group(bootstrap, count):
    """Joins the group, reads `count` records, commits and leaves. Returns their offsets."""
    consumer = KafkaConsumer(
        TOPIC,
        bootstrap_servers=bootstrap,
        group_id="kafka-python",
        auto_offset_reset="earliest",
        max_poll_records=count,
        enable_auto_commit=False,
    )
    found = []
    while len(found) < count:
        for records in consumer.poll(timeout_ms=60_000, max_records=count - len(found)).values():
            found.extend(record.offset for record in records)
    consumer.commit()
    consumer.close()
    return found


def main(bootstrap):
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)
    admin.create_topics([NewTopic(TOPIC, num_partitions=2, replication_factor=1)])
    try:
        admin.create_topics([NewTopic(TOPIC, num_partitions=2, replication_factor=1)])
        raise AssertionError("a topic was created twice")
    except TopicAlreadyExistsError:
        pass
    assert TOPIC in admin.list_topics()

    producer = KafkaProducer(bootstrap_servers=bootstrap, acks="all", enable_idempotence=True, compression_type="gzip")
    sent = [
        producer.send(TOPIC, key=b"%d" % number, value=b"record %d" % number, partition=1, headers=[("n", b"h")])
        for number in range(RECORDS)
    ]
    producer.flush()
    assert [future.get(timeout=60).offset for future in sent] == list(range(RECORDS))
    producer.close()

    consumer = KafkaConsumer(bootstrap_servers=bootstrap, enable_auto_commit=False, consumer_timeout_ms=60_000)
    partition = TopicPartition(TOPIC, 1)
    consumer.assign([partition])
    consumer.seek_to_beginning(partition)
    found = []
    for record in consumer:
        assert record.headers == [("n", b"h")], record
        found.append((record.offset, record.key, record.value))
        if len(found) == RECORDS:
            break
    assert found == [(number, b"%d" % number, b"record %d" % number) for number in range(RECORDS)]
    assert consumer.end_offsets([partition]) == {partition: RECORDS}
    consumer.close()

    assert read_in_group(bootstrap, 400) + read_in_group(bootstrap, 600) == list(range(RECORDS))

    admin.delete_topics([TOPIC])
    admin.close()
    print("kafka-python: all is well")


main(sys.argv[1])
