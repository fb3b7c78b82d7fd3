"""Connects with librdkafka as the user alice, produces a record and reads it back in a consumer group.

Usage: confluent_kafka_secure.py BOOTSTRAP TOPIC PROTOCOL MECHANISM PASSWORD CA_FILE KEY_STORE_FILE
"""

import sys

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer


def fail_if_rejected(error):
    if error.code() == KafkaError._AUTHENTICATION:
        raise KafkaException(error)


def main(bootstrap, topic, protocol, mechanism, password, ca_file, key_store):
    config = {"bootstrap.servers": bootstrap, "security.protocol": protocol, "error_cb": fail_if_rejected}
    if protocol.endswith("SSL"):
        config["ssl.ca.location"] = ca_file
    if protocol == "SSL":
        config |= {"ssl.certificate.location": key_store, "ssl.key.location": key_store}
    else:
        config |= {"sasl.mechanism": mechanism, "sasl.username": "alice", "sasl.password": password}

    producer, errors = Producer(config | {"enable.idempotence": True}), []
    producer.produce(topic, topic.encode(), on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None], errors

    consumer = Consumer(config | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(60)
    assert message.error() is None, message.error()
    consumer.commit(asynchronous=False)
    consumer.close()
    print(message.value().decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
