"""Uses keys, a transaction, a lease and a lock. docs/start/applications.md explains each step."""

import asyncio

import aetcd

from connect import connect


async def put_and_get(client: aetcd.Client) -> None:
    await client.put(b"tour/config/colour", b"red")
    got = await client.get(b"tour/config/colour")
    if got is not None:
        print("get:", got.value.decode())


async def list_prefix(client: aetcd.Client) -> None:
    await client.put(b"tour/config/size", b"large")
    for kv in await client.get_prefix(b"tour/config/"):
        print("prefix:", kv.key.decode(), "=", kv.value.decode())


async def count(client: aetcd.Client) -> None:
    """Lets ten tasks raise one counter at once."""
    async with asyncio.TaskGroup() as tasks:
        for _ in range(10):
            tasks.create_task(increment(client, b"tour/counter"))
    got = await client.get(b"tour/counter")
    print("counter:", got.value.decode())


async def increment(client: aetcd.Client, key: bytes) -> None:
    succeeded = False
    while not succeeded:
        got = await client.get(key)
        number, revision = (int(got.value), got.mod_revision) if got else (0, 0)
        succeeded, _ = await client.transaction(
            compare=[client.transactions.mod(key) == revision],
            success=[client.transactions.put(key, b"%d" % (number + 1))],
            failure=[],
        )


async def register(client: aetcd.Client) -> None:
    """Keeps a key for as long as this program renews its lease."""
    lease = await client.lease(10)
    await client.put(b"tour/workers/a", b"10.0.0.7:8080", lease=lease)
    # aetcd does not renew by itself: repeat this every three seconds.
    if (await lease.refresh()).TTL <= 0:
        raise RuntimeError("the lease has ended")
    print("workers:", len(await client.get_prefix(b"tour/workers/")))
    await lease.revoke()
    print("workers:", len(await client.get_prefix(b"tour/workers/")))


async def lock(client: aetcd.Client) -> None:
    """Writes under a lock, loses the lock, and tries to write again."""
    mutex = client.lock(b"tour/lock", ttl=10)
    if not await mutex.acquire(timeout=30):
        raise TimeoutError("another program holds the lock")
    is_holder = client.transactions.create(mutex.key) == mutex.revision

    async def write() -> None:
        succeeded, _ = await client.transaction(
            compare=[is_holder],
            success=[client.transactions.put(b"tour/account", b"100")],
            failure=[],
        )
        print("written:", str(succeeded).lower())

    await write()
    # The end of the lease would delete the key too.
    await mutex.release()
    await write()


async def main() -> None:
    async with connect() as client:
        # Every run begins without the keys of the last one.
        await client.delete_prefix(b"tour/")
        for step in (put_and_get, list_prefix, count, register, lock):
            await step(client)


if __name__ == "__main__":
    asyncio.run(main())
