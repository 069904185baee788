"""A job that runs in one process of the cluster at a time, while every process follows who the leader is.

python examples/elected_leader.py NAME

Start it on several nodes, with different names. Press Ctrl-C in the leader, kill it, or unplug its node.
"""

import asyncio
import sys
from contextlib import suppress

from totemd.client import AsyncElection, LeadershipLost, TotemdClientError


async def lead(election: AsyncElection, name: str) -> None:
    while True:
        try:
            async with election.campaign(name) as leadership:
                while True:
                    leadership.check()
                    print(f"working, with fencing token {leadership.token}", flush=True)
                    await asyncio.sleep(1)
        except LeadershipLost as error:
            print(error, flush=True)


async def observe(election: AsyncElection) -> None:
    async with election.watch() as leaders:
        async for leader in leaders:
            print(f"the leader is {leader.value} on node {leader.nodeid}" if leader else "no leader", flush=True)


async def main(name: str) -> None:
    election = AsyncElection("/example/leader")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(lead(election, name))
        tasks.create_task(observe(election))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        with suppress(KeyboardInterrupt):
            asyncio.run(main(sys.argv[1]))
    except* TotemdClientError as errors:
        problem = errors.exceptions[0]
    else:
        sys.exit()
    sys.exit(f"error: {problem}")
