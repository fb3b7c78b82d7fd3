"""What all workloads share: their threads, the counts of their progress, and the handling of transient errors."""

import collections
import itertools
import random
import threading
import time
import traceback

from confluent_kafka import KafkaError, KafkaException

from .clusters import TIMEOUT_SECONDS

# The errors that a restart or a node's outdated metadata can cause. Any other error fails the run.
TRANSIENT_ERRORS = {
    KafkaError._ALL_BROKERS_DOWN,
    KafkaError._DESTROY_BROKER,
    KafkaError._TIMED_OUT,
    KafkaError._TIMED_OUT_QUEUE,
    KafkaError._TRANSPORT,
    KafkaError._WAIT_COORD,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_CONTROLLER,
    KafkaError.NOT_COORDINATOR,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.REQUEST_TIMED_OUT,
}


class Aborted(Exception):
    """Ends a workload because the run is over."""


class Run:
    def __init__(self, source, standby, seed, seconds, slowdown):
        self.source = source
        self.standby = standby
        self.seed = seed
        self.seconds = seconds
        self.slowdown = slowdown
        self.start_time = time.monotonic()
        self.progress = {}  # the number of steps of each workload, by quarter
        self.failures = []
        self.threads = []
        self.stops_churning = threading.Event()
        self.stops_writing = threading.Event()
        self.is_over = threading.Event()

    @property
    def elapsed(self):
        return time.monotonic() - self.start_time

    def expect_progress(self, *names):
        self.progress |= {name: collections.Counter() for name in names}

    def count(self, name, steps=1):
        self.progress[name][int(self.elapsed * 4 // self.seconds)] += steps

    def start_thread(self, name, function):
        def run():
            try:
                function()
            except Aborted:
                pass
            except Exception:
                self.failures.append(f"'{name}' failed after {self.elapsed:.0f} s:\n{traceback.format_exc()}")

        thread = threading.Thread(target=run, name=name, daemon=True)
        self.threads.append(thread)
        thread.start()
        return thread

    def repeat(self, name, interval, step, until):
        """Calls `step` about every `interval` seconds, with a name that was never used and a random generator.

        It stops once the event `until` is set. The pace is fixed, because the number of things that have yet to
        expire depends on it.
        """

        def loop():
            rng = random.Random(f"{self.seed} {name}")
            for number in itertools.count():
                next_time = time.monotonic() + interval * self.slowdown * rng.uniform(0.5, 1.5)
                step(f"{name.replace(' ', '-')}-{number:07}", rng)
                self.count(name)
                if until.wait(max(0, next_time - time.monotonic())):
                    return

        self.expect_progress(name)
        return self.start_thread(name, loop)

    def attempts(self, what, pause=0.2):
        """Yields 0, 1, 2 and so on, until the caller leaves its loop. Fails if that takes too long."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        for attempt in itertools.count():
            yield attempt
            if self.is_over.wait(pause):
                raise Aborted
            assert time.monotonic() < deadline, f"timed out waiting until {what}"

    def retry(self, what, function, also=()):
        """Repeats `function` while it fails with a transient error, or with one of the error codes in `also`."""
        for _ in self.attempts(what):
            try:
                return function()
            except OSError:
                pass
            except KafkaException as exception:
                error = exception.args[0]
                if not (error.retriable() or error.code() in TRANSIENT_ERRORS or error.code() in also):
                    raise

    def end(self):
        """Stops every thread, so that none starts a node while the clusters are removed."""
        for event in (self.stops_churning, self.stops_writing, self.is_over):
            event.set()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        for thread in self.threads:
            thread.join(max(0, deadline - time.monotonic()))

    def check_health(self):
        self.source.check_health()
        self.standby.check_health()
        assert not self.failures, "\n".join(self.failures)


def without_errors(messages, also=()):
    """Returns the records among a consumer's messages. Fails on an error that is not transient."""
    for message in messages:
        error = message.error()
        assert not error or error.code() in TRANSIENT_ERRORS or error.code() in also, f"a consumer failed: {error}"
    return [message for message in messages if not message.error()]
