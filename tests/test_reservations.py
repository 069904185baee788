"""Port reservations are exclusive."""

import socket

import pytest

from totemd_lab.network import reservations
from totemd_lab.network.reservations import reserve_port


def test_a_reserved_port_is_not_handed_out_again_while_it_is_unbound(monkeypatch):
    port = reserve_port()
    monkeypatch.setattr(reservations, "BLOCKS", range(port - 1, port))
    with pytest.raises(RuntimeError, match="consecutive ports"):
        reserve_port()


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
def test_ports_that_another_program_uses_are_avoided(monkeypatch, kind):
    with socket.socket(type=kind) as other:
        other.bind(("127.0.0.2", 0))
        port = other.getsockname()[1]
        monkeypatch.setattr(reservations, "BLOCKS", range(port, port + 1))
        with pytest.raises(RuntimeError, match="consecutive ports"):
            reserve_port()
