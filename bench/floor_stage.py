"""The floor: plain servers with quorum commit, failed over by the script that causes the fault.

There is no detection, consensus or proxy. Slots and connections, including those of the probe, exist before the
fault, and the script starts no program and syncs no file while writes are down. It loses no acknowledged write.
"""

import os
import secrets
import shutil
import signal
import subprocess
import threading
from pathlib import Path
from typing import Any

import processes
import psycopg2
from network import Network
from probe import CLIENTS, answer, cut_off

LIMIT_SECONDS = 600
POLL_SECONDS = 0.002
# More than the longest WAL record of the workload.
RECORD_BYTES_MAX = 128 << 10
# The settings of a Tanist playground that affect speed. Patroni gets them too.
WAL_SEGMENT_MB = 4
PARAMETERS = {
    "max_connections": "200", "max_wal_senders": "24", "max_replication_slots": "24", "wal_log_hints": "on",
    "max_wal_size": "1GB", "min_wal_size": "80MB", "wal_keep_size": "128MB", "max_slot_wal_keep_size": "4GB",
    "recovery_init_sync_method": "syncfs", "wal_retrieve_retry_interval": "100ms",
    "wal_receiver_status_interval": "1s", "wal_receiver_timeout": "5s",
}


def node_names(members: int) -> tuple[str, ...]:
    return tuple(f"f{number + 1}" for number in range(members))


class FloorStage:
    """Each fault method returns when the successor has been promoted."""

    product, settings = "floor", "scripted"
    copies = 0

    def __init__(self, folder: str, isolate: bool, shared_buffers: str, members: int = 3) -> None:
        self.nodes = self.databases = node_names(members)
        self.dir = Path(folder, "floor")
        self.network = Network(self.nodes)
        self.ports = dict(zip(self.nodes, processes.free_ports(len(self.nodes))))
        self.password = secrets.token_hex(16)
        self.primary = self.nodes[0]
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.control: dict[str, Any] = {}
        self.spare: dict[str, list[Any]] = {}
        self.clients: list[Any] = []
        self.writable = threading.Event()
        self.writable.set()
        self.crashed = False
        self.rewinds = 0
        try:
            if isolate:
                self.network.isolate()
            self._create(shared_buffers)
        except BaseException:
            self.close()
            raise

    def _create(self, shared_buffers: str) -> None:
        self.dir.mkdir(0o700)
        processes.owned_by_server_user(self.dir)
        first = self.primary
        self.write("password", self.password)
        self._run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                  "-subj", "/CN=floor", "-keyout", "server.key", "-out", "server.crt")
        self._run("initdb", "-D", first, "-U", "postgres", "--pwfile=password", "--auth=scram-sha-256",
                  "--locale=C.UTF-8", "--data-checksums", f"--wal-segsize={WAL_SEGMENT_MB}")
        settings = PARAMETERS | {
            "shared_buffers": shared_buffers, "restart_after_crash": "off", "unix_socket_directories": "",
            "ssl": "on", "ssl_cert_file": "../server.crt", "ssl_key_file": "../server.key",
            "synchronous_standby_names": f"ANY 1 ({', '.join(self.nodes)})", "include_if_exists": "upstream.conf"}
        self.write(f"{first}/postgresql.conf", "".join(f"{key} = '{value}'\n" for key, value in settings.items()))
        self.write(f"{first}/pg_hba.conf", "hostssl all,replication all all scram-sha-256\n")
        self._start(first)
        for name in self._others(first):
            self._run("pg_basebackup", "-D", name, "-d", self._address(first), "-c", "fast", "-C", "-S", name)
            self._start(name)
        processes.wait_until(self.is_healthy, LIMIT_SECONDS, "plain servers healthy")

    def write(self, name: str, text: str) -> None:
        """Creates a private file of the server's user."""
        path = self.dir / name
        # ext4 would flush a file that is truncated and rewritten.
        path.unlink(missing_ok=True)
        path.touch(0o600)
        with path.open("a") as file:
            file.write(text)
        processes.owned_by_server_user(path)

    def _run(self, *command: str) -> None:
        with open(self.dir / "tools.log", "ab") as log:
            # Linux can share CPU time by session, and the probe uses up the share of this script.
            subprocess.run(processes.as_server_user(list(command)), cwd=self.dir, env=self._environment(), check=True,
                           stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=LIMIT_SECONDS,
                           start_new_session=True)

    def _environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"], "PGPASSWORD": self.password}

    def spawn(self, name: str, *command: str) -> None:
        """Starts a process that `close` ends."""
        self.running[name] = processes.start(self.network.inside(name) + processes.as_server_user(list(command)),
                                             self.dir / f"{name}.log", cwd=self.dir, env=self._environment())

    def _start(self, name: str) -> None:
        if name != self.primary:
            self.write(f"{name}/standby.signal", "")
            self._follow(name, self.primary)
        self.spawn(name, "postgres", "-D", name, "-h", self.network.address[name], "-p", str(self.ports[name]))

        def ready() -> bool:
            if self.running[name].poll() is not None:
                raise RuntimeError(f"{name} exited during startup")
            try:
                return bool(answer(self.server_dsn(name), "select 1"))
            except psycopg2.OperationalError:
                return False

        processes.wait_until(ready, LIMIT_SECONDS, f"{name} accepts connections", 0.05)

    def _follow(self, name: str, upstream: str | None, urgent: bool = False) -> None:
        text = "wal_retrieve_retry_interval = '5ms'\n" if urgent else ""
        if upstream:
            text += f"primary_conninfo = '{self._address(upstream)} application_name={name}'\n"
            text += f"primary_slot_name = '{name}'\n"
        self.write(f"{name}/upstream.conf", text)
        if name in self.running:
            self.running[name].send_signal(signal.SIGHUP)

    def _others(self, name: str) -> list[str]:
        return [other for other in self.nodes if other != name]

    def _address(self, name: str) -> str:
        return f"host={self.network.address[name]} port={self.ports[name]} user=postgres dbname=postgres"

    def server_dsn(self, name: str) -> str:
        return f"{self._address(name)} password={self.password} connect_timeout=10"

    @property
    def dsn(self) -> str:
        return self.server_dsn(self.primary)

    def leader(self) -> str:
        return self.primary

    def is_healthy(self) -> bool:
        query = "select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'"
        return bool(answer(self.dsn, query)[0] == len(self.nodes) - 1)

    def _open(self, name: str) -> Any:
        connection = psycopg2.connect(self.server_dsn(name))
        connection.autocommit = True
        return connection

    def _ask(self, name: str, query: str) -> Any:
        with self.control[name].cursor() as cursor:
            cursor.execute(query)
            return cursor.fetchone()[0]

    def prepare(self) -> None:
        """Makes all standbys ready to take over."""
        standbys = self._others(self.primary)
        self.clients = []
        self.control = {name: self._open(name) for name in standbys}
        self.spare = {name: [self._open(name) for _ in range(CLIENTS)] for name in standbys}
        redo = answer(self.dsn, "select redo_lsn from pg_control_checkpoint()")[0]
        for name in standbys:
            self._follow(name, self.primary)
            self._ask(name, "select count(*) from pg_stat_wal_receiver")  # Fills the catalog caches.
            self._ask(name, "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots")
            for other in self._others(name):
                self._ask(name, f"select pg_create_physical_replication_slot('{other}', true)")
            # A new slot retains WAL from the last restartpoint, which can be much older than a rewind needs.
            self._ask(name, f"select count(pg_replication_slot_advance(slot_name, '{redo}')) "
                            f"from pg_replication_slots where restart_lsn < '{redo}'")

    def connect(self) -> Any:
        """A connection for the probe. During a failover, waits for the promotion."""
        self.writable.wait(LIMIT_SECONDS)
        spare = self.spare.get(self.primary)
        connection = spare.pop() if spare else self._open(self.primary)
        self.clients.append(connection)
        return connection

    def _wait(self, name: str, query: str) -> None:
        processes.wait_until(lambda: self._ask(name, query), LIMIT_SECONDS, f"{name}: {query}", POLL_SECONDS)

    def _promote(self, planned: bool) -> None:
        """Promotes the standby with the most WAL. One other attaches to it meanwhile, and any more afterward."""
        self.crashed = not planned
        if not planned:
            for name in self.control:
                self._follow(name, None, urgent=True)
        for name in self.control:
            self._wait(name, "select count(*) = 0 from pg_stat_wal_receiver where status = 'streaming'")
        position = ("select array[greatest(pg_last_wal_receive_lsn(), replayed) - '0/0', replayed - '0/0'] "
                    "from pg_last_wal_replay_lsn() replayed")
        *later, follower, successor = sorted(self.control, key=lambda name: self._ask(name, position))
        self._ask(successor, "select pg_promote(false)")
        if planned:
            self._follow(successor, None, urgent=True)
        self._follow(follower, successor, urgent=True)
        self._wait(successor, "select not pg_is_in_recovery()")
        self.primary = successor
        self.writable.set()
        if later:
            end = self._ask(successor, "select pg_current_wal_flush_lsn()")
            self._wait(successor, f"select bool_or(flush_lsn >= '{end}') from pg_stat_get_wal_senders()")
        for name in later:
            self._follow(name, successor)

    def switchover(self) -> None:
        # The second checkpoint writes what changed during the first, leaving little for the shutdown.
        for _ in range(2):
            answer(self.dsn, "checkpoint")
        self.writable.clear()
        self.running[self.primary].send_signal(signal.SIGINT)
        self._promote(planned=True)

    def _fail_over(self) -> None:
        for connection in self.clients:
            cut_off(connection)
        self._promote(planned=False)

    def kill_postmaster(self, name: str) -> None:
        self.writable.clear()
        self.running[name].kill()
        self._fail_over()

    def kill_node(self, name: str) -> None:
        pids = processes.working_in(self.dir / name)
        # On a busy machine the signals take long to send, and the failover need not wait for them.
        killer = threading.Thread(target=lambda: [processes.send(pid, signal.SIGKILL) for pid in pids])
        self.writable.clear()
        killer.start()
        self._fail_over()
        killer.join()

    def cut(self, name: str) -> None:
        self.writable.clear()
        self.network.cut(name)
        self._fail_over()

    def heal(self, name: str) -> None:
        self.running[name].send_signal(signal.SIGQUIT)
        self.network.heal(name)

    def _may_have_diverged(self, name: str) -> bool:
        """False if the stopped server has no WAL record beyond the point at which the primary was promoted."""
        history = max((self.dir / self.primary / "pg_wal").glob("*.history"))
        timeline, fork = history.read_text().strip().splitlines()[-1].split()[:2]
        # Recovery can get stuck at a record whose rest belongs in the next segment.
        if -int(fork.split("/")[1], 16) % (WAL_SEGMENT_MB << 20) < RECORD_BYTES_MAX:
            return True
        dump = subprocess.run(["pg_waldump", "-p", f"{name}/pg_wal", "-t", timeline, "-s", fork, "-n", "1"],
                              cwd=self.dir, env=self._environment(), capture_output=True, timeout=LIMIT_SECONDS,
                              start_new_session=True, check=False)
        return b"could not find a valid record after" not in dump.stderr

    def start_node(self, name: str) -> None:
        """Makes the former primary a standby."""
        self.running[name].wait(LIMIT_SECONDS)
        del self.running[name]
        if self.crashed:
            processes.kill_at_once([], self.dir / name)
        if self.crashed and self._may_have_diverged(name):
            # Left to pg_rewind, crash recovery would remove WAL that the rewind needs.
            self._run("postgres", "--single", "-F", "-D", name, "-c", "wal_keep_size=1TB", "postgres")
            answer(self.dsn, "checkpoint")
            # The server syncs the directory when it starts.
            self._run("pg_rewind", "--no-sync", "-D", name, "--source-server", self._address(self.primary))
            self.rewinds += 1
        self._start(name)

    def logs(self) -> list[Path]:
        return list(self.dir.glob("*.log"))

    def close(self) -> None:
        for process in self.running.values():
            processes.end(process, signal.SIGQUIT)
        for name in self.nodes:
            processes.kill_at_once([], self.dir / name)
        self.network.close()
        shutil.rmtree(self.dir, ignore_errors=True)
