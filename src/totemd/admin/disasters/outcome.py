"""Finds out what does not work after a restore, and how to mend it."""

import shlex
import time
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_interface, ip_network
from typing import Final

from totemd.admin.disasters.recover import is_stranded, should_run
from totemd.admin.errors import CommandError
from totemd.admin.firewall import enable_firewall
from totemd.admin.session import Session
from totemd.admin.web_access import enable_remote_access, node_hosts, wait_for_access
from totemd.client.errors import Refused, TotemdClientError
from totemd.firewall.endpoints import Endpoint, cut_off
from totemd.firewall.node import local_traffic
from totemd.firewall.shared import RULESET
from totemd.firewall.status import read_shared
from totemd.ha.core.documents import InvalidDocument, decode
from totemd.ha.core.model import Resources
from totemd.ha.status import ServiceStatus, View
from totemd.host.addresses import machine_subnets
from totemd.host.web.settings import AUTHORITY, KEY, SETTINGS, Settings, in_scope
from totemd.record import record

POLL_S: Final = 0.3

_EDIT_RULESET: Final = (
    f"run `totemctl files get {RULESET} >rules.nft`, adapt that file to this site, and run "
    "`totemctl firewall set rules.nft`"
)


@record
class Problem:
    """Something that does not work. `subject` is "service NAME", "web UI", "firewall" or "cluster"."""

    subject: str
    text: str
    remedy: str


class Outcome:
    """The state of a restored cluster, once `check` has run."""

    def __init__(self, session: Session, timeout_s: float, *, has_systemd: bool) -> None:
        """Without systemd, nothing starts by itself, so there is nothing to wait for."""
        self._session, self._timeout_s = session, timeout_s if has_systemd else 0.0
        self.problems: list[Problem] = []
        self.notes: list[str] = []
        self.services_not_running: dict[str, str] = {}

    def check(self, *, had_firewall: bool) -> None:
        """Wait for the web UI, the services and the firewall."""
        try:
            self._check(had_firewall=had_firewall)
        except TotemdClientError as error:
            self.problems.append(Problem("cluster", f"The cluster cannot be checked: {error}", "see `totemctl why`"))

    def _check(self, *, had_firewall: bool) -> None:
        is_enabled = read_shared(self._session.store).is_enabled
        if had_firewall and not is_enabled:
            self.notes.append(
                "The firewall is disabled, because its ruleset could shut you out here. To turn it on, "
                f"{_EDIT_RULESET} and `totemctl firewall enable`."
            )
        try:
            self._check_web_ui()
        except (TotemdClientError, InvalidDocument) as error:
            self.problems.append(Problem("web UI", f"The web UI is only local: {error}", "run `totemctl web enable`"))
        view = self._settled_services()
        for service in view.overview().services:
            self._check_service(view, service)
        if is_enabled:
            self._check_firewall(view)

    def _read(self, path: str) -> bytes:
        with suppress(Refused):
            return self._session.store.get(path).data or b""
        return b""

    def _check_web_ui(self) -> None:
        if not (data := self._read(SETTINGS)):
            return
        settings, nodes, has_key = decode(Settings, data), self._session.daemon.nodes(), bool(self._read(KEY))
        if not has_key or not all(in_scope(host, settings.scope) for host in node_hosts(nodes, ())):
            access = enable_remote_access(self._session, timeout_s=0)
            change = "now covers this host" if has_key else "is new, because the backup lacks its key"
            self.notes.append(
                f"The web UI's certificate authority {change}. Import it into your browser: "
                f"`totemctl files get {AUTHORITY} >totemd-ca.crt` (SHA-256 fingerprint {access.fingerprint})."
            )
        self._session.progress("waiting for the web UI")
        for node in wait_for_access(nodes, settings.port, self._read(AUTHORITY), self._timeout_s, "ready"):
            if node.state == "closed":
                remedy = "see `journalctl -u totemd-web`, then run `systemctl restart totemd-web`"
                text = f"The web UI does not answer at {node.link}"
                self.problems.append(Problem("web UI", text, remedy if self._timeout_s else "run `totemctl web`"))
            else:
                self.notes.append(f"The web UI is at {node.link}")

    def _settled_services(self) -> View:
        deadline, reported = time.monotonic() + self._timeout_s, ""
        while True:
            view = self._session.services.view()
            idle = [one for one in view.overview().services if one.state != "running"]
            due = [one for one in idle if should_run(view, one) and not is_stranded(view, one)]
            # A service that waits for another is settled when that one is.
            names = ", ".join(one.name for one in due if one.state != "failed" and not one.waits_for)
            if not names or time.monotonic() >= deadline:
                return view
            if names != reported:
                self._session.progress(f"waiting for services to start: {names}")
            reported = names
            time.sleep(POLL_S)

    def _check_service(self, view: View, service: ServiceStatus) -> None:
        name, definition = service.name, service.definition
        if service.state != "running" and (definition is None or should_run(view, service)):
            why = self.services_not_running[name] = service.reason or service.state
            remedy = "; then ".join(_remedies(view, service))
            self.problems.append(Problem(f"service {name}", f"The service {name} does not run: {why}", remedy))
        elif definition and definition.started and service.state != "running":
            self.notes.append(f"The service {name} is in maintenance: {service.reason}.")
        elif definition and (options := _new_addresses(definition.resources)):
            self.notes.append(
                f"The service {name} has an address outside this host's subnets. Unless that is routed here, run "
                f"`totemctl service set {name} {options}`."
            )

    def _check_firewall(self, view: View) -> None:
        session = self._session
        try:
            enable_firewall(session, self._timeout_s or POLL_S)
        except CommandError as error:
            remedy = "fix that, and run `totemctl firewall apply`"
            self.problems.append(Problem("firewall", f"The firewall is not in force: {error}", remedy))
        shared = read_shared(session.store)
        ssh = [Endpoint("", 0, version, "", port) for port in local_traffic().ssh_ports for version in (4, 6)]
        report = shared.report(view.ring.nodeid)
        if report and report.openings and not any(each.lies_in(opening) for each in ssh for opening in report.openings):
            self.problems.append(Problem("firewall", "The firewall closes ssh to everyone", _EDIT_RULESET))
        for one in cut_off(session.store, shared, view.nodes, session.services.view().snapshot):
            subject = f"service {one.service}" if one.service else "web UI"
            text = f"The firewall cuts off the {subject}, for lack of `{one.rule}` in its {one.hook} chain"
            self.problems.append(Problem(subject, text, _EDIT_RULESET))


def _remedies(view: View, service: ServiceStatus) -> Iterator[str]:
    name, definition, me = service.name, service.definition, view.ring.nodeid
    if definition is None:
        yield f"see `totemctl service status {name}`"
        return
    is_drained, is_barred = me in view.snapshot.policy.drained, definition.allow and me not in definition.allow
    if not view.present:
        yield "run `systemctl start totemd-services`"
    if is_drained:
        yield f"run `totemctl node undrain {shlex.quote(view.ring.name or str(me))}`"
    if options := (_new_addresses(definition.resources) + (" --clear allow" if is_barred else "")).strip():
        joining = "let one of its allowed nodes join, or " if options == "--clear allow" else ""
        yield f"{joining}run `totemctl service set {name} {options}`"
    elif service.waits_for:
        yield f"get {', '.join(service.waits_for)} to run"
    elif view.present and not is_drained:
        yield f"install or repair what `totemctl service status {name}` names, and run `totemctl service start {name}`"


def _new_addresses(resources: Resources) -> str:
    """Return the options of `service set` that replace the addresses outside this host's subnets; "" if none is."""
    floating = {address: ip_interface(address).ip for address in resources.addresses}
    subnets = [ip_network(own, strict=False) for own in machine_subnets() if own[0] not in resources.exclusive]
    foreign = {address: ip for address, ip in floating.items() if not any(ip in subnet for subnet in subnets)}
    words = [f"--address {'ADDRESS/PREFIX' if address in foreign else address}" for address in floating]
    for ip in foreign.values():
        if str(ip) in resources.check:
            words.append(f"--check {shlex.quote(resources.check.replace(str(ip), 'ADDRESS', 1))}")
    if resources.interface:
        words.append("--clear interface")
    return " ".join(words) if foreign else ""
