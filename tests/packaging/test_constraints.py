"""What ships has the tested libraries. The tests of each kind of installation also call `assert_locked`."""

import tomllib

import pytest
from hatchling.builders.sdist import SdistBuilder
from packaging.requirements import Requirement
from packaging.version import Version

from totemd_lab.constraints import CONSTRAINTS, assert_locked, locked

ROOT = CONSTRAINTS.parent


def test_pip_is_constrained_before_its_first_use():
    # Installed versions show a missing constraint only once the index has something newer.
    before = (ROOT / "packaging/bundle").read_text().partition("bin/pip")[0]
    assert "PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt" in before


def test_another_version_is_noticed():
    listing = " ".join(f"{name.replace('-', '_')}-{version}.dist-info" for name, version in locked())
    assert_locked(listing)
    with pytest.raises(AssertionError, match="h11"):
        assert_locked(f"{listing} h11-0.1.dist-info")


def test_the_source_distribution_has_the_constraints():
    assert SdistBuilder(str(ROOT)).config.include_path(CONSTRAINTS.name)


def test_no_series_of_hypercorn_after_the_locked_one_is_allowed():
    web = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["web"]
    (allowed,) = [each.specifier for each in map(Requirement, web) if each.name == "hypercorn"]
    tested = max(Version(version) for name, version in locked() if name == "hypercorn")
    assert tested in allowed
    assert f"{tested.major}.{tested.minor + 1}" not in allowed
