"""What a runner knows about a copy that it has not started, but may keep."""

from totemd.ownership.states import PUBLISHED, State


class Legacy:
    """Such a copy was reserved for this node, or an earlier runner has left it running."""

    def __init__(self) -> None:
        self.is_reserved = False
        """Whether what is active here was to be adopted, and has not been put under a deadline (OWN-11)."""
        self.is_inherited = False
        """Whether this runner has the service from an earlier one, and has not started it since."""
        self.state = State.STARTING
        """What to publish about the copy: the predecessor's word, if there was one."""

    def reserve(self) -> None:
        self.is_reserved = True

    def inherit(self) -> None:
        self.is_inherited = True

    def take_word(self, state: State) -> None:
        """Go on publishing what the predecessor has published."""
        assert state in PUBLISHED
        self.state = state

    def note_start(self) -> None:
        """Take note that the copy is this runner's own from now on."""
        self.is_reserved = False
        self.is_inherited = False

    def end_stay(self) -> None:
        """Take note that the service is not this host's."""
        self.is_inherited = False

    def note_stop(self) -> None:
        """Take note that nothing is left of the copy."""
        self.is_reserved = False
        self.state = State.STARTING
