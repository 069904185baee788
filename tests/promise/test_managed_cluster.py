"""A managed cluster created by the first release keeps working with the current version.

The tests run in order: each starts with the cluster that the previous one left.
"""

import re
from collections.abc import Iterator

import pytest

from kept_answers import Kept, changed_json
from managed import agreed, apply, change, edited, history_of, left, restart
from totemd_lab.machines import Machine, Machines, cluster_of, ticket
from totemd_lab.released import PRESENT, Ended, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

REFUSED_JOINER: str | None = "install the member's version here"
"""The error that current members give a joiner of the released version, or None if they admit it.

That joiner cannot prove its identity ([JOIN-19]).
"""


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
"""The `totemctl cluster` commands that the tests of a manually configured ring do not cover."""


@pytest.fixture(scope="module")
def machines(first_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    """A cluster that starts with three nodes of the first release."""
    # Keep the name short: a Unix socket path is limited to 107 bytes.
    made = Machines(tmp_path_factory.mktemp("m"), first_release.python)
    try:
        cluster_of(made, "hake", "ling", "tope")
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def said(machines: Machines, first_release: Installed) -> list[Ended]:
    """The baseline: results of the released totemctl against released members."""
    return answers(machines.all["hake"], first_release)


def answers(machine: Machine, by: Installed) -> list[Ended]:
    """Run COMMANDS on the host with the totemctl of version `by`."""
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
    """The current daemon must honour a ticket that the released daemon issued."""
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
    """Nodes of both versions change the configuration and the key during the upgrade."""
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
    """Only names and types are compared, because the values change over time."""
    found = answers(machines.all["hake"], first_release if version == "released" else PRESENT)
    broken = []
    for words, before, now in zip(COMMANDS, said, found, strict=True):
        broken += changed_json(f"cluster {words}", before, now, Kept(), free=True)
    assert not broken, "\n".join(broken)


def test_a_node_is_downgraded_and_catches_up(machines: Machines, first_release: Installed) -> None:
    """The node starts from state stored by the current daemon, and fetches the changes that it missed."""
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
        # The ticket is still valid for the same host after it is upgraded.
        dace.python = PRESENT.python
    dace.join(text)
    agreed([*among, dace])
