"""Describes what a file of services changes, and identifies such a plan by a digest."""

import json
from collections.abc import Iterable
from enum import StrEnum
from hashlib import sha256
from typing import Final

from totemd.ha.admin.handovers import Handover
from totemd.record import record

DIGEST_LENGTH: Final = 16


class ServiceAction(StrEnum):
    """What happens to a service's definition."""

    ADD = "add"
    CHANGE = "change"
    REMOVE = "remove"


class ServiceEffect(StrEnum):
    """What happens to a service's units and addresses."""

    NONE = "none"
    START = "start"
    ADOPT = "adopt"
    RESTART = "restart"
    MOVE = "move"
    MAY_MOVE = "may-move"
    STOP = "stop"


@record
class SettingDifference:
    """A key of the file, with its values as TOML. None stands for the default."""

    key: str
    old: str | None
    new: str | None


@record
class ServiceDifference:
    """What a file changes about one service. `node` is where the service runs now, if anywhere."""

    name: str
    action: ServiceAction
    effect: ServiceEffect
    node: str | None
    settings: tuple[SettingDifference, ...]
    takes: tuple[Handover, ...] = ()
    stopped_payloads: tuple[str, ...] = ()
    """The containers and guests that stop with a service that is removed, or that hands a part over."""


def digest(differences: Iterable[ServiceDifference]) -> str:
    """Identify the changes and their effects. Neither their order counts, nor where a service runs."""
    entries = []
    for difference in differences:
        settings = sorted((setting.key, setting.old, setting.new) for setting in difference.settings)
        entries.append((difference.name, difference.action, difference.effect, settings))
    return sha256(json.dumps(sorted(entries)).encode()).hexdigest()[:DIGEST_LENGTH]
