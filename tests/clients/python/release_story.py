"""Writes the records and the committed offset that tests/releases/record.sh archives for a release.

Usage: release_story.py BOOTSTRAP
"""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

config = {"bootstrap.servers": sys.argv[1]}


def write(producer, first):
    for number in range(first, first + 100):
        producer.produce("orders", str(number))
    producer.flush()


write(Producer(config | {"enable.idempotence": True, "compression.type": "zstd"}), 0)
producer = Producer(config | {"transactional.id": "till"})
producer.init_transactions()
for first, end in [(100, producer.abort_transaction), (200, producer.commit_transaction)]:
    producer.begin_transaction()
    write(producer, first)
    end()
Consumer(config | {"group.id": "readers"}).commit(offsets=[TopicPartition("orders", 0, 42)], asynchronous=False)
