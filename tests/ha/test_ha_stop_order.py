"""The drop-ins that keep units of the host up until a shutdown has stopped the services."""

from types import SimpleNamespace

import pytest
from unit_models import make_unit

from totemd.ha import host_files
from totemd.ha.runner.inventory import _guards_for
from totemd.ha.runner.scope import Role, Scope


def install(*after):
    scope = Scope()
    for unit in (make_unit("srv.mount"), make_unit("web.service", After=after)):
        scope.members[unit.name] = SimpleNamespace(unit=unit, role=Role.NEEDED)
    for name, guard in _guards_for("web", scope, waits_for_mount=False):
        host_files.install_guard(name, guard.text, guard.outlasting)


@pytest.mark.parametrize("undo", [install, lambda: host_files.remove_guard("web.service")])
def test_the_shutdown_unit_inherits_the_order_of_a_member(tmp_path, monkeypatch, undo):
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    monkeypatch.setattr(host_files, "CLAIMS", tmp_path / "claims")
    directory = tmp_path / "totemd-services-shutdown.service.d"
    install("db.service", "nfs.mount", "srv.mount", "basic.target", "network.target", "dev-sda.device")
    assert [file.read_text() for file in directory.iterdir()] == ["[Unit]\nAfter=db.service nfs.mount\n"]
    undo()
    assert not directory.exists()
