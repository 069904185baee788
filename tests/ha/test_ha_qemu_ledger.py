"""The claims on disks and MAC addresses [MIG-16], with a real store, and a QEMU that opens what its definition names.

The imported tests also run with real QEMUs, in their own file.
"""

import os
from contextlib import suppress

import pytest
import test_ha_qemu_claims as real
from test_ha_qemu_claims import (  # noqa: F401
    disk,
    nic,
    store,
    test_a_boot_defeats_a_guest_that_has_just_found_its_claim_lapsed,
    test_a_copy_does_not_get_the_block_device_by_another_name,
    test_a_guest_does_not_depend_on_the_storage_of_a_guest_without_a_claim,
    test_a_guest_is_not_barred_by_its_own_past,
    test_a_lack_of_room_bars_only_a_new_disk,
    test_an_edit_frees_a_disk_once_its_guest_is_down,
    test_damaged_claims_bar_only_a_new_guest,
    test_guests_of_an_earlier_release_keep_what_they_have,
    test_only_one_of_two_simultaneous_copies_boots,
)

from totemd.client import NotApplied, open_files
from totemd.client.errors import Rejected
from totemd.documents import decode
from totemd.ha.core.model.definitions import Resources
from totemd.ha.runner.guests.qemu import admission, claims, lifecycle, runs, settings, uses
from totemd.ha.runner.guests.qemu.uses import Manner, Use
from totemd.record import replace

pytestmark = pytest.mark.realtime


class Process:
    """Stands for a QEMU, and for the start that has launched it."""

    def __init__(self, name, directory, files, service, log):
        self.name = name
        self.files = files
        self.service = service

    def start(self, token):
        note, defined = runs.latest(self.files, self.name, self.service, token)
        gate = admission.Admission(self.files, self.name, self.service, defined)
        wanted = settings.read(self.name)
        gate.before_launch(wanted)
        self.opened = (*uses.named(wanted), *self.files.hidden.get(self.name, ()))
        gate.before_boot(wanted, self)
        runs.begin(self.files, self.name, self.service, token, note.run)
        return self

    def status(self):
        return "running"


class Cluster(real.Cluster):
    def paths_to_one_disk(self):
        os.link(self.image("lun"), self.root / "other-path")
        return [self.root / "lun", self.root / "other-path"]

    def crash(self, name):
        del self.qemus[name]

    def claims(self):
        return {claim.guest: claim for claim in decode(claims.Claims, self.get(claims.PATH).data).claims}

    def names(self, guest):
        return [(os.path.basename(use.name), use.is_open) for use in self.claims()[guest].uses]


@pytest.fixture
def cluster(store, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(store.socket))
    monkeypatch.setattr(lifecycle, "Guest", Process)
    monkeypatch.setattr(uses, "opened", lambda qemu: qemu.opened)
    monkeypatch.setattr(runs, "_RETRY_S", 0)
    with open_files() as files:
        with suppress(NotApplied):
            files.remove("/guests", whole=True)
        made = Cluster(None, files, "qemu", tmp_path)
        made.hidden = {}
        """What only a guest's QEMU shows."""
        yield made


def two_disks(cluster, names):
    return " ".join(f"-drive file={cluster.image(name)}" for name in names)


def test_an_edit_frees_only_the_disk_that_it_drops_and_only_from_its_own_guest(cluster):
    cluster.boot("a", two_disks(cluster, "wx"))
    cluster.boot("b", two_disks(cluster, "yz"))
    cluster.stop("a")
    cluster.stop("b")
    cluster.define("a", disk(cluster.root / "w"))
    cluster.refuses("new", disk(cluster.root / "w"))
    cluster.refuses("new", disk(cluster.root / "z"))
    cluster.boot("new", disk(cluster.root / "x"))
    assert cluster.names("a") == [("w", True)]
    assert cluster.names("b") == [("y", True), ("z", True)]
    assert cluster.names("new") == [("x", True)]


def test_a_guest_with_a_taken_disk_is_refused_before_its_qemu_opens_that(cluster, monkeypatch):
    cluster.boot("one", disk(cluster.image("x")))
    monkeypatch.setattr(uses, "opened", lambda qemu: pytest.fail("QEMU was launched"))
    assert "its disk" in cluster.refuses("two", disk(cluster.root / "x"))


def test_an_acknowledgement_counts_only_for_its_guest_and_its_kind(cluster):
    options = f"{disk(cluster.image('x'))} {nic()}"
    cluster.boot("one", options)
    assert "its disk" in cluster.refuses("two", options, acknowledged=("shared-disk:one", "duplicate-mac:two"))
    text = cluster.refuses("two", acknowledged=("shared-disk:two", "duplicate-mac:one"))
    assert "cannot boot, because its MAC address" in text
    assert "its own mac= in /guests/two.qemu, or accept" in text
    assert "its disk" not in text


def test_guests_that_both_declare_a_disk_as_shared_run_together(cluster):
    image = cluster.image("x")
    cluster.boot("one", disk(image))
    assert "set share-rw=on for both" in cluster.refuses("two", disk(image, ",share-rw=on"))
    cluster.stop("one")
    cluster.define("one", disk(image, ",share-rw=on"))
    cluster.boot("two")
    cluster.boot("one")
    assert cluster.watch("one") == cluster.watch("two") == ()


def test_what_only_qemu_has_shown_is_kept_and_forecast_until_an_edit(cluster):
    hidden = (Use(Manner.WRITES, str(cluster.image("x"))),)
    cluster.hidden = {"one": hidden, "two": hidden}
    cluster.boot("one", "")
    cluster.stop("one")
    cluster.refuses("two", "")
    assert cluster.forecast("two") == ["shared-disk:two"]
    cluster.define("two", "-usb")
    assert cluster.forecast("two") == []
    cluster.define("one", "-usb")
    cluster.boot("two")


def test_a_guest_that_is_refused_after_an_edit_no_longer_has_its_old_disk_open(cluster):
    cluster.boot("one", disk(cluster.image("x")))
    cluster.boot("two", disk(cluster.image("y")))
    cluster.crash("two")
    cluster.hidden = {"two": (Use(Manner.WRITES, str(cluster.root / "x")),)}
    cluster.refuses("two")
    assert cluster.names("two") == [("y", True)]
    cluster.refuses("two", "")
    assert cluster.names("two") == [("y", False)]


def test_a_running_guest_keeps_what_it_has_closed_if_its_definition_names_that(cluster, monkeypatch):
    plugged = Use(Manner.WRITES, str(cluster.image("plugged")))
    cluster.hidden = {"one": (plugged,)}
    qemu = cluster.boot("one", f"{two_disks(cluster, 'xy')} {nic()}")
    qemu.opened = qemu.opened[:1]
    cluster.watch("one")
    assert cluster.names("one") == [("x", True), ("y", False), ("52:54:00:12:34:56", False)]
    cluster.refuses("two", disk(cluster.root / "y"))
    monkeypatch.setattr(admission, "CLOSED_MAX", 1)
    cluster.watch("one")
    assert cluster.names("one") == [("x", True), ("52:54:00:12:34:56", False)]


def test_a_finding_names_the_guest_that_runs_and_harms_clients_only_then(cluster):
    options = disk(cluster.image("x"))
    for name in ("a", "b", "c"):
        cluster.boot(name, options, acknowledged=(f"shared-disk:{name}",))
    cluster.stop("a")
    (finding,) = cluster.watch("c")
    assert finding.evidence == f"the guest c has its disk {cluster.root}/x in common with the guest b"
    assert finding.harms_clients
    cluster.stop("b")
    assert [one.harms_clients for one in cluster.watch("c")] == [False]
    cluster.define("d", options)
    cluster.add("d")
    assert [one.harms_clients for one in cluster.admission("d").forecast(settings.read("d"))] == [False]


def test_a_late_look_does_not_replace_a_newer_claim_and_an_idle_one_writes_nothing(cluster):
    assert claims.local_version(cluster) == 0
    cluster.boot("one", disk(cluster.image("x")))
    late = claims.Ledger(cluster, "one", "one")
    cluster.boot("two", disk(cluster.image("y")))
    version = claims.local_version(cluster)
    assert version > late.version
    with pytest.raises(NotApplied):
        late.store(claims.Claim("one"))
    cluster.watch("one")
    cluster.watch("two")
    assert claims.local_version(cluster) == version


def test_a_store_that_refuses_is_not_taken_for_an_empty_one(cluster):
    def refuse(*_, **__):
        raise Rejected("access", "no")

    cluster.boot("one", disk(cluster.image("x")))
    cluster.stat = cluster.read_tree = refuse
    with pytest.raises(Rejected):
        claims.local_version(cluster)
    with pytest.raises(Rejected):
        claims.Ledger(cluster, "two", "two").clashes(uses.foreseen(settings.read("one")))


def test_only_the_claim_of_a_guest_that_is_down_and_has_no_definition_is_dropped(cluster):
    for name in ("deleted", "running", "stopped"):
        cluster.boot(name, disk(cluster.image(name)))
    cluster.remove("deleted")
    cluster.stop("stopped")
    for name in ("deleted", "running"):
        cluster.files.remove(f"/guests/{name}.qemu")
    cluster.boot("new", disk(cluster.image("new")))
    assert set(cluster.claims()) == {"running", "stopped", "new"}


def test_a_guest_that_another_unit_pulls_in_keeps_its_disk_while_that_service_is_the_same(cluster):
    def list_units(*units):
        cluster.services["one"] = replace(cluster.services["one"], resources=Resources(units))

    options = disk(cluster.image("x"))
    cluster.boot("one", options)
    list_units("wrapper.service")
    cluster.watch("one")
    cluster.stop("one")
    cluster.refuses("two", options)
    list_units("damaged name")
    cluster.refuses("two")
    list_units("other.service")
    cluster.boot("two")


def test_a_guest_that_still_shuts_down_keeps_its_disk_only_under_the_units_that_it_ran_with(cluster):
    options = disk(cluster.image("x"))
    cluster.boot("one", options)
    del cluster.services["one"]
    cluster.refuses("two", options)
    owned = cluster.owners["one"]
    cluster.owners["one"] = replace(owned, ran_with=replace(owned.ran_with, parts=owned.ran_with.parts + 1))
    cluster.boot("two")


@pytest.mark.parametrize("path", ["loop", "elsewhere"])
def test_an_edited_guest_keeps_a_disk_whose_path_cannot_be_followed_on_this_host(cluster, path):
    (cluster.root / "link").symlink_to(cluster.image("x"))
    cluster.boot("one", disk(cluster.root / "link"))
    cluster.stop("one")
    cluster.define("one", f"-usb {disk(cluster.root / 'link')}")
    (cluster.root / "link").unlink()
    (cluster.root / "link").symlink_to(cluster.root / "link" if path == "loop" else cluster.image("y"))
    cluster.refuses("two", disk(cluster.root / "x"))
