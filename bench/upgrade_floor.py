"""The floor of a major upgrade: `pg_upgrade --link` by hand, with a standby that links its own files.

Whatever can be done while the servers run is done beforehand, and the rest overlaps where that is safe. The standby
copies the new catalogs straight from the primary's directory, so the floor pays for no network transfer.
"""

import os
import pwd
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import processes
from floor_stage import LIMIT_SECONDS, POLL_SECONDS, WAL_SEGMENT_MB, FloorStage, node_names
from probe import answer

PRIMARY, PARTNER, BYSTANDER = node_names(3)
CORES = len(os.sched_getaffinity(0))


class UpgradeFloor(FloorStage):
    """Three plain servers of the old version. `upgrade` converts the primary and one standby."""

    def __init__(self, folder: str, old_bin: Path, new_bin: Path) -> None:
        self.old_bin, self.new_bin, self.programs = old_bin, new_bin, old_bin
        super().__init__(folder, isolate=False, shared_buffers="128MB")

    def _environment(self) -> dict[str, str]:
        return super()._environment() | {"PATH": f"{self.programs}:{os.environ['PATH']}"}

    def prepare(self) -> None:
        """Creates the empty cluster that pg_upgrade fills."""
        self.programs = self.new_bin
        self._run("initdb", "-D", upgraded(PRIMARY), "-U", "postgres", "--no-sync", "--locale=C.UTF-8",
                  "--data-checksums", f"--wal-segsize={WAL_SEGMENT_MB}")
        for name in ("postgresql.conf", "pg_hba.conf"):
            self.write(f"{upgraded(PRIMARY)}/{name}", (self.dir / PRIMARY / name).read_text())
        self.write("trust.conf", "local all all trust\n")

    def upgrade(self) -> dict[str, float]:
        """Returns the seconds of each step, from the primary's shutdown to the first quorum commit."""
        self.control = {PARTNER: self._open(PARTNER)}
        # The last checkpoint writes what changed during the others, leaving little for the shutdown.
        for name in (PRIMARY, PARTNER, PRIMARY):
            answer(self.server_dsn(name), "checkpoint")
        self.writable.clear()
        steps: dict[str, float] = {}
        began = time.monotonic()

        def finish(step: str) -> None:
            steps[step] = time.monotonic() - began - sum(steps.values())

        with ThreadPoolExecutor() as background:
            self._stop(PRIMARY)
            # pg_upgrade moves this checkpoint when it starts the old server.
            checkpoint = self._checkpoint(PRIMARY)
            finish("shutdown")
            self._follow(BYSTANDER, None)
            stopped = background.submit(self._stop_partner, checkpoint)
            old_paths = background.submit(relation_files, self.dir / PRIMARY)
            self._run_pg_upgrade()
            stopped.result()
            finish("pg_upgrade")
            flushed = background.submit(self._flush)
            self._stage_partner(old_paths.result())
            finish("standby's files")
            self._flush()
            flushed.result()
            finish("flush")
        self._start_upgraded()
        finish("start")
        answer(self.dsn, "insert into bench values (0, 0)")
        finish("first commit")
        self.writable.set()
        return steps

    def _stop(self, name: str) -> None:
        server = self.running[name]
        server.send_signal(signal.SIGINT)
        # `Popen.wait` with a timeout polls only every 50 ms.
        processes.wait_until(lambda: server.poll() is not None, LIMIT_SECONDS, f"{name} stops", POLL_SECONDS)

    def _checkpoint(self, name: str) -> str:
        control = subprocess.check_output([self.old_bin / "pg_controldata", self.dir / name], text=True, env={})
        return control.split("Latest checkpoint location:")[1].split()[0]

    def _stop_partner(self, checkpoint: str) -> None:
        """Only the control file proves that the standby's data files equal the primary's."""
        self._wait(PARTNER, f"select pg_last_wal_replay_lsn() > '{checkpoint}'")
        self._stop(PARTNER)
        if self._checkpoint(PARTNER) != checkpoint:
            raise RuntimeError(f"{PARTNER} did not stop at the primary's shutdown checkpoint")

    def _run_pg_upgrade(self) -> None:
        settings = (f"hba_file={self.dir}/trust.conf", "ssl=off", "jit=off", "synchronous_standby_names=")
        options = " ".join(f"-c {setting}" for setting in settings)
        self.spawn("pg_upgrade", "pg_upgrade", "--link", "--no-sync", f"--jobs={CORES}", "--username=postgres",
                   f"--old-bindir={self.old_bin}", f"--old-datadir={PRIMARY}", f"--old-options={options}",
                   f"--new-bindir={self.new_bin}", f"--new-datadir={upgraded(PRIMARY)}", f"--new-options={options}")
        if self.running["pg_upgrade"].wait():
            raise RuntimeError(f"pg_upgrade failed: {(self.dir / 'pg_upgrade.log').read_text()}")

    def _stage_partner(self, old_paths: dict[int, str]) -> None:
        """Links the standby's own file wherever pg_upgrade linked the primary's, and copies the other files."""
        source, old, new = (str(self.dir / name) for name in (upgraded(PRIMARY), PARTNER, upgraded(PARTNER)))
        owner = pwd.getpwuid(self.dir.stat().st_uid)

        def fill(directory: str, names: list[str]) -> None:
            for name in names:
                original, target = f"{source}{directory}/{name}", f"{new}{directory}/{name}"
                found = os.stat(original)
                if found.st_nlink == 1:
                    shutil.copyfile(original, target)
                    os.chown(target, owner.pw_uid, owner.pw_gid)
                    continue
                try:
                    os.link(f"{old}/{old_paths[found.st_ino]}", target)
                except FileNotFoundError:
                    # The creation of a free space map or of an empty visibility map is not replicated.
                    if not name.endswith(("_fsm", "_vm")):
                        raise

        with ThreadPoolExecutor(CORES) as workers:
            jobs = []
            for path, _, names in os.walk(source):
                directory = path.removeprefix(source)
                os.mkdir(new + directory, 0o700)
                os.chown(new + directory, owner.pw_uid, owner.pw_gid)
                jobs.append(workers.submit(fill, directory, names))
            for job in jobs:
                job.result()
        self.write(f"{upgraded(PARTNER)}/standby.signal", "")
        self.write(f"{upgraded(PARTNER)}/upstream.conf", "wal_retrieve_retry_interval = '5ms'\n"
                   f"primary_conninfo = '{self._address(PRIMARY)} application_name={PARTNER}'\n")

    def _flush(self) -> None:
        subprocess.run(["sync", "--file-system", self.dir], check=True)

    def _start_upgraded(self) -> None:
        """Starts both servers at once, and waits for the primary."""
        for name in (PRIMARY, PARTNER):
            self.spawn(name, "postgres", "-D", upgraded(name), "-h", self.network.address[name],
                       "-p", str(self.ports[name]))
        pid_file = self.dir / upgraded(PRIMARY) / "postmaster.pid"

        def is_ready() -> bool:
            if any(self.running[name].poll() is not None for name in (PRIMARY, PARTNER)):
                raise RuntimeError("an upgraded server exited during startup")
            return pid_file.exists() and "\nready" in pid_file.read_text()

        processes.wait_until(is_ready, LIMIT_SECONDS, "the upgraded primary accepts connections", POLL_SECONDS)

    def close(self) -> None:
        if "pg_upgrade" in self.running:
            # An interrupted pg_upgrade leaves its server running.
            processes.end(self.running["pg_upgrade"])
            processes.kill_at_once([], self.dir / upgraded(PRIMARY))
        super().close()


def upgraded(name: str) -> str:
    """The name of a server's new data directory."""
    return f"{name}-upgraded"


def relation_files(pgdata: Path) -> dict[int, str]:
    """The paths of the databases' files, relative to `pgdata`, by inode."""
    return {file.inode(): f"base/{database}/{file.name}"
            for database in os.listdir(pgdata / "base") for file in os.scandir(pgdata / "base" / database)}
