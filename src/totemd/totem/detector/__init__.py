"""Failure detection, the quorum lease and quarantine (protocol/, "Failure detection", "Quorum lease", "Quarantine").

A quorum lease lets one node count another's vote for a limited time. Quarantine keeps a node with a faulty network out
of the ring.

Classes and pure functions:

    lease       decides which votes count towards quorum; the only part that safety depends on
    timing      all intervals and timeouts, derived from the failure timeout
    link        measurements of the path from one peer
    probing     selects the nodes to probe
    blame       selects the nodes to exclude, given the faulty links
    quarantine  the record of excluded nodes
    hosts       tracks which hosts are up, from ICMP replies
    roll_call   finds broken links that the ring tolerates

Functions that operate on the ring's state (`Core`):

    watch       the failure detector's timer
    heartbeats  the packets that renew leases and carry the measurements
    grants      decides who gets a lease and for how long, and tells the quorum service which votes count
    evidence    combines the measurements of all nodes
    verdicts    evicts nodes that are down or keep stalling the ring, or isolates this node
    admission   decides when an excluded node may return
    rings       hooks for the end and the start of a ring
"""
