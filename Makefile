# Two commands do everything: `make run` builds and starts a cluster of three nodes, `make test` runs every check and test.
# System packages that are missing are installed on the way with apt-get; elsewhere they are named.

# Continuous integration starts from a fresh clone, so there the target directory lives in the home directory's cache.
ifdef CI
export CARGO_TARGET_DIR ?= $(HOME)/.cache/dstore/target
export CARGO_INCREMENTAL ?= 0
else
export CARGO_TARGET_DIR ?= $(CURDIR)/target
endif

# jemalloc refuses to start with larger pages than it was built for, and arm64 kernels have 4, 16 or 64 KiB.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE := 16
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_HUGEPAGE := 21

# jemalloc's own build asks for full debug information, which is slow to compile.
export EXTRA_CFLAGS ?= -g0

CHECK_PACKAGES := curl git redis-server redis-tools python3 python3-venv
TEST_PACKAGES := $(CHECK_PACKAGES) iproute2 nftables chromium
CARGO_FLAGS := --release --locked

.PHONY: help run build profile deb test test-power-loss test-redis test-redis-suite test-applications test-libraries test-failover test-membership test-bucket sim sim-planted fmt packages test-packages chaos chaos-redis test-deb test-alerts audit fuzz
.PHONY: lint check part golden sim-renew e2e test-upgrade check-packages
.PHONY: test-disks test-sites test-archive bench

help:
	@echo "make run [ARGS=\"--nodes 5 --keep\"]    build and start a cluster on this machine"
	@echo "make fmt                              format Rust and Python"
	@echo "make lint                             check the format, and run the lints"
	@echo "make check                            the same, and the quick tests"
	@echo "make part PART=name                   test an edit to the commands, coordinator or planner"
	@echo "make golden [UPDATE=1]                run the scripts of requests and answers, or update them"
	@echo "make e2e TEST=name                    build the server and run one end-to-end test"
	@echo "make test                             format, lints, docs, and all tests"
	@echo "make sim [SEEDS=n] [SEED=s]           simulate clusters with faults, 200 by default"
	@echo "make chaos [MINUTES=m] [SEED=s]       five real nodes under real faults, 5 minutes by default"
	@echo "make fuzz [MINUTES=m] [TARGET=t]      look for inputs that break something"
	@echo "make model [SEARCHES=\"holds read\"]    model-check transactions across ranges, with Spin"
	@echo "make audit                            check the dependencies: vulnerabilities, licences, sources"
	@echo "make bench [NAME=name]                run a benchmark, or list them"
	@echo "make build                            build the dstore program, optimized as a whole"
	@echo "make profile                          record what runs often, to optimize the next builds"
	@echo "make deb                              build a Debian package with a systemd service"
	@echo "make dist                             build a release: archive, package, Helm chart, checksums"
	@echo
	@echo "docs/internals/testing.md lists the longer runs: make test-failover, sim-planted and others."

packages:
	@scripts/need-compilers
	@scripts/rocksdb

check-packages: packages
	@scripts/need $(CHECK_PACKAGES)

test-packages: packages
	@scripts/need --index $(TEST_PACKAGES)
	@scripts/with-node true

# What `scripts/profile` has recorded, if it was with this version of Rust.
PROFILE := $(wildcard $(CURDIR)/packaging/profile/rustc-$(word 2,$(shell rustc --version 2>/dev/null)).profdata)
WITH_PROFILE := NEXT_RUSTC_WRAPPER="$$RUSTC_WRAPPER" RUSTC_WRAPPER=$(CURDIR)/scripts/rustc-pinned \
	RUSTFLAGS="$$RUSTFLAGS -Cprofile-use=$(PROFILE) -Cllvm-args=-no-pgo-warn-mismatch"
build: packages
	$(if $(PROFILE),,@echo "No profile is recorded for this version of Rust, so the program is a little slower: see make profile.")
	$(if $(PROFILE),$(WITH_PROFILE)) cargo build $(CARGO_FLAGS) -p dstore-server

profile: test-packages
	@scripts/profile

# ARGS are the flags of `dstore demo`. For a node of a cluster to stay: `make build`, and `dstore start --help`.
ARGS ?=
run:
	@[ -e $(CARGO_TARGET_DIR)/quick/dstore ] || printf '%s\n' \
		"The first run compiles RocksDB, unless this machine has it, then compiles dstore, and starts a cluster." \
		"On two cores, RocksDB takes about 8 minutes, and dstore 12. Later runs compile only what has changed."
	@$(MAKE) --no-print-directory packages
	cargo build --profile quick --locked -p dstore-server
	@exec $(CARGO_TARGET_DIR)/quick/dstore demo $(ARGS)

deb: build
	@scripts/deb $(CARGO_TARGET_DIR)/release/dstore $(CARGO_TARGET_DIR)/deb

# DEBIAN, a directory made by `debootstrap --include=systemd,dbus`, saves the time for making one.
test-deb: build
	@scripts/test-deb "$$(scripts/deb $(CARGO_TARGET_DIR)/release/dstore $(CARGO_TARGET_DIR)/deb)" $(DEBIAN)

.PHONY: dist test-dist test-install test-helm test-kubernetes test-workflows
dist: build
	@scripts/dist $(CARGO_TARGET_DIR)/release/dstore $(CARGO_TARGET_DIR)/dist

test-dist: dist
	@scripts/need redis-tools
	@scripts/test-dist $(CARGO_TARGET_DIR)/dist

test-install:
	@scripts/need-compilers
	@scripts/need redis-tools
	@scripts/test-dist --cargo

test-helm:
	@scripts/need python3 iproute2 openssl
	python3 tests/ecosystem/kubernetes/main.py chart

test-kubernetes: $(if $(PROGRAM),,packages)
	@scripts/need python3 iproute2 openssl
	$(if $(PROGRAM),,cargo build --locked -p dstore-server)
	python3 tests/ecosystem/kubernetes/main.py pods $(abspath $(or $(PROGRAM),$(CARGO_TARGET_DIR)/debug/dstore)) $(PARTS)

test-workflows:
	scripts/tool actionlint -shellcheck "scripts/tool shellcheck"

test-alerts:
	@scripts/need prometheus
	cd packaging/monitoring && promtool check rules alerts.yaml && promtool test rules alerts-test.yaml

fmt:
	cargo fmt --all
	scripts/lint --fix

# The format comes first: it needs nothing installed.
# The server is checked alone too, as `make run` builds it: the rest of the workspace turns on more features of its dependencies.
lint:
	cargo fmt --all --check
	@$(MAKE) --no-print-directory check-packages
	scripts/lint
	scripts/audit --offline
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo check --locked -p dstore-server

check: lint
	@scripts/count-skipped scripts/some-tests quick

test: lint
	@$(MAKE) --no-print-directory test-packages
	@scripts/count-skipped scripts/tests

part: packages
	@scripts/some-tests part "$(PART)"

golden: packages
	@scripts/some-tests golden

# TEST is the name of a test in `tests/e2e/`, or a part of it. ARGS are flags of the test program, such as --nocapture.
e2e: check-packages
	@scripts/count-skipped scripts/some-tests e2e "$(TEST)" $(ARGS)

# OLD is the program to upgrade from. Without it, the last release is built from git's history, once.
LAST_RELEASE := c7e4a0b6
test-upgrade: check-packages
	@old=$$($(if $(OLD),realpath -e $(OLD),scripts/build-release $(LAST_RELEASE))) && \
		DSTORE_OLD_BIN=$$old scripts/some-tests e2e upgrade:: --ignored --nocapture

audit:
	@scripts/audit

fuzz: packages
	@scripts/fuzz $(MINUTES) $(TARGET)

# Whole clusters in one thread, one for each seed, with faults; closes with "seeds N failures F". A seed repeats exactly.
# It uses the build of the tests, so a failed seed is replayed at once. For thousands of seeds, OPTIMIZED=1 is worth its build.
SEEDS ?= 200
ifdef OPTIMIZED
BUILD_SIMULATOR := cargo build --profile quick --locked -p dstore-sim --features planted
SIMULATOR := $(CARGO_TARGET_DIR)/quick/dstore-sim
else
BUILD_SIMULATOR := scripts/cargo-test --quiet --no-run --test planted
SIMULATOR := $(CARGO_TARGET_DIR)/debug/dstore-sim
endif
sim: packages
	$(BUILD_SIMULATOR)
	$(SIMULATOR) --seeds $(SEEDS) $(if $(SEED),--seed $(SEED)) $(if $(TRACE),--trace) $(if $(SHRINK),--shrink) $(ARGS)

sim-planted: packages
	$(BUILD_SIMULATOR)
	$(SIMULATOR) --planted all --seeds 200 --seed $(or $(SEED),1)

# Finds the seeds that catch the planted bugs now, and records them for `make test`.
sim-renew: packages
	SIM_RENEW=1 SIM_BUGS=$(BUGS) $(if $(SEED),DSTORE_SEED=$(SEED)) scripts/cargo-test --test planted -- --nocapture

.PHONY: sim-placement
sim-placement: packages
	cargo test $(CARGO_FLAGS) -p dstore-placement --test planner -- --ignored --nocapture

# Our checker and `porcupine-rs` judge the same histories.
.PHONY: sim-porcupine
sim-porcupine:
	$(MAKE) sim ARGS="$(ARGS) --registers $(CARGO_TARGET_DIR)/registers.txt"
	cargo test --locked --quiet --manifest-path testing/porcupine/Cargo.toml
	cargo run --locked --quiet --manifest-path testing/porcupine/Cargo.toml -- $(CARGO_TARGET_DIR)/registers.txt

# SEARCHES names rows of `testing/models/searches.txt`; all by default.
.PHONY: model
model:
	@scripts/need spin gcc libc6-dev
	@testing/models/check $(SEARCHES)

# Real processes in network namespaces, real packets dropped, power cut, disks filled; closes with "chaos M min: operations N
# checked, violations V, acknowledged writes lost L, faults: ...". A seed repeats the faults. CHAOS_FLAGS: see --help.
MINUTES ?= 5
chaos: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-chaos -- --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(CHAOS_FLAGS)

chaos-redis: test-packages
	cargo run $(CARGO_FLAGS) -p dstore-chaos -- --redis --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(CHAOS_FLAGS)

# A longer run of one of the tests, on a fresh seed unless SEED=s is given.
SEED_OF_TESTS = $(or $(SEED),fresh)
test-power-loss: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) POWER_CUTS=20 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture power_loss::

test-disks: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) SPACE_SEEDS=20 DAMAGE_ALL=1 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture space:: damage::

test-membership: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) SNAPSHOT_BYTES=1000000000 SNAPSHOT_KILLS=50 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- \
		--nocapture --test-threads 1 membership::

test-bucket: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) BUCKET_OUTAGE_SECONDS=600 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture bucket::outage::

test-archive: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) ARCHIVE_MINUTES=$(if $(filter file,$(origin MINUTES)),20,$(MINUTES)) \
		cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture --ignored --test-threads 1 bucket::by_nodes::

# Everything that is compared with Redis, at length: a million requests, ten thousand idle clients, a million keys.
test-redis: test-packages build
	KV_DIFFERENTIAL=200000 KV_FUZZ=1000000 cargo test $(CARGO_FLAGS) -p dstore-kv
	DSTORE_SEED=$(SEED_OF_TESTS) DSTORE_TEST_ROUNDS=200000 cargo test $(CARGO_FLAGS) -p dstore-resp --test random
	DSTORE_SEED=$(SEED_OF_TESTS) DIFFERENTIAL=1000000 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture differential:: --skip grammar
	HOSTILE_IDLE=10000 COSTS_KEYS=1000000 LANGUAGES_MIN=5 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e --test alone -- \
		--nocapture --test-threads 1 hostile:: costs:: languages:: clients::

.PHONY: test-grammar
test-grammar: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) DIFFERENTIAL=$(or $(REQUESTS),1000000) cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture differential::grammar

# JSON and search, compared with Redis's modules. It needs root. ARGS: see --help.
DSTORE := $(or $(PROGRAM),$(CARGO_TARGET_DIR)/release/dstore)
.PHONY: test-oracle
test-oracle: $(if $(PROGRAM),,build)
	@scripts/need python3 python3-venv
	python3 tests/ecosystem/oracle/compare.py --dstore $(DSTORE) $(ARGS)
	$(if $(ARGS),,python3 tests/ecosystem/oracle/transfer.py --dstore $(DSTORE))

# The suites of redis-py, fakeredis and LangGraph for JSON and search, and examples of RedisVL, LangChain and others. ARGS: see --help.
.PHONY: test-frameworks
test-frameworks: $(if $(PROGRAM),,build)
	@scripts/need python3 python3-venv
	scripts/with-node python3 tests/ecosystem/frameworks/run.py --dstore $(DSTORE) --cache $(CARGO_TARGET_DIR)/frameworks $(if $(filter 1,$(CHURN)),--churn) $(ARGS)

# UNITS names some of its units, such as "type/list sort".
SUITE_SOURCE := $(CARGO_TARGET_DIR)/redis-source
test-redis-suite: test-packages build
	@scripts/need tclsh
	@scripts/redis-source $(SUITE_SOURCE)
	cargo run $(CARGO_FLAGS) -p dstore-e2e --bin redis-suite -- $(SUITE_SOURCE) $(UNITS)

# BullMQ, Sidekiq, Django and others; docs/manual/clients.md lists them.
test-applications: test-packages build
	@scripts/need ruby ruby-sidekiq
	scripts/with-node python3 tests/ecosystem/applications/run.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/applications $(if $(filter 1,$(CHURN)),--churn) $(APPLICATIONS)

# The same job queues and sessions, while the cluster grows to six nodes and spreads its data.
.PHONY: test-growth
test-growth: test-packages build
	@scripts/need ruby ruby-sidekiq
	scripts/with-node python3 -u tests/ecosystem/applications/growth.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/applications $(if $(filter 1,$(KEEP)),--keep)

test-libraries: test-packages build
	@scripts/need ruby ruby-redis php-cli php-redis php-predis
	python3 -m venv $(CARGO_TARGET_DIR)/libraries
	$(CARGO_TARGET_DIR)/libraries/bin/pip install --quiet --disable-pip-version-check -r tests/ecosystem/libraries/requirements.txt
	scripts/with-node $(CARGO_TARGET_DIR)/libraries/bin/python3 tests/ecosystem/libraries/run.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/libraries
	scripts/with-node $(CARGO_TARGET_DIR)/libraries/bin/python3 tests/ecosystem/libraries/planned_work.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/libraries

test-replies: test-packages build
	for mib in 128 1024; do REPLIES_MEMORY_MIB=$$mib REPLIES_CLIENTS=50 \
		cargo test $(CARGO_FLAGS) -p dstore-e2e --test alone -- --nocapture the_largest_replies || exit; done

.PHONY: test-replies

.PHONY: test-import
test-import: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) IMPORT_SEEDS=20 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture a_random_load_with_short_deadlines

.PHONY: test-export
test-export: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --include-ignored --nocapture import::export::

test-failover: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) CLUSTER_KILLS=20 CLUSTER_PAUSES=5 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- \
		--nocapture --test-threads 1 writes_go_on_when_the_leader_is_killed stood_still packets_are_dropped

test-sites: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture --ignored a_switch_of_distant_sites

# Options such as PROGRAM and ROUNDS reach the script through its environment. NAME counts only on the command line, since some systems
# export the host's name in it.
bench:
	@scripts/bench $(if $(filter command line,$(origin NAME)),"$(NAME)")
