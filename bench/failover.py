"""The comparison of Tanist, Patroni and the floor: cluster setup, and one run of one event."""

import contextlib
import os
import threading
import time
from bisect import bisect_left
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import load
import psycopg2
import steps
from floor_stage import PARAMETERS, WAL_SEGMENT_MB, FloorStage
from latency import latency
from machine import bin_dir
from patroni_stage import PatroniStage
from probe import TABLE, Probe, answer, longest_gap, missing_rows
from processes import NotInTime, wait_until
from tanist_stage import TanistStage

CONTENDERS = ("tanist", "floor", "patroni")
EVENTS = ("switchover", "postmaster", "node", "link")
DEFAULT_BUFFERS = "128MB"
DEFAULT_WARMING_RATE_MB = 4
WRITES_SECONDS = 150
HEALTHY_SECONDS = 600
# The limit for healing after an event. It grows in proportion above the default scale.
HEALED_SECONDS = 180
DEFAULT_SCALE = 100
POLL_SECONDS = 0.1
# Each check starts a program or logs in, which would otherwise add to the lost seconds.
LOADED_POLL_SECONDS = 1.0
WINDOW_SECONDS = 1.0
LOST_WINDOW_SECONDS = 60
# A drift in the machine's speed matters less in this shorter window, which begins with the downtime.
EARLY_WINDOW_SECONDS = 5


@dataclass(frozen=True)
class Size:
    """A database and its load. With scale 0, only the probe writes."""

    name: str
    scale: int = 0
    shared_buffers: str = DEFAULT_BUFFERS
    warm_seconds: float = 1.5
    # Only Tanist supports another number.
    members: int = 3
    # How long after the event the load continues, to count the lost seconds.
    lost_window_seconds: float = 0


def create(product: str, size: Size, binary: str, folder: str) -> Any:
    """Starts and fills a cluster. Its `dsn` is the contender's entry point."""
    isolate = os.geteuid() == 0
    if product == "tanist":
        stage = TanistStage(binary, folder, isolate=isolate, proxy=True, members=size.members)
    elif product == "floor":
        stage = FloorStage(folder, isolate, size.shared_buffers, size.members)
    else:
        stage = PatroniStage(folder, "tuned", bin_dir(), isolate, PARAMETERS | {"shared_buffers": size.shared_buffers},
                             [{"wal-segsize": str(WAL_SEGMENT_MB)}])
    try:
        if product == "tanist" and size.shared_buffers != DEFAULT_BUFFERS:
            stage.ask("settings", "set", f"shared_buffers={size.shared_buffers}")
            stage.ask("restart", "--yes")
        dsn = wait_until_healthy(stage)
        answer(dsn, TABLE)
        if size.scale:
            answer(dsn, "create extension pg_prewarm")
            load.initialize(dsn, size.scale)
            answer(dsn, "checkpoint")
        read_back(stage, [], 0, stage.databases, wait_until_healthy(stage))
        query = f"select pg_size_bytes(current_setting('shared_buffers')) = pg_size_bytes('{size.shared_buffers}')"
        if not all(answer(stage.server_dsn(name), query)[0] for name in stage.databases):
            raise RuntimeError("shared_buffers is not in effect on every member")
    except BaseException:
        stage.close()
        raise
    return stage


def with_latency(stage: Any, round_trip_ms: float) -> Any:
    """Adds a latency between the hosts, which lasts until the cluster is closed. Requires root, unless it is 0."""
    with contextlib.ExitStack() as stack:
        stack.callback(stage.close)
        if round_trip_ms:
            if stage.product == "tanist":
                ports = [node["netns"] for node in stage.document["nodes"]]
            else:
                ports = [f"{stage.network.bridge}-{node}" for node in stage.nodes]
            stack.enter_context(latency(ports, round_trip_ms / 1000))
        stage.close = stack.pop_all().close
    return stage


def healthy_primary(stage: Any) -> str | None:
    """The primary, if all others are its quorum standbys. A manager's view can be stale, so PostgreSQL has to agree."""
    streaming = (f"select count(*) = {len(stage.databases) - 1} from pg_stat_replication "
                 "where state = 'streaming' and sync_state = 'quorum'")
    try:
        name = stage.is_healthy() and stage.leader()
        return str(name) if name and answer(stage.server_dsn(name), streaming)[0] else None
    except psycopg2.OperationalError:
        return None


def wait_until_healthy(stage: Any) -> str:
    """Waits until all standbys stream, and returns the primary's connection string."""
    leader = wait_until(lambda: healthy_primary(stage), HEALTHY_SECONDS, "healthy", POLL_SECONDS)
    return str(stage.server_dsn(leader))


def streaming_members(stage: Any, primary: str) -> list[str]:
    """The primary, and the standbys that stream from it and accept connections."""
    # Tanist appends a number to the name: n2_1.
    query = "select array(select split_part(application_name, '_', 1) from pg_stat_replication where state = 'streaming')"
    names = [primary]
    for name in sorted(set(answer(stage.server_dsn(primary), query)[0]) & set(stage.databases)):
        with contextlib.suppress(psycopg2.OperationalError):
            answer(stage.server_dsn(name), "select 1")
            names.append(name)
    return names


def read_back(stage: Any, acks: list[Any], run: int, names: list[str], primary_dsn: str) -> int:
    """Waits for replay, and returns the largest number of acknowledged rows that a member lacks."""
    members = {name: stage.server_dsn(name) for name in names}
    return int(max(missing_rows(acks, run, members, primary_dsn).values()))


def play(size: Size, stage: Any, event: str, run: int) -> dict[str, Any]:
    """Runs one event. The cluster is healthy afterward, unless the result has the key `failed`."""
    dsn = wait_until_healthy(stage)
    if size.scale:
        answer(dsn, "truncate pgbench_history")
        for name in stage.databases:
            answer(stage.server_dsn(name), "select pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")
    if stage.product == "floor":
        stage.prepare()
    # Between its runs, Tanist must not slow down the other contender.
    warms = stage.product == "tanist" and size.scale
    if warms:
        stage.ask("settings", "set", f"background_warming_rate_mb={DEFAULT_WARMING_RATE_MB}")
    probe = Probe(stage.dsn, run, connect=getattr(stage, "connect", None), identify=True)
    stopping = threading.Event()
    clients = [load.Client(stage, probe, stopping) for _ in range(load.CLIENTS if size.scale else 0)]
    probe.start()
    try:
        for client in clients:
            client.start()
        wait_until(probe.last_ack, WRITES_SECONDS, "clients write")
        if clients:
            started = f"select count(*) > {10 * len(clients)} from pgbench_history"
            wait_until(lambda: answer(dsn, started)[0], WRITES_SECONDS, "pgbench writes", POLL_SECONDS)
        time.sleep(size.warm_seconds)
        before = probe.errors + sum(client.errors for client in clients)
        result = measure(size, stage, event, probe)
    finally:
        stopping.set()
        probe.stop()
        for client in clients:
            if client.is_alive():
                client.join()
    if "failed" in result:
        checked, dsn = streaming_members(stage, result["new"]), stage.server_dsn(result["new"])
    else:
        checked, dsn = stage.databases, wait_until_healthy(stage)
        if warms:
            stage.ask("settings", "set", "background_warming_rate_mb=0")
    return result | {"errors": probe.errors + sum(client.errors for client in clients) - before,
                     "messages": probe.messages, "acknowledged": len(probe.acks),
                     "checked": checked, "lost": read_back(stage, probe.acks, run, checked, dsn)}


def measure(size: Size, stage: Any, event: str, probe: Any) -> dict[str, Any]:
    rewinds, copies = (0, 0) if stage.product == "tanist" else (stage.rewinds, stage.copies)
    old, server = stage.leader(), probe.acks[-1][2]
    began = time.monotonic()
    epoch = time.time() - began
    if event == "switchover":
        stage.switchover()
    else:
        {"postmaster": stage.kill_postmaster, "node": stage.kill_node, "link": stage.cut}[event](old)
    wait_until(lambda: probe.acks[-1][2] != server, WRITES_SECONDS, "a new primary acknowledges")
    repaired = time.monotonic()
    if event == "link":
        stage.heal(old)
    limit = HEALED_SECONDS * max(size.scale, DEFAULT_SCALE) // DEFAULT_SCALE
    unhealed = {}
    try:
        if event == "node" or stage.product == "floor":
            stage.start_node(old)
        interval = LOADED_POLL_SECONDS if size.scale else POLL_SECONDS
        new = wait_until(lambda: healthy_primary(stage), limit, "two standbys", interval)
    except NotInTime as error:
        unhealed = {"failed": str(error), "tolerant_s": None, "rejoin_s": None}
        new = wait_until(stage.leader, WRITES_SECONDS, "a primary", POLL_SECONDS)
    healed = time.monotonic()
    time.sleep(max(0.0, began + size.lost_window_seconds - healed))

    resumed = min(ack[1] for ack in probe.acks if ack[1] > began and ack[2] != server)
    pauses = (pair for pair in pairwise(sorted(ack[1] for ack in probe.acks)) if began < pair[1] <= resumed)
    start, end = max(pauses, key=lambda pair: pair[1] - pair[0])
    while True:
        times = commit_times(stage.server_dsn(new), epoch) if size.scale else sorted(ack[1] for ack in probe.acks)
        baseline = rate(times, began - size.warm_seconds * 2 / 3, began)
        if not baseline:
            raise RuntimeError("the load committed nothing before the event")
        recovered = next((at for at in times if at >= resumed and rate(times, at, at + WINDOW_SECONDS) >= 0.9 * baseline),
                         None)
        if recovered or time.monotonic() > healed + 3 * size.warm_seconds:
            break
        time.sleep(WINDOW_SECONDS)
    result = {"gap_s": end - start, "later_gap_s": longest_gap([a for a in probe.acks if a[1] >= resumed], resumed,
                                                               time.monotonic()),
              "tps": baseline, "recovered_s": recovered and recovered - start, "tolerant_s": healed - start,
              "event_monotonic_s": began, "start_monotonic_s": start,
              "rejoin_s": healed - repaired, "old": old, "new": new}
    if size.lost_window_seconds:
        result["lost_s"] = lost_seconds(times, began, began + size.lost_window_seconds, baseline)
        result["early_lost_s"] = lost_seconds(times, start, start + EARLY_WINDOW_SECONDS, baseline)
        result["tps_by_second"] = {second: round(rate(times, began + second, began + second + 1))
                                   for second in range(-int(size.warm_seconds), int(size.lost_window_seconds))}
    if stage.product == "tanist":
        lines = steps.read(stage.document["dir"], old, new, began + epoch)
        result["steps"] = steps.divide(lines, event == "switchover", start + epoch, end + epoch)
        result["rewound"] = any("done action=Rewind" in text for _, _, text in lines)
        result["copied"] = any("cloned the data directory" in text for _, _, text in lines)
        result["timeline"] = [f"{(at - epoch - start) * 1000:.0f} ms {source}: {text}" for at, source, text in lines]
    else:
        result |= {"rewound": stage.rewinds > rewinds, "copied": stage.copies > copies}
    return result | unhealed


def commit_times(dsn: str, epoch: float) -> list[float]:
    """Start times of pgbench's committed transactions, on the monotonic clock."""
    times = answer(dsn, "select array(select date_part('epoch', mtime::timestamptz) from pgbench_history)")[0]
    return sorted(at - epoch for at in times)


def rate(times: list[float], start: float, end: float) -> float:
    return (bisect_left(times, end) - bisect_left(times, start)) / (end - start)


def lost_seconds(times: list[float], start: float, end: float, earlier_rate: float) -> float:
    """The transactions that are missing between `start` and `end`, divided by the earlier rate."""
    return (1 - rate(times, start, end) / earlier_rate) * (end - start)
