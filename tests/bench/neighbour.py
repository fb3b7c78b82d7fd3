#!/usr/bin/env python3
"""Measures how much one user's attacks delay the writes of another user. See docs/performance.md.

The script starts a locked cluster of three nodes on loopback. A producer writes at a steady rate, alternately alone and
under attack. The script fails if the attacks more than double the producer's p99 latency, if a write fails, or if the
controllers hold an election.

A real attacker would have a machine of its own. So its processes run at the lowest priority, their payloads are built
beforehand, and clients do not use TLS. The nodes and the producer keep the normal priority.
"""

import argparse, base64, contextlib, http.client, itertools, json, multiprocessing, os, socket, statistics, struct
import subprocess, sys, tempfile, time
from pathlib import Path

from harness import Client, Cluster, alternate, batch, cpu_seconds, encode, frame, free_port, spread, wait_until

SASL, NODES, ATTACKER, PRODUCER = "SASL_PLAINTEXT", range(3), "mallory", "checkout"
AUTHORIZATION = "Basic " + base64.b64encode(f"{ATTACKER}:{ATTACKER}".encode()).decode()
PRODUCE, METADATA, FIND_COORDINATOR, JOIN_GROUP, CREATE_TOPICS, DELETE_TOPICS = 0, 3, 10, 11, 19, 20
INCREMENTAL_ALTER_CONFIGS, ALTER_SHARE_GROUP_OFFSETS = 44, 91
TOPIC, APPEND = 2, 2
CONNECTION_ERRORS = (OSError, struct.error, http.client.HTTPException, AssertionError)
MAX_RATIO = 2
forks = multiprocessing.get_context("fork")  # a forked attack inherits its payloads


class LockedCluster(Cluster):
    def __init__(self, program, secret):
        subprocess.run([program, "secret", "create", secret], check=True, capture_output=True)
        self.common_settings = [f"dohle.secret.file={secret}", "dohle.secure=true"]
        self.common_settings.append("sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")
        super().__init__(program, len(NODES), protocols=(SASL,))

    def start(self, node):
        self.ports[node]["registry"] = free_port()
        self.settings = [*self.common_settings, f"dohle.schema.registry.listen={self.address('registry', node)}"]
        super().start(node)

    def wait_for_brokers(self, node):
        def is_ready():
            assert self.processes[node].poll() is None, (self.directory / f"{node}.log").read_text()[-2000:]
            with self.connect("admin", node) as connection:
                connection.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
                return b" 200 " in connection.recv(100)

        wait_until(is_ready)

    def connect(self, port, node):
        return socket.create_connection(("127.0.0.1", self.ports[node][port]), timeout=60)

    def run(self, command, stdin=None):
        """Runs a command as the operator of the first node, and returns its output."""
        environment = {"DOHLE_DATA_DIR": self.directory / "0", "DOHLE_ADMIN": self.address("admin")}
        words = [self.program, *command.split(), "-o", "json"]
        result = subprocess.run(words, input=stdin, env=environment, capture_output=True, text=True, timeout=120)
        assert result.returncode == 0, f"{command}: {result.stderr}"
        return result.stdout

    def quorum(self):
        return json.loads(self.run("quorum status"))

    def wait_until_quiet(self):
        """Waits for up to 5 s until the nodes have finished the work that an attack left behind."""
        for _ in range(10):
            before = cpu_seconds(self.pids)
            time.sleep(0.5)
            if cpu_seconds(self.pids) - before < 0.05:
                return


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encodes a Protobuf field, whose value is a number, a string or bytes."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def http_request(path, content_type, body):
    """Returns the attacker's POST request. HTTP/1.0 makes the node close the connection after its response."""
    headers = f"Host: localhost\r\nAuthorization: {AUTHORIZATION}\r\nContent-Type: {content_type}"
    return f"POST {path} HTTP/1.0\r\n{headers}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


def rpc(method, *fields):
    body = b"\0" + encode("y", b"".join(fields))
    return http_request(f"/dohle.admin.v1.{method}", "application/grpc-web+proto", body)


def schema_request(path, schema_type, text):
    """Returns a request with a placeholder of eight bytes, which `numbered` replaces to make a new version."""
    version = {"metadata": {"properties": {"n": "########"}}, "schemaType": schema_type, "schema": text}
    return http_request(path, "application/json", json.dumps(version).encode())


def numbered(request):
    return request.replace(b"########", os.urandom(4).hex().encode(), 1)


def call(port, request, node=0):
    """Sends an HTTP request, and returns the whole response."""
    with cluster.connect(port, node) as connection:
        connection.sendall(request)
        return connection.makefile("rb").read()


def send_at_once(port, request, count, node=0, hold_seconds=0):
    """Sends a request on several connections, and reads only the first byte of each response."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(cluster.connect(port, node)) for _ in range(count)]
        for connection in connections:
            with contextlib.suppress(OSError):
                connection.sendall(request)
        for connection in connections:
            with contextlib.suppress(OSError):
                connection.recv(1)
        time.sleep(hold_seconds)


def kafka_calls(requests, node=0):
    """Sends the requests in a loop on one connection."""
    client = Client(cluster, SASL, node, ATTACKER)
    for request in itertools.cycle(requests):
        yield client.call(request)


def create_topics(names, settings=(), validate_only=False):
    topics = [encode("sihaa", name, 1, 1, [], settings) for name in names]
    return frame(CREATE_TOPICS, 4, encode("aib", topics, 30000, validate_only))


def coordinator_of(group):
    """Returns the index of the node that coordinates one of the attacker's groups."""
    client, request = Client(cluster, SASL, 0, ATTACKER), frame(FIND_COORDINATOR, 0, encode("s", group))
    wait_until(lambda: client.call(request)[:2] == b"\0\0")
    return struct.unpack_from(">i", client.call(request), 2)[0] - 1


# Each attack builds its payloads, and returns a generator function that yields after each step.


def large_settings():
    setting = field(4, field(1, "retention.ms") + field(2, "1000" + " " * 4_000_000))
    request = rpc("Topics/Create", field(1, "app-########"), setting)
    return lambda: (call("admin", numbered(request)) for _ in itertools.count())


def long_list_setting():
    cluster.run(f"topic create app-wide --partitions {args.partitions} --replication-factor 1")

    def append(number):
        item = "".join(letter.upper() if number >> bit & 1 else letter for bit, letter in enumerate("delete"))
        change = encode("sbs", "cleanup.policy", APPEND, ",".join([item] * 4600))
        return frame(INCREMENTAL_ALTER_CONFIGS, 0, encode("ab", [encode("bsa", TOPIC, "app-wide", [change])], 0))

    requests = [append(number) for number in range(64)]
    return lambda: kafka_calls(requests)


def admin_mutations():
    create = rpc("Topics/Create", field(1, "app-mutated"), field(2, 20), field(3, 1))
    delete = rpc("Topics/Delete", field(1, "app-mutated"))
    return lambda: (call("admin", request) for request in itertools.cycle([create, delete]))


def anonymous_requests():
    """Sends 100 health checks on each of 127 connections. HPACK encodes each of their 440 headers in one byte."""
    data, headers, settings, end_stream, end_headers = 0, 1, 4, 1, 4

    def h2_frame(kind, flags, stream, payload=b""):
        return encode("i", len(payload))[1:] + encode("BBi", kind, flags, stream) + payload

    def health_check(stream):
        # The first request adds the path, the authority, the content type and the header `a` to HPACK's table.
        first = b"\x44\x1c/grpc.health.v1.Health/Check\x41\x09localhost\x5f\x10application/grpc\x40\x01a\x00"
        block = b"\x83\x86" + (first if stream == 1 else b"\xc1\xc0\xbf") + b"\xbe" * 440
        return h2_frame(headers, end_headers, stream, block) + h2_frame(data, end_stream, stream, bytes(5))

    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + h2_frame(settings, 0, 0)
    request = preface + b"".join(map(health_check, range(1, 200, 2)))
    return lambda: (send_at_once("admin", request, 127, controller, hold_seconds=1.5) for _ in itertools.count())


def denied_requests():
    request = rpc("Topics/Delete", field(1, "\x01" * 4_000_000))
    return lambda: (send_at_once("admin", request, 16, controller) for _ in itertools.count())


def unread_denials():
    request = rpc("Topics/Describe", field(1, "\x01" * 4_000_000))
    return lambda: (send_at_once("admin", request, 8, hold_seconds=1) for _ in itertools.count())


def misspelled_settings():
    request = create_topics([f"app-{n}" for n in range(200)], [encode("ss", "x" * 32_000, "x")], validate_only=True)
    return lambda: kafka_calls([request])


def decoded_reads():
    """Reads records of a few bytes whose schemas are a hundred times larger when parsed than as text."""
    cluster.run("topic create app-decoded --partitions 1")
    message_count, records = 20_000, []
    while len(records) < 6:
        messages = "".join(f"message M{index}{{}}" for index in range(message_count))
        text = f'syntax="proto3"; package {"p" * 490}{len(records)}; {messages}'
        response = call("registry", schema_request("/subjects/app-decoded-value/versions", "PROTOBUF", text))
        schema = json.loads(response.partition(b"\r\n\r\n")[2])
        if "id" in schema:
            data = encode("bib", 0, schema["id"], 0)
            records.append(field(2, field(4, data) + field(5, data)))
        else:
            message_count //= 2  # the attack uses the largest schema that the registry accepts
            assert message_count, schema
    assert b"grpc-status:0" in call("admin", rpc("Records/Produce", field(1, "app-decoded"), *records))
    follow_and_decode = rpc("Records/Consume", field(1, "app-decoded"), field(4, 1), field(11, 1))
    return lambda: (send_at_once("admin", follow_and_decode, 4, hold_seconds=2) for _ in itertools.count())


def slow_schemas():
    """Registers versions that are slow to parse, and sends lookups that must compare them all."""
    value = [0] * 8000
    for _ in range(90):
        value = {"const": value}
    text = json.dumps(value | {"anyOf": [{"$ref": "#" + "/const" * depth} for depth in range(1, 90)]})
    register = schema_request("/subjects/app-slow-value/versions", "JSON", text)
    look_up = schema_request("/subjects/app-slow-value", "JSON", "{}")

    def attack():
        while True:
            for _ in range(10):
                yield call("registry", numbered(register))
            yield send_at_once("registry", look_up, 4)

    return attack


def large_schemas():
    request = schema_request("/subjects/app-large-value/versions", "JSON", json.dumps({"description": "x" * 500_000}))
    return lambda: (call("registry", numbered(request)) for _ in itertools.count())


def large_members():
    protocols = [encode("sy", "range", bytes(1_000_000))]
    request = frame(JOIN_GROUP, 1, encode("siissa", "app-members", 1_800_000, 1_800_000, "", "consumer", protocols))
    node = coordinator_of("app-members")

    def attack():
        while True:
            client = Client(cluster, SASL, node, ATTACKER)
            with client.socket, client.reader, contextlib.suppress(TimeoutError):
                client.socket.sendall(request)
                client.socket.settimeout(0.05)  # an accepted member waits for the rebalance
                client.socket.recv(1)
            yield

    return attack


def empty_share_groups():
    """Creates groups that all have the same coordinator, because "Aa" and "BB" have the same hash in Java."""
    names = ["app-" + "".join(parts) for parts in itertools.product(["Aa", "BB"], repeat=11)]
    # The tagged fields of the header are followed by the group, no topics, and no tagged fields.
    bodies = [b"\0" + varint(len(name) + 1) + name.encode() + b"\x01\0" for name in names]
    requests, node = [frame(ALTER_SHARE_GROUP_OFFSETS, 0, body) for body in bodies], coordinator_of(names[0])
    return lambda: kafka_calls(requests, node)


def deleted_topics():
    names = [f"app-deleted-{n}" for n in range(100)]
    delete = frame(DELETE_TOPICS, 1, encode("ai", [encode("s", name) for name in names], 30000))
    requests = [create_topics(names), delete]
    return lambda: kafka_calls(requests)


def junk_denials():
    request = frame(METADATA, 4, encode("ab", [encode("s", f"junk-{n}") for n in range(4200)], 0))
    return lambda: kafka_calls([request])


def denied_writes():
    """Keeps a Produce request with 4,200 denied topics in flight on each of 100 connections."""
    topics = [encode("sa", f"junk-{n}", [encode("iy", 0, b"")]) for n in range(4200)]
    request = frame(PRODUCE, 3, encode("hhia", -1, 1, 30000, topics))

    def attack():
        clients = [Client(cluster, SASL, 0, ATTACKER) for _ in range(100)]
        for client in clients:
            client.socket.sendall(request)
        # Each call sends another request, and reads the response to the previous one.
        for client in itertools.cycle(clients):
            yield client.call(request)

    return attack


ATTACKS = [large_settings, long_list_setting, admin_mutations, anonymous_requests, denied_requests, unread_denials]
ATTACKS += [misspelled_settings, decoded_reads, slow_schemas, large_schemas, large_members, empty_share_groups]
ATTACKS += [deleted_topics, junk_denials]
DEFAULT_ATTACKS = [attack.__name__ for attack in ATTACKS]
ATTACKS += [denied_writes]  # runs only with --attack
ATTACKS = {attack.__name__: attack for attack in ATTACKS}


def run_attack(name):
    # Unlike a process with a high nice value, this one gives up its core as soon as a node or the producer wakes up.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    while True:
        # The node may close a connection or refuse a login, and the attacker then starts again.
        with contextlib.suppress(*CONNECTION_ERRORS):
            for _ in attacks[name]():
                steps[name].value += 1
        interruptions[name].value += 1
        time.sleep(0.01)


@contextlib.contextmanager
def running(names):
    processes = [forks.Process(target=run_attack, args=(name,), daemon=True) for name in names]
    for process in processes:
        process.start()
    try:
        time.sleep(0.5 if names else 0)
        yield
        assert all(process.is_alive() for process in processes), "an attack crashed"
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.join()


class Producer:
    """Writes one record at a time with acks=all, to partitions with three replicas whose leaders are on all nodes."""

    def __init__(self):
        cluster.run(f"topic create orders --partitions {len(NODES)} --replication-factor {len(NODES)}")
        self.clients = [Client(cluster, SASL, node, PRODUCER) for node in NODES]
        data = [encode("sa", "orders", [encode("iy", partition, batch(1))]) for partition in NODES]
        self.requests = [frame(0, 3, encode("hhia", -1, -1, 30000, [topic])) for topic in data]
        self.leaders = [0] * len(NODES)
        for partition in NODES:
            wait_until(lambda: self.write(partition))

    def write(self, partition):
        """Returns whether the write succeeded. After a failure, the next one goes to another node."""
        response = self.clients[self.leaders[partition]].call(self.requests[partition])
        error = struct.unpack_from(">h", response, 14 + len("orders"))[0]
        if error:
            self.leaders[partition] = (self.leaders[partition] + 1) % len(NODES)
        return not error

    def measure(self):
        """Returns the p99 latency in ms, and the number of failed writes.

        A latency starts when the write was due, so a stall also counts for the writes that it held up. The writes that
        are still unsent at the end count with the time for which they have waited.
        """
        started_at, latencies, failures = time.monotonic(), [], 0
        for number in range(int(args.seconds * args.rate)):
            due_at = started_at + number / args.rate
            time.sleep(max(due_at - time.monotonic(), 0))
            if time.monotonic() < started_at + args.seconds + 1:
                failures += not self.write(number % len(NODES))
            latencies.append(time.monotonic() - due_at)
        return statistics.quantiles(latencies, n=100)[-1] * 1000, failures


def compare(title, names):
    """Measures the producer alone and under the given attacks. Prints the result, and returns whether it passes."""
    term, p99, failures = cluster.quorum()["term"], {False: [], True: []}, 0
    for is_attacked in alternate([False, True], args.rounds):
        cluster.wait_until_quiet()
        with running(names if is_attacked else []):
            latency, failed = producer.measure()
        p99[is_attacked].append(latency)
        failures += failed
    elections = cluster.quorum()["term"] - term
    ratio = statistics.median(p99[True]) / statistics.median(p99[False])
    passes = ratio <= MAX_RATIO and not elections and not failures
    print(f"{title}: {'ok' if passes else 'FAILED'}")
    print(f"  p99 in ms: {spread(p99[False])} alone, {spread(p99[True])} under attack, ratio {ratio:.2f}")
    print(f"  {elections} elections, {failures} failed writes", flush=True)
    return passes


def create_users():
    for user in PRODUCER, ATTACKER:
        cluster.run(f"user create {user} --password-stdin", stdin=user)
    cluster.run(f"acl grant {PRODUCER} --producer --topic orders")
    cluster.run(f"acl grant {ATTACKER} --operation all --prefix --topic app- --group app-")
    if args.quota:
        cluster.run(f"quota set --user {ATTACKER} {' '.join(args.quota)}")
    for node in NODES:
        wait_until(lambda: b"grpc-status:0" in call("admin", rpc("Cluster/DescribeCapabilities"), node))
    # An incompatible version would be refused before it costs much.
    cluster.run("schema config --compatibility NONE")


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("dohle", type=lambda path: Path(path).resolve(), help="an optimised dohle binary")
parser.add_argument("--attack", action="append", choices=ATTACKS, help="run only this attack; can be repeated")
parser.add_argument("--each", action="store_true", help="first measure each attack alone")
parser.add_argument("--rounds", type=int, default=5)
parser.add_argument("--seconds", type=float, default=8, help="the length of each phase")
parser.add_argument("--rate", type=int, default=200, help="the producer's writes per second")
parser.add_argument("--partitions", type=int, default=1000, help="the size of the attacker's largest topic")
parser.add_argument("--quota", action="append", metavar="KEY=VALUE", help="set a quota for the attacker")
args = parser.parse_args()

with tempfile.TemporaryDirectory() as work, LockedCluster(args.dohle, f"{work}/cluster.secret") as cluster:
    create_users()
    producer = Producer()
    attacks = {name: ATTACKS[name]() for name in args.attack or DEFAULT_ATTACKS}
    steps, interruptions = ({name: forks.RawValue("q") for name in attacks} for _ in range(2))
    controller = cluster.quorum()["leader"] - 1
    results = [compare(name, [name]) for name in attacks if args.each]
    results.append(compare("all attacks", list(attacks)))
    print("\nAn attack with few steps was held up by the nodes, or got little CPU time.")
    for name in attacks:
        print(f"  {name:22} {steps[name].value:7} steps {interruptions[name].value:7} lost connections")
sys.exit(0 if all(results) else 1)
