"""Flask-Caching: cached views and memoized functions."""

import os

from flask import Flask
from flask_caching import Cache

app = Flask(__name__)
cache = Cache(
    app,
    config={
        "CACHE_TYPE": "RedisCache",
        "CACHE_REDIS_URL": f"redis://127.0.0.1:{os.environ['REDIS_PORT']}/3",
        "CACHE_KEY_PREFIX": "flask:",
    },
)
calls = []


@app.route("/page")
@cache.cached(timeout=50)
def page():
    calls.append("page")
    return "a page"


@cache.memoize(50)
def double(number):
    calls.append(number)
    return number * 2


client = app.test_client()
assert client.get("/page").data == client.get("/page").data == b"a page"
with app.app_context():
    assert double(4) == double(4) == 8
    assert calls == ["page", 4]
    cache.delete_memoized(double, 4)
    assert double(4) == 8 and calls == ["page", 4, 4]
    large = os.urandom(20 << 20)
    assert cache.set("large", large) and cache.get("large") == large
    assert cache.set_many({f"key:{number}": number for number in range(5_000)})
    assert cache.get_many("key:1", "key:4999") == [1, 4999]
    # clear() sends one DEL with all keys.
    assert cache.clear()
    assert cache.get("large") is None and cache.get("key:1") is None
assert client.get("/page").data == b"a page" and calls[-1] == "page"
