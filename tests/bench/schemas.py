#!/usr/bin/env python3
"""Measures the schema registry on one node. See docs/performance.md. The script needs Linux, two cores and wrk."""

import argparse, contextlib, http.client, json, re, subprocess, tempfile, threading, time

from harness import resident_mib, spread

KAFKA, PEER, ADMIN, REGISTRY = (f"127.0.0.1:{port}" for port in range(21900, 21904))
SCHEMAS, ROUNDS = 10_000, 7


@contextlib.contextmanager
def server(directory, with_registry=True, cores=()):
    command = [*cores, args.dohle, "server", "--data-dir", directory, "--listen", KAFKA, "--peer-listen", PEER]
    command += ["--admin-listen", ADMIN] + ["--schema-registry-listen", REGISTRY] * with_registry
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def call(path, body=None):
    with contextlib.closing(http.client.HTTPConnection(REGISTRY)) as connection:
        connection.request("POST" if body else "GET", path, body, {"Content-Type": "application/json"})
        return connection.getresponse().status


def seconds_until_found(path):
    start = time.monotonic()
    while time.monotonic() < start + 60:
        with contextlib.suppress(OSError):
            if call(path) == 200:
                return time.monotonic() - start
        time.sleep(0.005)
    raise TimeoutError(f"the registry did not serve {path}")


def report(title, values):
    print(f"{title:58} {spread(values)}", flush=True)


def bench(pid):
    """Returns the report for one-record produce requests, of which one is in flight."""
    subprocess.run([args.dohle, "cluster", "status", "--admin", ADMIN, "--wait"], check=True, capture_output=True)
    flags = "--connections 1 --in-flight 1 --warm-up-seconds 1 --seconds 2 --consume-seconds 0 -o json".split()
    output = subprocess.check_output([args.dohle, "bench", "--bootstrap", KAFKA, "--pid", str(pid), *flags])
    return json.loads(output)["produce"]


def measure_loading_and_lookups(directory):
    with server(directory) as pid:
        seconds_until_found("/subjects")
        empty = resident_mib(pid)
        for number in range(SCHEMAS):
            fields = [{"name": f"field_{field}", "type": "string", "default": ""} for field in range(20)]
            schema = json.dumps({"type": "record", "name": f"Record{number}", "fields": fields})
            assert call(f"/subjects/s{number}/versions", json.dumps({"schema": schema})) == 200
        report(f"MiB added by registering {SCHEMAS} schemas of {len(schema)} bytes", [resident_mib(pid) - empty])
    seconds, added, rates = [], [], []
    for _ in range(ROUNDS):
        with server(directory, cores=["taskset", "-c", "0"]) as pid:
            seconds.append(seconds_until_found(f"/schemas/ids/{SCHEMAS}"))
            added.append(resident_mib(pid) - empty)
            wrk = f"taskset -c 1 wrk -t 1 -c 16 -d 2 http://{REGISTRY}/schemas/ids/{SCHEMAS // 2}"
            output = subprocess.check_output(wrk.split(), text=True)
            assert "Non-2xx" not in output and "Socket errors" not in output, output
            rates.append(float(re.search(r"Requests/sec:\s*(\S+)", output)[1]))
    report("MiB added after a restart", added)
    report("Seconds from the start to the first lookup, on one core", seconds)
    report("Lookups by id per second, on one core", rates)


def send_hostile_schemas(stop, statuses):
    """Sends large, deeply nested and recursive schemas until `stop` is set."""
    fields = [{"name": f"f{number}", "type": "int"} for number in range(20_000)] + [{"name": "f0", "type": "int"}]
    schemas = [
        ("AVRO", json.dumps({"type": "record", "name": "R", "fields": fields})),
        ("JSON", '{"not":' * 10_000 + "{}" + "}" * 10_000),
        ("JSON", json.dumps({"allOf": [{"$ref": "#"}]})),
        ("PROTOBUF", "message M {" + "".join(f"optional int32 f{n} = {n % 18_000 + 1};" for n in range(20_000)) + "}"),
    ]
    bodies = [json.dumps({"schemaType": kind, "schema": text}) for kind, text in schemas]
    while not stop.is_set():
        statuses.update(call("/subjects/hostile/versions", body) for body in bodies)


def measure_producers(directory):
    results = {"registry off": [], "registry on": [], "hostile schemas": []}
    for _ in range(ROUNDS):
        with server(f"{directory}/off", with_registry=False) as pid:
            results["registry off"].append(bench(pid))
        with server(f"{directory}/on") as pid:
            seconds_until_found("/subjects")
            results["registry on"].append(bench(pid))
            stop, statuses = threading.Event(), set()
            senders = [threading.Thread(target=send_hostile_schemas, args=(stop, statuses)) for _ in range(4)]
            for sender in senders:
                sender.start()
            try:
                results["hostile schemas"].append(bench(pid))
            finally:
                stop.set()
            for sender in senders:
                sender.join()
            assert statuses and all(400 <= status < 500 for status in statuses), statuses
    for case, reports in results.items():
        report(f"Produce p99 in us, {case}", [it["p99_us"] for it in reports])
    for case in ("registry off", "registry on"):
        report(f"CPU us per produce request, {case}", [it["server_cpu_us_per_request"] for it in results[case]])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    args = parser.parse_args()
    for measure in (measure_loading_and_lookups, measure_producers):
        with tempfile.TemporaryDirectory() as directory:
            measure(directory)
