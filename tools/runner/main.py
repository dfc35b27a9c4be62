"""Runs a group of test steps, or one step. Start it through tools/test."""

import os
import re
import signal
import sys
import time

import report
import suite
from schedule import Queue, read_costs, write_costs

GROUPS: dict[str, list[str]] = {
    "core": suite.CORE,
    "rest": [step for step in suite.STEPS if step not in suite.CORE + suite.SOAK],
    "all": [step for step in suite.STEPS if step not in suite.SOAK],
    "build": [],
} | {step: [step] for step in suite.STEPS}


def run(queue: Queue, steps: list[str]) -> None:
    pattern = os.environ.get("MATCH", "")
    suite.with_aws = not steps or not set(steps) <= set(suite.CORE)
    if "lint" in steps and not pattern:
        queue.run(suite.style())
    if not steps or set(steps) - suite.WITHOUT_BUILD:
        queue.run(suite.build())
        if not any(result.job.step == "build" and result.passed for result in queue.results):
            return
    if "upgrade" in steps:
        # The upgrade tests would otherwise compile the releases twice, beside the clusters of other tests.
        queue.run(suite.releases())
    jobs = [job for step in steps for job in suite.STEPS[step]() if re.search(pattern, job.name)]
    if steps and not jobs:
        sys.exit(f"tanist: no test matches '{pattern}'")
    queue.run(jobs)


def main(selection: str) -> int:
    if selection not in GROUPS:
        print(f"unknown step '{selection}'; choose one of: {' '.join(GROUPS)}", file=sys.stderr)
        return 2
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    began = time.monotonic()
    queue = Queue(read_costs(), report.print_result, keep_going=bool(os.environ.get("KEEP_GOING")))
    try:
        run(queue, GROUPS[selection])
    finally:
        report.print_summary(queue.results, time.monotonic() - began)
    if suite.TARGET.is_dir():
        write_costs(queue.results, suite.TARGET / "costs.txt")
    return int(queue.has_failed())


if __name__ == "__main__":
    sys.exit(main(" ".join(sys.argv[1:])))
