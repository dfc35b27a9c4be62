"""Takes one cluster through many switchovers, and compares its last tenth with its first."""

import argparse
import itertools
import json
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg2

COLUMNS = ["Downtime, ms", "Private memory, kB", "Descriptors", "Heartbeat, bytes"]
# Between two readings of the sockets' counters, an idle agent sends only heartbeats and Raft's keep-alives.
IDLE_S = 3


class Playground:
    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory

    def run(self, *words: str) -> str:
        command = [str(self.binary), *words]
        return subprocess.run(command, cwd=self.directory, check=True, stdout=subprocess.PIPE, text=True).stdout

    def start(self, *options: str) -> tuple[str, list[int]]:
        """Returns the address of the proxy, and the agents' process IDs."""
        document = json.loads(self.run("playground", "up", "--json", *options))
        return document["write_url"], [node["agent_pid"] for node in document["nodes"]]


def longest_pause_ms(cursor: psycopg2.extensions.cursor, done: threading.Event) -> float:
    commits = [time.monotonic()]
    while not done.wait(0.005):
        cursor.execute("INSERT INTO orders DEFAULT VALUES")
        commits.append(time.monotonic())
    return max(after - before for before, after in itertools.pairwise(commits)) * 1000


def private_kb(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])


def sent_by(agents: list[int]) -> dict[str, tuple[int, int]]:
    """The bytes and the packets with data that each connection between two agents has sent."""
    lines = subprocess.check_output(["ss", "-HOtinp"], text=True).splitlines()
    own = [line for line in lines if any(f"pid={pid}," in line for pid in agents)]
    ends = {line.split()[3] for line in own}
    counters = {}
    for line in own:
        local, peer = line.split()[3:5]
        found = re.search(r"bytes_sent:(\d+).* data_segs_out:(\d+)", line)
        if found and peer in ends:
            counters[local + peer] = (int(found[1]), int(found[2]))
    return counters


def heartbeat_bytes(agents: list[int]) -> float:
    time.sleep(1)
    before = sent_by(agents)
    time.sleep(IDLE_S)
    pairs = [(before[name], after) for name, after in sent_by(agents).items() if name in before]
    return sum(new[0] - old[0] for old, new in pairs) / sum(new[1] - old[1] for old, new in pairs)


def measure(playground: Playground, url: str, agents: list[int], count: int) -> list[float]:
    samples = []
    with closing(psycopg2.connect(url)) as connection, ThreadPoolExecutor(1) as pool:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute("CREATE TABLE IF NOT EXISTS orders ()")
        for _ in range(count):
            done = threading.Event()
            pause = pool.submit(longest_pause_ms, cursor, done)
            try:
                playground.run("switchover", "--yes")
            finally:
                done.set()
            playground.run("health", "cluster", "--wait", "2m")
            descriptors = max(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in agents)
            samples.append((pause.result(), max(map(private_kb, agents)), descriptors))
    return [*map(statistics.median, zip(*samples, strict=True)), heartbeat_bytes(agents)]


def print_row(cells: list[str]) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path("target/release/tanist"))
    parser.add_argument("--count", type=int, default=1000, help="the number of switchovers")
    parser.add_argument("--dir", default="/var/tmp", help="the parent directory of the cluster")
    parser.add_argument("--keep", action="store_true", help="keep the files of the aged cluster")
    options = parser.parse_args()
    tenth = options.count // 10
    if tenth < 1:
        sys.exit("bench: --count must be at least 10")
    directory = Path(tempfile.mkdtemp(prefix="tanist-switchovers-", dir=options.dir))
    directory.chmod(0o755)
    playground = Playground(options.binary.resolve(), directory)
    try:
        url, agents = playground.start("--base-port", "0")
        print_row(["Switchovers", *COLUMNS])
        print_row(["--:"] * 5)
        rows = []
        for part in range(1, 11):
            rows.append(measure(playground, url, agents, tenth))
            print_row([str(part * tenth), *(f"{value:.0f}" for value in rows[-1])])
        print_row(["Ratio", *(f"{last / first:.2f}" for first, last in zip(rows[0], rows[-1], strict=True))])
        # New agents with the same history show how much of the growth that history explains.
        playground.run("playground", "down")
        url, agents = playground.start()
        print_row(["Restarted", *(f"{value:.0f}" for value in measure(playground, url, agents, tenth))])
    finally:
        playground.run("playground", "down")
    if options.keep:
        print(f"The cluster is in {directory}.")
        return
    playground.run("playground", "down", "--wipe", "--yes")
    directory.rmdir()


if __name__ == "__main__":
    main()
