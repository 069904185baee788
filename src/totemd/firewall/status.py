"""Reads what the cluster wants of the firewall, and what each node has reported."""

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from totemd.client._files import Files
from totemd.client.errors import Refused
from totemd.client.files import FileEntry
from totemd.client.records import Node
from totemd.documents import InvalidDocument, decode
from totemd.errors import printable_lines
from totemd.files.trust import root_only
from totemd.firewall.shared import ENABLED, REPORTS, ROOT, RULESET
from totemd.ids import NodeId
from totemd.record import record


@record
class Opening:
    """TCP ports that some client may reach. Each field has the first and the last value of a range."""

    ports: tuple[int, ...]
    inner_ports: tuple[int, ...]
    """The containers' ports to which they are forwarded; 0 for the host itself."""
    addresses: tuple[str, ...]

    def validate(self) -> None:
        """Raise InvalidDocument unless all fields are ranges."""
        with suppress(ValueError):
            if len(self.ports) == len(self.inner_ports) == len([*map(ip_address, self.addresses)]) == 2:
                return
        raise InvalidDocument("invalid range")


@record
class Report:
    """A node's result for the ruleset's `version`. The node removes its report when it turns the firewall off."""

    version: int
    error: str
    is_loaded: bool
    """Whether the node has the table, if only from an earlier ruleset."""
    openings: tuple[Opening, ...] = ()
    """All that the table admits. Empty if that is unknown."""


@record
class NodeFirewall:
    """One node's firewall. `state` is "applied", "failed", "behind", "off", or "absent" if it is not a member."""

    nodeid: NodeId
    name: str
    state: str
    error: str = ""


@record
class Shared:
    """The firewall's entries in the shared files, by path."""

    entries: dict[str, FileEntry]

    @property
    def is_enabled(self) -> bool:
        return ENABLED in self.entries

    @property
    def version(self) -> int:
        return self.entries[RULESET].version if RULESET in self.entries else 0

    @property
    def ruleset(self) -> bytes:
        return (self.entries[RULESET].data or b"") if RULESET in self.entries else b""

    def exposed(self, paths: Iterable[str] = ("/", ROOT, ENABLED, RULESET)) -> str:
        """Return why the nodes do not obey the entries at `paths`; empty if they do."""
        for entry in filter(None, map(self.entries.get, paths)):
            if entry.kind == "link":
                return f"{entry.path} in the shared files must not be a symbolic link"
            if not root_only([entry]):
                return f"users other than root can change {entry.path} in the shared files: use chown root, chmod go-w"
        return ""

    def report(self, nodeid: NodeId) -> Report | None:
        """Return a node's report, if it has a valid one."""
        path = f"{REPORTS}/{nodeid}"
        if path in self.entries and not self.exposed([REPORTS, path]):
            with suppress(InvalidDocument):
                return decode(Report, self.entries[path].data or b"")
        return None

    def of_node(self, node: Node) -> NodeFirewall:
        """Compare a node's report with what the cluster wants."""
        report, error = self.report(node.nodeid), ""
        if node.state != "member":
            state = "absent"
        elif report is None:
            state = "behind" if self.is_enabled else "off"
        elif report.version != self.version or not (self.is_enabled or self.exposed(["/", ROOT])):
            state = "behind"
        elif report.error:
            consequence = "its last good ruleset stays in force" if report.is_loaded else "no ruleset is in force there"
            state, error = "failed", f"{printable_lines(report.error)}; {consequence}"
        else:
            state = "applied"
        return NodeFirewall(node.nodeid, node.name or str(node.nodeid), state, error)


UNUSED: Final = Shared({})


def read_shared(files: Files) -> Shared:
    """Read the firewall's entries from the local replica."""
    try:
        entries = files.read_tree(ROOT).entries
    except Refused as refusal:
        if refusal.code != "not_found":
            raise
        entries = ()
    return Shared({entry.path: entry for entry in entries} | {"/": files.stat("/")})
