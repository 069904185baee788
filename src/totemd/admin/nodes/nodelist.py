"""The operations that change the nodes of a managed cluster."""

from collections.abc import Callable
from typing import Annotated, Final

from totemd.admin import replica_setup
from totemd.admin.errors import CommandError
from totemd.admin.firewall import unload_after_leaving
from totemd.admin.nodes.evacuation import evacuated
from totemd.admin.nodes.quorum_guard import spare_quorum_in_removal
from totemd.admin.operation import Declaration, Field, NodeName, Timeout, operation
from totemd.admin.service_units import release_managed_units, stop_runner
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client._decoding import decode
from totemd.client.protocol import TOTEMD, socket_path
from totemd.diagnosis.names import names_of
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX, VOTES_MAX
from totemd.managed.vote_warnings import about_votes
from totemd.record import record

_OWN_FILES: Final = "It writes this host's configuration and keys, and may need to start or stop its daemon."
_NO_OTHER_SIDE: Final = "Only someone who can see that the other nodes are off may overrule quorum."

LOCAL: Final = (
    Declaration("Create a cluster", "cluster create", local=_OWN_FILES),
    Declaration("Join a cluster", "cluster join", local=_OWN_FILES),
    Declaration("Convert to a managed cluster", "cluster adopt", local=_OWN_FILES),
    Declaration("Separate from the cluster", "cluster separate", local=_OWN_FILES),
    Declaration("Replace corosync", "replace-corosync", local="It changes this host's systemd units."),
    Declaration(
        "Force quorum",
        "cluster expected N",
        risk="If you confirm with --yes while the missing nodes still run, "
        "both partitions may have quorum and change the same data.",
        local=_NO_OTHER_SIDE,
        summary="Regain quorum by lowering the expected votes. First make sure that the missing nodes are powered off.",
    ),
    Declaration("Force quorum without a time limit", "expected N", local=_NO_OTHER_SIDE),
    Declaration("Override a node's votes", "node votes NODE N", local=_NO_OTHER_SIDE),
    Declaration(
        "Change an address without quorum",
        "node set NODE --address ADDRESS --without-quorum",
        local="It writes this host's state directory, and works without a daemon.",
    ),
)


@record
class Removal:
    """A removed node. `version` is the configuration version that removed it."""

    nodeid: NodeId
    name: str
    version: int
    advice: str
    sealed: bool
    """Whether the ring is encrypted, and therefore gets a new key."""
    secrets: tuple[str, ...]
    """The shared files whose secrets must be replaced, because the node may have seen them."""


@record
class Departure(Removal):
    """The removal of this node. `ended` says whether its daemon has stopped."""

    ended: bool


@record
class NodeSettings:
    """A node's settings after a change. `problems` are the findings of the network test."""

    nodeid: NodeId
    name: str | None
    link: int
    address: str | None
    votes: int
    member: bool
    changed: bool
    version: int
    problems: tuple[str, ...]
    displaced: NodeId | None
    """The absent node that had the new address, and gets the one that has become free."""


@operation(
    Declaration(
        "Remove",
        "node remove NODE",
        risk="Removal cannot be undone. To return, the host must be invited again and join as a new node.",
        route="DELETE /nodes/{nodeid}",
        right="cluster_remove",
        audit="requested the removal of {node}",
        destructive=True,
    )
)
def remove_node(
    session: Session,
    node: NodeName,
    force: Annotated[bool, Field("If the node is running, move its services and stop its daemon")] = False,
    timeout_s: Timeout = 60.0,
) -> Removal:
    """Delete another node from the cluster, and replace the encryption key."""
    for each in session.daemon.nodes() if force else ():
        if each.state == "member" and node in (each.name, str(each.nodeid)):
            spare_quorum_in_removal(session, each.nodeid, timeout_s)
    with evacuated(session, node, timeout_s, moves=force):
        action = "stopping the node's daemon, then removing the node" if force else "removing the node"
        session.progress(f"{action}, waiting up to {timeout_s:g} s")
        found = session.ask(requests.cluster_remove(node, force=force), timeout_s)
    secrets = replica_setup.secrets(session)
    removal = decode(Removal, found, secrets=secrets or ())
    replica_setup.forget_device(session, removal.nodeid)
    replica_setup.warn_about_own_secrets(session, secrets, "the node's disk")
    return removal


@operation(
    Declaration(
        "Leave the cluster",
        "cluster leave",
        risk="Permanent: this host can only rejoin as a new node, with a ticket.",
        destructive=True,
        local="It releases this host's systemd units. From another node, remove this one instead.",
    )
)
def leave(session: Session, timeout_s: Timeout = 60.0) -> Departure:
    """Remove this node from the cluster permanently, and stop its daemon."""
    spare_quorum_in_removal(session, session.daemon.welcome.nodeid, timeout_s)
    with evacuated(session, None, timeout_s, moves=True):
        # Asked first, because a node that has left has no quorum.
        secrets = replica_setup.secrets(session)
        session.progress("giving up this node's votes")
        found = session.ask(requests.cluster_leave(), timeout_s)
        session.progress("waiting for the daemon to stop")
        ended = session.daemon.wait_closed(timeout_s) is not None
    # The guards exist even while the runner is stopped.
    if socket_path(session.socket) == TOTEMD.socket and stop_runner():
        for notice in release_managed_units():
            session.warn(notice)
    unload_after_leaving(session)
    departure = decode(Departure, found, secrets=secrets or (), ended=ended)
    replica_setup.forget_device(session, departure.nodeid)
    replica_setup.warn_about_own_secrets(session, secrets, "this node's disk")
    return departure


@operation(
    Declaration(
        "Change",
        "node set NODE",
        risk="Add a new address to the host first, and remove the old one afterwards.",
        route="PATCH /nodes/{nodeid}",
        right="cluster_set_node",
    )
)
def set_node(
    session: Session,
    node: NodeName,
    name: Annotated[str | None, Field("New name", 1, 255)] = None,
    address: Annotated[str | None, Field("New address", 1, 255)] = None,
    link: Annotated[int | None, Field("Link of the new address", 0, LINKS_MAX - 1)] = None,
    votes: Annotated[int | None, Field("New votes", 0, VOTES_MAX)] = None,
    force: Annotated[bool, Field("Set the address even if it fails the network test")] = False,
    timeout_s: Timeout = 120.0,
    confirm: Annotated[Callable[[], bool], Field("Asked after a warning", local=True)] = lambda: True,
) -> NodeSettings:
    """Change a node's address, name or votes. The node keeps its id and identity, and no daemon restarts."""
    if address is None and name is None and votes is None:
        raise CommandError("nothing to change: give --address, --name or --votes", "usage")
    if address is None and (link is not None or force):
        raise CommandError("--link and --force apply only to --address", "usage")
    if votes is not None:
        nodes = session.daemon.nodes()
        old = {each.nodeid: each.votes for each in nodes}
        new = old | {each.nodeid: votes for each in nodes if node in (each.name, str(each.nodeid))}
        for warning in about_votes(old, new, names_of(nodes)):
            session.warn(warning)
            if not confirm():
                raise CommandError("the votes were not changed")
    session.progress(f"checking and applying the change, waiting up to {timeout_s:g} s")
    request = requests.cluster_set_node(node, address=address, link=link or 0, name=name, votes=votes, force=force)
    return decode(NodeSettings, session.ask(request, timeout_s))
