"""Sizes as people write them, and the memory in the definitions of guests."""

import pytest

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.memory import MEMORY_MAX_MIB, capacity_mib, parse_mib
from totemd.ha.runner.guests import definition
from totemd.ha.runner.watches import drivers


def test_sizes():
    assert list(map(parse_mib, ("0", "512", "1.5G", "4 GiB", "1k", "1T"))) == [0, 512, 1536, 4096, 1, 1 << 20]
    assert set(map(parse_mib, ("", "-1", "G", "1e3", "4X", "1025T", "9" * 5000))) == {None}
    assert (capacity_mib(1000 << 20), capacity_mib(64 << 30)) == (900, 62 << 10)


def test_a_definition_has_the_field_only_if_it_is_set_and_in_range():
    units = Resources(("a.service",))
    assert b"memory" not in encode(Definition(units))
    assert b"stall" not in encode(Definition(units))
    with pytest.raises(InvalidDocument, match="invalid memory"):
        decode(Definition, encode(Definition(units, memory_mib=MEMORY_MAX_MIB + 1)))


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("qemu", "kvm", 128),
        ("qemu", "kvm -m 1G -m 512", 512),
        ("qemu", "kvm -m slots=2,maxmem=8G,size=2G", 2048),
        ("qemu", "kvm -m 1G -object memory-backend-ram,id=a,size=1G", 1024),
        ("qemu", "kvm -object memory-backend-ram,id=a,size=1G -machine memory-backend=a", 1024),
        ("qemu", "nothing -m 1G", None),
        ("podman", "--memory=2g\nimage --memory=9g", 2048),
        ("podman", "--memory=10485760\nimage", 10),
        ("podman", "image", 0),
        ("nspawn", "--directory=/a\n--boot", 0),
    ],
)
def test_the_memory_of_a_guest_follows_from_its_definition(monkeypatch, kind, text, expected):
    monkeypatch.setattr(definition, "read", lambda *_, wait_s: text)
    drivers._review.cache_clear()
    assert drivers.memory_mib([f"ha-{kind}@sized.service", "a.mount"]) == expected
