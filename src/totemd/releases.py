"""totemd's releases, and which of them work together (protocol/, chapter "Cluster version")."""

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from totemd import __version__
from totemd.naming import node_name
from totemd.record import record

_LEADING_NUMBERS: Final = re.compile(r"([0-9]{1,4})\.([0-9]{1,4})(?![0-9])")


class Release(NamedTuple):
    """The first two numbers of a version. Versions that share them have the same features."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}"


UNKNOWN: Final = Release(0, 0)
"""Stands for a program that has not shown its version. It is older than every release."""


def release_of(version: str) -> Release:
    """Return the release of a version such as "0.6.0" or "0.7.0.dev0"; UNKNOWN for any other text."""
    numbers = _LEADING_NUMBERS.match(version)
    if numbers is None:
        return UNKNOWN
    return Release(int(numbers[1]), int(numbers[2]))


CURRENT: Final = release_of(__version__)
PREVIOUS: Final = Release(0, 6)
"""The oldest release beside which this one's stores, runners and questions work."""

WITNESS_ID: Final = 0
"""Takes the place of a node id for the witness."""

NAMED_MAX: Final = 5
"""Maximum number of programs that a refusal names."""


def is_too_old(version: str) -> bool:
    """Return whether a program that shows `version` is older than the previous release, or of an unknown one."""
    return release_of(version) < PREVIOUS


class Part(StrEnum):
    """The programs that count for the cluster version. New ones go last, because the position is stored."""

    DAEMON = "totemd"
    STORE = "totemd-files"
    RUNNER = "totemd-services"
    WITNESS = "witness"


@record
class Feature:
    """Something that all nodes must support before it is used. `name` is how a refusal calls it."""

    name: str
    since: Release


@record
class ProgramVersion:
    """The version of one of totemd's programs in the cluster."""

    nodeid: int
    """The program's node; 0 for the witness."""
    name: str
    """The node's name, if it has one."""
    part: str
    """One of "totemd", "totemd-files", "totemd-services" and "witness"."""
    version: str
    """As exact as it is known, such as "0.7.0" or "0.6". Empty if no member remembers the node: it does not count."""
    is_present: bool
    """False if the node is not in the ring, or the witness is unreachable. `version` is then the last one seen."""

    @property
    def release(self) -> Release:
        """`version` as (major, minor), for comparisons."""
        return release_of(self.version)

    def __str__(self) -> str:
        who = f"{self.part} on {node_name(self.nodeid, self.name)}"
        if self.part == Part.WITNESS:
            who = "the witness"
        if self.is_present:
            return f"{who} ({self.version})"
        if self.version:
            return f"{who} (absent, last seen with {self.version})"
        return f"{who} (absent, version unknown)"


@record
class ClusterVersion:
    """The oldest release among the daemons, stores and runners of the listed nodes, and the witness.

    It does not fall below what this node has committed.
    """

    version: str
    """That release, such as "0.7"."""
    programs: tuple[ProgramVersion, ...]
    """The programs of all listed nodes. Of an absent node, that is only the oldest."""
    committed: str = ""
    """The version from which this node cannot go back, because it stores data in that release's formats; or ""."""

    @staticmethod
    def of(programs: Sequence[ProgramVersion], committed: Release = UNKNOWN) -> "ClusterVersion":
        """Return the version of a cluster that consists of `programs`."""
        oldest = min(program.release for program in programs if program.version)
        committed_text = "" if committed == UNKNOWN else str(committed)
        return ClusterVersion(str(max(oldest, committed)), tuple(programs), committed_text)

    @property
    def release(self) -> Release:
        """`version` as (major, minor), for comparisons."""
        return release_of(self.version)

    @property
    def newest(self) -> Release:
        """The release that the cluster has once its upgrade is complete."""
        return max(program.release for program in self.programs)

    def has(self, feature: Feature) -> bool:
        """Return whether the cluster may use `feature`."""
        return not self.older_than(feature.since)

    def is_committed(self, release: Release) -> bool:
        """Return whether this node may store data in the formats of `release`."""
        return release_of(self.committed) >= release

    def older_than(self, release: Release) -> list[ProgramVersion]:
        """Return the oldest program of each node that keeps the cluster from reaching `release`, oldest first."""
        by_node: dict[int, ProgramVersion] = {}
        for program in sorted(self.programs, key=lambda program: program.release):
            if program.version and program.release < release:
                by_node.setdefault(program.nodeid, program)
        return list(by_node.values())

    def too_old(self) -> list[ProgramVersion]:
        """Like `older_than`, for the previous release."""
        return self.older_than(PREVIOUS)

    def refusal(self, feature: Feature) -> str:
        """Say who keeps the cluster from using `feature`, and what to do; "" if the cluster has it."""
        if self.has(feature):
            return ""
        behind = self.older_than(feature.since)
        remedy = "upgrade and restart totemd there"
        if not all(program.is_present for program in behind):
            remedy += ", or remove from the cluster what is gone for good"
        return (
            f"cluster version {feature.since} is needed for {feature.name}, "
            f"but it is held at {behind[0].release} by {program_list(behind)}: {remedy}"
        )


def program_list(programs: Sequence[ProgramVersion]) -> str:
    """Name the first few of `programs`, with their nodes and versions."""
    text = ", ".join(map(str, programs[:NAMED_MAX]))
    if len(programs) > NAMED_MAX:
        text += f" and {len(programs) - NAMED_MAX} more"
    return text
