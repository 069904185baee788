"""A simulated ring whose corosync.conf is edited as text, and which records every packet and log line."""

from collections import namedtuple

from simulator.config_files import configuration, configuration_text
from totemd.managed.editing.settings import parse_key, with_setting
from totemd.totem.effects import Log
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.node_world import World

Sent = namedtuple("Sent", "time link source target data")

TOTEM = (("token", "1000"), ("token_coefficient", "0"), ("seqno_unchanged_const", "2"))
MANAGED = (("cluster_id", "1" * 32), ("crypto_cipher", "none"))
KNET = (("crypto_cipher", "none"), ("crypto_hash", "none"))


def edited(text, edit):
    """Apply a function of the text, or set each key of a dictionary as `cluster config set` does."""
    if callable(edit):
        return edit(text)
    for key, value in edit.items():
        text = with_setting(text, parse_key(key), str(value))
    return text


class ReloadingWorld(World):
    """The first `listed` of `hosts` nodes run, with `edits` applied to the usual configuration."""

    def __init__(self, edits, *, managed, hosts=3, listed=None, links=0):
        totem = (*TOTEM, *(MANAGED if managed else KNET if links else ()))
        self.sent = []
        self.logged = []
        self.loses = lambda sent: False
        super().__init__(hosts, totem=totem, links=links)
        self.ring_seq_margin = RING_SEQ_MARGIN
        nodes = tuple(range(1, (listed or hosts) + 1))
        self.text = configuration_text((1,) * hosts, totem, (), nodes, links=links)
        for edit in edits:
            self.text = edited(self.text, edit)
        self.files.text = lambda nodeid: self.text
        if " key: " in self.text:
            # The simulator would replace the key.
            self.files.load = configuration
        for nodeid in nodes:
            self.start(nodeid)
        assert self.run(30, lambda: all(life.node.ring.members == nodes for life in self.living))
        self.run(1)

    def start(self, nodeid):
        super().start(nodeid)
        core = self.lives[nodeid].node.ring.core
        emit = core.emit

        def noting(effect):
            if isinstance(effect, Log):
                self.logged.append(effect)
            return emit(effect)

        core.emit = noting

    def carry(self, network, source, target, data, deliver, *, unicast):
        sent = Sent(self.now, self.networks.index(network), source, target, data)
        self.sent.append(sent)
        if not self.loses(sent):
            super().carry(network, source, target, data, deliver, unicast=unicast)

    def change(self, edit):
        """Change the configuration on all nodes: by a proposal if the cluster is managed, otherwise by a reload."""
        results = []
        first = self.lives[1]
        if first.replicated is None:
            self.text = edited(self.text, edit)
            first.call(lambda: first.node.cfg.reload(results.append))
            assert self.run(5, lambda: results)
            assert results == [None]
        else:
            first.replicated.propose(edited(first.node.changes.current().text, edit), 30, done=results.append)
            assert self.run(5, lambda: results)
            assert results[0].accepted, results
        self.run(1)

    def watch(self, seconds):
        """Run for a while, and return the packets that were sent meanwhile."""
        first = len(self.sent)
        self.run(seconds)
        return self.sent[first:]

    def time_until(self, condition, limit_s=10):
        since = self.now
        self.run(limit_s, condition)
        return self.now - since
