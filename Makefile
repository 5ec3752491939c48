# `make` alone lists what there is to do.
.DEFAULT_GOAL := help
SHELL := /bin/bash
CARGO ?= cargo
export CARGO

.PHONY: help
help: ## This list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: servers
servers: ## Installs the servers that tests and the demo need into .servers
	@scripts/servers

.PHONY: minio
minio:
	@scripts/servers minio versitygw

# MINIO=1 is another way to say test-all.
.PHONY: test
test: ## Runs the tests that need no root, browser or further servers; installs only below .servers
	@scripts/test default $(if $(MINIO),extra)

.PHONY: test-extra
test-extra: ## Runs only the tests that need root, a browser, further S3 servers or NATS clusters
	@scripts/test extra

.PHONY: test-all
test-all: ## Runs test and test-extra
	@scripts/test default extra

# The pods come last: they have a cgroup of their own, so a background build would not yield the CPU to them.
.PHONY: test-release
test-release: ## Runs test-extra, and the tests that are too slow for CI on release binaries (needs root)
	@scripts/test extra
	@scripts/test release compat relays dist image

.PHONY: test-dist
test-dist: ## Tests the archive, the Debian package and `cargo install --git`; part of test-release
	@scripts/test dist

.PHONY: test-tutorial
test-tutorial: ## Runs the commands of docs/tutorial.md and checks their output (BINARIES=folder skips the build)
	@scripts/servers nats-server nats
	@$(if $(BINARIES),,$(CARGO) build --bin rhio)
	@scripts/tutorial "$(or $(BINARIES),$(or $(CARGO_TARGET_DIR),target)/debug)"

.PHONY: test-relays
test-relays: ## Tests nodes at iroh's relay and at a 0.6 relay (needs root); part of test-release
	@scripts/test relays

.PHONY: test-kubernetes
test-kubernetes: ## Tests the chart and failover on real pods (ARGS: pytest's); part of test-release
	@dev/kubernetes/run test $(ARGS)

.PHONY: test-compat
test-compat: ## Runs only the tests beside 0.6, and cargo-semver-checks; part of test-release
	@scripts/test compat

.PHONY: state-fixtures
state-fixtures: servers ## Records the state fixtures of 0.6 again; an older release's need an older checkout
	@scripts/released
	@scripts/servers versitygw
	@scripts/nextest list --workspace --list-type binaries-only >/dev/null
	@rm -rf dev/e2e/fixtures/state/c9770d0b
	@RHIO_TEST_WRITE_FIXTURES="$(CURDIR)/dev/e2e/fixtures/state" scripts/nextest run --workspace --profile compat --run-ignored only -E 'test(/^compat::fixtures::/)'

# T is a part of the name, such as T=random or T=power_cut::readers. EXTRA=1 (or MINIO=1) installs MinIO and versitygw first.
.PHONY: test-one
test-one: servers $(if $(EXTRA)$(MINIO),minio) ## Runs the tests whose names contain T=name, ignored ones too, and shows their output
	@scripts/test-one '$(T)'

.PHONY: sim-replay
sim-replay: ## Prints one simulation run: SCENARIO=messages SEED=7 (see docs/design/simulation.md)
	$(CARGO) run --bin sim-replay -- $(or $(SCENARIO),messages) $(or $(SEED),$(error which seed? make sim-replay SCENARIO=messages SEED=7))

# RHIO_CRASH_SEED=… makes the same choices again.
.PHONY: soak-ha
soak-ha: servers ## FAULTS=300 random faults in two sites with standbys and every kind of data; SECONDS limits the time
	@scripts/servers versitygw
	@$(CARGO) build --bin rhio
	@RHIO_FAULTS=$(or $(FAULTS),300) RHIO_CRASH_SECONDS=$(SECONDS) $(CARGO) test --workspace --test messages soak::ha -- --ignored --nocapture

.PHONY: soak
soak: soak-ha ## Runs soak-ha, then cluster faults with default settings for SECONDS=1800, and crashes and power cuts for a third of it
	@RHIO_CRASH_SECONDS=$(or $(SECONDS),1800) $(CARGO) test --workspace --test messages soak::defaults -- --ignored --nocapture
	RHIO_CRASH_SECONDS=$$(($(or $(SECONDS),1800) / 3)) $(CARGO) test --workspace --test faults random -- --skip ha:: --nocapture --test-threads=1
	$(CARGO) test --workspace --test objects soak -- --ignored

.PHONY: chart
chart: ## Checks the Helm chart with helm, Kubernetes' schemas, promtool, and rhio on what it renders
	@[ -n "$$RHIO_BIN" ] || $(CARGO) build --bin rhio
	@scripts/servers nats-server
	@PATH="$(CURDIR)/scripts/shim:$$PATH" scripts/chart

.PHONY: dist
dist: ## Builds an archive, a Debian package and checksums in target/dist (BINARIES=folder skips the build)
	@scripts/dist $(if $(BINARIES),"$(BINARIES)")

.PHONY: image
image: ## Builds the container image IMAGE=localhost/rhio TAG=<version>; without Docker or Podman, as an OCI archive
	@dev/kubernetes/image

.PHONY: image-check
image-check: ## Lints the Dockerfile and the workflows, and runs the Dockerfile with buildah, without compiling
	@scripts/image
	@scripts/dockerfile check

.PHONY: fuzz
fuzz: ## Fuzzes one TARGET=applier for SECONDS=60; their names are in dev/fuzz/src/lib.rs
	dev/fuzz/run $(or $(TARGET),applier) $(or $(SECONDS),60)

.PHONY: docs
docs: ## Regenerates the reference pages, the OpenAPI document and the CRDs from the source
	@RHIO_UPDATE_DOCS=1 scripts/nextest run --workspace \
		-E 'test(/^layout::/) - test(/^layout::links::/) + test(/^reference::/) + test(/current_crds$$/)'

.PHONY: book
book: ## Builds the manual as a site with search in target/book, and checks its links
	@scripts/book "$(or $(CARGO_TARGET_DIR),target)"

.PHONY: lint
lint: ## Runs ruff, mypy, shellcheck, rustfmt, and clippy with warnings denied
	@scripts/lint
	$(CARGO) fmt --all --check
	$(CARGO) fmt --manifest-path rhio-client/python/Cargo.toml --check
	$(CARGO) fmt --manifest-path dev/rust-s3/Cargo.toml --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings

.PHONY: deny
deny: ## Checks where dependencies come from, their licences and versions (ARGS=advisories: known holes)
	@scripts/deny $(or $(ARGS),bans licenses sources)

# Built without naming packages, as tests are, so that dependencies are compiled once for both.
.PHONY: demo
demo: servers ## Two clusters on this machine, replicating until Ctrl-C (ONCE=1: ends by itself)
	@$(CARGO) build --bin rhio --bin rhio-client --bin demo
	@$(CARGO) run --quiet --bin demo -- $(if $(filter 1 yes true,$(ONCE)),--once)

# RHIO_BIN=… measures that daemon instead of building one. PROFILE is a Cargo profile: dist or profiling.
BENCH_BUILD = --profile $(or $(PROFILE),release) $(if $(filter dist,$(PROFILE)),--target-dir "$(or $(CARGO_TARGET_DIR),target)/lto")
.PHONY: bench
bench: servers ## Measures speed beside NATS's own replication and rclone (ARGS=--quick, ARGS=--help)
	@scripts/servers rclone minio
	@$(CARGO) build $(BENCH_BUILD) $(if $(RHIO_BIN),,--bin rhio) --bin bench
	@PATH="$$PATH:$(CURDIR)/.servers/bin" $(CARGO) run --quiet $(BENCH_BUILD) --bin bench -- $(ARGS)

.PHONY: build-times
build-times: ## Times a cold release build, and the way from an edit to a test and to a benchmark
	@scripts/build-times

.PHONY: bench-failover
bench-failover: ## Measures failover times on real pods (ARGS='--runs 5', ARGS=--help)
	@dev/kubernetes/run bench $(ARGS)

.PHONY: python
python: ## Builds the Python package of rhio-client and runs its tests
	@scripts/servers nats-server
	@$(CARGO) build --bin rhio
	@scripts/python

.PHONY: clean
clean: ## Removes what was built and the installed servers
	$(CARGO) clean
	rm -rf .servers
