"""OWN-42: which proposed payloads a standby reports as dormant, because its next boot would start them."""

import json

import pytest
from test_ha_supervisors import START, confirmed, host, look, report_of, unit_of

from totemd.errors import OperatorError
from totemd.ha.runner.supervisors import engines

__all__ = ["host"]


def docker_container(host, policy, *, running=False, status=0, stopped_by_hand=False, has_run=True):
    """Write the state of a container without a process, with dockerd's order of the keys."""
    config = {
        "State": {
            "Running": running,
            "Pid": 0,
            "ExitCode": status,
            "Error": "",
            "Health": {"Log": [{"ExitCode": 0, "Output": ""}]},
        },
        "Config": {"Labels": {"note": '"HasBeenManuallyStopped":true "Running":false "ExitCode":0,"Error"'}},
        "Name": "/web",
        "HasBeenStartedBefore": has_run,
        "HasBeenManuallyStopped": stopped_by_hand,
    }
    host_config = {"RestartPolicy": {"Name": policy, "MaximumRetryCount": 0}}
    path = host.container("web")
    path.write_text(json.dumps(config, separators=(",", ":")))
    path.with_name("hostconfig.json").write_text(json.dumps(host_config, separators=(",", ":")))


@pytest.mark.parametrize(
    ("policy", "state", "is_dormant"),
    [
        ("always", {}, True),
        ("always", {"stopped_by_hand": True}, True),
        ("always", {"has_run": False}, False),
        ("unless-stopped", {}, True),
        ("unless-stopped", {"stopped_by_hand": True}, False),
        ("on-failure", {}, False),
        ("on-failure", {"status": 1}, True),
        ("on-failure", {"running": True}, True),
        ("no", {"status": 1}, False),
    ],
)
def test_a_container_is_dormant_if_dockerd_would_start_it(host, policy, state, is_dormant):
    # As after a power cut, no dockerd has corrected the files.
    engines.DOCKER_PID.unlink()
    docker_container(host, policy, **state)
    assert report_of(host.manage(unit_of("docker start web"))).dormant == ("docker:web",) * is_dormant


@pytest.mark.parametrize("engine", [{"Job": (7, "/job/7")}, {"Job": (0, "/"), "ActiveState": "activating"}])
@pytest.mark.parametrize("policy", ["always", "no"])
def test_a_dormant_container_bars_a_start_until_the_boot_has_started_its_engine(host, engine, policy):
    engines.DOCKER_PID.unlink()
    docker_container(host, policy, running=True)
    host.other_units["docker.service"] = engine
    supervised = host.manage(unit_of("docker start web"))
    assert supervised.suspicion().is_absent == (policy == "no")

    host.other_units["docker.service"] = {"Job": (0, "/"), "ActiveState": "failed"}
    look(supervised)
    assert supervised.suspicion().is_absent


def test_a_systemd_that_does_not_answer_is_no_sign_that_the_boot_is_over(host):
    async def refuse(_name):
        raise OSError("no answer")

    engines.DOCKER_PID.unlink()
    docker_container(host, "always", running=True)
    host.properties = refuse
    assert not host.manage(unit_of("docker start web")).suspicion().is_absent


def test_a_running_container_is_dormant_whatever_its_last_stop_was(host):
    docker_container(host, "unless-stopped", running=True, stopped_by_hand=True)
    assert report_of(host.manage(unit_of("docker start web"))).dormant == ("docker:web",)


def test_a_look_that_fails_leaves_a_dormant_container_reported(host, monkeypatch):
    def fail(_claims):
        raise OperatorError("the engine does not answer")

    docker_container(host, "always", running=True)
    supervised = host.manage(unit_of("docker start web"))
    with monkeypatch.context() as patches:
        patches.setattr(engines, "find", fail)
        look(supervised)
    assert report_of(supervised).dormant == ("docker:web",)
    docker_container(host, "no", running=True)
    look(supervised)
    assert report_of(supervised).dormant == ()


@pytest.fixture
def autostart(host, monkeypatch):
    """The guests web and bystander are shut off, and have autostart."""
    directory = host.root / "etc/libvirt/qemu/autostart"
    directory.mkdir(parents=True)
    monkeypatch.setattr(engines, "LIBVIRT_AUTOSTART", directory)
    for name in ("web", "bystander"):
        (directory / f"{name}.xml").symlink_to(host.write(f"etc/libvirt/qemu/{name}.xml", ""))
    return directory


@pytest.mark.parametrize("remedy", ["", "no autostart", "confirmed", "another service's", "active here"])
def test_a_guest_that_is_shut_off_is_dormant_while_its_autostart_has_no_guard(host, autostart, remedy):
    if remedy == "no autostart":
        (autostart / "web.xml").unlink()
    if remedy == "another service's":
        host.manage(unit_of("virsh start web", "other.service"), "libvirt:web", service="other")
    if remedy == "active here":
        host.start = START
    stored = confirmed("libvirt:web") if remedy == "confirmed" else ()
    supervised = host.manage(unit_of("virsh start web"), stored=stored)
    assert report_of(supervised).dormant == (() if remedy else ("libvirt:web",))


@pytest.mark.usefixtures("autostart")
def test_the_autostart_of_a_guest_says_nothing_about_a_container_of_that_name(host):
    assert report_of(host.manage(unit_of("docker start web"))).dormant == ()
