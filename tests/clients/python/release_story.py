"""Writes what the data directory of a release is to hold.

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
till = Producer(config | {"transactional.id": "till"})
till.init_transactions()
for first, end in [(100, till.abort_transaction), (200, till.commit_transaction)]:
    till.begin_transaction()
    write(till, first)
    end()
Consumer(config | {"group.id": "readers"}).commit(offsets=[TopicPartition("orders", 0, 42)], asynchronous=False)
