"""A generated configuration goes through adopt, join, replace, backup and restore, on real daemons."""

import io
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest
from test_adoption import begin, changed_over, code_from, end, is_whole

from generated_configurations import NAMES, generate, load_on_old_host
from totemd.admin.disasters.backup_file import open_backup, write_backup
from totemd.client import open_files
from totemd.record import replace
from totemd_lab.loopback import settled, ticket, wait_writable
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

ON_ONE_MACHINE = {
    "totem.interface.broadcast": None,
    "totem.interface.linknumber": 0,
    "totem.interface.knet_transport": None,
    # The other models need packages that the compiled build lacks.
    "totem.knet_compression_model": "zlib",
    "totem.keyfile": None,
    "totem.key": None,
    "totem.secauth": None,
    "totem.crypto_cipher": None,
    "totem.crypto_hash": None,
    "system.qb_ipc": "no",
    "system.sched_rr": "no",
    "system.priority": None,
    "system.state_dir": None,
    "logging.to_stderr": "yes",
    "logging.to_syslog": "no",
    "logging.logger_subsys.to_syslog": "no",
    "quorum.device": None,
}
REQUIRED_BY_COMMANDS = {
    "totem.cluster_name": "sea",
    "quorum.provider": "corosync_votequorum",
    "logging.logfile": "/var/log/nonexistent/ring.log",
    "logging.logger_subsys.logfile": "/var/log/nonexistent/part.log",
}
CHECKSUM_BYTES = sha256().digest_size
MISSING_USERS = "uidgid {\n    uid: only-on-the-old-host\n    gid: only-on-the-old-host\n}\n"


def adopt(lab, text):
    nodes = [lab.add(name, number) for number, name in enumerate(NAMES, 1)]
    for host in nodes:
        host.config.write_text(text)
        subprocess.run(host.start_command, shell=True, start_new_session=True, check=True)
        host.adopt()
    wait_for("the ring has formed", lambda: all(map(is_whole, nodes)), 20)
    first = begin(nodes[0], "--yes", timeout_s=40)
    code = code_from(first)
    for command in [first, *(begin(host, code, timeout_s=40) for host in nodes[1:])]:
        end(command)
    changed_over(nodes)
    return nodes


def back_up(members, backup):
    for host in members:
        host.store.start()
    wait_writable([host.store for host in members], 60)
    with open_files(members[0].store.socket) as files:
        files.put("/kept", b"content")
    members[0].run("backup", backup, "--files-socket", str(members[0].store.socket))


def add_missing_users(backup):
    """Make the backup look as if the old hosts had users that this machine lacks."""

    def header(manifest):
        write_backup(out := io.BytesIO(), manifest, [], number)
        return out.getvalue()[:-CHECKSUM_BYTES]

    # A new cluster may not have committed its version yet.
    number = int(backup.read_bytes().partition(b"\n")[0].split()[-1])
    with open_backup(backup) as saved:
        manifest = saved.manifest
    entries = backup.read_bytes()[len(header(manifest)) : -CHECKSUM_BYTES]
    data = header(replace(manifest, configuration=manifest.configuration + MISSING_USERS)) + entries
    backup.write_bytes(data + sha256(data).digest())


def restore(host, backup):
    command = ["restore", backup, "--node-name", host.name, "--address", host.address, *host.files]
    command += ["--files-socket", str(host.store.socket)]
    assert host.ask(*command, "--check")["obstacle"] is None
    assert 'no user "only-on-the-old-host"' in host.run(*command, status=3)
    host.start()
    host.store.start()
    host.run(*command)


@pytest.mark.parametrize("seed", range(6))
def test_every_way_to_become_a_node_takes_it(lab, tmp_path, seed):
    ring = {
        "totem.transport": ("udpu", "knet", "udp")[seed % 3],
        "totem.interface.mcastport": lab.port,
        "totem.join_port": lab.port,
    }
    text = generate(seed, ON_ONE_MACHINE | REQUIRED_BY_COMMANDS | ring, with_extremes=False)
    hake, ling, tope = adopt(lab, text)
    with hake.client() as daemon:
        refusal = daemon.config_propose(daemon.config_show().text + MISSING_USERS)
    assert not refusal.accepted
    assert 'no user "only-on-the-old-host"' in refusal.explained()
    settled([hake, ling, tope])

    tope.stop()
    wait_for("tope has left", lambda: len(hake.members()) == 2, 20)
    spare = lab.add("spare", 4)
    spare.name = tope.name
    spare.join(ticket(hake, "--replace", tope.name))
    settled([hake, ling, spare])
    access = load_on_old_host(spare.config.read_text() + MISSING_USERS).access

    backup = str(tmp_path / "sea.backup")
    back_up([hake, ling, spare], backup)
    assert "already a node" in hake.ask("restore", backup, "--check", *hake.files)["obstacle"]
    lab.close()
    add_missing_users(Path(backup))

    fresh = lab.add("fresh", 5)
    fresh.name = hake.name
    restore(fresh, backup)
    with open_files(fresh.store.socket) as files:
        assert files.get("/kept").data == b"content"
    late = lab.add("late", 6)
    late.join(ticket(fresh))
    settled([fresh, late])
    assert load_on_old_host(late.config.read_text()).access == access
