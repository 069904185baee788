# The commands of this project. The virtual environment is made on first use and again when pyproject.toml changes.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PYTEST_ARGS ?=
# Two processors are enough for four: tests with daemons mostly wait (tests/lab/lanes.py).
WORKERS ?= 4
SECONDS ?= 60
MIXED ?=
SEED ?=
CHAOS_ARGS ?=
BENCH_ARGS ?=

.PHONY: help demo test test-bytecode quick lint compiled bench fuzz chaos man pages docs install deb image image-test clean FORCE

help:
	@echo "make demo    three daemons on this machine: one order, a crash, quorum lost and healed (no root)"
	@echo "make test    lint and all tests; those with network namespaces and real corosync need root (see README.md)"
	@echo "make quick   lint, and the tests that neither start daemons nor take long: a minute, while you write"
	@echo "make lint    ruff, mypy, import-linter"
	@echo "make fuzz    coverage-guided fuzzing of all that takes bytes from outside; SECONDS=60 for all targets together"
	@echo "make chaos   faults on five real daemons (root); SECONDS=60 of faults, MIXED=1 with real corosync, SEED= to repeat"
	@echo "make bench   totemd beside corosync, all in one run (root); BENCH_ARGS=--quick in 5 minutes, BENCH_ARGS=--help"
	@echo "make compiled the hot modules compiled (C compiler), in .venv-compiled, to be measured beside the plain form"
	@echo "make install the daemon, its user and its units on this machine, started nowhere (root; docs/service.md);"
	@echo "             it, deb and image compile the hot modules where they can, a minute or two: COMPILE=0 goes without"
	@echo "make deb     Debian packages, into build (docs/service.md)"
	@echo "make image   an image for containers, by docker, podman or buildah; BASE= to build on another Debian (docs/service.md)"
	@echo "make image-test  three containers of that image as a cluster (root, buildah)"
	@echo "make man     man pages and shell completion (bash, zsh, fish), into build/man and build/completion"
	@echo "make pages   regenerate docs/commands.md, configuration.md, limits.md and metrics.md from the code"
	@echo "make docs    build the manual as a site, into build/site; fails on any broken link"
	@echo "make clean   remove what the above made"

$(VENV)/installed: pyproject.toml
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --editable ".[dev]"
	touch $@

demo: $(VENV)/installed
	$(BIN)/python -m totemd.cli.ctl demo

lint: $(VENV)/installed
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

quick: lint
	$(BIN)/pytest -n 2 --quick -q $(PYTEST_ARGS)

# Writes the tests' bytecode once, while the C compiler runs. Otherwise all workers would compile the same files.
test-bytecode: $(VENV)/installed
	$(BIN)/pytest --collect-only -qq >/dev/null || true

# Daemons are those that people get; whatever else is tested is the source.
test: .venv-compiled/installed lint test-bytecode
	TOTEMD_LAB_PYTHON=$(CURDIR)/.venv-compiled/bin/python $(BIN)/pytest -n $(WORKERS) $(PYTEST_ARGS)

$(VENV)/fuzz-installed: $(VENV)/installed
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --editable ".[fuzz]"
	touch $@

fuzz: $(VENV)/fuzz-installed
	$(BIN)/python tests/fuzz/run_fuzz.py --seconds $(SECONDS)

chaos: $(VENV)/installed
	PYTHONPATH=tests/lab:tests/chaos $(BIN)/python -m totemd_chaos --seconds $(SECONDS) \
		$(if $(MIXED),--mixed) $(if $(SEED),--seed $(SEED)) $(CHAOS_ARGS)

$(VENV)/bench-installed: $(VENV)/installed
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --editable ".[bench]"
	touch $@

# Everything that goes into the wheel or builds it, except README.md, which is only its description.
SHIPPED := pyproject.toml hatch_build.py LICENSE src protocol/totemd_protocol examples \
	$(addprefix packaging/,compiling.py manuals.py systemd sysusers.d tmpfiles.d sysctl.d monitoring alerts)

# Names and checksums, replaced only when they differ: modification times do not show that a file was deleted.
.venv-compiled/sources: FORCE
	@mkdir -p $(@D)
	@find $(SHIPPED) -name __pycache__ -prune -o -type f -exec sha256sum {} + | LC_ALL=C sort >$@.new
	@if cmp -s $@.new $@; then rm $@.new; else mv $@.new $@; fi

# What people install has an environment of its own, so that no stale library stands beside the source.
.venv-compiled/installed: .venv-compiled/sources
	test -x .venv-compiled/bin/python || $(PYTHON) -m venv .venv-compiled
	.venv-compiled/bin/python -m pip install --quiet --disable-pip-version-check ".[web]"
	touch $@

compiled: .venv-compiled/installed
	.venv-compiled/bin/totemctl --version | tee /dev/stderr | grep -q "(compiled)"

bench: $(VENV)/bench-installed
	PYTHONPATH=tests/lab:bench $(BIN)/python -m totemd_bench $(BENCH_ARGS)

man: $(VENV)/installed
	$(BIN)/python packaging/manuals.py build

pages: $(VENV)/installed
	$(BIN)/python packaging/pages.py

# Installs only the extra's requirements: ".[docs]" would also rebuild totemd, which takes longer than the manual.
$(VENV)/docs-installed: $(VENV)/installed
	$(BIN)/python -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["project"]["optional-dependencies"]["docs"], sep="\n")' \
		<pyproject.toml >$(VENV)/docs-requirements.txt
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --requirement $(VENV)/docs-requirements.txt
	touch $@

docs: $(VENV)/docs-installed
	$(BIN)/python -m mkdocs build --strict

# What is given on the command line (DESTDIR=, IMAGE= ...) is in the environment of these.
install:
	packaging/install

deb:
	packaging/deb/build

image:
	packaging/image/build

image-test: $(VENV)/installed
	PYTHONPATH=tests/lab $(BIN)/python packaging/image/try_cluster.py

clean:
	rm -rf $(VENV) .venv-compiled build/man build/completion build/site build/*.deb .mypy_cache .pytest_cache .ruff_cache .hypothesis
