"""The table of directives, and the manual pages it follows."""

import pytest

from totemd.config.directives import SCHEMA
from totemd.config.model import CmapEntry, CmapType
from totemd.config.schema import INTEGER_RANGES, Directive, Status, typed


def test_directive_paths_are_unique() -> None:
    places = [(directive.section, directive.key) for directive in SCHEMA.directives]
    assert len(places) == len(set(places))


@pytest.mark.parametrize("directive", SCHEMA.directives, ids=lambda d: f"{d.section}.{d.key}")
def test_rows_are_consistent(directive: Directive) -> None:
    assert directive.default
    assert bool(directive.note) == (directive.status is not Status.OBEYED)
    if directive.type is CmapType.STRING:
        assert set(directive.harmless) <= set(directive.choices) or not directive.choices
    else:
        low, high = INTEGER_RANGES[directive.type]
        assert low <= directive.minimum < directive.maximum <= high or directive.key == "version"


def _integer(text: str) -> CmapEntry:
    return typed(Directive("s", "k", CmapType.U8, "", 0, 255), text)


@pytest.mark.parametrize(("text", "number"), [("0", 0), ("255", 255), ("+7", 7), ("010", 10), ("-0", 0)])
def test_integers_are_decimal(text: str, number: int) -> None:
    assert _integer(text) == CmapEntry(CmapType.U8, number)


@pytest.mark.parametrize("text", ["", "256", "-1", "0x10", "1 ", "1_0", "٣", "1.0", "9" * 19, "9" * 400])
def test_other_texts_are_no_integers(text: str) -> None:
    with pytest.raises(ValueError, match=r"range \(0\.\.255\)"):
        _integer(text)


def test_nearest_key_is_suggested() -> None:
    assert SCHEMA.nearest_key("totem", "tokem") == "did you mean token?"
    assert SCHEMA.nearest_key("quorum", "two_nodes") == "did you mean two_node?"
    assert SCHEMA.nearest_key("totem", "two_node") == "this key belongs in section quorum"
    assert SCHEMA.nearest_key("nodelist", "ring0_addr") == "this key belongs in section nodelist.node"
    assert SCHEMA.nearest_key("totem", "x" * 500) == ""
    assert SCHEMA.nearest_key("totem", "TOKEN") == "did you mean token?"
    assert SCHEMA.nearest_key("nodelist.node", "Ring0_Addr") == "did you mean ring0_addr?"
    assert SCHEMA.nearest_key("totem", "Two_Node") == "this key belongs in section quorum"
    assert SCHEMA.nearest_key("totem", "CLUSTER_ID") == "did you mean cluster_name?"
    # Suggesting "key" would make the path itself the secret.
    for key in ("authkey", "auth_key", "AuthKey", "key_file", "keypath"):
        assert SCHEMA.nearest_key("totem", key) == "did you mean keyfile?"
    for key in ("keys", "kye", "akey"):
        assert SCHEMA.nearest_key("totem", key) != "did you mean key?"
    assert SCHEMA.nearest_section("Logging") == "did you mean logging?"
    # Keys that only totemctl writes are not suggested: they would make the cluster a managed one.
    assert SCHEMA.nearest_key("totem", "cluster_ids") == "did you mean cluster_name?"
    assert SCHEMA.nearest_section("nodelist.nod") == "did you mean nodelist.node?"
