"""Finds the damaged file that keeps the daemon from starting.

The daemon's own error, `why`, `health` and `doctor` all use this. It runs the daemon's loaders, and changes nothing.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from shlex import quote
from typing import Final

from totemd.client.errors import CannotConnect
from totemd.client.protocol import TOTEMD, socket_path
from totemd.client.records import decode_history_event
from totemd.config.model import Configuration
from totemd.config.nodes import address_advice
from totemd.config.sealing import DEFAULT_KEYFILE
from totemd.daemon.managed.configuration_files import CHANGES_DIRECTORY, committed_change, stored_ledger
from totemd.daemon.managed.node_files import load_identity
from totemd.daemon.managed.provisional_files import load_provisional
from totemd.daemon.net.encryption import read_keys
from totemd.daemon.start_files import check_key, last_committed, read_committed, state_dir_of
from totemd.diagnosis.finding import Finding, because, found
from totemd.diagnosis.host_files import access_fault
from totemd.diagnosis.store_startup import connection_fault
from totemd.errors import AddressAway, BadPacket, DamagedFile, MachineError, OperatorError, printable
from totemd.host.addresses import may_bind
from totemd.host.configuration import DEFAULT_FILE, read_configuration
from totemd.host.core_files import disable_core_dumps
from totemd.host.paths import find_visible_paths, path_exists
from totemd.host.start_error import read_start_error
from totemd.host.state import DEFAULT_STATE_DIR, read_file
from totemd.ipc.native.events import history_map
from totemd.limits import STATE_FILE_BYTES_MAX
from totemd.managed.identity import IDENTITY_FILE
from totemd.record import replace
from totemd.services.changes.ledger import STATE_FILE
from totemd.services.changes.majorities import can_decide_without_others
from totemd.services.history.node_log import NodeLog
from totemd.services.history.service import own_file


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
        ids = [file.name.removeprefix("ringid_") for file in find_visible_paths(self.state_dir, "ringid_*")]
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


def _damaged(code: str, path: Path | str, error: Exception) -> Finding:
    return found(code, error=str(error), path=str(path), aside=f"{path}.damaged~")


def _find_configuration(host: HostFiles) -> None:
    # The daemon would write the file again, but systemd does not start it without one.
    if not path_exists(Path(host.config)) and committed_change(host.state_dir) is not None:
        raise MachineError(f"{host.config} is missing")


def _load_identity(host: HostFiles) -> None:
    if host.configuration is not None and host.configuration.local.uuid and load_identity(host.state_dir) is None:
        raise OperatorError(f"{host.state_dir / IDENTITY_FILE} is missing")


def _load_key(host: HostFiles) -> None:
    if host.key is not None:
        read_keys(host.key)


def _rejoin(host: HostFiles, configuration: Configuration) -> Finding:
    local = configuration.local
    others = [node.nodeid for node in configuration.nodes if node.nodeid != local.nodeid]
    can_invite = configuration.quorum.witness is not None or can_decide_without_others(configuration, others)
    if can_invite and configuration.seal is not None:
        return found("step.rejoin", node=local.name or local.nodeid, options=host.options)
    removal = f"totemctl node remove {local.nodeid}" if can_invite else "totemctl cluster recover"
    return found("step.rejoin_anew", removal=removal, options=host.options)


def _lost_identity(host: HostFiles, error: Exception) -> Finding:
    assert host.configuration is not None
    if len(host.configuration.nodes) == 1:
        return found("file.only_identity", error=str(error))
    return found("file.identity", error=str(error), rejoin=_rejoin(host, host.configuration))


def _lost_key(host: HostFiles, error: Exception) -> Finding:
    configuration, key = host.configuration, str(host.key)
    assert configuration is not None
    if len(configuration.nodes) == 1:
        return found("file.only_key", error=str(error), key=key)
    if configuration.cluster_id is None:
        return found("file.unmanaged_key", error=str(error), key=key)
    return found("file.key", error=str(error), key=key, rejoin=_rejoin(host, configuration))


def _bad_address_file(_: HostFiles, error: Exception) -> Finding:
    is_damaged = isinstance(error, DamagedFile)
    return _damaged("file.damaged" if is_damaged else "file.error", getattr(error, "path", ""), error)


_STEPS: Final[tuple[tuple[Callable[[HostFiles], object], Callable[[HostFiles, Exception], Finding]], ...]] = (
    (lambda host: committed_change(host.state_dir), lambda host, error: _damaged("file.changes", host.changes, error)),
    (_find_configuration, lambda host, error: found("file.missing", error=str(error), path=host.config)),
    (_load_identity, _lost_identity),
    (_load_key, _lost_key),
    (
        lambda host: stored_ledger(host.state_dir),
        lambda host, error: _damaged("file.changes", host.changes / STATE_FILE, error),
    ),
    (lambda host: load_provisional(host.state_dir), _bad_address_file),
)
"""The steps of the daemon's start, each with the finding for its OperatorError or MachineError."""


def start_fault(host: HostFiles) -> Finding | None:
    """Return the fault in this host's files that keeps its daemon from starting, if this user can see one."""
    if (fault := access_fault(host.state_dir)) is not None:
        return because(fault, "disk.daemon")
    for load, explain in _STEPS:
        try:
            load(host)
        except (OperatorError, MachineError) as error:
            return None if isinstance(error.__cause__, PermissionError) else explain(host, error)
        except PermissionError:
            return None
    return None


def missing_address(path: str, state_dir_option: Path | str | None) -> Finding | None:
    """Return a finding if the host of a managed cluster's node has none of that node's ring addresses."""
    with suppress(OperatorError, MachineError):
        state_dir = state_dir_of(path, state_dir_option)
        if (committed := last_committed(state_dir)) is not None:
            known = read_committed(path, committed.text, state_dir, address_needed=False)
            local = known.local
            if known.allows_address_changes and not any(map(may_bind, local.bind_addresses.values())):
                for other in (node for node in known.nodes if node != local and may_bind(node.address)):
                    return found(
                        "file.other_address",
                        address=local.address,
                        present=other.address,
                        owner=other.nodeid,
                        local=local.nodeid,
                    )
                return found("file.no_address", address=local.address, advice=address_advice(local))
    return None


def cannot_start(
    socket: str | None,
    config: str | None = None,
    state_dir: Path | str | None = None,
    keyfile: str | None = None,
    node: str | None = None,
) -> Finding | None:
    """Return the fault that this host's files show, or else the error of the daemon's last start, or None."""
    socket, fault = socket_path(socket), None
    # The default files belong to the default daemon.
    if config := config or (DEFAULT_FILE if socket == TOTEMD.socket else None):
        disable_core_dumps()
        fault = start_fault(HostFiles(config, state_dir_of(config, state_dir), keyfile, node))
    failed = read_start_error(Path(socket).parent)
    # If both name the same fault, the daemon's remedy is better: it knows the daemon's options.
    if failed is not None and (fault is None or printable(fault.identity) == failed[2]):
        stored = found("file.advised" if failed[1] else "file.error", error=failed[0], advice=failed[1])
        fault = replace(stored, cause=fault.cause) if fault else stored
    return fault and because(fault, "file.cannot_start")


def why_not_running(error: CannotConnect, config: str, state_dir: Path | str | None) -> Finding:
    """Return why no daemon answers, from this host's files and the last event that the daemon recorded."""
    disable_core_dumps()
    # The address comes first: a host that has another node's address would be taken for that node.
    if fault := missing_address(config, state_dir) or cannot_start(error.path, config, state_dir):
        return fault
    host = HostFiles(config, state_dir_of(config, state_dir))
    with suppress(OSError):
        if not path_exists(Path(config)) and not any(find_visible_paths(host.state_dir, "ringid_*")):
            return found("file.no_cluster", path=config)
    try:
        configuration = host.configuration or read_configuration(config, None)
        check_key(configuration)
    except (OperatorError, MachineError) as invalid:
        return because(found("file.invalid", error=str(invalid)), "file.cannot_start")
    nodeid = configuration.local.nodeid
    log = NodeLog(nodeid)
    with suppress(MachineError, BadPacket):
        log.read(read_file(host.state_dir / own_file(nodeid), STATE_FILE_BYTES_MAX))
    for last in (decode_history_event(history_map(event)) for event in [*log.events()][-1:]):
        return found("stopped" if last.kind == "stopped" else "crash.local", (last.node,), (last,), event=last)
    return found("no_daemon", error=connection_fault(error.path, error))
