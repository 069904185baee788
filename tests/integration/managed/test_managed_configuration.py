"""The replicated configuration of real daemons on loopback. The tests run in sequence on one cluster.

Each test starts and ends with three nodes that have the same active version.
"""

import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import psutil
import pytest

from totemd.client import blocking, requests
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.records import Delivered
from totemd.config.parser import parse
from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, managed_cluster, retry_until
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    with managed_cluster(tmp_path_factory.mktemp("m"), token_ms=500) as made:
        yield made


@pytest.fixture
def nodes(cluster: LoopbackCluster) -> Iterator[list[LoopbackNode]]:
    yield cluster.nodes
    for node in cluster.nodes:
        if not node.running():
            node.start()
    cluster.wait_quorate()
    cluster.wait_version(version(cluster.nodes[0]))
    assert len({node.config.read_text() for node in cluster.nodes}) == 1


def version(node: LoopbackNode) -> int:
    with node.client() as client:
        return client.config_show().version


def new_version(cluster: LoopbackCluster, node: LoopbackNode, before: int) -> int:
    """Wait until all nodes have the new version, and return it. Rejected changes leave gaps in the numbering."""
    found = version(node)
    assert found > before
    cluster.wait_version(found)
    return found


def token_changed(text: str) -> str:
    """Return the configuration with a different, equally valid token timeout."""
    return text.replace("token: 500\n", "token: 5xx\n").replace("token: 510\n", "token: 500\n").replace("5xx", "510")


def write(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)


def test_a_change_on_one_node_applies_to_all(
    cluster: LoopbackCluster, nodes: list[LoopbackNode], tmp_path: Path
) -> None:
    before = version(nodes[0])
    file = write(tmp_path / "new.conf", token_changed(nodes[1].config.read_text()))
    assert "token" in nodes[1].ctl("cluster", "config", "diff", file, check=1).stdout
    assert "every node" in nodes[1].ctl("cluster", "config", "apply", file, "--dry-run").stdout.lower()
    assert version(nodes[0]) == before
    told = nodes[1].ctl("cluster", "config", "apply", file, "-m", "another timeout").stdout
    assert f"Configuration version {before + 1} is active on all members." in told
    cluster.wait_version(before + 1)
    for node in nodes:
        assert parse(node.config.read_text(), "f")
        assert f"config_version: {before + 1}\n" in node.config.read_text()
        last = node.json("cluster", "config", "history")["entries"][-1]
        assert (last["version"], last["kind"], last["outcome"]) == (before + 1, "edit", "committed")
        assert (last["what"], last["who"]) == ("another timeout", "uid 0 on node 2")
    again = nodes[1].json("cluster", "config", "apply", file, "--force")
    assert not again["changed"]


@pytest.fixture
def full_disk(nodes: list[LoopbackNode]) -> Iterator[LoopbackNode]:
    """Put the third node's state directory on a small tmpfs, which the test can fill."""
    node = nodes[2]
    node.stop()
    kept = {path: path.read_bytes() for path in node.state.rglob("*") if path.is_file()}
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "totemd-test", node.state], check=True)
    try:
        for path, data in kept.items():
            path.parent.mkdir(exist_ok=True, mode=0o700)
            path.write_bytes(data)
        node.start()
        yield node
    finally:
        node.stop()
        kept = {path: path.read_bytes() for path in kept}
        subprocess.run(["umount", node.state], check=True)
        for path, data in kept.items():
            path.write_bytes(data)


def fill(node: LoopbackNode) -> Path:
    """Use up the free space on the node's state disk."""
    waste = node.state / "waste"
    with suppress(OSError), waste.open("wb", buffering=0) as file:
        while file.write(bytes(4096)) == 4096:
            pass
    return waste


@pytest.mark.root
def test_one_full_disk_does_not_block_a_change(
    cluster: LoopbackCluster, full_disk: LoopbackNode, tmp_path: Path
) -> None:
    """The change succeeds, with a warning about the node that cannot store it.

    That node remains a member, and fetches the new version when it restarts with the old one.
    """
    cluster.wait_quorate()
    waste = fill(full_disk)
    first, before = cluster.nodes[0], version(cluster.nodes[0])
    told = first.ctl(
        "cluster", "config", "apply", write(tmp_path / "new.conf", token_changed(first.config.read_text()))
    ).stdout
    assert f"{full_disk.name} cannot store this version" in told
    assert "No space left on device" in told
    options = ["--seconds", "1", "--config", str(full_disk.config), "--state-dir", str(full_disk.state)]
    found = full_disk.json("doctor", *options, check=None)
    assert [f["verdict"] for f in found["findings"] if f["check"] == "disk"] == ["PROBLEM"]
    assert "No space left" in first.ctl("cluster", "rotate-key").stdout
    assert {version(node) for node in cluster.nodes} == {version(first)}

    # Force a new ring: its sequence number can be stored even on the full disk.
    cluster.nodes[1].stop()
    cluster.wait_quorate([first, full_disk])
    refused = first.ctl(
        "cluster", "config", "apply", write(tmp_path / "n.conf", token_changed(first.config.read_text())), check=1
    )
    assert f"{full_disk.name}: it cannot be stored" in refused.stderr
    cluster.nodes[1].start()
    cluster.wait_quorate()

    # The node restarts with the previous version, and fetches the current version and key.
    full_disk.kill()
    full_disk.start()
    cluster.wait_quorate()
    assert version(full_disk) == version(first)

    waste.unlink()
    retry_until("the disk has it all", lambda: full_disk.logged("has now been stored"))
    full_disk.kill()
    full_disk.start()
    cluster.wait_quorate()
    assert version(full_disk) == version(first) > before


def test_invalid_changes_are_rejected_with_reasons(nodes: list[LoopbackNode], tmp_path: Path) -> None:
    before, text = version(nodes[0]), nodes[0].config.read_text()
    lost = text.replace("        nodeid: 2\n", "        nodeid: 2\n        quorum_votes: 5\n")
    refused = nodes[0].ctl("cluster", "config", "apply", write(tmp_path / "lost.conf", lost), check=1)
    assert "refused; nothing was changed" in refused.stderr
    assert "votes" in refused.stderr
    broken = write(tmp_path / "broken.conf", text.replace("totem {", "totem [", 1))
    assert "broken.conf:1: " in nodes[0].ctl("cluster", "config", "apply", broken, check=1).stderr
    unsafe = text.replace("quorum {", "quorum {\n    expected_votes: 1")
    reasons = nodes[0].ctl("cluster", "config", "validate", write(tmp_path / "unsafe.conf", unsafe), check=1).stderr
    assert all(f"{node.name}: " in reasons for node in nodes)
    without = write(tmp_path / "without.conf", text.replace("        nodeid: 3\n", "        nodeid: 4\n"))
    assert "totemctl node remove" in nodes[0].ctl("cluster", "config", "apply", without, check=1).stderr
    other = write(tmp_path / "other.conf", text.replace("aes256", "chacha20"))
    told = nodes[0].ctl("cluster", "config", "validate", other).stdout
    assert "These settings need a daemon restart: totem.crypto_cipher." in told
    old = text.replace(f"config_version: {before}\n", f"config_version: {before - 1}\n")
    stale = write(tmp_path / "old.conf", token_changed(old))
    assert "undo later changes" in nodes[0].ctl("cluster", "config", "apply", stale, check=1).stderr
    assert version(nodes[0]) == before
    assert nodes[0].config.read_text() == text


def test_a_manual_edit_is_reported_ignored_and_can_be_proposed(
    cluster: LoopbackCluster, nodes: list[LoopbackNode]
) -> None:
    node, before = nodes[1], version(nodes[1])
    edited = token_changed(node.config.read_text())
    node.config.write_text(edited)
    retry_until("the edit to be seen", lambda: node.json("cluster", "config", "show")["edited"])
    node.wait_logged("differs from version")
    with node.client() as client, pytest.raises(Refused, match="cannot reload a configuration file"):
        client.reload()
    assert node.ctl("cluster", "config", "diff", check=1).stdout.count("token:") == 2
    node.kill()
    cluster.wait_quorate([nodes[0], nodes[2]])
    node.start()
    cluster.wait_quorate()
    assert version(node) == before, "nor at a start"
    assert node.config.read_text() == edited
    node.ctl("cluster", "config", "apply")
    new_version(cluster, node, before)
    assert not node.config.with_name("corosync.conf.edited").exists()


def test_a_broken_file_does_not_keep_a_node_from_starting(cluster: LoopbackCluster, nodes: list[LoopbackNode]) -> None:
    node, before = nodes[2], version(nodes[2])
    node.stop()
    node.config.write_text("totem {\n    nonsense\n")
    node.start()
    cluster.wait_quorate()
    retry_until("the edit to be seen", lambda: node.json("cluster", "config", "show")["edited"])
    shown = node.ctl("cluster", "config", "show")
    assert "config diff shows any manual edits" in shown.stderr
    node.config.write_text(shown.stdout)
    retry_until("the file to be right again", lambda: not node.json("cluster", "config", "show")["edited"])
    with node.client() as client:
        client.reload()
    assert version(node) == before


def test_edit_and_rollback(cluster: LoopbackCluster, nodes: list[LoopbackNode], tmp_path: Path) -> None:
    before, text = version(nodes[0]), nodes[0].config.read_text()
    editor = f"{sys.executable} -c \"import sys; p = sys.argv[1]; t = open(p).read(); open(p, 'w').write({{}})\""
    change = "t.replace('token: 5', 'join: 40' + chr(10) + '    token: 5')"
    edit = editor.format(change)

    def edit_with(visual: str, *options: str, check: int = 0) -> subprocess.CompletedProcess[str]:
        with patch.dict("os.environ", EDITOR="true", VISUAL=visual):
            return nodes[0].ctl("cluster", "config", "edit", *options, check=check)

    assert "You made no edits" in edit_with("").stdout
    unasked = edit_with(edit, check=1)
    assert "not changed: to confirm without a terminal, use --yes; your edits are saved in" in unasked.stderr
    wrong = edit_with(editor.format("t + '}'"), "--yes", check=1)
    assert "unexpected }" in wrong.stderr
    assert version(nodes[0]) == before
    told = edit_with(edit, "--yes").stdout
    assert "+    join: 40" in told
    edited = new_version(cluster, nodes[0], before)
    nodes[2].ctl("cluster", "config", "rollback")
    back = new_version(cluster, nodes[2], edited)
    assert nodes[1].config.read_text() == text.replace(f"config_version: {before}\n", f"config_version: {back}\n")
    assert "no version 99999" in nodes[0].ctl("cluster", "config", "rollback", "99999", check=1).stderr
    for copy in Path(tempfile.gettempdir()).glob("totemctl-*/corosync.conf"):
        if f"cluster_name: sea\n    cluster_id: {text.partition('cluster_id: ')[2][:32]}" in copy.read_text():
            copy.unlink()
            copy.parent.rmdir()


class Chatter(threading.Thread):
    """A group member on one node that multicasts numbers until stopped, and records the deliveries."""

    def __init__(self, node: LoopbackNode) -> None:
        super().__init__()
        self.node = node
        self.said = 0
        self.stopping = threading.Event()
        self.delivered: list[bytes] = []
        self.failure: TotemdClientError | None = None
        self.joined = threading.Event()

    def run(self) -> None:
        try:
            with self.node.client() as client, client.join(b"chat") as group:
                self.joined.set()
                while not self.stopping.is_set():
                    group.multicast(f"{self.node.nodeid}:{self.said}".encode())
                    self.said += 1
                    time.sleep(0.002)
                group.multicast(f"{self.node.nodeid}:end".encode())
                ended = 0
                while ended < 3:
                    event = group.next_event(10)
                    assert event is not None
                    if isinstance(event, Delivered):
                        self.delivered.append(event.data)
                        ended += event.data.endswith(b":end")
        except TotemdClientError as error:
            self.failure = error
            self.joined.set()


@pytest.mark.parametrize("options", [(), ("--cluster-key-only",)])
def test_rotating_the_key_loses_no_message(
    cluster: LoopbackCluster, nodes: list[LoopbackNode], options: tuple[str, ...]
) -> None:
    before = version(nodes[0])
    old = KeyRing.parse(nodes[0].key.read_bytes()).sending
    chatters = [Chatter(node) for node in nodes]
    for chatter in chatters:
        chatter.start()
        assert chatter.joined.wait(10)
    told = nodes[0].json("cluster", "rotate-key", *options)
    assert (told["accepted"], told["version"], told["confirmed"]) == (True, version(nodes[2]), True)
    assert told["version"] > before
    time.sleep(0.7)
    for chatter in chatters:
        chatter.stopping.set()
    for chatter in chatters:
        chatter.join(30)
        assert chatter.failure is None
    for chatter in chatters:
        for sender in chatters:
            heard = [data for data in chatter.delivered if data.startswith(b"%d:" % sender.node.nodeid)]
            # A member that joined later missed the others' first messages.
            numbers = [*range(sender.said)][-len(heard) + 1 :]
            assert heard == [*(b"%d:%d" % (sender.node.nodeid, n) for n in numbers), b"%d:end" % sender.node.nodeid]
    whole = chatters[0].delivered
    assert all(whole[-len(chatter.delivered) :] == chatter.delivered for chatter in chatters)
    rings = {node.key.read_bytes() for node in nodes}
    assert len(rings) == 1
    keys = KeyRing.parse(rings.pop())
    assert keys.sending != old
    if told["node_keys"]:
        assert old not in keys.all()
    else:
        retry_until("the old key to be retired", lambda: old in KeyRing.parse(nodes[1].key.read_bytes()).retired)


def test_a_node_that_was_away_catches_up_with_changes_and_keys(
    cluster: LoopbackCluster, nodes: list[LoopbackNode], tmp_path: Path
) -> None:
    before, away, here = version(nodes[0]), nodes[2], nodes[:2]
    away.kill()
    cluster.wait_quorate(here)
    here[0].ctl("cluster", "config", "apply", write(tmp_path / "new.conf", token_changed(here[0].config.read_text())))
    here[1].ctl("cluster", "rotate-key")
    changed, rotated = [entry["version"] for entry in here[0].json("cluster", "config", "history")["entries"][-2:]]
    cluster.wait_version(rotated, here)
    retry_until("the old key to count no more", lambda: not KeyRing.parse(here[0].key.read_bytes()).accepted)
    assert f"config_version: {before}\n" in away.config.read_text()
    away.start()
    cluster.wait_quorate()
    cluster.wait_version(rotated)
    assert KeyRing.parse(away.key.read_bytes()).sending == KeyRing.parse(here[0].key.read_bytes()).sending
    away.wait_logged("refuses this node (stale)")
    outcomes = [entry["version"] for entry in away.json("cluster", "config", "history")["entries"]]
    assert outcomes[-2:] == [changed, rotated]
    assert [node.config.read_text() for node in here] == [away.config.read_text()] * 2


@pytest.mark.parametrize(
    ("step", "who", "proposer"),
    [("stored state", 0, 0), ("stored committed", 2, 0)],
    ids=["proposer prepared", "committed"],
)
def test_a_crash_at_any_step_costs_neither_quorum_nor_the_change(
    cluster: LoopbackCluster, nodes: list[LoopbackNode], tmp_path: Path, step: str, who: int, proposer: int
) -> None:
    """tests/daemon/managed/test_daemon_configuration_files.py covers every step at the file level."""
    before, victim = version(nodes[0]), nodes[who]
    others = [node for node in nodes if node is not victim]
    victim.kill()
    cluster.wait_quorate(others)
    victim.start(crash_at=step)
    cluster.wait_quorate()
    file = write(tmp_path / "new.conf", token_changed(others[0].config.read_text()))
    nodes[proposer].ctl("cluster", "config", "apply", file, check=None)
    retry_until(f"{victim.name} to crash", lambda: not victim.running())
    cluster.wait_quorate(others)
    victim.start()
    cluster.wait_quorate()
    if version(others[0]) == before:
        others[0].ctl("cluster", "config", "apply", file)
    new_version(cluster, others[0], before)


def test_a_node_rolls_back_by_itself_until_it_has_quorum(cluster: LoopbackCluster, nodes: list[LoopbackNode]) -> None:
    before = version(nodes[0])
    with nodes[0].client() as client:
        outcome = client.config_propose(token_changed(nodes[0].config.read_text()), rollback_after_s=1)
    nodes[1].kill()
    nodes[2].kill()
    assert outcome.accepted
    retry_until("it to go back", lambda: version(nodes[0]) == before)
    shown = nodes[0].json("cluster", "config", "show")
    assert (shown["committed_version"], shown["confirmed"]) == (outcome.version, False)
    assert nodes[0].json("cluster", "config", "history")["entries"][-1]["outcome"] == "reverted"
    nodes[1].start()
    nodes[2].start()
    cluster.wait_quorate()
    retry_until("one version", lambda: all(node.json("cluster", "config", "show")["confirmed"] for node in nodes))
    assert len({version(node) for node in nodes}) == 1


def test_a_node_that_was_asked_to_leave_stays_after_ctrl_c(tmp_path: Path) -> None:
    """A paused member stalls the ring. By the time the ring resumes, the request has been cancelled."""
    with managed_cluster(tmp_path, token_ms=8000) as cluster:
        _, second, third = cluster.nodes
        third.pause()
        with subprocess.Popen(second.command("cluster", "leave"), stderr=subprocess.PIPE, text=True) as leaving:
            assert leaving.stderr is not None
            # The command waits for the ring before it asks to leave. A client that asks at once gives up meanwhile.
            wait_for("the command connects", lambda: psutil.Process(leaving.pid).net_connections("unix"), 20)
            with blocking.connect(second.socket) as client, pytest.raises(TotemdClientError, match=r"within|answer"):
                client.call(requests.cluster_leave(), timeout_s=1)
            leaving.send_signal(signal.SIGINT)
            assert leaving.wait(20) == 130, leaving.stderr.read()
            assert "no change is pending" in leaving.stderr.read()
        third.resume()
        cluster.wait_quorate()
        # Once this change is decided, so are all earlier proposals.
        file = write(tmp_path / "new.conf", second.config.read_text().replace("token: 8000\n", "token: 8100\n"))
        second.ctl("cluster", "config", "apply", file)
        entries = second.json("cluster", "config", "history")["entries"]
        assert [entry["kind"] for entry in entries if entry["outcome"] == "committed"][-1] == "edit"
        assert "leave" not in {entry["kind"] for entry in entries if entry["outcome"] == "committed"}
