"""Three Debian servers that have totemd from its package, and either watchdogs or switched outlets."""

import json
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from enum import StrEnum
from pathlib import Path
from typing import Any

from totemd_lab.booted import NAMES, BootedNode, Image
from totemd_lab.booted.outlet import Outlet
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.debian import DebianServers
from totemd_lab.failover.host_tools.disk import PREPARE


class Fencing(StrEnum):
    WATCHDOG = "watchdog"
    OUTLET = "outlet"


class Site(DebianServers):
    """Clones of `disk`, without services. A host that a device has reset stays off until `switch_on`."""

    def __init__(self, stack: ExitStack, disk: Path, fencing: Fencing) -> None:
        self.fencing = fencing
        self.shared = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-shared-")))
        """The directory that all hosts have as /lab/shared."""
        self._disk = disk
        self._watchdogs: dict[str, Watchdog] = {}
        self._outlets: dict[str, Outlet] = {}
        super().__init__(stack, Image(prepare=PREPARE, shared=self.shared), ["networkd"] * len(NAMES))
        if fencing is Fencing.OUTLET:
            self._add_outlets()

    def boot(self, *arguments: Any, **options: Any) -> BootedNode:
        return super().boot(*arguments, **options, disk=self._disk)

    def _form_cluster(self) -> None:
        for host in self.nodes:
            if self.fencing is Fencing.WATCHDOG:
                self._watchdogs[host.name] = Watchdog(self._opened, host, cuts_power=True)
                self._watchdogs[host.name].serve_package()
        self.create_cluster(NAMES, failure_timeout_s=3)

    def _add_outlets(self) -> None:
        for host in self.nodes:
            self._plug_in(host.name)
        for name in NAMES:
            self.shell(NAMES[0], f"totemctl fence set {name} -", f"fence_lab\nstatus_file=/lab/shared/{name}.power")

    def _plug_in(self, name: str) -> None:
        # A lease cannot be taken on a file that an agent has open.
        new_file = self.shared / "new.power"
        self._outlets[name] = Outlet(self.node(name), new_file)
        self._opened.callback(self._outlets[name].close)
        new_file.replace(self.shared / f"{name}.power")

    def everywhere(self, script: str) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda name: self.shell(name, f"set -e; {script}"), NAMES))

    def attempt(self, name: str, script: str) -> tuple[int, str]:
        """Run a script that may fail, and return its exit status and output."""
        return self.node(name).run("sh", "-ec", f"exec </dev/null; {script}", timeout_s=100)

    def service_status(self, ask: str) -> dict[str, Any]:
        """Return what a node says about the only service, or nothing if it cannot answer."""
        _, text = self.attempt(ask, "totemctl service status --json 2>/dev/null")
        services = json.loads(text).get("services") if text.startswith("{") else None
        return services[0] if services else {}

    def reset_hosts(self) -> set[str]:
        """Return the hosts that a watchdog or an outlet has ended."""
        expired = {name for name, watchdog in self._watchdogs.items() if watchdog.expired}
        return expired | {name for name, outlet in self._outlets.items() if outlet.switched_off}

    def switch_on(self, name: str) -> None:
        """Boot a host that is off."""
        if self.fencing is Fencing.OUTLET:
            self._outlets[name].close()
            self._plug_in(name)
        else:
            self._watchdogs[name].expired = False
        self.node(name).start()
