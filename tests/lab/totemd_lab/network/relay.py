"""A bad cable in user space: forwards frames between two tap devices with loss, delay, flapping or a size limit.

    python relay.py TAP TAP IMPAIRMENT_AS_JSON

Creates both devices, prints "ready" and runs until it is killed, which removes them. It needs no netem and only the
standard library. Both directions are impaired alike. ARP is affected by flapping only: otherwise a long delay or a high
loss would turn into a complete outage whenever a neighbour entry expires.
"""

import fcntl
import json
import os
import random
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

TUNSETIFF: Final = 0x400454CA
IFF_TAP_NO_PI: Final = 0x0002 | 0x1000
ETHERNET_HEADER_BYTES: Final = 14
ETHERTYPE_ARP: Final = b"\x08\x06"
QUEUE_MAX: Final = 20_000
"""Delayed frames; further ones are dropped."""


@dataclass(frozen=True)
class Impairment:
    """The properties of a link, in each direction. The defaults describe a good link."""

    loss_percent: float = 0.0
    delay_s: float = 0.0
    down_s: float = 0.0
    """Flapping: the link starts down for this long, then is up for `up_s`, and so on."""
    up_s: float = 1.0
    mtu_bytes: int = 65_535
    """Larger IP packets are dropped without an ICMP message."""

    def delay_of(self, frame: bytes, elapsed_s: float) -> float | None:
        """The delay of a frame that is sent `elapsed_s` after the fault began; None if the frame is lost."""
        if elapsed_s % (self.down_s + self.up_s) < self.down_s:
            return None
        if frame[12:14] == ETHERTYPE_ARP:
            return 0.0
        if len(frame) - ETHERNET_HEADER_BYTES > self.mtu_bytes or random.random() * 100 < self.loss_percent:
            return None
        return self.delay_s


def _create_tap(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    return descriptor


def _forward(one: int, other: int, impairment: Impairment) -> None:
    delayed: deque[tuple[float, int, bytes]] = deque()
    began = time.monotonic()
    while True:
        timeout_s = max(0.0, delayed[0][0] - time.monotonic()) if delayed else None
        for source in select.select([one, other], [], [], timeout_s)[0]:
            frame, now = os.read(source, 65_536), time.monotonic()
            target = other if source == one else one
            delay_s = impairment.delay_of(frame, now - began)
            if delay_s == 0:
                _write(target, frame)
            elif delay_s is not None and len(delayed) < QUEUE_MAX:
                delayed.append((now + delay_s, target, frame))
        while delayed and delayed[0][0] <= time.monotonic():
            _write(*delayed.popleft()[1:])


def _write(tap: int, frame: bytes) -> None:
    # Fails with EIO until the device has been set up.
    with suppress(OSError):
        os.write(tap, frame)


if __name__ == "__main__":
    taps = _create_tap(sys.argv[1]), _create_tap(sys.argv[2])
    print("ready", flush=True)
    _forward(*taps, Impairment(**json.loads(sys.argv[3])))
