"""Asks the nodes what a proposed definition would do, or what a unit has logged. `ha.runner.inquiries` answers."""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin.access import Access, pause
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.core.model import (
    INQUIRIES,
    LOG_QUESTION,
    QEMU_UNIT,
    QUESTION,
    UNSTARTABLE,
    Assessment,
    Caveat,
    Inquiry,
    LogAnswer,
    LogInquiry,
)
from totemd.ha.status import (
    View,
)
from totemd.ha.trust import private_directory, root_only
from totemd.ids import NodeId

START_S: Final = 30.0
"""How long to wait for a member's runner to start. A service is added unchecked after that, so allow for slow hosts."""
ANSWER_S: Final = 50.0
"""How long to wait for the answer of a runner that is connected."""
LOG_S: Final = 10.0
"""How long to wait for a unit's log."""
VIEW_S: Final = 1.0
"""The interval at which to check which nodes can still answer."""
REPORTED_S: Final = 3.0
"""How long to wait for a node's report to say what its answer has said."""


@contextmanager
def posted(access: Access, inquiry: Inquiry | LogInquiry | None) -> Iterator[str]:
    """Publish `inquiry` for the duration of the block, and yield its directory. None only starts the runners."""
    directory = f"{INQUIRIES}/{os.urandom(8).hex()}"
    name = QUESTION if isinstance(inquiry, Inquiry) else LOG_QUESTION
    question = {"do": "put", "path": f"{directory}/{name}", "data": encode(inquiry), "mode": 0o600}
    try:
        access.change([*private_directory(INQUIRIES), *private_directory(directory), *([question] if inquiry else [])])
        yield directory
    except KeyboardInterrupt:
        # The interrupt may have left a request half sent.
        access.files.close()
        raise
    finally:
        # The runners remove what is left. The second removal fails while there are other inquiries.
        with suppress(TotemdClientError):
            access.files.remove(directory, whole=True)
            access.files.remove(INQUIRIES)


def collect(access: Access, directory: str, view: View, report: Callable[[str], None]) -> dict[NodeId, Assessment]:
    """Wait for the members' answers to an inquiry, and return those that arrive in time."""
    answers: dict[NodeId, Assessment] = {}
    began = viewed_at = time.monotonic()
    while True:
        polled_at = time.monotonic()
        for entry in root_only(access.files.list(directory)):
            name = entry.path.rpartition("/")[2]
            if name.isdecimal() and int(name) not in answers:
                answers[int(name)] = _decoded(access.files.get(entry.path).data or b"")
        spent_s = time.monotonic() - began
        expected = view.members if spent_s < START_S else set(view.present.values())
        awaited = sorted(expected.difference(answers, view.old_runners()))
        if not awaited or spent_s >= ANSWER_S:
            return answers
        if time.monotonic() >= viewed_at + VIEW_S:
            report(f"waiting for {view.label(*awaited)} to examine the service")
            view, viewed_at = access.view(), time.monotonic()
        pause(polled_at, min(0.1, 0.01 + spent_s / 10))


def try_guests(access: Access, view: View, names: Iterable[str]) -> None:
    """Have the nodes try the QEMU guests of these services now, and wait until their reports have the results."""
    for name in sorted(view.snapshot.definitions.keys() & names) if view.ring.quorate else ():
        units = (unit.name for one in view.placement(name).fitness.values() for unit in one.units)
        if not any(map(QEMU_UNIT.fullmatch, units)):
            continue
        # If the store is full, the nodes' periodic trials have to do.
        with suppress(Refused), posted(access, Inquiry(name, view.snapshot.definitions[name])) as directory:
            answers, deadline = collect(access, directory, view, lambda _: None), time.monotonic() + REPORTED_S
            while not _are_reported(access.view(), name, answers) and time.monotonic() < deadline:
                time.sleep(0.05)


def _are_reported(view: View, name: str, answers: dict[NodeId, Assessment]) -> bool:
    def failed(warnings: Iterable[Caveat]) -> set[Caveat]:
        return {one for one in warnings if one.id.partition(":")[0] == UNSTARTABLE}

    reports = view.placement(name).fitness if name in view.snapshot.definitions else {}
    return all(
        failed(answer.warnings) == failed(report.warnings) and answer.qemu_version == report.exposure.qemu_version
        for nodeid, answer in answers.items()
        if (report := reports.get(nodeid))
    )


def ask_for_log(access: Access, inquiry: LogInquiry) -> LogAnswer | None:
    """Return the node's answer, or None if none arrives in time."""
    with posted(access, inquiry) as directory:
        deadline, path = time.monotonic() + LOG_S, f"{directory}/{inquiry.nodeid}"
        while time.monotonic() < deadline:
            if any(entry.path == path for entry in root_only(access.files.list(directory))):
                with suppress(InvalidDocument):
                    return decode(LogAnswer, access.files.get(path).data or b"")
            time.sleep(0.05)
    return None


def _decoded(answer: bytes) -> Assessment:
    try:
        return decode(Assessment, answer)
    except InvalidDocument as error:
        return Assessment(problem=f"its answer is invalid: {error}")
