"""Longest wait of a client in each connection layout, when the primary's host loses power.

Three members are installed with `init` and `join`, and all clients run on a fourth host. The lost host is also the
first in every connection string. Its link is cut before its processes are killed, so no connection is closed.
Start it with bench/host-loss. The exit status is 3 if a median misses its target.
"""

import argparse
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import machine
from network import Network

BENCH = Path(__file__).resolve().parent
MEMBERS = ("db1", "db2", "db3")
CLIENTS = 2
LIMIT_SECONDS = 90
WARM_UP_COMMITS = 40
# The downtime with a partitioned primary and a small database in docs/reference/benchmarks.md.
PARTITION_SECONDS = 0.718
PGBOUNCER = """[pgbouncer]
listen_addr = 127.0.0.1
listen_port = 7432
unix_socket_dir =
user = postgres
auth_type = scram-sha-256
auth_file = {dir}/users
admin_users = shop
pool_mode = transaction
server_tls_sslmode = require
tcp_user_timeout = 2200
tcp_keepidle = 1
tcp_keepintvl = 1
server_login_retry = 0.2
%include {dir}/tanist.ini
"""
STEER = """cluster = "{dir}/app/proxy.toml"
[dns]
zone = "db.test"
listen = ["127.0.0.1:53"]
[pgbouncer]
file = "{dir}/tanist.ini"
console = "host=127.0.0.1 port=7432 user=shop password=shop"
"""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} failed: {done.stderr}{done.stdout}")
    return done.stdout.strip()


def wait_until(holds: Callable[[], object], what: str) -> None:
    deadline, last = time.monotonic() + LIMIT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except RuntimeError as error:
            last = f": {error}"
        time.sleep(0.3)
    raise RuntimeError(f"timed out waiting for {what}{last}")


class Installation:
    """The members, and the services on the application's host. Files are in the current directory."""

    def __init__(self, binary: Path) -> None:
        self.dir = Path.cwd()
        self.binary = shutil.copy(binary, self.dir / "tanist")
        self.network = Network(MEMBERS)
        self.network.isolate()
        Path("hosts").write_text("".join(f"{address} {name}\n" for name, address in self.network.address.items()))
        run("mount", "--bind", "hosts", "/etc/hosts")
        self.virtual_ip = self.network.host.replace(".254", ".100")
        self.hosts: dict[str, subprocess.Popen[bytes]] = {}

    def tanist(self, *arguments: str) -> str:
        return run(self.binary, "--api", "db1:8008", "--token-file", "db1/etc/token", *arguments)

    def start(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(f"{name}.log", "a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def install_member(self, name: str) -> None:
        how = ["init", "--name", name, "--cluster", "shop"]
        if self.hosts:
            how = ["join", "--token", json.loads(self.tanist("member", "add", name, "--json"))["token"]]
        home = self.dir / name
        home.mkdir()
        run(*self.network.inside(name), self.binary, *how, "--address", name,
            "--dir", home / "etc", "--data-dir", home / "data", "--pg-bin", machine.bin_dir())
        with open(home / "etc/tanist.toml", "a") as config:
            config.write(f'\n[virtual_ip]\ninterface = "eth0"\naddresses = ["{self.virtual_ip}/24"]\n')
            config.write("\n[first_start]\nmemory_mb = 0\nwal_volume_mb = 0\n")
        self.power_on(name)
        wait_until(self.is_healthy, f"{name} to start")

    def install_application(self) -> None:
        run("psql", "-Xh", self.dir / "db1/data/run", "-U", "postgres", "-c", "create role shop login password 'shop'",
            "-c", "create table orders (id bigserial primary key)", "-c", "alter table orders owner to shop")
        self.tanist("certs", "proxy", "app", "--to", str(self.dir / "app"))
        files = {"haproxy.cfg": self.tanist("export", "haproxy"), "tanist.ini": self.tanist("export", "pgbouncer"),
                 "pgbouncer.ini": PGBOUNCER.format(dir=self.dir), "steer.toml": STEER.format(dir=self.dir),
                 "users": '"shop" "shop"', "resolv.conf": "nameserver 127.0.0.1"}
        for name, text in files.items():
            Path(name).write_text(text + "\n")
        os.chmod("steer.toml", 0o600)
        run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
        run("javac", "-d", ".", BENCH / "HostLossClient.java")
        self.start("proxy", self.binary, "proxy", "--config", "app/proxy.toml")
        self.start("haproxy", "haproxy", "-f", "haproxy.cfg")
        self.start("pgbouncer", "pgbouncer", "pgbouncer.ini")
        self.start("steer", self.binary, "steer", "--config", "steer.toml")

    def is_healthy(self) -> bool:
        status = json.loads(self.tanist("status", "--json"))
        is_up = all(member["state"] in ("running", "streaming") for member in status["members"])
        return bool(status["writable"] and is_up and status["outlook"]["may_fail"] >= len(self.hosts) // 3)

    def power_on(self, name: str) -> None:
        run(*self.network.inside(name), "ip", "address", "flush", "to", self.virtual_ip)
        self.network.heal(name)
        self.hosts[name] = self.start(name, *self.network.inside(name), "unshare", "--pid", "--ipc", "--kill-child", "--mount-proc",
                                      self.binary, "run", "--config", self.dir / name / "etc/tanist.toml")

    def power_off(self, name: str) -> None:
        self.network.cut(name)
        self.hosts[name].kill()
        self.hosts[name].wait()


@dataclass
class Layout:
    name: str
    url: str
    target: float | None = None
    waits: list[float] = field(default_factory=list)
    errors: int = 0

    def start(self) -> subprocess.Popen[bytes]:
        program = [sys.executable, str(BENCH / "host_loss_client.py")]
        if self.url.startswith("jdbc:"):
            program = ["java", "-XX:TieredStopAtLevel=1", "-cp", ".:/usr/share/java/postgresql.jar", "HostLossClient"]
        with open(self.name, "w") as output:
            return subprocess.Popen([*program, self.url, str(CLIENTS)], stdout=output, env={**os.environ, "PGPASSWORD": "shop"})

    def times(self, outcome: str, since: float = 0) -> list[list[float]]:
        """For each client, when it had this outcome."""
        found: list[list[float]] = [[] for _ in range(CLIENTS)]
        for client, what, at in map(str.split, Path(self.name).read_text().split("\n")[:-1]):
            if what == outcome and int(at) / 1e9 > since:
                found[int(client)].append(int(at) / 1e9)
        return found

    def wait_for_commits(self, count: int, since: float) -> None:
        wait_until(lambda: min(map(len, self.times("commit", since))) >= count, f"commits of '{self.name}'")

    def record(self, lost: float) -> None:
        self.waits.append(max(b - a for times in self.times("commit") for a, b in itertools.pairwise(times) if b > lost))
        self.errors += sum(map(len, self.times("error", lost)))


def layouts(installation: Installation) -> list[Layout]:
    def export(*more: str, driver: str = "libpq") -> str:
        return installation.tanist("export", "libpq", "--user", "shop", "--driver", driver, *more)

    local = "postgresql://shop@127.0.0.1:{}/postgres".format
    return [
        Layout("Proxy on the application's host", local(6432), 1.2 * PARTITION_SECONDS),
        Layout("All proxies, libpq", export("--proxy"), 5),
        Layout("All proxies, JDBC", export("--proxy", driver="jdbc"), 5),
        Layout("All servers, libpq", export("--short-timeouts"), 5),
        Layout("Virtual IP", export("--proxy", "--host", f"{installation.virtual_ip}:6432"), 6),
        Layout("DNS", export("--proxy", "--host", "primary.db.test:6432")),
        Layout("HAProxy, health checks only", local(5000)),
        Layout("PgBouncer", local(7432)),
    ]


def measure(installation: Installation, chosen: list[Layout]) -> None:
    wait_until(installation.is_healthy, "db1 to rejoin")
    wait_until(lambda: installation.tanist("switchover", "--to", "db1"), "db1 to become the primary")
    wait_until(installation.is_healthy, "two standbys")
    clients = [layout.start() for layout in chosen]
    for layout in chosen:
        layout.wait_for_commits(WARM_UP_COMMITS, 0)
    if json.loads(installation.tanist("status", "--json"))["leader"] != "db1":
        raise RuntimeError("the primary changed before the fault; use an idle machine")
    lost = time.monotonic()
    installation.power_off("db1")
    off = time.monotonic()
    for layout in chosen:
        # The first may have been acknowledged before the cut.
        layout.wait_for_commits(2, off)
    for layout, client in zip(chosen, clients):
        client.kill()
        client.wait()
        layout.record(lost)
    machine.say("; ".join(f"{layout.name}: {layout.waits[-1]:.2f} s" for layout in chosen))
    installation.power_on("db1")


def report(chosen: list[Layout]) -> int:
    by_name = {layout.name: layout for layout in chosen}
    by_name["HAProxy, health checks only"].target = 1.3 * statistics.median(by_name["DNS"].waits)
    print(f"Machine: {machine.machine()}. Runs: {len(chosen[0].waits)}.\n")
    print("| Layout | Longest wait, median | Maximum | Client errors |\n|---|--:|--:|--:|")
    missed = [layout for layout in chosen if layout.target and statistics.median(layout.waits) > layout.target]
    for layout in chosen:
        print(f"| {layout.name} | {statistics.median(layout.waits):.2f} s | {max(layout.waits):.2f} s | {layout.errors} |")
    for layout in chosen:
        if layout.target:
            machine.say(f"{layout.name}: target of {layout.target:.2g} s {'missed' if layout in missed else 'met'}")
    return 3 if missed else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/host-loss", description=__doc__)
    parser.add_argument("--binary", type=lambda path: Path(path).resolve(), default=BENCH.parent / "target/release/tanist")
    parser.add_argument("--runs", type=int, default=5)
    args = parser.parse_args()
    if os.getpid() != 1:
        parser.error("start this script with bench/host-loss")
    if args.runs < 1 or not args.binary.is_file():
        parser.error("--runs must be positive, and --binary must name a file")
    run("ip", "link", "set", "lo", "up")
    for private in ("/run/netns", "/dev/shm"):
        run("mount", "--mkdir", "-t", "tmpfs", "bench", private)
    directory = tempfile.mkdtemp(prefix="tanist-host-loss.", dir="/var/tmp")
    os.chmod(directory, 0o755)
    os.chdir(directory)
    try:
        installation = Installation(args.binary)
        for name in MEMBERS:
            installation.install_member(name)
        installation.install_application()
        chosen = layouts(installation)
        for _ in range(args.runs):
            measure(installation, chosen)
    except RuntimeError as error:
        sys.exit(f"bench: {error}. The logs are in {directory}")
    for name in MEMBERS:
        installation.power_off(name)
    shutil.rmtree(directory, ignore_errors=True)
    return report(chosen)


if __name__ == "__main__":
    sys.exit(main())
