"""Timeouts and constants of the ring, derived as corosync derives them (corosync.conf(5), section totem).

All numbers here use the file's units, milliseconds and counts. `parameters` converts times to seconds.
"""

from collections.abc import Iterator, Mapping

from totemd.config.model import TimeoutSource, TotemParameters
from totemd.limits import NET_MTU_DEFAULT, SEQUENCE_WINDOW

DEFAULTS = {
    "token": 3000,
    "token_coefficient": 650,
    "token_warning": 75,
    "token_retransmits_before_loss_const": 4,
    "join": 50,
    "send_join": 0,
    "merge": 200,
    "downcheck": 1000,
    "fail_recv_const": 2500,
    "seqno_unchanged_const": 30,
    "heartbeat_failures_allowed": 0,
    "max_network_delay": 50,
    "window_size": 50,
    "max_messages": 17,
    "miss_count_const": 5,
}
"""Default values of the totem timeouts (in ms) and constants, except those computed from the token timeout."""

ZERO_IS_ZERO = {"token_coefficient", "token_warning", "send_join", "heartbeat_failures_allowed"}
"""The totem settings for which a configured 0 is taken literally. For all others, 0 selects the default."""

TIMEOUT_MIN_MS = 30
HOLD_MIN_MS = 14
TIMEOUT_MAX_MS = 2**32 - 1

# Applies only to clusters managed with `totemctl cluster`. Virtual machines get longer, because snapshots and migration
# pause them.
MANAGED_FAILURE_TIMEOUT_S = {TimeoutSource.MANAGED: 1.0, TimeoutSource.MANAGED_GUEST: 5.0}
"""Default seconds until a silent node is declared failed: one value for physical hosts, and one for VMs.

These apply if totemd manages corosync.conf and totem.token is not set.
"""
FAILURE_TIMEOUT_MAX_S = 86400.0
MANAGED_QUARANTINE_WAIT_S = 300.0

_WITH_MINIMUM = ("max_network_delay", "token", "token_retransmit", "join", "consensus", "merge", "downcheck")
_MESSAGES_BYTES_MAX = 256000


def derive(raw: Mapping[str, int], node_count: int) -> dict[str, int]:
    """Compute the effective totem timeouts and constants (token, consensus and so on), keyed by option name.

    `raw` holds the values set in corosync.conf. Defaults are filled in, token_coefficient is applied to token, and
    unknown keys are ignored. This never raises; validate the result with the function `problems`.
    """
    values = {key: _given(raw, key) or (0 if key in ZERO_IS_ZERO and key in raw else DEFAULTS[key]) for key in DEFAULTS}
    if node_count > 2:
        values["token"] += (node_count - 2) * values["token_coefficient"]
    token = values["token"]
    losses = values["token_retransmits_before_loss_const"]
    values["token_retransmit"] = _given(raw, "token_retransmit") or int(token / (losses + 0.2))
    values["hold"] = _given(raw, "hold") or int(values["token_retransmit"] * 0.8 - 10)
    values["consensus"] = _given(raw, "consensus") or int(1.2 * token)
    return values


def failure_timeout(
    values: Mapping[str, int], raw: Mapping[str, int], default: TimeoutSource
) -> tuple[float, TimeoutSource]:
    """Return how long a node may be unreachable before it is declared failed, if totem.silence is not set.

    The result is (seconds, the source of that value). `raw` holds the totem settings as written in corosync.conf, and
    `values` holds the settings with defaults filled in.
    """
    # Used if totem.silence is unset. The default is normally the token timeout, as in corosync. A managed cluster that
    # does not set totem.token gets the built-in timeout that `default` selects.
    if default in MANAGED_FAILURE_TIMEOUT_S and not _given(raw, "token"):
        return MANAGED_FAILURE_TIMEOUT_S[default], default
    return min(values["token"] / 1000, FAILURE_TIMEOUT_MAX_S), TimeoutSource.TOKEN


def _given(raw: Mapping[str, int], key: str) -> int:
    return raw.get(key, 0)


def problems(values: Mapping[str, int], raw: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    """Yield (key, error message) for each invalid value among the ring's effective timeouts and constants."""
    for key in _WITH_MINIMUM:
        if values[key] < TIMEOUT_MIN_MS:
            yield key, _too_short_message(key, values[key], TIMEOUT_MIN_MS, raw)
    if values["hold"] < HOLD_MIN_MS:
        yield "hold", _too_short_message("hold", values["hold"], HOLD_MIN_MS, raw)
    if values["consensus"] < values["join"]:
        yield "consensus", f"{values['consensus']} ms is less than join ({values['join']} ms); raise consensus"
    for key in ("token", "consensus"):
        if values[key] > TIMEOUT_MAX_MS:
            yield (
                key,
                f"{values[key]} ms (including token_coefficient) is too long; at most {TIMEOUT_MAX_MS} ms are allowed",
            )
    if values["window_size"] + values["max_messages"] > SEQUENCE_WINDOW // 2:
        yield (
            "window_size",
            (
                f"window_size {values['window_size']} and max_messages {values['max_messages']} together exceed "
                f"{SEQUENCE_WINDOW // 2}, half of the ring's sequence number window; lower one of the two settings"
            ),
        )


def _too_short_message(key: str, value: int, minimum: int, raw: Mapping[str, int]) -> str:
    if raw.get(key):
        return f"{value} ms is too short; at least {minimum} ms are required"
    return f"{value} ms, derived from token, is too short (at least {minimum} ms); raise token"


def warnings(values: Mapping[str, int], netmtu: int, node_count: int) -> Iterator[tuple[str, str]]:
    """Yield (key, warning) for each of the ring's effective timeouts and constants that is allowed but unwise."""
    if node_count > 2 and values["consensus"] < values["token"]:
        text = (
            f"{values['consensus']} ms is less than token ({values['token']} ms including token_coefficient), "
            "which with three or more nodes leads to needless membership changes; leave it out or raise it"
        )
        yield "consensus", text
    if values["send_join"] > values["consensus"]:
        text = (
            f"{values['send_join']} ms is more than consensus ({values['consensus']} ms): a ring may never form; a "
            "send_join of 80 ms is enough for 128 nodes"
        )
        yield "send_join", text
    if values["max_messages"] * netmtu > _MESSAGES_BYTES_MAX:
        limit = _MESSAGES_BYTES_MAX // netmtu
        yield (
            "max_messages",
            f"{values['max_messages']} packets per token visit may overflow kernel buffers; use at most {limit}",
        )


def parameters(
    values: Mapping[str, int],
    *,
    netmtu: int = 0,
    cancel_hold: bool = False,
    direct_token: bool = True,
    silence_s: float = 0.0,
    silence_source: TimeoutSource = TimeoutSource.SILENCE,
    written: Mapping[str, int] | None = None,
    token_for_libcpg: bool = False,
    quarantine_wait_s: float = 0.0,
) -> TotemParameters:
    """Build `TotemParameters` from the effective totem settings, converting milliseconds to seconds.

    - `netmtu`: the network MTU in bytes; 0 selects the default.
    - `cancel_hold`: the value of totem.cancel_token_hold_on_retransmit.
    - `direct_token`: whether a sequencer may order the messages instead of the token.
    - `silence_s`: how long a node may be unreachable before it is declared failed.
    - `silence_source`: whether that timeout comes from totem.silence, totem.token or a built-in default.
    - `written`: the settings as written, without defaults.
    - `token_for_libcpg`: whether the token orders while a libcpg client is in a group.
    - `quarantine_wait_s`: the value of totem.quarantine_wait.
    """
    return TotemParameters(
        token_timeout_s=values["token"] / 1000,
        token_retransmit_timeout_s=values["token_retransmit"] / 1000,
        token_hold_timeout_s=values["hold"] / 1000,
        token_retransmits_before_loss_const=values["token_retransmits_before_loss_const"],
        token_warning_percent=values["token_warning"],
        consensus_timeout_s=values["consensus"] / 1000,
        join_timeout_s=values["join"] / 1000,
        send_join_timeout_s=values["send_join"] / 1000,
        merge_timeout_s=values["merge"] / 1000,
        downcheck_timeout_s=values["downcheck"] / 1000,
        fail_recv_const_rotations=values["fail_recv_const"],
        seqno_unchanged_const_rotations=values["seqno_unchanged_const"],
        heartbeat_failures_allowed=values["heartbeat_failures_allowed"],
        max_network_delay_s=values["max_network_delay"] / 1000,
        window_size_packets=values["window_size"],
        max_messages_packets=values["max_messages"],
        miss_count_const_visits=values["miss_count_const"],
        netmtu_bytes=netmtu or NET_MTU_DEFAULT,
        cancel_token_hold_on_retransmit=cancel_hold,
        direct_token=direct_token,
        silence_s=silence_s,
        silence_source=silence_source,
        limits_window=bool(_given(written or {}, "window_size")),
        limits_messages=bool(_given(written or {}, "max_messages")),
        token_for_libcpg=token_for_libcpg,
        quarantine_wait_s=quarantine_wait_s,
    )
