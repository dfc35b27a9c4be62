"""Runs switchovers under a Procrastinate worker, a producer of jobs and two candidates for a leader lock.

Procrastinate polls and reconnects silently, so its notifications and LISTEN commands are observed on its connection.
Usage: job_queue.py BINARY SWITCHOVERS
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time

import procrastinate
import psycopg
from procrastinate.testing import InMemoryConnector

app = procrastinate.App(connector=InMemoryConnector())
finished, notified = asyncio.Queue(), asyncio.Queue()


class CountedConnection(psycopg.AsyncConnection):
    listens = 0

    async def execute(self, query, *args, **options):
        CountedConnection.listens += "LISTEN" in str(query)
        return await super().execute(query, *args, **options)

    async def notifies(self, **options):
        async for notification in super().notifies(**options):
            notified.put_nowait(json.loads(notification.payload)["job_id"])
            yield notification


@app.task(name="finish")
async def finish(number):
    finished.put_nowait(number)


async def run_job(number):
    job = await finish.defer_async(number=number)
    assert await asyncio.wait_for(notified.get(), 30) == job
    assert await asyncio.wait_for(finished.get(), 30) == number


async def value(connection, query):
    return (await (await connection.execute(query)).fetchone())[0]


def switch_over(binary, playground, count):
    command = [binary, "--api", ",".join(playground["api"]), "--token-file", playground["token_file"]]
    for _ in range(count):
        deadline = time.monotonic() + 60
        while subprocess.run([*command, "switchover", "--dry-run"], capture_output=True, check=False).returncode:
            assert time.monotonic() < deadline, "no standby became ready"
            time.sleep(0.1)
        subprocess.run([*command, "switchover"], check=True, stdout=subprocess.DEVNULL)


async def check(binary, playground, count):
    url = playground["write_url"]
    leader, rival = [await psycopg.AsyncConnection.connect(url, autocommit=True) for _ in range(2)]
    assert await value(leader, "SELECT pg_try_advisory_lock(1)")
    with app.replace_connector(procrastinate.PsycopgConnector(conninfo=url, connection_class=CountedConnection)):
        async with app.open_async():
            await app.schema_manager.apply_schema_async()
            worker = asyncio.create_task(app.run_worker_async(fetch_job_polling_interval=0.1, install_signal_handlers=False))
            async with asyncio.timeout(30):
                while not await value(rival, "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'"):
                    await asyncio.sleep(0.05)
            listens, jobs = CountedConnection.listens, 0
            switching = asyncio.create_task(asyncio.to_thread(switch_over, binary, playground, count))
            while not switching.done():
                await run_job(jobs := jobs + 1)
                assert not await value(rival, "SELECT pg_try_advisory_lock(1)"), "the lock has two holders"
            await switching
            await run_job(0)
            assert 0 < listens == CountedConnection.listens, "the listener was disconnected"
            assert await value(leader, "SELECT pg_advisory_unlock(1)")
            assert worker.cancel(), "the worker has stopped"
            await asyncio.wait([worker])
    print(f"ok: job queue: {jobs} jobs and one lock holder through {count} switchovers")


def main(binary, count):
    with tempfile.TemporaryDirectory(prefix="tanist-jobs.", dir="/var/tmp") as home:
        os.chmod(home, 0o755)
        where = ["--dir", f"{home}/playground"]
        port = subprocess.check_output(["tools/reserve-ports", "30"], text=True).strip()
        try:
            playground = json.loads(subprocess.check_output([binary, "playground", "up", *where, "--base-port", port, "--json"]))
            asyncio.run(check(binary, playground, int(count)))
        finally:
            subprocess.run([binary, "playground", "down", "--wipe", *where], capture_output=True, check=False)


if __name__ == "__main__":
    main(*sys.argv[1:])
