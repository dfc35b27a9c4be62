"""Compares the proxy of a new cluster with PgBouncer in front of the same primary, and prints Markdown sections."""

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import alternate
import processes
from machine import bin_dir
from proxy_report import spread

READ = "SELECT abalance FROM pgbench_accounts WHERE aid = :k;"
WRITE = "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :k;"
WORKLOADS = {"read": READ, "single write": WRITE, "transaction": f"BEGIN;\n{READ}\n{WRITE}\nCOMMIT;"}
CLIENTS = 8
TABLES = 20_000
ROLES = [f"role_{number}" for number in range(20)]
WRITES_PER_ROLE = 20
CATALOG_SECONDS = 20


@dataclass
class Pooler:
    # Each has a database of its own, which tells its backends from the other's.
    database: str
    port: int
    pid: int

    def pgbench(self, script: Path, *options: str) -> list[str]:
        return ["pgbench", "-n", "-p", str(self.port), "-f", str(script), *options, self.database]

    def cpu_ns(self) -> dict[int, int]:
        backends = sql("postgres", f"SELECT pid FROM pg_stat_activity WHERE datname = '{self.database}' "
                       "AND backend_type = 'client backend'").split()
        spent = {}
        for pid in [self.pid, *map(int, backends)]:
            with suppress(OSError):
                threads = Path(f"/proc/{pid}/task").iterdir()
                spent[pid] = sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)
        return spent


def sql(database: str, text: str) -> str:
    return subprocess.check_output(["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", database], input=text, text=True)


def script_file(home: Path, statements: str) -> Path:
    (script := home / "script.sql").write_text(f"\\set k random(1, 100000)\n{statements}\n")
    return script


@contextmanager
def poolers(binary: str, pgbouncer: str, home: Path) -> Iterator[list[Pooler]]:
    """Starts the cluster and PgBouncer, and makes the primary the default of psql."""
    where = ["--dir", f"{home}/playground"]
    with ExitStack() as running:
        running.callback(subprocess.run, [binary, "playground", "down", "--wipe", *where], capture_output=True)
        cluster = json.loads(subprocess.check_output([binary, "playground", "up", *where, "--base-port", "0", "--json"]))
        url = urlsplit(cluster["write_url"])
        os.environ.update(PGHOST="127.0.0.1", PGUSER="postgres", PGPASSWORD=url.password or "", PGSSLMODE="disable")
        os.environ["PGPORT"] = sql(f"port={url.port}", "SHOW port").strip()
        port = processes.free_ports(1)[0]
        (home / "users").write_text("".join(f'"{role}" "{url.password}"\n' for role in ["postgres", *ROLES]))
        (home / "pgbouncer.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={os.environ['PGPORT']}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
            f"listen_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {home}/users\n"
            "pool_mode = transaction\nserver_tls_sslmode = disable\n")
        as_user = ["--user", "postgres"] if os.geteuid() == 0 else []
        peer = running.enter_context(subprocess.Popen([pgbouncer, "--quiet", *as_user, f"{home}/pgbouncer.ini"]))
        running.callback(peer.kill)
        processes.wait_until(lambda: processes.listens(port), 20, "PgBouncer listens")
        both = [Pooler("ours", url.port or 0, cluster["proxies"][0]["pid"]), Pooler("theirs", port, peer.pid)]
        for pooler in both:
            sql("postgres", f"CREATE DATABASE {pooler.database}")
            subprocess.run(["pgbench", "-i", pooler.database], check=True, capture_output=True)
        yield both


def cost(both: list[Pooler], script: Path, protocol: str, seconds: int) -> list[list[float]]:
    """For each pooler: its CPU time for a transaction with and without its backends, and its throughput."""
    before = [pooler.cpu_ns() for pooler in both]
    total = seconds * len(both)
    commands = [pooler.pgbench(script, "-M", protocol, "-c", str(CLIENTS), "-T", str(total)) for pooler in both]
    figures = []
    for pooler, earlier, (output, took) in zip(both, before, alternate.run(commands, os.environ, total + 60)):
        if "error" in output:
            raise RuntimeError(output)
        count = int(re.findall(r"processed: (\d+)", output)[0])
        spent = {pid: (ns - earlier.get(pid, 0)) / count for pid, ns in pooler.cpu_ns().items()}
        figures.append([sum(spent.values()), spent[pooler.pid], count / took])
    return figures


def report_cost(both: list[Pooler], home: Path, args: argparse.Namespace) -> None:
    print(f"## A new cluster's defaults\n\nBoth poolers serve {CLIENTS} clients from the primary of a three-node "
          "playground, with SCRAM and quorum commit. The values are Tanist's relative to PgBouncer's, over "
          f"{args.rounds} rounds. A transaction has a read and a write.\n\n"
          "| Workload | Protocol | CPU of the pooler and its backends | CPU of the pooler | TPS |\n|---|---|---|---|---|")
    for protocol in ["simple", "prepared"]:
        for name, statements in WORKLOADS.items():
            script = script_file(home, statements)
            cost(both, script, protocol, 1)
            rounds = [cost(both, script, protocol, args.seconds) for _ in range(args.rounds)]
            cells = [spread([ours[i] / theirs[i] for ours, theirs in rounds], 2) for i in range(3)]
            print(f"| {name} | {protocol} | {' | '.join(cells)} |", flush=True)


def p99_ms(pooler: Pooler, home: Path) -> float:
    script = script_file(home, WRITE)
    (ddl := home / "ddl.sql").write_text("CREATE OR REPLACE VIEW changing AS TABLE table_1;\n\\sleep 1 s\n")
    commands = [pooler.pgbench(ddl, "-T", str(CATALOG_SECONDS))]
    for role in ROLES:
        commands.append(pooler.pgbench(script, "-T", str(CATALOG_SECONDS), "-U", role, "-R", str(WRITES_PER_ROLE), "-l"))
    with tempfile.TemporaryDirectory(dir=home) as logs:
        logged_in = time.time() + 2
        clients = [subprocess.Popen(command, cwd=logs, stdout=subprocess.DEVNULL) for command in commands]
        if {client.wait() for client in clients} != {0}:
            raise RuntimeError("pgbench failed")
        rows = [line.split() for log in Path(logs).iterdir() for line in log.read_text().splitlines()]
    latencies = sorted(int(row[2]) for row in rows if int(row[4]) >= logged_in)
    return latencies[len(latencies) * 99 // 100] / 1000


def report_catalog(both: list[Pooler], home: Path, args: argparse.Namespace) -> None:
    # The poolers run one after the other, so that neither pays for the other's housekeeping.
    database = both[1].database = both[0].database
    roles = [f"CREATE ROLE {role} LOGIN PASSWORD '{os.environ['PGPASSWORD']}'" for role in ROLES]
    tables = [f"CREATE TABLE table_{number} (id int, amount int DEFAULT 0)" for number in range(TABLES)]
    sql(database, ";\n".join(["SET synchronous_commit = off", *roles, *tables, "GRANT ALL ON pgbench_accounts TO PUBLIC",
                              "VACUUM ANALYZE", "CHECKPOINT"]))
    for pooler in both:
        p99_ms(pooler, home)
    rounds = [[p99_ms(pooler, home) for pooler in both] for _ in range(args.rounds)]
    cells = [spread(list(column), 1) for column in zip(*rounds)] + [spread([a / b for a, b in rounds], 2)]
    print(f"## A large catalog that changes\n\nThe same cluster has {TABLES:,} tables, and a view is replaced every "
          f"second. Each of {len(ROLES)} roles makes {WRITES_PER_ROLE} single writes a second. The table shows the 99th "
          f"percentile of their latency, over {args.rounds} rounds of {CATALOG_SECONDS} s without the logins.\n\n"
          f"| Tanist, ms | PgBouncer, ms | Ratio |\n|---|---|---|\n| {' | '.join(cells)} |")


def main() -> None:
    parts = {"defaults": report_cost, "catalog": report_catalog}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="+", choices=parts)
    parser.add_argument("--binary", required=True, help="the tanist binary")
    parser.add_argument("--pgbouncer", required=True, help="a binary of PgBouncer 1.24 or later")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each workload (5)")
    parser.add_argument("--seconds", type=int, default=5, help="each pooler's share of a round of 'defaults' (5)")
    args = parser.parse_args()
    os.environ["PATH"] = os.pathsep.join([bin_dir(), os.environ["PATH"]])
    for variable in [variable for variable in os.environ if variable.startswith("PG")]:
        del os.environ[variable]
    with tempfile.TemporaryDirectory(prefix="tanist-bench-") as directory:
        (home := Path(directory)).chmod(0o755)
        with poolers(args.binary, args.pgbouncer, home) as both:
            for name, report in parts.items():
                if name in args.parts:
                    report(both, home, args)
                    print()


if __name__ == "__main__":
    main()
