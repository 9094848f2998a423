"""``dial HOST:PORT...`` keeps trying each address, and prints once each that a program answers."""

import asyncio
import sys
from contextlib import suppress

INTERVAL, PATIENCE, ROUNDS = 0.5, 1.5, 2400
REQUEST = b"GET /0 HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n"
TLS_ALERT = b"\x15"
"""How a proxy may answer plain text."""

reached = set()


async def attempt(address):
    with suppress(OSError):
        async with asyncio.timeout(PATIENCE):
            reader, writer = await asyncio.open_connection(*address.split(":"))
            try:
                writer.write(REQUEST)
                first = await reader.read(1)
            finally:
                writer.close()
        if first not in (b"", TLS_ALERT) and address not in reached:
            reached.add(address)
            print(address)


async def main():
    async with asyncio.TaskGroup() as attempts:
        for _ in range(ROUNDS):
            for address in sys.argv[1:]:
                attempts.create_task(attempt(address))
            await asyncio.sleep(INTERVAL)


asyncio.run(main())
