# Development commands. The virtual environment is created on first use and updated when the requirements change.

# PYTHON=/path/to/python3.15 names the interpreter, if packaging/python does not find it.
VENV := .venv
BIN := $(VENV)/bin
PYTEST_ARGS ?=
# The default is 4, and 5 with system tests. Two CPUs are enough: tests with daemons mostly wait (tests/lab/lanes.py).
WORKERS ?=
SECONDS ?= 60
MIXED ?=
SEED ?=
BUSY ?=
CHAOS_ARGS ?=
MUTATE_ARGS ?=
SIMULATE_ARGS ?=
BENCH_ARGS ?=
# An earlier build for the costs in the main table: its interpreter, or @COMMIT.
BEFORE ?=
LOCK_ARGS ?=
# Where .venv-compiled keeps the compiler's output. Several clones can share the directory.
TOTEMD_COMPILE_CACHE ?= build/compiled

# With LOCK=/dev/null, a new environment gets the newest libraries.
LOCK := constraints.txt
INSTALL := -m pip install --disable-pip-version-check --constraint $(LOCK)
# Unlike that option, these also reach the compiler that pip installs.
LOCKED_BUILD := PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt

# $(call logged,FILE,COMMAND): write the command's output to the file, and show it only if the command fails.
logged = mkdir -p $(dir $1) && { $2; } >$1 2>&1 || { cat $1 >&2; exit 1; }
# $(call environment,DIRECTORY): create a virtual environment, unless it exists and has the right version of Python.
environment = { test -x $1/bin/pip && PYTHON=$1/bin/python packaging/python >/dev/null 2>&1; } || \
	{ python=$$(packaging/python) && "$$python" -m venv --clear $1; }

.PHONY: help demo test test-changed test-gate test-system test-all test-tutorial test-kernels test-bytecode before-tests before-kernels debian-image quick lint lock compiled bench simulate fuzz mutate chaos man pages docs install uninstall purge deb image image-test clean FORCE

help:
	@echo "make demo    run three local daemons: ordered messages, a crash, quorum lost and regained (no root)"
	@echo "make test    run lint and the basic tests of every package, with real daemons on loopback (no root, about 6 minutes on two CPUs)"
	@echo "make test-changed run lint and the basic tests of the packages that differ from the upstream branch, or from BASE=BRANCH"
	@echo "make test-system  run the system tests: booted hosts, packages, real corosync, chaos, long simulations (root)"
	@echo "make test-gate    run the part of test-system that CI runs for every change (root)"
	@echo "make test-kernels run the storage recipes on emulated hosts with their own kernels (root, Debian on x86-64, two idle CPUs, 100 minutes)"
	@echo "make test-all     run all suites together, for example PYTEST_ARGS=tests/witness (root)"
	@echo "make quick   run lint and the fast tests that start no daemon (about a minute)"
	@echo "make lint    run ruff, mypy and import-linter"
	@echo "make lock    update constraints.txt, the versions of tools and libraries for development (needs uv)"
	@echo "make simulate run 100 simulated clusters with faults, and check the guarantees; SIMULATE_ARGS=--help lists options"
	@echo "make fuzz    fuzz all parsers of external input, guided by coverage; SECONDS=60 is the total for all targets"
	@echo "make mutate  check that the basic tests notice 200 random changes to the safety cores; MUTATE_ARGS=--help lists options"
	@echo "make chaos   inject faults into five real daemons (root) for SECONDS=60; MIXED=1 includes corosync, SEED= repeats a run,"
	@echo "             BUSY=20 runs it beside 20 busy processes"
	@echo "make bench   benchmark compiled totemd against corosync with delay, loss and scarcity (root, an hour); PART=latency runs one part; BENCH_ARGS=--help lists options"
	@echo "             BEFORE=PYTHON or BEFORE=@COMMIT also compares latency, throughput and costs with an earlier build"
	@echo "make compiled install a build with compiled hot modules into .venv-compiled (needs a C compiler)"
	@echo "make install install the daemon, its user and its units on this host, without starting them (root; docs/installation.md)"
	@echo "make uninstall  undo that; make purge also deletes the state of a host that has left its cluster (root; docs/upgrade.md)"
	@echo "             install, deb and image compile the hot modules if possible (about 5 minutes on two CPUs); COMPILE=0 skips that"
	@echo "make deb     build the Debian packages, into build (docs/installation.md)"
	@echo "make image   build a container image with docker, podman or buildah; BASE= selects another Debian image (docs/container-image.md)"
	@echo "make image-test  build the image with Debian's podman, and test it on three hosts (root, mmdebstrap); COMPILE=0 is faster"
	@echo "make man     generate man pages and shell completion (bash, zsh, fish), into build/man and build/completion"
	@echo "make pages   regenerate docs/commands.md, configuration.md, limits.md, metrics.md and operations.md from the code"
	@echo "make docs    build the manual as a site, into build/site; fails on any broken link"
	@echo "make clean   remove generated files"

# The demo needs none of the tools, and `make test` not those of the system tests.
# pip writes no bytecode for them, because most of their modules are never imported.
$(VENV)/runnable: WANTED := .
$(VENV)/testable: WANTED := ".[test]" --no-compile
$(VENV)/installed: WANTED := ".[dev]" --no-compile
$(VENV)/installed: INCLUDED := $(VENV)/testable
$(VENV)/runnable $(VENV)/testable $(VENV)/installed: pyproject.toml constraints.txt
	@$(call environment,$(VENV))
	@echo "Installing into $(VENV) (log: $@.log)"
	@$(call logged,$@.log,$(BIN)/python $(INSTALL) --editable $(WANTED))
	@touch $(VENV)/runnable $(INCLUDED) $@

# Installs only an extra's requirements: ".[docs]" would also rebuild totemd, which takes longer.
$(VENV)/%-installed: $(VENV)/installed
	@$(BIN)/python -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["project"]["optional-dependencies"]["$*"], sep="\n")' \
		<pyproject.toml >$(VENV)/$*-requirements.txt
	@$(call logged,$@.log,$(BIN)/python $(INSTALL) --no-compile --requirement $(VENV)/$*-requirements.txt)
	@touch $@

# Versions that still fit are kept, unless LOCK_ARGS=--upgrade.
lock:
	uv pip compile pyproject.toml --quiet --universal --python-version 3.15 $(addprefix --extra=,dev docs mutate bench) \
		--no-annotate --custom-compile-command "make lock" --output-file constraints.txt $(LOCK_ARGS)

demo: $(VENV)/runnable
	@$(BIN)/python -m totemd.cli.ctl demo

lint: $(VENV)/testable
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --quiet --check .
	@$(BIN)/mypy --no-error-summary
	@$(call logged,$(VENV)/lint-imports.log,PYTHONPATH=tests/lab $(BIN)/lint-imports)
	@echo "ruff, mypy and import-linter found no problems"

quick: lint
	@$(BIN)/pytest -n 2 --suite basic --quick -q $(PYTEST_ARGS)

# Writes the tests' bytecode once. Otherwise all workers would compile the same files.
COLLECT := PYTHONDONTWRITEBYTECODE= $(BIN)/pytest --collect-only -qq >/dev/null

test-bytecode: $(VENV)/installed
	@$(COLLECT) || true

$(VENV)/basic-bytecode: $(VENV)/testable
	@$(COLLECT) --suite basic || true
	@touch $@

# Each of these two steps uses one CPU.
before-tests: $(VENV)/testable
	@$(MAKE) --jobs=2 --no-print-directory lint $(VENV)/basic-bytecode

test: before-tests
	@$(BIN)/pytest -n $(or $(WORKERS),4) --suite basic $(PYTEST_ARGS)

# pytest exits with 5 if the selected files have only system tests.
test-changed: lint
	@paths=$$($(BIN)/python tests/lab/changed.py $(BASE)) || exit; \
	if [ -z "$$paths" ]; then echo "no tests concern the changes"; exit; fi; \
	echo "testing" $$paths; \
	$(BIN)/pytest -n $(or $(WORKERS),4) --suite basic $$paths $(PYTEST_ARGS) || [ $$? = 5 ]

# These tests run daemons and simulations on the compiled build; everything else is tested from source.
test-gate: SELECTION := --suite system -m gate
test-system: SELECTION := --suite system
test-all: SELECTION :=
test-gate test-system test-all: .venv-compiled/installed test-bytecode
	TOTEMD_LAB_PYTHON=$(CURDIR)/.venv-compiled/bin/python $(BIN)/pytest -n $(or $(WORKERS),5) $(SELECTION) $(PYTEST_ARGS)

test-tutorial: $(VENV)/installed
	$(BIN)/pytest --suite system tests/integration/systemd/test_admin_tutorial.py $(PYTEST_ARGS)

debian-image: $(VENV)/installed
	PYTHONPATH=tests/lab $(BIN)/python -c 'from totemd_lab.kernels.image import build_debian; build_debian()'

before-kernels:
	@$(MAKE) --jobs=2 --no-print-directory .venv-compiled/installed debian-image

# The tests share one cluster, so the first failure ends the run.
test-kernels: before-kernels
	TOTEMD_LAB_PYTHON=$(CURDIR)/.venv-compiled/bin/python $(BIN)/pytest --suite kernels --exitfirst $(PYTEST_ARGS)

simulate: $(VENV)/runnable
	@PYTHONPATH=tests/lab $(BIN)/python -m simulator $(SIMULATE_ARGS)

fuzz: $(VENV)/testable
	$(BIN)/python tests/fuzz/run_fuzz.py --seconds $(SECONDS)

mutate: $(VENV)/mutate-installed
	PYTHONHASHSEED=0 PYTHONPATH=tests/lab $(BIN)/python tests/mutate/run_mutants.py $(MUTATE_ARGS)

chaos: $(VENV)/installed
	PYTHONPATH=tests/lab:tests/chaos $(BIN)/python -m totemd_chaos --seconds $(SECONDS) \
		$(if $(MIXED),--mixed) $(if $(SEED),--seed $(SEED)) $(if $(BUSY),--busy $(BUSY)) $(CHAOS_ARGS)

# Everything that goes into the wheel or builds it, except README.md and the manual, which no system test reads there.
SHIPPED := pyproject.toml hatch_build.py LICENSE src protocol/totemd_protocol examples \
	$(addprefix packaging/,compiling.py compile_cache.py import_closure.py record_expansion.py source_paths.c manuals.py) \
	$(addprefix packaging/,systemd system-generators sysusers.d tmpfiles.d sysctl.d needrestart monitoring alerts)

# Names and checksums, replaced only when they differ: modification times do not show that a file was deleted.
.venv-compiled/sources: FORCE
	@$(call environment,$(@D))
	@find $(SHIPPED) constraints.txt -name __pycache__ -prune -o -type f -exec sha256sum {} + | LC_ALL=C sort >$@.new
	@if cmp -s $@.new $@; then rm $@.new; else mv $@.new $@; fi

# The compiled build has its own environment, so that stale extension modules cannot shadow the source.
.venv-compiled/installed: .venv-compiled/sources
	@echo "Compiling into $(@D) (log: $@.log)"
	@$(call logged,$@.log,$(LOCKED_BUILD) TOTEMD_COMPILE_CACHE="$(TOTEMD_COMPILE_CACHE)" $(@D)/bin/python $(INSTALL) ".[web]")
	@touch $@

compiled: .venv-compiled/installed
	.venv-compiled/bin/totemctl --version | tee /dev/stderr | grep -q "(compiled)"

BENCH := PYTHONPATH=tests/lab:bench $(BIN)/python -m totemd_bench

# The report has all parts that were ever saved, each from its latest run.
bench: $(VENV)/bench-installed $(if $(BENCH_ARGS),,compiled)
ifdef BENCH_ARGS
	$(BENCH) $(BENCH_ARGS)
else
	$(BENCH) --table main --python .venv-compiled/bin/python $(if $(BEFORE),--engine before=$(BEFORE)) \
		$(if $(PART),--part $(PART)) --json bench/results/main-$(or $(PART),all).json
	$(BENCH) --report bench/results/main-*.json --markdown bench/results/main.md --plots bench/results >/dev/null
endif

man: $(VENV)/installed
	$(BIN)/python packaging/manuals.py build

pages: $(VENV)/installed
	$(BIN)/python packaging/pages.py

docs: $(VENV)/docs-installed
	$(BIN)/python -m mkdocs build --strict

# Variables from the command line (DESTDIR=, IMAGE= ...) reach these scripts through the environment.
install:
	packaging/install

uninstall:
	packaging/uninstall

purge:
	packaging/uninstall --purge

deb:
	packaging/deb/build

image:
	packaging/image/build

image-test: test-bytecode
	$(BIN)/pytest --suite system tests/image $(PYTEST_ARGS)

clean:
	rm -rf $(VENV) .venv-compiled .venv-newest build/compiled build/man build/completion build/site build/mutate build/kernels build/image build/*.deb .mypy_cache .pytest_cache .ruff_cache .hypothesis
