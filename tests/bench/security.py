#!/usr/bin/env python3
"""Measures what TLS, SASL, ACLs and quotas cost in Dohle and in Apache Kafka. See docs/performance.md.

The script starts its own servers on loopback, and alternates between them. It prints the median of each measurement,
with the lowest and the highest value. It needs Linux, openssl, Maven, a JDK and an open-file limit of 8,192.
"""

import argparse, contextlib, functools, itertools, json, multiprocessing, os, selectors, socket, ssl, struct
import statistics, subprocess, tempfile, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

KAFKA = Path(__file__).resolve().parent.parent / "clients/kafka-server.sh"
LOGIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
PROTOCOLS = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT"]
READ, WRITE, ALL, TOPIC_AUTHORIZATION_FAILED = 3, 4, 2, 29
KIB_16 = "--records 16 --record-bytes 1000"
MB_1 = "--records 1000 --record-bytes 1000"
CLIENTS = 5000
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE  # the clients should use as little CPU as possible
TLS.set_ecdh_curve("X25519")  # the usual choice of Kafka clients; some systems default to a much slower curve
ports, cleanup = itertools.count(21000), contextlib.ExitStack()


def encode(layout, *values):
    """Encodes Kafka fields. The layout has `struct` codes, `s` for a string, `y` for bytes and `a` for an array."""
    special = {
        "s": lambda text: struct.pack(">h", len(text)) + text.encode(),
        "y": lambda data: struct.pack(">i", len(data)) + data,
        "a": lambda items: struct.pack(">i", len(items)) + b"".join(items),
    }
    fields = zip(layout, values, strict=True)
    return b"".join(special[code](v) if code in special else struct.pack(">" + code, v) for code, v in fields)


def frame(api, version, body=b""):
    return encode("y", encode("hhis", api, version, 0, "script") + body)


@functools.cache
def batch(records):
    """Returns a record batch whose records have 50 bytes each."""
    delta = lambda n: bytes([n * 2 & 127 | 128, n >> 6])
    values = b"".join(b"\x62\0\0" + delta(n) + b"\x01\x54" + bytes(42) + b"\0" for n in range(records))
    now = int(time.time() * 1000)
    body, crc = encode("hiqqqhii", 0, records - 1, now, now, -1, -1, -1, records) + values, 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return encode("qy", 0, encode("ibI", -1, 2, crc ^ 0xFFFFFFFF) + body)


def acl(topic, operation, user="bench", is_prefix=False):
    return encode("bsbssbb", 2, topic, 4 if is_prefix else 3, f"User:{user}", "*", operation, 3)


class Client:
    """One blocking connection. It is a super user, except on the SASL listener, where it logs in as `bench`."""

    def __init__(self, cluster, protocol="PLAINTEXT", node=0):
        self.socket = socket.create_connection(("127.0.0.1", cluster.ports[node][protocol]), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if protocol == "SSL":
            self.socket = TLS.wrap_socket(self.socket)
        self.reader = self.socket.makefile("rb")
        if protocol == "SASL_PLAINTEXT":
            self.call(frame(17, 1, encode("s", "PLAIN")))
            assert self.call(frame(36, 0, encode("y", b"\0bench\0bench")))[:2] == b"\0\0", "the login failed"

    def call(self, request):
        self.socket.sendall(request)
        return self.reader.read(struct.unpack(">i", self.reader.read(4))[0])[4:]

    def produce(self, topic, partition=0, records=1):
        """Returns the error code."""
        data = encode("sa", topic, [encode("iy", partition, batch(records))])
        response = self.call(frame(0, 3, encode("hhia", -1, 1, 30000, [data])))
        return struct.unpack_from(">h", response, 14 + len(topic))[0]

    def fetch(self, topic, partition=0, offset=0, wait_ms=0, max_bytes=65536, session=(0, -1)):
        """Returns the session id, the error code and the size of the records."""
        topics = [encode("sa", topic, [encode("iqqi", partition, offset, -1, max_bytes)])] if session[1] < 1 else []
        response = self.call(frame(1, 7, encode("iiiibiiaa", -1, wait_ms, 1, max_bytes, 0, *session, topics, [])))
        error, session_id, count = struct.unpack_from(">hii", response, 4)
        if count == 0:
            return session_id, error, 0
        error, size = struct.unpack_from(">h28xi", response, 24 + len(topic))
        return session_id, error, max(size, 0)

    def create_acls(self, acls):
        response = self.call(frame(30, 1, encode("a", acls)))
        assert all(result[:2] == b"\0\0" for result in [response[8:12], response[-4:]]), "CreateAcls failed"


def wait_until(condition):
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, struct.error):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError("a server did not become ready")


class Cluster:
    """Running servers. `security` is "none", "tls", "acls" (which adds SASL and 10,000 ACLs) or "peer-tls"."""

    def __init__(self, program, security, nodes):
        protocols = PROTOCOLS[: {"tls": 2, "acls": 3}.get(security, 1)]
        self.ports = [{name: next(ports) for name in protocols + ["CONTROLLER", "admin"]} for _ in range(nodes)]
        self.is_kafka, self.processes = program == KAFKA, []
        protocol_map = "listener.security.protocol.map=CONTROLLER:PLAINTEXT" + "".join(f",{p}:{p}" for p in protocols)
        # Kafka's default backlog of 50 would make the kernel drop connection attempts during the storm.
        kafka_settings = [protocol_map, "log.segment.delete.delay.ms=0", "socket.listen.backlog.size=4096"]
        settings = kafka_settings if self.is_kafka else []
        if "SSL" in protocols:
            settings += ["ssl.keystore.type=PEM", f"ssl.keystore.location={work}/broker.pem"]
            settings += ["ssl.enabled.protocols=TLSv1.3", "ssl.cipher.suites=TLS_AES_256_GCM_SHA384"]
        if security == "acls":
            settings += ["authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"]
            settings += ["super.users=User:ANONYMOUS", "sasl.enabled.mechanisms=PLAIN"]
            settings += [f'listener.name.sasl_plaintext.plain.sasl.jaas.config={LOGIN} user_bench="bench";']
        if security == "peer-tls":
            settings += [f"dohle.secret.file={work}/cluster.secret", "dohle.secure=false"]
        for port in self.ports:
            self.start(program, port, ",".join(f"{name}://127.0.0.1:{port[name]}" for name in protocols), settings)
        for node in range(nodes):  # a Metadata response starts with the number of brokers
            wait_until(lambda: Client(self, node=node).call(frame(3, 1, encode("a", [])))[3] == nodes)
        if security == "acls":
            acls = [acl(f"dohle-{n}", READ, f"user-{n % 100}", n % 2) for n in range(9999)]
            acls.append(acl("dohle-bench-", ALL, is_prefix=True))
            for start in range(0, len(acls), 1000):
                Client(self).create_acls(acls[start : start + 1000])

    def start(self, program, port, listeners, settings):
        directory, peer = tempfile.mkdtemp(dir=work), f"127.0.0.1:{port['CONTROLLER']}"
        seeds = ",".join(f"127.0.0.1:{other['CONTROLLER']}" for other in self.ports)
        command = [program, "server", "--data-dir", directory, "--listen", listeners, "--peer-listen", peer]
        command += ["--admin-listen", f"127.0.0.1:{port['admin']}", "--seeds", seeds]
        if self.is_kafka:
            settings = settings + [f"listeners={listeners},CONTROLLER://{peer}", f"advertised.listeners={listeners}"]
        else:
            command += ["--node-id", str(self.ports.index(port) + 1)]
        command += [word for setting in settings for word in ("--set", setting)]
        process = subprocess.Popen(command, stderr=open(f"{directory}.log", "w"))
        cleanup.callback(lambda: (process.kill(), process.wait()))
        self.processes.append(process)

    def create_topic(self):
        """Creates a topic with one partition on each node, and writes 64 KB to each partition."""
        topic, nodes = f"script-{time.monotonic_ns()}", range(len(self.ports))
        assignments = [encode("ia", node, [encode("i", node + 1)]) for node in nodes]
        Client(self).call(frame(19, 2, encode("aib", [encode("sihaa", topic, -1, -1, assignments, [])], 30000, 0)))
        for node in nodes:
            wait_until(lambda: Client(self, node=node).produce(topic, node, 1280) == 0)
        return topic

    def bench(self, protocol, flags, seconds=1, consume=0):
        command = [args.dohle, "bench", "-o", "json", "--bootstrap", f"127.0.0.1:{self.ports[0][protocol]}"]
        command += ["--command-config", f"{work}/{protocol}", "--pid", ",".join(str(p.pid) for p in self.processes)]
        command += f"--warm-up-seconds 0 --seconds {seconds} --consume-seconds {consume} {flags}".split()
        result = subprocess.run(command, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def memory(self):
        """Returns the resident bytes of Dohle, or the bytes of Kafka's live objects after a garbage collection."""
        pid = self.processes[0].pid
        if self.is_kafka:
            return int(subprocess.check_output(["jcmd", str(pid), "GC.class_histogram"]).split()[-1])
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@functools.cache
def cluster(name, security, nodes=1):
    """Returns a shared cluster. A single Kafka node is warmed up with the workloads that it will get."""
    servers = Cluster({"dohle": args.dohle, "baseline": args.baseline, "kafka": KAFKA}[name], security, nodes)
    if name == "kafka" and nodes == 1 and security == "tls":
        for flags in (KIB_16, MB_1, KIB_16, ""):
            servers.bench("SSL", flags, args.warm_up // 4, consume=args.warm_up // 8)
    elif name == "kafka" and nodes == 1:
        for _ in range(4):
            servers.bench("SASL_PLAINTEXT" if security == "acls" else "PLAINTEXT", "", args.warm_up // 4)
    return servers


def compare(title, rounds, measure, variants):
    """Calls `measure` for each variant in turn, and prints each of its results with the ratio to the first variant."""
    results = {variant: [] for variant in variants}
    for number in range(rounds):
        for variant in variants[:: -1 if number % 2 else 1]:
            results[variant].append(measure(*variant))
    spread = lambda values: f"{statistics.median(values):.4g} ({min(values):.4g} to {max(values):.4g})"
    print(f"\n{title}, {rounds} rounds")
    for key, variant in itertools.product(results[variants[0]][0], variants):
        values = [result[key] for result in results[variant]]
        ratios = [value / first[key] for value, first in zip(values, results[variants[0]]) if first[key]]
        ratio = f"ratio {spread(ratios)}" if ratios and variant != variants[0] else ""
        print(f"  {key:34} {' '.join(variant):28} {spread(values):30} {ratio}", flush=True)
    return results


def tls():
    def measure(name, protocol, flags):
        report = cluster(name, "tls").bench(protocol, flags, seconds=2, consume=1)
        return {phase: report[phase]["server_cpu_seconds_per_gigabyte"] for phase in ("produce", "consume")}

    for flags in (KIB_16, MB_1):
        variants = [(name, "SSL") for name in names] + [("dohle", "PLAINTEXT")]
        compare(f"CPU s/GB with {flags}", 5, functools.partial(measure, flags=flags), variants)


def acls():
    def measure(name, security):
        report = cluster(name, security).bench("SASL_PLAINTEXT" if security == "acls" else "PLAINTEXT", "")
        return {"CPU us/request": report["produce"]["server_cpu_us_per_request"]}

    for name in names:
        variants = [(name, "none"), (name, "acls")] + [("baseline", "none")] * bool(args.baseline and name == "dohle")
        compare("One-record produce", 30 if name == "dohle" else 10, measure, variants)


def replication():
    def measure(security):
        report = cluster("dohle", security, 3).bench("PLAINTEXT", f"{KIB_16} --replication-factor 3", seconds=2)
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
        admins[0].create_acls(rules)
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
        servers = Cluster(KAFKA if name == "kafka" else args.dohle, "tls", 1)  # a used heap would hide the growth
        topic, before = servers.create_topic(), servers.memory()
        clients = [Client(servers, "SSL") for _ in range(2000)]
        assert all(client.call(frame(18, 0)) for client in clients)
        new = servers.memory()
        assert all(client.produce(topic, records=1280) == 0 and client.fetch(topic)[2] > 60000 for client in clients)
        used = servers.memory()
        servers.processes[0].kill()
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
        servers = Cluster(KAFKA if name == "kafka" else args.dohle, "tls", 1)
        topic, producer, consumer = servers.create_topic(), Client(servers, "SSL"), Client(servers, "SSL")
        limits = [encode("sdb", f"{kind}_byte_rate", 1e6, 0) for kind in ("producer", "consumer")]
        producer.call(frame(49, 0, encode("ab", [encode("aa", [encode("ss", "client-id", "script")], limits)], 0)))
        time.sleep(1)
        with ThreadPoolExecutor(2) as pool:
            produced = pool.submit(percentages, lambda: len(batch(320)) * (producer.produce(topic, records=320) == 0))
            consumed = pool.submit(percentages, lambda: consumer.fetch(topic)[2])
        servers.processes[0].kill()
        keys = [f"{kind}, {period}" for kind in ("produce", "consume") for period in ("first 15 s", "next 30 s")]
        return dict(zip(keys, produced.result() + consumed.result()))

    compare("Percent of a quota of 1 MB/s", 1, measure, [(name,) for name in names])


def create_credentials():
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=broker -keyout broker.key -out broker.crt"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(f"{request} {extensions}".split(), cwd=work, check=True, capture_output=True)
    subprocess.run([args.dohle, "secret", "create", work / "cluster.secret"], check=True, capture_output=True)
    (work / "broker.pem").write_text((work / "broker.key").read_text() + (work / "broker.crt").read_text())
    extra = {
        "SSL": f"ssl.truststore.type=PEM\nssl.truststore.location={work}/broker.crt",
        "SASL_PLAINTEXT": f'sasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN} username="bench" password="bench";',
    }
    for protocol in PROTOCOLS:
        (work / protocol).write_text(f"security.protocol={protocol}\n{extra.get(protocol, '')}\n")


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
            create_credentials()
            CASES[case]()
        cluster.cache_clear()
