"""Fixtures that run the previous release of totemd, and open the stored data of all releases.

protocol/09-proof.md states the compatibility promise.
"""

from collections.abc import Iterator

import pytest

from totemd_lab.released import PREVIOUS_RELEASE, Installed, NoHistoryError, install_released
from totemd_lab.requirements import refuse
from totemd_lab.slew import SettableClock, build_slew


@pytest.fixture(scope="module", autouse=True)
def no_default_file_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep commands such as `node remove` away from a file store that is installed on this host."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TOTEMD_FILES_SOCKET", str(tmp_path_factory.getbasetemp() / "none.sock"))
        yield


@pytest.fixture(scope="session")
def previous_release() -> Installed:
    try:
        return install_released(PREVIOUS_RELEASE, plain=True)
    except NoHistoryError as error:
        refuse(str(error))


@pytest.fixture(scope="session")
def clock(tmp_path_factory: pytest.TempPathFactory) -> SettableClock:
    directory = tmp_path_factory.mktemp("clock")
    return SettableClock(build_slew(directory), directory / "error")
