"""Decides which nodes may be in the ring when the nodelists in the nodes' corosync.conf files differ.

Each node appends its nodelist to its join messages, and multicasts it to the ring after a reload. While all lists are
equal, this module has no visible effect. If they differ, a quorate ring keeps its current list until its members agree
on another. If no ring is quorate, the newest list wins, and ties go to the list backed by the most votes. Every node on
the winning list adopts that list (protocol/, chapter "Nodelists").
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from totemd.config.model import Configuration, NodeEntry, QuorumSettings, TieBreaker, TransportKind
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.node.context import NodeContext
from totemd.node.effects import SendNow, UseNodelist
from totemd.node.links.envelope import Envelope
from totemd.node.links.gate import Gate
from totemd.node.nodelist.choice import nodes_to_follow
from totemd.node.nodelist.report import (
    Difference,
    RingWarning,
    device_warning,
    differences,
    kept_out_warning,
    options_warning,
    ties_warning,
    transport_warning,
)
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem import capabilities
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.nodelists import (
    RING_MASK,
    Nodelist,
    StatedNode,
    decode_nodelist,
    decode_statement,
    encode_nodelist,
    encode_statement,
    fnv1a,
    stated_node,
)

TRANSPORTS: Final = {TransportKind.UDP: 1, TransportKind.UDPU: 2, TransportKind.KNET: 3}
TRANSPORT_WORDS: Final = {number: kind.value for kind, number in TRANSPORTS.items()}

KEPT_CONSENSUS_TIMEOUTS: Final = 3
"""How long this node remembers a nodelist received from a node outside its ring, as a multiple of the consensus
timeout.
"""

NOTIFY_INTERVAL_S: Final = 1.0
"""Minimum interval between this node's replies to nodes that try to join the ring but are not on its nodelist.

Each reply contains the nodelist, so that the receiver can see that it is not listed.
"""

# Used to check whether a nodelist still fits into the packet.
JOIN_OVERHEAD_BYTES: Final = 160
"""Bytes reserved for the fixed part of a join message, including the UDP and IP headers."""

# Gives all members of a new ring time to announce their lists.
REPORT_AFTER_S: Final = 1.0
"""Delay before differences between the members' nodelists are logged."""

# In this time all members learn of the removal. The removed node also releases its quorum lease, so the others need not
# wait for that lease to expire.
REMOVAL_DELAY_S: Final = 0.1
"""Delay between removing a member from the nodelist and forming a ring without it."""

_REPORT: Final = "nodelists report"
_EXPIRY: Final = "nodelists stated"
_AGREED: Final = "nodelists agreed"
_FOLLOWED: Final = "nodelists followed"
_TAKEN_OUT: Final = "nodelists taken out"


def announced_nodelist(configuration: Configuration) -> Nodelist:
    """Build the nodelist that this node sends to its peers, so that they can compare it with their own."""
    nodes = sorted(configuration.nodes, key=lambda node: node.nodeid)
    return Nodelist(
        transport=TRANSPORTS[configuration.transport.kind],
        version=configuration.config_version,
        digest=_digest(nodes, configuration.quorum),
        nodes=_stated_nodes(nodes),
    )


def _digest(nodes: list[NodeEntry], quorum: QuorumSettings) -> bytes:
    """Hash each node's votes and the quorum options, so that nodes can check that they compute quorum the same way."""
    # See rule [LST-1] of the specification.
    numbers = {
        "expected_votes": quorum.expected_votes,
        "two_node": quorum.two_node,
        "wait_for_all": quorum.wait_for_all,
        "last_man_standing": quorum.last_man_standing,
        "auto_tie_breaker": quorum.tie_breaker.value,
        "allow_downscale": quorum.allow_downscale,
        "expected_votes_tracking": quorum.expected_votes_tracking,
        "device_votes": quorum.device_votes,
    }
    # A node that is joining a managed cluster does not affect quorum until it has a vote.
    lines = [f"node {node.nodeid} {node.quorum_votes}\n" for node in nodes if not node.votes_later]
    lines += [f"breaks ties {nodeid}\n" for nodeid in quorum.tie_breaker_nodes]
    lines += [f"{name} {int(number)}\n" for name, number in numbers.items()]
    return fnv1a("".join(lines).encode())


class Nodelists:
    """Compares this node's nodelist with those that other nodes send, and decides which one applies if they differ."""

    def __init__(
        self,
        context: NodeContext,
        ring: Ring,
        gate: Gate,
        envelope: Envelope,
        votequorum: VoteQuorum | None,
        has_quorum: Callable[[], bool],
        multicast: Callable[[bytes], bool],
    ) -> None:
        self._context = context
        self._ring = ring
        self._gate = gate
        self._envelope = envelope
        self._votequorum = votequorum
        self._has_quorum = has_quorum
        self._multicast = multicast
        self._configuration = context.configuration
        self._managed = context.configuration.cluster_id is not None
        self._own = announced_nodelist(context.configuration)
        self.in_force = context.configuration
        """The configuration in effect. It equals corosync.conf, except that the nodelist may come from other nodes."""
        self._announced: dict[NodeId, tuple[Nodelist, float]] = {}
        """The latest nodelist that each node sent with a join or merge detect message, and its time of arrival."""
        # Kept to skip decoding when the same list arrives again.
        self._raw: dict[NodeId, bytes] = {}
        """The encoded bytes of the latest nodelist received from each node."""
        self._differing: set[NodeId] = set()
        """The nodes that have announced a nodelist or transport different from this node's."""
        self._member_lists: dict[NodeId, Nodelist] = {}
        """Each member's own nodelist, if the member has multicast it in the current ring."""
        # Not updated from the joins of quorate nodes, which carry their ring's agreed list instead of their file's.
        self._files: dict[NodeId, Nodelist] = {}
        """The nodelist in each node's corosync.conf, if known."""
        self._unsupported: set[NodeId] = set()
        """The nodes that do not exchange nodelists, such as those that run corosync. For members the record
        decides, and for other nodes a join without a nodelist.
        """
        self._ring_nodes: tuple[StatedNode, ...] = ()
        """The nodelist that the ring's members have agreed to use, even if their corosync.conf files differ. It also
        lists absent nodes.
        """
        self._members: tuple[NodeId, ...] = ()
        # Cleared once this node shares a ring with any of those nodes.
        self._excluded_by: tuple[NodeId, ...] = ()
        """The node ids on a nodelist that keeps this node out of the cluster; empty if no such list is known.

        Set when a node that has quorum announces a nodelist without this node.
        """
        self._must_confirm = False
        self._confirmed: dict[NodeId, bytes] = {}
        """The hash of each node's nodelist and quorum options, as last received from that node."""
        self._own_list_sent = False
        """Whether this node has multicast its nodelist, or is waiting to do so, since the last membership change."""
        self._unsent = False
        self._unsent_ring_list = False
        self._ring_list_adopted = False
        self._notified_at = 0.0
        self._reported: tuple[Difference, ...] = ()
        self._refresh_statement()

    # --- announcements from other nodes

    def heard(self, sender: NodeId, data: bytes) -> None:
        """Store the nodelist that `sender` appended to a join or merge detect message.

        Also compare it with the local nodelist.
        """
        if self._managed:
            return
        if self._raw.get(sender) == data and sender in self._announced and not self._has_conflict():
            # Fast path for an unchanged list: 32 nodes that start together announce theirs thousands of times.
            self._announced[sender] = self._announced[sender][0], self._context.now
            return
        try:
            nodelist = decode_nodelist(data)
        except BadPacket as error:
            self._gate.dropped[error.reason] += 1
            return
        if sender not in self._announced and len(self._announced) >= PROCESSOR_COUNT_MAX:
            return
        self._raw[sender] = data
        self._announced[sender] = nodelist, self._context.now
        if self._differs_from_own(nodelist):
            self._differing.add(sender)
        else:
            self._differing.discard(sender)
        if not nodelist.quorate:
            self._note_file(sender, nodelist)
        self._unsupported.discard(sender)
        self._confirm(sender, nodelist)
        if nodelist.quorate and not nodelist.lists(self._context.nodeid) and not self._excluded_by:
            self._excluded_by = _ids(nodelist.nodes)
            self._context.log("warning", "CONFIG", kept_out_warning(self._context.nodeid, self._excluded_by).text)
            self._update_agreement()
        if self._has_conflict():
            # Members of an installed ring are still heard until that ring ends.
            self._choose(at_once=self._ring.state is State.GATHER)

    def join_without_nodelist(self, sender: NodeId) -> None:
        """Record that `sender` does not exchange nodelists, because its join message had none. It probably runs
        corosync.
        """
        if not self._managed:
            self._note_unsupported(sender)
            self._update_agreement()

    def _note_unsupported(self, nodeid: NodeId) -> None:
        self._unsupported.add(nodeid)
        self._forget([nodeid] if nodeid in self._announced else [])

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Record a nodelist that a member has multicast.

        The message holds either the list in the member's corosync.conf, or the list that the quorate ring is using. The
        two can differ while an edit has reached only some nodes.
        """
        nodelist = decode_statement(message)
        if self._managed or sender not in self._members:
            return
        self._confirm(sender, nodelist)
        if nodelist.quorate:
            if nodelist.ring == self._ring_number:
                self._adopt_ring_list(nodelist)
        else:
            self._record_member_list(sender, nodelist)

    # --- local events

    def configured(self, configuration: Configuration) -> None:
        """Recompute which nodes may be in the ring after corosync.conf has been reloaded."""
        before = self._own
        former = self._configuration.quorum
        self._configuration = configuration
        self._own = announced_nodelist(configuration)
        # Other nodes' files may have changed too, and a node excluded from an encrypted ring would not learn that.
        ring = self._context.membership
        here = {*self._members, *(() if ring is None else ring.members)}
        self._forget([nodeid for nodeid in self._announced if nodeid not in here])
        self._differing = {
            nodeid for nodeid, (nodelist, _) in self._announced.items() if self._differs_from_own(nodelist)
        }
        if self._own.digest != before.digest:
            self._must_confirm = True
            if self._managed:
                # The change was activated at the same point in the total order on all members.
                self._confirmed = dict.fromkeys(self._members, self._own.digest)
            else:
                # Nodes outside the ring may have changed their files as well.
                self._confirmed = {each: digest for each, digest in self._confirmed.items() if each in here}
        if self._managed:
            self._put_in_force(configuration)
        else:
            if self._own.digest != before.digest or self._own.nodes != before.nodes or self._has_conflict():
                self._announce()
            self._choose()
        quorum = configuration.quorum
        relaxes = quorum.two_node or quorum.breaks_ties or former.breaks_ties
        if relaxes or quorum.device_votes < former.device_votes:
            self._update_agreement()
        # Otherwise, options that relaxed quorum must end when the new options apply, and no earlier.

    def ring_begins(self, members: tuple[NodeId, ...]) -> None:
        """Restart the exchange of nodelists between members after a membership change."""
        # Forget departed members now, so that their lists can expire even if the new ring is slow to synchronize.
        self._members = tuple(member for member in self._members if member in members)
        self._member_lists = {}
        self._ring_list_adopted = self._unsent_ring_list = self._own_list_sent = False

    def synchronized(self, members: tuple[NodeId, ...]) -> None:
        """Compare the members' nodelists once a new ring has synchronized and its quorum state is known.

        If the nodelists differ, multicast the local one, and reconsider which nodelist this node should use.
        """
        self._members = members
        if not set(members).isdisjoint(self._excluded_by):
            self._excluded_by = ()
            self._update_agreement()
        if self._managed:
            self._confirmed.update(dict.fromkeys(members, self._own.digest))
            self._update_agreement()
            return
        records = self._ring.records
        for member in members:
            if records.has(member, capabilities.NODELISTS):
                self._unsupported.discard(member)
            elif member != self._context.nodeid:
                self._note_unsupported(member)
        self._ring_nodes = _stated_nodes(self.in_force.nodes)
        if self._quorate():
            # Forget other quorate rings, which have ended: their list would win as soon as this ring loses quorum.
            self._forget(
                [each for each, (announced, _) in self._announced.items() if announced.quorate and each not in members]
            )
        self._refresh_statement()
        files = [self._files[member] for member in members if member in self._files]
        if self._has_conflict() or any(nodelist.nodes != self._own.nodes for nodelist in files):
            self._announce()
            # Without quorum a different list may win. Defer the choice, because the ring is delivering.
            self._context.timers.set(_AGREED, self._context.now, self._choose)
        if self._has_conflict() or self._reported:
            self._report_soon()
        self._update_agreement()

    def unlisted_votes(self, members: tuple[NodeId, ...]) -> int:
        """Return the total quorum votes of the nodes that are missing from this node's corosync.conf.

        A missing node counts if it is one of the ring's `members`, or if a member's corosync.conf lists it.
        """
        # Their votes matter because they could help another partition reach a majority.
        own = {node.nodeid for node in self._configuration.nodes}
        if self._managed or not own:
            return 0
        unlisted = dict.fromkeys(set(members) - own, 1)
        for member in members:
            nodelist = self._files.get(member)
            if nodelist is not None and nodelist.nodes != self._own.nodes:
                unlisted |= {node.nodeid: node.votes for node in nodelist.nodes if node.nodeid not in own}
        return sum(unlisted.values())

    def quorum_changed(self) -> None:
        """Choose again which nodelist to announce in Totem join messages, after a gain or loss of quorum.

        A quorate node normally announces the list that its ring agreed on. An inquorate node announces the list in its
        own corosync.conf.
        """
        self._refresh_statement()

    def retry_pending(self) -> bool:
        """Retry the nodelist announcements that did not fit into the send queue. Return whether all were queued.

        At most two are pending: the list in the local corosync.conf, and the list that the ring is using.
        """
        send = self._multicast
        if self._unsent:
            self._unsent = not send(encode_statement(self._own.stated(unconfirmed=self._must_confirm)))
        if self._unsent_ring_list and not self._unsent:
            self._unsent_ring_list = not send(encode_statement(self._ring_statement(self._ring_number)))
        return not (self._unsent or self._unsent_ring_list)

    def refused(self, nodeid: NodeId) -> None:
        """Send the ring's nodelist to the unlisted node `nodeid`, whose packet was just dropped.

        The node then sees that it is not listed, and stops trying to join.
        """
        now = self._context.now
        stated = self._announced.get(nodeid)
        if stated is not None and stated[0].transport != self._own.transport:
            # That node cannot receive from this ring. Keep its announcement valid while its packets keep arriving.
            self._announced[nodeid] = stated[0], now
            return
        if self._ring.core.membership.nodelist and now - self._notified_at >= NOTIFY_INTERVAL_S:
            self._notified_at = now
            address = next((where for where, known in self._gate.known.items() if known == nodeid), None)
            packet = self._ring.shown()
            if address is not None and packet is not None:
                self._context.emit(SendNow(address, packet))

    # --- status

    def warnings(self) -> list[RingWarning]:
        """Return status warnings about nodes that may use a different nodelist, transport or quorum options."""
        found = [each.warning() for each in self._differences()]
        if self._excluded_by:
            found.append(kept_out_warning(self._context.nodeid, self._excluded_by))
        own = TRANSPORT_WORDS[self._own.transport]
        found += [transport_warning(nodeid, other, own) for nodeid, other in self.other_transports().items()]
        waits_for = self.waits_for
        if not waits_for:
            return found
        quorum, votequorum = self._configuration.quorum, self._votequorum
        if self._relaxing_option:
            found.append(options_warning(self._relaxing_option, waits_for))
        elif quorum.breaks_ties and not quorum.wait_for_all and not self._has_quorum():
            found.append(ties_warning(waits_for))
        if votequorum is not None and votequorum.keeps_device_votes:
            found.append(device_warning(waits_for))
        return found

    @property
    def _relaxing_option(self) -> str:
        """The configured option that allows quorum without a majority: "auto_tie_breaker", "two_node" or "" (none)."""
        # The option takes effect only if all nodes agree on it.
        quorum = self._configuration.quorum
        if quorum.tie_breaker is not TieBreaker.NONE:
            return "auto_tie_breaker"
        return "two_node" if quorum.two_node else ""

    def _differences(self) -> tuple[Difference, ...]:
        in_force = [node.nodeid for node in self.in_force.nodes]
        return tuple(differences(self._members, self._member_lists, _ids(self._ring_nodes), in_force))

    @property
    def waits_for(self) -> tuple[NodeId, ...]:
        """The configured nodes that have not yet confirmed having the same nodelist and quorum options as this node.

        Confirmation is needed after a reload changes those settings, or after a node announces different ones. two_node
        and auto_tie_breaker are suspended until every node has confirmed.
        """
        return tuple(node.nodeid for node in self._configuration.nodes if self._must_confirm and not self._agrees(node))

    def other_transports(self) -> dict[NodeId, str]:
        """Return {node id: transport name} for the nodes that use a different totem.transport than this node does."""
        return {
            nodeid: TRANSPORT_WORDS.get(nodelist.transport, "an unknown transport")
            for nodeid, (nodelist, _) in sorted(self._announced.items())
            if nodelist.transport != self._own.transport
        }

    # --- internals

    def _has_conflict(self) -> bool:
        """Return whether the local corosync.conf disagrees with the rest of the cluster.

        That is the case if another node has announced a different nodelist or transport. It is also the case while this
        node, to match the others, uses a nodelist that differs from its file.
        """
        return self.in_force is not self._configuration or bool(self._differing)

    def _differs_from_own(self, nodelist: Nodelist) -> bool:
        """Return whether a received nodelist differs from this node's corosync.conf in its nodes or transport. This
        is slow in large clusters, so call it once per received list.
        """
        return nodelist.transport != self._own.transport or nodelist.nodes != self._own.nodes

    def _announce(self) -> None:
        """Multicast this node's nodelist to the ring."""
        # Like the other members, this node acts on the list only when the ring delivers it.
        if len(self._members) > 1:
            self._unsent = self._own_list_sent = True
            self.retry_pending()
        else:
            self._record_member_list(self._context.nodeid, self._own)

    def _forget(self, nodes: Iterable[NodeId]) -> None:
        """Discard the nodelists that these nodes have announced."""
        for nodeid in nodes:
            del self._announced[nodeid], self._raw[nodeid]
            self._differing.discard(nodeid)

    def _note_file(self, nodeid: NodeId, nodelist: Nodelist) -> None:
        if nodeid in self._files or len(self._files) < PROCESSOR_COUNT_MAX:
            self._files[nodeid] = nodelist

    def _announce_in_reply(self) -> None:
        """Multicast this node's nodelist in reply to a nodelist from another member, at most once per ring."""
        # The members need each other's nodelists to decide which nodes may join.
        if not self._own_list_sent:
            self._announce()

    def _record_member_list(self, member: NodeId, nodelist: Nodelist) -> None:
        self._member_lists[member] = nodelist
        self._note_file(member, nodelist)
        if self._votequorum is not None:
            self._votequorum.nodelists_changed()
        announcer = next((other for other in self._members if other not in self._unsupported), None)
        if not self._ring_list_adopted and announcer == self._context.nodeid and len(self._members) > 1:
            # Members may have arrived with different active lists, so one member's list is made binding.
            self._unsent_ring_list = True
            self.retry_pending()
        if self.in_force is not self._configuration:
            # The active list was chosen by this member's old file. Defer the new choice: the ring is delivering.
            self._context.timers.set(_FOLLOWED, self._context.now, self._choose)
        self._follow_members()
        self._report_soon()
        if member != self._context.nodeid:
            self._announce_in_reply()

    def _adopt_ring_list(self, nodelist: Nodelist) -> None:
        """Adopt `nodelist`, which a member has proposed by multicast, as the common nodelist of the whole ring.

        Members need a common list when their corosync.conf files differ. Only the first proposal in each ring counts.
        """
        # Proposals arrive in total order, so all members adopt the same one.
        if not self._ring_list_adopted:
            self._ring_list_adopted = True
            self._ring_nodes = nodelist.nodes
            self._announce_in_reply()
            self._follow_members()
            self._context.timers.set(_AGREED, self._context.now, self._use_agreed)

    def _quorate(self) -> bool:
        return bool(self._ring_nodes) and self._has_quorum()

    def _follow_members(self) -> None:
        """Update the set of nodes allowed in the ring, following the nodelists in the members' corosync.conf.

        A node is added or removed only when the files of all other members have that change.
        """
        # A node is added once all members list it. It is dropped once no other member lists it.
        ring = {node.nodeid: node for node in self._ring_nodes}
        lists = {member: self._member_lists.get(member) for member in self._members}
        stated = {node.nodeid: node for nodelist in lists.values() if nodelist is not None for node in nodelist.nodes}
        for nodeid, entry in {**stated, **ring}.items():
            others = {member: nodelist for member, nodelist in lists.items() if member != nodeid}
            announced = [nodelist.lists(nodeid) for nodelist in others.values() if nodelist is not None]
            silent = [
                member for member, nodelist in others.items() if nodelist is None and member not in self._unsupported
            ]
            if nodeid not in ring and all(announced) and not silent:
                ring[nodeid] = entry
            elif nodeid in ring and announced and not any(announced) and not silent and self._can_remove(nodeid, ring):
                del ring[nodeid]
        nodes = tuple(ring[nodeid] for nodeid in sorted(ring))
        if _ids(nodes) != _ids(self._ring_nodes):
            self._ring_nodes = nodes
            # Defer this, because the ring is delivering.
            self._context.timers.set(_AGREED, self._context.now, self._use_agreed)

    def _can_remove(self, nodeid: NodeId, ring: Mapping[NodeId, StatedNode]) -> bool:
        """Return whether node `nodeid` can safely be removed from the ring's nodelist, given as `ring`.

        Removing a non-member is always safe. To remove a member, the other members must all run totemd, and must hold a
        majority of the remaining votes.
        """
        left = {other: node.votes for other, node in ring.items() if other != nodeid}
        if nodeid not in self._members:
            return True
        if any(member in self._unsupported for member in self._members if member != nodeid):
            # corosync nodes keep an unlisted member until it leaves.
            return False
        return 2 * sum(left.get(member, 0) for member in self._members) > sum(left.values())

    def _use_agreed(self) -> None:
        gone = set(self._members) - set(_ids(self._ring_nodes))
        if self._context.nodeid in gone:
            # Do this while packets still reach the others, or they would wait for the grants to expire.
            self._ring.renounce_grants(self._context.now)
        self._choose()
        if gone:
            # The removed node gets no more tokens or is ignored, so do not wait for a token that it holds.
            self.drop_removed_soon()
        else:
            # Announce the ring, so that newly admitted nodes learn of their admission.
            self._ring.show()

    def drop_removed_soon(self) -> None:
        """Form a new ring after REMOVAL_DELAY_S, without the members that are no longer in the nodelist."""
        # The delay lets all members learn of the removal first.
        self._context.timers.set(_TAKEN_OUT, self._context.now + REMOVAL_DELAY_S, self._drop_removed)

    def _drop_removed(self) -> None:
        self._envelope.configure(self.in_force)
        listed = self.in_force.votes if self._managed else _ids(self._ring_nodes)
        gone = set(self._ring.members) - set(listed)
        if gone or self._ring.core.detector.renounced:
            # A node that is listed again needs a new ring to be granted leases.
            self._ring.gather_again(
                Cause(CauseKind.UNLISTED, tuple(sorted(gone or {self._context.nodeid}))), self._context.now
            )

    def _choose(self, *, at_once: bool = False) -> None:
        """Choose one of the nodelists that the nodes have announced, including the local one, and put it into effect.

        Nodes need a common list to form a ring, even if their corosync.conf files differ. The list of a quorate ring is
        preferred, then the newest list.

        With `at_once`, packets from removed members are dropped immediately, instead of after the next ring forms.
        """
        self._refresh_statement()
        now, me = self._context.now, self._context.nodeid
        kept_s = KEPT_CONSENSUS_TIMEOUTS * self._configuration.totem.consensus_timeout_s
        past = now - kept_s
        self._forget([each for each, (_, at) in self._announced.items() if at < past and each not in self._members])
        stated = {
            nodeid: self._member_lists.get(nodeid, nodelist)
            for nodeid, (nodelist, _) in self._announced.items()
            if nodelist.transport == self._own.transport and nodelist.lists(nodeid)
        }
        if self._quorate():
            # The ring's list applies to all members and is newer than their joins.
            stated |= dict.fromkeys(self._members, self._ring_statement())
        stated[me] = self._statement
        nodes = nodes_to_follow(me, stated)
        incompatible = self.other_transports()
        wanted = [node for node in nodes if node.nodeid not in incompatible]
        self._gate.known = {
            node.address: node.nodeid for nodelist in (self._own, *stated.values()) for node in nodelist.nodes
        }
        self._put_in_force(self._with_nodes(wanted), at_once=at_once)
        if self._announced.keys() - set(self._members):
            self._context.timers.set(_EXPIRY, now + kept_s, self._choose)

    def _with_nodes(self, nodes: Iterable[StatedNode]) -> Configuration:
        wanted = {node.nodeid: node for node in nodes}
        listed = [node for node in self._configuration.nodes if node.nodeid in wanted]
        if len(listed) == len(wanted) == len(self._configuration.nodes):
            return self._configuration
        missing = wanted.keys() - {node.nodeid for node in listed}
        known = {node.nodeid: node for node in self.in_force.nodes}
        adopted = [known.get(nodeid) or _entry(wanted[nodeid]) for nodeid in sorted(missing)]
        return replace(self._configuration, nodes=(*listed, *adopted))

    def _put_in_force(self, configuration: Configuration, *, at_once: bool = False) -> None:
        before, self.in_force = self.in_force, configuration
        if configuration != before:
            self.apply(configuration, before, at_once=at_once)

    def apply(self, configuration: Configuration, before: Configuration, *, at_once: bool) -> None:
        """Switch from the nodelist in `before` to the nodelist in `configuration`.

        This updates the filter for incoming packets, the transport's peers and the nodes allowed in the ring. Packets
        from removed members are accepted until the next ring forms, unless `at_once` is set.
        """
        listed = {node.nodeid for node in configuration.nodes}
        removed = {node.nodeid for node in before.nodes} - listed
        added = listed - {node.nodeid for node in before.nodes}
        members = self._context.members
        self._gate.configure(configuration, () if at_once else members)
        if not at_once and not added and self._ring.notices_silence and not listed.issuperset(members):
            # A removed member first returns its lease grants, and an encrypted ring would drop that packet.
            self.drop_removed_soon()
        else:
            self._envelope.configure(configuration)
        if added:
            # This node and the added ones may have rejected each other earlier.
            self._envelope.start(self._context.now)
        self._context.emit(UseNodelist(configuration))
        barred = sorted(removed.union(members) - listed)
        if at_once or not barred:
            self._context.timers.cancel("nodelist")
            self._ring.exclude(barred, self._context.now)
        else:
            # Defer this, because the ring may be delivering messages right now.
            self._context.timers.set(
                "nodelist", self._context.now, lambda: self._ring.exclude(barred, self._context.now)
            )

    @property
    def _ring_number(self) -> int:
        membership = self._context.membership
        return 0 if membership is None else membership.ring.seq & RING_MASK

    def _ring_statement(self, ring: int = 0) -> Nodelist:
        own = self._own
        return Nodelist(own.transport, own.version, own.digest, self._ring_nodes, True, ring)

    def _refresh_statement(self) -> None:
        """Choose the nodelist that this node announces in its Totem join messages.

        A quorate node announces the list that its ring has agreed on, provided that the list includes the node. Any
        other node announces the list in its corosync.conf.
        """
        self._statement = self._own
        if self._quorate() and self._context.nodeid in _ids(self._ring_nodes):
            self._statement = self._ring_statement()
        self._statement = self._statement.stated(unconfirmed=self._must_confirm)
        data = b"" if self._managed else encode_nodelist(self._statement)
        room = self._configuration.totem.netmtu_bytes - JOIN_OVERHEAD_BYTES - 8 * len(self._statement.nodes)
        self._ring.core.membership.advertise_nodelist(data if len(data) <= room else b"")
        self._ring.records.declare(capabilities.NODELISTS, supported=0 < len(data) <= room)

    def _confirm(self, nodeid: NodeId, nodelist: Nodelist) -> None:
        digest, listed = nodelist.digest, self._configuration.node(nodeid) is not None
        if listed or nodeid in self._confirmed or len(self._confirmed) < PROCESSOR_COUNT_MAX:
            self._confirmed[nodeid] = digest
        if listed and (nodelist.unconfirmed or digest != self._own.digest):
            # A node that has just started has no reason of its own to require confirmation.
            self._must_confirm = True
        self._update_agreement()

    def _agrees(self, node: NodeEntry) -> bool:
        nodeid = node.nodeid
        if nodeid == self._context.nodeid or (nodeid in self._unsupported and nodeid in self._members):
            return True
        return self._confirmed.get(nodeid) == self._own.digest

    def _update_agreement(self) -> None:
        if self._must_confirm and not self.waits_for:
            self._must_confirm = False
        if self._statement.unconfirmed != self._must_confirm:
            self._refresh_statement()
        # Even if every node confirmed this list at some point, they may now be running with another one.
        if self._votequorum is not None:
            self._votequorum.set_agreed(not self._must_confirm and not self._excluded_by)

    def _report_soon(self) -> None:
        self._context.timers.set(_REPORT, self._context.now + REPORT_AFTER_S, self._report)

    def _report(self) -> None:
        """Log each new difference between the members' nodelists once, and log when the nodelists match again."""
        found = self._differences()
        if found == self._reported:
            return
        for difference in found:
            if difference not in self._reported:
                self._context.log("warning", "CONFIG", str(difference))
        if not found:
            self._context.log("notice", "CONFIG", "the nodelists of all members are the same again")
        self._reported = found


def _stated_nodes(nodes: Iterable[NodeEntry]) -> tuple[StatedNode, ...]:
    """Convert nodelist entries to the form in which they are sent to other nodes: id, votes and address, sorted by
    id.
    """
    # Addresses are normalized, so that the result can be compared with received lists.
    return tuple(
        stated_node(node.nodeid, node.quorum_votes, str(ip_address(node.address.partition("%")[0])))
        for node in sorted(nodes, key=lambda node: node.nodeid)
    )


def _entry(node: StatedNode) -> NodeEntry:
    """Build a nodelist entry for a node that another node lists but the local corosync.conf does not."""
    return NodeEntry(-1, node.nodeid, None, (node.address,), node.address, node.votes)


def _ids(nodes: tuple[StatedNode, ...]) -> tuple[NodeId, ...]:
    return tuple(node.nodeid for node in nodes)
