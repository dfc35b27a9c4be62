"""Counts the instructions that PostgreSQL executes for one UPDATE, with and without the lookup of its transaction ID.

No proxy runs: the script sends the messages itself. The counts omit the kernel, and need Valgrind.
"""

import os
import re
import signal
import socket
import struct
import subprocess
import tempfile
from pathlib import Path

import processes
import server
import wire
from machine import bin_dir

WARM_UP = 100
WRITES = 1000
# A FunctionCall of txid_current_if_assigned().
ASK_FOR_ID = b"F" + struct.pack("!IIHHH", 14, 3348, 0, 0, 0)


def query(text: str) -> bytes:
    return b"Q" + struct.pack("!I", 5 + len(text)) + text.encode() + b"\0"


def exchanges(row: int) -> dict[str, list[bytes]]:
    write = f"UPDATE accounts SET balance = balance + 1 WHERE id = {row}"
    return {
        "`UPDATE`, as through PgBouncer": [query(write)],
        "`BEGIN; UPDATE`, `COMMIT`: a separate commit alone": [query(f"BEGIN; {write}"), query("COMMIT")],
        "`BEGIN; UPDATE; SELECT` the ID, `COMMIT`: the fewest replies": [
            query(f"BEGIN; {write}; SELECT pg_catalog.txid_current_if_assigned()"), query("COMMIT")],
        "`BEGIN`, `UPDATE`, FunctionCall, `COMMIT`, as through Tanist": [
            query("BEGIN"), query(write), ASK_FOR_ID, query("COMMIT")],
    }


def request(client: socket.socket, message: bytes) -> bytes:
    client.sendall(message)
    reply = b""
    while reply[-6:-1] != wire.READY[:-1]:
        reply += (chunk := client.recv(8192))
        if not chunk or b"SERROR\0" in reply:
            raise RuntimeError(f"the request failed: {reply!r}")
    return reply


def instructions(home: Path, port: int, name: str, writes: int) -> int:
    """The count of a whole backend, which Valgrind writes when it exits."""
    with wire.connect(port) as client:
        request(client, query("TRUNCATE accounts; INSERT INTO accounts SELECT generate_series(0, 9999), 0"))
        pid = int(re.findall(rb"<(\d+)>", request(client, query("SELECT '<' || pg_backend_pid() || '>'")))[0])
        for row in range(writes):
            for message in exchanges(row)[name]:
                request(client, message)
    processes.wait_until(lambda: not Path(f"/proc/{pid}").exists(), 60, "the backend's exit")
    return int((home / f"counts.{pid}").read_text().split("summary:")[1])


def main() -> None:
    os.environ["PATH"] = os.pathsep.join([bin_dir(), os.environ["PATH"]])
    with tempfile.TemporaryDirectory(prefix="tanist-bench-") as directory:
        os.chmod(directory, 0o755)
        port = processes.free_ports(1)[0]
        home = Path(server.Server(directory, port, 0).dir)
        command = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={home}/counts.%p",
                   f"{bin_dir()}/postgres", "-D", "data"]
        postmaster = processes.start(processes.as_server_user(command), home / "log", cwd=home)
        try:
            processes.wait_until(lambda: server.answers(port), 120, "PostgreSQL answers")
            subprocess.run(["psql", "-Xq", f"host=127.0.0.1 port={port} user={wire.USER}", "-c",
                            "CREATE TABLE accounts (id int PRIMARY KEY, balance int)"], check=True)
            print("| Requests | Replies | Instructions | Ratio |\n|---|--:|--:|--:|")
            counts = []
            for name, messages in exchanges(0).items():
                total = instructions(home, port, name, WARM_UP + WRITES) - instructions(home, port, name, WARM_UP)
                counts.append(total // WRITES)
                print(f"| {name} | {len(messages)} | {counts[-1]:,} | {counts[-1] / counts[0]:.2f} |", flush=True)
        finally:
            processes.end(postmaster, signal.SIGQUIT)


if __name__ == "__main__":
    main()
