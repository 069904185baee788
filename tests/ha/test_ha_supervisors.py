"""Which containers and guests belong to a unit, and what the real guard script and the runner do about them."""

import json
import mmap
import os
import shlex
import subprocess
import time
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from unit_models import make_unit

from totemd.ha import host_files
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, Activity
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import escapes
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.supervisors import commands, engines, guards, podman_store, survey, watch
from totemd.ha.runner.supervisors.claims import Claim, Supervisor
from totemd.ha.runner.supervisors.confirmation import Start
from totemd.ha.runner.supervisors.preview import Preview
from totemd.ha.runner.supervisors.proposals import propose
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ownership.rules import UnitPayload
from totemd.ownership.states import State

UNIT = "app.service"
SCRIPT = guards.script()
START = Start(10, 20)
EARLIER = 5
MEANWHILE = 15
ONESHOT = {"Type": "oneshot", "RemainAfterExit": True}
SHOP = """\
services:
  db:
    restart: always
  exporter:
    profiles:
    - host
    restart: always
  job:
    restart: 'no'
  web:
    depends_on:
      db:
        condition: service_started
    environment:
      restart: always
    profiles:
    - app
volumes:
  data: {}
"""
"""As compose 1 prints it."""


def unit_of(command, name=UNIT, **properties):
    properties["ExecStart"] = command
    for key in properties.keys() & {"ExecStart", "ExecStartPre", "ExecStop"}:
        words = shlex.split(properties[key])
        properties[key] = [(words[0], words)]
    unit = make_unit(name, **properties)
    unit.handover, unit.has_claims = escapes._read(unit)
    return unit


def id_of(container):
    return container.encode().hex().ljust(64, "0")


def scope_with(unit):
    scope = Scope()
    scope.members[unit.name] = Member(unit, "", Role.WORKER)
    scope.start_order = [unit.name]
    return scope


class Host:
    """A directory with a host's files, and with scripts in place of its programs."""

    def __init__(self, root):
        self.root = root
        self.program("systemctl", "echo inactive")
        self.processes = {}
        """By a pid that Linux never gives out, the container and its start time."""
        self.start = None
        """The last start of the service's unit, which is up unless this is None."""
        self.other_units = {}
        """Their properties, by name."""

    async def properties(self, name):
        if name in self.other_units:
            return self.other_units[name]
        if self.start is None or name != UNIT:
            return {}
        moments = {"InactiveExit": self.start.began_s, "ActiveEnter": self.start.ended_s}
        return {f"{key}TimestampMonotonic": moment_s * 1e6 for key, moment_s in moments.items()}

    def run(self, name, started_s, labels=None, policy="always"):
        pid = 2**23 + len(self.processes)
        self.processes[pid] = name, started_s
        config = self.container(name, labels, pid=pid)
        config.with_name("hostconfig.json").write_text(json.dumps({"RestartPolicy": {"Name": policy}}))
        return config

    def compose(self, configuration, project="shop", directory="shop"):
        """Run no container, but let compose know the ids of a project's."""
        self.write(f"{directory}/compose.yaml", "")
        self.write("configuration", configuration)
        listing = f'cd {self.root}/var/lib/docker/containers; grep -l \'project":"{project}"\' */config.v2.json'
        self.program(
            "docker-compose",
            f"case $* in *config) cat {self.root}/configuration ;; "
            f"*'ps -q') {listing} | cut -d/ -f1 ;; *) exit 1 ;; esac",
        )
        return {"WorkingDirectory": str(self.root / directory)}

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
        config = {
            "State": {"Running": running, "Pid": pid},
            "Config": {"Labels": {f"com.docker.compose.{key}": str(text) for key, text in (labels or {}).items()}},
            "Name": f"/{name}",
            "HasBeenStartedBefore": True,
        }
        text = json.dumps(config, separators=(",", ":")).replace("&", "\\u0026")
        return self.write(f"{root}/containers/{id_of(name)}/config.v2.json", text)

    def manage(self, unit, *named, service="app", stored=()):
        host_files.update(host_files.guard_path(unit.name), host_files.guard_text(service, unit.name, watched=True))
        supervised = watch.Supervised(self, lambda _: self.start is not None, lambda: None)
        supervised.name(map(PayloadName.parse, named))
        supervised.recall(stored, ())
        supervised.follow(scope_with(unit))
        look(supervised)
        return supervised

    def own_web(self):
        """Manage a service whose container an owner has confirmed."""
        return self.manage(unit_of("docker start web"), stored=confirmed("docker:web"))

    def inherit(self, *patterns):
        """Install a claim as release 0.5.0 would."""
        host_files.update(host_files.guard_path(UNIT), host_files.guard_text("app", UNIT, watched=True))
        guards.install({UNIT: [Claim(Supervisor.DOCKER, patterns)]})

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
        (engines, "DOCKER_PID LIBVIRT_RUN LIBVIRT_SAVES LIBVIRT_AUTOSTART"),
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
        cgroups = {f"/proc/{pid}/cgroup": id_of(name) for pid, (name, _) in host.processes.items()}
        return cgroups.get(path) or text_of(path)

    monkeypatch.setattr(engines, "text_of", cgroup_or_text)
    monkeypatch.setattr(engines, "_started_s", lambda pid: host.processes.get(pid, ("", 0))[1])
    return host


def look(supervised):
    trio.run(lambda: supervised._renew(may_ask=True))


def confirmed(*names):
    return tuple(UnitPayload(UNIT, name, is_confirmed=True) for name in names)


def report_of(supervised):
    return supervised.describe(ManagedUnit(UNIT))


def warnings_of(supervised):
    trio.run(supervised.observe)
    return " ".join(caveat.text for caveat in supervised._review())


def proposed_by(unit):
    proposal = propose(unit)
    survey.ask_compose([proposal])
    return sorted(map(str, proposal.names))


def of_shop(service, project="shop"):
    return {"project": project, "service": service}


@pytest.mark.parametrize(
    ("command", "names"),
    [
        ("/usr/bin/docker run -dit -p80:80 -e A=b --rm --name a.b image --name other", "docker:a.b"),
        ("docker container run --name=${NAME} $OPTIONS image", "docker:web"),
        ("docker start -a web a.b $UNSET", "docker:a.b docker:web"),
        ("sh -c 'echo docker start other; N=web; exec sudo docker start $N >/dev/null 2>&1'", "docker:web"),
        ("sh -c '(docker start other)\ndocker start `pwd`\ndocker start web'", "docker:web"),
        ("podman run --cgroups=split --restart=always --name web image", "podman:web"),
        ("podman run --cgroups=split --name web image", ""),
        ("virsh -c qemu:///system start --force-boot web", "libvirt:web"),
        ("virsh create guest.xml", "libvirt:web"),
        ("sh bin/launch a.b", "libvirt:a.b libvirt:web"),
    ],
)
def test_a_command_proposes_what_it_names(host, command, names):
    host.write("guest.xml", "<!-- <name>other</name> --><domain><name>web</name></domain>")
    host.write("bin/launch", 'cd "$(dirname "$0")"/..\n# virsh start other\nvirsh start "$1"\nvirsh create guest.xml')
    variables = {"Environment": ["NAME=other"], "EnvironmentFiles": [(str(host.write("env", 'NAME="web"')), False)]}
    assert proposed_by(unit_of(command, WorkingDirectory=str(host.root), **variables)) == names.split()


@pytest.mark.parametrize(
    ("options", "services"),
    [
        ("up -d", "db job"),
        ("--profile app up -d", "db job web"),
        ("up -t 5 web -d", "db web"),
        ("up --no-deps web", "web"),
        ("exec web start", ""),
    ],
)
@pytest.mark.parametrize("heading", ["", "name: shop\n"])
def test_compose_is_asked_for_its_project_and_services(host, heading, options, services):
    configuration = heading + SHOP
    if heading:
        # compose 2 leaves out what its profiles disable.
        configuration = configuration.replace("  exporter:\n    profiles:\n    - host\n    restart: always\n", "")
        if options == "up -d":
            configuration = configuration.partition("  web:")[0]
    unit = unit_of(f"docker-compose -p Shop {options}", **host.compose(configuration))
    for service in ("db", "web"):
        host.run(f"other-{service}", EARLIER, of_shop(service, "other"))
        host.run(service, EARLIER, of_shop(service))
    assert proposed_by(unit) == [f"compose:shop/{service}" for service in services.split()]
    for call in host.calls("docker-compose") if services else ():
        assert call.startswith("-p Shop")
        assert call.endswith(("config", "config web", "ps -q"))


def test_only_what_is_proposed_and_starts_with_the_unit_is_stopped_and_guarded(host):
    unit = unit_of("docker-compose --profile app up -d", **host.compose(SHOP))
    host.start = START
    host.run("db", MEANWHILE, of_shop("db"))
    host.run("exporter", EARLIER, of_shop("exporter"))
    host.run("other-db", EARLIER, of_shop("db", "other"))
    supervised = host.manage(unit)
    assert report_of(supervised) == ManagedUnit(UNIT, payloads=confirmed("compose:shop/db"))
    assert not warnings_of(supervised)
    assert [guest.name for guest in supervised.tracker.listing.active()] == ["db"]
    assert supervised.sees_all_of(UNIT)
    assert host.skipped_by_docker() == {"db"}


@pytest.mark.parametrize("command", ["python3 /srv/wrapper.py", "docker start $UNSET", "docker start other"])
def test_what_starts_with_a_unit_unproposed_pins_it_and_is_left_alone(host, command):
    host.start = START
    config = host.run("web", MEANWHILE)
    host.run("brief", MEANWHILE, policy="no")
    host.run("older", EARLIER)
    supervised = host.manage(unit_of(command))
    assert warnings_of(supervised).endswith("set --payload docker:web")
    assert report_of(supervised).may_return
    assert supervised.suspicion().is_absent
    trio.run(supervised.stop, UNIT, 0)
    assert not (host.root / "docker.log").exists()
    assert not guards.read_claims()

    # Its restart policy has given it a later start time, and the runner is new.
    host.run("web", 99)
    supervised = host.manage(unit_of(command), stored=report_of(supervised).payloads)
    assert report_of(supervised).may_return
    config.unlink()
    look(supervised)
    assert not report_of(supervised).payloads


@pytest.mark.parametrize(("restarts", "is_pinned"), [(0, True), (5, True), (6, False), (10**9, False)])
def test_a_crash_loop_pins_a_unit_only_if_it_may_have_begun_with_it(host, restarts, is_pinned):
    host.start = START
    config = host.run("web", MEANWHILE)
    config.write_text(config.read_text().replace("{", f'{{"RestartCount":{restarts},', 1))
    assert report_of(host.manage(unit_of("server"))).may_return == is_pinned


def test_a_start_is_pinned_after_an_edit_of_a_file_that_compose_includes(host, monkeypatch):
    monkeypatch.setattr(commands, "SETTLE_S", 0)
    unit = unit_of("docker-compose up -d", **host.compose("name: shop\nservices:\n  db:\n    restart: always\n"))
    supervised = host.manage(unit, stored=confirmed("compose:shop/db"))
    host.write("configuration", "name: shop\n" + SHOP)
    trio.run(supervised.guard)
    supervised.begin_start([UNIT])
    assert supervised.unrecorded_pins() == [UNIT]


def test_a_unit_that_sets_something_up_is_not_affected(host):
    host.start = START
    host.run("older", EARLIER)
    supervised = host.manage(unit_of("ip route add 192.0.2.0/24 dev lo", ExecStop="true", **ONESHOT))
    assert report_of(supervised) == ManagedUnit(UNIT)
    assert not warnings_of(supervised)


def test_a_name_replaces_the_reading_and_all_that_is_confirmed(host):
    host.start = START
    for name in ("web", "db", "other"):
        host.run(name, MEANWHILE)
    unit = unit_of("docker-compose up -d", **host.compose(SHOP))
    supervised = host.manage(unit, "docker:db", stored=confirmed("docker:web"))
    assert report_of(supervised) == ManagedUnit(UNIT, escapes=True)
    assert not (host.root / "docker-compose.log").exists()
    assert host.skipped_by_docker() == {"db"}
    supervised.name(())
    look(supervised)
    assert not guards.read_claims()


def test_a_name_that_matches_nothing_pins_the_service(host, monkeypatch):
    monkeypatch.setattr(watch, "OTHER_DELAY_S", -1)
    host.start = START
    supervised = host.manage(unit_of("server"), "docker:wbe")
    assert "correct the setting" in warnings_of(supervised)
    assert report_of(supervised).may_return
    assert not supervised.sees_all_of(UNIT)


def test_a_proposed_container_that_the_unit_has_not_started_bars_a_start_but_fails_no_stop(host):
    host.run("web", EARLIER)
    unit = unit_of("docker start web")
    supervised = host.manage(unit)
    assert supervised.suspicion().activity is Activity.UNKNOWN
    assert trio.run(supervised.observe) == CLEAR
    assert not report_of(supervised).may_return
    assert not guards.read_claims()
    for start, stopped, barring in ((START, [], ["docker:web"]), (Start(1, 9), ["docker:web"], [])):
        preview = Preview(scope_with(unit), (), {UNIT: start})
        assert (preview.stopped, preview.barring) == (stopped, barring)
        assert bool(preview.returning) == bool(barring)


@pytest.mark.parametrize("has_started", [True, False])
def test_the_service_is_pinned_from_before_its_first_start_until_that_is_over(host, has_started):
    supervised = host.manage(unit_of("docker start web"))
    assert not report_of(supervised).may_return
    supervised.begin_start([UNIT])
    assert supervised.unrecorded_pins() == [UNIT]
    supervised.recall((), [UNIT])
    assert not supervised.unrecorded_pins()
    look(supervised)
    assert report_of(supervised).may_return
    if has_started:
        host.run("web", time.monotonic())
    trio.run(supervised.end_start)
    payloads = confirmed("docker:web") if has_started else ()
    assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True, payloads=payloads)
    assert bool(guards.read_claims()) == has_started


@pytest.mark.parametrize(
    ("command", "is_pinned"),
    [("docker start web", False), ("docker start web db", True), ("docker run --rm --name db image", False)],
)
def test_a_later_start_is_pinned_only_for_a_new_container_that_may_return(host, command, is_pinned):
    supervised = host.manage(unit_of(command), stored=confirmed("docker:web"))
    supervised.begin_start([UNIT])
    assert bool(supervised.unrecorded_pins()) == is_pinned


@pytest.mark.parametrize(
    ("configuration", "is_pinned"),
    [(SHOP, False), (SHOP.replace("'no'", "always"), True), ("", True)],
    ids=["unchanged", "edited", "no answer"],
)
def test_a_later_start_of_compose_is_pinned_unless_it_adds_nothing_that_may_return(host, configuration, is_pinned):
    unit = unit_of("docker-compose up -d", **host.compose(configuration))
    supervised = host.manage(unit, stored=confirmed("compose:shop/db"))
    supervised.begin_start([UNIT])
    assert bool(supervised.unrecorded_pins()) == is_pinned


def test_the_pin_outlasts_a_failed_start_that_has_left_an_unconfirmed_container(host):
    supervised = host.manage(unit_of("docker start web"))
    supervised.begin_start([UNIT])
    # dockerd is about to restart it, so it has no process to confirm.
    config = host.container("web")
    trio.run(supervised.end_start)
    assert not guards.read_claims()
    assert not report_of(supervised).lifts_pin
    config.unlink()
    look(supervised)
    assert report_of(supervised).lifts_pin


@pytest.mark.parametrize("policy", ["always", "no"])
def test_an_upgrade_pins_the_service_if_a_running_container_that_may_return_loses_its_guard(host, policy):
    host.start = START
    host.inherit('"Name":"/(db|web)"')
    host.run("web", MEANWHILE)
    host.run("db", 99, policy=policy)
    supervised = host.manage(unit_of("sh -c 'docker start web\n(docker start db)'"))
    look(supervised)
    assert host.skipped_by_docker() == {"web"}
    assert report_of(supervised).may_return == (policy == "always")


def test_a_guest_with_autostart_is_no_longer_suspected_once_another_service_guards_it(host, monkeypatch):
    monkeypatch.setattr(engines, "LIBVIRT_AUTOSTART", host.write("autostart/mail.xml", "").parent)
    host.start = START
    supervised = host.manage(unit_of("server"), stored=(UnitPayload(UNIT, "libvirt:mail"),))
    assert report_of(supervised).may_return
    host.manage(unit_of("server", "mail.service"), "libvirt:mail", service="mail")
    look(supervised)
    assert report_of(supervised) == ManagedUnit(UNIT)


@pytest.mark.parametrize(("user", "asked"), [("", [("docker-compose", "-p", "secret")]), ("app", [])])
def test_a_script_cannot_have_the_runner_read_variables_for_its_user(host, user, asked):
    script = f". {host.write('private', 'PASSWORD=secret')}; docker-compose -p $PASSWORD up"
    proposal = propose(unit_of(f"sh -c '{script}'", User=user))
    assert [one.question.words for one in proposal.questions] == asked


def test_compose_is_never_asked_as_root_for_another_user(host):
    assert not proposed_by(unit_of("docker-compose up -d", User="no-such-user", **host.compose(SHOP)))
    assert not (host.root / "docker-compose.log").exists()


def test_a_proposal_that_matches_nothing_pins_the_service(host):
    host.start = START
    supervised = host.manage(unit_of("docker start web"))
    assert "is not on this host" in warnings_of(supervised)
    assert report_of(supervised).may_return
    assert not supervised.sees_all_of(UNIT)


@pytest.mark.parametrize("start", [START, None])
def test_a_claim_of_release_0_5_is_narrowed_to_what_the_unit_starts(host, start):
    host.start = start
    host.inherit('"com.docker.compose.project":"(shop)"')
    host.run("exporter", EARLIER, of_shop("exporter"))
    if start:
        host.run("db", EARLIER, of_shop("db"))
    else:
        host.container("db", of_shop("db"), running=False)
    supervised = host.manage(unit_of("docker-compose up -d", **host.compose(SHOP)))
    look(supervised)
    assert report_of(supervised) == ManagedUnit(UNIT, payloads=confirmed("compose:shop/db") if start else ())
    assert host.skipped_by_docker() == {"db"}


def test_a_guard_outlasts_a_record_without_payloads_and_a_missing_file(host):
    host.container("web", running=False)
    script = host.write("disk/start", "#!/bin/sh\ndocker start web")
    supervised = host.manage(unit_of(str(script)), stored=confirmed("docker:web"))
    supervised.recall((), ())
    look(supervised)
    script.unlink()
    look(supervised)
    assert host.skipped_by_docker() == {"web"}


@pytest.mark.parametrize("still_runs", [True, False])
def test_a_confirmation_outlasts_an_edit_until_the_unit_runs_without_the_container(host, still_runs):
    host.start = START
    host.run("db", MEANWHILE)
    if still_runs:
        host.run("web", EARLIER)
    supervised = host.manage(unit_of("docker start db"), stored=confirmed("docker:web"))
    assert report_of(supervised).payloads == confirmed("docker:db", *["docker:web"] * still_runs)


@pytest.mark.parametrize(
    ("command", "properties", "advice", "may_return"),
    [
        ("docker run image --name web", {}, "put --name", False),
        ("docker run $OPTIONS --restart=always image", {}, "put --name", True),
        ("docker run --restart no image", {}, "put --name", False),
        ("podman run --restart always --name web image", {"User": "1000"}, "as root", True),
        ("podman kube play pod.yaml", {"User": "1000"}, "as root", True),
        ("docker --context other start web", {}, "default connection", True),
        ("docker start web", {"Environment": ["DOCKER_CONTEXT=rootless"]}, "default connection", True),
        ("docker start $UNSET", {}, "--payload", False),
        ("podman pod start web", {}, "--payload", False),
        ("lxc-start -n web", {}, "inside the unit", False),
        ("make up", {"RemainAfterExit": True, "After": ["docker.service"]}, "--payload", False),
        ("server", {"ExecStartPre": "docker start database"}, "start it in ExecStart=", False),
        ("server", {"ExecStartPre": "docker run -d --restart always app"}, "put --name", True),
    ],
)
def test_what_cannot_be_proposed_is_a_warning_and_no_claim(host, command, properties, advice, may_return):
    unit = unit_of(command, **properties)
    supervised = host.manage(unit)
    assert advice in warnings_of(supervised)
    assert report_of(supervised).may_return == may_return
    assert not guards.read_claims()
    assert bool(Preview(scope_with(unit), (), {}).returning) == may_return


def test_what_a_unit_starts_early_and_stops_is_its_payload(host):
    host.run("web", MEANWHILE)
    unit = unit_of("docker wait web", ExecStartPre="docker start web", ExecStop="docker stop web")
    preview = Preview(scope_with(unit), (), {UNIT: START})
    assert preview.active == [UNIT]
    assert preview.through_helpers == {UNIT}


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


def test_podman_restarts_only_other_containers(host):
    host.manage(unit_of("podman start web"), "podman:web")
    host.program("systemctl", "echo ExecStart=podman start --all --filter restart-policy=always")
    host.program("podman", """[ $1 != ps ] || echo 'a1 "Name":"/web" null\nb2 "Name":"/web2" null'""")
    assert host.start_unit("podman-restart.service") == 0
    assert [call for call in host.calls("podman") if call.startswith("start")] == ["start b2"]


def test_libvirt_refuses_a_guest_for_as_long_as_its_unit_is_guarded(host):
    def is_refused(*words):
        return bool(subprocess.run([host_files.LIBVIRT_HOOK, *words], input=b"<domain/>", check=False).returncode)

    host.program("systemctl", "echo active")
    supervised = host.manage(unit_of("virsh start mail"), "libvirt:mail")
    host.manage(unit_of("docker start web", "web.service"), "docker:web", service="web")
    assert "reload libvirtd.service" in host.calls("systemctl")
    assert not is_refused("web", "prepare")
    assert not is_refused("mail", "reconnect")
    host_files.remove_guard("web.service")
    assert is_refused("mail", "prepare")
    host.write("var/lib/libvirt/qemu/save/mail.save", "")
    assert "virsh managedsave-remove mail" in trio.run(supervised.observe).veto
    host_files.guard_path(UNIT).unlink()
    assert not is_refused("mail", "prepare")
    host_files.remove_guard(UNIT)
    assert not host_files.LIBVIRT_HOOK.exists()
    assert not list(host_files.UNITS.iterdir())


def test_libvirt_resumes_only_other_guests(host):
    host.manage(unit_of("virsh start mail"), "libvirt:mail")
    for name, uuid in (("mail", "a-1"), ("mail2", "b-2")):
        host.write(f"etc/libvirt/qemu/{name}.xml", f"<domain>\n  <uuid>{uuid}</uuid>\n</domain>\n")
    resumed = host.write("var/lib/libvirt/libvirt-guests", "default a-1 b-2\n")
    assert host.start_unit("libvirt-guests.service") == 0
    assert resumed.read_text() == "default b-2\n"


def test_a_start_reads_a_script_on_its_own_mount_before_running_it(host):
    unit = unit_of(f"{host.root}/disk/start", Requires=["srv.mount"], After=["srv.mount", "docker.service"])
    scope = scope_with(unit)
    scope.members["srv.mount"] = Member(make_unit("srv.mount"), "", Role.WORKER)
    scope.storage = {"srv.mount"}
    pins = []

    async def start_service():
        async def start(name):
            pins.append((name, group.supervised.unrecorded_pins()))
            host.write("disk/start", "#!/bin/sh\ndocker start web")

        systemd = Mock(start=start, refresh=AsyncMock(), watch=lambda *_: Mock(has_job=False))
        systemd.properties = host.properties
        group = UnitGroup(systemd)
        group.follow(scope)
        await group.start((), AsyncMock())

    trio.run(start_service)
    assert pins == [("srv.mount", []), (UNIT, [UNIT])]


def test_a_guard_that_is_not_loaded_forbids_the_start_and_is_loaded_later(host):
    host.program("systemctl", "exit 1")
    with pytest.raises(OSError, match="cannot guard"):
        host.own_web()
    host.program("systemctl")
    host.own_web()
    assert host.calls("systemctl") == ["daemon-reload"] * 2


def test_an_unnamed_container_that_the_unit_has_left_prevents_its_next_start(host):
    host.start = START
    host.run("calm_bohr", MEANWHILE)
    host.run("other_bohr", EARLIER)
    supervised = host.manage(unit_of("docker run -d --restart always -e PASSWORD=secret app"))
    assert report_of(supervised).payloads == (UnitPayload(UNIT, "docker:calm_bohr"),)
    assert trio.run(supervised.observe).is_absent, "a failed stop would reset the host"
    with pytest.raises(OSError, match="calm_bohr"):
        supervised.begin_start([UNIT])


def test_an_idle_runner_asks_compose_only_after_a_change(host, monkeypatch):
    monkeypatch.setattr(commands, "SETTLE_S", 0)
    supervised = host.manage(unit_of("docker-compose up", **host.compose("name: shop\n" + SHOP)))
    look(supervised)
    assert host.calls("docker-compose") == ["config"]
    host.write("shop/.env", "COMPOSE_PROJECT_NAME=store # a comment")
    trio.run(supervised.stop, UNIT, 0)
    assert host.calls("docker-compose") == ["config"]
    look(supervised)
    assert host.calls("docker-compose") == ["config"] * 2


def test_a_stop_is_not_verified_while_docker_starts(host):
    host.container("web", running=False)
    supervised = host.own_web()
    host.program("systemctl", "echo activating")
    assert trio.run(supervised.observe).is_absent
    ServiceFiles("app").environment.touch()
    assert trio.run(supervised.observe).is_present


def test_a_failed_stop_command_matters_if_the_unit_does_more(host):
    unit = unit_of("sh -c 'docker start web; attach-disk'")
    assert not host.manage(unit, stored=confirmed("docker:web")).sees_all_of(UNIT)


def test_a_container_that_another_service_runs_here_is_no_copy(host):
    host.container("web")
    supervised = host.own_web()
    host.manage(unit_of("docker start web", "other.service"), "docker:web", service="other")
    assert trio.run(supervised.observe).is_present
    ServiceFiles("other").environment.touch()
    assert trio.run(supervised.observe).is_absent
    assert "another service" in warnings_of(supervised)


@pytest.mark.parametrize("name", ["7", 'the "old" one', "a\\b", "R&D (1)"])
def test_a_guest_of_any_name_is_guarded_and_is_ended_by_its_uuid(host, name):
    uuid = "0b1d0e4c-6f0a-4c57-9a53-3c1f6a2d7e10"
    supervised = host.manage(unit_of("virsh start mail"), f"libvirt:{name}")
    assert subprocess.run([host_files.LIBVIRT_HOOK, name, "prepare"], input=b"", check=False).returncode
    words = ["sh", "-c", "echo; read line", f"guest={name},debug-threads=on", "-uuid", uuid]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        qemu.stdout.readline()
        host.write(f"run/libvirt/qemu/{name}.pid", str(qemu.pid))
        trio.run(supervised.stop, UNIT, 0)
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
        trio.run(supervised.stop, UNIT, 0)
        assert qemu.wait(20) == -9
    assert host.calls("virsh") == ["--connect=qemu:///system destroy -- mail"]
    assert "mail, which has not stopped cleanly" in capfd.readouterr().err
    assert trio.run(supervised.observe).is_absent


def test_a_container_that_stops_cleanly_is_not_killed(host):
    host.program("docker", f"rm {host.container('web')}")
    host.container("web2")
    trio.run(host.own_web().stop, UNIT, 60)
    assert host.calls("docker") == ["--host=unix:///run/docker.sock stop -- web"]


@pytest.mark.parametrize("state", [State.STOPPING, State.STOPPED])
def test_a_proposed_container_is_reported_from_the_moment_that_the_service_has_stopped(host, state):
    host.run("web", EARLIER)
    supervised = host.manage(unit_of("docker start web"))
    workload = SystemdWorkload("app", Definition(Resources()), Mock(scheduler=Scheduler(None, print)), None)
    workload._parts.units.supervised = supervised
    workload._observer.seen = trio.run(supervised.observe)
    workload.state = state
    assert workload.observation.suggests_copy == (state is State.STOPPED)
