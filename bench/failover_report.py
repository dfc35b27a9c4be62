"""The report's sections on the comparison of Tanist, Patroni and the floor."""

from collections.abc import Iterable, Iterator, Mapping
from math import inf
from statistics import median
from typing import Any

import steps
from failover import CONTENDERS, EVENTS

# The default of `failure_detection_ms`, which the benchmark does not change.
DETECTION_SECONDS = 0.5

Run = dict[str, Any]
Case = tuple[str, dict[str, list[Run]]]
Rows = Iterator[list[str]]

SETUP = """Clients reach Tanist through its proxy, and tuned Patroni through HAProxy. The **floor** is three plain servers with quorum commit, failed over by a script that knows the fault in advance. Four clients each insert a row every 2 ms. The **large** database adds 16 pgbench clients at full speed, at scale {scale} in {shared_buffers} of shared buffers. [bench/README.md](../../bench/README.md) defines the contenders and the columns. Times are medians unless marked."""


def seconds(value: float | None) -> str:
    return "not reached" if value is None or value == inf else f"{value:.3f} s" if value < 1 else f"{value:.2f} s"


def run_in_words(run: Run) -> str:
    return (f"gap {seconds(run['gap_s'])}, errors {run['errors']}, lost {run['lost']} of {run['acknowledged']}, "
            f"90 % {seconds(run['recovered_s'])}, tolerant {seconds(run['tolerant_s'])}")


def middle(runs: list[Run], key: str) -> float:
    return float(median(inf if run[key] is None else run[key] for run in runs))


def section(title: str, text: str, columns: list[str], rows: Iterable[list[str]]) -> str:
    body = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    return f"## {title}\n\n{text}\n\n| {' | '.join(columns)} |\n{'|---' * len(columns)}|\n{body}" if body else ""


def select(runs: list[Run], size: str, event: str) -> dict[str, list[Run]]:
    """The completed runs of each contender that has any."""
    found = [run for run in runs if "failed" not in run and (run["size"], run["event"]) == (size, event)]
    return {product: own for product in CONTENDERS if (own := [run for run in found if run["product"] == product])}


def downtime(cases: list[Case]) -> Rows:
    for name, contenders in cases:
        for product, runs in contenders.items():
            yield [name, product.capitalize(), str(len(runs)), seconds(middle(runs, "gap_s")),
                   seconds(max(run["gap_s"] for run in runs)), f"{middle(runs, 'errors'):g}",
                   str(sum(run["lost"] for run in runs)), f"{middle(runs, 'tps'):.0f}",
                   *(seconds(middle(runs, key)) for key in ("later_gap_s", "recovered_s", "tolerant_s"))]


def judge(value: float, required: float, aim: float) -> list[str]:
    """The value, both limits and the verdict. The aim lies on the better side of the requirement."""
    sign, relation = (1, "≥") if aim > required else (-1, "≤")
    verdict = "aim met" if sign * value >= sign * aim else "met" if sign * value >= sign * required else "**missed**"
    return [f"{round(value, 3):g}", f"{relation} {required:g}", f"{relation} {aim:g}", verdict]


def targets(cases: list[Case]) -> Rows:
    for name, contenders in cases:
        if not (ours := contenders.get("tanist")):
            continue
        gap, event = middle(ours, "gap_s"), ours[0]["event"]
        if floor := contenders.get("floor"):
            detection = DETECTION_SECONDS if event in ("node", "link") else 0
            yield [name, "(Tanist − detection) / floor" if detection else "Tanist / floor",
                   *judge(max(0, gap - detection) / middle(floor, "gap_s"), 1.5, 1.15)]
        if patroni := contenders.get("patroni"):
            yield [name, "Patroni / Tanist", *judge(middle(patroni, "gap_s") / gap, 12, 20)]
        if event == "switchover":
            yield [name, "client errors in all runs", *judge(sum(run["errors"] for run in ours), 0, 0)]


def breakdown(columns: list[list[Run]]) -> Rows:
    for step in steps.NAMES:
        cells = [[run["steps"][step] for run in runs if step in run["steps"]] for runs in columns]
        if any(cells):
            yield [step, *(f"{median(cell) * 1000:.0f}" if cell else "" for cell in cells)]


def rejoin(runs: list[Run]) -> Rows:
    for product, tenth in select(runs, "tenth", "node").items():
        if large := select(runs, "large", "node").get(product):
            short, long = middle(tenth, "rejoin_s"), middle(large, "rejoin_s")
            copies = str(sum(run["copied"] for run in tenth + large)) if product == "tanist" else ""
            yield [product.capitalize(), f"{len(tenth)}, {len(large)}", seconds(short), seconds(long),
                   f"{long / short:.2f}", copies]


def throughput(rounds: list[Run]) -> Rows:
    for path in dict.fromkeys(run["path"] for run in rounds):
        runs = [run for run in rounds if run["path"] == path]
        yield [path, str(len(runs)), f"{middle(runs, 'tanist'):.0f}", f"{middle(runs, 'peer'):.0f}",
               *judge(median(run["tanist"] / run["peer"] for run in runs), 0.97, 1)]


def sections(results: Mapping[str, Any], names: Mapping[str, str]) -> list[str]:
    """The sections in Markdown; those without results are empty."""
    runs, scale = results["failover"], results["scale"]
    cases = [(f"{names[event]}, {size}", select(runs, size, event)) for size in ("small", "large") for event in EVENTS]
    ours = {name: contenders["tanist"] for name, contenders in cases if "tanist" in contenders}
    limits = ["Required", "Aim", "Verdict"]
    return [
        section("Failover", SETUP.format(**results),
                ["Event", "Contender", "Runs", "Downtime", "Maximum", "Client errors", "Rows lost", "TPS before",
                 "Longest later pause", "Until 90 % throughput", "Until a failure is tolerated"], downtime(cases)),
        section("Targets", f"Ratios of median downtimes. Detection is the default timeout of {DETECTION_SECONDS} s.",
                ["Event", "Measure", "Result", *limits], targets(cases)),
        section("Steps of Tanist's downtime", "Median milliseconds, from the logs of the agents, servers and proxy.",
                ["Step", *ours], breakdown(list(ours.values()))),
        section("Rejoining", "Time from restarting a killed primary until it is a quorum standby, under pgbench load.",
                ["Contender", "Runs", f"Scale {scale // 10}", f"Scale {scale}", "Ratio", "Full copies"], rejoin(runs)),
        section("Write throughput", f"`pgbench -N` with 16 clients at scale {scale // 10}, with fsync and quorum commit.",
                ["Path", "Rounds", "Tanist, TPS", "Peer, TPS", "Median ratio", *limits],
                throughput(results["throughput"])),
    ]
