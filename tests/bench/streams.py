#!/usr/bin/env python3
"""Measures how long Kafka Streams stops when its coordinator is killed. See docs/performance.md. Needs Java, Maven."""

import argparse, contextlib, statistics, struct, subprocess, time
from collections import defaultdict
from pathlib import Path

from harness import KAFKA, Client, Cluster, alternate, encode, frame, spread

TOOLS = KAFKA.with_name("kafka-tools.sh")
APPLICATION = KAFKA.parent / "java/Counting.java"
DRIVER = Path(__file__).resolve().with_name("StreamsDriver.java")
INPUT = "numbers"
PARTITIONS = 3
STEADY_SECONDS = 20  # how long the applications must run without a pause before the kill
PAUSE_MS = 3000
MAX_WARM_UP_SECONDS = 300

# With one partition of offsets, both groups have the same coordinator, so one kill measures both protocols.
SETTINGS = ["default.replication.factor=3", "min.insync.replicas=2", "offsets.topic.num.partitions=1"]

# The settings of each application, by its id. The classic one gets back the defaults that Counting.java shortens.
PROTOCOLS = {
    "classic": ["consumer.session.timeout.ms=45000", "consumer.heartbeat.interval.ms=3000"],
    "streams": ["group.protocol=streams"],
}


@contextlib.contextmanager
def run_java(log, *arguments):
    """Runs a Java program until the `with` block ends. Prints the end of its log if the block fails."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with open(log, "w") as errors, subprocess.Popen([TOOLS, *arguments], stderr=errors, **pipes) as process:
        try:
            yield process
        except Exception:
            print(f"{log.name}:\n{log.read_text()[-2000:]}")
            raise
        finally:
            process.kill()


def wait_for_output(driver):
    """Returns the milliseconds that each application takes to commit the output for input that is sent from now on."""
    print(file=driver.stdin, flush=True)
    times = driver.stdout.readline().split()
    assert times, "the driver has exited"
    return dict(zip(PROTOCOLS, map(int, times), strict=True))


def wait_until_steady(driver):
    """Waits for the JVMs and the first rebalances, whose pauses would otherwise count as the effect of the kill.

    Returns the median time from input to output for each application.
    """
    deadline = time.monotonic() + MAX_WARM_UP_SECONDS
    samples, since = [], time.monotonic()
    while time.monotonic() < since + STEADY_SECONDS:
        samples.append(wait_for_output(driver))
        if max(samples[-1].values()) > PAUSE_MS:
            assert time.monotonic() < deadline, f"the applications keep pausing without a fault: {samples[-1]}"
            samples, since = [], time.monotonic()
    return {protocol: statistics.median(sample[protocol] for sample in samples) for protocol in PROTOCOLS}


def find_coordinator(cluster, group):
    """Returns the index of the node that coordinates the group."""
    response = Client(cluster).call(frame(10, 1, encode("sb", group, 0)))
    error, message_length = struct.unpack_from(">hh", response, 4)
    assert error == 0, error
    return struct.unpack_from(">i", response, 8 + max(message_length, 0))[0] - 1


def measure(program):
    """Returns the usual time from input to output, and the time after the coordinator is killed, for each protocol."""
    with Cluster(program, 3, SETTINGS) as cluster, contextlib.ExitStack() as stack:
        bootstrap = ",".join(cluster.address(node=node) for node in range(3))
        for topic in [INPUT, *PROTOCOLS]:
            cluster.create_topic(topic, PARTITIONS)
        for name, settings in PROTOCOLS.items():
            arguments = [bootstrap, INPUT, name, cluster.directory / name, "num.stream.threads=2", *settings]
            stack.enter_context(run_java(cluster.directory / f"{name}.log", APPLICATION, *arguments))
        driver = stack.enter_context(run_java(cluster.directory / "driver.log", DRIVER, bootstrap, INPUT, *PROTOCOLS))

        usual = wait_until_steady(driver)
        (coordinator,) = {find_coordinator(cluster, group) for group in PROTOCOLS}
        cluster.kill(coordinator)
        return {"without a fault": usual, "after the kill": wait_for_output(driver)}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="an optimised dohle binary")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--without-kafka", action="store_true")
    args = parser.parse_args()
    programs = [("Dohle", args.dohle)] + ([] if args.without_kafka else [("Kafka", KAFKA)])
    results = defaultdict(list)
    for name, program in alternate(programs, args.rounds):
        measured = measure(program)
        print(name, measured, flush=True)
        for title, times in measured.items():
            for protocol, ms in times.items():
                results[title, protocol, name].append(ms)
    for (title, protocol, name), values in sorted(results.items()):
        print(f"ms {title:16} {protocol:8} {name:6} {spread(values, '{:.0f}'.format)}")
    for protocol in [] if args.without_kafka else PROTOCOLS:
        dohle, kafka = (statistics.median(results["after the kill", protocol, name]) for name, _ in programs)
        print(f"{protocol}: Kafka takes {kafka / dohle:.1f} times as long to resume")
