"""Booted hosts in one subnet, what their administrator has asked for, and the judge that tries it from outside."""

import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from threading import Lock

from totemd_lab.booted import BootedCluster, Image
from totemd_lab.booted.cluster import SETTINGS
from totemd_lab.failover.management.workstation import CONSOLE_PORT, Workstation
from totemd_lab.judges.holders import Holders, Sample, two_copies
from totemd_lab.judges.services import PATIENCE_S, Kind, Violation
from totemd_lab.waiting import wait_until

HOSTS = [f"n{number}" for number in range(1, 8)]
PORTS = {"shop": 80, "wiki": 8080, "console": CONSOLE_PORT}
"""The possible services. The console is only an address."""

_SSH = """\
[Service]
RuntimeDirectory=sshd
ExecStartPre=sh -c 'echo HostKey /run/sshd/key >/etc/ssh/sshd_config; ssh-keygen -q -t ed25519 -N "" -f /run/sshd/key'
ExecStart=/usr/sbin/sshd -D
"""
_SERVER = """\
[Service]
ExecStartPre=sh -c 'echo >>/lab/out/starts-%N'
ExecStart=nginx -e stderr -c /lab/units/%N.conf
ExecStop=sleep 0.5
"""
_NGINX = """\
daemon off; master_process off; pid /run/{name}.pid; events {{}}
http {{ access_log off; server {{ listen {port}; return 200 {name}; }} }}
"""
_UNITS = {
    "ssh.service": _SSH,
    "multi-user.target.d/ssh.conf": "[Unit]\nWants=ssh.service\n",
    **{f"{name}.service": _SERVER for name in ("shop", "wiki")},
    **{f"{name}.conf": _NGINX.format(name=name, port=PORTS[name]) for name in ("shop", "wiki")},
}

Problem = tuple[Kind, str]


@dataclass
class Service:
    """Without a floating `address`, clients use that of the owner."""

    name: str
    address: str
    allow: tuple[str, ...] = ()
    started: bool = True

    @property
    def parts(self) -> set[str]:
        return {f"{self.name}.service", self.address} - {"console.service", ""}


class Site(BootedCluster):
    """Starts without hosts. The steps keep the attributes up to date, as a model of what was asked for."""

    def __init__(self, stack: ExitStack, image: Image, network: str) -> None:
        self._holders = Holders(stack, HOSTS, interval_s=0.1)
        super().__init__(image=image, settings=replace(SETTINGS, network=network))
        stack.enter_context(self)
        self.network = network
        self._sampling = Lock()
        self.workstation = Workstation(stack, self.bridge, network.format(99))
        self.members: list[str] = []
        self.nodeids: dict[str, int] = {}
        self.daemons: dict[str, int] = {}
        """The process of each daemon that must keep running."""
        self.witness = ""
        self.services: dict[str, Service] = {}
        self.drained: set[str] = set()
        self.closed: set[int] = set()
        """Those of PORTS that the firewall must close."""
        self.has_firewall = False
        self.has_console = False
        self.has_ids = False
        """Whether this version has the options and routes for ids of changes and for named nodes."""

    def note(self, text: str) -> None:
        print(f"[{time.monotonic():.1f}]   {text}", flush=True)

    def attempt(self, name: str, words: str, text_in: str = "") -> tuple[int, str]:
        """Run totemctl on a host, and return its exit status and output."""
        node = self.node(name)
        status, output = node.run(*node.script(f"totemctl {words}", text_in), timeout_s=60)
        if "Traceback (most recent" in output:
            raise Violation("command failed", f"{name}# totemctl {words}\n{output}")
        return status, output

    def ctl(self, name: str, words: str, text_in: str = "") -> str:
        """Run a command of totemctl that must succeed."""
        self.note(f"{name}# totemctl {words}")
        status, output = self.attempt(name, words, text_in)
        if status:
            raise Violation("command failed", f"{name}# totemctl {words}: status {status}\n{output}")
        return output

    def fresh_host(self, name: str = "") -> str:
        """Boot a host that has never run, and return its name."""
        name = name or next(each for each in HOSTS if all(node.name != each for node in self.nodes))
        return self.boot(HOSTS.index(name) + 1, 0, _UNITS, name=name).name

    def join(self, name: str) -> None:
        """Let a fresh host join."""
        self.ctl(name, "cluster join", self.ctl(self.members[0], "cluster invite"))
        self.shell(name, "systemctl enable totemd")
        self.members.append(name)
        self.admit(name)

    def admit(self, *names: str) -> None:
        """Wait until members that have just started work. From now on their daemons must keep running."""
        for name in names:
            self.node(name).wait_active("totemd")
            self.daemons[name] = self.node(name).main_pid("totemd.service")
        for name in names:
            if len(self.members) > 1:
                self.wait_for_member(name, self.members)
            self.ctl(name, "files wait --no-mount --timeout 150")
            if name not in self.nodeids:
                self.nodeids[name] = self.node(name).status()["nodeid"]
        for name in self.members if self.witness else ():
            self.wait_for_witness(name)

    def floating_address(self, service: str) -> str:
        return self.network.format(100 + list(PORTS).index(service))

    def import_authority(self) -> None:
        self.workstation.authority = self.ctl(self.members[0], "files get /totemd-web/authority.crt")

    def consoles(self) -> list[str]:
        """Return the addresses at which the console must answer. A floating one comes first."""
        if not self.has_console or CONSOLE_PORT in self.closed:
            return []
        floating = [self.services["console"].address] if "console" in self.services else []
        return floating + [self.node(name).address for name in self.daemons]

    def eligible(self, service: Service) -> list[str]:
        """Return the nodes that may run a service now."""
        return [name for name in self.daemons if name in (service.allow or HOSTS) and name not in self.drained]

    def _samples(self) -> list[Sample]:
        # Parallel requests are judged in threads.
        with self._sampling:
            return self._holders.samples()

    def owner(self, service: Service) -> str:
        """Return the host on which the kernel shows all parts of a service, or ""."""
        return next((name for name, held in self._samples()[-1].held.items() if held >= service.parts), "")

    def owned_by(self, name: str) -> list[Service]:
        return [service for service in self.services.values() if self.owner(service) == name]

    def is_majority(self, names: Iterable[str]) -> bool:
        """Return whether these nodes can go on without the others."""
        votes = len(set(names)) + bool(self.witness and self.node(self.witness).running())
        return 2 * votes > len(self.members) + bool(self.witness)

    def ssh_problems(self) -> Iterator[Problem]:
        for node in self.running():
            if not self.workstation.answers(node.address, 22, b"SSH-2.0"):
                yield "shut out", f"ssh does not answer on {node.name}"

    def console_problems(self, addresses: Iterable[str]) -> Iterator[Problem]:
        for address in addresses:
            try:
                if not (reply := self.workstation.request(address, "GET /status")).ok:
                    yield "shut out", f"the console at {address} answers {reply}"
            except OSError as error:
                yield "shut out", f"the console does not answer at {address}: {error!r}"

    def service_problems(self, service: Service) -> Iterator[Problem]:
        name, owner, port = service.name, self.owner(service), PORTS[service.name]
        if not service.started:
            if owner:
                yield "false status", f"{name} was stopped, but runs on {owner}"
        elif owner not in self.eligible(service):
            yield "not running", f"{name} runs on {owner or 'no node'}, not on one of {self.eligible(service)}"
        elif name == "console":
            yield from self.console_problems(self.consoles()[:1])
        else:
            address = service.address or self.node(owner).address
            answers = self.workstation.answers(address, port, name.encode(), b"GET / HTTP/1.0\r\n\r\n")
            if answers and port in self.closed:
                yield "false status", f"{name} answers, although the firewall closes its port"
            elif not answers and port not in self.closed:
                yield "not running", f"{name} does not answer at {address}"

    def _problems(self) -> Iterator[Problem]:
        for service in self.services.values():
            yield from self.service_problems(service)
        yield from self.console_problems(self.consoles())
        yield from self.ssh_problems()

    def check_safety(self) -> None:
        """Raise Violation for what no waiting can mend."""
        for name, pid in self.daemons.items():
            if not Path(f"/proc/{pid}").exists():
                raise Violation("wrong node", f"the daemon of {name} has ended, although nobody asked for that")
        for service in self.services.values():
            if twice := next(two_copies(self._samples(), service.parts), ""):
                raise Violation("two copies", twice)

    def expect_none(
        self, problems: Callable[[], Iterable[Problem]], timeout_s: float = PATIENCE_S, poll_s: float = 0.3
    ) -> None:
        """Wait until there are no problems. On timeout, raise Violation with the first."""
        first: Problem | None = None

        def is_clear() -> bool:
            nonlocal first
            first = next(iter(problems()), None)
            self.check_safety()
            return first is None

        wait_until(is_clear, timeout_s, poll_s)
        if first:
            raise Violation(*first)

    def settle(self) -> None:
        """Wait until ssh, the consoles and the services answer."""
        self.expect_none(self._problems)

    def takeover(self, service: Service, via: str) -> str:
        """Return what `service status` says about a takeover."""
        output = self.attempt(via, f"service status {service.name}")[1]
        return found[1] if (found := re.search(r"Takeover:? +(.*)", output)) else output

    def _starts(self, service: Service) -> int:
        if service.name != "console":
            files = (node.out / f"starts-{service.name}" for node in self.nodes)
            return sum(file.stat().st_size for file in files if file.exists())
        held = [{name for name in HOSTS if service.address in each.held[name]} for each in self._samples()]
        return sum(len(after - before) for before, after in pairwise(held))

    @contextmanager
    def starting(self, *services: Service) -> Iterator[None]:
        """The block must start each of these services exactly once, and no other. Then all must answer."""
        due = {name: self._starts(each) + (each in services) for name, each in self.services.items()}
        yield
        self.expect_none(
            lambda: [
                ("not running", f"{it.name} was not started") for it in services if self._starts(it) < due[it.name]
            ]
        )
        self.settle()
        for name, count in due.items():
            if surplus := self._starts(self.services[name]) - count:
                kind: Kind = "acted twice" if self.services[name] in services else "disturbed"
                raise Violation(kind, f"surplus starts of {name}: {surplus}")
