"""Messages for commands interrupted by Ctrl-C, which say whether a proposed configuration change is still pending."""

from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from totemd.client.config_records import ConfigurationVersion
from totemd.client.errors import ConnectionLost
from totemd.errors import TotemdError, printable
from totemd.managed.editing.nodelist import leaving_nodes
from totemd.presentation.terminal.command import CommandError, connect
from totemd.presentation.terminal.command_line import interrupted_status, print_error

HISTORY: Final = "to see the outcome, run: totemctl cluster config history"


@contextmanager
def report_interrupt(arguments: Namespace, what: Callable[[], str]) -> Iterator[None]:
    """If Ctrl-C interrupts the `with` block, print "interrupted" and the text from `what()`, then re-raise."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        with suppress(TotemdError, OSError, KeyboardInterrupt):
            print_error(f"interrupted; {what()}", interrupted_status(interrupt), as_json=arguments.json)
        raise


@contextmanager
def report_pending_change(arguments: Namespace) -> Iterator[None]:
    """Wrap a `with` block that changes corosync.conf.

    On Ctrl-C or a lost connection to the daemon, tell the user whether the change is still pending.
    """
    with report_interrupt(arguments, lambda: _query_pending_change(arguments)):
        try:
            yield
        except ConnectionLost as error:
            text = str(error)
            with suppress(TotemdError, OSError):
                text += f"; {_query_pending_change(arguments)}"
            raise CommandError(text) from None


def _query_pending_change(arguments: Namespace) -> str:
    # Closing the original connection has cancelled any request that was still queued.
    with connect(arguments) as client:
        return _describe_pending_change(client.config_show())


def _describe_pending_change(found: ConfigurationVersion) -> str:
    if found.pending is not None:
        what = f"{printable(found.pending.what)}, by {printable(found.pending.who)}"
        return (
            f"the nodes are already deciding on version {found.pending.version} of the configuration ({what}), "
            f"so it is too late to cancel; {HISTORY}"
        )
    leaving = leaving_nodes(found.text or "")
    if leaving:
        return (
            f"{printable(', '.join(leaving))} will be removed from the cluster as soon as its daemon exits. To keep "
            "the node, first run `totemctl cluster config edit` and delete the keys `leaving` and `quorum_votes` "
            "from its nodelist entry"
        )
    return f"no change is pending; {HISTORY}"
