# make demo | test | sim | bench | package | image | soak | lint | docs | clean. Each target installs the packages that it
# needs.
SHELL := /bin/bash
CARGO ?= cargo
clean: export WHARFIE_LAB_DIR = /var/tmp/wharfie-test
.DEFAULT_GOAL := help

.PHONY: help demo test test-long test-engines test-ingress test-api test-dashboard test-delivery test-boot test-nodes test-packages test-shop test-sites test-stock test-volumes sim fuzz bench package image soak lint docs clean prerequisites

help: ## list the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

prerequisites:
	@scripts/prerequisites test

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

test-long: prerequisites ## run the long tests of faults on real Engines, whose rules shorter tests check in CI
	$(CARGO) test --locked --workspace --test e2e -- --ignored ::long_

test-engines: prerequisites ## run the applications of examples/ on Engine 20.10 too
	$(CARGO) test --locked --workspace --test e2e -- --ignored --skip boot_ --skip ::browser_ --skip ::api_ --skip traefik:: --skip nodes_over_ssh:: --skip packages:: --skip ::soak_ --skip ::long_

test-api: ## use the APIs with real clients: docker, docker compose, Python, Traefik, Prometheus, ssh, schemathesis
	@scripts/prerequisites api
	@scripts/peers traefik schemathesis
	peers=$$(realpath $${CARGO_TARGET_DIR:-target})/peers/bin; \
		WHARFIE_TRAEFIK=$$peers/traefik WHARFIE_SCHEMATHESIS=$$peers/schemathesis \
		$(CARGO) test --locked --workspace --test e2e -- --ignored ::api_

test-dashboard: ## use the dashboard in Chromium, and check its pages with axe-core (WHARFIE_SCREENSHOTS=DIR keeps pictures)
	@scripts/prerequisites dashboard
	@scripts/peers axe
	WHARFIE_AXE=$$(realpath $${CARGO_TARGET_DIR:-target})/peers/bin/axe \
		$(CARGO) test --locked --workspace --test e2e -- --ignored ::browser_

test-boot: ## run the slow tests of booting: systemd, dom0, the agent as a container
	@scripts/prerequisites boot
	$(CARGO) test --locked --workspace --test e2e -- --ignored boot_

test-nodes: ## add and upgrade nodes over a real sshd, on hosts with systemd
	@scripts/prerequisites nodes
	$(CARGO) test --locked --workspace --test e2e -- --ignored nodes_over_ssh::

test-packages: ARCHS ?= amd64 arm64
test-packages: package ## install the packages on bare Debian 12 systems, and time a first installation
	@scripts/prerequisites test-packages
	@scripts/debian-root $${CARGO_TARGET_DIR:-target}/debian-root
	$(CARGO) build --locked --release -p wharfie
	$(CARGO) test --locked --workspace --test e2e -- --ignored --nocapture --test-threads 1 packages::

test-shop: ## take examples/shop through deploys and failures on three hosts (SHOP="--help" for options)
	@scripts/prerequisites shop
	$(if $(WHARFIE_BIN),,$(CARGO) build --locked --workspace --bins)
	@scripts/peers weed
	WHARFIE_WEED=$$(realpath $${CARGO_TARGET_DIR:-target})/peers/bin/weed \
		WHARFIE_BIN=$(or $(WHARFIE_BIN),$${CARGO_TARGET_DIR:-target}/debug) tests/shop/run $(SHOP)

test-delivery: ## let examples/shop follow Gitea through pushes and faults, and update images from a registry (DELIVERY="--help" for options)
	@scripts/prerequisites delivery
	$(if $(WHARFIE_BIN),,$(CARGO) build --locked --workspace --bins)
	@scripts/peers gitea
	WHARFIE_GITEA=$$(realpath $${CARGO_TARGET_DIR:-target})/peers/bin/gitea PYTHONPATH=tests/shop \
		WHARFIE_BIN=$(or $(WHARFIE_BIN),$${CARGO_TARGET_DIR:-target}/debug) tests/delivery/run $(DELIVERY)

test-sites: ## run clusters across clouds and homes behind NAT, with delay and loss (SITES="--help" lists the layouts)
	@scripts/prerequisites test
	$(if $(WHARFIE_BIN),,$(CARGO) build --locked --workspace --bins)
	WHARFIE_BIN=$(or $(WHARFIE_BIN),$${CARGO_TARGET_DIR:-target}/debug) PYTHONPATH=tests/shop tests/sites/run $(SITES)

test-volumes: ## recover snapshots of real databases, and try copies with full and damaged disks (VOLUMES="--help" for options)
	@scripts/prerequisites volumes
	$(if $(WHARFIE_BIN),,$(CARGO) build --locked --workspace --bins)
	WHARFIE_BIN=$(or $(WHARFIE_BIN),$${CARGO_TARGET_DIR:-target}/debug) PYTHONPATH=tests/shop tests/volumes/run $(VOLUMES)

test-stock: ## run a cluster on two stock Debian 13 servers in QEMU (PROFILE=release; STOCK=--help lists steps and options)
	@scripts/prerequisites stock
	$(if $(WHARFIE_BIN),,$(CARGO) build --locked --workspace --bins --profile $(or $(PROFILE),dev))
	WHARFIE_BIN=$${WHARFIE_BIN:-$${CARGO_TARGET_DIR:-target}/$(or $(filter-out dev,$(PROFILE)),debug)} \
		python3 -B tests/stock/run.py $(STOCK)

test-ingress: ## compare the proxy's answers to bad input with nginx and HAProxy and its routes with Traefik, take over Traefiks, order certificates by DNS, and hold 20,000 idle connections
	@scripts/prerequisites ingress
	@scripts/peers traefik oauth2-proxy
	$(CARGO) test --locked --workspace --test proxy -- --ignored --nocapture --test-threads 1
	WHARFIE_TRAEFIK=$${WHARFIE_TRAEFIK:-$$(realpath $${CARGO_TARGET_DIR:-target})/peers/bin/traefik} \
		$(CARGO) test --locked --workspace --test e2e -- --ignored traefik::
	$(CARGO) build --locked --workspace --bins
	WHARFIE_PEERS=$$(realpath $${CARGO_TARGET_DIR:-target})/peers WHARFIE_BIN=$${CARGO_TARGET_DIR:-target}/debug \
		PYTHONPATH=tests/shop python3 -B tests/ingress/run

SEEDS ?= 150
sim: ## simulate clusters with faults in virtual time (SEEDS=10000 NODES=50 for more)
	$(CARGO) build --locked --workspace --all-targets
	$${CARGO_TARGET_DIR:-target}/debug/wharfie-sim --seeds $(SEEDS) $(if $(NODES),--nodes $(NODES))
	$${CARGO_TARGET_DIR:-target}/debug/wharfie-sim --jobs --seeds $(SEEDS)
	$${CARGO_TARGET_DIR:-target}/debug/wharfie-sim --failover --seeds $(SEEDS)

fuzz: ## run every fuzz target for a minute (FUZZ="--seconds 300 load" for longer, or only some)
	@scripts/fuzz $(FUZZ)

docs: ## write the documents that are generated from the code
	WHARFIE_WRITE_DOCS=1 $(CARGO) test --locked --workspace --lib the_document
	WHARFIE_UPDATE=1 $(CARGO) test --locked --workspace --test help every_command_has_its_help
	$(CARGO) build --locked --workspace --all-targets
	scripts/compose-parity --write

bench: ## compare with docker compose, Swarm and the bare Engine API
	@scripts/prerequisites bench
	@scripts/peers traefik caddy envoy
	@scripts/bench
	@scripts/bench-images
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
	@WHARFIE_BIN=$${CARGO_TARGET_DIR:-target}/release PYTHONPATH=tests/shop tests/delivery/bench
	@WHARFIE_BIN=$${CARGO_TARGET_DIR:-target}/release PYTHONPATH=tests/shop tests/sites/bench
	@scripts/prerequisites volumes
	@WHARFIE_BIN=$${CARGO_TARGET_DIR:-target}/release PYTHONPATH=tests/shop tests/volumes/bench
	@WHARFIE_BIN=$${CARGO_TARGET_DIR:-target}/release PYTHONPATH=tests/shop tests/volumes/bench --file-system xfs --minutes 0 --files 0

package: ## write static programs, .debs, images and install.sh to target/packages (ARCHS="amd64 arm64" for both)
	@scripts/prerequisites package
	@scripts/package $(ARCHS)

image: ## write an image of wharfie to wharfie.tar, for `docker load`
	@scripts/prerequisites package
	@program=$$(PROFILE=$${PROFILE:-release} scripts/package-binary) && WHARFIE=$$program scripts/image wharfie.tar

soak: prerequisites ## upgrades under traffic, hours of random faults on a host and in a cluster, and of hostile DNS packets (SOAK="--seconds 600" for less)
	$(CARGO) test --locked --workspace --test e2e -- --ignored ::soak_
	@scripts/soak $(SOAK)
	@scripts/dns-conformance --differences
	@scripts/soak-dns $(SOAK)
	@scripts/soak-cluster $(SOAK)

clean: ## remove build output and the labs of tests
	-@scripts/clean-up
	$(CARGO) clean
