"""The decisions of a live move's copy, without QEMU. test_ha_qemu_live.py has the real one."""

import json
import os
import shlex
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from totemd.ha.runner import cgroups
from totemd.ha.runner.guests.qemu import attachment, channel, diskless, transfer
from totemd.ha.runner.guests.qemu.diskless import Layout, Slot
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError, Refusal
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.trial import Provided

pytestmark = pytest.mark.realtime

KEY = bytes(range(32))
PROVIDED = Provided(("/own/",), ("192.0.2.9",))
DISK = Slot("disk", "/machine/peripheral/vda", "#block1", 512)
NULL = "driver=null-co,size=512,read-zeroes=on,read-only=off"


def defined(options):
    return Settings(("kvm", *shlex.split(options)), "/shared")


def planned(options, *slots):
    return diskless.plan(defined(options), PROVIDED, Layout(slots), Path("/run/receiver"), Path("/run/vm"))


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("-snapshot", "temporary image"),
        ("-drive file=/a,snapshot=on", "temporary image"),
        ("-readconfig /etc/vm", "may define disks"),
        ("-set drive.a.file=/a", "changes another option"),
        ("-runas nobody", "opening the disks"),
        ("-run-with user=nobody", "opening the disks"),
        ("-kernel /own/vmlinuz", "-kernel needs /own/vmlinuz"),
        ("-virtfs local,path=/own", "needs /own before"),
        ("-chardev file,id=a,path=/own/log,mux=on", "needs /own/log"),
        ("-vnc 192.0.2.9:1", "address 192.0.2.9"),
        ("-monitor unix:/shared/monitor,server=on", "socket /shared/monitor"),
        ("-chardev socket,id=tpm,path=/run/tpm", "of its host"),
        ("-device vfio-pci,host=01:00.0", "of its host"),
        ("-device scsi-block,drive=a", "of its host"),
        ("-netdev vhost-user,id=a", "of its host"),
        ("-object memory-backend-file,mem-path=/shared/a,share=on", "could overwrite"),
        pytest.param(f"-hda /{'a' * 1000}", "over 980 bytes", id="long"),
    ],
)
def test_a_definition_that_cannot_move_live_says_why(options, cause):
    assert cause in diskless.obstacle(defined(options), PROVIDED)


@pytest.mark.parametrize("options", ["-vnc unix:/shared/a", "-chardev socket,id=a,path=/shared/a,server=on"])
def test_a_socket_on_the_shared_storage_is_found_in_either_notation(options):
    assert "its socket /shared/a is on the shared storage" in diskless.obstacle(defined(options), PROVIDED)


def test_harmless_options_stay_as_they_are():
    options = (
        "-kernel /owner/vmlinuz -append root=/own/a -vnc 192.0.2.99:1 -nic bridge,br=br0 -nic tap -gdb tcp::1234 "
        "-object memory-backend-file,mem-path=/dev/hugepages,share=on -nodefaults -drive media=cdrom"
    )
    assert planned(options, Slot("cd", "/cd")).command == defined(options).command


@pytest.mark.parametrize(
    ("options", "launched", "opened"),
    [
        ("-enable-kvm /own/a,b", "index=0,media=disk", "media=disk,file=/own/a,,b"),
        (
            "-drive file=/a,,id=b,id=disk,cache=none,aio=native,iops=9",
            "id=disk,cache=none,iops=9",
            "file=/a,,id=b,cache=none,aio=native",
        ),
        ("--drive if=virtio,file.filename=/a", "if=virtio", "file.filename=/a"),
    ],
)
def test_an_image_is_opened_only_later(options, launched, opened):
    plan = planned(options, DISK)
    assert plan.command[-1] == f"{NULL},{launched}"
    assert plan.media == (diskless.Medium(DISK, f"if=none,{opened}"),)


def test_a_chain_of_nodes_has_one_placeholder():
    chain = ("file,filename=/own/a,node-name=low", '{"driver":"raw","file":"low","node-name":"top"}')
    plan = planned(f"-blockdev {chain[0]} -blockdev '{chain[1]}'", Slot("", "/vda", "top", 512))
    assert plan.command[1:] == ("-blockdev", f"{NULL},node-name=top")
    assert plan.blockdevs == chain


@pytest.mark.parametrize(
    ("options", "slots"),
    [
        ("", [DISK]),
        ("-hda /a", []),
        ("-drive id=other,file=/a", [DISK]),
        ("-drive media=cdrom", [DISK]),
        ("-cdrom /a", [Slot("cd", "/cd")]),
        ("-drive if=none,file=/a", [Slot("none0", "", "#block1")]),
    ],
)
def test_drives_that_differ_from_the_definition_are_refused(options, slots):
    with pytest.raises(diskless.Immovable):
        planned(options, *slots)


def test_a_receiver_leaves_the_files_and_the_traffic_of_the_source_alone():
    plan = planned(
        "-chardev file,id=a,path=/shared/a -chardev file,id=b,path=/own/b -nic tap,ifname=vm0,script=/own/up,id=c "
        "-chardev socket,id=d,path=/run/vm/d,server=on,logfile=/shared/d"
    )
    assert plan.command[2::2] == (
        "file,id=a,path=/shared/a,append=on",
        "file,path=/dev/null,id=b",
        "tap,ifname=vm0,script=,id=c",
        "socket,id=d,path=/run/receiver/files/d,server=on,logfile=/shared/d,logappend=on,wait=off",
    )
    assert json.loads(plan.chardevs[0].backend) == {"type": "file", "data": {"out": "/own/b", "append": True}}
    assert plan.scripts == (("/own/up", "vm0"),)


@pytest.mark.parametrize(
    ("version", "sizes_kib", "is_safe"),
    [
        ((8, 2), [65536], False),
        ((9, 0), [65536], True),
        ((7, 2), [65536 + 128], True),
        ((7, 2), [65536 + 256], False),
        ((7, 2), [65544, 65536], False),
        ((7, 2), [], False),
    ],
)
def test_old_emulation_is_trusted_only_with_odd_sizes(version, sizes_kib, is_safe):
    assert (transfer.emulation_fault(version, [size << 10 for size in sizes_kib]) == "") is is_safe


@pytest.fixture
def ends():
    """The sender's and the receiver's end of a connection."""
    with channel.Listener("127.0.0.1") as listener:
        connected = channel.connect("127.0.0.1", listener.port, KEY)
        with connected, listener.accept(KEY, 5) as accepted:
            yield connected, accepted


@pytest.fixture
def connection(ends):
    """A connection to a receiver that has hung up, as it does after the last pages."""
    connected, accepted = ends
    accepted.shutdown(socket.SHUT_WR)
    return connected


def test_stray_connections_do_not_keep_the_peer_out():
    with ExitStack() as stack, channel.Listener("127.0.0.1") as listener:
        for text in (b"GET /", *[b""] * channel.CALLERS_MAX):
            stack.enter_context(socket.create_connection(("127.0.0.1", listener.port))).sendall(text)
        stack.enter_context(channel.connect("127.0.0.1", listener.port, bytes(32)))
        socket.create_connection(("127.0.0.1", listener.port)).close()
        with pytest.raises(TimeoutError, match=f"TCP port {listener.port}"):
            listener.accept(KEY, 0.05)
        stack.enter_context(channel.connect("127.0.0.1", listener.port, KEY)).sendall(b"memory")
        with listener.accept(KEY, 5) as accepted:
            accepted.settimeout(5)
            assert accepted.recv(99) == b"memory"


def test_concurrent_moves_get_their_own_ports():
    with channel.Listener("127.0.0.1") as first, channel.Listener("127.0.0.1") as second:
        assert first.port != second.port


@pytest.mark.parametrize("link_mbit", [100, 1000, 10_000])
@pytest.mark.parametrize("round_trip_s", [0.0002, 0.005])
def test_the_window_fills_a_link_but_not_its_queue(link_mbit, round_trip_s):
    link_bytes_per_s = link_mbit * 1e6 / 8
    window = channel.window_bytes(0, round_trip_s)
    for _ in range(10):
        window = channel.window_bytes(min(window / round_trip_s, link_bytes_per_s), round_trip_s)
    assert 0 < window / link_bytes_per_s - round_trip_s < 0.006


class Scripted(Qemu):
    """Answers from a table. A migration pauses the guest, and ends with `ending`; without one, it never ends."""

    def __init__(self, directory, ending="", status="running"):
        super().__init__(directory, os.getpid())
        self.ending = ending
        self.asked = {}
        self.events = []
        self.replies = {"query-status": {"status": status}, "query-accelerators": {"enabled": "kvm"}}

    def ask(self, command, arguments=None, fds=()):
        self.asked[command] = arguments
        if command == "closefd":
            raise Refusal("no such descriptor")
        if command == "migrate-set-parameters":
            self.replies["query-migrate-parameters"] = arguments
        if command == "migrate" and self.ending:
            self.replies["query-status"] = {"status": "postmigrate"}
            self.replies["query-migrate"] = {"status": self.ending, "ram": {"transferred": 7}}
            self.events.append({"event": "STOP", "timestamp": {"seconds": 0, "microseconds": 0}})
            self.events.append({"event": "MIGRATION", "data": {"status": self.ending}})
        return self.replies.get(command, {})

    def post(self, command, arguments=None, fds=()):
        return command

    def read_message(self, timeout_s):
        return self.events.pop(0) if self.events else time.sleep(timeout_s)


def send(qemu, connection, report=lambda _: None, timeout_s=5):
    return transfer.send(qemu, connection, KEY, transfer.Limits(timeout_s), report)


def test_a_copy_is_encrypted_and_leaves_the_guest_paused(tmp_path, connection):
    qemu = Scripted(tmp_path, "completed")
    assert send(qemu, connection) <= time.monotonic()
    assert {"capability": "return-path", "state": False} in qemu.asked["migrate-set-capabilities"]["capabilities"]
    assert qemu.asked["migrate-set-parameters"]["tls-creds"] == qemu.asked["object-add"]["id"]
    assert "cont" not in qemu.asked
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("ending", ["failed", "cancelled"])
@pytest.mark.parametrize("status", ["running", "paused"])
def test_after_a_failed_copy_only_a_guest_that_was_running_continues(tmp_path, connection, ending, status):
    qemu = Scripted(tmp_path, ending, status)
    with pytest.raises(QemuError, match=ending):
        send(qemu, connection)
    assert ("cont" in qemu.asked) is (status == "running")
    assert qemu.asked["migrate-set-parameters"]["tls-creds"] == ""


def test_an_abort_never_continues_the_guest(tmp_path):
    qemu = Scripted(tmp_path, status="postmigrate")
    transfer.abort(qemu)
    assert "migrate_cancel" in qemu.asked
    assert "cont" not in qemu.asked


@pytest.mark.parametrize(("timeout_s", "silence_s", "cause"), [(0.01, 5, "time limit"), (5, 0.01, "no progress")])
def test_a_copy_does_not_last_forever(tmp_path, connection, monkeypatch, timeout_s, silence_s, cause):
    monkeypatch.setattr(transfer, "REPORT_S", 0.01)
    monkeypatch.setattr(channel, "SILENCE_S", silence_s)
    qemu = Scripted(tmp_path)
    with pytest.raises(QemuError, match=cause):
        send(qemu, connection, timeout_s=timeout_s)
    assert "yank" in qemu.asked
    assert "migrate_cancel" not in qemu.asked


def test_a_copy_lasts_until_the_receiver_hangs_up(tmp_path, ends, monkeypatch):
    monkeypatch.setattr(transfer, "REPORT_S", 0.01)
    connected, accepted = ends
    reports = []

    def hang_up_later(progress):
        reports.append(progress)
        if len(reports) == 5:
            accepted.close()

    send(Scripted(tmp_path, "completed"), connected, hang_up_later)
    assert len(reports) >= 5
    # QEMU has given no figures.
    assert {(one.copied_bytes, one.remaining_bytes, one.total_bytes) for one in reports} == {(0, 0, 0)}


def test_the_guest_continues_if_the_receiver_freezes_before_the_last_pages(tmp_path, ends, monkeypatch):
    monkeypatch.setattr(transfer, "REPORT_S", 0.01)
    monkeypatch.setattr(channel, "SILENCE_S", 0.05)
    connected, _ = ends
    qemu = Scripted(tmp_path, "completed")
    with pytest.raises(QemuError, match="no progress"):
        send(qemu, connected)
    assert "cont" in qemu.asked


def test_a_copy_is_void_if_the_drives_change_meanwhile(tmp_path, connection):
    qemu = Scripted(tmp_path, "completed")
    with pytest.raises(QemuError, match="drives have changed"):
        send(qemu, connection, lambda _: qemu.replies.update({"query-block": [{"device": "new"}]}))


def test_no_copy_begins_under_a_faulty_emulation(tmp_path, connection):
    qemu = Scripted(tmp_path, "completed")
    qemu.replies["query-accelerators"] = {"enabled": "tcg"}
    qemu.replies["query-version"] = {"qemu": {"major": 7, "minor": 2}}
    qemu.replies["query-memdev"] = [{"size": 1 << 30}]
    with pytest.raises(QemuError, match="-m 1048584K"):
        send(qemu, connection)
    assert "migrate" not in qemu.asked


def test_a_receiver_must_have_no_image_open(tmp_path):
    qemu = Scripted(tmp_path, status="paused")
    qemu.replies["query-named-block-nodes"] = [{"drv": "null-co", "node-name": "a"}, {"drv": "file", "node-name": "b"}]
    with pytest.raises(diskless.Immovable):
        attachment.verify(qemu, planned(""))
    with pytest.raises(QemuError, match="keeps an image open"):
        attachment.detach(qemu, planned(""))


@pytest.mark.parametrize("status", ["running", "inmigrate"])
@pytest.mark.parametrize("change", [attachment.attach, attachment.detach])
def test_only_a_complete_receiver_has_its_images_changed(tmp_path, status, change):
    qemu = Scripted(tmp_path, status=status)
    with pytest.raises(QemuError, match=status):
        change(qemu, planned("-hda /a", DISK))


@pytest.mark.parametrize("status", ["running", "guest-panicked"])
def test_only_a_receiver_that_can_become_the_guest_is_confirmed(tmp_path, status):
    assert transfer.has_arrived(Scripted(tmp_path, status="paused"))
    assert not transfer.has_arrived(Scripted(tmp_path, status="inmigrate"))
    with pytest.raises(QemuError, match=status):
        transfer.has_arrived(Scripted(tmp_path, status=status))


def test_a_receiver_takes_only_an_encrypted_stream(tmp_path, connection):
    qemu = Scripted(tmp_path, status="inmigrate")
    transfer.receive(qemu, connection, KEY)
    assert qemu.asked["migrate-set-parameters"]["tls-creds"] == qemu.asked["object-add"]["id"]
    assert not (tmp_path / "keys.psk").stat().st_mode & 0o077
    assert channel._greeting(KEY).hex() not in (tmp_path / "keys.psk").read_text()


def test_an_image_of_a_smaller_size_is_not_attached(tmp_path, monkeypatch):
    slot = Slot("", "/vda", "top", 2048)
    monkeypatch.setattr(attachment, "describe", lambda qemu: Layout((Slot("", "/vda", "top", 1024),)))
    monkeypatch.setattr(attachment, "detach", lambda qemu, plan: None)
    with pytest.raises(QemuError, match="has 1024 bytes here"):
        attachment.attach(Scripted(tmp_path, status="paused"), planned("""-blockdev '{"node-name":"top"}'""", slot))


@pytest.mark.parametrize("is_persistent", [False, True])
def test_an_image_that_changes_when_it_is_opened_does_not_move_live(tmp_path, is_persistent):
    qemu = Scripted(tmp_path)
    qemu.replies["query-named-block-nodes"] = [{"ro": False, "dirty-bitmaps": [{"persistent": is_persistent}]}]
    assert ("bitmap" in transfer.obstacle(qemu)) is is_persistent


def test_a_process_has_not_ended_while_a_thread_is_left(tmp_path):
    program = (
        "import _thread, ctypes, time; input(); "
        "_thread.start_new_thread(time.sleep, (20,)); ctypes.CDLL(None).pthread_exit(0)"
    )
    with subprocess.Popen([sys.executable, "-Sc", program], stdin=subprocess.PIPE, bufsize=0) as child:
        qemu = Qemu(tmp_path, child.pid)
        child.stdin.write(b"\n")
        deadline = time.monotonic() + 15
        while cgroups.start_time(child.pid) and time.monotonic() < deadline:
            time.sleep(0.01)
        assert not qemu.wait_for_exit(0)
        child.kill()
        assert qemu.wait_for_exit(10)
