"""redis-py: values of any size, expiry, pipelines, transactions, locks, scans, channels."""

import os
import threading
import time

import redis

PORT = int(os.environ["REDIS_PORT"])
LARGE = os.urandom(20 << 20)


def check(**options):
    # The machine may be busy with other tests.
    client = redis.Redis(port=PORT, socket_timeout=60, **options)
    client.flushall()

    client.set("small", "value", ex=100)
    assert client.get("small") == b"value" and 0 < client.ttl("small") <= 100
    client.set("large", LARGE)
    assert client.get("large") == LARGE
    assert client.getrange("large", 1 << 20, (1 << 20) + 9) == LARGE[1 << 20 : (1 << 20) + 10]

    # A pipeline is a transaction unless the caller says otherwise; its replies are read at the end.
    for transaction in (True, False):
        pipeline = client.pipeline(transaction=transaction)
        for number in range(10):
            pipeline.set(f"piped:{number}", LARGE[: 1 << 20])
            pipeline.get(f"piped:{number}")
        assert pipeline.execute() == [True, LARGE[: 1 << 20]] * 10
        pipeline = client.pipeline(transaction=transaction)
        for _ in range(1_000):
            pipeline.incr("counter")
        assert pipeline.execute()[-1] == int(client.get("counter"))

    # Optimistic locking: no concurrent increment may be lost.
    def count(pipeline):
        before = int(pipeline.get("watched") or 0)
        pipeline.multi()
        pipeline.set("watched", before + 1)

    def count_often():
        for _ in range(20):
            client.transaction(count, "watched")

    threads = [threading.Thread(target=count_often) for _ in range(5)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert client.get("watched") == b"100"

    with client.lock("lock", timeout=10):
        other = client.lock("lock", blocking_timeout=0.1)
        assert not other.acquire()
    assert client.lock("lock", timeout=10).acquire(blocking=False)

    assert len(list(client.scan_iter("piped:*", count=3))) == 10
    assert client.delete(*client.scan_iter("piped:*")) == 10

    listener = client.pubsub(ignore_subscribe_messages=True)
    listener.subscribe("channel")
    listener.get_message(timeout=5)
    assert client.publish("channel", "hello") == 1
    deadline = time.monotonic() + 10
    while (message := listener.get_message(timeout=1)) is None:
        assert time.monotonic() < deadline
    assert message["data"] == b"hello"
    listener.close()
    client.close()


def check_cached():
    """Client-side caching: the proxy sends an invalidation when a cached key changes."""
    from redis.cache import CacheConfig

    reader = redis.Redis(port=PORT, protocol=3, cache_config=CacheConfig(), socket_timeout=60)
    writer = redis.Redis(port=PORT, socket_timeout=60)
    for value in (b"1", b"2", b"3"):
        writer.set("cached", value)
        # The invalidation arrives on another connection, so it may lag the writer's reply.
        deadline = time.monotonic() + 60
        while reader.get("cached") != value:
            assert time.monotonic() < deadline
        assert reader.get("cached") == value


for protocol in (2, 3):
    check(protocol=protocol)
check(db=5, client_name="worker", decode_responses=False)
check_cached()
