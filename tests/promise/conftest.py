"""Fixtures that run released versions of totemd with the current one.

protocol/09-proof.md states the compatibility promise.
"""

from collections.abc import Iterator

import pytest

from totemd_lab.released import (
    FIFTH_RELEASE,
    FIRST_RELEASE,
    FOURTH_RELEASE,
    PREVIOUS_RELEASE,
    RELEASES,
    SECOND_RELEASE,
    THIRD_RELEASE,
    Installed,
    NoHistoryError,
    install_released,
)
from totemd_lab.requirements import refuse
from totemd_lab.slew import SettableClock, build_slew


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


# Every change is tested against the last release, and the full tier adds the earlier ones.
EACH_RELEASE = (*RELEASES[:-1], pytest.param(RELEASES[-1], marks=pytest.mark.gate))


# Module scope: with a wider one pytest would interleave the files, and set up their clusters more than once.
@pytest.fixture(scope="module", params=EACH_RELEASE, ids=lambda commit: commit[:7])
def released(request: pytest.FixtureRequest) -> Installed:
    """Each release in turn."""
    return install(request.param)


@pytest.fixture(scope="module", params=EACH_RELEASE[1:], ids=lambda commit: commit[:7])
def release_with_files(request: pytest.FixtureRequest) -> Installed:
    """Each release that has the file store, in turn."""
    return install(request.param)


@pytest.fixture(scope="module", params=EACH_RELEASE[2:], ids=lambda commit: commit[:7])
def release_with_services(request: pytest.FixtureRequest) -> Installed:
    """Each release that has services, the HTTP API and the witness, in turn."""
    return install(request.param)


@pytest.fixture(scope="module", params=RELEASES[3:], ids=lambda commit: commit[:7])
def release_with_backups(request: pytest.FixtureRequest) -> Installed:
    """Each release that has cluster backups, leased files, guests, the firewall and the web authority, in turn."""
    return install(request.param)


@pytest.fixture(scope="session")
def all_releases() -> list[Installed]:
    return [install(commit) for commit in RELEASES]


@pytest.fixture(scope="session")
def first_release() -> Installed:
    return install(FIRST_RELEASE)


@pytest.fixture(scope="session")
def second_release() -> Installed:
    return install(SECOND_RELEASE)


@pytest.fixture(scope="session")
def third_release() -> Installed:
    return install(THIRD_RELEASE)


@pytest.fixture(scope="session")
def fourth_release() -> Installed:
    return install(FOURTH_RELEASE)


@pytest.fixture(scope="session")
def fifth_release() -> Installed:
    return install(FIFTH_RELEASE)


@pytest.fixture(scope="session")
def previous_release() -> Installed:
    return install(PREVIOUS_RELEASE)


@pytest.fixture(scope="session")
def clock(tmp_path_factory: pytest.TempPathFactory) -> SettableClock:
    directory = tmp_path_factory.mktemp("clock")
    return SettableClock(build_slew(directory), directory / "error")
