# `make help` lists the targets. Each installs the packages that it needs.
SHELL := /bin/bash
CARGO ?= cargo
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
# With the compiler of scripts/test, so that all suites share its build.
TEST_CARGO := RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/scripts/test-compiler CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ $(CARGO)
# The folder with the programs under test. Without WHARFIE_BIN, `programs` builds them.
BIN := $(abspath $(or $(WHARFIE_BIN),$(TARGET)/$(or $(filter-out dev,$(PROFILE)),debug)))
BUILD := $(if $(WHARFIE_BIN),,programs)
PYTHON := WHARFIE_BIN=$(BIN) python3 -B
PEERS := $(TARGET)/peers
clean: export WHARFIE_LAB_DIR = /var/tmp/wharfie-test
.DEFAULT_GOAL := help

.PHONY: help demo programs release-check test test-chaos test-mesh test-long test-engines test-ingress test-api test-apps test-dashboard test-delivery test-howto test-boot test-client test-nodes test-notify test-packages test-scale test-shop test-sites test-speed test-stock test-volumes sim fuzz bench package image soak lint docs clean prerequisites

help: ## list the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

prerequisites:
	@scripts/prerequisites test

# Without a test among the targets, libraries would get other features, and everything would be built again.
programs:
	@scripts/prerequisites build
	$(if $(filter-out dev dist,$(PROFILE)),$(CARGO) build --profile $(PROFILE),$(TEST_CARGO) build --test e2e) --locked --workspace --bins
ifeq ($(PROFILE),dist)
	@scripts/prerequisites package
	program=$$(scripts/package-binary) && install -CD -t $(TARGET)/dist "$$program" $(TARGET)/debug/wharfie-lab
endif

demo: ## bring up examples/three-tier and show it
	@scripts/prerequisites demo
	@scripts/demo

lint: ## check format, lints and licences
	@scripts/prerequisites lint
	scripts/lint-scripts
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings
	@if command -v cargo-deny >/dev/null; then cargo deny --log-level error check; else echo "cargo-deny is not installed: licences not checked"; fi

test: ## run all checks of CI: lints, unit, property and end-to-end tests, simulation
	@scripts/test

release-check: ## run every suite against one build, and write tests/release-check.md (SUITES="test-shop fuzz" or SUITES=tier for some)
	@scripts/release-check $(if $(PROFILE),--profile $(PROFILE)) $(SUITES)

test-chaos: prerequisites $(BUILD) ## mix commands and faults at random on three hosts, for an hour (CHAOS="--help" for options)
	$(PYTHON) -m tests.chaos $(CHAOS)

test-mesh: ## start 500 nodes in one process
	$(CARGO) test --locked --release -p wharfie-cluster --test tests -- --ignored --nocapture mesh::

test-long: prerequisites ## run the long tests of faults on real Engines, whose rules shorter tests check in CI
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored ::long_

test-engines: prerequisites ## run the applications of examples/ on Engine 20.10 too
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored _on_20_10

test-api: ## use the APIs with real clients: docker, docker compose, Python, Traefik, Prometheus, ssh, schemathesis
	@scripts/prerequisites api
	@scripts/peers traefik schemathesis
	WHARFIE_TRAEFIK=$(PEERS)/bin/traefik WHARFIE_SCHEMATHESIS=$(PEERS)/bin/schemathesis \
		$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored ::api_

test-dashboard: ## use the dashboard in Chromium, and check its pages with axe-core (WHARFIE_SCREENSHOTS=DIR keeps pictures)
	@scripts/prerequisites dashboard
	@scripts/peers axe
	WHARFIE_AXE=$(PEERS)/bin/axe \
		$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored ::browser_

test-boot: ## run the slow tests of booting: systemd, dom0, the agent as a container
	@scripts/prerequisites boot
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored boot_

test-nodes: ## add and upgrade nodes over a real sshd, on hosts with systemd
	@scripts/prerequisites nodes
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored nodes_over_ssh::

test-client: ## build the client for laptops, use it on hosts over SSH, link it for macOS, and check the release workflow
	@scripts/prerequisites nodes
	@scripts/prerequisites package
	@scripts/peers actionlint
	$(PEERS)/bin/actionlint
	$(CARGO) build --locked -p wharfie --no-default-features --target-dir $(TARGET)/client
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored laptop::
	PROFILE=dev scripts/package-binary macos-arm64

test-notify: $(BUILD) ## send notifications to a mail server, Alertmanager and mocks of the chats, and follow the fix of each problem (NOTIFY="--help" for options)
	@scripts/prerequisites notify
	$(PYTHON) -m tests.notify $(NOTIFY)

test-packages: ARCHS ?= amd64 arm64
test-packages: package ## install the packages on bare Debian 12 systems, and time a first installation
	@scripts/prerequisites test-packages
	@scripts/debian-root $(TARGET)/debian-root
	$(CARGO) build --locked --release --workspace --bins
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored --nocapture --test-threads 1 packages::

test-shop: $(BUILD) ## take examples/shop through deploys and failures on three hosts (SHOP="--help" for options)
	@scripts/prerequisites shop
	@scripts/peers weed
	WHARFIE_WEED=$(PEERS)/bin/weed $(PYTHON) -m tests.shop $(SHOP)

test-delivery: $(BUILD) ## let examples/shop follow Gitea through pushes and faults, and update images from a registry (DELIVERY="--help" for options)
	@scripts/prerequisites delivery
	@scripts/peers gitea sops age-keygen
	WHARFIE_GITEA=$(PEERS)/bin/gitea WHARFIE_SOPS=$(PEERS)/bin/sops $(PYTHON) -m tests.delivery $(DELIVERY)

test-howto: $(BUILD) ## follow the pages in docs/howto as written (HOWTO="--help" for options)
	@scripts/prerequisites howto
	@scripts/peers weed
	WHARFIE_WEED=$(PEERS)/bin/weed $(PYTHON) -m tests.howto $(HOWTO)

test-apps: $(BUILD) ## compare real applications and generated files with docker compose, on one host and in clusters (APPS="--help" for options)
	@scripts/prerequisites apps
	@scripts/peers gitea docker-compose
	$(PYTHON) -m tests.apps $(APPS)

test-scale: $(BUILD) ## run 100 stacks on ten agents, most with a stand-in for the Engine (PROFILE=release; SCALE="--help" for more)
	@scripts/prerequisites test
	$(PYTHON) -m tests.scale $(SCALE)

test-sites: $(BUILD) ## run clusters across clouds and homes behind NAT, with delay and loss (SITES="--help" lists the layouts)
	@scripts/prerequisites test
	$(PYTHON) -m tests.sites $(SITES)

test-speed: ## count the instructions of a release build and of the latest release
	@scripts/prerequisites speed
	$(CARGO) build --locked --release --workspace --bins
	WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.speed

test-volumes: $(BUILD) ## recover snapshots and verify backups of real databases, with faults of disks and storages (VOLUMES="--help" for options)
	@scripts/prerequisites volumes
	@scripts/peers restic
	WHARFIE_RESTIC=$(PEERS)/bin/restic $(PYTHON) -m tests.volumes $(VOLUMES)

test-stock: STOCK ?= --keep-going
test-stock: $(BUILD) ## run a cluster on two stock Debian 13 servers in QEMU (PROFILE=release; STOCK=--help lists steps and options)
	@scripts/prerequisites stock
	$(PYTHON) -m tests.stock $(STOCK)

test-ingress: $(BUILD) ## compare the proxy's answers to bad input with nginx and HAProxy and its routes with Traefik and Caddy, take over Traefiks, order certificates by DNS, and hold 20,000 idle connections
	@scripts/prerequisites ingress
	@scripts/peers traefik caddy oauth2-proxy
	$(TEST_CARGO) test --locked --workspace --test proxy -- --ignored --nocapture --test-threads 1
	WHARFIE_TRAEFIK=$${WHARFIE_TRAEFIK:-$(PEERS)/bin/traefik} \
		$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored traefik::
	WHARFIE_PEERS=$(PEERS) $(PYTHON) -m tests.ingress

SEEDS ?= 150
FROM ?= 0
SIMULATIONS ?= stacks jobs failover git updates
sim: ## simulate clusters with faults in virtual time (SEEDS=10000 NODES=50 for more, FROM=N for other seeds, SIMULATIONS=jobs for one)
	@scripts/prerequisites build
	$(CARGO) build --locked --profile sim -p wharfie-sim
	for model in $(SIMULATIONS); do scripts/sim $(TARGET)/sim/wharfie-sim $$model $(FROM) $(SEEDS) $(if $(NODES),--nodes $(NODES)) || exit; done

fuzz: ## run every fuzz target for a minute (FUZZ="--seconds 300 load" for longer, or only some)
	@scripts/fuzz $(FUZZ)

docs: ## write the documents that are generated from the code
	WHARFIE_WRITE_DOCS=1 $(TEST_CARGO) test --locked --workspace --lib the_document
	WHARFIE_UPDATE=1 $(TEST_CARGO) test --locked --workspace --test help every_command_has_its_help
	$(TEST_CARGO) build --locked --workspace --all-targets
	scripts/compose-parity --write

bench: ## compare with docker compose, Swarm and the bare Engine API
	@scripts/prerequisites bench
	@scripts/peers traefik caddy envoy
	@scripts/bench
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.bench.deploys
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.bench.everything
	@scripts/bench-cluster
	@scripts/bench-networks
	@scripts/bench-secrets
	@scripts/bench-director
	@scripts/bench-ingress
	@scripts/bench-dns
	@scripts/bench-jobs
	@scripts/bench-api
	@scripts/bench-metrics
	@scripts/bench-dashboard
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.delivery.bench
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.sites.bench
	@scripts/prerequisites volumes
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.volumes.bench
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.volumes.bench --file-system xfs --minutes 0 --files 0
	@WHARFIE_BIN=$(TARGET)/release python3 -B -m tests.volumes.bench --large --scale 680 --minutes 3

package: ## write static programs, .debs, images and install.sh to target/packages (ARCHS="amd64 arm64 macos-amd64 macos-arm64" for all)
	@scripts/prerequisites package
	@scripts/package $(ARCHS)

image: ## write an image of wharfie to wharfie.tar, for `docker load`
	@scripts/prerequisites package
	@program=$$(PROFILE=$${PROFILE:-release} scripts/package-binary) && WHARFIE=$$program scripts/image wharfie.tar

soak: prerequisites $(BUILD) ## upgrades under traffic, and an hour of hostile DNS packets (SOAK="--seconds 600" for less)
	$(TEST_CARGO) test --locked --workspace --test e2e -- --ignored ::soak_
	@scripts/dns-conformance --differences
	@scripts/soak-dns $(SOAK)

clean: ## remove build output and the labs of tests
	-@scripts/clean-up
	$(CARGO) clean
