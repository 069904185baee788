"""What a runner knows about a copy that it has not started, but may keep."""

from totemd.ownership.states import PUBLISHED, State


class Legacy:
    """Such a copy was reserved for this node, or an earlier runner has left it running in maintenance."""

    def __init__(self) -> None:
        self.is_reserved = False
        """Whether what is active here was to be adopted, and has not been put under a deadline (OWN-11)."""
        self.state = State.STARTING
        """What to publish about the copy. In maintenance, that is the predecessor's word."""

    def reserve(self) -> None:
        self.is_reserved = True

    def take_word(self, state: State) -> None:
        """Go on publishing what the predecessor has published."""
        assert state in PUBLISHED
        self.state = state

    def note_start(self) -> None:
        """Take note that the copy is this runner's own from now on."""
        self.is_reserved = False

    def note_stop(self) -> None:
        """Take note that nothing is left of the copy."""
        self.is_reserved = False
        self.state = State.STARTING
