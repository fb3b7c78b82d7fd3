#!/usr/bin/env python3
"""Measures what TLS, SASL, ACLs and quotas cost in Dohle and in Apache Kafka. See docs/performance.md.

The script starts its own servers on loopback, and alternates between them. It prints the median of each measurement,
with the lowest and the highest value. It needs Linux, openssl, Maven, a JDK and an open-file limit of 8,192.
"""

import argparse, contextlib, functools, itertools, multiprocessing, selectors, socket, ssl
import statistics, subprocess, tempfile, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import KAFKA, TLS, Client, Cluster, alternate, batch, create_certificate, encode, frame, resident_mib
from harness import spread, wait_until

LOGIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
PROTOCOLS = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT"]
READ, WRITE, ALL, TOPIC_AUTHORIZATION_FAILED = 3, 4, 2, 29
KIB_16 = "--records 16 --record-bytes 1000"
MB_1 = "--records 1000 --record-bytes 1000"
CLIENTS = 5000
cleanup = contextlib.ExitStack()


def acl(topic, operation, user="bench", is_prefix=False):
    return encode("bsbssbb", 2, topic, 4 if is_prefix else 3, f"User:{user}", "*", operation, 3)


def create_acls(client, acls):
    response = client.call(frame(30, 1, encode("a", acls)))
    assert all(result[:2] == b"\0\0" for result in [response[8:12], response[-4:]]), "CreateAcls failed"


class SecureCluster(Cluster):
    """Running servers. `security` is "none", "tls", "acls" (which adds SASL and 10,000 ACLs) or "peer-tls"."""

    def __init__(self, program, security, nodes):
        protocols = PROTOCOLS[: {"tls": 2, "acls": 3}.get(security, 1)]
        # Kafka's default backlog of 50 would make the kernel drop connection attempts during the storm.
        settings = ["log.segment.delete.delay.ms=0", "socket.listen.backlog.size=4096"] if program == KAFKA else []
        if "SSL" in protocols:
            settings += tls_settings
        if security == "acls":
            settings += ["authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"]
            settings += ["super.users=User:ANONYMOUS", "sasl.enabled.mechanisms=PLAIN"]
            settings += [f'listener.name.sasl_plaintext.plain.sasl.jaas.config={LOGIN} user_bench="bench";']
        if security == "peer-tls":
            settings += [f"dohle.secret.file={work}/cluster.secret", "dohle.secure=false"]
        super().__init__(program, nodes, settings, protocols)
        cleanup.push(self)
        if security == "acls":
            acls = [acl(f"dohle-{n}", READ, f"user-{n % 100}", n % 2) for n in range(9999)]
            acls.append(acl("dohle-bench-", ALL, is_prefix=True))
            for start in range(0, len(acls), 1000):
                create_acls(Client(self), acls[start : start + 1000])

    def create_topic(self):
        """Creates a topic with one partition on each node, and writes 64 KB to each partition."""
        topic, nodes = f"script-{time.monotonic_ns()}", range(len(self.ports))
        assignments = [encode("ia", node, [encode("i", node + 1)]) for node in nodes]
        Client(self).call(frame(19, 2, encode("aib", [encode("sihaa", topic, -1, -1, assignments, [])], 30000, 0)))
        for node in nodes:
            wait_until(lambda: Client(self, node=node).produce(topic, node, 1280) == 0)
        return topic

    def load(self, protocol, flags, seconds=1, consume=0):
        flags += f" --warm-up-seconds 0 --seconds {seconds} --consume-seconds {consume}"
        return self.bench(args.dohle, f"--command-config {work}/{protocol} {flags}", protocol)

    def memory(self):
        """Returns the resident bytes of Dohle, or the bytes of Kafka's live objects after a garbage collection."""
        pid = self.processes[0].pid
        if self.is_kafka:
            return int(subprocess.check_output(["jcmd", str(pid), "GC.class_histogram"]).split()[-1])
        return resident_mib(pid) * 2**20


@functools.cache
def cluster(name, security, nodes=1):
    """Returns a shared cluster. A single Kafka node is warmed up with the workloads that it will get."""
    servers = SecureCluster({"dohle": args.dohle, "baseline": args.baseline, "kafka": KAFKA}[name], security, nodes)
    if name == "kafka" and nodes == 1 and security == "tls":
        for flags in (KIB_16, MB_1, KIB_16, ""):
            servers.load("SSL", flags, args.warm_up // 4, consume=args.warm_up // 8)
    elif name == "kafka" and nodes == 1:
        for _ in range(4):
            servers.load("SASL_PLAINTEXT" if security == "acls" else "PLAINTEXT", "", args.warm_up // 4)
    return servers


def compare(title, rounds, measure, variants):
    """Calls `measure` for each variant in turn, and prints each of its results with the ratio to the first variant."""
    results = {variant: [] for variant in variants}
    for variant in alternate(variants, rounds):
        results[variant].append(measure(*variant))
    print(f"\n{title}, {rounds} rounds")
    for key, variant in itertools.product(results[variants[0]][0], variants):
        values = [result[key] for result in results[variant]]
        ratios = [value / first[key] for value, first in zip(values, results[variants[0]]) if first[key]]
        ratio = f"ratio {spread(ratios)}" if ratios and variant != variants[0] else ""
        print(f"  {key:34} {' '.join(variant):28} {spread(values):30} {ratio}", flush=True)
    return results


def tls():
    def measure(name, protocol, flags):
        report = cluster(name, "tls").load(protocol, flags, seconds=2, consume=1)
        return {phase: report[phase]["server_cpu_seconds_per_gigabyte"] for phase in ("produce", "consume")}

    for flags in (KIB_16, MB_1):
        variants = [(name, "SSL") for name in names] + [("dohle", "PLAINTEXT")]
        compare(f"CPU s/GB with {flags}", 5, functools.partial(measure, flags=flags), variants)


def acls():
    def measure(name, security):
        report = cluster(name, security).load("SASL_PLAINTEXT" if security == "acls" else "PLAINTEXT", "")
        return {"CPU us/request": report["produce"]["server_cpu_us_per_request"]}

    for name in names:
        variants = [(name, "none"), (name, "acls")] + [("baseline", "none")] * bool(args.baseline and name == "dohle")
        compare("One-record produce", 30 if name == "dohle" else 10, measure, variants)


def replication():
    def measure(security):
        report = cluster("dohle", security, 3).load("PLAINTEXT", f"{KIB_16} --replication-factor 3", seconds=2)
        return {"CPU s/GB of all nodes": report["produce"]["server_cpu_seconds_per_gigabyte"]}

    compare("Three-way replication", 5, measure, [("none",), ("peer-tls",)])


def reconnect(port, closed):
    """Connects 5,000 clients. Each makes a full handshake and sends an ApiVersions request.

    The function starts 100 clients before it serves those that have a response. A client whose connection the
    broker closes is counted in `closed`, and connects again.
    """
    selector, connected = selectors.DefaultSelector(), []

    def advance(client, step):
        try:
            if step == "handshake":
                client.do_handshake()
                client.send(frame(18, 0))
                selector.modify(client, selectors.EVENT_READ, "response")
            elif client.recv(16384):
                connected.append(selector.unregister(client))
            else:
                raise ConnectionResetError
        except ssl.SSLWantReadError:
            pass
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError):
            selector.unregister(client).fileobj.close()
            closed.value += 1

    while len(connected) < CLIENTS:
        for _ in range(min(100, CLIENTS - len(connected) - len(selector.get_map()))):
            client = TLS.wrap_socket(socket.create_connection(("127.0.0.1", port)), do_handshake_on_connect=False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.setblocking(False)
            selector.register(client, selectors.EVENT_READ, "handshake")
            advance(client, "handshake")
        for key, _ in selector.select(0.001):
            advance(key.fileobj, key.data)


def storm():
    def spin():
        end = time.monotonic() + 2
        while time.monotonic() < end:
            pass

    def latencies_during(load, client, topic):
        """Produces a record every millisecond while `load` runs in another process. Returns the p99 and the time."""
        process = multiprocessing.get_context("fork").Process(target=load, daemon=True)
        process.start()
        latencies, began = [], (due := time.perf_counter())
        while process.is_alive():
            time.sleep(max(0, due - time.perf_counter()))
            start = time.perf_counter()
            assert client.produce(topic) == 0, "a produce request failed"
            end = time.perf_counter()
            latencies.append((end - start) * 1e6)
            while (due := due + 0.001) < end - 0.001:  # also count the requests that a slow response has held up
                latencies.append((end - due) * 1e6)
        assert process.exitcode == 0, "the load failed"
        return statistics.quantiles(latencies, n=100)[98], time.perf_counter() - began

    def measure(name):
        servers, closed = cluster(name, "tls"), multiprocessing.RawValue("i")
        client, topic = Client(servers, "SSL"), servers.create_topic()
        idle, _ = latencies_during(lambda: time.sleep(2), client, topic)
        busy, _ = latencies_during(spin, client, topic)
        load = functools.partial(reconnect, servers.ports[0]["SSL"], closed)
        during, seconds = latencies_during(load, client, topic)
        time.sleep(1)  # the broker closes the connections
        p99s = {"p99 us, no load": idle, "p99 us, busy loop": busy, "p99 us, storm": during}
        return p99s | {"storm / no load": during / idle, "seconds": seconds, "closed connections": closed.value}

    compare("Reconnect storm", 1, measure, [(name,) for name in names])


def revocation():
    def produce_until_denied(client, topic, node):
        while (error := client.produce(topic, node)) == 0:
            time.sleep(0.002)
        assert error == TOPIC_AUTHORIZATION_FAILED, error
        return time.monotonic(), 0

    def fetch_until_denied(client, topic, node, wait_ms):
        session, error, received = client.fetch(topic, node, offset=1280, session=(0, 0))
        assert session and not error, "no fetch session was created"
        for epoch in itertools.count(1):
            _, error, size = client.fetch(topic, wait_ms=wait_ms, session=(session, epoch))
            received += size
            if error:
                assert error == TOPIC_AUTHORIZATION_FAILED, error
                return time.monotonic(), received

    def measure(name):
        servers, nodes = cluster(name, "acls", 3), range(3)
        written, idle = servers.create_topic(), servers.create_topic()
        admins, rules = [Client(servers, node=node) for node in nodes], [acl(written, WRITE), acl(idle, READ)]
        create_acls(admins[0], rules)
        connect = lambda node: Client(servers, "SASL_PLAINTEXT", node)
        for node in nodes:
            wait_until(lambda: connect(node).fetch(idle, node)[1] == 0)
        with ThreadPoolExecutor(9) as pool:
            producers = [pool.submit(produce_until_denied, connect(node), written, node) for node in nodes]
            polling = [pool.submit(fetch_until_denied, connect(node), idle, node, 2) for node in nodes]
            waiting = [pool.submit(fetch_until_denied, connect(node), idle, node, 500) for node in nodes]
            time.sleep(0.2)
            start = time.monotonic()
            admins[next(turns) // len(names) % 3].call(frame(31, 1, encode("a", rules)))
            time.sleep(max(0, start + 0.1 - time.monotonic()))
            for node in nodes:  # the fetches that were already waiting must not receive this record
                assert admins[node].produce(idle, node) == 0, "a produce request failed"
        last_ms = lambda clients: (max(client.result()[0] for client in clients) - start) * 1000
        leaks = sum(client.result()[1] > 0 for client in waiting)
        return {"produce, ms": last_ms(producers), "fetch, ms": last_ms(polling), "waiting fetches with data": leaks}

    turns = itertools.count()
    compare("Revocation on three brokers", 21, measure, [(name,) for name in names])


def memory():
    def measure(name):
        servers = SecureCluster(KAFKA if name == "kafka" else args.dohle, "tls", 1)  # a used heap would hide growth
        topic, before = servers.create_topic(), servers.memory()
        clients = [Client(servers, "SSL") for _ in range(2000)]
        assert all(client.call(frame(18, 0)) for client in clients)
        new = servers.memory()
        assert all(client.produce(topic, records=1280) == 0 and client.fetch(topic)[2] > 60000 for client in clients)
        used = servers.memory()
        servers.kill(0)
        kib_each = lambda total: (total - before) / len(clients) / 1024
        return {"new": kib_each(new), "after 64 KB each way": kib_each(used)}

    compare("KiB per idle TLS connection", 1, measure, [(name,) for name in names])


def quota():
    def percentages(transfer):
        """Returns the rates of the first 15 s and of the next 30 s. The client ignores `throttle_time_ms`."""
        start, totals = time.monotonic(), [0, 0]
        while (size := transfer(), elapsed := time.monotonic() - start)[1] < 45:
            totals[elapsed >= 15] += size
        return totals[0] / 15 / 1e4, totals[1] / 30 / 1e4

    def measure(name):
        servers = SecureCluster(KAFKA if name == "kafka" else args.dohle, "tls", 1)
        topic, producer, consumer = servers.create_topic(), Client(servers, "SSL"), Client(servers, "SSL")
        limits = [encode("sdb", f"{kind}_byte_rate", 1e6, 0) for kind in ("producer", "consumer")]
        producer.call(frame(49, 0, encode("ab", [encode("aa", [encode("ss", "client-id", "script")], limits)], 0)))
        time.sleep(1)
        with ThreadPoolExecutor(2) as pool:
            produced = pool.submit(percentages, lambda: len(batch(320)) * (producer.produce(topic, records=320) == 0))
            consumed = pool.submit(percentages, lambda: consumer.fetch(topic)[2])
        servers.kill(0)
        keys = [f"{kind}, {period}" for kind in ("produce", "consume") for period in ("first 15 s", "next 30 s")]
        return dict(zip(keys, produced.result() + consumed.result()))

    compare("Percent of a quota of 1 MB/s", 1, measure, [(name,) for name in names])


def create_credentials():
    """Writes the cluster secret, and a file of client settings for each protocol. Returns the brokers' TLS settings."""
    subprocess.run([args.dohle, "secret", "create", work / "cluster.secret"], check=True, capture_output=True)
    login = f'sasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN} username="bench" password="bench";'
    (work / "SASL_PLAINTEXT").write_text(f"security.protocol=SASL_PLAINTEXT\n{login}\n")
    (work / "PLAINTEXT").write_text("security.protocol=PLAINTEXT\n")
    return create_certificate(work)


CASES = {case.__name__: case for case in (tls, acls, replication, storm, revocation, memory, quota)}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--baseline", help="another dohle binary, which `acls` measures without security")
    parser.add_argument("--no-kafka", action="store_true", help="measure only Dohle")
    parser.add_argument("--warm-up", type=int, default=40, help="seconds for which Kafka produces before it counts")
    args = parser.parse_args()
    names = ["dohle"] if args.no_kafka else ["kafka", "dohle"]
    for case in args.cases:
        with cleanup:
            work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            tls_settings = create_credentials()
            CASES[case]()
        cluster.cache_clear()
