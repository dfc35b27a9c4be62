"""The same client against moto, which nobody here wrote: are our calls and answers of the right shape?

Moto changes states at once or never: a reboot does nothing, and a promoted replica keeps its source.
"""

import sys

from stage import FAR, listens, wait_until
from verbs import names


def moto_understands_every_verb(stage):
    stage.start("moto", sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", stage.port)
    wait_until("moto", lambda: listens(stage.port))
    rds, tanist = stage.aws(), stage.tanist
    stage.create("shop")
    tanist("rds replica create near --source-db-instance-identifier shop --zone us-east-1c --yes", "is available")
    assert stage.described("near")["AvailabilityZone"] == "us-east-1c"
    tanist(f"rds replica create far --region {FAR} --source {stage.described('shop')['DBInstanceArn']} --yes")
    assert names(tanist("rds list --json")) == ["shop", "near"]
    tanist("rds status shop", "replica of shop")
    tanist("rds events shop", "DB instance created")
    for verb, is_on in [("enable", True), ("disable", False), ("enable", True)]:
        tanist(f"rds multi-az {verb} shop --yes")
        assert stage.described("shop")["MultiAZ"] == is_on
    stage.refuses("rds failover shop --yes --timeout 1s", "RDS accepted the reboot; no zone change seen")
    stage.refuses(f"rds replica promote far --region {FAR} --yes --timeout 1s", "RDS accepted the promotion")
    assert stage.described("far", FAR)["BackupRetentionPeriod"] == 7
    tanist("rds replica delete near --yes", "was deleted")
    stage.refuses("rds status near", "DBInstanceNotFound")
    cluster = {"DBClusterIdentifier": "pair", "Engine": "aurora-postgresql"}
    rds.create_db_cluster(**cluster, MasterUsername="master", MasterUserPassword="master-password")
    for name in ["one", "two"]:
        rds.create_db_instance(**cluster, DBInstanceIdentifier=name, DBInstanceClass="db.r6g.large")
    tanist("rds failover pair --to two --yes", "two is the writer")


STORIES = [moto_understands_every_verb]
