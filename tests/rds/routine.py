"""Routine work on RDS is no worse for the proxy's clients than for direct ones, and the guide works as written."""

import ctypes
import functools
import json
import re
import shlex
import subprocess
import threading
from typing import Any

from observed import ROLES, Observed, streaming
from stage import CHECKOUT, HOME, Fake, free_port, listens, sql, wait_until

CLONE_NEWNS = 0x20000


def use_host_names(stage: Any) -> bool:
    """Lets the fake write this process's /etc/hosts. That needs root."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
        assert not stage.env.get("TANIST_REQUIRE_ALL"), "host names need root"
        print("skipped: host names for the fake, as they need root")
        return False
    hosts = stage.dir / "hosts"
    hosts.write_text("127.0.0.1 localhost\n")
    # A name that the file lacks must not reach a name server.
    (stage.dir / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    for name in "hosts", "nsswitch.conf":
        subprocess.run(["mount", "--bind", stage.dir / name, f"/etc/{name}"], check=True)
        stage.callback(subprocess.run, ["umount", f"/etc/{name}"], check=True)
    stage.fake_options = ["--hosts-file", hosts]
    return True


def clients_follow_a_blue_green_switchover_and_a_restore_by_rename(stage: Any) -> None:
    if not use_host_names(stage):
        return
    shop = Observed(stage, "--patience 3s")
    fake, rds = shop.fake, stage.aws()
    rds.create_db_instance_read_replica(
        DBInstanceIdentifier="shop-green-abc123", SourceDBInstanceIdentifier="shop", EnableIAMDatabaseAuthentication=True
    )
    fake.settle()
    rds.modify_db_instance(DBInstanceIdentifier="shop-green-abc123", BackupRetentionPeriod=1, ApplyImmediately=True)
    # The instance stays available for a moment, and reboots when the change takes effect.
    green = functools.partial(rds.describe_db_instances, DBInstanceIdentifier="shop-green-abc123")
    wait_until("backups to be enabled", lambda: green()["DBInstances"][0]["BackupRetentionPeriod"] == 1)
    fake.settle()
    fake.timings(dns_ms=4000, modify_ms=4000)
    # RDS terminates blue's sessions, which disconnects a client in mid-statement, with or without the proxy.
    shop.stopping.set()
    shop.writer.join()
    threading.Thread(target=fake.fault, args=("blue-green", ["shop", "shop-green-abc123"])).start()
    shop.complains("shop is read-only")
    shop.start_writer()
    wait_until("a write to blue", lambda: any(error.pgcode == "25006" for error in shop.errors))
    shop.led_by("shop")
    shop.until("the replica of blue to leave", lambda s: "near" not in [m["name"] for m in s["members"]])

    fake.timings(dns_ms=0, modify_ms=300)
    fake.add_replica("copy")
    stage.create("restored", EnableIAMDatabaseAuthentication=True)
    shop.until("the new replica", lambda s: streaming(s) == ["copy"])
    fake.settle()
    fake.sql("restored", ROLES + "; INSERT INTO ledger VALUES (-1)")
    fake.timings(dns_ms=15_000)
    for old, new in ("shop", "damaged"), ("restored", "shop"):
        rds.modify_db_instance(DBInstanceIdentifier=old, NewDBInstanceIdentifier=new, ApplyImmediately=True)
        wait_until("the rename", lambda name=new: fake.instances().get(name, {}).get("status") == "available")
    shop.led_by("shop")
    assert shop.sql("SELECT n FROM ledger WHERE n < 0") == [(-1,)] and not shop.promoted()


def a_restart_and_rotated_passwords_cost_only_their_own_time(stage: Any) -> None:
    shop = Observed(stage, "--patience 3s")
    fake = shop.fake
    shop.secret("password", "master-password")
    stage.tanist("rds policy --user master --password-file password")
    wait_until("the new logins", lambda: len(fake.sql("shop", "SELECT pid FROM pg_stat_activity WHERE usename = 'master'")) >= 3)
    fake.sql("shop", "ALTER ROLE master PASSWORD 'rotated'")
    shop.complains("a new login fails")
    fake.fault("crash", "shop")
    shop.waits("whose host is running")
    fake.fault("restart", "shop")
    shop.writes_flow()
    shop.secret("password", "rotated")
    shop.secret("p1/userlist.txt", '"app" "only-for-the-proxy"\n"master" "rotated"\n')
    shop.until("all to be well", lambda s: not s["problems"])

    def logs_in() -> bool:
        login = " ".join(f"{key}={value}" for key, value in (shop.login | {"user": "master", "password": "rotated"}).items())
        return subprocess.run(["psql", "-Xc", "SELECT", f"{login} dbname=app"], capture_output=True, check=False).returncode == 0

    wait_until("the proxy to read its file again", logs_in)
    assert not shop.promoted() and shop.lost_seconds("shop") is None


def mistakes_are_refused_before_they_matter(stage: Any) -> None:
    fake = Fake(stage, StorageEncrypted=True, VpcSecurityGroupIds=["sg-clients"])
    fake.sql("shop", ROLES)
    init = f"rds init shop --name o1 --address 127.0.0.1 --dir o1 --data-dir o1-data --database app --ca-file {fake.roots}"
    stage.refuses(f"{init} --fence-group {HOME}=sg-clients", "is in use by shop")
    fake.fault("deny", "PromoteReadReplica")
    stage.refuses(init, "do not allow rds:PromoteReadReplica")
    fake.fault("allow", "PromoteReadReplica")
    fake.sql("shop", "ALTER DATABASE app SET default_transaction_read_only = on")
    stage.refuses(init, "the server is read-only")
    assert not (stage.dir / "o1").exists()
    stage.refuses(f"rds replica create far --region us-west-2 --source shop --source-region {HOME} --dry-run", "--kms-key-id")
    stage.aws().create_db_instance(
        DBInstanceIdentifier="managed", Engine="postgres", DBInstanceClass="db.t4g.micro", AllocatedStorage=20,
        MasterUsername="master", ManageMasterUserPassword=True,
    )
    stage.refuses("rds replica create copy --source managed --dry-run", "Secrets Manager")
    assert not [call for call in fake.calls() if call["accepted"] and call["action"] != "CreateDBInstance"]


class Guide:
    """Runs the commands of the guide on one host. Each observer gets its own directory and ports."""

    def __init__(self, stage: Any) -> None:
        self.stage, self.fake = stage, Fake(stage)
        self.token = ""
        self.port = free_port(2)
        self.apis: list[str] = []

    def observer(self, line: str) -> None:
        name, api = f"o{len(self.apis) + 1}", free_port()
        line = re.sub(r"--address \S+", "--address 127.0.0.1", line).replace("TOKEN", self.token)
        ports = f"--api-port {api} --peers-port {free_port()} --pg-port {free_port()} --no-proxy"
        self.stage.tanist(f"{line} --dir {name} --data-dir {name}-data {ports}")
        self.apis.append(f"http://127.0.0.1:{api}")
        self.stage.env |= {"TANIST_API": ",".join(self.apis), "TANIST_TOKEN_FILE": str(self.stage.dir / "o1/token")}
        self.stage.start(name, self.stage.binary, "run", "--config", f"{name}/tanist.toml")
        wait_until(name, lambda: f'"{name}"' in self.status() and '"writable":true' in self.status())

    def status(self) -> str:
        command = [self.stage.binary, "status", "--json"]
        return str(subprocess.run(command, env=self.stage.env, capture_output=True, text=True, check=False).stdout)

    def proxy(self) -> None:
        file = self.stage.dir / "tanist-proxy/proxy.toml"
        file.write_text(file.read_text().replace(':6432"', f':{self.port}"').replace(':6433"', f':{self.port + 1}"'))
        self.stage.start("proxy", self.stage.binary, "proxy", "--config", file)
        wait_until("the proxy", lambda: listens(self.port))
        wait_until("a candidate", lambda: json.loads(self.status())["outlook"]["successor"])

    def run(self, line: str) -> None:
        line = line.replace("/etc/ssl/rds-global-bundle.pem", self.fake.roots).replace("/etc/", f"{self.stage.dir}/")
        program, _, arguments = line.partition(" ")
        if program == "psql" and "127.0.0.1:6432" in line:
            sql(shlex.split(line)[-1], host="127.0.0.1", port=self.port, user="master", password="master-password")
        elif program == "psql":
            self.fake.sql("shop", shlex.split(line)[-1])
        elif program != "tanist":
            subprocess.run(line.replace('"shop" "change-me"', '"master" "master-password"'), shell=True, check=True)
        elif arguments.startswith(("rds init", "join")):
            self.observer(arguments)
        elif arguments.startswith("member add"):
            self.token = self.stage.tanist(f"{arguments} --json")["token"]
        elif arguments.startswith("proxy"):
            self.proxy()
        elif not arguments.startswith("run"):
            self.fake.settle()
            changes = re.match("rds (replica|multi-az|failover)|failover", arguments)
            self.stage.tanist(f"{arguments} --yes" if changes else arguments)


def the_guide_leads_to_a_rehearsed_failover(stage: Any) -> None:
    guide = Guide(stage)
    text = (CHECKOUT / "docs/handbook/rds.md").read_text().replace("\\\n", "")
    for block in re.findall(r"```sh\n(.*?)```", text, re.DOTALL):
        for line in block.splitlines():
            if line.startswith("tanist rds replica delete"):
                wait_until("the fence", lambda: any(name.startswith("shop-deposed") for name in guide.fake.instances()))
                wait_until("the replacement", lambda: any(name.startswith("shop-t") for name in guide.fake.instances()))
            if not line.startswith("#"):
                guide.run(" ".join(line.split()))
    assert json.loads(guide.status())["leader"] == "shop-near"
    assert "shop-spare" not in guide.fake.instances()


STORIES = [the_guide_leads_to_a_rehearsed_failover, mistakes_are_refused_before_they_matter]
LONG_STORIES = [
    clients_follow_a_blue_green_switchover_and_a_restore_by_rename,
    a_restart_and_rotated_passwords_cost_only_their_own_time,
]
