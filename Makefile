# Targets to set up a Debian host, and to build, test and install pgtandem. `make` lists them.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PREFIX ?= /usr/local
ROUNDS ?= 20
IDLE_SECONDS ?= 60
WALKS ?= 1000000
MINUTES ?= 60
SEED ?=
CARGO ?= cargo

# The programs to install. The other programs of the workspace are for tests.
PROGRAMS := pgtandem pgtandem-monitor pgtandem-keeper
# The Cargo profile that `install`, `deb` and `bench-load` use: release, or dev for tests.
PROFILE ?= release
BUILT = target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
RELEASE_WITH = $(CARGO) build --locked --release --workspace $(addprefix --bin ,$(PROGRAMS))
# Everything but the benchmarks and generators of tests/tools.
TESTED = --locked --workspace --exclude tools
NEXTEST = .ci/in-memory $(CARGO) nextest run $(TESTED)
# Tests retry many errors. A backtrace for each one takes time and hides the message.
export RUST_LIB_BACKTRACE ?= 0

.PHONY: help setup build tools release demo test can-test nextest test-all all-by-nextest all-besides clean-machine test-on soak fuzz check-deep chaos chaos-sites compare faults first-hour reference docs-site coverage lint doc fmt bench-failover bench-load bench-commits bench-clients bench-idle bench-scale bench-monitors busy-disks elections bench-sites calm-sites kill-sites site-session install deb rpm dist deny first-day second-day whole-file all-hosts test-virtual-ip test-patroni-shapes from-patroni from-repmgr from-pg_auto_failover beside-production test-drivers test-kubernetes lint-chart bench-balancer bench-upgrade bench-archive restorable

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z_-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## Install PostgreSQL and the build tools if they are missing
	@.ci/setup

# Together, since the tests turn on further features of libraries: built apart, most would be compiled twice.
build: ## Build all programs and their tests
	$(CARGO) build $(TESTED) --bins --tests

# `--examples` selects the same features of libraries as a build with tests does.
tools:
	$(CARGO) build --locked --workspace --bins --examples

release: ## Build the three programs for production
	$(CARGO) build --locked --release $(addprefix --package ,$(PROGRAMS))

demo: ## Run a cluster on this machine, kill its primary and measure the outage
	@.ci/setup demo
	@echo 'demo: compiling the three programs, which takes about 3 minutes on two cores the first time'
	$(CARGO) build --locked --profile demo $(addprefix --package ,$(PROGRAMS))
	@echo 'demo: starting a cluster and killing its primary, which takes about half a minute'
	target/demo/pgtandem demo

test: can-test nextest build ## Run the fast tests, and each promise and feature on real clusters: the gate
	$(NEXTEST) --profile gate

# Before the long steps.
can-test:
	@[ "$$(id -u)" = 0 ] || { echo 'the cluster tests need root, for network namespaces and loop disks: `cargo test` runs the others' >&2; exit 1; }

nextest: setup
	@$(CARGO) nextest --version >/dev/null 2>&1 || { \
	  echo 'compiling cargo-nextest, which takes some minutes'; \
	  CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off $(CARGO) install --quiet --locked cargo-nextest@0.9.143; }

test-all: can-test nextest build release ## Run all tests on the release build, the upgrades from the releases, the packages, `setup` on hosts with systemd, and the gate on PostgreSQL 18
	.ci/released
	$(MAKE) --no-print-directory --jobs 2 --keep-going all-by-nextest all-besides
	PROGRAMS_DIR=target/release $(MAKE) --no-print-directory all-hosts
	PGTANDEM_TEST_PROGRAMS=$(CURDIR)/target/release $(MAKE) --no-print-directory test-on POSTGRES=18

all-hosts: second-day whole-file from-patroni test-virtual-ip
	SYNCHRONOUS=false tests/hosts/from-patroni

all-by-nextest:
	PGTANDEM_TEST_PROGRAMS=$(CURDIR)/target/release $(NEXTEST) --profile all

# Uses the CPU time that the tests leave while they wait.
all-besides:
	nice -n 19 $(MAKE) --no-print-directory --jobs 1 clean-machine doc

clean-machine: deb ## Run `make setup` on a new Debian, and a cluster from the packages
	tests/hosts/clean-machine

first-day: dist ## Type the README on three new hosts with systemd, and check the packages with lintian
	@.ci/setup first-day
	lintian --fail-on error,warning target/deb/*.deb
	tests/hosts/first-day

second-day: setup build ## Change a cluster by its file on hosts with systemd: add, replace and remove a host
	@.ci/setup first-day
	tests/hosts/second-day

whole-file: setup build ## Make a cluster from its file alone on hosts with systemd, replace its secrets and a machine, and add a site
	@.ci/setup first-day
	tests/hosts/whole-file

from-patroni: setup build ## Take over a real Patroni on hosts with systemd, and give it back: SYNCHRONOUS=false LAYOUT=debian INTERRUPT=1 HALFWAY=1 ABORT=1 LOST=1
	@.ci/setup first-day
	tests/hosts/from-patroni

test-virtual-ip: setup build ## Lose each host beneath an application at the virtual IP, on hosts with systemd
	@.ci/setup first-day
	tests/hosts/virtual-ip

test-patroni-shapes: SHAPES = vip-manager keepalived callbacks tutorial
test-patroni-shapes: setup build ## Take over Patroni as playbooks build it, beneath its application: SHAPES=callbacks
	@.ci/setup first-day
	for shape in $(SHAPES); do SHAPE=$$shape tests/hosts/patroni-shapes; done

from-repmgr: setup build ## Adopt Debian's clusters under a real repmgr, and give them back, on hosts with systemd
	@.ci/setup first-day
	tests/hosts/from-repmgr

from-pg_auto_failover: setup build ## Take over a real pg_auto_failover, on hosts with systemd
	@.ci/setup first-day
	tests/hosts/from-pg_auto_failover

beside-production: setup build ## Follow an outside primary and take over from it, on hosts with systemd
	@.ci/setup first-day
	tests/hosts/beside-production

test-kubernetes: setup ## Build the image, and run compose.yaml and the chart on a real Kubernetes: STORIES='install roll'
	@.ci/setup kubernetes
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))
	.ci/released
	tests/kubernetes/run $(BUILT) $(STORIES)

lint-chart: setup ## Check the chart with helm, and its scripts and those of its test with shellcheck
	.ci/chart

test-drivers: setup build ## Run pgjdbc, pgx and SQLAlchemy through a failover; installs Java and Go
	@.ci/setup drivers
	$(NEXTEST) --run-ignored only -E 'test(/^applications::drivers::/)'

soak: MINUTES = 30
soak: setup build tools check-deep restorable test-drivers test-kubernetes first-day test-patroni-shapes from-repmgr from-pg_auto_failover beside-production ## Run for hours: deep searches, random faults, and the gate on disk and on newer PostgreSQL
	target/debug/chaos --minutes $(MINUTES)
	target/debug/chaos --minutes $(MINUTES) --busy
	PGTANDEM_TEST_NODE_TIMEOUT=1s target/debug/chaos --minutes $(MINUTES)
	target/debug/chaos_sites --minutes $(MINUTES)
	.ci/in-memory target/debug/compare --minutes $(MINUTES)
	PGTANDEM_TEST_DIR=/tmp $(NEXTEST) --profile gate -E 'binary(suite)'
	$(NEXTEST) -E 'binary(facts) + test(/^versions::major_kills::/)'
	for major in 16 17; do $(MAKE) --no-print-directory test-on POSTGRES=$$major; done

# The tutorial shows the packaged PostgreSQL.
test-on: POSTGRES = 17
test-on: setup build ## Run the cluster tests of the gate on another PostgreSQL, with the newest pgBackRest: POSTGRES=17
	@[ -x /opt/pgtandem-test/$(POSTGRES)/bin/postgres ] || \
	  { echo 'no PostgreSQL $(POSTGRES) in /opt/pgtandem-test: install micromamba, and run make setup' >&2; exit 1; }
	@.ci/setup pgbackrest
	PATH=/opt/pgtandem-test/pgbackrest/newest:$$PATH PGTANDEM_TEST_BIN_DIR=/opt/pgtandem-test/$(POSTGRES)/bin \
	  $(NEXTEST) --profile gate -E 'binary(suite) - test(/::first_hour::/)'

# A test that does not end is stopped, and leaves its input in target/damage/.
fuzz: MINUTES = 10
fuzz: CASES = 3000
fuzz: FUZZED = $(CARGO) nextest run $(TESTED) --status-level none --final-status-level fail
fuzz: setup ## Test all parsers with damaged files and new random numbers, until a failure: MINUTES=10
	$(CARGO) build $(TESTED) --tests
	@export PROPTEST_CASES=$(CASES); end=$$((SECONDS + 60 * $(MINUTES))); \
	for ((round = 1; SECONDS < end; round++)); do \
	  echo "fuzz: round $$round, $$((end - SECONDS)) s left"; \
	  $(FUZZED) -E '(test(damaged) + test(round_trip)) - package(tests)' || exit; \
	done

check-deep: ## Check the decision code in all reachable states and in random walks: docs/internals/testing.md
	$(CARGO) test --locked --release -p sim --test walks -- --ignored --test-threads 1 searches::
	$(CARGO) build --locked --release -p sim
	target/release/sim deep
	target/release/sim walk --seeds 0..$(WALKS)

# BUSY=1 adds a database of SIZE, 1GB by default, and its load.
CHAOS_OPTIONS = --minutes $(MINUTES) $(addprefix --seed ,$(SEED)) $(if $(BUSY),--busy $(addprefix --size ,$(SIZE)))

chaos: setup tools ## Inject random faults into random clusters, and check for lost commits and second writers: MINUTES=60 SEED=1 BUSY=1
	target/debug/chaos $(CHAOS_OPTIONS)

chaos-sites: setup tools ## Inject faults into two sites and their archive: MINUTES=30 SEED=1
	target/debug/chaos_sites $(CHAOS_OPTIONS)

restorable: setup build ## Draw histories of clusters, and restore the times that they show: MINUTES=60 SEED=1
	@.ci/setup pgbackrest
	MINUTES=$(MINUTES) SEED=$(SEED) .ci/in-memory $(CARGO) test $(TESTED) --test suite -- --ignored --nocapture random_histories::many

compare: setup tools ## Play rude applications and passing faults on pgtandem and on plain PostgreSQL: MINUTES=60 SEED=1
	.ci/in-memory target/debug/compare --minutes $(MINUTES) $(addprefix --seed ,$(SEED))

faults: setup tools ## Measure the outage of each lasting fault and write docs/reference/faults.md: ONLY=keeper-dead/primary,port
	.ci/in-memory target/debug/faults $(addprefix --only ,$(ONLY))

first-hour: setup tools ## Run the tutorial on a real cluster and write docs/start/tutorial.md
	target/debug/first_hour

site-session: setup tools ## Change the active site on real clusters and write docs/reference/site-session.md
	target/debug/site_session

reference: ## Write the schemas of openapi.json from the code
	PGTANDEM_WRITE_OPENAPI=1 $(CARGO) test $(TESTED) --lib openapi::

# Branch coverage needs an unstable flag. The searches are skipped: they are slow and cover no further code.
coverage: ## Measure the test coverage of the decision code (needs cargo-llvm-cov and llvm-tools)
	RUSTC_BOOTSTRAP=1 $(CARGO) llvm-cov nextest --branch --locked -p fsm -p sim --no-fail-fast \
	  -E 'not test(searches::)' --no-report
	RUSTC_BOOTSTRAP=1 $(CARGO) llvm-cov report --branch --summary-only \
	  --ignore-filename-regex '/(sim|shared|tests|\.cargo|rustc)/'

lint: ## Check format and Clippy lints
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

deny: ## Check the licenses and the sources of the libraries, by deny.toml
	.ci/deny

doc: ## Check the documentation of the source
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked --workspace --no-deps --document-private-items
	$(CARGO) test $(TESTED) --doc

fmt: ## Format the source
	$(CARGO) fmt --all

bench-failover: setup ## Measure how long writes wait at a failover: ROUNDS=20 ONLY='cut off'
	$(RELEASE_WITH) --bin bench_failover
	target/release/bench_failover --rounds $(ROUNDS) $(if $(ONLY),--only '$(ONLY)')

bench-load: ROUNDS = 5
bench-load: setup ## Measure outages of a large, busy database: SIZE=empty,tenth,full,large ONLY=switchover ROUNDS=5 MANAGER=pgtandem,patroni
	@.ci/setup patroni
	@.ci/setup drivers
	$(CARGO) build --locked --profile $(PROFILE) --workspace $(addprefix --bin ,$(PROGRAMS) bench_load)
	$(BUILT)/bench_load --rounds $(ROUNDS) $(addprefix --size ,$(SIZE)) $(addprefix --manager ,$(MANAGER)) $(if $(ONLY),--only "$(ONLY)")

bench-commits: setup tools ## Measure how long a commit waits for its standby
	target/debug/bench_commits

bench-clients: ROUNDS = 10
bench-clients: setup ## Measure the outage for real clients at a failover, for docs/reference/performance.md: ROUNDS=10
	$(RELEASE_WITH) --bin bench_clients --bin client
	target/release/bench_clients --rounds $(ROUNDS)

bench-balancer: setup ## Count the connections that fail behind HAProxy in 50 switchovers and 20 failovers
	$(RELEASE_WITH) --bin bench_balancer
	target/release/bench_balancer

bench-upgrade: setup ## Measure how long writes stop for a major upgrade: FROM=15,17 SIZE=small,tables,large
	$(RELEASE_WITH) --bin bench_upgrade
	target/release/bench_upgrade $(addprefix --from ,$(FROM)) $(addprefix --size ,$(SIZE))

bench-archive: ROUNDS = 3
bench-archive: setup ## Measure pushing and fetching WAL with a distant S3 server, beside pgBackRest's own mode: ROUNDS=3
	$(RELEASE_WITH) --bin bench_archive
	target/release/bench_archive --rounds $(ROUNDS)

bench-idle: setup ## Measure the CPU time of an idle cluster: IDLE_SECONDS=60 NODE_TIMEOUT=3s
	$(RELEASE_WITH) --bin bench_idle
	target/release/bench_idle --seconds $(IDLE_SECONDS) $(if $(NODE_TIMEOUT),--node-timeout $(NODE_TIMEOUT))

bench-scale: setup ## Measure one monitor with many scripted keepers: NODES='100 1000 10000' TLS=1
	$(RELEASE_WITH) --bin bench_scale
	target/release/bench_scale --plot target/scale.svg $(if $(TLS),--tls) $(NODES)

bench-monitors: ROUNDS = 100
bench-monitors: setup ## Measure three monitors, and the loss of their leader: ROUNDS=100 ONLY=kills
	$(RELEASE_WITH) --bin bench_monitors
	target/release/bench_monitors --rounds $(ROUNDS) $(ONLY)

busy-disks: setup ## Check that three monitors keep their leader while pgbench saturates the disk: MINUTES=60
	$(RELEASE_WITH) --bin bench_monitors
	target/release/bench_monitors busy --minutes $(MINUTES)

elections: ELECTIONS = 1000000
elections: ## Elect leaders among three monitors in one process, with random faults: ELECTIONS=1000000 SEED=0
	ELECTIONS=$(ELECTIONS) $(CARGO) test --locked --release -p pgtandem-monitor --lib -- --nocapture random_faults

bench-sites: setup ## Measure changes of the active site, planned and after its loss: ROUNDS=20 ONLY=handover
	$(RELEASE_WITH) --bin bench_sites
	target/release/bench_sites --rounds $(ROUNDS) $(if $(ONLY),--only '$(ONLY)')

calm-sites: setup tools ## Check that a slow archive with errors causes no change of the active site: MINUTES=60
	target/debug/bench_sites calm --minutes $(MINUTES)

kill-sites: setup build ## Kill each process at each step of a change of the active site
	$(CARGO) test $(TESTED) --test suite -- --ignored --nocapture site_kills::

# Builds only missing programs, so that `sudo make install` does not need Rust after `make release`.
$(addprefix $(BUILT)/,$(PROGRAMS)) &:
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))

install: $(addprefix $(BUILT)/,$(PROGRAMS)) ## Install the programs that `make release` built: PREFIX=/usr/local
	@for program in $^; do PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' deploy/install "$$program"; done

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
	  dpkg-buildpackage --build=binary --no-sign

rpm: $(addprefix $(BUILT)/,$(PROGRAMS)) target/third-party.txt ## Build RPM packages of these programs in target/rpm
	@.ci/setup rpm
	rm -rf target/rpm
	rpmbuild --quiet -bb --define '_topdir $(CURDIR)/target/rpm' --define '_rpmdir %_topdir' \
	  --define 'checkout $(CURDIR)' --define 'built $(CURDIR)/$(BUILT)' \
	  --define "program_version $$($(BUILT)/pgtandem --version | cut -d ' ' -f 2 | tr - '~')" deploy/pgtandem.spec

docs-site: ## Build the manual as a site with sidebar and search, in target/site/html
	@.ci/setup site
	$(CARGO) build --locked --profile $(PROFILE) $(addprefix --package ,$(PROGRAMS))
	deploy/site $(BUILT)

# In two steps, since `deb` and `rpm` would take programs that are out of date.
dist: release ## Build all files of a release in target/dist, with an index for apt and checksums: SIGN=KEY
	@.ci/setup dist
	$(MAKE) --no-print-directory PROFILE=release deb rpm docs-site
	deploy/dist target/release
