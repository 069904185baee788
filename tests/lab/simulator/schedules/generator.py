"""Generates a schedule from a seed and a fault set: the cluster's configuration, its workload and its faults."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from typing import Final

from simulator.attacks import ATTACKS
from simulator.links import PROTECTIONS
from simulator.schedules.faults import PHASES, Faults
from simulator.schedules.schedule import NODES_MAX, Action, NetworkPath, Schedule, Stop
from totemd.ids import NodeId

TOKEN_MS: Final = 300
"""The token timeout of simulated rings with up to five nodes."""
TOKEN_COEFFICIENT_MS: Final = 15
"""The amount by which a simulated ring's token timeout grows for each node beyond five."""

EVERYDAY_TOKEN_MS: Final = 3000
HEALTHY_S: Final = 0.95
"""The maximum length, in seconds, of an injected stall or outage that must not get a node dropped from the ring.

It is just below the 1 s after which these simulated clusters declare an unreachable node failed.
"""

STAY_TOKENS: Final = 40
"""How long broken network paths stay broken, in token timeouts."""

_TOTEM_OPTIONS: Final = (
    ("fail_recv_const", "20"),
    ("cancel_token_hold_on_retransmit", "yes"),
    ("send_join", "20"),
    ("netmtu", "400"),
    ("miss_count_const", "1"),
    ("window_size", "300"),
    ("heartbeat_failures_allowed", "2"),
    ("token_retransmits_before_loss_const", "8"),
)
_QUORUM_OPTIONS: Final = (
    (("wait_for_all", "1"),),
    (("auto_tie_breaker", "1"),),
    (("auto_tie_breaker", "1"), ("wait_for_all", "1"), ("auto_tie_breaker_node", "highest")),
    (("last_man_standing", "1"), ("last_man_standing_window", "500"), ("wait_for_all", "1")),
    (("allow_downscale", "1"),),
    (("expected_votes_tracking", "1"),),
)
_SIZES: Final = ((30,), (1, 30, 30, 300, 3000), (30, 30, 30, 30, 3000, 20_000), (30, 300, 3000, 3000, 100_000, 300_000))
_SIZE_WEIGHTS: Final = (4, 4, 2, 1)


class Generator:
    """Generates the random faults and workload for one simulation.

    The simulation covers a few seconds, and usually runs with short timeouts.
    """

    def __init__(self, seed: int, nodes: tuple[int, int], faults: Faults) -> None:
        least, most = nodes
        if not 1 <= least <= most <= NODES_MAX:
            raise ValueError(f"invalid number of nodes {least}-{most}: expected 1 to {NODES_MAX}")
        self.seed = seed
        self.faults = faults
        # Optional parts of a schedule have their own random streams, so that they leave the rest unchanged.
        self.random = Random(f"schedule {seed}")
        self.count = self._cluster_size(least, most)
        self.token_ms = TOKEN_MS + TOKEN_COEFFICIENT_MS * max(0, self.count - 5)
        if faults.machines or faults.everyday:
            self.token_ms = EVERYDAY_TOKEN_MS
        self.votes = tuple(self._votes())
        self.actions: list[Action] = []
        self.down: set[NodeId] = set()
        """The nodes that may be down after the faults scheduled so far. Most of them are restarted later."""
        self.links = Random(f"links {seed}").choice((1, 2, 2, 2, 3)) if faults.knet else 0

    def _cluster_size(self, least: int, most: int) -> int:
        """Draw a cluster size. Small clusters are favored: they run faster and expose most bugs."""
        sizes = range(least, most + 1)
        return self.random.choices(sizes, [1 / size for size in sizes])[0]

    def _votes(self) -> list[int]:
        if self.random.random() < 0.75:
            return [1] * self.count
        votes = [self.random.choice((0, 1, 1, 2, 3)) for _ in range(self.count)]
        return votes if any(votes) else [1] * self.count

    def schedule(self) -> Schedule:
        """Generate a random schedule: the cluster's configuration, the network's quality, the faults and the
        workload."""
        random = self.random
        path = self._path()
        totem = [("token", str(self.token_ms)), ("token_coefficient", "0"), ("downcheck", "100")]
        # An idle ring holds the token sooner than by default, because idle rotations are the only cost of idle time.
        totem.append(("seqno_unchanged_const", random.choice(("2", "3", "5", "30") if self.count < 6 else ("2", "3"))))
        if random.random() < 0.4 and not (self.faults.machines or self.faults.everyday):
            totem.append(random.choice(_TOTEM_OPTIONS))
        if self.faults.machines:
            totem.append(("silence", "1000"))
        # With this option, a much shorter token timeout would make the derived retransmit timeout invalid.
        self.tight = ("token_retransmits_before_loss_const", "8") in totem
        quorum: tuple[tuple[str, str], ...] = ()
        if random.random() < 0.4:
            quorum = (
                (("two_node", "1"),) if self.count == 2 and random.random() < 0.5 else random.choice(_QUORUM_OPTIONS)
            )
        if self.faults.sealed:
            totem.append(random.choice((("secauth", "on"), ("crypto_cipher", "aes128"), ("crypto_cipher", "chacha20"))))
        totem += self._knet_options()
        if self.faults.managed:
            totem += [("cluster_id", f"{self.seed % 2**32 + 1:032x}")]
            totem += [] if self.faults.sealed else [("crypto_cipher", "none")]
            # Options that change quorum automatically do not guarantee a single history, so they are used rarely.
            quorum = quorum if random.random() < 0.2 else ()
        self._boot()
        begin_s = random.uniform(0.1, 1.5) * self._unit_s
        if self.faults.cuts:
            fault_end_s = self._cuts()
        elif self.faults.machines:
            fault_end_s = self._host_faults()
        else:
            fault_end_s = self._faults(begin_s)
            if self.faults.device:
                fault_end_s = self._partition_by_device(fault_end_s + 0.5)
        calm_s = self._time(fault_end_s + random.choice((0.0, random.uniform(0.0, 1.5))) * self._unit_s)
        for nodeid in sorted(self.down):
            if random.random() < 0.9:
                self._add(calm_s - random.uniform(0.0, 0.05), "start", nodeid)
        self._workload(begin_s, calm_s)
        self._sequencer_settings(calm_s)
        if self.faults.managed:
            self._changes(begin_s, calm_s)
            self._full_disks(begin_s, calm_s)
        if self.faults.nodelists and self.count > 2:
            self._nodelists(begin_s, calm_s)
        if self.faults.device:
            quorum = self._device(begin_s, calm_s)
        self._force_expected_votes(begin_s, calm_s)
        if self.faults.keys:
            self._rekey(begin_s, calm_s)
        if self.faults.programs:
            self._programs(begin_s, calm_s)
        if self.faults.files:
            self._files(begin_s, calm_s)
        if self.faults.lies:
            self._false_accusations(begin_s, calm_s)
        if random.random() < 0.3:
            path = self._low_latency(path)
            self._message_trains(begin_s, calm_s)
        elif self.faults.cuts or self.faults.machines:
            # On a slow network, messages that other nodes must retransmit take longer than the checker allows.
            path = self._low_latency(path)
        return Schedule(
            seed=self.seed,
            nodes=self.count,
            votes=self.votes,
            path=path,
            totem=tuple(totem),
            quorum=quorum,
            actions=tuple(sorted(self.actions, key=lambda action: action.at_s)),
            calm_s=calm_s,
            one_socket=int(random.random() < 0.25),
            stops=tuple(self._stops()),
            links=self.links,
            history=int(self.faults.history),
        )

    @property
    def _unit_s(self) -> float:
        """The time scale, in seconds, by which the random times and durations of simulated faults are multiplied.

        It is proportional to the ring's token timeout, and is 1 s for a timeout of 300 ms.
        """
        return self.token_ms / TOKEN_MS

    def _time(self, at_s: float) -> float:
        return round(max(0.0, at_s), 6)

    def _add(self, at_s: float, verb: str, node: NodeId = 0, *arguments: object) -> None:
        self.actions.append(Action(self._time(at_s), verb, node, tuple(map(_word, arguments))))

    def _path(self) -> NetworkPath:
        random, faults = self.random, self.faults

        def share(most: float) -> float:
            return round(random.choice((0.0, 0.0, 0.2, 1.0)) * most, 6)

        # On fast links an idle token rotates often. On slow ones a rotation takes much of the token timeout.
        slowest_s = 0.04 / max(5, self.count)
        delay_s = round(slowest_s * random.choice((0.25, 0.5, 1.0)), 6) if self.count < 10 else 0.002
        return NetworkPath(
            delay_s=delay_s,
            jitter=random.choice((0.1, 0.4, 0.9)),
            loss=share(faults.loss_max),
            duplication=share(faults.duplication_max),
            late=share(faults.late_max),
            late_s=faults.late_s,
            reordering=int(random.random() < 0.8),
        )

    def _boot(self) -> None:
        """Schedule the start of all nodes: at once, in quick succession, or spread out."""
        spread = self.random.choice((0.0, 0.05, 0.5))
        for nodeid in range(1, self.count + 1):
            at_s = self.random.uniform(0.0, spread)
            self._add(at_s * self._unit_s, "start", nodeid)

    # Faults

    def _fault_kinds(self) -> list[tuple[int, Callable[[float], None]]]:
        faults = self.faults
        return [
            (faults.partitions, self._partition),
            (faults.crashes, self._crash),
            (faults.leaves, self._leave),
            (faults.pauses, self._pause),
            (faults.clocks, self._clock),
            (faults.slow, self._slow),
            (faults.disks, self._disk),
            (faults.interfaces, self._interface),
            (faults.chokes, self._choke),
            (faults.losses, self._loss),
            (faults.ghosts, self._ghost),
            (faults.attacks, self._attack),
            (faults.dislikes, self._dislike),
            (faults.wills, self._will),
            (faults.links, self._link),
        ]

    def _faults(self, at_s: float) -> float:
        random, faults, kinds = self.random, self.faults, self._fault_kinds()
        weights = [weight for weight, _ in kinds]
        if not any(weights):
            return at_s + random.uniform(0.0, 1.0)
        for _ in range(random.randint(*faults.counts)):
            random.choices(kinds, weights)[0][1](at_s)
            at_s += random.choice((random.uniform(0.0, 0.1), random.uniform(0.1, 1.0))) * self._unit_s
        return at_s

    def _victim(self) -> NodeId:
        return self.random.randint(1, self.count)

    def _partition(self, at_s: float) -> None:
        random = self.random
        nodes = list(range(1, self.count + 1))
        random.shuffle(nodes)
        kind = random.choice(("split", "split", "split", "bridge", "oneway", "heal", "heal"))
        if kind == "heal" or self.count == 1:
            self._add(at_s, "heal")
        elif kind == "oneway":
            pairs = {(self._victim(), self._victim()) for _ in range(random.randint(1, 2))}
            text = ",".join(f"{a}>{b}" for a, b in sorted(pairs) if a != b)
            self._add(at_s, "oneway" if text else "heal", 0, *([text] if text else []))
        elif kind == "bridge" and self.count > 2:
            first = random.randint(1, self.count - 2)
            last = random.randint(first + 1, self.count - 1)
            self._add(at_s, "bridge", 0, parts_text(nodes[:first], nodes[first:last], nodes[last:]))
        else:
            cut = random.randint(1, self.count - 1)
            self._add(at_s, "split", 0, parts_text(nodes[:cut], nodes[cut:]))

    def _cuts(self) -> float:
        """Schedule a long loss of connectivity between some nodes, often one-way, in a running ring. Return its end
        time.
        """
        # Sometimes a node also leaves during the cuts. That changes the token's path, which may then cross a cut that
        # it avoided before.
        random = Random(f"cuts {self.seed}")
        at_s = 3.0 * self._unit_s
        if self.count == 1:
            return at_s
        one, other = random.sample(range(1, self.count + 1), 2)
        rest = [nodeid for nodeid in range(1, self.count + 1) if nodeid != one]
        pairs = random.choice(
            (
                [(one, other)],
                [(one, other)],
                [(one, other), (other, one)],
                [(one, nodeid) for nodeid in rest],
                [(nodeid, one) for nodeid in rest],
            )
        )
        self._add(at_s, "oneway", 0, ",".join(f"{speaker}>{listener}" for speaker, listener in pairs))
        self._add(at_s, "stay", 0, STAY_TOKENS * self.token_ms / 1000)
        at_s += STAY_TOKENS * self.token_ms / 1000
        if self.count > 3 and random.random() < 0.5:
            leaver = random.choice([nodeid for nodeid in rest if nodeid != other])
            self._add(at_s, "leave", leaver)
            self.down.add(leaver)
            at_s += 0.1 * self._unit_s
            self._add(at_s, "stay", 0, STAY_TOKENS * self.token_ms / 1000)
            at_s += STAY_TOKENS * self.token_ms / 1000
        return at_s

    def _host_faults(self) -> float:
        """Schedule host faults in a running ring, and return the time at which the last fault ends.

        One host at a time loses power, crashes, stalls or is cut off from the network.
        """
        random = Random(f"machines {self.seed}")
        announced = Random(f"announced {self.seed}")
        begin_s = at_s = 1.5 * self._unit_s
        if self.count > 1 and random.random() < 0.3:
            # Cut a node off for so long that the others continue without it.
            nodeid = random.randint(1, self.count)
            others = [other for other in range(1, self.count + 1) if other != nodeid]
            self._add(at_s, "watch", 0, 0)
            if announced.random() < 0.4:
                # An announced pause must not make either side of the partition wait for the other.
                self._add(at_s - 0.5, "announce", announced.randint(1, self.count), announced.randint(1, 30), 0)
            self._add(at_s, "split", 0, parts_text([nodeid], others))
            at_s += random.uniform(HEALTHY_S, 4 * self.token_ms / 1000)
            self._add(at_s, "heal")
            return at_s
        for _ in range(random.randint(1, 4)):
            nodeid = random.randint(1, self.count)
            others = [other for other in range(1, self.count + 1) if other != nodeid]
            kind = random.choice(("off", "crash", "pause", "stall", "alone"))
            lasts_s = random.uniform(0.1, HEALTHY_S)
            if kind in ("off", "crash"):
                lasts_s = random.uniform(3.0, 6.0)
                self._add(at_s, kind, nodeid, random.randint(0, 1))
                self._add(at_s + lasts_s, "start", nodeid)
            elif kind == "pause":
                # The node's kernel replies, so the others wait for their full timeouts.
                lasts_s = random.uniform(0.1, 0.8 * self.token_ms / 1000)
                if 2 * self.votes[nodeid - 1] >= sum(self.votes):
                    # Without its vote they lose quorum after one lease, and then form their own ring ([LATE-22]).
                    lasts_s = min(lasts_s, HEALTHY_S)
                self._add(at_s, "pause", nodeid, lasts_s)
            elif kind == "stall" and announced.random() < 0.5:
                lasts_s = announced.uniform(0.1, 12.0)
                self._add(at_s, "announce", nodeid, int(lasts_s) + 2, lasts_s)
                # The node's clock has stopped, so by that clock its pause begins when it wakes ([LATE-12]).
                at_s += lasts_s
            elif kind == "stall":
                self._add(at_s, "stall", nodeid, lasts_s)
            elif others:
                self._add(at_s, "split", 0, parts_text([nodeid], others))
                self._add(at_s + lasts_s, "heal")
            at_s += lasts_s + random.uniform(4.0, 8.0)
        self._add(begin_s - 1.0, "watch", 0, at_s - begin_s)
        return at_s

    def _restart(self, nodeid: NodeId, at_s: float) -> None:
        after_s = self.random.choice((0.001, self.random.uniform(0.0, 0.3), self.random.uniform(0.3, 1.5)))
        if self.random.random() < 0.8:
            self._add(at_s + after_s * self._unit_s, "start", nodeid)
        self.down.add(nodeid)

    def _crash(self, at_s: float) -> None:
        nodeid = self._victim()
        self._add(at_s, "crash", nodeid, self.random.randint(0, 1))
        self._restart(nodeid, at_s)

    def _will(self, at_s: float) -> None:
        random, nodeid = self.random, self._victim()
        late_s = random.choice((0.0, 0.0, 0.0, 0.01, 0.1, 0.5)) * self._unit_s
        self._add(at_s, "will", nodeid, random.randint(0, 1), late_s, random.choice((0, 0, 0, 1, 2)))
        self._restart(nodeid, at_s)

    def _leave(self, at_s: float) -> None:
        nodeid = self._victim()
        self._add(at_s, "leave", nodeid)
        self._restart(nodeid, at_s + 0.02)

    def _ghost(self, at_s: float) -> None:
        nodeid = self._victim()
        self._add(at_s, "ghost", nodeid, self.random.choice(PHASES), self.random.choice((0, 0, 1, 2, 5)))
        self._restart(nodeid, at_s + 0.1)

    def _pause(self, at_s: float) -> None:
        seconds = self.random.choice((0.05, 0.2, 0.35, 0.6, 1.5)) * self._unit_s
        self._add(at_s, "pause", self._victim(), seconds)

    def _clock(self, at_s: float) -> None:
        random = self.random
        match random.choice(("stall", "jump", "drift")):
            case "drift":
                self._add(at_s, "drift", self._victim(), random.choice((0.8, 0.99, 1.01, 1.25)))
            case verb:
                self._add(at_s, verb, self._victim(), random.choice((0.1, 0.5, 3.0)) * self._unit_s)

    def _slow(self, at_s: float) -> None:
        self._add(at_s, "slow", self._victim(), self.random.choice((20, 200)), self.random.choice((0.3, 1.0)))

    def _disk(self, at_s: float) -> None:
        nodeid = self._victim()
        if self.random.random() < 0.7:
            self._add(at_s, "slowdisk", nodeid, self.random.choice((0.0, 0.05, 0.4, 1.0)) * self._unit_s)
        else:
            self._add(at_s, "baddisk", nodeid)
            if nodeid % 2:
                self._add(at_s + 2 * self._unit_s, "gooddisk", nodeid)
            # The node has to leave if its reserved ring numbers run out.
            self.down.add(nodeid)

    def _interface(self, at_s: float) -> None:
        self._add(at_s, "down", self._victim(), self.random.choice((0.05, 0.2, 0.5, 1.2)) * self._unit_s)

    def _choke(self, at_s: float) -> None:
        self._add(at_s, "choke", self._victim(), self.random.choice((0.3, 0.9, 1.0)), self.random.choice((0.02, 0.3)))

    def _loss(self, at_s: float) -> None:
        self._add(at_s, "loss", 0, self.random.choice((0.0, 0.05, 0.2, 0.4)))

    def _attack(self, at_s: float) -> None:
        random = self.random
        for _ in range(random.randint(1, 4)):
            self._add(at_s, "attack", self._victim(), random.choice(ATTACKS), random.choice((1, 10, 100)))
            at_s += random.uniform(0.0, 0.2)

    def _link(self, at_s: float) -> None:
        """Schedule a random fault on one knet link, such as a cut, loss or delay. Most are repaired after a while."""
        random, number = self.random, self.random.randrange(self.links)
        nodes, lasts_s = range(1, self.count + 1), random.choice((0.02, 0.1, 0.5, 2.0)) * self._unit_s
        one = self._victim()
        pairs = random.choice(
            (
                [(speaker, listener) for speaker in nodes for listener in nodes],
                [pair for other in nodes for pair in ((one, other), (other, one))],
                [(one, other) for other in nodes],
                [(other, one) for other in nodes],
                [(one, self._victim())],
            )
        )
        cut = ",".join(f"{speaker}>{listener}" for speaker, listener in pairs if speaker != listener)
        match random.choice(("cut", "cut", "cut", "flap", "lose", "lag", "narrow", "unplug", "unplug")):
            case "lose":
                self._add(at_s, "lose", 0, number, random.choice((0.02, 0.1, 0.5)))
                self._add(at_s + lasts_s, "lose", 0, number, 0)
            case "lag":
                self._add(at_s, "lag", 0, number, random.choice((0.0003, 0.001, 0.005)))
            case "narrow":
                self._add(at_s, "narrow", 0, number, random.choice((576, 1300, 1496, 1500)))
            case "unplug":
                self._add(at_s, "unplug", one, number, lasts_s)
            case verb if cut:
                for _ in range(random.randint(2, 12) if verb == "flap" else 1):
                    self._add(at_s, "cut", 0, number, cut)
                    at_s += lasts_s * (random.random() if verb == "flap" else 1)
                    if random.random() < 0.9:
                        self._add(at_s, "mend", 0, number)
                    at_s += lasts_s * random.random()

    def _knet_options(self) -> list[tuple[str, str]]:
        """Return random totem options for knet's link mode and encryption, or none if the transport is not knet."""
        if not self.links:
            return []
        random = Random(f"knet {self.seed}")
        options = [("link_mode", random.choice(("passive", "passive", "passive", "active", "rr")))]
        options += random.choice(([], [], [("crypto_hash", "sha1")], [("secauth", "on")]))
        if self.faults.keys and options[-1][0] == "crypto_hash":
            # A running ring cannot switch between hash-only and no protection.
            options.append(("crypto_cipher", "aes128"))
        return options

    def _rekey(self, begin_s: float, calm_s: float) -> None:
        """Schedule changes of knet's key, cipher or hash.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = Random(f"rekey {self.seed}")
        for _ in range(random.choice((1, 1, 2))):
            which = random.randrange(len(PROTECTIONS))
            self._add(random.uniform(begin_s, calm_s + 0.1), "rekey", random.randint(1, self.count), which)

    def _programs(self, begin_s: float, calm_s: float) -> None:
        """Schedule client activity: bursts of messages, short-lived group members, and requests to kill nodes.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = Random(f"programs {self.seed}")
        for _ in range(random.randint(2, 12)):
            at_s, nodeid = random.uniform(begin_s, calm_s + 0.2), random.randint(1, self.count)
            match random.choice(("burst", "burst", "guest", "guest", "guest", "kill")):
                case "burst":
                    self._add(
                        at_s, "burst", nodeid, random.choice((2, 10, 60, 400)), random.choice((30, 300, 1300, 3000))
                    )
                case "guest":
                    self._add(at_s, "guest", nodeid, random.choice((0.0, 0.001, 0.1, 0.5)))
                case _:
                    other = random.randint(1, self.count)
                    self._add(at_s, "kill", nodeid, other)
                    self._add(at_s + random.choice((0.1, 0.5, 1.5)), "start", other)
        if random.random() < 0.3:
            # Unless the cluster is managed, the token then orders during all faults, as it does under pmxcfs.
            for nodeid in random.sample(range(1, self.count + 1), min(2, self.count)):
                self._add(begin_s, "guest", nodeid, calm_s - begin_s)

    def _files(self, begin_s: float, calm_s: float) -> None:
        """Schedule clients that write to the shared files and compete for a lock.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = Random(f"files {self.seed}")
        at_s, pace_s = begin_s, random.choice((0.03, 0.1, 0.3)) * self._unit_s
        while at_s < calm_s + 0.2:
            self._add(at_s, "work", random.randint(1, self.count), random.choice((1, 1, 1, 2, 10)))
            at_s += random.expovariate(1 / pace_s)
        for nodeid in random.sample(range(1, self.count + 1), min(self.count, 3)):
            self._add(begin_s, "hold", nodeid, random.choice((0.5, 1.0, 2.0)), max(0.0, calm_s - begin_s), 0)

    def _false_accusations(self, begin_s: float, calm_s: float) -> None:
        """Schedule failure detector errors: random nodes declare other nodes failed, even if those are healthy.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = Random(f"lies {self.seed}")
        nodes = range(1, self.count + 1)
        at_s, pace_s = begin_s, random.choice((0.1, 0.2, 0.5)) * self._unit_s
        while self.count > 1 and at_s < calm_s:
            liar = random.choice(nodes)
            others = [nodeid for nodeid in nodes if nodeid != liar]
            for accused in random.sample(others, random.randint(1, len(others))):
                self._add(at_s, "accuse", liar, accused)
            at_s += random.expovariate(1 / pace_s)

    def _dislike(self, at_s: float) -> None:
        self._add(at_s, "dislike", self._victim(), self.random.choice((0.02, 0.3, 1.0)) * self._unit_s)

    # Workload

    def _workload(self, begin_s: float, calm_s: float) -> None:
        """Schedule the clients' multicasts, and a few other requests. They continue until just after the faults end.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = self.random
        sizes = random.choices(_SIZES, _SIZE_WEIGHTS)[0] if not self.faults.cuts else _SIZES[0]
        pace_s = random.choice((0.02, 0.05, 0.15) if sizes[-1] < 20_000 else (0.15, 0.3)) * self._unit_s
        safe_share = random.choice((0.0, 0.25, 1.0))
        at_s = 0.1
        while at_s < calm_s + 0.3:
            count = random.choice((1, 1, 1, 3, 15)) if sizes[-1] < 20_000 else random.choice((1, 1, 2))
            safe = int(random.random() < safe_share)
            self._add(at_s, "send", self._victim(), count, random.choice(sizes), safe)
            at_s += random.expovariate(1 / pace_s)
        for _ in range(random.choice((0, 0, 1, 2, 4))):
            self._request(random.uniform(begin_s, calm_s + 0.2), calm_s)

    def _request(self, at_s: float, calm_s: float) -> None:
        random = self.random
        nodeid = self._victim()
        total = sum(self.votes)
        match random.choice(("part", "part", "part", "expect", "vote", "reload", "reload", "reload")):
            case "part":
                self._add(at_s, "part", nodeid)
                if random.random() < 0.8:
                    self._add(at_s + random.uniform(0.0, 0.5), "join", nodeid)
            case "expect":
                # Usually expect the true total. Any other number is at the operator's risk; see `quorum_gives_up`.
                other = random.randint(1, total + 2) if random.random() < 0.3 else total
                self._add(at_s, "expect", nodeid, other)
            case "vote":
                self._add(at_s, "vote", nodeid, self._victim(), random.choice((0, 1, 2)))
            case _:
                # Detecting cut links takes five joins, which do not fit in a shorter consensus timeout.
                longer = self.tight or self.faults.cuts
                token_ms = int(self.token_ms * random.choice((1.2, 1.5, 2) if longer else (0.7, 1.5, 2)))
                for other in range(1, self.count + 1):
                    if random.random() < 0.9:
                        self._add(at_s + random.uniform(0.0, 0.05), "reload", other, token_ms)

    def _changes(self, begin_s: float, calm_s: float) -> None:
        """Schedule changes of the cluster's replicated configuration, proposed by one node or by several at once.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        # Such a cluster changes its settings only through replication, so remove the local file edits and run-time vote
        # changes that were already scheduled.
        self.actions = [
            action for action in self.actions if action.verb not in ("reload", "direct", "expect", "vote", "force")
        ]
        random = self.random
        for _ in range(random.choice((2, 4, 8))):
            at_s = random.uniform(begin_s, calm_s + 0.1)
            for _ in range(random.choice((1, 1, 1, 2, 3))):
                kind = random.random()
                if kind < 0.08:
                    self._add(at_s, "unlist", self._victim(), self._victim())
                elif kind < 0.4:
                    votes = random.choice((0, 1, 1, 2))
                    self._add(at_s, "revote", self._victim(), self._victim(), votes)
                else:
                    token_ms = int(self.token_ms * random.choice((1.2, 1.5, 2) if self.tight else (0.7, 1, 1.5, 2)))
                    token_ms = 1 if random.random() < 0.1 else token_ms
                    self._add(at_s, "edit", self._victim(), token_ms, random.choice((1, 2, 30)))
                at_s += random.choice((0.0, 0.001, 0.01))
            if at_s < calm_s - 0.4:
                self._interrupt(at_s, calm_s)

    def _interrupt(self, at_s: float, calm_s: float) -> None:
        """Schedule a fault that interrupts the configuration change proposed at the time `at_s`.

        `calm_s` is the simulated time at which fault injection ends.
        """
        # The nodes take a few token rotations to decide on a change.
        random = self.random
        kind = random.choice(("nothing", "split", "split", "crash", "crash", "all crash", "pause"))
        at_s += random.uniform(0.0, 0.12) * self._unit_s
        again_s = random.uniform(at_s + 0.05, calm_s - 0.05)
        nodes = list(range(1, self.count + 1))
        random.shuffle(nodes)
        match kind:
            case "split" if self.count > 1:
                cut = random.randint(1, self.count - 1)
                self._add(at_s, "split", 0, parts_text(nodes[:cut], nodes[cut:]))
                if random.random() < 0.5:
                    self._add(again_s, "heal")
            case "crash" | "all crash":
                for nodeid in nodes[: 1 if kind == "crash" else self.count]:
                    self._add(at_s, "crash", nodeid, random.randint(0, 1))
                    self._add(again_s + random.uniform(0.0, 0.04), "start", nodeid)
            case "pause":
                self._add(at_s, "pause", nodes[0], random.choice((0.2, 0.6, 1.5)) * self._unit_s)

    def _full_disks(self, begin_s: float, calm_s: float) -> None:
        """Schedule full disks that coincide with changes of the replicated configuration.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        # In one scenario, only one node can store a change, all nodes crash, and the nodes without the change restart
        # first. They must not commit a different change under the same version number.
        random = Random(f"full {self.seed}")
        times = [action.at_s for action in self.actions if action.verb in ("edit", "revote", "unlist")]
        nodes = list(range(1, self.count + 1))
        for _ in range(random.choice((0, 0, 1, 2, 3))):
            at_s = random.choice(times) - random.uniform(0.0, 0.02)
            for nodeid in random.sample(nodes, random.choice((1, 1, 2)) if self.count > 1 else 1):
                self._add(at_s, "fulldisk", nodeid, random.choice((0.03, 0.3, 1.5)) * self._unit_s)
        if self.count > 2 and random.random() < 0.25:
            at_s, unit_s = random.uniform(begin_s, max(begin_s, calm_s - 1.5 * self._unit_s)), self._unit_s
            only = random.choice(nodes)
            for nodeid in nodes:
                if nodeid != only:
                    self._add(at_s, "fulldisk", nodeid, 0.3 * unit_s)
                    self._add(at_s + 0.3 * unit_s, "crash", nodeid, 0)
                    self._add(at_s + 0.32 * unit_s, "start", nodeid)
            self._add(at_s + 0.01, "edit", only, int(self.token_ms * 1.2), 30)
            self._add(at_s + 0.3 * unit_s, "crash", only, 0)
            second = random.choice([nodeid for nodeid in nodes if nodeid != only])
            self._add(at_s + 1.3 * unit_s, "edit", second, int(self.token_ms * 1.5), 30)
            self._add(calm_s, "start", only)

    def _nodelists(self, begin_s: float, calm_s: float) -> None:
        """Schedule configuration edits that remove one node from the nodelists of some other nodes, or add it back.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        # Only one node is ever omitted, and all nodes have one vote, so that majorities of different nodelists still
        # overlap. In the end, at most one nodelist omits the node.
        random = Random(f"nodelists {self.seed}")
        self.votes = (1,) * self.count
        self.actions = [action for action in self.actions if action.verb not in ("expect", "vote", "force")]
        everybody = tuple(range(1, self.count + 1))
        disputed = random.choice(everybody)
        without = tuple(nodeid for nodeid in everybody if nodeid != disputed)

        def write(at_s: float, nodeid: NodeId, listed: tuple[NodeId, ...]) -> None:
            # Keep config_version constant: as with corosync, a node with an older version than its ring exits.
            self._add(at_s, "list", nodeid, ",".join(map(str, listed)), 1)

        for nodeid in without:
            if random.random() < random.choice((0.0, 0.3, 1.0)):
                write(0.0, nodeid, without)
        for _ in range(random.randint(1, 3)):
            at_s = random.uniform(begin_s, calm_s)
            listed, spread_s = random.choice((everybody, without)), random.choice((0.01, 0.3, 2.0))
            for nodeid in without:
                if random.random() < 0.7:
                    write(min(calm_s, at_s + random.uniform(0.0, spread_s)), nodeid, listed)
        if random.random() < 0.4:
            self._renumber(random, begin_s, calm_s)

        last = random.choice(("all", "all", "all but one"))
        odd = random.choice(without) if last == "all but one" else 0
        for nodeid in everybody:
            write(calm_s + random.uniform(0.0, 0.3), nodeid, without if nodeid == odd else everybody)

    def _partition_by_device(self, at_s: float) -> float:
        """Schedule a fault: some nodes remove the quorum device from corosync.conf, and are then cut off from the rest.

        Only some runs, chosen at random, get this fault. It begins at the time `at_s`. Return the time at which the
        network heals, or `at_s` if nothing was scheduled.
        """
        random = Random(f"parted {self.seed}")
        nodes = random.sample(range(1, self.count + 1), self.count)
        cut = random.randint(1, self.count)
        if cut == self.count or random.random() < 0.5:
            return at_s
        for nodeid in nodes[:cut]:
            self._add(at_s, "device", nodeid, 0)
        self._add(at_s + 0.1, "split", 0, parts_text(nodes[:cut], nodes[cut:]))
        at_s += random.uniform(1.5, 3.0) * self._unit_s
        self._add(at_s, "heal")
        return at_s

    def _device(self, begin_s: float, calm_s: float) -> tuple[tuple[str, str], ...]:
        """Give the simulated cluster a quorum device, and return the quorum options for it as (name, value) pairs.

        Also schedule random configuration edits that remove the device, add it back or change its votes. They are
        spread over the period of fault injection, from `begin_s` to about `calm_s`.
        """
        random = Random(f"device {self.seed}")
        self.votes = (1,) * self.count
        self.actions = [action for action in self.actions if action.verb not in ("expect", "vote")]
        votes = random.choice((1, max(1, self.count - 1)))
        given = votes
        for _ in range(random.choice((0, 1, 1, 2, 3))):
            at_s, spread_s = random.uniform(begin_s, calm_s), random.choice((0.01, 0.3, 2.0))
            given = random.choice((votes, 1)) if given == 0 else random.choice((0, 0, 1))
            for nodeid in range(1, self.count + 1):
                self._add(min(calm_s, at_s + random.uniform(0.0, spread_s)), "device", nodeid, given)
        if given not in (0, votes) or random.random() < 0.5:
            for nodeid in range(1, self.count + 1):
                self._add(calm_s + random.uniform(0.0, 0.1), "device", nodeid, votes)
        options = random.choice(((), (), (("wait_for_all", "1"),), (("expected_votes_tracking", "1"),)))
        return (*options, ("device", str(votes)))

    def _renumber(self, random: Random, begin_s: float, calm_s: float) -> None:
        """Schedule edits that temporarily list a running node under a wrong id in some other nodes' corosync.conf.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        at_s, other = random.uniform(begin_s, calm_s), random.randint(1, self.count)
        for nodeid in range(1, self.count + 1):
            if nodeid != other and random.random() < 0.6:
                self._add(at_s + random.uniform(0.0, 0.1), "renumber", nodeid, other, self.count + 1)
                self._add(random.uniform(at_s + 0.1, calm_s + 0.1), "renumber", nodeid, other, 0)

    def _force_expected_votes(self, begin_s: float, calm_s: float) -> None:
        """Schedule operator commands that temporarily override the expected votes.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        # Some commands confirm that split brain is acceptable, which disables the split brain check. Managed clusters
        # get no such confirmation, to keep that check. They get more overrides, to combine them with vote changes.
        random = Random(f"force {self.seed}")
        total = sum(self.votes)
        managed = self.faults.managed
        for _ in range(random.choice((0,) * (4 if managed else 11) + (1, 2))):
            at_s, nodeid = random.uniform(begin_s, calm_s + 0.2), random.randint(1, self.count)
            votes, seconds, yes = random.randint(1, total + 1), random.randint(1, 3), random.randint(0, 1)
            self._add(at_s, "force", nodeid, votes, seconds, 0 if managed else yes)

    def _stops(self) -> Iterator[Stop]:
        """Yield random groups of nodes to shut down, one group after another, at the end of the simulation."""
        random = Random(f"stops {self.seed}")
        left = list(range(1, self.count + 1))
        random.shuffle(left)
        while len(left) > 1:
            count = random.randint(1, len(left) - 1)
            spread_s = random.choice((0.0, 0.0, 0.001, 0.003, 0.01))
            yield Stop(tuple(left[:count]), spread_s, random.choice((0.0, 0.0, 0.3, 1.0)), random.choice((0, 0, 1, 10)))
            left = left[count:]

    def _sequencer_settings(self, calm_s: float) -> None:
        """Choose at random which simulated nodes enable `totem.direct_token`.

        The option lets a sequencer order the messages. It may be enabled on all,
        some or no nodes, and may be toggled during the run.

        `calm_s` is the simulated time at which fault injection ends.
        """
        random = self.random
        kind = random.choice(("all", "all", "all", "none", "some", "changing", "changing"))
        for nodeid in range(1, self.count + 1):
            if kind == "none" or (kind != "all" and random.random() < 0.3):
                self._add(0.0, "direct", nodeid, 0)
        for _ in range(random.randint(1, 6) if kind == "changing" else 0):
            self._add(random.uniform(0.0, calm_s + 0.2), "direct", self._victim(), random.randint(0, 1))

    def _low_latency(self, path: NetworkPath) -> NetworkPath:
        """Return a copy of the network settings `path` with a very low latency."""
        # A low latency exercises the sequencer and the resting token.
        random = self.random
        return replace(path, delay_s=random.choice((0.0003, 0.001)), jitter=0.1, reordering=int(random.random() < 0.2))

    def _message_trains(self, begin_s: float, calm_s: float) -> None:
        """Make a few nodes multicast repeatedly at short intervals.

        `begin_s` and `calm_s` are the simulated times at which fault injection begins and ends.
        """
        random = self.random
        for _ in range(random.randint(1, 5)):
            senders = [self._victim() for _ in range(random.choice((1, 2, 2, 3)))]
            at_s, pace_s = random.uniform(begin_s, calm_s), random.choice((0.001, 0.003, 0.01))
            safe_share = random.choice((0.0, 0.0, 0.1))
            for _ in range(random.randint(5, 40)):
                safe = int(random.random() < safe_share)
                self._add(at_s, "send", random.choice(senders), random.choice((1, 1, 1, 4)), 30, safe)
                at_s += random.expovariate(1 / pace_s)


def _word(argument: object) -> str:
    return repr(round(argument, 6)) if isinstance(argument, float) else str(argument)


def parts_text(*parts: list[NodeId]) -> str:
    """Format groups of node ids in the schedule's notation for a partition, such as `1,2|3`."""
    return "|".join(",".join(map(str, sorted(part))) for part in parts)
