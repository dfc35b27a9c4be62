"""Builds the images and runs the scenarios. Start it with tools/kubernetes."""

import argparse
import faulthandler
import sys
import traceback
from collections.abc import Callable

import certificates
import changes
import cutovers
import failures
import installations
import proxies
from images import build_image
from namespace import delete_namespaces
from release import Release
from stage import STAGE, run, step

Scenario = Callable[[Release], None]

# Ends the run if a client never gets an answer. Every other wait has a shorter limit.
SCENARIO_SECONDS_MAX = 1200
# Each of these installs a release of its own.
SEPARATE: list[Scenario] = [
    installations.wrong_first_start,
    installations.released_chart,
    installations.cpu_limit,
    installations.invalid_declaration,
    cutovers.major_upgrade,
]
# These share the release of `install`. The last one requests more space than the remaining volumes have.
SHARED: list[Scenario] = [
    changes.first_start_sql,
    proxies.proxy_metrics,
    changes.rolling_upgrade,
    failures.lost_pod,
    failures.lost_volume,
    failures.member_down,
    changes.settings,
    changes.roles_and_databases,
    certificates.tls,
    changes.scale_down,
    proxies.sidecar,
    changes.backup_repository,
    cutovers.restore_in_place,
    failures.restore,
    changes.larger_volumes,
]
SCENARIOS = {scenario.__name__.replace("_", "-"): scenario for scenario in [installations.install, *SHARED, *SEPARATE]}


def build_images() -> None:
    for version in (STAGE / "versions").iterdir():
        build_image(f"localhost/tanist:{version.name}", "BASE_IMAGE=localhost/base", version=version.name)
    run("ctr", "--namespace=k8s.io", "images", "tag", "--force", "localhost/tanist:current", "localhost/tanist:next")


def passes(name: str, release: Release) -> bool:
    faulthandler.dump_traceback_later(SCENARIO_SECONDS_MAX, exit=True)
    try:
        with step(name):
            SCENARIOS[name](release)
            release.wait_until_healthy()
            release.check_rows()
    except Exception:  # noqa: BLE001 (reported as a failed scenario)
        print(f"FAILED  {name}\n{traceback.format_exc()}{release.namespace.describe()}", file=sys.stderr)
        return False
    return True


def run_scenarios(names: list[str]) -> list[str]:
    """Returns those that failed. The scenario after a failure gets a new release."""
    release, failed = None, []
    for name in names:
        if release is None or SCENARIOS[name] not in SHARED:
            delete_namespaces()
            release = Release()
            if SCENARIOS[name] in SHARED and not passes("install", release):
                sys.exit(f"could not install a release for {name}")
        if not passes(name, release):
            if name == "install":
                return [name]
            failed.append(name)
            release = None
    if release is not None:
        delete_namespaces()
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/kubernetes", add_help=False)
    parser.add_argument("--list", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("names", nargs="*", metavar="SCENARIO")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - SCENARIOS.keys():
        parser.error(f"unknown scenario {min(unknown)}: choose from {', '.join(SCENARIOS)}")
    names = [name for name in SCENARIOS if name in arguments.names or not arguments.names]
    if arguments.list:
        print(*names, sep="\n")
        return
    delete_namespaces()
    with step("images"):
        build_images()
    if failed := run_scenarios(names):
        sys.exit(f"failed: {' '.join(failed)}")


if __name__ == "__main__":
    main()
