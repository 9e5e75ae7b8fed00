"""redis-py with asyncio, using the Python and hiredis parsers."""

import asyncio
import os

import redis.asyncio as redis
from redis.asyncio.connection import Connection
from redis._parsers import _AsyncHiredisParser, _AsyncRESP2Parser, _AsyncRESP3Parser

PORT = int(os.environ["REDIS_PORT"])
LARGE = os.urandom(20 << 20)


async def check(protocol, parser):
    pool = redis.BlockingConnectionPool(
        50,
        connection_class=Connection,
        port=PORT,
        protocol=protocol,
        parser_class=parser,
        socket_timeout=60,
    )
    client = redis.Redis(connection_pool=pool)
    await client.flushall()

    await client.set("large", LARGE, px=100_000)
    assert await client.get("large") == LARGE

    async def one(number):
        await client.set(f"key:{number}", str(number))
        return await client.get(f"key:{number}")

    values = await asyncio.gather(*(one(number) for number in range(300)))
    assert values == [str(number).encode() for number in range(300)]
    keys = [key async for key in client.scan_iter("key:*")]
    assert len(set(keys)) == 300

    async with client.pipeline(transaction=True) as pipeline:
        replies = await pipeline.mget(keys).delete(*keys).dbsize().execute()
        assert len(replies[0]) == 300 and replies[1:] == [300, 1]

    async with client.lock("lock", timeout=10):
        assert not await client.set("lock", "mine", nx=True)
    await client.aclose()
    await pool.disconnect()


asyncio.run(check(2, _AsyncRESP2Parser))
asyncio.run(check(3, _AsyncRESP3Parser))
asyncio.run(check(3, _AsyncHiredisParser))
