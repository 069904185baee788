"""Configuration reload: which changes a running daemon applies, defers or rejects (corosync.conf(5), votequorum(5)).

Some keys are read only at startup. They keep their old values, and a warning says whether this node or all nodes must
restart. The rest of the file is still applied, as in corosync. Rejecting the whole file would leave totemd and corosync
nodes with different nodelists, and would not stop the file from taking effect at the next restart.

A change that contradicts the running ring, such as a new id for a running node, fails the whole reload.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from totemd.config.directives import SCHEMA
from totemd.config.document import Document, Table, Value
from totemd.config.model import (
    CmapEntry,
    CmapValue,
    Configuration,
    ConfigWarning,
    LinkSettings,
    NodeEntry,
    QuorumSettings,
    TransportSettings,
)
from totemd.config.nodes import describe
from totemd.config.quorum import read_quorum
from totemd.config.schema import Reload
from totemd.config.transport import PORT_MAX
from totemd.errors import ConfigError
from totemd.ids import NodeId
from totemd.record import record

KNET_PROTECTION = ("totem.crypto_cipher", "totem.crypto_hash", "totem.keyfile", "totem.secauth")
"""The cmap keys of the encryption settings. With transport knet, a reload can change them without a restart."""


@record
class Change:
    """One configuration key that a reload changes, with its old and new value. None means that the key is absent."""

    key: str
    old: CmapValue | None
    new: CmapValue | None

    def __str__(self) -> str:
        return f"{self.key}: {_shown(self.old)} -> {_shown(self.new)}"


def _shown(value: CmapValue | None) -> str:
    return "(default)" if value is None else str(value)


@record
class ReloadPlan:
    """What a configuration reload would do: the changes that it applies or defers, and its warnings and errors. A
    plan with errors must not be applied.
    """

    configuration: Configuration
    """The configuration in force after the reload: the new file, with the old values of keys that need a restart."""
    effective: tuple[Change, ...]
    kept: tuple[Change, ...]
    """Changes that are deferred until this daemon, or all daemons, restart."""
    added: tuple[NodeEntry, ...]
    removed: tuple[NodeEntry, ...]
    errors: tuple[ConfigError, ...]
    warnings: tuple[ConfigWarning, ...]
    """The warnings to log for this reload. Those that the previous configuration already caused are left out."""

    @property
    def accepted(self) -> bool:
        """Whether the reload may be carried out."""
        return not self.errors


def compare(old: Configuration, new: Configuration, members: Collection[NodeId] | None = None) -> ReloadPlan:
    """Plan a reload from the running configuration `old` to `new`. Problems are reported in the plan, not raised.

    `members` are the ring's current members. Pass None if they are unknown; all nodes are then assumed to be running.
    """
    errors = _node_errors(old, new, members)
    links = _links_in_force(old.transport, new.transport)
    if links and links[-1].port > PORT_MAX:
        text = (
            f"link {links[-1].number} would need port {links[-1].port} (derived from mcastport), "
            f"but the highest port is {PORT_MAX}. A reload cannot change mcastport from {old.transport.port}; "
            "restart with a lower mcastport, then add links"
        )
        errors.append(_error(new, "totem.interface.0.mcastport", text))
    reloadable = _reloadable_prefixes(old, new)
    effective, kept = _changes(old.entries, new.entries, reloadable)
    entries = _entries_in_force(old.entries, new.entries, kept)
    warnings = [*_deferral_warnings(new, kept), *_version_warnings(old, new)]
    quorum = old.quorum
    try:
        # Deferred values may conflict with the new ones.
        quorum, notes = evaluate_quorum(new, entries, old.quorum)
        warnings += _new_warnings(notes, new)
    except ConfigError as error:
        errors.append(error)
    written = {*dict(old.lines), *dict(new.lines), *old.after_restart}
    after_restart = tuple(change.key for change in kept if change.key in written)
    transport = _knet_in_force(old.transport, new.transport)
    if _may_change_addresses(old, new):
        transport = replace(transport, local_address=new.transport.local_address)
    configuration = replace(
        new,
        cluster_name=old.cluster_name,
        totem=replace(new.totem, netmtu_bytes=old.totem.netmtu_bytes),
        transport=replace(
            transport,
            block_unlisted_ips=new.transport.block_unlisted_ips,
            links=links,
        ),
        quorum=quorum,
        system=old.system,
        cluster_id=old.cluster_id,
        seal=old.seal,
        entries=entries,
        after_restart=after_restart,
        all_at_once=tuple(key for key in after_restart if _reload_policy(key) is Reload.TOGETHER),
        warnings=(*new.warnings, *warnings),
    )
    before = {node.nodeid for node in old.nodes}
    after = {node.nodeid for node in new.nodes}
    return ReloadPlan(
        configuration=configuration,
        effective=tuple(effective),
        kept=tuple(kept),
        added=tuple(node for node in new.nodes if node.nodeid not in before),
        removed=tuple(node for node in old.nodes if node.nodeid not in after),
        errors=tuple(errors),
        warnings=(*_new_warnings(new.warnings, old), *warnings),
    )


def takes_effect(key: str) -> bool:
    """Return whether a changed value of cmap key `key` takes effect without a restart."""
    return _reload_policy(key) is Reload.EFFECTIVE


def _reload_policy(key: str) -> Reload:
    directive = SCHEMA.of_key(key)
    # Unknown keys are plain data, and take effect immediately.
    return Reload.EFFECTIVE if directive is None else directive.reload


def _may_change_addresses(old: Configuration, new: Configuration) -> bool:
    """Return whether a reload from the configuration `old` to `new` is allowed to change node addresses."""
    same_family = all((":" in address) == old.transport.ipv6 for _, address in new.local.links)
    return old.allows_address_changes and same_family


def _knet_in_force(old: TransportSettings, new: TransportSettings) -> TransportSettings:
    """Return the transport settings to use after a reload, given the running (`old`) and reloaded (`new`) settings.

    If both use knet, the knet settings come from `new`, but existing links keep their UDP ports.
    Otherwise the result is `old`.
    """
    if old.knet is None or new.knet is None:
        return old
    ports = {link.number: link.port for link in old.knet.links}
    links = tuple(replace(link, port=ports.get(link.number, link.port)) for link in new.knet.links)
    knet = replace(new.knet, links=links)
    # The transport's main address and port are those of the first link.
    return replace(old, knet=knet, local_address=new.local_address, ipv6=new.ipv6, port=links[0].port)


def _links_in_force(old: TransportSettings, new: TransportSettings) -> tuple[LinkSettings, ...]:
    """Return the links of the reloaded configuration `new`, with UDP ports based on the mcastport of `old`."""
    # Each link's port derives from mcastport. A new mcastport needs a restart, so the old one is used here.
    return tuple(replace(link, port=link.port - new.port + old.port) for link in new.links)


def _reloadable_prefixes(old: Configuration, new: Configuration) -> tuple[str, ...]:
    """Return the prefixes of cmap keys that normally need a restart, but that a reload from `old` to `new` may change.

    The prefixes cover:
    - the totem.interface keys of a link that is being added or removed
    - the encryption settings, if both configurations use knet
    - secauth, if the ring stays unencrypted
    - bindnetaddr, if the reload is allowed to change node addresses
    """
    numbers = {number for number, _ in old.local.links} ^ {number for number, _ in new.local.links}
    protection = KNET_PROTECTION if old.transport.knet is not None and new.transport.knet is not None else ()
    stays_open = all(one.seal is None and one.transport.knet is None for one in (old, new))
    consent = ("totem.secauth",) if stays_open else ()
    bound = [
        f"totem.interface.{number}.bindnetaddr" for number, _ in new.local.links if _may_change_addresses(old, new)
    ]
    return (*protection, *consent, *bound, *(f"totem.interface.{number}." for number in sorted(numbers)))


def _changes(
    old: Mapping[str, CmapEntry], new: Mapping[str, CmapEntry], reloadable: tuple[str, ...]
) -> tuple[list[Change], list[Change]]:
    effective: list[Change] = []
    kept: list[Change] = []
    for key in sorted(old.keys() | new.keys()):
        before, after = old.get(key), new.get(key)
        if before == after:
            continue
        change = Change(key, before.value if before else None, after.value if after else None)
        (effective if takes_effect(key) or key.startswith(reloadable) else kept).append(change)
    return effective, kept


def _entries_in_force(
    old: Mapping[str, CmapEntry], new: Mapping[str, CmapEntry], kept: list[Change]
) -> dict[str, CmapEntry]:
    entries = dict(new)
    for change in kept:
        if change.key in old:
            entries[change.key] = old[change.key]
        else:
            entries.pop(change.key, None)
    return entries


def _node_errors(old: Configuration, new: Configuration, members: Collection[NodeId] | None) -> list[ConfigError]:
    errors: list[ConfigError] = []
    renumbered = _renumbered(old, new, members)
    for before, after in renumbered:
        node_label = f"node {describe(before)}" if before != old.local else "this node"
        text = (
            f"the id of {node_label} is {before.nodeid} and would become {after.nodeid}, but a running node's id "
            f"cannot change; stop the daemon on {node_label}, reload the other nodes (totemctl reload), then start "
            "the daemon again"
        )
        errors.append(_error(new, f"nodelist.node.{after.position}.nodeid", text))
    reported = {before.nodeid for before, _ in renumbered}
    for node in new.nodes:
        earlier = old.node(node.nodeid)
        if earlier is not None and node.nodeid not in reported and not _may_change_addresses(old, new):
            errors += _address_errors(new, earlier, node)
    if old.local.uuid is not None and new.local.uuid != old.local.uuid:
        text = (
            f"this node has the uuid {old.local.uuid}, which cannot change while the daemon runs; restore that uuid "
            "in the file, or remove the node from the cluster and join it again"
        )
        errors.append(_error(new, f"nodelist.node.{new.local.position}.uuid", text))
    return errors


def _address_errors(new: Configuration, earlier: NodeEntry, node: NodeEntry) -> Iterator[ConfigError]:
    """Yield an error for each link on which an existing node's address would change."""
    addresses = dict(earlier.links)
    node_or_link = "node" if new.transport.knet is None or len(node.links) < 2 else "link"
    remedy = (
        f"remove the {node_or_link} and reload, then add it with the new address and reload again; or restart all nodes"
    )
    for number, address in node.links:
        before = addresses.get(number, address)
        if before != address:
            text = (
                f"the address of node {node.nodeid} cannot change from {before} to {address} while the ring runs; "
                f"{remedy}"
            )
            yield _error(new, f"nodelist.node.{node.position}.ring{number}_addr", text)


def _renumbered(
    old: Configuration, new: Configuration, members: Collection[NodeId] | None
) -> list[tuple[NodeEntry, NodeEntry]]:
    """Find the running nodes to which `new` gives a different node id. Return their (old, new) nodelist entries."""
    # Those nodes still run under their old ids, so applying the new nodelist would evict them.
    listed = {node.address: node for node in new.nodes} | {old.local.address: new.local}
    running = [node for node in old.nodes if members is None or node.nodeid in members or node == old.local]
    pairs = [(node, listed[node.address]) for node in running if node.address in listed]
    if _may_change_addresses(old, new):
        # A node with another uuid has merely taken over the address.
        pairs = [(before, after) for before, after in pairs if before.uuid == after.uuid]
    return [(before, after) for before, after in pairs if before.nodeid != after.nodeid]


def _error(new: Configuration, key: str, text: str) -> ConfigError:
    return ConfigError(text, file=new.file, line=dict(new.lines).get(key, 0), key=key)


def evaluate_quorum(
    configuration: Configuration, entries: Mapping[str, CmapEntry], before: QuorumSettings
) -> tuple[QuorumSettings, list[ConfigWarning]]:
    """Compute the quorum settings and their warnings from the quorum.* keys in the cmap `entries`.

    `before` holds the current settings. Raise ConfigError if the options are invalid.
    """
    # Some options are tolerated by a running daemon but would prevent its next start. A cluster with a replicated
    # configuration rejects those too.
    document = Document("", configuration.file, running=configuration.cluster_id is None)
    lines = dict(configuration.lines)
    for key, entry in entries.items():
        section, _, name = key.rpartition(".")
        if section in ("quorum", "quorum.device", "quorum.witness"):
            table = document.tables.setdefault(section, Table(configuration.file, section))
            table.values[name] = Value(entry, lines.get(key, 0))
    has_device = before.device_model is not None
    quorum = read_quorum(document, configuration.nodes, configuration.local, has_device=has_device)
    return quorum, document.warnings


def _new_warnings(warnings: Iterable[ConfigWarning], configuration: Configuration) -> list[ConfigWarning]:
    """Return the `warnings` about corosync.conf that are not in `configuration.warnings`, to avoid repeating any.

    Warnings that differ only in their line number count as the same.
    """
    reported = {(warning.key, warning.text) for warning in configuration.warnings}
    return [warning for warning in warnings if (warning.key, warning.text) not in reported]


def _deferral_warnings(new: Configuration, kept: list[Change]) -> list[ConfigWarning]:
    lines = dict(new.lines)
    return [ConfigWarning(new.file, lines.get(change.key, 0), change.key, _deferral_text(change)) for change in kept]


def _deferral_text(change: Change) -> str:
    old_value = _shown(change.old)
    if _reload_policy(change.key) is not Reload.TOGETHER:
        return f"cannot be changed at run time: {old_value} stays in effect until the daemon is restarted"
    if change.key.startswith("quorum."):
        risk = "Two partitions could then have quorum at the same time"
    else:
        risk = "The restarted node would then be isolated from the ring"
    return (
        f"cannot be changed at run time: {old_value} stays in effect until all nodes restart together. Stop the "
        "daemons of all nodes, then start them. A node that is restarted alone, even after a crash, uses the new "
        f"value. {risk}"
    )


def _version_warnings(old: Configuration, new: Configuration) -> list[ConfigWarning]:
    if new.config_version >= old.config_version:
        return []
    key = "totem.config_version"
    text = (
        f"the configuration version decreased from {old.config_version} to {new.config_version}; "
        "check that the file is up to date"
    )
    return [ConfigWarning(new.file, dict(new.lines).get(key, 0), key, text)]
