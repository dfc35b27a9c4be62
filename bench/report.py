"""The table: from raw results to Markdown.

Every figure stands beside the number of runs it comes from; failed runs are
counted, never left out, and what was not measured has no row.

Touches nothing: results in, text out.
"""

import re
from statistics import median

import failover_report
import invocation

NAMES = {
    "switchover": "switchover",
    "postmaster": "primary's postmaster killed",
    "node": "all processes on the primary killed",
    "agent": "primary's agent frozen (SIGSTOP)",
    "link": "primary partitioned",
    "standbys": "both standbys down for over 3 s",
    "everything": "all members killed and restarted",
}
# Seconds; beyond them the logs of a run are kept.
TARGETS = {"switchover": 1.5, "postmaster": 1.5, "node": 3.0, "agent": 5.0, "link": 5.0}
WITNESS = ("tanist", "2 nodes and a WAL witness")
PEERS = (("patroni", "defaults"), ("patroni", "tuned"))
MEMORY = {"resident_kb": "Resident, MB", "file_kb": "Of which file-backed, MB",
          "proportional_kb": "Proportional (PSS), MB", "private_kb": "Private, MB"}
INTERVALS = (
    ("node", "back_s", "old primary restarted, until streaming"),
    ("link", "back_s", "partition ended, until the old primary streams"),
    ("standbys", "resumed_s", "one of two standbys restarted, until writable"),
    ("everything", "resumed_s", "all members restarted, until writable"),
)


def is_suspicious(run):
    """Whether somebody should read the logs of this run."""
    slow = run["product"] == "tanist" and run["gap_s"] > TARGETS.get(run["event"], float("inf"))
    return slow or run["missing_anywhere"] > 0 or run["side_by_side"] or bool(run.get("old_acknowledges"))


def run_in_words(run):
    extras = {"resumed_s": "resumed after", "back_s": "old primary back after", "stopped": "writes stopped",
              "old_acknowledges": "old primary acknowledges"}
    told = [f"{words} {seconds(run[key]) if key.endswith('_s') else run[key]}"
            for key, words in extras.items() if key in run]
    return ", ".join([f"gap {seconds(run['gap_s'])}", f"errors {run['errors']}", f"lost {run['lost']}",
                      f"missing {run['missing_anywhere']} of {run['acknowledged']}",
                      "→".join(run["turns"]), f"healed {seconds(run['healed_s'])}"] + told)


def seconds(value):
    return f"{value:.2f} s" if value < 10 else f"{value:.1f} s"


def markdown(results):
    runs = [run for run in results["runs"] if "failed" not in run]
    parts = [head(results), *failover_report.sections(results, NAMES), DIRECT if runs else "",
             gaps(results, runs), other_facts(runs), witness(results, runs),
             at_rest(results), busy(results), failures(results)]
    return "\n".join(part for part in parts if part)


def head(results):
    loads = [run["load"] for run in results["failover"] + results["runs"] if "load" in run]
    load = f" Load average at the start of a run: median {median(loads):.1f}, maximum {max(loads):.1f}." if loads else ""
    note = f" {results['note']}" if "note" in results else ""
    return f"""# Benchmarks

{invocation.generated_by(results)}{note}

Machine: {results['machine']}; all servers and clients share it.{load}

Absolute times depend on the machine. Compare only results of the same invocation.
"""


DIRECT = """## Without Tanist's proxy

Four clients each insert a row every 2 ms in autocommit mode, and reconnect immediately after an error (`connect_timeout=2`).

- **Downtime** is the longest interval between two acknowledged inserts, from the event until the cluster is healthy.
- **Rows lost** counts acknowledged rows missing on any member afterward, summed over all runs.
- **Split brain** counts runs in which a replaced primary acknowledged a write. After a frozen agent or a partition, the old primary is also tested directly.

Tanist runs with its defaults, and clients use the multi-host `direct_url`. Patroni runs with one etcd, behind HAProxy. "Defaults" are those of Patroni and its HAProxy template; "tuned" is `ttl` 20, `loop_wait` 1, `retry_timeout` 3, `primary_start_timeout` 0, strict quorum commit, and a health check every 0.3 s with `fall 2 rise 1`.
"""


def chosen(runs, product, settings, event):
    wanted = (product, settings, event)
    return [r for r in runs if (r.get("product"), r.get("settings"), r["event"]) == wanted]


def gaps(results, runs):
    lines = ["## Downtime without the proxy", "",
             "| Event | Product | Runs | Median | Maximum | Client errors, median | Rows lost | Split brain | Ratio to Tanist |",
             "|---|---|---|---|---|---|---|---|---|"]
    for event in NAMES:
        ours = chosen(runs, "tanist", "defaults", event)
        base = median(r["gap_s"] for r in ours) if ours and event in TARGETS else None
        for product, settings in (("tanist", "defaults"), *PEERS):
            found = chosen(runs, product, settings, event)
            failed = sum("failed" in r for r in chosen(results["runs"], product, settings, event))
            if found:
                lines.append(gap_row(event, f"{product.capitalize()}, {settings}", found, failed, base))
    return "\n".join(lines) + "\n" if len(lines) > 4 else ""


def gap_row(event, who, found, failed, base):
    gap = [r["gap_s"] for r in found]
    ratio = "" if base is None or who.startswith("Tanist") else f"{median(gap) / base:.1f} times"
    count, middle, worst, lost, both = gap_cells(found, failed)
    shown = [NAMES[event], who, count, middle, worst, f"{median(r['errors'] for r in found):.0f}", lost, both, ratio]
    return "| " + " | ".join(shown) + " |"


def gap_cells(found, failed):
    """Runs, median and maximum downtime, rows lost, and runs with split brain."""
    gap = [r["gap_s"] for r in found]
    lost = sum(max(r["lost"], r["missing_anywhere"]) for r in found)
    both = sum(bool(r.get("old_acknowledges")) or r["side_by_side"] for r in found)
    count = f"{len(found)}, {failed} failed" if failed else str(len(found))
    return [count, seconds(median(gap)), seconds(max(gap)), str(lost), f"{both} of {len(found)}"]


def witness(results, runs):
    """The section on two data members and a WAL witness."""
    downtime, recovery = "", ""
    for event, name in NAMES.items():
        if found := chosen(runs, *WITNESS, event):
            failed = sum("failed" in r for r in chosen(results["runs"], *WITNESS, event))
            downtime += f"| {name} | {' | '.join(gap_cells(found, failed))} |\n"
    for event, key, words in INTERVALS:
        if times := [r[key] for r in chosen(runs, *WITNESS, event) if key in r]:
            recovery += f"| {words} | {len(times)} | {seconds(median(times))} | {seconds(max(times))} |\n"
    if not downtime:
        return ""
    text = "## Two nodes and a WAL witness\n\n"
    text += "| Event | Runs | Median downtime | Maximum | Rows lost | Split brain |\n|---|---|---|---|---|---|\n" + downtime
    return text + ("\n| Interval | Runs | Median | Maximum |\n|---|---|---|---|\n" + recovery if recovery else "")


def other_facts(runs):
    """What some events measure besides the gap."""
    rows = []
    for event, key, words in INTERVALS:
        for who in (("tanist", "defaults"), *PEERS):
            found = [r[key] for r in chosen(runs, *who, event) if key in r]
            if found:
                rows.append(f"| {words} | {who[0].capitalize()}, {who[1]} | {len(found)} "
                            f"| {seconds(median(found))} | {seconds(max(found))} |")
    stopped = [r["stopped"] for r in runs if "stopped" in r]
    note = f"\nWith both standbys down, writes stopped in {sum(stopped)} of {len(stopped)} runs.\n" if stopped else ""
    table = ["## Recovery", "", "| Interval | Product | Runs | Median | Maximum |", "|---|---|---|---|---|", *rows]
    return "\n".join(table) + "\n" + note if rows else ""


def at_rest(results):
    lines = []
    keys = [key for key in MEMORY if all(key in p for found in results["rest"].values() for p in found.values())]
    for who, processes in results["rest"].items():
        for kind in ("agent", "guard", "etcd", "haproxy"):
            found = [p for what, p in processes.items() if what.split()[0] == kind]
            if found:
                memory = " | ".join(f"{median(p[key] for p in found) / 1000:.1f}" for key in keys)
                lines.append(f"| {who} | {kind} | {len(found)} | {memory} "
                             f"| {median(p['cpu_percent'] for p in found):.2f} "
                             f"| {max(p['cpu_percent'] for p in found):.2f} |")
    table = ["## Idle resource use", "", "Median per process, with three members and no clients.", "",
             f"| Product | Process | Count | {' | '.join(MEMORY[key] for key in keys)} | CPU, % of a core | Maximum CPU |",
             "|---" * (5 + len(keys)) + "|", *lines]
    size = results["binary"]
    bare = f", {size['stripped_bytes'] / 1e6:.1f} MB without symbols" if size["stripped_bytes"] else ""
    text = "\n".join(table) + "\n" if lines else "## Binary\n"
    text += f"\nRelease binary: {size['built_bytes'] / 1e6:.1f} MB as built{bare}.\n"
    if results["healthy_s"]:
        healthy = results["healthy_s"]
        text += (f"\n`tanist playground up` with three members, until healthy: median {seconds(median(healthy))}, "
                 f"maximum {seconds(max(healthy))}, {len(healthy)} runs.\n")
    return text


def busy(results):
    found = results["busy"]
    if not found:
        return ""
    return (f"## Under load\n\n`pgbench -c 32` for {found['seconds'] / 60:.0f} min on Tanist: "
            f"{found['term_changes']} term changes, {found['processed']} transactions, of which {found['lost']} are "
            f"missing on a member, {found['tps']:.0f} TPS, average latency {found['latency_ms']:.1f} ms"
            f"{'' if found['exit'] == 0 else ', and pgbench failed: ' + ''.join(found['said'].strip().splitlines()[-1:])}.\n")


def failures(results):
    failed = [r for r in results["failover"] + results["runs"] if "failed" in r]
    return "## Failed runs\n\n" + "".join(f"- {failure(run)}\n" for run in failed) if failed else ""


def failure(run):
    """Describes a failed run. In the raw results, the reason can start with the class of an exception."""
    reason = re.sub(r"^[A-Z]\w+: ?", "", run["failed"])
    what, _, limit = reason.partition(": not within ")
    if what == "two standbys":
        outcome = f"resumed writes, but had no second standby within {limit}"
    else:
        outcome = f'did not reach the state "{what}" within {limit}' if limit else f'failed with the message "{reason}"'
    who = f" of {run['product'].capitalize()}" if "product" in run else ""
    case = ", ".join([NAMES.get(run["event"], run["event"]), *(run[key] for key in ("size", "settings") if key in run)])
    kept = (f" Its downtime was {seconds(run['gap_s'])}, and its rows were checked on "
            f"{len(run['checked'])} of 3 members." if "checked" in run else "")
    return f"Run {run['run']}{who} ({case}) {outcome}.{kept}"
