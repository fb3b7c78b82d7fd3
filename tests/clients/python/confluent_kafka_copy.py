"""confluent-kafka copies a topic in transactions, which hold the offsets of its group too. Runs until it is ended.

Usage: confluent_kafka_copy.py BOOTSTRAP INPUT OUTPUT [WORK]
"""

import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

NAME = "confluent-kafka"

# How many records are in a transaction at most, and how many seconds it takes to work on one.
TOGETHER = 50
WORK = float(sys.argv[4]) if len(sys.argv) > 4 else 0.001


def commit(producer):
    """Whether a transaction is committed is not known before this succeeds: so it is asked as long as that may help."""
    while True:
        try:
            return producer.commit_transaction()
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise


def copy(bootstrap, source, target):
    """Copies until there is an error."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": NAME})
    producer.init_transactions()
    config = {"bootstrap.servers": bootstrap, "group.id": NAME, "isolation.level": "read_committed"}
    consumer = Consumer(config | {"auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([source])
    try:
        while True:
            records = consumer.consume(TOGETHER, timeout=1)
            if not records:
                continue
            producer.begin_transaction()
            offsets = {}
            for record in records:
                if record.error():
                    raise KafkaException(record.error())
                time.sleep(WORK)
                producer.produce(target, record.value())
                offsets[record.partition()] = TopicPartition(source, record.partition(), record.offset() + 1)
            producer.send_offsets_to_transaction(list(offsets.values()), consumer.consumer_group_metadata())
            commit(producer)
    finally:
        consumer.close()


while True:
    try:
        copy(*sys.argv[1:4])
    except KafkaException as exception:
        print("begins anew after:", exception, file=sys.stderr)
