"""Runs JDBC with HikariCP, Django, pg_dump and pg_restore through a proxy and prints one line per check.

The connection is taken from the environment variable DATABASE_URL. Its role must be allowed to create databases.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import psycopg
from psycopg.conninfo import conninfo_to_dict

HERE = Path(__file__).resolve().parent
JARS = [f"/usr/share/java/{name}.jar" for name in ("postgresql", "HikariCP", "slf4j-api", "slf4j-nop")]
VARIABLES = {"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "password": "PGPASSWORD", "dbname": "PGDATABASE"}
TABLES = ["a", "b", "c", "d"]


class Failed(Exception):
    """A program failed or a result was wrong."""


def run(*command, database=None):
    environment = os.environ | ({"PGDATABASE": database} if database else {})
    done = subprocess.run(command, cwd=HERE, env=environment, text=True, capture_output=True, timeout=180, check=False)
    if done.returncode != 0:
        raise Failed(f"{command[0]} exited with status {done.returncode}: {done.stderr.strip()[-1500:]}")


def query(name, text):
    with psycopg.connect(dbname=name, autocommit=True) as connection:
        cursor = connection.execute(text)
        return cursor.fetchall() if cursor.description else None


def expect(got, wanted):
    if got != wanted:
        raise Failed(f"got {got!r}, expected {wanted!r}")


@contextmanager
def database(name):
    """Creates a database and drops it afterwards, while the proxy still has idle connections to it."""
    run("createdb", name)
    yield name
    run("dropdb", name)


def jdbc_with_hikaricp():
    with database("app_jdbc") as name:
        run("java", "-XX:TieredStopAtLevel=1", "-cp", ":".join(JARS), "Jdbc.java", database=name)


def django(*arguments, database):
    run(sys.executable, "-B", "-m", "django", *arguments, "--settings=settings", "--noinput", database=database)


def django_migrations():
    with database("app_migrate") as name:
        django("migrate", database=name)
        expect(query(name, "SELECT name, price::text FROM shop_item"), [("first", "1.00")])
        django("migrate", "shop", "zero", database=name)
        expect(query(name, "SELECT to_regclass('shop_item')"), [(None,)])


def django_test_runner():
    # A parallel run clones the test database with CREATE DATABASE ... TEMPLATE, and drops all copies at the end.
    django("test", "shop", "--parallel=2", database="app_django")
    expect(query("postgres", "SELECT datname FROM pg_database WHERE datname LIKE 'test%'"), [])


def parallel_dump_and_restore():
    contents = " UNION ALL ".join(f"SELECT '{t}', count(*), sum(hashtext({t}::text)) FROM {t}" for t in TABLES)
    contents += " UNION ALL SELECT 'large object', 1, hashtext(lo_get(4711)::text)"
    contents += " UNION ALL SELECT sequencename, 1, last_value FROM pg_sequences"
    contents += " UNION ALL SELECT indexdef, 1, 1 FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1"
    with database("app_source") as source, database("app_target") as target, tempfile.TemporaryDirectory() as top:
        for table in TABLES:
            query(source, f"CREATE TABLE {table} (id serial PRIMARY KEY, note text UNIQUE)")
            query(source, f"INSERT INTO {table} (note) SELECT '{table}' || n FROM generate_series(1, 2000) n")
        query(source, "SELECT lo_from_bytea(4711, 'contents')")
        run("pg_dump", "--jobs=3", "--format=directory", f"--file={top}/dump", source)
        run("pg_restore", "--jobs=3", "--exit-on-error", f"--dbname={target}", f"{top}/dump")
        expect(query(target, contents), query(source, contents))


def main():
    for key, value in conninfo_to_dict(os.environ["DATABASE_URL"]).items():
        if key in VARIABLES:
            os.environ[VARIABLES[key]] = value
    failed = False
    for check in (jdbc_with_hikaricp, django_migrations, django_test_runner, parallel_dump_and_restore):
        name = check.__name__.replace("_", " ")
        try:
            check()
            print(f"ok   applications: {name}", flush=True)
        except (Failed, OSError, psycopg.Error, subprocess.TimeoutExpired) as error:
            failed = True
            print(f"FAIL applications: {name}: {error}", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
