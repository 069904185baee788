"""Backup, restore and recovery on booted hosts: the product's advice, and the commands of docs/disasters.md."""

import json
import re
import shutil
import time
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import HOST_PYTHON, ROOT
from totemd_lab.console import steps

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

PAGE = ROOT / "docs/disasters.md"
NODES = {"hake": "n1", "ling": "n2", "tope": "n3"}
LOGIN = "from totemd.client import api_tokens, blocking; print(blocking.connect().call(api_tokens.authenticate({!r})))"


def type_section(site, title, **more_hosts):
    """Type the commands under one heading of the page, and compare their output."""
    output = ""

    def renamed(text):
        return re.sub("|".join(NODES), lambda name: NODES[name[0]], text)

    for step in steps(PAGE, title):
        host = {**NODES, **more_hosts}[step.host]
        if step.command == "poweroff":
            faults.power_off(site, site.node(host))
            site.wait("n1 misses the node", lambda host=host: host not in ring(site, "n1"))
            continue
        # The service `late` waits for its only allowed node.
        status = "; [ $? = 3 ]" if "restore" in step.command and "--check" not in step.command else ""
        output = site.shell(host, renamed(step.command) + status, output if " join" in step.command else "")
        print(f"{host}# {step.command}\n{output}")
        assert replace(step, shown=list(map(renamed, step.shown))).pattern.match(output + "\n"), step


def ring(site, host):
    status = site.node(host).status()
    return {member["name"]: member["nodeid"] for member in status.get("members", ())}


def recover_as_advised(site, host, command="totemctl why"):
    return site.follow(site.advice(host, command, only="cluster recover")[:1])


def wait_until_read_only(site, host, *reasons):
    def reason():
        return json.loads(site.shell(host, "totemctl files status --json 2>/dev/null", check=False) or "{}").get(
            "reason"
        )

    site.wait(f"the files are read-only: {reasons}", lambda: reason() in reasons)


def roll_back_all(site):
    """Give the nodes disks that were copied seconds apart, the first node's last, and boot them."""
    began, disks = time.monotonic(), {}
    for name in reversed(site.members):
        with faults.paused(site.node(name)):
            disks[name] = site.copy_disk(name)
        time.sleep(4)
    if site.witness:
        # It notices a rollback only after it has heard of a later write, which takes up to about 7 s.
        time.sleep(10)
    for name in site.members:
        site.shell(name, "systemctl stop writer")
    for name, disk in disks.items():
        site.roll_back(name, disk)
    site.give_up_writes(since=began - 5)
    for name in site.members:
        site.node(name).start()


def test_the_survivor_of_three_recovers_as_the_page_says_and_then_everything_is_restored_twice(make_site):
    site = make_site(3)
    secret = json.loads(site.shell("n1", "totemctl token create ci --role viewer --json"))["token"]
    site.shell("n1", "totemctl files put /private/password", "sesame")
    site.shell("n1", "totemctl service add late --address 10.78.0.101/24 --allow n3")
    began = time.monotonic()
    type_section(site, "Take backups")
    assert site.shell("n2", "stat -c %a /root/sea.backup").strip() == "600"
    site.shell("n2", "cp /root/sea.backup /lab/out/")
    backup = site.node("n2").out / "sea.backup"

    def fresh_host():
        name = site.spare()
        shutil.copy(backup, site.node(name).out)
        site.shell(name, "cp /lab/out/sea.backup /root/")
        return name

    assert "already a node" in site.shell("n2", "totemctl cluster restore /root/sea.backup", check=False)
    fresh = fresh_host()
    assert "still answer: n1" in site.shell(fresh, "totemctl cluster restore /root/sea.backup", check=False)
    assert not site.shell(fresh, "find /etc/corosync /var/lib/totemd* -type f 2>/dev/null", check=False)

    site.shell("n1", "totemctl service remove late")
    spare = site.spare()
    type_section(site, "Half of the nodes or more are lost", spare=spare)
    site.assert_healthy(["n1", spare])

    # The old cluster has run on, through a recovery. The first restore is lost as well.
    for name in site.members:
        faults.power_off(site, site.node(name))
    assert "late does not run" in site.shell(fresh, "totemctl cluster restore /root/sea.backup; [ $? = 3 ]")
    assert ring(site, fresh) == {fresh: 4}
    site.wait("the service runs", lambda: site.owners() == [fresh] and site.writes(fresh))
    faults.power_off(site, site.node(fresh))
    site.give_up_writes(since=began)

    fresh, spare, last = fresh_host(), site.spare(), site.spare()
    type_section(site, "All nodes are lost", fresh=fresh, spare=spare)
    site.shell(last, "totemctl cluster join --node-name n1", site.shell(fresh, "totemctl cluster invite"))
    assert ring(site, fresh) == {"n1": 1, "n2": 2, "n3": 3}
    site.assert_healthy([fresh, spare, last])
    assert "10.78.0.101" in site.shell(spare, "ip address")
    assert site.shell(last, "totemctl files get /private/password") == "sesame"
    login = f'{HOST_PYTHON} -c "{LOGIN.format(secret)}" 2>&1'
    assert "the API token is unknown" in site.shell(last, login, check=False)


def test_recovery_is_refused_while_nodes_answer_and_can_be_killed_and_repeated(make_site):
    site = make_site(3)
    with faults.paused(site.node("n2")), faults.paused(site.node("n3")):
        site.wait("n1 is alone", lambda: len(ring(site, "n1")) == 1)
        assert "still answer: n2, n3" in site.shell("n1", "totemctl cluster recover --yes", check=False)
        saved = site.shell("n1", "totemctl cluster backup --stale /root/b && totemctl cluster restore /root/b --check")
        assert "It may lack recent writes" in saved
        assert "name a new file" in site.shell("n1", "totemctl cluster backup --stale /root/b", check=False)
    site.assert_healthy()

    faults.power_off(site, site.node("n1"))
    faults.power_off(site, site.node("n2"))
    site.wait("n3 is alone", lambda: len(ring(site, "n3")) == 1)
    site.give_up_writes(since=time.monotonic() - 10)
    advice = site.advice("n3", only="cluster recover")
    # The command dies of SIGPIPE at its next line of progress.
    for last_line in ("forcing quorum", "removing n1"):
        output = site.shell("n3", f"totemctl cluster recover --yes --powered-off 2>&1 | sed '/{last_line}/q'")
        assert last_line in output
    site.follow(advice[:1])
    site.assert_healthy(["n3"])
    assert "forced" not in site.shell("n3", "totemctl cluster status")


@pytest.mark.gate
def test_all_nodes_are_restored_from_disks_copied_seconds_apart(make_site):
    site = make_site(3)
    roll_back_all(site)
    wait_until_read_only(site, "n2", "damaged")
    recover_as_advised(site, "n2")
    site.assert_healthy()
    type_section(site, "Disks were rolled back")
    site.assert_healthy()


def test_two_of_three_nodes_were_already_replaced(make_site):
    site = make_site(3)
    faults.power_off(site, site.node("n2"))
    faults.power_off(site, site.node("n3"))
    site.wait("n1 is alone", lambda: len(ring(site, "n1")) == 1)
    site.members = ["n1"]
    for name in ("n2", "n3"):
        site.shell("n1", f"totemctl cluster expected {len(site.members)} --yes")
        site.join(site.spare(), via="n1", invite_options=f"--replace {name}")
    wait_until_read_only(site, "n1", "no_majority")
    recover_as_advised(site, "n1")
    site.assert_healthy()


def test_both_nodes_of_a_witness_cluster_are_rolled_back_and_then_one_is_lost_with_the_witness(make_site):
    site = make_site(2, witness=True)
    roll_back_all(site)
    wait_until_read_only(site, "n1", "stale", "damaged")
    recover_as_advised(site, "n1")
    site.assert_healthy()
    site.wait_for_witness("n2")

    faults.power_off(site, site.node(site.witness))
    faults.power_off(site, site.node("n1"))
    site.wait("n2 is alone", lambda: len(ring(site, "n2")) == 1)
    assert "no longer has a witness" in recover_as_advised(site, "n2")
    site.assert_healthy(["n2"])


def test_the_holder_of_the_witnesss_vote_is_lost(make_site):
    site = make_site(2, witness=True)

    def stale_nodes():
        states = {name: site.shell(name, "totemctl cluster witness status", check=False) for name in site.members}
        return [name for name, text in states.items() if "this node is stale" in text]

    began = time.monotonic()
    with faults.link_cut(site, site.node("n1"), site.node("n2")):
        site.wait("one node is stale", stale_nodes)
        (stale,) = stale_nodes()
        (holder,) = set(site.members) - {stale}
        refusal = site.shell(stale, "totemctl cluster recover --yes --powered-off", check=False)
        assert "still in contact with the witness" in refusal
    faults.power_off(site, site.node(stale))
    alone = time.monotonic()
    site.wait("the holder writes alone", lambda: site.writes(holder, alone + 3))
    faults.power_off(site, site.node(holder))
    site.give_up_writes(since=began)
    site.node(stale).start()
    site.members = [stale]
    site.wait("the survivor is stale", stale_nodes)
    assert "taking the witness's vote" in recover_as_advised(site, stale)
    site.assert_healthy([stale])
