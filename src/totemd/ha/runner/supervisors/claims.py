"""Works out which containers and guests belong to a unit.

A claim that is too wide stops other people's containers, so whatever is not certain becomes a doubt instead.
"""

import json
import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from totemd.errors import OperatorError
from totemd.ha.agents import resource as agents
from totemd.ha.core.model.templates import Payload, instance_of
from totemd.ha.runner import escapes
from totemd.ha.runner.supervisors.commands import Command, Files, assignments, unfold
from totemd.ha.runner.units import Unit

_UNNAMED: Final = "its container has no name: put --name right after `run`"
_CALL_DIRECTLY: Final = "call docker, podman or virsh directly in ExecStart=, with fixed names"
_OTHER_INSTANCE: Final = "it does not use this host's system-wide {}: run it as root, with the default connection"
_COMPOSE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_LOCAL: Final = ("", "default", "unix:///run/docker.sock", "unix:///var/run/docker.sock", "qemu:///system")
_SWITCHES: Final = re.compile(
    r"-[aditqDPV]+|--(no-.*|attach|detach|interactive|tty|rmi?|init|privileged|publish-all|read-only(-tmpfs)?|replace"
    r"|quiet(-pull)?|rootfs|sig-proxy|env-host|oom-kill-disable|debug|verbose|remote|syslog|compatibility|build|wait"
    r"|remove-orphans|force-(recreate|boot)|always-recreate-deps|renew-anon-volumes|abort-on-.*|console|paused"
    r"|autodestroy|bypass-cache|validate|reset-nvram)|-r"
)
"""The options that take no value."""

GENERATED_NAME: Final = '"Name":"/[a-z]+_[a-z]+[0-9]?"'
_RESTART_POLICY: Final = r'"RestartPolicy":\{"Name":"(always|unless-stopped|on-failure)"|"--restart(=|",")(?!no")'
_COMPOSE_POLICY: Final = re.compile(r"""(?m)^[^#\n]*\b(restart(_policy)?|extends|include)["']? *:(?! *["']?no\b)""")
"""A restart policy, or a reference to another file that may have one."""
_MARK: Final = ("^unnamed$",)


class Supervisor(StrEnum):
    """The values are those of guard.sh."""

    DOCKER = "docker"
    PODMAN = "podman"
    LIBVIRT = "libvirt"


_PROGRAMS: Final = {
    "docker": Supervisor.DOCKER,
    "docker-compose": Supervisor.DOCKER,
    "podman": Supervisor.PODMAN,
    "podman-compose": Supervisor.PODMAN,
    "virsh": Supervisor.LIBVIRT,
}
_ADDRESS_VARIABLES: Final = {
    Supervisor.DOCKER: ("DOCKER_HOST", "DOCKER_CONTEXT"),
    Supervisor.PODMAN: ("CONTAINER_HOST", "CONTAINER_CONNECTION"),
    Supervisor.LIBVIRT: ("LIBVIRT_DEFAULT_URI", "VIRSH_DEFAULT_CONNECT_URI"),
}


class Claim(NamedTuple):
    """Selects containers or guests by their description, which has the form of docker's state files."""

    supervisor: Supervisor
    patterns: tuple[str, ...]
    """They must all match. Those that are installed mean the same to Python and to `grep -E`."""

    @property
    def is_mark(self) -> bool:
        """See `unnamed_mark`."""
        return self.patterns == _MARK

    def covers(self, supervisor: Supervisor, description: str) -> bool:
        return supervisor is self.supervisor and all(re.search(pattern, description) for pattern in self.patterns)


def unnamed_mark(supervisor: Supervisor) -> Claim:
    """Return a claim that covers nothing. It records, beyond an edit, that a unit may have left unnamed containers."""
    return Claim(supervisor, _MARK)


def any_unnamed(supervisor: Supervisor, *patterns: str) -> Claim:
    """Select the containers that have a restart policy but no name, whoever has created them."""
    return Claim(supervisor, (GENERATED_NAME, _RESTART_POLICY, *patterns))


class Analysis:
    """What one unit asks other supervisors to run."""

    def __init__(self, unit: Unit) -> None:
        self._unit = unit
        self.claims: set[Claim] = set()
        self.doubts: list[str] = []
        """Why a part of the payload is not claimed, and what to change."""
        self.why_returning = ""
        """The doubt about a container or guest that a boot may start again."""
        self.why_suspected = ""
        """The doubt about one that may have a restart policy or autostart from elsewhere than the command line."""
        self.lookalikes: set[Claim] = set()
        """What its unnamed containers look like. Never installed: they fit others' too, and may quote a password."""
        self.files = Files()
        self.does_more = False
        """Whether the unit also runs programs other than the supervisors' clients."""

    def holds_for(self, unit: Unit) -> bool:
        """Return whether `analyse` would give the same result again. May block."""
        # An agent's parameters are in the store, and have no stamp.
        return unit is self._unit and unit.payload is not Payload.FOREIGN and not self.files.have_changed()

    @property
    def gravest_doubt(self) -> str:
        return self.why_returning or next(iter(self.doubts), "")


class _Doubt(Exception):
    pass


class _Unnamed(_Doubt):
    pass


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
    """Return whether a unit is worth analysing."""
    names_tool = any(escapes.SUPERVISOR_CLIENT.search(" ".join(words)) for words in (*unit.starts, *unit.helpers))
    # A script on the service's disk shows what it does only once that is mounted.
    is_suspect = names_tool or unit.needs_stop_command or _needs_supervisor(unit)
    return bool(unit.handover or (is_suspect and not unit.payload))


def _needs_supervisor(unit: Unit) -> bool:
    return not {"docker.service", "libvirtd.service"}.isdisjoint((*unit.pulls, *unit.after))


def analyse(unit: Unit) -> Analysis:
    """Read a unit's commands and the files that they name. May block, and raises OSError."""
    analysis = Analysis(unit)
    if unit.payload is Payload.FOREIGN:
        _add_commands(analysis, unit, _agent_commands(unit, analysis.files))
        return analysis
    environment = assignments(unit.environment)
    for path, is_optional in unit.environment_files:
        environment |= analysis.files.variables(path, optional=is_optional)

    def unfolded(lines: Iterable[Sequence[str]]) -> Iterable[Command]:
        for words in lines:
            yield from unfold(Command(words, unit.directory, environment, not unit.is_template), analysis.files)

    _add_commands(analysis, unit, unfolded(unit.starts))
    helpers = Analysis(unit)
    # A container that is removed at its end has done its job before the unit's start is over.
    lasting = (command for command in unfolded(unit.helpers) if not _is_brief(command))
    _add_commands(helpers, unit, lasting)
    analysis.files.stamps = helpers.files.stamps | analysis.files.stamps
    analysis.does_more |= helpers.does_more
    analysis.doubts += helpers.doubts
    analysis.why_returning = analysis.why_returning or helpers.why_returning
    analysis.lookalikes |= helpers.lookalikes
    if not analysis.claims and escapes.stops_through_supervisor(unit):
        analysis.claims = helpers.claims
        analysis.why_suspected = analysis.why_suspected or helpers.why_suspected
        analysis.files.missing += helpers.files.missing
    elif helpers.claims - analysis.claims:
        analysis.doubts.append("what ExecStartPre= or ExecStartPost= starts may be the host's: start it in ExecStart=")
    # A file on the service's disk may resolve the doubt once that is mounted.
    if not any(map(_is_known, analysis.files.missing)):
        analysis.why_returning = analysis.why_returning or analysis.why_suspected
    is_unexplained = not (analysis.claims or analysis.doubts or analysis.files.missing)
    if is_unexplained and (unit.handover or (unit.remains and _needs_supervisor(unit))):
        analysis.doubts.append(_unknown_tool(unit.handover or "it depends on docker or libvirt"))
    return analysis


def _is_brief(command: Command) -> bool:
    is_detached = any(re.fullmatch(r"-[it]*d[it]*|--detach(=true)?", word) for word in command.words)
    return "--rm" in command.words and not is_detached


def _unknown_tool(cause: str) -> str:
    if re.search("docker|podman|virsh", cause):
        return f"{cause}, but names no container or guest to start: {_CALL_DIRECTLY}"
    return f"{cause}: run the payload inside the unit"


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


def _add_commands(analysis: Analysis, unit: Unit, commands: Iterable[Command]) -> None:
    for command in commands:
        if command.program in _PROGRAMS:
            doubts_before = len(analysis.doubts)
            try:
                analysis.claims.update(_claims_of(command, analysis, is_root=unit.is_root))
            except _Doubt as doubt:
                analysis.doubts.append(str(doubt))
                if _has_restart_policy(command.words):
                    analysis.why_returning = str(doubt)
            if len(analysis.doubts) > doubts_before and _may_have_stored_policy(command, analysis.files):
                analysis.why_suspected = analysis.doubts[-1]
        else:
            analysis.does_more = True
            if cause := escapes.predict(unit, [" ".join(command.words)]):
                analysis.doubts.append(_unknown_tool(cause))


def _has_restart_policy(words: Sequence[str]) -> bool:
    # Not by `_Options`, which would end at a variable that stands for options.
    return bool(re.search(r"\0--restart[=\0](?!no\0)", "\0".join(words)))


def _may_have_stored_policy(command: Command, files: Files) -> bool:
    """Return whether a file, or the supervisor's own state, may have a boot start what this command starts."""
    compose = _compose_options(command)
    if compose is None:
        operands = _Options(command.words[1:]).operands
        verb = next((word for word in operands if word not in ("container", "pod", "kube")), "")
        return verb in ("start", "play")
    location = _locate(compose, command, files)
    if not all(map(_is_known, location.paths)):
        return True
    texts = [files.read(path) for path in location.paths]
    if not location.is_listed:
        overrides = (name.replace(".", ".override.") for name in _COMPOSE_FILES)
        texts += (files.read(f"{location.directory}/{name}", optional=True) for name in overrides)
    return any(map(_COMPOSE_POLICY.search, texts))


def _claims_of(command: Command, analysis: Analysis, *, is_root: bool) -> list[Claim]:
    supervisor = _PROGRAMS[command.program]
    options = _Options(command.words[1:])
    is_system_wide = _is_system_wide(supervisor, options, command.environment, is_root=is_root)
    if compose := _compose_options(command):
        selections = _project(compose, command, analysis)
    elif supervisor is Supervisor.LIBVIRT:
        selections = _named(_guests(options.operands, command, analysis.files))
    else:
        try:
            selections = _containers(options.operands)
        except _Unnamed:
            if is_system_wide and _has_restart_policy(command.words):
                analysis.lookalikes.add(_lookalike(supervisor, options.operands))
            raise
    claims = [Claim(supervisor, patterns) for patterns in selections]
    doubt = ""
    if not command.is_certain:
        doubt = f"its script or template may also serve other units: {_CALL_DIRECTLY}"
    elif not is_system_wide:
        doubt = _OTHER_INSTANCE.format(supervisor)
    if claims and doubt:
        raise _Doubt(doubt)
    return claims


def _is_system_wide(supervisor: Supervisor, options: _Options, variables: Mapping[str, str], *, is_root: bool) -> bool:
    addresses = options.all("-H", "--host", "-c", "--context", "--connect", "--connection", "--url", "--root")
    addresses += (variables.get(name, "") for name in _ADDRESS_VARIABLES[supervisor])
    has_own_instance = not is_root and supervisor is not Supervisor.DOCKER and not any(addresses)
    return not has_own_instance and all(address in _LOCAL for address in addresses)


def _containers(words: Sequence[str]) -> list[tuple[str, ...]]:
    if words[:1] == ["container"]:
        words = words[1:]
    verb = next(iter(words), "")
    if verb in ("pod", "play", "kube", "stack", "service") and {"start", "play", "deploy", "create"} & set(words):
        raise _Doubt("it starts a pod or a swarm service: start each container by its name, or use a compose file")
    if verb == "start":
        return _named(_Options(words[1:]).operands)
    if verb != "run":
        return []
    options = _run_options(words)
    if options.last("--cgroups") in ("split", "disabled") and not _has_restart_policy(words):
        return []
    if name := options.last("--name"):
        return _named([name])
    raise _Unnamed(_UNNAMED)


def _run_options(words: Sequence[str]) -> _Options:
    return _Options(words[words.index("run") + 1 :], with_value=("-a", "--attach"))


def _lookalike(supervisor: Supervisor, words: Sequence[str]) -> Claim:
    """Select what a `run` without a name may have created. Unlike podman, docker does not record the command line."""
    operands = _run_options(words).operands
    if not (operands and all(map(_is_known, operands))):
        return any_unnamed(supervisor)
    if supervisor is Supervisor.PODMAN:
        return any_unnamed(supervisor, f'"CreateCommand":.*,{_strings(operands)}]$')
    image, *arguments = operands
    patterns = [f'"Image":{_strings([image])}']
    if arguments:
        patterns.append(rf'"Cmd":\[{_strings(arguments)}]')
    return any_unnamed(supervisor, *patterns)


def _guests(words: Sequence[str], command: Command, files: Files) -> list[str]:
    verb = next(iter(words), "")
    if verb not in ("start", "create"):
        return []
    options = _Options(words[1:])
    subject = options.last("--domain", "--file") or next(iter(options.operands), "")
    if verb == "create":
        text = re.sub(r"(?s)<!--.*?-->", "", files.read(_known(command.path(subject))))
        return re.findall(r"<name>([^<]+)</name>", text)[:1]
    if re.fullmatch(r"[0-9a-fA-F-]{32,36}", subject):
        raise _Doubt("it starts its guest by UUID: use the guest's name")
    return [subject]


class _Location(NamedTuple):
    directory: str
    variables: dict[str, str]
    paths: list[str]
    is_listed: bool
    """Whether the command or a variable names the files."""


def _compose_options(command: Command) -> _Options | None:
    options = _Options(command.words[1:])
    if command.program.endswith("-compose"):
        return options
    return _Options(options.operands[1:]) if options.operands[:1] == ["compose"] else None


def _locate(options: _Options, command: Command, files: Files) -> _Location:
    listed = options.all("-f", "--file")
    given_directory = options.last("--project-directory")
    directory = command.path(given_directory or os.path.dirname(next(iter(listed), "")))
    variables: dict[str, str] = {}
    for path in options.all("--env-file") or [f"{directory}/.env"]:
        variables |= files.variables(command.path(path), optional=True)
    variables |= command.environment
    if not listed and variables.get("COMPOSE_FILE"):
        listed = variables["COMPOSE_FILE"].split(":")
        directory = command.path(given_directory or os.path.dirname(listed[0]))
    files.depend_on(directory)
    defaults = [f"{directory}/{name}" for name in _COMPOSE_FILES]
    paths = list(map(command.path, listed)) or list(filter(os.path.isfile, defaults)) or defaults[:1]
    return _Location(directory, variables, paths, bool(listed))


def _project(options: _Options, command: Command, analysis: Analysis) -> list[tuple[str, ...]]:
    """Select by compose's labels. Unrelated projects often share a name, a directory or the name of their file."""
    if options.operands[:1] not in (["up"], ["start"]):
        return []
    directory, variables, paths, is_listed = _locate(options, command, analysis.files)
    text = "\n".join(map(analysis.files.read, paths))

    file_names = _any_of([os.path.basename(paths[0])] if is_listed else _COMPOSE_FILES)
    patterns = [_label("project.config_files", f'([^"]*[/,])?{file_names}(,[^"]*)?')]
    if name := options.last("-p", "--project-name") or variables.get("COMPOSE_PROJECT_NAME"):
        patterns.append(_label("project", _project_names([name])))
    else:
        directories = {directory, os.path.realpath(directory)}
        patterns.append(_label("project.working_dir", _any_of(directories)))
        declared = re.findall(r"(?m)^name: *[\"']?([^\s\"']+)", text)
        if "$" not in "".join(declared):
            patterns.append(_label("project", _project_names([*declared, *map(os.path.basename, directories)])))
    if services := _services(options.operands[1:]):
        patterns.append(_label("service", _any_of(services)))
        has_dependencies = re.search(r"depends_on|links:|volumes_from|service:", text)
        if has_dependencies and "--no-deps" not in options.operands:
            analysis.doubts.append("compose may start further containers: list them all and add --no-deps")
    return [tuple(patterns)]


def _services(words: Sequence[str]) -> list[str]:
    services = []
    while operands := _Options(words, with_value=("-t", "--attach")).operands:
        services.append(operands[0])
        words = operands[1:]
    return services


def _project_names(names: Sequence[str]) -> str:
    normalized = [re.sub(r"[^a-z0-9_-]", "", name.lower()) for name in names]
    return _any_of([*names, *normalized, *(name.lstrip("_-") for name in normalized)])


def _label(name: str, pattern: str) -> str:
    return f'"com.docker.compose.{name}":"{pattern}"'


def _named(names: Iterable[str]) -> list[tuple[str, ...]]:
    return [(f'"Name":"/{_any_of([name])}"',) for name in names]


def _strings(texts: Iterable[str]) -> str:
    """Return a pattern for consecutive JSON strings."""
    return ",".join(f'"{_any_of([text])}"' for text in texts)


def _is_known(text: str) -> bool:
    return "$" not in text and text.isprintable()


def _known(text: str) -> str:
    if not _is_known(text):
        raise _Doubt(f"a name or path in its command is known only at run time: {_CALL_DIRECTLY}")
    return text


def _any_of(texts: Iterable[str]) -> str:
    """Return a pattern for these values inside a JSON string."""
    patterns = set()
    for text in texts:
        quoted = json.dumps(_known(text), ensure_ascii=False)[1:-1]
        literal = re.sub(r"[.\[\\()*+?{|^]", r"\\\g<0>", quoted)
        # docker escapes these, and podman does not.
        patterns.add(re.sub("[&<>]", lambda match: rf"({match[0]}|\\u{ord(match[0]):04x})", literal))
    return f"({'|'.join(sorted(patterns))})"
