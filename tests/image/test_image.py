"""The container image, run as the manual says."""

import json
import os
import re
import shlex
import time

import pytest

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.constraints import assert_locked
from totemd_lab.image_hosts import ROOT
from totemd_lab.page import LOOK
from totemd_lab.waiting import wait_for

# The first test's time includes the compilation.
pytestmark = [pytest.mark.root, pytest.mark.installs, pytest.mark.timeout(2400)]

MANUAL = ROOT / "docs/container-image.md"
RUN = "docker run --network host --volume /srv/sea/conf:/etc/corosync --volume /srv/sea/state:/var/lib/totemd"
DIRECTORIES = "install -d -o {} -g 0 /srv/sea/conf /srv/sea/state /srv/sea/files"
READ_ONLY = "--read-only --tmpfs /run/totemd:mode=775 --shm-size 64m"
FILES_VOLUME = "--volume /srv/sea/files:/var/lib/totemd-files"
DAEMON, STORE, WEB = "bin/totemd --whole-node", "bin/totemd-files serve", "bin/totemctl web serve"


def ctl(host, words, given=""):
    return host.shell(f"docker exec -i sea totemctl {words}", given)


def succeeds(host, script):
    return host.attempt(script).returncode == 0


def is_healthy(host):
    return succeeds(host, "docker healthcheck run sea")


def state(host, field):
    return host.shell(f"docker inspect --format '{{{{.State.{field}}}}}' sea").strip()


def log(host):
    return host.shell("docker logs sea 2>&1")


def pids(host, program):
    return host.attempt(f"pgrep -f '^[^ ]*python[^ ]* (-I )?/opt/totemd/{program}'").stdout.split()


def wait(what, condition):
    wait_for(what, condition, poll_s=0.5)


def wait_for_replicas(hosts):
    """Wait until these hosts' stores are the replicas that count."""

    def is_complete(host):
        done = host.attempt("docker exec sea totemctl files status --json")
        status = json.loads(done.stdout or "{}")
        return status.get("writable") and sum(copy["here"] for copy in status["copies"]) == len(hosts)

    for host in hosts:
        wait(f"a writable store on {host.name}", lambda host=host: is_complete(host))


def wait_for_web(host):
    wait(f"the web UI on {host.name}", lambda: succeeds(host, "docker exec sea totemctl web login"))


def check_page(host, text):
    wait_for_web(host)
    link = json.loads(ctl(host, "web login --json"))["link"]
    look = f"docker exec sea python3 -c {shlex.quote(LOOK)} '{link}'"
    wait(f"'{text}' on the page", lambda: text in host.attempt(look).stdout)


def form_cluster(hosts, image, options=("", "", "")):
    """Type the lines of 0.5.0's manual."""
    first = hosts[0]
    for host, option in zip(hosts, options, strict=True):
        host.shell(DIRECTORIES.format(12345 if "--user" in option else 15405))
        if host is first:
            host.shell(f"{RUN} {option} --rm --entrypoint totemctl {image} cluster create sea")
        else:
            ticket = ctl(first, "cluster invite").split()[0]
            host.shell(f"{RUN} {option} --rm -i --entrypoint totemctl {image} cluster join --no-start", f"{ticket}\n")
        host.shell(f"{RUN} {option} --detach --name sea {image}")
        wait(f"quorum on {host.name}", lambda host=host: succeeds(host, "docker exec sea totemctl status"))


def configure_by_hand(hosts):
    members = [Member(nodeid, f"10.78.0.{nodeid}") for nodeid in range(1, len(hosts) + 1)]
    text = corosync_conf(members, RingSettings(mcast_address=None), "/var/lib/totemd", "")
    for host in hosts:
        host.shell("mkdir /srv/conf; cat >/srv/conf/corosync.conf", text)
    return "docker run --network host --volume /srv/conf:/etc/corosync:ro --detach --name sea"


def test_files_and_the_web_ui_outlast_a_restart_and_new_containers(hosts, image):
    options = ("", READ_ONLY, f"--user 12345:0 {FILES_VOLUME}")
    form_cluster(hosts, image, options)
    first, second, third = hosts
    for host in hosts:
        host.shell("docker exec --detach sea totemd-files serve")
    wait_for_replicas(hosts)
    ctl(first, "files put /before -", "kept")

    for host in hosts:
        host.shell("docker restart sea")
    wait_for_replicas(hosts)
    assert [ctl(host, "files get /before") for host in hosts] == ["kept"] * 3
    assert not any(pids(host, WEB) for host in hosts)

    assert {node["state"] for node in json.loads(ctl(second, "web enable --json"))["nodes"]} == {"ready"}
    token = ctl(second, "web token")
    assert token
    ctl(third, "cluster rotate-key")
    for host in hosts:
        host.shell("docker stop sea")
        assert state(host, "ExitCode") == "0"
        last_run = log(host).rpartition("starting the store")[2]
        assert last_run.index("stopping the store") < last_run.index("received SIGTERM")
        host.shell("docker rm --volumes sea")
    for host, option in zip(hosts, options, strict=True):
        host.shell(f"{RUN} {option} --detach --name sea {image}")
    wait_for_replicas(hosts)
    assert [ctl(host, "files get /before") for host in hosts] == ["kept"] * 3
    assert third.shell("ls /srv/sea/files/files.sqlite")
    assert second.shell("ls /srv/sea/state/web/metrics_token.sha256")
    for host in hosts:
        wait_for_web(host)
        assert is_healthy(host)

    third.shell("docker kill sea; docker start sea")
    wait_for_replicas(hosts)
    assert ctl(third, "files get /before") == "kept"
    ctl(first, "web disable")
    for host in hosts:
        wait("the end of the web UI", lambda host=host: not pids(host, WEB))
        assert is_healthy(host)


def test_the_manual_sets_up_a_cluster_in_running_containers(hosts, image):
    block = MANUAL.read_text().split("```")[1].replace("totemd:VERSION", image)
    lines = [line.partition("#")[0].strip() for line in block.strip().splitlines()]
    _, *prepare, create, invite, join = lines
    first, second, idle = hosts
    for host in hosts:
        host.shell("\n".join(prepare))
    wait("the hint", lambda: "waiting for /etc/corosync/corosync.conf" in log(idle))
    assert not is_healthy(idle)
    idle.shell("docker stop sea")
    assert state(idle, "ExitCode") == "0"

    assert "systemctl" not in first.shell(create)
    wait_for_replicas([first])
    ctl(first, "files put /first -", "one")
    ticket = first.shell(invite).split()[0]
    second.shell(join.replace("-it", "-i"), f"{ticket}\n")
    assert ctl(second, "files get /first") == "one"
    assert is_healthy(second)
    ctl(first, "cluster backup /var/lib/totemd/sea.backup")
    backup = first.shell("base64 /srv/sea/state/sea.backup")
    assert json.loads(ctl(second, "cluster leave --json"))["ended"]
    for host in (second, first):
        host.shell("ip link set eth0 down")

    idle.shell("base64 -d >/srv/sea/state/sea.backup; docker start sea", backup)
    ctl(idle, "cluster restore /var/lib/totemd/sea.backup")
    assert ctl(idle, "files get /first") == "one"


def test_a_plain_ring_runs_only_what_was_asked_for(hosts, image):
    run = configure_by_hand(hosts)
    first, second, third = hosts
    first.shell(f"{run} {image}")
    second.shell(f"{run} --env TOTEMD_SOCKET=/var/lib/totemd/run/totemd.sock {image} --run-dir /var/lib/totemd/run")
    third.shell(f"{run} --init --user 54321:0 {image}")
    for host in hosts:
        wait("the ring", lambda host=host: "3 of 3" in host.attempt("docker exec sea totemctl cluster status").stdout)
        assert is_healthy(host)
        assert not pids(host, STORE)
    ctl(second, "cpg send chat hello")
    pythons = first.shell("docker exec sea find /usr/bin /usr/local /opt -name 'python3*' -prune").split()
    assert sorted(pythons) == ["/opt/totemd/bin/python3", "/opt/totemd/lib/python3.15"]
    assert_locked(first.shell("docker exec sea sh -c 'ls /opt/totemd/lib/*/site-packages'"))
    assert ("(compiled)" in first.shell(f"{RUN.partition(' --volume')[0]} --rm {image} --version")) == (
        os.environ.get("COMPILE") != "0"
    )

    for host in hosts:
        host.shell("docker exec --detach sea totemd-files serve")
    first.shell("docker exec --detach sea totemctl web serve")
    third.shell("docker exec --detach sea totemctl web serve --port 8123")
    first.shell("docker exec --detach sea totemctl alerts follow --here --state-dir /var/lib/totemd")
    wait_for_replicas(hosts)
    assert pids(first, "bin/totemctl alerts follow")
    check_page(first, "3 of 3 nodes are in the ring")
    third.shell("docker restart sea")
    check_page(third, "3 of 3 nodes are in the ring")
    assert ":8123/" in ctl(third, "web login")
    wait_for_replicas(hosts)

    for host, nodeid in ((third, 3), (second, 2)):
        host.shell(f"kill -KILL {pids(host, DAEMON)[-1]}")
        wait("the container's end", lambda host=host: state(host, "Running") == "false")
        assert state(host, "ExitCode") == "137"
        wait("the last will", lambda nodeid=nodeid: f"; crashed: {nodeid}" in log(first))
    wait("the loss of quorum", lambda: first.attempt("docker exec sea totemctl status").returncode == 2)
    assert is_healthy(first)
    advice = first.attempt("docker exec sea sh -c 'totemctl why; totemctl health; totemctl doctor' 2>&1").stdout
    assert "docker logs CONTAINER" in advice
    assert not re.search("systemctl|journalctl", advice), advice


def test_a_program_that_fails_makes_the_container_unhealthy_but_keeps_its_vote(hosts, image):
    host = hosts[0]
    run = configure_by_hand([host])
    host.shell(f"{DIRECTORIES.format(15405)}; {run} {FILES_VOLUME} {image}; docker exec sea totemctl web serve")
    wait_for_replicas([host])
    wait_for_web(host)
    daemon = pids(host, DAEMON)
    for program in (DAEMON, STORE, WEB):
        (pid,) = pids(host, program)
        host.shell(f"kill -STOP {pid}")
        assert not is_healthy(host)
        host.shell(f"kill -CONT {pid}")
        wait("health", lambda: is_healthy(host))

    host.shell(f"kill -KILL {pids(host, STORE)[0]}")
    wait("the log's line", lambda: "the store has ended with status 137" in log(host))
    wait_for_replicas([host])
    assert not is_healthy(host)
    # New options end that minute early.
    host.shell("docker exec sea totemd-files serve --socket /run/totemd/totemd.sock")
    wait("health", lambda: is_healthy(host))
    ctl(host, "web serve --certificate /missing.pem")
    wait("the log's line", lambda: "the web UI has ended with status 1" in log(host))
    assert not is_healthy(host)
    host.shell("docker exec sea rm /run/totemd-web/arguments")
    wait("health", lambda: is_healthy(host))
    assert pids(host, DAEMON) == daemon
    # Another user's command does not pass to the entry point.
    host.attempt("docker exec --user 54321:0 sea timeout 5 totemctl web serve --certificate /missing.pem")
    assert not succeeds(host, "docker exec sea test -e /run/totemd-web/arguments")

    host.shell(f"kill -STOP {pids(host, STORE)[0]}")
    began = time.monotonic()
    host.shell("docker stop sea")
    assert time.monotonic() - began < 10
    assert state(host, "ExitCode") == "0"


def test_the_volumes_of_the_previous_release_open(hosts, image, released_image):
    options = (FILES_VOLUME, FILES_VOLUME, "")
    form_cluster(hosts, released_image, options)
    wait_for_replicas(hosts)
    ctl(hosts[0], "files put /old -", "from the previous release")
    for host in hosts:
        host.shell("docker stop sea")
    # Each node runs alone, so that it cannot fetch the file from another.
    for host, option in zip(hosts, options, strict=True):
        host.shell(f"docker rm --volumes sea; {RUN} {option} --detach --name sea {image}")
        wait("health", lambda host=host: is_healthy(host))
        assert ctl(host, "files get --stale /old") == "from the previous release"
        host.shell("docker stop sea")
    for host in hosts:
        host.shell("docker start sea")
    wait_for_replicas(hosts)
