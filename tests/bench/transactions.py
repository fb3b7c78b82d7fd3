#!/usr/bin/env python3
"""Measures the time of a small transaction. See docs/performance.md. The comparison with Kafka needs Java and Maven."""

import argparse, contextlib, statistics, struct, time
from collections import defaultdict

from harness import KAFKA, Client, Cluster, alternate, batch, cpu_seconds, encode, frame, spread, wait_until

ID = "billing"
TOPIC = "payments"
TRANSACTIONS = 500
WARM_UP_ROUNDS = 6  # for the JVMs
CONCURRENT_TRANSACTIONS = 51


class Producer:
    """Sends the requests of the older transaction protocol one at a time, as librdkafka does."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.sequence = 0
        cluster.create_topic(TOPIC, 1)
        wait_until(self.connect)

    def connect(self):
        """Finds the leader and the coordinator, and gets a producer id. Returns false if they are not ready."""
        clients = [Client(self.cluster, node=node) for node in range(3)]
        clients[0].call(frame(10, 1, encode("sb", ID, 1)))  # FindCoordinator creates the internal topic
        self.leader = next((client for client in clients if client.produce(TOPIC) == 0), None)
        for client in clients:
            error, *self.identity = struct.unpack_from(">hqh", client.call(frame(22, 0, encode("si", ID, 60000))), 4)
            if error == 0:
                self.coordinator = client
                return self.leader is not None
        return False

    def commit_record(self):
        """Commits a transaction of one record, and returns how many milliseconds that took."""
        records = batch(1, (*self.identity, self.sequence))
        self.sequence += 1
        add = frame(24, 0, encode("sqha", ID, *self.identity, [encode("sa", TOPIC, [encode("i", 0)])]))
        produce = frame(0, 3, encode("shia", ID, -1, 30000, [encode("sa", TOPIC, [encode("iy", 0, records)])]))
        end = frame(26, 0, encode("sqhb", ID, *self.identity, 1))

        # The time includes the wait for the previous transaction's marker, which a real producer has too.
        start = time.monotonic()
        while (error := struct.unpack(">h", self.coordinator.call(add)[-2:])[0]) == CONCURRENT_TRANSACTIONS:
            time.sleep(0.001)
        assert error == 0, error
        assert struct.unpack_from(">h", self.leader.call(produce), 14 + len(TOPIC)) == (0,)
        assert struct.unpack_from(">h", self.coordinator.call(end), 4) == (0,)
        return (time.monotonic() - start) * 1000

    def stop_flushing_state(self):
        setting = encode("bsa", 2, "__transaction_state", [encode("sbs", "durability", 0, "replicated")])
        assert self.coordinator.call(frame(44, 0, encode("ab", [setting], 0)))[8:10] == b"\0\0"


def measure(producers, rounds):
    for producer in producers.values():
        for _ in range(WARM_UP_ROUNDS * TRANSACTIONS if producer.cluster.is_kafka else TRANSACTIONS):
            producer.commit_record()

    results = defaultdict(list)
    for name, producer in alternate(list(producers.items()), rounds):
        cpu = cpu_seconds(producer.cluster.pids)
        times = [producer.commit_record() for _ in range(TRANSACTIONS)]
        results["median ms", name].append(statistics.median(times))
        results["CPU ms", name].append((cpu_seconds(producer.cluster.pids) - cpu) * 1000 / TRANSACTIONS)
    for (title, name), values in sorted(results.items()):
        print(f"{title:10} {name:24} {spread(values)}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("--baseline", help="also measure this other dohle binary")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--without-kafka", action="store_true")
    args = parser.parse_args()
    programs = {"Dohle": args.dohle, "Dohle without flushes": args.dohle, "Baseline": args.baseline}
    programs["Kafka"] = None if args.without_kafka else KAFKA
    with contextlib.ExitStack() as stack:
        clusters = {name: stack.enter_context(Cluster(program, 3)) for name, program in programs.items() if program}
        producers = {name: Producer(cluster) for name, cluster in clusters.items()}
        producers["Dohle without flushes"].stop_flushing_state()
        measure(producers, args.rounds)
