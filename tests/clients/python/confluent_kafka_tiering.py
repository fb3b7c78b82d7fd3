"""Runs three nodes with a tiered topic under load, while their S3 server is cut off, paused, slowed down or killed.

Each fault is injected once. With --seconds, random faults follow until that time is up. They last longer, and a node is
sometimes killed during them. A producer, a consumer at the tail and a consumer that keeps starting over run throughout.
Each record's value follows from its partition and offset, so the consumers notice any that is lost, moved or repeated.
"""

import argparse
import contextlib
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))
from harness import Cluster
from s3_faults import BUCKET, Link, Server

TOPIC = "load"
NODES = 3
PARTITIONS = 3
VALUE_BYTES = 2000
SEND_INTERVAL_SECONDS = 0.05
MAX_UNACKNOWLEDGED = 100 * PARTITIONS

# The longest wait for one step. A failed upload is repeated after at most 30 s, and a request times out after 20 s.
TIMEOUT_SECONDS = 180
FIXED_FAULT_SECONDS = 2
RANDOM_FAULT_SECONDS = [0.1, 0.5, 2, 5, 15, 40]

STORE_URL = f"s3://{BUCKET}/cluster"
SECRET_KEY = "the-secret-key"
NODE_SETTINGS = [
    f"dohle.remote.url={STORE_URL}",
    "dohle.remote.check.interval.ms=1000",
    "dohle.remote.cache.bytes=2097152",  # so that the consumer that starts over has to use the store again
    "log.retention.check.interval.ms=500",
    "broker.session.timeout.ms=15000",  # a busy machine must not get a node fenced
    "offsets.topic.num.partitions=1",
]
TOPIC_SETTINGS = ["remote.storage.enable=true", "dohle.remote.roll.ms=1000", "local.retention.ms=1"]
CONNECTION_ERRORS = {KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN, KafkaError._TIMED_OUT}


def value_of(partition, offset):
    return hashlib.shake_128(f"{partition} {offset}".encode()).digest(VALUE_BYTES)


class Reader:
    """A consumer that checks every record, and fails if it ever has to reset its position."""

    def __init__(self, client_settings, positions):
        self.positions = list(positions)
        settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error"}
        self.consumer = Consumer(client_settings | settings)
        self.consumer.assign([TopicPartition(TOPIC, index, offset) for index, offset in enumerate(positions)])

    def poll(self):
        for record in self.consumer.consume(500, 0.1):
            if record.error():
                assert record.error().code() in CONNECTION_ERRORS, f"a consumer failed: {record.error()}"
                continue
            partition, offset = record.partition(), record.offset()
            expected = self.positions[partition]
            assert offset == expected, f"partition {partition} returned offset {offset} instead of {expected}"
            assert record.value() == value_of(partition, offset), f"offset {offset} of {partition} has another value"
            self.positions[partition] += 1

    def has_reached(self, offsets):
        return all(position >= offset for position, offset in zip(self.positions, offsets))

    def close(self):
        self.consumer.close()


class Load:
    """The clients that run during all faults. Leaving the `with` block stops them."""

    def __init__(self, cluster):
        self.cluster = cluster
        bootstrap = ",".join(cluster.address(node=node) for node in range(NODES))
        self.client_settings = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 1000, "log_level": 2}
        self.sent = 0  # to each partition
        self.acknowledged = [0] * PARTITIONS
        self.tail_positions = [0] * PARTITIONS
        self.replays = 0
        self.stops_sending = threading.Event()
        self.is_over = threading.Event()
        self.threads = ThreadPoolExecutor(3)
        self.clients = [self.threads.submit(client) for client in (self.produce, self.follow, self.replay)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_over.set()
        self.threads.shutdown()

    def produce(self):
        producer = Producer(self.client_settings | {"enable.idempotence": True, "message.timeout.ms": 0})

        def on_delivery(error, record):
            assert error is None, f"a record was rejected: {error}"
            self.acknowledged[record.partition()] += 1

        while not self.is_over.wait(SEND_INTERVAL_SECONDS):
            if not self.stops_sending.is_set() and len(producer) < MAX_UNACKNOWLEDGED:
                # The count rises first, so that no partition ever has a record at this offset or later.
                self.sent += 1
                for partition in range(PARTITIONS):
                    value = value_of(partition, self.sent - 1)
                    producer.produce(TOPIC, value, partition=partition, on_delivery=on_delivery)
            producer.poll(0)

    def open_reader(self, position):
        return contextlib.closing(Reader(self.client_settings, [position] * PARTITIONS))

    def follow(self):
        with self.open_reader(0) as reader:
            self.tail_positions = reader.positions
            while not self.is_over.is_set():
                reader.poll()

    def replay(self):
        while not self.is_over.wait(1):
            ends = list(self.acknowledged)
            with self.open_reader(0) as reader:
                while not reader.has_reached(ends) and not self.is_over.is_set():
                    reader.poll()
            self.replays += 1

    def check_health(self):
        for client in self.clients:
            if client.done():
                client.result()
        for node, process in self.cluster.processes.items():
            assert process.poll() is None, f"node {node + 1} has exited with status {process.returncode}"

    def wait_for(self, what, condition):
        """Polls until `condition` returns true. Fails at once if a client or a node does."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            self.check_health()
            assert time.monotonic() < deadline, f"timed out waiting until {what}"
            time.sleep(0.2)

    def read(self, start, end):
        """Reads these offsets of every partition with a new consumer."""
        self.wait_for(f"offset {end} is acknowledged", lambda: min(self.acknowledged) >= end)
        with self.open_reader(start) as reader:
            while not reader.has_reached([end] * PARTITIONS):
                before = sum(reader.positions)

                def advances():
                    reader.poll()
                    return sum(reader.positions) > before

                self.wait_for(f"a consumer gets beyond the offsets {reader.positions}", advances)


def run_dohle(*arguments, environment=None):
    command = [args.dohle, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=600, env=os.environ | (environment or {}))


def run_admin(cluster, *arguments):
    return run_dohle(*arguments, "-o", "json", "--admin", cluster.address("admin"))


def wait_for_success(cluster, *arguments):
    """Repeats a command, because a busy machine or a recent fault can make it time out. Returns its JSON output."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (result := run_admin(cluster, *arguments)).returncode != 0:
        assert time.monotonic() < deadline, f"{arguments} failed: {result.stdout}{result.stderr}"
        time.sleep(0.5)
    return json.loads(result.stdout)


def check_configuration(directory, link):
    file = directory / "server.properties"

    def check(url, **environment):
        file.write_text(f"dohle.remote.url={url}\n")
        result = run_dohle("config", "check", file, environment=environment)
        return result.returncode, result.stdout + result.stderr

    code, output = check(STORE_URL)
    assert code == 0 and "written, read, listed and deleted" in output, output
    code, output = check("s3://no-such-bucket")
    assert code == 1 and "NoSuchBucket" in output, output
    with link.cut():
        code, output = check(STORE_URL)
    assert code == 1 and "failed to write an object" in output, output
    if args.server == "minio":
        code, output = check(STORE_URL, AWS_SECRET_ACCESS_KEY=f"not-{SECRET_KEY}")
        assert code == 1 and "SignatureDoesNotMatch" in output and SECRET_KEY not in output, output


def wait_until_tiered(cluster, load, offset):
    """Waits until, in every partition, only the store has the records before this offset."""

    def is_tiered():
        result = run_admin(cluster, "topic", "describe", TOPIC)
        partitions = json.loads(result.stdout)["partitions"] if result.returncode == 0 else [{}]
        return all((partition.get("local_start_offset") or 0) >= offset for partition in partitions)

    load.wait_for(f"the local logs start at offset {offset} or later", is_tiered)


def run_fault(cluster, load, fault, seconds, victim=None):
    print(f"{fault.__qualname__} for {seconds} s" + ("" if victim is None else f", and node {victim + 1} is killed"))
    with fault():
        # Unless the link is only slow, these records cannot be uploaded. They must not need the store.
        first_recent = load.sent
        end_time = time.monotonic() + seconds
        if victim is not None:
            cluster.kill(victim)
        load.read(first_recent, first_recent + 5)
        load.wait_for("the fault has lasted long enough", lambda: time.monotonic() >= end_time)
        if victim is not None:
            cluster.start(victim)
    if victim is not None:
        cluster.wait_for_brokers(victim)
        wait_for_success(cluster, "status", "--wait")
    wait_until_tiered(cluster, load, load.sent)


def run_scenario(cluster, server, link):
    settings = [word for setting in TOPIC_SETTINGS for word in ("--config", setting)]
    wait_for_success(cluster, "topic", "create", TOPIC, "--partitions", PARTITIONS, "--if-not-exists", *settings)
    faults = [link.cut, link.paused, link.slow]
    if args.server == "minio":
        faults += [server.paused, server.killed]

    rng = random.Random(args.seed)
    end_time = time.monotonic() + args.seconds
    with Load(cluster) as load:
        wait_until_tiered(cluster, load, 1)
        for fault in faults:
            run_fault(cluster, load, fault, FIXED_FAULT_SECONDS)
        while time.monotonic() < end_time:
            victim = rng.randrange(NODES) if rng.random() < 0.3 else None
            run_fault(cluster, load, rng.choice(faults), rng.choice(RANDOM_FAULT_SECONDS), victim)

        load.stops_sending.set()
        wait_until_tiered(cluster, load, load.sent)
        load.read(0, load.sent)
        load.wait_for("the consumer at the tail has every record", lambda: min(load.tail_positions) >= load.sent)
        load.check_health()
    for client in load.clients:
        client.result()

    report = wait_for_success(cluster, "remote", "check", "--data")
    assert report["problems"] == [] and report["bytes"] > load.sent * VALUE_BYTES, report
    print(f"{load.sent * PARTITIONS} records are in {report['objects']} objects, and were read {load.replays} times")


def check_logs(cluster):
    for path in cluster.directory.glob("*.log"):
        for line in path.read_text().splitlines():
            assert " panicked at " not in line and SECRET_KEY not in line, f"{path.name}: {line}"


def print_logs(cluster):
    for path in sorted(cluster.directory.glob("*.log")):
        for line in path.read_text().splitlines()[-40:]:
            print(f"node {int(path.stem) + 1} | {line}", file=sys.stderr)


def main():
    # A node refuses DOHLE_ variables that are not settings, and must never use real credentials.
    for name in [name for name in os.environ if name.startswith(("DOHLE_", "AWS_"))]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID="dohle", AWS_SECRET_ACCESS_KEY=SECRET_KEY)
    os.environ.update(NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # so that the servers are killed too

    with tempfile.TemporaryDirectory() as directory, Server(args.server, Path(directory)) as server:
        server.start()
        link = Link(server.port)
        os.environ["AWS_ENDPOINT_URL"] = link.url
        check_configuration(Path(directory), link)
        with Cluster(args.dohle, NODES, NODE_SETTINGS) as cluster:
            try:
                run_scenario(cluster, server, link)
                check_logs(cluster)
            except BaseException:
                print_logs(cluster)
                raise
    print("all is well")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="a dohle binary")
    parser.add_argument("server", choices=["moto", "minio"])
    parser.add_argument("--seed", type=int, default=1, help="determines the order and the lengths of the random faults")
    parser.add_argument("--seconds", type=int, default=0)
    args = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    main()
