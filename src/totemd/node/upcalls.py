"""The ring's callbacks into the groups layer, which packs and reassembles messages like corosync's totempg."""

from totemd.groups.layer import Groups


class Upcalls:
    """Late-bound callbacks, needed because the ring is created before the groups layer above it."""

    def connect(self, groups: Groups) -> None:
        """Route the ring's callbacks to `groups`."""
        self.packet_delivered = groups.packet_delivered
        self.membership_changed = groups.membership_changed
        self.token_received = groups.token_received
        self.token_sent = groups.token_sent
        self.waits_for_token = groups.waits_for_token
        self.switch_reassembly = groups.switch_reassembly
