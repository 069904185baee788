"""Failure detection, the quorum lease and quarantine (protocol/, "Failure detection", "Quorum lease", "Quarantine").

Classes and pure functions:

    lease       who may claim quorum: the only part that safety depends on
    timing      every window, derived from the failure timeout
    link        what has been measured of the path from one peer
    probing     which nodes are sent probes
    blame       which node to go on without, given the faulty links
    quarantine  the record of excluded nodes
    hosts       ICMP hints
    roll_call   broken links that the ring can live with

Functions over the ring's core:

    watch       the timer
    heartbeats  the packets that renew leases and carry the measurements
    grants      connects the lease to the ring and the quorum service
    evidence    all nodes' measurements, put together
    verdicts    gives up nodes that are down or sick, or isolates this one
    admission   when an excluded node may return
    rings       what happens when a ring ends or begins
"""
