"""Commands refuse oversized input with a clear error, and with little memory and CPU time."""

import gzip
import io
import sqlite3
import struct
import subprocess
import tarfile
import tomllib
import zlib
from argparse import Namespace
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import capped
from lonely_files import LonelyFiles
from markers import slow
from totemd.admin.files.source_bounds import Bounds, open_seekable
from totemd.admin.files.sources import open_source
from totemd.cli.files.backup import _is_archive_with_entries
from totemd.client import open_files
from totemd.client.files import SOCKET_VARIABLE
from totemd.documents import InvalidDocument
from totemd.files.reserved import ROOMS
from totemd.ha.runner.guests.qemu.options import properties
from totemd.ha.service_file.lines import ELEMENTS_MAX, ITEMS_MAX, KEY_PARTS_MAX, excess
from totemd.ha.service_file.reading import parse
from totemd.presentation.terminal.command import CommandError
from totemd.presentation.terminal.once import INPUT_BYTES_MAX, _input_digest

pytestmark = pytest.mark.realtime

MIB, GIB = 1 << 20, 1 << 30


@pytest.fixture(scope="module")
def lonely(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("store")) as lonely:
        yield lonely


@pytest.fixture
def totemctl(lonely, monkeypatch, tmp_path):
    """Return a function that runs a capped command. It can reach only this test's store and its fake daemon."""
    monkeypatch.setenv(SOCKET_VARIABLE, str(lonely.socket))
    monkeypatch.chdir(tmp_path)

    def run(*words, **options):
        # An import works without a daemon, but would ask more than the fake one knows.
        monkeypatch.setenv("TOTEMD_SOCKET", str(tmp_path / "none" if words[0] == "files" else lonely.daemon.path))
        return capped.totemctl(*words, **options)

    return run


def assert_refused(done, words):
    assert 0 < done.returncode < 100, done.stdout[-2000:]
    assert "Traceback" not in done.stdout
    assert "MemoryError" not in done.stdout
    assert words in done.stdout, done.stdout[-2000:]
    assert len(done.stdout) < 100_000


def sparse(path, size, beginning=b""):
    with path.open("wb") as file:
        file.write(beginning)
        file.truncate(size)
    return path


@contextmanager
def endless_pipe(*files):
    with subprocess.Popen(["cat", *files, "/dev/zero"], stdout=subprocess.PIPE) as writer:
        yield writer.stdout
        writer.kill()


JOIN = "cluster join --no-start --config totemd.conf --state-dir state --keyfile key -"
RESTORE = "cluster restore --check --config totemd.conf --state-dir state --keyfile key {}"


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("files put /a {}", "too large"),
        *slow(
            ("files import {}", " is "),
            ("service apply {}", "too large"),
            ("firewall set {}", "too large"),
            ("cluster config apply {}", "too large"),
            (RESTORE, "is not a backup"),
        ),
    ],
)
@pytest.mark.parametrize("kind", ["sparse", *slow("device", "pipe")])
def test_a_huge_or_endless_file(totemctl, tmp_path, command, words, kind):
    file = {"sparse": sparse(tmp_path / "huge", 10 * GIB), "device": "/dev/zero", "pipe": "-"}[kind]
    with endless_pipe() as pipe:
        assert_refused(totemctl(*command.format(file).split(), stdin=pipe), words)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "beginning", "words"),
    [
        ("decode {}", b"", "not a pcap"),
        ("decode {}", struct.pack("<IHHIIII", 0xA1B2C3D4, 2, 4, 0, 0, 0, 1) + b"\xff" * 16, "too large"),
        ("decode --key {} 00", b"", "invalid knet key"),
        (RESTORE, b"totemd cluster backup 2\n", "truncated or damaged"),
        (RESTORE, b"totemd cluster backup 2\n\xff\xff\xff\xff", "manifest has more than"),
        ("files import {}", b"SQLite format 3\0", "too large"),
    ],
    ids=range(6),
)
def test_a_huge_file_with_a_plausible_beginning(totemctl, tmp_path, command, beginning, words):
    assert_refused(totemctl(*command.format(sparse(tmp_path / "huge", 10 * GIB, beginning)).split()), words)


@pytest.mark.slow
def test_an_endless_ticket(totemctl):
    with endless_pipe() as pipe:
        done = totemctl(*JOIN.split(), stdin=pipe)
    assert_refused(done, "ticket")


# Files of services


def repeated(line):
    """Return nearly 1 MiB of lines, in which {0} is a number."""
    return "".join(line.format(number) for number in range(MIB // len(line.format(999_999))))


def dotted():
    return "".join(".".join([f"k{key}"] + ["a"] * 5800) + " = 1\n" for key in range(8))


def test_long_dotted_keys_are_refused_at_once():
    with pytest.raises(InvalidDocument, match=f"line 1: a key can have at most {KEY_PARTS_MAX} parts"):
        parse(".".join(["a"] * 500) + " = 1", "file")


@pytest.mark.slow
def test_long_dotted_keys_cost_a_second_and_100_mib_at_most(totemctl, tmp_path):
    (tmp_path / "dotted.toml").write_text(dotted())
    assert_refused(totemctl("service", "apply", "dotted.toml", memory_mib=100, cpu_s=1), "line 1: a key can have")


TOML = {
    "quoted parts": lambda: "'a'.\"b\" . " * 1000 + "c = 1",
    "header": lambda: "[" + "a." * 5000 + "a]",
    "inline": lambda: "a = {" + "a." * 5000 + "a = 1}",
    "tables": lambda: repeated("[k{0}.a.a.a.a.a.a]\n"),
    "most tables": lambda: "".join(f"[k{number}.a.a.a.a.a.a.a]\n" for number in range(ELEMENTS_MAX // 9)),
    "most headers": lambda: "".join(f"[k{number}]\n" for number in range(ELEMENTS_MAX // 2)),
    "keys": lambda: repeated("k{0}=1\n"),
    "most keys": lambda: "[service.a]\n" + "".join(f"k{number}=1\n" for number in range(ELEMENTS_MAX - 3)),
    "nested lists": lambda: "a = " + "[\n" * 50_000,
    "nested tables": lambda: "a = " + "{a=" * 3000,
    "items": lambda: "[service.a]\nunit = [\n" + ("1," * 5000 + "\n") * 100 + "]",
    "most items": lambda: "[service.a]\nunit = [\n" + ("1," * 5000 + "\n") * (ITEMS_MAX // 5000) + "]",
    "quotes": lambda: ('\\"' * 5000 + "\n") * 100,
    "long quotes": lambda: ('\\"""' * 2500 + "\n") * 100,
    "long text": lambda: 'a = """' + ("x" * 5000 + "\n") * 200 + '"""',
    "empty lines": lambda: "\n" * (MIB - 9) + "a = 1",
    "comments": lambda: "#\n" * (MIB // 2 - 9) + "a = 1",
    "number": lambda: "a = " + "9" * 11_000,
}


@pytest.mark.slow
@pytest.mark.parametrize("case", TOML)
def test_a_costly_file_of_services(totemctl, tmp_path, case):
    (tmp_path / "services.toml").write_text(TOML[case]())
    assert_refused(totemctl("service", "apply", "services.toml"), "services.toml")


def test_dots_in_texts_and_comments_are_no_keys():
    dots = "a." * 100
    text = f'# {dots}\n[service.a]\nunit = \'a.service\' # {dots}\ncheck-command = """echo "{dots}" \'{dots}\'"""\n'
    assert dots in parse(text, "file").services["a"].settings["check_command"]


@given(
    quote=st.sampled_from(['"', "'", '"""', "'''"]),
    parts=st.lists(st.sampled_from(['"', "'", '""', "''", "\\", "\\\\", '\\"', "\n", "#", "." * 9]), max_size=6),
)
def test_the_scan_ends_a_text_where_toml_does(quote, parts):
    text = f"a = {quote}{''.join(parts)}{quote}\n"
    with suppress(tomllib.TOMLDecodeError):
        tomllib.loads(text)
        assert excess(text) is None
        assert excess(text + "b." * KEY_PARTS_MAX + "b = 1")[0] == text.count("\n") + 1


@pytest.mark.parametrize(("mark", "maximum"), [("=", ELEMENTS_MAX), *slow((",", ITEMS_MAX))])
def test_keys_and_items_are_counted(mark, maximum):
    assert f"at most {maximum} " in excess(mark * (maximum + 1))[1]


def test_nested_json_in_the_definition_of_a_guest():
    assert properties('{"a":' * 13_000) == {}


# Archives


def header(name="file", size=0, kind=tarfile.REGTYPE):
    member = tarfile.TarInfo(name)
    member.size, member.type = size, kind
    return member.tobuf(tarfile.GNU_FORMAT)


def packed(data):
    """Compress one part. A gzip file may consist of many."""
    return gzip.compress(data, 1)


ZEROS = bytes(MIB)
END = bytes(1024)


def sparse_member():
    member = tarfile.TarInfo("firewall/ruleset.nft")
    member.pax_headers = {"GNU.sparse.map": "0,0", "GNU.sparse.size": str(100 * GIB)}
    return member.tobuf(tarfile.PAX_FORMAT) + END


def xz_with_dictionary_of_4_gib():
    flags, block = b"\0\1", b"\2\0\x21\1\x28\0\0\0"
    return b"\xfd7zXZ\0" + b"".join(part + struct.pack("<I", zlib.crc32(part)) for part in (flags, block)) + END


ARCHIVES = {
    "large member": (lambda: packed(header(size=7 * GIB)) + packed(ZEROS) * 7168, "too large"),
    "huge member": (lambda: packed(header(size=100 * GIB)) + packed(ZEROS) * 7168, "too large"),
    "many bytes": (lambda: packed(header(size=MIB) + ZEROS) * 10_000, "too large"),
    "many members": (lambda: packed(header() * 2048) * 5000, "entries"),
    "long header": (lambda: packed(header(size=GIB, kind=tarfile.XHDTYPE)) + packed(ZEROS) * 1024, "headers"),
    "long name": (lambda: packed(header(size=GIB, kind=b"L")) + packed(b"n" * MIB) * 1024, "headers"),
    "many long names": (lambda: packed(header(size=MIB, kind=b"L") + b"n" * MIB + header()) * 400, "headers"),
    "chained headers": (lambda: header(kind=tarfile.XHDTYPE) * 3000 + header() + END, "readable tar archive"),
    "padding": (lambda: packed(header()) + packed(ZEROS) * 10_000, "follow the end"),
    "sparse member": (sparse_member, "bytes"),
    "dictionary": (xz_with_dictionary_of_4_gib, "readable tar archive"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", ARCHIVES)
def test_a_costly_archive(totemctl, tmp_path, case):
    make, words = ARCHIVES[case]
    (tmp_path / "archive").write_bytes(make())
    assert_refused(totemctl("files", "import", "archive"), words)


@pytest.mark.slow
def test_an_archive_from_a_pipe_is_imported(totemctl, lonely, tmp_path):
    content = bytes(range(256)) * 4096
    with tarfile.open(tmp_path / "archive", "w") as archive:
        for name in "abc":
            member = tarfile.TarInfo(f"piped/{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    with subprocess.Popen(["cat", "archive"], stdout=subprocess.PIPE) as writer:
        done = totemctl("files", "import", "-", stdin=writer.stdout)
    assert done.returncode == 0, done.stdout
    with open_files(lonely.socket) as files:
        assert files.get("/piped/c").data == content


def database(path, script):
    with closing(sqlite3.connect(path)) as opened:
        opened.executescript(script)
    return path


@pytest.mark.slow
def test_a_database_that_computes_rows_without_end(totemctl, tmp_path):
    rows = "WITH RECURSIVE n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n) SELECT i, 0, 8, 0, 'a', 'b' FROM n"
    database(tmp_path / "config.db", f"CREATE VIEW tree (inode, parent, type, mtime, name, data) AS {rows}")
    assert_refused(totemctl("files", "import", "config.db"), "not a pmxcfs database")


@pytest.mark.parametrize("kind", ["directory", "archive", "parents", "database"])
def test_every_kind_of_source_is_counted(tmp_path, kind):
    source, count = tmp_path / "source", 20
    if kind == "directory":
        source.mkdir()
        for number in range(count):
            (source / str(number)).touch()
    elif kind == "database":
        rows = ", ".join(f"({number + 2}, 0, 8, 0, '{number}', '')" for number in range(count))
        database(source, f"CREATE TABLE tree (inode, parent, type, mtime, name, data); INSERT INTO tree VALUES {rows}")
    else:
        names = map(str, range(count)) if kind == "archive" else ["/".join("d" * count)]
        source.write_bytes(b"".join(map(header, names)) + END)
    with open_source(source, Bounds(count, MIB)) as items:
        assert sum(bool(item.names) for item in items) == count
    with pytest.raises(CommandError, match="more than 19 entries"), open_source(source, Bounds(count - 1, MIB)):
        pass


@pytest.mark.parametrize("case", ["long header", "long name"])
def test_the_target_of_a_backup_is_kept_without_being_unpacked(tmp_path, case):
    kind = tarfile.XHDTYPE if case == "long header" else b"L"
    (tmp_path / "old").write_bytes(packed(header(size=GIB, kind=kind)) + packed(ZEROS))
    assert _is_archive_with_entries(tmp_path / "old")


@pytest.mark.parametrize(
    ("names", "expected"), [([".", "private"], False), (["a"], True), ([".", "private", "a"], True)]
)
def test_only_a_backup_without_entries_may_be_replaced_by_an_outdated_one(tmp_path, names, expected):
    with tarfile.open(tmp_path / "old", "w:gz") as archive:
        for name in names:
            member = tarfile.TarInfo(name)
            member.type, member.pax_headers = tarfile.DIRTYPE, {"comment": "c" * 200}
            archive.addfile(member)
    assert _is_archive_with_entries(tmp_path / "old") is expected


@pytest.mark.parametrize("size", [2 * INPUT_BYTES_MAX, *slow(300 * MIB)])
def test_a_change_id_covers_all_of_a_large_archive(tmp_path, size):
    arguments = Namespace(reads="file", reads_archive=True, file=sparse(tmp_path / "archive", size))
    before = _input_digest(arguments)
    with arguments.file.open("r+b") as file:
        file.seek(size // 2)
        file.write(b"changed")
    assert _input_digest(arguments) != before


def test_a_change_id_does_not_read_a_file_that_is_refused(tmp_path):
    assert _input_digest(Namespace(reads="file", file=sparse(tmp_path / "huge", GIB))) == [str(GIB)]


def test_quoted_parts_of_a_key_count_too():
    assert excess("'a'.\"b\"." * KEY_PARTS_MAX + "c = 1")


def test_the_contents_of_an_archive_add_up(tmp_path):
    (tmp_path / "archive").write_bytes(b"".join(header(name, 512) + bytes(512) for name in "abc") + END)
    with open_source(tmp_path / "archive", Bounds(100, 3 * 512)):
        pass
    with pytest.raises(CommandError, match="too large"), open_source(tmp_path / "archive", Bounds(100, 3 * 512 - 1)):
        pass


def test_the_copy_of_a_pipe_is_bounded():
    with (
        subprocess.Popen(["head", "-c", str(3 * MIB), "/dev/zero"], stdout=subprocess.PIPE) as writer,
        open_seekable(Path(f"/dev/fd/{writer.stdout.fileno()}"), Bounds(1, MIB)) as file,
        pytest.raises(CommandError, match="too large"),
    ):
        file.seek(0, io.SEEK_END)


def test_a_backup_of_full_files_fits_with_the_clusters_own_records():
    bounds = Bounds.of({"entries": 10, "total_bytes": 10})
    bounds.check(Path("backup"), 10 + sum(room.entries for room in ROOMS), 10 + sum(room.bytes for room in ROOMS))
    with pytest.raises(CommandError, match="totemctl files limits"):
        bounds.check(Path("backup"), bounds.entries + 1)
