"""The two clusters of the soak test, and the settings that make everything in them expire within about a minute."""

import subprocess
import urllib.request

from harness import Cluster, free_port

NODES = 3
RESTARTED_NODE = 2
MIB = 1 << 20

# The longest wait for one step.
TIMEOUT_SECONDS = 120

# How long records stay. A checker or a mirror that falls further behind misses some, which fails the run.
RETENTION_MS = 45_000

COMMON_SETTINGS = [
    "auto.create.topics.enable=false",  # a client must not bring a deleted topic back
    "broker.session.timeout.ms=15000",  # a busy machine must not get a node fenced
    "connections.max.idle.ms=30000",
    # Records and topics
    "log.roll.ms=5000",
    "log.retention.check.interval.ms=1000",
    "log.segment.delete.delay.ms=1000",
    "log.cleaner.backoff.ms=2000",
    "log.cleaner.min.cleanable.ratio=0.1",
    # The clean part of _schemas grows for ever, so by the ratio alone, ever more segments would wait for compaction.
    f"log.cleaner.max.compaction.lag.ms={RETENTION_MS}",  # at least the highest min.compaction.lag.ms of a topic
    f"log.cleaner.delete.retention.ms={2 * RETENTION_MS}",  # a mirror may be behind for half of this time
    "dohle.topic.delete.grace.ms=5000",
    # Producers
    "producer.id.expiration.ms=30000",
    "transactional.id.expiration.ms=30000",
    "transaction.remove.expired.transaction.cleanup.interval.ms=2000",
    "transaction.state.log.num.partitions=3",
    # Groups
    "offsets.retention.minutes=1",  # the minimum
    "offsets.retention.check.interval.ms=2000",
    "offsets.topic.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=3",
    "group.initial.rebalance.delay.ms=0",
    "group.streams.initial.rebalance.delay.ms=0",
    "group.consumer.regex.refresh.interval.ms=10000",
    "group.share.min.record.lock.duration.ms=5000",
    "group.share.record.lock.duration.ms=5000",
    *(
        f"group.{kind}.{bound}{setting}"
        for kind in ("consumer", "share", "streams")
        for bound in ("", "min.")
        for setting in ("heartbeat.interval.ms=500", "session.timeout.ms=15000")
    ),
    # Histories and caches
    "dohle.quorum.snapshot.entries=100",
    "dohle.metadata.history.retention.ms=30000",
    f"dohle.metadata.history.retention.bytes={48 * MIB}",  # room for 30 s, so that segments expire by age
    "dohle.audit.retention.ms=30000",
    f"dohle.audit.retention.bytes={MIB}",
    "dohle.audit.segment.bytes=65536",
    f"dohle.remote.cache.bytes={MIB}",
    "dohle.remote.check.interval.ms=2000",
]

# The registry needs a login once there is an authorizer. Most Kafka clients use the listener that needs none.
REGISTRY_USER = "registry"
SOURCE_SETTINGS = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    f"super.users=User:ANONYMOUS;User:{REGISTRY_USER}",
]

# The nodes are local, so a proxy from the environment must not be used.
open_url = urllib.request.build_opener(urllib.request.ProxyHandler({})).open


class SoakCluster(Cluster):
    """A cluster whose nodes serve a schema registry, and whose logs are searched for errors."""

    def __init__(self, name, program, nodes, settings=(), protocols=("PLAINTEXT",)):
        self.name = name
        self.shared_settings = [*COMMON_SETTINGS, *settings]
        self.log_positions = [0] * nodes
        super().__init__(program, nodes, protocols=protocols)

    def start(self, node):
        if "registry" not in self.ports[node]:
            self.ports[node]["registry"] = free_port()
        self.settings = [*self.shared_settings, f"dohle.schema.registry.listen={self.address('registry', node)}"]
        super().start(node)

    def stop(self, node):
        """Shuts a node down in an orderly way."""
        process = self.processes.pop(node)
        try:
            process.terminate()
            status = process.wait(TIMEOUT_SECONDS)
        finally:
            process.kill()
        assert status == 0, f"{self.node_name(node)} ended its shutdown with status {status}"

    def node_name(self, node):
        return f"{self.name} {node + 1}"

    def client_settings(self, listener="PLAINTEXT"):
        return {
            "bootstrap.servers": ",".join(self.address(listener, node) for node in range(len(self.ports))),
            "reconnect.backoff.max.ms": 1000,
            "topic.metadata.refresh.interval.ms": 5000,
            "log_level": 2,
        }

    def get(self, node, path):
        with open_url(f"http://{self.address('admin', node)}{path}", timeout=TIMEOUT_SECONDS) as response:
            return response.read().decode()

    def run_command(self, *arguments):
        command = [self.program, *arguments, "--admin", self.address("admin")]
        result = subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT_SECONDS)
        assert result.returncode == 0, f"{arguments} failed: {result.stdout}{result.stderr}"

    def check_health(self):
        """Fails if a node has exited or has logged an error. The loss of one node causes only warnings."""
        for node, process in list(self.processes.items()):
            has_exited = process.poll() is not None and self.processes.get(node) is process
            assert not has_exited, f"{self.node_name(node)} has exited with status {process.returncode}"

        for node, position in enumerate(self.log_positions):
            with open(self.directory / f"{node}.log", "rb") as log:
                log.seek(position)
                while (line := log.readline()).endswith(b"\n"):
                    self.log_positions[node] += len(line)
                    is_error = b"ERROR" in line.split()[:3] or b" panicked at " in line
                    assert not is_error, f"{self.node_name(node)} logged: {line.decode()}"
