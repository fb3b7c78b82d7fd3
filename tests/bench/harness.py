"""The parts that the benchmark scripts share: local clusters, a minimal Kafka client, and measurement helpers."""

import contextlib, ctypes, fcntl, functools, itertools, json, mmap, os, shutil, socket, ssl, statistics, struct
import signal, subprocess, sys, tempfile, time
from pathlib import Path

KAFKA = Path(__file__).resolve().parent.parent / "clients/kafka-server.sh"
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE  # the clients should use as little CPU as possible
TLS.set_ecdh_curve("X25519")  # the usual choice of Kafka clients; some systems default to a much slower curve
ports = itertools.count(21000 + os.getpid() % 40 * 250)  # below the range that outgoing connections use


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


def with_length(data):
    """Prefixes fewer than 8,192 bytes with their length, as a zigzag varint."""
    length = len(data)
    return bytes([length * 2] if length < 64 else [length * 2 & 127 | 128, length >> 6]) + data


@functools.cache
def batch(records, producer=None, value_bytes=42):
    """Returns a batch, by default of 50-byte records. A producer's id, epoch and sequence make it transactional."""
    delta = lambda n: bytes([n * 2 & 127 | 128, n >> 6])
    value = with_length(bytes(value_bytes))
    values = b"".join(with_length(b"\0\0" + delta(n) + b"\x01" + value + b"\0") for n in range(records))
    now = int(time.time() * 1000)
    attributes = 0x10 if producer else 0
    body = encode("hiqqqhii", attributes, records - 1, now, now, *(producer or (-1, -1, -1)), records) + values
    crc = 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return encode("qy", 0, encode("ibI", -1, 2, crc ^ 0xFFFFFFFF) + body)


class Client:
    """One blocking connection. It is a super user, except on the SASL listener, where it logs in as `user`."""

    def __init__(self, cluster, protocol="PLAINTEXT", node=0, user="bench"):
        self.socket = socket.create_connection(("127.0.0.1", cluster.ports[node][protocol]), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if protocol == "SSL":
            self.socket = TLS.wrap_socket(self.socket)
        self.reader = self.socket.makefile("rb")
        if protocol == "SASL_PLAINTEXT":
            self.call(frame(17, 1, encode("s", "PLAIN")))
            login = f"\0{user}\0{user}".encode()  # the password is the user's name
            assert self.call(frame(36, 0, encode("y", login)))[:2] == b"\0\0", "the login failed"

    def call(self, request):
        self.socket.sendall(request)
        return self.reader.read(struct.unpack(">i", self.reader.read(4))[0])[4:]

    def produce(self, topic, partition=0, records=1, value_bytes=42):
        """Returns the error code."""
        data = encode("sa", topic, [encode("iy", partition, batch(records, value_bytes=value_bytes))])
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


class Cluster:
    """Dohle or Kafka nodes on loopback. Leaving the `with` block kills them and deletes their data.

    `program` is a dohle binary or `KAFKA`. The first node has the index 0 and the node id 1. `launcher` is a command,
    such as `prlimit`, that replaces itself with the program.
    """

    def __init__(self, program, nodes=1, settings=(), protocols=("PLAINTEXT",), environment=None, launcher=()):
        self.program, self.is_kafka, self.settings, self.protocols = program, program == KAFKA, settings, protocols
        self.ports = [{name: free_port() for name in [*protocols, "CONTROLLER", "admin"]} for _ in range(nodes)]
        self.directory, self.processes = Path(tempfile.mkdtemp(prefix="dohle-bench-")), {}
        self.environment = os.environ | (environment or {})
        self.launcher = launcher
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            for node in range(nodes):
                self.start(node)
            for node in range(nodes):
                self.wait_for_brokers(node)
            on_failure.pop_all()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in list(self.processes):
            self.kill(node)
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def pids(self):
        return [self.processes[node].pid for node in sorted(self.processes)]

    def address(self, listener="PLAINTEXT", node=0):
        return f"127.0.0.1:{self.ports[node][listener]}"

    def start(self, node):
        """Starts or restarts a node without waiting for it. Its log is NODE.log, next to its data directory."""
        directory, peer = self.directory / str(node), self.address("CONTROLLER", node)
        directory.mkdir(exist_ok=True)
        listeners = ",".join(f"{name}://{self.address(name, node)}" for name in self.protocols)
        seeds = ",".join(self.address("CONTROLLER", other) for other in range(len(self.ports)))
        command = [self.program, "server", "--data-dir", directory, "--listen", listeners, "--peer-listen", peer]
        command += ["--admin-listen", self.address("admin", node), "--seeds", seeds]
        command += [] if self.is_kafka else ["--node-id", str(node + 1)]
        command += [word for setting in self.settings for word in ("--set", setting)]
        with open(f"{directory}.log", "a") as log:
            self.processes[node] = subprocess.Popen([*self.launcher, *command], stderr=log, env=self.environment)

    def add_node(self):
        """Starts another node, and waits until it lists every node."""
        self.ports.append({name: free_port() for name in self.ports[0]})
        self.start(len(self.ports) - 1)
        self.wait_for_brokers(len(self.ports) - 1)

    def kill(self, node):
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def wait_for_brokers(self, node):
        """Waits until the node's Metadata response, which starts with the number of brokers, lists every node."""

        def lists_every_node():
            assert self.processes[node].poll() is None, (self.directory / f"{node}.log").read_text()[-2000:]
            return Client(self, node=node).call(frame(3, 1, encode("a", [])))[3] == len(self.ports)

        wait_until(lists_every_node)

    def create_topic(self, name, partitions=-1, leaders=()):
        """Creates `partitions` with a replica on every node, or one unreplicated partition on each of `leaders`."""
        assignments = [encode("ia", index, [encode("i", node + 1)]) for index, node in enumerate(leaders)]
        topic = encode("sihaa", name, partitions, -1 if leaders else len(self.ports), assignments, [])
        response = Client(self).call(frame(19, 2, encode("aib", [topic], 60000, 0)))
        assert struct.unpack_from(">h", response, 10 + len(name))[0] == 0, response

    def bench(self, dohle, flags, protocol="PLAINTEXT"):
        """Runs `dohle bench` with the given binary, and returns its report."""
        command = [dohle, "bench", "-o", "json", "--bootstrap", self.address(protocol)]
        command += ["--pid", ",".join(map(str, self.pids)), *flags.split()]
        result = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)


def free_port():
    for port in ports:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def wait_until(condition, seconds=300, interval=0.1):
    """Polls until `condition` returns true. A connection error or a truncated response counts as false."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, struct.error):
            if condition():
                return
        time.sleep(interval)
    raise TimeoutError(f"{condition.__qualname__} did not become true within {seconds} s")


def exit_on_signals():
    """Turns SIGTERM and SIGHUP into an exception, so that `with` blocks still remove their nodes and files."""

    def handle(number, _):
        signal.signal(number, signal.SIG_IGN)  # `timeout` sends its signal twice, which would interrupt the cleanup
        sys.exit(128 + number)

    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # `nohup` must keep its effect
            signal.signal(number, handle)


def stat_files(directory):
    """Yields the status of each file below a directory that is changing."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                yield os.stat(f"{parent}/{name}")


def create_certificate(directory):
    """Creates a self-signed certificate. Returns the broker settings for it, and writes the client's to a file SSL."""
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=broker -keyout broker.key -out broker.crt"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(f"{request} {extensions}".split(), cwd=directory, check=True, capture_output=True)
    key, certificate, both = (directory / f"broker.{suffix}" for suffix in ("key", "crt", "pem"))
    both.write_text(key.read_text() + certificate.read_text())
    client = f"security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={certificate}\n"
    (directory / "SSL").write_text(client)
    ciphers = ["ssl.enabled.protocols=TLSv1.3", "ssl.cipher.suites=TLS_AES_256_GCM_SHA384"]
    return ["ssl.keystore.type=PEM", f"ssl.keystore.location={both}", *ciphers]


def prefault(gib):
    """Makes the next `gib` GiB that any process or the page cache allocates cheap to touch, until this process exits.

    Some virtual machines return free 2 MiB blocks to the host after two seconds. Touching such a block again costs
    more CPU time than everything that a broker does with the data. This function touches the memory and frees it,
    except for one page of each block. The kernel cannot return the rest, and allocates it before any whole block.
    Call the function only once.
    """
    block, madv_cold = 2 << 20, 20
    libc, pages_per_pipe = ctypes.CDLL(None), 256
    memory = mmap.mmap(-1, gib << 30, flags=mmap.MAP_PRIVATE)
    memory.madvise(mmap.MADV_HUGEPAGE)
    for start in range(0, len(memory), block):
        memory[start] = 1
    memory.madvise(mmap.MADV_NOHUGEPAGE)  # the kernel must not merge the remaining pages into huge pages again
    for start in range(0, len(memory), block):
        memory.madvise(madv_cold, start, mmap.PAGESIZE)  # splits the huge page, so that a part of it can be freed
        memory.madvise(mmap.MADV_DONTNEED, start + mmap.PAGESIZE, block - mmap.PAGESIZE)
        # Memory compaction would move the remaining page away, but it cannot move a page that a pipe refers to.
        if start // block % pages_per_pipe == 0:
            _, pipe = os.pipe()
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, pages_per_pipe * mmap.PAGESIZE)
        vector = (ctypes.c_size_t * 2)(ctypes.addressof(ctypes.c_char.from_buffer(memory, start)), 1)
        assert libc.vmsplice(pipe, vector, 1, os.SPLICE_F_NONBLOCK) == 1, "vmsplice failed"


def cpu_seconds(pids):
    """Returns the total CPU time of the processes. Linux derives the id of a process's CPU clock from its pid."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def compiler_seconds(pids):
    """Returns the CPU time of the JVMs' just-in-time compilers. It lacks that of compiler threads that have ended."""
    ticks = 0
    for path in (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/stat")):
        try:
            name, _, fields = path.read_text().rpartition(")")
        except OSError:
            continue  # the thread has ended
        if "CompilerThre" in name:
            ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * mmap.PAGESIZE / 2**20


def spread(values, show="{:.4g}".format):
    """Formats the median, followed by the lowest and the highest value."""
    return f"{show(statistics.median(values))} ({show(min(values))} to {show(max(values))})"


def alternate(variants, rounds):
    """Yields each variant once per round. Every second round is reversed, so that a steady drift cancels out."""
    for number in range(rounds):
        yield from variants[:: -1 if number % 2 else 1]
