"""The ring's callbacks into the groups layer, which packs and reassembles messages like corosync's totempg."""

from totemd.groups.layer import Groups


class Upcalls:
    """The callbacks from the ring to the layer above it, which corresponds to corosync's totempg.

    The ring is created before that layer, so they are set afterwards, by `connect`.
    """

    def connect(self, groups: Groups) -> None:
        """Route the Totem ring's message, token and membership callbacks to `groups` (corosync's totempg)."""
        self.packet_delivered = groups.packet_delivered
        self.members_departing = groups.members_departing
        self.membership_changed = groups.membership_changed
        self.token_received = groups.token_received
        self.token_sent = groups.token_sent
        self.waits_for_token = groups.waits_for_token
        self.switch_reassembly = groups.switch_reassembly
