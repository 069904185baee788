"""Each address in the manual that a release prints still leads to a page and a heading.

Older nodes send such addresses with their advice, and they stand in logs, units and scripts' output.
"""

import json
import re
import runpy
from pathlib import Path

import pytest
import trio

from totemd.web import manual
from totemd_lab.released import RELEASES, ROOT, NoHistoryError, extract_source
from totemd_lab.requirements import refuse

# Pages have names in lower case. A digit first would be a chapter of the protocol's specification.
ADDRESS = re.compile(r"(?<![\w-])[a-z][a-z-]*\.md(?:#[\w-]+)?")


def printed_addresses(tree: Path) -> set[str]:
    """Return the addresses in a source tree's code and packaging, and those that it builds from a check's id."""
    found = set()
    for file in (*tree.glob("src/**/*"), *tree.glob("packaging/**/*")):
        if file.is_file() and file.suffix not in (".pyc", ".so"):
            found.update(ADDRESS.findall(file.read_text(errors="replace")))
    if (health := tree / "docs/health.md").exists():
        checks = re.findall(r"^### ([a-z_]+)$", health.read_text(), re.M)
        assert "quorum" in checks
        found.update(f"health.md#{check}" for check in checks)
    return found


def opens(address: str) -> bool:
    """Return whether the console's link for an address leads to a page, and to a heading if it names one."""
    link = re.fullmatch(r"/manual\?page=([\w-]+)(?:#(.+))?", manual.manual_url(address))
    return link is not None and (link[2] is None or f'id="{link[2]}"' in manual.render_page(link[1]))


def released_tree(commit: str, scratch: Path) -> Path:
    try:
        return extract_source(commit, scratch, "src", "packaging", "docs")
    except NoHistoryError as error:
        refuse(str(error))


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("commit", RELEASES, ids=lambda commit: commit[:7])
def test_the_addresses_and_pages_of_a_release_still_open(commit, tmp_path):
    tree = released_tree(commit, tmp_path)
    addresses = printed_addresses(tree)
    assert addresses
    assert sorted(address for address in addresses if not opens(address)) == []
    for page in tree.glob("docs/*.md"):
        template, _ = trio.run(manual.manual, {"page": page.stem})
        assert template == "manual.html", page.name


def test_the_addresses_of_this_version_open():
    assert sorted(address for address in printed_addresses(ROOT) if not opens(address)) == []


def test_no_former_address_hides_one_that_exists():
    for former in manual.RENAMED:
        page, _, anchor = former.partition("#")
        if (manual.DOCS / page).exists():
            assert anchor, former
            assert f'id="{anchor}"' not in manual.render_page(page.removesuffix(".md")), former


def test_each_former_address_opens():
    assert [former for former in manual.RENAMED if not opens(former)] == []


@pytest.mark.parametrize(
    ("former", "url"),
    [
        ("elections.md", "/manual?page=locks#leader-election"),
        ("elections.md#permissions", "/manual?page=locks#permissions"),
        ("elections.md#failover-time", "/manual?page=locks#how-long-a-failover-takes"),
    ],
)
def test_a_former_address_leads_to_its_own_part_of_a_merged_page(former, url):
    assert manual.manual_url(former) == url


def test_a_bookmark_of_a_former_page_shows_the_merged_one():
    _, context = trio.run(manual.manual, {"page": "elections"})
    assert context["name"] == "locks"


def test_the_site_redirects_a_former_page_and_its_headings():
    redirects = runpy.run_path(str(ROOT / "docs/site_redirects.py"))
    html = redirects["redirect"]("elections.md", "locks.md")
    addresses, page = re.search(r'location\.replace\((.*)\[location\.hash\] \?\? "(.*)" \+', html).groups()
    assert json.loads(addresses) == {
        "": "locks.html#leader-election",
        "#failover-time": "locks.html#how-long-a-failover-takes",
    }
    assert page == "locks.html"
