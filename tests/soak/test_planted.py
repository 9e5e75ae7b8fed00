"""Shows that the soak test fails if the cache leaks or loses data, and that no process outlives it."""

import contextlib
import json
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mirrors.cache import BINARY
from mirrors.system import descendants, until
from write_back.origin import client

HERE = Path(__file__).parent
TIMEOUT = 300
SMALL_BYTES = 64 << 10


@contextlib.contextmanager
def soak(binary: Path, out: Path, minutes: float) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a run without faults, so that only what a test plants can fail it."""
    flags = ["--minutes", str(minutes), "--faults", "none", "--out", str(out)]
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, str(HERE / "run"), str(binary), *flags]
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.terminate()


def addresses(out: Path) -> Any:
    return json.loads(until((out / "addresses.json").read_text, "the cache has started"))


def violations(process: subprocess.Popen[bytes], out: Path) -> list[str]:
    assert process.wait(TIMEOUT) == 1
    return re.findall(r"^VIOLATION (.*)", (out / "summary.txt").read_text(), re.MULTILINE)


def test_leak_in_one_process_is_found(tmp_path: Path) -> None:
    library = tmp_path / "leak.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-o", library, HERE / "leak.c"], check=True)
    wrapper = tmp_path / "infinicache"
    # Only the first front to start can create the directory.
    wrapper.write_text(f"""#!/bin/sh
        if [ "$1" = front ] && mkdir leaking 2>/dev/null; then export LD_PRELOAD={shlex.quote(str(library))}; fi
        exec {shlex.quote(str(BINARY))} "$@"
    """)
    wrapper.chmod(0o755)
    with soak(wrapper, tmp_path, minutes=1.1) as process:
        found = sorted(text.partition(" rose")[0] for text in violations(process, tmp_path))
    resources = ("descriptors", "disk MiB", "memory MiB", "threads")
    assert found in [[f"trend: {resource} of front-{index}" for resource in resources] for index in (0, 1)]


@pytest.mark.parametrize("place", ["cache", "origin"])
def test_loss_of_acknowledged_object_is_found(tmp_path: Path, place: str) -> None:
    with soak(BINARY, tmp_path, minutes=1) as process:
        found = addresses(tmp_path)
        s3 = client(found["s3" if place == "cache" else "minio"], attempts=5)
        bucket = "kept" if place == "cache" else found["write_back_bucket"]

        def newest_keys() -> list[str]:
            listed = s3.list_objects_v2(Bucket=bucket, Prefix="keys/").get("Contents", [])
            # A writer that replaces a key at this moment hides its loss. The hot key and large ones change often.
            lasting = [entry for entry in listed if not entry["Key"].endswith("/hot") and entry["Size"] < SMALL_BYTES]
            lasting.sort(key=lambda entry: entry["LastModified"])
            return [entry["Key"] for entry in lasting[-2:]] if len(lasting) > 5 else []

        keys = until(newest_keys, "the clients have written some keys", interval=0.2)
        for key in keys:
            s3.delete_object(Bucket=bucket, Key=key)
        reported = violations(process, tmp_path)
    assert any(f"/{key} is lost" in text for key in keys for text in reported)


def is_running(pid: int) -> bool:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


def test_no_process_outlives_a_killed_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # A killed run cannot remove its temporary directory.
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with soak(BINARY, tmp_path, minutes=1) as process:
        addresses(tmp_path)
        # MinIO, `up`, three proxies and two fronts, and then nodes.
        until(lambda: len(descendants(process.pid)) > 12, "the clients have woken some nodes")
        time.sleep(1)
        pids = descendants(process.pid)
        process.kill()
        until(lambda: not any(map(is_running, pids)), "all processes have exited")
