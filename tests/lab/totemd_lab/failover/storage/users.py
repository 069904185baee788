"""Programs and mounts outside the service that keep its file system in use.

Swap files and NFS exports are missing, because they would belong to the kernel of the real host.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from totemd_lab.booted import BootedNode
from totemd_lab.failover.storage.servers import DATA
from totemd_lab.places import LabError, Machine, run
from totemd_lab.waiting import wait_until

ASKED = "/run/outside/asked"
"""Exists once the slow program has had SIGTERM."""
BYSTANDER = "bystander"
"""A program that only seems to use the mount, and has to survive."""

# Each script has an empty directory $D on the disk. $IDLE makes Perl report that it is ready, and sleep.
PROGRAMS = {
    "cwd": 'cd "$D"; exec perl -e "$IDLE"',
    "root": """exec perl -e 'open READY, ">", $ENV{READY}; chroot $ENV{D} or die; sleep'""",
    "file": 'exec perl -e "$IDLE" 3>"$D/file"',
    "deleted-file": 'exec 3>"$D/file"; rm "$D/file"; exec perl -e "$IDLE"',
    "library": 'cp /usr/lib/*-linux-*/libz.so.1 "$D"; LD_LIBRARY_PATH="$D" LD_PRELOAD=libz.so.1 exec perl -e "$IDLE"',
    "exe": 'cp /usr/bin/perl "$D"; exec "$D/perl" -e "$IDLE"',
    "socket": """exec perl -MIO::Socket -e '$s = IO::Socket::UNIX->new(Local => "$ENV{D}/s") or die;' -e "$IDLE" """,
    "namespace": 'exec unshare --mount --propagation private perl -e "$IDLE"',
    "stubborn": 'cd "$D"; exec env --ignore-signal=TERM,HUP perl -e "$IDLE"',
    "slow": f"""cd "$D"; exec perl -e '$SIG{{TERM}} = sub {{ mkdir "{ASKED}"; sleep 5 }};' -e "$IDLE" """,
}
_BYSTANDER = f'mkdir -p {DATA}2; cd {DATA}2; exec unshare --mount --propagation slave perl -e "$IDLE"'
_MOUNTS = {
    "submount": 'mount -t tmpfs outside "$D"',
    "bind": 'mount --mkdir --bind "$D" /mnt/bind',
    "loop-mount": 'mkfs.ext4 -qF "$D/image" 4M; mount --mkdir -o "loop=$LOOP" "$D/image" /mnt/loop',
    "loop": 'truncate -s 1M "$D/image"; losetup "$LOOP" "$D/image"',
}
USERS = (*PROGRAMS, *_MOUNTS)
_HEADER = f"""\
export D="{DATA}/outside {{0}}" READY=/run/outside/{{0}}.ready IDLE='open READY, ">", $ENV{{{{READY}}}}; sleep'
rm -rf "$D"; mkdir "$D"
"""
_END = f"""\
systemctl kill --signal=KILL 'outside-*'; systemctl stop 'outside-*'
umount /mnt/loop /mnt/bind '{DATA}/outside submount'
rm -rf /run/outside /dev/loop*
"""


def unit_of(program: str) -> str:
    return f"outside-{program}.service"


@contextmanager
def using(node: BootedNode, users: Sequence[str]) -> Iterator[None]:
    """Start `users` and the bystander on the owner. On exit, end what is left of them."""
    with ExitStack() as stack:
        _start(node, BYSTANDER, _BYSTANDER)
        for user in users:
            if user in PROGRAMS:
                _start(node, user, PROGRAMS[user])
            elif "$LOOP" in (script := _HEADER.format(user) + _MOUNTS[user]):
                _with_loop_device(stack, node, script)
            else:
                node.must("sh", "-ec", script)
        yield
        node.run("sh", "-c", _END)


def _start(node: BootedNode, program: str, script: str) -> None:
    path = f"/run/outside/{program}"
    node.write(path, _HEADER.format(program) + script)
    node.must("systemd-run", "--collect", f"--unit={unit_of(program)}", "-pTimeoutStopSec=10", "sh", "-e", path)
    if not wait_until(node.path(f"{path}.ready").exists, 10):
        raise LabError(f"{unit_of(program)} does not start:\n{node.journal()[-2000:]}")


def _with_loop_device(stack: ExitStack, node: BootedNode, script: str) -> None:
    """Lend the host one free loop device as $LOOP. Another test may take it first."""
    for _ in range(5):
        device = Path(run(Machine(), ["losetup", "--find"]).stdout.strip())
        number = device.stat().st_rdev
        lend = f"LOOP={device}; rm -f $LOOP; mknod $LOOP b {os.major(number)} {os.minor(number)}"
        status, output = node.run("sh", "-ec", f"{lend}\n{script}")
        if not status:
            assert node.attachment
            stack.callback(node.attachment.detach_loop_files)
            return
        node.must("rm", str(device))
    raise LabError(f"no loop device for {node.name}: {output}")
