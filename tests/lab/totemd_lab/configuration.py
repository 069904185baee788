"""Generates the corosync.conf shared by the nodes of a lab ring."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class RingSettings:
    """A ring's settings other than the nodelist. Times are in milliseconds; None selects the default."""

    transport: str = "udp"
    port: int = 5405
    mcast_address: str | None = "239.255.78.1"
    """None: computed by the daemons from the cluster's name."""
    network: str = "10.78.0.{}"
    """Address template for nodes in namespaces. The node id replaces the braces."""
    prefix_length: int = 24
    token_ms: int | None = None
    token_coefficient_ms: int | None = None
    totem: dict[str, str] = field(default_factory=dict)
    """Extra keys for the totem section."""
    quorum: dict[str, str] = field(default_factory=dict)
    """Extra keys for the quorum section."""
    system: dict[str, str] = field(default_factory=dict)
    """Extra keys for the system section."""
    further_networks: tuple[str, ...] = ()
    """As `network`, for links 1 and up."""
    knet_link: dict[str, str] = field(default_factory=dict)
    """Keys for the interface section of each knet link."""


@dataclass(frozen=True)
class Member:
    """One entry of the nodelist."""

    nodeid: int
    address: str
    further: tuple[str, ...] = ()
    """Addresses on links 1 and up."""

    @property
    def name(self) -> str:
        return f"n{self.nodeid}"


def corosync_conf(members: Sequence[Member], settings: RingSettings, state_dir: str, logfile: str) -> str:
    """Return one node's corosync.conf. Nodes differ only in their state directory and log file."""
    totem = {"version": "2", "cluster_name": "lab", "transport": settings.transport}
    if settings.token_ms is not None:
        totem["token"] = str(settings.token_ms)
    if settings.token_coefficient_ms is not None:
        totem["token_coefficient"] = str(settings.token_coefficient_ms)
    totem |= settings.totem
    if totem.get("crypto_cipher", "aes256" if "cluster_id" in totem else "none") == "none":
        # Otherwise the stores and runners would refuse the ring.
        totem.setdefault("secauth", "off")
    interface = {"linknumber": "0", "mcastport": str(settings.port)} if settings.transport != "knet" else {}
    if settings.transport == "udp" and settings.mcast_address is not None:
        interface["mcastaddr"] = settings.mcast_address
    interfaces = [interface] if interface else []
    if settings.knet_link:
        interfaces = [{"linknumber": str(link), **settings.knet_link} for link in range(1 + len(members[0].further))]
    nodes = [
        _section(
            "node",
            {f"ring{link}_addr": address for link, address in enumerate((member.address, *member.further))}
            | {"nodeid": str(member.nodeid), "name": member.name},
        )
        for member in members
    ]
    logging = {"to_syslog": "no", "to_stderr": "yes", "timestamp": "hires", "to_logfile": "no", "logfile": logfile}
    return "".join(
        [
            _section("totem", totem, [_section("interface", keys) for keys in interfaces]),
            _section("nodelist", {}, nodes),
            _section("quorum", {"provider": "corosync_votequorum", **settings.quorum}),
            _section("logging", logging),
            # Real-time scheduling would starve the other nodes of the same machine.
            _section("system", {"sched_rr": "no", "state_dir": state_dir, **settings.system}),
        ]
    )


def _section(name: str, values: dict[str, str], inner: Sequence[str] = ()) -> str:
    body = "".join(f"    {key}: {value}\n" for key, value in values.items())
    return f"{name} {{\n{body}{''.join(inner)}}}\n"


def write_key(path: Path) -> str:
    """Write a random key file, and return its path for `totem.keyfile`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_bytes(os.urandom(128))
    return str(path)
