# The one front door. `make help` lists the targets.
# Build outputs live outside the clone, so that clones share them; ccache makes RocksDB cheap after the first time.
CACHE := $(HOME)/.cache/stratavore
export CARGO_TARGET_DIR ?= $(CACHE)/target
export CCACHE_DIR ?= $(CACHE)/ccache
export CC := ccache gcc
# Found through PATH: with the clone's path in CXX, each clone would build RocksDB again.
export PATH := $(CURDIR)/chaos/tools/bin:$(PATH)
export CXX := unity-g++
PREFIX ?= $(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local)
PROGRAMS := stratavore stratavored stratavore-agent
# The whole workspace selects the features, so that every target shares one build of the dependencies.
RELEASE_BUILD := cargo build --release --workspace
# Debug and quick builds link a prebuilt RocksDB where one is at hand. It is looked for once, by the first recipe that asks.
ROCKSDB = $(eval ROCKSDB := $(shell chaos/tools/rocksdb.sh))$(ROCKSDB)
WITH_ROCKSDB = $(if $(ROCKSDB),ROCKSDB_LIB_DIR="$(ROCKSDB)")
# The development build: incremental, linted, and shared by the tests, the lints, CI and short simulations. Cargo keeps our crates
# apart for each path of the wrapper, so clones share only their dependencies.
HAS_CLIPPY = $(shell clippy-driver --version 2>/dev/null)
DEV = $(WITH_ROCKSDB) $(if $(HAS_CLIPPY),RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/chaos/tools/lint-rustc.sh")
# The feature adds the test binaries that plain `cargo test` leaves out.
WORKSPACE := --workspace --features real-programs
DEV_BUILD = $(DEV) cargo build $(WORKSPACE)
DEV_DIR = $(CARGO_TARGET_DIR)/debug
# The command that builds a profile, and the directory of its programs.
build_of = $(if $(filter dev,$1),$(DEV_BUILD),$(if $(filter quick,$1),$(WITH_ROCKSDB)) cargo build --profile $1 --workspace)
dir_of = $(CARGO_TARGET_DIR)/$(patsubst dev,debug,$1)
# `make up` and the demos optimise only a little, to start sooner. With UP_PROFILE=dev they use the programs of `make test`,
# and with UP_PROFILE=release those of `make build`.
UP_PROFILE ?= quick
UP_BUILD = $(call build_of,$(UP_PROFILE))
UP_DIR = $(call dir_of,$(UP_PROFILE))
FUZZ_PROFILE ?= release
# The test harness and the child program that it starts.
CHAOS := --bin stratavore-chaos --bin stratavore-probe
# Options of `stratavore-chaos trial`, for `make chaos`.
CHAOS_FLAGS ?=
UP := --nodes 3 --agents 2
# For example UP_FLAGS="--with-postgres --with-rabbitmq".
UP_FLAGS ?=

# Of `make package`. The first must be this machine's.
TARGETS ?= x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu aarch64-apple-darwin

SIM_FROM ?= 1
SIM_TO ?= 20001
SUITE = $(DEV) "$(DEV_DIR)/stratavore-suite" run --strictness $(if $(STRATAVORE_ALL_TESTS),ci,local)
SELECTION = $(if $(AREA),--area '$(AREA)') $(if $(ONLY),--only '$(ONLY)')
# Where the output and the times of each test are kept.
RECORDS ?= target/tests
# One test of sessions needs a model of embeddings, which is too large to fetch for the gate.
EMBEDDER = $(if $(findstring sessions,$(AREA))$(filter all,$(AREA)),embedder)
# So are the toolchains and the image of most stacks.
STACKS = $(if $(findstring stacks,$(AREA))$(filter all,$(AREA)),stacks)
# And the database servers that run inside sandboxes.
SERVERS = $(if $(findstring sandbox,$(AREA))$(filter all,$(AREA)),servers)
# And the test runners whose reports we read.
RECORDINGS = $(if $(findstring forge,$(AREA))$(filter all,$(AREA)),recordings)
REPORTS = $(if $(findstring reports,$(AREA))$(filter all,$(AREA)),reports)
# Of `make release-check`. With CHECK_PROFILE=dev, the tests and demos use the programs of `make test`.
CHECK_PROFILE ?= release
RELEASE_CHECK = "$(DEV_DIR)/stratavore-suite" release --records "$(CACHE)/release-check"
# Of `make test-long`.
PARTS := 6
# Of `make fuzz`: all targets, and for each of them this long.
TARGET ?=
SECONDS ?= 10
# Of `make run-daemon` and `make run-cli`: the node's directory.
DEV_NODE ?= target/dev-node
# What those two and `make sim-short` pass to their program.
ARGS ?=

.PHONY: help up down demo demo-budget demo-claude demo-failover demo-forge demo-history demo-inbox demo-install demo-sandbox demo-workflow package build test test-tools test-build test-long chaos record manual site stub page deny doc lint bench sim sim-long mutants fuzz install uninstall packages cargo
.PHONY: release-check release-status test-newest-agents advisories check check-forge lint-python lint-rust sim-short suite optional-tools quick format proto run-cli run-daemon systemd-install test-coverage test-integration

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

packages:
	@chaos/tools/packages.sh build

cargo:
	@command -v cargo >/dev/null || { \
	  echo "error: cargo is missing" >&2; \
	  echo "next: install Rust 1.100 or newer from https://rustup.rs, then make again" >&2; exit 2; }

build: packages cargo ## build the fully optimised programs into target/release
	@echo "building (the first time takes half an hour or more on two cores)" >&2
	@$(RELEASE_BUILD) $(addprefix --bin ,$(PROGRAMS))
	@chaos/tools/link-release.sh "$(CARGO_TARGET_DIR)/release" $(PROGRAMS)

package: cargo ## build archives, .deb and .rpm into dist; CROSS_NODES=1 adds the node for aarch64
	@chaos/tools/packages.sh package && chaos/tools/page.sh install
	@deploy/package/release.sh dist $(TARGETS)

quick: packages cargo
	@echo "building (a first quick build takes 12 to 20 minutes on two slow cores)" >&2
	@$(UP_BUILD) $(addprefix --bin ,$(PROGRAMS))
	@chaos/tools/link-release.sh "$(UP_DIR)" $(PROGRAMS)

# With JSON, `up` gives no advice of its own, so only the demo says what to type next.
up: quick ## build, start a local cluster, run the demo
	@case "$(UP_FLAGS)" in *--with-*) chaos/tools/packages.sh history ;; esac
	@target/release/stratavore up $(UP) $(UP_FLAGS) -o json >/dev/null
	@chaos/demos/shell.sh target/release/stratavore

demo: ## start the demo runner on a local cluster that is up
	@chaos/demos/shell.sh target/release/stratavore

stub: quick ## install Claude Code and build a stand-in for its model, to follow the tutorial without a key
	@chaos/tools/packages.sh npm && chaos/tools/agents.sh claude
	@$(UP_BUILD) --quiet --bin stratavore-stub
	@chaos/tools/link-release.sh "$(UP_DIR)" stratavore-stub

demo-claude: quick ## Claude Code works on your tree, its host dies, it goes on elsewhere, you pull the result; then the same for a task
	@chaos/tools/packages.sh demos && chaos/tools/agents.sh claude
	@$(UP_BUILD) --quiet --bin stratavore-stub
	@chaos/demos/claude.sh target/release/stratavore "$(UP_DIR)/stratavore-stub" "$(CACHE)/agents/bin"

demo-budget: quick ## five projects share three hosts; a budget ends, a limit passes, a session makes room; the bill is compared
	@chaos/tools/packages.sh demos && chaos/tools/agents.sh claude
	@$(UP_BUILD) --quiet --bin stratavore-stub
	@chaos/demos/budget.sh target/release/stratavore "$(UP_DIR)/stratavore-stub" "$(CACHE)/agents/bin"

demo-inbox: quick ## Claude Code asks, and is answered from the command line, the page and a message
	@chaos/tools/packages.sh demos && chaos/tools/agents.sh claude
	@$(UP_BUILD) --quiet --bin stratavore-stub $(CHAOS)
	@chaos/demos/inbox.sh target/release/stratavore "$(UP_DIR)/stratavore-stub" \
	  "$(UP_DIR)/stratavore-chaos" "$(CACHE)/agents/bin"

demo-sandbox: quick ## Claude Code works unattended in a sandbox, tests against a database, finds no key, and outlives its host
	@chaos/tools/packages.sh demos && chaos/tools/packages.sh postgres && chaos/tools/agents.sh claude
	@chaos/tools/stacks.sh docker && chaos/tools/unpack.sh docker-registry || echo "going on without Docker" >&2
	@$(UP_BUILD) --quiet --bin stratavore-stub
	@chaos/demos/sandbox.sh target/release/stratavore "$(UP_DIR)/stratavore-stub" "$(CACHE)/agents/bin" "$(CACHE)"

demo-workflow: quick ## five tasks, one with three attempts, become one branch on hosts that a pool creates, although the leader dies
	@chaos/tools/packages.sh demos && chaos/tools/agents.sh claude
	@$(UP_BUILD) --quiet --bin stratavore-stub
	@chaos/demos/workflow.sh target/release/stratavore "$(UP_DIR)/stratavore-stub" "$(CACHE)/agents/bin"

demo-forge: export PATH := $(CACHE)/bin:$(PATH)
demo-forge: quick ## an issue on a private Gitea becomes a merged pull request, through CI, a dead host, a review and a conflict; then evidence exposes a bent test and a regression, and a link opens a preview; KEEP=1 leaves it open
	@chaos/tools/packages.sh demos && chaos/tools/agents.sh claude && chaos/tools/conda.sh gitea
	@$(UP_BUILD) --quiet $(CHAOS)
	@"$(UP_DIR)/stratavore-chaos" forge $(if $(KEEP),--keep)

check-forge: packages cargo ## try the forge client on the scratch repository REPO=URL, with the token in FORGE_TOKEN, and report what differs
	@$(UP_BUILD) --quiet $(CHAOS)
	@"$(UP_DIR)/stratavore-chaos" check-forge "$(REPO)"

demo-install: cargo ## the README's commands make a farm of five bare systems, which is upgraded, lost and restored; needs root
	@test -e dist/SHA256SUMS || $(MAKE) package TARGETS=$(firstword $(TARGETS))
	@chaos/tools/packages.sh test && chaos/tools/agents.sh claude
	@$(DEV_BUILD) --quiet --bin stratavore-stub
	@chaos/demos/install.sh dist "$(DEV_DIR)/stratavore-stub" "$(CACHE)/agents/bin/claude"

demo-failover: quick ## kill nodes, silence and shut down hosts, put a clock wrong, and check what survives
	@chaos/demos/failover.sh target/release/stratavore

demo-history: quick ## launches under dying Postgres and RabbitMQ; then log, tables and messages are compared
	@chaos/tools/packages.sh history
	@$(UP_BUILD) $(CHAOS)
	@chaos/demos/history.sh target/release/stratavore "$(UP_DIR)/stratavore-chaos"

down: ## stop the local cluster and its runners
	@test -x target/release/stratavore || { echo "error: nothing is built here" >&2; echo "next: make up" >&2; exit 2; }
	@target/release/stratavore down

test test-long test-newest-agents test-tools optional-tools: export PATH := $(CACHE)/bin:$(PATH)

test-tools: packages cargo ## install all that the tests need, or print the commands that do
	@chaos/tools/nextest.sh
	@chaos/tools/install.sh required $(EMBEDDER) $(STACKS) $(SERVERS) $(REPORTS) $(RECORDINGS)

optional-tools: packages cargo
	@chaos/tools/nextest.sh
	@chaos/tools/install.sh optional $(EMBEDDER) $(STACKS) $(SERVERS) $(REPORTS) $(RECORDINGS)

test-build: packages cargo
	@$(DEV_BUILD) --bins --tests

# It builds the selected tests, and the programs that they start.
suite: packages cargo
	@$(DEV_BUILD) --bin stratavore-suite

check: packages cargo ## check formatting, types and clippy's lints, without linking or running anything
	@cargo fmt --all --check
	@$(if $(HAS_CLIPPY),,echo "warning: clippy is not installed, so its lints are not checked" >&2)
	@$(DEV) chaos/tools/deny-warnings.sh cargo check $(WORKSPACE) --all-targets --keep-going

test: optional-tools suite ## the gate; AREA=forge for all tests of an area, ONLY=kill_tree for tests by name
	@$(SUITE) --records "$(RECORDS)" $(SELECTION)

test-long: export STRATAVORE_SURVIVAL_ROUNDS ?= 10
test-long: export PROPTEST_CASES ?= 500
test-long: export STRATAVORE_LONG := 1
test-long: AREA = all
# openraft looks over its own state, too, which is too slow for every day.
test-long: LONG_BUILD := --config profile.dev.package.validit.debug-assertions=true
test-long: optional-tools suite ## all areas, with more rounds and cases; PART=1 to 6 for a sixth, or AREA and ONLY as above
	@$(SUITE) --records "$(RECORDS)" $(SELECTION) $(if $(PART),--partition slice:$(PART)/$(PARTS)) --profile long -- $(LONG_BUILD)
ifeq ($(AREA)$(ONLY)$(filter-out 1,$(PART)),)
	@$(MAKE) doc
	@$(MAKE) test-newest-agents RECORDS="$(RECORDS)/newest"
endif

test-newest-agents: optional-tools suite ## test the adapters and the prices with the newest release of each coding agent
	@chaos/tools/agents.sh --newest
	@STRATAVORE_AGENTS_DIR=$(CACHE)/agents-newest/bin $(SUITE) --records "$(RECORDS)" --only 'binary(agents) + test(the_bill_equals_the_cost_that_claude_code_reports)'

release-check: export UP_PROFILE = $(CHECK_PROFILE)
release-check: export FUZZ_PROFILE = $(CHECK_PROFILE)
release-check: suite ## run all that a release must pass, with optimised programs; it resumes; PART=forge,sim for some
	@$(call build_of,$(CHECK_PROFILE)) --bins
	@$(if $(filter release,$(CHECK_PROFILE)),STRATAVORE_CHAOS_BIN_DIR="$(call dir_of,release)") $(RELEASE_CHECK) check --profile $(CHECK_PROFILE) $(PART)

release-status: suite ## print the results that release-check has recorded
	@$(RELEASE_CHECK) status

chaos: build ## sessions, workflows, a pool and pull requests under overlapping faults, judged from outside; needs root; options in CHAOS_FLAGS
	@chaos/tools/packages.sh chaos && chaos/tools/conda.sh gitea
	@$(RELEASE_BUILD) $(CHAOS) --bin stratavore-scripted
	@"$(CARGO_TARGET_DIR)/release/stratavore-chaos" trial $(CHAOS_FLAGS)

record: packages cargo ## keep what a release promises and stores, for the tests of later ones: make record RELEASE=0.7.0
	@chaos/tools/packages.sh test && chaos/tools/github.sh
	$(DEV_BUILD) --bins
	"$(DEV_DIR)/stratavore-chaos" record --programs "$(DEV_DIR)" chaos/releases/$(or $(RELEASE),$(error RELEASE is missing))
	STRATAVORE_RECORD_PROJECT_FILES=1 $(MAKE) test ONLY=sim/project_files::

# The tests in manual::text write nothing, and would judge the pages before they are written.
manual: ## write the manual's lists, its examples' output and the page's types; ONLY='test(/^manual::lists::/)' for the lists alone
	STRATAVORE_WRITE_MANUAL=1 $(MAKE) test ONLY='$(or $(ONLY),test(/^manual::/) - test(/^manual::text::/) + test(/::page_types::/))'

site: ## build the manual as a site with search into target/site, and check its links
	@chaos/tools/site.sh

page: ## build the web page into node/ui/dist, after a change of its sources
	@chaos/tools/packages.sh npm
	chaos/tools/page.sh build

deny: cargo ## check the licences, bans and sources of the dependencies
	@chaos/tools/deny.sh licenses bans sources

advisories: cargo ## check the dependencies against RustSec's advisories, which it downloads
	@chaos/tools/deny.sh advisories

doc: cargo ## build the documentation of the code, and fail on a broken link in it
	$(WITH_ROCKSDB) RUSTDOCFLAGS='-Dwarnings -Arustdoc::private_intra_doc_links' cargo doc --workspace --lib --no-deps --keep-going

lint-python: CONDA_SCRIPT := agent/src/isolation/setup/tools/conda_install.py
lint-python:
	@chaos/tools/venv.sh ruff && chaos/tools/venv.sh mypy
	"$(CACHE)/ruff/bin/ruff" check --quiet --no-cache chaos/forge chaos/tools/site $(CONDA_SCRIPT)
	"$(CACHE)/ruff/bin/ruff" format --diff --quiet --no-cache --line-length 120 chaos/tools/site $(CONDA_SCRIPT)
	"$(CACHE)/mypy/bin/mypy" --strict --no-error-summary --cache-dir "$(CACHE)/mypy/cache" chaos/tools/site
	"$(CACHE)/mypy/bin/mypy" --strict --no-error-summary --cache-dir "$(CACHE)/mypy/cache" --ignore-missing-imports $(CONDA_SCRIPT)

lint-rust: packages cargo
	@test -n "$(HAS_CLIPPY)" || { echo "error: clippy is missing" >&2; echo "next: rustup component add clippy" >&2; exit 2; }
	@$(DEV) chaos/tools/deny-warnings.sh cargo build $(WORKSPACE) --lib --bins --tests --examples --keep-going

lint: packages cargo deny lint-python site ## format and lints
	chaos/tools/toolchain.sh cargo fmt --all --check
	@chaos/tools/packages.sh npm
	chaos/tools/page.sh lint
	chaos/tools/toolchain.sh $(MAKE) lint-rust

bench: export PATH := $(CACHE)/bin:$(PATH)
bench: build ## figures as lines of "name value unit", beside etcd's; ONLY="fleet events" for some
	@chaos/tools/packages.sh bench || echo "going on without those" >&2
	@chaos/tools/unpack.sh etcd etcd-server || echo "going on without etcd" >&2
	@chaos/tools/unpack.sh docker-registry && chaos/tools/stacks.sh docker || echo "going on without Docker" >&2
	@chaos/tools/agents.sh claude && chaos/tools/github.sh
	@chaos/tools/channel.sh servers || echo "going on without database servers" >&2
	@$(RELEASE_BUILD) $(CHAOS) --bin stratavore-sim
	@"$(CARGO_TARGET_DIR)/release/stratavore-chaos" bench $(addprefix --only ,$(ONLY))

sim: packages cargo ## play 500 seeds of the simulation, two days of steady load and a year of budgets, and say what was tried
	@$(RELEASE_BUILD) --bin stratavore-sim
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" --seeds 1..501
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" steady
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" spending --seeds 1..501
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" sessions --seeds 1..2001
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" store --seeds 1..501
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" pulls --seeds 1..501
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" workflows --seeds 1..2001

sim-short: packages cargo ## play 20 seeds with the build of the tests, or others: make sim-short ARGS="sessions --seeds 1..50"
	@$(DEV_BUILD) --bin stratavore-sim
	@"$(DEV_DIR)/stratavore-sim" $(or $(ARGS),--seeds 1..21)

mutants: packages cargo ## make mistakes on purpose, and see which seed notices each
	@$(RELEASE_BUILD) --bin stratavore-sim --features stratavore-sim/mutants
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" mutants

sim-long: packages cargo ## play seeds up to 20,000; go on with make sim-long SIM_FROM=N
	@$(RELEASE_BUILD) --bin stratavore-sim
	@"$(CARGO_TARGET_DIR)/release/stratavore-sim" --seeds $(SIM_FROM)..$(SIM_TO)

fuzz: cargo ## give every reader of foreign bytes what nobody would write; make fuzz TARGET=frame SECONDS=600
	@$(call build_of,$(FUZZ_PROFILE)) --bin stratavore-sim
	@"$(call dir_of,$(FUZZ_PROFILE))/stratavore-sim" fuzz $(TARGET) --seconds $(SECONDS)

install: ## install what build made under PREFIX, as root with systemd units; ISOLATION=user keeps colleagues apart
	@deploy/install.sh install "$(PREFIX)" $(PROGRAMS)

uninstall: ## remove what install put there
	@deploy/install.sh uninstall "$(PREFIX)" $(PROGRAMS)

# The names that the predecessor's Makefile had.

systemd-install: install ## the same as install

test-integration: ## the tests of the real programs alone
	$(MAKE) test ONLY='package(stratavore-chaos) & kind(test)'

# The tests of the real programs give them an empty environment and kill them, so those would leave no counts.
test-coverage: packages cargo ## which lines the unit tests reach; ARGS=--html for pages
	$(WITH_ROCKSDB) chaos/tools/coverage.sh --workspace --lib $(ARGS)

format: cargo ## format the Rust code
	chaos/tools/toolchain.sh cargo fmt --all

proto: packages cargo ## generate the code of the .proto files, as every build does
	cargo build -p stratavore-proto

run-daemon: packages cargo ## run a debug build of one node in the foreground, on loopback, with its data in target/dev-node
	@$(DEV_BUILD) --bin stratavored
	@test -e "$(DEV_NODE)/admin.yaml" || "$(DEV_DIR)/stratavored" init --data-dir "$(DEV_NODE)" --advertise 127.0.0.1 $(ARGS)
	"$(DEV_DIR)/stratavored" run --data-dir "$(DEV_NODE)" $(ARGS)

run-cli: packages cargo ## run a debug build of the command line against that node: make run-cli ARGS=hosts
	@test -e "$(DEV_NODE)/admin.yaml" || { echo "error: there is no node in $(DEV_NODE)" >&2; echo "next: make run-daemon" >&2; exit 2; }
	@$(DEV_BUILD) --quiet --bin stratavore
	@"$(DEV_DIR)/stratavore" --context "$(DEV_NODE)/admin.yaml" $(or $(ARGS),status)
