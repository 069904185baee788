"""The decoder for units' properties reads what jeepney writes."""

from hypothesis import given
from hypothesis import strategies as st
from jeepney import Message, new_method_call, new_signal

from totemd.ha.runner.bus import MANAGER, body_of
from totemd.ha.runner.properties import body_start, changed_properties, decode_header, decode_properties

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


def encoded(signature, *arguments):
    return new_method_call(MANAGER, "Method", signature, arguments).serialise(1)


def test_headers_and_arguments():
    for message in (encoded(None), encoded("uoss", 7, "/job/7", "a.service", "done")):
        expected = Message.from_buffer(message)
        assert decode_header(message) == expected.header.fields
        assert body_of(message) == expected.body


def test_a_unit_gets_no_value_from_a_similar_one():
    variants = [("as", []), ("as", ["a", "", "bcdé"]), ("s", "x"), ("b", True), ("t", 5), ("a(sb)", [("y", False)])]
    usual = {f"Property{number}WithALongName": variants[number % 6] for number in range(19)}
    for key in usual:
        for variant in variants:
            properties = usual | {key: variant}
            message = encoded("a{sv}", properties)
            expected = {name: value for name, (_, value) in properties.items()}
            assert decode_properties(message, body_start(message)) == expected
