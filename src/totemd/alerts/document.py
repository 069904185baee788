"""The JSON object that alert handlers receive on standard input.

Untrusted text, such as node names, is passed only in this object, never in arguments or the environment.
"""

import time
from collections.abc import Mapping
from typing import Any, Final

from totemd.alerts.policy import Alert
from totemd.client.records import Status
from totemd.diagnosis.explanation import grouped
from totemd.presentation.findings import Explanation, explanation_lines, explanations

OTHERS_MAX: Final = 20


def document(alert: Alert, status: Status, names: Mapping[int, str]) -> dict[str, Any]:
    """Build the JSON object that describes an alert to the handlers, using the local daemon's status and node names."""
    first, *others = explanations(alert.found[: OTHERS_MAX + 1], names)
    told = grouped(alert.found)[: OTHERS_MAX + 1]
    return {
        "id": alert.ident,
        "state": alert.state,
        "check": alert.check,
        "since": alert.since,
        "time": time.time(),
        "cluster": status.cluster_name,
        "teller": _node(status.nodeid, names),
        "quorate": status.quorate,
        **_finding(first, names),
        "others": [_finding(other, names) for other in others],
        "text": "\n".join(explanation_lines(told, names)),
    }


def _finding(what: Explanation, names: Mapping[int, str]) -> dict[str, Any]:
    return {
        "cause": what.cause,
        "code": what.code,
        "sentence": what.sentence,
        "undecided": what.undecided,
        "remedy": what.remedy,
        "nodes": [_node(nodeid, names) for nodeid in what.nodes],
    }


def _node(nodeid: int, names: Mapping[int, str]) -> dict[str, Any]:
    return {"nodeid": nodeid, "name": names.get(nodeid, "")}


def sample_alert(cluster: str, nodeid: int, names: Mapping[int, str]) -> dict[str, Any]:
    """Build the test alert that `totemctl alerts test` sends."""
    sentence = "This is a test: nothing is wrong."
    finding = {"cause": "test", "code": "test", "sentence": sentence, "undecided": "", "remedy": "", "nodes": []}
    now = time.time()
    return {
        "id": "test",
        "state": "test",
        "check": "",
        "since": now,
        "time": now,
        "cluster": cluster,
        "teller": _node(nodeid, names),
        "quorate": None,
        **finding,
        "others": [],
        "text": sentence,
    }
