"""A folder, the processes of one story, and an account that is not Amazon's."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

import boto3
import psycopg2

CHECKOUT = Path(__file__).resolve().parents[2]
HOME, FAR = "us-east-1", "us-west-2"
PATIENCE = 120

# No profile, role or proxy of whoever runs this is seen, here or in a child.
for name in [name for name in os.environ if name.upper().startswith(("AWS_", "TANIST_API", "HTTP_PROXY", "ALL_PROXY"))]:
    del os.environ[name]
os.environ.update(
    AWS_ACCESS_KEY_ID="testing",
    AWS_SECRET_ACCESS_KEY="testing",
    AWS_REGION=HOME,
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_EC2_METADATA_DISABLED="true",
)


def wait_until(what, holds):
    began = time.monotonic()
    while not (found := holds()):
        assert time.monotonic() - began < PATIENCE, f"waited in vain for {what}"
        time.sleep(0.1)
    return found


def free_port(count=1):
    return int(subprocess.check_output([CHECKOUT / "tools/reserve-ports", str(count)]))


def listens(port):
    with socket.socket() as s:
        return s.connect_ex(("127.0.0.1", port)) == 0


def http(url, body=None):
    return urllib.request.urlopen(url, body and json.dumps(body).encode(), timeout=PATIENCE).read().decode()


def sql(statement, **login):
    with contextlib.closing(psycopg2.connect(dbname="app", **login)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.description and cursor.fetchall()


class Stage(contextlib.ExitStack):
    def __init__(self, binary):
        super().__init__()
        self.binary, self.port = binary, free_port()
        self.fake_options = []
        self.url = f"http://127.0.0.1:{self.port}"
        self.env = os.environ | {"AWS_ENDPOINT_URL": self.url}
        self.dir = Path(tempfile.mkdtemp(dir="/var/tmp", prefix="tanist-rds."))
        self.dir.chmod(0o755)
        self.push(self._tidy)

    def _tidy(self, failure, *_):
        for log in sorted(self.dir.glob("*.log")) if failure else []:
            print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        shutil.rmtree(self.dir)

    def start(self, name, *words):
        with open(self.dir / f"{name}.log", "a") as log:
            process = subprocess.Popen([*map(str, words)], env=self.env, cwd=self.dir, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.terminate)
        return process

    def tanist(self, line, says="", code=0, **env):
        """All that it printed, or its document; `says` must be in it. A variable that is None is left out."""
        env = {name: value for name, value in (self.env | env).items() if value is not None}
        ran = subprocess.run(
            [self.binary, *line.split()], env=env, cwd=self.dir, input="", capture_output=True, text=True, timeout=PATIENCE
        )
        printed = ran.stdout + ran.stderr
        assert ran.returncode == code and says in printed, f"tanist {line}: not {code}, {says!r}:\n{printed}"
        return json.loads(ran.stdout) if "--json" in line and code == 0 else printed

    def refuses(self, line, says, **env):
        return self.tanist(line, says, 1, **env)

    def aws(self, service="rds", region=HOME):
        return boto3.client(service, region_name=region, endpoint_url=self.url)

    def create(self, name, **more):
        master = {"MasterUsername": "master", "MasterUserPassword": "master-password"}
        size = {"DBInstanceClass": "db.t4g.micro", "AllocatedStorage": 20, "BackupRetentionPeriod": 7}
        self.aws().create_db_instance(DBInstanceIdentifier=name, Engine="postgres", **master, **size | more)

    def described(self, name, region=HOME):
        return self.aws(region=region).describe_db_instances(DBInstanceIdentifier=name)["DBInstances"][0]


class Fake:
    """testing/fake-aws, with a primary `shop`."""

    def __init__(self, stage, **primary):
        self.stage = stage
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda p: float(p.parts[4])).parent
        stage.start("fake", CHECKOUT / "target/debug/fake-aws", "--port", stage.port, "--pg-bin", programs, *stage.fake_options)
        self.roots = wait_until("the fake", lambda: (stage.dir / "fake.log").read_text().partition("PGSSLROOTCERT=")[2].strip())
        stage.create("shop", EnableIAMDatabaseAuthentication=True, **primary)
        self.settle()

    def settle(self):
        wait_until("RDS to be idle", lambda: all(i["status"] == "available" for i in self.instances().values()))

    def add_replica(self, name, region=HOME):
        self.stage.tanist(f"rds replica create {name} --region {region} --source shop --source-region {HOME} --yes")
        self.settle()

    def fault(self, kind, what):
        try:
            http(f"{self.stage.url}/fake/fault", {kind: what})
        except urllib.error.HTTPError as error:
            raise AssertionError(f"the fault {kind} failed: {error.read().decode()}") from error

    def timings(self, **ms):
        http(f"{self.stage.url}/fake/timings", ms)

    def instances(self):
        return {i["id"]: i for i in json.loads(http(f"{self.stage.url}/fake/instances"))}

    def calls(self, action=""):
        """Those that ask for a change, accepted or not."""
        calls = json.loads(http(f"{self.stage.url}/fake/calls"))
        return [c for c in calls if c["action"].startswith(action) and not c["identifier"].endswith("-permission-check")]

    def sql(self, name, statement):
        return sql(statement, host=self.instances()[name]["directory"], user="rdsadmin")
