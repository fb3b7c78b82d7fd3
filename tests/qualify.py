#!/usr/bin/env python3
"""Tests .ci/qualify in a tiny repository whose steps only record that they ran. tests/it/qualify.rs runs this."""

import os
import runpy
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent

# Every step runs this script. The files `fail` and `hang` decide what the job `soak` does.
STEP = """#!/usr/bin/env bash
[ "$1" != --help ] || exec printf 'options:\\n  --out OUT\\n\\ncases:\\n  small  One case\\n'
echo "${0##*/} $*" >>"$CONTROL/calls"
echo "$CARGO_TARGET_DIR" >"$CONTROL/target"
[[ $(<source) = committed* && ! -e litter && -z $DOHLE ]] || exit 1
echo changed | tee source >litter
if [ "$1" = --out ]; then
    mkdir -p "$2"
    echo '{"rounds": {"kafka": [{"notes": ["was not measured."]}]}}' >"$2/$3.json"
fi
[ "$1" = soak ] || exit 0
[ ! -e "$CONTROL/fail" ] || exit 1
if [ -e "$CONTROL/hang" ]; then
    trap 'exit 0' TERM
    # This process leaves the step's session, and loses its parent.
    (setsid sh -c 'echo $$ >"$CONTROL/pid"; exec sleep 600' &)
    sleep 600 &
    wait
fi
exit 0
"""

# Only the header names `kubernetes`, and only a branch names `soak`.
NIGHTLY = """#   fuzz         Fuzz.
#   kubernetes   Deploy.
case $job in
    fuzz) ;;
    soak) ;;
esac
"""


class Project:
    def __init__(self, directory):
        self.control = directory
        self.checkout = directory / "checkout"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        self.environment.update(CONTROL=str(directory), DOHLE="another-binary", GIT_CONFIG_GLOBAL=os.devnull)
        self.environment["PATH"] = f"{self.checkout}/bin:{os.environ['PATH']}"
        files = dict.fromkeys([".ci/run", "tests/fuzz/run.sh", "deploy/benchmark.sh", "bin/cargo"], STEP)
        files[".ci/nightly"] = STEP + NIGHTLY
        files["deploy/setup.sh"] = "#!/bin/sh\n"
        files["tests/fuzz/Cargo.toml"] = '[package]\nname = "fuzz"\n\n[[bin]]\nname = "batch"\n'
        for name, text in files.items():
            path = self.checkout / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        shutil.copy(REPOSITORY / ".ci/qualify", self.checkout / ".ci")
        self.git("init")

    def git(self, *arguments):
        command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.checkout, env=self.environment, stderr=subprocess.STDOUT)

    def commit(self, text):
        (self.checkout / "source").write_text(f"committed {text}")
        self.git("add", ".")
        self.git("commit", "-m", text)
        return self.git("rev-parse", "HEAD").decode()[:12]

    def start(self, *arguments):
        command = [self.checkout / ".ci/qualify", "--store", self.control / "store", *arguments]
        return subprocess.Popen(
            command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def qualify(self, status, *arguments):
        return finish(self.start(*arguments), status)

    def take_calls(self):
        path = self.control / "calls"
        calls = path.read_text().splitlines()
        path.write_text("")
        return calls


def finish(process, status):
    output = process.communicate()[0]
    print(output)
    assert process.returncode == status, f"{process.args} exited with {process.returncode}"
    return output


def find_row(report, step):
    """Returns a step's commit, result and attempts."""
    line = next(line for line in report.splitlines() if line.startswith(f"| {step} "))
    cells = [cell.strip() for cell in line.split("|")]
    return cells[2], cells[3], cells[6]


def check_interruption(project, commit):
    (project.control / "hang").touch()
    pid_file = project.control / "pid"
    process = project.start()
    try:
        deadline = time.monotonic() + 300
        while not (pid_file.exists() and pid_file.read_text()):
            assert process.poll() is None and time.monotonic() < deadline, "the job did not start"
            time.sleep(0.02)
        assert "still active" in project.qualify(2)
        assert find_row(project.qualify(1, "--report"), "nightly-soak") == (commit, "unfinished", "1")
    finally:
        process.send_signal(signal.SIGINT)
    assert find_row(finish(process, 1), "nightly-soak") == (commit, "interrupted", "1")
    assert not Path("/proc", pid_file.read_text().strip()).exists(), "a process of the step has survived"
    (project.control / "hang").unlink()


def check_stop_and_resume(project, commit):
    (project.checkout / "untracked").touch()
    assert "not committed" in project.qualify(2)
    (project.checkout / "untracked").unlink()

    # The time is up after the first step, and the next run does not repeat that one.
    assert "not qualified: 1 of 9" in project.qualify(1, "--minutes", "0")
    assert project.take_calls() == ["run "]
    check_interruption(project, commit)
    kubernetes, soak = project.take_calls()
    assert kubernetes == "nightly kubernetes"

    # The interrupted step is repeated with the same seed, and its failure does not stop the others.
    (project.control / "fail").touch()
    assert "not qualified: 8 of 9" in project.qualify(1)
    calls = project.take_calls()
    assert calls[0] == soak and len(calls) == 7, calls
    first_seeds = [int(call.split()[4]) for call in calls if call.startswith("cargo sim --mixed")]
    assert [seed - first_seeds[0] for seed in first_seeds] == list(range(0, 1000, 250))
    (project.control / "fail").unlink()


def check_reuse(project, first):
    second = project.commit("fix")
    assert "nightly-soak has not passed" in project.qualify(2, "--reuse", first, "run", "nightly-soak")
    assert "no step named typo" in project.qualify(2, "--reuse", first, "typo")
    report = project.qualify(1, "--reuse", first, "mixed-*", "fuzz-*", "benchmark-small", "nightly-kubernetes")
    assert find_row(report, "mixed-04") == (first, "passed", "1")
    assert find_row(report, "run") == ("-", "not run", "0")

    # A step that passes at its second attempt still shows its failure.
    (project.control / "fail").touch()
    project.qualify(1)
    (project.control / "fail").unlink()
    report = project.qualify(0)
    assert find_row(report, "nightly-soak") == (second, "passed", "2 (1 failed)")
    assert "is qualified: 9 of 9 steps have passed, 7 of them on an earlier commit" in report
    assert "- benchmark-small: Kafka was not measured." in report and "measurements fell short" in report
    assert [call.split()[0] for call in project.take_calls()] == ["run", "nightly", "nightly"]

    # An earlier pass cannot hide a failure, and a step that is reused again keeps the commit on which it ran.
    project.commit("regression")
    (project.control / "fail").touch()
    project.qualify(1, "--only", "nightly-soak")
    assert len(project.take_calls()) == 1
    assert "has failed on this commit" in project.qualify(2, "--reuse", second, "nightly-soak")
    assert find_row(project.qualify(1, "--reuse", second, "fuzz-batch"), "fuzz-batch") == (first, "passed", "1")


def check_target_directory(project):
    project.environment["CARGO_TARGET_DIR"] = str(project.control / "in-use")
    project.qualify(1, "--only", "run")
    assert (project.control / "target").read_text().endswith("/store/clone/target\n")

    warm = project.control / "warm"
    project.qualify(1, "--only", "mixed-01", "--target-dir", warm)
    assert (project.control / "target").read_text() == f"{warm}\n"


def check_real_steps():
    list_steps = runpy.run_path(str(REPOSITORY / ".ci/qualify"))["list_steps"]
    names = {step.name for step in list_steps(REPOSITORY, 1, "out")}
    expected = {"nightly-mutants", "nightly-kubernetes", "nightly-package", "fuzz-acls", "benchmark-failover"}
    expected |= {"nightly-soak", "benchmark-sustained", "benchmark-sustained-catch-up", "benchmark-active-partitions"}
    assert expected <= names, names


if __name__ == "__main__":
    check_real_steps()
    with tempfile.TemporaryDirectory() as directory:
        project = Project(Path(directory))
        first = project.commit("first")
        check_stop_and_resume(project, first)
        check_reuse(project, first)
        check_target_directory(project)
    print("All checks passed.")
