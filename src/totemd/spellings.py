"""The aliases of totemctl's commands, which only the reference lists, and the short forms of its options."""

from typing import Final

ALIASES: Final = {
    "history": ("events", "log", "logs"),
    "cluster status": ("cluster show", "cluster info"),
    "cluster create": ("cluster init",),
    "cluster nodes": ("node list", "node ls", "node status", "cluster members"),
    "cluster config": ("config",),
    "cluster config show": ("cluster config cat", "cluster config list"),
    "cluster config history": ("cluster config log",),
    "cluster config validate": ("cluster config check",),
    "cluster link list": ("cluster link ls", "cluster link show", "cluster link status"),
    "cluster link remove": ("cluster link rm", "cluster link delete"),
    "cluster witness status": ("cluster witness show",),
    "cluster witness remove": ("cluster witness rm", "cluster witness delete"),
    "node log": ("node logs",),
    "node remove": ("node rm", "node delete"),
    "service add": ("service create",),
    "service list": ("service ls", "services"),
    "service status": ("service show",),
    "service remove": ("service rm", "service delete"),
    "fence list": ("fence ls", "fence show", "fence status"),
    "fence remove": ("fence rm", "fence delete"),
    "firewall status": ("firewall show",),
    "files ls": ("files list",),
    "files cat": ("files show",),
    "files old": ("files history", "files versions"),
    "files mv": ("files move", "files rename"),
    "files rm": ("files remove", "files delete"),
    "token create": ("token add",),
    "token list": ("token ls", "tokens"),
    "token revoke": ("token remove", "token rm", "token delete"),
    "alerts list": ("alerts ls",),
    "witness status": ("witness list", "witness ls", "witness show"),
    "cpg groups": ("cpg list", "cpg ls"),
    "cmap list": ("cmap ls", "cmap show"),
    "cmap track": ("cmap watch",),
    "cmap delete": ("cmap rm", "cmap remove"),
}
"""The names that people know from other tools, by command.

An alias of a change must have only one possible meaning. `node stop` could mean a drain, a shutdown or a kill, and
`fence add` would hide that `fence set` replaces the node's devices.
"""

SHORT_OPTIONS: Final = {"--all": "-a", "--count": "-n", "--limit": "-n", "--output": "-o", "--yes": "-y"}
"""The short form that an option has in every command. -f means --follow, so --force has none."""
