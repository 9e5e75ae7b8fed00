"""Parses and checks the header of a safetensors file, and the index of a sharded model."""

from __future__ import annotations

import dataclasses
import math
import sys
from typing import Any

import torch

from ._json import Value
from ._tensors import Stored, dense_strides
from ._types import ObjectInfo

# The format's own limit.
MAX_HEADER_BYTES = 100_000_000
# The memory for the names and shapes of one model, which is enough for 500,000 tensors and their index.
MAX_DESCRIPTION_BYTES = 512 << 20
MAX_DIMENSIONS = 64

# What CPython needs beside the names, rounded up.
_TENSOR_BYTES = 400
_DIMENSION_BYTES = 80
_INDEX_ENTRY_BYTES = 80
_SHARD_BYTES = 4096

# The bits of an element, and PyTorch's name for the dtype.
_FORMATS: dict[str, tuple[int, str | None]] = {
    "BOOL": (8, "bool"),
    "BF16": (16, "bfloat16"),
    "C64": (64, "complex64"),
    "F4": (4, "float4_e2m1fn_x2"),
    "F6_E2M3": (6, None),
    "F6_E3M2": (6, None),
    "F8_E4M3": (8, "float8_e4m3fn"),
    "F8_E4M3FNUZ": (8, "float8_e4m3fnuz"),
    "F8_E5M2": (8, "float8_e5m2"),
    "F8_E5M2FNUZ": (8, "float8_e5m2fnuz"),
    "F8_E8M0": (8, "float8_e8m0fnu"),
    **{f"F{bits}": (bits, f"float{bits}") for bits in (16, 32, 64)},
    **{f"I{bits}": (bits, f"int{bits}") for bits in (8, 16, 32, 64)},
    **{f"U{bits}": (bits, f"uint{bits}") for bits in (8, 16, 32, 64)},
}
DTYPES: dict[str, torch.dtype] = {
    code: getattr(torch, name) for code, (_, name) in _FORMATS.items() if name and hasattr(torch, name)
}


@dataclasses.dataclass(frozen=True, slots=True)
class Unsupported:
    """A valid tensor that this PyTorch cannot represent. The other tensors of its file can be loaded."""

    file: ObjectInfo
    offset: int
    span: int
    code: str
    shape: tuple[int, ...]

    def describe(self, name: str) -> str:
        return (
            f"{self.file.path}: PyTorch {torch.__version__} cannot represent tensor {name!r}, "
            f"with the dtype {self.code} and the shape {self.shape}"
        )


class Budget:
    """The memory that is left to describe one model."""

    def __init__(self) -> None:
        self._left = MAX_DESCRIPTION_BYTES

    def take(self, path: str, name: str, size: int) -> None:
        """Accounts for `name` and `size` more bytes. Raises ValueError beyond the limit."""
        self._left -= sys.getsizeof(name) + size
        if self._left < 0:
            raise ValueError(f"{path}: the model's names and shapes exceed the limit of {MAX_DESCRIPTION_BYTES} bytes")


def data_offset(file: ObjectInfo, head: bytes | bytearray) -> int:
    """Returns where the header ends, given at least the file's first 8 bytes."""
    length = int.from_bytes(head[:8], "little")
    if length > min(file.size - 8, MAX_HEADER_BYTES):
        raise ValueError(f"{file.path}: not a safetensors file: it has {file.size} bytes, and a header of {length}")
    return 8 + length


def parse(file: ObjectInfo, head: bytes | bytearray, budget: Budget) -> dict[str, Stored | Unsupported]:
    """Returns the tensors in the order of their bytes. Raises ValueError unless they cover the file exactly."""
    start = data_offset(file, head)
    tensors = {}
    for name, value in Value(file.path, head, 8, start).members():
        if name in tensors:
            raise ValueError(f"{file.path}: tensor {name!r} occurs twice")
        if name != "__metadata__":
            tensors[name] = _entry(file, start, name, value.decode())
            budget.take(file.path, name, _TENSOR_BYTES + _DIMENSION_BYTES * len(tensors[name].shape))
    names = sorted(tensors, key=lambda name: (tensors[name].offset, tensors[name].span))
    end = start
    for name in names:
        if tensors[name].offset != end:
            raise ValueError(f"{file.path}: tensor {name!r} starts at byte {tensors[name].offset}: expected {end}")
        end += tensors[name].span
    if end != file.size:
        raise ValueError(f"{file.path}: the tensors end at byte {end}, but the file has {file.size} bytes")
    return {name: tensors[name] for name in names}


def _entry(file: ObjectInfo, start: int, name: str, entry: Any) -> Stored | Unsupported:
    def invalid(problem: str) -> ValueError:
        return ValueError(f"{file.path}: tensor {name!r} {problem}")

    # The reference implementation also accepts the fields as a list.
    match [entry.get(field) for field in ("dtype", "shape", "data_offsets")] if isinstance(entry, dict) else entry:
        case [str(code), list(shape), [begin, end]]:
            if code not in _FORMATS:
                raise invalid(f"has the unknown dtype {code!r}")
            if not all(type(number) is int and 0 <= number < 1 << 64 for number in (*shape, begin, end)):
                raise invalid("has a size or offset that is not an unsigned 64-bit integer")
            if len(shape) > MAX_DIMENSIONS or math.prod(size or 1 for size in shape) >= 1 << 60:
                raise invalid("has too large a shape")
            bits = math.prod(shape) * _FORMATS[code][0]
            if bits != (end - begin) * 8:
                raise invalid(f"has {end - begin} bytes, but its shape and dtype require {bits} bits")
            if code not in DTYPES or (code == "F4" and shape[-1] % 2):
                return Unsupported(file, start + begin, end - begin, code, tuple(shape))
            if code == "F4":
                # An element of PyTorch is a pair of values.
                shape[-1] //= 2
            return Stored(file, start + begin, DTYPES[code], tuple(shape), dense_strides(shape))
    raise invalid("needs a dtype, a shape and two data_offsets")


def parse_index(index: Value, budget: Budget) -> dict[str, str]:
    """Returns the path of each tensor's shard. Raises ValueError if the index is invalid."""
    weight_map = {}
    paths: dict[str, str] = {}
    for name, value in (entry for key, member in index.members() if key == "weight_map" for entry in member.members()):
        if name in weight_map:
            raise ValueError(f"{index.path}: tensor {name!r} occurs twice")
        path = sibling(index.path, value.decode())
        if path not in paths:
            budget.take(index.path, path, _SHARD_BYTES)
        budget.take(index.path, name, _INDEX_ENTRY_BYTES)
        weight_map[name] = paths.setdefault(path, path)
    if not weight_map:
        raise ValueError(f"{index.path}: expected a weight_map from tensor names to file names")
    return weight_map


def sibling(path: str, name: object) -> str:
    """Returns the path of a file that the file `path` names. Raises ValueError if it is outside of its directory."""
    if not isinstance(name, str) or {"", ".."} & set(name.split("/")):
        raise ValueError(f"{path}: {name!r} is not a file in the model's directory")
    return f"{path.rpartition('/')[0]}/{name.removeprefix('./')}"
