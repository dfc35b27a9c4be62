"""Runs several load generators in turns, so that all of them meet the same machine.

The speed of a virtual machine drifts by tens of percent within seconds. Runs that follow each other
therefore cannot show a difference of a few percent; runs that alternate many times a second can.
"""

import signal
import subprocess
import time
from collections.abc import Mapping, Sequence

TURN_SECONDS = 0.05


def run(commands: Sequence[Sequence[str]], environment: Mapping[str, str], limit: float) -> list[tuple[str, float]]:
    """Returns each command's output and the seconds for which it ran. Fails if all take longer than `limit`."""
    started: list[subprocess.Popen[str]] = []
    seconds = [0.0] * len(commands)
    deadline = time.monotonic() + limit
    try:
        for command in commands:
            started.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                                            cwd="/", env=environment))
            started[-1].send_signal(signal.SIGSTOP)
        while running := [index for index, process in enumerate(started) if process.poll() is None]:
            if time.monotonic() > deadline:
                raise TimeoutError(f"the load did not end within {limit} s")
            for index in running:
                seconds[index] += take_turn(started[index])
    finally:
        for process in started:
            process.kill()
    return [(process.communicate()[0], took) for process, took in zip(started, seconds)]


def take_turn(process: "subprocess.Popen[str]") -> float:
    """Lets a stopped process run for one turn, and returns its length; 0 if the process has ended in it."""
    began = time.monotonic()
    process.send_signal(signal.SIGCONT)
    time.sleep(TURN_SECONDS)
    process.send_signal(signal.SIGSTOP)
    return time.monotonic() - began if process.poll() is None else 0
