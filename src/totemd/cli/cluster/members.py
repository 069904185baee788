"""`totemctl cluster invite`, `leave` and `shutdown`, and `totemctl node remove`."""

import signal
from argparse import Namespace
from contextlib import ExitStack

from totemd.admin.errors import CommandError
from totemd.admin.nodes import nodelist, power, tickets
from totemd.admin.session import Session
from totemd.diagnosis.names import counted, names_of, node_label
from totemd.errors import printable
from totemd.managed.join.ticket import PREFIX, TICKET_SIZE_MAX, WITNESS_PREFIX, parse_any_ticket
from totemd.naming import node_name
from totemd.presentation import outcomes
from totemd.presentation.terminal.command import ask_yes_no, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK, WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.operations import local_session, print_outcome
from totemd.presentation.terminal.secret_words import read_secret
from totemd.presentation.times import moment


def invite(arguments: Namespace) -> int:
    with local_session(arguments) as session:
        if arguments.list:
            found = tickets.list_tickets(session, arguments.issuer)
            text = (
                "\n".join(_ticket_text(session, ticket) for ticket in found)
                or f"{arguments.issuer or 'The cluster'} has not issued any tickets recently."
            )
            print_result(arguments, text, tickets=found)
            return EXIT_OK
        if arguments.revoke is not None:
            found = tickets.revoke_ticket(session, _ticket_id(arguments.revoke), arguments.issuer)
            text = "\n".join(f"Revoked ticket {ticket.id}." for ticket in found)
            text = (
                text
                or f"Nothing to revoke: {arguments.issuer or 'the cluster'} has issued no tickets that are still valid."
            )
            return print_outcome(arguments, session, {"tickets": found, "changed": bool(found)}, text)
        if arguments.replace is None:
            made = tickets.invite(
                session,
                arguments.node_name,
                int(arguments.ttl),
                arguments.votes,
                arguments.uses,
                arguments.witness,
                arguments.issuer,
            )
            return print_outcome(arguments, session, made, _instructions(arguments, made))
        if arguments.issuer is not None:
            raise WrongUsage("--issuer cannot be combined with --replace")
        if arguments.node_name is not None or arguments.votes != 1:
            raise WrongUsage(
                "--node-name and --votes cannot be combined with --replace: "
                "the new host inherits the name and votes of the replaced node"
            )
        made = tickets.replace_node(session, arguments.replace, int(arguments.ttl))
        text = (
            f"{_instructions(arguments, made)}\nThe new host becomes {printable(node_name(made.nodeid, made.name))}. "
            "From then on, the cluster rejects any host that boots from the node's old disk."
        )
        return print_outcome(arguments, session, made, text)


def _instructions(arguments: Namespace, made: tickets.NewTicket) -> str:
    return outcomes.invitation(made, uses=arguments.uses, witness=arguments.witness, issuer=arguments.issuer)


def _ticket_id(given: str) -> str:
    """Return the id in `given`, which is a whole ticket, an id, or "-" for standard input."""
    if given == "-":
        given = read_secret(given, "Ticket", 2 * TICKET_SIZE_MAX, parse_any_ticket).strip()
    return parse_any_ticket(given).ident if PREFIX in given or WITNESS_PREFIX in given else given


def _ticket_text(session: Session, ticket: tickets.TicketState) -> str:
    whom = "for a witness" if ticket.witness else f"for {ticket.node_name or 'any node'}"
    if ticket.replaces:
        whom = f"to replace {node_label(ticket.replaces, names_of(session.daemon.nodes()))}"
    if ticket.max_uses > 1:
        whom = f"for {ticket.max_uses} nodes ({ticket.uses_left} left)"
    until = f"{'until' if ticket.state == 'open' else 'was valid until'} {moment(ticket.expires)}"
    lines = [f"{ticket.id}  {ticket.state}, {until}, {whom}, {counted(ticket.votes, 'vote')}"]
    lines[0] += f", issued by {session.label(str(ticket.issuer))}"
    lines += [f"          {moment(use.when)}  {use}" for use in ticket.uses]
    return "\n".join(lines)


def remove(arguments: Namespace) -> int:
    with report_pending_change(arguments), local_session(arguments) as session:
        done = nodelist.remove_node(session, arguments.node, arguments.force, arguments.timeout)
    return print_outcome(arguments, session, done, outcomes.removal(done))


def leave(arguments: Namespace) -> int:
    with report_pending_change(arguments), local_session(arguments) as session:
        done = nodelist.leave(session, arguments.timeout)
    print_outcome(arguments, session, done, outcomes.departure(done))
    return EXIT_OK if done.ended else EXIT_ERROR


def shut_down(arguments: Namespace) -> int:
    if not (arguments.yes or ask_yes_no("Stop all services, and power off all hosts of the cluster? [y/N] ")):
        raise CommandError("nothing was changed: to stop all services and power off all hosts, add --yes")

    def outlast_session() -> None:
        # The poweroff would end this command before it has printed its result.
        for number in (signal.SIGTERM, signal.SIGHUP):
            handlers.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))

    with ExitStack() as handlers, local_session(arguments) as session:
        return print_outcome(arguments, session, power.shut_down_cluster(session, arguments.timeout, outlast_session))
