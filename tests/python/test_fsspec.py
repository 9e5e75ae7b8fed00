"""fsspec's own abstract tests, and what they leave out."""

import contextlib
import errno
import io
import itertools
import pickle
import random
import uuid
from pathlib import Path
from typing import Any

import fsspec
import ports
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

    @pytest.mark.parametrize("compression", [None, "gzip", "bz2", "xz", "zip"])
    @pytest.mark.parametrize("mode", ["w", "wt", "wb"])
    def test_wrapped_file_is_whole_or_discarded(self, fs: Any, path: str, mode: str, compression: str | None) -> None:
        with fs.open(path, mode, compression=compression) as file:
            file.write(b"whole" if "b" in mode else "whole")
        assert fs.exists(path)
        with pytest.raises(KeyError), fs.open(path, mode, compression=compression) as file:
            file.write(b"half" if "b" in mode else "half")
            raise KeyError
        del file
        assert fs.open(path, compression=compression).read() == b"whole"

    def test_failed_open_keeps_the_old_object(self, fs: Any, path: str) -> None:
        fs.pipe(path, b"old")
        for option in "encoding", "compression":
            with pytest.raises((LookupError, ValueError)):
                fs.open(path, "w", **{option: "unknown"})
        assert fs.cat(path) == b"old"

    @pytest.mark.parametrize(
        ("source", "target", "options", "expected"),
        [
            ("run", "new", {}, ["new/a", "new/logs/a"]),
            ("run", "run/old", {"recursive": True}, ["run/old/a", "run/old/logs/a"]),
            ("run", "new", {"recursive": True, "maxdepth": 1}, ["new", "run/logs/a"]),
            ("run/a", "run", {}, ["run/a", "run/logs/a"]),
            ("run/", "run/logs/", {"recursive": True}, None),
        ],
    )
    def test_move_loses_no_file(
        self, fs: Any, path: str, source: str, target: str, options: Any, expected: list[str] | None
    ) -> None:
        fs.pipe({f"{path}/run/a": b"1", f"{path}/run/logs/a": b"2"})
        with contextlib.nullcontext() if expected else pytest.raises(OSError, match="its own files"):
            fs.mv(f"{path}/{source}", f"{path}/{target}", **options)
        names = expected or ["run/a", "run/logs/a"]
        assert fs.cat(fs.find(path)) == {f"{path}/{names[0]}": b"1", f"{path}/{names[1]}": b"2"}

    @pytest.mark.parametrize("seed", range(6))
    def test_random_moves_lose_no_file(self, fs: Any, path: str, seed: int) -> None:
        """Each file has a name of its own, so that only a move of a single file can replace another."""
        chooser = random.Random(seed)
        directories = ["run", "run/1", "run/1/logs", "run/2", "run1", "old"]
        fs.pipe({f"{path}/{chooser.choice(directories)}/{number}.txt": b"%d" % number for number in range(8)})
        for _ in range(10):
            before = fs.cat(fs.find(path))
            source = chooser.choice([*before, *fs.find(path, withdirs=True)[1:]])
            target = f"{path}/{chooser.choice([*directories, 'new'])}/"
            suffix = "" if source in before else chooser.choice(["", "/"])
            options: Any = chooser.choice([{}, {"recursive": True}, {"recursive": True, "maxdepth": 1}])
            print(source + suffix, target, options)
            try:
                fs.mv(source + suffix, target, **options)
            except OSError as error:
                assert "its own files" in str(error)
                assert fs.cat(fs.find(path)) == before
                continue
            after = fs.cat(fs.find(path))
            assert sorted(after.values()) == sorted(before.values())
            outside = {name: value for name, value in before.items() if not f"{name}/".startswith(f"{source}/")}
            assert outside.items() <= after.items()
            if "maxdepth" not in options:
                assert all(name.startswith(target) for name in after.keys() - outside.keys())

    @pytest.mark.parametrize("bucket", ["scratch", "results", "ckpt"])
    def test_append(self, fs: Any, client: Client, bucket: str) -> None:
        path = f"{bucket}/appended"
        with fs.open(path, "ab", content_type="text/csv", metadata={"run": "1"}) as file:
            file.write(DATA)
        with pytest.raises(KeyError), fs.open(path, "a") as file:
            file.write("discarded")
            raise KeyError
        with fs.open(path, "a") as file:
            assert file.buffer.tell() == len(DATA)
            file.write("more")
        assert fs.cat(path) == DATA + b"more"
        assert (client.stat(path).content_type, client.stat(path).metadata) == ("text/csv", {"run": "1"})

    def test_append_drops_no_other_write(self, fs: Any, path: str) -> None:
        for other, number in (b"created", errno.EEXIST), (b"replaced", errno.ESTALE):
            with pytest.raises(OSError) as caught, fs.open(path, "ab"):
                fs.pipe(path, other)
            assert (caught.value.errno, fs.cat(path)) == (number, other)

    @pytest.mark.parametrize("page_size", [3, 1000])
    def test_find_needs_one_listing(self, path: str, page_size: int) -> None:
        listings = []

        class Counting(Client):
            def _list_page(self, prefix: str, delimiter: str | None, token: str | None, limit: int) -> Any:
                if not token:
                    listings.append(prefix)
                return super()._list_page(prefix, delimiter, token, page_size)

        fs = fsspec.filesystem("infinicache", client=Counting(), skip_instance_cache=True)
        fs.client.put_many({path + name: b"" for name in "/ /a /b/c /b/d/e /b/d/f/g /b-1/h /empty/ -other".split()})
        for maxdepth, withdirs in itertools.product([None, 2, 3], [False, True]):
            listings.clear()
            found = fs.find(path, maxdepth, withdirs, detail=True)
            assert len(listings) == 1 or (maxdepth and page_size == 3)
            assert found == fsspec.AbstractFileSystem.find(fs, path, maxdepth, withdirs, detail=True)
            for root in f"{path}/a", f"{path}/empty", f"{path}/absent", "absent":
                assert fs.find(root, maxdepth, withdirs) == fsspec.AbstractFileSystem.find(fs, root, maxdepth, withdirs)


def test_move_between_two_names_of_one_object_is_refused(tmp_path: Path) -> None:
    (tmp_path / "team").mkdir()
    buckets = [f"all=file://{tmp_path},write=through", f"team=file://{tmp_path}/team,write=through"]
    with ports.start(buckets) as full:
        fs = fsspec.filesystem("infinicache", client=full.cache.client())
        fs.pipe_file("team/a", b"only copy")
        with pytest.raises((OSError, ValueError), match="two names of one object"):
            fs.mv("all/team/a", "team/a")
    assert (tmp_path / "team/a").read_bytes() == b"only copy"


def test_random_reads_through_the_block_cache(client: Client, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("infinicache._block_cache.BLOCK_BYTES", 100)
    monkeypatch.setattr("infinicache.fsspec._DIRECT_READ_BYTES", 50)
    generator = random.Random(0)
    data = generator.randbytes(2050)
    client.put(path, data)
    with fsspec.filesystem("infinicache").open(path) as file:
        assert file.readlines() == io.BytesIO(data).readlines()
        for _ in range(200):
            start = file.seek(generator.randrange(2100))
            buffer = bytearray(generator.choice([0, 1, 49, 100, 450]))
            found = file.read(len(buffer)) if generator.random() < 0.5 else buffer[: file.readinto(buffer)]
            assert found == data[start : start + len(buffer)]
