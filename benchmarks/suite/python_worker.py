"""Holds tensors, and saves or loads them on request. Each line of input and output is a JSON document.

    python_worker.py BYTES
"""

import json
import os
import sys
import time
import warnings
from typing import Any

import infinicache.checkpoint
import torch
import torch.distributed.checkpoint as dcp

# A transformer's layer of 32 MiB: attention, the feed-forward network and two norms.
LAYER = [(1024, 1024)] * 4 + [(4096, 1024)] * 3 + [(1024,)] * 2
Tensors = dict[str, torch.Tensor]


def random_tensor(shape: tuple[int, ...]) -> torch.Tensor:
    words = torch.empty(*shape[:-1], shape[-1] // 4, dtype=torch.int64)
    return words.random_().view(torch.bfloat16)


class Work:
    """The requests. A URL starts with infinicache:// for the package, and with s3:// or / for its rivals."""

    def __init__(self, size: int) -> None:
        torch.manual_seed(0)
        self.state = {f"weight{it}": random_tensor(shape) for it, shape in enumerate(LAYER * max(1, size >> 25))}
        self.targets: Tensors = {}
        self.client = infinicache.Client()

    def connect(self, url: str) -> None:
        self.client = infinicache.Client(url)

    def storage(self, url: str, writes: bool) -> Any:
        if url.startswith("infinicache:"):
            return (infinicache.checkpoint.Writer if writes else infinicache.checkpoint.Reader)(url, client=self.client)
        if url.startswith("/"):
            return dcp.FileSystemWriter(url, thread_count=2, sync_files=False) if writes else dcp.FileSystemReader(url)
        from s3torchconnector import S3ClientConfig
        from s3torchconnector.dcp import S3StorageReader, S3StorageWriter

        options = {"region": "us-east-1", "path": url, "s3client_config": S3ClientConfig(force_path_style=True)}
        return S3StorageWriter(**options, thread_count=4) if writes else S3StorageReader(**options)

    def save(self, url: str) -> None:
        dcp.save(self.state, storage_writer=self.storage(url, writes=True))

    def load(self, url: str) -> Tensors:
        dcp.load(self.targets, storage_reader=self.storage(url, writes=False))
        return self.targets

    def measure(self, request: str, url: str) -> dict[str, float]:
        """Runs a request, and returns its times."""
        if request == "load":
            self.targets = self.targets or {name: torch.empty_like(it) for name, it in self.state.items()}
            for tensor in self.targets.values():
                tensor.zero_()
        cpu = time.process_time()
        began = time.perf_counter()
        loaded: Any = getattr(self, request)(url)
        result = {"seconds": time.perf_counter() - began, "cpu": time.process_time() - cpu}
        if loaded is not None:
            for name, tensor in self.state.items():
                assert torch.equal(loaded[name].view(torch.int64), tensor.view(torch.int64)), f"{name} differs"
        return result


if __name__ == "__main__":
    warnings.filterwarnings("ignore", "torch.distributed is disabled|Detected an existing checkpoint")
    # Libraries may print, so they get the standard error.
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    work = Work(int(sys.argv[1]))
    print("{}", file=replies, flush=True)
    for line in sys.stdin:
        print(json.dumps(work.measure(*json.loads(line))), file=replies, flush=True)
