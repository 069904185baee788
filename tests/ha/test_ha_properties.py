"""The decoder for units' properties reads what jeepney writes."""

from hypothesis import given
from hypothesis import strategies as st
from jeepney import new_signal

from totemd.ha.runner.bus import MANAGER
from totemd.ha.runner.properties import changed_properties

TEXTS = st.text("aé", max_size=9)
KINDS = {
    "s": TEXTS,
    "b": st.booleans(),
    "y": st.integers(0, 255),
    "i": st.integers(-5, 5),
    "u": st.integers(0, 2**32 - 1),
    "t": st.integers(0, 2**64 - 1),
    "as": st.lists(TEXTS, max_size=2),
    "a(st)": st.lists(st.tuples(TEXTS, st.integers(0, 9)), max_size=2),
}
VARIANTS = st.one_of(st.tuples(st.just(signature), values) for signature, values in KINDS.items())


@given(TEXTS, st.dictionaries(TEXTS, VARIANTS))
def test_values_of_any_type_and_alignment(interface, variants):
    message = new_signal(MANAGER, "PropertiesChanged", "sa{sv}as", (interface, variants, ["x"])).serialise(1)
    expected = {key: value for key, (_, value) in variants.items()}
    assert changed_properties(message, interface.encode() + b"\0") == expected
    assert changed_properties(message, b"other\0") == {}
