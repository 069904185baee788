"""A program that uses the public client as applications do, and reports what it sees to client_judge.py.

Usage: client_program.py STYLE UID. STYLE is blocking, asyncio or trio. Each line of the input names a method
of `Program` and its arguments, and each line of the output is an event.

The methods are coroutines in all styles. In the blocking style they never suspend, and each runs in a thread.
"""

import asyncio
import copy
import dataclasses
import inspect
import json
import os
import pickle
import signal
import sys
import threading
import time
import traceback
import types
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from functools import partial
from itertools import count

import anyio

from totemd import client
from totemd.client import LeadershipLost, LockLost, TotemdClientError, blocking
from totemd_lab.unprivileged import acting_as

FILES = 64
"""The judge has created /read/0, /read/1 and so on. Each contains its path."""

WAIT_S = 600.0
POLL_S = 0.05
QUIET_S = 0.3
"""After this long without a further await, an attempt at a taken lock is assumed to be in the queue."""

AWAITS_MAX = 400


class Left(Exception):
    """The application's own exception, which ends a block."""


def report(event, **fields):
    # The output is a file in append mode, so that the lines of threads and children do not mix.
    os.write(1, json.dumps({"event": event, "at": time.monotonic(), **fields}).encode() + b"\n")


async def result(value):
    """Return the result of a call to either client."""
    return await value if inspect.isawaitable(value) else value


@asynccontextmanager
async def entered(manager):
    """Enter a context manager of either client."""
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value


def finish(coroutine):
    """Run a coroutine that never suspends."""
    with suppress(StopIteration):
        coroutine.send(None)


@types.coroutine
def observed(coroutine, on_await):
    """Run a coroutine, and call `on_await` whenever it suspends."""
    resume, value = coroutine.send, None
    while True:
        try:
            request = resume(value)
        except StopIteration as end:
            return end.value
        on_await()
        try:
            resume, value = coroutine.send, (yield request)
        except BaseException as error:
            resume, value = coroutine.throw, error


def is_held(held):
    try:
        held.check()
    except LockLost, LeadershipLost:
        return False
    return True


def described(value):
    return repr((type(value), value, str(value), vars(value)) if isinstance(value, Exception) else value)


def report_copies(value):
    """Report what becomes of a record or an exception that is copied or sent to another process."""
    copies = [described(pickle.loads(pickle.dumps(value))), described(copy.deepcopy(value))]
    if dataclasses.is_dataclass(value):
        dataclasses.asdict(value)
    report("copied", original=described(value), copies=copies)


class Program:
    """The commands that all styles have. A subclass supplies the clients, `sleep`, `spawn` and `together`."""

    def __init__(self, files, daemon):
        self.files, self.daemon = files, daemon
        self._endings = {}
        self._used = {}
        """The lock and election objects that are not in use now."""
        self._numbers = count()

    async def obey(self, do, command, **arguments):
        try:
            await getattr(self, do)(command, **arguments)
        except TotemdClientError as error:
            self.failed(command, error)
        except Exception:
            report("crashed", text=traceback.format_exc())
        report("done", command=command)

    def failed(self, command, error):
        report("failed", command=command, text=repr(error))
        report_copies(error)

    async def hold(self, command, manager, name, stay, *, binds):
        """Hold a lock, a lease or a leadership until `stay` returns. `stay` gets a function that checks it."""
        async with entered(manager) as held:
            sure_at = time.monotonic()
            name = name or held.name
            holding = {"command": command, "name": name, "token": held.token}

            def check():
                nonlocal sure_at
                now = time.monotonic()
                if is_sure := is_held(held):
                    sure_at = now
                return is_sure

            if not check():
                return
            report("entered", **holding, at=sure_at)
            try:
                path = await self._bind(command, held, name, check) if binds else None
                report("holding", **holding, path=path)
                await stay(check)
                if path:
                    with suppress(TotemdClientError):
                        found = await self._leased(name)
                        if check():
                            report("leased", **holding, found=found, expected=[path])
            finally:
                check()
                report("leaving", **holding, at=sure_at)

    async def _leased(self, name):
        entries = await result(self.files.list("/leased", consistent=True))
        return [entry.path for entry in entries if entry.path.startswith(f"/leased/{name.replace('/', '-')}@")]

    async def _bind(self, command, held, name, check):
        path = f"/leased/{name.replace('/', '-')}@{held.token}"
        while check():
            try:
                await result(self.files.put(path, b"", lease=held))
                found = await self._leased(name)
            except TotemdClientError as error:
                self.failed(command, error)
                await self.sleep(4 * POLL_S)
                continue
            if check():
                report("leased", name=name, token=held.token, found=found, expected=[path])
            return path
        return None

    async def claim(self, command, kind, name, lease_s, reuse, native=False):
        """Wait for a lock, a lease or a leadership, and hold it until `end` is called."""
        used = self._used.setdefault((kind, name, lease_s), [])
        made = used.pop() if reuse and used else self._make(kind, name, lease_s)

        async def stay(check):
            while check() and command not in self._endings:
                await self.sleep(POLL_S)
            if self._endings.get(command) == "raise":
                raise Left

        try:
            manager = made.campaign() if kind == "election" else made
            await self.hold(command, manager, name, stay, binds=kind != "election")
        except Left:
            pass
        except (LockLost, LeadershipLost) as error:
            report("lost", command=command, text=str(error))
        finally:
            if kind == "election" or self.REUSES_LOCKS:
                used.append(made)

    def _make(self, kind, name, lease_s):
        if kind == "election":
            return self.Election(name, grace_s=lease_s, stop_s=0.5)
        if kind == "lease":
            return self.files.lease(lease_s=lease_s)
        return self.files.lock(name, lease_s=lease_s, wait_s=None)

    async def end(self, command, claim, how):
        self._endings[claim] = how

    async def read(self, command, tasks, rounds):
        """Let many tasks ask the store and the daemon different questions."""
        await self.together([partial(self._read, command, task, rounds) for task in range(tasks)])

    async def _read(self, command, task, rounds):
        answers = []
        try:
            for turn in range(task, task + rounds):
                path, node = f"/read/{turn % FILES}", turn % 3
                answers.append((path, (await result(self.files.get(path))).data.decode()))
                name = await result(self.daemon.cmap_get(f"nodelist.node.{node}.name"))
                answers.append((f"node{node + 1}", name.value))
        except TotemdClientError as error:
            self.failed(command, error)
        finally:
            report("answers", answers=answers)

    async def write(self, command, tasks, rounds, timeout_s):
        """Create files, each at most once. Every third attempt has a false condition."""

        async def write():
            for _ in range(rounds):
                number = next(self._numbers)
                await self._write(command, number, 1 if number % 3 == 2 else 0, timeout_s)

        await self.together([write] * tasks)

    async def _write(self, command, number, if_version, timeout_s):
        path = f"/written/{command}-{os.getpid()}-{number}"
        try:
            version = await result(self.files.put(path, b"", if_version=if_version, timeout_s=timeout_s))
        except client.NotApplied as error:
            report("wrote", path=path, version=0, text=repr(error))
            if not (if_version and isinstance(error, client.Refused) and error.code in ("conflict", "not_found")):
                self.failed(command, error)
                await self.sleep(POLL_S)
        except TotemdClientError as error:
            report("undecided", command=command, path=path, change=getattr(error, "change", None))
            self.failed(command, error)
            await self.sleep(POLL_S)
        else:
            report("wrote", path=path, version=version)

    async def crowd(self, command, name, tasks, lease_s):
        """Let many tasks take turns with one lock."""
        await self.together([partial(self._visit, command, name, lease_s, task) for task in range(tasks)])

    async def _visit(self, command, name, lease_s, task):
        try:
            lock = self.files.lock(name, lease_s=lease_s, wait_s=WAIT_S)
            await self.hold(command, lock, name, lambda _: self._read(command, task, 1), binds=task % 16 == 0)
        except TotemdClientError as error:
            self.failed(command, error)

    async def copies(self, command):
        """Copy the records of common replies, and the exceptions of real failures."""
        report_copies(await result(self.daemon.status()))
        report_copies(await result(self.files.get("/read/0")))
        for value in (*await result(self.daemon.nodes()), *await result(self.files.locks())):
            report_copies(value)
        report_copies(await result(self.files.read_tree("/leased")))
        nowhere = os.environ["TOTEMD_SOCKET"] + ".missing"
        for fail in (partial(self.files.get, "/missing"), partial(client.open_files, nowhere)):
            try:
                await result(fail())
            except TotemdClientError as error:
                report_copies(error)

    async def linger(self, command):
        """Fork a child that ignores the clients and outlives this process, as a worker of a process pool may."""
        if not os.fork():
            time.sleep(WAIT_S)
            os._exit(0)


class Blocking(Program):
    Election = client.Election
    REUSES_LOCKS = True
    IN_MAIN_THREAD = ("fork", "interrupt", "linger")

    @classmethod
    def serve(cls):
        with client.open_files() as files, blocking.connect(reconnect=True) as daemon:
            program = cls(files, daemon)
            for line in sys.stdin:
                given = json.loads(line)
                if given["do"] in cls.IN_MAIN_THREAD:
                    finish(program.obey(**given))
                else:
                    threading.Thread(target=finish, args=(program.obey(**given),), daemon=True).start()

    async def sleep(self, seconds):
        time.sleep(seconds)

    async def together(self, jobs):
        threads = [threading.Thread(target=finish, args=(job(),), daemon=True) for job in jobs]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    async def fork(self, command, inside, name, children, lease_s, uses):
        """Fork in a block. Each child uses the inherited clients if `uses` is set, and leaves with `sys.exit`."""

        async def fork(check=None):
            pids = []
            for number in range(1, children + 1):
                if not (pid := os.fork()):
                    await self._be_child(command, check, number, lease_s, uses)
                pids.append(pid)
            await self._read(command, 0, 20)
            for pid in pids:
                report("same", what="a child's exit status", got=os.waitpid(pid, 0)[1], expected=0)

        if inside is None:
            await fork()
        elif inside == "subscriptions":
            await self._fork_in_subscriptions(command, fork)
        else:
            await self._fork_in_block(command, inside, name, lease_s, fork)

    async def _fork_in_subscriptions(self, command, fork):
        with self.files.watch("/written") as changes, self.daemon.join(f"group{command}") as group:
            await fork()
            self.files.put(path := f"/written/{command}-forked", b"")
            report("same", what="the parent's next change", got=changes.next_change(WAIT_S).path, expected=path)
            group.multicast(b"still a member")
            delivered = next(event for event in group if isinstance(event, client.Delivered))
            report("same", what="the parent's message", got=delivered.data.decode(), expected="still a member")

    async def _fork_in_block(self, command, kind, name, lease_s, fork):
        made = self._make(kind, name, lease_s)
        with made.campaign() if kind == "election" else made as held:
            await fork(partial(is_held, held))
            if kind == "election":
                holders = [made.leader().token]
            else:
                holders = [lock.token for lock in self.files.locks() if lock.token == held.token]
            report("same", what=f"the holder of the parent's {kind}", got=holders, expected=[held.token])

    async def _be_child(self, command, check, number, lease_s, uses):
        if uses:
            if check is not None:
                report("same", what="whether a child holds its parent's lock", got=check(), expected=False)
            await self._read(command, 7 * number, 20)
            await self._visit(command, f"{os.environ['LOCKS']}children", lease_s, number - 1)
        sys.exit()

    async def interrupt(self, command, name, lease_s, after_s):
        """Interrupt the wait for a lock that is held, as Ctrl-C does."""
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        with suppress(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, after_s)
            await self.hold(command, self._make("lock", name, lease_s), name, lambda _: self.sleep(WAIT_S), binds=False)
        await self._read(command, 0, 2)


class Async(Program):
    Election = client.AsyncElection
    REUSES_LOCKS = False
    sleep = staticmethod(anyio.sleep)

    def __init__(self, files, daemon):
        super().__init__(files, daemon)
        self._cancellers = {}

    @classmethod
    async def serve(cls):
        async with AsyncExitStack() as stack:
            files = await stack.enter_async_context(client.open_files_async())
            program = cls(files, await stack.enter_async_context(client.open_client(reconnect=True)))
            tasks = await stack.enter_async_context(anyio.create_task_group())
            while line := await anyio.to_thread.run_sync(sys.stdin.readline):
                tasks.start_soon(partial(program.obey, **json.loads(line)))
            tasks.cancel_scope.cancel()

    async def together(self, jobs):
        async with anyio.create_task_group() as tasks:
            for job in jobs:
                tasks.start_soon(job)

    async def _cancellable(self, job, started, native):
        """Run `job`, and pass `started` a function that cancels it.

        `native` selects asyncio's own cancellation, which happens once and ignores anyio's shields.
        """
        if native and sys.argv[1] == "asyncio":
            task = asyncio.ensure_future(job())
            started(task.cancel)
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()
        else:
            with anyio.CancelScope() as scope:
                started(scope.cancel)
                await job()

    async def claim(self, command, native, **arguments):
        cancellers = self._cancellers.setdefault(command, [])
        await self._cancellable(partial(super().claim, command, **arguments), cancellers.append, native)

    async def fork(self, command, inside, name, children, lease_s, uses):
        """Fork in a block, as multiprocessing does. A child may use the inherited clients in a new event loop."""

        async def be_child(check, number):
            if check is not None:
                report("same", what="whether a child holds its parent's lock", got=check(), expected=False)
            await self._read(command, 7 * number, 3)
            await self._visit(command, f"{os.environ['LOCKS']}children", lease_s, number - 1)

        async def fork(check=None):
            pids = []
            for number in range(1, children + 1):
                if not (pid := os.fork()):
                    # This thread is still inside the parent's event loop.
                    with ThreadPoolExecutor() as pool:
                        if uses and (error := pool.submit(anyio.run, be_child, check, number).exception()):
                            traceback.print_exception(error)
                    os._exit(0)
                pids.append(pid)
            await self._read(command, 0, 20)
            for pid in pids:
                await anyio.to_thread.run_sync(os.waitpid, pid, 0)

        if inside in (None, "subscriptions"):
            await fork()
            return
        made = self._make(inside, name, lease_s)
        await self.hold(
            command, made.campaign() if inside == "election" else made, name, fork, binds=inside != "election"
        )

    async def besiege(self, command, name, tasks, lease_s, native):
        """Let many tasks wait for a lock until `end` cancels them."""
        cancellers = self._cancellers.setdefault(command, [])
        visits = [partial(self._visit, command, name, lease_s, task) for task in range(tasks)]
        await self.together([partial(self._cancellable, visit, cancellers.append, native) for visit in visits])

    async def end(self, command, claim, how):
        if how != "cancel":
            await super().end(command, claim, how)
            return
        while not self._cancellers.get(claim):
            await anyio.sleep(POLL_S)
        for cancel in self._cancellers.pop(claim):
            cancel()

    async def sweep(self, command, operation, name, is_taken, lease_s, delay_s, times, native):
        """Cancel an operation at its first await, then at its second, and so on until it completes.

        It is cancelled `times` times, each after `delay_s`, so that the cancellation also races with replies.
        """

        async def watch():
            # A membership that was left behind makes the next attempt fail.
            async with self.files.watch("/written"), self.daemon.join(f"group{command}") as events:
                await anext(events)

        async def hold():
            made = self._make(operation, name, lease_s)
            manager = made.campaign() if operation == "election" else made
            await self.hold(command, manager, name, lambda _: anyio.sleep(0), binds=operation == "lease")

        for target in range(1, AWAITS_MAX):
            job = {
                "read": partial(self._read, command, target, 1),
                "write": partial(self._write, command, next(self._numbers), 0, 10.0),
                "watch": watch,
            }.get(operation, hold)
            was_reached = await self._cancel_at(job, target, QUIET_S if is_taken else WAIT_S, delay_s, times, native)
            await self._read(command, target + 1, 1)
            if not was_reached:
                return
        report("crashed", text=f"{operation} has more than {AWAITS_MAX} awaits")

    async def _cancel_at(self, job, target, quiet_s, delay_s, times, native):
        """Run `job`, and cancel it at its await number `target`. Return whether it got that far."""
        awaits, cancellers, reached = 0, [], anyio.Event()

        def on_await():
            nonlocal awaits
            awaits += 1
            if awaits == target and not delay_s:
                cancellers[0]()
            if awaits == target:
                reached.set()

        async def cancel():
            with anyio.move_on_after(quiet_s):
                await reached.wait()
            for _ in range(times - (reached.is_set() and not delay_s)):
                await anyio.sleep(delay_s)
                cancellers[0]()

        async def run():
            await observed(job(), on_await)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cancel)
            await self._cancellable(run, cancellers.append, native)
            tasks.cancel_scope.cancel()
        return awaits >= target


if __name__ == "__main__":
    with acting_as(int(sys.argv[2])) if int(sys.argv[2]) != os.getuid() else nullcontext():
        if sys.argv[1] == "blocking":
            Blocking.serve()
        else:
            anyio.run(Async.serve, backend=sys.argv[1])
