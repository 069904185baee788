"""Tries the checks of a proposed definition once, for an inquiry."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import trio

from totemd.ha.core.model.definitions import ASKS_ITSELF, Definition, Supervision
from totemd.ha.core.model.inquiries import Assessment, Inquiry
from totemd.ha.core.model.urls import public_url
from totemd.ha.runner.checks import CommandFailure, NoVerdict, check
from totemd.ha.runner.command_lookup import NOT_EXECUTABLE, NOT_FOUND, SYNTAX_ERROR, look_up
from totemd.ids import NodeId
from totemd.record import record, replace

TRIAL_S: Final = 8.0
"""The longest timeout of a check during an inquiry."""
ANSWER_S: Final = 1.0
"""The trials end this long before the inquiry would, which would lose all that the node has found."""
OUTPUT_MAX: Final = 200

_CANNOT_RUN: Final = {
    SYNTAX_ERROR: "it has a syntax error",
    NOT_EXECUTABLE: "a program is not executable",
    NOT_FOUND: "a program or its interpreter was not found",
}


@record
class Trial:
    """One attempt at a check. Without `failure` and `mistake`, it has passed, unless it is undecided."""

    failure: str = ""
    mistake: str = ""
    """Why it could not be run at all."""
    is_undecided: bool = False


async def with_trials(
    found: Assessment,
    inquiry: Inquiry,
    nodeid: NodeId,
    stored: Definition | None,
    environment: Mapping[str, str] | None,
) -> Assessment:
    """Add what the proposed checks say on this node, if it is an allowed one.

    `environment` is that of the service if it runs here, and keeps its units and addresses.
    """
    definition = inquiry.definition
    if definition.allow and nodeid not in definition.allow:
        return found
    command = _permitted_command(inquiry, stored)
    url = definition.resources.check
    is_same = stored and (stored.resources.check, stored.health_command) == (url, definition.health_command)
    objections = []
    followed = Trial(is_undecided=bool(definition.follow))
    health = Trial(is_undecided=definition.has_health_check and not is_same)

    async def try_followed() -> None:
        nonlocal followed
        if objection := await _asks_itself(definition):
            objections.append(objection)
            followed = Trial()
        else:
            followed = await _try(inquiry, definition.followed_url, command, {"TOTEMD_SERVICE": inquiry.name})

    with trio.move_on_at(trio.current_effective_deadline() - ANSWER_S):
        async with trio.open_nursery() as nursery:
            if definition.follow:
                nursery.start_soon(try_followed)
            health_command = command if definition.health_command else ""
            if health.is_undecided and environment is not None:
                health = await _try(inquiry, url, health_command, environment)
            elif health.is_undecided:
                health = await _look_up(url, health_command)

    is_withheld = command != definition.supervision.check_command
    # A command reads the mistakes only for a new check.
    if health.failure and not (health.mistake and inquiry.tries_command):
        objections.append(f"the running service would fail, because {health.failure}")
    return replace(
        found,
        objections=(*found.objections, *objections),
        check_failure=followed.failure,
        followed_mistake=followed.mistake,
        health_mistake=health.mistake,
        has_tried_checks=not (is_withheld or followed.is_undecided or health.is_undecided),
    )


def _permitted_command(inquiry: Inquiry, stored: Definition | None) -> str:
    """Return the command to try. It runs as root, so a token gets only the one that root has given this service."""
    command = inquiry.definition.supervision.check_command
    is_stored = stored is not None and stored.supervision.check_command == command
    return command if inquiry.tries_command and (inquiry.is_from_root or is_stored) else ""


async def _try(inquiry: Inquiry, url: str, command: str, environment: Mapping[str, str]) -> Trial:
    allowed_s = inquiry.definition.supervision.check_timeout_s
    timeout_s = min(allowed_s, TRIAL_S)
    began = trio.current_time()
    failure = await check(url, Supervision(check_command=command, check_timeout_s=timeout_s), environment)
    is_cut_short = failure and timeout_s < allowed_s and trio.current_time() - began >= timeout_s
    if isinstance(failure, NoVerdict) or is_cut_short:
        return Trial(is_undecided=True)
    if not isinstance(failure, CommandFailure):
        return Trial(failure, await _unknown_host(url) if failure else "")
    status = failure.status
    if status == SYNTAX_ERROR and await look_up(command, TRIAL_S) != SYNTAX_ERROR:
        # Many programs use that status for a verdict.
        return Trial(str(failure))
    mistake = _CANNOT_RUN.get(status or 0, "")
    # The output may hold secrets.
    if mistake and failure.output and inquiry.is_from_root:
        mistake += f" ({failure.output.splitlines()[-1][-OUTPUT_MAX:]})"
    return Trial(str(failure), mistake)


async def _look_up(url: str, command: str) -> Trial:
    """Find the mistakes in a health check. It is written for the owner, and could start or write something here."""
    if mistake := await _unknown_host(url):
        return Trial(mistake=mistake)
    status = await look_up(command, TRIAL_S) if command else 0
    return Trial(mistake=_CANNOT_RUN.get(status or 0, ""), is_undecided=status is None)


async def _addresses(url: str) -> list[str] | None:
    """Return the addresses of a URL's host, or None if the lookup has no result."""
    with trio.move_on_after(TRIAL_S / 2), suppress(OSError):
        try:
            found = await trio.socket.getaddrinfo((urlsplit(url).hostname or "").encode(), 0)
        except trio.socket.gaierror, ValueError:
            return []
        return [str(address[0]).removeprefix("::ffff:") for *_, address in found]
    return None


async def _unknown_host(url: str) -> str:
    is_unknown = url and await _addresses(url) == []
    return f"the host of {public_url(url)} cannot be resolved" if is_unknown else ""


async def _asks_itself(definition: Definition) -> str:
    addresses = await _addresses(definition.followed_url) if definition.followed_url else None
    for address in addresses or ():
        if address in definition.resources.exclusive:
            return ASKS_ITSELF.format(address=address)
    return ""
