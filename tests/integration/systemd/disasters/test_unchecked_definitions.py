"""Definitions that arrive by import or restore wait while a node objects to them (OWN-44)."""

import json
import shutil

import pytest

from totemd_lab import faults
from totemd_lab.disasters.site import FLOATING_ADDRESS

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

SLEEPER = "[Service]\nExecStart=sleep 1000\n"
TAKEN = "10.78.0.150"


def install(site, host, unit, text=SLEEPER):
    site.shell(host, f"cat >/etc/systemd/system/{unit}.service; systemctl daemon-reload", text)


def status(site, host, name):
    found = json.loads(site.shell(host, "totemctl service status --json 2>/dev/null; true"))
    return next((one["state"], one["reason"]) for one in found["services"] if one["name"] == name)


def wait_for_state(site, host, name, state, words=""):
    def is_reached():
        found, reason = status(site, host, name)
        return found == state and words in reason

    site.wait(f"{name} is {state}: {words}", is_reached)


def is_untouched(site, host, unit):
    shown = site.shell(host, f"systemctl show -p ActiveState -p DropInPaths {unit}")
    return "ActiveState=active" in shown and f"{unit}.service.d" not in shown


def change_address(site, host, verb):
    link = site.shell(host, "ip -o -4 address show to 10.78.0.0/24").split()[1]
    site.shell(host, f"ip address {verb} {TAKEN}/24 dev {link}")


def import_definitions(site, host, **resources):
    directory = "/root/tree/totemd-services/definitions"
    site.shell(host, f"rm -rf /root/tree; mkdir -p {directory}")
    for name, parts in resources.items():
        site.shell(host, f"cat >{directory}/{name}", json.dumps({"resources": parts}))
    site.shell(host, "totemctl files import /root/tree --replace")


def test_imported_and_restored_services_wait_while_a_node_objects(make_site):
    site = make_site(2)
    stranger = site.spare()
    change_address(site, stranger, "add")
    for host in site.members:
        for unit in ("dropbear", "sshd", "door"):
            install(site, host, unit)
        site.shell(host, "systemctl start dropbear")

    site.shell("n1", "totemctl service remove app")
    own = ["10.78.0.151/24"]
    import_definitions(
        site, "n1", login={"units": ["dropbear.service"]}, taken={"addresses": [f"{TAKEN}/24"]}, fine={"addresses": own}
    )
    wait_for_state(site, "n1", "fine", "running")
    assert all(is_untouched(site, host, "dropbear") for host in site.members)
    wait_for_state(site, "n1", "login", "waiting", "ssh would stop")
    wait_for_state(site, "n1", "taken", "waiting", "already in use")
    why = site.shell("n2", "totemctl why 2>&1; true")
    print(why)
    assert "totemctl service acknowledge login vital:dropbear.service" in why
    assert not any(TAKEN in site.shell(host, "ip address") for host in site.members)

    # A service that waits can be removed, and one that runs does not get the address either.
    site.shell("n1", "totemctl service remove taken")
    import_definitions(site, "n1", fine={"addresses": ["198.51.100.1/24"]})
    wait_for_state(site, "n1", "fine", "running", "198.51.100.1")
    assert any("10.78.0.151/" in site.shell(host, "ip address") for host in site.members)
    wider = json.dumps({"resources": {"addresses": [*own, f"{TAKEN}/24"]}})
    site.shell("n1", "totemctl files put /totemd-services/definitions/fine", wider)
    wait_for_state(site, "n1", "fine", "running", "already in use")
    assert not any(TAKEN in site.shell(host, "ip address") for host in site.members)
    change_address(site, stranger, "delete")
    site.wait("the address is added", lambda: any(TAKEN in site.shell(host, "ip address") for host in site.members))

    site.shell("n1", f"totemctl service add app --unit app.service --address {FLOATING_ADDRESS}/24")
    site.shell("n1", "totemctl service add forced --unit sshd.service --force")
    site.shell("n1", "totemctl service add door --unit door.service")
    site.shell("n1", "totemctl cluster backup /root/b; cp /root/b /lab/out/")
    fresh = site.spare()
    shutil.copy(site.node("n1").out / "b", site.node(fresh).out)
    for host in site.members:
        faults.power_off(site, site.node(host))
    change_address(site, stranger, "add")
    for unit in ("dropbear", "sshd"):
        install(site, fresh, unit)
    install(site, fresh, "door", f"[Unit]\nBefore=network.target\n{SLEEPER}")
    site.shell(fresh, "systemctl start dropbear door; cp /lab/out/b /root/")
    output = site.shell(fresh, "totemctl cluster restore /root/b 2>&1; [ $? = 3 ]")
    print(output)
    assert "the network would stop" in output
    assert site.owners() == [fresh]
    assert status(site, fresh, "forced")[0] == "running"
    wait_for_state(site, fresh, "login", "waiting", "ssh would stop")
    wait_for_state(site, fresh, "fine", "waiting", "already in use")
    assert is_untouched(site, fresh, "dropbear")
    assert is_untouched(site, fresh, "door")

    site.shell(fresh, "totemctl service acknowledge door vital:door.service")
    change_address(site, stranger, "delete")
    for name in ("door", "fine"):
        wait_for_state(site, fresh, name, "running")
    assert not is_untouched(site, fresh, "door")
