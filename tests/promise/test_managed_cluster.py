"""A managed cluster, made by the first release's own commands, lives on with the present one.

The tests are its story: each begins with the cluster that the one before has left.
"""

import re
from collections.abc import Iterator

import pytest

from kept_answers import Kept, changed_json
from managed import agreed, apply, change, edited, history_of, left, restart
from totemd_lab.machines import Machine, Machines, cluster_of, ticket
from totemd_lab.released import PRESENT, Ended, Installed

REFUSED_JOINER: str | None = "install the member's version here"
"""How a released joiner is refused by present members: it cannot prove who it is ([JOIN-19]). None: it is let in."""


COMMANDS = (
    "config apply {file} -m words",
    "config rollback",
    "rotate-key",
    "config show",
    "config show {version}",
    "config history --limit 3",
    "config diff",
    "config diff --version {version}",
    "config validate",
    "status",
    "nodes --all",
    "invite --ttl 60 --node-name pike --votes 0",
    "remove nobody",
    "expected 9",
    "leave --nonsense",
)
"""Of `totemctl cluster`, for all that has not been tried on a ring made by hand."""


@pytest.fixture(scope="module")
def machines(first_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    """Three released nodes at first."""
    # Short, because the path of a Unix socket may have 107 bytes.
    made = Machines(tmp_path_factory.mktemp("m"), first_release.python)
    try:
        cluster_of(made, "hake", "ling", "tope")
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def said(machines: Machines, first_release: Installed) -> list[Ended]:
    """What the released commands did with released members."""
    return answers(machines.all["hake"], first_release)


def answers(machine: Machine, by: Installed) -> list[Ended]:
    """What totemctl of `by` does there."""
    words = {"file": edited(machine), "version": history_of(machine)[-1].version}
    options = ["--socket", str(machine.socket), "--json", "cluster"]
    return by.run("totemctl", [[*options, *command.format(**words).split()] for command in COMMANDS])


def members(machines: Machines) -> list[Machine]:
    return [machine for machine in machines.all.values() if machine.running]


def test_a_present_node_joins_released_members(machines: Machines, said: list[Ended]) -> None:
    hake, ling, tope = members(machines)
    rudd = machines.add("rudd", 4)
    rudd.python = PRESENT.python
    rudd.join(ticket(ling))
    among = [hake, ling, tope, rudd]
    agreed(among)
    change(rudd, among)
    change(hake, among)


def test_nodes_are_removed_and_admitted_by_members_of_both_versions(machines: Machines) -> None:
    """The ticket was given by the released daemon, and is the present one's to honour."""
    among = hake, ling, tope, rudd = members(machines)
    text = ticket(hake)
    restart(hake, among, PRESENT)
    rudd.stop()
    left([hake, ling, tope])
    ling.run("remove", "rudd")
    agreed([hake, ling, tope])
    rudd.join(text, "--replace")
    agreed(among)


def test_a_second_network_waits_for_the_last_released_member(machines: Machines) -> None:
    among = hake, *_ = members(machines)
    before = history_of(hake)
    words = [f"{machine.name}={machine.address.replace('127.0.0.', '127.0.9.')}" for machine in among]
    told = hake.run("link", "add", *words, status=1)
    assert "ling, tope: an earlier version of totemd runs there, which knows one network only" in told
    assert history_of(hake) == before


def test_cluster_is_upgraded_node_by_node(machines: Machines) -> None:
    """The configuration and the key are changed by nodes of both versions on the way."""
    among = hake, ling, tope, _ = members(machines)
    change(hake, among)
    tope.run("rotate-key")
    restart(ling, among, PRESENT)
    change(tope, among)
    ling.run("rotate-key")
    restart(tope, among, PRESENT)


@pytest.mark.parametrize("version", ["released", "present"])
def test_scripts_get_the_same_json_and_exit_statuses(
    machines: Machines, said: list[Ended], first_release: Installed, version: str
) -> None:
    """Names and types; the values are those of another moment."""
    found = answers(machines.all["hake"], first_release if version == "released" else PRESENT)
    broken = []
    for words, before, now in zip(COMMANDS, said, found, strict=True):
        broken += changed_json(f"cluster {words}", before, now, Kept(), free=True)
    assert not broken, "\n".join(broken)


def test_a_node_is_downgraded_and_catches_up(machines: Machines, first_release: Installed) -> None:
    """On what the present daemon has stored, and with what present members have changed while it was away."""
    among = hake, ling, tope, rudd = members(machines)
    text = ticket(ling)
    restart(ling, among, first_release)
    change(ling, among)
    ling.stop()
    left([hake, tope, rudd])
    hake.run("rotate-key")
    apply(hake, [hake, tope, rudd])
    ling.start()
    agreed(among)
    pike = machines.add("pike", 5)
    pike.join(text)
    agreed([*among, pike])


def test_a_released_node_joins_present_members(machines: Machines, first_release: Installed) -> None:
    among = members(machines)
    for machine in among:
        if machine.python != PRESENT.python:
            restart(machine, among, PRESENT)
    before = history_of(among[0])
    dace = machines.add("dace", 6)
    text = ticket(among[0])
    if REFUSED_JOINER is not None:
        assert re.search(REFUSED_JOINER, dace.join(text, status=1))
        assert history_of(among[0]) == before
        assert not any(file.exists() for file in (dace.config, dace.key, dace.state / "identity"))
        # Nothing was lost: the ticket is as new for the same machine once it is updated.
        dace.python = PRESENT.python
    dace.join(text)
    agreed([*among, dace])
