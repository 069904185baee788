"""Encryption in simulated rings: reproducible keys, an attacker, and checks of the security guarantees.

A node must accept only packets that a cluster node has encrypted, unmodified and at most once. Once it knows that a
peer has restarted, it must reject that peer's packets from before the restart.
"""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from random import Random
from typing import Final

from simulator.attacks import Attacker
from simulator.config_files import ConfigFiles, address
from simulator.simulation import Daemon, Simulation
from totemd.config.model import SealSettings
from totemd.ids import NodeId
from totemd.node.links.envelope import Datagram
from totemd.seal.keys import Key, KeyRing
from totemd.seal.messages import Credentials
from totemd.seal.seal import Seal
from totemd.seal.verdict import ADMITTED, Verdict

ATTACK_INTERVAL_S: Final = 0.001


class Seals:
    """The encryption of one simulated ring: its keys, an attacker, and the checks of which packets the nodes accept."""

    def __init__(self, sim: Simulation, lives: Mapping[NodeId, Daemon], files: ConfigFiles) -> None:
        self._sim = sim
        self._lives = lives
        self._files = files
        seed = sim.schedule.seed
        self._keys = KeyRing(Key.of(Random(f"{seed} cluster key").randbytes(32)))
        self._sealed: dict[bytes, tuple[NodeId, int, bytes]] = {}
        """A record of every packet that a simulated daemon has encrypted, used to tell genuine packets from forgeries.

        The key is the packet's authentication tag. The value is (the sender's node id, the serial number of the sending
        daemon process, a hash of the plaintext).
        """
        self._opened: dict[int, set[bytes]] = {}
        """For each run of a daemon, the authentication tags of the packets it accepted. A repeated tag is a replay."""
        # The key is (receiving daemon, peer's node id). This detects the acceptance of packets from before a peer's
        # restart.
        self._last_incarnation: dict[tuple[int, NodeId], int] = {}
        """A record for checking that a daemon accepts no old packets from a peer that it knows to have restarted.

        Each simulated daemon process gets a serial number when it starts. This maps (the receiver's serial number, the
        sender's node id) to the serial number of the sender's latest process from which a packet was accepted.
        """
        other_cluster = self._make(
            1, self._keys, bytes(16), "stranger", _no_credentials, lambda shown: ADMITTED, lambda level, text: None
        )
        self._attacker = Attacker(seed, other_cluster.seal(b"\x00" * 90))

    def maker(self, life: Daemon) -> Maker:
        """Return the factory with which a simulated daemon creates its `Seal`, the object that encrypts its packets."""
        return Maker(self, life)

    def make(
        self,
        life: Daemon,
        cluster_id: bytes,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal:
        """Create the `Seal` that encrypts and decrypts the packets of the simulated daemon `life`."""
        keys = KeyRing.parse(life.host.key_file) if life.host.key_file else self._keys
        return self._make(life.nodeid, keys, cluster_id, f"life {life.number}", credentials, judge, log)

    def _make(
        self,
        nodeid: NodeId,
        keys: KeyRing,
        cluster_id: bytes,
        name: str,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal:
        random = Random(f"{self._sim.schedule.seed} seal of {name}")
        settings = self._files.configuration(1).seal
        assert isinstance(settings, SealSettings)
        return Seal(
            keys=keys,
            suite=settings.suite,
            cluster_id=cluster_id,
            nodeid=nodeid,
            session=random.randbytes(16),
            credentials=credentials,
            judge=judge,
            random_bytes=random.randbytes,
            log=log,
        )

    # The attacker

    def overhear(self, life: Daemon, target: NodeId, data: bytes) -> None:
        """Let the attacker capture a datagram."""
        self._attacker.hear(life.nodeid, target, life.number, data)

    def life_is_over(self, life: Daemon) -> None:
        """Report that the daemon `life` has stopped. The simulated attacker saves its packets to replay them later."""
        self._attacker.life_is_over(life.number)

    def attack(self, target: NodeId, kind: str, count: int) -> None:
        """Send `target` up to `count` forged datagrams of one kind."""
        sim = self._sim
        for number in range(count):
            forged = self._attacker.forge(kind, target, len(sim.hosts))
            if forged is not None:
                sim.at(sim.now + number * ATTACK_INTERVAL_S, self._inject, target, *forged, number % 2 == 0)

    def _inject(self, target: NodeId, data: bytes, source: NodeId, unicast: bool) -> None:
        """Deliver a datagram to the simulated node `target`, with the spoofed sender address of node `source`.

        `unicast` says whether the datagram arrives as a unicast or as a multicast.
        """
        if target in self._lives:
            self._lives[target].arrive(data, address(source), unicast=unicast)

    # Invariants

    def sealed(self, life: Daemon, data: bytes, plain: bytes) -> None:
        """Record a packet that a daemon has encrypted, so that it can later be told apart from forgeries."""
        self._sealed[_tag(data)] = life.nodeid, life.number, _digest(plain)

    def opened(self, life: Daemon, data: bytes, opened: Datagram) -> None:
        """Check a packet that the simulated daemon `life` has accepted.

        Report a violation if the packet is forged, is a replay, or predates a known restart of the sender.
        """
        plain, claimed_sender = opened
        known = self._sealed.get(_tag(data))
        if known is None or known[2] != _digest(plain):
            self._violated(life, "accepted a forged or modified packet")
            return
        nodeid, sender, _ = known
        if claimed_sender != nodeid:
            self._violated(life, f"accepted a packet from node {nodeid} as if node {claimed_sender} had sent it")
        seen = self._opened.setdefault(life.number, set())
        if _tag(data) in seen:
            self._violated(life, f"accepted a replayed packet from node {nodeid} (incarnation {sender})")
        seen.add(_tag(data))
        latest = self._last_incarnation.get((life.number, nodeid), 0)
        if sender < latest:
            self._violated(
                life,
                f"accepted a stale packet that node {nodeid} sent before a restart (in incarnation {sender}), "
                f"despite having already accepted one sent after the restart (in incarnation {latest})",
            )
        self._last_incarnation[life.number, nodeid] = sender

    def _violated(self, life: Daemon, text: str) -> None:
        self._sim.violated("only what is sealed", "SEAL-10", f"node {life.nodeid} (incarnation {life.number}) {text}")


class Maker:
    """A factory for `Seal`, the object that encrypts and decrypts one simulated daemon's packets."""

    def __init__(self, seals: Seals, life: Daemon) -> None:
        self._seals = seals
        self._life = life

    def __call__(
        self,
        *,
        cluster_id: bytes,
        nodeid: NodeId,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal:
        return self._seals.make(self._life, cluster_id, credentials, judge, log)


def _no_credentials() -> Credentials:
    raise AssertionError(
        "simulator bug: handshake credentials were requested from the simulated attacker, which has none"
    )


def _tag(data: bytes) -> bytes:
    return data[-16:]


def _digest(plain: bytes) -> bytes:
    return blake2b(plain, digest_size=8).digest()
