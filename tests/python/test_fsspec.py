"""fsspec's own abstract tests, and what they leave out."""

import errno
import pickle
import random
import uuid
from typing import Any

import fsspec
import pytest
from fsspec.tests import abstract
from harness import MIB

from infinicache import Client

DATA = random.Random(4).randbytes(7 * MIB)


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self) -> Any:
        return fsspec.filesystem("infinicache")

    @pytest.fixture
    def fs_path(self) -> str:
        return f"scratch/{uuid.uuid4().hex}"

    @pytest.fixture
    def supports_empty_directories(self) -> bool:
        return False


class TestAbstract(
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractOpenTests,
    abstract.AbstractPipeTests,
    abstract.AbstractPutTests,
    Fixtures,
):
    pass


class TestFiles(Fixtures):
    def test_streams(self, fs: Any, path: str) -> None:
        with fs.open(path, "wb", block_size=MIB) as file:
            for start in range(0, len(DATA), 700_000):
                file.write(DATA[start : start + 700_000])
            assert not fs.exists(path)
        buffer = bytearray(len(DATA))
        with pickle.loads(pickle.dumps(fs)).open(path) as file:
            assert file.read(3) == DATA[:3]
            assert file.readinto(buffer) == len(DATA) - 3
            assert file.readinto(buffer) == 0
        assert buffer[:-3] == DATA[3:]
        assert fs.cat_file(path, -9, -2) == DATA[-9:-2]

    def test_open_file_does_not_mix_versions(self, fs: Any, path: str) -> None:
        fs.pipe(path, DATA)
        with fs.open(path, block_size=100) as file:
            file.read(1)
            fs.pipe(path, DATA[::-1])
            for call in file.read, lambda: file.readinto(bytearray(MIB)):
                with pytest.raises(OSError) as caught:
                    call()
                assert caught.value.errno == errno.ESTALE

    def test_failed_write_keeps_the_old_object(self, fs: Any, path: str) -> None:
        fs.pipe(path, b"old")
        with pytest.raises(KeyError), fs.open(path, "wb") as file:
            file.write(DATA)
            raise KeyError
        with pytest.raises(KeyError), fs.transaction:
            fs.write_text(path, "discarded")
            raise KeyError
        with fs.transaction:
            fs.write_text(path, "new")
            assert fs.cat(path) == b"old"
        assert fs.cat(path) == b"new"

    def test_exclusive_write_loses_a_race(self, fs: Any, path: str) -> None:
        with pytest.raises(FileExistsError), fs.open(path, "xb"):
            fs.pipe(path, b"first")
        assert fs.cat(path) == b"first"

    def test_directories(self, fs: Any, client: Client, path: str) -> None:
        client.put_many({f"{path}/": b"", f"{path}/empty/": b"", f"{path}/file": b"1", f"{path}-other": b""})
        assert fs.ls(path, detail=False) == [f"{path}/empty", f"{path}/file"]
        assert fs.ls(f"{path}/empty") == []
        assert "scratch" in fs.ls("", detail=False)
        assert fs.isdir("small") and not fs.exists("absent")
        with pytest.raises(IsADirectoryError):
            fs.open(path)
        fs.rm(path, recursive=True)
        assert [it.path for it in client.list(path)] == [f"{path}-other"]
        with pytest.raises(FileNotFoundError):
            fs.ls(path)
