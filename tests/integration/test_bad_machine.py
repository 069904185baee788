"""A node reports an unwritable state directory, and stays in its ring until it needs a write."""

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceNode
from totemd_lab.places import run

pytestmark = pytest.mark.root

SMALL = "size=64k"


def mount(node: NamespaceNode, options: str) -> None:
    """Put the node's state directory on a file system of its own."""
    run(node.place, ["mount", "-t", "tmpfs", "-o", options, "lab", str(node.state)])


def fill(node: NamespaceNode) -> None:
    """Fill the file system that holds the node's state directory."""
    run(node.place, ["dd", "if=/dev/zero", f"of={node.state}/ballast", "bs=4k"], check=False)


def test_read_only_state_directory(make_lab: LabMaker) -> None:
    lab = make_lab("T")
    node = lab.node(1)
    mount(node, "ro")
    node.start()
    assert node.wait_end(10) not in (0, -6, -11)
    assert str(node.state) in node.log_text()
    assert "Traceback" not in node.log_text()


def test_full_state_directory(make_lab: LabMaker) -> None:
    lab = make_lab("T")
    node = lab.node(1)
    mount(node, SMALL)
    fill(node)
    node.start()
    assert node.wait_end(10) not in (0, -6, -11)
    assert "space" in node.log_text()
    assert "Traceback" not in node.log_text()


def test_disk_fills_up_at_run_time(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(token_ms=800, token_coefficient_ms=0))
    sick = lab.node(2)
    mount(sick, SMALL)
    lab.start()
    lab.wait_formed()
    fill(sick)
    # The next ring number must be stored, in space that was reserved for it.
    lab.node(3).kill()
    assert lab.wait_formed([lab.node(1), sick]).quorate
    assert "Traceback" not in sick.log_text()
