"""Stand-ins for the units of Proxmox VE, with the same dependencies on corosync.service."""

from totemd_lab.booted import BootedNode

STORED_CONFIGURATION = "/etc/pve-corosync.conf"
"""Stands for corosync.conf in pmxcfs's database."""
MANAGERS = ("pve-ha-lrm.service", "pve-ha-crm.service")

_FILE_SYSTEM = f"""\
[Unit]
Wants=corosync.service
Before=corosync.service

[Service]
ExecStartPre=sh -c 'sleep 1; [ ! -e {STORED_CONFIGURATION} ] || cp {STORED_CONFIGURATION} /etc/corosync/corosync.conf'
ExecStart=sleep infinity

[Install]
WantedBy=multi-user.target
"""

_PROBE = "corosync-cmapctl -g totem.version >/dev/null && seen=with || seen=without"
# The real ones take a while to stop, and need the daemon until they have closed their watchdog.
_MANAGER = f"""\
[Unit]
Wants=pve-cluster.service
After=pve-cluster.service corosync.service {{after}}

[Service]
ExecStartPre=sh -c '{_PROBE}; echo %N starts $$seen daemon >>/lab/out/managers'
ExecStart=sleep infinity
ExecStop=sh -c 'sleep 2; {_PROBE}; echo %N stops $$seen daemon >>/lab/out/managers'

[Install]
WantedBy=multi-user.target
"""

UNITS = {
    "pve-cluster.service": _FILE_SYSTEM,
    "pve-ha-crm.service": _MANAGER.format(after=""),
    "pve-ha-lrm.service": _MANAGER.format(after="pve-ha-crm.service"),
}

SAFE_START = ["pve-ha-crm starts with daemon", "pve-ha-lrm starts with daemon"]
SAFE_STOP = ["pve-ha-lrm stops with daemon", "pve-ha-crm stops with daemon"]


def take_reports(machine: BootedNode) -> list[str]:
    """Return what the managers have found at their starts and stops since the last call."""
    file = machine.out / "managers"
    file.touch()
    reports = file.read_text().splitlines()
    file.unlink()
    return reports
