"""Applies an administrator's settings to a service's definition, and validates the result. No IO."""

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from itertools import product

from totemd.client.errors import Refused
from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.admin.order import check_acyclic
from totemd.ha.admin.requests import changeable
from totemd.ha.core.model.definitions import (
    FOLLOWS_COMMAND,
    Definition,
    needs_no_restart,
    payloads_beyond,
    same_resources,
    validate_name,
)
from totemd.ha.core.model.signals import lookalikes
from totemd.ha.settings import (
    BLANK,
    DEFAULTS,
    SETTINGS,
    Kind,
    Setting,
    Settings,
    new_features,
    settings_of,
    with_values,
)
from totemd.ha.status import View
from totemd.naming import abbreviated


def applied(
    settings: Settings, old: Definition | None, others: Iterable[Definition] = (), *, stateful: bool = False
) -> Definition:
    """Return `old` with `settings`. Everything else stays, or has its default in a new service.

    `others` are the services with which it may have to share a watchdog. A `stateful` one has a disk or a guest.
    """
    assert settings.keys() <= DEFAULTS.keys()
    old = old or BLANK
    defaults = DEFAULTS | {one.key: one.stateful for one in SETTINGS if stateful and one.stateful}
    new = with_values(old, {key: defaults[key] if value is None else value for key, value in settings.items()})
    drops_command = old.follow == FOLLOWS_COMMAND and new.follow != FOLLOWS_COMMAND
    if drops_command and "check_command" not in settings:
        new = with_values(new, {"check_command": ""})
    # A stop timeout that is not given, and is no longer than the default, gives way to the watchdog.
    is_default = settings["stop_s"] is None if "stop_s" in settings else old.terms.stop_s <= defaults["stop_s"]
    if is_default and new.terms.watchdog_s:
        room_s = min(filter(None, (one.terms.watchdog_s for one in (new, *others)))) - 1.0
        new = with_values(new, {"stop_s": max(DEFAULTS["stop_s"], min(new.terms.stop_s, room_s))})
    return new


def same_parts(old: Definition, new: Definition) -> bool:
    """Return whether both definitions manage the same things."""
    return same_resources(old.resources, new.resources)


def keeps_running(view: View, name: str, old: Definition, new: Definition) -> bool:
    """Return whether the owner of a running service takes the new resources without a restart (OWN-43)."""
    managed = (unit.name for report in view.snapshot.reports_on(name) for unit in report.units)
    return needs_no_restart(old.resources, new.resources, managed)


def has_new_check(old: Definition | None, new: Definition) -> bool:
    """Return whether the change brings a health check or a followed check that the service has not run that way."""
    old = old or BLANK
    return has_new_followed_check(old, new) or (
        new.resources.check not in ("", old.resources.check) or new.health_command not in ("", old.health_command)
    )


def has_new_followed_check(old: Definition, new: Definition) -> bool:
    """Return whether the service is to follow another URL or command."""
    has_other_command = new.supervision.check_command != old.supervision.check_command
    return bool(new.follow) and (new.follow != old.follow or has_other_command)


def needs_inquiry(old: Definition | None, new: Definition) -> bool:
    """Return whether the change affects what is managed or checked, or which nodes can run it."""
    return (
        old is None
        or not same_parts(old, new)
        or has_new_check(old, new)
        or (old.allow, old.terms.watchdog_s) != (new.allow, new.terms.watchdog_s)
        or old.fencing != new.fencing
        or set(old.payloads) != set(new.payloads)
    )


def _check_named_services(view: View, name: str, new: Definition, setting: Setting, future: View) -> None:
    before, named = (settings_of(one)[setting.key] for one in (view.snapshot.definitions.get(name, BLANK), new))
    if name in named:
        relation = setting.option.replace("-", " ")
        raise Refused("invalid", f"{name} cannot run {relation} itself: name another service in --{setting.option}")
    # A service that was named earlier may have been removed since.
    if unknown := sorted(set(named) - {*future.names, *before}):
        others = abbreviated(one for one in future.names if one != name) or "none"
        raise Refused("invalid", f"there is no service {unknown[0]!r} for --{setting.option}; others: {others}")


def _check_stays_valid(future: View, name: str, new: Definition) -> None:
    """Refuse new units or addresses if only the present ones keep the definition valid (OWN-37)."""
    for other in new.after:
        if other not in future.names:
            raise Refused("invalid", f"{name} starts after {other}, but there is no such service: correct --after too")
    for other in future.snapshot.rivals(name, new):
        if other in future.names and other not in future.snapshot.definitions:
            text = f"the invalid definition of {other} lists a part of {name}, and could take it after this change"
            raise Refused("invalid", f"{text}: first correct or remove {other}")


def _check_releases(view: View, old: Definition | None, new: Definition) -> None:
    """Raise Refused if a runner might ignore or reject a part of the definition (OWN-27)."""
    if outdated := sorted(view.too_old.intersection(view.present.values())):
        raise Refused("invalid", f"totemd-services on {view.label(*outdated)} is too old: upgrade it first")
    for feature in new_features(old, new):
        if refusal := view.version.refusal(feature):
            raise Refused("invalid", refusal)


def validate_change(view: View, name: str, new: Definition, future: View | None = None) -> None:
    """Raise Refused if the cluster's current state does not allow the service to get the definition `new`.

    `future` has the other services, if they change in the same transaction.
    """
    future = future or view
    old = view.snapshot.definitions.get(name)
    _check_releases(view, old, new)
    if old is None and (others := lookalikes(name, future.names)):
        raise Refused("invalid", f"the name {name} has the same checksum as service {others[0]}: choose another")
    for setting in SETTINGS:
        if setting.kind is Kind.SERVICES:
            _check_named_services(view, name, new, setting, future)
    check_acyclic(future, name, new)
    if old is not None and old.resources.checksum != new.resources.checksum:
        _check_stays_valid(future, name, new)
    if old is not None:
        changeable(view, name)
        # An absent owner may still use the dropped parts, and another service could start them at once.
        found = view.held(name)
        dropped = sorted(old.resources.exclusive - new.resources.exclusive)
        dropped += map(str, payloads_beyond(old, new))
        if dropped and found and found.owner.instance not in view.present:
            owner = view.label(found.owner.nodeid)
            text = f"{', '.join(dropped)} may still be active on {owner}, which does not respond"
            raise Refused("invalid", f"{text}: wait for the takeover, or run `totemctl service stop {name}`")


def validate(view: View, name: str, settings: Definition, future: View | None = None) -> None:
    """Raise Refused if a definition is malformed, or conflicts with the nodes or with other services."""
    future = future or view
    try:
        validate_name(name)
        settings.terms.validate()
        settings.supervision.validate()
        decode(Definition, encode(settings))
        future.snapshot.check_room(name, settings)
    except InvalidDocument as error:
        raise Refused("invalid", str(error)) from None
    known = {node.nodeid for node in view.nodes}
    if old := view.snapshot.definitions.get(name):
        # A node that was named earlier may have left, or be yet to return after a restore.
        known.update(old.prefer, old.allow)
    if unknown := {*settings.prefer, *settings.allow} - known:
        raise Refused("invalid", f"not in this cluster: {view.label(*sorted(unknown))}; correct --prefer and --allow")
    if settings.allow and (banned := set(settings.prefer) - set(settings.allow)):
        remedy = f"change --prefer, or add {', '.join(map(view.label, sorted(banned)))} to --allow"
        raise Refused("invalid", f"every node in --prefer must also be allowed: {remedy}")
    if settings.failback and not settings.prefer:
        raise Refused("invalid", "--failback needs --prefer, which names the nodes to return to")
    if settings.address_last and not (settings.resources.units and settings.resources.addresses):
        raise Refused("invalid", "--address-last needs both --unit and --address")
    fenced = {
        key: one.terms for key, one in {**future.snapshot.definitions, name: settings}.items() if one.terms.watchdog_s
    }
    sharers = fenced if name in fenced else {}
    for short, slow in (*product(sharers, [name]), *product([name], sharers)):
        terms = fenced[short]
        other = fenced[slow]
        if terms.watchdog_s < other.stop_s + 1:
            raise Refused(
                "invalid",
                f"the --watchdog timeout of service {short} ({terms.watchdog_s} s) must be "
                f"at least 1 s longer than the --stop-timeout of service {slow} ({other.stop_s:g} s), "
                "or the watchdog, which they share, could reset the host while a service is still stopping: "
                f"lengthen the first, or give service {slow} --stop-timeout {terms.watchdog_s - 1}",
            )
    for node in view.nodes:
        for address in (node.address, *(link.address for link in node.links)):
            with suppress(ValueError):
                if str(ip_address(address.partition("%")[0])) in settings.resources.exclusive:
                    text = f"{address} is a ring address of {view.label(node.nodeid)}: choose an unused address"
                    raise Refused("invalid", text)
