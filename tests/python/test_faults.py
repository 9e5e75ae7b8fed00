"""A cache that is full, frozen, damaged, dead or restarted."""

import errno
import random
import signal

import pytest
from harness import MIB, Cache, send_signal

from infinicache import Client
from infinicache.fsspec import FileSystem

DATA = random.Random(2).randbytes(6 * MIB)


def test_full_bucket(client: Client) -> None:
    with pytest.raises(OSError) as caught:
        client.put("small/key", DATA)
    assert caught.value.errno == errno.ENOSPC
    with pytest.raises(OSError), FileSystem(client).open("small/key", "wb") as file:
        file.write(DATA)
    assert client.stat_many(["small/key"]) == [None]


def test_frozen_cache(own_cache: Cache, path: str) -> None:
    own_cache.client().put(path, DATA)
    with own_cache.frozen(), pytest.raises((TimeoutError, ConnectionError)):
        own_cache.client(timeout=0.3).get_many([path])


@pytest.mark.parametrize("lost", [2, 3])
def test_read_after_losing_nodes_is_complete_or_fails(own_cache: Cache, path: str, lost: int) -> None:
    client = own_cache.client()
    client.put(path, DATA)
    send_signal(own_cache.nodes()[:lost], signal.SIGKILL)
    buffer = bytearray(len(DATA))
    if lost == 2:
        client.read_into(path, buffer)
        assert buffer == DATA
    else:
        with pytest.raises(OSError):
            client.read_into(path, buffer)


def test_outage_is_no_missing_file_and_clients_recover(own_cache: Cache, path: str) -> None:
    client = own_cache.client()
    client.put(path, DATA)
    own_cache.close()
    fs = FileSystem(own_cache.client(timeout=0.2))
    for call in fs.exists, fs.isfile, fs.isdir, fs.find, lambda it: fs.glob(f"{it}/*/.metadata"):
        with pytest.raises((ConnectionError, TimeoutError)):
            call(path)
    own_cache.start()
    client.put(path, DATA[::-1])
    assert client.get(path) == DATA[::-1]
