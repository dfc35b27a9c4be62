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
from pathlib import Path
from statistics import mean, median
from typing import Any

import load
import processes
from cold_cache import SIZE
from failover import create, wait_until_healthy
from machine import bin_dir, machine, say
from probe import answer
from slow_disk import evict, slow_disk
from throughput import tps

RATIO_MIN = 0.98
PRIVATE_KB_MAX = 8000
DEFAULT_RATE_MB = 16
# As long as the pause between two passes, so that warming is active throughout each period in which it is on.
PERIOD_SECONDS = 30


def period(stage: Any, rate_mb: int, is_cold: bool) -> float:
    """Returns the TPS of one period."""
    primary = wait_until_healthy(stage)
    answer(primary, "checkpoint")
    answer(primary, "select pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")
    for name in set(stage.databases) - {stage.leader()}:
        if is_cold:
            evict(Path(answer(stage.server_dsn(name), "show data_directory")[0], "base"))
    stage.ask("settings", "set", f"background_warming_rate_mb={rate_mb}")
    command, environment = load.pgbench(stage.dsn, "-n", "-N", "-c", str(load.CLIENTS), "-T", str(PERIOD_SECONDS))
    result: float = tps(subprocess.check_output(command, env=environment, text=True, start_new_session=True))
    say(f"{rate_mb} MB/s: {result:.0f} TPS")
    return result


def measure(stage: Any, runs: int, is_cold: bool) -> list[float]:
    """Compares each period with warming to the two around it, which cancels a steady change of speed."""
    period(stage, 0, is_cold)
    rates = [period(stage, DEFAULT_RATE_MB * (number % 2), is_cold) for number in range(2 * runs + 1)]
    return [rates[on] / mean((rates[on - 1], rates[on + 1])) for on in range(1, 2 * runs, 2)]


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/warming-cost", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--runs", type=int, default=5, help="periods with warming [default: 5]")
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
