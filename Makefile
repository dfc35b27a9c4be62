# What people type. Each target works from a fresh clone, as root or as an ordinary user, and may be run twice.
# The longer scripts are in tools/.

# soak-fuzz is last, because it saves a failing input in the work tree, after which nothing is recorded.
SOAK = soak-simulator soak-conformance soak-proxy soak-applications soak-versions soak-newest soak-debian soak-e2e soak-life soak-routers soak-guides soak-containers soak-rds soak-packages soak-fuzz
# Each of these runs the recipe run-TARGET, and records the result in docs/internals/soak.md.
RECORDED = $(SOAK) test-kubernetes test-arm64

.DEFAULT_GOAL := help
.PHONY: help demo check test test-all test-rest advisories docs site storm soak $(RECORDED) $(RECORDED:%=run-%) faults bench bench-proxy install deb dist release
.NOTPARALLEL:

PREFIX ?= /usr/local
DESTDIR ?=
BINDIR = $(patsubst ~/%,$(HOME)/%,$(DESTDIR)$(PREFIX)/bin)
TARGET_DIR = $(or $(CARGO_TARGET_DIR),target)
BINARY = $(TARGET_DIR)/release/tanist
# The benchmarks and the fault matrix use the binary that `make dist` ships, or with PGO=1 a profile-guided one.
MEASURED_BUILD = $(if $(PGO),release,dist)
MEASURED_BINARY = $(if $(PGO),$(BINARY),$(TARGET_DIR)/$(shell rustc --print host-tuple)/release/tanist)
MEASURED = --binary $(MEASURED_BINARY) --commit "$$(git describe --always --dirty)"
BENCH_ENV = BENCH_MAKE='make $@$(if $(PGO), PGO=1)'
# Long tests keep their data on disk.
DISK = TANIST_TEST_DATA_DIR="$${TANIST_TEST_DATA_DIR:-/var/tmp}"
ON_DISK = $(DISK) tools/test-env
# Runs the step that is named like the target, with the build and the queue of test-all.
SOAK_STEP = $(DISK) KEEP_GOING=1 tools/test $(@:run-%=%)
# The other long tests use the binary of that build too. A plain `cargo build` would compile it again and replace it.
SOAK_BUILD = [ -n "$$TANIST_BINARY" ] || OPTIMIZE=$${OPTIMIZE:-1} CARGO_INCREMENTAL=$${CARGO_INCREMENTAL:-0} tools/test build

help: ## show this list
	@sed -n 's/^run-//; s/^\([a-z0-9-]*\):.*## /  make \1\t/p' $(firstword $(MAKEFILE_LIST)) | expand -t 25

# This is usually a first build, which incremental compilation only slows down.
demo: ## run a local cluster under load through a switchover, a crash and a host failure
	@tools/install demo
	CARGO_INCREMENTAL=$(or $(CARGO_INCREMENTAL),0) cargo run --locked --package tanist -- demo $(ARGS)

check: ## check formatting, lints and house rules, and run the tests of the pure crates and the simulator
	@tools/check

test: ## run the unit and integration tests and the core failover tests, or one step (ONLY=lint, e2e, ...)
	@tools/test $(ONLY)

test-all: ## run everything that CI runs (KEEP_GOING=1 continues after a failure)
	@tools/test $(or $(ONLY),all)

test-rest: ## run only what test-all adds to test
	@tools/test rest

run-test-kubernetes: ## test the Helm chart on a real Kubernetes (root, cgroup v1; ONLY=list names the scenarios)
	@tools/install kubernetes
	@$(SOAK_BUILD)
	@tools/kubernetes $(ONLY)

run-test-arm64: ## cross-build for arm64, and run the unit tests and the demo under emulation (root)
	@tools/install arm64
	@tools/arm64 $(ONLY)

advisories: ## check the dependencies for security advisories (downloads the RustSec database)
	@tools/deny advisories

docs: ## regenerate the pages of docs/reference that come from the source code
	TANIST_WRITE_DOCS=1 cargo test --locked --quiet --workspace --lib --bins --features tanist/aws reference_page_is_current
	cargo xtask fix

site: ## build the manual as HTML with a sidebar and search, in target/site
	@tools/site

storm: ## run randomized simulations (SEEDS=1..5001)
	cargo run --locked --profile sim --quiet --package sim -- --seeds $(or $(SEEDS),1..5001)

soak: ## run the following long tests, except those that have passed at this commit (several hours)
	@tools/soak-record --resume $(SOAK)

$(RECORDED):
	@tools/soak-record $@

run-soak-simulator: ## run randomized simulations with new seeds (HOURS=1; 0 runs one batch)
	@tools/soak $(or $(HOURS),1)

run-soak-fuzz: ## fuzz each parser (FUZZ_SECONDS=300)
	@tools/install fuzz
	@tools/fuzz $(or $(FUZZ_SECONDS),300)

run-soak-conformance: ## check the assumptions about PostgreSQL, and the WAL reader, on 16 to 19
	@$(SOAK_STEP)

run-soak-proxy: export TANIST_DIFFERENTIAL_SEEDS = $(or $(WORKLOADS),1..10001)
run-soak-proxy: ## compare the proxy with a direct connection on random workloads (WORKLOADS=1..10001)
	@$(SOAK_STEP)

run-soak-applications: ## take Gitea, Synapse, Prefect and a PDO client through a switchover and a failover
	@tools/install applications
	@$(SOAK_BUILD)
	@$(ON_DISK) tests/applications/run

run-soak-versions: ## run clusters on PostgreSQL 11 to 19
	@$(SOAK_STEP)

run-soak-newest: ## test with PostgreSQL 19, and with pgBackRest and PgBouncer from Debian unstable (root)
	@$(SOAK_STEP)

run-soak-debian: ## install the .deb on Debian 13, and follow the first guides (root)
	@tools/install test-all
	@$(SOAK_BUILD)
	@root=$$(tools/debian trixie) && HOST_ROOT=$$root $(ON_DISK) tools/handbook \
		--binary "$${TANIST_BINARY:-$(TARGET_DIR)/debug/tanist}" install first-cluster first-start application-proxy

run-soak-e2e: ## run the slow end-to-end tests
	@$(SOAK_STEP)

run-soak-life: ## take three clusters through 100 operations and faults, and four other layouts through 30
	@$(SOAK_STEP)

run-soak-routers: ## take every router through the whole table of events, with HAProxy 2.6 and 3 (root)
	@$(SOAK_STEP)

run-soak-guides: ## run the slow guides of the manual
	@$(SOAK_STEP)

run-soak-containers: ## test the container image, the Compose file and the Helm chart
	@tools/install containers
	@$(SOAK_BUILD)
	@tools/chart
	@tools/containers

run-soak-rds: ## run the slow tests against the fake RDS service
	@$(SOAK_STEP)

run-soak-packages: dist ## test the packages and the installation guides
	@tools/install test-all
	@tests/tools/notices target/dist/tanist*
	@$(ON_DISK) tools/oldest-glibc
	@$(ON_DISK) tools/handbook --dist --jobs 1

bench: ## measure failovers against Patroni and plain PostgreSQL (hours; BENCH="--help" lists options)
	@tools/install bench
	@tools/install proxy
	@$(MAKE) --no-print-directory $(MEASURED_BUILD)
	@$(BENCH_ENV) bench/run $(MEASURED) $(BENCH)

bench-proxy: ## measure the proxy against PgBouncer and HAProxy (half an hour; BENCH="--help" lists options)
	@tools/install proxy
	@$(MAKE) --no-print-directory $(MEASURED_BUILD)
	@$(BENCH_ENV) bench/proxy $(MEASURED) $(BENCH)

faults: ## run or resume the fault matrix on real clusters (root, 90 minutes; ARGS="--jobs 2 --only link")
	@tools/install test-all
	@$(MAKE) --no-print-directory $(MEASURED_BUILD)
	cargo run --locked --profile sim --package fault-matrix -- $(MEASURED) --state docs/internals/fault-matrix.jsonl --table docs/internals/fault-matrix.md $(ARGS)

install: ## build with light optimization and install in PREFIX/bin (PREFIX=/usr/local; AWS=0 omits RDS support)
	@mkdir -p "$(BINDIR)" && [ -w "$(BINDIR)" ] || \
		{ echo "tanist: cannot write to $(BINDIR): run this as root, or use 'make install PREFIX=~/.local'" >&2; exit 1; }
	cargo build --locked --profile quick --package tanist $(if $(filter 0,$(AWS)),,--features aws)
	install -m 755 "$(TARGET_DIR)/quick/tanist" "$(BINDIR)/tanist"

deb: ## build a package for Debian and Ubuntu
	@tools/install deb
	@$(MAKE) --no-print-directory release
	@tools/deb $(BINARY) $(dir $(BINARY))

dist: ## build a tarball, a .deb and an .rpm for glibc 2.28 or later, in target/dist
	@tools/install dist
	@tools/dist

release: ## build the fully optimized binary; PGO=1 adds profile-guided optimization and takes twice as long
	@tools/release $(if $(PGO),--profile-guided)
