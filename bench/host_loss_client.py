"""The libpq clients of bench/host-loss: `host_loss_client.py URL CLIENTS`.

Each inserts rows and reconnects after any error. It prints its number, the outcome and the monotonic time in nanoseconds.
"""

import contextlib
import os
import sys
import threading
import time

import psycopg2


def report(client: int, outcome: str) -> None:
    os.write(1, f"{client} {outcome} {time.monotonic_ns()}\n".encode())
    time.sleep(0.02)


def write(url: str, client: int) -> None:
    while True:
        try:
            with contextlib.closing(psycopg2.connect(url)) as connection:
                connection.autocommit = True
                while True:
                    connection.cursor().execute("insert into orders default values")
                    report(client, "commit")
        except psycopg2.Error:
            report(client, "error")


if __name__ == "__main__":
    for index in range(int(sys.argv[2])):
        threading.Thread(target=write, args=(sys.argv[1], index)).start()
