"""Tensors and damaged files for the tests."""

import random
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch

from infinicache._safetensors_header import DTYPES


def assorted() -> dict[str, torch.Tensor]:
    """Returns tensors of each dtype, and of unusual shapes."""
    torch.manual_seed(0)
    tensors = {code: (torch.rand(3, 5) * 100).to(dtype) for code, dtype in DTYPES.items() if code != "F4"}
    if "F4" in DTYPES:
        # PyTorch converts nothing to this dtype.
        tensors["F4"] = tensors["U8"].clone().view(DTYPES["F4"])
    return tensors | {"scalar": torch.tensor(7), "empty": torch.empty(2, 0), "large": torch.randn(700, 1001)}


def assert_same(found: Mapping[str, Any], expected: Mapping[str, Any]) -> None:
    def raw(tensor: torch.Tensor) -> bytes:
        dense = torch.empty(tensor.shape, dtype=tensor.dtype).copy_(tensor.detach())
        return dense.view(-1).view(torch.uint8).numpy().tobytes()

    assert found.keys() == expected.keys()
    for name, value in expected.items():
        if isinstance(value, torch.Tensor):
            assert (found[name].dtype, found[name].shape) == (value.dtype, value.shape), name
            assert raw(found[name]) == raw(value), name
        elif isinstance(value, dict):
            assert_same(found[name], value)
        else:
            assert found[name] == value, name


def contents(folder: str | Path) -> dict[str, bytes]:
    """Returns the files below a directory, without the library's record and workspace, and those of `hf download`."""
    names = (file.relative_to(folder).as_posix() for file in Path(folder).rglob("*") if file.is_file())
    hidden = re.compile(r"(^|/)(\.infinicache\.json$|\.infinicache/|\.cache/huggingface/)")
    return {name: Path(folder, name).read_bytes() for name in names if not hidden.search(name)}


def mutations(data: bytes, count: int) -> Iterator[bytes]:
    """Yields damaged copies of a file, the same ones each time."""
    generator = random.Random(0)
    for _ in range(count):
        damaged = bytearray(data)
        for _ in range(generator.randint(1, 2)):
            at = generator.randrange(len(damaged))
            byte = generator.choice([generator.randrange(256), generator.choice(data)])
            damaged[at : at + 1] = [byte] * generator.choices([0, 1, 2], [1, 20, 1])[0]
        yield bytes(damaged)
