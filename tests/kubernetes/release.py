"""The release `shop`, as its administrator and its applications see it."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psycopg
import yaml
from namespace import Namespace
from stage import STAGE, TIMEOUT_SECONDS, attempt, wait_until
from writer import Writer

CHART = STAGE / "versions/current/helm/tanist"
RELEASED_CHART = STAGE / "versions/released/helm/tanist"
# Transactions per connection, for each client. A proxy that is replaced closes long sessions.
SHORT_SESSIONS = [1, 1]
MIXED_SESSIONS = [1, 1_000_000]
# What Helm does without --wait.
NO_WAIT = "--wait=hookOnly"

Values = dict[str, Any]


class Release:
    def __init__(self) -> None:
        self.namespace = Namespace()
        self.kubectl = self.namespace.kubectl
        self.service = f"shop.{self.namespace.name}.svc.cluster.local"
        self.chart = CHART
        self.values: Values = yaml.safe_load(Path(__file__).with_name("values.yaml").read_text())
        self.writer = Writer(self.connect, pause_seconds=0.2)

    def helm(self, values: Values, *options: str, chart: Path | None = None) -> Any:
        """Installs or upgrades the release with exactly these values, and returns the finished process."""
        (STAGE / "values.json").write_text(json.dumps(values))
        options = (f"--namespace={self.namespace.name}", "--wait", f"--timeout={TIMEOUT_SECONDS - 10}s", *options)
        return attempt("helm", "upgrade", "--install", "shop", chart or self.chart, "--values=values.json", *options)

    def install(self, changes: Values) -> None:
        self.upgrade(changes)
        self.wait_until_healthy()
        with self.connect() as connection:
            connection.execute("create table rows (id bigint primary key)")

    def upgrade(self, changes: Values, *options: str) -> None:
        self.values = merge(self.values, changes)
        result = self.helm(self.values, *options)
        assert result.returncode == 0, f"Helm failed with {changes}:\n{result.stderr}"

    def replace_image(self, image: str, *options: str) -> None:
        self.upgrade({"image": image}, *options)
        assert {pod["spec"]["containers"][0]["image"] for pod in self.pods().values()} == {image}
        self.wait_until_healthy()

    def check_refused(self, changes: Values, *named: str, wait: str = "--wait") -> None:
        with self.keeping_pods():
            result = self.helm(merge(self.values, changes), wait)
            assert result.returncode != 0, f"Helm accepted {changes}"
            printed = result.stdout + result.stderr
            assert all(words in printed for words in named), f"the refusal does not name {named}:\n{printed}"

    def pods(self, components: str = "members,proxies") -> dict[str, Any]:
        """Omits pods that are terminating."""
        pods = self.namespace.get("pods", "-l", f"app.kubernetes.io/component in ({components})")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def addresses(self, component: str) -> list[str]:
        return [pod["status"]["podIP"] for pod in self.pods(component).values()]

    @contextmanager
    def keeping_pods(self, components: str = "members,proxies") -> Iterator[None]:
        """Fails if a pod is added, deleted or replaced, or a container restarts."""

        def identities() -> set[tuple[str, str, int]]:
            return {(name, pod["metadata"]["uid"], restarts(pod)) for name, pod in self.pods(components).items()}

        before = identities()
        yield
        assert identities() == before, f"pods changed: {identities() ^ before}"

    def tanist(self, *arguments: str, member: str = "shop-0") -> str:
        return self.kubectl("exec", member, "--", "tanist", *arguments).strip()

    def show(self, parameter: str) -> set[str]:
        """Returns the values that are in force on the members."""
        return {self.query(f"show {parameter}", address, 5432) for address in self.addresses("members")}

    def status(self) -> Any:
        """Waits for the status of a writable primary."""
        status = None

        def is_known() -> bool:
            nonlocal status
            status = self.read_status()
            return status is not None

        wait_until("a primary is writable", is_known)
        return status

    def read_status(self) -> Any:
        for name in self.member_names():
            try:
                host = f"{name}.shop-members.{self.namespace.name}.svc.cluster.local"
                status = json.loads(fetch(host, 8008, "/v1/status"))
            except OSError:
                continue
            if status["leader"] == name and status["writable"]:
                return status
        return None

    def member_names(self) -> list[str]:
        return [f"shop-{ordinal}" for ordinal in range(self.values["members"].get("replicas", 3))]

    def primary(self) -> str:
        return str(self.status()["leader"])

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            status = self.status()
            if status["outlook"]["may_fail"] < 1:
                return False
            serving = {m["name"] for m in status["members"] if m["state"] == "streaming"} | {status["leader"]}
            if serving != set(self.member_names()):
                return False
            ready = {name: is_ready(pod) for name, pod in self.pods().items()}
            return serving <= ready.keys() and all(ready.values())

        wait_until("all pods are ready, all standbys stream and a failure is tolerated", is_healthy)

    def wait_until_backed_up(self) -> None:
        wait_until("a backup exists", lambda: (self.status().get("backups") or {}).get("last_backup"))

    def connect(self, host: str | None = None, port: int = 6432) -> Any:
        """Without `host`, connects through the Service."""
        password = self.namespace.secrets["app-password"]
        return psycopg.connect(host=host or self.service, port=port, user="app", password=password, connect_timeout=60)

    def query(self, statement: str, host: str | None = None, port: int = 6432) -> Any:
        with self.connect(host, port) as connection:
            return connection.execute(statement).fetchone()[0]

    def check_rows(self) -> None:
        """Every proxy accepts a write, and every member has all acknowledged rows."""
        for address in self.addresses("proxies"):
            with self.connect(address) as connection:
                self.writer.insert(connection)
        has_last_row = f"select count(*) from rows where id = {max(self.writer.acknowledged)}"
        for address in self.addresses("members"):
            wait_until(f"{address} has the last row", lambda: self.query(has_last_row, address, 5432))  # noqa: B023
            lost = self.writer.acknowledged - set(self.query("select array_agg(id) from rows", address, 5432))
            assert not lost, f"{address} lost acknowledged rows: {sorted(lost)}"


def fetch(host: str, port: int, path: str) -> str:
    with urlopen(f"http://{host}:{port}{path}", timeout=5) as response:
        return str(response.read().decode())


def is_ready(pod: Any) -> bool:
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def restarts(pod: Any) -> int:
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))


def merge(values: Values, changes: Values) -> Values:
    """A change to None removes the key."""
    merged = dict(values)
    for key, change in changes.items():
        merged[key] = merge(values.get(key, {}), change) if isinstance(change, dict) else change
    return {key: value for key, value in merged.items() if value is not None}
