#!/usr/bin/env python3
"""Measures tiered storage with a store that delays every request. See docs/tiered-storage.md. The script needs Linux.

The store is a directory of this machine. `join` needs four times its largest size on the disk, because it also runs
without tiering; leave that out with `--untiered-megabytes 0`.
"""

import argparse, contextlib, json, multiprocessing, re, statistics, struct, subprocess, time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Client, Cluster, alternate, batch, encode, frame, prefault, resident_mib, spread, wait_until
from slow_store import SlowStore

BATCH_RECORDS, VALUE_BYTES = 500, 1000
LATEST, EARLIEST_LOCAL = -1, -4
TIERED = ["remote.storage.enable=true", "local.retention.ms=1", "file.delete.delay.ms=0"]
JOIN_PARTITIONS = 12
SEGMENT_BYTES = 128 << 20  # the default of a tiered topic
MAX_LOCAL_BYTES = 2.5e9  # the size of the local logs at which filling a topic waits for the uploads
IDLE_SECONDS = 10
DOWNLOAD_CONNECTIONS = [1, 4]
LATENCY_BYTES_PER_SECOND, LATENCY_RECORDS = 20e6, 50


def batch_bytes():
    return len(batch(BATCH_RECORDS, value_bytes=VALUE_BYTES))


@contextlib.contextmanager
def start_cluster(nodes=1):
    """Yields a cluster and its store. The keeper's rounds are short, so that uploaded segments soon leave the disks."""
    with SlowStore(args.delay_ms / 1000) as store:
        settings = [f"dohle.remote.url={store.url}", "dohle.remote.check.interval.ms=1000"]
        settings.append("log.retention.check.interval.ms=500")
        with Cluster(args.dohle, nodes, settings, environment=store.environment) as cluster:
            yield cluster, store


def run(cluster, *arguments):
    command = [args.dohle, *arguments, "--admin", cluster.address("admin")]
    result = subprocess.run(command, capture_output=True, text=True, timeout=3600)
    assert result.returncode == 0, result.stderr
    return result.stdout


class Topic:
    """A topic with a replica on every node, whose batches all have the same size."""

    def __init__(self, cluster, name, partitions, settings=()):
        self.cluster, self.name, self.partitions = cluster, name, partitions
        options = [word for setting in settings for word in ("--config", setting)]
        run(cluster, "topic", "create", name, "--partitions", str(partitions), *options)
        wait_until(lambda: min(self.list_offsets(LATEST)) == 0)

    def configure(self, *settings):
        run(self.cluster, "config", "set", "--topic", self.name, *settings)

    def list_offsets(self, timestamp):
        """Returns an offset for each partition, or -1. It asks every node, because only the leader answers."""
        count = lambda number: bytes([number + 1] if number < 127 else [(number + 1) & 127 | 128, (number + 1) >> 7])
        wanted = b"".join(encode("iiqb", index, -1, timestamp, 0) for index in range(self.partitions))
        topic = count(len(self.name)) + self.name.encode() + count(self.partitions) + wanted + b"\0"
        request = frame(2, 11, encode("bib", 0, -1, 0) + count(1) + topic + encode("ib", 30000, 0))
        entry = struct.Struct(">ihqqib")
        offsets = [-1] * self.partitions
        for node in range(len(self.cluster.ports)):
            response = Client(self.cluster, node=node).call(request)
            for index, error, _, offset, _, _ in entry.iter_unpack(response[-2 - entry.size * self.partitions : -2]):
                if not error:
                    offsets[index] = offset
        return offsets

    def list_local_bytes(self):
        """Returns the size of each partition's local log."""
        bounds = zip(self.list_offsets(EARLIEST_LOCAL), self.list_offsets(LATEST))
        return [(end - start) * batch_bytes() / BATCH_RECORDS for start, end in bounds]

    def fill(self, megabytes, waits_for_uploads=False):
        clients = [Client(self.cluster, node=node) for node in range(len(self.cluster.ports))]
        leaders = [0] * self.partitions

        def send(index):
            for _ in clients:
                if clients[leaders[index]].produce(self.name, index, BATCH_RECORDS, VALUE_BYTES) == 0:
                    return True
                leaders[index] = (leaders[index] + 1) % len(clients)
            return False

        for number in range(megabytes * 10**6 // batch_bytes()):
            wait_until(lambda: send(number % self.partitions))
            if waits_for_uploads and number % 200 == 0:
                wait_until(lambda: sum(self.list_local_bytes()) < MAX_LOCAL_BYTES)

    def wait_until_only_remote(self):
        """Has the active segments uploaded too, and waits until the disks have no records."""
        self.configure("dohle.remote.roll.ms=1000")
        wait_until(lambda: not any(self.list_local_bytes()), seconds=3600, interval=0.5)

    def read(self, on_records=lambda: None):
        """Reads all partitions of a single node at once, as a consumer with Kafka's default limits does."""
        client, ends, positions = Client(self.cluster), self.list_offsets(LATEST), [0] * self.partitions
        unfinished = [index for index in range(self.partitions) if ends[index] > 0]
        deadline = time.monotonic() + 300
        while unfinished:
            wanted = [encode("iqi", index, positions[index], 1 << 20) for index in unfinished]
            request = encode("iiiiba", -1, 500, 1, 50 << 20, 0, [encode("sa", self.name, wanted)])
            response, at = client.call(frame(1, 4, request)), 14 + len(self.name)
            while at < len(response):
                index, error, size = struct.unpack_from(">ih20xi", response, at)
                assert error == 0, f"a fetch failed with error {error}"
                at += 30 + max(size, 0)
                if size >= batch_bytes():
                    positions[index] += size // batch_bytes() * BATCH_RECORDS
                    deadline = time.monotonic() + 300
                    # The consumer moves a partition with records to the end, so that a full response starves none.
                    unfinished.remove(index)
                    unfinished += [index] if positions[index] < ends[index] else []
                    on_records()
            assert time.monotonic() < deadline, f"no records arrive at the offsets {positions}"
        return sum(positions) // BATCH_RECORDS * batch_bytes()


def restart(cluster, topic):
    """Restarts a single node, so that it has nothing of the store in memory."""
    cluster.kill(0)
    cluster.start(0)
    wait_until(lambda: min(topic.list_offsets(LATEST)) >= 0)


def measure_join():
    """Measures the time from the start of a fourth broker until it has its share of the replicas."""
    sizes = [(size, True) for size in args.join_megabytes] + [(size, False) for size in args.untiered_megabytes if size]
    for megabytes, is_tiered in sizes:
        with start_cluster(nodes=3) as (cluster, _):
            topic = Topic(cluster, "history", JOIN_PARTITIONS, TIERED if is_tiered else [])
            topic.fill(megabytes, waits_for_uploads=is_tiered)
            if is_tiered:
                # Only the active segments remain, as in a cluster whose uploads keep up.
                wait_until(lambda: max(topic.list_local_bytes()) <= SEGMENT_BYTES, seconds=3600)
            run(cluster, "status", "--wait")

            start = time.monotonic()
            cluster.add_node()
            run(cluster, "status", "--wait", "--brokers", "4")
            planned = json.loads(run(cluster, "rebalance", "plan", "-o", "json"))["bytes"]
            run(cluster, "rebalance", "apply")
            seconds = time.monotonic() - start
            copied = sum(file.stat().st_size for file in (cluster.directory / "3").glob("log/history-*/*.log"))
        title = f"a fourth broker joins, {megabytes} MB {'with' if is_tiered else 'without'} tiering"
        report(title, f"{seconds:.1f} s; planned {planned / 1e6:.0f} MB, copied {copied / 1e6:.0f} MB")


def measure_read():
    """Measures one consumer next to plain downloads of the same objects."""
    with start_cluster() as (cluster, store):
        topic = Topic(cluster, "history", 1, TIERED)
        topic.fill(args.megabytes, waits_for_uploads=True)
        topic.wait_until_only_remote()
        paths = [path for path in store.list_paths() if path.endswith(".log")]

        results = defaultdict(list)
        for _ in range(args.rounds):
            restart(cluster, topic)
            arrivals, start = [], time.monotonic()
            size = topic.read(lambda: arrivals.append(time.monotonic()))
            results["one consumer, seconds until the first record"].append(arrivals[0] - start)
            results["one consumer, MB per second"].append(size / 1e6 / (arrivals[-1] - start))
            for connections in DOWNLOAD_CONNECTIONS:
                start = time.monotonic()
                with ThreadPoolExecutor(connections) as threads:
                    size = sum(threads.map(lambda path: len(store.get(path)), paths))
                rate = size / 1e6 / (time.monotonic() - start)
                results[f"the store itself with {connections} connection(s), MB per second"].append(rate)
    for title, values in results.items():
        report(title, spread(values))


def measure_p99(cluster, name):
    """Produces at a fixed rate. A latency counts from the time at which its request was due."""
    client, interval = Client(cluster), LATENCY_RECORDS * VALUE_BYTES / LATENCY_BYTES_PER_SECOND
    assert client.produce(name, 0, LATENCY_RECORDS, VALUE_BYTES) == 0  # building the first batch takes long
    latencies, start = [], time.monotonic()
    for number in range(int(args.seconds / interval)):
        due = start + number * interval
        time.sleep(max(0, due - time.monotonic()))
        assert client.produce(name, 0, LATENCY_RECORDS, VALUE_BYTES) == 0
        latencies.append((time.monotonic() - due) * 1000)
    return statistics.quantiles(latencies, n=100)[-1]


@contextlib.contextmanager
def keep_reading(topic):
    def read_forever():
        while True:
            topic.read()

    process = multiprocessing.get_context("fork").Process(target=read_forever)
    process.start()
    try:
        yield
        assert process.is_alive(), "the consumer has failed"
    finally:
        process.kill()
        process.join()


def measure_latency():
    """Measures a producer's p99. A consumer of local records shows what any fast reader costs on this machine."""
    with start_cluster() as (cluster, _):
        remote, local = Topic(cluster, "remote", 1, TIERED), Topic(cluster, "local", 1)
        remote.fill(args.megabytes, waits_for_uploads=True)
        remote.wait_until_only_remote()
        local.fill(args.megabytes)
        variants = [
            ("without tiering", [], None),
            ("with uploads", TIERED, None),
            ("with uploads and remote reads", TIERED, remote),
            ("without tiering, with local reads", [], local),
        ]
        results = defaultdict(list)
        for number, (title, settings, source) in enumerate(alternate(variants, args.rounds)):
            live = Topic(cluster, f"live-{number}", 1, [f"segment.bytes={SEGMENT_BYTES}", *settings])
            with keep_reading(source) if source else contextlib.nullcontext():
                results[title].append(measure_p99(cluster, live.name))
            run(cluster, "topic", "delete", live.name, "--purge", "--yes")
    for title, values in results.items():
        report(f"produce p99 {title}, milliseconds", spread(values))


def measure_requests():
    """Counts requests. Those of the keeper's rounds depend on the time, not the data, and are reported apart."""
    with start_cluster() as (cluster, store):
        topic = Topic(cluster, "history", 1, TIERED)

        def count_during(action):
            before, start = store.count_requests(), time.monotonic()
            action()
            return store.count_requests() - before, time.monotonic() - start

        def write():
            topic.fill(args.megabytes, waits_for_uploads=True)
            topic.wait_until_only_remote()

        written = count_during(write)
        restart(cluster, topic)
        time.sleep(IDLE_SECONDS)  # the new keeper first sweeps and backs up what its predecessor had left
        idle, _ = count_during(lambda: time.sleep(IDLE_SECONDS))
        read = count_during(topic.read)

    kinds = ["PUT", "GET", "LIST", "DELETE"]
    for title, (counts, seconds) in [("written", written), ("read", read)]:
        extra = {kind: max(0, counts[kind] - idle[kind] * seconds / IDLE_SECONDS) for kind in kinds}
        per_gigabyte = ", ".join(f"{count * 1000 / args.megabytes:.0f} {kind}" for kind, count in extra.items())
        report(f"requests per GB {title}", per_gigabyte)
    rounds = max(1, idle["PUT"])  # an idle keeper writes only its claim
    report("requests of an idle broker per round", ", ".join(f"{idle[kind] / rounds:.1f} {kind}" for kind in kinds))


def measure_peak_mib(cluster, action):
    """Returns a single node's resident memory before the action, and its peak during it."""
    process = Path(f"/proc/{cluster.pids[0]}")
    (process / "clear_refs").write_text("5")  # resets the peak
    before = resident_mib(cluster.pids[0])
    action()
    peak = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) / 1024
    return f"{before:.0f} before, {peak:.0f} at the peak"


def measure_memory():
    with start_cluster() as (cluster, _):
        topic = Topic(cluster, "wide", args.partitions)
        topic.fill(args.megabytes)

        def upload():
            topic.configure(*TIERED)
            topic.wait_until_only_remote()

        restart(cluster, topic)
        report(f"{args.partitions} partitions are uploaded at once, MiB", measure_peak_mib(cluster, upload))
        restart(cluster, topic)
        start = time.monotonic()
        report(f"{args.partitions} partitions are read at once, MiB", measure_peak_mib(cluster, topic.read))
        rate = args.megabytes / (time.monotonic() - start)
        report(f"{args.partitions} partitions are read at once, MB per second", f"{rate:.0f}")


def measure_untiered():
    """Runs `dohle bench`, whose topic is not tiered, with and without a store."""
    with SlowStore(args.delay_ms / 1000) as store:
        url = f"dohle.remote.url={store.url}"
        variants = [("without a store", args.dohle, []), ("with a store", args.dohle, [url])]
        variants += [("with the baseline", args.baseline, [])] if args.baseline else []
        results = defaultdict(list)
        for title, program, settings in alternate(variants, args.rounds):
            with Cluster(program, 1, settings, environment=store.environment) as cluster:
                result = cluster.bench(args.dohle, f"--seconds {args.seconds} --consume-seconds {args.seconds}")
            results[f"produce, CPU us per request {title}"].append(result["produce"]["server_cpu_us_per_request"])
            results[f"consume, CPU seconds per GB {title}"].append(result["consume"]["server_cpu_seconds_per_gigabyte"])
            results[f"resident MiB {title}"].append(result["consume"]["server_resident_mib"])
    for title, values in sorted(results.items()):
        report(f"untiered {title}", spread(values))


def report(title, result):
    print(f"{title:64} {result}", flush=True)


CASES = {
    "join": measure_join,
    "read": measure_read,
    "latency": measure_latency,
    "requests": measure_requests,
    "memory": measure_memory,
    "untiered": measure_untiered,
}

if __name__ == "__main__":
    sizes = lambda text: [int(size) for size in text.split(",")]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("cases", nargs="*", help=f"any of {', '.join(CASES)} (default: all)")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--delay-ms", type=int, default=50, help="the time that the store adds to each request")
    parser.add_argument("--join-megabytes", type=sizes, default="2000,20000", help="the sizes for `join` with tiering")
    parser.add_argument("--untiered-megabytes", type=sizes, default="2000,20000", help="the same without tiering")
    parser.add_argument("--megabytes", type=int, default=2000, help="the size of the topic in the other cases")
    parser.add_argument("--partitions", type=int, default=200, help="the number of partitions in `memory`")
    parser.add_argument("--seconds", type=int, default=20, help="the length of one run in `latency` and `untiered`")
    parser.add_argument("--baseline", help="an older dohle binary, which `untiered` measures too")
    parser.add_argument("--prefault", type=int, default=3, help="GiB of memory to touch before the first case")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    if args.prefault:
        prefault(args.prefault)
    for case in args.cases or CASES:
        CASES[case]()
