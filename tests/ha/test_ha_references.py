"""The search of a service's configuration for the mount of the shared files."""

import os

import pytest
from unit_models import make_unit

from totemd.ha.runner.audits import references
from totemd.ha.runner.inventory import _can_follow_mount

SHARED = "/etc/totemd/shared/web.conf"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"unit": f"EnvironmentFile=-{SHARED}"}, "unit"),
        ({"unit": f"ExecStart=web --config={SHARED}"}, "unit"),
        ({"etc/web/sites-enabled/a": f"->{SHARED}"}, "etc/web/sites-enabled/a"),
        ({"etc/web.conf": "include /etc/totemd/shared/*.conf;"}, "etc/web.conf"),
        ({"unit": "ExecStart=ROOT/run", "run": f"#!/bin/sh\ncat {SHARED}"}, "run"),
        ({"etc/web/main": "root ROOT/www;", "www": "->/etc/totemd/shared"}, "www"),
        ({"etc/web/main": f"a; # {SHARED}", "etc/web/main.bak": SHARED, "etc/web/sites-available/a": SHARED}, ""),
        ({"etc/web/main": "error_log ROOT/log;", "log": f"cannot open {SHARED}"}, ""),
        ({"etc/web/main": "/etc/totemd/shared.local-1 ROOT/etc ROOT/pipe /" + "x" * 300, "etc/other": SHARED}, ""),
        ({"etc/web/loop": "->loop", "etc/web/self": "->."}, ""),
        ({"unit": "ExecStart=ROOT/disk/run", "disk/run": f"#!/bin/sh\ncat {SHARED}"}, ""),
    ],
)
def test_only_what_the_service_reads_counts(files, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(references, "ETC", f"{tmp_path}/etc")
    os.mkfifo(tmp_path / "pipe")
    for name, text in files.items():
        file = tmp_path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("->"):
            file.symlink_to(text[2:])
        else:
            file.write_text(text.replace("ROOT", str(tmp_path)))
    unit = make_unit("web.service", FragmentPath=f"{tmp_path}/unit")
    assert references.find_reference([unit], "", [f"{tmp_path}/disk"]).removeprefix(f"{tmp_path}/") == expected


def test_a_check_command_counts():
    assert references.find_reference([], f"test -s {SHARED}", []) == "the check command"


@pytest.mark.parametrize(
    ("after", "before", "waits"),
    [
        ("basic.target", "totemd-services-shutdown.service", True),
        ("local-fs.target", "sysinit.target", False),
        ("basic.target", "totemd-files.service", False),
        ("basic.target", "network.target", False),
    ],
)
def test_a_unit_that_the_mount_may_need_does_not_wait_for_it(after, before, waits):
    assert _can_follow_mount(make_unit("a.service", After=[after], Before=[before])) == waits
