"""The package keeps the API of each release. `INFINICACHE_COMPAT_RECORD=RELEASE` records a new one."""

import errno
from collections.abc import Callable, Iterator

import api
import pytest
import safetensors.torch as reference
import torch
from harness import MIB, RELEASE_TO_RECORD, ROOT, Cache, reserve_ports

from infinicache import Client
from infinicache.checkpoint import Reader, Writer
from infinicache.fsspec import FileSystem
from infinicache.safetensors import load, load_into

RELEASES = ROOT / "crates/cli/tests/compat"


def exceptions(cache: Cache, path: str) -> Iterator[str]:
    """Yields each class that catches each failure, and its error number."""
    client = cache.client()
    model = f"{path}/model.safetensors"
    client.put_many({model: reference.save({"a": torch.ones(4)}), f"{path}/text": b"not a model"})
    failures: dict[str, Callable[[], object]] = {
        "missing-object": lambda: client.get(f"{path}/absent"),
        "missing-bucket": lambda: client.get("absent/key"),
        "object-exists": lambda: client.put(model, b"", if_absent=True),
        "wrong-key": lambda: cache.client(secret_access_key="wrong").get(model),
        "missing-grant": lambda: cache.client(access_key_id="reader").put(model, b""),
        "unreachable": lambda: Client(f"http://127.0.0.1:{reserve_ports(1)[0]}", timeout=1).get(model),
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
    ):
        cls = type(instance)
        yield from (f"field {cls.__module__}.{cls.__name__}.{name}" for name in names if hasattr(instance, name))


def test_released_api_still_works(cache: Cache, path: str) -> None:
    current = [*api.describe(), *instance_fields(path), *exceptions(cache, path)]
    if RELEASE_TO_RECORD:
        (RELEASES / RELEASE_TO_RECORD / "python-api.txt").write_text("\n".join(current) + "\n")
    records = sorted(RELEASES.glob("*/python-api.txt"))
    assert records
    for record in records:
        assert [line for line in record.read_text().splitlines() if not api.still_holds(line, current)] == [], record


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
