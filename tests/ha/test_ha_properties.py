"""The decoder for units' properties reads what jeepney writes."""

from hypothesis import example, given
from hypothesis import strategies as st
from jeepney import Message, new_method_call, new_signal

from totemd.ha.runner.bus import MANAGER, body_of
from totemd.ha.runner.properties import (
    FIXED_HEADER_BYTES,
    body_start,
    changed_properties,
    decode_header,
    decode_properties,
    message_size,
)

TEXTS = st.text("aé", max_size=9)
BASIC = {
    "s": TEXTS,
    "o": st.sampled_from(["/", "/job/7"]),
    "g": st.sampled_from(["", "a{sv}"]),
    "b": st.booleans(),
    "y": st.integers(0, 255),
    "n": st.integers(-(2**15), 2**15 - 1),
    "q": st.integers(0, 2**16 - 1),
    "i": st.integers(-(2**31), 2**31 - 1),
    "u": st.integers(0, 2**32 - 1),
    "x": st.integers(-(2**63), 2**63 - 1),
    "t": st.integers(0, 2**64 - 1),
    "d": st.floats(allow_nan=False),
}


def array(element):
    signature, values = element
    return f"a{signature}", st.binary(max_size=5) if signature == "y" else st.lists(values, max_size=2)


def struct(fields):
    signatures, values = zip(*fields, strict=True)
    return f"({''.join(signatures)})", st.tuples(*values)


def mapping(value):
    return f"a{{s{value[0]}}}", st.dictionaries(TEXTS, value[1], max_size=2)


def variant(inner):
    return "v", st.tuples(st.just(inner[0]), inner[1])


def containers(inner):
    return (
        inner.map(array) | st.lists(inner, min_size=1, max_size=3).map(struct) | inner.map(mapping) | inner.map(variant)
    )


# Each type is its signature and the strategy of its values.
TYPES = st.recursive(st.sampled_from(list(BASIC.items())), containers, max_leaves=5)
VARIANTS = TYPES.flatmap(lambda kind: variant(kind)[1])


@given(TEXTS, st.dictionaries(TEXTS, VARIANTS))
def test_values_of_any_type_and_alignment(interface, variants):
    message = new_signal(MANAGER, "PropertiesChanged", "sa{sv}as", (interface, variants, ["x"])).serialise(1)
    expected = {key: value for key, (_, value) in variants.items()}
    assert changed_properties(message, interface.encode() + b"\0") == expected
    assert changed_properties(message, b"other\0") == {}


def encoded(signature, *arguments):
    return new_method_call(MANAGER, "Method", signature, arguments).serialise(1)


@given(st.lists(VARIANTS, max_size=4))
@example([])
@example([("u", 7), ("o", "/job/7"), ("s", "a.service"), ("s", "done")])
@example([("at", []), ("a(sasbttttuii)", [("/bin/a", ["a", "-b"], True, 1, 2, 3, 4, 5, -1, 0)]), ("ay", b"a")])
def test_headers_and_arguments(arguments):
    signature = "".join(signature for signature, _ in arguments)
    message = encoded(signature or None, *(value for _, value in arguments))
    expected = Message.from_buffer(message)
    assert message_size(bytearray(message[:FIXED_HEADER_BYTES])) == len(message)
    assert decode_header(message) == expected.header.fields
    assert repr(body_of(message)) == repr(expected.body)


def test_a_unit_gets_no_value_from_a_similar_one():
    variants = [("as", []), ("as", ["a", "", "bcdé"]), ("s", "x"), ("b", True), ("t", 5), ("a(sb)", [("y", False)])]
    usual = {f"Property{number}WithALongName": variants[number % 6] for number in range(19)}
    for key in usual:
        for variant in variants:
            properties = usual | {key: variant}
            message = encoded("a{sv}", properties)
            expected = {name: value for name, (_, value) in properties.items()}
            assert decode_properties(message, body_start(message)) == expected
