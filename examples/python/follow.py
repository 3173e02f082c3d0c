"""Keeps a copy of the keys below tour/config/, and prints it after each change. See docs/start/applications.md."""

import asyncio
import sys

import aetcd

from connect import connect

PREFIX = b"tour/config/"


async def follow(client: aetcd.Client) -> None:
    """Reads the keys and applies their changes, until the history that it needs is compacted or a read fails."""
    got = await client.get_prefix(PREFIX)
    keys = {kv.key: kv.value for kv in got}
    show("read", keys)
    next_revision = got.header.revision + 1
    while True:
        try:
            async for event in await client.watch_prefix(PREFIX, start_revision=next_revision):
                if event.kind == aetcd.EventKind.DELETE:
                    del keys[event.kv.key]
                else:
                    keys[event.kv.key] = event.kv.value
                next_revision = event.kv.mod_revision + 1
                show("changed", keys)
        except aetcd.ConnectionFailedError, aetcd.WatchTimeoutError:
            await asyncio.sleep(1)


def show(reason: str, keys: dict[bytes, bytes]) -> None:
    pairs = (key.removeprefix(PREFIX) + b"=" + value for key, value in sorted(keys.items()))
    print(f"{reason}:", *(pair.decode(errors="replace") for pair in pairs), flush=True)


async def main() -> None:
    async with connect() as client:
        while True:
            try:
                await follow(client)
            except aetcd.ClientError as error:
                print("reading all keys again:", error, file=sys.stderr)
                await asyncio.sleep(1)


if __name__ == "__main__":
    asyncio.run(main())
