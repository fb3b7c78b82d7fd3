"""Writes the results of compare.py as a Markdown page with SVG charts."""

import html, math, statistics, textwrap

from harness import spread

MEASUREMENTS = {
    "cpu": "CPU s/GB",
    "throughput": "MB/s",
    "achieved": "Achieved MB/s",
    "busy": "All cores, % busy",
    "p50": "p50, ms",
    "p99": "p99, ms",
    "p999": "p99.9, ms",
    "p99_alone": "p99 without reads, ms",
    "p99_cold": "p99 with reads, ms",
    "slowdown": "p99 with / without",
    "cold_throughput": "Cold reads, MB/s",
    "tail_p99": "End-to-end p99, ms",
    "tail_p99_alone": "End-to-end p99 without reads, ms",
    "disk_reads": "Disk reads, MB/s",
    "disk_per_cold": "Disk reads / cold reads",
    "isr_shrinks": "ISR shrinks",
    "new_leaders": "New leaders, s",
    "writable": "New leaders accept writes, s",
    "write_time": "The same writes without a kill, s",
    "gap": "Longest gap, s",
    "restart": "Restart, s",
    "ready": "Ready, s",
    "first_record": "First record, s",
}
OTHERS = {"kafka": "Kafka", "floor": "floor", "baseline": "baseline"}
FSYNC = {"dohle": "No fsync", "fsync": "fsync", "fsync+2ms": "fsync + 2 ms", "fsync+10ms": "fsync + 10 ms"}
# Each chart has a title and its measurements.
CHARTS = {
    "cpu": ("CPU per GB, Dohle / Kafka (lower is better)", ["cpu"]),
    "throughput": ("Throughput, Dohle / Kafka (higher is better)", ["throughput"]),
    "latency": (
        "Latency, Dohle / Kafka (lower is better)",
        ["p99", "p999", "p99_cold", "tail_p99", "gap", "writable", "restart", "first_record"],
    ),
}
GREY, BLUE = "#768390", "#2f81f7"  # both are readable on white and on black

INTRODUCTION = """\
# Benchmark

[`deploy/benchmark.sh`](../deploy/benchmark.sh) generates this page. Run it to compare Dohle with Apache Kafka on your
own machine. The servers and the clients share that machine's cores and its disk. Three JVMs on a few cores handicap
Kafka, so expect smaller differences on dedicated hardware.

A cell shows the median of the rounds, followed by the lowest and the highest round. A ratio compares measurements of
the same round."""

FSYNC_INTRODUCTION = """\
## Cost of fsync

In the last three columns, Dohle runs with `dohle.durability=fsync`. In the last two,
[a library](../tests/bench/slow_fsync.c) adds a delay to each fsync. Kafka never waits for an fsync here."""

METHOD = """\
## Method

- **Rounds.** The systems take turns, and every second round reverses their order. Each measurement has a new topic,
  with six partitions unless the case names a number. Producers use `acks=all`, and three replicas have
  `min.insync.replicas=2`.
- **Warm-up.** Kafka first repeats each case, apart from the kill of a node, for `--warm-up` seconds. If the case reuses
  its JVMs, that goes on until their just-in-time compilers use less than a tenth of the CPU time, or until
  `--max-warm-up` seconds have passed. {compiling}
- **CPU** is the time of all nodes of the measured system, per GB that the clients sent or received. It excludes the
  clients and the kernel's write-back threads. The other systems keep running without load, because a restart would
  discard Kafka's compiled code. {idle}
- **Memory** is touched in advance, because some virtual machines make the first access to a page very expensive.
  Rounds are short, so that the page cache absorbs most writes. The results do not show a disk's sustained throughput.
- **Cases that name a request size**, and those that consume without the Java consumer, use `dohle bench`. It has two
  connections to each node. Each has five produce requests in flight, or one fetch. A single record has 100 bytes.
- **The Java producer and consumer** are Kafka's `ProducerPerformance` and `ConsumerPerformance` with default settings.
  Their bytes are record values before compression. Records have 100 bytes with 1,000 partitions, and 1 KB in the
  steady case. The producer reports whole milliseconds, and at full speed its p99 includes the wait in its own buffer.
- **The floor** is [a short C program](../tests/bench/floor.c) that only receives, checksums, forwards and writes the
  same number of bytes. It has one file for each connection. With one replica, a broker's connection has three
  partitions, so the floor can combine more requests into one write.
- **End to end** is the time from when a 1 KB record is due until a consumer has it, with `linger.ms=0`. A stall
  therefore counts against every record that it delays. By default, the rate is half of what the same clients reach
  with Kafka.
- **Cold reads** fetch up to 200 MB/s of data that was evicted from the page cache. The p99 is that of a producer that
  sends 1,000 records per second to another topic.
- **The first record** is timed from the start of `dohle dev`, or of the script that formats Kafka's directory and
  starts it. A Java client that is already running then creates a topic, writes a record and reads it in a new group.
  The offsets topic has three partitions in both systems.
- **The longest gap** is the longest time for which a partition acknowledged nothing after a node was killed. The
  client is an idempotent Java producer with `linger.ms=0`, which sends 1,000 records per second. Both systems keep
  their default `broker.session.timeout.ms`, which is 9 s in Kafka and 3 s in Dohle. **Restart** is the time from
  starting that node, with 200 MB of records, until it is in sync again."""

LONG_METHOD = """\
## Method of the long cases

The sustained cases and the one with active partitions differ from the others. Each round starts a new cluster, and no
other system runs meanwhile.

- **The disk's rate** is that of four writers that bypass the page cache, in the second half of their run. The nodes
  share the disk, so the producer sends a third of the load that the disk is meant to get.
- **The page cache** is limited by one memory cgroup for the three nodes. Its limit follows their private memory, so a
  heap takes nothing from the cache. With cgroup v1, Linux applies its limits on dirty pages only to the whole machine,
  so write-back starts later than on a machine that has this little memory.
- **Sustained writes** come from a Java producer with 10 KB records, `linger.ms=0` and batches of up to 256 KiB. The
  warm-up starts once the logs have reached their retention size. Latencies start when a record is due, and end with
  its acknowledgement or, end to end, at a consumer of the tail. A record that was due but never sent counts with the
  time that it had waited.
- **ISR shrinks** are the replicas that leave an ISR in the Metadata responses of a node. Each node is asked ten times
  a second, so a shorter absence can be missed.
- **The consumer of old records** starts after a measurement without it. It reads as fast as it can, up to the offsets
  that were the end when it started, and then starts again. These are the cold reads. If the tail stays in memory, the
  end-to-end p99 stays close to the producer's, and the servers read no more from the disk than this consumer receives.
  A higher ratio means that the tail came from the disk too, or that pages were read ahead and evicted unused.
- **With active partitions**, each node is killed once, and a round shows the slowest of the three times. New leaders
  accept writes when each partition that the node led has acknowledged a record with `acks=all`. The client writes to
  one topic of 1,000 partitions after the other, which also takes time without a kill. Before the restart, every
  partition gets a record that the node lacks. Here too, the times until there are new leaders include each server's
  default `broker.session.timeout.ms`."""


def number(value):
    """Formats a number with three significant digits, or with all digits before the decimal point."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def values(result, variant, key):
    return [entry[key] for entry in result["rounds"].get(variant, []) if key in entry]


def ratios(result, variant, other, key):
    return [a / b for a, b in zip(values(result, variant, key), values(result, other, key)) if b]


def cell(numbers):
    return spread(numbers, number) if numbers else ""


def ratio_cell(numbers):
    return spread(numbers, lambda ratio: f"{ratio:.0f}" if ratio >= 10 else f"{ratio:.2g}") if numbers else ""


def table(header, rows):
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *rows])


def main_table(results):
    others = [other for other in OTHERS if any(other in result["rounds"] for result in results)]
    header, rows = ["Case", "Measurement", "Dohle"], []
    for other in others:
        header += [OTHERS[other].capitalize(), f"Dohle / {OTHERS[other]}"]
    for result in results:
        for index, key in enumerate(key for key in MEASUREMENTS if values(result, "dohle", key)):
            row = ["" if index else result["title"], MEASUREMENTS[key], cell(values(result, "dohle", key))]
            for other in others:
                row += [cell(values(result, other, key)), ratio_cell(ratios(result, "dohle", other, key))]
            rows.append(row)
    return table(header, rows)


def fsync_table(results):
    rows = []
    for result in results:
        for title, key in [(result["title"], "throughput"), ("", "p99")]:
            rows.append([title, MEASUREMENTS[key], *(cell(values(result, variant, key)) for variant in FSYNC)])
            if "kafka" in result["rounds"]:
                rows.append(["", "Dohle / Kafka", *(ratio_cell(ratios(result, it, "kafka", key)) for it in FSYNC)])
    return table(["Case", "Measurement", *FSYNC.values()], rows)


def chart(title, rows):
    """Draws each row's ratios on a logarithmic axis, as a bar from 1 to the median and a line across the range."""
    left, width, top, step = 440, 360, 56, 22
    logarithms = [math.log10(ratio) for _, numbers in rows for ratio in numbers]
    low, high = min(-0.1, *logarithms) - 0.05, max(0.1, *logarithms) + 0.05
    x = lambda ratio: round(left + (math.log10(ratio) - low) / (high - low) * width, 1)
    text = lambda x, y, anchor, words: f'<text x="{x}" y="{y}" text-anchor="{anchor}">{html.escape(words)}</text>'
    bottom = top + step * len(rows)
    parts = [f'<text x="8" y="20" font-size="15" font-weight="bold">{html.escape(title)}</text>']
    for tick in (digit * 10**power for power in range(-4, 5) for digit in ((1, 2, 5) if high - low < 2.5 else (1,))):
        if low <= math.log10(tick) <= high:
            opacity = 1 if tick == 1 else 0.3
            parts.append(f'<path d="M{x(tick)} {top - 4}V{bottom}" stroke="{GREY}" opacity="{opacity}"/>')
            parts.append(text(x(tick), top - 10, "middle", f"{tick:g}"))
    for index, (label, numbers) in enumerate(rows):
        y, median = top + step * index + step // 2, statistics.median(numbers)
        parts.append(text(left - 8, y + 4, "end", label))
        parts.append(f'<path d="M{x(1)} {y}H{x(median)}" stroke="{BLUE}" stroke-width="14" opacity="0.6"/>')
        parts.append(f'<path d="M{x(min(numbers))} {y}H{x(max(numbers))}" stroke="{GREY}" stroke-width="2"/>')
        parts.append(text(left + width + 10, y + 4, "start", ratio_cell(numbers).split()[0]))
    size = f'width="{left + width + 60}" height="{bottom + 8}" viewBox="0 0 {left + width + 60} {bottom + 8}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size}\n font-family="sans-serif" font-size="13" fill="{GREY}">'
    return "\n".join([start, *parts, "</svg>\n"])


def write_charts(results, directory):
    """Writes the charts that have data, and yields the Markdown that shows them."""
    for name, (title, keys) in CHARTS.items():
        rows = []
        for result in results:
            for key in keys:
                suffix = f": {MEASUREMENTS[key].split(',')[0]}" if len(keys) > 1 else ""
                if numbers := [ratio for ratio in ratios(result, "dohle", "kafka", key) if ratio]:
                    rows.append((result["title"] + suffix, numbers))
        if rows:
            (directory / f"images/benchmark-{name}.svg").write_text(chart(title, rows))
            yield f"![{title}](images/benchmark-{name}.svg)"


def conditions_table(results):
    """Lists the conditions. If cases ran under different ones, each value is followed by the names of its cases."""
    cases = {}
    for name, result in results.items():
        for key, value in result["conditions"].items():
            cases.setdefault(key, {}).setdefault(value, []).append(name)
    rows = []
    for key, by_value in cases.items():
        for value, names in by_value.items():
            rows.append([key, value if len(by_value) == 1 else f"{value} ({', '.join(names)})"])
    return table(["Condition", "Value"], rows)


def describe_failures(results):
    for result in results.values():
        for key, outcome in [("error", "The case failed"), ("repeated", "One measurement failed and was repeated")]:
            if key in result:
                yield textwrap.fill(f"**{result['title']}.** {outcome}: `{' '.join(result[key].split())[:200]}`", 120)


def describe_notes(results):
    """Yields what a measurement reported about itself, such as a rate that it did not reach."""
    for result in results:
        for variant, rounds in result["rounds"].items():
            for index, entry in enumerate(rounds):
                for note in entry.get("notes", []):
                    yield textwrap.fill(f"**{result['title']}.** In round {index + 1}, {variant.title()} {note}", 120)


def describe_compiling(results):
    """Returns a sentence on how much of Kafka's CPU time its compilers still used in the measured rounds."""
    shares = [statistics.median(shares) for result in results if (shares := values(result, "kafka", "compiling"))]
    if not shares:
        return ""
    return f"In the measured rounds, they used {min(shares):.0f} to {max(shares):.0f} %, depending on the case."


def write(results, directory):
    """Writes benchmark.md and its images into `directory`. `results` maps the name of each case to its result."""
    (directory / "images").mkdir(parents=True, exist_ok=True)
    complete = [result for result in results.values() if "error" not in result]
    with_fsync = [result for result in complete if "fsync" in result["rounds"]]
    short = [result for result in complete if not result.get("is_long")]
    idle = [cores * 100 for result in short for cores in values(result, "dohle", "idle_cores")] or [0]
    idle = f"While Dohle was measured, they used {statistics.median(idle):.0f} % of a core (median)."
    compiling = describe_compiling(short)
    sections = [INTRODUCTION, "## Results", *write_charts(complete, directory), main_table(complete)]
    sections += describe_notes(complete)
    sections += describe_failures(results)
    sections += [FSYNC_INTRODUCTION, fsync_table(with_fsync)] if with_fsync else []
    sections += ["## Conditions", conditions_table(results), METHOD.format(idle=idle, compiling=compiling)]
    sections += [LONG_METHOD] if len(short) < len(complete) else []
    (directory / "benchmark.md").write_text("\n\n".join(sections) + "\n")
