"""Present nodes agree on the member records in a ring with corosync and the previous release."""

import pytest
from by_hand import check_logs, ring_settings, run_by, wait_quorate

from totemd.client import blocking
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.gate, pytest.mark.root, pytest.mark.corosync, pytest.mark.long, pytest.mark.forked]


def sees_the_same(client, node):
    with blocking.connect(node.socket) as other:
        return client.member_records() == other.member_records()


@pytest.mark.parametrize(("kinds", "settings"), [("CRTT", "open"), ("RTCT", "open"), ("TTRC", "knet")])
def test_records_agree_and_disturb_nobody(previous_release, kinds, settings, tmp_path_factory):
    directory = tmp_path_factory.mktemp("r")
    with NamespaceCluster(directory, kinds.replace("R", "T"), ring_settings(settings, directory)) as lab:
        released = lab.nodes[kinds.index("R")]
        first, second = (node for node, kind in zip(lab.nodes, kinds, strict=True) if kind == "T")
        run_by(released, previous_release)
        lab.start()
        wait_quorate(lab, lab.nodes)
        with blocking.connect(first.socket) as one, blocking.connect(second.socket) as other:
            one.member_entry_set("test.entry", bytes(900))
            released.stop()
            lab.start([released])
            wait_quorate(lab, lab.nodes)
            ring = one.status().ring
            other.member_entry_set("test.entry", "later")
            assert wait_until(lambda: one.member_records() == other.member_records(), 5)
            records = {member.nodeid: member for member in one.member_records()}
            assert one.status().ring == ring
        known = [{"totemd", "record"}.intersection(member.capabilities) for member in records.values()]
        expected = {"C": set(), "T": {"totemd", "record"}, "R": {"totemd", "record"}}
        assert known == [expected[kind] for kind in kinds]
        assert [records[node.nodeid].entries["test.entry"] for node in (first, second)] == [bytes(900), b"later"]
        with blocking.connect(released.socket) as old:
            assert wait_until(lambda: sees_the_same(old, first), 5)
        check_logs(lab)
