"""A managed cluster of booted hosts under load, with the faults of administration and a check of its health."""

import json
import re
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any

from totemd_lab import faults
from totemd_lab.booted import NETWORK, WORK_TREE, BootedCluster, Image
from totemd_lab.disasters.advice import Step, steps_in
from totemd_lab.judges import clients
from totemd_lab.judges.holders import Holders, copies, two_copies
from totemd_lab.judges.writes import lost_writes, read_reports
from totemd_lab.waiting import wait_until

SERVICE = "app"
FLOATING_ADDRESS = NETWORK.format(100)
PARTS = {"app.service", FLOATING_ADDRESS}
SPARES_MAX = 5
CLONES = ("clone1", "clone2")
ADVICE_DEPTH_MAX = 4

_UNITS = {
    "app.service": """\
[Service]
ExecStart=sh -c 'echo $$(date +%%s%%N) $$TOTEMD_FENCING_TOKEN >>/lab/out/service-tokens; exec sleep infinity'
""",
    "writer.service": f"""\
[Service]
ExecStart={clients.COMMAND} write-and-lock
StandardOutput=append:/lab/out/writer
StandardError=journal
[Install]
WantedBy=multi-user.target
""",
}
_LEADS_ON = re.compile(r"totemctl (why|health|(cluster )?doctor|cluster witness status)")


def address_of(number: int) -> str:
    """Return the address that the host `n{number}` has at first."""
    return NETWORK.format(number)


class DisasterSite(BootedCluster):
    """The nodes n1, n2 ..., each with a writer, and the service "app", which starts on n1. `stack` removes them.

    The witness, if any, is the next host. `members` are the hosts that `assert_healthy` expects in the cluster.
    """

    def __init__(
        self,
        stack: ExitStack,
        nodes: int = 3,
        *,
        witness: bool = False,
        failure_timeout_s: float = 2,
        image: Image = WORK_TREE,
    ) -> None:
        self._disks = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-disks-")))
        self._disk_numbers = count()
        self._given_up: list[tuple[float, float]] = []
        self._unused = [f"n{number}" for number in range(nodes + 1, nodes + SPARES_MAX + 1)]
        self.members = [f"n{number}" for number in range(1, nodes + 1)]
        self.voteless: set[str] = set()
        self.roles: dict[str, str] = {}
        """The hosts that phrases in advice stand for, such as "the new host"."""
        names = [*self.members, *self._unused, *CLONES]
        self.holders = Holders(stack, names, interval_s=0.05)
        super().__init__(self.members, _UNITS, image=image)
        stack.enter_context(self)
        self.create_cluster(self.members, failure_timeout_s)
        self.witness = self._add_witness() if witness else ""
        self.shell("n1", f"totemctl files wait --no-mount && totemctl files mkdir {clients.DIRECTORY}")
        for name in self.members:
            self.shell(name, "systemctl enable --now writer")
        self.shell(
            "n1", f"totemctl service add {SERVICE} --unit app.service --address {FLOATING_ADDRESS}/24 --prefer n1"
        )
        self.wait("every node has written", lambda: all(self.writes(name) for name in self.members))
        for name in self.members if witness else ():
            self.wait_for_witness(name)

    def _add_witness(self) -> str:
        name = self.spare(writes=False)
        self.add_witness(name, via="n1")
        self.roles = {"the witness": name, "its host": name}
        return name

    def spare(self, *, writes: bool = True) -> str:
        """Boot a fresh host, and return its name. Advice for "the new host" goes to the latest one."""
        name = self._unused.pop(0)
        enabled = ["writer.service", "totemd.service"] if writes else []
        self.boot(int(name[1:]), 0, _UNITS, enabled)
        self.roles["(the|a|each) (new|fresh) host"] = name
        return name

    def join(self, name: str, via: str, invite_options: str = "") -> None:
        """Let a spare host join with a ticket from the member `via`, and add it to `members`."""
        self.shell(name, "totemctl cluster join", self.shell(via, f"totemctl cluster invite {invite_options}"))
        self.members.append(name)

    def copy_disk(self, name: str) -> Path:
        """Take a snapshot of a host's disk, for `roll_back` or `clone`. The host may be on or off."""
        archive = self._disks / f"{name}-{next(self._disk_numbers)}.tar"
        self.node(name).copy_disk(archive)
        return archive

    def roll_back(self, name: str, disk: Path) -> None:
        """Cut a host's power and give it the disk `disk`. It stays off."""
        if self.node(name).running():
            faults.power_off(self, self.node(name))
        self.node(name).restore_disk(disk)

    def clone(self, disk: Path, number: int) -> str:
        """Boot a further host from `disk` at `address_of(number)`, which may be in use. Return its name."""
        name = next(name for name in CLONES if all(node.name != name for node in self.nodes))
        self.boot(number, 0, _UNITS, name=name, disk=disk)
        return name

    def advice(self, name: str, command: str = "totemctl why", *, only: str = "", saying: str = "") -> list[Step]:
        """Run `command` on a host until it prints advice, and return the steps.

        The output must match the regular expression `saying`. Only the commands that match `only` are returned.
        """
        output, steps = "", []

        def advises() -> bool:
            nonlocal output, steps
            output = self.shell(name, command, check=False)
            steps = [step for step in self.steps_in(name, output) if re.search(only, step.command)]
            return bool(steps and re.search(saying, output))

        found = wait_until(advises, 20, 1)
        print(f"{name}# {command}\n{output}")
        assert found, f"no advice with {only!r} that says {saying!r}:\n{name}# {command}\n{output}"
        return steps

    def steps_in(self, name: str, output: str) -> list[Step]:
        """Return the steps in a text that the host `name` has printed."""
        return steps_in(output, name, [member for member in self.members if self.node(member).running()], self.roles)

    def follow(self, steps: Iterable[Step], depth: int = ADVICE_DEPTH_MAX, **values: str) -> str:
        """Type the commands, and return their output. `values` fill in placeholders: ADDRESS="10.78.0.7".

        If a command fails, asks for --yes or is itself a diagnosis, its own advice is followed in turn. A `join` is
        given the ticket of the preceding `invite`.
        """
        assert depth > 0, f"the advice goes on and on: {steps}"
        outputs, ticket = "", ""
        for name, template in steps:
            command = re.sub(r"\b[A-Z][A-Z_]+\b", lambda word: values.get(word[0], word[0]), template)
            host = self.node(name)
            status, output = host.run(*host.script(command, ticket if " join" in command else ""), timeout_s=60)
            print(f"{name}# {command}\n{output}")
            assert "Traceback" not in output, output
            outputs += output
            further = [step for step in self.steps_in(name, output) if step != (name, template)]
            if " invite" in command and not status:
                ticket = output
            elif "--yes" in output and "--yes" not in command and not _LEADS_ON.match(command):
                confirmed = [step for step in further if "--yes" in step.command] or [Step(name, f"{command} --yes")]
                outputs += self.follow(confirmed[-1:], depth - 1, **values)
            elif status or _LEADS_ON.match(command):
                assert further or not status, f"the advice leads nowhere:\n{name}# {command}\n{output}"
                outputs += self.follow(further, depth - 1, **values) if further else ""
        return outputs

    def writes(self, name: str, since: float = 0) -> list[tuple[float, str]]:
        """Return the monotonic time and the file name of each write that was acknowledged on a host after `since`."""
        return [(at, values[0]) for at, *values in self._reports(name, "write", since)]

    def _reports(self, name: str, kind: str, since: float = 0) -> list[list[Any]]:
        reports = read_reports(self.node(name).out / "writer", since)
        return [[at, *values] for at, found, *values in reports if found == kind]

    def give_up_writes(self, since: float) -> None:
        """Allow the loss of the writes that were acknowledged between the monotonic time `since` and now."""
        self._given_up.append((since, time.monotonic()))

    def owners(self) -> list[str]:
        """Return the hosts that now have the service's unit or its address."""
        return list(copies(self.holders.samples()[-1], PARTS))

    def assert_healthy(self, members: Sequence[str] = (), timeout_s: float = 40) -> None:
        """Wait until the cluster of `members` (default: `self.members`) works, then call `assert_safe`."""
        self.members = list(members or self.members)
        began, problem = time.monotonic(), ""

        def works() -> bool:
            nonlocal problem
            self._assert_one_copy()
            problem = self._problem(began)
            return not problem

        if not wait_until(works, timeout_s, 1):
            print(*(f"--- {host.name}\n{host.journal()[-4000:]}" for host in self.running()), sep="\n")
            raise AssertionError(problem + "".join(self._diagnosis(name) for name in self.members))
        self.assert_safe()
        acknowledged = [write for host in self.nodes for write in self.writes(host.name)]
        kept = {file for at, file in acknowledged if not any(start <= at <= end for start, end in self._given_up)}
        for name in self.members:
            stored = self.shell(name, f"totemctl files ls --consistent {clients.DIRECTORY}").split()
            assert not (lost := list(lost_writes(name, kept, stored))), lost

    def _diagnosis(self, name: str) -> str:
        return f"\n{name}# totemctl why\n{self.shell(name, 'totemctl why', check=False)}"

    def _problem(self, since: float) -> str:
        """Return what does not work yet, or "". The cheap checks come first."""
        if idle := [name for name in self.members if not self.writes(name, since)]:
            return f"no write is acknowledged on {idle}"
        if not any(self._reports(name, "token", since) for name in self.members):
            return "no lock is granted"
        held = self.holders.samples()[-1].held
        if not any(held[name] >= PARTS for name in self.members):
            return f"the service runs on no member, but on {self.owners()}"
        for name in self.members:
            status, output = self.node(name).run("totemctl", "health", "--timeout", "10")
            # Health is right to warn that two voters without a witness have no takeover.
            is_pair = len(set(self.members) - self.voteless) == 2 and status == 1
            if status and not (is_pair and output.count("\nWARNING ") == output.count("add a witness or a third") > 0):
                return f"{name}# totemctl health\n{output}"
        ring = json.loads(self.shell(self.members[0], "totemctl status --json"))["members"]
        return "" if len(ring) == len(self.members) else f"the ring is {ring}, not {self.members}"

    def assert_safe(self) -> None:
        """Assert that the service never ran twice, and that no fencing token went backwards, on any host."""
        self._assert_one_copy()
        grants = [grant for host in self.nodes for grant in self._reports(host.name, "token")]
        for _, asked, token in grants:
            earlier = max((other for at, _, other in grants if at < asked), default=0)
            assert token > earlier, f"the lock's token went from {earlier} to {token} at {asked:.1f}"
        files = [host.out / "service-tokens" for host in self.nodes]
        starts = sorted(line.split() for file in files if file.exists() for line in file.read_text().splitlines())
        tokens = [int(token) for _, token in starts]
        assert tokens == sorted(tokens), f"the service's tokens went backwards: {tokens}"

    def _assert_one_copy(self) -> None:
        assert not (twice := next(two_copies(self.holders.samples(), PARTS), "")), f"the service ran twice {twice}"
