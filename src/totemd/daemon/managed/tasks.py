"""The daemon's additional components for a managed cluster, which replicates its own configuration.

They store the configuration and handle cluster administration. Other clusters never import this module. At startup, the
daemon is given a `Managed` object and calls `Managed.open`, `Managed.attach` and `Managed.run`, in that order.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

import trio

from totemd.config.model import Configuration, LoggingSettings
from totemd.daemon.inspection import fault
from totemd.daemon.managed.cluster import ClusterFront
from totemd.daemon.managed.configuration_effects import ConfigurationEffect, ConfigurationWriter, ParseText
from totemd.daemon.managed.configuration_files import (
    CHANGES_DIRECTORY,
    ConfigurationFiles,
    committed_change,
    stored_ledger,
)
from totemd.daemon.managed.configuration_requests import ConfigurationFront
from totemd.daemon.managed.key_renewal import KeyRenewal
from totemd.daemon.managed.node_files import JOINING_FILE, remove
from totemd.daemon.managed.own_identity import OwnIdentity
from totemd.daemon.managed.proposals import Proposer
from totemd.daemon.witness.client import WitnessClient, node_name_of
from totemd.errors import BadPacket, MachineError, OperatorError
from totemd.host.logs import Logger
from totemd.managed.boxes import load_key_exchange, open_box
from totemd.managed.change import Change, box_context
from totemd.managed.identity import IDENTITY_FILE, Identity
from totemd.managed.node_status import joining_votes
from totemd.naming import node_name
from totemd.node import Node
from totemd.node.catching_up import CatchingUp
from totemd.node.effects import AskWitness
from totemd.services.changes.ledger import HISTORY_FILE, decode_entries, encode_entries
from totemd.wire.witness import Reply, StorageFault

# No valid state file name can end with this suffix.
DAMAGED_SUFFIX: Final = ".damaged~"
"""The suffix added to the name of a corrupt configuration history file, which is kept only for inspection."""


class Managed:
    """The parts of the daemon that store the replicated configuration and handle cluster administration.

    `parse` is a function that parses the text of a corosync.conf for this node.
    """

    def __init__(self, *, file: Path, state_dir: Path, committed: Change | None, parse: ParseText) -> None:
        """Load the node's uuid and key pair. Raises MachineError or OperatorError if they cannot be read."""
        self._own = OwnIdentity(state_dir)
        self.on_versions: Callable[[list[Configuration]], None] = lambda configurations: None
        """A callback that receives all versions of the configuration that may currently be active on some member.

        It is called at each step of a configuration change.
        """
        self._file = file
        self._state_dir = state_dir
        self._committed = committed
        self._parse = parse
        self._writer: ConfigurationWriter | None = None
        self._witness: WitnessClient | None = None
        self._warnings: list[str] = []
        self._early: list[ConfigurationEffect] = []
        """Requests to store or validate corosync.conf that arrived during startup, before a worker existed to run them.

        The `attach` method creates the worker and passes them on.
        """

    @property
    def identity(self) -> Identity | None:
        """This node's uuid and private keys."""
        return self._own.current

    def open(self, configuration: Configuration) -> Mapping[str, bytes]:
        """Load the files that record corosync.conf changes, completing any writes that a crash interrupted.

        Return {file name: content}. Raise MachineError for an I/O error. Raise OperatorError for invalid content, such
        as a damaged file or a node uuid that is not this host's.
        """
        check_identity(configuration, self.identity)
        load_key_exchange()
        self._own.follow(configuration.local.public_key)
        keyfile = None if configuration.seal is None else Path(configuration.seal.keyfile)
        self._files = ConfigurationFiles(
            file=self._file, state_dir=self._state_dir, keyfile=keyfile, committed=self._committed
        )
        self._configuration = configuration
        records = self._files.open(configuration)
        self._warnings += self._files.warnings
        return self._validate_state_files(records)

    def _validate_state_files(self, records: dict[str, bytes]) -> Mapping[str, bytes]:
        """Validate the replicated configuration's state files at startup, and return the usable ones.

        A damaged history file is set aside. Damage to any other file raises OperatorError.
        """
        # The history is only informational; the other files determine the configuration.
        directory = self._state_dir / CHANGES_DIRECTORY
        stored_ledger(self._state_dir)
        try:
            decode_entries(records.get(HISTORY_FILE, encode_entries([])))
        except BadPacket as error:
            del records[HISTORY_FILE]
            file = directory / HISTORY_FILE
            kept = file.with_name(f"{file.name}{DAMAGED_SUFFIX}")
            try:
                file.rename(kept)
            except OSError as failure:
                raise MachineError(f"cannot rename {file}, which is damaged: {failure.strerror}") from failure
            self._warnings.append(
                f"{file} is damaged ({error}), so a new configuration history is started; the file is kept as {kept}"
            )
        return records

    def open_box(self, change: Change) -> bytes | None:
        """Decrypt and return the new ring encryption keys that are attached to a cluster-wide configuration change.

        A change that rotates the keys carries one copy (a "box") per node, encrypted with that node's public key.
        Return None if there is no copy for this node. Raise BadPacket if decryption fails.
        """
        configuration = self._configuration
        box = change.boxes.get(configuration.local.nodeid)
        if box is None:
            return None
        sender = configuration.node(change.proposer)
        if self.identity is None:
            raise BadPacket("bad box", text=f"this node's private key is missing; restore {self._state_dir}")
        if sender is None or sender.public_key is None or configuration.cluster_id is None:
            raise BadPacket(
                "bad box",
                text=f"corosync.conf lacks totem.cluster_id or the public_key of the sender, node {change.proposer}",
            )
        return open_box(self.identity, sender.public_key, box, box_context(configuration.cluster_id, change))

    def attach(self, node: Node, logger: Logger, changed: Callable[[], None], pump: Callable[[], None]) -> None:
        """Register the handlers for configuration and cluster administration requests with `node`.

        The callback `changed` is called whenever a new configuration becomes active. The handlers call `pump` to send
        the packets and replies that they have queued.
        """
        assert node.changes is not None
        self._changes = node.changes
        for warning in self._warnings:
            logger.log("warning", "CONFIG", warning)

        def take() -> None:
            self._configuration = node.configuration
            self._renewal.configuration_changed()
            self._end_joining(logger)
            changed()
            self._warn_of_forbidden_log_file(logger)
            self._cluster.notice()

        if self.identity is not None:
            self._witness = _witness_client(self.identity, node, pump)
            self._own.observers.append(self._witness.use_identity)
        self._writer = writer = ConfigurationWriter(
            node, self._files, self._parse, logger, changed=take, pump=pump, witness=self._witness
        )
        proposer = Proposer(node, node.changes, pump, self.identity)
        self._own.observers.append(proposer.use_identity)
        self._cluster = ClusterFront(node, node.changes, self._state_dir, proposer, pump, os.urandom)
        self._renewal: KeyRenewal = KeyRenewal(
            node,
            self._own,
            proposer,
            pump,
            is_writing=lambda: writer.busy,
            end_invitations=self._cluster.end_invitations,
        )
        self._front = ConfigurationFront(
            node, node.changes, proposer, lambda: writer.state, self._parse, pump, self._renewal
        )
        node.api.replicated = self._front
        node.api.cluster = self._cluster
        if node.encrypted_envelope is not None:
            catching_up = CatchingUp(node, self.identity, os.urandom)
            self._own.observers.append(catching_up.machine.use_identity)
        for effect in self._early:
            writer.perform(effect)
        self._early.clear()
        self._end_joining(logger)
        self._warn_of_forbidden_log_file(logger)

    def permitted(self, settings: LoggingSettings) -> LoggingSettings:
        """Return the logging `settings` without the log files that this host's path allowlist forbids."""
        return self._files.places.permitted(settings)

    def _warn_of_forbidden_log_file(self, logger: Logger) -> None:
        settings = self._configuration.logging
        if self.permitted(settings) != settings:
            file = settings.logfile
            logger.log(
                "warning",
                "CONFIG",
                f"nothing is logged to {file}: a managed cluster's log files must be below /var/log",
            )

    def _end_joining(self, logger: Logger) -> None:
        """Delete the file that marks this host's `totemctl cluster join` as unfinished, if the join is now complete.

        A join is complete once the configuration gives the new node its quorum votes.
        """
        # While the marker exists, another `totemctl cluster join` is allowed to overwrite this node's files.
        if joining_votes(self._configuration, self._configuration.local) is not None:
            return
        try:
            remove(self._state_dir / JOINING_FILE)
        except MachineError as error:
            logger.log("warning", "JOIN", str(error))

    def perform(self, effect: ConfigurationEffect | AskWitness) -> None:
        """Queue the I/O that `effect` asks for: storing or validating a configuration, or contacting the witness."""
        if isinstance(effect, AskWitness):
            if self._witness is not None:
                self._witness.send(effect.settings, node_name_of(self._configuration), effect.request)
        elif self._writer is None:
            self._early.append(effect)
        else:
            self.on_versions(self._changes.possibly_active())
            self._writer.perform(effect)

    @property
    def busy(self) -> bool:
        """Whether any configuration change is still waiting to be written to disk."""
        return self._writer is not None and self._writer.busy

    @property
    def needs_restart(self) -> bool:
        """Whether the committed corosync.conf has a different config_version from the one that the daemon runs with."""
        committed = self._files.committed
        return committed is not None and committed.version != self._configuration.config_version

    async def run(self) -> None:
        """Run the tasks that store the replicated configuration and administer the cluster, until cancelled."""
        assert self._writer is not None, "attached"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._writer.run)
            nursery.start_soon(self._renewal.run)
            if self._witness is not None:
                nursery.start_soon(self._witness.run)
            await self._front.run(nursery)
            await self._cluster.run(nursery)

    def file_faults(self) -> list[dict[str, object]]:
        """Return what is wrong with corosync.conf, which is only a copy of the committed text. Blocks on the disk."""
        on_disk = self._files.last_seen
        if on_disk.edited:
            return [fault("configuration_edited", on_disk.path, on_disk.problem)]
        try:
            self._files.check_writable()
        except MachineError as error:
            return [fault("configuration_unwritable", self._files.file.parent, error)]
        return []

    def state_faults(self) -> Iterator[dict[str, object]]:
        """Yield the damaged state files that would fail the next start. Blocks on the disk."""
        file = self._state_dir / IDENTITY_FILE
        try:
            if not self._own.is_on_disk():
                yield fault("identity", file, f"{file} is missing or has been replaced")
        except (OperatorError, MachineError) as error:
            yield fault("identity", file, error)
        try:
            stored_ledger(self._state_dir)
            committed_change(self._state_dir)
        except (OperatorError, MachineError) as error:
            yield fault("versions_damaged", self._state_dir / CHANGES_DIRECTORY, error)

    def text_in_force(self) -> str:
        """Return the corosync.conf text that the cluster has committed, which is what a reload must use.

        Raise OperatorError if the local file has been edited by hand.
        """
        on_disk = self._files.check_file()
        if on_disk.edited:
            raise OperatorError(
                f"cannot reload a configuration file that was changed locally ({on_disk.path} {on_disk.problem}); "
                "to apply the file to the cluster, run totemctl cluster config apply"
            )
        assert self._files.committed is not None, "opened"
        return self._files.committed.text


def _witness_client(identity: Identity, node: Node, pump: Callable[[], None]) -> WitnessClient:
    def answered(reply: Reply) -> None:
        node.witness_answered(reply, trio.current_time())
        pump()

    def failed(reason: str | StorageFault) -> None:
        node.witness_failed(reason, trio.current_time())
        pump()

    return WitnessClient(identity, answered, failed)


def check_identity(configuration: Configuration, identity: Identity | None) -> None:
    """Raise OperatorError if the nodelist gives this node a uuid that is not the one stored on this host."""
    local = configuration.local
    if local.uuid is None:
        return
    name = node_name(local.nodeid, local.name)
    if identity is None:
        raise OperatorError(
            f"this host has no identity (node uuid and key pair), but the configuration has one for {name}"
        )
    if identity.uuid.hex() != local.uuid:
        if local.replaced_in:
            raise OperatorError(
                f"this host cannot run as {name}: it was replaced by another host in configuration version "
                f"{local.replaced_in}. To add this host back as a new node, run totemctl cluster join --replace"
            )
        raise OperatorError(
            f"this host cannot run as {name}: the node uuid in its state directory differs from the one "
            "in the nodelist. If the disk is a copy of another node's, join this host as a new node"
        )
