"""Samples what the nodes and the store use, and checks the series and the progress of the workloads."""

import collections
import contextlib
import csv
import http.client
import os
import re
from pathlib import Path

from harness import stat_files

from .clusters import MIB
from .levelling import MIN_SECONDS, Tolerance, quarter_medians

# The number of things that have yet to expire varies with the speed of the machine, so counts have a large fraction.
# A count that leaks from the start more than doubles between the second and the fourth quarter.
TOLERANCES = {
    "private memory": Tolerance(4 * MIB, 0.03),
    "descriptors": Tolerance(20, 0.15),
    "threads": Tolerance(5, 0.15),
    "files": Tolerance(50, 0.15),
    "log bytes": Tolerance(MIB, 0.15),
    "other disk bytes": Tolerance(16 * MIB, 0.15),  # one write buffer of the metadata store
    "metadata bytes": Tolerance(8192, 0.1),
    "groups": Tolerance(20, 0.25),
    "transactional ids": Tolerance(10, 0.25),
    "metric series": Tolerance(100, 0.15),
    "objects": Tolerance(50, 0.15),
    "object bytes": Tolerance(MIB, 0.15),
}

# Only the registry grows by design: it never reuses a schema's id, and so keeps a record for each deleted schema. These
# are the bytes that each schema may add for ever. The store holds the record once in each of several backups.
BYTES_PER_SCHEMA = {"private memory": 256, "log bytes": 512, "object bytes": 2048}

# These are added up over a cluster, because restarts move the coordinators between its nodes.
CLUSTER_METRICS = {
    "groups": "kafka_server_group_coordinator_metrics_group_count",
    "transactional ids": "dohle_transactions",
}

# These counters of the first node, which is never restarted, show the progress of tiering.
PROGRESS_METRICS = {
    "bytes uploaded": "dohle_remote_written_bytes_total",
    "bytes downloaded": "dohle_remote_read_bytes_total",
}

# Retention and compaction start only after a minute, so shorter quarters are not required to have progress each.
MIN_QUARTER_SECONDS = 90


def measure_files(directory):
    """Returns the number and the total size of the files in a directory that is changing."""
    sizes = [status.st_size for status in stat_files(directory)]
    return len(sizes), sum(sizes)


def sum_metric(metrics, name):
    values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)
    return sum(map(float, values))


def measure_node(cluster, node, pid, metrics):
    status = dict(re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE))
    files, disk_bytes = measure_files(cluster.directory / str(node))
    _, log_bytes = measure_files(cluster.directory / str(node) / "log")
    return {
        "private memory": (int(status["RssAnon"]) + int(status["VmSwap"])) * 1024,
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": int(status["Threads"]),
        "files": files,
        "log bytes": log_bytes,
        "other disk bytes": disk_bytes - log_bytes,
        "metric series": sum(not line.startswith("#") for line in metrics.splitlines()),
        "metadata bytes": sum_metric(metrics, "dohle_metadata_bytes"),
    }


def show(name, value):
    if value is None:
        return "-"
    return f"{value / 1024:,.0f} KiB" if name.endswith(("bytes", "memory")) else f"{value:,.0f}"


def format_row(label, cells):
    return f"{label:<30}" + "".join(f"{cell:>14}" for cell in cells)


class Samples:
    def __init__(self, run, store, file):
        self.run = run
        self.store = store
        self.series = collections.defaultdict(list)
        self.writer = csv.writer(file)
        self.writer.writerow(["seconds", "owner", "series", "value"])
        run.expect_progress(*PROGRESS_METRICS)

    def add(self, owner, values):
        for name, value in values.items():
            self.series[owner, name].append((self.run.elapsed, value))
            self.writer.writerow([f"{self.run.elapsed:.1f}", owner, name, int(value)])

    def take(self):
        for cluster in (self.run.source, self.run.standby):
            all_metrics = ""
            for node, process in sorted(cluster.processes.items()):
                # A node that is restarting has no sample.
                with contextlib.suppress(OSError, KeyError, http.client.HTTPException):
                    metrics = cluster.get(node, "/metrics")
                    all_metrics += metrics
                    self.add(cluster.node_name(node), measure_node(cluster, node, process.pid, metrics))
                    if cluster is self.run.source and node == 0:
                        self.count_tiering(metrics)
            self.add(cluster.name, {name: sum_metric(all_metrics, metric) for name, metric in CLUSTER_METRICS.items()})
        objects, object_bytes = measure_files(self.store)
        self.add("store", {"objects": objects, "object bytes": object_bytes})

    def count_tiering(self, metrics):
        for name, metric in PROGRESS_METRICS.items():
            self.run.count(name, int(sum_metric(metrics, metric)) - self.run.progress[name].total())

    def describe_memory(self):
        latest = [samples[-1][1] for (_, name), samples in self.series.items() if name == "private memory"]
        return ", ".join(f"{value / MIB:.0f}" for value in latest) + " MiB"

    def check(self):
        """Returns the lines of the summary, and the problems."""
        problems = list(self.find_unmeasured())
        lines = [*self.check_series(problems), "", *self.check_progress(problems), ""]
        if self.run.seconds < MIN_SECONDS:
            lines.append(f"The run is too short to check levelling, which needs {MIN_SECONDS} s.")
        if self.run.seconds < 4 * MIN_QUARTER_SECONDS:
            lines.append("The run is too short to require progress in each quarter, so any progress counts.")
        return lines, problems

    def find_unmeasured(self):
        """Yields a problem for each check that could not have failed, for example because a metric was renamed."""
        measured = [key for key, samples in self.series.items() if any(value for _, value in samples)]
        clusters = (self.run.source, self.run.standby)
        nodes = [cluster.node_name(node) for cluster in clusters for node in range(len(cluster.ports))]
        for subject in [*TOLERANCES, *nodes]:
            if not any(subject in key for key in measured):
                yield f"there is no sample above 0 for '{subject}'"

    def check_series(self, problems):
        schemas = self.run.progress["schemas"].total() / 2
        yield format_row("Median in quarter", [1, 2, 3, 4, "Tolerance", "Verdict"])
        for (owner, name), samples in sorted(self.series.items()):
            medians = quarter_medians(samples, self.run.seconds)
            allowance = schemas * BYTES_PER_SCHEMA.get(name, 0)
            limit = None if None in medians else TOLERANCES[name].limit(medians, allowance)
            if self.run.seconds < MIN_SECONDS:
                verdict = "not checked"
            elif None in medians:
                verdict = "NO SAMPLES"
                problems.append(f"{owner}: {name} has no samples in a quarter")
            elif TOLERANCES[name].is_exceeded(medians, allowance):
                verdict = "GROWS"
                problems.append(f"{owner}: {name} has not levelled off")
            else:
                verdict = "level"
            yield format_row(f"{owner}: {name}", [*(show(name, value) for value in [*medians, limit]), verdict])

    def check_progress(self, problems):
        yield format_row("Progress in quarter", [1, 2, 3, 4])
        for name, progress in self.run.progress.items():
            steps = [progress[quarter] for quarter in range(4)]
            is_short = self.run.seconds < 4 * MIN_QUARTER_SECONDS
            if not (progress.total() if is_short else all(steps)):
                problems.append(f"'{name}' made no progress" + ("" if is_short else " in a quarter"))
            yield format_row(name, [f"{count:,}" for count in steps])
