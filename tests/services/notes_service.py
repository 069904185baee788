"""An example service that follows CONTRIBUTING.md: any number of notes, stored on every member's disk."""

from enum import IntEnum
from struct import Struct

import msgpack

from totemd.errors import BadPacket
from totemd.services.transfer import Transfer
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

_STATE = Struct("<Q32s")
FILE = "notes"


class Function(IntEnum):
    STATE = 0
    PUT = 1
    CONTENTS = 2


class Notes:
    service_id = 40
    name = "notes"
    message_kinds = len(Function)

    def __init__(self, host):
        self._host = host
        self.version, self.notes = msgpack.unpackb(host.load(FILE) or msgpack.packb([0, {}]))
        self.durable = self.version
        self._transfer = Transfer(host, self.service_id, Function.CONTENTS, self._take_over)
        self._members = ()
        self._states = {}
        self._state_sent = False
        self._later = []
        """Puts received during the state transfer."""

    def put(self, key, text):
        """Multicast a note; return False if that is not possible now."""
        if not self._host.has_quorum or self._host.sync_in_progress:
            return False
        return self._multicast(Function.PUT, msgpack.packb([key, text]))

    def _multicast(self, function, body):
        header = encode_service_header(self.service_id, function, SERVICE_HEADER_SIZE + len(body))
        return self._host.multicast(header + body)

    def retry_pending(self):
        return self._transfer.retry_pending()

    def receive(self, function, sender, message):
        if function == Function.CONTENTS:
            self._transfer.receive(sender, message)
        elif function == Function.STATE:
            self._states[sender] = _STATE.unpack_from(message, SERVICE_HEADER_SIZE)
        elif function == Function.PUT:
            self._later.append(message[SERVICE_HEADER_SIZE:])
            if not self._transfer.expecting:
                self._catch_up()
        else:
            raise BadPacket("notes: no such message", str(function))

    def _catch_up(self):
        puts, self._later = self._later, []
        for put in puts:
            key, text = msgpack.unpackb(put)
            self.notes[key] = text
            self.version += 1
        self._store()

    def _store(self):
        version = self.version

        def stored(error):
            if error is None:
                self.durable = version

        self._host.persist(FILE, self._contents(), stored)

    def _contents(self):
        return msgpack.packb([self.version, dict(sorted(self.notes.items()))])

    def _take_over(self, contents):
        self.version, self.notes = msgpack.unpackb(contents)
        self._catch_up()

    # Synchronization exchanges versions and digests; the contents are transferred afterwards.

    def membership_changed(self, change):
        self._transfer.stop()

    def sync_init(self, transitional, members, ring):
        self._members, self._states, self._state_sent = members, {}, False

    def sync_process(self):
        if not self._state_sent:
            state = _STATE.pack(self.version, Transfer.digest(self._contents()))
            self._state_sent = self._multicast(Function.STATE, state)
        return self._state_sent

    def sync_activate(self):
        newest = max(self._states.values())
        holders = [node for node in self._members if self._states.get(node) == newest]
        if self._host.nodeid not in holders:
            self._transfer.expect(newest[1])
        elif self._host.nodeid == holders[0] and len(holders) < len(self._members):
            self._transfer.send(self._contents())

    def sync_abort(self):
        """Nothing to undo: the next round starts from scratch."""
