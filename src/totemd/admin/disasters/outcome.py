"""Finds out what does not work after a restore, and how to mend it."""

import re
import shlex
import time
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_interface, ip_network
from typing import Final
from urllib.parse import urlsplit

from totemd.admin.disasters.recover import is_stranded, should_run
from totemd.admin.disasters.restore import RestoredFirewall
from totemd.admin.errors import CommandError
from totemd.admin.firewall import enable_firewall
from totemd.admin.service_nodes import NOBODY
from totemd.admin.session import Session
from totemd.admin.web_access import enable_remote_access, node_hosts, wait_for_access
from totemd.client.errors import Refused, TotemdClientError
from totemd.documents import InvalidDocument, decode
from totemd.firewall.endpoints import Endpoint, cut_off
from totemd.firewall.node import local_traffic
from totemd.firewall.shared import RULESET
from totemd.firewall.status import read_shared
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import OUTDATED_DISK
from totemd.ha.status import ServiceStatus, View
from totemd.host.addresses import machine_subnets
from totemd.host.web.settings import AUTHORITY, KEY, SETTINGS, Settings, in_scope
from totemd.naming import abbreviated
from totemd.ownership.states import State
from totemd.record import record

POLL_S: Final = 0.3

_IPV4: Final = re.compile(r"\d+(?:\.\d+){3,}")
_IPV6: Final = re.compile(r"(?:[0-9a-f]*:){2,}[0-9a-f.]*", re.IGNORECASE)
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

    def __init__(self, session: Session, timeout_s: float, *, is_supervised: bool) -> None:
        """Without systemd or the image's entry point, nothing starts by itself, so there is nothing to wait for."""
        self._session, self._timeout_s = session, timeout_s if is_supervised else 0.0
        self.problems: list[Problem] = []
        self.notes: list[str] = []
        self.services_not_running: dict[str, str] = {}

    def check(self, firewall: RestoredFirewall) -> None:
        """Wait for the web UI, the services and the firewall."""
        if firewall.obstacle:
            remedy = (
                "fix that, make sure that the ruleset admits your ssh connection, and run `totemctl firewall enable`"
            )
            self.problems.append(Problem("firewall", f"The firewall is disabled, because {firewall.obstacle}", remedy))
        if rules := "; ".join(firewall.added_rules):
            text = (
                f"The firewall's ruleset could have shut you out here, so these rules were added: {rules}. On every "
                "node, they admit each client that was connected to sshd, logged in or not; or everyone, if they name "
                "no address. Admit your other ways to the nodes before more hosts join"
            )
            self.problems.append(Problem("firewall", text, _EDIT_RULESET))
        try:
            self._check()
        except TotemdClientError as error:
            self.problems.append(Problem("cluster", f"The cluster cannot be checked: {error}", "see `totemctl why`"))

    def _check(self) -> None:
        try:
            self._check_web_ui()
        except (TotemdClientError, InvalidDocument) as error:
            self.problems.append(Problem("web UI", f"The web UI is only local: {error}", "run `totemctl web enable`"))
        view = self._settled_services()
        for service in view.overview().services:
            self._check_service(view, service)
        if read_shared(self._session.store).is_enabled:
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
            idle = [one for one in view.overview().services if one.state != State.RUNNING and should_run(view, one)]
            due = [one for one in idle if not is_stranded(view, one) and not view.awaits_check(one.name)]
            due = [one for one in due if not view.placement(one.name).sightings.objections]
            # A service that waits for another is settled when that one is.
            names = abbreviated(one.name for one in due if one.state != State.FAILED and not one.waits_for)
            if not names or time.monotonic() >= deadline:
                return view
            if names != reported:
                self._session.progress(f"waiting for services to start: {names}")
            reported = names
            time.sleep(POLL_S)

    def _check_service(self, view: View, service: ServiceStatus) -> None:
        name, definition = service.name, service.definition
        remedy = "; then ".join(_steps(view, service)) or (
            f"install or repair what `totemctl service status {name}` names, and run `totemctl service start {name}`"
        )
        if service.state != State.RUNNING and (definition is None or should_run(view, service)):
            why = self.services_not_running[name] = service.reason or service.state
            self.problems.append(Problem(f"service {name}", f"The service {name} does not run: {why}", remedy))
        elif definition and definition.started and service.state != State.RUNNING:
            self.notes.append(f"The service {name} is in maintenance. To start it, {remedy}.")
        elif definition and _new_addresses(definition):
            self.notes.append(
                f"The service {name} has an address outside this host's subnets. Unless that is routed here, {remedy}."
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
            if one.resource:
                subject = f"mirroring of {subject}"
            text = f"The firewall cuts off the {subject}, for lack of `{one.rule}` in its {one.hook} chain"
            self.problems.append(Problem(subject, text, _EDIT_RULESET))


def _steps(view: View, service: ServiceStatus) -> Iterator[str]:
    """Yield the steps that let this node run the service. A step may be refused until the earlier ones are done."""
    name, definition, me = service.name, service.definition, view.ring.nodeid
    if definition is None:
        yield f"see `totemctl service status {name}`"
        return
    if not view.present:
        yield "run `systemctl start totemd-services`"
    if view.snapshot.policy.maintenance:
        yield "run `totemctl service maintenance off`"
    if definition.maintenance:
        yield f"run `totemctl service maintenance off {name}`"
    if me in view.snapshot.policy.drained:
        yield f"run `totemctl node undrain {shlex.quote(view.ring.name or str(me))}`"
    is_barred = definition.allow and me not in definition.allow
    addresses = _new_addresses(definition)
    if options := (addresses + (" --clear allow" if is_barred else "")).strip():
        can_join = not addresses and definition.allow != (NOBODY,)
        joining = "let one of its allowed nodes join, or " if can_join else ""
        yield f"{joining}run `totemctl service set {name} {options}`"
    fitness = view.placement(name).sightings.fitness.get(me)
    if fitness and any(one.kind == OUTDATED_DISK and one.is_warning for one in fitness.conditions):
        yield (
            "let DRBD connect to the other server's disk and finish its resync, unless that disk is lost; "
            f"if the service still waits, confirm the data with `totemctl service accept-data-loss {name}`"
        )
    if definition.started and fitness and fitness.check_fails:
        yield f"make the followed check {definition.followed_url or 'command'} pass on this host"
    if service.waits_for:
        yield f"get {', '.join(service.waits_for)} to run"


def _new_addresses(definition: Definition) -> str:
    """Return the options of `service set` that replace the addresses outside this host's subnets; "" if none is."""
    resources, command = definition.resources, definition.supervision.check_command
    floating = {address: ip_interface(address).ip for address in resources.addresses}
    subnets = [ip_network(own, strict=False) for own in machine_subnets() if own[0] not in resources.exclusive]
    foreign = {ip for ip in floating.values() if not any(ip in subnet for subnet in subnets)}

    def is_foreign(host: str) -> bool:
        with suppress(ValueError):
            return ip_address(host) in foreign
        return False

    words = [f"--address {'ADDRESS/PREFIX' if ip in foreign else address}" for address, ip in floating.items()]
    if is_foreign(host := urlsplit(resources.check).hostname or ""):
        url = re.sub(re.escape(host), "ADDRESS", resources.check, count=1, flags=re.IGNORECASE)
        words.append(f"--check {shlex.quote(url)}")
    for pattern in (_IPV6, _IPV4):
        command = pattern.sub(lambda found: "ADDRESS" if is_foreign(found[0]) else found[0], command)
    if command != definition.supervision.check_command:
        words.append(f"--check-command {shlex.quote(command)}")
    if resources.interface:
        words.append("--clear interface")
    return " ".join(words) if foreign else ""
