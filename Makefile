# Development commands; `make help` lists them. Requires Python 3.14 or newer with venv, git, make, PyPI.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
BENCH := .bench/venv
CONDA_LOCK := deploy/package/conda-$(if $(filter aarch64,$(shell uname -m)),arm64,amd64).lock
SEED ?= 0
SECONDS ?= 600
COUNT ?= 1000
GROUP := all
CHECK_VERSION := -c 'import sys; sys.exit(sys.version_info < (3, 14) and "Python 3.14 or newer is needed (PYTHON=python3.14 make ...)")'

# The folders `dns` and `cli` must not shadow the libraries with the same names.
export PYTHONSAFEPATH := 1
unexport PYTHONPATH
# With this set, every agent that a test starts would recompile all modules, doubling its startup time.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help demo site test test-long compose-test lint docs docs-site bench bench-proxy beside release-check soak incidents package lock clean
.DEFAULT_GOAL := help

help:  ## Show this list
	@sed -nE 's/^([a-z-]+):.*## (.*)/  make \1|\2/p' Makefile | awk -F'|' '{printf "%-20s %s\n", $$1, $$2}'

demo: $(STAMP)  ## Start a local cluster with a mesh and tour it; Ctrl-C stops it (ARGS=-tour exits after the tour)
	@$(BIN)/lictor demo $(ARGS)

site: $(STAMP)  ## Keep the reference site running: secured, shared, old and busy; Ctrl-C stops it
	@PYTHONPATH=tests exec $(BIN)/python -m support.site $(ARGS)

test: $(STAMP)  ## Check format, lint, types and imports, and run the quick tests; needs only what pip installs
	@tests/gate.sh $(BIN) test

test-long: $(STAMP)  ## Run the slower tests: Consul, Envoy, the browser, long simulations (GROUP=core, consul, envoy or browser for a part)
	@tests/gate.sh $(BIN) test-long $(GROUP)

compose-test: $(STAMP)  ## Test the compose files with container kills, address changes and the profile dc2 (needs Docker or root)
	@PYTHONPATH=tests $(BIN)/python -m containers $(ARGS)

lint: $(STAMP)  ## Check format, lint, types and imports only
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/pytest -q -rs tests/registry/ui/test_lint.py

docs: $(STAMP)  ## Regenerate the reference pages: commands, configuration, HTTP API, metrics
	PYTHONPATH=tests $(BIN)/python -m docgen

docs-site: $(STAMP)  ## Build the manual as a site in build/site; `.venv/bin/mkdocs serve` then shows it
	@$(BIN)/pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[docs]'
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build

bench: $(STAMP) $(BENCH)/.installed  ## Run the README's benchmarks beside Consul; fails on a regression (ONLY=writes,bigstate ARGS=--all)
	@tests/acceptance/get_peers.sh || true
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.suite --only "$(ONLY)" $(ARGS)

bench-proxy: $(BENCH)/.installed  ## Benchmark sidecar pairs and the containers' proxy: Lictor, Consul, Envoy and no proxy (needs wrk and root)
	@tests/acceptance/get_peers.sh || true
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.balancing
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.node_proxy
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.run
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.container_calls
	PYTHONPATH=tests $(BENCH)/bin/python -m bench.proxy $(ARGS)

release-check: $(STAMP)  ## Run every fixed scenario that CI does not; resumes unless FRESH=1 (ONLY=part,part)
	@PYTHONPATH=tests exec $(BIN)/python -m long_runs $@ --install --only '$(ONLY)' $(if $(filter-out 0,$(FRESH)),--fresh)

soak: $(STAMP)  ## Run randomized tests: fault injection, fuzzing and crashes (SECONDS=n SEED=n ONLY=part,part)
	@PYTHONPATH=tests exec $(BIN)/python -m long_runs $@ --install --only '$(ONLY)' --seed $(SEED) --seconds $(SECONDS)

incidents: $(STAMP)  ## Simulate operational faults on the reference site (SEED=n COUNT=n ARGS="--jobs 2")
	PYTHONPATH=tests $(BIN)/python -m soak --seed $(SEED) --incidents $(COUNT) $(ARGS)

beside: $(STAMP)  ## Compare Lictor with a real Consul on generated API requests (SEED=n ARGS=--dev)
	@tests/acceptance/get_peers.sh || true
	PYTHONPATH=tests $(BIN)/python -m soak.beside --seed $(SEED) $(ARGS)

package:  ## Build a .deb, an .rpm and a .tar.gz for amd64 and arm64 in dist/; needs micromamba (ARGS=--help)
	$(PYTHON) deploy/package $(ARGS)

lock: $(STAMP)  ## Regenerate requirements.lock and the package's wheels.lock with the newest compatible versions
	rm -rf $(VENV)-lock
	$(PYTHON) -m venv $(VENV)-lock
	$(VENV)-lock/bin/pip install --quiet -e '.[image,dev,docs,bench,bench-proxy,soak,test-uwsgi]'
	$(VENV)-lock/bin/pip freeze --all --exclude pip --exclude-editable --exclude lictor | grep -v '^#' > requirements.lock
	$(VENV)-lock/bin/python -E deploy/package/lock.py
	rm -rf $(VENV)-lock

clean:  ## Remove the virtual environment, caches and build output
	rm -rf $(VENV) $(VENV)-lock build dist .bench .mypy_cache .ruff_cache .pytest_cache .import_linter_cache \
		.hypothesis src/lictor.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# The stamp file skips the install until pyproject.toml or requirements.lock changes.
$(STAMP): pyproject.toml requirements.lock
	@$(PYTHON) $(CHECK_VERSION)
	@echo "Setting up $(VENV)"
	@$(BIN)/python $(CHECK_VERSION) 2>/dev/null || $(PYTHON) -m venv --clear $(VENV)
	@$(BIN)/pip install --quiet --disable-pip-version-check --no-compile -c requirements.lock -e '.[dev]'
	@$(BIN)/python -m compileall -q cli connect dns raft registry src
	@touch $@

# Benchmarks run on the package's Python, which is optimized.
$(BENCH)/.installed: pyproject.toml requirements.lock $(CONDA_LOCK)
	@command -v micromamba >/dev/null || { echo "make bench needs micromamba, to fetch the package's Python" >&2; exit 1; }
	@echo "Setting up $(BENCH)"
	@rm -rf $(BENCH) $(BENCH)-python
	@micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(CURDIR)/$(BENCH)-python \
		$$(grep -v '^#' $(CONDA_LOCK))
	@$(BENCH)-python/bin/python -m venv $(BENCH)
	@$(BENCH)/bin/pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[dev,bench]'
	@touch $@
