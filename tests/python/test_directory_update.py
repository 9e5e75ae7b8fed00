"""Updates of a directory in place, by the command: kills, other users, mounts and poor file systems."""

import errno
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import directories
import pytest
from directories import Files, Site, assert_one_version, killing_at, write
from harness import BINARY, MIB, TIMEOUT, TOOLS
from mirrored import HUB_SETTINGS
from samples import contents
from stepping import KILL

from infinicache import fetch_directory

INDEX = "model.safetensors.index.json"
OLD = {"config.json": b"1", "model.safetensors": b"1", "same/vocab.txt": b"", "chat.jinja": b"1", "a/b": b"1"}
MINE = {"notes.txt": b"mine", "same/notes.txt": b"mine"}
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="other users and mounts need root")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with directories.start() as site:
        yield site


@pytest.fixture
def source(path: str) -> str:
    return path.replace("scratch", "kept")


def get(source: str, folder: Path | str, *flags: str) -> list[object]:
    return ["get", "--recursive", source if "://" in source else f"s3://{source}", folder, *flags]


def sharded(data: bytes) -> Files:
    shards = [f"model-0000{number}-of-00002.safetensors" for number in (1, 2)]
    return dict.fromkeys(shards, data) | {INDEX: json.dumps({"weight_map": dict(enumerate(shards))}).encode()}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, OLD),
        (OLD, {"config.json": b"2", "same/vocab.txt": b"", "a": b"2"} | sharded(b"2")),
        (OLD, OLD | {"chat.jinja": b"2", "a/b": b"2"}),
    ],
    ids=["new directory", "new weights", "optional files"],
)
def test_kill_at_each_file_system_call(site: Site, source: str, tmp_path: Path, old: Files, new: Files) -> None:
    mine = MINE if old else {}
    if old:
        site.store(source, old)
        site.check(*get(source, tmp_path / "old"))
        write(tmp_path / "old", mine)
    site.store(source, new)
    for calls in itertools.count():
        (parent := tmp_path / str(calls)).mkdir()
        folder = parent / "model"
        if old:
            shutil.copytree(tmp_path / "old", folder)
        status = site.run(*get(source, folder), on_call=killing_at(calls)).returncode
        found = contents(folder)
        assert {name: found.pop(name, None) for name in mine} == mine
        assert_one_version(found, old, new)
        assert old or not folder.exists() or found == new
        waiting = [file for file in parent.rglob("*") if file.is_file() and not file.name.endswith(".part")]
        inodes = {file.stat().st_ino for file in waiting if ".infinicache/" in str(file) and file.stat().st_size == 1}
        # Other patterns finish the update too.
        fetch_directory(
            source, folder, include="config.json" if calls % 2 and old.keys() == new.keys() else (), client=site.client
        )
        assert contents(folder) == new | mine, calls
        assert not list(parent.rglob("*.infinicache"))
        assert inodes <= {file.stat().st_ino for file in folder.rglob("*")}, "a complete file was fetched again"
        # The files that the killed call has left have their checksums too.
        for name in new:
            (folder / name).touch()
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)
            fetch_directory(source, folder, client=site.client)
        if status == 0:
            break
    assert calls > 30


@pytest.mark.parametrize(
    "failures",
    [
        {"flock": errno.ENOSYS},
        {"flock": errno.ENOLCK, "renameat2": errno.EINVAL},
        dict.fromkeys(["utimensat", "fchmod", "fchown"], errno.EPERM),
    ],
    ids=["no locks", "NFS", "no times or modes"],
)
def test_poor_file_system(site: Site, source: str, tmp_path: Path, failures: dict[str, int]) -> None:
    for files in OLD, OLD | {"model.safetensors": b"2"}:
        site.store(source, files)
        site.check(*get(source, tmp_path / "model"), on_call=failures.get)
        assert contents(tmp_path / "model") == files
    write(tmp_path / "model", {"config.json": b"3"})
    site.store(source, OLD | {"config.json": b"2"})
    assert "edited" in site.check(*get(source, tmp_path / "model"), on_call=failures.get)
    assert contents(tmp_path / "model") == OLD | {"config.json": b"3"}


def test_host_without_the_lock_runs_at_each_call(site: Site, source: str, tmp_path: Path) -> None:
    """A second host runs a whole update in the middle of the first one's. Each `flock` succeeds."""
    new = OLD | {"config.json": b"2", "model.safetensors": b"2"}
    for is_new, start in itertools.product([True, False], range(0, 60, 4)):
        folder = tmp_path / f"{is_new}-{start}"
        if not is_new:
            site.store(source, OLD)
            site.check(*get(source, folder))
        site.store(source, new)
        calls = itertools.count()

        def on_call(name: str, folder: Path = folder, start: int = start, calls: Any = calls) -> int | None:
            if next(calls) == start:
                site.check(*get(source, folder), on_call={"flock": 0}.get)
                assert contents(folder) == new
            return 0 if name == "flock" else None

        site.check(*get(source, folder), on_call=on_call)
        assert contents(folder) == new, folder.name
        assert not site.check(*get(source, folder)), folder.name


def test_directory_stays_itself(site: Site, source: str, tmp_path: Path) -> None:
    write(tmp_path, MINE)
    site.store(source, OLD)
    site.check(*get(source, "."), cwd=tmp_path)
    (tmp_path / "a").chmod(0o700)
    (tmp_path / "a/b").chmod(0o604)
    inodes = [it.stat().st_ino for it in (tmp_path, tmp_path / "a")]
    site.store(source, OLD | {"a/b": b"2"})
    site.check(*get(source, "."), cwd=tmp_path)
    assert contents(tmp_path) == OLD | MINE | {"a/b": b"2"}
    assert [it.stat().st_ino for it in (tmp_path, tmp_path / "a")] == inodes
    assert [(tmp_path / it).stat().st_mode & 0o777 for it in ("a", "a/b")] == [0o700, 0o604]


def test_forged_record_and_links_reach_nothing_outside(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, OLD)
    site.check(*get(source, folder := tmp_path / "model"))
    (folder / "a").rename(outside := tmp_path / "outside")
    (folder / "a").symlink_to(outside)
    record = json.loads((folder / ".infinicache.json").read_bytes())
    record["files"] |= dict.fromkeys(["../outside/b", str(outside / "b"), "same/../a/b"], record["files"]["a/b"])
    times = (folder / ".infinicache.json").stat()
    (folder / ".infinicache.json").write_text(json.dumps(record))
    os.utime(folder / ".infinicache.json", (times.st_atime, times.st_mtime))
    site.store(source, {"config.json": b"2"})
    site.check(*get(source, folder))
    site.store(source, {"config.json": b"2", "a/c": b""})
    assert "is a link" in site.run(*get(source, folder)).stderr
    site.store(source, {"config.json": b"3"})
    (folder / ".infinicache").symlink_to(outside)
    assert site.run(*get(source, folder)).returncode == 1
    assert contents(outside) == {"b": b"1"} and os.listdir(outside) == ["b"]


def forget_checksums(folder: Path) -> None:
    """Makes the record one of release 0.5."""
    file = folder / ".infinicache.json"
    times = file.stat()
    record = json.loads(file.read_bytes())
    for written in record["files"].values():
        del written["checksum"]
    file.write_text(json.dumps(record))
    os.utime(file, ns=(times.st_atime_ns, times.st_mtime_ns))


@pytest.mark.parametrize("has_checksums", [True, False])
def test_copy_without_times_never_keeps_an_old_version(
    site: Site, source: str, tmp_path: Path, has_checksums: bool
) -> None:
    site.store(source, OLD)
    site.check(*get(source, tmp_path / "model"))
    if not has_checksums:
        forget_checksums(tmp_path / "model")
    for name in "current", "outdated":
        shutil.copytree(tmp_path / "model", tmp_path / name, copy_function=shutil.copyfile)
    assert not site.check(*get(source, tmp_path / "current"))
    site.store(source, new := OLD | {"model.safetensors": b"2"})
    site.check(*get(source, tmp_path / "current"))
    assert contents(tmp_path / "current") == new
    result = site.run(*get(source, tmp_path / "outdated"))
    if has_checksums:
        assert result.returncode == 0 and contents(tmp_path / "outdated") == new
    else:
        assert "without its time" in result.stderr


@pytest.mark.parametrize("is_hub", [False, True])
def test_touched_files_are_not_edited(site: Site, source: str, tmp_path: Path, is_hub: bool) -> None:
    """The files arrive in a batch, in one request, and in several pieces."""
    if is_hub:
        repository = site.hub.add("acme/touched", {})
        source = "hf://acme/touched"
    store = repository.commit if is_hub else lambda files: site.store(source, files)
    large = {"one.bin": os.urandom(2 * MIB + 1), "two.bin": os.urandom(9 * MIB)}
    store(sharded(b"1") | large | {"empty": b""})
    site.check(*get(source, tmp_path))
    for name in contents(tmp_path):
        (tmp_path / name).touch()
    assert not site.check(*get(source, tmp_path))
    for name in contents(tmp_path):
        (tmp_path / name).touch()
    store(new := sharded(b"2"))
    assert "edited" not in site.check(*get(source, tmp_path))
    assert contents(tmp_path) == new


def test_file_with_swapped_blocks_is_edited_until_it_is_restored(site: Site, source: str, tmp_path: Path) -> None:
    first, second = os.urandom(MIB), os.urandom(MIB)
    site.store(source, {"data": first + second})
    site.check(*get(source, tmp_path))
    write(tmp_path, swapped := {"data": second + first})
    site.store(source, {"data": b"new"})
    assert "edited" in site.check(*get(source, tmp_path))
    # The result is recorded, so the next call has nothing to write.
    assert "edited" in site.check(*get(source, tmp_path), on_call=killing_at(0))
    assert contents(tmp_path) == swapped
    write(tmp_path, {"data": first + second})
    assert not site.check(*get(source, tmp_path))
    assert contents(tmp_path) == {"data": b"new"}


def test_result_of_hf_download_is_adopted(site: Site, tmp_path: Path) -> None:
    repository = site.hub.add("acme/adopted", OLD)
    site.hub.add("acme/unrelated", OLD | {"config.json": b"other"})
    environment = os.environ | HUB_SETTINGS | {"HF_ENDPOINT": site.mirror.url, "HF_HUB_OFFLINE": "0"}
    command = [str(TOOLS / "venv/bin/hf"), "download", "acme/adopted", "--local-dir", str(tmp_path)]
    subprocess.run(command, env=environment, check=True, timeout=TIMEOUT)
    inode = (tmp_path / "chat.jinja").stat().st_ino
    assert "config.json" in site.run("get", "hf://acme/unrelated", tmp_path).stderr
    # A file that is moved there can be older than the download.
    write(tmp_path, mine := {"a/b": b"mine"})
    os.utime(tmp_path / "a/b", (1, 1))
    repository.commit(new := {"config.json": b"2", "chat.jinja": b"1"} | sharded(b"2"))
    assert "removed" in site.check("get", "hf://acme/adopted", tmp_path)
    assert contents(tmp_path) == new | mine and (tmp_path / "chat.jinja").stat().st_ino == inode


def test_markers_and_odd_keys(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, {"ensemble/1/": b"", "bare": b"", "bare/file": b"1", "a//b": b"2", "/c": b"3", "./d": b"4"})
    expected = {"bare/file": b"1", "a/b": b"2", "c": b"3", "d": b"4"}
    site.check(*get(source, folder := tmp_path / "model"))
    with fetch_directory(source, client=site.client) as in_memory:
        assert all(contents(it) == expected and Path(it, "ensemble/1").is_dir() for it in (folder, in_memory))
    site.check("put", f"s3://{source}-copy", folder)
    assert site.names(f"{source}-copy") == {*expected, "ensemble/1/"}
    site.store(source, {"ensemble/2/": b"", "a/b": b""})
    site.check(*get(source, folder))
    assert sorted(os.listdir(folder)) == [".infinicache.json", "a", "ensemble"]
    assert os.listdir(folder / "ensemble") == ["2"]
    site.store(source, {"a//b": b"", "a/b": b""})
    assert "twice" in site.run(*get(source, folder)).stderr


@pytest.mark.parametrize("size", [10, 2 * MIB])
def test_changing_log_does_not_stop_the_others(site: Site, source: str, tmp_path: Path, size: int) -> None:
    site.store(source, OLD | {"log": bytes(size)})
    ended = threading.Event()

    def grow() -> None:
        for number in itertools.takewhile(lambda _: not ended.is_set(), itertools.count()):
            site.client.put(f"{source}/log", bytes(size + number))

    with ThreadPoolExecutor() as pool:
        growing = pool.submit(grow)
        try:
            for folder in tmp_path, tmp_path, None:
                found = contents(fetch_directory(source, folder, client=site.client))
                assert len(found.pop("log")) >= size and found == OLD
        finally:
            ended.set()
        growing.result()


def test_one_file_into_a_directory(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, {"a/b.gguf": b"1"})
    site.hub.add("acme/files", {"c.gguf": b"2", "onnx/config.json": b""})
    site.check("get", f"s3://{source}/a/b.gguf", f"{tmp_path}/new/")
    site.check("get", "hf://acme/files/c.gguf", tmp_path / "new")
    assert contents(tmp_path) == {"new/b.gguf": b"1", "new/c.gguf": b"2"}
    assert site.run("get", "hf://acme/files/onnx/*", tmp_path, "--include", "*.json").returncode == 2


def test_put_deletes_only_after_every_upload(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, OLD)
    write(tmp_path, {"config.json": b"2"})
    (tmp_path / "a").symlink_to(tmp_path / "absent")
    assert site.run("put", f"s3://{source}", tmp_path, "--delete").returncode == 1
    (tmp_path / "empty").mkdir()
    assert site.run("put", f"s3://{source}", tmp_path / "empty", "--delete").returncode == 1
    assert site.names(source) == OLD.keys()
    assert "chat.jinja" in site.check("put", f"s3://{source}", tmp_path, "--delete", "--no-follow-symlinks")
    assert site.names(source) == {"config.json", "a/b", "empty/"}


def test_put_spares_what_get_has_left_out(site: Site, source: str, tmp_path: Path) -> None:
    site.store(source, OLD)
    site.check(*get(source, tmp_path))
    site.store(source, OLD | {"large.bin": b"", "/logs/1": b""})
    site.check(*get(source, tmp_path, "--exclude=*.bin", "--exclude=logs/"))
    site.check("put", f"s3://{source}", tmp_path, "--delete")
    assert site.names(source) == {*OLD, "large.bin", "/logs/1"}
    site.store(source, new := OLD | {"config.json": b"2"})
    site.run(*get(source, tmp_path), on_call=lambda _: None if (tmp_path / "config.json").exists() else KILL)
    assert "incomplete" in site.run("put", f"s3://{source}", tmp_path, "--delete").stderr
    assert site.names(source) == new.keys()


def test_evicted_shard_is_not_mixed_with_new_ones(site: Site, path: str, tmp_path: Path) -> None:
    site.store(path, old := sharded(b"1"))
    site.check(*get(path, tmp_path))
    site.store(path, {name: data for name, data in sharded(b"2").items() if "00001" not in name})
    assert "00001-of" in site.run(*get(path, tmp_path)).stderr and contents(tmp_path) == old


def test_put_keeps_the_marks_of_a_save_unless_it_changes_that(site: Site, source: str, tmp_path: Path) -> None:
    manifest = json.dumps({"id": "0" * 32, "files": list(OLD)}).encode()
    site.store(source, marked := OLD | {".manifest.json": manifest, ".requires-manifest": b""})
    site.check(*get(source, tmp_path))
    site.check("put", f"s3://{source}", tmp_path, "--delete")
    assert site.names(source) == marked.keys()
    (tmp_path / "model.safetensors").unlink()
    write(tmp_path, sharded(b"2"))
    site.check("put", f"s3://{source}", tmp_path)
    assert contents(fetch_directory(source, client=site.client)) == contents(tmp_path)


@pytest.fixture
def shared() -> Iterator[Path]:
    """A directory that other users can reach, with a copy of the command."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        shutil.copy(BINARY, f"{folder}/infinicache")
        yield Path(folder)


def as_user(shared: Path, user: int) -> dict[str, Any]:
    return {"binary": f"{shared}/infinicache", "user": user, "group": user, "extra_groups": [500], "umask": 0o022}


@needs_root
@pytest.mark.parametrize("mode", [0o2775, 0o1777])
def test_other_users(site: Site, source: str, shared: Path, mode: int) -> None:
    (team := shared / "team").mkdir()
    os.chown(team, 0, 500)
    team.chmod(mode)
    site.store(source, OLD)
    # A user who is killed blocks no other.
    for calls in range(0, 40, 3):
        site.run(*get(source, team / str(calls)), on_call=killing_at(calls), **as_user(shared, 1001))
        site.check(*get(source, team / str(calls)), **as_user(shared, 1002))
        assert contents(team / str(calls)) == OLD

    # The parent is not writable, a file is another user's, and the directory is write-protected for a while.
    (folder := shared / "model").mkdir()
    os.chown(folder, 1001, 500)
    folder.chmod(0o2770)
    site.check(*get(source, folder), **as_user(shared, 1001))
    write(folder, MINE)
    site.store(source, new := OLD | {"a/b": b"2", "config.json": b"2"})
    (folder / "a").chmod(0o2555)
    assert site.run(*get(source, folder), **as_user(shared, 1001)).returncode == 1
    assert contents(folder) == OLD | MINE
    (folder / "a").chmod(0o2755)
    site.check(*get(source, folder), **as_user(shared, 1001))
    assert contents(folder) == new | MINE and {(folder / name).stat().st_gid for name in new} == {500}


@needs_root
def test_read_only_copy_is_not_current_with_a_touched_file_that_is_gone(site: Site, source: str, shared: Path) -> None:
    site.store(source, OLD | sharded(b"2"))
    site.check(*get(source, folder := shared / "model"))
    (folder / "model.safetensors").touch()
    site.check(*get(source, folder), **as_user(shared, 1001))
    site.client.delete(f"{source}/model.safetensors")
    assert site.run(*get(source, folder), **as_user(shared, 1001)).returncode == 1


MOUNTS = """
import os, subprocess, sys
def get(folder, version):
    subprocess.run([sys.argv[1], "put", sys.argv[2], version, "--delete"], check=True)
    return subprocess.run([sys.argv[1], "get", "--recursive", sys.argv[2], folder]).returncode
for folder in "model", "container", "upper", "work", "merged":
    os.mkdir(folder)
subprocess.run("mount --bind model container", shell=True, check=True)
assert get("container", "one") == 0
subprocess.run("mount -t overlay -o lowerdir=model,upperdir=upper,workdir=work overlay merged", shell=True, check=True)
assert get("merged", "two") == 0 and sorted(os.listdir("merged")) == [".infinicache.json", "config.json", "same"]
subprocess.run("umount merged && cp -a model/a volume && mount --bind volume model/a", shell=True, check=True)
assert get("model", "two") == 0 and open("container/config.json").read() == "2"
"""


@needs_root
def test_mounts(site: Site, source: str, tmp_path: Path) -> None:
    if subprocess.run(["unshare", "--mount", "true"], timeout=TIMEOUT).returncode:
        pytest.skip("this container may not mount")
    write(tmp_path / "one", OLD)
    write(tmp_path / "two", {"config.json": b"2", "same/vocab.txt": b""})
    command = ["unshare", "--mount", sys.executable, "-c", MOUNTS, BINARY, f"s3://{source}"]
    subprocess.run(command, cwd=tmp_path, env=site.environment, check=True, timeout=TIMEOUT)
    assert contents(tmp_path / "volume") == {"b": b"1"}
