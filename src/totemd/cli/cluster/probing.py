"""The network test of `totemctl cluster join`: exchange packets with the members on the ring's own UDP ports."""

import select
import time
from collections.abc import Callable

from totemd.config.model import TransportKind, TransportSettings
from totemd.config.transport import BROADCAST_ADDRESS
from totemd.daemon.net.segments import CONTROL_SIZE, split
from totemd.daemon.net.sockets import RingSockets
from totemd.diagnosis.doctor.firewalls import needs_igmp, ring_ports
from totemd.errors import MachineError
from totemd.firewall.advice import how_to_open_ranges
from totemd.limits import DATAGRAM_SIZE_MAX
from totemd.managed.join.messages import TEXT_MAX, TEXTS_MAX
from totemd.managed.join.probe import PERIOD_S, PROBE_TIMEOUT_S, ProbeOrder, Prober, Proofs

# The test checks its timeout between batches. Without a limit, a busy ring could keep it reading forever.
BATCH_MAX = 1000
"""The maximum number of datagrams that the network test of `totemctl cluster join` reads from a socket in one go."""


def probe(order: ProbeOrder, address: str, warn: Callable[[str], None] | None = None) -> tuple[tuple[str, ...], Proofs]:
    """Test the network between this host's `address` and the cluster that this host is about to join.

    `order` lists the nodes to test. Return (problems, proofs). A proof is a secret value from a node's reply. This host
    later shows the proofs to the cluster, as evidence that the replies arrived. If `warn` is given and only
    multicast fails, that is passed to `warn` and is no problem.
    """
    settings = TransportSettings(
        kind=TransportKind.UDPU if order.mcast_address is None else TransportKind.UDP,
        local_address=address,
        ipv6=":" in address,
        port=order.port,
        mcast_address=order.mcast_address,
        broadcast=order.mcast_address == BROADCAST_ADDRESS,
        ttl=order.ttl,
        block_unlisted_ips=True,
    )
    try:
        sockets = RingSockets(settings)
    except MachineError as error:
        return (str(error)[:TEXT_MAX],), ()
    try:
        prober = Prober(order, address)
        _run(prober, sockets, order)
        if warn is not None and prober.has_unicast and not prober.complete:
            warn(f"{prober.problems()[0]}. Until then the ring uses unicast, which is slower")
            return (), prober.proofs()
        if warn is not None and not prober.complete:
            opening = how_to_open_ranges(ring_ports(settings), igmp=needs_igmp(settings))
            warn(f"if this host or a member has a firewall, open the ring's ports there ({opening})")
        return tuple(problem[:TEXT_MAX] for problem in prober.problems()[:TEXTS_MAX]), prober.proofs()
    finally:
        sockets.close()


def _run(prober: Prober, sockets: RingSockets, order: ProbeOrder) -> None:
    receivers = [sockets.token_receiver]
    if sockets.multicast_receiver is not None:
        receivers.append(sockets.multicast_receiver)
    end = time.monotonic() + PROBE_TIMEOUT_S
    while not prober.complete and (now := time.monotonic()) < end:
        for target, data in prober.due():
            where = sockets.multicast_target if target is None else (target, order.port)
            try:
                sockets.sender.sendto(data, where)
            except OSError:
                # There is no route, or an earlier send caused an ICMP error. The probe will be reported as missing.
                continue
        again = now + PERIOD_S
        while not prober.complete and (left := again - time.monotonic()) > 0:
            for receiver in select.select(receivers, [], [], left)[0]:
                for _ in range(BATCH_MAX):
                    try:
                        data, control, _, _ = receiver.recvmsg(DATAGRAM_SIZE_MAX, CONTROL_SIZE)
                    except OSError:
                        break
                    # The kernel may coalesce several datagrams into one read.
                    for datagram in split(data, control):
                        prober.receive(datagram)
