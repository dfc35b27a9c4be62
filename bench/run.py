"""Runs the benchmarks: `make bench`, with BENCH="..." for these options.

Creates each cluster in a temporary directory, runs the selected events, and writes
raw results to target/bench and a report to docs/reference/benchmarks.md.
A run that fails is recorded, its logs are kept, and its cluster is replaced.

Removes its processes, directories and network namespaces, also on Ctrl-C.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback

import events
import failover
import failover_report
import invocation
import report
import rest
import throughput
from machine import bin_dir, machine, now, say
from patroni_stage import SETTINGS, PatroniStage
from tanist_stage import WITNESS, TanistStage

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
PAGE = os.path.join(ROOT, "docs", "reference", "benchmarks.md")
RAW = os.path.join(ROOT, "target", "bench")
LOG_BYTES = 400_000
WORDS_MAX = 400
EXTRAS = ("healthy",)
PARTS = ("small", "large", "rejoin", "throughput", "rest", "busy", "direct")
FAILURES_IN_A_ROW_MAX = 3
# The contenders that take turns. A third large cluster would not fit in memory, and Patroni has no target.
TURNS = (("tanist", "floor"), ("patroni",))
WARM_SECONDS = 10
ROUND_SECONDS = 20


def options():
    known = list(events.EVENTS) + list(EXTRAS)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter,
                                     allow_abbrev=False)
    parser.add_argument("--only", default=",".join(failover.CONTENDERS), help="comma-separated subset of %(default)s")
    parser.add_argument("--parts", default=",".join(PARTS), help="comma-separated subset of %(default)s")
    parser.add_argument("--events", default=",".join(known), help="comma-separated subset of " + ",".join(known)
                        + "\n(see bench/README.md; the others belong to the direct part, in bench/events.py)")
    parser.add_argument("--runs", type=int, default=5, help="runs of an event or of throughput (default: %(default)s)")
    parser.add_argument("--scale", type=int, default=failover.DEFAULT_SCALE,
                        help="pgbench scale of the large database, a multiple of 10 (default: %(default)s)")
    parser.add_argument("--shared-buffers", default="2GB", help="shared_buffers in large, rejoin and throughput")
    parser.add_argument("--seconds", type=int, help=f"duration of pgbench before an event (default: {WARM_SECONDS}), "
                                                    f"and of a round (default: {ROUND_SECONDS})")
    parser.add_argument("--round-trip-ms", type=float, default=1,
                        help="latency between the hosts in small, large and rejoin; needs root (default: %(default)s)")
    parser.add_argument("--pgbouncer", help="the PgBouncer to compare with (default: built by bench/pgbouncer)")
    parser.add_argument("--witness-runs", type=int, default=5, help=f"runs of each event on {WITNESS}")
    parser.add_argument("--peer-runs", type=int, help="runs of each event on Patroni (default: --runs)")
    parser.add_argument("--busy-minutes", type=float, default=30, help="duration of pgbench -c 32 (default: 30)")
    parser.add_argument("--rest-minutes", type=float, default=5, help="duration of the idle measurement (default: 5)")
    parser.add_argument("--out", default=PAGE, help="output file")
    parser.add_argument("--binary", default=os.path.join(ROOT, "target", "release", "tanist"),
                        help="the program to measure")
    parser.add_argument("--commit", help="commit from which --binary was built")
    parser.add_argument("--results", metavar="FILE", help="measure nothing, and write the report from these raw results")
    chosen = parser.parse_args()
    chosen.binary = os.path.abspath(chosen.binary)
    for option, names in (("events", known), ("only", failover.CONTENDERS), ("parts", PARTS)):
        given = [name for name in getattr(chosen, option).split(",") if name]
        if unknown := set(given) - set(names):
            parser.error(f"--{option}: unknown: {', '.join(sorted(unknown))}; known are {', '.join(names)}")
        setattr(chosen, option, given)
    if chosen.scale < 10 or chosen.scale % 10 or (chosen.seconds is not None and chosen.seconds < 1):
        parser.error("--scale must be a positive multiple of 10, and --seconds at least 1")
    if not 0 <= chosen.round_trip_ms <= 100:
        parser.error("--round-trip-ms must be between 0 and 100")
    if os.geteuid() != 0:
        chosen.round_trip_ms = 0
    if not chosen.results and not os.path.isfile(chosen.binary):
        parser.error(f"--binary: {chosen.binary} does not exist; build it with make release")
    if not os.path.isdir(os.path.dirname(os.path.abspath(chosen.out))):
        parser.error(f"--out: the directory of {chosen.out} does not exist")
    if chosen.peer_runs is None:
        chosen.peer_runs = chosen.runs
    return chosen


class Bench:
    """All results of one call, and the stage that is up at the moment."""

    def __init__(self, chosen, folder):
        self.chosen, self.folder, self.stage, self.count = chosen, folder, None, 0
        self.results = {"began": now(), "machine": machine(), "commit": chosen.commit, "runs": [],
                        "command": invocation.command("bench/run"),
                        "busy": None, "rest": {}, "healthy_s": [], "binary": sizes(chosen.binary),
                        "failover": [], "throughput": [], "scale": chosen.scale, "shared_buffers": chosen.shared_buffers,
                        "round_trip_ms": chosen.round_trip_ms}

    def compare(self):
        """The parts that compare contenders. A contender keeps one cluster for all runs of a size."""
        chosen = self.chosen
        wanted = [e for e in failover.EVENTS if e in chosen.events]
        if "link" in wanted and os.geteuid() != 0:
            say("skipped: link: needs root for network namespaces")
            wanted.remove("link")
        large = failover.Size("large", chosen.scale, chosen.shared_buffers, chosen.seconds or WARM_SECONDS,
                              lost_window_seconds=failover.LOST_WINDOW_SECONDS if "large" in chosen.parts else 0)
        tenth = failover.Size("tenth", chosen.scale // 10, chosen.shared_buffers, chosen.seconds or WARM_SECONDS)
        rejoin = "link" if os.geteuid() == 0 else "node"
        for size in (failover.Size("small"), large, tenth):
            played = wanted if size.name in chosen.parts else []
            if size.scale and "rejoin" in chosen.parts and rejoin not in played:
                played = played + [rejoin]
            for group in [("tanist",)] if size == tenth else TURNS:
                self.compare_all([product for product in group if product in chosen.only], size, played)
        if "throughput" in chosen.parts and "tanist" in chosen.only:
            self.extra(lambda: self.create("tanist", tenth), "throughput", 1, lambda: self.throughput(tenth))

    def create(self, product, size):
        return failover.create(product, size, self.chosen.binary, self.folder)

    def compare_all(self, products, size, played):
        failures, waiting = dict.fromkeys(products, 0), {}
        runs = self.chosen.peer_runs if "patroni" in products else self.chosen.runs
        turns = [(i, event, product) for i in range(runs) for event in played for product in products[::(-1) ** i]]
        try:
            for i, event, product in turns:
                if failures[product] == FAILURES_IN_A_ROW_MAX:
                    continue
                self.stage = waiting.pop(product, None)
                self.compare_one(product, size, event, i + 1)
                waiting[product], self.stage = self.stage, None
                failures[product] = 0 if "gap_s" in self.results["failover"][-1] else failures[product] + 1
                if failures[product] == FAILURES_IN_A_ROW_MAX:
                    say(f"skipped: the remaining runs of {product} {size.name}: {failures[product]} failed in a row")
        finally:
            for stage in filter(None, waiting.values()):
                stage.close()

    def compare_one(self, product, size, event, i):
        self.count += 1
        run = {"product": product, "size": size.name, "event": event, "run": i, "at": now(), "load": os.getloadavg()[0]}
        try:
            self.use(lambda: failover.with_latency(self.create(product, size), self.chosen.round_trip_ms))
            run |= failover.play(size, self.stage, event, self.count)
            say(f"{product} {size.name} {event} {i}: {failover_report.run_in_words(run)}")
        except Exception as error:
            run["failed"] = self.in_words(error)
            say(f"{product} {size.name} {event} {i}: FAILED: {traceback.format_exc()}")
        if self.stage and ("failed" in run or run["lost"]):
            run["logs"] = self.keep_logs(f"{event}-{self.count}")
            self.leave()
        self.results["failover"].append(run)
        self.save()

    def throughput(self, size):
        chosen = self.chosen
        with contextlib.closing(self.create("floor", size)) as floor:
            for found in throughput.measure(self.stage, floor, chosen.pgbouncer, chosen.runs,
                                            chosen.seconds or ROUND_SECONDS):
                say(f"pgbench -N {found['path']}: {found['tanist']:.0f} and {found['peer']:.0f} TPS")
                self.results["throughput"].append(found)

    def tanist(self):
        wanted = self.chosen.events
        plain = [e for e in events.EVENTS if e in wanted and e != "link"]
        make = lambda: TanistStage(self.chosen.binary, self.folder)
        self.play(make, plain, self.chosen.runs)
        if "link" in wanted and os.geteuid() != 0:
            say("skipped: link: needs root for network namespaces")
        elif "link" in wanted:
            self.play(lambda: TanistStage(self.chosen.binary, self.folder, isolate=True), ["link"], self.chosen.runs)
        self.witness(plain)
        for i in range(self.chosen.runs if "healthy" in wanted else 0):
            self.extra(make, "healthy", i + 1, lambda: self.results["healthy_s"].append(self.stage.seconds_to_healthy))

    def rest_and_busy(self):
        make = lambda: TanistStage(self.chosen.binary, self.folder)
        if "rest" in self.chosen.parts:
            self.extra(make, "rest", 1, self.at_rest)
        if "busy" in self.chosen.parts:
            self.extra(make, "busy", 1, self.busy)

    def witness(self, plain):
        """The same events where one of the three has no database."""
        wanted = [e for e in plain if e in events.WITNESS_EVENTS] if self.chosen.witness_runs else []
        self.play(lambda: TanistStage(self.chosen.binary, self.folder, witness=True), wanted,
                  self.chosen.witness_runs)
        if "link" in self.chosen.events and os.geteuid() == 0 and self.chosen.witness_runs:
            self.play(lambda: TanistStage(self.chosen.binary, self.folder, isolate=True, witness=True), ["link"],
                      self.chosen.witness_runs)

    def patroni(self):
        wanted = [e for e in events.PEER_EVENTS if e in self.chosen.events]
        for settings in SETTINGS:
            make = lambda: PatroniStage(self.folder, settings, bin_dir())
            self.play(make, wanted, self.chosen.peer_runs)
            if "rest" in self.chosen.parts:
                self.extra(make, "rest", 1, self.at_rest)

    def extra(self, make, name, i, measure):
        """Something that needs a cluster of its own and is no event."""
        try:
            self.use(make)
            measure()
        except Exception as error:  # a failed run is a result; Ctrl-C is not an Exception
            say(f"{name} {i}: FAILED: {traceback.format_exc()}")
            self.results["runs"].append({"event": name, "run": i, "failed": self.in_words(error)})
            if self.stage:
                self.results["runs"][-1]["logs"] = self.keep_logs(f"{name}-{i}")
        self.leave()
        self.save()

    def at_rest(self):
        who = f"{self.stage.product} {self.stage.settings}"
        say(f"{who}: at rest for {self.chosen.rest_minutes:g} min")
        self.results["rest"][who] = rest.cost(self.stage, self.chosen.rest_minutes)

    def busy(self):
        say(f"tanist defaults: pgbench for {self.chosen.busy_minutes:g} min")
        self.results["busy"] = rest.busy(self.stage, self.chosen.busy_minutes)
        self.keep_logs("busy")

    def play(self, make, wanted, runs):
        """Events in turn, not in blocks: what the machine does meanwhile hits all alike."""
        for i in range(runs):
            for event in wanted:
                self.one(make, event, i + 1)
        self.leave()

    def one(self, make, event, i):
        self.count += 1
        run = {"event": event, "run": i, "at": now()}
        try:
            self.use(make)
            run |= {"product": self.stage.product, "settings": self.stage.settings, "load": os.getloadavg()[0]}
            run |= events.play(self.stage, event, self.count)
            say(f"{run['product']} {run['settings']} {event} {i}: {report.run_in_words(run)}")
            if report.is_suspicious(run):
                run["logs"] = self.keep_logs(f"{event}-{self.count}")
        except Exception as error:  # a failed run is a result; Ctrl-C is not an Exception
            run["failed"] = self.in_words(error)
            say(f"{event} {i}: FAILED: {traceback.format_exc()}")
            if self.stage:
                run["logs"] = self.keep_logs(f"{event}-{self.count}")
            self.leave()
        self.results["runs"].append(run)
        self.save()

    def in_words(self, error):
        """One line that knows nothing of where it ran."""
        text = " ".join(f"{type(error).__name__}: {error}".split())
        return text.replace(self.folder, "").replace(ROOT + "/", "")[:WORDS_MAX]

    def use(self, make):
        if self.stage is None:
            self.stage = make()

    def leave(self):
        if self.stage:
            self.stage.close()
        self.stage = None

    def keep_logs(self, name):
        """The ends of all logs, under target/bench/logs."""
        folder = os.path.join(RAW, "logs", f"{self.stage.product}-{self.stage.settings}-{name}")
        os.makedirs(folder, exist_ok=True)
        for path in self.stage.logs():
            if os.path.exists(path):
                with open(path, "rb") as log:
                    log.seek(max(0, os.path.getsize(path) - LOG_BYTES))
                    text = log.read()
                kept = os.path.relpath(path, self.stage.dir).replace("/", "-")
                with open(os.path.join(folder, kept), "wb") as copy:
                    copy.write(text)
        return os.path.relpath(folder, ROOT)

    def save(self):
        with open(os.path.join(RAW, "results.json"), "w") as file:
            json.dump(self.results, file, indent=1)


def sizes(binary):
    """Bytes of the program as built, and without its symbols."""
    with tempfile.NamedTemporaryFile() as bare:
        done = subprocess.run(["strip", "-o", bare.name, binary], capture_output=True)
        stripped = os.path.getsize(bare.name) if done.returncode == 0 else None
    return {"built_bytes": os.path.getsize(binary), "stripped_bytes": stripped}


def write_report(results, path):
    text = report.markdown(results)
    with open(path, "w") as file:
        file.write(text)
    published = os.path.abspath(path) == os.path.abspath(PAGE)
    targets = os.path.join(ROOT, "bench", "targets.md") if published else f"{os.path.splitext(path)[0]}-targets.md"
    with open(targets, "w") as file:
        file.write(failover_report.targets(results, report.NAMES))
    say(f"written: {path} and {targets}")


def main():
    chosen = options()
    if chosen.results:
        with open(chosen.results) as file:
            write_report(json.load(file), chosen.out)
        return
    os.makedirs(RAW, exist_ok=True)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    folder = tempfile.mkdtemp(prefix="tanist-bench-")
    os.chmod(folder, 0o755)
    os.environ["PATH"] = os.pathsep.join([bin_dir(), os.environ["PATH"], "/usr/sbin", "/sbin"])
    missing = [program for program in ("etcd", "haproxy") if not shutil.which(program)]
    bench = Bench(chosen, folder)
    began = time.monotonic()
    try:
        if "patroni" in chosen.only and missing:
            say(f"skipped: patroni: needs {' and '.join(missing)}, see tools/install")
            chosen.only.remove("patroni")
        bench.compare()
        if "tanist" in chosen.only:
            bench.rest_and_busy()
        if "direct" in chosen.parts and "tanist" in chosen.only:
            bench.tanist()
        if "direct" in chosen.parts and "patroni" in chosen.only:
            bench.patroni()
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        bench.leave()
        shutil.rmtree(folder, ignore_errors=True)
    bench.results["minutes"] = (time.monotonic() - began) / 60
    bench.save()
    write_report(bench.results, chosen.out)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        say("stopped; --results target/bench/results.json reports what was measured so far")
        sys.exit(130)
