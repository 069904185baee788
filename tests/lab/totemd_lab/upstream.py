"""Works around a corosync bug that no peer can prevent.

corosync 3.1.7 aborts (`range < QUEUE_RTR_ITEMS_SIZE_MAX`) if it is in RECOVERY when it drains a join ahead of a token.
This also happens in rings of corosync nodes only. A test with corosync nodes is retried, with a warning, if and only if
one of them aborted this way.
"""

import functools
import warnings
from collections.abc import Callable
from typing import Any

import pytest

from totemd_lab.namespaces import LabMaker, NamespaceCluster
from totemd_lab.waiting import waiting_is_vain_if

ABORT = "QUEUE_RTR_ITEMS_SIZE_MAX' failed"
ATTEMPTS = 3


def aborted(lab: NamespaceCluster) -> bool:
    """Return whether a corosync node of this ring has ever hit the assertion."""
    return any(ABORT in node.log_text(whole=True) for node in lab.of_kind("C"))


def lies_aborted(lab: NamespaceCluster) -> bool:
    """Return whether a corosync node has hit the assertion and has not been restarted."""
    return any(not node.running() and ABORT in node.log_text() for node in lab.of_kind("C"))


def again_when_a_real_node_aborts(test: Callable[..., None]) -> Callable[..., None]:
    """Decorate a test that uses `make_lab`, to retry it if it fails and a corosync node has aborted."""

    @functools.wraps(test)
    def play(make_lab: LabMaker, **others: object) -> None:
        for attempt in range(1, ATTEMPTS + 1):
            labs: list[NamespaceCluster] = []

            def make(*given: Any, labs: list[NamespaceCluster] = labs, **options: Any) -> NamespaceCluster:
                labs.append(make_lab(*given, **options))
                return labs[-1]

            try:
                with waiting_is_vain_if(lambda labs=labs: any(map(lies_aborted, labs))):  # type: ignore[misc]
                    test(make_lab=make, **others)
                return
            except Exception, pytest.fail.Exception:
                if attempt == ATTEMPTS or not any(map(aborted, labs)):
                    raise
            for lab in labs:
                lab.close()
            warnings.warn(f"a real corosync node aborted in {test.__name__} ({ABORT}); played again", stacklevel=1)

    return play
