"""A scheduled job that logs its runs, the faults that meet it at the worst moments, and the judge of its log.

No period may have two runs, in any event. In the events here, each has one complete run, or health names it.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from random import Random

from totemd_lab import faults
from totemd_lab.booted import NAMES, BootedCluster, others
from totemd_lab.failover.graphs import DAEMON, Service
from totemd_lab.judges.services import Judge, Violation

NAME = "invoice"
PERIOD_S = 30
"""A failover and a run fit into it."""
RUN_S = 5

_JOB = f"""\
[Service]
Type=oneshot
StandardOutput=append:/lab/out/invoices
ExecStart=sh -c 'began=$$(date +%%s); echo began $$began; sleep {RUN_S}; echo ended $$began'
"""
_RELAY = f"[Unit]\nWants={NAME}.service\n[Service]\nType=oneshot\nExecStart=true\n"
_SANDBOXES = ("", "User=nobody\n", "User=nobody\nProtectSystem=strict\nTemporaryFileSystem=/run\n")


def draw_files(random: Random) -> dict[str, str]:
    """Draw the units of a job that is due every PERIOD_S, by one calendar, two of them, or two timers.

    One or both of two timers may start another job, which pulls this one in.
    """
    halves = ["OnCalendar=*:*:0\n", f"OnCalendar=*:*:{PERIOD_S}\n"]
    calendars = random.choice(([f"OnCalendar=*:*:0/{PERIOD_S}\n"], ["".join(halves)], halves))
    settings = "AccuracySec=1ms\n"
    settings += random.choice(("", "Persistent=true\n")) + random.choice(("", "RandomizedDelaySec=500ms\n"))
    files = {f"{NAME}.service": _JOB + random.choice(_SANDBOXES)}
    relays = random.randrange(3) if calendars is halves else 0
    for number, text in enumerate(calendars):
        job = f"{NAME}{number}.service" if number < relays else f"{NAME}.service"
        files.setdefault(job, _RELAY)
        files[f"{NAME}{number}.timer"] = f"[Timer]\nUnit={job}\n{text}{settings}"
    return files


def timers_in(files: Iterable[str]) -> list[str]:
    return [name for name in files if name.endswith(".timer")]


def attach(service: Service, random: Random) -> Service:
    """Give a service the job, and return it."""
    files = draw_files(random)
    service.files |= files
    service.listed = [*service.listed, *timers_in(files)]
    return service


def draw_service(random: Random) -> Service:
    units = ["ledger.service"]
    return attach(Service(NAME, listed=units, workers=units, files={units[0]: DAEMON}), random)


def logged(cluster: BootedCluster, word: str) -> list[tuple[int, str]]:
    """Return when and where each run began that has logged this word."""
    found = []
    for host in cluster.nodes:
        file = host.out / "invoices"
        lines = map(str.split, file.read_text().splitlines() if file.exists() else ())
        found += [(int(line[1]), host.name) for line in lines if len(line) == 2 and line[0] == word]
    return sorted(found)


def has_logged(cluster: BootedCluster, word: str, since: int) -> bool:
    return any(began >= since for began, _ in logged(cluster, word))


def next_due() -> int:
    """Return the next moment at which the job is due, with some seconds to prepare for it."""
    return (int(time.time() + 3) // PERIOD_S + 1) * PERIOD_S


def check(cluster: BootedCluster) -> None:
    """Raise Violation if a period has had two runs."""
    runs = logged(cluster, "began")
    counts = Counter(began // PERIOD_S for began, _ in runs)
    for period, count in counts.items():
        # A run that is caught up in the last moment may begin in the next period.
        is_late = period - 1 not in counts and period > min(counts)
        if count > 1 + is_late:
            twice = [run for run in runs if run[0] // PERIOD_S == period]
            raise Violation("acted twice", f"the job that was due at {period * PERIOD_S} began at {twice}")


class Episode:
    """One fault around the next moment at which the job is due."""

    def __init__(self, judge: Judge, service: Service) -> None:
        self._judge = judge
        self._cluster = judge.cluster
        self._owner = judge.owner(service)
        self._host = judge.cluster.node(self._owner)
        self._witness = others(self._owner)[0]
        self._due = next_due()

    def cut_before_due(self) -> None:
        """The owner's timer still fires."""
        self._judge.watch(self._due - 1 - time.time())
        with faults.cut_off(self._cluster, self._host):
            self._expect(may_be_interrupted=False)
        self._cluster.wait_for_member(self._owner)

    def power_off_before_due(self) -> None:
        """No node has the timer at that moment."""
        self._judge.watch(self._due - 1.5 - time.time())
        self._power_off(may_be_interrupted=time.time() > self._due - 1)

    def power_off_during_run(self) -> None:
        self._wait_for_run()
        self._power_off(may_be_interrupted=True)

    def drain_during_run(self) -> None:
        self._wait_for_run()
        self._judge.command(self._witness, f"totemctl node drain {self._owner}")
        self._judge.command(self._witness, f"totemctl node undrain {self._owner}")
        self._expect(may_be_interrupted=False)

    def stop_store_before_due(self) -> None:
        """The run cannot be committed in time."""
        self._judge.watch(self._due - 3 - time.time())
        with faults.units_stopped(self._host, "totemd-files"):
            self._judge.watch(self._due + 3 - time.time())
        self._expect(may_be_interrupted=False, nodes=NAMES)

    def kill_runner_during_run(self) -> None:
        """The next runner takes the run over."""
        self._wait_for_run()
        self._cluster.shell(self._owner, "systemctl kill --signal=KILL --kill-who=main totemd-services")
        self._expect(may_be_interrupted=False, nodes=NAMES)
        if self._is_named():
            raise Violation("false alarm", "health names a run that has outlasted its runner")

    def _power_off(self, *, may_be_interrupted: bool) -> None:
        with self._judge.excused(self._owner, boots=True), faults.powered_off(self._cluster, self._host):
            self._expect(may_be_interrupted=may_be_interrupted)
        self._cluster.wait_for_member(self._owner)

    def _has(self, word: str) -> bool:
        return has_logged(self._cluster, word, self._due)

    def _wait_for_run(self) -> None:
        self._judge.watch(self._due - time.time())
        self._judge.wait("not running", lambda: "" if self._has("began") else "the job does not begin")

    def _is_named(self) -> bool:
        text = self._cluster.shell(self._witness, "totemctl health --json", check=False)
        failing = [one for one in json.loads(text)["checks"] if one["result"] != "passed"]
        moments = (time.strftime("%F %T UTC", time.gmtime(self._due + late_s)) for late_s in range(RUN_S))
        return any(moment in json.dumps(failing) for moment in moments)

    def _expect(self, *, may_be_interrupted: bool, nodes: Sequence[str] = ()) -> None:
        """Require a complete run in this period, or a warning, unless the failover has taken all of the period."""
        self._judge.wait_running(nodes or others(self._owner), ask=self._witness)
        is_in_time = time.time() < self._due + PERIOD_S - 2 * RUN_S
        while is_in_time:
            check(self._cluster)
            if self._has("ended") or (may_be_interrupted and self._is_named()):
                break
            if time.time() > self._due + PERIOD_S - 1:
                raise Violation("lost run", f"no run has ended since {self._due}: {logged(self._cluster, 'began')}")
            self._judge.watch(0.5)
        # A repeat would follow the start of the timer at once.
        self._judge.watch(2)
        check(self._cluster)


EVENTS: dict[str, Callable[[Episode], None]] = {
    method.__name__.replace("_", "-"): method
    for method in (
        Episode.cut_before_due,
        Episode.power_off_during_run,
        Episode.drain_during_run,
        Episode.power_off_before_due,
        Episode.stop_store_before_due,
        Episode.kill_runner_during_run,
    )
}


def apply(judge: Judge, event: str, service: Service) -> None:
    """Apply an event, and wait until the cluster has recovered."""
    print(f"[{time.monotonic():.1f}] {event}: {service.name} (owner {judge.owner(service)})", flush=True)
    EVENTS[event](Episode(judge, service))
    judge.settle(ask=NAMES[0])
