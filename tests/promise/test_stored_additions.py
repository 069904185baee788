"""What 0.3.0 was the first to store opens in the present code: backups, leases, guests, the firewall, the authority.

The released programs write the data, and all nodes are stopped before the version changes.
"""

import json
import os
import signal
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from runners import released_site

from kept_answers import Kept
from managed import check_equal, cluster_with_files, start_all, stop_all, switches
from totemd.client import open_files
from totemd.documents import decode
from totemd.ha.core.model.definitions import Definition
from totemd.record import replace
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, Store, settled, ticket
from totemd_lab.network.reservations import reserve_port
from totemd_lab.places import SLOWNESS, Machine, Namespace, Place, run
from totemd_lab.released import PRESENT, RELEASES, ROOT, SIXTH_RELEASE, Installed
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

LARGE = bytes(range(256)) * 1200
WEB_DEFINITION = "/totemd-services/definitions/web"
LIVE_STATE = ("/totemd-services/owners", "/totemd-services/nodes", "/totemd-services/inquiries")
"""What backups leave out."""


@pytest.fixture
def released(release_with_backups: Installed) -> Installed:
    return release_with_backups


@pytest.fixture
def cluster(released: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    with cluster_with_files(tmp_path_factory.mktemp("n"), released, "hake", "ling") as cluster:
        yield cluster


def on(
    node: LoopbackNode, by: Installed, program: str, *words: object, place: Place | None = None, **env: object
) -> str:
    """Run a program of version `by` with this node's sockets. It must succeed; return its output."""
    env = {"TOTEMD_SOCKET": node.socket, "TOTEMD_FILES_SOCKET": node.store.socket, **env}
    variables = [f"{name}={value}" for name, value in env.items()]
    return run(place or Machine(), ["env", *variables, by.program(program), *map(str, words)]).stdout


def ask(node: LoopbackNode, by: Installed, *words: object, place: Place | None = None) -> Any:
    return json.loads(on(node, by, "totemctl", "--json", *words, place=place))


def tree(replica: Store) -> dict[str, tuple[object, ...]]:
    """All that a backup preserves of each entry."""
    with open_files(replica.socket) as files:
        files.barrier()
        return {
            one.path: (one.kind, one.mode, one.owner, one.group, one.mtime_ns, one.to, one.data)
            for one in files.copy()
            if not one.path.startswith(LIVE_STATE)
        }


def test_a_released_backup_is_restored(cluster: LoopbackCluster, released: Installed, tmp_path: Path) -> None:
    (hake, ling), backup = cluster.nodes, tmp_path / "sea.backup"
    with open_files(hake.store.socket) as files:
        files.set_limits(entries=5000)
        files.make_directory("/web", mode=0o750)
        files.put("/web/größe", LARGE, mode=0o600)
        files.put("/web/empty", b"")
        files.set_rights("/web/empty", mode=0o640, owner="www-data", group="adm")
        files.make_link("/web/link", "empty")
        with files.lock("web") as lock:
            fencing_token = lock.token
    ask(hake, released, "service", "add", "web", "--unit=nginx", "--prefer=ling,hake", "--force", "--no-wait")
    ask(hake, released, "web", "enable", f"--port={reserve_port()}", "--timeout=0")
    tokens = [ask(hake, released, "token", "create", name, "--role=operator")["token"] for name in "ab"]
    ask(hake, released, "token", "revoke", "b")
    with hake.client() as daemon:
        assert daemon.config_propose(daemon.config_show().text + "uidgid {\n    uid: daemon\n}\n").accepted
    settled([hake, ling])
    ask(hake, released, "cluster", "backup", backup)
    assert backup.read_bytes().partition(b"\n")[0].endswith(b" 1"), "the format"
    saved, listed = tree(hake.store), ask(hake, released, "token", "list")
    described = [ask(hake, by, "cluster", "restore", backup, "--check", *hake.files) for by in (released, PRESENT)]
    assert Kept().missing(*described) == []
    stop_all(cluster)

    first, second = cluster.add("a", 5), cluster.add("b", 6)
    for new, old in ((first, ling), (second, hake)):
        new.name, new.python, new.store.python = old.name, PRESENT.python, PRESENT.python
    restore = ["restore", str(backup), "--node-name", first.name, "--address", first.address, *first.files]
    restore += ["--files-socket", str(first.store.socket)]
    assert "Start both daemons" in first.run(*restore, status=3)
    first.start()
    first.store.start()
    assert "The service web does not run" in first.run(*restore, status=3)
    second.join(ticket(first))
    second.store.start()
    settled([first, second])
    check_equal([first.store, second.store])

    assert {member["name"]: member["nodeid"] for member in first.members()} == {"hake": 1, "ling": 2}
    assert "token: 1000\n" in second.config.read_text()
    assert "uid: daemon\n" in second.config.read_text()
    restored = tree(second.store)
    # The restore only marks the definition for the nodes to check.
    *attributes, definition = restored.pop(WEB_DEFINITION)
    *saved_attributes, saved_definition = saved.pop(WEB_DEFINITION)
    assert attributes == saved_attributes
    assert decode(Definition, definition) == replace(decode(Definition, saved_definition), is_unchecked=True)
    assert restored == saved
    assert second.store.status()["limits"]["entries"] == 5000
    with open_files(second.store.socket) as files, files.lock("web") as lock:
        assert lock.token > fencing_token
    assert Kept().missing(listed, ask(second, PRESENT, "token", "list")) == []
    with web_service(tmp_path, second.socket) as web:
        assert [web.ask("GET", "/api/v1/whoami", token).status for token in tokens] == [200, 401]
    services = ask(second, PRESENT, "service", "list")
    assert ([one["name"] for one in services["services"]], services["invalid"]) == (["web"], {})


def test_leased_files_stay_until_their_lease_ends(cluster: LoopbackCluster, released: Installed) -> None:
    """The holders keep running through the upgrade and the downgrade."""

    def leases(replica: Store) -> dict[str, Any]:
        with open_files(replica.socket) as files:
            files.barrier()
            return {one.path: (one.lease, one.data) for one in files.copy() if one.path.startswith("/leased")}

    for _, new, _ in switches(released):
        with open_files(cluster.stores[0].socket) as files, files.lease(120) as outer:
            with files.lock("inner", lease_s=120) as inner:
                for stage in ("flushed", "unflushed"):
                    files.put(f"/leased-outer-{stage}", b"outer", lease=outer)
                    files.put("/draft", LARGE, lease=inner)
                    files.rename("/draft", f"/leased-inner-{stage}")
                    if stage == "flushed":
                        check_equal(cluster.stores)
                before = leases(cluster.stores[1])
                assert [bool(lease) for lease, _ in before.values()] == [True] * 4
                stop_all(cluster, new)

                start_all(cluster, new)
                assert [leases(replica) for replica in cluster.stores] == [before] * 2
                check_equal(cluster.stores)
                inner.renew()
            assert leases(cluster.stores[1]) == {path: one for path, one in before.items() if "outer" in path}
        assert leases(cluster.stores[1]) == {}
    check_equal(cluster.stores)


def pause_guest(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as monitor, monitor.makefile("rb") as replies:
        monitor.connect(str(path))
        replies.readline()
        monitor.sendall(b'{"execute": "stop"}\n')
        assert "return" in json.loads(replies.readline())


@pytest.mark.root
def test_a_guest_resumes_from_the_state_that_the_other_version_saved(
    released: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The test runs the commands of ha-qemu@.service. QEMU is a model."""
    directory = tmp_path_factory.mktemp("q")
    qemu, disk, memory, pid = (directory / name for name in ("qemu-model", "disk", "memory", "pid"))
    # The guest outlives the command that starts it, and must not hold that command's pipes.
    qemu.write_text(f'#!/bin/sh\nexec {sys.executable} {ROOT}/tests/lab/probes/qemu_model.py "$@" >>"$0.log" 2>&1\n')
    qemu.chmod(0o755)
    disk.touch()

    with released_site(directory, released) as site, ExitStack() as opened:
        hake = site.cluster.nodes[0]

        def unit(by: Installed, action: str, **env: object) -> str:
            (service,) = ask(hake, by, "service", "list")["services"]
            env |= {"RUNTIME_DIRECTORY": directory, "TOTEMD_SERVICE": "vm", "TOTEMD_FENCING_TOKEN": service["token"]}
            return on(hake, by, "totemd-services", "qemu", action, "vm", **env)

        def save(by: Installed) -> None:
            assert "vm is saved" in unit(by, "stop", MAINPID=int(pid.read_text()), TOTEMD_MOVING=1)
            pid.unlink()
            memory.unlink()

        def read_memory() -> bytes:
            wait_for("the guest shows its memory", memory.exists, 10)
            return memory.read_bytes()

        def resume(by: Installed) -> None:
            assert "vm has resumed" in unit(by, "start")
            assert read_memory() == booted

        def switch(old: Installed, new: Installed) -> None:
            site.ask(old, "service stop vm")
            site.restart_all(new)
            site.ask(new, "service start vm")

        @opened.callback
        def end_guest() -> None:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int(pid.read_text()), signal.SIGKILL)

        with open_files(hake.store.socket) as files:
            files.make_directory("/guests")
            files.put("/guests/vm.qemu", f"StateDirectory={directory}\n{qemu} {disk} {memory}\n".encode())
        site.ask(released, "service add vm --unit ha-qemu@vm.service --allow hake --grace 60")
        assert "vm boots cold" in unit(released, "start")
        booted = read_memory()
        for old, new, _ in switches(released):
            save(old)
            switch(old, new)
            resume(new)
        if released.is_previous:
            # The package may also be upgraded under a running guest.
            save(PRESENT)
            resume(PRESENT)
        if RELEASES.index(released.commit) >= RELEASES.index(SIXTH_RELEASE):
            # Since 0.5.0, the state says that a person has paused the guest.
            pause_guest(directory / "qmp")
            save(released)
            assert "is still paused" in unit(PRESENT, "start")
            assert not memory.exists()


@pytest.mark.root
def test_a_released_ruleset_stays_in_force(cluster: LoopbackCluster, released: Installed) -> None:
    """The table is loaded into a namespace, which also hides this host's firewall state and its systemd."""
    hake = cluster.nodes[0]
    hidden = [path for path in ("/run", "/var/lib", "/etc/systemd", "/etc/corosync") if Path(path).exists()]
    with closing(Namespace(hidden)) as host:

        def firewall(by: Installed, *words: object) -> Any:
            return ask(hake, by, "firewall", *words, place=host)

        def loaded(by: Installed) -> set[str]:
            """Return the lines of the table that `by` loads on a host that has lost it."""
            run(host, ["nft", "add table inet totemd; delete table inet totemd"])
            firewall(by, "apply")
            return set(run(host, ["nft", "--stateless", "list", "table", "inet", "totemd"]).stdout.splitlines())

        firewall(released, "set", ROOT / "examples/firewall/restricted-ssh.nft")
        firewall(released, "enable", "--timeout=0")
        table, status = loaded(released), firewall(released, "status")
        assert any("policy drop" in line for line in table)
        assert any(str(cluster.port) in line for line in table)
        assert (status["enabled"], status["nodes"][0]["state"]) == (True, "applied")
        stop_all(cluster)

        # Without daemon and store there are only the host's copies of the ruleset and of the cluster's ports.
        assert loaded(PRESENT) >= table
        start_all(cluster, PRESENT)
        assert Kept().missing(status, firewall(PRESENT, "status")) == []
        run(host, ["rm", "-r", "/var/lib/totemd-firewall", "/run/totemd-firewall"])
        assert loaded(PRESENT) >= table


def test_browsers_that_trust_a_released_authority_go_on_working(
    cluster: LoopbackCluster, released: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    (hake, ling), port = cluster.nodes, reserve_port()
    enabled = ask(hake, released, "web", "enable", f"--port={port}", "--name=ui.example.org", "--timeout=0")
    token = ask(hake, released, "token", "create", "alice", "--role=admin")["token"]
    browser = ssl.create_default_context(cadata=enabled["certificate"])
    directories = {node: tmp_path_factory.mktemp("w") for node in cluster.nodes}

    def request(node: LoopbackNode, path: str, secret: str = "", body: str | None = None) -> tuple[int, bytes]:
        with closing(HTTPSConnection(node.address, port, timeout=20 * SLOWNESS, context=browser)) as connection:
            headers = {"Origin": f"https://{node.address}:{port}", "Authorization": f"Bearer {secret}"}
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def is_trusted(node: LoopbackNode) -> bool:
        with suppress(OSError):
            return request(node, "/")[0] == 200
        return False

    def serve(opened: ExitStack, node: LoopbackNode, by: Installed) -> None:
        options = f"--listen={node.address}", f"--port={port}"
        opened.enter_context(web_service(directories[node], node.socket, node.store.socket, by.python, options))
        wait_for(f"the browser trusts {node.name}: see {directories[node]}", lambda: is_trusted(node), 10)

    with ExitStack() as opened:
        serve(opened, hake, released)
        session = json.loads(request(hake, "/login", body=token)[1])["session"]
    stop_all(cluster)

    with ExitStack() as opened:
        # While the store is down, hake has only the certificate that it saved. ling must have one signed.
        serve(opened, hake, PRESENT)
        start_all(cluster, PRESENT)
        serve(opened, ling, PRESENT)
        assert [request(ling, "/api/v1/whoami", secret)[0] for secret in (session, "x")] == [200, 401]
        assert request(ling, "/api/v1/files/private/totemd-web-authority.pem", token)[0] == 403
        again = ask(ling, PRESENT, "web", "enable", "--timeout=0")
    assert (again["changed"], again["authority"], again["fingerprint"]) == (False, "kept", enabled["fingerprint"])
    assert again["links"] == enabled["links"] == [f"https://ui.example.org:{port}/"]
