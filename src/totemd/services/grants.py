"""Remembers under which setting of the clock this node has issued its credentials, until the host reboots ([IRR-4])."""

from collections.abc import Callable
from contextlib import suppress

from totemd.elapsed import Boot, ClockSetting, ClockSettings, Dated
from totemd.errors import MachineError
from totemd.record import record
from totemd.services.base import Host


@record
class Grant:
    """What the issuer of a token or ticket remembers, to date it again after a correction of its clock."""

    setting: ClockSetting
    ends: int
    """The end of the requested lifetime under that setting; 0 if only the parent limits it."""
    postdating_s: int
    parent: bytes


class Grants:
    """The grants, by the hashes of their credentials. They go to disk only once the clock is suspect."""

    def __init__(self, host: Host) -> None:
        self.tokens: dict[bytes, Grant] = {}
        self.tickets: dict[bytes, Grant] = {}
        self.read_boot: Callable[[], Boot] = Boot
        self._host = host
        self._file = f"grants_{host.nodeid}"
        self._saved: object = None
        self._inherited: bytes | None = None
        with suppress(MachineError):
            self._inherited = host.load(self._file)

    def follow(self, clock: ClockSettings) -> None:
        """Take over the grants of the last run, and store any change. `clock` has just been read."""
        if self._inherited:
            for setting, (is_ticket, digest, *terms) in clock.take_over(self.read_boot(), self._inherited):
                grants = self.tickets if is_ticket else self.tokens
                grants[digest] = Grant(setting, *terms)
            self._inherited = None
        if not clock.is_suspect:
            return
        state = (clock.setting, *self.tokens, *self.tickets)
        if state != self._saved:
            self._saved = state
            self._save(clock)

    def _save(self, clock: ClockSettings) -> None:
        boot = self.read_boot()
        if not boot.ident:
            return
        dated: list[Dated] = [
            (grant.setting, (digest in self.tickets, digest, grant.ends, grant.postdating_s, grant.parent))
            for digest, grant in (self.tokens | self.tickets).items()
        ]
        self._host.persist(self._file, clock.hand_over(boot, dated))
