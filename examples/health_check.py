"""Tell a load balancer whether this node may serve: 200 while its cluster has quorum, else 503. It runs on asyncio.

    python examples/health_check.py [SOCKET [PORT [ADDRESS]]]

Listens on 127.0.0.1:8080 by default. Its user only needs to be listed in the configuration's `readers` section.
"""

import asyncio
import sys

from totemd.client import QuorumStatus, TotemdClientError, open_client

REQUEST_S = 5.0
"""The timeout for reading a request."""


class Health:
    """The current quorum state, and the HTTP handler that reports it."""

    quorate = False

    async def follow(self, socket: str | None) -> None:
        """Track quorum. Without a daemon, report no quorum."""
        while True:
            try:
                async with open_client(socket, name="health-check") as client, client.track() as events:
                    async for event in events:
                        if isinstance(event, QuorumStatus):
                            self.quorate = event.quorate
                            print("quorate" if event.quorate else "not quorate", flush=True)
            except TotemdClientError as error:
                self.quorate = False
                print(error, flush=True)
            await asyncio.sleep(1.0)

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one HTTP request, regardless of its path."""
        try:
            async with asyncio.timeout(REQUEST_S):
                await reader.readuntil(b"\r\n\r\n")
                status = "200 OK" if self.quorate else "503 Service Unavailable"
                writer.write(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
                await writer.drain()
        except (OSError, EOFError, asyncio.LimitOverrunError):
            # The client disconnected or sent no valid request.
            pass
        finally:
            writer.close()


async def main(socket: str | None = None, port: str = "8080", address: str = "127.0.0.1") -> None:
    health = Health()
    async with await asyncio.start_server(health.answer, address, int(port)) as server, asyncio.TaskGroup() as tasks:
        print(f"answers on port {server.sockets[0].getsockname()[1]}", flush=True)
        tasks.create_task(health.follow(socket))


if __name__ == "__main__":
    try:
        asyncio.run(main(*sys.argv[1:]))
    except KeyboardInterrupt:
        print()
