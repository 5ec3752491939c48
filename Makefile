# `make` alone lists what there is to do.
.DEFAULT_GOAL := help
SHELL := /bin/bash
CARGO ?= cargo

.PHONY: help
help: ## This list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: servers
servers: ## Installs the servers that tests and the demo need into .servers
	@scripts/servers

.PHONY: demo-servers
demo-servers:
	@scripts/servers demo

.PHONY: browser
browser:
	@scripts/servers browser

.PHONY: minio
minio:
	@scripts/servers minio

# MINIO=1 as .ci/run sets it: MinIO takes many minutes to build.
.PHONY: test
test: servers browser $(if $(MINIO),minio) ## Runs every test (MINIO=1: on MinIO, too)
	$(CARGO) test --workspace --doc
	@scripts/python
	@scripts/nextest run --workspace $(if $(MINIO),--run-ignored all -E 'not (test(soak) | test(=speed::speed) | test(how_fast) | test(=wan::tests::capacity))')

# T is a part of its name, such as T=random or T=power_cut::readers. What it prints is shown, and it runs once.
.PHONY: test-one
test-one: servers ## Runs the tests whose names contain T=name, and shows what they print
	@scripts/nextest run --workspace --no-capture --retries 0 -E 'test($(or $(T),$(error which one? make test-one T=name)))'

# RHIO_CRASH_SEED=… makes the same choices again.
.PHONY: soak
soak: servers ## Random faults: two clusters of three NATS servers for SECONDS=1800, crashes and power cuts for a third of it
	@RHIO_CRASH_SECONDS=$(or $(SECONDS),1800) $(CARGO) test --workspace --test nats soak -- --ignored --nocapture
	RHIO_CRASH_SECONDS=$$(($(or $(SECONDS),1800) / 3)) $(CARGO) test --workspace --test crash random -- --nocapture --test-threads=1
	$(CARGO) test --workspace --test buckets soak -- --ignored

.PHONY: chart
chart: servers ## Checks the Helm chart with helm, Kubernetes' schemas, promtool, and rhio on what it renders
	@[ -n "$$RHIO_BIN" ] || $(CARGO) build --bin rhio
	@scripts/chart

.PHONY: image-check
image-check: ## Lints the Dockerfile and the workflows, and looks at what a build would get
	@scripts/image

.PHONY: fuzz
fuzz: ## Fuzzes one TARGET=applier for SECONDS=60; their names are in dev/fuzz/src/lib.rs
	dev/fuzz/run $(or $(TARGET),applier) $(or $(SECONDS),60)

.PHONY: lint
lint: ## Checks the format, and clippy with warnings denied
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings

.PHONY: deny
deny: ## Checks where dependencies come from, their licences and versions (ARGS=advisories: known holes)
	@scripts/deny $(or $(ARGS),bans licenses sources)

# Built without naming packages, as tests are, so that dependencies are compiled once for both.
.PHONY: demo
demo: demo-servers ## Two clusters on this machine, replicating until Ctrl-C (ONCE=1: ends by itself)
	@$(CARGO) build --bin rhio --bin rhio-client --bin demo
	@$(CARGO) run --quiet --bin demo -- $(if $(filter 1 yes true,$(ONCE)),--once)

.PHONY: bench
bench: demo-servers ## Measures speed beside NATS's own replication and rclone (ARGS=--quick, ARGS=--help)
	@$(CARGO) build --release --bin rhio --bin bench
	@$(CARGO) run --quiet --release --bin bench -- $(ARGS)

.PHONY: python
python: servers ## Builds the Python package of rhio-client and runs its tests
	@scripts/python

.PHONY: clean
clean: ## Removes what was built and the installed servers
	$(CARGO) clean
	rm -rf .servers
