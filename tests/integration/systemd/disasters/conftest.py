"""The cluster that the disaster tests break: see tests/lab/totemd_lab/disasters/site.py."""

import compileall
from contextlib import ExitStack

import pytest

from totemd_lab.booted import ROOT
from totemd_lab.disasters.site import DisasterSite


@pytest.fixture(scope="session")
def _bytecode():
    # The hosts write no bytecode, so each of their commands would compile its modules again.
    compileall.compile_dir(ROOT / "src", quiet=1)


@pytest.fixture
def make_site(_bytecode):
    """Builds a cluster under load: make_site(3), make_site(2, witness=True). One per test."""
    with ExitStack() as stack:
        yield lambda *arguments, **options: DisasterSite(stack, *arguments, **options)
