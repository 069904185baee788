"""Imported services name the same hosts as where they were saved."""

import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from totemd.admin.files.sources import Item, constant
from totemd.admin.service_nodes import Hosts, names_from_comment, names_to_comment, renumber_for
from totemd.client import open_files
from totemd.documents import decode, encode
from totemd.files.core.entry import FILE
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, POLICY, ROOT
from worlds.file_trees import totemctl

clusters = st.lists(st.sampled_from(["hake", "ling", "tope", "pike", "cod"]), unique=True, min_size=1).map(
    lambda names: dict(enumerate(names, 1))
)
nodeids = st.lists(st.integers(1, 6), unique=True).map(tuple)
RESOURCES = Resources(("web.service",))


def item(path, document):
    data = encode(document)
    return Item(tuple(path.split("/")[1:]), FILE, 0o644, "root", "root", 0, len(data), constant(data))


@given(clusters, clusters, st.tuples(nodeids, nodeids, nodeids), st.booleans())
def test_no_setting_ever_names_another_host(saved, present, lists, can_reserve):
    prefer, allow, drained = lists
    items = [item(f"{DEFINITIONS}/web", Definition(RESOURCES, prefer=prefer, allow=allow, target=1))]
    items.append(item(POLICY, Policy(drained=drained)))
    found = renumber_for(Hosts(present, frozenset({6}), can_reserve), items, saved)
    definition, policy = decode(Definition, found.items[0].read()), decode(Policy, found.items[1].read())
    assert not found.to_reserve.keys() & {*present, 6}
    hosts = {**present, **found.to_reserve}
    for before, after in zip(lists, (definition.prefer, definition.allow, policy.drained), strict=True):
        wanted = [saved[one] for one in before if one in saved and (can_reserve or saved[one] in present.values())]
        assert [hosts[one] for one in after if one in hosts] == wanted
    assert (bool(definition.allow), definition.target) == (bool(allow), 0)


@pytest.mark.slow
@given(st.dictionaries(st.integers(1, 2**32 - 1), st.text(st.characters(codec="utf-8"), min_size=1), max_size=3))
def test_any_names_fit_in_a_comment(names):
    assert names_from_comment(names_to_comment(names)) == names


def test_an_archive_carries_the_names_from_backup_to_import(tmp_path):
    with LonelyFiles(tmp_path, sealed=True) as lonely, open_files(lonely.socket) as files:
        ((me, name),) = ((copy["nodeid"], copy["name"]) for copy in files.status()["copies"])
        files.make_directory(ROOT)
        files.make_directory(DEFINITIONS)
        files.put(f"{DEFINITIONS}/web", encode(Definition(RESOURCES, prefer=(me + 1, me))))
        assert totemctl(lonely.socket, "backup", tmp_path / "own.tar")[0] == 0
        with tarfile.open(tmp_path / "own.tar") as own, tarfile.open(tmp_path / "other.tar", "w") as other:
            assert names_from_comment(own.getmember(ROOT[1:]).pax_headers["comment"]) == {me: name}
            own.getmember(ROOT[1:]).pax_headers["comment"] = names_to_comment({me: "elsewhere", me + 1: name})
            for member in own:
                other.addfile(member, own.extractfile(member))
        assert totemctl(lonely.socket, "import", "--replace", tmp_path / "other.tar")[0] == 0
        assert decode(Definition, files.get(f"{DEFINITIONS}/web").data).prefer == (me,)
