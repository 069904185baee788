"""Command-line parsers for the `totemctl cluster` subcommands that manage configuration and keys.

These are `config`, `rotate-key`, `renew-session` and `keygen`.
"""

import argparse
from typing import Final

from totemd.presentation.terminal.command_line import CHANGE_EXIT_HELP, Commands, number, seconds

_FILE_HELP: Final = "a corosync.conf, - for standard input (default: this node's)"


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add the subcommands `config`, `rotate-key`, `renew-session` and `keygen` to `totemctl cluster`."""
    config = commands.add(
        "config",
        None,
        "show and change the replicated configuration",
        "Manage the versioned configuration that all nodes of a managed cluster share. You can change it from any "
        "node. Every node that is present checks the change; if all accept it, it takes effect everywhere at the "
        "same time. Absent nodes receive it when they return.",
        """\
Each node writes a copy of the cluster's configuration to its corosync.conf, for people and other programs to read.
Editing that file has no effect, except that the daemon reports the difference. `config diff` shows such an edit, and
`config apply` applies it to the cluster.

To recover from a configuration with which no daemon can start:
  1. Stop all daemons.
  2. On every node, correct corosync.conf and raise its config_version.
  3. On every node, move the stored configuration history (STATE_DIR/changes)
     out of the daemon's state directory.
  4. Start the daemons. They import corosync.conf and begin a new
     configuration history.

If the problem is that node addresses have changed, use `totemctl node set` instead.

examples:
  totemctl cluster config edit
                              # change the configuration in an editor
  totemctl cluster config history
                              # list recent configuration changes""",
    )
    actions = Commands(config, common, "actions")
    _add_views(actions)
    _add_settings(actions)
    _add_changes(actions)
    _add_keys(commands)


def _add_views(actions: Commands) -> None:
    show = actions.add(
        "show",
        "cli.cluster.config:show",
        "print the current configuration",
        "Print the current or an earlier version of the configuration, in corosync.conf format.",
        """\
The last 20 configuration versions are kept. --json adds who made the version, when and why, and whether this node's
corosync.conf matches it.

example:
  totemctl cluster config show > /etc/corosync/corosync.conf
                              discard manual edits""",
    )
    show.add_argument(
        "version",
        metavar="VERSION",
        nargs="?",
        type=number(0, "version"),
        help="configuration version to print (default: current)",
    )
    diff = actions.add(
        "diff",
        "cli.cluster.config:diff",
        "compare a file with the current configuration",
        "Show how this node's corosync.conf, or FILE, differs from the current version (or from version N).",
        """\
Exit status: 0 the configurations are equivalent, 1 they differ or an error occurred, 64 usage error.""",
    )
    diff.add_argument("file", metavar="FILE", nargs="?", help=_FILE_HELP)
    diff.add_argument(
        "--version",
        metavar="N",
        type=number(0, "version"),
        help="compare with configuration version N instead of the current version",
    )
    validate = actions.add(
        "validate",
        "cli.cluster.config:validate",
        "validate a configuration file on all online nodes",
        "Ask every online node whether it would accept a configuration file. Nothing is stored or changed.",
        f"""\
To validate the file, each node resolves the host names, looks for itself in the nodelist, and checks that any change
of votes is safe for quorum. Syntax errors are reported with file and line before any node is asked.
(`totemd -t -c FILE` checks a file on this host only.)

{CHANGE_EXIT_HELP}""",
    )
    validate.add_argument("file", metavar="FILE", nargs="?", help=_FILE_HELP)
    history = actions.add(
        "history",
        "cli.cluster.config:history",
        "list configuration changes and their outcomes",
        "List recent changes, newest last, with the reasons for any refusals. The last 100 are kept.",
        """\
outcomes:
  committed    the cluster accepted the change
  rejected     a node refused the change
  aborted      the nodes did not decide on the change in time
  reverted     this node had no quorum and restored the previous version itself
  rolled-back  the cluster agreed to restore an earlier version""",
    )
    history.add_argument(
        "--limit", metavar="N", type=number(1, "count"), help="show only the last N configuration changes"
    )


def _add_settings(actions: Commands) -> None:
    get = actions.add(
        "get",
        "cli.cluster.unattended.settings:get",
        "print the value of one setting",
        "Print the value of KEY as it is written in the current configuration.",
        """\
If KEY is not set in the configuration, its default is described on standard error.

Exit status: 0 KEY is set, 1 error, 3 KEY is not set, 64 usage error.

example:
  totemctl cluster config get totem.transport""",
    )
    assign = actions.add(
        "set",
        "cli.cluster.unattended.settings:change",
        "change one setting on all nodes",
        "Set KEY to VALUE on all nodes. If it already has that value, succeed without creating a new version.",
        f"""\
Only KEY changes. Comments and other settings are preserved, even those that someone else changes at the same time.
There are separate commands for changing nodes and links, and for adding or removing a witness.

{CHANGE_EXIT_HELP}

examples:
  totemctl cluster config set totem.silence 2000
                              set the failure timeout to 2000 ms
  totemctl cluster config set totem.interface.0.ttl 2 --dry-run
                              check a change without applying it
  totemctl cluster config set logging.logger_subsys.CPG.debug on
                              enable debug logging for CPG""",
    )
    unset = actions.add(
        "unset",
        "cli.cluster.unattended.settings:change",
        "reset one setting to its default on all nodes",
        "Remove KEY from the configuration on all nodes. If it is not set, succeed without creating a new version.",
        f"""\
{CHANGE_EXIT_HELP}

example:
  totemctl cluster config unset totem.silence
                              # use the default failure timeout again""",
    )
    for parser in (get, assign, unset):
        parser.add_argument("key", metavar="KEY", help="the setting's section and name, such as totem.token")
    assign.add_argument("value", metavar="VALUE", help="the new value, as it is written in corosync.conf")
    unset.set_defaults(value=None)
    for parser in (assign, unset):
        _add_change_options(parser)
        _add_dry_run(parser)


def _add_changes(actions: Commands) -> None:
    edit = actions.add(
        "edit",
        "cli.cluster.change:edit",
        "edit the configuration and apply it to the whole cluster",
        "Open a copy of the current configuration in $VISUAL or $EDITOR (default: vi). The result is checked by all "
        "nodes, shown as a diff and applied after you confirm.",
        f"""\
config_version is incremented for you. If validation fails, you can edit the file again. If your edits are not applied,
the command saves them to a file and prints its path.

{CHANGE_EXIT_HELP}""",
    )
    _add_change_options(edit)
    edit.add_argument(
        "--yes", action="store_true", help="apply the edited configuration without asking for confirmation"
    )
    apply = actions.add(
        "apply",
        "cli.cluster.change:apply",
        "apply a configuration file on all nodes",
        "Propose a file as the next version of the configuration, and wait until it is active on all members.",
        f"""\
The file must be based on the current version, as shown by its totem.config_version. A file based on an older version
would undo later changes, so it is refused unless --force is given.

If the cluster has no quorum within the --rollback-after time, the nodes roll back to the previous version and record
that in the history. Changes to votes, quorum options or encryption keys are never rolled back automatically.

{CHANGE_EXIT_HELP}

examples:
  totemctl cluster config apply
                              # apply manual edits of this node's file
  totemctl cluster config apply new.conf --dry-run
                              # check new.conf without applying it
  totemctl cluster config apply new.conf -m 'longer token timeout'
                              # apply new.conf, with a note for the history""",
    )
    apply.set_defaults(reads="file")
    apply.add_argument("file", metavar="FILE", nargs="?", help=_FILE_HELP)
    _add_change_options(apply)
    _add_dry_run(apply)
    apply.add_argument("--force", action="store_true", help="accept a file with an outdated config_version")
    rollback = actions.add(
        "rollback",
        "cli.cluster.change:rollback",
        "roll back to an earlier version on all nodes",
        "Apply the text of an earlier version as the next version. Version numbers only increase: rolling back from "
        "8 to 7 creates version 9 with the content of 7.",
        f"""\
A rollback does not change the encryption keys. It cannot bring back a removed node either, so a version from before
a node's removal is refused.

{CHANGE_EXIT_HELP}""",
    )
    rollback.add_argument(
        "version",
        metavar="VERSION",
        nargs="?",
        type=number(0, "version"),
        help="configuration version to restore (default: the previous one)",
    )


def _add_dry_run(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help="only show the diff and whether the nodes would accept the new configuration",
    )


def _add_change_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-m", "--message", metavar="TEXT", help="description of the change, for the configuration history"
    )
    parser.add_argument(
        "--rollback-after",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="roll back if the cluster has no quorum this many seconds after the change (default: 30)",
    )


def _add_keys(commands: Commands) -> None:
    rotate = commands.add(
        "rotate-key",
        "cli.cluster.change:rotate_key",
        "replace the cluster's and the nodes' keys without downtime",
        "Generate a new key, send it to every node encrypted for that node only, and switch all nodes to it at once. "
        "Messages keep flowing: packets in transit under the old key are still accepted briefly.",
        f"""\
Each node also gets a new key of its own, all old keys are erased, and all join tickets are revoked. A copy of a node's
disk can then no longer rejoin or fetch the cluster key.

That is impossible while a node is absent, with a witness, or until you confirm that removed hosts stay off. The command
then replaces only the cluster key, which absent nodes receive when they return, and says what is left to do.

{CHANGE_EXIT_HELP}""",
    )
    rotate.add_argument("--node-keys", action="store_true", help="fail if the nodes' own keys cannot be renewed")
    rotate.add_argument(
        "--cluster-key-only",
        action="store_true",
        help="keep the nodes' own keys and the tickets, so that snapshots of the nodes can still rejoin",
    )
    rotate.add_argument(
        "--without",
        action="append",
        metavar="NODE,...",
        help="shut out these absent nodes, which must then join again; implies --node-keys",
    )
    rotate.add_argument(
        "--forget-removed",
        action="store_true",
        help="confirm that removed and replaced hosts will never start again; implies --node-keys",
    )
    keygen = commands.add(
        "keygen",
        "cli.cluster.config:keygen",
        "generate a key file for an encrypted ring",
        "Write a new random key to FILE, readable only by its owner. An existing file is not overwritten.",
        """\
To encrypt a manually configured ring, copy the new key file to all nodes. Then set `secauth: on` and `keyfile: FILE`
in the totem section of corosync.conf. A managed cluster does not need this command: `create`, `join` and `rotate-key`
handle its keys.

example:
  totemctl cluster keygen /etc/corosync/authkey""",
    )
    keygen.add_argument("file", metavar="FILE")
