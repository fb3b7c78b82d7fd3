#!/usr/bin/env python3
"""Measures `dohle mirror` next to MirrorMaker 2. See docs/mirroring.md. The script needs Linux, Java and Maven.

The source is one Kafka broker. Each measurement copies from it into a new Dohle cluster.
"""

import argparse, contextlib, os, statistics, struct, subprocess, time
from collections import defaultdict, deque

from harness import KAFKA, Client, Cluster, alternate, cpu_seconds, encode, frame, prefault, spread, wait_until

MIRROR_MAKER = [KAFKA.parent / "kafka-tools.sh", "org.apache.kafka.connect.mirror.MirrorMaker"]
JVM = "-Xms1g -Xmx1g -XX:+UseG1GC"
PARTITIONS, BATCH_RECORDS, VALUE_BYTES = 6, 100, 1000
BATCH_BYTES = BATCH_RECORDS * VALUE_BYTES
WARM_UP_SHARE = 0.25  # the rates leave out the start of a copy, in which the JVM compiles MirrorMaker
LAG_BYTES_PER_SECOND, LAG_SECONDS = 10e6, 15
PROMOTED_PARTITIONS = 1000
# MirrorMaker copies only records, without transactions, and with batches that are larger than its default.
MIRROR_MAKER_SETTINGS = [
    "clusters=old,new",
    "old->new.enabled=true",
    "replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    "tasks.max=2",
    "new.producer.batch.size=262144",
    "emit.heartbeats.enabled=false",
    "emit.checkpoints.interval.seconds=-1",  # `emit.checkpoints.enabled=false` would be logged as an error
    "sync.topic.acls.enabled=false",
    "offset-syncs.topic.location=target",
    "replication.factor=1",
    *(f"{topic}.topic.replication.factor=1" for topic in ("heartbeats", "checkpoints", "offset-syncs")),
    *(f"{topic}.storage.replication.factor=1" for topic in ("config", "offset", "status")),
]


def run_mirror(target, subcommand, *options):
    command = [args.dohle, "mirror", subcommand, "old", *options, "--admin", target.address("admin")]
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr


@contextlib.contextmanager
def dohle_mirror(source, target, topic):
    """Starts to copy a topic. Yields the ids of the processes that do so, apart from the brokers."""
    run_mirror(target, "create", "--from", source.address(), "--topics", topic)
    yield []


@contextlib.contextmanager
def mirror_maker(source, target, topic):
    servers = [f"old.bootstrap.servers={source.address()}", f"new.bootstrap.servers={target.address()}"]
    settings = target.directory / "mirror-maker.properties"
    settings.write_text("\n".join([*MIRROR_MAKER_SETTINGS, *servers, f"old->new.topics={topic}"]))
    environment = os.environ | {"KAFKA_TOOLS_JVM": JVM, "KAFKA_TOOLS_LOG": "error"}
    process = subprocess.Popen([*MIRROR_MAKER, settings], env=environment)
    try:
        yield [process.pid]
    finally:
        process.kill()
        process.wait()


def end_offsets(client, topic):
    """Returns the end offset of each partition, by index. A partition that does not exist yet ends at 0."""
    wanted = [encode("iq", partition, -1) for partition in range(PARTITIONS)]
    response = client.call(frame(2, 1, encode("ia", -1, [encode("sa", topic, wanted)])))
    found = struct.iter_unpack(">ihqq", response[10 + len(topic) :])
    return {partition: 0 if error else offset for partition, error, _, offset in found}


def create_topic(source, topic, partitions):
    """Creates a topic with one record in each partition, which shows that the partition has a leader."""
    source.create_topic(topic, partitions)
    client = Client(source)
    for partition in range(partitions):
        wait_until(lambda: client.produce(topic, partition) == 0)
    return client


def measure_first_copy(source):
    client = create_topic(source, "backlog", PARTITIONS)
    for number in range(args.megabytes * 10**6 // BATCH_BYTES):
        assert client.produce("backlog", number % PARTITIONS, BATCH_RECORDS, VALUE_BYTES) == 0
    total = sum(end_offsets(client, "backlog").values())

    results = defaultdict(list)
    for name, copier in alternate([("Dohle", dohle_mirror), ("MirrorMaker", mirror_maker)], args.rounds):
        with Cluster(args.dohle) as target:
            observer, launch = Client(target), time.monotonic()
            count = lambda: sum(end_offsets(observer, "backlog").values())
            with copier(source, target, "backlog") as pids:
                read_clocks = lambda: (time.monotonic(), cpu_seconds(target.pids + pids), cpu_seconds(source.pids))
                wait_until(lambda: count() >= total * WARM_UP_SHARE, interval=0.02)
                before, gigabytes = read_clocks(), (total - count()) * VALUE_BYTES / 1e9
                assert gigabytes > 0, "the copy was too short to measure; raise --megabytes"
                wait_until(lambda: count() >= total, interval=0.02)
                after = read_clocks()
        seconds, copier_cpu, source_cpu = (end - start for start, end in zip(before, after))
        results["first copy, seconds including the startup", name].append(after[0] - launch)
        results["first copy, MB per second", name].append(gigabytes * 1000 / seconds)
        results["first copy, CPU seconds per GB, copier and target", name].append(copier_cpu / gigabytes)
        results["first copy, CPU seconds per GB, source", name].append(source_cpu / gigabytes)
    for (title, name), values in sorted(results.items()):
        report(name, title, spread(values))


def measure_lag(source):
    """Measures the time from the source's acknowledgement of a batch until consumers of the copy can read it."""
    producer = create_topic(source, "live", PARTITIONS)
    with Cluster(args.dohle) as target, dohle_mirror(source, target, "live"):
        run_mirror(target, "status", "--wait")
        observer, source_ends = Client(target), end_offsets(producer, "live")
        interval = BATCH_BYTES / LAG_BYTES_PER_SECOND
        batches, sent = int(LAG_SECONDS / interval), 0
        uncopied, lags, start = defaultdict(deque), [], time.monotonic()

        def send_and_observe():
            nonlocal sent
            while sent < batches and time.monotonic() >= start + sent * interval:
                partition = sent % PARTITIONS
                assert producer.produce("live", partition, BATCH_RECORDS, VALUE_BYTES) == 0
                source_ends[partition] += BATCH_RECORDS
                uncopied[partition].append((source_ends[partition], time.monotonic()))
                sent += 1
            for partition, end in end_offsets(observer, "live").items():
                while uncopied[partition] and uncopied[partition][0][0] <= end:
                    lags.append((time.monotonic() - uncopied[partition].popleft()[1]) * 1000)
            return len(lags) == batches

        wait_until(send_and_observe, interval=0.002)
        rate = batches * BATCH_BYTES / (time.monotonic() - start) / 1e6
    p99 = statistics.quantiles(lags, n=100)[-1]
    summary = f"median {statistics.median(lags):.1f}, p99 {p99:.1f}, maximum {max(lags):.1f}"
    report("Dohle", f"lag at {rate:.1f} MB/s, milliseconds", summary)


def measure_promotion(source):
    """Measures the planned promotion of a mirror that has caught up, with three replicas and one group."""
    client = create_topic(source, "wide", PROMOTED_PARTITIONS)
    offsets = [encode("iqs", partition, 1, "") for partition in range(PROMOTED_PARTITIONS)]
    commit = frame(8, 2, encode("sisqa", "readers", -1, "", -1, [encode("sa", "wide", offsets)]))
    client.call(frame(10, 1, encode("sb", "readers", 0)))  # FindCoordinator creates the internal topic
    wait_until(lambda: client.call(commit)[-2:] == b"\0\0")

    times = []
    for _ in range(args.rounds):
        with Cluster(args.dohle, 3) as target, dohle_mirror(source, target, "wide"):
            run_mirror(target, "status", "--wait")
            start = time.monotonic()
            run_mirror(target, "promote", "--yes")
            times.append(time.monotonic() - start)
    report("Dohle", f"planned promotion of {PROMOTED_PARTITIONS} partitions, seconds", spread(times))


def report(name, title, result):
    print(f"{title:52} {name:12} {result}", flush=True)


CASES = {"copy": measure_first_copy, "lag": measure_lag, "promotion": measure_promotion}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("cases", nargs="*", help=f"any of {', '.join(CASES)} (default: all)")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the first copy")
    parser.add_argument("--prefault", type=int, default=3, help="GiB of memory to touch before the first case")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    if args.prefault:
        prefault(args.prefault)
    with Cluster(KAFKA, environment={"KAFKA_SERVER_JVM": JVM, "KAFKA_SERVER_LOG": "warn"}) as kafka:
        for case in args.cases or CASES:
            CASES[case](kafka)
