"""Copies a topic with confluent-kafka, in transactions that also commit the group's offsets. Runs until it is killed.

Usage: confluent_kafka_copy.py BOOTSTRAP INPUT OUTPUT [WORK_SECONDS]
"""

import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

NAME = "confluent-kafka"

# The maximum number of records per transaction, and the simulated processing time per record.
MAX_TRANSACTION_RECORDS = 50
WORK_SECONDS = float(sys.argv[4]) if len(sys.argv) > 4 else 0.001


def commit(producer):
    """Commits the transaction. Retries after retriable errors, because the outcome is unknown until a call succeeds."""
    while True:
        try:
            return producer.commit_transaction()
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise


def copy(bootstrap, source, target):
    """Copies until there is an error."""
    # When librdkafka 2.16 bootstraps again, it discards its brokers, but `send_offsets_to_transaction` can go on
    # waiting for one of them. See https://github.com/confluentinc/librdkafka/issues/5511.
    no_rebootstrap = {"metadata.recovery.strategy": "none"}
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": NAME} | no_rebootstrap)
    producer.init_transactions()
    config = {"bootstrap.servers": bootstrap, "group.id": NAME, "isolation.level": "read_committed"}
    consumer = Consumer(config | {"auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([source])
    try:
        while True:
            records = consumer.consume(MAX_TRANSACTION_RECORDS, timeout=1)
            if not records:
                continue
            producer.begin_transaction()
            offsets = {}
            for record in records:
                if record.error():
                    raise KafkaException(record.error())
                time.sleep(WORK_SECONDS)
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
        print("restarting after error:", exception, file=sys.stderr)
