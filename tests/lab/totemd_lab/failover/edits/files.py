"""A file of services, the units that it can name, and the edits that an administrator makes to it."""

import json
from collections.abc import Callable
from random import Random

from totemd_lab.booted import NAMES, NETWORK

SERVERS = 12
PORT = 7000
PROXY = "systemctl is-active -q proxy"
"""Passes on every host. That unit belongs to no service."""

_LISTEN = (
    "perl -MIO::Socket::INET -e "
    "'$$s = IO::Socket::INET->new(LocalPort => {}, Listen => 16, ReuseAddr => 1); 1 while $$s->accept'"
)
UNITS = {
    **{f"server{n}.service": f"[Service]\nExecStart={_LISTEN.format(PORT + n)}\n" for n in range(SERVERS)},
    "proxy.service": "[Service]\nExecStart=sleep infinity\n",
    "ends.service": "[Service]\nExecStart=sleep 0.5\n",
    "crashes.service": "[Service]\nExecStart=sh -c 'sleep 0.5; exit 3'\n",
    "loops.service": "[Service]\nExecStart=sh -c 'sleep 0.5; exit 3'\nRestart=always\n",
}
PREPARE = """\
set -e
systemctl start proxy
echo true >/usr/local/bin/not-executable
echo '#!/bin/nosuchshell' >/usr/local/bin/no-interpreter
chmod +x /usr/local/bin/no-interpreter
"""
UNRUNNABLE = (
    "systemclt is-active -q proxy",
    "/usr/local/bin/not-executable",
    "/usr/local/bin/no-interpreter",
    "systemctl is-active proxy | gerp -x active",
    "sh -c 'pidoff sleep'",
    "systemctl is-active 'proxy",
)
SAYING_NO = ("systemctl is-active -q porxy", "pidoff sleep | grep -q .")


def address(number: int) -> str:
    return f"{NETWORK.format(100 + number)}/24"


class File:
    """The services by name, each with its settings as they are written."""

    def __init__(self) -> None:
        self.services: dict[str, dict] = {
            "db": {"unit": ["server0.service"], "address": [address(0)]},
            "app": {
                "unit": ["server1.service"],
                "after": ["db"],
                "check": f"tcp://{NETWORK.format(100)}:{PORT}",
            },
            "web": {"unit": ["server2.service"], "address": [address(1)], "check-command": "true"},
            "mail": {
                "unit": [f"server{SERVERS - 1}.service"],
                "address": [address(100), address(101)],
                "check": f"tcp://{NETWORK.format(200)}:{PORT + SERVERS - 1}",
                "startup-time": "5s",
            },
            "front": {"address": [address(2), address(3)], "follow": PROXY},
            "beside": {"address": [address(4)], "follow": "systemctl is-active -q server2"},
        }

    def __str__(self) -> str:
        lines = []
        for name, settings in self.services.items():
            lines.append(f"[service.{name}]")
            lines += [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
        return "\n".join(lines) + "\n"

    def parts(self, name: str) -> set[str]:
        """Return a service's units, and its addresses with their prefix lengths."""
        settings = self.services[name]
        return {*settings.get("unit", ()), *settings.get("address", ())}

    def all_parts(self) -> set[str]:
        return {part for name in self.services for part in self.parts(name)}

    def unused(self, random: Random, parts: list[str]) -> str:
        return random.choice([part for part in parts if part not in self.all_parts()])

    def unused_unit(self, random: Random) -> str:
        return self.unused(random, [f"server{number}.service" for number in range(3, SERVERS)])

    def unused_address(self, random: Random) -> str:
        return self.unused(random, [address(number) for number in range(5, 100)])

    def named(self, role: str) -> str:
        """Return the present name of one of the first services. A rename only adds to it."""
        return next(name for name in self.services if name.startswith(role))

    def of(self, role: str) -> dict:
        return self.services[self.named(role)]

    def rename(self, role: str) -> None:
        old = self.named(role)
        new = f"{role}2" if old == role else role
        self.services[new] = self.services.pop(old)
        for settings in self.services.values():
            if old in settings.get("after", ()):
                settings["after"] = [new]


Edit = Callable[[File, Random], object]


def _add_or_remove(file: File, random: Random) -> None:
    if file.services.pop("extra", None) is None:
        file.services["extra"] = {"unit": [file.unused_unit(random)], "address": [file.unused_address(random)]}


def _add_address(file: File, random: Random) -> None:
    addresses = file.of(random.choice(("db", "front")))["address"]
    addresses.insert(random.randrange(len(addresses) + 1), file.unused_address(random))


def _pass_address(file: File, _: Random) -> None:
    giver, taker = file.of("front"), file.of("beside")
    if address(3) not in giver["address"]:
        giver, taker = taker, giver
    giver["address"].remove(address(3))
    taker["address"].append(address(3))


def _other_check(file: File, random: Random) -> None:
    file.of("web")["check-command"] = f"systemctl is-active -q server2 # {random.randrange(1000)}"


def _other_follow(file: File, random: Random) -> None:
    file.of("front")["follow"] = f"{PROXY} && test $(hostname) != {random.choice(NAMES)}"


HARMLESS: dict[str, Edit] = {
    "add-or-remove": _add_or_remove,
    "add-address": _add_address,
    "pass-address": _pass_address,
    "rename": lambda file, random: file.rename(random.choice(("web", "front", "beside"))),
    "other-check": _other_check,
    "other-follow": _other_follow,
    "other-preference": lambda file, random: file.of("web").update(prefer=random.sample(NAMES, 2)),
}
"""These must end with status 0."""


def _set(role: str, key: str, *values: object) -> Edit:
    return lambda file, random: file.of(role).update({key: random.choice(values)})


def _passing_at_first(role: str, key: str) -> Edit:
    def edit(file: File, random: Random) -> None:
        # It passes in the trial, and in its first run after that.
        runs = f"/run/runs{random.randrange(10**9)}"
        file.of(role)[key] = f"echo >>{runs}; test $(wc -l <{runs}) -le 2"
        file.of(role)["startup-time"] = "3s"

    return edit


def _add_brief(file: File, random: Random) -> None:
    file.services["brief"] = {"unit": [random.choice(("ends.service", "crashes.service"))]}


def _replace_followed_unit(file: File, random: Random) -> None:
    file.of("web").update({"unit": [file.unused_unit(random)], "check-command": "true"})


def _replace_checked_address(file: File, random: Random) -> None:
    file.of("db")["address"] = [file.unused_address(random)]


def _drop_own_checked_address(file: File, _: Random) -> None:
    file.of("mail")["address"].remove(address(100))


def _rename_with_typo(file: File, random: Random) -> None:
    file.rename("front")
    file.of("front")["follow"] = random.choice(UNRUNNABLE + SAYING_NO)


def _pass_to_typo(file: File, random: Random) -> None:
    for role in ("front", "beside"):
        file.of(role)["address"] = [one for one in file.of(role)["address"] if one != address(3)]
    file.services["taker"] = {"address": [address(3)], "follow": random.choice(UNRUNNABLE + SAYING_NO)}


def _allow_elsewhere(file: File, random: Random) -> None:
    first, second = random.sample(NAMES, 2)
    file.of("web").update(allow=[first], prefer=[first])
    file.of("beside")["allow"] = [second]


MISTAKES: dict[str, Edit] = {
    "follow-unrunnable": _set("front", "follow", *UNRUNNABLE),
    "follow-says-no": _set("front", "follow", *SAYING_NO),
    "follow-bad-url": _set("front", "follow", "http://lcoalhost/", "htp://localhost/", "tcp://127.0.0.1:1"),
    "follow-fails-later": _passing_at_first("front", "follow"),
    "check-unrunnable": _set("web", "check-command", *UNRUNNABLE),
    "check-says-no": _set("web", "check-command", *SAYING_NO),
    "check-fails-later": _passing_at_first("web", "check-command"),
    "unit-misspelt": _set("web", "unit", ["sevrer2.service"], ""),
    "unit-ends": _set("db", "unit", ["ends.service"], ["crashes.service"], ["loops.service"]),
    "new-unit-ends": _add_brief,
    "followed-unit-replaced": _replace_followed_unit,
    "checked-address-replaced": _replace_checked_address,
    "own-checked-address-dropped": _drop_own_checked_address,
    "allow-elsewhere": _allow_elsewhere,
    "rename-with-typo": _rename_with_typo,
    "pass-to-typo": _pass_to_typo,
}
"""These would take something down."""

EDITS = HARMLESS | MISTAKES
