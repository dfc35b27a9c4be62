"""Counts a proxy's instructions and system calls for each transaction, with a new cluster's defaults.

    python3 bench/instructions.py BINARY [OTHER_BINARY ...]

The first binary runs the cluster. Each one's proxy then runs under Valgrind, which does not count the kernel's work.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import processes
from everyday import CLIENTS, WORKLOADS, script_file
from machine import bin_dir

TRANSACTIONS = 1000


def start_proxy(binary: str, home: Path, pool: list[str], running: ExitStack) -> tuple[int, int, int]:
    """Returns the process ID, the write port and the read port."""
    write, read = processes.free_ports(2)
    text = (home / "playground/proxy.toml").read_text()
    for key, port in ("listen", write), ("listen_read", read):
        text = re.sub(rf"(?m)^{key} = \[.*", f'{key} = ["127.0.0.1:{port}"]', text)
    for setting in pool:
        text = re.sub(rf"(?m)^{setting.partition('=')[0]} =.*", "", text).replace("[pool]\n", f"[pool]\n{setting}\n")
    config = home / "playground/measured.toml"
    config.touch(0o600)
    config.write_text(re.sub(r'(?m)^listen = "127.0.0.1:\d+"', 'listen = "127.0.0.1:0"', text))
    valgrind = ["valgrind", "--tool=callgrind", "--collect-systime=yes", f"--callgrind-out-file={home}/counts.%p"]
    with open(home / "proxy.log", "w") as log:
        proxy = running.enter_context(subprocess.Popen([*valgrind, binary, "proxy", "--config", config], stderr=log))
    running.callback(proxy.kill)
    processes.wait_until(lambda: processes.listens(write), 60, "the proxy listens")
    return proxy.pid, write, read


def profile(pid: int, port: int, home: Path, statements: str) -> Path:
    """Logins are left out: a run with one transaction for each client is subtracted by `counts`."""
    script = script_file(home, statements)
    for transactions in TRANSACTIONS // 5, 1, TRANSACTIONS + 1:
        options = ["-n", "-p", str(port), "-f", str(script), "-c", str(CLIENTS), "-t", str(transactions)]
        subprocess.run(["pgbench", *options], check=True, capture_output=True)
        subprocess.run(["callgrind_control", "--dump", str(pid)], check=True, capture_output=True)
    return max(home.glob(f"counts.{pid}.*"), key=lambda path: int(path.suffix[1:]))


def counts(last: Path) -> list[float]:
    before = last.with_suffix(f".{int(last.suffix[1:]) - 1}")
    long, short = (re.findall(r"(?m)^totals: (\d+) (\d+)", path.read_text())[0] for path in (last, before))
    return [(int(more) - int(less)) / TRANSACTIONS / CLIENTS for more, less in zip(long, short)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=os.path.abspath)
    parser.add_argument("--cluster", help="run the cluster with this binary instead")
    parser.add_argument("--profiles", type=Path, help="keep Callgrind's profiles in this directory")
    parser.add_argument("--pool", action="append", default=[], help="a setting such as settle_commits=false")
    args = parser.parse_args()
    os.environ["PATH"] = os.pathsep.join([bin_dir(), os.environ["PATH"]])
    with tempfile.TemporaryDirectory(prefix="tanist-bench-") as directory, ExitStack() as running:
        os.chmod(directory, 0o755)
        home = Path(directory)
        playground, where = [args.cluster or args.binaries[0], "playground"], ["--dir", f"{home}/playground"]
        running.callback(subprocess.run, [*playground, "down", "--wipe", *where], capture_output=True)
        url = urlsplit(json.loads(subprocess.check_output([*playground, "up", *where, "--base-port", "0", "--json"]))["write_url"])
        os.environ.update(PGHOST="127.0.0.1", PGUSER="postgres", PGPASSWORD=url.password or "", PGSSLMODE="disable")
        subprocess.run(["pgbench", "-i", "-p", str(url.port)], check=True, capture_output=True)
        print("| Binary | Work | Instructions | System calls |\n|---|---|--:|--:|")
        for binary in args.binaries:
            with ExitStack() as measured:
                pid, write, read = start_proxy(binary, home, args.pool, measured)
                runs = [(work, statements, write) for work, statements in WORKLOADS.items()]
                for work, statements, port in [*runs, ("read on the read port", WORKLOADS["read"], read)]:
                    last = profile(pid, port, home, statements)
                    instructions, calls = counts(last)
                    print(f"| {Path(binary).name} | {work} | {instructions:,.0f} | {calls:.1f} |", flush=True)
                    if args.profiles:
                        shutil.copy(last, args.profiles / f"{Path(binary).name}-{work.replace(' ', '-')}")


if __name__ == "__main__":
    main()
