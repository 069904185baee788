"""A service's user or group that has another id here than where the data on its shared disk was written.

The node that runs the service reports its ids. Each node repeats those that hold on its host, so they outlast a stop
and a reboot, and are forgotten once no host has them. An id that contradicts a reported one is never reported.
"""

import grp
import os
import pwd
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.reports import AccountId, Exposure
from totemd.ha.core.model.templates import Payload
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches import block_devices
from totemd.ownership.states import State

OTHER_ID: Final = "other-id"
_COMMANDS: Final = {"user": "usermod -u", "group": "groupmod -g"}


def _setting(unit: Unit) -> str:
    return f"{unit.account.user}:{unit.account.group}"


def _ids_of(unit: Unit, main_pid: int) -> Iterator[AccountId]:
    # A missing account has a warning of its own, and the process may have ended.
    with suppress(OperatorError, KeyError, FileNotFoundError, ProcessLookupError):
        if main_pid:
            process = os.stat(f"/proc/{main_pid}")
            uid, gid = process.st_uid, process.st_gid
        else:
            uid, gid = unit.account.resolve()
        if uid:
            yield AccountId(unit.name, _setting(unit), "user", pwd.getpwuid(uid).pw_name, uid)
        if gid and not unit.account.group.isdecimal():
            yield AccountId(unit.name, _setting(unit), "group", grp.getgrgid(gid).gr_name, gid)


def _local_number(account: AccountId) -> int | None:
    with suppress(KeyError):
        return pwd.getpwnam(account.name).pw_uid if account.kind == "user" else grp.getgrnam(account.name).gr_gid
    return None


def _compare(known: Collection[AccountId], running: Mapping[Unit, int]) -> tuple[list[AccountId], list[Condition]]:
    """Return the ids to report, and the conditions. `running` has the main pid of each unit that starts as root."""
    numbers = {account: _local_number(account) for account in known}
    holding = {account for account in known if numbers[account] == account.number}
    differing = {account for account in known if numbers[account] not in (None, account.number)}
    if not differing:
        holding.update(account for unit, pid in running.items() for account in _ids_of(unit, pid))
    conditions = {}
    # A user and a group of one name get one warning at a time, the user first.
    for account in sorted(differing, key=_order):
        kind, name, number = account.kind, account.name, account.number
        evidence = f"the {kind} {name} has the id {numbers[account]} here, but the data was written with {number}"
        remedy = f"run `{_COMMANDS[kind]} {number} {name}` on this node, and give its local files the new id"
        conditions[name] = Condition(OTHER_ID, name, evidence, Effect.LAST_RESORT, remedy, is_certain=False)
    return sorted(holding, key=_order), list(conditions.values())


def _order(account: AccountId) -> tuple[str, str, str, int]:
    return account.name, account.kind, account.unit, account.number


def _exposures(service: Watched) -> list[Exposure]:
    return [service.exposed.exposure, *(report.exposure for report in service.reports())]


def _takes_data_along(units: Collection[Unit], own: Exposure) -> bool:
    """An agent shows only as it runs whether it mounts something. Raises OSError."""
    agents = [unit.name for unit in units if unit.payload is Payload.FOREIGN]
    has_disk = bool(own.used_mounts) or any(unit.shares_storage for unit in units)
    return has_disk or any(block_devices.mount_points(agents))


class AccountIds(ServiceSource):
    topic = "accounts"
    awaited_s = 10.0

    def concerns(self, service: Watched) -> bool:
        units = (member.unit for member in service.scope.members.values())
        may_have_disk = any(unit.shares_storage or unit.payload is Payload.FOREIGN for unit in units)
        return may_have_disk or any(exposure.used_mounts for exposure in _exposures(service))

    async def examine(self, service: Watched) -> list[Condition]:
        members = [member.unit for member in service.scope.members.values()]
        # A numeric id is the same everywhere, and systemd gives a DynamicUser= its files at each start.
        units = {unit.name: unit for unit in members if unit.kind == "service" and (unit.is_root or unit.user)}
        reported = {account for exposure in _exposures(service) for account in exposure.account_ids}
        known = [one for one in reported if one.unit in units and one.setting == _setting(units[one.unit])]
        running = {}
        own = service.exposed.exposure
        is_writing = service.state is State.RUNNING and await self.in_thread(_takes_data_along, members, own)
        for unit in units.values() if is_writing else ():
            # A server such as PostgreSQL changes its user by itself.
            is_asked = unit.is_root and not unit.is_template
            running[unit] = await service.systemd.get(unit.name, "Service", "MainPID") if is_asked else 0
        holding, conditions = await self.in_thread(_compare, known, running)
        service.exposed.update(account_ids=tuple(holding))
        return conditions


SOURCE: Final = AccountIds
