"""Argument parsers and help texts for `totemctl firewall`."""

from totemd.durations import Duration
from totemd.presentation.terminal.command_line import Commands


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl firewall` to the argument parser."""
    store = commands.add(
        "set",
        "admin.firewall:set_ruleset",
        "check a ruleset and store it",
        "Check an nftables ruleset and store it. If the firewall is enabled, all nodes apply it. Needs root.",
        """\
The ruleset defines the table `inet totemd` and nothing else. The cluster's own traffic always passes, and so does ssh
unless a rule names its port to drop it. An invalid ruleset changes nothing.

example:
  totemctl firewall set /usr/share/totemd/examples/firewall/web.nft""",
    )
    store.set_defaults(reads="file")
    store.add_argument("file", metavar="FILE", help="the ruleset, or - for standard input")
    enable = commands.add(
        "enable",
        "admin.firewall:enable_firewall",
        "apply the stored ruleset on all nodes",
        "Apply the stored ruleset on all nodes, now and at every boot. Needs root.",
        "Nodes that are down or join later follow by themselves.\n\nexample:\n  totemctl firewall enable",
    )
    disable = commands.add(
        "disable",
        "admin.firewall:disable_firewall",
        "remove the table from all nodes",
        "Remove the firewall's table from all nodes. The ruleset stays stored. Needs root.",
        "example:\n  totemctl firewall disable",
    )
    for parser in (store, enable, disable):
        parser.add_argument(
            "--timeout",
            metavar="TIME",
            dest="timeout_s",
            type=Duration(3600, 0),
            default=10.0,
            help="how long to wait for the nodes to follow; 0 does not wait (default: 10 s)",
        )
    commands.add(
        "status",
        "admin.firewall:firewall_status",
        "show whether each node has applied the ruleset",
        epilog="example:\n  totemctl firewall status",
    )
    unload = commands.add(
        "unload",
        "admin.firewall:unload_firewall",
        "remove the table from this host, even without quorum",
        "Remove the firewall's table from this host. Needs root, but no quorum.",
        """\
The table returns with `totemctl firewall apply`, or at the next boot.

example:
  totemctl firewall unload""",
    )
    unload.add_argument(
        "--purge",
        action="store_true",
        help="also delete the copy for the next boot, on a host that is no longer a node",
    )
    apply = commands.add(
        "apply",
        "admin.firewall:apply_firewall",
        "bring this host's table up to date now",
        "Bring this host's table in line with the shared files. totemd-firewall.service runs this command.",
        "example:\n  totemctl firewall apply",
    )
    apply.add_argument("--keep-unloaded", action="store_true", help="do not undo `totemctl firewall unload`")
