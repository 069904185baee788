"""Which containers and guests belong to a unit, and what the real guard script and the runner do about them."""

import json
import mmap
import os
import shlex
import socket
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from unit_models import make_unit

from totemd.cli.cluster import guards as join_guards
from totemd.cli.cluster.guards import GuardedService, GuardList
from totemd.documents import encode
from totemd.ha import holds, host_files
from totemd.ha.agents import resource as agents
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR
from totemd.ha.core.model.payload_names import PayloadName, parse_valid
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import cgroups, escapes
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.supervisors import engines, guards, migrations, podman_store, state_files, uses, watch
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ownership.rules import Contender, OwnerRecord, Terms, UnitPayload
from totemd.record import replace

UNIT = "app.service"
SECOND = "second.service"
SCRIPT = guards.script()
ONESHOT = {"Type": "oneshot", "RemainAfterExit": True}
PODMAN = """\
case $* in
start*) ;;
*name=^web$) echo a1 ;;
*working_dir*project=shop*service=db) echo c3 ;;
*name=* | *label=*) ;;
*) printf 'a1\\nb2\\nc3\\n' ;;
esac"""


def unit_of(command, name=UNIT, **properties):
    properties["ExecStart"] = command
    for key in properties.keys() & {"ExecStart", "ExecStartPre", "ExecStop"}:
        words = shlex.split(properties[key])
        properties[key] = [(words[0], words)]
    unit = make_unit(name, **properties)
    unit.handover = None
    trio.run(escapes.examine, [unit])
    return unit


def id_of(container):
    return container.encode().hex().ljust(64, "0")


def scope_with(*units):
    scope = Scope()
    for unit in units:
        scope.members[unit.name] = Member(unit, "", Role.WORKER)
        scope.start_order.append(unit.name)
    return scope


class Host:
    """A directory with a host's files, and with scripts in place of its programs."""

    def __init__(self, root):
        self.root = root
        self.program("systemctl", "echo inactive")
        self.processes = {}
        """By a pid that Linux never gives out, its container."""
        self.is_up = False
        """Whether the service's units are."""

    def run(self, name, labels=None):
        pid = 2**23 + len(self.processes)
        self.processes[pid] = name
        return self.container(name, labels, pid=pid)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text=""):
        self.write(f"bin/{name}", f'#!/bin/sh\necho "$*" >>{self.root}/{name}.log\n{text}\n').chmod(0o755)

    def calls(self, name):
        return (self.root / f"{name}.log").read_text().splitlines()

    def container(self, name, labels=None, *, running=True, root="var/lib/docker", pid=0):
        labels = {"project.working_dir": "/srv", **labels} if labels else {}
        config = {
            "State": {"Running": running, "Pid": pid},
            "Config": {"Labels": {f"com.docker.compose.{key}": str(text) for key, text in labels.items()}},
            "Name": f"/{name}",
            "Driver": "overlay2",
            "HasBeenStartedBefore": True,
        }
        text = json.dumps(config, separators=(",", ":")).replace("&", "\\u0026")
        return self.write(f"{root}/containers/{id_of(name)}/config.v2.json", text)

    def manage(self, unit, *named, service="app", beside=(), **stored):
        for one in (unit, *beside):
            host_files.update(host_files.guard_path(one.name), host_files.guard_text(service, one.name, watched=True))
        supervised = watch.Supervised(lambda _: self.is_up, lambda: None)
        supervised.name(map(PayloadName.parse, named))
        definition = Definition(Resources((unit.name,)), payloads=named)
        supervised.recall(OwnerRecord(Contender(), Terms(), pinned_to=1, **stored), definition, 1)
        supervised.follow(scope_with(unit, *beside))
        trio.run(supervised.guard)
        return supervised

    def own_web(self):
        return self.manage(unit_of("docker start web"), "docker:web")

    def start_unit(self, name):
        """Run the last command of a supervisor's drop-in."""
        line = host_files.supervisor_drop_in(name).read_text().splitlines()[-1]
        return subprocess.run(shlex.split(line.partition("=")[2]), check=False).returncode

    def skipped_by_docker(self):
        assert self.start_unit("docker.service") == 0
        configs = [json.loads(file.read_text()) for file in self.root.rglob("config.v2.json")]
        return {config["Name"][1:] for config in configs if not config.get("HasBeenStartedBefore")}


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    for module, names in (
        (host_files, "RUN UNITS CLAIMS LIBVIRT_HOOK"),
        (engines, "DOCKER_PID LIBVIRT_RUN LIBVIRT_SAVES"),
        (podman_store, "SETTINGS DEFAULT_SETTINGS GRAPH_ROOT RUN_ROOT RUNC CRUN"),
    ):
        for name in names.split():
            monkeypatch.setattr(module, name, tmp_path / getattr(module, name).relative_to("/"))
    for directory in (host_files.RUN, host_files.UNITS, host_files.CLAIMS.parents[1]):
        directory.mkdir(parents=True)
    script = SCRIPT.replace("/etc/", f"{tmp_path}/etc/").replace("/var/", f"{tmp_path}/var/")
    monkeypatch.setattr(guards, "script", lambda: script)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    monkeypatch.setitem(engines.programs._ENVIRONMENT, "PATH", os.environ["PATH"])
    for name in ("docker", "podman", "virsh"):
        host.program(name)
    host.write("run/docker.pid", str(os.getpid()))
    engines._docker_roots.cache_clear()
    text_of = engines.text_of

    def cgroup_or_text(path):
        cgroups = {f"/proc/{pid}/cgroup": id_of(name) for pid, name in host.processes.items()}
        return cgroups.get(path) or text_of(path)

    monkeypatch.setattr(engines, "text_of", cgroup_or_text)
    monkeypatch.setattr(cgroups, "root", lambda: str(tmp_path / "cgroup"))
    monkeypatch.setattr(uses, "SOCKETS", {str(tmp_path / "docker.sock"): "docker"})
    return host


def examine(supervised):
    """Return what the report then says about the units' use of an engine."""
    trio.run(supervised.examine, Mock(is_active=True, unit_states={}))
    units = [supervised.describe(ManagedUnit(name)) for name in (UNIT, SECOND)]
    assert all(unit.may_return == bool(unit.engine_use) for unit in units)
    return {unit.name: unit.engine_use for unit in units if unit.may_return}


def claims():
    return {unit: sorted(map(str, names)) for unit, names in guards.read_claims().items()}


# Evidence


@pytest.mark.parametrize(
    ("command", "properties", "suggested"),
    [
        ("docker start -a web", {}, ["docker:web"]),
        ("/usr/bin/podman run -d -e PASSWORD=secret --name=db app", {}, ["podman:db"]),
        ("podman run --cgroups=split --restart always --name db app", {}, ["podman:db"]),
        ("podman --remote run --cgroups=split app", {}, []),
        ("docker compose -p shop up -d", {}, ["compose:shop"]),
        ("docker-compose -f /srv/Blog/compose.yaml up", {}, ["compose:blog"]),
        ("sh -c '$(which docker-compose) up'", {"WorkingDirectory": "/srv/wiki"}, ["compose:wiki"]),
        ("sh -c 'virsh start mail; virsh start $NEXT'", {}, ["libvirt:mail"]),
        ("virsh create /etc/mail.xml", {}, []),
        ("sleep infinity", {"ExecStartPre": "docker start db"}, ["docker:db"]),
        ("make up", {"Requires": ["docker.service"]}, []),
    ],
)
def test_a_unit_that_evidently_uses_an_engine_gets_a_suggestion_and_no_claim(host, command, properties, suggested):
    unit = unit_of(command, **properties)
    assert list(map(str, uses.evident_use(unit).suggestions)) == suggested
    plain = unit_of("sleep infinity", SECOND)
    (text,) = examine(host.manage(unit, beside=[plain])).values()
    assert watch.Preview(scope_with(unit, plain), ()).unnamed == {UNIT: text}
    assert text.count("--payload") == len(suggested)
    assert "secret" not in text
    assert not claims()


@pytest.mark.parametrize(
    ("command", "properties"),
    [
        ("sleep infinity", {"User": "nobody", "NoNewPrivileges": True}),
        ("iptables-restore /etc/rules", {"After": ["docker.service"], **ONESHOT}),
        ("sh -c 'docker ps | grep up; podman create app'", {}),
        ("backup /var/lib/docker /run/backup", {}),
        ("podman run --name web --replace --rm --cgroups=split --restart=no app", {}),
        ("podman run --name ha-web app", {"name": "ha-podman@web.service"}),
    ],
)
def test_any_other_unit_keeps_its_takeover_whatever_starts_beside_it(host, command, properties):
    unit = unit_of(command, **properties)
    supervised = host.manage(unit)
    host.is_up = True
    host.run("web")
    examine(supervised)
    assert not supervised.describe(ManagedUnit(unit.name)).may_return
    trio.run(supervised.tracker.stop, unit.name, 0)
    assert not (host.root / "docker.log").exists()


def test_the_advice_lists_what_runs_and_is_no_other_service_s(host):
    host.run("shop-db-1", {"project": "shop", "service": "db"})
    host.run("web")
    host.container("stopped", running=False)
    host.manage(unit_of("docker start web", SECOND), "docker:web", service="other")
    (text,) = examine(host.manage(unit_of("docker start $NAME"))).values()
    assert text.endswith("somebody else's: compose:shop/db")


@pytest.mark.parametrize(
    ("words", "connects", "evidence"),
    [(["podman", "start", "wiki"], False, "--payload podman:wiki"), (["sdk"], True, "has connected to docker")],
)
def test_only_the_unit_whose_own_process_uses_an_engine_is_noticed(host, words, connects, evidence):
    program = "import socket, sys\nlink = socket.socket(socket.AF_UNIX)\nlink.connect(input())\nprint()\ninput()"
    script = host.write(f"scripts/{words[0]}", program)
    supervised = host.manage(unit_of("manage start"), beside=[unit_of("sleep infinity", SECOND)])
    host.write(f"cgroup/{SECOND}/cgroup.procs", str(os.getpid()))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(host.root / ("docker.sock" if connects else "other.sock")))
        listener.listen()
        with subprocess.Popen([sys.executable, script, *words[1:]], stdin=subprocess.PIPE, bufsize=0) as process:
            process.stdin.write(f"{listener.getsockname()}\n".encode())
            with listener.accept()[0]:
                assert not examine(supervised), "it is somebody else's process"
                members = host.write(f"cgroup/{UNIT}/cgroup.procs", str(process.pid))
                found = examine(supervised)
            process.stdin.write(b"\n")
    assert list(found) == [UNIT]
    assert evidence in found[UNIT]
    members.write_text("")
    assert examine(supervised) == found
    assert not claims()
    supervised.name([PayloadName.parse("podman:wiki")])
    assert not examine(supervised)


def test_the_workload_tells_of_an_engine_while_its_unit_is_still_starting(monkeypatch):
    facilities = Mock(scheduler=Scheduler(None, print), reports=lambda _: ())
    workload = SystemdWorkload("app", Definition(Resources((UNIT,))), facilities, None)
    units = workload._parts.units
    units.follow(scope_with(unit_of("manage start")))
    monkeypatch.setattr(uses, "observed_uses", lambda _: {UNIT: uses.Use("has connected to docker")})
    examine(units.supervised)
    assert [unit.may_return for unit in workload.units] == [True]
    facilities.changed.assert_called_with("app")


def test_processes_are_watched_closely_only_around_a_start_and_only_beside_an_engine(host, monkeypatch):
    supervised = host.manage(unit_of("sleep infinity"))
    assert supervised.pause_s() < 0.5
    later_s = watch.time.monotonic() + 100
    monkeypatch.setattr(watch, "time", Mock(monotonic=lambda: later_s))
    assert supervised.pause_s() == watch.POLL_S
    (host.root / "bin/podman").unlink()
    assert supervised.pause_s() == float("inf")


def test_an_edit_is_noticed_and_so_is_a_name_that_was_cleared(host):
    supervised = host.manage(unit_of("sleep infinity"))
    supervised.follow(scope_with(unit_of("docker start web")))
    assert "runs `docker start`" in examine(supervised)[UNIT]
    host.run("web")
    supervised = host.manage(unit_of("manage start"), "docker:web")
    assert not examine(supervised)
    supervised.name(())
    assert "--payload docker:web" in examine(supervised)[UNIT]
    assert claims() == {"totemd-former-payloads-app.service": ["docker:web"]}


def test_a_name_that_matches_nothing_costs_the_takeover_also_after_a_stop(host, monkeypatch):
    monkeypatch.setattr(watch, "POLL_S", 0)
    host.run("web")
    supervised = host.manage(unit_of("docker start web", **ONESHOT), "docker:wbe")
    assert not examine(supervised)
    host.is_up = True
    assert "docker:web" in examine(supervised)[UNIT]
    assert not supervised.sees_all_of(UNIT)
    host.is_up = False
    assert examine(supervised)
    supervised.name([PayloadName.parse("docker:web")])
    assert not examine(supervised)
    assert supervised.sees_all_of(UNIT)


def test_a_name_that_has_matched_nothing_costs_the_takeover_also_after_a_boot(host):
    host.run("web")
    units = unit_of("docker start web", **ONESHOT), unit_of("sleep infinity", SECOND)
    supervised = host.manage(units[0], "docker:wbe", beside=units[1:], pinned_by=(UNIT,))
    assert list(examine(supervised)) == [UNIT]
    host.run("wbe")
    assert not examine(supervised)


def test_new_names_end_the_evidence_of_a_stopped_service(monkeypatch):
    host_files.update(host_files.guard_path(UNIT), host_files.guard_text("app", UNIT, watched=True))
    definition = Definition(Resources((UNIT,)), payloads=("docker:wbe",), revision=3, guards_since=3)
    workload = SystemdWorkload(
        "app", definition, Mock(scheduler=Scheduler(None, print), reports=lambda _: (), nodeid=1), None
    )
    workload._parts.units.follow(scope_with(unit_of("docker start web")))
    workload.note_record(OwnerRecord(Contender(), Terms(), examined=3, pinned_to=1, pinned_by=(UNIT,)))
    assert list(examine(workload._parts.units.supervised)) == [UNIT]
    monkeypatch.setattr(workload, "_refresh", Mock())
    workload.configure(replace(definition, payloads=("docker:web",), revision=4, guards_since=4))
    assert not examine(workload._parts.units.supervised)


def test_the_parameters_of_an_agent_are_names_that_outlast_a_missing_file(host, monkeypatch):
    config = host.write("mail.xml", "<!-- <name>old</name> --><domain><name>mail</name></domain>")
    resource = Mock(agent="heartbeat:VirtualDomain", values={"config": str(config)})
    monkeypatch.setattr(agents, "read", lambda _: resource)
    unit = unit_of("agent", "ha-ocf@mail.service")
    for _ in range(2):
        supervised = host.manage(unit)
        assert claims() == {unit.name: ["libvirt:mail"]}
        assert supervised.lacks_files(unit.name) != config.exists()
        config.unlink(missing_ok=True)
    resource.agent = "heartbeat:docker-compose"
    assert list(watch.Preview(scope_with(unit), ()).unnamed) == [unit.name]


# What release 0.6 has left


def test_a_confirmation_keeps_its_guard_and_a_suspect_gets_none(host):
    payloads = UnitPayload(UNIT, "docker:web", is_confirmed=True), UnitPayload(SECOND, "docker:other")
    units = unit_of("docker start web"), unit_of("manage start", SECOND)
    host.container("web")
    host.container("other")
    assert not examine(host.manage(units[0], beside=units[1:], payloads=payloads[:1]))
    supervised = host.manage(units[0], beside=units[1:], payloads=payloads, pinned_by=(SECOND,))
    assert host.skipped_by_docker() == {"web"}
    (text,) = examine(supervised).values()
    assert text.startswith("may have started docker:other")
    assert text.endswith("--payload docker:web")


def test_a_confirmation_is_guarded_until_the_setting_arrives_even_if_the_record_drops_it_first(host):
    supervised = host.manage(unit_of("docker start web"), payloads=(UnitPayload(UNIT, "docker:web", True),))
    supervised.recall(OwnerRecord(Contender(), Terms()), Definition(Resources((UNIT,))), 1)
    assert not examine(supervised)
    assert claims() == {UNIT: ["docker:web"]}
    supervised.name([PayloadName.parse("docker:web")])
    supervised.name(())
    examine(supervised)
    assert claims() == {"totemd-former-payloads-app.service": ["docker:web"]}


def test_the_claims_of_all_services_are_converted_before_the_script_is_replaced(host):
    host_files.CLAIMS.mkdir(parents=True)
    host_files.update(host_files.guard_path(SECOND), host_files.guard_text("other", SECOND, watched=True))
    old = 'docker\t"com.docker.compose.project":"(shop)"\t"com.docker.compose.service":"(d\\.b)"\n'
    (host_files.CLAIMS / SECOND).write_text(old + 'libvirt\t"Name":"/(R(&|\\\\u0026)D \\(1\\))"\n')
    host.container("db", {"project": "shop", "service": "d.b"})
    host.container("exporter", {"project": "shop", "service": "exporter"})
    host.own_web()
    assert claims()[SECOND] == ["compose:shop/d.b", "libvirt:R&D (1)"]
    assert host.skipped_by_docker() == {"db"}
    assert old in (host_files.CLAIMS / SECOND).read_text(), "a downgrade needs it"


@given(st.sampled_from(["docker", "libvirt", "compose"]), st.text('ab./\\u()|&"$ ', min_size=1, max_size=8))
def test_a_name_survives_the_form_of_release_0_6(kind, text):
    for name in parse_valid([f"{kind}:{text}"]):
        assert migrations.name_in(migrations.as_patterns(kind.replace("compose", "docker"), name)) == str(name)


# The guards


@pytest.mark.parametrize(
    ("name", "skipped"),
    [("compose:shop", {"db", "db2", "once"}), ("compose:shop/db", {"db"}), ("docker:db", {"db"}), ("docker:d.", set())],
)
def test_the_guard_and_the_runner_select_the_same_containers(host, name, skipped):
    host.container("db", {"project": "shop", "service": "db"})
    host.container("db2", {"project": "shop", "service": "db2"})
    host.container("once", {"project": "shop"})
    host.container("other", {"project": "shop2", "service": "db"})
    assert not examine(host.manage(unit_of("make up"), name))
    assert {guest.name for guest in engines.find([PayloadName.parse(name)]).guests} == skipped
    assert host.skipped_by_docker() == skipped


@pytest.mark.parametrize("name", ["compose:shop", "compose:shop/db", "docker:db"])
def test_a_container_with_a_label_like_the_name_is_left_alone(host, name):
    """An image that compose has built passes on the labels of its project and its service."""
    labels = {"project": "shop", "service": "db"}
    host.container("db", labels)
    config = host.container("bystander", labels)
    config.write_text(config.read_text().replace('"com.docker.compose.project.working_dir":"/srv"', '"Name":"/db"'))
    assert not examine(host.manage(unit_of("make up"), name))
    assert [guest.name for guest in engines.find([PayloadName.parse(name)]).guests] == ["db"]
    assert host.skipped_by_docker() == {"db"}


def test_docker_does_not_start_with_labels_in_another_form(host):
    config = host.container("db")
    host.manage(unit_of("make up"), "compose:shop")
    config.write_text(config.read_text().replace('"Labels":{}', '"Labels":["com.docker.compose.project=shop"]'))
    assert host.start_unit("docker.service")


def test_a_dot_in_the_name_of_a_podman_container_is_no_wildcard(host):
    host.manage(unit_of("podman start w.b"), "podman:w.b")
    assert guards.selected(guards.Supervisor.PODMAN, UNIT).status == 0
    assert host.calls("podman")[-1].endswith("--filter name=^w[.]b$")


def test_a_format_that_the_guard_does_not_know_fails_it_and_its_trial(host):
    supervised = host.own_web()
    host.write("var/lib/docker/containers/cut/config.v2.json", '{"State":')
    assert not examine(supervised)
    config = host.container("web")
    known = config.read_text()
    config.write_text(json.dumps(json.loads(known), indent=1))
    assert host.start_unit("docker.service")
    assert "unknown format" in examine(supervised)[UNIT]
    config.write_text(known)
    assert not examine(supervised)


def test_a_container_that_only_the_guard_finds_fails_its_trial(host):
    host.program("podman", PODMAN)
    supervised = host.manage(unit_of("make up"), "podman:web")
    assert "the guard finds 1 of its containers, and the runner 0" in examine(supervised)[UNIT]


@pytest.mark.parametrize("policy", ["restart-policy=always", "should-start-on-boot=true"])
def test_a_filter_of_the_boot_that_an_upgraded_podman_rejects_fails_the_trial(host, monkeypatch, policy):
    monkeypatch.setattr(state_files, "SETTLE_S", 0)
    filters = "--filter restart-policy=always --filter should-start-on-boot=true"
    host.program("systemctl", f"echo ExecStart=podman start --all {filters}")
    host.program("podman", "case $* in *name=*) ;; ps*--quiet*) echo b2 ;; esac")
    supervised = host.manage(unit_of("make up"), "podman:web")
    assert not examine(supervised)
    assert not [call for call in host.calls("podman") if call.startswith("start")]
    host.program("podman", f"case $* in *{policy}*) echo invalid filter >&2; exit 125 ;; esac")
    assert host.start_unit("podman-restart.service")
    assert "fails: invalid filter" in examine(supervised).get(UNIT, "")


def test_a_podman_without_a_unit_for_the_boot_passes_the_trial(host):
    host.program("systemctl", '[ "$1" != cat ]')
    assert not examine(host.manage(unit_of("make up"), "podman:web"))


def test_a_hook_that_libvirt_cannot_run_fails_the_trial(host):
    supervised = host.manage(unit_of("make up"), "libvirt:mail")
    host_files.LIBVIRT_HOOK.chmod(0o644)
    assert "guard for libvirt that fails" in examine(supervised).get(UNIT, "")
    host_files.LIBVIRT_HOOK.chmod(0o755)
    assert not examine(supervised)


@pytest.mark.parametrize("root", ["var/lib/docker", "data", "data/1000.1000"])
def test_docker_restarts_a_container_only_on_the_owner(host, root):
    host.write("etc/docker/daemon.json", json.dumps({"data-root": f"{host.root}/data"}))
    host.container("web", root=root)
    supervised = host.own_web()
    ServiceFiles("app").owner.touch()
    assert not host.skipped_by_docker()
    assert trio.run(supervised.observe).evidence == "the docker container web is still running"
    ServiceFiles("app").owner.unlink()
    assert host.skipped_by_docker() == {"web"}
    assert trio.run(supervised.observe) == CLEAR
    assert host.calls("systemctl") == ["daemon-reload"]


@pytest.mark.parametrize(
    ("root", "options"),
    [("my data", "--config-file={}/other.json"), ("data", "-g {}/data"), ("data", "--data-root={}/data")],
)
def test_the_guard_finds_a_data_root_and_overwrites_one_byte_in_place(host, root, options):
    host.write("other.json", f'{{"data-root":\n  "{host.root}/my data"}}')
    host.write("etc/default/docker", f'DOCKER_OPTS="{options.format(host.root)}"')
    config = host.container("web", root=root)
    expected = config.read_text().replace("HasBeen", "_asBeen")
    host.own_web()
    with config.open() as same_file:
        assert host.skipped_by_docker() == {"web"}
        assert same_file.read() == expected


@pytest.mark.parametrize("is_running", [False, True])
def test_a_former_data_root_does_not_block_a_stop(host, is_running):
    host.write("etc/docker/daemon.json", json.dumps({"data-root": f"{host.root}/data"}))
    host.container("web")
    host.container("web", root="data", running=is_running)
    supervised = host.own_web()
    with host.write("data/volumes/metadata.db", "bolt").open("r+") as database, mmap.mmap(database.fileno(), 0):
        assert trio.run(supervised.observe).is_present == is_running


def test_the_owner_restarts_no_container_before_its_disk_is_mounted(host):
    host.container("web")
    host.own_web()
    ServiceFiles("app").owner.touch()
    for mounts, skipped in ((["proc.mount"], set()), (["proc-1.mount", "proc.mount"], {"web"})):
        host_files.guard_path(UNIT).write_text(host_files.guard_text("app", UNIT, watched=True, mounts=mounts))
        assert host.skipped_by_docker() == skipped


@pytest.mark.parametrize("program", ["grep", "dd"])
def test_docker_does_not_start_if_its_guard_fails(host, program):
    host.container("web")
    host.own_web()
    host.program(program, "exit 2")
    assert host.start_unit("docker.service")


@pytest.mark.parametrize(("fault", "started"), [("", ["start b2"]), ("name=", []), ("label=", [])])
def test_podman_restarts_only_other_containers_and_none_if_a_filter_fails(host, fault, started):
    host.manage(unit_of("podman start web"), "podman:web")
    host.manage(unit_of("make up", SECOND), "compose:shop/db", service="other")
    host.program("systemctl", "echo ExecStart=podman start --all --filter restart-policy=always")
    host.program("podman", f"case $* in *{fault or 'never'}*) exit 125 ;; esac\n{PODMAN}")
    assert bool(host.start_unit("podman-restart.service")) == bool(fault)
    assert [call for call in host.calls("podman") if call.startswith("start")] == started


def test_libvirt_refuses_a_guest_for_as_long_as_its_unit_is_guarded(host):
    def is_refused(*words):
        return bool(subprocess.run([host_files.LIBVIRT_HOOK, *words], input=b"<domain/>", check=False).returncode)

    host.program("systemctl", "echo active")
    supervised = host.manage(unit_of("virsh start mail"), "libvirt:mail")
    host.manage(unit_of("docker start web", "web.service"), "docker:web", service="web")
    assert "reload libvirtd.service" in host.calls("systemctl")
    assert not is_refused("web", "prepare")
    assert not is_refused("mai", "prepare")
    assert not is_refused("mail", "reconnect")
    host_files.remove_guard("web.service")
    assert is_refused("mail", "prepare")
    host.write("var/lib/libvirt/qemu/save/mail.save", "")
    assert "virsh managedsave-remove mail" in trio.run(supervised.observe).bar.text
    host_files.guard_path(UNIT).unlink()
    assert not is_refused("mail", "prepare")
    host_files.remove_guard(UNIT)
    assert not host_files.LIBVIRT_HOOK.exists()
    assert not list(host_files.UNITS.iterdir())


def test_the_payloads_of_a_removed_service_stay_blocked_until_its_holds_go_or_a_service_names_them(host):
    def refused_guests():
        hook = host_files.LIBVIRT_HOOK
        return [name for name in ("mail", "news") if subprocess.run([hook, name, "prepare"], input=b"").returncode]

    for name in ("web", "db", "other"):
        host.container(name)
    host.manage(unit_of("manage start"), "libvirt:mail", "libvirt:news", "docker:web")
    host.manage(unit_of("docker start db", SECOND), "docker:db", service="db")
    host.program("systemctl", 'case $1 in show) printf "UnitFileState=static\\n\\n" ;; esac')
    for unit in (UNIT, SECOND):
        assert len(holds.release([unit])) == 1
    host_files.hold_path("db", SECOND).unlink()
    assert (host.skipped_by_docker(), refused_guests()) == ({"web"}, ["mail", "news"])

    host.manage(unit_of("virsh start news", "news.service"), "libvirt:news", service="news")
    assert refused_guests() == ["mail", "news"]
    ServiceFiles("news").owner.touch()
    assert refused_guests() == ["mail"]
    host_files.hold_path("app", UNIT).unlink()
    assert refused_guests() == []


def test_an_instance_with_its_own_guard_takes_its_claims_over_from_the_template_and_is_held(host):
    template, unit = unit_of("docker start web", "web@.service"), unit_of("docker start web", "web@a.service")
    host.container("web")
    scope = Scope()
    scope.members[unit.name] = Member(unit, "")
    scope.also_guarded[template.name] = template
    supervised = watch.Supervised(lambda _: False, lambda: None)
    supervised.name([PayloadName.parse("docker:web")])
    for holder in (template.name, unit.name):
        host_files.install_guard(holder, host_files.guard_text("app", holder, watched=False))
        unit.enabled = holder == unit.name
        supervised.follow(scope)
        trio.run(supervised.guard)
        assert os.listdir(host_files.CLAIMS) == [holder]
    holds.release([template.name, unit.name])
    assert host.skipped_by_docker() == {"web"}


def test_a_name_that_a_service_drops_stays_blocked_until_its_holds_go_or_a_service_names_it(host):
    def refused():
        hook = host_files.LIBVIRT_HOOK
        return {name for name in "abcd" if subprocess.run([hook, name, "prepare"], input=b"").returncode}

    def name(service, guests):
        host.manage(unit_of("manage", f"{service}.service"), *(f"libvirt:{one}" for one in guests), service=service)

    for service, guests in (("app", "abc"), ("db", "d")):
        name(service, guests)
        ServiceFiles(service).owner.touch()
    name("app", "bc")
    name("app", "c")
    name("db", "")
    assert refused() == {"a", "b", "d"}
    name("app", "bc")
    assert refused() == {"a", "d"}

    [hold] = host_files.UNITS.glob(str(host_files.hold_path("app").relative_to(host_files.UNITS)))
    hold.unlink()
    assert refused() == {"d"}
    # A later hold does not revive the deleted one.
    name("app", "c")
    assert refused() == {"b", "d"}
    # The runner may come to the new service first.
    name("db", "c")
    name("app", "")
    assert refused() == {"b", "d"}


def test_a_dropped_container_is_not_restarted_but_one_that_passes_to_a_wider_name_has_no_hold(host):
    host.container("web")
    host.container("other")
    host.manage(unit_of("manage"), "compose:shop/db", "docker:web")
    host.manage(unit_of("manage"), "compose:shop", "docker:web")
    assert not list(host_files.UNITS.glob(f"*/{host_files.HOLD_PREFIX}*"))
    host.manage(unit_of("manage"), "compose:shop")
    assert host.skipped_by_docker() == {"web"}


def test_the_payloads_that_a_join_brings_do_not_start_until_the_host_owns_their_service(host):
    for name in ("web", "db", "other"):
        host.container(name)
    host_files.RUN.rmdir()
    app = GuardedService("app", ("srv.mount", UNIT), ("docker:web",))
    db = GuardedService("db", (SECOND,), ("docker:db", "libvirt:mail"))
    join_guards.install(encode(GuardList((app, db))))
    assert host.skipped_by_docker() == {"web", "db"}
    assert subprocess.run([host_files.LIBVIRT_HOOK, "mail", "prepare"], input=b"").returncode
    # The runner picks another unit for the names.
    mount = make_unit("srv.mount")
    trio.run(escapes.examine, [mount])
    host.manage(unit_of("docker start web"), "docker:web", beside=[mount])
    assert claims() == {UNIT: ["docker:web"], SECOND: ["docker:db", "libvirt:mail"]}


def test_libvirt_resumes_only_other_guests(host):
    host.manage(unit_of("virsh start mail"), "libvirt:mail")
    host.program("virsh", 'case $* in *"domuuid --domain mail") echo a-1 ;; *) exit 1 ;; esac')
    resumed = host.write("var/lib/libvirt/libvirt-guests", "default a-1 b-2\n")
    assert host.start_unit("libvirt-guests.service") == 0
    assert resumed.read_text() == "default b-2\n"


def test_a_start_guards_the_guest_that_a_file_on_its_own_mount_names(host, monkeypatch):
    resource = Mock(agent="heartbeat:VirtualDomain", values={"config": f"{host.root}/disk/mail.xml"})
    monkeypatch.setattr(agents, "read", lambda _: resource)
    unit = unit_of("agent", "ha-ocf@mail.service", Requires=["srv.mount"], After=["srv.mount"])
    host_files.update(host_files.guard_path(unit.name), host_files.guard_text("app", unit.name, watched=True))
    scope = scope_with(unit)
    scope.members["srv.mount"] = Member(make_unit("srv.mount"), "", Role.WORKER)
    scope.storage = {"srv.mount"}
    starts = []

    async def start_service():
        async def start(name):
            starts.append((name, claims()))
            host.write("disk/mail.xml", "<name>mail</name>")

        group = UnitGroup(Mock(start=start, refresh=AsyncMock(), watch=lambda *_: Mock(has_job=False)))
        group.follow(scope)
        await group.start(group.scope.start_order, AsyncMock())

    trio.run(start_service)
    assert starts == [("srv.mount", {}), (unit.name, {unit.name: ["libvirt:mail"]})]


def test_a_guard_that_is_not_loaded_forbids_the_start_and_is_loaded_later(host):
    host.program("systemctl", "exit 1")
    with pytest.raises(OSError, match="cannot guard"):
        host.own_web()
    host.program("systemctl")
    host.own_web()
    assert host.calls("systemctl") == ["daemon-reload"] * 2


def test_a_stop_is_not_verified_while_docker_starts(host):
    host.container("web", running=False)
    supervised = host.own_web()
    host.program("systemctl", "echo activating")
    assert trio.run(supervised.observe).is_absent
    ServiceFiles("app").environment.touch()
    assert trio.run(supervised.observe).is_present


def test_a_container_that_another_service_runs_here_is_no_copy(host):
    host.container("web")
    supervised = host.own_web()
    host.manage(unit_of("docker start web", "other.service"), "docker:web", service="other")
    assert trio.run(supervised.observe).is_present
    ServiceFiles("other").environment.touch()
    assert trio.run(supervised.observe).is_absent
    assert "another service" in examine(supervised)[UNIT]


@pytest.mark.parametrize("name", ["7", 'the "old" one', "a\\b", "R&D (1)"])
def test_a_guest_of_any_name_is_guarded_and_is_ended_by_its_uuid(host, name):
    uuid = "0b1d0e4c-6f0a-4c57-9a53-3c1f6a2d7e10"
    supervised = host.manage(unit_of("virsh start mail"), f"libvirt:{name}")
    assert subprocess.run([host_files.LIBVIRT_HOOK, name, "prepare"], input=b"", check=False).returncode
    words = ["sh", "-c", "echo; read line", f"guest={name},debug-threads=on", "-uuid", uuid]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        qemu.stdout.readline()
        host.write(f"run/libvirt/qemu/{name}.pid", str(qemu.pid))
        trio.run(supervised.tracker.stop, UNIT, 0)
    assert host.calls("virsh") == [f"--connect=qemu:///system destroy -- {uuid}"]


def test_a_shutdown_stops_the_scopes_of_guests_and_of_podman_after_the_services(host):
    host.manage(unit_of("virsh start mail"), "libvirt:mail", "podman:web")
    for scope in ("machine-.scope", "libpod-.scope"):
        assert f"Before={host_files.SHUTDOWN_UNIT}\n" in host_files.supervisor_drop_in(scope).read_text()


def test_a_guest_is_killed_if_libvirt_does_not_end_it(host, capfd):
    supervised = host.manage(unit_of("virsh start mail"), "libvirt:mail")
    words = ["sh", "-c", "echo; read line", "guest=mail,debug-threads=on"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        qemu.stdout.readline()
        host.write("run/libvirt/qemu/mail.pid", str(qemu.pid))
        assert trio.run(supervised.observe).is_present
        assert trio.run(supervised.observe, [UNIT]).is_absent
        trio.run(supervised.tracker.stop, UNIT, 0)
        assert qemu.wait(20) == -9
    assert host.calls("virsh") == ["--connect=qemu:///system destroy -- mail"]
    assert "mail, which has not stopped cleanly" in capfd.readouterr().err
    assert trio.run(supervised.observe).is_absent


def test_a_container_that_stops_cleanly_is_not_killed(host):
    host.program("docker", f"rm {host.container('web')}")
    host.container("web2")
    trio.run(host.own_web().tracker.stop, UNIT, 60)
    assert host.calls("docker") == ["--host=unix:///run/docker.sock stop -- web"]
