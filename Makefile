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
CONTAINER_ENGINE ?= $(if $(shell command -v docker),docker,podman)
# The compiler spends over a tenth of its time in malloc and in page faults, which larger caches and pages reduce.
MALLOC := glibc.malloc.tcache_count=4000:glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864
# For a terminal SwiftPM passes another flag, and would recompile everything that was built for a file or a pipe.
# Line tables are enough for a symbolic backtrace, and compile faster than full debug information.
SWIFT_BUILD := TERM=dumb GLIBC_TUNABLES=$(MALLOC) swift build -c release -Xswiftc -gline-tables-only
# Run-time checks for overlapping accesses cost a tenth of an append, so only the development build has them.
# The error messages of C libraries name their sources, and would otherwise contain this directory.
# The compiler's hashing and self-checks cost 4% of a first build and do not change its output.
RELEASE := $(SWIFT_BUILD) --static-swift-stdlib -Xswiftc -enforce-exclusivity=unchecked -Xcc -ffile-prefix-map=$(CURDIR)=. \
  $(addprefix -Xswiftc -Xfrontend -Xswiftc ,-disable-incremental-llvm-codegen -disable-llvm-verify -sil-verify-none)
# Package.swift leaves Millrace's own modules unoptimized for MILLRACE_DEV (docs/design/server.md). The dependencies keep their assertions.
# The compiler writes macro expansions to a fixed folder in TMPDIR, or into the checkout if another user owns that folder.
DEV := mkdir -p .build/dev/tmp && TMPDIR="$(CURDIR)/.build/dev/tmp" MILLRACE_DEV=1 $(SWIFT_BUILD) --scratch-path .build/dev \
  $(addprefix -Xswiftc ,-assert-config Debug -index-ignore-system-modules -use-ld=lld -Xfrontend -disable-llvm-verify)
MILLRACE := .build/release/millrace
SERVE = mkdir -p .connectors/types && exec deploy/packages/with-connectors --prepare scripts/default-connectors.sh \
  .connectors/types $(1) serve --data $(DATA) --listen $(LISTEN)

ifeq ($(origin TEST),command line)
ifneq ($(filter test test-ci test-long,$(MAKECMDGOALS)),)
$(error This target does not take TEST. Use `make test-one TEST=...`, with MILLRACE_LONG=1 for a long test)
endif
endif

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## Install the Debian packages needed to build
	@scripts/deps.sh build

deps-python:
	@scripts/deps.sh python

deps-test: ## Install the Debian packages and the Python environment that `make test` needs
	@scripts/deps.sh test

deps-ci: ## Also install the browser, the linters and the other tools of `make test-ci`
	@scripts/deps.sh ci

build: deps ## Build the release binary, .build/release/millrace
	@[ -x $(MILLRACE) ] || echo "Building Millrace and its dependencies. The first build takes about 13 minutes on two cores."
	$(RELEASE) --product millrace

build-dev: deps ## Build the unoptimized development binary, .build/dev/bin/millrace
	@mkdir -p .build/dev && ln -sfn release .build/dev/bin
	@$(DEV) --product millrace

# With --build-tests, SwiftPM can also compile the tools of ArgumentParser's plugins, which takes over a minute.
build-tests: deps
	@$(DEV) --product millracePackageTests

build-sim-commands: deps
	@$(DEV) --product millrace-sim
	@$(DEV) --product millrace-member-sim

package: build ## Build a Debian package and a tar archive in .build/packages
	@scripts/deps.sh package
	@scripts/package.py

image: package ## Build the container image `millrace` with Docker or Podman
	BUILDAH_FORMAT=docker $(CONTAINER_ENGINE) build -t millrace .

release: build ## Build the packages, image, chart and clients in .build/dist, and publish nothing (TAG=, CONTAINER_ENGINE=, IMAGE_BASE=)
	@scripts/deps.sh release
	@$(if $(filter podman,$(CONTAINER_ENGINE)),scripts/deps.sh images)
	@scripts/build_release.py --engine "$(CONTAINER_ENGINE)" $(if $(TAG),--tag "$(TAG)") $(if $(IMAGE_BASE),--base "$(IMAGE_BASE)")

run: build ## Build and serve on http://127.0.0.1:8420, storing data in ./data (LISTEN=, DATA=)
	$(call SERVE,$(MILLRACE))

dev: build-dev ## Like `make run`, but with the unoptimized build, which recompiles quickly after an edit
	$(call SERVE,.build/dev/bin/millrace)

cluster: build ## Run three nodes and three NATS servers locally until Ctrl-C (DATA=DIR keeps their data)
	@scripts/deps.sh cluster
	@python3 scripts/cluster.py $(if $(filter-out file,$(origin DATA)),--data $(DATA))

test: deps-python ## Test every feature against the unoptimized server, and run the Swift tests and the simulators
	@scripts/tests.py

test-ci: deps-python ## Run the other required checks: lint, and the tests that need the optimized binary, a browser or root
	@scripts/tests.py --ci

test-one: deps-python ## Run the tests whose name or path contains TEST, for example TEST=test_pull
	@scripts/tests.py --only="$$TEST"

test-changed: deps-python ## Run the tests affected by this branch (SINCE=HEAD for uncommitted changes only)
	@scripts/tests.py --changed $(SINCE)

test-often: deps-python ## Find flaky tests by repeating them under CPU load (TIMES=20; takes hours without TEST=)
	@scripts/tests.py --times $(TIMES) $(if $(TEST),--only="$$TEST")

test-long: deps-python ## Run the long suite, which takes hours, or some of its parts (PART="faults sql")
	@scripts/tests.py --long $(PART)

sim: deps ## Run the deterministic simulator (SEED=42, SEEDS=1, CLUSTER=1, POOLS=1, RELOCATIONS=1, TIERED=1, OWNERS=1, ERASURE=1, TURNS=, BUG=, VERBOSE=1)
	$(RELEASE) --product millrace-sim
	.build/release/millrace-sim --seed $(SEED) --seeds $(SEEDS) $(if $(TURNS),--turns $(TURNS)) \
	  $(if $(BUG),--bug $(BUG)) $(if $(DAMAGE),--damage $(DAMAGE)) $(if $(VERBOSE),--verbose) $(if $(CLUSTER),--cluster) $(if $(POOLS),--pools) \
	  $(if $(TIERED),--tiered) $(if $(OWNERS),--owners) $(if $(RELOCATIONS),--relocations) $(if $(ERASURE),--erasure)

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

lint: deps-ci ## Run ruff, mypy, shellcheck, tsc and ESLint on all files except those in scripts/lint-exempt.txt
	.venv/bin/python scripts/lint.py

fmt: ## Format the Swift sources
	scripts/fmt.sh

api: deps-ci build ## Check openapi.yaml against the code and a running server
	.venv/bin/python -m pytest -q Tests/AcceptanceTests/api/test_openapi.py Tests/AcceptanceTests/api/test_contract.py

api-long: deps-ci build ## Test the server for ten minutes with new random requests generated from openapi.yaml
	.venv/bin/python scripts/contract.py --seconds 600

faults: deps-ci build ## Inject process, network and disk faults into a loaded cluster (SEED=42, TEST=plans, SECONDS=600)
	MILLRACE_LONG=1 SEED=$(SEED) FAULTS_SECONDS=$(SECONDS) .venv/bin/python -m pytest -q -rP --durations=0 Tests/faults $(if $(TEST),-k "$(TEST)")

upgrade-test: deps-ci build ## Upgrade a loaded cluster node by node from the last release, and roll it back (BEFORE=0.4.0, or a commit)
	before=$$(scripts/releases.py $(or $(BEFORE),0.4.0)) && MILLRACE_LONG=1 MILLRACE_BEFORE=$$before \
	  .venv/bin/python -m pytest -q -rfEPs --durations=0 \
	  $$(grep -rlE --include='test_*.py' 'MILLRACE_BEFORE|support.earlier_release' Tests/AcceptanceTests | sort)

transport-matrix: deps-ci build ## Run the same requests over every kind of connection (SEED=42, SEEDS=1; LONG=1 adds proxies and slow readers)
	$(if $(LONG),@scripts/deps.sh proxies)
	SEED=$(SEED) SEEDS=$(SEEDS) $(if $(LONG),MILLRACE_LONG=1) .venv/bin/python -m pytest -q -rfEs -n 4 \
	  Tests/AcceptanceTests/transport $(if $(TEST),-k "$(TEST)")

composition: deps-ci build ## Check a random graph of resources under faults, or under operator actions with OPERATIONS=1 (SEED=42, SEEDS=1, CLUSTER=1, ROUNDS=, JOBS=3, BEFORE=)
	$(if $(BEFORE),before=$$(scripts/releases.py $(BEFORE)) && MILLRACE_BEFORE=$$before) \
	  SEED=$(SEED) SEEDS=$(SEEDS) COMPOSITION_ROUNDS=$(ROUNDS) .venv/bin/python -m pytest -q -rfE -n $(or $(JOBS),3) \
	  --maxschedchunk 1 Tests/AcceptanceTests/composition/test_$(if $(OPERATIONS),operations,composition).py \
	  -k $(if $(CLUSTER),test_three_nodes,test_one_server)

ageing: deps-ci build ## Run an application through a simulated year, and fail if the server grows with its age (SEED=42, CLUSTER=1)
	MILLRACE_LONG=1 SEED=$(SEED) .venv/bin/python -m pytest -q -s Tests/AcceptanceTests/ageing/test_ageing.py \
	  -k test_a_year_on_$(if $(CLUSTER),three_nodes,one_server)

# The ageing tests are left out, because a real service rejects requests that are signed with a future date.
tier-test: deps-ci build ## Run the bucket tests against real MinIO and SeaweedFS; needs micromamba (S3=minio, TEST=)
	for service in $(or $(S3),minio seaweedfs); do \
	  MILLRACE_TEST_S3=$$service .venv/bin/python -m pytest -q -rfE -p xdist -n 2 $(if $(TEST),-k "$(TEST)") \
	    $$(grep -rlE --include='test_*.py' --exclude-dir=ageing 'def .*\bbucket[,):]' Tests/AcceptanceTests | sort) || exit; \
	done

round-trip: deps-ci build ## Append random batches and read them back in every format (SEED=42, SECONDS=60, CLUSTER=1, TIERED=1)
	PYTHONPATH=Tests/AcceptanceTests .venv/bin/python -m support.round_trip --seed $(SEED) --seconds $(SECONDS) $(if $(CLUSTER),--cluster) $(if $(TIERED),--tiered)

soak: deps-ci build ## Send random requests to every route and check for resource leaks (SEED=42, SECONDS=60)
	PYTHONPATH=Tests/AcceptanceTests .venv/bin/python -m support.soak --seed $(SEED) --seconds $(SECONDS)

member-long: deps-ci build ## Run the long membership tests with real processes
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests/membership

connectors-long: deps-ci build ## Run all connector tests, including third-party connectors that take minutes to install
	scripts/connectors.sh whole
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests -k test_connector

fuzz: deps ## Run each fuzz target for FUZZ_SECONDS=600
	fuzz/run.sh $(FUZZ_SECONDS)

pictures: deps-ci build ## Regenerate the console screenshots in docs/pictures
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

.PHONY: deps-ci build-dev build-tests build-sim-commands dev test-ci
.PHONY: help deps deps-python deps-test build package image release run cluster test test-one test-changed test-often \
  test-long sim member-sim simulators simulations tidy fmt api api-long faults upgrade-test round-trip soak member-long \
  connectors-long lint transport-matrix composition ageing tier-test fuzz pictures bench demo demo-connectors
