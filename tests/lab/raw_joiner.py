"""A joining node that says what it is told to, over a connection of its own to a member that the test has started."""

import socket
import ssl

from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.messages import Hello, Message, Proof, Prove, decode, encode
from totemd.managed.join.ticket import Ticket


class RawJoiner:
    """One conversation; a context manager that ends it."""

    def __init__(self, contact: tuple[str, int]) -> None:
        self.stream = secured(contact)

    def __enter__(self) -> "RawJoiner":
        return self

    def __exit__(self, *error: object) -> None:
        self.stream.close()

    def say(self, message: Message) -> Message:
        """The answer to a message."""
        self.stream.sendall(encode(message))
        data = b""
        while len(data) < 4 or len(data) < 4 + int.from_bytes(data[:4], "big"):
            part = self.stream.recv(65536)
            assert part, "the member has ended the conversation"
            data += part
        return decode(data[4:])

    def introduce(self, ticket: Ticket, who: Identity, name: str, address: str, public_key: bytes = b"") -> Message:
        """Come with a ticket as that node; gives what the member says to the proof, or in place of asking for one.
        `public_key`: another one than that of `who`, for which the proof must be wrong."""
        key = public_key or who.public_key
        answer = self.say(Hello(1, ticket.secret, ticket.cluster, name, who.uuid, key, address, 1, None, 2))
        if not isinstance(answer, Prove):
            return answer
        return self.say(Proof(bytes(32)) if public_key else Prover(who, ticket.fingerprint).answer(answer))


def secured(contact: tuple[str, int]) -> ssl.SSLSocket:
    """A connection whose other end may be anybody."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(socket.create_connection(contact, 5))
