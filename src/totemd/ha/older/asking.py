"""Asks by writing a file, and waits for the runners' files."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused, TotemdClientError
from totemd.ha.admin.access import Access, pause
from totemd.ha.core import RUNNER_ENTRY
from totemd.ha.core.documents import encode
from totemd.ha.core.model import INQUIRIES, LOG_QUESTION, QUESTION, Inquiry, LogInquiry
from totemd.ha.status import View
from totemd.ha.trust import private_directory, root_only
from totemd.ids import NodeId
from totemd.totem.capabilities import QUESTIONS

START_S: Final = 30.0
"""How long to wait for a member's runner to start. A service is added unchecked after that, so allow for slow hosts."""
LOG_S: Final = 10.0
"""How long to wait for a unit's log."""
VIEW_S: Final = 1.0
"""The interval at which to check which nodes can still answer."""


def older_nodes(daemon: BlockingClient) -> set[NodeId]:
    """Return the members whose runners can be asked only through the files."""
    ring = daemon.status()
    try:
        records = daemon.member_records()
    except Refused:
        return {one.nodeid for one in ring.members}
    # A runner may be older than its daemon. It may also just lack room for its entry, so try it without quorum.
    runners = set((ring.service_runners or {}).values()) if ring.quorate else set()
    return {
        one.nodeid
        for one in records
        if QUESTIONS not in one.capabilities or (one.nodeid in runners and RUNNER_ENTRY not in one.entries)
    }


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


def collect(
    access: Access, directory: str, view: View, timeout_s: float, report: Callable[[str], None]
) -> dict[NodeId, bytes]:
    """Wait for the members' answers to an inquiry, and return those that arrive in time."""
    answers: dict[NodeId, bytes] = {}
    began = viewed_at = time.monotonic()
    while True:
        polled_at = time.monotonic()
        for entry in root_only(access.files.list(directory)):
            name = entry.path.rpartition("/")[2]
            if name.isdecimal() and int(name) not in answers:
                answers[int(name)] = access.files.get(entry.path).data or b""
        spent_s = time.monotonic() - began
        expected = view.members if spent_s < START_S else set(view.present.values())
        awaited = sorted(expected.difference(answers, view.old_runners()))
        if not awaited or spent_s >= timeout_s:
            return answers
        if time.monotonic() >= viewed_at + VIEW_S:
            report(f"waiting for {view.label(*awaited)} to examine the service")
            view, viewed_at = access.view(), time.monotonic()
        pause(polled_at, min(0.1, 0.01 + spent_s / 10))


def ask_for_log(access: Access, inquiry: LogInquiry) -> bytes | None:
    """Return the node's answer, or None if none arrives in time."""
    with posted(access, inquiry) as directory:
        deadline, path = time.monotonic() + LOG_S, f"{directory}/{inquiry.nodeid}"
        while time.monotonic() < deadline:
            if any(entry.path == path for entry in root_only(access.files.list(directory))):
                return access.files.get(path).data or b""
            time.sleep(0.05)
    return None
