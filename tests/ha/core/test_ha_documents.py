"""Whatever a file about services contains, it is either usable or reported as invalid."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.limits import SERVICES_MAX

WEB = Definition(Resources(("a.service",), ("192.0.2.1/24",), "eth0", "tcp://localhost:80"))
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text()


@given(st.data(), SCALARS | st.lists(SCALARS, max_size=2))
def test_an_edited_value_is_rejected_or_kept(data, value):
    content = json.loads(encode(WEB))
    section = data.draw(st.sampled_from([content, content["resources"], content["terms"]]))
    section[data.draw(st.sampled_from(sorted(section)))] = value
    snapshot = Snapshot({f"{DEFINITIONS}/web": (1, json.dumps(content).encode())})
    assert len(snapshot.invalid) + len(snapshot.definitions) == 1
    for found in snapshot.definitions.values():
        assert json.loads(encode(found)) == content


@pytest.mark.parametrize(
    "resources",
    [
        Resources(),
        *(Resources((unit,)) for unit in ("../a.service", "-a.service", "a.service\n", "a.target", "totemd.service")),
        *(Resources((), (ip,)) for ip in ("192.0.2.1", "192.0.2.0/24", "127.0.0.2/8", "ff02::1/64", "fe80::1%a/64")),
        Resources((), ("fd00::1/64", "FD00:0::1/48")),
        *(Resources(("a.service",), check=url) for url in ("tcp://a", "http://a/\r\n", "http://[", "file:///a")),
    ],
    ids=repr,
)
def test_unusable_resources_are_rejected(resources):
    with pytest.raises(InvalidDocument):
        decode(Definition, encode(Definition(resources)))


def test_the_newer_of_two_conflicting_definitions_is_invalid():
    snapshot = Snapshot({f"{DEFINITIONS}/a": (2, encode(WEB)), f"{DEFINITIONS}/b": (1, encode(WEB))})
    assert snapshot.invalid == {f"{DEFINITIONS}/a": "192.0.2.1 already belongs to service b"}


@pytest.mark.parametrize(
    ("payload", "conflict"),
    [
        ("compose:shop", "compose:shop already belongs to service b"),
        ("compose:shop/db", "compose:shop/db overlaps compose:shop, which already belongs to service b"),
    ],
)
def test_a_conflict_of_payloads_names_the_other_one_if_it_differs(payload, conflict):
    older = Definition(Resources(("b.service",)), payloads=("compose:shop",))
    newer = Definition(Resources(("a.service",)), payloads=(payload,))
    snapshot = Snapshot({f"{DEFINITIONS}/a": (2, encode(newer)), f"{DEFINITIONS}/b": (1, encode(older))})
    assert snapshot.invalid == {f"{DEFINITIONS}/a": conflict}


def test_definitions_beyond_the_limit_are_invalid():
    numbers = range(SERVICES_MAX + 1)
    snapshot = Snapshot({f"{DEFINITIONS}/{n}": (n, encode(Definition(Resources((f"{n}.service",))))) for n in numbers})
    assert list(snapshot.invalid) == [f"{DEFINITIONS}/{SERVICES_MAX}"]
