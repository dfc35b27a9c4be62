"""A mock agent on loopback, for what a new playground lacks: long member names and a day of history."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

AGENT = Path(__file__).resolve().parents[2] / "crates/agent"
# The second name has the maximum length, 40 characters.
NAMES = ["pg-prod-eu-central-1a-db-node-01", "pg-prod-eu-central-1b-warehouse-node-002", "pg-prod-eu-central-1c-db-node-03"]
OLD_PRIMARY, PRIMARY, OLDER_VERSION = NAMES
NOTE = "zone eu-central-1a, priority 5, pending restart for max_connections, shared_buffers, shared_preload_libraries"
HOUR_MS = 3_600_000
FAILOVER_MS = int(time.time() // 60) * 60_000 - 9 * HOUR_MS
Json = dict[str, object]


def status(address: str) -> Json:
    common = {"api": address, "standing": "voter", "lag_bytes": 0, "postgres": ""}
    primary: Json = {"role": "leader", "state": "running"}
    standby: Json = {"role": "standby", "state": "streaming", "sync": True, "note": NOTE}
    return {
        "cluster": "orders",
        "term": 2,
        "phase": "open",
        "leader": PRIMARY,
        "since_ms": FAILOVER_MS,
        "writable": True,
        "durability": "quorum",
        "sync": {"names": [OLD_PRIMARY, OLDER_VERSION], "acks": 1},
        "members": [{"name": name, **common, **(primary if name == PRIMARY else standby)} for name in NAMES],
        "problems": [],
        "outlook": {"may_fail": 1, "successor": OLD_PRIMARY, "words": "Tolerates 1 host failure."},
    }


def backups() -> Json:
    archived_ms = FAILOVER_MS + 7 * HOUR_MS
    return {"backups": {"last_backup_ms": FAILOVER_MS + 6 * HOUR_MS, "last_archived_ms": archived_ms, "last_verified_ms": None}}


def verified(host: str) -> Json:
    members = status(host)["members"]
    assert isinstance(members, list)
    first, *others = members
    return {"members": [first | {"verified_ms": FAILOVER_MS + 5 * HOUR_MS}, *others]}


def applications() -> Json:
    who = {"user": "<b>shop</b>", "database": "orders", "on_primary": True}
    counts = {"clients": 40, "active": 20, "waiting": 12, "servers": 20}
    pin = {**who, "clients": 2, "application": "report", "reason": "has a temporary table"}
    proxy = {"name": "app1", "listens": "10.0.0.9:6432", "wait_ms": 300, "pinned": 2, **counts}
    return {
        "proxies": [{**proxy, "pools": [{**who, **counts}], "pins": [pin]}],
        "member_proxies": [{"name": OLDER_VERSION, "listens": "10.0.0.3:6432"}],
        "operations": [{"kind": "backup", "step": "running", "detail": "copying files, 40%"}],
    }


def events(older: bool) -> list[Json]:
    rows = [
        (-20 * HOUR_MS, 1, "opened", OLD_PRIMARY, "Cluster created"),
        (0, 2, "failure", OLD_PRIMARY, None),
        (900, 2, "opened", PRIMARY, f"Failover to {PRIMARY}"),
        (2000, 2, "rule", None, None),
        *([] if older else [(6 * HOUR_MS, 2, "backup", None, "Backup completed" + ", with a warning" * 20 + " at the end")]),
    ]
    return [
        {"at_ms": FAILOVER_MS + ms, "term": term, "revision": n, "by": PRIMARY, "mark": mark, "node": node}
        | {"what": f"event {n}", **({"summary": summary} if summary and not older else {})}
        for n, (ms, term, mark, node, summary) in enumerate(rows, 1)
    ]


def window(name: str, step_ms: int, length: int) -> Json:
    """Steady load, an outage and a lag peak at the failover, and a later partition of the old primary."""
    end_ms = int(time.time() * 1000) // step_ms * step_ms
    times = range(end_ms - (length - 1) * step_ms, end_ms + 1, step_ms)
    load = [100 + at // step_ms % 17 for at in times]
    as_primary = [n if (at >= FAILOVER_MS) == (name == PRIMARY) else None for at, n in zip(times, load)]
    outages = [FAILOVER_MS] if name == PRIMARY else [FAILOVER_MS, FAILOVER_MS + HOUR_MS]
    lag = [400 << 20 if at == FAILOVER_MS else 500 for at in times]
    return {
        "start_ms": times[0],
        "step_ms": step_ms,
        "not_writable": [int(at in outages) for at in times],
        "commits_per_second": as_primary,
        "commit_wait_ms": as_primary,
        "rows_read_per_second": load,
        "sessions": load,
        "wal_bytes_per_second": load,
        "replay_lag_bytes": {OLD_PRIMARY: load, OLDER_VERSION: lag},
    }


@contextmanager
def mock_agent(older: bool) -> Iterator[str]:
    """Yields the dashboard's URL. With `older`, there are no summaries, recorded samples or backups."""
    stopped = threading.Event()

    class Handler(SimpleHTTPRequestHandler):
        def log_message(self, format: str, *args: object) -> None:
            pass

        def translate_path(self, path: str) -> str:
            return str(AGENT / "ui" / (Path(path).name or "index.html"))

        def begin(self, content_type: str) -> None:
            self.send_response(200)
            self.send_header("Content-Type", content_type)
            self.end_headers()

        def event(self, name: str, content: object) -> None:
            self.wfile.write(f"event: {name}\ndata: {json.dumps(content)}\n\n".encode())

        def stream(self) -> None:
            self.begin("text/event-stream")
            self.event("agent", {"node": OLD_PRIMARY, "at_ms": time.time() * 1000, "page": 1})
            host = self.headers["Host"]
            self.event("status", status(host) | ({} if older else backups() | applications() | verified(host)))
            self.event("history", events(older))
            while not stopped.wait(1):
                self.event("drill", None)

        def samples(self, name: str) -> None:
            self.begin("application/json")
            sizes = [] if older or name == OLDER_VERSION else [(5000, 180), (60_000, 1440)]
            self.wfile.write(json.dumps({"windows": [window(name, *size) for size in sizes]}).encode())

        def do_GET(self) -> None:
            with suppress(ConnectionError):
                if self.path == "/v1/events":
                    self.stream()
                elif self.path.endswith("/vitals/history"):
                    self.samples(self.path.split("/")[3])
                else:
                    super().do_GET()

    class Server(ThreadingHTTPServer):
        # The browser requests the scripts all at once.
        request_queue_size = 32

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            stopped.set()
            server.shutdown()
