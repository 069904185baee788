"""Draws services: their unit files, what a user types to add them, and what the kernel shows while they run."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from totemd_lab.booted import NAMES
from totemd_lab.failover.debian import BOOT_MOUNT, FOREIGN, IPV4, IPV6

_HASTY = "--grace 2 --stop-timeout 1"


@dataclass
class Service:
    """A service as its author knows it. Nothing here comes from totemd."""

    name: str
    listed: list[str] = field(default_factory=list)
    """The units that the user names."""
    workers: list[str] = field(default_factory=list)
    """The units that always have processes on the owner, by their real names."""
    jobs: list[str] = field(default_factory=list)
    """The units that a timer, socket or path starts now and then."""
    mounts: list[str] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)
    sockets: list[str] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    enabled: list[str] = field(default_factory=list)
    running_on: tuple[str, ...] = ()
    """The hosts on which the units already run when the service is added."""
    options: str = ""

    @property
    def ips(self) -> set[str]:
        return {address.partition("/")[0] for address in self.addresses}

    @property
    def steady_parts(self) -> set[str]:
        """What the owner must always have."""
        return {*self.workers, *self.mounts, *self.ips}

    @property
    def parts(self) -> set[str]:
        """What only one host may have."""
        return {*self.steady_parts, *self.jobs}

    @property
    def scheduled(self) -> set[str]:
        """The jobs that a timer starts."""
        return {job for job in self.jobs if job.replace(".service", ".timer") in self.files}

    @property
    def is_hasty(self) -> bool:
        """Whether its deadline is too short for a restart of the runner on a busy machine."""
        return _HASTY in self.options

    @property
    def add_command(self) -> str:
        words = [*(f"--unit {unit}" for unit in self.listed), *(f"--address {each}" for each in self.addresses)]
        return f"totemctl service add {self.name} {' '.join(words)} {self.options}"


INSTALL = "[Install]\nWantedBy=multi-user.target\n"
WRAPPER = "[Service]\nType=oneshot\nExecStart=true\nRemainAfterExit=yes\n"
MOUNT = "[Mount]\nWhat=tmpfs\nType=tmpfs\n"
DAEMON = "[Service]\nExecStart=sleep infinity\n"

_PROCESSES = (
    DAEMON,
    "[Service]\nExecStart=sh -c 'setsid sleep infinity & exec sleep infinity'\n",
    "[Service]\nType=forking\nExecStart=sh -c 'sleep infinity &'\n",
    "[Service]\nExecStart=env --ignore-signal=TERM sleep infinity\n",
    f"{DAEMON}ExecStartPre=sleep 1\n",
)
_SETTINGS = (
    ("", "", "ExecStop=sleep 1", "ExecStop=sleep 3", "ExecStop=sleep infinity"),
    ("", "Restart=always", "Restart=on-failure"),
    ("", "", "KillMode=mixed", "KillMode=process", "KillMode=none"),
    ("", "", "PrivateTmp=yes", "User=nobody"),
)
_SHARED = (
    "Wants=network-online.target\nAfter=network-online.target",
    "Requires=dbus.service\nAfter=dbus.service",
    "Wants=agent.service",
    f"RequiresMountsFor={BOOT_MOUNT}",
)


def _daemon(random: Random) -> str:
    """Draw a unit that runs until it is stopped. A slow stop outlasts the stop timeout of its service."""
    lines = [random.choice(_PROCESSES) + "TimeoutStopSec=4", *map(random.choice, _SETTINGS)]
    return "\n".join([*filter(None, lines), "[Unit]", *random.sample(_SHARED, 2), ""])


def _list(random: Random, service: Service, unit: str, text: str) -> None:
    service.files[unit] = text + INSTALL
    service.listed.append(unit)
    if random.random() < 0.7:
        service.enabled.append(unit)


def _plain(random: Random, service: Service, stem: str) -> None:
    _list(random, service, f"{stem}.service", _daemon(random))
    service.workers.append(f"{stem}.service")


def _template(random: Random, service: Service, stem: str) -> None:
    service.files[f"{stem}@.service"] = _daemon(random)
    service.listed.append(f"{stem}@main.service")
    service.workers.append(f"{stem}@main.service")


def _alias(random: Random, service: Service, stem: str) -> None:
    real = f"{stem}-server.service"
    service.files[real] = f"{_daemon(random)}{INSTALL}Alias={stem}.service\n"
    service.enabled.append(real)
    service.listed.append(f"{stem}.service")
    service.workers.append(real)


def _wrapper(random: Random, service: Service, stem: str) -> None:
    members = [f"{stem}@{number}.service" for number in range(random.randint(1, 2))]
    _list(random, service, f"{stem}.service", f"{WRAPPER}[Unit]\nWants={' '.join(members)}\n")
    order = random.choice(("", f"Before={stem}.service\n"))
    service.files[f"{stem}@.service"] = f"{_daemon(random)}PartOf={stem}.service\n{order}"
    service.workers += members


def _dependency(random: Random, service: Service, stem: str) -> None:
    _plain(random, service, stem)
    helper = f"{stem}-helper.service"
    service.files[f"{stem}.service"] += f"[Unit]\n{random.choice(('Requires', 'BindsTo'))}={helper}\nAfter={helper}\n"
    service.files[helper] = _daemon(random)
    service.workers.append(helper)
    if random.random() < 0.5:
        service.files[helper] += _need_mount(random, service, stem)


def _announced(random: Random, service: Service, stem: str) -> None:
    """As Debian's unbound and bind9 are. The helper's stop command must not cost the service its failover."""
    _plain(random, service, stem)
    helper = f"{stem}-announce.service"
    service.files[f"{stem}.service"] += f"[Unit]\nWants={helper}\n"
    service.files[helper] = f"{WRAPPER}ExecStop=true\n[Unit]\nPartOf={stem}.service\nAfter={stem}.service\n"


def _need_mount(random: Random, service: Service, stem: str) -> str:
    service.files[f"srv-{stem}.mount"] = MOUNT
    service.mounts.append(f"/srv/{stem}")
    return random.choice(("[Service]\nWorkingDirectory", "[Unit]\nRequiresMountsFor")) + f"=/srv/{stem}\n"


def _mount(random: Random, service: Service, stem: str) -> None:
    _plain(random, service, stem)
    service.files[f"{stem}.service"] += _need_mount(random, service, stem)


def _listed_mount(random: Random, service: Service, stem: str) -> None:
    service.listed.append(f"srv-{stem}.mount")
    _mount(random, service, stem)


def _job(random: Random, service: Service, stem: str, settings: str) -> None:
    service.files[f"{stem}.service"] = f"[Service]\n{settings}\n"
    service.jobs.append(f"{stem}.service")
    if random.random() < 0.3:
        service.listed.append(f"{stem}.service")


def _timer(random: Random, service: Service, stem: str) -> None:
    _list(random, service, f"{stem}.timer", "[Timer]\nOnCalendar=*:*:0/2\nAccuracySec=100ms\n")
    _job(random, service, stem, "Type=oneshot\nExecStart=sleep 15")


def _socket(random: Random, service: Service, stem: str) -> None:
    _list(random, service, f"{stem}.socket", f"[Socket]\nListenStream=/run/{stem}.sock\n")
    service.sockets.append(f"/run/{stem}.sock")
    _job(random, service, stem, "StandardInput=socket\nExecStart=perl -e 'accept(CLIENT, STDIN); sleep 15'")


def _path(random: Random, service: Service, stem: str) -> None:
    _list(random, service, f"{stem}.path", "[Path]\nPathExists=/etc/hostname\n")
    _job(random, service, stem, "ExecStart=sleep 15")


SHAPES: dict[str, Callable[[Random, Service, str], None]] = {
    "plain": _plain,
    "template": _template,
    "alias": _alias,
    "wrapper": _wrapper,
    "dependency": _dependency,
    "announced": _announced,
    "mount": _mount,
    "listed-mount": _listed_mount,
    "timer": _timer,
    "socket": _socket,
    "path": _path,
}


def draw_service(random: Random, number: int, shapes: list[str]) -> Service:
    """Draw a service that combines `shapes`. Services with different numbers below 50 share nothing."""
    service = Service(f"s{number}")
    for shape in shapes:
        SHAPES[shape](random, service, f"{shape.replace('-', '')}{number}")
    for pattern, chance in ((f"{IPV4}/24", 0.8), (f"{IPV6}/64", 0.4), (f"{FOREIGN}/24", 0.4)):
        if random.random() < chance:
            service.addresses.append(pattern.format(50 + number))
    service.options = random.choice(("", _HASTY))
    if FOREIGN.format(50 + number) in service.ips:
        service.options += " --interface eth0"
    service.running_on = random.choice(((), (), (random.choice(NAMES),), NAMES))
    return service


def crowd(count: int, *, addresses: bool = False) -> list[Service]:
    """Return up to 100 services that prefer the first node, and take 10 s to stop."""
    return [
        Service(
            f"slow{number}",
            listed=[f"slow@{number}.service"],
            workers=[f"slow@{number}.service"],
            addresses=[f"{IPV4.format(100 + number)}/24"] if addresses else [],
            files={"slow@.service": f"{DAEMON}ExecStop=sleep 10\n"},
            options=f"--prefer {NAMES[0]}",
        )
        for number in range(count)
    ]


def extend(random: Random, service: Service) -> dict[str, str]:
    """Give one of a service's workers a further mount or member, and return the new unit files."""
    worker, stem = random.choice(service.workers), f"later{len(service.files)}{service.name}"
    if random.random() < 0.5:
        # A second WorkingDirectory= would replace the first, whose mount would then no longer be needed.
        text = _need_mount(random, service, stem).replace("[Service]\nWorkingDirectory=", "[Unit]\nRequiresMountsFor=")
    else:
        text = f"[Unit]\nWants={stem}.service\n"
        service.files[f"{stem}.service"] = f"{_daemon(random)}PartOf={worker}\n"
        service.workers.append(f"{stem}.service")
    service.files[f"{worker}.d/{stem}.conf"] = text
    return {name: text for name, text in service.files.items() if stem in name}
