"""One queue for all tests. The longest start first, and as many run at once as the processors can carry."""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from jobs import POLL_SECONDS, Job, Priority, Result, Running

COSTS = Path(__file__).with_name("costs.txt")
# More clusters than four cores carry would not fit the 8 GB that tools/test-env requires of /dev/shm.
CORES = min(len(os.sched_getaffinity(0)), 4)
# Clusters detect a failure within half a second and work in bursts, so their average load must leave room.
LOAD_MAX = 0.85 * CORES
TESTS_MAX = 2 * CORES
# The interval between lines of progress while no job ends.
PROGRESS_SECONDS = 20


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float

    def load(self) -> float:
        return self.cpu_seconds / max(self.seconds, 1)


UNKNOWN_COST = Cost(seconds=60, cpu_seconds=33)


def runs_alone(job: Job) -> bool:
    """Whether no other test may run beside this one. Such tests start first, while idle jobs can use the spare time.

    The oldest agents get less processor time than current ones, and their guards kill them if they are a second late.
    The mixed load fills two cores by itself.
    """
    return job.step == "upgrade" or job.name.startswith("mixed_load::")


def read_costs() -> dict[str, Cost]:
    costs = {}
    for line in COSTS.read_text().splitlines()[1:]:
        seconds, cpu_seconds, name = line.split(maxsplit=2)
        costs[name] = Cost(float(seconds), float(cpu_seconds))
    return costs


def write_costs(results: list[Result], path: Path) -> None:
    lines = ["# Seconds, CPU seconds and name of each job. See docs/internals/testing.md."]
    for result in sorted(results, key=lambda result: result.job.name):
        lines.append(f"{result.seconds:.1f} {result.cpu_seconds:.1f} {result.job.name}")
    path.write_text("\n".join(lines) + "\n")


class Queue:
    def __init__(self, costs: dict[str, Cost], report: Callable[[Result], None], keep_going: bool) -> None:
        self.costs = costs
        self.report = report
        self.keep_going = keep_going
        self.results: list[Result] = []
        # The first line of progress is due after a second.
        self.printed_at = time.monotonic() - PROGRESS_SECONDS + 1

    def cost(self, job: Job) -> Cost:
        return self.costs.get(job.name, UNKNOWN_COST)

    def has_failed(self) -> bool:
        return not all(result.passed for result in self.results)

    def run(self, jobs: list[Job]) -> None:
        """After a failure, no further job starts unless `keep_going` is set. Running tests end by themselves."""
        tests = [job for job in jobs if job.priority is Priority.NORMAL]
        tests.sort(key=lambda job: (runs_alone(job), self.cost(job).seconds), reverse=True)
        idle = [job for job in jobs if job.priority is Priority.IDLE]
        running: list[Running] = []
        try:
            while tests or idle or running:
                running_tests = [one.job for one in running if one.job.priority is Priority.NORMAL]
                if self.has_failed() and not self.keep_going:
                    if not running_tests:
                        break
                elif tests and self.fits(tests[0], running_tests):
                    running.append(Running(tests.pop(0)))
                elif idle and len(running) - len(running_tests) < CORES:
                    running.append(Running(idle.pop(0)))
                time.sleep(POLL_SECONDS)
                self.collect(running)
                # Results show the progress of tests. The build, and idle jobs that outlast the tests, have none.
                if running and not any(one.job.is_test() for one in running) and self.is_quiet():
                    print(running[0].progress(), flush=True)
                    self.printed_at = time.monotonic()
        finally:
            for one in running:
                one.stop()

    def is_quiet(self) -> bool:
        return time.monotonic() - self.printed_at >= PROGRESS_SECONDS

    def fits(self, job: Job, running: list[Job]) -> bool:
        if any(runs_alone(one) for one in [job, *running]):
            return not running
        if len(running) < CORES:
            return True
        return len(running) < TESTS_MAX and sum(self.cost(one).load() for one in [job, *running]) <= LOAD_MAX

    def collect(self, running: list[Running]) -> None:
        for one in list(running):
            if result := one.poll():
                running.remove(one)
                self.results.append(result)
                self.report(result)
                self.printed_at = time.monotonic()
