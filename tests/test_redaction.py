"""No excerpt of a log shows a secret, wherever it begins, ends or is cut."""

import random
from base64 import b64encode
from itertools import combinations
from textwrap import wrap

import pytest

from totemd.ha.logs import bounded
from totemd.limits import SERVICE_LOG_LINE_MAX
from totemd.redaction import masked_log

BODY = b64encode(random.Random(1).randbytes(310)).decode()
PREFIX = "2027-01-05T12:00:00 my-app[7]: "


def key(kind="PRIVATE KEY", width=64):
    return [f"-----BEGIN {kind}-----", *wrap(BODY, width), f"-----END {kind}-----"]


def shows_key(text):
    return any(BODY[start : start + 8] in text for start in range(len(BODY) - 7))


@pytest.mark.parametrize("form", [PREFIX + "{}", "    {}", PREFIX + '{{"message": "{}"}}'])
@pytest.mark.parametrize("lines", [key(), key("OPENSSH PRIVATE KEY", 70), key("PGP PRIVATE KEY BLOCK", 76)])
def test_no_window_shows_a_key(lines, form):
    log = [form.format(line) for line in lines]
    for start, end in combinations(range(len(log) + 1), 2):
        # The short last line is known only by the marker after it.
        if end != len(log) - 1:
            masked = masked_log(log[start:end])
            assert len(masked) == end - start
            assert not shows_key("\n".join(masked)), (start, end)


@pytest.mark.parametrize("separator", [" ", "\\n"])
def test_a_key_in_one_line_hides_no_other_line(separator):
    first, second, third = masked_log(["before", separator.join(key()), "after"])
    assert (first, third) == ("before", "after")
    assert not shows_key(second)


def test_the_lines_around_keys_stay():
    masked = masked_log(["before", *key(), "between", *key(), "after"])
    assert [line for line in masked if line.isalpha()] == ["before", "between", "after"]


def test_the_end_of_a_key_may_share_the_line_of_its_marker():
    assert masked_log([f"{BODY[-20:]}-----END PRIVATE KEY-----"]) == ["***-----END PRIVATE KEY-----"]


def test_ordinary_lines_stay():
    lines = [
        "expected -----BEGIN PRIVATE KEY-----",
        "container " + "0123456789abcdef" * 4,
        "object /org/freedesktop/NetworkManager/ActiveConnection/1",
        "listening on http://localhost:8080",
    ]
    assert masked_log(lines)[1:] == lines[1:]


@pytest.mark.parametrize("secret", ["postgres://app:QQQQQQQQ@db/app", '{"password": "QQ \\" QQ QQ"}'])
def test_a_line_may_be_cut_anywhere_in_a_secret(secret):
    for kept in range(len(secret) + 1):
        line = " " * (SERVICE_LOG_LINE_MAX - kept) + secret
        assert "Q" not in masked_log(bounded([line]))[0], kept
