"""Connects with kafka-python as the user alice, produces a record and reads it back in a consumer group.

Usage: kafka_python_secure.py BOOTSTRAP TOPIC PROTOCOL MECHANISM PASSWORD CA_FILE KEY_STORE_FILE
"""

import logging
import os
import sys

from kafka import KafkaConsumer, KafkaProducer


class ExitIfRejected(logging.Handler):
    """Ends the program at the first rejected login. kafka-python only logs it, and retries until a timeout."""

    def emit(self, record):
        if "SaslAuthenticationFailed" in record.getMessage():
            print(record.getMessage(), file=sys.stderr, flush=True)
            os._exit(1)


def main(bootstrap, topic, protocol, mechanism, password, ca_file, key_store):
    config = {"bootstrap_servers": bootstrap, "security_protocol": protocol, "ssl_cafile": ca_file}
    if protocol == "SSL":
        config |= {"ssl_certfile": key_store, "ssl_keyfile": key_store}
    else:
        config |= {"sasl_mechanism": mechanism, "sasl_plain_username": "alice", "sasl_plain_password": password}

    producer = KafkaProducer(**config)
    producer.send(topic, topic.encode()).get(60)
    producer.close()

    consumer = KafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", consumer_timeout_ms=60_000, **config)
    record = next(consumer)
    consumer.commit()
    consumer.close()
    print(record.value.decode())


if __name__ == "__main__":
    logging.getLogger("kafka").addHandler(ExitIfRejected())
    main(*sys.argv[1:])
