"""Encryption and authentication of the ring's datagrams (protocol/, chapter "Sealed datagrams").

`Seal` encrypts outgoing datagrams and decrypts incoming ones. An unknown node must authenticate in a handshake before
any of its packets is accepted. The cryptography library is imported only when a Seal is created, so daemons of an
unencrypted ring never load it.
"""

from totemd.seal.datagram import OVERHEAD_BYTES, SESSION_SIZE
from totemd.seal.keys import Key, KeyRing, new_key
from totemd.seal.messages import CONTROL_SIZE_MAX, Credentials
from totemd.seal.seal import Seal
from totemd.seal.suite import SUITES
from totemd.seal.verdict import ADMITTED, Reason, Verdict, refused

__all__ = [
    "ADMITTED",
    "CONTROL_SIZE_MAX",
    "OVERHEAD_BYTES",
    "SESSION_SIZE",
    "SUITES",
    "Credentials",
    "Key",
    "KeyRing",
    "Reason",
    "Seal",
    "Verdict",
    "new_key",
    "refused",
]
