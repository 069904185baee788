"""Key discovery by a node that does not know its peers' key."""

import pytest

from totemd.knet import Knet
from totemd.knet.cipher import OPEN, Protection
from worlds.small_configuration import small_configuration

CONFIGURATION = small_configuration("127.0.0.1", "127.0.0.2", transport="knet")


def knet(nodeid: int, protection: Protection) -> Knet:
    settings = CONFIGURATION.transport.knet
    assert settings is not None
    made = Knet(nodeid, protection, bytes, lambda link: None)
    nodes = {node.nodeid: dict(node.links) for node in CONFIGURATION.nodes}
    made.configure(settings, nodes, 0.0, checks_sources=True)
    return made


@pytest.mark.parametrize("cipher", ["none", "aes128"])
def test_a_node_without_a_key_drops_encrypted_pings(cipher: str) -> None:
    """Such a node could mistake any datagram for plaintext, and reply to it."""
    mine, theirs = knet(1, OPEN), knet(2, Protection(cipher, "sha1", bytes(128)))
    strange: list[bytes] = []
    mine.on_undecodable = lambda data, source, number: strange.append(data)
    theirs.handle_timer(0.0)
    sent = [data for _, data in theirs.outbox]
    assert sent
    assert [mine.open(data, "127.0.0.2", 0, 0.0) for data in sent] == [None] * len(sent)
    assert strange == sent
    assert mine.outbox == []
