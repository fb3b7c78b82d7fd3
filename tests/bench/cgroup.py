"""A memory cgroup, in version 1 or 2, that limits the page cache of the servers in a benchmark."""

import contextlib, errno, os
from pathlib import Path

from harness import wait_until


def find_parent():
    """Returns the version of the memory controller, and the cgroup in which to create a new one."""
    memberships = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    own_paths = {name: path for _, names, path in memberships for name in names.split(",")}
    version = 1 if "memory" in own_paths else 2
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        _, _, _, root, mount, *_, kind, _, options = line.split()
        if version == 1 and kind == "cgroup" and "memory" in options.split(","):
            return version, Path(mount, os.path.relpath(own_paths["memory"], root))
        if version == 2 and kind == "cgroup2":
            # In version 2, a cgroup with processes cannot limit its children, so this is usually an ancestor.
            own = Path(os.path.relpath(own_paths[""], root))
            for directory in (Path(mount, path) for path in [own, *own.parents]):
                if "memory" in (directory / "cgroup.subtree_control").read_text().split():
                    return version, directory
    raise FileNotFoundError("no cgroup offers the memory controller")


class MemoryCgroup:
    """Leaves its processes `cache_bytes` in addition to their private memory, so that a heap costs no page cache.

    The processes must have exited before the end of the `with` block, which removes the cgroup.
    """

    def __init__(self, cache_bytes):
        self.cache_bytes, self.limit = cache_bytes, 0

    def __enter__(self):
        try:
            with contextlib.ExitStack() as on_failure:
                self.version, parent = find_parent()
                self.directory = parent / f"dohle-bench-{os.getpid()}"
                self.directory.mkdir()
                on_failure.push(self)
                self.adjust_limit()
                on_failure.pop_all()
        except OSError as error:
            advice = "run the benchmark as root, outside a container or in a privileged one"
            raise RuntimeError(f"this case needs permission to create a memory cgroup; {advice} ({error})") from None
        return self

    def __exit__(self, _, error, __):
        try:
            kills = self.read("memory.oom_control" if self.version == 1 else "memory.events", "oom_kill")
        finally:
            wait_until(lambda: self.directory.rmdir() is None, seconds=30)
        if kills and not isinstance(error, (KeyboardInterrupt, SystemExit)):
            raise RuntimeError("the kernel killed a server at the cgroup's limit; raise --cache-mib") from error

    def read(self, file, field):
        fields = dict(line.split() for line in (self.directory / file).read_text().splitlines())
        return int(fields[field])

    def add(self, pids):
        """Moves processes here. The memory that they already have stays charged to their old cgroup."""
        for pid in pids:
            (self.directory / "cgroup.procs").write_text(str(pid))

    def adjust_limit(self):
        """Moves the limit with the private memory. Call this several times a second."""
        limit = self.cache_bytes + self.read("memory.stat", "rss" if self.version == 1 else "anon")
        if abs(limit - self.limit) < self.cache_bytes / 100:
            return
        try:
            (self.directory / ("memory.limit_in_bytes" if self.version == 1 else "memory.max")).write_text(str(limit))
            self.limit = limit
        except OSError as error:
            if error.errno != errno.EBUSY:  # version 1 refuses a lower limit while too many pages are dirty
                raise
