"""Which commands the disaster tests find in advice, and for which hosts."""

import pytest

from totemd_lab.disasters.advice import steps_in

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


@pytest.mark.parametrize(
    ("text", "steps"),
    [
        ("To do: see `journalctl -u totemd`; to start it, run: systemctl start totemd.", ["n1 systemctl start totemd"]),
        ("run `systemctl start x` on n2 (2), n3 (3)", ["n2 systemctl start x", "n3 systemctl start x"]),
        ("On node 2, run totemctl a --b 1.5 first, then totemctl c", ["n2 totemctl a --b 1.5", "n1 totemctl c"]),
        ("n3 (3) is off (totemctl a).\n  2030-01-01 n1: left\nTo do: run totemctl why there.", ["n3 totemctl why"]),
        ("run `totemctl a` on another node, then `totemctl b` on the new host", ["n2 totemctl a", "n4 totemctl b"]),
        ("On each other node, run:\n  totemctl a", ["n2 totemctl a", "n3 totemctl a"]),
        ("run `totemctl a && totemctl b; rm c`", ["n1 totemctl a && totemctl b; rm c"]),
        ("see totemctl files status", []),
    ],
)
def test_commands_and_their_hosts_are_found(text, steps):
    assert [" ".join(step) for step in steps_in(text, "n1", ["n1", "n2", "n3"], {"the new host": "n4"})] == steps
