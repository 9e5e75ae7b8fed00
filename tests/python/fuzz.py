"""Fuzzes the parsers of safetensors headers and indexes, and of PyTorch archives. Takes libFuzzer's arguments."""

import contextlib
import io
import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any

import atheris
import safetensors.torch
import torch

with atheris.instrument_imports(include=["infinicache"]):
    from infinicache import ObjectInfo, _safetensors_header
    from infinicache._json import Value
    from infinicache._torch_archive import Edges, locate


def check(data: bytes) -> None:
    """Checks that each parser refuses `data`, or finds only tensors that lie within it."""
    file = ObjectInfo("file", len(data), "", 0, None, {}, None)
    edges = Edges(0, len(data))
    for offset, buffer in edges.ranges:
        buffer[:] = data[offset : offset + len(buffer)]
    tensors: list[Any] = [locate(file, edges)]
    with contextlib.suppress(ValueError):
        tensors.extend(_safetensors_header.parse(file, data, _safetensors_header.Budget()).values())
    with contextlib.suppress(ValueError):
        shards = _safetensors_header.parse_index(Value("model/index", data, 0, len(data)), _safetensors_header.Budget())
        assert all(path.startswith("model/") and ".." not in path.split("/") for path in shards.values())
    for it in filter(None, tensors):
        assert 0 < it.offset <= it.offset + it.span <= len(data)


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    corpus = Path(tempfile.mkdtemp(prefix="infinicache-corpus-"))
    torch.save(torch.ones(2, 3), archive := io.BytesIO())
    (corpus / "archive").write_bytes(archive.getvalue())
    (corpus / "safetensors").write_bytes(safetensors.torch.save({"a": torch.ones(2, 3), "b": torch.arange(2)}))
    (corpus / "index").write_text('{"metadata": {"total_size": 8}, "weight_map": {"a": "1.safetensors"}}')
    atheris.Setup([*sys.argv, str(corpus)], check)
    atheris.Fuzz()
