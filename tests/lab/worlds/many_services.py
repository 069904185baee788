"""The shared files and the daemon's replies of a large cluster whose services all run."""

from contextlib import contextmanager

from fake_daemon import NODES as NODES_REPLY
from fake_daemon import STATUS, FakeDaemon
from totemd import __version__
from totemd.client._files import Files, connector
from totemd.documents import encode, encode_tersely
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, present
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS, ROOT
from totemd.ha.core.model.reports import Fitness, ManagedUnit, NodeReport
from totemd.ownership.rules import Contender, OwnerRecord
from totemd_lab.loopback import LoopbackCluster


def service_files(nodes, services, **reported):
    """Return the contents by path. `reported` are further fields of every entry in the nodes' reports."""
    files = {}
    entries = {nodeid: [] for nodeid in range(1, nodes + 1)}
    for number in range(services):
        name = f"app{number:04}"
        unit = f"{name}.service"
        owner = number % nodes + 1
        definition = Definition(Resources((unit,), (f"198.18.{number // 250}.{number % 250 + 1}/16",)))
        contender = Contender(f"runner{owner}", owner, f"host{owner}")
        held = OwnerRecord(contender, definition.terms, state="running", reason="its node had the fewest services")
        files[f"{DEFINITIONS}/{name}"] = encode(definition)
        files[f"{OWNERS}/{name}"] = encode(held)
        for nodeid, report in entries.items():
            seen = present(f"{unit} is active") if nodeid == owner else CLEAR
            report.append(Fitness(name, units=(ManagedUnit(unit),), observation=seen, **reported))
    for nodeid, report in entries.items():
        files[f"{NODES}/{nodeid}"] = encode_tersely(
            NodeReport(f"runner{nodeid}", services=tuple(report), version=__version__)
        )
    return files


def daemon_replies(nodes, lost=0):
    """Return the replies by request. The last `lost` nodes are down."""
    alive = nodes - lost
    known = [
        NODES_REPLY["nodes"][0]
        | {"nodeid": n, "name": f"n{n}", "local": n == 1, "state": "member" if n <= alive else "dead"}
        for n in range(1, nodes + 1)
    ]
    votes = {"expected": nodes, "highest": nodes, "total": alive, "quorum": nodes // 2 + 1}
    runners = {f"runner{n}": n for n in range(1, alive + 1)}
    status = {**STATUS, "nodeid": 1, "members": known[:alive], "votes": votes, "service_runners": runners}
    host = {"cpus": 16, "cpu_percent": 37.0, "memory_bytes": 64 << 30, "memory_available_bytes": 16 << 30}
    hosts = [{"nodeid": n, "age_s": 0.0, "silent_s": None, "host": host} for n in runners.values()]
    return {"status": status, "nodes": {"nodes": known}, "hosts": {"hosts": hosts}, "history": {"events": []}}


@contextmanager
def large_cluster(directory, nodes, services, lost=0):
    """Yield a fake daemon of that cluster, and a real node whose store has its files."""
    with LoopbackCluster(directory) as lab, FakeDaemon(directory / "fake") as daemon:
        (node,) = lab.form("n1")
        lab.start_stores()
        # Only a runner may write the live state of services.
        with Files(connector(node.store.socket, "contender", role="runner"), 30.0) as files:
            files.change(
                [{"do": "directory", "path": path, "may_exist": True} for path in (ROOT, DEFINITIONS, OWNERS, NODES)],
                caller=("root", "root"),
            )
            for path, data in service_files(nodes, services).items():
                files.change([{"do": "put", "path": path, "data": data}], caller=("root", "root"))
        daemon.version = __version__
        daemon.on("history_track", {})
        for request, reply in daemon_replies(nodes, lost).items():
            daemon.on(request, reply)
        yield daemon, node
