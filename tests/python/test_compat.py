"""The package keeps the API of each release. `INFINICACHE_COMPAT_RECORD=RELEASE` records a new one."""

import errno
import importlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import api
import ports
import pytest
import safetensors.torch as reference
import torch
from harness import MIB, RELEASE_TO_RECORD, ROOT, TIMEOUT, Cache, Minio, closed_port

from infinicache import Client, fetch_directory, vllm
from infinicache.checkpoint import Reader, Run, Writer
from infinicache.fsspec import FileSystem
from infinicache.safetensors import follow, iterate, load, load_into, save

RELEASES = ROOT / "crates/cli/tests/compat"


def transformers_module() -> Any:
    """Returns `infinicache.transformers`, which `api` imports with a stand-in for transformers."""
    api.modules()
    return importlib.import_module("infinicache.transformers")


def exceptions(cache: Cache, origin: Minio, path: str, folder: Path) -> Iterator[str]:
    """Yields each class that catches each failure, and its error number."""
    client = cache.client()
    model = f"{path}/model.safetensors"
    client.put_many({model: reference.save({"a": torch.ones(4)}), f"{path}/text": b"not a model"})
    client.put_many({f"{path}/two/{name}.safetensors": client.get(model) for name in "ab"})
    client.put(f"{path}/run/step-10/.metadata", b"")
    client.put_many({f"{path}/clash/a": b"1", f"{path}/clash/a/b": b""})
    (folder / "a.safetensors").touch()
    tensors = {"a": torch.ones(4)}
    reader = cache.client(access_key_id="reader")
    no_mirror = cache.client(mirror_url=closed_port(), hf_token="", timeout=1)
    transformers = transformers_module()
    callback = transformers.CheckpointCallback(f"{path}/trainer")

    def flush_to_frozen_origin() -> None:
        with origin.frozen():
            client.put(f"ckpt/{path}", b"unflushed")
            cache.client(timeout=1).flush(f"ckpt/{path}")

    failures: dict[str, Callable[[], object]] = {
        "missing-object": lambda: client.get(f"{path}/absent"),
        "missing-bucket": lambda: client.get("absent/key"),
        "object-exists": lambda: client.put(model, b"", if_absent=True),
        "wrong-key": lambda: cache.client(secret_access_key="wrong").get(model),
        "missing-grant": lambda: reader.put(model, b""),
        "unreachable": lambda: Client(closed_port(), timeout=1).get(model),
        "read-other-etag": lambda: client.get(model, etag='"other"'),
        "write-other-etag": lambda: client.put(model, b"", if_match='"other"'),
        "full": lambda: client.put("small/compat", bytes(2 * MIB)),
        "range-beyond-end": lambda: client.get_ranges(model, [(0, MIB)]),
        "read-only-buffer": lambda: client.read_into(model, bytes(MIB)),
        "strided-buffer": lambda: client.read_into(model, torch.empty(99, 99).T),
        "short-buffer": lambda: client.read_into(model, bytearray(1)),
        "invalid-path": lambda: client.get("s3://bucket/key"),
        "open-directory": lambda: FileSystem(client).open(path),
        "missing-model": lambda: load(f"{path}/absent"),
        "invalid-model": lambda: load(f"{path}/text"),
        "missing-tensor": lambda: load_into(model, {"b": torch.ones(4)}),
        "wrong-shape": lambda: load_into(model, {"a": torch.ones(5)}),
        "too-many-slices": lambda: load(model, select=lambda *_: (slice(1), slice(1))),
        "missing-checkpoint": lambda: Reader(path).read_metadata(),
        "half-of-a-key": lambda: Client(cache.url, access_key_id="only-the-id"),
        "invalid-fallback": lambda: cache.client(fallback="models"),
        "flush-without-origin": lambda: client.flush("scratch"),
        "flush-missing-bucket": lambda: client.flush("absent"),
        "flush-missing-grant": lambda: reader.flush("scratch"),
        "flush-without-progress": flush_to_frozen_origin,
        "warm-missing-prefix": lambda: client.warm(f"models/{path}/absent"),
        "unsupported-mode": lambda: FileSystem(client).open(model, "r+b"),
        "ambiguous-directory": lambda: load(f"{path}/two"),
        "missing-variant": lambda: load(path, variant="fp16"),
        "variant-of-file": lambda: load(model, variant="fp16"),
        "invalid-selection": lambda: load(model, select=lambda *_: "rows"),  # type: ignore[arg-type]
        "invalid-group": lambda: load(model, group=mock.sentinel.group),
        "iterate-missing-model": lambda: next(iterate(f"{path}/absent")),
        "invalid-hub-url": lambda: load("hf://", client=no_mirror),
        "unreachable-mirror": lambda: load("hf://acme/model", client=no_mirror),
        "save-to-file": lambda: save(model, tensors),
        "save-no-tensors": lambda: save(f"{path}/saved", {}),
        "save-other-than-tensor": lambda: save(f"{path}/saved", {"a": mock.sentinel.tensor}),
        "save-keep-without-step": lambda: save(f"{path}/saved", tensors, keep=1),
        "invalid-keep": lambda: Run(path, keep=0),
        "invalid-step": lambda: Run(path).writer(-1),
        "latest-unknown": lambda: Run(f"{path}/run").latest(),
        "latest-missing-bucket": lambda: Run("absent/run").latest(),
        "latest-missing-grant": lambda: Run("ckpt/run", client=reader).latest(),
        "run-without-collectives": lambda: (
            Run(path).writer(1).set_up_storage_writer(True, use_collectives=False, rank=0)
        ),
        "pretrained-without-config": lambda: transformers.from_pretrained(path),
        "pretrained-with-revision": lambda: transformers.from_pretrained(path, revision="main"),
        "callback-remote-output": lambda: callback.on_init_end(SimpleNamespace(output_dir="s3://bucket"), None, None),
        "callback-added-late": lambda: callback.on_train_begin(None, None, None),
        "pretrained-invalid-class": lambda: transformers.from_pretrained(path, object),
        "pretrained-two-revisions": lambda: transformers.from_pretrained(
            "hf://acme/model@v1", revision="v2", client=no_mirror
        ),
        "directory-missing": lambda: fetch_directory(f"{path}/absent"),
        "directory-nothing-selected": lambda: fetch_directory(f"{path}/two", include="*.bin"),
        "directory-missing-grant": lambda: fetch_directory("ckpt/run", client=reader),
        "directory-invalid-source": lambda: fetch_directory("hf://", client=no_mirror),
        "directory-unreachable-mirror": lambda: fetch_directory("hf://acme/model", client=no_mirror),
        "directory-name-clash": lambda: fetch_directory(f"{path}/clash"),
        "directory-has-other-files": lambda: fetch_directory(f"{path}/two", folder),
        "directory-empty-path": lambda: fetch_directory(f"{path}/two", ""),
        "follow-without-step": lambda: next(follow(path, timeout=0)),
        "follow-missing-bucket": lambda: next(follow("absent/run", timeout=0)),
        "follow-missing-grant": lambda: next(follow("ckpt/run", timeout=0, client=reader)),
    }
    for name, call in failures.items():
        try:
            call()
        except Exception as error:
            yield from (f"exception {name} {cls.__name__}" for cls in type(error).mro() if cls not in Exception.mro())
            if isinstance(error, OSError) and error.errno:
                yield f"exception {name} {errno.errorcode[error.errno]}"


def instance_fields(path: str) -> Iterator[str]:
    for instance, names in (
        (Writer(path), ["checkpoint_id", "save_id"]),
        (Reader(path), ["checkpoint_id", "path"]),
        (FileSystem(), ["client"]),
        (Run(path), ["keep", "path"]),
        (transformers_module().CheckpointCallback(path), ["checkpoint"]),
    ):
        cls = type(instance)
        yield from (f"field {cls.__module__}.{cls.__name__}.{name}" for name in names if hasattr(instance, name))


def hub_variables(cache: Cache, folder: Path) -> list[str]:
    """Returns the variables that only a load of an `hf://` model reads."""
    client = cache.client(timeout=1)
    # Each is the last of its alternatives, so the load looks for all the others first.
    variables = {"HF_ENDPOINT": closed_port(), "XDG_CACHE_HOME": str(folder), "no_proxy": "127.0.0.1"}
    with (
        mock.patch.dict(os.environ, variables, clear=True),
        mock.patch.object(os.environ, "get", wraps=os.environ.get) as get,
        pytest.raises(ConnectionError),
    ):
        load("hf://acme/model", client=client)
    names = {call.args[0] for call in get.call_args_list}
    # The standard library reads some too.
    prefixes = "HF_", "HUGGING_FACE_", "INFINICACHE_", "XDG_"
    return [f"variable {name}" for name in sorted(names) if name.startswith(prefixes)]


def follow_variables(path: str) -> Iterator[str]:
    """Yields the variable from which vLLM's middleware takes its run."""
    state = mock.Mock()
    state.args.api_server_count = 1
    state.vllm_config.load_config.load_format = vllm.LOAD_FORMAT
    state.vllm_config.model_config.enable_sleep_mode = False
    with mock.patch.dict(os.environ, INFINICACHE_FOLLOW=path):
        if vllm._checked_path(state) == path:
            yield "variable INFINICACHE_FOLLOW"


def commands(path: str) -> Iterator[str]:
    """Yields each command line that succeeds."""
    model = f"{path}/checked"
    save(model, {"a": torch.ones(4)})
    arguments = "-m infinicache.check MODEL --device cpu"
    if subprocess.call([sys.executable, *arguments.replace("MODEL", model).split()], timeout=TIMEOUT) == 0:
        yield f"command python {arguments}"


def test_released_api_still_works(cache: Cache, origin: Minio, path: str, tmp_path: Path) -> None:
    current = [
        *api.describe(),
        *hub_variables(cache, tmp_path),
        *follow_variables(path),
        *commands(path),
        *instance_fields(path),
        *exceptions(cache, origin, path, tmp_path),
    ]
    if RELEASE_TO_RECORD:
        (RELEASES / RELEASE_TO_RECORD / "python-api.txt").write_text("\n".join(current) + "\n")
    records = sorted(RELEASES.glob("*/python-api.txt"))
    assert records
    for record in records:
        assert [line for line in record.read_text().splitlines() if not api.still_holds(line, current)] == [], record


def test_released_steps_are_followed(cache: Cache, client: Client, path: str) -> None:
    """Trainers and replicas are upgraded separately, so each must understand the other's `.published`."""
    save(f"{path}/7", {"a": torch.ones(4)}, keep=1)
    current = bytes(client.get(f"{path}/.published"))
    # Released replicas take the step from before the first space.
    assert current.startswith(b"7 ")
    if RELEASE_TO_RECORD:
        (RELEASES / RELEASE_TO_RECORD / "published.txt").write_bytes(current)
    records = sorted(RELEASES.glob("*/published.txt"))
    assert records
    for record in records:
        client.put(f"{path}/.published", record.read_bytes())
        assert next(follow(path, timeout=0))[0] == 7, record
        assert ports.command("wait", path, INFINICACHE_SERVERS=cache.url) == "7\n", record


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        ("a, b=1, d=3, *, c=2, e=4, **rest", True),
        ("a=0, b=1, c=2, **options", True),
        ("a, b=1, *, c=2", False),
        ("a, b=1, **options", False),
        ("renamed, b=1, *, c=2, **options", False),
        ("a, /, b=1, *, c=2, **options", False),
        ("a, *, b=1, c=2, **options", False),
        ("a, d=3, b=1, *, c=2, **options", False),
        ("a, b, *, c=2, **options", False),
        ("a, b=1, *, c=3, **options", False),
        ("a, b=1, *, c=2, d, **options", False),
    ],
)
def test_changed_signatures_are_judged(new: str, expected: bool) -> None:
    assert api.is_compatible(api.parse_signature("a, b=1, *, c=2, **options"), api.parse_signature(new)) == expected


def test_removed_and_changed_items_are_noticed() -> None:
    for line in (
        "function infinicache.Client.absent(self)",
        "coroutine infinicache.Client.buckets(self)",
        "field infinicache.Page.absent",
    ):
        assert not api.still_holds(line, list(api.describe()))
