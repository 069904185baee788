"""A scripted joining node that connects directly to a member started by the test."""

import socket
import ssl

from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.messages import NEWEST, Hello, Message, Proof, Prove, decode, encode
from totemd.managed.join.ticket import Ticket


class RawJoiner:
    """One join connection. As a context manager, closes it on exit."""

    def __init__(self, contact: tuple[str, int]) -> None:
        self.stream = secured(contact)

    def __enter__(self) -> RawJoiner:
        return self

    def __exit__(self, *error: object) -> None:
        self.stream.close()

    def say(self, message: Message) -> Message:
        """Send a message and return the reply."""
        self.stream.sendall(encode(message))
        data = b""
        while len(data) < 4 or len(data) < 4 + int.from_bytes(data[:4], "big"):
            part = self.stream.recv(65536)
            assert part, "the member has ended the conversation"
            data += part
        return decode(data[4:])

    def introduce(self, ticket: Ticket, who: Identity, name: str, address: str, public_key: bytes = b"") -> Message:
        """Present a ticket as `who`. Return the member's reply to the proof, or to the hello if it asks for no proof.

        With `public_key`, claim that key instead of `who`'s and send an invalid proof.
        """
        key = public_key or who.public_key
        answer = self.say(Hello(1, ticket.secret, ticket.cluster, name, who.uuid, key, address, 1, None, NEWEST))
        if not isinstance(answer, Prove):
            return answer
        return self.say(Proof(bytes(32)) if public_key else Prover(who, ticket.fingerprint).answer(answer))


def secured(contact: tuple[str, int]) -> ssl.SSLSocket:
    """Open a TLS connection without verifying the peer."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(socket.create_connection(contact, 5))
