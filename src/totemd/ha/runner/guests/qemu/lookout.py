"""Keeps one guest's findings about the disks and MAC addresses of other guests up to date, for the runner."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from totemd.client import TotemdClientError
from totemd.client._files import files_at
from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import QEMU_UNIT, Definition
from totemd.ha.runner.guests.qemu import claims, settings, uses
from totemd.ha.runner.guests.qemu.admission import Admission
from totemd.ha.runner.guests.qemu.runtime import Started
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.uses import Use
from totemd.host.clock import clock

RECHECK_S: Final = 30.0
"""For how long a look without findings holds, unless the guest or the claims change."""
_ANSWER_S: Final = 2.0


class Lookout:
    """The methods block on the store and on file systems. A failure leaves the last findings standing."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.service: tuple[str, Definition] | None = None
        """The name and the definition of the guest's service, once they are known."""
        self.findings: tuple[Condition, ...] = ()
        """Those of the last look that has ended."""
        self._circumstances: object = None
        self._seen: object = None
        self._identified: tuple[Use, ...] = ()

    def forecast(self, wanted: Settings) -> tuple[Condition, ...]:
        """Return the findings for a guest that does not run on this host."""
        return self._look(wanted, lambda admission: admission.forecast(wanted))

    def watch(self, started: Started, opened: tuple[Use, ...]) -> None:
        """Renew `findings` for a guest that runs here with these uses, and keep its claim true."""
        seen = (started.run, opened)

        def look(admission: Admission) -> tuple[Condition, ...]:
            # A path may lead elsewhere later, but QEMU keeps what it has opened.
            if self._seen != seen:
                self._identified = uses.identified(opened)
                self._seen = seen
            return admission.watch(started.settings, self._identified)

        self._look(seen, look)

    def _look(self, subject: object, look: Callable[[Admission], tuple[Condition, ...]]) -> tuple[Condition, ...]:
        service = self.service
        if service is None:
            return ()
        with suppress(OSError, TotemdClientError), files_at(None, "guest", _ANSWER_S) as files:
            circumstances = (subject, service, claims.local_version(files), clock() // RECHECK_S)
            if self.findings or circumstances != self._circumstances:
                self.findings = look(Admission(files, self._name, *service))
                self._circumstances = circumstances
        return self.findings


def preview(service: str, defined: Definition, units: Iterable[str]) -> tuple[Condition, ...]:
    """Return the findings that the guests among the units of a proposed service would get. Blocks."""
    findings: tuple[Condition, ...] = ()
    for match in filter(None, map(QEMU_UNIT.fullmatch, units)):
        lookout = Lookout(match[1])
        lookout.service = (service, defined)
        # An unusable definition has a finding of its own.
        with suppress(OperatorError):
            findings += lookout.forecast(settings.read(match[1], wait_s=0))
    return findings
