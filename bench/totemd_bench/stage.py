"""The benchmark's rings and clients."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Container
from dataclasses import replace
from pathlib import Path

from totemd_bench.plan import MANAGED, Engine, Options
from totemd_bench.switch import PRIORITY, Switch
from totemd_lab.cluster import View
from totemd_lab.configuration import RingSettings, corosync_conf, write_key
from totemd_lab.loads import compile_client
from totemd_lab.namespaces import STAGGER_S, CorosyncNode, NamespaceCluster, NamespaceNode
from totemd_lab.places import SLOWNESS
from totemd_lab.released import NoHistoryError, install_released
from totemd_lab.waiting import wait_until

SOURCES = Path(__file__).parent.parent
VIEW_S = 20.0
KNET_CRYPTO = {"crypto_cipher": "aes256", "crypto_hash": "sha256"}


class RingError(Exception):
    """A ring did not form, or a daemon exited."""


class Programs:
    """The compiled clients, and the command prefix that sets their scheduling policy."""

    def __init__(self, directory: Path, *, client_priority: int) -> None:
        self.prefix = ["chrt", "--rr", str(client_priority)] if client_priority else []
        directory.mkdir(parents=True, exist_ok=True)
        self.libcpg = compile_client(SOURCES / "load_cpg.c", directory, "-lm")
        self.native = compile_client(SOURCES / "load_native.c", directory, "-lm")
        self.watch = compile_client(SOURCES / "watch_quorum.c", directory, "-lquorum")
        self.pulse = compile_client(SOURCES / "pulse.c", directory)
        self.first_packets = compile_client(SOURCES / "first_packets.c", directory)
        self.switch: list[str] = []
        """The result of `switch_command`, if the networks need delay or loss."""


def switch_command(directory: Path, *, real_time: bool) -> list[str]:
    """Compile switch.c into `directory`, and return the command that runs it."""
    prefix = ["chrt", "--fifo", str(PRIORITY)] if real_time else []
    return [*prefix, str(compile_client(SOURCES / "switch.c", directory))]


def require(condition: Callable[[], object], timeout_s: float, complaint: Callable[[], str]) -> None:
    """Wait for the condition, or raise RingError. A benchmark's limits do not grow with the lab's SLOWNESS."""
    if not wait_until(condition, timeout_s / SLOWNESS, 0.02):
        raise RingError(complaint())


class Ring(NamespaceCluster):
    """The nodes of one engine; node ids in `real` run corosync instead. The constructor starts nothing."""

    formed_s = 0.0
    """Time from the start of the first daemon to full membership."""

    def __init__(
        self,
        directory: Path,
        engine: Engine,
        nodes: int,
        options: Options,
        programs: Programs,
        real: Container[int] = (),
    ) -> None:
        self.engine = engine
        self.options = options
        self.programs = programs
        self._seen: View | None = None
        self._seen_at = 0.0
        self.nodeids = list(range(1, nodes + 1))
        kinds = "".join("T" if engine.python and nodeid not in real else "C" for nodeid in self.nodeids)
        settings, managed = settings_for(nodes, options), engine.setup == MANAGED
        if engine.direct_token:
            settings = replace(settings, totem=settings.totem | {"direct_token": engine.direct_token})
        super().__init__(
            directory, kinds, settings if managed else _encrypted(settings, engine, directory), managed=managed
        )
        for node in self.totemds:
            node.python = engine.python
        self.switch = self.hold(contextlib.closing(Switch(self, programs.switch)))

    def configure(self, node: NamespaceNode, settings: RingSettings, nodeids: Collection[int] | None = None) -> None:
        if "cluster_id" in settings.totem:
            # The files of a managed cluster are the same on all nodes; the command line says where the state is.
            node.conf.write_text(corosync_conf(self.members, settings, "/nowhere", "/nowhere"))
        else:
            super().configure(node, settings, nodeids)

    def start_all(self, *, at_once: bool) -> int:
        """Start all daemons, staggering corosync unless `at_once`. Return the first start time in ns."""
        first_ns = time.monotonic_ns()
        for index, node in enumerate(self.nodes):
            if index and isinstance(node, CorosyncNode) and not at_once:
                time.sleep(STAGGER_S)
            self.start_node(node)
        return first_ns

    def start_node(self, node: NamespaceNode) -> None:
        """Start one daemon."""
        node.start()
        pid_file(node).write_text(f"{node.pid}\n")

    def ended(self) -> str | None:
        """Describe the daemons that have exited, or return None if all are running."""
        names = [f"{node.name} {last_line(node)}" for node in self.nodes if not node.running()]
        return f"ended: {'; '.join(names)}" if names else None

    def yield_to_switch(self) -> None:
        """Lower the daemons' real-time priority by one. They take the highest, so the switch could not preempt them."""
        for thread in self._threads():
            with contextlib.suppress(ProcessLookupError):
                if os.sched_getparam(thread).sched_priority == PRIORITY:
                    os.sched_setparam(thread, os.sched_param(PRIORITY - 1))

    def drop_real_time(self) -> None:
        """Give the daemons normal priority, without which no CPU quota applies."""
        for thread in self._threads():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setscheduler(thread, os.SCHED_OTHER, os.sched_param(0))

    def _threads(self) -> list[int]:
        return [int(thread) for node in self.nodes for thread in os.listdir(f"/proc/{node.pid}/task")]

    def age_s(self) -> float:
        """Return the time since a call of this method first saw the current ring. Raises RingError if there is none."""
        # A daemon that is still busy with the previous step may answer late, which does not make its ring new.
        require(self.nodes[0].view, VIEW_S, lambda: f"{self.nodes[0].name} reports no ring")
        if (view := self.nodes[0].view()) != self._seen:
            self._seen, self._seen_at = view, time.monotonic()
        return time.monotonic() - self._seen_at

    def wait_for_age(self, age_s: float) -> None:
        """Wait until the ring is that old. Raises RingError if another ring replaces it meanwhile."""
        time.sleep(max(0.0, age_s - self.age_s()))
        if self.age_s() < age_s:
            raise RingError(f"the ring did not last for {age_s:g} s")

    def close(self) -> None:
        # Kill all daemons at once, so that none spends time on a new ring.
        for node in self.nodes:
            node.signal(signal.SIGKILL)
        super().close()


def _encrypted(settings: RingSettings, engine: Engine, directory: Path) -> RingSettings:
    """Add the engine's encryption settings."""
    if engine.setup == "knet":
        settings = replace(settings, transport="knet", totem=settings.totem | KNET_CRYPTO)
    if not engine.cipher and "crypto_hash" not in settings.totem:
        return settings
    totem = {**settings.totem, "keyfile": write_key(directory / "key")}
    if settings.transport != "knet":
        totem["crypto_cipher"] = engine.cipher
    if settings.transport != "knet" and settings.further_networks:
        totem["cluster_id"] = "5ea" + 29 * "0"
    return replace(settings, totem=totem)


def pid_file(node: NamespaceNode) -> Path:
    """Where watching clients find the daemon's process id."""
    return node.directory / "pid"


def last_line(node: NamespaceNode) -> str:
    """Return the last line of a node's log, for error messages."""
    lines = [line for line in node.log_text(whole=True).splitlines() if line.strip()]
    return lines[-1][-160:] if lines else "(no log)"


def settings_for(nodes: int, options: Options) -> RingSettings:
    """Return the ring configuration for both engines. corosync ignores totem.silence."""
    totem = {} if options.silence_ms is None else {"silence": str(options.silence_ms)}
    if options.transport == "knet" and any(engine.cipher for engine in options.engines):
        totem |= KNET_CRYPTO
    settings = RingSettings(
        options.transport,
        system={"sched_rr": "yes" if options.real_time else "no"},
        totem=totem,
        further_networks=tuple(f"10.78.{link}.{{}}" for link in range(1, options.links)),
    )
    if nodes > 1:
        timers = options.timers()
        settings = replace(settings, token_ms=timers.token_ms, token_coefficient_ms=timers.coefficient_ms)
    return settings


def installed(engine: Engine) -> Engine:
    """Make the engine's interpreter path absolute, or install its commit if it names one. Raises RingError."""
    if not engine.commit:
        # Processes in a namespace start in /. Keep symlinks: the interpreter finds its venv through them.
        return replace(engine, python=str(Path(engine.python).absolute())) if "/" in engine.python else engine
    words = ["git", "-C", str(SOURCES), "rev-parse", "--verify", "--quiet", f"{engine.commit}^{{commit}}"]
    commit = subprocess.run(words, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        raise RingError(f"there is no commit {engine.commit} in this repository")
    try:
        return replace(engine, python=install_released(commit).python, commit=commit[:12])
    except (NoHistoryError, RuntimeError, subprocess.TimeoutExpired) as error:
        raise RingError(str(error)) from None


DESCRIBE = """
import importlib.machinery, os, sys
import totemd.cli.daemon, totemd.totem
suffixes = tuple(importlib.machinery.EXTENSION_SUFFIXES)
tree = os.walk(os.path.dirname(totemd.__file__))
print(sys.version.split()[0], sum(name.endswith(suffixes) for _, _, names in tree for name in names))
print(totemd.__file__)
"""


def describe_python(python: str) -> dict[str, str]:
    """Describe an interpreter and its totemd installation. Raises RingError if it cannot run totemd."""
    try:
        result = subprocess.run([python, "-c", DESCRIBE], capture_output=True, text=True, check=False)
    except OSError as error:
        raise RingError(f"{python}: {error.strerror}") from None
    if result.returncode != 0:
        raise RingError(f"{python} cannot run totemd: {(result.stderr.strip().splitlines() or ['?'])[-1]}")
    head, file = result.stdout.splitlines()
    version, compiled = head.split()
    return {"interpreter": python, "python": version, "totemd": file, "compiled_modules": compiled}
