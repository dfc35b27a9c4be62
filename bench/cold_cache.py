"""The seconds of work that readers lose when a standby with a cold cache takes over, against the floor.

    bench/cold-cache [--binary BINARY] [--event switchover|node] [--runs 5]

Lost seconds are the queries that are missing from the start of the event until a minute after the promotion, divided
by the earlier rate. The exit status is 3 if Tanist's median exceeds half of the floor's.
"""

import argparse
import contextlib
import os
import random
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path
from statistics import median
from typing import Any

import processes
import psycopg2
from failover import Size, create, lost_seconds, rate, read_back, wait_until_healthy
from machine import bin_dir, machine, say
from probe import answer
from slow_disk import cached_share, evict, slow_disk

RATIO_MAX = 0.5
SIZE = Size("cold", scale=30, shared_buffers="640MB")
ROWS = SIZE.scale * 100_000
CLIENTS = 8
ROWS_PER_QUERY = 20
# A fixed pace keeps the rate independent of the machine's speed. A client that was delayed does not catch up.
QUERY_INTERVAL_SECONDS = 0.02
BASELINE_SECONDS = 5
WINDOW_SECONDS = 60
# Enough for the pause before a pass, and one pass at the default rate.
WARMING_SECONDS_MAX = 300


class Reader(threading.Thread):
    """Reads random rows from the primary, and records when each query ends."""

    def __init__(self, stage: Any, ends: list[float], stopping: threading.Event) -> None:
        super().__init__()
        self.stage, self.ends, self.stopping = stage, ends, stopping

    def run(self) -> None:
        while not self.stopping.is_set():
            with contextlib.suppress(psycopg2.Error), contextlib.closing(self.connect()) as connection:
                connection.autocommit = True
                self.read(connection.cursor())
            self.stopping.wait(QUERY_INTERVAL_SECONDS)

    def connect(self) -> Any:
        return self.stage.connect() if self.stage.product == "floor" else psycopg2.connect(self.stage.dsn)

    def read(self, cursor: Any) -> None:
        due = time.monotonic()
        while not self.stopping.wait(due - time.monotonic()):
            keys = [random.randint(1, ROWS) for _ in range(ROWS_PER_QUERY)]
            cursor.execute("select sum(abalance) from pgbench_accounts where aid = any(%s)", [keys])
            self.ends.append(time.monotonic())
            due = max(due + QUERY_INTERVAL_SECONDS, time.monotonic())


def cool_standbys(stage: Any) -> None:
    """Leaves the whole table in the primary's shared buffers, and none of it in any cache of a standby."""
    dsn = wait_until_healthy(stage)
    answer(dsn, "checkpoint")
    read_back(stage, [], 0, stage.databases, dsn)
    for name in set(stage.databases) - {stage.leader()}:
        answer(stage.server_dsn(name), "checkpoint")
        pgdata = Path(answer(stage.server_dsn(name), "show data_directory")[0])
        if stage.product == "floor":
            processes.end(stage.running[name], signal.SIGINT)
            stage.crashed = False
        else:
            stage.kill_node(name)
        stage.start_node(name)
        wait_until_healthy(stage)
        evict(pgdata / "base")
    answer(dsn, "select pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")


def wait_for_warming(stage: Any) -> None:
    """A failure seldom comes just after the standbys have started. The floor has nothing to wait for."""
    query = "select current_setting('data_directory') || '/' || pg_relation_filepath(relname::text) from pg_class"
    files = [Path(answer(stage.server_dsn(name), f"{query} where relname = '{relation}'")[0])
             for name in stage.databases for relation in ("pgbench_accounts", "pgbench_accounts_pkey")
             if name != stage.leader()]
    began = time.monotonic()
    with contextlib.suppress(processes.NotInTime):
        processes.wait_until(lambda: min(map(cached_share, files)) > 0.99, WARMING_SECONDS_MAX, "warm standbys", 1)
    say(f"after {time.monotonic() - began:.0f} s, the standbys have {min(map(cached_share, files)):.0%} cached")


def play(stage: Any, event: str) -> tuple[float, float]:
    """Also returns how long the event took until the promotion."""
    cool_standbys(stage)
    if stage.product == "floor":
        stage.prepare()
    elif event == "node":
        wait_for_warming(stage)
    ends: list[float] = []
    old, stopping = stage.leader(), threading.Event()
    readers = [Reader(stage, ends, stopping) for _ in range(CLIENTS)]
    try:
        for reader in readers:
            reader.start()
        time.sleep(BASELINE_SECONDS + 1)
        began = time.monotonic()
        if event == "switchover":
            stage.switchover()
        else:
            stage.kill_node(old)
        processes.wait_until(lambda: stage.leader() not in (None, old), WINDOW_SECONDS, "a new primary", 0.1)
        promoted = time.monotonic()
        time.sleep(WINDOW_SECONDS)
    finally:
        stopping.set()
        for reader in readers:
            reader.join()
    if event == "node" or stage.product == "floor":
        stage.start_node(old)
    ends.sort()
    earlier_rate = rate(ends, began - BASELINE_SECONDS, began)
    return lost_seconds(ends, began, promoted + WINDOW_SECONDS, earlier_rate), promoted - began


def measure(stages: list[Any], event: str, runs: int) -> dict[str, list[float]]:
    """The contenders take turns, so that a change in the speed of the machine affects them alike."""
    results: dict[str, list[float]] = {stage.product: [] for stage in stages}
    for number in range(1, runs + 1):
        for stage in stages if number % 2 else reversed(stages):
            lost, took = play(stage, event)
            results[stage.product].append(lost)
            say(f"run {number} of {runs}, {stage.product}: {lost:.2f} s lost; promoted after {took:.2f} s")
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/cold-cache", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--event", choices=["switchover", "node"], default="switchover",
                        help="node: all processes of the primary's host are killed [default: switchover]")
    parser.add_argument("--runs", type=int, default=5, help="events for each contender [default: 5]")
    args = parser.parse_args()
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist; run 'make release'")
    if args.runs < 1:
        parser.error("--runs must be positive")
    os.environ["PATH"] = f"{bin_dir()}:{os.environ['PATH']}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tanist-cold.", dir="/var/tmp"))
        os.chmod(folder, 0o755)
        stack.enter_context(slow_disk(folder))
        stages = [stack.enter_context(contextlib.closing(create(product, SIZE, str(args.binary.resolve()), folder)))
                  for product in ("tanist", "floor")]
        results = measure(stages, args.event, args.runs)
    ratio = median(results["tanist"]) / median(results["floor"])
    print(f"{machine()}. Event: {args.event}; runs: {args.runs}.\n")
    for product, lost in results.items():
        print(f"{product}: {median(lost):.2f} lost seconds ({min(lost):.2f} to {max(lost):.2f})")
    print(f"ratio: {ratio:.2f} (at most {RATIO_MAX})")
    return 0 if ratio <= RATIO_MAX else 3


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, processes.NotInTime) as why:
        sys.exit(f"tanist: {why}")
