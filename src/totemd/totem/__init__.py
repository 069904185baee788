"""The Totem ring, without IO or a clock. `ring.Ring` is the interface; `core.Core` holds its four parts.

    membership/   who is in the ring: gather, commit, recovery, install, leave
    ordering/     the token, the total order, retransmission, flow control
    lending/      the direct token: an idle token is lent to the node that wants to send
    detector/     failure detection, the quorum lease, quarantine

Each part keeps its variables in its `state` module. Any part may read them; only the owning package writes them.
"""
