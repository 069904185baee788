"""The daemon's side of `totemctl node set`, which changes a node's address, name or votes.

An address set with --without-quorum applies only on this host at first. This module commits such addresses for the
whole cluster once there is quorum. See protocol/, chapter "Changing a node".
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import trio

from totemd.config.model import NodeEntry
from totemd.daemon.managed.link_trials import LinkTester
from totemd.daemon.managed.proposals import Compose, Proposer
from totemd.daemon.managed.provisional_files import delete_provisional, load_provisional
from totemd.daemon.managed.replicas import KnownReplicas
from totemd.daemon.managed.slow_requests import note_effect
from totemd.errors import MachineError, OperatorError, ServiceError
from totemd.host.shortage.threads import in_thread, retry_in_thread
from totemd.ids import NodeId
from totemd.ipc.native.ports import NodeChange
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, Change
from totemd.managed.completion import AlreadyCompleted
from totemd.managed.departure import disagreement, vote_obstacle
from totemd.managed.editing.links import check_link_exists
from totemd.managed.editing.node_settings import (
    check_name,
    check_plain_majority,
    checked_address,
    find_changeable,
    holder_of,
    links_with,
)
from totemd.managed.editing.nodelist import set_votes, setting, with_settings
from totemd.managed.editing.provisional import ProvisionalAddress, applicable, with_addresses
from totemd.managed.link_trial import Trial
from totemd.node import Node
from totemd.services.changes.api import Outcome
from totemd.services.changes.majorities import VotingRights, next_votes, voting_rights, with_votes
from totemd.services.changes.service import ReplicatedConfiguration
from totemd.services.link_trials import IDENT_SIZE

CONFIRM_TIMEOUT_S: Final = ROLLBACK_AFTER_DEFAULT_S + 10.0
"""How long a request waits for a configuration version to be either confirmed or rolled back."""
POLL_INTERVAL_S: Final = 0.05
QUORUM_POLL_S: Final = 1.0
"""Seconds between checks for quorum while an address change made with --without-quorum waits to be committed."""
RETRY_S: Final = 60.0
"""Seconds before a failed commit of the addresses set with --without-quorum is retried."""


class NodeEditor:
    """Changes the address, name and votes of nodes in the nodelist.

    The callback `check_accepted` must raise an error if the cluster did not accept a change.
    """

    def __init__(
        self,
        node: Node,
        changes: ReplicatedConfiguration,
        proposer: Proposer,
        tester: LinkTester,
        replicas: KnownReplicas,
        state_dir: Path,
        *,
        name_of: Callable[[NodeId], str],
        check_accepted: Callable[[Outcome], None],
    ) -> None:
        self._node = node
        self._changes = changes
        self._proposer = proposer
        self._tester = tester
        self._replicas = replicas
        self._state_dir = state_dir
        self._name_of = name_of
        self._check_accepted = check_accepted

    async def change(self, wanted: NodeChange, who: str) -> dict[str, object]:
        """Validate and apply a request to change a node's address, name or votes, and return the reply.

        Raises OperatorError or ServiceError.
        """
        nodeid = find_changeable(self._node.configuration, wanted.node).nodeid
        votes = self._entry(nodeid).quorum_votes
        if wanted.votes is not None and wanted.votes != votes:
            self._check_vote_change(nodeid, wanted.votes)
            if not wanted.votes:
                await self._check_replica_can_go(nodeid)
        settings = self._new_settings(nodeid, wanted)
        address = settings.get(f"ring{wanted.link}_addr")
        holder = None if address is None else holder_of(self._node.configuration, wanted.link, address)
        problems = [] if address is None else await self._test_address(nodeid, wanted.link, address)
        if problems and not wanted.force:
            lines = "\n  ".join(problems)
            raise OperatorError(
                f"nothing was changed because the address {address} does not work (use --force to set it anyway):"
                f"\n  {lines}"
            )
        if settings:
            values = " and ".join(f"{key} {value}" for key, value in settings.items())
            await self._commit(
                # Validate again on each attempt, because a concurrent change may have taken the name or address.
                partial(self._edit, nodeid, wanted),
                who,
                f"{self._name_of(nodeid)} has {values}",
            )
        if address is not None:
            await self._confirm_address(nodeid, wanted)
        elif wanted.address is not None:
            await self._drop_provisional(nodeid, wanted.link)
        if wanted.votes is not None:
            await self._change_votes(nodeid, wanted.votes, who)
            if reason := await self._replicas.wait(partial(disagreement, nodeid=nodeid)):
                raise OperatorError(
                    f"the votes of {self._name_of(nodeid)} are set, but its replica has not followed yet: {reason}. "
                    "Then repeat this command"
                )
        node = self._entry(nodeid)
        return {
            "nodeid": nodeid,
            "name": node.name,
            "link": wanted.link,
            "address": node.bind_addresses.get(wanted.link),
            "votes": node.quorum_votes,
            "member": nodeid in self._node.context.members,
            "changed": bool(settings) or node.quorum_votes != votes,
            "version": self._changes.current().version,
            "problems": problems,
            "displaced": None if holder is None or holder.nodeid == nodeid else holder.nodeid,
        }

    def _entry(self, nodeid: NodeId) -> NodeEntry:
        node = self._node.configuration.node(nodeid)
        if node is None:
            raise OperatorError(f"node {nodeid} is no longer in the nodelist: another change removed it")
        return node

    async def _commit(self, compose: Compose, who: str, what: str) -> None:
        self._check_accepted(await self._proposer.propose("edit", compose, who=who, what=what))

    # Name and address

    def _new_settings(self, nodeid: NodeId, wanted: NodeChange) -> dict[str, str]:
        """Validate a node's requested name and address, and return the nodelist settings that must change."""
        configuration, node = self._node.configuration, self._entry(nodeid)
        settings = {}
        if wanted.name is not None:
            check_name(configuration, node, wanted.name)
            settings["name"] = wanted.name
        if wanted.address is not None:
            absent = configuration.votes.keys() - set(self._node.context.members)
            address = checked_address(configuration, node, wanted.link, wanted.address, absent)
            settings[f"ring{wanted.link}_addr"] = address
        text = self._changes.current().text
        return {key: value for key, value in settings.items() if setting(text, nodeid, key) != value}

    def _edit(self, nodeid: NodeId, wanted: NodeChange, base: Change) -> str:
        """Return the text with the node's new name and address. An absent node with that address gets the old one."""
        text, key, settings = base.text, f"ring{wanted.link}_addr", self._new_settings(nodeid, wanted)
        if key in settings:
            move = ProvisionalAddress(nodeid, wanted.link, setting(text, nodeid, key) or "", settings[key])
            text = with_addresses(text, [move])
        return with_settings(text, nodeid, settings)

    async def _test_address(self, nodeid: NodeId, link: int, address: str) -> list[str]:
        """Test a running node's new address with all members, and return the problems found."""
        # Until the previous change is confirmed, the node may have a standby socket at this address.
        await self._wait_confirmed()
        configuration = self._node.configuration
        members = [node for node in configuration.nodes if self._node.context.in_ring(node.nodeid)]
        node = self._entry(nodeid)
        if node not in members:
            return []
        # If another link already works at this address, it carries the ring until all nodes have moved there.
        others = [number for number in links_with(node, address) if number != link]
        if others and all(self._node.envelope.reaches(member.nodeid, others) for member in members):
            return []
        check_link_exists(configuration, link)
        addresses = {member.nodeid: member.bind_addresses[link] for member in members} | {nodeid: address}
        return await self._tester.problems(Trial(os.urandom(IDENT_SIZE), link, addresses), self._name_of)

    async def _wait_confirmed(self) -> None:
        with trio.move_on_after(CONFIRM_TIMEOUT_S):
            while not self._changes.confirmed:
                await trio.sleep(POLL_INTERVAL_S)

    async def _confirm_address(self, nodeid: NodeId, wanted: NodeChange) -> None:
        """Wait up to CONFIRM_TIMEOUT_S for the change of a node's address to become permanent.

        Until then, the cluster may undo the change automatically if it loses quorum. Raise OperatorError on timeout, or
        if the node no longer has the address in `wanted`.
        """
        await self._wait_confirmed()
        if not self._changes.confirmed or self._new_settings(nodeid, wanted):
            raise OperatorError(
                f"cannot confirm the node's new address {wanted.address}: the cluster lost quorum, or the address was "
                "changed again. A change that costs quorum may be rolled back automatically. "
                "Keep the old address on the host, and check the result with totemctl cluster config history"
            )

    # Votes

    async def _change_votes(self, nodeid: NodeId, target: int, who: str) -> None:
        """Change a node's votes to `target`, in steps that are small enough to rule out split brain."""

        def compose(votes: int, rights: VotingRights, base: Change) -> str:
            if self._check_vote_change(nodeid, target).votes != rights.votes:
                raise OperatorError("another command is changing votes; check totemctl cluster nodes, and try again")
            return set_votes(base.text, nodeid, votes)

        while self._entry(nodeid).quorum_votes != target:
            rights = self._check_vote_change(nodeid, target)
            # With thousands of votes, this takes too long for the token to wait.
            votes = await in_thread(next_votes, rights, nodeid, target)
            what = f"{self._name_of(nodeid)} has quorum_votes {votes}"
            await self._commit(partial(compose, votes, rights), who, what)

    async def _check_replica_can_go(self, nodeid: NodeId) -> None:
        """Raise OperatorError if the node's replica would have to keep counting after the node has lost its votes."""
        if nodeid in self._replicas.stores().running and (
            reason := await self._replicas.wait(partial(vote_obstacle, nodeid=nodeid))
        ):
            raise OperatorError(
                f"{self._name_of(nodeid)} cannot give up its votes yet: {reason}. Then repeat this command"
            )

    def _check_vote_change(self, nodeid: NodeId, target: int) -> VotingRights:
        """Raise OperatorError if it is unsafe to give node `nodeid` a total of `target` votes.

        Otherwise return the current votes of all nodes.
        """
        configuration, votequorum = self._node.configuration, self._node.votequorum
        check_plain_majority(configuration)
        if votequorum is not None and votequorum.forced.now is not None:
            raise OperatorError(
                "cannot change a node's votes while expected_votes is manually overridden: the absent nodes could "
                "form a second quorate partition. Start those nodes, or remove them (totemctl node remove)"
            )
        rights = voting_rights(configuration)
        final = with_votes(rights, nodeid, target)
        present = final.present(self._node.context.members)
        if present < final.quorum:
            raise OperatorError(
                f"the votes of {self._name_of(nodeid)} cannot be set to {target}: the running nodes would have "
                f"{present} of {final.total} votes and lose quorum; first start more nodes, or give them more votes"
            )
        return rights

    # Provisional addresses

    async def commit_provisional(self, next_event: Callable[[], trio.Event]) -> None:
        """Run the background task that copies node address overrides into the cluster's corosync.conf.

        `totemctl node set --without-quorum` stores such an override on this host only. It is copied once the
        cluster has quorum, or discarded if corosync.conf no longer has the address that it overrides.

        `next_event()` returns an event that is set at the next change of membership, quorum or configuration.
        """
        propose_at = 0.0
        while True:
            changed = next_event()
            pending = []
            try:
                pending = await retry_in_thread(_prune, self._state_dir, self._changes.current().text)
                if pending and trio.current_time() >= propose_at and not self._changes.obstacle():
                    await self._commit_addresses(pending)
            except (MachineError, OperatorError, ServiceError) as error:
                propose_at = trio.current_time() + RETRY_S
                self._node.log(
                    "warning",
                    "CONFIG",
                    "node addresses were changed on this host only (--without-quorum), and copying them "
                    f"to the cluster's configuration failed (will retry): {error}",
                )
            with trio.move_on_after(QUORUM_POLL_S if pending else inf):
                await changed.wait()

    async def _drop_provisional(self, nodeid: NodeId, link: int) -> None:
        """Discard a node address set only on this host (--without-quorum), and use the one in corosync.conf."""
        for each in await retry_in_thread(load_provisional, self._state_dir):
            if (each.nodeid, each.link) == (nodeid, link):
                await in_thread(delete_provisional, self._state_dir, each)
                note_effect()
                await self._reload()

    async def _reload(self) -> None:
        send, receive = trio.open_memory_channel[str | None](1)
        self._node.request_reload(send.send_nowait)
        if error := await receive.receive():
            raise OperatorError(error)

    async def _commit_addresses(self, pending: list[ProvisionalAddress]) -> None:
        def compose(base: Change) -> str:
            if not applicable(base.text, pending):
                raise AlreadyCompleted("nothing to do: another node has already updated the addresses in corosync.conf")
            return with_addresses(base.text, pending)

        what = ", ".join(f"{self._name_of(each.nodeid)} has ring{each.link}_addr {each.new}" for each in pending)
        with suppress(AlreadyCompleted):
            await self._commit(compose, f"node {self._node.nodeid}", what)


def _prune(state_dir: Path, text: str) -> list[ProvisionalAddress]:
    """Delete the obsolete node address overrides from `state_dir`, and return the remaining ones.

    `totemctl node set --without-quorum` stores such an override to replace a node's old IP address on this host
    only. An override is obsolete once the corosync.conf `text` no longer has the old address.
    """
    stored = load_provisional(state_dir)
    pending = applicable(text, stored) if stored else []
    for each in stored:
        if each not in pending:
            delete_provisional(state_dir, each)
    return pending
