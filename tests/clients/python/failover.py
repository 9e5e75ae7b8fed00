"""redis-py: pools, pipelines and pub/sub through a front while its leader is killed."""

import os
import time

import redis

client = redis.Redis(port=int(os.environ["REDIS_PORT"]), db=2, protocol=3, socket_timeout=60)
outside = redis.Redis(port=int(os.environ["REDIS_PORT"]), socket_timeout=60)
channel = client.pubsub(ignore_subscribe_messages=True)
channel.subscribe("news")
channel.get_message(timeout=1)
round = 0
while not outside.exists("over"):
    client.set("key", round)
    assert client.get("key") == str(round).encode()
    pipeline = client.pipeline(transaction=False)
    for number in range(20):
        pipeline.set(f"piped:{number}", round)
        pipeline.get(f"piped:{number}")
    assert pipeline.execute() == [True, str(round).encode()] * 20
    round += 1
    if round == 10:
        outside.set("begun", 1)
assert client.client_getname() is None and client.info()["loading"] == 0
deadline = time.monotonic() + 100
while client.publish("news", "hello") == 0:
    assert time.monotonic() < deadline, "the subscription is gone"
message = None
while message is None:
    message = channel.get_message(timeout=1)
    assert time.monotonic() < deadline, "no message was received"
assert message["data"] == b"hello"
