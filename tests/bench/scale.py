#!/usr/bin/env python3
"""Measures how Dohle's costs grow with partitions and connections, and its memory after a load.

See docs/performance.md. The script starts its own servers on loopback. It needs Linux, 3 GB of disk space and an
open-file limit of 16,384.
"""

import argparse, http.client, io, resource, statistics, struct, subprocess, time

from harness import Client, Cluster, cpu_seconds, encode, frame, resident_mib, spread, wait_until

NODES = range(3)
PROBE, PROBE_PARTITIONS = "probe", 6
PARTITIONS_PER_TOPIC = 1000


def wait_until_healthy(cluster):
    """Waits until every node is active and every replica is in sync."""
    command = [cluster.program, "cluster", "status", "--wait", "--timeout", "300", "--admin", cluster.address("admin")]
    subprocess.run(command, check=True, capture_output=True)


def wait_until_quiet(cluster):
    """Waits until the nodes together use less than a fifth of a core."""
    wait_until(lambda: cpu_percent(cluster, 0.25) < 20, interval=0)


def cpu_percent(cluster, seconds):
    """Returns the share of one core that all nodes use during the next seconds."""
    before = cpu_seconds(cluster.pids)
    time.sleep(seconds)
    return (cpu_seconds(cluster.pids) - before) / seconds * 100


def probe_leaders(client):
    """Returns the leaders of the probe topic. A broker reports a failover only after it has applied all of it."""
    response = io.BytesIO(client.call(frame(3, 0, encode("a", [encode("s", PROBE)]))))
    read = lambda layout: struct.unpack(">" + layout, response.read(struct.calcsize(">" + layout)))
    for _ in range(*read("i")):
        response.read(read("ih")[1] + 4)  # skips a broker's id, host and port
    leaders = set()
    for _ in range(*read(f"8x{len(PROBE)}xi")):
        leaders.add(*read("6xi"))
        for _ in ("replicas", "ISR"):
            response.read(read("i")[0] * 4)
    return leaders


def is_ready(cluster, node):
    connection = http.client.HTTPConnection(cluster.address("admin", node))
    connection.request("GET", "/readyz")
    return connection.getresponse().status == 200


def create_partitions(cluster, total):
    """Creates the topics, and returns the seconds until every replica has its directory."""
    start = time.monotonic()
    cluster.create_topic(PROBE, PROBE_PARTITIONS)
    for first in range(PROBE_PARTITIONS, total, PARTITIONS_PER_TOPIC):
        partitions = min(PARTITIONS_PER_TOPIC, total - first)
        cluster.create_topic(f"topic-{first}", partitions)
        for node in NODES:
            wait_until((cluster.directory / f"{node}/log/topic-{first}-{partitions - 1}").exists, interval=0.002)
    return time.monotonic() - start


def kill_and_restart(cluster, victim):
    """Kills a node while it leads a third of the partitions, and restarts it once other nodes lead them."""
    survivors = [Client(cluster, node=node) for node in NODES if node != victim]

    def is_balanced():
        survivors[0].call(frame(43, 0, encode("ii", -1, 60000)))  # elects the preferred leader of every partition
        return all(len(probe_leaders(client)) == len(NODES) for client in survivors)

    wait_until(is_balanced, interval=1)
    wait_until_quiet(cluster)
    start = time.monotonic()
    cluster.processes[victim].kill()
    for client in survivors:
        wait_until(lambda: not probe_leaders(client) & {victim + 1, -1}, interval=0.005)
    result = {"seconds until new leaders": time.monotonic() - start}
    cluster.kill(victim)
    wait_until_quiet(cluster)
    start = time.monotonic()
    cluster.start(victim)
    wait_until(lambda: is_ready(cluster, victim), interval=0.01)
    result["seconds until ready"] = time.monotonic() - start
    wait_until_healthy(cluster)
    return result | {"seconds until in sync": time.monotonic() - start}


def show(title, results):
    print(f"\n{title}", *(f"  {name:42} {value}" for name, value in results.items()), sep="\n", flush=True)


def show_rounds(title, rounds):
    show(title, {name: spread([result[name] for result in rounds], "{:.3g}".format) for name in rounds[0]})


def memory_per_node(cluster):
    return spread([resident_mib(pid) for pid in cluster.pids], "{:.0f}".format)


def partitions():
    for total in args.partitions:
        with Cluster(args.dohle, len(NODES)) as cluster:
            results = {"seconds to create": f"{create_partitions(cluster, total):.3g}"}
            wait_until_quiet(cluster)
            results["idle CPU per node, % of a core"] = f"{cpu_percent(cluster, args.idle_seconds) / len(NODES):.2g}"
            show(f"{total} partitions", results | {"MiB per node": memory_per_node(cluster)})
            show_rounds("  Each node is killed once", [kill_and_restart(cluster, victim) for victim in NODES])


def memory():
    with Cluster(args.dohle, len(NODES)) as cluster:
        cluster.create_topic(PROBE, 1000)
        wait_until_quiet(cluster)
        results = {"idle": memory_per_node(cluster)}
        clients = [Client(cluster, node=node) for node in NODES]
        for partition in range(1000):
            leader = next(client for client in clients if client.produce(PROBE, partition, 320) == 0)
            clients.append(leader)
        for _ in range(31):
            for partition, leader in enumerate(clients[len(NODES) :]):
                assert leader.produce(PROBE, partition, 320) == 0, "a produce request failed"
        for seconds in range(0, 61, 15):
            time.sleep(15 if seconds else 0)
            results[f"{seconds} s after the load"] = memory_per_node(cluster)
        show("MiB per node, with 512 KB written to each of 1,000 partitions", results)


def connections():
    def latencies():
        """Produces one record at a time for a second, and returns percentiles in microseconds."""
        samples, end = [], time.perf_counter() + 1
        while (start := time.perf_counter()) < end:
            assert active.produce(PROBE) == 0, "a produce request failed"
            samples.append((time.perf_counter() - start) * 1e6)
        return {"p50 us": statistics.median(samples), "p99 us": statistics.quantiles(samples, n=100)[98]}

    def measure(title):
        wait_until_quiet(cluster)
        cpu = f"{cpu_percent(cluster, args.idle_seconds):.2g}"
        show(title, {"idle CPU, % of a core": cpu, "MiB": f"{resident_mib(*cluster.pids):.0f}"})
        show_rounds("  One active client", [latencies() for _ in range(5)])

    with Cluster(args.dohle) as cluster:
        cluster.create_topic(PROBE, PROBE_PARTITIONS)
        active = Client(cluster)
        measure("1 connection")
        idle = [Client(cluster) for _ in range(10000)]
        assert all(client.produce(PROBE, 1) == 0 and client.fetch(PROBE, 1, max_bytes=1024)[2] for client in idle)
        measure("10,000 more connections, each of which has produced and fetched")
        assert all(client.call(frame(18, 0)) for client in idle), "the node closed a connection"
        idle.clear()
        time.sleep(15)
        show("15 s after those connections have closed", {"MiB": f"{resident_mib(*cluster.pids):.0f}"})


CASES = {case.__name__: case for case in (partitions, memory, connections)}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("cases", nargs="+", choices=CASES)
    sizes = [10, 100, 1000, 10000, 100000]
    parser.add_argument("--partitions", type=int, nargs="+", default=sizes, help="the sizes of the `partitions` case")
    parser.add_argument("--idle-seconds", type=int, default=10, help="how long idle CPU time is measured")
    args = parser.parse_args()
    _, max_open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_open_files, max_open_files))
    for case in args.cases:
        CASES[case]()
