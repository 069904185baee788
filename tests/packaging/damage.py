"""Generates the states in which an installer may find a host, and judges from outside what it has done to the data."""

import re
from collections.abc import Iterator

from totemd_lab.booted import BootedNode

PURGED = (
    *(f"/var/lib/totemd{part}" for part in ("", "-files", "-web", "-alerts", "-witness", "-services", "-firewall")),
    *("/var/log/totemd", "/var/cache/totemd-web", "/run/totemd", "/run/totemd-files", "/run/totemd-firewall"),
)
KEPT = ("/etc/totemd", "/etc/corosync", "/var/log/corosync")

# `own` is data that a purge deletes, `foreign` must always stay, and `spared` stays in a place that the purge names.
_TOOLS = """\
fill() {
    mkdir -p "$2/in side"
    for file in "$2/data" "$2/.hidden" "$2/in side/data"; do
        echo data >"$file"
        printf '%s\\n' "$file" >>"/lab/out/$1"
    done
}
own() { fill "$fate" "$1"; }
foreign() { fill foreign "$1"; }
spared() { foreign "$1" && { [ "$fate" = foreign ] || echo "$place" >>/lab/out/named; }; }
disk() { mount --mkdir -t tmpfs -o mode=755 disk "$1"; }
"""
SHAPES = {
    "missing": "",
    "empty": "mkdir $place",
    "plain": "own $place; foreign $other; ln -s $other $place/link",
    "mount point": "disk $place; own $place; foreign $place/lost+found",
    "bind mount": "own $other; mount --mkdir --bind $other $place",
    "read-only": "disk $place; spared $place; mount -o remount,ro $place",
    "link to a disk": "disk $other; spared $other/totemd; ln -s $other/totemd $place",
    "link to a shared directory": "spared $other; ln -s $other $place",
    "link to an absent disk": "ln -s $other/totemd $place",
    "disks below": r"""
        own $place; own $place/deep
        for below in shared 'deep/a [b]* \0401'; do disk "$place/$below"; spared "$place/$below"; done""",
    # These have the device number of the directory around them.
    "bind mounts below": """
        own $place; spared $place.source; touch $place/file
        mount --mkdir --bind $place.source $place/.bound; mount --bind $place.source/data $place/file""",
    "a disk below a mount point": "disk $place; own $place; disk $place/below; spared $place/below",
    "a disk below a link": """
        spared $other/totemd; disk $other/totemd/below; spared $other/totemd/below; ln -s $other/totemd $place""",
}
"""What a directory of totemd may be. $place is its path, and $other an unused path on another disk."""

_FILES = "dpkg --listfiles totemd totemd-corosync totemd-patroni 2>/dev/null | grep -E '^/(usr|etc/apt)/'"
_DELETE = "while read -r file; do [ -d $file ] || echo $file; done | xargs -r rm -f"
DAMAGES = {
    "no program": "rm -rf /usr/lib/totemd",
    "no files": f"{_FILES} | {_DELETE}; rm -rf /usr/lib/totemd /usr/share/totemd /usr/share/doc/totemd*",
    "even files": f"{_FILES} | sed -n 0~2p | {_DELETE}",
    "odd files": f"{_FILES} | sed -n 1~2p | {_DELETE}",
    "empty files": "find /usr/lib/totemd /usr/share/totemd -type f -exec truncate --size=0 {} +",
    "program on an absent disk": "rm -rf /usr/lib/totemd; ln -s /mnt/absent /usr/lib/totemd",
    "program on an empty disk": "mount -t tmpfs -o mode=755 program /usr/lib/totemd",
}
"""What may have become of the installed packages."""


def shapes_of_round(number: int) -> Iterator[tuple[str, str]]:
    """Give each directory a shape. In any len(SHAPES) successive rounds, each directory has every shape."""
    shapes = list(SHAPES)
    for index, place in enumerate((*PURGED, *KEPT)):
        yield place, shapes[(number + index) % len(shapes)]


class Layout:
    """The directories of a host in one round, with the data in them."""

    def __init__(self, machine: BootedNode, number: int) -> None:
        self._machine = machine
        script = [_TOOLS, "touch /lab/out/own /lab/out/foreign /lab/out/named; disk /mnt"]
        for index, (place, shape) in enumerate(shapes_of_round(number)):
            print(f"{place}: {shape}")
            fate = "own" if place in PURGED else "foreign"
            script += [f"place={place} other=/mnt/{index} fate={fate}", "rm -rf $place", SHAPES[shape]]
        machine.must("sh", "-ec", "\n".join(script))
        self._mounts = self._mount_points()

    def _mount_points(self) -> set[str]:
        return set(self._machine.must("findmnt", "--raw", "--output", "TARGET").splitlines())

    def _listed(self, kind: str) -> set[str]:
        return set((self._machine.out / kind).read_text().splitlines())

    def _present(self, kind: str) -> set[str]:
        script = f'while read -r file; do [ ! -s "$file" ] || printf "%s\\n" "$file"; done </lab/out/{kind}'
        return set(self._machine.must("sh", "-c", script).splitlines())

    def _check_foreign_data(self) -> None:
        assert not self._listed("foreign") - self._present("foreign"), "data of others was deleted"
        assert not self._mounts - self._mount_points(), "a file system was unmounted"

    def check_kept(self) -> None:
        self._check_foreign_data()
        assert not self._listed("own") - self._present("own"), "state was deleted"

    def check_purged(self, output: str) -> None:
        self._check_foreign_data()
        assert not self._present("own"), output
        for place in self._listed("named"):
            assert re.search(rf"^totemd: .*{re.escape(place)}(?![-\w])", output, re.MULTILINE), (place, output)
