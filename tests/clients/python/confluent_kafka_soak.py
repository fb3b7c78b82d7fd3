"""Compresses months of use into an hour, and checks that nothing is lost and that nothing keeps growing.

Three nodes with an object store and a schema registry are mirrored by a standby of one node. Everything in them expires
within about a minute, and clients keep creating things under new names, so whatever is not cleaned up grows. One node
is restarted regularly. The others never are, because a restart would hide their leaks.

In the package `soak`, `records.py` explains how records are checked, and `levelling.py` how growth is checked.
"""

import argparse
import doctest
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))
from harness import exit_on_signals
from soak import levelling
from soak.churn import Churn, create_topic, fill_deleted_topic_lists, fill_group_histories
from soak.clusters import NODES, RESTARTED_NODE, SOURCE_SETTINGS, SoakCluster
from soak.records import PARTITIONS, TOPICS, Records
from soak.run import Run
from soak.samples import Samples

MAX_SAMPLES = 720
MIN_SAMPLE_INTERVAL_SECONDS = 3
RESTART_INTERVAL_SECONDS = 60
REPORT_INTERVAL_SECONDS = 60

# A shorter run would end before retention and compaction have removed anything.
MIN_RUN_SECONDS = 75


def set_up(run):
    # This takes minutes, and matters only if levelling is checked.
    if run.seconds >= levelling.MIN_SECONDS:
        print("Filling the nodes' histories of group events")
        fill_group_histories(run)
        print("Filling the metadata's lists of deleted topics")
        fill_deleted_topic_lists(run.source)

    rng = random.Random(run.seed)
    for name, settings in TOPICS.items():
        create_topic(run, rng, name, PARTITIONS, settings)

    # A mirror never copies a deletion, so copies of the temporary topics would stay by design.
    topics = "|".join([*TOPICS, "_schemas"])
    source = run.source.client_settings()["bootstrap.servers"]
    run.standby.run_command("mirror", "create", "soak", "--from", source, "--topics", topics, "--acls")
    run.standby.run_command("mirror", "status", "soak", "--wait")


def restart_regularly(run):
    rng = random.Random(run.seed)
    interval = min(RESTART_INTERVAL_SECONDS, run.seconds / 4)
    while True:
        for name, stop in [("kills", run.source.kill), ("orderly restarts", run.source.stop)]:
            if run.stops_churning.wait(interval * rng.uniform(0.7, 1.3)):
                return
            stop(RESTARTED_NODE)
            run.stops_churning.wait(rng.uniform(0, 5))
            run.source.start(RESTARTED_NODE)
            run.retry("the restarted node has caught up", lambda: run.source.get(RESTARTED_NODE, "/readyz?caught-up"))
            run.count(name)


def watch(run, samples):
    """Takes samples and reports the progress until the time is up."""
    sample_interval = max(MIN_SAMPLE_INTERVAL_SECONDS, run.seconds / MAX_SAMPLES)
    next_report = 0
    while run.elapsed < run.seconds:
        next_sample = run.elapsed + sample_interval
        run.check_health()
        samples.take()
        if run.elapsed >= next_report:
            next_report += min(REPORT_INTERVAL_SECONDS, run.seconds / 8)
            names = ["records read", "records mirrored", "kills", "orderly restarts"]
            counts = ", ".join(f"{run.progress[name].total()} {name}" for name in names)
            print(f"{run.elapsed:.0f} of {run.seconds} s: {counts}; private memory {samples.describe_memory()}")
        time.sleep(max(0, next_sample - run.elapsed))


def wait_for(run, what, condition):
    for _ in run.attempts(what):
        run.check_health()
        if condition():
            return


def soak(run, samples):
    run.expect_progress("kills", "orderly restarts")
    churn = Churn(run)
    records = Records(run)
    writers = records.start()
    others = [*churn.start(), run.start_thread("restarts", lambda: restart_regularly(run))]
    watch(run, samples)

    # The writers stop last, because a new group waits for new records.
    run.stops_churning.set()
    for thread in others:
        wait_for(run, f"'{thread.name}' has stopped", lambda: not thread.is_alive())
    run.stops_writing.set()
    for thread in writers:
        wait_for(run, f"'{thread.name}' has stopped", lambda: not thread.is_alive())

    while churn.live_topics:
        churn.check_and_delete_oldest_topic(random.Random(run.seed))
    run.standby.run_command("mirror", "status", "soak", "--wait")
    wait_for(run, "both clusters have returned exactly the acknowledged records", lambda: records.uncompared == 0)


def keep_logs(cluster):
    for node in range(len(cluster.ports)):
        shutil.copy(cluster.directory / f"{node}.log", args.output / f"{cluster.name}-{node + 1}.log")


def run_and_report(source, standby, store):
    run = Run(source, standby, args.seed, args.seconds, args.slowdown)
    set_up(run)
    run.start_time = time.monotonic()
    with open(args.output / "samples.csv", "w", newline="", buffering=1) as file:
        samples = Samples(run, store, file)
        try:
            soak(run, samples)
        finally:
            run.end()
    run.check_health()

    lines, problems = samples.check()
    summary = "\n".join([*lines, *(f"error: {problem}" for problem in problems)])
    (args.output / "summary.txt").write_text(summary + "\n")
    print(summary)
    return problems


def main():
    result = doctest.testmod(levelling)
    assert result.attempted > 0 and result.failed == 0, "the rule for levelling fails its own examples"

    # A node refuses DOHLE_ variables that are not settings.
    for name in [name for name in os.environ if name.startswith("DOHLE_")]:
        del os.environ[name]
    exit_on_signals()
    args.output.mkdir(parents=True, exist_ok=True)
    (args.output / "summary.txt").unlink(missing_ok=True)
    print(f"The samples, the summary and the nodes' logs go to {args.output}")

    with tempfile.TemporaryDirectory(prefix="dohle-soak-store-") as store:
        settings = [*SOURCE_SETTINGS, f"dohle.remote.url=file://{store}"]
        with (
            SoakCluster("source", args.dohle, NODES, settings, ("PLAINTEXT", "SASL_PLAINTEXT")) as source,
            SoakCluster("standby", args.dohle, 1) as standby,
        ):
            try:
                problems = run_and_report(source, standby, store)
            finally:
                keep_logs(source)
                keep_logs(standby)
    if problems:
        sys.exit(1)
    print("all is well" if args.seconds >= levelling.MIN_SECONDS else "all is well, but levelling was not checked")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dohle", help="a dohle binary")
    parser.add_argument("output", type=Path, help="a directory for the results")
    parser.add_argument("--seed", type=int, default=1, help="determines the choices of the workloads, but not timing")
    parser.add_argument("--seconds", type=int, default=3600)
    parser.add_argument("--slowdown", type=float, default=1, help="divides the rate of every workload")
    args = parser.parse_args()
    if args.seconds < MIN_RUN_SECONDS:
        parser.error(f"--seconds must be at least {MIN_RUN_SECONDS}")
    sys.stdout.reconfigure(line_buffering=True)
    main()
