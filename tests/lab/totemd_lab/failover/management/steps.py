"""Operations and faults. Each begins and ends with all nodes up, and raises Unsuited if the site does not allow it."""

import json
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random

from totemd_lab.booted import others
from totemd_lab.failover.management.changes import Change
from totemd_lab.failover.management.features import RULESETS, firewall, wait_for_standbys
from totemd_lab.failover.management.site import Problem, Service, Site
from totemd_lab.judges.services import STATUS_LAG_S, Violation
from totemd_lab.waiting import wait_until


class Unsuited(Exception):
    """The site lacks what a step needs. Nothing was done."""


def _pick[T](random: Random, choices: Iterable[T]) -> T:
    if not (listed := list(choices)):
        raise Unsuited
    return random.choice(listed)


def _can_empty(site: Site, *names: str) -> bool:
    return all(set(site.eligible(service)) - set(names) for service in site.services.values())


def _target(site: Site, random: Random) -> str:
    """Choose a node whose services can move. The holder of the console's address is the likeliest."""
    holder = [site.owner(site.services["console"])] if "console" in site.services else []
    return _pick(random, (name for name in holder * 3 + site.members if _can_empty(site, name)))


def _on_service(site: Site, random: Random, way: str, verb: str, service: Service) -> Change:
    body = {} if verb == "move" else None
    return Change(site, random, way, f"service {verb} {service.name}", f"POST /services/{service.name}/{verb}", body)


def _on_node(site: Site, random: Random, way: str, verb: str, name: str) -> Change:
    return Change(site, random, way, f"node {verb} {name}", f"POST /nodes/{name}/{verb}")


def _servers(site: Site) -> list[Service]:
    return [service for service in site.services.values() if service.name != "console"]


def _move(site: Site, random: Random, way: str) -> None:
    service = _pick(random, (each for each in site.services.values() if len(site.eligible(each)) > 1))
    before = site.owner(service)
    with site.starting(service):
        _on_service(site, random, way, "move", service).make()
    if site.owner(service) == before:
        raise Violation("false status", f"{service.name} was moved, but runs on {before}")


def _restart(site: Site, random: Random, way: str) -> None:
    service = _pick(random, _servers(site))
    with site.starting(service):
        (restart := _on_service(site, random, way, "restart", service)).make()
        restart.repeat()


def _stop_and_start(site: Site, random: Random, way: str) -> None:
    service = _pick(random, _servers(site))
    with site.starting():
        (stop := _on_service(site, random, way, "stop", service)).make()
        service.started = False
    with site.starting(service):
        _on_service(site, random, way, "start", service).make()
        service.started = True
        stop.repeat()


@contextmanager
def _drained(site: Site, random: Random, way: str, name: str) -> Iterator[Change]:
    with site.starting(*site.owned_by(name)):
        (drain := _on_node(site, random, way, "drain", name)).make()
        site.drained.add(name)
    yield drain
    _on_node(site, random, way, "undrain", name).make()
    site.drained.remove(name)


def _drain(site: Site, random: Random, way: str) -> None:
    with _drained(site, random, way, _target(site, random)) as drain:
        pass
    drain.repeat()
    wait_for_standbys(site)


def _wait_ended(site: Site, name: str, pid: int) -> None:
    problem: Problem = "false status", f"the daemon of {name} still runs"
    site.expect_none(lambda: [problem] if Path(f"/proc/{pid}").exists() else [])
    site.wait("systemd has noticed", lambda: site.node(name).property("totemd", "MainPID") == "0")


def _start_daemon(site: Site, name: str) -> None:
    site.shell(name, "systemctl start totemd")
    site.admit(name)
    wait_for_standbys(site)


def _must_keep_quorum(site: Site, random: Random, way: str) -> None:
    """Ask for the shutdown of a node that the quorum needs."""
    name = random.choice(list(site.daemons))
    with site.starting():
        if (reply := _on_node(site, random, way, "shutdown", name).send()).status not in (1, 409):
            raise Violation("false status", f"quorum needs {name}, but its shutdown got {reply}")


def _shut_down(site: Site, random: Random, way: str, *, named: bool) -> None:
    """Unless it is `named`, the node is the one that gets the released form of the request."""
    name = _target(site, random)
    is_needed = not site.is_majority(others(name, site.members))
    if (named or is_needed) and not site.has_ids:
        raise Unsuited
    if is_needed:
        _must_keep_quorum(site, random, way)
        return
    if named:
        change, via = _on_node(site, random, way, "shutdown", name), random.choice(("", name))
    else:
        route = random.choice(("POST /shutdown", f"POST /shutdown?nodeid={name}")[: 1 + site.has_ids])
        change, via = Change(site, random, way, "node shutdown", route), name
    pid = site.daemons.pop(name)
    with site.starting(*site.owned_by(name)):
        change.make(via)
        _wait_ended(site, name, pid)
    if site.has_ids and len(site.daemons) > 1:
        _must_keep_quorum(site, random, way)
    with site.starting():
        _start_daemon(site, name)
        change.repeat(random.choice(("", name)))


def _shut_down_two(site: Site, random: Random, way: str) -> None:
    """Two administrators each shut down one of three nodes, at the same moment."""
    if len(site.members) != 3 or not site.has_ids:
        raise Unsuited
    names = others(
        _pick(random, (it for it in site.members if _can_empty(site, *others(it, site.members)))), site.members
    )
    changes = [_on_node(site, random, way[:3], "shutdown", name) for name in names]
    entries = random.sample(site.members, 2)
    pids = {name: site.daemons.pop(name) for name in names}
    with ThreadPoolExecutor() as threads:
        replies = dict(zip(names, threads.map(Change.send, changes, entries), strict=True))
    gone = [name for name in names if replies[name].ok]
    if len(gone) == 2:
        raise Violation("wrong node", f"both of {names} were shut down, and quorum is lost")
    site.daemons |= {name: pids[name] for name in names if name not in gone}
    for name in gone:
        _wait_ended(site, name, pids[name])
        site.settle()
        _start_daemon(site, name)


def _invite(site: Site, random: Random, way: str) -> None:
    """The named node, and no other, issues one ticket."""
    if not site.has_ids:
        raise Unsuited
    name, guest = random.choice(site.members), f"guest{random.getrandbits(32)}"
    words = f"cluster invite --issuer {name} --node-name {guest}"
    Change(site, random, way, words, f"POST /nodes/{name}/tickets", {"node_name": guest}).make()
    for each in site.members:
        issued = site.ctl(each, f"cluster invite --list --issuer {each} --json")
        if (count := issued.count(json.dumps(guest))) != (each == name):
            raise Violation("acted twice" if count > 1 else "wrong node", f"{each} has {count} tickets of {name}")


def _token(site: Site, random: Random, way: str) -> None:
    """A late repeat does not bring back a revoked token."""
    name = f"robot{random.getrandbits(32)}"
    (create := Change(site, random, way, f"token create {name}", "POST /tokens", {"name": name})).make()
    Change(site, random, way, f"token revoke {name}", f"DELETE /tokens/{name}").make()
    create.repeat()
    tokens = site.node(random.choice(site.members)).json("token", "list")["tokens"]
    if any(token["name"] == name and token["state"] == "valid" for token in tokens):
        raise Violation("acted twice", f"the revoked token {name} exists")


def _rotate_key(site: Site, random: Random, way: str) -> None:
    def version() -> int:
        return max(site.node(name).status()["configuration"]["version"] for name in site.members)

    with site.starting():
        (change := Change(site, random, way, "cluster rotate-key", "POST /rotate-key")).make()
        before = version()
        change.repeat()
    if version() != before:
        raise Violation("acted twice", "a repeat has rotated the key again")


def _change_ruleset(site: Site, random: Random, _: str) -> None:
    with site.starting():
        firewall(random.choice(list(RULESETS)), site, random)
    if site.has_console and not site.consoles():
        site.ctl(random.choice(site.members), "firewall disable --timeout 90")
        site.closed = set()


def _cut_power(site: Site, random: Random, way: str, *, handicap: str = "") -> None:
    """Compare the promise of a takeover with a power cut. The `handicap` strikes the witness or a standby before."""
    owner = site.owner(_pick(random, site.services.values()))
    able = others(owner, site.members)
    with ExitStack() as repairs:
        if handicap == "witness":
            site.power_off(witness := site.node(_pick(random, filter(None, [site.witness]))))
            repair = witness.start
        elif handicap == "store":
            able.remove(standby := _pick(random, (name for name in able if not site.owned_by(name))))
            site.shell(standby, "systemctl stop totemd-files")
            repair = partial(site.shell, standby, "systemctl start totemd-files")
        elif handicap == "drain":
            repairs.enter_context(
                _drained(site, random, way, _pick(random, (it for it in able if _can_empty(site, it))))
            )
        survives = {
            service.name: site.is_majority(able) and bool(set(able) & set(site.eligible(service)))
            for service in site.owned_by(owner)
        }
        _try_promises(site, owner, survives, via=random.choice([owner, *able]))
        if handicap in ("witness", "store"):
            repair()
        site.node(owner).start()
        site.admit(owner)
        site.settle()
    wait_for_standbys(site)


def _try_promises(site: Site, owner: str, survives: dict[str, bool], via: str) -> None:
    """`survives` is what the model expects for each service. It gives the status time to notice a recent change."""
    said: dict[str, str] = {}

    def agrees() -> bool:
        said.update({name: site.takeover(site.services[name], via) for name in survives})
        return all(said[name].startswith("automatic") == survives[name] for name in survives)

    wait_until(agrees, STATUS_LAG_S, 2)
    # On a busy machine, unrelated warnings would hide a false OK in the exit status.
    is_ok = not all(survives.values()) and any(
        check["id"] == "service_failover" and check["result"] == "passed"
        for check in site.node(via).json("health", "--timeout", "30", check=None)["checks"]
    )
    site.note(f"cutting the power of {owner}; {via} says {said}")
    del site.daemons[owner]
    site.power_off(site.node(owner))
    promised = [name for name in said if said[name].startswith("automatic")]
    site.expect_none(
        lambda: (
            ("false status", f"the takeover of {name} was called automatic, but {problem}")
            for name in promised
            for _, problem in site.service_problems(site.services[name])
        )
    )
    if denied := {name: said[name] for name in said if survives[name] and name not in promised}:
        raise Violation("false status", f"nothing prevents a takeover, but {via} says {denied}")
    if is_ok:
        raise Violation("false status", f"health was OK, although {said}")


STEPS: dict[str, Callable[[Site, Random, str], None]] = {
    "move": _move,
    "restart": _restart,
    "stop-and-start": _stop_and_start,
    "drain": _drain,
    "shutdown": partial(_shut_down, named=True),
    "shutdown-here": partial(_shut_down, named=False),
    "shutdown-two": _shut_down_two,
    "invite": _invite,
    "token": _token,
    "rotate-key": _rotate_key,
    "ruleset": _change_ruleset,
    "power-off": _cut_power,
    "power-off-beside-drain": partial(_cut_power, handicap="drain"),
    "power-off-without-store": partial(_cut_power, handicap="store"),
    "power-off-without-witness": partial(_cut_power, handicap="witness"),
}
