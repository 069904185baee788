"""Failure detection, the quorum lease and quarantine (protocol/, "Failure detection", "Quorum lease", "Quarantine").

lease       who may claim quorum: the only part that safety depends on
timing      every window, derived from the failure timeout
link        what has been measured of the path from one peer
heartbeats  the packets that renew leases and carry the measurements
watch       the detector's timer: gives up nodes that are down or sick, or isolates this one
blame       which node to go on without, given the faulty links
quarantine  the record of excluded nodes; admission, when they may return
hosts       ICMP hints; roll_call, broken links that the ring can live with
"""
