"""A file gives the result of its clean form, however it was saved or pasted."""

import re
import subprocess
from itertools import product
from random import Random

import pytest

from totemd.errors import OperatorError
from totemd.firewall.ruleset import _text_of
from totemd.ha.agents import parameters
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import settings
from totemd.written import decode_text, shell_words


def saved(text):
    """Yield the bytes of `text` in many forms. A ~ stands for any space."""
    for mark, end, space in product(("", "\ufeff"), ("\n", "\r\n", "\r"), " \xa0\u202f\u3000"):
        yield (mark + text.replace("\n", end).replace("~", space)).encode()


def test_a_ruleset():
    text = 'table~inet totemd { # a 19" rack\n~~chain input {\n tcp dport~23 \\~\n drop comment "a\xa0b"\n}\n}\n'
    assert {_text_of(data) for data in saved(text)} == {text.replace("\\~", "\\").replace("~", " ") + "\n"}


def test_a_guest():
    for data in saved("ShutdownTimeout=1m30s\nqemu~-m 64M~\\~\n~-name a#b,\\\nc~'#\xa0d'~# it's a test\n"):
        found = settings.parse("vm", decode_text(data, "vm"))
        assert (found.command, found.shutdown_timeout_s) == (("qemu", "-m", "64M", "-name", "a#b,c", "#\xa0d"), 90)


def test_a_backslash_continues_a_containers_command_but_not_an_option():
    found = definition.lines("podman", "app", "--a \\\n --b=1 \\ # why\n image run \\\n --flag \\")
    assert found == [(1, ["--a"]), (2, ["--b=1"]), (3, ["image", "run", "--flag"])]


def test_an_agents_password_stays_as_typed():
    for data in saved("fence_x~# the board\n~password~=~a\xa0b#\xe9\\c~\n"):
        assert parameters.parse("f", decode_text(data, "f")) == ("fence_x", {"password": "a\xa0b#\xe9\\c"})


@pytest.mark.parametrize(
    "line", [b"secret\xe9", b"secret\0", b"'secret", b"\x1b[32msecret", "a=\u201csecret word\u201d".encode()]
)
def test_an_error_names_the_line_without_quoting_it(line):
    with pytest.raises(OperatorError, match="line 2") as caught:
        list(shell_words(decode_text("# caf\xe9\r".encode() + line, "f"), "f"))
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
@pytest.mark.parametrize("text", ["# caf\xe9\nqemu\n", "qemu -name \u20ac\n"])
def test_another_encoding_is_refused_by_name(encoding, text):
    with pytest.raises(OperatorError, match=r"^/guests/vm is not UTF-8 text: .*line 1.*save .* as UTF-8"):
        decode_text(text.encode(encoding), "/guests/vm")


def test_words_are_those_of_a_shell():
    pieces = "a", "-b=c", " ", "\t", "'d #e'", '"f \\" \\g"', "''", "\\#", "h#", "\\\n", '"i\\\nj"', "\\\\", "\\ k"
    random = Random(1)
    texts = ["x " + "".join(random.choices(pieces, k=8)) + random.choice(("", " # it's \\")) for _ in range(300)]
    script = "".join(f"printf '<%s>' {text}\necho\n" for text in texts)
    printed = subprocess.run(["sh"], input=script, capture_output=True, text=True, check=True).stdout
    for text, line in zip(texts, printed.splitlines(), strict=True):
        assert [[word for _, word in words] for words in shell_words(text, "f")] == [re.findall("<(.*?)>", line)]
