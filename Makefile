# What people type. Each target works from a fresh clone, as root or as an ordinary user, and may be run twice.
# The longer scripts are in tools/.

.DEFAULT_GOAL := help
.PHONY: help demo check test storm soak faults bench bench-proxy install deb release

PREFIX ?= /usr/local
DESTDIR ?=
BINARY = $(or $(CARGO_TARGET_DIR),target)/release/tanist

help: ## this list
	@sed -n 's/^\([a-z-]*\):.*## /  make \1\t/p' $(firstword $(MAKEFILE_LIST)) | expand -t 20

demo: ## a cluster of three on this machine: load, switchover, a crash, a lost node, a verdict
	@tools/install demo
	cargo run --locked --package tanist -- demo $(ARGS)

check: ## format, lints, house rules, pure tests; no root, no network, nothing installed
	@tools/check

test: ## all that CI runs: installs what the tests need, then check, then real servers
	@tools/install test
	@tools/test

storm: ## whole clusters by chance, a fixed set of seeds (SEEDS=1..5001)
	cargo run --locked --profile sim --quiet --package sim -- --seeds $(or $(SEEDS),1..5001)

soak: ## what takes too long for `make test`: storms for HOURS=n, conformance on PostgreSQL 16, 17 and 18, the proxy's differential test (WORKLOADS=1..10001), whole clusters on 11 to 18, and the long stories and pages of the handbook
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
	@cargo build --locked --quiet --package tanist --package fake-aws --features tanist/aws
	@tools/rds --soak

bench: ## every figure of docs/reference/benchmarks.md, beside Patroni in the same run (hours; BENCH="--help" for less)
	@tools/install bench
	@$(MAKE) --no-print-directory release
	@BENCH='$(BENCH)' bench/run --binary $(BINARY) $(BENCH)

bench-proxy: ## every figure of docs/reference/proxy-benchmarks.md, beside PgBouncer and HAProxy (half an hour; BENCH="--help" for less)
	@tools/install proxy
	@$(MAKE) --no-print-directory release
	@PROXY_BENCH_COMMAND='make bench-proxy$(if $(PGO), PGO=1)$(if $(BENCH), BENCH="$(BENCH)")' bench/proxy --binary $(BINARY) $(BENCH)

faults: ## every fault on a real cluster, written to docs/internals/fault-matrix.md; goes on where it was (root, hours; ARGS="--only link")
	@tools/install test
	@$(MAKE) --no-print-directory release
	cargo run --locked --profile sim --package fault-matrix -- --binary $(BINARY) --state docs/internals/fault-matrix.jsonl --table docs/internals/fault-matrix.md --commit "$$(git describe --always --dirty)" $(ARGS)

install: release ## put the binary into $(PREFIX)/bin
	install -D -m 755 $(BINARY) $(DESTDIR)$(PREFIX)/bin/tanist

deb: release ## a package for Debian and Ubuntu, beside the binary
	@tools/deb $(BINARY) $(dir $(BINARY))

release: ## the optimised binary; PGO=1 records a profile first and builds with it, which takes twice as long
	@tools/release $(if $(PGO),--profile-guided)
