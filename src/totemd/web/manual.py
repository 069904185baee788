"""Shows the manual in the web UI, so that advice can link to it on hosts without internet access."""

import re
from functools import cache
from pathlib import Path
from typing import Final

import trio
lazy from markdown_it import MarkdownIt
lazy from markdown_it.token import Token

from totemd.host.paths import find_paths, path_is_dir
from totemd.web.callers import ANONYMOUS, Caller
from totemd.web.view import Query, ViewResult, message_page

# hatch_build.py copies the manual into the wheel. An editable install reads the repository's.
_SHIPPED: Final = Path(__file__).parent / "docs"
DOCS: Final = _SHIPPED if path_is_dir(_SHIPPED) else Path(__file__).parents[3] / "docs"

_LINK: Final = re.compile(r"(?:([\w-]+)\.md)?(#[\w-]+)?")


async def manual(query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
    """Build the view of one page of the manual."""
    name = query.get("page", "index")
    if name not in _pages():
        return message_page("The installed manual has no such page.")
    return "manual.html", {"name": name, "html": await trio.to_thread.run_sync(render_page, name)}


def manual_url(link: str) -> str:
    """Convert a link within the manual, like "health.md#quorum", into the web UI's URL; "" if it leads elsewhere."""
    found = _LINK.fullmatch(link)
    if found is None or (found[1] and found[1] not in _pages()):
        return ""
    return (f"/manual?page={found[1]}" if found[1] else "") + (found[2] or "")


@cache
def _pages() -> frozenset[str]:
    return frozenset(path.stem for path in find_paths(DOCS, "*.md"))


@cache
def render_page(name: str) -> str:
    """Return a page of the manual as HTML. Images and links that leave the manual become their text."""
    markdown = MarkdownIt("commonmark", {"html": False}).enable("table")
    source = (DOCS / f"{name}.md").read_text(encoding="utf-8")
    tokens = markdown.parse(re.sub(r"^<!--.*?-->$", "", source, flags=re.MULTILINE | re.DOTALL))
    anchors: set[str] = set()
    for index, token in enumerate(tokens):
        # Column alignment needs a style attribute, which the content security policy forbids.
        token.attrs.pop("style", None)
        if token.type == "heading_open":
            anchor = re.sub(r"[^\w -]", "", tokens[index + 1].content.lower()).replace(" ", "-")
            if anchor not in anchors:
                token.attrSet("id", anchor)
            anchors.add(anchor)
        for child in token.children or ():
            _adapt(child)
    html: str = markdown.renderer.render(tokens, markdown.options, {})
    # The keyboard must reach whatever can scroll.
    return html.replace("<pre>", '<pre tabindex="0">').replace("<table>", '<table tabindex="0">')


def _adapt(token: Token) -> None:
    if token.type == "image":
        token.type = "text"
    elif token.type == "link_open":
        url = manual_url(str(token.attrs["href"]))
        token.attrs = {"href": url} if url else {}
