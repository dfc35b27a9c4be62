"""Three observers of `shop`, a proxy, and a client that writes through it and keeps a ledger; set up as docs/concepts/rds.md says."""

import contextlib
import itertools
import json
import threading
import time

import psycopg2

from stage import FAR, PATIENCE, Fake, free_port, http, listens, sql, wait_until

ROLES = """
    CREATE ROLE tanist LOGIN IN ROLE rds_iam;
    CREATE ROLE app LOGIN IN ROLE rds_iam;
    CREATE TABLE ledger (n int PRIMARY KEY);
    GRANT ALL ON ledger TO app, master
"""


class Observed:
    def __init__(self, stage, policy="", far=False, **primary):
        self.stage, self.fake = stage, Fake(stage, **primary)
        self.apis, self.guards = {}, {}
        self.acknowledged, self.errors, self.stopping = {}, [], threading.Event()
        self.fake.sql("shop", ROLES)
        self.fake.add_replica("near")
        if far:
            self.fake.add_replica("far", FAR)
        self.add("o1", f"rds init shop --name o1 --database app --ca-file {self.fake.roots} {policy}")
        stage.env["TANIST_TOKEN_FILE"] = str(stage.dir / "o1/token")
        for name in ["o2", "o3"]:
            self.add(name, f"join --token {stage.tanist(f'member add {name} --json')['token']}")
        self.until("all to be well", lambda s: not s["problems"] and len(streaming(s)) == 1 + far)
        self.start_proxy()
        self.start_writer()
        stage.callback(self.stopping.set)
        stage.push(lambda failure, *_: failure and print(self.status()))
        self.writes_flow()

    def add(self, name, verb):
        api = free_port()
        ports = f"--api-port {api} --peers-port {free_port()} --pg-port {free_port()} --no-proxy"
        self.stage.tanist(f"{verb} --address 127.0.0.1 --zone {name} --dir {name} --data-dir {name}-data {ports}")
        self.apis[name] = f"http://127.0.0.1:{api}"
        self.stage.env["TANIST_API"] = ",".join(self.apis.values())
        self.start(name)
        self.until(name, lambda s: s["writable"] and (name, "running") in [(m["name"], m["state"]) for m in s["members"]])

    def start(self, name):
        self.guards[name] = self.stage.start(name, self.stage.binary, "run", "--config", f"{name}/tanist.toml")

    def stop(self, name):
        self.guards[name].terminate()
        self.guards[name].wait()

    def secret(self, name, text):
        (self.stage.dir / name).touch(0o600)
        (self.stage.dir / name).write_text(text)

    def start_proxy(self):
        self.stage.tanist("certs proxy p1 --to p1")
        self.secret("p1/userlist.txt", '"app" "only-for-the-proxy"\n"master" "master-password"\n')
        port, self.read_port, file = free_port(), free_port(), self.stage.dir / "p1/proxy.toml"
        text = file.read_text().replace(':6432"', f':{port}"').replace(':6433"', f':{self.read_port}"')
        file.write_text(text.replace("iam_users = []", 'iam_users = ["app"]'))
        self.stage.start("proxy", self.stage.binary, "proxy", "--config", file)
        wait_until("the proxy", lambda: listens(port))
        self.login = {"host": "127.0.0.1", "port": port, "user": "app", "password": "only-for-the-proxy"}

    def sql(self, statement, **otherwise):
        return sql(statement, **self.login | otherwise)

    def start_writer(self):
        self.stopping.clear()
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.writer.start()

    def write(self):
        """Over one connection from beginning to end."""
        connection = psycopg2.connect(dbname="app", **self.login)
        connection.autocommit = True
        for n in itertools.count(max(self.acknowledged, default=-1) + 1):
            if self.stopping.wait(0.02) or connection.closed:
                return
            try:
                connection.cursor().execute(f"INSERT INTO ledger VALUES ({n})")
                self.acknowledged[n] = time.time()
            except psycopg2.Error as error:
                self.errors.append(error)

    def writes_flow(self, count=20):
        before = len(self.acknowledged)
        wait_until("writes", lambda: len(self.acknowledged) >= before + count or not self.writer.is_alive())
        assert self.writer.is_alive(), self.errors

    def status(self):
        for api in self.apis.values():
            with contextlib.suppress(OSError):
                return json.loads(http(f"{api}/v1/status"))

    def until(self, what, holds):
        return wait_until(what, lambda: (status := self.status()) and holds(status) and status)

    def waits(self, words):
        self.until(f"observers to wait {words}", lambda s: words in (s["waiting"] or ""))

    def complains(self, words):
        self.until(words, lambda s: any(words in problem["what"] for problem in s["problems"]))

    def led_by(self, name):
        self.until(f"{name} to lead", lambda s: s["leader"] == name and s["writable"])
        self.writes_flow()

    def promoted(self):
        return [call["identifier"] for call in self.fake.calls("Promote")]

    def lost_seconds(self, primary):
        """Ends the writes: the time from the first to the last that were acknowledged and are not there; None if all are."""
        self.stopping.set()
        self.writer.join(PATIENCE)
        kept = {n for (n,) in self.fake.sql(primary, "SELECT n FROM ledger")}
        lost = [at for n, at in self.acknowledged.items() if n not in kept]
        print(f"       {len(self.acknowledged)} acknowledged, {len(lost)} lost, errors: {[e.pgcode for e in self.errors]}")
        # Only the statement that is under way when a server goes may fail: the others are held.
        assert len(self.errors) <= 2 * self.status()["term"], self.errors
        return max(lost) - min(lost) if lost else None


def streaming(status):
    return sorted(member["name"] for member in status["members"] if member["state"] == "streaming")
