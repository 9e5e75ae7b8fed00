"""aiocache: values, cached functions and stampede locks."""

import asyncio
import os

from aiocache import RedisCache, cached
from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock
from aiocache.serializers import PickleSerializer

PORT = int(os.environ["REDIS_PORT"])
calls = []


@cached(cache=RedisCache, endpoint="127.0.0.1", port=PORT, namespace="f", ttl=50)
async def slow():
    calls.append(1)
    return "result"


async def check():
    cache = RedisCache(
        endpoint="127.0.0.1", port=PORT, namespace="main", serializer=PickleSerializer()
    )
    large = os.urandom(20 << 20)
    assert await cache.set("large", large, ttl=100)
    assert await cache.get("large") == large
    assert await cache.multi_set([("a", 1), ("b", {"c": 2})], ttl=30)
    assert await cache.multi_get(["a", "b", "none"]) == [1, {"c": 2}, None]
    assert await cache.add("new", 1)
    try:
        await cache.add("new", 1)
        raise AssertionError("add() succeeded for an existing key")
    except ValueError:
        pass
    assert await cache.exists("new") and await cache.expire("new", 10)
    assert await cache.delete("new") == 1

    assert await slow() == await slow() == "result" and len(calls) == 1

    entered = []

    async def guarded(number):
        async with RedLock(cache, "slow", lease=60):
            if await cache.get("made") is None:
                entered.append(number)
                await asyncio.sleep(0.1)
                await cache.set("made", number)

    await asyncio.gather(*(guarded(number) for number in range(5)))
    assert len(entered) == 1

    texts = RedisCache(endpoint="127.0.0.1", port=PORT, namespace="texts")
    await texts.set("seen", "1")
    async with OptimisticLock(texts, "seen") as lock:
        await texts.set("seen", "2")
        try:
            await lock.cas("3")
            raise AssertionError("cas() succeeded after a concurrent change")
        except OptimisticLockError:
            pass
    assert await cache.clear(namespace="main")
    assert await cache.get("large") is None
    await texts.close()
    await cache.close()


asyncio.run(check())
