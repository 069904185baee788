"""The watchdog driver, against a stand-in that behaves like the kernel's device."""

import errno
import os
import shutil
import struct
from math import inf

import pytest

from totemd.ha.runner import watchdog
from totemd.ha.runner.watchdog import Watchdog


class StandIn:
    """Replaces the modules os and fcntl, so that no real device can be opened."""

    O_WRONLY = os.O_WRONLY
    identity = b"stand-in"

    def __init__(self, directory):
        self.path, self.attributes = directory / "watchdog0", directory / "class/watchdog/watchdog0"
        self.path.touch()
        self.attributes.mkdir(parents=True)
        (self.attributes / "nowayout").write_text("0\n")
        self.options, self.step_s, self.timeout_s, self.feeds = watchdog.WDIOF_MAGICCLOSE, 1, 60, 0
        self.is_open = self.may_disarm = False
        self.arm(False)

    def driver(self):
        return Watchdog(self.path, self.path.parent, self.path.parent)

    def arm(self, armed):
        self.armed = armed
        self.feeds += armed
        if self.identity != b"IPMI":
            (self.attributes / "state").write_text("active\n" if armed else "inactive\n")

    def open(self, path, flags):
        assert path == self.path
        if self.is_open:
            raise OSError(errno.EBUSY, "busy")
        self.is_open, self.may_disarm = True, False
        self.arm(True)
        return -1

    def write(self, descriptor, data):
        assert self.is_open
        self.may_disarm = b"V" in data
        self.feeds += 1

    def close(self, descriptor=-1):
        self.is_open = False
        self.arm((bool(self.options) or self.identity == b"IPMI") and not self.may_disarm)

    def ioctl(self, descriptor, request, argument):
        if request == watchdog.WDIOC_GETSUPPORT:
            return struct.pack("II32s", self.options, 0, self.identity)
        (wanted_s,) = struct.unpack("i", argument)
        if wanted_s > 100:
            raise OSError(errno.EINVAL, "Invalid argument")
        self.timeout_s = wanted_s + -wanted_s % self.step_s
        return struct.pack("i", self.timeout_s)


@pytest.fixture
def device(tmp_path, monkeypatch):
    made = StandIn(tmp_path)
    monkeypatch.setattr(watchdog, "os", made)
    monkeypatch.setattr(watchdog, "fcntl", made)
    return made


def test_it_is_armed_only_while_needed(device):
    driver = device.driver()
    assert (driver.problem(), driver.feed(0), device.feeds) == ("", "", 0)
    for timeout_s in (5, 5, 3, 9):
        feeds = device.feeds
        assert (driver.feed(timeout_s), driver.problem(), device.armed, device.timeout_s) == ("", "", True, timeout_s)
        assert device.feeds > feeds
    assert (driver.feed(0), device.armed) == ("", False)


def test_a_crash_leaves_it_armed_until_the_next_runner_disarms_it(device):
    device.driver().feed(5)
    device.close()
    successor, feeds = device.driver(), device.feeds
    assert (successor.problem(), device.armed, device.feeds) == ("", True, feeds)
    assert (successor.feed(0), device.armed) == ("", False)


def test_others_feed_a_dead_runners_device_only_for_as_long_as_it_has_allowed(device, monkeypatch):
    runner = device.driver()
    runner.feed(5)
    runner.allow_feeding(100.0)
    switch, successor, late = (device.driver() for _ in range(3))
    monkeypatch.setattr(watchdog, "clock", lambda: 99.0)
    feeds = device.feeds
    switch.prolong()
    assert device.feeds == feeds
    for process in (switch, successor):
        device.close()
        process.prolong()
        feeds = device.feeds
        process.prolong()
        assert (device.feeds, device.armed, process.timeout_s) == (feeds + 1, True, 5)
    assert successor.feed(200)
    assert (device.armed, device.timeout_s) == (True, 5)
    monkeypatch.setattr(watchdog, "clock", lambda: 100.0)
    feeds = device.feeds
    successor.prolong()
    assert device.feeds == feeds
    device.close()
    feeds = device.feeds
    late.prolong()
    assert (device.feeds, device.is_open, device.armed) == (feeds, False, True)


def test_a_device_that_was_disarmed_is_not_fed_for_a_dead_runner(device):
    runner = device.driver()
    runner.feed(5)
    runner.allow_feeding(inf)
    runner.feed(0)
    device.driver().prolong()
    assert not device.armed


def test_a_dead_runners_device_and_its_services_are_found_without_feeding_it(device, tmp_path):
    driver = device.driver()
    for names in (["a"], ["a", "b"]):
        driver.cover(names)
        driver.feed(5)
    device.close()
    feeds = device.feeds
    found, covered = watchdog.left_armed(tmp_path, tmp_path)
    assert (covered, device.armed, device.feeds) == (names, True, feeds)
    assert (found.feed(0), device.armed, watchdog.left_armed(tmp_path, tmp_path)) == ("", False, None)


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda device: device.path.unlink(), "there is no watchdog device"),
        (lambda device: (device.attributes / "nowayout").write_text("1\n"), "nowayout=0"),
        (lambda device: setattr(device, "options", 0), "magic close"),
        (lambda device: setattr(device, "step_s", 60), "up to 60 s"),
        (lambda device: setattr(device, "is_open", True), "another program"),
    ],
)
def test_an_unsuitable_device_is_reported_and_not_left_armed(device, spoil, message):
    spoil(device)
    assert message in device.driver().feed(5)
    assert not device.armed


def test_a_device_that_another_program_has_armed_is_not_touched(device):
    device.arm(True)
    assert "another program" in device.driver().feed(5)
    assert (device.driver().feed(0), device.armed, device.feeds) == ("", True, 1)


@pytest.mark.parametrize("unsupported_s", [3, 11, 200])
def test_a_failed_change_keeps_the_old_timeout_in_force(device, unsupported_s):
    driver, device.step_s = device.driver(), 10
    assert not driver.feed(10)
    feeds = device.feeds
    assert f"to {unsupported_s} s" in driver.feed(unsupported_s)
    assert (device.armed, device.timeout_s, device.feeds) == (True, 10, feeds + 1)


@pytest.mark.parametrize("name", ["watchdog0", "watchdog"])
@pytest.mark.parametrize(
    ("nowayout", "action", "advice"),
    [("N", "reset", ""), ("N", "power_cycle", ""), ("Y", "reset", "nowayout=0"), ("N", "none", "action=reset")],
)
def test_the_ipmi_driver_is_used_if_it_resets_and_can_be_disarmed(device, tmp_path, name, nowayout, action, advice):
    device.path, device.identity, device.options = device.path.rename(tmp_path / "watchdog"), b"IPMI", 0
    shutil.rmtree(device.attributes)
    parameters = tmp_path / "module/ipmi_watchdog/parameters"
    parameters.mkdir(parents=True)
    (parameters / "nowayout").write_text(f"{nowayout}\n")
    (parameters / "action").write_text(f"{action}\n")
    driver = Watchdog(tmp_path / name, tmp_path, tmp_path)
    assert (driver.feed(5).rpartition(" ")[2], device.armed) == (advice, not advice)
    assert (driver.feed(0), device.armed) == ("", False)
    assert "no watchdog device" in Watchdog(tmp_path / "watchdog1", tmp_path, tmp_path).feed(5)


LOADED = "6,512,9000,-;softdog: initialized. soft_noboot={} soft_margin=60 sec soft_panic=0 (nowayout=0)\n"
OPTIONS = "options softdog soft_margin=9 soft_noboot=1\n"


@pytest.mark.parametrize("identity", ["Software Watchdog", "iTCO_wdt"])
@pytest.mark.parametrize(
    ("files", "only_logs"),
    [
        ({}, False),
        ({"sys/module/softdog/parameters/soft_noboot": "1\n"}, True),
        ({"dev/kmsg": LOADED.format(0) + LOADED.format(2)}, True),
        ({"dev/kmsg": LOADED.format(1) + LOADED.format(0), "etc/modprobe.d/a.conf": OPTIONS}, False),
        ({"dev/kmsg": "6,9,9,-;other\n", "etc/modprobe.d/a.conf": OPTIONS}, True),
        ({"lib/modprobe.d/a.conf": OPTIONS, "etc/modprobe.d/a.conf": f"# {OPTIONS}"}, False),
        ({"proc/cmdline": "quiet softdog.soft_noboot=1\n"}, True),
    ],
)
def test_a_softdog_that_only_logs_is_refused(tmp_path, identity, files, only_logs):
    for name, text in (files | {"dev/watchdog0": "", "sys/class/watchdog/watchdog0/identity": f"{identity}\n"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    problem = Watchdog(tmp_path / "dev/watchdog0", tmp_path / "sys", tmp_path).problem()
    assert problem.endswith("soft_noboot=0") if only_logs and identity != "iTCO_wdt" else not problem
