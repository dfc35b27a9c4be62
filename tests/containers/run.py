"""Builds the image and runs the tests. Start it with tools/containers."""

import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

from pods import check_pods
from stage import CHECKOUT, STAGE, attempt, run, run_guide, step, wait_until

LOG_LINES = 60


def build_image(binary: Path, base: Path) -> None:
    (STAGE / "bin").mkdir()
    (STAGE / "bin/tanist").symlink_to(binary.resolve())
    (STAGE / "tools").symlink_to(CHECKOUT / "tools")
    os.environ.update(PATH=f"{STAGE}/bin:{os.environ['PATH']}", IMAGE="tanist")
    # The base takes the name, the stop signal and the volume of the image that the guide uses.
    changes = ["--change=STOPSIGNAL SIGINT", "--change=ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
    changes.append("--change=VOLUME /var/lib/postgresql/data")
    run("podman", "import", *changes, base, "postgres:17-bookworm")
    run_guide("compose.md", slice(1))


def check_compose() -> None:
    done = threading.Event()

    def run_health_checks() -> None:
        """Podman leaves this to the timers of systemd."""
        while not done.wait(1):
            for container in attempt("podman", "ps", "--quiet", "--filter=health=starting").stdout.split():
                attempt("podman", "healthcheck", "run", container)

    # Its log only complains that systemd is absent. Compose prints the errors of requests.
    command = ["podman", "system", "service", "--time=0", "unix:///run/podman.sock"]
    service = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    threading.Thread(target=run_health_checks).start()
    try:
        wait_until("Podman listens", Path("/run/podman.sock").exists)
        run_guide("compose.md", slice(1, None))
    finally:
        done.set()
        service.terminate()


def main() -> None:
    binary, base, *names = sys.argv[1:]
    tests = {"compose": check_compose, "pods": check_pods}
    if not set(names) <= tests.keys():
        sys.exit("usage: tools/containers [compose] [pods]")
    shutil.copytree(CHECKOUT / "packaging", STAGE / "packaging")
    try:
        with step("image"):
            build_image(Path(binary), Path(base))
        for name, test in tests.items():
            if name in names or not names:
                with step(name):
                    test()
    except Exception:
        for container in run("podman", "ps", "--all", "--format={{.Names}}").split():
            log = attempt("podman", "logs", f"--tail={LOG_LINES}", container)
            print(f"==> {container} <==\n{log.stdout}{log.stderr}", file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
