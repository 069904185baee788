"""A host shuts down while containers and guests run in scopes of their own, which systemd would stop at once."""

import re
from contextlib import ExitStack

import pytest

from totemd_lab.booted import WORK_TREE, supervisors
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.debian import DebianServers
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.debian13, pytest.mark.timeout(600)]

# Without $INVOCATION_ID, podman gives conmon a scope too.
UNIT = """\
[Unit]
After=docker.service libvirtd.service
[Service]
Type=oneshot
RemainAfterExit=yes
UnsetEnvironment=INVOCATION_ID
ExecStart={start}
ExecStop=-sh -c 'sleep 3; {probe} && echo "found %N running"'
ExecStop=-{stop}
"""
IDLES = f"{supervisors.IMAGE} /bin/sleep 7000"


def add(site, engine, name, **commands):
    site.node("hake").write(f"/etc/systemd/system/{name}.service", UNIT.format(**commands))
    options = f"--payload {engine}:{name} --allow hake --watchdog 10"
    site.shell("hake", f"totemctl service add {name} --unit {name}.service {options}")


def add_container(site, engine, name, options="", probe=""):
    site.shell("hake", f"{engine} create --init --network host --name {name} {options} {IDLES}")
    probe = probe or f"{engine} exec {name} /bin/true"
    add(site, engine, name, start=f"{engine} start {name}", probe=probe, stop=f"{engine} stop {name}")


def shut_down(site):
    """Return the units whose stop commands have found their payload running."""
    site.poweroff({"hake": 0})
    return set(re.findall(r"found (\w+) running", site.node("hake").last_journal))


@pytest.fixture(scope="module")
def module_site(request):
    require(request.node)
    with ExitStack() as stack:
        site = DebianServers(stack, WORK_TREE, ["networkd"] * 3)
        hake = site.node("hake")
        Watchdog(stack, hake)
        supervisors.install_docker(hake)
        supervisors.install_podman(hake)
        supervisors.import_image(hake, "podman")
        supervisors.install_libvirt(hake)
        supervisors.give_guests_scopes(hake)
        hake.must("systemctl", "disable", "--now", "libvirt-guests", "virt-guest-shutdown.target")
        site.shell("hake", "totemctl files wait")
        for name in ("mail", "other"):
            hake.write(f"/srv/{name}.xml", supervisors.domain_xml(name))
            hake.must("virsh", "define", f"/srv/{name}.xml")
        probe = "virsh list --name | grep -qx mail"
        add(site, "libvirt", "mail", start="virsh start mail", probe=probe, stop="virsh destroy mail")
        add_container(site, "podman", "wiki", probe="podman ps | grep -qw wiki")
        # This stop command also needs a new scope.
        backup = f"docker run --rm --network host {supervisors.IMAGE} /bin/true"
        add_container(site, "docker", "blog", probe=f"docker exec blog /bin/true && timeout 20 {backup}")
        yield site


@pytest.fixture
def site(module_site):
    site = module_site
    hake = site.node("hake")
    if not hake.running():
        hake.start()
        site.wait_for_runner("hake")
    units = ("mail", "wiki", "blog")
    site.wait("the units are up", lambda: all(hake.property(unit, "ActiveState") == "active" for unit in units), 60)
    return site


@pytest.mark.parametrize("has_libvirt_guests", [False, True])
def test_a_shutdown_leaves_each_payload_to_its_service_and_ends_the_others_as_usual(site, has_libvirt_guests):
    hake = site.node("hake")
    hake.write("/etc/default/libvirt-guests", "ON_SHUTDOWN=suspend\n")
    if has_libvirt_guests:
        hake.must("systemctl", "start", "libvirt-guests")
    hake.must("virsh", "start", "other")
    # Started from the lab's shell, crun takes the container out of its scope.
    as_unit = "systemd-run --quiet --wait --property=UnsetEnvironment=INVOCATION_ID"
    site.shell("hake", f"{as_unit} podman run -d --replace --name other --init --network host {IDLES}")
    bystander = site.shell("hake", "podman inspect --format '{{.Id}}' other").split()[-1]
    scopes = site.shell("hake", "systemctl list-units --type=scope --full")
    assert re.search(r"machine-qemu\S+mail\.scope", scopes)
    assert f"libpod-{bystander}.scope" in scopes

    assert shut_down(site) == {"mail", "wiki", "blog"}
    assert f"libpod-{bystander}.scope: Deactivated successfully" in hake.last_journal
    assert re.search(r"machine-qemu\S+other\.scope: Deactivated successfully", hake.last_journal)
    assert set(re.findall(r"Suspending (\w+):", hake.last_journal)) == ({"other"} if has_libvirt_guests else set())


def test_a_docker_container_in_another_slice_is_left_to_its_service_too(site):
    site.shell("hake", f"docker run -d --init --network host --cgroup-parent apps.slice {IDLES}")
    add_container(site, "docker", "shop", "--cgroup-parent apps.slice")
    is_ordered = "systemctl show 'docker-*.scope' --property=Before | grep totemd-services-shutdown"
    site.wait("the runner has seen the slice", lambda: site.shell("hake", is_ordered, check=False), 30)
    assert site.shell("hake", is_ordered).count("Before=") == 1
    assert shut_down(site) == {"mail", "wiki", "blog", "shop"}


def test_the_order_ends_with_the_last_guard_and_hold(site):
    search = "find /etc/systemd/system -name '*.scope.d'"
    assert site.shell("hake", search)
    for name in ("mail", "wiki", "blog", "shop"):
        site.shell("hake", f"totemctl service remove {name}", check=False)
    site.wait("the guards are gone", lambda: not site.shell("hake", "find /etc/systemd -name zz-totemd-service.conf"))
    site.shell("hake", "rm /etc/systemd/system/*.d/zz-totemd-hold.*.conf")
    site.install_units({"last.service": "[Service]\nExecStart=sleep infinity\n"})
    site.shell("hake", "totemctl service add last --unit last.service && totemctl service remove last")
    site.wait("the drop-ins are gone", lambda: not site.shell("hake", search), 60)
