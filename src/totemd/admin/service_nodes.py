"""Keeps the node ids in the settings of services pointing at the same hosts in another cluster."""

import re
from collections.abc import Collection, Iterable, Mapping
from itertools import count
from typing import Final
from urllib.parse import quote, unquote

from totemd.admin.errors import CommandError
from totemd.admin.files.sources import Item, constant
from totemd.admin.files.tree_upload import path_of
from totemd.client.blocking import BlockingClient
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.entry import FILE
from totemd.ha.core.model.definitions import Definition, Policy
from totemd.ha.core.model.paths import DEFINITIONS, POLICY, ROOT
from totemd.ids import NodeId
from totemd.managed.reserved_ids import SECTION, is_node_name, parse_reservations, with_reserved_ids
from totemd.ownership.migration import Manner
from totemd.record import record, replace

NOBODY: Final = 2**32
"""The id for a host that cannot be identified. It is too high for any node, so `allow` stays a restriction."""

_COMMENT: Final = "totemd-nodes:"


@record
class Hosts:
    """The host that each node id of a cluster stands for, including the reserved ids."""

    names: Mapping[NodeId, str]
    removed: frozenset[NodeId] = frozenset()
    can_reserve: bool = False


@record
class Renumbering:
    """Items whose node ids are those of this cluster, and the ids that must be kept for hosts that it lacks."""

    items: list[Item]
    to_reserve: Mapping[NodeId, str]
    unknown: tuple[str, ...]
    """The hosts that the settings no longer name, because this cluster neither has them nor can reserve ids."""


def reserved_in(daemon: BlockingClient) -> dict[NodeId, str]:
    """Return the lines of the cluster's section `reserved_ids`, including those that have been used."""
    return parse_reservations({entry.key: entry.value for entry in daemon.cmap_list(f"{SECTION}.")})


def hosts_of(daemon: BlockingClient) -> Hosts:
    """Return the hosts of the daemon's cluster."""
    active = daemon.status().configuration
    names = reserved_in(daemon) | {node.nodeid: node.name or node.address for node in daemon.nodes()}
    removed = frozenset(node.nodeid for node in active.removed) if active else frozenset()
    names = {nodeid: name for nodeid, name in names.items() if nodeid not in removed}
    return Hosts(names, removed, can_reserve=bool(active and active.cluster_id))


def names_to_comment(names: Mapping[NodeId, str]) -> str:
    """Encode the names of nodes as a comment for a tar archive."""
    return " ".join([_COMMENT, *(f"{nodeid}={quote(name)}" for nodeid, name in sorted(names.items()))])


def names_from_comment(comment: str) -> dict[NodeId, str] | None:
    """Decode the names of nodes, or return None if the comment is about something else."""
    if not comment.startswith(_COMMENT):
        return None
    return {int(nodeid): unquote(name) for nodeid, name in re.findall(r" ([0-9]{1,10})=(\S+)", comment)}


def _settings(item: Item) -> Definition | Policy | None:
    if item.kind != FILE or item.names[:1] != (ROOT[1:],):
        return None
    path = path_of("/", item.names)
    try:
        if path == POLICY:
            return decode(Policy, item.read())
        return decode(Definition, item.read()) if path.rpartition("/")[0] == DEFINITIONS else None
    except InvalidDocument:
        # No runner obeys such a file.
        return None


def named_ids(items: Iterable[Item]) -> set[NodeId]:
    """Return the node ids that the settings of services among `items` refer to."""
    found: set[NodeId] = set()
    for settings in filter(None, map(_settings, items)):
        found.update(settings.drained if isinstance(settings, Policy) else (*settings.prefer, *settings.allow))
    return found


def renumbered(items: Iterable[Item], new_ids: Mapping[NodeId, NodeId]) -> list[Item]:
    """Return `items` with the node ids in the settings of services replaced. An id that is not a key names no node."""

    def known(nodeids: Iterable[NodeId]) -> tuple[NodeId, ...]:
        return tuple(new_ids[nodeid] for nodeid in nodeids if nodeid in new_ids)

    def rewritten(item: Item) -> Item:
        old = _settings(item)
        if old is None:
            return item
        if isinstance(old, Policy):
            new: Definition | Policy = replace(
                old,
                drained=known(old.drained),
                drained_live=known(old.drained_live),
                drained_save=known(old.drained_save),
                routes=(),
            )
        else:
            allow = known(old.allow) or ((NOBODY,) if old.allow else ())
            # A move or adoption that was under way ended with the cluster's run-time state.
            new = replace(old, prefer=known(old.prefer), allow=allow, target=0, adopt=0, manner=Manner.ANY)
        data = encode(new)
        return item if new == old else replace(item, size=len(data), read=constant(data))

    return [rewritten(item) for item in items]


def renumber_for(hosts: Hosts, items: Collection[Item], saved: Mapping[NodeId, str]) -> Renumbering:
    """Translate `items` for the cluster of `hosts`. `saved` has the names of the nodes where they were saved."""
    ids = {name.lower(): nodeid for nodeid, name in hosts.names.items()}
    absent = {one: saved[one] for one in sorted(named_ids(items) & saved.keys()) if saved[one].lower() not in ids}
    to_reserve = {}
    if hosts.can_reserve:
        taken = {*hosts.names, *hosts.removed}
        free = (nodeid for nodeid in count(1) if nodeid not in taken and str(nodeid) not in ids)
        to_reserve = dict(zip(free, filter(is_node_name, absent.values()), strict=False))
        ids |= {name.lower(): nodeid for nodeid, name in to_reserve.items()}
    new_ids = {nodeid: ids[name.lower()] for nodeid, name in saved.items() if name.lower() in ids}
    unknown = tuple(name for nodeid, name in absent.items() if nodeid not in new_ids)
    return Renumbering(renumbered(items, new_ids), to_reserve, unknown)


def reserve(daemon: BlockingClient, names: Mapping[NodeId, str]) -> None:
    """Add reservations to the cluster's configuration. Raise CommandError if that fails."""
    base, hosts = daemon.config_show(), ", ".join(names.values())
    if names.keys() & hosts_of(daemon).names.keys():
        raise CommandError("nothing was changed, because a node joined meanwhile: try again")
    text = with_reserved_ids(base.text or "", {**reserved_in(daemon), **names})
    outcome = daemon.config_propose(text, base_version=base.version, what=f"node ids are reserved for {hosts}"[:200])
    if not outcome.accepted:
        raise CommandError(
            f"no file was changed, because no node ids could be reserved for {hosts}: {outcome.explained()}"
        )
