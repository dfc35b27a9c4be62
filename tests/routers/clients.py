"""The routers of the table, with their clients, and what must hold for each."""

import itertools
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from installation import LAG_MS_MAX, VIRTUAL_IPV6, Installation, run, wait_until

HERE = Path(__file__).resolve().parent
RESUME_SECONDS_MAX = 30
# Beyond the limit on the lag: 2 s to miss a member, three health checks, and a cached DNS answer.
STALE_SECONDS_MAX = LAG_MS_MAX / 1000 + 6


@dataclass
class Router:
    name: str
    write_url: str
    read_url: str = ""
    resolver: str = "cache"

    def start(self, site: Installation) -> None:
        site.sql(site.primary(), f"insert into writes values ('{self.name}', now())")
        program = [sys.executable, str(HERE / "client.py")]
        if self.write_url.startswith("jdbc:"):
            program = ["java", "-XX:TieredStopAtLevel=1", "-Xmx32m", "-Dsun.net.inetaddr.ttl=1",
                       "-cp", ".:/usr/share/java/postgresql.jar", "RouterClient"]
        site.start(f"client-{self.name}", *site.prefix("app", self.resolver), "env", "PGPASSWORD=shop", *program,
                   self.write_url, self.read_url, self.name)

    def outcomes(self, kind: str, since: float) -> list[tuple[float, float]]:
        """The time of each, with the time of the newest write that a read saw."""
        rows = [line.split() for line in Path(f"client-{self.name}.log").read_text().split("\n")[:-1]]
        return [(float(row[1]), float(row[2])) for row in rows if row[:1] == [kind] and float(row[1]) > since]

    def wait_until_served(self, since: float) -> None:
        wait_until(lambda: len(self.outcomes("commit", since)) >= 4, f"writes through {self.name}", RESUME_SECONDS_MAX)
        if self.read_url:
            wait_until(lambda: self.outcomes("read", since), f"reads through {self.name}", RESUME_SECONDS_MAX)


class Clients:
    def __init__(self, site: Installation) -> None:
        def export(host: str, *options: str, driver: str = "libpq") -> str:
            return site.tanist("export", "libpq", "--user", "shop", "--driver", driver, "--host", host, *options)

        # Until then, the HAProxy that only polls may not have noticed a crash.
        self.unchecked_until = 0.0
        lb = site.address["lb"]
        plain = "postgresql://shop@{}/postgres?connect_timeout=2".format
        self.routers = [
            Router("haproxy", plain(f"{lb}:5000"), plain(f"{lb}:5001")),
            Router("haproxy-steered-jdbc", f"jdbc:postgresql://{lb}:5002/postgres?user=shop&tcpKeepAlive=true"),
            Router("pgbouncer", plain(f"{lb}:7432")),
            Router("dns", export("primary.db.test:6432", "--proxy"), plain("replica.db.test"), resolver="steer"),
            Router("dns-cached-jdbc", export("primary.db.test:6432", "--proxy", driver="jdbc")),
            Router("dns-update", export("primary.shop.test:5432", "--short-timeouts"), plain("replica.shop.test")),
            Router("virtual-ip", export(f"[{VIRTUAL_IPV6}]:6432", "--proxy")),
            Router("virtual-ip-jdbc", export(f"{site.virtual_ip}:6432", "--proxy", driver="jdbc")),
        ]
        # A client that waits for a reply learns only from a keepalive that its router has given it up.
        site.on("app", "sysctl", *(f"net.ipv4.tcp_keepalive_{key}" for key in ("time=10", "intvl=5", "probes=30")))
        run("javac", "-d", ".", HERE / "RouterClient.java")
        for router in self.routers:
            router.start(site)

    def wait_until_served(self, but: str = "") -> None:
        since = time.time()
        for router in self.routers:
            if router.name != but:
                router.wait_until_served(since)

    def faults(self, since: float) -> list[str]:
        """The writes that reached a standby, and the reads that missed old commits."""
        commits = [at for router in self.routers for at, _ in router.outcomes("commit", 0)]
        found = []
        for router in self.routers:
            if router.outcomes("standby", max(since, self.unchecked_until) if router.name == "haproxy" else since):
                found.append(f"a write through {router.name} reached a standby")
            # A commit follows its update by a moment, or by as long as a lock delayed the reply.
            ages = [at - commit for at, seen in router.outcomes("read", since) if at - seen > STALE_SECONDS_MAX
                    for commit in commits if seen + 1 < commit < at - STALE_SECONDS_MAX]
            if ages:
                found.append(f"a read through {router.name} missed a commit that was {max(ages):.0f} s old")
        return found

    def longest_waits(self, since: float) -> str:
        waits = []
        for router in self.routers:
            times = [since, *(at for at, _ in router.outcomes("commit", since))]
            waits.append(f"{router.name} {max(b - a for a, b in itertools.pairwise(times)):.1f} s")
        return ", ".join(waits)
