"""dogpile.cache: one thread creates a value while the others wait for it."""

import os
import threading
import time

from dogpile.cache import make_region

PORT = int(os.environ["REDIS_PORT"])

region = make_region().configure(
    "dogpile.cache.redis",
    expiration_time=100,
    arguments={
        "host": "127.0.0.1",
        "port": PORT,
        "db": 6,
        "redis_expiration_time": 200,
        "distributed_lock": True,
        "thread_local_lock": False,
    },
)
made = []


def make():
    made.append(1)
    time.sleep(0.2)
    return {"made": len(made)}


values = []
threads = [
    threading.Thread(target=lambda: values.append(region.get_or_create("key", make)))
    for _ in range(8)
]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
assert values == [{"made": 1}] * 8, values

region.set_multi({str(number): number for number in range(100)})
assert region.get_multi(["1", "99"]) == [1, 99]
region.delete_multi(["1", "99"])
assert not region.get("1")
large = os.urandom(20 << 20)
region.set("large", large)
assert region.get("large") == large
