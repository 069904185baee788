"""Measure the failover of PostgreSQL under Patroni, on totemd and on etcd (needs root; about five minutes).

Two databases with the settings of examples/patroni run side by side on the same two booted servers. One uses totemd and
its witness, the other three members of Debian's etcd. The host that has both primaries loses power. Exits with 1
if an acknowledged transaction is lost, or a database has two primaries.
"""

import random
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench_script import parser_for
from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.postgresql.hosts import PORT, Database, build_packages
from totemd_lab.witnessed.hosts import NODES, other

PORTS = {"totemd": PORT, "etcd": PORT + 1}
LOOP_WAIT_S = 2
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}

_ETCD = """\
ETCD_NAME={name}
ETCD_LISTEN_PEER_URLS=http://{address}:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{address}:2380
ETCD_LISTEN_CLIENT_URLS=http://{address}:2379
ETCD_ADVERTISE_CLIENT_URLS=http://{address}:2379
ETCD_INITIAL_CLUSTER={members}
ETCD_DATA_DIR=/var/lib/etcd/bench
"""
_SECOND_PATRONI = """\
sed -e 's/^totemd:.*/etcd3: {{hosts: "{hosts}"}}/' \
    -e 's/:5432/:5433/; s/:8008/:8009/; s,postgresql/patroni,postgresql/etcd,' \
    -e '/^postgresql:/a\\  pgpass: /var/lib/postgresql/pgpass-etcd' /etc/patroni/config.yml >/etc/patroni/etcd.yml
sed 's,/config.yml,/etcd.yml,' /lib/systemd/system/patroni.service >/etc/systemd/system/patroni-etcd.service
systemctl enable --now patroni-etcd
"""


def start_database_on_etcd(site: Database) -> None:
    members = ",".join(f"{name}=http://{address}:2380" for name, address in ADDRESSES.items())
    for name, address in ADDRESSES.items():
        site.slowly(name, "apt-get install etcd-server")
        settings = _ETCD.format(name=name, address=address, members=members)
        site.shell(name, "cat >/etc/default/etcd && systemctl restart --no-block etcd", settings)
    for node in NODES:
        site.shell(node, _SECOND_PATRONI.format(hosts=",".join(f"{one}:2379" for one in ADDRESSES.values())))
    site.start_clients(PORTS["etcd"])


def gather_primaries(site: Database) -> str:
    """Wait until both databases can fail over, with their primaries on one host. Return that host."""
    site.wait_for_ring()
    primary = site.wait_for_standby()
    if site.wait_for_standby(PORTS["etcd"]) != primary:
        site.shell(primary, "patronictl -c /etc/patroni/etcd.yml switchover --force")
        assert site.wait_for_standby(PORTS["etcd"]) == primary
    return primary


def measure(site: Database, rounds: int) -> None:
    print("| round | host had etcd's leader | totemd, s | etcd, s |\n|---|---|---|---|")
    times: dict[str, list[float]] = {name: [] for name in PORTS}
    # No cuts: after one, the former primary on etcd has been seen to promote itself again and leave no standby.
    for number in range(1, rounds + 1):
        primary = gather_primaries(site)
        metrics = site.shell(primary, f"curl -s --noproxy '*' http://{ADDRESSES[primary]}:2379/metrics")
        # The power fails at any point of Patroni's cycle.
        time.sleep(random.uniform(1, 2) * LOOP_WAIT_S)
        began = time.monotonic()
        with faults.powered_off(site, site.node(primary)):
            for name, port in PORTS.items():
                times[name].append(site.wait_for_write(other(primary), began, port))
        had_leader = "yes" if "\netcd_server_is_leader 1" in metrics else "no"
        print(f"| {number} | {had_leader} | {times['totemd'][-1]:.1f} | {times['etcd'][-1]:.1f} |", flush=True)
    print(f"| median | | {median(times['totemd']):.1f} | {median(times['etcd']):.1f} |")


def main() -> int:
    parser = parser_for(__doc__)
    parser.add_argument("--rounds", type=int, default=4, choices=range(1, 51), metavar="N", help="default: 4")
    parser.add_argument("--packages", type=Path, metavar="DIRECTORY", help="from make deb (default: build them)")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        site = Database(stack, arguments.packages or build_packages(stack))
        site.start_database()
        start_database_on_etcd(site)
        measure(site, arguments.rounds)
        failures = [f"FAILED on {name}: {text}" for name, port in PORTS.items() for text in site.violations(port)]
    for failure in failures:
        print(failure, file=sys.stderr)
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
