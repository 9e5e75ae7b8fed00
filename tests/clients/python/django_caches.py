"""Django: the built-in Redis backend and django-redis."""

import os

import django
from django.conf import settings

URL = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"
LARGE = os.urandom(20 << 20)

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"{URL}/1",
        },
        "other": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"{URL}/2",
            "OPTIONS": {"CLIENT_CLASS": "django_redis.client.DefaultClient"},
        },
    },
    INSTALLED_APPS=["django.contrib.sessions"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402
from django.core.cache import caches  # noqa: E402


def check(cache):
    cache.clear()
    assert cache.get("nothing", "default") == "default"
    cache.set("object", {"a": [1, 2]}, timeout=100)
    assert cache.get("object") == {"a": [1, 2]}
    cache.set("large", LARGE)
    assert cache.get("large") == LARGE
    assert cache.add("once", 1) and not cache.add("once", 2)
    assert cache.incr("once", 5) == 6 and cache.decr("once") == 5
    many = {f"key:{number}": number for number in range(1_000)}
    cache.set_many(many, timeout=50)
    assert cache.get_many(many) == many
    assert cache.touch("object", 10) and not cache.touch("nothing")
    cache.delete_many(many)
    assert cache.get_many(many) == {} and cache.has_key("object")
    assert cache.delete("object") and not cache.delete("object")
    assert cache.get_or_set("made", lambda: 7) == 7
    cache.clear()
    assert "large" not in cache


check(caches["default"])
check(caches["other"])

other = caches["other"]
other.set_many({f"page:{number}": number for number in range(50)}, timeout=None)
assert other.ttl("page:1") is None and len(other.keys("page:*")) == 50
assert other.delete_pattern("page:*") == 50
with other.lock("lock", timeout=10):
    assert other.keys("lock")

session = SessionStore()
session["user"] = 3
session.save()
assert SessionStore(session.session_key)["user"] == 3
session.flush()
assert "user" not in SessionStore(session.session_key or "none")
