"""A managed cluster created by the previous release keeps working with the current version.

The tests run in order: each starts with the cluster that the previous one left.
"""

from collections.abc import Iterator

import pytest

from kept_answers import MEASURED, Kept, changed_json
from managed import agreed, apply, change, edited, history_of, left, restart
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, ticket
from totemd_lab.released import PRESENT, Ended, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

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
    "expected 99",
    "leave --nonsense",
)
"""The `totemctl cluster` commands that the tests of a manually configured ring do not cover."""


@pytest.fixture(scope="module")
def lab(previous_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    """A cluster that starts with three nodes of the previous release."""
    # Keep the name short: a Unix socket path is limited to 107 bytes.
    with LoopbackCluster(tmp_path_factory.mktemp("m"), previous_release.python) as made:
        made.form("hake", "ling", "tope")
        yield made


@pytest.fixture(scope="module")
def said(lab: LoopbackCluster, previous_release: Installed) -> list[Ended]:
    """The baseline: results of the released totemctl against released members."""
    return answers(lab.node("hake"), previous_release)


def answers(host: LoopbackNode, by: Installed) -> list[Ended]:
    """Run COMMANDS on the host with the totemctl of version `by`."""
    words = {"file": edited(host), "version": history_of(host)[-1].version}
    options = ["--socket", str(host.socket), "--json", "cluster"]
    return by.run("totemctl", [[*options, *command.format(**words).split()] for command in COMMANDS])


def test_a_present_node_joins_released_members(lab: LoopbackCluster, said: list[Ended]) -> None:
    hake, ling, tope = lab.running()
    rudd = lab.add("rudd", 4)
    rudd.python = PRESENT.python
    rudd.join(ticket(ling))
    among = [hake, ling, tope, rudd]
    agreed(among)
    change(rudd, among)
    change(hake, among)


def test_nodes_are_removed_and_admitted_by_members_of_both_versions(lab: LoopbackCluster) -> None:
    """The current daemon must honour a ticket that the released daemon issued."""
    among = hake, ling, tope, rudd = lab.running()
    text = ticket(hake)
    restart(hake, among, PRESENT)
    rudd.stop()
    left([hake, ling, tope])
    ling.ctl("node", "remove", "rudd")
    agreed([hake, ling, tope])
    rudd.join(text, "--replace")
    agreed(among)


def test_a_node_is_downgraded_and_catches_up(lab: LoopbackCluster, previous_release: Installed) -> None:
    """The node starts from state stored by the current daemon, and fetches the changes that it missed."""
    among = hake, ling, tope, rudd = lab.running()
    restart(ling, among, PRESENT)
    change(ling, among)
    text = ticket(ling)
    restart(ling, among, previous_release)
    change(ling, among)
    ling.stop()
    left([hake, tope, rudd])
    hake.run("rotate-key")
    apply(hake, [hake, tope, rudd])
    ling.start()
    agreed(among)
    pike = lab.add("pike", 5)
    pike.join(text)
    agreed([*among, pike])


def test_cluster_is_upgraded_node_by_node(lab: LoopbackCluster) -> None:
    """Nodes of both versions change the configuration and the key during the upgrade."""
    among = hake, ling, tope, _, pike = lab.running()
    change(hake, among)
    tope.run("rotate-key")
    restart(ling, among, PRESENT)
    change(tope, among)
    ling.run("rotate-key")
    restart(tope, among, PRESENT)
    restart(pike, among, PRESENT)


@pytest.mark.parametrize("version", ["released", "present"])
def test_scripts_get_the_same_json_and_exit_statuses(
    lab: LoopbackCluster, said: list[Ended], previous_release: Installed, version: str
) -> None:
    """Only names and types are compared, because the values change over time."""
    found = answers(lab.node("hake"), previous_release if version == "released" else PRESENT)
    broken = []
    for words, before, now in zip(COMMANDS, said, found, strict=True):
        broken += changed_json(f"cluster {words}", before, now, Kept(optional=MEASURED), free=True)
    assert not broken, "\n".join(broken)
