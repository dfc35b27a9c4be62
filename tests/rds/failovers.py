"""What observers do, and leave alone, while a client writes through the proxy."""

import re
import time

from observed import Observed, streaming
from stage import FAR, HOME, free_port, wait_until


def seconds(moment):
    return moment["secs_since_epoch"] + moment["nanos_since_epoch"] / 1e9


def shutdowns(stage, name):
    events = stage.aws().describe_events(SourceIdentifier=name, SourceType="db-instance")["Events"]
    return sum(event["Message"] == "DB instance shutdown" for event in events)


def must_keep_its_word(shop, primary):
    told = re.findall(r"is missing at most (\d+) s of commits", shop.stage.tanist("history"))[-1]
    assert (shop.lost_seconds(primary) or 0) <= int(told)


def a_lost_primary_is_followed_by_the_best_replica_fenced_and_replaced(stage):
    shop = Observed(stage, f"--fence-group {HOME}=sg-fence --loss-bound 2m --patience 2s", far=True)
    fake = shop.fake
    wait_until("a replica for readers", lambda: shop.sql("SELECT pg_is_in_recovery()", port=shop.read_port)[0][0])
    assert shop.sql("SELECT current_user", user="master", password="master-password") == [("master",)]
    fake.fault("cut-replication", "near")
    shop.writes_flow()
    lost_at = time.time()
    fake.fault("lose-host", "shop")
    shop.led_by("far")
    term, writable_at = shop.status()["term"], seconds(fake.instances()["far"]["writable_at"])
    away = min(at for at in [*shop.acknowledged.values()] if at > writable_at) - lost_at
    of_rds = writable_at - seconds(fake.calls("Promote")[0]["at"])
    print(f"       writes were away for {away:.2f} s: {of_rds:.2f} of RDS, {away - of_rds:.2f} ours")
    fake.fault("restore-host", "shop")
    deposed = f"shop-deposed-{term}"
    wait_until("the fence", lambda: fake.instances().get(deposed, {}).get("fenced"))
    shop.until("new replicas", lambda s: streaming(s) == [f"near-t{term}", f"shop-t{term}"])
    stage.tanist("status", f"tanist rds replica delete near --region {HOME}")
    stage.tanist("rds replica delete near --yes")
    wait_until("its stop", lambda: fake.instances()[deposed]["status"] == "stopped")
    shop.until("all to be well", lambda s: not s["problems"])
    assert shop.promoted() == ["far"] and not fake.sql(f"shop-t{term}", "SELECT 1 WHERE NOT pg_is_in_recovery()")
    must_keep_its_word(shop, "far")


def a_multi_az_failover_is_left_to_rds_and_a_rehearsal_loses_nothing(stage):
    shop = Observed(stage, MultiAZ=True)
    before = shop.fake.calls()
    shop.fake.timings(failover_notice_ms=4000, failover_ms=8000)
    shop.fake.fault("multi-az-failover", "shop")
    shop.until("a new term", lambda s: s["term"] > 1)
    shop.led_by("shop")
    shop.until("the replica", lambda s: streaming(s) == ["near"] and not s["problems"])
    stage.refuses("switchover", "TAN0920")
    stage.tanist("failover --dry-run", "near is selected for promotion")
    stage.refuses("failover", "TAN0009")
    assert shop.fake.calls() == before
    stage.tanist("failover --yes", "near is the primary and accepts writes")
    shop.writes_flow()
    assert shop.promoted() == ["near"] and shop.lost_seconds("near") is None


def nothing_is_promoted_over_a_primary_that_lives_or_beyond_the_bound(stage):
    shop = Observed(stage, "--gone-after 5s --loss-bound 9s --patience 2s")
    fake = shop.fake
    for name in ["o1", "o2"]:
        fake.fault("silence", ["shop", f"observer {name}"])
    shop.waits("an observer can still write to it")
    fake.fault("silence", ["shop", "observer o3"])
    shop.waits("near still receives WAL from it")
    shop.writes_flow()
    fake.fault("unsilence", "shop")
    shop.led_by("shop")
    fake.fault("cut-replication", "near")
    shop.complains("no read replica is within the loss bound")
    shop.writes_flow(100)
    fake.fault("lose-host", "shop")
    shop.waits("exceeds the loss bound of 9 s")
    stage.refuses("failover --yes", "TAN0922")
    assert not shop.promoted()
    stage.tanist("failover --accept-loss shop --yes", "near is the primary")
    shop.writes_flow()
    must_keep_its_word(shop, "near")


def a_region_goes_with_its_api_and_an_observer(stage):
    shop = Observed(stage, "--patience 2s", far=True)
    shop.fake.fault("lose-answer", "PromoteReadReplica")
    shop.stop("o1")
    for fault, what in [("region-silent", HOME), ("lose-host", "shop")]:
        shop.fake.fault(fault, what)
    shop.led_by("far")
    shop.complains("shop is a former primary and may still have its endpoint")
    for fault, what in [("restore-host", "shop"), ("region-up", HOME)]:
        shop.fake.fault(fault, what)
    shop.start("o1")
    shop.complains("renamed to shop-deposed-")
    assert shop.promoted() == ["far"] and stage.described("far", FAR)["BackupRetentionPeriod"] == 7
    must_keep_its_word(shop, "far")


def a_refused_promotion_leaves_the_way_back_open(stage):
    shop = Observed(stage, "--patience 2s")
    shop.fake.fault("deny", "PromoteReadReplica")
    shop.fake.fault("lose-host", "shop")
    shop.until("the refusal", lambda s: "Allow rds:PromoteReadReplica" in s["why"])
    shop.fake.fault("restore-host", "shop")
    shop.led_by("shop")
    assert not shop.fake.calls("Modify") and shop.lost_seconds("shop") is None


def a_promotion_outlives_all_observers(stage):
    shop = Observed(stage, "--patience 2s")
    shop.fake.timings(modify_ms=8000)
    shop.fake.fault("lose-host", "shop")
    wait_until("the order", shop.promoted)
    for deed in [shop.stop, shop.start]:
        for name in shop.apis:
            deed(name)
    shop.led_by("near")
    assert shop.promoted() == ["near"]
    must_keep_its_word(shop, "near")


def a_reboot_that_shows_late_and_a_slow_api_mislead_nobody(stage):
    shop = Observed(stage, "--patience 2s")
    stage.create("shop-t3")
    shop.fake.settle()
    shop.fake.timings(reboot_ms=7000)
    shop.fake.fault("stale-ms", 6000)
    stage.aws().reboot_db_instance(DBInstanceIdentifier="shop")
    shop.until("a new term", lambda s: s["term"] > 1)
    shop.led_by("shop")
    assert not shop.promoted()
    shop.until("the replica", lambda s: streaming(s) == ["near"] and not s["problems"])
    shop.fake.timings(reboot_ms=300, answer_ms=4200)
    shop.fake.fault("lose-host", "shop")
    shop.led_by("near")
    shop.fake.timings(answer_ms=0)
    shop.until("a replica by another name than the stranger's", streaming)
    must_keep_its_word(shop, "near")


def a_deposed_primary_is_taken_back_when_the_promotion_fails(stage):
    shop = Observed(stage)
    fake = shop.fake
    fake.timings(modify_ms=5000)
    stage.tanist("failover --yes --no-wait")
    wait_until("the order", shop.promoted)
    fake.fault("lose-host", "near")
    wait_until("the fence", lambda: fake.instances().get("shop-deposed-2", {}).get("status") == "available")
    fake.fault("status", ["near", "failed"])
    shop.waits("'tanist failover --to shop' reinstates")
    back = {"DBInstanceIdentifier": "shop-deposed-2", "NewDBInstanceIdentifier": "shop"}
    stage.aws().modify_db_instance(**back, ApplyImmediately=True)
    stage.tanist("failover --to shop --yes", "shop is the primary")
    shop.writes_flow()
    assert shop.lost_seconds("shop") is None


def observers_may_agree_in_an_etcd(stage):
    url, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    stage.start("etcd", "etcd", "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peers)
    wait_until("etcd", lambda: "ready to serve" in (stage.dir / "etcd.log").read_text())
    shop = Observed(stage, f"--store etcd={url} --patience 2s")
    shop.fake.fault("lose-host", "shop")
    shop.led_by("near")
    assert shop.promoted() == ["near"]
    must_keep_its_word(shop, "near")


def troubles_of_observers_cost_no_write(stage):
    shop = Observed(stage)
    shop.secret("password", "wrong")
    stage.tanist("rds policy --user master --password-file password")
    assert not stage.tanist("rds policy --user master --json")["changed"]
    shop.complains("password authentication failed")
    shop.writes_flow(300)
    shop.secret("password", "master-password\n")
    shop.until("all to be well", lambda s: not s["problems"])
    stage.tanist("certs rotate --yes")
    shop.stop("o3")
    shop.complains("o3 is unreachable")
    shop.writes_flow(200)
    assert shop.status()["term"] == 1
    shop.stop("o2")
    shop.complains("cannot reach a majority")
    shop.writes_flow(200)
    # Now the one that is left can't know that the others have not promoted.
    shop.fake.fault("cut-replication", "near")
    wait_until("clients to be held", lambda: time.time() - max([*shop.acknowledged.values()]) > 3)
    shop.start("o2")
    shop.led_by("shop")
    assert not shop.promoted() and shop.lost_seconds("shop") is None


def a_backup_and_staging_instances_cause_no_promotion(stage):
    shop = Observed(stage)
    fake = shop.fake
    for name, tags in [("shop-green-x7k2ab", []), ("reports", [{"Key": "tanist:exclude", "Value": "true"}]), ("copy", [])]:
        stage.aws().create_db_instance_read_replica(
            DBInstanceIdentifier=name, SourceDBInstanceIdentifier="shop", EnableIAMDatabaseAuthentication=True, Tags=tags
        )
        fake.settle()
    shop.until("the third replica alone", lambda s: streaming(s) == ["copy", "near"])
    stage.tanist("rds status shop", "shop-green-x7k2ab is the staging instance")
    fake.fault("logical", "copy")
    shop.complains("not a physical replica")
    sessions = "SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'tanist observer%' ORDER BY pid"
    before = fake.sql("copy", sessions)
    shop.writes_flow(50)
    assert len(before) == 3 and fake.sql("copy", sessions) == before, "observers keep their connections"
    fake.fault("version", ["copy", "99.1"])
    shop.until("it to be left out", lambda s: not s["problems"])
    assert {m["name"] for m in shop.status()["members"]} == {"shop", "near", "o1", "o2", "o3"}
    # At first only the events show the backup.
    fake.timings(backup_ms=7000)
    fake.fault("stale-ms", 5000)
    fake.fault("back-up", "shop")
    shop.waits("to finish its backup of shop")
    shop.led_by("shop")
    assert not shop.promoted() and shop.lost_seconds("shop") is None


def unreadable_events_neither_end_a_backup_nor_block_a_failover(stage):
    shop = Observed(stage, "--patience 2s")
    fake = shop.fake
    fake.timings(backup_ms=20_000)
    fake.fault("status", ["shop", "available"])
    fake.fault("back-up", "shop")
    shop.waits("to finish its backup of shop")
    fake.fault("deny", "DescribeEvents")
    shop.led_by("shop")
    assert not shop.promoted()
    shop.until("all to be well", lambda s: not s["problems"])
    fake.fault("lose-host", "shop")
    shop.waits("to list the events of shop")
    shop.led_by("near")
    must_keep_its_word(shop, "near")


def a_pending_failover_is_waited_for_beyond_the_patience(stage):
    shop = Observed(stage, "--patience 4s", MultiAZ=True)
    # Longer than the minute for which observers wait after a completed failover.
    shop.fake.timings(failover_pending_ms=68_000)
    shop.fake.fault("multi-az-failover", "shop")
    shop.waits("to finish its Multi-AZ failover")
    shop.led_by("shop")
    assert not shop.promoted() and shop.lost_seconds("shop") is None


def a_failover_during_storage_optimization_keeps_storage_and_protection(stage):
    like = {"StorageType": "gp3", "Iops": 20000, "StorageThroughput": 800, "MaxAllocatedStorage": 2000}
    like |= {"AllocatedStorage": 500, "DeletionProtection": True}
    shop = Observed(stage, f"--fence-group {HOME}=sg-fence", DBParameterGroupName="tuned", **like)
    fake = shop.fake
    stage.tanist("rds status shop", "near has no deletion protection")
    stage.aws().modify_db_instance(DBInstanceIdentifier="shop", DBInstanceClass="db.t4g.large")
    for name in ["shop", "near"]:
        fake.fault("status", [name, "storage-optimization"])
    shop.until("the new status", lambda s: sum("storage-optimization" in m["note"] for m in s["members"]) == 2)
    stage.tanist("failover --yes", "near is the primary")
    shop.writes_flow()
    wait_until("the fence", lambda: fake.instances().get("shop-deposed-2", {}).get("fenced"))
    assert not shutdowns(stage, "shop"), "the pending change of class ran before the rename"
    shop.until("the replacement", lambda s: streaming(s) == ["shop-t2"])
    assert like.items() <= stage.described("shop-t2").items(), stage.described("shop-t2")
    stage.tanist(f"rds replica create far --region {FAR} --source near --source-region {HOME} --deletion-protection --yes")
    assert like.items() <= stage.described("far", FAR).items()
    shop.complains("far has the default parameter group")
    assert shop.promoted() == ["near"] and shop.lost_seconds("near") is None


def a_second_reboot_after_a_promotion_loses_nothing(stage):
    shop = Observed(stage)
    shop.fake.timings(second_reboot_ms=3000)
    stage.tanist("failover --yes", "near is the primary")
    wait_until("the second reboot", lambda: shutdowns(stage, "near") == 2)
    shop.led_by("near")
    shop.until("the replacement", streaming)
    assert shop.promoted() == ["near"] and shop.lost_seconds("near") is None


STORIES = [
    a_lost_primary_is_followed_by_the_best_replica_fenced_and_replaced,
    a_multi_az_failover_is_left_to_rds_and_a_rehearsal_loses_nothing,
    nothing_is_promoted_over_a_primary_that_lives_or_beyond_the_bound,
    a_backup_and_staging_instances_cause_no_promotion,
]
LONG_STORIES = [
    unreadable_events_neither_end_a_backup_nor_block_a_failover,
    a_second_reboot_after_a_promotion_loses_nothing,
    a_pending_failover_is_waited_for_beyond_the_patience,
    a_failover_during_storage_optimization_keeps_storage_and_protection,
    a_region_goes_with_its_api_and_an_observer,
    a_refused_promotion_leaves_the_way_back_open,
    a_promotion_outlives_all_observers,
    a_reboot_that_shows_late_and_a_slow_api_mislead_nobody,
    a_deposed_primary_is_taken_back_when_the_promotion_fails,
    observers_may_agree_in_an_etcd,
    troubles_of_observers_cost_no_write,
]
