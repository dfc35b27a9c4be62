"""The verbs that ask AWS alone, against the fake."""

import datetime

from stage import FAR, Fake, free_port, wait_until


def names(document):
    return [instance["id"]["name"] for instance in document["instances"]]


def a_replica_is_made_watched_promoted_and_deleted(stage):
    fake, tanist = Fake(stage), stage.tanist
    create = "rds replica create near --source-db-instance-identifier shop --zone us-east-1c --class db.t4g.small"
    tanist(f"{create} --dry-run", "One more db.t4g.small is billed")
    stage.refuses(create, "TAN0009")
    assert not fake.calls("CreateDBInstanceReadReplica")
    assert tanist(f"{create} --yes --no-wait --json")["ordered"]
    picked_up = tanist(f"{create} --json")
    assert picked_up["done"] and picked_up["states"][-1] == "available"
    assert len(fake.calls("CreateDBInstanceReadReplica")) == 1
    assert stage.described("near")["AvailabilityZone"] == "us-east-1c"
    fake.settle()
    # The new one is not found at first.
    fake.fault("stale-ms", 1500)
    fake.add_replica("far", FAR)
    fake.fault("page-size", 1)
    fake.fault("throttle", 3)
    assert sorted(names(tanist("rds list --json"))) == ["near", "shop"]
    assert names(tanist("rds replica list shop --json")) == ["near", "far"]
    fake.sql("shop", "CREATE TABLE kept AS SELECT 7 AS n")
    wait_until("the table", lambda: fake.sql("far", "SELECT to_regclass('kept')")[0][0])
    wait_until("five metrics", lambda: sum(bool(m["points"]) for m in tanist("rds metrics shop --json")["metrics"]) == 5)
    tanist("rds metrics shop", "ReplicaLag far")
    fake.fault("version", ["near", "99.1"])
    stage.refuses("rds failover shop --yes", "cannot be undone: far.")
    tanist("rds failover shop --to near --dry-run", "Warning: near runs a different major version")
    tanist("rds failover shop --to far --yes", "far in us-west-2 is now a standalone primary")
    assert not tanist("rds failover shop --to arn:aws:rds:us-west-2:123456789012:db:far --yes --json")["changed"]
    assert fake.sql("far", "UPDATE kept SET n = n + 1 RETURNING n") == [(8,)]
    assert not tanist(f"rds replica promote far --region {FAR} --json")["ordered"]
    assert not tanist(f"rds replica promote far --region {FAR} --no-wait --json")["changed"]
    assert len(tanist(f"rds events far --region {FAR} --json")["events"]) > 1
    stage.refuses(f"rds replica delete far --region {FAR} --yes", "is not a read replica")
    tanist("rds replica delete near --yes", "was deleted")
    assert not tanist("rds replica delete near --json")["changed"]
    assert sorted(fake.instances()) == ["far", "shop"]


def multi_az_instances_and_clusters_fail_over(stage):
    fake, tanist = Fake(stage), stage.tanist
    fake.timings(failover_ms=300, failover_notice_ms=100)
    stage.refuses("rds failover shop --yes", "is not Multi-AZ")
    tanist("rds multi-az enable shop --yes", "is Multi-AZ")
    standby = stage.described("shop")["SecondaryAvailabilityZone"]
    tanist("rds failover shop --yes", "has failed over")
    wait_until("the other zone", lambda: stage.described("shop")["AvailabilityZone"] == standby)
    # The events of the failover before must not count for this one.
    fake.fault("ignore", "RebootDBInstance")
    stage.refuses("rds failover shop --yes --timeout 1s", "RDS accepted the reboot; no zone change seen in")
    fake.fault("allow", "RebootDBInstance")
    fake.timings(failover_gap_ms=600_000)
    stage.refuses("rds failover shop --yes", "TAN0908")
    fake.settle()
    # "Recovery completed. Pending failover" is not the end of a failover, whatever the status says.
    fake.timings(failover_gap_ms=0, failover_pending_ms=1500)
    fake.fault("status", ["shop", "available"])
    before = fake.instances()["shop"]["writable_at"]
    tanist("rds failover shop --yes", "has failed over")
    assert fake.instances()["shop"]["writable_at"] != before
    # RDS's own failover is pending, so it is followed and no reboot is forced.
    fake.timings(failover_pending_ms=3000)
    fake.fault("multi-az-failover", "shop")
    wait_until("its event", lambda: "instance recovery" in tanist("rds events shop --json")["events"][-1]["message"])
    assert not tanist("rds failover shop --yes --json")["ordered"]
    fake.fault("status", ["shop", None])
    fake.settle()
    # A change that waits for the maintenance window has not begun.
    stage.aws().modify_db_instance(DBInstanceIdentifier="shop", MultiAZ=False)
    fake.fault("status", ["shop", "storage-optimization"])
    tanist("rds multi-az disable shop --yes --timeout 30s", "is not Multi-AZ")
    fake.fault("status", ["shop", None])
    assert not stage.described("shop")["MultiAZ"]
    stage.aws().create_db_cluster(
        DBClusterIdentifier="trio",
        Engine="postgres",
        DBClusterInstanceClass="db.m6gd.large",
        AllocatedStorage=100,
        MasterUsername="master",
        MasterUserPassword="master-password",
    )
    rds = stage.aws()
    wait_until("the cluster", lambda: rds.describe_db_clusters()["DBClusters"][0]["Status"] == "available")
    reader = names(tanist("rds status trio --json"))[-1]
    assert fake.sql(reader, "SELECT pg_is_in_recovery()") == [(True,)]
    streams = "SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'"
    wait_until("the reader to stream", lambda: fake.sql(reader, streams) == [(1,)])
    tanist(f"rds failover trio --to {reader} --yes", f"{reader} is the writer")
    assert fake.sql(reader, "SELECT pg_is_in_recovery()") == [(False,)]


def bad_input_is_told_in_amazons_words_and_changes_nothing(stage):
    fake, refuses = Fake(stage), stage.refuses
    fake.add_replica("near")
    before = len(fake.calls())
    refuses("rds list", "TAN0902", AWS_ACCESS_KEY_ID=None, AWS_SECRET_ACCESS_KEY=None)
    assert "not-the-key" not in refuses("rds list", "Renew the credentials", AWS_SECRET_ACCESS_KEY="not-the-key")
    refuses("rds list", "TAN0901", AWS_REGION=None)
    for verb in ["status", "metrics", "events", "failover", "replica promote", "replica delete", "multi-az enable"]:
        refuses(f"rds {verb} nobody --yes", "DBInstanceNotFound")
    refuses(f"rds status shop --region {FAR}", "pass --region")
    refuses(f"rds status {fake.instances()['shop']['arn']} --region {FAR}", "region us-east-1 in the ARN")
    refuses(f"rds replica create b --source shop --zone {FAR}a --yes", "is not in us-east-1")
    refuses("rds replica promote shop --yes", "is not a read replica")
    refuses("rds replica delete arn:aws:rds:us-east-1:999999999999:db:near --yes", "not to arn:aws:rds:us-east-1:999999999999:db:near")
    refuses(f"rds replica delete {fake.instances()['near']['arn'].replace(':db:', ':snapshot:')} --yes", "invalid identifier")
    fake.fault("quota", 2)
    refuses("rds replica create b --source shop --yes", "Service Quotas")
    fake.fault("status", ["near", "never-heard-of"])
    stage.tanist("rds status", "near has status 'never-heard-of'")
    refuses("rds replica promote near --yes", "InvalidDBInstanceState")
    fake.fault("status", ["near", None])
    fake.fault("deny", "PromoteReadReplica")
    refuses("rds replica promote near --yes", "Allow rds:PromoteReadReplica")
    init = f"--name o1 --address 127.0.0.1 --dir etc --data-dir var --ca-file {fake.roots}"
    refuses(f"rds init near {init}", "specify its source")
    refuses(f"rds init shop {init} --user nobody", "user nobody could not commit")
    refuses(f"rds init shop {init} --loss-bound 1s", "--loss-bound must be at least")
    assert not (stage.dir / "etc").exists() and not any(call["accepted"] for call in fake.calls()[before:])
    fake.fault("lose-answer", "DeleteDBInstance")
    refuses("rds replica delete near --yes", "TAN0904")
    assert len(fake.calls("Delete")) == 1, "what may have been done is not sent again"


def a_self_run_cluster_is_published_to_cloudwatch(stage):
    fake = Fake(stage)
    stage.callback(stage.tanist, "playground down --wipe")
    stage.tanist(f"playground up --base-port {free_port(30)}")
    stage.tanist("cloudwatch --dry-run", "USD a month")
    assert not fake.calls("PutMetricData")
    sent = stage.tanist("cloudwatch --once --json")["metrics"]
    assert {"Writable", "Healthy", "ReplicaLag"} <= {datum["name"] for datum in sent}
    cloudwatch, now, hour = stage.aws("cloudwatch"), datetime.datetime.now(datetime.UTC), datetime.timedelta(hours=1)
    for datum in sent:
        dimensions = [{"Name": name, "Value": value} for name, value in datum["dimensions"]]
        metric = {"Namespace": "Tanist", "MetricName": datum["name"], "Dimensions": dimensions}
        query = {"Id": "m", "MetricStat": {"Metric": metric, "Period": 60, "Stat": "Maximum"}}
        kept = cloudwatch.get_metric_data(MetricDataQueries=[query], StartTime=now - hour, EndTime=now + hour)
        assert kept["MetricDataResults"][0]["Values"] == [datum["value"]], datum


STORIES = [
    a_replica_is_made_watched_promoted_and_deleted,
    multi_az_instances_and_clusters_fail_over,
    bad_input_is_told_in_amazons_words_and_changes_nothing,
    a_self_run_cluster_is_published_to_cloudwatch,
]
