"""Decides which nodes may join an encrypted ring, and builds the credentials that this node presents.

A node is checked before any of its packets is accepted, so a rejected node causes no membership change. The
configuration alone determines who belongs to the cluster.

If totemd replicates the configuration (a managed cluster), the node's identity and configuration version are checked
too (protocol/, chapter "Sealed datagrams").
"""

from typing import Final

from totemd.config.model import Configuration, NodeEntry, RemovedNode
from totemd.seal.messages import Credentials
from totemd.seal.verdict import ADMITTED, Reason, Verdict, refused

UNKNOWN_DIGEST: Final = bytes(16)
NO_UUID: Final = bytes(16)

FEATURES: Final = 0
"""Bit mask of the protocol features that another node must support to be admitted to the encrypted ring; currently
none.
"""

# See protocol/, chapter "Joining".
PROVES_ANSWERS: Final = 1
"""Feature bit: this node lets a host that is joining the cluster prove that this node's packets reach it.

The host sends test packets, and this node puts a secret in its replies. Knowing the secret is the proof.
"""

KNOWS_LINKS: Final = 2
"""Feature bit: the node supports rings with several networks (protocol/, chapter "Joining")."""

MOVES_NODES: Final = 16
"""Feature bit: the node applies changes of node addresses while it runs (protocol/, chapter "Changing a node")."""

ASKS_FOR_ADDRESS: Final = 32
"""Feature bit: the node connects only to ask whether the cluster has changed its address, not to join the ring.

A starting daemon does this when no local interface has its configured address.
"""

REPLACES_NODES: Final = 64
"""Feature bit: the node supports giving a dead node's id to a new host (protocol/, chapter "Joining")."""

ANNOUNCED: Final = FEATURES | PROVES_ANSWERS | KNOWS_LINKS | MOVES_NODES | REPLACES_NODES
"""Bit mask of the protocol features, both required and optional, that this node announces in the encryption
handshake.
"""


class Admission:
    """Decides which nodes may join an encrypted ring, by comparing their handshakes with the local configuration."""

    def __init__(self, configuration: Configuration, cluster_id: bytes) -> None:
        self.configuration = configuration
        self.cluster_id = cluster_id
        # Nodes compare this hash in the encryption handshake to detect conflicting configurations.
        self.digest = UNKNOWN_DIGEST
        """Hash of the settings that must be equal on all nodes; all zeros if unknown."""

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
            features=ANNOUNCED,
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
        removed = self._tombstone(shown)
        if removed is not None:
            return refused(
                Reason.REMOVED,
                f"was removed from the cluster in configuration version {removed.version}",
                "to add the host again, let it join as a new node: totemctl cluster join --replace",
            )
        entry = mine.node(shown.nodeid)
        if entry is None:
            return self._unlisted(shown)
        if entry.uuid is not None and shown.uuid != bytes.fromhex(entry.uuid):
            return self._reject_other_host(entry, shown)
        if shown.features & FEATURES != FEATURES:
            return refused(
                Reason.FEATURES,
                "lacks features that this version of totemd needs",
                "install the same totemd version on that node",
            )
        return ADMITTED if mine.cluster_id is None else self._judge_config_version(shown)

    def _tombstone(self, shown: Credentials) -> RemovedNode | None:
        uuid = shown.uuid.hex()
        for removed in self.configuration.removed:
            if removed.nodeid == shown.nodeid or removed.uuid == uuid:
                return removed
        return None

    def _reject_other_host(self, entry: NodeEntry, shown: Credentials) -> Verdict:
        """Reject a host that uses the node id of the nodelist `entry`, but has a different uuid.

        `shown` holds the credentials from that host's handshake.
        """
        mine = self.configuration
        if shown.config_version < entry.replaced_in:
            return refused(
                Reason.REMOVED,
                f"was replaced by another host in configuration version {entry.replaced_in}",
                "stop the daemon on the replaced host; to set aside its old state and add it as a new node, "
                "run on that host: totemctl cluster join --replace",
            )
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
                f"if the address has changed, run totemctl cluster node set {shown.nodeid} --address NEW_ADDRESS",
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
