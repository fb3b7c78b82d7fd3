#!/usr/bin/env python3
"""Compares Dohle with Apache Kafka, and writes the results as a page with charts. deploy/benchmark.sh runs this script.

The result of each case is saved as OUT/CASE.json, and OUT/benchmark.md shows every result in OUT. Running a single case
again therefore replaces only its rows. `--docs docs` publishes the page. The exit status is 1 if a case failed.
"""

import argparse, contextlib, dataclasses, functools, hashlib, json, os, platform, random, re, resource, shutil
import statistics, subprocess, sys, tempfile, threading, time, traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import report, sustained
from harness import KAFKA, Client, Cluster, alternate, batch, cpu_seconds, create_certificate, encode, frame, prefault
from harness import compiler_seconds, exit_on_signals, wait_until

HERE = Path(__file__).resolve().parent
REPOSITORY, TOOLS = HERE.parent.parent, KAFKA.with_name("kafka-tools.sh")
KAFKA_JVM = "-Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"
KAFKA_JVM += " -XX:-UseDynamicNumberOfCompilerThreads"  # the CPU time of a thread that has ended cannot be read
DRIVER_JVM = "-Xms2g -Xmx2g -Xmn1600m -XX:+UseParallelGC -XX:+AlwaysPreTouch"
# With a deletion delay of 0, an idle Kafka broker would look for deleted logs every millisecond.
SETTINGS = ["log.segment.delete.delay.ms=100", "group.initial.rebalance.delay.ms=0", "auto.create.topics.enable=false"]
FSYNC_DELAYS_MS = {"fsync": 0, "fsync+2ms": 2, "fsync+10ms": 10}
SLOW_ROUNDS = 3  # the most rounds of a slow case or of an fsync variant
MAX_COMPILING_PERCENT = 10  # a warm-up ends once the JVMs' compilers use less of Kafka's CPU time
TOPIC_PREFIX = "dohle-bench-"  # also used by `dohle bench`
COLD_BYTES_PER_SECOND, COLD_BATCH_RECORDS = 200e6, 8000
clusters = {}


class Driver:
    """The process that runs the Java clients. Driver.java describes its commands."""

    process = None

    def call(self, *words, seconds=0):
        if not self.process:
            environment = os.environ | {"KAFKA_TOOLS_JVM": DRIVER_JVM, "KAFKA_TOOLS_LOG": "error"}
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            self.process = subprocess.Popen([TOOLS, HERE / "Driver.java"], env=environment, **pipes)
        timeout = threading.Timer(seconds or 60 + 10 * args.seconds, self.process.kill)
        timeout.start()
        try:
            print(*words, file=self.process.stdin, flush=True)
            response = self.process.stdout.readline().strip() or "error: the driver exited or timed out"
            assert not response.startswith("error"), f"{words[0]}: {response}"
            return response
        except BaseException:
            self.stop()
            raise
        finally:
            timeout.cancel()

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    @contextlib.contextmanager
    def topic(self, cluster, partitions=6):
        name = f"{TOPIC_PREFIX}{time.monotonic_ns()}"
        self.call("create", cluster.address(), name, partitions, len(cluster.ports))
        try:
            yield name
        finally:
            self.call("delete", cluster.address(), name)


driver = Driver()


def start_cluster(variant, nodes, more_settings=(), launcher=(), kafka_flags=""):
    settings, environment = SETTINGS + [f"min.insync.replicas={min(nodes, 2)}", *tls_settings], {}
    if variant == "kafka":
        settings.append("log.initial.task.delay.ms=100")  # Kafka would delete no files in its first 30 s
        environment = {"KAFKA_SERVER_JVM": f"{KAFKA_JVM} {kafka_flags}", "KAFKA_SERVER_LOG": "warn"}
    else:
        settings.append("dohle.topic.delete.grace.ms=0")
    if variant not in ("kafka", "baseline"):
        more_settings = [*more_settings, *args.set]
    if variant in FSYNC_DELAYS_MS:
        settings.append("dohle.durability=fsync")
    if delay := FSYNC_DELAYS_MS.get(variant):
        environment = {"LD_PRELOAD": str(compile_c("slow_fsync", "-shared", "-fPIC")), "FSYNC_DELAY_MS": str(delay)}
    program = {"kafka": KAFKA, "baseline": args.baseline}.get(variant, args.dohle)
    return Cluster(program, nodes, [*settings, *more_settings], ("PLAINTEXT", "SSL"), environment, launcher)


def save_logs(cluster, prefix):
    for log in cluster.directory.glob("*.log"):
        shutil.copy(log, args.out / f"{prefix}-{log.name}")


@contextlib.contextmanager
def own_cluster(variant, settings=(), **options):
    """Runs three nodes for one round of a long case, and keeps their logs if it fails."""
    with start_cluster(variant, 3, settings, **options) as cluster:
        try:
            yield cluster
        except Exception:
            save_logs(cluster, f"{time.strftime('%H%M%S')}-{variant}")
            raise


def stop_clusters(keep=lambda variant, cluster: False):
    for variant in [variant for variant, cluster in clusters.items() if not keep(variant, cluster)]:
        clusters.pop(variant).__exit__()


@functools.cache
def compile_c(name, *flags):
    subprocess.check_call(["cc", "-std=c23", "-O2", "-march=native", "-pthread", *flags, HERE / f"{name}.c", "-o", work / name])
    return work / name


def server_pids(except_variant=None):
    return [pid for variant, cluster in clusters.items() if variant != except_variant for pid in cluster.pids]


def settle():
    """Waits for up to 20 s until the last round's topic is deleted, the disk is synced and the processes are idle."""

    def is_deleted():
        return not any(any(cluster.directory.rglob(f"{TOPIC_PREFIX}*")) for cluster in clusters.values())

    def is_idle():
        pids = server_pids() + ([driver.process.pid] if driver.process else [])
        before = cpu_seconds(pids)
        time.sleep(0.1)
        return cpu_seconds(pids) - before < 0.02

    for condition in (is_deleted, is_idle):
        try:
            wait_until(condition, seconds=10, interval=0.05)
        except TimeoutError as error:
            print(f"  warning: {error}", flush=True)
        os.sync()


def raw_durations(nodes, request_bytes):
    """Returns the seconds of warm-up and of measurement. Large requests get half the time, which bounds their data.

    Kafka's followers can take half a second to start fetching a new topic, so replicated cases need the warm-up.
    """
    return int(nodes > 1), max(1, args.seconds // 2) if request_bytes > 1000 else args.seconds


def raw_requests(cluster, records, record_bytes, phase="produce", protocol="PLAINTEXT"):
    nodes = len(cluster.ports)
    warm_up, seconds = raw_durations(nodes, records * record_bytes)
    flags = f"--records {records} --record-bytes {record_bytes} --replication-factor {nodes} --seconds {seconds}"
    flags += f" --warm-up-seconds {warm_up} --consume-seconds {seconds if phase == 'consume' else 0}"
    result = cluster.bench(args.dohle, flags + f" --command-config {work}/SSL" * (protocol == "SSL"), protocol)[phase]
    assert result["requests"], "no request completed"
    cpu, throughput = result["server_cpu_seconds_per_gigabyte"], result["megabytes_per_second"]
    return {"cpu": cpu, "throughput": throughput, "p99": result["p99_us"] / 1000, "details": result}


def floor(nodes, request_bytes):
    command = [compile_c("floor"), work, nodes, request_bytes, *raw_durations(nodes, request_bytes)]
    return json.loads(subprocess.check_output(list(map(str, command)), timeout=120))


@functools.cache
def payload_file():
    """Returns a file of 1,000-byte lines of JSON-like text. The tool's own random payloads cannot be compressed."""
    pick = random.Random(1).randrange
    event = lambda: f'{{"user":{pick(10**6)},"page":"/products/{pick(1000)}","status":"ok","millis":{pick(500)}}},'
    (work / "payloads").write_text("".join("".join(event() for _ in range(20))[:1000] + "\n" for _ in range(2000)))
    return work / "payloads"


def run_producer(cluster, topic, records, record_bytes, rate=-1, compression="none"):
    payload = ["--payload-file", payload_file()] if record_bytes == 1000 else ["--record-size", record_bytes]
    flags = ["--bootstrap-server", cluster.address(), "--topic", topic, "--num-records", records, "--throughput", rate]
    flags += [*payload, "--command-property", "acks=all", f"compression.type={compression}"]
    before = cpu_seconds(cluster.pids)
    summary = driver.call("produce", *flags)
    cpu = (cpu_seconds(cluster.pids) - before) * 1e9 / (records * record_bytes)
    match = re.match(rf"{records} records sent, ([\d.]+) records/sec.* (\d+) ms 99th", summary)
    assert match, summary
    return {"cpu": cpu, "throughput": float(match[1]) * record_bytes / 1e6, "p99": int(match[2]), "details": summary}


def java_producer(cluster, records_per_second, partitions=6, **options):
    """Sends a fixed number of records. `records_per_second` is roughly the rate to expect."""
    with driver.topic(cluster, partitions) as topic:
        return run_producer(cluster, topic, records_per_second * args.seconds, **options)


def java_consumer(cluster):
    records = 350_000 * args.seconds
    with driver.topic(cluster) as topic:
        run_producer(cluster, topic, records, 1000)
        before = cpu_seconds(cluster.pids)
        flags = ["--bootstrap-server", cluster.address(), "--topic", topic, "--group", topic, "--num-records", records]
        summary = driver.call("consume", *flags)
        cpu = cpu_seconds(cluster.pids) - before
    *_, received, _, _, fetch_ms, _, _ = summary.split(", ")  # the fetch time excludes the time to join the group
    assert int(received) >= records, summary
    return {"cpu": cpu * 1e6 / records, "throughput": records / int(fetch_ms), "details": summary}


def open_loop(cluster, command, rate, seconds):
    with driver.topic(cluster) as topic:
        return json.loads(driver.call(command, cluster.address(), topic, rate, seconds))


def end_to_end(cluster):
    return open_loop(cluster, "deliver", args.rate or 0, 2 * args.seconds if args.rate else args.seconds)


def choose_rate(cluster):
    """Sets the rate of the end-to-end case to half of what its clients reach without a limit."""
    if not args.rate:
        maxima = [(settle(), end_to_end(cluster)["rate"])[1] for _ in range(min(args.rounds, SLOW_ROUNDS))]
        args.rate = int(statistics.median(maxima) / 2)
        print(f"  maximum records/s: {maxima}", flush=True)


def cold_reads(cluster):
    nodes, topic, seconds = range(len(cluster.ports)), f"{TOPIC_PREFIX}old-{time.monotonic_ns()}", args.seconds
    size, clients = len(batch(COLD_BATCH_RECORDS)), [Client(cluster, node=node) for node in nodes]
    batches = int(COLD_BYTES_PER_SECOND * (seconds + 1.5) / size / len(nodes))
    disk_bytes = lambda: sum(int(Path(f"/proc/{pid}/io").read_text().split()[9]) for pid in cluster.pids)

    def write_and_evict():
        cluster.create_topic(topic, leaders=nodes)
        for node, client in enumerate(clients):
            wait_until(lambda: client.produce(topic, node, COLD_BATCH_RECORDS) == 0, seconds=30)
            assert all(client.produce(topic, node, COLD_BATCH_RECORDS) == 0 for _ in range(batches))
        for path in cluster.directory.rglob(f"{topic}*/*.log"):
            with open(path) as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def read(node):
        start, position = time.monotonic(), 0
        while position < batches:
            time.sleep(max(0, start + position * size * len(nodes) / COLD_BYTES_PER_SECOND - time.monotonic()))
            _, error, received = clients[node].fetch(topic, node, position * COLD_BATCH_RECORDS, max_bytes=2 * size)
            assert not error and received >= size, f"a fetch returned error {error} and {received} bytes"
            position += received // size
        return position * size, time.monotonic() - start

    with driver.topic(cluster) as live, ThreadPoolExecutor(len(nodes)) as pool:
        measure = lambda: json.loads(driver.call("acknowledge", cluster.address(), live, 1000, seconds))["p99"]
        try:
            write_and_evict()
            alone, before = measure(), disk_bytes()
            readers = pool.map(read, nodes)
            disturbed = measure()
            sizes, durations = zip(*readers)
            assert disk_bytes() - before > 0.9 * sum(sizes), "the old data did not come from the disk"
        finally:
            driver.call("delete", cluster.address(), topic)
    rate = sum(sizes) / max(durations) / 1e6
    return {"p99_alone": alone, "p99_cold": disturbed, "slowdown": disturbed / alone, "cold_throughput": rate}


def failover(cluster):
    """Kills the node that has run the longest, and starts it again."""
    victim, survivor, _ = cluster.processes
    with driver.topic(cluster) as topic:
        # A Metadata response gets shorter when a broker or an in-sync replica is missing from it.
        request = frame(3, 1, encode("a", [encode("s", topic)]))
        metadata_size = lambda node: len(Client(cluster, node=node).call(request))
        run_producer(cluster, topic, 200_000, 1000)
        complete = metadata_size(survivor)
        gap = float(driver.call("failover", cluster.address(), topic, cluster.processes[victim].pid))
        cluster.kill(victim)
        assert metadata_size(survivor) < complete, "the killed node is still in sync"
        start = time.monotonic()
        cluster.start(victim)
        wait_until(lambda: metadata_size(survivor) == complete == metadata_size(victim), seconds=90, interval=0.02)
        return {"gap": gap, "restart": time.monotonic() - start}


def first_record(variant):
    """Starts a node without data, and measures the time until a new group has received a record."""
    start = time.time()
    with contextlib.ExitStack() as node:
        if variant == "kafka":
            environment = {"KAFKA_SERVER_JVM": KAFKA_JVM, "KAFKA_SERVER_LOG": "warn"}
            settings = SETTINGS + ["offsets.topic.num.partitions=3"]  # as in `dohle dev`
            address = node.enter_context(Cluster(KAFKA, 1, settings, environment=environment)).address()
        else:
            command = [args.baseline if variant == "baseline" else args.dohle, *"dev --port 0 -o json".split()]
            command += ["--stop-on-eof", *(word for setting in SETTINGS for word in ("--set", setting))]
            process = node.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            address = json.loads(process.stdout.readline())["bootstrap_servers"]
        ready = time.time()
        received = int(driver.call("first", address, f"{TOPIC_PREFIX}first")) / 1000
        return {"ready": ready - start, "first_record": received - start}


@dataclasses.dataclass
class Case:
    title: str
    nodes: int  # if this is 0, `measure` gets the name of a variant instead of its cluster, and starts its own node
    measure: callable
    floor_bytes: int = 0
    with_fsync: bool = False
    is_slow: bool = False


@dataclasses.dataclass
class LongCase:
    title: str
    prepare: callable  # returns an object of sustained.py, which has `conditions` and `measure(variant)`


def sustained_case(title, with_catch_up):
    return LongCase(title, lambda: sustained.Sustained(args, own_cluster, driver, with_catch_up))


def raw_case(title, nodes, records, record_bytes=1000, **options):
    measure = functools.partial(raw_requests, records=records, record_bytes=record_bytes, **options)
    floor_bytes = records * record_bytes if records > 1 and not options else 0
    return Case(title, nodes, measure, floor_bytes, with_fsync=nodes > 1)


def java_case(title, records_per_second, is_slow=False, **options):
    measure = functools.partial(java_producer, records_per_second=records_per_second, **options)
    return Case(f"3 replicas, Java producer, {title}", 3, measure, with_fsync=True, is_slow=is_slow)


CASES = {
    "first-record": Case("1 new node, start to a group's first record", 0, first_record),
    "r1-record": raw_case("1 replica, one-record requests", 1, 1, 100),
    "r1-16k": raw_case("1 replica, 16 KiB requests", 1, 16),
    "r1-1m": raw_case("1 replica, 1 MB requests", 1, 1000),
    "consume": raw_case("Consuming from cache", 1, 16, phase="consume"),
    "java-consume": Case("Consuming from cache, Java consumer", 1, java_consumer, is_slow=True),
    "tls-produce": raw_case("TLS, 1 replica, 16 KiB requests", 1, 16, protocol="SSL"),
    "tls-consume": raw_case("TLS, consuming from cache", 1, 16, phase="consume", protocol="SSL"),
    "r3-record": raw_case("3 replicas, one-record requests", 3, 1, 100),
    "r3-16k": raw_case("3 replicas, 16 KiB requests", 3, 16),
    "r3-1m": raw_case("3 replicas, 1 MB requests", 3, 1000),
    "java-100b": java_case("100 B records", 500_000, record_bytes=100),
    "java-lz4": java_case("1 KB records, lz4", 100_000, record_bytes=1000, compression="lz4"),
    "java-steady": java_case("steady 10,000 records/s", 10_000, record_bytes=1000, rate=10_000),
    "end-to-end": Case("3 replicas, end to end at half of the maximum rate", 3, end_to_end),
    "cold-reads": Case("3 replicas, producer and cold reads", 3, cold_reads, is_slow=True),
    "java-partitions": java_case("1,000 partitions", 500_000, is_slow=True, record_bytes=100, partitions=1000),
    "failover": Case("3 replicas, kill -9 of a node", 3, failover, is_slow=True),  # late, because it restarts the JVMs
    "sustained": sustained_case("3 replicas, sustained writes", False),
    "sustained-catch-up": sustained_case("3 replicas, sustained writes and a consumer of old records", True),
    "active-partitions": LongCase(
        "3 replicas, many active partitions, kill -9", lambda: sustained.ActivePartitions(args, own_cluster)
    ),
}


def run_round(case, variant, result):
    """Measures one variant. The first failure in a case is recorded for the page, and the measurement is repeated."""
    settle()
    idle = server_pids(except_variant=variant)
    start, before = time.monotonic(), cpu_seconds(idle)
    # The failover case replaces its JVMs, and cases without a shared cluster start their own.
    jvms = clusters[variant].pids if variant == "kafka" and case.nodes and case.measure != failover else []
    jvm_before, compiler_before = cpu_seconds(jvms), compiler_seconds(jvms)
    try:
        if variant == "floor":
            values = floor(case.nodes, case.floor_bytes)
        else:
            values = case.measure(clusters[variant] if case.nodes else variant)
    except Exception as error:
        # A long case would repeat the round on a new cluster, which would hide a crash or a hang of Dohle.
        if "repeated" in result or (result.get("is_long") and variant == "dohle"):
            raise
        traceback.print_exc()
        result["repeated"] = f"{variant}: {error}"
        return run_round(case, variant, result)
    seconds = time.monotonic() - start
    if jvms:
        values["compiling"] = 100 * (compiler_seconds(jvms) - compiler_before) / (cpu_seconds(jvms) - jvm_before)
    numbers = " ".join(f"{key}={report.number(values[key])}" for key in values if key not in ("details", "notes"))
    print(f"  {variant:11} {seconds:5.1f} s  {numbers}", *values.get("notes", []), sep="\n    ", flush=True)
    return values | {"idle_cores": (cpu_seconds(idle) - before) / seconds}


def servers():
    return ["kafka"] * args.kafka + ["dohle"] + ["baseline"] * bool(args.baseline)


def run_long_case(case, result):
    stop_clusters()
    result["is_long"] = True
    prepared = case.prepare()
    result["conditions"] = prepared.conditions
    print(*(f"  {key}: {value}" for key, value in prepared.conditions.items()), sep="\n", flush=True)
    for variant in alternate(servers(), args.long_rounds):
        values = run_round(Case(case.title, 0, prepared.measure), variant, result)
        result["rounds"].setdefault(variant, []).append(values)


def warm_up(case, variant, result):
    """Runs the case until Kafka's code is compiled. No fixed time would suit both fast and slow machines."""
    rounds, start = result["warm_up"], time.monotonic()
    while True:
        elapsed = time.monotonic() - start
        is_compiling = any(entry.get("compiling", 0) > MAX_COMPILING_PERCENT for entry in rounds[-2:])
        if elapsed >= args.warm_up and (elapsed >= args.max_warm_up or not is_compiling):
            return
        rounds.append(run_round(case, variant, result))


def run_case(case, result):
    variants = servers()
    variants += ["floor"] * bool(case.floor_bytes) + [*FSYNC_DELAYS_MS] * (case.with_fsync and args.fsync)
    stop_clusters(keep=lambda variant, cluster: variant == "kafka" and len(cluster.ports) == case.nodes)
    for variant in variants:
        if case.nodes and variant != "floor" and variant not in clusters:
            clusters[variant] = start_cluster(variant, case.nodes)

    if case.measure != failover:
        print("  warm-up", flush=True)
        warm_up(case, variants[0], result)
    if case.measure == end_to_end:
        choose_rate(clusters[variants[0]])
        result["title"] = f"3 replicas, end to end at {args.rate:,} records/s"

    print("  rounds", flush=True)
    for variant in alternate(variants, args.rounds):
        rounds = result["rounds"].setdefault(variant, [])
        if len(rounds) < SLOW_ROUNDS or not (case.is_slow or variant in FSYNC_DELAYS_MS):
            rounds.append(run_round(case, variant, result))


def meminfo_gib(field):
    return int(re.search(rf"{field}:\s*(\d+)", Path("/proc/meminfo").read_text())[1]) / 2**20


def describe_conditions():
    def output(*command):
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout.strip()

    def describe(program):
        digest = hashlib.sha256(Path(program).read_bytes()).hexdigest()
        return f"{output(program, '--version')}, a binary whose SHA-256 starts with {digest[:12]}"

    jars = Path(subprocess.check_output([TOOLS, "fetch"], text=True).splitlines()[-1])
    kafka = next(jars.glob("kafka-clients-*.jar")).stem.removeprefix("kafka-clients-")
    java = output("java", "--version").splitlines()[0]
    processor = re.search(r"Model name:\s*(.*)|$", output("env", "LC_ALL=C", "lscpu"))[1]
    machine = f"{len(os.sched_getaffinity(0))} cores ({processor}), {meminfo_gib('MemTotal'):.0f} GiB of memory"
    file_system = output("df", "--output=fstype", work).split()[-1]
    return {
        "Date": time.strftime("%Y-%m-%d"),
        "Machine": f"{machine}, Linux {platform.release()}, {file_system}",
        "Commit": output("git", "-C", REPOSITORY, "describe", "--always", "--dirty"),
        "Dohle": describe(args.dohle),
        **({"Settings of Dohle": ", ".join(f"`{setting}`" for setting in args.set)} if args.set else {}),
        **({"Baseline": describe(args.baseline)} if args.baseline else {}),
        "Kafka": f"{kafka} on {java}, with `{KAFKA_JVM}`" if args.kafka else "Not measured",
        "Settings of both": ", ".join(f"`{setting}`" for setting in SETTINGS),
        "Options": f"`--rounds {args.rounds} --seconds {args.seconds} --warm-up {args.warm_up} "
        f"--max-warm-up {args.max_warm_up} --prefault {args.prefault}`",
    }


def run_cases(names):
    """Runs the cases and saves their results. Returns the names of those that failed."""
    conditions, failed = describe_conditions(), []
    for name in names:
        print(f"{name}: {CASES[name].title}", flush=True)
        start, result = time.monotonic(), {"title": CASES[name].title, "warm_up": [], "rounds": {}}
        try:
            run = run_long_case if isinstance(CASES[name], LongCase) else run_case
            run(CASES[name], result)
        except Exception as error:
            traceback.print_exc()
            result["error"] = f"{type(error).__name__}: {error}"
            failed.append(name)
            for variant, cluster in clusters.items():
                save_logs(cluster, f"{name}-{variant}")
            stop_clusters()
        result["conditions"] = conditions | result.get("conditions", {})
        result["seconds"] = round(time.monotonic() - start)
        (args.out / f"{name}.json").write_text(json.dumps(result, indent=1))
        print(f"  {'failed' if name in failed else 'finished'} after {result['seconds']} s", flush=True)
    return failed


def parse_arguments():
    cases = "cases:\n" + "\n".join(f"  {name:20}{case.title}" for name, case in CASES.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=cases, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("cases", nargs="*", metavar="CASE", help="the cases to run (default: all)")
    add("--dohle", metavar="PROGRAM", help="an optimised dohle binary")
    add("--baseline", metavar="PROGRAM", help="also measure this other dohle binary")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a broker setting for --dohle alone")
    add("--no-kafka", dest="kafka", action="store_false", help="do not measure Kafka")
    add("--no-fsync", dest="fsync", action="store_false", help="do not measure dohle.durability=fsync")
    add("--rounds", type=int, default=5, help=f"rounds of each case (default: 5; slow cases stop at {SLOW_ROUNDS})")
    add("--seconds", type=int, default=2, help="scales the length of each measurement (default: 2)")
    add("--warm-up", type=int, default=10, help="seconds of warm-up for each case (default: 10)")
    add("--max-warm-up", type=int, default=240, help="the most seconds, while Kafka is compiling (default: 240)")
    gib = min(16, int(meminfo_gib("MemAvailable") * 0.7))
    add("--prefault", type=int, default=gib, help=f"GiB of memory to touch first, or 0 for none (default: {gib})")
    add("--rate", type=int, help="records/s in end-to-end (default: half of the maximum of Kafka, if it runs)")
    add("--out", type=Path, default=REPOSITORY / "target/benchmark", help="directory of the JSON results")
    add("--docs", type=Path, help="directory of benchmark.md and its images (default: OUT)")
    add("--render", action="store_true", help="only write the page, from the saved results")
    sustained.add_options(parser)
    arguments = parser.parse_args()
    if unknown := set(arguments.cases) - set(CASES):
        parser.error(f"unknown case {min(unknown)}; --help lists the cases")
    if not (arguments.dohle or arguments.render):
        parser.error("--dohle is required")
    for program in filter(None, [arguments.dohle, arguments.baseline]):
        if not (os.path.isfile(program) and os.access(program, os.X_OK)):
            parser.error(f"{program} is not an executable file")
    arguments.docs = arguments.docs or arguments.out
    return arguments


if __name__ == "__main__":
    args, failed = parse_arguments(), []
    if not args.render:
        args.out.mkdir(parents=True, exist_ok=True)
        exit_on_signals()
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        with contextlib.ExitStack() as cleanup:
            work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            cleanup.callback(stop_clusters)
            cleanup.callback(driver.stop)
            tls_settings = create_certificate(work)
            if args.prefault:
                prefault(args.prefault)
            failed = run_cases([name for name in CASES if name in args.cases or not args.cases])
    saved = {name: args.out / f"{name}.json" for name in CASES}
    results = {name: json.loads(path.read_text()) for name, path in saved.items() if path.exists()}
    if not results:
        sys.exit(f"error: there are no results in {args.out}")
    report.write(results, args.docs)
    print(f"Wrote {args.docs / 'benchmark.md'}.")
    sys.exit(f"error: these cases failed: {' '.join(failed)}" if failed else 0)
