# Everything one does with the sources; `make` alone lists it. Debian 12 with Swift 6.3 is enough: the rest is fetched.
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
RELEASE := TERM=dumb swift build -c release --static-swift-stdlib -Xswiftc -enforce-exclusivity=unchecked \
  -Xcc -ffile-prefix-map=$(CURDIR)=.
MILLRACE := .build/release/millrace
OLDER = .build/older/$(BEFORE)

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## the Debian packages that building needs
	@scripts/deps.sh build

deps-python:
	@scripts/deps.sh python

deps-test: ## and those that testing needs, with a Python venv
	@scripts/deps.sh test

build: deps ## the release build: .build/release/millrace
	@[ -x $(MILLRACE) ] || echo "Building Millrace and what it is made of; the first time takes a few minutes."
	$(RELEASE) --product millrace

package: build ## a Debian package and an archive of the release build, in .build/packages
	@scripts/deps.sh package
	@scripts/package.py

image: package ## a container's image of it, by docker or podman: `millrace`
	BUILDAH_FORMAT=docker $(firstword $(shell command -v docker podman) docker) build -t millrace .

run: build ## build and serve on http://127.0.0.1:8420 with ./data
	$(MILLRACE) serve --data $(DATA) --listen $(LISTEN)

cluster: build ## three NATS servers and three nodes on this machine, until Ctrl-C; DATA= keeps what they have
	@scripts/deps.sh cluster
	@python3 scripts/cluster.py $(if $(filter-out file,$(origin DATA)),--data $(DATA))

test: deps-python ## everything that must pass; on a fresh clone most of the time is building
	@scripts/tests.py

test-one: deps-python ## the tests whose name or file holds a text: TEST="a watch tells", TEST=test_pull
	@scripts/tests.py --only "$(TEST)"

test-changed: deps-python ## the tests of what this branch changes; SINCE=HEAD for what is not committed
	@scripts/tests.py --changed $(SINCE)

test-often: deps-python ## what fails by chance: TIMES=20 rounds on a busy machine, of all tests (hours) or of TEST=
	@scripts/tests.py --times $(TIMES) $(if $(TEST),--only "$(TEST)")

test-long: deps-python ## also planted bugs, whole fault plans and soaks: an hour
	@scripts/tests.py --long

sim: deps ## the simulator: SEED=42, or SEEDS=1000 from there on; CLUSTER=1, TURNS=, BUG=, VERBOSE=1 (docs/contributing.md)
	$(RELEASE) --product millrace-sim
	.build/release/millrace-sim --seed $(SEED) --seeds $(SEEDS) $(if $(TURNS),--turns $(TURNS)) \
	  $(if $(BUG),--bug $(BUG)) $(if $(DAMAGE),--damage $(DAMAGE)) $(if $(VERBOSE),--verbose) $(if $(CLUSTER),--cluster)

simulators: deps
	$(RELEASE) --product millrace-sim
	$(RELEASE) --product millrace-member-sim

simulations: simulators ## both simulators at length: many seeds, every planted bug, the same in every process
	python3 Tests/simulations.py

member-sim: deps ## the membership's: SEED=42, SEEDS=, N=1000, BUG=, VERBOSE=1, LIFEGUARD=plot.svg (docs/contributing.md)
	$(RELEASE) --product millrace-member-sim
	.build/release/millrace-member-sim --seed $(SEED) --seeds $(SEEDS) $(if $(N),--members $(N)) \
	  $(if $(BUG),--bug $(BUG)) $(if $(VERBOSE),--verbose) $(if $(LIFEGUARD),--lifeguard $(LIFEGUARD)) \
	  $(if $(FORGETTING),--forgetting)

tidy: ## what the sources promise beside compiling
	python3 Tests/test_tidy.py
	python3 Tests/tidy.py

fmt: ## format the Swift sources
	scripts/fmt.sh

api: deps-test build ## openapi.yaml against the code and the running server
	.venv/bin/python -m pytest -q Tests/AcceptanceTests/test_openapi.py Tests/AcceptanceTests/test_contract.py

api-long: deps-test build ## the same with requests that were not sent before, for ten minutes
	.venv/bin/python scripts/contract.py --seconds 600

faults: deps-test build ## a cluster under load while its processes, links and disks fail; SEED=42, or TEST=plans SECONDS=600
	MILLRACE_LONG=1 SEED=$(SEED) FAULTS_SECONDS=$(SECONDS) .venv/bin/python -m pytest -q -rP --durations=0 Tests/faults $(if $(TEST),-k "$(TEST)")

upgrade-test: deps-test build ## a cluster under load from an older release to this one and back: BEFORE=d647a56, any commit
	@[ -n "$(BEFORE)" ] || { echo "Which commit? As in: make upgrade-test BEFORE=d647a56"; exit 64; }
	git worktree prune
	[ -e $(OLDER) ] || git worktree add --detach $(OLDER) $(BEFORE)
	$(MAKE) -C $(OLDER) build
	MILLRACE_LONG=1 MILLRACE_BEFORE=$(OLDER)/$(MILLRACE) .venv/bin/python -m pytest -q -rP --durations=0 \
	  Tests/AcceptanceTests/cluster/test_upgrade.py

round-trip: deps-test build ## random batches, read back in every form: SEED=42, SECONDS=60 or more, CLUSTER=1
	.venv/bin/python Tests/AcceptanceTests/round_trip.py --seed $(SEED) --seconds $(SECONDS) $(if $(CLUSTER),--cluster)

soak: deps-test build ## random requests of every route, and what grows in the server: SEED=42, SECONDS=60 or hours of them
	.venv/bin/python Tests/AcceptanceTests/soak.py --seed $(SEED) --seconds $(SECONDS)

member-long: deps-test build ## the tests of membership with real processes, whole
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests -k test_member

connectors-long: deps-test build ## the tests of connectors, whole, with those that take minutes to install
	scripts/connectors.sh whole
	MILLRACE_LONG=1 .venv/bin/python -m pytest -q -rP --durations=0 Tests/AcceptanceTests -k test_connector

fuzz: deps ## the fuzzers, FUZZ_SECONDS=600 for each target
	fuzz/run.sh $(FUZZ_SECONDS)

pictures: deps-test build ## the pictures of the console in docs/pictures, anew
	scripts/pictures.py

bench: deps ## ours beside the peers': see bench/README.md
	bench/run.sh all

demo: build ## this machine's package index through a stream, read back and compared
	python3 scripts/demo.py $(DEMO)

demo-connectors: build ## a source that others wrote, a stream, and PostgreSQL; DEMO=--kill ends the server in the middle
	@scripts/deps.sh connectors
	@scripts/connectors.sh airbyte-source-faker millrace-connectors
	.connectors/millrace-connectors/bin/python scripts/demo-connectors.py $(DEMO)

.PHONY: help deps deps-python deps-test build package image run cluster test test-one test-changed test-often \
  test-long sim member-sim simulators simulations tidy fmt api api-long faults upgrade-test round-trip soak member-long \
  connectors-long fuzz pictures bench demo demo-connectors
