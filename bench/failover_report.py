"""The report's sections on the comparison of Tanist, Patroni and the floor."""

from collections.abc import Iterable, Iterator, Mapping
from math import inf
from statistics import median
from typing import Any

import steps
from failover import CONTENDERS, EARLY_WINDOW_SECONDS, EVENTS

# The default of `failure_detection_ms`, which the benchmark does not change.
DETECTION_SECONDS = 0.5
SIZES = ("small", "large")
REPAIRS = {"link": "reconnecting a partitioned primary", "node": "restarting a killed primary"}

Run = dict[str, Any]
Case = tuple[str, dict[str, list[Run]]]
Rows = Iterator[list[str]]

SETUP = """Clients reach Tanist through its proxy, and tuned Patroni through HAProxy. The **floor** is three plain servers with quorum commit, failed over by a script that knows the fault in advance. The network adds {round_trip_ms:g} ms to each round trip. Four clients each insert a row every 2 ms. The **large** database adds 16 pgbench clients at full speed, at scale {scale} in {shared_buffers} of shared buffers.

[bench/README.md](../../bench/README.md) defines the contenders and the columns. Times are medians unless marked. Of the floor's times, only the downtime is optimized. **TPS before** is the rate of pgbench with the large database. Otherwise it is that of the four clients, whose single inserts take [a second round trip](../concepts/proxy.md#the-cost-of-resolving-single-writes) through Tanist's proxy.

Through Tanist's proxy, the four clients queue behind the held pgbench clients, whereas on the floor they have their own connections. The floor leaves the renaming of recycled WAL segments to PostgreSQL, which flushes after each one during a promotion; Tanist renames them beforehand with one flush. The floor's standby logs in with 4,096 SCRAM iterations, and Tanist's with one."""
TARGETS = f"""`bench/run` generates this page together with the [measurements](../docs/reference/benchmarks.md). The ratios of events compare median downtimes. Detection is the default timeout of {DETECTION_SECONDS} s. The proxy's CPU time per transaction is [measured separately](../docs/reference/proxy-benchmarks.md): it must be at most 1.0 times PgBouncer's with simple queries (aim: 0.92), and 0.8 times with prepared statements (aim: 0.7)."""
MISSED = "[Performance](../docs/internals/performance.md) explains the missed targets.\n"


def seconds(value: float | None) -> str:
    return "not reached" if value is None or value == inf else f"{value:.3f} s" if value < 1 else f"{value:.2f} s"


def run_in_words(run: Run) -> str:
    return (f"gap {seconds(run['gap_s'])}, errors {run['errors']}, lost {run['lost']} of {run['acknowledged']}, "
            f"90 % {seconds(run['recovered_s'])}, tolerant {seconds(run['tolerant_s'])}, rewound {run['rewound']}"
            + (f", lost seconds {run['lost_s']:.1f}" if "lost_s" in run else ""))


def middle(runs: list[Run], key: str) -> float:
    return float(median(inf if run.get(key) is None else run[key] for run in runs))


def measured(runs: list[Run]) -> list[Run]:
    """The runs that have results, including those that failed to heal."""
    return [run for run in runs if "gap_s" in run]


def number(runs: list[Run]) -> str:
    found = len(measured(runs))
    return str(found) if found == len(runs) else f"{found} of {len(runs)}"


def healing(runs: list[Run], key: str) -> str:
    """The median of all runs, in which a failed one counts as infinite."""
    failed = sum("failed" in run for run in runs)
    return seconds(middle(runs, key)) + (f" ({failed} of {len(runs)} failed)" if failed else "")


def section(title: str, text: str, columns: list[str], rows: Iterable[list[str]]) -> str:
    body = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    return f"## {title}\n\n{text}\n\n| {' | '.join(columns)} |\n{'|---' * len(columns)}|\n{body}" if body else ""


def select(runs: list[Run], size: str, event: str) -> dict[str, list[Run]]:
    """All runs of each contender that has any results."""
    found = [run for run in runs if (run["size"], run["event"]) == (size, event)]
    return {product: own for product in CONTENDERS if measured(own := [run for run in found if run["product"] == product])}


def downtime(cases: list[Case]) -> Rows:
    for name, contenders in cases:
        for product, own in contenders.items():
            runs = measured(own)
            yield [name, product.capitalize(), number(own), seconds(middle(runs, "gap_s")),
                   seconds(max(run["gap_s"] for run in runs)), f"{middle(runs, 'errors'):g}",
                   str(sum(run["lost"] for run in runs)), f"{middle(runs, 'tps'):.0f}",
                   *(seconds(middle(runs, key)) for key in ("later_gap_s", "recovered_s")),
                   lost_range(runs, "early_lost_s"),
                   healing(own, "tolerant_s"), count(runs, "rewound")]


def lost_range(runs: list[Run], key: str) -> str:
    lost = [run[key] for run in runs if key in run]
    return f"{median(lost):.1f} ({min(lost):.1f} to {max(lost):.1f})" if lost else ""


def judge_lost(contenders: dict[str, list[Run]], detection: float) -> list[str]:
    """There is no ratio unless every run has lost something: a gain is only a change in the machine's speed."""
    ours, floor = (middle(contenders[who], "lost_s") if who in contenders else inf for who in ("tanist", "floor"))
    unmeasured = judge(None, 1.5, 1.15)
    if inf in (ours, floor):
        return unmeasured
    least = min(run["lost_s"] for who in ("tanist", "floor") for run in contenders[who] if "lost_s" in run)
    if ours <= detection or least <= 0:
        return [*unmeasured[:-1], "**inconclusive**"]
    return judge((ours - detection) / floor, 1.5, 1.15)


def judge(value: float | None, required: float, aim: float) -> list[str]:
    """The value, both limits and the verdict. The aim lies on the better side of the requirement."""
    sign, relation = (1, "≥") if aim > required else (-1, "≤")
    limits = [f"{relation} {required:g}", f"{relation} {aim:g}"]
    if value is None:
        return ["", *limits, "not measured"]
    verdict = "aim met" if sign * value >= sign * aim else "met" if sign * value >= sign * required else "**missed**"
    return [f"{round(value, 3):g}", *limits, verdict]


def total(runs: list[Run], key: str) -> float | None:
    return sum(run[key] for run in runs) if runs else None


def downtime_targets(runs: list[Run], names: Mapping[str, str]) -> Rows:
    for size in SIZES:
        for event in EVENTS:
            name, found = f"{names[event]}, {size}", select(measured(runs), size, event)
            ours, floor, patroni = (middle(found[who], "gap_s") if who in found else None for who in CONTENDERS)
            detection = DETECTION_SECONDS if event in ("node", "link") else 0
            yield [name, "(Tanist − detection) / floor" if detection else "Tanist / floor",
                   *judge(max(0, ours - detection) / floor if ours and floor else None, 1.5, 1.15)]
            if size == "large":
                yield [name, "lost seconds, less detection / floor", *judge_lost(found, detection)]
            if ours and patroni:
                yield [name, "Patroni / Tanist", f"{patroni / ours:.1f}", "", "", "no target"]
            if event == "switchover":
                yield [name, "client errors in all runs", *judge(total(found.get("tanist", []), "errors"), 0, 0)]


def other_targets(results: Mapping[str, Any]) -> Rows:
    ours = [run for run in results["failover"] if run["product"] == "tanist"]
    completed = measured(ours)
    yield ["all of Tanist's runs", "failed runs", *judge(sum("failed" in run for run in ours) if ours else None, 0, 0)]
    yield ["all of Tanist's runs", "rows lost", *judge(total(completed, "lost"), 0, 0)]
    yield ["all of Tanist's runs", "runs with a full copy", *judge(total(completed, "copied"), 0, 0)]
    for path in ("direct", "through the proxy"):
        ratios = [run["tanist"] / run["peer"] for run in results["throughput"] if run["path"].startswith(f"{path},")]
        yield [f"write throughput, {path}", "Tanist / peer", *judge(median(ratios) if ratios else None, 0.97, 1)]
    agents = [cost for name, cost in results["rest"].get("tanist defaults", {}).items() if name.startswith("agent")]
    yield ["idle agent", "private MB", *judge(middle(agents, "private_kb") / 1000 if agents else None, 8, 8)]
    yield ["idle agent", "% of a core", *judge(middle(agents, "cpu_percent") if agents else None, 0.5, 0.2)]
    busy = results["busy"]
    yield [f"saturating load for {busy['seconds'] / 60:.0f} min" if busy else "saturating load", "term changes",
           *judge(busy["term_changes"] if busy else None, 0, 0)]


def breakdown(columns: list[list[Run]]) -> Rows:
    for step in steps.NAMES:
        cells = [[run["steps"][step] for run in runs if step in run["steps"]] for runs in columns]
        if any(cells):
            yield [step, *(f"{median(cell) * 1000:.0f}" if cell else "" for cell in cells)]


def count(runs: list[Run], key: str) -> str:
    return str(total(runs, key)) if all(key in run for run in runs) else "not recorded"


def rejoin(runs: list[Run], event: str, scale: int) -> Rows:
    tenth, large = select(runs, "tenth", event), select(runs, "large", event)
    for shown, contenders in ((scale // 10, tenth), (scale, large)):
        for product, own in contenders.items():
            took = middle(own, "rejoin_s")
            smaller = middle(tenth[product], "rejoin_s") if contenders is large and product in tenth else inf
            yield [product.capitalize(), str(shown), number(own),
                   count(measured(own), "rewound"), count(measured(own), "copied"),
                   healing(own, "rejoin_s"), "" if inf in (took, smaller) else f"{took / smaller:.2f}"]


def throughput(rounds: list[Run]) -> Rows:
    for path in dict.fromkeys(run["path"] for run in rounds):
        runs = [run for run in rounds if run["path"] == path]
        yield [path, str(len(runs)), f"{middle(runs, 'tanist'):.0f}", f"{middle(runs, 'peer'):.0f}",
               f"{median(run['tanist'] / run['peer'] for run in runs):.3f}"]


def sections(results: Mapping[str, Any], names: Mapping[str, str]) -> list[str]:
    """The sections in Markdown; those without results are empty."""
    runs, scale = results["failover"], results["scale"]
    cases = [(f"{names[event]}, {size}", select(runs, size, event)) for size in SIZES for event in EVENTS]
    ours = {name: measured(contenders["tanist"]) for name, contenders in cases if "tanist" in contenders}
    fault = "link" if any(run["event"] == "link" for run in runs) else "node"
    return [
        section("Downtime", SETUP.format_map({"round_trip_ms": 0, **results}),
                ["Event", "Contender", "Runs", "Downtime", "Maximum", "Client errors", "Rows lost", "TPS before",
                 "Longest later pause", "Until 90 % throughput", f"Lost in the first {EARLY_WINDOW_SECONDS} s",
                 "Until a failure is tolerated", "Runs rewound"],
                downtime(cases)),
        section("Steps of Tanist's downtime", "Median milliseconds, from the logs of the agents, servers and proxy.",
                ["Step", *ours], breakdown(list(ours.values()))),
        section("Rejoining", f"Time from {REPAIRS[fault]} until it is a quorum standby, under pgbench load.",
                ["Contender", "Scale", "Runs", "Runs rewound", "Full copies", "Time", f"Ratio to scale {scale // 10}"],
                rejoin(runs, fault, scale)),
        section("Write throughput", f"`pgbench -N` with 16 clients at scale {scale // 10}, with fsync and quorum commit.",
                ["Path", "Rounds", "Tanist, TPS", "Peer, TPS", "Median ratio"],
                throughput(results["throughput"])),
    ]


def targets(results: Mapping[str, Any], names: Mapping[str, str]) -> str:
    """The page for developers that compares the results with the project's targets."""
    table = section("Targets", TARGETS, ["Subject", "Measure", "Result", "Required", "Aim", "Verdict"],
                    [*downtime_targets(results["failover"], names), *other_targets(results)])
    return f"{table.removeprefix('#')}\n{MISSED}"
