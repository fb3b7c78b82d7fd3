"""The long cases of compare.py: writes that the page cache cannot absorb, and many partitions that all get records.

Each round starts its own cluster, and no other runs meanwhile, because the case needs the whole disk.
"""

import collections, contextlib, functools, io, itertools, json, mmap, os, shutil, struct, subprocess, tempfile
import threading, time, traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cgroup import MemoryCgroup
from harness import Client, batch, cpu_seconds, encode, frame, stat_files, wait_until

NODES = range(3)
DISK_SHARE = 0.7
RECORD_BYTES = 10_000  # with smaller records, the Java clients would need most of a small machine's CPU
PARTITIONS = 6
# A replica may use eight segments of the disk space. Retention keeps five or six, and the rest allows for late deletes.
SEGMENTS_PER_REPLICA, RETAINED_SEGMENTS = 8, 5
EMPTY_CLUSTER_BYTES = 250e6  # Dohle reserves space for its metadata and checkpoints
# Dohle can take 20 s to check the retention of a log that was idle, so the logs must not fill up sooner.
FILL_SECONDS = 22
PARTITIONS_PER_TOPIC = 1000
OPEN_FILES = 8192
KAFKA_HEAP = "-Xms2g -Xmx2g"  # for many partitions

Partition = collections.namedtuple("Partition", "leader replicas isr")  # of node indexes, which start at 0


def add_options(parser):
    group = parser.add_argument_group("options of sustained, sustained-catch-up and active-partitions")

    def add(flag, kind, default, text):
        group.add_argument(flag, type=kind, default=default, metavar="N", help=f"{text} (default: {default})")

    add("--long-rounds", int, 2, "rounds of each of these cases")
    add("--disk-seconds", int, 60, "seconds for which the disk's rate is measured")
    add("--disk-gb", float, 15, "the most disk space that the sustained cases use")
    add("--cache-mib", int, 1024, "the page cache of the three nodes together")
    add("--sustained-seconds", int, 180, "seconds of each sustained measurement")
    add("--sustained-warm-up", int, 30, "seconds of load before it, once the logs have their retention size")
    add("--sustained-rate", float, 0, "MB/s to produce, or 0 for the rate that uses 70 %% of the disk")
    add("--partitions", int, 30_000, "partitions in active-partitions")
    add("--write-interval", float, 10, "seconds between two records of one of those partitions")


def describe_topic(client, topic):
    """Returns the topic's partitions by their index. There are none if the node does not know the topic yet."""
    response = io.BytesIO(client.call(frame(3, 1, encode("a", [encode("s", topic)]))))
    read = lambda layout: struct.unpack(">" + layout, response.read(struct.calcsize(">" + layout)))
    read_nodes = lambda: [node_id - 1 for node_id in read(f"{read('i')[0]}i")]
    for _ in range(*read("i")):
        response.read(read("ih")[1] + 4)  # skips a broker's id, host and port
        response.read(max(0, *read("h")))  # skips its rack
    partitions = {}
    for _ in range(*read(f"13x{len(topic)}xi")):
        index, leader_id = read("2xii")
        partitions[index] = Partition(leader_id - 1, read_nodes(), read_nodes())
    return partitions


@contextlib.contextmanager
def repeating(action, interval):
    """Calls `action` in a thread during the block. If it raises an error, the end of the block raises it again."""
    stop = threading.Event()

    def repeat():
        due = time.monotonic()
        while not stop.wait(max(0, due - time.monotonic())):
            due = time.monotonic() + interval
            action()

    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(repeat)
        try:
            yield
        except Exception:
            stop.set()
            outcome.result()  # the action's error is the likelier cause, but it must not replace an interruption
            raise
        finally:
            stop.set()
        outcome.result()


@functools.cache
def disk_rate(seconds, space):
    """Returns the bytes per second that the disk writes in the second half of `seconds`, after any initial burst."""
    writers, files_per_writer, block_bytes = 4, 16, 1 << 20
    blocks_per_file = max(1, int(0.7 * space / writers / files_per_writer / block_bytes))
    block = mmap.mmap(-1, block_bytes)  # O_DIRECT needs aligned memory
    block.write(os.urandom(block_bytes))
    os.sync()
    middle, end = time.monotonic() + seconds / 2, time.monotonic() + seconds

    def write(writer):
        written = 0
        for number in itertools.cycle(range(files_per_writer)):
            path = Path(directory, f"{writer}-{number}")
            path.unlink(missing_ok=True)  # the brokers also delete old files and append to new ones
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT), "wb", buffering=0) as file:
                for _ in range(blocks_per_file):
                    size = file.write(block)
                    if time.monotonic() >= end:
                        return written
                    written += size if time.monotonic() >= middle else 0
                os.fsync(file.fileno())

    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(writers) as pool:
        return sum(pool.map(write, range(writers))) / (seconds / 2)


class ShrinkCounter:
    """Counts the replicas that leave an ISR in one node's Metadata responses. The servers have no metric in common."""

    def __init__(self, cluster, node, topic):
        self.client, self.topic = Client(cluster, node=node), topic
        self.in_sync, self.shrinks = set(), 0

    def poll(self):
        partitions = describe_topic(self.client, self.topic)
        in_sync = {(index, node) for index, partition in partitions.items() for node in partition.isr}
        self.shrinks += len(self.in_sync - in_sync)
        self.in_sync = in_sync


def used_space(directory):
    return sum(status.st_blocks * 512 for status in stat_files(directory))


def bytes_read_from_disk(pids):
    return sum(int(Path(f"/proc/{pid}/io").read_text().split()[9]) for pid in pids)


def machine_ticks():
    """Returns the clock ticks in which the machine's cores were busy, and all of their ticks."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    idle, waiting_for_disk = ticks[3:5]
    return sum(ticks) - idle - waiting_for_disk, sum(ticks)


class Sustained:
    """Writes at a fixed share of the disk's rate, while retention deletes and a consumer reads the tail.

    In this class and the next, `own_cluster` is compare.py's function of that name.
    """

    def __init__(self, args, own_cluster, driver, with_catch_up):
        self.args, self.own_cluster, self.driver, self.with_catch_up = args, own_cluster, driver, with_catch_up
        self.space = args.disk_gb * 1e9
        replica_bytes = (self.space - EMPTY_CLUSTER_BYTES) / len(NODES) / PARTITIONS
        self.segment_bytes = max(1 << 20, int(replica_bytes / SEGMENTS_PER_REPLICA))

        # Both checks come before the measurement of the disk, which takes a minute.
        with MemoryCgroup(args.cache_mib << 20) as cgroup:
            version = cgroup.version
        free = shutil.disk_usage(tempfile.gettempdir()).free
        assert free > self.space, f"TMPDIR has only {free / 1e9:.1f} GB free; free some space or lower --disk-gb"

        disk = disk_rate(args.disk_seconds, self.space)
        self.rate = args.sustained_rate * 1e6 or DISK_SHARE * disk / len(NODES)
        self.settings = [
            f"log.segment.bytes={self.segment_bytes}",
            f"log.retention.bytes={RETAINED_SEGMENTS * self.segment_bytes}",
            "log.retention.check.interval.ms=1000",
            "replica.lag.time.max.ms=10000",  # the servers have different defaults, and this one is the stricter
        ]
        self.conditions = {
            "Sustained load": f"{self.rate / 1e6:.0f} MB/s for {args.sustained_seconds} s. With three replicas, that "
            f"is {100 * len(NODES) * self.rate / disk:.0f} % of the disk's {disk / 1e6:.0f} MB/s.",
            "Sustained page cache": f"{args.cache_mib} MiB for all nodes, with cgroup v{version}",
            "Sustained settings": ", ".join(f"`{setting}`" for setting in self.settings),
        }

    def measure(self, variant):
        topic, seconds = "sustained", self.args.sustained_seconds
        with contextlib.ExitStack() as stack:
            cgroup = stack.enter_context(MemoryCgroup(self.args.cache_mib << 20))
            cluster = stack.enter_context(self.own_cluster(variant, self.settings))
            self.driver.call("create", cluster.address(), topic, PARTITIONS, len(NODES))
            cgroup.add(cluster.pids)
            stack.enter_context(repeating(cgroup.adjust_limit, 0.2))
            stack.enter_context(repeating(lambda: self.enforce_space(cluster), 0.5))
            counters = [ShrinkCounter(cluster, node, topic) for node in NODES]
            for counter in counters:
                stack.enter_context(repeating(counter.poll, 0.1))
            shrinks = lambda: max(counter.shrinks for counter in counters)

            retained_bytes = RETAINED_SEGMENTS * self.segment_bytes * PARTITIONS
            fill_rate = min(self.rate, retained_bytes / FILL_SECONDS)
            self.run_load(cluster, topic, round(retained_bytes / fill_rate), fill_rate)
            self.run_load(cluster, topic, self.args.sustained_warm_up, self.rate)
            alone = self.run_load(cluster, topic, seconds, self.rate) if self.with_catch_up else None
            earlier_shrinks = shrinks()
            load = self.run_load(cluster, topic, seconds, self.rate, self.with_catch_up)
            values = {key: load[key] for key in ("cpu", "achieved", "busy", "p50", "p99", "p999", "tail_p99")}
            values["isr_shrinks"] = shrinks() - earlier_shrinks

        values["disk_reads"] = load["disk_bytes"] / load["seconds"] / 1e6
        notes = list(self.describe_shortfalls(load))
        if earlier_shrinks:
            notes.append(f"had {earlier_shrinks} more ISR shrinks before the measurement.")
        if self.with_catch_up:
            assert load["catch_up_bytes"], "the second consumer received nothing"
            values["p99_alone"] = alone["p99"]
            values["slowdown"] = load["p99"] / alone["p99"]
            values["tail_p99_alone"] = alone["tail_p99"]
            values["cold_throughput"] = load["catch_up_bytes"] / load["seconds"] / 1e6
            values["disk_per_cold"] = load["disk_bytes"] / load["catch_up_bytes"]
            notes += [f"without the second consumer {note}" for note in self.describe_shortfalls(alone)]
        return values | {"notes": notes, "details": {"load": load, "alone": alone}}

    def run_load(self, cluster, topic, seconds, rate, with_catch_up=False):
        cpu, disk_bytes = cpu_seconds(cluster.pids), bytes_read_from_disk(cluster.pids)
        busy_before, ticks_before = machine_ticks()
        words = [cluster.address(), topic, max(1, round(rate / RECORD_BYTES)), seconds, RECORD_BYTES]
        load = json.loads(self.driver.call("sustain", *words, with_catch_up, seconds=seconds + 300))
        busy_after, ticks_after = machine_ticks()
        return load["producer"] | {
            "cpu": (cpu_seconds(cluster.pids) - cpu) * 1e9 / (load["sent"] * RECORD_BYTES),
            "achieved": load["producer"]["rate"] * RECORD_BYTES / 1e6,
            "busy": 100 * (busy_after - busy_before) / (ticks_after - ticks_before),
            "tail_p99": load["tail"]["p99"],
            "disk_bytes": bytes_read_from_disk(cluster.pids) - disk_bytes,
            **{key: load[key] for key in ("seconds", "catch_up_bytes", "deleted", "missed")},
        }

    def describe_shortfalls(self, load):
        """Yields each way in which the load was not the one that the case describes."""
        if load["achieved"] < 0.97 * self.rate / 1e6:
            cause = "the CPU could not offer that rate" if load["busy"] > 90 else "the CPU was not exhausted"
            yield (
                f"reached only {load['achieved']:.1f} of {self.rate / 1e6:.1f} MB/s, so its latencies show a growing "
                f"backlog. The cores were {load['busy']:.0f} % busy: {cause}."
            )
        if not load["deleted"]:
            yield "deleted no segment during the measurement."
        if load["missed"]:
            yield f"deleted {load['missed']} records before the consumer at the tail had read them."

    def enforce_space(self, cluster):
        if used_space(cluster.directory) > self.space:
            for process in filter(None, [*cluster.processes.values(), self.driver.process]):
                process.kill()
            raise RuntimeError("the logs outgrew --disk-gb, which must have room for several seconds of writes")


class Topics:
    """Reads the metadata of many topics and writes to them, on connections that only one thread may use."""

    def __init__(self, cluster, sizes):
        self.cluster, self.sizes = cluster, sizes
        self.clients = {}

    @contextlib.contextmanager
    def connection(self, node):
        """Lends the connection to a node. It is not used again after an error."""
        client = self.clients.pop(node, None) or Client(self.cluster, node=node)
        yield client
        self.clients[node] = client

    def describe(self, topic, node):
        with self.connection(node) as client:
            return describe_topic(client, topic)

    def wait_for(self, condition, node):
        """Waits until the node has reported `condition` for every partition. It polls one topic at a time."""
        for topic, size in self.sizes.items():
            wait_until(lambda: sum(map(condition, self.describe(topic, node).values())) == size, 900, 0.02)

    def elect_preferred_leaders(self, topic):
        partitions = [encode("i", index) for index in range(self.sizes[topic])]
        with self.connection(0) as client:
            client.call(frame(43, 0, encode("ai", [encode("sa", topic, partitions)], 30000)))
        return all(partition.leader == partition.replicas[0] for partition in self.describe(topic, 0).values())

    def write_once(self, topic, indexes, node):
        """Sends a record with acks=all to each partition's leader, as `node` knows it. Returns those that took it."""
        by_leader, accepted = collections.defaultdict(list), set()
        for index, partition in self.describe(topic, node).items():
            if index in indexes and partition.leader in NODES:
                by_leader[partition.leader].append(index)
        data = encode("y", batch(1))
        for leader, led in by_leader.items():
            partitions = [struct.pack(">i", index) + data for index in led]
            request = frame(0, 3, encode("hhia", -1, -1, 30000, [encode("sa", topic, partitions)]))
            with contextlib.suppress(OSError, struct.error), self.connection(leader) as client:
                results = client.call(request)[10 + len(topic) : -4]
                accepted.update(index for index, error in struct.iter_unpack(">ih16x", results) if not error)
        return accepted

    def write(self, node, chosen=None):
        """Writes until every partition, or every one that `chosen` lists for its topic, has accepted a record."""
        for topic, size in self.sizes.items():
            remaining = set(chosen[topic] if chosen else range(size))

            def is_written():
                remaining.difference_update(self.write_once(topic, remaining, node))
                return not remaining

            wait_until(is_written, 900, 0.02)


class ActivePartitions:
    """Kills and restarts each node once, while every partition receives records."""

    def __init__(self, args, own_cluster):
        self.args, self.own_cluster = args, own_cluster
        firsts = range(0, args.partitions, PARTITIONS_PER_TOPIC)
        self.sizes = {f"active-{first}": min(PARTITIONS_PER_TOPIC, args.partitions - first) for first in firsts}
        self.kafka_files = max(OPEN_FILES, args.partitions + 2000)  # Kafka keeps every segment open
        self.has_kafka_failed = False
        self.conditions = {
            "Active partitions": f"{args.partitions:,}, each with a record every {args.write_interval:g} s. Dohle has "
            f"`ulimit -n {OPEN_FILES}`. Kafka needs `ulimit -n {self.kafka_files}`, and gets `{KAFKA_HEAP}`."
        }

    def measure(self, variant):
        if variant != "kafka":
            return self.measure_cluster(variant, OPEN_FILES)

        # That Kafka cannot run this case is a result, and must not discard Dohle's figures.
        if self.has_kafka_failed:
            return {}
        if subprocess.run(["prlimit", f"--nofile={self.kafka_files}", "true"], capture_output=True).returncode:
            note = f"was not measured. It needs `ulimit -n {self.kafka_files}`, which this machine does not permit."
        else:
            try:
                return self.measure_cluster(variant, self.kafka_files)
            except Exception as error:
                traceback.print_exc()
                note = f"failed: `{type(error).__name__}: {' '.join(str(error).split())[:200]}`"
        self.has_kafka_failed = True
        return {"notes": [note]}

    def measure_cluster(self, variant, open_files):
        launcher = ["prlimit", f"--nofile={open_files}"]
        with self.own_cluster(variant, launcher=launcher, kafka_flags=KAFKA_HEAP) as cluster:
            for topic, size in self.sizes.items():
                cluster.create_topic(topic, size)
                Topics(cluster, {topic: size}).write(0)
            kills = [self.kill_and_restart(cluster, victim) for victim in NODES]
        # One of the nodes is the active controller, and its failure is usually the slowest.
        return {key: max(kill[key] for kill in kills) for key in kills[0]} | {"details": kills}

    def kill_and_restart(self, cluster, victim):
        topics, survivor = Topics(cluster, self.sizes), (victim + 1) % len(NODES)
        is_in_sync = lambda partition: len(partition.isr) == len(NODES)
        topics.wait_for(is_in_sync, survivor)
        for topic in self.sizes:
            wait_until(lambda: topics.elect_preferred_leaders(topic), interval=0.5)
        topics.wait_for(lambda partition: partition.leader == partition.replicas[0], survivor)
        topics.write(survivor)
        led = {}
        for topic in self.sizes:
            partitions = topics.describe(topic, survivor)
            led[topic] = [index for index in partitions if partitions[index].leader == victim]

        background, turns = Topics(cluster, self.sizes), itertools.cycle(self.sizes.items())

        def write_next_topic():
            topic, size = next(turns)
            background.write_once(topic, range(size), survivor)

        with repeating(write_next_topic, self.args.write_interval / len(self.sizes)):
            start = time.monotonic()
            topics.write(survivor, led)
            result = {"write_time": time.monotonic() - start}

            start = time.monotonic()
            cluster.processes[victim].kill()
            topics.wait_for(lambda partition: partition.leader in NODES and partition.leader != victim, survivor)
            result["new_leaders"] = time.monotonic() - start
            topics.write(survivor, led)
            result["writable"] = time.monotonic() - start

            # The node must have something to fetch in every partition when it returns.
            cluster.kill(victim)
            topics.wait_for(lambda partition: victim not in partition.isr, survivor)
            topics.write(survivor)

            start = time.monotonic()
            cluster.start(victim)
            topics.wait_for(is_in_sync, survivor)
            cluster.wait_for_brokers(victim)
            return result | {"restart": time.monotonic() - start}
