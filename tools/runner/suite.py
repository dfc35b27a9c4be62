"""The jobs of each step."""

import functools
import json
import os
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

from jobs import Job, Priority

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
OPTIMIZE = os.environ.get("OPTIMIZE") == "1"
WRAPPER = "tools/rustc-optimize" if OPTIMIZE else "tools/rustc-lint-aws"
CONFIG = ".cargo/optimized-test-build.toml" if OPTIMIZE else ".cargo/test-build.toml"
# One set of packages, so that every dependency is compiled once.
PACKAGES = (
    "--locked --workspace --exclude sim --exclude model{features}"
    f""" --config {CONFIG} --config 'build.rustc-workspace-wrapper="{WRAPPER}"'"""
    # The tests of `route` compute for minutes. Level 1 would reuse the unoptimized generic code of other crates.
    " --config profile.dev.package.route.opt-level=2 --config profile.dev.package.wire.opt-level=2"
)
# Built separately: they need optimization, and turn on the deliberate faults of `cluster`.
SIMULATOR_TESTS = "cargo test --locked --profile sim --package sim --package model --no-fail-fast" + "".join(
    # These are large, and a simulation spends little time in them.
    f" --config profile.sim.package.{name}.opt-level=0"
    for name in ("clap_builder", "jiff", "protobuf", "schemars")
)
BUILDS_RELEASES = "upgrade::each_release_builds_and_runs"
NEWEST_PROGRAMS = ["postgres/conformance", "postgres/wal", "proxy/differential", "backup/repository"]
NEWEST_TESTS = ["failover::", "discarded_commits::", "backups::", "pgbouncer", "shared_cluster::", "warming::"]
EVERY_MAJOR_TESTS = ["majors::", "settings::", "metrics::metrics_follow"]
# From 17, PostgreSQL synchronizes logical slots itself.
TESTS_ON_17 = ["failover::", "secrets::", "slots::", "operations::", "worst::"]
# Whether this run builds the AWS SDK. It is set once, before the build.
with_aws = True


def packages() -> str:
    return PACKAGES.format(features=" --features tanist/aws" if with_aws else "")


def build_command() -> str:
    return f"cargo build --all-targets {packages()}"


def shell(step: str, name: str, command: str, priority: Priority = Priority.NORMAL) -> Job:
    return Job(step, name, ["bash", "-euc", command], priority)


def lines_of(command: list[str]) -> list[str]:
    lines = subprocess.check_output(command, text=True).splitlines()
    if not lines:
        raise SystemExit(f"tanist: '{shlex.join(command)}' listed nothing")
    return lines


@functools.cache
def programs() -> dict[str, Job]:
    """The compiled test programs, with names such as `proxy/lib` and `proxy/differential`."""
    found = {}
    for line in lines_of(shlex.split(f"{build_command()} --quiet --message-format=json")):
        message = json.loads(line)
        if message.get("executable") and message["profile"]["test"]:
            directory = Path(message["manifest_path"]).parent
            target = message["target"]
            name = f"{directory.name}/{'lib' if target['kind'] == ['lib'] else target['name']}"
            assert name not in found, name
            found[name] = Job("tests", name, [message["executable"]], directory=directory)
    return found


def tests_of(program: Job, *filters: str) -> list[str]:
    return [line.removesuffix(": test") for line in lines_of([*program.command, "--list", "--format=terse", *filters])]


def e2e_jobs(step: str, *filters: str) -> list[Job]:
    program = programs()["e2e/e2e"]
    names = tests_of(program, *filters)
    return [Job(step, name, [*program.command, "--exact", name], directory=program.directory) for name in names]


def end_to_end(step: str, is_wanted: Callable[[str], bool]) -> list[Job]:
    # The tests of majors.rs and those named soak_* belong to `make soak`.
    return [job for job in e2e_jobs(step, "--skip=majors::", "--skip=::soak_") if is_wanted(job.name)]


def by_module(program: Job) -> list[Job]:
    jobs: dict[str, Job] = {}
    for test in tests_of(program):
        name = f"{program.name} {test.partition('::')[0]}"
        job = jobs.setdefault(name, Job(program.step, name, [*program.command, "--exact"], directory=program.directory))
        job.command.append(test)
    return list(jobs.values())


def style() -> list[Job]:
    return [
        shell("style", "format", "cargo fmt --all --check"),
        shell("style", "tidy", "cargo xtask tidy"),
        shell("style", "script linters", "tools/lint"),
    ]


def build() -> list[Job]:
    return [shell("build", "build", build_command())]


def releases() -> list[Job]:
    return end_to_end("releases", lambda name: name == BUILDS_RELEASES)


def crate_tests() -> list[Job]:
    jobs = [shell("tests", "doctests", f"cargo test {packages()} --doc --no-fail-fast", Priority.IDLE)]
    for name, program in programs().items():
        if name == "proxy/proxy":
            # Each test's proxy runs until its process ends, and a hundred of them starve the last tests.
            jobs += by_module(program)
        elif name != "e2e/e2e":
            jobs.append(program)
    return jobs


def on_major(step: str, major: int, job: Job, variable: str = "TANIST_TEST_PG_BIN") -> Job:
    """Runs a job with `variable` set to the programs of that version, which are downloaded if necessary."""
    script = f"""
        bin=$("$0" --any {major})
        if [ -n "$bin" ]; then {variable}=$bin exec "$@"; fi
        echo "skipped: install PostgreSQL {major} or micromamba"
        [ -z "${{TANIST_REQUIRE_ALL:-}}" ]
    """
    command = ["bash", "-euc", script, os.path.abspath("tools/postgresql"), *job.command]
    return Job(step, f"{job.name} on {major}", command, directory=job.directory)


def differential() -> list[Job]:
    """The step "tests" runs the same comparison on the installed PostgreSQL."""
    return [on_major("differential", 18, programs()["proxy/differential"])]


def soak_proxy() -> list[Job]:
    return [on_major("soak-proxy", major, programs()["proxy/differential"]) for major in (15, 18)]


def soak_conformance() -> list[Job]:
    names = ["postgres/conformance", "postgres/wal"]
    return [on_major("soak-conformance", major, programs()[name]) for major in range(16, 20) for name in names]


def soak_versions() -> list[Job]:
    jobs = []
    for major in range(11, 20):
        filters = EVERY_MAJOR_TESTS + TESTS_ON_17 if major == 17 else EVERY_MAJOR_TESTS
        for job in e2e_jobs("soak-versions", "--skip=::soak_", *filters):
            jobs.append(on_major(job.step, major, job, "TANIST_E2E_PG_BIN"))
    return jobs


def newest() -> list[Job]:
    """Repeats tests on PostgreSQL 19, with the newest pgBackRest and PgBouncer."""
    (postgresql,) = lines_of(["tools/postgresql", "19"])
    (debian,) = lines_of(["tools/debian", "unstable"])
    prefix = ["env", f"TANIST_TEST_PG_BIN={postgresql}", f"PATH={debian}/tanist/bin:{os.environ['PATH']}"]
    prefix.append("TANIST_DIFFERENTIAL_SEEDS=1..1001")
    jobs = [programs()[name] for name in NEWEST_PROGRAMS]
    jobs += e2e_jobs("soak-newest", "--skip=::soak_", *NEWEST_TESTS) + e2e_jobs("soak-newest", "_on_19")
    return [Job("soak-newest", job.name, prefix + job.command, directory=job.directory) for job in jobs]


def simulations() -> list[Job]:
    # `cargo run` would compile the simulator again with other features.
    run = f"{SIMULATOR_TESTS} --quiet --no-run; {shlex.quote(str(TARGET))}/sim/sim"
    # The scenarios reach marks that the seeds do not. No other option changes how they run.
    reached = "--scenarios scenarios --reached testing/sim/tests/reached"
    return [
        shell("simulations", "simulations", f"{run} --seeds 1..5001 {reached}.txt", Priority.IDLE),
        shell("simulations", "bad member simulations", f"{run} --bad-member --seeds 1..1001", Priority.IDLE),
        shell("simulations", "status simulations", f"{run} --promises --seeds 1..1001", Priority.IDLE),
        shell("simulations", "proxy simulations", f"{run} --front --seeds 1..301 {reached}-front.txt", Priority.IDLE),
    ]


def soak_e2e() -> list[Job]:
    on_18 = [on_major(job.step, 18, job, "TANIST_E2E_PG_BIN") for job in e2e_jobs("soak-e2e", "::soak_million_pages")]
    return e2e_jobs("soak-e2e", "::soak_", "--skip=life::", "--skip=_on_19") + on_18


def soak_life() -> list[Job]:
    (test,) = e2e_jobs("soak-life", "life::soak_a_long_life")
    jobs = e2e_jobs("soak-life", "life::soak_layout")
    for seed in (1, 2, 3):
        command = ["env", f"TANIST_E2E_SEED={seed}", *test.command]
        jobs.append(Job(test.step, f"{test.name}, seed {seed}", command, directory=test.directory))
    return jobs


def routers(*options: str) -> list[str]:
    return ["tools/routers", "--binary", str(TARGET / "debug/tanist"), *options]


def soak_routers() -> list[Job]:
    (debian,) = lines_of(["tools/debian", "unstable"])
    versions = {"the installed HAProxy": "haproxy", "the newest HAProxy": f"{debian}/tanist/bin/haproxy"}
    return [Job("soak-routers", name, routers("--all", "--haproxy", program)) for name, program in versions.items()]


def listed_by(step: str, tool: str, *options: str) -> list[Job]:
    command = [f"tools/{tool}", *options]
    listing = [*command, "--names"]
    try:
        return [Job(step, f"{tool}/{name}", [*command, name]) for name in lines_of(listing)]
    except subprocess.CalledProcessError:
        return [shell(step, shlex.join(listing), f"{shlex.join(listing)}; exit 1")]


def scripts(step: str, *paths: str | Path) -> list[Job]:
    return [Job(step, str(path), [str(path)]) for path in paths]


CLIPPY = "cargo clippy --locked --quiet --workspace --all-targets -- -D warnings"
# With --examples, the dependencies have the same features as for clippy, and are not checked again.
RUSTDOC = "RUSTDOCFLAGS='-D warnings' cargo doc --locked --quiet --workspace --no-deps --lib --bins --examples"

# The steps that share the queue. Idle jobs start in this order.
STEPS: dict[str, Callable[[], list[Job]]] = {
    "lint": lambda: [shell("lint", "clippy", CLIPPY, Priority.IDLE)],
    "simulator": lambda: [shell("simulator", "simulator", SIMULATOR_TESTS, Priority.IDLE)],
    "rustdoc": lambda: [shell("rustdoc", "rustdoc", RUSTDOC, Priority.IDLE)],
    "tests": crate_tests,
    "simulations": simulations,
    "failover": lambda: end_to_end("failover", lambda name: name.startswith("failover::")),
    "upgrade": lambda: end_to_end("upgrade", lambda name: name.startswith("upgrade::") and name != BUILDS_RELEASES),
    "e2e": lambda: end_to_end("e2e", lambda name: not name.startswith(("failover::", "upgrade::"))),
    "differential": differential,
    "drivers": lambda: scripts("drivers", "tools/drivers", "tools/patroni-api"),
    "routers": lambda: [Job("routers", "tools/routers", routers())],
    "rds": lambda: listed_by("rds", "rds"),
    "dashboard": lambda: scripts("dashboard", "tools/dashboard"),
    "handbook": lambda: listed_by("handbook", "handbook"),
    "tools": lambda: scripts("tools", "tools/chart", *sorted(Path("tests/tools").iterdir())),
    "soak-conformance": soak_conformance,
    "soak-proxy": soak_proxy,
    "soak-versions": soak_versions,
    "soak-newest": newest,
    "soak-e2e": soak_e2e,
    "soak-life": soak_life,
    "soak-routers": soak_routers,
    "soak-guides": lambda: listed_by("soak-guides", "handbook", "--soak"),
    "soak-rds": lambda: listed_by("soak-rds", "rds", "--soak"),
}
SOAK = [step for step in STEPS if step.startswith("soak-")]
# None of these uses the AWS SDK, so a run of only these steps does not build it.
CORE = ["simulator", "tests", "failover"]
WITHOUT_BUILD = {"lint", "simulator", "rustdoc", "simulations"}
