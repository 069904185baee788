"""Changes the definition of a service while its unit slowly starts or stops. Every wait must end.

An event's name is `CHANGE-while-PHASE`. A command may refuse the change, but the services must then go on as well.
"""

import io
import json
import tarfile
import time
from collections.abc import Callable
from random import Random

from totemd_lab.booted import NAMES, others
from totemd_lab.failover.graphs import DAEMON
from totemd_lab.failover.latent.judge import Complaint, PredictionJudge
from totemd_lab.judges.holders import two_copies
from totemd_lab.judges.services import Violation

SLOW = "slow.service"
UNITS = {SLOW: f"{DAEMON}ExecStartPre=sleep 6\nExecStop=sleep 8\n", "kept.service": DAEMON, "idle.service": DAEMON}
PHASES = {"starting": "activating", "stopping": "deactivating"}

_SERVICES = {"left", "right"}


class Redefinition:
    """One event, with two services of its own."""

    def __init__(self, judge: PredictionJudge, random: Random) -> None:
        self._judge = judge
        self._random = random
        self._owner = random.choice(NAMES)
        taker_home = random.choice((self._owner, *NAMES))
        self._desk = judge.site.node(random.choice(NAMES))
        """The host on which the commands are typed."""
        # The order of the names may decide between two services that want one unit.
        self._giver, self._taker = random.sample(sorted(_SERVICES), 2)
        self._homes = {self._giver: self._owner, self._taker: taker_home}
        self._before = {self._giver: ["kept.service", SLOW], self._taker: ["idle.service"]}
        self._passed = {self._giver: ["kept.service"], self._taker: ["idle.service", SLOW]}

    def play(self, event: str) -> None:
        judge = self._judge
        change, _, phase = event.partition("-while-")
        first = judge.latest_sample()
        with judge.undisturbed(judge.services):
            self._must(f"service apply {self._file(self._before)}")
            self._must("files backup /lab/out/before.tar")
            trigger = self._begin(phase)
            status, output = self._desk.run("totemctl", *CHANGES[change](self).split(), timeout_s=60)
            print(
                f"[{time.monotonic():.1f}] {event}: giver and taker {self._homes}, after `{trigger}`: status {status}",
                flush=True,
            )
            if status not in (0, 1) or (status and change.endswith("import")):
                raise Violation("command failed", f"{change}: status {status}: {output}")
            judge.insist(self._unfinished)
            judge.tally.confirmed["refused change" if status else "ended wait"] += 1
            for name in _SERVICES & judge.reading.services.keys():
                self._must(f"service remove {name} --timeout 60")
            judge.insist(self._unfinished)
        for unit in UNITS:
            for overlap in two_copies(judge.safety.holders.samples()[first:], {unit}):
                raise Violation("two copies", overlap)
        judge.await_normal()

    def _must(self, command: str) -> None:
        self._judge.safety.command(self._desk.name, f"totemctl {command}")

    def _begin(self, phase: str) -> str:
        """Bring the slow unit into a phase. Return the command that did so."""
        standby = self._random.choice(others(self._owner))
        triggers = [f"service restart {self._giver}", f"service move {self._giver} {standby}"]
        if phase == "stopping":
            triggers += [f"service stop {self._giver}"] * 2
        trigger = self._random.choice(triggers)
        self._must(f"{trigger} --no-wait")
        hosts = [self._judge.site.node(name) for name in (self._owner, standby)]

        def complaint() -> str:
            has_begun = any(host.property(SLOW, "ActiveState") == PHASES[phase] for host in hosts)
            return "" if has_begun else f"{SLOW} is not {phase} after `{trigger}`"

        self._judge.safety.wait("not running", complaint)
        return trigger

    def _unfinished(self) -> Complaint:
        """Complain unless exactly the units of the started services run, and the status says where."""
        reading = self._judge.read()
        expected = set()
        for name in _SERVICES & reading.services.keys():
            definition = reading.services[name]["definition"]
            if definition is None or reading.state(name) != ("running" if definition["started"] else "stopped"):
                return "endless wait", f"{name} is still {reading.state(name)}"
            if definition["started"]:
                expected |= {(unit, reading.owner(name)) for unit in definition["resources"]["units"]}
        active = {(unit, host) for unit in UNITS for host in NAMES if unit in self._judge.safety.held(host)}
        if active != expected:
            return "false status", f"the hosts run {sorted(active)}, and not {sorted(expected)}"
        return None

    def _file(self, units: dict[str, list[str]]) -> str:
        tables = [
            f'[service.{name}]\nunit = {json.dumps(units[name])}\nprefer = "{self._homes[name]}"\n' for name in units
        ]
        (self._desk.out / "services.toml").write_text("".join(tables))
        return "/lab/out/services.toml"

    def _import(self, units: dict[str, list[str]]) -> str:
        """Return the command that imports a backup in which the two services have these units, or are left out."""
        out = self._desk.out
        with tarfile.open(out / "before.tar") as before, tarfile.open(out / "after.tar", "w") as after:
            for member in before:
                directory, _, name = member.name.rpartition("/")
                content = before.extractfile(member) if member.isfile() else None
                if content and directory.endswith("totemd-services/definitions") and name in _SERVICES:
                    if name not in units:
                        continue
                    definition = json.load(content)
                    definition["resources"]["units"] = units[name]
                    data = json.dumps(definition).encode()
                    member.size = len(data)
                    content = io.BytesIO(data)
                after.addfile(member, content)
        return "files import --replace /lab/out/after.tar"

    def pass_by_apply(self) -> str:
        return f"service apply {self._file(self._passed)} --no-wait"

    def pass_by_import(self) -> str:
        return self._import(self._passed)

    def drop_unit(self) -> str:
        return f"service set {self._giver} --unit kept.service --no-wait"

    def remove(self) -> str:
        return f"service remove {self._giver} --timeout 60"

    def remove_file(self) -> str:
        return f"files rm /totemd-services/definitions/{self._giver}"

    def merge_by_import(self) -> str:
        # An import keeps the services that the backup lacks.
        self._must(self.remove_file())
        return self._import({self._taker: ["idle.service", "kept.service", SLOW]})


CHANGES: dict[str, Callable[[Redefinition], str]] = {
    "pass-by-apply": Redefinition.pass_by_apply,
    "pass-by-import": Redefinition.pass_by_import,
    "drop-unit": Redefinition.drop_unit,
    "remove": Redefinition.remove,
    "remove-file": Redefinition.remove_file,
    "merge-by-import": Redefinition.merge_by_import,
}
EVENTS = [f"{change}-while-{phase}" for change in CHANGES for phase in PHASES]
