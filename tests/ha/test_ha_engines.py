"""How the runner finds and ends a service's containers: by the kernel first, and whatever else the engine has."""

import errno
import json
import os
import shutil
import subprocess
import threading
import time
from contextlib import ExitStack
from unittest.mock import Mock

import pytest
import trio
from unit_models import make_unit

from totemd.errors import OperatorError
from totemd.ha import host_files, programs
from totemd.ha.core.model.conditions import Effect
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, Activity
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import unit_group
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.supervisors import engines, guards, podman, podman_store, state_files, tracker
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.workload import SystemdWorkload
from totemd.host import processes

UNIT = "app.service"
SHOP = {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}
WEB = "podman:web"
SHOP_DB = "compose:shop/db"
PODMAN = """\
case $1 in
ps) cat {root}/matches ;;
*) exit 125 ;;
esac"""


class Host:
    """A directory with the engines' files. A container is a real process that /proc seems to show in its cgroup."""

    def __init__(self, root, stack):
        self.root = root
        self.stack = stack
        self.index = []
        self.cgroups = {}
        self.reads = []

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text=""):
        self.write(f"bin/{name}", f'#!/bin/sh\necho "$*" >>{self.root}/calls\n{text}\n').chmod(0o755)

    def calls(self):
        """Return the engines' calls since the last time."""
        calls = (self.root / "calls").read_text().splitlines()
        self.write("calls", "")
        return calls

    def text_of(self, path):
        self.reads.append(str(path))
        process = self.cgroups.get(str(path))
        if process and process[0].poll() is None:
            return f"0::/{process[1]}.scope\n"
        return REAL_TEXT_OF(path)

    def spawn(self, *words):
        process = self.stack.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE))
        self.stack.callback(process.kill)
        return process

    def run(self, container):
        process = self.spawn("sleep", "60")
        self.cgroups[f"/proc/{process.pid}/cgroup"] = process, container
        return process

    def docker(self, name, pid=0, policy="no", labels=None):
        config = {
            "State": {"Running": True, "Pid": pid},
            "Config": {"Labels": labels},
            "Name": f"/{name}",
            "Driver": "overlay2",
            "HasBeenStartedBefore": True,
        }
        directory = f"var/lib/docker/containers/id-{name}"
        self.write(f"{directory}/hostconfig.json", json.dumps({"RestartPolicy": {"Name": policy}}))
        return self.write(f"{directory}/config.v2.json", json.dumps(config, separators=(",", ":")))

    def podman(self, name, labels=None, pid_file="run/containers/storage/vfs-containers/{}/userdata/pidfile"):
        """Create and start a container."""
        container = f"id-{name}"
        self.index.append({"id": container, "names": [name]})
        self.write("var/lib/containers/storage/vfs-containers/containers.json", json.dumps(self.index))
        if labels == SHOP:
            self.write("matches", container)
        process = self.run(container)
        is_json = not pid_file.endswith("pidfile")
        state = {"pid": process.pid, "init_process_pid": process.pid} if is_json else process.pid
        self.write(pid_file.format(container), json.dumps(state))
        return process

    def silence_podman(self):
        self.program("podman", "exec sleep 5")

    def track(self, name):
        """Return the tracker of a runner that has just started."""
        podman._memory.cache_clear()
        host_files.update(host_files.guard_path(UNIT), host_files.guard_text("app", UNIT, watched=True))
        guards.install({UNIT: [PayloadName.parse(name)]})
        result = tracker.Tracker(lambda: None)
        result.follow({UNIT: make_unit(UNIT)}, {UNIT: UNIT})
        self.calls()
        return result


REAL_TEXT_OF = engines.text_of


@pytest.fixture
def host(tmp_path, monkeypatch):
    for module, names in (
        (host_files, "RUN UNITS CLAIMS LIBVIRT_HOOK"),
        (engines, "DOCKER_PID LIBVIRT_RUN LIBVIRT_SAVES"),
        (podman_store, "SETTINGS DEFAULT_SETTINGS GRAPH_ROOT RUN_ROOT RUNC CRUN"),
    ):
        for name in names.split():
            monkeypatch.setattr(module, name, tmp_path / getattr(module, name).relative_to("/"))
    for directory in (host_files.RUN, host_files.UNITS, host_files.CLAIMS.parents[1]):
        directory.mkdir(parents=True)
    monkeypatch.setattr(engines, "_docker_roots", lambda _: {tmp_path / "var/lib/docker"})
    monkeypatch.setitem(programs._ENVIRONMENT, "PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    with ExitStack() as stack:
        host = Host(tmp_path, stack)
        for module in (engines, podman_store):
            monkeypatch.setattr(module, "text_of", host.text_of)
        host.write("calls", "")
        host.write("matches", "")
        host.write("run/docker.pid", str(os.getpid()))
        host.program("podman", PODMAN.format(root=tmp_path))
        for name in ("systemctl", "docker", "virsh"):
            host.program(name)
        yield host


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(engines, "KILL_S", 0.1)
    monkeypatch.setattr(tracker, "_CLEAN_UP_S", 0)
    monkeypatch.setattr(tracker, "_ENGINE_POLL_S", 0.01)
    return lambda: monkeypatch.setattr(podman, "WAIT_S", 0.05)


def observe(tracked):
    return trio.run(tracked.observe, ())


def end(process):
    process.kill()
    process.wait()


def test_podman_is_never_asked_about_a_container_that_is_named(host):
    host.podman("web2")
    web = host.podman("web")
    tracked = host.track(WEB)
    assert observe(tracked).is_present
    end(web)
    host.podman("later")
    assert observe(tracked) == CLEAR
    assert not host.calls()


def test_a_search_by_labels_is_repeated_only_for_a_new_container(host):
    host.podman("other")
    tracked = host.track(SHOP_DB)
    assert observe(tracked) == observe(tracked) == CLEAR
    (call,) = host.calls()
    labels = "com.docker.compose.project.working_dir", *map("=".join, SHOP.items())
    assert call.split()[4:] == [f"--filter=label={label}" for label in labels]
    host.podman("db", labels=SHOP)
    assert observe(tracked).is_present


@pytest.mark.parametrize("pid_file", ["run/runc/{}/state.json", "run/crun/{}/status"])
def test_a_container_is_found_in_another_storage_and_without_its_pid_file(host, pid_file):
    host.podman("web", pid_file=pid_file)
    host.write("etc/containers/storage.conf", f'[storage]\ngraphroot = "{host.root}/moved"\n')
    podman_store.GRAPH_ROOT.rename(host.root / "moved")
    assert observe(host.track(WEB)).is_present


def test_the_kernel_shows_a_copy_and_its_end_while_podman_is_silent(host, impatient):
    impatient()
    host.silence_podman()
    web = host.podman("web")
    tracked = host.track(WEB)
    assert observe(tracked).is_present
    end(web)
    assert observe(tracked).is_absent


def test_a_new_runner_knows_a_container_by_its_labels_while_podman_is_silent(host, impatient):
    database = host.podman("db", labels=SHOP)
    ServiceFiles("app").environment.touch()
    observe(host.track(SHOP_DB))
    impatient()
    host.silence_podman()
    other = host.podman("other")
    tracked = host.track(SHOP_DB)
    assert observe(tracked).is_present
    end(database)
    assert observe(tracked).activity is Activity.UNKNOWN, "the other one may be a new container of the project"
    end(other)
    assert observe(tracked).is_absent


def test_silence_is_a_condition_of_a_standby_but_proves_no_stop_of_an_unknown_container(host, impatient):
    impatient()
    host.silence_podman()
    host.podman("other")
    tracked = host.track(SHOP_DB)
    seen = observe(tracked)
    assert not seen.suggests_copy
    assert [(found.id, found.effect) for found in seen.conditions] == [("silent-engine:podman", Effect.LAST_RESORT)]
    ServiceFiles("app").environment.touch()
    assert observe(tracked).activity is Activity.UNKNOWN


def test_a_restart_that_waits_for_podman_counts_as_a_copy_and_is_killed(host, impatient):
    web = host.podman("web")
    conmon = shutil.copy("/bin/sh", host.root / "conmon")
    monitor = host.spawn(conmon, "-c", "(echo; exec sleep 5); exit 7", "id-web", "more")
    monitor.stdout.readline()
    pid_file = host.write("run/containers/storage/vfs-containers/id-web/userdata/conmon.pid", str(monitor.pid))
    observe(host.track(WEB))
    pid_file.unlink()
    end(web)
    host.silence_podman()
    tracked = host.track(WEB)
    assert observe(tracked).is_present
    trio.run(tracked.stop, UNIT, 0)
    assert monitor.poll() == 7, "the monitor must outlive its exit command"
    assert observe(tracked) == CLEAR


@pytest.mark.parametrize("config", [[], {"Name": "/web"}, {"Name": "/web", "State": "running"}])
def test_state_files_of_an_unknown_format_are_an_error_that_names_the_engine(host, config):
    host.docker("web").write_text(json.dumps(config))
    with pytest.raises(OperatorError, match="the state of docker has an unknown format"):
        engines.running()


def test_a_stop_ends_with_the_process_although_the_client_hangs(host, impatient, capfd):
    web = host.podman("web")
    tracked = host.track(WEB)
    observe(tracked)
    host.program("podman", f"kill {web.pid}; exec sleep 60")
    began = time.monotonic()
    trio.run(tracked.stop, UNIT, 60)
    assert time.monotonic() - began < tracker.STRAY_WAIT_S
    assert observe(tracked) == CLEAR
    assert capfd.readouterr().err == "stopping the podman container web\n"


@pytest.mark.parametrize(("patience_s", "granted_s"), [(60, 10), (5, 5)])
def test_a_stray_container_gets_ten_seconds_at_most(host, impatient, monkeypatch, patience_s, granted_s):
    web = host.podman("web")
    tracked = host.track(WEB)
    observe(tracked)
    request_stop = Mock(side_effect=lambda *_: web.kill())
    monkeypatch.setattr(engines, "request_stop", request_stop)
    trio.run(tracked.stop, UNIT, patience_s)
    assert request_stop.call_args.args[1] == granted_s


def test_a_stop_and_a_kill_are_each_reported_once(host, impatient):
    host.podman("web")
    host.podman("other")
    tracked = host.track(WEB)
    notes = []
    tracked.report_to(notes.append)
    observe(tracked)
    host.program("podman", "exit 1")
    trio.run(tracked.stop, UNIT, 0.3)
    assert notes == ["stops the podman container web", "kills the podman container web"]


@pytest.mark.parametrize(("policy", "is_present"), [("no", False), ("", False), ("always", True), ("on-failure", True)])
def test_the_end_of_a_process_proves_a_stop_unless_dockerd_may_restart_it(host, policy, is_present):
    web = host.run("id-web")
    host.docker("web", web.pid, policy)
    tracked = host.track("docker:web")
    assert observe(tracked).is_present
    end(web)
    assert observe(tracked).is_present == is_present


class Manager(Systemd):
    """Is asked only whether the host shuts down."""

    def __init__(self):
        super().__init__(lambda: None, lambda _: None)
        self.is_going_down = False

    async def is_shutting_down(self):
        return self.is_going_down


def stop_with(tracked, end_the_wait, prepare=lambda _: None):
    """Stop the unit, and call `end_the_wait` once the stop waits. Return the warnings until then."""
    systemd = Manager()
    group = UnitGroup(systemd)
    group.supervised.tracker = tracked
    prepare(group)
    warnings = []

    async def meanwhile():
        while not tracked.holdups():
            await trio.sleep(0.01)
        ends_by = group.patience.ends_by
        while group.patience.ends_by == ends_by:
            await trio.sleep(0.01)
        warnings.extend(condition.id for condition in tracked.holdups())
        end_the_wait(systemd)

    async def stop():
        with trio.fail_after(20):
            async with trio.open_nursery() as tasks:
                tasks.start_soon(meanwhile)
                await group.stop(make_unit(UNIT), 0, 0)
                tasks.cancel_scope.cancel()

    trio.run(stop)
    assert not tracked.holdups()
    return warnings


@pytest.fixture
def frozen_docker(host, impatient):
    host.docker("web", host.run("id-web").pid, "always")
    host.program("docker", "exec sleep 5")
    return host.track("docker:web")


def test_a_stop_waits_until_a_frozen_dockerd_has_obeyed(host, frozen_docker):
    config = host.root / "var/lib/docker/containers/id-web/config.v2.json"
    obey = f"""sed -i 's/"Running":true/"Running":false/' {config}"""
    assert stop_with(frozen_docker, lambda _: host.program("docker", obey)) == ["silent-engine:docker"]
    assert observe(frozen_docker) == CLEAR


def test_a_shutdown_of_the_host_ends_the_wait_for_an_engine(frozen_docker):
    assert stop_with(frozen_docker, lambda systemd: setattr(systemd, "is_going_down", True))
    assert observe(frozen_docker).is_present


def test_a_runner_that_is_to_exit_waits_for_an_engine_only_for_a_time(frozen_docker, monkeypatch):
    monkeypatch.setattr(unit_group, "EXIT_WAIT_S", 0.05)
    workload = SystemdWorkload("app", Definition(Resources()), Mock(scheduler=Scheduler(None, print)), None)

    def prepare(group):
        monkeypatch.setattr(workload._parts.units, "note_exit", group.note_exit)

    assert stop_with(frozen_docker, lambda _: workload.note_exit(), prepare)
    assert observe(frozen_docker).is_present


def test_a_stop_waits_for_podman_to_identify_a_container_and_then_ends_it(host, impatient, monkeypatch):
    impatient()
    monkeypatch.setattr(podman, "RETRY_S", 0)
    host.program("podman", "exit 125")
    other = host.podman("other")
    database = host.podman("db", labels=SHOP)
    tracked = host.track(SHOP_DB)
    ServiceFiles("app").environment.touch()
    answer = PODMAN.format(root=host.root)
    assert stop_with(tracked, lambda _: host.program("podman", answer)) == ["silent-engine:podman"]
    database.wait(5)
    assert other.poll() is None


def test_a_stop_waits_for_a_frozen_dockerd_although_the_killed_process_ends_late(frozen_docker, monkeypatch):
    kill = engines.cgroups.kill_processes
    monkeypatch.setattr(engines.cgroups, "kill_processes", lambda pids: threading.Timer(0.3, kill, [pids]).start())
    warnings = stop_with(frozen_docker, lambda systemd: setattr(systemd, "is_going_down", True))
    assert warnings == ["silent-engine:docker"]


def test_a_stop_does_not_wait_for_a_process_that_survives_the_kill(frozen_docker, monkeypatch):
    monkeypatch.setattr(tracker, "KILL_WAIT_S", 0.1)
    monkeypatch.setattr(engines, "kill", lambda _: None)
    assert stop_with(frozen_docker, lambda _: None) == []
    assert observe(frozen_docker).is_present


def test_a_poll_reads_no_file_of_a_bystander_unless_it_has_changed(host, monkeypatch):
    monkeypatch.setattr(state_files, "SETTLE_S", 0)
    host.podman("web")
    for number in range(20):
        host.podman(f"other{number}")
        config = host.docker(f"other{number}", policy="always")
    claims = list(map(PayloadName.parse, ("docker:web", WEB, SHOP_DB)))
    engines.find(claims)
    host.reads.clear()
    host.calls()
    assert len(engines.find(claims).guests) == 1
    assert not [path for path in host.reads if "other" in path or path.endswith("containers.json")]
    assert not host.calls()
    config.write_text(config.read_text().replace("/other19", "/web"))
    assert len(engines.find(claims).guests) == 2


@pytest.mark.parametrize(
    ("name", "argument", "is_found"),
    [
        ("mail", "guest=mail,debug-threads=on", True),
        ("mail", "guest=mail", True),
        ("a,b", "guest=a,,b", True),
        ("a", "guest=a,,b", False),
        ("mail", "guest=mail2", False),
    ],
)
def test_a_guest_is_known_by_its_name_with_or_without_further_options(host, name, argument, is_found):
    qemu = host.spawn("sh", "-c", "echo; sleep 5; :", argument)
    qemu.stdout.readline()
    host.write(f"run/libvirt/qemu/{name}.pid", str(qemu.pid))
    assert observe(host.track(f"libvirt:{name}")).is_present == is_found


def test_the_storage_is_where_the_last_drop_in_puts_it(host):
    host.podman("web")
    podman_store.GRAPH_ROOT.rename(host.root / "moved")
    for path, root in (
        ("etc/containers/storage.conf", "main"),
        ("etc/containers/storage.conf.d/10-early.conf", "early"),
        ("usr/share/containers/storage.conf.d/50-site.conf", "masked"),
        ("etc/containers/storage.conf.d/50-site.conf", "moved"),
        ("etc/containers/storage.conf.d/60-old.conf.bak", "backup"),
    ):
        host.write(path, f'[storage]\ngraphroot = "{host.root}/{root}"\n')
    host.write("usr/share/containers/storage.rootful.conf.d/90-driver.conf", '[storage]\ndriver = "vfs"\n')
    assert observe(host.track(WEB)).is_present


def test_a_pid_file_whose_number_was_reused_names_no_process_of_the_container(host):
    end(host.podman("web"))
    files = "run/containers/storage/vfs-containers/id-web/userdata"
    stranger = host.run("id-other")
    conmon = shutil.copy("/bin/sh", host.root / "conmon")
    other_monitor = host.spawn(conmon, "-c", "echo; sleep 5; :", "id-other", "more")
    other_monitor.stdout.readline()
    host.write(f"{files}/pidfile", str(stranger.pid))
    host.write(f"{files}/conmon.pid", str(other_monitor.pid))
    assert observe(host.track(WEB)) == CLEAR


def test_a_process_that_outlasts_the_main_one_in_its_cgroup_is_a_copy(host, monkeypatch):
    monkeypatch.setattr(podman_store.cgroups, "root", lambda: f"{host.root}/cgroup")
    web = host.podman("web")
    members = host.write("cgroup/id-web.scope/cgroup.procs", str(host.run("id-web").pid))
    tracked = host.track(WEB)
    observe(tracked)
    end(web)
    assert observe(tracked).is_present
    members.write_text("")
    assert observe(tracked) == CLEAR


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENOMEM])
def test_a_shortage_does_not_make_the_runner_forget_the_cgroup_of_a_container(host, monkeypatch, number):
    def read(path, real_read=processes._read):
        if path.endswith("/cgroup.procs"):
            raise OSError(number, os.strerror(number))
        return real_read(path)

    monkeypatch.setattr(podman_store.cgroups, "root", lambda: f"{host.root}/cgroup")
    web = host.podman("web")
    members = host.write("cgroup/id-web.scope/cgroup.procs", str(host.run("id-web").pid))
    tracked = host.track(WEB)
    observe(tracked)
    end(web)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "_read", read)
        assert observe(tracked).is_present
    assert observe(tracked).is_present
    members.write_text("")
    assert observe(tracked) == CLEAR


def test_a_stop_is_not_verified_while_a_kill_is_pending(host):
    web = host.podman("web")
    tracked = host.track(WEB)
    observe(tracked)
    assert tracked.kill_soon()
    end(web)
    assert observe(tracked).is_present
