"""Scenarios in which `helm upgrade` changes a running release, or refuses to."""

import json

import psycopg
from release import MIXED_SESSIONS, NO_WAIT, SHORT_SESSIONS, Release
from stage import run


def rolling_upgrade(release: Release) -> None:
    with release.writer.load(SHORT_SESSIONS):
        release.replace_image("localhost/tanist:next")


def first_start_sql(release: Release) -> None:
    assert release.query("select array_agg(note) from first_start") == ["it's $(TANIST_NAME)"]
    with release.writer.load(MIXED_SESSIONS):
        assert release.query("select sum(calls) from pg_stat_statements where query like 'insert into rows%'") > 0
        release.check_refused({"firstStart": {"sql": "select 1"}}, "firstStart.sql")


def settings(release: Release) -> None:
    with release.keeping_pods(), release.writer.load(MIXED_SESSIONS):
        release.check_refused({"firstStart": {"parameters": {"work_mem": "9MB"}}}, "firstStart.parameters")
        release.tanist("settings", "set", "lock_timeout=77s")
        release.upgrade(
            {"settings": {"parameters": {"temp_buffers": "9MB", "work_mem": "11MB", "max_connections": 150}}}
        )
        assert release.show("temp_buffers") == {"9MB"}
        assert release.show("max_connections") == {"150"}

        release.check_refused({"settings": {"parameters": {"temp_buffers": "plenty"}}}, "temp_buffers")
        run("helm", "rollback", "shop", "--namespace", release.namespace.name, "--wait")
        assert release.show("temp_buffers") == {"9MB"}

        release.upgrade({"settings": {"parameters": {"temp_buffers": None, "work_mem": None}}})
        assert release.show("temp_buffers") == {"8MB"}
        assert release.show("work_mem") == {"6MB"}, "the value of firstStart did not return"
        assert release.show("lock_timeout") == {"77s"}


def roles_and_databases(release: Release) -> None:
    def upgrade_with(password: str) -> None:
        release.kubectl("delete", "secret", "billing", "--ignore-not-found")
        release.kubectl("create", "secret", "generic", "billing", f"--from-literal=password={password}")
        release.upgrade(
            {
                "roles": {"billing": {"passwordSecret": {"name": "billing", "key": "password"}}},
                "databases": {"billing": {"owner": "billing", "extensions": ["citext"], "connect": []}},
            }
        )

    def check_login(password: str) -> None:
        with psycopg.connect(host=release.service, port=6432, user="billing", password=password) as connection:
            assert connection.execute("select 'A'::citext = 'a'").fetchone() == (True,)

    with release.keeping_pods(), release.writer.load(MIXED_SESSIONS):
        for password in ["it's $(first)", "second"]:
            upgrade_with(password)
            check_login(password)
        assert release.query("select has_database_privilege('billing', 'connect')") is False
        release.check_refused({"databases": {"billing": {"owner": "nobody"}}}, "TAN0470")
        release.upgrade({"roles": None, "databases": None})
        check_login("second")


def backup_repository(release: Release) -> None:
    """The upgrade both replaces the pods and restarts PostgreSQL, and Helm does not keep the two apart."""
    backup = {"repository": release.namespace.create_repository("added")}
    with release.writer.load(MIXED_SESSIONS):
        release.upgrade({"backup": backup, "members": {"podAnnotations": {"backups": "on"}}}, NO_WAIT)
        assert "off" not in release.show("archive_mode")
        release.wait_until_backed_up()
        release.wait_until_healthy()


def scale_down(release: Release) -> None:
    extra = ["shop-4", "shop-3"]
    with release.keeping_pods(), release.writer.load(MIXED_SESSIONS):
        release.upgrade({"members": {"replicas": 5}})
        release.wait_until_healthy()
        release.check_refused({"members": {"replicas": 3}}, *(f"tanist member remove {name}" for name in extra))
        for name in extra:
            release.tanist("member", "remove", name)
        release.upgrade({"members": {"replicas": 3}})
        release.kubectl("delete", "pvc", *(f"data-{name}" for name in extra))
        release.wait_until_healthy()
    assert sorted(member["name"] for member in release.status()["members"]) == release.member_names()


def larger_volumes(release: Release) -> None:
    """The volumes are directories, so only the requested sizes change."""
    larger = {"members": {"storageSize": "20Gi"}}
    resources = {"requests": {"storage": "20Gi"}}
    with release.keeping_pods(), release.writer.load(MIXED_SESSIONS):
        release.check_refused(larger, "--cascade=orphan")
        for name in release.member_names():
            release.kubectl("patch", "pvc", f"data-{name}", "--patch", json.dumps({"spec": {"resources": resources}}))
        release.kubectl("delete", "statefulset", "shop", "--cascade=orphan")
        release.upgrade(larger)
    stateful_set = release.namespace.get("statefulset", "shop")
    assert stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]["resources"] == resources
    owners = {pod["metadata"]["ownerReferences"][0]["uid"] for pod in release.pods("members").values()}
    assert owners == {stateful_set["metadata"]["uid"]}
