"""Lets totemctl on a booted host reach the sockets of an emulated one, where each command would take ten seconds."""

_SOCKETS = {
    "TOTEMD_SOCKET": (7001, "/run/totemd/totemd.sock"),
    "TOTEMD_FILES_SOCKET": (7002, "/run/totemd-files/files.sock"),
}


def _relay(name: str, listen: str, target: str) -> dict[str, str]:
    return {
        f"{name}.socket": f"[Socket]\nListenStream={listen}\n",
        f"{name}.service": f"[Service]\nExecStart=/lib/systemd/systemd-socket-proxyd {target}\n",
        f"sockets.target.d/{name}.conf": f"[Unit]\nWants={name}.socket\n",
    }


def server_units() -> dict[str, str]:
    """Return the unit files for an emulated host."""
    units: dict[str, str] = {}
    for port, path in _SOCKETS.values():
        units |= _relay(f"lab-{port}", str(port), path)
    return units


def client_units(address: str) -> dict[str, str]:
    """Return the unit files with which a booted host reaches the host at `address`."""
    units: dict[str, str] = {}
    for port, _ in _SOCKETS.values():
        units |= _relay(f"lab-{address}-{port}", f"/run/{address}-{port}", f"{address}:{port}")
    return units


def environment(address: str) -> list[str]:
    """Return the variables with which totemctl uses `client_units`."""
    return [f"{variable}=/run/{address}-{port}" for variable, (port, _) in _SOCKETS.items()]
