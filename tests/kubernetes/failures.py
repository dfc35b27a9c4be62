"""Scenarios in which a running release loses pods or volumes."""

import psycopg
from changes import backup_repository
from release import MIXED_SESSIONS, NO_WAIT, Release, is_ready
from stage import run, wait_until


def lost_pod(release: Release) -> None:
    primary = release.primary()
    container = release.pods()[primary]["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    with release.writer.load(MIXED_SESSIONS, tolerate_errors=True):
        # The replacement cannot be scheduled until another member has taken over.
        release.kubectl("cordon", "node1")
        # Stopped processes cannot switch over on SIGTERM, so the kubelet kills them.
        run("ctr", "--namespace=k8s.io", "task", "kill", "--all", "--signal=STOP", container)
        release.kubectl("delete", "pod", primary, "--now")
        wait_until("a standby is promoted", lambda: release.primary() != primary)
        release.writer.wait_until_writing()
        release.kubectl("uncordon", "node1")
        release.wait_until_healthy()


def lost_volume(release: Release) -> None:
    """The first seed is the member that could take an empty volume for a first start."""
    release.tanist("switchover", "--to", "shop-0")
    release.wait_until_healthy()
    volume = release.namespace.volume_of("shop-0")
    with release.writer.load(MIXED_SESSIONS):
        release.kubectl("delete", "pvc/data-shop-0", "pod/shop-0")
        release.wait_until_healthy()
    assert release.namespace.volume_of("shop-0") != volume


def member_down(release: Release) -> None:
    volume = release.namespace.volume_of("shop-1")
    with release.writer.load(MIXED_SESSIONS):
        detached = volume.rename(volume.with_suffix(".detached"))
        release.kubectl("delete", "pod", "shop-1")
        wait_until("shop-1 waits for its volume", lambda: (pod := release.pods().get("shop-1")) and not is_ready(pod))
        # No node has room for this pod, so a member that the upgrade stopped would stay down.
        release.check_refused({"members": {"resources": {"requests": {"memory": "64Ti"}}}}, "cannot tolerate")
        assert "proposed" not in release.kubectl("get", "services"), "the check left its Service behind"
        # The refusal suggests OnDelete, with which the administrator chooses the pods to replace.
        with release.keeping_pods():
            release.upgrade({"members": {"updateStrategy": "OnDelete", "podAnnotations": {"repair": "1"}}}, NO_WAIT)
            release.writer.wait_until_writing()
            release.upgrade({"members": {"updateStrategy": None, "podAnnotations": None}}, NO_WAIT)
        release.check_refused({"settings": {"parameters": {"max_connections": 170}}}, "max_connections", wait=NO_WAIT)
        assert '"170"' not in release.tanist("settings", "show")
        detached.rename(volume)
        # The kubelet would wait for up to two minutes before it tried the mount again.
        release.kubectl("delete", "pod", "shop-1", "--force")
        release.wait_until_healthy()


def restore(release: Release) -> None:
    if "backup" not in release.values:
        backup_repository(release)
    # The proxies come to know a later term than the first one of the restored cluster.
    with release.writer.load(MIXED_SESSIONS):
        release.tanist("switchover", "--to", "shop-2" if release.primary() == "shop-1" else "shop-1")
    archive_all_commits(release)
    with release.keeping_pods("proxies"):
        release.kubectl("delete", "statefulset", "shop", "--cascade=foreground")
        source = {"repository": release.values["backup"]["repository"], "to": "latest"}
        release.check_refused({"restore": source}, "restore.repository")
        release.kubectl("delete", "pvc", *(f"data-{name}" for name in release.member_names()))
        release.upgrade({"restore": source, "backup": {"repository": release.namespace.create_repository("restored")}})
        for address in release.addresses("proxies"):
            wait_until(f"the proxy at {address} serves the restored cluster", lambda: serves(release, address))  # noqa: B023
        release.wait_until_healthy()
        with release.writer.load(MIXED_SESSIONS):
            release.wait_until_backed_up()


def archive_all_commits(release: Release) -> None:
    segment = release.tanist("psql", "-Atc", "select pg_walfile_name(pg_switch_wal())", member=release.primary())
    is_archived = f"select last_archived_wal >= '{segment}' collate \"C\" from pg_stat_archiver"
    wait_until(f"{segment} is archived", lambda: release.query(is_archived))


def serves(release: Release, address: str) -> bool:
    try:
        return bool(release.query("select true", address))
    except psycopg.OperationalError:
        return False
