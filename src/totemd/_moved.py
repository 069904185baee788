"""The tables of former import paths and names, and the import hook that keeps them working.

A former path yields the same module object as the current one. Add a line here whenever a released module moves or a
released name changes.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from types import ModuleType

FORMER_PACKAGES = frozenset({"cli.alerts", "cli.web", "cluster", "filestore", "qb", "shell"})
"""Packages that no longer exist. They import as empty packages that hold the aliases of their modules."""

MOVED_MODULES = {
    "cli.alerts.command": "alerts.command",
    "cli.alerts.document": "alerts.document",
    "cli.alerts.following": "alerts.following",
    "cli.alerts.handing": "alerts.handing",
    "cli.alerts.judging": "alerts.judging",
    "cli.alerts.parsers": "alerts.parsers",
    "cli.alerts.programs": "alerts.programs",
    "cli.cluster_change": "cli.cluster.change",
    "cli.cluster_config": "cli.cluster.config",
    "cli.cluster_config_parsers": "cli.cluster.config_parsers",
    "cli.cluster_create": "cli.cluster.create",
    "cli.cluster_doctor": "cli.doctor.command",
    "cli.cluster_files": "cli.cluster.files",
    "cli.cluster_join": "cli.cluster.join",
    "cli.cluster_join_parsers": "cli.cluster.join_parsers",
    "cli.cluster_members": "cli.cluster.members",
    "cli.cluster_names": "cli.cluster.names",
    "cli.cluster_probing": "cli.cluster.probing",
    "cli.cluster_quorum": "cli.cluster.quorum",
    "cli.cluster_separate": "cli.cluster.separate",
    "cli.cluster_status": "cli.cluster.status",
    "cli.cluster_wait": "cli.cluster.wait",
    "cli.decode": "cli.developer.decode",
    "cli.demo": "cli.developer.demo",
    "cli.demo_cluster": "cli.developer.demo_cluster",
    "cli.doctor.echo": "diagnosis.doctor.echo",
    "cli.doctor.exchange": "diagnosis.doctor.exchange",
    "cli.doctor.machine": "diagnosis.doctor.host",
    "cli.doctor.network": "diagnosis.doctor.network",
    "cli.doctor.report": "diagnosis.doctor.report",
    "cli.doctor_checks": "cli.doctor.checks",
    "cli.doctor_exchange": "diagnosis.doctor.exchange",
    "cli.doctor_machine": "diagnosis.doctor.host",
    "cli.doctor_network": "diagnosis.doctor.network",
    "cli.doctor_report": "diagnosis.doctor.report",
    "cli.history": "cli.monitoring.history",
    "cli.pcap": "cli.developer.pcap",
    "cli.report": "cli.monitoring.report",
    "cli.simulate": "cli.developer.simulate",
    "cli.stats": "cli.monitoring.stats",
    "cli.top": "cli.monitoring.top",
    "cli.top_page": "cli.monitoring.top_page",
    "cli.watch": "cli.monitoring.watch",
    "cli.web.actions": "web.actions",
    "cli.web.agent": "web.agent",
    "cli.web.application": "web.application",
    "cli.web.configuration_view": "web.configuration_view",
    "cli.web.files_view": "web.files_view",
    "cli.web.guard": "web.guard",
    "cli.web.login": "web.login",
    "cli.web.login_socket": "web.login_socket",
    "cli.web.logins": "web.logins",
    "cli.web.parsers": "web.parsers",
    "cli.web.picture": "web.picture",
    "cli.web.places": "web.paths",
    "cli.web.room": "web.connection_quota",
    "cli.web.serve": "web.serve",
    "cli.web.source": "web.source",
    "cli.web.view": "web.view",
    "cli.web.views": "web.views",
    "cli.why": "cli.monitoring.why",
    "client._link": "client._connection",
    "client._trio": "client._async",
    "client.absences": "diagnosis.absences",
    "client.detector_words": "diagnosis.detector_messages",
    "client.explanation": "diagnosis.explanation",
    "client.mishaps": "diagnosis.incidents",
    "cluster.adopted_text": "managed.adopted_text",
    "cluster.adoption": "managed.adoption",
    "cluster.boxes": "managed.boxes",
    "cluster.carried_text": "managed.carried_text",
    "cluster.catchup": "managed.catchup",
    "cluster.change": "managed.change",
    "cluster.completing": "managed.completing",
    "cluster.duplicates": "managed.duplicates",
    "cluster.edited_text": "managed.edited_text",
    "cluster.handover": "managed.handover",
    "cluster.identity": "managed.identity",
    "cluster.join_messages": "managed.join_messages",
    "cluster.joining": "managed.joining",
    "cluster.link_changes": "managed.link_changes",
    "cluster.link_trial": "managed.link_trial",
    "cluster.nodelist_text": "managed.nodelist_text",
    "cluster.own_links": "managed.own_links",
    "cluster.probe": "managed.probe",
    "cluster.proving": "managed.proving",
    "cluster.removal": "managed.removal",
    "cluster.sponsor": "managed.sponsor",
    "cluster.standing": "managed.standing",
    "cluster.text": "managed.text",
    "cluster.ticket": "managed.ticket",
    "cluster.tickets": "managed.tickets",
    "files.catching_up": "files.core.catching_up",
    "files.effects": "files.core.effects",
    "files.entry": "files.core.entry",
    "files.errors": "files.core.errors",
    "files.extensions": "files.core.extensions",
    "files.fragments": "files.core.fragments",
    "files.leases": "files.core.leases",
    "files.locks": "files.core.locks",
    "files.marks": "files.core.marks",
    "files.messages": "files.core.messages",
    "files.notes": "files.core.notes",
    "files.operation_bytes": "files.core.operation_bytes",
    "files.operations": "files.core.operations",
    "files.pending": "files.core.pending",
    "files.replica": "files.core.replica",
    "files.rights": "files.core.rights",
    "files.round": "files.core.round",
    "files.state": "files.core.state",
    "files.steps": "files.core.steps",
    "files.tree": "files.core.tree",
    "filestore.arguments": "files.store.arguments",
    "filestore.callers": "files.store.callers",
    "filestore.change_times": "files.store.change_times",
    "filestore.daemon": "files.store.daemon",
    "filestore.database": "files.store.database",
    "filestore.disk": "files.store.disk",
    "filestore.helper": "files.store.disk_worker",
    "filestore.history": "files.store.history",
    "filestore.history_requests": "files.store.history_requests",
    "filestore.interface": "files.store.interface",
    "filestore.journal": "files.store.journal",
    "filestore.kernel_writes": "files.store.kernel_writes",
    "filestore.lock_requests": "files.store.lock_requests",
    "filestore.marks_file": "files.store.marks_file",
    "filestore.mount": "files.mount.process",
    "filestore.mount_callers": "files.mount.callers",
    "filestore.mount_calls": "files.mount.calls",
    "filestore.mount_entries": "files.mount.entries",
    "filestore.mount_files": "files.mount.files",
    "filestore.mount_inodes": "files.mount.inodes",
    "filestore.mount_operations": "files.mount.operations",
    "filestore.mount_owners": "files.mount.owners",
    "filestore.mount_requests": "files.mount.requests",
    "filestore.mount_rescue": "files.mount.rescue",
    "filestore.mount_snapshots": "files.mount.snapshots",
    "filestore.mount_threads": "files.mount.threads",
    "filestore.mount_wire": "files.mount.wire",
    "filestore.mountpoint": "files.mount.mountpoint",
    "filestore.outbox": "files.store.outbox",
    "filestore.presence": "files.store.presence",
    "filestore.readiness": "files.store.readiness",
    "filestore.requests": "files.store.requests",
    "filestore.server": "files.store.server",
    "filestore.stamps": "files.store.stamps",
    "filestore.store": "files.store.store",
    "filestore.unwritten": "files.store.unwritten",
    "filestore.verification": "files.store.verification",
    "filestore.watching": "files.store.watching",
    "ipc.access": "ipc.native.access",
    "ipc.arguments": "ipc.native.arguments",
    "ipc.backlog": "ipc.native.backlog",
    "ipc.cfg_requests": "ipc.native.cfg_requests",
    "ipc.cluster_requests": "ipc.native.cluster_requests",
    "ipc.cmap_requests": "ipc.native.cmap_requests",
    "ipc.config_requests": "ipc.native.config_requests",
    "ipc.events": "ipc.native.events",
    "ipc.frames": "ipc.native.frames",
    "ipc.group_requests": "ipc.native.group_requests",
    "ipc.history_requests": "ipc.native.history_requests",
    "ipc.node_requests": "ipc.native.node_requests",
    "ipc.outbox": "ipc.native.outbox",
    "ipc.ports": "ipc.native.ports",
    "ipc.presence_requests": "ipc.native.presence_requests",
    "ipc.quorum_requests": "ipc.native.quorum_requests",
    "ipc.requests": "ipc.native.requests",
    "ipc.services": "ipc.native.services",
    "ipc.session": "ipc.native.session",
    "ipc.subscriptions": "ipc.native.subscriptions",
    "ipc.table": "ipc.native.table",
    "ipc.track": "ipc.native.track",
    "node.admission": "node.links.admission",
    "node.alike": "node.fast_path",
    "node.arrival": "node.links.arrival",
    "node.beats": "node.links.reachability",
    "node.detector_report": "node.reporting.detector_report",
    "node.ending": "node.shutdown",
    "node.envelope": "node.links.envelope",
    "node.gate": "node.links.gate",
    "node.kept_out": "node.links.mtu_exclusion",
    "node.knet_links": "node.links.knet_links",
    "node.knet_network": "node.links.knet_network",
    "node.knet_statistics": "node.links.knet_statistics",
    "node.link_report": "node.reporting.link_report",
    "node.links_told": "node.links.link_messages",
    "node.loss_report": "node.reporting.loss_report",
    "node.metrics": "node.reporting.metrics",
    "node.networks": "node.links.networks",
    "node.nodelist_choice": "node.nodelist.choice",
    "node.nodelist_report": "node.nodelist.report",
    "node.nodelists": "node.nodelist.in_force",
    "node.patience": "node.sync_watchdog",
    "node.processor_report": "node.reporting.cpu_report",
    "node.rekeying": "node.links.rekeying",
    "node.reporter": "node.reporting.reporter",
    "node.sealing": "node.links.encryption",
    "node.silence_report": "node.reporting.timeout_report",
    "node.statistics": "node.reporting.statistics",
    "node.status": "node.reporting.status",
    "node.unlisted_peers": "node.links.unlisted_peers",
    "node.whispers": "node.unicast",
    "qb.api": "ipc.libqb.api",
    "qb.cfg": "ipc.libqb.cfg",
    "qb.cmap": "ipc.libqb.cmap",
    "qb.cmap_values": "ipc.libqb.cmap_values",
    "qb.codec": "ipc.libqb.codec",
    "qb.cpg": "ipc.libqb.cpg",
    "qb.cpg_messages": "ipc.libqb.cpg_messages",
    "qb.handling": "ipc.libqb.handling",
    "qb.handshake": "ipc.libqb.handshake",
    "qb.quorum": "ipc.libqb.quorum",
    "qb.ring": "ipc.libqb.ring",
    "qb.services": "ipc.libqb.services",
    "qb.session": "ipc.libqb.session",
    "qb.sessions": "ipc.libqb.sessions",
    "qb.statistics": "ipc.libqb.statistics",
    "qb.votequorum": "ipc.libqb.votequorum",
    "qb.zero_copy": "ipc.libqb.zero_copy",
    "services.changes.book": "services.changes.store",
    "shell.access_lists": "host.access_lists",
    "shell.address_wait": "host.address_wait",
    "shell.addresses": "host.addresses",
    "shell.allocator": "host.allocator",
    "shell.answering": "daemon.managed.slow_requests",
    "shell.batching": "daemon.batching",
    "shell.certificates": "host.certificates",
    "shell.clients": "daemon.clients.native",
    "shell.cluster": "daemon.managed.cluster",
    "shell.configuration_files": "daemon.managed.configuration_files",
    "shell.configuration_front": "daemon.managed.configuration_requests",
    "shell.configuration_keeper": "daemon.managed.configuration_effects",
    "shell.core_files": "host.core_files",
    "shell.daemon": "daemon.main",
    "shell.driver": "daemon.driver",
    "shell.emitter": "daemon.emitter",
    "shell.further_links": "daemon.net.extra_links",
    "shell.generation": "host.generation",
    "shell.inlet": "daemon.net.receiver",
    "shell.invitations": "daemon.managed.invitations",
    "shell.join_server": "daemon.managed.join_server",
    "shell.keeper": "daemon.crash_notifier",
    "shell.key_file": "daemon.managed.key_file",
    "shell.knet": "daemon.net.knet",
    "shell.knet_transport": "daemon.net.knet_transport",
    "shell.last_will": "daemon.last_will",
    "shell.link_trials": "daemon.managed.link_trials",
    "shell.listener": "host.listener",
    "shell.logs": "host.logs",
    "shell.loop": "host.loop",
    "shell.machine_state": "host.resources",
    "shell.machines": "daemon.net.host_prober",
    "shell.managed": "daemon.managed.tasks",
    "shell.node_files": "daemon.managed.node_files",
    "shell.outlet": "daemon.net.sender",
    "shell.output": "daemon.clients.output",
    "shell.own_user": "host.own_user",
    "shell.places": "daemon.managed.path_allowlist",
    "shell.portability": "host.portability",
    "shell.processes": "host.processes",
    "shell.proposing": "daemon.managed.proposals",
    "shell.qb_clients": "daemon.clients.qb_clients",
    "shell.qb_connection": "daemon.clients.qb_connection",
    "shell.qb_datagrams": "daemon.clients.qb_datagrams",
    "shell.qb_door": "daemon.clients.qb_dispatcher",
    "shell.qb_memory": "daemon.clients.qb_memory",
    "shell.qb_sockets": "daemon.clients.qb_sockets",
    "shell.scheduling": "host.scheduling",
    "shell.sealing": "daemon.net.encryption",
    "shell.segments": "daemon.net.segments",
    "shell.service_manager": "host.service_manager",
    "shell.shared_buffers": "daemon.clients.shared_buffers",
    "shell.short_way": "daemon.fast_path",
    "shell.sockets": "daemon.net.sockets",
    "shell.stalls": "daemon.stalls",
    "shell.state": "host.state",
    "shell.transport": "daemon.net.transport",
    "sim.disturbances": "sim.schedules.disturbances",
    "sim.faults": "sim.schedules.faults",
    "sim.generate": "sim.schedules.generate",
    "sim.generator": "sim.schedules.generator",
    "sim.lock_runs": "sim.schedules.lock_runs",
    "sim.long_runs": "sim.schedules.long_runs",
    "sim.schedule": "sim.schedules.schedule",
    "sim.shrink": "sim.schedules.shrink",
    "sim.timeouts": "sim.schedules.timeouts",
    "totem.commit": "totem.membership.commit",
    "totem.delivery": "totem.ordering.delivery",
    "totem.direct": "totem.lending.direct",
    "totem.direct_state": "totem.lending.state",
    "totem.farewell": "totem.membership.farewell",
    "totem.flow": "totem.ordering.flow",
    "totem.gaps": "totem.ordering.gaps",
    "totem.gather": "totem.membership.gather",
    "totem.install": "totem.membership.install",
    "totem.last_will": "totem.membership.last_will",
    "totem.plain": "totem.ordering.plain",
    "totem.plain_messages": "totem.ordering.plain_messages",
    "totem.recovery": "totem.membership.recovery",
    "totem.resting": "totem.lending.resting",
    "totem.roll_call": "totem.detector.roll_call",
    "totem.sending": "totem.ordering.sending",
    "totem.sequence": "totem.ordering.sequence",
    "totem.stored_number": "totem.membership.stored_number",
    "totem.token": "totem.ordering.token",
    "totem.window": "totem.ordering.window",
}
"""Former and current module names, relative to `totemd`."""

RENAMED: dict[str, dict[str, str]] = {}
"""Former and current names, by current module. "Class.former" is a member of the class with that current name."""

_PREFIX = "totemd."


def _add_alias(module: ModuleType, former: str, current: str) -> None:
    """Define the name `former`. Raise AttributeError if the module has not defined the current name yet."""
    class_name, _, former = former.rpartition(".")
    if class_name:
        cls = getattr(module, class_name)
        forward = property(lambda self: getattr(self, current), lambda self, value: setattr(self, current, value))
        setattr(cls, former, vars(cls).get(current, forward))
        return
    setattr(module, former, getattr(module, current))
    if current in getattr(module, "__all__", ()) and former not in module.__all__:
        module.__all__.append(former)


class _NameAliaser:
    """Finder that adds the former names to modules once they are loaded."""

    def __init__(self) -> None:
        self._pending = {_PREFIX + module: names for module, names in RENAMED.items()}

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith(_PREFIX) else None
        # Compiled modules import each other without asking any finder, so each of them may load a pending module.
        if spec and spec.loader and (name in self._pending or isinstance(spec.loader, ExtensionFileLoader)):
            execute = spec.loader.exec_module

            def exec_module(module: ModuleType) -> None:
                execute(module)
                self._add_aliases()

            spec.loader.exec_module = exec_module  # type: ignore[method-assign]
        return spec

    def _add_aliases(self) -> None:
        for name in self._pending.keys() & sys.modules.keys():
            try:
                for former, current in self._pending.get(name, {}).items():
                    _add_alias(sys.modules[name], former, current)
            except AttributeError:
                # The module is still being imported.
                continue
            self._pending.pop(name, None)


class _AliasImporter:
    """Finder and loader for the former paths."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        former = name.removeprefix(_PREFIX)
        if former == name or not (former in MOVED_MODULES or former in FORMER_PACKAGES):
            return None
        # importlib.abc.Loader is slow to import, and every command would pay for it at startup.
        return ModuleSpec(name, self, is_package=former in FORMER_PACKAGES)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        current = MOVED_MODULES.get(module.__name__.removeprefix(_PREFIX))
        if current is not None:
            # The import system returns whatever is in sys.modules after this call.
            sys.modules[module.__name__] = import_module(_PREFIX + current)


def install() -> None:
    """Make the former paths and names work. The paths go first, so that files of an older installation are ignored."""
    sys.meta_path.insert(0, _AliasImporter())
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _NameAliaser())
