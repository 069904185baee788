"""What systemd says about a unit's configuration, and which units belong to the host."""

import re
from collections.abc import Mapping
from typing import Any, Final

from totemd.ha.accounts import Account
from totemd.ha.core.model.templates import Payload, instance_of, payload_of
from totemd.ha.host_files import GATE_PREFIX, HOLD_PREFIX

PROBE: Final = "totemdprobe"
"""systemd cannot load a template, so this instance stands in for it."""
INSTALLED: Final = ("/usr/", "/bin/", "/sbin/", "/opt/")
UNSHARED_TYPES: Final = (
    *("tmpfs", "ramfs", "overlay", "proc", "sysfs", "devpts", "devtmpfs", "hugetlbfs", "cgroup2?", "bpf", "nfsd"),
    *("gfs2", "ocfs2", "iso9660", "squashfs", "erofs"),
)
"""Patterns of the file systems that are a host's own, do their own fencing, or cannot be written."""

_INFINITY_US: Final = 2**64 - 1
_MANAGEABLE: Final = (".service", ".mount", ".automount", ".socket", ".timer", ".path", ".target")
_PATH_TESTS: Final = ("PathExists", "PathIsDirectory", "FileNotEmpty", "FileIsExecutable")
_OWN_VIEW: Final = ("RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths")
_CREATED: Final = ("StateDirectory", "CacheDirectory", "LogsDirectory", "ConfigurationDirectory")
_VITAL: Final = {
    "the cluster": re.compile(r"(totemd|corosync)[.@-]"),
    "ssh": re.compile(r"(sshd?|dropbear)[.@]"),
    "the network": re.compile(
        r"(networking|network|ifup|dhcpcd|wpa_supplicant|connman|wicked|openvswitch-switch|ovs-vswitchd)[.@]"
        r"|(NetworkManager|ifupdown2?|systemd-networkd)[.@-]"
    ),
    "a part of the operating system": re.compile(r"(dbus|dbus-broker|systemd-(journald|udevd|logind|resolved))[.@]"),
}
# These start on demand, so the boot's dependencies do not reveal them. Instances such as systemd-fsck@ are missing on
# purpose: they work on the service's own disk.
_ON_DEMAND: Final = re.compile(
    r"systemd-[^@]*$|(modprobe|user|user-runtime-dir|blockdev|systemd-journald[a-z-]*)@|lvm2-|(proc|sys|dev)-.*mount$"
    r"|.*rpc_pipefs\.|(rpcbind|rpc-statd|rpc-gssd|iscsid|multipathd|dlm|polkit|docker|containerd|libvirtd)\."
    r"|resource-agents-deps\."
)


def is_manageable(name: str) -> bool:
    """Return whether a unit's type can be part of a service. Devices, slices, scopes and swap cannot."""
    return name.endswith(_MANAGEABLE)


def template_of(name: str) -> str:
    """Return the template of an instance, or "" for a unit that has none."""
    return f"{name.partition('@')[0]}@.{name.rpartition('.')[2]}" if "@" in name else ""


def vital_role(name: str) -> str:
    """Return what the host loses without a unit of this name; "" for ordinary units."""
    return next((role for role, pattern in _VITAL.items() if pattern.match(name)), "")


def _programs(properties: Mapping[str, Any]) -> list[str]:
    """Return the programs that must exist before a start. The first command may create those that are not installed."""
    commands = (*properties.get("ExecStartPre", ()), *properties.get("ExecStart", ()))
    # Each is (path, arguments, whether its failure is ignored, ...).
    return [one[0] for n, one in enumerate(commands) if not any(one[2:3]) and (not n or one[0].startswith(INSTALLED))]


def _commands(properties: Mapping[str, Any], *keys: str) -> tuple[tuple[str, ...], ...]:
    return tuple((path, *words[1:]) for key in keys for path, words, *_ in properties.get(key, ()))


def _timeout_s(properties: Mapping[str, Any], key: str) -> float:
    """Return a service's timeout, or the only one of a mount or socket; 0 if the unit has none."""
    timeout_us: int = properties.get(key, properties.get("TimeoutUSec", 0))
    return 0.0 if timeout_us == _INFINITY_US else timeout_us / 1e6


def is_unshared(file_system: str) -> bool:
    return bool(re.fullmatch("|".join(UNSHARED_TYPES), file_system))


def _mounts_disk(properties: Mapping[str, Any]) -> bool:
    """Return whether a mount's source is a block device or an image that only one host may mount."""
    kind, options = properties.get("Type", ""), properties.get("Options", "").split(",")
    if is_unshared(kind) or "bind" in options or "rbind" in options:
        return False
    return kind == "zfs" or bool(re.match(r"/[^/]|(PART)?(UUID|LABEL)=|ID=", properties.get("What", "")))


class Unit:
    """The configuration of a unit or template."""

    def __init__(self, properties: Mapping[str, Any]) -> None:
        def names(*keys: str) -> tuple[str, ...]:
            found = {name for key in keys for name in properties.get(key, ())}
            return tuple(sorted(name for name in found if not (PROBE in name or name.startswith(GATE_PREFIX))))

        self.name: str = properties["Id"].replace(f"@{PROBE}.", "@.")
        self.kind = self.name.rpartition(".")[2]
        self.is_template = self.name == template_of(self.name)
        self.payload = payload_of(self.name)
        self.is_device = self.payload is Payload.DEVICE
        self.load_state: str = properties["LoadState"]
        self.loaded = self.load_state == "loaded"
        self.files: tuple[str, ...] = tuple(filter(None, (properties["FragmentPath"], *names("DropInPaths"))))
        self.outdated = bool(properties.get("NeedDaemonReload"))
        self.enabled = properties.get("UnitFileState") == "enabled"
        self.refuses_stop = bool(properties.get("RefuseManualStop"))
        self.refuses_start = bool(properties.get("RefuseManualStart"))
        self.conditions = tuple(one[3] for one in properties.get("Conditions", ()) if not (one[1] or one[2]))
        self.is_held = any(HOLD_PREFIX in file for file in self.files)

        self.requires = names("Requires", "BindsTo")
        self.binds_to = names("BindsTo")
        self.pulls = names("Requires", "BindsTo", "Wants", "Upholds")
        self.pulled_by = names("RequiredBy", "BoundBy", "WantedBy", "UpheldBy")
        self.makes_device = any(name.endswith(".device") for name in names("RequiredBy"))
        self.part_of = names("PartOf", "StopPropagatedFrom")
        self.parts = names("ConsistsOf", "PropagatesStopTo")
        self.dependents = names("RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf", "PropagatesStopTo")
        self.conflicts = names("Conflicts", "ConflictedBy")
        self.after = names("After")
        self.before = names("Before")
        self.is_early = not {"local-fs-pre.target", "remote-fs-pre.target"}.isdisjoint(names("Before"))
        """Whether the unit comes before mounts in general."""
        self.successors = names("OnSuccess")
        self.triggered_by = names("TriggeredBy")
        self.triggers = names("Triggers")
        self.has_gate = any(name.startswith(GATE_PREFIX) for name in properties.get("Requires", ()))
        if properties.get("Accept"):
            self.triggers = (f"{self.name.removesuffix('.socket').partition('@')[0]}@.service",)

        self.type: str = properties.get("Type", "") if self.kind == "service" else ""
        self.is_disk = self.is_device or (self.kind == "mount" and _mounts_disk(properties))
        self.source: str = properties.get("What", ":".join(instance_of(self.name) or ()))
        is_remote = self.kind == "mount" and bool(re.match(r"//|[^/]*:", self.source))
        self.shares_storage = self.is_disk or is_remote
        """Whether two hosts could write to what it mounts or activates; completed by `escapes.examine`."""
        self.mounted_paths: tuple[str, ...] = ()
        """The paths that its start commands and their scripts give to `mount`; set by `escapes.examine`."""
        self.remains = bool(properties.get("RemainAfterExit"))
        self.has_stop_command = bool(properties.get("ExecStop") or properties.get("ExecStopPost"))
        self.start_timeout_s = _timeout_s(properties, "TimeoutStartUSec")
        self.run_limit_s = self.start_timeout_s if self.type == "oneshot" else _timeout_s(properties, "RuntimeMaxUSec")
        self.stop_timeout_s = _timeout_s(properties, "TimeoutStopUSec")
        self.kill_mode: str = properties.get("KillMode", "")
        self.starts = _commands(properties, "ExecStart")
        self.helpers = _commands(properties, "ExecStartPre", "ExecStartPost")
        self.stop_commands = tuple(map(" ".join, _commands(properties, "ExecStop", "ExecStopPost")))
        # systemd marks an optional directory with "!".
        self.directory: str = properties.get("WorkingDirectory", "").lstrip("!") or "/"
        self.is_root = properties.get("User", "") in ("", "root", "0")
        self.delegates = bool(properties.get("Delegate"))
        self.pam_name: str = properties.get("PAMName", "")
        is_confined = any(map(properties.get, _OWN_VIEW))
        self.programs = () if is_confined else tuple(_programs(properties))
        directory = "" if is_confined or any(map(properties.get, _CREATED)) else properties.get("WorkingDirectory", "")
        environment = (path for path, optional in properties.get("EnvironmentFiles", ()) if not optional)
        self.paths = (*self.programs, directory, *(path for path in environment if "*" not in path))
        """The files and directories without which a start fails. Only those that begin with "/" count."""
        tests = (*properties.get("Conditions", ()), *properties.get("Asserts", ()))
        self.tested_paths = tuple(one[3] for one in tests if one[0].endswith(_PATH_TESTS) and not (one[1] or one[2]))
        user = "" if properties.get("DynamicUser") else properties.get("User", "")
        self.user: str = "" if user.isdecimal() else user
        account_user = "" if self.is_root else properties["User"]
        self.account = Account(account_user, properties.get("Group", ""))
        self.handover: str | None = None
        """How the unit hands its payload to another cgroup; set by `escapes.examine`."""
        self.engine_lines: tuple[str, ...] = ()
        """The lines of its start commands and their scripts that mention an engine; set with `handover`."""
        self.other_engine = ""
        """The program, such as lxc, with which they start what cannot be named; set with `handover`."""
        self.has_claims = False
        """Whether containers or guests were recorded as the unit's when it was examined."""

        aliases = (self.name, *names("Names"))
        self.vital = next(filter(None, map(vital_role, aliases)), "")
        """What the host loses without this unit; empty for ordinary units."""
        self.sets_up_network = self.kind == "service" and "network.target" in names("Before")
        self.is_special = self.kind == "target" and (
            "default.target" in aliases or any(text.startswith("man:systemd") for text in names("Documentation"))
        )
        """Whether this is one of systemd's own targets, which together make up the host's boot."""
        mounted_by_others = self.kind == "mount" and self.loaded and not properties["FragmentPath"]
        self.is_infrastructure = bool(
            self.vital or self.is_special or mounted_by_others or self.name == "-.mount" or _ON_DEMAND.match(self.name)
        )

    @property
    def is_wrapper(self) -> bool:
        """Whether the unit has no lasting process of its own, so that the units it pulls in do the work."""
        return self.kind == "target" or self.type == "oneshot" or (self.remains and self.type != "forking")

    @property
    def is_task(self) -> bool:
        """Whether the unit runs once and becomes inactive."""
        return self.type == "oneshot" and not self.remains

    @property
    def needs_stop_command(self) -> bool:
        """Whether the unit may control something that killing its processes does not end."""
        return self.is_device or (self.remains and self.has_stop_command)

    @property
    def hands_to_engine(self) -> bool:
        """Whether docker, podman or libvirt runs its payload, which the runner can stop and observe."""
        return bool(self.handover and self.engine_lines) and not self.other_engine

    def load_problem(self) -> str:
        """Return why systemd cannot use the unit's file, or ""."""
        causes = {"not-found": "is not installed", "masked": "is masked"}
        return "" if self.loaded else f"{self.name} {causes.get(self.load_state, 'has an invalid unit file')}"
