"""Asks the nodes what a proposed definition would do, or what a unit has logged. `ha.runner.inquiries` answers."""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from typing import Final

from totemd.client import requests
from totemd.client.blocking import ANSWER_TIMEOUT_S, BlockingClient
from totemd.client.errors import Refused
from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.admin.access import Access, pause
from totemd.ha.admin.settings import has_new_check
from totemd.ha.core.model.definitions import QEMU_UNIT
from totemd.ha.core.model.entries import as_caveats
from totemd.ha.core.model.inquiries import Assessment, Inquiry, LogInquiry
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.templates import time_for_agents_s
from totemd.ha.core.model.warning_kinds import UNSTARTABLE
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.record import replace
from totemd.services.questions.topics import ASSESS, START_RUNNER, TRY_GUESTS, UNIT_LOG, Answer, Failure

ANSWER_S: Final = 50.0
"""How long a runner may take to start and answer. New units are refused after that, so allow for slow hosts."""
LOG_S: Final = 20.0
"""How long a runner may take to start and read a unit's log."""
REPORTED_S: Final = 3.0
"""How long to wait for a node's report to say what its answer has said."""
PARALLEL_MAX: Final = 4
"""How many inquiries one command has open. Most of their time goes to waiting for the answer to an address probe."""


def _ask(access: Access, topic: str, data: bytes, nodes: Iterable[NodeId], timeout_s: float) -> dict[NodeId, Answer]:
    answers: dict[NodeId, Answer] = {}
    # An idle runner may exit just as it is asked. These questions change nothing, so they can be repeated.
    for _ in range(2):
        found = access.daemon.call(requests.ask(topic, data, nodes, timeout_s), timeout_s=timeout_s + ANSWER_TIMEOUT_S)
        answers |= {one.nodeid: one for one in found}
        if not (nodes := [one.nodeid for one in found if one.failure == Failure.ABANDONED]):
            break
    return answers


def start_runners(access: Access, nodes: Iterable[NodeId], timeout_s: float = ANSWER_S) -> None:
    """Start these nodes' runners. Without work, they exit again after a few seconds."""
    _ask(access, START_RUNNER, b"", nodes, timeout_s)


def assessed(
    access: Access,
    view: View,
    inquiry: Inquiry,
    report: Callable[[str], None],
    topic: str = ASSESS,
    only: Collection[NodeId] = (),
) -> dict[NodeId, Assessment]:
    """Return the members' answers that arrive in time. Their runners stay for a few seconds more."""
    asked = view.members - view.too_old
    if only:
        asked.intersection_update(only)
    if starting := sorted(asked.difference(view.present.values())):
        report(f"waiting for {view.short_label(*starting)} to examine the service")
    stored = view.snapshot.definitions.get(inquiry.name)
    inquiry = replace(inquiry, tries_command=has_new_check(stored, inquiry.definition))
    data = encode(inquiry) if topic == ASSESS else inquiry.name.encode()
    answers = _ask(access, topic, data, asked, ANSWER_S + time_for_agents_s(inquiry.definition.resources.units))
    if not view.names:
        # The quick ones may have exited while the slow ones started.
        start_runners(access, [nodeid for nodeid, one in answers.items() if not one.failure])
    return {
        nodeid: Assessment(problem=f"it cannot be asked: {one.text}") if one.failure else _decoded(one.data)
        for nodeid, one in answers.items()
        if one.failure not in tuple(Failure)
    }


def assess_all(
    access: Access,
    connect: Callable[[], BlockingClient],
    report: Callable[[str], None],
    view: View,
    inquiries: Sequence[Inquiry],
) -> dict[str, dict[NodeId, Assessment]]:
    """Return the answers by service. `connect` opens a further connection to the daemon."""
    idle: SimpleQueue[Access] = SimpleQueue()

    def ask(inquiry: Inquiry) -> dict[NodeId, Assessment]:
        connection = idle.get()
        try:
            return assessed(connection, view, inquiry, lambda _: None)
        finally:
            idle.put(connection)

    answers: dict[str, dict[NodeId, Assessment]] = {}
    with ExitStack() as stack:
        for _ in inquiries[:PARALLEL_MAX]:
            idle.put(Access(stack.enter_context(connect()), access.files))
        threads = ThreadPoolExecutor(PARALLEL_MAX)
        # After an interrupt, closing the connections ends the threads.
        stack.callback(threads.shutdown, wait=False, cancel_futures=True)
        results = threads.map(ask, inquiries)
        for number, inquiry in enumerate(inquiries, 1):
            report(f"waiting for the nodes to examine {inquiry.name} ({number} of {len(inquiries)})")
            answers[inquiry.name] = next(results)
    return answers


def try_guests(
    access: Access, view: View, names: Iterable[str], target: NodeId = 0
) -> dict[str, dict[NodeId, Assessment]]:
    """Have the nodes try the QEMU guests of these services now, and wait until their reports have the results.

    With a `target`, only that node and the owner are asked. Return the answers by service.
    """
    by_service = {}
    for name in sorted(view.snapshot.definitions.keys() & names) if view.ring.quorate else ():
        units = (unit.name for one in view.placement(name).sightings.fitness.values() for unit in one.units)
        if not any(map(QEMU_UNIT.fullmatch, units)):
            continue
        inquiry = Inquiry(name, view.snapshot.definitions[name])
        only = (target, view.placement(name).standing.host) if target else ()
        # After a refusal, the nodes' periodic trials have to do.
        with suppress(Refused):
            answers = assessed(access, view, inquiry, lambda _: None, TRY_GUESTS, only)
            by_service[name] = answers
            deadline = time.monotonic() + REPORTED_S
            while (polled_at := time.monotonic()) < deadline and not _are_reported(access.view(), name, answers):
                pause(polled_at, 0.05)
    return by_service


def _are_reported(view: View, name: str, answers: dict[NodeId, Assessment]) -> bool:
    def failed(warnings: Iterable[Caveat]) -> set[Caveat]:
        return {one for one in warnings if one.kind == UNSTARTABLE}

    reports = view.placement(name).sightings.fitness if name in view.snapshot.definitions else {}
    return all(
        failed(answer.warnings) == failed(as_caveats(report.conditions))
        and answer.qemu_version == report.exposure.qemu_version
        for nodeid, answer in answers.items()
        if (report := reports.get(nodeid))
    )


def ask_for_log(access: Access, inquiry: LogInquiry) -> Answer:
    """Return the node's answer, whose data is a `LogAnswer`."""
    access.check_daemon()
    return _ask(access, UNIT_LOG, encode(inquiry), [inquiry.nodeid], LOG_S)[inquiry.nodeid]


def _decoded(answer: bytes) -> Assessment:
    try:
        return decode(Assessment, answer)
    except InvalidDocument as error:
        return Assessment(problem=f"its answer is invalid: {error}")
