"""The write pause of `tanist upgrade`, against the same steps by hand with plain PostgreSQL.

    bench/upgrade [--binary BINARY] [--cases small,tables,data] [--runs 3]

Each run upgrades a new cluster of three servers on the disk of /var/tmp, while four clients insert rows. Tanist's
pause is the longest time without an acknowledged insert through its proxy. The floor is the time from the start of
the primary's shutdown to the first commit on the new version that a standby acknowledged.

The exit status is 3 if Tanist's median exceeds 1.3 times the floor's, if it grows by more than 20 % with ten times
the data, if a client of Tanist sees an error, or if an acknowledged row is lost.
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

from failover import WRITES_SECONDS, read_back, wait_until_healthy
from machine import machine, say
from probe import TABLE, Probe, answer, longest_gap
from processes import NotInTime, wait_until
from psycopg2.extensions import make_dsn
from steps import STAMP
from tanist_stage import TanistStage
from upgrade_floor import PARTNER, PRIMARY, UpgradeFloor

OLD_MAJOR, NEW_MAJOR = 15, 18
RATIO_MAX = 1.3
GROWTH_MAX = 0.2
# The number of tables, and the factor for --rows.
CASES = {"small": (5, 1), "tables": (2000, 1), "data": (5, 10)}
# A transaction holds locks on all the tables that it creates.
TABLES_PER_TRANSACTION = 100
UPGRADE_SECONDS = 1800
# How long the clients write before and after an upgrade.
MARGIN_SECONDS = 1
# The probe's rows have this run number.
RUN = 1


@dataclass(frozen=True)
class Case:
    name: str
    tables: int
    rows: int

    def __str__(self) -> str:
        return f"{self.tables:,} tables, {self.rows:,} rows"


@dataclass(frozen=True)
class Setup:
    binary: Path
    old_bin: Path
    new_bin: Path
    folder: str


@dataclass(frozen=True)
class Result:
    pause_s: float
    lost: int
    # Where the time went, for the log file.
    details: list[str]
    expected_s: float = 0
    errors: int = 0


def fill(stage: Any, case: Case) -> None:
    """Creates tables with a key, a sequence, a TOAST table and statistics, and lets all servers come to rest."""
    dsn = make_dsn(wait_until_healthy(stage), options="-c synchronous_commit=off")
    answer(dsn, TABLE)
    statements = [f"create table t{number} (id bigserial primary key, amount int, note text); "
                  f"insert into t{number} (amount, note) select n, repeat(md5(n::text), 3) "
                  f"from generate_series(1, {case.rows // case.tables}) n;" for number in range(case.tables)]
    for first in range(0, case.tables, TABLES_PER_TRANSACTION):
        answer(dsn, "".join(statements[first:first + TABLES_PER_TRANSACTION]))
    answer(dsn, "vacuum analyze")
    answer(dsn, "checkpoint")
    read_back(stage, [], RUN, stage.databases, dsn)
    for name in stage.databases:
        answer(stage.server_dsn(name), "checkpoint")
    os.sync()


@contextlib.contextmanager
def writing(probe: Probe) -> Iterator[Probe]:
    probe.start()
    try:
        wait_until(probe.last_ack, WRITES_SECONDS, "clients write")
        time.sleep(MARGIN_SECONDS)
        yield probe
    finally:
        probe.stop()


def count_lost(stage: Any, probe: Probe, names: list[str]) -> int:
    """Checks that the servers `names` were upgraded, and returns the most acknowledged rows that one lacks."""
    for name in names:
        if int(answer(stage.server_dsn(name), "show server_version_num")[0]) // 10_000 != NEW_MAJOR:
            raise RuntimeError(f"{name} does not run PostgreSQL {NEW_MAJOR}")
    return read_back(stage, probe.acks, RUN, names, stage.server_dsn(stage.leader()))


def with_tanist(setup: Setup, case: Case) -> Result:
    stage = TanistStage(str(setup.binary), setup.folder, pg_bin=str(setup.old_bin), proxy=True)
    with contextlib.closing(stage):
        fill(stage, case)
        with writing(Probe(stage.dsn, RUN)) as probe:
            began = time.monotonic()
            # The command begins with the dry run, and reports its estimate. On a slow machine, that can exceed what
            # the proxy's hold time allows; any client errors that follow are counted.
            report = stage.ask("upgrade", "--to", str(NEW_MAJOR), "--pg-bin", str(setup.new_bin), "--yes",
                               "--accept-pause", limit=UPGRADE_SECONDS)
            wait_until_healthy(stage)
            time.sleep(MARGIN_SECONDS)
            pause = longest_gap(probe.acks, began, time.monotonic())
        details = [*probe.messages, *timeline(stage, probe)]
        lost = count_lost(stage, probe, stage.databases)
        return Result(pause, lost, details, report["expected_pause_ms"] / 1000, probe.errors)


def by_hand(setup: Setup, case: Case) -> Result:
    with contextlib.closing(UpgradeFloor(setup.folder, setup.old_bin, setup.new_bin)) as stage:
        stage.prepare()
        fill(stage, case)
        with writing(Probe(stage.dsn, RUN, connect=stage.connect)) as probe:
            steps = stage.upgrade()
            time.sleep(MARGIN_SECONDS)
        details = [f"{seconds * 1000:6.0f} ms {step}" for step, seconds in steps.items()]
        return Result(sum(steps.values()), count_lost(stage, probe, [PRIMARY, PARTNER]), details)


def timeline(stage: Any, probe: Probe) -> list[str]:
    """Merges the logs of the proxy, the agents and the servers. Times count from the start of the longest pause."""
    offset = time.time() - time.monotonic()
    acknowledged = sorted(ack[1] + offset for ack in probe.acks)
    start, end = max(pairwise(acknowledged), key=lambda pair: pair[1] - pair[0])
    lines = [(start, "client: last acknowledgement"), (end, "client: first acknowledgement")]
    for log in map(Path, stage.logs()):
        for text in log.read_text(errors="replace").splitlines():
            if stamp := STAMP.match(text):
                at = datetime.fromisoformat(stamp[0] + "+00:00").timestamp()
                message = text[stamp.end():].removeprefix("Z").removeprefix(" UTC").strip()
                lines.append((at, f"{log.relative_to(stage.dir)}: {message}"))
    return [f"{(at - start) * 1000:6.0f} ms {text}" for at, text in sorted(lines) if at >= acknowledged[0]]


def measure(setup: Setup, cases: list[Case], runs: int, logs: Path) -> dict[Case, dict[str, list[Result]]]:
    """Each round covers all cases, so that a change in the speed of the machine affects them alike."""
    contenders = [("tanist", with_tanist), ("floor", by_hand)]
    results: dict[Case, dict[str, list[Result]]] = {case: {"tanist": [], "floor": []} for case in cases}
    logs.mkdir(parents=True, exist_ok=True)
    for number in range(1, runs + 1):
        for case in cases:
            for name, upgrade in contenders:
                result = upgrade(setup, case)
                results[case][name].append(result)
                (logs / f"upgrade-{case.name}-{name}-{number}.log").write_text("\n".join(result.details) + "\n")
                say(f"run {number} of {runs}, {case}, {name}: {result.pause_s:.2f} s")
        contenders.reverse()
    return results


def median_and_range(results: list[Result]) -> str:
    pauses = [result.pause_s for result in results]
    return f"{median(pauses):.2f} s ({min(pauses):.2f} to {max(pauses):.2f})"


def print_report(results: dict[Case, dict[str, list[Result]]]) -> bool:
    """Returns whether all targets are met."""
    print(f"| Database | By hand | Tanist | Ratio (at most {RATIO_MAX}) | Expected pause | Client errors | Rows lost |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    is_met, pauses = True, {}
    for case, sides in results.items():
        floor, tanist = sides["floor"], sides["tanist"]
        if any(result.lost for result in floor):
            raise RuntimeError("the upgrade by hand lost acknowledged rows, so it is no valid floor")
        pauses[case.name] = median(result.pause_s for result in tanist)
        ratio = pauses[case.name] / median(result.pause_s for result in floor)
        errors, lost = sum(result.errors for result in tanist), sum(result.lost for result in tanist)
        print(f"| {case} | {median_and_range(floor)} | {median_and_range(tanist)} | {ratio:.2f} "
              f"| {median(result.expected_s for result in tanist):.2f} s | {errors} | {lost} |")
        is_met &= ratio <= RATIO_MAX and not errors and not lost
    if {"small", "data"} <= pauses.keys():
        growth = pauses["data"] / pauses["small"] - 1
        print(f"\nWith ten times the data, Tanist's pause changes by {growth * 100:+.0f} % "
              f"(at most {GROWTH_MAX * 100:+.0f} %).")
        is_met &= growth <= GROWTH_MAX
    return is_met


def programs(major: int) -> Path:
    found = subprocess.run(["tools/postgresql", "--any", str(major)], stdout=subprocess.PIPE, text=True, check=False)
    if not found.stdout.strip():
        raise RuntimeError(f"PostgreSQL {major} is not installed and could not be fetched")
    return Path(found.stdout.strip())


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/upgrade", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--cases", default=",".join(CASES),
                        help="small: 5 tables; tables: 2,000 tables; data: 5 tables, ten times the rows [default: all]")
    parser.add_argument("--runs", type=int, default=3, help="upgrades of each kind in each case [default: 3]")
    parser.add_argument("--rows", type=int, default=300_000,
                        help="rows in all tables together, of about 160 bytes each [default: 300000]")
    parser.add_argument("--logs", type=Path, default="target/bench/logs",
                        help="directory for the steps of each run [default: target/bench/logs]")
    args = parser.parse_args()
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist; run 'make release'")
    names = args.cases.split(",")
    if not set(names) <= CASES.keys():
        parser.error(f"--cases must be a list of {', '.join(CASES)}")
    cases = [Case(name, tables, args.rows * factor) for name, (tables, factor) in CASES.items() if name in names]
    if args.runs < 1 or any(case.rows < case.tables for case in cases):
        parser.error("--runs must be positive, and --rows at least the number of tables")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="tanist-upgrade.", dir="/var/tmp") as folder:
        os.chmod(folder, 0o755)
        setup = Setup(args.binary.resolve(), programs(OLD_MAJOR), programs(NEW_MAJOR), folder)
        results = measure(setup, cases, args.runs, args.logs)
    print(f"{machine()}. From {OLD_MAJOR} to {NEW_MAJOR}; runs: {args.runs}.\n")
    return 0 if print_report(results) else 3


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, NotInTime) as why:
        sys.exit(f"tanist: {why}")
