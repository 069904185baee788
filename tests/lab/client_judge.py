"""A state machine that commands client programs (client_program.py) on a real cluster, and judges them from outside.

It compares their reports with each other and with the stores' state. A failure's message begins with the property.
"""

import json
import os
import pwd
import signal
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from totemd.client import Refused, open_files
from totemd.client.files import lock_release
from totemd.testing import Cluster
from totemd_lab.places import BOUND_TO_US, PYTHON, SLOWNESS

PROGRAM = Path(__file__).with_name("client_program.py")
QUIET_FORK = "-Wignore:This process (pid=:DeprecationWarning"
"""Python warns of a fork in a process with threads."""
NOBODY = 65534
USERS = (0, NOBODY) if os.geteuid() == 0 else (os.geteuid(),)
STYLES = ("blocking", "asyncio", "trio")

PATIENCE_S = 10.0 * SLOWNESS
SHORT_S = 4.0
"""A lease that tests outlast, to see that it is renewed. A fault on the holder's node may end it."""
LONG_S = 3600.0
"""A lease that must survive every fault, and whose expiry cannot hide an orphaned lock."""

_numbers = count(1)


@contextmanager
def prepared_cluster():
    """Start three nodes that an ordinary user may use, with the files that the programs expect."""
    with Cluster(3, failure_timeout_s=3, configuration=f"uidgid {{\n uid: {NOBODY}\n}}\n") as cluster:
        cluster.directory.chmod(0o711)
        with open_files(cluster.nodes[0].files_socket) as files:
            for path in ("/read", "/written", "/leased", "/elections"):
                files.make_directory(path, mode=0o777)
            paths = [f"/read/{number}" for number in range(64)]
            files.change([{"do": "put", "path": path, "data": path.encode(), "mode": 0o644} for path in paths])
        yield cluster


def check_exclusion(holdings):
    """Check the (name, token, from, until) of each holder, with times at which it was sure to hold the lock."""
    for earlier, later in pairwise(sorted(holdings)):
        if earlier[0] == later[0]:
            assert earlier[1] < later[1], f"two holders: {earlier} and {later} have the same token"
            assert earlier[3] <= later[2], f"two holders: {earlier} overlaps with {later}"


@dataclass(eq=False)
class Program:
    style: str
    node: object
    uid: int
    process: subprocess.Popen = None

    def __repr__(self):
        return f"<{self.style} on {self.node.name} as {self.uid}>"


@dataclass(eq=False)
class Claim:
    """A task or thread that holds a lock, a lease or a leadership, or waits for it."""

    command: int
    program: Program
    kind: str
    name: str
    lease_s: float
    token: int = 0
    path: str = None
    """The file that vanishes with it."""
    is_ending: bool = False
    may_be_lost: bool = False


picks = st.integers(0, 11)
leases = st.sampled_from((LONG_S, SHORT_S))


class Judge(RuleBasedStateMachine):
    """The rules take numbers for programs and claims, and wrap them around.

    Preconditions must not depend on the claims, which vary with timing: Hypothesis needs repeatable choices.
    """

    def __init__(self, cluster, python=PYTHON, *, patience_s=PATIENCE_S):
        super().__init__()
        self.cluster, self.python, self.patience_s = cluster, python, patience_s
        self.stack = ExitStack()
        self.directory = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        self.output = self.stack.enter_context((self.directory / "events").open("ab"))
        self.events = self.stack.enter_context((self.directory / "events").open("rb"))
        self.errors = self.stack.enter_context((self.directory / "errors").open("ab"))
        self.run = next(_numbers)
        self.prefix = f"{pwd.getpwuid(USERS[-1]).pw_name}/{self.run}-"
        self.programs, self.claims = [], {}
        self.running = {}
        """The unfinished commands."""
        self.disturbed = set()
        """The commands that ran during a fault, and so may fail."""
        self.holdings = {}
        """[from, until] by (name, token, command)."""
        self.visits = defaultdict(int)
        self.written = {}
        """(version or 0, explanation) by path."""
        self.undecided = []
        self.is_sound = True

    def play(self, programs, steps):
        """Run a fixed scenario. Each step is the name of a rule and its arguments."""
        try:
            self.start(programs)
            for name, *arguments in steps:
                getattr(self, name)(*arguments)
                self.check()
        finally:
            self.teardown()

    # Commands and reports

    def tell(self, program, do, **arguments):
        command = next(_numbers)
        self.running[command] = program, do, arguments
        program.process.stdin.write(json.dumps({"do": do, "command": command, **arguments}).encode() + b"\n")
        return command

    def ask(self, program, do, **arguments):
        self.finish(self.tell(program, do, **arguments))

    def finish(self, *commands):
        self.wait(lambda: [f"a hang: {self.running[one]}" for one in commands if one in self.running])

    def wait(self, problems):
        """Follow the reports until `problems` returns none. A crowd that makes progress gets more time."""
        deadline, was_sound, self.is_sound = time.monotonic() + self.patience_s, self.is_sound, False
        while True:
            holdings = len(self.holdings)
            self.follow()
            if not (found := problems()):
                self.is_sound = was_sound
                return
            if len(self.holdings) > holdings:
                deadline = time.monotonic() + self.patience_s
            assert time.monotonic() < deadline, "\n".join(found)
            time.sleep(0.03)

    def pause(self, seconds):
        until = time.monotonic() + seconds
        self.wait(lambda: ["a pause"] * (time.monotonic() < until))

    def follow(self):
        while line := self.events.readline():
            if not line.endswith(b"\n"):
                self.events.seek(-len(line), os.SEEK_CUR)
                break
            event = json.loads(line)
            getattr(self, f"on_{event.pop('event')}")(**event)
        errors = (self.directory / "errors").read_text()
        assert not errors, f"a program complained: {errors}"
        for program in self.programs:
            assert program.process.poll() is None, f"a crash: {program} exited"

    def on_done(self, command, at):
        del self.running[command]
        claim = self.claims.pop(command, None)
        assert claim is None or claim.is_ending or claim.may_be_lost, f"a healthy holder or waiter gave up: {claim}"

    def on_crashed(self, text, at):
        raise AssertionError(f"a crash: {text}")

    def on_failed(self, command, text, at):
        assert command in self.disturbed, f"a failure without a fault: {text} in {self.running.get(command)}"

    def on_lost(self, command, text, at):
        claim = self.claims[command]
        assert claim.may_be_lost, f"a healthy holder lost its lock: {text}: {claim}"

    def on_entered(self, command, name, token, at):
        assert (name, token, command) not in self.holdings, f"two holders: {name} was granted twice with {token}"
        self.holdings[name, token, command] = [at, at]
        self.visits[command] += 1

    def on_holding(self, command, name, token, path, at):
        if claim := self.claims.get(command):
            claim.name, claim.token, claim.path = name, token, path

    def on_leaving(self, command, name, token, at):
        self.holdings[name, token, command][1] = at

    def on_leased(self, name, token, found, expected, at, command=None):
        assert found == expected, f"leased files: the holder of {name} with token {token} saw {found}"

    def on_answers(self, answers, at):
        wrong = [(expected, got) for expected, got in answers if expected != got]
        assert not wrong, f"another request's reply: {wrong}"

    def on_wrote(self, path, version, at, text=""):
        self.written[path] = version, text

    def on_undecided(self, command, path, change, at):
        if change is not None:
            self.undecided.append((self.running[command][0].node, path, change))

    def on_copied(self, original, copies, at):
        assert set(copies) == {original}, f"a copy differs: {original} became {copies}"

    def on_same(self, what, got, expected, at):
        assert got == expected, f"fork: {what} is {got}, not {expected}"

    # The properties

    def store(self):
        return open_files(self.cluster.nodes[self.run % 3].files_socket, name="judge")

    def differences(self, files):
        """Return how the store differs from the claims. They may differ briefly."""
        locks = {lock.name: lock for lock in files.locks(stale=True)}
        found = []
        for name in {claim.name for claim in self.claims.values()}:
            rivals = [claim for claim in self.claims.values() if claim.name == name]
            tokens, lock = [claim.token for claim in rivals if claim.token], locks.pop(name, None)
            if len(tokens) > 1:
                found.append(f"two holders: {rivals}")
            elif not tokens:
                found.append(f"an orphaned lock, or a hang: none of {rivals} gets {lock or name}")
            elif rivals[0].kind == "election":
                continue
            elif lock is None or [lock.token] != tokens:
                found.append(f"a healthy holder lost its lock: the store has {lock} for {rivals}")
            elif lock.waiting >= len(rivals):
                found.append(f"an orphaned waiter: the store has {lock} for {rivals}")
        found += [f"an orphaned lock: {lock}" for lock in locks.values()]
        leased = {entry.path for entry in files.list("/leased", stale=True)}
        if leased != (expected := {claim.path for claim in self.claims.values() if claim.path}):
            found.append(f"leased files: the store has {leased}, not {expected}")
        return found

    def ask_for_outcomes(self):
        while self.undecided:
            node, path, change = self.undecided.pop()
            with open_files(node.files_socket) as files:
                outcome = files.outcome(change, timeout_s=0.5)
            if outcome.state != "unknown":
                self.written[path] = outcome.version * (outcome.state == "done"), repr(outcome)

    @invariant()
    def check(self):
        with self.store() as files:
            self.wait(lambda: self.differences(files))
            self.is_sound = False
            check_exclusion([(name, token, *times) for (name, token, _), times in self.holdings.items()])
            self.ask_for_outcomes()
            if self.written:
                files.barrier()
                versions = {entry.path: entry.version for entry in files.list("/written")}
                for path, (version, text) in self.written.items():
                    assert version or path not in versions, f"applied after all: {path}, despite {text}"
                    assert versions.get(path, 0) == version, f"another request's reply, or a lost write: {path}"
            self.is_sound = True

    def teardown(self):
        """End all claims, and check that nothing is left."""
        try:
            if self.is_sound:
                for claim in list(self.claims.values()):
                    self.send_end(claim, "leave" if claim.program.style == "blocking" else "cancel")
                self.finish(*self.running)
                self.check()
                self.exit()
        finally:
            self.stack.close()
            self.restore()

    def exit(self):
        programs, self.programs = self.programs, []
        for program in programs:
            program.process.stdin.close()
        self.wait(lambda: [f"a hang: {one} does not exit" for one in programs if one.process.poll() is None])
        self.follow()

    def restore(self):
        """Leave the cluster as the next run expects it, also after a failure."""
        self.repair()
        with self.store() as files:
            for _ in range(10):
                for lock in files.locks():
                    with suppress(Refused):
                        files.call(lock_release(lock.name, lock.token))
            files.remove("/written", whole=True)
            files.make_directory("/written", mode=0o777)

    def repair(self):
        self.cluster.heal()
        for node in self.cluster.nodes:
            node.resume()
            node.start()
        self.cluster.wait()

    # Rules: programs

    @initialize(
        programs=st.lists(
            st.tuples(st.sampled_from(STYLES), st.integers(0, 2), st.sampled_from(USERS)), min_size=2, max_size=4
        )
    )
    def start(self, programs):
        self.programs += [self.launch(style, self.cluster.nodes[node], uid) for style, node, uid in programs]
        self.finish(*(self.tell(program, "read", tasks=1, rounds=1) for program in self.programs))

    def launch(self, style, node, uid):
        command = [*BOUND_TO_US, self.python, QUIET_FORK, PROGRAM, style, str(uid)]
        environment = {**os.environ, **node.environment, "LOCKS": self.prefix}
        streams = {"stdin": subprocess.PIPE, "stdout": self.output, "stderr": self.errors}
        process = self.stack.enter_context(
            subprocess.Popen(command, bufsize=0, env=environment, process_group=0, **streams)
        )

        @self.stack.callback
        def kill_with_children():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        return Program(style, node, uid, process)

    def program(self, number, styles=STYLES):
        found = [program for program in self.programs if program.style in styles]
        return found[number % len(found)]

    def has(self, *styles):
        return any(program.style in styles for program in self.programs)

    def holder(self, number):
        """Return a claim that holds a lock. If there is none, make one."""
        if not any(claim.kind == "lock" for claim in self.claims.values()):
            self.claim(number)
            self.check()
        found = [claim for claim in self.claims.values() if claim.token and claim.kind == "lock"]
        return found[number % len(found)]

    def name(self, kind, letter, program=None):
        """Return the name of a lock, which all users share, or of an election, whose file belongs to one user."""
        if kind == "election":
            return f"/elections/{self.run}{letter}-{program.uid}"
        return f"{self.prefix}{letter}" if kind == "lock" else ""

    @rule(
        program=picks,
        kind=st.sampled_from(("lock", "lock", "lease", "election")),
        letter=st.sampled_from("aab"),
        lease_s=leases,
        reuse=st.booleans(),
        native=st.booleans(),
    )
    def claim(self, program, kind="lock", letter="a", lease_s=LONG_S, reuse=True, native=True):
        program = self.program(program)
        name = self.name(kind, letter, program)
        # A leader that is killed is replaced only after its grace time.
        lease_s = SHORT_S if kind == "election" else lease_s
        command = self.tell(program, "claim", kind=kind, name=name, lease_s=lease_s, reuse=reuse, native=native)
        self.claims[command] = Claim(command, program, kind, name, lease_s)

    def endable(self):
        return [claim for claim in self.claims.values() if claim.token or claim.program.style != "blocking"]

    @rule(claim=picks, how=st.sampled_from(("leave", "raise", "cancel")))
    def end(self, claim, how="leave"):
        if found := self.endable():
            self.finish(self.send_end(found[claim % len(found)], how))

    def send_end(self, claim, how):
        if claim.program.style == "blocking":
            how = "raise" if how == "cancel" else how
        elif not claim.token:
            how = "cancel"
        claim.is_ending = True
        self.tell(claim.program, "end", claim=claim.command, how=how)
        return claim.command

    @rule()
    def outlast_leases(self):
        if any(claim.token and claim.lease_s == SHORT_S for claim in self.claims.values()):
            self.pause(SHORT_S * 1.25)

    def size(self, program, tasks):
        return min(tasks, 24) if program.style == "blocking" else tasks

    @rule(program=picks, tasks=st.sampled_from((1, 8, 500)))
    def read_and_write(self, program, tasks):
        program = self.program(program)
        tasks = self.size(program, tasks)
        reading = self.tell(program, "read", tasks=tasks, rounds=2)
        self.finish(reading, self.tell(program, "write", tasks=tasks // 4 + 1, rounds=3, timeout_s=self.patience_s))

    @rule(program=picks)
    def copy(self, program):
        self.ask(self.program(program), "copies")

    @rule(programs=st.lists(picks, min_size=1, max_size=2), tasks=st.sampled_from((2, 70, 500)))
    def crowd(self, programs, tasks):
        """Many tasks or threads take turns with one lock, and each gets its turn."""
        name, sizes = self.name("lock", "crowd"), {}
        for program in map(self.program, programs):
            size = self.size(program, tasks // len(programs))
            sizes[self.tell(program, "crowd", name=name, tasks=size, lease_s=LONG_S)] = size
        self.finish(*sizes)
        assert sizes == {command: self.visits[command] for command in sizes}, "a waiter gave up"

    @precondition(lambda self: self.has("asyncio", "trio"))
    @rule(holder=picks, tasks=st.sampled_from((1, 70, 500)), native=st.booleans())
    def besiege(self, holder, tasks, native=True):
        """Many tasks wait for a lock, on the holder's own client if possible, and are cancelled."""
        claim = self.holder(holder)
        program = self.program(holder, STYLES[1:]) if claim.program.style == "blocking" else claim.program
        command = self.tell(program, "besiege", name=claim.name, tasks=tasks, lease_s=LONG_S, native=native)
        self.pause(SHORT_S * 1.25 if claim.lease_s == SHORT_S else 0.5)
        self.finish(command, self.tell(program, "end", claim=command, how="cancel"))

    @precondition(lambda self: self.has("asyncio", "trio"))
    @rule(
        program=picks,
        operation=st.sampled_from(("lock", "lock", "lease", "election", "read", "write", "watch")),
        letter=st.sampled_from("ac"),
        delay_s=st.sampled_from((0, 0.0005, 0.003)),
        times=st.integers(1, 3),
        native=st.booleans(),
    )
    def cancel_at_each_await(self, program, operation, letter="c", delay_s=0, times=1, native=True):
        program = self.program(program, STYLES[1:])
        name = self.name(operation, letter, program)
        is_taken = bool(name) and any(claim.name == name for claim in self.claims.values())
        # No claim has the letter c. With a long lease, one orphan blocks the next attempt.
        lease_s = SHORT_S if (operation, letter) == ("election", "a") else LONG_S
        arguments = {"name": name, "lease_s": lease_s, "delay_s": delay_s, "times": times, "native": native}
        self.ask(program, "sweep", operation=operation, is_taken=is_taken, **arguments)

    @precondition(lambda self: self.has("blocking"))
    @rule(program=picks, after_s=st.sampled_from((0.05, 0.3)))
    def interrupt(self, program, after_s):
        name = self.holder(program).name
        self.ask(self.program(program, ["blocking"]), "interrupt", name=name, lease_s=LONG_S, after_s=after_s)

    @rule(
        program=picks,
        inside=st.sampled_from((None, "subscriptions", "lock", "lease", "election")),
        children=st.integers(1, 4),
        uses=st.booleans(),
    )
    def fork(self, program, inside, children, uses):
        program = self.program(program)
        name = self.name(inside, "forked", program)
        arguments = {"inside": inside, "name": name, "children": children, "lease_s": LONG_S, "uses": uses}
        self.ask(program, "fork", **arguments)

    @rule(program=picks, leaves_child=st.booleans())
    def kill(self, program, leaves_child):
        """Kill a program and start it again. Its waiters go at once, and its locks when they expire."""
        program = self.program(program)
        if leaves_child:
            self.ask(program, "linger")
        program.process.kill()
        program.process.wait()
        successor = self.programs[self.programs.index(program)] = self.launch(program.style, program.node, program.uid)
        dead = [claim for claim in self.claims.values() if claim.program is program]
        self.follow()
        for claim in dead:
            del self.claims[claim.command], self.running[claim.command]
        with self.store() as files:
            for claim in dead:
                if claim.token and claim.lease_s == LONG_S:
                    # Stand in for the expiry, when the store has dropped the program's waiters.
                    self.wait(lambda name=claim.name: self.dead_waiters(files, name))
                    files.call(lock_release(claim.name, claim.token))
        self.ask(successor, "read", tasks=1, rounds=1)

    def dead_waiters(self, files, name):
        living = sum(claim.name == name for claim in self.claims.values())
        return [f"an orphaned waiter: {lock}" for lock in files.locks() if lock.name == name and lock.waiting > living]

    # Rules: faults

    @contextmanager
    def fault(self, nodes, busy):
        """Surround a fault that interrupts the service on `nodes`. With `busy`, all programs work meanwhile."""
        commands = []
        for program in self.programs if busy else ():
            commands.append(self.tell(program, "write", tasks=3, rounds=20, timeout_s=0.3))
            commands.append(self.tell(program, "read", tasks=3, rounds=50))
            commands.append(self.tell(program, "crowd", name=self.name("lock", "busy"), tasks=8, lease_s=SHORT_S))
        self.disturbed.update(self.running)
        exposed = [claim for claim in self.claims.values() if claim.lease_s == SHORT_S and claim.program.node in nodes]
        for claim in exposed:
            claim.may_be_lost = True
        if busy:
            self.pause(0.05)
        yield
        self.repair()
        self.finish(*commands)
        # Later rules rely on their holders, so end those that may be about to notice a loss.
        self.finish(
            *(self.send_end(claim, "leave") for claim in exposed if claim.token and claim.command in self.claims)
        )

    @rule(node=picks, how=st.sampled_from(("stop", "kill")), ends=st.none() | picks, busy=st.booleans())
    def restart_store(self, node, how, ends=None, busy=False):
        """Restart a store. The claim `ends` ends while it is down."""
        node, ending = self.program(node).node, []
        with self.fault([node], busy):
            getattr(node.store, how)()
            if ends is not None and (found := [claim for claim in self.endable() if claim.program.node is node]):
                ending.append(self.send_end(found[ends % len(found)], "leave"))
                self.pause(0.2)
        self.finish(*ending)

    @rule(node=picks)
    def freeze_other_stores(self, node):
        """Writes time out, and are applied later."""
        node = self.program(node).node
        with self.fault(self.cluster.nodes, busy=True):
            for other in set(self.cluster.nodes) - {node}:
                other.store.pause()
            self.pause(0.7)

    @rule(node=picks, how=st.sampled_from(("cut", "restart", "kill")), busy=st.booleans())
    def lose_node(self, node, how, busy):
        node = self.program(node).node
        with self.fault(self.cluster.nodes, busy):
            if how == "cut":
                self.cluster.partition([node])
                self.cluster.wait()
            else:
                getattr(node, how)()
