"""Write throughput with background warming, against without.

    bench/warming-cost [--binary BINARY] [--runs 5] [--warm]

The exit status is 3 if the median ratio is below 0.98, or an agent has more than 8 MB of private memory.
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import mean, median
from typing import Any

import load
import processes
from cold_cache import SIZE
from failover import DEFAULT_WARMING_RATE_MB, commit_times, create, rate, wait_until_healthy
from machine import bin_dir, machine, say
from probe import answer
from slow_disk import evict, slow_disk

RATIO_MIN = 0.98
PRIVATE_KB_MAX = 8000
# The speed of a virtual machine drifts, so a run consists of many short periods.
PERIOD_SECONDS = 3
PAIRS_PER_RUN = 6
# The primary takes up to a second to notice the setting.
SETTLE_SECONDS = 1.2
FIRST_PASS_SECONDS = 30


def period(stage: Any, rate_mb: int, cold: list[Path]) -> tuple[float, float]:
    """Returns the start and the end of one period. Each pass begins with the same pages, so `cold` is evicted."""
    for folder in cold:
        evict(folder)
    stage.ask("settings", "set", f"background_warming_rate_mb={rate_mb}")
    start = time.time() + SETTLE_SECONDS
    time.sleep(SETTLE_SECONDS + PERIOD_SECONDS)
    return start, start + PERIOD_SECONDS


def measure(stage: Any, runs: int, is_cold: bool) -> list[float]:
    """Compares each period with warming to the two around it, which cancels a steady change of speed."""
    primary = wait_until_healthy(stage)
    stage.ask("settings", "set", "background_warming_rate_mb=1")
    answer(primary, "select pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")
    cold = [Path(stage.node(name)["data_dir"], "base") for name in set(stage.databases) - {stage.leader()} if is_cold]
    command, environment = load.pgbench(stage.dsn, "-n", "-N", "-c", str(load.CLIENTS), "-T", "86400")
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, start_new_session=True) as clients:
        try:
            time.sleep(FIRST_PASS_SECONDS)
            periods = [period(stage, DEFAULT_WARMING_RATE_MB * (n % 2), cold)
                       for n in range(2 * PAIRS_PER_RUN * runs + 1)]
            if clients.poll() is not None:
                raise RuntimeError("pgbench has failed")
        finally:
            clients.kill()
    times = commit_times(primary, 0)
    rates = [rate(times, *bounds) for bounds in periods]
    say(f"TPS without and with warming, in turn: {' '.join(f'{tps:.0f}' for tps in rates)}")
    ratios = [rates[on] / mean((rates[on - 1], rates[on + 1])) for on in range(1, len(rates), 2)]
    return [mean(ratios[first:first + PAIRS_PER_RUN]) for first in range(0, len(ratios), PAIRS_PER_RUN)]


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/warming-cost", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--runs", type=int, default=5, help="runs of about a minute each [default: 5]")
    parser.add_argument("--warm", action="store_true", help="do not empty the standbys' caches before each period")
    args = parser.parse_args()
    if not args.binary.is_file() or args.runs < 1:
        parser.error(f"{args.binary} must exist, and --runs must be positive")
    os.environ["PATH"] = f"{bin_dir()}:{os.environ['PATH']}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="tanist-warming.", dir="/var/tmp") as folder, slow_disk(folder):
        os.chmod(folder, 0o755)
        with contextlib.closing(create("tanist", SIZE, str(args.binary.resolve()), folder)) as stage:
            ratios = measure(stage, args.runs, not args.warm)
            private_kb = max(processes.private(stage.node(name)["agent_pid"]) for name in stage.nodes)
    print(f"{machine()}. Runs: {args.runs}.\n")
    print(f"ratio: {median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f}; at least {RATIO_MIN})")
    print(f"largest private memory of an agent: {private_kb / 1000:.1f} MB (at most {PRIVATE_KB_MAX / 1000:g})")
    return 0 if median(ratios) >= RATIO_MIN and private_kb <= PRIVATE_KB_MAX else 3


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, processes.NotInTime) as why:
        sys.exit(f"tanist: {why}")
