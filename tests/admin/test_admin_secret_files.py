"""Backups and the commands for fence devices say what happens to secrets."""

from types import SimpleNamespace

import pytest

from totemd.admin.files.secret_files import about_withheld, confidential_paths, withheld_paths
from totemd.admin.nodes import fencing
from totemd.files.reserved import APPROVALS


def entry(path, *, kind="file", secret=True, lease=0):
    return SimpleNamespace(path=path, kind=kind, secret=secret, lease=lease)


def test_a_tokens_backup_lacks_only_the_lasting_secret_files():
    entries = [
        entry("/public", secret=False),
        entry("/private/key", secret=False),
        entry("/vault", kind="directory"),
        entry("/vault/key"),
        entry("/vault/leased", lease=1),
        entry(f"{APPROVALS}/digest"),
    ]
    files = SimpleNamespace(list=lambda whole: entries)
    assert withheld_paths(files) == ["/vault/key"]
    assert confidential_paths(files) == ["/private/key", "/vault/key", "/vault/leased"]


def test_many_withheld_files_are_counted():
    assert about_withheld([f"/{number}" for number in range(12)]).endswith("/8, /9 and 2 more")


@pytest.mark.parametrize("sealed", [False, True])
def test_a_fence_device_on_an_unencrypted_ring_gets_a_warning(sealed):
    warnings = []
    store = SimpleNamespace(status=lambda: {"sealed": sealed})
    fencing._warn_about_exposure(SimpleNamespace(store=store, warn=warnings.append), [])
    assert ["ring is unencrypted" in warning for warning in warnings] == ([] if sealed else [True])
