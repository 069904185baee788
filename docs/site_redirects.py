"""The pages that stand at the former addresses of the site."""

import json

from totemd.web.manual import RENAMED

# Only the browser knows the anchor that was asked for.
REDIRECT = """\
<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<title>Moved</title>
<script>location.replace({addresses}[location.hash] ?? "{page}" + location.hash)</script>
<p>This page has <a href="{start}">moved</a>.</p>
</html>
"""


def as_html(address: str) -> str:
    """Convert an address like "health.md#quorum" into that of the built page."""
    return address.replace(".md", ".html")


def redirect(former: str, page: str) -> str:
    """Return the HTML that sends the readers of a former page, and of each of its headings, on to `page`."""
    addresses = {old.removeprefix(former): as_html(new) for old, new in RENAMED.items() if old.startswith(former)}
    return REDIRECT.format(addresses=json.dumps(addresses), page=as_html(page), start=addresses[""])
