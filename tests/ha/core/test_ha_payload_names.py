"""The names of payloads, and the setting that lists them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName
from totemd.limits import SERVICE_PARTS_MAX

UNIT = Resources(("shop.service",))


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("docker:shop_db.1", (PayloadKind.DOCKER, "shop_db.1")),
        ("podman:Web", (PayloadKind.PODMAN, "Web")),
        ("compose:shop", (PayloadKind.COMPOSE, "shop")),
        ("compose:shop/Db", (PayloadKind.COMPOSE, "shop", "Db")),
        ("libvirt:Windows 11: test", (PayloadKind.LIBVIRT, "Windows 11: test")),
    ],
)
def test_a_name_is_printed_as_it_was_typed(text, parts):
    assert PayloadName.parse(text) == PayloadName(*parts)
    assert str(PayloadName(*parts)) == text


@pytest.mark.parametrize(
    "text",
    [
        *("", "web", "docker", "docker:", ":web", "lxc:web", "Docker:web", "docker:" + "a" * 250),
        *("docker:nginx:latest", "docker:library/nginx", "docker:a b", "docker:-a", "podman:web*", "podman:a\n"),
        *("compose:Shop", "compose:/srv/shop", "compose:shop/", "compose:shop/a/b", "compose:shop/a,b"),
        *("libvirt:a/b", "libvirt: a", "libvirt:a\nb", "libvirt:vm*", "libvirt:a,libvirt:b"),
    ],
)
def test_what_cannot_be_a_name_is_refused(text):
    with pytest.raises(InvalidDocument):
        PayloadName.parse(text)


@given(st.sampled_from(PayloadKind), st.text("ab/:. -_A\n", max_size=5))
def test_no_two_texts_give_the_same_name(kind, name):
    try:
        payload = PayloadName.parse(f"{kind}:{name}")
    except InvalidDocument:
        return
    assert str(payload) == f"{kind}:{name}"


def test_a_project_covers_its_services():
    project, db, web, other = map(PayloadName.parse, ("compose:a", "compose:a/db", "compose:a/web", "docker:a"))
    assert [project.covers(one) for one in (project, db, other)] == [True, True, False]
    assert [db.covers(one) for one in (project, db, web)] == [False, True, False]
    assert [db.overlaps(one) for one in (project, db, web)] == [True, True, False]


@pytest.mark.parametrize(
    "definition",
    [
        Definition(UNIT, payloads=("web",)),
        Definition(UNIT, payloads=("docker:a", "docker:a")),
        Definition(UNIT, payloads=("compose:a/db", "compose:a")),
        Definition(UNIT, payloads=tuple(f"docker:a{number}" for number in range(SERVICE_PARTS_MAX + 1))),
        Definition(Resources(addresses=("192.0.2.10/24",)), payloads=("docker:a",)),
    ],
)
def test_a_definition_with_unusable_payloads_is_invalid(definition):
    with pytest.raises(InvalidDocument):
        decode(Definition, encode(definition))


def test_only_named_payloads_are_stored():
    named = Definition(UNIT, payloads=("compose:a/db", "compose:a/web"))
    assert decode(Definition, encode(named)) == named
    assert b"payloads" not in encode(Definition(UNIT))
