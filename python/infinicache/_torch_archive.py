"""Writes and parses the bytes that `torch.save` puts around one tensor, so that the tensor's own need no copy.

The format is an uncompressed zip archive. `data.pkl` describes the tensor, and `data/0` is its storage.
"""

from __future__ import annotations

import collections
import io
import pickle
import struct
import sys
import zipfile
from typing import Any

import torch

from ._buffers import Memory, as_buffer, check_allocated, is_plain
from ._native import crc32
from ._tensors import Stored, dense_strides
from ._types import ObjectInfo

# All but the storage lies within this many bytes of an archive's start or end.
EDGE_BYTES = 2048

_LOCAL_HEADER = struct.Struct("<4s5H3I2H")
_DIRECTORY_ENTRY = struct.Struct("<4s6H3I5H2I")
_ZIP64_VERSION = 45
_SEE_ZIP64 = 0xFFFFFFFF
_JANUARY_1980 = 33


class _Storage(int):
    """The length of a storage in bytes, which is pickled as a reference to `data/0`."""


class _Pickler(pickle.Pickler):
    def persistent_id(self, value: Any) -> Any:
        return ("storage", torch.UntypedStorage, "0", "cpu", int(value)) if isinstance(value, _Storage) else None


class _Tensor(tuple[Any, ...]):
    """The arguments from which `torch.load` rebuilds a tensor."""

    def __reduce__(self) -> tuple[Any, ...]:
        return torch._utils._rebuild_tensor_v3, tuple(self)


def serialize(tensor: torch.Tensor) -> list[memoryview]:
    """Returns pieces whose concatenation `torch.load` accepts. Does not copy a contiguous CPU tensor."""
    check_allocated(tensor)
    tensor = tensor.detach().cpu()
    output = io.BytesIO()
    if not is_plain(tensor):
        torch.save(tensor, output)
        return [output.getbuffer()]
    shape = tuple(tensor.shape)
    hooks: dict[int, Any] = collections.OrderedDict()
    arguments = _Storage(tensor.nbytes), 0, shape, dense_strides(shape), False, hooks, tensor.dtype
    _Pickler(output, protocol=2).dump(_Tensor(arguments))
    return _zip(
        {
            b"archive/data.pkl": output.getvalue(),
            b"archive/byteorder": sys.byteorder.encode(),
            b"archive/version": b"3\n",
            b"archive/data/0": tensor.contiguous(),
        }
    )


def _zip(members: dict[bytes, Memory]) -> list[memoryview]:
    """Returns the pieces of an archive. It always uses Zip64, so that tensors over 4 GiB are no special case."""
    pieces = []
    directory = b""
    offset = 0
    for name, member in members.items():
        data = memoryview(as_buffer(member))
        fields = _ZIP64_VERSION, 0, zipfile.ZIP_STORED, 0, _JANUARY_1980, crc32(data), _SEE_ZIP64, _SEE_ZIP64, len(name)
        extra = struct.pack("<2H2Q", 1, 16, len(data), len(data))
        # PyTorch aligns members to 64 bytes, with a field named FB.
        padding = -(offset + _LOCAL_HEADER.size + len(name) + len(extra) + 4) % 64
        extra += struct.pack(f"<2sH{padding}x", b"FB", padding)
        header = _LOCAL_HEADER.pack(b"PK\3\4", *fields, len(extra)) + name + extra
        pieces += [memoryview(header), data]
        extra = struct.pack("<2H3Q", 1, 24, len(data), len(data), offset)
        directory += _DIRECTORY_ENTRY.pack(b"PK\1\2", _ZIP64_VERSION, *fields, len(extra), 0, 0, 0, 0, _SEE_ZIP64)
        directory += name + extra
        offset += len(header) + len(data)
    totals = len(members), len(members), len(directory)
    zip64_end = struct.pack("<4sQ2H2I4Q", b"PK\6\6", 44, _ZIP64_VERSION, _ZIP64_VERSION, 0, 0, *totals, offset)
    locator = struct.pack("<4sIQI", b"PK\6\7", 0, offset + len(directory), 1)
    end = struct.pack("<4s4H2IH", b"PK\5\6", 0, 0, *totals, _SEE_ZIP64, 0)
    return [*pieces, memoryview(directory + zip64_end + locator + end)]


class Edges(io.RawIOBase):
    """An archive at `offset` in an object, of which only the start and the end are in memory."""

    def __init__(self, offset: int, length: int) -> None:
        self.offset = offset
        self.length = length
        self._position = 0
        edge = min(length, EDGE_BYTES)
        # The offsets in the object and their buffers, for the caller to fill.
        self.ranges = [(it, bytearray(edge)) for it in {offset, offset + length - edge}]

    def seek(self, position: int, whence: int = io.SEEK_SET) -> int:
        self._position = position + (0, self._position, self.length)[whence]
        return self._position

    def read(self, size: int | None = -1) -> bytes:
        if size is None or size < 0:
            size = self.length - self._position
        for offset, buffer in self.ranges:
            if 0 <= (start := self.offset + self._position - offset) <= len(buffer) - size:
                self._position += size
                return bytes(buffer[start : start + size])
        raise EOFError("these bytes were not fetched")


class _Unpickler(pickle.Unpickler):
    """Returns the arguments of a plain tensor, with dtypes in place of storage classes. Imports nothing."""

    def find_class(self, module: str, name: str) -> Any:
        match module, name:
            case "torch._utils", "_rebuild_tensor_v2" | "_rebuild_tensor_v3":
                return lambda *arguments: _Tensor(arguments)
            case "collections", "OrderedDict":
                return dict
            case "torch.storage", "UntypedStorage":
                return torch.uint8
            case "torch", _ if isinstance(vars(torch).get(name), torch.dtype):
                return vars(torch)[name]
            case "torch", _:
                return torch.serialization.StorageType(name).dtype
        raise pickle.UnpicklingError(f"{module}.{name} is not part of a plain tensor")

    def persistent_load(self, reference: Any) -> Any:
        return reference


def locate(file: ObjectInfo, edges: Edges) -> Stored | None:
    """Returns the place of an archive's tensor, or None unless it is a plain tensor in a valid archive."""
    try:
        return _locate(file, edges)
    except Exception:
        # zipfile and pickle raise many types. torch.load will either read the archive or say what is wrong.
        return None


def _locate(file: ObjectInfo, edges: Edges) -> Stored | None:
    with zipfile.ZipFile(edges) as archive:
        members = {it.filename.partition("/")[2]: it for it in archive.infolist()}
        if any(it.compress_type != zipfile.ZIP_STORED for it in members.values()):
            return None
        if archive.read(members["byteorder"]).decode() != sys.byteorder:
            return None
        arguments = _Unpickler(io.BytesIO(archive.read(members["data.pkl"]))).load()
    (_, storage_dtype, key, _, _), first, shape, strides, _, _, *rest = arguments
    # Any further argument marks a conjugate or negative view.
    [dtype] = rest or [storage_dtype]
    if not isinstance(dtype, torch.dtype) or not all(type(it) is int and it >= 0 for it in (first, *shape, *strides)):
        return None
    storage = members[f"data/{key}"]
    edges.seek(storage.header_offset)
    *_, name_length, extra_length = _LOCAL_HEADER.unpack(edges.read(_LOCAL_HEADER.size))
    if edges.read(name_length).decode() != storage.filename:
        return None
    start = edges.offset + edges.tell() + extra_length
    stored = Stored(file, start + first * dtype.itemsize, dtype, shape, strides)
    return stored if stored.offset + stored.span <= start + storage.file_size <= edges.offset + edges.length else None
