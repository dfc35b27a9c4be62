"""A cluster with every kind of router, configured as in the guides. Files are in the current directory.

`lb` has two HAProxies, PgBouncer and `tanist steer`. `ns` has BIND, with the company's zone. The clients run on `app`,
beside a caching resolver. The members know each other from a hosts file, and all other hosts use DNS.
"""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import machine
from network import Network

MEMBERS = ("db1", "db2", "db3")
SPARE = "db4"
LIMIT_SECONDS = 90
LAG_MS_MAX = 2000
VIRTUAL_IPV6 = "fd86::100"
NAMED_OPTIONS = "pid-file none; session-keyfile none; dnssec-validation no; notify no; listen-on-v6 { none; };"
PGBOUNCER = """[pgbouncer]
listen_addr = *
listen_port = 7432
unix_socket_dir =
user = postgres
auth_type = scram-sha-256
auth_file = users
admin_users = shop
pool_mode = transaction
server_tls_sslmode = require
tcp_user_timeout = 2200
tcp_keepidle = 1
tcp_keepintvl = 1
server_login_retry = 0.2
dns_nxdomain_ttl = 1
%include tanist.ini
"""
STEER = """cluster = "{dir}/lb/proxy.toml"
[haproxy]
socket = "{dir}/steered.sock"
section = "shop_write"
[pgbouncer]
file = "{dir}/tanist.ini"
console = "host=127.0.0.1 port=7432 user=shop password=shop"
[dns]
zone = "db.test"
listen = ["0.0.0.0:53"]
name_servers = ["lb.shop.test"]
[dns_update]
server = "{ns}:53"
zone = "shop.test"
key_file = "{dir}/key"
"""


def run(*command: str | Path, text: str | None = None) -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} failed: {done.stderr}{done.stdout}")
    return done.stdout.strip()


def wait_until(holds: Callable[[], object], what: str, limit: float = LIMIT_SECONDS) -> None:
    deadline = time.monotonic() + limit
    last = ""
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except RuntimeError as error:
            last = f": {error}"
        time.sleep(0.3)
    raise RuntimeError(f"timed out waiting for {what}{last}")


class Installation:
    def __init__(self, binary: Path, haproxy: str) -> None:
        self.dir = Path.cwd()
        self.binary = shutil.copy(binary, self.dir / "tanist")
        self.haproxy = haproxy
        self.network = Network([*MEMBERS, SPARE, "lb", "ns", "app"])
        self.network.isolate()
        self.address = self.network.address
        self.virtual_ip = self.network.host.replace(".254", ".100")
        self.members: list[str] = []
        self.commands: dict[str, list[str | Path]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.write_hosts()
        resolvers = {"company": self.address["ns"], "steer": self.address["lb"], "cache": "127.0.0.1"}
        for name, address in resolvers.items():
            Path(f"{name}.resolv").write_text(f"nameserver {address}\n")
        run("mount", "--bind", "company.resolv", "/etc/resolv.conf")
        for number, host in enumerate(self.address, 1):
            self.on(host, "ip", "address", "add", f"fd86::{number}/64", "dev", "eth0", "nodad")
            self.on(host, "sysctl", "net.ipv6.conf.eth0.keep_addr_on_down=1", "net.ipv4.conf.eth0.promote_secondaries=0")

    def write_hosts(self) -> None:
        Path("hosts").write_text("".join(f"{self.address[name]} {name}.shop.test\n" for name in MEMBERS))

    def prefix(self, host: str, resolver: str = "company") -> list[str]:
        mount = "hosts /etc/hosts" if host.startswith("db") else f"{resolver}.resolv /etc/resolv.conf"
        return [*self.network.inside(host), "unshare", "--mount", "sh", "-c", f'mount --bind {mount} && exec "$@"', "-"]

    def on(self, host: str, *command: str | Path, text: str | None = None) -> str:
        return run(*self.prefix(host), *command, text=text)

    def tanist(self, *arguments: str, host: str = "db1") -> str:
        agents = ",".join(f"{name}.shop.test:8008" for name in MEMBERS)
        return self.on(host, self.binary, "--api", agents, "--token-file", "db1/etc/token", *arguments)

    def status(self, host: str = "db1") -> Any:
        return json.loads(self.tanist("status", "--json", host=host))

    def primary(self) -> str:
        return str(self.status()["leader"])

    def standby(self) -> str:
        primary = self.primary()
        return next(name for name in MEMBERS if name != primary)

    def sql(self, member: str, sql: str) -> str:
        return run("psql", "-XAtqh", self.dir / member / "data/run", "-U", "postgres", "-c", sql)

    def start(self, name: str, *command: str | Path) -> None:
        """Without a command, starts the process of this name again."""
        self.commands.setdefault(name, list(command))
        with open(f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(self.commands[name], stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait()

    def is_whole(self) -> bool:
        status = self.status()
        is_up = all(member["state"] in ("running", "streaming") for member in status["members"])
        return bool(status["writable"] and is_up and status["outlook"]["may_fail"] >= len(self.members) // 3)

    def switch_over(self, target: str) -> None:
        wait_until(lambda: self.tanist("switchover", "--to", target), f"a switchover to {target}")

    def power_off(self, member: str) -> None:
        self.network.cut(member)
        self.processes[member].kill()
        self.processes[member].wait()

    def power_on(self, member: str) -> None:
        for address in self.virtual_ip, VIRTUAL_IPV6:
            self.on(member, "ip", "address", "flush", "to", address)
        self.network.heal(member)
        self.start(member)

    def join_token(self, name: str) -> str:
        return str(json.loads(self.tanist("member", "add", name, "--json"))["token"])

    def install_member(self, name: str, address: str) -> None:
        how = ["join", "--token", self.join_token(name)] if self.members else ["init", "--name", name, "--cluster", "shop"]
        home = self.dir / name
        home.mkdir()
        self.on(name, self.binary, *how, "--address", address, "--dir", home / "etc", "--data-dir", home / "data",
                "--pg-bin", machine.bin_dir())
        file = home / "etc/tanist.toml"
        wildcards = iter(["*", "::"])  # for PostgreSQL, and for the proxy
        file.write_text(re.sub(r"(?m)^listen = \[.*", lambda _: f'listen = ["{next(wildcards)}"]', file.read_text()))
        with open(file, "a") as config:
            config.write(f'\n[virtual_ip]\ninterface = "eth0"\naddresses = ["{self.virtual_ip}/24", "{VIRTUAL_IPV6}/64"]\n')
            config.write("\n[first_start]\nmemory_mb = 0\nwal_volume_mb = 0\n")
        self.start(name, *self.prefix(name), "unshare", "--pid", "--ipc", "--kill-child", "--mount-proc",
                   self.binary, "run", "--config", home / "etc/tanist.toml")
        self.members.append(name)
        wait_until(lambda: len(self.status()["members"]) == len(self.members) and self.is_whole(), f"{name} to start")

    def install_name_servers(self) -> None:
        Path("key").touch(0o600)
        Path("key").write_text(run("tsig-keygen", "tanist"))
        records = "".join(f"{name} A {address}\n" for name, address in self.address.items() if name != SPARE)
        Path("zones").mkdir(0o777)
        Path("zones/shop").write_text(f"$TTL 5\n@ SOA ns hostmaster 1 3600 600 86400 5\n@ NS ns\n{records}")
        Path("named.conf").write_text(f"""include "{self.dir}/key"; controls {{ }};
            options {{ directory "{self.dir}/zones"; recursion no; {NAMED_OPTIONS} }};
            zone "shop.test" {{ type primary; file "shop"; update-policy {{ grant tanist zonesub ANY; }}; }};""")
        # With these forwarders only, the resolver asks no root server.
        Path("cache.conf").write_text(f"""controls {{ }};
            options {{ directory "{self.dir}/zones"; forward only; forwarders {{ {self.address["ns"]}; }}; {NAMED_OPTIONS} }};
            zone "db.test" {{ type forward; forward only; forwarders {{ {self.address["lb"]}; }}; }};""")
        self.start("named", *self.prefix("ns"), "named", "-g", "-n", "1", "-c", self.dir / "named.conf")
        self.start("cache", *self.prefix("app"), "named", "-g", "-n", "1", "-c", self.dir / "cache.conf")

    def company_record(self, name: str) -> str:
        return run("dig", "+short", f"@{self.address['ns']}", f"{name}.shop.test")

    def install_routers(self) -> None:
        self.sql("db1", "create role shop login password 'shop'")
        self.sql("db1", "create table writes (router text, at timestamptz); alter table writes owner to shop")
        self.tanist("settings", "set", f"proxy.pool.lag_ms_max={LAG_MS_MAX}")
        self.tanist("certs", "proxy", "lb", "--to", str(self.dir / "lb"))
        Path("tanist.ini").write_text(self.tanist("export", "pgbouncer") + "\n")
        Path("pgbouncer.ini").write_text(PGBOUNCER)
        Path("users").write_text('"shop" "shop"\n')
        Path("steer.toml").write_text(STEER.format(dir=self.dir, ns=self.address["ns"]))
        os.chmod("steer.toml", 0o600)
        for name, port in ("haproxy", 5000), ("steered", 5002):
            listeners = ["--write", f"*:{port}", "--read", f"*:{port + 1}", "--socket", f"{self.dir}/{name}.sock"]
            Path(f"{name}.cfg").write_text(self.tanist("export", "haproxy", *listeners, host="lb") + "\n")
            self.start(name, *self.prefix("lb"), self.haproxy, "-W", "-db", "-f", f"{name}.cfg")
        self.start("pgbouncer", *self.prefix("lb"), "pgbouncer", "pgbouncer.ini")
        self.start("steer", *self.prefix("lb"), self.binary, "steer", "--config", "steer.toml")

    def install(self) -> None:
        self.install_name_servers()
        for name in MEMBERS:
            self.install_member(name, f"{name}.shop.test")
        self.install_routers()
