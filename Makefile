# Run `make` to list the targets. They need Debian 12 with Swift 6.3 and install their other dependencies.
.DEFAULT_GOAL := help
SHELL := /bin/bash
LISTEN ?= 127.0.0.1:8420
DATA ?= ./data
SEED ?= 42
FUZZ_SECONDS ?= 600
SEEDS ?= 1
SECONDS ?= 60
TIMES ?= 20
# Debug builds check at run time that no two accesses to a variable overlap; in a release that is a tenth of an append.
# What C libraries say of failures names their sources, and would name this directory.
# For terminals SwiftPM passes another flag, and would compile everything again that was built for a file or a pipe.
# Line tables are enough for a symbolic backtrace, and compile faster than full debug information.
# The compiler spends over a tenth of its time in malloc and in page faults, which larger caches and pages reduce.
MALLOC := glibc.malloc.tcache_count=4000:glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864
RELEASE := TERM=dumb GLIBC_TUNABLES=$(MALLOC) swift build -c release --static-swift-stdlib -Xswiftc -enforce-exclusivity=unchecked \
  -Xswiftc -gline-tables-only -Xcc -ffile-prefix-map=$(CURDIR)=.
MILLRACE := .build/release/millrace
OLDER = .build/older/$(BEFORE)

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## Install the Debian packages needed to build
	@scripts/deps.sh build

deps-python:
	@scripts/deps.sh python

deps-test: ## Install the Debian packages and the Python environment needed to test
	@scripts/deps.sh test

build: deps ## Build the release binary, .build/release/millrace
	@[ -x $(MILLRACE) ] || echo "Building Millrace and its dependencies. The first build takes about 14 minutes on two cores."
	$(RELEASE) --product millrace

package: build ## Build a Debian package and a tar archive in .build/packages
	@scripts/deps.sh package
	@scripts/package.py

image: package ## Build the container image `millrace` with Docker or Podman
	BUILDAH_FORMAT=docker $(firstword $(shell command -v docker podman) docker) build -t millrace .

run: build ## Build and serve on http://127.0.0.1:8420, storing data in ./data (LISTEN=, DATA=)
	@mkdir -p .connectors/types
	deploy/packages/with-connectors .connectors/types $(MILLRACE) serve --data $(DATA) --listen $(LISTEN)

cluster: build ## Run three nodes and three NATS servers locally until Ctrl-C (DATA=DIR keeps their data)
	@scripts/deps.sh cluster
	@python3 scripts/cluster.py $(if $(filter-out file,$(origin DATA)),--data $(DATA))

test: deps-python ## Run all required tests and checks; on a fresh clone, most of the time goes to building
	@scripts/tests.py

test-one: deps-python ## Run the tests whose name or file contains TEST, for example TEST=test_pull
	@scripts/tests.py --only "$(TEST)"

test-changed: deps-python ## Run the tests affected by this branch (SINCE=HEAD for uncommitted changes only)
	@scripts/tests.py --changed $(SINCE)

test-often: deps-python ## Find flaky tests by repeating them under CPU load (TIMES=20; takes hours without TEST=)
	@scripts/tests.py --times $(TIMES) $(if $(TEST),--only "$(TEST)")

test-long: deps-python ## Run the long suite, which adds fault injection, soak and compatibility tests (over an hour)
	@scripts/tests.py --long

sim: deps ## Run the deterministic simulator (SEED=42, SEEDS=1, CLUSTER=1, POOLS=1, TIERED=1, TURNS=, BUG=, VERBOSE=1)
	$(RELEASE) --product millrace-sim
	.build/release/millrace-sim --seed $(SEED) --seeds $(SEEDS) $(if $(TURNS),--turns $(TURNS)) \
	  $(if $(BUG),--bug $(BUG)) $(if $(DAMAGE),--damage $(DAMAGE)) $(if $(VERBOSE),--verbose) $(if $(CLUSTER),--cluster) $(if $(POOLS),--pools) \
	  $(if $(TIERED),--tiered)

simulators: deps
	$(RELEASE) --product millrace-sim
	$(RELEASE) --product millrace-member-sim

simulations: simulators ## Run both simulators with many seeds and every injected bug, and check determinism
	python3 Tests/simulations.py

member-sim: deps ## Run the membership simulator (SEED=42, SEEDS=1, N=1000, BUG=, VERBOSE=1, LIFEGUARD=plot.svg)
	$(RELEASE) --product millrace-member-sim
	.build/release/millrace-member-sim --seed $(SEED) --seeds $(SEEDS) $(if $(N),--members $(N)) \
	  $(if $(BUG),--bug $(BUG)) $(if $(VERBOSE),--verbose) $(if $(LIFEGUARD),--lifeguard $(LIFEGUARD)) \
	  $(if $(FORGETTING),--forgetting)

tidy: ## Check source conventions: module imports, size limits, banned APIs and links
	python3 Tests/test_tidy.py
	python3 Tests/tidy.py

lint: deps-test ## Run ruff, mypy, shellcheck, tsc and ESLint on all files except those in scripts/lint-exempt.txt
	.venv/bin/python scripts/lint.py

fmt: ## Format the Swift sources
	scripts/fmt.sh

api: deps-test build ## Check openapi.yaml against the code and a running server
	.venv/bin/python -m pytest -q Tests/AcceptanceTests/test_openapi.py Tests/AcceptanceTests/test_contract.py

api-long: deps-test build ## Test the server for ten minutes with new random requests generated from openapi.yaml
	.venv/bin/python scripts/contract.py --seconds 600

faults: deps-test build ## Inject process, network and disk faults into a loaded cluster (SEED=42, TEST=plans, SECONDS=600)
	MILLRACE_LONG=1 SEED=$(SEED) FAULTS_SECONDS=$(SECONDS) .venv/bin/python -m pytest -q -rP --durations=0 Tests/faults $(if $(TEST),-k "$(TEST)")

upgrade-test: deps-test build ## Upgrade a loaded cluster from an older commit and roll it back (BEFORE=d647a56)
	@[ -n "$(BEFORE)" ] || { echo "BEFORE must name the commit to upgrade from, for example: make upgrade-test BEFORE=d647a56"; exit 64; }
	git worktree prune
	[ -e $(OLDER) ] || git worktree add --detach $(OLDER) $(BEFORE)
	$(MAKE) -C $(OLDER) build
	MILLRACE_LONG=1 MILLRACE_BEFORE=$(OLDER)/$(MILLRACE) .venv/bin/python -m pytest -q -rP --durations=0 \
	  Tests/AcceptanceTests/cluster/test_upgrade.py Tests/AcceptanceTests/sql/test_feature_gate.py \
	  Tests/AcceptanceTests/cluster/test_pool_upgrade.py \
	  Tests/AcceptanceTests/test_erasure_storage.py::test_an_earlier_release_refuses_a_store_with_placeholders

compat-test: deps-test $(if $(BINARY),,build) ## Compare behaviour and the Swift API with the last release (TEST=test_read, BINARY=, BASELINE=2cacb39)
	.venv/bin/python scripts/compat/compare.py $(if $(BASELINE),--baseline $(BASELINE)) \
	  $(if $(BINARY),--binary "$(BINARY)" --only tests) $(TEST)

transport-matrix: deps-test build ## Run the same requests over every kind of connection (SEED=42, SEEDS=1; LONG=1 adds proxies and slow readers)
	$(if $(LONG),@scripts/deps.sh proxies)
	SEED=$(SEED) SEEDS=$(SEEDS) $(if $(LONG),MILLRACE_LONG=1) .venv/bin/python -m pytest -q -rfEs -n 4 \
	  Tests/AcceptanceTests/transport $(if $(TEST),-k "$(TEST)")

composition: deps-test build ## Check a random graph of resources under faults (SEED=42, SEEDS=1, CLUSTER=1, ROUNDS=, JOBS=3 seeds at a time)
	SEED=$(SEED) SEEDS=$(SEEDS) COMPOSITION_ROUNDS=$(ROUNDS) .venv/bin/python -m pytest -q -rfE -n $(or $(JOBS),3) \
	  --maxschedchunk 1 Tests/AcceptanceTests/composition -k $(if $(CLUSTER),test_three_nodes,test_one_server)

tier-test: deps-test build ## Run the bucket tests against real MinIO and SeaweedFS; needs micromamba (S3=minio, TEST=)
	for service in $(or $(S3),minio seaweedfs); do \
	  MILLRACE_TEST_S3=$$service .venv/bin/python -m pytest -q -rfE -n 2 $(if $(TEST),-k "$(TEST)") \
	    $$(grep -rlE --include='test_*.py' 'def .*\bbucket[,):]' Tests/AcceptanceTests | sort) || exit; \
	done

round-trip: deps-test build ## Append random batches and read them back in every format (SEED=42, SECONDS=60, CLUSTER=1, TIERED=1)
	.venv/bin/python Tests/AcceptanceTests/round_trip.py --seed $(SEED) --seconds $(SECONDS) $(if $(CLUSTER),--cluster) $(if $(TIERED),--tiered)

soak: deps-test build ## Send random requests to every route and check for resource leaks (SEED=42, SECONDS=60)
	.venv/bin/python Tests/AcceptanceTests/soak.py --seed $(SEED) --seconds $(SECONDS)

member-long: deps-test build ## Run the long membership tests with real processes
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests -k test_member

connectors-long: deps-test build ## Run all connector tests, including third-party connectors that take minutes to install
	scripts/connectors.sh whole
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests -k test_connector

fuzz: deps ## Run each fuzz target for FUZZ_SECONDS=600
	fuzz/run.sh $(FUZZ_SECONDS)

pictures: deps-test build ## Regenerate the console screenshots in docs/pictures
	@scripts/deps.sh pictures
	.venv/bin/python scripts/pictures.py

bench: deps ## Benchmark Millrace against comparable systems (see bench/README.md)
	bench/run.sh all

demo: build ## Send this machine's package index through a stream, read it back and compare
	python3 scripts/demo.py $(DEMO)

demo-connectors: build ## Load PostgreSQL through a stream, and keep a live total of a changing table (DEMO=--kill crashes the server midway)
	@scripts/deps.sh connectors
	@scripts/connectors.sh airbyte-source-faker millrace-connectors
	.connectors/millrace-connectors/bin/python scripts/demo-connectors.py $(DEMO)

.PHONY: help deps deps-python deps-test build package image run cluster test test-one test-changed test-often \
  test-long sim member-sim simulators simulations tidy fmt api api-long faults upgrade-test round-trip soak member-long \
  connectors-long lint compat-test transport-matrix composition tier-test fuzz pictures bench demo demo-connectors
