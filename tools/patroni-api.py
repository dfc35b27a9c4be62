"""Asks a real Patroni cluster and a Tanist cluster the same questions over HTTP, and compares the answers.

    tools/patroni-api [BINARY]

Three nodes each, with quorum commit. Status codes must be the same, and every field that Patroni's
documents have must be in ours, with a value of the same type; what differs on purpose stands in
`DIFFERENT` and `NOT_OURS`, with its reason. Then the Patroni cluster becomes one of Tanist's, under load
(`from_patroni.py`). Needs PostgreSQL and etcd; removes what it made.
"""

import base64
import glob
import json
import os
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(CHECKOUT / "bench"))

import from_patroni  # noqa: E402
import processes  # noqa: E402
from patroni_stage import PatroniStage  # noqa: E402
from tanist_stage import TanistStage  # noqa: E402

ANSWER_SECONDS = 90
CHECKS = ["/", "/primary", "/master", "/leader", "/read-write", "/standby-leader", "/standby_leader", "/replica",
          "/read-only", "/sync", "/synchronous", "/read-only-sync", "/read-only-synchronous", "/quorum",
          "/read-only-quorum", "/async", "/asynchronous", "/health", "/liveness", "/readiness"]
QUERIES = ["/replica?lag=1GB", "/replica?lag=much", "/replica?tag_nowhere=1", "/read-only?tag_nowhere=1",
           "/primary?tag_nowhere=1", "/readiness?lag=1GB&mode=write", "/quorum?lag=1GB"]
DOCUMENTS = ["/patroni", "/cluster", "/history", "/config"]
FUTURE, PAST = "2100-01-01T00:00:00+00:00", "2020-01-01T00:00:00+00:00"
# Asked in this order, of the leader ("L") or of a standby ("S"); LEADER and STANDBY stand for their names.
DEEDS = [
    ("L", "POST", "/switchover", {}),
    ("L", "POST", "/switchover", {"candidate": "STANDBY"}),
    ("L", "POST", "/switchover", {"leader": "STANDBY", "candidate": "LEADER"}),
    ("L", "POST", "/switchover", {"leader": "LEADER", "candidate": "LEADER"}),
    ("L", "POST", "/switchover", {"leader": "LEADER", "candidate": "nobody"}),
    ("L", "POST", "/switchover", {"leader": "LEADER", "scheduled_at": PAST}),
    ("L", "POST", "/switchover", {"leader": "LEADER", "scheduled_at": "soon"}),
    ("L", "DELETE", "/switchover", None),
    ("L", "POST", "/switchover", {"leader": "LEADER", "scheduled_at": FUTURE}),
    ("S", "GET", "/cluster", None),
    ("L", "DELETE", "/switchover", None),
    ("L", "POST", "/failover", {"scheduled_at": FUTURE}),
    ("S", "POST", "/restart", {"role": "nobody"}),
    ("S", "POST", "/restart", {"postgres_version": "new"}),
    ("S", "POST", "/restart", {"timeout": -1}),
    ("S", "POST", "/restart", {"colour": "red"}),
    ("S", "POST", "/restart", {"role": "primary"}),
    ("S", "POST", "/restart", {"restart_pending": True}),
    ("S", "POST", "/restart", {"schedule": PAST}),
    ("S", "DELETE", "/restart", None),
    ("S", "POST", "/restart", {"schedule": FUTURE}),
    ("S", "POST", "/restart", {"schedule": FUTURE}),
    ("S", "DELETE", "/restart", None),
    ("S", "POST", "/restart", {}),
    ("S", "POST", "/reload", None),
    ("L", "PATCH", "/config", {"postgresql": {"parameters": {"work_mem": "5MB"}}}),
    ("L", "PATCH", "/config", {"pause": True}),
    ("L", "GET", "/patroni", None),
    ("L", "PATCH", "/config", {"pause": False}),
    ("L", "POST", "/switchover", {"leader": "LEADER", "candidate": "STANDBY"}),
    ("S", "GET", "/history", None),
    ("S", "POST", "/failover", {"candidate": "STANDBY"}),
]
# Method and path -> why our status code is another one.
DIFFERENT = {(method, path): "Patroni knows these two by GET alone" for method in ("HEAD", "OPTIONS")
             for path in ("/liveness", "/readiness")}
# Fields that Patroni has and we don't: where, and why.
NOT_OURS = {
    "/config": {
        "ttl": "there is no lease to renew", "loop_wait": "nothing is polled", "retry_timeout": "the same",
        "maximum_lag_on_failover": "whoever leads has every acknowledged commit",
        "primary_start_timeout": "a server that starts too slowly is replaced",
    },
}


class Side:
    """One of the two clusters, and how its nodes are asked."""

    def __init__(self, stage, addresses, password):
        self.stage, self.addresses = stage, addresses
        self.authority = "Basic " + base64.b64encode(f"admin:{password}".encode()).decode()

    def settle(self):
        """Waits until all is well; then knows a leader and a standby."""
        processes.wait_until(self.stage.is_healthy, ANSWER_SECONDS, f"{self.stage.product} healthy", 0.25)
        self.leader = self.stage.leader()
        self.standby = next(name for name in self.addresses if name != self.leader)
        # A standby of Patroni's learns a moment later that commits wait for it.
        processes.wait_until(lambda: self.ask("S", "GET", "/quorum")[0] == 200, ANSWER_SECONDS, "a quorum standby")
        return self

    def ask(self, whom, method, path, body=None):
        """Status code and body of the answer."""
        name = self.leader if whom == "L" else self.standby
        text = json.dumps(body).replace("LEADER", self.leader).replace("STANDBY", self.standby).encode()
        headers = {"Authorization": self.authority, "Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.addresses[name]}{path}", None if body is None else text,
                                         headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=ANSWER_SECONDS) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as answer:
            return answer.code, answer.read()


def shape(value):
    """What there is, without its values: of lists the first entry."""
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [shape(value[0])] if value else []
    return {bool: "truth", int: "number", float: "number", str: "text"}.get(type(value), "nothing")


def missing(theirs, ours, where):
    """Fields of theirs that ours lacks, or has as something else."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for name, inner in theirs.items():
            if name not in ours:
                yield f"{where}.{name}"
            else:
                yield from missing(inner, ours[name], f"{where}.{name}")
    elif isinstance(theirs, list) and isinstance(ours, list):
        for inner, own in zip(theirs, ours):
            yield from missing(inner, own, f"{where}[]")
    elif theirs != ours and "nothing" not in (theirs, ours):
        yield f"{where}: {theirs}, ours {ours}"


def compare(patroni, tanist, question):
    """What is wrong with our answer, in words."""
    whom, method, path, body = question
    name = f"{method} {path} {json.dumps(body) if body is not None else ''} of {'the leader' if whom == 'L' else 'a standby'}"
    (code, text), (own_code, own_text) = patroni.ask(*question), tanist.ask(*question)
    if code != own_code:
        if (method, path.split("?")[0]) in DIFFERENT:
            return []
        return [f"{name}: {code} ({text[:200]}), ours {own_code} ({own_text[:300]})"]
    try:
        theirs, ours = json.loads(text), json.loads(own_text)
    except ValueError:
        return []
    # Who is meant differs, and with it who comes first: the leader, then standbys.
    for document in (theirs, ours):
        if isinstance(document, dict) and "members" in document:
            document["members"].sort(key=lambda member: member["role"] != "leader")
            document["members"] = dict(leader=document["members"][0], standby=document["members"][-1])
    known = NOT_OURS.get(path.split("?")[0], {})
    lacking = [field for field in missing(shape(theirs), shape(ours), "") if field.lstrip(".") not in known]
    return [f"{name}: lacks {', '.join(lacking)}"] if lacking else []


def differences(patroni, tanist):
    """All questions, one after the other."""
    for whom in "LS":
        for path in CHECKS + QUERIES:
            for method in ("GET", "HEAD", "OPTIONS"):
                yield from compare(patroni, tanist, (whom, method, path, None))
        for path in DOCUMENTS:
            yield from compare(patroni, tanist, (whom, "GET", path, None))
    for question in DEEDS:
        yield from compare(patroni, tanist, question)
        if question[1] != "GET":
            patroni.settle(), tanist.settle()


def main():
    binary = Path(sys.argv[1] if len(sys.argv) > 1 else CHECKOUT / "target/debug/tanist").resolve()
    bin_dir = os.path.dirname(sorted(glob.glob("/usr/lib/postgresql/*/bin/initdb"))[-1])
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="tanist-patroni-") as folder:
        os.chmod(folder, 0o755)
        tanist = TanistStage(str(binary), folder)
        try:
            patroni = PatroniStage(folder, "tuned", bin_dir)
            try:
                token = Path(tanist.document["token_file"]).read_text().strip()
                ours = {node["name"]: node["api"].removeprefix("http://") for node in tanist.document["nodes"]}
                theirs = {name: f"127.0.0.1:{port}" for name, port in patroni.rest.items()}
                found = [*differences(Side(patroni, theirs, "").settle(), Side(tanist, ours, token).settle())]
                found += from_patroni.move(str(binary), folder, patroni)
            finally:
                patroni.close()
        finally:
            tanist.close()
    asked = 2 * (3 * len(CHECKS + QUERIES) + len(DOCUMENTS)) + len(DEEDS)
    print("\n".join(found), end="\n" if found else "")
    print(f"patroni-api: {asked} questions, {len(found)} answers differ")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
