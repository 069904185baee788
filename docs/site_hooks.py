"""MkDocs hooks that build the navigation from index.md, and add the repository's other documents to the site.

The pages link to files outside docs/ by their paths in the repository, so that the links work on a forge and in a
checkout. These hooks copy such files into the site and rewrite the links to match.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
EXAMPLES = ROOT / "examples"
CHAPTERS = sorted(ROOT.glob("protocol/[0-9]*.md"), key=lambda path: int(path.name.partition("-")[0]))
SPECIFICATION = [ROOT / "protocol/README.md", *CHAPTERS]
COPIED = [
    *(ROOT / name for name in ("CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")),
    *SPECIFICATION,
]
# A fenced code block, which is left alone, or a link.
LINK = re.compile(r"^```.*?^```$|\[(?P<text>[^\[\]]*)\]\((?P<path>[^)\s#:]+)(?P<anchor>#[^)\s]*)?\)", re.M | re.S)

# Directives for mkdocstrings. They are not in python-api.md, because the web UI and a forge would show them as text.
API_REFERENCE = """
::: totemd.client
    options: {heading_level: 2, show_root_full_path: true, members_order: alphabetical}

::: totemd.client.blocking
    options:
      heading_level: 2
      show_root_full_path: true
      members: [connect, BlockingClient, BlockingGroup, Subscription]

::: totemd.client.prometheus
    options: {heading_level: 2, show_root_full_path: true, members: [text]}

::: totemd.testing
    options: {heading_level: 2, show_root_full_path: true, merge_init_into_class: true}
"""


def site_path(source: Path) -> str:
    """Return the path in the site of a file in docs/ or in COPIED."""
    return source.relative_to(DOCS if source.is_relative_to(DOCS) else ROOT).as_posix()


def on_config(config: MkDocsConfig) -> None:
    """Build the navigation: one part for each section of index.md, with the pages that it links to."""
    config.nav = ["index.md"]
    for section in (DOCS / "index.md").read_text().split("\n## ")[1:]:
        pages = [(DOCS / link["path"]).resolve() for link in LINK.finditer(section)]
        entries: list[object] = [site_path(page) for page in pages if page not in SPECIFICATION]
        if SPECIFICATION[0] in pages:
            entries += ["examples.md", {"Protocol specification": list(map(site_path, SPECIFICATION))}]
        config.nav.append({section.partition("\n")[0]: entries})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the files from outside docs/, and one page with all examples."""
    for source in COPIED:
        files.append(File.generated(config, site_path(source), abs_src_path=str(source)))
    sections = [
        f"## {path.relative_to(EXAMPLES)}\n\n````{path.suffix[1:]}\n{path.read_text()}````\n"
        for path in sorted(EXAMPLES.rglob("*"), key=lambda path: (path.parent, path.name))
        if path.is_file() and "__pycache__" not in path.parts
    ]
    files.append(File.generated(config, "examples.md", content="\n".join(["# Examples\n", *sections])))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Rewrite links from repository paths to site paths, and add the reference of the Python API.

    Broken links are kept, for MkDocs to report.
    """
    if page.file.abs_src_path is None:
        return markdown
    if page.file.src_uri == "python-api.md":
        markdown += API_REFERENCE
    directory = Path(page.file.abs_src_path).parent

    def rewrite(link: re.Match[str]) -> str:
        if link["path"] is None or not (target := (directory / link["path"]).resolve()).exists():
            return link[0]
        anchor = link["anchor"] or ""
        if target.is_relative_to(DOCS) or target in COPIED:
            path = site_path(target)
        elif target == ROOT / "README.md":
            path, anchor = "index.md", ""
        elif target.is_relative_to(EXAMPLES):
            slug = re.sub(r"[./]", "", target.relative_to(EXAMPLES).as_posix())
            path, anchor = "examples.md", f"#{slug}" if target.is_file() else ""
        else:
            # Source files are not part of the site.
            return link["text"]
        return f"[{link['text']}]({os.path.relpath(path, Path(page.file.src_uri).parent)}{anchor})"

    return LINK.sub(rewrite, markdown)
