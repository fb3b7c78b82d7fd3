"""Runs members of a share group with librdkafka, which accept every record. The output is that of `go/queue.go`.

Usage: confluent_kafka_queue.py BOOTSTRAP TOPIC GROUP MEMBERS
"""

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

bootstrap, topic, group, members = sys.argv[1:]
stopped = threading.Event()


def report(event, messages):
    for message in messages:
        os.write(1, f"{event} {message.partition()} {message.offset()} {message.offset()}\n".encode())


def work():
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"}
    member = ShareConsumer(settings)
    member.subscribe([topic])
    while not stopped.is_set():
        try:
            messages = [message for message in member.poll(0.1) if not message.error()]
            report("received", messages)
            for message in messages:
                member.acknowledge(message, AcknowledgeType.ACCEPT)
            results = member.commit_sync(10) if messages else {}
        except KafkaException as error:
            print(error, file=sys.stderr)
            continue
        confirmed = {partition.partition for partition, error in results.items() if error is None}
        report("confirmed", [message for message in messages if message.partition() in confirmed])
    member.close()


with ThreadPoolExecutor(int(members)) as pool:
    workers = [pool.submit(work) for _ in range(int(members))]
    sys.stdin.read()
    stopped.set()
    for worker in workers:
        worker.result()
