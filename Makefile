# What people type. Each target works from a fresh clone, as root or as an ordinary user, and may be run twice.
# The longer scripts are in tools/.

.DEFAULT_GOAL := help
.PHONY: help demo check test docs storm soak faults bench bench-proxy install deb dist release

PREFIX ?= /usr/local
DESTDIR ?=
BINARY = $(or $(CARGO_TARGET_DIR),target)/release/tanist

help: ## show this list
	@sed -n 's/^\([a-z-]*\):.*## /  make \1\t/p' $(firstword $(MAKEFILE_LIST)) | expand -t 20

demo: ## run a local cluster under load through a switchover, a crash and a host failure
	@tools/install demo
	cargo run --locked --package tanist -- demo $(ARGS)

check: ## check formatting, lints and house rules, and run the tests that need no server
	@tools/check

test: ## install the test dependencies and run everything that CI runs, or one step (ONLY=lint, e2e, ...)
	@tools/install test
	@tools/test $(ONLY)

docs: ## regenerate the pages of docs/reference that come from the source code
	TANIST_WRITE_DOCS=1 cargo test --locked --quiet --workspace --lib --bins --features tanist/aws reference_page_is_current
	cargo xtask fix

storm: ## run randomized simulations (SEEDS=1..5001)
	cargo run --locked --profile sim --quiet --package sim -- --seeds $(or $(SEEDS),1..5001)

soak: ## run the long tests: simulations for HOURS=n, PostgreSQL 11 to 18, proxy workloads (WORKLOADS=1..10001), slow guides, containers, packages
	@tools/soak $(or $(HOURS),1)
	@tools/install test
	@tools/conformance
	@TANIST_DIFFERENTIAL_SEEDS=$(or $(WORKLOADS),1..10001) cargo test --locked --package proxy --test differential -- --nocapture
	@bin="$$(tools/postgresql 18)" && TANIST_DIFFERENTIAL_BIN="$$bin" TANIST_DIFFERENTIAL_SEEDS=$(or $(WORKLOADS),1..10001) \
		cargo test --locked --package proxy --test differential -- --nocapture
	@tools/versions
	@cargo test --locked --package e2e -- --test-threads 1 ::soak_
	@TANIST_E2E_PG_BIN="$$(tools/postgresql 17)" cargo test --locked --package e2e -- --test-threads 1 failover:: secrets:: settings:: slots:: operations:: worst::
	@cargo build --locked --quiet --package tanist
	@tools/handbook --soak
	@tools/install containers
	@tools/containers
	@cargo build --locked --quiet --package tanist --package fake-aws --features tanist/aws
	@tools/rds --soak
	@$(MAKE) --no-print-directory dist
	@tools/oldest-glibc
	@tools/handbook --dist --jobs 1

bench: ## measure failovers against Patroni and plain PostgreSQL (hours; BENCH="--help" lists options)
	@tools/install bench
	@tools/install proxy
	@$(MAKE) --no-print-directory release
	@BENCH='$(BENCH)' bench/run --binary $(BINARY) $(BENCH)

bench-proxy: ## measure the proxy against PgBouncer and HAProxy (half an hour; BENCH="--help" lists options)
	@tools/install proxy
	@$(MAKE) --no-print-directory $(if $(PGO),release,dist)
	@PROXY_BENCH_COMMAND='make bench-proxy$(if $(PGO), PGO=1)$(if $(BENCH), BENCH="$(BENCH)")' bench/proxy \
		--binary $(if $(PGO),$(BINARY),target/$(shell rustc --print host-tuple)/release/tanist) $(BENCH)

faults: ## run or resume the fault matrix on real clusters (root, 90 minutes; ARGS="--jobs 2 --only link")
	@tools/install test
	@$(MAKE) --no-print-directory release
	cargo run --locked --profile sim --package fault-matrix -- --binary $(BINARY) --state docs/internals/fault-matrix.jsonl --table docs/internals/fault-matrix.md --commit "$$(git describe --always --dirty)" $(ARGS)

install: release ## install the binary in $(PREFIX)/bin
	install -D -m 755 $(BINARY) $(DESTDIR)$(PREFIX)/bin/tanist

deb: release ## build a package for Debian and Ubuntu
	@tools/deb $(BINARY) $(dir $(BINARY))

dist: ## build a tarball, a .deb and an .rpm for glibc 2.28 or later, in target/dist
	@tools/install dist
	@tools/dist

release: ## build the optimized binary; PGO=1 adds profile-guided optimization and takes twice as long
	@tools/release $(if $(PGO),--profile-guided)
