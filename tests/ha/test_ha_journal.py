"""The runner's answer to a question about a unit's log."""

import pytest
import trio

from totemd.documents import decode, encode
from totemd.ha import programs
from totemd.ha.core.model.inquiries import LogInquiry
from totemd.ha.runner import journal
from totemd.services.questions.topics import DATA_BYTES_MAX


@pytest.fixture
def read(tmp_path, monkeypatch):
    """Return a function that answers an inquiry from a journal with these entries, oldest first."""
    program = tmp_path / "journalctl"
    program.write_text(f"""#!/bin/sh
case "$*" in *--reverse*--unit=a.service) ;; *) exit 1 ;; esac
exec cat {tmp_path}/entries
""")
    program.chmod(0o755)
    monkeypatch.setitem(programs._ENVIRONMENT, "PATH", f"{tmp_path}:/usr/bin:/bin")

    def answer(entries, inquiry):
        (tmp_path / "entries").write_text("".join(f"{entry}\n" for entry in reversed(entries)))
        return trio.run(journal.Journal().answer, inquiry)

    return answer


@pytest.mark.parametrize(("wanted", "given"), [(1, 1), (100, 100), (10**9, 1000), (0, 1), (-5, 1)])
def test_the_last_lines_come_oldest_first(read, wanted, given):
    entries = [f"line {number}" for number in range(1200)]
    assert list(read(entries, LogInquiry(1, "a.service", wanted)).lines) == entries[-given:]


def test_the_default_is_ten_lines(read):
    inquiry = decode(LogInquiry, b'{"nodeid": 1, "unit": "a.service"}')
    assert len(read(["line"] * 20, inquiry).lines) == 10


def test_a_message_of_several_lines_keeps_its_order(read):
    answer = read(["first", "second\n   a\n   b\x1b", "third"], LogInquiry(1, "a.service"))
    assert answer.lines == ("first", "second", "   a", "   b\\x1b", "third")


@pytest.mark.parametrize("filling", ["x" * 5000, "\N{FISH}" * 200], ids=["long", "escaped"])
def test_a_large_log_loses_its_oldest_lines(read, filling):
    answer = read([f"{number} {filling}" for number in range(1000)], LogInquiry(1, "a.service", 1000))
    assert len(encode(answer)) <= DATA_BYTES_MAX
    numbers = [int(line.split()[0]) for line in answer.lines]
    assert len(numbers) > 50
    assert numbers == list(range(1000 - len(numbers), 1000))


def test_one_journalctl_runs_at_a_time(read, tmp_path):
    script = f"#!/bin/sh\nmkdir {tmp_path}/running || exit\nsleep 0.1\nrmdir {tmp_path}/running\necho alone\n"
    (tmp_path / "journalctl").write_text(script)
    answers = []

    async def ask(reader):
        answers.append((await reader.answer(LogInquiry(1, "a.service"))).lines)

    async def ask_together():
        reader = journal.Journal()
        async with trio.open_nursery() as tasks:
            for _ in range(4):
                tasks.start_soon(ask, reader)

    trio.run(ask_together)
    assert answers == [("alone",)] * 4


@pytest.mark.parametrize("script", ["#!/bin/sh\nexec sleep 10\n", "#!/nonexistent\n"], ids=["hangs", "broken"])
def test_a_journal_that_fails_gives_no_lines(read, tmp_path, monkeypatch, script):
    monkeypatch.setattr(journal, "TIMEOUT_S", 0.1)
    monkeypatch.setitem(programs._ENVIRONMENT, "PATH", str(tmp_path))
    (tmp_path / "journalctl").write_text(script.replace("sleep", "/bin/sleep"))
    assert read(["line"], LogInquiry(1, "a.service")).lines == ()
