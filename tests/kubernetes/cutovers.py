"""Scenarios that run the guide to major upgrades and restores in place."""

import json
import os
from pathlib import Path

import yaml
from changes import backup_repository
from failures import lost_volume
from images import build_image
from release import MIXED_SESSIONS, SHORT_SESSIONS, Release
from stage import STAGE, attempt, run, run_guide, wait_until

COMMANDS = Path(__file__).with_name("commands.sh")
BOTH_IMAGE = "localhost/tanist:15-18"
NEW_IMAGE = "localhost/tanist:18"


def major_upgrade(release: Release) -> None:
    build_image(BOTH_IMAGE, "BASE_IMAGE=localhost/base", "EXTRA_PACKAGES=postgresql-18")
    run("bash", "-euc", '. "$0" && create_base_18 localhost/base localhost/base:18', COMMANDS)
    build_image(NEW_IMAGE, "BASE_IMAGE=localhost/base:18")
    os.environ.update(BOTH_IMAGE=BOTH_IMAGE, NEW_IMAGE=NEW_IMAGE)
    release.install({"settings": {"parameters": {"work_mem": "7MB"}}})
    with release.writer.load(SHORT_SESSIONS):
        with release.keeping_pods():
            follow_guide(release, slice(1))
        follow_guide(release, slice(1, 2))
        release.wait_until_healthy()
        with release.keeping_pods(), release.writer.load(MIXED_SESSIONS):
            follow_guide(release, slice(2, 3))
            refuse_rollback(release)
        follow_guide(release, slice(3, 4))
    lost_volume(release)
    assert release.show("work_mem") == {"7MB"}
    assert {version[:2] for version in release.show("server_version")} == {"18"}


def refuse_rollback(release: Release) -> None:
    target = ("shop", f"--namespace={release.namespace.name}")
    history = json.loads(run("helm", "history", *target, "--output=json"))
    (deployed,) = (entry["revision"] for entry in history if entry["status"] == "deployed")
    rollback = attempt("helm", "rollback", *target, "1", "--wait")
    assert rollback.returncode != 0, "Helm returned to an image with only the old version"
    assert "the image has only 15" in release.kubectl("logs", "job/shop-check")
    # This ends the pending rollback.
    run("helm", "rollback", *target, str(deployed), "--wait")


def restore_in_place(release: Release) -> None:
    if "backup" not in release.values:
        backup_repository(release)
    wait_until("the first restore test has passed", lambda: release.status()["backups"]["last_verified_ms"])
    release.check_rows()
    os.environ["TARGET"] = release.query("select now()::text")
    release.query("with deleted as (delete from rows returning id) select count(*) from deleted")
    with release.keeping_pods():
        follow_guide(release, slice(4, None))
        release.wait_until_healthy()
    with release.writer.load(MIXED_SESSIONS):
        release.upgrade({"members": {"podAnnotations": {"restored": "in place"}}})


def follow_guide(release: Release, blocks: slice) -> None:
    """Runs blocks with the chart and the values where the installation guide leaves them."""
    if not (STAGE / "packaging").is_symlink():
        (STAGE / "packaging").symlink_to("versions/current")
    (STAGE / "shop.yaml").write_text(yaml.safe_dump(release.values))
    (STAGE / "exported").unlink(missing_ok=True)
    os.environ["NAMESPACE"] = release.namespace.name
    run_guide("kubernetes-upgrade-restore.md", blocks, COMMANDS)
    release.values = yaml.safe_load((STAGE / "shop.yaml").read_text())
