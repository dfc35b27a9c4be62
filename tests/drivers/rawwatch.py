"""Observes PostgreSQL's backends through a direct connection, so that no check takes silence for an answer."""

import fcntl
import struct
import termios
import time
from pathlib import Path
from typing import Any

from rawwire import PATIENCE, Raw, ask, connect, value


class Watch:
    def __init__(self, address: tuple[str, int]) -> None:
        self.raw = connect(address)

    def ask(self, query: str) -> str | None:
        answer: str | None = value(ask(self.raw, query))
        return answer

    def wait_for(self, query: str, expected: str) -> None:
        deadline = time.monotonic() + PATIENCE
        while (answer := self.ask(query)) != expected:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{query} still returns {answer} after {PATIENCE} s")
            time.sleep(0.005)

    def wait_for_sleeper(self) -> None:
        self.wait_for("select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1")

    def wait_for_idle_clients(self) -> None:
        others = "backend_type = 'client backend' and pid <> pg_backend_pid()"
        self.wait_for(f"select count(*) from pg_stat_activity where {others} and state <> 'idle'", "0")

    def answers(self, client: Raw) -> list[tuple[Any, ...]]:
        """All messages that the backend of a direct connection sends before it waits for its client again, or exits."""
        deadline = time.monotonic() + PATIENCE
        while not client.ended and not self.waits_for(client):
            if time.monotonic() > deadline:
                raise TimeoutError(f"PostgreSQL is still busy after {PATIENCE} s")
            client.fill(0.005)
        messages: list[tuple[Any, ...]] = client.listen(0)
        return messages

    def waits_for(self, client: Raw) -> bool:
        """Whether the backend has processed all that the client sent.

        The order matters. A backend that sleeps after the last byte has arrived has left its earlier wait for input.
        """
        [unacknowledged] = struct.unpack("i", fcntl.ioctl(client.socket, termios.TIOCOUTQ, bytes(4)))
        [pid] = struct.unpack("!i", client.key[:4])
        if unacknowledged or not is_asleep(pid):
            return False
        return self.ask(f"select wait_event from pg_stat_activity where pid = {pid}") == "ClientRead"


def is_asleep(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "S"
    except (FileNotFoundError, ProcessLookupError):
        return False
