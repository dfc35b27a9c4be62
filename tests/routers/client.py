"""The libpq clients of one router: `client.py WRITE_URL READ_URL ROW`. READ_URL may be empty.

Two writers update the same row, so a lock that is left behind stops both. A reader connects for each query. They print
the outcome and the Unix time of each attempt, and the reader also the time of the newest write that it sees.
"""

import contextlib
import os
import sys
import threading
import time

import psycopg2

READ_ONLY_TRANSACTION = "25006"


def report(outcome: str, seen: float = 0) -> None:
    os.write(1, f"{outcome} {time.time()} {seen}\n".encode())


def write(url: str, row: str) -> None:
    while True:
        try:
            with contextlib.closing(psycopg2.connect(url, application_name=row)) as connection:
                while True:
                    connection.cursor().execute("update writes set at = clock_timestamp() where router = %s", [row])
                    time.sleep(0.1)
                    connection.commit()
                    report("commit")
                    time.sleep(0.05)
        except psycopg2.Error as error:
            report("standby" if error.pgcode == READ_ONLY_TRANSACTION else "error")
            time.sleep(0.1)


def read(url: str) -> None:
    while True:
        with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(url)) as connection:
            cursor = connection.cursor()
            cursor.execute("select extract(epoch from max(at)) from writes")
            report("read", cursor.fetchone()[0])
        time.sleep(0.5)


if __name__ == "__main__":
    write_url, read_url, name = sys.argv[1:]
    for _ in range(2):
        threading.Thread(target=write, args=(write_url, name)).start()
    if read_url:
        read(read_url)
