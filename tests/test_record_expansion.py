"""The source that mypyc gets has the line numbers of the shipped source. tests/compiled checks the result."""

import ast
import re
from itertools import product
from pathlib import Path

import pytest

from compiling import hot_modules
from record_expansion import CannotExpand, expand_records, is_record

PACKAGE = Path(__file__).parents[1] / "src/totemd"


def places(statements):
    """Describe all code in `statements` with its position, apart from the heads of classes and lazy imports."""
    for one in statements:
        if isinstance(one, ast.ClassDef):
            yield from places(each for each in one.body if not is_record(one) or isinstance(each, ast.FunctionDef))
        elif not getattr(one, "is_lazy", False):
            yield one.lineno, one.col_offset, one.end_lineno, one.end_col_offset


def assert_code_stays_in_place(source):
    expanded = expand_records(source)
    if expanded == source:
        assert "\n@record\n" not in source
        return
    before, after = ast.parse(source), ast.parse(expanded)
    assert not [one.name for one in after.body if isinstance(one, ast.ClassDef) and is_record(one)]
    kept = set(places(before.body))
    assert kept <= set(places(after.body))
    old, new = source.split("\n"), expanded.split("\n")
    for first, _, last, _ in kept:
        assert new[first - 1 : last] == old[first - 1 : last]


@pytest.mark.slow
def test_all_compiled_modules_keep_their_line_numbers():
    for path in hot_modules(PACKAGE):
        assert_code_stays_in_place(path.read_text())


@pytest.mark.parametrize("name", ["Place", "RingId"])
def test_records_of_all_shapes_keep_the_line_numbers(name):
    docstrings = ('    """Where."""\n\n', '    """Where.\n\n    And how.\n    """\n\n')
    fields = ("    a: int\n", '    a: int\n    """A."""\n    # Why.\n    b: tuple[\n        int, ...\n    ] = ()\n')
    methods = ("", "\n    @property\n    def c(self):\n        return 1\n")
    for parts in product(docstrings, fields, methods):
        one = f"\n\n@record\nclass {name}:\n{''.join(parts)}"
        for ending in ("", "\n\ndef last():\n    pass\n"):
            assert_code_stays_in_place(f"from totemd.record import record\n{one}{one}{ending}")


@pytest.mark.parametrize(
    "source",
    [
        "@record\nclass A(B):\n    a: int\n",
        "@final\n@record\nclass A:\n    a: int\n",
        "@record\nclass A:\n    def f(self): ...\n    a: int\n",
        "x = 1\n@record\nclass A:\n    a: int\ny = 2\n",
    ],
)
def test_unsupported_records_are_refused(source):
    with pytest.raises(CannotExpand, match=" A "):
        expand_records(source)


def test_only_the_type_checker_sees_a_lazy_import():
    source = "lazy from a import (\n    B,\n)\ntype C = list[B]\ndef f(b: B) -> B:\n    c: B = b\n"
    assert expand_records(source).startswith("if TYPE_CHECKING: " + source.removeprefix("lazy "))
    with pytest.raises(CannotExpand, match="lazy import B "):
        expand_records(source + "    return B()\n")


def test_no_interpreted_class_inherits_from_a_compiled_one():
    """Creating an instance would raise TypeError, but only in a compiled build."""
    hot = set(hot_modules(PACKAGE))
    modules = {".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts) for path in hot}
    heirs = []
    for path in set(PACKAGE.rglob("*.py")) - hot:
        source = path.read_text()
        bases = set(re.findall(r"\w+", " ".join(re.findall(r"\nclass \w+\(([\w, ]*)", source))))
        for module, names in re.findall(r"\nfrom (\S+) import (\([^)]*|.*)", source):
            if module in modules:
                heirs += [(path.name, base) for base in bases.intersection(re.findall(r"\w+", names))]
    assert heirs == []
