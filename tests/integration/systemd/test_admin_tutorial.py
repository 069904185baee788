"""The commands of the administrator's tutorial, run as printed on three booted hosts."""

import re
from contextlib import closing

import pytest

from totemd_lab.booted import ROOT, MachineRoom
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

NAMES = ("hake", "ling", "tope")


def shell(host, command):
    status, output = host.run("sh", "-c", command, timeout_s=90)
    assert status == 0, f"{command}: {status}: {output}\n{host.journal()}"
    return output


def job_has_run(host):
    file = host.out / "clock"
    return file.exists() and re.search(r"\d\d:\d\d:\d\d", file.read_text()) is not None


def test_the_tutorial_builds_a_cluster_and_fails_a_job_over():
    steps = re.findall(rf"^({'|'.join(NAMES)})# (.*)", (ROOT / "docs/tutorial-admin.md").read_text(), re.MULTILINE)
    outputs = {}
    with closing(MachineRoom()) as room:
        hosts = {name: room.power_on(number, 0, {}, ()) for number, name in enumerate(NAMES, 1)}
        for name, host in hosts.items():
            host.add_fuse()
            shell(host, f"hostname {name}; rm -f /etc/corosync/corosync.conf")
        for name, command in steps:
            host = hosts[name]
            if command == "totemctl cluster join":
                (host.out / "ticket").write_text(outputs["totemctl cluster invite"])
                shell(host, f"{command} </lab/out/ticket")
            elif command.startswith("totemctl lock"):
                shell(host, f"systemd-run --property StandardOutput=file:/lab/out/clock {command}")
                assert wait_until(lambda: job_has_run(hosts["ling"]), 30), host.journal()
            elif command == "totemctl watch":
                assert not job_has_run(hosts["tope"])
                hosts["ling"].power_off()
                assert wait_until(lambda: job_has_run(hosts["tope"]), 30), hosts["tope"].journal()
            else:
                outputs[command] = shell(host, command)
    assert outputs["cat /etc/totemd/shared/motd"] == "hello\n"
    assert all(name in outputs["totemctl cluster nodes"] for name in NAMES)
    assert "ling" in outputs["totemctl why"]
