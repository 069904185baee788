"""Applies an administrator's settings to a service's definition, and validates the result. No IO."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import fields
from ipaddress import ip_address
from itertools import permutations
from typing import Any, Final, TypeAlias

from totemd.client.errors import Refused
from totemd.ha.admin.requests import changeable, require_upgraded
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.core.model import (
    Definition,
    Resources,
    Supervision,
    validate_name,
)
from totemd.ha.core.ownership import AUTOMATIC, FOLLOWING
from totemd.ha.status import View
from totemd.record import replace

Settings: TypeAlias = Mapping[str, Any]
"""Some or all settings of a service, by the field names of `Definition` and its parts."""

_RESOURCES: Final = tuple(field.name for field in fields(Resources))
_SUPERVISION: Final = tuple(field.name for field in fields(Supervision))
_TERMS: Final = ("grace_s", "stop_s", "watchdog_s")
_PLACEMENT: Final = ("prefer", "allow", "failback", "apart_from", "follow")
_BLANK: Final = Definition(Resources())


def settings_of(definition: Definition) -> dict[str, Any]:
    """Return all settings of a definition."""
    parts = (definition.resources, _RESOURCES), (definition.supervision, _SUPERVISION), (definition.terms, _TERMS)
    return {key: getattr(part, key) for part, keys in (*parts, (definition, _PLACEMENT)) for key in keys}


DEFAULTS: Final = settings_of(_BLANK)


def applied(settings: Settings, old: Definition | None) -> Definition:
    """Return `old` with `settings`. Everything else stays, or has its default in a new service."""
    assert settings.keys() <= DEFAULTS.keys()

    def among(keys: Sequence[str]) -> dict[str, Any]:
        return {key: settings[key] for key in keys if key in settings}

    old = old or _BLANK
    mode = FOLLOWING if settings.get("follow", old.follow) else AUTOMATIC
    return replace(
        old,
        resources=replace(old.resources, **among(_RESOURCES)),
        supervision=replace(old.supervision, **among(_SUPERVISION)),
        terms=replace(old.terms, mode=mode, **among(_TERMS)),
        **among(_PLACEMENT),
    )


def same_parts(old: Definition, new: Definition) -> bool:
    """Return whether both definitions manage the same things, so that the change needs no restart."""
    return replace(old.resources, check=new.resources.check) == new.resources


def needs_inquiry(old: Definition | None, new: Definition) -> bool:
    """Return whether the change affects what is managed or checked, or which nodes can run it."""
    return (
        old is None
        or not same_parts(old, new)
        or new.resources.check not in ("", old.resources.check)
        or new.follow not in ("", old.follow)
        or (old.allow, old.terms.watchdog_s) != (new.allow, new.terms.watchdog_s)
    )


def recent_features(old: Definition | None, new: Definition) -> str:
    """Name what the change introduces that a runner of release 0.2.0 would ignore or reject; "" if nothing."""
    before, after = settings_of(old or _BLANK), settings_of(new)
    changed = {key for key in after if after[key] not in (before[key], DEFAULTS[key])}
    features = {
        "shared units": "shared" in changed,
        "https checks": "check" in changed and new.resources.check.lower().startswith("https:"),
        "followed checks": "follow" in changed,
        "keeping services apart": "apart_from" in changed,
        "check commands": "check_command" in changed,
        "custom check and wait times": bool(changed & set(_SUPERVISION) - {"check_command"}),
    }
    return ", ".join(feature for feature, used in features.items() if used)


def validate_change(view: View, name: str, new: Definition) -> None:
    """Raise Refused if the cluster's current state does not allow the service to get the definition `new`."""
    old = view.snapshot.definitions.get(name)
    if features := recent_features(old, new):
        require_upgraded(view, features)
    if name in new.apart_from:
        raise Refused("invalid", f"{name} cannot be kept apart from itself: name another service in --apart-from")
    # A service that was named earlier may have been removed since.
    if unknown := sorted(set(new.apart_from) - {*view.names, *(old.apart_from if old else ())}):
        others = ", ".join(one for one in view.names if one != name) or "none"
        raise Refused("invalid", f"there is no service {unknown[0]!r} to keep {name} apart from; others: {others}")
    if old is not None:
        changeable(view, name)
        if new.follow and not old.follow:
            # An old runner that is cut off now would go on with the definition that it knows.
            require_upgraded(view, "followed checks", even_absent=True)
        # An absent owner may still use the dropped parts, and another service could start them at once.
        found, dropped = view.held(name), ", ".join(sorted(old.resources.exclusive - new.resources.exclusive))
        if dropped and found and found.owner.instance not in view.present:
            text = f"{dropped} may still be active on {view.label(found.owner.nodeid)}, which does not respond"
            raise Refused("invalid", f"{text}: wait for the takeover, or run `totemctl service stop {name}`")


def validate(view: View, name: str, settings: Definition) -> None:
    """Raise Refused if a definition is malformed, or conflicts with the nodes or with other services."""
    try:
        validate_name(name)
        settings.terms.validate()
        settings.supervision.validate()
        decode(Definition, encode(settings))
        view.snapshot.check_room(name, settings.resources)
    except InvalidDocument as error:
        raise Refused("invalid", str(error)) from None
    if unknown := {*settings.prefer, *settings.allow} - {node.nodeid for node in view.nodes}:
        raise Refused("invalid", f"not in this cluster: {view.label(*sorted(unknown))}; correct --prefer and --allow")
    if settings.allow and (banned := set(settings.prefer) - set(settings.allow)):
        raise Refused(
            "invalid", f"every node in --prefer must also be allowed: add {view.label(*sorted(banned))} to --allow"
        )
    if settings.failback and not settings.prefer:
        raise Refused("invalid", "--failback needs --prefer, which names the nodes to return to")
    fenced = {
        key: one.terms for key, one in {**view.snapshot.definitions, name: settings}.items() if one.terms.watchdog_s
    }
    for (short, terms), (slow, other) in permutations(fenced.items(), 2):
        if name in (short, slow) and terms.watchdog_s < other.stop_s + 1:
            raise Refused(
                "invalid",
                f"the --watchdog timeout of service {short} ({terms.watchdog_s} s) must be "
                f"at least 1 s longer than the --stop-timeout of service {slow} ({other.stop_s:g} s), "
                "or the watchdog, which they share, could reset the host while a service is still stopping",
            )
    for node in view.nodes:
        for address in (node.address, *(link.address for link in node.links)):
            with suppress(ValueError):
                if str(ip_address(address.partition("%")[0])) in settings.resources.exclusive:
                    text = f"{address} is a ring address of {view.label(node.nodeid)}: choose an unused address"
                    raise Refused("invalid", text)
