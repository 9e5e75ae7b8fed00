"""Parses and checks the header of a safetensors file."""

from __future__ import annotations

import json
import math
from typing import Any

import torch

from ._tensors import Stored, dense_strides
from ._types import ObjectInfo

# The format's own limit.
MAX_HEADER_BYTES = 100_000_000
MAX_DIMENSIONS = 64

_NAMES = {
    "BOOL": "bool",
    "BF16": "bfloat16",
    "C64": "complex64",
    "F8_E4M3": "float8_e4m3fn",
    "F8_E4M3FNUZ": "float8_e4m3fnuz",
    "F8_E5M2": "float8_e5m2",
    "F8_E5M2FNUZ": "float8_e5m2fnuz",
    "F8_E8M0": "float8_e8m0fnu",
    **{f"F{bits}": f"float{bits}" for bits in (16, 32, 64)},
    **{f"I{bits}": f"int{bits}" for bits in (8, 16, 32, 64)},
    **{f"U{bits}": f"uint{bits}" for bits in (8, 16, 32, 64)},
}
DTYPES: dict[str, torch.dtype] = {code: getattr(torch, name) for code, name in _NAMES.items() if hasattr(torch, name)}


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(members := dict(pairs)) < len(pairs):
        raise ValueError("a name occurs twice")
    return members


def parse_json_object(path: str, text: bytes) -> dict[str, Any]:
    """Parses a JSON object from the file `path`. Raises ValueError for anything else."""
    try:
        document = json.loads(text.decode("utf-8-sig"), object_pairs_hook=_unique)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{path}: invalid JSON: {error}") from error
    if not isinstance(document, dict):
        raise ValueError(f"{path}: expected a JSON object")
    return document


def data_offset(file: ObjectInfo, head: bytes) -> int:
    """Returns where the header ends, given at least the file's first 8 bytes."""
    length = int.from_bytes(head[:8], "little")
    if length > min(file.size - 8, MAX_HEADER_BYTES):
        raise ValueError(f"{file.path}: not a safetensors file: it has {file.size} bytes, and a header of {length}")
    return 8 + length


def parse(file: ObjectInfo, head: bytes) -> dict[str, Stored]:
    """Returns the tensors in the order of their bytes. Raises ValueError unless they cover the file exactly."""
    start = data_offset(file, head)
    header = parse_json_object(file.path, head[8:start])
    header.pop("__metadata__", None)
    tensors = [(name, _entry(file, start, name, entry)) for name, entry in header.items()]
    tensors.sort(key=lambda it: (it[1].offset, it[1].span))
    end = start
    for name, tensor in tensors:
        if tensor.offset != end:
            raise ValueError(f"{file.path}: tensor {name!r} starts at byte {tensor.offset}: expected {end}")
        end += tensor.span
    if end != file.size:
        raise ValueError(f"{file.path}: the tensors end at byte {end}, but the file has {file.size} bytes")
    return dict(tensors)


def _entry(file: ObjectInfo, start: int, name: str, entry: Any) -> Stored:
    def invalid(problem: str) -> ValueError:
        return ValueError(f"{file.path}: tensor {name!r} {problem}")

    match entry:
        case {"dtype": str(code), "shape": list(shape), "data_offsets": [begin, end]}:
            if code not in DTYPES:
                raise invalid(f"has the unsupported dtype {code!r}")
            if not all(type(it) is int and it >= 0 for it in (*shape, begin, end)):
                raise invalid("has a size or offset that is not a natural number")
            if len(shape) > MAX_DIMENSIONS or math.prod(it or 1 for it in shape) >= 1 << 60:
                raise invalid("has too large a shape")
            tensor = Stored(file, start + begin, DTYPES[code], tuple(shape), dense_strides(shape))
            if tensor.span != end - begin:
                raise invalid(f"has {end - begin} bytes, but its shape and dtype require {tensor.span}")
            return tensor
    raise invalid("needs a dtype, a shape and two data_offsets")
