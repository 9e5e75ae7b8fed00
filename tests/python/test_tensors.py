"""Tensors and arrays as buffers, and the libraries that use fsspec."""

from typing import Any

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
import torch
from harness import TIMEOUT, Cache, recipe
from samples import assert_same, assorted
from torch._subclasses import FakeTensorMode

from infinicache import Client


def test_fsspec_guide() -> None:
    exec(recipe("python", "fsspec"), {})


def test_data_frames(cache: Cache, path: str) -> None:
    frame = pd.DataFrame({"day": [1, 1, 2], "amount": [3, 4, 5]})
    frame.to_csv(f"infinicache://{path}.csv", index=False, storage_options={"servers": cache.address})
    assert pd.read_csv(f"infinicache://{path}.csv").equals(frame)
    frame.to_parquet(f"infinicache://{path}", partition_cols=["day"])
    assert pq.read_table(f"fsspec+infinicache://{path}", filters=[("day", "=", 1)])["amount"].to_pylist() == [3, 4]


def test_tensors_are_buffers(client: Client, path: str) -> None:
    tensors = assorted() | {"parameter": torch.nn.Parameter(torch.rand(4)), "view": torch.rand(4, 4)[2]}
    tensors = {f"{path}/{name}": it for name, it in tensors.items()}
    client.put_many(tensors)
    found = {name: torch.empty_like(it) for name, it in tensors.items()}
    client.read_many_into(found)
    assert_same(found, tensors)
    array = np.empty((700, 1001), np.float32)
    client.read_into(f"{path}/large", array)
    assert torch.equal(torch.from_numpy(array), tensors[f"{path}/large"])
    # FSDP frees its parameters this way.
    found[f"{path}/large"].untyped_storage().resize_(0)


def test_unusable_tensors(client: Client, path: str) -> None:
    client.put(path, bytes(8))
    freed = torch.ones(8)
    freed.untyped_storage().resize_(0)
    cases: list[tuple[Any, type[Exception], str]] = [
        (torch.empty(8, device="meta"), ValueError, "device meta"),
        (torch.empty(4, 4).T, BufferError, "contiguous"),
        (np.empty((4, 4), order="F"), BufferError, "contiguous"),
        (np.empty(4, [("a", "i8"), ("b", "O")]), TypeError, "Python objects"),
        (torch.ones(8).to_sparse(), TypeError, "dense"),
        (torch.ones(8, dtype=torch.complex64).conj(), TypeError, "dense"),
        (FakeTensorMode().from_tensor(torch.ones(8)), TypeError, "dense"),
        (freed, ValueError, "freed"),
    ]
    for buffer, error, text in cases:
        for call in client.read_into, client.put:
            with pytest.raises(error, match=text):
                call(path, buffer)


def test_data_loader_workers(client: Client, path: str) -> None:
    rows = torch.rand(8, 300_000)
    client.put(path, rows)

    class Rows(torch.utils.data.Dataset[torch.Tensor]):
        def __getitem__(self, index: int) -> torch.Tensor:
            row = torch.empty(rows.shape[1])
            client.read_ranges_into(path, [(index * row.nbytes, row)])
            return row

    loader = torch.utils.data.DataLoader(
        Rows(), sampler=range(8), num_workers=2, multiprocessing_context="fork", timeout=TIMEOUT
    )
    for _ in range(2):
        assert torch.equal(torch.cat(list(loader)), rows)
        assert torch.equal(Rows()[3], rows[3])
