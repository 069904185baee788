"""Parsers and help of `totemctl web`, imported only when that command is used."""

from pathlib import Path

from totemd.cli.command_line import Commands, common_options, number
from totemd.web.paths import LOGIN_SOCKET, PORT, RUN, SOCKET_VARIABLE, STATE


def add_commands(commands: Commands) -> None:
    """Add all `totemctl web` commands, the interactive ones first."""
    own = common_options(default=False, daemon="the page", variable=SOCKET_VARIABLE, socket=LOGIN_SOCKET)
    login = commands.add(
        "login",
        "web.login:login",
        "print a link that logs you in to this node's page",
        "Print a link for one login to this node's page, within ten minutes. A session lasts twelve hours at most.",
        """\
Root may do this, and who is in the group totemd-web. By default the page is there for browsers of this machine alone;
the command says how to reach it from another one.

The page itself only looks. With --act this command stays, and runs what is chosen on the page, with your rights.

examples:
  totemctl web login
  totemctl web login --act""",
        common=own,
    )
    login.add_argument("--act", action="store_true", help="run what is chosen on the page, until Ctrl-C")
    token = commands.add(
        "token",
        "web.login:token",
        "have a token with which Prometheus can read /metrics",
        "Print a new token with which /metrics can be read on this node, and nothing else.\n"
        "The one before is not valid any more.",
        """\
Prometheus sends it as `authorization: {credentials: TOKEN}`. With - as TOKEN it is read from standard input: so all
nodes can have the same.

example:
  totemctl web token""",
        common=own,
    )
    token.add_argument("token", metavar="TOKEN", nargs="?", help="have this one, of another node, instead of a new one")
    _add_serve(commands)


def _add_serve(commands: Commands) -> None:
    serve = commands.add(
        "serve",
        "web.serve:serve",
        "serve the page, as totemd-web.service does",
        "Serve this node's page until SIGTERM or Ctrl-C. It asks the daemon, and changes nothing.",
        """\
On a loopback address it is plain HTTP. On any other one it is HTTPS, with a certificate that is made at the first start
unless --certificate names another; `totemctl web login` says its fingerprint.

examples:
  totemctl web serve
  totemctl web serve --listen 0.0.0.0 --name hake.example.org""",
    )
    serve.add_argument("--listen", metavar="ADDRESS", default="127.0.0.1", help="default: 127.0.0.1")
    serve.add_argument("--port", metavar="P", type=number(0, "port", 65535), default=PORT, help=f"default: {PORT}")
    serve.add_argument(
        "--name",
        metavar="NAME",
        action="append",
        default=[],
        help="a name under which browsers find this machine, besides its host name; may be repeated",
    )
    serve.add_argument("--certificate", metavar="FILE", type=Path, help="certificate and its key, in PEM")
    serve.add_argument("--state-dir", metavar="DIR", default=STATE, type=Path, help=f"default: {STATE}")
    serve.add_argument("--run-dir", metavar="DIR", default=RUN, type=Path, help=f"default: {RUN}")
