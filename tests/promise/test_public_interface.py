"""Everything in the previous release's public interface is still there, or has an upgrade step in the changelog.

public_interface.json is the output of tests/lab/probes/public_interface.py in that release.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from probes import public_interface as probe
from totemd.cli import ctl
from totemd.client import Files, prometheus
from totemd.ipc.native.requests import REQUESTS
from totemd.releases import PREVIOUS, release_of
from totemd.web.api import server

ROOT = Path(__file__).parents[2]
RELEASED = json.loads(Path(__file__).with_name("public_interface.json").read_text())

REMOVED = {
    # A pattern for lines of `losses`, and the words with which the changelog names them.
    r".*: (--acknowledge|query acknowledge =) unfenced-disk": "`unfenced-disk`",
    r".*\b(confirmed_payloads|barring_payloads)\b.*": "`{1}`",
    r".*units\[\]\.(lifts_pin|payloads|dormant)\b.*": "`{1}`",
    r".*descendants (default|=) ?[Ff]alse": "`descendants`",
    r"totemctl simulate": "`totemctl simulate`",
    r"totemctl (pause|shutdown|kill|votes)": "`totemctl {1}`",
    r"totemctl cluster (doctor|node|drain|undrain|readmit|renew-session|remove)": "`totemctl cluster {1}`",
    r"totemctl node kill: --reason default .*": "`--reason`",
    r"totemd\.client\.(Async)?Files\.(survey|forget|go_on|continue_above|say)": "`{2}`",
    r"totemd\.client\.(Client|blocking\.BlockingClient)\.history_note": "`history_note`",
    r"totemd\.client\.Client\.(post|post_now)": "`Client.{1}`",
    r"totemd\.client\.(Client|AsyncFiles)(\.|: \.)(persist|end)": "`{3}`",
    r"totemd\.client\.blocking\.BlockingClient\.connected": "`BlockingClient.connected`",
    r"totemd\.client\.[\w.]*(Subscription|Group|AsyncWatch)(\.|: \.)(id|begin|begun|end|put|fail|drop)": "`{3}`",
}


def expanded(items, facts, within=()) -> Iterator[str]:
    """Replace each reference to a JSON type by that type's facts, so that the names of types do not matter."""
    for fact in facts:
        at, _, name = fact.partition("@")
        if f"@{name}" not in items or name in within:
            yield at if name in within else fact
            continue
        for inner in expanded(items, items[f"@{name}"], (*within, name)):
            if inner.startswith("needs "):
                yield f"needs {at}{inner.removeprefix('needs ')}"
            else:
                yield at + inner


def is_demand(fact, old) -> bool:
    """A required field of a new object demands nothing of those who do not send the object."""
    parent = fact.removeprefix("needs ").rpartition(".")[0]
    return fact.startswith("needs ") and (not parent or any(each.startswith(parent) for each in old))


def losses(before, now) -> list[str]:
    """Return a line for each item or fact that is gone, and for each new demand."""
    lines = []
    for name, facts in before.items():
        if name == "version" or name.startswith("@"):
            continue
        if name not in now:
            lines.append(name)
            continue
        old = set(expanded(before, facts))
        new = set(expanded(now, now[name]))
        lines += [f"{name}: {fact}" for fact in old - new if not fact.startswith("needs ")]
        lines += [f"{name}: {fact}" for fact in new - old if is_demand(fact, old)]
    return sorted(lines)


@pytest.fixture(scope="module")
def present():
    return probe.interface()


def test_the_list_is_that_of_the_previous_release():
    (version,) = RELEASED["version"]
    assert re.fullmatch(r"[0-9.]+", version)
    # In the commit of a release, the list is already its own.
    assert release_of(version) >= PREVIOUS


def test_only_the_deliberate_removals_are_gone(present):
    lost = losses(RELEASED, present)
    assert [line for line in lost if not any(re.fullmatch(pattern, line) for pattern in REMOVED)] == []
    assert [pattern for pattern in REMOVED if not any(re.fullmatch(pattern, line) for line in lost)] == []


def test_the_changelog_names_each_removal(present):
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    names = set()
    for line in losses(RELEASED, present):
        for pattern, words in REMOVED.items():
            if found := re.fullmatch(pattern, line):
                names.add(words.format(line, *found.groups()))
    assert not names or newest.startswith("Unreleased")
    assert sorted(name for name in names if name not in newest) == []


def remove_flag(patch):
    patch.setattr(ctl, "add_timeout", lambda *_: None)


def remove_exit_status(patch):
    patch.setattr(ctl, "LOCK_EPILOG", ctl.LOCK_EPILOG.replace("75 the lock is taken, ", ""))


def remove_metric(patch):
    patch.setattr(prometheus, "FAMILIES", [each for each in prometheus.FAMILIES if each.name != "totemd_member"])


def remove_route(patch):
    patch.setattr(server, "OPERATIONS", [each for each in server.OPERATIONS if each.path != "/status"])


def remove_json_field(patch):
    describe = probe.openapi_document

    def without_quorum(operations):
        document = describe(operations)
        del document["components"]["schemas"]["Votes"]["properties"]["quorum"]
        return document

    patch.setattr(probe, "openapi_document", without_quorum)


def remove_request(patch):
    patch.delitem(REQUESTS, "cmap_adjust")


def require_argument(patch):
    required = tuple(replace(argument, required=True) for argument in REQUESTS["kill"].arguments)
    patch.setitem(REQUESTS, "kill", replace(REQUESTS["kill"], arguments=required))


def remove_parameter(patch):
    patch.setattr(Files, "locks", lambda self: ())


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (remove_flag, "totemctl cpg send: --timeout VALUE"),
        (remove_exit_status, "totemctl lock: exit 75"),
        (remove_metric, "metric totemd_member"),
        (remove_route, "GET /api/v1/status"),
        (remove_json_field, "GET /api/v1/status: 200.votes.quorum integer"),
        (remove_request, "request cmap_adjust to totemd"),
        (require_argument, "request kill to totemd: needs reason"),
        (remove_parameter, "totemd.client.Files.locks: consistent="),
    ],
)
def test_a_break_is_noticed(present, monkeypatch, change, line):
    assert line not in losses(RELEASED, present)
    change(monkeypatch)
    assert line in losses(RELEASED, probe.interface())
