"""Rules that find the damaged file that keeps the daemon from starting, and the way back.

The daemon's own error, `why`, `health` and `doctor` all use them. Each rule runs the loader that the daemon runs, and
changes nothing. The first rule that fails applies.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from shlex import quote
from typing import Final

from totemd.config.model import Configuration
from totemd.config.sealing import DEFAULT_KEYFILE
from totemd.daemon.managed.configuration_files import CHANGES_DIRECTORY, committed_change, stored_ledger
from totemd.daemon.managed.node_files import load_identity
from totemd.daemon.managed.provisional_files import load_provisional
from totemd.daemon.net.encryption import read_keys
from totemd.diagnosis.explanation import Explanation
from totemd.diagnosis.host_files import access_fault
from totemd.diagnosis.remedies import rejoin
from totemd.errors import AddressAway, DamagedFile, MachineError, OperatorError
from totemd.host.configuration import DEFAULT_FILE, read_configuration
from totemd.host.state import DEFAULT_STATE_DIR
from totemd.managed.identity import IDENTITY_FILE
from totemd.record import record
from totemd.services.changes.ledger import STATE_FILE
from totemd.services.changes.majorities import can_decide_without_others

START: Final = "run `systemctl restart totemd` here"


class HostFiles:
    """Where the daemon of this host finds its files. `keyfile` and `node` are its options, if it has any."""

    def __init__(self, config: str, state_dir: Path, keyfile: str | None = None, node: str | None = None) -> None:
        self.config = config
        self.state_dir = state_dir
        self.changes = state_dir / CHANGES_DIRECTORY
        self._keyfile = keyfile
        self._node = node

    @cached_property
    def configuration(self) -> Configuration | None:
        """The configuration that the daemon would start with, or None if it has no usable one."""
        ids = [file.name.removeprefix("ringid_") for file in self.state_dir.glob("ringid_*")]
        for node in (self._node, *ids[:1]):
            with suppress(OperatorError, MachineError):
                committed = committed_change(self.state_dir)
                text = None if committed is None else committed.text
                try:
                    return read_configuration(self.config, node, (), self._keyfile, text)
                except AddressAway as away:
                    return read_configuration(self.config, node, (away.address,), self._keyfile, text)
        return None

    @property
    def key(self) -> Path | None:
        """The file with the key of totemd's own encryption, if that is on."""
        seal = None if self.configuration is None else self.configuration.seal
        return None if seal is None else Path(seal.keyfile)

    @property
    def options(self) -> str:
        """The options that `totemctl cluster` needs for files that are not in their default places."""
        paths = (
            ("--config", self.config, DEFAULT_FILE),
            ("--state-dir", self.state_dir, DEFAULT_STATE_DIR),
            ("--keyfile", self.key or DEFAULT_KEYFILE, DEFAULT_KEYFILE),
        )
        return "".join(f" {option} {quote(str(path))}" for option, path, usual in paths if str(path) != usual)


@record
class StartRule:
    """A step of the daemon's start that raises OperatorError or MachineError, and the remedy if it does."""

    load: Callable[[HostFiles], object]
    remedy: Callable[[HostFiles, Exception], str]


def _aside(path: Path) -> str:
    return f"`mv --backup=numbered -T {quote(str(path))} {quote(f'{path}.damaged~')}`"


def _forget(path: Path) -> str:
    # The file may have held the only record of a change, apart from that on a node which is off.
    return f"make sure that all other nodes are running, then run {_aside(path)}, then {START}"


def _find_configuration(host: HostFiles) -> None:
    # The daemon would write the file again, but systemd does not start it without one.
    if not Path(host.config).exists() and committed_change(host.state_dir) is not None:
        raise MachineError(f"{host.config} is missing")


def _load_identity(host: HostFiles) -> None:
    if host.configuration is not None and host.configuration.local.uuid and load_identity(host.state_dir) is None:
        raise OperatorError(f"{host.state_dir / IDENTITY_FILE} is missing")


def _load_key(host: HostFiles) -> None:
    if host.key is not None:
        read_keys(host.key)


def _rejoin(host: HostFiles, configuration: Configuration) -> str:
    local = configuration.local
    others = [node.nodeid for node in configuration.nodes if node.nodeid != local.nodeid]
    can_invite = configuration.quorum.witness is not None or can_decide_without_others(configuration, others)
    if can_invite and configuration.seal is not None:
        return rejoin(local.name or str(local.nodeid), options=host.options)
    removal = f"remove {local.nodeid}" if can_invite else "recover"
    return (
        f"run `systemctl stop totemd` here, then `totemctl cluster {removal}` on another node, then `totemctl cluster "
        f"invite` on another node, then `totemctl cluster join --replace{host.options}` here"
    )


def _new_identity(host: HostFiles, _: Exception) -> str:
    assert host.configuration is not None
    if len(host.configuration.nodes) == 1:
        return "restore that file from a copy, or restore the cluster: see `totemctl cluster restore --help`"
    return f"let this host take its place in the cluster again: {_rejoin(host, host.configuration)}"


def _new_key(host: HostFiles, _: Exception) -> str:
    configuration, key = host.configuration, quote(str(host.key))
    assert configuration is not None
    generate = f"`rm -f {key} && totemctl cluster keygen {key}`"
    if len(configuration.nodes) == 1:
        return f"no other node shares the key, so run {generate}, then {START}"
    copy = f"copy {key} from another node and restart the daemon"
    if configuration.cluster_id is None:
        return f"{copy}; only if no node has a key yet, create one with {generate}"
    return f"{copy}, or fetch the key by joining again: {_rejoin(host, configuration)}"


RULES: Final = (
    StartRule(lambda host: committed_change(host.state_dir), lambda host, _: _forget(host.changes)),
    StartRule(
        _find_configuration,
        lambda host, _: (
            f"run `touch {quote(host.config)}`, which the daemon fills in again, then {START}, "
            "then `systemctl start totemd-files` if this node has a replica of the shared files"
        ),
    ),
    StartRule(_load_identity, _new_identity),
    StartRule(_load_key, _new_key),
    StartRule(lambda host: stored_ledger(host.state_dir), lambda host, _: _forget(host.changes / STATE_FILE)),
    StartRule(
        lambda host: load_provisional(host.state_dir),
        lambda _, error: f"run {_aside(Path(error.path))}, then {START}" if isinstance(error, DamagedFile) else "",
    ),
)


def start_fault(host: HostFiles) -> Explanation | None:
    """Return the fault in this host's files that keeps its daemon from starting, if this user can see one."""
    if (fault := access_fault(host.state_dir)) is not None:
        return Explanation("disk", fault[0], f"{fault[1]}, then {START}")
    for rule in RULES:
        try:
            rule.load(host)
        except (OperatorError, MachineError) as error:
            if isinstance(error.__cause__, PermissionError):
                return None
            return Explanation("file", str(error), rule.remedy(host, error))
        except PermissionError:
            return None
    return None
