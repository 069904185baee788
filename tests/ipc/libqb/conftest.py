"""Skip conditions for the libqb tests."""

import pytest

from totemd_lab.requirements import require


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    require(item)
