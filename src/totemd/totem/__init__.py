"""The Totem ring protocol, as a state machine that does no IO and reads no clock.

`ring.Ring` is the public interface. `core.Core` holds the state of the protocol's four parts:

    membership/   who is in the ring: gather, commit, recovery, install, leave
    ordering/     the token, the total order, retransmission, flow control
    sequencing/   one member orders all messages, so that no sender waits for the token
    detector/     failure detection, the quorum lease, quarantine

Each part keeps its variables in its `state` module. Any part may read them; only the owning package writes them.
"""
