"""Fixtures that run released versions of totemd with the current one.

protocol/9-proof.md states the compatibility promise.
"""

from collections.abc import Iterator

import pytest

from totemd_lab.released import FIRST_RELEASE, RELEASES, SECOND_RELEASE, Installed, NoHistoryError, install_released
from totemd_lab.requirements import refuse, require


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    require(item)


@pytest.fixture(scope="module", autouse=True)
def no_default_file_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep commands such as `cluster remove` away from a file store that is installed on this host."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TOTEMD_FILES_SOCKET", str(tmp_path_factory.getbasetemp() / "none.sock"))
        yield


def install(commit: str) -> Installed:
    try:
        return install_released(commit, plain=True)
    except NoHistoryError as error:
        refuse(str(error))


# Module scope: with a wider one pytest would interleave the files, and set up their clusters more than once.
@pytest.fixture(scope="module", params=RELEASES, ids=lambda commit: commit[:7])
def released(request: pytest.FixtureRequest) -> Installed:
    """Each release in turn."""
    return install(request.param)


@pytest.fixture(scope="session")
def first_release() -> Installed:
    return install(FIRST_RELEASE)


@pytest.fixture(scope="session")
def second_release() -> Installed:
    return install(SECOND_RELEASE)
