"""The size, time and rate limits of the HTTP API."""

from collections import OrderedDict
from typing import Final

JSON_BYTES_MAX: Final = 1024 * 1024
FILE_BYTES_MAX: Final = 1024 * 1024

BODY_TIMEOUT_S: Final = 30.0
REQUEST_TIMEOUT_S: Final = 100.0

DISCARD_BYTES_MAX: Final = 16 * 1024 * 1024
DISCARD_S: Final = 5.0
"""How long the server keeps reading the body of a request that it refuses."""

PIECE_BYTES: Final = 256 * 1024
"""How much of a streamed download is in memory at a time."""

# Together they stay below the number of connections that the daemon and the file store accept from one user.
REQUESTS_MAX: Final = 32
"""The number of requests that may be in progress at once."""
TASKS_MAX: Final = 24
"""How many of these may have an Idempotency-Key, for which each needs a further connection."""
VERIFICATIONS_MAX: Final = 8
"""The number of API tokens that may be verified at once. Further requests wait."""
STREAMS_MAX: Final = 32
"""Maximum number of long-running HTTP requests (event streams and lock requests) that may be open at once."""
BACKUPS_MAX: Final = 2
"""The number of cluster backups that may be in progress at once. Each is kept in a temporary file."""
BACKUP_S: Final = 900.0

STREAM_S: Final = 3600.0
"""The time after which the server ends an event stream. Clients resume with the Last-Event-ID header."""

KEEPALIVE_S: Final = 10.0
"""The interval at which an idle event stream sends a comment, so that proxies keep it open."""

REQUESTS_PER_S: Final = 50
BURST: Final = 200
CLIENTS_MAX: Final = 4096


class RateLimiter:
    """Limits each client to REQUESTS_PER_S, with bursts of BURST. Tracks the CLIENTS_MAX most recent clients."""

    def __init__(self) -> None:
        self._refilled_at: OrderedDict[object, float] = OrderedDict()
        """For each client, the time at which it may send a full burst again."""

    def knows(self, client: object) -> bool:
        """Return whether `client` is among the recent clients whose request rate is being tracked."""
        return client in self._refilled_at

    def allows(self, client: object, now: float) -> bool:
        """Count one request from `client`. Return False if the client has exceeded its rate limit."""
        refilled_at = max(now, self._refilled_at.pop(client, now))
        allowed = refilled_at - now <= (BURST - 1) / REQUESTS_PER_S
        self._refilled_at[client] = refilled_at + allowed / REQUESTS_PER_S
        if len(self._refilled_at) > CLIENTS_MAX:
            self._refilled_at.popitem(last=False)
        return allowed
