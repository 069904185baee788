"""Steps and checks on a hand-configured ring whose nodes run different versions of totemd."""

import os
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from totemd_lab.clients import connect, one_order
from totemd_lab.cluster import Cluster, Node
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import TotemdNode
from totemd_lab.network.reservations import reserve_port
from totemd_lab.released import Installed
from totemd_lab.waiting import wait_until

SETTINGS = {
    "open": RingSettings("udp", token_ms=1000, token_coefficient_ms=0),
    "sealed": RingSettings("udpu", token_ms=1000, token_coefficient_ms=0, totem={"secauth": "on"}),
    "knet": RingSettings("knet", token_ms=1000, token_coefficient_ms=0, totem={"secauth": "on"}),
}


def ring_settings(name: str, directory: Path) -> RingSettings:
    """One of SETTINGS on a free port, with a new key in `directory` if it is encrypted."""
    settings = replace(SETTINGS[name], port=reserve_port())
    if "secauth" not in settings.totem:
        return settings
    key = directory / "key"
    key.write_bytes(os.urandom(128))
    key.chmod(0o600)
    return replace(settings, totem={**settings.totem, "keyfile": str(key)})


def run_by(node: TotemdNode, installed: Installed) -> None:
    """Use this version from the node's next start on."""
    node.python = installed.python


def wait_quorate(lab: Cluster, nodes: Sequence[Node]) -> None:
    """Wait until exactly these nodes form a ring and have quorum, which may come later than the ring."""
    assert wait_until(lambda: lab.wait_formed(nodes).quorate, 20), lab.describe()


def ordered(lab: Cluster) -> None:
    with ExitStack() as clients:
        one_order([clients.enter_context(connect(node)) for node in lab.nodes])


def check_logs(lab: Cluster) -> None:
    assert "Traceback" not in "".join(node.log_text(whole=True) for node in lab.nodes)
