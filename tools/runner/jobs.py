"""Runs one command in a session of its own, and measures it."""

import contextlib
import enum
import os
import re
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

TEST_SECONDS_MAX = 1200
SOAK_SECONDS_MAX = 14400
STOP_SECONDS = 30
POLL_SECONDS = 0.05
# The steps that only check or compile.
NOT_TESTS = ("style", "build", "releases", "lint", "rustdoc")


class Priority(enum.Enum):
    NORMAL = enum.auto()
    # For work without deadlines, which gets the processor time that the tests leave unused.
    IDLE = enum.auto()


@dataclass
class Job:
    step: str
    name: str
    command: list[str]
    priority: Priority = Priority.NORMAL
    directory: Path | None = None

    def is_test(self) -> bool:
        """Whether this is a test whose wall time is its own, rather than a wait for an idle processor."""
        return self.step not in NOT_TESTS and self.priority is Priority.NORMAL


@dataclass
class Result:
    job: Job
    passed: bool
    output: str
    seconds: float
    cpu_seconds: float


class Running:
    def __init__(self, job: Job) -> None:
        self.job = job
        self.began = time.monotonic()
        self.output = tempfile.TemporaryFile()  # noqa: SIM115 (open until the job ends)
        self.cgroup = make_cgroup()
        self.process = subprocess.Popen(
            job.command,
            cwd=job.directory,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
            start_new_session=True,
            preexec_fn=self.prepare_child,  # noqa: PLW1509 (the runner has one thread)
        )

    def prepare_child(self) -> None:
        # A run in the background ignores these signals, and so would the servers that it starts.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)
        if self.cgroup:
            (self.cgroup / "cgroup.procs").write_text("0")
        if self.job.priority is Priority.IDLE:
            # Linux shares time among sessions first, whatever their processes' priority.
            with contextlib.suppress(OSError):
                Path("/proc/self/autogroup").write_text("19")
            os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))

    def poll(self) -> Result | None:
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if pid == 0:
            limit = SOAK_SECONDS_MAX if self.job.step.startswith("soak-") else TEST_SECONDS_MAX
            if self.job.is_test() and time.monotonic() - self.began > limit:
                self.output.write(f"killed after {limit} s\n".encode())
                os.killpg(self.process.pid, signal.SIGKILL)
            return None
        self.process.returncode = os.waitstatus_to_exitcode(status)
        seconds = time.monotonic() - self.began
        # This omits daemons, which only a cgroup counts.
        cpu_seconds = usage.ru_utime + usage.ru_stime
        if self.cgroup:
            statistics = dict(line.split() for line in (self.cgroup / "cpu.stat").read_text().splitlines())
            cpu_seconds = int(statistics["usage_usec"]) / 1e6
            remove_cgroup(self.cgroup)
        with self.output:
            self.output.seek(0)
            output = self.output.read().decode(errors="replace")
        return Result(self.job, status == 0, output, seconds, cpu_seconds)

    def progress(self) -> str:
        """A line with the time so far, and the crate that Cargo began to compile last."""
        # The job shares the file's offset, which pread leaves alone.
        descriptor = self.output.fileno()
        output = os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")
        output = re.sub(r"\x1b\[[0-9;]*m", "", output)
        crates = re.findall(r"^ *Compiling (\S+)", output, re.MULTILINE)
        detail = f"compiling {crates[-1]} (crate {len(crates)})" if crates else "running"
        return f"{'...':6} {time.monotonic() - self.began:6.1f} s {'':12}  {self.job.name}: {detail}"

    def stop(self) -> None:
        """Gives the command time to clean up, and then kills it."""
        if self.process.returncode is not None:
            return
        print(f"stopping {self.job.name} after {time.monotonic() - self.began:.0f} s", flush=True)
        for number in (signal.SIGTERM, signal.SIGKILL):
            os.killpg(self.process.pid, number)
            deadline = time.monotonic() + STOP_SECONDS
            while time.monotonic() < deadline:
                if self.poll():
                    return
                time.sleep(POLL_SECONDS)


def make_cgroup() -> Path | None:
    """Creates a cgroup (v2) below this process's own, if that is permitted."""
    own = re.search(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    mount = re.search(r"^\S+ (\S+) cgroup2 rw", Path("/proc/mounts").read_text(), re.MULTILINE)
    if not own or not mount or not os.access(Path(mount[1], own[1], "cgroup.procs"), os.W_OK):
        return None
    try:
        cgroup = Path(tempfile.mkdtemp(prefix="test-job.", dir=Path(mount[1], own[1])))
    except OSError:
        return None
    cgroup.chmod(0o755)
    return cgroup


def remove_cgroup(cgroup: Path) -> None:
    """Also kills the processes that the job left behind."""
    with contextlib.suppress(OSError):
        (cgroup / "cgroup.kill").write_text("1")
    deadline = time.monotonic() + 1
    while "populated 1" in (cgroup / "cgroup.events").read_text() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    for directory, _, _ in os.walk(cgroup, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
