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

CHECK_PACKAGES := git redis-server redis-tools python3 python3-venv
TEST_PACKAGES := $(CHECK_PACKAGES) iproute2 nftables chromium
CARGO_FLAGS := --release --locked

.PHONY: help run build profile deb test test-power-loss test-redis test-redis-suite test-applications test-libraries test-failover test-membership test-bucket sim sim-planted fmt packages test-packages chaos chaos-redis bench-single bench-types bench-scripts bench-tls bench-costs bench-keys bench-memory bench-steady bench-large bench-cold bench-cluster bench-net bench-raft bench-rpc test-deb test-alerts audit fuzz
.PHONY: lint check golden e2e test-upgrade check-packages
.PHONY: test-disks bench-reads bench-instructions bench-ranges bench-split bench-scale bench-moves bench-idle bench-grow

help:
	@echo "make run [ARGS=\"--nodes 5 --keep\"]   build and start a cluster on this machine"
	@echo "make fmt                  format Rust and Python"
	@echo "make check                format, lints and the quick tests; make lint leaves the tests out"
	@echo "make golden [UPDATE=1]    run the scripts of requests and answers; UPDATE=1 writes the present answers into them"
	@echo "make e2e TEST=name        build the server and run one end-to-end test"
	@echo "make test                 format, lints, docs, and all tests"
	@echo "make test-upgrade [OLD=PROGRAM]   upgrade three nodes of the last release one by one, under load; then shard and grow to six"
	@echo "make audit                known holes, licences and sources of the dependencies"
	@echo "make fuzz [MINUTES=m] [TARGET=t]   look for inputs that break something, 5 minutes for each kind by default"
	@echo "make test-power-loss      lose power 20 times in a row under write load"
	@echo "make test-redis           compare a million requests with Redis, fuzz, and measure hostile clients and long commands"
	@echo "make test-grammar [REQUESTS=1000000]   requests drawn from Redis's COMMAND DOCS, through a follower while ranges split and merge"
	@echo "make test-redis-suite     Redis's own test suite on a node and on a real Redis, and what passes there alone"
	@echo "make test-applications [APPLICATIONS=\"bullmq rq\"]   real applications on three nodes, while the leader is killed"
	@echo "make test-libraries   client libraries in each mode, with TLS too, while the primary is killed, stopped or removed"
	@echo "make test-redis-suite or test-applications with CHURN=1   the same while ranges split and merge; the applications on six nodes, with moves"
	@echo "make test-replies         fifty clients ask for the largest replies; prints the memory of the nodes"
	@echo "make test-import          20 live imports from Redis 8.8 under load, stopped now and then, and compared"
	@echo "make test-failover        kill the leader 20 times and pause it 5 times, and print the gaps"
	@echo "make test-disks           as root: 20 seeds on nearly full disks; each file of a data directory removed and cut short"
	@echo "make test-membership      nodes that come and go, a snapshot of 1 GB under load, 50 power cuts during snapshots"
	@echo "make test-bucket          archive the log through a faulty proxy and ten minutes of outage, and compare 19 restores"
	@echo "make sim [SEEDS=n] [SEED=s] [TRACE=1] [SHRINK=1]   simulated clusters on seeds, 200 of them from a fresh one by default"
	@echo "make sim-planted          plants known bugs into simulated clusters, and sees each caught"
	@echo "make sim-placement        the planner with 200 simulated nodes and 50,000 ranges"
	@echo "make sim-porcupine [SEEDS=n]   make sim, and a second checker judges the histories of the registers"
	@echo "make model [SEARCHES=\"holds read\"]   model-check the protocol for transactions across ranges, with Spin"
	@echo "make chaos [MINUTES=m] [SEED=s]    five real nodes under real faults, 5 minutes by default"
	@echo "make chaos-redis [MINUTES=m]       the same clients and judge on a Redis primary with a replica"
	@echo "make build                build the dstore binary, optimized as a whole"
	@echo "make profile              record what runs often, by which the compiler optimizes the next builds"
	@echo "make deb                  build a Debian package with a systemd service"
	@echo "make test-deb             as root: install, upgrade and remove the package on a bare Debian with systemd"
	@echo "make dist                 build the files of a release: archive, Debian package, Helm chart and checksums"
	@echo "make test-dist            run a demo from the archive and from the package; make test-install: after cargo install"
	@echo "make test-helm            as root: install, upgrade and uninstall the chart against a real API server"
	@echo "make test-kubernetes [PROGRAM=PATH] [PARTS=\"scale repair\"]   as root: run the chart's pods under load; scale, update and kill them, and lose volumes"
	@echo "make test-workflows       check the workflows for GitHub Actions"
	@echo "make test-alerts          check the alert rules for Prometheus"
	@echo "make bench-stock          one node beside Redis 8.8, Valkey 9.1 and Kvrocks, by redis-benchmark and without privileges"
	@echo "make bench-bulk           ZREMRANGEBYSCORE, LTRIM and keys that expire together, beside Redis 8.8"
	@echo "make bench-cores          0 to 8 I/O threads: the rate, and the busiest thread's processor time for a request"
	@echo "make bench-stock, bench-bulk or bench-cores with PROGRAM=PATH ROUNDS=3 ROWS=\"get zadd\"   that build, fewer rounds, some rows"
	@echo "make bench-single         one node beside redis-server and valkey-server, with ratios"
	@echo "make bench-types          hashes, lists, sets and sorted sets beside redis-server, with ratios"
	@echo "make bench-costs [MEMBERS=n]   what commands cost on collections of 10^3 members up to n, 10^7 by default"
	@echo "make bench-scripts        scripts and messages beside redis-server, with ratios"
	@echo "make bench-tls            clients with TLS beside plain ones, and beside redis-server with TLS, with ratios"
	@echo "make bench-keys           one node with 10^5, 10^6 and 10^7 keys"
	@echo "make bench-memory         a million keys of 1 KB in memory, beside valkey-server, with ratios"
	@echo "make bench-steady [MINUTES=n]   a mixed load at full speed: latency and disk space, minute by minute"
	@echo "make bench-large          one node with ten times more data than memory"
	@echo "make bench-cold           one node on a disk with every cache empty; as root"
	@echo "make bench-cluster        three nodes beside three of etcd"
	@echo "make bench-single, bench-cluster or bench-large with BASE=PROGRAM   beside another build of dstore"
	@echo "make bench-cluster BASE=PROGRAM SYNC_MS=2 ROUND_TRIP_MS=1   the same with a slower disk and network"
	@echo "make bench-instructions [BASE=PROGRAM]   instructions for each SET and GET, counted by callgrind"
	@echo "make bench-ranges         three nodes with 3 and with 30 ranges, beside three with one"
	@echo "make bench-split          split and merge a range of 2 GiB under 50 writers"
	@echo "make bench-scale          the busiest node's processor time for a request, with 3, 6 and 9 nodes"
	@echo "make bench-moves [MB=n]   how fast a replica moves, and what 50 writers notice"
	@echo "make bench-idle [RANGES=n]   1,000 idle ranges: processor, memory, restart and failover"
	@echo "make bench-grow [MB=n]    six nodes get 4 GB, a seventh joins, and one dies"
	@echo "make bench-scale, bench-moves, bench-idle or bench-grow with PROGRAM=PATH   measure that build of dstore"
	@echo "make bench-reads          what a read costs by lease and by read-index"
	@echo "make bench-net            the network framework beside tokio, a bare epoll loop and DelayQueue"
	@echo "make bench-raft           consensus in memory beside the raft crate"
	@echo "make bench-rpc            calls and streams beside tonic and plain TCP"

packages:
	@scripts/need-compilers
	@scripts/rocksdb

check-packages: packages
	@scripts/need $(CHECK_PACKAGES)

test-packages: packages
	@scripts/need --index $(TEST_PACKAGES)
	@command -v npm >/dev/null || scripts/need nodejs npm

# What `scripts/profile` has recorded, if it was with this version of Rust.
PROFILE := $(wildcard $(CURDIR)/packaging/profile/rustc-$(word 2,$(shell rustc --version 2>/dev/null)).profdata)
build: packages
	$(if $(PROFILE),RUSTFLAGS="$$RUSTFLAGS -Cprofile-use=$(PROFILE) -Cllvm-args=-no-pgo-warn-mismatch") cargo build $(CARGO_FLAGS) -p dstore-server

profile: test-packages
	@scripts/profile

# ARGS are the flags of `dstore demo`. For a node of a cluster to stay: `make build`, and `dstore start --help`.
ARGS ?=
run: packages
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
	python3 tests/kubernetes/main.py chart

test-kubernetes: $(if $(PROGRAM),,packages)
	@scripts/need python3 iproute2 openssl
	$(if $(PROGRAM),,cargo build --locked -p dstore-server)
	python3 tests/kubernetes/main.py pods $(abspath $(or $(PROGRAM),$(CARGO_TARGET_DIR)/debug/dstore)) $(PARTS)

test-workflows:
	scripts/tool actionlint -shellcheck "scripts/tool shellcheck"

test-alerts:
	@scripts/need prometheus
	cd packaging/monitoring && promtool check rules alerts.yaml && promtool test rules alerts-test.yaml

fmt:
	cargo fmt --all
	scripts/lint --fix

# The format comes first: it needs nothing installed. Clippy also compiles `tests/releases`, which guards the libraries' public items.
lint:
	cargo fmt --all --check
	@$(MAKE) --no-print-directory check-packages
	scripts/lint
	scripts/audit --offline
	cargo clippy --locked --workspace --all-targets -- -D warnings

check: lint
	@scripts/count-skipped scripts/some-tests quick

test: lint
	@$(MAKE) --no-print-directory test-packages
	@scripts/count-skipped scripts/tests

golden: packages
	@scripts/some-tests golden

# TEST is the name of a test in `tests/`, or a part of it. ARGS are flags of the test program, such as --nocapture.
e2e: check-packages
	@scripts/count-skipped scripts/some-tests e2e "$(TEST)" $(ARGS)

# OLD is the program to upgrade from. Without it, the last release is built from git's history, once.
LAST_RELEASE := 98191cd9
test-upgrade: check-packages
	@old=$$($(if $(OLD),realpath -e $(OLD),scripts/build-release $(LAST_RELEASE))) && \
		DSTORE_OLD_BIN=$$old scripts/some-tests e2e upgrade:: --ignored --nocapture

audit:
	@scripts/audit

fuzz: packages
	@scripts/fuzz $(MINUTES) $(TARGET)

# Whole clusters in one thread, one for each seed, with faults; closes with "seeds N failures F". A seed repeats exactly.
SEEDS ?= 200
sim: packages
	cargo run $(CARGO_FLAGS) -p dstore-sim --features marks -- --seeds $(SEEDS) $(if $(SEED),--seed $(SEED)) \
		$(if $(TRACE),--trace) $(if $(SHRINK),--shrink) $(ARGS)

sim-planted: packages
	cargo run $(CARGO_FLAGS) -p dstore-sim --features planted -- --planted all --seeds 6000 --seed $(or $(SEED),1)

.PHONY: sim-placement
sim-placement: packages
	cargo test $(CARGO_FLAGS) -p dstore-placement --test planner -- --ignored --nocapture

# Our checker and `porcupine-rs` judge the same histories.
.PHONY: sim-porcupine
sim-porcupine:
	$(MAKE) sim ARGS="$(ARGS) --registers $(CARGO_TARGET_DIR)/registers.txt"
	cargo test --locked --quiet --manifest-path porcupine/Cargo.toml
	cargo run --locked --quiet --manifest-path porcupine/Cargo.toml -- $(CARGO_TARGET_DIR)/registers.txt

# SEARCHES names rows of `models/searches.txt`; all by default.
.PHONY: model
model:
	@scripts/need spin gcc libc6-dev
	@models/check $(SEARCHES)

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

# UNITS names some of its units, such as "type/list sort".
SUITE_SOURCE := $(CARGO_TARGET_DIR)/redis-source
test-redis-suite: test-packages build
	@scripts/need tclsh
	@scripts/redis-source $(SUITE_SOURCE)
	cargo run $(CARGO_FLAGS) -p dstore-e2e --bin redis-suite -- $(SUITE_SOURCE) $(UNITS)

# BullMQ, Sidekiq, Django and others; docs/manual/applications.md lists them.
test-applications: test-packages build
	@command -v npm >/dev/null || scripts/need nodejs npm
	@scripts/need ruby ruby-sidekiq
	python3 tests/applications/run.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/applications $(if $(filter 1,$(CHURN)),--churn) $(APPLICATIONS)

test-libraries: test-packages build
	@command -v npm >/dev/null || scripts/need nodejs npm
	@scripts/need ruby ruby-redis php-cli php-redis php-predis
	python3 -m venv $(CARGO_TARGET_DIR)/libraries
	$(CARGO_TARGET_DIR)/libraries/bin/pip install --quiet --disable-pip-version-check -r tests/libraries/requirements.txt
	$(CARGO_TARGET_DIR)/libraries/bin/python3 tests/libraries/run.py --dstore $(CARGO_TARGET_DIR)/release/dstore --cache $(CARGO_TARGET_DIR)/libraries

test-replies: test-packages build
	for mib in 128 1024; do REPLIES_MEMORY_MIB=$$mib REPLIES_CLIENTS=50 \
		cargo test $(CARGO_FLAGS) -p dstore-e2e --test alone -- --nocapture the_largest_replies || exit; done

.PHONY: test-replies

.PHONY: test-import
test-import: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) IMPORT_SEEDS=20 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- --nocapture a_random_load_with_short_deadlines

test-failover: test-packages build
	DSTORE_SEED=$(SEED_OF_TESTS) CLUSTER_KILLS=20 CLUSTER_PAUSES=5 cargo test $(CARGO_FLAGS) -p dstore-e2e --test e2e -- \
		--nocapture --test-threads 1 writes_go_on_when_the_leader_is_killed stood_still packets_are_dropped

# Benchmarks print their own tables and close with lines `ratio NAME VALUE`, higher is better. Run them on a quiet machine.
# BASE, the path of another dstore program, has bench-single, bench-cluster and bench-large compare this build with that one, in about 15 minutes at most.
# ROUNDS is another number of rounds.
bench-single: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- $(if $(BASE),base $(BASE),all) $(ROUNDS)

# The benchmark reads ROUNDS, ROWS, BESIDE and BASE from its environment.
.PHONY: bench-stock bench-bulk bench-cores
bench-stock bench-bulk bench-cores: check-packages $(if $(PROGRAM),,build)
	DSTORE_BIN=$(abspath $(or $(PROGRAM),$(CARGO_TARGET_DIR)/release/dstore)) \
		cargo run --locked -p dstore-bench --bin bench-stock -- $(@:bench-%=%)

bench-scripts: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-scripts -- $(ROUNDS)

bench-tls: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-tls -- $(ROUNDS)

bench-types: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-types -- $(ROUNDS)

bench-costs: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-types -- costs $(MEMBERS)

bench-keys: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- keys $(ROUNDS)

bench-memory: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- memory $(ROUNDS)

bench-steady: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- steady $(MINUTES)

bench-large: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- $(if $(BASE),large-base $(BASE) $(ROUNDS),large)

bench-cold: test-packages build
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-single -- cold $(ROUNDS)

bench-cluster: test-packages build
	@$(if $(BASE),,scripts/need etcd-server)
	cargo run $(CARGO_FLAGS) -p dstore-bench --bin bench-cluster -- $(if $(BASE),base $(BASE)) $(ROUNDS)

bench-ranges: packages
	cargo build --profile quick --locked -p dstore-server
	cargo run --profile quick --locked -p dstore-bench --bin bench-ranges -- $(ROUNDS)

bench-split: packages
	cargo build --profile quick --locked -p dstore-server
	cargo run --profile quick --locked -p dstore-bench --bin bench-ranges -- large

# PROGRAM is the dstore program to measure. Without it, this tree is built.
bench-scale: SIZE = $(ROUNDS)
bench-idle: SIZE = $(RANGES)
bench-moves bench-grow: SIZE = $(MB)
bench-scale bench-moves bench-idle bench-grow: check-packages
	$(if $(PROGRAM),,cargo build --profile quick --locked -p dstore-server)
	$(if $(PROGRAM),DSTORE_BIN=$(abspath $(PROGRAM))) cargo run --profile quick --locked -p dstore-bench --bin bench-placement -- $(@:bench-%=%) $(SIZE)

bench-reads: test-packages build
	@scripts/bench-reads $(CARGO_TARGET_DIR)/release/dstore

bench-instructions: check-packages
	@scripts/need valgrind
	cargo build --profile quick --locked -p dstore-server
	@scripts/bench-instructions $(CARGO_TARGET_DIR)/quick/dstore $(BASE)

bench-net: packages
	cargo run $(CARGO_FLAGS) -p dstore-bench-net

bench-raft: packages
	cargo run $(CARGO_FLAGS) -p dstore-bench-raft

bench-rpc: packages
	cargo run $(CARGO_FLAGS) -p dstore-bench-rpc
