"""Each function of daemon/_syscalls.c behaves like its Python twin: both get the same input and the same assertions."""

import ctypes
import errno
import gc
import mmap
import multiprocessing
import os
import select
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from random import Random
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from c_syscalls import FLAGS, c_syscalls
from compiling import c_compiler
from totemd.daemon import syscalls
from totemd.daemon.net.segments import SEGMENTS_MAX, can_segment, coalesce, send_together
from totemd.daemon.syscalls import FUTEX_NUMBER, FUTEX_STEP_MAX
from totemd_lab.requirements import refuse

pytestmark = pytest.mark.realtime

NAMES = {"receive_many", "send_to_many", "futex_add", "read_clock"}
PYTHON = SimpleNamespace(**{name: getattr(syscalls, f"python_{name}") for name in NAMES})
IPV4, IPV6 = "127.0.0.1", "::1"
LARGEST = {IPV4: 65507, IPV6: 65527}
WAIT_S = 5

needs_futex = pytest.mark.skipif(FUTEX_NUMBER < 0, reason="futex(2) is not supported on this architecture")


@pytest.fixture(scope="module")
def twins():
    return c_syscalls(), PYTHON


@pytest.fixture(scope="module", params=[IPV4, IPV6])
def host(request):
    try:
        bound(request.param).close()
    except OSError as error:
        pytest.skip(f"cannot bind to {request.param}: {error}")
    return request.param


@pytest.fixture(scope="module")
def offload():
    with bound() as sender:
        if not can_segment(sender):
            pytest.skip("this kernel does not support UDP_SEGMENT")


def bound(host=IPV4):
    opened = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    opened.setblocking(False)
    opened.bind((host, 0))
    return opened


def target(receiver):
    return receiver.getsockname()[:2]


def waiting(receiver):
    found = []
    with suppress(BlockingIOError):
        while True:
            found.append(receiver.recv(1 << 16))
    return found


@contextmanager
def shared_word():
    """Yield the descriptor of a shared file, and its mapped first word."""
    with tempfile.TemporaryFile() as file:
        file.truncate(mmap.PAGESIZE)
        word = ctypes.c_uint32.from_buffer(mmap.mmap(file.fileno(), mmap.PAGESIZE))
        yield file.fileno(), word


def fails_with(number):
    return pytest.raises(OSError, match=rf"\[Errno {number}\]")


@st.composite
def segments(draw):
    """Datagrams of equal size, except that the last may be shorter."""
    size, count = draw(st.integers(1, 1000)), draw(st.integers(1, SEGMENTS_MAX))
    return [*map(Random(size).randbytes, [size] * (count - 1) + [draw(st.integers(1, size))])]


def test_every_c_function_has_a_twin():
    assert {name for name in vars(c_syscalls()) if not name.startswith("_")} == NAMES


@given(sizes=st.lists(st.integers(0, 2000), max_size=20), before=st.integers(0, 3), limit=st.integers(-1, 25))
@example(sizes=[0] * 9, before=0, limit=9)
def test_receiving_stops_at_the_limit_and_leaves_the_rest(twins, host, sizes, before, limit):
    sent = [*map(Random(0).randbytes, sizes)]
    room = max(0, limit - before)
    for twin in twins:
        with bound(host) as sender, bound(host) as receiver:
            for data in sent:
                sender.sendto(data, target(receiver))
            into = [None] * before
            assert twin.receive_many(receiver, into, limit) is (len(sent) < room)
            assert into == [None] * before + [(data, host) for data in sent[:room]]
            assert waiting(receiver) == sent[room:]


def test_each_datagram_has_its_own_source_address(twins):
    sources = [f"127.{octet}.{255 - octet}.{octet}" for octet in range(256)]
    for twin in twins:
        into = []
        with bound() as receiver:
            for count, source in enumerate(sources, 1):
                with bound(source) as sender:
                    sender.sendto(source.encode(), target(receiver))
                if count % 16 == 0:
                    twin.receive_many(receiver, into, count)
        assert into == [(source.encode(), source) for source in sources]


@pytest.mark.parametrize("position", range(5))
def test_empty_and_largest_datagrams_arrive_whole(twins, host, position):
    sent = [b""] * position + [Random(0).randbytes(LARGEST[host]), b"last"]
    for twin in twins:
        with bound(host) as sender, bound(host) as receiver:
            assert twin.send_to_many(sender, bytes(LARGEST[host] + 1), 0, [target(receiver)]) == 0
            for data in sent:
                assert twin.send_to_many(sender, data, 0, [target(receiver)]) == 1
            into = []
            assert twin.receive_many(receiver, into, 100)
            assert into == [(data, host) for data in sent]


@pytest.mark.usefixtures("offload")
@given(runs=st.lists(segments(), max_size=3), limit=st.integers(1, 150))
def test_coalesced_datagrams_are_split(twins, host, runs, limit):
    """The twins may exceed the limit by different amounts, because C makes several reads in one call."""
    for twin in twins:
        with bound(host) as sender, bound(host) as receiver:
            coalesce(receiver)
            for run in runs:
                send_together(sender, run, target(receiver))
                sender.sendto(b"single", target(receiver))
            into = []
            if not twin.receive_many(receiver, into, limit):
                assert len(into) >= limit
                assert twin.receive_many(receiver, into, 1000)
            assert into == [(data, host) for run in runs for data in (*run, b"single")]


@pytest.mark.usefixtures("offload")
@given(run=segments())
def test_the_kernel_segments_for_every_target(twins, host, run):
    for twin in twins:
        with bound(host) as sender, bound(host) as first, bound(host) as second:
            assert twin.send_to_many(sender, b"".join(run), len(run[0]), [target(first), target(second)]) == 2
            assert waiting(first) == waiting(second) == run


@pytest.mark.usefixtures("offload")
def test_rejected_segmentation_sends_nothing(twins, host):
    for twin in twins:
        with bound(host) as sender, bound(host) as receiver:
            assert twin.send_to_many(sender, bytes(1000), 1, [target(receiver)]) == 0
            assert waiting(receiver) == []


@pytest.mark.parametrize("fails", [False, True])
def test_sending_serves_every_target_before_the_first_failure(twins, host, fails):
    with ExitStack() as stack:
        sender, *receivers = (stack.enter_context(bound(host)) for _ in range(132))
        targets = [*map(target, receivers)]
        for twin in twins:
            for count in range(len(targets) + 1):
                # The kernel rejects port 0.
                rest = [(host, 0), *targets[count:]] if fails else []
                assert twin.send_to_many(sender, bytes([count]), 0, targets[:count] + rest) == count
            for index, receiver in enumerate(receivers):
                assert b"".join(waiting(receiver)) == bytes(range(index + 1, len(targets) + 1))


def test_c_stops_at_a_target_that_it_cannot_parse():
    """The Python twin would raise or resolve the name. With C, that happens when the caller retries the target."""
    with bound() as sender, bound() as receiver:
        good = _, port = target(receiver)
        addresses = [(address, port) for address in (None, "", "x" * 1000, "\ud800", IPV4 + "\0")]
        ports = [(IPV4, bad) for bad in (None, port - (1 << 16), port + (1 << 16), port + (1 << 70))]
        for bad in (None, (), (IPV4,), [*good], (*good, 0), *addresses, *ports):
            assert c_syscalls().send_to_many(sender, b"x", 0, [good, bad, good]) == 1
            assert waiting(receiver) == [b"x"]


def test_a_closed_socket_fails(twins):
    with bound() as closed, bound() as receiver:
        closed.close()
        for twin in twins:
            with fails_with(errno.EBADF):
                twin.receive_many(closed, [], 1)
            assert twin.send_to_many(closed, b"x", 0, [target(receiver)]) == 0


def test_a_socket_error_is_raised_once_and_loses_no_datagram(twins, host):
    for twin in twins:
        with bound(host) as receiver, bound(host) as peer:
            peer.sendto(b"x", target(receiver))
            # A socket that is connected to itself refuses all other senders.
            peer.connect(target(peer))
            receiver.connect(target(peer))
            receiver.send(b"refused")
            errors = select.poll()
            errors.register(receiver, select.POLLERR)
            assert errors.poll(WAIT_S * 1000)
            into = [None]
            with fails_with(errno.ECONNREFUSED):
                twin.receive_many(receiver, into, 9)
            assert twin.receive_many(receiver, into, 9)
            assert into == [None, (b"x", host)]


@needs_futex
@pytest.mark.parametrize("value", [0, FUTEX_STEP_MAX, (1 << 31) - 1, (1 << 32) - 1])
def test_futex_adds_every_step(twins, value):
    with shared_word() as (descriptor, word):
        for twin in twins:
            for step in range(-FUTEX_STEP_MAX, FUTEX_STEP_MAX + 1):
                word.value = value
                assert twin.futex_add(ctypes.addressof(word), step) is None
                assert word.value == (value + step) % (1 << 32)
            assert os.pread(descriptor, 4, 4) == bytes(4)


@needs_futex
def test_futex_wakes_a_waiter(twins):
    def wait(address):
        ctypes.CDLL(None).syscall(*map(ctypes.c_long, (FUTEX_NUMBER, address, 0, 0, 0)))

    for twin in twins:
        with shared_word() as (_, word):
            waiter = threading.Thread(target=wait, args=[ctypes.addressof(word)], daemon=True)
            waiter.start()
            time.sleep(0.02)
            assert waiter.is_alive()
            twin.futex_add(ctypes.addressof(word), 1)
            waiter.join(WAIT_S)
            assert not waiter.is_alive()


@needs_futex
@pytest.mark.parametrize("step", [-1, 1])
def test_futex_fails_on_a_truncated_file_or_a_bad_address(twins, step):
    with shared_word() as (descriptor, word):
        address = ctypes.addressof(word)
        os.ftruncate(descriptor, 0)
        for twin in twins:
            for bad, number in ((address, errno.EFAULT), (0, errno.EFAULT), (address + 1, errno.EINVAL)):
                with fails_with(number):
                    twin.futex_add(bad, step)


@pytest.mark.parametrize("clock", [time.CLOCK_MONOTONIC, time.CLOCK_REALTIME])
def test_the_named_clock_is_read(twins, clock):
    for twin in twins:
        assert time.clock_gettime(clock) - 1e-6 <= twin.read_clock(clock) <= time.clock_gettime(clock) + 1e-6
        with fails_with(errno.EINVAL):
            twin.read_clock(1000)


@pytest.fixture
def valid():
    """Valid arguments by function name. The socket sends to itself."""
    with bound() as own, shared_word() as (_, word):
        yield {
            "send_to_many": (own, bytes(100), 0, [target(own)]),
            "receive_many": (own, [], 1000),
            "futex_add": (ctypes.addressof(word), 1000),
            "read_clock": (time.CLOCK_MONOTONIC,),
        }


def replacing_each(arguments, bad):
    return [(*arguments[:at], bad, *arguments[at + 1 :]) for at in range(len(arguments))]


@pytest.mark.parametrize("name", sorted(NAMES))
def test_bad_arguments_raise(valid, name):
    good = valid[name]
    for bad in ((), good[:-1], (*good, 0), *replacing_each(good, object())):
        with pytest.raises(TypeError):
            getattr(c_syscalls(), name)(*bad)
        with pytest.raises((TypeError, AttributeError, struct.error)):
            getattr(PYTHON, name)(*bad)
    for bad in replacing_each(good, 1 << 70):
        with pytest.raises((TypeError, OverflowError)):
            getattr(c_syscalls(), name)(*bad)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_c_leaks_no_references(valid):
    own, data, _, (good,) = valid["send_to_many"]
    into, bad = valid["receive_many"][1], (good[0], None)
    closed = bound()
    closed.close()
    coalesce(own)
    calls = [
        *valid.items(),
        *((name, wrong) for name in valid for wrong in replacing_each(valid[name], 1 << 70)),
        ("send_to_many", (own, data, 30, [good, bad])),
        ("send_to_many", (closed, data, 0, [good])),
        ("receive_many", (closed, into, 1)),
        ("receive_many", (own, into, 0)),
        ("futex_add", (0, 1)),
    ]
    watched = [None, True, False, good, bad, *good, *(one for _, arguments in calls for one in arguments)]
    rounds = 500
    module = c_syscalls()

    def counts_after_calls():
        for name, arguments in calls * rounds:
            with suppress(OSError, TypeError, OverflowError):
                getattr(module, name)(*arguments)
            into.clear()
        gc.collect()
        return [sys.getallocatedblocks(), *map(sys.getrefcount, watched)]

    def measure():
        # Garbage of earlier tests can take several collections to go.
        gc.freeze()
        writer.send((counts_after_calls(), counts_after_calls()))

    # The counts cover the whole process, so take them in a child, which has no other threads.
    reader, writer = multiprocessing.Pipe(duplex=False)
    child = multiprocessing.get_context("fork").Process(target=measure, daemon=True)
    with reader, writer:
        child.start()
        child.join()
        assert child.exitcode == 0
        before, after = reader.recv()
    # A wrong reference count adds up in every round.
    assert after == pytest.approx(before, abs=rounds // 2)


@pytest.mark.slow
def test_this_file_passes_with_sanitizers():
    c_syscalls()
    asan = subprocess.check_output([*c_compiler(), "-print-file-name=libasan.so"], text=True).strip()
    if not asan.startswith("/"):
        refuse("the C compiler has no libasan.so")
    environment = os.environ | {
        FLAGS: "-fsanitize=address,undefined -fno-sanitize-recover=all",
        "LD_PRELOAD": asan,
        "ASAN_OPTIONS": "detect_leaks=0:malloc_context_size=0",
        # ASan cannot see into Python's own allocator.
        "PYTHONMALLOC": "malloc",
    }
    # Without -s, the sanitizer's report would be lost with the process.
    options = ["-qs", "-p", "no:cacheprovider", "-p", "no:xdist", "--hypothesis-profile=quick", "-m", "not slow"]
    command = [sys.executable, "-m", "pytest", *options, __file__]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
