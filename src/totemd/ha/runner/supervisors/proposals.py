"""Reads which containers and guests a unit may start. This only proposes: see `confirmation`."""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from totemd.documents import InvalidDocument
from totemd.errors import OperatorError
from totemd.ha.agents import resource as agents
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName
from totemd.ha.core.model.templates import Payload, instance_of
from totemd.ha.runner import escapes
from totemd.ha.runner.supervisors.commands import Command, Files, assignments, unfold
from totemd.ha.runner.supervisors.compose import Composition, Question
from totemd.ha.runner.units import Unit

NAME_IT: Final = "name what it starts with --payload KIND:NAME"
_UNNAMED: Final = "its container has no name: put --name right after `run`"
_OTHER_INSTANCE: Final = "it does not use this host's system-wide {}: run it as root, with the default connection"
_EARLY: Final = f"what ExecStartPre= or ExecStartPost= starts may be the host's: start it in ExecStart=, or {NAME_IT}"
_LOCAL: Final = ("", "default", "unix:///run/docker.sock", "unix:///var/run/docker.sock", "qemu:///system")
_SWITCHES: Final = re.compile(
    r"-[aditqDPV]+|--(no-.*|attach|detach|interactive|tty|rmi?|init|privileged|publish-all|read-only(-tmpfs)?|replace"
    r"|quiet(-pull)?|rootfs|sig-proxy|env-host|oom-kill-disable|debug|verbose|remote|syslog|compatibility|build|wait"
    r"|remove-orphans|force-(recreate|boot)|always-recreate-deps|renew-anon-volumes|abort-on-.*|console|paused"
    r"|autodestroy|bypass-cache|validate|reset-nvram|dry-run|tls|tlsverify)|-r"
)
"""The options that take no value."""

_PROGRAMS: Final = {
    "docker": PayloadKind.DOCKER,
    "docker-compose": PayloadKind.DOCKER,
    "podman": PayloadKind.PODMAN,
    "podman-compose": PayloadKind.PODMAN,
    "virsh": PayloadKind.LIBVIRT,
}
_ADDRESS_VARIABLES: Final = {
    PayloadKind.DOCKER: ("DOCKER_HOST", "DOCKER_CONTEXT"),
    PayloadKind.PODMAN: ("CONTAINER_HOST", "CONTAINER_CONNECTION"),
    PayloadKind.LIBVIRT: ("LIBVIRT_DEFAULT_URI", "VIRSH_DEFAULT_CONNECT_URI"),
}


class Proposal:
    """What one unit seems to ask other supervisors to run."""

    def __init__(self, unit: Unit) -> None:
        self._unit = unit
        self.is_read = False
        self._names: dict[PayloadName, bool] = {}
        """Each with whether it may have a restart policy or autostart."""
        self.compositions: list[Composition] = []
        self._unreachable: list[Composition] = []
        """Those of a rootless or remote engine."""
        self.named: set[PayloadName] = set()
        """What the parameters of a resource agent name. That is no guess."""
        self.doubts: list[str] = []
        """Why a part of the payload cannot be observed, and what to change."""
        self._why_returning = ""
        self.has_unnamed = False
        """Whether each start creates another container with a restart policy."""
        self.files = Files()
        self.does_more = False
        """Whether the unit also runs programs other than the supervisors' clients."""

    def holds_for(self, unit: Unit) -> bool:
        """Return whether `propose` would give the same result again. May block."""
        # An agent's parameters are in the store, and have no stamp.
        if unit is not self._unit or unit.payload is Payload.FOREIGN:
            return False
        return not (self.files.have_changed() or any(one.files.have_changed() for one in self.questions))

    @property
    def questions(self) -> list[Composition]:
        return [*self.compositions, *self._unreachable]

    @property
    def names(self) -> set[PayloadName]:
        names = set(self._names)
        for one in self.compositions:
            if one.project:
                names.update(PayloadName(PayloadKind.COMPOSE, one.project, service) for service in one.services)
        return names

    @property
    def missing(self) -> list[str]:
        """The files that could not be read."""
        return [*self.files.missing, *(path for one in self.questions for path in one.files.missing)]

    @property
    def is_complete(self) -> bool:
        """Whether the reading has found something, and has had all files and answers."""
        has_answers = all(one.services for one in self.compositions)
        return bool(self._names or self.compositions or self.named) and has_answers and not self.missing

    @property
    def why_returning(self) -> str:
        """The doubt about a container or guest that no guard can keep from starting at a boot."""
        if any(one.returning or one.failure for one in self._unreachable):
            return _OTHER_INSTANCE.format("engine")
        return self._why_returning

    @property
    def gravest_doubt(self) -> str:
        return self.why_returning or next(iter(self.doubts), "")

    @property
    def is_opaque(self) -> bool:
        """Whether the unit seems to use docker, podman or libvirt, but does not tell for what."""
        unit = self._unit
        uses_engine = _is_engine(unit.handover or "") or (unit.remains and _needs_supervisor(unit))
        return uses_engine and self.is_empty

    @property
    def is_empty(self) -> bool:
        """Whether nothing tells what the unit starts."""
        return not (self._names or self.compositions or self.doubts)

    def may_return_beside(self, confirmed: Collection[PayloadName]) -> bool:
        """Return whether the unit may start something else, with a restart policy or autostart."""
        if any(returns and name not in confirmed for name, returns in self._names.items()):
            return True
        for one in self.compositions:
            project = one.project or one.likely_project
            known = {name.service for name in confirmed if name.name == project}
            if one.returning - known or not one.services:
                return True
        return False

    def add(self, command: Command) -> None:
        if command.program not in _PROGRAMS:
            self.does_more = True
            cause = escapes.predict(self._unit, [" ".join(command.words)])
            if cause and not _is_engine(cause):
                self.doubts.append(f"{cause}: run the payload inside the unit")
            return
        kind = _PROGRAMS[command.program]
        words = _Options(command.words[1:]).operands
        is_reachable = _is_system_wide(kind, command, is_root=self._unit.is_root)
        if command.program.endswith("-compose") or words[:1] == ["compose"]:
            self._add_compose(kind, command, is_reachable=is_reachable)
            return
        if words[:1] == ["container"]:
            words = words[1:]
        is_run = words[:1] == ["run"]
        returns = _has_restart_policy(words) or not is_run
        names = _guests(words, command, self.files) if kind is PayloadKind.LIBVIRT else _containers(words)
        if is_run and names == [""]:
            self._doubt(_UNNAMED, returns=returns)
            self.has_unnamed |= returns
        elif not is_reachable and (names or not {"start", "play"}.isdisjoint(words)):
            self._doubt(_OTHER_INSTANCE.format(kind), returns=returns)
        else:
            for name in names:
                with suppress(InvalidDocument):
                    self._names[PayloadName.parse(f"{kind}:{name}")] = returns

    def _add_compose(self, kind: PayloadKind, command: Command, *, is_reachable: bool) -> None:
        question = _question(command, self._unit)
        if question is None:
            return
        if is_reachable:
            self.compositions.append(Composition(question))
        else:
            self._unreachable.append(Composition(question))
            self.doubts.append(_OTHER_INSTANCE.format(kind))

    def _doubt(self, text: str, *, returns: bool) -> None:
        self.doubts.append(text)
        if returns:
            self._why_returning = text

    def add_helpers(self, commands: Sequence[Command]) -> None:
        """Take the commands of ExecStartPre= and ExecStartPost=, which usually start only prerequisites."""
        if not (self._names or self.compositions) and escapes.stops_through_supervisor(self._unit):
            for command in commands:
                self.add(command)
            return
        early = Proposal(self._unit)
        for command in commands:
            early.add(command)
        self.does_more |= early.does_more
        self.doubts += early.doubts
        self._why_returning = self._why_returning or early._why_returning
        self.has_unnamed |= early.has_unnamed
        if early.compositions or early._names.keys() - self._names.keys():
            self.doubts.append(_EARLY)

    def forget_answers(self) -> None:
        for one in self.compositions:
            one.is_doubted = True

    def keep_answers(self, earlier: "Proposal") -> None:
        """Take over what compose has said, unless its files have changed."""
        answered = {one.question: one for one in earlier.questions if one.services and not one.files.have_changed()}
        self.compositions = [answered.get(one.question, one) for one in self.compositions]
        self._unreachable = [answered.get(one.question, one) for one in self._unreachable]


class _Options:
    """The options that precede a command's first operand."""

    def __init__(self, words: Sequence[str], with_value: Collection[str] = ()) -> None:
        self._given: list[tuple[str, str]] = []
        self.operands = list(words)
        while self.operands and self.operands[0].startswith("-"):
            name, equals, value = self.operands.pop(0).partition("=")
            is_switch = _SWITCHES.fullmatch(name) and name not in with_value
            if not is_switch and re.match(r"-\w.", name):
                value = name[2:] + equals + value
                name = name[:2]
            elif not (is_switch or equals or name == "--") and self.operands and not self.operands[0].startswith("-"):
                value = self.operands.pop(0)
            self._given.append((name, value))

    def all(self, *names: str) -> list[str]:
        return [value for name, value in self._given if name in names]

    def last(self, *names: str) -> str:
        return next(reversed(self.all(*names)), "")


def may_hand_over(unit: Unit) -> bool:
    """Return whether a unit is worth reading."""
    names_tool = any(escapes.SUPERVISOR_CLIENT.search(" ".join(words)) for words in (*unit.starts, *unit.helpers))
    # A script on the service's disk shows what it does only once that is mounted.
    is_suspect = names_tool or unit.needs_stop_command or _needs_supervisor(unit)
    return bool(unit.handover or (is_suspect and not unit.payload))


def _needs_supervisor(unit: Unit) -> bool:
    return not {"docker.service", "libvirtd.service"}.isdisjoint((*unit.pulls, *unit.after))


def _is_engine(cause: str) -> bool:
    return bool(re.search("docker|podman|virsh", cause))


def propose(unit: Unit) -> Proposal:
    """Read a unit's commands and the files that they name. May block, and raises OSError."""
    proposal = Proposal(unit)
    proposal.is_read = True
    if unit.payload is Payload.FOREIGN:
        for command in _agent_commands(unit, proposal.files):
            proposal.add(command)
        if not proposal.compositions:
            proposal.named = proposal.names
        return proposal
    environment = assignments(unit.environment)
    for path, is_optional in unit.environment_files:
        environment |= proposal.files.variables(path, optional=is_optional)

    def unfolded(lines: Iterable[Sequence[str]]) -> Iterator[Command]:
        for words in lines:
            yield from unfold(Command(words, unit.directory, environment, unit.is_root), proposal.files)

    for command in unfolded(unit.starts):
        proposal.add(command)
    # A container that is removed at its end has done its job before the unit's start is over.
    proposal.add_helpers([command for command in unfolded(unit.helpers) if not _is_brief(command)])
    if unit.handover and not (_is_engine(unit.handover) or proposal.is_complete or proposal.doubts or proposal.missing):
        proposal.doubts.append(f"{unit.handover}: run the payload inside the unit")
    return proposal


def _is_brief(command: Command) -> bool:
    is_detached = any(re.fullmatch(r"-[it]*d[it]*|--detach(=true)?", word) for word in command.words)
    return "--rm" in command.words and not is_detached


def _agent_commands(unit: Unit, files: Files) -> list[Command]:
    """Return a command that starts the same as an agent does. Other agents' own monitors observe their payload."""
    instance = instance_of(unit.name)
    assert instance
    try:
        resource = agents.read(instance.name)
    except OperatorError:
        files.missing.append(agents.path_of(instance.name))
        return []
    values = resource.values
    kind = resource.agent.removeprefix("heartbeat:")
    if kind == "VirtualDomain":
        words = ["virsh", f"--connect={values.get('hypervisor', '')}", "create", values.get("config", "")]
    elif kind in ("docker", "podman"):
        words = [kind, "start", values.get("name", resource.name)]
    elif kind == "docker-compose":
        words = [kind, f"--file={values.get('ymlfile', 'docker-compose.yml')}", "up"]
    else:
        return []
    return [Command(words, values.get("dirpath", "/"), {})]


def _has_restart_policy(words: Sequence[str]) -> bool:
    # Not by `_Options`, which would end at a variable that stands for options.
    return bool(re.search(r"\0--restart[=\0](?!no\0)", "\0".join(words)))


def _is_system_wide(kind: PayloadKind, command: Command, *, is_root: bool) -> bool:
    options = _Options(command.words[1:])
    addresses = options.all("-H", "--host", "-c", "--context", "--connect", "--connection", "--url", "--root")
    addresses += (command.environment.get(name, "") for name in _ADDRESS_VARIABLES[kind])
    has_own_instance = not is_root and kind is not PayloadKind.DOCKER and not any(addresses)
    return not has_own_instance and all(address in _LOCAL for address in addresses)


def _containers(words: Sequence[str]) -> list[str]:
    """Return the names of the containers that a command starts, or "" for one without a name."""
    verb = next(iter(words), "")
    if verb == "start":
        return _Options(words[1:]).operands
    if verb != "run":
        return []
    options = _Options(words[1:], with_value=("-a", "--attach"))
    if options.last("--cgroups") in ("split", "disabled") and not _has_restart_policy(words):
        return []
    return [options.last("--name")]


def _guests(words: Sequence[str], command: Command, files: Files) -> list[str]:
    verb = next(iter(words), "")
    if verb not in ("start", "create"):
        return []
    options = _Options(words[1:])
    subject = options.last("--domain", "--file") or next(iter(options.operands), "")
    if verb == "create":
        text = re.sub(r"(?s)<!--.*?-->", "", files.read(command.path(subject)))
        return re.findall(r"<name>([^<]+)</name>", text)[:1]
    return [subject]


def _question(command: Command, unit: Unit) -> Question | None:
    """Return what to ask compose about a command, or None if that starts nothing or cannot be repeated."""
    words = command.words[1:]
    if not command.program.endswith("-compose"):
        words = _Options(words).operands[1:]
    options = _Options(words)
    if options.operands[:1] not in (["up"], ["start"]):
        return None
    verb, *arguments = options.operands
    call = tuple(command.words[: -len(options.operands)])
    is_known = "$" not in "".join((*call, *arguments, command.directory))
    if not is_known or not (unit.is_root or unit.user):
        return None
    variables = {name: value for name, value in command.environment.items() if name.isidentifier() and "$" not in value}
    if not unit.is_root:
        # The runner reads as root, and a script could name a file that its user may not read.
        given = assignments(unit.environment).keys()
        variables = {name: value for name, value in variables.items() if name in given or name.startswith("COMPOSE_")}
    paths = options.all("-f", "--file", "--env-file") + variables.get("COMPOSE_FILE", "").split(":")
    files = options.all("-f", "--file") or variables.get("COMPOSE_FILE", "").split(":")
    directory = options.last("--project-directory") or (files[0] and os.path.dirname(command.path(files[0])))
    variables_path = options.last("--env-file")
    return Question(
        call,
        command.directory,
        tuple(variables.items()),
        unit.account,
        tuple(map(command.path, filter(None, paths))),
        (*options.all("--profile"), *variables.get("COMPOSE_PROFILES", "").split(",")),
        tuple(_services(arguments)),
        has_dependencies=verb == "up" and "--no-deps" not in arguments,
        project=options.last("-p", "--project-name") or variables.get("COMPOSE_PROJECT_NAME", ""),
        project_directory=directory and command.path(directory),
        variables_path=variables_path and command.path(variables_path),
    )


def _services(words: Sequence[str]) -> list[str]:
    services = []
    while operands := _Options(words, with_value=("-t", "--attach")).operands:
        services.append(operands[0])
        words = operands[1:]
    return services
