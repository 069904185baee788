"""Fixtures of the integration tests."""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_bench import changes
from totemd_bench.plan import BASELINE, MANAGED, Engine, Options
from totemd_bench.stage import Programs, Ring
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import SOURCE, compile_client
from totemd_lab.loopback import LoopbackCluster, LoopbackMaker
from totemd_lab.namespaces import LabMaker, NamespaceCluster
from totemd_lab.places import PYTHON, SLOWNESS
from totemd_lab.players import LIBRARIES, compile_players


@pytest.fixture(scope="session")
def libcpg_program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The load program for corosync nodes."""
    return compile_client(SOURCE, tmp_path_factory.mktemp("bin"))


@pytest.fixture(scope="session")
def programs() -> Iterator[Path]:
    """Compile the clients that tests drive call by call, in a directory that every user can read."""
    missing = [library for library in LIBRARIES if not Path(f"/usr/include/corosync/{library}.h").exists()]
    if missing and os.environ.get("CI") != "true":
        pytest.skip(f"needs {', '.join(f'lib{library}-dev' for library in missing)}")
    with tempfile.TemporaryDirectory(prefix="totemd-players-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        compile_players(directory)
        yield directory


@pytest.fixture
def make_lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabMaker]:
    """Builds rings in namespaces: make_lab("CTC", RingSettings(...)). All are removed at the test's end."""
    with ExitStack() as labs:

        def make(kinds: str, settings: RingSettings | None = None, *, managed: bool = False) -> NamespaceCluster:
            # Not tmp_path: a socket's path must stay below 108 bytes.
            return labs.enter_context(
                NamespaceCluster(tmp_path_factory.mktemp("lab"), kinds, settings, managed=managed)
            )

        yield make


@pytest.fixture(scope="session")
def bench_programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    """The benchmark's clients."""
    return Programs(tmp_path_factory.mktemp("bin"), client_priority=0)


@pytest.fixture
def form_ring(tmp_path_factory: pytest.TempPathFactory, bench_programs: Programs) -> Iterator[Callable[..., Ring]]:
    """Starts rings for the benchmark's clients, by default with a failure timeout of 1 s: form_ring("knet", 3)."""
    with ExitStack() as rings:

        def form(
            setup: str, nodes: int, *, corosync: bool = False, token_ms: int | None = None, silence_ms: int = 1000
        ) -> Ring:
            engine = Engine(BASELINE, setup=setup) if corosync else Engine(setup, PYTHON, setup=setup)
            if setup == MANAGED:
                # The clients use libcpg. The other set-ups test the token, and this one the sequencer.
                engine = replace(engine, direct_token="yes")
            options = Options(real_time=False, silence_ms=silence_ms, token_ms=token_ms)
            ring = rings.enter_context(Ring(tmp_path_factory.mktemp("lab"), engine, nodes, options, bench_programs))
            changes.form(ring, 30.0 * SLOWNESS)
            return ring

        yield form


@pytest.fixture
def make_loopback(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackMaker]:
    """Builds hand-configured rings on loopback, which need no privilege: make_loopback(3, RingSettings(...))."""
    with ExitStack() as labs:

        def make(count: int, settings: RingSettings | None = None) -> LoopbackCluster:
            lab = labs.enter_context(LoopbackCluster(tmp_path_factory.mktemp("lab")))
            lab.configure_by_hand(count, settings)
            return lab

        yield make
