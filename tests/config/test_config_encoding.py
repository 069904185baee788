"""Configuration file encodings, byte order marks, line endings and invisible characters."""

import codecs
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.config import Configuration
from totemd.config.encoding import decode, legible, octets
from totemd.errors import ConfigError

Load = Callable[..., Configuration]
Conf = Callable[..., str]


@given(st.binary(max_size=200))
def test_decoding_round_trips(data: bytes) -> None:
    text = decode(data)
    assert octets(text) == data.removeprefix(codecs.BOM_UTF8).rstrip(b"\0")
    legible(text).encode()


@pytest.mark.parametrize(
    ("encoding", "comment"),
    [
        ("latin-1", "Rechenzentrum Süd"),
        ("cp1251", "Кластер"),
        ("gbk", "集群配置"),
        ("shift_jis", "クラスタ設定"),
        ("euc_kr", "클러스터"),
        ("utf-8", "Süd"),
        ("utf-8-sig", "Süd"),
    ],
)
def test_a_comment_in_any_encoding_is_a_comment(load_conf: Load, conf: Conf, encoding: str, comment: str) -> None:
    text = conf()
    found = load_conf(decode(f"# {comment}\n{text}# {comment}".encode(encoding)))
    assert found.warnings == ()
    assert found.entries == load_conf(text).entries


def test_a_clusters_name_keeps_its_bytes_in_the_multicast_address(load_conf: Load, conf: Conf) -> None:
    text = conf(totem="transport: udp\ncluster_name: Süd")
    latin = load_conf(decode(text.encode("latin-1")))
    # 4 * ord("S") + 2 * (0xfc - 256) + ord("d") is 0x1a8, and IPv4 takes the last byte modulo 255.
    assert latin.transport.mcast_address == "239.192.1.169"
    assert latin.cluster_name == r"S\xfcd"
    assert [(warning.line, warning.key) for warning in latin.warnings] == [(4, "totem.cluster_name")]
    utf8 = load_conf(decode(text.encode()))
    assert utf8.transport.mcast_address != latin.transport.mcast_address
    assert utf8.cluster_name == "Süd"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
@pytest.mark.parametrize("start", ["", "# a comment\n"])
def test_wide_encodings_are_refused(load_conf: Load, conf: Conf, start: str, end: str, encoding: str) -> None:
    data = (start + conf()).replace("\n", end).encode(encoding)
    with pytest.raises(ConfigError, match="save the file as UTF-8"):
        load_conf(decode(data))


def test_line_ends(load_conf: Load, conf: Conf) -> None:
    expected = load_conf(conf()).entries
    assert load_conf(conf().replace("\n", "\r\n")).entries == expected
    for text in (conf(), f"# a comment\n{conf()}"):
        with pytest.raises(ConfigError, match="classic Mac OS"):
            load_conf(text.replace("\n", "\r"))


def test_trailing_nul_bytes_are_ignored(load_conf: Load, conf: Conf) -> None:
    assert load_conf(decode(conf().encode() + bytes(500))).entries == load_conf(conf()).entries


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("lab\u00a0", r'found "lab\xa0"; remove the invisible character U+00A0 (no-break space)'),
        ("lab\u200b", "U+200B (zero width space)"),
        ("lab # the old one", '"# the old one" is not treated as a comment here'),
        ('"lab"', "quotation marks are read as part of the value"),
        ("\u201clab\u201d", "quotation marks"),
        ("lab;", "lines must not end with a semicolon"),
    ],
)
def test_easily_missed_characters_in_cluster_name_are_warned_of(
    load_conf: Load, conf: Conf, name: str, words: str
) -> None:
    found = load_conf(conf(totem=f"transport: udp\ncluster_name: {name}"))
    (warning,) = found.warnings
    assert (warning.line, warning.key) == (4, "totem.cluster_name")
    assert words in warning.text
    assert found.cluster_name == name


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("token: 2000\u00a0", "U+00A0 (no-break space)"),
        ("token: 2000 # ms", "a comment needs a line of its own"),
        ("\u00a0token: 2000", "U+00A0 (no-break space)"),
        ("secauth: on # sealed", "a comment needs a line of its own"),
        ('token: "2000"', "quotation marks"),
        ("token: 2000;", "lines must not end with a semicolon"),
        ("interface { # the only one", "a comment needs a line of its own"),
    ],
)
def test_errors_name_easily_missed_characters(load_conf: Load, conf: Conf, line: str, words: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_conf(conf(totem=f"transport: udpu\n{line}"))
    assert caught.value.line == 4
    assert words in caught.value.text
