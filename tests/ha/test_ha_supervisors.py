"""Which containers and guests belong to a unit, and what the real guard script and the runner do about them."""

import json
import mmap
import os
import shlex
import subprocess
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from unit_models import make_unit

from totemd.ha import host_files
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, Activity
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import escapes
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.supervisors import commands, engines, guards, watch
from totemd.ha.runner.supervisors.claims import analyse
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ownership.states import State

UNIT = "app.service"
SCRIPT = guards.script()


def unit_of(command, name=UNIT, **properties):
    properties["ExecStart"] = command
    for key in properties.keys() & {"ExecStart", "ExecStartPre", "ExecStop"}:
        words = shlex.split(properties[key])
        properties[key] = [(words[0], words)]
    unit = make_unit(name, **properties)
    unit.handover, unit.has_claims = escapes._read(unit)
    return unit


class Host:
    """A directory with a host's files, and with scripts in place of its programs."""

    def __init__(self, root):
        self.root = root
        self.program("systemctl", "echo inactive")

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text=""):
        self.write(f"bin/{name}", f'#!/bin/sh\necho "$*" >>{self.root}/{name}.log\n{text}\n').chmod(0o755)

    def calls(self, name):
        return (self.root / f"{name}.log").read_text().splitlines()

    def container(self, name, labels=None, *, running=True, root="var/lib/docker"):
        config = {
            "State": {"Running": running, "Pid": 0},
            "Config": {"Labels": {f"com.docker.compose.{key}": str(text) for key, text in (labels or {}).items()}},
            "Name": f"/{name}",
            "HasBeenStartedBefore": True,
        }
        text = json.dumps(config, separators=(",", ":")).replace("&", "\\u0026")
        return self.write(f"{root}/containers/{name}/config.v2.json", text)

    def manage(self, unit, service="app"):
        host_files.update(host_files.guard_path(unit.name), host_files.guard_text(service, unit.name, watched=True))
        scope = Scope()
        scope.members[unit.name] = Member(unit, "", Role.WORKER)
        supervised = watch.Supervised(lambda _: True, lambda: None)
        supervised.follow(scope)
        trio.run(supervised.guard)
        return supervised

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
    return host


def warnings_of(supervised):
    trio.run(supervised.observe)
    return " ".join(caveat.text for caveat in supervised._review())


@pytest.mark.parametrize(
    ("command", "names"),
    [
        ("/usr/bin/docker run -dit -p80:80 -e A=b --rm --name a.b image --name other", "a.b"),
        ("docker container run --name=${NAME} $OPTIONS image", "web"),
        ("docker start -a web a.b", "web a.b"),
        ("sh -c 'echo docker start other; N=web; exec sudo docker start $N >/dev/null 2>&1'", "web"),
        ("sh -c 'id=$(docker run -d --name web image) && docker restart other'", "web"),
        ("podman run --cgroups=split --restart=always --name web image", "web"),
        ("podman run --cgroups=split --name web image", ""),
        ("virsh -c qemu:///system start --force-boot web", "web"),
        ("virsh create guest.xml", "web"),
        ("sh -c 'up() { virsh start web; }; case $1 in start) up;; esac' sh start", "web"),
        ("sh bin/launch a.b", "a.b web"),
    ],
)
def test_a_command_claims_exactly_what_it_names(host, command, names):
    host.write("guest.xml", "<!-- <name>other</name> --><domain><name>web</name></domain>")
    host.write("bin/launch", 'cd "$(dirname "$0")"/..\n# virsh start other\nvirsh start "$1"\nvirsh create guest.xml')
    variables = {"Environment": ["NAME=other"], "EnvironmentFiles": [(str(host.write("env", 'NAME="web"')), False)]}
    analysis = analyse(unit_of(command, WorkingDirectory=str(host.root), **variables))
    assert not analysis.doubts
    for name in ("web", "web2", "a.b", "a-b", "other"):
        is_claimed = any(claim.covers(claim.supervisor, f'"Name":"/{name}"') for claim in analysis.claims)
        assert is_claimed == (name in names.split())


@pytest.mark.parametrize(
    ("command", "properties", "advice"),
    [
        ("docker run image --name web", {}, "put --name"),
        ("docker run --restart always image", {}, "put --name"),
        ("docker run --restart always $IMAGE serve", {}, "put --name"),
        ("docker run --restart always --env-file /site image serve", {}, "put --name"),
        ("podman run --restart always image", {"User": "1000"}, "put --name"),
        ("podman run --restart always --name web image", {"User": "1000"}, "as root"),
        ("docker run --restart always --name $UNSET image", {}, "fixed names"),
        ("docker run $OPTIONS --restart=always image", {}, "put --name"),
        ("docker run --restart no image", {}, "put --name"),
        ("docker start $UNSET", {}, "fixed names"),
        ("docker --context other start web", {}, "default connection"),
        ("docker start web", {"Environment": ["DOCKER_CONTEXT=rootless"]}, "default connection"),
        ("podman start web", {"User": "1000"}, "as root"),
        ("podman pod start web", {}, "by its name"),
        ("sh -c 'case $1 in a) docker start a;; b) docker start b;; esac' sh a", {}, "other units"),
        ("sh -c 'if [ $1 = a ]; then docker start a; else docker start b; fi' sh a", {}, "other units"),
        ("lxc-start -n web", {}, "inside the unit"),
        ("make up", {"RemainAfterExit": True, "After": ["docker.service"]}, "directly"),
        ("server", {"ExecStartPre": "docker start database"}, "start it in ExecStart="),
    ],
)
def test_what_is_not_certain_is_a_warning_and_no_claim(host, command, properties, advice):
    unit = unit_of(command, **properties)
    supervised = host.manage(unit)
    assert advice in warnings_of(supervised)
    may_return = "always" in command or " start " in command
    assert supervised.may_return(UNIT) == may_return
    assert not watch.Preview([unit]).through_helpers
    assert all(claim.is_mark for claim in guards.read_claims().get(UNIT, ()))
    assert bool(watch.Preview([unit]).returning) == may_return


@pytest.mark.parametrize(
    ("command", "files", "may_return"),
    [
        ("podman-compose up", {"compose.yaml": "  restart: always"}, True),
        ("podman compose up", {"compose.yaml": "", "compose.override.yml": "  restart: $POLICY"}, True),
        ("podman-compose up", {"compose.yaml": "include:"}, True),
        ("podman-compose up", {"compose.yaml": "  restart: 'no'\n  # restart: always"}, False),
        ("docker compose -f $UNSET up", {}, True),
        ("docker compose up", {"compose.yaml": "  restart: always"}, False),
        ("docker compose up web", {"compose.yaml": "  restart: always\n  depends_on: [db]"}, True),
        ("podman kube play pod.yaml", {}, True),
        ("virsh start web", {}, True),
        ("docker run image start", {}, False),
        ("sh -c '. unmounted/names; docker start $NAME'", {}, False),
    ],
)
def test_a_restart_policy_need_not_be_on_the_command_line(host, command, files, may_return):
    for name, text in files.items():
        host.write(name, text)
    unit = unit_of(command, User="1000", WorkingDirectory=str(host.root))
    assert bool(analyse(unit).why_returning) == may_return


def test_what_a_unit_starts_early_may_return_unless_it_may_be_the_hosts():
    assert analyse(unit_of("server", ExecStartPre="docker run -d --restart always app")).why_returning
    assert analyse(unit_of("server", ExecStartPre="docker start $X", ExecStop="docker stop $X")).why_returning
    assert not analyse(unit_of("server", ExecStartPre="docker start $X")).why_returning


def test_what_a_unit_starts_early_and_stops_is_its_payload(host):
    host.container("web")
    unit = unit_of("docker wait web", ExecStartPre="docker start web", ExecStop="docker stop web")
    assert unit.handover
    assert watch.Preview([unit]).active == [UNIT]
    assert watch.Preview([unit]).through_helpers == {UNIT}


@pytest.mark.parametrize(
    ("command", "files", "expected"),
    [
        ("docker compose up -d", {}, "v1 v2"),
        ("docker-compose up -t 5 web -d", {}, "v1"),
        ("docker compose -f other.yml up", {}, "other-file"),
        ("docker compose -p staging start", {}, "other-project"),
        ("docker compose up", {".env": "COMPOSE_PROJECT_NAME=staging"}, "other-project"),
        ("docker compose up", {".env": "COMPOSE_FILE=other.yml:more.yml"}, "other-file"),
        ("docker compose up", {"compose.yaml": "name: 'staging'"}, "v1 v2 other-project"),
    ],
)
def test_the_guard_and_the_runner_agree_on_a_compose_project(host, command, files, expected):
    for name, text in ({"compose.yaml": ""} | files).items():
        directory = host.write(f"R&D (1)/{name}", text).parent
    own = {"project": "rd1", "project.working_dir": directory, "project.config_files": "compose.yaml", "service": "web"}
    host.container("v1", own)
    host.container("v2", own | {"project.config_files": f"{directory}/compose.yaml,/more.yml", "service": "db"})
    host.container("other-file", own | {"project.config_files": "other.yml"})
    host.container("other-project", own | {"project": "staging"})
    host.container("other-directory", own | {"project.working_dir": "/opt/rd1"})
    listing = trio.run(host.manage(unit_of(command, WorkingDirectory=str(directory))).tracker.look)
    assert {guest.name for guest in listing.active()} == set(expected.split()) == host.skipped_by_docker()


@pytest.mark.parametrize("root", ["var/lib/docker", "data", "data/1000.1000"])
def test_docker_restarts_a_container_only_on_the_owner(host, root):
    host.write("etc/docker/daemon.json", json.dumps({"data-root": f"{host.root}/data"}))
    host.container("web", root=root)
    supervised = host.manage(unit_of("docker start web"))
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
    host.manage(unit_of("docker start web"))
    with config.open() as same_file:
        assert host.skipped_by_docker() == {"web"}
        assert same_file.read() == expected


@pytest.mark.parametrize("is_running", [False, True])
def test_a_former_data_root_does_not_block_a_stop(host, is_running):
    host.write("etc/docker/daemon.json", json.dumps({"data-root": f"{host.root}/data"}))
    host.container("web")
    host.container("web", root="data", running=is_running)
    supervised = host.manage(unit_of("docker start web"))
    with host.write("data/volumes/metadata.db", "bolt").open("r+") as database, mmap.mmap(database.fileno(), 0):
        assert trio.run(supervised.observe).is_present == is_running


def test_the_owner_restarts_no_container_before_its_disk_is_mounted(host):
    host.container("web")
    host.manage(unit_of("docker start web"))
    ServiceFiles("app").owner.touch()
    for mounts, skipped in ((["proc.mount"], set()), (["proc-1.mount", "proc.mount"], {"web"})):
        host_files.guard_path(UNIT).write_text(host_files.guard_text("app", UNIT, watched=True, mounts=mounts))
        assert host.skipped_by_docker() == skipped


@pytest.mark.parametrize("program", ["grep", "dd"])
def test_docker_does_not_start_if_its_guard_fails(host, program):
    host.container("web")
    host.manage(unit_of("docker start web"))
    host.program(program, "exit 2")
    assert host.start_unit("docker.service")


def test_podman_restarts_only_other_containers(host):
    supervised = host.manage(unit_of("podman start web"))
    host.program("systemctl", "echo ExecStart=podman start --all --filter restart-policy=always")
    host.program("podman", """[ $1 != ps ] || echo 'a1 "Name":"/web" null\nb2 "Name":"/web2" null'""")
    assert host.start_unit("podman-restart.service") == 0
    assert [call for call in host.calls("podman") if call.startswith("start")] == ["start b2"]
    assert trio.run(supervised.observe).activity is Activity.UNKNOWN


def test_libvirt_refuses_a_guest_for_as_long_as_its_unit_is_guarded(host):
    def is_refused(*words):
        return bool(subprocess.run([host_files.LIBVIRT_HOOK, *words], input=b"<domain/>", check=False).returncode)

    host.program("systemctl", "echo active")
    supervised = host.manage(unit_of("virsh start mail"))
    host.manage(unit_of("docker start web", "web.service"), "web")
    assert "reload libvirtd.service" in host.calls("systemctl")
    assert not is_refused("web", "prepare")
    assert not is_refused("mail", "reconnect")
    host_files.remove_guard("web.service")
    assert is_refused("mail", "prepare")
    host.write("var/lib/libvirt/qemu/save/mail.save", "")
    assert "virsh managedsave-remove mail" in trio.run(supervised.observe).veto
    # This is all that a runner of release 0.4.0 removes.
    host_files.guard_path(UNIT).unlink()
    assert not is_refused("mail", "prepare")
    host_files.remove_guard(UNIT)
    assert not host_files.LIBVIRT_HOOK.exists()
    assert not list(host_files.UNITS.iterdir())


def test_libvirt_resumes_only_other_guests(host):
    host.manage(unit_of("virsh start mail"))
    for name, uuid in (("mail", "a-1"), ("mail2", "b-2")):
        host.write(f"etc/libvirt/qemu/{name}.xml", f"<domain>\n  <uuid>{uuid}</uuid>\n</domain>\n")
    resumed = host.write("var/lib/libvirt/libvirt-guests", "default a-1 b-2\n")
    assert host.start_unit("libvirt-guests.service") == 0
    assert resumed.read_text() == "default b-2\n"


def test_a_start_claims_what_a_script_on_its_own_mount_names_before_running_it(host):
    unit = unit_of(f"{host.root}/disk/start", Requires=["srv.mount"], After=["srv.mount", "docker.service"])
    host.manage(unit)
    scope = Scope()
    scope.members = {member.name: Member(member, "", Role.WORKER) for member in (unit, make_unit("srv.mount"))}
    scope.start_order = [UNIT]
    scope.storage = {"srv.mount"}
    claimed = []

    async def start(name):
        claimed.append((name, list(guards.read_claims())))
        host.write("disk/start", "#!/bin/sh\ndocker start web")

    async def start_service():
        group = UnitGroup(Mock(start=start, refresh=AsyncMock(), watch=lambda *_: Mock(has_job=False)))
        group.follow(scope)
        await group.start((), AsyncMock())

    trio.run(start_service)
    assert claimed == [("srv.mount", []), (UNIT, [UNIT])]


def test_a_guard_that_is_not_loaded_forbids_the_start_and_is_loaded_later(host):
    host.program("systemctl", "exit 1")
    with pytest.raises(OSError, match="cannot guard"):
        host.manage(unit_of("docker start web"))
    host.program("systemctl")
    host.manage(unit_of("docker start web"))
    assert host.calls("systemctl") == ["daemon-reload"] * 2


def test_a_claim_outlasts_its_file_and_an_edit_until_nothing_runs(host):
    script = host.write("disk/start", "#!/bin/sh\ndocker start web")
    host.manage(unit_of(str(script)))
    script.unlink()
    host.manage(unit_of(str(script)))
    ServiceFiles("app").environment.touch()
    host.manage(unit_of("server"))
    ServiceFiles("app").environment.unlink()
    host.container("web")
    assert trio.run(host.manage(unit_of("server")).observe).is_present
    host.container("web", running=False)
    host.manage(unit_of("server"))
    assert not guards.read_claims()


def unnamed_container(host, name, old="", new=""):
    config = host.container(name)
    text = config.read_text().replace('"Labels":{}', '"Env":["A=1"],"Cmd":["serve"],"Image":"app:1"')
    config.write_text(text.replace(old, new) + "\n")
    text = '{"Binds":null,"PortBindings":{"80/tcp":[{"HostIp":"","HostPort":"81"}]},"RestartPolicy":{"Name":"always"}}'
    config.with_name("hostconfig.json").write_text(text.replace(old, new) + "\n")
    return config


@pytest.mark.parametrize("words", ["-e A=1 app:1 serve", "--env-file /site app:1", "-e A=$X app:1", "$IMAGE"])
def test_an_unnamed_container_is_unknown_and_is_left_alone(host, words):
    supervised = host.manage(unit_of(f"docker run -d --restart always {words}"))
    unnamed_container(host, "calm_bohr")
    assert trio.run(supervised.observe).is_absent, "the stop of a stray unit would fail"
    seen = supervised.suspicion()
    assert seen.activity is Activity.UNKNOWN
    assert "docker rm -f calm_bohr" in seen.evidence
    ServiceFiles("app").environment.touch()
    trio.run(supervised.stop, UNIT, 0)
    assert not supervised.kill_soon()
    assert not (host.root / "docker.log").exists()
    assert not host.skipped_by_docker()
    assert trio.run(supervised.observe).is_absent, "a failed stop would reset the host"
    assert supervised.may_return(UNIT)


def test_only_a_running_lookalike_prevents_a_start(host):
    unit = unit_of("docker run -d --restart always app:1 serve")
    host.manage(unit)
    scope = Scope()
    scope.members[UNIT] = Member(unit, "", Role.WORKER)
    scope.start_order = [UNIT]
    systemd = Mock(start=AsyncMock(), refresh=AsyncMock(), watch=lambda *_: Mock(has_job=False, is_down=True))

    async def start_service():
        group = UnitGroup(systemd)
        group.follow(scope)
        await group.start((), AsyncMock())

    unnamed_container(host, "other-calm_bohr")
    unnamed_container(host, "other_image", "app:1", "app:12")
    unnamed_container(host, "other_command", '"serve"', '"serve","more"')
    unnamed_container(host, "other_policy", "always", "no")
    unnamed_container(host, "other_state", '"Running":true', '"Running":false')
    trio.run(start_service)
    unnamed_container(host, "calm_bohr")
    with pytest.raises(OSError, match="docker rm -f calm_bohr"):
        trio.run(start_service)
    systemd.start.assert_awaited_once()


@pytest.mark.parametrize("program", ["docker", "podman"])
def test_claims_are_private_and_quote_no_password(host, program):
    host_files.CLAIMS.mkdir(parents=True)
    host_files.CLAIMS.chmod(0o755)
    host.manage(unit_of(f"{program} run --restart always -e PASSWORD=secret app serve secret"))
    assert "secret" not in (host_files.CLAIMS / UNIT).read_text()
    assert not host_files.CLAIMS.stat().st_mode & 0o077


@pytest.mark.parametrize("running", ["true", "false"])
def test_an_unnamed_container_may_return_after_an_edit_until_it_is_removed(host, running):
    config = unnamed_container(host, "calm_bohr", '"Running":true', f'"Running":{running}')
    host.manage(unit_of("docker run --restart always app:1"))
    supervised = host.manage(unit_of("docker start web"))
    assert "docker rm -f calm_bohr" in warnings_of(supervised)
    assert supervised.may_return(UNIT)
    assert supervised.suspicion().is_absent == (running == "false")
    config.unlink()
    trio.run(supervised.guard)
    unnamed_container(host, "later_bystander")
    assert trio.run(supervised.observe) == CLEAR
    assert not supervised.may_return(UNIT)


@pytest.mark.parametrize(("operands", "activity"), [('"app"', Activity.UNKNOWN), ('"app","more"', Activity.ABSENT)])
def test_an_unnamed_podman_container_is_suspected_by_its_command_line(host, operands, activity):
    engines._create_command.cache_clear()
    supervised = host.manage(unit_of("podman run --restart=always app"))
    container = {"Id": "a1b2c3", "Names": ["calm_bohr"], "Labels": None, "Pid": os.getpid(), "State": "running"}
    answers = f"""case $* in
        *=json) echo '{json.dumps([container])}' ;;
        ps*) echo 'a1b2c3 "Name":"/calm_bohr" null' ;;
        *inspect*) echo '["/usr/bin/podman","run","--restart=always",{operands}]' ;;
    esac"""
    host.program("podman", answers)
    host.program("systemctl", "echo ExecStart=podman start --all --filter restart-policy=always")
    trio.run(supervised.observe)
    assert supervised.suspicion().activity is activity
    assert host.start_unit("podman-restart.service") == 0
    assert "start a1b2c3" in host.calls("podman")


def test_an_idle_runner_reads_only_what_has_changed(host, monkeypatch):
    script = host.write("disk/start", "#!/bin/sh\ndocker start web")
    unit = unit_of(str(script))
    host.manage(unit)
    monkeypatch.setattr(commands, "SETTLE_S", 3600)
    assert not analyse(unit).holds_for(unit)
    monkeypatch.setattr(commands, "SETTLE_S", 0)
    assert guards.read_claims() is guards.read_claims()
    before = {UNIT: analyse(unit)}
    assert watch._claim({UNIT: unit}, {UNIT: UNIT}, before) == (before, True)
    assert not before[UNIT].holds_for(unit_of("docker start other"))
    script.write_text("#!/bin/sh\ndocker start other")
    watch._claim({UNIT: unit}, {UNIT: UNIT}, before)
    assert "other" in (host_files.CLAIMS / UNIT).read_text()


def test_a_stop_is_not_verified_while_docker_starts(host):
    host.container("web", running=False)
    supervised = host.manage(unit_of("docker start web"))
    host.program("systemctl", "echo activating")
    assert trio.run(supervised.observe).is_absent
    ServiceFiles("app").environment.touch()
    assert trio.run(supervised.observe).is_present


def test_a_claim_is_trusted_only_once_it_has_matched(host):
    supervised = host.manage(unit_of("docker start web"))
    assert not warnings_of(supervised)
    assert "is not on this host" in warnings_of(supervised)
    assert not supervised.sees_all_of(UNIT)
    host.container("web")
    assert not warnings_of(supervised)
    assert supervised.sees_all_of(UNIT)
    supervised = host.manage(unit_of("sh -c 'docker start web; attach-disk'"))
    assert trio.run(supervised.observe).is_present
    assert not supervised.sees_all_of(UNIT)


def test_a_container_that_another_service_runs_here_is_no_copy(host):
    host.container("web")
    supervised = host.manage(unit_of("docker start web"))
    host.manage(unit_of("docker start web", "other.service"), "other")
    assert trio.run(supervised.observe).is_present
    ServiceFiles("other").environment.touch()
    assert trio.run(supervised.observe).is_absent
    assert "another service" in warnings_of(supervised)


def test_a_guest_is_killed_if_libvirt_does_not_end_it(host, capfd):
    supervised = host.manage(unit_of("virsh start mail"))
    words = ["sh", "-c", "echo; read line", "guest=mail,debug-threads=on"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        qemu.stdout.readline()
        host.write("run/libvirt/qemu/mail.pid", str(qemu.pid))
        assert trio.run(supervised.observe).is_present
        assert trio.run(supervised.observe, [UNIT]).is_absent
        trio.run(supervised.stop, UNIT, 0)
        assert qemu.wait(20) == -9
    assert host.calls("virsh") == ["--connect=qemu:///system destroy -- mail"]
    assert "mail, which has not stopped cleanly" in capfd.readouterr().err
    assert trio.run(supervised.observe).is_absent


def test_a_container_that_stops_cleanly_is_not_killed(host):
    host.program("docker", f"rm {host.container('web')}")
    host.container("web2")
    trio.run(host.manage(unit_of("docker start web")).stop, UNIT, 60)
    assert host.calls("docker") == ["--host=unix:///run/docker.sock stop -- web"]


@pytest.mark.parametrize("state", [State.STOPPING, State.STOPPED])
def test_a_lookalike_is_reported_from_the_moment_that_the_service_has_stopped(host, state):
    supervised = host.manage(unit_of("docker run -d --restart always app:1"))
    unnamed_container(host, "calm_bohr")
    workload = SystemdWorkload("app", Definition(Resources()), Mock(scheduler=Scheduler(None, print)), None)
    workload._parts.units.supervised = supervised
    workload._observer.seen = trio.run(supervised.observe)
    workload.state = state
    assert workload.observation.suggests_copy == (state is State.STOPPED)
