"""The network of a test cluster: a process that forwards the nodes' datagrams, and can partition them without root.

    python -I relay.py NODES DIRECTORY [direct]

A daemon assumes that its peers use the same port as it does, but here each node has a different port. So when node A
sends to node B, the datagram goes to (B's address, A's port), where the relay listens. The relay forwards it to B from
(A's address, B's port), which is where B expects A to be.

The nodes of a managed cluster share one configuration, and thus one port. With `direct`, the relay chooses such
endpoints, and forwards nothing.

The relay prints each node's [address, port] as a line of JSON. Each line of input lists the partition number of every
node, and is echoed once it is in effect. At the end of its input, as when the test was killed, the relay kills its Unix
process group, which includes the nodes, and DIRECTORY is removed.
"""

import json
import os
import random
import selectors
import shutil
import signal
import socket
import sys
import time
from contextlib import ExitStack, suppress
from itertools import product
from typing import Final

PORTS: Final = range(20_000, 32_000)
PORT_STEP: Final = 10
PROBE_PORT_OFFSET: Final = 7
"""The offset from a daemon's port to the port that it probes on other hosts to see whether they are up.

The relay binds those ports too, so that the kernel does not answer the probes.
"""
BUFFER_BYTES: Final = 4 << 20
ATTEMPTS: Final = 20

type Endpoint = tuple[str, int]


def _choose_endpoints(count: int, port_step: int) -> list[Endpoint]:
    network, port = f"127.{random.randrange(2, 20)}.{random.randrange(256)}", random.choice(PORTS)
    return [(f"{network}.{index + 1}", port + port_step * index) for index in range(count)]


def _bind(nodes: list[Endpoint]) -> dict[Endpoint, socket.socket]:
    """Open the UDP sockets on which the relay intercepts the nodes' traffic, and return them by (address, port).

    Each test node has a different port, but assumes that its peers use the same port as it does. So node A sends to
    node B at (B's address, A's port), where no daemon listens. The relay binds all these mixed pairs.
    """
    sockets = {}
    with ExitStack() as opened:
        for (address, _), port, offset in product(nodes, {port for _, port in nodes}, (0, PROBE_PORT_OFFSET)):
            bound = sockets[address, port + offset] = opened.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0 if offset else BUFFER_BYTES)
            bound.bind((address, port + offset))
        opened.pop_all()
    for node in nodes:
        sockets.pop(node).close()
    return sockets


def _open(count: int, port_step: int) -> tuple[list[Endpoint], dict[Endpoint, socket.socket]]:
    for _ in range(ATTEMPTS):
        nodes = _choose_endpoints(count, port_step)
        try:
            return nodes, _bind(nodes)
        except OSError as error:
            problem = error.strerror
    sys.exit(f"cannot bind UDP ports on the loopback interface: {problem}")


def _forward(nodes: list[Endpoint], sockets: dict[Endpoint, socket.socket]) -> None:
    sides = dict.fromkeys(nodes, 0)
    selector = selectors.DefaultSelector()
    selector.register(sys.stdin, selectors.EVENT_READ)
    for sender, receiver in product(nodes, nodes):
        if sender[1] != receiver[1]:
            selector.register(sockets[receiver[0], sender[1]], selectors.EVENT_READ, (sender, receiver))
    print(json.dumps(nodes), flush=True)
    while True:
        for key, _ in selector.select():
            if key.data is not None:
                sender, receiver = key.data
                with suppress(OSError):
                    data, source = sockets[receiver[0], sender[1]].recvfrom(1 << 16, socket.MSG_DONTWAIT)
                    if source == sender and sides[sender] == sides[receiver]:
                        sockets[sender[0], receiver[1]].sendto(data, receiver)
            elif line := sys.stdin.readline():
                sides = dict(zip(nodes, json.loads(line), strict=True))
                print(line, end="", flush=True)
            else:
                return


def main(count: str, directory: str, mode: str = "") -> None:
    """Relay the test cluster's datagrams until standard input closes, then kill its nodes and delete its files."""
    # The kernel sends SIGHUP to the process group if the test dies while a node is paused.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with suppress(BrokenPipeError):
        _forward(*_open(int(count), 0 if mode == "direct" else PORT_STEP))
    group = os.getpid()
    # The group's leader cannot leave the group, so a child does the cleanup.
    if os.fork():
        os.wait()
        return
    os.setsid()
    os.killpg(group, signal.SIGKILL)
    # A process that is being killed can still complete the creation of a file.
    time.sleep(0.2)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
