"""The commands of the administrator's tutorial of each release, run as printed on three booted hosts."""

import re

import pytest

from totemd_lab.booted import NAMES, BootedCluster
from totemd_lab.console import steps
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]


def job_has_run(host):
    file = host.out / "clock"
    return file.exists() and re.search(r"\d\d:\d\d:\d\d", file.read_text()) is not None


def test_the_tutorial_builds_a_cluster_and_fails_a_job_over(tutorials):
    outputs = {}
    with BootedCluster(NAMES) as cluster:
        hosts = {host.name: host for host in cluster.nodes}
        for host in cluster.nodes:
            host.add_fuse()
        for step in steps(tutorials / "tutorial-admin.md"):
            host, command = hosts[step.host], step.command
            if command == "totemctl cluster join":
                cluster.shell(step.host, command, outputs["totemctl cluster invite"], timeout_s=90)
            elif command.startswith("totemctl lock"):
                cluster.shell(step.host, f"systemd-run --property StandardOutput=file:/lab/out/clock {command}")
                assert wait_until(lambda: job_has_run(hosts["ling"]), 30), host.journal()
            elif command == "totemctl watch":
                assert not job_has_run(hosts["tope"])
                hosts["ling"].kill()
                assert wait_until(lambda: job_has_run(hosts["tope"]), 30), hosts["tope"].journal()
            else:
                (outputs[command],) = cluster.type([step], timeout_s=90)
    assert outputs["cat /etc/totemd/shared/motd"] == "hello\n"
    assert all(name in outputs["totemctl cluster nodes"] for name in NAMES)
    assert "ling" in outputs["totemctl why"]
