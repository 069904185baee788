"""A call in the background returns its outcome, and its caller can be interrupted anywhere."""

import sys
from itertools import count
from queue import SimpleQueue

import pytest

from totemd.admin.background import BackgroundCall


def test_the_caller_gets_the_value_or_the_exception():
    values = SimpleQueue()
    call = BackgroundCall(lambda: 6 // values.get())
    call.wait(0.01)
    assert not call.is_done
    values.put(2)
    assert (call.result(), call.result(), call.is_done) == (3, 3, True)
    with pytest.raises(ZeroDivisionError):
        BackgroundCall(lambda: 6 // 0).result()


def is_interrupted_at(point):
    """Start and await a call, and raise KeyboardInterrupt at one of the places where Python handles signals."""
    values, points = SimpleQueue(), count()

    def interrupt(_frame, event, _argument):
        if event in ("call", "c_return") and next(points) == point:
            raise KeyboardInterrupt

    try:
        sys.setprofile(interrupt)
        call = BackgroundCall(values.get)
        call.wait(0.001)
        values.put(None)
        call.result()
        sys.setprofile(None)
    except KeyboardInterrupt:
        values.put(None)
        return True
    return False


def test_an_interrupt_at_any_point_stays_an_interrupt():
    interrupted = [is_interrupted_at(point) for point in range(200)]
    assert interrupted[0]
    assert not interrupted[-1]
