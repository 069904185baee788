"""The benchmark's virtual network, and the rings that run on it."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Container, Sequence
from dataclasses import replace
from pathlib import Path

from totemd_bench.figures import Figures
from totemd_bench.plan import IDEAL, MANAGED, Engine, Network, Options
from totemd_bench.switch import PRIORITY, Switch, mac_address, set_static_arp
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.loads import compile_client
from totemd_lab.namespaces import CorosyncNode, NamespaceNode, TotemdNode
from totemd_lab.namespaces.managed import write_managed
from totemd_lab.network.faults import drop_multicasts, heal
from totemd_lab.places import PRIVATE_MOUNTS, Bridge, Namespace
from totemd_lab.released import NoHistoryError, install_released

SOURCES = Path(__file__).parent.parent
STAGGER_S = 0.3
"""Delay between corosync starts: started simultaneously, they abort or take long to form a ring."""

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


def switch_command(directory: Path, *, real_time: bool) -> list[str]:
    """Compile switch.c into `directory`, and return the command that runs it."""
    prefix = ["chrt", "--fifo", str(PRIORITY)] if real_time else []
    return [*prefix, str(compile_client(SOURCES / "switch.c", directory))]


class BenchTotemd(TotemdNode):
    """totemd, run by a chosen interpreter."""

    def __init__(self, member: Member, place: Namespace, directory: Path, python: str) -> None:
        super().__init__(member, place, directory)
        self._python = python

    def _argv(self) -> list[str]:
        return [self._python, *super()._argv()[1:]]


class Stage:
    """A bridge with a namespace per node, plus one for packet capture that is connected only when needed."""

    def __init__(self, nodes: int, settings: RingSettings, switch: Sequence[str] = ()) -> None:
        """With `switch`, a result of `switch_command`, the first network can have delay and loss."""
        self.settings = settings
        self.members = [
            Member(
                nodeid,
                settings.network.format(nodeid),
                tuple(network.format(nodeid) for network in settings.further_networks),
            )
            for nodeid in range(1, nodes + 1)
        ]
        self.places: list[Namespace] = []
        self._bridge = Bridge()
        self._switch = Switch(self._bridge, nodes, switch) if switch else None
        self._further = [Bridge(f"eth{link}") for link, _ in enumerate(settings.further_networks, 1)]
        try:
            for address in [*(member.address for member in self.members), settings.network.format(250)]:
                place = Namespace()
                self.places.append(place)
                self._bridge.attach(place, f"{address}/{settings.prefix_length}", mac_address(len(self.places)))
            if switch:
                set_static_arp(self.places[:nodes], [member.address for member in self.members])
            for link, bridge in enumerate(self._further):
                for member, place in zip(self.members, self.places, strict=False):
                    bridge.attach(place, f"{member.further[link]}/{settings.prefix_length}")
            self.plug_listener(up=False)
        except BaseException:
            self.close()
            raise

    @property
    def listener(self) -> Namespace:
        """The capture namespace, which receives every multicast while connected."""
        return self.places[-1]

    def set_network(self, network: Network) -> Figures:
        """Change the delay and loss; see `Switch.set_network`."""
        assert self._switch is not None or network == IDEAL
        return {} if self._switch is None else self._switch.set_network(network)

    def plug(self, node: NamespaceNode, *, up: bool) -> None:
        """Connect or disconnect a node's bridge port. The node keeps its address."""
        self._bridge.set_port(node.nodeid, up)

    def plug_listener(self, *, up: bool) -> None:
        """Plug the listener in or out."""
        self._bridge.set_port(len(self.places), up)

    def sweep(self) -> None:
        """Remove what killed daemons and clients leave in the namespaces' private directories."""
        for place in self.places:
            for directory in PRIVATE_MOUNTS:
                for entry in Path(f"/proc/{place.pid}/root{directory}").iterdir():
                    if entry.is_dir() and not entry.is_symlink():
                        shutil.rmtree(entry, ignore_errors=True)
                    else:
                        entry.unlink(missing_ok=True)

    def close(self) -> None:
        """Remove the namespaces and bridges. Idempotent."""
        if self._switch is not None:
            self._switch.close()
        for place in self.places:
            place.close()
        for bridge in (self._bridge, *self._further):
            bridge.close()


class Ring:
    """The nodes of one engine; node ids in `real` run corosync instead. The constructor starts nothing."""

    def __init__(
        self, stage: Stage, engine: Engine, directory: Path, programs: Programs, real: Container[int] = ()
    ) -> None:
        self.stage = stage
        self.engine = engine
        self.directory = directory
        self.programs = programs
        self.nodes: list[NamespaceNode] = []
        self.formed_s = 0.0
        """Time from the start of the first daemon to full membership."""
        for member, place in zip(stage.members, stage.places, strict=False):
            home = directory / member.name
            home.mkdir(parents=True)
            if engine.python and member.nodeid not in real:
                self.nodes.append(BenchTotemd(member, place, home, engine.python))
            else:
                self.nodes.append(CorosyncNode(member, place, home))
            node = self.nodes[-1]
            # The files of a managed cluster are the same on all nodes; the command line says where the state is.
            managed = "cluster_id" in self._settings().totem
            where = ("/nowhere", "/nowhere") if managed else (str(node.state), str(home / "corosync.log"))
            node.conf.write_text(corosync_conf(stage.members, self._settings(), *where))
        if engine.setup == MANAGED:
            write_managed(self.nodes, stage.settings)

    def _settings(self) -> RingSettings:
        """Return the stage's settings plus the engine's encryption settings."""
        settings = self.stage.settings
        if self.engine.setup == "knet":
            settings = replace(settings, transport="knet", totem=settings.totem | KNET_CRYPTO)
        if not self.engine.cipher and "crypto_hash" not in settings.totem:
            return settings
        key = self.directory / "key"
        if not key.exists():
            key.write_bytes(os.urandom(128))
            key.chmod(0o600)
        totem = {**settings.totem, "keyfile": str(key)}
        if settings.transport != "knet":
            totem["crypto_cipher"] = self.engine.cipher
        if settings.transport != "knet" and settings.further_networks:
            totem["cluster_id"] = "5ea" + 29 * "0"
        return replace(settings, totem=totem)

    def start(self, *, at_once: bool) -> int:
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
        for node in self.nodes:
            for thread in map(int, os.listdir(f"/proc/{node.pid}/task")):
                with contextlib.suppress(ProcessLookupError):
                    if os.sched_getparam(thread).sched_priority == PRIORITY:
                        os.sched_setparam(thread, os.sched_param(PRIORITY - 1))

    def set_loss(self, percent: int) -> None:
        """Drop this percentage of incoming multicasts at each node."""
        for node in self.nodes:
            if percent:
                drop_multicasts(node, percent)
            else:
                heal(node)

    def stop(self) -> None:
        """Kill all daemons at once."""
        for node in self.nodes:
            if node.running():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(node.pid, signal.SIGKILL)
        for node in self.nodes:
            node.close()
        self.stage.sweep()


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
    if nodes > 1 and options.token_ms is not None:
        settings = replace(settings, token_ms=options.token_ms, token_coefficient_ms=0)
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
