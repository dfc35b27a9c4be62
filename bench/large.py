"""Takes a large database through each operation whose work grows with the data, and compares it with a tenth of it.

The cluster has two data members and a witness, and one client writes through the proxy all the time. /var/tmp needs
room for four copies and their WAL. The exit status is 3 if a step takes more than 12 times as long as with the tenth.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import psycopg2
from failover import read_back
from machine import machine, say
from probe import TABLE, answer
from processes import kill_at_once, wait_until
from tanist_stage import TanistStage
from upgrade import RUN, TABLES_PER_TRANSACTION, programs

# The oldest supported pgBackRest can archive both.
OLD_MAJOR, NEW_MAJOR = 14, 15
RATIO_MAX = 12
STEP_SECONDS = 3600
WRITE_INTERVAL_SECONDS = 0.02
DIVERGE_SECONDS = 0.3
# Eight rows fill a page.
NOTE = "repeat(md5(n::text), 30)"
ROWS_PER_GB = 1_000_000


@dataclass(frozen=True)
class Size:
    rows: int
    tables: int


@dataclass(frozen=True)
class Result:
    seconds: float
    pause_seconds: float


class Writer(threading.Thread):
    """Updates a random row of the large table in each transaction, and records the commits as `Probe` does."""

    def __init__(self, dsn: str, rows: int) -> None:
        super().__init__(daemon=True)
        self.dsn = dsn
        self.rows = rows
        self.acks: list[tuple[float, float, None, int]] = []
        self.done = threading.Event()

    def run(self) -> None:
        while not self.done.wait(WRITE_INTERVAL_SECONDS):
            with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(self.dsn)) as connection:
                connection.autocommit = True
                while not self.done.wait(WRITE_INTERVAL_SECONDS):
                    self.write(connection.cursor())

    def write(self, cursor: Any) -> None:
        asked = time.monotonic()
        number = time.monotonic_ns()
        cursor.execute("with changed as (update orders set amount = amount + 1 where id = %s) "
                       "insert into bench values (%s, %s)", (random.randint(1, self.rows), RUN, number))
        self.acks.append((asked, time.monotonic(), None, number))

    def wait_for_commit(self) -> None:
        now = time.monotonic()
        wait_until(lambda: self.acks and self.acks[-1][0] > now, STEP_SECONDS, "a commit")


class Cluster:
    def __init__(self, stage: Any, size: Size) -> None:
        self.stage = stage
        self.size = size
        self.writer = Writer(stage.dsn, size.rows)
        # The commits that a restore discarded were in progress during this interval.
        self.discarded = (0.0, 0.0)

    def ask(self, *words: str) -> Any:
        return self.stage.ask(*words, "--yes", limit=STEP_SECONDS)

    def primary_dsn(self) -> str:
        return str(self.stage.server_dsn(self.stage.leader()))

    def standby(self) -> str:
        return str(next(name for name in self.stage.databases if name != self.stage.leader()))

    def settle(self) -> None:
        self.ask("health", "cluster", "--wait", f"{STEP_SECONDS}s")

    def last_backup_ms(self) -> int:
        return int(self.ask("status")["backups"].get("last_backup_ms") or 0)

    def wait_for_backup(self, after_ms: int) -> None:
        wait_until(lambda: self.last_backup_ms() > after_ms, STEP_SECONDS, "a backup", 2)

    def fill(self) -> None:
        """The standby is off meanwhile, and no WAL is kept for it."""
        self.ask("settings", "set", "max_slot_wal_keep_size=64MB")
        self.stage.kill_node(self.standby())
        dsn = self.primary_dsn()
        answer(dsn, TABLE)
        answer(dsn, f"create table orders with (autovacuum_enabled = off) as "
                    f"select n as id, 0 as amount, {NOTE} as note from generate_series(1, {self.size.rows}) n")
        answer(dsn, "alter table orders add primary key (id)")
        tables = [f"create table t{number} (id int primary key); insert into t{number} values (1);"
                  for number in range(self.size.tables)]
        for first in range(0, len(tables), TABLES_PER_TRANSACTION):
            answer(dsn, "".join(tables[first:first + TABLES_PER_TRANSACTION]))
        answer(dsn, "checkpoint")
        self.ask("settings", "set", "max_slot_wal_keep_size=2GB")
        say(f"loaded {answer(dsn, 'select pg_database_size(current_database())')[0] / 1e9:.1f} GB")

    def rejoin(self, name: str, method: str) -> None:
        before = json.dumps(self.ask("history")).count(method)
        self.stage.start_node(name)
        self.settle()
        if json.dumps(self.ask("history")).count(method) == before:
            raise RuntimeError(f"the history does not show that {name} rejoined by {method}")

    def clone(self) -> None:
        self.ask("reinit", self.standby())
        self.rejoin(self.standby(), "base backup")

    def switchover(self) -> None:
        self.ask("switchover")

    def failover_with_rewind(self) -> None:
        primary = self.stage.leader()
        dsn = self.primary_dsn()
        node = self.stage.node(primary)
        walsender = answer(dsn, "select pid from pg_stat_replication")[0]
        # The primary writes WAL that the standby never gets, and fails before it gives up waiting for the standby.
        os.kill(walsender, signal.SIGSTOP)
        time.sleep(DIVERGE_SECONDS)
        kill_at_once([node["guard_pid"], node["agent_pid"], node["postmaster_pid"], walsender], node["data_dir"])
        self.writer.wait_for_commit()
        self.rejoin(primary, "rewind")

    def backup(self) -> None:
        """Includes the rolling restart that turns archiving on."""
        repository = Path(self.stage.dir) / "repository"
        repository.mkdir(0o700)
        shutil.chown(repository, "postgres", "postgres")
        self.ask("settings", "set", f"backup.repository={repository}", "backup.verify_interval_s=0")
        # pg_upgrade will lock all tables at once.
        self.ask("settings", "set", f"max_locks_per_transaction={64 + self.size.tables // 100}")
        self.ask("restart")
        self.wait_for_backup(0)

    def restore_test(self) -> None:
        self.ask("backup", "verify")

    def restore_in_place(self) -> None:
        """Includes the removal of the old files, and the backup that follows a restore."""
        last_backup_ms = self.last_backup_ms()
        target = time.monotonic()
        answer(self.primary_dsn(), "select pg_create_restore_point('before')")
        answer(self.primary_dsn(), "drop table t0")
        self.ask("restore", "--in-place", "--to", "name:before")
        self.discarded = (target, time.monotonic())
        answer(self.primary_dsn(), "table t0")
        self.settle()
        self.ask("restore", "--remove-old")
        self.wait_for_backup(last_backup_ms)

    def upgrade(self) -> None:
        self.ask("upgrade", "--to", str(NEW_MAJOR), "--pg-bin", str(programs(NEW_MAJOR)), "--accept-pause")

    def measure(self, step: Callable[[], None]) -> Result:
        """A step lasts until the cluster has settled. Then both members must have every acknowledged row."""
        self.writer.wait_for_commit()
        first = len(self.writer.acks) - 1
        began = time.monotonic()
        step()
        self.settle()
        self.writer.wait_for_commit()
        seconds = time.monotonic() - began
        acks = list(self.writer.acks)
        kept = [ack for ack in acks if ack[1] < self.discarded[0] or ack[0] > self.discarded[1]]
        if lost := read_back(self.stage, kept, RUN, self.stage.databases, self.primary_dsn()):
            raise RuntimeError(f"{lost} acknowledged rows are missing after the step {step.__name__}")
        result = Result(seconds, max(after[1] - before[1] for before, after in pairwise(acks[first:])))
        say(f"{step.__name__}: {result.seconds:.1f} s, with a pause of {result.pause_seconds:.1f} s")
        return result

    def measure_all(self) -> dict[str, Result]:
        steps = [self.clone, self.switchover, self.failover_with_rewind, self.backup, self.restore_test,
                 self.restore_in_place, self.upgrade]
        self.writer.start()
        try:
            return {step.__name__.replace("_", " ").capitalize(): self.measure(step) for step in steps}
        finally:
            self.writer.done.set()


def run(binary: Path, size: Size) -> dict[str, Result]:
    with tempfile.TemporaryDirectory(prefix="tanist-large.", dir="/var/tmp") as folder:
        os.chmod(folder, 0o755)
        stage = TanistStage(str(binary), folder, pg_bin=str(programs(OLD_MAJOR)), proxy=True, members=2)
        with contextlib.closing(stage):
            cluster = Cluster(stage, size)
            cluster.fill()
            return cluster.measure_all()


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/large", description=__doc__)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--gb", type=float, default=15, help="the size of the large table [default: 15]")
    parser.add_argument("--tables", type=int, default=20_000, help="the number of small tables [default: 20000]")
    args = parser.parse_args()
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist; run 'make release'")
    if args.gb < 0.01 or args.tables < 10:
        parser.error("--gb must be at least 0.01, and --tables at least 10")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    rows = int(args.gb * ROWS_PER_GB)
    tenth = run(args.binary.resolve(), Size(rows // 10, args.tables // 10))
    whole = run(args.binary.resolve(), Size(rows, args.tables))
    print(f"{machine()}.\n\n| Step | A tenth (s) | Full size (s) | Ratio | Longest pause at full size (s) |")
    print("|---|--:|--:|--:|--:|")
    ratios = {step: whole[step].seconds / tenth[step].seconds for step in whole}
    for step, ratio in ratios.items():
        figures = [tenth[step].seconds, whole[step].seconds, ratio, whole[step].pause_seconds]
        print(f"| {step} | {' | '.join(f'{figure:.1f}' for figure in figures)} |")
    return 0 if max(ratios.values()) <= RATIO_MAX else 3


if __name__ == "__main__":
    sys.exit(main())
