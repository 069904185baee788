"""A managed node writes the cluster's key ring to its key file, and never overwrites anything else."""

import random
from pathlib import Path

import pytest

from totemd.config.model import SealSettings
from totemd.daemon.managed.key_file import KeyFile
from totemd.errors import MachineError
from totemd.seal.keys import KeyRing, new_key

pytestmark = pytest.mark.realtime

make = random.Random(11).randbytes
FIRST = KeyRing(new_key(make))
SECOND = FIRST.sending_with(new_key(make))
FAR = KeyRing(new_key(make))
"""A key ring newer than every key in FIRST."""

PRECIOUS = b"root:x:0:0:root:/root:/bin/bash\ndaemon:x:1:1:daemon:/usr/sbin:/usr/sbin/nologin\n"


class Place:
    """One node's key file, and the configuration text that refers to it."""

    def __init__(self, path: Path) -> None:
        self.state, self.path, self.other = path, path / "key", path / "other"
        self.path.write_bytes(FIRST.to_bytes())

    def text(self, path: Path) -> str:
        return f"totem {{\n version: 2\n cluster_id: {'0' * 31}1\n keyfile: {path}\n}}\n"

    def start(self, path: Path | None = None) -> KeyFile:
        file = KeyFile(path or self.path, self.state)
        file.open(self.text(path or self.path))
        return file


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


def test_the_active_key_file_is_replaced_despite_missed_rotations(place: Place) -> None:
    file = place.start()
    with pytest.raises(MachineError, match="does not contain this cluster's keys"):
        file.write(FAR.to_bytes())
    file.use()
    file.write(FAR.to_bytes())
    assert place.path.read_bytes() == FAR.to_bytes()
    # After a restart, the node recognizes a key file that it wrote but has not used yet.
    place.start().finish(FIRST.to_bytes())
    assert KeyRing.parse(place.path.read_bytes()) == FAR.sending_with(FIRST.sending)


def test_a_previously_used_key_file_is_replaced_at_startup(place: Place) -> None:
    """The node gets the new key and keeps its own former key, but not the other nodes' retired keys."""
    place.start().use()
    others = KeyRing(FAR.sending, retired=(new_key(make),))
    place.start().finish(others.to_bytes())
    assert KeyRing.parse(place.path.read_bytes()) == KeyRing(FAR.sending, accepted=(FIRST.sending,))


@pytest.mark.parametrize("raw", [False, True])
def test_a_key_ring_with_a_common_key_is_replaced_at_a_start(place: Place, raw: bool) -> None:
    if raw:
        place.path.write_bytes(FIRST.sending.secret)
    place.start().finish(SECOND.to_bytes())
    assert KeyRing.parse(place.path.read_bytes()).sending == SECOND.sending


@pytest.mark.parametrize("content", [PRECIOUS, b"", b"short", FAR.to_bytes(), random.Random(5).randbytes(64)])
def test_unrelated_files_are_not_overwritten_at_startup(place: Place, content: bytes) -> None:
    place.other.write_bytes(content)
    with pytest.raises(MachineError, match="other does not contain this cluster's keys"):
        place.start(place.other).finish(SECOND.to_bytes())
    assert place.other.read_bytes() == content
    place.other.unlink()
    place.start(place.other).finish(SECOND.to_bytes())
    assert place.other.read_bytes() == SECOND.to_bytes()


def test_a_renamed_key_file_is_written_by_the_next_start(place: Place) -> None:
    """This also applies to a node that was offline when the others agreed to the rename."""
    file = place.start()
    file.use()
    file.follow(place.text(place.other))
    assert place.other.read_bytes() == FIRST.to_bytes()
    file.write(SECOND.to_bytes())
    assert place.other.read_bytes() == place.path.read_bytes() == SECOND.to_bytes()
    assert file.warning == ""


def test_an_existing_file_at_the_new_path_is_not_overwritten(place: Place) -> None:
    place.other.write_bytes(PRECIOUS)
    file = place.start()
    file.use()
    file.follow(place.text(place.other))
    assert "was not overwritten" in file.warning
    file.write(SECOND.to_bytes())
    assert place.path.read_bytes() == SECOND.to_bytes()
    assert place.other.read_bytes() == PRECIOUS


def test_a_local_key_file_override_ignores_the_configured_path(place: Place) -> None:
    file = KeyFile(place.path, place.state)
    file.open(place.text(place.state / "elsewhere"))
    file.follow(place.text(place.other))
    assert not place.other.exists()


def test_a_link_is_followed(place: Place) -> None:
    link = place.state / "link"
    link.symlink_to(place.path)
    place.start(link).finish(SECOND.to_bytes())
    assert link.is_symlink()
    assert place.path.read_bytes() == SECOND.to_bytes()


@pytest.mark.parametrize(
    ("content", "told"),
    [
        (None, "there is no key file"),
        (b"x" * 10, "does not contain this cluster's key"),
        (PRECIOUS, "does not contain this cluster's key"),
        (FAR.to_bytes(), "does not contain this cluster's key"),
        (FIRST.to_bytes(), ""),
        (FIRST.sending.secret, ""),
    ],
)
def test_a_proposed_key_file_must_contain_the_keys(place: Place, content: bytes | None, told: str) -> None:
    if content is not None:
        place.other.write_bytes(content)
    objection = place.start().objection(SealSettings("aes256", str(place.other)))
    assert objection.partition(";")[0].removeprefix(str(place.other)).strip().startswith(told)
    assert (f"copy {place.path} to {place.other} on every node" in objection) == bool(told)
    assert place.start().objection(SealSettings("aes256", str(place.path))) == ""
    assert place.start().objection(None) == ""


def test_key_file_checks_on_an_unencrypted_ring(place: Place) -> None:
    file = KeyFile(None, place.state)
    file.open("totem {\n version: 2\n cluster_id: 1\n crypto_cipher: none\n}\n")
    file.use()
    file.write(FIRST.to_bytes())
    file.follow("totem {\n version: 2\n crypto_cipher: none\n}\n")
    assert f"copy the cluster's key file to {place.other}" in file.objection(SealSettings("aes256", str(place.other)))
    assert "is not a valid key file" in file.objection(SealSettings("aes256", "/proc/self/comm"))
