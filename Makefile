# Each target installs what it needs into $(VENV). A fresh machine needs only make and Python >= 3.14 with its venv module.
PYTHONS := $(if $(PYTHON),"$(PYTHON)",python3 python3.15 python3.14)
VENV ?= .venv

# With COMPILED=1, a target runs in this folder. Its environment has the compiled wheel, and it has links to all of the
# checkout that a run reads, except for zephyr/: in its working directory, any Python process would import the source.
COMPILED_DIR := build/compiled
LINKED := bench deploy docs examples tests tools README.md constraints.txt setup.cfg
WHEEL_MADE := build/wheel-made
WHEEL = $$(cat $(WHEEL_MADE))
ifneq ($(filter bench,$(MAKECMDGOALS)),)
COMPILED ?= 1
endif
ifneq ($(filter-out 1 yes true on 0 no false off,$(COMPILED)),)
$(error COMPILED is '$(COMPILED)'. Use 1 for the compiled wheel, or 0 for the source)
endif
ON_WHEEL := $(filter 1 yes true on,$(COMPILED))
ifdef ON_WHEEL
override VENV := $(COMPILED_DIR)/.venv
endif
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
RUN := $(if $(ON_WHEEL),cd $(COMPILED_DIR) && .venv/bin,$(BIN))
PYTEST := $(RUN)/python -m pytest

# The versions of all Python packages. With CONSTRAINTS= a new environment gets the newest that setup.cfg allows.
CONSTRAINTS := constraints.txt
# Variables, because no flag reaches the isolated builds of an old pip. Both installers split them at spaces, so the
# path is relative. They are not exported: earlier releases and the lone client choose their own versions.
PINNED := $(if $(CONSTRAINTS),$(patsubst %,%_CONSTRAINT=$(CONSTRAINTS),PIP PIP_BUILD UV UV_BUILD))

# uv installs the same packages as pip, in a tenth of the time. Where uv fails, pip installs them: a mirror may be
# configured for pip alone.
PIP := $(PINNED) $(BIN)/python -m pip install --quiet --disable-pip-version-check
UV := $(PINNED) $(BIN)/uv pip install --quiet --system-certs --python $(BIN)/python
package = $(if $(ON_WHEEL),"$(WHEEL),--editable ".)$(if $(1),[$(1)])"
install = $(PIP) uv && $(UV) $(package) || $(PIP) $(package)

# With this variable, each of the many nodes that the tests start would compile the whole program again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: always help wheel etcd dev demo test thorough python tiers mutations fuzz monitoring reference names constraints site check simulate explore operate containers images bench soak clean

help:
	@echo "make dev          run one node until Ctrl-C, with HTTP at 8080 and Redis at 6379"
	@echo "make demo         run five nodes and etcd until Ctrl-C; ARGS=--once plays a tour that kills a node"
	@echo "make wheel        build the compiled wheel in dist/ (needs a C compiler, and some minutes)"
	@echo "make images       build the container images of deploy/"
	@echo "make bench        measure the compiled build (needs wrk, Redis and Go); ONLY=http-get,batch picks rows"
	@echo "make soak         run full nodes with a kill each minute (needs Docker): MINUTES=20"
	@echo "make check        run ruff, mypy, the import contracts and shellcheck"
	@echo "make test         run the quick tests; make thorough runs the slower ones"
	@echo "make containers   test a Compose cluster (needs Docker)"
	@echo "make simulate     run random simulations: SCENARIO=cluster SEEDS=2000 NODES=10,100"
	@echo "make explore      take the write protocol through every order of its messages"
	@echo "make operate      play every sequence of an operator's actions: ARGS='--depth 2'"
	@echo "make mutations    test mutants of the changed lines of the safety modules: SINCE=main ONLY=reads WHOLE=1"
	@echo "make fuzz         fuzz each parser: SECONDS_EACH=60 ONLY=<targets>"
	@echo "make site         build the manual as a website in build/site"
	@echo "make clean        remove all files that the targets made"
	@echo ""
	@echo "These renew generated files: reference, monitoring, names, constraints and tiers."
	@echo "ARGS has further arguments for a target's command, and COMPILED=1 runs it on the compiled wheel."
	@echo "The jobs of CI are in .ci/run and .ci/nightly, which list them with --list."

# This file changes only with the content of the sources. Their times change far more often, and a build takes minutes.
build/wheel-sources: always
	@mkdir -p build
	@sum="$$MYPYC_OPT_LEVEL $$(find zephyr setup.py setup.cfg pyproject.toml $(CONSTRAINTS) -name __pycache__ -prune -o -type f \
		-exec cksum {} + | LC_ALL=C sort | cksum)"; \
		[ "$$sum" = "$$(cat $@ 2>/dev/null)" ] && [ -e "$$(cat $(WHEEL_MADE) 2>/dev/null)" ] || echo "$$sum" > $@

# uv builds the wheel from the source archive, so both must be complete. The target holds the path of the wheel.
$(WHEEL_MADE): export ZEPHYRCACHE_COMPILED = 1
$(WHEEL_MADE): build/wheel-sources
	@deploy/create-venv.sh $(VENV) $(PYTHONS)
	@echo "Compiling ZephyrCache, which takes some minutes. The log is build/wheel.log ..." >&2
	@rm -f $@ dist/zephyrcache-*
	@{ $(PIP) uv && $(PINNED) $(BIN)/uv build --system-certs --python $(BIN)/python --out-dir dist || \
		$(PINNED) $(BIN)/python -m pip wheel --no-deps --wheel-dir dist .; } > build/wheel.log 2>&1 || { tail -n 40 build/wheel.log; exit 1; }
	@ls dist/zephyrcache-*.whl > $@

wheel: $(WHEEL_MADE)
	@cat $<

# The package zephyr_client is a copy of these files, so it cannot be editable. client/backend.py assembles it.
CLIENT_SOURCES := $(wildcard client/*.* zephyr/client/*.py zephyr/client/*/*.py zephyr/text/*.py) \
	zephyr/__init__.py zephyr/errors.py zephyr/system/clock.py
$(INSTALLED)-client: $(CLIENT_SOURCES)
	@deploy/create-venv.sh $(VENV) $(PYTHONS)
	@echo "Installing the Python client into $(VENV) ..." >&2
	@$(PIP) uv && $(UV) --reinstall ./client || $(PIP) --force-reinstall ./client
	@touch $@

$(INSTALLED)-runtime: setup.cfg pyproject.toml $(CONSTRAINTS) $(if $(ON_WHEEL),$(WHEEL_MADE)) | $(INSTALLED)-client
	@deploy/create-venv.sh $(VENV) $(PYTHONS)
	@echo "Installing ZephyrCache into $(VENV) ..." >&2
ifdef ON_WHEEL
	@$(PIP) --force-reinstall --no-deps "$(WHEEL)"
	@for name in $(LINKED); do ln -sfn "../../$$name" "$(COMPILED_DIR)/$$name"; done
endif
	@$(call install)
	@touch $@

$(INSTALLED): $(INSTALLED)-runtime
	@echo "Installing the development tools into $(VENV) ..." >&2
	@$(call install,dev)
	@touch $@

$(INSTALLED)-browser $(INSTALLED)-docs $(INSTALLED)-fuzz $(INSTALLED)-pictures $(INSTALLED)-release: $(INSTALLED)-%: $(INSTALLED)
	$(call install,$*)
	@touch $@

$(INSTALLED)-redis: tests/redis_clients/requirements.txt $(INSTALLED)
	$(UV) --requirement $< || $(PIP) --requirement $<
	@touch $@

# It has no stamp file, so a download that failed is tried again.
etcd: $(INSTALLED)-runtime
	@deploy/fetch-etcd.sh $(BIN)

test thorough python tiers bench soak: etcd

dev: $(INSTALLED)-runtime
	$(RUN)/zephyr dev $(ARGS)

demo: $(INSTALLED)-runtime $(if $(filter --no-etcd,$(ARGS)),,etcd)
	$(RUN)/zephyr demo $(ARGS)

# Each worker collects all tests, so more workers than cores would only take longer.
WORKERS := --numprocesses logical --maxprocesses 4 --dist worksteal

# EXTRA names further packages that the run needs: browser or redis.
test: $(INSTALLED)$(EXTRA:%=-%)
	$(PYTEST) $(WORKERS) $(ARGS)

thorough: $(INSTALLED)
	$(PYTEST) --tier ci --numprocesses 4 --dist worksteal $(ARGS)

python: $(INSTALLED)$(EXTRA:%=-%)
	$(RUN)/python $(ARGS)

tiers: $(INSTALLED)
	$(PYTEST) --tier quick,ci --renew-costs $(WORKERS) $(ARGS)

mutations: $(INSTALLED)
	$(BIN)/python -m tools.mutants $(if $(WHOLE),--whole) $(if $(SINCE),--since "$(SINCE)") $(ONLY)

# What the tests of the Redis clients in other languages run.
NODE_MODULES := tests/redis_clients/node/node_modules/.package-lock.json
NEST_MODULES := tests/redis_clients/nest/node_modules/.package-lock.json
$(NODE_MODULES) $(NEST_MODULES): %/node_modules/.package-lock.json: %/package-lock.json
	cd $* && npm ci --ignore-scripts --no-audit --no-fund

# The programs run too briefly to gain from the optimising compiler.
JVM := -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
build/java/.fetched build/redisson/.fetched: build/%/.fetched: tests/redis_clients/%/pom.xml
	rm -rf $(@D)
	MAVEN_OPTS="$(JVM) $$MAVEN_OPTS" mvn --batch-mode --quiet --file $< -DoutputDirectory="$(CURDIR)/$(@D)" \
		org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
	@touch $@

build/java/Application.class: tests/redis_clients/java/Application.java build/java/.fetched
	javac $(JVM:%=-J%) --release 25 --class-path '$(@D)/*' -d $(@D) $<

REDISSON_CLASSES := build/redisson/Locks.class build/redisson/TaggedLocks.class
$(REDISSON_CLASSES): build/redisson/%.class: tests/redis_clients/redisson/%.java build/redisson/.fetched
	javac $(JVM:%=-J%) --release 25 --class-path '$(@D)/*' -d $(@D) $<

build/php/php: tests/redis_clients/php/fetch.sh
	$< $(@D)

fuzz: $(INSTALLED)-fuzz
	$(BIN)/python -m tests.fuzz.run --seconds $(or $(SECONDS_EACH),60) $(ONLY)

monitoring: $(INSTALLED)
	$(BIN)/python -m tools.monitoring

names: $(INSTALLED)
	$(BIN)/python -m tools.public_names

reference: $(INSTALLED)
	$(BIN)/python -m tools.reference

# It installs only uv, because the old versions may contradict a changed setup.cfg.
constraints:
	@deploy/create-venv.sh $(VENV) $(PYTHONS)
	@$(PIP) uv
	$(BIN)/uv pip compile --quiet --system-certs --python $(BIN)/python --universal --python-version 3.14 \
		--no-annotate --custom-compile-command "make constraints" --output-file constraints.txt \
		$(if $(ONLY),$(ONLY:%=--upgrade-package %),--upgrade) \
		--all-extras setup.cfg tests/redis_clients/requirements.txt tools/requirements.txt

site: $(INSTALLED)-docs
	$(BIN)/sphinx-build --fail-on-warning --keep-going --quiet -c docs . build/site
	cp build/site/README.html build/site/index.html

check: $(INSTALLED)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python -m tools.import_cycles
	$(BIN)/python -m tools.rebound_names
	$(BIN)/shellcheck --external-sources --check-sourced chaos/*.sh
	$(BIN)/shellcheck --severity=warning deploy/*.sh .ci/*

simulate: $(INSTALLED)
	$(RUN)/python -m zephyr.chaos.simulate $(if $(SCENARIO),--scenario $(SCENARIO)) $(if $(SEEDS),--seeds $(SEEDS)) \
		$(if $(NODES),--nodes $(NODES)) $(ARGS)

explore: $(INSTALLED)-runtime
	$(RUN)/python -m zephyr.chaos.explore $(ARGS)

operate: $(INSTALLED)
	$(RUN)/python -m zephyr.chaos.operate $(ARGS)

# These tests need the checkout. The containers are compiled in any case.
containers: $(INSTALLED)-browser images
	$(BIN)/python -m pytest --tier all:containers $(ARGS) tests/containers

images: $(if $(ON_WHEEL),$(INSTALLED)-runtime)
	$(if $(ON_WHEEL),ZEPHYRCACHE_COMPILED=1 WHEEL="$(WHEEL)" WHEEL_PYTHON="$$(realpath $(BIN)/python)",WHEEL=) deploy/images.sh

bench: $(INSTALLED)-redis
	$(RUN)/python -m bench $(if $(ONLY),--only "$(ONLY)") $(ARGS)

soak: $(INSTALLED)-pictures images
	$(BIN)/python -m bench.soak $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

clean:
	rm -rf $(VENV) .venv-bench build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage*
	rm -rf tests/redis_clients/*/node_modules
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
