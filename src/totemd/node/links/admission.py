"""Decides which nodes may join an encrypted ring, and builds the credentials that this node presents.

A node is checked before any of its packets is accepted, so a rejected node causes no membership change. The
configuration alone determines who belongs to the cluster.

If totemd replicates the configuration (a managed cluster), the node's identity and configuration version are checked
too (protocol/, chapter "Sealed datagrams").
"""

from collections.abc import Callable
from typing import Final

from totemd.config.model import Configuration, RemovedNode
from totemd.seal.messages import Credentials, Run
from totemd.seal.notice import Notice
from totemd.seal.verdict import ADMITTED, Reason, Verdict, refused

UNKNOWN_DIGEST: Final = bytes(16)
NO_UUID: Final = bytes(16)

FEATURES: Final = 0
"""Bit mask of the protocol features that another node must support to be admitted to the encrypted ring; currently
none.
"""

ASKS_FOR_ADDRESS: Final = 32
"""Feature bit: the node connects only to ask whether the cluster has changed its address, not to join the ring.

A starting daemon does this when no local interface has its configured address.
"""

# Release 0.6 reads this; it goes with the next release.
_IMPLIED: Final = 1 | 2 | 16 | 64
"""Feature bits for what every totemd supports: probe proofs, several links, node moves and node replacement."""


class Admission:
    """Decides which nodes may join an encrypted ring, by comparing their handshakes with the local configuration."""

    def __init__(self, configuration: Configuration, cluster_id: bytes) -> None:
        self.configuration = configuration
        self.cluster_id = cluster_id
        # Nodes compare this hash in the encryption handshake to detect conflicting configurations.
        self.digest = UNKNOWN_DIGEST
        """Hash of the settings that must be equal on all nodes; all zeros if unknown."""
        self.run: Callable[[], Run | None] = lambda: None
        self.holder: tuple[int, bytes] | None = None
        """The holder of the witness's vote outside this node's ring, and how its daemon id must begin."""
        self.notice: Notice | None = None
        """The notice of this node's own removal, which it passes on to the other nodes that the notice names."""

    def credentials(self) -> Credentials:
        """Return this node's identity, configuration version and features, to be sent in the encryption handshake."""
        configuration = self.configuration
        local = configuration.local
        return Credentials(
            cluster_id=self.cluster_id,
            uuid=NO_UUID if local.uuid is None else bytes.fromhex(local.uuid),
            nodeid=local.nodeid,
            name=local.name or "",
            config_version=configuration.config_version,
            config_digest=self.digest,
            features=FEATURES | _IMPLIED,
            run=self.run(),
        )

    def judge(self, shown: Credentials) -> Verdict:
        """Decide whether the node that sent these credentials may join the ring.

        A rejection includes the reason and a suggested fix.
        """
        # Both nodes show a rejection's text, after a prefix that names the rejected node.
        mine = self.configuration
        if shown.cluster_id != self.cluster_id:
            return refused(
                Reason.OTHER_CLUSTER,
                f"belongs to a cluster other than {mine.cluster_name}",
                "give the two clusters different keys, ports or multicast addresses",
            )
        if removal := self._reject_removed(shown):
            return removal
        entry = mine.node(shown.nodeid)
        if entry is None:
            return self._unlisted(shown)
        if entry.uuid is not None and shown.uuid != bytes.fromhex(entry.uuid):
            return self._reject_other_host(shown)
        daemon = b"" if shown.run is None else shown.run.daemon
        if self.holder and self.holder[0] == shown.nodeid and not daemon.startswith(self.holder[1]):
            return refused(
                Reason.DUPLICATE,
                "has the same node id as the daemon that holds the witness's vote",
                "if this host is a copy of that node, stop its daemon",
            )
        if shown.features & FEATURES != FEATURES:
            return refused(
                Reason.FEATURES,
                "lacks features that this version of totemd needs",
                "install the same totemd version on that node",
            )
        return ADMITTED if mine.cluster_id is None else self._judge_config_version(shown)

    def has_removed(self, shown: Credentials) -> bool:
        """Return whether this node's configuration has removed or replaced the host with these credentials."""
        return self._tombstone(shown) is not None or self._replaced_in(shown) > 0

    def _reject_removed(self, shown: Credentials) -> Verdict | None:
        remedy = "to add the host again, let it join as a new node: totemctl cluster join --replace"
        notice = self.notice
        if removed := self._tombstone(shown):
            text = f"was removed from the cluster in configuration version {removed.version}"
        elif version := self._replaced_in(shown):
            text = f"was replaced by another host in configuration version {version}"
            remedy = (
                "stop the daemon on the replaced host; to set aside its old state and add it as a new node, "
                "run on that host: totemctl cluster join --replace"
            )
        elif notice is not None and notice.covers(shown):
            text = f"was removed from the cluster or replaced, as node {notice.origin.nodeid} has reported"
            return refused(Reason.REMOVED, text, remedy, notice.encode())
        else:
            return None
        return refused(Reason.REMOVED, text, remedy, self._notice_for(shown).encode())

    def _notice_for(self, shown: Credentials) -> Notice:
        """Return the notice for a removed host. It names all that may share a ring with that host and are out too."""
        mine, version = self.configuration, shown.config_version
        replaced = [node.nodeid for node in mine.nodes if node.replaced_in > version]
        newest_first = sorted(mine.removed, key=lambda removed: -removed.version)
        return Notice(self.credentials(), version, (*replaced, *(removed.nodeid for removed in newest_first)))

    def _replaced_in(self, shown: Credentials) -> int:
        """Return the configuration version that gave this host's node id to another host, or 0."""
        entry = self.configuration.node(shown.nodeid)
        if entry is None or entry.uuid in (None, shown.uuid.hex()):
            return 0
        # A host with a newer version may be a later replacement, which this node has missed.
        return entry.replaced_in if shown.config_version <= self.configuration.config_version else 0

    def _tombstone(self, shown: Credentials) -> RemovedNode | None:
        uuid = shown.uuid.hex()
        for removed in self.configuration.removed:
            if removed.nodeid == shown.nodeid or removed.uuid == uuid:
                return removed
        return None

    def _reject_other_host(self, shown: Credentials) -> Verdict:
        """Reject a host that uses the id of a listed node, but has a different uuid."""
        mine = self.configuration
        if mine.cluster_id is not None and shown.config_version > mine.config_version:
            # This node may have missed a replacement.
            return self._judge_config_version(shown)
        return refused(
            Reason.WRONG_IDENTITY,
            f"is not the host listed in the nodelist as node {shown.nodeid}",
            "if the host is a clone of another node, join it to the cluster as a new node",
        )

    def _unlisted(self, shown: Credentials) -> Verdict:
        mine = self.configuration
        if mine.cluster_id is not None and shown.config_version > mine.config_version:
            # The newer configuration may list the node, so this node must catch up first.
            return self._judge_config_version(shown)
        remedy = (
            "add that node to the nodelist on all nodes and reload"
            if mine.cluster_id is None
            else "to add that host to the cluster, run on it: totemctl cluster join"
        )
        return refused(Reason.UNLISTED, "is not in the nodelist", remedy)

    def _judge_config_version(self, shown: Credentials) -> Verdict:
        theirs, mine = shown.config_version, self.configuration.config_version
        if theirs == 0 and shown.features & ASKS_FOR_ADDRESS:
            return refused(
                Reason.STALE,
                "cannot start, because none of its network interfaces has its configured address",
                f"if the address has changed, run totemctl node set {shown.nodeid} --address NEW_ADDRESS",
            )
        if theirs < mine:
            return refused(
                Reason.STALE,
                f"has version {theirs} of the configuration, and the cluster has version {mine}",
                f"wait for node {shown.nodeid} to fetch the newer configuration automatically",
            )
        if theirs > mine:
            me = self.configuration.local.nodeid
            return refused(
                Reason.NEWER,
                f"has version {theirs} of the configuration, and node {me} has version {mine}",
                f"wait for node {me} to fetch the newer configuration automatically",
            )
        if UNKNOWN_DIGEST not in (self.digest, shown.config_digest) and self.digest != shown.config_digest:
            return refused(
                Reason.CONFLICT,
                f"has a different configuration with the same version {mine}",
                "compare the two configurations with `totemctl cluster config diff`, then apply the correct one on "
                "the node that differs",
            )
        return ADMITTED
