"""What a receiver concludes from the files of its service."""

from types import SimpleNamespace

import pytest

from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.runner.guests.qemu import runs
from totemd.ownership.rules import Contender, OwnerRecord, Terms


@pytest.mark.parametrize(
    ("state", "owner", "is_needed"),
    [("started", "", True), ("stopped", "a", True), ("stopped", "", False), ("damaged", "", True)],
)
def test_a_receiver_is_needed_until_its_service_has_stopped(state, owner, is_needed):
    definition = Definition(Resources(("ha-qemu@vm.service",)), started=state == "started")
    stored = {
        f"{DEFINITIONS}/vm": b"{" if state == "damaged" else encode(definition),
        f"{OWNERS}/vm": encode(OwnerRecord(Contender(owner, 1, "machine"), Terms())),
    }
    files = SimpleNamespace(get=lambda path, consistent: SimpleNamespace(data=stored[path]))
    assert runs.has_service(files, "vm") == is_needed
