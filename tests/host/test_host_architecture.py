"""The direction bits of ioctls on architectures that the basic tests do not run on."""

import os
import runpy
from types import SimpleNamespace

import pytest

from totemd.host import architecture


@pytest.mark.parametrize(("machine", "read", "write"), [("aarch64", 2 << 30, 1 << 30), ("ppc64le", 2 << 29, 4 << 29)])
def test_the_directions_are_those_of_the_kernel(monkeypatch, machine, read, write):
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(machine=machine))
    constants = runpy.run_path(architecture.__file__)
    assert constants["IOCTL_READ"] == read
    assert constants["IOCTL_WRITE"] == write
