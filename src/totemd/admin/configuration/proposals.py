"""The steps that all changes of the configuration share: warn, propose, follow the nodes' votes, await quorum."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields
from functools import partial
from typing import Annotated, Final

from totemd.admin.background import BackgroundCall
from totemd.admin.errors import CommandError
from totemd.admin.operation import Field
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client.config_records import ChangeOutcome, ChangeProgress, ConfigurationVersion, NodeReason
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.protocol import LEDGER
from totemd.config import Configuration
from totemd.config.document import Document
from totemd.config.model import ConfigWarning
from totemd.diagnosis.names import names_of
from totemd.errors import ConfigError, MachineError, OperatorError, printable
from totemd.host.configuration import read_configuration
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, ROLLBACK_AFTER_MAX_S, WHAT_MAX
from totemd.managed.text import difference
from totemd.managed.vote_warnings import about_change
from totemd.naming import abbreviated
from totemd.record import record

POLL_S: Final = 0.1
CONFIRM_EXTRA_S: Final = 10.0
"""How long after the time of the automatic rollback a change is still awaited."""
TIMEOUT_WAIT_S: Final = 5.0
"""How long a changed failure timeout is awaited."""
DECISION_TIMEOUT_S: Final = 300.0
"""The daemon ends a stalled change much sooner, but the change may be queued behind others."""

Comment = Annotated[str, Field("Comment for the history", 0, WHAT_MAX)]
RollbackAfter = Annotated[float, Field("Seconds without quorum until the rollback", 1, ROLLBACK_AFTER_MAX_S)]


@record
class Change:
    """The result of a configuration change.

    `changed` is false for a dry run, and if there was nothing to do. `confirmed` says that the cluster has had quorum
    with the new version. `reasons` lists the nodes that could not store it.
    """

    version: int
    changed: bool = False
    confirmed: bool = True
    dry_run: bool = False
    difference: str = ""
    accepted: bool = True
    reasons: tuple[NodeReason, ...] = ()
    why: str = ""
    undecided: bool = False
    quorate: bool = True
    after_restart: tuple[str, ...] = ()

    def extended[T](self, kind: Callable[..., T], **more: object) -> T:
        """Return this result as a record of the subclass `kind`."""
        return kind(**{field.name: getattr(self, field.name) for field in fields(self)}, **more)


class ChangeRefused(CommandError):
    """The nodes did not accept a change, or have not decided yet. `difference` is None unless it was a dry run."""

    def __init__(self, outcome: ChangeOutcome, difference: str | None = None) -> None:
        code = "open" if outcome.undecided else "rejected" if outcome.quorate else "no_quorum"
        super().__init__(outcome.explained(), code)
        self.outcome, self.difference = outcome, difference


@contextmanager
def as_invalid() -> Iterator[None]:
    """Turn an error in the user's text, key or value into a CommandError."""
    try:
        yield
    except OperatorError as error:
        raise CommandError(str(error), "invalid_param") from None


def warn_about(session: Session, now: ConfigurationVersion, text: str, file: str = "") -> None:
    """Warn about everything in the proposed `text` that does not apply to the current version too."""
    nodeid = session.daemon.welcome.nodeid
    (old, known), (new, found) = (_load(each, file or now.file, nodeid) for each in (now.text or "", text))
    for warning in found:
        if not any((warning.key, warning.text) == (each.key, each.text) for each in known):
            session.warn(str(warning))
    for line in about_change(old, new) if old and new else ():
        session.warn(line)


def _load(text: str, file: str, nodeid: int) -> tuple[Configuration | None, tuple[ConfigWarning, ...]]:
    try:
        configuration = read_configuration(file, str(nodeid), text=text)
    except ConfigError, MachineError:
        # This host's interface may be down. If the text is invalid, the nodes will reject it and say why.
        with suppress(ConfigError):
            return None, tuple(Document(text, file).warnings)
        return None, ()
    return configuration, configuration.warnings


def unchanged(session: Session, now: ConfigurationVersion, what: str) -> Change:
    """Return the result of a change that is not needed. Raise CommandError if this node cannot know that."""
    if not session.daemon.status().quorate:
        text = f"cannot confirm {what}: this node has no quorum, so its configuration may be outdated"
        raise CommandError(text, "no_quorum")
    return Change(now.version)


def preview(session: Session, now: ConfigurationVersion, text: str, file: str = "") -> Change:
    """Ask the nodes whether they would accept `text`. Raise ChangeRefused if not."""
    outcome = session.daemon.call(requests.config_validate(text), timeout_s=DECISION_TIMEOUT_S)
    lines = difference(now.text or "", text, f"version {now.version}", file or "proposed")
    if not outcome.accepted:
        raise ChangeRefused(outcome, lines)
    return Change(now.version, dry_run=True, difference=lines, after_restart=outcome.after_restart)


def propose_text(session: Session, text: str, base: int, comment: str, rollback_after_s: float) -> Change:
    """Make `text` the successor of version `base`. The error's code is "precondition_failed" if it has another."""
    seconds = max(1, round(rollback_after_s))
    request = requests.config_propose(text, base_version=base, what=comment, rollback_after_s=seconds)
    try:
        return propose(session, request, rollback_after_s)
    except (Refused, ChangeRefused) as error:
        if error.code in ("failed_operation", "invalid_param", "rejected"):
            now = session.daemon.config_show()
            check_base(base, max(now.version, now.committed_version))
        raise


def check_base(base: int, current: int) -> None:
    """Raise CommandError unless a change that is based on version `base` can follow version `current`."""
    if base != current:
        raise CommandError(
            f"the change is based on version {base}, but the current version is {current}: "
            "fetch the configuration again and redo the change",
            "precondition_failed",
        )


def propose(
    session: Session, request: requests.Request[ChangeOutcome], rollback_after_s: float = ROLLBACK_AFTER_DEFAULT_S
) -> Change:
    """Send a request that changes the configuration, and wait for its effect. Raise ChangeRefused if it has none."""
    outcome = _decide(session, request)
    if not outcome.accepted:
        # This refusal comes as an ordinary reply.
        if not outcome.undecided and (ledger := LEDGER.get()):
            ledger.accepted.discard(request.do)
        raise ChangeRefused(outcome)
    if _is_timeout_in_force(session):
        session.progress(f"Configuration version {outcome.version} is active on all members.")
    else:
        session.warn(
            f"all members have configuration version {outcome.version}, but its failure timeout is not in force yet. "
            "To see which timeout the ring uses: totemctl status"
        )
    for reason in outcome.reasons:
        text = (
            f"{printable(reason.name or f'node {reason.nodeid}')} cannot store this version of the configuration: "
            f"{printable(reason.reason)}. Until that is fixed, the node cannot vote on configuration changes."
        )
        session.progress(text)
        session.warnings.append(text)
    # An HTTP request must be answered within its time limit.
    wait_s = rollback_after_s if session.is_local else min(rollback_after_s, ROLLBACK_AFTER_DEFAULT_S)
    confirmed = _is_confirmed(session, outcome.version, time.monotonic() + wait_s + CONFIRM_EXTRA_S)
    if not confirmed:
        session.warn(
            "the cluster has not reached quorum with the new configuration yet, not counting any witness's vote. "
            "The nodes may roll back automatically; otherwise the new configuration stays active. To see which "
            "version is active: totemctl cluster config history"
        )
    return Change(outcome.version, True, confirmed, reasons=outcome.reasons, after_restart=outcome.after_restart)


def _decide(session: Session, request: requests.Request[ChangeOutcome]) -> ChangeOutcome:
    """Return the reply to `request`, and report meanwhile which nodes have prepared the change."""
    names, last = names_of(session.daemon.nodes()), ""
    # If this thread is interrupted, closing the session ends the other one.
    reply = BackgroundCall(partial(session.daemon.call, request, timeout_s=DECISION_TIMEOUT_S))
    with suppress(TotemdClientError), session.connect() as observer:
        while not reply.is_done:
            if (pending := observer.config_show().pending) and (line := _progress_line(pending, names)) != last:
                session.progress(last := line)
            reply.wait(POLL_S)
    return reply.result()


def _progress_line(progress: ChangeProgress, names: dict[int, str]) -> str:
    words = [f"Version {progress.version}"]
    for verb, nodes in (("prepared by", progress.prepared), ("waiting for", progress.waiting)):
        if nodes:
            words.append(f"{verb} {abbreviated(names.get(nodeid, str(nodeid)) for nodeid in nodes)}")
    if progress.withdrawn:
        words.append("being withdrawn")
    return printable(f"{', '.join(words)}.")


def _is_timeout_in_force(session: Session) -> bool:
    """Wait until the ring uses the failure timeout of the active configuration. Return False if that takes too long."""
    deadline = time.monotonic() + TIMEOUT_WAIT_S
    while True:
        timeout = session.daemon.status().failure_timeout
        if timeout is None or not timeout.pending:
            return True
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)


def _is_confirmed(session: Session, version: int, deadline: float) -> bool:
    """Wait until the cluster has had quorum with `version`. Return False after a rollback, or at the deadline."""
    while True:
        found = session.daemon.config_show()
        if found.version > version:
            # An automatic rollback is committed as a newer version, possibly between two polls.
            history = session.daemon.config_history() if found.kind == "rollback" else ()
            return version not in [each.version for each in history if each.outcome in ("reverted", "rolled-back")]
        if found.version < version or found.confirmed or time.monotonic() >= deadline:
            return found.version == version and found.confirmed
        time.sleep(POLL_S)
