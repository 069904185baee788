"""A unit that leaves its service stays blocked if the host would start it by itself (OWN-45)."""

import subprocess
from types import SimpleNamespace

import pytest

from totemd.ha import holds, host_files
from totemd.ha.mounts import seal

MOUNT = "srv-data.mount"
SERVICES = {"web.service": "web", "helper.service": "web", MOUNT: "web", "web@.service": "web", "db.service": "db"}
ENABLED = {"UnitFileState": "enabled"}


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Return a function that releases guarded units, given what systemd says about some, and returns the held ones."""
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    monkeypatch.setattr(host_files, "CLAIMS", tmp_path / "claims")
    monkeypatch.setattr(holds, "FSTAB", tmp_path / "fstab")
    unsealed = []
    monkeypatch.setattr(seal, "unseal", unsealed.append)
    for unit, service in SERVICES.items():
        host_files.update(host_files.guard_path(unit), host_files.guard_text(service, unit, watched=True))

    def call(properties, units=tuple(SERVICES), shared=()):
        def systemctl(words, **_):
            if properties is None:
                raise subprocess.TimeoutExpired(words, 1)
            keys = words[2].removeprefix("--property=").split(",")
            blocks = ("".join(f"{key}={properties.get(unit, {}).get(key, '')}\n" for key in keys) for unit in words[4:])
            return SimpleNamespace(stdout="\n".join(blocks))

        monkeypatch.setattr(subprocess, "run", systemctl)
        notices = holds.release(units, shared)
        assert host_files.read_guards().keys() == SERVICES.keys() - units
        assert unsealed == ["/srv/data"] * (MOUNT in units)
        held = {unit for unit, service in SERVICES.items() if host_files.hold_path(service, unit).exists()}
        for unit in held:
            file = host_files.hold_path(SERVICES[unit], unit)
            assert file.read_text().endswith(f"[Unit]\nConditionPathExists=!{file}\n")
            (notice,) = (text for text in notices if text.endswith(f"rm -f {host_files.hold_path(SERVICES[unit])}"))
            assert unit in notice
        assert len(notices) == len({SERVICES[unit] for unit in held})
        return held

    return call


@pytest.mark.parametrize(
    ("properties", "held"),
    [
        ({}, set()),
        ({"web.service": ENABLED}, {"web.service"}),
        ({"web.service": ENABLED, "db.service": {"TriggeredBy": "db.timer"}}, {"web.service", "db.service"}),
        ({"web.service": ENABLED, "helper.service": {"WantedBy": "web.service"}}, {"web.service", "helper.service"}),
        ({"helper.service": {"WantedBy": "web.service"}, "web.service": {"BoundBy": "helper.service"}}, set()),
        ({"db.service": {"RequiredBy": "idle.service other.service"}}, set()),
        ({"db.service": {"RequiredBy": r'idle.service "a\\x2db.service"'}, r"a\x2db.service": ENABLED}, {"db.service"}),
        ({MOUNT: {"WantedBy": "local-fs.target"}}, {MOUNT, "web.service", "helper.service"}),
        (None, {MOUNT, "web.service", "helper.service", "db.service"}),
    ],
)
def test_what_would_start_by_itself_is_held(release, properties, held):
    assert release(properties) == held


@pytest.mark.parametrize(
    ("line", "is_held"),
    [
        ("/dev/sdb /srv/data/ ext4 defaults", True),
        ("/dev/sdb /srv/data ext4 ro,noauto", False),
        ("/dev/sdb /srv/data ext4 noauto,x-systemd.automount", True),
        ("#/dev/sdb /srv/data ext4 defaults", False),
        ("/dev/sdb /srv/other ext4 defaults", False),
    ],
)
def test_fstab_counts_before_systemd_has_read_it(release, line, is_held):
    holds.FSTAB.write_text(f"\n{line}\n")
    assert release({}, [MOUNT]) == ({MOUNT} if is_held else set())


def test_a_shared_unit_and_what_it_needs_belong_to_the_host(release):
    properties = {"web.service": ENABLED, "db.service": ENABLED, "helper.service": {"RequiredBy": "web.service"}}
    assert release(properties, shared=["web.service"]) == {"db.service"}


def test_a_shared_unit_does_not_bring_its_disk_along(release):
    properties = {"web.service": ENABLED, MOUNT: {"RequiredBy": "web.service"}}
    assert release(properties, ["web.service", MOUNT], shared=["web.service"]) == {MOUNT}
