"""Makes the surviving nodes a working cluster. `managed.recovery` decides each step, and this module performs it."""

import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

from totemd.admin.disasters.old_hosts import Answers, probe
from totemd.admin.errors import CommandError
from totemd.admin.files.secret_files import confidential_paths
from totemd.admin.replica_setup import is_switched_on
from totemd.admin.service_units import FILES_UNIT
from totemd.client import Files
from totemd.client import files as file_requests
from totemd.client._plans import LEASE_S
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, Refused
from totemd.client.records import Status, nothing
from totemd.client.requests import Request
from totemd.errors import printable
from totemd.files.core.leases import GRACE, GRACE_S
from totemd.files.reserved import WEB_KEY
from totemd.ha.admin.operations import Admin
from totemd.ha.status import ServiceStatus, View
from totemd.ids import NodeId
from totemd.managed.editing.restored import without_outside_votes
from totemd.managed.recovery import (
    STORE_STOPPED,
    Action,
    Obstacle,
    Refusal,
    Replicas,
    Situation,
    Step,
    next_step,
)
from totemd.naming import abbreviated
from totemd.ownership.rules import AUTOMATIC, Terms
from totemd.ownership.states import State
from totemd.record import record, replace
from totemd.services.derived_credentials import ALL_TICKETS

POLL_S: Final = 0.2
FORCED_S: Final = 120
"""How long quorum is forced at a time, and so how long that lasts after an interrupted recovery."""
SETTLE_S: Final = 3.0
"""How long the files must stay read-only before writes are given up. The witness's vote may be on its way."""
HEARD_S: Final = 5.0
"""An absent node counts as answering for this long after its last packet."""
LOCK_LEASE_S: Final = LEASE_S * GRACE + GRACE_S
"""When a lock with the default lease has certainly expired on a node that is cut off."""

_OBSTACLES: Final = {
    Obstacle.ANSWERING: "these nodes are not lost, because they still answer: {nodes}. To bring them back, see "
    "`totemctl why`. To give them up, power them off and try again. If another host has such an address now, add "
    "--not-a-node ADDRESS",
    Obstacle.OUTCAST: "this node was removed from its cluster, or is a clone: see `totemctl why`",
    Obstacle.NO_VOTE: "this node has no vote. Run this command on a node that has one. If none is left, run `totemctl "
    "cluster backup --stale FILE` here, and restore that backup",
    Obstacle.UNMANAGED: "this cluster is configured by hand, so {nodes} cannot be removed from here. Delete the lost "
    "nodes from corosync.conf on every survivor, restart the daemons, and run this command again",
    Obstacle.STORE_STOPPED: "totemd-files is not running on {nodes}, whose replica may have the newest writes. Run "
    f"`systemctl start {FILES_UNIT}` there, and try again",
    Obstacle.STORE_UNUSABLE: "this node's replica cannot be used: see `totemctl files status`",
}

_DOING: Final = {
    Action.TAKE_WITNESS_VOTE: "taking the witness's vote",
    Action.FORCE_QUORUM: "forcing quorum",
    Action.ACCEPT_LOSS: "making the shared files writable",
    Action.START_EMPTY: "creating empty shared files",
    Action.REMOVE_NODE: "removing {node}",
    Action.REMOVE_WITNESS: "removing the witness",
    Action.DROP_QUORUM_OPTIONS: "removing expected_votes and the quorum device from the configuration",
    Action.END_FORCED_QUORUM: "ending the forced quorum",
    Action.FORGET_REPLICA: "forgetting the replica of {node}",
    Action.RAISE_TOKENS: "raising the fencing tokens",
}


@record
class LostNode:
    """A node that a recovery removes."""

    nodeid: NodeId
    name: str
    address: str
    host_is_up: bool
    """Whether a host answers at the node's address, although no daemon does."""


@record
class Preview:
    """What a recovery gives up."""

    survivors: tuple[str, ...]
    lost: tuple[LostNode, ...]
    witness: str
    """The id of the witness that is removed, or ""."""
    loses_writes: bool
    has_no_files: bool
    """Whether this node has no replica. The shared files start empty unless another survivor has one."""
    moved_services: tuple[str, ...]
    stranded_services: tuple[str, ...]
    """The services that no survivor is allowed to run."""
    secrets: int
    """The number of files under /private, which the disks of the lost nodes may hold."""
    has_web_key: bool = False
    """Whether one of those is the key of the web UI's certificate authority."""
    api_tokens: tuple[str, ...] = ()
    """The API tokens that are revoked, because the surviving disks may lack their revocation."""


class Recovery:
    """One run of a recovery on this node. Creating it and calling `preview` changes nothing."""

    def __init__(
        self,
        daemon: BlockingClient,
        files: Files,
        report: Callable[[str], None],
        ignored: Collection[str] = (),
        *,
        with_tokens: bool = False,
    ) -> None:
        """`ignored` are the addresses of lost nodes that now belong to other hosts.

        `with_tokens` keeps the API tokens and the join tickets valid.
        """
        self._with_tokens = with_tokens
        self.revoked_tokens: tuple[str, ...] = ()
        """The API tokens that `run` has revoked."""
        self._daemon, self._files, self._report, self._ignored = daemon, files, report, ignored
        self._services = Admin(daemon, files)
        self._names: dict[NodeId, str] = {}
        self._addresses: dict[NodeId, str] = {}
        self._answers = Answers(frozenset(), frozenset())
        self._waits_for = self._failure = ""

    def preview(self, timeout_s: float) -> Preview:
        """Return what a recovery would give up. Raise CommandError if there must be none."""
        deadline = time.monotonic() + timeout_s
        while _is_unsettled(situation := self._observe()):
            self._pause(deadline)
        self._probe(situation.lost)
        situation = self._observe()
        self._decide(situation, ())
        lost = [(one, self._addresses[one]) for one in situation.lost]
        view = self._view(situation)
        services = view.overview().services if view else ()
        secrets = self._secrets() if lost and view else []
        return Preview(
            survivors=tuple(self._names[one] for one in situation.members),
            lost=tuple(LostNode(one, self._names[one], at, at in self._answers.idle) for one, at in lost),
            witness=witness.id if situation.loses_witness and (witness := self._daemon.status().witness) else "",
            loses_writes=situation.loses_writes,
            has_no_files=situation.replicas is not None and not self._files.status()["applied"],
            moved_services=tuple(one.name for one in services if one.nodeid in situation.lost),
            stranded_services=tuple(one.name for one in services if view and is_stranded(view, one)),
            secrets=len(secrets),
            has_web_key=WEB_KEY in secrets,
            api_tokens=self._doubtful_tokens(),
        )

    def run(
        self, preview: Preview, timeout_s: float, *, powered_off: bool = False, tokens_above: int = 0
    ) -> Mapping[str, str]:
        """Recover, giving up no more than `preview` shows. Return why each service that should run does not.

        `timeout_s` limits each step. `powered_off` skips the wait for the leases of the lost nodes. Raise CommandError
        if the recovery is refused or stalls.
        """
        done: set[Action] = set()
        last, since, is_performed = Step(Action.WAIT), time.monotonic(), False
        seen: set[Step] = set()
        deadline = since + timeout_s
        while True:
            situation = self._observe()
            if not _is_unsettled(situation):
                self._check_within(preview, situation)
            step, now = self._decide(situation, done), time.monotonic()
            if step.action is Action.DONE:
                self._revoke_credentials()
                return self._start_services(situation, timeout_s)
            if step != last:
                last, since, is_performed = step, now, False
            # The effect of a step takes a moment to show, and a read-only store may recover by itself.
            is_early = now < since + SETTLE_S and (is_performed or step.action is Action.ACCEPT_LOSS)
            if step.action is Action.WAIT or is_early:
                self._pause(deadline)
                continue
            if step.action is Action.ACCEPT_LOSS and not preview.loses_writes:
                raise CommandError("the recovery has stopped, because it would now give up writes too: run it again")
            if step.action is Action.OUTWAIT_LEASES:
                self._outwait_leases(situation, 0 if powered_off else self._longest_lease_s(situation))
                done.add(step.action)
            elif self._try(step, tokens_above, is_new=step not in seen):
                done.add(step.action)
            since, is_performed = time.monotonic(), True
            if step not in seen:
                seen.add(step)
                deadline = since + timeout_s

    def _doubtful_tokens(self) -> tuple[str, ...]:
        """Return the valid API tokens. A disk that was rolled back cannot tell which of them were revoked later."""
        tokens = () if self._with_tokens else self._daemon.token_list()
        # A login's token is never on disk.
        return tuple(token.name for token in tokens if token.state == "valid" and not token.session)

    def _revoke_credentials(self) -> None:
        if self._with_tokens:
            return
        self._report("revoking the API tokens and the join tickets")
        self.revoked_tokens = self._doubtful_tokens()
        for name in self.revoked_tokens:
            self._daemon.token_revoke(name)
        self._daemon.call(Request("cluster_revoke_later", {"ticket": ALL_TICKETS}, nothing))

    def _pause(self, deadline: float) -> None:
        if time.monotonic() >= deadline:
            why = printable(self._failure or self._waits_for)
            raise CommandError(f"the recovery is not complete: {why}. See `totemctl why`, then repeat this command")
        time.sleep(POLL_S)

    def _label(self, *nodeids: NodeId) -> str:
        return ", ".join(self._names.get(nodeid, f"node {nodeid}") for nodeid in nodeids)

    def _decide(self, situation: Situation, done: Collection[Action]) -> Step:
        step = next_step(situation, done)
        if isinstance(step, Refusal):
            raise CommandError("cannot recover: " + _OBSTACLES[step.obstacle].format(nodes=self._label(*step.nodes)))
        return step

    def _check_within(self, preview: Preview, situation: Situation) -> None:
        if more := set(situation.lost) - {node.nodeid for node in preview.lost}:
            raise CommandError(f"the recovery has stopped, because {self._label(*more)} failed too: run it again")
        if situation.loses_witness and not preview.witness:
            raise CommandError("the recovery has stopped, because the witness failed too: run it again")

    # Observing

    def _probe(self, lost: Collection[NodeId]) -> None:
        active = self._daemon.status().configuration
        if lost and active is not None:
            self._report(f"checking that the absent nodes do not answer: {self._label(*lost)}")
            self._answers = probe({self._addresses[nodeid] for nodeid in lost} - set(self._ignored), active.port)

    def _observe(self) -> Situation:
        status = self._daemon.status()
        if status.configuration is None or status.provider is None or status.vitals is None:
            raise CommandError("cannot recover: this needs a current daemon, and a configuration with quorum.provider")
        listed = {
            int(str(one.value)) for one in self._daemon.cmap_list("nodelist.node.") if one.key.endswith(".nodeid")
        }
        nodes = [node for node in self._daemon.nodes() if node.nodeid in listed]
        self._names |= {node.nodeid: printable(node.name or node.address) for node in nodes}
        self._addresses |= {node.nodeid: node.address for node in nodes}
        self._waits_for = "the ring is not stable" if status.quorate else "this node has no quorum"
        listening = {node.nodeid for node in nodes if node.address in self._answers.listening}
        return Situation(
            me=status.nodeid,
            votes={node.nodeid: node.votes for node in nodes},
            members=tuple(member.nodeid for member in status.members if member.nodeid in listed),
            quorate=status.quorate,
            present_votes=status.votes.total,
            configured_votes=status.forced.configured if status.forced else status.votes.expected,
            forced_votes=status.forced.votes if status.forced else 0,
            answering=tuple(listening | _heard(status)),
            witness=status.witness.state if status.witness else "",
            replicas=self._observe_replicas(),
            syncing=status.syncing or status.ring is None,
            managed=status.configuration.cluster_id is not None,
            has_device=status.vitals.quorum_device != "none",
            is_outcast=any(one.kind in ("removed", "clone") and status.nodeid in one.nodes for one in status.warnings),
        )

    def _observe_replicas(self) -> Replicas | None:
        try:
            status, stores = self._files.status(), self._files.call(file_requests.survey())["stores"]
        except CannotConnect:
            return Replicas(STORE_STOPPED) if is_switched_on() else None
        if status["reason"] not in ("", "no_quorum"):
            self._waits_for = status["text"]
        missing = tuple(copy["nodeid"] for copy in status["copies"] if not copy["here"])
        reason = status["reason"] or ("" if status["writable"] else "behind")
        return Replicas(reason, missing, tuple(store["nodeid"] for store in stores))

    def _view(self, situation: Situation) -> View | None:
        return None if situation.replicas is None else self._services.view()

    def _secrets(self) -> list[str]:
        with suppress(Refused):
            return confidential_paths(self._files)
        return []

    def _longest_lease_s(self, situation: Situation) -> float:
        view = self._view(situation)
        terms: list[Terms] = [one.terms for one in view.snapshot.definitions.values()] if view else []
        return max([LOCK_LEASE_S, *(replace(one, mode=AUTOMATIC).takeover_s for one in terms)])

    # Acting

    def _outwait_leases(self, situation: Situation, seconds: float) -> None:
        if seconds:
            self._report(f"waiting {seconds:.0f} s for the locks and services of the lost nodes to expire")
            time.sleep(seconds)
            self._probe(situation.lost)

    def _try(self, step: Step, tokens_above: int, *, is_new: bool) -> bool:
        """Perform a step, and return whether it succeeded. A failed one is tried again while it is the next step."""
        if is_new:
            self._report(_DOING[step.action].format(node=self._label(step.number)))
        try:
            self._perform(step, tokens_above)
        except Refused as error:
            if error.code in ("access", "not_supported") or step.action is Action.TAKE_WITNESS_VOTE:
                raise CommandError(f"cannot recover: {error.message}") from None
            if error.message != self._failure:
                self._report(f"trying again: {printable(error.message)}")
            self._failure = error.message
            return False
        self._failure = ""
        return True

    def _perform(self, step: Step, tokens_above: int) -> None:
        daemon, files = self._daemon, self._files
        match step.action:
            case Action.TAKE_WITNESS_VOTE:
                daemon.cluster_witness_takeover()
            case Action.FORCE_QUORUM | Action.END_FORCED_QUORUM:
                daemon.force_expected(step.number, FORCED_S, yes=True)
                if (vitals := daemon.status().vitals) and vitals.waiting_for_all:
                    daemon.cancel_wait_for_all()
            case Action.ACCEPT_LOSS | Action.START_EMPTY:
                files.call(file_requests.go_on(above=tokens_above))
            case Action.REMOVE_NODE:
                daemon.cluster_remove(str(step.number))
            case Action.REMOVE_WITNESS:
                daemon.cluster_remove_witness()
            case Action.DROP_QUORUM_OPTIONS:
                base = daemon.config_show()
                text, what = without_outside_votes(base.text or ""), "only the votes of the surviving nodes count"
                outcome = daemon.config_propose(text, base_version=base.version, what=what)
                if not outcome.accepted:
                    raise Refused("rejected", outcome.explained())
            case Action.FORGET_REPLICA:
                files.call(file_requests.forget(step.number))
            case Action.RAISE_TOKENS:
                files.call(file_requests.continue_above(tokens_above))

    def _start_services(self, situation: Situation, timeout_s: float) -> dict[str, str]:
        """Release the services of the lost nodes, and wait until the survivors run those that they may."""
        deadline, reported = time.monotonic() + timeout_s, ""
        while view := self._view(situation):
            waiting = [one for one in view.overview().services if should_run(view, one) and one.state != State.RUNNING]
            for one in waiting:
                if one.state == "lost" and one.nodeid is not None and one.nodeid not in view.members:
                    with suppress(Refused):
                        self._services.takeover(one.name, one.nodeid)
            names = abbreviated(one.name for one in waiting if not is_stranded(view, one))
            if not names or time.monotonic() >= deadline:
                return {one.name: one.reason or one.state for one in waiting}
            if names != reported:
                self._report(f"waiting for services to start: {names}")
            reported = names
            time.sleep(POLL_S)
        return {}


def _is_unsettled(situation: Situation) -> bool:
    comparing = situation.replicas is not None and situation.replicas.reason in ("comparing", "apart")
    return situation.syncing or situation.witness == "connecting" or comparing


def _heard(status: Status) -> set[NodeId]:
    """Return the nodes from whose daemons this one has had packets recently."""
    return {path.nodeid for path in status.paths if path.heard_ago_s is not None and path.heard_ago_s < HEARD_S}


def should_run(view: View, service: ServiceStatus) -> bool:
    """Return whether the service is neither stopped nor in maintenance."""
    definition = service.definition
    return bool(
        definition and definition.started and not definition.maintenance and not view.snapshot.policy.maintenance
    )


def is_stranded(view: View, service: ServiceStatus) -> bool:
    """Return whether the service should run, but no member is allowed to run it."""
    return should_run(view, service) and all(map(view.placement(service.name).eligibility.ban, view.members))
