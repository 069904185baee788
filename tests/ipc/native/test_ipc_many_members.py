"""In a group with many local clients, each membership change is encoded and buffered only once."""

import pytest

from totemd.ipc.native import events
from totemd.ipc.native.events import members_map
from totemd.ipc.native.frames import encode_frame
from totemd.services.cpg import CpgChange, CpgMember, CpgMembershipChanged, CpgReason
from worlds.ipc_world import World


class Told:
    """Measures encodings and buffered bytes when `count` clients join and leave a group without reading."""

    def __init__(self, count: int, patch: pytest.MonkeyPatch) -> None:
        self.encoded = 0
        patch.setattr(events, "members_map", self._count)
        world = World()
        world.form(1)
        clients = [world.client() for _ in range(count)]
        for do in ("cpg_join", "cpg_leave"):
            for pid, client in enumerate(clients, 1):
                client.ask(do, group=b"g", **({"pid": pid} if do == "cpg_join" else {}))
                world.settle()
        chunks = [chunk for client in clients for chunk in client.session.take_output()]
        self.bytes = sum(map(len, chunks))
        self.kept_bytes = sum(len(chunk) for chunk in {id(chunk): chunk for chunk in chunks}.values())

    def _count(self, event: CpgMembershipChanged) -> dict[str, object]:
        self.encoded += 1
        return members_map(event)


def test_each_change_is_encoded_once_and_kept_once(monkeypatch: pytest.MonkeyPatch) -> None:
    few, many = Told(30, monkeypatch), Told(120, monkeypatch)
    # The last leave is reported to the leaving client.
    assert (few.encoded, many.encoded) == (60, 240)
    # Four times the clients are told of four times the changes, with four times the members in each.
    assert 40 < many.bytes / few.bytes < 64
    assert many.kept_bytes < 20 * few.kept_bytes
    assert many.kept_bytes < many.bytes / 10


@pytest.mark.parametrize("count", [1, 5, 100])
def test_shared_encoding_matches_a_normal_event_frame(count: int) -> None:
    world = World()
    world.form(1)
    client = world.client()
    ident = client.joined(b"g")
    event = CpgMembershipChanged(
        b"g",
        tuple(CpgMember(2, pid) for pid in range(count)),
        (CpgChange(2, 1, CpgReason.JOIN),),
        (CpgChange(2, 70000, CpgReason.NODE_DOWN),),
    )
    client.session.groups[b"g"].push(event)
    whole = encode_frame({"event": "members", "of": ident, "data": members_map(event)})
    assert b"".join(client.session.take_output()) == whole
