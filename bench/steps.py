"""Divides Tanist's downtime into consecutive steps, using the logs of its agents, servers and proxy."""

import re
from datetime import datetime
from pathlib import Path

# Each step ends at the first line in the given log that matches the pattern.
SWITCHOVER = (
    ("preparation", "proxy", "holding=true"),
    ("drain", "old server", "received fast shutdown request"),
    ("sessions end", "old server", "checkpoint starting: shutdown"),
    ("shutdown checkpoint", "old server", "checkpoint complete"),
    ("last WAL sent, handover", "new agent", "started action=Recruit"),
)
FAILURE = (("detection, new term stored", "new agent", "started action=Recruit"),)
TAKEOVER = (
    ("recruitment", "new agent", "done action=Recruit"),
    ("election stored", "new agent", "started action=Promote"),
    ("promotion prepared", "new agent", "promoting PostgreSQL way="),
    ("remaining replay", "new server", "redo done|redo is not required"),
    ("promotion", "new agent", "done action=Promote"),
    ("standby attached", "new server", "is now a candidate for quorum"),
    ("first quorum commit", "new agent", "done action=Barrier"),
    ("result stored, proxy released", "proxy", r"primary=Some\(.*holding=false"),
)
LAST = "first client acknowledgement"
NAMES = [step[0] for step in SWITCHOVER + FAILURE + TAKEOVER] + [LAST]
STAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d\.\d+")

Line = tuple[float, str, str]


def read(playground: str, old: str, new: str, since: float) -> list[Line]:
    """Unix time, source and text of all log lines from `since` on, in order."""
    logs = {"proxy": Path(playground, "proxy.log")}
    for log in Path(playground).glob("*/tanist.log"):
        role = {old: "old", new: "new"}.get(log.parent.name, "other")
        logs |= {f"{role} agent": log, f"{role} server": log.parent / "log/postgres.log"}
    lines = []
    for source, log in logs.items():
        for text in log.read_text(errors="replace").splitlines():
            if (stamp := STAMP.match(text)) and (at := datetime.fromisoformat(stamp[0] + "+00:00").timestamp()) >= since:
                lines.append((at, source, text[stamp.end():].removeprefix("Z").removeprefix(" UTC").strip()))
    return sorted(lines, key=lambda line: line[0])


def divide(lines: list[Line], planned: bool, start: float, end: float) -> dict[str, float]:
    """Seconds per step, adding up to `end - start`. A step without a log line counts toward the next."""
    ends: dict[str, float] = {}
    for name, log, pattern in (SWITCHOVER if planned else FAILURE) + TAKEOVER:
        # The old primary also completes checkpoints before its shutdown.
        since = ends.get("sessions end", end) if name == "shutdown checkpoint" else 0
        if found := [at for at, source, text in lines if source == log and at >= since and re.search(pattern, text)]:
            ends[name] = found[0]
    ends[LAST] = end
    steps = {}
    for index, name in enumerate(ends):
        # A line can be logged late, but a step is over once a later one is.
        steps[name] = max(0, min(list(ends.values())[index:]) - start)
        start += steps[name]
    return steps
