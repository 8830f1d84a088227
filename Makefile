# Each target installs what it needs into $(VENV). A fresh machine needs only make and Python >= 3.11 with its venv module.
PYTHONS := $(if $(PYTHON),"$(PYTHON)",python3 python3.14 python3.13 python3.12 python3.11)
VENV ?= .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
SCENARIO ?= cluster

# uv installs the same packages as pip, in a tenth of the time. Where uv fails, pip installs them: a mirror may be
# configured for pip alone.
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check
UV := $(BIN)/uv pip install --quiet --system-certs --python $(BIN)/python
install = $(PIP) uv && $(UV) --editable '.$(if $(1),[$(1)])' || $(PIP) --editable '.$(if $(1),[$(1)])'

# `setup.py` compiles the core to C, which halves the time of simulations. The event logs are the same, byte for byte.
COMPILED_DIR := build/compiled

# With this variable, each of the many nodes that the tests start would compile the whole program again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help etcd demo test thorough fuzz browser redis-clients redis-suites monitoring reference names site check simulate chaos etcd-faults convergence containers images bench soak clean

help:
	@echo "make demo         run five nodes and etcd until Ctrl-C; ARGS=--once plays a tour that kills a node, and exits"
	@echo "make test         run the quick tests"
	@echo "make thorough     run the long tests that make test leaves out"
	@echo "make fuzz         fuzz each parser: SECONDS_EACH=60, ONLY=<targets> for some of them"
	@echo "make etcd         unpack the distribution's etcd into $(BIN) unless it is on PATH; demo and test do this too"
	@echo "make browser      test the /debug page in a headless browser, with clusters whose nodes are killed (needs Chromium)"
	@echo "make redis-clients  test Redis client libraries against three nodes (needs redis-cli, HAProxy, Node.js 20, Go 1.21)"
	@echo "make redis-suites   run the test suites of redis-py and django-redis (needs root for a network namespace)"
	@echo "make monitoring   generate docs/metrics.md and the dashboards of deploy/monitoring"
	@echo "make reference    generate docs/settings.md and docs/commands.md"
	@echo "make names        add new public names to tests/compat/public_names.txt"
	@echo "make site         build the documents as a website in build/site; a broken link fails"
	@echo "make check        run ruff, mypy --strict, the import contracts and shellcheck"
	@echo "make simulate     run random simulations in virtual time: SCENARIO=$(SCENARIO) SEEDS=2000 NODES=10,100"
	@echo "                  other scenarios: lifeguard, crash, container, silent, pause, partition, join, idle, plan, claims"
	@echo "                  COMPILED=1 makes it twice as fast, and needs a C compiler"
	@echo "make chaos        run the tests that take minutes, and the container tests (needs Docker and Compose)"
	@echo "make etcd-faults  measure the effect of each fault of etcd"
	@echo "make convergence  measure how soon all views agree after each fault:"
	@echo "                  REPETITIONS=10 (needs Docker and Compose, and root for network namespaces)"
	@echo "make containers   test a Compose cluster whose containers are killed, stopped and scaled (needs Docker and Compose)"
	@echo "make images       build the container images of deploy/, or local stand-ins if no registry can be reached"
	@echo "make bench        measure the headline rows in seven minutes (needs wrk): ONLY=all, or ONLY=http-get,batch for some rows"
	@echo "                  COMPILED=1 measures the compiled core"
	@echo "                  ONLY=detection is not part of all; it installs kinship in .venv-bench, and needs serf, and root"
	@echo "                  for silent failures"
	@echo "make soak         run full nodes under a memory limit, with a kill each minute: MINUTES=20 (needs Docker and Compose)"
	@echo "make clean        remove all files that the targets made"

$(INSTALLED)-runtime: setup.cfg pyproject.toml
	@deploy/create-venv.sh $(VENV) $(PYTHONS)
	@echo "Installing ZephyrCache into $(VENV) ..." >&2
	@$(call install)
	@touch $@

$(INSTALLED): $(INSTALLED)-runtime
	@echo "Installing the development tools into $(VENV) ..." >&2
	@$(call install,dev)
	@touch $@

$(INSTALLED)-browser $(INSTALLED)-docs $(INSTALLED)-fuzz $(INSTALLED)-pictures: $(INSTALLED)-%: $(INSTALLED)
	$(call install,$*)
	@touch $@

$(INSTALLED)-redis: tests/redis_clients/requirements.txt $(INSTALLED)
	$(UV) --requirement $< || $(PIP) --requirement $<
	@touch $@

# It has no stamp file, so a download that failed is tried again.
etcd: $(INSTALLED)-runtime
	@deploy/fetch-etcd.sh $(BIN)

test thorough browser redis-clients redis-suites chaos etcd-faults convergence bench soak: etcd

# Only these targets enforce the documented time bounds, so they need a quiet machine.
chaos etcd-faults convergence: export ZEPHYRCACHE_TIMED = 1

demo: $(INSTALLED)-runtime $(if $(filter --no-etcd,$(ARGS)),,etcd)
	$(BIN)/zephyr demo $(ARGS)

test: $(INSTALLED)
	$(BIN)/python -m pytest --numprocesses 4 --dist worksteal $(ARGS)

thorough: $(INSTALLED)
	$(BIN)/python -m pytest -m "thorough and not chaos and not networks" --numprocesses 4 --dist worksteal $(ARGS)

browser: $(INSTALLED)-browser
	$(BIN)/python -m pytest -m browser --numprocesses 2 --dist worksteal $(ARGS) tests/api tests/end_to_end

redis-clients: $(INSTALLED)-redis
	cd tests/redis_clients/node && npm ci --ignore-scripts --no-audit --no-fund
	$(BIN)/python -m pytest -m clients $(ARGS) tests/redis_clients

redis-suites: $(INSTALLED)-redis
	$(BIN)/python -m tools.redis_suites

fuzz: $(INSTALLED)-fuzz
	$(BIN)/python tests/fuzz/run.py --seconds $(or $(SECONDS_EACH),60) $(ONLY)

monitoring: $(INSTALLED)
	$(BIN)/python -m tools.monitoring

names: $(INSTALLED)
	$(BIN)/python -m tools.public_names

reference: $(INSTALLED)
	$(BIN)/python -m tools.reference

site: $(INSTALLED)-docs
	$(BIN)/sphinx-build --fail-on-warning --keep-going --quiet -c docs . build/site
	cp build/site/README.html build/site/index.html

check: $(INSTALLED)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/shellcheck --external-sources chaos/*.sh
	$(BIN)/shellcheck --severity=warning deploy/*.sh .ci/*

simulate: $(INSTALLED) $(if $(COMPILED),$(COMPILED_DIR)/.made)
	$(if $(COMPILED),cd $(COMPILED_DIR) &&) "$(abspath $(BIN))/python" -m zephyr.chaos.simulate --scenario $(SCENARIO) \
		$(if $(SEEDS),--seeds $(SEEDS)) $(if $(NODES),--nodes $(NODES)) $(ARGS)

$(COMPILED_DIR)/.made: $(INSTALLED) $(shell find zephyr chaos -name '*.py') setup.py setup.cfg Makefile
	rm -rf $(COMPILED_DIR)
	mkdir -p $(COMPILED_DIR)
	cp -R zephyr chaos setup.py setup.cfg README.md $(COMPILED_DIR)
	cd $(COMPILED_DIR) && ZEPHYRCACHE_COMPILED=1 "$(abspath $(BIN))/python" setup.py --quiet build_ext --inplace \
		> build.log 2>&1 || { tail build.log; exit 1; }
	@touch $@

chaos: $(INSTALLED) containers
	$(BIN)/python -m pytest -m chaos $(ARGS)

etcd-faults: $(INSTALLED)
	$(BIN)/python -m pytest -m "chaos or not chaos" $(ARGS) tests/end_to_end/test_etcd_matrix.py

convergence: $(INSTALLED) images
	ZEPHYRCACHE_REPETITIONS=$(or $(REPETITIONS),10) $(BIN)/python -m pytest -m "chaos or not chaos" -k "not short" $(ARGS) \
		tests/end_to_end/test_convergence.py tests/containers/test_container_convergence.py

containers: $(INSTALLED) images
	$(BIN)/python -m pytest -m containers $(ARGS) tests/containers

images:
	deploy/images.sh

bench: $(INSTALLED)-redis $(if $(COMPILED),$(COMPILED_DIR)/.made)
	$(if $(COMPILED),cp -R bench tools $(COMPILED_DIR) && cd $(COMPILED_DIR) &&) "$(abspath $(BIN))/python" -m bench \
		$(if $(COMPILED),--no-document) $(if $(ONLY),--only "$(ONLY)") $(ARGS)

soak: $(INSTALLED)-pictures images
	$(BIN)/python -m bench.soak $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

clean:
	rm -rf $(VENV) .venv-bench build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage*
	rm -rf tests/redis_clients/node/node_modules
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
