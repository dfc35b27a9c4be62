"""Downtime with a network latency, and with many clients, databases or members.

    bench/scale [--binary BINARY] [--cases small,clients,...] [--events switchover,postmaster] [--runs 5]

Each case takes turns with its baseline. The exit status is 3 if a ratio misses its target, a row is lost,
or a client gets an error in a switchover.
"""

import argparse
import contextlib
import itertools
import json
import os
import resource
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import crowd
import processes
from failover import DEFAULT_SCALE, EVENTS, LOST_WINDOW_SECONDS, Size, create, play, wait_until_healthy, with_latency
from failover_report import DETECTION_SECONDS, Run, middle, run_in_words
from machine import bin_dir, machine, say
from probe import answer
from psycopg2.extensions import make_dsn, parse_dsn

RAW = Path("target/bench/scale.json")
FLOOR_RATIO_MAX = 1.5
SCALE_RATIO_MAX = 2
SMALL = Size("small")
NINE = Size("nine", members=9)
LARGE = Size("large", DEFAULT_SCALE, "2GB", warm_seconds=10, lost_window_seconds=LOST_WINDOW_SECONDS)
RUN_NUMBERS = itertools.count(1)


@dataclass(frozen=True)
class Contender:
    product: str = "tanist"
    size: Size = SMALL
    clients: int = 0
    databases: int = 1


# Each case has the subject and its baseline. The proxy needs some seconds to connect 100 pools to the standbys.
CASES = {
    "small": (Contender(), Contender("floor")),
    "large": (Contender(size=LARGE), Contender("floor", LARGE)),
    "clients": (Contender(clients=2000), Contender()),
    "databases": (Contender(size=Size("databases", warm_seconds=15), clients=100, databases=100), Contender()),
    "5-members": (Contender(size=Size("five", members=5)), Contender()),
    "9-members": (Contender(size=NINE), Contender()),
    "9-members-floor": (Contender(size=NINE), Contender("floor", NINE)),
}


def round_trip_ms(dsn: str) -> float:
    """Measured with TCP handshakes, which the kernel answers."""
    parts, samples = parse_dsn(dsn), []
    for _ in range(21):
        began = time.monotonic()
        with socket.create_connection((parts["host"], int(parts["port"]))):
            samples.append(time.monotonic() - began)
        time.sleep(0.02)
    return median(samples) * 1000


def connect_crowd(stage: Any, contender: Contender) -> crowd.Crowd:
    primary = wait_until_healthy(stage)
    names = [f"shop{number}" for number in range(contender.databases if contender.clients else 0)]
    for name in names:
        answer(primary, f"create database {name}")
        answer(make_dsn(primary, dbname=name), crowd.TABLE)
    answer(primary, "checkpoint")
    clients = itertools.islice(itertools.cycle(names), contender.clients)
    return crowd.Crowd([make_dsn(stage.dsn, dbname=name) for name in clients])


@contextlib.contextmanager
def running(contender: Contender, args: argparse.Namespace) -> Iterator[tuple[Any, crowd.Crowd]]:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tanist-scale."))
        os.chmod(folder, 0o755)
        stage = create(contender.product, contender.size, str(args.binary.resolve()), folder)
        stack.callback(with_latency(stage, args.round_trip_ms).close)
        say(f"{contender.product}: a round trip takes {round_trip_ms(wait_until_healthy(stage)):.2f} ms")
        yield stage, stack.enter_context(contextlib.closing(connect_crowd(stage, contender)))


def play_once(contender: Contender, stage: Any, clients: crowd.Crowd, event: str) -> Run:
    with clients.writing() if contender.clients else contextlib.nullcontext():
        run = play(contender.size, stage, event, next(RUN_NUMBERS))
    if "failed" in run:
        raise RuntimeError(f"{contender} did not heal after the event {event}: {run['failed']}")
    return run | {"errors": run["errors"] + clients.errors, "wait_s": clients.longest_wait,
                  "lost": run["lost"] + clients.missing_rows()}


def measure(case: str, args: argparse.Namespace) -> dict[str, list[list[Run]]]:
    """For each event, the runs of the subject and those of the baseline."""
    results: dict[str, list[list[Run]]] = {event: [[], []] for event in args.events}
    with contextlib.ExitStack() as stack:
        # The subject's clients connect last, because the switches cannot wait on file descriptors above 1023.
        clusters = [stack.enter_context(running(contender, args)) for contender in reversed(CASES[case])][::-1]
        for number, event in itertools.product(range(args.runs), args.events):
            for side in (1, 0) if number % 2 else (0, 1):
                run = play_once(CASES[case][side], *clusters[side], event)
                results[event][side].append(run)
                say(f"{case}, {event}, {'baseline' if side else 'subject'}: {run_in_words(run)}")
    return results


def report(case: str, event: str, ours: list[Run], theirs: list[Run]) -> bool:
    """Prints the rows of one event, and returns whether it meets all targets."""
    is_floor = CASES[case][1].product == "floor"
    limit = FLOOR_RATIO_MAX if is_floor else SCALE_RATIO_MAX
    detection = DETECTION_SECONDS if is_floor and event in ("node", "link") else 0
    errors, lost = (sum(run[key] for run in ours) for key in ("errors", "lost"))
    is_met = not lost and not (errors and event == "switchover")
    for key, name in (("gap_s", "downtime"), ("wait_s", "longest wait"), ("lost_s", "lost seconds")):
        if ours[0].get(key):
            own, other = middle(ours, key) - detection, middle(theirs, "gap_s" if key == "wait_s" else key)
            # Negative lost seconds only show a change in the machine's speed.
            ratio = f"{own / other:.2f}" if min(own, other) > 0 else "inconclusive"
            is_met &= 0 < own <= limit * other
            print(f"| {case} | {event} | {name} | {own:.3f} s | {other:.3f} s | {ratio} | {limit} | "
                  f"{errors} | {lost} |")
    return is_met


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/scale", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default="target/release/tanist")
    parser.add_argument("--cases", default=",".join(CASES), help="a subset of %(default)s")
    parser.add_argument("--events", default="switchover,postmaster", help=f"any of {','.join(EVENTS)}")
    parser.add_argument("--runs", type=int, default=5, help="runs of each event [default: 5]")
    parser.add_argument("--round-trip-ms", type=float, default=1, help="latency between hosts [default: 1]")
    args = parser.parse_args()
    args.cases, args.events = args.cases.split(","), args.events.split(",")
    if unknown := (set(args.cases) - set(CASES)) | (set(args.events) - set(EVENTS)):
        parser.error(f"unknown case or event: {', '.join(sorted(unknown))}")
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist; run 'make release'")
    if args.runs < 1 or args.round_trip_ms < 0:
        parser.error("--runs must be positive, and --round-trip-ms must not be negative")
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    return args


def main() -> int:
    args = options()
    os.environ["PATH"] = f"{bin_dir()}:{os.environ['PATH']}:/usr/sbin:/sbin"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    RAW.parent.mkdir(parents=True, exist_ok=True)
    results = {}
    for case in args.cases:
        results[case] = measure(case, args)
        RAW.write_text(json.dumps(results, indent=1))
    print(f"{machine()}. Round trip: {args.round_trip_ms:g} ms; runs: {args.runs}.\n")
    print("| Case | Event | Measure | Subject | Baseline | Ratio | At most | Client errors | Rows lost |")
    print("|---|---|---|--:|--:|--:|--:|--:|--:|")
    met = [report(case, event, *runs) for case, events in results.items() for event, runs in events.items()]
    return 0 if all(met) else 3


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, processes.NotInTime) as why:
        sys.exit(f"tanist: {why}")
