"""Encryption and authentication of the ring's datagrams (protocol/, chapter "Sealed datagrams").

`Seal` encrypts outgoing datagrams and decrypts incoming ones. An unknown node must authenticate in a handshake before
any of its packets is accepted. The cryptography library is imported only when a Seal is created, so daemons of an
unencrypted ring never load it.
"""

from totemd.seal.datagram import OVERHEAD_BYTES as OVERHEAD_BYTES
from totemd.seal.datagram import SESSION_SIZE as SESSION_SIZE
from totemd.seal.keys import Key as Key
from totemd.seal.keys import KeyRing as KeyRing
from totemd.seal.keys import new_key as new_key
from totemd.seal.messages import CONTROL_SIZE_MAX as CONTROL_SIZE_MAX
from totemd.seal.messages import Credentials as Credentials
from totemd.seal.seal import Seal as Seal
from totemd.seal.suite import SUITES as SUITES
from totemd.seal.verdict import ADMITTED as ADMITTED
from totemd.seal.verdict import Reason as Reason
from totemd.seal.verdict import Verdict as Verdict
from totemd.seal.verdict import refused as refused
