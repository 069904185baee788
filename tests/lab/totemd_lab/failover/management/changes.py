"""Sends one change through the CLI or the API, with lost replies and repeats, and compares the results."""

import json
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

from totemd_lab.failover.management.site import Problem, Site
from totemd_lab.failover.management.workstation import Reply
from totemd_lab.judges.services import Violation

WAYS = ("cli", "cli-twice", "api", "api-lost", "api-twice", "api-parallel")
"""`twice` repeats a change after its reply, `lost` hangs up before it, and `parallel` sends it twice at once."""


class Change:
    """A change with one id. `words` follow totemctl; `route` and `body` are the same for the API.

    Where no console answers, the CLI is used.
    """

    def __init__(self, site: Site, random: Random, way: str, words: str, route: str, body: object = None) -> None:
        self._site, self._words, self._route, self._body = site, words, route, body
        self._id = f"{random.getrandbits(64):016x}"
        self._random = Random(self._id)
        self.by_api = way.startswith("api") and bool(site.consoles())
        self._manner = way.partition("-")[2]
        self._first: Reply | None = None

    def send(self, via: str = "") -> Reply:
        """Send the change, at first to the node `via` if that is given, and return the result."""
        entry = self._entry(via)
        if self.by_api and self._manner == "lost":
            delay_s = self._random.choice((0.02, 0.2, 1.0))
            self._site.note(f"{entry}: {self._route}, hanging up after {delay_s} s")
            with suppress(OSError):
                self._site.workstation.request(entry, self._route, self._body, self._id, delay_s)
        if self.by_api and self._manner == "parallel" and not via:
            other = self._site.node(self._random.choice(list(self._site.daemons))).address
            with ThreadPoolExecutor() as threads:
                self._first, second = threads.map(self._deliver, [entry, other])
            self._compare(second)
        else:
            self._first = self._deliver(entry)
        if self._manner == "twice":
            self.repeat()
        return self._first

    def make(self, via: str = "") -> Reply:
        """Send a change that must succeed."""
        if not (reply := self.send(via)).ok:
            raise Violation("command failed", f"{self._words}: {reply}")
        return reply

    def repeat(self, via: str = "") -> None:
        """Send the change again. It must get its first result."""
        if self.by_api or self._site.has_ids:
            self._compare(self._deliver(self._entry(via)))

    def _compare(self, reply: Reply) -> None:
        assert self._first
        if _meaning(reply) != _meaning(self._first):
            raise Violation("other result", f"{self._words} got {self._first}, and its repeat {reply}")

    def _entry(self, via: str = "") -> str:
        """Return the host for a command, or the address for a request. Browsers mostly use the floating address."""
        site = self._site
        if not self.by_api:
            return via or self._random.choice(list(site.daemons))
        if not via:
            return self._random.choice(site.consoles()[:1] * 3 + site.consoles())
        console = site.services.get("console")
        return console.address if console and site.owner(console) == via else site.node(via).address

    def _deliver(self, entry: str) -> Reply:
        reply = self._request(entry) if self.by_api else self._type(entry)
        self._site.check_safety()
        return reply

    def _type(self, host: str) -> Reply:
        words = f"--change-id {self._id} {self._words}" if self._site.has_ids else self._words
        done = self._site.node(host).ctl(*shlex.split(words), check=None)
        self._site.note(f"{host}# totemctl {words}: {done.returncode} {done.stderr.strip() if done.returncode else ''}")
        return Reply(done.returncode, done.stdout.encode())

    def _request(self, address: str) -> Reply:
        """Like a browser, send the request again until it is answered. After a 503, try another node."""
        replies = []

        def unanswered() -> Iterator[Problem]:
            nonlocal address
            said = f"{address}: {self._route} {self._body or ''} [{self._id}]"
            try:
                replies.append(reply := self._site.workstation.request(address, self._route, self._body, self._id))
            except OSError as error:
                self._site.note(f"{said}: {error!r}")
                yield "shut out", f"{said}: {error!r}"
                return
            self._site.note(f"{said}: {reply.status if reply.ok else reply}")
            if reply.status == 503:
                address = self._entry()
                yield "command failed", f"{said}: {reply}"

        self._site.expect_none(unanswered, poll_s=1)
        return replies[-1]


def _meaning(reply: Reply) -> object:
    with suppress(ValueError):
        return reply.status, json.loads(reply.body)
    return reply
