"""How each application is configured, installed and used. All listen on loopback, with telemetry off."""

import abc
import contextlib
import http.client
import itertools
import json
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

TIMEOUT_S = 300


class RequestFailed(Exception):
    """An application answered with an HTTP error, or not at all."""


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


def reserve_ports(count: int) -> int:
    return int(subprocess.check_output(["tools/reserve-ports", str(count)]))


class Application(abc.ABC):
    """A web server whose role and database have its name."""

    def __init__(self, parent: Path) -> None:
        self.name = type(self).__name__.lower()
        self.password = secrets.token_hex()
        self.port = reserve_ports(1)
        self.directory = parent / self.name
        self.directory.mkdir()
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "PGSSLMODE": "disable"}
        self.headers = {"Content-Type": "application/json"}
        self.user: str | None = None
        self.processes: list[subprocess.Popen[bytes]] = []

    @abc.abstractmethod
    def install(self, database_port: int) -> None:
        """Creates the schema and starts the server."""

    @abc.abstractmethod
    def write(self, text: str) -> str:
        """Stores an item and returns its ID."""

    @abc.abstractmethod
    def read_all(self) -> Iterator[tuple[str, str]]:
        """Yields the ID and text of every item."""

    def spawn(self, *command: str, stdout: int | None = None) -> subprocess.Popen[bytes]:
        with (self.directory / "output.log").open("ab") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, user=self.user, start_new_session=True,
                stdin=subprocess.DEVNULL, stdout=stdout or log, stderr=log,
            )
        self.processes.append(process)
        return process

    def run(self, *command: str) -> str:
        process = self.spawn(*command, stdout=subprocess.PIPE)
        output = process.communicate(timeout=TIMEOUT_S)[0].decode()
        assert process.returncode == 0, f"{command} failed: {output}"
        return output

    def serve(self, health_path: str, *command: str) -> None:
        self.serve_arguments = (health_path, *command)
        process = self.spawn(*command)

        def is_ready() -> bool:
            assert process.poll() is None, f"{self.name} exited with status {process.returncode}"
            with contextlib.suppress(RequestFailed):
                self.request("GET", health_path)
                return True
            return False

        wait_until(f"{self.name} to start", is_ready)

    def restart(self) -> None:
        self.stop()
        self.serve(*self.serve_arguments)

    def stop(self) -> None:
        for process in self.processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def request(self, method: str, path: str, body: object = None) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as connection:
            try:
                connection.request(method, path, None if body is None else json.dumps(body), self.headers)
                response = connection.getresponse()
                content = response.read()
            except (OSError, http.client.HTTPException) as error:
                raise RequestFailed(f"{method} {path}: {error}") from error
        if response.status >= 300:
            raise RequestFailed(f"{method} {path}: {response.status} {content[:200]!r}")
        return json.loads(content)


class Pdo(Application):
    """Inserts rows from four PHP processes, which return lastInsertId()."""

    def install(self, database_port: int) -> None:
        self.environment |= {
            "NOTES_DSN": f"pgsql:host=127.0.0.1;port={database_port};dbname=pdo;user=pdo;password={self.password}",
            "PHP_CLI_SERVER_WORKERS": "4",
        }
        script = Path(__file__).resolve().with_name("notes.php")
        self.serve("/health", "php", "-d", "display_errors=0", "-d", "log_errors=1",
                   "-S", f"127.0.0.1:{self.port}", str(script))
        self.request("POST", "/install")

    def write(self, text: str) -> str:
        return str(self.request("POST", "/insert", text))

    def read_all(self) -> Iterator[tuple[str, str]]:
        for key, text in self.request("GET", "/notes"):
            yield str(key), text


class Gitea(Application):
    """Opens issues in one repository, through Go's lib/pq."""

    ISSUES = "/api/v1/repos/alice/shop/issues"

    def __init__(self, parent: Path, binary: str) -> None:
        super().__init__(parent)
        # Gitea refuses to run as root, and other users cannot read root's cache.
        shutil.copy(binary, self.directory / "gitea")
        if os.geteuid() == 0:
            self.user = "nobody"
            shutil.chown(self.directory, self.user)

    def install(self, database_port: int) -> None:
        config = self.directory / "app.ini"
        config.write_text(f"""
            [database]
            DB_TYPE = postgres
            HOST = 127.0.0.1:{database_port}
            NAME = gitea
            USER = gitea
            PASSWD = {self.password}
            [server]
            HTTP_ADDR = 127.0.0.1
            HTTP_PORT = {self.port}
            DISABLE_SSH = true
            OFFLINE_MODE = true
            [security]
            INSTALL_LOCK = true
            [cron.update_checker]
            ENABLED = false
        """)
        if self.user:
            shutil.chown(config, self.user)
        gitea = ("./gitea", "--work-path", str(self.directory), "--config", str(config))
        self.run(*gitea, "migrate")
        self.run(*gitea, "admin", "user", "create", "--username", "alice", "--password", self.password,
                 "--email", "alice@example.com", "--must-change-password=false")
        token = self.run(*gitea, "admin", "user", "generate-access-token", "--username", "alice", "--raw")
        self.headers["Authorization"] = f"token {token.split()[-1]}"
        self.serve("/api/healthz", *gitea, "web")
        self.request("POST", "/api/v1/user/repos", {"name": "shop"})

    def write(self, text: str) -> str:
        return str(self.request("POST", self.ISSUES, {"title": text})["number"])

    def read_all(self) -> Iterator[tuple[str, str]]:
        pages = itertools.count(1)
        while issues := self.request("GET", f"{self.ISSUES}?page={next(pages)}"):
            for issue in issues:
                yield str(issue["number"]), issue["title"]


class Synapse(Application):
    """Sends messages to one room, through psycopg2."""

    API = "/_matrix/client/v3"

    def install(self, database_port: int) -> None:
        database = {"host": "127.0.0.1", "port": database_port, "user": "synapse", "password": self.password}
        listener = {"bind_addresses": ["127.0.0.1"], "port": self.port, "type": "http"}
        (self.directory / "homeserver.yaml").write_text(json.dumps({
            "server_name": "localhost",
            "database": {"name": "psycopg2", "args": database},
            "listeners": [{**listener, "resources": [{"names": ["client"]}]}],
            "report_stats": False,
            "trusted_key_servers": [],
            "federation_domain_whitelist": [],
            "signing_key_path": "signing.key",
            "enable_registration": True,
            "enable_registration_without_verification": True,
            "rc_message": {"per_second": 1000, "burst_count": 1000},
        }))
        self.serve("/_matrix/client/versions", "synapse_homeserver", "--config-path", "homeserver.yaml")
        account = {"username": "alice", "password": self.password, "auth": {"type": "m.login.dummy"}}
        token = self.request("POST", f"{self.API}/register", account)["access_token"]
        self.headers["Authorization"] = f"Bearer {token}"
        room = self.request("POST", f"{self.API}/createRoom", {})["room_id"]
        self.room = f"{self.API}/rooms/{room}"
        # A user's first messages all update one row at REPEATABLE READ, so PostgreSQL would fail concurrent ones.
        self.write("hello")

    def write(self, text: str) -> str:
        message = {"msgtype": "m.text", "body": text}
        return str(self.request("PUT", f"{self.room}/send/m.room.message/{text}", message)["event_id"])

    def read_all(self) -> Iterator[tuple[str, str]]:
        position = ""
        while True:
            page = self.request("GET", f"{self.room}/messages?dir=b&limit=100{position}")
            for event in page["chunk"]:
                if event["type"] == "m.room.message":
                    yield event["event_id"], event["content"]["body"]
            if "end" not in page:
                return
            position = f"&from={page['end']}"


class Prefect(Application):
    """Creates flow runs, through SQLAlchemy and asyncpg. Its server also uses LISTEN."""

    def install(self, database_port: int) -> None:
        url = f"postgresql+asyncpg://prefect:{self.password}@127.0.0.1:{database_port}/prefect"
        self.environment |= {
            "PREFECT_SERVER_DATABASE_CONNECTION_URL": url,
            "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
            "PREFECT_SERVER_UI_ENABLED": "false",
            "DO_NOT_TRACK": "1",
        }
        self.serve("/api/health", "prefect", "server", "start", "--host", "127.0.0.1", "--port", str(self.port))
        self.flow = self.request("POST", "/api/flows/", {"name": "shop"})["id"]

    def write(self, text: str) -> str:
        return str(self.request("POST", "/api/flow_runs/", {"flow_id": self.flow, "name": text})["id"])

    def read_all(self) -> Iterator[tuple[str, str]]:
        offsets = itertools.count(0, 100)
        while runs := self.request("POST", "/api/flow_runs/filter", {"offset": next(offsets), "limit": 100}):
            for run in runs:
                yield run["id"], run["name"]
