"""The local directories that vLLM gets in place of a model in the cache."""

from __future__ import annotations

import hashlib
import itertools
import json
import re
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

from vllm import envs
from vllm.logger import init_logger

from ._client import run_batch, wait
from ._fallback import UNREACHABLE
from ._safetensors_header import data_offset
from ._snapshot import Snapshot
from ._types import ObjectInfo

# Under this name, it has vLLM's handlers and level.
logger = init_logger("vllm.infinicache")

# The limits on one file and on all files beside the weights. The largest tokenizers and task adapters have 40 to 100
# MB. They are per host, and do not grow with the model.
_MAX_FILE_BYTES = 256 << 20
_MAX_TOTAL_BYTES = 1 << 30
# Copies of the weights for other engines, which many repositories have. They count as small only up to 1 MiB.
_OTHER_ENGINES = re.compile(
    r".*\.(gguf|h5|mlmodel|msgpack|onnx(_data)?|ot|tflite)|(.*/)?(openvino|pytorch)_model.*\.bin"
)
_MAX_OTHER_ENGINE_BYTES = 1 << 20
# A file that is left out has this, which no parser accepts. Without the file, some models would only log a warning.
_STAND_IN = b"\xff\xff\xff\xff\xff\xff\xff\xff infinicache has not fetched this file; vLLM's log says why\n"
_NAMES_IN_LOG = 10
_CONCURRENT_RETRIES = 32


def path_for(name: str, identity: object) -> Path:
    """Returns a path that depends on `identity`, because vLLM reuses compiled code only under the same path."""
    digest = hashlib.sha256(repr(identity).encode()).hexdigest()[:20]
    # vLLM recognizes some models by their names.
    return Path(envs.VLLM_CACHE_ROOT, "infinicache", f"{digest}-{quote(name, safe='')[-200:]}")


def write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def outline(snapshot: Snapshot) -> dict[str, bytes]:
    """Returns what vLLM needs to choose its weights: every name, and the contents of the indexes."""
    indexes = snapshot.entries(name for name in snapshot.files if name.endswith(".index.json") and name.count("/") < 2)
    contents = {index["name"]: snapshot.source.read(index, 0, index["size"]) for index in indexes}
    return dict.fromkeys(snapshot.files, b"") | contents


def probe(number: int, names: Sequence[str]) -> bytes:
    """Returns a safetensors file with tensors of these names, in this order, each of which is just `number`."""
    header = {
        name: {"dtype": "I64", "shape": [], "data_offsets": [8 * at, 8 * at + 8]} for at, name in enumerate(names)
    }
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return len(text).to_bytes(8, "little") + text + number.to_bytes(8, "little") * len(names)


def stat(snapshot: Snapshot, names: Iterable[str]) -> list[ObjectInfo]:
    """Returns the versions of files that a stream can read."""
    reader = snapshot.reader
    return run_batch((reader._stat(entry["path"]) for entry in snapshot.entries(names)), wait)


def create(snapshot: Snapshot, weights: Sequence[str], name: str, folder: Path | None = None) -> Path:
    """Returns a directory with every file of the model, of which large ones have no contents beyond a header.

    It appears in one step. vLLM infers dtypes, quantized layers and tied weights from the headers.
    """
    small = _small_files(snapshot, weights)
    versions = [(file, entry and entry["etag"]) for file, entry in snapshot.files.items()]
    complete = folder or path_for(name, (versions, small))
    if complete.is_dir():
        return complete
    complete.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=complete.parent) as temporary:
        new = Path(temporary, "new")
        write_files(new, dict.fromkeys(snapshot.files, _STAND_IN))
        failed = _fetch(snapshot, small, new)
        large = sorted(snapshot.files.keys() - small)
        write_files(new, _headers(snapshot, [file for file in large if file in weights]))
        others = [file for file in large if file not in weights]
        try:
            write_files(new, _headers(snapshot, [file for file in others if "/" not in file and snapshot.files[file]]))
        except UNREACHABLE:
            failed += others
        if left_out := sorted({*failed, *others}):
            shown = ", ".join(left_out[:_NAMES_IN_LOG]) + (", ..." if len(left_out) > _NAMES_IN_LOG else "")
            logger.warning(
                "These %d files of %s are large or unavailable, so reading them fails: %s. If the model needs them, "
                "serve the result of infinicache.fetch_directory instead.",
                *(len(left_out), name, shown),
            )
        # A later start must try those again.
        result = path_for(name, (versions, small, failed)) if failed and not folder else complete
        try:
            new.rename(result)
        except OSError:
            if not result.is_dir():
                raise
    return result


def _small_files(snapshot: Snapshot, weights: Sequence[str]) -> list[str]:
    """Returns the files to fetch, with the smallest first. Raises FileNotFoundError if a setting has been evicted."""
    snapshot.entries(name for name in snapshot.files if _is_setting(name))
    sizes = {name: entry["size"] for name, entry in snapshot.files.items() if entry}
    # Without an index, vLLM takes every safetensors file for weights, but a model may also open the lesser ones.
    has_index = any(name.endswith(".safetensors.index.json") and "/" not in name for name in sizes)
    streamed = set(weights if has_index else sorted(weights, key=lambda name: sizes.get(name, 0))[-1:])
    small = []
    total = 0
    for name in sorted(sizes.keys() - streamed, key=lambda name: (not _is_setting(name), sizes[name], name)):
        limit = _MAX_OTHER_ENGINE_BYTES if _OTHER_ENGINES.fullmatch(name) else _MAX_FILE_BYTES
        if sizes[name] <= min(limit, _MAX_TOTAL_BYTES - total):
            small.append(name)
            total += sizes[name]
    return small


def _is_setting(name: str) -> bool:
    """Returns whether vLLM might take an unreadable file for an absent one, and use defaults."""
    return name.endswith(".json") and (name.count("/") == 0 or name.endswith("config.json"))


def _fetch(snapshot: Snapshot, names: list[str], folder: Path) -> list[str]:
    """Fetches the files, and returns those that the cache lacks while their origin is down."""

    def fill(names: list[str]) -> None:
        write_files(folder, dict.fromkeys(names, b""))
        snapshot.source.fill(snapshot.entries(names), str(folder))

    def fails(name: str) -> bool:
        try:
            fill([name])
        except UNREACHABLE:
            write_files(folder, {name: _STAND_IN})
            return True
        return False

    fill([name for name in names if _is_setting(name)])
    others = [name for name in names if not _is_setting(name)]
    try:
        fill(others)
    except UNREACHABLE:
        # Each failure takes as long as the client's retries.
        with ThreadPoolExecutor(_CONCURRENT_RETRIES) as pool:
            return list(itertools.compress(others, pool.map(fails, others)))
    return []


def _headers(snapshot: Snapshot, names: list[str]) -> dict[str, bytes]:
    names = [name for name in names if name.endswith(".safetensors")]
    reader = snapshot.reader
    files = stat(snapshot, names)
    starts = run_batch((reader._get(file.path, 0, 8, file.etag) for file in files), wait)
    ends = zip(files, map(data_offset, files, starts), strict=True)
    headers = run_batch((reader._get(file.path, 0, end, file.etag) for file, end in ends), wait)
    return dict(zip(names, headers, strict=True))
