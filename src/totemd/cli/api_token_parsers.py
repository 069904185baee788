"""Argument parsers and help texts for `totemctl token`, which manages API tokens."""

from totemd.durations import Duration
from totemd.limits import API_ROLES, API_TOKEN_TTL_MAX_S
from totemd.presentation.terminal.command_line import Commands


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl token` to the argument parser."""
    create = commands.add(
        "create",
        "cli.api_tokens:create",
        "create an API token and print it",
        "Create an API token that is valid on every node, and print it. Only its hash is stored.",
        """\
The viewer role has read-only access.

The operator role can also readmit quarantined nodes, announce that a node will pause, reload the
configuration and take cluster locks. It writes shared files with the permissions of the
user totemd-operator.

The oncall role can also restart and move services, drain nodes and read logs.

The admin role can also change nodes, the configuration, services, API tokens and all shared files.

example:
  # Create an operator token named deploy that expires in 90 days.
  totemctl token create deploy --role operator --ttl 90d""",
    )
    create.add_argument(
        "name", metavar="NAME", help="the API token's name, shown in the history beside each change made with it"
    )
    create.add_argument("--role", choices=API_ROLES, default="viewer", help="the token's role (default: viewer)")
    create.add_argument(
        "--ttl",
        metavar="TIME",
        type=Duration(API_TOKEN_TTL_MAX_S, 1),
        help="lifetime, such as 12h (default: unlimited)",
    )
    commands.add(
        "list", "cli.api_tokens:show", "list the API tokens", "List the API tokens.", "example:\n  totemctl token list"
    )
    revoke = commands.add(
        "revoke",
        "admin.nodes.tokens:revoke_token",
        "revoke an API token",
        "Revoke an API token on all members, with its sessions, its join tickets, the tokens that it has created, and "
        "theirs. Absent nodes learn of the revocation when they return.",
        """\
examples:
  # Revoke the API token named deploy.
  totemctl token revoke deploy
  # Retire a token that has created its own successor.
  totemctl token revoke deploy --keep-descendants""",
    )
    revoke.add_argument("name", metavar="NAME", help="the token's name")
    descendants = revoke.add_mutually_exclusive_group()
    descendants.add_argument(
        "--keep-descendants",
        dest="descendants",
        action="store_false",
        help="leave the tokens valid that it has created; never use this after a leak",
    )
    descendants.add_argument(
        "--descendants", action="store_true", default=True, help="revoke those tokens too (the default)"
    )
