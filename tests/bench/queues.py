#!/usr/bin/env python3
"""Compares share groups on Dohle and Kafka. See docs/performance.md. The script needs Linux, Java and Maven."""

import argparse, contextlib, itertools, struct, subprocess, threading, time
from collections import defaultdict

from harness import KAFKA, Client, Cluster, cpu_seconds, encode, frame, spread, wait_until

PROGRAM = [KAFKA.parent / "kafka-tools.sh", KAFKA.parent / "java/Queue.java"]
RECORDS, BATCH, MEMBERS, SECONDS = 6_000_000, 100, 8, 6
# Short heartbeats give all members their assignments before a measurement starts.
SETTINGS = [f"group.share.{key}heartbeat.interval.ms=300" for key in ("", "min.")] + [
    "group.share.assignment.interval.ms=0",
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "share.coordinator.state.topic.replication.factor=3",
    "share.coordinator.state.topic.min.isr=2",
]
groups = (f"group-{number}" for number in itertools.count())


def leader(cluster, topic, partition=0):
    """Returns the index of the node that leads a partition of a topic with three replicas."""
    response = Client(cluster).call(frame(3, 1, encode("a", [encode("s", topic)])))
    at = response.rindex(encode("s", topic)) + len(topic) + 7
    while True:
        index, node, in_sync = struct.unpack_from(">2xii16xi", response, at)
        if index == partition:
            return node - 1
        at += 30 + 4 * in_sync


def fill(cluster, partitions):
    topic = f"jobs-{partitions}"
    cluster.create_topic(topic, partitions)
    time.sleep(3)
    for partition in range(partitions):
        client = Client(cluster, node=leader(cluster, topic, partition))
        assert not any(client.produce(topic, partition, BATCH) for _ in range(RECORDS // BATCH // partitions))
    time.sleep(3)
    return topic


@contextlib.contextmanager
def members(cluster, topic, count):
    """Runs a new group from the start of the topic. Yields a growing list of (time, confirmed records so far)."""
    group, confirmed = next(groups), [(time.monotonic(), 0)]
    setting = encode("bsa", 32, group, [encode("sbs", "share.auto.offset.reset", 0, "earliest")])
    assert Client(cluster).call(frame(44, 0, encode("ab", [setting], 0)))[8:10] == b"\0\0"
    time.sleep(0.5)
    command = [*PROGRAM, ",".join(cluster.address(node=node) for node in range(3)), topic, group, str(count)]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def count_confirmed():
        for event, _, first, last in map(bytes.split, process.stdout):
            if event == b"confirmed":
                confirmed.append((time.monotonic(), confirmed[-1][1] + int(last) - int(first) + 1))

    threading.Thread(target=count_confirmed).start()
    try:
        wait_until(lambda: confirmed[-1][1] > RECORDS // 20, interval=0.01)
        yield confirmed
    finally:
        process.kill()
        process.wait()


def throughput(cluster, topic):
    """Returns the confirmed records per second, and the brokers' CPU time per record in microseconds."""
    with members(cluster, topic, MEMBERS) as confirmed:
        (start, before), cpu = confirmed[-1], cpu_seconds(cluster.pids)
        wait_until(lambda: confirmed[-1][1] > RECORDS * 0.8 or time.monotonic() > start + SECONDS, interval=0.01)
        end, after = confirmed[-1]
        return (after - before) / (end - start), (cpu_seconds(cluster.pids) - cpu) / (after - before) * 1e6


def pause(cluster, topic, victim_topic):
    """Kills the leader of `victim_topic`, and returns the longest time without a confirmed record, in seconds."""
    with members(cluster, topic, 2) as confirmed:
        victim, first = leader(cluster, victim_topic), len(confirmed) - 1
        cluster.kill(victim)
        target = confirmed[-1][1] + RECORDS // 20
        wait_until(lambda: confirmed[-1][1] > target)
        longest = max(after[0] - before[0] for before, after in itertools.pairwise(confirmed[first:]))
    cluster.start(victim)
    cluster.wait_for_brokers(victim)
    time.sleep(4)
    return longest


def measure(name, program, rounds):
    results = defaultdict(list)
    with Cluster(program, 3, SETTINGS) as cluster:
        topics = {partitions: fill(cluster, partitions) for partitions in (1, 12)}
        for number in range(-2, rounds):  # the first two rounds warm up the JVMs
            for partitions, topic in topics.items():
                rate, cpu = throughput(cluster, topic)
                if number >= 0:
                    results[f"{partitions} partitions, thousand records per second"].append(rate / 1000)
                    results[f"{partitions} partitions, CPU us per record"].append(cpu)
        for role, victim_topic in [("leader", topics[1]), ("share coordinator", "__share_group_state")] * args.kills:
            results[f"seconds of pause after killing the {role}"].append(pause(cluster, topics[1], victim_topic))
    for title, values in results.items():
        print(f"{name:6} {title:52} {spread(values)}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--kills", type=int, default=3, help="how often to kill the leader and the coordinator")
    parser.add_argument("--without-kafka", action="store_true")
    args = parser.parse_args()
    for name, program in [("Dohle", args.dohle), ("Kafka", KAFKA)][: 1 if args.without_kafka else 2]:
        measure(name, program, args.rounds)
