"""Runs pgbench at full speed across a failover."""

import os
import subprocess
import threading
import time
from typing import Any

from psycopg2.extensions import make_dsn, parse_dsn

CLIENTS = 16
POLL_SECONDS = 0.05
LIMIT_SECONDS = 1800


def pgbench(dsn: str, *options: str) -> tuple[list[str], dict[str, str]]:
    """The command, and the environment that holds its password."""
    parts = parse_dsn(dsn)
    environment = os.environ | {"PGPASSWORD": parts.pop("password", "")}
    return ["pgbench", *options, make_dsn(**parts)], environment


def initialize(dsn: str, scale: int) -> None:
    command, environment = pgbench(make_dsn(dsn, tcp_user_timeout=0), "-i", "-q", "-s", str(scale))
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    if done.returncode:
        raise RuntimeError(f"pgbench -i failed: {done.stderr[-300:]}")


class Client(threading.Thread):
    """One pgbench client. pgbench does not reconnect, so it is restarted once the probe writes again."""

    def __init__(self, stage: Any, probe: Any, stopping: threading.Event) -> None:
        super().__init__()
        self.stage, self.probe, self.stopping = stage, probe, stopping
        self.errors = 0

    def run(self) -> None:
        ended = 0.0
        while not self.stopping.wait(POLL_SECONDS):
            if self.probe.last_ack() < ended:
                continue
            dsn = self.stage.dsn
            command, environment = pgbench(dsn, "-n", "-T", str(LIMIT_SECONDS))
            # Linux can share CPU time by session, and pgbench must not use up the share of the probe.
            with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL,
                                  stderr=subprocess.DEVNULL, start_new_session=True) as process:
                while not self.stopping.wait(POLL_SECONDS):
                    if process.poll() is not None or self.stage.dsn != dsn:
                        self.errors += 1
                        break
                process.kill()
            ended = time.monotonic()
