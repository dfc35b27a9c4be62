"""Runs commands and guides in the environment that `isolated` prepares."""

import os
import runpy
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
COMMANDS = Path(__file__).with_name("commands.sh")
STAGE = Path(os.environ["STAGE"])
TIMEOUT_SECONDS = int(os.environ.get("STAGE_TIMEOUT_SECONDS", "120"))


def attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    limited = ["timeout", "--verbose", "--kill-after=5", str(TIMEOUT_SECONDS), *map(str, command)]
    return subprocess.run(limited, stdin=subprocess.DEVNULL, capture_output=True, text=True, cwd=STAGE, check=False)


def run(*command: str | Path) -> str:
    result = attempt(*command)
    assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


@contextmanager
def step(name: str) -> Iterator[None]:
    start = time.monotonic()
    yield
    print(f"ok  {name} ({time.monotonic() - start:.0f} s)", flush=True)


def run_guide(name: str, blocks: slice, commands: Path = COMMANDS) -> None:
    """Runs blocks of a page, each after `commands`, and compares their output as tools/handbook does."""
    handbook = runpy.run_path(str(CHECKOUT / "tools/handbook"))
    if not blocks.start:
        (STAGE / "exported").unlink(missing_ok=True)
    page = handbook["Page"](CHECKOUT / "docs/handbook" / name)
    for block in page.blocks[blocks]:
        printed = run("bash", "-euo", "pipefail", "-c", f'. "$0"\n{block.script}', commands)
        absent = handbook["missing"](block.patterns, printed)
        assert absent is None, f"{name}:{block.line} did not print {absent!r}:\n{printed}"
        handbook["record"](name, page.blocks, block, printed, STAGE)
