"""The `construct` definitions of all of totemd's wire formats: the specification in executable form.

There is one module per chapter of protocol/, such as `totem` (ring packets), `groups` (packing and the group header),
`sync`, `services` and `native` (the client socket). `describe` decodes a datagram for display. The daemon has its own
codecs instead, and a test checks both against the golden vectors.
"""

from totemd_protocol.describe import describe, jsonable

__all__ = ["describe", "jsonable"]
