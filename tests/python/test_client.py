"""Both clients, with only the standard library. These tests also run on the oldest supported Python."""

import array
import asyncio
import contextlib
import ctypes
import errno
import gc
import inspect
import mmap
import os
import pickle
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import MIB, TIMEOUT, Cache, recipe, reserve_ports

from infinicache import AsyncClient, Client

DATA = random.Random(1).randbytes(5 * MIB + 3)


class Awaiting:
    """An `AsyncClient` that runs each call in a new event loop."""

    def __init__(self) -> None:
        self.client = AsyncClient()

    def __getattr__(self, name: str) -> Any:
        async def call(*arguments: Any, **options: Any) -> Any:
            result = getattr(self.client, name)(*arguments, **options)
            return [it async for it in result] if name == "list" else await result

        return lambda *arguments, **options: asyncio.run(call(*arguments, **options))


@pytest.fixture(scope="module", params=[Client, Awaiting])
def either(request: pytest.FixtureRequest) -> Any:
    return request.param()


@pytest.mark.parametrize("heading", ["Objects", "asyncio"])
def test_guide(heading: str) -> None:
    exec(recipe("python", heading), {})


def test_clients_have_the_same_methods() -> None:
    def methods(kind: type) -> dict[str, Any]:
        return {name: inspect.signature(it).parameters for name, it in vars(kind).items() if name[0] != "_"}

    assert methods(Client) == methods(AsyncClient)


@pytest.mark.parametrize("size", [0, 1, 70_000, len(DATA)])
def test_round_trip(either: Client, path: str, size: int) -> None:
    etag = either.put(path, DATA[:size], content_type="a/b", metadata={"step": "7"})
    info = either.stat(f"INFINICACHE://{path}")
    assert (info.path, info.size, info.etag) == (path, size, etag)
    assert (info.content_type, info.metadata) == ("a/b", {"step": "7"})
    assert abs(info.modified - time.time()) < 3600
    buffer = bytearray(size + 2)
    assert either.read_into(path, buffer) == size
    assert buffer == DATA[:size] + bytes(2)
    either.copy(path, f"{path}-copy")
    either.delete(path)
    assert either.get(f"{path}-copy") == DATA[:size]
    with pytest.raises(FileNotFoundError) as caught:
        either.get(path)
    assert caught.value.filename == path


def test_ranges(either: Client, path: str) -> None:
    either.put(path, [DATA[:10], b"", memoryview(DATA)[10:]])
    size = len(DATA)
    for start, end in (0, 0), (9, 3), (1, MIB), (size - 1, size + 9), (size, None), (size + 1, None):
        assert either.get(path, start, end) == DATA[start:end]
    ranges = [(MIB, 4 * MIB), (0, 1), (5, 5), (2 * MIB, size)]
    assert either.get_ranges(path, ranges) == [DATA[start:end] for start, end in ranges]
    assert either.get_ranges(path, []) == []
    for offset in size - 1, size, 2**63 - 1:
        with pytest.raises(EOFError):
            either.read_ranges_into(path, [(0, bytearray(1)), (offset, bytearray(2))])


def test_batches_and_listings(either: Client, path: str) -> None:
    objects = {f"{path}/{it % 2}/{it:02} +%&?#<é": DATA[: it * 100] for it in range(40)}
    etags = either.put_many(objects)
    assert either.get_many([path, *objects]) == [None, *objects.values()]
    assert [it and it.etag for it in either.stat_many([*objects, path])] == [*etags, None]
    buffers = {name: bytearray(len(data)) for name, data in objects.items()}
    assert either.read_many_into(buffers) == [len(it) for it in objects.values()]
    assert buffers == objects
    with pytest.raises(FileNotFoundError):
        either.read_many_into({path: bytearray(1), **buffers})
    assert [it.path for it in either.list(path)] == sorted(objects)
    assert either.list_page(f"{path}/", delimiter="/").prefixes == [f"{path}/0/", f"{path}/1/"]
    either.delete_many(objects)
    assert list(either.list(path)) == []
    assert "scratch" in either.buckets()


def test_many_tasks_and_several_pages(client: Client, path: str) -> None:
    paths = [f"{path}/{it:04}" for it in range(1010)]

    async def main() -> list[str]:
        client = AsyncClient()
        await asyncio.gather(*(client.put(it, b"x") for it in paths))
        return [it.path async for it in client.list(path)]

    assert asyncio.run(main()) == [it.path for it in client.list(path)] == paths


def test_conditions(either: Client, path: str) -> None:
    old = either.put(path, b"1", if_absent=True)
    with pytest.raises(FileExistsError):
        either.put(path, b"2", if_absent=True)
    new = either.put(path, b"3", if_match=old)
    for call in (
        lambda: either.put(path, b"4", if_match=old),
        lambda: either.get(path, etag=old),
        lambda: either.get_ranges(path, [(0, 1)], etag=old),
    ):
        with pytest.raises(OSError) as caught:
            call()
        assert caught.value.errno == errno.ESTALE
    assert either.get(path, etag=new) == b"3"


@pytest.mark.parametrize("size", [600 << 10, 16 * MIB])
def test_buffer_that_changes_during_put_leaves_the_key_readable(client: Client, path: str, size: int) -> None:
    key, buffer, is_done = path + "changing", bytearray(size), threading.Event()

    def change() -> None:
        source = random.Random(1)
        while not is_done.wait(0.0002):
            buffer[:: 64 << 10] = source.randbytes(len(range(0, size, 64 << 10)))

    client.put(key, buffer)
    with ThreadPoolExecutor() as executor:
        changing = executor.submit(change)
        try:
            for _ in range(10):
                with contextlib.suppress(OSError):
                    client.put(key, buffer)
                assert len(client.get(key)) == size
        finally:
            is_done.set()
        changing.result()


def test_any_buffer_works_and_is_released(client: Client, path: str) -> None:
    client.put(path, DATA[:MIB])
    numbers = array.array("d", bytes(MIB))
    with mmap.mmap(-1, MIB) as mapped:
        for buffer in numbers, mapped, (ctypes.c_int32 * 512 * 512)():
            client.read_into(path, buffer)
            assert bytes(buffer) == DATA[:MIB]
            client.put(path, buffer)
    numbers.append(1)
    assert client.get(path) == DATA[:MIB]


def test_bad_input(either: Any, path: str) -> None:
    either.put(path, b"12345678")
    view = memoryview(bytearray(16))
    for error, text, call in [
        (TypeError, "read-only", lambda: either.read_into(path, bytes(8))),
        (ValueError, "too short", lambda: either.read_into(path, view[:7])),
        (ValueError, "too short", lambda: either.read_into(path, bytearray())),
        (BufferError, "contiguous", lambda: either.read_into(path, view[::2])),
        (BufferError, "contiguous", lambda: either.put(path, view[::-1])),
        (TypeError, "Python objects", lambda: either.read_into(path, (ctypes.py_object * 1)())),
        (ValueError, "overlap", lambda: either.read_ranges_into(path, [(0, view[3:5]), (0, view[:4])])),
        (TypeError, "bytes-like", lambda: either.put(path, "text")),
        (ValueError, "exclude", lambda: either.put(path, b"", if_absent=True, if_match="x")),
        (ValueError, None, lambda: either.put(path, b"", metadata={"a": "b\r\nc: d"})),
        (ValueError, "offset -1", lambda: either.get(path, -1)),
        (ValueError, "BUCKET/KEY", lambda: either.delete("scratch/")),
        (ValueError, "BUCKET/KEY", lambda: either.get("/scratch/key")),
        (ValueError, "BUCKET/KEY", lambda: either.get("s3://scratch/key")),
        (TypeError, "must be a str", lambda: either.get(None)),
        (TypeError, "several", lambda: either.delete_many(path)),
        (ValueError, "timeout", lambda: Client(timeout=float("nan"))),
        (ValueError, "both", lambda: Client(access_key_id="writer")),
        (ValueError, None, lambda: Client([]).get(path)),
    ]:
        with pytest.raises(error, match=text):
            call()
    assert either.get(path) == b"12345678"


def test_access_keys_apply(cache: Cache, client: Client, path: str) -> None:
    client.put(path, DATA)
    reader = cache.client(access_key_id="reader")
    assert reader.get(path) == DATA
    for call in (
        lambda: reader.put(path, DATA),
        lambda: reader.delete(path),
        lambda: reader.stat("results/key"),
        lambda: client.put("models/key", b""),
        lambda: cache.client(secret_access_key="wrong").get(path),
        lambda: cache.client(access_key_id="", secret_access_key="").get(path),
    ):
        with pytest.raises(PermissionError):
            call()


def test_servers_variable_has_precedence_and_is_pickled(
    cache: Cache, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{reserve_ports(1)[0]}")
    monkeypatch.setenv("INFINICACHE_SERVERS", f" {cache.address},\r\n")
    client = Client()
    client.put(path, b"1")
    monkeypatch.delenv("INFINICACHE_SERVERS")
    assert pickle.loads(pickle.dumps(client)).get(path) == b"1"


def test_fork_while_threads_read(cache: Cache, path: str) -> None:
    clients = [cache.client(), cache.client()]
    clients[0].put(path, DATA)
    with ThreadPoolExecutor(2) as pool:
        reads = [pool.submit(lambda it: clients[it % 2].get(path) == DATA, it) for it in range(12)]
        for read in reads[:4]:
            read.result()
            if (child := os.fork()) == 0:
                try:
                    signal.alarm(TIMEOUT)
                    # Dropping an inherited client must not disturb the parent's.
                    clients.pop()
                    os._exit(clients[0].get(path) != DATA)
                finally:
                    os._exit(2)
            assert os.waitpid(child, 0)[1] == 0
        assert all(it.result() for it in reads)


@pytest.mark.parametrize("is_batch", [False, True])
def test_call_releases_the_gil_and_ctrl_c_stops_it(is_batch: bool) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    buffers = {f"scratch/{it}": bytearray(8) for it in range(3)}
    accepted = []
    with socket.create_server(("127.0.0.1", 0)) as silent:

        def interrupt() -> None:
            accepted.append(silent.accept()[0])
            accepted[0].recv(1)
            os.kill(os.getpid(), signal.SIGINT)

        threading.Thread(target=interrupt, daemon=True).start()
        client = Client(f"http://127.0.0.1:{silent.getsockname()[1]}", timeout=3600)
        with pytest.raises(KeyboardInterrupt):
            client.read_many_into(buffers) if is_batch else client.read_into("scratch/0", buffers["scratch/0"])
    accepted[0].close()
    for buffer in buffers.values():
        # This raises BufferError while a request holds the buffer.
        buffer.clear()


def test_cancelled_read_leaves_its_buffer_alone(client: Client, path: str) -> None:
    client.put(path, [b"x" * MIB] * 24)

    async def main() -> None:
        client = AsyncClient()
        buffer = bytearray(24 * MIB)
        task = asyncio.create_task(client.read_into(path, buffer))
        while not buffer[0] and not task.done():
            await asyncio.sleep(0.001)
        task.cancel()
        await asyncio.wait([task])
        snapshot = bytes(buffer)
        assert len(await client.get(path)) == len(buffer)
        assert buffer == snapshot
        buffer.clear()

    asyncio.run(main())


def test_closed_loops_leak_no_descriptors() -> None:
    client = Awaiting()
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(50):
        client.buckets()
    gc.collect()
    assert len(os.listdir("/proc/self/fd")) < before + 50


def test_exit_during_a_transfer_is_clean(path: str) -> None:
    code = f"""
import infinicache, threading
client, started = infinicache.Client(), threading.Event()
def write():
    while client.put({path!r}, bytearray(1 << 20)):
        started.set()
threading.Thread(target=write, daemon=True).start()
started.wait()
"""
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, timeout=TIMEOUT)
    assert (result.returncode, result.stderr) == (0, b"")


def test_own_key_wins_as_a_pair(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("INFINICACHE_ACCESS_KEY_ID", os.environ["AWS_ACCESS_KEY_ID"])
    with pytest.raises(ValueError, match="INFINICACHE_SECRET_ACCESS_KEY"):
        Client()
    monkeypatch.setenv("INFINICACHE_SECRET_ACCESS_KEY", os.environ["AWS_SECRET_ACCESS_KEY"])
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "of-the-job")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    assert Client().put(path, b"")
