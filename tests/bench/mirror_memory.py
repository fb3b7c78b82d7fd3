#!/usr/bin/env python3
"""Measures the peak private memory of a broker that mirrors a demanding or hostile source. See docs/mirroring.md.

The source is a proxy in front of an empty Dohle node. It claims to be many brokers, and invents every Fetch response,
so its backlog never ends. The script fails if a broker exceeds `LIMIT_MIB`. It needs Linux and 10 GB of disk space.
"""

import argparse, contextlib, functools, io, os, re, signal, socket, socketserver, struct, subprocess, sys, threading
import time
from pathlib import Path

from harness import Cluster, encode, free_port, wait_until

MIB = 1 << 20
PARTITIONS, BROKERS = 256, 64
FETCH, LIST_OFFSETS, METADATA = 1, 2, 3
OFFSET_OUT_OF_RANGE = 1
# The client accepts responses of up to 64 MiB.
HUGE_BYTES = 63 * MIB
# A broker has four limits of 256 MiB: for the responses that are arriving (`source.rs`), for the one that is being
# decoded (`reader.rs`), for those that wait for a disk (`leader.rs`), and for the logs' tails (`tail_memory.rs`). The
# rest is for tiny batches, which take several times their size while they are written, and for the allocator.
LIMIT_MIB = 2048


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(stream):
    byte = stream.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(stream) << 7


@functools.cache
def batch_tail(value_bytes):
    """Returns a valid batch with one record, without its base offset."""
    now = int(time.time() * 1000)
    record = b"\0\0\0\x01" + varint(2 * value_bytes)
    start = encode("hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + varint(2 * (len(record) + value_bytes + 1)) + record
    crc = 0xFFFFFFFF
    for byte in start:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    # A value that starts with the state of the checksum resets it to zero, where the zeros that follow leave it.
    body = start + struct.pack("<I", crc) + bytes(value_bytes - 4 + 1)
    return encode("y", encode("ibI", 0, 2, 0xFFFFFFFF) + body)


def batches(offset, count, value_bytes):
    return [piece for n in range(count) for piece in (encode("q", offset + n), batch_tail(value_bytes))]


def fetch_response(topic_id, parts):
    """Returns the pieces of a response's body. Each part is a partition's index, error code and pieces of records."""
    pieces = [encode("ihi", 0, 0, 0), b"\x02", topic_id, varint(len(parts) + 1)]
    for index, error, records in parts:
        header = encode("ihqqqbi", index, error, 1 << 40, 1 << 40, 0, 0, -1)
        pieces += [header + varint(sum(map(len, records)) + 1), *records, b"\0"]
    return [*pieces, b"\0\0"]


# Each of these functions answers a fetch of `wanted`, which is a list of partition indexes with their offsets.


def send_backlog(value_bytes, topic_id, wanted, max_bytes):
    """Obeys the request, as Kafka does: only the first batch may exceed its limits."""
    parts, left = [], max_bytes
    for index, offset in wanted:
        count = max(min(left, 4 * MIB) // len(batch_tail(value_bytes)), 0 if parts else 1)
        parts.append((index, 0, batches(offset, count, value_bytes)))
        left -= count * value_bytes
    return fetch_response(topic_id, parts)


def send_oversized_batch(topic_id, wanted, _):
    index, offset = wanted[0]
    return fetch_response(topic_id, [(index, 0, batches(offset, 1, HUGE_BYTES))])


def send_padding(topic_id, wanted, _):
    """Sends a small batch, which must not keep the rest of the response in memory once it is written."""
    index, offset = wanted[0]
    return fetch_response(topic_id, [(index, 0, batches(offset, 1, 100)), (PARTITIONS, 0, [batch_tail(HUGE_BYTES)])])


@functools.cache
def tiny_batches():
    return b"".join(batches(0, HUGE_BYTES // (8 + len(batch_tail(4))), 4))


def send_tiny_batches(topic_id, wanted, _):
    """Fills a response with the batches of one empty partition. Each takes more memory decoded than encoded."""
    return fetch_response(topic_id, [(index, 0, [tiny_batches()]) for index, offset in wanted if offset == 0][:1])


@functools.cache
def empty_topics():
    count = HUGE_BYTES // 18
    return [encode("ihi", 0, 0, 0), varint(count + 1), (bytes(16) + b"\x01\0") * count, b"\0"]


def send_out_of_range(topic_id, wanted, _):
    """Makes the mirror list the offsets, to which `huge_offset_list` is the response."""
    return fetch_response(topic_id, [(index, OFFSET_OUT_OF_RANGE, []) for index, _ in wanted])


@functools.cache
def huge_offset_list():
    """Lists one partition of the topic, followed by a tagged field that fills the response."""
    topic = b"\x05wide\x02" + encode("ihqqi", 0, 0, -1, 0, 0) + b"\0\0"
    return [encode("ib", 0, 2), topic, b"\x01\x63", varint(HUGE_BYTES), bytes(HUGE_BYTES)]


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 1024

    def __init__(self, source, answer):
        """`answer` makes the body of a Fetch response. A number instead announces that size, and withholds the end."""
        super().__init__(("127.0.0.1", free_port()), Connection)
        self.source_port, self.port = source.ports[0]["PLAINTEXT"], self.server_address[1]
        self.answer, self.fetches, self.is_open = answer, 0, threading.Event()
        if callable(answer):
            answer(bytes(16), [(0, 0)], 0)  # fills the caches, which every connection would otherwise do at once
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def multiply_brokers(self, metadata):
        """Replaces the only broker with many that have the proxy's address, and spreads the leaders over them."""
        broker = lambda node, port: encode("i", node) + b"\x0a127.0.0.1" + encode("i", port) + b"\0\0"
        brokers = b"".join(broker(node + 1, self.port) for node in range(BROKERS))
        metadata = metadata.replace(b"\x02" + broker(1, self.source_port), varint(BROKERS + 1) + brokers)
        partition = rb"(?s)\0\0(....)\0\0\0\x01(....)(?:\x02\0\0\0\x01){2}\x01\0"

        def move(found):
            leader = encode("i", int.from_bytes(found[1], "big") % BROKERS + 1)
            return b"\0\0" + found[1] + leader + found[2] + (b"\x02" + leader) * 2 + b"\x01\0"

        return re.sub(partition, move, metadata)


class Connection(socketserver.StreamRequestHandler):
    def handle(self):
        self.has_fetched = False
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.source_port)) as source:
            from_source = source.makefile("rb")
            while request := read_frame(self.rfile):
                api, version, _, client_id_bytes = struct.unpack_from(">hhih", request)
                if api == FETCH:
                    assert version >= 15
                    self.answer_fetch(request[4:8], io.BytesIO(request[11 + client_id_bytes :]))
                elif api == LIST_OFFSETS and self.has_fetched:
                    # The mirror gets the start offsets, and keeps them while it waits for the ends.
                    self.send([request[4:8], b"\0", *huge_offset_list()])
                    self.rfile.read()
                else:
                    source.sendall(encode("y", request))
                    response = read_frame(from_source)
                    self.send([self.server.multiply_brokers(response) if api == METADATA else response])

    def answer_fetch(self, correlation_id, body):
        (max_bytes,) = struct.unpack(">8xi9x", body.read(21))
        wanted = []
        for _ in range(read_varint(body) - 1):
            topic_id = body.read(16)
            wanted += [struct.unpack(">i4xq17x", body.read(33)) for _ in range(read_varint(body) - 1)]
            body.read(1)
        self.server.is_open.wait()
        self.server.fetches += 1
        self.has_fetched = True
        answer = self.server.answer
        if isinstance(answer, int):
            self.request.sendall(encode("i", answer))
            self.request.sendall(batch_tail(HUGE_BYTES - MIB))
        else:
            self.send([correlation_id, b"\0", *answer(topic_id, wanted, max_bytes)])

    def send(self, pieces):
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in [encode("i", sum(map(len, pieces))), *pieces]:
            self.request.sendall(piece)


def read_frame(stream):
    return stream.read(int.from_bytes(stream.read(4), "big"))


def private_mib(pid):
    return int(re.search(r"RssAnon:\s*([0-9]+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def measure(source, case):
    """Returns whether every broker of a new cluster stayed within the limit."""
    has_follower = case == "frozen-follower"
    with Proxy(source, CASES[case]) as proxy, Cluster(args.dohle, 3 if has_follower else 1) as target:
        create = [args.dohle, "mirror", "create", "old", "--from", f"127.0.0.1:{proxy.port}"]
        subprocess.run([*create, "--admin", target.address("admin")], check=True, stdout=subprocess.DEVNULL)
        wait_until(lambda: len(list(target.directory.glob("*/**/wide-*"))) >= PARTITIONS * len(target.pids), 30)
        before = peak = max(map(private_mib, target.pids))
        if has_follower:
            os.kill(target.pids[-1], signal.SIGSTOP)
        proxy.is_open.set()
        deadline = time.monotonic() + args.seconds
        while time.monotonic() < deadline and peak <= LIMIT_MIB:
            peak = max(peak, *map(private_mib, target.pids))
            time.sleep(0.005)
        written = sum(path.stat().st_size for path in target.directory.glob("*/**/wide-*/*.log")) / MIB
        proxy.shutdown()
    assert proxy.fetches > 0, "the mirror did not fetch"
    assert written > 0 or case not in COPIED_CASES, "the mirror copied nothing"
    print(f"{case:20} {before:10.0f} {peak:10.0f} {proxy.fetches:10} {written:12.0f}", flush=True)
    return peak <= LIMIT_MIB


CASES = {
    "1-mb-batches": functools.partial(send_backlog, 10**6),
    "31-mib-batches": functools.partial(send_backlog, 31 * MIB),
    "frozen-follower": functools.partial(send_backlog, 10**6),
    "announced-2-gib": 2**31 - 1,
    "unfinished": HUGE_BYTES,
    "oversized-batches": send_oversized_batch,
    "padding": send_padding,
    "tiny-batches": send_tiny_batches,
    "empty-topics": lambda *_: empty_topics(),
    "huge-offset-lists": send_out_of_range,
}
COPIED_CASES = {"1-mb-batches", "31-mib-batches", "frozen-follower", "padding", "tiny-batches"}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("cases", nargs="*", help=f"any of {', '.join(CASES)} (default: all)")
    parser.add_argument("--seconds", type=float, default=8, help="the duration of each case")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    print(f"{'CASE':20} {'IDLE-MIB':>10} {'PEAK-MIB':>10} {'FETCHES':>10} {'WRITTEN-MIB':>12}")
    with Cluster(args.dohle) as empty_node:
        empty_node.create_topic("wide", PARTITIONS)
        failed = [case for case in args.cases or CASES if not measure(empty_node, case)]
    if failed:
        sys.exit(f"a broker used more than {LIMIT_MIB} MiB in: {', '.join(failed)}")
