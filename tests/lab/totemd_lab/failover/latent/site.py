"""Hosts with a second network for their clients, and small servers that tell a client which host has answered."""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace

from totemd_lab.booted import NAMES, Image
from totemd_lab.failover.debian import DebianServers
from totemd_lab.failover.graphs import Service
from totemd_lab.places import Bridge, Namespace, run

CLIENTS = "192.0.2.{}"
GATEWAY = CLIENTS.format(254)
"""The client's address, and the hosts' router to further clients."""
PORT = 7000
ANY_ADDRESS = "0.0.0.0"
HOST_GIB = 16
SERVICE_GIB = 3

# The uplink eth1 joins the bridge once it is plugged in. guest0 stands for the port of a running guest.
_PREPARE = f"""\
ip link add br1 address 02:00:00:00:01:0$NODEID up type bridge mcast_snooping 0 forward_delay 0
ip link add guest0 master br1 up type veth peer name inside0
ip link set inside0 arp off up
ip address add {CLIENTS.format("$NODEID")}/24 dev br1
ip route add 198.18.0.0/24 via {GATEWAY}
[ -e /lab/out/meminfo ] || cat /proc/meminfo >/lab/out/meminfo
mount --bind /lab/out/meminfo /proc/meminfo
"""
# It follows its configuration by itself, so that a fault can come and go without a command.
_SERVER = """\
#!/usr/bin/perl
use IO::Select;
use IO::Socket::INET;
my ($configuration, $port) = @ARGV;
my $host = `cat /etc/hostname`;
my ($server, $bound);
$SIG{PIPE} = "IGNORE";
while (1) {
    open(my $file, "<", $configuration) or die "$configuration: $!";
    my $wanted = <$file>;
    if ($wanted && $wanted ne $bound) {
        undef $server;
        $server = IO::Socket::INET->new(LocalAddr => $wanted, LocalPort => $port, Listen => 16, ReuseAddr => 1) or die;
        $bound = $wanted;
    }
    if (IO::Select->new($server)->can_read(0.5) && (my $client = $server->accept)) {
        print $client $host;
    }
}
"""


def server(number: int, options: str = "") -> Service:
    """Return a service that answers at its floating address. `options` may refer to its {ip} and {port}."""
    name = f"s{number}"
    unit = f"{name}.service"
    ip = CLIENTS.format(50 + number)
    port = PORT + number
    return Service(
        name,
        listed=[unit],
        workers=[unit],
        addresses=[f"{ip}/24"],
        files={unit: f"[Service]\nExecStart=/usr/local/bin/{name} /lab/out/{name}.listen {port}\n"},
        options=options.format(ip=ip, port=port),
    )


class Site(DebianServers):
    """The ring is on eth0, and the floating addresses are on a bridge with another uplink, as on a hypervisor.

    Whatever a fault changes lies outside the hosts, so that it can also end while its host is off.
    """

    def __init__(self, stack: ExitStack, image: Image, managers: Sequence[str]) -> None:
        self._switch = stack.enter_context(closing(Bridge("eth1")))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        self._switch.attach(self._client, f"{GATEWAY}/24")
        self._uplinks: dict[str, str] = {}
        self.memory_gib: dict[str, int] = {}
        super().__init__(stack, replace(image, prepare=_PREPARE), managers)

    def _form_cluster(self) -> None:
        for name in NAMES:
            self._add_uplink(name)
            self.set_memory(name, HOST_GIB)
        super()._form_cluster()

    def _add_uplink(self, name: str) -> None:
        self._uplinks[name] = self._switch.attach(self.node(name), "198.19.0.1/32")
        self.shell(name, "ip -4 address flush dev eth1 && ip link set eth1 master br1")

    def install_program(self, service: Service) -> None:
        for host in self.nodes:
            program = host.out / service.name
            program.write_text(_SERVER)
            program.chmod(0o755)
            host.must("ln", "-s", f"/lab/out/{service.name}", "/usr/local/bin")
            self.set_listener(host.name, service, ANY_ADDRESS)

    def set_listener(self, name: str, service: Service, address: str) -> None:
        draft = self.node(name).out / "listen"
        draft.write_text(address)
        draft.rename(draft.with_name(f"{service.name}.listen"))

    def set_memory(self, name: str, gib: int) -> None:
        """Change what a host's /proc/meminfo says. Half of the memory is free."""
        self.memory_gib[name] = gib
        free_kib = gib << 19
        text = f"MemTotal: {2 * free_kib:12} kB\nMemFree: {free_kib:12} kB\nMemAvailable: {free_kib:12} kB\n"
        (self.node(name).out / "meminfo").write_text(text)

    def set_uplinks(self, names: Iterable[str], state: str) -> None:
        """Change the switch's ports of several hosts at once, with words of `ip link set`."""
        commands = "".join(f"link set {self._uplinks[name]} {state}\n" for name in names if name in self._uplinks)
        run(self._switch.place, ["ip", "-batch", "-"], text_in=commands)

    def cut_power(self, name: str) -> None:
        self.set_uplinks([name], "nomaster")
        del self._uplinks[name]
        self.power_off(self.node(name))

    def switch_on(self, name: str) -> None:
        self.node(name).start()
        self._add_uplink(name)

    def answers(self, services: Iterable[Service]) -> dict[str, str]:
        """Connect to each service from the clients' network. Return the host that has answered, or ""."""
        script = ""
        for service in services:
            (ip,) = service.ips
            port = PORT + int(service.name.removeprefix("s"))
            script += f"echo {service.name}=$(timeout 2 bash -c 'cat </dev/tcp/{ip}/{port}') &\n"
        lines = run(self._client, ["sh", "-c", f"{script}wait"]).stdout.split()
        return dict(line.split("=") for line in lines)
