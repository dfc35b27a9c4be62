"""The table of the proxies: from raw results to Markdown.

A ratio is made of two figures of the same round, and the median of those ratios
is told with the lowest and the highest. Failed rounds are counted, who is
missing is named with the reason, and what was not measured has no row.

Touches nothing: results in, text out.
"""

from statistics import median

import contenders
import invocation
import measures
import server


def in_words(measure, figures):
    return ", ".join(f"{heading} {figures[key]:.{digits}f}"
                     for key, (heading, digits) in measure.figures.items() if key in figures)


def markdown(results, everyday):
    parts = [header(results), takers(results), everyday.removesuffix("\n"), without_cluster(results)]
    parts += [table(results, measure) for measure in measures.ALL.values()]
    parts.append(failures(results))
    return "\n".join(part for part in parts if part)


def header(results):
    loads = [r["load"] for r in results["rounds"]] or [0]
    return f"""# Proxy benchmarks

{invocation.generated_by(results)} [bench/README.md](../../bench/README.md#proxies) describes the method.

Machine: {results["machine"]}; the server, proxies and clients share it. Load average at the start of a round: median {median(loads):.1f}, maximum {max(loads):.1f}. Values are medians over the rounds, with the range in parentheses.
"""


def without_cluster(results: dict) -> str:
    size, base = results["size"], base_name(results)
    return f"""## Without a cluster

Connections use loopback and `trust` authentication, without TLS unless stated. PostgreSQL runs with `fsync=off`, and the pgbench tables (scale {server.SCALE}) are in memory. Poolers use transaction mode with {contenders.SERVER_CONNECTIONS} server connections, and HAProxy uses one thread; other settings are defaults. Tanist runs as a plain pooler, so it does not track commits. A round lasts {size["seconds"]} s after warm-up.

- **Ratio** compares the preceding column with {base} in the same round. Ratios depend less on the machine than absolute values do.
- **CPU** is the user and system time of the proxy process alone.
- **Memory** is the growth in resident size per client, over {size["idle"]} clients after the first.
- **Many clients** means {size["clients"]}.
"""


def base_name(results):
    known = {**results["missing"], **results["contenders"]}
    return known.get(results["base"], [results["base"]])[0]


def takers(results):
    rows = [f"| {what} | {version} |" for what, version in results["contenders"].values()]
    rows += [f"| {what} | missing: {why} |" for what, why in results["missing"].values()]
    return "\n".join(["| Proxy | Version |", "|---|---|", *rows]) + "\n"


def table(results, measure):
    rounds = [r for r in results["rounds"] if r["measure"] == measure.name]
    if not rounds:
        return ""
    heads = [text for heading, _ in measure.figures.values() for text in (heading, "Ratio")]
    rows = [row(results, measure, rounds, name) for name in results["contenders"]]
    rows = [found for found in rows if found]
    lines = ["| Proxy | Rounds | " + " | ".join(heads) + " |", "|---" * (2 + len(heads)) + "|", *rows]
    return f"### {measure.title}\n\n" + "\n".join(lines) + "\n"


def row(results, measure, rounds, name):
    ours = by_round(rounds, name)
    failed = sum("failed" in r for r in rounds if r["contender"] == name)
    if not ours and not failed:
        return ""
    base = by_round(rounds, results["base"])
    cells = []
    for key, (_, digits) in measure.figures.items():
        cells.append(spread([f[key] for f in ours.values() if key in f], digits))
        cells.append("" if name == results["base"] else spread(ratios(ours, base, key), 2))
    count = f"{len(ours)}, {failed} failed" if failed else str(len(ours))
    return f"| {results['contenders'][name][0]} | {count} | " + " | ".join(cells) + " |"


def by_round(rounds, name):
    """Round -> figures of this contender."""
    return {r["round"]: r["figures"] for r in rounds if r["contender"] == name and "figures" in r}


def ratios(ours, base, key):
    pairs = ((f.get(key), base.get(i, {}).get(key)) for i, f in ours.items())
    return [a / b for a, b in pairs if a is not None and b]


def spread(found, digits):
    """Median, and the range if there is one."""
    if not found:
        return "-"
    ends = [f"{value:.{digits}f}" for value in (min(found), max(found))]
    return f"{median(found):.{digits}f}" + (f" ({ends[0]}-{ends[1]})" if ends[0] != ends[1] else "")


def failures(results):
    lines = [f"- {r['measure']}, {r['contender']}, round {r['round']}: {r['failed']}"
             for r in results["rounds"] if "failed" in r]
    return "## Failed rounds\n\n" + "\n".join(lines) + "\n" if lines else ""
