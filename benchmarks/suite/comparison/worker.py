"""Calls the Python package once for each line of its input, and prints the seconds and the CPU time of that call.

    worker.py URL WORK FILES BYTES
"""

import os
import sys
import time
import warnings
from typing import Any

import infinicache

BATCH = 256
TENSOR_BYTES = 8 << 20
MODEL = "files/model"


class Objects:
    """Work on whole objects."""

    def __init__(self, client: Any, files: int, size: int) -> None:
        self.client = client
        self.content = os.urandom(size)
        self.buffer = bytearray(size)
        self.names = [f"files/{number}" for number in range(files)]
        self.batches = [self.names[start : start + BATCH] for start in range(0, files, BATCH)]
        self.last: bytes | bytearray = self.content

    def put(self) -> None:
        for name in self.names:
            self.client.put(name, self.content)

    def read_into(self) -> None:
        for name in self.names:
            self.client.read_into(name, self.buffer)
        self.last = self.buffer

    def put_many(self) -> None:
        for batch in self.batches:
            self.client.put_many(dict.fromkeys(batch, self.content))

    def get_many(self) -> None:
        for batch in self.batches:
            self.last = self.client.get_many(batch)[-1]

    def is_correct(self) -> bool:
        return self.last == self.content


class Tensors:
    """Work on a model with as many bytes as the files would have."""

    def __init__(self, client: Any, files: int, size: int) -> None:
        import torch

        self.client = client
        shape = (1024, TENSOR_BYTES // 8 // 1024)
        numbers = range(files * size // TENSOR_BYTES)
        self.state = {f"weight{number}": torch.empty(shape, dtype=torch.int64).random_() for number in numbers}
        self.targets = {name: torch.zeros_like(tensor) for name, tensor in self.state.items()}
        self.last = self.state

    def save(self) -> None:
        from infinicache.safetensors import save

        save(MODEL, self.state, client=self.client)

    def load_into(self) -> None:
        from infinicache.safetensors import load_into

        load_into(MODEL, self.targets, client=self.client)
        self.last = self.targets

    def save_checkpoint(self) -> None:
        import torch.distributed.checkpoint as dcp
        from infinicache.checkpoint import Writer

        dcp.save(self.state, storage_writer=Writer(MODEL, client=self.client))

    def load_checkpoint(self) -> None:
        import torch.distributed.checkpoint as dcp
        from infinicache.checkpoint import Reader

        dcp.load(self.targets, storage_reader=Reader(MODEL, client=self.client))
        self.last = self.targets

    def is_correct(self) -> bool:
        return all(tensor.equal(self.last[name]) for name, tensor in self.state.items())


# For each read, the write that prepares it.
WRITES = {"read_into": "put", "get_many": "put_many", "load_into": "save", "load_checkpoint": "save_checkpoint"}


def main() -> None:
    warnings.filterwarnings("ignore", "torch.distributed is disabled|Detected an existing checkpoint")
    # Libraries may print, so they get the standard error.
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    url, name, files, size = sys.argv[1:]
    work = (Objects if hasattr(Objects, name) else Tensors)(infinicache.Client(url), int(files), int(size))
    getattr(work, WRITES.get(name, name))()
    getattr(work, name)()
    if not work.is_correct():
        sys.exit(f"{name} has returned other bytes")
    for _ in sys.stdin:
        began, cpu = time.perf_counter(), time.process_time()
        getattr(work, name)()
        print(time.perf_counter() - began, time.process_time() - cpu, file=replies, flush=True)


if __name__ == "__main__":
    main()
