# Targets to set up a Debian host, and to build, test and install pgtandem. `make` lists them.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PREFIX ?= /usr/local
MINUTES ?= 60
SEED ?=
CARGO ?= cargo

# The programs to install. The other programs of the workspace are for tests.
PROGRAMS := pgtandem pgtandem-monitor pgtandem-keeper
# The Cargo profile that `install`, `deb` and `bench` use: release, or dev for tests.
PROFILE ?= release
BUILT = target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
RELEASE_WITH = $(CARGO) build --locked --release --workspace $(addprefix --bin ,$(PROGRAMS))
# Everything but the benchmarks and generators of tests/tools.
TESTED = --locked --workspace --exclude tools
NEXTEST = .ci/in-memory $(CARGO) nextest run $(TESTED)
# Tests retry many errors. A backtrace for each one takes time and hides the message.
export RUST_LIB_BACKTRACE ?= 0

TARGETS := $(shell grep -oP '^[a-z0-9_-]+(?=:)' Makefile | uniq)
.PHONY: $(TARGETS)

# Lists each target that has a text after `##`, under the headings `##@`.
help:
	@awk -F ':.*## ' '/^##@/ { print gap substr($$0, 5); gap = "\n" } /^[a-z0-9_-]+:.*## / { printf "  %-27s %s\n", $$1, $$2 }' Makefile

##@ Start here

demo: ## Run a cluster on this machine, kill its primary and measure the outage
	@.ci/setup demo
	@echo 'demo: compiling the three programs, which takes about 3 minutes on two cores the first time'
	$(CARGO) build --locked --profile demo $(addprefix --package ,$(PROGRAMS))
	@echo 'demo: starting a cluster and killing its primary, which takes about half a minute'
	target/demo/pgtandem demo

test: can-test nextest build ## Run the fast tests, and each promise and feature on real clusters: the gate
	$(NEXTEST) --profile gate

setup: ## Install PostgreSQL and the build tools if they are missing
	@.ci/setup

# Together, since the tests turn on further features of libraries: built apart, most would be compiled twice.
build: ## Build all programs and their tests
	$(CARGO) build $(TESTED) --bins --tests

lint: ## Check format and Clippy lints
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

fmt: ## Format the source
	$(CARGO) fmt --all

test-all: can-test nextest build release ## Run all tests on the release build, also of upgrades, packages, hosts with systemd and PostgreSQL 18
	.ci/released
	$(MAKE) --no-print-directory --jobs 2 --keep-going all-by-nextest all-besides
	PROGRAMS_DIR=target/release $(MAKE) --no-print-directory test-hosts
	PGTANDEM_TEST_PROGRAMS=$(CURDIR)/target/release $(MAKE) --no-print-directory test-on POSTGRES=18

release: ## Build the three programs for production
	$(CARGO) build --locked --release $(addprefix --package ,$(PROGRAMS))

install: $(addprefix $(BUILT)/,$(PROGRAMS)) ## Install the programs that `make release` built: PREFIX=/usr/local
	@for program in $^; do PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' deploy/install "$$program"; done

# In two steps, since `deb` and `rpm` would take programs that are out of date.
dist: release ## Build all files of a release in target/dist, with an index for apt and checksums: SIGN=KEY
	@.ci/setup dist
	$(MAKE) --no-print-directory PROFILE=release deb rpm docs-site
	deploy/dist target/release

# Steps of these targets.

# `--examples` selects the same features of libraries as a build with tests does.
tools:
	$(CARGO) build --locked --workspace --bins --examples

# Before the long steps.
can-test:
	@[ "$$(id -u)" = 0 ] || { echo 'the cluster tests need root, for network namespaces and loop disks: `cargo test` runs the others' >&2; exit 1; }

nextest: setup
	@$(CARGO) nextest --version >/dev/null 2>&1 || { \
	  echo 'compiling cargo-nextest, which takes some minutes'; \
	  CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off $(CARGO) install --quiet --locked cargo-nextest@0.9.155; }

all-by-nextest:
	PGTANDEM_TEST_PROGRAMS=$(CURDIR)/target/release $(NEXTEST) --profile all

# Uses the CPU time that the tests leave while they wait.
all-besides:
	nice -n 19 $(MAKE) --no-print-directory --jobs 1 test-clean-machine lint-rustdoc

# Builds only missing programs, so that `sudo make install` does not need Rust after `make release`.
$(addprefix $(BUILT)/,$(PROGRAMS)) &:
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))

##@ Further tests

test-on: POSTGRES = 17
test-on: IS_MINOR = $(findstring .,$(POSTGRES))
test-on: TESTED_BIN_DIR = /opt/pgtandem-test/$(if $(IS_MINOR),minor/)$(POSTGRES)/bin
test-on: nextest build ## Run the cluster tests of the gate on another PostgreSQL, with the newest pgBackRest: POSTGRES=17 or 17.5
	@[ $(POSTGRES) != 19 ] || .ci/setup postgresql-19
	@[ -z '$(IS_MINOR)' ] || .ci/setup postgresql-minor $(POSTGRES)
	@[ -x $(TESTED_BIN_DIR)/postgres ] || \
	  { echo 'no PostgreSQL $(POSTGRES) in /opt/pgtandem-test: install micromamba, and run make setup' >&2; exit 1; }
	@.ci/setup pgbackrest
	PATH=/opt/pgtandem-test/pgbackrest/newest:$$PATH PGTANDEM_TEST_BIN_DIR=$(TESTED_BIN_DIR) \
	  $(NEXTEST) --profile gate -E 'binary(suite)'

test-drivers: nextest build ## Run drivers for Java, Go and Python through a failover, also with query timeouts; installs Java and Go
	@.ci/setup drivers
	$(NEXTEST) --run-ignored only -E 'test(/^applications::drivers::/)'

test-stores: STORES = azure gcs
test-stores: can-test setup build ## Back up, restore and change the site on emulators of Azure and Google Cloud Storage: STORES=azure
	@.ci/setup stores
	for store in $(STORES); do tests/stores/run $$store; done

test-kubernetes: setup ## Build the image, and run compose.yaml and the chart on a real Kubernetes: STORIES='install roll'
	@.ci/setup kubernetes
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))
	.ci/released
	tests/kubernetes/run $(BUILT) $(STORIES)

soak: ## Run the long tests, in parts of about an hour: PART='chaos busy' MINUTES=30; .ci/soak has the parts
	.ci/soak $(PART)

test-simulator: ## Check the decision code in all reachable states and in random walks: docs/internals/testing.md
	.ci/soak walks searches-2-1 searches-3-1 searches-3-2

test-elections: ELECTIONS = 1000000
test-elections: ## Elect leaders among three monitors in one process, with random faults: ELECTIONS=1000000 SEED=0
	ELECTIONS=$(ELECTIONS) $(CARGO) test --locked --release -p pgtandem-monitor --lib -- --nocapture random_faults

# A test that does not end is stopped, and leaves its input in target/damage/.
test-fuzz: MINUTES = 10
test-fuzz: CASES = 3000
test-fuzz: FUZZED = $(CARGO) nextest run $(TESTED) --status-level none --final-status-level fail
test-fuzz: nextest ## Test all parsers with damaged files and new random numbers, until a failure: MINUTES=10
	$(CARGO) build $(TESTED) --tests
	@export PROPTEST_CASES=$(CASES); end=$$((SECONDS + 60 * $(MINUTES))); \
	for ((round = 1; SECONDS < end; round++)); do \
	  echo "fuzz: round $$round, $$((end - SECONDS)) s left"; \
	  $(FUZZED) -E '(test(damaged) + test(round_trip)) - package(tests)' || exit; \
	done

# BUSY=1 adds a database of SIZE, 1GB by default, and its load.
CHAOS_OPTIONS = --minutes $(MINUTES) $(addprefix --seed ,$(SEED)) $(if $(BUSY),--busy $(addprefix --size ,$(SIZE)))

test-chaos: setup tools ## Inject random faults into random clusters, and check for lost commits and second writers: MINUTES=60 SEED=1 BUSY=1
	target/debug/chaos $(CHAOS_OPTIONS)

test-chaos-sites: setup tools ## Inject faults into two sites and their archive: MINUTES=30 SEED=1
	target/debug/chaos_sites $(CHAOS_OPTIONS)

test-compare: setup tools ## Play rude applications and passing faults on pgtandem and on plain PostgreSQL: MINUTES=60 SEED=1
	.ci/in-memory target/debug/compare --minutes $(MINUTES) $(addprefix --seed ,$(SEED))

test-restores: setup build ## Draw histories of clusters, and restore the times that they show: MINUTES=60 SEED=1
	@.ci/setup pgbackrest
	MINUTES=$(MINUTES) SEED=$(SEED) .ci/in-memory $(CARGO) test $(TESTED) --test suite -- --ignored --nocapture random_histories::many

test-busy-disks: setup ## Check that three monitors keep their leader while pgbench saturates the disk: MINUTES=60
	$(RELEASE_WITH) --bin bench_monitors
	target/release/bench_monitors busy --minutes $(MINUTES)

test-slow-archive: setup tools ## Check that a slow archive with errors causes no change of the active site: MINUTES=60
	target/debug/bench_sites calm --minutes $(MINUTES)

test-site-kills: setup build ## Kill each process at each step of a change of the active site
	$(CARGO) test $(TESTED) --test suite -- --ignored --nocapture site_kills::

# Branch coverage needs an unstable flag. The searches are skipped: they are slow and cover no further code.
test-coverage: ## Measure the test coverage of the decision code (needs cargo-llvm-cov and llvm-tools)
	RUSTC_BOOTSTRAP=1 $(CARGO) llvm-cov nextest --branch --locked -p fsm -p sim --no-fail-fast \
	  -E 'not test(searches::)' --no-report
	RUSTC_BOOTSTRAP=1 $(CARGO) llvm-cov report --branch --summary-only \
	  --ignore-filename-regex '/(sim|shared|tests|\.cargo|rustc)/'

##@ Tests on new hosts with systemd

story: NAME = second-day
story: setup build ## Run scripts of tests/hosts, each of which lists its variants: NAME='second-day whole-file' KEEP=1
	@.ci/setup first-day
	for name in $(NAME); do tests/hosts/$$name; done

# Each story has a network of its own, and mostly waits. The long ones come first.
test-hosts: setup build ## Run the stories that are part of `make test-all`, two at a time
	@.ci/setup first-day
	$(MAKE) --no-print-directory --jobs 2 --keep-going --output-sync from-asynchronous-patroni \
	  $(addprefix story-,from-patroni second-day whole-file virtual-ip tutorial)

story-%:
	tests/hosts/$*

from-asynchronous-patroni:
	SYNCHRONOUS=false tests/hosts/from-patroni

# The manual names these stories as targets.
test-from-patroni test-from-pg_auto_failover test-beside-production: test-%:
	$(MAKE) --no-print-directory story NAME=$*

test-first-day: dist ## Type the README on three new hosts with systemd, and check the packages with lintian: DEBIAN=trixie
	@.ci/setup first-day
	lintian --fail-on error,warning target/deb/*.deb
	tests/hosts/first-day

test-watchdog: setup deb ## Freeze a keeper in a virtual machine, whose kernel has a watchdog: DEVICES=softdog
	@.ci/setup first-day
	@.ci/setup watchdog
	tests/hosts/watchdog

test-arm: ARM = aarch64-unknown-linux-gnu
test-arm: target/third-party.txt ## Build the packages for arm64 in target/deb-arm64, and run their demo under emulation
	@.ci/setup first-day
	@.ci/setup arm
	CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
	  $(CARGO) build --locked --release --target $(ARM) $(addprefix --package ,$(PROGRAMS))
	tests/hosts/arm target/$(ARM)/release

test-clean-machine: deb ## Run `make setup` on a new Debian, and a cluster from the packages
	tests/hosts/clean-machine

test-new-checkout: ## Run `make demo` and `make test` on a new Debian: DEBIAN=trixie
	@.ci/setup first-day
	tests/hosts/new-checkout

##@ Further lints

lint-chart: setup ## Check the chart with helm, and the shell scripts with shellcheck
	.ci/chart

lint-libraries: ## Check the licenses and the sources of the libraries, by deny.toml
	.ci/deny

lint-rustdoc: ## Check the documentation of the source
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked --workspace --no-deps --document-private-items
	$(CARGO) test $(TESTED) --doc

##@ Benchmarks

bench: NAME = failover
bench: setup ## Run a benchmark of docs/reference/performance.md; BENCH_NAME below has its variables: NAME=load ROUNDS=5
	@[ -n '$(filter $(NAME),$(BENCHMARKS))' ] || { echo 'there is no benchmark $(NAME): choose one of $(BENCHMARKS)' >&2; exit 1; }
	@[ $(NAME) != load ] || { .ci/setup patroni && .ci/setup drivers; }
	$(CARGO) build --locked --profile $(BENCH_PROFILE) --workspace $(addprefix --bin ,$(PROGRAMS) bench_$(NAME) client)
	target/$(BENCH_PROFILE:dev=debug)/bench_$(NAME) $(BENCH_$(NAME))

# The manual names each benchmark as a target.
bench-%:
	$(MAKE) --no-print-directory bench NAME=$*

BENCHMARKS := archive balancer clients commits failover idle load monitors scale sites upgrade
BENCH_PROFILE = $(if $(filter commits,$(NAME)),dev,$(PROFILE))
rounds = --rounds $(or $(ROUNDS),$(1))
only = $(if $(ONLY),--only "$(ONLY)")
BENCH_archive = $(call rounds,3)
BENCH_clients = $(call rounds,10)
BENCH_failover = $(call rounds,20) $(only)
BENCH_idle = --seconds $(or $(IDLE_SECONDS),60) $(addprefix --node-timeout ,$(NODE_TIMEOUT))
BENCH_load = $(call rounds,5) $(addprefix --size ,$(SIZE)) $(addprefix --manager ,$(MANAGER)) $(only)
BENCH_monitors = $(call rounds,100) $(ONLY)
BENCH_scale = --plot target/scale.svg $(if $(TLS),--tls) $(NODES)
BENCH_sites = $(call rounds,20) $(only)
BENCH_upgrade = $(addprefix --from ,$(FROM)) $(addprefix --size ,$(SIZE))

##@ The manual

docs-site: ## Build the manual as a site with sidebar and search, in target/site/html
	@.ci/setup site
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))
	deploy/site $(BUILT)

docs-tutorial: ## Type docs/start/tutorial.md on hosts with systemd, and write the outputs into it
	WRITE=1 $(MAKE) --no-print-directory story NAME=tutorial

docs-faults: setup tools ## Measure the outage of each lasting fault and write docs/reference/faults.md: ONLY=keeper-dead/primary,port
	.ci/in-memory target/debug/faults $(addprefix --only ,$(ONLY))

docs-openapi: ## Write the schemas of openapi.json from the code
	PGTANDEM_WRITE_OPENAPI=1 $(CARGO) test $(TESTED) --lib openapi::

##@ Packages

target/third-party.txt: Cargo.lock deploy/third-party
	mkdir -p target
	deploy/third-party >$@.new
	mv $@.new $@

deb: $(addprefix $(BUILT)/,$(PROGRAMS)) target/third-party.txt ## Build Debian packages of these programs in target/deb
	@.ci/setup deb
	rm -rf target/deb
	install -d target/deb/source
	cp -r deploy/debian target/deb/source/debian
	cp LICENSE target/deb/source/debian/copyright
	for program in $(PROGRAMS); do echo ../../third-party.txt >target/deb/source/debian/$$program.docs; done
	printf 'pgtandem (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
	  "$$($(BUILT)/pgtandem --version | cut -d ' ' -f 2 | tr - '~')" \
	  "$$(sed -n 's/^Maintainer: //p' deploy/debian/control)" "$$(date --rfc-email)" >target/deb/source/debian/changelog
	cd target/deb/source && INSTALL='$(CURDIR)/deploy/install' PROGRAMS_DIR='$(CURDIR)/$(BUILT)' \
	  dpkg-buildpackage --build=binary --no-sign --ignore-builtin-builddeps

rpm: $(addprefix $(BUILT)/,$(PROGRAMS)) target/third-party.txt ## Build RPM packages of these programs in target/rpm
	@.ci/setup rpm
	rm -rf target/rpm
	rpmbuild --quiet -bb --define '_topdir $(CURDIR)/target/rpm' --define '_rpmdir %_topdir' \
	  --define 'checkout $(CURDIR)' --define 'built $(CURDIR)/$(BUILT)' \
	  --define "program_version $$($(BUILT)/pgtandem --version | cut -d ' ' -f 2 | tr - '~')" deploy/pgtandem.spec
