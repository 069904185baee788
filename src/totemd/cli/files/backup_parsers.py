"""Parsers and help of the `totemctl files` commands for older versions, backup and import."""

from totemd.cli.command_line import FILES_EXIT_HELP as EXIT
from totemd.cli.command_line import Commands
from totemd.cli.files.paths import add_path
from totemd.cli.files.times import moment_from


def add_commands(commands: Commands) -> None:
    """Add the old, restore, outcome, backup and import commands to `totemctl files`."""
    _add_older(commands)
    _add_whole(commands)


def _add_older(commands: Commands) -> None:
    old = commands.add(
        "old",
        "cli.files.reading:old",
        "list older versions of a file, or of what lay in a directory",
        "List older versions of a file, or of what lay in a directory, the latest first. For root.",
        f"""\
Each node keeps its own, for 14 days and up to 512 MiB or a quarter of its disk: one that was away has not got all.

{EXIT}""",
    )
    add_path(old)
    restore = commands.add(
        "restore",
        "cli.files.restoring:restore",
        "bring back how a file or a directory was",
        "Have a file, or a directory with all that was in it, as it was at that time. For root.",
        f"""\
Contents, modes, owners and times are restored. That is a new change: what is there now becomes an older version. What
came later stays, so what was renamed since is in both places afterwards. TIME is a time of day on this node
(2026-12-24 18:00, or 18:00 for today), or how long ago: 10m, 2h, 3d.

If this node's history has a gap, the command restores the closest state that it knows, lists the paths that are missing
or may differ, and exits with status 1. Try another node then.

{EXIT}

example:
  totemctl files restore --at 10m /web      after `rm -r` of the wrong directory""",
    )
    restore.add_argument("--at", metavar="TIME", required=True, type=moment_from, help="how it was then")
    add_path(restore)
    outcome = commands.add(
        "outcome",
        "cli.files.reading:outcome",
        "say what became of a change that was not answered in time",
        "A command whose change was not answered in time says its name, and ends with exit status 4. This tells\n"
        "later, on any node, whether it was done.",
        """\
Exit status: 0 it was done, 1 it was not and will not be, or error, 2 no quorum, 4 it is not known, 64 wrong usage.""",
    )
    outcome.add_argument("name", metavar="CHANGE", help="its name")


def _add_whole(commands: Commands) -> None:
    backup = commands.add(
        "backup",
        "cli.files.whole:backup",
        "write everything into an archive",
        "Write all files, as they are at one moment, into an archive of tar, with owners, modes and times.",
        f"""\
Root's has the secrets as well, so keep it as safe as those; others get what they may read. If its name ends in .gz,
.bz2 or .xz it is compressed. `totemctl files import` puts it back.

{EXIT}

example:
  totemctl files backup /var/backups/files.tar.gz""",
    )
    backup.add_argument("file", metavar="FILE", help="the archive, - for standard output")
    import_ = commands.add(
        "import",
        "cli.files.whole:import_",
        "take over a backup, a directory, or Proxmox's config.db",
        "Import a backup, a directory, or the database of Proxmox's pmxcfs, with modes, owners and times. Nothing is\n"
        "changed unless all of it fits. For root.",
        f"""\
Other clients see all of it at one moment, unless the command says that it arrives in parts. After an interruption run
the same command again.

What is in private/ becomes a secret. Of pmxcfs that is priv/, which becomes private/, and nodes/N/priv/, which becomes
private/nodes/N/.

{EXIT}

examples:
  totemctl files import files.tar.gz         on a new cluster
  totemctl files import /srv/configuration
  totemctl files import /var/lib/pve-cluster/config.db""",
    )
    import_.add_argument("--replace", action="store_true", help="instead of what has the same names at the top")
    import_.add_argument("--without-private", action="store_true", help="leave the secrets out")
    import_.add_argument(
        "source", metavar="FILE", help="the archive, the directory or the database; - for an archive on standard input"
    )
