"""Each address in the manual that the programs and units print leads to a page and a heading."""

import re
from pathlib import Path

from totemd.web import manual

ROOT = Path(__file__).parents[2]

# Pages have names in lower case. A digit first would be a chapter of the protocol's specification.
ADDRESS = re.compile(r"(?<![\w-])[a-z][a-z-]*\.md(?:#[\w-]+)?")


def printed_addresses() -> set[str]:
    """Return the addresses in the code and the packaging."""
    found = set()
    for file in (*ROOT.glob("src/**/*"), *ROOT.glob("packaging/**/*")):
        if file.is_file() and file.suffix not in (".pyc", ".so"):
            found.update(ADDRESS.findall(file.read_text(errors="replace")))
    return found


def opens(address: str) -> bool:
    """Return whether the console's link for an address leads to a page, and to a heading if it names one."""
    link = re.fullmatch(r"/manual\?page=([\w-]+)(?:#(.+))?", manual.manual_url(address))
    return link is not None and (link[2] is None or f'id="{link[2]}"' in manual.render_page(link[1]))


def test_the_printed_addresses_open():
    addresses = printed_addresses()
    assert addresses
    assert sorted(address for address in addresses if not opens(address)) == []
