"""A live Patroni cluster becomes a Tanist cluster, as docs/handbook/adopt.md says, while clients write.

Ends by reading every member back: whatever was acknowledged, before, during and after, must be there.
"""

import json
import os
import signal
import subprocess
import threading
import time
import urllib.request

import processes
import psycopg2

MOVE_SECONDS = 120
WRITERS = 3


class Writer(threading.Thread):
    """Inserts numbered rows, one after the other, and remembers which were acknowledged."""

    def __init__(self, dsn, number):
        super().__init__(daemon=True)
        self.dsn, self.number, self.acknowledged, self.over = dsn, number, set(), threading.Event()

    def run(self):
        connection, row = None, 0
        while not self.over.is_set():
            try:
                if connection is None:
                    connection = psycopg2.connect(self.dsn)
                    connection.autocommit = True
                # A row whose fate is not known is never tried again under its number.
                row += 1
                connection.cursor().execute("insert into moved values (%s, %s)", (self.number, row))
                self.acknowledged.add(row)
            except psycopg2.Error:
                connection = None
                time.sleep(0.05)


def dsn(ports):
    """Every server, whoever runs it: the ports stay."""
    return (f"host={','.join(['127.0.0.1'] * len(ports))} port={','.join(map(str, ports))} user=postgres "
            "password=bench dbname=postgres target_session_attrs=read-write connect_timeout=2")


class Moved:
    """Members where Patroni's were, on the same ports."""

    def __init__(self, binary, folder, stage):
        self.binary, self.folder, self.stage, self.running = binary, folder, stage, []
        self.first, ports = stage.leader(), processes.free_ports(2 * len(stage.nodes))
        self.api, self.peers = dict(zip(stage.nodes, ports)), dict(zip(stage.nodes, reversed(ports)))

    def tanist(self, *arguments):
        done = subprocess.run([self.binary, "--json", "--yes", *arguments], capture_output=True, text=True,
                              timeout=MOVE_SECONDS, cwd="/")
        if done.returncode:
            raise RuntimeError(f"tanist {' '.join(arguments)}: {done.stderr}")
        return json.loads(done.stdout)

    def ask(self, *arguments):
        token = os.path.join(self.folder, self.first, "etc/token")
        return self.tanist("--api", f"http://127.0.0.1:{self.api[self.first]}", "--token-file", token, *arguments)

    def take(self, name, *verb):
        """The server of this node, by a verb that takes it over; then Tanist starts it."""
        home = os.path.join(self.folder, name)
        os.makedirs(home)
        place = ["--address", "127.0.0.1", "--no-proxy", "--dir", f"{home}/etc", "--data-dir", f"{home}/var",
                 "--api-port", str(self.api[name]), "--peers-port", str(self.peers[name]), "--pgdata", self.stage._file(name, "data")]
        done = self.tanist(*verb, *place)
        self.running.append(processes.start([self.binary, "run", "--config", done["config"]], f"{home}/log"))

    def status(self):
        try:
            return self.ask("status")
        except (RuntimeError, ValueError, subprocess.TimeoutExpired):
            return {"writable": False, "members": []}

    def close(self):
        for guard in self.running:
            processes.end(guard)


def patroni_lets_go(stage):
    """In pause Patroni leaves its servers running when it ends."""
    leader = stage.leader()
    body = json.dumps({"pause": True}).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{stage.rest[leader]}/config", body, method="PATCH")
    urllib.request.urlopen(request, timeout=MOVE_SECONDS).close()
    paused = lambda: all((stage._get(name, "/patroni") or {}).get("pause") for name in stage.nodes)  # noqa: E731
    processes.wait_until(paused, MOVE_SECONDS, "every Patroni in pause")
    for name in stage.nodes:
        processes.end(stage.running.pop(name), signal.SIGTERM)


def lost(writers, ports):
    """Acknowledged rows that a member lacks, once it has replayed everything."""
    missing = {}
    for port in ports:
        connection = psycopg2.connect(f"host=127.0.0.1 port={port} user=postgres password=bench dbname=postgres")

        def lacks():
            with connection.cursor() as cursor:
                cursor.execute("select writer, number from moved")
                there = set(cursor.fetchall())
            connection.rollback()
            return {(w.number, row) for w in writers for row in w.acknowledged} - there

        end = time.monotonic() + MOVE_SECONDS
        while lacks() and time.monotonic() < end:
            time.sleep(0.2)
        missing[port] = len(lacks())
    return missing


def move(binary, folder, stage):
    """What is wrong after the move, in words."""
    ports = list(stage.postgres.values())
    psycopg = psycopg2.connect(dsn(ports))
    psycopg.autocommit = True
    psycopg.cursor().execute("create table moved (writer int, number int, primary key (writer, number))")
    writers = [Writer(dsn(ports), number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    moved = Moved(binary, folder, stage)
    try:
        patroni_lets_go(stage)
        before = sum(len(w.acknowledged) for w in writers)
        moved.take(moved.first, "adopt", "--name", moved.first, "--cluster", "shop")
        processes.wait_until(lambda: moved.status()["writable"], MOVE_SECONDS, "the adopted primary writable", 0.1)
        for name in stage.nodes:
            if name != moved.first:
                moved.take(name, "join", "--token", moved.ask("member", "add", name)["token"])
        all_in = lambda: sum(m.get("sync", False) for m in moved.status()["members"]) == 2  # noqa: E731
        processes.wait_until(all_in, MOVE_SECONDS, "both standbys acknowledging", 0.1)
        during = sum(len(w.acknowledged) for w in writers)
        processes.wait_until(lambda: sum(len(w.acknowledged) for w in writers) > during + 50, MOVE_SECONDS, "writes")
        for writer in writers:
            writer.over.set()
            writer.join()
        copied = [name for name in stage.nodes if "Clone" in open(os.path.join(folder, name, "log")).read()]
        missing = {port: count for port, count in lost(writers, ports).items() if count}
        print(f"from Patroni: {sum(len(w.acknowledged) for w in writers)} rows acknowledged, {before} before the move")
        return [f"rows lost, by port: {missing}"] * bool(missing) + [f"copied anew: {copied}"] * bool(copied)
    finally:
        moved.close()
