"""Takes the applications through installation, concurrent use, a switchover and a failover. Start it with `run`."""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from applications import Application, Gitea, Pdo, Prefect, RequestFailed, Synapse, reserve_ports, wait_until
from relay import Relay

CLIENTS = 3
# The writes that each application must acknowledge before, and again after, the event of a phase.
WRITES = 30
PAUSE_S = 0.1
# docs/concepts/proxy.md lists these under "What clients see in a failover".
FAILOVER_SQLSTATES = {"40001", "08007", "57P01"}


class Cluster:
    def __init__(self, binary: str, directory: Path) -> None:
        self.binary = binary
        self.directory = directory

    def tanist(self, *arguments: str) -> str:
        return subprocess.check_output([self.binary, "--json", "--yes", *arguments], text=True)

    def playground(self, *arguments: str) -> Any:
        return json.loads(self.tanist("playground", *arguments, "--dir", str(self.directory)))

    def start(self) -> None:
        self.bin = os.environ["TANIST_TEST_PG_BIN"]
        details = self.playground("up", "--base-port", str(reserve_ports(30)), "--pg-bin", self.bin)
        os.environ["TANIST_API"] = ",".join(details["api"])
        os.environ["TANIST_TOKEN_FILE"] = details["token_file"]
        self.url = details["write_url"]
        self.proxy_port = details["proxies"][0]["write_port"]

    def create_database(self, name: str, password: str) -> None:
        # Synapse requires the C locale.
        sql = f"""CREATE ROLE {name} LOGIN PASSWORD '{password}';
            CREATE DATABASE {name} OWNER {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"""
        subprocess.run([f"{self.bin}/psql", "-Xq", "-vON_ERROR_STOP=1", self.url], input=sql, text=True, check=True)

    def primary(self) -> str | None:
        name: str | None = json.loads(self.tanist("status"))["leader"]
        return name

    @contextlib.contextmanager
    def primary_change(self) -> Iterator[str | None]:
        old = self.primary()
        yield old
        wait_until("a new primary", lambda: self.primary() not in (old, None))
        self.tanist("health", "cluster", "--wait", "5m")

    def kill_postmaster(self, name: str | None) -> None:
        nodes = {node["name"]: node for node in self.playground("status")["nodes"]}
        os.kill(nodes[name]["postmaster_pid"], signal.SIGKILL)


class Workload:
    """The clients of one application, and what it acknowledged and received."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self.name = application.name
        self.acknowledged: list[tuple[str, str]] = []
        self.errors: list[tuple[str, str]] = []
        self.failed_requests: list[str] = []
        self.problems: list[str] = []

    def install(self, cluster: Cluster) -> None:
        cluster.create_database(self.name, self.application.password)
        relay = Relay(cluster.proxy_port, lambda sqlstate, message: self.errors.append((sqlstate, message)))
        self.application.install(relay.server_address[1])

    def run_client(self, stop: threading.Event) -> None:
        while not stop.wait(PAUSE_S):
            text = secrets.token_hex(8)
            try:
                self.acknowledged.append((self.application.write(text), text))
            except RequestFailed as error:
                self.failed_requests.append(str(error))

    def check_errors(self, phase: str) -> None:
        errors, self.errors = self.errors, []
        failed, self.failed_requests = self.failed_requests, []
        print(f"{phase}: {self.name}: {len(self.acknowledged)} writes so far, {len(failed)} failed requests")
        for (sqlstate, message), count in Counter(errors).items():
            print(f"  {count} x {sqlstate} {message}")
            if not self.is_expected(phase, sqlstate):
                self.problems.append(f"{phase}: {sqlstate} {message}")
        if failed and (phase != "failover" or not errors):
            self.problems.append(f"{phase}: {failed[0]}")

    def is_expected(self, phase: str, sqlstate: str) -> bool:
        if phase != "failover":
            return False
        # See "The ID of the last insert" in docs/concepts/pooling.md.
        return sqlstate in FAILOVER_SQLSTATES or (self.name, sqlstate) == ("pdo", "55000")

    def check_data(self) -> None:
        # The restart keeps the application from answering out of its cache.
        self.application.restart()
        stored = list(self.application.read_all())
        if missing := set(self.acknowledged) - set(stored):
            self.problems.append(f"acknowledged writes are missing or have another ID: {sorted(missing)}")
        if len({text for _, text in stored}) != len(stored):
            self.problems.append("a write was stored twice")


def wait_for_progress(workloads: list[Workload]) -> None:
    targets = {workload: len(workload.acknowledged) + WRITES for workload in workloads}
    for workload, target in targets.items():
        wait_until(f"writes of {workload.name}", lambda: len(workload.acknowledged) >= target)  # noqa: B023


@contextlib.contextmanager
def phase(name: str, workloads: list[Workload]) -> Iterator[None]:
    try:
        yield
    finally:
        for workload in workloads:
            workload.check_errors(name)


@contextlib.contextmanager
def load(workloads: list[Workload]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(workloads) * CLIENTS) as pool:
        clients = [pool.submit(workload.run_client, stop) for workload in workloads * CLIENTS]
        try:
            wait_for_progress(workloads)
            yield
            wait_for_progress(workloads)
        finally:
            stop.set()
            for client in clients:
                client.result()


def run_phases(cluster: Cluster, workloads: list[Workload]) -> None:
    with phase("installation", workloads):
        for workload in workloads:
            workload.install(cluster)
    with phase("ordinary use", workloads), load(workloads):
        cluster.tanist("health", "cluster", "--wait", "5m")
    with phase("switchover", workloads), load(workloads), cluster.primary_change():
        cluster.tanist("switchover")
    with phase("failover", workloads), load(workloads), cluster.primary_change() as primary:
        cluster.kill_postmaster(primary)
    with phase("use after the failover", workloads), load(workloads):
        pass
    with phase("verification", workloads):
        for workload in workloads:
            workload.check_data()


def main(binary: str, gitea: str) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(os.environ["TANIST_TEST_DATA_DIR"])
    cluster = Cluster(binary, directory / "cluster")
    applications = [Pdo(directory), Gitea(directory, gitea), Synapse(directory), Prefect(directory)]
    workloads = [Workload(application) for application in applications]
    try:
        cluster.start()
        run_phases(cluster, workloads)
    finally:
        for application in applications:
            application.stop()
        cluster.playground("down")
    problems = [f"FAILED: {workload.name}: {problem}" for workload in workloads for problem in workload.problems]
    if problems:
        sys.exit("\n".join(problems))
    print("passed: no unexpected error, and every acknowledged write is stored once")


if __name__ == "__main__":
    main(*sys.argv[1:])
