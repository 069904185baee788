"""The ring's counters, mostly named after corosync's stats.srp keys. `node.metrics` describes each of them."""

from dataclasses import dataclass, field


@dataclass(slots=True)
class RingStats:
    """The ring's counters since startup. They only increase, except `continuous_gather`, which restarts with each
    new ring.
    """

    orf_token_tx: int = 0
    orf_token_rx: int = 0
    memb_merge_detect_tx: int = 0
    memb_merge_detect_rx: int = 0
    memb_join_tx: int = 0
    memb_join_rx: int = 0
    mcast_tx: int = 0
    mcast_retx: int = 0
    mcast_rx: int = 0
    memb_commit_token_tx: int = 0
    memb_commit_token_rx: int = 0
    token_hold_cancel_tx: int = 0
    token_hold_cancel_rx: int = 0
    operational_entered: int = 0
    operational_token_lost: int = 0
    gather_entered: int = 0
    gather_token_lost: int = 0
    commit_entered: int = 0
    commit_token_lost: int = 0
    recovery_entered: int = 0
    recovery_token_lost: int = 0
    consensus_timeouts: int = 0
    continuous_gather: int = 0
    retransmits_requested: int = 0
    duplicate_tokens: int = 0
    implausible_tokens: int = 0
    alive_tx: int = 0
    token_ask_tx: int = 0
    token_ask_rx: int = 0
    token_loan_tx: int = 0
    token_loan_rx: int = 0
    token_return_rx: int = 0
    direct_mcast_tx: int = 0
    laps: int = 0
    gather_causes: dict[str, int] = field(default_factory=dict)
    """How many times this node has entered GATHER, by cause (such as token loss or a joining node)."""
    submissions_refused: int = 0
    sequencer_timeouts: int = 0
